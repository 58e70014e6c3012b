//! The description of a Redis collection, whose elements only the Redis port returns.

use super::Cache;
use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::bytes::Reader;
use wire::cache::redis::database_of;
use wire::cache::steps::results::{Description, Row, Value};
use wire::cache::steps::{Action, Key, Step};
use wire::message::{CacheQueries, CacheUsage};

/// A Redis list, hash, set, sorted set or stream. Returned by [`Cache::collection`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Collection {
    /// The name of its type in Redis, such as `list` or `zset`.
    pub type_name: String,
    /// The number of its elements.
    pub elements: u64,
    /// The memory that it is charged, in bytes.
    pub bytes: u64,
}

impl fmt::Display for Collection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Collection { type_name, elements, bytes } = self;
        let plural = if *elements == 1 { "" } else { "s" };
        write!(f, "a Redis {type_name} of {elements} element{plural}, in {bytes} bytes of memory")
    }
}

impl Cache {
    /// Describes the Redis collection of a key. Returns `None` if the key is absent, or has a plain
    /// value. It needs the permission to read the key.
    pub fn collection(&self, key: impl AsRef<[u8]>) -> Operation<Option<Collection>> {
        let handle = Arc::clone(&self.handle);
        let key = key.as_ref().to_vec();
        let steps = async move {
            match describe(&handle, &key).await {
                // The cluster is too old to have collections.
                Err(error)
                    if matches!(error.code(), Some(Code::LevelTooLow | Code::UnknownKind)) =>
                {
                    Ok(None)
                }
                result => result,
            }
        };
        Operation::new(steps).start_now()
    }
}

async fn describe(handle: &Arc<Handle>, name: &[u8]) -> Result<Option<Collection>, Error> {
    if database_of(name).is_none() {
        return Ok(None);
    }

    // The report on no database has the epoch that steps must name.
    let op = Op::new(CacheUsage { databases: 0 });
    let shard = handle.layout().shard(name);
    let asked = handle.call_shard(op, shard, Duration::ZERO, |_, outcome| match outcome?.reply {
        OwnedReply::Value { version, .. } => Ok(version),
        _ => unreachable!("CacheUsage is answered with a Value"),
    });
    let epoch = asked.await?;

    let mut steps = Vec::new();
    Step { joins: false, ..Step::joined(Key::named(name), Action::Describe) }.write(&mut steps);
    let op = Op::new(CacheQueries { epoch, name, steps: &steps });
    handle.call(op, Duration::ZERO, None, |_, outcome| collection_in(outcome)).await
}

fn collection_in(outcome: Outcome) -> Result<Option<Collection>, Error> {
    let (OwnedReply::Rows { rows, .. } | OwnedReply::Explained { rows, .. }) = outcome?.reply
    else {
        unreachable!("CacheQueries is answered with rows")
    };

    let row = Row::each(&rows).next().and_then(Result::ok);
    let result = row.and_then(|row| Value::read(&mut Reader::new(row.results)).ok());
    let found = result.and_then(Description::of).filter(|it| it.type_name != Description::STRING);
    Ok(found.map(|Description { type_name, elements, bytes, .. }| Collection {
        type_name: type_name.into(),
        elements,
        bytes,
    }))
}
