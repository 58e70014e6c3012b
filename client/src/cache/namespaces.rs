//! Policies of cache namespaces. A key's namespace is the part before its first `/`.

use super::invalid;
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
pub use wire::cache::namespaces::{EvictionPolicy, Policy};
use wire::limits::{CACHE_TTL_MS_MAX, LEASE_MS_MAX};
use wire::message::{CacheAutoEvicting, CacheNamespaces, CacheNeverEvicting};
pub use wire::message::{Eviction, NearCacheMode, OnFull};
// An alias for the name that earlier releases exported.
#[doc(hidden)]
pub use NearCacheMode as Sharing;
use wire::cache::namespaces::{Row, read_rows};
use wire::cache::redis;
use wire::{Call, Code};

/// A handle for setting and listing namespace policies. Created by
/// [`Cache::namespaces`](crate::Cache::namespaces). Needs feature level 11.
///
/// ```no_run
/// use client::namespaces::{NearCacheMode, Policy};
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let policy = Policy { sharing: NearCacheMode::WriteBack, ttl_ms: 60_000, ..Policy::DEFAULT };
/// client.cache().namespaces().set("visits", policy).wait()?;
/// # Ok(())
/// # }
/// ```
pub struct Namespaces {
    handle: Arc<Handle>,
}

/// A namespace's policy and its statistics, summed over all shards.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Namespace {
    /// The namespace's name.
    pub name: Vec<u8>,
    /// The namespace's policy, as reported by the first shard that has a policy for it.
    pub policy: Policy,
    /// The number of shards with a different policy or none. If it is not 0, an update is
    /// incomplete; set the policy again. [`Namespaces::list_with_on_full`] does not count the
    /// shards that will give a Redis database the same policy at its first write.
    pub shards_apart: u32,
    /// The number of bytes that the namespace's entries use of its own memory budget, summed over
    /// all shards.
    pub bytes: u64,
    /// The number of cache hits, as counted by the current shard leaders.
    pub hits: u64,
    /// The number of cache misses, as counted by the current shard leaders.
    pub misses: u64,
}

impl Namespaces {
    pub(crate) fn new(handle: Arc<Handle>) -> Namespaces {
        Namespaces { handle }
    }

    /// Sets a namespace's policy. Passing [`Policy::DEFAULT`] removes the policy. The policy's TTL
    /// is a default for later writes. From feature level 14 on, existing keys also count towards
    /// the policy's memory budget (`bytes_max`). This call does not change the namespace's
    /// [`OnFull`] setting, and ends [`EvictionPolicy::Auto`] only if `policy` asks for LRU. To let
    /// a Redis database evict, use [`Namespaces::set_with_eviction`].
    ///
    /// Fails with the code `BudgetUnfit` if the shards cannot provide the budget, and with
    /// `StateFull` if 128 other namespaces have a policy. Shards are updated one at a time. If one
    /// refuses a policy with a budget, the earlier ones get their old policy back, for which a new
    /// budget needs feature level 24. Repeat the call after any other failure.
    pub fn set(&self, namespace: impl AsRef<[u8]>, policy: Policy) -> Operation<()> {
        let name = namespace.as_ref();
        self.configure(name, policy, move |name| Op::new(policy.request(Call::NONE, name)))
    }

