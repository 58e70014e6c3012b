//! The calls by which a gateway acquires or converts a lock for a caller.
//!
//! 1. The gateway tries once without waiting. A free lock is thus acquired without opening one of
//!    the short-lived sessions that the gateway uses for waits.
//! 2. If the lock is held, the gateway sends a request that waits. The request carries the caller's
//!    idempotency key, or else a random one.
//! 3. A caller without a session holds the lock through a lease, which has a TTL. If the grant took
//!    a long time, the gateway renews that lease. The reply does not say when the lock was granted,
//!    so only a renewal tells the caller how long it may rely on the lock.

use super::Fingerprint;
use crate::core::SessionId;
use crate::core::base::time::{Moment, millis, minus_drift};
use alloc::vec::Vec;
use core::time::Duration;
use wire::message::{
    LockAcquireAs, LockAcquireFor, LockCancelAs, LockConvertAs, LockMode, OwnerRenew,
};
use wire::{Call, Code, Request};

/// If acquiring the lock took more than `1 / LATE_DIVISOR` of the lease's TTL, the lease is renewed
/// before the grant is reported.
const LATE_DIVISOR: u32 = 4;

/// The owner and the retry options of a lock request.
#[derive(Clone, Copy, Debug)]
pub struct LockOrder {
    /// The caller's session, or the id of a lease. A retry must give the same id.
    pub owner: SessionId,
    /// The TTL of the lease to create, in milliseconds; 0 = create none, because `owner` already
    /// exists.
    pub ttl_ms: u32,
    /// The caller's idempotency key.
    pub key: Option<Fingerprint>,
    /// The time for which the waiter keeps its position in the lock's queue after this request
    /// ends, in milliseconds. Requires `key`.
    pub keep_ms: u32,
}

/// A lock that an owner holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Granted {
    /// The fencing token.
    pub fence: u64,
    /// The time for which a new lease is guaranteed to last, counted from the start of the
    /// acquisition. `None` if the request has no lease TTL.
    pub held_for: Option<Duration>,
}

/// The next step of a lock acquisition, after one of its calls is answered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Progress {
    /// Send [`Acquisition::request`] again.
    Next,
    /// The owner holds the lock.
    Granted(Granted),
    /// The acquisition has failed. Report the call's error to the caller.
    Failed,
}

/// A lock request in progress.
#[derive(Clone, Debug)]
pub struct Acquisition {
    order: LockOrder,
    action: Action,
    name: Vec<u8>,
    /// The random idempotency key that the wait uses if the caller gave none.
    random: Fingerprint,
    wait_ms: u32,
    stage: Stage,
    begun: Moment,
    /// The time at which the current call was sent.
    sent: Moment,
}

#[derive(Clone, Debug)]
enum Action {
    /// The encoded [`LockAcquireFor`].
    Acquire(Vec<u8>),
    Convert {
        fence: u64,
        mode: LockMode,
    },
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    Try,
    Wait,
    Renew(Granted),
}

impl Acquisition {
    /// Begins a lock acquisition. If `acquire.transaction` is 0, the request gets its own
    /// transaction. `random` serves as the idempotency key if `order` has none, and must be
    /// unpredictable.
    pub fn acquire(
        now: Moment,
        order: LockOrder,
        acquire: &LockAcquireFor<'_>,
        random: [u8; 16],
    ) -> Acquisition {
        assert!(
            order.keep_ms == 0 || order.key.is_some(),
            "a later poll finds the wait by its key"
        );

        let transaction = transaction_number(acquire.transaction, order.key.unwrap_or(random));
        let mut body = Vec::new();
        LockAcquireFor { transaction, ..*acquire }.encode(&mut body);
        Acquisition::new(now, order, Action::Acquire(body), acquire.name, acquire.wait_ms, random)
    }

    /// Begins converting a held lock to another mode. Only the request's `fence`, `wait_ms`, `mode`
    /// and `name` are used.
    pub fn convert(
        now: Moment,
        order: LockOrder,
        convert: &wire::message::LockConvert<'_>,
        random: [u8; 16],
    ) -> Acquisition {
        assert!(
            order.ttl_ms == 0 && order.keep_ms == 0,
            "a conversion creates no lease, and keeps no place"
        );

        let action = Action::Convert { fence: convert.fence, mode: convert.mode };
        Acquisition::new(now, order, action, convert.name, convert.wait_ms, random)
    }

    fn new(
        now: Moment,
        order: LockOrder,
        action: Action,
        name: &[u8],
        wait_ms: u32,
        random: [u8; 16],
    ) -> Acquisition {
        let stage = if order.keep_ms > 0 { Stage::Wait } else { Stage::Try };
        Acquisition {
            order,
            action,
            name: name.to_vec(),
            random,
            wait_ms,
            stage,
            begun: now,
            sent: now,
        }
    }

    /// Returns the lock's name, which selects the shard for every call of this acquisition.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// The call to send now.
    pub fn request(&self) -> Request<'_> {
        let call = Call::NONE;
        let name = &self.name;
        let LockOrder { owner, ttl_ms, key: callers_key, keep_ms } = self.order;
        let is_callers_key = u8::from(callers_key.is_some());

        // A call that waits must have an idempotency key. A single try needs none, which is encoded
        // as a key of all zeros.
        let (key, wait_ms) = match self.stage {
            Stage::Try => (callers_key.unwrap_or_default(), 0),
            Stage::Wait => {
                // Wait for the remaining time, but at least 1 ms, because 0 means a single try.
                let elapsed_ms = millis(self.sent.since(self.begun));
                let left_ms = self.wait_ms.saturating_sub(elapsed_ms);
                (callers_key.unwrap_or(self.random), left_ms.max(1))
            }
            // The lock was granted so late that much of its lease may have passed, so renew that.
            Stage::Renew(_) => return OwnerRenew { call, owner }.into(),
        };

