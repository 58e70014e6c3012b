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

    // Try all three io_uring system calls (setup, register and enter), because a seccomp profile
    // may refuse any of them.
    let mut ring = Ring::with(Backend::Uring, SMALL_SIZES)?;
    let buffers = BufferRing::new(&ring, 0, 1, 1).map_err(RingError::of)?;
    let entered = ring.wait(super::Park::Block, 0, Duration::ZERO);
    drop((ring, buffers));
    entered.map_err(RingError::of)?;

    if limit_kib < u64::from(threads) * THREAD_MEMLOCK_KIB {
        // The locked-memory limit may be too low, but whether rings count against it depends on the
        // kernel and on the process's capabilities. Find out by creating one ring per thread.
        // Create 50 % more, to stand in for the memory that glommio's rings and the receive buffers
        // will lock.
        let rings =
            (0..threads + threads.div_ceil(2)).map(|_| Ring::with(Backend::Uring, CORE_SIZES));
        drop(rings.collect::<Result<Vec<Ring>, RingError>>()?);
        std::thread::sleep(RING_TEARDOWN);
    }
    Ok(())
}
