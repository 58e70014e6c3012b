//! Checks the locks that callers take through gateways.
//!
//! A *claim* is one acquire with all its retries. An *attempt* is one request for a claim at one
//! gateway. Each request carries its claim's number in the `note` field, so the checker can find
//! the claim's wait and grant in the *shadow*, its own copy of the shard's state machine.
//!
//! - Callers never hold a lock in conflicting modes at once, fencing tokens rise, and a grant lasts
//!   as long as promised.
//! - Retries count as one acquire, and one release ends the grant.
//! - A claim keeps its position in the wait queue while its caller polls. After the last attempt
//!   ends, the claim stays queued only for the time that the attempt asked for (`keep`).
//! - A grant that was never reported in a reply ends when the claim would have left the wait queue.
//! - If a caller without an idempotency key disconnects, a live gateway releases that caller's
//!   grant.

use crate::workload::coverage::Coverage;
use crate::workload::gateways::{PERMITS, lock_names};
use engine::machine::{Machine, Outcome, View};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::locks::{Party, read_parties};
use wire::message::{LockMode, LockShow, LockState};

/// The time limit for a dead gateway's lock waits to end. Time in which their shard has no leader
/// does not count.
const AFTER_DEATH: Duration = Duration::from_secs(3);
/// The time limit for a live gateway to cancel the wait or release the grant of a caller that has
/// disconnected. It restarts after each fault.
const AFTER_HANG_UP: Duration = Duration::from_secs(1);

/// The index of a *claim*: one lock acquire with all of its retries.
pub(crate) type ClaimId = usize;

pub(crate) struct LockChecker {
    locks: Vec<Lock>,
    claims: Vec<Claim>,
    /// The lock requests that a live gateway has yet to finish. Maps (gateway, number of the
    /// caller's request) to the request's claim, which is the acquire that it attempts or retries.
    unfinished: BTreeMap<(u32, u64), ClaimId>,
    holds: Vec<Hold>,
    /// For each shard, the total time for which it could commit nothing.
    unavailable: Vec<Duration>,
    /// The last time at which a shard was unavailable, an engine or gateway was paused, or a flood
    /// was running.
    disturbed_at: Time,
    /// For each shard, the last time at which its leader refused client writes because its WAL was
    /// full. A gateway cannot release or cancel anything then, although the shard still commits
    /// expirations.
    wal_full_at: BTreeMap<u32, Time>,
    /// The last time at which a shard resumed after a split. Resuming renews all of the shard's
    /// sessions, even those of a dead gateway. So a dead gateway's lock waits get another
    /// `AFTER_DEATH` from this time to end.
    resumed_at: Option<Time>,
    /// The extra time that deadlines allow for this run's slow disks, and for delayed or lost
    /// messages.
    grace: Duration,
}

/// A lock's state, as last read from the shadow state machine.
struct Lock {
    name: Vec<u8>,
    shard: u32,
    /// True if `grants` and `waits` reflect the last applied entry. The checker reads them from its
    /// own state machine with `LockShow`, which gives no answer while an expiry is due but not yet
    /// applied. This is then false, and the checks skip the lock.
    is_current: bool,
    /// The claims that hold the lock, by fencing token.
    grants: BTreeMap<u64, ClaimId>,
    /// The claims that wait for the lock, by ticket.
    waits: BTreeMap<u64, ClaimId>,
    /// Maps the fencing token of each past grant to the time at which it ended.
    ended: BTreeMap<u64, Time>,
    /// The fencing tokens that the lock's shard has returned in replies.
    announced: BTreeSet<u64>,
}

struct Claim {
    lock: usize,
    /// The attempts to acquire the lock, keyed by the number of the caller's exchange with the
    /// gateway.
    attempts: BTreeMap<u64, Attempt>,
    was_granted: bool,
    /// The time until which the claim is guaranteed to keep its position in the wait queue.
    keeps_place_until: Time,
}

/// One attempt to acquire a claim's lock, sent through one gateway.
#[derive(Debug)]
struct Attempt {
    keep: Duration,
    /// True if the gateway must release a grant that arrives after it has abandoned this attempt.
    is_undone: bool,
    state: State,
}

#[derive(Clone, Copy, Debug)]
enum State {
    Open,
    /// The gateway abandoned its call at this time, because the caller disconnected or the deadline
    /// passed.
    Dropped(Time),
    /// The call has ended, or must end by `at`. The deadline is extended by any time for which the
    /// shard is unavailable. To compute that, `unavailable` records the shard's total unavailable
    /// time at the moment when this state was set.
    Over {
        at: Time,
        unavailable: Duration,
    },
}

