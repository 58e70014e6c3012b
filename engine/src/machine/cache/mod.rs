//! The cache: the authoritative entries behind every near cache. The code calls an entry a [`Line`].
//!
//! A write gives an entry the next number of the ledger's counter as its version. An entry is one block of memory ([`entry`]), and its
//! cost counts against a [`budget`]. When little of that is left, the leader chooses victims ([`replacement`], [`order`]). Changes are
//! logged for watchers ([`changes`]). A namespace may have a policy and its own part of the budget ([`namespaces`], [`adoption`]). A near
//! cache may own an entry ([`owners`]).
//!
//! # Invariants
//!
//! - From [`Level::EVICTION`] on, no write evicts. For lower levels, see [`compat`].
//! - The eviction order is the order of versions.
//! - An expired entry is never visible. A read returns [`View::Due`] until a log entry has advanced the clock that far, and a write
//!   removes the entry first.

pub(super) mod adoption;
mod changes;
mod codec;
mod compat;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
pub(super) mod entry;
mod foreign;
mod namespaces;
mod ops;
mod order;
mod owners;
mod recency;
mod removals;
pub(super) mod replacement;
pub(super) mod budget;
mod shadow;
mod show;
mod batch;
pub(super) mod prefetch;

pub(super) use self::ops::fetched_keys;
pub(super) use self::show::keys_of;

use self::adoption::AdoptionCursor;
use self::changes::Changes;
use self::compat::writes_evict;
use self::entry::cost::Charge;
use self::entry::{Blocks, Line, LineTable};
use self::namespaces::Namespace;
use self::order::{LINES_MAX, LineOrder};
use self::owners::LineOwner;
use self::recency::Recency;
use self::removals::Removals;
use self::replacement::Replacement;
use super::codec::Corrupt;
use super::collections::table::{Probe, Row, Table};
use super::context::Verdict;
use super::sessions::{Ledger, Timer};
use crate::level::Level;
use crate::machine::{Outcome, View};
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::cell::Cell;
use wire::limits::VALUE_BYTES_MAX;
use wire::lines::Became;
use wire::message::{self, CacheIncrement, CacheRequest};
use wire::namespaces::Policy;
use wire::{Code, Detail};

/// What a line that was written below [`Level::EVICTION`] costs besides its key and its value, in bytes. At every level a line is
/// refused that exceeds its whole budget by this count.
pub const LINE_OVERHEAD_BYTES: u64 = 96;

/// The longest text of a number of 64 bits, in bytes.
const NUMBER_BYTES_MAX: usize = 20;

/// What a line must be for a write to happen.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Precondition {
    Any,
    Absent,
    Version(u64),
}

impl Precondition {
    fn of(expect: message::Expect, version: u64) -> Precondition {
        match expect {
            message::Expect::Any => Precondition::Any,
            message::Expect::Absent => Precondition::Absent,
            message::Expect::Version => Precondition::Version(version),
        }
    }
}

/// One shard's cache lines.
pub(super) struct Cache {
    lines: LineTable,
    /// The [`COMMON`] one, then those of namespaces in the order in which they were given their budgets.
    pools: Vec<Pool>,
    /// What all of them may take.
    bytes_max: u64,
    /// Each may take twice its budget, because the other half of a split is still here.
    is_doubled: bool,
    /// [`LINES_MAX`], but for tests.
    lines_max: usize,
    namespaces: Table<Namespace>,
    /// The slot in which a namespace was last found. It is only a hint, and no state.
    recent_namespace: Cell<u32>,
    adoption: Option<AdoptionCursor>,
    owners: Table<LineOwner>,
    /// How many lines were written back since the start, and how many lost: no state.
    write_backs: u64,
    lost: u64,
    /// How many were evicted since the start: no state.
    evictions: u64,
    /// Lines that were read from a snapshot and are in no order yet, by version.
    read: BTreeMap<u64, u32>,
    reads: HitCounts,
    /// What changed lately: no state.
    changes: Changes,
    removals: Removals,
    /// Several writes are being done together: nothing is evicted before the last.
    is_batch: bool,
}

/// Reads that found their line, and others, since the start: no state.
#[derive(Default)]
struct HitCounts {
    hits: Cell<u64>,
    misses: Cell<u64>,
}

