//! The checks of an authenticated write that need a shard's state: session ownership, and the
//! quotas of locks and waiters.
//!
//! A write is checked before it is proposed, but is applied after all entries that are in the log
//! by then. So the check must also take those unapplied entries into account. Otherwise:
//!
//! 1. Principal A opens session S. The entry is proposed, and not applied yet.
//! 2. Principal B sends a call in S. The state has no S, so nothing forbids it.
//! 3. Both entries are applied, and B's call acts in A's session.
//!
//! An entry that may create a session or a lease therefore *claims* that id for its principal until
//! the entry is applied, so that step 2 is refused. A new leader rebuilds the claims from its log.
//! A write whose session or lease id is neither in the state nor claimed passes the check, and the
//! state machine decides whether the session exists. So the check never reports a live session as
//! unknown.

use super::base::stage::Proposal;
use crate::entry::Entry;
use crate::ids::{Index, SessionId};
use crate::machine::{Machine, SharedTable, Usage};
use crate::shard::clients::access::{Sender, Standing};
use crate::shard::clients::responder::Limit;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use alloc::collections::{BTreeMap, VecDeque};
use wire::auth::PrincipalId;
use wire::message::{
    CacheBatch, CacheConfigure, CacheOnce, CacheRequest, CacheSetPolicy, LockGuarded, LockRequest,
    QueueAck, QueueNack, QueueQuota, QueueRequest, QueueSettleAs, SessionOpenFor, SessionRequest,
};
use wire::{Kind, Request, batch};

/// The reason why a write is not proposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The write names another principal's session, lease or delivery.
    Foreign,
    /// The write cannot be checked yet, because the result depends on log entries that are not
    /// applied.
    Undecided,
    /// The write would exceed a quota.
    Quota(Limit),
    /// The write would exceed the principal's share of a table.
    Share(SharedTable),
    /// The write would raise a queue quota or a cache budget that another principal has set.
    ForeignLimit,
}

/// The session ids claimed and the quota used by log entries that are not applied yet.
#[derive(Default)]
pub struct Principals {
    /// The pending log entries, in log order. Entries that have since been applied are removed by
    /// the next `check`.
    pending: VecDeque<Pending>,
    /// Maps a session or lease id to the principal and log index of the last unapplied entry that
    /// may create it.
    claims: BTreeMap<SessionId, (PrincipalId, Index)>,
    /// For each principal, an upper bound on the locks and waiters that the pending entries add.
    in_flight: BTreeMap<PrincipalId, Usage>,
}

struct Pending {
    index: Index,
    principal: PrincipalId,
    claim: Option<SessionId>,
    usage: Usage,
    /// The checksum of the name of the lock that the entry acquires.
    lock: Option<u32>,
}

impl Pending {
    fn of(index: Index, principal: PrincipalId, request: &Request<'_>) -> Pending {
        let usage = usage_of(request);
        let lock = request.name().filter(|_| usage.locks > 0).map(wire::crc::sum);
        Pending { index, principal, claim: claim_of(request), usage, lock }
    }
}

impl Principals {
    /// Builds the state for a new leader. Its log may end with entries from earlier leaders that
    /// are not applied yet.
    pub fn new(replica: &Replica) -> Principals {
        let mut principals = Principals::default();
        let State::Data(machine) = &replica.state else { return principals };
        let requests = unapplied(replica)
            .flat_map(|entry| entry.requests().map(move |it| (entry.header.index, it)));
        for (index, request) in requests.filter(|(_, it)| may_add(it.facts().kind())) {
            let principal = match request {
                Request::Session(SessionRequest::SessionOpenFor(it)) => {
                    Some(PrincipalId(it.principal))
                }
                _ => request.call().map(|call| SessionId(call.session)).and_then(|session| {
                    principals.claimant(session).or_else(|| machine.principal_of(session))
                }),
            };
            if let Some(principal) = principal.filter(|it| *it != PrincipalId::ANONYMOUS) {
                principals.note(Pending::of(index, principal, &request));
            }
        }
        principals
    }

