//! Blocking on a future.
//!
//! If only one thread is blocked on a call, it reads the client's sockets itself. Its reply then
//! reaches it without waking the I/O thread. Any further blocked threads are parked, because
//! passing the sockets from thread to thread would cost more than it saves.

use super::shared::Shared;
use crate::limits::{SPIN_MAX, SPIN_PAUSE};
use crate::runtime::call::{Outcome, SlotId};
use crate::runtime::clock::Moment;
use std::cell::Cell;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::Duration;

thread_local! {
    /// This thread's reusable `Parker`. It is taken out of the cell while it is in use.
    static PARKER: Cell<Option<Box<Parker>>> = const { Cell::new(None) };
    static AWAITED: Cell<Awaited> = const { Cell::new(Awaited::NotAsked) };
}

/// A thread-local record of which client the currently polled future waits for, so that a blocking
/// caller can read that client's sockets.
enum Awaited {
    /// The future is polled by an async executor instead of a blocking call, so no client is
    /// recorded.
    NotAsked,
    Unknown,
    Client(Arc<Shared>),
}

/// Polls `slot`, which receives the outcome of a call on the client `shared`. If the call is still
/// pending, this records the client, so that a thread that blocks on the call can read that
/// client's sockets itself.
#[inline]
pub(crate) fn poll_slot(
    slot: SlotId,
    shared: &Arc<Shared>,
    context: &Context<'_>,
) -> Poll<Outcome> {
    let polled = shared.slots.poll(slot, context);
    if polled.is_pending() {
        note_awaited(shared);
    }
    polled
}

/// Records that the future being polled waits for a call of this client.
fn note_awaited(shared: &Arc<Shared>) {
    // `try_with` fails only while the thread is exiting. The thread then parks instead of reading
    // the sockets.
    let _exiting = AWAITED.try_with(|awaited| match awaited.replace(Awaited::NotAsked) {
        Awaited::NotAsked => {}
        Awaited::Unknown => awaited.set(Awaited::Client(Arc::clone(shared))),
        known @ Awaited::Client(_) => awaited.set(known),
    });
}

/// Runs `poll`, and also returns the client that `poll_slot` has recorded meanwhile.
#[inline]
fn record_awaited<T>(poll: impl FnOnce() -> T) -> (T, Awaited) {
    // This call may itself run inside another future's poll, so that poll's record is put back.
    let enclosing_record = swap_awaited(Awaited::Unknown);
    let polled = poll();
    (polled, swap_awaited(enclosing_record))
}

#[inline]
fn swap_awaited(new: Awaited) -> Awaited {
    AWAITED.try_with(|awaited| awaited.replace(new)).unwrap_or(Awaited::NotAsked)
}

/// Blocks until a future of this library completes, or returns `None` after `timeout`. The future
/// is not abandoned then, so a caller can check for a signal and wait again.
///
/// As in [`Pending::wait`](crate::Pending::wait), the blocked thread reads its own reply.
///
/// ```no_run
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let mut acquire = client.lock("billing").acquire();
/// let guard = loop {
///     match client::wait_timeout(&mut acquire, std::time::Duration::from_secs(1)) {
///         Some(result) => break result?,
///         None => println!("still waiting"),
///     }
/// };
/// # Ok::<(), client::Error>(())
/// ```
pub fn wait_timeout<F: Future + Unpin>(future: &mut F, timeout: Duration) -> Option<F::Output> {
    block_until(Moment::now() + timeout, |context| Pin::new(&mut *future).poll(context))
}

