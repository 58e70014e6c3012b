//! The client's state of a session. In each shard, a session has a *window*, which assigns sequence
//! numbers to its calls, and a *lease*: the time until which the shard is certain to keep the
//! session alive.
//!
//! # Invariants
//! - A session id is never reopened in a shard that has confirmed it, and never reused after it has
//!   ended in any shard.
//! - Each sequence number belongs to one call. `answered_below`, which tells the shard that all
//!   lower numbers are answered, never passes an open call.
//! - A lease is extended only by a heartbeat that the shard's confirmed leader answered. It counts
//!   from when that heartbeat was sent. Once it has expired, it is extended only within the
//!   client's *outage grace*, which is zero if the client has ever asked for a lock.

use super::window::Window;
use crate::core::base::time::Moment;
use crate::core::types::outcome::NodeError;
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, LinkId, SessionId};
use crate::limits::{HEARTBEATS_PER_TTL, SLOTS_RESERVED};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::limits::{WINDOW_REPLIES_MAX, WINDOW_WAITS_MAX};

/// The progress of opening a session in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Opening {
    /// `SessionOpen` must be sent ahead of the next call. `since` is when it was first sent, if
    /// ever.
    Due {
        since: Option<Moment>,
    },
    /// `SessionOpen` is in flight on connection `on`, ahead of the session's calls.
    Sent {
        since: Moment,
        on: LinkId,
    },
    /// Another process opened the session. Calls may use it immediately, but it has no lease until
    /// a heartbeat is confirmed.
    Resumed {
        since: Moment,
    },
    Confirmed,
}

impl Opening {
    /// Returns whether the shard is believed to know the session.
    pub fn is_known_to_shard(self) -> bool {
        matches!(self, Opening::Confirmed | Opening::Resumed { .. })
    }
}

/// The class of a call. It determines which window of in-flight calls the call uses, and where it
/// is queued while that window is full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum CallClass {
    /// An ordinary call.
    Call,
    /// A call that releases a lock, a message or another resource that the session holds.
    GiveBack,
    /// A call that may wait for a long time. It takes its sequence number from a separate *wait
    /// window*, so that it does not keep the window of ordinary calls from advancing.
    LongWait,
}

impl CallClass {
    pub fn of(ask: &impl ShardRequest) -> CallClass {
        match ask.facts() {
            facts if facts.gives_back => CallClass::GiveBack,
            facts if facts.apart => CallClass::LongWait,
            _ => CallClass::Call,
        }
    }

    fn room(self) -> u64 {
        match self {
            CallClass::Call => WINDOW_REPLIES_MAX - SLOTS_RESERVED,
            CallClass::GiveBack => WINDOW_REPLIES_MAX,
            CallClass::LongWait => WINDOW_WAITS_MAX,
        }
    }
}

/// The result of renewing a session's lease in a shard.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Renewal {
    Renewed,
    /// The lease had already expired.
    TooLate,
}

/// A session's state in one shard: its lease, its windows and its queued calls.
#[derive(Clone)]
pub(in crate::core) struct ShardSession {
    pub opening: Opening,
    /// The end of the lease, until which the session is guaranteed to be alive in the shard.
    pub lease_end: Moment,
    /// The error with which the shard last refused to open the session.
    pub last_error: Option<Arc<NodeError<'static>>>,
    /// The time at which the next heartbeat is due.
    pub heartbeat_at: Moment,
    pub window: Window,
    /// The separate window for long-waiting calls. It is created for the first such call.
    wait_window: Option<Window>,
    /// The sequence number from which a new window counts. It is 1 by default, `Resume::sequence`
    /// in a resumed session, and `next_run_start` in a session that gateways share.
    first_sequence: u64,
    /// The number at which this gateway's next run (block of sequence numbers) would start, as of
    /// the last `catch_up`. `None` unless gateways share the session; see `proxied.rs`.
    next_run_start: Option<u64>,
    /// Ordinary calls that are queued for a window slot, oldest first.
    pub waiting: VecDeque<CallId>,
    /// Long-waiting calls that are queued for a window slot.
    pub waiting_long: VecDeque<CallId>,
    /// Release calls that wait for a slot in the window of in-flight calls. They are sent before
    /// other calls, and have reserved slots.
    pub releases: VecDeque<CallId>,
    /// The parent shard from which a split copied this state.
    pub parent: Option<u32>,
    /// The child shards to which splits copied this state.
    children: Vec<u32>,
}

