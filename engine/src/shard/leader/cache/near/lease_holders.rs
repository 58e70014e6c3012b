//! The lease holders: the near caches that may have cached entries, as the log lists them.
//!
//! A new leader waits for the lease holders of its predecessors, in a *roll call*. Each near cache learns of the new
//! leader, drops all of its entries of the shard, and announces that it has done so. Writes resume after the last
//! announcement, so only a near cache that has failed delays them for a whole lease.
//!
//! An empty list means that any client may hold a lease: there are too many to list, or the feature level is too low.
//! The new leader then waits until all leases have expired. The list that names only [`NOBODY`] means that no client
//! holds a lease, so the new leader does not wait. A leader of an older release takes that id for a near cache that has
//! failed, which is safe.
//!
//! # Invariants
//!
//! - A near cache with a lease is on the applied list and on the proposed list. It is therefore on the last list of any
//!   log with which a replica can be elected.
//! - A near cache that has not announced itself yet stays on the list, because the leader may change again before its
//!   lease expires.

use super::Directory;
use crate::ids::{Index, SessionId};
use crate::limits::LEASE_HOLDERS_MAX;
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::cache::EPOCH_CLOSED;

/// A near cache's id, as it appears in a log entry.
type NearCacheId = [u8; 16];

/// The only member of the list when there is no lease holder. A near cache with this id gets no lease.
pub(super) const NOBODY: NearCacheId = *b"no lease holders";

/// The leader's view of the logged list of lease holders, and its wait for those of earlier leaders.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LeaseHolders {
    /// The last list in the log, sorted.
    newest: Vec<NearCacheId>,
    /// True if near caches came or went since that list was compared with the directory.
    is_changed: bool,
    call: Option<RollCall>,
}

/// A new leader's wait for the lease holders of earlier leaders.
#[cfg_attr(test, derive(Clone, Hash))]
struct RollCall {
    began: Time,
    /// The last index of the leader's log at its election.
    inherited: Index,
    /// The lease holders that have not announced themselves. `None` if they are unknown.
    missed: Option<BTreeSet<NearCacheId>>,
    /// The lease holders that have not been told of the new leader yet.
    unnotified: BTreeSet<NearCacheId>,
}

impl LeaseHolders {
    /// The last list in the log.
    pub fn newest(&self) -> &[NearCacheId] {
        &self.newest
    }

    /// True if the logged list may name a near cache that has left.
    #[inline]
    pub fn is_outdated(&self) -> bool {
        self.is_changed && !self.newest.is_empty()
    }

    /// Notes that a near cache came or went.
    pub fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// Notes that an entry with this list was proposed.
    pub fn on_proposed(&mut self, near_caches: Vec<NearCacheId>) {
        assert!(near_caches.is_sorted(), "the list is sorted for binary search");
        assert!(near_caches.len() <= LEASE_HOLDERS_MAX, "an entry is bounded");
        self.newest = near_caches;
    }

    /// True if every later leader would wait for this near cache. `applied` is the applied list.
    pub fn lists(&self, applied: &[NearCacheId], near_cache: SessionId) -> bool {
        let names = |lease_holders: &[NearCacheId]| {
            lease_holders.is_empty() || lease_holders.binary_search(&near_cache.0).is_ok()
        };
        near_cache.0 != NOBODY && names(applied) && names(&self.newest)
    }

    /// True, once, if the leader waits for this near cache, which must then be told of the new leader.
    pub fn must_notify(&mut self, near_cache: SessionId) -> bool {
        self.call.as_mut().is_some_and(|call| call.unnotified.remove(&near_cache.0))
    }

    /// During the roll call: the last index that an earlier leader may have written.
    pub fn inherited(&self) -> Option<Index> {
        Some(self.call.as_ref()?.inherited)
    }

    /// Ends the roll call, and returns its duration.
    pub fn end_call(&mut self, now: Time) -> Duration {
        self.note_change();
        self.call.take().map_or(Duration::ZERO, |call| now.since(call.began))
    }
}

impl Directory {
    /// Starts the roll call of a new leader, whose log ends at `inherited` and has this last list of lease holders.
    pub(super) fn begin_roll_call(
        &mut self,
        began: Time,
        inherited: Index,
        near_caches: &[NearCacheId],
    ) {
        assert!(self.near_caches.is_empty(), "no near cache has polled yet");
        if near_caches == [NOBODY] {
            self.closed_until = None;
        }
        let unnotified: BTreeSet<NearCacheId> = near_caches.iter().copied().collect();
        let missed = (!near_caches.is_empty()).then(|| unnotified.clone());
        let call = self.closed_until.map(|_| RollCall { began, inherited, missed, unnotified });
        self.lease_holders = LeaseHolders { newest: near_caches.to_vec(), is_changed: true, call };
    }

    /// Notes that a near cache has dropped all entries that earlier leaders granted.
    pub(super) fn on_announced(&mut self, now: Time, near_cache: SessionId) {
        let Some(RollCall { missed: Some(missed), .. }) = &mut self.lease_holders.call else {
            return;
        };
        assert!(self.closed_until.is_some(), "no key is written during the roll call");
        missed.remove(&near_cache.0);
        if missed.is_empty() {
            self.closed_until = Some(now);
        }
    }

    /// The near caches that may hold a lease of this leader.
    pub(super) fn holders(&self) -> impl Iterator<Item = NearCacheId> {
        self.near_caches
            .iter()
            .filter(|(_, near_cache)| near_cache.epoch != EPOCH_CLOSED)
            .map(|(id, _)| id.0)
    }

    /// True if there is a list to log or to update.
    pub(super) fn has_holder_list(&self) -> bool {
        !self.lease_holders.newest.is_empty() || self.holders().next().is_some()
    }

    /// The list of lease holders to log, if it differs from the last one in the log.
    pub(super) fn next_holder_list(&mut self) -> Option<Vec<NearCacheId>> {
        if !self.lease_holders.is_changed {
            return None;
        }
        let mut near_caches: BTreeSet<NearCacheId> = BTreeSet::new();
        // One more than the limit is enough to detect that there are too many.
        near_caches.extend(self.holders().take(LEASE_HOLDERS_MAX + 1));
        // A lease holder that has not announced itself stays on the list, even if no other one is on it.
        let are_known = match &self.lease_holders.call {
            Some(RollCall { missed, .. }) => {
                near_caches.extend(missed.iter().flatten());
                missed.is_some()
            }
            None => true,
        };
        if !are_known || near_caches.len() > LEASE_HOLDERS_MAX {
            near_caches.clear();
        } else if near_caches.is_empty() {
            near_caches.insert(NOBODY);
        }
        self.lease_holders.is_changed = !near_caches.iter().eq(&self.lease_holders.newest);
        self.lease_holders.is_changed.then(|| near_caches.into_iter().collect())
    }
}
