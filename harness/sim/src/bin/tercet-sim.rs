//! `tercet-sim`: runs simulated clusters by seed. See `--help`.

use clap::Parser;
use simulator::{
    self as sim, Coverage, Failure, Feature, Features, KnownFault, Options, Report, Shape,
};
use std::cell::Cell;
use std::collections::BTreeMap;
use std::io::Write;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// The allocator that `tercetd` uses too.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates whole clusters deterministically, in virtual time.
///
/// Each seed draws the features that run side by side. A feature's flag forces it on, and flags
/// combine freely.
///
/// A seed and those flags determine the whole run, and its trace hash. Exit codes: 0 all seeds
/// passed, 1 a liveness failure or a coverage gap, 2 a usage error, 3 a safety failure. A failed
/// assertion prints its message and the seed, then aborts.
#[derive(Parser)]
#[command(
    version,
    after_help = "Examples:\n  tercet-sim --seed 42\n  tercet-sim --count 2000\n  tercet-sim --subscriptions --auth --only"
)]
struct Args {
    /// Run only this seed.
    #[arg(long)]
    seed: Option<u64>,
    /// Print the seed's requests, replies, committed entries and crashes.
    #[arg(long, requires = "seed")]
    verbose: bool,
    /// The number of seeds to run.
    #[arg(long, default_value_t = 200)]
    count: u64,
    /// The number of seeds to run in parallel [default: 1 per core]. Results are printed in order
    /// of completion.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Measure the simulation speed relative to real time: a fixed cluster of 3 nodes, about 100
    /// calls per second, and 60 s of faults per seed.
    #[arg(long)]
    speed: bool,
    /// The maximum clock rate error, in parts per million [default: drawn from the seed, up to the
    /// 50,000 that leases tolerate].
    #[arg(long)]
    clocks_off: Option<i32>,
    /// Print the coverage table: the count of each combination of request, options and outcome.
    #[arg(long)]
    cells: bool,
    #[command(flatten, next_help_heading = "Features")]
    forced: Forced,
    /// Draw no further features.
    #[arg(long)]
    only: bool,
    /// Give each node 16 engines, and the cluster 96 shards.
    #[arg(long, conflicts_with = "speed")]
    largest: bool,
    /// Run only the drill in which one node is half broken, and its cost is checked.
    #[arg(long, conflicts_with_all = ["speed", "largest", "Forced"])]
    sick_node: bool,
    /// Instead of running seeds, count messages, bytes and replica moves in clusters of these
    /// sizes, with 10 shards per node. Fails if the cost of a write differs by more than 10 % from
    /// its cost in the first cluster.
    #[arg(long, value_name = "NODES,...", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(3..=400), exclusive = true)]
    fleet: Vec<u32>,

    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Start no further seed after one has failed, and do not check coverage.
    #[arg(long)]
    fail_fast: bool,
}

/// The features that every seed must have.
#[derive(clap::Args)]
#[group(conflicts_with = "speed")]
struct Forced {
    /// Native clients of locks, plain queues and the cache.
    #[arg(long)]
    clients: bool,
    /// Near caches in all native clients.
    #[arg(long)]
    near_caches: bool,
    /// Producers, consumers and an operator of topics.
    #[arg(long)]
    topics: bool,
    /// Subscriptions, which the topics' clients create, change and delete.
    #[arg(long)]
    subscriptions: bool,
    /// Gateways and their callers.
    #[arg(long)]
    gateways: bool,
    /// An administrator, and tenants with permissions and quotas. The other clients may be tenants
    /// too.
    #[arg(long)]
    auth: bool,
    /// The Redis port's pipelines, transactions and conversions.
    #[arg(long)]
    redis: bool,
    /// Little memory and disk space, so that shards lend their budgets and refuse writes.
    #[arg(long)]
    tight: bool,
    /// Shard splits, with faults at each of their steps.
    #[arg(long)]
    splits: bool,
    /// A rolling upgrade, with rollbacks.
    #[arg(long)]
    upgrades: bool,
}

