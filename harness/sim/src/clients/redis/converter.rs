//! A server that converts the databases. A run has several, which act at once, on outdated views,
//! and crash in their steps.

use super::Shared;
use super::tasks::Runner;
use super::wires::{Network, SERVER_CONNECTIONS};
use engine::machine::meta::Meta;
use engine::machine::new_entry_cost;
use engine::time::{Duration, Time};
use resp::Fault;
use resp::convert::Conversion;
use resp::staged::Support;
use wire::cache::redis::Phase;
use wire::cluster::Change;

pub(super) struct Converter {
    runner: Runner<Result<Vec<Change>, Fault>>,
    next_at: Time,
    /// The result of its last step.
    pub last: Option<Result<Vec<Change>, Fault>>,
}

impl Converter {
    pub fn new(shared: &mut Shared) -> Converter {
        let runner = Runner::new(&mut shared.rng, SERVER_CONNECTIONS);
        Converter { runner, next_at: Time::ZERO, last: None }
    }

    /// Continues a conversion, as one of `metas` describes it. Returns the changes to ask of the
    /// meta shard after a step.
    pub fn step(
        &mut self,
        network: &mut Network,
        shared: &mut Shared,
        metas: &[&Meta],
    ) -> Option<Vec<Change>> {
        if network.is_faulty && shared.rng.u32(..150) == 0 {
            let was_running = self.runner.kill();
            if was_running && shared.epoch.phase() == Phase::Moving {
                shared.cells.add("conversion", "resumed");
            }
        }

        let meta = shared.rng.choice(metas).filter(|meta| !meta.resp_layout().is_settled());
        if let Some(meta) = meta.filter(|_| self.runner.is_idle() && self.next_at <= network.now) {
            self.start(meta, shared.support >= Support::Steps);
        }

        let result = self.runner.step(network)?;
        self.next_at = network.now + Duration::from_millis(shared.rng.u64(..100));
        self.last.insert(result).as_ref().ok().cloned()
    }

    fn start(&mut self, meta: &Meta, has_collections: bool) {
        let client = self.runner.client.clone();
        let layout = meta.layout();
        let state = meta.resp_layout().clone();
        let policy = meta.policy().clone();

        self.runner.start(async move {
            let conversion = Conversion {
                shards: &client,
                layout,
                epoch: state.epoch,
                wanted: state.wanted,
                has_collections,
                policy: &policy,
                entry_cost: new_entry_cost,
            };
            conversion.step().await
        });
    }
}
