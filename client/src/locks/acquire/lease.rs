//! A guard's view of its lease.
//!
//! The answer to an acquire does not say when the lock was granted, so a guard counts its lease from when it asked. That is
//! never too long. It is too short in two cases, which are corrected here: the acquire waited, or the transaction acquired
//! the lock again with a longer lease.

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

/// The guards of one transaction, by fencing token. Guards of the same grant share the longest of their leases, as in
/// the cluster.
#[derive(Default)]
pub(super) struct Grants(Mutex<BTreeMap<u64, Vec<Arc<Held>>>>);

impl Grants {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u64, Vec<Arc<Held>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn add(&self, held: &Arc<Held>) {
        let mut all = self.all();
        let guards = all.entry(held.fence).or_default();
        // Two shards may give out the same fence.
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

/// Asks the cluster when the lease ends, if the wait took more than a tenth of it. `asked` is the acquire, with its owner.
pub(crate) async fn recount(guard: LockGuard, asked: Lock, lease: Duration) -> LockGuard {
    let has_waited = guard.held.until().since(Moment::now()) < minus_drift(lease) * 9 / 10;
    // Without a reply, the guard keeps its conservative estimate.
    if has_waited && let Ok(Some(until)) = lease_end(&guard, asked).await {
        guard.held.extend(until);
    }
    guard
}

/// Returns the time until which the guard's lease certainly lasts, or `None` if the grant has ended.
async fn lease_end(guard: &LockGuard, asked: Lock) -> Result<Option<Moment>, Error> {
    let (sent, show) = (Moment::now(), Op::new(LockShow { name: guard.name() }).at_present_level());
    let seen = guard
        .handle
        .call(show, Duration::ZERO, None, |_, outcome| Ok(LockInfo::of(outcome?.reply)));
    let seen = seen.await?;
    if let Some(grant) = seen.held.iter().find(|party| party.number == guard.fence()) {
        // The cluster rounds up to milliseconds.
        let end =
            |left: Duration| sent + minus_drift(left.saturating_sub(Duration::from_millis(1)));
        return Ok(Some(grant.left.map_or(Moment::MAX, end)));
    }
    if seen.held.len() == seen.holders as usize {
        return Ok(None);
    }
    // Only the first holders are shown. Acquiring the lock again restarts the lease, at a moment that is known.
    let again = Lock { permits: seen.permits, ..asked }.try_once().acquire().await?;
    let until = (again.fence() == guard.fence()).then(|| again.held.until());
    again.release().await?;
    Ok(until)
}
