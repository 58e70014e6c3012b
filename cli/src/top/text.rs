//! Renders one screen of `tercet top` as text. Names are in the last column, so a long name shifts
//! no other column, and a narrow terminal truncates only the name.

use super::sample::rows;
use crate::output::Output;
use crate::output::colour::{BOLD, GREEN, RED, YELLOW};
use serde_json::Value;

/// A column's heading, and its JSON key in a row. The key also selects the format: see [`cell`].
type Column = (&'static str, &'static str);

/// A table's definition.
struct Table {
    /// The JSON key of the table's rows in a frame.
    field: &'static str,
    /// The text to show when the table has no rows.
    empty: &'static str,
    columns: &'static [Column],
}

const TABLES: [Table; 5] = [
    Table {
        field: "nodes",
        empty: "",
        columns: &[
            ("node", "id"),
            ("state", "up"),
            ("phi", "phi"),
            ("leads", "leads"),
            ("conns", "connections"),
            ("req/s", "requests_per_s"),
            ("slow/s", "slow_per_s"),
            ("sync p99", "sync_p99_below_us"),
            ("address", "address"),
        ],
    },
    Table {
        field: "requests",
        empty: "none in this interval",
        columns: &[
            ("req/s", "per_s"),
            ("mean", "mean_us"),
            ("p50", "p50_below_us"),
            ("p99", "p99_below_us"),
            ("max", "max_below_us"),
            ("request", "kind"),
        ],
    },
    Table {
        field: "locks",
        empty: "none released recently",
        columns: &[
            ("grants/s", "grants_per_s"),
            ("waits", "waits"),
            ("wait", "wait_us"),
            ("lock", "lock"),
        ],
    },
    Table {
        field: "queues",
        empty: "no pushes or acknowledgements in this interval",
        columns: &[
            ("pushed/s", "pushed_per_s"),
            ("acked/s", "acked_per_s"),
            ("ready", "ready"),
            ("in flight", "in_flight"),
            ("dead", "dead"),
            ("queue", "queue"),
        ],
    },
    Table {
        field: "namespaces",
        empty: "no reads in namespaces that have a policy",
        columns: &[
            ("hits/s", "hits_per_s"),
            ("misses/s", "misses_per_s"),
            ("namespace", "namespace"),
        ],
    },
];

/// Renders a frame as at most `height` lines, truncating the longest tables to fit.
pub fn lines(frame: &Value, height: usize, output: &Output) -> Vec<String> {
    let mut shown = TABLES.map(|table| rows(&frame[table.field]).len());

    // Reserve one line for the title, and a blank line and a heading for each table.
    let room = height.saturating_sub(1 + 2 * TABLES.len());
    while shown.iter().sum::<usize>() > room {
        *shown.iter_mut().max().expect("there are tables") -= 1;
    }

    let mut lines = vec![title(frame, output)];
    for (table, shown) in TABLES.iter().zip(shown) {
        lines.push(String::new());
        lines.extend(table_lines(frame, table, shown, output));
    }
    lines.truncate(height);
    lines
}

fn title(frame: &Value, output: &Output) -> String {
    let state = plain(&frame["state"]);
    let (state, colour) = match state.as_str() {
        "settled" => ("healthy", GREEN),
        state @ ("moving" | "degraded") => (state, YELLOW),
        state => (state, RED),
    };
    let state = output.paint(state, colour);

    let cluster = plain(&frame["cluster"]);
    let shards = &frame["shards"];
    let seconds = tenths(&frame["seconds"]);
    format!("cluster {cluster:.8}, {shards} shards: {state}; last {seconds} s")
}

