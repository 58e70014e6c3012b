//! A near cache's counters. They are striped across CPU cache lines, so that threads do not
//! contend.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

/// The number of counter sets. If there are more threads than sets, some threads share a set.
const STRIPES: usize = 32;

/// A near cache's counters since its creation. Returned by
/// [`NearCache::stats`](crate::NearCache::stats).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct NearStats {
    /// Reads served from a read-only cached entry, or from the cached absence of a key.
    pub hits_shared: u64,
    /// Reads served from an owned entry that had no local changes.
    pub hits_exclusive: u64,
    /// Reads served from an owned entry with changes not yet written back.
    pub hits_modified: u64,
    /// Reads sent to the cluster. Concurrent misses that share a request count once.
    pub misses: u64,
    /// Writes buffered in memory.
    pub writes_in_memory: u64,
    /// Writes sent to the cluster with a request to own the key.
    pub claims: u64,
    /// Writes sent to the cluster without a request to own the key.
    pub writes_through: u64,
    /// Write-backs and releases of owned keys.
    pub write_backs: u64,
}

/// The counter for one field of [`NearStats`].
#[derive(Clone, Copy)]
pub(crate) enum Counter {
    SharedHit,
    ExclusiveHit,
    ModifiedHit,
    Miss,
    InMemory,
    Claim,
    Through,
    WriteBack,
}

#[derive(Default)]
pub(crate) struct Counters(Box<[Stripe; STRIPES]>);

/// One set of counters, aligned to 128 bytes because CPUs prefetch cache lines in pairs.
#[derive(Default)]
#[repr(align(128))]
struct Stripe([AtomicU64; Counter::WriteBack as usize + 1]);

impl Counters {
    #[inline]
    pub fn count(&self, what: Counter) {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        thread_local!(static THREAD: usize = THREADS.fetch_add(1, Relaxed));

        let Stripe(counters) = &self.0[THREAD.with(|thread| thread % STRIPES)];
        counters[what as usize].fetch_add(1, Relaxed);
    }

    pub fn sum(&self, what: Counter) -> u64 {
        self.0.iter().map(|it| it.0[what as usize].load(Relaxed)).sum()
    }

    pub fn stats(&self) -> NearStats {
        let sum = |what| self.sum(what);
        NearStats {
            hits_shared: sum(Counter::SharedHit),
            hits_exclusive: sum(Counter::ExclusiveHit),
            hits_modified: sum(Counter::ModifiedHit),
            misses: sum(Counter::Miss),
            writes_in_memory: sum(Counter::InMemory),
            claims: sum(Counter::Claim),
            writes_through: sum(Counter::Through),
            write_backs: sum(Counter::WriteBack),
        }
    }
}
