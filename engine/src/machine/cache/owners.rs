//! Lines that an agent owns: it reads and writes them in its own memory, and the shard's value may be old.
//!
//! # How it works
//!
//! - A first write goes through to the shard, and makes its agent the owner for a lease. Like any write it was proposed only when
//!   nobody had a copy any more.
//! - Nobody else reads or writes the line from then on: they are told `busy`, and the leader tells the owner to give it up.
//! - Each write-back names the version under which the line is owned, and makes the next one. So none overtakes another.
//! - When a lease runs out, the owner may have had a newer value. The line is removed, and whoever watches it is told *lost*.
//! - A line that was claimed by an update keeps its TTL through all write-backs. No lease on it lasts until that TTL ends.
//!
//! Who owns a line is a row apart from the line. The line may expire or be evicted under its owner, and nobody gets in by that.
//!
//! # Invariants
//!
//! - A line has one owner at most, and no copy beside it: none is given out of what can't be read.
//! - No read shows a value that an owner may have written over.
//!
//! # Sources
//!
//! Goodman: Using cache memory to reduce processor-memory traffic, 1983: the first write goes through. Gray, Cheriton: Leases, 1989.

use super::{Became, Cache, Precondition};
use crate::ids::SessionId;
use crate::limits::OWNED_LINES_MAX;
use crate::machine::Outcome;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{Ledger, Timer};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use wire::limits::OWNED_LEASE_MS;
use wire::message::{Back, CacheOwn, CacheRequest, CacheUpdate, CacheWriteBack, Sharing};
use wire::{Code, Request};

/// What is answered to whoever does not own the line afterwards.
const UNOWNED: Outcome = Outcome::Done { token: 0 };

/// Who owns a line.
pub(super) struct LineOwner {
    pub key: SmallBytes,
    pub agent: SessionId,
    /// Of its last write that the shard has.
    pub version: u64,
    /// Of its timer: the line's own has the version.
    pub number: u64,
    pub deadline: Elapsed,
    /// The line's deadline, if write-backs keep it.
    pub ends: Option<Elapsed>,
}

impl Row for LineOwner {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Cache {
    /// How many lines are owned.
    pub(in crate::machine) fn owned(&self) -> usize {
        self.owners.len()
    }

    /// How many were written back since the start.
    pub(in crate::machine) fn write_backs(&self) -> u64 {
        self.write_backs
    }

    /// How many were lost with their owners since the start.
    pub(in crate::machine) fn lost(&self) -> u64 {
        self.lost
    }

    /// The agent that owns a line.
    #[inline]
    pub(in crate::machine) fn owner_of(&self, key: &[u8]) -> Option<SessionId> {
        if self.owned() == 0 { None } else { Some(self.owners[self.owners.find(key)?].agent) }
    }

    /// Nobody reads from the shard what an agent owns.
    #[inline]
    pub(super) fn is_hidden(&self, key: &[u8]) -> bool {
        self.owner_of(key).is_some() && !mutant::on(Mutant::OwnedLineRead)
    }

    /// Only its owner writes a line that is owned.
    #[inline]
    pub(super) fn awaits_owner(&self, write: &CacheRequest<'_>) -> bool {
        self.owned() > 0
            && !matches!(write, CacheRequest::CacheWriteBack(_))
            && Request::Cache(*write).name().is_some_and(|key| self.owner_of(key).is_some())
            && !mutant::on(Mutant::OwnedLineWritten)
    }

    /// Writes a line, and lets its agent own it where that may be.
    #[inline(never)]
    pub(super) fn own(&mut self, ledger: &mut Ledger, asked: &CacheOwn<'_>) -> Outcome {
        let &CacheOwn { agent, version, expect, key, value, .. } = asked;
        let may_own = self.may_own(key);
        match self.put(ledger, key, value, 0, claimed(Precondition::of(expect, version))) {
            Outcome::Done { token } if may_own => {
                self.lease(ledger, key, SessionId(agent), token, None)
            }
            Outcome::Done { .. } => UNOWNED,
            refused => refused,
        }
    }

    /// Writes a line and keeps its TTL. Its agent owns it if it asks for that, and the TTL is far from its end.
    #[inline(never)]
    pub(super) fn update(&mut self, ledger: &mut Ledger, asked: &CacheUpdate<'_>) -> Outcome {
        let &CacheUpdate { agent, version, expect, claims, key, value, .. } = asked;
        let found = self.live_line(ledger, &self.lines.probe(key), key);
        let ends = found.map(|slot| self.lines[slot].deadline);
        let written = self.put_until(ledger, (key, value), ends, Precondition::of(expect, version));
        let Outcome::Done { token } = written else { return written };
        match self.ends(key) {
            Some(ends) if claims > 0 && self.may_own(key) && outlasts(ledger, ends, 2) => {
                self.lease(ledger, key, SessionId(agent), token, Some(ends))
            }
            _ => UNOWNED,
        }
    }

