//! Marker files for replicas that have committed entries which a leader lacks. Each is empty, and
//! lies beside the replica's snapshot.
//!
//! ```text
//!  DIR/engine-KK/snapshots/g7-2.conflict    node 2 led group 7 without entries that this replica has as committed
//! ```

use super::{files, snapshots};
use engine::ids::{GroupId, NodeId};
use std::path::{Path, PathBuf};
use std::{fs, io};

const SUFFIX: &str = ".conflict";

fn path(engine_dir: &Path, group: GroupId, leader: NodeId) -> PathBuf {
    snapshots::dir(engine_dir).join(format!("g{group}-{leader}{SUFFIX}"))
}

/// Lists each group that has a conflict, with the leader.
///
/// # Errors
/// Any error from the operating system.
pub fn load(engine_dir: &Path) -> io::Result<Vec<(GroupId, NodeId)>> {
    let names = snapshots::list(engine_dir, SUFFIX)?.into_iter();
    Ok(names.filter_map(|(group, node)| Some((group, NodeId(node.0.try_into().ok()?)))).collect())
}

/// Durably replaces a group's marker, or removes it.
///
/// # Errors
/// Any error from the operating system.
pub fn save(engine_dir: &Path, group: GroupId, leader: Option<NodeId>) -> io::Result<()> {
    if let Some(leader) = leader {
        files::create(&path(engine_dir, group, leader))?;
    }

    for (of, earlier) in load(engine_dir)? {
        if of == group && Some(earlier) != leader {
            fs::remove_file(path(engine_dir, group, earlier))?;
        }
    }
    files::sync_dir(&snapshots::dir(engine_dir))
}
