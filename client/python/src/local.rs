//! Makes the Python package safe across `fork`: a value wrapped in `Local` belongs to the process
//! that created it.
//!
//! A forked child shares its parent's sockets, and has copies of mutexes that the parent's I/O
//! thread may have held. If the child dropped a lock guard or a client, it would release the
//! parent's locks through those sockets, or deadlock on one of those mutexes. So in a child,
//! `Local` leaks its value instead of dropping it.

use crate::convert::error;
use pyo3::prelude::*;

/// A value that only the process that created it can use or drop. The wrapper is empty after `take`
/// or `clear`.
pub struct Local<T> {
    value: Option<T>,
    process: forkguard::Guard,
}

impl<T> Local<T> {
    pub fn new(value: T) -> Local<T> {
        Local { value: Some(value), process: forkguard::new() }
    }

    /// Returns whether an ancestor of this process created the value.
    pub fn is_inherited(&self) -> bool {
        self.process.clone().detected_fork()
    }

    /// Returns the value, unless it was inherited through a fork or has been taken.
    pub fn peek(&self) -> Option<&T> {
        self.value.as_ref().filter(|_| !self.is_inherited())
    }

    pub fn get(&self) -> PyResult<&T> {
        self.check()?;
        self.value.as_ref().ok_or_else(taken)
    }

    pub fn get_mut(&mut self) -> PyResult<&mut T> {
        self.check()?;
        self.value.as_mut().ok_or_else(taken)
    }

    pub fn take(&mut self) -> PyResult<T> {
        self.check()?;
        self.value.take().ok_or_else(taken)
    }

    /// Drops the value now, or leaks it if this process inherited it through a fork.
    pub fn clear(&mut self) {
        let value = self.value.take();
        if self.is_inherited() {
            std::mem::forget(value);
        }
    }

    fn check(&self) -> PyResult<()> {
        if !self.is_inherited() {
            return Ok(());
        }
        let text = "this object was obtained before a fork, and belongs to the parent process. Obtain a new one from the client";
        Err(error("Forked", text))
    }
}

impl<T> Drop for Local<T> {
    fn drop(&mut self) {
        self.clear();
    }
}

fn taken() -> PyErr {
    error("Closed", "this object was released or closed. Obtain a new one from the client")
}
