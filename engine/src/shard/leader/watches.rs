//! Watches: long polls for a change. A lock's holder watches for waiters or for the loss of its
//! grant, a cache client for changed keys, a Redis subscriber for messages, and a blocked Redis
//! command for an element.
//!
//! # How it works
//!
//! A watch is a read that has no answer yet. It exists only in the leader's memory, never in the
//! log, and is indexed by its [`Subject`]: a lock, or one grant of a lock. Applying an entry about
//! a lock marks the affected subjects, at a cost that does not depend on the number of watches.
//! After the loop iteration's entries are applied, the watches at the marked subjects are evaluated
//! again, subject by subject, at most [`WATCHES_TURN_MAX`] per iteration. No other watch is
//! evaluated.
//!
//! All cache watches are indexed under a single `Subject`. Each cache watch has a cursor, which
//! advances past the changes that the watch has already been checked against. The same holds
//! for the watches of channels. Those of blocked commands are indexed by their keys ([`Waiters`]).
//!
//! A watch that times out gets an empty reply, and its client may ask again.
//!
//! # Invariants
//!
//! - Only a leader has watches, and only for open connections.
//! - At the end of a loop iteration, every watch with something to report has been answered, or is
//!   queued for evaluation in the next iteration.
//!
//! # Limitations
//!
//! A grant that ends without a log entry about its lock, as when the holder's session expires,
//! causes no notification. The holder instead detects the expiry with its own clock.

use super::base::Context;
use super::base::deferred::Item;
use super::base::reads::{Served, serve};
use super::base::waiters::Waiters;
use crate::ids::ConnId;
use crate::limits::{WATCHES_CLIENT_MAX, WATCHES_MAX, WATCHES_TURN_MAX};
use crate::machine::{Applied, Outcome};
use crate::secret::Secret;
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::share::Fill;
use crate::time::{Time, millis};
use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, VecDeque};
use alloc::vec::Vec;
use wire::command::Command;
use wire::command::Encoded;
use wire::command::{LockOp, Op, Read};
use wire::layout::Range;
use wire::message::{
    CacheChanges, CacheWatch, ChannelWatch, LockMode, LockNotice, LockWatch, QueueRows,
};
use wire::{Code, Kind};

/// The key of a lock watch: (hash of the lock's name, fencing token of the watched grant). A token
/// of 0 watches for any change to the lock.
type Subject = (u64, u64);

/// The single `Subject` under which all cache watches are indexed.
const CACHE_SUBJECT: Subject = (0, u64::MAX);
/// The same for the watches of channels, and for those of blocked commands.
const CHANNEL_SUBJECT: Subject = (1, u64::MAX);
const WAITER_SUBJECT: Subject = (2, u64::MAX);
/// The retry delay for a client that finds no room for another watch, in milliseconds.
const FULL_RETRY_MS: u32 = 1_000;
/// The reply to a lock watch that times out.
const NOTHING: LockNotice = LockNotice { waiters: 0, since_ms: 0, mode: LockMode::Exclusive };

/// A pending watch.
struct Watch {
    caller: Caller,
    subject: Subject,
    /// The end of the wait or the caller's deadline, whichever is earlier.
    ends_at: Time,
    /// The time at which the caller gives up.
    deadline: Time,
    /// The request's kind.
    kind: Kind,
    body: Box<[u8]>,
}

/// The watches of one shard.
pub struct Watches {
    /// The watches by id. Ids increase in order of arrival.
    all: BTreeMap<u64, Watch>,
    by_subject: BTreeSet<(Subject, u64)>,
    by_end_time: BTreeSet<(Time, u64)>,
    /// Maps a connection's (index, generation) to the ids of its watches.
    by_conn: BTreeMap<(u32, u32), BTreeSet<u64>>,
    /// The `Subject`s whose watches must be evaluated again. Each comes with the id of the last
    /// watch evaluated there, after which evaluation resumes.
    marked: VecDeque<(Subject, u64)>,
    /// The subset of `marked` for which no watch has been evaluated yet.
    newly_marked: BTreeSet<Subject>,
    /// Maps the hash of a lock's name to the fencing token of the grant that last waited for an
    /// upgrade to exclusive. The watches on that grant are evaluated after every log entry about
    /// the lock, because any such entry may complete the upgrade and give the grant a new token.
    upgrading: BTreeMap<u64, u64>,
    /// The sequence number of the last cache change that the watches have seen.
    last_change: u64,
    /// The number of the last message that they have seen, and the shard's range at that time.
    last_message: (u64, Option<Range>),
    waiters: Waiters,
    /// The id of the newest watch.
    last_id: u64,
    /// The hash key, which is secret because clients choose lock names.
    secret: Secret,
}

