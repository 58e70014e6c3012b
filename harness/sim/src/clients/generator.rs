//! Chooses a client's next call: every kind of request with every option, both valid and invalid.

use super::driver::{Client, Held, Open, SESSION};
use super::handoff::Offers;
use super::lock_sets::acquires_set;
use crate::workload::calls::{
    Action, COUNTERS, Claim, Expect, FILL_LOCKS, KEYS, LOCKS, PAIRS, PERMITS_MAX, POLICY_KEYS,
    QUEUES, Second, Seen, Transaction, queue_name,
};
use engine::time::Time;
use std::collections::VecDeque;
use wire::message::HistoryReport;

/// The number of old deliveries, fencing tokens and versions that a client remembers, to use them
/// again.
const REMEMBERED: usize = 4;
/// The usual visibility timeout, in milliseconds. Some pops use a shorter one.
const VISIBILITY_MS: u32 = 1_200;
/// A transaction that holds a lock requests another lock in 1 of this many calls.
const ACQUIRES_MORE_ONE_IN: u32 = 8;
/// The timeout, in milliseconds, with which a transaction that holds a lock in one shard waits for
/// a lock in another shard. It is long, so that timeouts do not hide a deadlock that the cluster
/// fails to detect: the deadlock still exists after fault injection has ended.
const CROSS_SHARD_WAIT_MS: u32 = 12_000;
/// 1 lock conversion in this many may target a semaphore. The server must refuse such a conversion.
const CONVERTS_PERMITS_ONE_IN: u32 = 10;
/// On average, one call in this many is a write guarded by a lock.
const GUARDED_PUTS_ONE_IN: u32 = 20;
/// On average, one call in this many writes or deletes a key that another client may be filling.
const OVERTAKES_ONE_IN: u32 = 25;
/// On average, one call in this many watches a held lock. A client opens at most one such watch at
/// a time.
const WATCHES_ONE_IN: u32 = 8;
/// On average, one call in this many force-releases a lock.
const FORCE_RELEASES_ONE_IN: u32 = 60;
/// On average, one call in this many resumes a lock that another client has offered to hand over.
const RESUMES_ONE_IN: u32 = 25;
/// On average, one call in this many closes the session.
const CLOSES_ONE_IN: u32 = 250;

/// Values from earlier replies, which a client reuses even when they are stale.
#[derive(Default)]
pub(crate) struct Memory {
    /// The last observed versions of each key, newest last.
    pub(crate) versions: [VecDeque<u64>; POLICY_KEYS.end as usize],
    /// For each pair of keys that batches write, the last observed versions of the second key.
    pair_versions: [VecDeque<u64>; PAIRS as usize],
    fences: VecDeque<(u8, u64)>,
    deliveries: VecDeque<(u8, u64, u32)>,
    /// The client's previous session.
    pub(crate) old_session: Option<[u8; 16]>,
    /// True if the client may hold a lock without knowing it, and must therefore close its session.
    pub(crate) must_close: bool,
}

impl Memory {
    /// Remembers the fencing token of a lock that was fully released.
    pub(crate) fn on_released(&mut self, lock: u8, fence: u64) {
        if !self.must_close {
            remember(&mut self.fences, (lock, fence));
        }
    }

    pub(crate) fn on_answer(&mut self, action: &Action, seen: Seen) {
        match (action, seen) {
            (
                Action::Put { key, .. } | Action::Touch { key, .. },
                Seen::Done { token: version, .. },
            )
            | (Action::Get { key } | Action::Fill { key, .. }, Seen::Value { version, .. }) => {
                let versions = &mut self.versions[*key as usize];
                if versions.back().is_none_or(|newest| *newest < version) {
                    remember(versions, version);
                }
            }
            (Action::GetPaired { pair, second: true }, Seen::Value { version, .. }) => {
                remember(&mut self.pair_versions[*pair as usize], version);
            }
            (Action::Pop { queue, .. }, Seen::Message { id, delivery, .. }) => {
                remember(&mut self.deliveries, (*queue, id, delivery));
            }
            _ => {}
        }
    }
}

fn remember<T>(things: &mut VecDeque<T>, thing: T) {
    if things.len() == REMEMBERED {
        things.pop_front();
    }
    things.push_back(thing);
}

