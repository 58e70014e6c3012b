//! The leader's use of the [`Directory`]: it holds writes back, answers the polls and fills of near caches, and reports
//! who caches a key.

use super::write_hot::WriteHot;
use super::{
    Asks, Directory, Held, LEASE, forgets_copies_of_before, is_said_first, shows_evicted_lines,
    waits_for_copies,
};
use crate::entry::kind;
use crate::ids::{Index, SessionId};
use crate::level::Level;
use crate::limits::COPIES_AGENTS_MAX;
use crate::limits::{COPIES_LEASE_MS, COPIES_SAID_MS};
use crate::machine::{Probe, ReadAsk, View, read_roll};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::base::Context;
use crate::shard::leader::base::reads::{Served, read};
use crate::shard::leader::base::stage::Proposal;
use crate::shard::leader::cache::keys::keys_written;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::share::Fill;
use crate::status::CopiesStatus;
use crate::time::{Duration, Elapsed, Time, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::u64_bytes;
use wire::lines::agent_number;
use wire::message::{
    CacheFill, CacheFollow, CacheLookup, CacheNews, CacheRequest, CacheState, Sharing,
};
use wire::{Code, Request};

/// The maximum time that a lookup waits for a write of its key. It covers an ordinary write, and not a failed near cache.
const PARKED_FOR_MAX: Duration = Duration::from_millis(5);
/// The maximum number of lookups that wait. Each loop iteration checks all of them.
const PARKED_MAX: usize = 256;

/// The leader's side of near caches.
pub struct NearCaches {
    pub copies: Directory,
    write_hot: WriteHot,
    /// The lookups that wait for a write of their key, in the order of their arrival.
    parked: Vec<Parked>,
}

/// A lookup that waits until a write of its key is applied, so that its result can be cached. Otherwise the near cache
/// would ask again for every read until then.
struct Parked {
    caller: Caller,
    deadline: Time,
    /// The time at which it is answered even if the write is still in progress.
    until: Time,
    body: Box<[u8]>,
}

impl NearCaches {
    /// The state of a new leader. Its log may record leases of earlier leaders in entries that are not applied yet.
    pub fn new(replica: &Replica, now: Time, counts: CopiesStatus) -> NearCaches {
        let (raft, secret) = (&replica.raft, replica.machine.secret);
        let mut copies = Directory { counts, ..Directory::new(secret) };
        if let State::Data(machine) = &replica.state {
            let last = raft.last_index();
            assert!(replica.applied <= last, "the log reaches the applied state");
            let said =
                (replica.applied.0 + 1..=last.0).filter_map(|at| raft.log().entry(Index(at)));
            let said = said.filter(|entry| entry.header.kind == kind::COPIES);
            let (mut until, mut agents) = (machine.copies_until(), machine.agents());
            for (later, named) in said.filter_map(|entry| read_roll(entry.payload)) {
                (until, agents) = (until.max(later), named);
            }
            // The clocks of two leaders may differ a little.
            let may_be = until > Elapsed::ZERO && raft.clock(now) < until + LEASE;
            let closes = may_be && !forgets_copies_of_before();
            copies.begin(closes.then(|| now + LEASE));
            copies.begin_roll(now, last, agents);
        }
        NearCaches { copies, write_hot: WriteHot::new(secret), parked: Vec::new() }
    }

    /// Answers every request that waits, because the replica no longer leads. Returns the counters.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) -> CopiesStatus {
        let Directory { agents, orphans, counts, .. } = self.copies;
        let asks = agents.into_values().filter_map(|agent| agent.asks);
        let parked = self.parked.into_iter().map(|it| it.caller);
        for caller in asks.map(|asks| asks.caller).chain(orphans).chain(parked) {
            step.responder().error(caller, Code::Unavailable, hint);
        }
        counts
    }

    /// Whether a request has to wait until copies are dropped. Then it does so, or was refused.
    #[inline]
    pub fn awaits_copies(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        request: &Request<'_>,
    ) -> bool {
        !self.copies.is_idle() && self.await_copies(cx, step, proposal, request)
    }

    /// The same for a request that has waited for copies: then nobody gets another one until it is done.
    pub fn awaits_more_copies(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        request: &Request<'_>,
    ) -> bool {
        let awaits = self.awaits_copies(cx, step, proposal, request);
        if awaits {
            self.copies.rests_until = step.now + LEASE;
        }
        awaits
    }

    #[cold]
    fn await_copies(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        request: &Request<'_>,
    ) -> bool {
        if self.recalls_owners(cx.replica, request) || self.is_early(cx.replica, request) {
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(1));
            return true;
        }
        // All of the keys are invalidated at once. The write waits for one of them, and is then checked again.
        let mut awaited = None;
        for key in keys_written(request) {
            if !self.is_uncopied(cx.replica, step.now, key) {
                awaited = self.copies.hold(step.now, key).or(awaited);
            }
        }
        let Some(awaited) = awaited.filter(|_| waits_for_copies()) else { return false };
        cx.hold_back(step, awaited, proposal);
        true
    }

    /// Recalls the owned keys that a request writes. True if the state machine would refuse it because of an owner.
    fn recalls_owners(&mut self, replica: &Replica, request: &Request<'_>) -> bool {
        let lines = replica.state.lines();
        if !lines.has_owners() {
            return false;
        }
        let claimant = match request {
            Request::Cache(CacheRequest::CacheWriteBack(it)) => {
                if let Some(owner) = lines.overstaying_owner(it.key) {
                    self.copies.recall(owner, it.key);
                }
                return false;
            }
            // It may ask again for what it was given, and never heard of.
            Request::Cache(CacheRequest::CacheOwn(it)) => Some(SessionId(it.agent)),
            Request::Cache(CacheRequest::CacheUpdate(it)) if it.claims > 0 => {
                Some(SessionId(it.agent))
            }
            _ => None,
        };
        let mut is_owned = false;
        for key in keys_written(request) {
            if let Some(owner) = lines.line_owner(key).filter(|owner| Some(*owner) != claimant) {
                self.copies.recall(owner, key);
                is_owned = true;
            }
        }
        is_owned
    }

    /// Whether a request writes an uncopied line before a new leader can be sure of that. On the stage it would wait for the dead.
    fn is_early(&self, replica: &Replica, request: &Request<'_>) -> bool {
        let seems_uncopied = |key| replica.state.lines().sharing(key).0 == Sharing::Uncopied;
        self.copies.roll.inherited().is_some_and(|last| replica.applied < last)
            && keys_written(request).any(seems_uncopied)
    }

    /// Whether a leader that waits for agents of before knows that none of them has a copy of a line: its namespace has had none
    /// for longer than a lease, by all entries that earlier leaders made.
    fn is_uncopied(&self, replica: &Replica, now: Time, key: &[u8]) -> bool {
        if self.copies.roll.inherited().is_none_or(|last| replica.applied < last) {
            return false;
        }
        let (sharing, since) = replica.state.lines().sharing(key);
        sharing == Sharing::Uncopied && since + 2 * LEASE <= replica.raft.clock(now)
    }

    /// Notes the keys of a write that was proposed at `index`, so that they are not cached before it is applied.
    #[inline]
    pub fn note_written(&mut self, request: &Request<'_>, index: Index) {
        if !self.copies.is_idle() {
            self.note_beside_copies(request, index);
        }
    }

    #[cold]
    fn note_beside_copies(&mut self, request: &Request<'_>, index: Index) {
        assert!(index > self.copies.said, "it is the newest entry");
        for key in keys_written(request) {
            self.copies.note_written(key, index);
            self.write_hot.on_written(key);
        }
        let sharing = match request {
            Request::Cache(CacheRequest::CacheConfigure(it)) => Some(it.sharing),
            Request::Cache(CacheRequest::CacheSetPolicy(it)) => Some(it.sharing),
            _ => None,
        };
        if sharing == Some(Sharing::Uncopied) {
            self.copies.cut_all_off(index);
        }
    }

    /// Handles a near cache's poll on arrival. Its acknowledgements count at once; its reply waits for the read barrier.
    pub fn on_follow(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        said: &CacheFollow,
        principal: PrincipalId,
    ) {
        if step.shared.conns.access.is_tenant(principal) && !self.is_within_share(said, principal) {
            return;
        }
        self.copies.on_said(step.now, said, cx.replica.raft.last_index());
        if principal != PrincipalId::ANONYMOUS
            && let Some(agent) = self.copies.agents.get_mut(&SessionId(said.agent))
        {
            agent.principal = principal;
        }
        self.say_until(cx, step);
    }

    /// Whether a tenant's near cache is known, or may be added. One that is not added caches nothing.
    fn is_within_share(&self, said: &CacheFollow, tenant: PrincipalId) -> bool {
        let agents = &self.copies.agents;
        let own = || agents.values().filter(|it| it.principal == tenant).count() as u64;
        agents.contains_key(&SessionId(said.agent))
            || Fill::of(agents.len(), COPIES_AGENTS_MAX).admits(1, own)
    }

    /// Whether a near cache polls this leader as another principal.
    pub fn is_foreign(&self, agent: SessionId, principal: PrincipalId) -> bool {
        let owner = self.copies.agents.get(&agent).map(|agent| agent.principal);
        owner.is_some_and(|owner| owner != principal && owner != PrincipalId::ANONYMOUS)
    }

    /// Writes down up to when there may be copies, long before that is over, and whose.
    fn say_until(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let (said, clock) = (millis(COPIES_SAID_MS), cx.replica.raft.clock(step.now));
        let is_known = cx.replica.state.lines().copies_until() >= clock + said / 2;
        if self.copies.said > cx.replica.applied || !self.copies.has_roll() || !is_said_first() {
            return;
        }
        let changed = if cx.replica.is_at(Level::OWNED) { self.copies.next_roll() } else { None };
        let has_holders = self.copies.holders().next().is_some();
        if (is_known || !has_holders) && changed.is_none() {
            return;
        }
        let agents = changed.unwrap_or_else(|| self.copies.roll.newest().to_vec());
        // The state machine keeps the latest of these times, so the present extends nothing.
        let until = if has_holders { clock + said } else { clock };
        let payload: Vec<u8> = [&u64_bytes(until.0), agents.as_flattened()].concat();
        if let Some(index) = cx.propose_own(step, kind::COPIES, &payload) {
            self.copies.said = index;
            self.copies.roll.on_proposed(agents);
        }
    }

    /// Answers a read that the directory has the answer to.
    #[inline(never)]
    pub fn serve_by_directory(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        (caller, deadline): (Caller, Time),
        ask: ReadAsk<'_>,
    ) {
        if step.now >= deadline {
            // Leadership may not be confirmed.
            return step.responder().error(caller, Code::DeadlineExceeded, Hint::NONE);
        }
        match Request::read(ask.kind, ask.body) {
            Ok(Request::Cache(CacheRequest::CacheFollow(it))) => {
                self.serve_follow(replica, step, caller, &it)
            }
            Ok(Request::Cache(CacheRequest::CacheAnnounce(it))) => {
                if it.tenure == replica.raft.term().0 {
                    self.copies.on_announced(step.now, SessionId(it.agent));
                }
                step.responder().done(caller, 0, replica.applied);
            }
            Ok(Request::Cache(CacheRequest::CacheShow(it))) => {
                let shown = self.show_line(replica, step.now, it.key);
                step.responder().reply(caller, CacheState::KIND, |b| shown.encode(b));
            }
            _ => unreachable!("it was vetted when it came, and is of one of these kinds"),
        }
    }

    /// How things stand with a line.
    fn show_line(&self, replica: &Replica, now: Time, key: &[u8]) -> CacheState {
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX).max(1);
        let mut shown = replica.state.lines().show_line(key, replica.raft.clock(now));
        if let Some(line) = self.copies.lines.get(key) {
            shown.copies = u32::try_from(line.holders.len()).expect("agents have their limit");
            shown.agent = line.holders.first().map_or(shown.agent, |agent| agent_number(agent.0));
            shown.waited_ms = line.since.map_or(0, |since| ms(now.since(since)));
        }
        let closed = self.copies.closed_until.filter(|_| !self.is_uncopied(replica, now, key));
        shown.closed_ms = closed.map_or(0, |until| ms(until.since(now)));
        shown.restless = self.write_hot.has(key).into();
        shown
    }

    /// An agent waits for news, if it may be given a lease.
    fn serve_follow(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        caller: Caller,
        said: &CacheFollow,
    ) {
        let id = SessionId(said.agent);
        let is_backed = replica.state.lines().copies_until()
            >= replica.raft.clock(step.now) + LEASE
            && self.copies.roll.backs(replica.state.lines().agents(), id);
        let now = step.now;
        let agent = self.copies.agents.get_mut(&id);
        let agent = agent.filter(|agent| agent.epoch == said.epoch && agent.carries_out(now));
        let Some(agent) = agent.filter(|_| is_backed || !is_said_first()) else {
            return answer_follow(replica, step, caller, (0, 0, &[]));
        };
        let asks = Asks { caller, answer_at: step.now + millis(said.wait_ms) };
        let before = agent.asks.replace(asks);
        // Who is waited for hears at once that another one leads.
        if !(agent.news.is_empty() && agent.recalls.is_empty()) || self.copies.roll.calls(id) {
            self.copies.fresh.push_back(id);
        }
        self.copies.look_again(id);
        if let Some(before) = before {
            answer_follow(replica, step, before.caller, (0, 0, &[]));
        }
    }

    /// Sends invalidations, answers the polls that have timed out, and drops the near caches whose leases have expired.
    #[inline]
    pub fn notify(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if !self.parked.is_empty() {
            self.serve_parked(cx.replica, step);
        }
        if self.copies.wake_at() <= step.now {
            self.look_after_copies(cx.replica, step);
        }
        // After the last near cache has left, no poll arrives that would update the list.
        if self.copies.roll.is_outdated() {
            self.say_until(cx, step);
        }
    }

    #[cold]
    fn look_after_copies(&mut self, replica: &Replica, step: &mut Step<'_>) {
        for caller in core::mem::take(&mut self.copies.orphans) {
            answer_follow(replica, step, caller, (0, 0, &[]));
        }
        while let Some(id) = self.copies.fresh.pop_front() {
            self.tell_agent(replica, step, id);
        }
        while let Some(id) = self.copies.next_due(step.now) {
            self.tell_agent(replica, step, id);
        }
    }

    /// Answers an agent's request, if one waits.
    fn tell_agent(&mut self, replica: &Replica, step: &mut Step<'_>, id: SessionId) {
        let Some(agent) = self.copies.agents.get_mut(&id) else { return };
        if let Some(Asks { caller, .. }) = agent.asks.take() {
            let (last, keys) = agent.told();
            answer_follow(replica, step, caller, (COPIES_LEASE_MS, last, &keys));
        }
        self.copies.look_again(id);
    }

    /// The next time at which there is work without any input.
    #[inline]
    pub fn wake_at(&self) -> Time {
        self.copies.wake_at().min(self.parked.first().map_or(Time::MAX, |it| it.until))
    }

    /// Parks a lookup if its key is being written and could be cached afterwards. True if it did.
    pub fn parks(
        &mut self,
        replica: &Replica,
        now: Time,
        (caller, deadline): (Caller, Time),
        ask: ReadAsk<'_>,
    ) -> bool {
        assert!(ask.kind == CacheLookup::KIND, "a parked request is decoded as a lookup");
        assert!(self.parked.len() <= PARKED_MAX, "parked lookups are bounded");
        let fill = fill_of(ask);
        let until = now + PARKED_FOR_MAX;
        let parks = self.copies.is_being_written(fill.key, replica.applied)
            && until < deadline
            && self.parked.len() < PARKED_MAX
            && !self.write_hot.has(fill.key)
            && replica.state.lines().sharing(fill.key).0 != Sharing::Uncopied;
        if parks {
            self.parked.push(Parked { caller, deadline, until, body: ask.body.into() });
        }
        parks
    }

    /// Answers the parked lookups whose write is applied, or that have waited long enough. They have passed the read barrier.
    #[cold]
    fn serve_parked(&mut self, replica: &Replica, step: &mut Step<'_>) {
        let mut parked = core::mem::take(&mut self.parked);
        parked.retain(|it| {
            let ask = ReadAsk { kind: CacheLookup::KIND, body: &it.body };
            if step.now < it.until && self.copies.is_being_written(ask.line(), replica.applied) {
                return true;
            }
            if hides_cached_key(step.now, &mut self.copies, &replica.state, ask)
                || self.serve_fill(replica, step, (None, ask), it.caller, it.deadline)
                    != Served::Yes
            {
                step.responder().error(it.caller, Code::Busy, Hint::retry(1));
            }
            false
        });
        assert!(self.parked.is_empty(), "serving a lookup parks none");
        self.parked = parked;
    }

    /// Answers a near cache's read, and allows it to cache the value if that is safe and worthwhile.
    pub fn serve_fill(
        &mut self,
        replica: &Replica,
        step: &mut Step<'_>,
        (probe, ask): (Option<Probe>, ReadAsk<'_>),
        caller: Caller,
        deadline: Time,
    ) -> Served {
        let at = replica.read_at(step.now);
        let (fill, lines) = (fill_of(ask), replica.state.lines());
        let ends = lines.line_ends(fill.key);
        if step.now >= deadline || (ends.is_none() && ask.kind == CacheFill::KIND) {
            return read(&replica.state, at, step, caller, (probe, ask), deadline);
        }
        let (held, version, value, ends) = match (replica.state.read(probe, ask, at), ends) {
            (View::Line { version, value }, Some(ends))
                if step.responder().takes(caller, value.len()) =>
            {
                (Held::Value, version, value, ends)
            }
            (View::Refused(Code::KeyUnknown), _) if ask.kind == CacheLookup::KIND => {
                (Held::Absence, 0, &[][..], Elapsed::MAX)
            }
            _ => return read(&replica.state, at, step, caller, (probe, ask), deadline),
        };
        let keep_ms = match ends {
            Elapsed::MAX => u64::MAX,
            ends => ends.0.saturating_sub(at.clock.0) / 1_000_000,
        };
        let is_write_hot = self.write_hot.on_asked(fill.key);
        self.copies.counts.withheld += u64::from(is_write_hot);
        let is_kept = !is_write_hot
            && lines.sharing(fill.key).0 != Sharing::Uncopied
            && keep_ms > 0
            && self.copies.grant(step.now, &fill, held, replica.applied);
        step.responder().copy(caller, version, if is_kept { keep_ms } else { 0 }, value);
        Served::Yes
    }
}

