//! Opens an engine from its files, and tells damage from data that this version cannot use.

use crate::data_plane::error::{Damage, StartError};
use crate::data_plane::plan::Plan;
use crate::host::clock;
use crate::storage::snapshots::{self, LoadError};
use crate::storage::wal::segments::{self, ReadError};
use crate::storage::wal::{Wal, high_water};
use crate::storage::{conflicts, pages, stamps};
use engine::cluster::repair::Peers;
use engine::effects::Effects;
use engine::engine::{DamagedReplica, Disk, Engine, EngineConfig, Input, OpenError};
use engine::ids::{GroupId, Incarnation, Index};
use engine::wal::{Replay, SEGMENTS_MIN, Torn, WalConfig, WalError, batch};
use memmap2::Mmap;
use std::path::{Path, PathBuf};
use std::{fs, io};

const REBUILDS: &str = "The replica is rebuilt from the other nodes, once they have a majority without it. Until then it keeps its files. Check the disk";
const CRASHED: &str = "the last run did not stop in order. Fencing tokens, versions and ids skip ahead, in case the disk has lost its last writes";
const DROPPED: &str = "dropped an incomplete batch at the end of the WAL. After a power failure this is normal, and the batch was not acknowledged. Otherwise check the disk";

/// An engine that is ready for its first iteration.
pub(super) struct Opened {
    pub engine: Engine,
    pub effects: Effects,
    pub wal: Wal,
}

/// Opens an engine. If its WAL is damaged and repair is allowed, resets its data and opens an empty
/// engine.
pub(super) fn open(plan: &Plan, engine_number: u32) -> Result<Opened, StartError> {
    let opening =
        Opening { plan, engine_number, dir: segments::engine_dir(&plan.data_dir, engine_number) };
    loop {
        match (opening.open_as_is(), &plan.repair) {
            (Err(StartError::Damaged { error, .. }), Some(repair)) => {
                repair.reset(engine_number, error)?
            }
            (opened, _) => return opened,
        }
    }
}

struct Opening<'a> {
    plan: &'a Plan,
    engine_number: u32,
    dir: PathBuf,
}

/// An engine's segment files.
#[derive(Default)]
struct Segments {
    maps: Vec<(u32, Mmap)>,
    /// The files that were cut short. Recovery treats them as missing.
    short: Vec<PathBuf>,
}

