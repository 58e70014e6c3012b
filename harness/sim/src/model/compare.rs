//! Compares a shard's [`Model`] with the replies that clients got, with the replicas' state, and
//! with the true time.
//!
//! - A call's reply is the one that the log determines. The log order is a valid linearization,
//!   because an entry is committed between its call and its reply.
//! - A read returns the state of its key at some moment between the request and the reply.
//! - At the same index, a replica and the model have equal counts of sessions, locks, waiters,
//!   messages in each state and keys.
//! - Anything that expires is gone in true time too, within the bound that
//!   docs/reference/protocol.md gives.

use super::{Answer, Ask, ErrorDetail, Id, Model, Place, Span, Token};
use crate::workload::calls::{Action, Record, Seen, is_fuzzed};
use engine::shard::Shard;
use engine::status::MachineStatus;
use engine::time::{Duration, Time};
use std::collections::BTreeSet;
use wire::message::{CacheNews, LockMode};
use wire::queues::MessageState;
use wire::{Code, Detail};

/// The maximum time by which an expiry may be late. It is long enough to commit an entry despite
/// brief faults.
const GRACE: Duration = Duration::from_millis(1_000);

/// A call that was answered.
pub struct Answered<'a> {
    pub action: &'a Action,
    pub session: Id,
    pub sequence: u64,
    pub invoked: Time,
    pub replied: Time,
    pub seen: Seen,
    /// The detail of an error reply, if it had one.
    pub detail: Option<Detail<'a>>,
    /// The body of the reply.
    pub body: &'a [u8],
}

impl Model {
    /// Checks a reply against the committed log.
    ///
    /// # Errors
    /// A description of the mismatch.
    pub fn check_reply(&mut self, call: &Answered<'_>) -> Result<(), String> {
        let (session, sequence, seen) = (call.session, call.sequence, call.seen);
        let explained = match call.action {
            // The reply to `Announce` is not checked. `Client::on_changes` checks the reply to
            // `Changes`, because that check needs the watcher's earlier replies.
            Action::Announce { .. } | Action::Changes { .. } => return Ok(()),
            Action::Poll { cache_id, .. } => return self.check_lease(cache_id, call),
            Action::Read { .. } => return self.check_multi_read(call),
            Action::Fetch { .. } => return self.check_fetched(call),
            Action::Apply { .. } if seen == Seen::Results => return self.check_results(call),
            Action::InspectKey { .. } => return self.check_key_state(call),
            Action::Policies => return self.check_policies(call),
            Action::Get { .. }
            | Action::GetPaired { .. }
            | Action::Fill { .. }
            | Action::GetGuarded { .. }
            | Action::Value { .. } => {
                return self.check_read(call);
            }
            Action::Show { .. } => return self.check_inspection(call),
            Action::Watch { .. } => return self.check_notice(call),
            Action::List { of_keys: true, .. } => return self.check_key_page(call),
            Action::List { .. } => return self.check_lock_page(call),
            Action::History { .. } => return self.check_lock_history(call),
            Action::Close { .. } => !self.lives(session),
            Action::Reopen { session, .. } => self.check_opening(*session, call),
            _ => match (seen, self.answers.get(&(session, sequence)).copied()) {
                (Seen::Refused(Code::SessionUnknown), _) => !self.lives(session),
                (
                    Seen::Refused(Code::SequenceStale),
                    Some(Answer::Refused(Code::SequenceStale, _)),
                ) => true,
                (Seen::Refused(Code::SequenceStale), _) => sequence < self.below(session, sequence),
                (Seen::Done { token, .. }, Some(Answer::Sum(sum))) => token == sum.cast_unsigned(),
                (Seen::Done { token: 0, .. }, Some(Answer::Done(None))) => true,
                (Seen::Done { token, .. }, Some(Answer::Done(Some(made)))) => {
                    return self.learn(made, token);
                }
                (Seen::Message { id, delivery, value, .. }, Some(Answer::Delivered { .. })) => {
                    let answer = self.answers[&(session, sequence)];
                    let Answer::Delivered { id: made, .. } = answer else { unreachable!() };
                    self.learn(made, id)?;
                    answer == Answer::Delivered { id: made, delivery, value }
                }
                // The log says that this pop delivered a message. Accept `MessageUnknown` if that
                // delivery has ended, because a retry of the pop can then no longer return the
                // payload.
                (
                    Seen::Refused(Code::MessageUnknown),
                    Some(Answer::Delivered { id, delivery, .. }),
                ) => !self.is_in_flight(id, delivery),
                (Seen::Refused(code), Some(Answer::NoRoom(expected))) => code == expected,
                (Seen::Refused(code), Some(Answer::UnknownOrStale)) => {
                    matches!(code, Code::MessageUnknown | Code::StaleDelivery)
                }
                (Seen::Refused(code), Some(Answer::Refused(expected, detail))) => {
                    code == expected && self.check_detail(detail, call.detail.as_ref())?
                }
                _ => false,
            },
        };
        match explained {
            true => Ok(()),
            false => Err(format!(
                "{:?} was answered {seen:?}, and the log says {:?}",
                call.action,
                self.answers.get(&(session, sequence))
            )),
        }
    }

