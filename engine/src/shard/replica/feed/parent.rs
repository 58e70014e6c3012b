//! The sending side of the feed: a replica of the shard that splits (the parent) sends its state
//! and log to the child's replica on the same node.

use super::{ACCEPTS_ALL, ACCEPTS_NOTHING, ASK_EVERY};
use crate::effects::Note;
use crate::ids::{GroupId, Index, Term};
use crate::limits::FEED_READY_BYTES_MAX;
use crate::machine::{BodyPage, Cut, Phase};
use crate::raft::RoleName;
use crate::shard::replica::Replica;
use crate::shard::replica::snapshots::{OutgoingSnapshot, Point};
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::boxed::Box;
use wire::Header;
use wire::layout::Range;
use wire::peer::{FeedAsk, FeedEntries, FeedOffer, FeedPiece, PageGive, SplitReady};

/// The interval between `FeedOffer`s to the child, and between readiness reports to the leader.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// The time without a `FeedAsk` after which a splitting shard considers the new shard's replica
/// (the child) gone, and stops retaining its log for that replica. Long enough to tolerate a pause
/// of the child's engine.
const CHILD_SILENT: Duration = Duration::from_secs(5);
/// The timeout that replaces `CHILD_SILENT` once the parent has narrowed its hash range to its half
/// of the split. It is shorter because the parent accepts writes again, so the log that it retains
/// for the child keeps growing. By then the child can also catch up from its own leader.
const CHILD_SILENT_LATER: Duration = Duration::from_millis(200);
/// The pressure at which writes pass at 1 MB/s. Only the retained log's size raises it further.
const PRESSURE_OF_DELAY_MAX: u8 = 6;

/// The state of a parent shard's replica while it copies data to the child shard of a split.
pub(in crate::shard) struct Feeder {
    /// The parent shard's hash range before the split.
    pub range: Range,
    /// The child shard's latest request for data.
    ask: Option<FeedAsk>,
    /// The arrival time of `ask`, or the feeder's creation time if there has been no request.
    heard_at: Time,
    /// The last time at which the meta shard's state called for this split.
    wanted_at: Time,
    answered: Option<Answered>,
    seed: Seed,
    /// The time since which the child has needed only log entries, and no snapshot.
    follows_since: Option<Time>,
    /// True once the log for the child has outgrown its memory.
    has_overflowed: bool,
    /// The last report of split readiness that was sent to the leader.
    pub report: Option<SplitReady>,
    /// The time at which to send the next readiness report to the leader, or the next `FeedOffer`
    /// to the child.
    pub report_at: Time,
}

/// The last request of the child that was answered.
#[derive(Clone, Copy)]
struct Answered {
    ask: FeedAsk,
    at: Time,
}

/// The state of the *seed*: the snapshot that is sent to a child which needs entries that are no
/// longer in memory.
enum Seed {
    None,
    /// The child needs a snapshot, and the node lacks this many bytes of free memory for it.
    Waiting(u64),
    /// The child needs a snapshot, and creating it has not started.
    Due,
    Making(Index),
    Made(OutgoingSnapshot),
}

impl Feeder {
    fn child(&self) -> GroupId {
        GroupId::of_shard(self.range.halves()[1].shard)
    }

    /// True if `ask`, the child's latest request, asks for the same data as one that was just
    /// answered. If the child still asks `ASK_EVERY / 2` after the answer, that was probably lost.
    fn has_just_answered(&self, ask: &FeedAsk) -> bool {
        let Some(answered) = &self.answered else { return false };
        let position = |ask: &FeedAsk| (ask.last, ask.seed, ask.received);
        position(&answered.ask) == position(ask) && self.heard_at < answered.at + ASK_EVERY / 2
    }

    /// The log index after which the child shard still needs the parent's entries.
    fn needed_after(&self) -> Option<Index> {
        match (&self.seed, self.ask) {
            (Seed::Making(index), _) => Some(*index),
            (Seed::Made(seed), _) => Some(seed.index()),
            (Seed::Waiting(_) | Seed::Due, _) => None,
            (Seed::None, Some(ask)) if ask.accepts == ACCEPTS_NOTHING => Some(Index(ask.seed)),
            (Seed::None, Some(ask)) => self.follows_since.map(|_| Index(ask.last)),
            // Keep the whole log while the child's position is unknown, as it is after a restart.
            (Seed::None, None) => Some(Index::ZERO),
        }
    }
}

