//! The state under the client's mutex: the core, the connections, timers, subscriptions
//! and background tasks.
//!
//! This module turns the core's borrowed outcomes into owned answers and errors. Work that may run
//! other code, such as waking a caller, is collected in a `Todo` and done after the mutex is
//! released.

use super::submissions::{NewCall, Submissions, Target};
use super::task::{Context, Task, Tasks};
use crate::core::{
    CallId, Caller, ConnectionError, Core, Event, Feed, Finished, LinkId, Numbering,
    Outcome as CoreOutcome, Phase, Reply, SessionId, SessionKey, SessionLease, Settings,
    ShardRequest, Submission, SubscriptionId,
};
use crate::limits::DIRECT_WRITES_MAX;
use crate::runtime::call::session::{SessionState, SharedLease};
use crate::runtime::call::{
    Answer, CallRequest, Completion, Grant, Op, OwnedReply, Recipient, SlotId, Slots,
};
use crate::runtime::clock::Moment;
use crate::runtime::config::Config;
use crate::runtime::error::Error;
use crate::runtime::net::connections::{Connections, Read, Write};
use crate::runtime::net::handshake::WRONG_PORT;
use crate::runtime::net::inbox::Body;
use bytes::Bytes;
use mio::Registry;
use std::any::Any;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{SystemTime, UNIX_EPOCH};
use wire::Header;

/// The main session, which makes the application's calls and holds its locks and messages.
pub(crate) const SESSION: SessionKey = SessionKey(0);
/// A second session, in which near caches write their buffered changes back to the cluster. It
/// holds no locks or messages.
///
/// A session can have only a limited number of calls in flight. If write-backs used the main
/// session, calls that wait for a write-back could use up that limit, and the write-back could not
/// be sent.
pub(crate) const BUFFER_SESSION: SessionKey = SessionKey(1);
/// The number of sessions per client. Each is opened only in the shards where it is used.
pub(crate) const SESSIONS: u32 = 2;

/// An event for a subscriber.
pub(crate) enum FeedEvent {
    /// The subscription is now served by `node`.
    Subscribed {
        node: u32,
        address: Arc<str>,
    },
    Notification {
        cursor: u64,
        body: Box<[u8]>,
    },
    /// No node serves the subscription at present.
    Outage(Error),
}

/// Work deferred until the client's mutex is released.
#[derive(Default)]
pub(crate) struct Todo {
    pub completions: Vec<Completion>,
    pub write: Option<Write>,
    pub wakes_io_thread: bool,
    pub starts_resolver: bool,
    pub asks_relays: bool,
    pub is_session_closed: bool,
}

impl Todo {
    pub fn is_empty(&self) -> bool {
        let starts_threads = self.starts_resolver || self.asks_relays;
        let has_flag = self.wakes_io_thread || starts_threads || self.is_session_closed;
        self.completions.is_empty() && self.write.is_none() && !has_flag
    }
}

/// The client state that its mutex protects.
pub(crate) struct Inner {
    pub core: Core<CallRequest>,
    pub connections: Connections,
    /// The time at which the I/O thread's sleep ends, or `None` if the thread is awake or being
    /// woken.
    pub io_sleeps_until: Option<Moment>,
    pub(super) slots: Arc<Slots>,
    pub(super) submissions: Arc<Submissions>,
    /// True while the submission queue is open.
    pub(super) is_batching: bool,
    /// An empty vector, which takes turns with that of the submission queue.
    batch: Vec<NewCall>,
    /// The latest call of each slot, by the slot's index.
    calls: Vec<Option<(SlotId, CallId)>>,
    /// The client name that is sent in each `Hello`.
    name: String,
    session_state: Arc<SessionState>,
    /// The main session's lease in each shard.
    leases: BTreeMap<u32, Arc<SharedLease>>,
    /// The slot that is completed when the first topology arrives, which ends the wait to connect.
    ready: Option<SlotId>,
    /// The channel to each subscriber. The subscription's credit bounds the queued notifications.
    readers: Vec<(SubscriptionId, Sender<FeedEvent>)>,
    tasks: Tasks,
    /// The completion slots of pending sleeps, by wake-up time.
    sleepers: BTreeMap<Moment, Vec<SlotId>>,
    /// Deferred release requests, each with the id of the call that must finish before it is sent.
    deferred: Vec<(CallId, NewCall)>,
    todo: Todo,
}