/// The pool of lines whose namespaces have no budget.
const COMMON: usize = 0;

/// Lines that share a budget, and make room for each other.
struct Pool {
    /// In the order of their versions: that of eviction.
    by_version: LineOrder,
    /// What they take, overhead included, and what they may take.
    bytes: u64,
    bytes_max: u64,
    /// The most bytes that the log entry being applied has to evict (`compat.rs`); 0 between log entries.
    owed_bytes: u64,
    /// As its namespace says: whether lines are evicted from it, and whether it still takes older ones in.
    evicts: bool,
    adopts: bool,
    /// The least that it held since its budget or its leader changed. Writes do not wait for that to be evicted: no state.
    tolerated: u64,
    /// Who is to go next: no state.
    replacement: Replacement,
    recency: Recency,
}

impl Pool {
    fn new(bytes_max: u64) -> Pool {
        Pool {
            by_version: LineOrder::EMPTY,
            bytes: 0,
            bytes_max,
            owed_bytes: 0,
            evicts: true,
            adopts: false,
            tolerated: 0,
            replacement: Replacement::default(),
            recency: Recency::new(),
        }
    }

    /// Somebody read one of its lines, or wrote it again.
    #[inline]
    fn note_read(&self, line: &Line) {
        self.recency.on_read(line, self.by_version.len());
    }

    /// Counts a line in this pool, which has this number, arms its timer and puts it last in the order of eviction. Gives its cost.
    #[inline]
    fn link(&mut self, number: usize, ledger: &mut Ledger, slot: u32, line: &mut Line) -> u64 {
        let cost = line.cost();
        self.bytes += cost;
        ledger.arm(line.deadline, line.version, Timer::LineExpiry(slot));
        if self.replacement.is_on() {
            self.replacement.on_linked(slot, cost);
        }
        line.pool = u8::try_from(number).expect("namespaces are few");
        line.rank = self.by_version.push(slot);
        cost
    }

    #[inline]
    fn unlink(&mut self, ledger: &mut Ledger, slot: u32, line: &Line) {
        ledger.disarm_expiry(line.deadline, line.version);
        self.leave(slot, line);
    }

    /// A line is counted here no more, and leaves the order of eviction.
    #[inline]
    fn leave(&mut self, slot: u32, line: &Line) {
        self.bytes = self.bytes.checked_sub(line.cost()).expect("it was counted here");
        if self.replacement.is_on() {
            self.replacement.on_unlinked(slot, line, &self.by_version);
        }
        self.by_version.remove(line.rank);
    }
}

impl Cache {
    /// No lines, which may take so many bytes.
    pub(super) fn new(secret: Secret, bytes_max: u64) -> Cache {
        Cache {
            lines: Table::of(secret, Blocks::new(bytes_max)),
            pools: alloc::vec![Pool::new(bytes_max)],
            bytes_max,
            is_doubled: false,
            lines_max: LINES_MAX,
            namespaces: Table::new(secret),
            recent_namespace: Cell::new(0),
            adoption: None,
            owners: Table::new(secret),
            write_backs: 0,
            lost: 0,
            evictions: 0,
            reads: HitCounts::default(),
            read: BTreeMap::new(),
            changes: Changes::default(),
            removals: Removals::default(),
            is_batch: false,
        }
    }

    /// How many lines there are.
    pub(super) fn len(&self) -> usize {
        self.lines.len()
    }

    /// What they take, in bytes.
    pub(super) fn bytes(&self) -> u64 {
        self.pools.iter().map(|pool| pool.bytes).sum()
    }

    /// How many were evicted since the start.
    pub(super) fn evictions(&self) -> u64 {
        self.evictions
    }

    /// How many reads found their line, and how many did not, since the start.
    pub(super) fn reads(&self) -> (u64, u64) {
        (self.reads.hits.get(), self.reads.misses.get())
    }

    /// Where a key would be.
    #[inline]
    pub(super) fn probe(&self, key: &[u8]) -> Probe {
        self.lines.probe(key)
    }