/// The offset in `seed` of the piece that the child needs next.
fn next_offset(seed: &OutgoingSnapshot, ask: &FeedAsk) -> u64 {
    let has_begun = Index(ask.seed) == seed.index() && ask.received < seed.total();
    if has_begun { ask.received } else { 0 }
}

impl Replica {
    /// Starts or continues copying data to the child shard. Called while the meta shard's state
    /// says that `range` is to be split.
    pub fn prepare_split(&mut self, now: Time, range: Range) {
        assert!(self.group == GroupId::of_shard(range.shard), "a shard splits its own range");
        if !self.has_taken_half(range) && self.cut_of(range).is_none() {
            self.feeder_for(now, range).wanted_at = now;
        }
    }

    /// Records the child's request for more data. Once the parent has applied the `SPLIT` entry, it
    /// serves such requests even if the meta shard's state does not call for the split.
    pub fn on_feed_ask(&mut self, now: Time, ask: &FeedAsk) {
        let is_for = |range: &Range| GroupId::of_shard(range.halves()[1].shard).0 == ask.child;
        let prepared = self.feeder.as_ref().map(|it| it.range).filter(is_for);
        let cut = self.state.machine().cut().map(|it| it.range).filter(is_for);
        let Some(range) = prepared.or(cut) else { return };

        let feeder = self.feeder_for(now, range);
        assert!(feeder.child().0 == ask.child, "a request goes to the feed of its child");

        // Requests may be reordered, so keep only the newest.
        let is_outdated =
            |last: FeedAsk| last.incarnation != ask.incarnation || last.number < ask.number;
        if feeder.ask.is_none_or(is_outdated) {
            feeder.ask = Some(*ask);
            feeder.heard_at = now;
        }
    }

    /// Returns the feeder for the split of `range`. Creates it if there is none, or only one for
    /// another range.
    fn feeder_for(&mut self, now: Time, range: Range) -> &mut Feeder {
        if self.feeder.as_ref().is_none_or(|it| it.range != range) {
            self.set_seed(Seed::None);
            self.feeder = None;
            // Keep the whole log until the child's position is known.
            self.raft.pin_log(Some(Index::ZERO));
        }

        self.feeder.get_or_insert_with(|| {
            Box::new(Feeder {
                range,
                ask: None,
                heard_at: now,
                wanted_at: now,
                answered: None,
                seed: Seed::None,
                follows_since: None,
                has_overflowed: false,
                report: None,
                report_at: now,
            })
        })
    }

    fn set_seed(&mut self, seed: Seed) {
        assert!(matches!(seed, Seed::None) || self.feeder.is_some(), "only a feed has a seed");
        if let Some(feeder) = &mut self.feeder
            && let Seed::Made(old) = core::mem::replace(&mut feeder.seed, seed)
        {
            self.snapshots.discard(old);
        }
    }

    /// The record of the applied `SPLIT` entry for this range, if there is one.
    fn cut_of(&self, range: Range) -> Option<&Cut> {
        self.state.machine().cut().filter(|cut| cut.range == range)
    }

    /// True if the state covers exactly `range`: the previous split has narrowed it to that range,
    /// and the current split has not narrowed it further.
    fn covers_exactly(&self, range: Range) -> bool {
        self.state.machine().range() == Some(range)
    }

    /// True if a split has already narrowed the state to a part of `range`.
    fn has_taken_half(&self, range: Range) -> bool {
        self.state.machine().range().is_some_and(|own| own.modulus > range.modulus)
    }

    /// The index of the last log entry that may be sent to the child.
    fn feeds_up_to(&self, range: Range) -> Option<Index> {
        match self.cut_of(range) {
            Some(cut) => Some(Index(cut.index)),
            None => self.covers_exactly(range).then_some(self.applied),
        }
    }