/// Blocks until `poll` is ready.
pub(crate) fn block_on<T>(poll: impl FnMut(&mut Context<'_>) -> Poll<T>) -> T {
    block_until(Moment::MAX, poll).expect("there is no deadline")
}

/// Blocks until `poll` is ready, or returns `None` at the deadline.
pub(crate) fn block_until<T>(
    deadline: Moment,
    mut poll: impl FnMut(&mut Context<'_>) -> Poll<T>,
) -> Option<T> {
    // Reuse this thread's parker, unless an outer call has it or the thread is exiting.
    let mut parker = PARKER.try_with(Cell::take).ok().flatten().unwrap_or_else(Parker::new);

    let result = loop {
        // Clear the signal before the poll, so that a wake-up during the poll is not lost.
        parker.signal.clear();
        let (polled, awaited) = record_awaited(|| poll(&mut Context::from_waker(&parker.waker)));
        if let Poll::Ready(result) = polled {
            break Some(result);
        }
        if time_until(deadline) == Some(Duration::ZERO) {
            break None;
        }

        // If the future waits for a client's reply, this thread can read that reply itself.
        match awaited {
            Awaited::Client(shared) => parker.read_or_park(&shared, deadline),
            Awaited::NotAsked | Awaited::Unknown => parker.park(deadline),
        }
    };

    let _exiting = PARKER.try_with(|kept| kept.set(Some(parker)));
    result
}

#[inline]
fn time_until(deadline: Moment) -> Option<Duration> {
    (deadline != Moment::MAX).then(|| deadline.since(Moment::now()))
}

/// The waker of a blocked thread.
struct Signal {
    thread: Thread,
    is_set: AtomicBool,
    /// The client whose sockets the thread is blocked on. `None` if the thread is parked instead.
    sleeps_on: Mutex<Option<Arc<Shared>>>,
}

impl Signal {
    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::SeqCst)
    }

    #[inline]
    fn clear(&self) {
        // Unlike a store, `swap` also reads the signal, which makes everything that an earlier
        // waker wrote visible to this thread.
        self.is_set.swap(false, Ordering::SeqCst);
    }

    fn sleep_on(&self, shared: Option<&Arc<Shared>>) {
        *self.sleeps_on.lock().unwrap_or_else(PoisonError::into_inner) = shared.cloned();
    }
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Self>) {
        let was_set = self.is_set.swap(true, Ordering::SeqCst);
        if was_set {
            return;
        }

        let sleeps_on = self.sleeps_on.lock().unwrap_or_else(PoisonError::into_inner).take();
        match sleeps_on {
            Some(shared) => shared.poller.interrupt_reader(),
            None => self.thread.unpark(),
        }
    }
}

struct Parker {
    signal: Arc<Signal>,
    waker: Waker,
    spin: Spin,
}

impl Parker {
    fn new() -> Box<Parker> {
        let signal = Arc::new(Signal {
            thread: std::thread::current(),
            is_set: AtomicBool::new(false),
            sleeps_on: Mutex::new(None),
        });
        Box::new(Parker { waker: Waker::from(Arc::clone(&signal)), signal, spin: Spin::default() })
    }

    #[inline]
    fn park(&self, deadline: Moment) {
        while !self.signal.is_set() {
            match time_until(deadline) {
                None => std::thread::park(),
                Some(Duration::ZERO) => return,
                Some(left) => std::thread::park_timeout(left),
            }
        }
    }

    /// Blocks until the thread is woken or the deadline passes. The first thread that blocks on the
    /// client reads its sockets meanwhile.
    #[inline]
    fn read_or_park(&mut self, shared: &Arc<Shared>, deadline: Moment) {
        let others_blocked = shared.blocked.fetch_add(1, Ordering::Relaxed);
        if others_blocked == 0 {
            self.read_sockets(shared, deadline);
        }

        // This returns at once if the thread was woken while it read the sockets.
        self.park(deadline);
        shared.blocked.fetch_sub(1, Ordering::Relaxed);
    }

