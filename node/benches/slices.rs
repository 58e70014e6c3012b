//! Measures how long incremental snapshots of a large state occupy their thread. A snapshot is
//! taken, restored and freed in small steps called slices, and the benchmark reports the CPU time
//! per step.
//!
//! ```text
//! cargo bench -p node --bench slices -- MIB [STATE...]
//! ```
//!
//! `MIB` is the size of the state in MiB, such as 1024. The benchmark takes minutes, so it does
//! nothing without `MIB`, and a plain `cargo bench` stays short. A `STATE` is a value size in bytes
//! (cache entries of that size, and a tenth as many queue messages), or `locks` (sessions that hold
//! locks).
//!
//! Each `STATE` is measured in several runs, each in its own process. A run fills a state machine,
//! takes a snapshot, restores it, swaps the restored copy in, and frees the old one.
//!
//! All times are the thread's CPU time, which includes interrupts and page faults. The runs are
//! identical step by step, so the table can filter that noise out:
//!
//! - `longest` is the longest step of all runs.
//! - `of least` takes each step's minimum over the runs, and shows the longest of those.
//! - `own` does the same, but ignores samples that had a page fault.
//!
//! The row `nothing` is a loop that touches no memory, and shows the noise alone. Page faults are
//! counted in one run.

use engine::entry::kind;
use engine::machine::{Checksum, Machine, MachineConfig, Restore, Restored, Slice, SliceProgress};
use engine::secret::Secret;
use engine::time::{Duration, Elapsed};
use node::host::allocator;
use node::host::clock::thread_cpu;
use std::collections::BTreeMap;
use std::fs::File;
use std::hint::black_box;
use std::os::unix::fs::FileExt;
use std::process::{Command, Stdio};
use wire::Call;
use wire::message::{CachePut, Expect, LockAcquire, LockMode, QueuePush, SessionOpen};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// The number of puts between two slices of snapshot work: about as many as one loop iteration
/// handles under load.
const PUTS_PER_ITERATION: u64 = 64;
/// The size of the pieces in which a shard stores a snapshot.
const PIECE_BYTES: usize = engine::limits::SNAPSHOT_PIECE_BYTES_MAX;
/// The number of snapshot pieces that a shard frees at a time.
const PIECES_FREED: usize = 2;
/// The number of identical runs.
const RUNS: usize = 5;
const CONFIG: MachineConfig =
    MachineConfig { cluster: 1, cache_bytes_max: 64 << 30, secret: Secret::new([1; 16]) };
const SHORT: Duration = Duration::from_millis(1);

/// A state machine and the workload that is applied to it.
struct Load {
    machine: Box<Machine>,
    sequence: u64,
    value: Vec<u8>,
    body: Vec<u8>,
}

impl Load {
    fn new(value_bytes: usize) -> Load {
        let (machine, value) = (Box::new(Machine::new(CONFIG)), vec![7; value_bytes]);
        let mut load = Load { machine, sequence: 0, value, body: Vec::new() };
        load.open(0);
        load
    }

    fn apply(&mut self, kind: wire::Kind) {
        let applied = self.machine.apply(Elapsed::ZERO, kind, &self.body, &mut Vec::new());
        black_box(applied);
        self.body.clear();
    }

    fn open(&mut self, n: u64) {
        SessionOpen { session: session(n), ttl_ms: 60_000 }.encode(&mut self.body);
        self.apply(SessionOpen::KIND);
    }

    fn put(&mut self, n: u64) {
        self.sequence += 1;
        let (sequence, key) = (self.sequence, format!("key-{n:012}"));
        let (session, answered_below, version) = (session(0), sequence, 0);
        let (ttl_ms, expect, key, value) = (0, Expect::Any, key.as_bytes(), &self.value[..]);
        CachePut {
            call: Call { session, sequence, answered_below },
            version,
            ttl_ms,
            expect,
            key,
            value,
        }
        .encode(&mut self.body);
        self.apply(CachePut::KIND);
    }

