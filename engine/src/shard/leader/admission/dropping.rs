//! Frees room before a write is refused: expired data goes, and subscriptions that drop their
//! oldest messages give way.
//!
//! Under each limit, the largest such subscription drops what is needed and a little more:
//!
//! - At a tenant's share, and at a namespace's quota, if that makes room.
//! - At a namespace's total, once the meta shard's leader has chosen this shard.
//! - While the queues are nearly full, here and in the cluster, and such subscriptions hold more
//!   than is free. A loan to another shard lowers the limit, so they give way to its queues too.
//!
//! A share and the cluster's use are known only from a statement. Without one, the shard's own
//! limits stand in for them, but only once a write has waited for a loan in vain.

use super::Admission;
use super::limits::{Allowed, Limit};
use super::requests::{incoming, incoming_under};
use crate::budget::accounts::{Balance, Incoming, SPARE_PART, excess};
use crate::budget::{CACHE, Demand, PerResource, RESOURCES};
use crate::entry::kind;
use crate::ids::Index;
use crate::limits::{QUEUE_SHARE_OF_FREE, SHARE_SLOTS_MAX};
use crate::machine::{Droppable, Machine, Phase, QueueCount};
use crate::shard::leader::base::Context;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The pause after a count that has found too little to drop, for each of its steps.
const PAUSE_PER_STEP: Duration = Duration::from_millis(10);
/// The pause after a subscription has dropped nothing.
const STALLED_PAUSE: Duration = Duration::from_secs(1);

/// The leader's search for a subscription that must give way.
#[derive(Default)]
pub(super) struct Dropping {
    /// The log index of the [`GIVE_WAY`](kind::GIVE_WAY) entry that is not applied yet.
    pub proposed: Option<Index>,
    /// The count of all queues that is in progress, and the earliest time of its next step.
    counting: QueueCount,
    count_at: Time,
    /// The bytes that could be dropped at the last complete count.
    droppable: PerResource<u64>,
    /// [`Machine::drops_on_request`] when that entry was proposed.
    drops_before: Option<u64>,
    stalled_until: Time,
}

impl Admission {
    /// Has a subscription give way, if the shard or one of the `wanted` amounts needs its room.
    /// Returns true while room is being freed.
    pub(super) fn free_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        wanted: impl Iterator<Item = (Limit, Incoming)>,
    ) -> bool {
        let machine = cx.replica.state.machine();
        let dropping = &mut self.dropping;
        if dropping.proposed.is_some() || machine.is_expiring() {
            return true;
        }

        // A count is only an estimate, so the last entry may have dropped nothing.
        if dropping.drops_before.take() == Some(machine.drops_on_request()) {
            dropping.stalled_until = step.now + STALLED_PAUSE;
        }
        if !dropping.may_drop(machine, step.now) {
            return false;
        }

        let wanted = Vec::from_iter(wanted);
        let may_judge = self.tenants.knows_cluster(step) || self.requests.is_overdue(step.now);
        let of_tenant = may_judge.then(|| self.tenants.take_excess(machine, step, &wanted));
        let of_owner = of_tenant.flatten().or_else(|| {
            let mut accounts = self.allowed.iter_mut().enumerate();
            accounts.find_map(|(at, it)| {
                it.take_excess(machine, incoming_under(&wanted, Limit::Quota(at)))
            })
        });
        let incoming = incoming(machine, &wanted);
        let demands = machine.demands(incoming);

        // The demand for each resource that is nearly full, unless a loan can change that.
        let crowded = RESOURCES.map(|resource| {
            let Demand { floor, limit, .. } = demands[resource];
            if resource == CACHE || !may_judge || !is_nearly_full(floor, limit) {
                return None;
            }
            let whole = self.tenants.fill(machine, step, resource)?.whole;
            let is_crowded = is_nearly_full(whole.used + incoming[resource], whole.capacity);
            is_crowded.then_some(demands[resource])
        });

        let chosen = of_owner.or_else(|| dropping.choose(machine, step.now, crowded));
        let Some((droppable, excess)) = chosen else { return dropping.may_find_more() };

        let entry = machine.give_way_entry(droppable, excess);
        let drops_before = machine.drops_on_request();
        dropping.proposed = cx.propose_own(step, kind::GIVE_WAY, &entry);
        dropping.drops_before = dropping.proposed.map(|_| drops_before);
        self.attend_after =
            dropping.proposed.map_or(self.attend_after, |it| it.min(self.attend_after));
        true
    }
}

