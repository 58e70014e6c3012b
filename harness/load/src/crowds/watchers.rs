//! Measures the effect of HTTP monitoring on lock latency: a thousand event streams, and a scrape
//! of each node every second.
//!
//! The `locks` scenario runs with 64 connections and one request in flight on each. Rounds come in
//! pairs, one with monitoring and one without, in alternating order. Each pair gives a ratio of p99
//! latencies, and the result is the median ratio.

use super::{CrowdError, Figure};
use crate::cluster::Cluster;
use crate::cluster::http::Http;
use crate::load::{self, Go, LoadConfig};
use crate::scenario::Scenario;
use std::io;
use std::net::SocketAddr;
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::Duration;

const STREAMS: usize = 1_000;
const PAIRS: u64 = 21;
const ROUND: Duration = Duration::from_secs(2);
const SCRAPE_EVERY: Duration = Duration::from_secs(1);
/// The maximum p99 latency with watchers, as a percentage of the p99 latency without watchers.
const P99_PERCENT_MAX: f64 = 103.0;

/// Measures lock performance with and without watchers, in paired rounds.
///
/// # Errors
/// [`CrowdError`] if a round fails.
pub fn watchers(cluster: &Cluster) -> Result<Vec<Figure>, CrowdError> {
    let mut pairs = Vec::new();
    for pair in 0..PAIRS {
        let (baseline, monitored) = match pair % 2 {
            0 => (locks(cluster, 2 * pair)?, watched(cluster, 2 * pair + 1)?),
            _ => {
                let monitored = watched(cluster, 2 * pair)?;
                (locks(cluster, 2 * pair + 1)?, monitored)
            }
        };
        pairs.push((baseline, monitored));
    }
    let sorted = |of: fn(&(Round, Round)) -> f64| {
        let mut all: Vec<f64> = pairs.iter().map(of).collect();
        all.sort_by(f64::total_cmp);
        all
    };
    let (middle, p99s) = (
        pairs.len() / 2,
        sorted(|(baseline, monitored)| 100.0 * monitored.p99_us / baseline.p99_us),
    );
    Ok(vec![
        Figure::of("p99 of locks alone, us", sorted(|it| it.0.p99_us)[middle]),
        Figure::of("p99 of locks beside watchers, us", sorted(|it| it.1.p99_us)[middle]),
        Figure::at_most("  of that alone, %: median of the pairs", p99s[middle], P99_PERCENT_MAX),
        Figure::of("  their first quartile", p99s[middle / 2]),
        Figure::of("  their third quartile", p99s[middle + middle / 2]),
        Figure::of(
            "operations a second beside watchers, % of those alone",
            sorted(|it| 100.0 * it.1.rate / it.0.rate)[middle],
        ),
    ])
}

struct Round {
    p99_us: f64,
    rate: f64,
}

fn locks(cluster: &Cluster, seed: u64) -> Result<Round, CrowdError> {
    let config = LoadConfig {
        measure: ROUND,
        warmup: ROUND / 8,
        keys: 1,
        seed,
        ..LoadConfig::new(Scenario::Locks, (64, 1))
    };
    let report = load::run(&config, &cluster.addresses(), &mut |_| Go::On).map_err(broken)?;
    if report.violations.total + report.record.errors_total() > 0 {
        return Err(broken(format!("{:?} {:?}", report.violations.first, report.record.errors)));
    }
    let p99_us = report.record.all().value_at_quantile(0.99) as f64 / 1e3;
    Ok(Round { p99_us, rate: report.record.ops_per_s() })
}

fn watched(cluster: &Cluster, seed: u64) -> Result<Round, CrowdError> {
    let ports: Vec<SocketAddr> = cluster.nodes().iter().map(|node| node.http).collect();
    let streams = ports.iter().cycle().take(STREAMS).map(|port| {
        let mut http = Http::connect(*port, super::ANSWER_MAX)?;
        http.send("GET /v1/cluster/events", b"")?;
        is_ok(http.head()?.status)?;
        http.chunk().map(|_| http)
    });
    let _streams: Vec<Http> = streams.collect::<io::Result<_>>().map_err(broken)?;
    let (measuring, over) = channel::<()>();
    std::thread::scope(|scope| {
        let scrapes = scope.spawn(move || {
            while over.recv_timeout(SCRAPE_EVERY) == Err(RecvTimeoutError::Timeout) {
                for port in &ports {
                    is_ok(
                        Http::connect(*port, super::ANSWER_MAX)?.ask("GET /metrics", b"")?.status,
                    )?;
                }
            }
            io::Result::Ok(())
        });
        let round = locks(cluster, seed);
        drop(measuring);
        scrapes.join().expect("it does not panic").map_err(broken).and(round)
    })
}

fn is_ok(status: u16) -> io::Result<()> {
    if status == 200 { Ok(()) } else { Err(io::Error::other(format!("a watcher got {status}"))) }
}

fn broken(why: impl ToString) -> CrowdError {
    CrowdError::Broken(why.to_string())
}
