//! `tercet-bench chaos`: real nodes under faults and load.

use super::bench::{beneath, interrupts, write};
use super::{Failure, PlaceArguments};
use crate::chaos::kills::kills;
use crate::chaos::near::NearReport;
use crate::chaos::report::ChaosReport;
use crate::chaos::run::{RunConfig, run};
use crate::chaos::schedule::Fault;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use std::path::PathBuf;
use std::time::Duration;

/// Steps of a progress bar.
const BAR_STEPS: f64 = 1_000.0;

const HELP_AFTER: &str = "\
WHAT IT DOES:
  Starts real nodes, loads them with `mixed` (locks, a queue, a cache), `locks-contended` (16 names
  that everybody wants) and `deadlock` (transactions that wait for each other), and does to them what the
  schedule says. The seed decides the schedule, which is printed first. At the end every fault is undone and
  every node ready; then the loads stop, the queues are drained, and the checks are judged: exclusive locks
  never overlap and fences rise, of transactions in a circle the youngest is refused and nobody else, every
  acknowledged push is popped, a get gives the latest acknowledged put. Sessions live 3 s here.

A FILE UNDER LOCKS:
  Three processes take locks, trust them, and write to a file with the fence of their grant. The file refuses a
  fence lower than the highest that it has seen. In turn each process is stopped for longer than its session
  lives, so that it writes too late. Two grants never write with one fence, and whoever is refused finds in its
  guard that the lock is lost; anything else fails the run. They also take two locks in opposite order.

NEAR CACHES:
  Three processes with near caches read eight lines over and over, mostly from memory, while others write ever higher
  numbers to them. In turn each is stopped for longer than its lease, or killed. A read that gives less than what was
  acknowledged, or read by anybody, before it began fails the run. The second half of --kills has them too.

A TOPIC:
  Producers send to 32 groups, and consumers let a backlog grow into page files and take it away again. They nack, forget
  and die; midway the topic gets more partitions. The run fails for an acknowledged message that is lost, a wrong byte, a
  delivery that no timeout, nack or session's end allows, a group out of order, or one in two hands.

HTTP:
  Workers send each request to the next node, and retry there. They hold locks with and without a session, increment
  counters and use a queue, with idempotency keys. The run fails for two holders of a lock, a falling fence, a write that
  is lost or applied twice, a lock whose session has no token for it, or a kind of work that never succeeded.

REDIS:
  Clients take locks with SET NX PX, extend and release them with scripts, write registers with SET, and increment counters.
  After an error they change to the next node. The run fails for two holders of a lock within its TTL, a lock or an
  acknowledged write that is lost, a write that is applied twice or after its refusal, an error that no fault explains, or
  a kind of work that never succeeded.

FAULTS:
  kill-leader     the leader of a shard ends with SIGKILL, and starts again later
  kill-follower   another node does
  kill-majority   a majority does, the leader among it
  kill-all        all nodes do
  pause-leader    the leader is stopped (SIGSTOP) for longer than an election takes
  pause-long      the leader is stopped for longer than a session lives
  pause-all       all nodes are stopped for longer than a session lives
  cut-leader      the leader and the other nodes don't reach each other; clients reach all
  cut-halves      a majority and the rest don't reach each other
  cut-one-way     what the leader sends does not reach the other nodes; what they send reaches it
  cut-link        the leader and one other node don't reach each other
  link-down       neither nodes nor clients reach the leader
  disk-full       a node's disk has no byte left; it may end (E202), and starts again when there is room
  cut-all         all nodes are cut off from each other, alone, for 5 s to 90 s; in runs of 250 s or more for 60 s
                  or more
  take-files      a node that has finished starting may open no more files than it has open
  fill-connections  idle clients take all connections of a node, which may open 400 files, and insist on more;
                  its links and the clients that it has go on
  vanish-clients  a machine whose clients hold locks and wait is gone; its locks go to others when the sessions
                  end, at most 4.5 s and 2 s after the last sign of life, and its connections are let go within
                  73 s
  split           the shards double, from 4 to 8 and later to 16. The next fault begins meanwhile, and faults aim
                  at the shard that is being split. A split that has not finished 30 s after the last fault fails
                  the run, and so does a replica whose state differs from that of the others

THE FIRST WRITE:
  When the last fault has ended, new clients write to every shard until each has acknowledged one write. That
  takes at most 3 s after cuts and link-down, 5 s after pauses and what happens to clients or descriptors, and 10 s
  after kills and disk-full, whose nodes start first. Later fails the run. When the next fault comes too soon it is
  not judged; after cut-all it always is.

  The cuts, link-down and vanish-clients take network namespaces (root, or CAP_SYS_ADMIN and CAP_NET_ADMIN; the programs ip and
  nft). disk-full takes a mount (root or CAP_SYS_ADMIN). Where that is not allowed, the faults are named as
  NOT RUN, the others run, and the exit code is 4; leave them out with --faults to say that this is meant.

EXAMPLES:
  Five minutes with three nodes, and the figures into a file:
      tercet-bench chaos --nodes 3 --minutes 5 --seed 7 --json chaos.json

  Without what takes privileges:
      tercet-bench chaos --faults kill-leader,kill-all,pause-leader,pause-long

  A cut of all nodes for 60 s, and nothing else:
      tercet-bench chaos --minutes 2 --faults cut-all --hold 60

  Only how long writes stop when the leader is killed, twenty times:
      tercet-bench chaos --minutes 0 --kills 20

