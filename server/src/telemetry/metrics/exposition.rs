//! The two exposition formats for metrics, and the choice between them by a request's `Accept`
//! header.

use std::collections::BTreeSet;

/// A text format in which metrics are exposed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Exposition {
    /// The Prometheus text format, version 0.0.4, which every collector can read.
    Text,
    /// OpenMetrics, version 1.0.
    OpenMetrics,
}

impl Exposition {
    /// Chooses OpenMetrics if the `Accept` header gives it a quality value (`q`) at least as high
    /// as that of plain text.
    pub fn accepted<'a>(values: impl Iterator<Item = &'a str>) -> Exposition {
        let mut open = 0.0_f32;
        let mut plain = 0.0_f32;
        for range in values.flat_map(|value| value.split(',')).map(str::to_ascii_lowercase) {
            let mut parts = range.split(';').map(str::trim);
            let best = match parts.next() {
                Some("application/openmetrics-text") => &mut open,
                Some("text/plain") => &mut plain,
                _ => continue,
            };
            let quality = parts.find_map(|part| part.strip_prefix("q=")?.parse().ok());
            *best = best.max(quality.unwrap_or(1.0));
        }

        if open > 0.0 && open >= plain { Exposition::OpenMetrics } else { Exposition::Text }
    }

    /// The `Content-Type` of this format.
    pub fn media_type(self) -> &'static str {
        match self {
            Exposition::Text => "text/plain; version=0.0.4; charset=utf-8",
            Exposition::OpenMetrics => "application/openmetrics-text; version=1.0.0; charset=utf-8",
        }
    }

    /// Converts OpenMetrics text to this format. The Prometheus format has no `# EOF` line, and its
    /// counter families end in `_total`.
    pub fn of(self, open_metrics: String) -> String {
        if self == Exposition::OpenMetrics {
            return open_metrics;
        }

        let counters: BTreeSet<&str> = open_metrics
            .lines()
            .filter_map(|it| it.strip_circumfix("# TYPE ", " counter"))
            .collect();

        let mut out = String::with_capacity(open_metrics.len());
        for line in open_metrics.split_inclusive('\n').filter(|line| *line != "# EOF\n") {
            // A line `# HELP name ...` or `# TYPE name ...` describes a family.
            let family = line.strip_prefix("# ").and_then(|rest| rest.split(' ').nth(1));
            match family {
                Some(name) if counters.contains(name) => {
                    out += &line.replacen(name, &format!("{name}_total"), 1)
                }
                _ => out += line,
            }
        }
        out
    }
}
