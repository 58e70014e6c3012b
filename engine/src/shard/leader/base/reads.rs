//! Reads until the turn's end, or longer: the lease ran out, every read asks a majority, or what is read has
//! expired and its expiry is not applied yet. Their bodies lie in one buffer that is used again.
//!
//! A read is its kind and its body, whatever it is of: the state shows what it asks for.

use super::calls::Caller;
use super::deferred::Item;
use crate::ids::Index;
use crate::level::Level;
use crate::limits::LINES_READS_TURN_MAX;
use crate::machine::{Probe, ReadAsk, ReadAt, View, WARM_MAX};
use crate::mutant::{self, Mutant};
use crate::raft::Read;
use crate::shard::clients::responder::Hint;
use crate::shard::leader::cache::near::hides_copied_line;
use crate::shard::leader::queues::deliveries::Wanted;
use crate::shard::replica::state::State;
use crate::shard::{Shard, Step};
use crate::time::Time;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::message::{
    CacheAnnounce, CacheFill, CacheFollow, CacheList, CacheNamespaces, CacheRead, CacheShow,
    CacheWatch, QueueList, QueuePeek, QueueShow,
};
use wire::{Code, Kind};

/// What a read waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Until {
    /// Leadership was confirmed at this moment or later.
    Confirmed(Time),
    /// This index is applied.
    Applied(Index),
}

impl Until {
    /// Whether it is so, for a replica that has applied so far, knows so much to be committed, and was confirmed to
    /// lead at that moment.
    pub fn is_reached(self, applied: Index, commit: Index, confirmed_at: Option<Time>) -> bool {
        match self {
            Until::Confirmed(at) => applied >= commit && confirmed_at >= Some(at),
            Until::Applied(index) => applied >= index,
        }
    }
}

/// A read that waits.
#[derive(Clone, Copy, Debug)]
pub struct HeldRead {
    /// Who asked.
    pub caller: Caller,
    /// What it waits for.
    pub until: Until,
    /// When the caller gives up; [`Time::MAX`] = never.
    pub deadline: Time,
    kind: Kind,
    body_bytes: usize,
}

/// Reads that wait, in the order in which they came.
#[derive(Default)]
pub struct HeldReads {
    held: VecDeque<HeldRead>,
    /// The bodies one after the other; those before `taken` are done with.
    bodies: Vec<u8>,
    taken: usize,
}

impl HeldReads {
    /// Holds a read back.
    pub fn hold(&mut self, caller: Caller, ask: ReadAsk<'_>, until: Until, deadline: Time) {
        let ReadAsk { kind, body } = ask;
        self.held.push_back(HeldRead { caller, until, deadline, kind, body_bytes: body.len() });
        self.bodies.extend_from_slice(body);
    }

    /// The oldest read, and what it asks for.
    pub fn first(&self) -> Option<(HeldRead, ReadAsk<'_>)> {
        let read = *self.held.front()?;
        let end = self.taken + read.body_bytes;
        assert!(end <= self.bodies.len(), "each read has its body");
        Some((read, ReadAsk { kind: read.kind, body: &self.bodies[self.taken..end] }))
    }

    /// What is asked for, oldest read first.
    pub fn asks(&self) -> impl Iterator<Item = ReadAsk<'_>> {
        let mut rest = &self.bodies[self.taken..];
        self.held.iter().map(move |read| {
            let (body, behind) = rest.split_at(read.body_bytes);
            rest = behind;
            ReadAsk { kind: read.kind, body }
        })
    }

    /// Takes the oldest read out.
    pub fn take(&mut self) -> Option<HeldRead> {
        let read = self.held.pop_front()?;
        self.taken += read.body_bytes;
        assert!(self.taken <= self.bodies.len(), "each read has its body");
        if self.held.is_empty() || self.taken > self.bodies.len() / 2 {
            self.bodies.drain(..self.taken);
            self.taken = 0;
        }
        Some(read)
    }

    /// How many reads wait.
    pub fn len(&self) -> usize {
        self.held.len()
    }

    /// Whether none waits.
    pub fn is_empty(&self) -> bool {
        self.held.is_empty()
    }
}

