//! Measures the *floor*: the best latency and rate that the hardware allows, against which a
//! benchmark's results are compared. It is derived from a loopback echo and a durable append, both
//! measured in the benchmark's own run.
//!
//! # How it works
//!
//! - **Echo** ([`echo`]): frames of the scenario's sizes go to a thread that only replies, through
//!   the same I/O code that the server and the load generator use. The rate is measured with the
//!   scenario's connections and depth, and the p50 with one request at a time.
//! - **Append** ([`appends`]): one appender per node writes to the nodes' disk concurrently, with
//!   the real WAL writer. The p50 is that of one record. The rate is that of the largest possible
//!   sync: one record for every request in flight. If the nodes have volumes, so do the appenders.
//!
//! A write goes to the leader, then to a follower, then to a disk. So its floor p50 is echo +
//! (echo + append), and its floor rate is the smaller of the two rates. A read's floor is the echo.
//!
//! If a scenario pauses between requests, the CPUs and the disk enter sleep states, so its floor
//! p50 is also measured with such pauses. That figure and the host's [`stalls`] only help to
//! explain results. The reported ratios of result to floor use the floor without pauses.
//!
//! In an open loop, the floor also has a p99 (`open_loop.rs`).
//!
//! # Left out
//!
//! The floor ignores the nodes' CPU time. The echo needs two CPUs, but three nodes and the
//! generator need four. On a host with fewer than four CPUs, the cluster therefore cannot reach the
//! floor.

pub mod appends;
pub mod echo;
mod open_loop;
pub mod stalls;

use crate::load::LoadConfig;
use crate::scenario::{DELIVERY_PAUSE, Scenario, Step};
use appends::Appends;
use echo::{Echo, EchoConfig};
use node::storage::wal::Writer;
use node::storage::wal::trial::{self, trial};
use serde::Serialize;
use stalls::Stalls;
use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use volumes::{Confinement, Limits};
use wire::HEADER_BYTES;
use wire::message::{
    CacheGet, CachePut, Delivery, Done, LockAcquire, LockAcquireFor, LockRelease, QueueAck,
    QueuePop, QueuePush, QueueReceive, QueueRows, QueueSend, QueueSettle, Value,
};
use wire::queues::{Body, Receipt};

/// The approximate length of a lock name, queue name or key, in bytes.
const NAME_BYTES: usize = 20;
/// Frame sizes are rounded up to a multiple of this many bytes, so that scenarios with similar
/// sizes share a measurement.
const ROUND_BYTES: usize = 64;

/// The best rate and latency that the hardware allows for a scenario.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Floor {
    /// The highest possible throughput, in operations per second.
    pub ops_per_s: f64,
    /// The lowest possible median latency with one request at a time, in microseconds.
    pub p50_us: f64,
    /// The loopback echo's replies per second, at the scenario's connection count and pipeline
    /// depth.
    pub echo_ops_per_s: f64,
    /// The median latency of an echo with one request at a time, in microseconds.
    pub echo_p50_us: f64,
    /// The number of records per second that each node can append durably. It is 0 for a read-only
    /// scenario.
    pub append_ops_per_s: f64,
    /// The median latency of one append while all nodes append, in microseconds. It is 0 for a
    /// read-only scenario.
    pub append_p50_us: f64,
    /// Like `p50_us`, but measured with a pause before each request. Set only for a scenario that
    /// pauses between requests.
    pub rested_p50_us: Option<f64>,
    /// The lowest possible p99 at the rate of an open loop, in microseconds. Set only for a load
    /// whose p99 is judged.
    pub p99_us: Option<f64>,
}

/// The largest append, in bytes. It equals the size of an appender's segment file.
const APPEND_BYTES_MAX: usize = 16 << 20;
/// The approximate size of a node's append under load.
const APPEND_BYTES_BUSY: usize = 64 << 10;

