//! The console page that lists all queues and topics, with their depths and rates.

use super::{Sources, in_api, with_prefix};
use crate::console::limits::NAMES_LISTED_MAX;
use crate::console::listing::{List, Listing};
use crate::console::overview::Counted;
use crate::console::routes::Page;
use crate::console::sheet::{Action, Card, Care, Cell, Sheet, Tile, Tone};
use crate::console::show;
use client::topic::{Halt, QueueState, Summary, Totals};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Instant;

const LIST: List<'static> = List {
    title: "Queues and topics",
    columns: &[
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
    ],
    sortable: &["Queue", "Ready", "In flight", "Delayed", "Dead", "Oldest"],
    default_order_note: "Sorted by backlog, with the messages of all subscriptions.",
    to_page: Page::Queues,
};

/// Each topic's sample from the page's previous rendering, by topic name.
#[derive(Default)]
pub struct Rates(BTreeMap<Vec<u8>, Sample>);

/// A topic's counters at one time.
struct Sample {
    at: Instant,
    /// The number of partitions, including those of the topic's subscriptions.
    partitions: u64,
    totals: Totals,
}

impl Sample {
    fn of(summary: &Summary) -> Sample {
        Sample {
            at: Instant::now(),
            partitions: partition_count(summary),
            totals: summary.total.totals,
        }
    }

    /// Formats a counter's growth per second, from this sample to the `current` counters. Returns
    /// `None` if the counter has shrunk.
    fn rate_until(&self, current: &Totals, counter: fn(&Totals) -> u64) -> Option<String> {
        let growth = counter(current).checked_sub(counter(&self.totals))?;
        Some(show::rate(growth as f64 / self.at.elapsed().as_secs_f64()))
    }
}

/// Counts a topic's own partitions, and as many again for each named subscription.
fn partition_count(summary: &Summary) -> u64 {
    u64::from(summary.own.policy.partitions) * u64::from(summary.subscriptions + 1)
}

impl Rates {
    /// Returns each topic's push and ack rates per second, from the growth of its counters since
    /// the previous call.
    ///
    /// A placeholder is returned instead if a leader, a node's state or the topic's partition count
    /// has changed since then. The two samples might then come from different replicas. Each
    /// replica counts from its own start, so their difference would be meaningless.
    pub fn of(&mut self, cx: &Sources<'_>, all: &[Summary]) -> Vec<[String; 2]> {
        let cluster_changed_at = cx.overview.changes.front().map(|(at, _)| *at);

        // Keep the current samples for the next call.
        let samples = all.iter().map(|summary| (summary.name.clone(), Sample::of(summary)));
        let previous_samples = std::mem::replace(&mut self.0, samples.collect());

        let mut rates = Vec::with_capacity(all.len());
        for summary in all {
            let comparable = previous_samples.get(&summary.name).filter(|previous| {
                cluster_changed_at.is_none_or(|at| at < previous.at)
                    && previous.partitions == partition_count(summary)
            });

            let current = &summary.total.totals;
            let pushed = comparable.and_then(|sample| sample.rate_until(current, |it| it.pushed));
            let acked = comparable.and_then(|sample| sample.rate_until(current, |it| it.acked));
            rates.push([pushed, acked].map(show::or_nothing));
        }
        rates
    }

    /// Like [`Rates::of`], for a page that shows a single topic.
    pub fn of_one(&mut self, cx: &Sources<'_>, summary: &Summary) -> [String; 2] {
        self.of(cx, std::slice::from_ref(summary)).remove(0)
    }
}

