//! Long waits for a lock: going on through outages and full wait queues, and finding out why a wait
//! does not end.

use super::{Lock, LockGuard};
use crate::limits::BACKOFF_MAX;
use crate::locks::inspect::{Cycle, Locks, Waits, owner};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::future::{Future, poll_fn};
use std::ops::ControlFlow;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;
use wire::Code;
use wire::limits::WAIT_MS_MAX;
use wire::text::Readable;

/// The longest wait of one request, and the shortest one that ends in a timeout.
const WAIT_MAX: Duration = Duration::from_millis(WAIT_MS_MAX as u64);
const WAIT_MIN: Duration = Duration::from_millis(1);
/// The time for which a wait whose limit has passed in an outage still awaits a definite answer.
const LAST_ANSWER_MAX: Duration = Duration::from_secs(1);

/// The shortest wait whose timeout names a cycle.
pub(super) const EXPLAINED_WAIT_MIN: Duration = Duration::from_millis(500);
/// The longest time before its timeout at which a wait looks for a cycle. After the timeout the
/// cycle would be gone.
const SEARCH_LEAD_MAX: Duration = Duration::from_secs(1);
/// The shortest interval between two such searches of one client.
const SEARCHES_APART: Duration = Duration::from_millis(100);

/// The pauses between a nested request's searches for a deadlock. They double from the first to the
/// second.
const NESTED_PAUSES: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(2)];
/// The number of searches after which a nested request ends a deadlock that another one should have
/// ended. That one may be suspended, or may not be allowed to see the whole cycle.
const NESTED_SEARCHES_MAX: u32 = 5;

type Acquired = Result<LockGuard, Error>;

/// The time from which a client may search for the cause of a timeout again.
#[derive(Default)]
struct NextSearch(Option<Moment>);

/// Implements [`Lock::acquire_within`]: repeats the acquire until it has a final result or `wait`
/// is over.
pub(super) async fn acquire_within(lock: Lock, wait: Duration) -> Acquired {
    let until = Moment::now() + wait;

    let mut wait_left = wait;
    loop {
        let result = lock.clone().wait(wait_left.min(WAIT_MAX)).acquire().await;
        if !is_worth_retrying(&lock, &result, wait_left) || wait.is_zero() {
            return result;
        }

        // Retry after a pause, unless the wait would be over by then.
        let again_at = Moment::now() + BACKOFF_MAX;
        wait_left = until.since(again_at);
        if wait_left.is_zero() {
            return end_wait(lock, result).await;
        }

        // Drop any useless guard before the pause.
        drop(result);
        lock.handle.sleep(again_at).await?;
    }
}

/// Returns whether another request may do better than `result`, whose request was sent when
/// `wait_left` of the whole wait remained.
fn is_worth_retrying(lock: &Lock, result: &Acquired, wait_left: Duration) -> bool {
    // Only a lock outside a transaction, in the client's own session, can go on in a new session.
    let survives_outages = lock.owner.is_none() && !lock.handle.is_proxied();

    match result {
        // A grant is useless if its session was lost before it arrived.
        Ok(guard) => survives_outages && guard.held.session_lease.lost(Moment::now()).is_some(),
        // One request waits for at most `WAIT_MAX`, so it may have covered only a part of the wait.
        Err(error) if error.code() == Some(Code::LockTimeout) => wait_left > WAIT_MAX,
        Err(error) if may_join_queue_later(lock, error) => true,
        Err(error) => survives_outages && error.is_transient(),
    }
}

/// Returns whether `error` reports a full wait queue, and the caller has set no limit of its own on
/// the waiters ahead.
fn may_join_queue_later(lock: &Lock, error: &Error) -> bool {
    error.code() == Some(Code::WaitersFull) && lock.ahead_max == u32::MAX
}

/// Returns the final result of a wait that has no time left to retry after `last_result`.
async fn end_wait(lock: Lock, last_result: Acquired) -> Acquired {
    match last_result {
        Err(error) if may_join_queue_later(&lock, &error) => Err(as_timeout(error)),
        // The outage may be over, and then one more request shows whether the lock is still taken.
        Err(error @ (Error::OutcomeUnknown { .. } | Error::SessionLost { .. })) => {
            let timer = lock.handle.sleep(Moment::now() + LAST_ANSWER_MAX);
            let mut last_try = lock.wait(WAIT_MIN).acquire();
            match race_acquire(&mut last_try, timer).await {
                ControlFlow::Break(acquired) => acquired,
                ControlFlow::Continue(_) => Err(error),
            }
        }
        result => result,
    }
}

fn as_timeout(mut error: Error) -> Error {
    if let Error::Refused { code, .. } = &mut error {
        *code = Code::LockTimeout;
    }
    error
}

/// Awaits `acquire`, which waits for up to `wait`. If it times out in a cycle of clients, the error
/// names that cycle.
pub(super) async fn explain_timeout(
    handle: Arc<Handle>,
    name: Vec<u8>,
    wait: Duration,
    begun: Moment,
    mut acquire: Pending<LockGuard>,
) -> Acquired {
    // The search starts shortly before the timeout, because the timeout breaks the cycle.
    let search_at = begun + (wait - SEARCH_LEAD_MAX.min(wait / 4));
    if let ControlFlow::Break(acquired) = wait_until(&handle, &mut acquire, begun, search_at).await
    {
        return acquired;
    }

    let cycle = match race_acquire(&mut acquire, search_in_turn(&handle, &name)).await {
        ControlFlow::Break(acquired) => return acquired,
        ControlFlow::Continue(cycle) => cycle,
    };

    let mut acquired = acquire.await;
    if let Some(cycle) = cycle {
        name_cycle_in_timeout(&mut acquired, &cycle);
    }
    acquired
}

