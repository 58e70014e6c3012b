//! Idempotency records: the outcomes of requests with an idempotency key, kept so that a retry
//! through any gateway gets the same outcome.
//!
//! A busy shard holds millions, so they are stored in *batches* of up to 1,024 that share one timer
//! and one snapshot row. A batch accepts new records for [`BATCH_OPEN_MS`], and is dropped
//! [`IDEMPOTENCY_MS`] after that. Records never change.
//!
//! Each batch belongs to one principal, which alone sees its records. The anonymous principal's
//! records are visible to all, so a retry finds its record even if the client has obtained a
//! credential since the first attempt.
//!
//! ```text
//! batch:  number u64 | deadline u64 | principal u32, from version 14 on
//!           | records u32 | records x ( key 15 | outcome, as in a session's row )
//! ```
//!
//! # Invariants
//!
//! - A record is never dropped early to make room. At [`IDEMPOTENCY_RECORDS_MAX`], new keys are
//!   refused instead.
//! - The hash index from keys to records is derived from the batches, and affects only speed. It
//!   has many small tables, so that growing one is a short pause.

use super::codec::{put_outcome, put_principal, read_outcome, read_principal};
use super::{SessionRegistry, Timer};
use crate::budget::node::Shortage;
use crate::level::Level;
use crate::limits::IDEMPOTENCY_RECORDS_MAX;
use crate::machine::codec::{Corrupt, Part, RowReader, put_count, put_owed, saved_row, walk};
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::collections::table::{Row, Table};
use crate::machine::tenancy::Tally;
use crate::machine::{ApplyContext, Outcome};
use crate::secret::Secret;
use crate::share::Fill;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use hashbrown::HashTable;
use wire::auth::PrincipalId;
use wire::bytes::{Put, array_at};
use wire::limits::IDEMPOTENCY_MS;

const BATCH_RECORDS: u32 = 1024;
/// The time for which a batch accepts new records, in milliseconds.
const BATCH_OPEN_MS: u32 = 10_000;
const INDEX_TABLES: usize = 1024;
/// The number of dropped records that count as one step of a log entry's work budget.
const RECORDS_PER_STEP: usize = 4;

/// The first 120 bits of an idempotency key. The truncation leaves a byte of each `Record` for its
/// `is_other` flag.
type Key = [u8; 15];

/// A shard's idempotency records.
pub(super) struct Records {
    batches: Table<Batch>,
    /// Maps each principal to the slot of its newest batch.
    newest: BTreeMap<PrincipalId, u32>,
    /// A hash index from key to record location: the batch's slot times [`BATCH_RECORDS`], plus the
    /// position in the batch. Empty while there is no record.
    index: Vec<HashTable<u32>>,
    len: usize,
    secret: Secret,
}

struct Batch {
    number: u64,
    deadline: Elapsed,
    principal: PrincipalId,
    records: Vec<Record>,
    /// The outcomes that cannot be stored as a single token in `Record::value`.
    others: Vec<Outcome>,
}

struct Record {
    key: Key,
    /// True if `value` is an index into [`Batch::others`]; false if it is the outcome's token.
    is_other: bool,
    value: u64,
}

impl Row for Batch {
    type Key = u64;
    fn key(&self) -> &u64 {
        &self.number
    }
}

impl Batch {
    fn outcome(&self, record: &Record) -> Outcome {
        match record.is_other {
            true => self.others[record.value as usize].clone(),
            false => Outcome::Done { token: record.value },
        }
    }

    fn put(&self, out: &mut Vec<u8>, level: Level) {
        out.put_u64(self.number);
        out.put_u64(self.deadline.0);
        put_principal(out, self.principal, level);
        put_count(out, self.records.len());
        for record in &self.records {
            out.put(&record.key);
            put_outcome(out, &self.outcome(record));
        }
    }
}

fn record_at(batches: &Table<Batch>, place: u32) -> &Record {
    &batches[place / BATCH_RECORDS].records[(place % BATCH_RECORDS) as usize]
}

/// Selects the index table for a hash. Uses the middle bits, because each `HashTable` uses the
/// lowest and highest bits.
fn table_of(hash: u64) -> usize {
    (hash >> 32) as usize % INDEX_TABLES
}

impl Records {
    pub(super) fn new(secret: Secret) -> Records {
        Records {
            batches: Table::new(secret),
            newest: BTreeMap::new(),
            index: Vec::new(),
            len: 0,
            secret,
        }
    }

