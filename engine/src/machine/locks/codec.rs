//! The locks' rows in a snapshot.
//!
//! ```text
//! lock:  name | mode u8 | what remains, from version 7 on | grants u32 | grants x grant
//! grant: session 16 | transaction, from version 6 on | fence u64 | count u32 | deadline u64
//!          | since u64 | held until u64 | permits u32 | note, from version 7 on
//! count: from version 17 on, 0 = the grant is provisional, and lapses at its deadline
//! transaction: number u64 | when it began, in ms, u64
//! what remains: flags u8, then for each that is set
//!          1 = how many permits there are u32    2 = fence u64 | value    4 = closed until u64 | fence u64
//! ```
//!
//! Grants come in their order. There may be as many as sessions: so they are written and read one by one, and what is
//! left of them is kept when one is about to change.

use super::retained::Remains;
use super::{Grant, Lock, Locks};
use crate::level::Level;
use crate::machine::codec::{
    Corrupt, LENGTH_BYTES, Part, RowReader, VERSION_CLAIMS, VERSION_MAIL, VERSION_TRANSACTIONS,
    begin_row, end_row_after, kept, put_bytes, put_count, skipped,
};
use crate::machine::collections::slab::Slab;
use crate::machine::collections::slice::{Slice, SliceProgress, shed_map};
use crate::machine::collections::walk::{Owed, WalkStep};
use crate::machine::sessions::{Ledger, Owner, Resource, Transaction, Wait};
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::message::LockMode;

/// Size of a grant in a lock's row, but for what came with later levels.
const GRANT_BYTES: usize = 16 + 8 + 4 + 8;
/// Size of what came with [`Level::LOCKS`], but for the note itself.
const GRANT_MORE_BYTES: usize = 8 + 8 + 4 + LENGTH_BYTES;

/// Size of a lock's grants as they are written at a level.
fn grants_bytes(lock: &Lock, level: Level) -> usize {
    let transaction = if level >= Level::TRANSACTIONS { Transaction::BYTES } else { 0 };
    let more = if level >= Level::LOCKS { GRANT_MORE_BYTES } else { 0 };
    let notes = if level >= Level::LOCKS { lock.note_bytes as usize } else { 0 };
    lock.grants.len() * (GRANT_BYTES + transaction + more) + notes
}

/// Flags of what remains.
const PERMITS: u8 = 1;
const VALUE: u8 = 2;
const CLOSED: u8 = 4;

/// A lock's row of which only some was written.
pub(super) struct OpenLock {
    lock: u32,
    /// The next grant, of those that are still as they were.
    next: Option<u32>,
    /// The row's last bytes as they were, and how many of these were written.
    kept: Box<[u8]>,
    at: usize,
}

impl Locks {
    pub(in crate::machine) fn begin_walk(&mut self, ledger: &Ledger) {
        self.walk_level = ledger.level();
        self.locks.begin_walk();
    }

    pub(in crate::machine) fn walk(
        &mut self,
        ledger: &Ledger,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        loop {
            if self.go_on(ledger, slice, out) == SliceProgress::More {
                return SliceProgress::More;
            }
            let before = out.len();
            let rows = match self.locks.walk_on() {
                WalkStep::End => return SliceProgress::Done,
                WalkStep::Skipped(slots) => skipped(slots),
                WalkStep::Row(owed) => {
                    self.open_lock(owed, out);
                    1
                }
            };
            if !slice.spend(rows, out.len() - before) {
                return SliceProgress::More;
            }
        }
    }

    /// Begins a lock's row: its length and what comes before its grants.
    fn open_lock(&mut self, owed: Owed, out: &mut Vec<u8>) {
        let (lock, kept) = (owed.slot, owed.kept.unwrap_or_default());
        let mut next = None;
        if kept.is_empty() {
            let at = begin_row(out);
            let row = &self.locks[lock];
            put_lock(out, row, self.walk_level);
            next = row.grants.first();
            end_row_after(out, at, grants_bytes(row, self.walk_level));
            self.locks.set_open(Some(lock));
        } else {
            put_count(out, kept.len());
        }
        self.open = Some(OpenLock { lock, next, kept, at: 0 });
    }

