//! Draws the wait-for graph as SVG, with each waiter to the left of the holder that it waits for.

use super::label;
use client::locks::{Graph, Party};
use client::text::format_duration;
use std::fmt::Write;
use wire::text::Readable;

/// The size of a box, and the grid spacing, in pixels.
const BOX_WIDTH: usize = 190;
const BOX_HEIGHT: usize = 44;
const COLUMN_STEP: usize = 360;
const ROW_STEP: usize = 64;
const MARGIN: usize = 20;

/// A position in pixels, from the top left of the image.
#[derive(Clone, Copy)]
struct Point {
    x: usize,
    y: usize,
}

/// Renders the graph as an SVG document.
pub fn svg(graph: &Graph) -> String {
    // Each party, which is a holder or a waiter, gets a box at a column and a row of a grid.
    let parties = graph.parties();
    let places = graph.layout();

    let last_column = places.values().map(|&(column, _)| column).max().unwrap_or(0);
    let last_row = places.values().map(|&(_, row)| row).max().unwrap_or(0);
    let width = 2 * MARGIN + last_column * COLUMN_STEP + BOX_WIDTH;
    let height = 2 * MARGIN + last_row * ROW_STEP + BOX_HEIGHT;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <style>rect{{fill:#fff;stroke:#555}}path{{fill:none;stroke:#888}}.c{{stroke:#c00}}\
         text{{fill:#222}}</style>\n\
         <defs><marker id=\"to\" viewBox=\"0 0 8 8\" refX=\"8\" refY=\"4\" markerWidth=\"8\" \
         markerHeight=\"8\" orient=\"auto\"><path d=\"M0 0L8 4L0 8z\" style=\"fill:#888\"/></marker></defs>\n"
    );

    for (waiter, holder, lock) in graph.waits() {
        let from = corner(places[&waiter.id()]);
        let to = corner(places[&holder.id()]);
        let since =
            waiter.since.map_or(String::new(), |since| format!(" {}", format_duration(since)));
        let caption = format!("{}{since}", lock.readable());
        draw_arrow(&mut text, from, to, &caption, cycle_class(graph.is_in_cycle(waiter, holder)));
    }

    for (id, party) in parties {
        let is_in_cycle = graph.circles.contains(&id);
        draw_box(&mut text, corner(places[&id]), party, cycle_class(is_in_cycle));
    }

    text + "</svg>"
}

/// Draws an arrow from the right edge of the box at `from` to the left edge of the box at `to`.
fn draw_arrow(text: &mut String, from: Point, to: Point, caption: &str, class: &str) {
    let x = from.x + BOX_WIDTH;
    let y = from.y + BOX_HEIGHT / 2;
    let to_x = to.x;
    let to_y = to.y + BOX_HEIGHT / 2;

    let bend = if to_x > x { (to_x - x) / 2 } else { COLUMN_STEP / 2 };
    let _ = writeln!(
        text,
        "<path d=\"M{x} {y}C{} {y} {} {to_y} {to_x} {to_y}\" marker-end=\"url(#to)\"{class}/>",
        x + bend,
        to_x as i64 - bend as i64,
    );

    let _ = writeln!(text, "<text x=\"{}\" y=\"{}\">{}</text>", x + 6, y - 4, escaped(caption));
}

fn draw_box(text: &mut String, Point { x, y }: Point, party: &Party, class: &str) {
    let _ = writeln!(
        text,
        "<rect x=\"{x}\" y=\"{y}\" width=\"{BOX_WIDTH}\" height=\"{BOX_HEIGHT}\" rx=\"4\"{class}/>"
    );

    for (number, line) in (1..).zip(label(party)) {
        let short: String = line.chars().take(26).collect();
        let baseline = y + 17 * number;
        let _ = writeln!(text, "<text x=\"{}\" y=\"{baseline}\">{}</text>", x + 8, escaped(&short));
    }
}

/// Returns the attribute that colours the members of a deadlock cycle red.
fn cycle_class(is_in_cycle: bool) -> &'static str {
    if is_in_cycle { " class=\"c\"" } else { "" }
}

/// Returns the top left corner of the box at a place in the grid.
fn corner((column, row): (usize, usize)) -> Point {
    Point { x: MARGIN + column * COLUMN_STEP, y: MARGIN + row * ROW_STEP }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
