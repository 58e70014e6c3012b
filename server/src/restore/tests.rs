use super::*;
use crate::manifest::CODEC;
use engine::engine::machine_config;
use engine::engine::{Disk, Engine, EngineConfig};
use engine::ids::NodeId;
use engine::level::{Kinds, Level};
use engine::machine::meta::Meta;
use engine::machine::{self, Machine};
use engine::raft::Configuration;
use engine::raft::ReadMode;
use engine::secret::Secret;
use engine::time::Time;
use node::storage::data_dir::new_incarnation;
use node::storage::wal::{Writer, high_water};
use node::testing::TempDir;
use std::fs;
use std::time::Duration;
use wire::backup::{self, Section};

pub(super) const OLD: ClusterId = ClusterId([7; 16]);
pub(super) const CACHE: u64 = 1 << 20;
const SHARDS: u32 = 3;
const ME: NodeId = NodeId(4);
const SEGMENT: u64 = 20 << 20;

/// Writes a backup of an empty cluster with three shards.
fn backup_in(dir: &Path, of: machine::MachineConfig, taken_us: u64) -> PathBuf {
    let head = Head { cluster: OLD.0, shards: SHARDS, cache_bytes_max: CACHE, taken_us };
    let mut out = Vec::new();
    let mut writer = backup::Writer::begin(&head, &mut out);
    for group in 0..=SHARDS {
        let mut snapshot = Vec::new();
        let members = [(NodeId(1), Incarnation([1; 16])), (NodeId(2), Incarnation([2; 16]))];
        Configuration::of_voters(members.into_iter()).encode(&mut snapshot);
        match group {
            0 => {
                Meta::with_initial_members(OLD, SHARDS, std::iter::empty()).snapshot(&mut snapshot)
            }
            _ => Machine::new(of).snapshot(&mut snapshot),
        }
        let (index, term, length) = (100 + u64::from(group), 5, snapshot.len() as u64);
        writer.section(&Section { group, index, term, length }, &mut out);
        writer.bytes(&snapshot, &mut out);
        writer.end_section(&mut out);
    }
    writer.finish(&mut out);
    let file = dir.join("backup");
    fs::write(&file, out).unwrap();
    file
}

fn whole_backup(dir: &Path) -> PathBuf {
    backup_in(dir, machine_config(OLD, CACHE, Secret::new([1; 16])), 1)
}

pub(super) fn blank(engines: u32) -> Manifest {
    Manifest {
        cluster: ClusterId::NONE,
        node: ME,
        incarnation: new_incarnation(),
        engines,
        shards: SHARDS,
        cache_bytes_max: CACHE,
        segment_bytes: SEGMENT,
        writer: Writer::Direct,
        writer_why: String::new(),
        initial_members: vec![],
        nodes: vec![],
        renewed: vec![],
    }
}

fn restore(file: &Path, data_dir: &Path, engines: u32) -> Result<Manifest, RestoreError> {
    let backup = Backup::open(file, &[])?;
    let dir = DataDir::take(data_dir, CODEC)?;
    dir.begin_restore()?;
    backup.restore(&dir, blank(engines), "a.example:7400".to_owned())
}

/// Opens an engine as a starting node does.
pub(super) fn open(manifest: &Manifest, data_dir: &Path, engine: u32) -> Engine {
    let engine_dir = segments::engine_dir(data_dir, engine);
    let maps: Vec<_> = segments::list(&engine_dir)
        .unwrap()
        .into_iter()
        .map(|(slot, path)| (slot, segments::map(&path, SEGMENT).unwrap()))
        .collect();
    let slices: Vec<(u32, &[u8])> = maps.iter().map(|(slot, map)| (*slot, &map[..])).collect();
    let mut snapshot = |group: GroupId, index: Index, each: &mut dyn FnMut(&[u8])| {
        snapshots::load(&engine_dir, group, index, each).unwrap()
    };
    let marks = high_water::load(data_dir, engine).unwrap();
    let high_water_mark = marks.copies();
    let disk = Disk {
        segments: &slices,
        sparse: &[],
        pages: &[],
        page_files: None,
        high_water_mark,
        snapshot: &mut snapshot,
    };
    let config = EngineConfig {
        cluster: manifest.cluster,
        node: manifest.node,
        engine,
        engines: manifest.engines,
        shards: manifest.shards,
        replication: 3,
        initial_members: manifest.initial_members.clone(),
        nodes: manifest.nodes.clone(),
        incarnation: manifest.incarnation,
        seed: 1,
        secret: Secret::new([1; 16]),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        heartbeat: Duration::from_millis(50),
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        has_default_cache: false,
        queue_budget: engine::engine::QueueBudget::AMPLE,
        log_bytes: u64::MAX,
        segments_ceiling: None,
        observed: engine::timing::Observed::NOTHING,
        balance_after: Duration::from_secs(5),
        profile: wire::cluster::Profile::plain(1),
        check_every: engine::limits::CHECK_EVERY,
        reads: ReadMode::Lease,
        segment_bytes: SEGMENT,
        segments_max: 12,
        cache_bytes_max: manifest.cache_bytes_max,
    };
    Engine::open(config, Time(1_000_000_000), disk, &mut Default::default()).unwrap()
}

