//! Finds sources whose histories have forked. The newer one then lacks writes of the other that may
//! have been acknowledged, so the operator must choose, with `--prefer`.

use super::lineage::Origin;
use super::{RecoverError, Survivor, list};
use engine::ids::{GroupId, Index, Term};
use engine::shard::salvage::History;
use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

/// The operator's preference, and the conflicts that it has or has not settled.
#[derive(Default)]
pub(super) struct Conflicts {
    /// The absolute path from `--prefer`.
    preferred: Option<PathBuf>,
    /// The groups whose replica on this node had committed entries that its leader lacked.
    pub(super) ahead: BTreeSet<GroupId>,
    /// The states that lost to a preferred one, each as its origin and its group.
    pub(super) rejected: BTreeSet<(Origin, GroupId)>,
    /// Maps two sources to the groups in which they conflict, and neither is preferred.
    open: BTreeMap<[PathBuf; 2], Vec<u32>>,
}

/// One source's history of a group. A source is this node or a `--with` file.
struct SourceHistory<'a> {
    origin: Origin,
    path: &'a Path,
    history: History<'a>,
}

impl Conflicts {
    pub(super) fn new(preferred: Option<&Path>) -> Result<Conflicts, RecoverError> {
        let resolve = |path: &Path| {
            let what = format!("reading {path:?}, which --prefer names");
            path.canonicalize().map_err(|why| RecoverError::Io { what, why })
        };
        Ok(Conflicts { preferred: preferred.map(resolve).transpose()?, ..Conflicts::default() })
    }

    /// Returns the position of the preferred one of two conflicting sources. If there is none,
    /// records the conflict.
    pub(super) fn choose(&mut self, group: GroupId, sources: [&Path; 2]) -> Option<usize> {
        let is_preferred = |source: &Path| {
            let paths = source.canonicalize().ok().zip(self.preferred.as_ref());
            paths.is_some_and(|(source, preferred)| source.starts_with(preferred))
        };

        match sources.map(is_preferred) {
            [true, false] => Some(0),
            [false, true] => Some(1),
            _ => {
                self.open.entry(sources.map(Path::to_owned)).or_default().push(group.0);
                None
            }
        }
    }

    /// Checks whether the `added` file's history of `group` has forked from that of an `earlier`
    /// source. If so, rejects the state that is not preferred, or else leaves the conflict open.
    fn compare(&mut self, group: GroupId, earlier: &SourceHistory<'_>, added: &SourceHistory<'_>) {
        // If this node's replica had committed entries that its leader lacked, a newer history
        // counts as a fork too.
        let was_ahead_of_leader = earlier.origin == Origin::ThisNode && self.ahead.contains(&group);
        let has_forked = earlier.history.conflicts_with(&added.history)
            || (was_ahead_of_leader && earlier.history.last < added.history.last);
        if !has_forked {
            return;
        }

        let sources = [earlier, added];
        let preferred = self.choose(group, sources.map(|source| source.path));
        if let Some(preferred) = preferred {
            let loser = sources[1 - preferred];
            self.rejected.insert((loser.origin, group));
        }
    }

    /// Fails if a conflict is open.
    pub(super) fn check(&self) -> Result<(), RecoverError> {
        let describe = |([one, other], groups): (&[PathBuf; 2], &Vec<u32>)| {
            format!("{one:?} and {other:?}, in groups {}", list(groups))
        };
        match Vec::from_iter(self.open.iter().map(describe)).join("; ") {
            sources if sources.is_empty() => Ok(()),
            sources => Err(RecoverError::Conflict { sources }),
        }
    }
}

impl Survivor {
    /// Compares each group's state in the last added file with those of this node and of the
    /// earlier files, and records the forks in `self.conflicts`.
    pub(super) fn record_forks_of_last_file(&mut self) {
        let Survivor { data_dir, groups, others, conflicts, .. } = self;
        let Some(last_file) = others.last() else { return };
        let last_position = others.len() - 1;

        // The groups are the meta shard's, and one for each shard.
        for group in (0..=last_file.head.shards).map(GroupId) {
            // This returns `None` if the file at `position` lacks the group.
            let in_file = |position: usize| {
                let file = &others[position];
                let history = history_of_file(file.last(group)?);
                Some(SourceHistory { origin: Origin::File(position), path: &file.path, history })
            };
            let Some(added) = in_file(last_position) else { continue };

            if let Some(replica) = groups.get(&group) {
                let on_this_node = SourceHistory {
                    origin: Origin::ThisNode,
                    path: data_dir,
                    history: replica.history(),
                };
                conflicts.compare(group, &on_this_node, &added);
            }
            for earlier in (0..last_position).filter_map(in_file) {
                conflicts.compare(group, &earlier, &added);
            }
        }
    }
}

/// A file does not say which of its entries were committed, so any may have been. Index 1 stands
/// for a missing replica.
fn history_of_file(last @ (_, index): (Term, Index)) -> History<'static> {
    History { last, commit: if index > Index(1) { index } else { Index::ZERO }, terms: &[] }
}
