//! The reason that a starting node is not ready. The startup code sets it, and the HTTP probes report it.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// That, in words.
#[derive(Clone, Default, Debug)]
pub struct Startup(Arc<Mutex<String>>);

impl Startup {
    /// It is something else now: a sentence about the node, such as "it reads its journals".
    pub fn say(&self, what: impl Into<String>) {
        *self.words() = what.into();
    }

    /// Why the node is not ready.
    pub fn why(&self) -> String {
        format!("the node is starting: {}", self.words())
    }

    fn words(&self) -> MutexGuard<'_, String> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
