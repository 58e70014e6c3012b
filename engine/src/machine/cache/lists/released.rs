//! The lists of operations of feature levels 18 and 22 (`CacheApply`, `CacheExecute`), and the
//! reads that precede them (`CacheFetch`, `CacheFetchIn`). The Redis port uses them below level 24,
//! and for groups that exceed one entry.
//!
//! A list consists of atomic groups, each of which succeeds or fails by itself. A group is first
//! evaluated without changing the cache. If its checks hold and the cache has room for the result,
//! each key that it changed is written once.

use super::{Change, Pending, has_every_key};
use crate::machine::cache::{Cache, CacheEntry, Lookup};
use crate::machine::collections::table::Probe;
use crate::machine::context::Verdict;
use crate::machine::sessions::SessionRegistry;
use crate::machine::{Outcome, ReadAt, View};
use crate::time::{Duration, Elapsed};
use alloc::vec::Vec;
use wire::cache::ops::{self, Entry, Failure, IfValue, Keyed, NO_EXPIRY, Op};
use wire::cache::redis::Epoch;
use wire::cache::{Fetched, read_keys};
use wire::layout::Range;
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::queues::Receipt;
use wire::{Code, name};

/// The `hold` of a read that names no hold.
const NO_HOLD: u64 = 0;

/// An encoded list of operations, with the fields that only a `CacheExecute` has.
#[derive(Clone, Copy, Default)]
pub(in crate::machine) struct List<'a> {
    pub ops: &'a [u8],
    pub conditions: &'a [u8],
    pub epoch: Option<Epoch>,
}

/// A valid read of entries with their TTLs.
pub(in crate::machine) struct Fetch<'a> {
    pub keys: Vec<&'a [u8]>,
    epoch: Option<Epoch>,
    hold: u64,
}

/// An atomic group: consecutive operations of a list, which succeed or fail together.
struct Group<'a> {
    /// The index in the list of the group's first operation.
    start: usize,
    ops: &'a [Keyed<'a>],
    /// The hash of each operation's key.
    probes: &'a [Probe],
    /// The conditions of those operations that have one, in list order.
    conditions: &'a [IfValue<'a>],
}

/// One operation of a [`Group`].
struct Operation<'a> {
    key: &'a [u8],
    probe: Probe,
    op: Op<&'a [u8]>,
    condition: Option<IfValue<'a>>,
}

impl<'a> Group<'a> {
    /// Splits a list into its groups. An operation that `joins` its predecessor is in its group.
    #[inline(always)]
    fn split(
        ops: &'a [Keyed<'a>],
        probes: &'a [Probe],
        mut conditions_left: &'a [IfValue<'a>],
    ) -> impl Iterator<Item = Group<'a>> {
        let mut end = 0;
        ops.chunk_by(|_, next| next.joins).map(move |ops| {
            let start = end;
            end += ops.len();

            let in_group = conditions_left.iter().take_while(|it| usize::from(it.index) < end);
            let (conditions, later) = conditions_left.split_at(in_group.count());
            conditions_left = later;
            Group { start, ops, probes: &probes[start..end], conditions }
        })
    }

    /// The group's operations, each with its key's hash and its condition.
    #[inline(always)]
    fn operations(&self) -> impl Iterator<Item = Operation<'a>> {
        let mut conditions = self.conditions;
        let probed = self.ops.iter().zip(self.probes).enumerate();
        probed.map(move |(nth, (&Keyed { key, op, .. }, &probe))| {
            let condition = match conditions {
                [first, rest @ ..] if usize::from(first.index) == self.start + nth => {
                    conditions = rest;
                    Some(*first)
                }
                _ => None,
            };
            Operation { key, probe, op, condition }
        })
    }
}

/// The pending state of one key, while an atomic group of operations is evaluated.
pub(in crate::machine::cache) struct Draft<'a> {
    key: &'a [u8],
    probe: Probe,
    pub found: Option<u32>,
    stored_deadline: Elapsed,
    entry: Entry<'a>,
    /// True if an operation has deleted the key, even if it was absent.
    is_deleted: bool,
}

