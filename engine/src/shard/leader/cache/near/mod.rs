//! Near-cache coherence: no key is written while a near cache may still serve its old value.
//!
//! A near cache keeps entries in a client's memory, and serves them without asking the server. In the code, a near
//! cache is an *agent*, a cached entry is a *copy*, and a key is a *line*.
//!
//! # How it works
//!
//! - A near cache *follows* the shard with a long poll ([`CacheFollow`]), which the leader holds until there are
//!   invalidations or a short timeout passes. The reply is one lease on all of its cached entries. The next poll
//!   acknowledges the invalidations that it has carried out.
//! - A near cache gets an entry by [`CacheFill`]. The leader's [`Directory`] records which near caches have which key.
//! - With [`CacheLookup`](wire::message::CacheLookup) it may also cache that a key is missing. The directory records that
//!   like any other entry, so the write that creates the key invalidates it.
//! - A write of such a key waits in the [stage](crate::shard::leader::base::stage), and every holder is sent an
//!   invalidation. The write is proposed once each holder has acknowledged, or its lease has expired. Until the write
//!   is applied, the key can be read but not cached.
//! - The directory exists only in the leader's memory. A new leader therefore writes no key until all entries cached
//!   under earlier leaders are void. A near cache is recorded in the log before it gets a lease ([`lease_holders`]).
//! - A near cache that closes drops its entries and polls once more, with [`EPOCH_CLOSED`]. No write waits for it after
//!   that, and it is removed from the log's list.
//! - Ownership of a key by a near cache is replicated state. The directory only tells the owner that another client
//!   wants the key.
//! - The directory does not learn of entries that a near cache expires or evicts. So when it is near a limit, it
//!   invalidates an older entry for each new one, round-robin.
//! - A key that is written more often than it is read is not cached ([`write_hot`]).
//!
//! This file is the directory. [`serve`] connects it to the leader's request paths.
//!
//! # Invariants
//!
//! - Every cached entry that may be served is in the directory under its near cache's epoch, or was granted by an
//!   earlier leader.
//! - Only applied values are cached, and never those of a key with a write in progress.
//! - A lease expires on the leader after it has expired in the client: the client counts from when it sent the poll,
//!   and the leader from when the poll arrived.
//! - No read reports a key as missing while a near cache may serve it. That needs a check of its own, because eviction
//!   removes a key without a write.
//!
//! # Sources
//!
//! Gray, Cheriton: Leases, 1989. Yin, Alvisi, Dahlin, Lin: Volume leases for consistency in large-scale systems, 1999,
//! for one short lease on all entries of a client.

mod lease_holders;
mod write_hot;
mod serve;

pub use serve::{NearCaches, hides_cached_key};

use crate::ids::{Index, SessionId};
use crate::limits::{
    COPIES_AGENT_MAX, COPIES_AGENTS_MAX, COPIES_LEASE_MS, COPIES_MAX, COPIES_NEWS_BYTES_MAX,
    OWNED_RECALLS_MAX,
};
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::shard::clients::caller::Caller;
use crate::shard::leader::base::stage::Awaited;
use crate::status::CopiesStatus;
use crate::time::{Duration, Time};
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Bound;
use lease_holders::LeaseHolders;
use wire::auth::PrincipalId;
use wire::cache::EPOCH_CLOSED;
use wire::lines::{agent_number, put_key};
use wire::message::{CacheFill, CacheFollow};

/// Places that remember which entry wrote lines last. Two lines that share one are taken for the same.
const WRITTEN: usize = 1024;
/// How long an agent's copies count as used after it was last heard: its own clock may be slower, and this one faster.
const LEASE: Duration = Duration::from_millis(COPIES_LEASE_MS as u64 * 11 / 10);

/// Copies are dropped once less than one part in so many of a limit is left: that part is for those whose drop is under way.
const RESERVE_PART: usize = 8;

/// A line's key.
type LineKey = Arc<[u8]>;

