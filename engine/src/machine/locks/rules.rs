//! The rules of locks, each a function of its own: a bug may be planted in any of them.

use crate::machine::sessions::Waitlist;
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::message::LockMode;
use wire::past::Ended;

/// Who holds a lock keeps others out; who shares it keeps those out who want it alone.
pub(super) fn excludes(held: LockMode) -> bool {
    let unseen = mutant::on(Mutant::SharersUnseen) && held == LockMode::Shared;
    !unseen && !mutant::on(Mutant::LockAdmitsAll)
}

/// Nobody is granted a lock ahead of who waits for it.
pub(super) fn is_next(waitlist: &Waitlist) -> bool {
    waitlist.is_empty() || mutant::on(Mutant::Barging)
}

/// Only who holds a lock exclusively leaves a value with it: why another one does not.
pub(super) fn keeps_value(held: LockMode) -> Option<Code> {
    match held {
        LockMode::Exclusive => None,
        LockMode::Shared => Some(Code::HeldShared),
        LockMode::Counted => Some(Code::HeldCounted),
    }
}

/// How many permits a grant gives back that is over.
pub(super) fn given_back(weight: u32) -> u32 {
    if mutant::on(Mutant::PermitsStayTaken) { 0 } else { weight }
}

/// How many may wait for a lock before a caller that waits behind so many at most.
pub(super) fn most_ahead(ahead_max: u32) -> usize {
    (ahead_max as usize).saturating_add(if mutant::on(Mutant::OneMoreAhead) { 2 } else { 1 })
}

/// Only the grant's own fence releases it.
pub(super) fn is_any_fence_right() -> bool {
    mutant::on(Mutant::AnyFenceReleases)
}

/// How a grant ended whose lease ran out, for people to see.
pub(super) fn lapsed() -> Ended {
    if mutant::on(Mutant::LapseIsARelease) { Ended::Released } else { Ended::Lapsed }
}

/// Whether an acquire that is not admitted is refused at once.
pub(super) fn is_try(wait_ms: u32) -> bool {
    wait_ms == 0 && !mutant::on(Mutant::TryWaits)
}

/// Whether who holds a lock has what is asked for again.
pub(super) fn covers(held: LockMode, asked: LockMode) -> bool {
    held.covers(asked) || mutant::on(Mutant::SharedUpgrades)
}

/// How many acquires a grant stands for after a release: it is over when there are none.
pub(super) fn after_release(count: u32) -> u32 {
    assert!(count > 0, "a grant stands for an acquire at least");
    match count {
        2.. if mutant::on(Mutant::ReleaseFreesAtOnce) => 0,
        2.. if mutant::on(Mutant::ReleaseNeverFrees) => count,
        _ => count - 1,
    }
}

/// Of two leases of one grant the longer counts.
pub(super) fn longer_lease(anew: Elapsed, before: Elapsed) -> Elapsed {
    if mutant::on(Mutant::LockLeaseReplaced) { anew } else { anew.max(before) }
}

/// A claimed grant has the lease that its acquire asks for, and no longer lapses with its ticket.
pub(super) fn claimed_lease(asked: Elapsed, provisional: Elapsed) -> Elapsed {
    if mutant::on(Mutant::ClaimedGrantLapses) { provisional } else { asked }
}

/// A lease lasts as long as it was asked to, and without one the grant lasts as long as the session.
pub(super) fn lease_deadline(lease_ms: u32, now: Elapsed) -> Elapsed {
    if lease_ms == 0 || mutant::on(Mutant::LockLeaseForEver) {
        return Elapsed::MAX;
    }
    now + if mutant::on(Mutant::LockLeaseShort) { millis(lease_ms) / 2 } else { millis(lease_ms) }
}
