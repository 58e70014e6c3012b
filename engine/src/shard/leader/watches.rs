//! Watches: long polls for a change. A lock's holder watches for waiters or for the loss of its grant, and a cache
//! client watches for changed keys.
//!
//! # How it works
//!
//! A watch is a read that has no answer yet. It exists only in the leader's memory, never in the log, and is indexed by
//! the [`Place`] of its subject: a lock, or one grant of a lock. Applying an entry about a lock marks the affected
//! places, at a cost that does not depend on the number of watches. After the loop iteration's entries are applied, the
//! watches at the marked places are evaluated again, place by place, at most [`WATCHES_TURN_MAX`] per iteration. No
//! other watch is evaluated.
//!
//! All cache watches share one place. The cursor of each advances past the changes that it was evaluated against.
//!
//! A watch that times out gets an empty reply, and its client may ask again.
//!
//! # Invariants
//!
//! - Only a leader has watches, and only for open connections.
//! - After a loop iteration no watch has an answer, except for those that are queued for the next iteration.
//!
//! # Limitations
//!
//! A grant that ends without an entry about its lock, as when the holder's session expires, causes no notification.
//! The holder detects that by its own clock.

use super::base::Context;
use super::base::deferred::Item;
use super::base::reads::{Served, read};
use crate::ids::ConnId;
use crate::limits::{WATCHES_CLIENT_MAX, WATCHES_MAX, WATCHES_TURN_MAX};
use crate::machine::{Applied, Outcome, ReadAsk};
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::share::Fill;
use crate::time::{Time, millis};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use wire::message::{
    CacheChanges, CacheWatch, LockGuarded, LockMode, LockNotice, LockRequest, LockWatch,
};
use wire::request::{Facts, Family};
use wire::{Code, Kind, Request};

/// What a watch is about: a lock's name, which its hash stands for, and the fence of a grant; 0 = all that happens to the lock.
type Place = (u64, u64);

/// Where all lie who watch lines.
const LINES: Place = (0, u64::MAX);
/// Nothing came up in the time to wait.
const NOTHING: LockNotice = LockNotice { waiters: 0, since_ms: 0, mode: LockMode::Exclusive };

/// Somebody who waits.
struct Watch {
    caller: Caller,
    place: Place,
    /// When it has waited long enough, or its caller gives up.
    ends_at: Time,
    /// When its caller gives up.
    deadline: Time,
    /// What it asked.
    kind: Kind,
    body: Box<[u8]>,
}

/// All who wait in one group.
pub struct Watches {
    /// By number, in the order in which they came.
    all: BTreeMap<u64, Watch>,
    places: BTreeSet<(Place, u64)>,
    ends: BTreeSet<(Time, u64)>,
    /// By the connection's index and generation.
    conns: BTreeMap<(u32, u32), BTreeSet<u64>>,
    /// The places for which there was news, and up to which number those there were looked at since.
    news: VecDeque<(Place, u64)>,
    /// Those of them where nobody was looked at yet.
    fresh: BTreeSet<Place>,
    /// By name the grant whose holder waited last to have the lock alone: it may go on under another fence by any entry.
    upgrading: BTreeMap<u64, u64>,
    /// The last change of a line that was news.
    last_change: u64,
    /// The last one's number.
    number: u64,
    /// Clients choose names.
    secret: Secret,
}

impl Watches {
    /// Nobody waits.
    pub fn new(secret: Secret) -> Watches {
        Watches {
            all: BTreeMap::new(),
            places: BTreeSet::new(),
            ends: BTreeSet::new(),
            conns: BTreeMap::new(),
            news: VecDeque::new(),
            fresh: BTreeSet::new(),
            upgrading: BTreeMap::new(),
            last_change: 0,
            number: 0,
            secret,
        }
    }

    /// Whether nobody waits.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// When somebody is to be looked at without anything else happening.
    #[inline]
    pub fn wake_at(&self) -> Time {
        if self.is_empty() {
            return Time::MAX;
        }
        let first = self.ends.first().expect("each wait ends");
        if self.news.is_empty() { first.0 } else { Time::ZERO }
    }

