//! Runs the I/O of a gateway's client as a task (`drive`) on the gateway thread itself, so that no
//! request crosses threads.
//!
//! This also batches writes. A call on the client only wakes the I/O task, which runs after the
//! tasks that are already queued. All requests that those tasks make therefore go out in one write
//! to each engine.

use crate::http;
use client::{Client, Config, Driver, Error};
use std::future::poll_fn;
use std::pin::pin;
use std::task::Poll;
use std::time::Duration;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::time::{Instant, sleep};

/// Connects a client. On a gateway thread, a task on that thread does the client's I/O. The
/// console's client is created on the control thread instead, and gets an I/O thread of its own.
pub async fn connect(config: Config) -> Result<Client, Error> {
    if !http::is_gateway_thread() {
        return config.start().await;
    }

    let (client, driver) = config.start_driven()?;
    // `AsyncFd::with_interest` is deprecated in favour of an `unsafe` function, which requires that
    // the descriptor stays the same and open. The call is sound here, because `driver` owns one
    // descriptor for as long as it lives.
    #[allow(deprecated, reason = "this crate has no unsafe code")]
    let driver = AsyncFd::with_interest(driver, Interest::READABLE)
        .map_err(|why| Error::Machine { what: format!("could not watch a poller: {why}") })?;

    http::spawn(drive(driver));
    client.await
}

/// Runs the driver until its client stops.
async fn drive(mut driver: AsyncFd<Driver>) {
    let mut timer = pin!(sleep(Duration::ZERO));
    poll_fn(|context| {
        // Poll until `Pending`, because only that result registers the waker for the next event.
        let mut is_readable = false;
        while let Poll::Ready(ready) = driver.poll_read_ready(context) {
            ready.expect("the runtime outlives its tasks").clear_ready();
            is_readable = true;
        }

        let Some(until_next_timer) = driver.get_mut().turn(context.waker(), is_readable) else {
            // The client has stopped.
            return Poll::Ready(());
        };

        // Reset the timer only if it has fired or would fire too late. Firing early costs one idle
        // iteration, which is cheaper than a reset in every iteration.
        let due = Instant::now() + until_next_timer;
        if timer.is_elapsed() || due < timer.deadline() {
            timer.as_mut().reset(due);
        }

        // Polling the timer registers the waker. A timer that has already fired registers none, so
        // schedule the next iteration directly.
        let has_fired = timer.as_mut().poll(context).is_ready();
        if has_fired {
            context.waker().wake_by_ref();
        }
        Poll::Pending
    })
    .await;
}
