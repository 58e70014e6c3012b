//! The load generator's basic scenarios, run through the [`library`] or over [`http`].
//!
//! # How it works
//!
//! A worker makes one call at a time and follows the scenario's cycle of steps. Each "connection"
//! of [`LoadConfig`] is a thread with `depth` workers. At depth 1 the thread blocks on each call;
//! at a greater depth its workers are tasks of a single-threaded executor. All library workers
//! share one `Client`. Each HTTP worker has its own connection and session.
//!
//! Worker i uses only names in shard i modulo the shard count, like connection i of the raw-frame
//! generator (`Via::Wire`), so both kinds of load put the same work on the nodes. They also use the
//! same keys and value format, so each can read what the other wrote.
//!
//! # Invariants
//!
//! - A worker ends only when it holds no lock and no message, or at its first error.
//! - Every reply is checked.

use super::super::keys::Keys;
use super::super::names::Names;
use super::super::record::Record;
use super::super::{Access, Dataset, Via};
use super::topics;
use super::{
    Listener, LoadConfig, LoadError, LoadReport, SharedPhase, THREADS_MAX, http, library, since,
};
use crate::checks::{QueueCheck, SeenCheck, Violation, Violations};
use crate::scenario::{Scenario, Span, Step};
use async_executor::LocalExecutor;
use futures_lite::future::block_on;
use std::cell::RefCell;
use std::hash::{BuildHasher, RandomState};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use wire::random::Random;

/// One worker's access to the cluster. A method's error string is the label under which the report
/// counts the failure.
pub(super) trait Caller: Send {
    /// A payload or a value.
    type Bytes: AsRef<[u8]>;

    /// Acquires an exclusive lock, and returns its fencing token.
    async fn acquire(&mut self, lock: &[u8]) -> Result<u64, String>;
    /// Releases the lock that was acquired last.
    async fn release(&mut self, lock: &[u8]) -> Result<(), String>;
    async fn push(&mut self, queue: &[u8], payload: Vec<u8>) -> Result<(), String>;
    /// Pops a message, and returns its delivery number and payload.
    async fn pop(&mut self, queue: &[u8]) -> Result<(u32, Self::Bytes), String>;
    /// Acknowledges the message that was popped or received last.
    async fn ack(&mut self, queue: &[u8]) -> Result<(), String>;
    async fn send(&mut self, topic: &[u8], payload: Vec<u8>) -> Result<(), String>;
    /// Like `pop`, from the topic's subscription.
    async fn receive(&mut self, topic: &[u8]) -> Result<(u32, Self::Bytes), String>;
    /// Writes a key, and returns its new version.
    async fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<u64, String>;
    /// Reads a key, and returns its version and value if it exists.
    async fn get(&mut self, key: &[u8]) -> Result<Option<(u64, Self::Bytes)>, String>;

    /// Like `get`, for several keys, which must exist.
    async fn get_many(&mut self, keys: &[&[u8]]) -> Result<Vec<(u64, Self::Bytes)>, String> {
        let mut entries = Vec::new();
        for key in keys {
            entries.push(self.get(key).await?.ok_or("key-unknown")?);
        }
        Ok(entries)
    }
}

/// The state that all workers share.
struct Workload<'a> {
    config: &'a LoadConfig,
    prefix: &'a str,
    keys_per_get: usize,
    scenario: Scenario,
    shards: u32,
    shared_phase: SharedPhase,
    begun: Instant,
    dataset: Dataset,
    /// One queue in each shard.
    queues: Names,
    versions: SeenCheck,
    messages: Mutex<QueueCheck>,
}

/// The results of one thread.
#[derive(Default)]
struct Tally {
    record: Record,
    violations: Violations,
    has_begun: bool,
}

struct Worker<'a, C> {
    workload: &'a Workload<'a>,
    tally: &'a RefCell<Tally>,
    caller: C,
    random: Random,
    shard: u32,
    lock: Vec<u8>,
    fence: u64,
    /// The number of the last popped message, or `None` if this load did not push that message.
    popped: Option<u64>,
    /// The key of the last put or get.
    key: u32,
}

