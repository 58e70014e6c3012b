//! The model of `CacheApply`, which runs a list of cache operations, and of `CacheFetch`, which
//! reads entries with their TTLs. Only the wire encoding is shared with the production code.
//!
//! The model normally learns version numbers from replies, but the reply to a `CacheApply` contains
//! none. So the model takes the number of each new version from the shadow state machine.

use super::compare::{Answered, during};
use super::lending::LENDING;
use super::{Answer, Id, Model, Span, number};
use crate::workload::calls::{Action, Seen};
use engine::entry::{Entry, kind};
use engine::time::Time;
use std::cmp::Ordering;
use std::collections::BTreeMap;
use wire::bytes::Reader;
use wire::cache::Fetched;
use wire::cache::namespaces::Policy;
use wire::cache::ops::{self, Failure, Keyed, NO_EXPIRY, Op, Outcome, Ttl, TtlWhen, When};
use wire::message::{CacheLines, OnFull, QueueRows};
use wire::queues::{Receipt, Row};
use wire::{Code, name};

/// The feature level from which a group may use the room of the keys that it deletes.
const NET_GROWTH: u32 = 24;
const OPERATIONS_MAX: usize = 256;
/// The divisors that limit the memory budgets of a shard's Redis databases. The nth database gets
/// at most the shard's cache size divided by the nth divisor. Databases beyond the array use the
/// last divisor.
const DATABASE_PARTS: [usize; 6] = [2, 8, 16, 32, 64, 128];

/// The model's state for lists of cache operations.
#[derive(Clone, Default)]
pub(super) struct Lists {
    /// True once the shard's log has a `SHARD_RANGE` entry.
    pub(super) has_range: bool,
    /// The time at which the shard's latest `SPLIT` entry was committed.
    cut_at: Option<Time>,
    results: BTreeMap<(Id, u64), Vec<Outcome>>,
    /// For each key, the shard's watermark (`Machine::mark`) just after the log entry that last
    /// wrote the key.
    written: BTreeMap<Vec<u8>, u64>,
    /// The shard's watermark (`Machine::mark`) after the first log entry that contained an
    /// [`Op::AbsentSince`]. The shard tracks writes only from then on, so an `AbsentSince` with a
    /// lower watermark fails.
    tracked_from: Option<u64>,
}

/// A placeholder in `Lists::written` and `Lists::tracked_from` for the shard's watermark
/// (`Machine::mark`) after the current log entry. It is replaced with the real value once the entry
/// has been applied.
const THIS_ENTRY: u64 = u64::MAX;

impl Lists {
    pub(super) fn note_written(&mut self, key: &[u8]) {
        self.written.insert(key.to_vec(), THIS_ENTRY);
    }

    /// True if `key` is known not to have been written since the shard's watermark
    /// (`Machine::mark`) was `mark`. That cannot be known if the tracking of writes began after
    /// `mark`.
    ///
    /// The engine tracks writes by hash bucket rather than by key, so it agrees with the model only
    /// if no two simulated keys share a bucket.
    fn is_unwritten_since(&self, key: &[u8], mark: u64) -> bool {
        self.written.get(key).into_iter().chain(&self.tracked_from).all(|at| *at <= mark)
    }
}

/// A key's tentative state while an atomic group of operations is evaluated.
struct Draft<'a> {
    key: &'a [u8],
    value: Option<Vec<u8>>,
    expiry: Expiry,
    is_written: bool,
}

#[derive(Clone, Copy)]
enum Expiry {
    Endless,
    Stored(Span),
    Ms(u64),
}

impl Model {
    /// Updates `Lists` after the model and its shadow state machine have applied an entry.
    pub(super) fn note_lists(&mut self, entry: &Entry<'_>) -> Result<(), String> {
        self.lists.has_range |= entry.header.kind == kind::SHARD_RANGE;
        if entry.header.kind == kind::SPLIT {
            self.lists.cut_at = Some(self.now);
        }
        let shadow = &self.topics.shadow;
        let marks = self.lists.written.values_mut().chain(&mut self.lists.tracked_from);
        marks.filter(|it| **it == THIS_ENTRY).for_each(|it| *it = shadow.mark());
        let written = self.entries.iter().filter(|cached| cached.version.index == self.index.0);
        // An owner's write-back keeps the key's TTL, which an outage may have used up.
        let live = written.filter(|cached| cached.span.deadline > self.clock);
        let reported =
            live.map(|it| (it.version, shadow.show_entry(&it.key, shadow.clock()).version));
        Vec::from_iter(reported).into_iter().try_for_each(|(made, version)| {
            hold!(version > 0, "a key is missing that this entry has written");
            self.learn(made, version)
        })
    }

