//! The leader's part in running Redis scripts: it orders them, supplies their keys, and proposes
//! their effects. Lua itself runs on another thread ([`keyspace::job`]).
//!
//! # How it works
//!
//! A principal's requests wait together in a *round*. The round starts once its keys have no write
//! that is proposed but not applied, so a hot key gets one commit for all of its waiting scripts.
//!
//! A round *reserves* each key that it declares or asks for. Other writes of that key wait until
//! the round's effects are proposed, and so do younger rounds. An older round never waits for a
//! younger one: it takes the key, and the younger one's effects then fail their check.
//!
//! A key that the principal may not write is reserved only from the round's turn until the round is
//! slow, so that a reader cannot stall its writers.
//!
//! # Invariants
//!
//! - Reservations only save work. The state machine checks all that a script read, so effects are
//!   safe whatever has happened meanwhile.
//! - A request is answered as a write or a read is: from an applied entry, or after a read barrier.
//! - The rounds end with the term, so a deposed leader's scripts have no effect.

use super::Leader;
use super::base::reads::Query;
use super::base::stage::{Awaited, Proposal, Stage, Staged};
use crate::effects::{RoundId, ScriptEvent, ScriptOrder};
use crate::ids::{Index, SessionId};
use crate::secret::Secret;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use keyspace::job::{Effects, Job, Request};
use wire::Code;
use wire::auth::{PrincipalId, Rights, Verb};
use wire::cache::steps;
use wire::command::{CacheOp, Command, Encoded, Op};
use wire::limits::{APPLY_BYTES_MAX, STEPS_MAX};
use wire::message::{CacheCommands, CacheQueries, CacheScripts};

/// The time after which a running round no longer delays its principal's next one.
const SLOW_AFTER: Duration = Duration::from_millis(20);
/// The most rounds of one principal that run at once.
const RUNNING_MAX: usize = 4;
/// The time after which a round that has not ended is given up.
const RUNS_FOR_MAX: Duration = Duration::from_secs(4);
/// The time after the last round for which proposed writes are still tracked.
const TRACKED_FOR: Duration = Duration::from_secs(1);
/// The size of the values after which a job gets no further key in advance, in bytes.
const COPIED_BYTES_MAX: usize = 1 << 20;

/// A shard's rounds of scripts.
pub struct Scripts {
    secret: Secret,
    /// The rounds that wait or run, oldest first.
    rounds: Vec<Round>,
    rounds_begun: u32,
    /// The writes that are proposed but not applied. `None` unless scripts are in use.
    tracked: Option<Tracked>,
}

struct Round {
    /// A number that no other round of the shard has, in this term or another.
    number: u64,
    principal: PrincipalId,
    rights: Rights,
    /// The hashes of the reserved keys.
    reserved: BTreeSet<u64>,
    /// The hashes of the keys that it uses but may not write, until it is slow.
    read_only: BTreeSet<u64>,
    /// The sessions with a write that waits for this round. Their later writes wait too.
    delayed: BTreeSet<SessionId>,
    state: State,
}

enum State {
    /// Requests join the round, and wait in the stage. Once it has its turn, it starts when this
    /// index is applied.
    Forming(Option<Index>),
    Running {
        since: Time,
        requests: Vec<Staged>,
        /// A key that the round has asked for, and not got yet.
        asked: Option<Box<[u8]>>,
    },
}

struct Tracked {
    /// The last index that was proposed before the tracking began.
    after: Index,
    /// The time at which it may end.
    until: Time,
    /// The index of the last write of each key, by its hash, and all writes in log order.
    last: BTreeMap<u64, Index>,
    order: VecDeque<(Index, u64)>,
}

impl Scripts {
    pub fn new(secret: Secret) -> Scripts {
        Scripts { secret, rounds: Vec::new(), rounds_begun: 0, tracked: None }
    }

