//! Clients that send lists of cache operations (`Action::Apply`), as the Redis port does. They use
//! the lists in three ways:
//!
//! - They apply atomic groups of operations without reading the keys first.
//! - They use a key with a TTL as a lock.
//! - They imitate a Redis *script*, which fetches some keys, and then writes only if none of those
//!   keys has changed.

use super::driver::{Client, Open};
use crate::checkers::history::History;
use crate::workload::calls::{Action, Hold, LOCKS, payload};
use crate::workload::coverage::Coverage;
use crate::workload::lists::{COUNTER_KEYS, LOCK_KEYS, Purpose, data_keys, operations, push};
use client::core::{Outcome, Reply};
use engine::time::{Duration, Time};
use std::collections::{BTreeMap, VecDeque};
use wire::bytes::Reader;
use wire::cache::Fetched;
use wire::cache::ops::{self, Failure, NO_EXPIRY, Op, Ttl, TtlWhen, When};
use wire::limits::APPLY_TTL_MS_MAX;
use wire::queues::{Receipt, Row};

/// In seeds that enable `Load::lists`, 1 call in this many is a Redis-style call.
const WANTS_ONE_IN: u32 = 3;
/// One of every `CROSS_SHARD_ONE_IN` calls chooses its keys without regard to their shards.
const CROSS_SHARD_ONE_IN: u32 = 12;
/// The number of conflicts after which a client abandons a script.
const CONFLICTS_MAX: u8 = 3;
/// The range of TTLs, in milliseconds. Every TTL must expire before the run ends.
const TTL_MS: std::ops::Range<u32> = 60..1_200;

/// A client's state for Redis-style calls: its unfinished scripts, and the keys that it holds as
/// locks.
#[derive(Default)]
pub(crate) struct Lists {
    /// The next steps of the client's unfinished scripts.
    steps: VecDeque<Step>,
    /// The keys that the client holds as locks, each with the unique value that it wrote to the
    /// key. A hold ends with the key's TTL, unless it is released earlier.
    held: VecDeque<(Hold, u64)>,
    /// For each key, the `mark` in the reply to the client's latest read of the key. This watermark
    /// identifies how far the shard had got at that read. A later `Op::AbsentSince` passes it back,
    /// to check that the key has been absent ever since.
    marks: BTreeMap<Vec<u8>, u64>,
}

enum Step {
    Call(Action),
    /// Commits a script's writes. The list has each key that the script read, with its version.
    Commit(Purpose, Vec<(Vec<u8>, u64)>),
}

impl Client {
    /// Chooses a Redis-style call: the next step of an unfinished script, or sometimes a new call.
    /// Returns `None` unless `Load::lists` is set. `values` is the counter that makes written
    /// values unique.
    pub(crate) fn choose_list(&mut self, values: &mut u64) -> Option<Action> {
        if !self.load.lists {
            return None;
        }
        match self.lists.steps.pop_front() {
            Some(Step::Call(action)) => return Some(action),
            Some(Step::Commit(purpose, read)) => return Some(self.commit(purpose, &read, values)),
            None if self.rng.u32(..WANTS_ONE_IN) > 0 => return None,
            None => {}
        }
        Some(match self.rng.u32(..8) {
            0..4 => self.blind_list(values),
            4..6 => {
                Action::Fetch { purpose: Purpose::Script { conflicts: 0 }, keys: self.draw_keys() }
            }
            _ => self.lock_key(values),
        })
    }

    /// Sometimes starts to release a cache key that the client uses as a lock. From then on, the
    /// client does not rely on that lock.
    pub(crate) fn unlock_key(&mut self, now: Time, history: &mut History) {
        if self.lists.held.is_empty() || self.rng.u32(..4) > 0 {
            return;
        }
        let (hold, token) = self.lists.held.pop_front().expect("it holds one");
        let keys = vec![LOCK_KEYS[usize::from(hold.lock - LOCKS)].to_vec()];
        let release = Action::Fetch { purpose: Purpose::Unlock { token }, keys };
        self.lists.steps.push_back(Step::Call(release));
        let to = hold.to.min(now);
        history.holds.extend((hold.from < to).then_some(Hold { to, ..hold }));
    }

    /// Draws 1 to 3 distinct keys, which are usually in one shard.
    fn draw_keys(&mut self) -> Vec<Vec<u8>> {
        let (mut others, layout) = (data_keys(), self.core.layout());
        let mut keys = vec![others.swap_remove(self.rng.usize(..others.len()))];
        if self.rng.u32(..CROSS_SHARD_ONE_IN) > 0 {
            others.retain(|key| layout.shard(key) == layout.shard(&keys[0]));
        }
        for _ in 0..self.rng.usize(..3).min(others.len()) {
            keys.push(others.swap_remove(self.rng.usize(..others.len())));
        }
        keys
    }

