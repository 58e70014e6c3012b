//! The future for an operation of several calls, and the waker that lets a thread block on one.

use super::error::Error;
use super::park::block_on;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;

/// A future for an operation that consists of several calls. Block on it with `wait`, or await it.
/// It advances from one call to the next only while you do so.
///
/// Dropping it abandons the whole operation and releases what it has acquired.
#[must_use = "wait for it or await it; dropping it gives it up"]
pub struct Operation<T> {
    steps: Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>,
}

impl<T> Operation<T> {
    pub(crate) fn new(
        steps: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Operation<T> {
        Operation { steps: Box::pin(steps) }
    }

    /// The same, with the first calls under way.
    pub(crate) fn begun(mut self) -> Operation<T>
    where
        T: Send + 'static,
    {
        match self.steps.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            Poll::Ready(result) => Operation::new(std::future::ready(result)),
            Poll::Pending => self,
        }
    }

    /// Blocks until the operation completes.
    ///
    /// # Errors
    /// The error of the first call that failed.
    pub fn wait(mut self) -> Result<T, Error> {
        block_on(|context| self.steps.as_mut().poll(context))
    }
}

impl<T> Future for Operation<T> {
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        self.steps.as_mut().poll(context)
    }
}

/// Wakes this thread when it is parked.
pub(crate) fn waker_of_this_thread() -> Waker {
    Waker::from(Arc::new(Unpark(std::thread::current())))
}

/// Wakes the thread that waits.
struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
