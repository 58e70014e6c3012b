//! The state machine by which a near cache takes ownership of a key, buffers writes to it and
//! writes them back. It is modelled on the MESI protocol of CPU caches. One table maps a state and
//! an event to the next state and an action. A test checks that `docs/guide/near-cache.md` shows
//! the same table.
//!
//! MESI's Invalid (not cached) and Shared (cached read-only) are one state here,
//! [`State::Unowned`]. A write behaves the same in both, because the shard invalidates the writer's
//! read-only entry like that of any other near cache. Only
//! [`CachedEntries`](crate::core::CachedEntries) knows whether a read-only entry exists.

use wire::message::WriteBackAction;

/// The ownership state of a key in a near cache.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum State {
    /// The near cache does not own the key. This covers MESI's Invalid and Shared states.
    Unowned,
    /// The first write, which requests ownership, is in flight.
    Claimed,
    /// The key is owned, and the shard has its current value.
    Exclusive,
    /// The near cache owns the key, and has a value that is not yet written back.
    Modified,
    /// A write-back that renews the lease is in flight. Its success makes the key `Exclusive`.
    Renewing,
    /// Like `Renewing`, but the key was written again after the write-back was sent.
    RenewingModified,
    /// The key was `Exclusive`, and is being released.
    Leaving,
    /// The key was `Modified`, and is being written back and released.
    LeavingModified,
}

/// An input to a key's state machine.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The application writes the key.
    Write,
    /// It is time to renew the lease.
    Due,
    /// The key must be released: another client wants it, memory is short, or a flush has begun.
    Wanted,
    /// The shard granted or renewed ownership.
    Owned,
    /// The shard applied the request, and the near cache does not own the key.
    Released,
    /// The shard refused the request, or the near cache has stopped waiting for a reply.
    Refused,
    /// The shard did not answer the request, so its outcome is unknown.
    Unanswered,
}

/// The action that the near cache takes on a transition.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// No action is needed.
    Nothing,
    /// Buffer the value in memory.
    Keep,
    /// Send [`CacheOwn`](wire::message::CacheOwn).
    Claim,
    /// Send [`CacheWriteBack`](wire::message::CacheWriteBack).
    Send(WriteBackAction),
    /// Report to the application that writes may be lost.
    Mourn,
}

/// The transition table: state, event, next state and action. A write without a matching row is
/// sent to the shard as an ordinary write. Any other event without a row changes nothing.
#[rustfmt::skip]
pub const TRANSITIONS: &[(State, Event, State, Action)] = {
    use {Action::*, Event::*, State::*};
    &[
        (Unowned,          Write,      Claimed,          Claim),
        (Claimed,          Owned,      Exclusive,        Nothing),
        (Claimed,          Released,   Unowned,          Nothing),
        (Claimed,          Refused,    Unowned,          Nothing),
        (Claimed,          Unanswered, Unowned,          Mourn),
        (Exclusive,        Write,      Modified,         Keep),
        (Exclusive,        Due,        Leaving,          Send(WriteBackAction::Unchanged)),
        (Exclusive,        Wanted,     Leaving,          Send(WriteBackAction::Unchanged)),
        (Modified,         Write,      Modified,         Keep),
        (Modified,         Due,        Renewing,         Send(WriteBackAction::Kept)),
        (Modified,         Wanted,     LeavingModified,  Send(WriteBackAction::Written)),
        (Renewing,         Write,      RenewingModified, Keep),
        (Renewing,         Owned,      Exclusive,        Nothing),
        (Renewing,         Refused,    Unowned,          Mourn),
        (Renewing,         Unanswered, LeavingModified,  Send(WriteBackAction::Written)),
        (RenewingModified, Write,      RenewingModified, Keep),
        (RenewingModified, Owned,      Modified,         Nothing),
        (RenewingModified, Refused,    Unowned,          Mourn),
        (RenewingModified, Unanswered, LeavingModified,  Send(WriteBackAction::Written)),
        (Leaving,          Released,   Unowned,          Nothing),
        (Leaving,          Refused,    Unowned,          Mourn),
        (Leaving,          Unanswered, Leaving,          Send(WriteBackAction::Unchanged)),
        (LeavingModified,  Released,   Unowned,          Nothing),
        (LeavingModified,  Refused,    Unowned,          Mourn),
        (LeavingModified,  Unanswered, LeavingModified,  Send(WriteBackAction::Written)),
    ]
};

impl State {
    /// Returns the next state and the action for an event, or `None` if the table has no such row.
    pub fn on(self, event: Event) -> Option<(State, Action)> {
        let &(_, _, next, action) =
            TRANSITIONS.iter().find(|&&(from, input, ..)| from == self && input == event)?;
        Some((next, action))
    }

    /// Returns whether the key may be read and written in local memory while its lease lasts.
    pub fn is_usable(self) -> bool {
        matches!(
            self,
            State::Exclusive | State::Modified | State::Renewing | State::RenewingModified
        )
    }

    /// Returns whether the near cache has writes that the shard has not confirmed.
    pub fn is_modified(self) -> bool {
        matches!(
            self,
            State::Modified | State::Renewing | State::RenewingModified | State::LeavingModified
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;

    #[test]
    fn the_guide_shows_the_transition_table() {
        let row = |(from, event, to, action): &(State, Event, State, Action)| {
            let does = match action {
                Action::Nothing => String::new(),
                Action::Keep => "keeps the value".into(),
                Action::Claim => "sends `CacheOwn`".into(),
                Action::Send(back) => format!("sends `CacheWriteBack`: {back:?}"),
                Action::Mourn => "tells of the loss".into(),
            };
            let is_entry = matches!(action, Action::Claim | Action::Send(_));
            format!(
                "| {from:?} | {event:?} | {to:?} | {does} | {} |\n",
                if is_entry { "yes" } else { "" }
            )
        };
        let table: String = TRANSITIONS.iter().map(row).collect();
        assert!(
            include_str!("../../../../docs/guide/near-cache.md").contains(&format!("{table}\n")),
            "{table}"
        );
    }
}
