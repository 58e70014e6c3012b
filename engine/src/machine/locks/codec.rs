//! The snapshot encoding of locks.
//!
//! ```text
//! lock:   name | mode u8 | extras, from version 7 on | grants u32 | grants x grant
//! grant:  session 16 | transaction, from version 6 on | fence u64 | count u32 | deadline u64
//!           | details, from version 7 on
//! details: since u64 | held until u64 | weight in permits u32 | note
//! count:  from version 17 on, 0 = the grant is provisional, and lapses at its deadline
//! transaction: number u64 | start time in ms u64
//! extras: flags u8, then for each flag that is set
//!           1 = total permits u32    2 = fence u64 | value    4 = closed until u64 | fence u64
//! ```
//!
//! Grants are in fence order. A lock can have as many grants as there are sessions, so they are
//! written and read one at a time. If the lock changes while it is partly written, its remaining
//! grants are saved first.

use super::retained::{Closed, LockExtras};
use super::{Grant, Lock, Locks};
use crate::level::Level;
use crate::machine::codec::{
    Corrupt, LENGTH_BYTES, Part, RowReader, VERSION_CLAIMS, VERSION_LOCKS, VERSION_TRANSACTIONS,
    begin_row, end_row_after, put_bytes, put_count, saved_row, skipped,
};
use crate::machine::collections::slab::Slab;
use crate::machine::collections::slice::{Slice, SliceProgress, free_map_slice};
use crate::machine::collections::walk::{Owed, WalkStep};
use crate::machine::sessions::{Owner, Resource, SessionRegistry, Transaction, Wait};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::message::LockMode;

/// The encoded size of a grant, without the fields that later feature levels added.
const GRANT_BYTES: usize = 16 + 8 + 4 + 8;
/// The encoded size of the fields that [`Level::EXTENDED_LOCKS`] added, without the note's bytes.
const GRANT_MORE_BYTES: usize = 8 + 8 + 4 + LENGTH_BYTES;

/// The encoded size of a lock's grants at a feature level.
fn grants_bytes(lock: &Lock, level: Level) -> usize {
    let transaction = if level.rules().transactions { Transaction::BYTES } else { 0 };
    let more = if level.rules().extended_locks { GRANT_MORE_BYTES } else { 0 };
    let notes = if level.rules().extended_locks { lock.note_bytes as usize } else { 0 };
    lock.grants.len() * (GRANT_BYTES + transaction + more) + notes
}

/// Flags that mark which optional fields an encoded lock has.
const PERMITS: u8 = 1;
const VALUE: u8 = 2;
const CLOSED: u8 = 4;

/// The fields that [`Level::EXTENDED_LOCKS`] added to an encoded grant.
struct GrantDetails<'a> {
    since: Elapsed,
    held_until: Elapsed,
    weight: u32,
    note: &'a [u8],
}

impl<'a> GrantDetails<'a> {
    const ABSENT: Self =
        GrantDetails { since: Elapsed::ZERO, held_until: Elapsed::ZERO, weight: 0, note: &[] };

    /// Reads the details, or nothing if the snapshot's version does not have them.
    #[inline]
    fn read(from: &mut RowReader<'a>) -> Result<Self, Corrupt> {
        if from.version < VERSION_LOCKS {
            return Ok(GrantDetails::ABSENT);
        }

        let since = from.time()?;
        let held_until = from.time()?;
        let weight = from.u32()?;
        let note = from.bytes()?;
        Ok(GrantDetails { since, held_until, weight, note })
    }
}

/// A lock that has been only partly written to the snapshot in progress.
pub(super) struct PartialLock {
    lock: u32,
    rest: RestOfLock,
}

/// The source of the part of a lock's row that is not written yet.
enum RestOfLock {
    /// The grants from the slot `next` on, which are unchanged in the table.
    InTable { next: Option<u32> },
    /// The bytes that were saved before the lock changed. The first `written` have been written.
    Saved { bytes: Box<[u8]>, written: usize },
}