impl Action {
    /// An unconditional put without a TTL.
    pub(crate) fn put(key: u8, value: u64) -> Action {
        Action::Put { key, value, ttl_ms: 0, expect: Expect::Any }
    }
}

impl Client {
    /// Chooses the next call. Returns `None` if the client should close its session instead.
    pub(crate) fn choose(
        &mut self,
        now: Time,
        values: &mut u64,
        offers: &mut Offers,
    ) -> Option<Action> {
        if std::mem::take(&mut self.memory.must_close) || self.rng.u32(..CLOSES_ONE_IN) == 0 {
            return None;
        }
        if let Some(list) = self.choose_list(values) {
            return Some(list);
        }
        if self.load.rare_waits
            && let Some(rare_wait) = self.rare_wait(now)
        {
            return Some(rare_wait);
        }
        let one_in = if self.load.lock_heavy { 2 } else { ACQUIRES_MORE_ONE_IN };
        if self.rng.u32(..one_in) == 0
            && let Some(more) = self.acquire_more()
        {
            return Some(more);
        }
        if let Some(page) = self.next_page(false) {
            return Some(page);
        }
        if self.load.lock_heavy && self.rng.bool() {
            return Some(self.acquire_in_transaction(now));
        }
        *values += 1;
        let (value, key) = (*values, self.rng.u8(..KEYS));
        if let Some(wanted) = self.choose_cache_call(now, key, value) {
            return Some(wanted);
        }
        if self.rng.u32(..GUARDED_PUTS_ONE_IN) == 0
            && let Some((lock, fence)) = self.pick_grant()
        {
            return Some(Action::GuardedPut { lock, fence, value });
        }
        if self.rng.u32(..OVERTAKES_ONE_IN) == 0 {
            let lock = FILL_LOCKS[self.rng.usize(..FILL_LOCKS.len())];
            return Some(Action::Overtake { lock, value: self.rng.bool().then_some(value) });
        }
        if self.rng.u32(..WATCHES_ONE_IN) == 0
            && let Some(watch) = self.watch()
        {
            return Some(watch);
        }
        if self.rng.u32(..FORCE_RELEASES_ONE_IN) == 0 {
            return Some(self.force_release(value));
        }
        if self.rng.u32(..RESUMES_ONE_IN) == 0
            && let Some(resume) = self.resume(now, offers)
        {
            return Some(resume);
        }
        Some(self.choose_common(now, key, value, offers))
    }

    /// Chooses one of the basic calls, which clients make regardless of the seed.
    fn choose_common(&mut self, now: Time, key: u8, value: u64, offers: &mut Offers) -> Action {
        let (lock, queue) = (self.rng.u8(..LOCKS), self.rng.u8(..QUEUES));
        match self.rng.u32(..100) {
            0..25 => self.put(key, value),
            25..37 => self.read_key(now, key),
            37..40 => Action::Show { lock },
            40 => self.next_page(true).unwrap_or(Action::Show { lock }),
            41..43 => {
                let report = HistoryReport::ALL[self.rng.usize(..HistoryReport::ALL.len())];
                Action::History { lock, report }
            }
            43..45 => Action::GetGuarded { lock },
            45..47 => Action::Value { lock },
            47..54 => Action::Delete { key, expect: self.expect(key, false) },
            54..71 => self.acquire(now, lock),
            71..75 => self.stale_call(offers),
            call if call < 75 + self.load.push_percent => {
                Action::Push { queue, value, priority: self.rng.u8(..3) }
            }
            _ => {
                let most = if self.rng.u32(..6) == 0 { 5_000 } else { 900 };
                let (wait_ms, visibility_ms) = (self.zero_or(50..most), self.visibility_ms());
                Action::Pop { queue, wait_ms, visibility_ms }
            }
        }
    }

    /// May choose one of the optional cache calls that this run's workload enables: for policies,
    /// near caches or watches.
    fn choose_cache_call(&mut self, now: Time, key: u8, value: u64) -> Option<Action> {
        let wanted = self
            .choose_policy_call(now, value)
            .or_else(|| self.choose_near_cache_call(now, key, value));
        wanted.or_else(|| self.load.watches.then(|| self.touch_or_count(key, value))?)
    }

