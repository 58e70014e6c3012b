//! The limits that a write must fit: what it claims of each, and whether that has room.

use super::Admission;
use super::unapplied::Unapplied;
use crate::budget::accounts::{Account, Balance};
use crate::budget::{CACHE, PerResource, QUEUE_DISK, QUEUE_MEMORY, cache_covering};
use crate::machine::{DeliveryGrowth, Machine, SharedTable, awaits_backfill};
use crate::shard::clients::access::ShareLimit;
use crate::shard::leader::base::stage::Proposal;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use wire::auth::PrincipalId;
use wire::cluster::Measure;
use wire::command::{Command, Op, QueueOp};

/// The assumed growth of the cache for each byte of a write that adds keys which cannot be evicted.
const PINNED_PER_BYTE: u64 = 2;
/// Writes are assumed to add at most `1 / ROWS_PART` of the limit on the queues' rows, because a
/// row's size does not depend on its message's body.
const ROWS_PART: u64 = 4;
/// The bytes that cover the rounding of a reservation.
pub(super) const ROUNDING_BYTES: u64 = 8;

/// A limit that a write can lack room in.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Limit {
    /// The shard's limit on a resource, for data that cannot be evicted.
    Shard(usize),
    /// The shard's limit on the cache, for a namespace's new budget.
    Reservation,
    /// The shard's limit on the memory for queues, for its backfills.
    Backfill,
    /// The quota of the account at this position of [`Admission::allowed`].
    Quota(usize),
    /// The allowance of the account at this position.
    Total(usize),
    /// A tenant's share of a resource.
    Share(PrincipalId, usize),
}

impl Limit {
    /// True if a loan may raise the limit. A shard that is alone has all the room there is, once
    /// the totals have reached it.
    pub fn may_rise(self, step: &Step<'_>) -> bool {
        match self {
            Limit::Quota(_) => false,
            Limit::Total(_) => true,
            _ => step.shared.layout.count() > 1,
        }
    }
}

/// The leader's state for one of the shard's limited accounts.
pub(super) struct Allowed {
    pub account: Account,
    pub unapplied: Unapplied,
    /// The namespace's use at the last report.
    pub reported: u64,
    /// The use to which subscriptions should lower the account, because its total is reached.
    pub ceiling: Option<u64>,
}

impl Allowed {
    pub fn balance(&self, machine: &Machine) -> Option<Balance> {
        machine.balance(&self.account.namespace, self.account.measure)
    }
}

impl Admission {
    /// Fills `claims` with what a write may add under each limit.
    pub(super) fn collect_claims(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        proposal: &Proposal<'_>,
        command: &Command<'_>,
    ) {
        let machine = replica.state.machine();
        let bytes = super::written_bytes(proposal, command);
        self.follow_allowances(machine);
        self.delivers_one = false;

        let pinned = if machine.may_claim(command) { PINNED_PER_BYTE * bytes } else { 0 };
        let pushed = if pushes(command) { bytes } else { 0 };
        let reserved = machine.new_reservation(command);
        self.claim(Limit::Shard(CACHE), pinned);
        self.claim(Limit::Shard(QUEUE_MEMORY), pushed);
        self.claim(Limit::Shard(QUEUE_DISK), pushed);
        self.claim(Limit::Reservation, reserved);
        self.claim(Limit::Backfill, awaits_room_for_copies(command).into());

        if !self.allowed.is_empty() {
            machine.namespace_growth(command, bytes, &mut |namespace, measure, amount| {
                let found = self.allowed.binary_search_by_key(&(namespace, measure), |it| {
                    (&*it.account.namespace, it.account.measure)
                });
                if let Ok(at) = found {
                    self.claim(Limit::Total(at), amount);
                    if measure != Measure::CacheBytes {
                        self.claim(Limit::Quota(at), amount);
                    }
                }
            });
        }

        if proposal.sender.share_limit != ShareLimit::Unrestricted {
            let principal = proposal.sender.principal;
            let rights = &step.shared.conns.tenant_of(proposal.caller.conn).rights;
            self.tenants.introduce(principal, rights);

            // Only a log entry of this level can keep a write from claiming more of the cache.
            if machine.rules().totals {
                self.claim(Limit::Share(principal, CACHE), cache_covering(pinned) + reserved);
            }
            if let Some(growth) = machine.delivery_growth(command) {
                self.claim_delivery(replica, step, principal, growth);
            }
            machine.growth(principal, command, &mut |table, amount| match table {
                SharedTable::QueueMemory => {
                    self.claim(Limit::Share(principal, QUEUE_MEMORY), amount)
                }
                SharedTable::QueueDisk => self.claim(Limit::Share(principal, QUEUE_DISK), amount),
                _ => {}
            });
        }
    }

    /// Counts a tenant's delivery. Far beyond its share, the tenant gets only messages that were
    /// delivered before, so that it can still acknowledge them.
    fn claim_delivery(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        principal: PrincipalId,
        growth: DeliveryGrowth,
    ) {
        if self.tenants.may_deliver(replica, step, principal) {
            self.tenants.charge(replica, principal, QUEUE_MEMORY, growth.bytes);
        } else if growth.needs_row {
            self.claim(Limit::Share(principal, QUEUE_MEMORY), 1);
        } else {
            self.delivers_one = replica.rules().single_redeliveries;
        }
    }