    fn push(&mut self, n: u64) {
        self.sequence += 1;
        let (sequence, name) = (self.sequence, format!("queue-{}", n % 1_000));
        let (session, answered_below, priority) = (session(0), sequence, 0);
        let (name, payload) = (name.as_bytes(), &self.value[..]);
        QueuePush { call: Call { session, sequence, answered_below }, priority, name, payload }
            .encode(&mut self.body);
        self.apply(QueuePush::KIND);
    }

    fn acquire(&mut self, holder: u64, name: &str, mode: LockMode) {
        self.sequence += 1;
        let (sequence, name) = (self.sequence, name.as_bytes());
        let (session, answered_below, wait_ms, lease_ms) = (session(holder), sequence, 0, 90_000);
        LockAcquire {
            call: Call { session, sequence, answered_below },
            mode,
            wait_ms,
            lease_ms,
            name,
        }
        .encode(&mut self.body);
        self.apply(LockAcquire::KIND);
    }

    /// Adds about `mib` MiB of cache entries and messages. Returns the number of entries.
    fn fill(&mut self, mib: u64, report: bool) -> u64 {
        let cost = self.value.len() as u64 + 16 + engine::machine::cache::ENTRY_OVERHEAD_BYTES;
        let rows = (mib << 20) / cost;
        let mut laps = Laps::default();
        for n in 0..rows {
            laps.time(|| self.put(n));
            if n % 10 == 0 {
                laps.time(|| self.push(n));
            }
        }
        if report {
            println!("{rows} lines of {} bytes, a tenth as many messages", self.value.len());
            laps.print("put or push new entries, growth included");
        }
        rows
    }

    /// Fills the state machine with sessions that each hold ten locks.
    fn fill_with_locks(&mut self, report: bool) {
        let sessions = engine::limits::SESSIONS_MAX as u64 - 1;
        for n in 1..=sessions {
            self.open(n);
            (0..10).for_each(|at| self.acquire(n, &format!("lock-{n}-{at}"), LockMode::Exclusive));
        }
        // If the environment variable `SHARED_GRANTS` is set, add one lock with that many shared
        // holders.
        let shared = std::env::var("SHARED_GRANTS").ok().and_then(|n| n.parse().ok());
        (0..shared.unwrap_or(0)).for_each(|n| self.acquire(n + 1, "shared", LockMode::Shared));
        if report {
            println!("{sessions} sessions with ten locks each, {shared:?} share one");
        }
    }

    /// Measures puts with and without a concurrent snapshot. The puts change the state, which must
    /// be identical in all of the benchmark's repeated runs. So only the first run calls this,
    /// after its other measurements.
    fn measure_with_puts(&mut self, rows: u64) {
        let (mut turns, mut n) = (Laps::default(), 0);
        for _ in 0..2_000 {
            turns.time(|| (0..PUTS_PER_ITERATION).for_each(|at| self.put(draw(n + at, rows))));
            n += PUTS_PER_ITERATION;
        }
        turns.print("turn of 64 puts, no snapshot");
        let (mut slices, mut turns, mut out) = (Laps::default(), Laps::default(), Vec::new());
        self.machine.snapshot_begin(&mut out);
        while slices.time(|| self.machine.snapshot_slice(Slice::SHORT, &mut out))
            == SliceProgress::More
        {
            out.clear();
            turns.time(|| (0..PUTS_PER_ITERATION).for_each(|at| self.put(draw(n + at, rows))));
            n += PUTS_PER_ITERATION;
        }
        slices.print("slice of a snapshot between puts");
        turns.print("turn of 64 puts between slices");
    }
}

fn session(n: u64) -> [u8; 16] {
    let mut id = [7; 16];
    id[..8].copy_from_slice(&n.to_le_bytes());
    id
}

/// Returns the `n`th number of a pseudo-random sequence in `0..below`.
fn draw(n: u64, below: u64) -> u64 {
    (n.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 20) % below
}

/// The durations of the repetitions of one operation.
#[derive(Default)]
struct Laps(Vec<Duration>);

impl Laps {
    fn time<T>(&mut self, what: impl FnOnce() -> T) -> T {
        let began = thread_cpu();
        let result = what();
        self.0.push(thread_cpu() - began);
        result
    }

