//! Workers, which run a handler for each message on a pool of threads.
//!
//! The calling thread receives messages and enforces the time limits. A job's thread sends its ack
//! or nack. Whichever of the two first takes the job's [`Extension`] ends the delivery, so it ends
//! once.

mod extender;
#[cfg(feature = "signals")]
mod signals;

pub use extender::{Extender, Extension};

use super::{AckKind, Consumer, ConsumerOptions, Received, Topic};
use crate::runtime::error::Error;
use crate::runtime::io::park::wait_timeout;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::fmt::Display;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

/// The interval at which a worker checks its time limits and whether it must stop.
const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The time for which a stopping worker waits until the cluster has its last acks and returned
/// messages.
const LAST_CALLS_WAIT: Duration = Duration::from_secs(2);
/// The number of handlers that may still run after their time limit, before they count against the
/// concurrency.
const OVERDUE_MAX: usize = 16;
/// The wait of a receive, if the worker has no idle limit.
const RECEIVE_WAIT: Duration = Duration::from_secs(60);

type Reporter = Arc<dyn Fn(&Received, &dyn Display) + Send + Sync>;

/// The settings of a worker. Created by [`Topic::worker`].
#[derive(Clone)]
#[must_use = "it works only in `run`"]
pub struct Worker {
    topic: Topic,
    consumer: ConsumerOptions,
    concurrency: usize,
    time_limit: Option<Duration>,
    grace: Duration,
    /// The worker ends once no message has arrived for this long.
    idle_limit: Option<Duration>,
    stop: Option<Arc<AtomicBool>>,
    report: Reporter,
}

/// A message that a worker has given to its handler. It dereferences to the [`Received`] message.
pub struct Job {
    message: Received,
    begun: Instant,
    /// Present until the delivery is ended.
    extension: Mutex<Option<Extension>>,
}

impl Topic {
    /// Creates a worker with a concurrency of 1, no time limit and a grace period of 25 s.
    pub fn worker(&self) -> Worker {
        Worker {
            topic: self.clone(),
            consumer: ConsumerOptions::DEFAULT,
            concurrency: 1,
            time_limit: None,
            grace: Duration::from_secs(25),
            idle_limit: None,
            stop: None,
            report: Arc::new(|message, why| eprintln!("tercet: message {}: {why}", message.first)),
        }
    }
}

impl Job {
    /// True once the message has returned to its queue, because the time limit or the grace period
    /// has ended. A thread cannot be interrupted, so a long handler should check this and return.
    pub fn is_cancelled(&self) -> bool {
        self.extension.lock().unwrap_or_else(PoisonError::into_inner).is_none()
    }

    /// Ends the delivery in another way than by returning, such as with [`AckKind::Reject`]. The
    /// handler's result is then ignored. Returns `None` if the delivery has already ended.
    pub fn end_with(&self, verdict: AckKind) -> Option<Pending<()>> {
        let extension = self.extension.lock().unwrap_or_else(PoisonError::into_inner).take();
        let _extension = extension?;
        Some(self.message.ack_with(verdict))
    }
}

impl std::ops::Deref for Job {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.message
    }
}

impl Worker {
    /// Sets the number of jobs that run at once.
    pub fn concurrency(self, concurrency: usize) -> Self {
        Worker { concurrency, ..self }
    }

    /// Sets the time after which a job counts as failed, and another takes its place. See
    /// [`Job::is_cancelled`].
    pub fn time_limit(self, limit: Duration) -> Self {
        Worker { time_limit: Some(limit), ..self }
    }

    /// Sets the time that running jobs get once the worker must stop.
    pub fn grace(self, grace: Duration) -> Self {
        Worker { grace, ..self }
    }

    /// Makes the worker end once no message has arrived for this long.
    pub fn idle(self, idle: Duration) -> Self {
        Worker { idle_limit: Some(idle), ..self }
    }

    /// Sets the visibility timeout, the prefetch limit and the other options for receiving.
    pub fn consumer(self, consumer: ConsumerOptions) -> Self {
        Worker { consumer, ..self }
    }

    /// Makes the worker stop when `flag` is set, instead of at SIGTERM and SIGINT. Use it if the
    /// program handles signals itself.
    pub fn stop_when(self, flag: Arc<AtomicBool>) -> Self {
        Worker { stop: Some(flag), ..self }
    }

    /// Sets the function that learns of failed jobs and lost deliveries. By default they are
    /// written to standard error.
    pub fn on_failure(
        self,
        report: impl Fn(&Received, &dyn Display) + Send + Sync + 'static,
    ) -> Self {
        Worker { report: Arc::new(report), ..self }
    }

