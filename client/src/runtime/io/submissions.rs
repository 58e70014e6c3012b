//! The queue through which pipelined calls reach the core in batches.
//!
//! While the I/O thread is busy, the queue is *open*, and a caller only appends its call. The next
//! thread that locks the client's state submits all queued calls, with one clock read and one check
//! of the timers. While the queue is closed, a caller submits its call itself, so a lone call waits
//! for no other thread.
//!
//! # Invariants
//! - The queue is opened and closed only under the client's mutex. A closed queue is empty.
//! - The I/O thread does not sleep while the queue is open.
//! - Queued calls are submitted before any other change that a caller makes to the state, so calls
//!   keep their order.

use crate::core::{SessionId, SessionKey};
use crate::runtime::call::CallRequest;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The maximum number of queued calls. The core's limits on open calls do not count them yet.
const QUEUED_MAX: usize = 1_024;
/// The maximum size of a queued call's name and payload, in bytes.
const QUEUED_BYTES_MAX: usize = 4 << 10;

/// The shard that a call goes to.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    /// The shard that the name in the request maps to.
    Named,
    Shard(u32),
    /// The shard that currently owns the names with this hash, even after a split.
    Hash(u64),
}

/// A call that the core has not seen yet. See [`Submission`](crate::core::Submission) for its
/// fields.
pub(crate) struct NewCall {
    pub request: CallRequest,
    pub session: SessionKey,
    pub target: Target,
    pub limit: Duration,
    pub bound: Option<SessionId>,
}

impl NewCall {
    /// Creates a release, which is retried until it is answered or the session `bound` ends.
    pub fn release(request: CallRequest, session: SessionKey, bound: SessionId) -> NewCall {
        NewCall {
            request,
            session,
            target: Target::Named,
            limit: Duration::MAX,
            bound: Some(bound),
        }
    }
}

/// The submission queue. It has cache lines of its own, because callers write to it for each call.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct Submissions(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    is_open: bool,
    calls: Vec<NewCall>,
}

impl Submissions {
    /// Queues a call if that is possible, and otherwise passes it to `submit`.
    #[inline]
    pub fn push_or(&self, call: NewCall, submit: impl FnOnce(NewCall)) {
        let mut queue = self.lock();
        let fits = queue.calls.len() < QUEUED_MAX && call.request.op.bytes() <= QUEUED_BYTES_MAX;
        if queue.is_open && fits {
            queue.calls.push(call);
        } else {
            drop(queue);
            submit(call);
        }
    }

    pub fn open(&self) {
        self.lock().is_open = true;
    }

    /// Moves the queued calls to the empty vector `into`, and closes the queue unless it
    /// `stays_open`.
    pub fn take(&self, into: &mut Vec<NewCall>, stays_open: bool) {
        let mut queue = self.lock();
        queue.is_open = stays_open;
        std::mem::swap(&mut queue.calls, into);
    }

    #[inline]
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
