//! Rules that several lock operations share.

use crate::time::{Elapsed, millis};
use wire::Code;
use wire::message::LockMode;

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
