//! Human-readable descriptions of locks, holders and waiters.

use super::{EndReason, LockInfo, Party};
use crate::runtime::text::format_duration;
use wire::message::LockMode;

/// Describes a lock's state: free, held, or unavailable until its minimum hold time ends.
pub fn lock_state(seen: &LockInfo) -> String {
    match seen.holders {
        0 if seen.is_free() => String::from("free"),
        0 => format!("closed by a minimum hold time for another {}", format_duration(seen.closed)),
        _ if seen.permits > 0 => {
            format!("a semaphore, and {} of its {} permits are taken", seen.taken, seen.permits)
        }
        1 => String::from("held"),
        holders => format!("held by {holders}"),
    }
}

/// Formats the owner number of a holder or waiter, followed by its transaction number if it has
/// one.
pub fn party_id(party: &Party) -> String {
    match party.transaction {
        0 => format!("{:016x}", party.owner),
        transaction => format!("{:016x}/{transaction}", party.owner),
    }
}

/// Describes the lock mode or the number of permits of a holder or waiter.
pub fn party_mode(party: &Party) -> String {
    match party.weight {
        0 if party.mode == LockMode::Shared => String::from("shared"),
        0 => String::from("exclusive"),
        1 => String::from("1 permit"),
        weight => format!("{weight} permits"),
    }
}

/// Describes how a grant or a wait ended.
pub fn end_reason(end: EndReason) -> &'static str {
    match end {
        EndReason::Released => "released",
        EndReason::Lapsed => "lease expired",
        EndReason::Orphaned => "session ended",
        EndReason::Taken => "revoked",
        EndReason::Upgraded => "upgraded, with a new fence",
        EndReason::Resumed => "resumed by its owner",
        EndReason::HandedOver => "handed over",
        EndReason::Granted => "granted",
        EndReason::TimedOut => "timed out",
        EndReason::GivenUp => "cancelled",
        EndReason::LeftLine => "session ended",
        EndReason::Deadlocked => "refused to break a deadlock",
        EndReason::Refused => "refused",
        EndReason::Other => "ended for a reason unknown to this version",
    }
}
