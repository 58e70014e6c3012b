//! The performance page: this node's latencies, batch sizes and disk writes.

use crate::console::distribution::{Distribution, Distributions};
use crate::console::draw::{Bars, Chart};
use crate::console::limits::{PERCENTILES_OVER, RATE_OVER};
use crate::console::overview::{Overview, Sample};
use crate::console::sheet::{Card, Cell, Content, Sheet, Tile};
use crate::console::show;
use std::cmp::Reverse;
use std::time::Instant;

/// The histograms of a time window that ends at `at`.
struct Window {
    at: Instant,
    seconds: f64,
    distributions: Distributions,
}

impl Window {
    fn between((start, end): (&Sample, &Sample)) -> Window {
        Window {
            at: end.at,
            seconds: (end.at - start.at).as_secs_f64(),
            distributions: end.distributions.since(&start.distributions),
        }
    }

    /// Returns the most recent window for percentiles. Until there are two samples, it returns the
    /// totals since the node started.
    fn recent(overview: &Overview) -> Window {
        match overview.sample_windows(PERCENTILES_OVER).last() {
            Some(span) => Window::between(span),
            None => Window {
                at: Instant::now(),
                seconds: overview.facts.started.elapsed().as_secs_f64(),
                distributions: overview.history[0].distributions.clone(),
            },
        }
    }
}

/// A function that selects one histogram, such as that of request latencies.
type HistogramSelector = fn(&Distributions) -> Distribution;

/// Builds the page of this node's request latencies, WAL syncs and batch sizes.
pub fn sheet(overview: &Overview) -> Sheet {
    // A window has the histograms of one time interval. Rates and charts have a point for each of
    // `windows`, and everything else shows only the `recent` one.
    let windows: Vec<Window> = overview.sample_windows(RATE_OVER).map(Window::between).collect();
    let recent = Window::recent(overview);

    let requests: HistogramSelector = Distributions::all_requests;
    let syncs: HistogramSelector = |it| it.sync_us;

    Sheet {
        lead: format!(
            "Requests answered by node {}. Percentiles are accurate to a factor of 2.",
            overview.facts.node
        ),
        tiles: vec![
            rate_tile("Requests", &windows, requests),
            percentile_tile("Latency, p50", &recent, requests, 50.0),
            percentile_tile("Latency, p99", &recent, requests, 99.0),
            rate_tile("Syncs", &windows, syncs),
            percentile_tile("Sync, p99", &recent, syncs, 99.0),
        ],
        cards: vec![
            percentile_chart("Request latency", &windows, requests),
            percentile_chart("Sync duration", &windows, syncs),
            kinds(&recent),
            bars("Frames per batch", &recent.distributions.batch_frames, show::number),
            bars("Bytes per WAL write", &recent.distributions.write_bytes, show::bytes),
        ],
        ..Sheet::default()
    }
}

/// Shows a histogram's number of events per second, over time.
fn rate_tile(label: &'static str, windows: &[Window], select: HistogramSelector) -> Tile {
    let rate = |window: &Window| select(&window.distributions).count() as f64 / window.seconds;
    let series: Vec<_> = windows.iter().map(|window| (window.at, rate(window))).collect();
    Tile::series(label, &series, show::rate)
}

fn percentile_tile(
    label: &'static str,
    window: &Window,
    select: HistogramSelector,
    percent: f64,
) -> Tile {
    let duration = select(&window.distributions).percentile(percent).map(show::micros);
    let within = format!("in the last {:.0} s", window.seconds.max(1.0));
    Tile::new(label, show::or_nothing(duration)).note(within)
}

/// Plots a histogram's p50 and p99 over time. A window without events has no point.
fn percentile_chart(title: &'static str, windows: &[Window], select: HistogramSelector) -> Card {
    let series = |percent| -> Vec<(Instant, f64)> {
        let point =
            |window: &Window| Some((window.at, select(&window.distributions).percentile(percent)?));
        windows.iter().filter_map(point).collect()
    };

    let chart = Chart::new(&[("p50", &series(50.0)), ("p99", &series(99.0))], show::micros);
    Card::new(title, Content::Chart(chart)).half_width()
}

fn kinds(last: &Window) -> Card {
    let mut kinds: Vec<_> =
        last.distributions.requests.iter().filter(|(_, it)| it.count() > 0).collect();
    kinds.sort_by_key(|(_, distribution)| Reverse(distribution.count()));
    let most = kinds.first().map_or(1, |(_, distribution)| distribution.count()) as f64;

    let row = |(kind, distribution): (&&str, &Distribution)| {
        let count = distribution.count() as f64;
        let rate = Cell::number(show::rate(count / last.seconds)).meter(count, most);
        let times = [50.0, 90.0, 99.0, 99.9].map(|percent| distribution.percentile(percent));
        let times = [distribution.mean()].into_iter().chain(times);
        let times = times.map(|time| Cell::number(show::or_nothing(time.map(show::micros))));
        [Cell::code(*kind), rate].into_iter().chain(times).collect()
    };

    let columns = ["Kind", "Rate", "Mean", "p50", "p90", "p99", "p99.9"];
    Card::table("Requests by kind", &columns, kinds.into_iter().map(row))
        .or_empty("This node has answered no request recently. Most requests go to the leader of their shard.")
        .note("Time from the loop iteration that received a request to the one that answered it, including waits for a lock or a message. Watches are excluded.")
}

fn bars(title: &'static str, distribution: &Distribution, format: fn(f64) -> String) -> Card {
    let content =
        Bars::of(distribution, format).map_or(Content::Empty("No recent samples."), Content::Bars);
    let mean = distribution.mean().map(|mean| {
        format!("The mean is {}. Each label is the lower bound of its bucket.", format(mean))
    });
    Card::new(title, content).note(mean.unwrap_or_default()).half_width()
}