impl Shard {
    /// Reads the state, linearizably unless less is asked for: at the turn's end at the earliest.
    pub fn on_read(
        &mut self,
        step: &mut Step<'_>,
        caller: Caller,
        level: Level,
        ask: ReadAsk<'_>,
        deadline: Time,
    ) {
        if ask.kind == CacheRead::KIND
            && self.is_at(level)
            && self.read_as_applied(step, caller, ask)
        {
            return;
        }
        let until = match self.raft.read(step.now, step.reads()) {
            Read::NotLeader => return self.refuse(step, caller),
            _ if !self.is_at(level) => return self.refuse_above(step, caller, level),
            Read::After(time) => Until::Confirmed(time),
            Read::Ready => Until::Applied(self.raft.commit()),
        };
        if ask.kind == CacheFollow::KIND {
            // What there is of copies begins with the leadership.
            self.note_leader(step);
            self.on_follow(step, ask.body);
        }
        self.reads.hold(caller, ask, until, deadline);
    }

    /// Answers a read that need not be linearizable, whoever leads. False: this replica has not come far enough, or can't show
    /// one of the lines now. Then it is a read like any other.
    #[inline(never)]
    fn read_as_applied(&self, step: &mut Step<'_>, caller: Caller, ask: ReadAsk<'_>) -> bool {
        let read = CacheRead::decode(ask.body).expect("it was vetted when it came");
        if read.at_least == 0
            || !has_come_to(read.at_least, self.state.lines().mark())
            || self.state.lines().has_expiring_keys() && self.lacks_an_outage(step)
        {
            return false;
        }
        match self.state.read(None, ask, self.read_at(step.now)) {
            View::Lines { mark, lines } => step.desk().lines(caller, mark, &lines),
            _ => false,
        }
    }

    /// Answers the reads that wait for nothing any more, oldest first.
    pub(in crate::shard) fn serve_reads(&mut self, step: &mut Step<'_>) {
        if self.reads.is_empty() {
            return;
        }
        let (mut warm, mut nth) = (core::mem::take(&mut self.warm), WARM_MAX);
        let mut many = 0;
        let (commit, confirmed) = (self.raft.commit(), self.raft.confirmed_at());
        let serves = !self.outage.is_pending();
        for _ in 0..self.reads.len() {
            let Some((read, ask)) = self.reads.first() else { break };
            let ready = serves && read.until.is_reached(self.applied, commit, confirmed);
            if !ready && step.now < read.deadline {
                break;
            }
            let (caller, deadline, looks_around) = (read.caller, read.deadline, reads_many(ask));
            if nth == WARM_MAX {
                nth = 0;
                self.state.warm(self.reads.asks().map(ReadAsk::line), &mut warm);
            }
            nth += 1;
            if looks_around {
                many += 1;
                if many > LINES_READS_TURN_MAX {
                    step.desk().error(caller, Code::Busy, Hint::retry(5));
                    self.reads.take();
                    continue;
                }
            }
            self.serve_read(step, warm.probe(nth - 1), caller, deadline);
        }
        self.warm = warm;
    }

    /// Answers the first read from the applied state, since leadership was confirmed for it.
    fn serve_read(
        &mut self,
        step: &mut Step<'_>,
        probe: Option<Probe>,
        caller: Caller,
        deadline: Time,
    ) {
        let Some((_, ask)) = self.reads.first() else { return };
        let at = self.read_at(step.now);
        let hides = !self.copies.is_idle()
            && hides_copied_line(step.now, &mut self.copies, &self.state, ask);
        if hides {
            step.desk().error(caller, Code::Busy, Hint::retry(5));
            self.reads.take();
            return;
        }
        let served = match ask.kind {
            kind @ (CacheFollow::KIND | CacheAnnounce::KIND | CacheShow::KIND) => {
                let body: Vec<u8> = ask.body.to_vec();
                self.serve_by_directory(step, (caller, deadline), ReadAsk { kind, body: &body });
                Served::Yes
            }
            QueuePeek::KIND if step.now < deadline => {
                let wanted = Wanted::Peeked(ask.body.into());
                self.answer_with(step, caller, wanted);
                Served::Yes
            }
            CacheFill::KIND => self.serve_fill(step, probe, caller, deadline),
            _ => read(&self.state, at, step, caller, (probe, ask), deadline),
        };
        match served {
            Served::Yes => {}
            Served::Due => return self.end_due_first(step, caller, deadline),
            Served::Quiet | Served::Later => self.keep_first(step, served, caller, deadline),
        }
        self.reads.take();
    }

    /// The first read stays: until there is something to tell, or until its reader has read.
    #[inline(never)]
    fn keep_first(&mut self, step: &mut Step<'_>, served: Served, caller: Caller, deadline: Time) {
        let Some((_, ask)) = self.reads.first() else { return };
        if served == Served::Quiet {
            self.watches.begin(step, caller, ask, deadline);
            return self.watches.note_upgrade(&self.state, ask);
        }
        let item = Item::Read { caller, deadline, kind: ask.kind, body: ask.body.into() };
        self.aside.put(item, &mut step.shared.conns);
    }

