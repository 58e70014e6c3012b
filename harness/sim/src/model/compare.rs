//! Compares a shard's [`Model`] with the replies that clients got, with the replicas' state, and with the true time.
//!
//! - A call's reply is the one that the log determines. The log order is a valid linearization, because an entry is committed
//!   between its call and its reply.
//! - A read returns the state of its key at some moment between the request and the reply.
//! - At the same index, a replica and the model have equal counts of sessions, locks, waiters, messages in each state and keys.
//! - Anything that expires is gone in true time too, within the bound that docs/reference/protocol.md gives.

use super::{Answer, Ask, Id, Model, Place, Span, Stood, Token};
use crate::workload::calls::{Did, Record, Saw, is_fuzzed};
use engine::shard::Shard;
use engine::status::MachineStatus;
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use wire::message::{CacheNews, LockMode};
use wire::queues::MessageState;
use wire::{Code, Detail};

/// How late something may end: what an entry takes to be committed where nothing is wrong for long.
const GRACE: Duration = Duration::from_millis(1_000);

/// A call that was answered.
pub struct Answered<'a> {
    pub did: &'a Did,
    pub session: Id,
    pub sequence: u64,
    pub invoked: Time,
    pub replied: Time,
    pub saw: Saw,
    /// How things stood that it was refused for, if it was told.
    pub stood: Option<Detail<'a>>,
    /// The whole answer.
    pub body: &'a [u8],
}

impl Model {
    /// Whether the log explains an answer.
    ///
    /// # Errors
    /// That it does not, in words.
    pub fn explain(&mut self, call: &Answered<'_>) -> Result<(), String> {
        let (session, sequence, saw) = (call.session, call.sequence, call.saw);
        let explained = match call.did {
            // Whoever watches lines judges that with all that it was told before.
            Did::Announce { .. } | Did::Changes { .. } => return Ok(()),
            Did::Follow { agent, .. } => return self.explain_lease(agent, call),
            Did::Read { .. } => return self.explain_moment(call),
            Did::Fetch { .. } => return self.explain_fetched(call),
            Did::Apply { .. } if saw == Saw::Results => return self.explain_results(call),
            Did::Why { .. } => return self.explain_standing(call),
            Did::Policies => return self.explain_policies(call),
            Did::Get { .. }
            | Did::Half { .. }
            | Did::Fill { .. }
            | Did::Marked { .. }
            | Did::Value { .. } => {
                return self.explain_read(call);
            }
            Did::Show { .. } => return self.explain_look(call),
            Did::Watch { .. } => return self.explain_notice(call),
            Did::List { lines: true, .. } => return self.explain_lines(call),
            Did::List { .. } => return self.explain_page(call),
            Did::Journal { .. } => return self.explain_past(call),
            Did::Close { .. } => !self.lives(session),
            Did::Reopen { session, .. } => self.explain_opening(*session, call),
            _ => match (saw, self.answers.get(&(session, sequence)).copied()) {
                (Saw::Refused(Code::SessionUnknown), _) => !self.lives(session),
                (
                    Saw::Refused(Code::SequenceStale),
                    Some(Answer::Refused(Code::SequenceStale, _)),
                ) => true,
                (Saw::Refused(Code::SequenceStale), _) => sequence < self.below(session, sequence),
                (Saw::Done { token, .. }, Some(Answer::Sum(sum))) => token == sum.cast_unsigned(),
                (Saw::Done { token: 0, .. }, Some(Answer::Done(None))) => true,
                (Saw::Done { token, .. }, Some(Answer::Done(Some(made)))) => {
                    return self.learn(made, token);
                }
                (Saw::Message { id, delivery, value, .. }, Some(Answer::Delivered { .. })) => {
                    let answer = self.answers[&(session, sequence)];
                    let Answer::Delivered { id: made, .. } = answer else { unreachable!() };
                    self.learn(made, id)?;
                    answer == Answer::Delivered { id: made, delivery, value }
                }
                // Its payload is gone with the delivery.
                (
                    Saw::Refused(Code::MessageUnknown),
                    Some(Answer::Delivered { id, delivery, .. }),
                ) => !self.is_in_flight(id, delivery),
                (Saw::Refused(code), Some(Answer::UnknownOrStale)) => {
                    matches!(code, Code::MessageUnknown | Code::StaleDelivery)
                }
                (Saw::Refused(code), Some(Answer::Refused(said, stood))) => {
                    code == said && self.explain_stood(stood, call.stood.as_ref())?
                }
                _ => false,
            },
        };
        match explained {
            true => Ok(()),
            false => Err(format!(
                "{:?} was answered {saw:?}, and the log says {:?}",
                call.did,
                self.answers.get(&(session, sequence))
            )),
        }
    }

