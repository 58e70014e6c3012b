//! Tests the requests that create and read a Raft group's snapshot for a backup.

use super::*;
use crate::budget::node::Measurement;
use crate::effects::SnapshotRead;
use crate::ids::Index;
use crate::limits::{BACKUP_IDLE_MS_MAX, SNAPSHOT_PIECE_BYTES_MAX};
use alloc::collections::BTreeMap;
use wire::message::{BackupBegin, BackupPiece, BackupRead, BackupReady};

const BACKUP: [u8; 16] = [9; 16];
const GROUP: GroupId = GroupId(1);

impl Node {
    fn begin(&mut self, backup: [u8; 16], group: GroupId) {
        let begin = BackupBegin { backup, group: group.0 };
        self.send(BackupBegin::KIND, 0, |b| begin.encode(b));
    }

    fn read(&mut self, offset: u64) -> Answer {
        let read = BackupRead { backup: BACKUP, group: GROUP.0, offset };
        self.send(BackupRead::KIND, 0, |b| read.encode(b));
        let mut answers = self.answers();
        assert_eq!(answers.len(), 1);
        answers.remove(0)
    }

    /// Finishes all background work, and returns the replies sent meanwhile.
    fn work_on(&mut self) -> Vec<Answer> {
        let mut answers = self.answers();
        while self.engine.has_work() {
            self.engine.work(self.now, Slice::SHORT, &mut self.effects);
            answers.append(&mut self.answers());
        }
        answers
    }

    fn ready(&mut self) -> BackupReady {
        let answers = self.work_on();
        assert_eq!(answers.len(), 1, "one request, one answer");
        assert_eq!(answers[0].kind, BackupReady::KIND);
        BackupReady::decode(&answers[0].body).unwrap()
    }

    fn shard(&self) -> &crate::shard::Shard {
        &self.engine.shards[self.engine.position_of(GROUP).unwrap()]
    }

    /// Returns the complete snapshot of the group's current state, which a backup must match.
    fn whole(&self) -> Vec<u8> {
        let (mut whole, shard) = (Vec::new(), self.shard());
        shard.raft().log().configuration_at(shard.applied()).encode(&mut whole);
        shard.state().snapshot(&mut whole);
        whole
    }
}

/// Creates a node whose cache entries do not fit in one snapshot piece.
fn with_entries() -> Node {
    let mut node = Node::new();
    (1..=600).for_each(|sequence| put_key(&mut node, sequence));
    let value = vec![7; SNAPSHOT_PIECE_BYTES_MAX];
    let put = put_of(SESSION, 601, b"large", &value);
    node.send(CachePut::KIND, 0, |b| put.encode(b));
    assert_eq!(node.codes(), [None]);
    node
}

#[test]
fn a_backup_reads_the_snapshot_piece_by_piece_while_others_write() {
    let mut node = with_entries();
    let (whole, index) = (node.whole(), node.shard().applied());
    node.begin(BACKUP, GROUP);
    let ready = node.ready();
    assert_eq!((ready.index, ready.total), (index.0, whole.len() as u64));
    assert_eq!(ready.cache_bytes_max, 64 << 20);
    assert!(node.notes.contains(&Note::BackupMade { group: GROUP, index, bytes: ready.total }));
    let (mut bytes, mut sequence) = (Vec::new(), 602);
    while (bytes.len() as u64) < ready.total {
        let answer = node.read(bytes.len() as u64);
        let piece = BackupPiece::decode(&answer.body).unwrap();
        assert_eq!(piece.offset, bytes.len() as u64);
        assert!(!piece.bytes.is_empty() && piece.bytes.len() <= SNAPSHOT_PIECE_BYTES_MAX);
        bytes.extend_from_slice(piece.bytes);
        put_key(&mut node, sequence);
        sequence += 1;
    }
    assert!(sorted(&bytes) == whole, "it stands for the moment at which it began");
    assert_eq!(node.read(0).code, Some(Code::BackupGone), "the last piece ended it");
    node.work_on();
    assert!(!node.engine.has_work(), "and what it took is freed");
}

#[test]
fn a_request_that_is_sent_again_takes_the_first_one_s_place() {
    let mut node = with_entries();
    node.begin(BACKUP, GROUP);
    node.begin(BACKUP, GROUP);
    let first = node.ready();
    put_key(&mut node, 602);
    node.begin(BACKUP, GROUP);
    assert_eq!(node.ready(), first, "the same snapshot, by whatever connection");
}