/// The leader's record of which near caches have which keys. Only the counters outlast the term.
#[cfg_attr(test, derive(Clone))]
pub struct Directory {
    agents: BTreeMap<SessionId, Agent>,
    /// Each line of which somebody has a copy.
    lines: BTreeMap<LineKey, Copied>,
    /// How many copies there are.
    count: usize,
    /// The line whose copies were last dropped for the limit of all copies.
    hand: Option<LineKey>,
    /// When each agent is to be looked at: what it asked has waited for long enough, or its lease is over.
    looks: BTreeSet<(Time, SessionId)>,
    /// Agents for whom there is news.
    fresh: VecDeque<SessionId>,
    /// Lines of which nobody has a copy any more, and which are to be written.
    free: VecDeque<LineKey>,
    /// Who asked for an agent that is gone.
    orphans: Vec<Caller>,
    /// Numbers what writes wait for.
    ticket: u64,
    /// The last entry that wrote a line at each place; none before somebody had copies.
    written: Vec<Index>,
    /// Up to here entries may have written any line.
    unseen: Index,
    /// Up to then agents may have copies that the leader before gave them. None: nobody has.
    closed_until: Option<Time>,
    /// The last entry proposed that says up to when there may be copies.
    said: Index,
    /// No copy is given out before then: a write of several lines waits, and would never find all of them free.
    rests_until: Time,
    roll: LeaseHolders,
    /// The counters, including those of earlier terms.
    counts: CopiesStatus,
    /// Clients choose keys.
    secret: Secret,
}

/// Somebody who keeps copies.
#[cfg_attr(test, derive(Clone))]
struct Agent {
    /// The principal that polled for it first. No other one may use its id.
    principal: PrincipalId,
    epoch: u64,
    /// When its lease is over.
    until: Time,
    lines: BTreeSet<LineKey>,
    /// The one that was last dropped for its own limit.
    hand: Option<LineKey>,
    /// What it has to drop and did not say to have dropped: each with its number, and since when.
    news: VecDeque<(u64, LineKey, Time)>,
    /// The last number.
    last: u64,
    /// Lines that it owns and others want. They have no numbers: what it says of them frees nothing.
    recalls: BTreeSet<LineKey>,
    /// It gets no lease in this epoch any more.
    is_cut_off: bool,
    /// Its request, while it waits.
    asks: Option<Asks>,
    look_at: Time,
}

/// A request that waits for news.
#[cfg_attr(test, derive(Clone))]
struct Asks {
    caller: Caller,
    answer_at: Time,
}

/// A line of which somebody has a copy.
#[derive(Default)]
#[cfg_attr(test, derive(Clone))]
struct Copied {
    holders: BTreeSet<SessionId>,
    held: Held,
    /// What writes of it wait for; 0 = none waits.
    awaited: u64,
    /// Since when.
    since: Option<Time>,
}

/// The content of a key's cached entries. All holders of a key have the same.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum Held {
    /// The key's value.
    #[default]
    Value,
    /// The fact that the key is missing.
    Absence,
}

impl Directory {
    /// Nobody has a copy.
    pub fn new(secret: Secret) -> Directory {
        Directory {
            agents: BTreeMap::new(),
            lines: BTreeMap::new(),
            count: 0,
            hand: None,
            looks: BTreeSet::new(),
            fresh: VecDeque::new(),
            free: VecDeque::new(),
            orphans: Vec::new(),
            ticket: 0,
            written: Vec::new(),
            unseen: Index::ZERO,
            closed_until: None,
            rests_until: Time::ZERO,
            roll: LeaseHolders::default(),
            counts: CopiesStatus::default(),
            said: Index::ZERO,
            secret,
        }
    }

    /// Whether writes need not care.
    #[inline]
    pub fn is_idle(&self) -> bool {
        self.agents.is_empty()
            && self.closed_until.is_none()
            && self.free.is_empty()
            && self.orphans.is_empty()
    }

    /// What it is like, for people.
    pub fn status(&self) -> CopiesStatus {
        CopiesStatus { agents: self.agents.len() as u64, copies: self.count as u64, ..self.counts }
    }

    /// Whether somebody has a copy of a line.
    pub fn has_copy(&self, key: &[u8]) -> bool {
        !self.lines.is_empty() && self.lines.contains_key(key)
    }

    /// True if a near cache may serve a value for the key.
    fn has_value(&self, key: &[u8]) -> bool {
        self.lines.get(key).is_some_and(|line| line.held == Held::Value)
    }

    /// True if a write of the key waits for invalidations, or may be proposed and not applied.
    fn is_being_written(&self, key: &[u8], applied: Index) -> bool {
        self.written.get(self.place(key)).is_some_and(|index| applied < *index)
            || self.lines.get(key).is_some_and(|line| line.awaited > 0)
    }

