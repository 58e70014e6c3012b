//! The node's limits on event streams, blocking calls and new sessions, and each principal's share
//! of those limits.
//!
//! A principal may use at most three quarters of each limit, so that it cannot lock other
//! principals out. Administrators and anonymous callers may use all of it.

use async_lock::{Semaphore, SemaphoreGuardArc};
use engine::share::Fill;
use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Instant;
use wire::auth::PrincipalId;

/// The maximum number of open event streams per node. A stream that watches the cache keeps a call
/// open in each shard.
pub const STREAMS_MAX: usize = 2_048;
/// The maximum number of threads that run blocking calls at once.
const BLOCKING_MAX: usize = 8;
/// The cluster-wide limit on sessions that gateways open per second. It keeps ended sessions from
/// filling a shard, which has room for 500,000 sessions and remembers each for 20 minutes after it
/// ends.
pub const SESSIONS_PER_SECOND: f64 = 200.0;
/// The burst size: the number of sessions that one node may open at once after an idle period.
pub const SESSIONS_AT_ONCE: f64 = 5_000.0;
/// The fraction of a limit that one principal may use.
const SHARE: f64 = 0.75;

/// The streams, blocking threads and session allowance in use by the whole node, or by one
/// principal.
pub struct Usage {
    fraction: f64,
    streams: AtomicUsize,
    threads: Arc<Semaphore>,
    sessions: Mutex<SessionBucket>,
}

/// The token bucket for new sessions.
#[derive(Clone, Copy)]
struct SessionBucket {
    /// The number of sessions that may still be opened.
    left: f64,
    refilled_at: Instant,
}

/// The usage of the node, and of each principal that has a gateway or has recently opened sessions.
pub struct Shares {
    node: Arc<Usage>,
    principals: Mutex<HashMap<PrincipalId, Arc<Usage>>>,
}

/// The usage limits that apply to one gateway: the node's limits, and those of the gateway's
/// principal, if any.
#[derive(Clone)]
pub struct Share {
    node: Arc<Usage>,
    own: Option<Arc<Usage>>,
}

/// The permit for one open event stream.
pub struct StreamPermit(Share);

impl Usage {
    fn new(fraction: f64) -> Arc<Usage> {
        Arc::new(Usage {
            fraction,
            streams: AtomicUsize::new(0),
            threads: Arc::new(Semaphore::new((BLOCKING_MAX as f64 * fraction) as usize)),
            sessions: Mutex::new(SessionBucket {
                left: SESSIONS_AT_ONCE * fraction,
                refilled_at: Instant::now(),
            }),
        })
    }

    /// Refills the token bucket that limits new sessions, and takes `count` tokens if it has that
    /// many. Returns the number of tokens before any were taken. `SESSIONS_PER_SECOND` is a
    /// cluster-wide rate, so the refill divides it by `nodes`, the number of nodes.
    fn take_sessions(&self, count: f64, nodes: usize) -> f64 {
        let mut sessions = self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let earned =
            sessions.refilled_at.elapsed().as_secs_f64() * SESSIONS_PER_SECOND / nodes as f64;
        let left = (SESSIONS_AT_ONCE * self.fraction).min(sessions.left + earned * self.fraction);

        sessions.left = if left >= count { left - count } else { left };
        sessions.refilled_at = Instant::now();
        left
    }

    /// True if the session allowance has fully refilled, so that dropping this record cannot bypass
    /// the rate limit.
    fn is_refilled(&self) -> bool {
        let SessionBucket { left, refilled_at } =
            *self.sessions.lock().unwrap_or_else(PoisonError::into_inner);
        let slowest = SESSIONS_PER_SECOND * self.fraction / engine::limits::NODES_MAX as f64;
        left + refilled_at.elapsed().as_secs_f64() * slowest >= SESSIONS_AT_ONCE * self.fraction
    }
}

impl Default for Shares {
    fn default() -> Shares {
        Shares { node: Usage::new(1.0), principals: Mutex::default() }
    }
}

impl Shares {
    /// Returns the handle through which `tenant` is charged against its own limits and the node's.
    /// The principal's gateways on all threads share one usage count. If `tenant` is `None`, only
    /// the node's limits apply.
    pub fn of(&self, tenant: Option<PrincipalId>) -> Share {
        let own = tenant.map(|principal| {
            let mut all = self.principals.lock().unwrap_or_else(PoisonError::into_inner);
            all.retain(|_, usage| Arc::strong_count(usage) > 1 || !usage.is_refilled());
            Arc::clone(all.entry(principal).or_insert_with(|| Usage::new(SHARE)))
        });
        Share { node: Arc::clone(&self.node), own }
    }
}

impl Share {
    /// Takes a permit for an event stream, if one is available. A principal may use three quarters
    /// of the streams that other callers are not using.
    pub fn stream(&self) -> Option<StreamPermit> {
        // Count the stream first. If there is no room, dropping the permit undoes the count.
        let all = self.node.streams.fetch_add(1, Relaxed);
        let own = self.own.as_ref().map(|own| own.streams.fetch_add(1, Relaxed));
        let permit = StreamPermit(self.clone());

        let fill = Fill::of(all, STREAMS_MAX);
        let has_room = all < STREAMS_MAX && own.is_none_or(|own| fill.room(own as u64) > 0);
        has_room.then_some(permit)
    }

    /// Waits until a blocking call may start. Returns two permits to keep during the call: one for
    /// the principal's limit (`None` if the principal has no limit), and one for the node's.
    pub async fn thread(&self) -> (Option<SemaphoreGuardArc>, SemaphoreGuardArc) {
        let own = match &self.own {
            Some(own) => Some(own.threads.acquire_arc().await),
            None => None,
        };
        (own, self.node.threads.acquire_arc().await)
    }

    /// Charges one new session to the rate limits. `nodes` is the cluster's size. Returns false if
    /// too many sessions were opened recently.
    pub fn session(&self, nodes: usize) -> bool {
        for usage in self.own.iter().chain([&self.node]) {
            let available = usage.take_sessions(1.0, nodes);
            if available < 1.0 {
                return false;
            }
        }
        true
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        for usage in self.0.own.iter().chain([&self.0.node]) {
            usage.streams.fetch_sub(1, Relaxed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn all_streams(share: &Share) -> Vec<StreamPermit> {
        std::iter::from_fn(|| share.stream()).collect()
    }

    #[test]
    fn a_principal_at_its_limit_of_streams_leaves_some_to_each_other() {
        let shares = Shares::default();
        let held = [2, 3, 4, 5].map(|id| all_streams(&shares.of(Some(PrincipalId(id)))));
        assert_eq!(held.each_ref().map(Vec::len), [1_536, 384, 96, 0]);
        assert_eq!(all_streams(&shares.of(None)).len(), 32);
        drop(held);
        assert_eq!(all_streams(&shares.of(None)).len(), STREAMS_MAX);
    }

    #[test]
    fn a_principal_that_opens_too_many_sessions_stays_refused_and_others_are_not() {
        let (shares, nodes) = (Shares::default(), engine::limits::NODES_MAX);
        let opened = |id| {
            let share = shares.of(Some(PrincipalId(id)));
            std::iter::repeat_with(|| share.session(nodes)).take_while(|it| *it).count()
        };
        assert!((3_750..3_800).contains(&opened(2)));
        assert!(opened(2) < 50, "a new gateway has the same share");
        assert!(opened(3) > 1_000);
    }
}
