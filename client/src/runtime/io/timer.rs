//! Timers as futures. The client's I/O loop runs them.

use super::park::poll_slot;
use super::shared::Shared;
use crate::runtime::background::NonBlocking;
use crate::runtime::call::SlotId;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// A running timer. It does not keep the client alive.
#[must_use = "a timer has no effect unless it is awaited"]
pub(crate) struct Sleep(Option<(Arc<Shared>, SlotId)>);

/// Returns a future that completes at `until`, or earlier if the client stops.
pub(crate) fn sleep(shared: &Arc<Shared>, until: Moment) -> Sleep {
    let slot = shared.slots.open();
    shared.with(|inner, _| inner.sleep(until, slot));
    Sleep(Some((Arc::clone(shared), slot)))
}

/// Returns the future's output, or `None` if `timer` completes first.
pub(crate) async fn race_timer<T>(mut timer: Sleep, future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    poll_fn(|context| match future.as_mut().poll(context) {
        Poll::Ready(output) => Poll::Ready(Some(output)),
        Poll::Pending => Pin::new(&mut timer).poll(context).map(|_| None),
    })
    .await
}

impl Future for Sleep {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let _scope = NonBlocking::enter();
        let (shared, slot) = self.0.as_ref().expect("a future is not polled after it was ready");
        let outcome = ready!(poll_slot(*slot, shared, context));
        self.0 = None;
        Poll::Ready(outcome.map(drop))
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        let _scope = NonBlocking::enter();
        if let Some((shared, slot)) = self.0.take() {
            shared.abandon(slot);
        }
    }
}
