//! The journal on real files, with a WAL writer and its ring.

use super::replay::Outcome;
use super::*;
use crate::fatal::Fatal;
use crate::io::ring::{Park, Ring, SMALL_SIZES};
use crate::storage::wal::{PAGE_BYTES, Wal, high_water};
use crate::testing::TempDir;
use engine::ids::{GroupId, Position, Term};
use engine::wal::{Durability, Record, Replay, WalConfig, WalError, high_water_mark};

const SEGMENT_BYTES: u64 = 64 << 10;
const GROUP: GroupId = GroupId(0);

/// Recovers engine 0, and returns its WAL and its group's term.
fn recover(data_dir: &Path) -> Result<(engine::wal::Wal, Term), WalError> {
    let files = segments::list(&segments::engine_dir(data_dir, 0)).unwrap();
    let files =
        Vec::from_iter(files.iter().map(|(slot, path)| (*slot, std::fs::read(path).unwrap())));
    let slices = Vec::from_iter(files.iter().map(|(slot, bytes)| (*slot, &bytes[..])));
    let mark = high_water_mark::read(high_water::load(data_dir, 0).unwrap().copies())?;

    let config = WalConfig { segment_bytes: SEGMENT_BYTES, segments_max: 4, groups: vec![GROUP] };
    let mut found = Term::ZERO;
    let wal = engine::wal::Wal::recover(config, 1, &slices, mark, &mut |replay| {
        if let Replay::Vote { term, .. } = replay {
            found = term;
        }
    })?;
    Ok((wal, found))
}

/// Engine 0 of a node that commits through a journal.
struct Running {
    ring: Ring,
    log: engine::wal::Wal,
    files: Wal,
    _journal: Journal,
}

impl Running {
    fn start(data_dir: &Path, journal: Journal) -> Running {
        let engine_dir = segments::engine_dir(data_dir, 0);
        segments::ensure(&engine_dir, SEGMENT_BYTES, Writer::Mapped).unwrap();
        let (mut log, _) = recover(data_dir).unwrap();

        let member = Some(journal.member(0));
        let mut files = Wal::open(&engine_dir, Writer::Mapped, SEGMENT_BYTES, member).unwrap();
        files.set_high_water_files(high_water::create(data_dir, 0, log.high_water_mark()).unwrap());
        log.use_journal(journal.id());
        Running { ring: Ring::new(SMALL_SIZES).unwrap(), log, files, _journal: journal }
    }

    /// Makes a vote in `term` durable, and returns its write.
    fn vote(&mut self, term: u64) -> Result<Write, Fatal> {
        self.log.append(Record::Vote { group: GROUP, term: Term(term), vote: None });
        let write = self.log.seal().unwrap();
        // SAFETY: the batch stays in flight until the loop below has drained its completions.
        unsafe { self.files.start(&mut self.ring, &write, self.log.in_flight(), 1)? };

        let mut synced: Option<Position> = None;
        while synced.is_none() {
            let mut completions = Vec::new();
            self.ring.wait(Park::Block, 0, Duration::from_millis(100)).unwrap();
            self.ring.drain(&mut completions);
            for completion in completions {
                synced = self.files.on_completion(&mut self.ring, completion.result)?;
            }
        }
        self.log.on_synced(write.position);
        Ok(write)
    }
}

/// Fills one segment with votes, and opens another. The last three votes are only in the journal.
fn vote_20_times(data_dir: &Path) -> Running {
    let journal = Journal::start(data_dir, 1, Writer::Mapped, Duration::ZERO).unwrap();
    let mut running = Running::start(data_dir, journal);
    let writes = Vec::from_iter((1..=20).map(|term| running.vote(term).unwrap()));
    assert_eq!((writes[16].slot, writes[16].durability), (1, Durability::Segment));
    assert!(writes[17..].iter().all(|write| write.durability == Durability::Journal));
    running
}

/// Counts the pages of a segment that are not blank.
fn pages_written(data_dir: &Path, slot: u32) -> usize {
    let bytes = std::fs::read(segments::path(&segments::engine_dir(data_dir, 0), slot)).unwrap();
    bytes.chunks(PAGE_BYTES).filter(|page| page.iter().any(|byte| *byte != 0)).count()
}

#[test]
fn batches_reach_their_segment_only_when_it_is_synced() {
    let dir = TempDir::new();
    let mut running = vote_20_times(dir.path());
    assert_eq!([0, 1].map(|slot| pages_written(dir.path(), slot)), [16, 1]);

    running.files.store_tail().unwrap();
    assert_eq!(pages_written(dir.path(), 1), 4);
}

#[test]
fn a_replay_restores_what_the_segments_have_lost_and_removes_the_journal() {
    let dir = TempDir::new();
    drop(vote_20_times(dir.path()));

    for _ in 0..2 {
        assert_eq!(replay::finish(dir.path(), 1, SEGMENT_BYTES).unwrap(), Outcome::Finished);
        assert_eq!(recover(dir.path()).unwrap().1, Term(20));
        assert!(!path(dir.path()).exists());
    }
}

#[test]
fn a_file_that_is_missing_at_one_start_and_put_back_loses_nothing() {
    for name in ["JOURNAL", "engine-00", "engine-00/wal/0001.seg"] {
        let dir = TempDir::new();
        drop(vote_20_times(dir.path()));
        let file = dir.path().join(name);
        let elsewhere = dir.path().join("elsewhere");

        std::fs::rename(&file, &elsewhere).unwrap();
        assert_eq!(replay::finish(dir.path(), 1, SEGMENT_BYTES).unwrap(), Outcome::StillNeeded);
        std::fs::rename(&elsewhere, &file).unwrap();
        assert_eq!(recover(dir.path()).err(), Some(WalError::JournalLost), "{name}");

        assert_eq!(replay::finish(dir.path(), 1, SEGMENT_BYTES).unwrap(), Outcome::Finished);
        assert_eq!(recover(dir.path()).unwrap().1, Term(20), "{name}");
    }
}

#[test]
fn a_failed_write_of_the_journal_is_fatal_for_its_engines() {
    let dir = TempDir::new();
    let full_disk = SyncedFile(File::options().write(true).open("/dev/full").unwrap());
    let (journal, _) = journal::Journal::new(JournalId::from_random(1), Limits::NODE, 1);
    let journal = Journal::start_on(full_disk, journal, 1, Duration::ZERO).unwrap();

    let mut running = Running::start(dir.path(), journal);
    assert_eq!(running.vote(1).unwrap().durability, Durability::Segment);
    assert!(matches!(running.vote(2), Err(Fatal::DiskFull(_))));
}
