//! Write-back caching: entries that a near cache (a cache in a client's memory) owns. The owner
//! reads and writes them in its own memory, so the shard's value may be stale.
//!
//! # How it works
//!
//! - The first write goes through to the shard, and gives the near cache an ownership lease. Like
//!   any write, it is proposed only after all cached copies have been invalidated.
//! - From then on, other readers and writers get `busy`, and the leader asks the owner to give the
//!   entry up.
//! - The owner sends its value to the shard in a *write-back*. Each write-back must name the
//!   version that the owner's previous write created, so write-backs cannot be reordered.
//! - If the lease expires, the owner may have had a newer value. The entry is removed, and watchers
//!   see it as *lost*.
//! - If ownership was taken by a `CacheUpdate`, the entry keeps its expiry time through all
//!   write-backs. Every lease on the entry ends before that time.
//!
//! Ownership is stored in an `EntryOwner`, apart from the entry. So if the entry expires or is
//! evicted while it is owned, other clients stay locked out.
//!
//! # Invariants
//!
//! - An entry has at most one owner. No other near cache has a copy meanwhile, because an owned
//!   entry cannot be read.
//! - No read returns a value that an owner may have overwritten.
//!
//! # Sources
//!
//! Goodman: Using cache memory to reduce processor-memory traffic, 1983: the first write goes
//! through. Gray, Cheriton: Leases, 1989.

use super::{Cache, ChangeKind, DEFAULT_TTL, KEEP_NO_OLD_BYTES, Lookup, Precondition};
use crate::ids::SessionId;
use crate::limits::OWNED_ENTRIES_MAX;
use crate::machine::Outcome;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{SessionRegistry, Timer};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::command::CacheOp;
use wire::limits::OWNED_LEASE_MS;
use wire::message::{CacheOwn, CacheUpdate, CacheWriteBack, NearCacheMode, WriteBackAction};

/// The outcome of a successful write after which the caller does not own the entry.
const UNOWNED: Outcome = Outcome::Done { token: 0 };

/// A near cache's ownership lease on one key.
pub(super) struct EntryOwner {
    pub key: SmallBytes,
    pub near_cache: SessionId,
    /// The version of the owner's last write that reached the shard.
    pub version: u64,
    /// The id of the lease's timer. The version cannot serve as this id, because it already
    /// identifies the entry's expiry timer.
    pub number: u64,
    pub deadline: Elapsed,
    /// The entry's expiry time, if write-backs preserve it.
    pub expires_at: Option<Elapsed>,
}

impl Row for EntryOwner {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Cache {
    /// The number of owned entries.
    pub(in crate::machine) fn owned(&self) -> usize {
        self.owners.len()
    }

    /// The number of write-backs since this replica started.
    pub(in crate::machine) fn write_backs(&self) -> u64 {
        self.write_backs
    }

    /// The number of ownership leases that have expired since this replica started.
    pub(in crate::machine) fn lost(&self) -> u64 {
        self.lost
    }

    /// The near cache that owns an entry.
    #[inline]
    pub(in crate::machine) fn owner_of(&self, key: &[u8]) -> Option<SessionId> {
        if self.owned() == 0 { None } else { Some(self.owners[self.owners.find(key)?].near_cache) }
    }

    /// The owned keys with this prefix, each with its owner.
    pub(in crate::machine) fn owners_under(
        &self,
        prefix: &[u8],
    ) -> impl Iterator<Item = (&[u8], SessionId)> {
        let all = self.owners.iter().map(|(_, it)| (&*it.key, it.near_cache));
        all.filter(move |(key, _)| key.starts_with(prefix))
    }

    /// True if a write must wait because its key is owned or blocked. Only write-backs may change
    /// such an entry.
    #[inline]
    pub(super) fn must_wait(&self, write: &CacheOp<'_>) -> bool {
        let is_taken = |key| self.owner_of(key).is_some() || self.is_blocked(key);
        (self.owned() > 0 || self.may_block()) && write.key().is_some_and(is_taken)
    }

