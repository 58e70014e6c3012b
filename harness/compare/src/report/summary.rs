//! Benchmark measurements, and their medians across all rounds.

use crate::plan::Case;
use serde::Serialize;
use std::cmp::Reverse;

/// The throughput, latency, resource usage and errors that were measured in one sample.
#[derive(Clone, Default, Serialize)]
pub struct Measurement {
    pub operations: u64,
    pub per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// The CPU time of all of the measured system's servers, in milliseconds per 1,000 operations.
    pub server_cpu_ms_per_1000: f64,
    /// The CPU time of this benchmark process, including the client library, in milliseconds per
    /// 1,000 operations.
    pub client_cpu_ms_per_1000: f64,
    /// The average number of CPUs that the idle systems (those not being measured) used during this
    /// measurement.
    pub idle_systems_cpus: f64,
    /// The total resident memory of the measured system's server processes, read after the
    /// measurement.
    pub resident_bytes: u64,
    pub errors: u64,
    pub first_error: Option<String>,
}

/// The measurement of a case in one round.
#[derive(Serialize)]
pub struct Sample {
    #[serde(flatten)]
    pub case: Case,
    pub round: u32,
    #[serde(flatten)]
    pub measurement: Measurement,
}

/// The median and range of a metric. The field names match those in `compare.json`.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Spread {
    pub median: f64,
    pub min: f64,
    pub max: f64,
}

/// The summary of one case over all rounds. Latencies, CPU times and memory are medians, and errors
/// are a sum.
#[derive(Serialize)]
pub struct Row {
    #[serde(flatten)]
    pub case: Case,
    pub per_second: Spread,
    /// Tercet's throughput divided by the other product's, computed for each round. `System::pair`
    /// chooses the two systems. A round is skipped if either system's sample had errors.
    pub ratio: Option<Spread>,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub server_cpu_ms_per_1000: f64,
    pub client_cpu_ms_per_1000: f64,
    pub resident_bytes: f64,
    pub errors: u64,
}

impl Spread {
    /// Computes the spread of `values`. Returns `None` if there are none.
    pub fn of(values: impl IntoIterator<Item = f64>) -> Option<Spread> {
        let mut values = values.into_iter().peekable();
        values.peek()?;
        let paired::Spread { median, low, high } = paired::Spread::of(values);
        Some(Spread { median, min: low, max: high })
    }
}

/// Returns one row for each case, in the report's order.
pub fn rows(samples: &[Sample]) -> Vec<Row> {
    let mut cases: Vec<Case> = samples.iter().map(|sample| sample.case).collect();
    cases.sort_by_key(|it| (Reverse(it.clients), it.system.baseline(), it.operation, it.system));
    cases.dedup();
    cases.into_iter().map(|case| row(samples, case)).collect()
}

fn row(samples: &[Sample], case: Case) -> Row {
    let own = || samples.iter().filter(|sample| sample.case == case);
    let spread = |figure: fn(&Measurement) -> f64| {
        Spread::of(own().map(|sample| figure(&sample.measurement))).expect("the case has a sample")
    };
    Row {
        case,
        per_second: spread(|it| it.per_second),
        ratio: Spread::of(own().filter_map(|sample| ratio(samples, sample))),
        p50_ms: spread(|it| it.p50_ms).median,
        p99_ms: spread(|it| it.p99_ms).median,
        server_cpu_ms_per_1000: spread(|it| it.server_cpu_ms_per_1000).median,
        client_cpu_ms_per_1000: spread(|it| it.client_cpu_ms_per_1000).median,
        resident_bytes: spread(|it| it.resident_bytes as f64).median,
        errors: own().map(|sample| sample.measurement.errors).sum(),
    }
}

fn ratio(samples: &[Sample], sample: &Sample) -> Option<f64> {
    let rate_of = |system| {
        let case = Case { system, ..sample.case };
        let found = samples.iter().find(|it| it.case == case && it.round == sample.round)?;
        (found.measurement.errors == 0).then_some(found.measurement.per_second)
    };
    let (tercet, peer) = sample.case.system.pair()?;
    Some(rate_of(tercet)? / rate_of(peer)?)
}
