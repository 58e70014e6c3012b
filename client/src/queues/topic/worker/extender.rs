//! Keeps the messages that are being processed hidden from other consumers.

use crate::queues::topic::{AckKind, Received};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use std::collections::BTreeMap;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The number of extensions per visibility timeout. Their interval must be less than half the
/// timeout, because a prefetched message may arrive with only half of its timeout left.
const EXTENSIONS: u32 = 4;

/// A thread that keeps extending the visibility timeouts of messages. It ends once this handle, its
/// clones and all its [`Extension`]s are dropped.
#[derive(Clone)]
pub struct Extender {
    held: Arc<Mutex<Held>>,
    visibility: Duration,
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
    /// Each message, with the time until which its visibility timeout is certain to last.
    messages: BTreeMap<u64, (Received, Moment)>,
    count: u64,
}

impl Extender {
    /// Starts the thread, for messages that were received with this visibility timeout.
    ///
    /// # Errors
    /// The operating system refused to start a thread.
    pub fn start(visibility: Duration) -> Result<Extender, Error> {
        let held = Arc::<Mutex<Held>>::default();
        let shared = Arc::clone(&held);
        let (_keeps_thread, ended) = mpsc::channel();
        let every = (visibility / EXTENSIONS).max(Duration::from_millis(1));

        // Nothing is sent on the channel. It disconnects when the last handle is dropped, which
        // ends the thread.
        super::spawn("tercet-extend", move || {
            let mut due = Moment::now() + every;
            while ended.recv_timeout(due.since(Moment::now())) == Err(RecvTimeoutError::Timeout) {
                due = Moment::now() + every;
                extend_all(&shared, visibility, every);
            }
        })?;
        Ok(Extender { held, visibility, _keeps_thread })
    }

    /// Extends the message's visibility timeout for as long as the result exists.
    pub fn hold(&self, message: &Received) -> Extension {
        let mut held = lock(&self.held);
        let key = held.count;
        held.count += 1;
        held.messages.insert(key, (message.clone(), Moment::now() + self.visibility / 2));
        Extension { extender: self.clone(), key }
    }
}

impl Extension {
    /// Returns how much longer the delivery is certain to last if no further extension or heartbeat
    /// is confirmed. At zero, another consumer may have the message.
    pub fn remaining(&self) -> Duration {
        let held = lock(&self.extender.held);
        let (message, until) = &held.messages[&self.key];
        until.since(Moment::now()).min(message.session_remaining())
    }
}

impl Drop for Extension {
    fn drop(&mut self) {
        lock(&self.extender.held).messages.remove(&self.key);
    }
}

/// Extends every message, and notes the extensions that are confirmed within `wait`.
fn extend_all(held: &Mutex<Held>, visibility: Duration, wait: Duration) {
    let (keys, messages): (Vec<u64>, Vec<Received>) =
        lock(held).messages.iter().map(|(key, (message, _))| (*key, message.clone())).unzip();
    let sent_at = Moment::now();

    // Dropping the operation does not cancel the requests.
    let mut extended = Received::ack_all_with(&messages, AckKind::Extend(visibility));
    let Some(Ok(results)) = crate::wait_timeout(&mut extended, wait) else { return };

    let mut held = lock(held);
    for (key, _) in keys.iter().zip(results).filter(|(_, result)| result.is_ok()) {
        if let Some((_, until)) = held.messages.get_mut(key) {
            *until = sent_at + crate::core::minus_drift(visibility);
        }
    }
}

fn lock(held: &Mutex<Held>) -> MutexGuard<'_, Held> {
    held.lock().unwrap_or_else(PoisonError::into_inner)
}
