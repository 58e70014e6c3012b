//! The leader's queue of reads that wait to be answered, and [`serve`], which answers one from the
//! applied state.
//!
//! A read is held until the end of the loop iteration. It is held longer if the leader lease has
//! run out, if every read must be confirmed by a majority, or if the item that it reads has expired
//! and the expiry is not applied yet.
//!
//! A read of any service is stored as its kind and its body, and decoded again when it is answered.
//! The bodies share one buffer that is reused.

use crate::level::Level;
use crate::machine::{Probe, ReadAt, View};
use crate::shard::clients::caller::{Caller, CallerFlags};
use crate::shard::clients::filter;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::reads::ReadBarrier;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::Time;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::command::Encoded;
use wire::command::Read;
use wire::message::{CacheChanges, QueueRows};
use wire::{Code, Kind};

/// The keep time that forbids a near cache to keep an entry.
const KEEP_MS_UNCACHEABLE: u64 = 0;
/// The version that a reply reports for a missing key.
const VERSION_ABSENT: u64 = 0;

/// A client's validated read.
#[derive(Clone, Copy)]
pub struct Query<'a> {
    /// The sender.
    pub caller: Caller,
    /// The sender's principal.
    pub principal: PrincipalId,
    /// The feature level that the request needs.
    pub level: Level,
    /// The request's kind and bytes.
    pub encoded: Encoded<'a>,
    /// The time at which the caller gives up, or [`Time::MAX`].
    pub deadline: Time,
}

/// A read that is queued until its read barrier is passed.
#[derive(Clone, Copy, Debug)]
pub struct HeldRead {
    /// The sender of the request.
    pub caller: Caller,
    /// The read barrier that must be passed before the read is answered.
    pub barrier: ReadBarrier,
    /// The time at which the caller gives up; [`Time::MAX`] = never.
    pub deadline: Time,
    /// True if the read may have to scan many keys or messages.
    pub is_scan: bool,
    kind: Kind,
    body_bytes: usize,
}

/// The queue of waiting reads, in arrival order.
#[derive(Default)]
pub struct HeldReads {
    held: VecDeque<HeldRead>,
    /// The concatenated request bodies. The bytes before `taken` belong to reads that were already
    /// dequeued.
    bodies: Vec<u8>,
    taken: usize,
}

impl HeldReads {
    /// Queues a read to wait for `barrier`. `read` is the decoded form of `encoded`.
    #[inline]
    pub fn hold(
        &mut self,
        caller: Caller,
        encoded: Encoded<'_>,
        read: &Read<'_>,
        barrier: ReadBarrier,
        deadline: Time,
    ) {
        let Encoded { kind, body } = encoded;
        let scans = read.footprint().scans;
        let body_bytes = body.len();
        self.held.push_back(HeldRead {
            caller,
            barrier,
            deadline,
            is_scan: scans,
            kind,
            body_bytes,
        });
        self.bodies.extend_from_slice(body);
    }

    /// Returns the oldest queued read and its request, without removing it.
    pub fn first(&self) -> Option<(HeldRead, Encoded<'_>)> {
        let read = *self.held.front()?;
        let end = self.taken + read.body_bytes;
        assert!(end <= self.bodies.len(), "each read has its body");
        Some((read, Encoded { kind: read.kind, body: &self.bodies[self.taken..end] }))
    }

    /// Iterates over the read requests that are being held back, oldest first.
    pub fn encoded_reads(&self) -> impl Iterator<Item = Encoded<'_>> {
        let mut rest = &self.bodies[self.taken..];
        self.held.iter().map(move |read| {
            let (body, behind) = rest.split_at(read.body_bytes);
            rest = behind;
            Encoded { kind: read.kind, body }
        })
    }

    /// Removes and returns the oldest read.
    pub fn take(&mut self) -> Option<HeldRead> {
        let read = self.held.pop_front()?;
        self.taken += read.body_bytes;
        assert!(self.taken <= self.bodies.len(), "each read has its body");

        if self.held.is_empty() || self.taken > self.bodies.len() / 2 {
            self.bodies.drain(..self.taken);
            self.taken = 0;
        }
        Some(read)
    }

    pub fn len(&self) -> usize {
        self.held.len()
    }

    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

/// The result of an attempt to answer a read.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Served {
    /// The reply was sent, or another service has taken the read over and will send it.
    Handled,
    /// The reply is large, and must be deferred.
    Deferred,
    /// The item being read has expired, but the log entry that removes it is not applied yet.
    ExpiryPending,
    /// The read is a watch, and has nothing to report yet.
    NothingToReport,
}