    /// Runs `handler` for each message, and extends the message's visibility timeout meanwhile.
    /// `Ok` acknowledges the message. An error or a panic is a failure, and the message is retried
    /// after the policy's backoff.
    ///
    /// At SIGTERM or SIGINT the worker takes no more messages, and waits for its jobs for the grace
    /// period. It gives the rest back without a failure, and returns. It waits through elections
    /// and outages. Without the default feature `signals`, only [`Worker::stop_when`] stops it in
    /// that way.
    ///
    /// # Errors
    /// The concurrency is 0, or receiving fails for a lasting reason, such as a missing permission.
    /// Running jobs end first.
    pub fn run<E: Display>(
        self,
        handler: impl Fn(&Job) -> Result<(), E> + Send + Sync + 'static,
    ) -> Result<(), Error> {
        if self.concurrency == 0 {
            let what = "the concurrency must be at least 1";
            return Err(self.topic.invalid("receive from queue", what));
        }

        // Unless the caller has its own stop flag, catch the signals until this function returns.
        let stop = self.stop.clone().unwrap_or_default();
        #[cfg(feature = "signals")]
        let _caught = match self.stop {
            Some(_) => None,
            None => Some(signals::Caught::setting(&stop)?),
        };

        let pool = Pool::new(&self, move |job| handler(job).map_err(|it| it.to_string()))?;
        self.receive_and_wind_down(pool, &stop)
    }

    /// Runs jobs until `stop` is set, receiving fails or the idle limit is reached. Then gives back
    /// the prefetched messages, and waits for the running jobs.
    fn receive_and_wind_down(&self, mut pool: Pool, stop: &AtomicBool) -> Result<(), Error> {
        let mut consumer = self.topic.consumer(self.consumer);
        let received = self.receive(&mut consumer, &mut pool, stop);

        // If the messages cannot be given back, their visibility timeout returns them.
        let mut draining = consumer.drain();
        let _ = wait_timeout(&mut draining, LAST_CALLS_WAIT);

        // After a stop or an error, the jobs get only the grace period. After the idle limit, they
        // may run to their end.
        let must_stop = || received.is_err() || stop.load(SeqCst);
        pool.finish(self, must_stop);
        received
    }

    /// Starts jobs until the worker must stop or reaches its idle limit.
    fn receive(
        &self,
        consumer: &mut Consumer,
        pool: &mut Pool,
        stop: &AtomicBool,
    ) -> Result<(), Error> {
        let mut open_receive: Option<Operation<Vec<Received>>> = None;
        while !stop.load(SeqCst) {
            // Free the slots of finished and overdue jobs, without waiting.
            pool.reap_jobs(self, Duration::ZERO);
            let free_slots = pool.free_slots(self.concurrency);
            if free_slots == 0 {
                // Wait briefly for a job to finish.
                pool.reap_jobs(self, CHECK_EVERY);
                continue;
            }

            // The receive stays open across iterations, so that the time limits and the stop flag
            // are checked while it waits.
            let wait = self.idle_limit.unwrap_or(RECEIVE_WAIT);
            let call = open_receive.get_or_insert_with(|| consumer.next_batch(free_slots, wait));
            let Some(result) = wait_timeout(call, CHECK_EVERY) else { continue };
            let messages = result?;
            open_receive = None;

            let has_reached_idle_limit = messages.is_empty() && self.idle_limit.is_some();
            if has_reached_idle_limit {
                break;
            }
            for message in messages {
                pool.start(message)?;
            }
        }
        Ok(())
    }
}

/// A worker's threads and jobs. There are as many threads as the most jobs that have run at once.
struct Pool {
    extender: Extender,
    /// The jobs whose threads have not finished.
    running: Vec<Arc<Job>>,
    /// The jobs that have exceeded their time limit, and whose handlers still run.
    overdue: Vec<Arc<Job>>,
    /// The nacks of overdue jobs, which a stopping worker waits for.
    open_nacks: Vec<Pending<()>>,
    threads: usize,
    jobs: mpsc::Sender<Arc<Job>>,
    finished: mpsc::Receiver<Arc<Job>>,
    thread_body: Arc<dyn Fn() + Send + Sync>,
}

impl Pool {
    /// Creates a pool without threads. `start` spawns them on demand.
    fn new(
        worker: &Worker,
        handler: impl Fn(&Job) -> Result<(), String> + Send + Sync + 'static,
    ) -> Result<Pool, Error> {
        let (jobs, queued) = mpsc::channel::<Arc<Job>>();
        let (done, finished) = mpsc::channel();
        let queued = Mutex::new(queued);
        let report = Arc::clone(&worker.report);

        // Each thread runs queued jobs until the pool is dropped.
        let thread_body = Arc::new(move || {
            let take = || queued.lock().unwrap_or_else(PoisonError::into_inner).recv();
            while let Ok(job) = take() {
                run_job(&job, &handler, &report);

                // The pool may be gone if this job has outlasted the grace period.
                let _ = done.send(job);
            }
        });

        let extender = Extender::start(worker.consumer.visibility)?;
        Ok(Pool {
            extender,
            running: Vec::new(),
            overdue: Vec::new(),
            open_nacks: Vec::new(),
            threads: 0,
            jobs,
            finished,
            thread_body,
        })
    }

