//! The shard's leader in the model: the production directory with its lease holders, and a restatement of what
//! `NearCaches` and the write path do with it, without Raft and client connections.

use super::pair;
use super::store::{CLIENT, FIRST, GONE, How, Stepped, Store, Stored, Write};
use super::{AGENTS_MAX, Effects, KEYS, LINES, Letter, News, Scope, Seat, Tick, agent_id};
use crate::ids::{ConnId, Index, SessionId};
use crate::secret::Secret;
use crate::shard::Caller;
use crate::shard::clients::caller::Marks;
use crate::shard::leader::base::stage::Awaited;
use crate::shard::leader::cache::near::lease_holders::NOBODY;
use crate::shard::leader::cache::near::{
    Asks, Directory, Held, LEASE, WRITTEN, forgets_copies_of_before, is_said_first,
    shows_evicted_lines, waits_for_copies,
};
use crate::time::{Duration, Elapsed, Time, millis};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::rc::Rc;
use wire::limits::COPIES_WAIT_MS_MAX;
use wire::message::{CacheFill, CacheFollow};

/// An entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Entry {
    /// A leader's first.
    First,
    /// These agents may have copies, a bit each.
    Said(u8),
    Write(Elapsed, Write),
    Tick(Elapsed),
}

/// What happens to whoever leads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum Input {
    /// A client writes a line.
    Write(u8),
    /// The next entry is committed.
    Commit,
    /// A letter comes.
    Hear(u16),
    /// What an agent asked has waited for long enough.
    Answer(Seat),
    /// A turn in which nothing comes.
    Turn,
    /// An owner's lease is over: a tick is proposed.
    Lapse,
    /// Another node leads. Of the entries that are not committed it has so many.
    Succeed(u8),
    /// A line makes room for others.
    Evict(u8),
    /// A client reads a line that was evicted.
    Read(u8),
}

/// How things stand with a line, to whoever leads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
enum Line {
    There,
    Evicted,
    /// Somebody may have read that it is gone.
    Missed,
}

/// What is checked of a leader.
#[derive(Clone, Copy, Debug)]
pub struct View {
    pub term: u8,
    /// The newest version of each line that somebody may have seen.
    pub versions: [u8; LINES],
    /// A write waits until copies are dropped.
    pub waits: bool,
    /// It does for something that never ends.
    pub is_stuck: bool,
    /// Of each agent and line: see [`pair`].
    pub pairs: [[u8; LINES]; AGENTS_MAX],
    pub stored: Option<[Stored; LINES]>,
}

#[derive(Clone)]
pub struct Leader {
    copies: Directory,
    /// What the directory remembers of the two lines, while nothing happens: else each state would take 8 KiB.
    written: Option<[Index; LINES]>,
    term: u8,
    applied: Index,
    /// What is not committed.
    tail: Vec<Entry>,
    /// Its own first entry: nothing is read before that is applied.
    first: Index,
    /// Each line's version: how often it was written, or seen to be gone.
    versions: [u8; LINES],
    lines: [Line; LINES],
    /// The machine, if agents write. Else the two fields above stand for it.
    store: Option<Rc<Store>>,
    /// The roll that is applied, once it is agreed that there may be copies.
    said: Option<u8>,
    staged: Vec<(Awaited, Write)>,
    /// Requests to follow that wait until it may read, by their numbers.
    held: BTreeMap<u16, Letter>,
    /// How many writes clients asked for, and how many lines made room.
    writes: u8,
    evictions: u8,
}

impl Leader {
    pub fn new(scope: &Scope) -> Leader {
        Leader {
            copies: Directory::new(Secret::new([7; 16])),
            written: None,
            term: 1,
            applied: Index(1),
            tail: Vec::new(),
            first: Index(1),
            versions: [1; LINES],
            lines: [Line::There; LINES],
            store: scope.has_owners().then(|| Store::new(scope.sharing)),
            said: None,
            staged: Vec::new(),
            held: BTreeMap::new(),
            writes: 0,
            evictions: 0,
        }
    }

