//! The console page for one lock. It shows the lock's holders, wait queue and history, and why the
//! lock is unavailable.

use super::{Sources, in_api};
use crate::console::routes::Page;
use crate::console::sheet::{Action, Card, Care, Cell, Content, Link, Sheet, Tile, Tone};
use crate::console::show;
use client::locks::{EndReason, Explanation, Finding, History, HistoryRecord, LockInfo, Party};
use client::text::{end_reason, lock_state, party_mode};
use futures_lite::future::zip;

const WHY: &str = "Why it is unavailable";

pub async fn sheet(cx: &Sources<'_>, name: &[u8]) -> Sheet {
    let seen = cx.ask(async |client| client.locks().show(name).await);
    let history = cx.ask(async |client| client.locks().history(name).await);
    let (seen, history) = zip(seen, history).await;

    let command = |verb: &str| format!("lock {verb} {}", show::argument(name));
    let shard = cx.overview.layout.shard(name);
    let mut sheet = Sheet {
        kind: Some("Lock"),
        lead: format!("It is in shard {shard}."),
        links: vec![Link::new("Wait-for graph", Page::Graph)],
        ..Sheet::default()
    };

    match seen {
        Err(why) => sheet.cards.push(Card::failed("Holders", why)),
        Ok(seen) => {
            sheet.lead = format!("It is {}. {}", lock_state(&seen), sheet.lead);
            sheet.tiles = tiles(&seen, history.as_ref().ok());
            sheet.cards = vec![holders(name, &seen).command(command("show")), wait_queue(&seen)];
            if !seen.is_free() {
                let card = match cx.ask(async |client| client.locks().explain(name).await).await {
                    Ok(explanation) => steps(&explanation),
                    Err(why) => Card::failed(WHY, why),
                };
                sheet.cards.push(card.command(command("why")));
            }
        }
    }

    let history = match history {
        Ok(history) => history_card(&history),
        Err(why) => Card::failed("History", why),
    };
    sheet.cards.push(history.command(command("history")));
    sheet
}

/// Builds a table cell with a client's ID and note.
pub fn client(party: &Party) -> Cell {
    super::clients::link(party.owner).note(show::name(&party.note))
}

fn tiles(seen: &LockInfo, history: Option<&History>) -> Vec<Tile> {
    let pace = history.and_then(|history| history.expected_wait(1));
    let mut tiles = vec![
        Tile::count("Holders", seen.holders),
        Tile::alarm("Waiting", seen.waiters.into(), Tone::Warn),
        Tile::new("Held for", show::span(seen.held.first().and_then(|it| it.since))),
        Tile::new("Usually held for", show::span(pace)).note("from recent grants"),
    ];
    if seen.permits > 0 {
        tiles.push(Tile::new("Permits taken", format!("{} of {}", seen.taken, seen.permits)));
    }
    tiles
}

fn holders(name: &[u8], seen: &LockInfo) -> Card {
    let row = |party: &Party| {
        let expires =
            party.left.map_or(String::from("with its session"), |left| show::span(Some(left)));
        vec![
            client(party),
            Cell::badge(party_mode(party), Tone::Plain),
            Cell::number(party.number),
            Cell::number(show::span(party.since)),
            Cell::number(expires),
            Cell::action(revoke(name, party.number)),
        ]
    };

    let columns = ["Client", "Mode", "Fence", "Held for", "Expires", "Action"];
    let value =
        (!seen.value.is_empty()).then(|| format!("Stored value: {}", show::value(&seen.value)));
    Card::table("Holders", &columns, seen.held.iter().map(row))
        .missing(more(seen.holders, &seen.held))
        .or_empty("The lock has no holder.")
        .note(value.unwrap_or_default())
}