pub async fn list(cx: &Sources<'_>, listing: &Listing, rates: &mut Rates) -> Sheet {
    let overview = cx.overview;
    let prefix = listing.prefix();
    let all = cx.query_all_shards(async |client| {
        client.topics().summaries_in(prefix, overview.shards_with_leader(), NAMES_LISTED_MAX).await
    });
    let card = match all.await {
        Ok(all) => table(cx, listing, all, rates),
        Err(why) => Card::failed(LIST.title, why),
    };
    let card = card.or_empty(match listing.search[..] {
        [] => "There are no queues. A push creates one: try tercet queue push mail hello",
        _ => "No queue matches.",
    });

    Sheet {
        lead: String::from("Ready, in-flight, delayed and dead-lettered messages."),
        search: listing.search_field("Part of a name, or ^prefix"),
        tiles: vec![
            Tile::count("Ready", overview.sum_over_leaders("messages_ready")).note(format!(
                "{} of bodies in total",
                show::bytes(overview.sum_over_leaders("message_bytes") as f64)
            )),
            Tile::count("In flight", overview.sum_over_leaders("messages_in_flight"))
                .note("delivered, not yet acked"),
            Tile::count("Delayed", overview.sum_over_leaders("messages_delayed"))
                .note("not yet due"),
            Tile::alarm("Dead letters", overview.sum_over_leaders("messages_dead"), Tone::Bad)
                .note("no longer retried"),
            Tile::series("Requests", &overview.rates(Counted::QueueRequests), show::rate),
        ],
        cards: vec![card.cli_command(with_prefix("queue ls", prefix))],
        ..Sheet::default()
    }
}

/// The queues are sorted by name already.
fn sort(all: &mut [Summary], column: &str) {
    let key: fn(&QueueState<'_>) -> u64 = match column {
        "Queue" => return,
        "Ready" => |it| it.ready,
        "In flight" => |it| it.in_flight,
        "Delayed" => |it| it.delayed,
        "Dead" => |it| it.dead,
        "Oldest" => |it| it.oldest_ms,
        _ => |it| it.ready + it.in_flight + it.dead,
    };
    all.sort_by_cached_key(|it| Reverse(key(&it.total)));
}

/// Renders one page of the queues that the search finds.
fn table(cx: &Sources<'_>, listing: &Listing, mut all: Vec<Summary>, rates: &mut Rates) -> Card {
    let cut_note = (all.len() >= NAMES_LISTED_MAX).then(|| {
        let included = show::count(NAMES_LISTED_MAX as u64);
        format!("Only {included} queues are included. Search by ^prefix.")
    });

    all.retain(|it| listing.finds(&it.name));
    sort(&mut all, &listing.sort);

    let shown = listing.rows(&all);

    // The bars in the Ready column are relative to the deepest queue of all pages.
    let deepest = all.iter().map(|it| it.total.ready).max().unwrap_or(0).max(1);
    let with_rates = shown.iter().zip(rates.of(cx, shown));
    let rows = with_rates.map(|(summary, rates)| row(summary, rates, deepest)).collect();

    let omissions = cx.leaderless_note().into_iter().chain(cut_note);
    listing.table(&LIST, rows, all.len()).warn_of_missing(omissions)
}

/// Renders one queue's cells. The bar in the Ready column is full at `deepest` messages.
fn row(summary: &Summary, [pushed, acked]: [String; 2], deepest: u64) -> Vec<Cell> {
    let total = &summary.total;
    let state = match summary.is_default_unread() && total.halt == Halt::No {
        true => Cell::badge("default unread", Tone::Warn),
        false => state(total),
    };
    vec![
        Cell::name(&summary.name, Page::Queue).note(kind(summary)),
        state,
        Cell::count(total.ready).meter(total.ready as f64, deepest as f64),
        Cell::count(total.in_flight),
        Cell::count(total.delayed),
        Cell::alarm(total.dead, Tone::Bad),
        Cell::number(show::millis(total.oldest_ms)),
        Cell::number(pushed),
        Cell::number(acked),
        Cell::action(redrive(&summary.name, total).map(|it| for_all(it, summary))),
    ]
}

fn kind(summary: &Summary) -> String {
    let mut kind = match (summary.own.version, summary.own.policy.partitions) {
        (0, _) => String::from("plain queue"),
        (_, 1) => String::from("topic"),
        (_, partitions) => format!("topic, {partitions} partitions"),
    };

    match summary.subscriptions {
        0 => {}
        1 => kind += ", 1 named subscription",
        count => kind += &format!(", {count} named subscriptions"),
    }
    kind
}

/// Makes an action on a topic cover all its subscriptions.
pub fn for_all(action: Action, summary: &Summary) -> Action {
    if summary.subscriptions == 0 {
        return action;
    }
    Action {
        title: format!("{} with all its subscriptions", action.title),
        url: format!("{}?all_subscriptions=true", action.url),
        command: format!("{} --all-subscriptions", action.command),
        ..action
    }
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
