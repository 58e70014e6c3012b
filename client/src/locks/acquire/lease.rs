//! A lock guard's estimate of when its lease ends, after which the cluster releases the lock.
//!
//! The reply to an acquire does not say when the lock was granted, so a guard counts its lease from
//! when the request was sent. The estimated end is thus never later than the real one. This module
//! corrects the two cases in which it is much too early: the acquire waited, or the transaction
//! acquired the lock again with a longer lease.

use super::{Lock, LockGuard};
use crate::core::minus_drift;
use crate::locks::inspect::LockInfo;
use crate::locks::watch::Held;
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use wire::message::LockShow;

/// The guards of one transaction, by fencing token. A transaction that acquires a lock again gets
/// another guard with the same token. The cluster keeps the longest of the leases, so all those
/// guards use that lease.
#[derive(Default)]
pub(super) struct Grants(Mutex<BTreeMap<u64, Vec<Arc<Held>>>>);

impl Grants {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Arc<Held>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, held: &Arc<Held>) {
        let mut all = self.all();
        let guards = all.entry(held.fence).or_default();
        // Compare the names too, because two shards may issue the same fencing token.
        for other in guards.iter().filter(|other| other.name == held.name) {
            other.extend(held.until());
            held.extend(other.until());
        }
        guards.push(Arc::clone(held));
    }

    pub(crate) fn remove(&self, held: &Arc<Held>) {
        let mut all = self.all();
        let guards = all.entry(held.fence).or_default();
        guards.retain(|other| !Arc::ptr_eq(other, held));
        if guards.is_empty() {
            all.remove(&held.fence);
        }
    }
}

/// Corrects the guard's estimate of its lease end by asking the cluster, if the acquire took more
/// than a tenth of the lease. `asked` is the original request with its owner set, so that the same
/// owner can acquire the lock again.
pub(crate) async fn recount(guard: LockGuard, asked: Lock, lease: Duration) -> LockGuard {
    let has_waited = guard.held.until().since(Moment::now()) < minus_drift(lease) * 9 / 10;
    // Without a reply, the guard keeps its conservative estimate.
    if has_waited && let Ok(Some(until)) = lease_end(&guard, asked).await {
        guard.held.extend(until);
    }
    guard
}

/// Returns the time until which the guard's lease certainly lasts, or `None` if the grant has
/// ended. `request` is the acquire that obtained the guard, with its owner set.
async fn lease_end(guard: &LockGuard, request: Lock) -> Result<Option<Moment>, Error> {
    let sent_at = Moment::now();
    let show = Op::new(LockShow { name: guard.name() }).without_level_retries();
    let info = guard
        .handle
        .call(show, Duration::ZERO, None, |_, outcome| Ok(LockInfo::of(outcome?.reply)));
    let info = info.await?;

    // A holder's `number` is its fencing token.
    if let Some(grant) = info.held.iter().find(|party| party.number == guard.fence()) {
        // Subtract 1 ms, because the cluster rounds the remaining time up to whole milliseconds.
        let end =
            |left: Duration| sent_at + minus_drift(left.saturating_sub(Duration::from_millis(1)));
        return Ok(Some(grant.left.map_or(Moment::MAX, end)));
    }

    let lists_all_holders = info.held.len() == info.holders as usize;
    if lists_all_holders {
        return Ok(None);
    }

    // `LockShow` lists only the first holders, and this guard is not among them. Acquire the lock
    // again instead, which restarts the lease at a known time. If the grant still exists, the
    // second guard shares it and has the same fencing token.
    let second_guard = Lock { permits: info.permits, ..request }.try_once().acquire().await?;
    let until = (second_guard.fence() == guard.fence()).then(|| second_guard.held.until());
    second_guard.release().await?;
    Ok(until)
}