    /// All that may happen to it by itself.
    pub fn inputs(&self, now: Time, scope: &Scope) -> Vec<Input> {
        let mut inputs = Vec::new();
        for line in 0..scope.lines {
            let is = self.lines[usize::from(line)];
            inputs.extend((self.writes < scope.writes).then_some(Input::Write(line)));
            let evicts = is == Line::There && self.evictions < scope.evictions;
            inputs.extend(evicts.then_some(Input::Evict(line)));
            let reads = is == Line::Evicted && self.applied >= self.first;
            inputs.extend(reads.then_some(Input::Read(line)));
        }
        inputs.extend((!self.tail.is_empty()).then_some(Input::Commit));
        inputs.extend((self.copies.wake_at() <= now).then_some(Input::Turn));
        let is_due = self.store.as_ref().is_some_and(|store| store.due_at.0 <= now.0);
        let is_ticking = self.tail.iter().any(|entry| matches!(entry, Entry::Tick(_)));
        inputs.extend((is_due && !is_ticking).then_some(Input::Lapse));
        let asking = self.copies.agents.iter().filter(|(_, agent)| agent.asks.is_some());
        inputs.extend(asking.map(|(id, _)| Input::Answer(id.0[0] - 1)));
        let kept = 0..=self.tail.len() as u8;
        inputs.extend(kept.filter(|_| self.term < scope.terms).map(Input::Succeed));
        inputs
    }

    /// One turn: what comes, and the turn's end as [`Shard::end_turn`](crate::shard::Shard::end_turn) has it.
    pub fn step(
        &mut self,
        now: Time,
        input: Input,
        letter: Option<&Letter>,
        effects: &mut Effects,
    ) {
        self.unpack();
        match input {
            Input::Write(line) => {
                self.writes += 1;
                let (sequence, value) = (self.writes, FIRST + self.writes);
                self.write(now, Write { from: CLIENT, sequence, line, value, how: How::Put });
            }
            Input::Lapse => self.tail.push(Entry::Tick(Elapsed(now.0))),
            Input::Hear(number) => self.hear(now, number, letter.expect("a letter comes")),
            Input::Answer(seat) => {
                let id = SessionId(agent_id(seat));
                let agent = self.copies.agents.get_mut(&id).expect("it asks");
                agent.asks.as_mut().expect("it asks").answer_at = now;
                self.copies.look_again(id);
            }
            Input::Succeed(kept) => self.succeed(now, kept.into()),
            Input::Evict(line) => {
                self.evictions += 1;
                self.lines[usize::from(line)] = Line::Evicted;
            }
            Input::Commit | Input::Turn | Input::Read(_) => {}
        }
        self.write_freed(now);
        if let Input::Read(line) = input {
            self.read(now, line);
        }
        if input == Input::Commit {
            self.commit(effects);
        }
        if self.applied >= self.first {
            for letter in std::mem::take(&mut self.held).into_values() {
                self.serve(now, &letter, &mut effects.sent);
            }
        }
        self.tell(now, &mut effects.sent);
        if self.copies.roll.is_outdated() {
            self.say();
        }
        self.pack();
    }

    fn last(&self) -> Index {
        Index(self.applied.0 + self.tail.len() as u64)
    }

    fn stored(&self, line: u8) -> Option<Stored> {
        Some(self.store.as_ref()?.lines[usize::from(line)])
    }

    fn proposed(&self) -> impl Iterator<Item = &Write> {
        self.tail.iter().filter_map(|entry| match entry {
            Entry::Write(_, write) => Some(write),
            _ => None,
        })
    }

    /// As `NearCaches::await_copies` and `NearCaches::recalls_owners`.
    fn write(&mut self, now: Time, write: Write) {
        if self.copies.is_idle() || matches!(write.how, How::Back(..)) {
            return self.propose(now, write);
        }
        let key = KEYS[usize::from(write.line)];
        let owner = self.stored(write.line).and_then(|line| line.owner);
        if let Some(owner) = owner.filter(|owner| *owner != write.from) {
            return self.copies.recall(SessionId(agent_id(owner)), key);
        }
        match self.copies.hold(now, key).filter(|_| waits_for_copies()) {
            Some(awaited) => self.staged.push((awaited, write)),
            None => self.propose(now, write),
        }
    }

    /// As the production `Leader::propose`. Only the state machine uses an entry's time.
    fn propose(&mut self, now: Time, write: Write) {
        let at = if self.store.is_some() { Elapsed(now.0) } else { Elapsed::ZERO };
        self.tail.push(Entry::Write(at, write));
        if !self.copies.is_idle() && !matches!(write.how, How::Back(..)) {
            self.copies.note_written(KEYS[usize::from(write.line)], self.last());
        }
    }

