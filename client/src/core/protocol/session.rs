//! The state of a session, and of its window and lease in each shard.
//!
//! # Invariants
//! - A session id is never reopened in a shard that has confirmed it, and never reused after it has
//!   ended in any shard.
//! - Each sequence number belongs to one call, and `answered_below` never passes an open call.
//! - A lease is extended only by a heartbeat that the shard's confirmed leader answered. It counts
//!   from when that heartbeat was sent, and is never extended after it has expired.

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
use wire::mutant::{self, Mutant};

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
    pub fn is_known(self) -> bool {
        matches!(self, Opening::Confirmed | Opening::Resumed { .. })
    }
}

/// The class of a call, which determines its window and its queue.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Asks {
    /// An ordinary call.
    Call,
    /// A call that releases something, such as a lock or a message.
    GiveBack,
    /// A call that may wait for long. It uses the separate *wait window*, so that it does not block
    /// ordinary calls.
    Apart,
}

impl Asks {
    pub fn of(ask: &impl ShardRequest) -> Asks {
        match ask.facts() {
            facts if facts.gives_back => Asks::GiveBack,
            facts if facts.apart => Asks::Apart,
            _ => Asks::Call,
        }
    }

    fn room(self) -> u64 {
        match self {
            Asks::Call => WINDOW_REPLIES_MAX - SLOTS_RESERVED,
            Asks::GiveBack => WINDOW_REPLIES_MAX,
            Asks::Apart => WINDOW_WAITS_MAX,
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
pub(in crate::core) struct Seat {
    pub opening: Opening,
    /// The end of the lease, until which the session is guaranteed to be alive in the shard.
    pub until: Moment,
    /// The error with which the shard last refused to open the session.
    pub complaint: Option<Arc<NodeError<'static>>>,
    /// When the next heartbeat is due.
    pub beat_at: Moment,
    pub window: Window,
    /// The wait window, which is created for the first long-waiting call.
    apart: Option<Window>,
    /// The first sequence number: 1, the resume point, or the start of the latest run.
    first: u64,
    /// The start of a run as of the last `catch_up`, if the session is numbered in runs.
    run: Option<u64>,
    /// Ordinary calls that are queued for a window slot, oldest first.
    pub waiting: VecDeque<CallId>,
    /// Long-waiting calls that are queued for a window slot.
    pub waiting_apart: VecDeque<CallId>,
    /// Releases that are queued for a window slot. They go first, and have reserved slots.
    pub owed: VecDeque<CallId>,
    /// The parent shard from which a split copied this state.
    pub parent: Option<u32>,
    /// The child shards to which splits copied this state.
    heirs: Vec<u32>,
}

impl Seat {
    fn new(origin: Origin, now: Moment) -> Seat {
        let (opening, until, beat_at, first) = match origin {
            // Grants are valid while the session is being opened. `holds_until` bounds them.
            Origin::Own => (Opening::Due { since: None }, Moment::MAX, Moment::MAX, 1),
            // The remaining lease of a resumed session is unknown, so a heartbeat is due now.
            Origin::Resumed(first) => (Opening::Resumed { since: now }, Moment(0), now, first),
            Origin::Guest => (Opening::Confirmed, Moment::MAX, Moment::MAX, 1),
        };
        Seat {
            opening,
            until,
            complaint: None,
            beat_at,
            window: Window::new(first),
            apart: None,
            first,
            run: None,
            waiting: VecDeque::new(),
            waiting_apart: VecDeque::new(),
            owed: VecDeque::new(),
            parent: None,
            heirs: Vec::new(),
        }
    }

    /// Starts a run at sequence number `run` in each window whose current run is idle or
    /// superseded.
    pub fn catch_up(&mut self, run: u64) {
        (self.run, self.first) = (Some(run), run);
        self.window.catch_up(run);
        if let Some(apart) = &mut self.apart {
            apart.catch_up(wire::Call::APART | run);
        }
    }

    /// The shard has refused a sequence as stale.
    pub fn on_passed(&mut self, sequence: u64) {
        self.window_of(sequence).on_passed(sequence);
    }

    /// Whether the wait window has room for another call.
    pub fn has_room_apart(&self) -> bool {
        self.apart.as_ref().is_none_or(|apart| apart.has_room(Asks::Apart.room()))
    }

    /// Whether no call is open.
    pub fn is_idle(&self) -> bool {
        self.window.is_empty() && self.apart.as_ref().is_none_or(Window::is_empty)
    }

    /// Returns the queue in which calls of a class wait for a window slot.
    #[inline]
    pub fn line(&mut self, asks: Asks) -> &mut VecDeque<CallId> {
        match asks {
            Asks::Call => &mut self.waiting,
            Asks::GiveBack => &mut self.owed,
            Asks::Apart => &mut self.waiting_apart,
        }
    }

    /// Like `reserve`, but returns `None` if other calls of the same class are queued.
    #[inline]
    pub fn sit(&mut self, call: CallId, asks: Asks) -> Option<u64> {
        if self.line(asks).is_empty() { self.reserve(call, asks) } else { None }
    }

    /// Assigns the next sequence number to `call`, if the window has room.
    #[inline]
    pub fn reserve(&mut self, call: CallId, asks: Asks) -> Option<u64> {
        let index = u32::try_from(call.0.index()).expect("a key's place has 32 bits");
        if let Some(run) = self.run {
            self.window.keep_within_run(run);
            self.apart.iter_mut().for_each(|it| it.keep_within_run(wire::Call::APART | run));
        }
        if asks == Asks::Apart {
            let first = wire::Call::APART | self.first;
            let apart = self.apart.get_or_insert_with(|| Window::new(first));
            // One very long wait can block the wait window. Then use the ordinary window.
            return match apart.take(index, asks.room()) {
                None => self.window.take(index, Asks::Call.room()),
                sequence => sequence,
            };
        }
        self.window.take(index, asks.room())
    }

    /// Returns the window to which a sequence number belongs.
    #[inline]
    fn window_of(&mut self, sequence: u64) -> &mut Window {
        match wire::Call::is_apart(sequence) {
            true => self.apart.as_mut().expect("it gave the number"),
            false => &mut self.window,
        }
    }

    /// Returns the call identity by which the shard applies a call exactly once.
    #[inline]
    pub fn exact(&mut self, session: SessionId, sequence: u64) -> wire::Call {
        // A sequence number from an earlier run is below the window's `answered_below`.
        let answered_below = self.window_of(sequence).answered_below().min(sequence);
        wire::Call { session, sequence, answered_below }
    }

    /// Frees a sequence number that will not be sent again. Returns whether any calls are queued.
    #[inline]
    pub fn leave(&mut self, sequence: u64) -> bool {
        self.window_of(sequence).free(sequence);
        !(self.waiting.is_empty() && self.owed.is_empty() && self.waiting_apart.is_empty())
    }

    /// Returns the time until which a grant that has just arrived is guaranteed to be valid. Until
    /// `SessionOpen` is confirmed, the lease counts from when that request was first sent.
    pub fn holds_until(&self, tenure: Duration) -> Moment {
        match self.opening {
            Opening::Due { since: Some(since) } | Opening::Sent { since, .. } => {
                self.until.min(since + tenure)
            }
            _ => self.until,
        }
    }

    /// Extends the lease after the shard's leader has confirmed a heartbeat that was sent at
    /// `sent`.
    pub fn renew(&mut self, now: Moment, sent: Moment, tenure: Duration) -> Renewal {
        if let Opening::Resumed { .. } = self.opening {
            self.confirm(sent, tenure);
        }
        if now >= self.until {
            return Renewal::TooLate;
        }
        self.until = self.until.max(sent + tenure);
        Renewal::Renewed
    }

    /// Marks the session as open, with a lease that counts from `sent`.
    pub fn confirm(&mut self, sent: Moment, tenure: Duration) {
        self.opening = Opening::Confirmed;
        self.until = sent + tenure;
        self.beat_at = sent + tenure / HEARTBEATS_PER_TTL;
    }
}

/// A session.
pub(in crate::core) struct Session {
    pub id: SessionId,
    /// The incarnation: the number of earlier sessions that had the same `SessionKey`.
    pub life: u32,
    /// The state in each shard that the session has used, indexed by shard.
    seats: Vec<Option<Box<Seat>>>,
    origin: Origin,
}

/// The party that opens a session.
#[derive(Clone, Copy)]
enum Origin {
    Own,
    /// An earlier process opened the session. This core never opens it, and continues from this
    /// sequence number.
    Resumed(u64),
    /// The session is proxied: its owner opens and renews it.
    Guest,
}

impl Session {
    /// A session that nobody has opened yet.
    pub fn new(id: SessionId, life: u32) -> Session {
        Session { id, life, seats: Vec::new(), origin: Origin::Own }
    }

    /// A session that another process left behind. Sequences go on from `sequence`, which must be above
    /// all that it used.
    pub fn resumed(id: SessionId, sequence: u64) -> Session {
        Session { origin: Origin::Resumed(sequence), ..Session::new(id, 0) }
    }

    /// Creates a proxied session, which its owner opens and renews.
    pub fn guest(id: SessionId, life: u32) -> Session {
        Session { origin: Origin::Guest, ..Session::new(id, life) }
    }

    /// Returns the session's state in a shard, if it has any.
    #[inline]
    pub fn seat(&self, shard: u32) -> Option<&Seat> {
        self.seats.get(shard as usize)?.as_deref()
    }

    #[inline]
    pub fn seat_mut(&mut self, shard: u32) -> Option<&mut Seat> {
        self.seats.get_mut(shard as usize)?.as_deref_mut()
    }

    /// Returns the session's state in a shard, and creates it if necessary.
    #[inline]
    pub fn take_seat(&mut self, shard: u32, now: Moment) -> &mut Seat {
        let at = shard as usize;
        if self.seats.len() <= at {
            self.seats.resize_with(at + 1, || None);
        }
        self.seats[at].get_or_insert_with(|| Box::new(Seat::new(self.origin, now)))
    }

    /// Iterates over the shards that the session has used, each with its state.
    pub fn seats(&self) -> impl Iterator<Item = (u32, &Seat)> {
        (0u32..).zip(&self.seats).filter_map(|(shard, seat)| Some((shard, seat.as_deref()?)))
    }

    pub fn seats_mut(&mut self) -> impl Iterator<Item = (u32, &mut Seat)> {
        let seats = (0u32..).zip(&mut self.seats);
        seats.filter_map(|(shard, seat)| Some((shard, seat.as_deref_mut()?)))
    }

    /// Copies the session's state in a parent shard, if it has any, to the child of its split.
    pub fn inherit(&mut self, now: Moment, parent: u32, child: u32) {
        let Some(seat) = self.seat_mut(parent) else { return };
        let mut heir = Seat { parent: Some(parent), heirs: Vec::new(), ..seat.clone() };
        if let Opening::Due { since: Some(since) } | Opening::Sent { since, .. } = seat.opening {
            // One half may get no call that would carry the opening, so it is sent in place of a heartbeat.
            heir.opening = Opening::Due { since: Some(since) };
            (seat.beat_at, heir.beat_at) = (now, now);
        }
        if mutant::on(Mutant::SplitSessionNotInherited) {
            (heir.opening, heir.until) = (Opening::Due { since: None }, Moment::MAX);
            heir.beat_at = Moment::MAX;
        }
        seat.heirs.push(child);
        *self.take_seat(child, now) = heir;
    }

    /// After a split has copied the window queues, keeps each queued call only in its own shard's.
    pub fn divide_lines(&mut self, parent: u32, child: u32, has_moved: impl Fn(&CallId) -> bool) {
        for shard in [parent, child] {
            let Some(seat) = self.seat_mut(shard) else { return };
            for asks in [Asks::Call, Asks::GiveBack, Asks::Apart] {
                seat.line(asks).retain(|id| has_moved(id) == (shard == child));
            }
        }
    }

    /// Limits the end of a shard's lease to the leases in its child shards, to which some of its grants may have moved.
    #[inline]
    pub fn with_heirs(&self, seat: &Seat, until: Moment, tenure: Duration) -> Moment {
        if seat.heirs.is_empty() || mutant::on(Mutant::SplitLeaseFromParent) {
            return until;
        }
        let heirs = seat.heirs.iter().filter_map(|shard| self.seat(*shard));
        heirs.map(|it| self.with_heirs(it, it.holds_until(tenure), tenure)).fold(until, Moment::min)
    }

    /// The shards in which the session is open, or may be.
    pub fn shards_taken(&self) -> Vec<u32> {
        let taken = |opening: Opening| !matches!(opening, Opening::Due { since: None });
        self.seats().filter(|(_, seat)| taken(seat.opening)).map(|(shard, _)| shard).collect()
    }

    /// Returns a shard in which the session's lease has expired, if there is one.
    pub fn run_out(&self, now: Moment, tenure: Duration) -> Option<u32> {
        let out = |seat: &Seat| match seat.opening {
            Opening::Confirmed => now >= seat.until,
            // An unconfirmed `SessionOpen` may have been applied, and its lease may have expired.
            Opening::Due { since: Some(since) }
            | Opening::Sent { since, .. }
            | Opening::Resumed { since } => now >= since + tenure,
            Opening::Due { since: None } => false,
        };
        self.seats().find(|(_, seat)| out(seat)).map(|(shard, _)| shard)
    }

    /// Returns the time of the next heartbeat or lease expiry.
    pub fn wake_at(&self, tenure: Duration) -> Moment {
        let of = |seat: &Seat| match seat.opening {
            Opening::Confirmed => seat.beat_at.min(seat.until),
            Opening::Resumed { since }
            | Opening::Due { since: Some(since) }
            | Opening::Sent { since, .. } => seat.beat_at.min(since + tenure),
            Opening::Due { since: None } => Moment::MAX,
        };
        self.seats().map(|(_, seat)| of(seat)).min().unwrap_or(Moment::MAX)
    }
}
