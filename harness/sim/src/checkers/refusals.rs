//! Checks that a refusal for lack of room is true: the limit that it names is reached in the whole
//! cluster, so that nothing could have been borrowed, and no subscription could have dropped
//! messages instead.
//!
//! The check applies once the faults have ended, and every shard has a leader again.

use crate::model::Model;
use engine::budget::accounts::{Account, Limits};
use engine::budget::node::Shortage;
use engine::budget::{CACHE, PerResource, QUEUE_DISK, QUEUE_MEMORY};
use engine::machine::{Machine, QueueCount};
use wire::Code;
use wire::cluster::Measure;

/// The bytes by which a leader's estimate of one write in progress may exceed what is stored.
const IN_PROGRESS_BYTES: u64 = 16 << 10;
/// The most workers that write to one namespace's total.
const WRITERS_PER_TOTAL: u64 = 2;

/// A write that was refused.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Refusal {
    /// The error. `Busy` stands for a tenant's share of the queues.
    pub code: Code,
    pub namespace: &'static str,
    /// True if the writer is limited to a share.
    pub is_tenant: bool,
    /// The number of workers that write in this stage.
    pub writers: u64,
}

/// The committed state of the cluster, and its limits.
pub(crate) struct Cluster<'a> {
    pub shards: &'a [Model],
    /// The budget of each resource.
    pub budgets: PerResource<u64>,
    pub totals: &'a Limits,
}

impl Cluster<'_> {
    /// Checks one refusal.
    pub fn check(&self, refusal: Refusal) -> Result<(), String> {
        if self.machines().any(|it| it.shortage().has(Shortage::DATA)) {
            return Ok(());
        }

        let account = |measure| Account::new(refusal.namespace.as_bytes(), measure);
        let is_true = match refusal.code {
            Code::NamespaceFull => self.is_at_total(&account(Measure::QueueBytes)),
            Code::StateFull => {
                self.is_at_total(&account(Measure::CacheBytes)) || self.is_full(CACHE, refusal)
            }
            Code::QueueMemory => self.is_full(QUEUE_MEMORY, refusal),
            Code::QueueDisk => self.is_full(QUEUE_DISK, refusal),
            _ => self.is_full(QUEUE_MEMORY, refusal) || self.is_full(QUEUE_DISK, refusal),
        };

        let demands = Vec::from_iter(self.machines().map(|it| it.demands([0; 3])));
        let measures = [Measure::CacheBytes, Measure::QueueBytes];
        let accounts = measures.map(|measure| {
            let balance = |it: &Machine| it.balance(refusal.namespace.as_bytes(), measure);
            (self.totals.get(&account(measure)), Vec::from_iter(self.machines().map(balance)))
        });
        hold!(
            is_true,
            "{refusal:?} is untrue: the shards have {demands:?}. The namespace's totals and \
             balances are {accounts:?}"
        );
        Ok(())
    }

    /// The use of an account in all shards.
    pub fn use_of(&self, account: &Account) -> u64 {
        let balances =
            self.machines().filter_map(|it| it.balance(&account.namespace, account.measure));
        balances.map(|it| it.used).sum()
    }

    fn machines(&self) -> impl Iterator<Item = &Machine> {
        self.shards.iter().map(Model::shadow)
    }

    fn is_at_total(&self, account: &Account) -> bool {
        let most = self.use_of(account) + WRITERS_PER_TOTAL * IN_PROGRESS_BYTES;
        self.totals.get(account).is_some_and(|total| most >= *total)
    }

    /// True if so much of a resource is used that the writer may be refused. One name stops at 8/9
    /// or 7/8, and a tenant at 3/4.
    fn is_full(&self, resource: usize, refusal: Refusal) -> bool {
        let limits = self.machines().map(|it| it.demands([0; 3])[resource].limit);
        let capacity = limits.fold(0, u64::saturating_add).min(self.budgets[resource]);
        let used: u64 = self.machines().map(|it| it.pinned()[resource]).sum();
        let droppable: u64 = self.machines().map(|it| droppable(it, resource)).sum();

        let least = if refusal.is_tenant { capacity / 4 * 3 } else { capacity / 6 * 5 };
        used + refusal.writers * IN_PROGRESS_BYTES >= least && droppable <= capacity / 4
    }
}

fn droppable(machine: &Machine, resource: usize) -> u64 {
    let mut count = QueueCount::default();
    while !count.is_complete {
        count = machine.count_queues(count, None);
    }
    count.droppable[resource]
}