        match self.action {
            Action::Acquire(ref request) => LockAcquireAs {
                call,
                owner,
                key,
                is_callers_key,
                ttl_ms,
                keep_ms,
                wait_ms,
                name,
                request,
            }
            .into(),
            Action::Convert { fence, mode } => {
                LockConvertAs { call, owner, key, fence, wait_ms, mode, name }.into()
            }
        }
    }

    /// Handles the result of the last call. `answer` is the reply's token on success, and otherwise
    /// the error code, if there is one.
    pub fn on_answer(&mut self, now: Moment, answer: Result<u64, Option<Code>>) -> Progress {
        let last_sent = self.sent;
        match (self.stage, answer) {
            (Stage::Try | Stage::Wait, Ok(fence)) => {
                let granted = Granted { fence, held_for: self.guaranteed_hold(last_sent) };
                self.report_or_renew(now, granted, now.since(last_sent))
            }
            (Stage::Try | Stage::Wait, Err(code)) => self.wait_or_fail(now, code),

            // The renewal has restarted the lease's TTL.
            (Stage::Renew(Granted { fence, .. }), Ok(_)) => {
                Progress::Granted(Granted { fence, held_for: self.guaranteed_hold(last_sent) })
            }
            // The lease expired before the renewal.
            (Stage::Renew(_), Err(Some(Code::OwnerUnknown))) => Progress::Failed,
            // Report the grant although the renewal failed: the caller needs the fencing token to
            // renew or release the lock.
            (Stage::Renew(granted), Err(_)) => Progress::Granted(granted),
        }
    }

    /// Reports a grant, unless its call took so long that little of the lease may be left. The
    /// lease is then renewed first.
    fn report_or_renew(&mut self, now: Moment, granted: Granted, call_took: Duration) -> Progress {
        let is_late = self.lease_ttl().is_some_and(|ttl| call_took > ttl / LATE_DIVISOR);
        if is_late {
            self.continue_with(now, Stage::Renew(granted))
        } else {
            Progress::Granted(granted)
        }
    }

    /// Continues with a wait if the lock may still be granted after the error `code`.
    fn wait_or_fail(&mut self, now: Moment, code: Option<Code>) -> Progress {
        let should_wait = match (self.stage, code) {
            // Others hold the lock.
            (Stage::Try, Some(Code::LockHeld)) => self.wait_ms > 0,
            // An earlier attempt got the lock, its reply was lost, and the lease that held the lock
            // expired before the resent request was answered. Another wait creates a new lease.
            (Stage::Wait, Some(Code::OwnerUnknown)) => {
                self.lease_ttl().is_some() && millis(now.since(self.begun)) < self.wait_ms
            }
            _ => false,
        };
        if should_wait { self.continue_with(now, Stage::Wait) } else { Progress::Failed }
    }

    /// Returns the TTL of the lease that the request creates, or `None` if it creates none.
    fn lease_ttl(&self) -> Option<Duration> {
        (self.order.ttl_ms > 0).then(|| Duration::from_millis(self.order.ttl_ms.into()))
    }

    /// Returns how long the lease is guaranteed to last, counted from the start of the acquisition,
    /// if the call that created or renewed it was sent at `sent`. Its TTL started no earlier.
    /// Returns `None` if the request creates no lease.
    fn guaranteed_hold(&self, sent: Moment) -> Option<Duration> {
        let ttl = self.lease_ttl()?;

        // Shorten the time before `sent`, in case the local clock runs fast. The TTL needs no such
        // margin, because the shard keeps a lease a quarter longer than its TTL.
        Some(minus_drift(sent.since(self.begun)) + ttl)
    }

    /// Moves on to `stage`, whose call the gateway sends now.
    fn continue_with(&mut self, now: Moment, stage: Stage) -> Progress {
        self.stage = stage;
        self.sent = now;
        Progress::Next
    }
}

/// Returns the request that cancels an acquire with an idempotency key. The arguments must equal
/// those given to [`Acquisition::acquire`].
pub fn cancellation(
    owner: SessionId,
    key: Fingerprint,
    transaction: u64,
    name: &[u8],
) -> LockCancelAs<'_> {
    let transaction = transaction_number(transaction, key);
    LockCancelAs { call: Call::NONE, owner, key, transaction, name }
}

/// Returns `given`, or a transaction number derived from `key` if `given` is 0. The derivation must
/// never change: a retry needs the same number, and may go through a gateway that runs a different
/// release.
fn transaction_number(given: u64, key: Fingerprint) -> u64 {
    if given == 0 { u128::from_be_bytes(key) as u64 | 1 } else { given }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wait_goes_on_after_the_end_of_its_own_lease_but_not_of_its_session() {
        #[rustfmt::skip]
        let acquire = LockAcquireFor {
            call: Call::NONE, transaction: 0, begun_ms: 0, wait_ms: 5_000, lease_ms: 0, hold_min_ms: 0,
            ahead_max: u32::MAX, permits: 0, weight: 0, mode: LockMode::Exclusive, name: b"l", note: b"",
        };
        let progress = [(1_000, 2), (1_000, 5), (0, 2)].map(|(ttl_ms, seconds)| {
            let order = LockOrder { owner: [1; 16], ttl_ms, key: None, keep_ms: 0 };
            let mut it = Acquisition::acquire(Moment(0), order, &acquire, [2; 16]);
            it.on_answer(Moment(0), Err(Some(Code::LockHeld)));
            it.on_answer(Moment(0) + Duration::from_secs(seconds), Err(Some(Code::OwnerUnknown)))
        });
        assert_eq!(progress, [Progress::Next, Progress::Failed, Progress::Failed]);
    }
}