/// An interval during which a caller believed that it held a lock.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Hold {
    pub(crate) lock: usize,
    pub(crate) fence: u64,
    pub(crate) mode: LockMode,
    pub(crate) weight: u32,
    /// The time at which the caller began its first attempt to acquire the lock.
    pub(crate) asked: Time,
    pub(crate) from: Time,
    /// The end of the interval: the time until which the grant was guaranteed, or the time at which
    /// the caller gave it up.
    pub(crate) until: Time,
}

impl LockChecker {
    pub(crate) fn new(shards: u32, grace: Duration) -> LockChecker {
        let lock = |name: Vec<u8>| {
            let (shard, (grants, waits, ended, announced)) =
                (wire::name::shard(&name, shards), Default::default());
            Lock { name, shard, is_current: true, grants, waits, ended, announced }
        };
        LockChecker {
            locks: lock_names(shards).into_iter().map(lock).collect(),
            claims: Vec::new(),
            unfinished: BTreeMap::new(),
            holds: Vec::new(),
            unavailable: vec![Duration::ZERO; shards as usize],
            disturbed_at: Time(0),
            wal_full_at: BTreeMap::new(),
            resumed_at: None,
            grace,
        }
    }

    // ---- Reports from callers ----

    pub(crate) fn new_claim(&mut self, lock: usize) -> ClaimId {
        let attempts = BTreeMap::new();
        self.claims.push(Claim { lock, attempts, was_granted: false, keeps_place_until: Time(0) });
        self.claims.len() - 1
    }

    pub(crate) fn on_hold(&mut self, hold: Hold) {
        self.holds.push(hold);
    }

    /// Checks that a grant is gone after its release was confirmed.
    pub(crate) fn on_released(&self, lock: usize, fence: u64) -> Result<(), String> {
        let it = &self.locks[lock];
        let is_held = it.is_current && it.grants.contains_key(&fence);
        hold!(!is_held, "lock {lock} is still held under {fence} after its release");
        Ok(())
    }

    /// Records that a poll has timed out. The claim must keep its place in the lock's wait queue
    /// until `until`.
    pub(crate) fn on_polled(&mut self, now: Time, id: ClaimId, until: Time) -> Result<(), String> {
        let claim = &mut self.claims[id];
        let lock = &self.locks[claim.lock];
        if lock.is_current && !claim.was_granted && now < until {
            hold!(
                lock.waits.values().any(|it| *it == id),
                "claim {id} lost its place after a poll"
            );
            claim.keeps_place_until = until;
        }
        Ok(())
    }

    /// Stops checking that the acquire `id` keeps its position in the wait queue. Its caller has
    /// stopped polling, and may close the session in which the acquire waits.
    pub(crate) fn give_up_place(&mut self, id: ClaimId) {
        self.claims[id].keeps_place_until = Time(0);
    }

    /// Checks that a claim neither waits for its lock nor holds it after the claim's cancellation
    /// was confirmed.
    pub(crate) fn on_cancelled(&self, id: ClaimId) -> Result<(), String> {
        let lock = &self.locks[self.claims[id].lock];
        let mut parties = lock.waits.values().chain(lock.grants.values());
        let remains = lock.is_current && parties.any(|it| *it == id);
        hold!(!remains, "claim {id} waits or holds after it was cancelled");
        Ok(())
    }

    // ---- Reports from gateways ----

    pub(crate) fn on_attempt(
        &mut self,
        at: (u32, u64),
        id: ClaimId,
        keep_ms: u32,
        is_undone: bool,
    ) {
        let keep = Duration::from_millis(keep_ms.into());
        self.claims[id].attempts.insert(at.1, Attempt { keep, is_undone, state: State::Open });
        self.unfinished.insert(at, id);
    }

    /// Records that a gateway has abandoned its call for the request `at` (gateway, exchange
    /// number). Does nothing if that request is not an unfinished lock attempt.
    pub(crate) fn on_dropped(&mut self, now: Time, at: (u32, u64)) {
        if let Some(id) = self.unfinished.get(&at) {
            self.claims[*id].attempt(at.1).state = State::Dropped(now);
        }
    }

    /// True if the attempt `at` is unfinished, and its claim was granted the lock at some time.
    pub(crate) fn was_granted(&self, at: (u32, u64)) -> bool {
        self.unfinished.get(&at).is_some_and(|id| self.claims[*id].was_granted)
    }

