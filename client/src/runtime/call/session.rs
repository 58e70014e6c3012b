//! The session state that lock guards and received messages read without taking the client's mutex:
//! whether the session has ended, and until when it is guaranteed to be alive in each shard.

use crate::core::SessionId;
use crate::runtime::clock::Moment;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

/// One incarnation of the client's session, from its opening to its end.
#[derive(Debug)]
pub(crate) struct SessionState {
    pub id: SessionId,
    /// The reason why the session ended.
    pub ended: OnceLock<String>,
}

impl SessionState {
    pub fn new(id: SessionId) -> Arc<SessionState> {
        Arc::new(SessionState { id, ended: OnceLock::new() })
    }
}

/// A session's lease in one shard, shared with the guards and messages that the session holds
/// there.
#[derive(Debug)]
pub(crate) struct SharedLease {
    pub session_state: Arc<SessionState>,
    until: AtomicU64,
}

impl SharedLease {
    pub fn new(session_state: Arc<SessionState>, until: Moment) -> Arc<SharedLease> {
        Arc::new(SharedLease { session_state, until: AtomicU64::new(until.0) })
    }

    /// Returns the time until which the session is guaranteed to be alive in the shard.
    pub fn until(&self) -> Moment {
        Moment(self.until.load(Ordering::Acquire))
    }

    /// Stores the lease's new end, as reported by the core.
    pub fn set_until(&self, until: Moment) {
        self.until.store(until.0, Ordering::Release);
    }

    /// Returns the reason why the session's locks and messages in this shard are lost: the session
    /// has ended, or its lease has expired. Otherwise returns `None`.
    pub fn lost(&self, now: Moment) -> Option<String> {
        if let Some(why) = self.session_state.ended.get() {
            return Some(why.clone());
        }

        // An `until` of 0 means that no heartbeat has been confirmed yet. Do not report that as an
        // expired lease.
        let until = self.until();
        (until > Moment(0) && now >= until)
            .then(|| String::from("no heartbeat was confirmed in time"))
    }
}