    /// Checks an authenticated write to a data shard, as if it were to be proposed now.
    ///
    /// # Errors
    /// The reason why it must not be proposed.
    #[inline]
    pub fn check(
        &mut self,
        replica: &Replica,
        proposal: &Proposal<'_>,
        request: &Request<'_>,
    ) -> Result<(), Refusal> {
        if !self.pending.is_empty() {
            self.forget_applied(replica.applied);
        }
        let (machine, sender) = (replica.state.machine(), &proposal.sender);
        self.check_session(machine, proposal.call.session, sender.principal)?;
        if let Some(owner) = owner_of(request) {
            self.check_session(machine, SessionId(owner), sender.principal)?;
        }
        if may_ack_or_nack(proposal.kind) {
            check_deliveries(replica, request, sender.principal)?;
        }
        if sets_limit(proposal.kind) && sender.standing != Standing::Unrestricted {
            check_limit(replica, request, sender.principal)?;
        }
        if is_limited(sender) { self.check_quotas(machine, sender, request) } else { Ok(()) }
    }

    #[inline(always)]
    fn check_session(
        &self,
        machine: &Machine,
        id: SessionId,
        principal: PrincipalId,
    ) -> Result<(), Refusal> {
        match self.claimant(id) {
            Some(claimant) if claimant == principal => Ok(()),
            Some(_) => Err(Refusal::Undecided),
            None if is_other(machine.principal_of(id), principal) => Err(Refusal::Foreign),
            None => Ok(()),
        }
    }

    #[inline(never)]
    fn check_quotas(
        &self,
        machine: &Machine,
        sender: &Sender,
        request: &Request<'_>,
    ) -> Result<(), Refusal> {
        assert!(sender.is_authenticated(), "an anonymous client has no quota");
        let wanted = usage_of(request);
        if wanted == Usage::default() {
            return Ok(());
        }
        let mut used = machine.usage(sender.principal);
        let in_flight = self.in_flight.get(&sender.principal);
        used.add(in_flight.copied().unwrap_or_default());
        let limit = if wanted.locks > 0 && (1..=used.locks).contains(&sender.locks_max) {
            Limit::Locks
        } else if wanted.waiters > 0
            && (1..=used.waiters).contains(&sender.waiters_max)
            && !self.finds_lock_free(machine, request)
        {
            Limit::Waiters
        } else {
            return Ok(());
        };
        if machine.adds_nothing(request) { Ok(()) } else { Err(Refusal::Quota(limit)) }
    }

    /// True if an acquire will not wait: the lock admits it now, and no unapplied entry acquires
    /// the same lock.
    #[cold]
    fn finds_lock_free(&self, machine: &Machine, request: &Request<'_>) -> bool {
        let lock = request.name().map(wire::crc::sum);
        machine.grants_at_once(request) && self.pending.iter().all(|it| it.lock != lock)
    }

    /// Records an authenticated write that was proposed at `index`, so that checks of later writes
    /// can take it into account before it is applied. A sender without a quota is counted too,
    /// because it may get one before then. Cache requests need not be recorded, because they claim
    /// no session id and use no lock or waiter quota.
    #[inline(never)]
    pub fn on_proposed(&mut self, index: Index, principal: PrincipalId, request: &Request<'_>) {
        let pending = Pending::of(index, principal, request);
        if pending.claim.is_some() || pending.usage != Usage::default() {
            self.note(pending);
        }
    }

    fn note(&mut self, pending: Pending) {
        let Pending { index, principal, claim, usage, .. } = pending;
        assert!(principal != PrincipalId::ANONYMOUS, "an anonymous client claims nothing");
        assert!(self.pending.back().is_none_or(|last| last.index <= index), "the log is in order");
        self.claims.extend(claim.map(|id| (id, (principal, index))));
        self.in_flight.entry(principal).or_default().add(usage);
        self.pending.push_back(pending);
    }

