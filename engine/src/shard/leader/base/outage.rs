//! A new leader counts an outage before it serves. [`crate::outage`] describes how nodes measure it.
//!
//! A leader whose reading is from a stamp, or ahead of its expiry clock, asks the voters for theirs. If a majority
//! measured a later time, it commits that time in an [`kind::OUTAGE`] entry. Until then it holds reads back, refuses
//! writes as busy, and proposes nothing else. After an ordinary election nothing is asked, and nothing waits.

use crate::effects::Note;
use crate::entry::kind;
use crate::ids::{Index, NodeId, Term};
use crate::level::Level;
use crate::mutant::{self, Mutant};
use crate::outage::MARGIN;
use crate::shard::{Shard, Step};
use crate::time::{Duration, Elapsed, Time};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Header;
use wire::bytes::Put;
use wire::peer::{OutageAsk, OutageReply};

/// The interval at which voters that have not answered are asked again.
const ASK_EVERY: Duration = Duration::from_millis(20);
/// The longest wait for the remaining voters, when those that answered disagree.
const DISAGREEMENT_WAIT: Duration = Duration::from_millis(250);

/// A replica's progress in counting an outage.
pub(in crate::shard) enum Outage {
    /// There is nothing to count, or the replica does not lead.
    Counted,
    /// The replica leads a group below [`Level::OUTAGES`].
    BelowLevel,
    Asking(Box<Poll>),
    /// The entry at this index counts the outage.
    Committing(Index),
}

/// A leader's question to the voters.
pub(in crate::shard) struct Poll {
    began: Time,
    ask_at: Time,
    /// Each voter's measure, and the moment of its answer.
    answers: BTreeMap<NodeId, (Elapsed, Time)>,
}

impl Outage {
    /// Whether the leader must not serve yet.
    #[inline]
    pub(in crate::shard) fn is_pending(&self) -> bool {
        matches!(self, Outage::Asking(_) | Outage::Committing(_))
    }

    #[inline]
    pub(in crate::shard) fn wake_at(&self) -> Time {
        if let Outage::Asking(poll) = self { poll.ask_at } else { Time::MAX }
    }
}

impl Shard {
    /// The group's expiry clock, as this replica has it.
    fn expiry_clock(&self, now: Time) -> Elapsed {
        self.raft.clock(now) + self.state.downtime()
    }

    /// The expiry clock and the term, if this replica leads and has counted every outage.
    pub(crate) fn expiry_report(&self, now: Time) -> Option<(Term, Elapsed)> {
        let reports = self.raft.is_leader() && matches!(self.outage, Outage::Counted);
        let term = self.leads.filter(|_| reports && self.group.shard().is_some())?;
        Some((term, self.expiry_clock(now)))
    }

    /// Whether no leader after `term` has served, as far as this replica's log shows. A later one may have counted less
    /// of an outage than a reading of `term` says, and the TTLs that it set would then end early by that reading.
    pub(crate) fn was_last_served_in(&self, term: Term) -> bool {
        let log = self.raft.log();
        for index in (0..=log.last_index().0).rev().map(Index) {
            if log.term_at(index).is_some_and(|there| there <= term) {
                return true;
            }
            let kind = log.entry(index).map(|entry| entry.header.kind);
            if !matches!(kind, Some(kind::NOOP | kind::MEMBERS | kind::OUTAGE)) {
                break;
            }
        }
        false
    }

    /// Whether this node measured an outage that the applied state has not counted.
    pub(in crate::shard) fn lacks_an_outage(&self, step: &Step<'_>) -> bool {
        step.shared.readings.measure(self.group, step.now) > self.expiry_clock(step.now)
    }

    /// The replica begins or ceases to lead.
    pub(in crate::shard) fn begin_outage(&mut self, step: &mut Step<'_>) {
        self.outage = Outage::Counted;
        if self.leads.is_none() || self.group.shard().is_none() {
            return;
        }
        let is_live = step.shared.readings.get(self.group).is_some_and(|it| !it.is_from_stamp);
        // A leader that raises the level itself finds no deadline that was set at that level.
        let has_raised = self.raised > Index::ZERO;
        if self.state.level() < Level::OUTAGES {
            self.outage = Outage::BelowLevel;
        } else if has_raised || is_live && !self.lacks_an_outage(step) {
            self.end_outage(step);
        } else {
            let poll = Poll { began: step.now, ask_at: step.now, answers: BTreeMap::new() };
            self.outage = Outage::Asking(Box::new(poll));
        }
    }

