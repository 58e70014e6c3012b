//! What a shard does with its directory: it holds writes back, answers agents, and shows who has a line.

use super::{
    Asks, Directory, LEASE, forgets_copies_of_before, is_said_first, shows_evicted_lines,
    waits_for_copies,
};
use crate::entry::kind;
use crate::ids::{Index, SessionId};
use crate::level::Level;
use crate::limits::{COPIES_LEASE_MS, COPIES_SAID_MS};
use crate::machine::{Probe, ReadAsk, View, read_roll};
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::calls::Caller;
use crate::shard::leader::base::reads::{Served, read};
use crate::shard::replica::state::State;
use crate::shard::{Proposal, Shard, Step};
use crate::time::{Duration, Elapsed, Time, millis};
use alloc::vec::Vec;
use wire::bytes::u64_bytes;
use wire::lines::agent_number;
use wire::message::{
    CacheConfigure, CacheFill, CacheFollow, CacheNews, CacheRequest, CacheSetPolicy, CacheState,
    LockGuarded, LockRequest, Sharing,
};
use wire::request::Family;
use wire::{Code, Kind, Request, batch};

impl Shard {
    /// Whether a request has to wait until copies are dropped. Then it does so, or was refused.
    #[inline]
    pub(in crate::shard) fn awaits_copies(
        &mut self,
        step: &mut Step<'_>,
        request: &Proposal<'_>,
    ) -> bool {
        !self.copies.is_idle() && self.await_copies(step, request)
    }

    /// The same for a request that has waited for copies: then nobody gets another one until it is done.
    pub(in crate::shard) fn awaits_more_copies(
        &mut self,
        step: &mut Step<'_>,
        request: &Proposal<'_>,
    ) -> bool {
        assert!(self.raft.is_leader(), "only a leader has a stage");
        let awaits = self.awaits_copies(step, request);
        if awaits {
            self.copies.rests_until = step.now + LEASE;
        }
        awaits
    }

    #[cold]
    fn await_copies(&mut self, step: &mut Step<'_>, request: &Proposal<'_>) -> bool {
        if self.recalls_owners(request) || self.is_early(request) {
            step.desk().error(request.caller, Code::Busy, Hint::retry(1));
            return true;
        }
        // Whoever has a copy of any of the lines is told at once. It waits for one of them, and then looks again.
        let mut awaited = None;
        for key in lines_written(request.kind, request.body) {
            if !self.is_uncopied(step.now, key) {
                awaited = self.copies.hold(step.now, key).or(awaited);
            }
        }
        let Some(awaited) = awaited.filter(|_| waits_for_copies()) else { return false };
        if self.stage.put(awaited, request).is_err() {
            step.desk().error(request.caller, Code::Busy, Hint::retry(5));
        }
        true
    }

    /// Tells whoever owns a line that a request writes. Whether the state would refuse it for that.
    fn recalls_owners(&mut self, request: &Proposal<'_>) -> bool {
        let lines = self.state.lines();
        if !lines.has_owners() {
            return false;
        }
        let claimant = match Request::read(request.kind, request.body) {
            Ok(Request::Cache(CacheRequest::CacheWriteBack(it))) => {
                if let Some(owner) = lines.overstaying_owner(it.key) {
                    self.copies.recall(owner, it.key);
                }
                return false;
            }
            // It may ask again for what it was given, and never heard of.
            Ok(Request::Cache(CacheRequest::CacheOwn(it))) => Some(SessionId(it.agent)),
            Ok(Request::Cache(CacheRequest::CacheUpdate(it))) if it.claims > 0 => {
                Some(SessionId(it.agent))
            }
            _ => None,
        };
        let mut is_owned = false;
        for key in lines_written(request.kind, request.body) {
            if let Some(owner) = lines.line_owner(key).filter(|owner| Some(*owner) != claimant) {
                self.copies.recall(owner, key);
                is_owned = true;
            }
        }
        is_owned
    }

    /// Whether a request writes an uncopied line before a new leader can be sure of that. On the stage it would wait for the dead.
    fn is_early(&self, request: &Proposal<'_>) -> bool {
        let seems_uncopied = |key| self.state.lines().sharing(key).0 == Sharing::Uncopied;
        self.copies.roll.inherited().is_some_and(|last| self.applied < last)
            && lines_written(request.kind, request.body).any(seems_uncopied)
    }

