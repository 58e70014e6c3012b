//! The lease holders: the near caches (caches in clients' memory) that may be serving entries under
//! a lease. The leader records their list in the Raft log.
//!
//! A new leader does not know which keys they have, so it delays cache writes during a *roll call*.
//! Each near cache learns of the new leader, drops all of its entries of the shard, and announces
//! that it has done so. Writes resume after the last announcement, so only a near cache that has
//! failed delays writes for a whole lease.
//!
//! An empty list means that any client may hold a lease: there are too many to list, or the feature
//! level is too low. The new leader then waits until all leases have expired. The list that names
//! only [`NOBODY`] means that no client holds a lease, so the new leader does not wait. A leader of
//! an older release mistakes `NOBODY` for a near cache that has failed, and waits for its lease to
//! expire, which is safe.
//!
//! # Invariants
//!
//! - A near cache with a lease is both on the last list that was applied and on the last list that
//!   was proposed. So the next leader finds it on the newest list in its log, whether or not the
//!   proposed list was committed.
//! - A near cache that has not answered the roll call yet stays on the list, because the leader may
//!   change again before its lease expires.

use super::Directory;
use crate::ids::{Index, SessionId};
use crate::limits::LEASE_HOLDERS_MAX;
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::cache::EPOCH_CLOSED;

/// A near cache's id, as it appears in a log entry.
pub(super) type NearCacheId = [u8; 16];

/// A placeholder id that is the only entry in the list of lease holders when there are none. An
/// empty list cannot say that, because it means that any client may hold a lease. A near cache with
/// this id gets no lease.
pub(super) const NOBODY: NearCacheId = *b"no lease holders";

/// The leader's copy of the list of lease holders, and its [`RollCall`] if one is in progress.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LeaseHolders {
    /// The most recent list of lease holders in the log, sorted.
    newest: Vec<NearCacheId>,
    /// True if near caches have joined or left since `newest` was last compared with the directory.
    is_changed: bool,
    call: Option<RollCall>,
}

/// The state of a new leader while it waits for the near caches that hold leases from earlier
/// leaders.
#[cfg_attr(test, derive(Clone, Hash))]
struct RollCall {
    began: Time,
    /// The last index of the leader's log at its election.
    inherited: Index,
    /// The lease holders that have not yet announced that they dropped their cached entries. `None`
    /// if the lease holders are unknown.
    missed: Option<BTreeSet<NearCacheId>>,
    /// The lease holders that have not been told of the new leader yet.
    unnotified: BTreeSet<NearCacheId>,
}

impl LeaseHolders {
    /// The most recent list of lease holders in the log.
    pub fn newest(&self) -> &[NearCacheId] {
        &self.newest
    }

    /// True if the logged list of lease holders may name a near cache that has left.
    #[inline]
    pub fn is_outdated(&self) -> bool {
        self.is_changed && !self.newest.is_empty()
    }

    /// Records that the set of near caches has changed.
    pub fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// Records that a log entry with this list of lease holders was proposed.
    pub fn on_proposed(&mut self, near_caches: Vec<NearCacheId>) {
        assert!(near_caches.is_sorted(), "the list is sorted for binary search");
        assert!(near_caches.len() <= LEASE_HOLDERS_MAX, "an entry is bounded");
        self.newest = near_caches;
    }

    /// True if this near cache is on both lists of lease holders: the applied list (`applied`) and
    /// the newest proposed list. Every later leader will then wait for this near cache. An empty
    /// list stands for all near caches.
    pub fn lists(&self, applied: &[NearCacheId], near_cache: SessionId) -> bool {
        let names = |lease_holders: &[NearCacheId]| {
            lease_holders.is_empty() || lease_holders.binary_search(&near_cache.0).is_ok()
        };
        near_cache.0 != NOBODY && names(applied) && names(&self.newest)
    }

    /// True if this near cache held an earlier leader's lease, and must still be told of the leader
    /// change so that it drops its entries. Marks the near cache as told.
    pub fn must_notify(&mut self, near_cache: SessionId) -> bool {
        self.call.as_mut().is_some_and(|call| call.unnotified.remove(&near_cache.0))
    }

