//! The future for an operation that consists of several calls.

use super::background::{NonBlocking, NonBlockingDrop};
use super::error::Error;
use super::io::park::block_on;
use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

/// A future for an operation that consists of several calls. Block on it with `wait`, or await it.
/// It advances from one call to the next only while you do so.
///
/// Dropping it abandons the whole operation and releases what it has acquired.
#[must_use = "wait for it or await it; dropping it gives it up"]
pub struct Operation<T> {
    steps: NonBlockingDrop<Steps<T>>,
}

type Steps<T> = Pin<Box<dyn Future<Output = Result<T, Error>> + Send>>;

impl<T> Operation<T> {
    pub(crate) fn new(
        steps: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Operation<T> {
        Operation { steps: NonBlockingDrop::new(Box::pin(steps)) }
    }

    /// Polls the operation once, so that its first calls are sent.
    pub(crate) fn start_now(mut self) -> Operation<T>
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
        let _scope = NonBlocking::enter();
        self.steps.as_mut().poll(context)
    }
}
