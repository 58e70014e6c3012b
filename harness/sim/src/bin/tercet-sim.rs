//! `tercet-sim`: runs simulated clusters by seed. See `--help`.

use clap::Parser;
use simulator::{self as sim, Coverage, Failure, Options, Report};
use std::cell::Cell;
use std::io::Write;
use std::num::NonZeroUsize;
use std::process::ExitCode;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

/// The same as `tercetd`'s.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Simulates whole clusters deterministically, in virtual time.
///
/// A seed determines the whole run: the same seed prints the same trace hash. Exit codes: 0 all seeds
/// passed, 1 a liveness failure or a coverage gap, 2 a usage error, 3 a safety failure. A failed
/// assertion prints its message and the seed, then aborts.
#[derive(Parser)]
#[command(version, after_help = "Examples:\n  tercet-sim --seed 42\n  tercet-sim --count 2000")]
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
    /// The number of seeds to run in parallel [default: 1 per core]. Results are printed in order of completion.
    #[arg(long)]
    jobs: Option<NonZeroUsize>,
    /// Measure the simulation speed relative to real time: a fixed cluster of 3 nodes, about 100 calls per
    /// second, and 60 s of faults per seed.
    #[arg(long)]
    speed: bool,
    /// The maximum clock rate error, in parts per million [default: drawn from the seed, up to the 50,000
    /// that leases tolerate].
    #[arg(long)]
    clocks_off: Option<i32>,
    /// Print the coverage table: the count of each combination of request, options and outcome.
    #[arg(long)]
    cells: bool,
    /// Run and count only the seeds that use topics (1 in 5).
    #[arg(long, conflicts_with_all = ["seed", "speed"])]
    topics: bool,
    /// Simulate gateways and their callers in place of the ordinary clients.
    #[arg(long, conflicts_with_all = ["topics", "speed"])]
    gateways: bool,
    /// Simulate an administrator and tenants with permissions and quotas in place of the ordinary clients.
    #[arg(long, conflicts_with_all = ["topics", "speed", "gateways"])]
    auth: bool,
    /// Count messages, bytes and moves in clusters of these sizes, with 10 shards per node, in place of running seeds. Fails if
    /// the cost of a write differs by more than 10 % from that in the first.
    #[arg(long, value_name = "NODES,...", value_delimiter = ',', value_parser = clap::value_parser!(u32).range(3..=400), exclusive = true)]
    fleet: Vec<u32>,
    /// Double the shards once or twice during the faults, and aim faults at the steps of each split.
    #[arg(long, conflicts_with_all = ["topics", "speed", "gateways", "auth"])]
    splits: bool,
    /// The first seed.
    #[arg(long, default_value_t = 0)]
    from: u64,
    /// Enable this planted bug, and stop at the first seed that catches it (only in the build of `make mutants`).
    #[cfg(tercet_mutants)]
    #[arg(long)]
    mutant: Option<String>,
    /// Enable each planted bug in a process of its own, and print a table of the results. With `--auth` or `--splits`: only
    /// those of access control or of splits.
    #[cfg(tercet_mutants)]
    #[arg(long, conflicts_with_all = ["mutant", "seed"])]
    mutants: bool,
}

impl Args {
    fn options(&self, seed: u64) -> Options {
        let options = match self {
            Args { speed: true, .. } => Options::steady(seed),
            Args { gateways: true, .. } => Options::gateways(seed),
            Args { splits: true, .. } => Options::splits(seed),
            Args { auth: true, .. } => Options::auth(seed),
            _ => Options::small(seed),
        };
        Options { clocks_off_millionths: self.clocks_off, ..options }
    }
}

/// The number of seeds from which a run must reach every cell of the coverage table.
const CELLS_AFTER: u64 = 1_000;

thread_local! {
    /// The seed that this thread runs.
    static SEED: Cell<Option<u64>> = const { Cell::new(None) };
}

/// The results of the seeds that have ended.
#[derive(Default)]
struct Totals {
    failed: Vec<u64>,
    exit_code: u8,
    simulated: Duration,
    on_cpu: Duration,
    operations: u64,
    cells: Coverage,
}