    /// Answers the child's request, and reports the child's readiness to the leader. Stops copying
    /// if the child has gone silent and the meta shard no longer calls for the split.
    pub(in crate::shard) fn advance_feed(&mut self, step: &mut Step<'_>) {
        let Some(feeder) = &self.feeder else { return };
        let range = feeder.range;

        // Once the parent has narrowed its range, it accepts writes again. The log that it retains
        // for the child then grows, so it gives up on the child sooner.
        let timeout = if self.has_taken_half(range) { CHILD_SILENT_LATER } else { CHILD_SILENT };
        let is_child_silent = step.now >= feeder.heard_at + timeout;

        if is_child_silent {
            self.stop_feeding(step.now, timeout);
        } else {
            let last_to_send = self.feeds_up_to(range);
            if let Some(ask) = feeder.ask
                && let Some(last) = last_to_send
            {
                self.answer(step, &ask, last);
            }
            self.pin_log_for_child(step, range);
        }

        self.report_to_leader(step);
    }

    /// Releases the seed and the log that were kept for a silent child. If the meta shard has
    /// called for the split within `timeout`, the feeder stays without a request, and offers the
    /// feed again.
    fn stop_feeding(&mut self, now: Time, timeout: Duration) {
        self.set_seed(Seed::None);
        match &mut self.feeder {
            Some(feeder) if now < feeder.wanted_at + timeout => feeder.ask = None,
            _ => self.feeder = None,
        }
        self.raft.pin_log(None);
        assert!(!self.is_seed_due(), "no seed is made for a child that is gone");
    }

    /// Keeps the entries that the child still needs in memory, unless they exceed the node's budget
    /// for them. It needs none after the cut, which is the `SPLIT` entry.
    fn pin_log_for_child(&mut self, step: &Step<'_>, range: Range) {
        let cut_index = self.cut_of(range).map_or(u64::MAX, |cut| cut.index);
        let Some(feeder) = &mut self.feeder else { return };
        let needed_after = feeder.needed_after().filter(|after| after.0 < cut_index);

        let log = self.raft.log();
        let needed_bytes = needed_after.map_or(0, |after| log.bytes_between(after, self.applied));
        let fits = needed_bytes <= step.shared.rooms.own.split_log().parent_bytes_max();

        // A child that has not asked yet has lost nothing.
        feeder.has_overflowed |= !fits && feeder.ask.is_some();
        self.raft.pin_log(needed_after.filter(|_| fits));
    }

    /// Decides whether the child can follow the log or needs a seed, and sends what it needs next.
    /// `last` is the last entry that the child may get.
    fn answer(&mut self, step: &mut Step<'_>, ask: &FeedAsk, last: Index) {
        let child_last = Index(ask.last);
        let follows = ask.accepts != ACCEPTS_NOTHING && self.log_continues_copy(child_last, last);
        let Some(feeder) = &mut self.feeder else { return };
        if follows {
            feeder.follows_since.get_or_insert(step.now);
        } else {
            feeder.follows_since = None;
        }

        let needs_seed = !follows && ask.accepts == ACCEPTS_ALL;
        if !needs_seed {
            self.set_seed(Seed::None);
        } else if !self.is_seed_ready_or_coming(ask, last) {
            self.request_seed(step, ask);
        }

        self.send_answer(step, ask, last);
    }

    /// True if the log in memory suffices to bring a copy of the state from index `copied` up to
    /// `last`. An empty copy always needs a seed.
    fn log_continues_copy(&self, copied: Index, last: Index) -> bool {
        let has_later_entries = copied >= self.raft.first_index().prev();
        let needs_no_entries = copied >= last;
        copied > Index::ZERO && (has_later_entries || needs_no_entries)
    }

    /// True if a seed that can answer `ask` exists, is being made, or is about to be started.
    fn is_seed_ready_or_coming(&self, ask: &FeedAsk, last: Index) -> bool {
        let Some(feeder) = &self.feeder else { return false };
        match &feeder.seed {
            // A child that starts over needs a new seed, because the pieces that it had received
            // were freed.
            Seed::Made(seed) => {
                self.log_continues_copy(seed.index(), last)
                    && seed.piece_at(next_offset(seed, ask)).is_some()
            }
            Seed::Making(_) => self.snapshots.is_seeding(),
            Seed::Due => true,
            Seed::None | Seed::Waiting(_) => false,
        }
    }

