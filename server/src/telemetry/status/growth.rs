//! The parts of the status document that describe the number of shards, its growth, and the Redis
//! databases' layout.

use super::{Facts, Gathered};
use engine::machine::meta::RespLayout;
use serde::Serialize;
use std::collections::BTreeMap;
use wire::layout::{EPOCH_STRIDE, Layout};

/// The top-level fields of the status document that concern shard splits.
#[derive(Serialize, Debug)]
pub(super) struct GrowthRow {
    /// The current number of shards.
    shards: u32,
    /// The number of shards at bootstrap or restore.
    birth_shards: u32,
    split: Option<SplitRow>,
    /// The number of CPUs that the process may use.
    host_cpus: Option<usize>,
    /// The connected clients that are too old to adapt to a change in the number of shards.
    old_clients: Vec<OldClientRow>,
    /// The layout of the Redis databases.
    resp_layout: RespLayoutRow,
}

#[derive(Serialize, Debug)]
struct RespLayoutRow {
    /// The layout in which commands are served, or `null` during a conversion.
    serving: Option<&'static str>,
    /// The layout that the operator has asked for.
    wanted: &'static str,
    /// The reason why the last conversion was refused, if it was.
    refusal: Option<String>,
    /// The version of the cluster's settings. It rises with each step of a conversion.
    version: u64,
}

#[derive(Serialize, Debug)]
struct SplitRow {
    /// The shard that is being split.
    shard: u32,
    /// The number of shards once all pending splits are complete.
    target: u32,
    /// True if the operator has paused the split before this shard.
    paused: bool,
}

#[derive(Serialize, Debug)]
struct OldClientRow {
    name: String,
    address: String,
    connections: u32,
}

impl Gathered {
    /// Returns the newest shard layout that the meta state or any engine reports.
    pub fn layout(&self, facts: &Facts) -> Layout {
        let initial = Layout::even(facts.shards);
        let recorded = if self.nodes.has_settings() { self.nodes.layout() } else { initial };
        self.engines.iter().map(|engine| engine.layout).fold(recorded, Layout::max)
    }

    /// The epoch (version number) of the topology that this node reports to clients. It increases
    /// when the membership changes, and when the shard count doubles.
    pub fn topology_epoch(&self, facts: &Facts) -> u64 {
        let doublings = (self.layout(facts).base() / facts.shards).ilog2();
        self.nodes.epoch() + 1 + u64::from(doublings) * EPOCH_STRIDE
    }

    /// Returns the shard count after the splits in progress finish, or the current count if there
    /// are none.
    pub fn target_shards(&self, facts: &Facts) -> u32 {
        self.nodes.target_shards().max(self.layout(facts).count())
    }
}

impl GrowthRow {
    /// Builds the part of `/status` about the cluster's growth: its shards, a split in progress,
    /// the Redis layout, and the connected clients that are too old to follow a split.
    pub(super) fn of(facts: &Facts, gathered: &Gathered) -> GrowthRow {
        // A client may be connected to several engines, so add up its connections.
        let mut clients = BTreeMap::<_, u32>::new();
        for client in gathered.engines.iter().flat_map(|engine| &engine.fixed_clients) {
            *clients.entry((&client.name, &client.address)).or_default() += client.connections;
        }
        let clients = clients.into_iter().map(|((name, address), connections)| OldClientRow {
            name: name.clone(),
            address: address.clone(),
            connections,
        });

        let target = gathered.nodes.target_shards();
        let RespLayout { epoch, wanted, refusal } = gathered.nodes.resp_layout();
        GrowthRow {
            resp_layout: RespLayoutRow {
                serving: epoch.is_serving().then(|| epoch.layout().name()),
                wanted: wanted.name(),
                refusal: (!refusal.is_empty()).then(|| refusal.clone()),
                version: gathered.nodes.settings().version,
            },
            shards: gathered.layout(facts).count(),
            birth_shards: facts.shards,
            split: gathered.nodes.splitting().map(|range| SplitRow {
                shard: range.shard,
                target,
                paused: gathered.nodes.is_split_paused(),
            }),
            host_cpus: std::thread::available_parallelism().ok().map(usize::from),
            old_clients: clients.collect(),
        }
    }
}