impl ShardSession {
    /// Creates a session's state in a shard that it uses for the first time.
    fn new(origin: Origin, now: Moment) -> ShardSession {
        let (opening, lease_end, heartbeat_at) = match origin {
            // The lease has no end yet, because a lock or message can be granted
            // before the reply to `SessionOpen` arrives, and must not look expired then.
            // `grant_valid_until` limits such a grant to one lease period.
            Origin::Own => (Opening::Due { since: None }, Moment::MAX, Moment::MAX),
            // The remaining lease of a resumed session is unknown, so a heartbeat is due now.
            Origin::Resumed(_) => (Opening::Resumed { since: now }, Moment(0), now),
            // The session's owner opens and renews it, so it never expires or is due here.
            Origin::Proxied => (Opening::Confirmed, Moment::MAX, Moment::MAX),
        };
        let first_sequence = match origin {
            Origin::Resumed(sequence) => sequence,
            Origin::Own | Origin::Proxied => 1,
        };

        ShardSession {
            opening,
            lease_end,
            last_error: None,
            heartbeat_at,
            window: Window::new(first_sequence),
            wait_window: None,
            first_sequence,
            next_run_start: None,
            waiting: VecDeque::new(),
            waiting_long: VecDeque::new(),
            releases: VecDeque::new(),
            parent: None,
            children: Vec::new(),
        }
    }

    /// In a session that gateways share, moves `window` and `wait_window` ahead to this gateway's
    /// block of sequence numbers that starts at `run`. A window with open calls keeps its current
    /// block, unless the shard already refuses that block because another gateway has used a later
    /// one.
    pub fn catch_up(&mut self, run: u64) {
        self.next_run_start = Some(run);
        self.first_sequence = run;

        self.window.catch_up(run);
        if let Some(wait_window) = &mut self.wait_window {
            wait_window.catch_up(wire::Call::WAIT_WINDOW_START | run);
        }
    }

    /// Records that the shard has refused a sequence number as stale.
    pub fn on_superseded(&mut self, sequence: u64) {
        self.window_of(sequence).on_superseded(sequence);
    }

    /// Returns whether the sequence number window for long-waiting calls has room for another call.
    pub fn has_wait_room(&self) -> bool {
        self.wait_window
            .as_ref()
            .is_none_or(|wait_window| wait_window.has_room(CallClass::LongWait.room()))
    }

    /// Returns true if no call is in flight.
    pub fn is_idle(&self) -> bool {
        self.window.is_empty() && self.wait_window.as_ref().is_none_or(Window::is_empty)
    }

    /// Returns the queue in which calls of a class wait for a window slot.
    #[inline]
    pub fn queue_for(&mut self, class: CallClass) -> &mut VecDeque<CallId> {
        match class {
            CallClass::Call => &mut self.waiting,
            CallClass::GiveBack => &mut self.releases,
            CallClass::LongWait => &mut self.waiting_long,
        }
    }

    /// Like `reserve`, but returns `None` if other calls of the same class are queued.
    #[inline]
    pub fn try_reserve(&mut self, call: CallId, class: CallClass) -> Option<u64> {
        if self.queue_for(class).is_empty() { self.reserve(call, class) } else { None }
    }

    /// Assigns the next sequence number to `call`, if a window has room for a call of its class. A
    /// long wait prefers `wait_window`, whose numbers have the bit `WAIT_WINDOW_START` set. Every
    /// other call uses the ordinary window.
    #[inline]
    pub fn reserve(&mut self, call: CallId, class: CallClass) -> Option<u64> {
        let call_index = u32::try_from(call.0.index()).expect("a key's index has 32 bits");

        self.renew_exhausted_runs();

        if class == CallClass::LongWait {
            self.reserve_for_long_wait(call_index)
        } else {
            self.window.take(call_index, class.room())
        }
    }

    /// In a session that gateways share, each gateway takes its sequence numbers from a block of
    /// its own, called a run. Starts the next run in each window that has used up its run.
    #[inline]
    fn renew_exhausted_runs(&mut self) {
        let Some(next_run_start) = self.next_run_start else { return };
        self.window.renew_exhausted_run(next_run_start);
        if let Some(wait_window) = &mut self.wait_window {
            wait_window.renew_exhausted_run(wire::Call::WAIT_WINDOW_START | next_run_start);
        }
    }

    /// Takes a sequence number from `wait_window`. If that is full, the wait takes the place of an
    /// ordinary call. A single very long wait can fill a window, because a window assigns only
    /// numbers within a fixed distance of its oldest open call.
    #[inline]
    fn reserve_for_long_wait(&mut self, call_index: u32) -> Option<u64> {
        let first_sequence = wire::Call::WAIT_WINDOW_START | self.first_sequence;
        let wait_window = self.wait_window.get_or_insert_with(|| Window::new(first_sequence));
        wait_window
            .take(call_index, CallClass::LongWait.room())
            .or_else(|| self.window.take(call_index, CallClass::Call.room()))
    }

