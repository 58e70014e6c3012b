//! Probing one node for its identity, round-trip time and status.

use crate::limits::CONNECT_MAX;
use crate::runtime::error::{Error, text_of};
use crate::runtime::net::handshake::{read_frame, visit};
use std::io::Write;
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wire::message::{Error as Refusal, Heartbeat, Status, StatusReply, Welcome};
use wire::{Header, Kind};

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
    look(address).map_err(|why| Error::Connect { tried: format!("{address}: {why}") })
}

fn look(address: &str) -> Result<Probe, String> {
    let (stream, welcome, mut rest) = visit(address, 0, "probe")?;
    let Welcome { node, cluster, engines, shards, .. } = welcome;
    stream.set_read_timeout(Some(CONNECT_MAX)).map_err(|e| e.to_string())?;
    let mut round_trip = Duration::MAX;
    for request in 1..=3 {
        let begun = Instant::now();
        let session = [0; 16];
        ask(&stream, &mut rest, Heartbeat::KIND, request, |out| {
            Heartbeat { session }.encode(out);
        })?;
        round_trip = round_trip.min(begun.elapsed());
    }
    let (kind, body) =
        ask(&stream, &mut rest, Status::KIND, 4, |out| Status { reserved: 0 }.encode(out))?;
    let status = (kind == StatusReply::KIND)
        .then(|| StatusReply::decode(&body).map(|s| String::from_utf8_lossy(s.json).into_owned()))
        .transpose()
        .map_err(|e| e.to_string())?;
    Ok(Probe { node, cluster, engines, shards, round_trip, status })
}

/// Sends a frame and waits for its answer. An error that a node answers with is an answer, too.
pub(super) fn ask(
    mut stream: &TcpStream,
    rest: &mut Vec<u8>,
    kind: Kind,
    request: u64,
    body: impl FnOnce(&mut Vec<u8>),
) -> Result<(Kind, Vec<u8>), String> {
    let mut bytes = Vec::new();
    wire::frame(&mut bytes, &Header::new(kind, request), body);
    stream.write_all(&bytes).map_err(|e| e.to_string())?;
    loop {
        let (header, body, used) = read_frame(stream, rest)?;
        rest.drain(..used);
        if header.request == request {
            return Ok((header.kind, body));
        }
        if header.request == 0 && header.kind == Refusal::KIND {
            let refusal = Refusal::decode(&body).map_err(|e| e.to_string())?;
            return Err(text_of(&refusal));
        }
    }
}