    /// Goes on with a lock's row, if one was begun.
    fn go_on(&mut self, ledger: &Ledger, slice: &mut Slice, out: &mut Vec<u8>) -> SliceProgress {
        let level = self.walk_level;
        let Some(open) = &mut self.open else { return SliceProgress::Done };
        while let Some(grant) = open.next {
            let (grant, before) = (&self.grants[grant], out.len());
            put_grant(out, grant, ledger, level);
            open.next = grant.links.next();
            if !slice.spend(1, out.len() - before) {
                return SliceProgress::More;
            }
        }
        let rest = &open.kept[open.at..];
        let bytes = rest.len().min(slice.bytes);
        out.put(&rest[..bytes]);
        open.at += bytes;
        if bytes < rest.len() {
            return SliceProgress::More;
        }
        self.open = None;
        self.locks.set_open(None);
        if slice.spend(0, bytes) { SliceProgress::Done } else { SliceProgress::More }
    }

    /// A lock, or a grant of it, is about to change.
    #[inline]
    pub(super) fn keep_lock(&mut self, ledger: &Ledger, slot: u32) {
        if self.locks.owes(slot) {
            self.keep_owed(ledger, slot);
        }
    }

    #[cold]
    fn keep_owed(&mut self, ledger: &Ledger, slot: u32) {
        let level = self.walk_level;
        if let Some(open) = self.open.as_mut().filter(|open| open.lock == slot) {
            let mut rest = Vec::new();
            while let Some(grant) = open.next {
                let grant = &self.grants[grant];
                put_grant(&mut rest, grant, ledger, level);
                open.next = grant.links.next();
            }
            if !rest.is_empty() {
                open.kept = rest.into_boxed_slice();
            }
            self.locks.set_open(None);
            return;
        }
        let bytes = kept(|out| put_whole(out, &self.locks[slot], &self.grants, (ledger, level)));
        self.locks.keep(slot, bytes);
    }

    /// Reads a lock but for its grants, or its next grant.
    pub(in crate::machine) fn read(
        &mut self,
        ledger: &mut Ledger,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let Some((lock, grants)) = self.read else {
            let (name, mode) = (from.bytes()?, from.u8()?);
            let mode = LockMode::from_number(mode).ok_or(Corrupt::Malformed)?;
            let probe = self.locks.probe(name);
            let lock = self.locks.insert_at(probe, Lock::new(name, probe, mode));
            if from.version > VERSION_TRANSACTIONS {
                self.read_remains(ledger, lock, from)?;
            }
            self.read = Some((lock, from.u32()?));
            return Ok(Part::More);
        };
        let Some(grants) = grants.checked_sub(1) else {
            self.read = None;
            return Ok(Part::Last);
        };
        let session = ledger.read_owner(from.session()?)?;
        let transaction = match from.version > VERSION_MAIL {
            true => restored_owner(Transaction::read(from)?),
            false => Transaction::NONE,
        };
        let owner = Owner { session, transaction };
        let (fence, count, deadline) = (from.u64()?, from.u32()?, from.time()?);
        let (count, deadline) = restored(count, deadline);
        let lacks_count = count == 0 && from.version < VERSION_CLAIMS;
        if fence == 0 || lacks_count || self.grant_of(lock, owner).is_some() {
            return Err(Corrupt::Malformed);
        }
        let (since, held_until, weight, note) = match from.version > VERSION_TRANSACTIONS {
            true => (from.time()?, from.time()?, from.u32()?, from.bytes()?),
            false => (Elapsed::ZERO, Elapsed::ZERO, 0, &[][..]),
        };
        let mut grant = Grant::new(lock, owner, fence, held_until, note);
        (grant.count, grant.weight) = (count, restored_weight(weight));
        (grant.deadline, grant.since) = (deadline, since);
        let slot = self.grants.insert(grant);
        self.link_grant(ledger, slot);
        ledger.note_if_ended(session);
        self.read = Some((lock, grants));
        Ok(Part::More)
    }