    /// True if an error's detail is exactly the one that the model expects.
    fn check_detail(
        &mut self,
        detail: Option<ErrorDetail>,
        reported: Option<&Detail<'_>>,
    ) -> Result<bool, String> {
        match (detail, reported) {
            (None, None) => Ok(true),
            (Some(ErrorDetail::Version(made)), Some(Detail::Version(version))) => {
                self.learn(made, *version).map(|()| true)
            }
            (
                Some(ErrorDetail::Holder { fence: made, exclusive }),
                Some(Detail::Holder { fence, mode }),
            ) => {
                self.learn(made, *fence)?;
                Ok(exclusive == (*mode == LockMode::Exclusive))
            }
            (Some(ErrorDetail::Permits { taken, permits }), Some(reported)) => {
                Ok(*reported == Detail::Permits { taken, permits })
            }
            (Some(ErrorDetail::Taken { reason }), Some(Detail::Reason(reported))) => {
                Ok(match reason {
                    Some(reason) => reason.to_le_bytes()[..] == reported[..],
                    None => reported.ends_with(b"resumed it under another fence"),
                })
            }
            (
                Some(ErrorDetail::InBatch { place, version: made }),
                Some(Detail::InBatch { place: reported, version }),
            ) => {
                let learnt = made.map_or(Ok(()), |made| self.learn(made, *version));
                learnt.map(|()| place == *reported && made.is_some() == (*version > 0))
            }
            (
                Some(ErrorDetail::Cycle { length }),
                Some(Detail::Circle { length: reported, members }),
            ) => Ok(length == *reported && !members.is_empty()),
            _ => Ok(false),
        }
    }

    /// Checks that a near cache which got a lease was listed in a committed `NEAR_CACHE_LEASE`
    /// entry. The next leader learns from that entry which near caches may still hold a lease. An
    /// entry with an empty list permits a lease for any near cache.
    fn check_lease(&self, cache_id: &Id, call: &Answered<'_>) -> Result<(), String> {
        let reply = CacheNews::decode(call.body).map_err(|e| e.to_string())?;
        let lease_holders = during(&self.lease_holders, Vec::new(), (call.invoked, call.replied));
        match reply.lease_ms == 0
            || lease_holders.iter().any(|it| it.is_empty() || it.contains(cache_id))
        {
            true => Ok(()),
            false => Err("a near cache has a lease, and the log does not name it".into()),
        }
    }

    fn check_opening(&self, session: Id, call: &Answered<'_>) -> bool {
        let ended = self.ended.get(&session);
        match call.seen {
            Seen::Done { .. } => ended.is_none_or(|ended| *ended >= call.invoked),
            Seen::Refused(Code::SessionUnknown) => ended.is_some(),
            _ => false,
        }
    }

    /// Binds a symbolic token to the number that a reply has revealed.
    pub(crate) fn learn(&mut self, made: Token, number: u64) -> Result<(), String> {
        if let Some(conflict) = self.conflict(made, number) {
            return Err(conflict);
        }
        self.numbers.insert(made, number);
        self.by_number.insert(number, made);
        Ok(())
    }