    /// True if writes must be passed to [`Scripts::awaited_by`] and [`Scripts::on_proposed`].
    #[inline]
    pub fn is_active(&self) -> bool {
        self.tracked.is_some()
    }

    /// Returns the round for which a write must wait, if any. `own` is the round whose effects the
    /// write has.
    #[cold]
    pub fn awaited_by(&mut self, command: &Command<'_>, own: Option<u64>) -> Option<Awaited> {
        let session = SessionId(command.call?.session);
        let follows = match &command.op {
            Op::Cache(CacheOp::Commands(it)) => it.after != 0,
            Op::Cache(CacheOp::Execute(it)) => it.after != 0,
            _ => false,
        };

        let secret = self.secret;
        let is_older = |round: &&mut Round| own.is_none_or(|own| round.number < own);
        let blocks = |round: &&mut Round| {
            (follows && round.delayed.contains(&session))
                || command.keys_written().any(|key| round.reserved.contains(&secret.hash(key)))
        };

        // A write that follows a delayed one may wait for a later round, but not for an earlier.
        let round = self.rounds.iter_mut().rev().filter(is_older).find(blocks)?;
        round.delayed.insert(session);
        Some(Awaited::Reservation(round.number))
    }

    /// Notes the keys of a write that was proposed at `index`.
    #[cold]
    pub fn on_proposed(&mut self, command: &Command<'_>, index: Index) {
        let Some(tracked) = &mut self.tracked else { return };
        for key in command.keys_written() {
            let hash = self.secret.hash(key);
            if tracked.last.insert(hash, index) != Some(index) {
                tracked.order.push_back((index, hash));
            }
        }
    }

    /// The next time at which a round may start or end without any input.
    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        let Some(tracked) = &self.tracked else { return Time::MAX };
        let of_round = |round: &Round| match &round.state {
            State::Forming(Some(index)) if *index <= replica.applied => Time::ZERO,
            State::Forming(Some(_)) => Time::MAX,
            State::Forming(None) => self.turn_at(round),
            State::Running { asked: Some(key), .. } if self.is_ready(round, key, replica) => {
                Time::ZERO
            }
            State::Running { since, .. } if !round.read_only.is_empty() => *since + SLOW_AFTER,
            State::Running { since, .. } => *since + RUNS_FOR_MAX,
        };
        self.rounds.iter().map(of_round).min().unwrap_or(tracked.until)
    }

    /// Answers the requests of the running rounds, when leadership is lost.
    pub fn depose(self, replica: &Replica, step: &mut Step<'_>, hint: Hint) {
        for round in self.rounds {
            round.cancel(replica, step, Code::Unavailable, hint);
        }
    }

    /// The time at which a forming round has its turn, unless it must wait for another to end.
    fn turn_at(&self, round: &Round) -> Time {
        let mut at = Time::ZERO;
        let mut running = 0;
        for older in self.rounds.iter().take_while(|it| it.number < round.number) {
            if !older.reserved.is_disjoint(&round.reserved) {
                return Time::MAX;
            }
            if let (State::Running { since, .. }, true) =
                (&older.state, older.principal == round.principal)
            {
                at = at.max(*since + SLOW_AFTER);
                running += 1;
            }
        }
        if running < RUNNING_MAX { at } else { Time::MAX }
    }

    /// The index after which a key has no write that was proposed so far.
    fn last_write_of(&self, hash: u64) -> Index {
        let tracked = self.tracked.as_ref().expect("a round exists");
        tracked.last.get(&hash).copied().unwrap_or(tracked.after)
    }

    /// True if the applied state has a key as `round` should see it.
    fn is_ready(&self, round: &Round, key: &[u8], replica: &Replica) -> bool {
        let hash = self.secret.hash(key);
        let mut older = self.rounds.iter().take_while(|it| it.number < round.number);
        self.last_write_of(hash) <= replica.applied && !older.any(|it| it.reserved.contains(&hash))
    }

    fn forget_applied(&mut self, now: Time, applied: Index) {
        let Some(tracked) = &mut self.tracked else { return };
        while let Some((index, hash)) = tracked.order.pop_front_if(|(index, _)| *index <= applied) {
            if tracked.last.get(&hash) == Some(&index) {
                tracked.last.remove(&hash);
            }
        }

        if !self.rounds.is_empty() {
            tracked.until = now + TRACKED_FOR;
        } else if tracked.until <= now {
            self.tracked = None;
        }
    }

    /// Builds the job of a round, with as many of its keys as are ready and fit.
    fn job(&self, round: &Round, requests: &[Staged], replica: &Replica, now: Time) -> Job {
        let machine = replica.state.machine();
        let at = replica.read_at(now).clock;
        let mut job = Job {
            principal: round.principal,
            rights: round.rights.clone(),
            now: machine.expiry_time(at).0,
            mark: machine.mark(),
            keys: Vec::new(),
            requests: Vec::with_capacity(requests.len()),
        };

        let mut copied = BTreeSet::new();
        let mut copied_bytes = 0;
        for staged in requests {
            let CacheScripts { call, steps, sources, .. } = request_of(staged);
            for key in keys_of(steps) {
                let is_wanted = copied_bytes < COPIED_BYTES_MAX && copied.insert(key);
                if is_wanted && self.is_ready(round, key, replica) {
                    let copy = machine.copy_for_script(key, at);
                    copied_bytes += copy.as_ref().map_or(0, |it| it.value.len());
                    job.keys.push((key.into(), copy));
                }
            }

            job.requests.push(Request {
                session: call.session,
                sequence: call.sequence,
                steps: steps.into(),
                sources: sources.into(),
            });
        }
        job
    }
}