    /// A line as it is at `at`, which is not before the clock.
    #[inline]
    pub(super) fn view(&self, ledger: &Ledger, probe: Probe, key: &[u8], at: Elapsed) -> View<'_> {
        if self.is_hidden(key) {
            return View::Refused(Code::Busy);
        }
        let Some(slot) = self.lines.find_at(&probe, key) else {
            self.count_read(key, |reads| &reads.misses);
            let pool = &self.pools[self.pool_of(key, u64::MAX)];
            pool.replacement.in_shadow(|shadow| shadow.on_read(&probe, None));
            return View::Refused(Code::KeyUnknown);
        };
        let line = &self.lines[slot];
        // Its end is in the log: whoever reads later sees no earlier clock.
        if line.deadline <= ledger.expiry_clock() {
            return View::Refused(Code::KeyUnknown);
        }
        if is_due(line.deadline, ledger.expiry_time(at)) {
            return View::Due;
        }
        self.count_read(key, |reads| &reads.hits);
        let pool = &self.pools[usize::from(line.pool)];
        pool.note_read(line);
        pool.replacement.in_shadow(|shadow| shadow.on_read(&probe, Some(line.cost())));
        View::Line { version: line.version, value: line.value() }
    }

    /// When a line's time to live is over, if it is there.
    pub(super) fn ends(&self, key: &[u8]) -> Option<Elapsed> {
        Some(self.lines[self.lines.find(key)?].deadline)
    }

    /// Does what a call asks for.
    pub(super) fn request(&mut self, ledger: &mut Ledger, request: CacheRequest<'_>) -> Verdict {
        if self.awaits_owner(&request) {
            return Verdict::NotYet;
        }
        Verdict::Now(match request {
            CacheRequest::CachePut(it) => {
                let expect = Precondition::of(it.expect, it.version);
                self.put(ledger, it.key, it.value, it.ttl_ms, expect)
            }
            CacheRequest::CacheDelete(it) => {
                self.delete(ledger, it.key, Precondition::of(it.expect, it.version))
            }
            CacheRequest::CacheTouch(it) => self.touch(ledger, it.key, it.ttl_ms),
            CacheRequest::CacheIncrement(it) => self.increment(ledger, &it),
            CacheRequest::CacheAppend(it) => self.append(ledger, it.key, it.value),
            CacheRequest::CacheOwn(it) => self.own(ledger, &it),
            CacheRequest::CacheWriteBack(it) => self.write_back(ledger, &it),
            CacheRequest::CacheUpdate(it) => self.update(ledger, &it),
            CacheRequest::CacheConfigure(it) => {
                let setter = ledger.setter(it.call);
self.configure(ledger, it.namespace, Policy::of(&it), None, setter)
            }
            CacheRequest::CacheSetPolicy(it) => {
                let setter = ledger.setter(it.call);
self.configure(ledger, it.namespace, Policy::set_by(&it), Some(it.on_full), setter)
            }
            CacheRequest::CacheCheck(it) => {
                let found = self.live_line(ledger, &self.lines.probe(it.key), it.key);
                let refused = self.refusal(ledger, found, batch::checked(it.expect, it.version));
                let token = found.map_or(0, |slot| self.lines[slot].version);
                refused.unwrap_or(Outcome::Done { token })
            }
            // A read is no call.
            CacheRequest::CacheGet(_)
            | CacheRequest::CacheList(_)
            | CacheRequest::CacheWatch(_)
            | CacheRequest::CacheFill(_)
            | CacheRequest::CacheLookup(_)
            | CacheRequest::CacheFollow(_)
            | CacheRequest::CacheAnnounce(_)
            | CacheRequest::CacheRead(_)
            | CacheRequest::CacheFetch(_)
            | CacheRequest::CacheNamespaces(_)
            | CacheRequest::CacheNeverEvicting(_)
            | CacheRequest::CacheShow(_)
            // `apply/` handles these three.
            | CacheRequest::CacheApply(_)
            | CacheRequest::CacheOnce(_)
            | CacheRequest::CacheBatch(_) => Outcome::refused(Code::UnknownKind),
        })
    }

    fn put(
        &mut self,
        ledger: &mut Ledger,
        key: &[u8],
        value: &[u8],
        ttl_ms: u32,
        expect: Precondition,
    ) -> Outcome {
        if !self.may_have(key, value.len()) {
            return Outcome::refused(Code::OverBudget);
        }
        let probe = self.lines.probe(key);
        let found = self.live_line(ledger, &probe, key);
        if let Some(refused) = self.refusal(ledger, found, expect) {
            return refused;
        }
        if self.is_full(ledger, found, key, value.len()) {
            return Outcome::refused(Code::StateFull);
        }
        let deadline = self.deadline_of(key, ttl_ms, ledger.expiry_clock());
        Outcome::Done { token: self.write(ledger, (probe, found), (key, 0, value), deadline) }
    }

    /// Whether a line would have room if it were alone.
    fn may_have(&self, key: &[u8], value_bytes: usize) -> bool {
        (key.len() + value_bytes) as u64 + LINE_OVERHEAD_BYTES <= self.budget_of(key)
    }

    /// Writes an entry, which is `found` or new. The value follows the first `kept` bytes of the old value. Returns the new version.
    #[inline]
    fn write(
        &mut self,
        ledger: &mut Ledger,
        (probe, found): (Probe, Option<u32>),
        (key, kept, value): (&[u8], usize, &[u8]),
        deadline: Elapsed,
    ) -> u64 {
        let version = ledger.issue();
        let pool = self.pool_of(key, version);
        let length = key.len() + kept + value.len();
        let charged = |before: Charge| match ledger.level() >= Level::EVICTION {
            true => before.after_write(length),
            false => before,
        };
        let (slot, line, resized) = match found {
            Some(slot) => {
                self.keep_line(slot);
                let line = self.lines.row_mut(slot);
                let charge = charged(line.charge);
                self.pools[usize::from(line.pool)].unlink(ledger, slot, line);
                (line.version, line.charge) = (version, charge);
                line.deadline = newest_deadline(deadline, line.deadline);
                let resized = line.set_value(kept, value);
                self.pools[pool].note_read(line);
                (slot, line, resized)
            }
            None => {
                let charge = charged(Charge::FLAT);
                let insert = |it: &mut Blocks| it.insert(key, value, version, deadline, charge);
                let slot = self.lines.insert_by(probe, insert);
                let line = self.lines.row_mut(slot);
                self.pools[pool].note_added(&probe, line);
                (slot, line, None)
            }
        };
        let cost = self.pools[pool].link(pool, ledger, slot, line);
        if let Some(resized) = resized {
            self.lines.rows_mut().on_resized(slot, resized);
        }
        let Pool { by_version, bytes_max, .. } = &mut self.pools[pool];
        if by_version.is_sparse(*bytes_max) {
            // A rank is in no snapshot.
            let lines = self.lines.rows_mut();
            by_version.merge_next(|slot, rank| lines[slot].rank = rank);
        }
        self.pools[pool].replacement.in_shadow(|shadow| shadow.on_written(&probe, cost));
        if ledger.level() >= Level::WATCHED {
            self.changes.note(version, Became::Written, key);
        }
        if writes_evict(ledger) {
            self.make_room(ledger, pool, cost);
        }
        version
    }

    /// Gives a line another time to live.
    fn touch(&mut self, ledger: &mut Ledger, key: &[u8], ttl_ms: u32) -> Outcome {
        let probe = self.lines.probe(key);
        let Some(slot) = self.live_line(ledger, &probe, key) else {
            return Outcome::refused(Code::KeyUnknown);
        };
        let line = &self.lines[slot];
        let kept = line.value().len();
        // Its namespace may have been given a budget since it was written.
        if !self.may_have(key, kept) {
            return Outcome::refused(Code::OverBudget);
        }
        let deadline =
            if is_touched() { line_deadline(ttl_ms, ledger.expiry_clock()) } else { line.deadline };
        Outcome::Done { token: self.write(ledger, (probe, Some(slot)), (key, kept, &[]), deadline) }
    }

    /// Writes a line with more at its end.
    fn append(&mut self, ledger: &mut Ledger, key: &[u8], more: &[u8]) -> Outcome {
        let probe = self.lines.probe(key);
        let Some(slot) = self.live_line(ledger, &probe, key) else {
            return self.put(ledger, key, more, 0, Precondition::Any);
        };
        let (kept, deadline) =
            (appended_to(self.lines[slot].value()).len(), self.lines[slot].deadline);
        if kept + more.len() > VALUE_BYTES_MAX {
            return Outcome::refused(Code::TooLarge);
        }
        if !self.may_have(key, kept + more.len()) {
            return Outcome::refused(Code::OverBudget);
        }
        if self.is_full(ledger, Some(slot), key, kept + more.len()) {
            return Outcome::refused(Code::StateFull);
        }
        Outcome::Done {
            token: self.write(ledger, (probe, Some(slot)), (key, kept, more), deadline),
        }
    }

    /// Adds to the number that a line has.
    fn increment(&mut self, ledger: &mut Ledger, asked: &CacheIncrement<'_>) -> Outcome {
        let &CacheIncrement { by, ttl_ms, key, .. } = asked;
        let probe = self.lines.probe(key);
        let found = self.live_line(ledger, &probe, key);
        let Some(sum) = self.sum(found, by.cast_signed()) else {
            return Outcome::refused(Code::NotANumber);
        };
        let text = alloc::format!("{sum}");
        if !self.may_have(key, text.len()) {
            return Outcome::refused(Code::OverBudget);
        }
        if self.is_full(ledger, found, key, text.len()) {
            return Outcome::refused(Code::StateFull);
        }
        let deadline = match found {
            Some(slot) => counted_deadline(self.lines[slot].deadline),
            None => self.deadline_of(key, ttl_ms, ledger.expiry_clock()),
        };
        self.write(ledger, (probe, found), (key, 0, text.as_bytes()), deadline);
        Outcome::Done { token: sum.cast_unsigned() }
    }

    /// What a line comes to when it is counted up.
    fn sum(&self, found: Option<u32>, by: i64) -> Option<i64> {
        let before = found.filter(|_| counts_on()).map_or(Some(0), |slot| self.number_at(slot));
        add_unless_overflow(before?, by)
    }

    /// The number that a line has, if it has one.
    fn number_at(&self, slot: u32) -> Option<i64> {
        let text = self.lines[slot].value();
        // Whatever zeros stand before it: a long value is not read through.
        let text = (text.len() <= NUMBER_BYTES_MAX).then_some(text)?;
        core::str::from_utf8(text).ok()?.parse().ok()
    }

    /// From now on each change has a number: nothing is known of those before.
    pub(super) fn begin_changes(&mut self, ledger: &Ledger) {
        self.changes.begin(ledger.issued() + 1);
    }

    /// The recent changes, for a snapshot that seeds a child or a follower.
    pub(super) fn recent_changes(&self) -> Vec<u8> {
        self.changes.encode_recent()
    }

    /// Takes those from a snapshot that is being read. Any but a seed has none.
    pub(super) fn inherit_changes(&mut self, bytes: &[u8]) -> Result<(), Corrupt> {
        if bytes.is_empty() {
            Ok(())
        } else {
            self.changes.inherit(bytes).ok_or(Corrupt::Malformed)
        }
    }

    fn delete(&mut self, ledger: &mut Ledger, key: &[u8], expect: Precondition) -> Outcome {
        let found = self.live_line(ledger, &self.lines.probe(key), key);
        if let Some(refused) = self.refusal(ledger, found, expect) {
            return refused;
        }
        match found {
            Some(slot) => Outcome::Done { token: self.remove_line(ledger, slot, Became::Deleted) },
            None => Outcome::refused(Code::KeyUnknown),
        }
    }

    /// A line's time ran out.
    pub(super) fn line_due(&mut self, ledger: &mut Ledger, slot: u32) {
        assert!(self.lines[slot].deadline <= ledger.expiry_clock(), "a line never ends early");
        self.remove_line(ledger, slot, Became::Expired);
    }

    /// The line of a key. One whose time is over but whose timer has not fired goes here.
    #[inline]
    fn live_line(&mut self, ledger: &mut Ledger, probe: &Probe, key: &[u8]) -> Option<u32> {
        let slot = self.lines.find_at(probe, key)?;
        if self.lines[slot].deadline <= ledger.expiry_clock() {
            self.line_due(ledger, slot);
            return None;
        }
        Some(slot)
    }

    /// Why a line is not what a write expects; none if it is.
    #[inline]
    fn refusal(
        &self,
        ledger: &Ledger,
        found: Option<u32>,
        expect: Precondition,
    ) -> Option<Outcome> {
        let other = |version| {
            assert!(version > 0, "a line that is there has a version");
            let stood = Detail::Version(told(version, expect));
            Some(ledger.refused_for(Code::VersionMismatch, stood))
        };
        let found = found.filter(|_| expect != Precondition::Any);
        match (expect, found.map(|slot| self.lines[slot].version)) {
            (Precondition::Any, _) | (Precondition::Absent, None) => None,
            (_, Some(_)) if !is_looked_at(expect) => None,
            (Precondition::Absent, Some(version)) => other(version),
            (Precondition::Version(_), None) => Some(Outcome::refused(Code::KeyUnknown)),
            (Precondition::Version(wanted), Some(version)) if wanted == version => None,
            (Precondition::Version(_), Some(version)) => other(version),
        }
    }

    fn remove_line(&mut self, ledger: &mut Ledger, slot: u32, became: Became) -> u64 {
        assert!(!became.is_there(), "it is removed");
        self.keep_line(slot);
        let line = &self.lines[slot];
        let (pool, probe) = (&mut self.pools[usize::from(line.pool)], self.lines.probe(line.key()));
        pool.unlink(ledger, slot, line);
        if became != Became::Evicted {
            pool.replacement.in_shadow(|shadow| shadow.on_ended(&probe));
        }
        if ledger.level() >= Level::WATCHED && is_told(became) {
            self.changes.note(ledger.issue(), became, line.key());
        }
        let version = line.version;
        if self.removals.is_started() {
            self.removals.note(line.key(), version);
        }
        self.lines.remove_by(probe, slot, Blocks::remove);
        self.lines.trim(&probe);
        version
    }
}