#[test]
fn another_backup_is_busy_until_nobody_reads_the_first() {
    let mut node = with_entries();
    node.begin(BACKUP, GROUP);
    let total = node.ready().total;
    for group in [GROUP, GroupId::META] {
        node.begin([8; 16], group);
        assert_eq!(node.codes(), [Some(Code::Busy)], "one of an engine at a time");
    }
    assert_eq!(node.read(total).code, Some(Code::BadMessage), "there is nothing behind it");
    for _ in 0..3 {
        node.pass(Duration::from_millis(BACKUP_IDLE_MS_MAX - 100));
        assert_eq!(node.read(0).kind, BackupPiece::KIND, "it is kept as long as it is read");
    }
    assert!(node.engine.wake_at() <= node.now + Duration::from_millis(BACKUP_IDLE_MS_MAX));
    node.pass(Duration::from_millis(BACKUP_IDLE_MS_MAX + 100));
    assert_eq!(node.read(0).code, Some(Code::BackupGone));
    node.work_on();
    node.begin([8; 16], GroupId::META);
    assert!(node.ready().total < total, "now the other's turn");
}

#[test]
fn a_piece_is_refused_until_its_client_reads() {
    let mut node = with_entries();
    node.begin(BACKUP, GROUP);
    node.ready();
    for (full, free) in [
        (Input::Filled { conn: CONN }, Input::Drained { conn: CONN }),
        (Input::Crowded, Input::Eased),
    ] {
        node.engine.on(node.now, full, &mut node.effects);
        assert_eq!(node.read(0).code, Some(Code::Busy));
        node.engine.on(node.now, free, &mut node.effects);
        let answer = node.read(0);
        assert_eq!(BackupPiece::decode(&answer.body).unwrap().offset, 0);
    }
}

#[test]
fn a_backup_that_goes_on_to_another_group_leaves_nothing_of_the_one_before() {
    let mut node = with_entries();
    node.begin(BACKUP, GROUP);
    let total = node.ready().total;
    node.begin(BACKUP, GroupId::META);
    assert!(node.ready().total < total);
    assert_eq!(node.read(0).code, Some(Code::BackupGone));
    // Now begin the backup of the meta group before the request for `GROUP` has been answered. The
    // request for `GROUP` must fail with `Unavailable`.
    node.begin(BACKUP, GROUP);
    node.turn();
    node.begin(BACKUP, GroupId::META);
    let answers = node.work_on();
    assert_eq!(answers[0].code, Some(Code::Unavailable));
    assert_eq!(answers[1].kind, BackupReady::KIND);
}

#[test]
fn a_snapshot_for_the_disk_and_one_for_a_backup_are_made_one_after_the_other() {
    let mut node = with_entries();
    let at = node.engine.position_of(GROUP).unwrap();
    assert!(node.engine.shards.touch(at).replica.make_snapshot());
    node.begin(BACKUP, GROUP);
    let index = node.shard().applied();
    assert_eq!(node.ready().index, index.0);
    let saved = Input::SnapshotSaved { group: GROUP, index };
    node.engine.on(node.now, saved, &mut node.effects);
    node.turn();
    assert_eq!(node.shard().snapshot_index(), index, "the one for the disk is whole, too");
}

#[test]
fn a_backup_of_what_is_not_there_is_refused() {
    let mut node = Node::new();
    node.begin(BACKUP, GroupId(2));
    assert_eq!(node.codes(), [Some(Code::WrongShard)]);
    node.send(BackupBegin::KIND, 0, |b| b.push(1));
    node.send(BackupRead::KIND, 0, |b| b.push(1));
    assert_eq!(node.codes(), [Some(Code::BadMessage); 2]);
    assert_eq!(node.read(0).code, Some(Code::BackupGone));
}

#[test]
fn a_removed_replica_answers_its_pending_backup_request() {
    let mut node = with_entries();
    node.begin(BACKUP, GROUP);
    node.engine.remove_replica(GROUP, Incarnation([1; 16]), &mut node.effects);
    assert_eq!(node.codes(), [Some(Code::Unavailable)]);
    assert_eq!(node.read(0).code, Some(Code::BackupGone));
}

