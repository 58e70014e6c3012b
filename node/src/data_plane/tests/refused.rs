//! Tests startup with intact data that this version cannot use. The node refuses the data and never
//! rebuilds it, even if peers have a copy.

use super::*;
use crate::storage::data_dir::{DataDir, Manifest};
use crate::storage::snapshots;
use crate::testing::CODEC;
use engine::entry::{self, EntryHeader, kind};
use engine::ids::Term;
use engine::time::Elapsed;
use engine::wal::{Record, Wal};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

const GROUP: GroupId = GroupId(1);
/// The index and term of the snapshot's last entry.
const INDEX: Index = Index(2);
const TERM: Term = Term(5);

/// A fixture with the data directory of the first node of a three-node cluster. Repair is enabled.
struct StoredMember {
    fixture: TestCluster,
    data_dir: PathBuf,
    repair: Arc<Repair>,
}

impl StoredMember {
    /// Creates a member whose WAL has a replica record, followed by the records from `append`.
    fn new(append: impl FnOnce(&mut Wal)) -> StoredMember {
        let fixture = TestCluster::new(3, 1);
        let InitialMember { node, incarnation, .. } = fixture.member(0);
        let data_dir = fixture.dir.path().join(format!("node-{node}"));
        let manifest = Manifest {
            cluster: ClusterId(CLUSTER),
            node,
            incarnation,
            engines: 1,
            shards: SHARDS,
            cache_bytes_max: 64 << 20,
            segment_bytes: SEGMENT,
            writer: Writer::Direct,
            writer_why: String::new(),
            initial_members: (0..3).map(|n| fixture.member(n)).collect(),
            nodes: vec![],
            renewed: vec![],
        };
        let dir = DataDir::take(&data_dir, CODEC).unwrap();
        dir.write(&manifest).unwrap();
        let repair = Arc::new(Repair::new(Arc::new(dir), manifest));
        let member = StoredMember { fixture, data_dir, repair };
        snapshots::prepare(&member.engine_dir()).unwrap();
        segments::ensure(&member.engine_dir(), SEGMENT, Writer::Direct).unwrap();
        member.write_batch(incarnation, append);
        member
    }

    fn engine_dir(&self) -> PathBuf {
        segments::engine_dir(&self.data_dir, 0)
    }

    /// Writes a WAL with one batch.
    fn write_batch(&self, replica: Incarnation, append: impl FnOnce(&mut Wal)) {
        let groups = (0..=SHARDS).map(GroupId).collect();
        let config = engine::wal::WalConfig { segment_bytes: SEGMENT, segments_max: 12, groups };
        let blank = vec![0; usize::try_from(SEGMENT).unwrap()];
        let segments: [(u32, &[u8]); 2] = [(0, &blank), (1, &blank)];
        let mut wal = Wal::recover(config, 1, &segments, None, &mut |_| {}).unwrap();
        wal.append(Record::Replica { group: GROUP, replica: Some(replica) });
        append(&mut wal);
        let write = wal.seal().unwrap();
        let path = segments::path(&self.engine_dir(), write.slot);
        let file = std::fs::OpenOptions::new().write(true).open(path).unwrap();
        file.write_all_at(wal.in_flight(), write.offset).unwrap();
    }

    /// Starts the node, and returns the error with which startup fails. Asserts that no file was
    /// moved and no repair began.
    fn refusal(&self) -> String {
        let (post, _inbox) = mailbox(CONTROL_MAILBOX_MAX).unwrap();
        let engine_dir = self.engine_dir();
        let load = move |_, group, index, each: &mut dyn FnMut(&[u8])| {
            snapshots::load(&engine_dir, group, index, each)
        };
        let plan = Plan {
            load_snapshot: Box::new(load),
            repair: Some(Arc::clone(&self.repair)),
            ..self.fixture.plan(0, 1, post)
        };
        let before = files(&self.data_dir);
        let Err(error) = start(plan) else { panic!("it started") };
        assert_eq!(files(&self.data_dir), before, "{error}");
        assert!(!self.repair.was_reset(0), "{error}");
        error.to_string()
    }
}

/// Lists all files in a directory, recursively.
fn files(dir: &Path) -> Vec<PathBuf> {
    let mut found = Vec::new();
    for row in std::fs::read_dir(dir).unwrap() {
        let path = row.unwrap().path();
        match path.is_dir() {
            true => found.append(&mut files(&path)),
            false => found.push(path),
        }
    }
    found.sort_unstable();
    found
}

/// Appends entries with these terms.
fn entries(wal: &mut Wal, terms: &[Term]) {
    let mut bytes = Vec::new();
    for (index, term) in (1..).map(Index).zip(terms) {
        let (group, kind, time) = (GROUP, kind::NOOP, Elapsed::ZERO);
        let header = EntryHeader { group, kind, term: *term, index, time, principal: 0 };
        entry::write(&header, &[], &mut bytes);
    }
    let (first, last) = (Index(1), Index(terms.len() as u64));
    let (group, last_term, commit, bytes) =
        (GROUP, terms[terms.len() - 1], Index::ZERO, &bytes[..]);
    wal.append(Record::Entries { group, first, last, last_term, commit, bytes });
}

/// Creates a member whose WAL refers to a snapshot.
fn with_a_snapshot() -> StoredMember {
    StoredMember::new(|wal| {
        entries(wal, &[TERM, TERM]);
        wal.append(Record::Snapshot { group: GROUP, index: INDEX, term: TERM });
    })
}

#[test]
fn an_intact_but_inconsistent_wal_is_refused_and_left_unchanged() {
    let member = StoredMember::new(|wal| entries(wal, &[TERM, Term(TERM.0 - 1)]));
    let refusal = member.refusal();
    assert!(refusal.contains("E104 ") && refusal.contains("a lower term"), "{refusal}");
}

#[test]
fn a_whole_snapshot_of_a_state_that_is_not_understood_is_refused_and_left_as_it_is() {
    let member = with_a_snapshot();
    let state = b"a later version's".repeat(100);
    snapshots::save(&member.engine_dir(), GROUP, INDEX, TERM, state).unwrap();
    let refusal = member.refusal();
    assert!(refusal.contains("E106 ") && refusal.contains("shard 0 at index 2"), "{refusal}");
}

#[test]
fn a_whole_snapshot_file_of_another_version_is_refused_and_left_as_it_is() {
    let member = with_a_snapshot();
    snapshots::save(&member.engine_dir(), GROUP, INDEX, TERM, vec![7; 100]).unwrap();
    let path = snapshots::dir(&member.engine_dir()).join("g1-2.snap");
    let mut bytes = std::fs::read(&path).unwrap();
    bytes[12] += 1;
    let sum = wire::crc::sum(&bytes[12..snapshots::HEADER_BYTES]);
    bytes[8..12].copy_from_slice(&sum.to_le_bytes());
    std::fs::write(&path, bytes).unwrap();
    let refusal = member.refusal();
    assert!(refusal.contains("E106 ") && refusal.contains("shard 0 at index 2"), "{refusal}");
}