    /// Returns the reason why `made` cannot have the value `number`, or `None` if it can. `made` is
    /// the model's symbol for a fencing token, id or version, whose value the model learns only
    /// from replies. Each symbol must have one unique value, and later log entries must create
    /// higher values.
    pub(crate) fn conflict(&self, made: Token, number: u64) -> Option<String> {
        if let Some(known) = self.numbers.get(&made) {
            return (*known != number).then(|| format!("{number} was told as {known} before"));
        }
        if self.by_number.contains_key(&number) {
            return Some(format!("{number} was given twice"));
        }
        let before = self.by_number.range(..number).next_back().map(|(_, token)| token.index);
        let after = self.by_number.range(number..).next().map(|(_, token)| token.index);
        let falls = before.is_some_and(|b| b > made.index) || after.is_some_and(|a| a < made.index);
        falls.then(|| format!("{number} does not rise with the log"))
    }

    fn check_read(&mut self, call: &Answered<'_>) -> Result<(), String> {
        let history = self.history.get(&call.action.name()).map_or(&[][..], |history| history);
        for was in during(history, None, (call.invoked, call.replied)) {
            match (call.seen, was) {
                (Seen::Refused(Code::KeyUnknown) | Seen::Value { version: 0, .. }, None) => {
                    let name = call.action.name();
                    if self.evicted.get(&name).is_some_and(|(at, _)| *at < call.invoked) {
                        self.gone.entry(name).or_insert(call.replied);
                    }
                    return Ok(());
                }
                // Compare the version as well as the value, because a touch changes only the
                // version.
                (Seen::Value { version, value }, Some((made, is)))
                    if is == value && self.conflict(made, version).is_none() =>
                {
                    return self.learn(made, version);
                }
                _ => {}
            }
        }
        let (action, seen) = (call.action, call.seen);
        Err(format!("{action:?} saw {seen:?}, and at no moment was that so: {history:?}"))
    }

    /// Checks that a near-cache read returned a value that was current during the read.
    ///
    /// # Errors
    /// The value was stale.
    pub fn check_cached_read(&self, used: &Record) -> Result<(), String> {
        let history = self.history.get(&used.action.name()).map_or(&[][..], |history| history);
        let mut was = during(history, None, (used.invoked, used.replied)).into_iter();
        let Seen::Value { value, .. } = used.seen else {
            let error =
                || format!("a key that exists was read as missing: {used:?}, and {history:?}");
            return was.any(|was| was.is_none()).then_some(()).ok_or_else(error);
        };
        // A near cache may keep serving a value that the shard has evicted. Accept such a read,
        // unless the key was written again, or some client saw it missing, before the read began.
        let seen_missing =
            self.gone.get(&used.action.name()).is_some_and(|reported| *reported < used.invoked);
        let evicted = self.evicted.get(&used.action.name()).is_some_and(|(at, was)| {
            let is_written = |(when, is): &(Time, Option<_>)| {
                (*at + Duration::from_nanos(1)..=used.invoked).contains(when) && is.is_some()
            };
            !seen_missing && *was == value && *at <= used.invoked && !history.iter().any(is_written)
        });
        match evicted || was.any(|was| was.is_some_and(|(_, is)| is == value)) {
            true => Ok(()),
            false => Err(format!("a copy was used that was void: {used:?}, and {history:?}")),
        }
    }

    /// Checks that a replica at the same index has the model's counts of sessions, locks, waiters,
    /// messages and keys.
    ///
    /// # Errors
    /// Both sets of counts, if they differ.
    pub fn compare(&mut self, holds: &MachineStatus) -> Result<(), String> {
        if self.growth.is_splitting {
            return Ok(());
        }
        let theirs = counts_of(holds);
        let all = self.counts.unwrap_or_else(|| self.count());
        self.counts = Some(all);
        match all == theirs {
            true => Ok(()),
            false => Err(format!(
                "at {} there are sessions, locks, waiters, messages ready, in flight and delayed, keys, their bytes: \
                 {theirs:?}, and the log says {all:?}",
                self.index
            )),
        }
    }

