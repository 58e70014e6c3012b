//! `tercet-bench chaos`: real nodes under faults and load.

use super::Failure;
use super::cluster::{NodeArguments, create_data_dir};
use super::files::write;
use super::signals::interrupts;
use crate::chaos::kills::{KillsConfig, kills};
use crate::chaos::near::NearReport;
use crate::chaos::profiles::ProfileReport;
use crate::chaos::report::ChaosReport;
use crate::chaos::run::{RunConfig, run};
use crate::chaos::schedule::Fault;
use crate::chaos::sick::{self, SickReport};
use crate::cluster::ClusterConfig;
use clap::Args;
use indicatif::{ProgressBar, ProgressStyle};
use std::path::{Path, PathBuf};
use std::time::Duration;
use wire::cache::redis::KeyLayout;

/// The number of steps in a full progress bar.
const BAR_STEPS: f64 = 1_000.0;

/// The server's default for `--election-timeout-max-ms`, for which the limits on recovery are set.
const ELECTION_TIMEOUT_MAX_USUAL: Duration = Duration::from_millis(300);

const HELP_AFTER: &str = "\
WHAT IT DOES:
  Starts real nodes, runs the scenarios `mixed`, `locks-contended` and `deadlock`, and injects faults. The seed
  determines the fault schedule, which is printed first. At the end, all faults are undone, the loads stop, and the
  queues are drained. The checks are those in `tercet-bench --help`, and those below. The session TTL is 3 s.

FENCING:
  Three processes hold locks and write to a file with their fencing tokens. The file refuses a token lower than the
  highest that it has seen. Each process in turn is paused for longer than its session TTL, so that it writes too late.
  The run fails if two grants have the same token, or if a refused writer's guard does not report the lock as lost.
  The processes also deadlock on purpose.

NEAR CACHES:
  Three processes read eight keys through near caches, while writers store increasing numbers. Each process in turn
  is killed, or paused for longer than its lease. A stale read fails the run. These processes also run during the
  second half of --kills.

A TOPIC:
  Producers send to 32 message groups. Consumers let the backlog grow into page files, and then drain it. They also nack
  messages, abandon them, and die. Midway, the topic gets more partitions. The run fails for a lost or corrupt message,
  a redelivery without cause, or a group that is delivered out of order or to two consumers at once.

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
  kill-leader     kill a shard's leader with SIGKILL, and restart it later
  kill-follower   the same for a follower
  kill-majority   the same for a majority that includes the leader
  kill-all        the same for all nodes
  pause-leader    pause the leader with SIGSTOP for longer than an election
  pause-long      pause the leader for longer than the session TTL
  pause-all       pause all nodes for longer than the session TTL
  cut-leader      partition the leader from the other nodes; clients still reach all nodes
  cut-halves      partition a majority from the rest
  cut-one-way     drop the leader's packets to the other nodes, but not theirs to the leader
  cut-link        partition the leader from one other node
  link-down       disconnect the leader from all nodes and clients
  disk-full       fill a node's disk; if the node exits (E202), restart it once there is space
  hung-disk       freeze the file system of the leader's volume
  slow-cpu        let the leader run for only 10 ms in each 100 ms
  thin-link       limit the leader's link to 5 Mbit/s in each direction
  unreachable     drop the clients' packets to the leader; the other nodes still reach it
  cut-all         partition all nodes from each other for 5 s to 90 s, with no other fault; for at least 60 s in
                  runs of 250 s or more
  take-files      lower a running node's open-file limit to its current use
  fill-connections  use up the connections of a node, which may open 400 files, with idle clients; its peer links
                  and existing clients must keep working
  vanish-clients  remove a host whose clients hold and wait for locks; the locks must be free within 6.5 s of the
                  last heartbeat, and the connections closed within 73 s
  split           the shards double, from 4 to 8 and later to 16. The next fault begins meanwhile, and faults aim
                  at the shard that is being split. A split that has not finished 30 s after the last fault fails
                  the run, and so does a replica whose state differs from that of the others

