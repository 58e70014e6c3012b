//! The enumerations used in message fields.

use crate::error::WireError;
use crate::schema::declare::choice;
use crate::schema::layout::Field;
use alloc::vec::Vec;

choice! {
    /// The mode in which a lock is held.
    LockMode {
        /// Other holders may hold the lock in shared mode at the same time.
        1 Shared level 1,
        /// The lock has a single holder.
        2 Exclusive level 1,
        /// The lock is a semaphore, which admits holders while it has free permits.
        3 Counted level 6,
    }
}

impl LockMode {
    /// Returns whether holding a lock in this mode includes the rights of mode `other`.
    pub fn covers(self, other: LockMode) -> bool {
        self == other || (self, other) == (LockMode::Exclusive, LockMode::Shared)
    }
}

choice! {
    /// The scope of a `LockReleaseAs`, with which a gateway releases a lock on behalf of its owner:
    /// a session or a lease.
    ReleaseScope {
        /// Releases one of the grant's reentrant acquires.
        0 Acquire level 15,
        /// Releases the whole grant.
        1 Grant level 15,
        /// Releases the whole grant, and ends the owner that was created only for this lock.
        2 Owner level 15,
    }
}

choice! {
    /// Selects which rows are returned when a shard's locks are listed.
    LockFilter {
        /// Each lock that is held, or that is unavailable until its minimum hold time ends, with
        /// its oldest grant.
        0 Held level 6,
        /// Each lock that has waiters, with its oldest grant.
        1 Awaited level 6,
        /// Each call that is waiting for a lock.
        2 Waits level 6,
    }
}

choice! {
    /// A report from a shard's lock history.
    HistoryReport {
        /// The history of one lock.
        0 Lock level 7,
        /// The busiest locks.
        1 Busiest level 7,
        /// The deadlocks that were broken.
        2 Deadlocks level 7,
        /// The grants that were revoked.
        3 Taken level 7,
    }
}

choice! {
    /// The condition that a cache entry must meet for a write to be applied.
    Expect {
        /// No condition.
        0 Any level 1,
        /// The entry must not exist.
        1 Absent level 1,
        /// The entry must have the version given in the request.
        2 Version level 1,
    }
}

choice! {
    /// The way in which near caches (client-side caches) may cache a namespace's entries.
    NearCacheMode {
        /// Near caches keep the entries that they read. A write is durable before it is
        /// acknowledged.
        0 WriteThrough level 11,
        /// A near cache may also own an entry that it writes. It then buffers writes in memory and
        /// writes them back later.
        1 WriteBack level 11,
        /// Entries are not cached, so writes never wait for a near cache.
        2 Uncopied level 11,
    }
}

choice! {
    /// The algorithm that chooses the entries to evict when a budget is used up.
    Eviction {
        /// S3-FIFO: new entries that were never read are evicted before older ones, so a scan does
        /// not displace the working set.
        0 S3Fifo level 11,
        /// Approximate LRU: the least recently read entries are evicted first.
        1 Lru level 11,
    }
}

choice! {
    /// The behaviour of a cache namespace whose budget is used up.
    OnFull {
        /// The namespace evicts entries with its [`Eviction`] algorithm.
        0 Evict level 14,
        /// The namespace never evicts, and rejects writes that would grow it.
        1 Refuse level 14,
    }
}

choice! {
    /// The action that a near cache requests when it writes back an entry that it owns.
    WriteBackAction {
        /// Releases ownership and leaves the shard's value unchanged.
        0 Unchanged level 11,
        /// Writes the value and releases ownership.
        1 Written level 11,
        /// Writes the value and renews the ownership lease.
        2 Kept level 11,
    }
}

choice! {
    /// A step of an atomic group that is staged under a hold. A step without writes has one result,
    /// the hold's id.
    HoldStep {
        /// Takes the hold. Its id is the shard's watermark at that moment.
        0 Begin level 22,
        /// Stores writes for the commit, and renews the hold. Each result is 1 if its key exists,
        /// and otherwise 0.
        1 Stage level 22,
        /// Applies the staged writes. The hold ends once all are applied, so they become visible
        /// together.
        2 Commit level 22,
        /// Discards the staged writes, and ends the hold.
        3 Abort level 22,
    }
}