impl Watch {
    fn read(&self) -> Read<'_> {
        Encoded { kind: self.kind, body: &self.body }.read()
    }
}

impl Watches {
    pub fn new(secret: Secret) -> Watches {
        Watches {
            all: BTreeMap::new(),
            by_subject: BTreeSet::new(),
            by_end_time: BTreeSet::new(),
            by_conn: BTreeMap::new(),
            marked: VecDeque::new(),
            newly_marked: BTreeSet::new(),
            upgrading: BTreeMap::new(),
            last_change: 0,
            last_message: (0, None),
            waiters: Waiters::new(secret),
            last_id: 0,
            secret,
        }
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The next time at which the watches need attention even if no input arrives.
    #[inline]
    pub fn wake_at(&self) -> Time {
        if self.is_empty() {
            return Time::MAX;
        }
        let (ends_at, _) = self.by_end_time.first().expect("each wait ends");
        if self.marked.is_empty() { self.waiters.wake_at().min(*ends_at) } else { Time::ZERO }
    }

    /// Turns a read that has no answer yet into a watch. The watch ends no later than `deadline`.
    pub fn begin(
        &mut self,
        state: &State,
        step: &mut Step<'_>,
        caller: Caller,
        encoded: Encoded<'_>,
        deadline: Time,
    ) {
        let read = &encoded.read();
        let (subject, wait_ms) = self.subject_and_wait_ms(read);
        if wait_ms == 0 {
            return reply_empty(step, caller, read);
        }

        // Watches are limited per shard, per connection, and by each tenant's share.
        let conn = (caller.conn.index, caller.conn.generation);
        let conn_watches = self.by_conn.get(&conn).map_or(0, BTreeSet::len);
        if self.all.len() >= WATCHES_MAX || conn_watches >= WATCHES_CLIENT_MAX {
            return step.responder().error(caller, Code::Busy, Hint::retry(FULL_RETRY_MS));
        }
        let watches_per_conn = self
            .by_conn
            .iter()
            .map(|(&(index, generation), all)| (ConnId { index, generation }, all.len()));
        let fill = Fill::of(self.all.len(), WATCHES_MAX);
        if !step.shared.conns.is_within_share(caller.conn, fill, watches_per_conn) {
            return step.responder().over_share(caller, "watches", FULL_RETRY_MS);
        }

        // Create no watch if the connection closed while the read waited for its read barrier.
        if !step.shared.conns.is_open(caller.conn) {
            return;
        }

        self.last_id += 1;
        let id = self.last_id;
        let body = encoded.body.into();
        let ends_at = deadline.min(step.now + millis(wait_ms));
        if let Read::Ready(request) = read {
            self.waiters.add(state.machine(), id, request);
        }
        self.by_subject.insert((subject, id));
        self.by_end_time.insert((ends_at, id));
        self.by_conn.entry(conn).or_default().insert(id);
        self.all.insert(id, Watch { caller, subject, ends_at, deadline, kind: encoded.kind, body });
        assert!(self.by_subject.len() == self.all.len(), "each watch is indexed by its subject");
    }

    /// If a new watch is on a grant that is already waiting for an upgrade to exclusive, adds that
    /// grant to `upgrading`. `on_entry` cannot do so, because the upgrade request was applied
    /// before the watch existed.
    pub fn track_pending_upgrade(&mut self, state: &State, read: &Read<'_>) {
        if let Read::LockNotice(LockWatch { name, fence, .. }) = *read
            && state.machine().upgrading_fence(name) == Some(fence)
            && self.is_watched((self.secret.hash(name), fence))
        {
            self.upgrading.insert(self.secret.hash(name), fence);
        }
    }

    /// Returns the `Subject` that a read watches, and its maximum wait in milliseconds.
    fn subject_and_wait_ms(&self, read: &Read<'_>) -> (Subject, u32) {
        match read {
            Read::Changes(watch) => (CACHE_SUBJECT, watch.wait_ms),
            Read::Channels(watch) => (CHANNEL_SUBJECT, watch.wait_ms),
            Read::Ready(request) => (WAITER_SUBJECT, request.wait_ms),
            Read::LockNotice(watch) => {
                let fence = if watch.waiters_min == u32::MAX { watch.fence } else { 0 };
                ((self.secret.hash(watch.name), fence), watch.wait_ms)
            }
            _ => unreachable!("only a watch can have nothing to report"),
        }
    }

    /// Queues the cache watches for evaluation if `last`, the number of the latest cache change, is
    /// new.
    fn mark_cache_watches_if_changed(&mut self, last: u64) {
        if last > self.last_change {
            self.last_change = last;
            self.mark(CACHE_SUBJECT);
        }
    }

    /// Queues the watches of channels for evaluation if there is a new message, or a split.
    fn mark_channel_watches_if_changed(&mut self, state: &State) {
        let State::Data(machine) = state else { return };
        let last = (machine.last_message(), machine.range());
        if core::mem::replace(&mut self.last_message, last) != last {
            self.mark(CHANNEL_SUBJECT);
        }
    }

    /// Advances the cursor of a watch that found nothing, so that it is not evaluated against the
    /// same changes or messages again.
    fn advance_cursor(&mut self, id: u64) {
        let after_changes = self.last_change + 1;
        let after_messages = self.last_message.0 + 1;
        let watch = self.all.get_mut(&id).expect("it was just looked at");

        let mut body = Vec::new();
        match watch.read() {
            Read::Changes(asked) if asked.cursor < after_changes => {
                CacheWatch { cursor: after_changes, ..asked }.encode(&mut body);
            }
            Read::Channels(asked) if asked.cursor < after_messages => {
                ChannelWatch { cursor: after_messages, ..asked }.encode(&mut body);
            }
            _ => return,
        }
        assert!(body.len() == watch.body.len(), "only the cursor changes");
        watch.body = body.into();
    }

    /// If the call that was just applied is about a lock, queues the affected watches for
    /// evaluation.
    #[cold]
    pub fn on_call(&mut self, command: &Command<'_>, applied: &Applied) {
        let Op::Lock(op) = &command.op else { return };
        let Some(name) = command.name else { return };
        let name = self.secret.hash(name);
        self.mark((name, 0));
        if let Some(fence) = self.upgrading.get(&name).copied() {
            self.mark((name, fence));
        }

        // A call that waits on a watched grant is an upgrade, which a later entry may complete.
        let Some(fence) = ended_by(op, applied) else { return };
        let waits = matches!(applied, Applied::Waiting);
        let is_watched = self.mark((name, fence));
        if is_watched && waits {
            self.upgrading.insert(name, fence);
        }
    }

    /// Queues the watches on `subject` to be evaluated again. Returns false if there are none.
    fn mark(&mut self, subject: Subject) -> bool {
        let is_watched = self.is_watched(subject);
        let is_new = is_watched && self.newly_marked.insert(subject);
        if is_new {
            self.marked.push_back((subject, 0));
        }
        assert!(
            self.newly_marked.len() <= self.marked.len(),
            "every newly marked subject is queued"
        );
        is_watched
    }

    fn is_watched(&self, subject: Subject) -> bool {
        let first = self.by_subject.range((subject, 0)..).next();
        first.is_some_and(|(first, _)| *first == subject)
    }

    /// Returns the id of the next watch that is queued for re-evaluation.
    fn next_marked(&mut self) -> Option<u64> {
        while let Some((subject, seen)) = self.marked.front_mut() {
            if *seen == 0 {
                self.newly_marked.remove(subject);
            }

            let rest = (*subject, *seen + 1)..=(*subject, u64::MAX);
            if let Some((_, id)) = self.by_subject.range(rest).next() {
                *seen = *id;
                return Some(*id);
            }
            self.marked.pop_front();
        }
        None
    }

    /// Removes a watch.
    fn end(&mut self, id: u64) -> Option<Watch> {
        let watch = self.all.remove(&id)?;
        let Watch { caller, subject, ends_at, .. } = watch;
        let conn = (caller.conn.index, caller.conn.generation);
        let listed =
            self.by_subject.remove(&(subject, id)) && self.by_end_time.remove(&(ends_at, id));
        assert!(listed, "every watch is indexed");
        if subject == WAITER_SUBJECT
            && let Read::Ready(request) = watch.read()
        {
            self.waiters.remove(id, &request);
        }

        let (name, fence) = subject;
        if self.upgrading.get(&name) == Some(&fence) && !self.is_watched(subject) {
            self.upgrading.remove(&name);
        }

        if let Some(of_client) = self.by_conn.get_mut(&conn) {
            of_client.remove(&id);
            if of_client.is_empty() {
                self.by_conn.remove(&conn);
            }
        }
        Some(watch)
    }

    /// Removes and returns a watch that has timed out.
    fn take_timed_out(&mut self, now: Time) -> Option<Watch> {
        let (ends_at, id) = *self.by_end_time.first()?;
        if now < ends_at { None } else { self.end(id) }
    }

    /// Removes the watches of a closed connection.
    pub fn forget(&mut self, conn: ConnId) {
        let of_client = self.by_conn.get(&(conn.index, conn.generation));
        for id in of_client.cloned().unwrap_or_default() {
            self.end(id);
        }
        assert!(!self.by_conn.contains_key(&(conn.index, conn.generation)), "nobody is left");
    }

    /// Answers every pending watch when the replica loses leadership.
    pub fn depose(self, step: &mut Step<'_>, hint: Hint) {
        assert!(self.by_end_time.len() == self.all.len(), "every watch has its timer");
        for watch in self.all.into_values() {
            step.responder().error(watch.caller, Code::Unavailable, hint);
        }
    }

    /// The request bodies of the lock watches that are not queued for evaluation.
    #[cfg(any(test, feature = "simulator"))]
    pub fn bodies(&self) -> impl Iterator<Item = &[u8]> {
        let is_marked =
            |watch: &Watch| self.marked.iter().any(|(subject, _)| *subject == watch.subject);
        let of_locks =
            self.all.values().filter(|watch| matches!(watch.read(), Read::LockNotice(_)));
        let rest = of_locks.filter(move |watch| !is_marked(watch));
        rest.map(|watch| &watch.body[..])
    }

    #[cfg(any(test, feature = "simulator"))]
    pub fn callers(&self) -> impl Iterator<Item = Caller> {
        self.all.values().map(|watch| watch.caller)
    }

    /// Replies to each watch whose awaited change has happened, or that has timed out.
    #[inline]
    pub fn serve(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if !self.is_empty() {
            self.evaluate(cx, step);
        }
    }

    /// Evaluates the watches that are marked because their subject may have changed, and then ends
    /// the watches that have timed out. Each of the two steps handles at most `WATCHES_TURN_MAX`
    /// watches.
    #[cold]
    fn evaluate(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        self.answer_marked(cx, step);
        if !self.waiters.is_empty() {
            self.answer_waiters(cx, step);
        }
        self.end_timed_out(step);
    }

    /// Answers the marked watches that have something to report, until the output budget is used
    /// up. The remaining ones wait for the next loop iteration.
    fn answer_marked(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let at = cx.replica.read_at(step.now);
        self.mark_cache_watches_if_changed(cx.replica.state.last_change());
        self.mark_channel_watches_if_changed(&cx.replica.state);

        for _ in 0..WATCHES_TURN_MAX {
            let Some(id) = self.next_marked() else { break };
            let watch = &self.all[&id];
            let caller = watch.caller;

            // Try to answer the watch. Timeouts are left to `end_timed_out`.
            let no_deadline = Time::MAX;
            let no_probe = None;
            match serve(&cx.replica.state, at, step, caller, no_probe, &watch.read(), no_deadline) {
                // The watch has nothing to report yet, and keeps waiting.
                Served::NothingToReport => self.advance_cursor(id),
                // The output budget has no room for the reply.
                Served::Deferred => {
                    self.turn_into_deferred_read(id, cx, step);
                    break;
                }
                // The watch is answered. `ExpiryPending` does not occur here, because neither a
                // lock watch nor a cache watch waits for an expiry to be applied.
                Served::Handled | Served::ExpiryPending => drop(self.end(id)),
            }
        }
    }

    /// Answers the blocked commands that are due, if their keys can serve them.
    fn answer_waiters(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let at = cx.replica.read_at(step.now);
        self.waiters.update(step.now, cx.replica.state.machine());

        for _ in 0..WATCHES_TURN_MAX {
            let Some((id, chosen)) = self.waiters.next_due() else { break };
            let watch = &self.all[&id];
            match serve(&cx.replica.state, at, step, watch.caller, None, &watch.read(), Time::MAX) {
                Served::NothingToReport => {}
                Served::Deferred => self.turn_into_deferred_read(id, cx, step),
                Served::Handled | Served::ExpiryPending => {
                    let watch = self.end(id).expect("it was just looked at");
                    let Read::Ready(request) = watch.read() else { unreachable!("it has waited") };
                    self.waiters.on_answered(step.now, &request, chosen);
                }
            }
        }
    }

    /// Ends a watch without a reply, and queues its request as a read that is answered later.
    fn turn_into_deferred_read(&mut self, id: u64, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let watch = self.end(id).expect("it was just looked at");
        let Watch { caller, deadline, kind, body, .. } = watch;
        let item = Item::Read { caller, deadline, kind, body };
        cx.base.deferred.put(item, &mut step.shared.conns);
    }

    /// Answers and ends the watches whose requested wait or deadline has passed.
    fn end_timed_out(&mut self, step: &mut Step<'_>) {
        for _ in 0..WATCHES_TURN_MAX {
            let Some(watch) = self.take_timed_out(step.now) else { break };

            // Reaching the caller's deadline is an error, but the end of the requested wait is not.
            if step.now >= watch.deadline {
                step.responder().error(watch.caller, Code::DeadlineExceeded, Hint::NONE);
            } else {
                reply_empty(step, watch.caller, &watch.read());
            }
        }
    }
}

/// Returns the fencing token of the grant that a log entry targets for release or change, whether
/// or not the attempt succeeded.
fn ended_by(op: &LockOp<'_>, applied: &Applied) -> Option<u64> {
    match op {
        LockOp::Release(it) => Some(it.fence),
        LockOp::Convert(it) => Some(it.fence),
        LockOp::Resume(it) => Some(it.fence),
        LockOp::HandOver(it) => Some(it.fence),
        LockOp::Revoke(_) => match applied {
            Applied::Done(Outcome::Done { token }) => Some(*token),
            _ => None,
        },
        LockOp::Acquire(_) | LockOp::CancelAcquire { .. } => None,
    }
}

fn reply_empty(step: &mut Step<'_>, caller: Caller, read: &Read<'_>) {
    let mut responder = step.responder();
    match *read {
        Read::Ready(_) => {
            let not_ready = QueueRows { cursor: 0, rows: &[] };
            responder.reply(caller, QueueRows::KIND, |b| not_ready.encode(b));
        }
        Read::Changes(CacheWatch { cursor, .. }) | Read::Channels(ChannelWatch { cursor, .. }) => {
            let changes = CacheChanges { cursor, rows: &[] };
            responder.reply(caller, CacheChanges::KIND, |b| changes.encode(b));
        }
        _ => responder.reply(caller, LockNotice::KIND, |b| NOTHING.encode(b)),
    }
}
