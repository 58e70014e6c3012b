//! `tercet usage`, and the warnings about limits that `tercet status` prints.

use crate::Done;
use crate::args::Common;
use crate::output::colour::{RED, YELLOW};
use crate::output::{Failure, Output, exit, name};
use client::usage::{Entry, Limit, Origin, Scope, Usage};
use client::{Code, Error};
use serde_json::{Value, json};
use std::process::ExitCode;

/// The cells of one line of the table.
type Cells = [String; 5];

const HEADINGS: [&str; 5] = ["name", "resource", "used", "full", "limit"];
/// The greatest width of the column of names. A longer name gets a line of its own.
const NAME_COLUMNS_MAX: usize = 32;

/// Prints the use and the limits of the cluster, its tenants, its namespaces and its topics.
pub fn usage(common: &Common, output: &Output) -> Done {
    let usage = read(common)?.ok_or_else(|| {
        let text = "tercet usage needs feature level 24, which this cluster has not reached. Upgrade every node, and start none with a lower --level-max";
        Failure::Other(exit::FAILED, text.into())
    })?;

    let document = json!({
        "entries": Vec::from_iter(usage.entries.iter().map(entry_json)),
        "namespaces_omitted": usage.namespaces_omitted,
    });
    let text = table(&usage) + &warnings(&usage, output);
    output.result(&document, text.trim_end())?;
    Ok(ExitCode::SUCCESS)
}

/// Reads the usage. Returns `None` if the cluster is too old to report it.
pub fn read(common: &Common) -> Result<Option<Usage>, Error> {
    let client = common.connect()?;
    let usage = client.usage().wait();
    client.close();

    match usage {
        Err(error) if matches!(error.code(), Some(Code::LevelTooLow | Code::UnknownKind)) => {
            Ok(None)
        }
        usage => usage.map(Some),
    }
}

/// Returns one line for each limit that is nearly reached.
pub fn warnings(usage: &Usage, output: &Output) -> String {
    let line = |entry: &Entry| {
        let colour = if entry.is_full() { RED } else { YELLOW };
        Some(output.paint(&format!("warning: {}", entry.warning()?), colour) + "\n")
    };
    usage.entries.iter().filter_map(line).collect()
}

/// Converts the entries that are nearly full to JSON.
pub fn warnings_json(usage: &Usage) -> Value {
    usage.entries.iter().filter(|it| it.is_nearly_full()).map(entry_json).collect()
}

fn entry_json(entry: &Entry) -> Value {
    let limit_json = |limit: Limit| {
        json!({
            "used": limit.used,
            "limit": limit.max,
            "full_at": limit.full_at,
            "percent": limit.percent(),
            "shard": limit.shard,
        })
    };

    json!({
        "scope": entry.scope.slug(),
        "name": name(&entry.name),
        "resource": entry.resource.slug(),
        "used": entry.used,
        "evicts": entry.evicts,
        "total": entry.total.map(limit_json),
        "automatic": entry.origin == Origin::Automatic,
        "cap": entry.cap.map(limit_json),
        "full": entry.is_full(),
        "warning": entry.warning(),
    })
}

/// Formats the hierarchy. It leaves out the cluster's unused tables.
fn table(usage: &Usage) -> String {
    let is_unused_table =
        |it: &Entry| it.scope == Scope::Cluster && it.cap.is_some() && it.used == 0;
    let shown = Vec::from_iter(usage.entries.iter().filter(|it| !is_unused_table(it)));

    // Only the first line of an object has its name.
    let mut lines = vec![HEADINGS.map(String::from)];
    for entries in shown.chunk_by(|a, b| a.scope == b.scope && a.name == b.name) {
        let mut label = indented_label(entries[0]);
        for entry in entries {
            lines.push(cells(std::mem::take(&mut label), entry));
        }
    }

    let mut text = aligned(&lines);
    if usage.namespaces_omitted > 0 {
        text += &format!("{} smaller namespaces are not shown\n", usage.namespaces_omitted);
    }
    text
}

fn indented_label(entry: &Entry) -> String {
    let indent = match entry.scope {
        Scope::Cluster => "",
        Scope::Topic => "    ",
        _ => "  ",
    };
    format!("{indent}{}", entry.label())
}

fn cells(label: String, entry: &Entry) -> Cells {
    let percent = entry.fullest().map(|limit| format!("{} %", limit.percent()));
    [
        label,
        entry.resource.phrase().into(),
        entry.format_amount(entry.used),
        percent.unwrap_or_else(|| "-".into()),
        entry.describe_limits().unwrap_or_else(|| "-".into()),
    ]
}

fn aligned(lines: &[Cells]) -> String {
    let widths = |column: usize| lines.iter().map(move |it| it[column].chars().count());
    let name_width = widths(0).filter(|it| *it <= NAME_COLUMNS_MAX).max().unwrap_or(0);
    let [resource_width, used_width, full_width] =
        [1, 2, 3].map(|column| widths(column).max().unwrap_or(0));

    let line = |[name, resource, used, full, limit]: &Cells| {
        let name = match name.chars().count() > name_width {
            true => format!("{name}\n{:name_width$}", ""),
            false => format!("{name:<name_width$}"),
        };
        format!(
            "{name}  {resource:<resource_width$}  {used:>used_width$}  {full:>full_width$}  {limit}\n"
        )
    };
    lines.iter().map(line).collect()
}

#[test]
fn a_long_name_gets_its_own_line_and_pads_no_other() {
    let long = "n".repeat(200);
    let line = |name| [name, "messages", "1", "-", "-"].map(String::from);

    let text = aligned(&[line("cluster"), line(&long)]);

    assert_eq!(text, format!("cluster  messages  1  -  -\n{long}\n         messages  1  -  -\n"));
}