    /// When something is due.
    #[inline]
    pub fn wake_at(&self) -> Time {
        if !(self.fresh.is_empty() && self.free.is_empty() && self.orphans.is_empty()) {
            return Time::ZERO;
        }
        let look = self.looks.first().map_or(Time::MAX, |(at, _)| *at);
        self.closed_until.map_or(look, |opens| look.min(opens))
    }

    /// Another leader begins. There may be copies of before up to then.
    fn begin(&mut self, closed_until: Option<Time>) {
        assert!(self.orphans.is_empty(), "whoever asked was answered");
        *self = Directory { closed_until, counts: self.counts, ..Directory::new(self.secret) };
    }

    fn place(&self, key: &[u8]) -> usize {
        usize::try_from(self.secret.hash(key) % WRITTEN as u64).expect("there are few places")
    }

    /// An entry that writes a line was proposed.
    fn note_written(&mut self, key: &[u8], index: Index) {
        if !self.written.is_empty() {
            let place = self.place(key);
            self.written[place] = index;
        }
    }

    /// What a write of a line has to wait for. Whoever has a copy is told.
    fn hold(&mut self, now: Time, key: &[u8]) -> Option<Awaited> {
        if self.closed_until.is_some() {
            return Some(Awaited::Copies(0));
        }
        let (key, line) = self.lines.get_key_value(key)?;
        if line.awaited > 0 {
            return Some(Awaited::Copies(line.awaited));
        }
        let key = Arc::clone(key);
        self.ticket += 1;
        let line = self.lines.get_mut(&key).expect("it was just found");
        (line.awaited, line.since) = (self.ticket, Some(now));
        assert!(!line.holders.is_empty(), "a line stands here for its copies");
        self.counts.invalidations += line.holders.len() as u64;
        for id in &line.holders {
            let agent = self.agents.get_mut(id).expect("who has a copy is known");
            agent.last += 1;
            agent.news.push_back((agent.last, Arc::clone(&key), now));
            self.fresh.push_back(*id);
        }
        Some(Awaited::Copies(self.ticket))
    }

    /// Has all copies of a line dropped, although no write waits for that.
    pub fn revoke(&mut self, now: Time, key: &[u8]) {
        self.hold(now, key);
    }

    /// Makes room for one more copy of an agent, where a limit is near.
    fn make_room(&mut self, now: Time, id: SessionId) {
        let Some(agent) = self.agents.get_mut(&id) else { return };
        let is_near = |count: usize, limit: usize| count >= limit - limit / RESERVE_PART;
        let behind = |hand: Option<LineKey>| {
            (hand.map_or(Bound::Unbounded, Bound::Excluded), Bound::Unbounded)
        };
        let victim = if is_near(agent.lines.len(), COPIES_AGENT_MAX) {
            let mut lap = agent.lines.range(behind(agent.hand.take())).chain(&agent.lines);
            agent.hand = lap.next().cloned();
            agent.hand.clone()
        } else if is_near(self.count, COPIES_MAX) {
            let mut lap = self.lines.range(behind(self.hand.take())).chain(&self.lines);
            self.hand = lap.next().map(|(key, _)| Arc::clone(key));
            self.hand.clone()
        } else {
            None
        };
        if let Some(key) = victim {
            self.revoke(now, &key);
        }
    }

    /// Somebody wants a line that an agent owns. If the agent does not hear of it, it does when that one asks again.
    fn recall(&mut self, owner: SessionId, key: &[u8]) {
        let Some(agent) = self.agents.get_mut(&owner) else { return };
        if agent.recalls.len() < OWNED_RECALLS_MAX && agent.recalls.insert(key.into()) {
            self.counts.recalls += 1;
            self.fresh.push_back(owner);
        }
        assert!(agent.recalls.len() <= OWNED_RECALLS_MAX, "they are bounded");
    }

    /// An entry was proposed after which some lines are to have no copies. Nobody knows which copies those are without looking at
    /// all: so all end with their leases, and none is given out before it is applied.
    fn cut_all_off(&mut self, index: Index) {
        assert!(index > self.unseen, "it is the newest entry");
        self.unseen = index;
        self.agents.values_mut().for_each(|agent| agent.is_cut_off = true);
    }

    /// An agent does not have a copy any more.
    fn drop_copy(&mut self, id: SessionId, key: &LineKey) {
        let Some(line) = self.lines.get_mut(key) else { return };
        if !line.holders.remove(&id) {
            return;
        }
        self.count -= 1;
        if is_still_copied(line) {
            return;
        }
        // Until it is written nobody is to get another copy.
        match line.awaited {
            0 => drop(self.lines.remove(key)),
            _ => self.free.push_back(Arc::clone(key)),
        }
    }