    /// As the loop over `Services::next_released` in the production `Leader::before_flush`.
    fn write_freed(&mut self, now: Time) {
        while !self.copies.is_idle()
            && let Some(awaited) = self.copies.next_free(now)
        {
            let (free, staged) = std::mem::take(&mut self.staged)
                .into_iter()
                .partition::<Vec<_>, _>(|(on, _)| *on == awaited);
            self.staged = staged;
            free.into_iter().for_each(|(_, write)| self.propose(now, write));
        }
    }

    /// As `hides_cached_key`: a client that reads that a key is missing may rely on it.
    fn read(&mut self, now: Time, line: u8) {
        let key = KEYS[usize::from(line)];
        let may_be = self.copies.closed_until.is_some() || self.copies.has_value(key);
        let hides = !self.copies.is_idle() && may_be && !shows_evicted_lines();
        if !(hides && self.copies.hold(now, key).is_some()) {
            self.lines[usize::from(line)] = Line::Missed;
            self.versions[usize::from(line)] += 1;
        }
    }

    fn commit(&mut self, effects: &mut Effects) {
        let entry = self.tail.remove(0);
        self.applied = self.applied.next();
        match entry {
            Entry::Write(_, Write { line, .. }) if self.store.is_none() => {
                self.lines[usize::from(line)] = Line::There;
                self.versions[usize::from(line)] += 1;
            }
            Entry::Write(at, write) => self.apply(at, Some(write), effects),
            Entry::Tick(at) => self.apply(at, None, effects),
            Entry::Said(roll) => self.said = Some(roll),
            Entry::First => {}
        }
    }

    fn apply(&mut self, at: Elapsed, write: Option<Write>, effects: &mut Effects) {
        let before = self.store.take().expect("agents write");
        let Stepped { store, answer, newest } = before.step(at, write);
        let store = store.unwrap_or_else(|| Rc::clone(&before));
        for (line, version) in self.versions.iter_mut().enumerate() {
            *version += u8::from(store.lines[line].version != before.lines[line].version);
        }
        if let Some((Write { from, sequence, .. }, answer)) = write.zip(answer)
            && from != CLIENT
        {
            effects.sent.push(Letter::Answer { to: from, sequence, answer });
        }
        (self.store, effects.newest) = (Some(store), newest);
    }

    /// As `NearCaches::on_follow`: a poll's acknowledgements count at once. Another poll that waits is modelled as
    /// one that arrives later.
    fn hear(&mut self, now: Time, number: u16, letter: &Letter) {
        match letter {
            Letter::Call(write) => {
                // It is proposed again once it was lost, or told `busy`. The store repeats what is done.
                let done = self.store.iter().flat_map(|store| &store.done).map(|(write, _)| write);
                let staged = self.staged.iter().map(|(_, write)| write);
                if !done.chain(staged).chain(self.proposed()).any(|it| it == write) {
                    self.write(now, *write);
                }
                return;
            }
            Letter::Follow { .. } => {
                self.copies.on_said(now, &follow_of(letter), self.last());
                self.say();
            }
            _ if self.applied < self.first => return,
            _ => {}
        }
        self.held.insert(number, letter.clone());
    }

    /// As `NearCaches::say_until`.
    fn say(&mut self) {
        if self.copies.said > self.applied || !self.copies.has_roll() || !is_said_first() {
            return;
        }
        let changed = self.copies.next_roll();
        if (self.said.is_none() && self.copies.holders().next().is_some()) || changed.is_some() {
            let agents = changed.unwrap_or_else(|| self.copies.roll.newest().to_vec());
            let bit = |id: &[u8; 16]| if *id == NOBODY { ROLL_NOBODY } else { 1 << (id[0] - 1) };
            self.tail.push(Entry::Said(agents.iter().map(bit).sum()));
            self.copies.said = self.last();
            self.copies.roll.on_proposed(agents);
        }
    }

