//! Errors from creating an I/O ring.

use rustix::process::{Resource, getrlimit};
use std::io;

/// The oldest kernel with all io_uring features that a ring uses.
const URING_KERNEL_MIN: (u32, u32) = (6, 1);

/// An error in creating a ring. Its message includes the remedy.
#[derive(Debug, thiserror::Error)]
pub enum RingError {
    /// The kernel is too old for io_uring.
    #[error("E301 {}. Upgrade the kernel, or use --io auto", self.cause())]
    OldKernel(String),
    /// A sysctl forbids io_uring.
    #[error("E302 {}. Run sysctl kernel.io_uring_disabled=0, or use --io auto", self.cause())]
    Disabled,
    /// Something other than the sysctl forbids io_uring, usually a seccomp profile.
    #[error("E303 {}. Run the container with the profile docker/seccomp.json, or use --io auto", self.cause())]
    Forbidden,
    /// There is too little locked memory for io_uring.
    #[error(
        "E304 {}. Raise it with ulimit -l or LimitMEMLOCK= to 1024 KiB for each data thread of this user, or use --io epoll",
        self.cause()
    )]
    Memlock {
        /// The current limit on locked memory, in KiB.
        limit_kib: u64,
    },
    /// io_uring failed for another reason.
    #[error("E305 {}", self.cause())]
    Other(io::Error),
    /// epoll failed.
    #[error("E305 {}. Raise the limits on open files and processes", self.cause())]
    Epoll(io::Error),
}

impl RingError {
    /// Converts the kernel's error from creating an io_uring into the matching `RingError`.
    pub(super) fn of(error: io::Error) -> RingError {
        let sysctl = std::fs::read_to_string("/proc/sys/kernel/io_uring_disabled");
        let disabled = sysctl.is_ok_and(|value| value.trim() != "0");
        match error.raw_os_error() {
            Some(libc::EPERM) if disabled => RingError::Disabled,
            Some(libc::EPERM | libc::EACCES | libc::ENOSYS) => RingError::Forbidden,
            Some(libc::ENOMEM) => RingError::Memlock { limit_kib: memlock_kib() },
            _ => RingError::Other(error),
        }
    }

    /// The cause alone, without the error number and the remedy.
    pub(super) fn cause(&self) -> String {
        match self {
            RingError::OldKernel(release) => {
                format!("io_uring needs Linux 6.1 or later, but this is Linux {release}")
            }
            RingError::Disabled => "io_uring is disabled on this host".into(),
            RingError::Forbidden => {
                "io_uring is forbidden, most likely by a container's seccomp profile".into()
            }
            RingError::Memlock { limit_kib } => {
                format!("the locked-memory limit of {limit_kib} KiB is too low for io_uring")
            }
            RingError::Other(error) => format!("io_uring setup failed: {error}"),
            RingError::Epoll(error) => format!("epoll setup failed: {error}"),
        }
    }
}

/// Refuses a kernel release that is known to be too old for io_uring.
pub(super) fn check_kernel(release: &str) -> Result<(), RingError> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map_while(|it| it.parse().ok());
    match numbers.next().zip(numbers.next()) {
        Some(version) if version < URING_KERNEL_MIN => Err(RingError::OldKernel(release.into())),
        _ => Ok(()),
    }
}

/// Returns the process's limit on locked memory in KiB, or `u64::MAX` if there is none.
pub(super) fn memlock_kib() -> u64 {
    getrlimit(Resource::Memlock).current.map_or(u64::MAX, |bytes| bytes >> 10)
}
