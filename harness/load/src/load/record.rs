//! The measurements of a load run: latencies by step, errors by code, and the longest gap between
//! successful operations.

use super::LoadConfig;
use crate::scenario::{Span, Step};
use hdrhistogram::Histogram;
use std::collections::BTreeMap;
use std::sync::LazyLock;

/// The upper bound of the latency histograms, in nanoseconds.
const LATENCY_NS_MAX: u64 = 120_000_000_000;
/// The precision of the latency histograms, in significant decimal digits.
const FIGURES: u8 = 3;
/// The precision of an interval's histogram, which then takes 15 KB.
const INTERVAL_FIGURES: u8 = 2;

/// The name of the error for a key that could not be written before the load.
pub const KEY_NOT_WRITTEN: &str = "lines-not-written";

static EMPTY: LazyLock<Histogram<u64>> = LazyLock::new(histogram);

/// The latency histograms and error counts of one load.
///
/// Each histogram takes about 230 KB, and every thread of a load has its own record. To save
/// memory, a histogram is allocated at its first use.
#[derive(Clone, Debug)]
pub struct Record {
    steps: Vec<Option<Histogram<u64>>>,
    spans: Vec<Option<Histogram<u64>>>,
    /// The number of failures that no retry fixed, by error name.
    pub errors: BTreeMap<String, u64>,
    /// The server's text for the first request that it refused, for good or for a while.
    pub refusal: Option<String>,
    /// The number of requests that succeeded after a retry.
    pub retries: u64,
    /// The number of requests that an open loop scheduled but never started, because no slot became
    /// free before the end.
    pub unserved: u64,
    /// The longest time without a single success while measuring, in nanoseconds.
    pub silence_ns_max: u64,
    /// The highest latency of a request that was in flight at the end of the measurement, in
    /// nanoseconds. A closed loop does not otherwise count such a request.
    pub straggler_ns_max: u64,
    /// The duration of the measurement, in nanoseconds.
    pub measured_ns: u64,
    /// The latencies of all steps in each of the equal parts of the measurement. The variation
    /// among the parts is a measure of noise.
    pub intervals: Vec<Histogram<u32>>,
    /// The duration of each of `intervals`, in nanoseconds.
    pub interval_ns: u64,
    is_open_loop: bool,
    begun_ns: u64,
    success_last_ns: u64,
}

impl Default for Record {
    fn default() -> Record {
        Record {
            steps: vec![None; Step::ALL.len()],
            spans: vec![None; Span::ALL.len()],
            errors: BTreeMap::new(),
            refusal: None,
            retries: 0,
            unserved: 0,
            silence_ns_max: 0,
            straggler_ns_max: 0,
            measured_ns: 0,
            intervals: Vec::new(),
            interval_ns: 0,
            is_open_loop: false,
            begun_ns: 0,
            success_last_ns: 0,
        }
    }
}

fn histogram() -> Histogram<u64> {
    Histogram::new_with_bounds(1, LATENCY_NS_MAX, FIGURES).expect("the bounds are in order")
}

impl Record {
    /// Creates an empty record with the intervals that `config` asks for.
    pub fn for_load(config: &LoadConfig) -> Record {
        let interval = |_| {
            Histogram::new_with_bounds(1, LATENCY_NS_MAX, INTERVAL_FIGURES)
                .expect("the bounds are in order")
        };
        let interval_ns = config.measure.as_nanos().checked_div(config.intervals as u128);

        Record {
            intervals: (0..config.intervals).map(interval).collect(),
            interval_ns: interval_ns.unwrap_or_default() as u64,
            is_open_loop: config.rate.is_some(),
            ..Record::default()
        }
    }

    /// Merges the records of concurrent threads.
    ///
    /// `silence_ns_max`, the longest gap between successful operations, becomes the minimum over
    /// the threads. That is an upper bound for the true value, because a period in which no thread
    /// succeeds is a gap in every thread's record.
    pub fn merge(records: Vec<Record>) -> Record {
        let silence = records.iter().map(|record| record.silence_ns_max).min();
        let mut all = Record { silence_ns_max: silence.unwrap_or(0), ..Record::default() };
        for record in records {
            let pairs = all.steps.iter_mut().zip(&record.steps);
            for (sum, part) in pairs.chain(all.spans.iter_mut().zip(&record.spans)) {
                let Some(part) = part else { continue };
                sum.get_or_insert_with(histogram).add(part).expect("all have the same bounds");
            }
            if all.intervals.is_empty() {
                all.intervals = record.intervals;
                all.interval_ns = record.interval_ns;
            } else {
                for (sum, part) in all.intervals.iter_mut().zip(&record.intervals) {
                    sum.add(part).expect("all have the same bounds");
                }
            }
            for (what, count) in record.errors {
                *all.errors.entry(what).or_default() += count;
            }
            all.refusal = all.refusal.or(record.refusal);
            all.straggler_ns_max = all.straggler_ns_max.max(record.straggler_ns_max);
            all.retries += record.retries;
            all.unserved += record.unserved;
            all.measured_ns = all.measured_ns.max(record.measured_ns);
        }
        all
    }

    /// Marks the start of the measurement.
    pub fn begin(&mut self, now_ns: u64) {
        self.begun_ns = now_ns;
        self.success_last_ns = now_ns;
    }

    /// Records a request that began at `begun_ns` and succeeded at `now_ns`.
    pub fn success(&mut self, step: Step, begun_ns: u64, now_ns: u64) {
        let latency = now_ns.saturating_sub(begun_ns).max(1);
        self.step_mut(step).saturating_record(latency);

        let counts_at = self.counts_at(begun_ns, now_ns);
        let number = counts_at.saturating_sub(self.begun_ns).checked_div(self.interval_ns);
        if let Some(interval) = number.and_then(|it| self.intervals.get_mut(it as usize)) {
            interval.saturating_record(latency);
        }

        self.silence_until(now_ns);
        self.success_last_ns = now_ns;
    }

