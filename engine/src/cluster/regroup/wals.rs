//! Rewrites a node's WALs for another number of engines. Each old WAL is recovered as at a start,
//! and every live record is appended to the WAL of its group's new engine.

use crate::cluster::NodeRecord;
use crate::cluster::repair::may_found_groups;
use crate::entry::Entry;
use crate::ids::{GroupId, Index, Term};
use crate::wal::high_water_mark::{self, Copies, HighWaterMark};
use crate::wal::{Record, Replay, Wal, WalConfig, WalError, Write};
use alloc::vec::Vec;
use wire::topology::engine_of_group;

/// The maximum total size of the entries in one batch, in bytes. It bounds the memory of each new
/// WAL.
const BATCH_BYTES_MAX: u64 = 1 << 20;
/// The minimum number of batches that must fit in a segment, so that little space is wasted at its
/// end.
const BATCHES_MIN: u64 = 8;

/// The parameters that all of a node's WALs share.
#[derive(Clone, Copy, Debug)]
pub struct WalShape {
    /// The size of a segment, in bytes.
    pub segment_bytes: u64,
    /// The maximum number of segments in one WAL.
    pub segments_max: u32,
    /// A random seed, which must differ at each start.
    pub seed: u64,
}

/// The files of an old engine's WAL. An engine without a directory has none.
#[derive(Clone, Copy, Debug)]
pub struct OldWal<'a> {
    /// Every segment, with its slot.
    pub segments: &'a [(u32, &'a [u8])],
    /// The stored copies of the WAL's high-water mark.
    pub high_water_mark: Copies<'a>,
}

/// The description of a new engine's WAL after all its batches have been written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NewWal {
    /// The number of segments, which occupy consecutive slots starting at 0.
    pub segments: u32,
    /// The high-water mark. The caller must save it in both high-water mark files.
    pub high_water_mark: HighWaterMark,
}

/// The reason why the WALs cannot be rewritten.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RegroupError {
    /// An old WAL is damaged, or of a newer format.
    #[error("the WAL of engine {engine} cannot be read ({error})")]
    Unreadable {
        /// The number of the old engine whose WAL is unreadable.
        engine: u32,
        /// The cause.
        error: WalError,
    },
    /// An initial member's WAL is empty: either its data is lost, or its Raft groups have not been
    /// bootstrapped yet.
    #[error("the WAL of engine {engine} is empty")]
    Empty {
        /// The old engine.
        engine: u32,
    },
    /// The logs of the Raft groups assigned to a new engine do not fit in that engine's WAL.
    #[error(
        "the logs of the shards of new engine {engine} do not fit one WAL. Raise --segments-max"
    )]
    TooLong {
        /// The new engine.
        engine: u32,
    },
}