    /// Whether a refusal says how things stood, and nothing else.
    fn explain_stood(
        &mut self,
        stood: Option<Stood>,
        said: Option<&Detail<'_>>,
    ) -> Result<bool, String> {
        match (stood, said) {
            (None, None) => Ok(true),
            (Some(Stood::Version(made)), Some(Detail::Version(version))) => {
                self.learn(made, *version).map(|()| true)
            }
            (
                Some(Stood::Holder { fence: made, exclusive }),
                Some(Detail::Holder { fence, mode }),
            ) => {
                self.learn(made, *fence)?;
                Ok(exclusive == (*mode == LockMode::Exclusive))
            }
            (Some(Stood::Permits { taken, permits }), Some(said)) => {
                Ok(*said == Detail::Permits { taken, permits })
            }
            (Some(Stood::Taken { reason }), Some(Detail::Reason(said))) => Ok(match reason {
                Some(reason) => reason.to_le_bytes()[..] == said[..],
                None => said.ends_with(b"resumed it under another fence"),
            }),
            (
                Some(Stood::InBatch { place, version: made }),
                Some(Detail::InBatch { place: told, version }),
            ) => {
                let learnt = made.map_or(Ok(()), |made| self.learn(made, *version));
                learnt.map(|()| place == *told && made.is_some() == (*version > 0))
            }
            (Some(Stood::Circle { length }), Some(Detail::Circle { length: told, members })) => {
                Ok(length == *told && !members.is_empty())
            }
            _ => Ok(false),
        }
    }

    /// Whoever leads next knows of an agent that has a lease.
    fn explain_lease(&self, agent: &Id, call: &Answered<'_>) -> Result<(), String> {
        let news = CacheNews::decode(call.body).map_err(|e| e.to_string())?;
        let rolls = during(&self.rolls, Vec::new(), (call.invoked, call.replied));
        match news.lease_ms == 0 || rolls.iter().any(|it| it.is_empty() || it.contains(agent)) {
            true => Ok(()),
            false => Err("an agent has a lease, and the log does not name it".into()),
        }
    }

    fn explain_opening(&self, session: Id, call: &Answered<'_>) -> bool {
        let ended = self.ended.get(&session);
        match call.saw {
            Saw::Done { .. } => ended.is_none_or(|ended| *ended >= call.invoked),
            Saw::Refused(Code::SessionUnknown) => ended.is_some(),
            _ => false,
        }
    }

    /// A number is told under which the log made something.
    pub(crate) fn learn(&mut self, made: Token, number: u64) -> Result<(), String> {
        if let Some(doubt) = self.doubt(made, number) {
            return Err(doubt);
        }
        self.numbers.insert(made, number);
        self.told.insert(number, made);
        Ok(())
    }

    /// Why a number can't be the one under which the log made something, by all that was told so far.
    pub(crate) fn doubt(&self, made: Token, number: u64) -> Option<String> {
        if let Some(known) = self.numbers.get(&made) {
            return (*known != number).then(|| format!("{number} was told as {known} before"));
        }
        if self.told.contains_key(&number) {
            return Some(format!("{number} was given twice"));
        }
        let before = self.told.range(..number).next_back().map(|(_, token)| token.index);
        let after = self.told.range(number..).next().map(|(_, token)| token.index);
        let falls = before.is_some_and(|b| b > made.index) || after.is_some_and(|a| a < made.index);
        falls.then(|| format!("{number} does not rise with the log"))
    }

