//! Keeps a handshake from aborting a process that exits.
//!
//! AWS-LC has a random generator for each thread, and a destructor that shuts them all down. A
//! thread that draws its first random bytes after that aborts the process, which loses its exit
//! code. So each thread draws some before its first handshake, and the exit waits for a thread that
//! is doing so. Handlers of `atexit` run before destructors.

use crate::error::Error;
use std::cell::Cell;
use std::ffi::c_int;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::{Duration, Instant};

/// The longest delay of the exit. In the child of a fork, the awaited thread does not exist.
const WAIT_MAX: Duration = Duration::from_secs(1);

static HAS_HANDLER: AtomicBool = AtomicBool::new(false);
static IS_EXITING: AtomicBool = AtomicBool::new(false);
/// The number of threads that are drawing their first random bytes.
static DRAWING: AtomicUsize = AtomicUsize::new(0);

thread_local! {
    static HAS_GENERATOR: Cell<bool> = const { Cell::new(false) };
}

// SAFETY: this is the C library's signature, and any function may be a handler.
unsafe extern "C" {
    safe fn atexit(handler: extern "C" fn()) -> c_int;
}

/// Creates this thread's random generator, if it has none. Call it before each step of a handshake.
///
/// # Errors
/// If the process is exiting.
pub(crate) fn prepare_thread() -> Result<(), Error> {
    if HAS_GENERATOR.get() {
        return Ok(());
    }
    if !HAS_HANDLER.swap(true, SeqCst) {
        atexit(on_exit);
    }

    DRAWING.fetch_add(1, SeqCst);
    let has_drawn = !IS_EXITING.load(SeqCst) && aws_lc_rs::rand::fill(&mut [0]).is_ok();
    DRAWING.fetch_sub(1, SeqCst);

    HAS_GENERATOR.set(has_drawn);
    has_drawn.ok_or_else(|| Error::config("the process is exiting"))
}

extern "C" fn on_exit() {
    IS_EXITING.store(true, SeqCst);

    let deadline = Instant::now() + WAIT_MAX;
    while DRAWING.load(SeqCst) > 0 && Instant::now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
}
