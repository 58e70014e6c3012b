//! The client's shutdown as a background future, for callers that must not block. It takes the same
//! steps as `Handle::close_within`.

use super::background::{Promise, sleep};
use super::clock::Moment;
use super::handle::WriteBuffer;
use super::shared::Shared;
use super::state::Inner;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the progress of a shutdown is checked.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// Flushes the buffers, closes the session and stops the client, all within `limit`.
pub(crate) fn close(
    shared: &Arc<Shared>,
    buffers: Vec<Arc<dyn WriteBuffer>>,
    limit: Duration,
) -> Arc<Promise<()>> {
    let (shared, begun) = (Arc::clone(shared), Moment::now());
    Promise::of(async move {
        buffers.iter().for_each(|buffer| Arc::clone(buffer).begin_close());
        // Half of the time is kept for the session, which holds the locks.
        until(&shared, begun + limit / 2, || buffers.iter().all(|it| it.is_flushed())).await;
        shared.with(|inner, now| inner.core.begin_shutdown(now, (begun + limit).since(now)));
        until(&shared, begun + limit, || shared.with(|inner, _| inner.core.calls() == 0)).await;
        shared.with(Inner::vanish);
    })
}

/// Waits until `is_done`, the deadline or the client's end.
async fn until(shared: &Arc<Shared>, deadline: Moment, is_done: impl Fn() -> bool) {
    while !is_done() && Moment::now() < deadline {
        let next = Moment::now() + CHECK_EVERY;
        if sleep(shared, next).await.is_err() || Moment::now() < next {
            return;
        }
    }
}