    #[inline(never)]
    fn forget_applied(&mut self, applied: Index) {
        while let Some(first) = self.pending.front().filter(|first| first.index <= applied) {
            let Pending { index, principal, claim, usage, .. } = *first;
            if let Some(id) = claim.filter(|id| self.claims.get(id).is_some_and(|it| it.1 == index))
            {
                self.claims.remove(&id);
            }
            self.in_flight.get_mut(&principal).expect("it was noted").subtract(usage);
            self.pending.pop_front();
        }
        assert!(self.claims.len() <= self.pending.len(), "each claim has its entry");
    }

    #[inline]
    fn claimant(&self, id: SessionId) -> Option<PrincipalId> {
        if self.claims.is_empty() {
            return None;
        }
        self.claims.get(&id).map(|(principal, _)| *principal)
    }
}

#[inline]
fn is_limited(sender: &Sender) -> bool {
    sender.locks_max | sender.waiters_max != 0
}

#[inline]
fn is_other(owner: Option<PrincipalId>, principal: PrincipalId) -> bool {
    owner.is_some_and(|owner| owner != principal && owner != PrincipalId::ANONYMOUS)
}

/// True if an entry of this kind may create a session or a lease, or add to a principal's locks or
/// waiters.
fn may_add(kind: Kind) -> bool {
    matches!(kind, SessionOpenFor::KIND | QueueSettleAs::KIND)
        || Request::facts_of(kind).is_some_and(|facts| facts.grants)
}