#[test]
fn a_backup_becomes_a_directory_from_which_each_engine_opens_with_its_groups() {
    for engines in 1..=SHARDS {
        let (from, temp) = (TempDir::new(), TempDir::new());
        let path = temp.path().join("data");
        let made = restore(&whole_backup(from.path()), &path, engines).unwrap();
        assert!(made.has_cluster() && made.cluster != OLD);
        assert_eq!((made.shards, made.cache_bytes_max), (SHARDS, CACHE));
        let dir = DataDir::take(&path, CODEC).unwrap();
        assert_eq!(dir.read(ME).unwrap(), Some(made.clone()), "it is on the disk");
        assert!(!path.join("RESTORING").exists());
        let nodes = made.known_nodes().expect("the cluster's nodes are known");
        assert_eq!(nodes.members().collect::<Vec<_>>(), [ME]);
        assert_eq!((nodes.cluster(), nodes.bootstrap_shards()), (made.cluster, SHARDS));
        let mut seen = Vec::new();
        for engine in 0..engines {
            let opened = open(&made, dir.path(), engine);
            for shard in opened.shards() {
                let (group, raft) = (shard.group(), shard.raft());
                assert_eq!(engine_of_group(group.0, engines), engine);
                assert_eq!(shard.applied(), Index(100 + u64::from(group.0)));
                assert_eq!((raft.term(), raft.last_index()), (Term(5), shard.applied()));
                let voters: Vec<_> = raft.configuration().voters().map(|m| m.node).collect();
                assert_eq!(voters, [ME]);
                assert_eq!(raft.incarnation(), made.incarnation);
                seen.push(group.0);
            }
        }
        seen.sort_unstable();
        assert_eq!(seen, [0, 1, 2, 3]);
    }
}

#[test]
fn a_restore_that_a_crash_cut_off_is_refused_by_a_node_and_done_again_by_the_next() {
    let (from, temp) = (TempDir::new(), TempDir::new());
    let file = whole_backup(from.path());
    let dir = DataDir::take(temp.path(), CODEC).unwrap();
    dir.begin_restore().unwrap();
    assert!(matches!(dir.read(ME), Err(DirError::Unfinished { .. })), "nothing is there yet");
    let left = temp.path().join("engine-07/snapshots");
    fs::create_dir_all(&left).unwrap();
    fs::write(left.join("g1-5.snap"), "half of it").unwrap();
    fs::write(temp.path().join("MANIFEST.new"), "half of it").unwrap();
    assert!(matches!(dir.read(ME), Err(DirError::Unfinished { .. })));
    drop(dir);
    let made = restore(&file, temp.path(), 2).unwrap();
    assert!(!temp.path().join("engine-07").exists() && !temp.path().join("MANIFEST.new").exists());
    assert_eq!(DataDir::take(temp.path(), CODEC).unwrap().read(ME).unwrap(), Some(made.clone()));

    // Simulate a crash after the manifest was written, but before `RESTORING` was removed. The
    // directory is complete, so a node can use it, and another restore must not clear it.
    fs::write(temp.path().join("RESTORING"), "").unwrap();
    assert_eq!(DataDir::take(temp.path(), CODEC).unwrap().read(ME).unwrap(), Some(made));
    let again = restore(&file, temp.path(), 2).unwrap_err();
    assert!(again.to_string().starts_with("E122 "), "{again}");
}

#[test]
fn a_directory_with_anything_in_it_is_refused_and_left_as_it_is() {
    for name in ["engine-00", "MANIFEST", "notes.txt"] {
        let (from, temp) = (TempDir::new(), TempDir::new());
        fs::write(temp.path().join(name), "mine").unwrap();
        let refused = restore(&whole_backup(from.path()), temp.path(), 1).unwrap_err().to_string();
        assert!(refused.starts_with("E122 ") && refused.contains(name), "{refused}");
        assert_eq!(fs::read(temp.path().join(name)).unwrap(), b"mine");
        assert!(!temp.path().join("RESTORING").exists());
    }
    let (from, temp) = (TempDir::new(), TempDir::new());
    fs::create_dir(temp.path().join("lost+found")).unwrap();
    restore(&whole_backup(from.path()), temp.path(), 1).unwrap();
}

