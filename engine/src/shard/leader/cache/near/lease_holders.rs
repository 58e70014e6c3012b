//! The roll: the agents that may have copies, as the log names them.
//!
//! A new leader *calls* the roll. Each agent hears that another one leads, drops all its copies of the shard, and announces that. Lines
//! are written again when the last one did. Only the dead are waited for as long as a lease lasts.
//!
//! An empty roll stands for anybody: there are too many to name, or the level is too low. Then all leases are waited out.
//!
//! # Invariants
//!
//! - Whoever has a lease stands on the roll that is applied, and on the one that is proposed. So it does on the last one of any log
//!   from which somebody may be elected.
//! - Whoever is still missed stays on the roll: the leader may change once more before its lease is over.

use super::Directory;
use crate::ids::{Index, SessionId};
use crate::limits::ROLL_AGENTS_MAX;
use crate::mutant::{self, Mutant};
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

/// An agent, as an entry names it.
type AgentId = [u8; 16];

/// What a leader knows of the roll.
#[derive(Default)]
#[cfg_attr(test, derive(Clone, Hash))]
pub(super) struct LeaseHolders {
    /// The last one of its log, in order.
    newest: Vec<AgentId>,
    /// Agents came or went since that was compared with them.
    is_changed: bool,
    call: Option<RollCall>,
}

/// Whom a new leader waits for.
#[cfg_attr(test, derive(Clone, Hash))]
struct RollCall {
    began: Time,
    /// The last entry of its log then.
    inherited: Index,
    /// Who has not announced itself; none = anybody.
    missed: Option<BTreeSet<AgentId>>,
    /// Those of them who were not told yet that another one leads.
    untold: BTreeSet<AgentId>,
}

impl LeaseHolders {
    /// The last one of the log.
    pub fn newest(&self) -> &[AgentId] {
        &self.newest
    }

    /// An agent came or went.
    pub fn note_change(&mut self) {
        self.is_changed = true;
    }

    /// An entry names these.
    pub fn on_proposed(&mut self, agents: Vec<AgentId>) {
        assert!(agents.is_sorted(), "they are searched by halves");
        assert!(agents.len() <= ROLL_AGENTS_MAX, "an entry is bounded");
        self.newest = agents;
    }

    /// Whether whoever leads next would wait for an agent.
    pub fn backs(&self, applied: &[AgentId], agent: SessionId) -> bool {
        let names = |roll: &[AgentId]| roll.is_empty() || roll.binary_search(&agent.0).is_ok();
        (names(applied) && names(&self.newest)) || mutant::on(Mutant::AgentOffTheRoll)
    }

    /// Whether an agent is waited for, and is told so now for the first time.
    pub fn calls(&mut self, agent: SessionId) -> bool {
        self.call.as_mut().is_some_and(|call| call.untold.remove(&agent.0))
    }

    /// While the roll is called: the last entry that an earlier leader may have made.
    pub fn inherited(&self) -> Option<Index> {
        Some(self.call.as_ref()?.inherited)
    }

    /// Nobody is waited for any more. Says how long that took.
    pub fn end_call(&mut self, now: Time) -> Duration {
        self.note_change();
        self.call.take().map_or(Duration::ZERO, |call| now.since(call.began))
    }
}

impl Directory {
    /// A leader begins whose log ends at `inherited`, and names these last.
    pub(super) fn begin_roll(&mut self, began: Time, inherited: Index, agents: &[AgentId]) {
        assert!(self.agents.is_empty(), "nobody follows it yet");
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

    /// Who is to be named, unless the log does so.
    pub(super) fn next_roll(&mut self) -> Option<Vec<AgentId>> {
        if !self.roll.is_changed {
            return None;
        }
        let mut agents: BTreeSet<AgentId> = BTreeSet::new();
        // One more than there is room for tells that they are too many.
        agents.extend(self.agents.keys().take(ROLL_AGENTS_MAX + 1).map(|agent| agent.0));
        match &self.roll.call {
            Some(RollCall { missed: Some(missed), .. }) => agents.extend(missed),
            Some(RollCall { missed: None, .. }) => agents.clear(),
            None => {}
        }
        if agents.len() > ROLL_AGENTS_MAX {
            agents.clear();
        }
        self.roll.is_changed = !agents.iter().eq(&self.roll.newest);
        self.roll.is_changed.then(|| agents.into_iter().collect())
    }
}

/// All are waited for.
fn is_complete(missed: &BTreeSet<AgentId>) -> bool {
    missed.is_empty() || mutant::on(Mutant::RollCallCutShort)
}
