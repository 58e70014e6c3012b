//! The policies of the cache's namespaces. A key's namespace is what stands before its first `/`.

use crate::cache::invalid;
use crate::call::{Given, Op};
use crate::error::Error;
use crate::handle::Handle;
use crate::several::Several;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LEASE_MS_MAX, LINE_TTL_MS_MAX};
use wire::message::{CacheNamespaces, CacheNeverEvicting};
pub use wire::message::{Eviction, OnFull, Sharing};
pub use wire::namespaces::Policy;
use wire::namespaces::{Row, read_rows};
use wire::{Call, Code};

/// Sets and lists policies. Made by [`Cache::namespaces`](crate::Cache::namespaces). Needs feature level 11.
///
/// ```no_run
/// use client::namespaces::{Policy, Sharing};
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let policy = Policy { sharing: Sharing::WriteBack, ttl_ms: 60_000, ..Policy::DEFAULT };
/// client.cache().namespaces().set("visits", policy).wait()?;
/// # Ok(())
/// # }
/// ```
pub struct Namespaces {
    handle: Arc<Handle>,
}

/// A namespace that has a policy, summed over the shards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Namespace {
    /// Its name.
    pub name: Vec<u8>,
    /// Its policy in the first shard that has one.
    pub policy: Policy,
    /// How many shards have another one, or none: it was not set to the end. Set it again.
    pub shards_apart: u32,
    /// What its lines take of its own budgets, in bytes.
    pub bytes: u64,
    /// Reads that found their line, as far as today's leaders answered them.
    pub hits: u64,
    /// Those that did not.
    pub misses: u64,
}

impl Namespaces {
    pub(crate) fn new(handle: Arc<Handle>) -> Namespaces {
        Namespaces { handle }
    }

    /// Sets a namespace's policy, in one shard after the other. [`Policy::DEFAULT`] takes it away. Its TTL is a default for later
    /// writes. From feature level 14 on its budget also covers the keys that exist, and its [`OnFull`] stays as it is.
    /// After a failure some shards may have it and others not: set it again.
    ///
    /// Fails with the code `BudgetUnfit` when the shards can't give its budget, and with `StateFull` beside 128 other namespaces.
    pub fn set(&self, namespace: impl AsRef<[u8]>, policy: Policy) -> Several<()> {
        self.configure(namespace.as_ref(), policy, None)
    }

    /// As [`Namespaces::set`], and also sets what the namespace does when its budget is used up. Needs feature level 14.
    ///
    /// With [`OnFull::Refuse`] none of its keys is ever evicted, and a write that would grow it past its budget fails with the code
    /// `StateFull`. That needs a budget.
    ///
    /// ```no_run
    /// use client::namespaces::{OnFull, Policy};
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let policy = Policy { bytes_max: 4 << 20, ..Policy::DEFAULT };
    /// client.cache().namespaces().set_with("counters", policy, OnFull::Refuse).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_with(
        &self,
        namespace: impl AsRef<[u8]>,
        policy: Policy,
        on_full: OnFull,
    ) -> Several<()> {
        self.configure(namespace.as_ref(), policy, Some(on_full))
    }

    fn configure(&self, name: &[u8], policy: Policy, on_full: Option<OnFull>) -> Several<()> {
        let (handle, name) = (Arc::clone(&self.handle), name.to_vec());
        Several::new(async move {
            if name.contains(&b'/') {
                let what = "a namespace is what stands before a key's first /: leave that out";
                return Err(invalid("configure namespace", &name, what.into()));
            }
            if policy.ttl_ms > LINE_TTL_MS_MAX || policy.jitter_ms > LEASE_MS_MAX {
                let what = "a line lives 30 days at most, and its jitter is 12 hours at most";
                return Err(invalid("configure namespace", &name, what.into()));
            }
            for shard in 0..handle.shards() {
                let op = match on_full {
                    Some(on_full) => Op::new(policy.request_with(on_full, Call::NONE, &name)),
                    None => Op::new(policy.request(Call::NONE, &name)),
                };
                handle
                    .call_shard(op, shard, Duration::ZERO, |_, outcome| outcome.map(drop))
                    .await?;
            }
            Ok(())
        })
    }

    /// All that have a policy, by name.
    pub fn list(&self) -> Several<Vec<Namespace>> {
        let op = Op::new(CacheNamespaces { reserved: 0 });
        Several::new(list(Arc::clone(&self.handle), op))
    }

    /// The same, each with what it does when it is full. [`OnFull::Refuse`] is reported if any shard has it, and the other shards count as
    /// apart.
    pub fn list_with_on_full(&self) -> Several<Vec<(Namespace, OnFull)>> {
        let handle = Arc::clone(&self.handle);
        Several::new(async move {
            let all = list(Arc::clone(&handle), Op::new(CacheNamespaces { reserved: 0 })).await?;
            let never = match list(handle, Op::new(CacheNeverEvicting { reserved: 0 })).await {
                // A node that does not know the request keeps the cluster below the level.
                Err(Error::Refused { code: Code::UnknownKind, .. }) => Vec::new(),
                never => never?,
            };
            let with_on_full =
                |it: Namespace| match never.iter().find(|never| never.name == it.name) {
                    Some(never) => {
                        let shards_apart = it.shards_apart.max(never.shards_apart);
                        (Namespace { shards_apart, ..it }, OnFull::Refuse)
                    }
                    None => (it, OnFull::Evict),
                };
            Ok(all.into_iter().map(with_on_full).collect())
        })
    }
}

/// Asks each shard for namespaces, and sums them.
async fn list(handle: Arc<Handle>, op: Op) -> Result<Vec<Namespace>, Error> {
    let (mut all, shards) = (BTreeMap::new(), handle.shards());
    for shard in 0..shards {
        let given = handle.call_shard(op.clone(), shard, Duration::ZERO, |_, it| Ok(it?.given));
        let Given::Rows { rows, .. } = given.await? else {
            unreachable!("a list is answered with rows")
        };
        for row in read_rows(&rows).expect("the core has read them") {
            all.entry(row.name.to_vec()).or_insert_with(|| Namespace::of(&row, shards)).add(&row);
        }
    }
    Ok(all.into_values().collect())
}

impl Namespace {
    fn of(row: &Row<'_>, shards_apart: u32) -> Namespace {
        let (name, policy) = (row.name.to_vec(), row.policy);
        Namespace { name, policy, shards_apart, bytes: 0, hits: 0, misses: 0 }
    }

    fn add(&mut self, row: &Row<'_>) {
        self.shards_apart -= u32::from(row.policy == self.policy);
        self.bytes += row.bytes;
        self.hits += row.hits;
        self.misses += row.misses;
    }
}
