//! The parent's side of the feed.

use super::{ACCEPTS_ALL, ACCEPTS_NOTHING, ASK_EVERY};
use crate::ids::{GroupId, Index, Term};
use crate::limits::{FEED_PRESSURE_BYTES, FEED_READY_BYTES_MAX};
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

/// The interval of offers to the child, and of reports to the leader.
const REPORT_EVERY: Duration = Duration::from_millis(100);
/// The time without a request after which the child counts as gone. Its engine may pause for less.
const CHILD_SILENT: Duration = Duration::from_secs(5);
/// The same once the parent has taken its half. Its log grows again then, and the child has a leader to catch up from.
const CHILD_SILENT_LATER: Duration = Duration::from_millis(200);

/// The state of a parent's replica while it feeds a child.
pub(in crate::shard) struct Feeder {
    /// The parent's range before the split.
    pub range: Range,
    /// The child's newest request.
    ask: Option<FeedAsk>,
    /// The time of that request, or of the feeder's creation.
    heard_at: Time,
    /// The last time at which the meta shard's state called for this split.
    wanted_at: Time,
    /// The position that was last answered, and the time of that answer.
    answered: Option<([u64; 3], Time)>,
    seed: Seed,
    /// The time since which the child has needed only entries.
    follows_since: Option<Time>,
    /// The last report to the leader.
    pub report: Option<SplitReady>,
    /// The time of the next report or offer.
    pub report_at: Time,
}

/// The snapshot for a child that the log in memory cannot continue.
enum Seed {
    None,
    /// A seed is needed, and has not been begun.
    Due,
    Making(Index),
    Made(OutgoingSnapshot),
}

impl Feeder {
    fn child(&self) -> GroupId {
        GroupId::of_shard(self.range.halves()[1].shard)
    }

    /// The index after which the child will need the log.
    fn needed_after(&self) -> Option<Index> {
        match (&self.seed, self.ask) {
            (Seed::Making(index), _) => Some(*index),
            (Seed::Made(seed), _) => Some(seed.point().0),
            (Seed::Due, _) => None,
            (Seed::None, Some(ask)) if ask.accepts == ACCEPTS_NOTHING => Some(Index(ask.seed)),
            (Seed::None, Some(ask)) => self.follows_since.map(|_| Index(ask.last)),
            // After a restart, the child's position is not known yet.
            (Seed::None, None) => Some(Index::ZERO),
        }
    }
}

impl Replica {
    /// Starts or continues to feed a child, because the meta shard's state says that this range is to be split.
    pub fn prepare_split(&mut self, now: Time, range: Range) {
        assert!(self.group == GroupId::of_shard(range.shard), "a shard splits its own range");
        if !self.has_taken_half(range) && self.cut_of(range).is_none() {
            self.feeder_for(now, range).wanted_at = now;
        }
    }

    /// Notes the child's position. A parent that has applied the cut feeds its child whatever the meta shard says.
    pub fn on_feed_ask(&mut self, now: Time, ask: &FeedAsk) {
        let is_for = |range: &Range| GroupId::of_shard(range.halves()[1].shard).0 == ask.child;
        let prepared = self.feeder.as_ref().map(|it| it.range).filter(is_for);
        let cut = self.state.machine().cut().map(|it| it.range).filter(is_for);
        let Some(range) = prepared.or(cut) else { return };
        let feeder = self.feeder_for(now, range);
        assert!(feeder.child().0 == ask.child, "a request goes to the feed of its child");
        if feeder.ask.is_none_or(|it| it.incarnation != ask.incarnation || it.number < ask.number) {
            (feeder.ask, feeder.heard_at) = (Some(*ask), now);
        }
    }