/// What is appended stands behind what was there.
fn appended_to(value: &[u8]) -> &[u8] {
    if mutant::on(Mutant::AppendReplaces) { &[] } else { value }
}

/// Who is refused is told the version that is there.
fn told(version: u64, expect: Precondition) -> u64 {
    match expect {
        Precondition::Version(wanted) if mutant::on(Mutant::DetailOfWanted) => wanted,
        _ => version,
    }
}

/// What a write expects of the line is looked at.
fn is_looked_at(expect: Precondition) -> bool {
    match expect {
        Precondition::Any => false,
        Precondition::Absent => !mutant::on(Mutant::ExpectAbsentIgnored),
        Precondition::Version(_) => !mutant::on(Mutant::ExpectVersionIgnored),
    }
}

/// A line that is touched has another time to live.
fn is_touched() -> bool {
    !mutant::on(Mutant::TouchKeepsTime)
}

/// A number is counted up from what it was.
fn counts_on() -> bool {
    !mutant::on(Mutant::CountFromNothing)
}

/// An increment that overflows is refused.
fn add_unless_overflow(count: i64, by: i64) -> Option<i64> {
    if mutant::on(Mutant::CounterWraps) {
        Some(count.wrapping_add(by))
    } else {
        count.checked_add(by)
    }
}

