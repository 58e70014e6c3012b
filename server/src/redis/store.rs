//! A gateway thread's access to the cluster, for the commands that no shard runs by itself.

use super::failure;
use super::scripts::Scripts;
use crate::gateway::{Gateway, Problem};
use crate::http::{is_gateway_thread, sleep};
use bytes::Bytes;
use client::Cache;
use client::gateway::Delegate;
use front::View;
use resp::staged::Support;
use resp::{Fault, Reply, Shards, errors};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::cache::ops::{Keyed, Op};
use wire::cache::redis::KeyLayout;
use wire::limits::APPLY_OPS_MAX;
use wire::message::CacheRequest;

/// The time for which a request is retried. A command is answered within 4 s, because redis-py
/// sends it again after 5 s, and it could then apply twice.
pub const RETRY_FOR: Duration = Duration::from_millis(3_500);
/// The time after which a caller stops waiting, even for an attempt that is in progress.
pub const WAIT_FOR: Duration = Duration::from_millis(3_800);
/// The maximum number of times that keys are rerouted after a split has moved some of them.
const REROUTES_MAX: u32 = 50;
/// The pause before keys are rerouted, in which the client learns the new shards.
const REROUTE_PAUSE: Duration = Duration::from_millis(20);

/// One principal's access to the keys of one layout.
pub struct Store {
    pub view: View,
    pub gateway: Rc<Gateway>,
    pub scripts: Arc<Scripts>,
}

/// A client, as the procedures of the `resp` crate use it.
pub struct Cluster(pub Delegate);

/// The result of deleting many keys.
pub struct Deletion {
    /// True if some of the keys are known to have been deleted.
    pub has_effect: bool,
    /// The error for the others. It is a timeout if any of them has timed out.
    pub error: Option<Reply>,
}

impl Store {
    /// The layout of the keys.
    pub fn layout(&self) -> KeyLayout {
        self.view.epoch.layout()
    }

    /// Returns the gateway's client, connecting it on first use.
    pub async fn cluster(&self) -> Result<Cluster, Reply> {
        Ok(Cluster(self.gateway.delegate().await.map_err(failure::of)?.clone()))
    }

    /// Returns the same client's cache.
    pub async fn cache(&self) -> Result<Cache, Reply> {
        Ok(self.gateway.client().await.map_err(failure::of)?.cache())
    }

    /// Reads the value of a stored key.
    pub async fn get(&self, name: &[u8]) -> Result<Option<Bytes>, Reply> {
        let entry = self.cache().await?.get(name).await.map_err(failure::of)?;
        Ok(entry.map(|it| it.value))
    }

    /// Writes a stored key that belongs to no database.
    pub async fn put(&self, name: &[u8], value: &[u8]) -> Result<(), Reply> {
        self.cache().await?.put(name, value).await.map_err(failure::of)?;
        Ok(())
    }

    /// Deletes stored keys, with concurrent requests. A rate quota only slows that.
    pub async fn delete(&self, mut names: Vec<Vec<u8>>) -> Result<Deletion, Reply> {
        let Cluster(delegate) = self.cluster().await?;
        let epoch = (self.view.support >= Support::Holds).then_some(self.view.epoch);
        let mut deletion = Deletion { has_effect: false, error: None };

        let mut reroutes = 0;
        loop {
            let lists = lists_by_shard(&delegate, std::mem::take(&mut names));
            let send =
                |list: &Vec<Vec<u8>>| delegate.apply_explained(epoch, &list[0], &deletions(list));
            let calls = Vec::from_iter(lists.iter().map(send));

            let mut is_rerouted = false;
            for (list, call) in lists.into_iter().zip(calls) {
                let Err(error) = call.await else {
                    deletion.has_effect = true;
                    continue;
                };

                let is_apart = error.code() == Some(Code::BatchApart) && reroutes < REROUTES_MAX;
                is_rerouted |= is_apart;
                let error = failure::of(error);
                if is_apart || errors::is_at_rate_quota(&error) {
                    names.extend(list);
                } else if !deletion.error.as_ref().is_some_and(errors::is_timeout) {
                    deletion.error = Some(error);
                }
            }
            if names.is_empty() {
                return Ok(deletion);
            }

            reroutes += u32::from(is_rerouted);
            sleep(REROUTE_PAUSE).await;
        }
    }
}

/// Divides stored keys into lists that each fit into one request to one shard.
fn lists_by_shard(delegate: &Delegate, names: Vec<Vec<u8>>) -> Vec<Vec<Vec<u8>>> {
    let layout = delegate.layout();
    let mut by_shard = BTreeMap::<u32, Vec<Vec<u8>>>::new();
    for name in names {
        by_shard.entry(layout.shard(&name)).or_default().push(name);
    }
    by_shard.values().flat_map(|names| names.chunks(APPLY_OPS_MAX)).map(<[_]>::to_vec).collect()
}

fn deletions(names: &[Vec<u8>]) -> Vec<u8> {
    let mut ops = Vec::new();
    for key in names {
        Keyed { joins: false, key, op: Op::Delete }.write(&mut ops);
    }
    ops
}

impl Shards for Cluster {
    fn request(
        &self,
        shard: Option<u32>,
        request: CacheRequest<'_>,
    ) -> impl Future<Output = Result<(u64, Bytes), Fault>> + use<> {
        let call = self.0.request(shard, request);
        async move { Ok(call.await.map_err(Problem::from)?) }
    }

    async fn pause(&self, duration: Duration) {
        // The only other caller is the converter, which has a thread to itself.
        if is_gateway_thread() { sleep(duration).await } else { std::thread::sleep(duration) }
    }
}

impl From<Problem> for Fault {
    fn from(problem: Problem) -> Fault {
        Fault { code: problem.code, text: problem.detail().into() }
    }
}
