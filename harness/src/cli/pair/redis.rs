//! `tercet-bench redis`: the Redis port against Valkey. `valkey-benchmark` sends plain commands,
//! and [`crate::scripts`] and [`crate::mixes`] the others.
//!
//! All clients connect to one node, which in a cluster of three does not lead database 0. An error
//! reply fails the run.

use super::program::{Program, find, version};
use super::systems::{POLL_INTERVAL, Port, Systems, SystemsArguments, TIMEOUT, nodes};
use super::{Sampler, rounds};
use crate::cli::Failure;
use crate::cli::units;
use crate::cluster::Credentials;
use crate::cluster::resp::{Reply, Resp};
use crate::cluster::usage::Usage;
use crate::mixes::Mix;
use crate::report::ratios;
use crate::scripts::{Load, Measured, Work};
use clap::{Args, value_parser};
use paired::{Comparison, Goal, Sample};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use wire::cache::redis::KeyLayout;

const CLIENTS: u32 = 64;
const KEYS: i64 = 100_000;
const LOAD_BATCH: usize = 1_000;
const WARM_UP_RUNS: u32 = 3;
const WARM_UP_SECONDS: f64 = 0.25;
/// The benchmark cases. A plain command's is named `<command>-<pipeline depth>`.
const ROWS: [&str; 10] = [
    "set-1",
    "set-16",
    "get-1",
    "get-16",
    "lock",
    "lock-shared",
    "limiter",
    "mixed",
    "shared-key",
    "mset",
];
/// Each case's goal in the single layout, with one node and with three.
const GOALS: [[f64; 2]; 10] = [
    [1.0, 0.7],
    [1.7, 1.1],
    [1.1, 0.9],
    [1.2, 1.0],
    [1.1, 0.7],
    [1.0, 0.7],
    [1.1, 0.7],
    [1.0, 0.7],
    [0.9, 0.6],
    [1.0, 0.6],
];
/// The start of a generated case's name, and its goal with one node.
const GENERATED: &str = "mix ";
const GENERATED_GOAL: f64 = 0.3;

#[derive(Args, Debug)]
pub(in crate::cli) struct RedisArguments {
    #[command(flatten)]
    systems: SystemsArguments,
    /// The layout of Tercet's databases: single or spread.
    #[arg(long, default_value = "single")]
    layout: KeyLayout,
    /// The cases to measure: a command with its pipeline depth, a lock and its release on a
    /// connection each or on one shared connection, a rate limiter's script, pipelines of reads,
    /// writes and transactions, Lua scripts that share a key, or MSETs of 1,000 keys.
    #[arg(long, value_delimiter = ',', value_parser = ROWS, default_values = ROWS)]
    rows: Vec<String>,
    /// Measure this many generated mixes of commands, sizes and contention instead, and check first
    /// that they get Valkey's replies.
    #[arg(long, value_name = "N", conflicts_with = "rows")]
    generated: Option<u64>,
    /// The seed of the first generated mix.
    #[arg(long, default_value_t = 0, value_name = "SEED", requires = "generated")]
    from: u64,
    /// The node counts of the Tercet clusters to measure.
    #[arg(long, value_delimiter = ',', value_parser = nodes, default_value = "1,3")]
    nodes: Vec<u32>,
    /// The number of times that each case is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The approximate duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2.0, value_name = "T", value_parser = units::seconds)]
    seconds: f64,
    /// The size of each value, in bytes.
    #[arg(long, default_value_t = 128, value_name = "N", value_parser = units::within(units::bytes, 1..=u32::MAX))]
    value_bytes: u32,
}

struct Rig {
    sampler: Sampler,
    benchmark: PathBuf,
    systems: Systems,
    value_bytes: u32,
}