/// Measures and caches floors: the best rate and latency that the hardware allows for a scenario.
pub struct FloorMeter {
    /// The directory that contains `appenders`. It must be on the nodes' disk.
    dir: PathBuf,
    /// The directory of each appender.
    appenders: Vec<PathBuf>,
    /// The appenders' volumes, and the cgroup that limits this process's writes to them.
    confinement: Confinement,
    /// The kind of WAL writer.
    pub writer: Writer,
    /// The duration of each measurement.
    pub length: Duration,
    echoes: BTreeMap<(usize, usize, usize, usize), Echo>,
    appends: BTreeMap<usize, Appends>,
}

impl FloorMeter {
    /// Creates a meter with no measurements, and an appender under `dir` for each of `nodes`. Each
    /// appender gets the volume that `limits` gives a node. The writer is the mapped one at first.
    ///
    /// # Errors
    /// If a directory or a volume cannot be created.
    pub fn new(
        dir: PathBuf,
        nodes: u32,
        limits: &Limits,
        length: Duration,
    ) -> io::Result<FloorMeter> {
        let appenders = (0..nodes).map(|number| dir.join(format!("append-{number}"))).collect();
        let mut meter = FloorMeter {
            dir,
            appenders,
            confinement: Confinement::default(),
            writer: Writer::Mapped,
            length,
            echoes: BTreeMap::new(),
            appends: BTreeMap::new(),
        };

        meter.appenders.iter().try_for_each(std::fs::create_dir_all)?;
        let limits = Limits { memory_bytes: None, ..limits.clone() };
        meter.confinement = Confinement::new(&limits, &meter.appenders)?;
        meter.confinement.enter()?;
        Ok(meter)
    }

    /// Selects the WAL writer by the trial that a node runs, and returns the trial's results.
    ///
    /// # Errors
    /// When neither writer works.
    pub fn choose_writer(&mut self) -> io::Result<trial::Report> {
        let (writer, report) = trial(&self.appenders[0])?;
        self.writer = writer;
        Ok(report)
    }

    /// Discards the cached measurements, and sets the duration of each new measurement to `length`.
    pub fn reset(&mut self, length: Duration) {
        self.length = length;
        self.echoes.clear();
        self.appends.clear();
    }

    /// Returns the best rate and latency that the hardware allows for a scenario.
    ///
    /// # Errors
    /// When the I/O ring or the disk fails.
    pub fn of(
        &mut self,
        scenario: Scenario,
        connections: usize,
        depth: usize,
        payload_bytes: usize,
    ) -> io::Result<Floor> {
        let (request_bytes, reply_bytes) = frame_bytes(scenario, payload_bytes);
        let rate = self.echo(connections, depth, request_bytes, reply_bytes)?.ops_per_s;
        let p50_us = self.echo(1, 1, request_bytes, reply_bytes)?.p50_us;
        let mut floor = Floor {
            ops_per_s: rate,
            p50_us,
            echo_ops_per_s: rate,
            echo_p50_us: p50_us,
            append_ops_per_s: 0.0,
            append_p50_us: 0.0,
            rested_p50_us: None,
            p99_us: None,
        };
        if !scenario.only_reads() {
            let at_once = (connections * depth).min(APPEND_BYTES_MAX / request_bytes);
            let one = self.append(request_bytes)?.p50_us;
            let many = self.append(request_bytes * at_once)?.per_s * at_once as f64;
            floor.append_ops_per_s = many;
            floor.append_p50_us = one;
            floor.ops_per_s = rate.min(many);
            floor.p50_us = p50_us + (p50_us + one);
        }
        if scenario == Scenario::QueuePushDelivery {
            floor.rested_p50_us = Some(self.p50_after_pauses(request_bytes, reply_bytes)?);
        }
        Ok(floor)
    }

