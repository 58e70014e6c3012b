//! Probing one node for its identity, round-trip time and status.

use super::unexpected;
use crate::core::ConnectionError;
use crate::limits::CONNECT_MAX;
use crate::runtime::error::Error;
use crate::runtime::net::blocking::Channel;
use crate::runtime::net::handshake::failed;
use crate::runtime::net::transport::Transport;
use std::time::{Duration, Instant};
use wire::message::{Heartbeat, Status, StatusReply, Welcome};

/// One node's response to a probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Probe {
    /// The node's id.
    pub node: u32,
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The number of engines in the node.
    pub engines: u32,
    /// The number of shards in the cluster.
    pub shards: u32,
    /// The lowest of three round-trip times of a small frame.
    pub round_trip: Duration,
    /// The node's status as JSON, or `None` if it did not report one.
    pub status: Option<String>,
}

/// Queries one node's identity, round-trip time and status over a dedicated connection.
///
/// # Errors
/// [`Error::Connect`] if the node does not answer.
pub fn probe(address: &str) -> Result<Probe, Error> {
    Transport::plain().probe(address)
}

impl Transport {
    /// Like [`probe`], through this transport. It fails with the code `NotAllowed` if the principal
    /// may not read the cluster's status.
    pub fn probe(&self, address: &str) -> Result<Probe, Error> {
        query(self, address).map_err(|why| Error::at_node("get status", address, &why))
    }
}

/// Connects to the node at `address`, measures its round-trip time and reads its status.
fn query(transport: &Transport, address: &str) -> Result<Probe, ConnectionError> {
    let first_engine = 0;
    let visit = || Channel::visit(transport, address, first_engine, "probe");

    // A path that passes only small packets carries the welcome, and loses the status.
    match read_status(visit()?) {
        Err(ConnectionError::NoAnswer(_)) if transport.prefer_relay(address) => {
            read_status(visit()?)
        }
        result => result,
    }
}

fn read_status((mut channel, welcome): (Channel, Welcome)) -> Result<Probe, ConnectionError> {
    let Welcome { node, cluster, engines, shards, .. } = welcome;

    // Time three heartbeats without a session, and keep the fastest.
    let heartbeat = |out: &mut Vec<u8>| Heartbeat { session: [0; 16] }.encode(out);
    let mut round_trip = Duration::MAX;
    for _ in 0..3 {
        let begun = Instant::now();
        channel.ask(Heartbeat::KIND, CONNECT_MAX, heartbeat)?;
        round_trip = round_trip.min(begun.elapsed());
    }

    let (kind, body) =
        channel.ask(Status::KIND, CONNECT_MAX, |out| Status { reserved: 0 }.encode(out))?;
    let status = if kind == StatusReply::KIND {
        let reply = StatusReply::decode(&body).map_err(failed)?;
        Some(String::from_utf8_lossy(reply.json).into_owned())
    } else {
        // A denial fails the probe. After any other reply, the probe only lacks the status.
        let why = unexpected("status", kind, &body);
        if why.denial().is_some() {
            return Err(why);
        }
        None
    };

    Ok(Probe { node, cluster, engines, shards, round_trip, status })
}
