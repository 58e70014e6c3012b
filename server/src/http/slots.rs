//! The limit on HTTP connections, and their timeouts.
//!
//! Each connection occupies a slot. It is *busy* while the front owes it a response, and *idle* otherwise. When all slots are
//! taken, the connection that has been idle longest is closed. [`SLOTS_RESERVED`] slots are never busy, so neither silent
//! connections nor long polls can lock out a health probe.

use super::sleep;
use crate::descriptors::SLOTS_RESERVED;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};

/// How long a connection may ask nothing. Proxies end theirs after a minute.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// How long a request's head may take from its first byte on.
pub const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// How long a caller may take no byte of its answer.
pub const WRITE_WITHIN: Duration = Duration::from_secs(20);
/// Bytes of answers that are not written yet, past which large ones are refused.
pub const ANSWERS_BYTES_MAX: usize = 256 << 20;
/// How long a connection is idle at least before it makes room: its request may not have been read yet.
const GRACE: Duration = Duration::from_millis(100);
/// How often a connection that has no slot looks for one.
const FULL_REST: Duration = Duration::from_millis(1);
/// How often the times of all connections are looked at.
const LOOK_EVERY: Duration = Duration::from_secs(1);

/// All slots.
pub struct Slots {
    most: usize,
    /// Numbers connections, and the times that one becomes idle.
    count: Cell<u64>,
    all: RefCell<BTreeMap<u64, Weak<Slot>>>,
    /// Who is idle longest comes first.
    idle: RefCell<BTreeMap<u64, Weak<Slot>>>,
    answers_bytes: Cell<usize>,
    is_closed: Cell<bool>,
}

/// One connection's.
pub struct Slot {
    slots: Rc<Slots>,
    number: u64,
    /// Its place among the idle, and since when it has that. None: it is busy.
    idle: Cell<Option<(u64, Instant)>>,
    exchange: Cell<Exchange>,
    /// Since when its caller has taken nothing of what there is to write.
    stalled: Cell<Option<Instant>>,
    answer_bytes: Cell<usize>,
    ousted: Cell<Option<Ousted>>,
    waker: Cell<Option<Waker>>,
}

/// How far a request and its answer have come.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exchange {
    None,
    /// The first byte of a head came then.
    Head(Instant),
    Answering,
    /// hyper has all of the answer, and writes it.
    Answered,
}

/// Why a connection ends.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Ousted {
    /// It asks nothing, or reads nothing.
    Silent,
    /// Its head is not whole in time.
    Slow,
}

impl Slots {
    pub fn new(most: usize) -> Slots {
        assert!(most > SLOTS_RESERVED, "the front has a slot");
        let (count, all, idle, answers_bytes, is_closed) = Default::default();
        Slots { most, count, all, idle, answers_bytes, is_closed }
    }

    /// A slot, once there is one.
    pub async fn take(self: &Rc<Slots>) -> Rc<Slot> {
        while self.all.borrow().len() >= self.most {
            let longest = self.idle.borrow().values().next().and_then(Weak::upgrade);
            match longest.filter(|slot| slot.idle_for() >= GRACE) {
                Some(slot) => {
                    slot.oust(Ousted::Silent);
                    drop(slot);
                    futures_lite::future::yield_now().await;
                }
                None => sleep(FULL_REST).await,
            }
        }
        let slot = Rc::new(Slot {
            slots: Rc::clone(self),
            number: self.next_number(),
            idle: Cell::default(),
            exchange: Cell::new(Exchange::None),
            stalled: Cell::default(),
            answer_bytes: Cell::default(),
            ousted: Cell::default(),
            waker: Cell::default(),
        });
        self.all.borrow_mut().insert(slot.number, Rc::downgrade(&slot));
        slot.rest();
        slot
    }

    /// Ends the connections whose time is over, for ever.
    pub async fn watch(&self) {
        loop {
            sleep(LOOK_EVERY).await;
            let now = Instant::now();
            for slot in self.all.borrow().values().filter_map(Weak::upgrade) {
                if let Some(why) = slot.overdue(now) {
                    slot.oust(why);
                }
            }
        }
    }

