//! Room beyond a full database's limit, for its consumers.
//!
//! A consumer often grows a database a little while it empties it: it moves a job to a list that
//! does not exist yet, or sets a lock on it. If that were refused, a full queue could never drain.
//! So a group that takes elements from a collection may exceed the limit, up to a total that is
//! called the database's *overdraft*.
//!
//! The memory that a group frees reduces the overdraft. A write that grows the database and still
//! fits ends the overdraft, because it shows that the database is within its limit again.

use crate::limits::OVERDRAFT_BYTES_MAX;
use crate::machine::cache::entry::cost::TIMER_BYTES;
use crate::machine::cache::lists::{Change, Full, Pending};
use crate::machine::cache::{COMMON, Cache};
use crate::machine::codec::{Corrupt, RowReader};
use crate::machine::sessions::SessionRegistry;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::cache::redis;

/// The part of a shard's cache that an overdraft may equal in size.
const OVERDRAFT_PART: u64 = 16;

/// The overdraft of each Redis database that has one, in bytes.
#[derive(Default)]
pub(in crate::machine::cache) struct Overdrafts(BTreeMap<u8, u64>);

impl Overdrafts {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Appends the overdrafts to a snapshot's head: `count u8`, and `database u8 | bytes u64` each.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.put_u8(self.0.len() as u8);
        for (database, bytes) in &self.0 {
            out.put_u8(*database);
            out.put_u64(*bytes);
        }
    }

    pub fn read(from: &mut RowReader<'_>) -> Result<Overdrafts, Corrupt> {
        let each = (0..from.u8()?).map(|_| Ok((from.u8()?, from.u64()?)));
        each.collect::<Result<_, _>>().map(Overdrafts)
    }
}

impl Cache {
    /// Like `store_group`, for a group that may need an overdraft, or change one.
    #[cold]
    pub(in crate::machine::cache) fn store_with_overdraft(
        &mut self,
        registry: &mut SessionRegistry,
        group: &[Pending<'_>],
    ) -> Result<(), Full> {
        let Some(database) = self.database_of_all(group) else {
            return self.store_group(registry, group.iter().copied());
        };
        let owed = self.overdrafts.0.get(&database).copied().unwrap_or(0);
        let growth: i64 = group.iter().map(|it| self.growth_of(it)).sum();

        // A deletion's timer pays for as many bytes of growth, even in a full database.
        let shows_room = growth > (TIMER_BYTES * group.len() as u64).cast_signed();
        let fits = self.store_group(registry, group.iter().copied()).is_ok();
        let owed = if fits {
            if shows_room { 0 } else { owed.saturating_add_signed(growth.min(0)) }
        } else {
            let owed = owed.saturating_add_signed(growth);
            let owed_max = OVERDRAFT_BYTES_MAX.min(self.bytes_max / OVERDRAFT_PART);
            if (growth > 0 && owed > owed_max) || !self.consumes(group) {
                return Err(Full);
            }
            group.iter().for_each(|pending| self.store(registry, *pending));
            owed
        };

        self.overdrafts.0.insert(database, owed);
        self.overdrafts.0.retain(|_, owed| *owed > 0);
        Ok(())
    }

    /// The Redis database that has all keys of a group, if it has a pool of its own.
    fn database_of_all(&self, group: &[Pending<'_>]) -> Option<u8> {
        let first = group.first()?.lookup.key;
        let database = redis::database_of(first)?;

        let has_all = group.iter().all(|it| redis::database_of(it.lookup.key) == Some(database));
        (has_all && self.pool_of_write(first) != COMMON).then_some(database)
    }

    /// True if a group takes elements from a collection, and the table has room for its new keys.
    fn consumes(&self, group: &[Pending<'_>]) -> bool {
        let takes = |Pending { lookup, change }: &Pending<'_>| {
            let stored = lookup.found.and_then(|slot| self.collection_at(slot));
            stored.is_some_and(|stored| match change {
                Change::Collection { collection, .. } => collection.len() < stored.len(),
                other => matches!(other, Change::Removed),
            })
        };
        group.iter().any(takes) && self.entries.len() + group.len() <= self.entries_max
    }

    /// The bytes by which a change raises its entry's cost, not counting a timer.
    fn growth_of(&self, &Pending { lookup, change }: &Pending<'_>) -> i64 {
        let stored = lookup.found.map(|slot| &self.entries[slot]);
        match change {
            Change::None | Change::DeletedAbsent => 0,
            Change::Removed => stored.map_or(0, |it| -it.cost_without_timer().cast_signed()),
            Change::Collection { header, collection, .. } => {
                self.growth_with(lookup, header, collection)
            }
            Change::Written { kept, tail, .. } => {
                let kept_cost = stored.filter(|_| kept > 0).map_or(0, |it| it.collection_cost());
                self.growth_to(lookup.found, lookup.key.len() + kept + tail.len(), kept_cost)
            }
        }
    }
}
