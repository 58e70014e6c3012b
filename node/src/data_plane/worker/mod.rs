//! One data thread: the event loop over its I/O ring, and the engines that it runs.
//!
//! # How it works
//!
//! Each iteration of the loop:
//!
//! 1. collects the ring's completed I/O operations, and reads the clock;
//! 2. gives waiting TLS handshakes a time slice, passes the inputs to the engines and the [front],
//!    and calls the engines' `end_turn`;
//! 3. performs the effects that the engines returned, starting with the WAL write;
//! 4. gives the engines a time slice for long-running work;
//! 5. blocks in the ring until something completes or an engine's timer is due.
//!
//! An engine handles all inputs of one iteration as a batch, which results in one WAL write, one
//! message per peer, and one send per connection.
//!
//! # Invariants
//!
//! - The clock is read after the inputs are collected, so no input gets a time earlier than its
//!   arrival.
//! - Each engine has at most one WAL write in flight, and that write's buffer is not touched until
//!   it completes.
//! - A message that does not fit the control plane's mailbox is kept for the next iteration. Only
//!   log events (`Note`) and audit events may be dropped, and the drops are counted.

mod access;
mod buffers;
mod effects;
pub(super) mod front;
mod peers;
mod hosted;
mod open;
mod relays;
mod sockets;

use super::common::{Common, thread_of};
use super::counters::Counters;
use super::error::StartError;
use crate::fatal::Fatal;
use crate::host::clock;
use crate::io::polling::Polling;
use crate::io::ring::{CORE_SIZES, Completion, Park, Ring};
use crate::io::token::{Op, read_token, token};
use crate::mailbox::{Inbox, ToControl, ToCore};
use crate::net::links::{Identity, Links};
use crate::net::{BufferLimits, BufferPool, Net, Overdue, Role};
use crate::storage::wal::Writer;
use engine::budget::node::{Footprint, Measurement};
use engine::effects::EngineUpdate;
use engine::engine::Input;
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use hosted::{Control, Hosted};
use peers::MembersSource;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The time that a stopping thread waits for I/O in flight.
const STOP_MAX: Duration = Duration::from_secs(2);
/// The longest time that the thread sleeps. It bounds the delay that a lost wake-up could cause.
const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The retry interval while a mailbox is full, or snapshots are waiting for the disk.
const BACKLOG_RETRY: Duration = Duration::from_millis(5);

/// The arguments of [`Worker::open`].
pub(super) struct WorkerSetup {
    pub thread: usize,
    pub inbox: Inbox<ToCore>,
    pub common: Arc<Common>,
    pub make_front: Option<Arc<front::MakeFront>>,
}

/// The reason why [`Worker::run`] returned.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Pause {
    /// The mailbox's eventfd (the doorbell) was signalled. The caller yields to its executor, and
    /// calls `run` again.
    DoorbellRung,
    /// The thread has finished stopping.
    Stopped,
}

/// A data thread.
pub(super) struct Worker {
    // Declared first so that it is dropped first: its operations refer to memory in the other
    // fields.
    ring: Ring,
    polling: Polling,
    thread: usize,
    common: Arc<Common>,
    inbox: Inbox<ToCore>,
    control: Control,
    counters: Arc<Counters>,
    engines: Vec<Hosted>,
    front: Option<Box<dyn front::Front>>,
    net: Net,
    /// The limits on its clients' buffers that this thread has whatever the others use.
    buffer_part: BufferLimits,
    links: Links,
    identity: Identity,
    completions: Vec<Completion>,
    /// Sockets that the kernel has accepted, but that have not been added to `net` yet.
    accepted: VecDeque<OwnedFd>,
    /// True if the mailbox's doorbell was signalled.
    is_doorbell_rung: bool,
    /// True if work is left over, so the next iteration must start without sleeping.
    skip_next_sleep: bool,
    /// True while background work is paused, because snapshots are waiting for the disk.
    is_work_paused: bool,
    /// The number of frames received in this iteration.
    frames_received: u64,
    /// A reused buffer for the connections to close.
    slots_to_close: Vec<u32>,
    overdue: Vec<(ConnId, Overdue)>,
    descriptor_shortage: sockets::Shortage,
    slot_shortage: sockets::Shortage,
    /// A reused buffer for the leader hints that one engine reports to the others.
    leader_hints: Vec<EngineUpdate>,
    /// Buffers that split an engine's outgoing frames among its links to one peer, indexed by the
    /// peer's engine number.
    frames_by_peer_engine: Vec<Vec<u8>>,
    /// For each other data thread, the member list that `broadcast_members` has yet to put into its
    /// mailbox, if any.
    unsent_members: Vec<Option<Arc<[u8]>>>,
    /// The deadline for stopping, once a stop has been requested.
    stop_deadline: Option<Time>,
}

