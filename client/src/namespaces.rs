//! The policies of the cache's namespaces. A key's namespace is what stands before its first `/`.

use crate::cache::invalid;
use crate::call::{Given, Op};
use crate::handle::Handle;
use crate::several::Several;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wire::Call;
use wire::limits::{LEASE_MS_MAX, LINE_TTL_MS_MAX};
use wire::message::CacheNamespaces;
pub use wire::message::{Eviction, Sharing};
pub use wire::namespaces::Policy;
use wire::namespaces::{Row, read_rows};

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

    /// Sets a namespace's policy, in one shard after the other. [`Policy::DEFAULT`] takes it away. It holds for lines as they are
    /// written from then on. After a failure some shards may have it and others not: set it again.
    ///
    /// Fails with the code `BudgetUnfit` when the shards can't give its budget, and with `StateFull` beside 128 other namespaces.
    pub fn set(&self, namespace: impl AsRef<[u8]>, policy: Policy) -> Several<()> {
        let (handle, name) = (Arc::clone(&self.handle), namespace.as_ref().to_vec());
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
                let op = Op::new(policy.request(Call::NONE, &name));
                handle
                    .call_shard(op, shard, Duration::ZERO, |_, outcome| outcome.map(drop))
                    .await?;
            }
            Ok(())
        })
    }

    /// All that have a policy, by name.
    pub fn list(&self) -> Several<Vec<Namespace>> {
        let handle = Arc::clone(&self.handle);
        Several::new(async move {
            let (mut all, shards) = (BTreeMap::new(), handle.shards());
            for shard in 0..shards {
                let op = Op::new(CacheNamespaces { reserved: 0 });
                let given = handle.call_shard(op, shard, Duration::ZERO, |_, it| Ok(it?.given));
                let Given::Rows { rows, .. } = given.await? else {
                    unreachable!("a list is answered with rows")
                };
                for row in read_rows(&rows).expect("the core has read them") {
                    all.entry(row.name.to_vec())
                        .or_insert_with(|| Namespace::of(&row, shards))
                        .add(&row);
                }
            }
            Ok(all.into_values().collect())
        })
    }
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