    fn print(&self, what: &str) {
        let (count, all) = (self.0.len().max(1), self.0.iter().sum::<Duration>());
        let (mean, longest) = (us(all) / count as f64, us(self.longest()));
        println!("  {what:<34} {count:>8} x {mean:>6.1} us, longest {longest:>6.0} us");
    }

    fn longest(&self) -> Duration {
        self.0.iter().copied().max().unwrap_or_default()
    }

    fn long(&self) -> usize {
        self.0.iter().filter(|lap| **lap > SHORT).count()
    }
}

fn us(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1e6
}

/// The duration and the page faults of each step of one run.
struct Run {
    stat: File,
    steps: BTreeMap<String, Vec<(Duration, u64)>>,
}

impl Run {
    fn new() -> Run {
        let stat = File::open("/proc/thread-self/stat").expect("Linux shows a thread's faults");
        Run { stat, steps: BTreeMap::new() }
    }

    fn step<T>(&mut self, what: &str, step: impl FnOnce() -> T) -> T {
        let faults = self.faults();
        let began = thread_cpu();
        let result = step();
        let took = thread_cpu() - began;
        let faults = self.faults() - faults;
        match self.steps.get_mut(what) {
            Some(steps) => steps.push((took, faults)),
            None => _ = self.steps.insert(what.to_string(), vec![(took, faults)]),
        }
        result
    }

    /// The number of minor page faults of this thread so far.
    fn faults(&self) -> u64 {
        let mut text = [0; 512];
        let length = self.stat.read_at(&mut text, 0).expect("it is there as long as the thread is");
        let text = String::from_utf8_lossy(&text[..length]);
        let behind_name = text.rsplit_once(')').expect("the name is in parentheses").1;
        behind_name.split_whitespace().nth(7).and_then(|n| n.parse().ok()).expect("the 10th field")
    }

    fn print(&self) {
        for (what, steps) in &self.steps {
            let steps = steps.iter().map(|(took, faults)| format!("{}/{faults}", took.as_nanos()));
            println!("STEPS\t{what}\t{}", steps.collect::<Vec<_>>().join(" "));
        }
    }
}

/// Performs one run, and prints the measurements of its steps for [`compare`].
fn run(mib: u64, state: &str, first: bool) {
    allocator::start(u64::MAX).expect("a thread can be started");
    let (mut run, mut load) = (Run::new(), Load::new(state.parse().unwrap_or(0)));
    let rows = match state {
        "locks" => {
            load.fill_with_locks(first);
            0
        }
        _ => load.fill(mib, first),
    };
    for n in 0..20_000 {
        run.step("0 nothing", || (0..50_000).fold(n, |sum: u64, n| black_box(sum ^ n)));
    }
    let (mut pieces, mut out) = (Vec::new(), Vec::new());
    run.step("1 begin", || load.machine.snapshot_begin(&mut out));
    loop {
        let progress = run.step("2 make", || {
            let progress = load.machine.snapshot_slice(Slice::SHORT, &mut out);
            if out.len() >= PIECE_BYTES || progress == SliceProgress::Done {
                let room = Vec::with_capacity(PIECE_BYTES + Slice::SHORT.bytes);
                pieces.push(std::mem::replace(&mut out, room));
            }
            progress
        });
        if progress == SliceProgress::Done {
            break;
        }
    }
    let mut restore = run.step("3 begin a restore", || Restore::new(CONFIG));
    let mut sum = Checksum::default();
    for piece in &pieces {
        run.step("4 check a piece", || sum.add(piece));
        run.step("5 feed a piece", || restore.feed(piece));
        while run.step("6 restore", || restore.slice(Slice::SHORT)) == Ok(Restored::More) {}
    }
    assert!(sum.is_valid(), "the checksum is right");
    let mut replaced = run.step("7 swap", || {
        let restored = Box::new(restore.finish().expect("the snapshot is whole"));
        std::mem::replace(&mut load.machine, restored)
    });
    while !pieces.is_empty() {
        let left = pieces.len().saturating_sub(PIECES_FREED);
        run.step("8 free pieces", || pieces.truncate(left));
    }
    while run.step("9 free", || replaced.free_slice(Slice::SHORT)) == SliceProgress::More {}
    run.step("9 free", || drop(replaced));
    load.machine.apply(Elapsed::ZERO, kind::TICK, &[], &mut Vec::new());
    assert_eq!(load.machine.status().cache_entries, rows);
    run.print();
    if first && rows > 0 {
        load.measure_with_puts(rows);
    }
}