pub(in crate::cli) fn redis(arguments: &RedisArguments) -> Result<u64, Failure> {
    let &RedisArguments { ref nodes, layout, seconds, value_bytes, from, .. } = arguments;
    let seeds = from..from.saturating_add(arguments.generated.unwrap_or(0));
    let generated = Vec::from_iter(seeds.clone().map(|seed| format!("{GENERATED}{seed}")));
    let rows = if generated.is_empty() { &arguments.rows } else { &generated };

    let (sampler, benchmark) = (Sampler::new(), find("benchmark")?);
    let systems = Systems::start(&arguments.systems, nodes, Port::Redis(layout))?;
    let (mut rig, sides) = (Rig { sampler, benchmark, systems, value_bytes }, nodes.len() + 1);
    (0..sides).try_for_each(|side| rig.write_keys(side))?;
    seeds.clone().try_for_each(|seed| rig.compare_replies(seed, sides))?;

    eprintln!("warming up");
    let mut rates = vec![vec![0.0; sides]; rows.len()];
    for (row, rates) in rows.iter().zip(&mut rates) {
        for (side, rate) in rates.iter_mut().enumerate() {
            (0..WARM_UP_RUNS)
                .try_for_each(|_| rig.run(row, side, WARM_UP_SECONDS, rate).map(drop))?;
        }
    }
    let mut table: Vec<_> = rows.iter().map(|row| comparison(row, nodes, layout)).collect();
    for _ in rounds(arguments.rounds) {
        for ((row, comparison), rates) in rows.iter().zip(&mut table).zip(&mut rates) {
            comparison.round(|side| {
                rig.systems.wait_until_quiet();
                rig.run(row, side, seconds, &mut rates[side])
            })?;
        }
    }
    // Check that the preloaded keys are still there, as evidence that the measured GETs were hits.
    (0..sides).try_for_each(|side| {
        rig.for_each_batch(|keys| {
            rig.call(
                side,
                &Vec::from_iter(keys.iter().map(|it| vec!["EXISTS", it])),
                &Reply::Integer(1),
            )
        })
    })?;
    println!("{}", rig.systems.description);
    let (client, rounds) = (version(&rig.benchmark), arguments.rounds);
    println!(
        "{client}: {CLIENTS} clients, {KEYS} random keys, {value_bytes}-byte values, {rounds} rounds of about {seconds} s."
    );
    let details = ["p50 ms", "p99 ms", "server CPU us/op", "client CPU us/op"];
    println!("{}", ratios::render(&table, &details));
    seeds.for_each(|seed| println!("{GENERATED}{seed}: {}", Mix::generated(seed)));
    Ok(0)
}

fn comparison(row: &str, sizes: &[u32], layout: KeyLayout) -> Comparison {
    let goal = |nodes: u32| match ROWS.iter().position(|it| *it == row) {
        Some(at) => Some(GOALS[at][usize::from(nodes > 1)]),
        None => (nodes == 1).then_some(GENERATED_GOAL),
    };
    sizes.iter().fold(Comparison::new(&format!("{row}, ops/s"), "Valkey"), |it, nodes| {
        let goal = goal(*nodes).filter(|_| layout == KeyLayout::Single);
        it.with(&format!("Tercet x {nodes}"), goal.map(Goal::RateAtLeast))
    })
}

impl Rig {
    /// Takes one sample. `rate` is the previous sample's throughput, and is then updated.
    fn run(
        &mut self,
        row: &str,
        side: usize,
        seconds: f64,
        rate: &mut f64,
    ) -> Result<Sample, Failure> {
        match row {
            "lock" => self.run_scripts(Work::Lock, CLIENTS, side, seconds),
            "lock-shared" => self.run_scripts(Work::Lock, 1, side, seconds),
            "limiter" => self.run_scripts(Work::Limit, CLIENTS, side, seconds),
            "mixed" => self.run_mix(&Mix::pipelined(self.value_bytes as usize), side, seconds),
            "shared-key" => self.run_mix(&Mix::shared_key(), side, seconds),
            "mset" => self.run_mix(&Mix::bulk(), side, seconds),
            _ if let Some(seed) = row.strip_prefix(GENERATED) => {
                self.run_mix(&Mix::generated(seed.parse().expect("it is a seed")), side, seconds)
            }
            _ => self.run_commands(row, side, seconds, rate),
        }
    }

    fn run_mix(&self, mix: &Mix, side: usize, seconds: f64) -> Result<Sample, Failure> {
        self.sampler.check_interrupt()?;
        let run = || mix.run(self.address(side), Duration::from_secs_f64(seconds));
        mix.fill(self.address(side))
            .and_then(|()| self.sample(side, run))
            .map_err(|why| Failure::Compared(format!("{mix} on {}: {why}", name(side))))
    }

