//! Checks the shards' committed entries against the principals that sent them, and tracks the owner
//! of each session.

use crate::model::Model;
use crate::workload::auth::{
    GREEN, HELD, HOLDER_MARK, Id, Names, RED, body_of, own_session, sessions_of,
};
use crate::workload::coverage::Coverage;
use engine::entry::{Entry, kind};
use engine::ids::SessionId;
use engine::machine::{Applied, Machine, Outcome, View};
use engine::time::{Duration, Elapsed, Time};
use std::collections::{BTreeMap, BTreeSet};
use wire::auth::PrincipalId;
use wire::locks::read_parties;
use wire::message::*;
use wire::{Kind, Request};

/// The requests that count towards the quota of locks.
const ACQUIRES: [Kind; 4] =
    [LockAcquire::KIND, LockAcquireIn::KIND, LockAcquireFor::KIND, LockAcquireAs::KIND];

/// A record of a write request arriving at an engine.
#[derive(Clone, Copy, Debug)]
pub(super) struct Arrival {
    pub(super) principal: PrincipalId,
    /// True if any policy version that may have been in force allowed the write.
    pub(super) may_be_allowed: bool,
    /// The highest quota of locks that may have been in force; [`u32::MAX`] = unlimited.
    pub(super) locks_max: u32,
    /// True if the receiving replica's feature level was high enough to record which principal owns
    /// a session.
    pub(super) has_owners: bool,
}

/// A live session or lease.
#[derive(Clone)]
struct Session {
    owner: PrincipalId,
    /// The TTL and the deadline, as of the shard's last entry.
    ttl: Duration,
    deadline: Elapsed,
    /// The time until which a leader has guaranteed that the session stays alive.
    promised: Time,
    /// True for a lease. Unlike a session, a lease also ends as soon as it owns nothing, whatever
    /// its TTL.
    is_lease: bool,
}

/// The checker's state for one shard.
#[derive(Clone, Default)]
struct ShardRegistry {
    /// The arrivals of each write, keyed by (request kind, session id, sequence number).
    arrivals: BTreeMap<(Kind, Id, u64), Vec<Arrival>>,
    live: BTreeMap<Id, Session>,
    /// Maps a session id to every principal that has owned it. There can be several for a lease (a
    /// session that ends once it owns nothing), because its id can be reused after it ends.
    owners: BTreeMap<Id, BTreeSet<PrincipalId>>,
    /// Maps (message id, delivery number) to the session that received the delivery. Only sessions
    /// of `Holder` clients, the simulated well-behaved tenants, are tracked.
    deliveries: BTreeMap<(u64, u32), Id>,
    /// Maps a fencing token to the session that has the grant, and to the lock. Only sessions of
    /// `Holder` clients, the simulated well-behaved tenants, are tracked.
    held: BTreeMap<u64, (Id, Vec<u8>)>,
    /// The grants that are counted against each principal's lock quota, as a map from fencing token
    /// to lock name. Only grants that did not have to wait are included.
    counted: BTreeMap<PrincipalId, BTreeMap<u64, Vec<u8>>>,
}

/// The sessions, grants and writes of all shards.
pub(super) struct Registry {
    shards: Vec<ShardRegistry>,
    /// For each session id, the principals that have used that id in a request.
    claimants: BTreeMap<Id, BTreeSet<PrincipalId>>,
}

impl Registry {
    pub(super) fn new(shards: u32) -> Registry {
        Registry {
            shards: vec![ShardRegistry::default(); shards as usize],
            claimants: BTreeMap::new(),
        }
    }

    pub(super) fn shard_count(&self) -> u32 {
        self.shards.len() as u32
    }

    /// Adds the child of a split, which begins with all sessions of `parent`.
    pub(super) fn fork(&mut self, parent: u32) {
        self.shards.push(self.shards[parent as usize].clone());
    }

    pub(super) fn on_request(&mut self, shard: u32, request: &Request<'_>, arrival: Arrival) {
        for session in sessions_of(request) {
            self.claimants.entry(session).or_default().insert(arrival.principal);
        }
        // Record the arrival, so that the request's log entry can later be matched with its sender.
        // Do not record a `SessionOpenFor`. Only the leader may create that entry, from a client's
        // `SessionOpen`, so a client that sends one directly is never a legitimate sender.
        if let Some(key) =
            key_of(request).filter(|_| request.facts().kind() != SessionOpenFor::KIND)
        {
            self.shards[shard as usize].arrivals.entry(key).or_default().push(arrival);
        }
    }

