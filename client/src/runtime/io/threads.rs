//! The I/O threads.
//!
//! The first thread, which other modules call *the* I/O thread, runs the timers, writes batches of
//! requests, and reads its sockets while no blocked caller does. With `Config::io_threads`, the
//! sockets are divided among further threads. Each of those reads its own sockets, and then helps
//! to write the waiting requests.
//!
//! The threads share one core, so their number changes neither the session nor the order of calls.
//! System calls, TLS, the checksums of replies and the waking of callers run in parallel, outside
//! the core's mutex.

use super::shared::{Shared, Step};
use crate::runtime::net::poller::{Reader, Sleeper};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The signal that ends a further I/O thread. The thread shares it, because closing `interrupt`
/// would discard its event.
struct Stop {
    is_set: AtomicBool,
    interrupt: mio::Waker,
}

/// A guard that ends a further I/O thread when it is dropped.
struct Running(Arc<Stop>);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.is_set.store(true, Ordering::Release);
        self.0.interrupt.wake().expect("an eventfd can be written");
    }
}

/// Starts the first I/O thread, and a further one for each of `readers`. They end when the client
/// stops.
pub(in crate::runtime) fn start(
    shared: &Arc<Shared>,
    sleeper: Sleeper,
    readers: Vec<Reader>,
) -> Result<(), String> {
    let further = readers.into_iter().map(|reader| start_further(shared, reader));
    let further = further.collect::<Result<Vec<_>, _>>()?;
    shared.spawn_io(|shared| {
        run_first(shared, sleeper);
        drop(further);
    })
}

fn run_first(shared: &Arc<Shared>, mut sleeper: Sleeper) {
    let mut has_more = false;
    loop {
        match shared.step() {
            Step::Exit => return,
            Step::Continue => {}
            Step::Sleep(sleep) => {
                if !has_more {
                    sleeper.sleep(sleep);
                }
                shared.on_awake();
            }
        }
        has_more = shared.read_ready();
    }
}

fn start_further(shared: &Arc<Shared>, mut reader: Reader) -> Result<Running, String> {
    let interrupt = reader.interrupter().map_err(|e| format!("could not create a poller: {e}"))?;
    let stop = Arc::new(Stop { is_set: AtomicBool::new(false), interrupt });
    let running = Running(Arc::clone(&stop));

    shared.spawn_io(move |shared| {
        while !stop.is_set.load(Ordering::Acquire) {
            let has_events = reader.wait(None);
            if has_events {
                shared.read(&reader);
                shared.flush();
            }
        }
    })?;
    Ok(running)
}
