//! Queues and topics: what they hold, how fast it comes and goes, and their dead letters.

use super::{Look, Page, in_api, with_prefix};
use crate::console::limits::{ASIDE_ROWS_MAX, LIST_PAGES_MAX, LIST_ROWS_MAX};
use crate::console::pulse::Counted;
use crate::console::sheet::{Action, Card, Care, Cell, Content, Search, Sheet, Tile, Tone};
use crate::console::show;
use client::topic::{Halt, Letter, Selection, Side, Standing, Stats, Totals};
use client::words::word;
use futures_lite::future::zip;
use std::collections::BTreeMap;
use std::time::Instant;

/// What the topics had counted when their page was last painted.
#[derive(Default)]
pub struct Rates(BTreeMap<Vec<u8>, (Instant, u64, Totals)>);

impl Rates {
    /// Messages a second that came and that were handled, for each topic. Each replica counts from its own start on: so there
    /// is no rate across a change of leaders.
    fn of(&mut self, look: &Look<'_>, all: &[Stats]) -> Vec<[String; 2]> {
        let changed = look.pulse.changes.front().map(|(at, _)| *at);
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

pub async fn list(look: &Look<'_>, prefix: &[u8], rates: &mut Rates) -> Sheet {
    let (pulse, mut shards) = (look.pulse, look.pulse.led_shards());
    let has_more_shards = shards.len() > LIST_PAGES_MAX;
    shards.truncate(LIST_PAGES_MAX);
    let all = look.ask(async |it| it.topics().list_some(prefix, shards, LIST_ROWS_MAX).await).await;
    let card = all.map_or_else(
        |why| Card::failed("Queues and topics", why),
        |all| {
            let partitions: usize = all.iter().map(|it| it.partitions.len()).sum();
            let cut = "Not all were looked at, so a sum may lack partitions. Open a topic to see all of it.";
            let cut = (has_more_shards || partitions >= LIST_ROWS_MAX).then(|| cut.into());
            table(&all, rates.of(look, &all)).missing(look.unled().into_iter().chain(cut))
        },
    );
    let card = card.or_empty(match prefix {
        [] => "There is no queue. Its first message makes one: try tercet queue push mail hello",
        _ => "No queue begins so.",
    });
    Sheet {
        lead: String::from("What waits, what is being worked on, and what has failed for good."),
        search: Search::new("Queues that begin with", prefix),
        tiles: vec![
            Tile::count("Ready", pulse.led("messages_ready")).note(format!(
                "all bodies take {}",
                show::bytes(pulse.led("message_bytes") as f64)
            )),
            Tile::count("In flight", pulse.led("messages_in_flight")).note("with a consumer"),
            Tile::count("Delayed", pulse.led("messages_delayed")).note("waiting for their time"),
            Tile::alarm("Dead letters", pulse.led("messages_dead"), Tone::Bad)
                .note("failed for good"),
            Tile::course("Requests", &pulse.rates(Counted::QueueRequests), show::rate),
        ],
        cards: vec![card.command(with_prefix("queue ls", prefix))],
        ..Sheet::default()
    }
}

pub async fn one(look: &Look<'_>, name: &[u8], rates: &mut Rates) -> Sheet {
    let mut sheet = Sheet { kind: Some("Queue"), ..Sheet::default() };
    let stats = match look.ask(async |client| client.topic(name).as_it_is().stats().await).await {
        Ok(stats) => stats,
        Err(why) => return Sheet { cards: vec![Card::failed("Partitions", why)], ..sheet },
    };
    let [pushed, acked] = rates.of(look, std::slice::from_ref(&stats)).remove(0);
    let (total, command) = (&stats.total, |verb| format!("queue {verb} {}", show::argument(name)));
    let (dead, live) = zip(letters(look, name, Side::Dead), letters(look, name, Side::Live)).await;
    sheet.lead = String::from(match (total.version, total.halt) {
        (0, _) => "A plain queue: it has one partition, no policy and no dead letters.",
        (_, Halt::No) => "A topic. It delivers.",
        (_, Halt::Paused) => "A topic. It is paused: it takes messages, and delivers none.",
        (_, Halt::Breaker) => "A topic. It is halted, since too many deliveries failed.",
        (_, Halt::DeadFull) => "A topic. It is halted, since its dead letters are at their limit.",
    });
    sheet.actions = actions(name, total);
    sheet.tiles = vec![
        Tile::count("Ready", total.ready).note(format!("oldest {}", show::millis(total.oldest_ms))),
        Tile::count("In flight", total.in_flight)
            .note(format!("{} delayed", show::count(total.delayed))),
        Tile::alarm("Dead letters", total.dead, Tone::Bad),
        Tile::new("In", pushed).note(format!("{} in all", show::count(total.totals.pushed))),
        Tile::new("Out", acked).note(format!("{} in all", show::count(total.totals.acked))),
    ];
    sheet.cards = vec![
        dead.command(command("dlq")),
        live.command(command("peek")),
        partitions(&stats).command(command("stats")),
        policy(total),
    ];
    sheet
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
        "In",
        "Out",
        "Action",
    ];
    Card::table("Queues and topics", &columns, all.iter().zip(rates).map(row))
}

fn state(standing: &Standing<'_>) -> Cell {
    match standing.halt {
        Halt::No => Cell::badge("delivers", Tone::Good),
        Halt::Paused => Cell::badge("paused", Tone::Warn),
        halt => Cell::badge(word(halt), Tone::Bad),
    }
}

fn actions(name: &[u8], total: &Standing<'_>) -> Vec<Action> {
    let steer = match total.policy.paused {
        true => action(name, "Resume", "Its messages are delivered again."),
        false => action(
            name,
            "Pause",
            "Nothing is delivered until it is resumed. Messages are still taken.",
        ),
    };
    let purge = "All its messages are removed for good, also those in flight. Dead letters stay.";
    let purge = action(name, "Purge", purge).map(|it| Action { care: Care::Destroys, ..it });
    let has_messages = total.ready + total.in_flight + total.delayed > 0;
    let all =
        [redrive(name, total), steer.filter(|_| total.version > 0), purge.filter(|_| has_messages)];
    all.into_iter().flatten().collect()
}

fn redrive(name: &[u8], total: &Standing<'_>) -> Option<Action> {
    action(name, "Redrive", "All its dead letters are queued again.").filter(|_| total.dead > 0)
}

fn action(name: &[u8], verb: &'static str, consequence: &'static str) -> Option<Action> {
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

/// Some messages of a side. Reading them takes none.
async fn letters(look: &Look<'_>, name: &[u8], side: Side) -> Card {
    let (title, empty) = match side {
        Side::Dead => (
            "Dead letters",
            "There is none. A message becomes one when it is rejected, or has failed too often.",
        ),
        _ => ("Messages", "There is none."),
    };
    let letters = look.ask(async |client| {
        client.topic(name).peek(Selection::of(side)).next(ASIDE_ROWS_MAX as u32).await
    });
    let row = |letter: &Letter| {
        let state = match letter.history.last().filter(|_| side == Side::Dead) {
            Some(last) => Cell::badge(word(last.event), Tone::Bad),
            None => Cell::badge(word(letter.stage), Tone::Plain),
        };
        vec![
            Cell::of_kind("name", show::value(&letter.payload)).note(show::name(&letter.group)),
            state,
            Cell::number(letter.id),
            Cell::count(letter.failures),
            Cell::number(show::span(Some(letter.age))),
        ]
    };
    match letters.await {
        Err(why) => Card::failed(title, why),
        Ok(all) => {
            Card::table(title, &["Payload", "State", "Id", "Failures", "Age"], all.iter().map(row))
                .or_empty(empty)
                .note(format!("Up to {ASIDE_ROWS_MAX}, of the first partition that has some."))
        }
    }
}

fn partitions(stats: &Stats) -> Card {
    let row = |(number, part): (u32, &Standing<'_>)| {
        vec![
            Cell::text(format!("#{number}")),
            state(part),
            Cell::count(part.ready),
            Cell::count(part.in_flight),
            Cell::alarm(part.dead, Tone::Bad),
            Cell::number(show::millis(part.oldest_ms)),
        ]
    };
    let columns = ["Partition", "State", "Ready", "In flight", "Dead", "Oldest"];
    Card::table("Partitions", &columns, (0..).zip(&stats.partitions).map(row)).half()
}

fn policy(total: &Standing<'_>) -> Card {
    let (policy, time) = (&total.policy, |ms: u32| show::millis(ms.into()));
    let limit = |limit: u64| show::or_nothing((limit > 0).then(|| show::count(limit)));
    let facts = [
        ("Failures until it is a dead letter", limit(policy.deliveries_max.into())),
        ("First backoff", time(policy.backoff_ms)),
        ("Longest backoff", time(policy.backoff_ms_max)),
        ("Time to live", time(policy.ttl_ms)),
        ("Duplicates are known for", time(policy.dedup_ms)),
        ("Handled messages are kept for", time(policy.retain_ms)),
        ("Most messages of a partition", limit(policy.messages_max)),
    ];
    Card::new("Policy", Content::Facts(facts.map(|(name, it)| (name, Cell::text(it))).into()))
        .half()
}
