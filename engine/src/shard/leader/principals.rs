//! The checks of an authenticated write that need a shard's state: session ownership, and the quotas of locks and waiters.
//!
//! A write is checked before it is proposed, but is applied after all entries that are in the log by then. So the leader also
//! counts those entries. Otherwise:
//!
//! 1. Principal A opens session S. The entry is proposed, and not applied yet.
//! 2. Principal B sends a call in S. The state has no S, so nothing forbids it.
//! 3. Both entries are applied, and B's call acts in A's session.
//!
//! An entry that may create a session or a lease therefore *claims* its id until it is applied. A new leader rebuilds the claims
//! from its log. An id that neither the state nor a claim knows is let through, and the state machine answers for it. So the check
//! never reports a live session as unknown.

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
    /// It names another principal's session, lease or delivery.
    Foreign,
    /// The answer depends on entries that are not applied yet.
    Undecided,
    /// It would exceed a quota.
    Quota(Limit),
    /// It would exceed the principal's share of a table.
    Share(SharedTable),
    /// It would raise a queue quota or a cache budget that somebody else has set.
    ForeignLimit,
}

/// The effects on principals of the entries that are not applied yet.
#[derive(Default)]
pub struct Principals {
    /// The unapplied entries, in log order. Applied ones are dropped by the next check.
    pending: VecDeque<Pending>,
    /// The last claim of each id.
    claims: BTreeMap<SessionId, (PrincipalId, Index)>,
    /// The most that the pending entries may add to each principal's usage.
    in_flight: BTreeMap<PrincipalId, Usage>,
}

struct Pending {
    index: Index,
    principal: PrincipalId,
    claim: Option<SessionId>,
    usage: Usage,
}

impl Principals {
    /// The state of a new leader, whose log may end with entries of earlier leaders that are not applied yet.
    pub fn new(replica: &Replica) -> Principals {
        let mut principals = Principals::default();
        let State::Data(machine) = &replica.state else { return principals };
        for entry in unapplied(replica).filter(|entry| may_add(entry.header.kind)) {
            let Ok(request) = Request::view(entry.header.kind, entry.payload) else { continue };
            let principal = match request {
                Request::Session(SessionRequest::SessionOpenFor(it)) => {
                    Some(PrincipalId(it.principal))
                }
                _ => request.call().map(|call| SessionId(call.session)).and_then(|session| {
                    principals.claimant(session).or_else(|| machine.principal_of(session))
                }),
            };
            if let Some(principal) = principal.filter(|it| *it != PrincipalId::ANONYMOUS) {
                let (claim, usage) = (claim_of(&request), usage_of(&request));
                principals.note(Pending { index: entry.header.index, principal, claim, usage });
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
        } else if wanted.waiters > 0 && (1..=used.waiters).contains(&sender.waiters_max) {
            Limit::Waiters
        } else {
            return Ok(());
        };
        if machine.adds_nothing(request) { Ok(()) } else { Err(Refusal::Quota(limit)) }
    }

    /// Notes an authenticated write that was proposed at `index`. A cache request claims and uses nothing, so it need not be noted.
    #[inline]
    pub fn on_proposed(&mut self, index: Index, sender: &Sender, request: &Request<'_>) {
        if is_limited(sender) || claim_of(request).is_some() {
            self.note_proposed(index, sender, request);
        }
    }

    #[inline(never)]
    fn note_proposed(&mut self, index: Index, sender: &Sender, request: &Request<'_>) {
        let claim = claim_of(request);
        let usage = if is_limited(sender) { usage_of(request) } else { Usage::default() };
        if claim.is_some() || usage != Usage::default() {
            self.note(Pending { index, principal: sender.principal, claim, usage });
        }
    }

    fn note(&mut self, pending: Pending) {
        let Pending { index, principal, claim, usage } = pending;
        assert!(principal != PrincipalId::ANONYMOUS, "an anonymous client claims nothing");
        assert!(self.pending.back().is_none_or(|last| last.index < index), "the log is in order");
        self.claims.extend(claim.map(|id| (id, (principal, index))));
        self.in_flight.entry(principal).or_default().add(usage);
        self.pending.push_back(pending);
    }

    #[inline(never)]
    fn forget_applied(&mut self, applied: Index) {
        while let Some(first) = self.pending.front().filter(|first| first.index <= applied) {
            let Pending { index, principal, claim, usage } = *first;
            if let Some(id) = claim.filter(|id| self.claims[id].1 == index) {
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

/// Whether an entry of this kind may have a claim or a usage.
fn may_add(kind: Kind) -> bool {
    matches!(kind, SessionOpenFor::KIND | QueueSettleAs::KIND)
        || Request::facts_of(kind).is_some_and(|facts| facts.grants)
}

/// The session or lease that a write names beside its own session.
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

/// The session or lease that a write may create. A lease that exists now may be gone when the write is applied.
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

/// The most that a write adds to its principal's usage.
fn usage_of(request: &Request<'_>) -> Usage {
    use LockRequest::{LockAcquire, LockAcquireAs, LockAcquireFor, LockAcquireIn};
    let (acquires, keeps_place) = match request {
        Request::Lock(LockAcquire(_) | LockAcquireIn(_) | LockAcquireFor(_)) => (true, false),
        Request::Lock(LockAcquireAs(it)) => (true, it.keep_ms > 0),
        _ => (false, false),
    };
    Usage { locks: acquires.into(), waiters: (keeps_place || request.wait_ms() > 0).into() }
}

/// True if a write of this kind is, or may enclose, a `QueueAck` or `QueueNack`. Unlike `QueueSettle`, those work from
/// any session.
#[inline]
fn may_ack_or_nack(kind: Kind) -> bool {
    matches!(
        kind,
        QueueAck::KIND | QueueNack::KIND | LockGuarded::KIND | CacheBatch::KIND | CacheOnce::KIND
    )
}

/// Refuses a write that ends a delivery to another principal. The check of rights has bounded its nesting.
///
/// A new leader knows the receipts that its predecessors issued only once it has applied an entry of its own term. A receipt that is
/// not issued yet passes, and the state machine checks it.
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

/// Refuses a tenant's write that raises somebody else's limit. An unapplied entry may be about to lower that limit.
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
