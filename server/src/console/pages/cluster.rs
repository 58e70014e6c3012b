//! The cluster page: nodes, each shard's replicas and leader, and the changes since the console was
//! opened.

use crate::console::limits::MAP_SHARDS_MAX;
use crate::console::overview::{self, Counted, Overview};
use crate::console::sheet::{Action, Card, Care, Cell, Content, Sheet, Table, Tile, Tone};
use crate::console::show;
use client::survey::{Group, MemberKind, Node, State};
use client::text::format_ranges;
use std::cmp::Reverse;

/// The smallest follower lag that is shown, in log entries. A smaller lag is normal while entries
/// are being replicated.
const LAG_SHOWN_MIN: u64 = 100;

pub fn sheet(overview: &Overview) -> Sheet {
    let view = &overview.view;
    let up = view.nodes.iter().filter(|node| node.error.is_none()).count();
    let healthy = view.groups(|it| is_data_shard(it) && it.state() == State::Settled).len();
    let level = show::or_nothing(view.level.map(|level| level.to_string()));
    let shards_note = match &overview.growth.split {
        Some(split) => format!("splitting to {} shards", split.target),
        None => format!("{healthy} with all replicas in place"),
    };

    // The groups include the meta shard.
    let shard_count = view.groups.len() - 1;

    let fraction_tile = |label, part: usize, total: usize| {
        let tone = if part < total { Tone::Bad } else { Tone::Plain };
        Tile::new(label, format!("{part} of {total}")).tone(tone)
    };
    let rate_tile = |label, counted| Tile::series(label, &overview.rates(counted), show::rate);

    Sheet {
        lead: format!("Cluster {}, as reported by all nodes.", view.cluster),
        tiles: vec![
            fraction_tile("Nodes up", up, view.nodes.len())
                .note(format!("at feature level {level}")),
            fraction_tile("Shards with a leader", overview.shards_with_leader().len(), shard_count)
                .note(shards_note),
            rate_tile("Lock requests", Counted::LockRequests),
            rate_tile("Queue requests", Counted::QueueRequests),
            rate_tile("Cache requests", Counted::CacheRequests),
        ],
        cards: vec![nodes(overview), map(overview), moves(overview), changes(overview)],
        ..Sheet::default()
    }
}

/// True for every group but the meta shard, which is group 0.
fn is_data_shard(group: &Group) -> bool {
    group.group > 0
}

/// Renders the table of nodes.
fn nodes(overview: &Overview) -> Card {
    let columns = [
        "Node",
        "State",
        "Phi",
        "Round trip",
        "Leads",
        "Clients",
        "CPU",
        "Memory",
        "WAL",
        "Queue files",
        "Disk free",
        "Uptime",
        "Version",
    ];
    let rows = overview.view.nodes.iter().map(|node| node_row(overview, node));
    Card::table("Nodes", &columns, rows)
        .note("Phi is the failure detector's suspicion level. At 8 a node counts as down. CPU is in percent of one core.")
        .cli_command("status")
}

/// Renders one node's row in the table of nodes.
fn node_row(overview: &Overview, node: &Node) -> Vec<Cell> {
    // A node that did not report its status has no details.
    let details = overview.nodes.get(&node.id);

    let marker = if node.id == overview.facts.node.0 { " (this node)" } else { "" };
    let location = match overview.growth.zones.get(&node.id) {
        Some(zone) => format!("{}, zone {zone}", node.address),
        None => node.address.clone(),
    };
    let mut name = Cell::with_class("title", format!("Node {}{marker}", node.id)).note(location);
    if let Some(details) = details.filter(|it| !it.http.is_empty()) {
        name = name.href(format!("{}://{}/console/node", details.scheme, details.http));
    }

    let not_ready_because = details.and_then(|it| it.not_ready_because.as_ref());
    let state = if node.error.is_some() {
        Cell::badge("down", Tone::Bad)
    } else if let Some(sickness) = overview.growth.sick.get(&node.id) {
        Cell::badge("sick", Tone::Bad).note(&sickness.cause)
    } else if let Some(why) = not_ready_because {
        Cell::badge("not ready", Tone::Warn).note(why)
    } else if node.standing.as_deref() == Some("drained") {
        Cell::badge("drained", Tone::Info)
    } else if overview.growth.cordoned.contains(&node.id) {
        Cell::badge("cordoned", Tone::Info)
    } else {
        Cell::badge("up", Tone::Good)
    };

    let number = |text: Option<String>| Cell::number(show::or_nothing(text));
    let size = |bytes: Option<u64>| number(bytes.map(|it| show::bytes(it as f64)));
    let shards_led =
        overview.view.groups(|it| is_data_shard(it) && it.leader == Some(node.id)).len();
    vec![
        name,
        state,
        number(node.phi.map(show::number)),
        number(node.round_trip_us.map(show::micros)),
        Cell::number(shards_led).meter(shards_led as f64, f64::from(overview.layout.count())),
        number(details.map(|it| show::count(it.connections))),
        number(overview.cpu_percent(node.id).map(|it| format!("{} %", show::number(it)))),
        size(details.and_then(|it| it.memory_bytes)),
        size(details.map(|it| it.wal_bytes)),
        size(details.map(|it| it.queue_file_bytes)),
        size(details.and_then(|it| it.disk_free_bytes)),
        Cell::number(show::span(details.map(|it| it.uptime))),
        number(details.map(|it| it.version.clone()))
            .note(node.level_max.map(|it| format!("up to level {it}")).unwrap_or_default()),
    ]
}