impl Forced {
    fn has(&self, feature: Feature) -> bool {
        match feature {
            Feature::Clients => self.clients,
            Feature::NearCaches => self.near_caches,
            Feature::Topics => self.topics,
            Feature::Subscriptions => self.subscriptions,
            Feature::Gateways => self.gateways,
            Feature::Auth => self.auth,
            Feature::Redis => self.redis,
            Feature::Tight => self.tight,
            Feature::Splits => self.splits,
            Feature::Upgrades => self.upgrades,
        }
    }
}

impl Args {
    fn options(&self, seed: u64) -> Options {
        let forced: Features = Feature::ALL.into_iter().filter(|it| self.forced.has(*it)).collect();
        let options = match self {
            Args { speed: true, .. } => Options::steady(seed),
            Args { only: true, .. } => Options::only(seed, forced),
            _ => Options::drawn(seed, forced),
        };

        let shape = if self.largest { Shape::Largest } else { options.shape };
        Options { shape, clocks_off_millionths: self.clocks_off, ..options }
    }

    /// Returns the cells that a run of this length should have reached, and has not.
    fn coverage_gaps(&self, cells: &Coverage) -> Vec<String> {
        let is_narrow = self.speed || self.only || self.largest || self.sick_node;
        let is_partial = is_narrow || self.seed.is_some() || self.fail_fast;
        match self.count {
            _ if is_partial => Vec::new(),
            CELLS_AFTER.. => cells.missing(),
            PAIRS_AFTER.. => cells.missing_pairs(),
            _ => Vec::new(),
        }
    }
}

/// In a run of at least this many seeds, each pair of features must act on the same shard.
const PAIRS_AFTER: u64 = 500;
/// A run of at least this many seeds must reach every cell of the coverage table. The rarest occur
/// once in about 2,000.
const CELLS_AFTER: u64 = 10_000;

thread_local! {
    /// The options of the seed that this thread runs.
    static RUNNING: Cell<Option<Options>> = const { Cell::new(None) };
}

/// The combined results of the simulation runs that have finished.
#[derive(Default)]
struct Totals {
    failed: Vec<u64>,
    exit_code: u8,
    simulated: Duration,
    on_cpu: Duration,
    operations: u64,
    cells: Coverage,
    /// The number of seeds in which each known fault occurred.
    known_faults: BTreeMap<KnownFault, u64>,
}

impl Totals {
    /// Prints a seed's result and adds it to the totals.
    fn add(&mut self, Options { seed, features, .. }: Options, result: Result<Report, Failure>) {
        let _together = std::io::stdout().lock();
        println!("seed {seed}: {features:?}");
        match result {
            Ok(report) => {
                self.simulated += report.elapsed;
                self.operations += report.operations;
                self.cells.join(&report.cells);
                print_report(&report);
                for fault in report.known_faults {
                    println!("  known fault: {fault}");
                    *self.known_faults.entry(fault).or_default() += 1;
                }
            }
            Err(failure) => {
                println!("  FAILED, {failure}");
                self.failed.push(seed);
                self.exit_code = self.exit_code.max(match failure {
                    Failure::Liveness(_) => 1,
                    Failure::Safety(_) => 3,
                });
            }
        }
    }
}

fn main() -> ExitCode {
    let args = Args::parse();
    if args.verbose {
        sim::print_events();
    }
    if !args.fleet.is_empty() {
        return fleets(&args.fleet);
    }

    name_seed_on_panic();
    let began = Instant::now();
    let Totals { mut failed, exit_code, simulated, on_cpu, operations, cells, known_faults } =
        run(&args);
    // Timings go to stderr, so that stdout depends only on the seeds.
    let simulated = simulated.as_secs_f64();
    eprintln!(
        "{operations} operations in {simulated:.0} simulated seconds ({:.0} per second): {:.0} times as fast as real time, {:.0} times by CPU time",
        operations as f64 / simulated,
        simulated / began.elapsed().as_secs_f64(),
        simulated / on_cpu.as_secs_f64()
    );
    if args.cells {
        cells.table().iter().for_each(|(cell, times)| println!("{times:>8}  {cell}"));
    }
    for (fault, seeds) in known_faults {
        println!("known fault in {seeds} seeds: {fault}");
    }
    let missing = args.coverage_gaps(&cells);
    missing.iter().for_each(|cell| println!("coverage gap: {cell}"));
    if !failed.is_empty() {
        failed.sort_unstable();
        println!("failed seeds: {failed:?}");
    }
    println!("{} failed", failed.len() + missing.len());
    ExitCode::from(exit_code.max(u8::from(!missing.is_empty())))
}