/// Answers a read from the applied state. The caller must first wait for the read barrier, which
/// ensures that the state is recent enough.
#[inline]
pub fn serve(
    state: &State,
    at: ReadAt,
    step: &mut Step<'_>,
    caller: Caller,
    probe: Option<Probe>,
    read: &Read<'_>,
    deadline: Time,
) -> Served {
    let now = step.now;
    let mut responder = step.responder();
    if now >= deadline {
        responder.error(caller, Code::DeadlineExceeded, Hint::NONE);
        return Served::Handled;
    }

    match state.read(probe, read, at) {
        // A large value must wait if the output budgets have no room for it now.
        View::Entry { value, .. } if !responder.admits_reply(caller, value.len()) => {
            return Served::Deferred;
        }
        // A `Fill` is a near cache's read. This path does not record the near cache as a holder of
        // the key, so a later write would not invalidate its copy. So forbid caching the value.
        View::Entry { version, value } if matches!(read, Read::Fill { .. }) => {
            responder.cacheable_entry(caller, version, KEEP_MS_UNCACHEABLE, value);
        }
        // A near cache that also caches missing keys gets an entry without a version or a value, in
        // place of the error. It may not cache that either.
        View::Refused(Code::KeyUnknown)
            if matches!(read, Read::Fill { keeps_absence: true, .. }) =>
        {
            responder.cacheable_entry(caller, VERSION_ABSENT, KEEP_MS_UNCACHEABLE, &[]);
        }
        View::Entry { version, value } => responder.value(caller, version, value),
        View::Entries { mark, entries } => {
            let is_sent = responder.entries(caller, mark, &entries);
            return if is_sent { Served::Handled } else { Served::Deferred };
        }
        View::Fetched { mark, entries } => {
            let is_sent = responder.fetched(caller, mark, &entries);
            return if is_sent { Served::Handled } else { Served::Deferred };
        }
        View::Answer { kind, body } => return answer(state, step, caller, read, kind, body),
        View::Refused(code) => responder.error(caller, code, Hint::NONE),
        View::RefusedFor(code, detail) => responder.detailed_error(caller, code, &detail),
        // The read is a watch that has nothing to report yet.
        View::Quiet => return Served::NothingToReport,
        View::Due => return Served::ExpiryPending,
    }
    Served::Handled
}

/// Sends a reply that the state machine has encoded, without the names that the caller may not see.
#[inline(never)]
fn answer(
    state: &State,
    step: &mut Step<'_>,
    caller: Caller,
    read: &Read<'_>,
    kind: Kind,
    mut body: Vec<u8>,
) -> Served {
    let asker = step.shared.conns.tenant_of(caller.conn);
    if let Read::UsageList { cursor } = read
        && let State::Data(machine) = state
    {
        let tenants = step.shared.roster.shown_to(asker.principal, &asker.rights);
        body = machine.complete_usage(*cursor, &body, &step.shared.capacity, &tenants);
    }

    let whole_bytes = body.len();
    let body = filter::reply(&asker.rights, read, body);

    // A watch must not end for changes that its caller may not see.
    let is_filtered = body.len() < whole_bytes;
    if is_filtered && is_watch_without_visible_changes(state, read, &body) {
        return Served::NothingToReport;
    }

    let is_admitted = step.responder().admits_reply(caller, body.len());
    if !is_admitted {
        return Served::Deferred;
    }

    if caller.has(CallerFlags::REFUNDABLE) && matches!(read, Read::Queries(_)) {
        let reply = QueueRows::view(&body).expect("it was just encoded");
        step.shared.conns.refund_unanswered(caller, reply.rows);
    }
    step.responder().reply(caller, kind, |b| b.extend_from_slice(&body));
    Served::Handled
}

/// True if a long-polling cache watch should keep waiting, because it has found only changes that
/// its caller may not see. An empty reply would reveal the timing of those changes, and use up the
/// caller's quota.
fn is_watch_without_visible_changes(state: &State, read: &Read<'_>, reply: &[u8]) -> bool {
    let is_empty = |changes: CacheChanges<'_>| {
        changes.rows.is_empty() && changes.cursor > state.machine().mark()
    };
    let waits = match read {
        Read::Changes(watch) => watch.wait_ms > 0,
        Read::Channels(watch) => watch.wait_ms > 0,
        _ => false,
    };
    waits && CacheChanges::decode(reply).is_ok_and(is_empty)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ConnId, Index};

    #[test]
    fn bodies_follow_their_reads_while_others_come_and_go() {
        let caller = |request| Caller {
            bytes: 60,
            ..Caller::of(ConnId { index: 0, generation: 0 }, request)
        };
        let body = |n: u64| alloc::vec![n as u8; (n % 5) as usize];
        let kind = |n: u64| Kind(n as u16 % 3);
        let mut reads = HeldReads::default();
        let mut next = 0;
        for n in 0..100 {
            let encoded = Encoded { kind: kind(n), body: &body(n) };
            reads.hold(
                caller(n),
                encoded,
                &Read::Policy,
                ReadBarrier::Applied(Index(n)),
                Time::MAX,
            );
            let encoded_reads =
                reads.encoded_reads().map(|encoded| (encoded.kind, encoded.body.to_vec()));
            assert!(encoded_reads.eq((next..=n).map(|n| (kind(n), body(n)))));
            if n % 3 > 0 {
                let (first, encoded) = reads.first().expect("one was held");
                assert_eq!((first.caller.request, encoded.body), (next, &body(next)[..]));
                assert_eq!(reads.take().expect("one was held").caller.request, next);
                next += 1;
            }
        }
        assert_eq!(reads.len() as u64, 100 - next);
        while reads.take().is_some() {}
        assert!(reads.is_empty() && reads.bodies.is_empty());
    }
}