    /// How many the front owes an answer.
    pub fn busy(&self) -> usize {
        self.all.borrow().len() - self.idle.borrow().len()
    }

    /// From now on a connection ends after its answer.
    pub fn close(&self) {
        self.is_closed.set(true);
    }

    pub fn is_closed(&self) -> bool {
        self.is_closed.get()
    }

    /// Whether too much of answers waits to be written.
    pub fn is_clogged(&self) -> bool {
        self.answers_bytes.get() > ANSWERS_BYTES_MAX
    }

    fn next_number(&self) -> u64 {
        self.count.replace(self.count.get() + 1)
    }
}

impl Slot {
    /// Bytes came.
    pub fn on_read(&self) {
        if self.exchange.get() == Exchange::None {
            self.exchange.set(Exchange::Head(Instant::now()));
        }
    }

    /// A head is whole.
    pub fn on_request(self: &Rc<Slot>) {
        self.exchange.set(Exchange::Answering);
        self.rest();
    }

    /// The request is for the front. False: that has all its slots.
    pub fn occupy(&self) -> bool {
        let has_room = self.slots.busy() < self.slots.most - SLOTS_RESERVED;
        if has_room {
            self.leave_idle();
        }
        has_room
    }

    /// Its answer takes so much memory until it is written.
    pub fn weigh(&self, bytes: usize) {
        let all = &self.slots.answers_bytes;
        all.set(all.get() + bytes - self.answer_bytes.replace(bytes));
    }

    pub fn is_clogged(&self) -> bool {
        self.slots.is_clogged()
    }

    /// hyper has all of the answer.
    pub fn on_answered(&self) {
        self.exchange.set(Exchange::Answered);
    }

    /// A write went on, or has to wait.
    pub fn on_write<T>(&self, wrote: &Poll<T>) {
        let since = || self.stalled.get().unwrap_or_else(Instant::now);
        self.stalled.set(wrote.is_pending().then(since));
    }

    /// hyper has written all that it has.
    pub fn on_flushed(self: &Rc<Slot>) {
        if self.exchange.get() == Exchange::Answered {
            self.exchange.set(Exchange::None);
            self.weigh(0);
            self.rest();
        }
    }

    /// Whether an answer of ours is under way.
    pub fn is_answering(&self) -> bool {
        matches!(self.exchange.get(), Exchange::Answering | Exchange::Answered)
    }

    /// Waits until the connection is to end, and takes the reason.
    pub async fn ousted(&self) -> Ousted {
        poll_fn(|context| {
            self.waker.set(Some(context.waker().clone()));
            self.ousted.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// It is idle from now on.
    pub fn rest(self: &Rc<Slot>) {
        self.leave_idle();
        let place = self.slots.next_number();
        self.slots.idle.borrow_mut().insert(place, Rc::downgrade(self));
        self.idle.set(Some((place, Instant::now())));
    }

    fn leave_idle(&self) {
        if let Some((place, _)) = self.idle.take() {
            self.slots.idle.borrow_mut().remove(&place);
        }
    }

    fn idle_for(&self) -> Duration {
        self.idle.get().map_or(Duration::ZERO, |(_, since)| since.elapsed())
    }

    fn overdue(&self, now: Instant) -> Option<Ousted> {
        if matches!(self.exchange.get(), Exchange::Head(since) if now - since >= HEAD_WITHIN) {
            return Some(Ousted::Slow);
        }
        let is_stalled = self.stalled.get().is_some_and(|since| now - since >= WRITE_WITHIN);
        let is_idle = self.idle.get().is_some_and(|(_, since)| now - since >= IDLE_MAX);
        (is_stalled || is_idle).then_some(Ousted::Silent)
    }

    fn oust(&self, why: Ousted) {
        self.ousted.set(Some(why));
        if let Some(waker) = self.waker.take() {
            waker.wake();
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.weigh(0);
        self.leave_idle();
        self.slots.all.borrow_mut().remove(&self.number);
    }
}
