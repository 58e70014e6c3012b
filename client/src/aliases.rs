//! Compatibility with released versions: their module paths, root names and method names, as hidden
//! aliases. New code does not use them.
//!
//! An alias of a type in a module that still exists is declared in that module, after its other
//! re-exports. The core's method aliases are in `core/aliases.rs`, which also builds without `std`.

use crate::core::{Numbering, SessionId};
use crate::locks::{
    self, Cycle, Explanation, Graph, History, Hop, Locks, Party, PartyId, Revocation,
};
use crate::proxy::{Gateway, ProxiedSession};
#[cfg(feature = "survey")]
use crate::survey::{Group, MemberKind, State, View};
use crate::topic::{AckKind, Consumer, MessageId, Received, Tail, Topic, Transition};
use crate::{Contention, Entry, Error, Lock, LockGuard, NearCache, Operation, Pending};
use std::collections::BTreeMap;

#[doc(hidden)]
pub use crate::{Contention as Awaited, Entry as Line, Operation as Several};

#[doc(hidden)]
pub mod guest {
    pub use crate::proxy::{Gateway, ProxiedSession as Guest};
}

#[doc(hidden)]
pub mod lines {
    pub use crate::cache::{Change, ChangeKind as Became, List, Listed, Page, Position, Watch};
}

#[doc(hidden)]
pub mod shelf {
    pub use crate::cache::EntryTable as Shelf;
}

#[doc(hidden)]
pub mod words {
    pub use crate::text::{
        end_reason as ended, format_duration as span, format_ranges as ranges, kebab_case as word,
        lock_state as state, parse_duration as duration, party_id as who, party_mode as how,
    };
}

#[doc(hidden)]
impl Lock {
    pub fn counted(self, weight: u32, permits: u32) -> Lock {
        self.permits(weight, permits)
    }

    pub fn behind_at_most(self, others: u32) -> Lock {
        self.max_waiters_ahead(others)
    }
}

#[doc(hidden)]
impl LockGuard {
    pub fn awaited(&self) -> Pending<Contention> {
        self.until_contended()
    }

    pub fn leave(self) {
        self.detach();
    }
}

#[doc(hidden)]
impl Locks {
    pub fn take(
        &self,
        name: impl AsRef<[u8]>,
        fence: Option<u64>,
        reason: impl AsRef<str>,
    ) -> Pending<u64> {
        self.revoke(name, fence, reason)
    }

    pub fn taken(&self) -> Vec<Pending<Vec<Revocation>>> {
        self.revocations()
    }

    pub fn journal(&self, name: impl AsRef<[u8]>) -> Pending<History> {
        self.history(name)
    }

    pub fn why(&self, name: impl AsRef<[u8]>) -> Operation<Explanation> {
        self.explain(name)
    }
}

#[doc(hidden)]
impl locks::List {
    pub fn awaited(self) -> Self {
        self.contended()
    }
}

#[doc(hidden)]
impl Party {
    pub fn who(&self) -> PartyId {
        self.id()
    }
}

#[doc(hidden)]
impl Explanation {
    pub fn circles(&self) -> impl Iterator<Item = &Cycle> {
        self.cycles()
    }
}

#[doc(hidden)]
impl Cycle {
    pub fn meaning(&self) -> &'static str {
        self.description()
    }
}

#[doc(hidden)]
impl Hop {
    pub fn is_one(&self) -> bool {
        self.is_same_transaction()
    }

    pub fn is_for_any(&self) -> bool {
        self.is_for_permits()
    }
}

#[doc(hidden)]
impl Graph {
    pub fn is_caught(&self, waits: &Party, holds: &Party) -> bool {
        self.is_in_cycle(waits, holds)
    }

    pub fn places(&self) -> BTreeMap<PartyId, (usize, usize)> {
        self.layout()
    }
}

#[doc(hidden)]
impl Gateway {
    pub fn guest(&self, id: SessionId, numbering: Numbering) -> ProxiedSession {
        self.session(id, numbering)
    }
}

#[doc(hidden)]
impl NearCache {
    pub fn agent(&self) -> u64 {
        self.id()
    }

    #[inline]
    pub fn copy(&self, key: impl AsRef<[u8]>) -> Option<Entry> {
        self.get_cached(key)
    }
}

#[doc(hidden)]
impl Received {
    pub fn settle(&self, verdict: AckKind) -> Pending<()> {
        self.ack_with(verdict)
    }

    pub fn settle_all(
        messages: &[Received],
        verdict: AckKind,
    ) -> Operation<Vec<Result<(), Error>>> {
        Self::ack_all_with(messages, verdict)
    }
}

#[doc(hidden)]
impl Topic {
    pub fn settle(&self, id: MessageId, delivery: u32, verdict: AckKind) -> Pending<()> {
        self.ack_with(id, delivery, verdict)
    }

    #[must_use]
    pub fn as_it_is(self) -> Topic {
        self.without_creating()
    }
}

#[doc(hidden)]
impl Consumer {
    pub fn take_trouble(&mut self) -> Option<Error> {
        self.take_error()
    }
}

#[doc(hidden)]
impl Tail {
    pub fn look(&mut self) -> Operation<Vec<(MessageId, Transition)>> {
        self.read()
    }
}

#[cfg(feature = "survey")]
#[doc(hidden)]
impl View {
    pub fn those(&self, state: State) -> Vec<u32> {
        self.groups_in_state(state)
    }

    pub fn frozen(&self) -> Option<String> {
        self.membership_blocker()
    }

    pub fn behind(&self) -> Vec<u32> {
        self.lagging_leaders()
    }
}

#[cfg(feature = "survey")]
#[doc(hidden)]
impl Group {
    pub fn those(&self, vote: MemberKind) -> Vec<u32> {
        self.member_ids(vote)
    }
}
