//! The cache's rows in a snapshot.
//!
//! ```text
//! line:       version u64 | deadline u64 | key | value [ | charge u8 ]
//! namespace:  policy | since u64 | pool u8 | pooled above u64 | name [ | on full u8 | adopts u8 [ | the principal that set the budget u32 ] ]
//! owner:      agent 16 | version u64 | number u64 | deadline u64 | key [ | the line's deadline u64 ]
//! ```
//!
//! A row has the fields in brackets only if they say something, which none does below level 14. A principal is stored from level 19 on.

use super::entry::cost::Charge;
use super::namespaces::Namespace;
use super::owners::LineOwner;
use super::{Blocks, Cache, HitCounts, Line};
use crate::machine::codec::{Corrupt, Part, RowReader, kept, put_bytes, put_owed, walk};
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::collections::table::Row;
use crate::machine::sessions::Ledger;
use crate::machine::tenancy::Setter;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::bytes::Put;
use wire::message::OnFull;

impl Cache {
    pub(in crate::machine) fn begin_walk(&mut self) {
        self.lines.begin_walk();
    }

    pub(in crate::machine) fn walk(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        walk(&mut self.lines, slice, out, |table, owed, out| {
            put_owed(out, owed, |out| put_line(out, &table[owed.slot]));
        })
    }

    /// A line is about to change.
    #[inline]
    pub(super) fn keep_line(&mut self, slot: u32) {
        if self.lines.owes(slot) {
            let bytes = kept(|out| put_line(out, &self.lines[slot]));
            self.lines.keep(slot, bytes);
        }
    }

    pub(in crate::machine) fn read(&mut self, from: &mut RowReader<'_>) -> Result<Part, Corrupt> {
        let (version, deadline) = (from.u64()?, from.time()?);
        let (key, value) = (from.bytes()?, from.bytes()?);
        let charge = if from.left() > 0 { from.u8()? } else { 0 };
        let charge = Charge::from_number(charge).ok_or(Corrupt::Malformed)?;
        let probe = self.lines.probe(key);
        let slot =
            self.lines.insert_by(probe, |it| it.insert(key, value, version, deadline, charge));
        self.read.insert(version, slot);
        Ok(Part::Last)
    }

    /// Puts the first of the lines that were read in the order of eviction.
    pub(in crate::machine) fn order(&mut self, ledger: &mut Ledger) -> SliceProgress {
        let Some((_, slot)) = self.read.pop_first() else {
            self.begin_changes(ledger);
            return SliceProgress::Done;
        };
        let line = &self.lines[slot];
        let pool = self.pool_of(line.key(), line.version);
        self.pools[pool].link(pool, ledger, slot, self.lines.row_mut(slot));
        SliceProgress::More
    }

    /// Frees some of the lines. True: none is left.
    pub(in crate::machine) fn shed(&mut self, slice: &mut Slice) -> bool {
        self.lines.shed_by(slice, Blocks::shed)
            && self.pools.iter_mut().all(|pool| pool.by_version.shed(slice))
    }
}

pub(super) fn put_line(out: &mut Vec<u8>, line: &Line) {
    out.put_u64(line.version);
    out.put_u64(line.deadline.0);
    put_bytes(out, line.key());
    put_bytes(out, line.value());
    if line.charge != Charge::FLAT {
        out.put_u8(line.charge.number());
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

    /// Its row is about to change.
    pub(super) fn keep_namespace(&mut self, slot: u32) {
        if self.namespaces.owes(slot) {
            let bytes = kept(|out| put_namespace(out, &self.namespaces[slot]));
            self.namespaces.keep(slot, bytes);
        }
    }

    pub(in crate::machine) fn read_namespace(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let (policy, since) = (from.policy()?, from.time()?);
        let (pool, pooled_above) = (from.u8()?.into(), from.u64()?);
        let (name, reads) = (from.bytes()?.into(), HitCounts::default());
        let (on_full, adopts) =
            if from.left() > 0 { (from.u8()?, from.u8()? > 0) } else { (0, false) };
        let on_full = OnFull::from_number(on_full).ok_or(Corrupt::Malformed)?;
        let setter =
            if from.left() > 0 { Setter(PrincipalId(from.u32()?)) } else { Setter::OTHERS };
        self.add_namespace(Namespace {
            name,
            policy,
            setter,
            on_full,
            since,
            pool,
            pooled_above,
            adopts,
            reads,
        });
        Ok(Part::Last)
    }
}

pub(super) fn put_namespace(out: &mut Vec<u8>, namespace: &Namespace) {
    namespace.policy.write(out);
    out.put_u64(namespace.since.0);
    out.put_u8(u8::try_from(namespace.pool).expect("namespaces are few"));
    out.put_u64(namespace.pooled_above);
    put_bytes(out, &namespace.name);
    let has_setter = namespace.setter != Setter::OTHERS;
    if namespace.on_full != OnFull::Evict || namespace.adopts || has_setter {
        out.put(&[namespace.on_full.number(), namespace.adopts.into()]);
    }
    if has_setter {
        out.put_u32(namespace.setter.0.0);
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

    /// Its row is about to change.
    pub(super) fn keep_owner(&mut self, slot: u32) {
        if self.owners.owes(slot) {
            let bytes = kept(|out| put_owner(out, &self.owners[slot]));
            self.owners.keep(slot, bytes);
        }
    }

    pub(in crate::machine) fn read_owner(
        &mut self,
        ledger: &mut Ledger,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let (agent, version, number) = (from.session()?, from.u64()?, from.u64()?);
        let (deadline, key) = (from.time()?, from.bytes()?.into());
        let ends = if from.left() > 0 { Some(from.time()?) } else { None };
        self.add_owner(ledger, LineOwner { key, agent, version, number, deadline, ends });
        Ok(Part::Last)
    }

    /// Frees some of them. True: none is left.
    pub(in crate::machine) fn shed_owners(&mut self, slice: &mut Slice) -> bool {
        self.owners.shed(slice, |_, _| true)
    }
}

pub(super) fn put_owner(out: &mut Vec<u8>, owner: &LineOwner) {
    out.put(&owner.agent.0);
    out.put_u64(owner.version);
    out.put_u64(owner.number);
    out.put_u64(owner.deadline.0);
    put_bytes(out, &owner.key);
    if let Some(ends) = owner.ends {
        out.put_u64(ends.0);
    }
}