    /// Reads what remains of a lock when nobody holds it.
    fn read_remains(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let flags = from.u8()?;
        if flags & PERMITS != 0 {
            self.locks.row_mut(lock).set_permits(from.u32()?);
        }
        if flags & VALUE != 0 {
            let (fence, value) = (from.u64()?, from.bytes()?);
            self.leave_value(ledger, lock, fence, restored_value(value));
        }
        if flags & CLOSED != 0 {
            let (until, fence) = (from.time()?, from.u64()?);
            self.close(ledger, lock, until, fence);
        }
        Ok(())
    }

    /// Puts a wait for a lock, which was read, in line.
    pub(in crate::machine) fn read_wait(
        &mut self,
        ledger: &mut Ledger,
        ticket: u64,
        wait: Wait,
    ) -> Result<(), Corrupt> {
        let lock = self.locks.find(&wait.name).ok_or(Corrupt::Malformed)?;
        ledger.read_wait(self.waitlist(lock), Resource::Lock(lock), ticket, wait);
        self.note_next(ledger, lock);
        Ok(())
    }

    /// Frees some of the locks. True: none is left.
    pub(in crate::machine) fn shed(&mut self, slice: &mut Slice) -> bool {
        self.locks.shed(slice, |_, _| true)
            && self.grants.shed(slice, |_, _| true)
            && shed_map(&mut self.crowded, slice)
    }
}

/// A grant is restored as it was: how many acquires it stands for, and when its lease ends.
fn restored(count: u32, deadline: Elapsed) -> (u32, Elapsed) {
    match () {
        () if mutant::on(Mutant::AgainNotRestored) => (1, deadline),
        () if mutant::on(Mutant::LeaseNotRestored) => (count, Elapsed::MAX),
        () => (count, deadline),
    }
}

/// A grant is restored with its permits.
fn restored_weight(weight: u32) -> u32 {
    if mutant::on(Mutant::WeightNotRestored) { 0 } else { weight }
}

/// A lock is restored with its value.
fn restored_value(value: &[u8]) -> &[u8] {
    if mutant::on(Mutant::ValueNotRestored) { &[] } else { value }
}

/// A grant is restored with its transaction.
fn restored_owner(transaction: Transaction) -> Transaction {
    let forgets = mutant::on(Mutant::TransactionNotRestored);
    if forgets { Transaction::NONE } else { transaction }
}

/// Writes a lock as it is at a level.
pub(super) fn put_whole(
    out: &mut Vec<u8>,
    lock: &Lock,
    grants: &Slab<Grant>,
    (ledger, level): (&Ledger, Level),
) {
    put_lock(out, lock, level);
    lock.grants.iter(grants).for_each(|grant| put_grant(out, &grants[grant], ledger, level));
}

/// What comes before a lock's grants.
fn put_lock(out: &mut Vec<u8>, lock: &Lock, level: Level) {
    put_bytes(out, &lock.name);
    out.put_u8(lock.mode as u8);
    if level >= Level::LOCKS {
        put_remains(out, lock);
    }
    put_count(out, lock.grants.len());
}

fn put_remains(out: &mut Vec<u8>, lock: &Lock) {
    let remains = lock.remains.as_deref();
    let written = remains.filter(|remains| !remains.value.is_empty());
    let closed = remains.and_then(|remains| remains.closed);
    let flag = |is: bool, flag| if is { flag } else { 0 };
    let permits = lock.permits().permits;
    out.put_u8(
        flag(permits > 0, PERMITS)
            | flag(written.is_some(), VALUE)
            | flag(closed.is_some(), CLOSED),
    );
    if permits > 0 {
        out.put_u32(permits);
    }
    if let Some(Remains { value, written, .. }) = written {
        out.put_u64(*written);
        put_bytes(out, value);
    }
    if let Some((until, fence)) = closed {
        out.put_u64(until.0);
        out.put_u64(fence);
    }
}

fn put_grant(out: &mut Vec<u8>, grant: &Grant, ledger: &Ledger, level: Level) {
    out.put(&ledger.session_id(grant.session()).0);
    if level >= Level::TRANSACTIONS {
        grant.owner().transaction.put(out);
    }
    out.put_u64(grant.fence());
    out.put_u32(grant.count);
    out.put_u64(grant.deadline.0);
    if level >= Level::LOCKS {
        out.put_u64(grant.since.0);
        out.put_u64(grant.held_until().0);
        out.put_u32(grant.weight);
        put_bytes(out, grant.note());
    }
}