impl PartialLock {
    /// Encodes and saves the grants that are not written yet, if there are any. The snapshot then
    /// continues from those bytes, and not from the table.
    fn save_unwritten_grants(
        &mut self,
        grants: &Slab<Grant>,
        registry: &SessionRegistry,
        level: Level,
    ) {
        let RestOfLock::InTable { mut next } = self.rest else { return };

        let mut bytes = Vec::new();
        while let Some(slot) = next {
            let grant = &grants[slot];
            put_grant(&mut bytes, grant, registry, level);
            next = grant.links.next();
        }
        self.rest = RestOfLock::Saved { bytes: bytes.into_boxed_slice(), written: 0 };
    }

    /// Writes as much of the rest of the row as `slice` allows. Returns `Done` once the row is
    /// complete, and `More` if it needs another call.
    fn write_rest(
        &mut self,
        grants: &Slab<Grant>,
        registry: &SessionRegistry,
        level: Level,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        match &mut self.rest {
            RestOfLock::InTable { next } => {
                while let Some(slot) = *next {
                    let grant = &grants[slot];
                    let before = out.len();
                    put_grant(out, grant, registry, level);
                    *next = grant.links.next();

                    let has_budget = slice.spend(1, out.len() - before);
                    if !has_budget {
                        return SliceProgress::More;
                    }
                }
            }
            RestOfLock::Saved { bytes, written } => {
                let unwritten = &bytes[*written..];
                if unwritten.len() > slice.bytes {
                    out.put(&unwritten[..slice.bytes]);
                    *written += slice.bytes;
                    return SliceProgress::More;
                }

                out.put(unwritten);
                slice.spend(0, unwritten.len());
            }
        }
        SliceProgress::Done
    }
}

/// A lock that has been only partly read from a snapshot.
#[derive(Clone, Copy)]
pub(super) struct LoadingLock {
    lock: u32,
    /// The number of its grants that are still to be read.
    grants_left: u32,
}

impl Locks {
    pub(in crate::machine) fn begin_walk(&mut self, registry: &SessionRegistry) {
        self.walk_level = registry.level();
        self.locks.begin_walk();
    }

    /// Writes as many locks to the snapshot in progress as the work budget `slice` allows.
    pub(in crate::machine) fn walk(
        &mut self,
        registry: &SessionRegistry,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        loop {
            // Finish the lock that the previous iteration or call has begun.
            let progress = self.continue_lock(registry, slice, out);
            if progress == SliceProgress::More {
                return SliceProgress::More;
            }

            // Begin the next lock.
            let before = out.len();
            let rows = match self.locks.advance_walk() {
                WalkStep::End => return SliceProgress::Done,
                WalkStep::Skipped(slots) => skipped(slots),
                WalkStep::Row(owed) => {
                    self.begin_lock(owed, out);
                    1
                }
            };

            let has_budget = slice.spend(rows, out.len() - before);
            if !has_budget {
                return SliceProgress::More;
            }
        }
    }

    /// Starts a lock's row: writes its length and the fields before its grants.
    fn begin_lock(&mut self, owed: Owed, out: &mut Vec<u8>) {
        let lock = owed.slot;
        let saved = owed.saved.unwrap_or_default();

        let rest = if saved.is_empty() {
            let at = begin_row(out);
            let row = &self.locks[lock];
            put_lock_header(out, row, self.walk_level);
            let next = row.grants.first();
            end_row_after(out, at, grants_bytes(row, self.walk_level));
            self.locks.set_partly_written(Some(lock));
            RestOfLock::InTable { next }
        } else {
            put_count(out, saved.len());
            RestOfLock::Saved { bytes: saved, written: 0 }
        };

        self.partial = Some(PartialLock { lock, rest });
    }

