//! How fast this node answers, how much it does at a time, and how its disk keeps up.

use crate::console::draw::{Bars, Chart};
use crate::console::limits::{PERCENTILES_OVER, RATE_OVER};
use crate::console::pulse::{Pulse, Sample};
use crate::console::sheet::{Card, Cell, Content, Sheet, Tile};
use crate::console::show;
use crate::console::spread::{Spread, Spreads};
use std::cmp::Reverse;
use std::time::Instant;

/// What was counted within some seconds, up to a moment.
struct Slice {
    at: Instant,
    seconds: f64,
    spreads: Spreads,
}

pub fn sheet(pulse: &Pulse) -> Sheet {
    let slice = |(before, now): (&Sample, &Sample)| Slice {
        at: now.at,
        seconds: (now.at - before.at).as_secs_f64(),
        spreads: now.spreads.since(&before.spreads),
    };
    let slices: Vec<Slice> = pulse.spans(RATE_OVER).map(slice).collect();
    let course = |of: &dyn Fn(&Slice) -> Option<f64>| -> Vec<(Instant, f64)> {
        slices.iter().filter_map(|slice| Some((slice.at, of(slice)?))).collect()
    };
    let latency = |percent| course(&|it| it.spreads.all_requests().percentile(percent));
    let sync = |percent| course(&|it| it.spreads.sync_us.percentile(percent));
    let chart = |title, [p99, p50]: [Vec<_>; 2]| {
        let chart = Chart::new(&[("p50", &p50), ("p99", &p99)], show::micros);
        Card::new(title, Content::Chart(chart)).half()
    };
    // At first there is only what was counted since the node's start.
    let last = pulse.spans(PERCENTILES_OVER).last().map(slice).unwrap_or_else(|| {
        let (at, seconds) = (Instant::now(), pulse.facts.started.elapsed().as_secs_f64());
        Slice { at, seconds, spreads: pulse.history[0].spreads.clone() }
    });
    let rate = |of: fn(&Spreads) -> Spread| {
        course(&|it| Some(of(&it.spreads).count() as f64 / it.seconds))
    };
    let percentile = |label, of: &Spread, percent| {
        let within = format!("in the last {:.0} s", last.seconds.max(1.0));
        Tile::new(label, show::or_nothing(of.percentile(percent).map(show::micros))).note(within)
    };
    Sheet {
        lead: format!(
            "Requests answered by node {}. Percentiles are accurate to a factor of 2.",
            pulse.facts.node
        ),
        tiles: vec![
            Tile::course("Requests", &rate(Spreads::all_requests), show::rate),
            percentile("Latency, p50", &last.spreads.all_requests(), 50.0),
            percentile("Latency, p99", &last.spreads.all_requests(), 99.0),
            Tile::course("Syncs", &rate(|it| it.sync_us), show::rate),
            percentile("Sync, p99", &last.spreads.sync_us, 99.0),
        ],
        cards: vec![
            chart("Request latency", [99.0, 50.0].map(latency)),
            chart("Sync duration", [99.0, 50.0].map(sync)),
            kinds(&last),
            bars("Frames per batch", &last.spreads.batch_frames, show::number),
            bars("Bytes per WAL write", &last.spreads.write_bytes, show::bytes),
        ],
        ..Sheet::default()
    }
}

fn kinds(last: &Slice) -> Card {
    let mut kinds: Vec<_> = last.spreads.requests.iter().filter(|(_, it)| it.count() > 0).collect();
    kinds.sort_by_key(|(_, spread)| Reverse(spread.count()));
    let most = kinds.first().map_or(1, |(_, spread)| spread.count()) as f64;
    let row = |(kind, spread): (&&str, &Spread)| {
        let count = spread.count() as f64;
        let rate = Cell::number(show::rate(count / last.seconds)).meter(count, most);
        let times = [50.0, 90.0, 99.0, 99.9].map(|percent| spread.percentile(percent));
        let times = [spread.mean()].into_iter().chain(times);
        let times = times.map(|time| Cell::number(show::or_nothing(time.map(show::micros))));
        [Cell::code(*kind), rate].into_iter().chain(times).collect()
    };
    let columns = ["Kind", "Rate", "Mean", "p50", "p90", "p99", "p99.9"];
    Card::table("Requests by kind", &columns, kinds.into_iter().map(row))
        .or_empty("This node has answered no request recently. Most requests go to the leader of their shard.")
        .note("Time from the loop iteration that received a request to the one that answered it, including waits for a lock or a message. Watches are excluded.")
}

fn bars(title: &'static str, spread: &Spread, say: fn(f64) -> String) -> Card {
    let content = Bars::of(spread, say).map_or(Content::Empty("No recent samples."), Content::Bars);
    let mean = spread.mean().map(|mean| {
        format!("The mean is {}. Each label is the lower bound of its bucket.", say(mean))
    });
    Card::new(title, content).note(mean.unwrap_or_default()).half()
}
