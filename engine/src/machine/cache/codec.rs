//! The cache's rows in a snapshot.
//!
//! ```text
//! entry:      version u64 | deadline u64 | key | value [ | charge u8 [ | a collection (`typed/codec.rs`) ] ]
//! namespace:  policy | since u64 | pool u8 | pooled above u64 | name [ | on full u8 | adopts u8 [ | the principal that set the budget u32 [ | divisor u32 [ | auto u8 ] ] ] ]
//! owner:      near cache 16 | version u64 | number u64 | deadline u64 | key [ | the entry's deadline u64 ]
//! ```
//!
//! Fields in brackets are omitted when they have their default values, as they always do below
//! level 14. A principal is stored from level 19 on, a divisor from level 20 on, and the
//! eviction policy `auto` from level 24 on.

use super::channels::Channels;
use super::entry::cost::Charge;
use super::namespaces::Namespace;
use super::owners::EntryOwner;
use super::typed::codec::put_head;
use super::typed::overdraft::Overdrafts;
use super::{Blocks, Cache, HitCounts};
use crate::machine::codec::{
    Corrupt, Part, RowReader, put_bytes, put_owed, saved_row, skipped, walk,
};
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::collections::table::Row;
use crate::machine::collections::walk::WalkStep;
use crate::machine::sessions::SessionRegistry;
use crate::machine::tenancy::Setter;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::Put;
use wire::message::OnFull;

impl Cache {
    pub(in crate::machine) fn begin_walk(&mut self) {
        self.entries.begin_walk();
    }

    pub(in crate::machine) fn walk(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        loop {
            let start = out.len();
            let Some(rows) = self.put_next_row(out) else { return SliceProgress::Done };

            let may_continue = slice.spend(rows, out.len() - start);
            if !may_continue {
                return SliceProgress::More;
            }
        }
    }

    /// Takes the next step of a snapshot, and returns its work in rows, or `None` at the end.
    fn put_next_row(&mut self, out: &mut Vec<u8>) -> Option<usize> {
        let is_of_elements = self.put_elements(out);
        if is_of_elements {
            return Some(1);
        }

        match self.entries.advance_walk() {
            WalkStep::End => None,
            WalkStep::Skipped(slots) => Some(skipped(slots)),
            WalkStep::Row(owed) => {
                put_owed(out, &owed, |out| self.put_entry(out, owed.slot));
                self.begin_elements(owed.slot, owed.saved.as_deref());
                Some(1)
            }
        }
    }

    pub(super) fn put_entry(&self, out: &mut Vec<u8>, slot: u32) {
        let entry = &self.entries[slot];
        out.put_u64(entry.version);
        out.put_u64(entry.deadline.0);
        put_bytes(out, entry.key());
        put_bytes(out, entry.value());

        if entry.charge != Charge::FLAT {
            out.put_u8(entry.charge.number());
        }
        if let Some(collection) = self.collection_at(slot) {
            put_head(out, collection);
        }
    }

    /// Appends the state that collections and channels have in a snapshot's head.
    pub(in crate::machine) fn put_typed_state(&self, out: &mut Vec<u8>) {
        out.put_u64(self.last_message());
        out.put_u64(self.pace.busy_until.0);
        self.overdrafts.put(out);
    }

    pub(in crate::machine) fn read_typed_state(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        self.channels = Channels::after(from.u64()?);
        self.pace.busy_until = from.time()?;
        self.overdrafts = Overdrafts::read(from)?;
        Ok(())
    }

    /// Copies an entry if the snapshot in progress still needs it. Must be called before the entry
    /// changes.
    #[inline]
    pub(super) fn save_entry_for_snapshot(&mut self, slot: u32) {
        if self.entries.is_needed_by_snapshot(slot) {
            self.save_entry(slot);
        }
    }

    #[cold]
    fn save_entry(&mut self, slot: u32) {
        let bytes = saved_row(|out| self.put_entry(out, slot));
        self.entries.save(slot, bytes);
        self.save_collection(slot);
    }

    pub(in crate::machine) fn read(&mut self, from: &mut RowReader<'_>) -> Result<Part, Corrupt> {
        if let Some(part) = self.read_elements(from)? {
            return Ok(part);
        }

        let version = from.u64()?;
        let deadline = from.time()?;
        let key = from.bytes()?;
        let value = from.bytes()?;
        let charge = if from.left() > 0 { from.u8()? } else { 0 };
        let charge = Charge::from_number(charge).ok_or(Corrupt::Malformed)?;
        if charge.has_collection() && value.len() < size_of::<u64>() {
            return Err(Corrupt::Malformed);
        }

        let probe = self.entries.probe(key);
        let insert = |blocks: &mut Blocks| blocks.insert(key, value, version, deadline, charge);
        let slot = self.entries.insert_by(probe, insert);
        self.unlinked.insert(version, slot);
        if charge.has_collection() { self.read_head(slot, from) } else { Ok(Part::Last) }
    }

    /// Takes the oldest cache entry that was loaded from a snapshot but not yet linked, and links
    /// it into its pool's eviction order. Returns `Done` when no such entry is left.
    pub(in crate::machine) fn order(&mut self, registry: &mut SessionRegistry) -> SliceProgress {
        let Some((_, slot)) = self.unlinked.pop_first() else {
            self.begin_changes(registry);
            return SliceProgress::Done;
        };
        let entry = &self.entries[slot];
        let pool = self.pool_of(entry.key(), entry.version);
        self.pools[pool].link(pool, registry, slot, self.entries.row_mut(slot));
        self.count_key(slot, 1);
        SliceProgress::More
    }

