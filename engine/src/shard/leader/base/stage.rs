//! The stage: the leader's buffer for writes that cannot be proposed yet.
//!
//! A write may have to wait for near caches to acknowledge an invalidation, for eviction to make
//! room, for a loan, for scripts, for a leadership transfer to end, or for a write whose commit it
//! can share. It leaves the stage in one of three ways: it is proposed, it is refused, or its
//! caller is redirected to the new leader.
//!
//! # How it works
//!
//! A write that need not wait goes straight to Raft. One that waits is copied. One tree orders the
//! writes by (condition, ticket), where the ticket is the arrival order, and another orders those
//! with a deadline by (deadline, ticket). So every operation is logarithmic in the number of staged
//! writes.
//!
//! # Invariants
//!
//! - Writes that wait for the same condition leave in their order of arrival. Writes that wait for
//!   different conditions may overtake each other.
//! - A write is proposed in the term in which it arrived, or not at all, because its condition
//!   concerns leader state, which is dropped when the term ends.
//! - At most [`STAGED_MAX`] writes and [`STAGED_BYTES_MAX`] bytes are staged. Writes that release a
//!   resource, such as a lock, may use [`STAGED_RESERVED`] more slots. This mirrors their reserve
//!   of flow-control credit on a connection.

use crate::level::Level;
use crate::limits::{LINGERING_MAX, STAGED_BYTES_MAX, STAGED_MAX, STAGED_RESERVED};
use crate::shard::clients::access::{Sender, ShareLimit};
use crate::shard::clients::caller::{CallId, Caller};
use crate::share::Fill;
use crate::time::Time;
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use wire::Kind;

/// The condition that a staged write waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Awaited {
    /// The write waits for a leadership transfer to succeed or fail.
    Transfer,
    /// The write waits until near caches have dropped a key. The field is the ticket that
    /// identifies the invalidation. Ticket 0 means all keys cached under earlier leaders. See
    /// [`near`](crate::shard::leader::cache::near).
    Invalidation(u64),
    /// The write waits until eviction has freed enough space in the cache. See
    /// [`evictions`](crate::shard::leader::cache::evictions).
    Room,
    /// The write waits for room that other shards may lend, or that is being freed. See
    /// [`admission`](crate::shard::leader::admission).
    Loan,
    /// The request has scripts, and waits for the round with this number to start. See
    /// [`scripts`](crate::shard::leader::scripts).
    Round(u64),
    /// The write waits for that round to end, because it has reserved one of the write's keys.
    Reservation(u64),
    /// The write waits to share the commit of another. See
    /// [`lingering`](crate::shard::leader::lingering).
    NextWrite,
}

/// A client's validated write.
#[derive(Clone, Copy, Debug)]
pub struct Proposal<'a> {
    /// The sender of the request.
    pub caller: Caller,
    /// The sender's principal and its quotas.
    pub sender: Sender,
    /// The request's kind.
    pub kind: Kind,
    /// The feature level that the request needs.
    pub level: Level,
    /// The call's id.
    pub call: CallId,
    /// The time at which the caller gives up; [`Time::MAX`] = never.
    pub deadline: Time,
    /// The request's body.
    pub body: &'a [u8],
}

/// An owned copy of a write, kept in the `Stage` until the leader can propose it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Staged {
    caller: Caller,
    sender: Sender,
    kind: Kind,
    level: Level,
    call: CallId,
    deadline: Time,
    body: Box<[u8]>,
    /// The value of [`Stage::grants`] when the write was staged.
    grants: u64,
}

impl Staged {
    fn of(request: &Proposal<'_>, grants: u64) -> Staged {
        let Proposal { caller, sender, kind, level, call, deadline, body } = *request;
        Staged { caller, sender, kind, level, call, deadline, body: body.into(), grants }
    }

    /// Borrows the write as a proposal.
    pub fn proposal(&self) -> Proposal<'_> {
        let Staged { caller, sender, kind, level, call, deadline, ref body, .. } = *self;
        Proposal { caller, sender, kind, level, call, deadline, body }
    }
}

/// The error returned when there is no room to stage another write.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct StageFull;

/// The writes of one Raft group that the leader cannot propose yet, each waiting for an `Awaited`
/// condition.
#[derive(Default)]
pub struct Stage {
    waiting: BTreeMap<(Awaited, u64), Staged>,
    /// The writes that have a deadline, earliest first.
    deadlines: BTreeSet<(Time, Awaited, u64)>,
    /// The next write's ticket, which gives its order of arrival.
    next_ticket: u64,
    /// The total size of the staged writes' bodies, in bytes.
    bytes: usize,
    /// The number of grants of new limits that the leader has proposed.
    grants: u64,
}