impl Totals {
    /// Prints a seed's result and adds it.
    fn add(&mut self, seed: u64, result: Result<Report, Failure>) {
        let _together = std::io::stdout().lock();
        println!("seed {seed}");
        match result {
            Ok(report) => {
                self.simulated += report.elapsed;
                self.operations += report.operations;
                self.cells.join(&report.cells);
                say_passed(&report);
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
    #[cfg(tercet_mutants)]
    if args.mutants {
        return mutants::all(&args);
    }
    #[cfg(tercet_mutants)]
    let stops = match &args.mutant {
        Some(name) if !mutants::plant(name) => return ExitCode::from(2),
        planted => planted.is_some(),
    };
    #[cfg(not(tercet_mutants))]
    let stops = false;
    name_seed_on_panic();
    let began = Instant::now();
    let Totals { mut failed, exit_code, simulated, on_cpu, operations, cells } = run(&args, stops);
    // Not part of what a second run must print too.
    let simulated = simulated.as_secs_f64();
    eprintln!(
        "{operations} operations in {simulated:.0} simulated seconds ({:.0} per second): {:.0} times as fast as real time, {:.0} times by CPU time",
        operations as f64 / simulated,
        simulated / began.elapsed().as_secs_f64(),
        simulated / on_cpu.as_secs_f64()
    );
    let options = &args.options(0);
    if args.cells {
        cells.table(options).iter().for_each(|(cell, times)| println!("{times:>8}  {cell}"));
    }
    let is_full = args.seed.is_none() && !args.speed && !args.topics && !stops;
    let missing =
        if is_full && args.count >= CELLS_AFTER { cells.missing(options) } else { Vec::new() };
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

/// Runs the seeds on as many threads as are asked for. `stops`: no seed begins after one has failed.
fn run(args: &Args, stops: bool) -> Totals {
    let (first, count) = args.seed.map_or((args.from, args.count), |seed| (seed, 1));
    let seeds = (first..)
        .filter(|seed| !args.topics || sim::has_topics(&Options::small(*seed)))
        .take(count as usize);
    let shared = Mutex::new((seeds, Totals::default()));
    let lock = || shared.lock().expect("a panic ends the process");
    let next = || {
        let (seeds, totals) = &mut *lock();
        seeds.next().filter(|_| !stops || totals.failed.is_empty())
    };
    let work = || {
        while let Some(seed) = next() {
            SEED.set(Some(seed));
            let result = sim::run(args.options(seed));
            lock().1.add(seed, result);
        }
        lock().1.on_cpu += on_cpu();
    };
    // The speed is that of one core.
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

/// A failed assertion ends the process in every profile, and the last line names its seed.
fn name_seed_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let mut out = std::io::stdout().lock();
        report(panic);
        if let Some(seed) = SEED.get() {
            // Standard output may be closed: that may be the panic.
            let _ = writeln!(out, "seed {seed}");
        }
        std::process::abort();
    }));
}

/// Says what a run came to.
fn say_passed(report: &Report) {
    println!(
        "  passed: trace {:016x}, {} operations, {} events, {} crashes, {} stops on disk errors, {} snapshots, {} full WALs, {} membership changes, {} replicas removed, {} disks lost, {} disks damaged, {} meta shard voters, {} backups, {} notifications, {} subscribers dropped, {} requests staged, {} cross-shard messages, {} probes, {} cross-shard deadlocks, {:?}",
        report.trace,
        report.operations,
        report.events,
        report.crashes,
        report.stopped,
        report.snapshots,
        report.journals_full,
        report.changes,
        report.removed,
        report.lost,
        report.damaged,
        report.meta_voters,
        report.backups,
        report.pushes,
        report.cut_off,
        report.staged,
        report.mail,
        report.probes,
        report.deadlocks,
        report.elapsed
    );
}

/// How long this thread was on a CPU: others may use the machine too. Zero where the kernel doesn't say.
fn on_cpu() -> Duration {
    let said = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap_or_default();
    let nanos = said.split(' ').next().and_then(|nanos| nanos.parse().ok());
    Duration::from_nanos(nanos.unwrap_or(0))
}

#[cfg(tercet_mutants)]
mod mutants {
    //! Planted bugs. Each runs in its own process, because a bug cannot be disabled again.

    use super::Args;
    use engine::mutant::{self, Mutant};
    use std::process::{Command, ExitCode};
    use std::sync::{Mutex, mpsc};
    use std::thread;

    /// Plants the bug of this name.
    pub fn plant(name: &str) -> bool {
        let found = Mutant::ALL.iter().find(|(_, known, _)| *known == name);
        match found {
            Some((bug, _, _)) => mutant::plant(*bug),
            None => eprintln!("unknown mutant {name:?}; wire/src/mutant.rs lists the names"),
        }
        found.is_some()
    }

    /// Bugs that hardly ever show in a whole cluster. `make mutants WHAT=members` catches them.
    const ELSEWHERE: &[Mutant] =
        &[Mutant::ChangeBeforeOwnCommit, Mutant::ChangesOverlap, Mutant::AnyIncarnationVotes];