impl Round {
    fn id(&self, replica: &Replica) -> RoundId {
        RoundId { group: replica.group, number: self.number }
    }

    /// Reserves a key, or notes it for the round's turn if the principal may not write it.
    fn reserve(&mut self, secret: Secret, key: &[u8]) {
        let hash = secret.hash(key);
        let may_write = self.rights.allows(Verb::CacheWrite, key);
        if !may_write {
            self.read_only.insert(hash);
        }
        if may_write || !matches!(self.state, State::Forming(None)) {
            self.reserved.insert(hash);
        }
    }

    /// Gives up the keys that the principal may not write. The writes that wait may then go on.
    fn give_up_read_only(&mut self) {
        for hash in core::mem::take(&mut self.read_only) {
            self.reserved.remove(&hash);
        }
        self.delayed.clear();
    }

    /// Refuses the requests of a running round, none of which has had an effect.
    fn cancel(&self, replica: &Replica, step: &mut Step<'_>, code: Code, hint: Hint) {
        let State::Running { requests, .. } = &self.state else { return };
        step.effects.scripts.push(ScriptOrder::Cancel(self.id(replica)));
        for staged in requests {
            step.responder().error(staged.proposal().caller, code, hint);
        }
    }
}

impl Leader {
    /// Adds a request to its principal's forming round.
    #[cold]
    pub(super) fn on_scripts(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        proposal: &Proposal<'_>,
        request: &CacheScripts<'_>,
    ) {
        let count = steps::each(request.steps).try_fold(0, |count, it| it.map(|_| count + 1));
        let bytes = request.steps.len() + request.sources.len();
        if !matches!(count, Ok(1..=STEPS_MAX)) || bytes > APPLY_BYTES_MAX {
            return step.responder().error(proposal.caller, Code::BadMessage, Hint::NONE);
        }

        let scripts = &mut self.scripts;
        scripts.tracked.get_or_insert_with(|| Tracked {
            after: replica.raft.last_index(),
            until: step.now + TRACKED_FOR,
            last: BTreeMap::new(),
            order: VecDeque::new(),
        });

        let principal = proposal.sender.principal;
        let rights = &step.shared.conns.tenant_of(proposal.caller.conn).rights;
        let takes_it = |it: &Round| {
            matches!(it.state, State::Forming(_))
                && it.principal == principal
                && it.rights == *rights
        };
        let at = scripts.rounds.iter().position(takes_it).unwrap_or_else(|| {
            scripts.rounds_begun += 1;
            scripts.rounds.push(Round {
                number: self.base.term.0 << u32::BITS | u64::from(scripts.rounds_begun),
                principal,
                rights: rights.clone(),
                reserved: BTreeSet::new(),
                read_only: BTreeSet::new(),
                delayed: BTreeSet::new(),
                state: State::Forming(None),
            });
            scripts.rounds.len() - 1
        });

        let round = &mut scripts.rounds[at];
        keys_of(request.steps).for_each(|key| round.reserve(scripts.secret, key));
        self.base.with(replica).hold_back(step, Awaited::Round(round.number), proposal);
    }

