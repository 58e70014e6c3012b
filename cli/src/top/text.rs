//! Renders one screen of `tercet top` as text. Names are in the last column, so a long name shifts
//! no other column, and a narrow terminal truncates only the name.

use super::sample::rows;
use crate::output::Output;
use serde_json::Value;

const BOLD: u8 = 1;
const RED: u8 = 31;
const GREEN: u8 = 32;
const YELLOW: u8 = 33;

/// A column: its heading, its JSON key in a row, and its formatter.
type Column = (&'static str, &'static str, fn(&Value) -> String);

/// A table's definition: the JSON key of its rows, the text to show when it has no rows, and its
/// columns.
type Table = (&'static str, &'static str, &'static [Column]);

const TABLES: [Table; 5] = [
    (
        "nodes",
        "",
        &[
            ("node", "id", plain),
            ("state", "up", |up| String::from(if *up == true { "up" } else { "down" })),
            ("phi", "phi", tenths),
            ("leads", "leads", plain),
            ("conns", "connections", plain),
            ("req/s", "requests_per_s", tenths),
            ("slow/s", "slow_per_s", tenths),
            ("sync p99", "sync_p99_below_us", below),
            ("address", "address", plain),
        ],
    ),
    (
        "requests",
        "none in this interval",
        &[
            ("req/s", "per_s", tenths),
            ("mean", "mean_us", micros),
            ("p50", "p50_below_us", below),
            ("p99", "p99_below_us", below),
            ("max", "max_below_us", below),
            ("request", "kind", plain),
        ],
    ),
    (
        "locks",
        "none released recently",
        &[
            ("grants/s", "grants_per_s", tenths),
            ("waits", "waits", plain),
            ("wait", "wait_us", micros),
            ("lock", "lock", plain),
        ],
    ),
    (
        "queues",
        "no pushes or acknowledgements in this interval",
        &[
            ("pushed/s", "pushed_per_s", tenths),
            ("acked/s", "acked_per_s", tenths),
            ("ready", "ready", plain),
            ("in flight", "in_flight", plain),
            ("dead", "dead", plain),
            ("queue", "queue", plain),
        ],
    ),
    (
        "namespaces",
        "no reads in namespaces that have a policy",
        &[
            ("hits/s", "hits_per_s", tenths),
            ("misses/s", "misses_per_s", tenths),
            ("namespace", "namespace", plain),
        ],
    ),
];

/// Renders a frame as at most `height` lines, truncating the longest tables to fit.
pub fn lines(frame: &Value, height: usize, output: &Output) -> Vec<String> {
    let mut shown = TABLES.map(|(field, ..)| rows(&frame[field]).len());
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
    let (cluster, seconds) = (plain(&frame["cluster"]), tenths(&frame["seconds"]));
    let (shards, state) = (&frame["shards"], output.paint(state, colour));
    format!("cluster {cluster:.8}, {shards} shards: {state}; last {seconds} s")
}

fn table_lines(frame: &Value, table: &Table, shown: usize, output: &Output) -> Vec<String> {
    let &(field, empty, columns) = table;
    let all = rows(&frame[field]);
    if let Some(why) = frame["unknown"].get(field) {
        return vec![format!("{field}: unavailable: {}", plain(why))];
    }
    if all.is_empty() {
        return vec![format!("{field}: {empty}")];
    }
    let (last, numbers) = columns.split_last().expect("a table has columns");
    // A minimum width keeps columns from shifting between frames. Tables with many columns have no
    // minimum, so that they fit in 80 characters.
    let width = if numbers.len() > 5 { 0 } else { 9 };
    let mut lines = vec![String::new(); shown + 1];
    let cells = |&(heading, field, write): &Column| -> Vec<String> {
        let cells = all[..shown].iter().map(|row| write(&row[field]));
        [String::from(heading)].into_iter().chain(cells).collect()
    };
    for cells in numbers.iter().map(cells) {
        let width = cells.iter().map(String::len).fold(width, usize::max);
        lines.iter_mut().zip(cells).for_each(|(line, cell)| *line += &format!("{cell:>width$}  "));
    }
    lines.iter_mut().zip(cells(last)).for_each(|(line, cell)| *line += &cell);
    if shown < all.len() {
        lines[0] += &format!(" ({shown} of {})", all.len());
    }
    lines[0] = output.paint(&lines[0], BOLD);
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
