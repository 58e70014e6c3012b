//! Optimistic transactions, for commands that read and then write: scripts, `EXEC` after `WATCH`,
//! `GETSET` and the like.
//!
//! Each transaction is a `Job`, and waits in the queue for the hash tag of its first Redis key. The
//! queue's task repeats these steps:
//!
//! 1. It takes several jobs, and fetches their keys into an overlay, which is a local copy.
//! 2. It runs the jobs in order on the overlay. If a script has used other keys, it fetches those
//!    too, and may repeat this step.
//! 3. It commits their changes, on condition that no key that they used has changed. After a
//!    conflict, the jobs are retried.
//!
//! A job that exceeds one request, or that keeps meeting conflicts, runs under a hold instead
//! (`large`).

use super::attempt::{self, RUNS_FOR, Setback};
use super::deadline;
use super::job::{Active, Done, Job};
use super::store::{REROUTE_PAUSE, Store, is_moved};
use super::{failure, large};
use crate::http::{sleep, spawn};
use async_channel::{Receiver, Sender};
use resp::{Overlay, Part, Reply, errors};
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;
use std::time::{Duration, Instant};
use wire::cache::redis::{self, KeyLayout};

const JOBS_MAX: usize = 256;
/// The maximum number of attempts that a job makes within [`deadline::RETRY_FOR`].
const ATTEMPTS_MAX: u32 = 1_000;
/// The number of consecutive commits after which a job queue's task pauses. The pause lets other
/// nodes and threads commit on the same keys. Without it, this task could change the keys between
/// every fetch and commit of theirs, and starve them.
const COMMITS_IN_A_ROW: u32 = 8;

/// The time of conflicts after which a job in the single layout takes a hold. That delays all other
/// clients of its database.
const CONTENDS_FOR: Duration = Duration::from_secs(1);

/// The caller's handle on a job.
pub struct Submitted {
    store: Rc<Store>,
    active: Arc<Active>,
    done: Receiver<Done>,
}

/// The queue of waiting jobs for each hash tag. A queue exists only while the task that drains it
/// is running.
#[derive(Default)]
pub struct Queues(RefCell<HashMap<Vec<u8>, VecDeque<Waiting>>>);

struct Waiting {
    active: Arc<Active>,
    done: Sender<Done>,
    attempts: u32,
    /// True if the job must run by itself, because an attempt together with other jobs exceeded a
    /// limit.
    is_alone: bool,
}

impl Submitted {
    /// Waits for the job's result, and runs it under a hold if it needs one.
    pub async fn result(self) -> Done {
        let done = self.first_result().await;
        let needs_hold = done == Err(errors::GROUP_TOO_LARGE)
            || (done == Err(errors::CONTENDED) && !self.active.is_overdue());
        match needs_hold.then(|| large::name_for(&self.store, &self.active.job)).flatten() {
            Some(name) => Box::pin(large::run_job(&self.store, &self.active.job, name)).await,
            None => done,
        }
    }

    /// Waits for the result without a hold, or for the time limit.
    pub async fn first_result(&self) -> Done {
        match deadline::within(self.active.since, self.done.recv()).await {
            Some(done) => done.expect("every job is answered"),
            None if self.active.may_commit.load(SeqCst) => Err(errors::UNFINISHED),
            None => Err(errors::OVERDUE),
        }
    }
}

/// Starts a job. A dry run, or one that declares no key, runs by itself and joins no queue.
pub fn submit(store: &Rc<Store>, job: Job) -> Submitted {
    let (done, receiver) = async_channel::bounded(1);
    let tag = job.keys().next().filter(|_| !job.is_dry).map(|key| queue_of(key, store.layout()));
    let active = Active::new(Arc::new(job));
    let result = Submitted { store: Rc::clone(store), active: Arc::clone(&active), done: receiver };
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

/// Names the queue of a stored key. In the single layout, unrelated keys of a database get
/// different queues too, so that they do not share conflicts.
fn queue_of(key: &[u8], layout: KeyLayout) -> Vec<u8> {
    match redis::database_of(key).filter(|_| layout == KeyLayout::Single) {
        Some(database) => {
            [&[database], wire::name::tag(&key[layout.prefix(database).len()..])].concat()
        }
        None => wire::name::tag(key).to_vec(),
    }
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
            !first.is_alone && !next.is_alone && keys.len() <= Overlay::KEYS_MAX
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

/// Makes one attempt to run the jobs, replies to those that have finished, and returns those that
/// must be retried.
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
        let (keys, names) = (
            it.active.job.keys().map(|it| &it[..]),
            it.active.job.parts.iter().filter_map(Part::name),
        );
        let mut shards = keys.chain(names).map(|name| layout.shard(name));
        shards.next().is_some_and(|first| shards.any(|shard| shard != first))
    });
    jobs.iter_mut().for_each(|it| it.attempts += 1);
    let is_spent = |it: &Waiting| it.attempts >= ATTEMPTS_MAX || it.active.is_overdue();
    let active = Vec::from_iter(jobs.iter().map(|it| &it.active));
    match attempt::run(store, delegate, &active).await {
        Ok(results) => {
            for (job, done) in jobs.drain(..results.len()).zip(results) {
                let _connection_closed = job.done.try_send(done);
            }
            jobs
        }
        Err(Setback::Conflict) => fail(jobs, &errors::CONTENDED, |it| {
            let may_hold = || {
                store.layout() == KeyLayout::Single
                    && large::name_for(store, &it.active.job).is_some()
            };
            is_spent(it) || (it.active.since.elapsed() >= CONTENDS_FOR && may_hold())
        }),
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
