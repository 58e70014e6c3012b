//! Plain locks on a cluster below feature level 6, which knows only [`LockAcquire`].
//!
//! That request grants a lock to the whole session, so two threads of one client could both acquire
//! the same exclusive lock. The client therefore keeps a wait queue of its own for each name, and
//! asks the cluster only when no earlier guard conflicts.
//!
//! One guard's release may reach the cluster after the next guard's acquire. That is safe, because
//! the cluster counts a session's acquires, and frees the lock only after as many releases.

use super::LockGuard;
use crate::core::Mode;
use crate::limits::LEVEL_RISES_WITHIN;
use crate::runtime::call::Op;
use crate::runtime::call::session::SessionState;
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::{Next, Pending};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use wire::message::LockAcquire;
use wire::text::Readable;
use wire::{Call, Code};

/// The interval at which an acquire in the client's local wait queue checks whether it may proceed.
const POLL_EVERY: Duration = Duration::from_millis(5);

/// The options of an acquire that uses no feature above level 1, and so can fall back to
/// `LockAcquire`.
pub(crate) struct Plain {
    pub name: Vec<u8>,
    pub mode: Mode,
    pub wait: Duration,
    pub lease: Option<Duration>,
}

/// The client's local wait queues, which make its own guards exclude each other below feature
/// level 6.
#[derive(Default)]
struct WaitQueues {
    /// The guards and waiting acquires of each name, oldest first.
    by_name: BTreeMap<Vec<u8>, Vec<Weak<Place>>>,
}

/// An acquire's position in a wait queue. Dropping the `Place` lets the next acquire proceed.
pub(crate) struct Place {
    is_exclusive: AtomicBool,
    /// The session that holds the lock, and the time by which the lease has certainly expired. Set
    /// when the lock is granted.
    granted: OnceLock<(Arc<SessionState>, Moment)>,
}

impl Place {
    /// Marks this place in the client's own wait queue as exclusive, so that it blocks all later
    /// acquires of the lock by this client. Called before a guard is upgraded or downgraded. That
    /// needs only feature level 5, so it can happen on a cluster that needs this module.
    pub fn make_exclusive(&self) {
        self.is_exclusive.store(true, Ordering::SeqCst);
    }

    /// Records that the lock was just granted to `session`. This place stops blocking later
    /// acquires when that session ends, or when `lease` has certainly expired.
    fn on_granted(&self, session: Arc<SessionState>, lease: Option<Duration>) {
        // Add 10 % and 1 s: the cluster's clock may be 5 % slower, and the cluster may end a lease
        // up to a second late.
        let expired_by = match lease {
            Some(lease) => Moment::now() + lease * 11 / 10 + Duration::from_secs(1),
            None => Moment::MAX,
        };
        self.granted.get_or_init(|| (session, expired_by));
    }

    fn blocks(&self, mode: Mode) -> bool {
        let is_over = |(session, until): &(Arc<SessionState>, Moment)| {
            session.ended.get().is_some() || Moment::now() > *until
        };
        let conflicts = self.is_exclusive.load(Ordering::SeqCst) || mode == Mode::Exclusive;
        conflicts && !self.granted.get().is_some_and(is_over)
    }
}

impl WaitQueues {
    fn join(&mut self, name: &[u8], mode: Mode) -> (Arc<Place>, Vec<Weak<Place>>) {
        self.by_name.retain(|_, places| {
            places.retain(|place| place.strong_count() > 0);
            !places.is_empty()
        });

        let is_exclusive = AtomicBool::new(mode == Mode::Exclusive);
        let place = Arc::new(Place { is_exclusive, granted: OnceLock::new() });

        let places = self.by_name.entry(name.to_vec()).or_default();
        let ahead = places.clone();
        places.push(Arc::downgrade(&place));
        (place, ahead)
    }
}

impl Plain {
    /// Sends `op`, which is this acquire as a `LockAcquireFor` request. Falls back to `LockAcquire`
    /// if the cluster's feature level is too low for it.
    pub fn acquire(self, handle: &Arc<Handle>, op: Op) -> Pending<LockGuard> {
        // `LevelTooLow` is normally retried for a while, because a new cluster raises its feature
        // level shortly after it starts. Skip those retries if this client has fallen back before,
        // or if the deadline leaves no time for them.
        let is_short = handle.shared().config.deadline + self.wait < LEVEL_RISES_WITHIN * 4 / 3;
        let at_once = is_short || handle.has_fallen_back.load(Ordering::Relaxed);
        let op = if at_once { op.without_level_retries() } else { op };

        handle.call_then(op, self.wait, move |handle, outcome| match outcome {
            Err(Error::Refused { code: Code::LevelTooLow | Code::UnknownKind, .. }) => {
                handle.has_fallen_back.store(true, Ordering::Relaxed);
                Ok(Next::Steps(Operation::new(self.acquire_for_session(handle))))
            }
            outcome => {
                let Plain { name, mode, lease, .. } = self;
                Ok(Next::Done(LockGuard::new(handle, outcome?, name, lease, mode, true)))
            }
        })
    }

    /// Acquires the lock with `LockAcquire`, once no earlier guard or acquire of this client
    /// conflicts with it.
    async fn acquire_for_session(self, handle: Arc<Handle>) -> Result<LockGuard, Error> {
        let until = Moment::now() + self.wait;
        let place = self.wait_in_local_queue(&handle, until).await?;

        // Wait at least 1 ms, so that an exhausted wait still fails with `lock-timeout`.
        let Plain { name, mode, wait, lease } = self;
        let wait_ms_min = if wait.is_zero() { 0 } else { 1 };
        let wait_ms = millis(until.since(Moment::now())).max(wait_ms_min);
        let lease_ms = lease.map_or(0, millis);
        let op = Op::new(LockAcquire { call: Call::NONE, wait_ms, lease_ms, mode, name: &name });
        let granted = handle.call(op, wait, None, move |handle, outcome| {
            let is_standalone = true;
            Ok(LockGuard::new(handle, outcome?, name, lease, mode, is_standalone))
        });
        let mut guard = granted.await?;

        place.on_granted(Arc::clone(&guard.held.session_lease.session_state), lease);
        guard.local_queue_place = Some(place);
        Ok(guard)
    }

    /// Joins the client's own wait queue for the lock, and waits until no earlier place in it
    /// conflicts. Fails as the cluster would if one still does at `until`.
    async fn wait_in_local_queue(
        &self,
        handle: &Handle,
        until: Moment,
    ) -> Result<Arc<Place>, Error> {
        let (place, ahead) =
            handle.with_extension(|queues: &mut WaitQueues| queues.join(&self.name, self.mode));

        while ahead.iter().filter_map(Weak::upgrade).any(|it| it.blocks(self.mode)) {
            if Moment::now() >= until {
                let code = if self.wait.is_zero() { Code::LockHeld } else { Code::LockTimeout };
                let subject = format!("acquire lock \"{}\"", self.name.readable());
                let node = String::from("this client");
                let text = String::from(code.advice());
                return Err(Error::Refused { code, subject, node, text, detail: None });
            }
            handle.sleep(Moment::now() + POLL_EVERY).await?;
        }
        Ok(place)
    }
}
