//! Runs atomic groups that exceed one request, under a [hold](resp::held).

use super::job::{Active, Done, Job};
use super::store::Store;
use super::workers::Worker;
use super::{attempt, deadline, failure};
use crate::gateway::Problem;
use crate::http::{is_gateway_thread, sleep};
use crate::pool::{Share, Use};
use bytes::Bytes;
use client::gateway::Delegate;
use resp::held::{Group, are_together};
use resp::{Fault, Overlay, Part, Reply, Shards, errors};
use std::cell::RefCell;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::message::CacheRequest;

/// A client, as the procedures of the `resp` crate use it.
pub struct Cluster(pub Delegate);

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

/// True if [`run_parts`] accepts these parts: they are all reads or all overwrites, and one hold
/// covers their keys.
pub fn accepts<'a>(store: &Store, parts: impl Iterator<Item = &'a Part> + Clone) -> bool {
    let mut keys = parts.clone().flat_map(Part::keys);
    store.view.is_current
        && (parts.clone().all(Part::overwrites)
            || parts.into_iter().all(|it| matches!(it, Part::Read(..))))
        && keys.next().is_some_and(|first| keys.all(|key| are_together(first, key)))
}

/// Runs parts atomically, and returns their replies.
pub async fn run_parts(store: &Store, parts: &[&Part]) -> Result<Vec<Reply>, Reply> {
    with_group(store, &parts[0].keys()[0], async |group| match parts[0].writes() {
        true => group.overwrite(parts).await,
        false => group.read(parts).await,
    })
    .await
}

/// Returns a key for a hold that covers all keys that a job can use, if there is such a hold.
pub fn name_for<'a>(store: &Store, job: &'a Job) -> Option<&'a [u8]> {
    let mut names = job.keys().map(|it| &it[..]).chain(job.parts.iter().filter_map(Part::name));
    names.next().filter(|first| {
        store.view.is_current && !job.is_dry && names.all(|it| are_together(first, it))
    })
}

/// Runs a job under a hold on `name`.
pub async fn run_job(store: &Store, job: &Arc<Job>, name: &[u8]) -> Done {
    let (delegate, mut active) = (store.delegate().await?, None);
    let run = async |mut overlay: Overlay, mark| {
        if attempt::has_lost_absence(delegate, job, mark).await.map_err(failure::of)? {
            return Ok((overlay, Ok(None)));
        }
        let active = Arc::clone(active.get_or_insert_with(|| Active::new(Arc::clone(job))));
        // Even a job without scripts runs on a Lua thread, because it may have many commands.
        let run = move |worker: &mut Worker<'_>| (active.run(&mut overlay, Some(worker)), overlay);
        let ran =
            deadline::within(Instant::now(), store.scripts.workers.run(job.permit.owner(), run));
        let (done, overlay) = ran.await.ok_or(errors::OVERDUE)??;
        Ok((overlay, done.expect("it had a worker")))
    };
    with_group(store, name, async |group| group.transact(job.keys(), run).await).await?
}

async fn with_group<T>(
    store: &Store,
    name: &[u8],
    work: impl AsyncFnOnce(Group<'_, Cluster>) -> Result<T, Reply>,
) -> Result<T, Reply> {
    let shards = &Cluster(store.delegate().await?.clone());
    let share = RefCell::new(Share::new(&*store.pool, Use::Redis, store.gateway.principal()));
    let reserve = &|bytes| {
        let fits = share.borrow_mut().resize(bytes);
        if fits { Ok(()) } else { Err(failure::short_of_memory(&share.borrow())) }
    };
    work(Group { shards, epoch: store.view.epoch, name, reserve }).await
}
