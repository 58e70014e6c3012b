//! Human-readable descriptions of locks, holders and waiters.

use super::{Ended, LockInfo, Party};
use crate::runtime::text::format_duration;
use wire::message::LockMode;

/// Describes a lock's state: free, held, or closed by a minimum hold time.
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
pub fn end_reason(end: Ended) -> &'static str {
    match end {
        Ended::Released => "released",
        Ended::Lapsed => "lease expired",
        Ended::Orphaned => "session ended",
        Ended::Taken => "revoked",
        Ended::Upgraded => "upgraded, with a new fence",
        Ended::Resumed => "resumed by its owner",
        Ended::HandedOver => "handed over",
        Ended::Granted => "granted",
        Ended::TimedOut => "timed out",
        Ended::GivenUp => "cancelled",
        Ended::LeftLine => "session ended",
        Ended::Deadlocked => "refused to break a deadlock",
        Ended::Refused => "refused",
        Ended::Other => "ended for a reason unknown to this version",
    }
}