/// A fatal error, which stops the node.
pub(super) struct EngineFailure {
    /// The number of the engine that failed.
    pub engine: u32,
    pub reason: Fatal,
}

/// The arguments of the [`Ring::wait`] that follows an iteration of the event loop.
struct NextWait {
    park: Park,
    /// The number of sends that should complete on submission.
    inline_sends: u32,
    timeout: Duration,
}

impl Worker {
    /// Opens this thread's ring and engines.
    pub fn open(setup: WorkerSetup) -> Result<Worker, StartError> {
        let WorkerSetup { thread, inbox, common, make_front } = setup;
        let plan = &common.plan;
        let ring_failed =
            |error| StartError::Io { what: "setting up a data thread's I/O".to_owned(), error };

        let engine_numbers: Vec<u32> =
            (0..plan.engines).filter(|engine| thread_of(*engine, plan.threads) == thread).collect();
        // All engines start with the same member list, so any engine's configuration will do.
        let identity = Identity::of(&(plan.make_config)(engine_numbers[0]));
        let links = Links::new(identity.node, &engine_numbers, identity.engines, identity.peers());
        let engines = engine_numbers.iter().map(|engine| Hosted::open(plan, *engine));
        let engines = engines.collect::<Result<Vec<Hosted>, StartError>>()?;

        let mut ring = Ring::new(CORE_SIZES)?;
        if let Some(cpus) = &plan.cpus
            && plan.writer == Writer::Mapped
        {
            // The mapped WAL writer syncs on a worker thread. Pin that worker to the event loop's
            // CPU, because running it on another CPU costs a third of the throughput.
            ring.pin_workers_to(cpus[thread]).map_err(ring_failed)?;
        }

        let memory = plan.memory / u64::from(plan.threads);
        let mut net =
            Net::new(&mut ring, plan.listener.as_raw_fd(), plan.connection_limits, memory)
                .map_err(ring_failed)?;
        net.set_security(plan.security.clone());

        let mut worker = Worker {
            ring,
            polling: Polling::new(plan.cpu_limit),
            thread,
            inbox,
            control: Control::new(plan.to_control.clone()),
            counters: Arc::clone(&common.counters[thread]),
            engines,
            front: make_front.map(|make| make(thread)),
            net,
            buffer_part: BufferLimits::MOST,
            links,
            identity,
            completions: Vec::with_capacity(CORE_SIZES.completions as usize),
            accepted: VecDeque::new(),
            is_doorbell_rung: false,
            skip_next_sleep: false,
            is_work_paused: false,
            frames_received: 0,
            slots_to_close: Vec::new(),
            overdue: Vec::new(),
            descriptor_shortage: sockets::Shortage::default(),
            slot_shortage: sockets::Shortage::default(),
            leader_hints: Vec::new(),
            frames_by_peer_engine: Vec::new(),
            unsent_members: vec![None; common.mailboxes.len()],
            stop_deadline: None,
            common: Arc::clone(&common),
        };
        worker.arm_doorbell().map_err(ring_failed)?;
        Ok(worker)
    }

    /// Runs the event loop until the thread's doorbell (its wake-up signal) rings, or the thread
    /// has stopped.
    pub fn run(&mut self) -> Result<Pause, EngineFailure> {
        loop {
            let next_wait = self.run_iteration()?;
            if self.is_finished() {
                self.close_wals()?;
                return Ok(Pause::Stopped);
            }

            self.wait(next_wait).map_err(|error| self.ring_failed(error))?;
            let was_rung = std::mem::take(&mut self.is_doorbell_rung);
            if was_rung {
                return Ok(Pause::DoorbellRung);
            }
        }
    }