    /// Handles a message from the thread that runs a round.
    pub fn on_script_event(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        number: u64,
        event: ScriptEvent<'_>,
    ) {
        let scripts = &mut self.scripts;
        let Some(at) = scripts.rounds.iter().position(|it| it.number == number) else { return };
        let round = &mut scripts.rounds[at];
        let State::Running { asked, .. } = &mut round.state else { return };

        match event {
            ScriptEvent::Asks(key) => {
                *asked = Some(key.into());
                round.reserve(scripts.secret, key);
            }
            ScriptEvent::Ended(effects) => self.end_round(replica, step, at, effects),
        }
    }

    /// Starts the rounds that are due, supplies the keys that are ready, and gives up the rounds
    /// that have run for too long.
    #[cold]
    pub(super) fn advance_scripts(&mut self, replica: &mut Replica, step: &mut Step<'_>) {
        self.scripts.forget_applied(step.now, replica.applied);

        let mut at = 0;
        while let Some(round) = self.scripts.rounds.get(at) {
            let has_ended = match round.state {
                State::Forming(_) => self.start_round_if_due(replica, step, at),
                State::Running { since, .. } if step.now >= since + RUNS_FOR_MAX => {
                    round.cancel(replica, step, Code::Busy, Hint::retry(5));
                    true
                }
                State::Running { since, .. } => {
                    let is_slow = step.now >= since + SLOW_AFTER;
                    let gives_up = is_slow && !round.read_only.is_empty();
                    let number = round.number;
                    self.supply_key(replica, step, at);

                    if gives_up {
                        self.scripts.rounds[at].give_up_read_only();
                        self.release_reservation(replica, step, number);
                    }
                    false
                }
            };

            if has_ended {
                let number = self.scripts.rounds.remove(at).number;
                self.release_reservation(replica, step, number);
            } else {
                at += 1;
            }
        }
    }

    /// Returns true if the round is over, because all of its requests have left the stage.
    fn start_round_if_due(&mut self, replica: &Replica, step: &mut Step<'_>, at: usize) -> bool {
        let scripts = &mut self.scripts;
        let round = &scripts.rounds[at];
        let starts_after = match round.state {
            State::Forming(Some(index)) => index,
            _ if step.now < scripts.turn_at(round) => return false,
            // The index is fixed now, so that requests that join later cannot postpone the start.
            _ => {
                let used = round.reserved.iter().chain(&round.read_only);
                used.map(|hash| scripts.last_write_of(*hash)).max().unwrap_or(Index::ZERO)
            }
        };

        let round = &mut scripts.rounds[at];
        if matches!(round.state, State::Forming(None)) {
            round.reserved.extend(&round.read_only);
            round.state = State::Forming(Some(starts_after));
        }
        if replica.applied < starts_after {
            return false;
        }

        let requests = take_requests(&mut self.base.stage, step, round.number);
        if requests.is_empty() {
            return true;
        }

        let round = &scripts.rounds[at];
        let job = scripts.job(round, &requests, replica, step.now);
        step.effects.scripts.push(ScriptOrder::Run(round.id(replica), Box::new(job)));
        scripts.rounds[at].state = State::Running { since: step.now, requests, asked: None };
        false
    }

