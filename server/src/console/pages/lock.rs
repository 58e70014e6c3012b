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

/// Builds the page of one lock: its holders, its waiters, why it is not free, and its history.
pub async fn sheet(cx: &Sources<'_>, name: &[u8]) -> Sheet {
    let info = cx.query(async |client| client.locks().show(name).await);
    let history = cx.query(async |client| client.locks().history(name).await);
    let (info, history) = zip(info, history).await;

    let command = |verb: &str| format!("lock {verb} {}", show::argument(name));
    let shard = cx.overview.layout.shard(name);
    let mut sheet = Sheet {
        kind: Some("Lock"),
        lead: format!("It is in shard {shard}."),
        links: vec![Link::new("Wait-for graph", Page::Graph)],
        ..Sheet::default()
    };

    match info {
        Err(why) => sheet.cards.push(Card::failed("Holders", why)),
        Ok(info) => {
            sheet.lead = format!("It is {}. {}", lock_state(&info), sheet.lead);
            sheet.tiles = tiles(&info, history.as_ref().ok());
            sheet.cards =
                vec![holders(name, &info).cli_command(command("show")), wait_queue(&info)];
            if !info.is_free() {
                let card = match cx.query(async |client| client.locks().explain(name).await).await {
                    Ok(explanation) => steps(&explanation),
                    Err(why) => Card::failed(WHY, why),
                };
                sheet.cards.push(card.cli_command(command("why")));
            }
        }
    }

    let history = match history {
        Ok(history) => history_card(&history),
        Err(why) => Card::failed("History", why),
    };
    sheet.cards.push(history.cli_command(command("history")));
    sheet
}

/// Builds a table cell with a client's ID and note.
pub fn client(party: &Party) -> Cell {
    super::clients::link(party.owner).note(show::name(&party.note))
}

fn tiles(info: &LockInfo, history: Option<&History>) -> Vec<Tile> {
    let pace = history.and_then(|history| history.expected_wait(1));
    let mut tiles = vec![
        Tile::count("Holders", info.holders),
        Tile::alarm("Waiting", info.waiters.into(), Tone::Warn),
        Tile::new("Held for", show::span(info.held.first().and_then(|it| it.since))),
        Tile::new("Usually held for", show::span(pace)).note("from recent grants"),
    ];
    if info.permits > 0 {
        tiles.push(Tile::new("Permits taken", format!("{} of {}", info.taken, info.permits)));
    }
    tiles
}

/// Renders the table of a lock's holders.
fn holders(name: &[u8], info: &LockInfo) -> Card {
    let row = |party: &Party| {
        let fence = party.number;
        let expires =
            party.left.map_or(String::from("with its session"), |left| show::span(Some(left)));
        vec![
            client(party),
            Cell::badge(party_mode(party), Tone::Plain),
            Cell::number(fence),
            Cell::number(show::span(party.since)),
            Cell::number(expires),
            Cell::action(revoke(name, fence)),
        ]
    };

    let columns = ["Client", "Mode", "Fence", "Held for", "Expires", "Action"];
    let value =
        (!info.value.is_empty()).then(|| format!("Stored value: {}", show::value(&info.value)));
    Card::table("Holders", &columns, info.held.iter().map(row))
        .warn_of_missing(more(info.holders, &info.held))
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

fn wait_queue(info: &LockInfo) -> Card {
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
    Card::table("Waiters", &columns, (1..).zip(&info.line).map(row))
        .warn_of_missing(more(info.waiters, &info.line))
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
        Finding::Lock(name, info) => {
            vec![lock(name), Cell::text(format!("is {}", lock_state(info)))]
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

/// Renders the table of a lock's recently ended grants and waits.
fn history_card(history: &History) -> Card {
    let row = |record: &HistoryRecord| {
        let tone = match record.end {
            EndReason::Taken | EndReason::Deadlocked => Tone::Bad,
            EndReason::Lapsed | EndReason::Orphaned | EndReason::TimedOut | EndReason::LeftLine => {
                Tone::Warn
            }
            _ => Tone::Plain,
        };
        let was_granted = !record.end.is_of_wait();
        let activity = if was_granted {
            format!("held fence {}", record.number)
        } else {
            String::from("waited")
        };
        vec![
            Cell::code(format!("{:016x}", record.owner)).note(show::name(&record.note)),
            Cell::text(activity),
            Cell::badge(end_reason(record.end), tone),
            Cell::number(show::span(record.lasted)),
            Cell::number(show::ago(record.ended)),
        ]
    };

    let start_note = history.reaches.map(|age| format!("The history starts {}.", show::ago(age)));
    Card::table(
        "History",
        &["Client", "Activity", "Outcome", "Duration", "When"],
        history.stays.iter().map(row),
    )
    .or_empty("No grant or wait has ended recently.")
    .note(start_note.unwrap_or_default())
}
