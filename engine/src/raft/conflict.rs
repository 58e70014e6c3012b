//! A leader whose log contradicts this replica's committed entries.
//!
//! Raft rules that out, unless a majority has lost what it stored, or copies of the nodes run
//! beside them. Both histories may then have acknowledged writes, so only an operator can choose
//! between them. Until then the replica keeps its own:
//!
//! - It ignores that leader, and takes no snapshot from any other.
//! - The conflict ends once another leader is found to have its committed entries, or once it
//!   commits an entry itself.
//!
//! Reverted nodes can repeat a term, so equal terms do not prove that two entries are equal. After
//! a rejection, and when a link to a silent follower comes up, the leader therefore sends the last
//! entry that seems to match once more, and the replica compares it with its own.
//!
//! A snapshot shows only its last term. So a conflict goes unnoticed if the leader's log in memory
//! begins after this replica's commit index. With equal terms, it also does if the repeated entry
//! is lost or no longer in memory, or if a leader's first append begins exactly at the end of this
//! log. The next state check then finds that the replica has diverged, and its files are set aside.

use super::Raft;
use super::output::{Event, Output};
use crate::entry;
use crate::ids::{Index, NodeId, Term};
use wire::peer;

/// The result of checking a leader's message for a conflict.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Screening {
    /// The replica handles the message as usual.
    Pass,
    /// The replica drops the message without a reply.
    Ignore,
}

impl Raft {
    /// The leader that was last found to lack committed entries of this replica, until the conflict
    /// has ended.
    pub fn conflict(&self) -> Option<NodeId> {
        self.conflict
    }

    /// Restores the conflict that an earlier run has found.
    pub fn restore_conflict(&mut self, leader: NodeId) {
        self.conflict = Some(leader);
    }

    /// Checks an append for a *conflict*: a leader that lacks committed entries of this replica.
    /// Such a leader is ignored. Also records the beginning or the end of a conflict.
    #[cold]
    pub(super) fn screen_append(
        &mut self,
        from: NodeId,
        m: &peer::Append<'_>,
        out: &mut Output,
    ) -> Screening {
        let prev = Index(m.prev_index);
        let prev_term = Term(m.prev_term);
        if self.contradicts(prev, prev_term) || self.contradicts_entries(m.entries) {
            self.begin_conflict(from, out);
            return Screening::Ignore;
        }

        // A conflict shows only in some of a leader's messages, so ignore its other ones too.
        let is_known_to_conflict = self.conflict == Some(from);
        if is_known_to_conflict {
            return Screening::Ignore;
        }

        // A leader whose log matches this one up to the commit index has all committed entries.
        // That ends any conflict with an earlier leader.
        let last_in_message = Index(m.prev_index + u64::from(m.count));
        if last_in_message >= self.commit && self.matches_at(prev, prev_term) {
            self.end_conflict(out);
        }
        Screening::Pass
    }

    /// Checks whether a snapshot may replace committed entries with others, and must therefore be
    /// ignored. Also records the beginning of a conflict.
    pub(super) fn screen_snapshot(
        &mut self,
        from: NodeId,
        m: &peer::Snapshot<'_>,
        out: &mut Output,
    ) -> Screening {
        if self.contradicts(Index(m.index), Term(m.index_term)) {
            self.begin_conflict(from, out);
            return Screening::Ignore;
        }
        if self.conflict.is_some() { Screening::Ignore } else { Screening::Pass }
    }

    /// True if a log whose entry at `index` has this term must lack one of this replica's committed
    /// entries.
    fn contradicts(&self, index: Index, term: Term) -> bool {
        // Terms never decrease along a log, so the nearest known term is a bound.
        let nearest = index.clamp(self.log.first_index().prev(), self.commit);
        let own = self.log.term_at(nearest).expect("the index is in memory");
        (index <= nearest && term > own) || (index >= nearest && term < own)
    }

    /// True if one of the verified entries in `run` contradicts a committed entry, or differs from
    /// an entry of its term.
    fn contradicts_entries(&self, mut run: &[u8]) -> bool {
        while let Ok(theirs) = entry::read_unchecked(run)
            && theirs.header.index <= self.log.last_index()
        {
            let index = theirs.header.index;
            let term = theirs.header.term;
            let same_term = self.log.entry(index).filter(|own| own.header.term == term);
            let differs = same_term.is_some_and(|it| it.bytes != theirs.bytes);
            if self.contradicts(index, term) || differs {
                return true;
            }

            run = &run[theirs.bytes.len()..];
        }
        false
    }

    fn begin_conflict(&mut self, leader: NodeId, out: &mut Output) {
        // While another leader is active, the sender is more likely a copy of a member, and the
        // group is intact.
        if self.is_sticky() && self.leader().is_some_and(|active| active != leader) {
            self.report_second_leader(leader, out);
            return;
        }

        let previous = self.conflict.replace(leader);
        if previous != Some(leader) {
            out.events.push(Event::Conflict { leader: Some(leader) });
        }
    }

    #[cold]
    pub(super) fn end_conflict(&mut self, out: &mut Output) {
        if self.conflict.is_some() {
            self.conflict = None;
            out.events.push(Event::Conflict { leader: None });
        }
    }

    /// Reports a node that claims to lead beside this replica's leader, once in each term.
    #[cold]
    pub(super) fn report_second_leader(&mut self, node: NodeId, out: &mut Output) {
        if self.second_leader_term != self.term {
            self.second_leader_term = self.term;
            out.events.push(Event::SecondLeader { node, term: self.term });
        }
    }
}
