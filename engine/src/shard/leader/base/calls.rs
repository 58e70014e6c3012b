//! The callers that wait for the log or the state machine: those whose proposal is not applied yet, and those whose
//! acquire or pop is applied and waits in the state machine.

use crate::ids::Index;
use crate::secret::Secret;
use crate::shard::clients::caller::{CallId, Caller};
use alloc::collections::VecDeque;
use hashbrown::HashTable;
use wire::bytes::put_u64_at;

struct Proposed {
    index: Index,
    caller: Caller,
    call: CallId,
}

struct Waiting {
    call: CallId,
    caller: Caller,
}

/// All callers of one group.
pub struct Calls {
    /// In the order of their indexes.
    proposed: VecDeque<Proposed>,
    /// Each call once: the same call sent again re-attaches here.
    waiting: HashTable<Waiting>,
    /// Clients choose their sessions' ids.
    secret: Secret,
}

fn hash(secret: &Secret, call: &CallId) -> u64 {
    let mut name = [0; 24];
    name[..16].copy_from_slice(&call.session.0);
    put_u64_at(&mut name, 16, call.sequence);
    secret.hash(&name)
}

impl Calls {
    /// Nobody waits.
    pub fn new(secret: Secret) -> Calls {
        Calls { proposed: VecDeque::new(), waiting: HashTable::new(), secret }
    }

    /// A caller's request was proposed at `index`.
    #[inline]
    pub fn propose(&mut self, index: Index, caller: Caller, call: CallId) {
        assert!(index > Index::ZERO, "an entry has an index");
        if let Some(last) = self.proposed.back() {
            assert!(last.index < index, "proposals come in the order of the log");
        }
        self.proposed.push_back(Proposed { index, caller, call });
    }

    /// The entry at `index` was applied: who asked for it, if anybody here did.
    pub fn take(&mut self, index: Index) -> Option<(Caller, CallId)> {
        let first = self.proposed.front()?;
        assert!(first.index >= index, "an entry was applied and its caller not answered");
        if first.index > index {
            return None;
        }
        self.proposed.pop_front().map(|p| (p.caller, p.call))
    }

    /// The call waits in the machine; whoever waited under its name before is replaced, and said.
    pub fn wait(&mut self, call: CallId, caller: Caller) -> Option<Caller> {
        let (secret, key) = (self.secret, hash(&self.secret, &call));
        let found = self.waiting.find_mut(key, |w| w.call == call);
        if let Some(waiting) = found {
            return Some(core::mem::replace(&mut waiting.caller, caller));
        }
        self.waiting.insert_unique(key, Waiting { call, caller }, |w| hash(&secret, &w.call));
        None
    }

    /// The call waits no longer: who is to be told.
    pub fn wake(&mut self, call: CallId) -> Option<Caller> {
        let found = self.waiting.find_entry(hash(&self.secret, &call), |w| w.call == call).ok()?;
        Some(found.remove().0.caller)
    }

    /// All callers, proposed or waiting.
    pub fn into_callers(self) -> impl Iterator<Item = Caller> {
        let waiting = self.waiting.into_iter().map(|it| it.caller);
        self.proposed.into_iter().map(|it| it.caller).chain(waiting)
    }
}
