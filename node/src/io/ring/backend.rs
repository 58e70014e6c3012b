//! The choice between io_uring and epoll, which a process makes once.

use super::error::{check_kernel, memlock_kib};
use super::{BufferRing, CORE_SIZES, Ring, RingError, SMALL_SIZES};
use std::sync::OnceLock;
use std::time::Duration;

/// The lowest locked-memory limit with which glommio starts, in KiB.
const MEMLOCK_KIB_MIN: u64 = 512;
/// An upper bound on the locked memory that a data thread needs, in KiB, on kernels that count
/// rings against `RLIMIT_MEMLOCK`.
const THREAD_MEMLOCK_KIB: u64 = 1024;
/// The time to allow for the kernel to free closed rings. The kernel frees them in the background.
const RING_TEARDOWN: Duration = Duration::from_millis(200);

static CHOSEN: OnceLock<Chosen> = OnceLock::new();

/// The kernel interface through which a ring performs I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// io_uring.
    Uring,
    /// epoll for sockets, and threads for files.
    Epoll,
}

impl Backend {
    /// Returns the backend's name as it appears in settings and status reports.
    pub fn name(self) -> &'static str {
        match self {
            Backend::Uring => "uring",
            Backend::Epoll => "epoll",
        }
    }
}

/// The I/O backend that was chosen for this process.
#[derive(Debug)]
pub struct Chosen {
    /// The backend.
    pub backend: Backend,
    /// The reason why this backend was chosen.
    pub why: String,
}

/// Chooses the backend for a process with `threads` data threads: `asked` if given, otherwise
/// io_uring if it works, otherwise epoll. Later calls return the first choice.
///
/// # Errors
/// When io_uring is asked for and does not work.
pub fn choose(asked: Option<Backend>, threads: u32) -> Result<&'static Chosen, RingError> {
    if let Some(chosen) = CHOSEN.get() {
        return Ok(chosen);
    }
    let chosen = decide(asked, || probe_uring(threads))?;
    Ok(CHOSEN.get_or_init(|| chosen))
}

/// Returns the backend of this process. If `choose` was never called, as in a test or the
/// benchmark, the environment variable `TERCET_IO` selects it. Nodes started by such a process read
/// the same variable.
///
/// # Errors
/// As [`choose`].
pub fn current() -> Result<&'static Chosen, RingError> {
    let name = std::env::var("TERCET_IO").unwrap_or_default();
    choose([Backend::Uring, Backend::Epoll].into_iter().find(|it| it.name() == name), 1)
}

pub(super) fn decide(
    asked: Option<Backend>,
    probe: impl FnOnce() -> Result<(), RingError>,
) -> Result<Chosen, RingError> {
    let (backend, why) = match asked {
        Some(Backend::Epoll) => (Backend::Epoll, "configured".into()),
        Some(Backend::Uring) => probe().map(|()| (Backend::Uring, "configured".into()))?,
        None => match probe() {
            Ok(()) => (Backend::Uring, "io_uring is available".into()),
            Err(error) => (Backend::Epoll, error.cause()),
        },
    };
    Ok(Chosen { backend, why })
}

/// Checks that io_uring works here, for `threads` data threads.
fn probe_uring(threads: u32) -> Result<(), RingError> {
    check_kernel(&rustix::system::uname().release().to_string_lossy())?;
    let limit_kib = memlock_kib();
    if limit_kib < MEMLOCK_KIB_MIN {
        return Err(RingError::Memlock { limit_kib });
    }

    probe_system_calls()?;

    // The locked-memory limit may be too low, but whether rings count against it depends on the
    // kernel and on the process's capabilities. Only creating the rings can show that.
    if limit_kib < u64::from(threads) * THREAD_MEMLOCK_KIB {
        probe_locked_memory(threads)?;
    }
    Ok(())
}

/// Tries all three io_uring system calls, because a seccomp profile may refuse any of them.
fn probe_system_calls() -> Result<(), RingError> {
    // `io_uring_setup`: create a ring.
    let mut ring = Ring::with(Backend::Uring, SMALL_SIZES)?;

    // `io_uring_register`: register the smallest pool of buffers.
    let group = 0;
    let count = 1;
    let size = 1;
    let buffers = BufferRing::new(&ring, group, count, size).map_err(RingError::of)?;

    // `io_uring_enter`: wait for no time.
    let inline_sends = 0;
    let entered = ring.wait(super::Park::Block, inline_sends, Duration::ZERO);

    // A ring must be dropped before the buffers that are registered with it.
    drop(ring);
    drop(buffers);
    entered.map_err(RingError::of)
}

/// Checks that the rings of `threads` data threads can exist at the same time.
fn probe_locked_memory(threads: u32) -> Result<(), RingError> {
    // Create one ring per thread, and 50 % more to stand in for the memory that glommio's rings and
    // the receive buffers will lock.
    let count = threads + threads.div_ceil(2);
    let rings = (0..count).map(|_| Ring::with(Backend::Uring, CORE_SIZES));
    let rings = rings.collect::<Result<Vec<Ring>, RingError>>()?;

    // Give the kernel time to free these rings, because the real ones need their locked memory.
    drop(rings);
    std::thread::sleep(RING_TEARDOWN);
    Ok(())
}