impl Stage {
    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if the stage is sure to accept one more acquire that lingers, and has no write that
    /// this acquire could overtake.
    pub fn admits_lingering(&self) -> bool {
        // `NextWrite` sorts last, so the first write shows whether any awaits something else.
        let first = self.waiting.keys().next();
        let do_all_linger = first.is_none_or(|(awaited, _)| *awaited == Awaited::NextWrite);
        do_all_linger && self.waiting.len() < LINGERING_MAX
    }

    /// Notes that the leader has proposed a grant, which is applied before any staged write.
    pub fn on_grant(&mut self) {
        self.grants += 1;
    }

    /// True if a grant has overtaken a write, so that the room for which it was admitted may be
    /// gone.
    pub fn was_overtaken_by_grant(&self, staged: &Staged) -> bool {
        staged.grants < self.grants
    }

    /// The earliest deadline of a staged write.
    #[inline]
    pub fn wake_at(&self) -> Time {
        if self.is_empty() {
            return Time::MAX;
        }
        self.deadlines.first().map_or(Time::MAX, |(at, ..)| *at)
    }

    /// Stages a write behind all others that wait for the same condition.
    ///
    /// # Errors
    /// [`StageFull`] if the write would exceed the stage's limit on requests or bytes, or its
    /// principal's share of the stage.
    pub fn put(&mut self, awaited: Awaited, request: &Proposal<'_>) -> Result<(), StageFull> {
        let facts = wire::Request::facts_of(request.kind);
        let is_release = facts.is_some_and(|facts| facts.gives_back);

        // Requests that release a resource, such as a lock, have reserved slots. They are small, so
        // they are exempt from the byte limit, and from the principal's share too.
        let has_room = if is_release {
            self.waiting.len() < STAGED_MAX + STAGED_RESERVED
        } else {
            self.waiting.len() < STAGED_MAX
                && self.bytes + request.body.len() <= STAGED_BYTES_MAX
                && self.is_within_share(request)
        };
        if !has_room {
            return Err(StageFull);
        }

        let ticket = self.next_ticket;
        self.next_ticket += 1;
        self.bytes += request.body.len();
        if request.deadline < Time::MAX {
            self.deadlines.insert((request.deadline, awaited, ticket));
        }
        let before = self.waiting.insert((awaited, ticket), Staged::of(request, self.grants));
        assert!(before.is_none(), "each ticket is given once");
        Ok(())
    }

    fn is_within_share(&self, request: &Proposal<'_>) -> bool {
        if request.sender.share_limit == ShareLimit::Unrestricted {
            return true;
        }

        let principal = request.sender.principal;
        let own = || self.waiting.values().filter(|it| it.sender.principal == principal);
        let own_bytes = || own().map(|it| it.body.len() as u64).sum();
        Fill::of(self.waiting.len(), STAGED_MAX).admits(1, || own().count() as u64)
            && Fill::of(self.bytes, STAGED_BYTES_MAX).admits(request.body.len() as u64, own_bytes)
    }

    /// Removes and returns the oldest staged write that is waiting for `awaited`.
    pub fn take(&mut self, awaited: Awaited) -> Option<Staged> {
        let mut queue = self.waiting.range((awaited, 0)..=(awaited, u64::MAX));
        let (&key, _) = queue.next()?;
        self.remove(key)
    }

    /// Removes and returns the staged request with the earliest deadline, if that deadline has
    /// passed.
    pub fn take_due(&mut self, now: Time) -> Option<Staged> {
        let (at, awaited, ticket) = *self.deadlines.first()?;
        if now < at {
            return None;
        }
        self.remove((awaited, ticket))
    }

    /// Removes and returns one staged request, whichever condition it waits for.
    pub fn take_any(&mut self) -> Option<Staged> {
        let (&key, _) = self.waiting.first_key_value()?;
        self.remove(key)
    }

    fn remove(&mut self, key: (Awaited, u64)) -> Option<Staged> {
        let staged = self.waiting.remove(&key)?;
        if staged.deadline < Time::MAX {
            let (awaited, ticket) = key;
            let listed = self.deadlines.remove(&(staged.deadline, awaited, ticket));
            assert!(listed, "a write with a deadline has a timer");
        }

        assert!(self.bytes >= staged.body.len(), "what leaves was counted");
        self.bytes -= staged.body.len();
        assert!(self.bytes == 0 || !self.is_empty(), "an empty stage holds no bytes");
        Some(staged)
    }

