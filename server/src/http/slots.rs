//! The limit on HTTP connections, and their timeouts.
//!
//! Each connection occupies a slot. The slot is *busy* while an API or console request is being
//! answered, and *idle* otherwise. When all slots are taken, the connection that has been idle
//! longest is closed to make room. At least `SLOTS_RESERVED` slots are never busy, so neither
//! silent connections nor long polls can lock out a health probe.
//!
//! The control thread hands out the `Slots` and enforces the timeouts. A gateway thread updates
//! only its connection's `Slot` and the counters in `Usage`. Only the charge for a large
//! response takes a node-wide lock.

use crate::descriptors::SLOTS_RESERVED;
use crate::pool::{Pool, Share, Use};
use engine::share::Fill;
use event_listener::Event;
use node::io::executor::sleep;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::future::poll_fn;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::SeqCst;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::task::{Poll, Waker};
use std::time::{Duration, Instant};
use wire::auth::PrincipalId;

/// The idle timeout of a connection. It is longer than the usual one-minute idle timeout of
/// proxies, so that the proxy closes first.
pub const IDLE_MAX: Duration = Duration::from_secs(75);
/// The time allowed for a TLS handshake, or for a request's line and headers, counted from the
/// first byte.
pub const HEAD_WITHIN: Duration = Duration::from_secs(10);
/// The write timeout. A connection is closed if its client reads none of a pending response for
/// this long.
pub const WRITE_WITHIN: Duration = Duration::from_secs(20);
/// The minimum idle time before a connection can be evicted. A connection that only just became
/// idle may have an unread request.
const GRACE: Duration = Duration::from_millis(100);
/// The interval at which a new connection retries while all slots are taken.
const FULL_RETRY: Duration = Duration::from_millis(1);
/// The interval at which the timeouts of all connections are checked.
const POLL_EVERY: Duration = Duration::from_secs(1);

/// Node-wide counters of connection slots, and the pool that unwritten responses are charged to.
pub struct Usage {
    most: usize,
    taken: AtomicUsize,
    busy: AtomicUsize,
    pool: Arc<Pool>,
    freed: Event,
}

/// The control thread's list of all HTTP connection slots.
pub struct Slots {
    usage: Arc<Usage>,
    /// The slot of every connection. `Slots::watch` removes the entries of closed connections.
    all: RefCell<Vec<Weak<Slot>>>,
    /// The eviction candidates: the slots that were idle when this list was built, each with the
    /// time it became idle. The one that has been idle longest is last.
    ///
    /// The list is rebuilt only when it is empty. A slot that became idle in the meantime has been
    /// idle for less time than every listed slot, so it would not be evicted before them anyway.
    candidates: RefCell<Vec<(Instant, Weak<Slot>)>>,
}

/// One connection's entry in the HTTP server's limited set of connection slots.
pub struct Slot {
    usage: Arc<Usage>,
    state: Mutex<State>,
}

struct State {
    /// The time at which the connection became idle, or `None` while it is busy.
    idle_since: Option<Instant>,
    exchange: Exchange,
    /// The time at which writing stalled because the client stopped reading, or `None` if writing
    /// is not stalled.
    stalled: Option<Instant>,
    answer: Share<Arc<Pool>>,
    evicted: Option<Evicted>,
    waker: Waker,
}

/// The progress of a request and its response.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Exchange {
    None,
    /// The request line and headers began to arrive at this time, and are still incomplete.
    Head(Instant),
    Answering,
    /// hyper has taken the whole response, and is still writing it.
    Answered,
}

/// The reason why the server closes a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Evicted {
    /// The client sends no request, or does not read its response.
    Silent,
    /// The request line and headers did not arrive in time.
    Slow,
}

impl Usage {
    pub fn new(most: usize, pool: Arc<Pool>) -> Usage {
        assert!(most > SLOTS_RESERVED, "the front has a slot");
        Usage {
            most,
            taken: AtomicUsize::new(0),
            busy: AtomicUsize::new(0),
            pool,
            freed: Event::default(),
        }
    }

    /// The number of busy slots.
    pub fn busy(&self) -> usize {
        self.busy.load(SeqCst)
    }

    /// The number of busy slots relative to their limit, which excludes the reserved slots.
    pub fn fill(&self) -> Fill {
        Fill::of(self.busy(), self.most - SLOTS_RESERVED)
    }

    fn is_full(&self) -> bool {
        self.taken.load(SeqCst) >= self.most
    }
}

impl Slots {
    pub fn new(usage: Arc<Usage>) -> Slots {
        Slots { usage, all: RefCell::default(), candidates: RefCell::default() }
    }

    /// Waits for a free slot, evicting an idle connection if necessary.
    pub async fn take(&self) -> Arc<Slot> {
        while self.usage.is_full() {
            // Listen before evicting, so that the notification of the freed slot is not missed.
            let freed = self.usage.freed.listen();
            let has_evicted = self.evict();
            if has_evicted {
                freed.await;
            } else {
                // No connection has been idle for long enough yet.
                sleep(FULL_RETRY).await;
            }
        }
        self.usage.taken.fetch_add(1, SeqCst);

        let state = State {
            idle_since: Some(Instant::now()),
            exchange: Exchange::None,
            stalled: None,
            answer: Share::new(
                Arc::clone(&self.usage.pool),
                Use::HttpResponses,
                PrincipalId::ANONYMOUS,
            ),
            evicted: None,
            waker: Waker::noop().clone(),
        };
        let slot = Arc::new(Slot { usage: Arc::clone(&self.usage), state: Mutex::new(state) });
        self.all.borrow_mut().push(Arc::downgrade(&slot));
        slot
    }