impl Inner {
    /// Returns the state of a new client, and a slot that is completed once the topology is known.
    pub fn new(
        now: Moment,
        settings: Settings,
        config: &Config,
        registries: Vec<Registry>,
    ) -> (Inner, SlotId) {
        let mut core = Core::new(now, settings);
        core.use_relays();
        if let Some(zone) = &config.zone {
            core.set_zone(zone);
        }
        if config.outlasts_outages {
            core.outlast_outages();
        }

        let slots = Arc::<Slots>::default();
        let ready = slots.open();
        let inner = Inner {
            connections: Connections::new(registries, config.transport.clone()),
            io_sleeps_until: None,
            slots,
            submissions: Arc::default(),
            is_batching: false,
            batch: Vec::new(),
            calls: Vec::new(),
            name: config.name.clone(),
            session_state: SessionState::new(core.session_id(SESSION)),
            leases: BTreeMap::new(),
            ready: Some(ready),
            readers: Vec::new(),
            tasks: Tasks::new(),
            sleepers: BTreeMap::new(),
            deferred: Vec::new(),
            todo: Todo::default(),
            core,
        };
        (inner, ready)
    }

    /// Returns the current id of the main session.
    pub fn session(&self) -> SessionId {
        self.core.session_id(SESSION)
    }

    /// Submits a call to the core. Its outcome goes to the request's `Recipient`.
    #[inline]
    pub fn submit(&mut self, now: Moment, call: NewCall) {
        let NewCall { request, session, target, limit, bound } = call;
        let to = request.to;
        let caller = match to {
            Recipient::Caller(_) | Recipient::Task { .. } => Caller::Waits,
            Recipient::Nobody => Caller::Nobody,
        };

        let submission = |shard| Submission { ask: request, session, shard, limit, bound, caller };
        let call_id = match target {
            Target::Named => self.core.submit(now, submission(None)),
            Target::Shard(shard) => self.core.submit(now, submission(Some(shard))),
            Target::Hash(hash) => self.core.submit_for_hash(now, submission(None), hash),
        };

        // Remember the call, so that `call_of` can find it by its slot.
        if let Recipient::Caller(slot) = to {
            let index = slot.index() as usize;
            if self.calls.len() <= index {
                self.calls.resize(index + 1, None);
            }
            self.calls[index] = Some((slot, call_id));
        }
    }

    /// Returns the call whose outcome goes to `slot`. The call may have finished.
    pub fn call_of(&self, slot: SlotId) -> Option<CallId> {
        let (latest, call) = (*self.calls.get(slot.index() as usize)?)?;
        (latest == slot).then_some(call)
    }

    /// Submits the calls in the submission queue, and returns the current time.
    #[inline]
    pub fn submit_queued(&mut self) -> Moment {
        if self.is_batching { self.submit_batch() } else { Moment::now() }
    }

    /// Closes the submission queue, and submits its calls.
    pub fn stop_batching(&mut self) {
        if self.is_batching {
            self.is_batching = false;
            self.submit_batch();
        }
    }

    fn submit_batch(&mut self) -> Moment {
        let mut batch = std::mem::take(&mut self.batch);
        self.submissions.take(&mut batch, self.is_batching);

        // The clock is read second, so that no call's deadline counts from before the call was
        // made.
        let now = Moment::now();
        for call in batch.drain(..) {
            self.submit(now, call);
        }
        self.batch = batch;
        now
    }

    /// Ends the wait of `call`, and defers `release` until `call` has finished.
    pub fn give_back_after(&mut self, now: Moment, call: CallId, release: NewCall) {
        self.core.end_wait(now, call);
        self.deferred.push((call, release));
    }

