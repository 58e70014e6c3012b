//! Checks each reply against the caller's permissions, sessions and quotas.

use super::quotas::{Cost, RETRIED, Rates, is_cut_short, is_reserved};
use super::registry::Arrival;
use super::rules::{Subject, contains, names_shown};
use super::{AuthChecker, Observed, Scope};
use crate::layout::EngineId;
use crate::workload::auth::{Id, ONCE, own_session, sessions_of};
use engine::engine::Engine;
use engine::ids::{ConnId, GroupId};
use engine::level::Level;
use engine::time::Time;
use std::ops::Range;
use wire::auth::{Policy, PrincipalId, Quota};
use wire::frames::Frame;
use wire::message::*;
use wire::{Call, Code, Header, Request};

/// The error codes that mean that access was denied.
const DENIALS: [Code; 2] = [Code::NotAllowed, Code::CredentialMissing];
/// The errors that are accepted whatever the caller's permissions. The engine may return them
/// before it checks permissions, and they reveal nothing about the requested lock, queue or key.
const NEUTRAL: [Code; 8] = [
    Code::UnknownKind,
    Code::WrongShard,
    Code::DeadlineExceeded,
    Code::Busy,
    Code::NotLeader,
    Code::Unavailable,
    Code::LevelTooLow,
    Code::BadMessage,
];
/// The principal of a connection that has no valid credential.
const NOBODY: PrincipalId = PrincipalId(u32::MAX);

/// An error reply.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    pub(super) code: Code,
    is_quota: bool,
}

/// Decodes the error from an error frame. Returns `None` for any other frame.
pub(super) fn refusal_of(frame: &Frame<'_>) -> Result<Option<Refusal>, String> {
    let error = match frame.header.kind {
        Error::KIND => Error::decode(frame.body).map(DetailedError::from),
        DetailedError::KIND => DetailedError::decode(frame.body),
        _ => return Ok(None),
    };
    let error = error.map_err(|why| why.to_string())?;
    let code = Code::from_number(error.code).ok_or("an unknown error code")?;
    Ok(Some(Refusal { code, is_quota: code == Code::Busy && contains(error.text, b"quota") }))
}

/// A request that an engine has received.
pub(super) struct Received {
    conn: ConnId,
    header: Header,
    body: Vec<u8>,
    arrived: Time,
    has_owners: bool,
    /// The newest version of the access policy that had been acknowledged when the request arrived.
    acknowledged: u64,
    /// The caller. This field and the following ones are set at the end of the engine's event loop
    /// iteration.
    principal: PrincipalId,
    first_version: u64,
    may_be_allowed: bool,
    /// The sessions that the request named but that belong to other principals, each with its
    /// shard.
    foreign: Vec<(u32, Id)>,
    is_contested: bool,
    /// The name of the rate quota ("requests" or "bytes") that may have been exhausted when the
    /// request arrived, if any.
    exhausted: Option<&'static str>,
    /// True if an earlier attempt of the same call may have been proposed.
    may_repeat: bool,
    /// The request's position in `Observed::attempts`, during the iteration of its arrival.
    attempt: Option<usize>,
}

/// A request that has arrived in the current loop iteration, as the rate quotas see it.
pub(super) struct Attempt {
    conn: ConnId,
    principal: PrincipalId,
    cost: Cost,
    /// The call's series and sequence number, if the request is a call.
    call: Option<(Series, u64)>,
    /// True if the engine may admit the request although the quota is used up.
    may_exceed_quota: bool,
    outcome: Outcome,
}

/// The calls that are numbered together. The shards that descend from one initial shard count as
/// one, because a child inherits its parent's calls.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Series {
    session: Id,
    initial_shard: u32,
    is_wait_window: bool,
}

/// The outcome of an [`Attempt`] within its loop iteration.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Unanswered,
    /// The request got past the access checks, and its reply is final.
    Served,
    /// A quota refused the request, so it was not proposed.
    OverQuota,
    /// Another error asks for a retry.
    Retried,
    /// The request was refused for good, perhaps before the rate quotas were checked.
    Refused,
}