    fn free_slots(&self, concurrency: usize) -> usize {
        let excess_overdue = self.overdue.len().saturating_sub(OVERDUE_MAX);
        concurrency.saturating_sub(self.running.len() + excess_overdue)
    }

    fn start(&mut self, message: Received) -> Result<(), Error> {
        if self.threads == self.running.len() + self.overdue.len() {
            let thread = Arc::clone(&self.thread_body);
            spawn("tercet-worker", move || thread())?;
            self.threads += 1;
        }

        let extension = Mutex::new(Some(self.extender.hold(&message)));
        let job = Arc::new(Job { message, begun: Instant::now(), extension });
        self.running.push(Arc::clone(&job));
        self.jobs.send(job).expect("the pool has the receiver");
        Ok(())
    }

    /// Waits up to `wait` for a job to finish. Then forgets the finished jobs, and fails those that
    /// are over their time limit.
    fn reap_jobs(&mut self, worker: &Worker, wait: Duration) {
        for job in self.finished.recv_timeout(wait).into_iter().chain(self.finished.try_iter()) {
            self.running.retain(|it| !Arc::ptr_eq(it, &job));
            self.overdue.retain(|it| !Arc::ptr_eq(it, &job));
        }

        if let Some(limit) = worker.time_limit {
            self.fail_overdue(worker, limit);
        }
    }

    /// Nacks the jobs that have run for longer than `limit`, and moves them to `overdue`.
    fn fail_overdue(&mut self, worker: &Worker, limit: Duration) {
        let overdue_before = self.overdue.len();
        for job in self.running.iter().filter(|job| job.begun.elapsed() > limit) {
            let Some(nack) = job.end_with(AckKind::Backoff) else { continue };
            (worker.report)(job, &format_args!("the job exceeded its time limit of {limit:?}"));
            self.overdue.push(Arc::clone(job));

            // Forget the nacks that have been answered, so that the list does not keep growing.
            self.open_nacks.retain_mut(|it| wait_timeout(it, Duration::ZERO).is_none());
            self.open_nacks.push(nack);
        }

        let failed = &self.overdue[overdue_before..];
        self.running.retain(|job| !failed.iter().any(|it| Arc::ptr_eq(it, job)));
    }

    /// Waits for the running jobs, and gives back the messages of those that do not finish.
    fn finish(mut self, worker: &Worker, must_stop: impl Fn() -> bool) {
        self.wait_for_jobs(worker, must_stop);
        self.give_back_unfinished();
        self.wait_for_last_replies(worker);
    }

    /// Waits until no job runs. Once `must_stop` returns true, it waits only for the grace period.
    fn wait_for_jobs(&mut self, worker: &Worker, must_stop: impl Fn() -> bool) {
        let mut grace_begun: Option<Instant> = None;
        while !self.running.is_empty() && grace_begun.is_none_or(|at| at.elapsed() < worker.grace) {
            if grace_begun.is_none() && must_stop() {
                grace_begun = Some(Instant::now());
            }
            self.reap_jobs(worker, CHECK_EVERY);
        }
    }

    /// Gives back the messages of the running jobs, and removes those jobs from `running`.
    fn give_back_unfinished(&mut self) {
        for job in std::mem::take(&mut self.running) {
            match job.end_with(AckKind::GiveBack) {
                Some(call) => self.open_nacks.push(call),
                // The delivery has already ended. Keep the job, because its thread may still be
                // waiting for the reply to its ack.
                None => self.running.push(job),
            }
        }
    }

    /// Waits for the replies to the acks of the jobs that remain in `running`, and then to the
    /// pool's own calls, for at most [`LAST_CALLS_WAIT`] in total.
    fn wait_for_last_replies(&mut self, worker: &Worker) {
        let until = Instant::now() + LAST_CALLS_WAIT;
        while !self.running.is_empty() && Instant::now() < until {
            self.reap_jobs(worker, CHECK_EVERY);
        }
        for call in &mut self.open_nacks {
            let _ = wait_timeout(call, until.saturating_duration_since(Instant::now()));
        }
    }
}

/// Runs `handler`, and then acks or nacks the job's message, unless its delivery has already ended.
/// Reports the handler's error, or else that of the ack.
fn run_job(job: &Job, handler: impl Fn(&Job) -> Result<(), String>, report: &Reporter) {
    let caught = catch_unwind(AssertUnwindSafe(|| handler(job)));
    let handled = caught.unwrap_or_else(|_| Err("the handler panicked".into()));

    let verdict = if handled.is_ok() { AckKind::Ack } else { AckKind::Backoff };
    let acked = job.end_with(verdict).map_or(Ok(()), Pending::wait);

    if let Err(why) = handled {
        report(job, &why);
    } else if let Err(error) = acked {
        report(job, &error.to_string());
    }
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Error> {
    let spawned = std::thread::Builder::new().name(name.into()).spawn(work);
    spawned.map(drop).map_err(|it| Error::Machine { what: format!("cannot start a thread: {it}") })
}