    /// Continues writing a partly written lock to the snapshot, if there is one. Returns `Done` if
    /// the caller may begin the next lock, and `More` if the work budget is used up.
    fn continue_lock(
        &mut self,
        registry: &SessionRegistry,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        let Some(partial) = &mut self.partial else { return SliceProgress::Done };
        let progress = partial.write_rest(&self.grants, registry, self.walk_level, slice, out);
        if progress == SliceProgress::More {
            return SliceProgress::More;
        }

        // The row is complete. Tell the table too, so that the lock may change without being saved.
        self.partial = None;
        self.locks.set_partly_written(None);
        if slice.has_budget() { SliceProgress::Done } else { SliceProgress::More }
    }

    /// Preserves a lock's current state for the snapshot in progress. Must be called before the
    /// lock or one of its grants changes.
    #[inline]
    pub(super) fn save_lock_for_snapshot(&mut self, registry: &SessionRegistry, slot: u32) {
        if self.locks.is_needed_by_snapshot(slot) {
            self.save_for_snapshot(registry, slot);
        }
    }

    /// Encodes and saves whatever the snapshot in progress has yet to write of a lock.
    #[cold]
    fn save_for_snapshot(&mut self, registry: &SessionRegistry, slot: u32) {
        let level = self.walk_level;

        match &mut self.partial {
            // The lock is partly written.
            Some(partial) if partial.lock == slot => {
                partial.save_unwritten_grants(&self.grants, registry, level);
                // The snapshot no longer depends on the table's row.
                self.locks.set_partly_written(None);
            }
            // The snapshot has not reached the lock yet, so its whole row is saved.
            _ => {
                let bytes = saved_row(|out| {
                    put_lock_with_grants(out, &self.locks[slot], &self.grants, registry, level)
                });
                self.locks.save(slot, bytes);
            }
        }
    }

    /// Reads the next part of a lock's row: the fields before its grants, or one grant.
    pub(in crate::machine) fn read(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let Some(LoadingLock { lock, grants_left }) = self.read else {
            let loading = self.read_lock_header(registry, from)?;
            self.read = Some(loading);
            return Ok(Part::More);
        };
        let Some(grants_left) = grants_left.checked_sub(1) else {
            self.read = None;
            return Ok(Part::Last);
        };

        self.read_grant(registry, lock, from)?;
        self.read = Some(LoadingLock { lock, grants_left });
        Ok(Part::More)
    }

    /// Reads the fields before a lock's grants, and adds the lock to the table.
    fn read_lock_header(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<LoadingLock, Corrupt> {
        let name = from.bytes()?;
        let mode = LockMode::from_number(from.u8()?).ok_or(Corrupt::Malformed)?;
        let probe = self.locks.probe(name);
        let lock = self.locks.insert_at(probe, Lock::new(name, probe, mode));

        if from.version >= VERSION_LOCKS {
            self.read_extras(registry, lock, from)?;
        }
        Ok(LoadingLock { lock, grants_left: from.u32()? })
    }

    /// Reads one grant, and links it to `lock` and to its session.
    fn read_grant(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let session = registry.read_owner(from.session()?)?;

        let has_transaction = from.version >= VERSION_TRANSACTIONS;
        let transaction =
            if has_transaction { Transaction::read(from)? } else { Transaction::NONE };
        let owner = Owner { session, transaction };

        let fence = from.u64()?;
        let count = from.u32()?;
        let deadline = from.time()?;

        // Fences start at 1.
        if fence == 0 {
            return Err(Corrupt::Malformed);
        }

        // A grant that counts no acquire is provisional, and older snapshots have no such grants.
        let is_provisional = count == 0;
        if is_provisional && from.version < VERSION_CLAIMS {
            return Err(Corrupt::Malformed);
        }

        // An owner has at most one grant of a lock.
        if self.grant_of(lock, owner).is_some() {
            return Err(Corrupt::Malformed);
        }

        let GrantDetails { since, held_until, weight, note } = GrantDetails::read(from)?;
        let mut grant = Grant::new(lock, owner, fence, held_until, note);
        grant.count = count;
        grant.weight = weight;
        grant.deadline = deadline;
        grant.since = since;

        let slot = self.grants.insert(grant);
        self.link_grant(registry, slot);

        // If the session has ended, a deferred job must release the grant.
        registry.schedule_cleanup_if_ended(session);
        Ok(())
    }

    /// Reads a lock's permits, its value, and the time until which a minimum hold keeps it closed.
    fn read_extras(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let flags = from.u8()?;

        if flags & PERMITS != 0 {
            self.locks.row_mut(lock).set_permits(from.u32()?);
        }
        if flags & VALUE != 0 {
            let fence = from.u64()?;
            let value = from.bytes()?;
            self.store_value(registry, lock, fence, value);
        }
        if flags & CLOSED != 0 {
            let until = from.time()?;
            let fence = from.u64()?;
            self.close(registry, lock, until, fence);
        }
        Ok(())
    }

    /// Adds a wait that was read from a snapshot to its lock's waitlist.
    pub(in crate::machine) fn read_wait(
        &mut self,
        registry: &mut SessionRegistry,
        ticket: u64,
        wait: Wait,
    ) -> Result<(), Corrupt> {
        let lock = self.locks.find(&wait.name).ok_or(Corrupt::Malformed)?;
        registry.read_wait(self.waitlist(lock), Resource::Lock(lock), ticket, wait);
        self.update_unserved(registry, lock);
        Ok(())
    }

    /// Frees as many locks as `slice` allows. Returns true when none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        let are_locks_freed = self.locks.free_slice(slice, |_, _| true);
        if !are_locks_freed {
            return false;
        }

        let are_grants_freed = self.grants.free_slice(slice, |_, _| true);
        if !are_grants_freed {
            return false;
        }

        free_map_slice(&mut self.grant_index, slice)
    }
}