    /// Returns the window to which a sequence number belongs.
    #[inline]
    fn window_of(&mut self, sequence: u64) -> &mut Window {
        match wire::Call::is_in_wait_window(sequence) {
            true => self.wait_window.as_mut().expect("the wait window assigned the number"),
            false => &mut self.window,
        }
    }

    /// Returns the call's identity, which the shard uses to apply the call exactly once.
    #[inline]
    pub fn identity(&mut self, session: SessionId, sequence: u64) -> wire::Call {
        // Cap `answered_below` at `sequence`, so that the call does not declare itself answered. A
        // gateway's window can be past `sequence` if it skipped to a new block of numbers while
        // this call was open.
        let answered_below = self.window_of(sequence).answered_below().min(sequence);
        wire::Call { session, sequence, answered_below }
    }

    /// Frees the window slot of a sequence number that will not be sent again. Returns whether any
    /// calls are waiting for a slot.
    #[inline]
    pub fn free(&mut self, sequence: u64) -> bool {
        self.window_of(sequence).free(sequence);
        !(self.waiting.is_empty() && self.releases.is_empty() && self.waiting_long.is_empty())
    }

    /// Returns the time until which a grant that has just arrived is guaranteed to be valid. Until
    /// `SessionOpen` is confirmed, the lease counts from when that request was first sent.
    pub fn grant_valid_until(&self, lease: Duration) -> Moment {
        match self.opening {
            Opening::Due { since: Some(since) } | Opening::Sent { since, .. } => {
                self.lease_end.min(since + lease)
            }
            _ => self.lease_end,
        }
    }

    /// Extends the lease after the shard's leader has confirmed a heartbeat that was sent at
    /// `sent`.
    pub fn renew(
        &mut self,
        now: Moment,
        sent: Moment,
        lease: Duration,
        outage_grace: Duration,
    ) -> Renewal {
        if let Opening::Resumed { .. } = self.opening {
            self.confirm(sent, lease);
        }
        if now >= self.lease_end + outage_grace {
            return Renewal::TooLate;
        }

        self.lease_end = self.lease_end.max(sent + lease);
        Renewal::Renewed
    }

    /// Marks the session as open, with a lease that counts from `sent`.
    pub fn confirm(&mut self, sent: Moment, lease: Duration) {
        self.opening = Opening::Confirmed;
        self.lease_end = sent + lease;
        self.heartbeat_at = sent + lease / HEARTBEATS_PER_TTL;
    }
}

/// A session's id and its state in each shard that it has used.
pub(in crate::core) struct Session {
    pub id: SessionId,
    /// The incarnation: the number of earlier sessions that had the same `SessionKey`.
    pub incarnation: u32,
    /// The state in each shard that the session has used, indexed by shard.
    by_shard: Vec<Option<Box<ShardSession>>>,
    origin: Origin,
}

/// The opener of a session: this client, an earlier process whose session it resumes, or a
/// gateway's caller.
#[derive(Clone, Copy)]
enum Origin {
    Own,
    /// An earlier process opened the session. This core never opens it, and continues from this
    /// sequence number.
    Resumed(u64),
    /// The session is proxied: its owner opens and renews it.
    Proxied,
}

impl Session {
    /// Creates a session that is not open in any shard yet.
    pub fn new(id: SessionId, incarnation: u32) -> Session {
        Session { id, incarnation, by_shard: Vec::new(), origin: Origin::Own }
    }

    /// Creates the state for a session that another process opened. Sequence numbers continue from
    /// `sequence`, which must exceed every number that the other process used.
    pub fn resumed(id: SessionId, sequence: u64) -> Session {
        Session { origin: Origin::Resumed(sequence), ..Session::new(id, 0) }
    }

    /// Creates a session that this client uses on behalf of another. The session's owner opens and
    /// renews it.
    pub fn proxied(id: SessionId, incarnation: u32) -> Session {
        Session { origin: Origin::Proxied, ..Session::new(id, incarnation) }
    }

    /// Returns the session's state in a shard, if it has any.
    #[inline]
    pub fn in_shard(&self, shard: u32) -> Option<&ShardSession> {
        self.by_shard.get(shard as usize)?.as_deref()
    }

    #[inline]
    pub fn in_shard_mut(&mut self, shard: u32) -> Option<&mut ShardSession> {
        self.by_shard.get_mut(shard as usize)?.as_deref_mut()
    }

    /// Returns the session's state in a shard, and creates it if necessary.
    #[inline]
    pub fn in_shard_or_insert(&mut self, shard: u32, now: Moment) -> &mut ShardSession {
        let at = shard as usize;
        if self.by_shard.len() <= at {
            self.by_shard.resize_with(at + 1, || None);
        }
        self.by_shard[at].get_or_insert_with(|| Box::new(ShardSession::new(self.origin, now)))
    }