    fn explain_read(&mut self, call: &Answered<'_>) -> Result<(), String> {
        let past = self.past.get(&call.did.name()).map_or(&[][..], |past| past);
        for was in during(past, None, (call.invoked, call.replied)) {
            match (call.saw, was) {
                (Saw::Refused(Code::KeyUnknown) | Saw::Line { version: 0, .. }, None) => {
                    let name = call.did.name();
                    if self.evicted.get(&name).is_some_and(|(at, _)| *at < call.invoked) {
                        self.gone.entry(name).or_insert(call.replied);
                    }
                    return Ok(());
                }
                // A line that was touched has another version, and the same value.
                (Saw::Line { version, value }, Some((made, is)))
                    if is == value && self.doubt(made, version).is_none() =>
                {
                    return self.learn(made, version);
                }
                _ => {}
            }
        }
        let (did, saw) = (call.did, call.saw);
        Err(format!("{did:?} saw {saw:?}, and at no moment was that so: {past:?}"))
    }

    /// Whether a copy of a line was used while the line was so.
    ///
    /// # Errors
    /// It was not.
    pub fn shows(&self, used: &Record) -> Result<(), String> {
        let past = self.past.get(&used.did.name()).map_or(&[][..], |past| past);
        let mut was = during(past, None, (used.invoked, used.replied)).into_iter();
        let Saw::Line { value, .. } = used.saw else {
            let error = || format!("a key that exists was read as missing: {used:?}, and {past:?}");
            return was.any(|was| was.is_none()).then_some(()).ok_or_else(error);
        };
        // What was evicted is as good as it was, until somebody writes the line or was told that it is gone.
        let told = self.gone.get(&used.did.name()).is_some_and(|told| *told < used.invoked);
        let evicted = self.evicted.get(&used.did.name()).is_some_and(|(at, was)| {
            let is_written = |(when, is): &(Time, Option<_>)| {
                (*at + Duration::from_nanos(1)..=used.invoked).contains(when) && is.is_some()
            };
            !told && *was == value && *at <= used.invoked && !past.iter().any(is_written)
        });
        match evicted || was.any(|was| was.is_some_and(|(_, is)| is == value)) {
            true => Ok(()),
            false => Err(format!("a copy was used that was void: {used:?}, and {past:?}")),
        }
    }

    /// Whether a replica at the same index holds as many of everything.
    ///
    /// # Errors
    /// The sums.
    pub fn compare(&mut self, holds: &MachineStatus) -> Result<(), String> {
        if self.growth.is_splitting {
            return Ok(());
        }
        let theirs = [
            holds.sessions,
            holds.locks,
            holds.lock_waiters,
            holds.messages_ready,
            holds.messages_in_flight,
            holds.messages_delayed,
            holds.lines,
            holds.line_bytes,
        ];
        let all = self.sums.unwrap_or_else(|| self.count());
        self.sums = Some(all);
        match all == theirs {
            true => Ok(()),
            false => Err(format!(
                "at {} there are sessions, locks, waiters, messages ready, in flight and delayed, lines, their bytes: \
                 {theirs:?}, and the log says {all:?}",
                self.index
            )),
        }
    }

    /// Whether a replica at the same index has the state of the judge's shadow, which was never restored.
    ///
    /// # Errors
    /// It has not.
    pub fn compare_shadow(&self, shard: &Shard, state: &[u8]) -> Result<(), String> {
        let Some(judge) = self.judge.as_ref().filter(|_| self.index == shard.applied()) else {
            return Ok(());
        };
        let (mut bytes, group) = (Vec::new(), shard.group());
        judge.shadow.snapshot(&mut bytes);
        match bytes == state {
            true => Ok(()),
            false => Err(format!("group {group}: a state at {} is not the log's", self.index)),
        }
    }

    fn count(&self) -> [u64; 8] {
        let held = self.grants.iter().map(|grant| &grant.lock[..]);
        let closed = self.closed.iter().map(|closed| &closed.lock[..]);
        let locks: BTreeSet<&[u8]> =
            held.chain(closed).chain(self.values.keys().map(|name| &name[..])).collect();
        let waiters = self.waits.iter().filter(|wait| !matches!(wait.ask, Ask::Pop { .. }));
        let of_topics = |stage| self.judge.as_ref().map_or(0, |judge| judge.count(stage));
        let placed = |places: fn(&Place) -> bool| {
            self.messages.iter().filter(|message| places(&message.place)).count()
        };
        [
            self.sessions.len(),
            locks.len(),
            waiters.count(),
            placed(|place| matches!(place, Place::Ready)) + of_topics(MessageState::Ready),
            placed(|place| matches!(place, Place::InFlight { .. }))
                + of_topics(MessageState::InFlight),
            placed(|place| matches!(place, Place::Delayed(_))) + of_topics(MessageState::Delayed),
            self.lines.len(),
            self.lines.iter().map(|line| line.cost()).sum(),
        ]
        .map(|count| count as u64)
    }

