//! The choice between io_uring and epoll, which a process makes once.

use super::error::{check_kernel, memlock_kib};
use super::{BufferRing, CORE_SIZES, Ring, RingError, SMALL_SIZES};
use std::sync::OnceLock;
use std::time::Duration;

/// The locked memory below which glommio refuses to start.
const MEMLOCK_KIB_MIN: u64 = 512;
/// An upper bound on the locked memory that a data thread needs, on kernels that charge rings to that limit.
const THREAD_MEMLOCK_KIB: u64 = 1024;
/// The time that the kernel gets to free closed rings, which it does in the background.
const RING_TEARDOWN: Duration = Duration::from_millis(200);

static CHOSEN: OnceLock<Chosen> = OnceLock::new();

/// A way to do a ring's I/O.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Backend {
    /// io_uring.
    Uring,
    /// epoll for sockets, and threads for files.
    Epoll,
}

impl Backend {
    /// The name in settings and in the status.
    pub fn name(self) -> &'static str {
        match self {
            Backend::Uring => "uring",
            Backend::Epoll => "epoll",
        }
    }
}

/// The backend of this process.
#[derive(Debug)]
pub struct Chosen {
    /// The backend.
    pub backend: Backend,
    /// The reason for it.
    pub why: String,
}

/// Chooses the backend for a process with `threads` data threads. Unless one is `asked` for, that is io_uring where it
/// works. Only the first choice of a process counts.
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

/// The backend of this process. A process that has not chosen, such as a test or the benchmark, follows `TERCET_IO`, like
/// the nodes that it starts.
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
    // A seccomp profile may refuse any of io_uring's three system calls.
    let mut ring = Ring::with(Backend::Uring, SMALL_SIZES)?;
    let buffers = BufferRing::new(&ring, 0, 1, 1).map_err(RingError::of)?;
    let entered = ring.wait(super::Park::Block, 0, Duration::ZERO);
    drop((ring, buffers));
    entered.map_err(RingError::of)?;
    if limit_kib < u64::from(threads) * THREAD_MEMLOCK_KIB {
        // Whether rings count against the limit depends on the kernel and on capabilities, so try. The additional rings stand
        // in for glommio's, and for the provided buffers.
        let rings =
            (0..threads + threads.div_ceil(2)).map(|_| Ring::with(Backend::Uring, CORE_SIZES));
        drop(rings.collect::<Result<Vec<Ring>, RingError>>()?);
        std::thread::sleep(RING_TEARDOWN);
    }
    Ok(())
}
