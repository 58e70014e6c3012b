//! An [`Operation`] whose result several callers share.
//!
//! An operation advances only while it is polled, and the caller that began it may never poll
//! again. So each waiting caller polls the shared operation, and all of them are woken when it can
//! make progress.

use super::error::Error;
use super::operation::Operation;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::task::{Context, Poll, Wake, Waker, ready};

pub(crate) struct Joint<T> {
    operation: Mutex<Operation<T>>,
    result: OnceLock<Result<T, Error>>,
    waiters: Arc<Waiters>,
}

#[derive(Default)]
struct Waiters(Mutex<Vec<Waker>>);

impl<T: Clone> Joint<T> {
    pub fn new(operation: Operation<T>) -> Joint<T> {
        Joint { operation: Mutex::new(operation), result: OnceLock::new(), waiters: Arc::default() }
    }

    pub fn is_done(&self) -> bool {
        self.result.get().is_some()
    }

    pub fn poll(&self, context: &Context<'_>) -> Poll<Result<T, Error>> {
        let mut operation = lock(&self.operation);
        if let Some(result) = self.result.get() {
            return Poll::Ready(result.clone());
        }

        lock(&self.waiters.0).push(context.waker().clone());
        let all = Waker::from(Arc::clone(&self.waiters));
        let result = ready!(Pin::new(&mut *operation).poll(&mut Context::from_waker(&all)));

        self.result.get_or_init(|| result.clone());
        drop(operation);
        all.wake();
        Poll::Ready(result)
    }
}

impl Wake for Waiters {
    fn wake(self: Arc<Self>) {
        let waiters = std::mem::take(&mut *lock(&self.0));
        for waiter in waiters {
            waiter.wake();
        }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
