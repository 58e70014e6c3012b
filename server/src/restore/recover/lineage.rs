//! The handling of shard splits in `tercetd recover`. It determines which shards the recovered
//! cluster has, and which saved states can supply each shard's data.
//!
//! A split moves some names from a parent shard to a new child shard. The surviving nodes may have
//! seen different numbers of splits, and a node may have applied a split to the parent but not yet
//! to the child. A shard is therefore recovered either from one of its own states, or from an
//! ancestor's state that still contains the shard's names. In the second case, the restore drops
//! the names that belong to other shards.

use super::{RecoverError, Survivor};
use engine::engine::machine_config;
use engine::ids::{GroupId, Index, Term};
use engine::machine::{Corrupt, Machine, MachineConfig};
use engine::restore::Restoration;
use engine::shard::salvage::Salvaged;
use node::host::environment::random_secret;
use std::borrow::Cow;
use std::io;

/// The place that a state comes from.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Origin {
    ThisNode,
    /// The `--with` file at this position in `Survivor::others`.
    File(usize),
}

/// The state of one Raft group, as salvaged from one surviving node.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    pub(super) origin: Origin,
    pub(super) group: GroupId,
    /// The term and the index of the state's last log entry.
    pub(super) last: (Term, Index),
}

/// One surviving node's state of a group, together with its snapshot.
type Loaded<'a> = (Candidate, Cow<'a, [u8]>);

impl Survivor {
    /// The configuration of the cluster's state machines.
    pub(super) fn machine(&self) -> MachineConfig {
        machine_config(self.manifest.cluster, self.manifest.cache_bytes_max, random_secret())
    }

    /// Returns this node's salvaged state of the meta shard, and of each shard in `self.layout`.
    pub(super) fn local_states(&self) -> impl Iterator<Item = &Salvaged> {
        self.groups.range(..=GroupId(self.layout.count())).map(|(_, kept)| kept)
    }

    /// Advances the shard layout to the latest split in any survivor's state. Adds an empty state
    /// for each shard of that layout that this node lacks.
    pub(super) fn adopt_latest_layout(&mut self) -> Result<(), RecoverError> {
        let mut layout = self.layout;
        let last = self.groups.keys().last().map_or(0, |group| group.0).max(layout.count());
        for candidate in (1..=last).flat_map(|group| self.states_of(GroupId(group))) {
            let head = self.head(candidate.group, &self.snapshot(candidate)?)?;
            layout = layout.max(head.layout().unwrap_or(layout));
        }
        self.layout = layout;

        let node = self.manifest.node;
        let config = self.machine();
        for group in (1..=layout.count()).map(GroupId) {
            let empty = |out: &mut Vec<u8>| Machine::new(config).snapshot_whole(out);
            self.groups
                .entry(group)
                .or_insert_with(|| Salvaged::without_replica(group, node, empty));
        }
        Ok(())
    }

    /// Returns the survivors' states from which `group` can be recovered. These are the states of
    /// `group` itself, and the states of its ancestors (the shards that it was split from) that
    /// still contain all the names of `group`.
    ///
    /// The states of `group` come first, then those of its parent, and so on. For each shard, this
    /// node's state precedes those of the other survivors.
    pub(super) fn candidates(&self, group: GroupId) -> Result<Vec<Loaded<'_>>, RecoverError> {
        let lineage = std::iter::successors(Some(group), |child| self.parent_of(*child));

        let mut found = Vec::new();
        for candidate in lineage.flat_map(|it| self.states_of(it)) {
            let snapshot = self.snapshot(candidate)?;
            if self.contains_names_of(group, candidate, &snapshot)? {
                found.push((candidate, snapshot));
            }
        }
        Ok(found)
    }

    /// Returns the group that `child` was split from, or `None` for the meta shard and for the
    /// cluster's initial shards.
    fn parent_of(&self, child: GroupId) -> Option<GroupId> {
        let shard = child.shard()?;
        let initial_shards = self.manifest.shards;
        if shard < initial_shards {
            return None;
        }

        // A split doubles `n` shards, and shard `s` gets the child `s + n`. So `n` is the largest
        // doubling of the initial count that does not exceed the child's number.
        let earlier_splits = (shard / initial_shards).ilog2();
        let shards_before_split = initial_shards << earlier_splits;
        Some(GroupId::of_shard(shard - shards_before_split))
    }

    /// True if `candidate`, a state of `group` or of one of its ancestors, contains all the names
    /// of `group`. `snapshot` is the candidate's snapshot.
    fn contains_names_of(
        &self,
        group: GroupId,
        candidate: Candidate,
        snapshot: &[u8],
    ) -> Result<bool, RecoverError> {
        if candidate.group == group {
            return Ok(true);
        }
        let shard = group.shard().expect("the meta shard has no ancestor");

        Ok(match self.head(candidate.group, snapshot)?.range() {
            // The ancestor has the names until it applies the split that moves them away.
            Some(ancestor_range) => ancestor_range.leads_to(shard),
            // A state without a recorded range of names was never split.
            None => true,
        })
    }

    /// Returns a candidate's snapshot, which contains the group's membership and its state machine.
    pub(super) fn snapshot(&self, candidate: Candidate) -> Result<Cow<'_, [u8]>, RecoverError> {
        Ok(match candidate.origin {
            Origin::ThisNode => Cow::Borrowed(&self.groups[&candidate.group].snapshot),
            Origin::File(position) => Cow::Owned(self.others[position].snapshot(candidate.group)?),
        })
    }

    fn states_of(&self, group: GroupId) -> impl Iterator<Item = Candidate> {
        let own =
            self.groups.get(&group).map(|kept| (Origin::ThisNode, (kept.index_term, kept.index)));
        let others = self.others.iter().enumerate();
        let others =
            others.filter_map(move |(at, other)| Some((Origin::File(at), other.last(group)?)));

        let all = own.into_iter().chain(others);
        let usable =
            all.filter(move |(origin, _)| !self.conflicts.rejected.contains(&(*origin, group)));
        usable.map(move |(origin, last)| Candidate { origin, group, last })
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