    /// Writes an entry, and makes the near cache its owner if the policy and the limit on owners
    /// allow that.
    #[inline(never)]
    pub(super) fn own(
        &mut self,
        registry: &mut SessionRegistry,
        request: &CacheOwn<'_>,
    ) -> Outcome {
        let &CacheOwn { agent: near_cache, version, expect, key, value, .. } = request;
        let may_own = self.may_own(key);
        let expect = Precondition::of(expect, version);
        let written = self.put(registry, (key, self.probe(key)), value, DEFAULT_TTL, expect);

        match written {
            Outcome::Done { token } if may_own => {
                self.grant_ownership(registry, key, SessionId(near_cache), token, None)
            }
            Outcome::Done { .. } => UNOWNED,
            refused => refused,
        }
    }

    /// Writes an entry and keeps its TTL. The writing near cache becomes the entry's owner if it
    /// requests ownership and the entry is not about to expire.
    #[inline(never)]
    pub(super) fn update(
        &mut self,
        registry: &mut SessionRegistry,
        request: &CacheUpdate<'_>,
    ) -> Outcome {
        let &CacheUpdate { agent: near_cache, version, expect, claims, key, value, .. } = request;

        let found = self.live_entry(registry, &self.entries.probe(key), key);
        let expires_at = found.map(|slot| self.entries[slot].deadline);
        let written =
            self.put_until(registry, key, value, expires_at, Precondition::of(expect, version));
        let Outcome::Done { token } = written else { return written };

        match self.deadline(key) {
            Some(expires_at)
                if claims > 0 && self.may_own(key) && outlasts(registry, expires_at, 2) =>
            {
                self.grant_ownership(registry, key, SessionId(near_cache), token, Some(expires_at))
            }
            _ => UNOWNED,
        }
    }

    /// Writes an entry that expires at `expires_at`. If that is `None`, the entry gets its
    /// namespace's default TTL, if there is one.
    fn put_until(
        &mut self,
        registry: &mut SessionRegistry,
        key: &[u8],
        value: &[u8],
        expires_at: Option<Elapsed>,
        expect: Precondition,
    ) -> Outcome {
        let Some(expires_at) = expires_at else {
            return self.put(registry, (key, self.probe(key)), value, DEFAULT_TTL, expect);
        };

        if !self.fits_empty_pool(key, value.len()) {
            return self.refuse_size(key, value.len());
        }

        let probe = self.entries.probe(key);
        let found = self.live_entry(registry, &probe, key);
        if let Some(refused) = self.precondition_refusal(registry, found, expect) {
            return refused;
        }
        if self.is_full(registry, found, key, value.len()) {
            return Outcome::refused(Code::StateFull);
        }

        let version = self.write(
            registry,
            Lookup { key, probe, found },
            KEEP_NO_OLD_BYTES,
            value,
            expires_at,
        );
        Outcome::Done { token: version }
    }

    fn may_own(&self, key: &[u8]) -> bool {
        self.sharing_mode(key) == NearCacheMode::WriteBack && self.owned() < OWNED_ENTRIES_MAX
    }

    /// Returns the near cache that owns `key`, if that cache must now give up ownership: either the
    /// namespace has left write-back mode, or the entry expires within two lease periods.
    pub(in crate::machine) fn overstaying(
        &self,
        registry: &SessionRegistry,
        key: &[u8],
    ) -> Option<SessionId> {
        let owner = &self.owners[self.owners.find(key)?];
        let may_stay = self.sharing_mode(key) == NearCacheMode::WriteBack
            && owner.expires_at.is_none_or(|expires_at| outlasts(registry, expires_at, 2));
        (!may_stay).then_some(owner.near_cache)
    }