/// Awaits `acquire`, which started at `begun`, until the time `until`. Returns `Break` with its
/// result if it ends before then.
async fn wait_until(
    handle: &Arc<Handle>,
    acquire: &mut Pending<LockGuard>,
    begun: Moment,
    until: Moment,
) -> ControlFlow<Acquired> {
    // Set a short timer first. The client keeps each timer until it is due, and most acquires end
    // so soon that they never set the long one.
    let short_timer_at = begun + EXPLAINED_WAIT_MIN / 4;
    let _ = race_acquire(acquire, handle.sleep(short_timer_at)).await?;
    let _ = race_acquire(acquire, handle.sleep(until)).await?;
    ControlFlow::Continue(())
}

/// Searches for a cycle through the wait for `name`, at least `SEARCHES_APART` after the start of
/// this client's previous search. Returns `None` if there is no cycle, or the search is skipped or
/// fails.
async fn search_in_turn(handle: &Arc<Handle>, name: &[u8]) -> Option<Cycle> {
    let start_at = reserve_search_time(handle)?;
    handle.sleep(start_at).await.ok()?;
    find_cycle(handle, name, Waits::All).await.unwrap_or(None)
}

/// If `acquired` is a timeout, changes its text to name `cycle` as the probable cause.
fn name_cycle_in_timeout(acquired: &mut Acquired, cycle: &Cycle) {
    if let Err(Error::Refused { code: Code::LockTimeout, text, .. }) = acquired {
        *text = format!("the wait ran out. The probable cause is {cycle}");
    }
}

/// Reserves and returns the time at which a search for the cause of a timeout may begin. Returns
/// `None` if too many searches are due already.
fn reserve_search_time(handle: &Handle) -> Option<Moment> {
    let now = Moment::now();
    handle.with_extension(|next: &mut NextSearch| {
        let turn = next.0.map_or(now, |next| next.max(now));
        let is_in_time = turn.since(now) < SEARCH_LEAD_MAX / 2;
        if !is_in_time {
            return None;
        }

        next.0 = Some(turn + SEARCHES_APART);
        Some(turn)
    })
}

/// Awaits `acquire`, the wait of a nested request, but ends it as a timeout if that breaks a
/// deadlock.
pub(super) async fn break_deadlocks(
    handle: Arc<Handle>,
    name: Vec<u8>,
    mut acquire: Operation<LockGuard>,
) -> Acquired {
    match race_acquire(&mut acquire, until_victim(&handle, &name)).await {
        ControlFlow::Break(acquired) => acquired,
        ControlFlow::Continue(None) => acquire.await,
        ControlFlow::Continue(Some(cycle)) => Err(Error::Refused {
            code: Code::LockTimeout,
            subject: format!("acquire lock \"{}\"", name.readable()),
            node: String::from("this client"),
            text: format!("gave up to break {cycle}"),
            detail: None,
        }),
    }
}

/// Waits until this client's wait for `name` must end to break a deadlock, and returns the cycle.
/// Returns `None` if the client may not inspect locks.
async fn until_victim(handle: &Arc<Handle>, name: &[u8]) -> Option<Cycle> {
    let [mut pause, pause_max] = NESTED_PAUSES;
    let mut found_in_a_row = 0;
    loop {
        handle.sleep(Moment::now() + pause).await.ok()?;
        pause = pause_max.min(pause * 2);

        match find_cycle(handle, name, Waits::Certain).await {
            Ok(Some(cycle)) => {
                found_in_a_row += 1;

                // All requests in the cycle choose the same victim.
                let is_victim = cycle.victim() == Some(own_number(handle));
                // If that victim does not give up, this request does so in its place.
                let is_victim_overdue = found_in_a_row == NESTED_SEARCHES_MAX;
                if is_victim || is_victim_overdue {
                    return Some(cycle);
                }
            }
            Ok(None) => found_in_a_row = 0,
            Err(error) if error.is_transient() => {}
            Err(_) => return None,
        }
    }
}

async fn find_cycle(
    handle: &Arc<Handle>,
    name: &[u8],
    waits: Waits,
) -> Result<Option<Cycle>, Error> {
    Locks::new(Arc::clone(handle)).find_cycle(name, own_number(handle), waits).await
}

fn own_number(handle: &Handle) -> u64 {
    owner(handle.shared().with(|inner, _| inner.session()))
}

/// Runs `side` while `acquire` is pending. Breaks with the result of `acquire` if that comes first.
pub(super) async fn race_acquire<T>(
    acquire: &mut (impl Future<Output = Acquired> + Unpin),
    side: impl Future<Output = T>,
) -> ControlFlow<Acquired, T> {
    let mut side = pin!(side);
    poll_fn(|context| match Pin::new(&mut *acquire).poll(context) {
        Poll::Ready(acquired) => Poll::Ready(ControlFlow::Break(acquired)),
        Poll::Pending => side.as_mut().poll(context).map(ControlFlow::Continue),
    })
    .await
}
