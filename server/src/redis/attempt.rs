//! One attempt at several transactions: a fetch of their keys, their runs, and a commit.

use super::job::{Active, Done, Job};
use super::store::{Store, size_of_ops, stored};
use super::workers::Worker;
use bytes::Bytes;
use client::Error;
use client::gateway::Delegate;
use resp::{Overlay, Reply, errors};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::cache::ops::{Failure, Keyed, Op};
use wire::limits::VALUE_BYTES_MAX;

/// The time after which an attempt starts no further job. The remaining jobs wait for the next
/// attempt. The limit is short because jobs see each key's TTL as it was at the fetch, so a late
/// job could see a key that has since expired.
pub const RUNS_FOR: Duration = Duration::from_millis(50);

/// The reason why an attempt to run a transaction had no effect.
pub enum Setback {
    Conflict,
    /// The attempt exceeded a limit, such as the number of keys in a request. If the attempt had
    /// several jobs, each is retried alone. If it had only one, that job fails with this reply.
    OverLimit(Reply),
    Request(Error),
}

/// The runs of several jobs on one overlay.
struct Runs {
    /// Each job, or `None` if one of its watched keys is known to have changed.
    jobs: Vec<Option<Arc<Active>>>,
    results: Vec<Done>,
    overlay: Overlay,
    /// True if the writes exceed one commit. Their values were then freed.
    is_oversized: bool,
}

/// Fetches the jobs' keys, runs the jobs in order, and commits their changes. Returns the results
/// of those that ran, which are a prefix of `jobs`.
pub async fn run(
    store: &Store,
    delegate: &Delegate,
    mut jobs: &[&Arc<Active>],
) -> Result<Vec<Done>, Setback> {
    let keys = declared(jobs);
    let (mut mark, mut overlay) = fetch(store, delegate, &keys, keys.len()).await?;
    // This ends at the latest when the jobs are overdue, because they then assume nothing.
    let runs = loop {
        let mut runs = Runs { jobs: Vec::new(), results: Vec::new(), overlay, is_oversized: false };
        for active in jobs {
            let is_lost =
                has_lost_absence(delegate, &active.job, mark).await.map_err(Setback::Request)?;
            runs.jobs.push((!is_lost).then(|| Arc::clone(active)));
        }
        let runs = runs.complete(store).await.map_err(Setback::OverLimit)?;
        if runs.overlay.assumptions() == 0 {
            break runs;
        }
        jobs = &jobs[..runs.results.len()];
        let needed = declared(jobs);
        let others = runs.overlay.keys_by_use().filter(|key| !needed.contains(key));
        let keys = Vec::from_iter(needed.iter().copied().chain(others));
        let newer = fetch(store, delegate, &keys, needed.len()).await?;
        match newer.1.confirms(&runs.overlay) {
            Some(true) => break runs,
            Some(false) => {}
            None if jobs.len() > 1 => jobs = &jobs[..jobs.len() / 2],
            None => return Err(Setback::OverLimit(errors::GROUP_TOO_LARGE)),
        }
        (mark, overlay) = newer;
    };
    if runs.is_oversized {
        return Err(Setback::OverLimit(errors::GROUP_TOO_LARGE));
    }
    let is_dry = matches!(jobs, [only] if only.job.is_dry);
    commit(store, delegate, &runs.overlay.commit(mark), is_dry).await.map(|()| runs.results)
}

fn declared<'a>(jobs: &[&'a Arc<Active>]) -> Vec<&'a Bytes> {
    let mut keys = Vec::from_iter(jobs.iter().flat_map(|it| it.job.keys()));
    keys.sort_unstable();
    keys.dedup();
    keys
}