/// Renders the replica map, with a row for each node and a column for each shard.
fn map(overview: &Overview) -> Card {
    let mut groups: Vec<&Group> = overview.view.groups.iter().collect();
    let mut cut_note = None;
    if groups.len() > MAP_SHARDS_MAX {
        groups.sort_by_key(|group| Reverse(group.state()));
        groups.truncate(MAP_SHARDS_MAX);
        cut_note = Some(format!("Only {MAP_SHARDS_MAX} shards are shown, unhealthy ones first."));
    }

    // Group 0 is the meta shard, and group `n + 1` is shard `n`.
    let title = |group: &&Group| match group.group {
        0 => String::from("Meta"),
        number => format!("Shard {}", number - 1),
    };
    let row = |node: &Node| {
        let name = Cell::text(format!("Node {}", node.id));
        let replicas = groups.iter().map(|group| replica(overview, group, node));
        [name].into_iter().chain(replicas).collect()
    };

    let columns = groups.iter().map(title).collect();
    let table = Table { columns, rows: overview.view.nodes.iter().map(row).collect() };
    Card::new("Leaders and replicas", Content::Map(table))
        .note("Click a follower to make it the leader. The meta shard stores the cluster's membership.")
        .cli_command("cluster status")
        .warn_of_missing(cut_note)
}

/// Renders one cell of the replica map: the role of `node` in `group`, and its lag if that is
/// large.
fn replica(overview: &Overview, group: &Group, node: &Node) -> Cell {
    let is_planned = group.wanted.as_ref().is_some_and(|wanted| wanted.contains(&node.id));
    let is_observer = overview.growth.observers(group.group).contains(&node.id);
    let cell = match group.member(node.id) {
        None if is_observer => Cell::with_class("coming", "non-voting"),
        None if is_planned => Cell::with_class("coming", "planned"),
        None => Cell::with_class("none", "none"),
        Some(_) if group.leader == Some(node.id) => Cell::with_class("leader", "leader"),
        Some(_) if node.error.is_some() || group.missing.contains(&node.id) => {
            Cell::with_class("missing", "missing")
        }
        Some(member) if !member.voter => Cell::with_class("coming", "learner"),
        Some(_) if group.leader.is_none() => Cell::with_class("unled", "no leader"),
        // A healthy follower's cell is a button that transfers leadership to it.
        Some(_) => Cell::with_class("follower", "")
            .with_action(Some(transfer_button(group.group, node.id))),
    };

    // Only the leader knows a follower's lag.
    let leader = group.leader.and_then(|leader| overview.nodes.get(&leader));
    let lag = leader.and_then(|details| details.lags.get(&(group.group, node.id)).copied());
    let lag = lag.filter(|lag| *lag >= LAG_SHOWN_MIN);
    cell.note(lag.map(|lag| format!("{} behind", show::count(lag))).unwrap_or_default())
}

fn transfer_button(group: u32, node: u32) -> Action {
    Action {
        verb: "follower",
        title: format!("Make node {node} the leader of {}", overview::name_groups(&[group])),
        consequence: "Requests pause briefly, and nothing is lost. The node leads while it is healthy, until `cluster transfer-leader` with `auto` hands the shard back.",
        method: "POST",
        url: format!("../v1/cluster/moves?group={group}&to={node}"),
        command: String::from("cluster transfer-leader"),
        last_words: format!("{group} {node}"),
        care: Care::Harmless,
    }
}

fn moves(overview: &Overview) -> Card {
    let row = |group: &Group| {
        let mut voters = group.member_ids(MemberKind::Voters);
        voters.sort_unstable();
        let wanted: Vec<u32> = group.wanted.iter().flatten().copied().collect();
        let cells =
            [overview::name_groups(&[group.group]), format_ranges(&voters), format_ranges(&wanted)];
        cells.map(Cell::text).into()
    };

    let moving = overview.view.groups.iter().filter(|it| it.leader.is_some() && !it.is_placed());
    Card::table("Moves", &["Shard", "Current nodes", "Target nodes"], moving.map(row))
        .or_empty("No replica is moving. Replicas move when a node is added or removed.")
        .half_width()
}

fn changes(overview: &Overview) -> Card {
    let rows = overview.changes.iter();
    let rows = rows.map(|(at, what)| vec![Cell::text(what), Cell::number(show::ago(at.elapsed()))]);
    Card::table("Changes", &["Event", "When"], rows)
        .or_empty("No election or node failure since the console was opened.")
        .cli_command("status --watch")
        .half_width()
}
