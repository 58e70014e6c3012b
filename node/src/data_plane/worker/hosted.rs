//! `Hosted` is one engine as a data thread owns it, together with its pending effects and WAL files. This module opens
//! an engine from disk, starts its WAL writes, and sends its requests to the control plane.

use crate::data_plane::counters::Counters;
use crate::data_plane::error::StartError;
use crate::data_plane::plan::Plan;
use crate::fatal::Fatal;
use crate::host::clock;
use crate::io::ring::Ring;
use crate::mailbox::{Post, ToControl};
use crate::storage::snapshots::LoadError;
use crate::storage::wal::segments::{self, ReadError};
use crate::storage::wal::{self, Wal, high_water};
use crate::storage::{files, pages, stamps};
use engine::effects::{Effects, EngineUpdate, Note};
use engine::engine::{Disk, Engine, Input, OpenError};
use engine::ids::{GroupId, Incarnation, Index};
use engine::time::{Duration, Time};
use engine::wal::WalError;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// New log and telemetry events (`Note`) are dropped while `Control::backlog` has at least this many messages.
const BACKLOG_NOTES_MAX: usize = 1024;
/// New audit events are dropped while `Control::backlog` has at least this many messages.
const BACKLOG_AUDIT_MAX: usize = 8192;

/// An engine with its pending effects and its WAL files.
pub(super) struct Hosted {
    pub index: u32,
    pub engine: Engine,
    pub effects: Effects,
    pub wal: Wal,
    write_began: Time,
    /// The time at which `feed_wall_clock` next passes the wall-clock time to the engine.
    wall_clock_at: Time,
    /// The slot and retry time of each segment that could not be opened because no file descriptor was free.
    unopened: Vec<(u32, Time)>,
}

impl Hosted {
    /// Opens an engine from disk. If the engine's data is damaged and repair is allowed, resets the data and opens an
    /// empty engine.
    pub fn open(plan: &Plan, index: u32) -> Result<Hosted, StartError> {
        loop {
            match (Hosted::open_as_is(plan, index), &plan.repair) {
                (Err(StartError::Damaged { error, .. }), Some(repair)) => {
                    repair.reset(index, error)?;
                }
                (opened, _) => return opened,
            }
        }
    }

    /// Opens an engine from disk, without repairing it.
    ///
    /// Also saves the high-water mark, which records how far the WAL is known to be durable. The mark can safely
    /// include everything that recovery found, because the segments were synced before they were read.
    fn open_as_is(plan: &Plan, index: u32) -> Result<Hosted, StartError> {
        let dir = segments::engine_dir(&plan.data_dir, index);
        let failed = |what: &str| {
            let what = format!("{what} in {}", dir.display());
            move |error| StartError::Io { what, error }
        };
        let (bytes, writer) = (plan.segment_bytes, plan.writer);
        let is_new = segments::list(&dir).map_or(true, |segments| segments.is_empty());
        let marks = high_water::load(&plan.data_dir, index)
            .map_err(failed("reading the WAL's high-water mark"))?;
        let may_be_new = plan.repair.as_ref().is_none_or(|repair| repair.may_be_new(index));
        if is_new && !(may_be_new && marks.allow_new()) {
            return Err(StartError::Missing { engine: index, dir });
        }
        segments::ensure_sparse(&dir, bytes, writer).map_err(failed("creating WAL segments"))?;
        let sparse = &segments::list_sparse(&dir).map_err(failed("listing WAL segments"))?;
        let mut maps = Vec::new();
        for (slot, path) in segments::list(&dir).map_err(failed("listing WAL segments"))? {
            let map = segments::map(&path, bytes);
            maps.push((slot, map.map_err(|error| unmapped(&dir, index, slot, error))?));
        }
        let slices: Vec<(u32, &[u8])> = maps.iter().map(|(slot, map)| (*slot, &map[..])).collect();
        let mut loaded = Ok(Found::No);
        let mut snapshot = |group: GroupId, at: Index, each: &mut dyn FnMut(&[u8])| {
            loaded = match (plan.load_snapshot)(index, group, at, each) {
                Ok(true) => Ok(Found::Yes),
                Ok(false) => Ok(Found::No),
                Err(error) => {
                    tracing::error!("{error}");
                    Err(error)
                }
            };
            matches!(loaded, Ok(Found::Yes))
        };
        let high_water_mark = marks.copies();
        let pages = &pages::prepare(&dir).map_err(failed("listing pages"))?;
        let (snapshot, mut files) = (&mut snapshot, pages::Opening(&dir));
        let page_files = Some(&mut files as _);
        let disk = Disk { segments: &slices, sparse, high_water_mark, pages, page_files, snapshot };
        let mut effects = Effects::default();
        let mut config = (plan.make_config)(index);
        if plan.repair.as_ref().is_some_and(|repair| repair.was_reset(index)) {
            config.incarnation = Incarnation::NONE;
        }
        let mut engine = Engine::open(config, clock::now(), disk, &mut effects)
            .map_err(|error| refusal(index, error, loaded))?;
        pages::sync(&dir).map_err(failed("saving pages"))?;
        feed_start(&mut engine, &dir, &mut effects);
        drop(maps);
        segments::erase(&dir, engine.torn())
            .map_err(failed("erasing a torn write from the WAL"))?;
        segments::evict(&dir).map_err(failed("opening WAL segments"))?;
        let mut wal = Wal::open(&dir, writer, bytes).map_err(failed("opening WAL segments"))?;
        let mark_files = high_water::create(&plan.data_dir, index, engine.high_water_mark());
        wal.set_high_water_files(mark_files.map_err(failed("writing the WAL's high-water mark"))?);
        Ok(Hosted {
            index,
            engine,
            effects,
            wal,
            write_began: Time::ZERO,
            wall_clock_at: Time::ZERO,
            unopened: Vec::new(),
        })
    }

