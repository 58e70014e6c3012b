//! Topics, their messages, and the consumer that keeps extending the visibility timeout of its current message.

use crate::call::{Call, lock};
use crate::convert::{Binary, Data, Integer, Results, Seconds, Text};
use crate::local::Local;
use client::topic::{AckKind, ConsumerOptions, Policy, Received, SubQueue};
use pyo3::prelude::*;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wire::limits::LEASE_MS_MAX;

/// The number of times per visibility timeout that a consumer extends the timeout. The interval between extensions must
/// be less than half the timeout, because a prefetched message may arrive with only half of its timeout left.
const EXTENSIONS: u32 = 4;

type Headers<'py> = Vec<(Bound<'py, PyAny>, Bound<'py, PyAny>)>;

#[pyclass(frozen, module = "tercet._native")]
pub struct Topic(pub Local<client::topic::Topic>);

#[pyclass(frozen, module = "tercet._native")]
pub struct Outgoing(pub client::topic::Outgoing);

#[pyclass(frozen, module = "tercet._native")]
pub struct Message {
    pub received: Local<Received>,
    /// The slot in which this message's consumer keeps the message being processed, or `None` if this message came from
    /// `pop`. A background thread keeps extending the visibility timeout of whichever message is in the slot. This
    /// message stays there until it is acked or the next message is requested.
    current: Option<Local<Current>>,
    /// True once Python code has read the message. If this is still false on drop, the call that received the message
    /// was interrupted before the application saw it, so the message is given back to the queue.
    is_read: AtomicBool,
}

#[pyclass(module = "tercet._native")]
pub struct Consumer(Local<Consuming>);

struct Consuming {
    consumer: client::topic::Consumer,
    current: Current,
    /// Dropping this sender stops the thread that extends the current message's visibility timeout.
    _stop: mpsc::Sender<()>,
}

/// A shared slot for the message whose visibility timeout a consumer keeps extending.
#[derive(Clone, Default)]
struct Current(Arc<Mutex<Option<Received>>>);

fn options(visibility: Seconds, prefetch: u32, dead: bool) -> ConsumerOptions {
    let side = if dead { SubQueue::Dead } else { SubQueue::Live };
    ConsumerOptions { visibility: visibility.0, prefetch, side, ..ConsumerOptions::DEFAULT }
}

fn millis(time: Seconds) -> u32 {
    u32::try_from(time.0.as_millis()).unwrap_or(u32::MAX)
}

#[pymethods]
impl Outgoing {
    #[new]
    fn new(
        body: Data<'_>,
        priority: Integer<u8>,
        delay: Seconds,
        ttl: Option<Seconds>,
        group: Data<'_>,
        dedup: Data<'_>,
        headers: Headers<'_>,
    ) -> PyResult<Outgoing> {
        let mut message = client::topic::Outgoing::new(body.0).priority(priority.0).delay(delay.0);
        if let Some(ttl) = ttl {
            message = message.ttl(ttl.0);
        }
        for (name, value) in &headers {
            message = message.header(name.extract::<Data<'_>>()?, value.extract::<Data<'_>>()?);
        }
        Ok(Outgoing(message.group(group.0).dedup(dedup.0)))
    }
}

#[pymethods]
impl Topic {
    #[getter]
    fn inherited(&self) -> bool {
        self.0.is_inherited()
    }

    fn create(
        &self,
        partitions: Integer<u32>,
        deliveries_max: Integer<u32>,
        backoff: Seconds,
        backoff_max: Seconds,
    ) -> PyResult<Call> {
        let (partitions, deliveries_max) = (partitions.0, deliveries_max.0);
        let (backoff_ms, backoff_ms_max) = (millis(backoff), millis(backoff_max));
        let policy =
            Policy { partitions, deliveries_max, backoff_ms, backoff_ms_max, ..Policy::DEFAULT };
        Ok(Call::new(self.0.get()?.create(policy)))
    }

    fn send(&self, message: &Outgoing) -> PyResult<Call> {
        let sent = self.0.get()?.send(message.0.clone());
        Ok(Call::new(async { Ok(sent.await?.id.to_string()) }))
    }

    fn send_many(&self, messages: Vec<Bound<'_, Outgoing>>) -> PyResult<Call> {
        let sent = self.0.get()?.send_many(messages.iter().map(|it| it.get().0.clone()));
        Ok(Call::new(async { Ok(Results::of(sent.await?, |it| it.id.to_string())) }))
    }

    fn stats(&self) -> PyResult<Call> {
        let stats = self.0.get()?.stats();
        Ok(Call::new(async {
            let total = stats.await?.total;
            Ok((total.ready, total.in_flight, total.delayed, total.dead))
        }))
    }

