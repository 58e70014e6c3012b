//! Draws the wait-for graph as SVG, with each waiter to the left of the holder that it waits for.

use super::label;
use client::locks::Graph;
use client::text::format_duration;
use std::fmt::Write;
use wire::text::Readable;

/// The size of a box, and the grid spacing, in pixels.
const BOX: (usize, usize) = (190, 44);
const STEP: (usize, usize) = (360, 64);
const MARGIN: usize = 20;

/// Renders the graph as an SVG document.
pub fn svg(graph: &Graph) -> String {
    let (nodes, places) = (graph.parties(), graph.layout());
    let end = |axis: fn(&(usize, usize)) -> usize| places.values().map(axis).max().unwrap_or(0);
    let width = 2 * MARGIN + end(|place| place.0) * STEP.0 + BOX.0;
    let height = 2 * MARGIN + end(|place| place.1) * STEP.1 + BOX.1;
    let mut text = format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
         font-family=\"sans-serif\" font-size=\"12\">\n\
         <style>rect{{fill:#fff;stroke:#555}}path{{fill:none;stroke:#888}}.c{{stroke:#c00}}\
         text{{fill:#222}}</style>\n\
         <defs><marker id=\"to\" viewBox=\"0 0 8 8\" refX=\"8\" refY=\"4\" markerWidth=\"8\" \
         markerHeight=\"8\" orient=\"auto\"><path d=\"M0 0L8 4L0 8z\" style=\"fill:#888\"/></marker></defs>\n"
    );
    for (waits, holds, lock) in graph.waits() {
        let (from, to) = (corner(places[&waits.id()]), corner(places[&holds.id()]));
        let (x, y) = (from.0 + BOX.0, from.1 + BOX.1 / 2);
        let (to_x, to_y) = (to.0, to.1 + BOX.1 / 2);
        let bend = if to_x > x { (to_x - x) / 2 } else { STEP.0 / 2 };
        let class = if graph.is_in_cycle(waits, holds) { " class=\"c\"" } else { "" };
        let _ = writeln!(
            text,
            "<path d=\"M{x} {y}C{} {y} {} {to_y} {to_x} {to_y}\" marker-end=\"url(#to)\"{class}/>",
            x + bend,
            to_x as i64 - bend as i64,
        );
        let since =
            waits.since.map_or(String::new(), |since| format!(" {}", format_duration(since)));
        let said = escaped(&format!("{}{since}", lock.readable()));
        let _ = writeln!(text, "<text x=\"{}\" y=\"{}\">{said}</text>", x + 6, y - 4);
    }
    for (node, party) in nodes {
        let (x, y) = corner(places[&node]);
        let class = if graph.circles.contains(&node) { " class=\"c\"" } else { "" };
        let (width, height) = BOX;
        let _ = writeln!(
            text,
            "<rect x=\"{x}\" y=\"{y}\" width=\"{width}\" height=\"{height}\" rx=\"4\"{class}/>"
        );
        for (line, said) in (1..).zip(label(party)) {
            let short: String = said.chars().take(26).collect();
            let _ = writeln!(
                text,
                "<text x=\"{}\" y=\"{}\">{}</text>",
                x + 8,
                y + 17 * line,
                escaped(&short)
            );
        }
    }
    text + "</svg>"
}

fn corner((column, row): (usize, usize)) -> (usize, usize) {
    (MARGIN + column * STEP.0, MARGIN + row * STEP.1)
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}