    /// Checks that a generated mix gets the same replies from all sides.
    fn compare_replies(&self, seed: u64, sides: usize) -> Result<(), Failure> {
        let mix = Mix::generated(seed);
        let failed = |why: String| Failure::Compared(format!("{GENERATED}{seed} ({mix}): {why}"));
        let replies = |side| {
            let replies = mix.replies(self.address(side), &format!("check{seed}"));
            replies.map_err(|why| failed(format!("{why} from {}", name(side))))
        };

        let expected = replies(0)?;
        for side in 1..sides {
            let found = replies(side)?;
            let lines =
                |bytes| <[u8]>::split(bytes, |byte| *byte == b'\n').map(String::from_utf8_lossy);
            if let Some((expected, found)) =
                lines(&expected).zip(lines(&found)).find(|(a, b)| a != b)
            {
                return Err(failed(format!(
                    "Valkey replied {expected:.80}, and Tercet {found:.80}"
                )));
            }
        }
        Ok(())
    }

    /// Runs a load of this process, and adds the CPU time for each operation.
    fn sample(
        &self,
        side: usize,
        run: impl FnOnce() -> io::Result<Measured>,
    ) -> io::Result<Sample> {
        let cpu = || [self.systems.cpu_seconds(side), Usage::of(std::process::id()).cpu_seconds];
        let before = cpu();
        let Measured { done: (count, rate), millis: [p50, p99] } = run()?;
        let after = cpu();

        let [server, client] = [0, 1].map(|at| (after[at] - before[at]) * 1e6 / count as f64);
        Ok(vec![rate, p50, p99, server, client])
    }

    fn run_scripts(
        &self,
        work: Work,
        connections: u32,
        side: usize,
        seconds: f64,
    ) -> Result<Sample, Failure> {
        self.sampler.check_interrupt()?;
        let (address, failed) = (self.address(side), |why: String| {
            Failure::Compared(format!("{work:?} on {}: {why}", name(side)))
        });
        let digest = match Resp::connect(address, Credentials::none(), TIMEOUT)
            .and_then(|mut it| it.call(&["SCRIPT", "LOAD", work.script()]))
        {
            Ok(Reply::Text(digest)) => digest,
            other => return Err(failed(format!("SCRIPT LOAD gave {other:?}"))),
        };
        let load = Load {
            work,
            digest: &digest,
            tasks: CLIENTS,
            connections,
            length: Duration::from_secs_f64(seconds),
        };
        self.sample(side, || load.run(address)).map_err(|why| failed(why.to_string()))
    }

    /// `valkey-benchmark` takes a request count rather than a duration, so the count is estimated
    /// from `rate`.
    fn run_commands(
        &mut self,
        row: &str,
        side: usize,
        seconds: f64,
        rate: &mut f64,
    ) -> Result<Sample, Failure> {
        let (command, depth) = row.split_once('-').expect("it is one of ROWS");
        let in_flight = f64::from(CLIENTS * depth.parse::<u32>().expect("it is one of ROWS"));
        let requests = (*rate * seconds / in_flight).round().max(4.0) * in_flight;
        let (port, bytes) = (self.address(side).port(), self.value_bytes);
        let flags = format!(
            "--csv -h 127.0.0.1 -p {port} -c {CLIENTS} -r {KEYS} -d {bytes} -t {command} -P {depth} -n {requests}"
        );
        // `cpu` returns the CPU time of the servers and of `valkey-benchmark`. The latter is read
        // as the total of this process's children that have exited. The servers are children too,
        // but are not in that total because they still run.
        let cpu =
            || [self.systems.cpu_seconds(side), Usage::of(std::process::id()).children_cpu_seconds];
        let (before, log) = (cpu(), self.systems.dir().join("benchmark.log"));
        let mut benchmark =
            Program::start(&self.benchmark, &Vec::from_iter(flags.split(' ')), log)?;
        let until = Instant::now() + TIMEOUT + Duration::from_secs_f64(seconds);
        while benchmark.status().is_none() && Instant::now() < until {
            self.sampler.check_interrupt()?;
            std::thread::sleep(POLL_INTERVAL);
        }
        let after = cpu();
        self.systems.check_running()?;
        // Require a successful exit, because the benchmark exits with 1 at the first error reply.
        let succeeded = benchmark.status().filter(|status| status.success());
        let Some([per_second, p50, p99]) = succeeded.and_then(|_| figures(&benchmark.output()))
        else {
            return Err(
                benchmark.failure(&format!("failed or timed out in {row} on {}", name(side)))
            );
        };
        // Cap the rate, because `valkey-benchmark` prints "inf" for a run shorter than a
        // millisecond.
        *rate = per_second.min(requests * 1e3);
        let [server, client] = [0, 1].map(|at| (after[at] - before[at]) * 1e6 / requests);
        Ok(vec![*rate, p50, p99, server, client])
    }

