//! The administrator and the tenants of the access workload.
//!
//! They check nothing themselves: [`crate::checkers::auth`] sees all their requests and replies at
//! the engines.

mod admin;
mod caller;
mod drawn;
mod greedy;
mod holder;
pub(crate) mod links;
mod prober;

use crate::Features;
use crate::layout::EngineId;
use crate::workload::auth::{GREEDY, GREEN, INTRUDER, Id, Names, RED};
use crate::workload::coverage::Coverage;
use admin::Admin;
use caller::{Caller, Identity};
use engine::ids::GroupId;
use engine::time::{Duration, Time};
use greedy::Greedy;
use holder::Holder;
use links::Links;
use prober::Prober;
use std::collections::BTreeMap;
use wire::auth::Policy;
use wire::layout::Layout;
use wire::queues::Receipt;
use wire::random::Random;

/// The cluster state that the simulated administrator and tenants see when they run.
pub(crate) struct ClusterView {
    pub(crate) now: Time,
    /// The wall clock of the first node.
    pub(crate) unix_ms: u64,
    /// For each Raft group, the engines that consider themselves its leader. This includes deposed
    /// leaders that have not noticed yet.
    pub(crate) leaders: Vec<Vec<EngineId>>,
    /// The committed layout of the shards.
    pub(crate) layout: Layout,
    /// False once the faults have ended. Only the administrator still works then.
    pub(crate) is_faulty: bool,
    /// The engines that are running.
    pub(crate) engines: Vec<EngineId>,
}

/// A session or lease of a well-behaved tenant, whose id the intruder has learned.
#[derive(Clone, Copy)]
struct Leak {
    session: Id,
    /// The sequence number of the session's last call.
    sequence: u64,
    /// The fencing token of the session's last grant.
    fence: u64,
}

/// The state shared by all simulated actors in the access control scenario.
pub(crate) struct Shared {
    pub(crate) links: Links,
    pub(crate) cells: Coverage,
    cluster: ClusterView,
    rng: Random,
    names: Names,
    /// The last policy that the administrator has read. Tenants get their tokens from it.
    policy: Policy,
    /// For each actor, the latest session whose id the intruder has learned.
    leaks: BTreeMap<usize, Leak>,
    /// The receipt of the last message delivered to a simulated `Holder` client, with the tenant
    /// and the slot.
    receipt: Option<(&'static str, u32, Receipt)>,
    /// The last sequence number used. All sessions share this counter, so that a call's number
    /// identifies its sender.
    sequence: u64,
}

impl Shared {
    fn one_in(&mut self, times: u32) -> bool {
        self.rng.u32(..times) == 0
    }

    /// Returns a random time that is between `millis.start` and `millis.end` milliseconds from now.
    fn soon(&mut self, millis: std::ops::Range<u64>) -> Time {
        self.cluster.now + Duration::from_millis(self.rng.u64(millis))
    }

    fn any_slot(&mut self) -> u32 {
        self.rng.u32(..self.names.slots())
    }

    fn shard_of(&self, slot: u32) -> u32 {
        self.names.shard(slot, self.cluster.layout)
    }

    /// One of the engines that believe that they lead a slot's shard.
    fn leader_of(&mut self, slot: u32) -> Option<EngineId> {
        self.leader(GroupId::of_shard(self.shard_of(slot)).0)
    }

    fn leader(&mut self, group: u32) -> Option<EngineId> {
        self.rng.choice(&self.cluster.leaders[group as usize]).copied()
    }
}

/// All actors of a run with authentication: the administrator and the tenants.
pub(crate) struct Tenants {
    pub(crate) shared: Shared,
    admin: Admin,
    holders: [Holder; 4],
    probers: [Prober; 2],
    greedy: Greedy,
}

impl Tenants {
    /// `features` are the other features whose clients are tenants. The administrator creates a
    /// principal for each.
    pub(crate) fn new(
        seed: u64,
        names: Names,
        features: Features,
        cluster: ClusterView,
    ) -> Tenants {
        let shared = Shared {
            links: Links::default(),
            cells: Coverage::default(),
            cluster,
            rng: Random::new(seed ^ 0x7465_6e61_6e74_7300),
            names,
            policy: Policy::default(),
            leaks: BTreeMap::new(),
            receipt: None,
            sequence: 0,
        };
        let mut actors = admin::ACTOR + 1..;
        let mut caller = |tenant, identity| {
            Caller::new(actors.next().expect("the range is endless"), tenant, identity)
        };
        let holders = [
            (RED, Identity::Token),
            (RED, Identity::Token),
            (GREEN, Identity::Certificate),
            (GREEN, Identity::Gateway),
        ];
        Tenants {
            shared,
            admin: Admin::new(features),
            holders: holders.map(|(tenant, identity)| Holder::new(caller(tenant, identity))),
            probers: [RED, INTRUDER].map(|tenant| Prober::new(caller(tenant, Identity::Token))),
            greedy: Greedy::new(caller(GREEDY, Identity::Token)),
        }
    }

    /// True once the administrator has lifted the limits of the other features' clients, so that
    /// they can finish.
    pub(crate) fn are_finished(&self) -> bool {
        admin::are_limits_lifted(&self.shared.policy)
    }

    /// Lets each actor read its answers and send its next requests.
    pub(crate) fn step(&mut self, cluster: ClusterView) {
        let shared = &mut self.shared;
        shared.cluster = cluster;
        self.admin.step(shared);
        if !shared.cluster.is_faulty {
            return;
        }

        self.holders.iter_mut().for_each(|holder| holder.step(shared));
        self.probers.iter_mut().for_each(|prober| prober.step(shared));
        self.greedy.step(shared);
    }
}
