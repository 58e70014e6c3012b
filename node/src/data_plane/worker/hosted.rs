//! `Hosted` is one engine as a data thread owns it, together with its pending effects and WAL
//! files. This module starts its WAL writes, and sends its requests to the control plane.

use super::EngineFailure;
use super::open::{self, Opened};
use crate::data_plane::counters::Counters;
use crate::data_plane::error::StartError;
use crate::data_plane::plan::Plan;
use crate::fatal::Fatal;
use crate::host::clock;
use crate::io::ring::{Completion, Ring};
use crate::mailbox::{Post, ToControl};
use crate::storage::files;
use crate::storage::wal::{self, Wal};
use engine::effects::{Effects, EngineUpdate, Note};
use engine::engine::{Engine, Input};
use engine::ids::Position;
use engine::time::{Duration, Time};
use engine::wal::Closing;
use std::collections::VecDeque;
use std::path::Path;
use std::sync::Arc;

/// New log and telemetry events (`Note`) are dropped while `Control::backlog` has at least this
/// many messages.
const BACKLOG_NOTES_MAX: usize = 1024;
/// New audit events are dropped while `Control::backlog` has at least this many messages.
const BACKLOG_AUDIT_MAX: usize = 8192;

/// An engine with its pending effects and its WAL files.
pub(super) struct Hosted {
    /// The engine's number within the node.
    pub number: u32,
    pub engine: Engine,
    pub effects: Effects,
    pub wal: Wal,
    write_began: Time,
    /// The time at which `feed_wall_clock` next passes the wall-clock time to the engine.
    wall_clock_at: Time,
    /// The slot and retry time of each segment that could not be opened because no file descriptor
    /// was free.
    unopened: Vec<(u32, Time)>,
}