    /// The last log index that an earlier leader may have written. `None` unless this leader is
    /// still waiting for near caches to drop the entries that earlier leaders granted.
    pub fn inherited(&self) -> Option<Index> {
        Some(self.call.as_ref()?.inherited)
    }

    /// Ends the wait for the near caches that hold leases from earlier leaders, and returns how
    /// long the wait took.
    pub fn end_call(&mut self, now: Time) -> Duration {
        self.note_change();
        self.call.take().map_or(Duration::ZERO, |call| now.since(call.began))
    }
}

impl Directory {
    /// Starts a new leader's wait for the lease holders that its log lists. `inherited` is the last
    /// index of that log.
    pub(super) fn begin_roll_call(
        &mut self,
        began: Time,
        inherited: Index,
        near_caches: &[NearCacheId],
    ) {
        assert!(self.near_caches.is_empty(), "no near cache has polled yet");
        if near_caches == [NOBODY] {
            self.earlier_leases_until = None;
        }

        let unnotified: BTreeSet<NearCacheId> = near_caches.iter().copied().collect();
        let missed = (!near_caches.is_empty()).then(|| unnotified.clone());
        let call =
            self.earlier_leases_until.map(|_| RollCall { began, inherited, missed, unnotified });
        self.lease_holders = LeaseHolders { newest: near_caches.to_vec(), is_changed: true, call };
    }

    /// Records that a near cache has dropped all entries that it cached under leases from earlier
    /// leaders.
    pub(super) fn on_announced(&mut self, now: Time, near_cache: SessionId) {
        let Some(RollCall { missed: Some(missed), .. }) = &mut self.lease_holders.call else {
            return;
        };
        assert!(self.earlier_leases_until.is_some(), "no key is written during the roll call");

        missed.remove(&near_cache.0);
        if missed.is_empty() {
            self.earlier_leases_until = Some(now);
        }
    }

    /// The near caches that may hold a lease granted by this leader.
    pub(super) fn holders(&self) -> impl Iterator<Item = NearCacheId> {
        self.near_caches
            .iter()
            .filter(|(_, near_cache)| near_cache.epoch != EPOCH_CLOSED)
            .map(|(id, _)| id.0)
    }

    /// True if the log already has a list of lease holders, or if there is a lease holder to list.
    pub(super) fn has_holder_list(&self) -> bool {
        !self.lease_holders.newest.is_empty() || self.holders().next().is_some()
    }

    /// Returns the list of near-cache lease holders to append to the Raft log, or `None` if the log
    /// already has the current list.
    pub(super) fn next_holder_list(&mut self) -> Option<Vec<NearCacheId>> {
        if !self.lease_holders.is_changed {
            return None;
        }

        let near_caches = self.holders_to_list();

        // A list that differs stays marked as changed, so it is returned again if its proposal is
        // refused.
        let differs = !near_caches.iter().eq(&self.lease_holders.newest);
        self.lease_holders.is_changed = differs;
        differs.then(|| near_caches.into_iter().collect())
    }

    /// The list of lease holders that the log should have now. It is empty, which means that any
    /// client may hold a lease, if they are unknown or too many. It has only [`NOBODY`] if there
    /// are none.
    fn holders_to_list(&self) -> BTreeSet<NearCacheId> {
        // Take at most one holder beyond the limit, which is enough to detect that the limit is
        // exceeded.
        let mut near_caches = BTreeSet::new();
        near_caches.extend(self.holders().take(LEASE_HOLDERS_MAX + 1));

        // Keep the earlier leaders' lease holders that have not yet reported dropping their
        // entries, because their leases may still be valid.
        if let Some(roll_call) = &self.lease_holders.call {
            let Some(earlier_holders) = &roll_call.missed else { return BTreeSet::new() };
            near_caches.extend(earlier_holders);
        }

        if near_caches.len() > LEASE_HOLDERS_MAX {
            near_caches.clear();
        } else if near_caches.is_empty() {
            near_caches.insert(NOBODY);
        }
        near_caches
    }
}
