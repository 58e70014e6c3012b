//! Background futures, which run without a thread of their own.
//!
//! A future that is passed to [`spawn`] is polled by the thread that wakes it, usually after a
//! reply or a timer. If it is woken while it is being polled, the polling thread polls it again, so
//! a waker never waits.
//!
//! # Invariants
//! - A background future does not block.
//! - The lock, queue and cache code holds none of its mutexes while it spawns a future, wakes one
//!   or makes a call. Each of these actions may poll a background future on the current thread,
//!   which would deadlock if that future needed the same mutex. Making a call is included because
//!   it can complete other calls, which wakes their futures.

use std::cell::Cell;
use std::future::{Future, poll_fn};
use std::ops::{Deref, DerefMut};
use std::pin::Pin;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll, Wake, Waker};

thread_local! {
    static MAY_BLOCK: Cell<bool> = const { Cell::new(true) };
}

/// Runs a future to completion in the background. The first poll happens on the calling thread.
pub(crate) fn spawn(future: impl Future<Output = ()> + Send + 'static) {
    Arc::new(Job { future: Mutex::new(Some(Box::pin(future))), wakes: AtomicUsize::new(0) }).wake();
}

/// Returns whether the current thread may block. It may not while it polls or drops one of the
/// library's futures.
pub(crate) fn may_block() -> bool {
    MAY_BLOCK.get()
}

/// A scope in which [`may_block`] is false.
pub(crate) struct NonBlocking {
    outer: bool,
}

/// A wrapper that drops its value inside a [`NonBlocking`] scope, so that the value's destructor
/// knows not to block.
pub(crate) struct NonBlockingDrop<T>(Option<T>);

/// A result that is set once, and that any number of futures can wait for.
pub(crate) struct Promise<T>(Mutex<(Option<T>, Vec<Waker>)>);

struct Job {
    future: Mutex<Option<Pin<Box<dyn Future<Output = ()> + Send>>>>,
    /// The number of wake-ups that no completed poll has handled yet. The thread that raises the
    /// count from 0 polls the future.
    wakes: AtomicUsize,
}

impl NonBlocking {
    #[inline]
    pub fn enter() -> NonBlocking {
        NonBlocking { outer: MAY_BLOCK.replace(false) }
    }
}

impl Drop for NonBlocking {
    #[inline]
    fn drop(&mut self) {
        MAY_BLOCK.set(self.outer);
    }
}

impl<T> NonBlockingDrop<T> {
    pub fn new(value: T) -> NonBlockingDrop<T> {
        NonBlockingDrop(Some(value))
    }
}

impl<T> Deref for NonBlockingDrop<T> {
    type Target = T;

    fn deref(&self) -> &T {
        self.0.as_ref().expect("only dropping takes the value")
    }
}

impl<T> DerefMut for NonBlockingDrop<T> {
    fn deref_mut(&mut self) -> &mut T {
        self.0.as_mut().expect("only dropping takes the value")
    }
}

impl<T> Drop for NonBlockingDrop<T> {
    fn drop(&mut self) {
        let _scope = NonBlocking::enter();
        self.0 = None;
    }
}

impl<T: Clone> Promise<T> {
    pub fn new() -> Arc<Promise<T>> {
        Arc::new(Promise(Mutex::new((None, Vec::new()))))
    }

    /// Runs `future` in the background, and returns a promise of its output. The future completes
    /// even if the promise is never awaited.
    pub fn of(future: impl Future<Output = T> + Send + 'static) -> Arc<Promise<T>>
    where
        T: Send + 'static,
    {
        let promise = Promise::new();
        let theirs = Arc::clone(&promise);
        spawn(async move { theirs.set(future.await) });
        promise
    }

    /// Sets the result, and wakes every waiting future.
    pub fn set(&self, result: T) {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (_, wakers) = std::mem::replace(&mut *state, (Some(result), Vec::new()));
        drop(state);

        for waker in wakers {
            waker.wake();
        }
    }

    /// Waits for the result.
    pub async fn get(&self) -> T {
        let mut place = None;
        poll_fn(|context| {
            let (result, wakers) = &mut *self.0.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(result) = result {
                return Poll::Ready(result.clone());
            }

            // A future that is polled again replaces its own waker.
            let at = *place.get_or_insert(wakers.len());
            match wakers.get_mut(at) {
                Some(waker) => waker.clone_from(context.waker()),
                None => wakers.push(context.waker().clone()),
            }
            Poll::Pending
        })
        .await
    }
}

impl Wake for Job {
    fn wake(self: Arc<Self>) {
        // If a poll is already in progress, its thread also handles this wake-up.
        let earlier_wakes = self.wakes.fetch_add(1, Ordering::AcqRel);
        if earlier_wakes > 0 {
            return;
        }

        let _scope = NonBlocking::enter();
        let waker = Waker::from(Arc::clone(&self));

        // One poll handles all `unhandled` wake-ups that arrived before it.
        let mut unhandled = 1;
        while unhandled > 0 {
            let mut guard = self.future.lock().unwrap_or_else(PoisonError::into_inner);
            if let Some(future) = guard.as_mut() {
                let polled = future.as_mut().poll(&mut Context::from_waker(&waker));
                if polled.is_ready() {
                    let finished = guard.take();
                    drop(finished);
                }
            }
            drop(guard);

            // The wake-ups that arrived during this poll need another one.
            let handled = unhandled;
            let wakes_before = self.wakes.fetch_sub(handled, Ordering::AcqRel);
            unhandled = wakes_before - handled;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_future_that_wakes_itself_is_polled_again() {
        let mut polls = 0;
        let promise = Promise::of(poll_fn(move |context| {
            polls += 1;
            context.waker().wake_by_ref();
            if polls < 3 { Poll::Pending } else { Poll::Ready((polls, may_block())) }
        }));
        assert_eq!(promise.0.lock().unwrap().0, Some((3, false)));
        assert!(may_block());
    }

    #[test]
    fn no_wake_up_is_lost_between_threads() {
        let inputs: Vec<_> = (0..10_000).map(|_| Promise::<u32>::new()).collect();
        let theirs = inputs.clone();
        let sum = Promise::of(async move {
            let mut sum = 0;
            for input in theirs {
                sum += input.get().await;
            }
            sum
        });
        std::thread::scope(|scope| {
            for first in 0..4 {
                let mine = inputs.iter().skip(first).step_by(4);
                scope.spawn(move || mine.for_each(|input| input.set(1)));
            }
        });
        assert_eq!(sum.0.lock().unwrap().0, Some(10_000));
    }
}