    fn pop(&self, visibility: Seconds, wait: Seconds, dead: bool) -> PyResult<Call> {
        let popped = self.0.get()?.pop(options(visibility, 0, dead), wait.0);
        Ok(Call::new(async { Ok(popped.await?.map(|it| Message::new(it, None))) }))
    }

    fn consumer(
        &self,
        visibility: Seconds,
        prefetch: Integer<u32>,
        dead: bool,
    ) -> PyResult<Consumer> {
        let consumer = self.0.get()?.consumer(options(visibility, prefetch.0, dead));
        let (current, (_stop, stopped)) = (Current::default(), mpsc::channel());
        let extended = current.clone();
        // Extend from a native thread, so that extensions continue while the Python message handler holds the GIL or
        // blocks the event loop.
        std::thread::Builder::new()
            .name("tercet-extend".into())
            .spawn(move || extended.keep_extending(visibility.0, &stopped))?;
        Ok(Consumer(Local::new(Consuming { consumer, current, _stop })))
    }
}

impl Current {
    fn set(&self, message: Option<Received>) {
        *lock(&self.0) = message;
    }

    fn keep_extending(&self, visibility: Duration, stopped: &mpsc::Receiver<()>) {
        while stopped.recv_timeout(visibility / EXTENSIONS) == Err(RecvTimeoutError::Timeout) {
            if let Some(message) = &*lock(&self.0) {
                // Dropping the future does not cancel the extension. If the delivery is lost, the later ack fails.
                drop(message.extend(visibility));
            }
        }
    }
}

#[pymethods]
impl Consumer {
    fn next(&mut self, wait: Seconds) -> PyResult<Call> {
        let Consuming { consumer, current, .. } = self.0.get_mut()?;
        current.set(None);
        let (next, current) = (consumer.next_or_error(wait.0), current.clone());
        Ok(Call::new(async move {
            Ok(next.await?.map(|received| {
                current.set(Some(received.clone()));
                Message::new(received, Some(current))
            }))
        }))
    }

    /// Stops extending the current message's visibility timeout, and gives back the prefetched messages.
    fn drain(&mut self) -> PyResult<Call> {
        let Consuming { consumer, current, .. } = self.0.take()?;
        current.set(None);
        Ok(Call::new(consumer.drain()))
    }
}

impl Message {
    fn new(received: Received, current: Option<Current>) -> Message {
        let (received, current) = (Local::new(received), current.map(Local::new));
        Message { received, current, is_read: AtomicBool::new(false) }
    }

    fn end(&self, how: AckKind) -> PyResult<Call> {
        let received = self.received.get()?;
        // Stop extending this message's visibility timeout, unless the call is a nack with a delay above
        // `LEASE_MS_MAX`. The client refuses such a nack, so the message stays in flight.
        let is_refused =
            matches!(how, AckKind::Nack(it) if it > Duration::from_millis(LEASE_MS_MAX.into()));
        if let Some(current) = self.current.as_ref().filter(|_| !is_refused) {
            let is_this =
                |it: &mut Received| (it.id, it.delivery) == (received.id, received.delivery);
            lock(&current.get()?.0).take_if(is_this);
        }
        Ok(Call::new(received.ack_with(how)))
    }
}

impl Drop for Message {
    fn drop(&mut self) {
        if !*self.is_read.get_mut() && !self.received.is_inherited() {
            // Dropping the future does not cancel the request.
            drop(self.end(AckKind::GiveBack));
        }
    }
}

#[pymethods]
impl Message {
    /// Returns the body, id, delivery number, priority, group and headers.
    fn fields<'py>(&self, py: Python<'py>) -> PyResult<Bound<'py, PyAny>> {
        let it = self.received.get()?;
        self.is_read.store(true, Relaxed);
        let headers = it.headers.iter().map(|(name, value)| (Text(name), Binary(value)));
        let (body, id, headers) =
            (Binary(&it.payload), it.first.to_string(), Vec::from_iter(headers));
        let fields = (body, id, it.delivery, it.priority, Text(&it.group), headers);
        Ok(fields.into_pyobject(py)?.into_any())
    }

    fn ack(&self) -> PyResult<Call> {
        self.end(AckKind::Ack)
    }

    fn nack(&self, delay: Option<Seconds>) -> PyResult<Call> {
        self.end(delay.map_or(AckKind::Backoff, |delay| AckKind::Nack(delay.0)))
    }

    fn give_back(&self) -> PyResult<Call> {
        self.end(AckKind::GiveBack)
    }

    fn reject(&self) -> PyResult<Call> {
        self.end(AckKind::Reject)
    }

    fn extend(&self, visibility: Seconds) -> PyResult<Call> {
        Ok(Call::new(self.received.get()?.extend(visibility.0)))
    }
}