/// A node without the memory for a copy of its shard, and its snapshot files.
struct Full {
    node: Node,
    files: BTreeMap<Index, Vec<u8>>,
    sequence: u64,
}

impl Full {
    fn new(disk_free: u64) -> Full {
        let mut full = Full { node: with_entries(), files: BTreeMap::new(), sequence: 601 };
        full.measure(disk_free);
        full
    }

    fn measure(&mut self, disk_free: u64) {
        let Node { engine, now, effects, .. } = &mut self.node;
        let used = &engine.footprint();
        let unlimited = Measurement::UNLIMITED;
        let host =
            &Measurement { memory_free: 0, disk: 0, disk_free, disk_own: used.disk, ..unlimited };
        engine.on(*now, Input::Measured { host, used }, effects);
    }

    /// Does the node's background work and disk operations, and returns the replies.
    fn run(&mut self) -> Vec<Answer> {
        let mut answers = Vec::new();
        for _ in 0..4 {
            answers.append(&mut self.node.work_on());

            let Node { engine, now, effects, .. } = &mut self.node;
            for part in core::mem::take(&mut effects.saves) {
                let file = self.files.entry(part.index).or_default();
                file.truncate(part.offset as usize);
                file.extend_from_slice(&part.bytes);
                if part.last {
                    engine.on(
                        *now,
                        Input::SnapshotSaved { group: GROUP, index: part.index },
                        effects,
                    );
                }
            }
            for (_, index) in effects.drops.drain(..) {
                self.files.remove(&index).expect("a file is deleted once");
            }
            for read in core::mem::take(&mut effects.reads) {
                let SnapshotRead::Piece(read) = read else { panic!("{read:?}") };
                let bytes = Some(&self.files[&read.piece.index][read.piece.range()]);
                engine.on(*now, Input::PieceRead { read: &read, bytes }, effects);
            }
        }
        answers
    }

    fn begin(&mut self) -> BackupReady {
        self.node.begin(BACKUP, GROUP);
        BackupReady::decode(&self.run()[0].body).unwrap()
    }

    /// Reads the backup's `total` bytes, and returns them or the code of the first refusal.
    fn read_all(&mut self, total: u64) -> Result<Vec<u8>, Code> {
        let mut bytes = Vec::new();
        while (bytes.len() as u64) < total {
            let read = BackupRead { backup: BACKUP, group: GROUP.0, offset: bytes.len() as u64 };
            self.node.send(BackupRead::KIND, 0, |b| read.encode(b));
            let answer = self.run().remove(0);
            answer.code.map_or(Ok(()), Err)?;
            bytes.extend_from_slice(BackupPiece::decode(&answer.body).unwrap().bytes);
        }
        Ok(bytes)
    }

    /// Writes a key and a newer snapshot.
    fn move_on(&mut self) {
        self.sequence += 1;
        put_key(&mut self.node, self.sequence);
        self.node.engine.make_snapshot(GROUP);
        self.run();
    }
}

const ROOMY_DISK: u64 = 1 << 30;

#[test]
fn a_full_node_is_backed_up_from_a_file_that_outlives_newer_snapshots() {
    let mut full = Full::new(ROOMY_DISK);
    let (whole, reserved) = (full.node.whole(), full.node.engine.footprint().disk);
    let ready = full.begin();

    full.move_on();
    full.move_on();
    assert_eq!(full.files.len(), 2, "the backup's file and the newest");
    assert!(full.node.engine.footprint().disk >= reserved + ready.total);

    assert!(sorted(&full.read_all(ready.total).unwrap()) == whole);
    assert_eq!(full.files.len(), 1);
}

#[test]
fn a_replaced_file_is_not_kept_in_the_reserve_of_the_disk() {
    let mut tight = Full::new(1_000);
    let total = tight.begin().total;
    tight.move_on();
    assert_eq!((tight.files.len(), tight.read_all(total)), (1, Err(Code::BackupGone)));
}

#[test]
fn a_damaged_file_ends_its_backup_and_is_written_again() {
    let mut full = Full::new(ROOMY_DISK);
    let whole = full.node.whole();
    let first = full.begin();
    full.files.values_mut().for_each(|file| file[100] ^= 1);
    assert_eq!(full.read_all(first.total), Err(Code::BackupGone));

    assert_eq!(full.begin(), first, "the shard has not changed");
    assert!(sorted(&full.read_all(first.total).unwrap()) == whole);
}