/// A key is not returned after its deadline by the reader's clock, even if no entry has expired it yet.
fn is_due(deadline: Elapsed, at: Elapsed) -> bool {
    deadline <= at && !mutant::on(Mutant::ReadAfterDeadline)
}

/// A line that is counted up keeps its time to live.
fn counted_deadline(deadline: Elapsed) -> Elapsed {
    if mutant::on(Mutant::CountForgetsTime) { Elapsed::MAX } else { deadline }
}

/// Whoever watches a line is told of its end, whatever it was.
fn is_told(became: Became) -> bool {
    became == Became::Deleted || !mutant::on(Mutant::EndsUntold)
}

/// A write without a time to live takes away what the one before gave.
fn newest_deadline(deadline: Elapsed, before: Elapsed) -> Elapsed {
    let kept = deadline == Elapsed::MAX && mutant::on(Mutant::LineTimeKept);
    if kept { before } else { deadline }
}

/// A line lives as long as its write says, and without a time to live until it is replaced.
fn line_deadline(ttl_ms: u32, now: Elapsed) -> Elapsed {
    if ttl_ms == 0 || mutant::on(Mutant::LineForEver) {
        return Elapsed::MAX;
    }
    now + if mutant::on(Mutant::LineShort) { millis(ttl_ms) / 2 } else { millis(ttl_ms) }
}
