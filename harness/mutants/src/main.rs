//! `make mutants`: tests the checkers by planting known bugs.
//!
//! Each bug is a replacement of source text (`catalog`). All are injected into one copy of the tree
//! (`inject`), which is built once. Each bug names a *detector*, the test or simulation that should
//! catch it. The detector runs with only that bug enabled, and must fail (`detect`).

mod catalog;
mod detect;
mod inject;
mod locate;
#[cfg(test)]
mod tests;

use catalog::Detector;
use clap::Parser;
use detect::{Failure, Program, Search};
use std::collections::btree_map::{BTreeMap, Entry};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::thread;
use std::time::Instant;

type Result<T, E = Box<dyn std::error::Error>> = std::result::Result<T, E>;

/// Plants the bugs of harness/mutants/bugs, and fails unless each is caught. Run it in the root of
/// the source tree.
#[derive(Parser)]
struct Args {
    /// The directory in which the source tree is copied and built.
    #[arg(long)]
    dir: PathBuf,
    /// The cargo profile. Both optimize the simulator: `dev` rebuilds sooner, and `release` runs
    /// faster.
    #[arg(long, default_value = "dev")]
    profile: String,
    /// Run only these detectors.
    #[arg(long, value_delimiter = ',')]
    detectors: Vec<Detector>,
    /// The maximum number of seeds for each bug.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// Write each seed that catches a bug into the catalog. Any change to the simulator changes
    /// what a seed does.
    #[arg(long)]
    renew: bool,
    /// Plant only the bugs with these names.
    #[arg(value_delimiter = ',')]
    bugs: Vec<String>,
}

fn main() -> ExitCode {
    match run(&Args::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(args: &Args) -> Result<()> {
    let catalog = catalog::load(Path::new("."))?;
    if let Some(name) = args.bugs.iter().find(|name| !catalog.contains_key(*name)) {
        return Err(format!("harness/mutants/bugs has no bug named {name}").into());
    }
    let dir = std::path::absolute(&args.dir)?;
    let copy = dir.join("tree");
    inject::write_copy(Path::new("."), &copy, &catalog)?;

    let (mut jobs, mut programs) = (Vec::new(), BTreeMap::new());
    for (number, (name, bug)) in catalog.iter().enumerate() {
        for detector in &bug.caught_by {
            if is_selected(&args.bugs, name) && is_selected(&args.detectors, detector) {
                let (program, _) = detector.invocation();
                if let Entry::Vacant(entry) = programs.entry(program) {
                    entry.insert(program.build(&copy, &dir.join("target"), &args.profile)?);
                }
                jobs.push((number, name, bug, *detector));
            }
        }
    }
    if jobs.is_empty() {
        return Err("none of these bugs is assigned to these detectors".into());
    }

    let (next, missed) = (AtomicUsize::new(0), AtomicUsize::new(0));
    let catalog_files = Mutex::new(());
    let work = || {
        while let Some(&(number, name, bug, detector)) = jobs.get(next.fetch_add(1, Relaxed)) {
            let program = &programs[&detector.invocation().0];
            let scope = bug.scope.as_deref().unwrap_or_default();
            let began = Instant::now();
            let search = Search {
                program,
                detector,
                bug: number,
                scope,
                first_seed: bug.seed,
                seeds: args.seeds,
                alone: bug.alone,
            };
            let outcome = match search.run() {
                Ok(Failure { seed: Some(seed), message }) => {
                    if args.renew && detector.invocation().0 == Program::Simulator {
                        // Each seed is written at once, so that an interrupted run keeps what it
                        // has found.
                        let _editing = catalog_files.lock();
                        if let Err(error) = catalog::renew_seed(Path::new("."), name, seed) {
                            eprintln!("error: the seed of {name} was not recorded: {error}");
                        }
                    }
                    format!("seed {seed}: {message}")
                }
                Ok(Failure { seed: None, message }) => message,
                Err(reason) => {
                    missed.fetch_add(1, Relaxed);
                    format!("NOT CAUGHT, {reason}. {}", bug.description)
                }
            };
            println!("{name} ({detector:?}, {} s): {outcome:.200}", began.elapsed().as_secs());
        }
    };
    thread::scope(|scope| {
        for _ in 0..thread::available_parallelism().map_or(1, usize::from) {
            scope.spawn(work);
        }
    });

    summarize(missed.into_inner(), jobs.len())
}

fn summarize(missed: usize, searches: usize) -> Result<()> {
    if missed > 0 {
        return Err(format!("{missed} of {searches} searches missed their bug").into());
    }

    println!("all {searches} searches caught their bug");
    Ok(())
}

/// Returns whether `item` is in `selection`. An empty selection matches every item.
fn is_selected<T: PartialEq>(selection: &[T], item: &T) -> bool {
    selection.is_empty() || selection.contains(item)
}
