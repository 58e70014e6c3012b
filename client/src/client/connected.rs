//! Lists the clients that are connected to a cluster.

use super::Client;
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::sync::Arc;
use std::time::Duration;
use wire::message::ClientList;
use wire::queues::{Connection, Holding, Row};

/// A client's connection to one engine, with what its session holds in the shards that this engine
/// leads. It names up to 16 locks and queues, among those that the caller may see.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Connected {
    /// The name that the client gave itself.
    pub name: Vec<u8>,
    /// The client's IP address, or nothing if it is unknown.
    pub address: Vec<u8>,
    /// The name of the client's principal.
    pub principal: Vec<u8>,
    /// The owner number of the session whose heartbeat last came over this connection, or 0.
    pub owner: u64,
    /// The locks that the session holds.
    pub locks: Vec<Vec<u8>>,
    /// The queues and partitions that the session consumes.
    pub queues: Vec<Vec<u8>>,
}

impl Client {
    /// Lists the connections of the engine that leads `shard`, if that is the first shard which it
    /// leads. So a call for each shard lists each leading engine once. It stops after about `most`
    /// connections, and needs `cluster:read`.
    pub fn connected(&self, shard: u32, most: usize) -> Operation<Vec<Connected>> {
        let handle = Arc::clone(&self.handle);
        Operation::new(async move {
            let mut all = Vec::new();
            let mut next = Some(0);
            while let Some(cursor) = next.filter(|_| all.len() < most) {
                let op = Op::new(ClientList { cursor, shard });
                let answer = handle.call_shard(op, shard, Duration::ZERO, |_, it| it).await?;
                let OwnedReply::Rows { cursor, rows } = answer.reply else {
                    unreachable!("the core has checked the answer's kind")
                };

                for row in Connection::each(&rows) {
                    all.push(Connected::of(row.map_err(|_| malformed())?));
                }
                next = Some(cursor).filter(|it| *it > 0);
            }
            Ok(all)
        })
    }
}

impl Connected {
    fn of(row: Connection<'_>) -> Connected {
        let names = |is_lock: bool| {
            let holdings = Holding::each(row.holdings).flatten();
            let of_kind = holdings.filter(|holding| holding.is_lock == is_lock);
            of_kind.map(|holding| holding.name.to_vec()).collect()
        };

        Connected {
            name: row.name.to_vec(),
            address: row.address.to_vec(),
            principal: row.principal.to_vec(),
            owner: row.owner,
            locks: names(true),
            queues: names(false),
        }
    }
}

fn malformed() -> Error {
    Error::OutcomeUnknown {
        subject: "list clients".into(),
        why: "the node's reply is malformed".into(),
    }
}