    /// Frees as many entries as the work budget `slice` allows. Returns true once none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.discard_in_transit();
        let are_entries_freed = self.entries.free_slice_with(slice, Blocks::free_slice);
        if !are_entries_freed {
            return false;
        }

        for pool in &mut self.pools {
            let is_freed = pool.by_version.free_slice(slice);
            if !is_freed {
                return false;
            }
        }
        true
    }
}

// ---- Namespaces ----

impl Cache {
    pub(in crate::machine) fn namespace_rows(&self) -> usize {
        self.namespaces.len()
    }

    pub(in crate::machine) fn begin_walk_namespaces(&mut self) {
        self.namespaces.begin_walk();
    }

    pub(in crate::machine) fn walk_namespaces(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        walk(&mut self.namespaces, slice, out, |table, owed, out| {
            put_owed(out, owed, |out| put_namespace(out, &table[owed.slot]));
        })
    }

    /// Copies a namespace if the snapshot in progress still needs it. Must be called before the
    /// namespace's row changes.
    pub(super) fn save_namespace(&mut self, slot: u32) {
        if self.namespaces.is_needed_by_snapshot(slot) {
            let bytes = saved_row(|out| put_namespace(out, &self.namespaces[slot]));
            self.namespaces.save(slot, bytes);
        }
    }

    /// Reads a namespace's row, and adds the namespace.
    pub(in crate::machine) fn read_namespace(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let policy = from.policy()?;
        let since = from.time()?;
        let pool = from.u8()?.into();
        let pooled_above = from.u64()?;
        let name = from.bytes()?.into();

        // The remaining fields are omitted from the end of the row if they have their defaults.
        let mut on_full = OnFull::Evict;
        let mut adopts = false;
        if from.left() > 0 {
            let on_full_number = from.u8()?;
            adopts = from.u8()? > 0;
            on_full = OnFull::from_number(on_full_number).ok_or(Corrupt::Malformed)?;
        }
        let setter =
            if from.left() > 0 { Setter(PrincipalId(from.u32()?)) } else { Setter::OTHERS };
        let divisor = if from.left() > 0 { from.u32()? } else { 1 };
        let is_auto = from.left() > 0 && from.u8()? > 0;
        let allowance = if from.left() > 0 { Some(from.u64()?) } else { None };

        self.add_namespace(Namespace {
            name,
            policy,
            setter,
            on_full,
            is_auto,
            since,
            pool,
            pooled_above,
            adopts,
            divisor,
            allowance,
            reads: HitCounts::default(),
        });
        Ok(Part::Last)
    }
}

/// Writes a namespace's row, without the trailing fields that have their defaults.
pub(super) fn put_namespace(out: &mut Vec<u8>, namespace: &Namespace) {
    namespace.policy.write(out);
    out.put_u64(namespace.since.0);
    out.put_u8(u8::try_from(namespace.pool).expect("namespaces are few"));
    out.put_u64(namespace.pooled_above);
    put_bytes(out, &namespace.name);

    // An optional field is also written if a later one is, because a reader finds each field by its
    // position.
    let writes_auto = namespace.is_auto || namespace.allowance.is_some();
    let writes_divisor = namespace.divisor > 1 || writes_auto;
    let writes_setter = namespace.setter != Setter::OTHERS || writes_divisor;
    let writes_on_full = namespace.on_full != OnFull::Evict || namespace.adopts || writes_setter;

    if writes_on_full {
        out.put(&[namespace.on_full.number(), namespace.adopts.into()]);
    }
    if writes_setter {
        let Setter(principal) = namespace.setter;
        out.put_u32(principal.0);
    }
    if writes_divisor {
        out.put_u32(namespace.divisor);
    }
    if writes_auto {
        out.put_u8(namespace.is_auto.into());
    }
    if let Some(allowance) = namespace.allowance {
        out.put_u64(allowance);
    }
}

// ---- Owners ----

impl Cache {
    pub(in crate::machine) fn begin_walk_owners(&mut self) {
        self.owners.begin_walk();
    }

    pub(in crate::machine) fn walk_owners(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        walk(&mut self.owners, slice, out, |table, owed, out| {
            put_owed(out, owed, |out| put_owner(out, &table[owed.slot]));
        })
    }

    /// Copies an ownership record if the snapshot in progress still needs it. Must be called before
    /// the record changes.
    pub(super) fn save_owner(&mut self, slot: u32) {
        if self.owners.is_needed_by_snapshot(slot) {
            let bytes = saved_row(|out| put_owner(out, &self.owners[slot]));
            self.owners.save(slot, bytes);
        }
    }

    pub(in crate::machine) fn read_owner(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let near_cache = from.session()?;
        let version = from.u64()?;
        let number = from.u64()?;
        let deadline = from.time()?;
        let key = from.bytes()?.into();
        let expires_at = if from.left() > 0 { Some(from.time()?) } else { None };

        self.add_owner(
            registry,
            EntryOwner { key, near_cache, version, number, deadline, expires_at },
        );
        Ok(Part::Last)
    }

    /// Frees as many ownership records as the work budget `slice` allows. Returns true once none is
    /// left.
    pub(in crate::machine) fn free_owners_slice(&mut self, slice: &mut Slice) -> bool {
        self.owners.free_slice(slice, |_, _| true)
    }
}

pub(super) fn put_owner(out: &mut Vec<u8>, owner: &EntryOwner) {
    out.put(&owner.near_cache.0);
    out.put_u64(owner.version);
    out.put_u64(owner.number);
    out.put_u64(owner.deadline.0);
    put_bytes(out, &owner.key);
    if let Some(expires_at) = owner.expires_at {
        out.put_u64(expires_at.0);
    }
}