    /// Like [`Namespaces::set`], but also sets the behaviour when the budget is full. Needs feature
    /// level 14.
    ///
    /// With [`OnFull::Refuse`], the namespace's keys are never evicted, and a write that would
    /// exceed the budget fails with the code `StateFull`. From feature level 20 on, the budget may
    /// be 0: the namespace can then take most of the cache.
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
    ) -> Operation<()> {
        let request = move |name: &[u8]| Op::new(policy.request_with(on_full, Call::NONE, name));
        self.configure(namespace.as_ref(), policy, request)
    }

    /// Like [`Namespaces::set_with`], but `eviction` replaces both `policy.eviction` and the
    /// behaviour when the budget is full. [`EvictionPolicy::Auto`] needs a budget, and feature
    /// level 24.
    ///
    /// ```no_run
    /// use client::namespaces::{EvictionPolicy, Policy};
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let policy = Policy { bytes_max: 16 << 20, ..Policy::DEFAULT };
    /// client.cache().namespaces().set_with_eviction("pages", policy, EvictionPolicy::Auto).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn set_with_eviction(
        &self,
        namespace: impl AsRef<[u8]>,
        policy: Policy,
        eviction: EvictionPolicy,
    ) -> Operation<()> {
        let policy = Policy { eviction: eviction.algorithm(), ..policy };
        if eviction != EvictionPolicy::Auto {
            return self.set_with(namespace, policy, eviction.on_full());
        }

        let request = move |name: &[u8]| Op::new(policy.request_auto(Call::NONE, name));
        self.configure(namespace.as_ref(), policy, request)
    }

    /// Changes a part of a namespace's policy. `change` gets the present policy, and returns the
    /// new one. Without `eviction`, the namespace keeps its own. Returns what is in force
    /// afterwards. Needs the permission to list the namespace.
    ///
    /// ```no_run
    /// use client::namespaces::Policy;
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let with_budget = |policy| Policy { bytes_max: 16 << 20, ..policy };
    /// client.cache().namespaces().update("pages", None, with_budget).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn update(
        &self,
        namespace: impl AsRef<[u8]>,
        eviction: Option<EvictionPolicy>,
        change: impl FnOnce(Policy) -> Policy + Send + 'static,
    ) -> Operation<(Policy, EvictionPolicy)> {
        let namespaces = Namespaces::new(Arc::clone(&self.handle));
        let name = namespace.as_ref().to_vec();

        Operation::new(async move {
            let listed = namespaces.find(&name).await?;
            let (before, was) = listed.unwrap_or((Policy::DEFAULT, EvictionPolicy::S3Fifo));
            let wanted = eviction.unwrap_or(was);
            let policy = Policy { eviction: wanted.algorithm(), ..change(before) };

            // `set` works at every feature level, but can express only an algorithm. That does not
            // let a Redis database evict.
            let lets_database_evict = eviction.is_some() && redis::is_database(&name);
            if was.is_algorithm() && wanted.is_algorithm() && !lets_database_evict {
                namespaces.set(&name, policy).await?;
            } else {
                namespaces.set_with_eviction(&name, policy, wanted).await?;
            }
            namespaces.get(&name).await
        })
    }

    /// Returns a namespace's policy, or the default if it has none. A Redis database does not evict
    /// by default.
    pub fn get(&self, namespace: impl AsRef<[u8]>) -> Operation<(Policy, EvictionPolicy)> {
        let is_database = redis::is_database(namespace.as_ref());
        let eviction = if is_database { EvictionPolicy::Never } else { EvictionPolicy::S3Fifo };
        let listed = self.find(namespace.as_ref());
        Operation::new(async move { Ok(listed.await?.unwrap_or((Policy::DEFAULT, eviction))) })
    }

    fn find(&self, name: &[u8]) -> Operation<Option<(Policy, EvictionPolicy)>> {
        let name = name.to_vec();
        let all = self.list_with_eviction();
        Operation::new(async move {
            let found = all.await?.into_iter().find(|(it, _)| it.name == name);
            Ok(found.map(|(namespace, eviction)| (namespace.policy, eviction)))
        })
    }

    /// Checks a policy, and sends each shard in turn the request that sets it.
    fn configure(
        &self,
        name: &[u8],
        policy: Policy,
        request: impl Fn(&[u8]) -> Op + Send + 'static,
    ) -> Operation<()> {
        let handle = Arc::clone(&self.handle);
        let name = name.to_vec();

        Operation::new(async move {
            if name.contains(&b'/') {
                let what =
                    "a namespace cannot contain /. Use only the part of the key before its first /";
                return Err(invalid("configure namespace", &name, what.into()));
            }
            if policy.ttl_ms > CACHE_TTL_MS_MAX || policy.jitter_ms > LEASE_MS_MAX {
                let what = "the TTL must be at most 30 days, and the jitter at most 12 hours";
                return Err(invalid("configure namespace", &name, what.into()));
            }

            // Read the shard count again after each reply, because the shard may have split before
            // it answered.
            let mut reversals = Vec::new();
            for shard in (0..).take_while(|shard| *shard < handle.shards()) {
                // A caller who may not list the namespace can still set its policy.
                let may_be_undone = policy.bytes_max > 0 && shard + 1 < handle.shards();
                let reversal = if may_be_undone {
                    reversal_in(&handle, shard, &name).await.ok()
                } else {
                    None
                };

                let result = write(&handle, shard, request(&name)).await;
                if let Err(Error::Refused {
                    code: Code::BudgetUnfit | Code::StateFull | Code::NotAllowed,
                    ..
                }) = result
                {
                    undo(&handle, reversals).await;
                    return result;
                }
                result?;
                reversals.extend(reversal.flatten().map(|op| (shard, op)));
            }
            Ok(())
        })
    }

    /// Lists the namespaces that have a policy, sorted by name.
    pub fn list(&self) -> Operation<Vec<Namespace>> {
        let op = Op::new(CacheNamespaces { reserved: 0 });
        let listed = list(Arc::clone(&self.handle), op);
        Operation::new(async {
            Ok(listed.await?.into_iter().map(Listed::into_namespace).collect())
        })
    }

    /// Like `list`, but includes each namespace's behaviour when its budget is full. If the shards
    /// disagree, the result is [`OnFull::Refuse`], and the shards without that setting count
    /// towards `shards_apart`.
    pub fn list_with_on_full(&self) -> Operation<Vec<(Namespace, OnFull)>> {
        let handle = Arc::clone(&self.handle);
        Operation::new(async move {
            let all = list(Arc::clone(&handle), Op::new(CacheNamespaces { reserved: 0 })).await?;
            let op = Op::new(CacheNeverEvicting { reserved: 0 });
            let never_evicting = list_if_supported(handle, op).await?;

            let with_on_full = |listed: Listed| {
                let name = &listed.namespace.name;
                match never_evicting.iter().find(|it| it.namespace.name == *name) {
                    Some(never) => (listed.into_never_evicting(never), OnFull::Refuse),
                    None => (listed.into_evicting(), OnFull::Evict),
                }
            };
            Ok(all.into_iter().map(with_on_full).collect())
        })
    }

    /// Like [`Namespaces::list_with_on_full`], but includes each namespace's whole eviction policy.
    /// If only some shards have [`EvictionPolicy::Auto`], the others count towards `shards_apart`.
    pub fn list_with_eviction(&self) -> Operation<Vec<(Namespace, EvictionPolicy)>> {
        let handle = Arc::clone(&self.handle);
        let all = self.list_with_on_full();
        Operation::new(async move {
            let all = all.await?;
            let op = Op::new(CacheAutoEvicting { reserved: 0 });
            let automatic = list_if_supported(handle, op).await?;

            let with_eviction = |(mut namespace, on_full): (Namespace, OnFull)| {
                let fixed = EvictionPolicy::fixed(namespace.policy.eviction, on_full);
                let auto = automatic.iter().find(|it| it.namespace.name == namespace.name);
                let Some(auto) = auto.filter(|_| on_full == OnFull::Evict) else {
                    return (namespace, fixed);
                };
                namespace.shards_apart = namespace.shards_apart.max(auto.shards_apart());
                (namespace, EvictionPolicy::Auto)
            };
            Ok(all.into_iter().map(with_eviction).collect())
        })
    }
}