    /// Whether nothing that ends by itself is left, and nothing that anybody holds.
    pub fn is_at_rest(&self) -> bool {
        self.sessions.is_empty()
            && self.grants.is_empty()
            && self.closed.is_empty()
            && self.waits.is_empty()
            && self.leases.is_empty()
            && self.judge.as_ref().is_none_or(|judge| judge.is_empty())
            && self.messages.iter().all(|message| is_fuzzed(&message.queue))
            && self.messages.iter().all(|message| matches!(message.place, Place::Ready))
            && self.lines.iter().all(|line| line.span.lasts_ms == 0)
            && self.keeps_budgets()
    }

    /// Holds that nothing is there any more that had to end.
    ///
    /// # Errors
    /// What is late.
    pub fn none_is_late(&self, now: Time) -> Result<(), String> {
        for session in &self.sessions {
            let Some(sign) = self.signs.get(&session.id) else { continue };
            // After a last sign of life, its time to live and half of it again.
            let lasts = Duration::from_millis(u64::from(session.ttl_ms) * 3 / 2);
            self.in_time_still("a session", *sign, lasts, now)?;
        }
        let grants = self.grants.iter().map(|grant| ("a lock's lease", grant.span));
        let closed = self.closed.iter().map(|closed| ("a closed lock", closed.span));
        let waits = self.waits.iter().map(|wait| ("a wait", wait.span)).chain(closed);
        let places = self.messages.iter().filter_map(|message| message.place.span());
        let places = places.map(|span| ("a visibility or a delay", span));
        let lines = self.lines.iter().map(|line| ("a line", line.span));
        let lines = lines.chain(self.leases.iter().map(|it| ("an owner's lease", it.span)));
        for (what, span) in grants.chain(waits).chain(places).chain(lines) {
            if span.lasts_ms > 0 {
                let Span { latest, unable, lasts_ms, .. } = span;
                let lasts = Duration::from_millis(u64::from(lasts_ms));
                self.in_time_still(what, (latest, unable), lasts, now)?;
            }
        }
        Ok(())
    }

    /// Whether something lasted so long by the group's clock when it was looked at, at some moment of a time.
    pub(crate) fn lasted(&self, began: Span, lasted_ms: u64, (from, to): (Time, Time)) -> bool {
        let most =
            to.since(began.earliest).as_nanos() * u128::from(1_000_000 + self.off_millionths);
        let lasted = Duration::from_millis(lasted_ms.saturating_sub(1));
        let late = self.in_time_still("a look", (began.latest, began.unable), lasted, from);
        lasted_ms > 0 && lasted.as_nanos() * 1_000_000 <= most && late.is_ok()
    }

    fn in_time_still(
        &self,
        what: &str,
        (from, unable): (Time, Duration),
        lasts: Duration,
        now: Time,
    ) -> Result<(), String> {
        let stretched = lasts.as_nanos() * 1_000_000 / u128::from(1_000_000 - self.off_millionths);
        let most = Duration::from_nanos(u64::try_from(stretched).unwrap_or(u64::MAX));
        let unable = self.unable.saturating_sub(unable);
        if now.since(from) <= most + unable + GRACE {
            return Ok(());
        }
        let lasted = now.since(from);
        Err(format!("{what} of {lasts:?} is there after {lasted:?}, {unable:?} without a leader"))
    }
}

