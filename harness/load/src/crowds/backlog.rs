//! Measures a queue backlog far larger than memory: its fill and drain rates, its memory and disk
//! use, and the restart time.
//!
//! Every shard has the same number of queues, each driven by one thread. A queue's first message is
//! delayed until the end, to check that an old message does not prevent disk space from being
//! reclaimed. All other messages must arrive in order, with exactly the bytes that were sent.

use super::{CrowdError, Figure, name_in};
use crate::cluster::usage::disk_bytes;
use crate::cluster::{Cluster, Process};
use crate::load::bulk::Bulk;
use crate::load::dataset::{fill_pattern, verify_pattern};
use std::ops::Range;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use wire::limits::{DELAY_MS_MAX, RECEIVE_MESSAGES_MAX};
use wire::message::QueueChange;
use wire::queues::{Action, Draft, Fill, Row, SubQueue};

const PAYLOAD_BYTES: usize = 1 << 10;
/// The most messages that the benchmark puts into one queue. It is half of the server's limit for a
/// queue.
const QUEUE_MESSAGES_MAX: u64 = 1 << 20;
/// The number of messages per send.
const BATCH_MESSAGES: u64 = RECEIVE_MESSAGES_MAX as u64;
/// The memory that a node may use beyond the queue budget, for its in-memory log and its buffers.
const OVERHEAD_MIB_MAX: f64 = 512.0;
/// The disk space that page files may use beyond the size of their messages, in MiB.
const SLACK_MIB_MAX: f64 = 64.0;
/// The time limit for each phase: filling, catching up or draining.
const PHASE_MAX: Duration = Duration::from_secs(600);
/// The time limit for the nodes to reclaim disk space.
const RECLAIM_MAX: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const MIB: f64 = (1 << 20) as f64;
/// The node that is killed.
const VICTIM: u32 = 1;

/// The size of the benchmark.
#[derive(Clone, Copy, Debug)]
pub struct Size {
    /// The number of messages, each of 1 KiB.
    pub messages: u64,
    /// The value of each node's `--queue-memory` setting, in MiB.
    pub memory_mib: u32,
    /// The duration of the steady phase, in which messages are produced and consumed while the
    /// backlog is at its full size.
    pub steady: Duration,
}

/// A queue, and the session that fills and drains it.
struct Lane {
    bulk: Bulk,
    name: Vec<u8>,
    /// The number in the payload of the queue's first message, which is delayed until the end of
    /// the benchmark. Each queue numbers its messages from a separate range.
    oldest: u64,
    /// The numbers of the messages that are in the queue, excluding `oldest`.
    queued: Range<u64>,
}

struct Backlog<'a> {
    cluster: &'a mut Cluster,
    interrupted: &'a AtomicBool,
    lanes: Vec<Lane>,
    rss_bytes_max: u64,
    snapshots_mib_max: f64,
}

/// Runs the benchmark, and reports each figure as soon as it is known.
///
/// # Errors
/// [`CrowdError`], also for a message that is lost, damaged or out of order.
pub fn backlog(
    cluster: &mut Cluster,
    size: Size,
    interrupted: &AtomicBool,
    report: &mut dyn FnMut(Figure),
) -> Result<(), CrowdError> {
    let shards = cluster.wait_leaders()?.shards;
    let queues = size.messages.div_ceil(QUEUE_MESSAGES_MAX).next_multiple_of(shards.into());
    let each = size.messages.div_ceil(queues);
    let lanes = (0..queues).map(|at| Lane::open(cluster, at, shards)).collect::<Result<_, _>>()?;
    let mut it = Backlog { cluster, interrupted, lanes, rss_bytes_max: 0, snapshots_mib_max: 0.0 };
    let filled = it.rate(|lane, _| lane.produce(BATCH_MESSAGES.min(each - lane.len())))?;
    report(Figure::of(
        &format!("{} messages in {queues} queues: filled, a second", each * queues),
        filled,
    ));
    let full = it.disk_mib("/pages/");
    report(it.memory(size));
    report(Figure::of("  its page files, MiB", full));
    report(Figure::of("  its snapshots, MiB", it.disk_mib("/snapshots/")));
    report(Figure::of("  all of its disk, MiB", it.disk_mib("")));
    report(Figure::of("at full backlog: consumed and produced, a second", it.steady(size.steady)?));
    report(it.memory(size));
    it.cluster.kill(VICTIM)?;
    report(Figure::of(
        "  the same from a node's kill on, a tenth as long",
        it.steady(size.steady / 10)?,
    ));
    report(Figure::of("  it has started and caught up after, s", it.restart()?));
    report(it.memory(size));
    for (left, which) in [(each / 2, "first"), (0, "second")] {
        let rate = it.rate(|lane, _| if lane.len() > left { lane.consume() } else { Ok(0) })?;
        report(Figure::of(&format!("the {which} half is drained and compared: a second"), rate));
        report(Figure::of("  page files just then, MiB", it.disk_mib("/pages/")));
        // The page files must shrink to the size of the remaining payloads, plus 10 % for metadata,
        // plus `SLACK_MIB_MAX`.
        let most = 1.1 * (left * queues * PAYLOAD_BYTES as u64) as f64 / MIB + SLACK_MIB_MAX;
        let took = it.wait(RECLAIM_MAX, |it| it.disk_mib("/pages/") <= most)?;
        report(Figure::at_most(
            "  without traffic, while the oldest messages stay, MiB",
            it.disk_mib("/pages/"),
            most,
        ));
        report(Figure::of("  after, s", took.as_secs_f64()));
        report(it.memory(size));
    }
    it.lanes.iter_mut().try_for_each(Lane::take_oldest)?;
    report(Figure::of("all of a node's disk in the end, MiB", it.disk_mib("")));
    report(Figure::of("its snapshots at any time, at most, MiB", it.snapshots_mib_max));
    let stall = it.cluster.snapshot_stalls_ms().into_iter().fold(0.0, f64::max);
    report(Figure::of("longest slice of a snapshot, ms", stall));
    report(Figure::of(
        "requests that were sent again",
        it.lanes.iter().map(|lane| lane.bulk.retries as f64).sum(),
    ));
    Ok(())
}