    /// Returns the principal that owns a session. Returns `None` if the session is not alive, or is
    /// anonymous and so open to any principal.
    pub(super) fn owner(&self, shard: u32, session: Id) -> Option<PrincipalId> {
        let owner = self.shards[shard as usize].live.get(&session)?.owner;
        (owner != PrincipalId::ANONYMOUS).then_some(owner)
    }

    /// Returns true if a session is alive and certainly belongs to a principal other than `caller`:
    /// its id has never been anonymous or owned by `caller`.
    pub(super) fn is_foreign(&self, shard: u32, session: Id, caller: PrincipalId) -> bool {
        let is_others = |owner: &PrincipalId| ![caller, PrincipalId::ANONYMOUS].contains(owner);
        self.owner(shard, session).is_some()
            && self.shards[shard as usize].owners[&session].iter().all(is_others)
    }

    /// Returns true if some replica may believe that a principal other than `caller` owns the
    /// session. If the session is alive, any of its past or present owners counts. If it is not,
    /// any principal that has used its id in a request counts.
    pub(super) fn is_contested(&self, shard: u32, session: Id, caller: PrincipalId) -> bool {
        let registry = &self.shards[shard as usize];
        let known =
            if registry.live.contains_key(&session) { &registry.owners } else { &self.claimants };
        let mut principals = known.get(&session).into_iter().flatten();
        principals.any(|it| ![caller, PrincipalId::ANONYMOUS].contains(it))
    }

    pub(super) fn on_delivery(&mut self, shard: u32, session: Id, delivery: &Delivery<'_>) {
        if session[15] == HOLDER_MARK {
            let deliveries = &mut self.shards[shard as usize].deliveries;
            deliveries.insert((delivery.id, delivery.delivery), session);
        }
    }

    /// If `request` acks a delivery that went to a simulated `Holder` client, returns the session
    /// that received the delivery.
    pub(super) fn recipient(&self, shard: u32, request: &Request<'_>) -> Option<Id> {
        let Request::Queue(QueueRequest::QueueAck(ack)) = request else { return None };
        self.shards[shard as usize].deliveries.get(&(ack.id, ack.delivery)).copied()
    }

    /// Records that a leader confirmed a heartbeat that arrived at `heard`, which guarantees the
    /// session one more TTL. The recorded guarantee is slightly shorter, because the leader's clock
    /// may run 5 % fast.
    pub(super) fn on_alive(&mut self, shard: u32, session: Id, heard: Time) {
        if let Some(it) = self.shards[shard as usize].live.get_mut(&session) {
            it.promised = it.promised.max(heard + it.ttl * 100 / 106);
        }
    }

    /// Checks a shard's next committed entry, which `model` has applied.
    pub(super) fn on_entry(
        &mut self,
        now: Time,
        entry: &Entry<'_>,
        model: &Model,
        names: &Names,
        cells: &mut Coverage,
    ) -> Result<(), String> {
        let machine = model.shadow();
        let registry = &mut self.shards[model.range.shard as usize];
        if entry.header.kind == kind::SPLIT_RESUME {
            registry.held.retain(|_, (_, lock)| model.range.contains(lock));
            registry.note_deadlines(machine);
            return Ok(());
        }
        if machine.is_paused() && entry.header.kind != kind::SPLIT {
            return Ok(());
        }

        // Applying an entry first expires overdue sessions, so a session counts as alive only if
        // its deadline is after the entry's time.
        let due = registry.live.iter().filter(|(_, session)| session.deadline <= entry.header.time);
        let due: Vec<Id> = due.map(|(id, _)| *id).collect();
        let request = Request::read(entry.header.kind, entry.payload).ok();
        let sender = match &request {
            Some(request) => registry.sender(request, |id| !due.contains(&id))?,
            None => None,
        };

        let sent = request.as_ref().filter(|_| sender.is_some());
        let named = sent.map(sessions_of).unwrap_or_default();
        registry.end_sessions(now, machine, &named, &due, cells)?;
        if let (Some(request), Some(sender)) = (sent, sender) {
            registry.begin_sessions(machine, request, sender);
            registry.count_grant(model, request, sender, cells)?;
        }
        registry.note_deadlines(machine);
        if machine.is_paused() {
            return Ok(());
        }

        let locks = (0..names.slots())
            .flat_map(|slot| [RED, GREEN].map(|tenant| names.name(tenant, slot, HELD)));
        let locks = Vec::from_iter(locks.filter(|lock| model.range.contains(lock)));
        registry.follow_grants(machine, &locks, &named)
    }
}