    /// Draws 0 half of the time, and otherwise a duration from the range.
    pub(crate) fn zero_or(&mut self, millis: std::ops::Range<u32>) -> u32 {
        if self.rng.bool() { 0 } else { self.rng.u32(millis) }
    }

    fn visibility_ms(&mut self) -> u32 {
        if self.rng.u32(..3) > 0 { VISIBILITY_MS } else { self.rng.u32(80..600) }
    }

    pub(crate) fn put(&mut self, key: u8, value: u64) -> Action {
        let (ttl_ms, expect) = (self.zero_or(60..1_200), self.expect(key, true));
        Action::Put { key, value, ttl_ms, expect }
    }

    pub(crate) fn expect(&mut self, key: u8, may_be_absent: bool) -> Expect {
        let versions = self.memory.versions[key as usize].clone();
        self.expect_of(&versions, may_be_absent)
    }

    fn expect_of(&mut self, versions: &VecDeque<u64>, may_be_absent: bool) -> Expect {
        match self.rng.u32(..10) {
            0..5 => Expect::Any,
            5..7 if may_be_absent => Expect::Absent,
            7 => versions.front().map_or(Expect::Any, |version| Expect::Version(*version)),
            _ => versions.back().map_or(Expect::Any, |version| Expect::Version(*version)),
        }
    }

    /// Builds a further request for a transaction that already holds a lock. The request acquires
    /// another lock (in any shard), reacquires the same lock, or converts a lock's mode.
    fn acquire_more(&mut self) -> Option<Action> {
        if self.rng.u32(..3) == 0 {
            return self.convert();
        }
        let again = self.rng.u8(..3) == 0;
        let held = self.holding.iter().find(|held| held.by > 0 && (!again || held.converts))?;
        let by = *self.transactions.iter().find(|transaction| transaction.id == held.by)?;
        let (held, elsewhere) = (held.lock, self.rng.u32(..3) > 0);
        let (lock, wait_ms) = match again {
            true => (held, 1_500),
            // Pick either of the other shard's two locks, so that the transaction may end up
            // waiting for both.
            false if elsewhere => (held ^ self.rng.u8(2..4), CROSS_SHARD_WAIT_MS),
            false => (held ^ 1, 1_500),
        };
        let claim = Claim { exclusive: !again, ..Claim::default() };
        Some(Action::Acquire { lock, by, wait_ms, claim })
    }

    /// Chooses a call that leads to an otherwise rare kind of wait: a second wait for the same
    /// lock, an upgrade of a shared lock, or an acquire that limits the number of waiters ahead of
    /// it.
    fn rare_wait(&mut self, now: Time) -> Option<Action> {
        let (shared, lock) = (Claim::default(), self.rng.u8(..LOCKS));
        let long = self.open.iter().find_map(|open| match open.action {
            Action::Acquire { lock, by, wait_ms: CROSS_SHARD_WAIT_MS, .. } => Some((lock, by)),
            _ => None,
        });
        match (self.rng.u32(..8), long) {
            (0..6, Some((lock, by))) => {
                Some(Action::Acquire { lock, by, wait_ms: 40, claim: Claim::EXCLUSIVE })
            }
            (0..6, None) if self.holding.iter().any(|held| held.by > 0) => self.acquire_more(),
            (0..6, None) => Some(Action::Acquire {
                lock,
                by: self.some_transaction(now),
                wait_ms: 200,
                claim: shared,
            }),
            (6, _) => {
                let claim = Claim { ahead_max: Some(self.rng.u32(..2)), ..shared };
                Some(Action::Acquire { lock, by: self.some_transaction(now), wait_ms: 200, claim })
            }
            _ => None,
        }
    }

