//! Finds sources whose histories have forked. The newer one then lacks writes of the other that may
//! have been acknowledged, so the operator must choose, with `--prefer`.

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
    /// The states that lost to a preferred one, each as its `Candidate::other` and its group.
    pub(super) rejected: BTreeSet<(Option<usize>, GroupId)>,
    /// Maps two sources to the groups in which they conflict, and neither is preferred.
    open: BTreeMap<[PathBuf; 2], Vec<u32>>,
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
    /// earlier files.
    pub(super) fn compare_last_file(&mut self) {
        let Survivor { data_dir, groups, others, conflicts, .. } = self;
        let Some((added, earlier)) = others.split_last() else { return };

        // The groups are the meta shard's, and one for each shard.
        for group in (0..=added.head.shards).map(GroupId) {
            let Some(theirs) = added.last(group).map(history_of_file) else { continue };

            // A source is `None` for this node, or else the file's position in `others`.
            let own = groups.get(&group).map(|it| (None, data_dir.as_path(), it.history()));
            let files = earlier.iter().enumerate().filter_map(|(at, file)| {
                Some((Some(at), file.path.as_path(), history_of_file(file.last(group)?)))
            });

            for (source, path, history) in own.into_iter().chain(files) {
                // If this node's replica had committed entries that its leader lacked, a newer
                // history counts as a fork too.
                let is_ahead = source.is_none() && conflicts.ahead.contains(&group);
                let has_forked =
                    history.conflicts_with(&theirs) || (is_ahead && history.last < theirs.last);
                if !has_forked {
                    continue;
                }

                if let Some(chosen) = conflicts.choose(group, [path, &added.path]) {
                    let has_added_lost = chosen == 0;
                    let added_source = Some(earlier.len());
                    let loser = if has_added_lost { added_source } else { source };
                    conflicts.rejected.insert((loser, group));
                }
            }
        }
    }
}

/// A file does not say which of its entries were committed, so any may have been. Index 1 stands
/// for a missing replica.
fn history_of_file(last @ (_, index): (Term, Index)) -> History<'static> {
    History { last, commit: if index > Index(1) { index } else { Index::ZERO }, terms: &[] }
}