    /// Passes one input to the engine.
    pub fn on(&mut self, now: Time, input: Input<'_>) {
        self.engine.on(now, input, &mut self.effects);
    }

    /// Passes the wall-clock time to the engine, at most once a second.
    pub fn feed_wall_clock(&mut self, now: Time) {
        if now >= self.wall_clock_at {
            self.wall_clock_at = now + Duration::from_secs(1);
            self.on(now, Input::Calendar { unix_ms: clock::unix_ms() });
        }
    }

    /// Submits the WAL write that the engine has requested, if any.
    pub fn start_write(
        &mut self,
        now: Time,
        ring: &mut Ring,
        token: u64,
        counters: &Counters,
    ) -> Result<(), Fatal> {
        let Some(write) = self.effects.write.take() else { return Ok(()) };
        counters.write_bytes.record(write.length as u64);
        self.write_began = now;
        let bytes = self.engine.in_flight();
        // SAFETY: the engine keeps these bytes in place and unchanged until `Input::Synced`. Only `on_written` sends
        // that, after the completion. A stopping thread cancels its I/O before it drops its engines.
        unsafe { self.wal.start(ring, &write, bytes, token) }
    }

    /// Handles a completion of the WAL write, and tells the engine once the whole write is durable.
    pub fn on_written(
        &mut self,
        now: Time,
        ring: &mut Ring,
        result: i32,
        counters: &Counters,
    ) -> Result<(), Fatal> {
        let Some(position) = self.wal.on_completion(ring, result)? else { return Ok(()) };
        counters.sync_us.record_us(now.since(self.write_began));
        self.on(now, Input::Synced { position });
        Ok(())
    }

    /// Opens a newly prepared segment, and tells the engine. If no descriptor is free, the open is retried later.
    pub fn on_segment(&mut self, now: Time, slot: u32) -> Result<(), Fatal> {
        match self.wal.reopen(slot) {
            Ok(()) => self.on(now, Input::SegmentReady { slot }),
            Err(error) if files::is_out_of_descriptors(&error) => {
                tracing::warn!(
                    slot,
                    engine = self.index,
                    "waiting for a free file descriptor to open a WAL segment"
                );
                self.unopened.push((slot, now + files::DESCRIPTOR_RETRY));
            }
            Err(error) => {
                let what = format!("segment {slot} of engine {}", self.index);
                return Err(wal::fatal(Path::new(&what), &error));
            }
        }
        Ok(())
    }

    /// Retries opening the WAL segments that could not be opened for lack of file descriptors.
    pub fn retry_opens(&mut self, now: Time) -> Result<(), Fatal> {
        while let Some((slot, _)) = self.unopened.pop_if(|(_, at)| *at <= now) {
            self.on_segment(now, slot)?;
        }
        Ok(())
    }

    /// Returns the earlier of the engine's next timer and the next retry of opening a WAL segment.
    pub fn wake_at(&self) -> Time {
        let unopened = self.unopened.iter().map(|(_, at)| *at);
        unopened.chain([self.engine.wake_at()]).min().unwrap_or(Time::MAX)
    }

    /// Sends the control plane the effects that it must perform, such as saving snapshots. Calls `learned` with each
    /// update for the node's other engines.
    pub fn forward_effects(
        &mut self,
        control: &mut Control,
        counters: &Counters,
        mut learned: impl FnMut(EngineUpdate),
    ) {
        let engine = self.index;
        for slot in self.effects.surplus_segments.drain(..) {
            self.wal.close(slot);
            control.send(ToControl::RemoveSegment { engine, slot });
        }
        for slot in self.effects.segments.drain(..) {
            control.send(ToControl::MakeSegment { engine, slot });
        }
        for part in self.effects.saves.drain(..) {
            counters.snapshot_bytes_sent.add(part.bytes.len() as u64);
            control.send(ToControl::SaveSnapshot { engine, part });
        }
        for (group, index) in self.effects.drops.drain(..) {
            control.send(ToControl::DropSnapshot { engine, group, index });
        }
        for read in self.effects.reads.drain(..) {
            control.send(ToControl::ReadSnapshot { engine, read });
        }
        for job in self.effects.pages.drain(..) {
            control.send(ToControl::Page { engine, job });
        }
        if self.effects.report.take().is_some() {
            control.send(ToControl::Report { engine });
        }
        if !self.effects.audit.is_empty() {
            for event in self.effects.audit.drain(..) {
                control.audit(engine, event, counters);
            }
        }
        for note in self.effects.notes.drain(..) {
            if let Some(update) = EngineUpdate::of(&note) {
                learned(update);
            }
            control.note(engine, note);
        }
    }
}