    /// Runs one iteration of the event loop. Returns how the thread should wait for the next one.
    fn run_iteration(&mut self) -> Result<NextWait, EngineFailure> {
        let mut completions = std::mem::take(&mut self.completions);
        completions.clear();
        self.ring.drain(&mut completions);

        // Read the clock after draining the completions, so that no input is timestamped before its
        // arrival.
        let now = clock::now();
        for completion in &completions {
            self.on_completion(now, completion)?;
        }
        let completion_count = completions.len();
        let had_input = completions.iter().any(|it| read_token(it.token).0 != Op::Send);
        self.completions = completions;

        // Handle the inputs that are not completions. Another thread rings the mailbox's doorbell
        // when it has left a message or set a flag.
        if self.is_doorbell_rung {
            self.drain_mailbox(now)?;
        }
        self.register_accepted(now).map_err(|error| self.ring_failed(error))?;
        self.advance_handshakes(now)?;
        self.tick(now)?;
        self.borrow_buffer_room();
        self.close_overdue_connections(now)?;
        self.dial_due_links(now).map_err(|error| self.ring_failed(error))?;

        // End the engines' batch of inputs. The front (the server of another protocol, such as
        // Redis) runs before that to add its requests, and after it to handle the replies.
        self.run_front(now, |front, io| front.before_engines(io))?;
        self.end_turn(now)?;
        self.run_front(now, |front, io| front.after_engines(io))?;

        // Send the queued output to the control plane, the other data threads and the sockets.
        self.control.flush(&self.counters);
        self.broadcast_members();
        let inline_sends = self.net.flush(now, &mut self.ring);
        let inline_sends = inline_sends.map_err(|error| self.ring_failed(error))?;

        // Background work, such as creating a snapshot, comes last so that replies do not wait.
        self.run_background_work(now);
        self.update_counters(completion_count);

        // Only an iteration that had input may be followed by polling for more.
        let timeout = self.sleep_max(now);
        let may_poll = had_input && !timeout.is_zero();
        let park = if may_poll { self.polling.next_park(now) } else { Park::Block };
        Ok(NextWait { park, inline_sends, timeout })
    }

    /// Waits for completions, or until the timeout.
    fn wait(&mut self, NextWait { park, inline_sends, timeout }: NextWait) -> io::Result<()> {
        if park == Park::Block {
            // Let the completions of sends end this wait at once. A short iteration for them costs
            // less than the timer that would wake the thread for them later.
            let skipped_completions = 0;
            return self.ring.wait(park, skipped_completions, timeout);
        }

        let sleeps_before = self.ring.stats().sleeps;
        self.ring.wait(park, inline_sends, timeout)?;
        self.polling.on_polled(self.ring.stats().sleeps == sleeps_before);
        Ok(())
    }

    /// Dispatches a completion by its token. The token's index is a position in `self.engines` for
    /// a WAL write, and a connection's slot for a receive, a send or a connect.
    fn on_completion(&mut self, now: Time, completion: &Completion) -> Result<(), EngineFailure> {
        let (op, index) = read_token(completion.token);
        let done = match op {
            Op::Ignored => Ok(()),
            Op::Bell => {
                self.is_doorbell_rung = true;
                self.arm_doorbell()
            }
            Op::Write => {
                let hosted = &mut self.engines[index as usize];
                let written = hosted.on_wal_completion(
                    now,
                    &mut self.ring,
                    completion.result,
                    &self.counters,
                );
                return written.map_err(|fatal| hosted.failure(fatal));
            }
            Op::Accept => self.on_accept(now, completion),
            Op::Receive if self.net.role(index) == Role::Stream => {
                self.on_stream_receive(now, completion, index)
            }
            Op::Receive => self.on_receive(now, completion, index, BufferPool::Clients),
            Op::ReceivePeer => self.on_receive(now, completion, index, BufferPool::Peers),
            Op::Send => {
                let sent = self.net.on_send(now, completion, index);
                self.report_drained(now, index);
                self.net.release_if_done(index);
                self.on_io_outcome(now, index, sent)
            }
            Op::Connect => self.on_connect(now, completion.result, index),
        };
        done.map_err(|error| self.ring_failed(error))
    }

    /// Handles the messages and the flags with which other threads signal this one.
    fn drain_mailbox(&mut self, now: Time) -> Result<(), EngineFailure> {
        while let Some(message) = self.inbox.take() {
            self.on_message(now, message)?;
        }

        // Lost files and a request to stop are signalled by flags, which a full mailbox cannot
        // lose.
        if self.common.lost_files.get().is_some() {
            for hosted in &mut self.engines {
                hosted.on(now, Input::FilesLost);
            }
        }
        if self.stop_deadline.is_none() && self.common.stopping.load(Ordering::Acquire) {
            self.stop_deadline = Some(now + STOP_MAX);
        }
        Ok(())
    }

