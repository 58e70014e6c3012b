//! The console page that lists all queues and topics, with their depths and rates.

use super::{Sources, in_api, with_prefix};
use crate::console::limits::{LIST_PAGES_MAX, LIST_ROWS_MAX};
use crate::console::overview::Counted;
use crate::console::routes::Page;
use crate::console::sheet::{Action, Card, Care, Cell, Search, Sheet, Tile, Tone};
use crate::console::show;
use client::topic::{Halt, QueueState, Stats, Totals};
use std::collections::BTreeMap;
use std::time::Instant;

/// Each topic's sample from the page's previous rendering, by topic name: the time, the partition count and the
/// counters.
#[derive(Default)]
pub struct Rates(BTreeMap<Vec<u8>, (Instant, u64, Totals)>);

impl Rates {
    /// Returns each topic's push and ack rates per second, from the growth of its counters since the previous call.
    ///
    /// A placeholder is returned instead if a leader, a node's state or the topic's partition count has changed since
    /// then. The two samples might then come from different replicas. Each replica counts from its own start, so their
    /// difference would be meaningless.
    pub fn of(&mut self, cx: &Sources<'_>, all: &[Stats]) -> Vec<[String; 2]> {
        let changed = cx.overview.changes.front().map(|(at, _)| *at);
        let now =
            all.iter().map(|it| (Instant::now(), it.partitions.len() as u64, it.total.totals));
        let now = all.iter().map(|it| it.name.clone()).zip(now).collect();
        let before = std::mem::replace(&mut self.0, now);
        let rate = |stats: &Stats, count: fn(&Totals) -> u64| {
            let (at, partitions, totals) = before.get(&stats.name)?;
            let is_alike = changed < Some(*at) && *partitions == stats.partitions.len() as u64;
            let more =
                count(&stats.total.totals).checked_sub(count(totals)).filter(|_| is_alike)?;
            Some(show::rate(more as f64 / at.elapsed().as_secs_f64()))
        };
        let both = |it| [rate(it, |it| it.pushed), rate(it, |it| it.acked)].map(show::or_nothing);
        all.iter().map(both).collect()
    }
}

pub async fn list(cx: &Sources<'_>, prefix: &[u8], rates: &mut Rates) -> Sheet {
    let (overview, mut shards) = (cx.overview, cx.overview.led_shards());
    let has_more_shards = shards.len() > LIST_PAGES_MAX;
    shards.truncate(LIST_PAGES_MAX);
    let all = cx.ask(async |it| it.topics().list_some(prefix, shards, LIST_ROWS_MAX).await).await;
    let card = all.map_or_else(
        |why| Card::failed("Queues and topics", why),
        |all| {
            let partitions: usize = all.iter().map(|it| it.partitions.len()).sum();
            let cut = "The list is incomplete, so a total may lack partitions. Open a topic to see all of it.";
            let cut = (has_more_shards || partitions >= LIST_ROWS_MAX).then(|| cut.into());
            table(&all, rates.of(cx, &all)).missing(cx.leaderless().into_iter().chain(cut))
        },
    );
    let card = card.or_empty(match prefix {
        [] => "There are no queues. A push creates one: try tercet queue push mail hello",
        _ => "No queue has this prefix.",
    });
    Sheet {
        lead: String::from("Ready, in-flight, delayed and dead-lettered messages."),
        search: Search::new("Queue name prefix", prefix),
        tiles: vec![
            Tile::count("Ready", overview.led("messages_ready")).note(format!(
                "{} of bodies in total",
                show::bytes(overview.led("message_bytes") as f64)
            )),
            Tile::count("In flight", overview.led("messages_in_flight"))
                .note("delivered, not yet acked"),
            Tile::count("Delayed", overview.led("messages_delayed")).note("not yet due"),
            Tile::alarm("Dead letters", overview.led("messages_dead"), Tone::Bad)
                .note("no longer retried"),
            Tile::series("Requests", &overview.rates(Counted::QueueRequests), show::rate),
        ],
        cards: vec![card.command(with_prefix("queue ls", prefix))],
        ..Sheet::default()
    }
}

fn table(all: &[Stats], rates: Vec<[String; 2]>) -> Card {
    let deepest = all.iter().map(|it| it.total.ready).max().unwrap_or(0).max(1);
    let row = |(stats, [pushed, acked]): (&Stats, [String; 2])| {
        let total = &stats.total;
        let kind = match (total.version, total.policy.partitions) {
            (0, _) => String::from("plain queue"),
            (_, 1) => String::from("topic"),
            (_, partitions) => format!("topic, {partitions} partitions"),
        };
        vec![
            Cell::name(&stats.name, Page::Queue).note(kind),
            state(total),
            Cell::count(total.ready).meter(total.ready as f64, deepest as f64),
            Cell::count(total.in_flight),
            Cell::count(total.delayed),
            Cell::alarm(total.dead, Tone::Bad),
            Cell::number(show::millis(total.oldest_ms)),
            Cell::number(pushed),
            Cell::number(acked),
            Cell::action(redrive(&stats.name, total)),
        ]
    };
    let columns = [
        "Queue",
        "State",
        "Ready",
        "In flight",
        "Delayed",
        "Dead",
        "Oldest",
        "Pushed",
        "Acked",
        "Action",
    ];
    Card::table("Queues and topics", &columns, all.iter().zip(rates).map(row))
}

pub fn state(standing: &QueueState<'_>) -> Cell {
    match standing.halt {
        Halt::No => Cell::badge("active", Tone::Good),
        Halt::Paused => Cell::badge("paused", Tone::Warn),
        halt => Cell::badge(show::term(halt), Tone::Bad),
    }
}

pub fn redrive(name: &[u8], total: &QueueState<'_>) -> Option<Action> {
    action(name, "Redrive", "All its dead letters are queued again.").filter(|_| total.dead > 0)
}

pub fn action(name: &[u8], verb: &'static str, consequence: &'static str) -> Option<Action> {
    let word = verb.to_lowercase();
    Some(Action {
        verb,
        title: format!("{verb} queue {}", show::name(name)),
        consequence,
        method: "POST",
        url: format!("{}/{word}", in_api("queues", name)?),
        command: format!("queue {word}"),
        last_words: show::argument(name),
        care: Care::Harmless,
    })
}
