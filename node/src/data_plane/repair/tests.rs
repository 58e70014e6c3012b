use super::*;
use crate::storage::wal::Writer;
use crate::testing::{CODEC, TempDir};
use engine::engine::InitialMember;
use engine::ids::{ClusterId, Incarnation, NodeId, Position};
use engine::wal::WalError;
use engine::wal::high_water_mark::HighWaterMark;
use std::fs;
use std::path::Path;

const DAMAGE: Damage =
    Damage::Wal(WalError::Damaged { slot: 0, offset: 4096, what: "a test says so" });

fn manifest(initial_members: u32) -> Manifest {
    let member = |id| InitialMember {
        node: NodeId(id),
        incarnation: Incarnation([id as u8; 16]),
        address: String::new(),
    };
    Manifest {
        cluster: ClusterId([7; 16]),
        node: NodeId(2),
        incarnation: Incarnation([2; 16]),
        engines: 2,
        shards: 12,
        cache_bytes_max: 64 << 20,
        segment_bytes: 64 << 20,
        writer: Writer::Direct,
        writer_why: String::new(),
        initial_members: (1..=initial_members).map(member).collect(),
        nodes: vec![],
        renewed: vec![],
    }
}

/// Loads the repair state from disk, as a starting node does.
fn start(path: &Path) -> Repair {
    let dir = DataDir::take(path, CODEC).unwrap();
    let manifest = dir.read(NodeId(2)).unwrap().unwrap();
    Repair::new(Arc::new(dir), manifest)
}

fn member_dir(initial_members: u32) -> TempDir {
    let temp = TempDir::new();
    DataDir::take(temp.path(), CODEC).unwrap().write(&manifest(initial_members)).unwrap();
    temp
}

/// Gives the engine a damaged WAL segment.
fn damage(engine_dir: &Path) {
    fs::create_dir_all(engine_dir.join("wal")).unwrap();
    fs::write(engine_dir.join("wal/0000.seg"), "damaged").unwrap();
}

#[test]
fn a_repair_that_a_crash_cut_off_anywhere_comes_to_the_same_end() {
    for steps in 0..=3 {
        let temp = member_dir(3);
        let engine_dir = engine_dir(temp.path(), 1);
        let damaged_dir = temp.path().join("engine-01.damaged-1");
        damage(&engine_dir);
        let mark = HighWaterMark { wal: 7, position: Position(5), is_closed: false, journal: None };
        high_water::create(temp.path(), 1, mark).unwrap();
        let cut_off = start(temp.path());
        let plan = repair::plan(&cut_off.manifest().record(), 1, &[]).unwrap();
        for step in &plan[..steps] {
            cut_off.perform(&mut cut_off.lock(), 1, step).unwrap();
        }
        assert_eq!(engine_dir.exists(), steps < 3, "the directory is moved last");
        if steps == 2 {
            let left = high_water::load(temp.path(), 1).unwrap();
            assert!(!left.is_absent_or_zero(), "the directory still says that it was written to");
        }
        drop(cut_off);

        let repair = start(temp.path());
        assert_eq!(repair.was_reset(1), steps >= 1);
        if engine_dir.exists() {
            repair.reset(1, DAMAGE).unwrap();
        }
        assert!(repair.was_reset(1) && !repair.was_reset(0));
        assert_eq!(fs::read(damaged_dir.join("wal/0000.seg")).unwrap(), b"damaged");
        assert!(!engine_dir.join("wal").exists(), "nothing of it is left to be opened");
        assert!(
            high_water::load(temp.path(), 1).unwrap().is_absent_or_zero(),
            "and nothing says that it was"
        );
        let known = repair.manifest();
        assert_eq!(known, Manifest { renewed: vec![1], ..manifest(3) });
        drop(repair);
        assert_eq!(start(temp.path()).manifest(), known, "it is on the disk");
    }
}

#[test]
fn an_engine_without_a_majority_of_others_to_fetch_from_is_refused_and_stays_as_it_is() {
    for (members, remedy) in [(&[2][..], "No other node has"), (&[1, 2], "on one of them")] {
        let mut stored = manifest(2);
        stored.initial_members.retain(|it| members.contains(&it.node.0));
        let temp = TempDir::new();
        DataDir::take(temp.path(), CODEC).unwrap().write(&stored).unwrap();
        let engine_dir = engine_dir(temp.path(), 0);
        damage(&engine_dir);
        let repair = start(temp.path());
        let e = repair.reset(0, DAMAGE).unwrap_err().to_string();
        assert!(e.contains("E101 ") && e.contains(remedy), "{e}");
        assert!(e.contains("keep this data directory") && !e.contains("replace"), "{e}");
        assert!(engine_dir.join("wal/0000.seg").exists());
        assert_eq!(repair.manifest(), stored);
    }
}

#[test]
fn a_cluster_that_has_grown_from_one_node_repairs_itself() {
    let mut grown = manifest(3);
    grown.record().members().snapshot(&mut grown.nodes);
    grown.initial_members.retain(|it| it.node == NodeId(2));
    let temp = TempDir::new();
    DataDir::take(temp.path(), CODEC).unwrap().write(&grown).unwrap();
    damage(&engine_dir(temp.path(), 0));

    let repair = start(temp.path());
    repair.reset(0, DAMAGE).unwrap();

    assert!(repair.was_reset(0));
}

#[test]
fn an_engine_is_reset_three_times_and_then_refused_until_its_old_directories_are_gone() {
    let temp = member_dir(3);
    let engine_dir = engine_dir(temp.path(), 0);
    let repair = start(temp.path());
    for _ in 0..DAMAGED_MAX {
        damage(&engine_dir);
        repair.reset(0, DAMAGE).unwrap();
    }
    damage(&engine_dir);
    let e = repair.reset(0, DAMAGE).unwrap_err().to_string();
    assert!(e.contains("E101 ") && e.contains("3 times"), "{e}");
    assert!(engine_dir.join("wal/0000.seg").exists());
    fs::remove_dir_all(temp.path().join("engine-00.damaged-2")).unwrap();
    repair.reset(0, DAMAGE).unwrap();
    assert_eq!(repair.manifest().renewed, [0]);
}
