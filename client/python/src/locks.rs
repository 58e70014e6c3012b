//! Lock guards and transactions.

use crate::call::Call;
use crate::convert::{Data, Integer, Seconds, lock_failure};
use crate::local::Local;
use async_channel::{Receiver, Sender};
use client::{Error, Lock, LockGuard};
use pyo3::exceptions::PyBaseException;
use pyo3::prelude::*;
use std::sync::OnceLock;

/// The options for acquiring a lock: shared mode, the lease, the minimum hold time, the note, and a
/// semaphore's weight and permits.
pub type LockOptions =
    (bool, Option<Seconds>, Seconds, String, Option<(Integer<u32>, Integer<u32>)>);

#[pyclass(module = "tercet._native")]
pub struct Guard {
    held: Local<Held>,
    #[pyo3(get)]
    fence: u64,
}

struct Held {
    /// A channel that is closed on release, which ends all `until_lost` calls. It is dropped before
    /// `guard`, so that a release is not reported as a lost lock.
    released: OnceLock<(Sender<()>, Receiver<()>)>,
    guard: LockGuard,
}

#[pyclass(frozen, module = "tercet._native")]
pub struct Transaction(pub Local<client::Transaction>);

/// The reason why a lock was lost. It converts to a Python exception that is returned instead of
/// raised.
struct Loss(Error);

impl<'py> IntoPyObject<'py> for Loss {
    type Target = PyBaseException;
    type Output = Bound<'py, PyBaseException>;
    type Error = !;

    fn into_pyobject(self, py: Python<'py>) -> Result<Self::Output, Self::Error> {
        Ok(lock_failure(self.0).into_value(py).into_bound(py))
    }
}

impl Guard {
    pub fn acquire(lock: Lock, wait: Seconds, options: LockOptions) -> Call {
        let (is_shared, lease, hold_min, note, permits) = options;
        let mut lock = lock.wait(wait.0).hold_at_least(hold_min.0).note(note);
        if is_shared {
            lock = lock.shared();
        }
        if let Some(lease) = lease {
            lock = lock.lease(lease.0);
        }
        if let Some((Integer(weight), Integer(permits))) = permits {
            lock = lock.permits(weight, permits);
        }

        Call::new(async {
            let guard = lock.acquire().await?;
            let fence = guard.fence();
            Ok(Guard { fence, held: Local::new(Held { released: OnceLock::new(), guard }) })
        })
    }

    pub fn held(&self) -> PyResult<&LockGuard> {
        Ok(&self.held.get()?.guard)
    }
}

#[pymethods]
impl Guard {
    #[getter]
    fn inherited(&self) -> bool {
        self.held.is_inherited()
    }

    #[getter]
    fn remaining(&self) -> f64 {
        self.held.peek().map_or(0.0, |held| held.guard.remaining().as_secs_f64())
    }

    #[getter]
    fn lost(&self) -> PyResult<Option<Loss>> {
        Ok(self.held()?.lost().map(Loss))
    }

    /// Waits until the lock is lost. The call's result is the reason, or `None` if the lock is
    /// released first.
    fn until_lost(&self) -> PyResult<Call> {
        let Held { released, guard } = self.held.get()?;
        let (_, receiver) = released.get_or_init(|| async_channel::bounded(1));
        let released = receiver.clone();
        let lost = guard.until_lost();

        Ok(Call::new(async move {
            let release = async {
                let _closed = released.recv().await;
                None
            };
            let loss = async { Some(Loss(lost.await.unwrap_or_else(|error| error))) };
            let reason = futures_lite::future::or(release, loss).await;
            Ok(reason.filter(|_| !released.is_closed()))
        }))
    }

    fn release(&mut self) -> PyResult<Call> {
        let Held { released, guard } = self.held.take()?;
        drop(released);
        Ok(Call::with_errors(guard.release(), lock_failure))
    }
}

#[pymethods]
impl Transaction {
    fn acquire(&self, name: Data<'_>, wait: Seconds, options: LockOptions) -> PyResult<Call> {
        Ok(Guard::acquire(self.0.get()?.lock(name), wait, options))
    }
}
