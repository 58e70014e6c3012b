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
use crate::shard::clients::access::{Sender, ShareLimit};
use crate::shard::clients::responder::Limit;
use crate::shard::replica::Replica;
use crate::shard::replica::state::State;
use alloc::collections::{BTreeMap, VecDeque};
use wire::auth::PrincipalId;
use wire::command::Command;
use wire::command::{LockOp, Op, SessionOp};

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
    fn of(index: Index, principal: PrincipalId, command: &Command<'_>) -> Pending {
        let usage = usage_of(command);
        let lock = command.name.filter(|_| usage.locks > 0).map(wire::crc::sum);
        Pending { index, principal, claim: claim_of(command), usage, lock }
    }
}

impl Principals {
    /// Builds the state for a new leader. Its log may end with entries from earlier leaders that
    /// are not applied yet.
    pub fn new(replica: &Replica) -> Principals {
        let mut principals = Principals::default();
        let State::Data(machine) = &replica.state else { return principals };

        let commands = unapplied(replica)
            .flat_map(|entry| entry.commands().map(move |command| (entry.header.index, command)));
        for (index, command) in commands {
            let principal = match command.op {
                Op::Session(SessionOp::Open { principal, .. }) => principal.map(PrincipalId),
                _ => command.call.map(|call| SessionId(call.session)).and_then(|session| {
                    principals.claimant(session).or_else(|| machine.principal_of(session))
                }),
            };
            if let Some(principal) = principal.filter(|it| *it != PrincipalId::ANONYMOUS) {
                principals.on_proposed(index, principal, &command);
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
        command: &Command<'_>,
    ) -> Result<(), Refusal> {
        if !self.pending.is_empty() {
            self.forget_applied(replica.applied);
        }

        let machine = replica.state.machine();
        let sender = &proposal.sender;
        let footprint = command.op.footprint();

        // The call's own session must be the sender's, and so must any other session or lease that
        // the command names.
        self.check_session(machine, proposal.call.session, sender.principal)?;
        if let Some(other) = command.owner().map(|owner| owner.id).or(footprint.session) {
            self.check_session(machine, SessionId(other), sender.principal)?;
        }

        // Nor may the command ack or nack a delivery, or raise a limit, of another principal.
        command.try_each_op(|op| match op.footprint().delivery {
            Some(delivery) => check_delivery(replica, delivery, sender.principal),
            None => Ok(()),
        })?;
        if footprint.limits.is_some() && sender.share_limit != ShareLimit::Unrestricted {
            check_limit(replica, &command.op, sender.principal)?;
        }

        if has_quota(sender) { self.check_quotas(machine, sender, command) } else { Ok(()) }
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

    /// Refuses a write that would add a lock or a waiter beyond the sender's quota. The usage
    /// includes the sender's unapplied entries.
    #[inline(never)]
    fn check_quotas(
        &self,
        machine: &Machine,
        sender: &Sender,
        command: &Command<'_>,
    ) -> Result<(), Refusal> {
        assert!(sender.is_authenticated(), "an anonymous client has no quota");
        let wanted = usage_of(command);
        if wanted == Usage::default() {
            return Ok(());
        }

        let mut used = machine.usage(sender.principal);
        let in_flight = self.in_flight.get(&sender.principal);
        used.add(in_flight.copied().unwrap_or_default());

        // A quota of 0 means no limit.
        let is_used_up = |quota, used| quota > 0 && used >= quota;
        let exceeds_locks = wanted.locks > 0 && is_used_up(sender.locks_max, used.locks);
        let exceeds_waiters = wanted.waiters > 0 && is_used_up(sender.waiters_max, used.waiters);

        // An acquire that finds its lock free does not wait, so the waiter quota does not apply.
        let limit = if exceeds_locks {
            Limit::Locks
        } else if exceeds_waiters && !self.finds_lock_free(machine, command) {
            Limit::Waiters
        } else {
            return Ok(());
        };

        // `wanted` is only an upper bound, so ask the state machine before refusing.
        if machine.adds_nothing(command) { Ok(()) } else { Err(Refusal::Quota(limit)) }
    }

    /// True if an acquire will not wait: the lock admits it now, and no unapplied entry acquires
    /// the same lock.
    #[cold]
    fn finds_lock_free(&self, machine: &Machine, command: &Command<'_>) -> bool {
        let lock = command.name.map(wire::crc::sum);
        machine.grants_at_once(command) && self.pending.iter().all(|it| it.lock != lock)
    }

    /// Records an authenticated write that was proposed at `index`, so that checks of later writes
    /// can take it into account before it is applied. A sender without a quota is counted too,
    /// because it may get one before then. Cache requests need not be recorded, because they claim
    /// no session id and use no lock or waiter quota.
    #[inline(never)]
    pub fn on_proposed(&mut self, index: Index, principal: PrincipalId, command: &Command<'_>) {
        let pending = Pending::of(index, principal, command);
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
            let is_last = |id: &SessionId| self.claims.get(id).is_some_and(|(_, at)| *at == index);
            if let Some(id) = claim.filter(is_last) {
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
fn has_quota(sender: &Sender) -> bool {
    sender.locks_max | sender.waiters_max != 0
}

#[inline]
fn is_other(owner: Option<PrincipalId>, principal: PrincipalId) -> bool {
    owner.is_some_and(|owner| owner != principal && owner != PrincipalId::ANONYMOUS)
}

/// The id of the session or lease that a write may create. The id is returned even if the lease
/// already exists, because the lease may expire before the write is applied, and the write would
/// then create it again.
#[inline(always)]
fn claim_of(command: &Command<'_>) -> Option<SessionId> {
    match command.op {
        Op::Session(SessionOp::Open { session, principal: Some(_), .. }) => {
            Some(SessionId(session))
        }
        _ => command.owner().filter(|owner| owner.lease_ms > 0).map(|owner| SessionId(owner.id)),
    }
}

/// An upper bound on the locks and waiters that a write adds to its principal's usage.
fn usage_of(command: &Command<'_>) -> Usage {
    let acquires = matches!(command.op, Op::Lock(LockOp::Acquire(_)));
    let keeps_place = command.owner().is_some_and(|owner| owner.keep_ms > 0);
    let waits = keeps_place || command.op.footprint().wait_ms > 0;
    Usage { locks: acquires.into(), waiters: waits.into() }
}

/// Refuses an ack or nack of a message that was delivered to another principal.
///
/// An unknown delivery gives `Undecided` until the leader has applied an entry of its own term,
/// because an earlier leader's entry that is not applied yet may make that delivery. After that, an
/// unknown delivery passes this check, and is left to the state machine.
fn check_delivery(
    replica: &Replica,
    (id, delivery): (u64, u32),
    principal: PrincipalId,
) -> Result<(), Refusal> {
    match replica.state.machine().principal_of_delivery(id, delivery) {
        None if replica.raft.log().term_at(replica.applied) != Some(replica.raft.term()) => {
            Err(Refusal::Undecided)
        }
        owner if is_other(owner, principal) => Err(Refusal::Foreign),
        _ => Ok(()),
    }
}

/// Refuses a tenant's attempt to raise a queue quota or cache budget set by another principal.
/// Returns `Undecided` if an unapplied entry sets a limit in the same namespace, because that entry
/// may lower the limit.
#[cold]
fn check_limit(replica: &Replica, op: &Op<'_>, tenant: PrincipalId) -> Result<(), Refusal> {
    // An operation that sets a limit has an entry of its own, so runs need not be searched.
    let namespace = op.footprint().limits;
    let mut earlier =
        unapplied(replica).filter_map(|entry| Command::view(entry.header.kind, entry.payload).ok());

    if earlier.any(|command| command.op.footprint().limits == namespace) {
        Err(Refusal::Undecided)
    } else if replica.state.machine().raises_foreign_limit(tenant, op) {
        Err(Refusal::ForeignLimit)
    } else {
        Ok(())
    }
}

fn unapplied(replica: &Replica) -> impl Iterator<Item = Entry<'_>> {
    let log = replica.raft.log();
    let last = replica.raft.last_index();
    assert!(replica.applied <= last, "the log reaches the applied state");
    (replica.applied.0 + 1..=last.0).filter_map(move |at| log.entry(Index(at)))
}