/// Validates the settings that are specific to `--via library` and `--via http`.
pub(in crate::load) fn check(config: &LoadConfig, via: Via) -> Result<(), String> {
    let LoadConfig { connections, depth, .. } = *config;
    if config.rate.is_some() {
        return Err(format!("--via {via} takes no --rate"));
    }
    if via == Via::Http && depth > 1 {
        return Err("HTTP takes no --depth".into());
    }
    let calls_max = client::limits::CALLS_MAX;
    if connections > THREADS_MAX || connections * depth > calls_max {
        return Err(format!(
            "--via {via} takes at most {THREADS_MAX} --connections and {calls_max} calls in flight"
        ));
    }
    Ok(())
}

/// Runs a load through the library or over HTTP.
pub(in crate::load) fn run(
    config: &LoadConfig,
    access: &Access<'_>,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let servers = access.servers();
    let client = library::config(&servers).io_threads(access.io_threads).connect()?;
    let workload = Workload::new(config, access, library::shards(&client));
    if workload.scenario.preloads_keys() && !access.has_keys {
        library::write_all(&client, &workload.dataset)?;
    }
    if workload.scenario.uses_topics() {
        topics::create(&servers, &workload.queues)?;
    }
    workload.shared_phase.await_start(config, progress)?;

    let workers = config.connections * config.depth;
    let report = if access.via == Via::Http {
        client.close();
        workload.run(http::connect(&servers, workers)?, progress)?
    } else {
        let style =
            if config.depth == 1 { library::Style::Blocking } else { library::Style::Async };
        let callers = (0..workers).map(|_| library::LibraryCaller::new(&client, style));
        let report = workload.run(callers.collect(), progress);
        client.close();
        report?
    };

    if workload.scenario.uses_topics() {
        topics::delete(&servers, &workload.queues)?;
    }
    Ok(report)
}