    /// Ends an attempt, because the shard has answered its last lock request.
    pub(crate) fn on_answered(&mut self, now: Time, at: (u32, u64)) {
        self.end_attempt(now, at);
    }

    pub(crate) fn on_death(&mut self, now: Time, gateway: u32) {
        let attempts = self.unfinished.range((gateway, 0)..=(gateway, u64::MAX));
        for at in attempts.map(|(at, _)| *at).collect::<Vec<_>>() {
            self.end_attempt(now + AFTER_DEATH, at);
        }
    }

    fn end_attempt(&mut self, at: Time, attempt: (u32, u64)) {
        if let Some(id) = self.unfinished.remove(&attempt) {
            let claim = &mut self.claims[id];
            let unavailable = self.unavailable[self.locks[claim.lock].shard as usize];
            claim.attempt(attempt.1).state = State::Over { at, unavailable };
        }
    }

    // ---- The committed state ----

    /// Reassigns the locks that a split moves from `parent` to its child.
    pub(super) fn fork(&mut self, parent: u32, layout: wire::layout::Layout, cells: &mut Coverage) {
        self.unavailable.push(self.unavailable[parent as usize]);
        for lock in self.locks.iter_mut().filter(|it| it.shard != layout.shard(&it.name)) {
            lock.shard = layout.shard(&lock.name);
            if !lock.grants.is_empty() {
                cells.add("child inherits", "a gateway's grant");
            }
            if !lock.waits.is_empty() {
                cells.add("child inherits", "a gateway's wait");
            }
        }
    }

    pub(crate) fn on_wal_full(&mut self, now: Time, shard: u32) {
        self.wal_full_at.insert(shard, now);
    }

    pub(super) fn on_resumed(&mut self, now: Time) {
        self.resumed_at = Some(now);
    }

    /// Records in `announced` that a shard has returned a fencing token in a reply. The reply does
    /// not say which lock, if any, the token belongs to, so it is recorded for every lock of that
    /// shard.
    pub(super) fn on_outcome(&mut self, shard: u32, outcome: &Outcome) {
        let Outcome::Done { token } = outcome else { return };
        for lock in self.locks.iter_mut().filter(|lock| lock.shard == shard) {
            lock.announced.insert(*token);
        }
    }

    /// Updates the grants and waits of a shard's locks from the shadow state machine, after it has
    /// applied an entry. Fails if a retry was counted as a second acquire, or if a claim lost its
    /// queue position between polls.
    pub(super) fn on_state(
        &mut self,
        now: Time,
        shard: u32,
        machine: &Machine,
        cells: &mut Coverage,
    ) -> Result<(), String> {
        for lock in self.locks.iter_mut().filter(|lock| lock.shard == shard) {
            let mut body = Vec::new();
            LockShow { name: &lock.name }.encode(&mut body);
            lock.is_current = false;
            let View::Answer { body, .. } = machine.ask(LockShow::KIND, &body) else { continue };
            let state = LockState::decode(&body).map_err(|why| why.to_string())?;
            let [held, waiters] = [state.held, state.line]
                .map(|rows| read_parties(rows).expect("a machine wrote them"));
            if let Some(party) = held.iter().find(|party| party.acquires != 1) {
                return Err(format!(
                    "claim {} counts as {} acquires",
                    claim_of(party),
                    party.acquires
                ));
            }
            let numbered = |party: &Party<'_>| (party.number, claim_of(party));
            let (grants, waits): (BTreeMap<_, _>, BTreeMap<_, _>) =
                (held.iter().map(numbered).collect(), waiters.iter().map(numbered).collect());
            grants.values().for_each(|id| self.claims[*id].was_granted = true);
            let ended = lock.grants.keys().filter(|fence| !grants.contains_key(fence));
            if ended.clone().any(|fence| !lock.announced.contains(fence)) {
                cells.add("grant", "never claimed");
            }
            lock.ended.extend(ended.map(|fence| (*fence, now)));
            for (_, id) in lock.waits.iter().filter(|(ticket, _)| !waits.contains_key(ticket)) {
                let claim = &self.claims[*id];
                if !claim.was_granted {
                    hold!(
                        now >= claim.keeps_place_until,
                        "claim {id} lost its place between polls"
                    );
                    cells.add("wait", claim.ending(now));
                }
            }
            (lock.grants, lock.waits, lock.is_current) = (grants, waits, true);
        }
        Ok(())
    }