    /// `is_early` is true if the list is for an epoch that the shard has not reached.
    pub(super) fn apply_list(&mut self, call: (Id, u64), list: &[u8], is_early: bool) -> Answer {
        let ops: Vec<Keyed<'_>> = Keyed::each(list).collect::<Result<_, _>>().unwrap_or_default();
        let refusals = [
            (!self.lists.has_range, Code::Busy),
            (ops.is_empty() || ops.len() > OPERATIONS_MAX, Code::BadMessage),
            (is_early, Code::Busy),
            (ops.iter().any(|it| !self.range.contains(it.key)), Code::BatchApart),
            (ops.iter().any(|it| self.is_owned(it.key)), Code::Busy),
        ];
        if let Some((_, code)) = refusals.into_iter().find(|(applies, _)| *applies) {
            return Answer::Refused(code, None);
        }
        if ops.iter().any(|it| matches!(it.op, Op::AbsentSince(_))) {
            self.lists.tracked_from.get_or_insert(THIS_ENTRY);
        }
        let mut results = Vec::new();
        for group in ops.chunk_by(|_, next| next.joins) {
            let applied = self.apply_group(group, results.len());
            results.extend(applied.unwrap_or_else(|why| vec![Err(why); group.len()]));
        }
        self.lists.results.insert(call, results);
        Answer::Done(None)
    }