    /// Whether a leader that waits for agents of before knows that none of them has a copy of a line: its namespace has had none
    /// for longer than a lease, by all entries that earlier leaders made.
    fn is_uncopied(&self, now: Time, key: &[u8]) -> bool {
        if self.copies.roll.inherited().is_none_or(|last| self.applied < last) {
            return false;
        }
        let (sharing, since) = self.state.lines().sharing(key);
        sharing == Sharing::Uncopied && since + 2 * LEASE <= self.raft.clock(now)
    }

    /// A client's request was proposed.
    #[inline]
    pub(in crate::shard) fn note_written(&mut self, request: &Proposal<'_>, index: Index) {
        if !self.copies.is_idle() {
            self.note_beside_copies(request, index);
        }
    }

    #[cold]
    fn note_beside_copies(&mut self, request: &Proposal<'_>, index: Index) {
        assert!(index > self.applied, "it was just proposed");
        for key in lines_written(request.kind, request.body) {
            self.copies.note_written(key, index);
            self.restless.on_written(key);
        }
        let sharing = match request.kind {
            CacheConfigure::KIND => CacheConfigure::decode(request.body).ok().map(|it| it.sharing),
            CacheSetPolicy::KIND => CacheSetPolicy::decode(request.body).ok().map(|it| it.sharing),
            _ => None,
        };
        if sharing == Some(Sharing::Uncopied) {
            self.copies.cut_all_off(index);
        }
    }

    /// This replica leads from now on. What was said of copies may not be applied yet.
    pub(in crate::shard) fn begin_copies(&mut self, now: Time) {
        assert!(self.copies.agents.is_empty(), "who led before took its agents along");
        let State::Data(machine) = &self.state else { return };
        let last = self.raft.last_index();
        let said =
            (self.applied.0 + 1..=last.0).filter_map(|index| self.raft.log().entry(Index(index)));
        let said = said.filter(|entry| entry.header.kind == kind::COPIES);
        let (mut until, mut agents) = (machine.copies_until(), machine.agents());
        for (later, named) in said.filter_map(|entry| read_roll(entry.payload)) {
            (until, agents) = (until.max(later), named);
        }
        // The clocks of two leaders may differ a little.
        let may_be = until > Elapsed::ZERO && self.raft.clock(now) < until + LEASE;
        let closes = may_be && !forgets_copies_of_before();
        self.copies.begin(closes.then(|| now + LEASE));
        self.copies.begin_roll(now, last, agents);
    }

    /// This replica leads no more: nobody is told anything here.
    pub(in crate::shard) fn send_copies_away(&mut self, step: &mut Step<'_>, hint: Hint) {
        let mut desk = step.desk();
        let asks = self.copies.agents.values_mut().filter_map(|agent| agent.asks.take());
        let callers = asks.map(|asks| asks.caller).chain(self.copies.orphans.drain(..));
        callers.for_each(|caller| desk.error(caller, Code::Unavailable, hint));
        self.copies.begin(None);
    }

    /// An agent's request came. What it says counts at once; its answer waits for leadership to be confirmed.
    pub(in crate::shard) fn on_follow(&mut self, step: &mut Step<'_>, body: &[u8]) {
        let said = CacheFollow::decode(body).expect("it was vetted when it came");
        self.copies.on_said(step.now, &said, self.raft.last_index());
        self.say_until(step);
    }

    /// Writes down up to when there may be copies, long before that is over, and whose.
    fn say_until(&mut self, step: &mut Step<'_>) {
        let (said, clock) = (millis(COPIES_SAID_MS), self.raft.clock(step.now));
        let is_known = self.state.lines().copies_until() >= clock + said / 2;
        let is_asked = self.copies.said > self.applied || self.copies.agents.is_empty();
        if is_asked || !is_said_first() {
            return;
        }
        let changed = if self.is_at(Level::OWNED) { self.copies.next_roll() } else { None };
        if is_known && changed.is_none() {
            return;
        }
        let agents = changed.unwrap_or_else(|| self.copies.roll.newest().to_vec());
        let payload: Vec<u8> = [&u64_bytes((clock + said).0), agents.as_flattened()].concat();
        if let Some(index) = self.propose_own(step, kind::COPIES, &payload) {
            self.copies.said = index;
            self.copies.roll.on_proposed(agents);
        }
    }