async fn write(handle: &Arc<Handle>, shard: u32, op: Op) -> Result<(), Error> {
    handle.call_shard(op, shard, Duration::ZERO, |_, outcome| outcome.map(drop)).await
}

/// Sends each shard the request that restores its policy. A failure is not reported, because the
/// caller needs the refusal that caused this. The listing then shows that the shards differ.
async fn undo(handle: &Arc<Handle>, reversals: Vec<(u32, Op)>) {
    for (shard, op) in reversals {
        _ = write(handle, shard, op.without_level_retries()).await;
    }
}

/// Returns the request that gives a namespace its present policy in `shard` again, or `None` if
/// that could harm its keys.
async fn reversal_in(handle: &Arc<Handle>, shard: u32, name: &[u8]) -> Result<Option<Op>, Error> {
    let fixed = |policy: Policy, on_full| Op::new(policy.request_with(on_full, Call::NONE, name));
    let listed = find_in(handle, shard, name, Op::new(CacheNamespaces { reserved: 0 })).await?;
    let Some((policy, bytes)) = listed else {
        let on_full = if redis::is_database(name) { OnFull::Refuse } else { OnFull::Evict };
        return Ok(Some(fixed(Policy::DEFAULT, on_full)));
    };

    // A split divides a budget, but lets one hash tag keep the whole. No request can restore that.
    if policy.bytes_max > 0 && bytes > policy.bytes_max + policy.bytes_max / 8 {
        return Ok(None);
    }

    let never = find_in(handle, shard, name, Op::new(CacheNeverEvicting { reserved: 0 })).await?;
    if never.is_some() {
        return Ok(Some(fixed(policy, OnFull::Refuse)));
    }

    let auto = find_in(handle, shard, name, Op::new(CacheAutoEvicting { reserved: 0 })).await?;
    Ok(Some(match auto {
        Some(_) => Op::new(policy.request_auto(Call::NONE, name)),
        None => fixed(policy, OnFull::Evict),
    }))
}