    /// A voter answered.
    pub fn on_outage_reply(&mut self, now: Time, from: NodeId, reply: &OutageReply) {
        if let Outage::Asking(poll) = &mut self.outage
            && self.leads == Some(Term(reply.term))
        {
            poll.answers.insert(from, (Elapsed(reply.time), now));
        }
    }

    /// Entries were applied: they may have counted the outage, or raised the level.
    #[inline]
    pub(in crate::shard) fn review_outage(&mut self, step: &mut Step<'_>) {
        match self.outage {
            Outage::BelowLevel if self.state.level() >= Level::OUTAGES => self.begin_outage(step),
            Outage::Committing(index) if self.applied >= index => self.end_outage(step),
            _ => {}
        }
    }

    fn end_outage(&mut self, step: &mut Step<'_>) {
        assert!(self.leads.is_some(), "only a leader counts an outage");
        assert!(self.is_at(Level::OUTAGES), "no expiry clock is reported below that level");
        self.outage = Outage::Counted;
        step.shared.readings.has_news = true;
    }

    /// Goes on with the poll, if there is one.
    #[inline]
    pub(in crate::shard) fn keep_outage(&mut self, step: &mut Step<'_>) {
        if matches!(self.outage, Outage::Asking(_)) && self.raft.is_leader() {
            self.poll_voters(step);
        }
    }

    /// Asks the voters, and proposes their result.
    #[cold]
    fn poll_voters(&mut self, step: &mut Step<'_>) {
        assert!(self.group.shard().is_some(), "the meta group has no expiry clock");
        assert!(self.is_at(Level::OUTAGES), "every voter knows the question");
        if let Some(time) = self.measured_by_majority(step) {
            let lasted = time.since(self.expiry_clock(step.now));
            if lasted.is_zero() || skips_outages() {
                return self.end_outage(step);
            }
            let mut payload = Vec::new();
            payload.put_u64(time.0);
            // Without room for it, it is proposed again with the next question.
            if let Some(index) = self.propose_own(step, kind::OUTAGE, &payload) {
                step.effects.notes.push(Note::Outage { group: self.group, lasted });
                self.outage = Outage::Committing(index);
                return;
            }
        }
        let Outage::Asking(poll) = &mut self.outage else { unreachable!("it is asking") };
        if step.now >= poll.ask_at {
            poll.ask_at = step.now + ASK_EVERY;
            let header = Header { shard: self.group.0, ..Header::new(OutageAsk::KIND, 0) };
            let ask = OutageAsk { term: self.raft.term().0 };
            let voters = self.raft.configuration().voters().map(|voter| voter.node);
            for node in voters.filter(|it| *it != self.node && !poll.answers.contains_key(it)) {
                wire::frame(step.effects.peers.to(node.0), &header, |b| ask.encode(b));
            }
        }
    }

    /// The time that a majority of the voters measured at least; `None` while more answers are needed.
    fn measured_by_majority(&self, step: &Step<'_>) -> Option<Elapsed> {
        let Outage::Asking(poll) = &self.outage else { unreachable!("it is asking") };
        let configuration = self.raft.configuration();
        let measure = |node: NodeId| match poll.answers.get(&node) {
            _ if node == self.node => Some(step.shared.readings.measure(self.group, step.now)),
            Some((Elapsed::ZERO, _)) => Some(Elapsed::ZERO),
            answer => answer.map(|(time, at)| *time + step.now.since(*at)),
        };
        let mut times: Vec<Elapsed> =
            configuration.voters().filter_map(|voter| measure(voter.node)).collect();
        times.sort_unstable_by(|a, b| b.cmp(a));
        let measured = *times.get(quorum(configuration.majority()) - 1)?;
        let may_rise = times[0] > measured + MARGIN && times.len() < configuration.voters().count();
        (!may_rise || step.now >= poll.began + DISAGREEMENT_WAIT).then_some(measured)
    }
}

/// The number of voters that must have measured an outage.
fn quorum(majority: usize) -> usize {
    if mutant::on(Mutant::OutageByOneNode) { 1 } else { majority }
}

fn skips_outages() -> bool {
    mutant::on(Mutant::OutageUncounted)
}