    /// The moment at which a read is answered now. Who leads keeps its state as long as its term lasts.
    pub(in crate::shard) fn read_at(&self, now: Time) -> ReadAt {
        ReadAt { clock: self.raft.clock(now), tenure: self.raft.term().0 }
    }

    /// What the first read is of has expired, but its expiry is not in the log: it is proposed, and the
    /// read waits for it.
    fn end_due_first(&mut self, step: &mut Step<'_>, caller: Caller, deadline: Time) {
        self.propose_tick(step);
        let Some((_, ReadAsk { kind, body })) = self.reads.first() else { return };
        let scratch = &mut step.shared.scratch;
        scratch.clear();
        scratch.extend_from_slice(body);
        self.reads.take();
        let ask = ReadAsk { kind, body: scratch };
        self.reads.hold(caller, ask, Until::Applied(self.ticked), deadline);
    }
}

/// A replica shows nothing that is older than what was asked for.
fn has_come_to(at_least: u64, mark: u64) -> bool {
    mark >= at_least || mutant::on(Mutant::ReplicaReadsBehind)
}

/// Whether a read may have to look at many lines or messages.
fn reads_many(ask: ReadAsk<'_>) -> bool {
    matches!(
        ask.kind,
        CacheList::KIND
            | CacheWatch::KIND
            | CacheNamespaces::KIND
            | wire::message::CacheNeverEvicting::KIND
            | QueueList::KIND
            | QueuePeek::KIND
            | QueueShow::KIND
    )
}

/// What came of an answer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::shard) enum Served {
    /// It is given.
    Yes,
    /// It is large, and enough is on its way: it is to wait.
    Later,
    /// What is read has expired, but no entry has ended it.
    Due,
    /// There is nothing to tell yet.
    Quiet,
}

/// Answers a read for which leadership was confirmed from the applied state.
#[inline]
pub(in crate::shard) fn read(
    state: &State,
    at: ReadAt,
    step: &mut Step<'_>,
    caller: Caller,
    (probe, ask): (Option<Probe>, ReadAsk<'_>),
    deadline: Time,
) -> Served {
    let now = step.now;
    let mut desk = step.desk();
    if now >= deadline {
        desk.error(caller, Code::DeadlineExceeded, Hint::NONE);
        return Served::Yes;
    }
    match state.read(probe, ask, at) {
        View::Line { value, .. } if !desk.takes(caller, value.len()) => return Served::Later,
        // Whoever has waited for it is not to keep it.
        View::Line { version, value } if ask.kind == CacheFill::KIND => {
            desk.copy(caller, version, 0, value);
        }
        View::Line { version, value } => desk.value(caller, version, value),
        View::Lines { mark, lines } => {
            return if desk.lines(caller, mark, &lines) { Served::Yes } else { Served::Later };
        }
        View::Answer { body, .. } if !desk.takes(caller, body.len()) => return Served::Later,
        View::Answer { kind, body } => desk.reply(caller, kind, |b| b.extend_from_slice(&body)),
        View::Refused(code) => desk.error(caller, code, Hint::NONE),
        View::RefusedFor(code, detail) => desk.detailed_error(caller, code, &detail),
        View::Quiet => return Served::Quiet,
        View::Due => return Served::Due,
    }
    Served::Yes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::ConnId;

    #[test]
    fn bodies_follow_their_reads_while_others_come_and_go() {
        let caller = |request| Caller {
            bytes: 60,
            ..Caller::of(ConnId { index: 0, generation: 0 }, request)
        };
        let body = |n: u64| alloc::vec![n as u8; (n % 5) as usize];
        let kind = |n: u64| Kind(n as u16 % 3);
        let mut reads = HeldReads::default();
        let mut next = 0;
        for n in 0..100 {
            let ask = ReadAsk { kind: kind(n), body: &body(n) };
            reads.hold(caller(n), ask, Until::Applied(Index(n)), Time::MAX);
            let asks = reads.asks().map(|ask| (ask.kind, ask.body.to_vec()));
            assert!(asks.eq((next..=n).map(|n| (kind(n), body(n)))));
            if n % 3 > 0 {
                let (first, ask) = reads.first().expect("one was held");
                assert_eq!((first.caller.request, ask.body), (next, &body(next)[..]));
                assert_eq!(reads.take().expect("one was held").caller.request, next);
                next += 1;
            }
        }
        assert_eq!(reads.len() as u64, 100 - next);
        while reads.take().is_some() {}
        assert!(reads.is_empty() && reads.bodies.is_empty());
    }
}