    /// Sometimes chooses one of the cache calls that are made only with `Load::watches`: a touch,
    /// an increment, an append, a listing, a batch, or a read of a batch's key.
    fn touch_or_count(&mut self, key: u8, value: u64) -> Option<Action> {
        let ttl_ms = self.zero_or(60..1_200);
        match self.rng.u32(..12) {
            0 => Some(Action::Touch { key, ttl_ms }),
            1 => {
                let (count, small) = (self.rng.u8(..COUNTERS), self.rng.u32(..9));
                let by = match self.rng.u32(..4) {
                    0 => i64::MAX - i64::from(small),
                    1 => i64::MIN + i64::from(small),
                    _ => i64::from(small) - 4,
                };
                Some(Action::Count { count, by, ttl_ms })
            }
            2 => self.next_page(true),
            3..5 => Some(self.write_together(value)),
            5..7 => Some(Action::GetPaired {
                pair: self.rng.u8(..PAIRS),
                second: self.rng.u32(..3) > 0,
            }),
            7 => Some(Action::Append { count: self.rng.u8(..COUNTERS) }),
            _ => None,
        }
    }

    /// Builds an atomic batch on a pair of keys. It writes the first key, and writes, deletes or
    /// checks the second key.
    fn write_together(&mut self, value: u64) -> Action {
        let pair = self.rng.u8(..PAIRS);
        let second = [Second::Written, Second::Deleted, Second::Checked][self.rng.usize(..3)];
        let versions = self.memory.pair_versions[pair as usize].clone();
        let expect = self.expect_of(&versions, second != Second::Deleted);
        Action::Batch { pair, value, second, expect }
    }

    /// Picks a current or an old grant, so that a write guarded by it may succeed or fail.
    fn pick_grant(&mut self) -> Option<(u8, u64)> {
        let held = self.holding.iter().map(|held| (held.lock, held.fence));
        let all: Vec<_> = held.chain(self.memory.fences.iter().copied()).collect();
        self.rng.choice(all)
    }

    /// Builds a request to watch a held lock. Some watches report waiters, and others only the loss
    /// of the lock.
    fn watch(&mut self) -> Option<Action> {
        if self.open.iter().any(|open| matches!(open.action, Action::Watch { .. })) {
            return None;
        }
        let held: Vec<_> = self.holding.iter().map(|held| (held.lock, held.fence)).collect();
        let held = if self.rng.u32(..6) == 0 { self.pick_grant() } else { self.rng.choice(held) };
        let (lock, fence) = held?;
        let session = self.core.session_id(SESSION);
        let waiters_min = [1, 1, 2, u32::MAX][self.rng.usize(..4)];
        let wait_ms = if self.rng.u32(..8) == 0 { 0 } else { self.rng.u32(50..3_000) };
        Some(Action::Watch { lock, fence, session, waiters_min, wait_ms })
    }

    /// Builds a force-release request. It targets either a random lock's oldest grant, or a grant
    /// that this client has received.
    fn force_release(&mut self, reason: u64) -> Action {
        match self.pick_grant().filter(|_| self.rng.u32(..4) == 0) {
            Some((lock, fence)) => Action::ForceRelease { lock, fence, reason },
            None => Action::ForceRelease { lock: self.rng.u8(..LOCKS), fence: 0, reason },
        }
    }

    /// Builds an upgrade or a downgrade of a lock that a transaction holds.
    fn convert(&mut self) -> Option<Action> {
        let permits = self.rng.u32(..CONVERTS_PERMITS_ONE_IN) == 0;
        // Skip transactions that acquired all their locks together, as a `LockSet`. `check_cycle`
        // fails the run if such transactions deadlock with each other, and two of them would
        // deadlock if both upgraded the same shared lock.
        let owns = |held: &&Held| held.by > 0 && !acquires_set(held.by);
        let may =
            self.holding.iter().filter(owns).filter(|held| !held.converts && !held.is_offered);
        let may = may.filter(|held| permits || held.weight == 0);
        let may: Vec<_> = may.map(|held| (held.lock, held.fence, held.exclusive)).collect();
        let at = self.rng.choice(may);
        let (lock, fence, exclusive) = at?;
        let wait_ms = self.zero_or(50..1_500);
        Some(Action::Convert { lock, fence, exclusive: !exclusive, wait_ms })
    }

    /// Chooses the owner of an acquire: the session itself, a current transaction, or a new one.
    fn transaction(&mut self, now: Time) -> Transaction {
        let Some(at) = self.rng.u32(..5).checked_sub(2) else { return Transaction::default() };
        let at = at as usize % self.transactions.len();
        let Transaction { id, .. } = self.transactions[at];
        let asks = |open: &Open| matches!(open.action, Action::Acquire { by, .. } if by.id == id);
        if id == 0 || !(self.holding.iter().any(|h| h.by == id) || self.open.iter().any(asks)) {
            self.transactions_begun += 1;
            let begun_ms = 1 + now.0 / 1_000_000;
            self.transactions[at] = Transaction { id: self.transactions_begun, begun_ms };
        }
        self.transactions[at]
    }