/// Runs the benchmark named by `state` several times, each in a new process, and prints a table of
/// the results.
fn compare(mib: &str, state: &str) {
    let mut all: BTreeMap<String, Vec<Vec<(Duration, u64)>>> = BTreeMap::new();
    for n in 0..RUNS {
        let program = std::env::current_exe().expect("this program has a path");
        let mut child = Command::new(program);
        child.args(["run", mib, state, &n.to_string()]).stderr(Stdio::inherit());
        let child = child.output().expect("this program starts again");
        assert!(child.status.success(), "a run failed");
        for line in String::from_utf8(child.stdout).expect("a run prints text").lines() {
            let mut parts = line.split('\t').skip(1);
            let (Some(what), Some(steps)) = (parts.next(), parts.next()) else {
                println!("{line}");
                continue;
            };
            let steps =
                steps.split(' ').filter_map(|step| step.split_once('/')).map(|(ns, faults)| {
                    let numbers = (ns.parse().map(Duration::from_nanos), faults.parse());
                    (numbers.0.expect("a number"), numbers.1.expect("a number"))
                });
            all.entry(what.to_string()).or_default().push(steps.collect());
        }
    }
    println!(
        "  {:<18} {:>7} {:>7} | {:>7} {:>5} | {:>9} {:>5} | {:>9} {:>5} | {:>7} {:>5}",
        "us of CPU",
        "steps",
        "mean",
        "longest",
        ">1ms",
        "of least",
        ">1ms",
        "own",
        ">1ms",
        "faults",
        "most"
    );
    for (what, runs) in &all {
        let raw = Laps(runs.iter().flatten().map(|(took, _)| *took).collect());
        let steps = runs.iter().map(Vec::len).min().unwrap_or(0);
        let equal = runs.iter().all(|run| run.len() == steps);
        let least = |at: usize| runs.iter().map(|run| run[at].0).min().expect("there are runs");
        let least = Laps((0..steps).map(least).collect());
        let own = |at: usize| {
            let unfaulted = runs.iter().map(|run| run[at]).filter(|(_, faults)| *faults == 0);
            unfaulted.map(|(took, _)| took).min()
        };
        let own = Laps((0..steps).filter_map(own).collect());
        let faults = runs[0].iter().map(|(_, faults)| *faults);
        println!(
            "  {what:<18} {steps:>7} {:>7.1} | {:>7.0} {:>5} | {:>9.0} {:>5} | {:>9.0} {:>5} | {:>7} {:>5}{}",
            us(raw.0.iter().sum()) / raw.0.len().max(1) as f64,
            us(raw.longest()),
            raw.long(),
            us(least.longest()),
            least.long(),
            us(own.longest()),
            own.long(),
            faults.clone().sum::<u64>(),
            faults.max().unwrap_or(0),
            if equal { "" } else { ", and the runs differ" },
        );
    }
}

fn main() {
    let args: Vec<String> = std::env::args().skip(1).filter(|arg| !arg.starts_with("--")).collect();
    if let [command, mib, state, n] = &args[..]
        && command == "run"
    {
        return run(mib.parse().expect("a number of MiB"), state, n == "0");
    }
    let (mib, states) = match args.split_first() {
        Some((mib, states)) if mib.parse::<u64>().is_ok() => (mib.as_str(), states),
        _ => return println!("slices: not asked for (-- MIB [STATE...])"),
    };
    let usual = ["128", "1024", "1048576", "locks"].map(String::from);
    for state in if states.is_empty() { &usual } else { states } {
        compare(mib, state);
    }
}