    /// Checks that no wait or abandoned grant has lasted too long. `unavailable` is each shard's
    /// total time without a working leader.
    pub(crate) fn check_overdue(
        &mut self,
        now: Time,
        unavailable: Vec<Duration>,
        is_disturbed: bool,
    ) -> Result<(), String> {
        self.unavailable = unavailable;
        if is_disturbed {
            self.disturbed_at = now;
        }
        for lock in self.locks.iter().filter(|lock| lock.is_current) {
            // After a lock request ends, the acquire may stay in the wait queue for the request's
            // `keep` time, so that the caller can poll again. Allow 20/19 of that time, because the
            // shard's clock may run 5 % slow.
            let is_overdue = |it: &Attempt| match it.state {
                State::Open => false,
                State::Dropped(at) => {
                    let at = self.wal_full_at.get(&lock.shard).map_or(at, |full| at.max(*full));
                    now > at.max(self.disturbed_at) + AFTER_HANG_UP + it.keep * 20 / 19 + self.grace
                }
                State::Over { at, unavailable } => {
                    let unavailable = self.unavailable[lock.shard as usize] - unavailable;
                    let at = self.resumed_at.map_or(at, |it| at.max(it + AFTER_DEATH));
                    now > at + unavailable + it.keep * 20 / 19 + self.grace
                }
            };
            for id in lock.waits.values() {
                let attempts = &self.claims[*id].attempts;
                let is_late = attempts.values().all(is_overdue);
                hold!(
                    !is_late,
                    "the wait of claim {id} outlasts its attempts at {now:?}: {attempts:?}"
                );
            }
            for (fence, id) in &lock.grants {
                let is_abandoned = !lock.announced.contains(fence)
                    && self.claims[*id].attempts.values().all(is_overdue);
                hold!(!is_abandoned, "claim {id} holds its lock at {now:?}, and was never told");
                let is_owed = |it: &&Attempt| it.is_undone && matches!(it.state, State::Dropped(_));
                let is_late = self.claims[*id].attempts.values().filter(is_owed).any(is_overdue);
                hold!(
                    !is_late,
                    "the grant of claim {id} is kept at {now:?}, although its caller hung up"
                );
            }
        }
        Ok(())
    }

    /// Checks the intervals in which callers believed that they held a lock: no grant ended early,
    /// fencing tokens increased, and concurrent holders were compatible. Called after every grant
    /// has ended.
    pub(super) fn check_history(&self) -> Result<(), String> {
        for hold in &self.holds {
            let ended = self.locks[hold.lock].ended.get(&hold.fence);
            hold!(
                ended.is_none_or(|at| *at >= hold.until),
                "a grant ended early, at {ended:?}: {hold:?}"
            );
            let others = || self.holds.iter().filter(|other| other.lock == hold.lock);
            if let Some(earlier) =
                others().find(|it| it.from < hold.asked && it.fence >= hold.fence)
            {
                return Err(format!("fencing tokens do not rise: {earlier:?}, then {hold:?}"));
            }
            let holders: Vec<_> =
                others().filter(|it| (it.from..it.until).contains(&hold.from)).collect();
            let fences: BTreeSet<_> = holders.iter().map(|it| it.fence).collect();
            let is_shared = holders.iter().all(|it| it.mode != LockMode::Exclusive);
            let permits: u32 = holders.iter().map(|it| it.weight).sum();
            let is_valid = fences.len() == holders.len() && permits <= PERMITS;
            hold!(
                is_valid && (is_shared || holders.len() == 1),
                "conflicting holders: {holders:?}"
            );
        }
        Ok(())
    }
}

impl Claim {
    fn attempt(&mut self, exchange: u64) -> &mut Attempt {
        self.attempts.get_mut(&exchange).expect("an unfinished attempt has begun")
    }

    /// The reason why the claim's wait has just ended without a grant, for the coverage table.
    fn ending(&self, now: Time) -> &'static str {
        let last = self.attempts.values().next_back().expect("a wait has an attempt");
        match last.state {
            State::Open => "refused",
            _ if !last.keep.is_zero() => "no longer polled",
            State::Over { at, .. } if at > now => "ended with its gateway",
            State::Dropped(_) | State::Over { .. } => "given up",
        }
    }
}

fn claim_of(party: &Party<'_>) -> ClaimId {
    let note = str::from_utf8(party.note).ok();
    note.and_then(|note| note.parse().ok()).expect("each note is a claim's number")
}
