//! A server that converts the databases. A run has several, which act at once, on outdated views, and crash in their steps.

use super::Shared;
use super::tasks::Runner;
use crate::world::stepped::{Cluster, NODES};
use engine::ids::GroupId;
use engine::machine::new_entry_cost;
use engine::time::{Duration, Time};
use resp::Fault;
use resp::convert::Conversion;
use wire::cache::redis::Phase;
use wire::cluster::Change;
use wire::message::ClusterConfigure;

pub(super) struct Converter {
    runner: Runner<Result<Vec<Change>, Fault>>,
    next_at: Time,
    /// The result of its last step.
    pub last: Option<Result<Vec<Change>, Fault>>,
}

/// Asks the meta shard for changes, without waiting for its reply.
pub(super) fn configure(cluster: &mut Cluster, changes: &[Change]) {
    cluster.send(
        GroupId::META,
        0,
        &ClusterConfigure { changes: &Change::encode_all(changes) }.into(),
    );
}

impl Converter {
    pub fn new(shared: &mut Shared) -> Converter {
        Converter { runner: Runner::new(&mut shared.rng), next_at: Time::ZERO, last: None }
    }

    pub fn step(&mut self, cluster: &mut Cluster, shared: &mut Shared) {
        if cluster.is_lossy
            && shared.rng.u32(..150) == 0
            && self.runner.kill()
            && shared.epoch.phase() == Phase::Moving
        {
            shared.cells.add("conversion", "resumed");
        }
        let meta = cluster.nodes[shared.rng.usize(..NODES)].running().next().map(|it| it.nodes());
        if let Some(meta) = meta.filter(|it| {
            !it.resp_layout().is_settled() && self.runner.is_idle() && self.next_at <= cluster.now
        }) {
            let (client, layout, state, policy) = (
                self.runner.client.clone(),
                meta.layout(),
                meta.resp_layout().clone(),
                meta.policy().clone(),
            );
            self.runner.start(async move {
                Conversion {
                    shards: &client,
                    layout,
                    epoch: state.epoch,
                    wanted: state.wanted,
                    policy: &policy,
                    entry_cost: new_entry_cost,
                }
                .step()
                .await
            });
        }
        if let Some(result) = self.runner.step(cluster) {
            self.next_at = cluster.now + Duration::from_millis(shared.rng.u64(..100));
            self.last.insert(result).iter().for_each(|changes| configure(cluster, changes));
        }
    }
}
