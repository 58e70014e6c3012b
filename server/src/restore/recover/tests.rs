use super::*;
use crate::restore::growth_tests::{check_restore, cut, filled, stored};
use engine::engine::machine_config;
use engine::entry::kind;
use engine::ids::{Incarnation, Index, Term};
use engine::level::Level;
use engine::machine::Machine;
use engine::machine::meta::Meta;
use engine::raft::{Configuration, Member};
use engine::time::Elapsed;
use node::host::environment::random_secret;
use node::storage::wal::Writer as Wal;
use node::testing::TempDir;
use wire::backup::version_of_snapshot;

const CLUSTER: ClusterId = ClusterId([7; 16]);

/// An empty snapshot of a group. Its clock is set from `index`, so that a test can identify it.
fn snapshot(group: u32, index: u64, level: Level) -> Vec<u8> {
    let mut out = Vec::new();
    Configuration::of_voters([(NodeId(3), Incarnation([3; 16]))].into_iter()).encode(&mut out);
    if group == 0 {
        Meta::with_initial_members(CLUSTER, 3, std::iter::empty()).snapshot(&mut out);
    } else {
        let mut machine = Machine::new(machine_config(CLUSTER, 64 << 20, random_secret()));
        machine.apply(Elapsed(index), kind::LEVEL, &level.encode(), &mut Vec::new());
        machine.snapshot_whole(&mut out);
    }
    out
}

fn write(survivor: &Survivor, file: &Path) -> u64 {
    survivor.write(&survivor.plan().unwrap(), file).unwrap()
}

/// Creates a surviving node 3 of a five-node cluster. Each element of `groups` has the term and
/// index of a group's last entry, and the group's voters.
fn survivor(groups: &[(u64, u64, &[u32])]) -> Survivor {
    let manifest = Manifest {
        cluster: CLUSTER,
        node: NodeId(3),
        incarnation: Incarnation([3; 16]),
        engines: 1,
        shards: groups.len() as u32 - 1,
        cache_bytes_max: 64 << 20,
        segment_bytes: 64 << 20,
        writer: Wal::Mapped,
        writer_why: String::new(),
        initial_members: vec![],
        nodes: vec![],
        renewed: vec![],
    };
    let row = |(group, (term, index, voters)): (u32, &(u64, u64, &[u32]))| {
        let voter = |node: &u32| {
            let (node, incarnation) = (NodeId(*node), Incarnation([*node as u8; 16]));
            Member { node, incarnation, suffrage: Suffrage::Voter }
        };
        let salvaged = Salvaged {
            sealed: BTreeMap::new(),
            group: GroupId(group),
            term: Term(term + 1),
            index: Index(*index),
            index_term: Term(*term),
            commit: Index(index / 2),
            terms: vec![(Index(1), Term(*term))],
            members: voters.iter().map(voter).collect(),
            snapshot: snapshot(group, *index, Level::BACKLOG_BUDGETS),
        };
        (GroupId(group), salvaged)
    };
    let groups = (0..).zip(groups).map(row).collect();
    let layout = Layout::even(manifest.shards);
    Survivor {
        data_dir: PathBuf::new(),
        manifest,
        layout,
        groups,
        sources: BTreeMap::new(),
        damage: Vec::new(),
        others: Vec::new(),
        conflicts: Conflicts::default(),
        written_us: 1_000,
    }
}

fn answer(nodes: &[u32]) -> BTreeSet<NodeId> {
    nodes.iter().copied().map(NodeId).collect()
}

#[test]
fn a_cluster_is_lost_only_where_those_that_answer_are_no_majority_with_this_node() {
    let five = survivor(&[(2, 9, &[1, 2, 3, 4, 5]), (2, 7, &[1, 2, 3])]);
    assert!(five.check_quorum_lost(&answer(&[])).is_ok());
    assert!(five.check_quorum_lost(&answer(&[4])).is_ok());
    let refused = five.check_quorum_lost(&answer(&[1, 4])).unwrap_err().to_string();
    assert!(refused.starts_with("E151 ") && refused.contains("groups 0, 1 "), "{refused}");
    let refused = five.check_quorum_lost(&answer(&[2])).unwrap_err().to_string();
    assert!(refused.contains("groups 1 ") && refused.contains("nodes 2 answer"), "{refused}");
    let alone = survivor(&[(2, 9, &[3]), (2, 7, &[3])]);
    assert!(alone.check_quorum_lost(&answer(&[])).is_err(), "it is a majority by itself");
}