#[test]
fn each_refusal_of_a_file_has_its_number() {
    let (from, temp) = (TempDir::new(), TempDir::new());
    let number =
        |file: &Path| restore(file, temp.path(), 1).unwrap_err().to_string()[..4].to_owned();
    let file = whole_backup(from.path());
    let whole = fs::read(&file).unwrap();
    assert_eq!(number(&from.path().join("nothing")), "E124");
    fs::write(&file, &whole[..whole.len() - 1]).unwrap();
    assert_eq!(number(&file), "E125");
    let mut newer = whole;
    newer[12] = backup::VERSION as u8 + 1;
    let sum = wire::crc::sum(&newer[12..backup::HEAD_BYTES]);
    newer[8..12].copy_from_slice(&sum.to_le_bytes());
    fs::write(&file, &newer).unwrap();
    assert_eq!(number(&file), "E126");
    // A backup whose header and snapshots name different clusters is reported as damaged (E125),
    // although its checksums are valid.
    let other = machine_config(ClusterId([8; 16]), CACHE, Secret::new([1; 16]));
    assert_eq!(number(&backup_in(from.path(), other, 1)), "E125");
    assert!(matches!(
        DataDir::take(temp.path(), CODEC).unwrap().read(ME),
        Err(DirError::Unfinished { .. })
    ));
}

#[test]
fn damage_to_a_wal_that_was_just_begun_is_noticed() {
    let (from, temp) = (TempDir::new(), TempDir::new());
    let made = restore(&whole_backup(from.path()), temp.path(), 1).unwrap();
    let segment = segments::path(&segments::engine_dir(temp.path(), 0), 0);
    let mut bytes = fs::read(&segment).unwrap();
    bytes[100] ^= 1;
    let blank = vec![0; bytes.len()];
    let config = WalConfig {
        segment_bytes: SEGMENT,
        segments_max: SEGMENTS_MIN,
        groups: (0..=made.shards).map(GroupId).collect(),
    };
    let slices: [(u32, &[u8]); 2] = [(0, &bytes), (1, &blank)];
    let opened = Wal::recover(config.clone(), 1, &slices, None, &mut |_| {});
    assert!(matches!(opened, Err(WalError::Damaged { .. })), "it does not look new");
    // The high-water mark file also lets recovery detect a completely zeroed WAL.
    let found = high_water::load(temp.path(), 0).unwrap();
    let mark = engine::wal::high_water_mark::read(found.copies()).unwrap();
    let slices: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
    let opened = Wal::recover(config, 1, &slices, mark, &mut |_| {});
    assert!(matches!(opened, Err(WalError::Lost { .. })), "the restore wrote a high-water mark");
}

/// Writes a backup that is encrypted to a new key. Returns the paths of the backup and of the key's
/// age identity file.
fn encrypted_backup(dir: &Path) -> (PathBuf, PathBuf) {
    use age::secrecy::ExposeSecret;
    let (file, key) = (whole_backup(dir), age::pq::Identity::generate());
    fs::write(&file, age::encrypt(&key.to_public(), &fs::read(&file).unwrap()).unwrap()).unwrap();
    let identity = dir.join("key.txt");
    let in_lower_case = key.to_string().expose_secret().to_lowercase();
    fs::write(&identity, format!("# a comment\n{in_lower_case}\n")).unwrap();
    (file, identity)
}

#[test]
fn an_encrypted_backup_is_restored_with_its_key() {
    let place = TempDir::new();
    let (file, identity) = encrypted_backup(place.path());
    let backup = Backup::open(&file, &[identity]).unwrap();
    let dir = DataDir::take(&place.path().join("data"), CODEC).unwrap();
    dir.begin_restore().unwrap();
    assert_eq!(backup.restore(&dir, blank(1), "a.example:7400".into()).unwrap().shards, SHARDS);
}

#[test]
fn an_encrypted_backup_without_its_key_is_refused_with_the_remedy() {
    let (place, other) = (TempDir::new(), TempDir::new());
    let ((file, _), (_, wrong)) = (encrypted_backup(place.path()), encrypted_backup(other.path()));
    for (identities, says) in [
        (vec![], "no key was given"),
        (vec![wrong], "encrypted to none of the keys"),
        (vec![file.clone()], "is not an identity file"),
        (vec![place.path().join("absent")], "cannot be read"),
    ] {
        let why = Backup::open(&file, &identities).unwrap_err().to_string();
        assert!(why.starts_with("E129 ") && why.contains(says), "{why}");
    }
}

#[test]
fn an_encrypted_backup_that_is_truncated_or_altered_is_damaged() {
    let place = TempDir::new();
    let (file, identity) = encrypted_backup(place.path());
    let whole = fs::read(&file).unwrap();
    let mut altered = whole.clone();
    altered[whole.len() - 40] ^= 1;
    for bytes in [&altered[..], &whole[..whole.len() - 1], &whole[..40]] {
        fs::write(&file, bytes).unwrap();
        let why = Backup::open(&file, std::slice::from_ref(&identity)).unwrap_err();
        assert!(matches!(why, RestoreError::Damaged { .. }), "{why}");
    }
}