    fn blind_list(&mut self, values: &mut u64) -> Action {
        let (keys, mut ops) = (self.draw_keys(), Vec::new());
        for _ in 0..self.rng.u32(1..6) {
            let (key, joins) = (&keys[self.rng.usize(..keys.len())], self.rng.bool());
            self.draw_operation(&mut ops, joins, key, values);
        }
        Action::Apply { purpose: Purpose::Blind, ops }
    }

    fn lock_key(&mut self, values: &mut u64) -> Action {
        *values += 1;
        let (lock, token) = (self.rng.u8(..LOCK_KEYS.len() as u8), *values);
        let (ttl_ms, value, mut ops) = (self.rng.u32(TTL_MS), payload(token, 0), Vec::new());
        let put = Op::Put(&value[..], Ttl::Ms(ttl_ms.into()), When::Absent);
        push(&mut ops, false, LOCK_KEYS[usize::from(lock)], put);
        Action::Apply { purpose: Purpose::Lock { lock, token, ttl_ms }, ops }
    }

    /// Builds the call that commits a simulated Redis script. `read` has the keys that the script
    /// fetched, each with its version, or 0 if it was absent. The call is one atomic group of
    /// operations, which checks those versions and then writes.
    fn commit(&mut self, purpose: Purpose, read: &[(Vec<u8>, u64)], values: &mut u64) -> Action {
        let mut ops = Vec::new();
        for (at, (key, version)) in read.iter().enumerate() {
            let check = if *version == 0 { self.check_absence(key) } else { Op::Check(*version) };
            push(&mut ops, at > 0, key, check);
        }
        for (key, _) in read {
            match purpose {
                Purpose::Unlock { .. } => push(&mut ops, true, key, Op::Delete),
                _ => self.draw_operation(&mut ops, true, key, values),
            }
        }
        Action::Apply { purpose, ops }
    }