RECOVERY TIME:
  Whenever no fault is active, new clients write to every shard. The run fails unless each shard acknowledges a write
  within 3 s after a cut or link-down, 10 s after a kill or disk-full, and 5 s after any other fault. The check is
  skipped if the next fault begins first, which never happens after cut-all. --election-timeout extends these
  limits by the extra time that two elections take.

SICK NODES:
  With --sick, a client with the default TTL holds 32 locks, and keeps 64 puts of 512 bytes in flight. Each of
  kill-leader, hung-disk, disk-full, slow-cpu and thin-link hits a new cluster, and the puts from 7 s to 10 s later
  count. The run fails for a lost lock, or a median rate below 0.8 of that beside the killed node.

PRIVILEGES:
  The cuts, link-down, thin-link, unreachable and vanish-clients need network namespaces: root, or CAP_SYS_ADMIN and
  CAP_NET_ADMIN, and the programs ip, nft and tc. disk-full and hung-disk need a mount: root or CAP_SYS_ADMIN. Without
  these, such faults are reported as NOT RUN, the others run, and the exit code is 4. To skip them on purpose, list
  the others in --faults.

EXAMPLES:
  Five minutes with three nodes, with the results in a file:
      tercet-bench chaos --nodes 3 --minutes 5 --seed 7 --json chaos.json

  Only faults that need no privileges:
      tercet-bench chaos --faults kill-leader,kill-all,pause-leader,pause-long

  A cut of all nodes for 60 s, and nothing else:
      tercet-bench chaos --minutes 2 --faults cut-all --hold 60

  Nodes with 4 engines, each on a cloud volume, while they are profiled:
      tercet-bench chaos --cores 4 --volume cloud --election-timeout 500ms --profile

  Only how long writes stop when the leader is killed, twenty times:
      tercet-bench chaos --minutes 0 --kills 20

EXIT CODES:
    0  every requested fault was injected, and every check passed
    1  the run could not start, a node exited unexpectedly, recovery or the cleanup after vanished clients was too
       slow, or fill-connections blocked other clients; the logs and data are kept
    2  a flag is unknown or malformed
    3  a check failed: a guarantee was violated; the logs and data are kept
    4  this host cannot inject some requested faults; with the others, every check passed
  130  interrupted; everything is undone";

/// The arguments of `chaos`.
#[derive(Args, Debug)]
#[command(after_long_help = HELP_AFTER, args_override_self = true)]
pub(super) struct ChaosArguments {
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(3..=9))]
    nodes: u32,
    /// The duration of the faults and loads, in minutes: at least 0.5, or 0 to skip them.
    #[arg(long, default_value_t = 1.0, value_name = "M", value_parser = minutes)]
    minutes: f64,
    /// The seed of the fault schedule.
    #[arg(long, default_value_t = 1, value_name = "S")]
    seed: u64,
    /// The kinds of faults, separated by commas [default: all]
    #[arg(long, value_delimiter = ',', value_name = "F[,F...]")]
    faults: Vec<Fault>,
    /// The length of each fault, in seconds [default: random]
    #[arg(long, value_name = "S", value_parser = seconds)]
    hold: Option<Duration>,
    /// After the fault schedule, kill the leader this many times during writes, and measure how
    /// long writes pause each time.
    #[arg(long, default_value_t = 0, value_name = "N")]
    kills: u32,
    /// After the fault schedule, compare the rate of writes beside a sick node with that beside a
    /// dead one, in this many rounds of two minutes.
    #[arg(long, default_value_t = 0, value_name = "N")]
    sick: u32,
    /// Make the nodes require TLS and tokens, both from other nodes and from the test's clients.
    #[arg(long)]
    tls: bool,
    /// Record CPU profiles of all nodes throughout. The run fails if no profile succeeds.
    #[arg(long)]
    profile: bool,
    /// The layout of the Redis databases: single or spread.
    #[arg(long, default_value_t, value_name = "LAYOUT")]
    resp_layout: KeyLayout,
    /// The nodes' lowest election timeout, such as 500ms. The highest is twice as long [default:
    /// the server's]
    #[arg(long, value_name = "TIME", value_parser = election_timeout)]
    election_timeout: Option<Duration>,
    #[command(flatten)]
    node: NodeArguments,
    /// Write the report to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