impl Received {
    fn request(&self) -> Request<'_> {
        Request::read(self.header.kind, &self.body).expect("tenants send valid requests")
    }

    fn cost(&self) -> Cost {
        Cost::of(&self.request(), self.body.len())
    }
}

impl Observed {
    /// Notes that the engine may have refunded the unanswered requests of a connection that has
    /// ended. Its last replies are not seen.
    pub(super) fn allow_refunds(&mut self, conn: ConnId) {
        for asked in self.asked.values().filter(|it| it.conn == conn) {
            if let Some(rates) = self.rates.get_mut(&asked.principal) {
                rates.on_possible_refund(asked.cost());
            }
        }
    }
}

impl AuthChecker {
    /// Records a tenant's request before the engine receives it. Returns false if the session that
    /// the request uses may belong to another principal.
    pub(super) fn record_request(
        &mut self,
        now: Time,
        at: EngineId,
        engine: &Engine,
        conn: ConnId,
        frame: &Frame<'_>,
    ) -> bool {
        let scope = self.scope(now, at);
        let connection = scope.engine.connections.get(&conn.index);
        let Some(connection) = connection.filter(|_| engine.is_connected(conn)) else {
            return true;
        };
        // The client that imitates an old release sends a request of an unknown kind.
        if Request::facts_of(frame.header.kind).is_none() {
            return true;
        }

        let group = GroupId::of_shard(frame.header.shard);
        let replica = engine.shards().iter().find(|it| it.group() == group);
        let level = Request::facts_of(SessionOpenFor::KIND).map(|facts| Level(facts.level));
        let asked = Received {
            conn,
            header: frame.header,
            body: frame.body.to_vec(),
            arrived: now,
            has_owners: replica.map(|it| it.state().level()) >= level,
            acknowledged: scope.policies.acknowledged,
            principal: connection.principal.unwrap_or(NOBODY),
            first_version: 0,
            may_be_allowed: false,
            foreign: Vec::new(),
            is_contested: false,
            exhausted: None,
            may_repeat: false,
            attempt: None,
        };
        let is_own = |(session, principal)| {
            (0..scope.registry.shard_count())
                .all(|it| !scope.registry.is_contested(it, session, principal))
        };
        let is_own = own_session(&asked.request()).zip(connection.principal).is_some_and(is_own);
        let id = (conn.index, frame.header.request);
        scope.engine.arrived.push(id);
        scope.engine.asked.insert(id, asked);
        is_own
    }
}