    /// Builds an operation that checks that `key` is absent. `Op::Check(0)` requires that it is
    /// absent now. `Op::AbsentSince`, like Redis's `WATCH`, requires that it has been absent since
    /// the client last read it.
    fn check_absence(&mut self, key: &[u8]) -> Op<&'static [u8]> {
        let mark = self.lists.marks.get(key).filter(|_| self.rng.u32(..3) > 0);
        mark.map_or(Op::Check(0), |mark| Op::AbsentSince(*mark))
    }

    /// Appends a random operation on `key` to `ops`. Other clients must be able to decode the
    /// values of non-counter keys, so those values are changed only by puts.
    fn draw_operation(&mut self, ops: &mut Vec<u8>, joins: bool, key: &[u8], values: &mut u64) {
        *values += 1;
        let is_counter = COUNTER_KEYS.contains(&key);
        let value = match is_counter {
            true => ["0", "-7", "07", "", "9223372036854775806"][self.rng.usize(..5)].into(),
            // Only a request's first operation gets a large value, because WAL segments may be
            // small.
            false => payload(*values, if ops.is_empty() { self.value_bytes_max } else { 0 }),
        };
        let ttl_ms = if self.rng.u32(..12) == 0 { 0 } else { self.rng.u32(TTL_MS).into() };
        let op = match self.rng.u32(..if is_counter { 24 } else { 15 }) {
            0..6 => {
                let ttl = [Ttl::None, Ttl::Keep, Ttl::Ms(ttl_ms)][self.rng.usize(..3)];
                let when = [When::Absent, When::Present].get(self.rng.usize(..4));
                Op::Put(&value[..], ttl, when.copied().unwrap_or(When::Always))
            }
            6 => Op::Delete,
            7 => Op::Expire(ttl_ms, TtlWhen::ALWAYS),
            8 => Op::Expire(ttl_ms, TtlWhen(self.rng.u8(..=TtlWhen::ALWAYS.0))),
            9 => Op::Persist,
            10 => Op::Ttl,
            11 => Op::Length,
            12 => self.check_absence(key),
            // Test the maximum TTL, then shorten it in the same atomic group, so that the key
            // expires before the run ends.
            13 => {
                push(ops, joins, key, Op::Expire(APPLY_TTL_MS_MAX, TtlWhen::ALWAYS));
                push(ops, true, key, Op::Ttl);
                return push(ops, true, key, Op::Expire(ttl_ms, TtlWhen(TtlWhen::SHORTER)));
            }
            14 if !is_counter => Op::Ttl,
            14..22 => Op::Add(i64::from(self.rng.u32(..9)) - 3),
            _ => Op::Append(&b"1"[..]),
        };
        push(ops, joins, key, op);
    }

    /// Advances the client's scripts and key locks after one of their calls has ended.
    pub(crate) fn on_list(
        &mut self,
        now: Time,
        open: &Open,
        outcome: &Outcome<'_>,
        cells: &mut Coverage,
    ) {
        match (&open.action, outcome) {
            (Action::Fetch { purpose, keys }, Outcome::Done { reply: Reply::Values(read), .. }) => {
                let mut rows = Reader::new(read.rows);
                let entries =
                    keys.iter().map(|_| Fetched::read(&mut rows).expect("it was checked"));
                let entries = Vec::from_iter(entries);
                self.lists.marks.extend(keys.iter().map(|key| (key.clone(), read.mark)));
                if matches!(*purpose, Purpose::Unlock { token } if entries[0].value != payload(token, 0))
                {
                    return cells.add("key as a lock", "expired");
                }
                let read = keys.iter().cloned().zip(entries.iter().map(|it| it.version));
                self.lists.steps.push_back(Step::Commit(*purpose, read.collect()));
            }
            (Action::Apply { purpose, ops }, Outcome::Done { reply: Reply::Queue(reply), .. }) => {
                let results = Receipt::each(reply.rows).flatten().filter_map(ops::from_receipt);
                let results = Vec::from_iter(results);
                count_results(ops, &results, cells);
                self.on_results(open.invoked, now, *purpose, ops, results[0], cells);
            }
            _ => {}
        }
    }

    fn on_results(
        &mut self,
        invoked: Time,
        now: Time,
        purpose: Purpose,
        ops: &[u8],
        first: ops::Outcome,
        cells: &mut Coverage,
    ) {
        match (purpose, first) {
            (Purpose::Lock { lock, token, ttl_ms }, Ok(1)) => {
                cells.add("key as a lock", "acquired");
                // Rely on only 95 % of the TTL, counted from the invocation, because the leader's
                // clock may be fast.
                let to = invoked + Duration::from_micros(u64::from(ttl_ms) * 950);
                let (client, lock) = (self.id, LOCKS + lock);
                #[rustfmt::skip]
                let hold = Hold { client, by: token, lock, exclusive: true, weight: 0, fence: 0, from: now, to };
                self.lists.held.push_back((hold, token));
            }
            (Purpose::Lock { .. }, Ok(_)) => cells.add("key as a lock", "held"),
            (Purpose::Unlock { .. }, Ok(_)) => cells.add("key as a lock", "released"),
            (Purpose::Script { conflicts: 0 }, Ok(_)) => cells.add("script", "committed"),
            (Purpose::Script { .. }, Ok(_)) => cells.add("script", "committed after a conflict"),
            (Purpose::Script { conflicts }, Err(Failure::Conflict))
                if conflicts < CONFLICTS_MAX =>
            {
                let mut keys = Vec::from_iter(operations(ops).map(|it| it.key.to_vec()));
                keys.sort();
                keys.dedup();
                let purpose = Purpose::Script { conflicts: conflicts + 1 };
                self.lists.steps.push_back(Step::Call(Action::Fetch { purpose, keys }));
            }
            _ => {}
        }
    }
}

fn count_results(list: &[u8], results: &[ops::Outcome], cells: &mut Coverage) {
    for (keyed, result) in operations(list).zip(results) {
        let kind = String::from_iter(format!("{:?}", keyed.op).chars().take_while(|it| *it != '('));
        let outcome = match (keyed.op, result) {
            (_, Err(failure)) => format!("{failure:?}"),
            (Op::Ttl, Ok(NO_EXPIRY)) => "no expiry".into(),
            (Op::Add(_) | Op::Append(_), _) | (Op::Ttl | Op::Length, Ok(1..)) => "number".into(),
            (_, Ok(flag)) => flag.to_string(),
        };
        cells.add(&format!("operation {kind}"), &outcome);
    }
    let mut tags = operations(list).map(|it| wire::name::tag(it.key));
    if tags.next().is_some_and(|first| tags.any(|tag| tag != first)) {
        cells.add("list", "has several tags");
    }
    if results.contains(&Err(Failure::Conflict)) && results.iter().any(Result::is_ok) {
        cells.add("list", "has a group that fails beside one that succeeds");
    }
}