    /// Answers the request of a split's child shard. Sends the next log entries, up to
    /// `last_to_send`, or the next piece of the seed, which is the snapshot that it starts from.
    fn send_answer(&mut self, step: &mut Step<'_>, ask: &FeedAsk, last_to_send: Index) {
        let Some(feeder) = &mut self.feeder else { return };
        if feeder.has_just_answered(ask) {
            return;
        }

        let child = feeder.child();
        let envelopes = &mut step.shared.envelopes;
        assert!(ask.child == child.0, "the answer goes to the child that asked");

        // Each answer says whether this replica leads the parent shard, or is campaigning to.
        let leads = u8::from(self.raft.role() != RoleName::Follower);

        let child_follows_log = feeder.follows_since.is_some();
        if child_follows_log {
            assert!(matches!(feeder.seed, Seed::None), "a child that follows the log has no seed");
            let child_last = Index(ask.last);
            if child_last >= last_to_send {
                // The child has every entry so far.
                return;
            }

            // Send one contiguous run of entries, limited by the child's room.
            let log = self.raft.log();
            let first = child_last.next();
            let last = log.run_end(first, last_to_send, ask.room as usize);
            let entries = log.bytes(first, last);
            assert!(!entries.is_empty(), "an answer has an entry, however little room there is");
            let feed = FeedEntries { leads, entries };
            envelopes.put_local(child, FeedEntries::KIND, |b| feed.encode(b));
        } else {
            // The child cannot follow the log, so it gets nothing until a seed is ready.
            let Seed::Made(seed) = &mut feeder.seed else { return };
            assert!(ask.accepts == ACCEPTS_ALL, "the child needs and accepts a seed");
            let piece = advance_to_next_piece(seed, ask, leads);
            envelopes.put_local(child, FeedPiece::KIND, |b| piece.encode(b));
        }

        feeder.answered = Some(Answered { ask: *ask, at: step.now });
    }

    /// Requests a seed once the node has the memory for a copy of the shard. After the cut it must
    /// not wait, because the shard may be paused.
    fn request_seed(&mut self, step: &mut Step<'_>, ask: &FeedAsk) {
        let room = &step.shared.rooms.own;
        let bytes = self.footprint().state();
        // A snapshot in transit, or the copy of the previous shard, may still double.
        let growth = room.used.compacting + if ask.last == 0 { room.used.snapshots } else { 0 };
        let lacking = room.lacking_for_copy(bytes, growth);

        let waits =
            lacking > 0 && self.feeder.as_ref().is_some_and(|it| self.cut_of(it.range).is_none());
        if waits && self.awaited_memory() == 0 {
            step.effects.notes.push(Note::SplitWaits { group: self.group, lacking });
        }
        self.set_seed(if waits { Seed::Waiting(lacking) } else { Seed::Due });
    }

    /// The free memory that the node lacks for a copy of this shard, or 0 if no copy waits.
    pub(in crate::shard) fn awaited_memory(&self) -> u64 {
        match self.feeder.as_ref().map(|it| &it.seed) {
            Some(Seed::Waiting(lacking)) => *lacking,
            _ => 0,
        }
    }

    /// Tells the parent's leader whether this node's replica of the child is ready for the split.
    /// If that replica has not asked for data yet, sends a `FeedOffer` instead, which creates it.
    /// Both are sent only before the cut, which is the `SPLIT` entry.
    fn report_to_leader(&mut self, step: &mut Step<'_>) {
        let Some(feeder) = &self.feeder else { return };

        if !self.awaits_cut(feeder.range) {
            // There is nothing to send, but an earlier report no longer applies.
            self.renew_report_if_due(step.now, None);
        } else if let Some(ask) = &feeder.ask {
            let report = self.report_of(feeder, ask, step);
            let is_due = self.renew_report_if_due(step.now, Some(report));
            if is_due {
                self.send_report(step, report);
            }
        } else {
            let child = feeder.child();
            let is_due = self.renew_report_if_due(step.now, None);
            if is_due {
                let offer = FeedOffer { parent: self.group.0 };
                step.shared.envelopes.put_local(child, FeedOffer::KIND, |b| offer.encode(b));
            }
        }
    }