impl ShardRegistry {
    /// Finds the client that sent a committed request, among the recorded `arrivals`. Returns
    /// `None` if no client sent it, which means that the leader created the entry itself. Several
    /// clients may have sent the same request. Fails unless one of them was allowed both to make it
    /// and to use the sessions that it refers to.
    fn sender(
        &self,
        request: &Request<'_>,
        survives: impl Fn(Id) -> bool,
    ) -> Result<Option<Arrival>, String> {
        let arrivals = key_of(request).and_then(|key| self.arrivals.get(&key));
        let Some(arrivals) = arrivals else { return Ok(None) };
        let mut left = arrivals.clone();
        left.retain(|it| match request {
            Request::Session(SessionRequest::SessionOpenFor(open)) => {
                it.principal.0 == open.principal
            }
            Request::Session(SessionRequest::SessionOpen(_)) => !it.has_owners,
            _ => true,
        });
        hold!(!left.is_empty(), "a session is opened for a principal that did not ask for it");
        left.retain(|it| it.may_be_allowed);
        hold!(!left.is_empty(), "\"{request}\" is committed, and no policy allowed it");
        for id in sessions_of(request).into_iter().filter(|id| survives(*id)) {
            let owner = self.live.get(&id).map_or(PrincipalId::ANONYMOUS, |it| it.owner);
            left.retain(|it| [it.principal, PrincipalId::ANONYMOUS].contains(&owner));
            let owner = owner.0;
            hold!(!left.is_empty(), "\"{request}\" is committed for another's session ({owner})");
        }
        Ok(left.into_iter().max_by_key(|it| it.locks_max))
    }

    /// Forgets the sessions that have ended, and checks that no session of a simulated `Holder`
    /// client expired before its guaranteed time.
    ///
    /// `named` lists the sessions that the entry's request refers to. They are exempt from the
    /// check, because the request may have closed them. `due` lists the sessions whose deadline had
    /// passed at the entry's time.
    fn end_sessions(
        &mut self,
        now: Time,
        machine: &Machine,
        named: &[Id],
        due: &[Id],
        cells: &mut Coverage,
    ) -> Result<(), String> {
        // A single entry can expire a lease and then recreate it under the same id, so an existing
        // id does not prove that the lease survived. Count a lease as ended if it was past its
        // deadline (`due`) and the entry's request refers to it (`named`).
        let is_over = |id: &Id| {
            machine.session_ttl(SessionId(*id)).is_none() || due.contains(id) && named.contains(id)
        };
        let ended: Vec<Id> = self.live.keys().copied().filter(is_over).collect();
        for id in ended {
            let Session { owner, promised, is_lease, .. } =
                self.live.remove(&id).expect("it was listed");
            let holds_lock = self.held.values().any(|(holder, _)| *holder == id);
            let is_unused_lease = is_lease && !holds_lock && !due.contains(&id);
            if id[15] != HOLDER_MARK || named.contains(&id) || is_unused_lease {
                continue;
            }
            let (owner, early) = (owner.0, promised.max(now).since(now));
            hold!(early.is_zero(), "a session of principal {owner} ends {early:?} before its TTL");
            if holds_lock {
                cells.add("holder's lock", "freed by its session's TTL");
            }
        }
        Ok(())
    }

    /// Notes the sessions and leases that an entry has created. A lease inherits the principal of
    /// the calling session.
    fn begin_sessions(&mut self, machine: &Machine, request: &Request<'_>, sender: Arrival) {
        let owner = match own_session(request).and_then(|id| self.live.get(&id)) {
            _ if request.facts().kind() == SessionOpenFor::KIND => sender.principal,
            calling => calling.map_or(PrincipalId::ANONYMOUS, |it| it.owner),
        };
        for id in sessions_of(request) {
            if let Some(ttl) = machine.session_ttl(SessionId(id))
                && !self.live.contains_key(&id)
            {
                let is_lease = own_session(request) != Some(id);
                self.live.insert(
                    id,
                    Session { owner, ttl, deadline: Elapsed::MAX, promised: Time(0), is_lease },
                );
                self.owners.entry(id).or_default().insert(owner);
            }
        }
    }