/// Rewrites the node's `old` WALs, given in engine order, as WALs for `engines` engines. `write` is
/// called with each new batch and its engine's number. Every new segment must start as zeros.
///
/// # Errors
/// [`RegroupError`]. The caller must then discard everything that was written.
pub fn rewrite_wals(
    record: &NodeRecord,
    old: &[OldWal<'_>],
    engines: u32,
    shape: WalShape,
    write: &mut dyn FnMut(u32, Write, &[u8]),
) -> Result<Vec<NewWal>, RegroupError> {
    assert!(old.len() == record.engines as usize, "every old engine is given");
    let mut writers: Vec<Writer> = (0..engines).map(|engine| Writer::new(engine, shape)).collect();

    for (engine, wal) in (0..).zip(old) {
        let recovered = replay_wal(engine, wal, shape, |replay| {
            let group = replay.group();
            if engine_of_group(group.0, record.engines) != engine {
                return Err(misplaced_replica(engine));
            }
            let new_engine = engine_of_group(group.0, engines);
            writers[new_engine as usize].copy(replay, write)
        })?;

        if recovered.is_fresh() {
            check_may_be_empty(record, engine)?;
        }
    }

    writers.into_iter().map(|writer| writer.finish(write)).collect()
}

/// Fails if the old `engine`, whose WAL is empty, should have created Raft groups of its own, as an
/// initial member's engine does unless a repair has emptied it.
///
/// Such an engine has lost its data, or has yet to create the groups. Regrouping would hide both
/// cases, because a new WAL is never empty.
fn check_may_be_empty(record: &NodeRecord, engine: u32) -> Result<(), RegroupError> {
    let founds_groups = record.is_initial_member() && may_found_groups(record, engine);
    if founds_groups { Err(RegroupError::Empty { engine }) } else { Ok(()) }
}

/// Recovers the WAL of the old engine `engine`, and passes its items to `copy` until that fails. An
/// error of the recovery takes precedence over an error of `copy`.
fn replay_wal(
    engine: u32,
    old: &OldWal<'_>,
    shape: WalShape,
    mut copy: impl FnMut(Replay<'_>) -> Result<(), RegroupError>,
) -> Result<Wal, RegroupError> {
    let unreadable = |error| RegroupError::Unreadable { engine, error };
    let high_water_mark = high_water_mark::read(old.high_water_mark).map_err(unreadable)?;

    // Nothing is written to the old WAL, so its random seed does not matter.
    let seed = 0;

    // The visitor cannot stop the recovery, so it keeps the first error and skips the rest.
    let mut copied = Ok(());
    let recovered =
        Wal::recover(shape.config(), seed, old.segments, high_water_mark, &mut |item| {
            if copied.is_ok() {
                copied = copy(item);
            }
        });

    let wal = recovered.map_err(unreadable)?;
    copied?;
    Ok(wal)
}

/// Returns the error for an old WAL that contains another engine's replica. The position of the
/// replica's record is not known, and is reported as zero.
fn misplaced_replica(engine: u32) -> RegroupError {
    let what = "the WAL holds a replica that belongs to another engine";
    RegroupError::Unreadable { engine, error: WalError::Damaged { slot: 0, offset: 0, what } }
}

impl WalShape {
    fn config(self) -> WalConfig {
        let WalShape { segment_bytes, segments_max, .. } = self;
        WalConfig { segment_bytes, segments_max, groups: Vec::new() }
    }

    /// Creates an empty WAL for `engine`, by a recovery from no segments and no high-water mark.
    fn empty_wal(self, engine: u32) -> Wal {
        let seed = self.seed ^ u64::from(engine);
        let wal = Wal::recover(self.config(), seed, &[], None, &mut |_| {});
        wal.expect("a WAL without segments is new")
    }
}

type Sink<'a> = dyn FnMut(u32, Write, &[u8]) + 'a;

/// Writes a new engine's WAL. It receives the records of one Raft group at a time.
struct Writer {
    engine: u32,
    wal: Wal,
    batch_bytes_max: usize,
    /// The number of WAL segments that have been written to so far.
    segments: u32,
    /// The number of bytes of uncommitted entries that this WAL can still take. A snapshot covers
    /// only committed entries, so without a limit the WAL could fill with entries whose space
    /// cannot be freed (`wal/room.rs`).
    tail_bytes_left: usize,
    /// The commit index of the group that is being copied.
    commit: Index,
    /// The current group's consecutive entries that are not appended yet. `run` has their index
    /// range.
    entries: Vec<u8>,
    run: Option<Run>,
}

#[derive(Clone, Copy)]
struct Run {
    group: GroupId,
    first: Index,
    last: Index,
    last_term: Term,
}

impl Writer {
    /// Starts the WAL of the new engine `engine`.
    fn new(engine: u32, shape: WalShape) -> Writer {
        let mut wal = shape.empty_wal(engine);

        // An initial member would take an empty WAL for a first start, and create its Raft groups a
        // second time. So append a record even if the WAL gets no replicas. This one has no effect:
        // it removes a replica that the WAL does not have.
        wal.append(Record::Replica { group: GroupId::of_shard(engine), replica: None });

        Writer {
            engine,
            batch_bytes_max: BATCH_BYTES_MAX.min(shape.segment_bytes / BATCHES_MIN) as usize,
            segments: 0,
            // Allow twice `tail_bytes_max` of uncommitted entries. A running engine applies that
            // limit to clients' entries, but the entries that a leader proposes itself may exceed
            // it.
            tail_bytes_left: wal.tail_bytes_max().saturating_mul(2),
            wal,
            commit: Index::ZERO,
            entries: Vec::new(),
            run: None,
        }
    }

    /// Copies one item of an old WAL into this one.
    fn copy(&mut self, replay: Replay<'_>, write: &mut Sink<'_>) -> Result<(), RegroupError> {
        let record = match replay {
            Replay::Entry(entry) => return self.copy_entry(entry, write),
            Replay::Commit { commit, .. } => {
                // The commit index has no record of its own, and is written with the entries.
                self.commit = commit;
                return Ok(());
            }
            Replay::Replica { group, replica } => {
                // A new group begins, so write out the previous one.
                self.write_collected_entries(write)?;
                self.write_batch(write)?;
                self.commit = Index::ZERO;

                if !self.wal.can_add_group(group) {
                    return Err(self.does_not_fit());
                }
                Record::Replica { group, replica: Some(replica) }
            }
            Replay::Vote { group, term, vote } => Record::Vote { group, term, vote },
            Replay::Snapshot { group, index, term } => Record::Snapshot { group, index, term },
        };

        self.wal.append(record);
        Ok(())
    }

    /// Adds an entry to the current run, which becomes one record. A full run is appended first.
    fn copy_entry(&mut self, entry: Entry<'_>, write: &mut Sink<'_>) -> Result<(), RegroupError> {
        let group = entry.header.group;
        let index = entry.header.index;

        // Count an uncommitted entry against `tail_bytes_left`, and fail if it does not fit.
        // Dropping it is not an option, because this replica may have acknowledged it to its
        // leader.
        if index > self.commit {
            let left = self.tail_bytes_left.checked_sub(entry.bytes.len());
            self.tail_bytes_left = left.ok_or(self.does_not_fit())?;
        }

        if self.entries.len() + entry.bytes.len() > self.batch_bytes_max {
            self.write_collected_entries(write)?;
        }

        let first = self.run.map_or(index, |run| run.first);
        self.run = Some(Run { group, first, last: index, last_term: entry.header.term });
        self.entries.extend_from_slice(entry.bytes);
        Ok(())
    }

    /// Writes the collected entries as one record.
    fn write_collected_entries(&mut self, write: &mut Sink<'_>) -> Result<(), RegroupError> {
        let Some(Run { group, first, last, last_term }) = self.run.take() else { return Ok(()) };

        // The WAL must not be full, and the entries must fit. Their size is checked with
        // `has_internal_room`, because they may include a leader's internal entries, which can be
        // larger than `has_room` allows for a client's.
        if !self.wal.has_room(0) || !self.wal.has_internal_room(self.entries.len()) {
            return Err(self.does_not_fit());
        }

        let commit = self.commit.min(last);
        let bytes = &self.entries;
        self.wal.append(Record::Entries { group, first, last, last_term, commit, bytes });
        self.entries.clear();
        self.write_batch(write)
    }

    /// Seals the pending WAL batch, if any, and passes it to `write`.
    fn write_batch(&mut self, write: &mut Sink<'_>) -> Result<(), RegroupError> {
        // Every new segment starts as zeros, so it is ready as soon as it is requested.
        let mut slots = Vec::new();
        self.wal.take_wanted_segments(&mut |slot| slots.push(slot));
        for slot in slots {
            self.wal.on_segment_ready(slot);
        }

        if let Some(batch) = self.wal.seal() {
            write(self.engine, batch, self.wal.in_flight());
            self.wal.on_synced(batch.position);
            self.segments = self.segments.max(batch.slot + 1);
        }

        let is_written = self.wal.appended() == self.wal.synced();
        if is_written { Ok(()) } else { Err(self.does_not_fit()) }
    }

    fn finish(mut self, write: &mut Sink<'_>) -> Result<NewWal, RegroupError> {
        self.write_collected_entries(write)?;
        self.write_batch(write)?;

        // Fail if the new WAL is already full. After the restart, a leader must append an entry in
        // its new term before anything can commit, and without commits no segment is ever freed.
        if !self.wal.has_room(0) {
            return Err(self.does_not_fit());
        }
        Ok(NewWal { segments: self.segments, high_water_mark: self.wal.high_water_mark() })
    }

    fn does_not_fit(&self) -> RegroupError {
        RegroupError::TooLong { engine: self.engine }
    }
}
