//! Topics, their messages, and the consumer that keeps extending the visibility timeouts of its
//! messages.

use crate::call::{Call, lock};
use crate::convert::{Binary, Data, Integer, Results, Seconds, Text, failure};
use crate::local::Local;
use client::topic::{AckKind, ConsumerOptions, Extender, Extension, Received, Selection, SubQueue};
use pyo3::prelude::*;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex};
use std::task::{Poll, Waker};
use std::time::Duration;
use wire::limits::LEASE_MS_MAX;

const BATCH_WAIT: Duration = Duration::from_secs(3600);

type Headers<'py> = Vec<(Bound<'py, PyAny>, Bound<'py, PyAny>)>;

#[pyclass(frozen, module = "tercet._native")]
pub struct Topic(pub Local<client::topic::Topic>);

#[pyclass(frozen, module = "tercet._native")]
pub struct Outgoing(pub client::topic::Outgoing);

#[pyclass(frozen, module = "tercet._native")]
pub struct Message {
    pub received: Local<Received>,
    /// Keeps extending the visibility timeout of a consumer's message, until its delivery is ended
    /// or this is dropped.
    extension: Local<Mutex<Option<Extension>>>,
    /// True once Python code has read the message. If this is still false on drop, the call that
    /// received the message was interrupted before the application saw it, so the message is given
    /// back to the queue.
    is_read: AtomicBool,
}

#[pyclass(module = "tercet._native")]
pub struct Consumer(Local<Consuming>);

struct Consuming {
    consumer: client::topic::Consumer,
    /// A native thread, so that extensions continue while Python code holds the GIL or blocks the
    /// event loop.
    extender: Extender,
}

/// Ends a consumer's wait, from another thread or from a signal handler.
#[pyclass(frozen, module = "tercet._native")]
pub struct Stop(Arc<Mutex<StopState>>);

#[derive(Default)]
struct StopState {
    is_set: bool,
    /// The waker of the receive that was polled last.
    waker: Option<Waker>,
}

fn options(visibility: Seconds, prefetch: u32, dead: bool) -> ConsumerOptions {
    let side = if dead { SubQueue::Dead } else { SubQueue::Live };
    ConsumerOptions { visibility: visibility.0, prefetch, side, ..ConsumerOptions::DEFAULT }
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

    fn with_deadline(&self, deadline: Seconds) -> PyResult<Topic> {
        Ok(Topic(Local::new(self.0.get()?.clone().with_deadline(deadline.0))))
    }

    fn send(&self, message: &Outgoing) -> PyResult<Call> {
        let sent = self.0.get()?.send(message.0.clone());
        Ok(Call::new(async { Ok(sent.await?.id.to_string()) }))
    }

    fn send_many(&self, messages: Vec<Bound<'_, Outgoing>>) -> PyResult<Call> {
        let sent = self.0.get()?.send_many(messages.iter().map(|message| message.get().0.clone()));
        Ok(Call::new(async { Ok(Results::of(sent.await?, |it| it.id.to_string())) }))
    }

    fn stats(&self) -> PyResult<Call> {
        let stats = self.0.get()?.stats();
        Ok(Call::new(async {
            let total = stats.await?.total;
            Ok((total.ready, total.in_flight, total.delayed, total.dead))
        }))
    }

    /// Removes all messages that are not in flight, and returns their number.
    fn cancel_all(&self) -> PyResult<Call> {
        Ok(Call::new(self.0.get()?.cancel(Selection::of(SubQueue::Live))))
    }

    fn pop(&self, visibility: Seconds, wait: Seconds, dead: bool) -> PyResult<Call> {
        let popped = self.0.get()?.pop(options(visibility, 0, dead), wait.0);
        Ok(Call::new(async { Ok(popped.await?.map(|it| Message::new(None, it))) }))
    }

    fn consumer(
        &self,
        visibility: Seconds,
        prefetch: Integer<u32>,
        dead: bool,
    ) -> PyResult<Consumer> {
        let consumer = self.0.get()?.consumer(options(visibility, prefetch.0, dead));
        let extender = Extender::start(visibility.0).map_err(failure)?;
        Ok(Consumer(Local::new(Consuming { consumer, extender })))
    }
}