impl<'a> Draft<'a> {
    /// The change to store. A stored entry keeps its deadline, unless it got a new TTL. `now` is
    /// the expiry clock.
    #[inline(always)]
    pub(in crate::machine::cache) fn pending(&self, now: Elapsed) -> Pending<'_> {
        let Draft { key, probe, found, ref entry, .. } = *self;
        let deadline = match entry.left_ms {
            _ if !entry.has_new_ttl => self.stored_deadline,
            NO_EXPIRY => Elapsed::MAX,
            left_ms => now + Duration::from_millis(left_ms),
        };

        let change = match (entry.exists(), entry.is_changed) {
            (true, true) => Change::Written { kept: entry.kept, tail: &entry.tail, deadline },
            (true, false) => Change::None,
            (false, _) => Change::of_absent(entry.is_changed, self.is_deleted),
        };
        Pending { lookup: Lookup { key, probe, found }, change }
    }

    fn apply(&mut self, stored: &[u8], op: Op<&'a [u8]>) -> ops::Outcome {
        self.is_deleted |= op == Op::Delete;
        self.entry.apply(stored, op)
    }

    /// Applies `op` only if the key exists, `condition` is met, and the previous operation has not
    /// failed. `is_deleted` stays as it is, because it matters only for an absent key.
    #[inline(always)]
    fn apply_if(
        &mut self,
        stored: &[u8],
        op: Op<&'a [u8]>,
        condition: IfValue<'_>,
        previous: ops::Outcome,
    ) -> ops::Outcome {
        self.entry.apply_if(stored, op, condition, previous)
    }
}

impl Cache {
    /// Applies a list of operations, and returns the result of each.
    #[inline(never)]
    pub(in crate::machine) fn apply(
        &mut self,
        registry: &mut SessionRegistry,
        range: Range,
        list: List<'_>,
    ) -> Verdict {
        if list.ops.len() + list.conditions.len() > APPLY_BYTES_MAX {
            return Verdict::refused(Code::BadMessage);
        }
        let Some(ops) = decode_list(list.ops) else {
            return Verdict::refused(Code::BadMessage);
        };
        let Some(conditions) = IfValue::read_all(list.conditions, ops.len()) else {
            return Verdict::refused(Code::BadMessage);
        };

        // Every key must be usable now, belong to this shard, and not be owned by a near cache.
        if let Err(code) = self.admit_keys(list.epoch, ops.iter().map(|it| it.key)) {
            return Verdict::refused(code);
        }
        if !has_every_key(range, ops.iter().map(|it| it.key)) {
            return Verdict::refused(Code::BatchApart);
        }
        if ops.iter().any(|it| self.owner_of(it.key).is_some()) {
            return Verdict::NotYet;
        }
        assert!(registry.range().is_none_or(|it| it == range), "the registry has the same range");

        // An operation that depends on a value must not meet a collection.
        let needs_value = |at: usize| {
            matches!(ops[at].op, Op::Add(_) | Op::Append(_))
                || conditions.iter().any(|it| usize::from(it.index) == at)
        };
        let is_typed = |at: usize| {
            let is_live = |slot: &u32| self.entries[*slot].deadline > registry.expiry_clock();
            self.has_collection(self.entries.find(ops[at].key).filter(is_live))
        };
        if registry.rules().steps && (0..ops.len()).any(|at| needs_value(at) && is_typed(at)) {
            return Verdict::refused(Code::WrongType);
        }

        // Removals are recorded only from the shard's first `AbsentSince` check on.
        if ops.iter().any(|it| matches!(it.op, Op::AbsentSince(_))) {
            self.removals.start(registry);
        }

        let results = self.apply_groups(registry, &ops, &conditions);
        assert_eq!(results.len(), ops.len(), "each operation has a result");
        Verdict::Now(Outcome::Receipts(results[..].into()))
    }