/// Classifies the failure to map a WAL segment as damage or an I/O error.
fn unmapped(dir: &Path, engine: u32, slot: u32, error: ReadError) -> StartError {
    match error {
        ReadError::Lost { offset } => {
            let error = WalError::Damaged { slot, offset, what: "the disk cannot read it" };
            StartError::Damaged { engine, error: error.into() }
        }
        ReadError::Io(error) => {
            StartError::Io { what: format!("mapping WAL segments in {}", dir.display()), error }
        }
    }
}

/// Gives a newly opened engine the wall-clock time and the clock readings in its `stamp` file. The engine compares them
/// to compute how long it was down.
fn feed_start(engine: &mut Engine, dir: &Path, effects: &mut Effects) {
    let (boot, stamp) = (stamps::boot_id(), &stamps::load(dir));
    // Read the wall clock first, so that a delay between the two reads can only shorten the measured outage.
    let (unix_ms, now) = (clock::unix_ms(), clock::now());
    engine.on(now, Input::Calendar { unix_ms }, effects);
    engine.on(now, Input::Started { boot, stamp }, effects);
}

/// The result of looking for a snapshot file.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Found {
    Yes,
    No,
}

/// Classifies an error from opening an engine as damage, an I/O error, or intact data that this version cannot use.
/// `loaded` is the result of the last snapshot read.
fn refusal(engine: u32, error: OpenError, loaded: Result<Found, LoadError>) -> StartError {
    match (error, loaded) {
        (
            error @ (OpenError::Wal(WalError::NewerFormat { .. })
            | OpenError::NewerLevel { .. }
            | OpenError::Contradiction { .. }),
            _,
        ) => StartError::Open { engine, error },
        (
            OpenError::Snapshot { group, index },
            Ok(Found::Yes) | Err(LoadError::OtherVersion { .. }),
        ) => StartError::UnsupportedSnapshot { engine, group, index },
        (OpenError::Snapshot { .. }, Err(LoadError::Io { path, why })) => {
            StartError::Io { what: format!("reading the snapshot {}", path.display()), error: why }
        }
        (error, _) => StartError::Damaged { engine, error },
    }
}

/// The maximum number of probes and roll calls that one thread has queued for the control plane.
const PROBES_QUEUED_MAX: usize = 4;

/// Sends messages to the control plane, and keeps a backlog of those that do not fit the control plane's mailbox.
pub(super) struct Control {
    post: Post<ToControl>,
    backlog: VecDeque<ToControl>,
    notes_dropped: u64,
    /// Counts the queued probes and roll calls. Each of them holds a clone of this `Arc`, so the reference count is
    /// their number plus one.
    probe_permits: Arc<()>,
}

impl Control {
    pub fn new(post: Post<ToControl>) -> Control {
        Control {
            post,
            backlog: VecDeque::new(),
            notes_dropped: 0,
            probe_permits: Default::default(),
        }
    }

    /// Returns a permit to pass one address probe (`Reach`) or `RollCall` to the control plane, or `None` if
    /// `PROBES_QUEUED_MAX` are already queued. Their number is limited because each keeps its caller's socket open.
    pub fn probe_permit(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.probe_permits) <= PROBES_QUEUED_MAX)
            .then(|| self.probe_permits.clone())
    }

    /// Sends a message to the control plane. Appends it to `backlog` instead if the mailbox is full, or if earlier
    /// messages are still waiting.
    ///
    /// `backlog` needs no size check here. Each request from an engine concerns one of its WAL segments, Raft groups or
    /// in-memory snapshots. An engine has a bounded number of those, so it has a bounded number of outstanding
    /// requests.
    pub fn send(&mut self, message: ToControl) {
        if !self.backlog.is_empty() {
            self.backlog.push_back(message);
        } else if let Err(message) = self.post.send(message) {
            self.backlog.push_back(message);
        }
    }

    fn note(&mut self, engine: u32, note: Note) {
        if self.backlog.len() < BACKLOG_NOTES_MAX {
            self.send(ToControl::Note { engine, note });
        } else {
            self.notes_dropped += 1;
        }
    }

    fn audit(&mut self, engine: u32, event: engine::audit::Event, counters: &Counters) {
        if self.backlog.len() < BACKLOG_AUDIT_MAX {
            self.send(ToControl::Audit { engine, event });
        } else {
            counters.audit_dropped.add(1);
        }
    }

    /// Sends messages from the backlog until the control plane's mailbox is full.
    pub fn flush(&mut self, counters: &Counters) {
        counters.notes_dropped.set(self.notes_dropped);
        while let Some(message) = self.backlog.pop_front() {
            if let Err(message) = self.post.send(message) {
                self.backlog.push_front(message);
                return;
            }
        }
    }

    /// True if there is a backlog. The thread must then wake up soon to retry.
    pub fn is_waiting(&self) -> bool {
        !self.backlog.is_empty()
    }
}