    /// Evicts the connection that has been idle longest. Returns false if none has been idle for
    /// [`GRACE`].
    fn evict(&self) -> bool {
        let mut candidates = self.candidates.borrow_mut();
        if candidates.is_empty() {
            let as_candidate = |slot: &Weak<Slot>| {
                let idle_since = slot.upgrade()?.state().idle_since?;
                Some((idle_since, slot.clone()))
            };
            candidates.extend(self.all.borrow().iter().filter_map(as_candidate));
            candidates.sort_unstable_by_key(|(since, _)| Reverse(*since));
        }

        // Take candidates from the end, where the longest idle one is, until one is too recent.
        while let Some((since, slot)) = candidates.pop_if(|(since, _)| since.elapsed() >= GRACE) {
            let Some(slot) = slot.upgrade() else { continue };

            // Skip a candidate that has had a request since it was listed.
            let mut state = slot.state();
            if state.idle_since == Some(since) {
                state.evict(Evicted::Silent);
                return true;
            }
        }
        false
    }

    /// Closes connections that have timed out. Never returns.
    pub async fn watch(&self) {
        loop {
            sleep(POLL_EVERY).await;
            let now = Instant::now();
            self.all.borrow_mut().retain(|slot| {
                let Some(slot) = slot.upgrade() else { return false };
                slot.state().evict_if_overdue(now);
                true
            });
        }
    }
}

impl Slot {
    /// Records that bytes were received.
    pub fn on_read(&self) {
        let mut state = self.state();
        if state.exchange == Exchange::None {
            state.exchange = Exchange::Head(Instant::now());
        }
    }

    /// Records that the TLS handshake is complete. The handshake's duration then does not count
    /// against the time limit for the first request's headers.
    pub fn on_handshake(&self) {
        let mut state = self.state();
        state.exchange = Exchange::None;
        state.set_idle(&self.usage);
    }

    /// Records that a request's start line and headers have fully arrived.
    pub fn on_request(&self) {
        let mut state = self.state();
        state.exchange = Exchange::Answering;
        state.set_idle(&self.usage);
    }

    /// Marks the slot as busy with a request of `principal`. Returns false if the limit on busy
    /// slots is reached.
    pub fn occupy(&self, principal: PrincipalId) -> bool {
        let mut state = self.state();
        state.answer.assign(principal);

        if state.idle_since.is_some() {
            let most = self.usage.most - SLOTS_RESERVED;
            let one_more = |busy: usize| (busy < most).then_some(busy + 1);
            let is_counted = self.usage.busy.try_update(SeqCst, SeqCst, one_more).is_ok();
            if is_counted {
                state.idle_since = None;
            }
        }
        state.idle_since.is_none()
    }

    /// Records the size of the response, which stays in memory until the response has been written.
    pub fn set_answer_bytes(&self, bytes: usize) {
        self.state().answer.resize(bytes);
    }

    pub fn is_clogged(&self) -> bool {
        self.state().answer.is_spent()
    }

    /// Records that hyper has taken the whole response body.
    pub fn on_answered(&self) {
        self.state().exchange = Exchange::Answered;
    }

    /// Records whether a write made progress or blocked.
    pub fn on_write<T>(&self, wrote: &Poll<T>) {
        let mut state = self.state();
        state.stalled = wrote.is_pending().then(|| state.stalled.unwrap_or_else(Instant::now));
    }

    /// Records that hyper has written all its buffered output to the socket.
    pub fn on_flushed(&self) {
        let mut state = self.state();
        if state.exchange == Exchange::Answered {
            state.exchange = Exchange::None;
            state.answer.resize(0);
            state.set_idle(&self.usage);
        }
    }

    /// True if a handler's response is being computed or written.
    pub fn is_answering(&self) -> bool {
        matches!(self.state().exchange, Exchange::Answering | Exchange::Answered)
    }

    /// Waits until the connection is evicted, and returns the reason.
    pub async fn evicted(&self) -> Evicted {
        poll_fn(|context| {
            let mut state = self.state();
            state.waker.clone_from(context.waker());
            state.evicted.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Marks the slot as idle.
    pub fn set_idle(&self) {
        self.state().set_idle(&self.usage);
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("a panic ends the process")
    }
}

impl State {
    fn set_idle(&mut self, usage: &Usage) {
        let was_busy = self.idle_since.replace(Instant::now()).is_none();
        if was_busy {
            usage.busy.fetch_sub(1, SeqCst);
        }
    }

    fn evict_if_overdue(&mut self, now: Instant) {
        let is_stalled = self.stalled.is_some_and(|since| now - since >= WRITE_WITHIN);
        let is_idle = self.idle_since.is_some_and(|since| now - since >= IDLE_MAX);
        if matches!(self.exchange, Exchange::Head(since) if now - since >= HEAD_WITHIN) {
            self.evict(Evicted::Slow);
        } else if is_stalled || is_idle {
            self.evict(Evicted::Silent);
        }
    }

    fn evict(&mut self, why: Evicted) {
        self.evicted = Some(why);
        self.waker.wake_by_ref();
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.set_idle();
        self.usage.taken.fetch_sub(1, SeqCst);
        self.usage.freed.notify(1);
    }
}