    /// True if this replica's state has exactly the `range` that is to be split, and the cut is not
    /// applied yet. The state's range is wider while an earlier split still has to narrow it.
    fn awaits_cut(&self, range: Range) -> bool {
        self.covers_exactly(range) && self.cut_of(range).is_none()
    }

    /// Returns true if a report or an offer is due: at once if `report` differs from the last one,
    /// and otherwise every `REPORT_EVERY`. If so, stores `report` and restarts that interval.
    fn renew_report_if_due(&mut self, now: Time, report: Option<SplitReady>) -> bool {
        let feeder = self.feeder.as_mut().expect("the caller has found the feeder");
        let is_due = feeder.report != report || now >= feeder.report_at;
        if is_due {
            feeder.report = report;
            feeder.report_at = now + REPORT_EVERY;
        }
        is_due
    }

    /// Sends a readiness report to the leader, if one is known. A leader sends itself nothing,
    /// because its split driver reads [`Feeder::report`].
    fn send_report(&self, step: &mut Step<'_>, report: SplitReady) {
        if let Some(leader) = self.raft.leader()
            && leader != self.node
        {
            let header = Header { shard: self.group.0, ..Header::new(SplitReady::KIND, 0) };
            wire::frame(step.effects.peers.to(leader.0), &header, |b| report.encode(b));
        }
    }

    /// Builds the report of whether the child is ready for the cut. If it is not, the report asks
    /// the leader to throttle writes.
    fn report_of(&self, feeder: &Feeder, ask: &FeedAsk, step: &Step<'_>) -> SplitReady {
        assert!(self.cut_of(feeder.range).is_none(), "reports end with the cut");
        assert!(ask.child == feeder.child().0, "a report is about the child that is fed");

        let is_ready = self.is_child_ready(feeder, ask);
        let pressure = if is_ready { 0 } else { self.pressure(feeder, ask, step) };

        SplitReady {
            replica: self.raft.incarnation().0,
            incarnation: ask.incarnation,
            child: ask.child,
            ready: u8::from(is_ready),
            pressure,
        }
    }

    /// True if the child follows the log, and has a durable copy that is close to the applied
    /// state.
    fn is_child_ready(&self, feeder: &Feeder, ask: &FeedAsk) -> bool {
        let has_durable_copy = ask.durable > 0;
        let lag_bytes = self.raft.log().bytes_between(Index(ask.durable), self.applied);
        let is_close = has_durable_copy && lag_bytes <= FEED_READY_BYTES_MAX as u64;
        feeder.follows_since.is_some() && is_close
    }

    /// The level of write throttling to request from the leader while the child is not ready. It is
    /// the higher of two levels: one for the size of the child's backlog, and one for its duration.
    fn pressure(&self, feeder: &Feeder, ask: &FeedAsk, step: &Step<'_>) -> u8 {
        let level_by_size = step.shared.rooms.own.split_log().pressure(self.pinned_bytes(feeder));

        // If the child has a durable copy, one level for each second that it has followed the log.
        // One that had to start over gets the highest such level at once, so that no burst of
        // writes outruns each of its copies.
        let has_durable_copy = ask.durable > 0;
        let level_by_time = match feeder.follows_since {
            _ if feeder.has_overflowed && feeder.needed_after().is_some() => u64::MAX,
            Some(since) if has_durable_copy => step.now.since(since).as_secs(),
            _ => 0,
        };
        level_by_size.max(level_by_time.min(PRESSURE_OF_DELAY_MAX.into()) as u8)
    }

    /// The size of the applied log entries that are retained for the child.
    fn pinned_bytes(&self, feeder: &Feeder) -> u64 {
        feeder.needed_after().map_or(0, |after| self.raft.log().bytes_between(after, self.applied))
    }

    /// True while this replica feeds the child of a split whose cut is not applied yet.
    pub(in crate::shard) fn is_preparing_split(&self) -> bool {
        self.feeder.as_ref().is_some_and(|it| self.awaits_cut(it.range))
    }