    /// Sends a round the key that it has asked for, if that is ready.
    fn supply_key(&mut self, replica: &Replica, step: &mut Step<'_>, at: usize) {
        let round = &self.scripts.rounds[at];
        let State::Running { asked: Some(key), .. } = &round.state else { return };
        if !self.scripts.is_ready(round, key, replica) {
            return;
        }

        let copy = replica.state.machine().copy_for_script(key, replica.read_at(step.now).clock);
        step.effects.scripts.push(ScriptOrder::Supply(round.id(replica), copy));
        if let State::Running { asked, .. } = &mut self.scripts.rounds[at].state {
            *asked = None;
        }
    }

    /// Submits the effects of each request of a round, and then the writes that waited for it.
    fn end_round(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        at: usize,
        effects: &[Effects],
    ) {
        let Round { number, state, .. } = self.scripts.rounds.remove(at);
        let State::Running { requests, .. } = state else { unreachable!("it has run") };
        assert_eq!(requests.len(), effects.len(), "each request has its effects");

        for (staged, effects) in requests.iter().zip(effects) {
            self.submit_effects(replica, step, number, staged, effects);
        }
        self.release_reservation(replica, step, number);
    }

    fn submit_effects(
        &mut self,
        replica: &mut Replica,
        step: &mut Step<'_>,
        round: u64,
        staged: &Staged,
        effects: &Effects,
    ) {
        let proposal = staged.proposal();
        let Proposal { caller, level, deadline, .. } = proposal;
        if step.now >= deadline {
            return step.responder().error(caller, Code::DeadlineExceeded, Hint::NONE);
        }

        let CacheScripts { call, epoch, is_retry, name, .. } = request_of(staged);
        let steps = &effects.steps[..];
        let mut body = Vec::with_capacity(steps.len() + name.len() + CacheCommands::FIXED);

        // Only the log can tell whether an earlier attempt has had effects, or stop a late one.
        if effects.needs_log || is_retry != 0 {
            CacheCommands { call, epoch, after: 0, round, name, steps }.encode(&mut body);
            let proposal = Proposal { kind: CacheCommands::KIND, body: &body, ..proposal };
            let command = Command::view(proposal.kind, &body).expect("it was just encoded");
            return self.on_effects(replica, step, &proposal, &command, round);
        }

        CacheQueries { epoch, name, steps }.encode(&mut body);
        let encoded = Encoded { kind: CacheQueries::KIND, body: &body };
        let query =
            Query { caller, principal: proposal.sender.principal, level, encoded, deadline };
        self.on_read(replica, step, &query, &encoded.read());
    }
}

/// Takes a round's requests from the stage, and refuses each that repeats an earlier one. Both
/// attempts would run, and later scripts would then see writes that are applied only once.
fn take_requests(stage: &mut Stage, step: &mut Step<'_>, round: u64) -> Vec<Staged> {
    let mut calls = BTreeSet::new();
    let mut requests = Vec::new();
    while let Some(staged) = stage.take(Awaited::Round(round)) {
        let Proposal { caller, call, .. } = staged.proposal();
        let is_new = calls.insert((call.session, call.sequence));
        if is_new {
            requests.push(staged);
        } else {
            step.responder().error(caller, Code::Busy, Hint::retry(5));
        }
    }
    requests
}

fn request_of(staged: &Staged) -> CacheScripts<'_> {
    CacheScripts::view(staged.proposal().body).expect("it was validated")
}

/// The keys that encoded steps name. That of a script or a message only selects the shard.
fn keys_of(encoded: &[u8]) -> impl Iterator<Item = &[u8]> {
    use steps::Action::{Publish, Script};
    let all = steps::each(encoded).map_while(Result::ok);
    all.filter(|it| !matches!(it.action, Script(_) | Publish { .. })).flat_map(|it| it.names())
}