    fn serve(&mut self, now: Time, letter: &Letter, sent: &mut Vec<Letter>) {
        match *letter {
            Letter::Follow { .. } => self.serve_follow(now, letter),
            Letter::Announce { from, tenure } if tenure == self.term => {
                self.copies.on_announced(now, SessionId(agent_id(from)));
            }
            Letter::Announce { .. } => {}
            Letter::Fill { from, fill, epoch, line } => {
                let key = KEYS[usize::from(line)];
                let ask = CacheFill { agent: agent_id(from), epoch: epoch.into(), key };
                let stored = self.stored(line);
                if let Some(owner) = stored.and_then(|line| line.owner) {
                    self.copies.recall(SessionId(agent_id(owner)), key);
                }
                let is_there = self.lines[usize::from(line)] == Line::There
                    && stored.is_none_or(|line| line.shown.is_some_and(|value| value != GONE));
                if is_there && self.copies.grant(now, &ask, Held::Value, self.applied) {
                    let version = self.versions[usize::from(line)];
                    sent.push(Letter::Copy { to: from, fill, version });
                }
            }
            _ => unreachable!("a leader hears agents"),
        }
    }

    /// As `NearCaches::serve_follow`. A reply without a lease is not sent, which is the same as a lost reply.
    fn serve_follow(&mut self, now: Time, letter: &Letter) {
        let Letter::Follow { from, epoch, sent, waits, .. } = *letter else { return };
        let id = SessionId(agent_id(from));
        let is_backed = self.said.is_some_and(|roll| self.copies.roll.backs(&named(roll), id));
        let agent = self.copies.agents.get_mut(&id);
        let agent = agent.filter(|it| it.epoch == u64::from(epoch) && it.carries_out(now));
        let Some(agent) = agent.filter(|_| is_backed || !is_said_first()) else { return };
        let wait = if waits { millis(COPIES_WAIT_MS_MAX) } else { Duration::ZERO };
        let conn = ConnId { index: 0, generation: 1 };
        let request = u64::from(epoch) << 8 | u64::from(sent);
        let caller = Caller { bytes: 60, marks: Marks::APART, ..Caller::of(conn, request) };
        agent.asks = Some(Asks { caller, answer_at: now + wait });
        if !(agent.news.is_empty() && agent.recalls.is_empty()) || self.copies.roll.calls(id) {
            self.copies.fresh.push_back(id);
        }
        self.copies.look_again(id);
    }

    /// As `NearCaches::look_after_copies`.
    fn tell(&mut self, now: Time, sent: &mut Vec<Letter>) {
        if self.copies.wake_at() > now {
            return;
        }
        self.copies.orphans.clear();
        while let Some(id) = self.copies.fresh.pop_front() {
            self.tell_agent(id, sent);
        }
        while let Some(id) = self.copies.next_due(now) {
            self.tell_agent(id, sent);
        }
    }

    /// As `NearCaches::tell_agent`.
    fn tell_agent(&mut self, id: SessionId, sent: &mut Vec<Letter>) {
        let Some(agent) = self.copies.agents.get_mut(&id) else { return };
        if let Some(Asks { caller, .. }) = agent.asks.take() {
            let (last, keys) = agent.told();
            let [epoch, asked] = [(caller.request >> 8) as u8, caller.request as Tick];
            let news = News { tenure: self.term, last: last as u8, keys: keys.into() };
            sent.push(Letter::News { to: id.0[0] - 1, epoch, asked, news });
        }
        self.copies.look_again(id);
    }

    /// As `NearCaches::depose` and `NearCaches::new`: another node leads, with the first `kept` uncommitted entries.
    fn succeed(&mut self, now: Time, kept: usize) {
        self.term += 1;
        self.tail.truncate(kept);
        self.tail.push(Entry::First);
        self.first = self.last();
        self.staged.clear();
        self.held.clear();
        self.copies.orphans.clear();
        self.copies.begin(None);
        let roll = self.tail.iter().fold(self.said, |last, entry| match entry {
            Entry::Said(roll) => Some(*roll),
            _ => last,
        });
        let closes = roll.is_some() && !forgets_copies_of_before();
        self.copies.begin(closes.then(|| now + LEASE));
        // Only namespaces without copies ask where the log ended.
        self.copies.begin_roll(now, Index::ZERO, &named(roll.unwrap_or(0)));
    }

