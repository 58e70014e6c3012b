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
struct Slice {
    at: Instant,
    seconds: f64,
    distributions: Distributions,
}

pub fn sheet(overview: &Overview) -> Sheet {
    let slice = |(before, now): (&Sample, &Sample)| Slice {
        at: now.at,
        seconds: (now.at - before.at).as_secs_f64(),
        distributions: now.distributions.since(&before.distributions),
    };
    let slices: Vec<Slice> = overview.spans(RATE_OVER).map(slice).collect();

    // Until there are two samples, show the totals since the node started.
    let last = overview.spans(PERCENTILES_OVER).last().map(slice).unwrap_or_else(|| Slice {
        at: Instant::now(),
        seconds: overview.facts.started.elapsed().as_secs_f64(),
        distributions: overview.history[0].distributions.clone(),
    });

    let series = |of: &dyn Fn(&Slice) -> Option<f64>| -> Vec<(Instant, f64)> {
        slices.iter().filter_map(|slice| Some((slice.at, of(slice)?))).collect()
    };
    let latency = |percent| series(&|slice| slice.distributions.all_requests().percentile(percent));
    let sync = |percent| series(&|slice| slice.distributions.sync_us.percentile(percent));
    let rate = |of: fn(&Distributions) -> Distribution| {
        series(&|slice| Some(of(&slice.distributions).count() as f64 / slice.seconds))
    };

    let chart = |title, [p99, p50]: [Vec<_>; 2]| {
        let chart = Chart::new(&[("p50", &p50), ("p99", &p99)], show::micros);
        Card::new(title, Content::Chart(chart)).half()
    };
    let percentile = |label, of: &Distribution, percent| {
        let within = format!("in the last {:.0} s", last.seconds.max(1.0));
        Tile::new(label, show::or_nothing(of.percentile(percent).map(show::micros))).note(within)
    };

    Sheet {
        lead: format!(
            "Requests answered by node {}. Percentiles are accurate to a factor of 2.",
            overview.facts.node
        ),
        tiles: vec![
            Tile::series("Requests", &rate(Distributions::all_requests), show::rate),
            percentile("Latency, p50", &last.distributions.all_requests(), 50.0),
            percentile("Latency, p99", &last.distributions.all_requests(), 99.0),
            Tile::series("Syncs", &rate(|it| it.sync_us), show::rate),
            percentile("Sync, p99", &last.distributions.sync_us, 99.0),
        ],
        cards: vec![
            chart("Request latency", [99.0, 50.0].map(latency)),
            chart("Sync duration", [99.0, 50.0].map(sync)),
            kinds(&last),
            bars("Frames per batch", &last.distributions.batch_frames, show::number),
            bars("Bytes per WAL write", &last.distributions.write_bytes, show::bytes),
        ],
        ..Sheet::default()
    }
}

fn kinds(last: &Slice) -> Card {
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
    Card::new(title, content).note(mean.unwrap_or_default()).half()
}
