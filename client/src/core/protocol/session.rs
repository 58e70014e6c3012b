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

/// Whether the shard knows the session.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Opening {
    /// To be sent ahead of the next call; `since`: when it was first sent, if ever.
    Due {
        since: Option<Moment>,
    },
    /// Sent on a connection ahead of the calls there.
    Sent {
        since: Moment,
        on: LinkId,
    },
    /// Another process opened it: it is used at once, and believed in once a heartbeat was confirmed.
    Resumed {
        since: Moment,
    },
    Confirmed,
}

impl Opening {
    /// Whether the shard knows the session, by all that was heard.
    pub fn is_known(self) -> bool {
        matches!(self, Opening::Confirmed | Opening::Resumed { .. })
    }
}

/// Who asks for a place in the window.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Asks {
    /// Any call.
    Call,
    /// One that gives something back.
    GiveBack,
    /// One that may wait for long: it has a window of its own, so that it holds nobody back.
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

/// What a seat becomes when it is told.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Renewal {
    Renewed,
    /// It had run out already.
    TooLate,
}

/// The session in one shard.
#[derive(Clone)]
pub(in crate::core) struct Seat {
    pub opening: Opening,
    /// The moment up to which the session surely lives in the shard.
    pub until: Moment,
    /// What the shard said when it did not open the session.
    pub complaint: Option<Arc<NodeError<'static>>>,
    /// When the next heartbeat is due.
    pub beat_at: Moment,
    pub window: Window,
    /// That of the calls that are numbered apart, once there was one.
    apart: Option<Window>,
    /// The first sequence, or what it was resumed at.
    first: u64,
    /// Where a run began when it last looked, if it is numbered in runs.
    run: Option<u64>,
    /// Calls that wait for room in the window, in their order.
    pub waiting: VecDeque<CallId>,
    /// The same of those that are numbered apart.
    pub waiting_apart: VecDeque<CallId>,
    /// Those of them that give something back: they go first, and have places of their own.
    pub owed: VecDeque<CallId>,
    /// The parent shard from which a split copied this state.
    pub parent: Option<u32>,
    /// The child shards to which splits copied this state.
    heirs: Vec<u32>,
}

impl Seat {
    fn new(origin: Origin, now: Moment) -> Seat {
        let (opening, until, beat_at, first) = match origin {
            // What it holds is held while it is being opened.
            Origin::Own => (Opening::Due { since: None }, Moment::MAX, Moment::MAX, 1),
            // Who knows how long an old one lives.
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

    /// A run would begin at this sequence now: it does in each window that has no use for the one before.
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

    /// The calls of a kind that wait for room.
    #[inline]
    pub fn line(&mut self, asks: Asks) -> &mut VecDeque<CallId> {
        match asks {
            Asks::Call => &mut self.waiting,
            Asks::GiveBack => &mut self.owed,
            Asks::Apart => &mut self.waiting_apart,
        }
    }

    /// The next sequence, for `call`, if the window has room for it and nobody waits for that.
    #[inline]
    pub fn sit(&mut self, call: CallId, asks: Asks) -> Option<u64> {
        if self.line(asks).is_empty() { self.reserve(call, asks) } else { None }
    }

    /// The next sequence, for `call`, if the window has room for it.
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
            // Behind a wait that lasts and lasts there may be no room: then it has a number as others do.
            return match apart.take(index, asks.room()) {
                None => self.window.take(index, Asks::Call.room()),
                sequence => sequence,
            };
        }
        self.window.take(index, asks.room())
    }

    /// The window in which a call has its number.
    #[inline]
    fn window_of(&mut self, sequence: u64) -> &mut Window {
        match wire::Call::is_apart(sequence) {
            true => self.apart.as_mut().expect("it gave the number"),
            false => &mut self.window,
        }
    }

    /// What makes a call of this session exactly-once.
    #[inline]
    pub fn exact(&mut self, session: SessionId, sequence: u64) -> wire::Call {
        // It may be of an earlier run.
        let answered_below = self.window_of(sequence).answered_below().min(sequence);
        wire::Call { session, sequence, answered_below }
    }

    /// A call is over, or will not be asked again. Gives whether others wait for its place.
    #[inline]
    pub fn leave(&mut self, sequence: u64) -> bool {
        self.window_of(sequence).free(sequence);
        !(self.waiting.is_empty() && self.owed.is_empty() && self.waiting_apart.is_empty())
    }

    /// Until when that is surely held which a call was just given. As long as the opening is not confirmed, it may be as old as
    /// its first sending.
    pub fn holds_until(&self, tenure: Duration) -> Moment {
        match self.opening {
            Opening::Due { since: Some(since) } | Opening::Sent { since, .. } => {
                self.until.min(since + tenure)
            }
            _ => self.until,
        }
    }

    /// Moves the standing on: the shard's leader confirmed a sign of life that was sent at `sent`.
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

    /// The shard confirmed the opening that was sent at `sent`.
    pub fn confirm(&mut self, sent: Moment, tenure: Duration) {
        self.opening = Opening::Confirmed;
        self.until = sent + tenure;
        self.beat_at = sent + tenure / HEARTBEATS_PER_TTL;
    }
}

/// A session.
pub(in crate::core) struct Session {
    pub id: SessionId,
    /// Counts the sessions that had this one's key.
    pub life: u32,
    /// By shard: where it has a seat.
    seats: Vec<Option<Box<Seat>>>,
    origin: Origin,
}

/// Who opens a session.
#[derive(Clone, Copy)]
enum Origin {
    Own,
    /// Another process did: it is used, never opened, and its sequences go on from here.
    Resumed(u64),
    /// Somebody else does, and keeps it alive.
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

    /// A session that somebody else keeps.
    pub fn guest(id: SessionId, life: u32) -> Session {
        Session { origin: Origin::Guest, ..Session::new(id, life) }
    }

    /// The session's seat in a shard, if it has one.
    #[inline]
    pub fn seat(&self, shard: u32) -> Option<&Seat> {
        self.seats.get(shard as usize)?.as_deref()
    }

    /// The same, to be changed.
    #[inline]
    pub fn seat_mut(&mut self, shard: u32) -> Option<&mut Seat> {
        self.seats.get_mut(shard as usize)?.as_deref_mut()
    }

    /// The session's seat in a shard, which is made if there is none.
    #[inline]
    pub fn take_seat(&mut self, shard: u32, now: Moment) -> &mut Seat {
        let at = shard as usize;
        if self.seats.len() <= at {
            self.seats.resize_with(at + 1, || None);
        }
        self.seats[at].get_or_insert_with(|| Box::new(Seat::new(self.origin, now)))
    }

    /// Every seat, by shard.
    pub fn seats(&self) -> impl Iterator<Item = (u32, &Seat)> {
        (0u32..).zip(&self.seats).filter_map(|(shard, seat)| Some((shard, seat.as_deref()?)))
    }

    /// The same, to be changed.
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

    /// Leaves each call that waits for room in the line of one half of a split.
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

    /// A shard in which the session has run out: nothing confirmed it for its time to live.
    pub fn run_out(&self, now: Moment, tenure: Duration) -> Option<u32> {
        let out = |seat: &Seat| match seat.opening {
            Opening::Confirmed => now >= seat.until,
            // An opening that was sent that long ago may have been applied and have run out.
            Opening::Due { since: Some(since) }
            | Opening::Sent { since, .. }
            | Opening::Resumed { since } => now >= since + tenure,
            Opening::Due { since: None } => false,
        };
        self.seats().find(|(_, seat)| out(seat)).map(|(shard, _)| shard)
    }

    /// When something is due: a heartbeat, or the session's end.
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
