//! Compatibility with feature levels below
//! [`Level::BOUNDED_WORK`](crate::level::Level::BOUNDED_WORK), at which a session's row is removed
//! when the session ends. Only the ids of the last [`SESSIONS_ENDED_MAX`] ended sessions are
//! remembered.

use super::rows::{Session, SessionState, retention_deadline};
use super::{Owned, SessionRegistry, Timer};
use crate::ids::SessionId;
use crate::limits::SESSIONS_ENDED_MAX;
use crate::machine::codec::{Corrupt, RowReader};
use alloc::collections::{BTreeSet, VecDeque};
use alloc::vec::Vec;
use wire::bytes::Put;

/// The ids of the most recently ended sessions.
#[derive(Default)]
pub(super) struct EndedIds {
    /// The ids in the order in which their sessions ended.
    order: VecDeque<SessionId>,
    set: BTreeSet<SessionId>,
}

impl EndedIds {
    pub(super) fn contains(&self, id: SessionId) -> bool {
        self.set.contains(&id)
    }

    fn remember(&mut self, id: SessionId) {
        let is_new = self.set.insert(id);
        if !is_new {
            return;
        }

        if self.order.len() == SESSIONS_ENDED_MAX {
            let forgotten = self.order.pop_front().expect("the limit is above zero");
            self.set.remove(&forgotten);
        }

        self.order.push_back(id);
        assert!(self.order.len() == self.set.len(), "an id is remembered once");
    }
}

impl SessionRegistry {
    /// Returns every object that a session owns, ordered by fence, ticket or message id.
    #[cold]
    pub(in crate::machine) fn all_owned(&self, session: u32) -> Vec<(u64, Owned)> {
        self.sessions.table[session].owned.all()
    }

    /// Removes an ended session, and adds its id to the list of ended sessions. The session must no
    /// longer own anything.
    #[cold]
    pub(in crate::machine) fn remove_session(&mut self, slot: u32) {
        assert!(!self.rules().bounded_work, "at newer levels an ended session keeps its row");

        let session = self.sessions.table.remove(slot);
        assert!(session.owned.is_empty(), "an ended session has nothing");
        assert!(session.waits == 0, "an ended session waits for nothing");

        self.timers.disarm_session(session.deadline, session.number);
        self.sessions.ended.remember(session.id);
    }

    /// Converts the remembered ids of ended sessions into rows that expire after a time. Called
    /// when the shard reaches feature level `BOUNDED_WORK`.
    #[cold]
    pub(super) fn remember_by_time(&mut self) {
        for id in core::mem::take(&mut self.sessions.ended).order {
            let number = self.issue_number();
            let deadline = retention_deadline(self.clock);
            let ended = SessionState::Ended;
            let row = Session { state: ended, ..Session::new(id, number, 0, deadline) };

            let slot = self.sessions.table.insert(row);
            self.sessions.ended_count += 1;
            self.timers.arm(deadline, number, Timer::SessionForget(slot));
        }
    }

    /// Appends the ids of ended sessions to a snapshot's header. Snapshot formats after version 3
    /// have no such ids.
    #[cold]
    pub(in crate::machine) fn put_ended(&self, out: &mut Vec<u8>) {
        for id in &self.sessions.ended.order {
            out.put(&id.0);
        }
    }

    /// Reads the id of one ended session from a snapshot's header.
    #[cold]
    pub(in crate::machine) fn read_ended(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        self.sessions.ended.remember(from.session()?);
        Ok(())
    }
}