#[pymethods]
impl Stop {
    #[new]
    fn new() -> Stop {
        Stop(Arc::default())
    }

    fn set(&self) {
        let stopped = StopState { is_set: true, waker: None };
        let StopState { waker, .. } = std::mem::replace(&mut *lock(&self.0), stopped);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    #[getter]
    fn is_set(&self) -> bool {
        lock(&self.0).is_set
    }
}

#[pymethods]
impl Consumer {
    /// Receives the next message. Returns `None` after `wait`, or as soon as `stop` is set.
    fn next(&mut self, wait: Seconds, stop: &Stop) -> PyResult<Call> {
        let Consuming { consumer, extender } = self.0.get_mut()?;
        let mut next = consumer.next_or_error(wait.0);
        let extender = extender.clone();
        let stop = Arc::clone(&stop.0);

        Ok(Call::new(poll_fn(move |context| {
            match &mut *lock(&stop) {
                StopState { is_set: true, .. } => return Poll::Ready(Ok(None)),
                StopState { waker, .. } => *waker = Some(context.waker().clone()),
            }

            let message =
                |received: Received| Message::new(Some(extender.hold(&received)), received);
            Pin::new(&mut next).poll(context).map_ok(|received| received.map(message))
        })))
    }

    /// Receives up to `most` messages. It waits through outages, and returns none after a long time
    /// without any.
    fn next_batch(&mut self, most: usize) -> PyResult<Call> {
        let Consuming { consumer, extender } = self.0.get_mut()?;
        let batch = consumer.next_batch(most, BATCH_WAIT);
        let extender = extender.clone();

        let message =
            move |received: Received| Message::new(Some(extender.hold(&received)), received);
        Ok(Call::new(async { Ok(Vec::from_iter(batch.await?.into_iter().map(message))) }))
    }

    /// Gives back the prefetched messages.
    fn drain(&mut self) -> PyResult<Call> {
        Ok(Call::new(self.0.take()?.consumer.drain()))
    }
}

impl Message {
    fn new(extension: Option<Extension>, received: Received) -> Message {
        Message {
            received: Local::new(received),
            extension: Local::new(Mutex::new(extension)),
            is_read: AtomicBool::new(false),
        }
    }

    fn end(&self, how: AckKind) -> PyResult<Call> {
        let received = self.received.get()?;

        // Stop extending this message's visibility timeout, unless the call is a nack with a delay
        // above `LEASE_MS_MAX`. The client refuses such a nack, so the message stays in flight.
        let delay_max = Duration::from_millis(LEASE_MS_MAX.into());
        let is_refused = matches!(how, AckKind::Nack(delay) if delay > delay_max);
        if !is_refused {
            lock(self.extension.get()?).take();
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
        let received = self.received.get()?;
        self.is_read.store(true, Relaxed);

        let body = Binary(&received.payload);
        let id = received.first.to_string();
        let group = Text(&received.group);
        let headers = received.headers.iter().map(|(name, value)| (Text(name), Binary(value)));
        let headers = Vec::from_iter(headers);
        let fields = (body, id, received.delivery, received.priority, group, headers);
        Ok(fields.into_pyobject(py)?.into_any())
    }

    /// The message's id. This counts as reading the message, because it may replace a lost delivery
    /// of the same one.
    #[getter]
    fn id(&self) -> PyResult<String> {
        self.is_read.store(true, Relaxed);
        Ok(self.received.get()?.id.to_string())
    }

    #[getter]
    fn delivery(&self) -> PyResult<u32> {
        Ok(self.received.get()?.delivery)
    }

    /// True if a consumer's message is certain to be still delivered to it.
    #[getter]
    fn is_held(&self) -> PyResult<bool> {
        let extension = lock(self.extension.get()?);
        Ok(extension.as_ref().is_some_and(|extension| !extension.remaining().is_zero()))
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

    fn stop_extending(&self) -> PyResult<()> {
        lock(self.extension.get()?).take();
        Ok(())
    }

    fn extend(&self, visibility: Seconds) -> PyResult<Call> {
        Ok(Call::new(self.received.get()?.extend(visibility.0)))
    }
}
