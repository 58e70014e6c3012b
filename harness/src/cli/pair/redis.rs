//! `tercet-bench redis`: the Redis port against Valkey, both loaded by `valkey-benchmark`.
//!
//! All clients connect to a cluster's first node. An error reply fails the run.

use super::program::{Program, find, version};
use super::systems::{POLL_INTERVAL, Port, Systems, SystemsArguments, TIMEOUT, nodes};
use super::{Sampler, rounds, seconds};
use crate::cli::Failure;
use crate::cluster::Credentials;
use crate::cluster::resp::{Reply, Resp};
use crate::cluster::usage::Usage;
use crate::report::ratios;
use clap::{Args, value_parser};
use paired::{Comparison, Goal, Sample};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::{Duration, Instant};

const CLIENTS: u32 = 64;
const KEYS: i64 = 100_000;
const LOAD_BATCH: i64 = 1_000;
const WARM_UP_RUNS: u32 = 3;
const WARM_UP_SECONDS: f64 = 0.25;
/// The benchmark cases, each named `<command>-<pipeline depth>`.
const ROWS: [&str; 4] = ["set-1", "set-16", "get-1", "get-16"];

#[derive(Args, Debug)]
pub(in crate::cli) struct RedisArguments {
    #[command(flatten)]
    systems: SystemsArguments,
    /// The Redis commands and pipeline depths to measure.
    #[arg(long, value_delimiter = ',', value_parser = ROWS, default_values = ROWS)]
    rows: Vec<String>,
    /// The node counts of the Tercet clusters to measure.
    #[arg(long, value_delimiter = ',', value_parser = nodes, default_value = "1,3")]
    nodes: Vec<u32>,
    /// The number of times that each combination of command and pipeline depth is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The approximate duration of each measurement, in seconds.
    #[arg(long, default_value_t = 2.0, value_name = "T", value_parser = seconds)]
    seconds: f64,
    /// The size of each value, in bytes.
    #[arg(long, default_value_t = 128, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    value_bytes: u32,
}

struct Rig {
    sampler: Sampler,
    benchmark: PathBuf,
    systems: Systems,
    value_bytes: u32,
}

pub(in crate::cli) fn redis(arguments: &RedisArguments) -> Result<u64, Failure> {
    let &RedisArguments { ref rows, ref nodes, seconds, value_bytes, .. } = arguments;
    let (sampler, benchmark) = (Sampler::new(), find("benchmark")?);
    let systems = Systems::start(&arguments.systems, nodes, Port::Redis)?;
    let (mut rig, sides) = (Rig { sampler, benchmark, systems, value_bytes }, nodes.len() + 1);
    (0..sides).try_for_each(|side| rig.write_keys(side))?;
    eprintln!("warming up");
    let mut rates = vec![vec![0.0; sides]; rows.len()];
    for (row, rates) in rows.iter().zip(&mut rates) {
        for (side, rate) in rates.iter_mut().enumerate() {
            (0..WARM_UP_RUNS)
                .try_for_each(|_| rig.run(row, side, WARM_UP_SECONDS, rate).map(drop))?;
        }
    }
    let mut table: Vec<_> = rows.iter().map(|row| comparison(row, nodes)).collect();
    for _ in rounds(arguments.rounds) {
        for ((row, comparison), rates) in rows.iter().zip(&mut table).zip(&mut rates) {
            comparison.round(|side| {
                rig.systems.wait_until_quiet();
                rig.run(row, side, seconds, &mut rates[side])
            })?;
        }
    }
    // Check that each server still has exactly the `KEYS` preloaded keys, as evidence that the measured GETs were hits.
    // Eviction would lower the count, and a benchmark that wrote other key names would raise it.
    (0..sides).try_for_each(|side| rig.call(side, &[&["DBSIZE"]], &Reply::Integer(KEYS)))?;
    println!("{}", rig.systems.description);
    let (client, rounds) = (version(&rig.benchmark), arguments.rounds);
    println!(
        "{client}: {CLIENTS} clients, {KEYS} random keys, {value_bytes}-byte values, {rounds} rounds of about {seconds} s."
    );
    let details = ["p50 ms", "p99 ms", "server CPU us/op", "client CPU us/op"];
    println!("{}", ratios::render(&table, &details));
    Ok(0)
}

fn comparison(row: &str, sizes: &[u32]) -> Comparison {
    sizes.iter().fold(Comparison::new(&format!("{row}, ops/s"), "Valkey"), |it, nodes| {
        let goal = Goal::RateAtLeast(if *nodes == 1 { 1.0 } else { 0.7 });
        it.with(&format!("Tercet x {nodes}"), Some(goal))
    })
}

impl Rig {
    /// Takes one sample. `valkey-benchmark` takes a request count rather than a duration, so the count is estimated
    /// from `rate`, the previous sample's throughput. `rate` is then updated.
    fn run(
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
        // `cpu` returns the CPU time of the servers and of `valkey-benchmark`. The latter is read as the total of this
        // process's children that have exited. The servers are children too, but are not in that total because they
        // still run.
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
        // Cap the rate, because `valkey-benchmark` prints "inf" for a run shorter than a millisecond.
        *rate = per_second.min(requests * 1e3);
        let [server, client] = [0, 1].map(|at| (after[at] - before[at]) * 1e6 / requests);
        Ok(vec![*rate, p50, p99, server, client])
    }

    fn write_keys(&self, side: usize) -> Result<(), Failure> {
        let value = "x".repeat(self.value_bytes as usize);
        for first in (0..KEYS).step_by(LOAD_BATCH as usize) {
            let keys: Vec<_> =
                (first..first + LOAD_BATCH).map(|key| format!("key:{key:012}")).collect();
            let sets: Vec<_> = keys.iter().map(|key| ["SET", key, &value]).collect();
            let sets: Vec<_> = sets.iter().map(|set| &set[..]).collect();
            self.call(side, &sets, &Reply::Text("OK".into()))?;
        }
        Ok(())
    }

    /// Pipelines commands, each of which must get the expected reply.
    fn call(&self, side: usize, commands: &[&[&str]], expected: &Reply) -> Result<(), Failure> {
        self.sampler.check_interrupt()?;
        let failed =
            |why| Failure::Compared(format!("{} on {}: {why}", commands[0][0], name(side)));
        let resp = Resp::connect(self.address(side), Credentials::none(), TIMEOUT);
        let replies = resp.and_then(|mut resp| resp.pipeline(commands));
        match replies.map_err(|why| failed(why.to_string()))?.iter().find(|it| *it != expected) {
            Some(reply) => Err(failed(format!("expected {expected:?}, but got {reply:?}"))),
            None => Ok(()),
        }
    }

    fn address(&self, side: usize) -> SocketAddr {
        match side {
            0 => self.systems.valkey_address,
            _ => self.systems.clusters[side - 1].nodes()[0].resp.expect("it has a Redis port"),
        }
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
