//! Semaphores: locks that admit holders up to a number of permits.

use super::{Lock, LockGuard};
use crate::runtime::handle::Handle;
use crate::runtime::pending::Pending;
use std::sync::Arc;
use std::time::Duration;

/// A builder for acquiring permits of a semaphore. Created by
/// [`Client::semaphore`](crate::Client::semaphore).
///
/// A semaphore is a lock that admits holders while permits remain. The most recent acquire sets the
/// total number of permits, so all users should agree on it. After an increase, waiters are served
/// immediately. After a reduction, holders keep their permits.
///
/// ```no_run
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let converter = client.semaphore("converters", 4).acquire().wait()?;
/// // At most 4 holders run this code concurrently.
/// converter.release().wait()?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
#[must_use = "it does nothing before it is acquired"]
pub struct Semaphore {
    lock: Lock,
}

impl Semaphore {
    pub(crate) fn new(handle: Arc<Handle>, name: Vec<u8>, permits: u32) -> Semaphore {
        Semaphore { lock: Lock::new(handle, name, None).permits(1, permits) }
    }

    /// Sets the number of permits to take: 1 by default, and at most the semaphore's total.
    pub fn weight(self, weight: u32) -> Semaphore {
        Semaphore { lock: self.lock.with_weight(weight) }
    }

    /// Sets how long to wait. See [`Lock::wait`].
    pub fn wait(self, wait: Duration) -> Semaphore {
        Semaphore { lock: self.lock.wait(wait) }
    }

    /// Fails instead of waiting. See [`Lock::try_once`].
    pub fn try_once(self) -> Semaphore {
        Semaphore { lock: self.lock.try_once() }
    }

    /// Sets a lease. See [`Lock::lease`].
    pub fn lease(self, lease: Duration) -> Semaphore {
        Semaphore { lock: self.lock.lease(lease) }
    }

    /// Sets a note for inspection. See [`Lock::note`].
    pub fn note(self, note: impl AsRef<str>) -> Semaphore {
        Semaphore { lock: self.lock.note(note) }
    }

    /// Acquires the permits atomically. Releasing the guard returns them.
    ///
    /// Fails with [`Error::Refused`](crate::Error::Refused) and the code `WeightTooLarge` if the
    /// weight exceeds the total number of permits. Permits cannot be upgraded or downgraded.
    pub fn acquire(self) -> Pending<LockGuard> {
        self.lock.acquire()
    }
}