    /// Answers a read that the directory has the answer to.
    #[inline(never)]
    pub(in crate::shard) fn serve_by_directory(
        &mut self,
        step: &mut Step<'_>,
        (caller, deadline): (Caller, Time),
        ask: ReadAsk<'_>,
    ) {
        if step.now >= deadline {
            // Leadership may not be confirmed.
            return step.desk().error(caller, Code::DeadlineExceeded, Hint::NONE);
        }
        match Request::read(ask.kind, ask.body) {
            Ok(Request::Cache(CacheRequest::CacheFollow(it))) => {
                self.serve_follow(step, caller, &it)
            }
            Ok(Request::Cache(CacheRequest::CacheAnnounce(it))) => {
                if it.tenure == self.raft.term().0 {
                    self.copies.on_announced(step.now, SessionId(it.agent));
                }
                step.desk().done(caller, 0, self.applied);
            }
            Ok(Request::Cache(CacheRequest::CacheShow(it))) => {
                let shown = self.show_line(step.now, it.key);
                step.desk().reply(caller, CacheState::KIND, |b| shown.encode(b));
            }
            _ => unreachable!("it was vetted when it came, and is of one of these kinds"),
        }
    }

    /// How things stand with a line.
    fn show_line(&self, now: Time, key: &[u8]) -> CacheState {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
        let mut shown = self.state.lines().show_line(key, self.raft.clock(now));
        if let Some(line) = self.copies.lines.get(key) {
            shown.copies = u32::try_from(line.holders.len()).expect("agents have their limit");
            shown.agent = line.holders.first().map_or(shown.agent, |agent| agent_number(agent.0));
            shown.waited_ms = line.since.map_or(0, |since| ms(now.since(since)));
        }
        let closed = self.copies.closed_until.filter(|_| !self.is_uncopied(now, key));
        shown.closed_ms = closed.map_or(0, |until| ms(until.since(now)));
        shown.restless = self.restless.has(key).into();
        shown
    }

    /// An agent waits for news, if it may be given a lease.
    fn serve_follow(&mut self, step: &mut Step<'_>, caller: Caller, said: &CacheFollow) {
        let id = SessionId(said.agent);
        let is_backed = self.state.lines().copies_until() >= self.raft.clock(step.now) + LEASE
            && self.copies.roll.backs(self.state.lines().agents(), id);
        let now = step.now;
        let agent = self.copies.agents.get_mut(&id);
        let agent = agent.filter(|agent| agent.epoch == said.epoch && agent.carries_out(now));
        let Some(agent) = agent.filter(|_| is_backed || !is_said_first()) else {
            return self.answer_follow(step, caller, (0, 0, &[]));
        };
        let asks = Asks { caller, answer_at: step.now + millis(said.wait_ms) };
        let before = agent.asks.replace(asks);
        // Who is waited for hears at once that another one leads.
        if !(agent.news.is_empty() && agent.recalls.is_empty()) || self.copies.roll.calls(id) {
            self.copies.fresh.push_back(id);
        }
        self.copies.look_again(id);
        if let Some(before) = before {
            self.answer_follow(step, before.caller, (0, 0, &[]));
        }
    }

    fn answer_follow(
        &self,
        step: &mut Step<'_>,
        caller: Caller,
        (lease_ms, last, keys): (u32, u64, &[u8]),
    ) {
        let news = CacheNews { tenure: self.raft.term().0, lease_ms, last, keys };
        step.desk().reply(caller, CacheNews::KIND, |b| news.encode(b));
    }

    /// Tells agents what there is to tell, and forgets those whose leases are over.
    #[inline]
    pub(in crate::shard) fn keep_copies(&mut self, step: &mut Step<'_>) {
        if self.copies.wake_at() <= step.now {
            self.look_after_copies(step);
        }
    }

    #[cold]
    fn look_after_copies(&mut self, step: &mut Step<'_>) {
        for caller in core::mem::take(&mut self.copies.orphans) {
            self.answer_follow(step, caller, (0, 0, &[]));
        }
        while let Some(id) = self.copies.fresh.pop_front() {
            self.tell_agent(step, id);
        }
        while let Some(id) = self.copies.next_due(step.now) {
            self.tell_agent(step, id);
        }
    }

    /// Answers an agent's request, if one waits.
    fn tell_agent(&mut self, step: &mut Step<'_>, id: SessionId) {
        let Some(agent) = self.copies.agents.get_mut(&id) else { return };
        if let Some(Asks { caller, .. }) = agent.asks.take() {
            let (last, keys) = agent.told();
            self.answer_follow(step, caller, (COPIES_LEASE_MS, last, &keys));
        }
        self.copies.look_again(id);
    }