fn fleets(sizes: &[u32]) -> ExitCode {
    println!("{}", sim::FleetReport::HEADING);
    let (mut first, mut change) = (None, 0_f64);
    for size in sizes {
        match sim::run_fleet(*size) {
            Ok(report) => {
                println!("{report}");
                change = change.max(report.write_cost_change(first.get_or_insert(report.clone())));
            }
            Err(why) => {
                println!("{size} nodes FAILED: {why}");
                return ExitCode::FAILURE;
            }
        }
    }
    println!("the cost of a write differs by at most {:.1} %", 100.0 * change);
    ExitCode::from(u8::from(change > 0.1))
}

/// Simulates the selected seeds on `--jobs` threads, and returns their combined results.
fn run(args: &Args) -> Totals {
    let (first, count) = args.seed.map_or((args.from, args.count), |seed| (seed, 1));
    let seeds = (first..).take(count as usize);
    let shared = Mutex::new((seeds, Totals::default()));
    let lock = || shared.lock().expect("a panic ends the process");
    let next = || {
        let (seeds, totals) = &mut *lock();
        seeds.next().filter(|_| !args.fail_fast || totals.failed.is_empty())
    };
    let work = || {
        while let Some(seed) = next() {
            let options = args.options(seed);
            RUNNING.set(Some(options));
            let result = if args.sick_node { sim::run_sick_node(seed) } else { sim::run(options) };
            lock().1.add(options, result);
        }
        lock().1.on_cpu += on_cpu();
    };
    // `--speed` measures one core, so it defaults to one job.
    let jobs = args.jobs.map_or_else(|| if args.speed { 1 } else { cores() }, usize::from);
    thread::scope(|scope| {
        for _ in 1..jobs {
            scope.spawn(work);
        }
        work();
    });
    std::mem::take(&mut lock().1)
}

fn cores() -> usize {
    thread::available_parallelism().map_or(1, usize::from)
}

/// Installs a panic hook that prints the seed as the last line, and aborts the process in every
/// build profile.
fn name_seed_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let mut out = std::io::stdout().lock();
        report(panic);
        if let Some(Options { seed, features, .. }) = RUNNING.get() {
            // Ignore a write error, because a closed standard output may be the cause of the panic.
            let _ = writeln!(out, "seed {seed}: {features:?}");
        }
        std::process::abort();
    }));
}

fn print_report(report: &Report) {
    println!(
        "  passed: trace {:016x}, {} engines, {} shards, {} operations, {} events, {} crashes, {} stops on disk errors, {} snapshots, {} full WALs, {} membership changes, {} replicas removed, {} disks lost, {} disks damaged, {} meta shard voters, {} backups, {} notifications, {} subscribers dropped, {} requests staged, {} calls joined a run, {} cross-shard messages, {} probes, {} cross-shard deadlocks, {:?}",
        report.trace,
        report.engines,
        report.shards,
        report.operations,
        report.events,
        report.crashes,
        report.stopped,
        report.snapshots,
        report.wal_full,
        report.changes,
        report.removed,
        report.lost,
        report.damaged,
        report.meta_voters,
        report.backups,
        report.notifications,
        report.cut_off,
        report.staged,
        report.calls_joined,
        report.shard_messages,
        report.probes,
        report.deadlocks,
        report.elapsed
    );
}

/// The CPU time of this thread, or zero if the kernel does not report it.
fn on_cpu() -> Duration {
    let stats = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = stats.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}