    /// Somebody for whom there is nothing yet waits, up to its deadline at most.
    pub fn begin(&mut self, step: &mut Step<'_>, caller: Caller, ask: ReadAsk<'_>, deadline: Time) {
        let conn = (caller.conn.index, caller.conn.generation);
        let of_client = self.conns.get(&conn).map_or(0, BTreeSet::len);
        let (place, wait_ms) = self.asked(ask);
        if wait_ms == 0 {
            return tell_nothing(step, caller, ask);
        }
        if self.all.len() >= WATCHES_MAX || of_client >= WATCHES_CLIENT_MAX {
            return step.responder().error(caller, Code::Busy, Hint::retry(1_000));
        }
        let rows = self
            .conns
            .iter()
            .map(|(&(index, generation), all)| (ConnId { index, generation }, all.len()));
        if !step.shared.conns.is_within_share(
            caller.conn,
            Fill::of(self.all.len(), WATCHES_MAX),
            rows,
        ) {
            return step.responder().over_share(caller, "watches", 1_000);
        }
        // It may have gone while it waited to be read.
        if !step.shared.conns.is_open(caller.conn) {
            return;
        }
        self.number += 1;
        let (number, kind, body) = (self.number, ask.kind, ask.body.into());
        let ends_at = deadline.min(step.now + millis(wait_ms));
        self.places.insert((place, number));
        self.ends.insert((ends_at, number));
        self.conns.entry(conn).or_default().insert(number);
        self.all.insert(number, Watch { caller, place, ends_at, deadline, kind, body });
        assert!(self.places.len() == self.all.len(), "each lies at its place");
    }

    /// A watch began. If its grant already waits for an upgrade, no entry will say so again.
    pub fn note_upgrade(&mut self, state: &State, ask: ReadAsk<'_>) {
        if ask.kind == LockWatch::KIND
            && let Ok(LockWatch { name, fence, .. }) = LockWatch::decode(ask.body)
            && state.lines().upgrading_fence(name) == Some(fence)
            && self.lies_at((self.secret.hash(name), fence))
        {
            self.upgrading.insert(self.secret.hash(name), fence);
        }
    }

    /// What a request is about, and how long it waits.
    fn asked(&self, ask: ReadAsk<'_>) -> (Place, u32) {
        let vetted = "it was vetted when it came";
        if ask.kind == CacheWatch::KIND {
            return (LINES, CacheWatch::decode(ask.body).expect(vetted).wait_ms);
        }
        let watch = LockWatch::decode(ask.body).expect(vetted);
        let fence = if watch.waiters_min == u32::MAX { watch.fence } else { 0 };
        ((self.secret.hash(watch.name), fence), watch.wait_ms)
    }

    /// The last change of a line has this number.
    fn on_change(&mut self, last: u64) {
        if last > self.last_change {
            self.last_change = last;
            if wakes_for_lines() {
                self.note(LINES);
            }
        }
    }

    /// There is nothing to tell to somebody. Who watches lines need not be looked at for these changes again.
    fn pass_over(&mut self, number: u64) {
        let cursor = self.last_change + 1;
        let watch = self.all.get_mut(&number).expect("it was just looked at");
        if watch.kind == CacheWatch::KIND
            && let Ok(asked) = CacheWatch::decode(&watch.body)
            && asked.cursor < cursor
        {
            let mut body = Vec::with_capacity(watch.body.len());
            CacheWatch { cursor, ..asked }.encode(&mut body);
            assert!(body.len() == watch.body.len(), "nothing but its cursor is another one");
            watch.body = body.into();
        }
    }

