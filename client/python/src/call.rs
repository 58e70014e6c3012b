//! A call in progress, and the two ways to wait for it: blocking, and on an event loop.

use crate::convert::{Seconds, failure};
use crate::local::Local;
use client::Error;
use pyo3::IntoPyObjectExt;
use pyo3::prelude::*;
use std::io::{Read, Write};
use std::os::fd::{AsRawFd, RawFd};
use std::os::unix::net::UnixStream;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

/// The interval at which a blocked thread lets Python run its signal handlers.
const SIGNAL_INTERVAL: Duration = Duration::from_millis(50);

/// A closure that converts a call's result to a Python object. It needs the GIL.
type Finish = Box<dyn FnOnce(Python<'_>) -> PyResult<Py<PyAny>> + Send>;
type Steps = Pin<Box<dyn Future<Output = Finish> + Send>>;

/// A call in progress. If the call is abandoned, any lock or message that it obtains is given back
/// to the cluster.
#[pyclass(generic, module = "tercet._native")]
pub struct Call {
    /// The mutex is never locked. It only makes the future `Sync`.
    steps: Mutex<Local<Steps>>,
    is_kept: bool,
}

/// A list of tokens that identify the calls that an event loop should poll again. Its file
/// descriptor is readable while the list is not empty.
#[pyclass(frozen, module = "tercet._native")]
pub struct Wakeups(Local<Arc<Channel>>);

struct Channel {
    tokens: Mutex<Vec<u64>>,
    reader: UnixStream,
    writer: UnixStream,
}

struct Wakeup {
    channel: Arc<Channel>,
    token: u64,
}

impl Call {
    pub fn new<T>(future: impl Future<Output = Result<T, Error>> + Send + 'static) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        Call::with_errors(future, failure)
    }

    /// Like [`Call::new`], but uses `raise` to convert the future's error to a Python exception.
    pub fn with_errors<T, E: Send + 'static>(
        future: impl Future<Output = Result<T, E>> + Send + 'static,
        raise: fn(E) -> PyErr,
    ) -> Call
    where
        T: for<'py> IntoPyObject<'py> + Send + 'static,
    {
        let steps: Steps = Box::pin(async move {
            let result = future.await;
            Box::new(move |py: Python<'_>| result.map_err(raise)?.into_py_any(py)) as Finish
        });
        Call { steps: Mutex::new(Local::new(steps)), is_kept: false }
    }

    /// Polls once. Returns the result if the call is complete.
    pub fn advance(&mut self, py: Python<'_>, waker: &Waker) -> PyResult<Option<Py<PyAny>>> {
        let steps = self.steps().get_mut()?;
        let polled = steps.as_mut().poll(&mut Context::from_waker(waker));
        let Poll::Ready(finish) = polled else { return Ok(None) };

        self.steps().clear();
        finish(py).map(Some)
    }

    fn steps(&mut self) -> &mut Local<Steps> {
        self.steps.get_mut().unwrap_or_else(PoisonError::into_inner)
    }

    fn block(&mut self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Py<PyAny>> {
        let deadline = timeout.map(|timeout| Instant::now() + timeout.0);
        loop {
            let left = deadline.map_or(Duration::MAX, |at| at.duration_since(Instant::now()));
            let steps = self.steps().get_mut()?;
            let finish = py.detach(|| client::wait_timeout(steps, left.min(SIGNAL_INTERVAL)));

            // Raise a pending `KeyboardInterrupt` before `finish` converts the result to a Python
            // object. The conversion can consume data: for a cache watch, it removes the change
            // from the watch. An interrupt raised after that would make Python discard the return
            // value, and the change would be lost. Raised here, it leaves the change for the next
            // call.
            py.check_signals()?;

            match finish {
                Some(finish) => return finish(py),
                None if left <= SIGNAL_INTERVAL => return Ok(py.None()),
                None => {}
            }
        }
    }
}

#[pymethods]
impl Call {
    /// Blocks without the GIL, and returns the result, or `None` after `timeout`.
    #[pyo3(signature = (timeout=None))]
    fn wait(&mut self, py: Python<'_>, timeout: Option<Seconds>) -> PyResult<Py<PyAny>> {
        let result = self.block(py, timeout);
        // Cancel the call now instead of on drop. A traceback can keep this object alive, and an
        // interrupted call must not go on to acquire a lock.
        self.abandon();
        result
    }

    /// Polls the call once, and returns its result in a tuple if it is complete. Otherwise returns
    /// `None`, and `token` is added to `wakeups` when the call should be polled again.
    fn poll(
        &mut self,
        py: Python<'_>,
        wakeups: &Wakeups,
        token: u64,
    ) -> PyResult<Option<(Py<PyAny>,)>> {
        let wakeup = Wakeup { channel: Arc::clone(wakeups.0.get()?), token };
        let result = self.advance(py, &Waker::from(Arc::new(wakeup)))?;
        Ok(result.map(|result| (result,)))
    }

    /// Lets the call go on after a wait has timed out, until it is dropped.
    fn keep(&mut self) {
        self.is_kept = true;
    }

    fn abandon(&mut self) {
        if !self.is_kept {
            self.steps().clear();
        }
    }
}

#[pymethods]
impl Wakeups {
    #[new]
    fn new() -> PyResult<Wakeups> {
        let (reader, writer) = UnixStream::pair()?;
        reader.set_nonblocking(true)?;
        writer.set_nonblocking(true)?;
        Ok(Wakeups(Local::new(Arc::new(Channel { tokens: Mutex::default(), reader, writer }))))
    }

    fn fileno(&self) -> PyResult<RawFd> {
        Ok(self.0.get()?.reader.as_raw_fd())
    }

    /// Adds a token, as a call does when it should be polled again.
    fn wake(&self, token: u64) -> PyResult<()> {
        self.0.get()?.add(token);
        Ok(())
    }

    fn take(&self) -> PyResult<Vec<u64>> {
        let channel = self.0.get()?;
        // Drain the descriptor before taking the tokens, so that a token added afterwards leaves
        // the descriptor readable.
        let _empty = (&channel.reader).read(&mut [0; 64]);
        Ok(std::mem::take(&mut lock(&channel.tokens)))
    }
}

impl Channel {
    fn add(&self, token: u64) {
        let mut tokens = lock(&self.tokens);
        tokens.push(token);
        let is_first = tokens.len() == 1;
        drop(tokens);

        if is_first {
            let _readable_already = (&self.writer).write(&[0]);
        }
    }
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.channel.add(self.token);
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