    fn note_deadlines(&mut self, machine: &Machine) {
        for (id, session) in &mut self.live {
            session.ttl = machine.session_ttl(SessionId(*id)).unwrap_or(session.ttl);
            session.deadline = machine.session_deadline(SessionId(*id)).unwrap_or(Elapsed::ZERO);
        }
    }

    /// Checks that an immediate grant does not exceed its principal's lock quota. Grants after a
    /// wait are not counted.
    fn count_grant(
        &mut self,
        model: &Model,
        request: &Request<'_>,
        sender: Arrival,
        cells: &mut Coverage,
    ) -> Result<(), String> {
        let Applied::Done(Outcome::Done { token }) = model.topics.applied else { return Ok(()) };
        // A retry returns an earlier grant, which may have followed a wait.
        let is_new = token > model.topics.mark_before_request;
        let is_owned = |id: &Id| self.live.get(id).is_some_and(|it| it.owner == sender.principal);
        if !is_new
            || !ACQUIRES.contains(&request.facts().kind())
            || !sessions_of(request).iter().all(is_owned)
        {
            return Ok(());
        }
        let counted = self.counted.entry(sender.principal).or_default();
        counted.insert(token, request.name().unwrap_or_default().into());
        if counted.len() >= sender.locks_max as usize {
            counted
                .retain(|fence, name| grants(model.shadow(), name).iter().any(|it| it.0 == *fence));
            let (principal, locks, most) = (sender.principal.0, counted.len(), sender.locks_max);
            hold!(locks <= most as usize, "principal {principal} has {locks} locks of {most}");
            if locks == most as usize {
                cells.add("quota of locks", "reached");
            }
        }
        Ok(())
    }

    /// Updates `held` from the state machine, and checks that no `Holder` client (a simulated
    /// well-behaved tenant) lost a grant without cause. A grant may end only with its session, or
    /// through a request for that session. `named` lists the sessions that the entry's request
    /// refers to.
    fn follow_grants(
        &mut self,
        machine: &Machine,
        locks: &[Vec<u8>],
        named: &[Id],
    ) -> Result<(), String> {
        let holders = self.live.keys().filter(|id| id[15] == HOLDER_MARK);
        let holder = |owner| holders.clone().find(|id| wire::detail::owner(**id) == owner);
        let mut held = BTreeMap::new();
        for lock in locks {
            let unleased =
                grants(machine, lock).into_iter().filter(|(.., lease_ms)| *lease_ms == 0);
            held.extend(
                unleased
                    .filter_map(|(fence, owner, _)| Some((fence, (*holder(owner)?, lock.clone())))),
            );
        }

        for (fence, (id, _)) in &self.held {
            let is_explained = !self.live.contains_key(id) || named.contains(id);
            hold!(is_explained || held.contains_key(fence), "a holder has lost its grant {fence}");
        }
        self.held = held;
        Ok(())
    }
}

/// The (kind, session, sequence number) by which a write request is matched with its log entry.
fn key_of(request: &Request<'_>) -> Option<(Kind, Id, u64)> {
    let kind = match request.facts().kind() {
        Heartbeat::KIND | LockWatch::KIND => return None,
        SessionOpenFor::KIND => SessionOpen::KIND,
        kind => kind,
    };
    Some((kind, own_session(request)?, request.call().map_or(0, |call| call.sequence)))
}

/// The fencing token, the owner number and the remaining lease of each grant of a lock.
fn grants(machine: &Machine, name: &[u8]) -> Vec<(u64, u64, u64)> {
    let View::Answer { body, .. } = machine.ask(LockShow::KIND, &body_of(LockShow { name })) else {
        return Vec::new();
    };
    let held = LockState::decode(&body).and_then(|state| read_parties(state.held));
    held.expect("a machine wrote them").iter().map(|it| (it.number, it.owner, it.left_ms)).collect()
}