    /// Applies an atomic group of operations, the first of which is at `position` in its list.
    fn apply_group(
        &mut self,
        group: &[Keyed<'_>],
        position: usize,
    ) -> Result<Vec<Outcome>, Failure> {
        let fails = |it: &Keyed<'_>| match (it.op, self.entry_of(it.key)) {
            (Op::Check(version), Some(cached)) => !self.is(cached.version, version),
            (Op::Check(version), None) => version != 0,
            (Op::AbsentSince(mark), cached) => {
                // Another feature's key may share the bucket in which the engine tracks this key's
                // writes.
                let collides =
                    self.is_room_shared() && self.operation_fails(position, Failure::Conflict);
                cached.is_some() || collides || !self.lists.is_unwritten_since(it.key, mark)
            }
            _ => false,
        };
        if group.iter().any(fails) {
            return Err(Failure::Conflict);
        }
        let (mut drafts, mut results) = (Vec::<Draft<'_>>::new(), Vec::new());
        for &Keyed { key, op, .. } in group {
            if drafts.iter().all(|it| it.key != key) {
                let cached = self.entry_of(key);
                let span = cached.map(|cached| cached.span).filter(|span| span.lasts_ms > 0);
                let (value, expiry) = (cached.map(|it| it.bytes.clone()), span.map(Expiry::Stored));
                drafts.push(Draft {
                    key,
                    value,
                    expiry: expiry.unwrap_or(Expiry::Endless),
                    is_written: false,
                });
            }
            let draft = drafts.iter_mut().find(|it| it.key == key).expect("it was added");
            results.push(draft.apply(op, self.clock));
        }
        drafts.retain(|it| it.is_written);
        match self.is_room_shared() {
            true => self.find_shared_room(&drafts, position)?,
            false => self.find_room(&drafts)?,
        }
        for Draft { key, value, expiry, .. } in drafts {
            let Some(value) = value else {
                self.delete(key, crate::workload::calls::Expect::Any);
                continue;
            };
            let span = match expiry {
                Expiry::Endless => self.span(0),
                Expiry::Ms(ms) => {
                    self.span(u32::try_from(ms).expect("no client leaves a long TTL"))
                }
                Expiry::Stored(span) => Span { number: self.span(0).number, ..span },
            };
            self.write(key, &value, span);
        }
        Ok(results)
    }

    fn find_room(&mut self, drafts: &[Draft<'_>]) -> Result<(), Failure> {
        let mut freed = self.freed_by(drafts);
        let mut grown = BTreeMap::<_, usize>::new();
        for (key, value) in drafts.iter().filter_map(|it| Some((it.key, it.value.as_ref()?))) {
            if is_database(name::namespace(key)) && self.pool_of(key).is_none() {
                self.reserve_database(key)?;
            }

            let pool = self.pool_of(key);
            let unused = freed.entry(pool.clone()).or_default();
            let added = self.growth_by(key, value);
            let growth = added.saturating_sub(*unused);
            *unused -= added - growth;

            let pinned_max =
                self.pinned_max(pool.as_deref(), self.claimed_beside(pool.as_deref(), &grown));
            let together = grown.entry(pool.clone()).or_default();
            *together += growth;
            let is_over = self.taken_of(pool.as_deref()) + *together > pinned_max;
            if self.exceeds_budget_alone(key, value)
                || self.never_evicts(key) && growth > 0 && is_over
            {
                return Err(Failure::Full);
            }
        }
        Ok(())
    }

    /// The bytes that a group's deletions free in each pool, which its writes may use.
    fn freed_by(&self, drafts: &[Draft<'_>]) -> BTreeMap<Option<Vec<u8>>, usize> {
        let mut freed = BTreeMap::new();
        if self.level < NET_GROWTH {
            return freed;
        }

        let deleted = drafts.iter().filter(|it| it.value.is_none());
        for entry in deleted.filter_map(|it| self.entry_of(it.key)) {
            *freed.entry(entry.pool.clone()).or_default() += entry.cost();
        }
        freed
    }

    /// Like `find_room`, but follows the shadow's decision.
    fn find_shared_room(&mut self, drafts: &[Draft<'_>], position: usize) -> Result<(), Failure> {
        let mut written =
            drafts.iter().filter(|draft| draft.value.is_some()).map(|draft| draft.key);
        for key in written.clone() {
            let namespace = name::namespace(key);
            if is_database(namespace)
                && self.pool_of(key).is_none()
                && self.shadow_has_policy(namespace)
            {
                self.reserve_database(key)?;
            }
        }

        let is_refused = written.next().is_some() && self.operation_fails(position, Failure::Full);
        if is_refused { Err(Failure::Full) } else { Ok(()) }
    }

    fn reserve_database(&mut self, key: &[u8]) -> Result<(), Failure> {
        let earlier =
            self.policies.iter().filter(|(name, it)| is_database(name) && it.bytes_max > 0);
        let part = DATABASE_PARTS[earlier.count().min(DATABASE_PARTS.len() - 1)];
        let spare = if self.level < LENDING {
            self.assignable().saturating_sub(self.assigned())
        } else {
            0
        };
        let policy =
            Policy { bytes_max: spare.min(self.cache_bytes_max / part) as u64, ..self.policy(key) };
        match self.configure(name::namespace(key), policy, Some(OnFull::Refuse)) {
            Answer::Done(_) => Ok(()),
            _ => Err(Failure::Full),
        }
    }

    /// Checks the results of a list of cache operations.
    pub(super) fn check_results(&self, call: &Answered<'_>) -> Result<(), String> {
        let rows = QueueRows::decode(call.body).map_err(|why| why.to_string())?.rows;
        let reported: Option<Vec<_>> =
            Receipt::each(rows).map(|it| ops::from_receipt(it.ok()?)).collect();
        let logged = self.lists.results.get(&(call.session, call.sequence));
        hold!(
            reported.is_some() && reported.as_ref() == logged,
            "the results are {reported:?}, and the log says {logged:?}"
        );
        Ok(())
    }

    /// Checks that all entries of a read were current at one moment between the request and the
    /// reply.
    pub(super) fn check_fetched(&mut self, call: &Answered<'_>) -> Result<(), String> {
        let Action::Fetch { keys, .. } = call.action else {
            unreachable!("it is a read with TTLs")
        };
        let is_cross_shard = keys.iter().any(|key| !self.range.contains(key));
        if let Seen::Refused(code) = call.seen {
            hold!(
                code == Code::BatchApart && is_cross_shard,
                "a read of one shard's keys is refused"
            );
            return Ok(());
        }
        hold!(
            !is_cross_shard || self.lists.cut_at >= Some(call.invoked),
            "another shard's key is read"
        );
        let mut rows =
            Reader::new(CacheLines::decode(call.body).map_err(|why| why.to_string())?.rows);
        let entries: Result<Vec<_>, _> = keys.iter().map(|_| Fetched::read(&mut rows)).collect();
        let entries = entries.map_err(|why| why.to_string())?;
        hold!(rows.is_empty(), "a read has more entries than keys");
        let histories =
            Vec::from_iter(keys.iter().map(|key| self.history.get(key).map_or(&[][..], |it| it)));
        let was_so = |at: Time| {
            histories.iter().zip(&entries).all(|(history, entry)| {
                during(history, None, (at, at)).into_iter().any(|was| match was {
                    Some((made, value)) => {
                        self.is(made, entry.version) && value == number(entry.value)
                    }
                    None => *entry == Fetched { version: 0, left_ms: 0, value: &[] },
                })
            })
        };
        let changes = histories.iter().flat_map(|history| history.iter().map(|(at, _)| *at));
        let mut moments = changes.filter(|at| *at > call.invoked).chain([call.invoked]);
        hold!(moments.any(was_so), "at no moment were the entries {entries:?}: {histories:?}");
        for (key, entry) in keys.iter().zip(entries) {
            if let Some(written) =
                self.by_number.get(&entry.version).and_then(|made| self.written_as(*made))
            {
                let left = match written.lasts_ms {
                    0 => NO_EXPIRY..=NO_EXPIRY,
                    ttl_ms => 1..=ttl_ms.into(),
                };
                hold!(
                    written.is(entry.value) && left.contains(&entry.left_ms),
                    "{entry:?} was written as {written:?}"
                );
            } else if self.evicted.get(key).is_some_and(|(at, _)| *at < call.invoked) {
                self.gone.entry(key.clone()).or_insert(call.replied);
            }
        }
        Ok(())
    }
}

impl Draft<'_> {
    /// Applies an operation at shard time `clock`.
    fn apply(&mut self, op: Op<&[u8]>, clock: u64) -> Outcome {
        let left_ms = match self.expiry {
            Expiry::Endless => None,
            Expiry::Stored(span) => Some((span.deadline - clock).div_ceil(1_000_000)),
            Expiry::Ms(ms) => Some(ms),
        };
        let (before, kept) = (self.value.clone(), self.expiry);
        let (value, expiry, result) = match (op, before) {
            (Op::Check(_) | Op::AbsentSince(_), _) | (Op::Put(_, _, When::Absent), Some(_)) => {
                return Ok(0);
            }
            (Op::Put(_, _, When::Present), None) => return Ok(0),
            (Op::Put(value, Ttl::None, _), _) => (value.to_vec(), Expiry::Endless, 1),
            (Op::Put(value, Ttl::Keep, _), _) => (value.to_vec(), kept, 1),
            (Op::Put(value, Ttl::Ms(ms), _), _) => (value.to_vec(), Expiry::Ms(ms), 1),
            (Op::Add(by), before) => {
                let count = before.map_or(Some(0), |it| integer(&it)).ok_or(Failure::NotInteger)?;
                let sum = count.checked_add(by).ok_or(Failure::Overflow)?;
                (sum.to_string().into(), kept, sum.cast_unsigned())
            }
            (Op::Append(more), before) => {
                let value = [&before.unwrap_or_default()[..], more].concat();
                let length = value.len() as u64;
                (value, kept, length)
            }
            (_, None) => return Ok(0),
            (Op::Ttl, _) => return Ok(left_ms.unwrap_or(NO_EXPIRY)),
            (Op::Length, Some(value)) => return Ok(value.len() as u64),
            (Op::Delete, Some(value)) => (value, Expiry::Ms(0), 1),
            (Op::Persist, Some(value)) if left_ms.is_some() => (value, Expiry::Endless, 1),
            (Op::Expire(ms, when), Some(value)) if when.0 & case_of(ms, left_ms) != 0 => {
                (value, Expiry::Ms(ms), 1)
            }
            (Op::Persist | Op::Expire(..), _) => return Ok(0),
        };
        self.is_written = true;
        (self.value, self.expiry) = match expiry {
            Expiry::Ms(0) => (None, Expiry::Endless),
            expiry => (Some(value), expiry),
        };
        Ok(result)
    }
}

/// Compares a new TTL with a key's remaining TTL, and returns the `TtlWhen` bit that must be set
/// for the new one to apply.
fn case_of(ttl_ms: u64, left_ms: Option<u64>) -> u8 {
    match left_ms.map(|left_ms| ttl_ms.cmp(&left_ms)) {
        None => TtlWhen::UNSET,
        Some(Ordering::Greater) => TtlWhen::LONGER,
        Some(Ordering::Less) => TtlWhen::SHORTER,
        Some(Ordering::Equal) => TtlWhen::EQUAL,
    }
}

/// Parses an integer in canonical decimal form, without a plus sign or leading zeros.
fn integer(text: &[u8]) -> Option<i64> {
    let number: i64 = str::from_utf8(text).ok()?.parse().ok()?;
    (number.to_string().as_bytes() == text).then_some(number)
}

fn is_database(namespace: &[u8]) -> bool {
    namespace.strip_prefix(b"redis").and_then(integer).is_some_and(|it| (0..16).contains(&it))
}