    /// Reads the client's sockets until the thread is woken or the deadline passes. Returns at once
    /// if another thread reads them.
    fn read_sockets(&mut self, shared: &Arc<Shared>, deadline: Moment) {
        let Some(mut takeover) = shared.poller.take_over() else { return };
        let reader = &mut *takeover.reader;
        let begun = Moment::now();
        let spin_until = self.spin.until(begun);

        let mut now = begun;
        while !self.signal.is_set() && now < deadline {
            shared.flush();

            if now < spin_until {
                // Busy-poll the sockets, and let other threads run while nothing arrives.
                let has_events = reader.wait(Some(Duration::ZERO));
                if has_events {
                    shared.read_for_caller(reader);
                } else {
                    std::thread::yield_now();
                    self.spin.on_yield(now, Moment::now());
                }
            } else {
                // Sleep on the sockets. Only a wake-up after `sleep_on` interrupts the wait, so
                // check the signal again for one that came before.
                self.signal.sleep_on(Some(shared));
                let is_woken = self.signal.is_set();
                let has_events = if is_woken { false } else { reader.wait(time_until(deadline)) };
                self.signal.sleep_on(None);
                if has_events {
                    shared.read_for_caller(reader);
                }
            }
            now = Moment::now();
        }

        self.spin.on_wait(now.since(begun));
    }
}

/// The state that decides whether a blocked thread busy-polls the sockets before it sleeps.
///
/// If the reply arrives within [`SPIN_MAX`], busy-polling saves a thread wake-up, which costs as
/// much as a read over loopback. Otherwise it only wastes CPU time.
#[derive(Default)]
struct Spin {
    /// For each of the last two waits for a reply, true if it took less than twice `SPIN_MAX`.
    were_short: [bool; 2],
    paused_until: Option<Moment>,
}

impl Spin {
    /// Returns the time until which a wait that begins now should busy-poll.
    fn until(&self, now: Moment) -> Moment {
        let pays = self.were_short.contains(&true) && Some(now) >= self.paused_until;
        if pays { now + SPIN_MAX } else { now }
    }

    /// Records whether a wait was short enough for busy-polling to help. The threshold is twice
    /// `SPIN_MAX`, because `length` includes the wake-up latency if the thread slept.
    fn on_wait(&mut self, length: Duration) {
        self.were_short = [length < 2 * SPIN_MAX, self.were_short[0]];
    }

    /// Pauses busy-polling if a yield took long, which means that another busy thread shares this
    /// CPU.
    ///
    /// Sleeping is faster in that case. A thread that yields loses a whole time slice, whereas a
    /// sleeping thread preempts the busy one when the reply arrives.
    fn on_yield(&mut self, before: Moment, after: Moment) {
        if after.since(before) > 20 * SPIN_MAX {
            self.paused_until = Some(after + SPIN_PAUSE);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Moment = Moment(1_000_000_000);

    #[test]
    fn a_thread_polls_only_while_replies_come_quickly() {
        let mut spin = Spin::default();
        assert_eq!(spin.until(NOW), NOW);
        spin.on_wait(SPIN_MAX);
        spin.on_wait(10 * SPIN_MAX);
        assert_eq!(spin.until(NOW), NOW + SPIN_MAX, "reads and writes may alternate");
        spin.on_wait(10 * SPIN_MAX);
        assert_eq!(spin.until(NOW), NOW);
    }

    #[test]
    fn a_thread_that_lost_its_cpu_pauses_polling() {
        let (mut spin, back) = (Spin::default(), NOW + Duration::from_millis(3));
        spin.on_wait(SPIN_MAX);
        spin.on_yield(NOW, back);
        assert_eq!(spin.until(back), back);
        assert_eq!(spin.until(back + SPIN_PAUSE), back + SPIN_PAUSE + SPIN_MAX);
    }

    #[test]
    fn a_nested_wait_does_not_swallow_the_outer_wake_up() {
        let mut polls = 0;
        let outer = block_until(Moment::now() + Duration::from_secs(60), |context| {
            polls += 1;
            context.waker().wake_by_ref();
            block_on(|_| Poll::Ready(()));
            if polls < 2 { Poll::Pending } else { Poll::Ready(Moment::now()) }
        });
        assert!(outer.is_some() && polls == 2);
    }
}
