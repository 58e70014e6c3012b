//! The console page that lists the connected clients, with their locks and the queues that they
//! consume.

use super::Sources;
use crate::console::limits::{CONNECTIONS_LISTED_MAX, HOLDINGS_SHOWN_MAX};
use crate::console::listing::{List, Listing};
use crate::console::routes::Page;
use crate::console::sheet::{Card, Cell, Sheet, Tile};
use crate::console::show;
use client::Connected;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use wire::queues::subscription::Address;

const LIST: List<'static> = List {
    title: "Connected clients",
    columns: &["Name", "Address", "Principal", "Connections", "Sessions", "Locks", "Consumes"],
    sortable: &["Name", "Address", "Principal", "Connections"],
    default_order_note: "Those with locks or queues come first.",
    to_page: Page::Clients,
};

/// A client's name, address and principal. The processes of one host that share these share a row.
type Identity = [Vec<u8>; 3];

#[derive(Default)]
struct Holdings {
    connections: u64,
    sessions: BTreeSet<u64>,
    locks: BTreeSet<Vec<u8>>,
    /// The name of each queue or topic, with the subscription if it is a named one.
    queues: BTreeSet<(Vec<u8>, Option<Vec<u8>>)>,
}

/// Builds the page of connected clients, from the connections that each shard's leader reports.
pub async fn sheet(cx: &Sources<'_>, listing: &Listing) -> Sheet {
    let sheet = Sheet {
        lead: String::from(
            "The clients of the shards' leaders. Those of HTTP and Redis appear as their node's gateway.",
        ),
        search: listing.search_field("Name, address, principal, lock or queue"),
        ..Sheet::default()
    };

    let connections = cx.query_all_shards(async |client| {
        let mut all = Vec::new();
        for shard in cx.overview.shards_with_leader() {
            let room = CONNECTIONS_LISTED_MAX.saturating_sub(all.len());
            all.extend(client.connected(shard, room).await?);
        }
        Ok(all)
    });
    let connections = match connections.await {
        Ok(connections) => connections,
        Err(why) => return Sheet { cards: vec![Card::failed(LIST.title, why)], ..sheet },
    };

    let connection_count = connections.len();
    let mut clients = group_by_client(connections);
    let tiles = vec![
        Tile::count("Clients", clients.len() as u64).note("by name, address and principal"),
        Tile::count("Connections", connection_count as u64),
        Tile::count(
            "Sessions",
            clients.iter().map(|(_, it)| it.sessions.len() as u64).sum::<u64>(),
        ),
    ];

    // The tiles count all clients, but the table shows only those that the search finds.
    clients.retain(|(identity, holdings)| matches_search(listing, identity, holdings));
    sort(&mut clients, &listing.sort);
    let rows = listing.rows(&clients).iter().map(row).collect();
    let truncation_note = (connection_count >= CONNECTIONS_LISTED_MAX)
        .then(|| format!("Only the first {connection_count} connections are included."));
    let card = listing
        .table(&LIST, rows, clients.len())
        .warn_of_missing(cx.leaderless_note())
        .warn_of_missing(truncation_note);
    Sheet { tiles, cards: vec![card.or_empty("No client matches.")], ..sheet }
}

/// Shows a session's owner number, which leads to its client.
pub fn link(owner: u64) -> Cell {
    let number = format!("{owner:016x}");
    let page = Page::Clients(Listing { search: number.clone().into(), ..Listing::default() });
    Cell::code(number).href(page.href())
}

fn group_by_client(connections: Vec<Connected>) -> Vec<(Identity, Holdings)> {
    let mut clients = BTreeMap::<Identity, Holdings>::new();
    for Connected { name, address, principal, owner, locks, queues, .. } in connections {
        let holdings = clients.entry([name, address, principal]).or_default();
        holdings.connections += 1;
        if owner > 0 {
            holdings.sessions.insert(owner);
        }
        holdings.locks.extend(locks);
        holdings.queues.extend(queues.iter().map(|name| queue_of(name)));
    }
    clients.into_iter().collect()
}

/// The topic and the subscription to which a partition belongs, judged by its name.
fn queue_of(name: &[u8]) -> (Vec<u8>, Option<Vec<u8>>) {
    if let Some(address) = Address::parse(name) {
        return (address.topic.to_vec(), Some(address.subscription.to_vec()));
    }

    let digits = name.iter().rev().take_while(|it| it.is_ascii_digit()).count();
    let topic = name[..name.len() - digits].strip_suffix(b"#").filter(|_| digits > 0);
    (topic.unwrap_or(name).to_vec(), None)
}

fn matches_search(listing: &Listing, identity: &Identity, holdings: &Holdings) -> bool {
    let queues = holdings
        .queues
        .iter()
        .flat_map(|(queue, subscription)| std::iter::once(queue).chain(subscription));
    let is_owner = |owner: &u64| listing.finds(format!("{owner:016x}").as_bytes());
    identity.iter().chain(&holdings.locks).chain(queues).any(|it| listing.finds(it))
        || holdings.sessions.iter().any(is_owner)
}

/// The clients are sorted by name already.
fn sort(clients: &mut [(Identity, Holdings)], column: &str) {
    match column {
        "Name" => {}
        "Address" => clients.sort_by(|([_, a, _], _), ([_, b, _], _)| a.cmp(b)),
        "Principal" => clients.sort_by(|([_, _, a], _), ([_, _, b], _)| a.cmp(b)),
        "Connections" => clients.sort_by_key(|(_, it)| Reverse(it.connections)),
        _ => clients.sort_by_key(|(_, it)| it.locks.is_empty() && it.queues.is_empty()),
    }
}

fn row(([name, address, principal], holdings): &(Identity, Holdings)) -> Vec<Cell> {
    let only_owner = holdings.sessions.first().filter(|_| holdings.sessions.len() == 1);
    let locks = holdings.locks.iter().map(|it| Cell::name(it, Page::Lock));
    let queues = holdings.queues.iter().map(|(queue, subscription)| {
        let page = Page::of_queue(queue, subscription.as_deref());
        Cell::with_class("name", page.title()).href(page.href())
    });

    vec![
        Cell::with_class("name", show::name(name))
            .note(only_owner.map(|it| format!("{it:016x}")).unwrap_or_default()),
        Cell::code(show::name(address)),
        Cell::text(show::name(principal)),
        Cell::count(holdings.connections),
        Cell::count(holdings.sessions.len() as u64),
        first_of(locks),
        first_of(queues),
    ]
}

fn first_of(cells: impl ExactSizeIterator<Item = Cell>) -> Cell {
    let more = cells.len().saturating_sub(HOLDINGS_SHOWN_MAX);
    let note = if more > 0 { format!("and at least {more} more") } else { String::new() };
    Cell::list(cells.take(HOLDINGS_SHOWN_MAX).collect()).note(note)
}
