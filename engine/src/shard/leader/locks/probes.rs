//! The encoding of the probes that leaders exchange to detect deadlocks. A probe arrives once,
//! twice, or not at all. A transaction's *home* is the shard that records where the transaction
//! waits (see `homes.rs`).
//!
//! ```text
//! u8 tag, then
//! 1  waits:    remember_for u32 in ms | wait                 to the home of the transaction that waits
//! 2  seek:     probes u16 | transaction | path               to the home of a transaction: where does it wait?
//! 3  follow:   probes u16 | wait | path                      to the shard where it waits: for whom?
//! 4  confirm:  confirmed u8 | term u64 | began u64 | edges u8 | path | the locks' names: u16 length, bytes
//!
//! path:        edges, each  group u32 | wait | fence u64     each edge's waiter is blocked by the next edge's waiter
//! wait:        transaction | sequence u64
//! transaction: begun u64 in ms | session 16 | number u64
//! ```

use crate::ids::{GroupId, Term};
use crate::limits::{CYCLE_MEMBERS_MAX, PROBE_BYTES_MAX};
use crate::machine::{TransactionId, WaitId};
use crate::time::{Duration, Time, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, Short};
use wire::limits::{DETAIL_BYTES_MAX, NAME_BYTES_MAX};

const WAITS: u8 = 1;
const SEEK: u8 = 2;
const FOLLOW: u8 = 3;
const CONFIRM: u8 = 4;
const EDGE_BYTES: usize = 4 + WaitId::BYTES + 8;
/// The encoded size of the fixed-length fields of a `Confirmation` message, in bytes.
const CONFIRM_BYTES: usize = 1 + 1 + 8 + 8 + 1;
const _: () = assert!(
    CONFIRM_BYTES + CYCLE_MEMBERS_MAX * (EDGE_BYTES + 2) + DETAIL_BYTES_MAX + NAME_BYTES_MAX
        <= PROBE_BYTES_MAX
);
const _: () = assert!(CYCLE_MEMBERS_MAX <= u8::MAX as usize);

/// An edge of the wait-for graph: one transaction's waiting call, and another transaction's grant
/// that blocks it. A wait or grant never recurs once it has ended, so an edge that is seen twice
/// existed for the whole time in between.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Edge {
    /// The shard in which the call waits.
    pub group: GroupId,
    /// The waiting call.
    pub wait: WaitId,
    /// The fencing token of the grant that blocks the waiting call.
    pub fence: u64,
}

/// The state of a deadlock search, which travels from shard to shard in probes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Search {
    /// The number of probes that the deadlock search may still send, including the current probe.
    pub probes: u16,
    /// The wait-for edges that the search has followed so far.
    pub path: Vec<Edge>,
}

/// A suspected deadlock cycle, whose wait-for edges are being confirmed one at a time.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Confirmation {
    /// The term of the leader that began confirming the cycle.
    pub began_term: Term,
    /// The time at which the confirmation began, on that leader's clock.
    pub began_at: Time,
    /// The cycle's edges, starting with the youngest transaction's wait. The last edge is a wait
    /// for that transaction.
    pub edges: Vec<Edge>,
    /// The number of edges confirmed so far.
    pub confirmed: usize,
    /// The names of the cycle's locks, in edge order. The list is truncated to fit into an error's
    /// detail.
    pub locks: Vec<Box<[u8]>>,
}

/// A message of deadlock detection, from one leader to another.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeMessage {
    /// Tells a transaction's home shard that the transaction waits in the sender's shard.
    Waits {
        /// The id of the transaction's waiting call.
        wait: WaitId,
        /// The time for which the transaction's home shard must remember the wait.
        remember_for: Duration,
    },
    /// Asks a transaction's home shard to forward a search to the shards in which the transaction
    /// waits.
    Seek(TransactionId, Search),
    /// Continues a deadlock search from a wait in the receiver's shard to the holders that block
    /// that wait.
    Follow(WaitId, Search),
    /// Asks the receiver to confirm the cycle's edges that are in its shard, or to end the victim's
    /// wait once all edges are confirmed.
    Confirm(Confirmation),
}

impl ProbeMessage {
    /// Appends the encoded message.
    pub fn encode(&self, out: &mut Vec<u8>) {
        match self {
            ProbeMessage::Waits { wait, remember_for } => {
                let ms =
                    u32::try_from(remember_for.as_millis()).expect("it is remembered for seconds");
                out.put_u8(WAITS);
                out.put_u32(ms);
                wait.put(out);
            }
            ProbeMessage::Seek(transaction, search) => {
                out.put_u8(SEEK);
                out.put_u16(search.probes);
                transaction.put(out);
                put_path(&search.path, out);
            }
            ProbeMessage::Follow(wait, search) => {
                out.put_u8(FOLLOW);
                out.put_u16(search.probes);
                wait.put(out);
                put_path(&search.path, out);
            }
            ProbeMessage::Confirm(cycle) => {
                let Confirmation { began_term, began_at, edges, confirmed, locks } = cycle;
                let count = |of: usize| u8::try_from(of).expect("a cycle's length is limited");
                out.put_u8(CONFIRM);
                out.put_u8(count(*confirmed));
                out.put_u64(began_term.0);
                out.put_u64(began_at.0);
                out.put_u8(count(edges.len()));

                put_path(edges, out);
                for name in locks {
                    out.put_u16(u16::try_from(name.len()).expect("a name has its limit"));
                    out.put(name);
                }
            }
        }

        assert!(out.len() <= PROBE_BYTES_MAX, "a probe has its limit");
    }

