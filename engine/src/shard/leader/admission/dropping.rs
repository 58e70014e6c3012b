//! Frees room before a write is refused: expired data goes, and subscriptions that drop their
//! oldest messages give way.
//!
//! The largest such subscription of a tenant gives way if that lets the tenant's write pass. The
//! largest of the shard does while the queues are nearly full, here and in the cluster, and such
//! subscriptions hold more than is free. A loan to another shard lowers the limit, so they give way
//! to its queues too.

use super::Admission;
use super::limits::Limit;
use super::requests::incoming;
use super::tenants::queue_use;
use crate::budget::{CACHE, Demand, PerResource, RESOURCES};
use crate::entry::kind;
use crate::ids::Index;
use crate::limits::{QUEUE_SHARE_OF_FREE, SHARE_SLOTS_MAX};
use crate::machine::{Machine, Phase, QueueCount};
use crate::shard::leader::base::Context;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;

/// The pause after a count that has found too little to drop, for each of its steps.
const PAUSE_PER_STEP: Duration = Duration::from_millis(10);
/// The pause after a subscription has dropped nothing. A count is only an estimate.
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
    /// The queues' use, and its droppable part, when a subscription was last told to give way.
    before_drop: Option<(PerResource<u64>, u64)>,
    stalled_until: Time,
}

impl Admission {
    /// Has a subscription give way, if the shard or one of the `wanted` amounts needs its room.
    /// Returns true while room is being freed.
    pub(super) fn free_room(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        wanted: impl Iterator<Item = (Limit, u64)>,
    ) -> bool {
        let machine = cx.replica.state.machine();
        let dropping = &mut self.dropping;
        if dropping.proposed.is_some() || machine.is_expiring() {
            return true;
        }

        // A steady load returns to the same use before each drop.
        dropping.before_drop.take_if(|(used, _)| *used != queue_use(machine));

        // During a split, the use includes the other half's queues.
        let may_drop = machine.rules().full_dropping && machine.phase() == Phase::Serving;
        if !may_drop || step.now < dropping.stalled_until {
            return false;
        }

        let wanted = Vec::from_iter(wanted);
        let of_tenant = self.tenants.take_partition_to_drop(machine, step, &wanted);
        let incoming = incoming(machine, &wanted);
        let demands = machine.demands(incoming);

        // The free room of each resource that is nearly full, unless a loan can change that.
        let free = RESOURCES.map(|resource| {
            let Demand { floor, limit, .. } = demands[resource];
            if resource == CACHE || !is_nearly_full(floor, limit) {
                return None;
            }
            let whole = self.tenants.fill(machine, step, resource)?.whole;
            let is_crowded = is_nearly_full(whole.used + incoming[resource], whole.capacity);
            is_crowded.then_some(limit.saturating_sub(floor))
        });

        let chosen = of_tenant.or_else(|| dropping.choose(machine, step.now, free));
        let Some((name, droppable)) = chosen else { return dropping.may_find_more() };

        let before = (queue_use(machine), droppable);
        if dropping.before_drop.replace(before) == Some(before) {
            dropping.before_drop = None;
            dropping.stalled_until = step.now + STALLED_PAUSE;
            return false;
        }

        let name = name.to_vec();
        dropping.proposed = cx.propose_own(step, kind::GIVE_WAY, &name);
        self.attend_after =
            dropping.proposed.map_or(self.attend_after, |it| it.min(self.attend_after));
        true
    }
}

impl Dropping {
    /// Continues the count if a resource has little `free` room. Once it is complete, returns the
    /// partition that must give way, and the bytes that can be dropped.
    fn choose<'a>(
        &mut self,
        machine: &'a Machine,
        now: Time,
        free: PerResource<Option<u64>>,
    ) -> Option<(&'a [u8], u64)> {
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
        Some((machine.most_droppable(&count, resource, None)?, count.droppable[resource]))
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
