//! Finds the shards of a cluster that was split, and the states from which each can be recovered.
//!
//! The survivors may have seen different numbers of splits, and a node may have a parent's cut but not yet the child's. So a shard's
//! candidates are its own states, and those of its ancestors that still have its names. A restore drops the other names.

use super::{RecoverError, Survivor};
use engine::engine::machine_config;
use engine::ids::{GroupId, Index, Term};
use engine::machine::{Corrupt, Machine, MachineConfig};
use engine::restore::Restoration;
use engine::shard::salvage::Salvaged;
use node::host::environment::random_secret;
use std::borrow::Cow;
use std::io;

/// One survivor's state of one group.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    /// The position among the other survivors; `None` = this node.
    pub(super) other: Option<usize>,
    pub(super) group: GroupId,
    /// The term and the index of its last entry.
    pub(super) last: (Term, Index),
}

/// A candidate with its snapshot.
type Loaded<'a> = (Candidate, Cow<'a, [u8]>);

impl Survivor {
    /// The configuration of the cluster's state machines.
    pub(super) fn machine(&self) -> MachineConfig {
        machine_config(self.manifest.cluster, self.manifest.cache_bytes_max, random_secret())
    }

    /// This node's state of each group of the layout.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Salvaged> {
        self.groups.range(..=GroupId(self.layout.count())).map(|(_, kept)| kept)
    }

    /// Raises the layout to the latest cut in any state, and adds the groups that this node lacks then.
    pub(super) fn follow_splits(&mut self) -> Result<(), RecoverError> {
        let mut layout = self.layout;
        let last = self.groups.keys().last().map_or(0, |group| group.0).max(layout.count());
        for candidate in (1..=last).flat_map(|group| self.states_of(GroupId(group))) {
            let head = self.head(candidate.group, &self.snapshot(candidate)?)?;
            layout = layout.max(head.layout().unwrap_or(layout));
        }
        self.layout = layout;
        let (node, config) = (self.manifest.node, self.machine());
        for group in (1..=layout.count()).map(GroupId) {
            let empty = |out: &mut Vec<u8>| Machine::new(config).snapshot_whole(out);
            self.groups
                .entry(group)
                .or_insert_with(|| Salvaged::without_replica(group, node, empty));
        }
        Ok(())
    }

    /// The states that have all names of a group. The group's own come first, and of each group this node's.
    pub(super) fn candidates(&self, group: GroupId) -> Result<Vec<Loaded<'_>>, RecoverError> {
        let parent = |group: &GroupId| {
            let (shard, initial_shards) = (group.shard()?, self.manifest.shards);
            let created_at = initial_shards << (shard / initial_shards).checked_ilog2()?;
            Some(GroupId::of_shard(shard - created_at))
        };
        let mut found = Vec::new();
        for candidate in
            std::iter::successors(Some(group), parent).flat_map(|it| self.states_of(it))
        {
            let snapshot = self.snapshot(candidate)?;
            let range = match group.shard().filter(|_| candidate.group != group) {
                Some(shard) => self.head(candidate.group, &snapshot)?.range().map(|it| (it, shard)),
                None => None,
            };
            if range.is_none_or(|(range, shard)| range.leads_to(shard)) {
                found.push((candidate, snapshot));
            }
        }
        Ok(found)
    }

    /// The members and the state of a candidate.
    pub(super) fn snapshot(&self, candidate: Candidate) -> Result<Cow<'_, [u8]>, RecoverError> {
        Ok(match candidate.other {
            None => Cow::Borrowed(&self.groups[&candidate.group].snapshot),
            Some(other) => Cow::Owned(self.others[other].snapshot(candidate.group)?),
        })
    }

    fn states_of(&self, group: GroupId) -> impl Iterator<Item = Candidate> {
        let own = self.groups.get(&group).map(|kept| (None, (kept.index_term, kept.index)));
        let others = self
            .others
            .iter()
            .enumerate()
            .filter_map(move |(at, it)| Some((Some(at), it.last(group)?)));
        own.into_iter().chain(others).map(move |(other, last)| Candidate { other, group, last })
    }

    fn head(&self, group: GroupId, snapshot: &[u8]) -> Result<Machine, RecoverError> {
        let state = Restoration::state(snapshot).ok_or(Corrupt::NoSnapshot);
        state
            .and_then(|state| Machine::of_head(self.machine(), state))
            .map_err(|why| unreadable(group, why))
    }
}

pub(super) fn unreadable(group: GroupId, why: Corrupt) -> RecoverError {
    let what = format!("reading the survivors' states of group {group}");
    RecoverError::Io { what, why: io::Error::other(why) }
}