impl Hosted {
    /// Opens an engine from disk, and repairs it if that is necessary and possible.
    pub fn open(plan: &Plan, number: u32) -> Result<Hosted, StartError> {
        let Opened { mut engine, effects, wal } = open::open(plan, number)?;
        if let Some(journal) = &plan.journal {
            engine.offer_journal(journal.id());
        }

        Ok(Hosted {
            number,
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

    /// Attributes a fatal error to this engine.
    pub fn failure(&self, reason: Fatal) -> EngineFailure {
        EngineFailure { engine: self.number, reason }
    }

    /// Passes the wall-clock time to the engine, at most once a second.
    pub fn feed_wall_clock(&mut self, now: Time) {
        if now >= self.wall_clock_at {
            self.wall_clock_at = now + Duration::from_secs(1);
            self.on(now, Input::Calendar { unix_ms: clock::unix_ms() });
        }
    }

    /// Submits the WAL write that the engine has requested, if any.
    pub fn start_wal_write(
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
        // SAFETY: the engine keeps these bytes in place and unchanged until `Input::Synced`. Only
        // `on_wal_completion` sends that, after the completion. A stopping thread cancels its I/O
        // before it drops its engines.
        unsafe { self.wal.start(ring, &write, bytes, token) }
    }

    /// Handles a completion of the WAL write, and tells the engine once the whole write is durable.
    pub fn on_wal_completion(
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

    /// Starts the next step of closing the WAL. `synced` is the position of the write that has just
    /// completed, if any. The WAL is closed once it is no longer busy.
    pub fn close_wal(
        &mut self,
        synced: Option<Position>,
        ring: &mut Ring,
        token: u64,
    ) -> Result<(), Fatal> {
        match self.engine.close(synced) {
            // SAFETY: as in `start_wal_write`. The bytes stay until the next step, which follows
            // the completion.
            Closing::Write(write) => unsafe {
                self.wal.start(ring, &write, self.engine.in_flight(), token)
            },
            Closing::Sync => {
                self.wal.store_tail()?;
                self.close_wal(None, ring, token)
            }
            Closing::Done(mark) => self.wal.store_last_mark(mark),
        }
    }

    /// Like [`Hosted::on_wal_completion`], while the WAL is being closed.
    pub fn on_closing_write(
        &mut self,
        ring: &mut Ring,
        completion: &Completion,
    ) -> Result<(), Fatal> {
        match self.wal.on_completion(ring, completion.result)? {
            Some(position) => self.close_wal(Some(position), ring, completion.token),
            None => Ok(()),
        }
    }

    /// Opens a newly prepared segment, and tells the engine. If no descriptor is free, the open is
    /// retried later.
    pub fn on_segment(&mut self, now: Time, slot: u32) -> Result<(), Fatal> {
        match self.wal.reopen(slot) {
            Ok(()) => self.on(now, Input::SegmentReady { slot }),
            Err(error) if files::is_out_of_descriptors(&error) => {
                tracing::warn!(
                    slot,
                    engine = self.number,
                    "waiting for a free file descriptor to open a WAL segment"
                );
                self.unopened.push((slot, now + files::DESCRIPTOR_RETRY));
            }
            Err(error) => {
                let what = format!("segment {slot} of engine {}", self.number);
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

    /// Sends the control plane the effects that it must perform, such as saving snapshots. Calls
    /// `on_leader_hint` with each update for the node's other engines.
    pub fn forward_effects(
        &mut self,
        control: &mut Control,
        counters: &Counters,
        mut on_leader_hint: impl FnMut(EngineUpdate),
    ) {
        let engine = self.number;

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

        // File jobs are rare, and checking for them is cheaper than an empty `drain`.
        if !self.effects.files.is_empty() {
            for job in self.effects.files.drain(..) {
                control.send(ToControl::File { engine, job });
            }
        }
        for job in self.effects.pages.drain(..) {
            control.send(ToControl::Page { engine, job });
        }

        let wants_report = self.effects.report.take().is_some();
        if wants_report {
            control.send(ToControl::Report { engine });
        }

        // Audit events are rare too.
        if !self.effects.audit.is_empty() {
            for event in self.effects.audit.drain(..) {
                control.audit(engine, event, counters);
            }
        }
        for note in self.effects.notes.drain(..) {
            if let Some(update) = EngineUpdate::of(&note) {
                on_leader_hint(update);
            }
            control.note(engine, note);
        }
    }
}

/// The maximum number of probes and roll calls that one thread has queued for the control plane.
const PROBES_QUEUED_MAX: usize = 4;
/// The same limit for connections to be relayed. One client opens one for each engine at once.
const RELAYS_QUEUED_MAX: usize = 64;

/// Sends messages to the control plane, and keeps a backlog of those that do not fit the control
/// plane's mailbox.
pub(super) struct Control {
    post: Post<ToControl>,
    backlog: VecDeque<ToControl>,
    notes_dropped: u64,
    /// Counts the queued probes and roll calls. Each of them holds a clone of this `Arc`, so the
    /// reference count is their number plus one.
    probe_permits: Arc<()>,
    /// The same for relayed connections.
    relay_permits: Arc<()>,
}

impl Control {
    pub fn new(post: Post<ToControl>) -> Control {
        Control {
            post,
            backlog: VecDeque::new(),
            notes_dropped: 0,
            probe_permits: Default::default(),
            relay_permits: Default::default(),
        }
    }

    /// Returns a permit to pass one address probe (`Reach`) or `RollCall` to the control plane, or
    /// `None` if `PROBES_QUEUED_MAX` are already queued. Their number is limited because each keeps
    /// its caller's socket open.
    pub fn probe_permit(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.probe_permits) <= PROBES_QUEUED_MAX)
            .then(|| self.probe_permits.clone())
    }

    /// Like [`Self::probe_permit`], for a connection to be relayed.
    pub fn relay_permit(&self) -> Option<Arc<()>> {
        (Arc::strong_count(&self.relay_permits) <= RELAYS_QUEUED_MAX)
            .then(|| self.relay_permits.clone())
    }

    /// Sends a message to the control plane. Appends it to `backlog` instead if the mailbox is
    /// full, or if earlier messages are still waiting.
    ///
    /// `backlog` needs no size check here. Each request from an engine concerns one of its WAL
    /// segments, Raft groups or in-memory snapshots. An engine has a bounded number of those, so it
    /// has a bounded number of outstanding requests.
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