    /// Iterates over the shards that the session has used, each with its state.
    pub fn by_shard(&self) -> impl Iterator<Item = (u32, &ShardSession)> {
        (0u32..)
            .zip(&self.by_shard)
            .filter_map(|(shard, in_shard)| Some((shard, in_shard.as_deref()?)))
    }

    pub fn by_shard_mut(&mut self) -> impl Iterator<Item = (u32, &mut ShardSession)> {
        let by_shard = (0u32..).zip(&mut self.by_shard);
        by_shard.filter_map(|(shard, in_shard)| Some((shard, in_shard.as_deref_mut()?)))
    }

    /// After a shard split, copies the session's state from shard `parent` to shard `child`. Does
    /// nothing if `parent` has no such state.
    pub fn inherit(&mut self, now: Moment, parent: u32, child: u32) {
        let Some(in_shard) = self.in_shard_mut(parent) else { return };
        let mut inherited =
            ShardSession { parent: Some(parent), children: Vec::new(), ..in_shard.clone() };

        if let Opening::Due { since: Some(since) } | Opening::Sent { since, .. } = in_shard.opening
        {
            // The session is not confirmed yet, so both parent and child need a `SessionOpen`. That
            // request is normally resent with the next call, but one of the shards may get no
            // further call. So make a heartbeat due in both: for an unconfirmed session,
            // `send_heartbeats_of` sends `SessionOpen` instead of the heartbeat.
            inherited.opening = Opening::Due { since: Some(since) };
            in_shard.heartbeat_at = now;
            inherited.heartbeat_at = now;
        }

        in_shard.children.push(child);
        *self.in_shard_or_insert(child, now) = inherited;
    }

    /// After a split has copied the parent's call queues to the child, removes each queued call
    /// from the shard to which it does not belong.
    pub fn divide_queues(&mut self, parent: u32, child: u32, has_moved: impl Fn(&CallId) -> bool) {
        for shard in [parent, child] {
            let Some(in_shard) = self.in_shard_mut(shard) else { return };
            for class in [CallClass::Call, CallClass::GiveBack, CallClass::LongWait] {
                in_shard.queue_for(class).retain(|id| has_moved(id) == (shard == child));
            }
        }
    }

    /// Caps `until` at the end of the session's lease in each shard that has split off from
    /// `in_shard`. A lock or message that was granted before a split may now belong to any of those
    /// shards.
    #[inline]
    pub fn capped_by_children(
        &self,
        in_shard: &ShardSession,
        until: Moment,
        lease: Duration,
    ) -> Moment {
        if in_shard.children.is_empty() {
            return until;
        }

        let children = in_shard.children.iter().filter_map(|shard| self.in_shard(*shard));
        children
            .map(|child| self.capped_by_children(child, child.grant_valid_until(lease), lease))
            .fold(until, Moment::min)
    }

    /// The shards in which the session is open, or may be.
    pub fn open_shards(&self) -> Vec<u32> {
        let taken = |opening: Opening| !matches!(opening, Opening::Due { since: None });
        self.by_shard()
            .filter(|(_, in_shard)| taken(in_shard.opening))
            .map(|(shard, _)| shard)
            .collect()
    }

    /// Returns a shard in which the session's lease expired at least `outage_grace` ago, if there
    /// is one.
    pub fn expired_shard(
        &self,
        now: Moment,
        lease: Duration,
        outage_grace: Duration,
    ) -> Option<u32> {
        let has_expired = |in_shard: &ShardSession| match in_shard.opening {
            Opening::Confirmed => now >= in_shard.lease_end + outage_grace,
            // The shard has not confirmed the session, but may have opened it, so its TTL may be
            // running. Count the lease from `since`: when `SessionOpen` was first sent, or when the
            // session was resumed.
            Opening::Due { since: Some(since) }
            | Opening::Sent { since, .. }
            | Opening::Resumed { since } => now >= since + lease + outage_grace,
            Opening::Due { since: None } => false,
        };
        self.by_shard().find(|(_, in_shard)| has_expired(in_shard)).map(|(shard, _)| shard)
    }

    /// Returns the time of the next heartbeat, or at which the session ends without one.
    pub fn wake_at(&self, lease: Duration, outage_grace: Duration) -> Moment {
        let of = |in_shard: &ShardSession| match in_shard.opening {
            Opening::Confirmed => in_shard.heartbeat_at.min(in_shard.lease_end + outage_grace),
            Opening::Resumed { since }
            | Opening::Due { since: Some(since) }
            | Opening::Sent { since, .. } => {
                in_shard.heartbeat_at.min(since + lease + outage_grace)
            }
            Opening::Due { since: None } => Moment::MAX,
        };
        self.by_shard().map(|(_, in_shard)| of(in_shard)).min().unwrap_or(Moment::MAX)
    }
}