    /// Decodes a message. `None` if its tag is unknown.
    ///
    /// # Errors
    /// [`Short`] if the message is truncated or malformed.
    pub fn decode(bytes: &[u8]) -> Result<Option<ProbeMessage>, Short> {
        let from = &mut Reader::new(bytes);
        let message = match from.u8()? {
            WAITS => {
                let remember_for = millis(from.u32()?);
                ProbeMessage::Waits { wait: WaitId::take(from)?, remember_for }
            }
            SEEK => {
                let probes = from.u16()?;
                let transaction = TransactionId::take(from)?;
                ProbeMessage::Seek(transaction, Search { probes, path: take_path(from)? })
            }
            FOLLOW => {
                let probes = from.u16()?;
                let wait = WaitId::take(from)?;
                ProbeMessage::Follow(wait, Search { probes, path: take_path(from)? })
            }
            CONFIRM => ProbeMessage::Confirm(take_confirmation(from)?),
            _ => return Ok(None),
        };
        Ok(Some(message))
    }
}

fn put_path(path: &[Edge], out: &mut Vec<u8>) {
    for Edge { group, wait, fence } in path {
        out.put_u32(group.0);
        wait.put(out);
        out.put_u64(*fence);
    }
}

fn take_edge(from: &mut Reader<'_>) -> Result<Edge, Short> {
    Ok(Edge { group: GroupId(from.u32()?), wait: WaitId::take(from)?, fence: from.u64()? })
}

/// Decodes the remaining bytes as a suspected cycle.
fn take_confirmation(from: &mut Reader<'_>) -> Result<Confirmation, Short> {
    let confirmed = usize::from(from.u8()?);
    let began_term = Term(from.u64()?);
    let began_at = Time(from.u64()?);
    let count = from.u8()?;
    let edges = (0..count).map(|_| take_edge(from)).collect::<Result<Vec<_>, _>>()?;

    let mut locks = Vec::new();
    while !from.is_empty() {
        let length = from.u16()?;
        locks.push(from.take(length.into())?.into());
    }

    let is_cycle = (2..=CYCLE_MEMBERS_MAX).contains(&edges.len());
    if !is_cycle || confirmed > edges.len() {
        return Err(Short);
    }
    Ok(Confirmation { began_term, began_at, edges, confirmed, locks })
}

/// Decodes the remaining bytes as a path of wait-for edges. The path must be shorter than
/// `CYCLE_MEMBERS_MAX`, to leave room for the edge that closes a cycle.
fn take_path(from: &mut Reader<'_>) -> Result<Vec<Edge>, Short> {
    let mut path = Vec::new();
    while !from.is_empty() {
        path.push(take_edge(from)?);
    }
    if path.len() < CYCLE_MEMBERS_MAX { Ok(path) } else { Err(Short) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::SessionId;

    fn wait(number: u64) -> WaitId {
        let by = TransactionId { begun_ms: 70, session: SessionId([9; 16]), number };
        WaitId { by, sequence: 3 }
    }

    fn path(length: u64) -> Vec<Edge> {
        let edge = |n| Edge { group: GroupId(n as u32), wait: wait(n), fence: 100 + n };
        (0..length).map(edge).collect()
    }

    #[test]
    fn probes_round_trip_and_truncated_ones_are_rejected() {
        let search = Search { probes: 12, path: path(3) };
        let confirmation = |edges, locks| {
            let began_term = Term(5);
            let began_at = Time(77);
            ProbeMessage::Confirm(Confirmation { began_term, began_at, edges, confirmed: 2, locks })
        };
        let name = |bytes: usize| alloc::vec![b'x'; bytes].into_boxed_slice();
        for message in [
            ProbeMessage::Waits { wait: wait(1), remember_for: Duration::from_millis(112) },
            ProbeMessage::Seek(wait(2).by, search.clone()),
            ProbeMessage::Follow(wait(3), search),
            ProbeMessage::Follow(wait(3), Search { probes: 1, path: Vec::new() }),
            confirmation(path(2), Vec::new()),
            confirmation(path(CYCLE_MEMBERS_MAX as u64), alloc::vec![name(511), name(512)]),
        ] {
            let mut bytes = Vec::new();
            message.encode(&mut bytes);
            assert_eq!(ProbeMessage::decode(&bytes), Ok(Some(message)));
            assert!(ProbeMessage::decode(&bytes[..bytes.len() - 1]).is_err());
        }
        for too_long in [
            ProbeMessage::Follow(
                wait(3),
                Search { probes: 1, path: path(CYCLE_MEMBERS_MAX as u64) },
            ),
            confirmation(path(CYCLE_MEMBERS_MAX as u64 + 1), Vec::new()),
        ] {
            let mut bytes = Vec::new();
            too_long.encode(&mut bytes);
            assert!(ProbeMessage::decode(&bytes).is_err());
        }
        assert_eq!(ProbeMessage::decode(&[200, 1, 2]), Ok(None));
        assert!(ProbeMessage::decode(&[]).is_err());
    }
}
