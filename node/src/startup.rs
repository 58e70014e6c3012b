//! The reason that a starting node is not ready. The startup code sets it, and the HTTP probes
//! report it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A shared description of the current startup step.
#[derive(Clone, Default, Debug)]
pub struct Startup(Arc<Mutex<String>>);

impl Startup {
    /// Sets the description of the current startup step. `what` is a clause about the node, such as
    /// "it is reading its WALs".
    pub fn set(&self, what: impl Into<String>) {
        *self.text() = what.into();
    }

    /// A message that explains why the node is not ready.
    pub fn why(&self) -> String {
        format!("the node is starting: {}", self.text())
    }

    fn text(&self) -> MutexGuard<'_, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