    fn feeder_for(&mut self, now: Time, range: Range) -> &mut Feeder {
        if self.feeder.as_ref().is_none_or(|it| it.range != range) {
            self.set_seed(Seed::None);
            self.feeder = None;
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

    /// The applied cut of this range, if there is one.
    fn cut_of(&self, range: Range) -> Option<&Cut> {
        self.state.machine().cut().filter(|cut| cut.range == range)
    }

    /// Whether the state has the whole range: the split before has given it this range, and this split has taken nothing yet.
    fn has_whole(&self, range: Range) -> bool {
        self.state.machine().range() == Some(range)
    }

    /// Whether the state has taken its half of this range.
    fn has_taken_half(&self, range: Range) -> bool {
        self.state.machine().range().is_some_and(|own| own.modulus > range.modulus)
    }

    /// The last entry that the child may get.
    fn feeds_up_to(&self, range: Range) -> Option<Index> {
        match self.cut_of(range) {
            Some(cut) => Some(Index(cut.index)),
            None => self.has_whole(range).then_some(self.applied),
        }
    }

    /// Answers the child's request, reports to the leader, and ends a feed that nobody wants any more.
    pub(in crate::shard) fn advance_feed(&mut self, step: &mut Step<'_>) {
        let Some(&Feeder { range, ask, heard_at, .. }) = self.feeder.as_deref() else { return };
        let timeout = if self.has_taken_half(range) { CHILD_SILENT_LATER } else { CHILD_SILENT };
        if step.now >= heard_at + timeout {
            self.set_seed(Seed::None);
            self.feeder.take_if(|it| step.now >= it.wanted_at + timeout);
            self.feeder.iter_mut().for_each(|it| it.ask = None);
            self.raft.pin_log(None);
            assert!(!self.is_seed_due(), "no seed is made for a child that is gone");
        } else {
            if let Some((ask, last)) = ask.zip(self.feeds_up_to(range)) {
                self.answer(step, &ask, last);
            }
            let cut = self.cut_of(range).map_or(u64::MAX, |cut| cut.index);
            let needed = self.feeder.as_ref().and_then(|it| it.needed_after());
            self.raft.pin_log(needed.filter(|after| after.0 < cut));
        }
        self.report_to_leader(step);
    }

    fn answer(&mut self, step: &mut Step<'_>, ask: &FeedAsk, last: Index) {
        let base = self.raft.first_index().prev();
        let continues = |index: Index| index > Index::ZERO && index >= base.min(last);
        let follows = ask.accepts != ACCEPTS_NOTHING && continues(Index(ask.last));
        let Some(feeder) = &mut self.feeder else { return };
        feeder.follows_since = follows.then(|| feeder.follows_since.unwrap_or(step.now));
        match &feeder.seed {
            _ if follows || ask.accepts != ACCEPTS_ALL => self.set_seed(Seed::None),
            Seed::Made(seed) if continues(seed.point().0) => {}
            Seed::Making(_) if self.snapshots.is_seeding() => {}
            _ => self.set_seed(Seed::Due),
        }
        let Some(feeder) = &mut self.feeder else { return };
        // A repeated request is answered again only if the first answer seems to be lost.
        let position = [ask.last, ask.seed, ask.received];
        let is_answered = |(at, time)| at == position && feeder.heard_at < time + ASK_EVERY / 2;
        if feeder.answered.is_some_and(is_answered) {
            return;
        }
        let (child, envelopes) = (feeder.child(), &mut step.shared.envelopes);
        assert!(ask.child == child.0, "the answer goes to the child that asked");
        let leads = u8::from(self.raft.role() != RoleName::Follower);
        if follows && Index(ask.last) < last {
            let (log, first) = (self.raft.log(), Index(ask.last).next());
            let entries = log.bytes(first, log.run_end(first, last, ask.room as usize));
            assert!(!entries.is_empty(), "an answer has an entry, however little room there is");
            let feed = FeedEntries { leads, entries };
            envelopes.put_local(child, FeedEntries::KIND, |b| feed.encode(b));
        } else if let Seed::Made(seed) = &feeder.seed {
            assert!(!follows && ask.accepts == ACCEPTS_ALL, "the child needs and accepts a seed");
            let ((Index(index), Term(term)), total) = (seed.point(), seed.total());
            let offset = if ask.seed == index && ask.received < total { ask.received } else { 0 };
            let bytes = seed.piece_at(offset).expect("the offset lies in the seed");
            let piece = FeedPiece { index, term, offset, total, leads, bytes };
            envelopes.put_local(child, FeedPiece::KIND, |b| piece.encode(b));
        } else {
            return;
        }
        feeder.answered = Some((position, step.now));
    }

    /// Tells the leader whether the child is ready, or offers the feed if there is no child. Both end with the cut.
    fn report_to_leader(&mut self, step: &mut Step<'_>) {
        let Some(feeder) = &self.feeder else { return };
        let is_open = self.has_whole(feeder.range) && self.cut_of(feeder.range).is_none();
        let report =
            feeder.ask.filter(|_| is_open).map(|ask| self.report_of(feeder, &ask, step.now));
        let Some(feeder) = &mut self.feeder else { return };
        if core::mem::replace(&mut feeder.report, report) == report && step.now < feeder.report_at {
            return;
        }
        feeder.report_at = step.now + REPORT_EVERY;
        match (report, self.raft.leader()) {
            (Some(report), Some(leader)) if leader != self.node => {
                let header = Header { shard: self.group.0, ..Header::new(SplitReady::KIND, 0) };
                wire::frame(step.effects.peers.to(leader.0), &header, |b| report.encode(b));
            }
            (None, _) if is_open => {
                let offer = FeedOffer { parent: self.group.0 };
                step.shared
                    .envelopes
                    .put_local(feeder.child(), FeedOffer::KIND, |b| offer.encode(b));
            }
            _ => {}
        }
    }

    fn report_of(&self, feeder: &Feeder, ask: &FeedAsk, now: Time) -> SplitReady {
        assert!(self.cut_of(feeder.range).is_none(), "reports end with the cut");
        assert!(ask.child == feeder.child().0, "a report is about the child that is fed");
        let lag = self.raft.log().bytes_between(Index(ask.durable), self.applied);
        let is_close = ask.durable > 0 && lag <= FEED_READY_BYTES_MAX as u64;
        let is_ready = feeder.follows_since.is_some() && is_close;
        // The pressure rises with the pinned log, and with each second for which the child fails to catch up.
        let late =
            feeder.follows_since.filter(|_| ask.durable > 0).map(|at| now.since(at).as_secs());
        let pressure = (self.pinned_bytes(feeder) / FEED_PRESSURE_BYTES).max(late.unwrap_or(0));
        SplitReady {
            replica: self.raft.incarnation().0,
            incarnation: ask.incarnation,
            child: ask.child,
            ready: u8::from(is_ready),
            pressure: if is_ready { 0 } else { u8::try_from(pressure).unwrap_or(u8::MAX) },
        }
    }

    fn pinned_bytes(&self, feeder: &Feeder) -> u64 {
        feeder.needed_after().map_or(0, |after| self.raft.log().bytes_between(after, self.applied))
    }

    /// The bytes of the seed and of the log that the child is known to lack, before the cut.
    pub(in crate::shard) fn feed_backlog(&self) -> Option<u64> {
        let feeder = self.feeder.as_ref().filter(|it| self.cut_of(it.range).is_none())?;
        let seed = match (&feeder.seed, feeder.ask) {
            (Seed::Made(seed), Some(ask)) => seed.total().saturating_sub(ask.received),
            _ => 0,
        };
        Some(seed + self.pinned_bytes(feeder))
    }

    /// Whether a seed is to be begun.
    pub(in crate::shard) fn is_seed_due(&self) -> bool {
        self.feeder
            .as_ref()
            .is_some_and(|it| matches!(it.seed, Seed::Due) && self.has_whole(it.range))
    }

    /// Notes that a seed of the state at `applied` is begun, and returns the entry that it stands for. A frozen state is the state at its cut.
    pub(in crate::shard) fn begin_seed(&mut self, applied: Point) -> Option<Point> {
        assert!(applied.0 == self.applied, "a seed is made of the applied state");
        let range = self.feeder.as_ref().filter(|_| self.is_seed_due())?.range;
        let cut = self.cut_of(range).map(|cut| (Index(cut.index), Term(cut.epoch)));
        assert!(cut.is_none() || self.state.machine().phase() == Phase::Frozen, "nothing is taken");
        let point = cut.unwrap_or(applied);
        assert!(point.0 <= self.applied, "a seed stands for an applied entry");
        self.set_seed(Seed::Making(point.0));
        self.raft.pin_log(Some(point.0));
        Some(point)
    }

    /// Keeps a finished seed, unless the feed has ended or restarted meanwhile.
    pub(in crate::shard) fn seed_made(&mut self, seed: OutgoingSnapshot) {
        match self.feeder.as_ref().map(|it| &it.seed) {
            Some(Seed::Making(index)) if *index == seed.point().0 => {
                self.set_seed(Seed::Made(seed))
            }
            _ => self.snapshots.discard(seed),
        }
    }

    /// Gives the child a page, if the copy has every body that the undivided state uses.
    ///
    /// The copy may lack bodies of the child's queues even while the state is whole: a restart can return to a state before the cut,
    /// and keep files that were rewritten after the parent had dropped those queues.
    pub(in crate::shard) fn feed_page(&self, step: &mut Step<'_>, give: PageGive<'_>) {
        let Some(feeder) = self.feeder.as_ref().filter(|it| self.has_whole(it.range)) else {
            return;
        };
        let bodies = self.state.machine().bodies();
        let is_complete = || {
            let copy = BodyPage::from_file_of((self.group, give.page), give.file).ok()?;
            Some(bodies.usage(give.page)?.places().all(|place| copy.body(place).is_some()))
        };
        let give = match is_complete() {
            _ if bodies.is_spent(give.page) => PageGive { file: &[], ..give },
            Some(true) => give,
            _ => return,
        };
        step.shared.envelopes.put_local(feeder.child(), PageGive::KIND, |b| give.encode(b));
    }
}