EXIT CODES:
    0  all that was asked for was done, and every check held
    1  a node ended without a reason, or was not ready in time after everything was healed, or the first write
       came too late, or something of vanished clients stayed too long, or nothing was served while a node's
       connections were taken, or the run could not begin; its logs and data stay
    2  a flag is not known or malformed
    3  a check failed: a promise of Tercet was broken; the nodes' logs and data stay
    4  faults that were asked for can't be done on this machine; with those that can every check held
  130  interrupted; everything is undone";

/// The arguments of `chaos`.
#[derive(Args, Debug)]
#[command(after_long_help = HELP_AFTER)]
pub(super) struct ChaosArguments {
    /// Nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,
    /// How long the faults and the loads run, at least a half; 0 = not at all.
    #[arg(long, default_value_t = 1.0, value_name = "M", value_parser = minutes)]
    minutes: f64,
    /// What decides which fault comes when.
    #[arg(long, default_value_t = 1, value_name = "S")]
    seed: u64,
    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "F[,F...]")]
    faults: Vec<Fault>,
    /// How long each fault lasts, in seconds [default: by chance]
    #[arg(long, value_name = "S", value_parser = seconds)]
    hold: Option<Duration>,
    /// After that: kill the leader so often, each time under a load of writes, and measure how long
    /// none succeeded.
    #[arg(long, default_value_t = 0, value_name = "N")]
    kills: u32,
    /// Have the nodes require TLS and tokens, from each other and from every worker.
    #[arg(long)]
    tls: bool,
    #[command(flatten)]
    place: PlaceArguments,
    /// Write the report here.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

fn minutes(text: &str) -> Result<f64, String> {
    let minutes: f64 = text.parse().map_err(|_| format!("\"{text}\" is no number"))?;
    match minutes == 0.0 || (0.5..=10_000.0).contains(&minutes) {
        true => Ok(minutes),
        false => Err("it is 0, or 0.5 to 10000".into()),
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    let seconds: f64 = text.parse().map_err(|_| format!("\"{text}\" is no number"))?;
    match (0.1..=600.0).contains(&seconds) {
        true => Ok(Duration::from_secs_f64(seconds)),
        false => Err("it is 0.1 to 600".into()),
    }
}

/// Runs it. Gives the number of broken promises.
pub(super) fn chaos(arguments: &ChaosArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let interrupted = interrupts();
    let data_dir = beneath(arguments.place.data_dir.clone())?;
    let mut report = ChaosReport::new(flags);
    if arguments.minutes > 0.0 {
        let all = Fault::ALL.to_vec();
        let faults = if arguments.faults.is_empty() { all } else { arguments.faults.clone() };
        let config = RunConfig {
            nodes: arguments.nodes,
            length: Duration::from_secs_f64(arguments.minutes * 60.0),
            seed: arguments.seed,
            faults,
            hold: arguments.hold,
            tercetd: arguments.place.tercetd.clone(),
            data_dir: data_dir.clone(),
            keep: arguments.place.keep(),
            is_secure: arguments.tls,
        };
        let bar = bar("faults and load");
        let ran =
            run(&config, &interrupted, &mut |done| bar.set_position((done * BAR_STEPS) as u64));
        bar.finish_and_clear();
        let ran = ran?;
        println!("{}", ran.table());
        report.run = Some(ran);
    }
    if arguments.kills > 0 {
        let place = (arguments.place.tercetd.clone(), data_dir.join("kills"));
        let bar = bar("kills of the leader");
        let (nodes, trials, seed) = (arguments.nodes, arguments.kills, arguments.seed);
        let killed = kills(nodes, trials, seed, place, arguments.tls, &interrupted, &mut |done| {
            bar.set_position((done * BAR_STEPS) as u64);
        });
        bar.finish_and_clear();
        let killed = killed?;
        println!("{}", killed.lines());
        report.kills = Some(killed);
    }
    // Only when nothing is to be kept there.
    let _ = std::fs::remove_dir(&data_dir);
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }
    verdict(&report)
}

fn verdict(report: &ChaosReport) -> Result<u64, Failure> {
    let violations = report.run.as_ref().map_or(0, |run| run.violations_total)
        + report.kills.as_ref().map_or(0, |kills| kills.violations_total);
    if violations > 0 {
        return Ok(violations);
    }
    let mut failures = report.run.as_ref().map_or_else(Vec::new, |run| run.failures.clone());
    let near = report.kills.as_ref().and_then(|kills| kills.near.as_ref());
    failures.extend(near.map_or_else(Vec::new, NearReport::missing));
    if !failures.is_empty() {
        return Err(Failure::Unhealed(failures.join("; ")));
    }
    let not_run = report.run.iter().flat_map(|run| &run.not_run);
    let names: Vec<&str> = not_run.map(|it| it.fault).collect();
    match names.is_empty() {
        true => Ok(0),
        false => Err(Failure::NotRun(names.join(", "))),
    }
}

/// A progress bar, which is only drawn on a terminal.
fn bar(what: &'static str) -> ProgressBar {
    let bar = ProgressBar::new(BAR_STEPS as u64);
    let style = ProgressStyle::with_template("{prefix:<26} [{bar:40}] {elapsed}");
    bar.set_style(style.expect("the template is well-formed").progress_chars("=> "));
    bar.set_prefix(what);
    bar
}