    /// Handles a message from the control plane or from another data thread. Most messages report
    /// the result of a file job, and become an input of the engine that requested the job.
    fn on_message(&mut self, now: Time, message: ToCore) -> Result<(), EngineFailure> {
        match message {
            ToCore::SegmentReady { engine, slot } => {
                let hosted = self.hosted(engine);
                hosted.on_segment(now, slot).map_err(|fatal| hosted.failure(fatal))?;
            }
            ToCore::SnapshotSaved { engine, group, index } => {
                self.hosted(engine).on(now, Input::SnapshotSaved { group, index });
            }
            ToCore::SnapshotRead { engine, group, piece } => {
                self.hosted(engine).on(now, Input::SnapshotRead { group, piece: &piece })
            }
            ToCore::PieceRead { engine, read, bytes } => self
                .hosted(engine)
                .on(now, Input::PieceRead { read: &read, bytes: bytes.as_deref() }),
            ToCore::Checked { engine, file, is_intact } => {
                self.hosted(engine).on(now, Input::Checked { file: &file, is_intact })
            }
            ToCore::PageSaved { engine, group, page } => {
                self.hosted(engine).on(now, Input::PageSaved { group, page })
            }
            ToCore::PageLoaded { engine, group, page, file } => self
                .hosted(engine)
                .on(now, Input::PageLoaded { group, page, file: file.as_deref() }),
            ToCore::Update(EngineUpdate::Nodes(nodes)) => {
                let applied = self.on_members(now, MembersSource::OtherThread, &nodes);
                applied.map_err(|error| self.ring_failed(error))?;
            }
            ToCore::Update(update) => {
                for hosted in &mut self.engines {
                    hosted.on(now, Input::of(&update));
                }
            }
            ToCore::Across { engine, frame } => {
                // The frame has left the mailbox, so it no longer counts against the budget.
                self.common.cross_engine_budgets[self.thread].release(frame.len());
                self.send_to_engine(now, engine, frame);
            }
            ToCore::Report { engine, json } => {
                self.hosted(engine).on(now, Input::Report { json: &json });
            }
            ToCore::Measured(host) => self.on_host_measured(now, &host),
            ToCore::Resized(budgets) => {
                for hosted in &mut self.engines {
                    hosted.on(now, Input::Resized(&budgets));
                }
            }
            ToCore::Resign { engine } => self.hosted(engine).on(now, Input::Resign),
            ToCore::Status { ticket } => {
                for hosted in &self.engines {
                    let status = Box::new(hosted.engine.status(now));
                    self.control.send(ToControl::Status { ticket, status });
                }
            }
            ToCore::Socket { socket, read } => {
                let taken = self.adopt_moved_socket(now, socket, &read);
                taken.map_err(|error| self.ring_failed(error))?;
            }
        }
        Ok(())
    }

    fn on_host_measured(&mut self, now: Time, host: &Measurement) {
        self.update_buffer_limits();

        let used = &self.share_footprints();
        for hosted in &mut self.engines {
            hosted.on(now, Input::Measured { host, used });
        }
    }

    /// Publishes the footprints of this thread's engines, and returns that of the node.
    fn share_footprints(&self) -> Footprint {
        let footprints = &self.common.footprints;
        for hosted in &self.engines {
            footprints[hosted.number as usize].store(hosted.engine.footprint());
        }
        self.common.footprint()
    }

    fn tick(&mut self, now: Time) -> Result<(), EngineFailure> {
        for hosted in &mut self.engines {
            hosted.feed_wall_clock(now);
            hosted.engine.set_clients_full(self.net.is_nearly_full());
            if self.net.is_full() {
                hosted.engine.on_clients_exhausted();
            }

            if hosted.engine.wake_at() <= now {
                hosted.on(now, Input::Tick);
            }
            hosted.retry_opens(now).map_err(|fatal| hosted.failure(fatal))?;
        }
        Ok(())
    }