    /// Marks the places that the entry just applied affects, if it is about a lock.
    #[cold]
    pub fn on_entry(&mut self, replica: &Replica, step: &Step<'_>, applied: &Applied) {
        let entry = replica.raft.log().entry(replica.applied).expect("it was just applied");
        let (kind, payload) = (step.shared.kinds.read(entry.header.kind), entry.payload);
        let is_seen = |facts: &Facts| !facts.grants || tells_of_waiters();
        let facts = Request::facts_of(kind).filter(|facts| facts.family == Family::Lock);
        // What a lock guards changes nothing of the lock.
        if facts.is_none_or(|facts| kind == LockGuarded::KIND || !is_seen(facts)) {
            return;
        }
        let Ok(request) = Request::read(kind, payload) else { return };
        let Some(name) = request.name() else { return };
        let name = self.secret.hash(name);
        self.note((name, 0));
        if let Some(fence) = self.upgrading.get(&name).copied() {
            self.note((name, fence));
        }
        let Some(fence) = ended_by(&request, applied) else { return };
        let waits = matches!(applied, Applied::Waiting);
        if self.note((name, fence)) && waits {
            self.upgrading.insert(name, fence);
        }
    }

    /// There is news for whoever lies at a place. False: nobody does.
    fn note(&mut self, place: Place) -> bool {
        let lies = self.lies_at(place);
        if lies && self.fresh.insert(place) {
            self.news.push_back((place, 0));
        }
        assert!(self.fresh.len() <= self.news.len(), "whatever is fresh stands in the line");
        lies
    }

    /// Whether somebody lies at a place.
    fn lies_at(&self, place: Place) -> bool {
        let first = self.places.range((place, 0)..).next();
        first.is_some_and(|(first, _)| *first == place)
    }

    /// The next one for whom there may be news.
    fn next_with_news(&mut self) -> Option<u64> {
        while let Some((place, seen)) = self.news.front_mut() {
            if *seen == 0 {
                self.fresh.remove(place);
            }
            let rest = (*place, *seen + 1)..=(*place, u64::MAX);
            if let Some((_, number)) = self.places.range(rest).next() {
                *seen = *number;
                return Some(*number);
            }
            self.news.pop_front();
        }
        None
    }

    /// Takes one out.
    fn end(&mut self, number: u64) -> Option<Watch> {
        let watch = self.all.remove(&number)?;
        let Watch { caller, place, ends_at, .. } = watch;
        let conn = (caller.conn.index, caller.conn.generation);
        let listed = self.places.remove(&(place, number)) && self.ends.remove(&(ends_at, number));
        assert!(listed, "whoever waits is on the lists");
        let (name, fence) = place;
        if self.upgrading.get(&name) == Some(&fence) && !self.lies_at(place) {
            self.upgrading.remove(&name);
        }
        if let Some(of_client) = self.conns.get_mut(&conn) {
            of_client.remove(&number);
            if of_client.is_empty() {
                self.conns.remove(&conn);
            }
        }
        Some(watch)
    }

    /// Takes out somebody who has waited long enough.
    fn take_due(&mut self, now: Time) -> Option<Watch> {
        let (ends_at, number) = *self.ends.first()?;
        if now < ends_at { None } else { self.end(number) }
    }

    /// A connection is gone, with all who wait on it.
    pub fn forget(&mut self, conn: ConnId) {
        let of_client = self.conns.get(&(conn.index, conn.generation));
        for number in of_client.cloned().unwrap_or_default() {
            self.end(number);
        }
        assert!(!self.conns.contains_key(&(conn.index, conn.generation)), "nobody is left");
    }