    /// Like [`FloorMeter::of`], with the p99 of an open loop at `rate` requests a second. That is
    /// measured now, and for as long as the load, so that a stall is as likely in both.
    ///
    /// # Errors
    /// When the I/O ring or the disk fails.
    pub fn at_rate(&mut self, load: &LoadConfig, rate: f64) -> io::Result<Floor> {
        let &LoadConfig { scenario, connections, depth, payload_bytes, warmup, .. } = load;
        let floor = self.of(scenario, connections, depth, payload_bytes)?;

        let (request_bytes, reply_bytes) = frame_bytes(scenario, payload_bytes);
        let pause = Duration::ZERO;
        let length = load.measure;
        let config =
            EchoConfig { connections, depth, request_bytes, reply_bytes, pause, warmup, length };
        let interval = Duration::from_secs_f64(1.0 / rate);
        let appenders = if scenario.only_reads() { &[] } else { &self.appenders[..] };

        let (echoes, appends) = std::thread::scope(|scope| {
            let echoes = scope.spawn(|| open_loop::echoes(&config, interval));
            std::thread::sleep(warmup);
            let appends =
                appends::measure_each(appenders, self.writer, request_bytes, pause, length);
            (echoes.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)), appends)
        });
        Ok(Floor { p99_us: Some(open_loop::p99_us(&echoes?, &appends?, interval)), ..floor })
    }

    /// Detects periods in which the whole host stops running, under a load like a benchmark's:
    /// `processors` CPUs are kept busy, and one thread per node appends to the disk.
    ///
    /// # Errors
    /// When the I/O ring or the disk fails.
    pub fn stalls(&self, processors: usize) -> io::Result<Stalls> {
        let FloorMeter { appenders, writer, length, .. } = self;
        let begun = Instant::now();
        let append =
            || appends::measure(appenders, *writer, APPEND_BYTES_BUSY, Duration::ZERO, *length);
        let (appended, stalls) = stalls::measure_during(processors, || begun.elapsed(), append);
        appended.map(|_| stalls)
    }

    /// Measures the lowest possible median latency of a write when a pause precedes each echo and
    /// each append, in microseconds.
    fn p50_after_pauses(&self, request_bytes: usize, reply_bytes: usize) -> io::Result<f64> {
        let (connections, depth, pause) = (1, 1, DELIVERY_PAUSE);
        let (warmup, length) = (Duration::ZERO, self.length);
        let config =
            EchoConfig { connections, depth, request_bytes, reply_bytes, pause, warmup, length };
        let echo_us = echo::measure(&config)?.p50_us;
        let append = appends::measure(&self.appenders, self.writer, request_bytes, pause, length)?;
        Ok(echo_us + (echo_us + append.p50_us))
    }

    /// Measures a loopback echo server with the given connection count, pipeline depth and frame
    /// sizes.
    ///
    /// # Errors
    /// When the I/O ring fails.
    pub fn echo(
        &mut self,
        connections: usize,
        depth: usize,
        request_bytes: usize,
        reply_bytes: usize,
    ) -> io::Result<&Echo> {
        let key = (connections, depth, request_bytes, reply_bytes);
        if !self.echoes.contains_key(&key) {
            let (pause, warmup, length) = (Duration::ZERO, self.length / 4, self.length);
            let config = EchoConfig {
                connections,
                depth,
                request_bytes,
                reply_bytes,
                pause,
                warmup,
                length,
            };
            self.echoes.insert(key, echo::measure(&config)?);
        }
        Ok(&self.echoes[&key])
    }

    fn append(&mut self, bytes: usize) -> io::Result<Appends> {
        let pages = bytes.div_ceil(node::storage::wal::PAGE_BYTES);
        if let Some(known) = self.appends.get(&pages) {
            return Ok(*known);
        }
        let bytes = pages * node::storage::wal::PAGE_BYTES;
        let measured =
            appends::measure(&self.appenders, self.writer, bytes, Duration::ZERO, self.length)?;
        self.appends.insert(pages, measured);
        Ok(measured)
    }
}

impl Drop for FloorMeter {
    fn drop(&mut self) {
        drop(std::mem::take(&mut self.confinement));

        // Cleanup is best effort. The parent directory is removed only if it is empty.
        let _ = std::fs::remove_dir_all(&self.dir);
        let _ = self.dir.parent().map(std::fs::remove_dir);
    }
}