#[test]
fn of_two_survivors_each_group_comes_from_the_one_with_the_newer_entry() {
    let temp = TempDir::new();
    let file = temp.path().join("other");
    let voters: &[u32] = &[1, 2, 3];
    let other = survivor(&[(2, 9, voters), (3, 5, voters), (2, 8, voters), (1, 4, voters)]);
    let bytes = write(&Survivor { written_us: 500, ..other }, &file);
    assert_eq!(std::fs::metadata(&file).unwrap().len(), bytes);
    let mut ours = survivor(&[(2, 9, voters), (2, 10, voters), (2, 7, voters), (1, 1, &[])]);
    let table = ours.report(&ours.plan().unwrap());
    assert!(table.contains("GONE: groups 3 "), "{table}");
    ours.add_file(&file).unwrap();
    write(&ours, &temp.path().join("both"));
    let both = OtherSurvivor::open(&temp.path().join("both")).unwrap();
    for (group, (term, index)) in (0..).zip([(2, 9), (3, 5), (2, 8), (1, 4)]) {
        assert_eq!(both.last(GroupId(group)), Some((Term(term), Index(index))));
        assert_eq!(
            both.snapshot(GroupId(group)).unwrap(),
            snapshot(group, index, Level::BACKLOG_BUDGETS)
        );
    }
    assert_eq!(ours.written_us, 500, "numbers go on from the older one");
    let table = ours.report(&ours.plan().unwrap());
    assert!(!table.contains("GONE") && table.matches("from ").count() == 3, "{table}");
    ours.manifest.cluster = ClusterId([8; 16]);
    assert!(ours.add_file(&file).unwrap_err().to_string().starts_with("E154 "));
}

#[test]
fn a_state_that_lacks_committed_entries_of_another_wins_only_if_it_is_preferred() {
    let temp = TempDir::new();
    let file = temp.path().join("other");
    let data_dir = temp.path().join("data");
    std::fs::create_dir(&data_dir).unwrap();
    let voters: &[u32] = &[1, 2, 3];
    write(&survivor(&[(2, 9, voters), (3, 5, voters), (2, 30, voters)]), &file);
    let merged = |preferred: Option<&Path>| {
        let mut ours = survivor(&[(2, 9, voters), (2, 50, voters), (2, 20, voters)]);
        ours.data_dir.clone_from(&data_dir);
        ours.conflicts = Conflicts::new(preferred).unwrap();
        ours.add_file(&file).unwrap();
        let taken =
            ours.plan().unwrap().0.values().map(|it| it.chosen.last.1.0).collect::<Vec<_>>();
        ours.conflicts.check().map(|()| taken).map_err(|error| error.to_string())
    };

    let refusal = merged(None).unwrap_err();
    assert!(refusal.starts_with("E155 ") && refusal.contains("in groups 1."), "{refusal}");
    assert_eq!(merged(Some(&data_dir)).unwrap(), [9, 50, 30]);
    assert_eq!(merged(Some(&file)).unwrap(), [9, 5, 30]);
}

#[test]
fn the_file_has_the_version_of_its_highest_feature_level() {
    let temp = TempDir::new();
    let (file, mut ours) = (temp.path().join("left"), survivor(&[(2, 9, &[3]), (2, 7, &[3])]));
    for (level, version) in [(Level::BACKLOG_BUDGETS, 1), (Level::PAGE_SALVAGE, 2)] {
        ours.groups.get_mut(&GroupId(1)).unwrap().snapshot = snapshot(1, 7, level);
        write(&ours, &file);
        assert_eq!(std::fs::read(&file).unwrap()[12], version);
    }
    assert_eq!(version_of_snapshot(&snapshot(0, 9, Level::OLDEST)), 1);
}