    /// The location of the principal's record for a key, or else of the anonymous principal's
    /// record.
    fn find(&self, principal: PrincipalId, key: &Key) -> Option<u32> {
        if self.index.is_empty() {
            return None;
        }

        let hash = self.secret.hash(key);
        let find = |principal| {
            let is_match = |place: &u32| {
                record_at(&self.batches, *place).key == *key
                    && self.batches[place / BATCH_RECORDS].principal == principal
            };
            self.index[table_of(hash)].find(hash, is_match).copied()
        };

        match find(principal) {
            None if principal != PrincipalId::ANONYMOUS => find(PrincipalId::ANONYMOUS),
            found => found,
        }
    }

    fn push(&mut self, slot: u32, key: Key, outcome: &Outcome) {
        let Batch { records, others, .. } = self.batches.row_mut(slot);
        assert!(records.len() < BATCH_RECORDS as usize, "the batch has room");
        let place = slot * BATCH_RECORDS + records.len() as u32;
        records.push(match outcome {
            Outcome::Done { token } => Record { key, is_other: false, value: *token },
            other => {
                others.push(other.clone());
                Record { key, is_other: true, value: others.len() as u64 - 1 }
            }
        });

        let Records { batches, index, secret, len, .. } = self;
        index.resize_with(INDEX_TABLES, HashTable::new);
        let hash = secret.hash(&key);
        let rehash = |place: &u32| secret.hash(&record_at(batches, *place).key);
        index[table_of(hash)].insert_unique(hash, place, rehash);
        *len += 1;
    }

    /// Saves a batch of records for the snapshot in progress. Call this before changing the batch.
    fn save_for_snapshot(&mut self, slot: u32, level: Level) {
        if self.batches.is_needed_by_snapshot(slot) {
            let bytes = saved_row(|out| self.batches[slot].put(out, level));
            self.batches.save(slot, bytes);
        }
    }
}

impl SessionRegistry {
    /// Returns the outcome that `principal` recorded under an idempotency key. Falls back to the
    /// anonymous principal's record.
    pub(in crate::machine) fn recorded(
        &self,
        principal: PrincipalId,
        key: [u8; 16],
    ) -> Option<Outcome> {
        let place = self.records.find(principal, &array_at(&key, 0))?;
        let batches = &self.records.batches;
        Some(batches[place / BATCH_RECORDS].outcome(record_at(batches, place)))
    }

    /// True if the shard has reached `IDEMPOTENCY_RECORDS_MAX`, so that requests with new
    /// idempotency keys must be refused. Lock waits that have already begun may still add records
    /// beyond the limit.
    pub(in crate::machine) fn are_records_full(&self) -> bool {
        self.records.len >= IDEMPOTENCY_RECORDS_MAX
    }

    /// Like `are_records_full`, but also true during a shortage, which does not stop deletes and
    /// cancellations.
    pub(in crate::machine) fn are_records_full_or_short(&self) -> bool {
        self.are_records_full() || self.shortage.has(Shortage::RECORDS)
    }

    pub(in crate::machine) fn records_fill(&self) -> Fill {
        Fill::of(self.records.len, IDEMPOTENCY_RECORDS_MAX)
    }

    /// Continues an incremental count of a principal's idempotency records.
    pub(in crate::machine) fn count_records(&self, principal: PrincipalId, tally: Tally) -> Tally {
        tally.step(self.records.batches.slots(), |slot| {
            let batch = self.records.batches.get(slot).filter(|it| it.principal == principal)?;
            Some(batch.records.len() as u64)
        })
    }

    /// Records an outcome under an idempotency key, unless the key already has a record.
    pub(in crate::machine) fn record(
        &mut self,
        principal: PrincipalId,
        key: [u8; 16],
        outcome: &Outcome,
    ) {
        // Shorten the key to a `Key`, because a record stores only the first 15 bytes.
        let key = array_at(&key, 0);
        if self.records.find(principal, &key).is_some() {
            return;
        }

        // A principal's records are stored in batches, each of which expires as a whole. Use the
        // newest batch if it has room and lasts as long as this record must.
        let keep_until = self.clock + millis(IDEMPOTENCY_MS);
        let accepts_record = |batch: &Batch| {
            batch.records.len() < BATCH_RECORDS as usize && batch.deadline >= keep_until
        };
        let newest = self.records.newest.get(&principal).copied();
        let slot = match newest.filter(|slot| accepts_record(&self.records.batches[*slot])) {
            Some(slot) => slot,
            None => {
                // The new batch lasts longer than needed, so that later records can join it.
                let batch_number = self.issue_number();
                let deadline = keep_until + millis(BATCH_OPEN_MS);
                self.add_batch(batch_number, deadline, principal)
            }
        };

        self.records.save_for_snapshot(slot, self.sessions.walk_level);
        self.records.push(slot, key, outcome);
    }

