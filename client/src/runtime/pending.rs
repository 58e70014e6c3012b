//! The future for one call.

use super::background::NonBlocking;
use super::call::{Outcome, SlotId};
use super::clock::Moment;
use super::error::Error;
use super::handle::Handle;
use super::io::park::{block_on, poll_slot};
use super::io::shared::Shared;
use super::io::state::Inner;
use super::operation::Operation;
use crate::core::CallId;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

type FinishDetached<T> = Box<dyn FnOnce(Outcome) -> Result<T, Error> + Send>;
type Finish<T> = Box<dyn FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send>;

/// The next step after a call has finished: return the result, or make further calls.
pub(crate) enum Next<T> {
    Done(T),
    Steps(Operation<T>),
}

/// A call in progress. It is sent whether or not this value is polled.
///
/// Block on it with [`Pending::wait`], or use it as a [`Future`] on any executor. Dropping it
/// abandons the call: a request that has not been sent is discarded, and the client returns any
/// lock or message that the call later obtains.
#[must_use = "wait for it or await it; dropping it gives the call up"]
pub struct Pending<T> {
    stage: Option<Stage<T>>,
}

enum Stage<T> {
    Failed(Box<Error>),
    /// An operation that consists of several calls.
    Steps(Operation<T>),
    Call {
        handle: Arc<Handle>,
        slot: SlotId,
        finish: Finish<T>,
    },
    /// A wait for a lock notification, or one of the library's internal calls. It does not keep the
    /// client alive, and ends when the client stops.
    Detached {
        shared: Arc<Shared>,
        slot: SlotId,
        finish: FinishDetached<T>,
    },
}

impl<T> Pending<T> {
    pub(crate) fn failed(error: Error) -> Pending<T> {
        Pending { stage: Some(Stage::Failed(Box::new(error))) }
    }

    pub(crate) fn new(
        handle: Arc<Handle>,
        slot: SlotId,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        Pending { stage: Some(Stage::Call { handle, slot, finish: Box::new(finish) }) }
    }

    pub(crate) fn of_steps(steps: Operation<T>) -> Pending<T> {
        Pending { stage: Some(Stage::Steps(steps)) }
    }

    /// Runs `f` on the client's state, if this is a single submitted call.
    fn with_call<R>(&self, f: impl FnOnce(&mut Inner, Moment, CallId) -> R) -> Option<R> {
        let Some(Stage::Call { handle, slot, .. }) = &self.stage else { return None };
        handle.shared().with(|inner, now| {
            let call = inner.call_of(*slot)?;
            Some(f(inner, now, call))
        })
    }

    /// Returns the call's id, if this is a single submitted call.
    pub(crate) fn call(&self) -> Option<CallId> {
        self.with_call(|_, _, call| call)
    }

    /// Asks the shard to stop waiting for a lock or a message on this call's behalf. The call still
    /// gets a reply, which grants the lock or message if that became available before the
    /// cancellation arrived.
    pub(crate) fn cancel_wait(&self) {
        self.with_call(|inner, now, call| inner.core.cancel(now, call));
    }

    /// Returns true if the call has not been redirected or lost its connection so far.
    pub(crate) fn is_in_first_attempt(&self) -> bool {
        self.with_call(|inner, _, call| inner.core.is_in_first_attempt(call)) == Some(true)
    }

    /// Creates a future that does not keep the client alive.
    pub(crate) fn detached(
        shared: Arc<Shared>,
        slot: SlotId,
        finish: impl FnOnce(Outcome) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        Pending { stage: Some(Stage::Detached { shared, slot, finish: Box::new(finish) }) }
    }

    /// Blocks until the call completes, for at most the deadline plus the call's own wait time.
    ///
    /// # Errors
    /// The call's error.
    pub fn wait(mut self) -> Result<T, Error> {
        block_on(|context| self.advance(context))
    }

    /// Polls the current stage. Once a call has its outcome, its `finish` function turns that into
    /// the result or into further steps.
    fn advance(&mut self, context: &mut Context<'_>) -> Poll<Result<T, Error>> {
        let stage = self.stage.as_mut().expect("a future is not polled after it was ready");
        let outcome = match stage {
            Stage::Failed(error) => return Poll::Ready(Err(Error::clone(error))),
            Stage::Steps(steps) => return Pin::new(steps).poll(context),
            Stage::Call { slot, handle, .. } => ready!(poll_slot(*slot, handle.shared(), context)),
            Stage::Detached { slot, shared, .. } => ready!(poll_slot(*slot, shared, context)),
        };

        // The call has ended. Take the stage, because `finish` can be called only by value.
        match self.stage.take().expect("it was there a moment ago") {
            Stage::Call { handle, finish, .. } => match finish(handle, outcome)? {
                Next::Done(result) => Poll::Ready(Ok(result)),
                Next::Steps(steps) => {
                    self.stage = Some(Stage::Steps(steps));
                    self.advance(context)
                }
            },
            Stage::Detached { finish, .. } => Poll::Ready(finish(outcome)),
            Stage::Failed(_) | Stage::Steps(_) => unreachable!("it has no slot"),
        }
    }

    fn abandon(&mut self) {
        let _scope = NonBlocking::enter();
        self.with_call(|inner, now, call| inner.core.abandon(now, call));
        match &self.stage.take() {
            Some(Stage::Call { handle, slot, .. }) => handle.shared().abandon(*slot),
            Some(Stage::Detached { shared, slot, .. }) => shared.abandon(*slot),
            Some(Stage::Failed(_) | Stage::Steps(_)) | None => {}
        }
    }
}

// `Pending` is safe to move after a poll, because it never pins one of its own fields.
impl<T> Unpin for Pending<T> {}

impl<T> Future for Pending<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let _scope = NonBlocking::enter();
        self.advance(context)
    }
}

impl<T> Drop for Pending<T> {
    #[inline]
    fn drop(&mut self) {
        if self.stage.is_some() {
            self.abandon();
        }
    }
}