    /// The number of snapshot and log bytes that the child is known to lack. `None` unless a split
    /// is being prepared.
    pub(in crate::shard) fn feed_backlog(&self) -> Option<u64> {
        let feeder = self.feeder.as_ref().filter(|it| self.cut_of(it.range).is_none())?;
        let seed = match (&feeder.seed, feeder.ask) {
            (Seed::Made(seed), Some(ask)) => seed.total().saturating_sub(ask.received),
            _ => 0,
        };
        Some(seed + self.pinned_bytes(feeder))
    }

    /// True if a snapshot for the child of a split should be started.
    pub(in crate::shard) fn is_seed_due(&self) -> bool {
        self.feeder
            .as_ref()
            .is_some_and(|it| matches!(it.seed, Seed::Due) && self.covers_exactly(it.range))
    }

    /// Notes that a snapshot for the child is being made from the state at `applied`. Returns the
    /// snapshot's index and term. If the split has already frozen the shard, these are the index
    /// and term of the `SPLIT` entry, because the state has not changed since that entry.
    pub(in crate::shard) fn begin_seed(&mut self, applied: Point) -> Option<Point> {
        assert!(applied.index == self.applied, "a seed is made of the applied state");
        let range = self.feeder.as_ref().filter(|_| self.is_seed_due())?.range;
        let cut =
            self.cut_of(range).map(|cut| Point { index: Index(cut.index), term: Term(cut.epoch) });
        assert!(cut.is_none() || self.state.machine().phase() == Phase::Frozen, "nothing is taken");

        let point = cut.unwrap_or(applied);
        assert!(point.index <= self.applied, "a seed stands for an applied entry");
        self.set_seed(Seed::Making(point.index));
        self.raft.pin_log(Some(point.index));
        Some(point)
    }

    /// Stores a finished snapshot for the child, unless the feed has ended or restarted meanwhile.
    pub(in crate::shard) fn seed_made(&mut self, seed: OutgoingSnapshot) {
        match self.feeder.as_ref().map(|it| &it.seed) {
            Some(Seed::Making(index)) if *index == seed.index() => self.set_seed(Seed::Made(seed)),
            _ => self.snapshots.discard(seed),
        }
    }

    /// Sends a page file to the child, but only if the file has every message body that the
    /// pre-split state refers to.
    ///
    /// Checking that the state still covers the whole hash range is not enough:
    ///
    /// 1. After the split, the parent drops the child's queues, and rewrites a file without their
    ///    bodies.
    /// 2. The node restarts, and returns to a state from before the `SPLIT` entry.
    /// 3. That state covers the whole range, but the rewritten file lacks the child's bodies.
    pub(in crate::shard) fn feed_page(&self, step: &mut Step<'_>, give: PageGive<'_>) {
        let Some(feeder) = self.feeder.as_ref().filter(|it| self.covers_exactly(it.range)) else {
            return;
        };

        let bodies = self.state.machine().bodies();
        let is_complete = || {
            let copy = BodyPage::from_file_of((self.group, give.page), give.file).ok()?;
            Some(bodies.usage(give.page)?.slots().all(|slot| copy.body(slot).is_some()))
        };

        // An empty file means that the page is no longer in use.
        let give = match is_complete() {
            _ if bodies.is_spent(give.page) => PageGive { file: &[], ..give },
            Some(true) => give,
            _ => return,
        };
        step.shared.envelopes.put_local(feeder.child(), PageGive::KIND, |b| give.encode(b));
    }
}

/// Frees the pieces of the seed that the child has received, and returns the next one to send.
fn advance_to_next_piece<'a>(
    seed: &'a mut OutgoingSnapshot,
    ask: &FeedAsk,
    leads: u8,
) -> FeedPiece<'a> {
    let point = seed.point();
    let total = seed.total();
    let offset = next_offset(seed, ask);
    seed.free_before(offset);

    let bytes = seed.piece_at(offset).expect("the offset lies in the seed");
    FeedPiece { index: point.index.0, term: point.term.0, offset, total, leads, bytes }
}