    /// Answers every watch, because the replica no longer leads.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) {
        assert!(self.ends.len() == self.all.len(), "every watch has its timer");
        for watch in self.all.into_values().filter(|_| are_answered_when_deposed()) {
            step.responder().error(watch.caller, Code::Unavailable, hint);
        }
    }

    /// What those asked who wait for news of a lock.
    #[cfg(any(test, feature = "simulator"))]
    pub fn bodies(&self) -> impl Iterator<Item = &[u8]> {
        let has_news = |watch: &Watch| self.news.iter().any(|(place, _)| *place == watch.place);
        let of_locks = self.all.values().filter(|watch| watch.kind == LockWatch::KIND);
        let rest = of_locks.filter(move |watch| !has_news(watch));
        rest.map(|watch| &watch.body[..])
    }

    #[cfg(any(test, feature = "simulator"))]
    pub fn callers(&self) -> impl Iterator<Item = Caller> {
        self.all.values().map(|watch| watch.caller)
    }

    /// Answers the watches that have an answer now, and those that have timed out.
    #[inline]
    pub fn serve(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Mostly nobody waits.
        if !self.is_empty() {
            self.look_at_watches(cx, step);
        }
    }

    #[cold]
    fn look_at_watches(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let at = cx.replica.read_at(step.now);
        self.on_change(cx.replica.state.last_change());
        for _ in 0..WATCHES_TURN_MAX {
            let Some(number) = self.next_with_news() else { break };
            let Watch { caller, kind, ref body, .. } = self.all[&number];
            let ask = ReadAsk { kind, body };
            match read(&cx.replica.state, at, step, caller, (None, ask), Time::MAX) {
                Served::Quiet => self.pass_over(number),
                Served::Later => {
                    let watch = self.end(number).expect("it was just looked at");
                    let Watch { deadline, body, .. } = watch;
                    let item = Item::Read { caller, deadline, kind, body };
                    cx.base.deferred.put(item, &mut step.shared.conns);
                    // Enough is on its way: the others are looked at in the next turn.
                    break;
                }
                Served::Yes | Served::Due => drop(self.end(number)),
            }
        }
        for _ in 0..WATCHES_TURN_MAX {
            let Some(watch) = self.take_due(step.now) else { break };
            match step.now >= watch.deadline {
                true => step.responder().error(watch.caller, Code::DeadlineExceeded, Hint::NONE),
                false => {
                    let ask = ReadAsk { kind: watch.kind, body: &watch.body };
                    tell_nothing(step, watch.caller, ask);
                }
            }
        }
    }
}

/// The fence of the grant that an entry ended or changed, or tried to.
fn ended_by(request: &Request<'_>, applied: &Applied) -> Option<u64> {
    let Request::Lock(request) = request else { return None };
    match request {
        LockRequest::LockRelease(it) => Some(it.fence),
        LockRequest::LockReleaseWith(it) => Some(it.fence),
        LockRequest::LockConvert(it) => Some(it.fence),
        LockRequest::LockReleaseAs(it) => Some(it.fence),
        LockRequest::LockConvertAs(it) => Some(it.fence),
        LockRequest::LockResume(it) => Some(it.fence),
        LockRequest::LockHandOver(it) => Some(it.fence),
        LockRequest::LockTake(_) => match applied {
            Applied::Done(Outcome::Done { token }) => Some(*token),
            _ => None,
        },
        _ => None,
    }
}

fn tell_nothing(step: &mut Step<'_>, caller: Caller, ask: ReadAsk<'_>) {
    let mut responder = step.responder();
    match CacheWatch::decode(ask.body) {
        Ok(CacheWatch { cursor, .. }) if ask.kind == CacheWatch::KIND => {
            let changes = CacheChanges { cursor, rows: &[] };
            responder.reply(caller, CacheChanges::KIND, |b| changes.encode(b));
        }
        _ => responder.reply(caller, LockNotice::KIND, |b| NOTHING.encode(b)),
    }
}

// ---- The rules, each of which a bug may be planted in ----

/// Who asks for a lock may have to wait, and its holder is told.
fn tells_of_waiters() -> bool {
    !mutant::on(Mutant::WaiterUntold)
}

/// Whoever watches lines is looked at when one changed.
fn wakes_for_lines() -> bool {
    !mutant::on(Mutant::LineWatchersSleep)
}

fn are_answered_when_deposed() -> bool {
    !mutant::on(Mutant::NoticesOutliveLeader)
}
