//! Commands that read and then write: scripts, `WATCH`, and those such as `GETSET`.
//!
//! Jobs wait in a queue for the hash tag of their first key. The queue's task takes many at once, fetches their keys, runs them
//! in order on an overlay, and commits their changes with checks of every key that they used. After a conflict it starts again.

use super::login::Permit;
use super::store::{REROUTE_PAUSE, Store, is_moved, size_of_ops, stored};
use super::{failure, scripts};
use crate::http::{sleep, spawn};
use async_channel::{Receiver, Sender};
use bytes::Bytes;
use client::Error;
use client::gateway::Delegate;
use lua::{Sandbox, Script};
use resp::{Overlay, Part, Reply, errors};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::cache::ops::{Failure, Keyed, Op};
use wire::limits::APPLY_OPS_MAX;

/// The number of keys of one commit, which has a check and a write for each.
pub const KEYS_MAX: usize = APPLY_OPS_MAX / 2;
const JOBS_MAX: usize = 256;
/// A job is given up after this many attempts, or at its first conflict after this time.
const ATTEMPTS_MAX: u32 = 1_000;
const RETRIES_FOR: Duration = Duration::from_secs(5);
/// The time after which an attempt runs no further job. The overlay's TTLs stand still meanwhile.
const RUNS_FOR: Duration = Duration::from_millis(50);
/// The time after which a job runs no further part, and fails.
const JOB_TIME_MAX: Duration = Duration::from_secs(1);
/// A busy queue pauses after this many commits, so that the queues of other nodes and threads can commit to its keys.
const COMMITS_IN_A_ROW: u32 = 8;

/// The replies of a job's parts, `None` if a watched key has changed, or the error of the whole job.
pub type Done = Result<Option<Vec<Reply>>, Reply>;

/// A key as `WATCH` found it.
pub struct Watched {
    pub key: Bytes,
    pub version: u64,
    /// The position of the key's shard at the time of `WATCH`.
    pub mark: u64,
}

/// Parts that run atomically.
pub struct Job {
    pub parts: Vec<Part>,
    /// The script of each [`Part::Script`] in order, or `None` for an unknown digest.
    pub scripts: Vec<Option<Script>>,
    /// The size of its replies at which it fails, in bytes.
    pub reply_bytes_max: usize,
    pub watched: Vec<Watched>,
    pub permit: Permit,
}

/// The waiting jobs of each hash tag. A queue exists while its task runs.
#[derive(Default)]
pub struct Queues(RefCell<HashMap<Vec<u8>, VecDeque<Waiting>>>);

struct Waiting {
    job: Arc<Job>,
    done: Sender<Done>,
    since: Instant,
    attempts: u32,
    /// Whether it must run without others, because they were over a limit together.
    is_alone: bool,
}

/// The reason why an attempt had no effect.
enum Setback {
    Conflict,
    /// The jobs may succeed one by one. A single job fails with this reply.
    OverLimit(Reply),
    Request(Error),
}

impl Job {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.iter().flat_map(Part::keys).chain(self.watched.iter().map(|it| &it.key))
    }

    /// Runs the parts. A job that exceeds a limit leaves the overlay as it was.
    fn run(&self, overlay: &mut Overlay, mut sandbox: Option<&mut Sandbox>) -> Done {
        if !self.watched.iter().all(|it| overlay.is_unchanged(&it.key, it.version)) {
            return Ok(None);
        }
        let (mut changed, began, mut loaded) =
            (overlay.clone(), Instant::now(), self.scripts.iter());
        let (mut replies, mut bytes) = (Vec::with_capacity(self.parts.len()), 0);
        for part in &self.parts {
            if began.elapsed() >= JOB_TIME_MAX {
                return Err(errors::TRANSACTION_TOO_SLOW);
            }
            let reply = match part {
                Part::Script(eval) => {
                    let sandbox = sandbox.as_deref_mut().expect("a script runs on a Lua thread");
                    match loaded.next().expect("each script was looked up") {
                        Some(it) => scripts::run(sandbox, it, eval, &mut changed, &self.permit),
                        None => errors::NOSCRIPT,
                    }
                }
                _ => part.run(&mut changed),
            };
            bytes += reply.size();
            if bytes > self.reply_bytes_max {
                return Err(errors::REPLY_TOO_LARGE);
            }
            replies.push(reply);
        }
        *overlay = changed;
        Ok(Some(replies))
    }
}