impl Runs {
    /// Runs jobs on this thread, and continues on a Lua thread from the first job that needs one.
    async fn complete(mut self, store: &Store) -> Result<Runs, Reply> {
        let Some(owner) = self.advance(None).map(|job| job.permit.owner()) else { return Ok(self) };
        let rest = move |worker: &mut Worker<'_>| {
            self.advance(Some(worker));
            self
        };
        store.scripts.workers.run(owner, rest).await
    }

    /// Runs further jobs, while there is time and room in the commit. If one needs a `worker`,
    /// stops and returns it.
    fn advance(&mut self, mut worker: Option<&mut Worker<'_>>) -> Option<&Job> {
        let (began, overlay) = (Instant::now(), &mut self.overlay);
        for active in &self.jobs[self.results.len()..] {
            let run = |it: &Arc<Active>| it.run(overlay, worker.as_deref_mut());
            match active.as_ref().map_or(Some(Ok(None)), run) {
                Some(done) => self.results.push(done),
                None => return active.as_ref().map(|it| &*it.job),
            }
            self.is_oversized = overlay.free_if_oversized();
            let is_full = self.is_oversized || overlay.assumptions() >= Overlay::KEYS_MAX / 2;
            if is_full || began.elapsed() >= RUNS_FOR {
                break;
            }
        }
        None
    }
}

/// Atomically reads as many of `keys` as fit into a transaction, and at least the first `needed`.
async fn fetch(
    store: &Store,
    delegate: &Delegate,
    keys: &[&Bytes],
    needed: usize,
) -> Result<(u64, Overlay), Setback> {
    if keys.is_empty() {
        return Ok((0, Overlay::default()));
    }
    let keys = keys.iter().copied().take(Overlay::KEYS_MAX);
    for is_first in [false, true].into_iter().filter(|_| needed <= keys.len()) {
        let ticket = store.fetch(delegate, keys.clone(), is_first);
        let snapshot = ticket.result().await.as_ref().map_err(|it| Setback::Request(it.clone()))?;
        let entries = snapshot.entries.get(ticket.offset..).unwrap_or_default();
        if entries.len() >= if is_first { needed } else { keys.len() } {
            return Ok((
                snapshot.mark,
                keys.clone().cloned().zip(entries.iter().map(stored)).collect(),
            ));
        }
    }
    Err(Setback::OverLimit(errors::GROUP_TOO_LARGE))
}

/// True if a watched key that was absent at `WATCH` may have been written between the `WATCH` and
/// `mark`, the point in the shard's history at which the job's keys were fetched. Comparing
/// versions would miss a key that was created and deleted again, because an absent key always has
/// version 0.
pub async fn has_lost_absence(delegate: &Delegate, job: &Job, mark: u64) -> Result<bool, Error> {
    for watched in job.watched.iter().filter(|it| it.version == 0) {
        if delegate.may_have_changed(&watched.key, watched.mark, mark).await? {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn commit(
    store: &Store,
    delegate: &Delegate,
    ops: &[(&Bytes, Op<&[u8]>)],
    is_dry: bool,
) -> Result<(), Setback> {
    let keyed = ops.iter().enumerate().map(|(at, (key, op))| Keyed { joins: at > 0, key, op: *op });
    if ops.iter().any(|(_, op)| op.value().len() > VALUE_BYTES_MAX) {
        return Err(Setback::OverLimit(errors::ENTRY_TOO_LARGE));
    }
    if !size_of_ops(keyed.clone()).fits() {
        return Err(Setback::OverLimit(errors::GROUP_TOO_LARGE));
    }
    if ops.is_empty() || is_dry {
        return Ok(());
    }
    let ticket = store.apply(delegate, keyed);
    let results = ticket.result().await.as_ref().map_err(|it| Setback::Request(it.clone()))?;
    match results.outcomes[ticket.offset] {
        Ok(_) => Ok(()),
        Err(Failure::Conflict) => Err(Setback::Conflict),
        Err(other) => {
            let error = errors::of_failure(other);
            Err(Setback::OverLimit(errors::explained(error, results.explanation.as_bytes())))
        }
    }
}
