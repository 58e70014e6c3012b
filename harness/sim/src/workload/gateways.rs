//! The names and constants of the gateway workload, shared by its callers and its checker.

use super::names::GATEWAYS;
use std::ops::Range;
use wire::Kind;
use wire::message::{
    CacheOnce, LockAcquireAs, LockCancelAs, LockConvertAs, LockListOwned, LockReleaseAs,
    OwnerRenew, QueueReceiveAs, QueueSettleAs,
};

/// The index of the lock that is used as a semaphore. Locks with lower indexes are acquired shared
/// or exclusive.
pub(crate) const SEMAPHORE: usize = 2;
/// The semaphore's number of permits.
pub(crate) const PERMITS: u32 = 3;
/// The indexes of the locks that transactions acquire.
pub(crate) const TRANSACTION_LOCKS: Range<usize> = 3..6;
pub(crate) const QUEUE: &[u8] = b"http/jobs";

/// The request kinds that only a gateway sends.
pub(crate) const KINDS: [Kind; 9] = [
    OwnerRenew::KIND,
    LockAcquireAs::KIND,
    LockConvertAs::KIND,
    LockReleaseAs::KIND,
    LockCancelAs::KIND,
    LockListOwned::KIND,
    QueueReceiveAs::KIND,
    QueueSettleAs::KIND,
    CacheOnce::KIND,
];

/// The names of all locks. They alternate between the first two shards, so transactions deadlock
/// both within and across shards.
pub(crate) fn lock_names(shards: u32) -> Vec<Vec<u8>> {
    let name = |lock: usize| {
        let mut names = (0..).map(|nth| format!("{GATEWAYS}/lock/{lock}/{nth}").into_bytes());
        let is_placed =
            |name: &Vec<u8>| wire::name::shard(name, shards) == lock as u32 % shards.min(2);
        names.find(is_placed).expect("each shard has names")
    };
    (0..TRANSACTION_LOCKS.end).map(name).collect()
}