    /// Applies each atomic group of an admitted list, and returns the result of each operation.
    fn apply_groups(
        &mut self,
        registry: &mut SessionRegistry,
        ops: &[Keyed<'_>],
        conditions: &[IfValue<'_>],
    ) -> Vec<Receipt> {
        let mut results = Vec::with_capacity(ops.len());
        let mut drafts = Vec::new();
        let probes = self.prefetch_all(ops.iter().map(|it| it.key));

        for group in Group::split(ops, &probes, conditions) {
            // Evaluate the group on drafts, and store them if the cache has room.
            let evaluated = self.evaluate(registry, &group, &mut drafts, &mut results);
            let stored = evaluated.and_then(|()| {
                let now = registry.expiry_clock();
                let changes = drafts.iter().map(|it| it.pending(now));
                self.store_group(registry, changes).map_err(|_| Failure::Full)
            });
            drafts.clear();

            // A failed group stores nothing, and the failure replaces all of its results.
            if let Err(failure) = stored {
                results.truncate(group.start);
                results.resize(group.start + group.ops.len(), ops::to_receipt(Err(failure)));
            }
        }
        results
    }

    /// Runs an atomic group without storing its writes. Adds a draft (the pending state) of each
    /// key to `drafts`, and the result of each operation to `results`.
    ///
    /// A *check* is an operation that fails the whole group with `Conflict` if it does not hold. A
    /// *condition* ([`IfValue`]) decides only whether its own operation runs.
    fn evaluate<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        group: &Group<'a>,
        drafts: &mut Vec<Draft<'a>>,
        results: &mut Vec<Receipt>,
    ) -> Result<(), Failure> {
        assert!(drafts.is_empty(), "a group starts from the stored entries");

        let mut previous_outcome = Ok(0);
        for Operation { key, probe, op, condition } in group.operations() {
            let draft_index = self.find_or_add_draft(registry, drafts, probe, key);
            let draft = &mut drafts[draft_index];

            // A check refers to the stored entry, not to the draft.
            let stored = draft.found.map(|slot| &self.entries[slot]);
            if !self.passes_check(key, op, stored) {
                return Err(Failure::Conflict);
            }

            // A draft has only its changes to the stored value, so an operation needs both.
            let stored_value = stored.map_or(&[][..], |stored| stored.value());
            let outcome = match condition {
                // A condition also requires that the previous operation has not failed.
                Some(condition) => draft.apply_if(stored_value, op, condition, previous_outcome),
                None => draft.apply(stored_value, op),
            };
            results.push(ops::to_receipt(outcome));
            previous_outcome = outcome;
        }
        Ok(())
    }

    /// Returns the index of a key's draft, which is added if there is none. Operations on one key
    /// share a draft, so that each sees the effects of the earlier ones.
    #[inline(always)]
    fn find_or_add_draft<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        drafts: &mut Vec<Draft<'a>>,
        probe: Probe,
        key: &'a [u8],
    ) -> usize {
        if let Some(at) = drafts.iter().position(|it| it.key == key) {
            return at;
        }
        drafts.push(self.draft(registry, probe, key));
        drafts.len() - 1
    }

    /// Tests a `Check` or an `AbsentSince` against `cached`, the key's stored entry. Any other
    /// operation passes.
    #[inline(always)]
    fn passes_check(&self, key: &[u8], op: Op<&[u8]>, cached: Option<&CacheEntry>) -> bool {
        match op {
            // An absent key has version 0.
            Op::Check(expected) => expected == cached.map_or(0, |cached| cached.version),
            Op::AbsentSince(mark) => cached.is_none() && !self.removals.may_have_removed(key, mark),
            _ => true,
        }
    }