    fn write_keys(&self, side: usize) -> Result<(), Failure> {
        let value = "x".repeat(self.value_bytes as usize);
        self.for_each_batch(|keys| {
            self.call(
                side,
                &Vec::from_iter(keys.iter().map(|key| vec!["SET", key, &value])),
                &Reply::Text("OK".into()),
            )
        })
    }

    /// Passes the keys that `valkey-benchmark` uses to `each`, in batches.
    fn for_each_batch(
        &self,
        each: impl Fn(&[String]) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let keys = Vec::from_iter((0..KEYS).map(|key| format!("key:{key:012}")));
        keys.chunks(LOAD_BATCH).try_for_each(each)
    }

    /// Pipelines commands, each of which must get the expected reply.
    fn call(&self, side: usize, commands: &[Vec<&str>], expected: &Reply) -> Result<(), Failure> {
        self.sampler.check_interrupt()?;
        let failed =
            |why| Failure::Compared(format!("{} on {}: {why}", commands[0][0], name(side)));
        let resp = Resp::connect(self.address(side), Credentials::none(), TIMEOUT);
        let replies = resp.and_then(|mut resp| {
            resp.pipeline(&Vec::from_iter(commands.iter().map(Vec::as_slice)))
        });
        match replies.map_err(|why| failed(why.to_string()))?.iter().find(|it| *it != expected) {
            Some(reply) => Err(failed(format!("expected {expected:?}, but got {reply:?}"))),
            None => Ok(()),
        }
    }

    fn address(&self, side: usize) -> SocketAddr {
        let Some(cluster) = side.checked_sub(1).map(|it| &self.systems.clusters[it]) else {
            return self.systems.valkey_address;
        };
        let shards = cluster.status(1).and_then(|it| it["shards"].as_u64()).unwrap_or(1);
        let leader =
            cluster.leader_of(wire::name::shard(KeyLayout::Single.prefix(0), shards as u32));
        let follower = cluster.nodes().iter().find(|it| Some(it.node) != leader);
        follower.unwrap_or(&cluster.nodes()[0]).resp.expect("it has a Redis port")
    }
}

fn name(side: usize) -> &'static str {
    if side == 0 { "Valkey" } else { "Tercet" }
}

/// Parses the rate, p50 and p99 from the benchmark's CSV output, skipping any warning lines.
fn figures(output: &str) -> Option<[f64; 3]> {
    let mut lines = output.lines().filter(|it| it.starts_with('"')).map(|it| it.replace('"', ""));
    let (names, values) = (lines.next()?, lines.next()?);
    let figure =
        |name| values.split(',').nth(names.split(',').position(|it| it == name)?)?.parse().ok();
    Some([figure("rps")?, figure("p50_latency_ms")?, figure("p99_latency_ms")?])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_are_found_by_their_column_names() {
        let head = r#""test","rps","p50_latency_ms","p95_latency_ms","p99_latency_ms""#;
        let row = r#""GET","inf","0.5","1.5","2.5""#;
        assert_eq!(figures(&format!("WARNING\n{head}\n{row}\n")), Some([f64::INFINITY, 0.5, 2.5]));
        assert_eq!(figures(&format!("{head}\nError from server\n")), None);
    }
}