    /// Returns the time at which a request counts: in an open loop when it was due, and in a closed
    /// loop when it ended.
    pub fn counts_at(&self, begun_ns: u64, ended_ns: u64) -> u64 {
        if self.is_open_loop { begun_ns } else { ended_ns }
    }

    /// Records a request that began before the end of the measurement, and succeeded after it.
    pub fn straggler(&mut self, begun_ns: u64, now_ns: u64) {
        self.straggler_ns_max = self.straggler_ns_max.max(now_ns.saturating_sub(begun_ns));
    }

    /// Records a span that began with one request at `begun_ns`, and ended with the reply to
    /// another at `now_ns`.
    pub fn span(&mut self, span: Span, begun_ns: u64, now_ns: u64) {
        let latency = now_ns.saturating_sub(begun_ns).max(1);
        self.span_mut(span).saturating_record(latency);
    }

    /// Returns a step's histogram, to add latencies that were measured elsewhere.
    pub fn step_mut(&mut self, step: Step) -> &mut Histogram<u64> {
        self.steps[step as usize].get_or_insert_with(histogram)
    }

    /// Like [`Record::step_mut`], for a span.
    pub fn span_mut(&mut self, span: Span) -> &mut Histogram<u64> {
        self.spans[span as usize].get_or_insert_with(histogram)
    }

    /// Records the gap from the last success to `now_ns`.
    pub fn silence_until(&mut self, now_ns: u64) {
        let silence = now_ns.saturating_sub(self.success_last_ns);
        self.silence_ns_max = self.silence_ns_max.max(silence);
    }

    /// Counts a permanent failure.
    pub fn error(&mut self, what: &str) {
        if let Some(count) = self.errors.get_mut(what) {
            *count += 1;
        } else {
            self.errors.insert(what.to_string(), 1);
        }
    }

    /// Returns the total number of errors.
    pub fn errors_total(&self) -> u64 {
        self.errors.values().sum()
    }

    /// The latencies of one step.
    pub fn step(&self, step: Step) -> &Histogram<u64> {
        self.steps[step as usize].as_ref().unwrap_or(&EMPTY)
    }

    /// Returns the histogram of a span's durations, in nanoseconds.
    pub fn of_span(&self, span: Span) -> &Histogram<u64> {
        self.spans[span as usize].as_ref().unwrap_or(&EMPTY)
    }

    /// The latencies of all steps together.
    pub fn all(&self) -> Histogram<u64> {
        let mut all = histogram();
        for step in self.steps.iter().flatten() {
            all.add(step).expect("all have the same bounds");
        }
        all
    }

    /// Returns the number of successful requests per second.
    pub fn ops_per_s(&self) -> f64 {
        let ops: u64 = self.steps.iter().flatten().map(Histogram::len).sum();
        if self.measured_ns == 0 { 0.0 } else { ops as f64 * 1e9 / self.measured_ns as f64 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn steps_add_up_and_the_longest_silence_is_kept() {
        let mut record = Record::default();
        record.begin(1_000);
        record.success(Step::Put, 1_000, 3_000);
        record.success(Step::Get, 2_000, 10_000);
        record.success(Step::Get, 9_000, 11_000);
        record.silence_until(12_000);
        record.measured_ns = 1_000_000_000;
        assert_eq!(record.all().len(), 3);
        assert_eq!(record.step(Step::Get).len(), 2);
        assert_eq!(record.silence_ns_max, 7_000);
        assert!((record.ops_per_s() - 3.0).abs() < 1e-9);
    }

    #[test]
    fn what_threads_measured_adds_up() {
        let threads = [3_000, 5_000].map(|silence| {
            let mut record = Record::default();
            record.success(Step::Get, 0, silence);
            record.span(Span::Notified, 0, 7);
            record.error("busy");
            record
        });
        let all = Record::merge(threads.into());
        assert_eq!((all.step(Step::Get).len(), all.of_span(Span::Notified).len()), (2, 2));
        assert_eq!((all.errors["busy"], all.silence_ns_max), (2, 3_000));
    }

    #[test]
    fn a_success_counts_in_the_interval_in_which_it_ended() {
        let config = LoadConfig::new(crate::scenario::Scenario::CacheGet, (1, 1));
        let threads = [[100, 900, 1_200], [100, 200, 300]].map(|ended_ms| {
            let mut record = Record::for_load(&LoadConfig { intervals: 2, ..config.clone() });
            record.begin(0);
            ended_ms.into_iter().for_each(|ms| record.success(Step::Get, 0, ms * 1_000_000));
            record
        });

        let all = Record::merge(threads.into());
        assert_eq!(Vec::from_iter(all.intervals.iter().map(Histogram::len)), [4, 1]);
    }

    #[test]
    fn in_an_open_loop_a_success_counts_in_the_interval_in_which_it_was_due() {
        let config = LoadConfig::new(crate::scenario::Scenario::CacheGet, (1, 1));
        let mut record = Record::for_load(&LoadConfig { intervals: 2, rate: Some(1.0), ..config });
        record.success(Step::Get, 600_000_000, 4_000_000_000);

        assert_eq!(Vec::from_iter(record.intervals.iter().map(Histogram::len)), [0, 1]);
    }

    #[test]
    fn errors_are_counted_by_what_they_were() {
        let mut record = Record::default();
        record.error("busy");
        record.error("busy");
        record.error("lost");
        assert_eq!(record.errors_total(), 3);
        assert_eq!(record.errors["busy"], 2);
    }
}
