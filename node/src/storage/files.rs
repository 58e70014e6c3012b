//! File helpers: syncing a directory, and retrying an open that failed for lack of descriptors.
//!
//! The server reserves descriptors for files. If they run out anyway, an open is retried, because connections close over time.
//!
//! # Invariants
//!
//! - Only a lack of descriptors is retried. A failed write or sync never is.

use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

/// How long a want of descriptors is waited out.
pub const SCARCE_MAX: Duration = Duration::from_secs(60);
/// How often it is looked whether it is over.
pub const SCARCE_REST: Duration = Duration::from_millis(50);
/// How often it is told.
const TELL_EVERY: Duration = Duration::from_secs(10);

/// Makes what was done to a directory's entries durable.
///
/// # Errors
/// What the system says.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    std::fs::File::open(path)?.sync_all()
}

/// Whether nothing was done because no descriptor was free: in this process, or in the system.
pub fn is_scarce(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Does something that may be begun again, until it is not for want of descriptors that it fails.
///
/// # Errors
/// Of the last try.
pub fn patiently<T>(what: &str, mut does: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    let mut tell_at = Instant::now();
    let until = tell_at + SCARCE_MAX;
    loop {
        match does() {
            Err(error) if is_scarce(&error) && Instant::now() < until => {
                if Instant::now() >= tell_at {
                    tell_at = Instant::now() + TELL_EVERY;
                    tracing::warn!(
                        "waiting for a free file descriptor for {what}: {error}. Raise the open-file limit (ulimit -n)"
                    );
                }
                std::thread::sleep(SCARCE_REST);
            }
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_want_of_descriptors_is_waited_out_and_nothing_else_is() {
        let tries = std::cell::Cell::new(0);
        let fails = |code: i32, times: u32| {
            tries.set(0);
            patiently("a test", || {
                tries.set(tries.get() + 1);
                let failed = tries.get() <= times;
                if failed { Err(io::Error::from_raw_os_error(code)) } else { Ok(tries.get()) }
            })
        };
        assert_eq!(fails(libc::EMFILE, 2).unwrap(), 3);
        assert_eq!(fails(libc::ENFILE, 1).unwrap(), 2);
        for code in [libc::EIO, libc::ENOSPC, libc::ENOMEM] {
            assert_eq!(fails(code, 1).unwrap_err().raw_os_error(), Some(code));
            assert_eq!(tries.get(), 1, "once");
        }
    }
}