/// Returns the mean request size and the mean reply size of a scenario, in bytes, rounded up.
pub fn frame_bytes(scenario: Scenario, payload_bytes: usize) -> (usize, usize) {
    use Step::{Ack, Acquire, AcquirePermit, AcquireShared, Get, Pop, Push, Put, Release};
    let together = [Step::Send, Step::Receive, Step::AckBatch];
    let rows = |bytes: usize| scenario.sends().unwrap_or(0) as usize * bytes;
    let (bodies, receipts) = (rows(Body::FIXED + payload_bytes), rows(Receipt::BYTES));
    let steps: &[Step] = match scenario {
        Scenario::Locks | Scenario::LocksContended | Scenario::LocksShared => &[Acquire, Release],
        Scenario::Multilock | Scenario::Deadlock => &[Acquire, Release],
        Scenario::Semaphore => &[AcquirePermit, Release],
        Scenario::Queue => &[Push, Pop, Ack],
        Scenario::QueuePush => &[Push],
        Scenario::Topic => &together,
        Scenario::TopicSend => &[Step::Send],
        Scenario::QueueBatch | Scenario::QueuePriority | Scenario::QueueGroups => &together,
        Scenario::QueuePushDelivery | Scenario::QueueFair | Scenario::QueueFairAlone => &together,
        Scenario::CachePut | Scenario::Floor => &[Put],
        Scenario::CacheGet | Scenario::YcsbB | Scenario::YcsbC => &[Get],
        Scenario::YcsbA => &[Get, Put],
        Scenario::YcsbF => &[Get, Get, Put],
        Scenario::CacheMixed => &[Get, Get, Get, Get, Get, Get, Get, Put, Put, Put],
        Scenario::Invalidation | Scenario::Watch => &[Put],
        Scenario::NearCache | Scenario::NearCacheOff => &[Get],
        Scenario::Mixed | Scenario::Http => &[Acquire, Release, Push, Pop, Ack, Put, Get],
    };
    let bytes = |step: &Step| match step {
        Acquire | AcquireShared => (LockAcquire::FIXED + NAME_BYTES, Done::FIXED),
        AcquirePermit => (LockAcquireFor::FIXED + NAME_BYTES, Done::FIXED),
        Release => (LockRelease::FIXED + NAME_BYTES, Done::FIXED),
        Push => (QueuePush::FIXED + NAME_BYTES + payload_bytes, Done::FIXED),
        Pop => (QueuePop::FIXED + NAME_BYTES, Delivery::FIXED + payload_bytes),
        Ack => (QueueAck::FIXED + NAME_BYTES, Done::FIXED),
        Step::Send => (QueueSend::FIXED + NAME_BYTES + bodies, QueueRows::FIXED + receipts),
        Step::Receive => (QueueReceive::FIXED + NAME_BYTES, QueueRows::FIXED + bodies),
        Step::AckBatch => (QueueSettle::FIXED + NAME_BYTES + receipts, QueueRows::FIXED + receipts),
        Put => (CachePut::FIXED + NAME_BYTES + payload_bytes, Done::FIXED),
        Get => (CacheGet::FIXED + NAME_BYTES, Value::FIXED + payload_bytes),
    };
    let mean = |part: fn((usize, usize)) -> usize| {
        let sum: usize = steps.iter().map(|step| part(bytes(step)) + HEADER_BYTES).sum();
        sum.div_ceil(steps.len()).next_multiple_of(ROUND_BYTES)
    };
    (mean(|both| both.0), mean(|both| both.1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_are_as_large_as_the_scenarios() {
        assert_eq!(frame_bytes(Scenario::Locks, 128), (128, 128));
        assert_eq!(frame_bytes(Scenario::CachePut, 128), (320, 128));
        assert!(frame_bytes(Scenario::CacheGet, 1024).1 > 1024);
    }
}