impl Backlog<'_> {
    /// Calls `step` repeatedly on each queue, with one thread per queue. `step` returns the number
    /// of messages that it moved, or 0 when its queue is done. Returns the total throughput in
    /// messages per second.
    fn rate(
        &mut self,
        step: impl Fn(&mut Lane, Duration) -> Result<u64, CrowdError> + Sync,
    ) -> Result<f64, CrowdError> {
        let (mut lanes, since, over) =
            (std::mem::take(&mut self.lanes), Instant::now(), AtomicBool::new(false));
        let work = |lane: &mut Lane| {
            let mut moved = 0;
            while !over.load(Ordering::Relaxed) {
                match step(lane, since.elapsed())? {
                    0 => return Ok(moved),
                    count => moved += count,
                }
            }
            Err(CrowdError::Broken(format!("a queue is not done after {PHASE_MAX:?}")))
        };
        let moved: u64 = std::thread::scope(|scope| {
            let threads: Vec<_> = lanes.iter_mut().map(|lane| scope.spawn(|| work(lane))).collect();
            let waited = self.wait(PHASE_MAX, |_| threads.iter().all(|it| it.is_finished()));
            over.store(true, Ordering::Relaxed);
            let joined = threads.into_iter().map(|thread| thread.join());
            waited.and(
                joined.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).sum(),
            )
        })?;
        self.lanes = lanes;
        Ok(moved as f64 / since.elapsed().as_secs_f64())
    }

    fn steady(&mut self, length: Duration) -> Result<f64, CrowdError> {
        self.rate(|lane, gone| match gone < length {
            true => lane.consume().and_then(|count| lane.produce(count)),
            false => Ok(0),
        })
    }

    /// Returns the peak memory of any node since the previous call.
    fn memory(&mut self, size: Size) -> Figure {
        let mib = std::mem::take(&mut self.rss_bytes_max) as f64 / MIB;
        Figure::at_most(
            "  anonymous memory of a node meanwhile, MiB",
            mib,
            f64::from(size.memory_mib) + OVERHEAD_MIB_MAX,
        )
    }

    /// Restarts the killed node. Returns the seconds until it has caught up with the others.
    fn restart(&mut self) -> Result<f64, CrowdError> {
        let mut wanted = Vec::new();
        self.wait(PHASE_MAX, |it| {
            wanted = it.applied(VICTIM + 1);
            !wanted.is_empty()
        })?;
        self.cluster.spawn(VICTIM, &[])?;
        let took = self.wait(PHASE_MAX, |it| {
            let has = it.applied(VICTIM);
            wanted
                .iter()
                .all(|(group, index)| has.iter().any(|it| it.0 == *group && it.1 >= *index))
        })?;
        if took >= PHASE_MAX {
            return Err(CrowdError::Broken("the node does not catch up".into()));
        }
        Ok(took.as_secs_f64())
    }

    /// Returns (Raft group id, applied index) for each replica on a node.
    fn applied(&self, node: u32) -> Vec<(u64, u64)> {
        let status = self.cluster.status(node).unwrap_or_default();
        let groups = status["groups"].as_array().into_iter().flatten();
        groups.filter_map(|it| it["group"].as_u64().zip(it["applied"].as_u64())).collect()
    }

    /// Samples the nodes' memory and disk use until the condition holds or `most` has passed.
    /// Returns the elapsed time.
    fn wait(
        &mut self,
        most: Duration,
        mut is_so: impl FnMut(&Self) -> bool,
    ) -> Result<Duration, CrowdError> {
        let since = Instant::now();
        while !is_so(self) && since.elapsed() < most {
            if self.interrupted.load(Ordering::Relaxed) {
                return Err(CrowdError::Broken("interrupted".into()));
            }
            for (node, usage) in (1..).zip(self.cluster.usages()) {
                self.cluster.check(node)?;
                self.rss_bytes_max = self.rss_bytes_max.max(usage.rss_anon_bytes);
            }
            let snapshots = |node: &Process| {
                let engines = std::fs::read_dir(&node.data_dir).into_iter().flatten().flatten();
                engines.map(|it| disk_bytes(&it.path().join("snapshots"), "") as f64 / MIB).sum()
            };
            self.snapshots_mib_max =
                self.cluster.nodes().iter().map(snapshots).fold(self.snapshots_mib_max, f64::max);
            std::thread::sleep(POLL_INTERVAL);
        }
        Ok(since.elapsed())
    }

    /// Sums the sizes of the files whose path contains `part` on each node. Returns the largest
    /// sum, in MiB.
    fn disk_mib(&self, part: &str) -> f64 {
        let nodes = self.cluster.nodes().iter().map(|node| disk_bytes(&node.data_dir, part));
        nodes.max().unwrap_or(0) as f64 / MIB
    }
}

