//! Optimistic transactions, for commands that read and then write: scripts, `EXEC` after `WATCH`, `GETSET` and the
//! like.
//!
//! Each transaction is a `Job`, and waits in the queue for the hash tag of its first key. The queue's task repeats
//! these steps:
//!
//! 1. It takes several jobs, and fetches their keys into an overlay, which is a local copy.
//! 2. It runs the jobs in order on the overlay.
//! 3. It commits their changes, on condition that no key that they used has changed. After a conflict, the jobs are
//!    retried.

use super::deadline::{self, RETRY_FOR};
use super::login::Permit;
use super::store::{REROUTE_PAUSE, Store, is_moved, size_of_ops, stored};
use super::workers::Worker;
use super::{failure, scripts};
use crate::http::{sleep, spawn};
use async_channel::{Receiver, Sender};
use bytes::Bytes;
use client::Error;
use client::gateway::Delegate;
use lua::Script;
use resp::{Overlay, Part, Reply, errors};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};
use wire::cache::ops::{Failure, Keyed, Op};
use wire::limits::APPLY_OPS_MAX;

/// The maximum number of keys in one commit. Each key needs two operations: a version check and a write.
pub const KEYS_MAX: usize = APPLY_OPS_MAX / 2;
const JOBS_MAX: usize = 256;
/// The maximum number of attempts that a job makes within [`RETRY_FOR`].
const ATTEMPTS_MAX: u32 = 1_000;
/// The time after which an attempt (one fetch, run and commit of several jobs) starts no further job. The remaining
/// jobs wait for the next attempt. The limit is short because jobs see each key's TTL as it was at the fetch, so a late
/// job could see a key that has since expired.
const RUNS_FOR: Duration = Duration::from_millis(50);
/// A job's time limit. Once it has passed, the job fails instead of running its next part.
const JOB_TIME_MAX: Duration = Duration::from_secs(1);
/// The number of consecutive commits after which a job queue's task pauses. The pause lets other nodes and threads
/// commit on the same keys. Without it, this task could change the keys between every fetch and commit of theirs, and
/// starve them.
const COMMITS_IN_A_ROW: u32 = 8;

/// The result of a job: the replies to its parts, `Ok(None)` if a watched key has changed, or an error reply for the
/// whole job.
pub type Done = Result<Option<Vec<Reply>>, Reply>;

/// A watched key, with its state at the time of `WATCH`.
pub struct Watched {
    pub key: Bytes,
    pub version: u64,
    /// The watermark of the read that `WATCH` made: the point in the shard's history at which it read the key. Every
    /// later change in the shard has a higher watermark.
    pub mark: u64,
}

/// One transaction: command parts that run atomically.
pub struct Job {
    pub parts: Vec<Part>,
    /// The script of each [`Part::Script`] in order, or `None` for an unknown digest.
    pub scripts: Vec<Option<Script>>,
    /// The limit on the total size of the job's replies, in bytes. The job fails if it exceeds this.
    pub reply_bytes_max: usize,
    pub watched: Vec<Watched>,
    pub permit: Permit,
    /// True for a dry run, which checks the job's limits and writes nothing.
    pub is_dry: bool,
}

/// A job in progress, shared by its caller, its queue and a Lua thread.
struct Active {
    job: Job,
    since: Instant,
    /// True from the start of a run until that attempt is known to have had no effect.
    may_commit: AtomicBool,
}

/// The caller's handle on a job.
pub struct Submitted {
    active: Arc<Active>,
    done: Receiver<Done>,
}

/// The queue of waiting jobs for each hash tag. A queue exists only while the task that drains it is running.
#[derive(Default)]
pub struct Queues(RefCell<HashMap<Vec<u8>, VecDeque<Waiting>>>);

struct Waiting {
    active: Arc<Active>,
    done: Sender<Done>,
    attempts: u32,
    /// True if the job must run by itself, because an attempt together with other jobs exceeded a limit.
    is_alone: bool,
}