impl ChaosArguments {
    fn cluster(&self, data_dir: &Path) -> ClusterConfig {
        let mut config = self.node.config(self.nodes, data_dir);
        if let Some(timeout) = self.election_timeout {
            config.set_election_timeout(timeout);
        }
        config
    }

    fn run_config(&self, data_dir: &Path, faults: Vec<Fault>) -> RunConfig {
        RunConfig {
            cluster: self.cluster(data_dir),
            election_allowance: self.election_allowance(),
            length: Duration::from_secs_f64(self.minutes * 60.0),
            seed: self.seed,
            faults,
            hold: self.hold,
            resp_layout: self.resp_layout,
            is_secure: self.tls,
            is_profiled: self.profile,
        }
    }

    /// Returns the extra time that two elections take, so that a split vote is no failure.
    fn election_allowance(&self) -> Duration {
        let timeout_max = 2 * self.election_timeout.unwrap_or_default();
        2 * timeout_max.saturating_sub(ELECTION_TIMEOUT_MAX_USUAL)
    }
}

fn election_timeout(text: &str) -> Result<Duration, String> {
    let timeout = wire::text::duration_in(text, Duration::from_millis(1))?;
    match (100..=5_000).contains(&timeout.as_millis()) {
        true => Ok(timeout),
        false => Err("it is 100ms to 5s".into()),
    }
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

/// Runs `tercet-bench chaos`, and returns the number of violations detected.
pub(super) fn chaos(arguments: &ChaosArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let interrupted = interrupts();
    let data_dir = create_data_dir(arguments.node.data_dir.clone())?;
    let mut report = ChaosReport::new(flags);
    if arguments.minutes > 0.0 {
        let all = Fault::ALL.to_vec();
        let faults = if arguments.faults.is_empty() { all } else { arguments.faults.clone() };
        let config = arguments.run_config(&data_dir, faults);
        let bar = bar("faults and load");
        let ran =
            run(&config, &interrupted, &mut |done| bar.set_position((done * BAR_STEPS) as u64));
        bar.finish_and_clear();
        let ran = ran?;
        println!("{}", ran.table());
        report.run = Some(ran);
    }
    if arguments.kills > 0 {
        let config = KillsConfig {
            cluster: arguments.cluster(&data_dir.join("kills")),
            trials: arguments.kills,
            seed: arguments.seed,
            is_secure: arguments.tls,
            is_profiled: arguments.profile,
        };
        let bar = bar("kills of the leader");
        let killed = kills(config, &interrupted, &mut |done| {
            bar.set_position((done * BAR_STEPS) as u64);
        });
        bar.finish_and_clear();
        let killed = killed?;
        println!("{}", killed.lines());
        report.kills = Some(killed);
    }
    if arguments.sick > 0 {
        let config = arguments.run_config(&data_dir, sick::FAULTS.to_vec());
        let bar = bar("sick nodes");
        let compared = sick::compare(&config, arguments.sick, &interrupted, &mut |done| {
            bar.set_position((done * BAR_STEPS) as u64);
        });
        bar.finish_and_clear();
        let compared = compared?;
        println!("{}", compared.table());
        report.sick = Some(compared);
    }
    // Remove the directory only if it is empty, so that data which was kept on purpose survives.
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
    let profiles = report.kills.as_ref().and_then(|kills| kills.profiles.as_ref());
    failures.extend(profiles.and_then(ProfileReport::failure));
    failures.extend(report.sick.iter().flat_map(SickReport::failures));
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

/// Creates a progress bar, which is only drawn on a terminal.
fn bar(what: &'static str) -> ProgressBar {
    let bar = ProgressBar::new(BAR_STEPS as u64);
    let style = ProgressStyle::with_template("{prefix:<26} [{bar:40}] {elapsed}");
    bar.set_style(style.expect("the template is well-formed").progress_chars("=> "));
    bar.set_prefix(what);
    bar
}