impl Opening<'_> {
    /// Opens the engine without repairing it.
    fn open_as_is(&self) -> Result<Opened, StartError> {
        let Opening { plan, engine_number, ref dir } = *self;
        let marks = high_water::load(&plan.data_dir, engine_number)
            .map_err(self.failed("reading the WAL's high-water mark"))?;
        self.check_wal_not_lost(&marks)?;

        // A new engine gets its first segment files here.
        segments::ensure_sparse(dir, plan.segment_bytes, plan.writer)
            .map_err(self.failed("creating WAL segments"))?;
        let Segments { maps, short: short_files } = self.map_segments(&marks)?;

        let mut effects = Effects::default();
        let mut engine = self.recover(&maps, &marks, &mut effects)?;
        // The replay may have moved message bodies to page files, whose names are not durable yet.
        pages::sync(dir).map_err(self.failed("saving pages"))?;

        // Give the engine what earlier runs have recorded outside the WAL.
        feed_clock_readings(&mut engine, dir, &mut effects);
        self.feed_conflicts(&mut engine, &mut effects)?;

        self.log_losses(&engine, &maps);
        for replica in engine.damaged() {
            self.save_log(replica, &maps).map_err(self.failed("saving a damaged replica's log"))?;
        }

        // The clean-up changes the segment files, and requires that they are no longer mapped.
        drop(maps);
        self.clean_up_segments(&short_files, engine.torn())?;
        let wal = self.open_for_writing(&engine)?;
        Ok(Opened { engine, effects, wal })
    }

    /// Succeeds if the engine has a WAL, or is new. Otherwise it has lost its data, and must not
    /// start.
    fn check_wal_not_lost(&self, marks: &high_water::Found) -> Result<(), StartError> {
        let Opening { plan, engine_number, ref dir } = *self;
        let has_wal = segments::list(dir).is_ok_and(|segments| !segments.is_empty());
        let repair_allows_new =
            plan.repair.as_ref().is_none_or(|repair| repair.may_be_new(engine_number));
        if has_wal || (repair_allows_new && marks.is_absent_or_zero()) {
            return Ok(());
        }
        Err(StartError::Missing { engine: engine_number, dir: dir.clone(), peers: self.peers() })
    }

    /// Passes the engine the conflicts that earlier runs have recorded in marker files. In a
    /// conflict, a replica has committed entries that its leader lacks.
    fn feed_conflicts(&self, engine: &mut Engine, effects: &mut Effects) -> Result<(), StartError> {
        let conflicts = conflicts::load(&self.dir).map_err(self.failed("listing snapshots"))?;
        for (group, leader) in conflicts {
            engine.on(clock::now(), Input::Conflict { group, leader }, effects);
        }
        Ok(())
    }

    /// Removes the `short` segment files, erases the `torn` writes, and evicts what recovery has
    /// read from the page cache. The segments must no longer be mapped.
    fn clean_up_segments(&self, short: &[PathBuf], torn: &[Torn]) -> Result<(), StartError> {
        // Recovery has succeeded without the short segments, so they were free.
        short.iter().try_for_each(fs::remove_file).map_err(self.failed("removing a segment"))?;
        segments::erase(&self.dir, torn)
            .map_err(self.failed("erasing a torn write from the WAL"))?;
        segments::evict(&self.dir).map_err(self.failed("opening WAL segments"))
    }

    /// Opens the recovered WAL for writing, and saves the high-water mark, which records how far
    /// the WAL is known to be durable. The mark can safely include everything that recovery found,
    /// because the segments were synced before they were read.
    fn open_for_writing(&self, engine: &Engine) -> Result<Wal, StartError> {
        let Opening { plan, engine_number, ref dir } = *self;
        let journal = plan.journal.as_ref().map(|journal| journal.member(engine_number));
        let mut wal = Wal::open(dir, plan.writer, plan.segment_bytes, journal)
            .map_err(self.failed("opening WAL segments"))?;
        let mark_files =
            high_water::create(&plan.data_dir, engine_number, engine.high_water_mark())
                .map_err(self.failed("writing the WAL's high-water mark"))?;
        wal.set_high_water_files(mark_files);
        Ok(wal)
    }

    /// Maps the WAL's segments for recovery. Files that are too short are listed separately.
    fn map_segments(&self, marks: &high_water::Found) -> Result<Segments, StartError> {
        let mut found = Segments::default();
        let listed = segments::list(&self.dir).map_err(self.failed("listing WAL segments"))?;
        for (slot, path) in listed {
            let damaged = |offset, what| self.damaged(WalError::Damaged { slot, offset, what });
            let length = fs::metadata(&path).map_err(self.failed("listing WAL segments"))?.len();
            if length < self.plan.segment_bytes {
                // Skipping this file is safe only if recovery would notice that the WAL has lost
                // its end. Recovery needs a non-zero high-water mark for that.
                if marks.is_absent_or_zero() {
                    return Err(damaged(length, "the file was cut short"));
                }
                tracing::warn!(
                    engine = self.engine_number,
                    "{path:?} was cut short, and counts as missing"
                );
                found.short.push(path);
                continue;
            }

            let map =
                segments::map(&path, self.plan.segment_bytes).map_err(|error| match error {
                    ReadError::Lost { offset } => damaged(offset, "the disk cannot read it"),
                    ReadError::Io(error) => self.failed("mapping WAL segments")(error),
                })?;
            found.maps.push((slot, map));
        }
        Ok(found)
    }

    /// Rebuilds the engine from its files. A damaged replica is tolerated only if the other nodes
    /// form a majority without this one.
    fn recover(
        &self,
        maps: &[(u32, Mmap)],
        marks: &high_water::Found,
        effects: &mut Effects,
    ) -> Result<Engine, StartError> {
        let Opening { plan, engine_number, .. } = *self;
        let mut config = (plan.make_config)(engine_number);

        // An engine that a repair has reset has forgotten its votes. Without an incarnation, it
        // does not create its initial Raft groups again.
        if plan.repair.as_ref().is_some_and(|repair| repair.was_reset(engine_number)) {
            config.incarnation = Incarnation::NONE;
        }

        let engine = self.replay(config, maps, marks, effects)?;
        match engine.damaged().first() {
            Some(replica) if self.peers() != Peers::Majority => Err(self.damaged(replica.clone())),
            _ => Ok(engine),
        }
    }

    /// Replays the WAL, and loads the snapshots that it names.
    ///
    /// The engine learns only that a snapshot did not load, and not why. A file that has another
    /// version's format, or whose read fails with an error that does not mean lost data, may be
    /// intact, and must not be treated as damaged. The first such error is therefore fatal, and
    /// overrides the engine's result.
    fn replay(
        &self,
        config: EngineConfig,
        maps: &[(u32, Mmap)],
        marks: &high_water::Found,
        effects: &mut Effects,
    ) -> Result<Engine, StartError> {
        let Opening { plan, engine_number, ref dir } = *self;

        // `Engine::open` calls this closure for each snapshot that it needs.
        let mut fatal_load_error = None;
        let mut load_snapshot = |group: GroupId, index: Index, on_piece: &mut dyn FnMut(&[u8])| {
            let loaded = (plan.load_snapshot)(engine_number, group, index, on_piece);
            match loaded {
                Ok(exists) => exists,
                Err(error) => {
                    tracing::error!("{error}");
                    if fatal_load_error.is_none() {
                        fatal_load_error = self.fatal_if_maybe_intact(group, index, error);
                    }
                    false
                }
            }
        };

        let disk = Disk {
            segments: &slices(maps),
            sparse: &segments::list_sparse(dir).map_err(self.failed("listing WAL segments"))?,
            high_water_mark: marks.copies(),
            pages: &pages::prepare(dir).map_err(self.failed("listing pages"))?,
            page_files: Some(&mut pages::Opening(dir)),
            snapshot: &mut load_snapshot,
        };
        let opened = Engine::open(config, clock::now(), disk, effects);

        match (fatal_load_error, opened) {
            (Some(error), _) => Err(error),
            (None, Ok(engine)) => Ok(engine),
            (None, Err(OpenError::Wal(damage))) if damage.is_damage() => Err(self.damaged(damage)),
            (None, Err(error)) => Err(StartError::Open { engine: engine_number, error }),
        }
    }

    /// Returns the reason not to start, if a snapshot that could not be loaded may be intact.
    fn fatal_if_maybe_intact(
        &self,
        group: GroupId,
        index: Index,
        error: LoadError,
    ) -> Option<StartError> {
        match error {
            LoadError::Damaged { .. } => None,
            LoadError::OtherVersion { .. } => {
                let error = OpenError::UnsupportedSnapshot { group, index };
                Some(StartError::Open { engine: self.engine_number, error })
            }
            LoadError::Io { path, why } => {
                let what = format!("reading the snapshot {}", path.display());
                Some(StartError::Io { what, error: why })
            }
        }
    }

    /// Copies a damaged replica's entries out of the WAL, which may free them.
    fn save_log(&self, replica: &DamagedReplica, maps: &[(u32, Mmap)]) -> io::Result<()> {
        let segment_bytes = self.plan.segment_bytes;
        let config = WalConfig { segment_bytes, segments_max: SEGMENTS_MIN, groups: Vec::new() };

        snapshots::save_log(&self.dir, replica.group, replica.snapshot, |file| {
            let mut written = Ok(());
            let mut copy_entry = |replay: Replay<'_>| {
                if let Replay::Entry(entry) = replay
                    && entry.header.group == replica.group
                    && written.is_ok()
                {
                    written = file.write_all(entry.bytes);
                }
            };
            let recovered =
                engine::wal::Wal::recover(config, 0, &slices(maps), None, &mut copy_entry);
            recovered.map_err(io::Error::other)?;
            written
        })
    }

    /// Logs the replicas and the WAL batches without which the engine starts.
    fn log_losses(&self, opened: &Engine, maps: &[(u32, Mmap)]) {
        let engine = self.engine_number;
        for replica in opened.damaged() {
            let group = replica.group;
            tracing::error!(%group, shard = %group.label(), engine, "{replica}. {REBUILDS}");
        }

        if opened.shards().iter().any(|it| it.raft().has_unrecorded_loss()) {
            tracing::warn!(engine, "{CRASHED}");
        }

        for &Torn { slot, offset } in opened.torn() {
            let map = maps.iter().find(|(mapped, _)| *mapped == slot);
            let header = map.and_then(|(_, map)| batch::unverified_header(map, offset as usize));
            let (records, bytes) = header.map(|it| (it.records, it.length)).unzip();
            tracing::warn!(engine, slot, offset, records, bytes, "{DROPPED}");
        }
    }

    fn peers(&self) -> Peers {
        self.plan.repair.as_ref().map_or(Peers::None, |repair| repair.peers())
    }

    fn damaged(&self, error: impl Into<Damage>) -> StartError {
        StartError::Damaged { engine: self.engine_number, error: error.into(), peers: self.peers() }
    }

    fn failed(&self, what: &str) -> impl FnOnce(io::Error) -> StartError + use<> {
        let what = format!("{what} in {}", self.dir.display());
        move |error| StartError::Io { what, error }
    }
}

fn slices(maps: &[(u32, Mmap)]) -> Vec<(u32, &[u8])> {
    maps.iter().map(|(slot, map)| (*slot, &map[..])).collect()
}

/// Gives a newly opened engine the wall-clock time and the clock readings in its `stamp` file. The
/// engine compares them to compute how long it was down.
fn feed_clock_readings(engine: &mut Engine, dir: &Path, effects: &mut Effects) {
    let boot = stamps::boot_id();
    let stamp = &stamps::load(dir);

    // Read the wall clock first, so that a delay between the two reads can only shorten the
    // measured outage.
    let unix_ms = clock::unix_ms();
    let now = clock::now();
    engine.on(now, Input::Calendar { unix_ms }, effects);
    engine.on(now, Input::Started { boot, stamp }, effects);
}