    fn claim(&mut self, limit: Limit, amount: u64) {
        match self.claims.iter_mut().find(|(claimed, _)| *claimed == limit) {
            Some((_, sum)) => *sum += amount,
            None if amount > 0 => self.claims.push((limit, amount)),
            None => {}
        }
    }

    /// Moves `claims` to the sums of the unapplied writes.
    pub(super) fn charge_claims(&mut self, replica: &Replica) {
        for (limit, amount) in self.claims.drain(..) {
            match limit {
                Limit::Total(at) => self.allowed[at].unapplied.add(replica, amount),
                Limit::Share(principal, resource) => {
                    self.tenants.charge(replica, principal, resource, amount)
                }
                // The log itself shows what is unapplied.
                Limit::Shard(_) | Limit::Reservation | Limit::Backfill => {}
                // Its total has the same claim.
                Limit::Quota(_) => {}
            }
        }
    }

    /// An upper bound on what the unapplied writes add under a limit.
    pub(super) fn unapplied(&mut self, replica: &Replica, limit: Limit) -> u64 {
        let log_bytes = replica.raft.log().bytes_after(replica.applied);
        match limit {
            _ if !self.is_additive(replica, limit) => 0,
            Limit::Shard(CACHE) => PINNED_PER_BYTE * log_bytes,
            Limit::Shard(_) => log_bytes,
            Limit::Reservation | Limit::Backfill => 0,
            Limit::Total(at) | Limit::Quota(at) => self.allowed[at].unapplied.get(replica),
            Limit::Share(principal, resource) => {
                self.tenants.unapplied(replica, principal, resource)
            }
        }
    }

    /// False if each write must only fit by itself, because it evicts the earlier ones.
    pub(super) fn is_additive(&self, replica: &Replica, limit: Limit) -> bool {
        let Limit::Total(at) = limit else { return true };
        !self.allowed[at].balance(replica.state.machine()).is_some_and(|it| it.evicts)
    }

    /// True if a limit may have no room for `amount` more, now or after an unapplied grant.
    pub(super) fn lacks(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        limit: Limit,
        amount: u64,
    ) -> bool {
        let machine = replica.state.machine();
        let proposed = self.requests.proposed_grant();
        let lowest = |resource: usize, limit: u64| {
            proposed.map_or(limit, |grant| grant.limits[resource].min(limit))
        };

        match limit {
            Limit::Shard(resource) => {
                let mut incoming = [0; 3];
                incoming[resource] = amount;
                let demand = machine.demands(bounded(machine, incoming))[resource];
                demand.edge() > lowest(resource, demand.limit)
            }
            Limit::Reservation => {
                let needed = machine.pinned()[CACHE] + amount + ROUNDING_BYTES;
                needed > lowest(CACHE, machine.cache_limit())
            }
            Limit::Backfill => {
                let (_, room) = machine.queue_room();
                machine.backfill_demand().limit > lowest(QUEUE_MEMORY, room.rows_bytes)
            }
            Limit::Quota(at) => {
                self.allowed[at].balance(machine).is_some_and(|it| it.used + amount > it.cap)
            }
            Limit::Total(at) => {
                let allowed = &self.allowed[at];
                let Some(balance) = allowed.balance(machine) else { return false };
                let next = proposed.and_then(|it| it.allowances.get(&allowed.account)).copied();
                let allowance = balance.allowance.into_iter().chain(next).min();

                // No loan lifts a cap that is set for each shard.
                let needed = (balance.pinned() + amount).min(balance.cap);
                allowance.is_some_and(|it| needed > it)
            }
            Limit::Share(principal, resource) => {
                self.tenants.lacks(replica, step, principal, resource, amount)
            }
        }
    }

    /// Keeps `allowed` equal to the shard's limited accounts.
    pub(super) fn follow_allowances(&mut self, machine: &Machine) {
        if !self.requests.has_new_limits(machine) {
            return;
        }

        let accounts = machine.limited_accounts();
        if accounts.iter().eq(self.allowed.iter().map(|it| &it.account)) {
            return;
        }

        // Positions in `allowed` change, so whatever names one is forgotten.
        self.requests.forget_accounts();
        self.explanations.forget();
        let unapplied = Unapplied::default();
        let allowed = |account| Allowed { account, unapplied, reported: 0, ceiling: None };
        self.allowed = accounts.into_iter().map(allowed).collect();
        self.credit = 0;
    }
}

/// Lowers an estimate of incoming bytes, which is in bytes of requests, to what rows can take.
pub(super) fn bounded(machine: &Machine, mut incoming: PerResource<u64>) -> PerResource<u64> {
    let (_, limits) = machine.queue_room();
    incoming[QUEUE_MEMORY] =
        incoming[QUEUE_MEMORY].min(limits.rows_bytes.div_ceil(ROWS_PART).max(1));
    incoming
}

fn awaits_room_for_copies(command: &Command<'_>) -> bool {
    matches!(&command.op, Op::Queue(QueueOp::Subscribe(it)) if awaits_backfill(it))
}

/// True if the command, or a write of its batch, adds messages.
fn pushes(command: &Command<'_>) -> bool {
    command.try_each_op(|op| if op.footprint().pushes { Err(()) } else { Ok(()) }).is_err()
}
