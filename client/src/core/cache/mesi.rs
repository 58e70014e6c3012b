//! The states of an entry in a near cache that writes it. One table maps a state and an event to
//! the next state and an action.
//!
//! A test checks that `docs/guide/near-cache.md` shows the same table. MESI's Invalid and Shared
//! are one state here, [`State::Unowned`]: a write behaves the same in both, and the shard
//! invalidates the writer's cached entry like any other.
//! [`CachedEntries`](crate::core::CachedEntries) distinguishes the two.

use wire::message::Back;
use wire::mutant::{self, Mutant};

/// What a line is to an agent.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum State {
    /// Invalid or Shared.
    Unowned,
    /// Its first write is on its way.
    Claimed,
    /// It is owned, and the shard has its value.
    Exclusive,
    /// It is owned, and only the agent has its value.
    Modified,
    /// Exclusive, once the write-back is answered that is on its way.
    Renewing,
    /// Modified again since that was sent.
    RenewingModified,
    /// It was Exclusive, and is being given up.
    Leaving,
    /// It was Modified, and is being written back and given up.
    LeavingModified,
}

/// What happens to it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Event {
    /// The agent's user writes it.
    Write,
    /// It is time to renew the lease.
    Due,
    /// Somebody else wants it, or its room is needed, or all is flushed.
    Wanted,
    /// The shard says that it is owned.
    Owned,
    /// The shard did as it was asked, and it is not owned.
    Released,
    /// The shard refused, or nobody waits for its answer any more.
    Refused,
    /// No answer came.
    Unanswered,
}

/// What the agent does then.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Action {
    /// Nothing.
    Nothing,
    /// It keeps the value in its memory.
    Keep,
    /// It sends [`CacheOwn`](wire::message::CacheOwn).
    Claim,
    /// It sends [`CacheWriteBack`](wire::message::CacheWriteBack).
    Send(Back),
    /// It tells its user that writes may be lost.
    Mourn,
}

/// Every transition. A write that has no row goes through to the shard like anybody's; another event that has none changes nothing.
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
        (Exclusive,        Due,        Leaving,          Send(Back::Unchanged)),
        (Exclusive,        Wanted,     Leaving,          Send(Back::Unchanged)),
        (Modified,         Write,      Modified,         Keep),
        (Modified,         Due,        Renewing,         Send(Back::Kept)),
        (Modified,         Wanted,     LeavingModified,  Send(Back::Written)),
        (Renewing,         Write,      RenewingModified, Keep),
        (Renewing,         Owned,      Exclusive,        Nothing),
        (Renewing,         Refused,    Unowned,          Mourn),
        (Renewing,         Unanswered, LeavingModified,  Send(Back::Written)),
        (RenewingModified, Write,      RenewingModified, Keep),
        (RenewingModified, Owned,      Modified,         Nothing),
        (RenewingModified, Refused,    Unowned,          Mourn),
        (RenewingModified, Unanswered, LeavingModified,  Send(Back::Written)),
        (Leaving,          Released,   Unowned,          Nothing),
        (Leaving,          Refused,    Unowned,          Mourn),
        (Leaving,          Unanswered, Leaving,          Send(Back::Unchanged)),
        (LeavingModified,  Released,   Unowned,          Nothing),
        (LeavingModified,  Refused,    Unowned,          Mourn),
        (LeavingModified,  Unanswered, LeavingModified,  Send(Back::Written)),
    ]
};

impl State {
    /// What follows from an event, if something does.
    pub fn on(self, event: Event) -> Option<(State, Action)> {
        let row = TRANSITIONS.iter().find(|row| (row.0, row.1) == (self, event))?;
        Some((remembered(row.2), row.3))
    }

    /// Whether the line is read and written in the agent's memory, as long as the lease lasts.
    pub fn is_usable(self) -> bool {
        matches!(
            self,
            State::Exclusive | State::Modified | State::Renewing | State::RenewingModified
        )
    }
}

/// A write-back does not stand for what was written after it.
fn remembered(next: State) -> State {
    let forgets =
        next == State::RenewingModified && mutant::on(Mutant::WriteBesideRenewalForgotten);
    if forgets { State::Renewing } else { next }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::format;
    use alloc::string::String;

    #[test]
    fn the_table_of_transitions_stands_in_the_document() {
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
