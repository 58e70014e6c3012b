//! The pages about all locks: the lists of held and busiest locks, and the wait-for graph.

use super::Sources;
use super::lock::client;
use crate::console::draw::Picture;
use crate::console::limits::{DRAWN_MAX, NAMES_LISTED_MAX, SECONDARY_ROWS_MAX, WAITS_MAX};
use crate::console::listing::{self, Listing};
use crate::console::overview::{Counted, Overview};
use crate::console::routes::Page;
use crate::console::sheet::{Card, Cell, Content, Link, Sheet, Tile, Tone};
use crate::console::show;
use client::Detail;
use client::locks::{Activity, Deadlock, Graph, List, Listed, Party};
use client::text::party_mode;
use futures_lite::future::zip;
use std::cmp::Reverse;

const WAITS: &str = "Waits";
const HELD: listing::List<'static> = listing::List {
    title: "Held locks",
    columns: &["Lock", "Mode", "Oldest holder", "Fence", "Held for", "Waiters"],
    sortable: &["Lock", "Held for", "Waiters"],
    default_order_note: "Sorted by the number of waiters.",
    to_page: Page::Locks,
};

pub async fn list(cx: &Sources<'_>, listing: &Listing) -> Sheet {
    let (held, (busiest, broken)) = zip(held(cx, listing), zip(busiest(cx), broken(cx))).await;
    Sheet {
        lead: String::from("Held locks and their waiters."),
        links: vec![Link::new("Wait-for graph", Page::Graph)],
        search: listing.search_field("Part of a name, or ^prefix"),
        tiles: tiles(cx.overview),
        cards: vec![held, busiest, broken.half_width()],
        ..Sheet::default()
    }
}

pub async fn graph(cx: &Sources<'_>) -> Sheet {
    let graph = cx.query(async |client| client.locks().graph(WAITS_MAX).await);
    let (graph, broken) = zip(graph, broken(cx)).await;
    let mut cards = graph.map_or_else(|why| vec![Card::failed(WAITS, why)], |it| waits(&it));
    cards.push(broken);

    Sheet {
        lead: String::from("Each lock is read separately, so the graph is not a snapshot."),
        links: vec![Link::new("All locks", Page::Locks(Listing::default()))],
        cards,
        ..Sheet::default()
    }
}

fn tiles(overview: &Overview) -> Vec<Tile> {
    let mean = |sum, count| {
        show::millis(overview.sum_over_leaders(sum) / overview.sum_over_leaders(count).max(1))
    };
    vec![
        Tile::count("Grants", overview.sum_over_leaders("lock_grants"))
            .note(format!("mean hold {}", mean("lock_held_ms", "lock_holds"))),
        Tile::alarm("Waiting", overview.sum_over_leaders("lock_waiters"), Tone::Warn)
            .note(format!("mean wait {}", mean("lock_waited_ms", "lock_waits"))),
        Tile::count("Deadlocks broken", overview.sum_over_leaders("lock_deadlocks"))
            .note("since the leaders started"),
        Tile::count("Leases expired", overview.sum_over_leaders("lock_leases_expired"))
            .note("since the leaders started"),
        Tile::series("Requests", &overview.rates(Counted::LockRequests), show::rate),
    ]
}

/// Renders the table of held locks that the search finds.
async fn held(cx: &Sources<'_>, listing: &Listing) -> Card {
    // The shards filter only by a prefix. Any other search is applied to each page that arrives.
    let prefix = listing.prefix();
    let fetch_page = async |list: List| {
        let mut page = list.page().await?;
        page.locks.retain(|it| listing.finds(&it.name));
        Ok((page.locks, page.rest))
    };
    let list_of_shard =
        |client: &client::Client, shard| client.locks().list().prefix(prefix).shard(shard);
    let mut found = cx.list_all_shards(NAMES_LISTED_MAX, list_of_shard, fetch_page).await;

    sort_held(&mut found.rows, listing);

    let rows = listing.rows(&found.rows).iter().map(held_row).collect();
    listing
        .table(&HELD, rows, found.rows.len())
        .warn_of_missing(found.missing)
        .or_empty(match listing.search[..] {
            [] => "No lock is held. Try tercet lock run nightly -- sleep 60",
            _ => "No held lock matches.",
        })
        .cli_command(list_command(prefix))
}

/// Sorts locks by the listing's chosen column, which is "Waiters" by default. Names break ties.
fn sort_held(locks: &mut [Listed], listing: &Listing) {
    locks.sort_by(|a, b| a.name.cmp(&b.name));
    match &listing.sort[..] {
        "Lock" => {} // Already sorted by name.
        "Held for" => locks.sort_by_key(|it| Reverse(it.party.since)),
        _ => locks.sort_by_key(|it| Reverse(it.waiters)),
    }
}

/// Returns the command that lists the held locks whose names start with `prefix`.
fn list_command(prefix: &[u8]) -> String {
    match prefix {
        [] => String::from("lock ls"),
        // `show::argument` puts `-- ` before a leading dash, which is not needed after `=`.
        _ => format!("lock ls --prefix={}", show::argument(prefix).trim_start_matches("-- ")),
    }
}

fn held_row(lock: &Listed) -> Vec<Cell> {
    let (mode, holder) = match (lock.closed(), lock.holders) {
        (Some(time_left), _) => {
            let opens = format!("opens in {}", show::span(Some(time_left)));
            (Cell::badge("closed", Tone::Warn), Cell::text(opens))
        }
        (None, 1) => (Cell::badge(party_mode(&lock.party), Tone::Plain), client(&lock.party)),
        (None, count) => (Cell::badge(format!("{count} holders"), Tone::Info), client(&lock.party)),
    };
    vec![
        Cell::name(&lock.name, Page::Lock),
        mode,
        holder,
        Cell::number(lock.party.number),
        Cell::number(show::span(lock.party.since)),
        Cell::alarm(lock.waiters, Tone::Warn),
    ]
}