/// Returns the other session or lease that a write acts on, as opposed to the session that sends
/// the write.
#[inline]
fn owner_of(request: &Request<'_>) -> Option<[u8; 16]> {
    match request {
        Request::Session(SessionRequest::OwnerRenew(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockResume(it)) => Some(it.from),
        Request::Lock(LockRequest::LockAcquireAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockConvertAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockReleaseAs(it)) => Some(it.owner),
        Request::Lock(LockRequest::LockCancelAs(it)) => Some(it.owner),
        Request::Queue(QueueRequest::QueueReceiveAs(it)) => Some(it.owner),
        Request::Queue(QueueRequest::QueueSettleAs(it)) => Some(it.owner),
        _ => None,
    }
}

/// The id of the session or lease that a write may create. The id is returned even if the lease
/// already exists, because the lease may expire before the write is applied, and the write would
/// then create it again.
#[inline(always)]
fn claim_of(request: &Request<'_>) -> Option<SessionId> {
    let id = match request {
        Request::Session(SessionRequest::SessionOpenFor(it)) => it.session,
        Request::Lock(LockRequest::LockAcquireAs(it)) if it.ttl_ms > 0 => it.owner,
        Request::Queue(QueueRequest::QueueReceiveAs(it)) if it.leases > 0 => it.owner,
        Request::Queue(QueueRequest::QueueSettleAs(it)) if it.leases > 0 => it.owner,
        _ => return None,
    };
    Some(SessionId(id))
}

/// An upper bound on the locks and waiters that a write adds to its principal's usage.
fn usage_of(request: &Request<'_>) -> Usage {
    use LockRequest::{LockAcquire, LockAcquireAs, LockAcquireFor, LockAcquireIn};
    let (acquires, keeps_place) = match request {
        Request::Lock(LockAcquire(_) | LockAcquireIn(_) | LockAcquireFor(_)) => (true, false),
        Request::Lock(LockAcquireAs(it)) => (true, it.keep_ms > 0),
        _ => (false, false),
    };
    Usage { locks: acquires.into(), waiters: (keeps_place || request.wait_ms() > 0).into() }
}

/// True if a write of this kind is, or may enclose, a `QueueAck` or `QueueNack`. Those two need an
/// ownership check because, unlike `QueueSettle`, they can end a delivery that was made to another
/// session.
#[inline]
fn may_ack_or_nack(kind: Kind) -> bool {
    matches!(
        kind,
        QueueAck::KIND | QueueNack::KIND | LockGuarded::KIND | CacheBatch::KIND | CacheOnce::KIND
    )
}

/// Refuses an ack or nack of a message that was delivered to another principal. The recursion is
/// bounded, because the permission check has already limited how deeply the request nests.
///
/// An unknown delivery gives `Undecided` until the leader has applied an entry of its own term,
/// because an earlier leader's entry that is not applied yet may make that delivery. After that, an
/// unknown delivery passes this check, and is left to the state machine.
fn check_deliveries(
    replica: &Replica,
    request: &Request<'_>,
    principal: PrincipalId,
) -> Result<(), Refusal> {
    let check_enclosed = |kind, body| {
        let enclosed = may_ack_or_nack(kind).then(|| Request::read(kind, body).ok()).flatten();
        enclosed.map_or(Ok(()), |it| check_deliveries(replica, &it, principal))
    };
    match *request {
        Request::Queue(
            QueueRequest::QueueAck(QueueAck { id, delivery, .. })
            | QueueRequest::QueueNack(QueueNack { id, delivery, .. }),
        ) => match replica.state.machine().principal_of_delivery(id, delivery) {
            None if replica.raft.log().term_at(replica.applied) != Some(replica.raft.term()) => {
                Err(Refusal::Undecided)
            }
            owner if is_other(owner, principal) => Err(Refusal::Foreign),
            _ => Ok(()),
        },
        Request::Lock(LockRequest::LockGuarded(LockGuarded { kind, request, .. }))
        | Request::Cache(CacheRequest::CacheOnce(CacheOnce { kind, request, .. })) => {
            check_enclosed(Kind(kind), request)
        }
        Request::Cache(CacheRequest::CacheBatch(it)) => batch::split(it.writes)
            .flatten()
            .try_for_each(|(kind, body)| check_enclosed(kind, body)),
        _ => Ok(()),
    }
}

#[inline]
fn sets_limit(kind: Kind) -> bool {
    matches!(kind, QueueQuota::KIND | CacheConfigure::KIND | CacheSetPolicy::KIND)
}

/// Refuses a tenant's attempt to raise a queue quota or cache budget set by another principal.
/// Returns `Undecided` if an unapplied entry sets a limit in the same namespace, because that entry
/// may lower the limit.
#[cold]
fn check_limit(
    replica: &Replica,
    request: &Request<'_>,
    tenant: PrincipalId,
) -> Result<(), Refusal> {
    let entries = unapplied(replica).filter(|entry| sets_limit(entry.header.kind));
    let mut earlier =
        entries.filter_map(|entry| Request::read(entry.header.kind, entry.payload).ok());
    if earlier.any(|it| namespace_of(&it) == namespace_of(request)) {
        Err(Refusal::Undecided)
    } else if replica.state.machine().raises_foreign_limit(tenant, request) {
        Err(Refusal::ForeignLimit)
    } else {
        Ok(())
    }
}

fn namespace_of<'a>(request: &Request<'a>) -> Option<&'a [u8]> {
    match request {
        Request::Queue(QueueRequest::QueueQuota(it)) => Some(it.namespace),
        Request::Cache(CacheRequest::CacheConfigure(it)) => Some(it.namespace),
        Request::Cache(CacheRequest::CacheSetPolicy(it)) => Some(it.namespace),
        _ => None,
    }
}

fn unapplied(replica: &Replica) -> impl Iterator<Item = Entry<'_>> {
    let (log, last) = (replica.raft.log(), replica.raft.last_index());
    assert!(replica.applied <= last, "the log reaches the applied state");
    (replica.applied.0 + 1..=last.0).filter_map(move |at| log.entry(Index(at)))
}