    /// Writes a line with a deadline that it had before; without one, as a put without a TTL does.
    fn put_until(
        &mut self,
        ledger: &mut Ledger,
        (key, value): (&[u8], &[u8]),
        ends: Option<Elapsed>,
        expect: Precondition,
    ) -> Outcome {
        let Some(ends) = ends.filter(|_| keeps_ttl()) else {
            return self.put(ledger, key, value, 0, expect);
        };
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
        Outcome::Done { token: self.write(ledger, (probe, found), (key, 0, value), ends) }
    }

    fn may_own(&self, key: &[u8]) -> bool {
        self.sharing(key).0 == Sharing::WriteBack && self.owned() < OWNED_LINES_MAX
    }

    /// The owner of a line, if it is to give the line up: its namespace is write-back no more, or its TTL ends soon.
    pub(in crate::machine) fn overstaying(&self, ledger: &Ledger, key: &[u8]) -> Option<SessionId> {
        let owner = &self.owners[self.owners.find(key)?];
        let may_stay = self.sharing(key).0 == Sharing::WriteBack
            && owner.ends.is_none_or(|ends| outlasts(ledger, ends, 2));
        (!may_stay).then_some(owner.agent)
    }

    /// Takes a line from its owner. One that is refused leaves the lease as it is: the owner counts on that.
    #[inline(never)]
    pub(super) fn write_back(
        &mut self,
        ledger: &mut Ledger,
        asked: &CacheWriteBack<'_>,
    ) -> Outcome {
        let &CacheWriteBack { mut version, back, key, value, .. } = asked;
        let found = self.owners.find(key).filter(|slot| is_current(&self.owners[*slot], version));
        let Some(slot) = found else { return Outcome::refused(Code::NotOwner) };
        let ends = self.owners[slot].ends;
        // The leader recalled the line a lease ago. To release it now would leave its owner using it beside others.
        if back == Back::Kept && ends.is_some_and(|ends| !outlasts(ledger, ends, 1)) {
            return Outcome::refused(Code::NotOwner);
        }
        if back != Back::Unchanged {
            version = match self.put_until(ledger, (key, value), ends, Precondition::Any) {
                Outcome::Done { token } => token,
                refused => return refused,
            };
            assert!(version > self.owners[slot].version, "the same one is not taken twice");
            self.write_backs += 1;
        }
        let LineOwner { agent, .. } = self.remove_owner(ledger, slot);
        if back == Back::Kept { self.lease(ledger, key, agent, version, ends) } else { UNOWNED }
    }

    /// An owner's lease ran out.
    pub(in crate::machine) fn owner_due(&mut self, ledger: &mut Ledger, slot: u32) {
        let LineOwner { key, deadline, .. } = self.remove_owner(ledger, slot);
        assert!(deadline <= ledger.clock(), "a lease never ends early");
        self.lost += 1;
        if let Some(line) = self.lines.find(&key).filter(|_| removes_lost_lines()) {
            self.remove_line(ledger, line, Became::Lost);
        }
    }

    fn lease(
        &mut self,
        ledger: &mut Ledger,
        key: &[u8],
        agent: SessionId,
        version: u64,
        ends: Option<Elapsed>,
    ) -> Outcome {
        assert!(self.owner_of(key).is_none(), "a line has one owner");
        assert!(self.owned() < OWNED_LINES_MAX, "owners are bounded");
        let (number, deadline) = (ledger.issue(), ledger.clock() + millis(OWNED_LEASE_MS));
        self.add_owner(
            ledger,
            LineOwner { key: key.into(), agent, version, number, deadline, ends },
        );
        Outcome::Done { token: version }
    }

    pub(super) fn add_owner(&mut self, ledger: &mut Ledger, owner: LineOwner) {
        let LineOwner { deadline, number, .. } = owner;
        ledger.arm(deadline, number, Timer::OwnerLapse(self.owners.insert(owner)));
    }

    pub(super) fn remove_owner(&mut self, ledger: &mut Ledger, slot: u32) -> LineOwner {
        self.keep_owner(slot);
        let owner = self.owners.remove(slot);
        ledger.disarm(owner.deadline, owner.number);
        owner
    }
}

/// Whether a line that ends then lives for more than so many leases from now.
fn outlasts(ledger: &Ledger, ends: Elapsed, leases: u32) -> bool {
    ends > ledger.expiry_clock() + millis(leases * OWNED_LEASE_MS)
}

/// An update and its write-backs leave the TTL as it is.
fn keeps_ttl() -> bool {
    !mutant::on(Mutant::UpdateDropsTtl)
}

/// Who claims a line expects of it what any write may.
fn claimed(expect: Precondition) -> Precondition {
    if mutant::on(Mutant::ClaimExpectsNothing) { Precondition::Any } else { expect }
}

/// A write-back is taken under the newest version only.
fn is_current(owner: &LineOwner, version: u64) -> bool {
    owner.version == version || mutant::on(Mutant::OldWriteBackTaken)
}

/// What may be old is not shown as if it were not.
fn removes_lost_lines() -> bool {
    !mutant::on(Mutant::LostLineStays)
}