async fn busiest(cx: &Sources<'_>) -> Card {
    let mut found = cx.each_shard(|client| client.locks().busiest()).await;
    found.rows.sort_by(|a, b| b.rate().total_cmp(&a.rate()));
    let rate_max = found.rows.first().map_or(1.0, Activity::rate);

    let row = |busy: &Activity| {
        // A truncated name identifies no lock, so link to the list of locks with that prefix.
        let name = match busy.is_cut {
            true => Cell::name(&busy.name, |it| Page::Locks(Listing::of_prefix(&it)))
                .note("name truncated"),
            false => Cell::name(&busy.name, Page::Lock),
        };
        let grants = Cell::number(show::rate(busy.rate())).meter(busy.rate(), rate_max);
        vec![name, grants, Cell::number(show::span(busy.wait()))]
    };

    let rows = found.rows.iter().take(SECONDARY_ROWS_MAX).map(row);
    Card::table("Busiest", &["Lock", "Grants", "Mean wait"], rows)
        .warn_of_missing(found.missing)
        .or_empty("No grant has ended recently.")
        .cli_command("lock top")
        .half_width()
}

/// Renders the deadlocks that the cluster has broken, most recent first.
async fn broken(cx: &Sources<'_>) -> Card {
    let mut found = cx.each_shard(|client| client.locks().deadlocks()).await;
    found.rows.sort_by_key(|deadlock| deadlock.ended);

    let row = |deadlock: &Deadlock| {
        let Detail::Circle { length, members } = &deadlock.circle else { return None };
        let (refused, others) = members.split_first()?;
        let others: Vec<String> = others.iter().map(|it| show::name(&it.lock)).collect();
        Some(vec![
            Cell::name(&refused.lock, Page::Lock).note(format!("with {}", others.join(", "))),
            Cell::count(*length),
            Cell::number(show::ago(deadlock.ended)),
        ])
    };

    let rows = found.rows.iter().take(SECONDARY_ROWS_MAX).filter_map(row);
    Card::table("Deadlocks broken", &["Refused at", "Members", "When"], rows)
        .warn_of_missing(found.missing)
        .or_empty("None recently. When transactions wait for each other, the youngest is refused.")
        .cli_command("lock history --deadlocks")
}

/// Renders the wait-for graph as a diagram of clients and as a table of waits.
fn waits(graph: &Graph) -> Vec<Card> {
    // A party of `graph` is one transaction of a client. Merging each client's transactions can
    // reveal further cycles, which the cluster does not break.
    let client_graph = graph.clone().by_client();

    let table = waits_table(graph, &client_graph);
    match clients_diagram(&client_graph) {
        Some(diagram) => vec![diagram, table],
        None => vec![table],
    }
}

/// Renders a row for each wait in `graph`, which has a party for each transaction. `client_graph`
/// merges each client's transactions into one party. A wait is marked as a deadlock if it is in a
/// cycle of `graph`, and as "in a cycle" if only `client_graph` has the cycle.
fn waits_table(graph: &Graph, client_graph: &Graph) -> Card {
    let row = |(waiter, holder, lock): (&Party, &Party, &[u8])| {
        let state = if graph.is_in_cycle(waiter, holder) {
            Cell::badge("deadlock", Tone::Bad)
        } else if is_in_cycle_of_clients(client_graph, waiter, holder) {
            Cell::badge("in a cycle", Tone::Bad)
        } else {
            Cell::badge("waiting", Tone::Plain)
        };
        let since = Cell::number(show::span(waiter.since));
        vec![Cell::name(lock, Page::Lock), client(waiter), client(holder), state, since]
    };

    Card::table(
        WAITS,
        &["Lock", "Waiter", "Holder", "State", "Waiting for"],
        graph.waits().map(row),
    )
    .warn_of_missing(graph.is_cut.then(|| format!("Only {WAITS_MAX} waits are included.")))
    .or_empty("No client is waiting for a held lock.")
    .cli_command("lock graph")
}

/// True if the wait of the transaction `waiter` for the transaction `holder` is part of a cycle
/// between their clients. A wait within one client never is.
fn is_in_cycle_of_clients(client_graph: &Graph, waiter: &Party, holder: &Party) -> bool {
    // `client_graph` identifies a client as its party with transaction 0.
    let as_client = |party: &Party| Party { transaction: 0, ..party.clone() };

    let is_between_clients = waiter.owner != holder.owner;
    is_between_clients && client_graph.is_in_cycle(&as_client(waiter), &as_client(holder))
}

/// Renders the diagram of which client waits for which. Returns `None` if the graph is empty.
fn clients_diagram(client_graph: &Graph) -> Option<Card> {
    let picture = match client_graph.parties().len() {
        0 => return None,
        1..=DRAWN_MAX => Card::new("Clients", Content::Picture(Picture::of(client_graph))),
        all => Card::failed("Clients", format!("{all} clients are too many to draw.")),
    };
    let note = match client_graph.circles.len() {
        0 => String::from("Arrows point from a waiter to a holder. There is no cycle."),
        caught => format!(
            "{caught} clients wait for each other. This lasts until a wait times out, unless they use transactions or another thread releases a lock."
        ),
    };
    Some(picture.note(note))
}