    /// Applies a write-back from the near cache that owns an entry. A refusal must leave the
    /// ownership lease unchanged, because the near cache continues to rely on it. Ending the lease
    /// would let other clients use the entry while the owner still does.
    #[inline(never)]
    pub(super) fn write_back(
        &mut self,
        registry: &mut SessionRegistry,
        request: &CacheWriteBack<'_>,
    ) -> Outcome {
        let &CacheWriteBack { version, back: action, key, value, .. } = request;

        // The owner identifies itself by the version of its previous write.
        let found = self.owners.find(key).filter(|slot| self.owners[*slot].version == version);
        let Some(slot) = found else { return Outcome::refused(Code::NotOwner) };
        let entry_expiry = self.owners[slot].expires_at;

        let keeps_ownership = action == WriteBackAction::Kept;
        let writes_value = action != WriteBackAction::Unchanged;

        // Keeping the entry renews the lease, which must end before the entry expires.
        if keeps_ownership && expires_within_lease(registry, entry_expiry) {
            return Outcome::refused(Code::NotOwner);
        }

        let latest_version = if writes_value {
            let written = self.put_until(registry, key, value, entry_expiry, Precondition::Any);
            let Outcome::Done { token: new_version } = written else { return written };
            assert!(new_version > self.owners[slot].version, "a write-back raises the version");
            self.write_backs += 1;
            new_version
        } else {
            version
        };

        // End the current lease. An owner that keeps the entry gets a new one.
        let EntryOwner { near_cache, .. } = self.remove_owner(registry, slot);
        if keeps_ownership {
            self.grant_ownership(registry, key, near_cache, latest_version, entry_expiry)
        } else {
            UNOWNED
        }
    }

    /// Ends an expired ownership lease. The entry is removed, because the owner may have had a
    /// newer value.
    pub(in crate::machine) fn expire_owner(&mut self, registry: &mut SessionRegistry, slot: u32) {
        let EntryOwner { key, deadline, .. } = self.remove_owner(registry, slot);
        assert!(deadline <= registry.clock(), "a lease never ends early");
        self.lost += 1;
        if let Some(entry) = self.entries.find(&key) {
            self.remove_entry(registry, entry, ChangeKind::Lost);
        }
    }

    /// Gives a near cache a new ownership lease on a key, and returns `version` as the token.
    fn grant_ownership(
        &mut self,
        registry: &mut SessionRegistry,
        key: &[u8],
        near_cache: SessionId,
        version: u64,
        expires_at: Option<Elapsed>,
    ) -> Outcome {
        assert!(self.owner_of(key).is_none(), "an entry has one owner");
        assert!(self.owned() < OWNED_ENTRIES_MAX, "owners are bounded");

        let number = registry.issue_number();
        let deadline = registry.clock() + millis(OWNED_LEASE_MS);
        let owner =
            EntryOwner { key: key.into(), near_cache, version, number, deadline, expires_at };
        self.add_owner(registry, owner);
        Outcome::Done { token: version }
    }

    pub(super) fn add_owner(&mut self, registry: &mut SessionRegistry, owner: EntryOwner) {
        let EntryOwner { deadline, number, .. } = owner;
        let slot = self.owners.insert(owner);
        registry.arm(deadline, number, Timer::OwnerLapse(slot));
    }

    pub(super) fn remove_owner(&mut self, registry: &mut SessionRegistry, slot: u32) -> EntryOwner {
        self.save_owner(slot);
        let owner = self.owners.remove(slot);
        registry.disarm(owner.deadline, owner.number);
        owner
    }
}

/// True if an entry would expire before the end of a lease that begins now. The leader has then
/// already asked the entry's owner to give it up, one lease period earlier.
fn expires_within_lease(registry: &SessionRegistry, expires_at: Option<Elapsed>) -> bool {
    expires_at.is_some_and(|expires_at| !outlasts(registry, expires_at, 1))
}

/// True if the expiry time `expires_at` is more than `leases` lease periods away.
fn outlasts(registry: &SessionRegistry, expires_at: Elapsed, leases: u32) -> bool {
    expires_at > registry.expiry_clock() + millis(leases * OWNED_LEASE_MS)
}