/// The fields of a [`CacheFill`] or a [`CacheLookup`].
fn fill_of(ask: ReadAsk<'_>) -> CacheFill<'_> {
    let fill = match ask.kind {
        CacheLookup::KIND => CacheLookup::decode(ask.body)
            .map(|CacheLookup { agent, epoch, key }| CacheFill { agent, epoch, key }),
        _ => CacheFill::decode(ask.body),
    };
    fill.expect("it was validated when it arrived")
}

fn answer_follow(
    replica: &Replica,
    step: &mut Step<'_>,
    caller: Caller,
    (lease_ms, last, keys): (u32, u64, &[u8]),
) {
    let news = CacheNews { tenure: replica.raft.term().0, lease_ms, last, keys };
    step.responder().reply(caller, CacheNews::KIND, |b| news.encode(b));
}

/// True if a read would report a key as missing while a near cache may still serve it. Its holders are then sent an
/// invalidation. The owner of a key that is read is asked to release it, because the state does not return such a key.
pub fn hides_cached_key(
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
    let may_be = copies.closed_until.is_some() || copies.has_value(key);
    if !may_be || shows_evicted_lines() {
        return false;
    }
    let is_gone = state.lines().line_ends(key).is_none_or(|ends| ends <= state.clock());
    is_gone && copies.hold(now, key).is_some()
}