    /// What is checked of it.
    pub fn view(&self) -> View {
        let ends = |awaited: &Awaited| match awaited {
            Awaited::Copies(0) => self.copies.closed_until.is_some(),
            Awaited::Copies(ticket) => self.copies.lines.values().any(|it| it.awaited == *ticket),
            Awaited::HandOver | Awaited::Room => false,
        };
        let is_stuck = !self.staged.iter().all(|(awaited, _)| ends(awaited));
        let pair = |seat: usize, line: usize| {
            let agent = self.copies.agents.get(&SessionId(agent_id(seat as Seat)));
            let has_copy = agent.is_some_and(|agent| agent.lines.contains(KEYS[line]));
            let waits = self.staged.iter().any(|(_, staged)| usize::from(staged.line) == line);
            let is_proposed = self.proposed().any(|write| usize::from(write.line) == line);
            let closed = self.copies.closed_until.is_some();
            pair::of_leader([agent.is_some(), has_copy, waits, is_proposed, closed])
        };
        let pairs = std::array::from_fn(|seat| std::array::from_fn(|line| pair(seat, line)));
        let (term, versions, waits) = (self.term, self.versions, !self.staged.is_empty());
        let stored = self.store.as_ref().map(|store| store.lines);
        View { term, versions, waits, is_stuck, pairs, stored }
    }

    fn pack(&mut self) {
        if !self.copies.written.is_empty() {
            let places = KEYS.map(|key| self.copies.written[self.copies.place(key)]);
            assert!(
                self.copies.place(KEYS[0]) != self.copies.place(KEYS[1]),
                "lines are told apart"
            );
            (self.written, self.copies.written) = (Some(places), Vec::new());
        }
    }

    fn unpack(&mut self) {
        if let Some(places) = self.written.take() {
            self.copies.written = vec![Index::ZERO; WRITTEN];
            for (key, index) in KEYS.iter().zip(places) {
                let place = self.copies.place(key);
                self.copies.written[place] = index;
            }
        }
    }

    /// All that its future depends on. Indexes count from what is applied, and a number that only names something is left out.
    pub fn key(&self) -> u64 {
        let Directory {
            agents,
            lines,
            count: _,
            hand: _,
            looks: _,
            fresh,
            free,
            orphans,
            ticket: _,
            written: _,
            unseen,
            closed_until,
            said,
            rests_until: _,
            roll,
            counts: _,
            secret: _,
        } = &self.copies;
        let ahead = |index: Index| index.0.saturating_sub(self.applied.0);
        let mut key = DefaultHasher::new();
        for (id, agent) in agents {
            let asks = agent.asks.as_ref().map(|asks| (asks.caller.request, asks.answer_at));
            (id.0[0], agent.epoch, agent.until, &agent.lines).hash(&mut key);
            (&agent.news, &agent.recalls, agent.last, asks, agent.look_at).hash(&mut key);
        }
        for (name, line) in lines {
            (name, line.awaited > 0).hash(&mut key);
            line.holders.iter().for_each(|id| id.0[0].hash(&mut key));
        }
        assert!(fresh.is_empty(), "a turn leaves nobody untold");
        (orphans.is_empty(), free, ahead(*unseen), closed_until, ahead(*said)).hash(&mut key);
        self.written.map(|places| places.map(ahead)).hash(&mut key);
        let staged = self.staged.iter().map(|(on, write)| (*on == Awaited::Copies(0), *write));
        staged.collect::<Vec<_>>().hash(&mut key);
        (self.term, &self.tail, ahead(self.first), self.versions, self.said).hash(&mut key);
        (&self.held, self.writes, self.evictions, self.lines).hash(&mut key);
        (roll, self.store.as_ref().map(|store| &store.snapshot)).hash(&mut key);
        key.finish()
    }
}

/// The roll that names [`NOBODY`]. In any other roll, each agent has one of the lower bits.
const ROLL_NOBODY: u8 = 1 << 7;

/// The agents on a roll.
fn named(roll: u8) -> Vec<[u8; 16]> {
    if roll == ROLL_NOBODY {
        return vec![NOBODY];
    }
    (0..AGENTS_MAX as Seat).filter(|seat| roll >> seat & 1 == 1).map(agent_id).collect()
}

fn follow_of(letter: &Letter) -> CacheFollow {
    let Letter::Follow { from, epoch, dropped, .. } = *letter else {
        unreachable!("an agent follows its copies")
    };
    let (epoch, dropped) = (epoch.into(), dropped.into());
    CacheFollow { agent: agent_id(from), epoch, dropped, wait_ms: 0 }
}