    fn draft<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        probe: Probe,
        key: &'a [u8],
    ) -> Draft<'a> {
        let found = self.live_entry(registry, &probe, key);
        let entry = match found.map(|slot| &self.entries[slot]) {
            Some(cached) => {
                let left_ms = remaining_ms(cached.deadline, registry.expiry_clock());
                Entry::stored(cached.value().len(), left_ms)
            }
            None => Entry::stored(0, 0),
        };
        let stored_deadline = found.map_or(Elapsed::MAX, |slot| self.entries[slot].deadline);
        Draft { key, probe, found, stored_deadline, entry, is_deleted: false }
    }

    /// Evaluates a put or a deletion, whose effect does not depend on the stored value.
    pub(in crate::machine::cache) fn draft_blind_write<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        keyed: &Keyed<'a>,
    ) -> Draft<'a> {
        let mut draft = self.draft(registry, self.probe(keyed.key), keyed.key);
        draft.apply(&[], keyed.op).expect("only an addition or an append can fail");
        draft
    }

    /// Atomically reads the entries of the requested keys, in order: as many as fit into a reply,
    /// and at least one.
    pub(in crate::machine) fn read_with_ttls(
        &self,
        registry: &SessionRegistry,
        range: Range,
        Fetch { keys, epoch, hold }: Fetch<'_>,
        at: ReadAt,
    ) -> View<'_> {
        // A hold reserves keys for one caller. A read that names a hold may use only those keys.
        let admitted = if hold == NO_HOLD {
            self.admit_keys(epoch, keys.iter().copied())
        } else if self.holds.admit(hold, &keys) {
            Ok(())
        } else {
            Err(Code::HoldEnded)
        };
        if let Err(code) = admitted {
            return View::Refused(code);
        }
        if !has_every_key(range, keys.iter().copied()) {
            return View::Refused(Code::BatchApart);
        }

        let mut entries = Vec::with_capacity(keys.len());
        let mut reply_bytes = 0;
        let probes = self.prefetch_all(keys.iter().copied());
        for (probe, key) in probes.into_iter().zip(keys) {
            let fetched = match self.view_admitted(registry, probe, key, at.clock) {
                View::Entry { version, value } => {
                    let slot = self.entries.find_at(&probe, key).expect("it was just read");
                    let now = registry.expiry_time(at.clock);
                    let left_ms = remaining_ms(self.entries[slot].deadline, now);
                    Fetched { version, left_ms, value }
                }
                // An absent key has version 0.
                View::Refused(Code::KeyUnknown) => Fetched { version: 0, left_ms: 0, value: &[] },
                // If one key is refused or has to wait, so does the whole read.
                other => return other,
            };

            reply_bytes += fetched.encoded_bytes();
            let fits = entries.is_empty() || reply_bytes <= VALUE_BYTES_MAX;
            if !fits {
                break;
            }
            entries.push(fetched);
        }

        assert!(!entries.is_empty(), "a read makes progress");
        View::Fetched { mark: registry.issued(), entries: entries.into() }
    }
}

impl<'a> Fetch<'a> {
    /// Decodes the keys of a read. Returns `None` if they are invalid.
    pub(in crate::machine) fn of(fetch: &wire::command::Fetch<'a>) -> Option<Fetch<'a>> {
        let &wire::command::Fetch { key, more, epoch, hold } = fetch;
        if more.len() > APPLY_OPS_MAX * (NAME_BYTES_MAX + 2) {
            return None;
        }
        let mut keys = read_keys(more).ok()?;
        keys.insert(0, key);

        let is_valid = keys.len() <= APPLY_OPS_MAX && keys.iter().all(|key| name::is_valid(key));
        is_valid.then_some(Fetch { keys, epoch, hold })
    }
}

/// Decodes a list of operations. Returns `None` if it is malformed, empty or too long.
pub(in crate::machine::cache) fn decode_list(list: &[u8]) -> Option<Vec<Keyed<'_>>> {
    let ops: Result<Vec<_>, _> = Keyed::each(list).take(APPLY_OPS_MAX + 1).collect();
    ops.ok().filter(|ops| list.len() <= APPLY_BYTES_MAX && (1..=APPLY_OPS_MAX).contains(&ops.len()))
}

/// The remaining TTL of an entry that has not expired, in milliseconds. It is rounded up to at
/// least 1, because callers take 0 to mean that the key does not exist.
fn remaining_ms(deadline: Elapsed, now: Elapsed) -> u64 {
    match deadline {
        Elapsed::MAX => NO_EXPIRY,
        _ => deadline.0.saturating_sub(now.0).div_ceil(1_000_000).max(1),
    }
}
