//! Writes to a new cluster until it has settled.

use super::pace::{Length, PIPELINED, Pace};
use crate::cli::Failure;
use crate::cli::bench::Bench;
use crate::report::settling::{Sample, Settling};
use crate::scenario::Scenario;
use std::time::Instant;

/// The durations of each sample.
const SAMPLE: Length = Length { warmup_ms: 100, measure_ms: 900 };

/// Sends pipelined puts until the cluster has settled, or the pace allows no more time.
pub(super) fn settle(bench: &mut Bench, pace: &Pace) -> Result<Settling, Failure> {
    let load = pace.load(Scenario::CachePut, PIPELINED, SAMPLE);
    let begun = Instant::now();

    let mut settling = Settling::default();
    while !settling.is_over(pace.settling_max) {
        let report = bench.measure_latency(&load)?;
        settling.add(Sample {
            at_s: begun.elapsed().as_secs_f64(),
            ops_per_s: report.ops_per_s,
            wal_bytes: bench.wal_bytes(),
        });

        // A violation fails the run, even in a load whose speed is not reported.
        if report.violations_total > 0 {
            bench.scenarios.push(report);
        }
    }

    eprintln!("{settling}");
    Ok(settling)
}
