//! Before it serves, a new leader *counts* any outage: it advances the expiry clock, which times
//! TTLs and delays, by the time for which the shard was down. [`crate::outage`] describes how nodes
//! measure that time.
//!
//! Each node's *measurement* is its estimate of what the expiry clock should show now. The leader
//! polls the voters for their measurements if its own is missing, was restored from disk, or is
//! ahead of the expiry clock. If a majority measured a time later than the expiry clock, the leader
//! commits that time in an [`kind::OUTAGE`] entry. Meanwhile it delays reads, refuses writes as
//! busy, and proposes nothing else. An ordinary election needs no poll, so it delays no request.

use super::Context;
use crate::effects::Note;
use crate::entry::kind;
use crate::ids::{Index, NodeId, Term};
use crate::outage::MARGIN;
use crate::shard::step::Step;
use crate::time::{Duration, Elapsed, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Header;
use wire::bytes::Put;
use wire::peer::{OutageAsk, OutageReply};

/// The interval at which voters that have not answered are asked again.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The longest time that a new leader's poll for the length of an outage waits for the remaining
/// voters. It applies when a majority has answered, but their measurements differ by more than
/// `MARGIN`.
const DISAGREEMENT_WAIT: Duration = Duration::from_millis(250);

/// A new leader's progress in adding an outage's duration to the expiry clock.
pub enum Outage {
    /// There was no outage, or the expiry clock already includes it.
    Counted,
    /// Outages are not counted yet, because the group's feature level is below
    /// [`Level::OUTAGES`](crate::level::Level::OUTAGES).
    BelowLevel,
    Asking(Box<Poll>),
    /// The `OUTAGE` entry has been proposed at this index, and is not applied yet.
    Committing(Index),
}

/// The state of a poll in which the leader asks each voter for its measurement of an outage.
pub struct Poll {
    began: Time,
    ask_at: Time,
    answers: BTreeMap<NodeId, Answer>,
}

/// A voter's measurement of the outage.
struct Answer {
    measured: Elapsed,
    arrived_at: Time,
}

impl Answer {
    /// The measurement, advanced by the time since it arrived. Zero means that the voter has no
    /// usable reading, so it stays zero.
    fn as_of(&self, now: Time) -> Elapsed {
        match self.measured {
            Elapsed::ZERO => Elapsed::ZERO,
            measured => measured + now.since(self.arrived_at),
        }
    }
}

impl Outage {
    /// True while a new leader asks the voters how long the shard was down, or commits the result.
    /// The leader must not serve requests meanwhile, because keys that expired during the outage
    /// would still be visible.
    #[inline]
    pub fn is_pending(&self) -> bool {
        matches!(self, Outage::Asking(_) | Outage::Committing(_))
    }

    #[inline]
    pub fn wake_at(&self) -> Time {
        if let Outage::Asking(poll) = self { poll.ask_at } else { Time::MAX }
    }
}

impl Context<'_> {
    /// Decides whether to ask the voters how long the shard was down. Called after an election, and
    /// when the shard reaches `Level::OUTAGES`.
    pub fn begin_outage(&mut self, step: &mut Step<'_>) {
        if self.replica.group.shard().is_none() {
            // The meta group has no expiry clock, and so no outage to count.
            self.base.outage = Outage::Counted;
        } else if !self.replica.rules().outages {
            self.base.outage = Outage::BelowLevel;
        } else if self.can_rule_out_outage(step) {
            self.end_outage(step);
        } else {
            let poll = Poll { began: step.now, ask_at: step.now, answers: BTreeMap::new() };
            self.base.outage = Outage::Asking(Box::new(poll));
        }
    }

    /// True if this leader knows, without asking the voters, that there is no outage to count.
    fn can_rule_out_outage(&self, step: &Step<'_>) -> bool {
        // Outages are counted only from `Level::OUTAGES` on. If this leader itself raised the
        // feature level, it has led ever since the shard reached that level, so there is no outage.
        let has_raised_level = self.base.raised > Index::ZERO;
        if has_raised_level {
            return true;
        }

        // After an ordinary election, this node has the previous leader's report of the expiry
        // clock, rather than a reading restored from disk, and has measured no outage since.
        let reading = step.shared.readings.get(self.replica.group);
        let has_leaders_report = reading.is_some_and(|it| !it.is_from_stamp);
        has_leaders_report && !self.replica.lacks_an_outage(step)
    }

    /// Records a voter's measurement.
    pub fn on_outage_reply(&mut self, now: Time, from: NodeId, reply: &OutageReply) {
        if let Outage::Asking(poll) = &mut self.base.outage
            && self.base.term == Term(reply.term)
        {
            poll.answers.insert(from, Answer { measured: Elapsed(reply.time), arrived_at: now });
        }
    }

    /// Updates the outage state after entries were applied, which may include the `OUTAGE` entry or
    /// a higher feature level.
    #[inline]
    pub fn review_outage(&mut self, step: &mut Step<'_>) {
        match self.base.outage {
            Outage::BelowLevel if self.replica.rules().outages => self.begin_outage(step),
            Outage::Committing(index) if self.replica.applied >= index => self.end_outage(step),
            _ => {}
        }
    }

    fn end_outage(&mut self, step: &mut Step<'_>) {
        assert!(self.replica.rules().outages, "no expiry clock is reported below that level");
        self.base.outage = Outage::Counted;
        step.shared.readings.is_report_due = true;
    }

    /// Continues polling the voters for their outage measurements, if a poll is in progress.
    #[inline]
    pub fn advance_outage(&mut self, step: &mut Step<'_>) {
        if matches!(self.base.outage, Outage::Asking(_)) {
            self.poll_voters(step);
        }
    }

    /// Runs one round of the poll. Once a majority's measurement is known, the poll ends: at once
    /// if that shows no outage, and otherwise when an `OUTAGE` entry is proposed. Until then, the
    /// voters that have not answered are asked again.
    #[cold]
    fn poll_voters(&mut self, step: &mut Step<'_>) {
        assert!(self.replica.group.shard().is_some(), "the meta group has no expiry clock");
        assert!(self.replica.rules().outages, "every voter knows the question");

        if let Some(time) = self.measured_by_majority(step) {
            let lasted = time.since(self.replica.expiry_clock(step.now));
            if lasted.is_zero() {
                return self.end_outage(step);
            }

            // If the entry is refused, the poll goes on, and its next round proposes it again.
            let mut payload = Vec::new();
            payload.put_u64(time.0);
            let proposed = self.propose_own(step, kind::OUTAGE, &payload);
            if let Some(index) = proposed {
                step.effects.notes.push(Note::Outage { group: self.replica.group, lasted });
                self.base.outage = Outage::Committing(index);
                return;
            }
        }

        self.ask_awaited_voters(step);
    }

    /// Asks the voters that have not answered the poll yet, at most once per `ASK_EVERY`.
    fn ask_awaited_voters(&mut self, step: &mut Step<'_>) {
        let Outage::Asking(poll) = &mut self.base.outage else { unreachable!("it is asking") };
        if step.now >= poll.ask_at {
            poll.ask_at = step.now + ASK_EVERY;
            let header = Header { shard: self.replica.group.0, ..Header::new(OutageAsk::KIND, 0) };
            let ask = OutageAsk { term: self.replica.raft.term().0 };

            let voters = self.replica.raft.configuration().voters().map(|voter| voter.node);
            let is_awaited =
                |node: &NodeId| *node != self.replica.node && !poll.answers.contains_key(node);
            for node in voters.filter(is_awaited) {
                wire::frame(step.effects.peers.to(node.0), &header, |b| ask.encode(b));
            }
        }
    }

    /// The highest expiry clock value such that a majority of voters measured at least that much.
    ///
    /// Returns `None` until a majority has answered. It also returns `None`, for up to
    /// `DISAGREEMENT_WAIT`, while the missing answers might raise the result by more than `MARGIN`.
    fn measured_by_majority(&self, step: &Step<'_>) -> Option<Elapsed> {
        let Outage::Asking(poll) = &self.base.outage else { unreachable!("it is asking") };
        let configuration = self.replica.raft.configuration();

        let measure = |node: NodeId| {
            if node == self.replica.node {
                Some(self.replica.measurement(&step.shared.readings, step.now))
            } else {
                poll.answers.get(&node).map(|answer| answer.as_of(step.now))
            }
        };

        // Sort the measurements in descending order, and take the lowest of the first majority.
        let mut times: Vec<Elapsed> =
            configuration.voters().filter_map(|voter| measure(voter.node)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let measured = *times.get(configuration.majority() - 1)?;

        // If the missing voters agree with the highest measurement, the result may rise towards it.
        let lacks_answers = times.len() < configuration.voters().count();
        let highest = times[0];
        let may_rise = lacks_answers && highest > measured + MARGIN;
        if may_rise && step.now < poll.began + DISAGREEMENT_WAIT {
            return None;
        }
        Some(measured)
    }
}