/// Returns a namespace's policy and size in one shard, if the listing `op` has the namespace. A
/// shard that is too old for the listing has none.
async fn find_in(
    handle: &Arc<Handle>,
    shard: u32,
    name: &[u8],
    op: Op,
) -> Result<Option<(Policy, u64)>, Error> {
    let op = op.without_level_retries();
    let reply = match handle.call_shard(op, shard, Duration::ZERO, |_, it| Ok(it?.reply)).await {
        Err(Error::Refused { code: Code::UnknownKind | Code::LevelTooLow, .. }) => return Ok(None),
        reply => reply?,
    };
    let OwnedReply::Rows { rows, .. } = reply else { unreachable!("a list is answered with rows") };

    let rows = read_rows(&rows).expect("the core has read them");
    Ok(rows.iter().find(|row| row.name == name).map(|row| (row.policy, row.bytes)))
}

/// Like [`list`], for the namespaces with one setting. If the cluster is too old for the request,
/// no namespace can have that setting.
async fn list_if_supported(handle: Arc<Handle>, op: Op) -> Result<Vec<Listed>, Error> {
    match list(handle, op.without_level_retries()).await {
        Err(Error::Refused { code: Code::UnknownKind | Code::LevelTooLow, .. }) => Ok(Vec::new()),
        listed => listed,
    }
}

/// Lists the namespaces of every shard, and sums each namespace's statistics.
async fn list(handle: Arc<Handle>, op: Op) -> Result<Vec<Listed>, Error> {
    let mut all = BTreeMap::<_, Listed>::new();
    for shard in (0..).take_while(|shard| *shard < handle.shards()) {
        // Count the shard as lacking every namespace. `Listed::add` undoes that for those it lists.
        for listed in all.values_mut() {
            listed.shards_without += 1;
        }

        let given = handle.call_shard(op.clone(), shard, Duration::ZERO, |_, it| Ok(it?.reply));
        let OwnedReply::Rows { rows, .. } = given.await? else {
            unreachable!("a list is answered with rows")
        };
        for row in read_rows(&rows).expect("the core has read them") {
            all.entry(row.name.to_vec()).or_insert_with(|| Listed::of(&row, shard + 1)).add(&row);
        }
    }
    Ok(all.into_values().collect())
}

/// The sum of a namespace's rows.
struct Listed {
    /// Its `shards_apart` counts only the shards that have another policy.
    namespace: Namespace,
    /// The number of shards that did not list the namespace.
    shards_without: u32,
}

impl Listed {
    fn of(row: &Row<'_>, shards_without: u32) -> Listed {
        let name = row.name.to_vec();
        let policy = row.policy;
        let namespace = Namespace { name, policy, shards_apart: 0, bytes: 0, hits: 0, misses: 0 };
        Listed { namespace, shards_without }
    }

    fn add(&mut self, row: &Row<'_>) {
        self.shards_without -= 1;
        if row.policy != self.namespace.policy {
            self.namespace.shards_apart += 1;
        }
        self.namespace.bytes += row.bytes;
        self.namespace.hits += row.hits;
        self.namespace.misses += row.misses;
    }

    fn shards_apart(&self) -> u32 {
        self.namespace.shards_apart + self.shards_without
    }

    fn into_namespace(self) -> Namespace {
        Namespace { shards_apart: self.shards_apart(), ..self.namespace }
    }

    /// Returns a namespace that evicts in every shard. A shard still lists one whose budget was
    /// removed, with the default policy, which the shards that do not list it have too.
    fn into_evicting(self) -> Namespace {
        let is_default = self.namespace.policy == Policy::DEFAULT;
        if is_default && !redis::is_database(&self.namespace.name) {
            return self.namespace;
        }
        self.into_namespace()
    }

    /// Returns a namespace that never evicts. `never` is the sum of the shards that say so.
    fn into_never_evicting(self, never: &Listed) -> Namespace {
        let mut shards_apart = self.shards_apart().max(never.shards_apart());
        // A shard has no policy for a Redis database before its first write, which then sets this
        // one.
        if redis::is_database(&self.namespace.name) && self.namespace.policy == Policy::DEFAULT {
            shards_apart -= self.shards_without;
        }
        Namespace { shards_apart, ..self.namespace }
    }
}