impl<'a> Workload<'a> {
    fn new(config: &'a LoadConfig, access: &Access<'a>, shards: u32) -> Workload<'a> {
        let Access { prefix, keys_per_get, .. } = *access;
        let run = RandomState::new().hash_one(config.seed);
        let keys = Keys::numbered(prefix, config.keys, shards).distributed(config.distribution());
        Workload {
            config,
            prefix,
            keys_per_get,
            scenario: config.scenario,
            shards,
            shared_phase: SharedPhase::default(),
            begun: Instant::now(),
            queues: Names::queues(prefix, run, shards),
            versions: SeenCheck::new(keys.len()),
            messages: Mutex::new(QueueCheck::new(0)),
            dataset: Dataset::new(keys, run, config.payload_bytes),
        }
    }

    fn run<C: Caller>(
        &self,
        mut callers: Vec<C>,
        progress: Listener<'_>,
    ) -> Result<LoadReport, LoadError> {
        let (measured, tallies) = std::thread::scope(|scope| {
            let mut threads = Vec::new();
            while let Some(first) = callers.len().checked_sub(self.config.depth) {
                let own = callers.split_off(first);
                let thread = std::thread::Builder::new().name("caller".into());
                let thread = thread.spawn_scoped(scope, move || self.run_thread(first, own));
                threads.push(thread.inspect_err(|_| self.shared_phase.end())?);
            }
            let measured = self.shared_phase.run(self.config, progress);
            let joined = threads.into_iter().map(|thread| {
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
            });
            Ok::<_, LoadError>((measured?, joined.collect::<Vec<Tally>>()))
        })?;
        let (mut report, mut records) = (LoadReport::default(), Vec::new());
        for tally in tallies {
            records.push(tally.record);
            report.violations.add(tally.violations);
        }
        report.record = Record::merge(records);
        report.record.measured_ns = u64::try_from(measured.as_nanos()).unwrap_or(u64::MAX);
        // Check for lost messages only if no call failed. The check requires empty queues: each
        // worker pops once for each push, but a worker that failed may have left a message behind.
        if report.record.errors_total() == 0 {
            report.violations.take(self.messages().drained());
        }
        Ok(report)
    }

    /// Runs one worker for each of `callers` on this thread. The workers are numbered from `first`.
    fn run_thread<C: Caller>(&self, first: usize, callers: Vec<C>) -> Tally {
        let tally =
            RefCell::new(Tally { record: Record::for_load(self.config), ..Tally::default() });
        let mut workers: Vec<_> = (first..)
            .zip(callers)
            .map(|(number, caller)| Worker::new(self, &tally, number as u32, caller))
            .collect();
        if let [worker] = &mut workers[..] {
            block_on(worker.run());
        } else {
            let executor = LocalExecutor::new();
            let tasks: Vec<_> = workers.iter_mut().map(|it| executor.spawn(it.run())).collect();
            block_on(executor.run(async {
                for task in tasks {
                    task.await;
                }
            }));
        }
        drop(workers);
        tally.into_inner()
    }

    /// Checks the result of a read. `floor` is the highest version of the key that was seen before
    /// the read began.
    fn check_read(
        &self,
        key: u32,
        floor: u64,
        version: u64,
        value: &[u8],
    ) -> Result<(), Violation> {
        if self.dataset.marks(value).is_none_or(|(what, _)| what != u64::from(key)) {
            let what = format!("key {key}, version {version}: the value was never written");
            return Err(Violation { rule: "value-torn", what });
        }
        self.versions.saw(key, floor, version)
    }

    fn messages(&self) -> MutexGuard<'_, QueueCheck> {
        self.messages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<'a, C: Caller> Worker<'a, C> {
    fn new(workload: &'a Workload<'a>, tally: &'a RefCell<Tally>, number: u32, caller: C) -> Self {
        let shard = number % workload.shards;
        let mut names = Names::new(workload.shards);
        let lock = names.add_in(&format!("{}lock-{number}-0", workload.prefix), shard);
        let lock = names.get(lock).to_vec();
        let random = Random::new(workload.dataset.run ^ u64::from(number)).fork();
        Worker { workload, tally, caller, random, shard, lock, fence: 0, popped: None, key: 0 }
    }

    async fn run(&mut self) {
        let Workload { scenario, shared_phase, begun, .. } = self.workload;
        let cycle = self.workload.config.cycle();
        let mut step = cycle.first(self.random.draw());
        let mut previous_begun_ns = 0;

        // Nothing drains the queues afterwards, so a worker receives once for each of its sends.
        let may_end_before = |step: Step| step.holds_nothing_before() && step != Step::Receive;
        while !(may_end_before(step) && shared_phase.is_over()) {
            let began_in_time = !shared_phase.is_over();
            let begun_ns = since(*begun);
            let outcome = self.call(step).await;
            let tally = &mut *self.tally.borrow_mut();
            match outcome {
                Ok(verdict) => tally.violations.take_for_key(self.key, verdict),
                Err(error) => return tally.record.error(&error),
            }
            if shared_phase.is_measuring() {
                if !std::mem::replace(&mut tally.has_begun, true) {
                    tally.record.begin(begun_ns);
                }
                let ended_ns = since(*begun);
                let operations = if step == Step::Get { self.workload.keys_per_get } else { 1 };
                (0..operations).for_each(|_| tally.record.success(step, begun_ns, ended_ns));
                if step == Step::Put && scenario.writes_what_it_read() {
                    tally.record.span(Span::ReadModifyWrite, previous_begun_ns, ended_ns);
                }
            } else if began_in_time && shared_phase.is_over() {
                tally.record.straggler(begun_ns, since(*begun));
            }
            previous_begun_ns = begun_ns;
            step = cycle.next(step, self.random.draw());
        }
    }

    /// Makes one call and checks its reply. The inner error is a violation that the check found.
    async fn call(&mut self, step: Step) -> Result<Result<(), Violation>, String> {
        let workload = self.workload;
        let (dataset, queue) = (&workload.dataset, workload.queues.get(self.shard));
        match step {
            Step::Acquire => {
                let (before, fence) = (self.fence, self.caller.acquire(&self.lock).await?);
                self.fence = fence;
                if fence <= before {
                    let what = format!("fencing token {fence} was granted after {before}");
                    return Ok(Err(Violation { rule: "fence-not-rising", what }));
                }
            }
            Step::Release => self.caller.release(&self.lock).await?,
            Step::Push | Step::Send => {
                let number = workload.messages().new_message();
                let payload = dataset.value(number, dataset.run);
                match step {
                    Step::Send => self.caller.send(queue, payload).await?,
                    _ => self.caller.push(queue, payload).await?,
                }
                workload.messages().pushed(number);
            }
            Step::Pop | Step::Receive => {
                let (delivery, payload) = match step {
                    Step::Receive => self.caller.receive(queue).await?,
                    _ => self.caller.pop(queue).await?,
                };
                let marks = dataset.marks(payload.as_ref()).filter(|(_, run)| *run == dataset.run);
                self.popped = marks.map(|(number, _)| number);
                let number = self.popped.unwrap_or(u64::MAX);
                return Ok(workload.messages().delivered(number, delivery));
            }
            Step::Ack | Step::AckBatch => {
                self.caller.ack(queue).await?;
                if let Some(number) = self.popped {
                    workload.messages().acked(number);
                }
            }
            Step::Put => return self.put().await,
            Step::Get if workload.keys_per_get > 1 => return self.get_many().await,
            Step::Get => return self.get().await,
            _ => unreachable!("no scenario of workers has the step {}", step.name()),
        }
        Ok(Ok(()))
    }

    async fn put(&mut self) -> Result<Result<(), Violation>, String> {
        let Workload { dataset, versions, scenario, .. } = self.workload;
        let key = if scenario.writes_what_it_read() { self.key } else { self.draw_key() };
        let (floor, value) = (versions.floor(key), dataset.value(key.into(), self.random.draw()));
        let version = self.caller.put(dataset.keys.name(key), value).await?;
        Ok(versions.wrote(key, floor, version))
    }

    async fn get(&mut self) -> Result<Result<(), Violation>, String> {
        let Workload { dataset, versions, scenario, .. } = self.workload;
        // The `mixed` scenario preloads no keys, so the worker reads the key of its last put.
        let key = if scenario.preloads_keys() { self.draw_key() } else { self.key };
        let floor = versions.floor(key);
        let entry = self.caller.get(dataset.keys.name(key)).await?;
        let Some((version, value)) = entry else { return Ok(Err(Violation::key_lost(key))) };
        Ok(self.workload.check_read(key, floor, version, value.as_ref()))
    }

    /// Reads random keys of all shards in one call.
    async fn get_many(&mut self) -> Result<Result<(), Violation>, String> {
        let workload @ Workload { dataset, versions, .. } = self.workload;
        let draw = |_| self.random.below(dataset.keys.len() as u64) as u32;
        let keys = (0..workload.keys_per_get).map(draw).map(|key| (key, versions.floor(key)));
        let keys: Vec<_> = keys.collect();
        let names: Vec<_> = keys.iter().map(|(key, _)| dataset.keys.name(*key)).collect();
        let entries = self.caller.get_many(&names).await?;
        assert_eq!(entries.len(), keys.len(), "each key has a result");
        Ok(keys.into_iter().zip(entries).try_for_each(|((key, floor), (version, value))| {
            workload.check_read(key, floor, version, value.as_ref())
        }))
    }

    fn draw_key(&mut self) -> u32 {
        self.key = self.workload.dataset.keys.draw(self.shard, &mut self.random);
        self.key
    }
}