/// Writes a lock with all its grants, in the format of a feature level.
pub(super) fn put_lock_with_grants(
    out: &mut Vec<u8>,
    lock: &Lock,
    grants: &Slab<Grant>,
    registry: &SessionRegistry,
    level: Level,
) {
    put_lock_header(out, lock, level);
    for grant in lock.grants.iter(grants) {
        put_grant(out, &grants[grant], registry, level);
    }
}

/// Writes the fields before a lock's grants.
fn put_lock_header(out: &mut Vec<u8>, lock: &Lock, level: Level) {
    put_bytes(out, &lock.name);
    out.put_u8(lock.mode as u8);
    if level.rules().extended_locks {
        put_extras(out, lock);
    }
    put_count(out, lock.grants.len());
}

/// Writes a lock's optional parts, after flags that say which of them it has: a semaphore's
/// permits, a stored value, and the time until which an ended grant's minimum hold keeps the lock
/// closed.
fn put_extras(out: &mut Vec<u8>, lock: &Lock) {
    let extras = lock.extras.as_deref();
    let with_value = extras.filter(|extras| !extras.value.is_empty());
    let closed = extras.and_then(|extras| extras.closed);
    let permits = lock.permits().permits;
    let is_semaphore = permits > 0;

    let flag_if = |is_set: bool, flag| if is_set { flag } else { 0 };
    out.put_u8(
        flag_if(is_semaphore, PERMITS)
            | flag_if(with_value.is_some(), VALUE)
            | flag_if(closed.is_some(), CLOSED),
    );

    if is_semaphore {
        out.put_u32(permits);
    }
    if let Some(LockExtras { value, writer_fence, .. }) = with_value {
        out.put_u64(*writer_fence);
        put_bytes(out, value);
    }
    if let Some(Closed { until, fence }) = closed {
        out.put_u64(until.0);
        out.put_u64(fence);
    }
}

fn put_grant(out: &mut Vec<u8>, grant: &Grant, registry: &SessionRegistry, level: Level) {
    out.put(&registry.session_id(grant.session()).0);
    if level.rules().transactions {
        grant.owner().transaction.put(out);
    }

    out.put_u64(grant.fence());
    out.put_u32(grant.count);
    out.put_u64(grant.deadline.0);

    if level.rules().extended_locks {
        out.put_u64(grant.since.0);
        out.put_u64(grant.held_until().0);
        out.put_u32(grant.weight);
        put_bytes(out, grant.note());
    }
}
