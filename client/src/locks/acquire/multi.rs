//! Acquiring all locks of a set, or any one of them.
//!
//! - **All.** One transaction acquires the locks in the order that [`MultiLock`] chooses. The
//!   caller receives no guard until all are held. On a failure, a timeout or cancellation, the
//!   locks acquired so far are released.
//! - **Any.** Each lock is tried once, starting at a random one. If none is free, all are awaited
//!   concurrently: the first grant is kept and the others are released. An unresponsive shard
//!   delays the tries by at most [`TRIES_TIMEOUT`].

use super::waiting::race_acquire;
use super::{Lock, LockGuard, Transaction};
use crate::core::MultiLock;
use crate::limits::LOCKS_AT_ONCE_MAX;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;
use wire::text::Readable;

/// The time limit for trying the locks one by one. The remaining locks are then requested
/// concurrently.
const TRIES_TIMEOUT: Duration = Duration::from_millis(250);

/// Acquires all of `locks` for one transaction within `wait`. The guards are in the order of
/// `locks`.
pub(crate) fn all(
    transaction: Transaction,
    locks: Vec<Lock>,
    wait: Duration,
) -> Operation<Vec<LockGuard>> {
    let invalid = check(&locks).err();
    Operation::new(async move {
        if let Some(error) = invalid {
            return Err(error);
        }

        let names: Vec<&[u8]> = locks.iter().map(Lock::name).collect();
        let mut acquisition = MultiLock::new(&names, Moment::now() + wait);
        while let Some((index, wait_left)) = acquisition.next(Moment::now()) {
            match locks[index].clone().within(&transaction).wait(wait_left).acquire().await {
                Ok(guard) => acquisition.on_granted(guard),
                Err(error) => {
                    // Dropping the guards releases the locks acquired so far.
                    drop(acquisition.give_back());
                    return Err(error);
                }
            }
        }

        // Check that all guards are still valid. If the session ended during a later wait, the
        // earlier locks are lost.
        match acquisition.held().iter().find_map(LockGuard::lost) {
            Some(lost) => Err(lost),
            None => Ok(acquisition.finish()),
        }
    })
}

/// Acquires one of `locks` within `wait`. `random` selects the lock that is tried first.
pub(crate) fn any(mut locks: Vec<Lock>, wait: Duration, random: u64) -> Operation<LockGuard> {
    let invalid = check(&locks).err();
    Operation::new(async move {
        if let Some(error) = invalid {
            return Err(error);
        }

        let deadline = Moment::now() + wait;
        let start = usize::try_from(random % locks.len() as u64).expect("there are few");
        locks.rotate_left(start);

        // First try each lock without waiting, one at a time.
        let mut timeout = locks[0].handle().sleep(Moment::now() + TRIES_TIMEOUT);
        let tries = try_one_by_one(&locks, &mut timeout).await;

        match tries {
            Tries::Decided(result) => result,
            Tries::AllFailed(error) if wait.is_zero() => Err(error),
            Tries::AllFailed(_) => first_of(wait_for_each(locks, deadline).collect()).await,
            Tries::TimedOut { unanswered, tried_count } => {
                // The unanswered try may still succeed, so it races with the requests below.
                let mut in_flight = vec![unanswered];
                if wait.is_zero() {
                    // Each lock gets one try, so send the remaining ones concurrently.
                    in_flight.extend(locks[tried_count..].iter().map(send_try));
                } else {
                    // A try does not wait, so even the tried locks need a request that does.
                    in_flight.extend(wait_for_each(locks, deadline));
                }
                first_of(in_flight).await
            }
        }
    })
}

/// The result of trying locks one by one.
enum Tries {
    /// A lock was granted, or a request was invalid. No other lock is needed in either case.
    Decided(Result<LockGuard, Error>),
    /// Every try has failed. This is the last error.
    AllFailed(Error),
    /// The timeout passed during the try `unanswered`, which is included in `tried_count`.
    TimedOut { unanswered: Pending<LockGuard>, tried_count: usize },
}

/// Tries each lock in turn without waiting for it, until one is granted or `timeout` completes.
async fn try_one_by_one(locks: &[Lock], timeout: &mut (impl Future + Unpin)) -> Tries {
    let mut last_error = None;
    for (at, lock) in locks.iter().enumerate() {
        let mut pending = send_try(lock);
        match race_acquire(&mut pending, &mut *timeout).await {
            ControlFlow::Break(result @ (Ok(_) | Err(Error::Invalid { .. }))) => {
                return Tries::Decided(result);
            }
            // The next lock may be free.
            ControlFlow::Break(Err(error)) => last_error = Some(error),
            ControlFlow::Continue(_) => {
                return Tries::TimedOut { unanswered: pending, tried_count: at + 1 };
            }
        }
    }
    Tries::AllFailed(last_error.expect("there is a lock"))
}

/// Sends an acquire that fails if the lock is not free.
fn send_try(lock: &Lock) -> Pending<LockGuard> {
    lock.clone().try_once().acquire()
}

/// Returns an iterator that sends, for each lock, an acquire that waits until `until`.
fn wait_for_each(locks: Vec<Lock>, until: Moment) -> impl Iterator<Item = Pending<LockGuard>> {
    // Wait at least 1 ms, so that the error is a timeout even if the tries used all the time.
    let wait = until.since(Moment::now()).max(Duration::from_millis(1));
    locks.into_iter().map(move |lock| lock.wait(wait).acquire())
}

/// Returns the first grant, or the last error if all acquires fail.
async fn first_of(mut waits: Vec<Pending<LockGuard>>) -> Result<LockGuard, Error> {
    poll_fn(move |context| {
        let mut at = 0;
        while at < waits.len() {
            match Pin::new(&mut waits[at]).poll(context) {
                Poll::Pending => at += 1,
                Poll::Ready(Err(_)) if waits.len() > 1 => drop(waits.swap_remove(at)),
                // The other acquires are dropped with this future, which releases any late grant.
                Poll::Ready(done) => return Poll::Ready(done),
            }
        }
        Poll::Pending
    })
    .await
}

/// Checks that the locks can be acquired together.
fn check(locks: &[Lock]) -> Result<(), Error> {
    let invalid = |what: String| {
        let subject = format!("acquire {} locks", locks.len());
        Err(Error::Invalid { subject, what })
    };

    if !(1..=LOCKS_AT_ONCE_MAX).contains(&locks.len()) {
        return invalid(format!("the number of locks must be 1 to {LOCKS_AT_ONCE_MAX}"));
    }
    if let Some(what) = locks.iter().find_map(Lock::unfit_for_set) {
        return invalid(String::from(what));
    }

    let mut names: Vec<&[u8]> = locks.iter().map(Lock::name).collect();
    names.sort_unstable();
    match names.windows(2).find(|pair| pair[0] == pair[1]) {
        Some(pair) => {
            invalid(format!("\"{}\" is named twice. Name each lock once", pair[0].readable()))
        }
        None => Ok(()),
    }
}