    /// The time for which the thread may sleep before its next iteration.
    fn sleep_max(&mut self, now: Time) -> Duration {
        let skip_next_sleep = std::mem::take(&mut self.skip_next_sleep);
        if skip_next_sleep {
            return Duration::ZERO;
        }

        let engines = self.engines.iter().map(Hosted::wake_at);
        let front = self.front.iter().map(|it| it.wake_at());
        let others =
            [self.net.wake_at(), self.links.wake_at(), self.stop_deadline.unwrap_or(Time::MAX)];
        let wake_at = engines.chain(front).chain(others).min().unwrap_or(Time::MAX);

        let unsent_members = self.unsent_members.iter().any(Option::is_some);
        let waits = self.control.is_waiting() || self.is_work_paused || unsent_members;
        let most = if waits { BACKLOG_RETRY } else { SLEEP_MAX };
        wake_at.since(now).min(most)
    }

    fn is_finished(&self) -> bool {
        let Some(stop_deadline) = self.stop_deadline else { return false };
        let syncing = self.engines.iter().any(|hosted| hosted.wal.is_busy());
        (!syncing && self.net.is_quiet()) || clock::now() >= stop_deadline
    }

    /// Closes each engine's WAL, so that the next start can tell damage to its end from a torn
    /// write. The engines get no further input. This waits for the disk without a limit: the
    /// server's watchdog ends a stop that hangs.
    fn close_wals(&mut self) -> Result<(), EngineFailure> {
        for (engine_index, hosted) in self.engines.iter_mut().enumerate() {
            // A WAL with a write in flight starts to close when that write completes.
            if hosted.wal.is_busy() {
                continue;
            }
            let just_synced = None;
            let started = hosted.close_wal(
                just_synced,
                &mut self.ring,
                token(Op::Write, engine_index as u64),
            );
            started.map_err(|fatal| hosted.failure(fatal))?;
        }

        while self.engines.iter().any(|hosted| hosted.wal.is_busy()) {
            self.await_closing_writes()?;
        }
        Ok(())
    }

    /// Waits for the ring once, and takes the next step of closing each WAL whose write has
    /// completed. All other completions are discarded.
    fn await_closing_writes(&mut self) -> Result<(), EngineFailure> {
        let inline_sends = 0;
        let waited = self.ring.wait(Park::Block, inline_sends, SLEEP_MAX);
        waited.map_err(|error| self.ring_failed(error))?;
        self.completions.clear();
        self.ring.drain(&mut self.completions);

        for completion in &self.completions {
            let (Op::Write, engine_index) = read_token(completion.token) else { continue };
            let hosted = &mut self.engines[engine_index as usize];
            let closing = hosted.on_closing_write(&mut self.ring, completion);
            closing.map_err(|fatal| hosted.failure(fatal))?;
        }
        Ok(())
    }

    fn update_counters(&mut self, completions: usize) {
        let stats = self.ring.stats();
        self.counters.turns.add(1);
        self.counters.completions.add(completions as u64);
        self.counters.enters.set(stats.enters);
        self.counters.sleeps.set(stats.sleeps);

        self.counters.bytes_out.set(self.net.bytes_out());
        self.counters.connections.set(self.net.count() as u64);
        self.counters.input_bytes.set(self.net.buffered().input as u64);
        self.counters.output_bytes.set(self.net.buffered().output as u64);
        self.counters.links_up.set(self.links.up() as u64);
        self.counters.links_plain.set(self.net.plain_peers() as u64);
        self.counters.tls_handshakes.set(self.net.handshakes_completed());

        if self.frames_received > 0 {
            self.counters.batch_frames.record(std::mem::take(&mut self.frames_received));
        }
    }

    fn arm_doorbell(&mut self) -> io::Result<()> {
        self.ring.read_event(self.inbox.bell().as_raw_fd(), token(Op::Bell, 0))
    }

    fn hosted(&mut self, engine: u32) -> &mut Hosted {
        let engine_index = self.index_of_engine(engine);
        &mut self.engines[engine_index]
    }

    /// The index of an engine among this thread's engines.
    fn index_of_engine(&self, engine: u32) -> usize {
        let engine_index = self.engines.iter().position(|hosted| hosted.number == engine);
        engine_index.expect("the engine is on this thread")
    }

    /// Converts an I/O ring failure into a fatal error. The error stops all engines of this thread.
    fn ring_failed(&self, error: io::Error) -> EngineFailure {
        self.engines[0].failure(Fatal::Ring(error.to_string()))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Cancel all I/O before the fields are dropped, because operations in flight point into the
        // buffers of the engines and connections.
        self.ring.cancel_all(STOP_MAX);
    }
}
