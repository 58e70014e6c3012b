//! The console page with the use and the limits of the cluster, its tenants, namespaces and topics.

use super::Sources;
use crate::console::routes::Page;
use crate::console::sheet::{Card, Cell, Sheet, Tone};
use client::usage::{Entry, Scope};

const COLUMNS: [&str; 5] = ["Name", "Resource", "Used", "Full", "Limit"];

/// Builds the page from the reports of all shards.
pub async fn sheet(cx: &Sources<'_>) -> Sheet {
    let lead = "A limit that does not evict warns at 80 %.";
    let sheet = Sheet { lead: lead.into(), ..Sheet::default() };

    let usage = match cx.query_all_shards(async |client| client.usage().await).await {
        Ok(usage) => usage,
        Err(why) => return Sheet { cards: vec![Card::failed("Cluster", why)], ..sheet },
    };

    // The library limits the number of entries.
    let card = |title, scopes: &[Scope]| {
        let entries = || usage.entries.iter().filter(|it| scopes.contains(&it.scope));
        Card::whole_table(title, &COLUMNS, entries().map(row).collect())
            .or_empty("None has data or a limit.")
            .warn_of_missing(entries().filter_map(Entry::warning))
    };
    let omitted = (usage.namespaces_omitted > 0)
        .then(|| format!("{} smaller namespaces are not shown.", usage.namespaces_omitted));

    let mut cards = vec![card("Cluster", &[Scope::Cluster]).cli_command("usage")];
    if usage.entries.iter().any(|it| it.scope == Scope::Tenant) {
        let rule = "A tenant's share is three quarters of what the others leave";
        cards.push(card("Tenants", &[Scope::Tenant]).note(rule));
    }
    cards.extend([
        card("Namespaces", &[Scope::Hidden, Scope::Namespace]).warn_of_missing(omitted),
        card("Topics and queues", &[Scope::Topic]).note("The largest and the fullest"),
    ]);
    Sheet { cards, ..sheet }
}

fn row(entry: &Entry) -> Vec<Cell> {
    let name = match entry.scope {
        Scope::Topic => Cell::name(&entry.name, Page::Queue),
        _ => Cell::with_class("name", entry.label()),
    };

    let tone = if entry.is_full() {
        Tone::Bad
    } else if entry.is_nearly_full() {
        Tone::Warn
    } else {
        Tone::Plain
    };
    let full = match entry.fullest() {
        Some(limit) => Cell::number(format!("{} %", limit.percent())).meter(limit.ratio(), 1.0),
        None => Cell::number(""),
    };

    vec![
        name,
        Cell::text(entry.resource.phrase()),
        Cell::number(entry.format_amount(entry.used)),
        full.tone(tone),
        Cell::text(entry.describe_limits().unwrap_or_default()),
    ]
}