    /// What writes waited for that need to wait no more. They are to be proposed at once.
    pub fn next_free(&mut self, now: Time) -> Option<Awaited> {
        if self.closed_until.is_some_and(|until| until <= now) {
            self.closed_until = None;
            self.counts.closed += self.roll.end_call(now);
            return Some(Awaited::Copies(0));
        }
        let line = self.lines.remove(&self.free.pop_front()?);
        let line = line.expect("it is kept for the writes");
        assert!(line.holders.is_empty(), "nobody has a copy of it");
        assert!(line.awaited > 0, "somebody waited for that");
        let waited = line.since.map_or(Duration::ZERO, |since| now.since(since));
        self.counts.drops += 1;
        self.counts.waited += waited;
        self.counts.waited_max = self.counts.waited_max.max(waited);
        Some(Awaited::Copies(line.awaited))
    }

    /// An agent has no copies any more, or none that counts.
    fn forget(&mut self, id: SessionId) {
        let Some(agent) = self.agents.remove(&id) else { return };
        self.looks.remove(&(agent.look_at, id));
        self.orphans.extend(agent.asks.map(|asks| asks.caller));
        agent.lines.iter().for_each(|key| self.drop_copy(id, key));
        assert!(self.looks.len() == self.agents.len(), "nobody looks at who is gone");
    }

    /// An agent whose request has waited for long enough. One whose lease is over is forgotten, and ends the row: it may have
    /// had many copies, so the next one's turn comes with the shard's next.
    fn next_due(&mut self, now: Time) -> Option<SessionId> {
        let (_, id) = *self.looks.first().filter(|(at, _)| *at <= now)?;
        if self.agents[&id].until <= now {
            if let untold @ 1.. = self.agents[&id].news.len() {
                self.counts.timed_out += untold as u64;
                self.counts.late_agent = Some(agent_number(id.0));
            }
            self.roll.note_change();
            self.forget(id);
            return None;
        }
        Some(id)
    }

    /// An agent is to be looked at when its request has waited for long enough, or its lease is over.
    fn look_again(&mut self, id: SessionId) {
        let Some(agent) = self.agents.get_mut(&id) else { return };
        let at = agent.asks.as_ref().map_or(agent.until, |asks| asks.answer_at.min(agent.until));
        self.looks.remove(&(core::mem::replace(&mut agent.look_at, at), id));
        self.looks.insert((at, id));
        assert!(self.looks.len() == self.agents.len(), "each agent is looked at some day");
    }

    /// An agent said something, `last` being the newest entry. False: it is of an earlier epoch, or one too many.
    fn on_said(&mut self, now: Time, said: &CacheFollow, last: Index) -> bool {
        let (id, CacheFollow { epoch, dropped, .. }) = (SessionId(said.agent), said);
        match self.agents.get_mut(&id) {
            Some(agent) if agent.epoch > *epoch => return false,
            Some(agent) if agent.epoch == *epoch => {
                let carried_out = agent.news.partition_point(|(number, ..)| number <= dropped);
                self.counts.acknowledged += carried_out as u64;
                let gone: Vec<LineKey> =
                    agent.news.drain(..carried_out).map(|(_, key, _)| key).collect();
                for key in &gone {
                    agent.lines.remove(key);
                }
                // Who does not carry out what it is told holds writers up for a lease, and no longer.
                if agent.carries_out(now) {
                    agent.until = now + lease();
                }
                gone.iter().for_each(|key| self.drop_copy(id, key));
            }
            before => {
                // It has dropped all that it had before.
                match before {
                    Some(agent) => self.counts.acknowledged += agent.news.len() as u64,
                    None => self.roll.note_change(),
                }
                self.forget(id);
                let is_closed = *epoch == EPOCH_CLOSED;
                if is_closed {
                    self.roll.note_change();
                    self.on_announced(now, id);
                }
                if self.agents.len() >= COPIES_AGENTS_MAX {
                    return false;
                }
                if self.agents.is_empty() {
                    (self.unseen, self.written) = (last, alloc::vec![Index::ZERO; WRITTEN]);
                }
                let (lines, news, until) = (BTreeSet::new(), VecDeque::new(), now + lease());
                let agent = Agent {
                    principal: PrincipalId::ANONYMOUS,
                    epoch: *epoch,
                    until,
                    lines,
                    hand: None,
                    news,
                    last: 0,
                    recalls: BTreeSet::new(),
                    // A closed near cache stays here for one lease, so that its delayed polls have no effect.
                    is_cut_off: is_closed,
                    asks: None,
                    look_at: until,
                };
                self.agents.insert(id, agent);
                self.looks.insert((until, id));
            }
        }
        self.look_again(id);
        true
    }