impl Allowed {
    /// Returns the messages that must give way at the account's total, or at its quota so that
    /// `incoming` fits, and the amount to drop.
    fn take_excess<'a>(
        &mut self,
        machine: &'a Machine,
        incoming: Incoming,
    ) -> Option<(Droppable<'a>, u64)> {
        let Balance { used, cap, .. } = self.balance(machine)?;
        let above_ceiling = self.ceiling.take().filter(|it| *it < used).map(|it| used - it);
        let at_quota = |droppable| excess(cap, used, incoming, droppable);

        // The subscriptions are visited only if a limit is reached.
        above_ceiling.or(at_quota(used))?;
        let droppable = machine.droppable_in(&self.account)?;
        Some((droppable, above_ceiling.max(at_quota(droppable.amount))?))
    }
}

impl Dropping {
    /// False during a split, when the use includes the other half's queues, and for a while after a
    /// subscription has dropped nothing.
    pub fn may_drop(&self, machine: &Machine, now: Time) -> bool {
        let is_serving = machine.phase() == Phase::Serving;
        machine.rules().full_dropping && is_serving && now >= self.stalled_until
    }

    /// Continues the count if a resource is `crowded`. Once it is complete, returns the messages
    /// that must give way, and the amount to drop.
    fn choose<'a>(
        &mut self,
        machine: &'a Machine,
        now: Time,
        crowded: PerResource<Option<Demand>>,
    ) -> Option<(Droppable<'a>, u64)> {
        let free = crowded.map(|it| it.map(|it| it.limit.saturating_sub(it.floor)));
        let holds_too_much = |droppable: &PerResource<u64>| {
            RESOURCES.into_iter().find(|it| free[*it].is_some_and(|free| droppable[*it] > free))
        };

        if free == [None; 3] {
            self.counting = QueueCount::default();
            self.count_at = now;
            return None;
        }
        if now < self.count_at && holds_too_much(&self.droppable).is_none() {
            return None;
        }

        self.counting = machine.count_queues(self.counting, None);
        if !self.counting.is_complete {
            return None;
        }

        let count = core::mem::take(&mut self.counting);
        self.droppable = count.droppable;
        self.count_at = now + PAUSE_PER_STEP * (1 + count.slots / SHARE_SLOTS_MAX);

        let resource = holds_too_much(&count.droppable)?;
        let droppable = machine.droppable(&count, resource, None)?;
        let Demand { floor, limit, .. } = crowded[resource]?;

        // It is enough if the queues are no longer nearly full, or if as much is free as is left.
        let above_threshold = floor.saturating_sub(nearly_full_at(limit));
        let above_free = (droppable.amount - free[resource]?) / 2;
        Some((droppable, above_threshold.min(above_free) + limit / SPARE_PART))
    }

    /// True while a large shard is counted, and has been seen to hold messages that can be dropped.
    fn may_find_more(&self) -> bool {
        self.counting.slots > 0
            && self.counting.droppable.iter().chain(&self.droppable).any(|it| *it > 0)
    }
}

/// True if the queues are nearly full. A queue refuses pushes once `used / QUEUE_SHARE_OF_FREE`
/// reaches the free space. This is true from half of the free space, so that it comes first.
pub fn is_nearly_full(used: u64, limit: u64) -> bool {
    let free = limit.saturating_sub(used);
    2 * used / QUEUE_SHARE_OF_FREE >= free
}

/// The use from which [`is_nearly_full`] holds.
fn nearly_full_at(limit: u64) -> u64 {
    limit / (QUEUE_SHARE_OF_FREE + 2) * QUEUE_SHARE_OF_FREE
}
