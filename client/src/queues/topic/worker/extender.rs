//! Keeps the messages that are being processed hidden from other consumers.

use crate::queues::topic::{AckKind, Received};
use crate::runtime::error::Error;
use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The number of extensions per visibility timeout. Their interval must be less than half the timeout, because a prefetched
/// message may arrive with only half of its timeout left.
const EXTENSIONS: u32 = 4;

/// A thread that keeps extending the visibility timeouts of messages. It ends once this handle, its clones and all its
/// [`Extension`]s are dropped.
#[derive(Clone)]
pub struct Extender {
    held: Arc<Mutex<Held>>,
    _keeps_thread: mpsc::Sender<()>,
}

/// Keeps one message's visibility timeout from expiring, until this is dropped.
#[must_use = "dropping it stops the extensions"]
pub struct Extension {
    extender: Extender,
    key: u64,
}

#[derive(Default)]
struct Held {
    messages: BTreeMap<u64, Received>,
    count: u64,
}

impl Extender {
    /// Starts the thread, for messages that were received with this visibility timeout.
    ///
    /// # Errors
    /// The operating system refused to start a thread.
    pub fn start(visibility: Duration) -> Result<Extender, Error> {
        let (held, (_keeps_thread, ended)) = (Arc::<Mutex<Held>>::default(), mpsc::channel());
        let (shared, every) =
            (Arc::clone(&held), (visibility / EXTENSIONS).max(Duration::from_millis(1)));
        super::spawn("tercet-extend", move || {
            while ended.recv_timeout(every) == Err(RecvTimeoutError::Timeout) {
                let messages: Vec<_> = lock(&shared).messages.values().cloned().collect();
                // Dropping the operation does not cancel the requests. If a delivery is lost, its ack reports that.
                drop(Received::ack_all_with(&messages, AckKind::Extend(visibility)));
            }
        })?;
        Ok(Extender { held, _keeps_thread })
    }

    /// Extends the message's visibility timeout for as long as the result exists.
    pub fn hold(&self, message: &Received) -> Extension {
        let mut held = lock(&self.held);
        let key = held.count;
        held.count += 1;
        held.messages.insert(key, message.clone());
        Extension { extender: self.clone(), key }
    }
}

impl Drop for Extension {
    fn drop(&mut self) {
        lock(&self.extender.held).messages.remove(&self.key);
    }
}

fn lock(held: &Mutex<Held>) -> MutexGuard<'_, Held> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}