fn revoke(name: &[u8], fence: u64) -> Option<Action> {
    Some(Action {
        verb: "Revoke",
        title: format!("Revoke lock {} at fence {fence}", show::name(name)),
        consequence: "The next waiter gets the lock. The holder keeps running until it notices: make sure that it has stopped, or that the protected resource rejects stale fencing tokens.",
        method: "POST",
        url: format!("{}/break?fence={fence}", in_api("locks", name)?),
        command: format!("lock revoke --fence {fence}"),
        last_words: show::argument(name),
        care: Care::NeedsReason,
    })
}

fn wait_queue(seen: &LockInfo) -> Card {
    let row = |(place, party): (u32, &Party)| {
        let [since, left] = [party.since, party.left].map(|it| Cell::number(show::span(it)));
        vec![
            client(party),
            Cell::badge(party_mode(party), Tone::Plain),
            Cell::count(place),
            since,
            left,
        ]
    };

    let columns = ["Client", "Mode", "Position", "Waiting for", "Times out in"];
    Card::table("Waiters", &columns, (1..).zip(&seen.line).map(row))
        .missing(more(seen.waiters, &seen.line))
        .or_empty("The lock has no waiter.")
}

fn more(all: u32, shown: &[Party]) -> Option<String> {
    let more = (all as usize).saturating_sub(shown.len());
    (more > 0).then(|| format!("{more} more are not shown."))
}

/// Renders the explanation of why a lock is unavailable, with one indented line per finding.
fn steps(explanation: &Explanation) -> Card {
    let lock = |name: &[u8]| Cell::name(name, Page::Lock);
    let words = |found: &Finding| match found {
        Finding::Lock(name, seen) => {
            vec![lock(name), Cell::text(format!("is {}", lock_state(seen)))]
        }
        Finding::Holder(party) => {
            let note = Cell::text(show::name(&party.note));
            vec![Cell::text("by"), Cell::code(format!("{:016x}", party.owner)), note]
        }
        Finding::OtherHolders(others) => vec![Cell::text(format!("and by {others} others"))],
        Finding::NoWait => vec![Cell::text("which waits for no lock").tone(Tone::Good)],
        Finding::Upgrade(_) => vec![Cell::text("which waits to upgrade to exclusive")],
        Finding::Wait(hop) => {
            let who = if hop.is_same_transaction() {
                "which waits for"
            } else {
                "whose client waits for"
            };
            vec![Cell::text(who), lock(&hop.wait.name)]
        }
        Finding::Earlier(name) => vec![lock(name), Cell::text("is explained above")],
        Finding::TooFar(name) => vec![lock(name), Cell::text("is beyond the search depth")],
        Finding::Circle(cycle) => {
            vec![Cell::badge("deadlock cycle", Tone::Bad), Cell::text(cycle.description())]
        }
        Finding::CircleGone => vec![Cell::text("which was in a cycle that has ended")],
    };

    let steps = explanation.steps.iter().map(|step| (step.depth, words(&step.found)));
    Card::new(WHY, Content::Steps(steps.collect()))
}

fn history_card(history: &History) -> Card {
    let row = |stay: &HistoryRecord| {
        let tone = match stay.end {
            EndReason::Taken | EndReason::Deadlocked => Tone::Bad,
            EndReason::Lapsed | EndReason::Orphaned | EndReason::TimedOut | EndReason::LeftLine => {
                Tone::Warn
            }
            _ => Tone::Plain,
        };
        let activity = match stay.end.is_of_wait() {
            true => String::from("waited"),
            false => format!("held fence {}", stay.number),
        };
        vec![
            Cell::code(format!("{:016x}", stay.owner)).note(show::name(&stay.note)),
            Cell::text(activity),
            Cell::badge(end_reason(stay.end), tone),
            Cell::number(show::span(stay.lasted)),
            Cell::number(show::ago(stay.ended)),
        ]
    };

    let start_note = history.reaches.map(|it| format!("The history starts {}.", show::ago(it)));
    Card::table(
        "History",
        &["Client", "Activity", "Outcome", "Duration", "When"],
        history.stays.iter().map(row),
    )
    .or_empty("No grant or wait has ended recently.")
    .note(start_note.unwrap_or_default())
}