    fn add_batch(&mut self, number: u64, deadline: Elapsed, principal: PrincipalId) -> u32 {
        let Records { batches, newest, .. } = &mut self.records;
        let batch = Batch { number, deadline, principal, records: Vec::new(), others: Vec::new() };
        let slot = batches.insert(batch);
        assert!(slot < u32::MAX / BATCH_RECORDS, "the limit keeps batches few");

        if newest.get(&principal).is_none_or(|newest| batches[*newest].number < number) {
            newest.insert(principal, slot);
        }

        self.timers.arm(deadline, number, Timer::Records(slot));
        slot
    }

    /// Drops a batch of idempotency records whose timer has fired.
    pub(in crate::machine) fn drop_records(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        let records = &mut self.records;
        records.save_for_snapshot(slot, self.sessions.walk_level);
        let batch = records.batches.remove(slot);
        assert!(batch.deadline <= context.now, "no record is dropped early");

        // Remove each record from the hash index. The index identifies a record by its place:
        // the batch's slot times `BATCH_RECORDS`, plus the record's position in the batch.
        let first_place = slot * BATCH_RECORDS;
        for (place, record) in (first_place..).zip(&batch.records) {
            let hash = records.secret.hash(&record.key);
            let table = &mut records.index[table_of(hash)];
            table.find_entry(hash, |it| *it == place).expect("each record is indexed").remove();
        }

        // Charge that work to the entry's budget. A batch is dropped whole, even beyond the budget.
        for _ in 0..batch.records.len() / RECORDS_PER_STEP {
            context.step();
        }

        if records.newest.get(&batch.principal) == Some(&slot) {
            records.newest.remove(&batch.principal);
        }

        // With the last record, free the index's tables too.
        records.len -= batch.records.len();
        if records.len == 0 {
            records.index = Vec::new();
        }
    }

    // ---- Snapshots ----

    pub(in crate::machine) fn record_batches(&self) -> usize {
        self.records.batches.len()
    }

    pub(in crate::machine) fn begin_walk_records(&mut self) {
        self.records.batches.begin_walk();
    }

    pub(in crate::machine) fn walk_records(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        let level = self.sessions.walk_level;
        walk(&mut self.records.batches, slice, out, |batches, owed, out| {
            put_owed(out, owed, |out| batches[owed.slot].put(out, level));
        })
    }

    pub(in crate::machine) fn read_records(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let number = from.u64()?;
        let deadline = from.time()?;
        let principal = read_principal(from)?;
        let count = from.u32()?;
        if count > BATCH_RECORDS || self.records.batches.find(&number).is_some() {
            return Err(Corrupt::Malformed);
        }

        let slot = self.add_batch(number, deadline, principal);
        for _ in 0..count {
            let key = from.array()?;
            self.records.push(slot, key, &read_outcome(from)?);
        }
        Ok(Part::Last)
    }

    /// Frees as many idempotency records as the work budget `slice` allows. Returns true if none is
    /// left.
    pub(in crate::machine) fn free_records_slice(&mut self, slice: &mut Slice) -> bool {
        self.records.batches.free_slice(slice, |_, _| true)
    }

    /// Appends the snapshot rows of all record batches, in bytewise order.
    #[cfg(any(test, feature = "simulator"))]
    pub(in crate::machine) fn put_sorted_records(&self, out: &mut Vec<u8>) {
        use crate::machine::codec::{put_sorted, row};
        let batches = self.records.batches.iter();
        put_sorted(out, batches.map(|(_, batch)| row(|out| batch.put(out, self.level))));
    }

    /// Checks that the hash index matches the records. Returns the number of timers that the
    /// records need, one per batch.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) fn verify_records(&self) -> usize {
        let records = &self.records;
        for (slot, batch) in records.batches.iter() {
            for (place, record) in (slot * BATCH_RECORDS..).zip(&batch.records) {
                let found = records.find(batch.principal, &record.key);
                assert_eq!(found, Some(place), "a principal has one record of a key");
            }
        }
        assert_eq!(records.index.iter().map(HashTable::len).sum::<usize>(), records.len);
        records.batches.len()
    }

    /// Overrides the record count, to test the limit.
    #[cfg(test)]
    pub(in crate::machine) fn pretend_records(&mut self, count: usize) {
        self.records.len = count;
    }
}