/// What was so at some moment of a time, the latest first. `first`: what was so before all else.
pub(crate) fn during<W: Clone>(
    past: &[(Time, W)],
    first: W,
    (begun, over): (Time, Time),
) -> Vec<W> {
    let (mut all, mut until) = (Vec::new(), Time::MAX);
    for (from, was) in past.iter().rev().cloned().chain([(Time(0), first)]) {
        if from <= over && until >= begun {
            all.push(was);
        }
        if from < begun {
            break;
        }
        until = from;
    }
    all
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use crate::workload::calls::{Claim, Expect, Stamp, Transaction};
    use engine::entry::{self, EntryHeader, kind};
    use engine::ids::{GroupId, Term};
    use engine::level::Level;
    use engine::machine::{Applied, Machine, MachineConfig, Outcome, Wake};
    use engine::secret::Secret;
    use engine::time::Elapsed;
    use wire::message::{SessionClose, SessionOpen};

    pub const SESSION: Id = [1; 16];
    const OTHER: Id = [2; 16];
    const SECOND: u64 = 1_000_000_000;

    /// A model and a machine that did these calls, an entry each, `millis` apart in every time.
    pub struct Log {
        pub model: Model,
        machine: Machine,
        wakes: Vec<Wake>,
        at: u64,
    }

    impl Log {
        pub fn new() -> Log {
            let secret = Secret::new([7; 16]);
            let machine =
                Machine::new(MachineConfig { cluster: 1, cache_bytes_max: 1 << 20, secret });
            let mut log = Log { model: Model::new(0, 1 << 20), machine, wakes: Vec::new(), at: 0 };
            log.open(SESSION);
            log
        }

        pub fn open(&mut self, session: Id) {
            let mut body = Vec::new();
            SessionOpen { session, ttl_ms: 2_000 }.encode(&mut body);
            self.entry(0, SessionOpen::KIND, &body);
        }

        fn entry(&mut self, millis: u64, kind: wire::Kind, body: &[u8]) -> Applied {
            self.at += millis * 1_000_000;
            let index = self.model.index.next();
            let (group, term, time) = (GroupId(1), Term(1), Elapsed(self.at));
            let header = EntryHeader { group, kind, term, index, time, principal: 0 };
            let mut bytes = Vec::new();
            entry::write(&header, body, &mut bytes);
            let entry = entry::read(&bytes).unwrap();
            self.model.step(Time(self.at), &entry).unwrap();
            let (time, kind) = (entry.header.time, entry.header.kind);
            self.machine.apply(time, kind, entry.payload, &mut self.wakes)
        }

        fn call(&mut self, sequence: u64, did: &Did) -> Applied {
            self.call_of(SESSION, sequence, did)
        }

        pub fn call_of(&mut self, session: Id, sequence: u64, did: &Did) -> Applied {
            let stamp = Stamp { session, sequence, answered_below: sequence, session_ttl_ms: 0 };
            let (mut body, name, payload) = (Vec::new(), did.name(), 7u64.to_le_bytes());
            let request = did.request(stamp, &name, &payload);
            request.encode(&mut body);
            self.entry(1, request.facts().kind(), &body)
        }

        fn saw(&mut self, sequence: u64, did: &Did, saw: Saw) -> Result<(), String> {
            let (invoked, replied) = (Time(0), Time(self.at));
            let session = SESSION;
            let stood = None;
            self.model.explain(&Answered {
                did,
                session,
                sequence,
                invoked,
                replied,
                saw,
                stood,
                body: &[],
            })
        }
    }

    fn done(token: u64) -> Saw {
        Saw::Done { token, index: 1 }
    }

    #[test]
    fn an_answer_that_the_log_does_not_say_is_caught() {
        let mut log = Log::new();
        let put = Did::put(0, 7);
        let absent = Did::Put { key: 0, value: 7, ttl_ms: 0, expect: Expect::Absent };
        log.call(1, &put);
        log.call(2, &absent);
        assert_eq!(log.saw(1, &put, done(5)), Ok(()));
        assert!(log.saw(2, &absent, done(6)).unwrap_err().contains("VersionMismatch"));
        assert_eq!(log.saw(2, &absent, Saw::Refused(Code::VersionMismatch)), Ok(()));
        assert!(log.saw(3, &put, done(7)).is_err(), "no entry did it");
    }

    #[test]
    fn a_number_given_twice_or_falling_is_caught() {
        let mut log = Log::new();
        let (first, then) = (Did::put(0, 7), Did::put(1, 7));
        log.call(1, &first);
        log.call(2, &then);
        assert_eq!(log.saw(1, &first, done(5)), Ok(()));
        assert!(log.saw(2, &then, done(5)).unwrap_err().contains("twice"));
        assert!(log.saw(2, &then, done(4)).unwrap_err().contains("rise"));
        assert_eq!(log.saw(2, &then, done(6)), Ok(()));
    }

    #[test]
    fn a_read_of_what_was_before_the_question_is_caught() {
        let mut log = Log::new();
        log.call(1, &Did::put(0, 7));
        let read = |log: &mut Log, invoked, saw| {
            let (did, session, replied) = (&Did::Get { key: 0 }, SESSION, Time(invoked + 1));
            let invoked = Time(invoked);
            let (sequence, stood) = (0, None);
            log.model.explain(&Answered {
                did,
                session,
                sequence,
                invoked,
                replied,
                saw,
                stood,
                body: &[],
            })
        };
        assert_eq!(read(&mut log, 10, Saw::Refused(Code::KeyUnknown)), Ok(()));
        assert!(read(&mut log, SECOND, Saw::Refused(Code::KeyUnknown)).is_err());
        assert_eq!(read(&mut log, SECOND, Saw::Line { version: 3, value: 7 }), Ok(()));
        assert!(read(&mut log, SECOND, Saw::Line { version: 4, value: 7 }).is_err());
    }

    #[test]
    fn a_lease_that_does_not_end_is_late_and_one_without_a_leader_is_not() {
        let mut log = Log::new();
        let lease_ms = 100;
        let (by, claim) = (Transaction::default(), Claim { lease_ms, ..Claim::ALONE });
        log.call(1, &Did::Acquire { lock: 0, by, wait_ms: 0, claim });
        assert_eq!(log.model.none_is_late(Time(SECOND)), Ok(()));
        assert!(log.model.none_is_late(Time(2 * SECOND)).unwrap_err().contains("lease"));
        log.model.unable = Duration::from_secs(1);
        assert_eq!(log.model.none_is_late(Time(2 * SECOND)), Ok(()));
    }

    #[test]
    fn of_messages_that_come_back_together_the_twin_delivers_the_one_that_the_machine_does() {
        for level in [Level::OLDEST, Level::NEWEST] {
            let mut log = Log::new();
            log.entry(0, kind::LEVEL, &level.encode());
            for (sequence, priority) in [(1, 2), (2, 0)] {
                let push = Did::Push { queue: 0, value: 7, priority };
                let applied = log.call(sequence, &push);
                let Applied::Done(Outcome::Done { token }) = applied else { panic!("{applied:?}") };
                assert_eq!(log.saw(sequence, &push, done(token)), Ok(()));
            }
            let pop = Did::Pop { queue: 0, wait_ms: 500, visibility_ms: 1_000 };
            log.call(3, &pop);
            log.call(4, &pop);
            log.open(OTHER);
            assert_eq!(log.call_of(OTHER, 1, &pop), Applied::Waiting);
            let mut body = Vec::new();
            SessionClose { session: SESSION }.encode(&mut body);
            log.entry(1, SessionClose::KIND, &body);
            let [Wake { outcome: Outcome::Delivered { id, delivery }, .. }] = log.wakes[..] else {
                panic!("{:?}", log.wakes)
            };
            assert_eq!(delivery, 2);
            let saw = Saw::Message { id, delivery, priority: 0, value: 7 };
            let (did, session, sequence) = (&pop, OTHER, 1);
            let (invoked, replied) = (Time(0), Time(log.at));
            let stood = None;
            let call = Answered { did, session, sequence, invoked, replied, saw, stood, body: &[] };
            assert_eq!(log.model.explain(&call), Ok(()), "at {level:?}");
        }
    }

    #[test]
    fn a_replica_that_holds_another_sum_is_caught() {
        let mut log = Log::new();
        log.call(1, &Did::Push { queue: 0, value: 7, priority: 0 });
        let mut holds = MachineStatus { sessions: 1, messages_ready: 1, ..Default::default() };
        assert_eq!(log.model.compare(&holds), Ok(()));
        holds.messages_ready = 0;
        assert!(log.model.compare(&holds).is_err());
    }
}
