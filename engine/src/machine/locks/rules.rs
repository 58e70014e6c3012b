//! Rules that several lock operations share.

use crate::time::{Elapsed, millis};
use wire::Code;
use wire::message::{LockAcquire, LockAcquireFor, LockAcquireIn, LockMode};

/// Returns the error code for an operation that needs an exclusive grant, or `None` if `held` is
/// exclusive.
pub(super) fn refusal_unless_exclusive(held: LockMode) -> Option<Code> {
    match held {
        LockMode::Exclusive => None,
        LockMode::Shared => Some(Code::HeldShared),
        LockMode::Counted => Some(Code::HeldCounted),
    }
}

/// The end of a lease that starts `now`. With `lease_ms` 0 there is no lease, and the grant lasts
/// as long as its session.
pub(super) fn lease_deadline(lease_ms: u32, now: Elapsed) -> Elapsed {
    if lease_ms == 0 {
        return Elapsed::MAX;
    }
    now + millis(lease_ms)
}

/// Converts an acquire without a transaction to the general form. The session itself becomes the
/// owner.
#[inline(always)]
pub(super) fn without_transaction(
    LockAcquire { call, wait_ms, lease_ms, mode, name }: LockAcquire<'_>,
) -> LockAcquireFor<'_> {
    let acquire = LockAcquireIn {
        call,
        transaction: 0,
        begun_ms: 0,
        wait_ms,
        lease_ms,
        ahead_max: u32::MAX,
        mode,
        name,
    };
    with_default_options(acquire)
}

/// Converts an acquire to the general form, with defaults for the fields that
/// `Level::EXTENDED_LOCKS` added.
#[inline(always)]
pub(super) fn with_default_options(acquire: LockAcquireIn<'_>) -> LockAcquireFor<'_> {
    let LockAcquireIn { call, transaction, begun_ms, wait_ms, lease_ms, .. } = acquire;
    LockAcquireFor {
        call,
        transaction,
        begun_ms,
        wait_ms,
        lease_ms,
        hold_min_ms: 0,
        ahead_max: acquire.ahead_max,
        permits: 0,
        weight: 0,
        mode: acquire.mode,
        name: acquire.name,
        note: &[],
    }
}