/// The reason why an attempt to run a transaction had no effect.
enum Setback {
    Conflict,
    /// The attempt exceeded a limit, such as the number of keys in a request. If the attempt had several jobs, each is
    /// retried alone. If it had only one, that job fails with this reply.
    OverLimit(Reply),
    Request(Error),
}

impl Job {
    fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.parts.iter().flat_map(Part::keys).chain(self.watched.iter().map(|it| &it.key))
    }

    /// Runs the job's parts against the overlay. A job that exceeds a limit leaves the overlay unchanged.
    fn run(&self, overlay: &mut Overlay, mut worker: Option<&mut Worker<'_>>) -> Done {
        if !self.watched.iter().all(|it| overlay.is_unchanged(&it.key, it.version)) {
            return Ok(None);
        }
        let (mut changed, mut began, mut loaded) =
            (overlay.clone(), Instant::now(), self.scripts.iter());
        let (mut replies, mut bytes) = (Vec::with_capacity(self.parts.len()), 0);
        for part in &self.parts {
            if began.elapsed() >= JOB_TIME_MAX {
                return Err(errors::TRANSACTION_TOO_SLOW);
            }
            let reply = match part {
                Part::Script(eval) => {
                    let worker = worker.as_deref_mut().expect("a script runs on a Lua thread");
                    match loaded.next().expect("each script was looked up") {
                        Some(it) => {
                            let (reply, lost) = worker
                                .run(|lua| scripts::run(lua, it, eval, &mut changed, &self.permit));
                            began += lost;
                            reply
                        }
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

impl Active {
    fn is_overdue(&self) -> bool {
        self.since.elapsed() >= RETRY_FOR
    }

    /// Runs the job, unless it is overdue.
    fn run(&self, overlay: &mut Overlay, worker: Option<&mut Worker<'_>>) -> Done {
        // Set the flag before reading the clock. A caller that finds it unset after `RETRY_FOR` then knows that the job will
        // never run.
        self.may_commit.store(!self.job.is_dry, SeqCst);
        if self.is_overdue() { Err(errors::OVERDUE) } else { self.job.run(overlay, worker) }
    }
}

impl Submitted {
    /// Waits for the job's result, or for its time limit.
    pub async fn result(self) -> Done {
        match deadline::within(self.active.since, self.done.recv()).await {
            Some(done) => done.expect("every job is answered"),
            None if self.active.may_commit.load(SeqCst) => Err(errors::UNFINISHED),
            None => Err(errors::OVERDUE),
        }
    }
}

/// Starts a job. One that cannot write, because it is a dry run or has no key, runs by itself and joins no queue.
pub fn submit(store: &Rc<Store>, job: Job) -> Submitted {
    let (done, receiver) = async_channel::bounded(1);
    let tag = job.keys().next().filter(|_| !job.is_dry).map(|key| wire::name::tag(key).to_vec());
    let active = Arc::new(Active { job, since: Instant::now(), may_commit: false.into() });
    let result = Submitted { active: Arc::clone(&active), done: receiver };
    let waiting = Waiting { active, done, attempts: 0, is_alone: false };
    let store = Rc::clone(store);
    let Some(tag) = tag else {
        spawn(async move {
            let mut jobs = vec![waiting];
            while !jobs.is_empty() {
                jobs = advance(&store, jobs).await;
            }
        });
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

async fn drain(store: Rc<Store>, tag: Vec<u8>) {
    let mut commits = 0;
    while let Some(jobs) = store.queues.take(&tag) {
        let began = Instant::now();
        let rest = advance(&store, jobs).await;
        rest.iter().for_each(|it| it.active.may_commit.store(false, SeqCst));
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
        let mut keys: BTreeSet<_> = first.active.job.keys().collect();
        let others = queue.iter().take(JOBS_MAX).skip(1).take_while(|next| {
            keys.extend(next.active.job.keys());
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

/// Makes one attempt to run the jobs, replies to those that have finished, and returns those that must be retried.
async fn advance(store: &Store, mut jobs: Vec<Waiting>) -> Vec<Waiting> {
    jobs = fail(jobs, &errors::OVERDUE, |it| it.active.is_overdue());
    if jobs.is_empty() {
        return jobs;
    }
    let delegate = match store.delegate().await {
        Ok(delegate) => delegate,
        Err(error) => return fail(jobs, &error, |_| true),
    };
    let layout = delegate.layout();
    jobs = fail(jobs, &errors::CROSSSLOT, |it| {
        let mut shards = it.active.job.keys().map(|key| layout.shard(key));
        shards.next().is_some_and(|first| shards.any(|shard| shard != first))
    });
    jobs.iter_mut().for_each(|it| it.attempts += 1);
    let is_spent = |it: &Waiting| it.attempts >= ATTEMPTS_MAX || it.active.is_overdue();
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

/// Sends `error` to each job for which `fails` returns true, and returns the remaining jobs.
fn fail(mut jobs: Vec<Waiting>, error: &Reply, fails: impl Fn(&Waiting) -> bool) -> Vec<Waiting> {
    for job in jobs.extract_if(.., |job| fails(job)) {
        let _connection_closed = job.done.try_send(Err(error.clone()));
    }
    jobs
}

/// Fetches the jobs' keys, runs the jobs in order until `RUNS_FOR` has passed, and commits their changes. Returns the
/// results of the jobs that ran, which are a prefix of `waiting`.
async fn attempt(
    store: &Store,
    delegate: &Delegate,
    waiting: &[Waiting],
) -> Result<Vec<Done>, Setback> {
    let keys: BTreeSet<_> = waiting.iter().flat_map(|it| it.active.job.keys()).collect();
    let (mark, mut overlay) = fetch(store, delegate, &keys).await?;
    let mut jobs = Vec::new();
    for Waiting { active, .. } in waiting {
        let may_run =
            !has_lost_absence(delegate, &active.job, mark).await.map_err(Setback::Request)?;
        jobs.push(may_run.then(|| Arc::clone(active)));
    }
    let first_script = waiting.iter().find(|it| !it.active.job.scripts.is_empty());
    let run = move |mut worker: Option<&mut Worker<'_>>| {
        let (began, mut results) = (Instant::now(), Vec::new());
        for job in jobs {
            results.push(job.map_or(Ok(None), |it| it.run(&mut overlay, worker.as_deref_mut())));
            if began.elapsed() >= RUNS_FOR {
                break;
            }
        }
        (results, overlay)
    };
    let (results, overlay) = match first_script.map(|it| it.active.job.permit.owner()) {
        Some(owner) => {
            let ran = store.scripts.workers.run(owner, |it| run(Some(it)));
            ran.await.map_err(Setback::OverLimit)?
        }
        None => run(None),
    };
    let is_dry = matches!(waiting, [only] if only.active.job.is_dry);
    commit(store, delegate, &overlay.commit(mark), is_dry).await.map(|()| results)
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

/// True if a watched key that was absent at `WATCH` may have been written between the `WATCH` and `mark`, the point in
/// the shard's history at which the job's keys were fetched. Comparing versions would miss a key that was created and
/// deleted again, because an absent key always has version 0.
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
    is_dry: bool,
) -> Result<(), Setback> {
    let keyed = ops.iter().enumerate().map(|(at, (key, op))| Keyed { joins: at > 0, key, op: *op });
    if !size_of_ops(keyed.clone()).fits() {
        return Err(Setback::OverLimit(errors::GROUP_TOO_LARGE));
    }
    if ops.is_empty() || is_dry {
        return Ok(());
    }
    let ticket = store.apply(delegate, keyed);
    let outcomes = ticket.result().await.as_ref().map_err(|it| Setback::Request(it.clone()))?;
    match outcomes[ticket.offset] {
        Ok(_) => Ok(()),
        Err(Failure::Conflict) => Err(Setback::Conflict),
        Err(other) => Err(Setback::OverLimit(errors::of_failure(other))),
    }
}