    /// Checks a replica's state against the shadow state machine, if both are at the same log
    /// index.
    ///
    /// # Errors
    /// The states differ.
    pub fn compare_shadow(&self, shard: &Shard, state: &[u8]) -> Result<(), String> {
        if self.index != shard.applied() {
            return Ok(());
        }

        let (mut bytes, group) = (Vec::new(), shard.group());
        self.shadow().snapshot(&mut bytes);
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
        let of_topics = |stage| self.topics.count(stage);
        let placed = |places: fn(&Place) -> bool| {
            self.messages.iter().filter(|message| places(&message.place)).count()
        };
        let own = [
            self.sessions.len(),
            locks.len(),
            waiters.count(),
            placed(|place| matches!(place, Place::Ready)) + of_topics(MessageState::Ready),
            placed(|place| matches!(place, Place::InFlight { .. }))
                + of_topics(MessageState::InFlight),
            placed(|place| matches!(place, Place::Delayed(_))) + of_topics(MessageState::Delayed),
            self.entries.len(),
            self.entries.iter().map(|entry| entry.cost()).sum(),
        ];

        let others = counts_of(&self.others());
        std::array::from_fn(|kind| own[kind] as u64 + others[kind])
    }

    /// True if nothing is held, and nothing is left to expire.
    pub fn is_quiescent(&self) -> bool {
        self.sessions.is_empty()
            && self.grants.is_empty()
            && self.closed.is_empty()
            && self.waits.is_empty()
            && self.leases.is_empty()
            && self.topics.is_empty()
            && self.messages.iter().all(|message| is_fuzzed(&message.queue))
            && self.messages.iter().all(|message| matches!(message.place, Place::Ready))
            && self.entries.iter().all(|entry| entry.span.lasts_ms == 0)
            && self.meets_budgets()
    }

    /// Checks that no expiry is overdue by the simulator's true time, as opposed to a node's clock.
    ///
    /// # Errors
    /// A description of the overdue item.
    pub fn check_overdue(&self, now: Time) -> Result<(), String> {
        for session in &self.sessions {
            let Some(&(heard, unavailable)) = self.heartbeats.get(&session.id) else { continue };
            // A session lasts at most 1.5 TTLs after its last heartbeat.
            let lasts = Duration::from_millis(u64::from(session.ttl_ms) * 3 / 2);
            self.check_deadline("a session", heard, unavailable, lasts, now)?;
        }
        let grants = self.grants.iter().map(|grant| ("a lock's lease", grant.span));
        let closed = self.closed.iter().map(|closed| ("a closed lock", closed.span));
        let waits = self.waits.iter().map(|wait| ("a wait", wait.span)).chain(closed);
        let places = self.messages.iter().filter_map(|message| message.place.span());
        let places = places.map(|span| ("a visibility or a delay", span));
        let entries = self.entries.iter().map(|entry| ("a line", entry.span));
        let entries = entries.chain(self.leases.iter().map(|it| ("an owner's lease", it.span)));
        for (what, span) in grants.chain(waits).chain(places).chain(entries) {
            if span.lasts_ms > 0 {
                let Span { latest, unavailable, lasts_ms, .. } = span;
                let lasts = Duration::from_millis(u64::from(lasts_ms));
                self.check_deadline(what, latest, unavailable, lasts, now)?;
            }
        }
        Ok(())
    }

    /// True if `lasted_ms`, an age that a shard reported, is plausible for an object that was
    /// created at the start of the span `began`. The shard measured the age at some moment between
    /// the simulator times `from` and `to`. The check allows for the error of the shard's clock.
    pub(crate) fn lasted(&self, began: Span, lasted_ms: u64, (from, to): (Time, Time)) -> bool {
        let most =
            to.since(began.earliest).as_nanos() * u128::from(1_000_000 + self.off_millionths);
        let lasted = Duration::from_millis(lasted_ms.saturating_sub(1));
        let late = self.check_deadline("a look", began.latest, began.unavailable, lasted, from);
        lasted_ms > 0 && lasted.as_nanos() * 1_000_000 <= most && late.is_ok()
    }

