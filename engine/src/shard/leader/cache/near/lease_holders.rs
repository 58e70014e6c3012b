//! The lease holders: the near caches that may have cached entries, as the log lists them. The code calls that list the
//! *roll*.
//!
//! A new leader waits for the lease holders of its predecessors, in a *roll call*. Each near cache learns of the new
//! leader, drops all of its entries of the shard, and announces that it has done so. Writes resume after the last
//! announcement, so only a near cache that has failed delays them for a whole lease.
//!
//! An empty list means that any client may hold a lease: there are too many to list, or the feature level is too low.
//! The new leader then waits until all leases have expired. The list that names only [`NOBODY`] means that no client
//! holds a lease, so the new leader does not wait. A leader of an older release takes that id for a near cache that has
//! failed, which is safe.
//!
//! # Invariants
//!
//! - A near cache with a lease is on the applied list and on the proposed list. It is therefore on the last list of any
//!   log with which a replica can be elected.
//! - A near cache that has not announced itself yet stays on the list, because the leader may change again before its
//!   lease expires.

use super::Directory;
use crate::ids::{Index, SessionId};
use crate::limits::ROLL_AGENTS_MAX;
use crate::mutant::{self, Mutant};
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::cache::EPOCH_CLOSED;

/// An agent, as an entry names it.
type AgentId = [u8; 16];

/// The only member of the list when there is no lease holder. A near cache with this id gets no lease.
pub(super) const NOBODY: AgentId = *b"no lease holders";

/// The leader's view of the logged list of lease holders, and its wait for those of earlier leaders.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LeaseHolders {
    /// The last list in the log, sorted.
    newest: Vec<AgentId>,
    /// True if near caches came or went since that list was compared with the directory.
    is_changed: bool,
    call: Option<RollCall>,
}

/// A new leader's wait for the lease holders of earlier leaders.
#[cfg_attr(test, derive(Clone, Hash))]
struct RollCall {
    began: Time,
    /// The last index of its log when it was elected.
    inherited: Index,
    /// The lease holders that have not announced themselves. `None` if they are unknown.
    missed: Option<BTreeSet<AgentId>>,
    /// The lease holders that have not been told of the new leader yet.
    untold: BTreeSet<AgentId>,
}

impl LeaseHolders {
    /// The last list in the log.
    pub fn newest(&self) -> &[AgentId] {
        &self.newest
    }

    /// True if the logged list may name a near cache that has left.
    #[inline]
    pub fn is_outdated(&self) -> bool {
        self.is_changed && !self.newest.is_empty()
    }

    /// Notes that a near cache came or went.
    pub fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// Notes that an entry with this list was proposed.
    pub fn on_proposed(&mut self, agents: Vec<AgentId>) {
        assert!(agents.is_sorted(), "they are searched by halves");
        assert!(agents.len() <= ROLL_AGENTS_MAX, "an entry is bounded");
        self.newest = agents;
    }

    /// True if every later leader would wait for this near cache. `applied` is the applied list.
    pub fn backs(&self, applied: &[AgentId], agent: SessionId) -> bool {
        let names = |roll: &[AgentId]| roll.is_empty() || roll.binary_search(&agent.0).is_ok();
        (agent.0 != NOBODY && names(applied) && names(&self.newest))
            || mutant::on(Mutant::AgentOffTheRoll)
    }

    /// True, once, if the leader waits for this near cache, which must then be told of the new leader.
    pub fn calls(&mut self, agent: SessionId) -> bool {
        self.call.as_mut().is_some_and(|call| call.untold.remove(&agent.0))
    }

    /// During the roll call: the last index that an earlier leader may have written.
    pub fn inherited(&self) -> Option<Index> {
        Some(self.call.as_ref()?.inherited)
    }

    /// Ends the roll call, and returns its duration.
    pub fn end_call(&mut self, now: Time) -> Duration {
        self.note_change();
        self.call.take().map_or(Duration::ZERO, |call| now.since(call.began))
    }
}

impl Directory {
    /// A leader begins whose log ends at `inherited`, and names these last.
    pub(super) fn begin_roll(&mut self, began: Time, inherited: Index, agents: &[AgentId]) {
        assert!(self.agents.is_empty(), "nobody follows it yet");
        if agents == [NOBODY] {
            self.closed_until = None;
        }
        let untold: BTreeSet<AgentId> = agents.iter().copied().collect();
        let missed = (!agents.is_empty()).then(|| untold.clone());
        let call = self.closed_until.map(|_| RollCall { began, inherited, missed, untold });
        self.roll = LeaseHolders { newest: agents.to_vec(), is_changed: true, call };
    }

    /// An agent has dropped all that earlier leaders gave it.
    pub(super) fn on_announced(&mut self, now: Time, agent: SessionId) {
        let Some(RollCall { missed: Some(missed), .. }) = &mut self.roll.call else { return };
        assert!(self.closed_until.is_some(), "no line is written while the roll is called");
        missed.remove(&agent.0);
        if is_complete(missed) {
            self.closed_until = Some(now);
        }
    }

    /// The near caches that may hold a lease of this leader.
    pub(super) fn holders(&self) -> impl Iterator<Item = AgentId> {
        self.agents.iter().filter(|(_, agent)| agent.epoch != EPOCH_CLOSED).map(|(id, _)| id.0)
    }

    /// True if there is a list to log or to update.
    pub(super) fn has_roll(&self) -> bool {
        !self.roll.newest.is_empty() || self.holders().next().is_some()
    }

    /// Who is to be named, unless the log does so.
    pub(super) fn next_roll(&mut self) -> Option<Vec<AgentId>> {
        if !self.roll.is_changed {
            return None;
        }
        let mut agents: BTreeSet<AgentId> = BTreeSet::new();
        // One more than there is room for tells that they are too many.
        agents.extend(self.holders().take(ROLL_AGENTS_MAX + 1));
        let are_known = match &self.roll.call {
            Some(_) if agents.is_empty() && forgets_missing_holders() => true,
            Some(RollCall { missed, .. }) => {
                agents.extend(missed.iter().flatten());
                missed.is_some()
            }
            None => true,
        };
        if !are_known || agents.len() > ROLL_AGENTS_MAX {
            agents.clear();
        } else if agents.is_empty() {
            agents.insert(NOBODY);
        }
        self.roll.is_changed = !agents.iter().eq(&self.roll.newest);
        self.roll.is_changed.then(|| agents.into_iter().collect())
    }
}

/// A lease holder that has not announced itself stays on the list, even if no other one is on it.
fn forgets_missing_holders() -> bool {
    mutant::on(Mutant::NobodyListedEarly)
}

/// All are waited for.
fn is_complete(missed: &BTreeSet<AgentId>) -> bool {
    missed.is_empty() || mutant::on(Mutant::RollCallCutShort)
}