/// Starts a job, and returns the channel of its result.
pub fn submit(store: &Rc<Store>, job: Job) -> Receiver<Done> {
    let (done, result) = async_channel::bounded(1);
    let tag = job.keys().next().map(|key| wire::name::tag(key).to_vec());
    let waiting =
        Waiting { job: Arc::new(job), done, since: Instant::now(), attempts: 0, is_alone: false };
    let store = Rc::clone(store);
    let Some(tag) = tag else {
        spawn(async move { drop(advance(&store, vec![waiting]).await) });
        return result;
    };
    let mut queues = store.queues.0.borrow_mut();
    match queues.get_mut(&tag) {
        Some(queue) => queue.push_back(waiting),
        None => {
            queues.insert(tag.clone(), [waiting].into());
            spawn(drain(Rc::clone(&store), tag));
        }
    }
    result
}

/// Waits for the result of [`submit`].
pub async fn result(submitted: Receiver<Done>) -> Done {
    submitted.recv().await.expect("every job is answered")
}

async fn drain(store: Rc<Store>, tag: Vec<u8>) {
    let mut commits = 0;
    while let Some(jobs) = store.queues.take(&tag) {
        let began = Instant::now();
        let rest = advance(&store, jobs).await;
        commits = if rest.is_empty() { commits + 1 } else { 0 };
        store.queues.put_back(&tag, rest);
        if commits == COMMITS_IN_A_ROW {
            commits = 0;
            sleep((2 * began.elapsed()).min(RUNS_FOR)).await;
        }
    }
}

impl Queues {
    /// Takes the next jobs that fit into one commit, or removes the queue if it is empty.
    fn take(&self, tag: &[u8]) -> Option<Vec<Waiting>> {
        let mut queues = self.0.borrow_mut();
        let queue = queues.get_mut(tag).expect("only its task removes a queue");
        let Some(first) = queue.front() else { return queues.remove(tag).and(None) };
        let mut keys: BTreeSet<_> = first.job.keys().collect();
        let others = queue.iter().take(JOBS_MAX).skip(1).take_while(|next| {
            keys.extend(next.job.keys());
            !first.is_alone && !next.is_alone && keys.len() <= KEYS_MAX
        });
        let count = 1 + others.count();
        Some(queue.drain(..count).collect())
    }

    fn put_back(&self, tag: &[u8], jobs: Vec<Waiting>) {
        let mut queues = self.0.borrow_mut();
        let queue = queues.get_mut(tag).expect("only its task removes a queue");
        jobs.into_iter().rev().for_each(|job| queue.push_front(job));
    }
}

/// Makes one attempt, answers the jobs that have ended, and returns the others.
async fn advance(store: &Store, mut jobs: Vec<Waiting>) -> Vec<Waiting> {
    let delegate = match store.delegate().await {
        Ok(delegate) => delegate,
        Err(error) => return fail(jobs, &error, |_| true),
    };
    let layout = delegate.layout();
    jobs = fail(jobs, &errors::CROSSSLOT, |it| {
        let mut shards = it.job.keys().map(|key| layout.shard(key));
        shards.next().is_some_and(|first| shards.any(|shard| shard != first))
    });
    jobs.iter_mut().for_each(|it| it.attempts += 1);
    let is_spent = |it: &Waiting| it.attempts >= ATTEMPTS_MAX || it.since.elapsed() >= RETRIES_FOR;
    match attempt(store, delegate, &jobs).await {
        Ok(results) => {
            for (job, done) in jobs.drain(..results.len()).zip(results) {
                let _connection_closed = job.done.try_send(done);
            }
            jobs
        }
        Err(Setback::Conflict) => fail(jobs, &errors::CONTENDED, is_spent),
        Err(Setback::OverLimit(error)) if jobs.len() == 1 => fail(jobs, &error, |_| true),
        Err(Setback::OverLimit(_)) => {
            jobs.into_iter().map(|job| Waiting { is_alone: true, ..job }).collect()
        }
        Err(Setback::Request(error)) if is_moved(&error) => {
            sleep(REROUTE_PAUSE).await;
            fail(jobs, &failure::of(error), is_spent)
        }
        Err(Setback::Request(error)) => fail(jobs, &failure::of(error), |_| true),
    }
}

