//! Tracks the client calls that the leader has proposed but not answered. A call waits either for
//! its log entry to be applied, or, after that, for the lock or queue message that it asked for.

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

/// The callers that are waiting for a reply from one shard's leader.
pub struct Calls {
    /// The proposed calls, in log order.
    proposed: VecDeque<Proposed>,
    /// The calls that wait in the state machine. When a call is retried, the new caller replaces
    /// the stored one.
    waiting: HashTable<Waiting>,
    /// The hash key, which is secret because clients choose session ids.
    secret: Secret,
}

fn hash(secret: &Secret, call: &CallId) -> u64 {
    let mut name = [0; 24];
    name[..16].copy_from_slice(&call.session.0);
    put_u64_at(&mut name, 16, call.sequence);
    secret.hash(&name)
}

impl Calls {
    pub fn new(secret: Secret) -> Calls {
        Calls { proposed: VecDeque::new(), waiting: HashTable::new(), secret }
    }

    /// Records that a caller's request was proposed at `index`.
    #[inline]
    pub fn propose(&mut self, index: Index, caller: Caller, call: CallId) {
        assert!(index > Index::ZERO, "an entry has an index");
        if let Some(last) = self.proposed.back() {
            assert!(last.index <= index, "proposals come in the order of the log");
        }
        self.proposed.push_back(Proposed { index, caller, call });
    }

    /// Removes and returns the next caller that awaits the log entry at `index`. Returns `None` if
    /// this leader did not propose that entry for a client.
    #[inline]
    pub fn take(&mut self, index: Index) -> Option<(Caller, CallId)> {
        let first = self.proposed.front()?;
        assert!(first.index >= index, "an entry was applied and its caller not answered");
        if first.index > index {
            return None;
        }
        self.proposed.pop_front().map(|p| (p.caller, p.call))
    }

    /// Records that a call waits in the state machine. Returns the replaced caller if this is a
    /// retry.
    pub fn wait(&mut self, call: CallId, caller: Caller) -> Option<Caller> {
        let secret = self.secret;
        let key = hash(&self.secret, &call);
        let found = self.waiting.find_mut(key, |w| w.call == call);
        if let Some(waiting) = found {
            return Some(core::mem::replace(&mut waiting.caller, caller));
        }

        self.waiting.insert_unique(key, Waiting { call, caller }, |w| hash(&secret, &w.call));
        None
    }

    /// Removes a call that has finished waiting, and returns its caller.
    pub fn wake(&mut self, call: CallId) -> Option<Caller> {
        let found = self.waiting.find_entry(hash(&self.secret, &call), |w| w.call == call).ok()?;
        let (waiting, _) = found.remove();
        Some(waiting.caller)
    }

    /// Returns the callers of all calls, both those that are proposed and those that wait in the
    /// state machine.
    pub fn into_callers(self) -> impl Iterator<Item = Caller> {
        let waiting = self.waiting.into_iter().map(|it| it.caller);
        self.proposed.into_iter().map(|it| it.caller).chain(waiting)
    }
}