    /// Runs `f` on the background task of type `T`. The first use creates the task.
    pub fn with_task<T: Task + Default>(
        &mut self,
        now: Moment,
        f: impl FnOnce(&mut T, &mut Context<'_>),
    ) {
        let (tasks, mut cx) = self.tasks(now);
        let index = tasks.index_of::<T>();
        tasks.run(index, &mut cx, |task, cx| {
            f((task as &mut dyn Any).downcast_mut().expect("it was found by its type"), cx);
        });
    }

    fn each_task(&mut self, now: Moment, f: impl Fn(&mut dyn Task, &mut Context<'_>)) {
        let (tasks, mut cx) = self.tasks(now);
        tasks.run_all(&mut cx, f);
    }

    fn tasks(&mut self, now: Moment) -> (&mut Tasks, Context<'_>) {
        (
            &mut self.tasks,
            Context::new(now, &mut self.core, SESSION, &self.slots, &mut self.todo.completions),
        )
    }

    /// Runs all timers that are due.
    pub fn tick(&mut self, now: Moment) {
        self.connections.tick(now);
        self.core.tick(now);
        self.each_task(now, |task, cx| task.tick(cx));
        self.wake_until(now);
    }

    /// Completes `slot` at `until`, or earlier if the client stops.
    pub fn sleep(&mut self, until: Moment, slot: SlotId) {
        self.sleepers.entry(until).or_default().push(slot);
        if self.core.phase() == Phase::Gone {
            self.wake_until(Moment::MAX);
        }
    }

    fn wake_until(&mut self, until: Moment) {
        while let Some(due) = self.sleepers.first_entry().filter(|it| *it.key() <= until) {
            let woken = |slot| Completion::new(slot, Ok(Answer::without_grant(OwnedReply::Ready)));
            self.todo.completions.extend(due.remove().into_iter().map(woken));
        }
    }

    /// Returns the time at which [`Inner::tick`] is next due.
    pub fn wake_at(&self) -> Moment {
        let sleeper = self.sleepers.keys().next().copied().unwrap_or(Moment::MAX);
        self.core.wake_at().min(self.tasks.wake_at()).min(self.connections.wake_at()).min(sleeper)
    }

    /// Subscribes to a feed. `credit` is the maximum number of unacknowledged notifications.
    pub fn subscribe(
        &mut self,
        now: Moment,
        feed: Feed,
        credit: u32,
    ) -> (SubscriptionId, Receiver<FeedEvent>) {
        let (sender, receiver) = mpsc::channel();
        let id = self.core.subscribe(now, feed, 0, credit);
        self.readers.push((id, sender));
        (id, receiver)
    }

    fn notify(&self, subscription: SubscriptionId, event: FeedEvent) {
        let reader = self.readers.iter().find(|(id, _)| *id == subscription);
        let (_, sender) = reader.expect("a subscription has a reader");
        // The subscriber may have dropped its receiver.
        let _gone = sender.send(event);
    }

    /// Releases the lock or the messages that a reply granted, because no caller received that
    /// reply.
    pub fn undo(&mut self, now: Moment, (op, standing): (Op, SessionLease)) {
        let session = match self.core.is_gateway() {
            true => self.core.attach_session(now, standing.session, Numbering::Runs),
            false => SESSION,
        };
        self.core.give_back(now, session, op.into(), standing);
        self.core.detach_session(now, session);
    }

    /// Passes the wall-clock time to the core, together with the id of the node for which this
    /// client is the gateway.
    pub fn read_wall_clock(&mut self, now: Moment, node: u32) {
        let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        self.core.on_wall_clock(now, node, u64::try_from(since.as_millis()).unwrap_or(0));
    }

    /// Uses the memory of the empty list `spare` for the next `Todo::completions`, which saves an
    /// allocation.
    #[inline]
    pub fn reuse_for_completions(&mut self, spare: Vec<Completion>) {
        debug_assert!(self.todo.completions.is_empty() && spare.is_empty());
        self.todo.completions = spare;
    }

    /// Handles the frames from completed socket reads, and empties `reads`.
    pub fn on_reads(&mut self, now: Moment, reads: &mut Vec<Read>) {
        for mut read in reads.drain(..) {
            let link = read.link;
            // A new connection's first frame is the reply to its hello.
            let mut is_greeting = read.is_greeting;
            let framed = read.inbox.frames(|header, body| {
                if is_greeting {
                    is_greeting = false;
                    self.connections.on_greeted(now, link, header, body.bytes(), &mut self.core);
                } else {
                    self.on_frame(now, link, header, body);
                }
            });

            match framed {
                Ok(()) if read.inbox.has_partial_frame() => self.core.on_bytes(now, link),
                Ok(()) => {}
                // Not even the first frame is valid, so the port probably serves another protocol.
                Err(_) if is_greeting => self.connections.fail(link, WRONG_PORT.into()),
                Err(error) => {
                    self.connections.close(link);
                    self.core.on_closed(now, link, ConnectionError::Malformed(error));
                }
            }
            self.connections.on_read(read);
        }
    }

    fn on_frame(&mut self, now: Moment, link: LinkId, header: &Header, body: Body<'_, '_>) {
        let finished = self.core.on_frame(now, link, header, body.bytes());
        // Handle the core's events before completing the call. The frame may have renewed or ended
        // the session, and the call's `Answer` must reflect that.
        self.drain(now);
        if let Some(finished) = finished {
            self.complete(now, finished, body.bytes(), |part| body.keep(part));
        }
    }

    /// Ends every call and connection.
    pub fn abort(&mut self, now: Moment) {
        self.core.abort(now);
        self.stop_batching();
        self.each_task(now, |task, cx| task.on_shutdown(cx));
        self.wake_until(Moment::MAX);

        if let Some(ready) = self.ready.take() {
            let closed = Error::Closed { subject: String::from("connect") };
            self.todo.completions.push(Completion::new(ready, Err(closed)));
        }
        self.todo.is_session_closed = true;
    }

    /// Takes the work that is to be done once the mutex is released.
    pub fn take_todo(&mut self, now: Moment) -> Todo {
        self.submit_deferred_releases(now);

        // Handling the core's events may start calls, so collect the output to send afterwards.
        self.drain(now);
        self.todo.write = self.connections.collect(&mut self.core);
        self.todo.starts_resolver = self.connections.take_wants_resolver();
        self.todo.asks_relays = self.connections.has_relay_requests();

        // Decide on the wake-up first, because batching needs an I/O thread that is awake.
        self.wake_io_thread_if_needed();
        self.start_batching_if_busy();

        std::mem::take(&mut self.todo)
    }

    /// Submits each deferred release whose preceding call has finished.
    #[inline]
    fn submit_deferred_releases(&mut self, now: Moment) {
        while let Some(at) = self.deferred.iter().position(|(call, _)| !self.core.is_open(*call)) {
            let (_, release) = self.deferred.swap_remove(at);
            self.submit(now, release);
        }
    }

    /// Notes in `todo` that the I/O thread must be woken, if it has work before its sleep ends.
    #[inline]
    fn wake_io_thread_if_needed(&mut self) {
        let Some(until) = self.io_sleeps_until else { return };

        let has_work = self.connections.unsent() > 0 || self.core.phase() == Phase::Gone;
        if has_work || self.wake_at() < until {
            self.io_sleeps_until = None;
            self.todo.wakes_io_thread = true;
        }
    }

    /// Opens the submission queue if more calls are likely to follow: output is waiting for a
    /// write, or a batch of replies has arrived. The I/O thread must be awake to empty the queue.
    #[inline]
    fn start_batching_if_busy(&mut self) {
        let is_busy = self.connections.unsent() > 0
            || self.todo.completions.len() > DIRECT_WRITES_MAX as usize;
        let is_io_awake = self.io_sleeps_until.is_none();
        if is_busy && !self.is_batching && is_io_awake && self.core.phase() != Phase::Gone {
            self.is_batching = true;
            self.submissions.open();
        }
    }

    /// Handles the core's events and finished calls, and the failed connections. Usually there are
    /// none.
    #[inline]
    fn drain(&mut self, now: Moment) {
        if self.core.has_output() || self.connections.has_failed() {
            self.drain_all(now);
        }
    }

    #[inline(never)]
    fn drain_all(&mut self, now: Moment) {
        loop {
            while let Some(event) = self.core.next_event() {
                self.on_event(now, event);
            }

            if let Some((link, why)) = self.connections.next_failed() {
                self.core.on_closed(now, link, why);
                continue;
            }

            // Complete one call per iteration, because its outcome may start another call and so
            // cause further events.
            let Some(finished) = self.core.next_finished() else { return };
            self.complete(now, finished, &[], Bytes::copy_from_slice);
        }
    }

    /// Carries out one of the core's events.
    fn on_event(&mut self, now: Moment, event: Event) {
        match event {
            Event::Connect { link, address, engine } => {
                let relay = self.core.relay_of(link).cloned();
                let hello = self.core.hello(engine, &self.name);
                self.connections.open(now, link, address, relay, &hello);
            }
            Event::Close { link } => self.connections.abandon(link),
            Event::Ready => {
                let answer = Answer::without_grant(OwnedReply::Ready);
                if let Some(slot) = self.ready.take() {
                    self.todo.completions.push(Completion::new(slot, Ok(answer)));
                }
            }
            Event::Unreached { tried } => {
                let error = Error::unreached(&tried);
                if let Some(slot) = self.ready.take() {
                    self.todo.completions.push(Completion::new(slot, Err(error)));
                }
            }
            Event::Subscribed { subscription, node, address } => {
                self.notify(subscription, FeedEvent::Subscribed { node, address });
            }
            Event::Pushed { subscription, cursor, body } => {
                self.notify(subscription, FeedEvent::Notification { cursor, body });
            }
            Event::Untold { subscription, tried } => {
                self.notify(subscription, FeedEvent::Outage(Error::unreached(&tried)));
            }
            // Only the main session holds locks and messages. So ignore the renewal and the end of
            // the near caches' write-back session, and of a gateway's sessions for waiting calls.
            Event::Renewed { session: BUFFER_SESSION, .. }
            | Event::Ended { session: BUFFER_SESSION, .. } => {}
            Event::Renewed { session, .. } | Event::Ended { session, .. }
                if self.core.is_wait_session(session) => {}
            Event::Renewed { standing: lease, .. } => {
                if let Some(shared_lease) = self.leases.get(&lease.shard) {
                    shared_lease.set_until(lease.until);
                }
            }
            Event::Ended { why, .. } => {
                // If the session has already ended, keep the reason that was recorded first.
                let _already = self.session_state.ended.set(why.to_string());
                self.leases.clear();

                // The core has started a new session, unless it is shutting down.
                if self.session() != self.session_state.id {
                    self.session_state = SessionState::new(self.session());
                }
                self.each_task(now, |task, cx| task.on_session_ended(cx));
            }
            Event::Left => self.todo.is_session_closed = true,
        }
    }

    /// Passes a finished call's outcome to its caller or task. `body` is that of the reply's frame,
    /// and `keep` turns a slice of it into owned bytes.
    fn complete(
        &mut self,
        now: Moment,
        finished: Finished<'_, CallRequest>,
        body: &[u8],
        keep: impl FnOnce(&[u8]) -> Bytes,
    ) {
        let CallRequest { op, to, .. } = &finished.ask;
        let slot = match to {
            Recipient::Caller(slot) => *slot,
            Recipient::Nobody => return,
            Recipient::Task { task, token } => {
                let (tasks, mut cx) = self.tasks(now);
                return tasks.run(*task, &mut cx, |task, cx| {
                    task.on_outcome(*token, op, finished.outcome, cx)
                });
            }
        };

        let outcome = match finished.outcome {
            CoreOutcome::Done { reply, standing: lease, granted_at } => {
                let grant = match lease {
                    Some(lease) if op.facts().grants => {
                        Some(self.new_grant(now, &finished.ask, &reply, lease, granted_at))
                    }
                    _ => None,
                };
                Ok(Answer { reply: OwnedReply::of(op, reply, body, keep), grant })
            }
            CoreOutcome::Refused { code, by, said } => Err(Error::refused(op, code, &by, &said)),
            CoreOutcome::Failed(failure) => Err(Error::failed(op, failure)),
        };

        // The caller's thread reuses the request's buffer for its next request.
        let buffer = finished.ask.op.body;
        self.todo.completions.push(Completion::new(slot, outcome).with_spare_buffer(buffer));
    }

    /// Returns the terms of the lock or the messages that `reply` grants. `lease` is the session's
    /// lease when the reply arrived.
    #[inline]
    fn new_grant(
        &mut self,
        now: Moment,
        request: &CallRequest,
        reply: &Reply<'_>,
        lease: SessionLease,
        granted_at: Moment,
    ) -> Box<Grant> {
        // Prepare the release now, in case no caller collects the answer.
        let undo = request.undo(reply).map(|release| (release.op, lease));
        let session_lease = self.shared_lease(&lease);
        Box::new(Grant { session_lease, granted_at, received_at: now, undo })
    }

    /// Returns a handle to the session's lease in a shard. All lock guards and received messages
    /// from that shard share the handle.
    fn shared_lease(&mut self, standing: &SessionLease) -> Arc<SharedLease> {
        if standing.session != self.session_state.id {
            // Only the main session's lease is tracked here, so for any other session, return a
            // lease that never expires. This is safe for the extra sessions of a gateway. Either
            // the session belongs to one of the gateway's callers, which tracks the expiry itself,
            // or it is used only for waiting and holds no locks or messages.
            return SharedLease::new(SessionState::new(standing.session), Moment::MAX);
        }

        let create = || SharedLease::new(Arc::clone(&self.session_state), standing.until);
        Arc::clone(self.leases.entry(standing.shard).or_insert_with(create))
    }
}