/// Answers the jobs that `fails` selects with an error, and returns the others.
fn fail(mut jobs: Vec<Waiting>, error: &Reply, fails: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
    for job in jobs.extract_if(.., |job| fails(job)) {
        let _connection_closed = job.done.try_send(Err(error.clone()));
    }
    jobs
}

/// Runs and commits the first jobs, and returns their results.
async fn attempt(
    store: &Store,
    delegate: &Delegate,
    waiting: &[Waiting],
) -> Result<Vec<Done>, Setback> {
    let keys: BTreeSet<_> = waiting.iter().flat_map(|it| it.job.keys()).collect();
    let (mark, mut overlay) = fetch(store, delegate, &keys).await?;
    let mut jobs = Vec::new();
    for Waiting { job, .. } in waiting {
        let may_run = !has_lost_absence(delegate, job, mark).await.map_err(Setback::Request)?;
        jobs.push(may_run.then(|| Arc::clone(job)));
    }
    let first_script = waiting.iter().find(|it| !it.job.scripts.is_empty());
    let run = move |mut sandbox: Option<&mut Sandbox>| {
        let (began, mut results) = (Instant::now(), Vec::new());
        for job in jobs {
            results.push(job.map_or(Ok(None), |it| it.run(&mut overlay, sandbox.as_deref_mut())));
            if began.elapsed() >= RUNS_FOR {
                break;
            }
        }
        (results, overlay)
    };
    let (results, overlay) = match first_script.map(|it| it.job.permit.owner()) {
        Some(owner) => {
            let ran = store.scripts.workers.run(owner, |lua| run(Some(lua)));
            ran.await.map_err(Setback::OverLimit)?
        }
        None => run(None),
    };
    commit(store, delegate, &overlay.commit(mark)).await.map(|()| results)
}

async fn fetch(
    store: &Store,
    delegate: &Delegate,
    keys: &BTreeSet<&Bytes>,
) -> Result<(u64, Overlay), Setback> {
    if keys.is_empty() {
        return Ok((0, Overlay::default()));
    }
    for is_first in [false, true].into_iter().filter(|_| keys.len() <= KEYS_MAX) {
        let ticket = store.fetch(delegate, keys.iter().copied(), is_first);
        let snapshot = ticket.result().await.as_ref().map_err(|it| Setback::Request(it.clone()))?;
        if let Some(entries) = snapshot.entries.get(ticket.offset..ticket.offset + keys.len()) {
            let keys = keys.iter().copied().cloned();
            return Ok((snapshot.mark, keys.zip(entries.iter().map(stored)).collect()));
        }
    }
    Err(Setback::OverLimit(errors::GROUP_TOO_LARGE))
}

/// Whether a key that was absent at `WATCH` has been written since. Its version does not show that if it was deleted again.
async fn has_lost_absence(delegate: &Delegate, job: &Job, mark: u64) -> Result<bool, Error> {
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
) -> Result<(), Setback> {
    if ops.is_empty() {
        return Ok(());
    }
    let keyed = ops.iter().enumerate().map(|(at, (key, op))| Keyed { joins: at > 0, key, op: *op });
    if !size_of_ops(keyed.clone()).fits() {
        return Err(Setback::OverLimit(errors::GROUP_TOO_LARGE));
    }
    let ticket = store.apply(delegate, keyed);
    let outcomes = ticket.result().await.as_ref().map_err(|it| Setback::Request(it.clone()))?;
    match outcomes[ticket.offset] {
        Ok(_) => Ok(()),
        Err(Failure::Conflict) => Err(Setback::Conflict),
        Err(other) => Err(Setback::OverLimit(errors::of_failure(other))),
    }
}
