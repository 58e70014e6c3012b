//! File helpers: creating a file, syncing a directory, and retrying an open that failed for lack of
//! descriptors.
//!
//! The server reserves some descriptors for files. If descriptors run out anyway, a later open may
//! succeed, because each connection that closes frees one.
//!
//! # Invariants
//!
//! - Only a lack of descriptors is retried. A failed write or sync never is.

use std::fs::File;
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::time::{Duration, Instant};

/// The longest time to wait for a free descriptor.
pub const DESCRIPTOR_WAIT_MAX: Duration = Duration::from_secs(60);
/// The pause before retrying an operation that failed for lack of file descriptors.
pub const DESCRIPTOR_RETRY: Duration = Duration::from_millis(50);
/// The interval between warnings while waiting for a free file descriptor.
const WARN_EVERY: Duration = Duration::from_secs(10);

/// Makes changes to a directory's entries durable.
///
/// # Errors
/// Any error from the operating system.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Creates an empty file that only its owner can read. If its directory was deleted, creates that
/// again.
///
/// # Errors
/// Any error from the operating system.
pub fn create(path: &Path) -> io::Result<File> {
    let open = || File::options().write(true).create(true).truncate(true).mode(0o600).open(path);
    match open() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        opened => return opened,
    }

    let dir = path.parent().expect("a file has a directory");
    match std::fs::create_dir(dir) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
        created => created?,
    }
    sync_dir(dir.parent().expect("an engine's folder has a parent"))?;
    open()
}

/// True if the error means that the process or the system has run out of descriptors.
pub fn is_out_of_descriptors(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE))
}

/// Runs an operation, and retries it while it fails for lack of file descriptors. The operation
/// must be safe to repeat.
///
/// # Errors
/// The error of the last attempt.
pub fn retry_for_descriptor<T>(
    what: &str,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let mut next_warning_at = Instant::now();
    let give_up_at = next_warning_at + DESCRIPTOR_WAIT_MAX;
    loop {
        match operation() {
            Err(error) if is_out_of_descriptors(&error) && Instant::now() < give_up_at => {
                if Instant::now() >= next_warning_at {
                    next_warning_at = Instant::now() + WARN_EVERY;
                    tracing::warn!(
                        "waiting for a free file descriptor for {what}: {error}. Raise the open-file limit (ulimit -n)"
                    );
                }
                std::thread::sleep(DESCRIPTOR_RETRY);
            }
            done => return done,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_deleted_folder_is_created_again_but_not_the_directory_above_it() {
        let temp = crate::testing::TempDir::new();

        create(&temp.path().join("snapshots/file")).unwrap();
        let error = create(&temp.path().join("engine/snapshots/file")).unwrap_err();

        assert!(temp.path().join("snapshots/file").exists());
        assert_eq!(error.kind(), io::ErrorKind::NotFound);
    }

    #[test]
    fn only_a_lack_of_descriptors_is_retried() {
        let tries = std::cell::Cell::new(0);
        let fails = |code: i32, times: u32| {
            tries.set(0);
            retry_for_descriptor("a test", || {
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