impl Lane {
    fn open(cluster: &Cluster, at: u64, shards: u32) -> Result<Lane, CrowdError> {
        let (shard, oldest) = (at as u32 % shards, at << 40);
        let name = name_in(shard, shards, &format!("backlog/{at}")).into_bytes();
        let mut bulk = Bulk::new(&cluster.servers(), shard, u128::from(at + 1).to_le_bytes());
        let mut payload = [0; PAYLOAD_BYTES];
        fill_pattern(oldest, &mut payload);
        bulk.send(&name, &Draft { delay_ms: DELAY_MS_MAX, ..Draft::of(&payload) }.to_bytes())?;
        Ok(Lane { bulk, name, oldest, queued: oldest + 1..oldest + 1 })
    }

    fn len(&self) -> u64 {
        self.queued.end - self.queued.start
    }

    fn produce(&mut self, count: u64) -> Result<u64, CrowdError> {
        let (mut drafts, mut payload) = (Vec::new(), [0; PAYLOAD_BYTES]);
        for number in self.queued.end..self.queued.end + count {
            fill_pattern(number, &mut payload);
            Draft::of(&payload).write(&mut drafts);
        }
        if count > 0 {
            self.bulk.send(&self.name, &drafts)?;
        }
        self.queued.end += count;
        Ok(count)
    }

    /// Consumes and verifies the next messages. The queue must not be empty.
    fn consume(&mut self) -> Result<u64, CrowdError> {
        let mut wrong = None;
        let count = self.bulk.consume(&self.name, 1, Fill::Spread, |message| {
            let (due, came) =
                (self.queued.next(), verify_pattern::<PAYLOAD_BYTES>(message.body.payload));
            if came.is_none() || came != due {
                wrong.get_or_insert(format!("message {due:?} was due, and {came:?} came"));
            }
        })?;
        let lost = (count == 0).then(|| format!("messages {:?} are lost", self.queued));
        wrong.or(lost).map_or(Ok(count), |what| Err(CrowdError::Broken(what)))
    }

    /// Ends the delay of the queue's last remaining message, and consumes that message.
    fn take_oldest(&mut self) -> Result<(), CrowdError> {
        let (action, side, group, tag, name) =
            (Action::Delay, SubQueue::Live, &[], &[], &self.name);
        let (from, to, most, amount, states) = (0, u64::MAX, 1, 0, 7);
        self.bulk.calls(1, |_, call| {
            QueueChange { call, from, to, most, amount, action, side, states, group, tag, name }
                .into()
        })?;
        self.queued = self.oldest..self.oldest + 1;
        self.consume().map(drop)
    }
}
