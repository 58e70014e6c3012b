//! The client's shutdown, in a blocking and a non-blocking form.

use super::shared::{Shared, does_io};
use super::state::Inner;
use super::timer::sleep;
use crate::runtime::background::Promise;
use crate::runtime::clock::Moment;
use std::sync::Arc;
use std::time::Duration;

/// The interval at which the progress of a shutdown is checked.
const CHECK_EVERY: Duration = Duration::from_millis(1);

/// A buffer of writes that have not reached the cluster yet.
pub(crate) trait WriteBuffer: Send + Sync {
    /// Starts flushing all buffered writes, and stops buffering new writes.
    fn begin_close(self: Arc<Self>);
    /// Returns whether the flush is complete.
    fn is_flushed(&self) -> bool;
    /// Blocks until the flush is complete, for at most `limit`.
    fn await_flush(&self, limit: Duration);
}

/// Flushes the buffers, closes the session and stops the client, all within `limit`.
pub(crate) fn close_blocking(
    shared: &Arc<Shared>,
    buffers: &[Arc<dyn WriteBuffer>],
    limit: Duration,
) {
    // Give the write buffers only half of `limit` to flush, and reserve the rest for closing the
    // session. Otherwise a flush to one unresponsive shard could use up all of `limit`, and the
    // session's locks would stay held even in healthy shards.
    let flushed_by = Moment::now() + limit / 2;
    let until = Moment::now() + limit;

    for buffer in buffers {
        Arc::clone(buffer).begin_close();
    }
    if !does_io() {
        for buffer in buffers {
            buffer.await_flush(flushed_by.since(Moment::now()));
        }
    }

    shared.end(until.since(Moment::now()));
}

/// Performs the same shutdown as [`close_blocking`], but in a background future, for callers that
/// must not block.
pub(crate) fn close(
    shared: &Arc<Shared>,
    buffers: Vec<Arc<dyn WriteBuffer>>,
    limit: Duration,
) -> Arc<Promise<()>> {
    let shared = Arc::clone(shared);
    let begun = Moment::now();

    Promise::of(async move {
        for buffer in &buffers {
            Arc::clone(buffer).begin_close();
        }
        // Reserve half of the time for closing the session, which releases its locks.
        until(&shared, begun + limit / 2, || buffers.iter().all(|it| it.is_flushed())).await;

        shared.with(|inner, now| inner.core.begin_shutdown(now, (begun + limit).since(now)));
        until(&shared, begun + limit, || shared.with(|inner, _| inner.core.calls() == 0)).await;
        shared.with(Inner::abort);
    })
}

/// Waits until `is_done` returns true, the deadline passes or the client stops.
async fn until(shared: &Arc<Shared>, deadline: Moment, is_done: impl Fn() -> bool) {
    while !is_done() && Moment::now() < deadline {
        let next = Moment::now() + CHECK_EVERY;
        // A sleep ends early only if the client has stopped.
        let slept = sleep(shared, next).await;
        if slept.is_err() || Moment::now() < next {
            return;
        }
    }
}