    /// Chooses a transaction to own an acquire. Unlike `transaction`, it never chooses the session
    /// itself.
    pub(crate) fn some_transaction(&mut self, now: Time) -> Transaction {
        loop {
            let by = self.transaction(now);
            if by.id > 0 {
                return by;
            }
        }
    }

    /// Builds an acquire of a random lock, owned by a transaction and without a lease.
    fn acquire_in_transaction(&mut self, now: Time) -> Action {
        let (lock, exclusive) = (self.rng.u8(..LOCKS), self.rng.u32(..4) > 0);
        let by = self.some_transaction(now);
        Action::Acquire { lock, by, wait_ms: 1_500, claim: Claim { exclusive, ..Claim::default() } }
    }

    fn acquire(&mut self, now: Time, lock: u8) -> Action {
        if self.rng.u32(..5) == 0
            && let Some(convert) = self.convert()
        {
            return convert;
        }
        let by = self.transaction(now);
        let wait_ms = match self.rng.u32(..12) {
            0..4 => 0,
            // These waits are longer than a session's TTL, so some sessions expire while waiting.
            4..6 => self.rng.u32(1_500..8_000),
            _ => self.rng.u32(50..1_500),
        };
        Action::Acquire { lock, by, wait_ms, claim: self.claim(by) }
    }

    /// Draws the options of an acquire. Only transactions use permits or a minimum hold time.
    fn claim(&mut self, by: Transaction) -> Claim {
        let (lease_ms, exclusive) = (self.zero_or(60..1_200), self.rng.u32(..5) > 1);
        let claim = Claim { exclusive, lease_ms, ..Claim::default() };
        match self.rng.u32(..6) {
            0 | 1 if by.id > 0 => {
                let weight = self.rng.u32(1..=2);
                let permits = self.rng.u32(1..=PERMITS_MAX);
                Claim { exclusive: false, weight, permits, ..claim }
            }
            2 if by.id > 0 && exclusive => Claim { hold_min_ms: self.rng.u32(50..600), ..claim },
            _ => claim,
        }
    }

    /// Builds a call with an old fencing token, delivery or session, or with another client's
    /// delivery.
    fn stale_call(&mut self, offers: &mut Offers) -> Action {
        let one = self.rng.u32(..8);
        if one < 2
            && let Some((lock, fence)) = self.rng.choice(self.memory.fences.iter().copied())
        {
            // Try to release with a stale fencing token. The lock may be held under a newer token
            // by now.
            return Action::Release { lock, fence, leaves: self.rng.bool() };
        }
        let receipt = match one {
            2..5 if !offers.deliveries.is_empty() => {
                let at = self.rng.usize(..offers.deliveries.len());
                Some(offers.deliveries.swap_remove(at))
            }
            2..7 => self.rng.choice(self.memory.deliveries.iter().copied()),
            _ => None,
        };
        if let Some((queue, id, delivery)) = receipt {
            let delay_ms = self.zero_or(50..700);
            // Sometimes name the wrong queue. Ids repeat across shards, so in another shard the
            // receipt could match a delivery that no caller has seen. An impossible delivery number
            // prevents that.
            let shard_of = |queue| self.core.layout().shard(&queue_name(queue));
            let issuer = shard_of(queue);
            let queue = if id % 4 == 0 { (queue + 1) % QUEUES } else { queue };
            let delivery = if shard_of(queue) == issuer { delivery } else { delivery + 10_000 };
            return match self.rng.u32(..3) {
                0 => Action::Nack { queue, id, delivery, delay_ms },
                _ => Action::Ack { queue, id, delivery },
            };
        }
        match self.memory.old_session {
            Some(session) => {
                let shard = self.rng.u32(..self.core.layout().count());
                Action::Reopen { shard, session }
            }
            None => Action::Get { key: self.rng.u8(..KEYS) },
        }
    }
}
