//! Chooses a client's next call: every kind of request with every option, both valid and invalid.

use super::driver::{Client, Held, Open, SESSION};
use super::handoff::Lent;
use super::lock_sets::is_gathering;
use crate::workload::calls::{
    COUNTS, Claim, Did, Expect, KEYS, LOCKS, PAIRS, PERMITS_MAX, QUEUES, RULED, Saw, Second,
    Transaction,
};
use engine::time::Time;
use std::collections::VecDeque;
use wire::message::HistoryReport;

/// Deliveries and fences of before that a client may name again.
const REMEMBERED: usize = 4;
/// The longest that a message is hidden, if not for a short time, in milliseconds.
const VISIBILITY_MS: u32 = 1_200;
/// A transaction that holds something asks for more, one time in so many that its client wants something.
const INSISTS_ONE_IN: u32 = 8;
/// How long it waits for a lock of another shard, in milliseconds: a circle that nobody breaks is still there when all
/// is calm.
const ELSEWHERE_MS: u32 = 12_000;
/// Permits are converted, which is refused, one time in so many that something is.
const CONVERTS_PERMITS_ONE_IN: u32 = 10;
/// A client writes as the holder of a lock, one time in so many.
const MARKS_ONE_IN: u32 = 20;
/// A client that holds a lock, and waits for nothing to be told, does so, one time in so many.
const WATCHES_ONE_IN: u32 = 8;
/// A client takes a lock away from whoever holds it, one time in so many.
const TAKES_ONE_IN: u32 = 60;
/// A client goes on with a lock that somebody left, one time in so many.
const RESUMES_ONE_IN: u32 = 25;
/// A client ends its session, one time in so many.
const CLOSES_ONE_IN: u32 = 250;

/// What a client was told, and may use again when it is of no use any more.
#[derive(Default)]
pub(crate) struct Memory {
    /// The versions that a line was last seen to have, the newest last.
    pub(crate) versions: [VecDeque<u64>; RULED.end as usize],
    /// The same of the second line of a pair.
    halves: [VecDeque<u64>; PAIRS as usize],
    fences: VecDeque<(u8, u64)>,
    deliveries: VecDeque<(u8, u64, u32)>,
    /// A session that it does not use any more.
    pub(crate) before: Option<[u8; 16]>,
    /// It may hold something that it does not know of: it ends its session.
    pub(crate) doubts: bool,
}

impl Memory {
    /// A lock was given back for good.
    pub(crate) fn on_given_back(&mut self, lock: u8, fence: u64) {
        if !self.doubts {
            remember(&mut self.fences, (lock, fence));
        }
    }