    fn check_deadline(
        &self,
        what: &str,
        from: Time,
        unavailable: Duration,
        lasts: Duration,
        now: Time,
    ) -> Result<(), String> {
        let stretched = lasts.as_nanos() * 1_000_000 / u128::from(1_000_000 - self.off_millionths);
        let most = Duration::from_nanos(u64::try_from(stretched).unwrap_or(u64::MAX));
        let unavailable = self.unavailable.saturating_sub(unavailable);
        if now.since(from) <= most + unavailable + GRACE {
            return Ok(());
        }
        let lasted = now.since(from);
        Err(format!(
            "{what} of {lasts:?} is there after {lasted:?}, {unavailable:?} without a leader"
        ))
    }
}

/// The numbers that a model and a replica must agree on.
fn counts_of(status: &MachineStatus) -> [u64; 8] {
    [
        status.sessions,
        status.locks,
        status.lock_waiters,
        status.messages_ready,
        status.messages_in_flight,
        status.messages_delayed,
        status.cache_entries,
        status.cache_bytes,
    ]
}

/// Returns every value in `history` that was current at some time between `begun` and `over`,
/// newest first. `first` is the value before the first record.
pub(crate) fn during<W: Clone>(
    history: &[(Time, W)],
    first: W,
    (begun, over): (Time, Time),
) -> Vec<W> {
    let (mut all, mut until) = (Vec::new(), Time::MAX);
    for (from, was) in history.iter().rev().cloned().chain([(Time(0), first)]) {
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

    /// A model and a real state machine that apply the same log entries.
    pub struct Log {
        pub model: Model,
        machine: Machine,
        wakes: Vec<Wake>,
        at: u64,
    }

    impl Log {
        pub fn new() -> Log {
            let secret = Secret::new([7; 16]);
            let config = MachineConfig { cluster: 1, cache_bytes_max: 1 << 20, secret };
            let model = Model::new(config, wire::layout::Layout::even(1).range(0), 0);
            let mut log = Log { model, machine: Machine::new(config), wakes: Vec::new(), at: 0 };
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
            self.model.step(Time(self.at), &entry, crate::model::Origin::Modelled).unwrap();
            let (time, kind) = (entry.header.time, entry.header.kind);
            self.machine.apply(time, kind, entry.payload, &mut self.wakes)
        }

        fn call(&mut self, sequence: u64, action: &Action) -> Applied {
            self.call_of(SESSION, sequence, action)
        }

        pub fn call_of(&mut self, session: Id, sequence: u64, action: &Action) -> Applied {
            let stamp = Stamp { session, sequence, answered_below: sequence, session_ttl_ms: 0 };
            let (mut body, name, payload) = (Vec::new(), action.name(), 7u64.to_le_bytes());
            let request = action.request(stamp, &name, &payload);
            request.encode(&mut body);
            self.entry(1, request.facts().kind(), &body)
        }

        fn seen(&mut self, sequence: u64, action: &Action, check: Seen) -> Result<(), String> {
            let (invoked, replied) = (Time(0), Time(self.at));
            let session = SESSION;
            let detail = None;
            self.model.check_reply(&Answered {
                action,
                session,
                sequence,
                invoked,
                replied,
                seen: check,
                detail,
                body: &[],
            })
        }
    }

    /// The version of the first put after the session has opened.
    pub const FIRST_VERSION: u64 = 2;

    fn done(token: u64) -> Seen {
        Seen::Done { token, index: 1 }
    }

    #[test]
    fn a_reply_that_contradicts_the_log_is_caught() {
        let mut log = Log::new();
        let put = Action::put(0, 7);
        let absent = Action::Put { key: 0, value: 7, ttl_ms: 0, expect: Expect::Absent };
        log.call(1, &put);
        log.call(2, &absent);
        assert_eq!(log.seen(1, &put, done(FIRST_VERSION)), Ok(()));
        assert!(log.seen(2, &absent, done(6)).unwrap_err().contains("VersionMismatch"));
        assert_eq!(log.seen(2, &absent, Seen::Refused(Code::VersionMismatch)), Ok(()));
        assert!(log.seen(3, &put, done(7)).is_err(), "no entry did it");
    }

    #[test]
    fn a_number_given_twice_or_falling_is_caught() {
        let mut log = Log::new();
        // The model learns the ids of messages only from replies.
        let [first, then] = [0, 1].map(|queue| Action::Push { queue, value: 7, priority: 0 });
        log.call(1, &first);
        log.call(2, &then);
        assert_eq!(log.seen(1, &first, done(5)), Ok(()));
        assert!(log.seen(2, &then, done(5)).unwrap_err().contains("twice"));
        assert!(log.seen(2, &then, done(4)).unwrap_err().contains("rise"));
        assert_eq!(log.seen(2, &then, done(6)), Ok(()));
    }

    #[test]
    fn a_stale_read_is_caught() {
        let mut log = Log::new();
        log.call(1, &Action::put(0, 7));
        let read = |log: &mut Log, invoked, seen| {
            let (action, session, replied) = (&Action::Get { key: 0 }, SESSION, Time(invoked + 1));
            let invoked = Time(invoked);
            let (sequence, detail) = (0, None);
            log.model.check_reply(&Answered {
                action,
                session,
                sequence,
                invoked,
                replied,
                seen,
                detail,
                body: &[],
            })
        };
        assert_eq!(read(&mut log, 10, Seen::Refused(Code::KeyUnknown)), Ok(()));
        assert!(read(&mut log, SECOND, Seen::Refused(Code::KeyUnknown)).is_err());
        assert_eq!(
            read(&mut log, SECOND, Seen::Value { version: FIRST_VERSION, value: 7 }),
            Ok(())
        );
        assert!(read(&mut log, SECOND, Seen::Value { version: 4, value: 7 }).is_err());
    }

    #[test]
    fn an_overdue_lease_is_caught_unless_the_shard_had_no_leader() {
        let mut log = Log::new();
        let lease_ms = 100;
        let (by, claim) = (Transaction::default(), Claim { lease_ms, ..Claim::EXCLUSIVE });
        log.call(1, &Action::Acquire { lock: 0, by, wait_ms: 0, claim });
        assert_eq!(log.model.check_overdue(Time(SECOND)), Ok(()));
        assert!(log.model.check_overdue(Time(2 * SECOND)).unwrap_err().contains("lease"));
        log.model.unavailable = Duration::from_secs(1);
        assert_eq!(log.model.check_overdue(Time(2 * SECOND)), Ok(()));
    }

    #[test]
    fn the_model_and_the_state_machine_redeliver_messages_in_the_same_order() {
        for level in [Level::OLDEST, Level::NEWEST] {
            let mut log = Log::new();
            log.entry(0, kind::LEVEL, &level.encode());
            for (sequence, priority) in [(1, 2), (2, 0)] {
                let push = Action::Push { queue: 0, value: 7, priority };
                let applied = log.call(sequence, &push);
                let Applied::Done(Outcome::Done { token }) = applied else { panic!("{applied:?}") };
                assert_eq!(log.seen(sequence, &push, done(token)), Ok(()));
            }
            let pop = Action::Pop { queue: 0, wait_ms: 500, visibility_ms: 1_000 };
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
            let seen = Seen::Message { id, delivery, priority: 0, value: 7 };
            let (action, session, sequence) = (&pop, OTHER, 1);
            let (invoked, replied) = (Time(0), Time(log.at));
            let detail = None;
            let call =
                Answered { action, session, sequence, invoked, replied, seen, detail, body: &[] };
            assert_eq!(log.model.check_reply(&call), Ok(()), "at {level:?}");
        }
    }

    #[test]
    fn a_replica_with_other_counts_is_caught() {
        let mut log = Log::new();
        log.call(1, &Action::Push { queue: 0, value: 7, priority: 0 });
        let mut holds = MachineStatus { sessions: 1, messages_ready: 1, ..Default::default() };
        assert_eq!(log.model.compare(&holds), Ok(()));
        holds.messages_ready = 0;
        assert!(log.model.compare(&holds).is_err());
    }
}
