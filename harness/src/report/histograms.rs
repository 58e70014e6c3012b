//! A load's latency histograms in a report, from which reports can be merged.
//!
//! A histogram is a string of `NANOSECONDS:COUNT` pairs, separated by spaces. As a JSON array, each
//! of its thousands of numbers would take a line.

use crate::load::LoadConfig;
use crate::load::record::Record;
use crate::scenario::{Span, Step};
use hdrhistogram::{Counter, Histogram};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::str::FromStr;

/// The latency histograms of one load.
#[derive(Clone, Debug, Default, Deserialize, Serialize)]
pub struct Histograms {
    steps: BTreeMap<String, String>,
    spans: BTreeMap<String, String>,
    intervals: Vec<String>,
}

impl Histograms {
    /// Encodes the histograms of a record.
    pub fn of(record: &Record) -> Histograms {
        let named = |(name, histogram): (&str, &Histogram<u64>)| {
            (!histogram.is_empty()).then(|| (name.to_string(), encode(histogram)))
        };
        let steps = Step::ALL.map(|step| (step.name(), record.step(step)));
        let spans = Span::ALL.map(|span| (span.name(), record.of_span(span)));

        Histograms {
            steps: steps.into_iter().filter_map(named).collect(),
            spans: spans.into_iter().filter_map(named).collect(),
            intervals: record.intervals.iter().map(encode).collect(),
        }
    }

    /// Decodes the histograms into a record of the load `config`. Returns `None` if they are
    /// malformed.
    pub fn decode(&self, config: &LoadConfig) -> Option<Record> {
        let config = LoadConfig { intervals: self.intervals.len(), ..config.clone() };
        let mut record = Record::for_load(&config);

        for (name, text) in &self.steps {
            let step = Step::ALL.into_iter().find(|step| step.name() == name)?;
            decode(text, record.step_mut(step))?;
        }
        for (name, text) in &self.spans {
            let span = Span::ALL.into_iter().find(|span| span.name() == name)?;
            decode(text, record.span_mut(span))?;
        }
        for (text, interval) in self.intervals.iter().zip(&mut record.intervals) {
            decode(text, interval)?;
        }
        Some(record)
    }
}

fn encode<C: Counter>(histogram: &Histogram<C>) -> String {
    let pairs = histogram.iter_recorded().map(|bucket| {
        let nanoseconds = histogram.lowest_equivalent(bucket.value_iterated_to());
        format!("{nanoseconds}:{}", bucket.count_at_value().as_u64())
    });
    pairs.collect::<Vec<_>>().join(" ")
}

fn decode<C: Counter + FromStr>(text: &str, histogram: &mut Histogram<C>) -> Option<()> {
    for pair in text.split_whitespace() {
        let (nanoseconds, count) = pair.split_once(':')?;
        histogram.record_n(nanoseconds.parse().ok()?, count.parse().ok()?).ok()?;
    }
    Some(())
}