/// Renders a table's heading and its first `shown` rows, or one line that says why it has no rows.
fn table_lines(frame: &Value, table: &Table, shown: usize, output: &Output) -> Vec<String> {
    let &Table { field, empty, columns } = table;
    let all = rows(&frame[field]);
    if let Some(why) = frame["unknown"].get(field) {
        return vec![format!("{field}: unavailable: {}", plain(why))];
    }
    if all.is_empty() {
        return vec![format!("{field}: {empty}")];
    }

    let mut lines = aligned_lines(columns, &all[..shown]);
    if shown < all.len() {
        lines[0] += &format!(" ({shown} of {})", all.len());
    }
    lines[0] = output.paint(&lines[0], BOLD);

    // Mark a lock whose name is truncated, and a node that is down.
    for (line, row) in lines[1..].iter_mut().zip(all) {
        if row["is_cut"] == true {
            *line += "...";
        }
        if row["up"] == false {
            *line = output.paint(line, RED);
        }
    }
    lines
}

/// Returns a line of headings and a line for each row. All columns but the last are right-aligned.
fn aligned_lines(columns: &[Column], rows: &[Value]) -> Vec<String> {
    let (last, numbers) = columns.split_last().expect("a table has columns");
    let cells_of = |&(heading, field): &Column| -> Vec<String> {
        let cells = rows.iter().map(|row| cell(field, &row[field]));
        [String::from(heading)].into_iter().chain(cells).collect()
    };

    // A minimum width keeps columns from shifting between frames. Tables with many columns have no
    // minimum, so that they fit in 80 characters.
    let width_min = if numbers.len() > 5 { 0 } else { 9 };

    let mut lines = vec![String::new(); rows.len() + 1];
    for cells in numbers.iter().map(cells_of) {
        let width = cells.iter().map(String::len).fold(width_min, usize::max);
        for (line, cell) in lines.iter_mut().zip(cells) {
            *line += &format!("{cell:>width$}  ");
        }
    }
    for (line, cell) in lines.iter_mut().zip(cells_of(last)) {
        *line += &cell;
    }
    lines
}

/// Formats the value of a row's `field`. The unit at the end of the field's name selects the
/// format.
fn cell(field: &str, value: &Value) -> String {
    match field {
        "up" => String::from(if *value == true { "up" } else { "down" }),
        "phi" => tenths(value),
        _ if field.ends_with("per_s") => tenths(value),
        _ if field.ends_with("_below_us") => below(value),
        _ if field.ends_with("_us") => micros(value),
        _ => plain(value),
    }
}

/// Formats a value. Names are untrusted, so their control characters are escaped.
fn plain(value: &Value) -> String {
    match value {
        Value::Null => String::from("-"),
        Value::String(text) => wire::text::Readable::readable(text.as_str()),
        other => other.to_string(),
    }
}

fn tenths(value: &Value) -> String {
    value.as_f64().map_or(String::from("-"), |number| format!("{number:.1}"))
}

fn micros(value: &Value) -> String {
    match value.as_u64() {
        None => String::from("-"),
        Some(us @ ..1_000) => format!("{us}us"),
        Some(us @ ..1_000_000) => format!("{:.1}ms", us as f64 / 1e3),
        Some(us) => format!("{:.1}s", us as f64 / 1e6),
    }
}

/// Formats the upper bound of a latency histogram bucket. The lowest bucket is shown as "instant",
/// because it counts requests that a node answered within one event loop iteration, and those are
/// not timed.
fn below(value: &Value) -> String {
    match value.as_u64() {
        None => String::from("-"),
        Some(1) => String::from("instant"),
        Some(_) => format!("<{}", micros(value)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    const PLAIN: Output = Output { json: false, colour: false };

    #[test]
    fn control_characters_in_a_name_are_escaped() {
        let frame = json!({ "locks": [{ "lock": "a\u{1b}[2J\n\u{9b}b" }] });
        let text = lines(&frame, 50, &PLAIN).concat();
        assert!(text.contains(r"a\x1b[2J\n\u{9b}b") && !text.contains(char::is_control));
    }

    #[test]
    fn on_a_low_screen_the_longest_table_is_cut_and_says_so() {
        let frame = json!({ "requests": vec![json!({}); 30], "queues": [{ "queue": "last" }] });
        let text = lines(&frame, 16, &PLAIN).join("\n");
        assert!(text.contains("request (4 of 30)") && text.contains("last"), "{text}");
        assert!((0..40).all(|height| lines(&frame, height, &PLAIN).len() <= height));
    }
}