#[test]
fn the_file_is_written_through_a_link_and_replaces_nothing_but_a_regular_file() {
    let temp = TempDir::new();
    let (file, link) = (temp.path().join("file"), temp.path().join("link"));
    std::os::unix::fs::symlink(&file, &link).unwrap();
    assert!(resolve_output_path(&link).is_err(), "it leads nowhere");
    assert_eq!(resolve_output_path(&file).unwrap(), file);
    std::fs::write(&file, b"old").unwrap();
    assert_eq!(resolve_output_path(&link).unwrap(), file.canonicalize().unwrap());
    for refused in [Path::new("-"), Path::new("/dev/null"), temp.path()] {
        assert!(resolve_output_path(refused).is_err(), "{refused:?}");
    }
}

/// Creates a surviving node of a cluster that was bootstrapped with 2 shards. Each element of
/// `states` has a group, the term and index of its last entry, and its state machine.
fn split_survivor(states: Vec<(u32, (u64, u64), Machine)>) -> Survivor {
    let mut it = survivor(&[(2, 9, &[1u32, 2, 3][..]); 3]);
    it.groups.get_mut(&GroupId::META).unwrap().snapshot = meta_of(2);
    for (group, (term, index), machine) in states {
        let (group, index_term, index) = (GroupId(group), Term(term), Index(index));
        let (pages, snapshot) = stored(group, machine);
        let (sealed, like) = (pages.into_iter().collect(), it.groups[&GroupId(1)].clone());
        it.groups.insert(group, Salvaged { group, index_term, index, snapshot, sealed, ..like });
    }
    it.adopt_latest_layout().unwrap();
    it
}

#[test]
fn each_half_of_a_split_is_recovered_from_the_newest_state_that_has_its_names() {
    let temp = TempDir::new();
    let (file, other) = (temp.path().join("left"), temp.path().join("other"));
    let shard = |number| filled(number, 64 << 20);
    let empty = || Machine::new(machine_config(CLUSTER, 64 << 20, random_secret()));
    let taken =
        |it: &Survivor| Vec::from_iter(it.plan().unwrap().0.values().map(|it| it.chosen.group.0));
    let with = |parent, child: Option<_>| {
        split_survivor(
            [(1, (5, 90), parent), (2, (2, 7), shard(1))].into_iter().chain(child).collect(),
        )
    };
    let preparing = || with(shard(0), Some((3, (2, 7), empty())));
    for (ours, expected) in [
        (preparing(), &[0, 1, 2][..]),
        (with(cut(shard(0), None), Some((3, (2, 7), empty()))), &[0, 1, 2, 1]),
        (with(cut(shard(0), None), None), &[0, 1, 2, 1]),
        (with(cut(shard(0), None), Some((3, (3, 12), cut(shard(0), Some(2))))), &[0, 1, 2, 3]),
    ] {
        assert_eq!(taken(&ours), expected);
        assert!(!ours.report(&ours.plan().unwrap()).contains("GONE"));
        write(&ours, &file);
        check_restore(&file, 4).unwrap();
    }
    // On this survivor, shard 0 has split and dropped the names that moved to its child (group 3).
    // The survivor has no replica of the child, so group 3 is reported as gone. Adding another
    // survivor's file from before the split supplies the missing data.
    let mut ours = with(cut(shard(0), Some(0)), None);
    assert!(ours.report(&ours.plan().unwrap()).contains("GONE: groups 3 "));
    write(&preparing(), &other);
    ours.add_file(&other).unwrap();
    write(&ours, &file);
    check_restore(&file, 4).unwrap();
    // A survivor that missed the split gets the new shard layout from another survivor's file.
    let mut behind = with(shard(0), None);
    behind.add_file(&file).unwrap();
    assert_eq!(behind.layout.count(), 3);
}

fn meta_of(shards: u32) -> Vec<u8> {
    let mut out = Vec::new();
    Configuration::of_voters([(NodeId(3), Incarnation([3; 16]))].into_iter()).encode(&mut out);
    Meta::with_initial_members(CLUSTER, shards, std::iter::empty()).snapshot(&mut out);
    out
}