    pub(crate) fn on_answer(&mut self, did: &Did, saw: Saw) {
        match (did, saw) {
            (Did::Put { key, .. } | Did::Touch { key, .. }, Saw::Done { token: version, .. })
            | (Did::Get { key } | Did::Fill { key, .. }, Saw::Line { version, .. }) => {
                let versions = &mut self.versions[*key as usize];
                if versions.back().is_none_or(|newest| *newest < version) {
                    remember(versions, version);
                }
            }
            (Did::Half { pair, second: true }, Saw::Line { version, .. }) => {
                remember(&mut self.halves[*pair as usize], version);
            }
            (Did::Pop { queue, .. }, Saw::Message { id, delivery, .. }) => {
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

impl Did {
    /// Writes a line, whatever it was, until it is written again.
    pub(crate) fn put(key: u8, value: u64) -> Did {
        Did::Put { key, value, ttl_ms: 0, expect: Expect::Any }
    }
}

impl Client {
    /// What to do next; nothing: its session ends.
    pub(crate) fn choose(&mut self, now: Time, values: &mut u64, lent: &mut Lent) -> Option<Did> {
        if std::mem::take(&mut self.memory.doubts) || self.chance.u32(..CLOSES_ONE_IN) == 0 {
            return None;
        }
        if let Some(list) = self.want_list(values) {
            return Some(list);
        }
        if self.load.knots
            && let Some(knot) = self.knot(now)
        {
            return Some(knot);
        }
        let one_in = if self.load.tangles { 2 } else { INSISTS_ONE_IN };
        if self.chance.u32(..one_in) == 0
            && let Some(insists) = self.insist()
        {
            return Some(insists);
        }
        if let Some(page) = self.read_on(false) {
            return Some(page);
        }
        if self.load.tangles && self.chance.bool() {
            return Some(self.take_part(now));
        }
        *values += 1;
        let (value, key) = (*values, self.chance.u8(..KEYS));
        if let Some(wanted) = self.want_of_lines(now, key, value) {
            return Some(wanted);
        }
        if self.chance.u32(..MARKS_ONE_IN) == 0
            && let Some((lock, fence)) = self.guard()
        {
            return Some(Did::Mark { lock, fence, value });
        }
        if self.chance.u32(..WATCHES_ONE_IN) == 0
            && let Some(watch) = self.watch()
        {
            return Some(watch);
        }
        if self.chance.u32(..TAKES_ONE_IN) == 0 {
            return Some(self.take(value));
        }
        if self.chance.u32(..RESUMES_ONE_IN) == 0
            && let Some(resume) = self.resume(now, lent)
        {
            return Some(resume);
        }
        Some(self.choose_common(now, (key, value), lent))
    }

    /// One of the calls that clients make in every seed.
    fn choose_common(&mut self, now: Time, (key, value): (u8, u64), lent: &mut Lent) -> Did {
        let (lock, queue) = (self.chance.u8(..LOCKS), self.chance.u8(..QUEUES));
        match self.chance.u32(..100) {
            0..25 => self.put(key, value),
            25..37 => self.read_line(now, key),
            37..40 => Did::Show { lock },
            40 => self.read_on(true).unwrap_or(Did::Show { lock }),
            41..43 => {
                let told = HistoryReport::ALL[self.chance.usize(..HistoryReport::ALL.len())];
                Did::Journal { lock, told }
            }
            43..45 => Did::Marked { lock },
            45..47 => Did::Value { lock },
            47..54 => Did::Delete { key, expect: self.expect(key, false) },
            54..71 => self.acquire(now, lock),
            71..75 => self.again(lent),
            call if call < 75 + self.load.push_percent => {
                Did::Push { queue, value, priority: self.chance.u8(..3) }
            }
            _ => {
                let most = if self.chance.u32(..6) == 0 { 5_000 } else { 900 };
                let (wait_ms, visibility_ms) = (self.upto(50..most), self.visibility_ms());
                Did::Pop { queue, wait_ms, visibility_ms }
            }
        }
    }

    /// What it does with lines beside what all clients do, by the seed's load.
    fn want_of_lines(&mut self, now: Time, key: u8, value: u64) -> Option<Did> {
        let wanted = self.want_ruled(now, value).or_else(|| self.want_copy(now, key, value));
        wanted.or_else(|| self.load.watches.then(|| self.touch_or_count(key, value))?)
    }

    /// A time, or none.
    pub(crate) fn upto(&mut self, millis: std::ops::Range<u32>) -> u32 {
        if self.chance.bool() { 0 } else { self.chance.u32(millis) }
    }

    fn visibility_ms(&mut self) -> u32 {
        if self.chance.u32(..3) > 0 { VISIBILITY_MS } else { self.chance.u32(80..600) }
    }

    pub(crate) fn put(&mut self, key: u8, value: u64) -> Did {
        let (ttl_ms, expect) = (self.upto(60..1_200), self.expect(key, true));
        Did::Put { key, value, ttl_ms, expect }
    }

    pub(crate) fn expect(&mut self, key: u8, may_be_absent: bool) -> Expect {
        let versions = self.memory.versions[key as usize].clone();
        self.expect_of(&versions, may_be_absent)
    }

    fn expect_of(&mut self, versions: &VecDeque<u64>, may_be_absent: bool) -> Expect {
        match self.chance.u32(..10) {
            0..5 => Expect::Any,
            5..7 if may_be_absent => Expect::Absent,
            7 => versions.front().map_or(Expect::Any, |version| Expect::Version(*version)),
            _ => versions.back().map_or(Expect::Any, |version| Expect::Version(*version)),
        }
    }

    /// A transaction that holds something wants more, and waits for it: the lock beside it, one of another shard, the same
    /// once more, or to have it alone.
    fn insist(&mut self) -> Option<Did> {
        if self.chance.u32(..3) == 0 {
            return self.convert();
        }
        let again = self.chance.u8(..3) == 0;
        let held = self.holding.iter().find(|held| held.by > 0 && (!again || held.converts))?;
        let by = *self.transactions.iter().find(|transaction| transaction.id == held.by)?;
        let (held, elsewhere) = (held.lock, self.chance.u32(..3) > 0);
        let (lock, wait_ms) = match again {
            true => (held, 1_500),
            // Either of the two that live there: it may wait for both.
            false if elsewhere => (held ^ self.chance.u8(2..4), ELSEWHERE_MS),
            false => (held ^ 1, 1_500),
        };
        let claim = Claim { exclusive: !again, ..Claim::default() };
        Some(Did::Acquire { lock, by, wait_ms, claim })
    }

    /// A transaction waits in a way that is rare: twice for one lock, to have alone what others share, or only behind a few.
    fn knot(&mut self, now: Time) -> Option<Did> {
        let (shared, lock) = (Claim::default(), self.chance.u8(..LOCKS));
        let long = self.open.iter().find_map(|open| match open.did {
            Did::Acquire { lock, by, wait_ms: ELSEWHERE_MS, .. } => Some((lock, by)),
            _ => None,
        });
        match (self.chance.u32(..8), long) {
            (0..6, Some((lock, by))) => {
                Some(Did::Acquire { lock, by, wait_ms: 40, claim: Claim::ALONE })
            }
            (0..6, None) if self.holding.iter().any(|held| held.by > 0) => self.insist(),
            (0..6, None) => Some(Did::Acquire {
                lock,
                by: self.some_transaction(now),
                wait_ms: 200,
                claim: shared,
            }),
            (6, _) => {
                let claim = Claim { ahead_max: Some(self.chance.u32(..2)), ..shared };
                Some(Did::Acquire { lock, by: self.some_transaction(now), wait_ms: 200, claim })
            }
            _ => None,
        }
    }

    /// What clients that watch lines do beside what all do, now and then.
    fn touch_or_count(&mut self, key: u8, value: u64) -> Option<Did> {
        let ttl_ms = self.upto(60..1_200);
        match self.chance.u32(..12) {
            0 => Some(Did::Touch { key, ttl_ms }),
            1 => {
                let (count, small) = (self.chance.u8(..COUNTS), self.chance.u32(..9));
                let by = match self.chance.u32(..4) {
                    0 => i64::MAX - i64::from(small),
                    1 => i64::MIN + i64::from(small),
                    _ => i64::from(small) - 4,
                };
                Some(Did::Count { count, by, ttl_ms })
            }
            2 => self.read_on(true),
            3..5 => Some(self.write_together(value)),
            5..7 => {
                Some(Did::Half { pair: self.chance.u8(..PAIRS), second: self.chance.u32(..3) > 0 })
            }
            7 => Some(Did::Append { count: self.chance.u8(..COUNTS) }),
            _ => None,
        }
    }

    /// Writes two lines, or one if the other is as it should be.
    fn write_together(&mut self, value: u64) -> Did {
        let pair = self.chance.u8(..PAIRS);
        let second = [Second::Written, Second::Deleted, Second::Checked][self.chance.usize(..3)];
        let versions = self.memory.halves[pair as usize].clone();
        let expect = self.expect_of(&versions, second != Second::Deleted);
        Did::Together { pair, value, second, expect }
    }

    /// A lock that it holds, or held before: what it writes under that is written, or not.
    fn guard(&mut self) -> Option<(u8, u64)> {
        let held = self.holding.iter().map(|held| (held.lock, held.fence));
        let all: Vec<_> = held.chain(self.memory.fences.iter().copied()).collect();
        self.chance.choice(all)
    }

    /// Waits to be told that others wait for what it holds, or only that it lost it.
    fn watch(&mut self) -> Option<Did> {
        if self.open.iter().any(|open| matches!(open.did, Did::Watch { .. })) {
            return None;
        }
        let held: Vec<_> = self.holding.iter().map(|held| (held.lock, held.fence)).collect();
        let held = if self.chance.u32(..6) == 0 { self.guard() } else { self.chance.choice(held) };
        let (lock, fence) = held?;
        let session = self.core.session_id(SESSION);
        let waiters_min = [1, 1, 2, u32::MAX][self.chance.usize(..4)];
        let wait_ms = if self.chance.u32(..8) == 0 { 0 } else { self.chance.u32(50..3_000) };
        Some(Did::Watch { lock, fence, session, waiters_min, wait_ms })
    }

    /// Takes a lock away: from its oldest holder, or from itself.
    fn take(&mut self, reason: u64) -> Did {
        match self.guard().filter(|_| self.chance.u32(..4) == 0) {
            Some((lock, fence)) => Did::Take { lock, fence, reason },
            None => Did::Take { lock: self.chance.u8(..LOCKS), fence: 0, reason },
        }
    }

    /// Has alone what a transaction shares, or shares what it has alone.
    fn convert(&mut self) -> Option<Did> {
        let permits = self.chance.u32(..CONVERTS_PERMITS_ONE_IN) == 0;
        // Who acquires all at a time waits for nothing after that.
        let owns = |held: &&Held| held.by > 0 && !is_gathering(held.by);
        let may = self.holding.iter().filter(owns).filter(|held| !held.converts && !held.lent);
        let may = may.filter(|held| permits || held.weight == 0);
        let may: Vec<_> = may.map(|held| (held.lock, held.fence, held.exclusive)).collect();
        let at = self.chance.choice(may);
        let (lock, fence, exclusive) = at?;
        let wait_ms = self.upto(50..1_500);
        Some(Did::Convert { lock, fence, exclusive: !exclusive, wait_ms })
    }

    /// Who asks for a lock: the session itself, or a transaction that goes on, or a new one.
    fn transaction(&mut self, now: Time) -> Transaction {
        let Some(at) = self.chance.u32(..5).checked_sub(2) else { return Transaction::default() };
        let at = at as usize % self.transactions.len();
        let Transaction { id, .. } = self.transactions[at];
        let asks = |open: &Open| matches!(open.did, Did::Acquire { by, .. } if by.id == id);
        if id == 0 || !(self.holding.iter().any(|h| h.by == id) || self.open.iter().any(asks)) {
            self.transactions_begun += 1;
            let begun_ms = 1 + now.0 / 1_000_000;
            self.transactions[at] = Transaction { id: self.transactions_begun, begun_ms };
        }
        self.transactions[at]
    }

    /// A transaction, and not the session itself.
    pub(crate) fn some_transaction(&mut self, now: Time) -> Transaction {
        loop {
            let by = self.transaction(now);
            if by.id > 0 {
                return by;
            }
        }
    }

    /// A transaction takes a first lock, or another one, and keeps it until it gives it back.
    fn take_part(&mut self, now: Time) -> Did {
        let (lock, exclusive) = (self.chance.u8(..LOCKS), self.chance.u32(..4) > 0);
        let by = self.some_transaction(now);
        Did::Acquire { lock, by, wait_ms: 1_500, claim: Claim { exclusive, ..Claim::default() } }
    }

    fn acquire(&mut self, now: Time, lock: u8) -> Did {
        if self.chance.u32(..5) == 0
            && let Some(convert) = self.convert()
        {
            return convert;
        }
        let by = self.transaction(now);
        let wait_ms = match self.chance.u32(..12) {
            0..4 => 0,
            // Longer than sessions live: some end while they wait.
            4..6 => self.chance.u32(1_500..8_000),
            _ => self.chance.u32(50..1_500),
        };
        Did::Acquire { lock, by, wait_ms, claim: self.claim(by) }
    }

    /// How a lock is to be held. Only transactions hold permits, or something for a time at least.
    fn claim(&mut self, by: Transaction) -> Claim {
        let (lease_ms, exclusive) = (self.upto(60..1_200), self.chance.u32(..5) > 1);
        let claim = Claim { exclusive, lease_ms, ..Claim::default() };
        match self.chance.u32(..6) {
            0 | 1 if by.id > 0 => {
                let weight = self.chance.u32(1..=2);
                let permits = self.chance.u32(1..=PERMITS_MAX);
                Claim { exclusive: false, weight, permits, ..claim }
            }
            2 if by.id > 0 && exclusive => Claim { hold_min_ms: self.chance.u32(50..600), ..claim },
            _ => claim,
        }
    }

    /// Something that was, named again: a fence, a delivery, a session. Or a delivery that somebody else was given.
    fn again(&mut self, lent: &mut Lent) -> Did {
        let one = self.chance.u32(..8);
        if one < 2
            && let Some((lock, fence)) = self.chance.choice(self.memory.fences.iter().copied())
        {
            // Nothing holds the lock under this fence any more; a later one may be held.
            return Did::Release { lock, fence, leaves: self.chance.bool() };
        }
        let past = match one {
            2..5 if !lent.deliveries.is_empty() => {
                let at = self.chance.usize(..lent.deliveries.len());
                Some(lent.deliveries.swap_remove(at))
            }
            2..7 => self.chance.choice(self.memory.deliveries.iter().copied()),
            _ => None,
        };
        if let Some((queue, id, delivery)) = past {
            let delay_ms = self.upto(50..700);
            // Now and then under the name of another queue.
            let queue = if id % 4 == 0 { (queue + 1) % QUEUES } else { queue };
            return match self.chance.u32(..3) {
                0 => Did::Nack { queue, id, delivery, delay_ms },
                _ => Did::Ack { queue, id, delivery },
            };
        }
        match self.memory.before {
            Some(session) => {
                let shard = self.chance.u32(..self.core.layout().count());
                Did::Reopen { shard, session }
            }
            None => Did::Get { key: self.chance.u8(..KEYS) },
        }
    }
}