    /// Bugs that only a run with gateways reaches.
    const OF_GATEWAYS: &[Mutant] = &[
        Mutant::WaitOutlivesGateway,
        Mutant::TicketLosesPlace,
        Mutant::TicketNeverExpires,
        Mutant::UnclaimedGrantStays,
        Mutant::ClaimedGrantLapses,
        Mutant::LateAcquireLocksAgain,
        Mutant::CancelledAcquireReturns,
        Mutant::RetryCountsAgain,
        Mutant::WaitedGrantUnrecorded,
        Mutant::KeyForgottenEarly,
        Mutant::KeysNotRestored,
        Mutant::EndedLeaseReturns,
        Mutant::LeaseExpiresInLine,
        Mutant::CallDoesNotRenewOwner,
        Mutant::AbandonedKeyedGrantReleased,
        Mutant::AbandonedGrantKept,
        Mutant::RetryQueuesAnew,
        Mutant::HoldCountedFromAnswer,
        Mutant::WaitInLongSession,
    ];

    /// Whether only a run with principals reaches a bug. The quotas of queue namespaces need none.
    fn needs_auth(bug: Mutant, name: &str) -> bool {
        let is_of_queues = [Mutant::QuotaPassed, Mutant::QuotaForgetsDead].contains(&bug);
        name.starts_with("Auth") || (name.starts_with("Quota") && !is_of_queues)
    }

    /// Whether only a run with splits reaches a bug.
    fn needs_splits(name: &str) -> bool {
        let prefixes = ["Split", "GrowthSettings", "GrowthZones", "GrowthObserver"];
        prefixes.iter().any(|prefix| name.starts_with(prefix))
    }

    /// Runs all of them, one on each core, and says which were not caught.
    pub fn all(&Args { from, count, auth, splits, .. }: &Args) -> ExitCode {
        println!("| planted bug | what it does | seeds | caught by |\n|---|---|---|---|");
        let bugs = Mutant::ALL.iter().filter(|(bug, ..)| !engine::cluster::MUTANTS.contains(bug));
        let bugs = bugs.filter(|(bug, name, _)| !auth || needs_auth(*bug, name));
        let bugs = bugs.filter(|(_, name, _)| !splits || needs_splits(name));
        let bugs = Mutex::new(bugs.filter(|(bug, ..)| !ELSEWHERE.contains(bug)));
        let next = || bugs.lock().expect("nobody fails with it").next();
        let (tell, told) = mpsc::channel();
        let mut missed = 0;
        thread::scope(|scope| {
            for tell in vec![tell; super::cores()] {
                scope.spawn(move || {
                    while let Some(bug) = next() {
                        tell.send(hunt(bug, from, count)).expect("all rows are read");
                    }
                });
            }
            for (row, is_caught) in told {
                missed += u32::from(!is_caught);
                println!("{row}");
            }
        });
        println!("{missed} not caught");
        ExitCode::from(u8::from(missed > 0))
    }

    /// Runs seeds with one bug planted. Gives its row, and whether it was caught.
    fn hunt(&(bug, name, what): &(Mutant, &str, &str), from: u64, count: u64) -> (String, bool) {
        let program = std::env::current_exe().expect("this program has a path");
        let (from, count) = (from.to_string(), count.to_string());
        let run = Command::new(program)
            .args(["--mutant", name, "--from", &from, "--count", &count, "--jobs", "1"])
            .args(OF_GATEWAYS.contains(&bug).then_some("--gateways"))
            .args(needs_auth(bug, name).then_some("--auth"))
            .args(needs_splits(name).then_some("--splits"))
            .output()
            .expect("this program starts again");
        let seeds = String::from_utf8_lossy(&run.stdout);
        let after = seeds.lines().filter(|line| line.starts_with("seed ")).count();
        let how = match run.status.code() {
            Some(0) => None,
            Some(_) => seeds.lines().find_map(|line| line.trim().strip_prefix("FAILED, ")),
            None => Some("an engine assertion"),
        };
        let why = String::from_utf8_lossy(&run.stderr);
        let assertion = why.lines().find(|line| !line.is_empty() && !line.contains("panicked"));
        let by = match (how, run.status.code(), assertion) {
            (Some(_), None, Some(said)) => format!("assertion: {said}"),
            (Some(how), _, _) => how.to_string(),
            (None, _, _) => "**not caught**".to_string(),
        };
        (format!("| `{name}` | {what} | {after} | {} |", quoted(&by)), how.is_some())
    }

    /// Letters of what a run said that a table keeps.
    const SAID_MAX: usize = 140;

    /// What a run said, as a cell of a table.
    fn quoted(said: &str) -> String {
        let said = said.replace(['`', '|'], "'");
        let cut = if said.chars().count() > SAID_MAX { " ..." } else { "" };
        let kept: String = said.chars().take(SAID_MAX).collect();
        format!("`{}{cut}`", kept.trim_end())
    }
}
