//! Combines Redis commands from several connections into one request to a shard. Only connections
//! of the same thread and principal share a batch.
//!
//! A batch is sent by a task of its own, which runs after the tasks that are already queued. Those
//! tasks can still add to the batch. The commands that arrive in one iteration of the event loop
//! therefore share a request to each shard, and the writes share a log entry.

use super::deadline;
use crate::http::spawn;
use async_lock::Semaphore;
use client::Error;
use client::gateway::{Results, Snapshot};
use std::cell::{Cell, OnceCell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX};

/// The maximum number of batches in flight to one shard, counted separately for reads and writes.
/// At this limit the next batch waits, and keeps collecting items.
const IN_FLIGHT_MAX: usize = 8;
/// The time for which a waiting batch collects items. They share its deadline, so a later one would
/// time out too early.
const COLLECTS_FOR: Duration = Duration::from_millis(200);

/// The size of a list of operations or keys.
#[derive(Clone, Copy, Default)]
pub struct Size {
    pub items: usize,
    pub bytes: usize,
}

impl Size {
    /// True if a list of this size fits in one request.
    pub fn fits(self) -> bool {
        self.items <= APPLY_OPS_MAX && self.bytes <= APPLY_BYTES_MAX
    }
}

impl std::ops::Add for Size {
    type Output = Size;

    fn add(self, other: Size) -> Size {
        Size { items: self.items + other.items, bytes: self.bytes + other.bytes }
    }
}

/// The result of a batch of reads or writes.
pub trait BatchResult: 'static {
    const IS_WRITE: bool;
}

impl BatchResult for Snapshot {
    const IS_WRITE: bool = false;
}

impl BatchResult for Results {
    const IS_WRITE: bool = true;
}

/// The batches of one kind of request (reads or writes), indexed by shard. `T` is the result of one
/// batch.
pub struct Batches<T>(RefCell<Vec<Lane<T>>>);

struct Lane<T> {
    latest: std::rc::Weak<Batch<T>>,
    in_flight: Rc<Semaphore>,
}

struct Batch<T> {
    /// The encoded items, or `None` once the batch has been sent.
    encoded: RefCell<Option<Encoded>>,
    size: Cell<Size>,
    /// The time at which the batch began to wait for its turn.
    since: Cell<Option<Instant>>,
    result: OnceCell<Result<T, Error>>,
    waiting: RefCell<Vec<Waker>>,
}

/// The encoded keys or operations of a batch, and the conditions of the operations.
pub struct Encoded {
    pub items: Vec<u8>,
    pub conditions: Vec<u8>,
}

/// A handle with which a caller awaits a batch's result, and finds its own items in that result.
pub struct Ticket<T> {
    batch: Rc<Batch<T>>,
    /// The index of the caller's first item in the batch.
    pub offset: usize,
}

impl<T> Default for Batches<T> {
    fn default() -> Batches<T> {
        Batches(RefCell::default())
    }
}

impl<T: BatchResult> Batches<T> {
    /// Adds items (keys or operations) to a shard's unsent batch, or to a new batch if they do not
    /// fit.
    ///
    /// - `is_first` forces a new batch, so that no other caller's items precede these.
    /// - `encode` appends the items to the batch, given the number of earlier ones.
    /// - `sender` is called only for a new batch, and returns the function that will send it.
    pub fn add<S: AsyncFnOnce(Encoded) -> Result<T, Error> + 'static>(
        &self,
        shard: u32,
        size: Size,
        is_first: bool,
        encode: impl FnOnce(&mut Encoded, usize),
        sender: impl FnOnce() -> S,
    ) -> Ticket<T> {
        let mut lanes = self.0.borrow_mut();
        while lanes.len() <= shard as usize {
            let in_flight = Rc::new(Semaphore::new(IN_FLIGHT_MAX));
            lanes.push(Lane { latest: std::rc::Weak::new(), in_flight });
        }
        let lane = &mut lanes[shard as usize];
        let open = lane.latest.upgrade().filter(|it| !is_first && it.accepts(size));
        let batch = open.unwrap_or_else(|| lane.start(sender()));
        let offset = batch.size.replace(batch.size.get() + size).items;
        encode(batch.encoded.borrow_mut().as_mut().expect("the batch is open"), offset);
        Ticket { batch, offset }
    }
}

impl<T: BatchResult> Lane<T> {
    fn start(
        &mut self,
        send: impl AsyncFnOnce(Encoded) -> Result<T, Error> + 'static,
    ) -> Rc<Batch<T>> {
        let (size, since, result, waiting) = Default::default();
        let encoded =
            RefCell::new(Some(Encoded { items: Vec::with_capacity(1024), conditions: Vec::new() }));
        let batch = Rc::new(Batch { encoded, size, since, result, waiting });
        self.latest = Rc::downgrade(&batch);
        let (own, in_flight) = (Rc::clone(&batch), Rc::clone(&self.in_flight));
        spawn(async move {
            let since = Instant::now();
            own.since.set(Some(since));
            let sent = deadline::within(since, async {
                let _turn = in_flight.acquire().await;
                send(own.encoded.take().expect("only this task sends it")).await
            });
            let result = sent.await.unwrap_or_else(|| Err(own.give_up(since)));
            own.result.get_or_init(|| result);
            own.waiting.take().into_iter().for_each(Waker::wake);
        });
        batch
    }
}

impl<T: BatchResult> Batch<T> {
    fn accepts(&self, more: Size) -> bool {
        self.encoded.borrow().is_some()
            && (self.size.get() + more).fits()
            && self.since.get().is_none_or(|since| since.elapsed() < COLLECTS_FOR)
    }

    /// Closes a batch that has waited too long, and returns its error.
    fn give_up(&self, since: Instant) -> Error {
        let was_sent = self.encoded.take().is_none();
        let (subject, why) = ("the command".into(), "its shard did not answer in time".into());
        match was_sent && T::IS_WRITE {
            true => Error::OutcomeUnknown { subject, why },
            false => Error::Deadline { subject, waited: since.elapsed(), last: why },
        }
    }
}

impl<T> Ticket<T> {
    /// Waits for the result of the whole batch.
    pub async fn result(&self) -> &Result<T, Error> {
        let mut is_waiting = false;
        poll_fn(|context| {
            // Register the waker only once: a ticket never moves to another task, so the first
            // waker remains valid.
            if self.batch.result.get().is_none() && !std::mem::replace(&mut is_waiting, true) {
                self.batch.waiting.borrow_mut().push(context.waker().clone());
            }
            self.batch.result.get().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }
}