impl Scope<'_> {
    /// Uses the model to determine the permitted outcomes of this iteration's requests.
    pub(super) fn classify_requests(&mut self) {
        let (first, last) = self.engine.window.versions.clone().into_inner();
        for (id, rates) in self.engine.rates.iter_mut().filter(|_| first < last) {
            let quota = self.policies.subject(last, *id).quota();
            rates.advance(self.now, quota);
            if self.policies.subjects(first..=last, *id).any(|it| it.quota() != quota) {
                rates.on_possible_refill();
            }
        }
        for id in self.engine.arrived.clone() {
            let mut asked = self.engine.asked.remove(&id).expect("it has just arrived");
            let connection = self.engine.connections.get(&asked.conn.index);
            asked.principal = connection.and_then(|it| it.principal).unwrap_or(asked.principal);
            self.classify(&mut asked);
            self.begin_attempt(&mut asked);
            self.engine.asked.insert(id, asked);
        }
    }

    /// The shards that a request concerns.
    fn shards_of(&self, asked: &Received) -> Range<u32> {
        let Header { kind, shard, .. } = asked.header;
        if kind == Heartbeat::KIND { 0..self.registry.shard_count() } else { shard..shard + 1 }
    }

    fn classify(&mut self, asked: &mut Received) {
        let (principal, shard) = (asked.principal, asked.header.shard);
        let request = Request::read(asked.header.kind, &asked.body).expect("it is valid");
        let versions = self.engine.window.versions.clone();
        let subjects = || self.policies.subjects(versions.clone(), principal);
        asked.first_version = *versions.start();
        asked.may_be_allowed = subjects().any(|it| it.allows(&request));
        let locks = subjects().map(|it| it.quota().locks);
        let locks_max = locks.map(|it| if it == 0 { u32::MAX } else { it }).fold(0, u32::max);
        let (may_be_allowed, has_owners) = (asked.may_be_allowed, asked.has_owners);
        let arrival = Arrival { principal, may_be_allowed, locks_max, has_owners };
        self.registry.on_request(shard, &request, arrival);
        if let Request::Cache(CacheRequest::CacheSetPolicy(it)) = request
            && it.on_full == OnFull::Refuse
        {
            self.pinned.insert(it.namespace.to_vec());
        }
        if let Some(call) = request.call() {
            let sent = self.calls.entry((principal, call.session, call.sequence)).or_default();
            sent.insert((asked.header.kind.0, asked.body.clone()));
        }
        let shards = self.shards_of(asked);
        for session in sessions_of(&request) {
            self.engine.last_named.insert((session, principal), self.now);
            let foreign =
                shards.clone().filter(|it| self.registry.is_foreign(*it, session, principal));
            asked.foreign.extend(foreign.map(|shard| (shard, session)));
            asked.is_contested |=
                shards.clone().any(|it| self.registry.is_contested(it, session, principal));
        }
    }

    /// Notes a request's arrival in the model of its principal's rate quotas.
    fn begin_attempt(&mut self, asked: &mut Received) {
        let principal = asked.principal;
        let cost = asked.cost();
        let quota = self.policies.subject(*self.engine.window.versions.end(), principal).quota();

        let rates = self.engine.rates.entry(principal).or_insert_with(|| Rates::new(self.now));
        rates.advance(self.now, quota);
        rates.on_arrival(cost);
        asked.exhausted = rates.exhausted();

        let request = asked.request();
        let call = request.call().map(|Call { session, sequence, .. }| {
            let initial_shard = asked.header.shard % self.initial_shards;
            let is_wait_window = Call::is_in_wait_window(sequence);
            (Series { session, initial_shard, is_wait_window }, sequence)
        });

        // A shard knows a call only if that call, or a later one, may have been proposed.
        let may_repeat = call.is_some_and(|(series, sequence)| {
            self.highest_calls.get(&series).is_some_and(|highest| sequence <= *highest)
                || self.engine.attempts.iter().any(|it| it.call == call)
        });
        let may_exceed_quota = may_repeat || cost.continues_hold || is_reserved(request.facts());

        let conn = asked.conn;
        let outcome = Outcome::Unanswered;
        asked.may_repeat = may_repeat;
        let attempt = Attempt { conn, principal, cost, call, may_exceed_quota, outcome };
        asked.attempt = Some(self.engine.attempts.len());
        self.engine.attempts.push(attempt);
    }

    /// Charges this loop iteration's requests to their principals' rate quotas, and fails if a
    /// quota is exceeded.
    pub(super) fn charge_attempts(&mut self) -> Result<(), String> {
        for id in std::mem::take(&mut self.engine.arrived) {
            // `Observed::forget` has left this iteration's requests of a closed connection.
            if !self.engine.connections.contains_key(&id.0) {
                self.engine.asked.remove(&id);
            }
            if let Some(asked) = self.engine.asked.get_mut(&id) {
                asked.attempt = None;
            }
        }

        self.engine.rates.values_mut().for_each(Rates::end_iteration);
        std::mem::take(&mut self.engine.attempts).iter().try_for_each(|it| self.charge(it))
    }

    fn charge(&mut self, attempt: &Attempt) -> Result<(), String> {
        let &Attempt { conn, principal, cost, call, may_exceed_quota, outcome } = attempt;
        if let Some((series, sequence)) = call.filter(|_| outcome != Outcome::OverQuota) {
            let highest = self.highest_calls.entry(series).or_default();
            *highest = sequence.max(*highest);
        }

        let rates = self.engine.rates.get_mut(&principal).expect("its arrival was noted");
        let is_retried = matches!(outcome, Outcome::OverQuota | Outcome::Retried);
        if !is_retried || !rates.must_refund() {
            rates.on_possible_charge(cost);
        }

        // The engine did not refuse an unanswered request, unless its connection has closed and
        // gets no reply.
        let is_open = self.engine.connections.get(&conn.index).is_some_and(|it| it.id == conn);
        let is_admitted = outcome == Outcome::Served || (outcome == Outcome::Unanswered && is_open);

        // If the policy has changed in this iteration, the quota that applied is unknown.
        let (first, last) = self.engine.window.versions.clone().into_inner();
        if !is_admitted || may_exceed_quota || first < last {
            return Ok(());
        }
        rates.on_admitted(cost).map_err(|why| format!("principal {} {why}", principal.0))
    }

    /// Records a reply's effect on the model of rate quotas.
    fn end_attempt(&mut self, asked: &Received, refusal: Option<Refusal>) {
        let outcome = match refusal {
            Some(Refusal { is_quota: true, .. }) => Outcome::OverQuota,
            Some(Refusal { code, .. }) if RETRIED.contains(&code) => Outcome::Retried,
            Some(Refusal { code, .. }) if DENIALS.contains(&code) => Outcome::Refused,
            Some(Refusal { code, .. }) if NEUTRAL.contains(&code) => Outcome::Refused,
            _ => Outcome::Served,
        };

        if let Some(at) = asked.attempt {
            self.engine.attempts[at].outcome = outcome;
        } else if asked.may_repeat || matches!(outcome, Outcome::OverQuota | Outcome::Retried) {
            let rates = self.engine.rates.get_mut(&asked.principal).expect("it has arrived");
            rates.on_possible_refund(asked.cost());
        }
    }

    /// Checks the reply to a request.
    pub(super) fn on_reply(&mut self, index: u32, frame: &Frame<'_>) -> Result<(), String> {
        // A reply that asks for a retry is free.
        let refusal = refusal_of(frame)?;
        let is_free = refusal.is_some_and(|it| RETRIED.contains(&it.code));
        let principal = self.engine.connections.get(&index).and_then(|it| it.principal);
        if let Some(rates) = principal.and_then(|it| self.engine.rates.get_mut(&it)) {
            rates.on_reply(self.now, if is_free { 0 } else { frame.used });
        }

        let Some(asked) = self.engine.asked.remove(&(index, frame.header.request)) else {
            return Ok(());
        };
        self.end_attempt(&asked, refusal);

        let request = asked.request();
        if refusal.is_none() && is_cut_short(&request, frame.body) {
            let rates = self.engine.rates.get_mut(&asked.principal).expect("it has arrived");
            rates.on_possible_refund(asked.cost());
        }

        let checked = match refusal {
            Some(Refusal { is_quota: true, .. }) => {
                self.engine.over_quota.push(asked);
                return Ok(());
            }
            Some(Refusal { code, .. }) if DENIALS.contains(&code) => self.check_denial(&asked),
            Some(Refusal { code: Code::Busy, .. })
                if asked.is_contested && asked.foreign.is_empty() && request.call().is_some() =>
            {
                self.cells.add("session that two principals claim", "busy");
                Ok(())
            }
            Some(Refusal { code, .. }) if NEUTRAL.contains(&code) => Ok(()),
            _ => self.check_served(&asked, frame, refusal.is_none()),
        };
        let (principal, answer) =
            (asked.principal.0, refusal.map_or("a reply", |it| it.code.slug()));
        checked
            .map_err(|why| format!("\"{request}\" of principal {principal} gets {answer}: {why}"))
    }

    /// Returns true if `test` holds for the request's principal under any policy version that the
    /// engine has had since the request arrived.
    fn ever(&self, asked: &Received, test: impl Fn(Subject<'_>) -> bool) -> bool {
        let versions = asked.first_version..=*self.engine.window.versions.end();
        self.policies.subjects(versions, asked.principal).any(test)
    }

    /// Returns true if the request may leave a namespace that forbids eviction without a budget.
    fn may_pin_without_budget(&self, request: &Request<'_>) -> bool {
        match request {
            // The checker does not know whether a budget covers the namespace's keys.
            Request::Cache(CacheRequest::CacheSetPolicy(it)) => it.on_full == OnFull::Refuse,
            Request::Cache(CacheRequest::CacheConfigure(it)) => {
                it.bytes_max == 0 && self.pinned.contains(it.namespace)
            }
            _ => false,
        }
    }

    fn check_denial(&mut self, asked: &Received) -> Result<(), String> {
        let (request, shard) = (asked.request(), asked.header.shard);
        if self.ever(asked, |it| !it.allows(&request)) {
            self.cells.add(&format!("forbidden {}", request.facts().message.name), "denied");
            return Ok(());
        }
        // Only an administrator may forbid eviction without a budget that covers the keys.
        if self.may_pin_without_budget(&request)
            && self.ever(asked, |it| !it.allows(&ClusterSplit { shards: 2 }.into()))
        {
            return Ok(());
        }
        if self.registry.recipient(shard, &request).is_some() {
            self.cells.add("another's delivery acknowledged", "denied");
            return Ok(());
        }
        let is_contested = |id: &Id| {
            self.shards_of(asked)
                .any(|shard| self.registry.is_contested(shard, *id, asked.principal))
        };
        let is_contested = asked.is_contested || sessions_of(&request).iter().any(is_contested);
        hold!(is_contested, "every policy allowed it");
        let how = match (asked.header.kind, asked.foreign.first()) {
            (Heartbeat::KIND, _) => "renewed",
            (SessionOpen::KIND, _) => "opened",
            (SessionClose::KIND, _) => "closed",
            (_, Some((_, id))) if own_session(&request) != Some(*id) => "named as an owner",
            _ => "used",
        };
        self.cells.add(&format!("another's session {how}"), "denied");
        Ok(())
    }

    /// Checks this iteration's quota refusals. Replies are seen one connection at a time, so a
    /// reply that used up a byte quota may be seen after the refusal that it caused.
    pub(super) fn check_quota_refusals(&mut self) -> Result<(), String> {
        std::mem::take(&mut self.engine.over_quota).iter().try_for_each(|it| {
            self.check_quota_refusal(it).map_err(|why| {
                format!("\"{}\" of principal {} gets busy: {why}", it.request(), it.principal.0)
            })
        })
    }

    fn check_quota_refusal(&mut self, asked: &Received) -> Result<(), String> {
        let request = asked.request();
        let facts = request.facts();
        hold!(!facts.gives_back && facts.kind() != Heartbeat::KIND, "no quota may refuse it");
        let rates = &self.engine.rates[&asked.principal];
        let (first, last) = self.engine.window.versions.clone().into_inner();
        let limits = |limit: fn(Quota) -> u32| self.ever(asked, |it| limit(it.quota()) > 0);
        let quota = match asked.exhausted.or(rates.exhausted()) {
            _ if first < last && self.ever(asked, |it| it.quota() != Default::default()) => {
                return Ok(());
            }
            Some(rate) => rate,
            None if request.wait_ms() > 0 && limits(|it| it.waiters) => "waiters",
            None if facts.grants && limits(|it| it.locks) => "locks",
            None => return Err("its principal is within its quota".into()),
        };
        self.cells.add(&format!("quota of {quota}"), "busy");
        Ok(())
    }

    /// Checks a request that got past the access checks. It may have failed for another reason.
    fn check_served(
        &mut self,
        asked: &Received,
        reply: &Frame<'_>,
        has_succeeded: bool,
    ) -> Result<(), String> {
        let request = asked.request();
        hold!(asked.may_be_allowed, "no policy allowed it");
        let shown = names_shown(&request, reply.body, self.names);
        for name in shown.iter().filter(|name| !contains(&asked.body, name)) {
            let is_visible = self.ever(asked, |it| it.sees(&request, name));
            hold!(is_visible, "it shows \"{}\"", name.escape_ascii());
            self.cells.add(request.facts().message.name, "shows a permitted name");
        }
        if !has_succeeded {
            return Ok(());
        }
        if asked.exhausted.is_some() && request.facts().gives_back {
            self.cells.add("release", "done at the quota");
        }
        let mut foreign = asked.foreign.clone();
        foreign.retain(|(shard, id)| self.registry.is_foreign(*shard, *id, asked.principal));
        if let Request::Connection(ConnectionRequest::Heartbeat(it)) = request {
            return self.check_alive(it.session, asked.arrived, &foreign, reply.body);
        }
        hold!(foreign.is_empty(), "it names another principal's session");
        let (shard, caller) = (asked.header.shard, asked.principal);
        let recipient = self.registry.recipient(shard, &request);
        let is_foreign = recipient.is_some_and(|id| self.registry.is_foreign(shard, id, caller));
        hold!(!is_foreign, "it ends a delivery to another principal");
        // The intruder may send different requests with one sequence number. The shard takes the
        // later ones for retries, and repeats the first reply, which need not fit them.
        let is_reused = request
            .call()
            .is_some_and(|call| self.calls[&(caller, call.session, call.sequence)].len() > 1);
        match self.check_result(asked, reply.body) {
            Err(why) if !is_reused => Err(why.to_string()),
            _ => Ok(()),
        }
    }

    fn check_alive(
        &mut self,
        session: Id,
        heard: Time,
        foreign: &[(u32, Id)],
        reply: &[u8],
    ) -> Result<(), String> {
        let alive = Alive::decode(reply).map_err(|why| why.to_string())?;
        for shard in alive.shards.as_chunks().0.iter().copied().map(u32::from_le_bytes) {
            hold!(!foreign.contains(&(shard, session)), "it confirms another principal's session");
            self.registry.on_alive(shard, session, heard);
        }
        Ok(())
    }

    /// Checks a reply whose content depends on the caller's principal or on the access policy.
    fn check_result(
        &mut self,
        asked: &Received,
        reply: &[u8],
    ) -> Result<(), Box<dyn std::error::Error>> {
        let wrong = |what: &str| Err(what.into());
        match asked.request() {
            Request::Admin(AdminRequest::AuthWrite(it)) => {
                self.policies.on_written(it.policy, Done::decode(reply)?.token)?;
            }
            Request::Admin(AdminRequest::AuthRead(_)) => {
                let policy = Policy::decode(AuthPolicy::decode(reply)?.policy)?;
                self.policies.verify(&policy, "the reply")?;
                if policy.version < asked.acknowledged {
                    return wrong("it lacks an acknowledged write");
                }
            }
            Request::Admin(AdminRequest::AuthWho(_)) => {
                let who = AuthIdentity::decode(reply)?;
                let shown = Policy::decode(who.policy)?.principals;
                let is_private =
                    shown.iter().all(|it| it.id == asked.principal && it.tokens.is_empty());
                if who.principal != asked.principal.0 || !is_private {
                    return wrong("it shows another principal, or a token");
                }
            }
            Request::Queue(QueueRequest::QueuePop(it)) => {
                let delivery = Delivery::decode(reply)?;
                self.registry.on_delivery(asked.header.shard, it.call.session, &delivery);
            }
            Request::Cache(CacheRequest::CacheOnce(it)) if contains(it.name, ONCE.as_bytes()) => {
                if self.registry.owner(asked.header.shard, it.call.session).is_none() {
                    return Ok(());
                }
                if Done::decode(reply)?.token != u64::from(asked.principal.0) {
                    return wrong("it has the result of another principal's write");
                }
                self.cells.add("shared idempotency key", "own result");
            }
            _ => {}
        }
        Ok(())
    }
}
