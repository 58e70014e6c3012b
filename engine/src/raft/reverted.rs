//! A follower that has less than it acknowledged, for example because its virtual machine was
//! reverted.
//!
//! One rejection below the match index proves nothing, because the acknowledgement may have
//! overtaken it. A second one does, if it answers a message that was sent after the first had
//! arrived.
//!
//! The follower may also have forgotten a vote, so the leader treats its replica as lost: it is
//! removed, and returns as a new incarnation. That needs a majority of the other voters. Without
//! one, the leader sends it the missing entries instead, because until then it could help to elect
//! a leader that lacks them.

use super::Raft;
use super::output::{Event, Output};
use super::progress::{Due, Progress};
use super::role::Role;
use crate::ids::{Index, NodeId};

impl Raft {
    /// Handles the proof that a follower's log matches only up to `kept`, which is less than it
    /// acknowledged.
    #[cold]
    pub(super) fn on_reverted(&mut self, node: NodeId, kept: Index, out: &mut Output) {
        let was_known = core::mem::replace(&mut self.progress_of(node).is_reverted, true);
        let is_replaced =
            self.reachable_voters(self.configuration()) >= self.configuration().majority();

        let follower = self.progress_of(node);
        if !was_known || !is_replaced {
            let acknowledged = follower.matched;
            out.events.push(Event::Reverted { node, acknowledged, kept, is_replaced });
        }

        if is_replaced {
            follower.probe(follower.matched.next(), Due::Later);
        } else {
            follower.is_reverted = false;
            follower.matched_at_rejection = Index::ZERO;
            follower.matched = Index::ZERO;
            follower.probe(kept.next(), Due::NowWithEntry);
        }
    }

    fn progress_of(&mut self, node: NodeId) -> &mut Progress {
        let Role::Leader(leader) = &mut self.role else {
            unreachable!("only a leader gets replies")
        };
        let follower = leader.followers.iter_mut().find(|it| it.node == node);
        follower.expect("every other member is followed")
    }
}