    /// The staged calls, grouped by the condition that they wait for, in the order in which they
    /// will leave the stage.
    #[cfg(any(test, feature = "simulator"))]
    pub fn calls(&self) -> impl Iterator<Item = (Awaited, Caller, CallId)> {
        self.waiting.iter().map(|((awaited, _), it)| (*awaited, it.caller, it.call))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::{ConnId, SessionId};
    use wire::message::{CachePut, LockRelease};

    fn request(sequence: u64, deadline: Time, kind: Kind, body: &[u8]) -> Proposal<'_> {
        let conn = ConnId { index: 0, generation: 1 };
        let caller = Caller { bytes: 60, ..Caller::of(conn, sequence) };
        let call = CallId { session: SessionId([1; 16]), sequence };
        Proposal {
            caller,
            sender: Sender::ANONYMOUS,
            kind,
            level: Level::OLDEST,
            call,
            deadline,
            body,
        }
    }

    fn put(stage: &mut Stage, sequence: u64, deadline: Time) -> Result<(), StageFull> {
        stage.put(Awaited::Transfer, &request(sequence, deadline, CachePut::KIND, b"body"))
    }

    #[test]
    fn writes_with_the_same_condition_leave_in_order_of_arrival() {
        let mut stage = Stage::default();
        (0..100).for_each(|n| put(&mut stage, n, Time(1_000 - n)).expect("there is room"));
        for n in 0..100 {
            let staged = stage.take(Awaited::Transfer).expect("it was put there");
            assert_eq!(staged.proposal().call.sequence, n);
            assert_eq!(staged.proposal().body, b"body");
        }
        assert!(stage.is_empty() && stage.take(Awaited::Transfer).is_none());
        assert_eq!((stage.wake_at(), stage.bytes), (Time::MAX, 0));
    }

    #[test]
    fn expired_writes_leave_and_the_others_keep_their_order() {
        let mut stage = Stage::default();
        for (n, deadline) in [(1, Time::MAX), (2, Time(20)), (3, Time(30)), (4, Time(10))] {
            put(&mut stage, n, deadline).expect("there is room");
        }
        assert_eq!(stage.wake_at(), Time(10));
        assert_eq!(stage.take_due(Time(9)), None);
        let due = core::iter::from_fn(|| stage.take_due(Time(20)));
        assert_eq!(due.map(|it| it.call.sequence).collect::<alloc::vec::Vec<_>>(), [4, 2]);
        let left = core::iter::from_fn(|| stage.take_any());
        assert_eq!(left.map(|it| it.call.sequence).collect::<alloc::vec::Vec<_>>(), [1, 3]);
        assert_eq!(stage.wake_at(), Time::MAX);
    }

    #[test]
    fn a_full_stage_accepts_a_bounded_number_of_releases() {
        let mut stage = Stage::default();
        (0..STAGED_MAX as u64).for_each(|n| put(&mut stage, n, Time::MAX).expect("room"));
        assert_eq!(put(&mut stage, 0, Time::MAX), Err(StageFull));
        for _ in 0..STAGED_RESERVED {
            let release = request(0, Time::MAX, LockRelease::KIND, b"");
            stage.put(Awaited::Transfer, &release).expect("a place is kept for it");
        }
        let release = request(0, Time::MAX, LockRelease::KIND, b"");
        assert_eq!(stage.put(Awaited::Transfer, &release), Err(StageFull));
        stage.take_any().expect("something waits");
    }

    #[test]
    fn a_stage_is_full_by_bytes_too_and_takes_more_once_some_left() {
        let mut stage = Stage::default();
        let body = alloc::vec![0; STAGED_BYTES_MAX / 4];
        let put = |stage: &mut Stage| {
            stage.put(Awaited::Transfer, &request(0, Time::MAX, CachePut::KIND, &body))
        };
        (0..4).for_each(|_| put(&mut stage).expect("there is room"));
        assert_eq!(put(&mut stage), Err(StageFull));
        stage.take(Awaited::Transfer).expect("something waits");
        assert_eq!(put(&mut stage), Ok(()));
    }

    #[test]
    fn a_tenant_leaves_slots_and_bytes_to_the_others() {
        let large = alloc::vec![0; STAGED_BYTES_MAX / 64];
        for (body, unit) in [(&b"small"[..], STAGED_MAX / 64), (&large[..], 1)] {
            let mut stage = Stage::default();
            let senders = [
                (2, ShareLimit::Restricted),
                (3, ShareLimit::Restricted),
                (1, ShareLimit::Unrestricted),
            ];
            let staged = senders.map(|(id, share_limit)| {
                let sender = Sender {
                    principal: wire::auth::PrincipalId(id),
                    share_limit,
                    ..Sender::ANONYMOUS
                };
                let write = Proposal { sender, ..request(0, Time::MAX, CachePut::KIND, body) };
                core::iter::from_fn(|| stage.put(Awaited::Room, &write).ok()).count()
            });
            assert_eq!(staged, [48, 12, 4].map(|units| units * unit));
        }
    }
}