    /// Gives an agent a copy of a line as it is applied, if nothing speaks against it.
    fn grant(&mut self, now: Time, fill: &CacheFill<'_>, held: Held, applied: Index) -> bool {
        let (id, place) = (SessionId(fill.agent), self.place(fill.key));
        self.make_room(now, id);
        let Some(agent) = self.agents.get_mut(&id) else { return false };
        let is_current = agent.epoch == fill.epoch && now < agent.until;
        let is_written = applied < self.unseen || applied < self.written[place];
        let line = self.lines.get(fill.key);
        let awaited = line.is_some_and(|line| line.awaited > 0 || line.held != held);
        let closed = self.closed_until.is_some() || now < self.rests_until;
        if !is_current || awaited || closed || (is_written && !copies_written_lines()) {
            return false;
        }
        if self.count >= COPIES_MAX || agent.lines.len() >= COPIES_AGENT_MAX {
            return false;
        }
        self.counts.granted += 1;
        if is_remembered(held) {
            let key = self.lines.get_key_value(fill.key).map(|(key, _)| Arc::clone(key));
            let key = key.unwrap_or_else(|| Arc::from(fill.key));
            agent.lines.insert(Arc::clone(&key));
            let line =
                self.lines.entry(key).or_insert_with(|| Copied { held, ..Copied::default() });
            self.count += usize::from(line.holders.insert(id));
            assert!(line.awaited == 0, "no copy is given out of what is to be written");
            assert!(self.count <= COPIES_MAX, "copies are bounded");
        }
        true
    }
}

impl Agent {
    /// Whether it has carried out in time what it was told, and may go on.
    fn carries_out(&self, now: Time) -> bool {
        !self.is_cut_off && self.news.front().is_none_or(|(.., since)| now.since(*since) < LEASE)
    }

    /// What it is told next: as many news as fit, and the number of the last of them.
    fn told(&mut self) -> (u64, Vec<u8>) {
        let mut keys = Vec::new();
        let before = self.news.front().map_or(self.last, |(number, ..)| number - 1);
        let mut last = before;
        for (number, key, _) in &self.news {
            if keys.len() + key.len() > COPIES_NEWS_BYTES_MAX {
                break;
            }
            put_key(&mut keys, key);
            last = *number;
        }
        assert!(last >= before && last <= self.last, "news are told in their order");
        core::mem::take(&mut self.recalls).iter().for_each(|key| put_key(&mut keys, key));
        (last, keys)
    }
}

// ---- The rules, each of which a bug may be planted in ----

/// A line is written once no copy of it may be used.
fn waits_for_copies() -> bool {
    !mutant::on(Mutant::WrittenBesideCopies)
}

/// A write waits for each agent.
fn is_still_copied(line: &mut Copied) -> bool {
    if line.awaited > 0 && line.holders.len() == 1 && mutant::on(Mutant::AcknowledgementMissed) {
        line.holders.clear();
    }
    !line.holders.is_empty()
}

/// A lease ends here after it ended there.
fn lease() -> Duration {
    if mutant::on(Mutant::AgentGivenUpEarly) { LEASE * 9 / 11 } else { LEASE }
}

/// Who has a copy is remembered.
fn is_remembered(held: Held) -> bool {
    !mutant::on(match held {
        Held::Value => Mutant::CopyForgotten,
        Held::Absence => Mutant::AbsenceUnrecorded,
    })
}

/// No copy is given out of a line for which a write is under way.
fn copies_written_lines() -> bool {
    mutant::on(Mutant::CopyOfWrittenLine)
}

/// Whoever leads next waits until the copies of before are void.
fn forgets_copies_of_before() -> bool {
    mutant::on(Mutant::CopiesOfBeforeForgotten)
}

/// That there may be copies is agreed before there are any.
fn is_said_first() -> bool {
    !mutant::on(Mutant::CopiesUnsaid)
}

/// Who reads that a line is gone may rely on it.
fn shows_evicted_lines() -> bool {
    mutant::on(Mutant::CopyOutlivesEviction)
}

#[cfg(test)]
mod tests;
