use super::*;
use crate::storage::wal::Writer;
use crate::testing::{CODEC, TempDir};
use engine::ids::{ClusterId, GroupId, Incarnation, Index, NodeId, Term};
use std::collections::BTreeSet;

const SEGMENTS_MAX: u32 = 8;
const GROUPS: u32 = 5;

/// Creates the data directory of a member with 3 engines. Each group has a snapshot and a page
/// file.
fn directory(temp: &TempDir) -> (DataDir, Manifest) {
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    let manifest = Manifest {
        cluster: ClusterId([7; 16]),
        node: NodeId(4),
        incarnation: Incarnation([4; 16]),
        engines: 3,
        shards: GROUPS - 1,
        cache_bytes_max: 1 << 20,
        segment_bytes: 64 << 10,
        writer: Writer::Mapped,
        writer_why: String::new(),
        initial_members: vec![],
        nodes: vec![],
        renewed: vec![],
    };
    dir.write(&manifest).unwrap();
    for group in (0..GROUPS).map(GroupId) {
        let at = engine_dir(dir.path(), engine_of_group(group.0, 3));
        segments::ensure_sparse(&at, manifest.segment_bytes, manifest.writer).unwrap();
        snapshots::prepare(&at).unwrap();
        snapshots::save(&at, group, Index(9), Term(1), vec![1]).unwrap();
        pages::prepare(&at).unwrap();
        pages::save(&at, group, 3, &[group.0 as u8]).unwrap();
    }
    (dir, manifest)
}

/// Lists all files in a directory, recursively.
fn tree(root: &Path) -> BTreeSet<PathBuf> {
    let Ok(rows) = fs::read_dir(root) else { return [root.to_owned()].into() };
    rows.flat_map(|row| tree(&row.unwrap().path())).collect()
}

fn assert_regrouped(dir: &DataDir, engines: u32) {
    let mut expected = BTreeSet::from(["LOCK", "MANIFEST"].map(String::from));
    for engine in 0..engines {
        expected.extend(["", ".witness"].map(|end| format!("engine-{engine:02}{end}")));
        assert!(!high_water::load(dir.path(), engine).unwrap().is_absent_or_zero());
        assert!(engine_dir(dir.path(), engine).join("wal/witness").exists(), "it is the new one");
    }
    assert_eq!(BTreeSet::from_iter(dir.names().unwrap()), expected);
    for group in (0..GROUPS).map(GroupId) {
        let at = engine_dir(dir.path(), engine_of_group(group.0, engines));
        assert_eq!(pages::load(&at, group, 3).unwrap(), [group.0 as u8]);
        assert!(snapshots::load(&at, group, Index(9), &mut |_| {}).unwrap());
    }
}

#[test]
fn snapshots_and_pages_follow_their_groups_to_more_engines_and_to_fewer() {
    let temp = TempDir::new();
    let (dir, mut manifest) = directory(&temp);
    for engines in [4, 2] {
        let record = NodeRecord { engines, ..manifest.record() };
        manifest = dir.regroup(&manifest, record, SEGMENTS_MAX).unwrap().unwrap();
        assert_eq!(dir.read_any().unwrap().unwrap().engines, engines);
        assert_regrouped(&dir, engines);
    }
}

#[test]
fn a_crash_before_the_commit_leaves_the_old_engines() {
    let temp = TempDir::new();
    let (dir, manifest) = directory(&temp);
    let before = tree(dir.path());
    dir.stage(&manifest, 4, SEGMENTS_MAX, u64::MAX).unwrap();
    assert!(tree(dir.path()).is_superset(&before));
    dir.finish_regroup(&manifest).unwrap();
    assert_eq!(tree(dir.path()), before);
}

#[test]
fn a_crash_after_the_commit_leads_to_the_new_engines_whatever_was_moved() {
    // Each of the two staged engines needs two renames: its directory and its high-water mark. Any
    // subset of the four may survive a power failure, so try them all. `moved` has a bit set for
    // each rename that survived.
    for moved in 0..1 << 4 {
        let temp = TempDir::new();
        let (dir, manifest) = directory(&temp);
        dir.stage(&manifest, 2, SEGMENTS_MAX, u64::MAX).unwrap();
        let names = ["engine-00", "engine-00.witness", "engine-01", "engine-01.witness"];
        for (bit, name) in names.into_iter().enumerate() {
            if moved & 1 << bit == 0 {
                // Simulate a crash before this rename, with the old directory partly removed.
                remove(&dir.path().join(name).join("pages")).ok();
                continue;
            }
            remove(&dir.path().join(name)).unwrap();
            fs::rename(dir.staging(2).join(name), dir.path().join(name)).unwrap();
        }
        let manifest = Manifest { engines: 2, ..manifest };
        let found = dir.find_engine_dirs(&manifest).unwrap();
        for group in (0..GROUPS).map(GroupId) {
            let at = &found[engine_of_group(group.0, 2) as usize];
            assert_eq!(pages::load(at, group, 3).unwrap(), [group.0 as u8]);
        }

        dir.finish_regroup(&manifest).unwrap();
        assert_regrouped(&dir, 2);
    }
}

#[test]
fn too_little_disk_is_found_before_anything_is_written() {
    let temp = TempDir::new();
    let (dir, manifest) = directory(&temp);
    let (before, enough) = (tree(dir.path()), 8 * manifest.segment_bytes);
    let refusal = dir.stage(&manifest, 4, SEGMENTS_MAX, enough - 1).unwrap_err();
    assert!(matches!(refusal, RegroupRefusal::Disk { needed, .. } if needed == enough));
    assert_eq!(tree(dir.path()), before);
}

#[test]
fn an_engine_on_another_disk_is_left_alone() {
    let (temp, other) = (TempDir::new(), TempDir::new());
    let (dir, manifest) = directory(&temp);
    let (link, target) = (engine_dir(dir.path(), 1), other.path().join("engine"));
    fs::rename(&link, &target).unwrap();
    std::os::unix::fs::symlink(target, &link).unwrap();
    let (before, record) = (tree(dir.path()), NodeRecord { engines: 4, ..manifest.record() });
    let refusal = dir.regroup(&manifest, record, SEGMENTS_MAX).unwrap().unwrap_err();
    assert!(matches!(refusal, RegroupRefusal::Elsewhere(path) if path == link));
    assert_eq!(tree(dir.path()), before);
}
