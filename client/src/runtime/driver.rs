//! Runs the client's I/O on the application's event loop instead of on a dedicated I/O thread.

use super::call::SlotId;
use super::config::Config;
use super::connection_string::invalid;
use super::error::Error;
use super::handle::Handle;
use super::io::shared::{DoingIo, Shared, Step};
use super::io::state::Inner;
use super::net::poller::Poller;
use super::startup::{assemble, no_poller};
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

/// The I/O of a client that has no thread of its own. Created by [`Config::start_driven`].
///
/// The application's event loop calls [`Driver::turn`] once at the start. It calls `turn` again
/// when the driver's file descriptor becomes readable, when the waker passed to `turn` is woken,
/// and when the duration returned by `turn` has passed. The descriptor may be watched
/// edge-triggered.
///
/// A call on the client only queues its request and wakes the waker. So all calls made between two
/// turns share one write per connection, and their replies arrive without a second thread being
/// woken.
///
/// The loop's thread must not block on this client: use `.await` and
/// [`Client::close_async`](crate::Client::close_async). Other threads may block on it. Dropping the
/// driver stops the client without closing its session.
pub struct Driver {
    shared: Arc<Shared>,
}

impl Driver {
    /// Creates a client and its driver. The returned slot signals when the client has learned the
    /// cluster's topology.
    pub(crate) fn launch(config: Config) -> Result<(Driver, Arc<Handle>, SlotId), Error> {
        if config.io_threads > 1 {
            let what = "a driven client has no I/O threads. Remove io-threads, or set it to 1";
            return Err(invalid(what.into()));
        }

        let (poller, registry) = Poller::for_driver().map_err(no_poller)?;
        let (handle, ready) = assemble(config, poller, vec![registry])?;
        let shared = Arc::clone(handle.shared());
        shared.with(|inner, _| inner.connections.allows_direct_writes = false);
        Ok((Driver { shared }, handle, ready))
    }

    /// Reads replies if the descriptor `is_readable`, writes requests and runs timers, all without
    /// blocking. Returns the time until the next timer, or `None` once the client has stopped.
    pub fn turn(&mut self, waker: &Waker, is_readable: bool) -> Option<Duration> {
        let _io = DoingIo::begin();
        self.shared.poller.set_waker(waker);
        self.shared.on_awake();

        let mut may_have_more = is_readable;
        while may_have_more {
            may_have_more = self.shared.read_ready();
        }
        loop {
            match self.shared.step() {
                Step::Continue => {}
                Step::Sleep(sleep) => return Some(sleep),
                Step::Exit => return None,
            }
        }
    }
}

impl AsRawFd for Driver {
    fn as_raw_fd(&self) -> RawFd {
        self.shared.poller.descriptor()
    }
}

impl Drop for Driver {
    fn drop(&mut self) {
        self.shared.poller.set_waker(Waker::noop());
        self.shared.with(Inner::abort);
    }
}