    /// Proposes the writes of lines of which nobody has a copy any more.
    #[inline]
    pub(in crate::shard) fn write_freed_lines(&mut self, step: &mut Step<'_>) {
        // Who leads no more sends them away.
        while !self.copies.is_idle()
            && self.raft.is_leader()
            && let Some(awaited) = self.copies.next_free(step.now)
        {
            self.propose_staged(step, awaited);
        }
    }

    /// Answers a read of somebody who is to keep a copy.
    pub(in crate::shard) fn serve_fill(
        &mut self,
        step: &mut Step<'_>,
        probe: Option<Probe>,
        caller: Caller,
        deadline: Time,
    ) -> Served {
        let at = self.read_at(step.now);
        let Some((_, ask)) = self.reads.first() else { return Served::Yes };
        let fill = CacheFill::decode(ask.body).expect("it was vetted when it came");
        let Some(ends) = self.state.lines().line_ends(fill.key) else {
            return read(&self.state, at, step, caller, (probe, ask), deadline);
        };
        if let View::Line { version, value } = self.state.read(probe, ask, at)
            && step.now < deadline
            && step.desk().takes(caller, value.len())
        {
            let keep_ms = match ends {
                Elapsed::MAX => u64::MAX,
                ends => ends.0.saturating_sub(at.clock.0) / 1_000_000,
            };
            let is_restless = self.restless.on_asked(fill.key);
            self.copies.counts.withheld += u64::from(is_restless);
            let may_be =
                !is_restless && self.state.lines().sharing(fill.key).0 != Sharing::Uncopied;
            let is_kept = may_be && keep_ms > 0 && self.copies.grant(step.now, &fill, self.applied);
            let keep_ms = if is_kept { keep_ms } else { 0 };
            step.desk().copy(caller, version, keep_ms, value);
            return Served::Yes;
        }
        read(&self.state, at, step, caller, (probe, ask), deadline)
    }
}

/// Whether a read would find nothing of a line of which somebody may have a copy. Whoever has one is told to drop it.
/// Whoever owns a line that it reads is told to give it up: the state does not show such a line.
pub(in crate::shard) fn hides_copied_line(
    now: Time,
    copies: &mut Directory,
    state: &State,
    ask: ReadAsk<'_>,
) -> bool {
    let keys = ask.lines().into_iter().chain([ask.line()]);
    // Each is looked at, so that all who have to be told are told at once.
    keys.filter(|key| !key.is_empty() && hides(now, copies, state, key)).count() > 0
}

fn hides(now: Time, copies: &mut Directory, state: &State, key: &[u8]) -> bool {
    if let Some(owner) = state.lines().line_owner(key) {
        copies.recall(owner, key);
        return false;
    }
    let may_be = copies.closed_until.is_some() || copies.lines.contains_key(key);
    if !may_be || shows_evicted_lines() {
        return false;
    }
    let is_gone = state.lines().line_ends(key).is_none_or(|ends| ends <= state.clock());
    is_gone && copies.hold(now, key).is_some()
}

/// The lines that a request writes: whatever changes something of the cache does, under a lock or not, alone or with others.
pub(in crate::shard) fn lines_written(kind: Kind, body: &[u8]) -> impl Iterator<Item = &[u8]> {
    let of_lines = Request::facts_of(kind).filter(|facts| facts.is_call);
    let of_lines =
        of_lines.filter(|facts| facts.family == Family::Cache || kind == LockGuarded::KIND);
    let request = of_lines.and_then(|_| Request::read(kind, body).ok());
    let together = match request {
        Some(Request::Cache(CacheRequest::CacheBatch(it))) => it.writes,
        _ => &[],
    };
    let all = batch::read(together).map_while(Result::ok);
    request.into_iter().filter(|_| together.is_empty()).chain(all).filter_map(line_written)
}

/// The line that one write is of, if it is of one.
fn line_written(write: Request<'_>) -> Option<&[u8]> {
    match write {
        // What is owned has no copies.
        Request::Cache(CacheRequest::CacheWriteBack(_)) => None,
        Request::Cache(_) if write.facts().is_call => write.name(),
        Request::Lock(LockRequest::LockGuarded(it)) => {
            let Request::Cache(inner) = Request::read(Kind(it.kind), it.request).ok()? else {
                return None;
            };
            Request::Cache(inner).name()
        }
        _ => None,
    }
}
