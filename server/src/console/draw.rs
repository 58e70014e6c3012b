//! The geometry of charts and graphs. The templates render it as SVG.

use super::distribution::Distribution;
use super::limits::HISTORY_MAX;
use super::routes::Page;
use super::show;
use client::locks::{Graph, Party};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// The minimum time span that a chart shows. The span grows as more samples are collected.
const CHART_SPAN_MIN: Duration = Duration::from_secs(10);
/// The size of a client's box in the wait-for graph, in pixels.
const BOX_WIDTH: i64 = 176;
const BOX_HEIGHT: i64 = 52;
/// The spacing of the boxes, in pixels.
const COLUMN_STEP: i64 = 380;
const ROW_STEP: i64 = 116;
/// The margin around the boxes. `BEND` is the sideways offset of an arrow that curves around them.
const MARGIN: i64 = 16;
const BEND: i64 = 120;
/// The margin that leaves room for such an arrow and its label.
const CYCLE_MARGIN: i64 = MARGIN + 3 * BEND / 2;
/// The width of one character of a lock's name in pixels, and the maximum number of characters
/// shown.
const CHAR_WIDTH: i64 = 8;
const CHARS_MAX: usize = 22;

/// A time series chart, in 100 by 100 coordinates that are scaled to fit.
pub struct Chart {
    pub lines: Vec<Line>,
    /// The label at the top of the value axis. `middle` labels that axis's midpoint, and `begins`
    /// the start of the time axis.
    pub top: String,
    pub middle: String,
    pub begins: String,
}

pub struct Line {
    pub name: &'static str,
    pub last: String,
    pub points: String,
    /// The line's points, closed into a polygon along the bottom edge.
    pub area: String,
}

/// A histogram: each bucket's label, its height from 0 to 100, and its share of the total.
pub struct Bars(pub Vec<(String, u64, String)>);

/// The layout of the wait-for graph.
pub struct Picture {
    pub width: i64,
    pub height: i64,
    pub clients: Vec<Client>,
    pub arrows: Vec<Arrow>,
}

pub struct Client {
    pub x: i64,
    pub y: i64,
    pub owner: String,
    pub note: String,
    pub is_in_cycle: bool,
}

pub struct Arrow {
    pub path: String,
    /// The arrow's midpoint, where the lock's name is drawn.
    pub x: i64,
    pub y: i64,
    pub label: String,
    pub to: Page,
    pub is_in_cycle: bool,
}

impl Chart {
    /// Plots named time series on common axes. `format` renders a value for the labels.
    pub fn new(
        all_series: &[(&'static str, &[(Instant, f64)])],
        format: fn(f64) -> String,
    ) -> Chart {
        let axes = Axes::fitting(all_series);
        let line = |(name, series): &(&'static str, &[(Instant, f64)])| {
            let points: String = series.iter().map(|&(at, value)| axes.point(at, value)).collect();

            // Close the area along the bottom edge, from the last sample back to the first.
            let ends = series.last().into_iter().chain(series.first());
            let bottom_edge: String = ends.map(|&(at, _)| axes.point(at, 0.0)).collect();
            let area = points.clone() + &bottom_edge;
            let last = show::or_nothing(series.last().map(|(_, last)| format(*last)));
            Line { name, last, points, area }
        };

        Chart {
            lines: all_series.iter().map(line).collect(),
            top: format(axes.value_max),
            middle: format(axes.value_max / 2.0),
            begins: axes.start_label(),
        }
    }
}

/// The ranges of a chart's time axis and value axis.
struct Axes {
    end: Instant,
    span_seconds: f64,
    value_max: f64,
}

impl Axes {
    /// The time axis ends at the newest sample. The value axis runs from 0 to at least 1.
    fn fitting(all_series: &[(&'static str, &[(Instant, f64)])]) -> Axes {
        let samples = || all_series.iter().flat_map(|(_, series)| series.iter());
        let end = samples().map(|(at, _)| *at).max().unwrap_or_else(Instant::now);
        let oldest_age = samples().map(|(at, _)| end - *at).max().unwrap_or_default();
        let span_seconds = oldest_age.clamp(CHART_SPAN_MIN, HISTORY_MAX).as_secs_f64();
        let value_max = round_above(samples().map(|(_, value)| *value).fold(1.0, f64::max));
        Axes { end, span_seconds, value_max }
    }

    /// Formats a sample as an SVG point. The newest sample is at the right edge, and y grows
    /// downwards.
    fn point(&self, at: Instant, value: f64) -> String {
        let x = 100.0 - 100.0 * (self.end - at).as_secs_f64() / self.span_seconds;
        let y = 100.0 - 100.0 * value / self.value_max;
        format!("{x:.1},{y:.1} ")
    }

    /// Returns the label at the start of the time axis.
    fn start_label(&self) -> String {
        if self.span_seconds < 120.0 {
            format!("{:.0} s ago", self.span_seconds)
        } else {
            format!("{:.0} min ago", self.span_seconds / 60.0)
        }
    }
}

/// Rounds up to the next of 1, 2, 5, 10, 20 and so on.
fn round_above(number: f64) -> f64 {
    let power = 10_f64.powf(number.log10().floor());
    [1.0, 2.0, 5.0]
        .map(|it| it * power)
        .into_iter()
        .find(|it| *it >= number)
        .unwrap_or(10.0 * power)
}

impl Bars {
    /// Makes bars from the first non-empty bucket to the last, each labelled with its lower bound.
    pub fn of(distribution: &Distribution, format: fn(f64) -> String) -> Option<Bars> {
        let first = distribution.buckets.iter().position(|count| *count > 0)?;
        let last = distribution.buckets.iter().rposition(|count| *count > 0)?;
        let most = distribution.buckets.iter().max()?;

        let bar = |step: usize| {
            let count = distribution.buckets[step];
            let share = show::percent(count as f64, distribution.count() as f64);
            let (lower_bound, _) = Distribution::bounds(step);
            (format(lower_bound), (100 * count).div_ceil(*most), share)
        };
        Some(Bars((first..=last).map(bar).collect()))
    }
}

impl Picture {
    /// Lays out the wait-for graph, with a box for each client and an arrow from each waiter to the
    /// holder that it waits for. The holder is to the right, except that the members of a deadlock
    /// cycle share a column.
    pub fn of(graph: &Graph) -> Picture {
        let grid_positions = graph.layout();
        let cycle_members = &graph.circles;

        // The arrows of a cycle can curve around its boxes, and need a wider margin.
        let has_cycle_in_first_column = cycle_members.iter().any(|member| {
            let (column, _row) = grid_positions[member];
            column == 0
        });
        let left_margin = if has_cycle_in_first_column { CYCLE_MARGIN } else { MARGIN };
        let right_margin = if cycle_members.is_empty() { MARGIN } else { CYCLE_MARGIN };

        let top_left = |party: &Party| {
            let (column, row) = grid_positions[&party.id()];
            (left_margin + column as i64 * COLUMN_STEP, MARGIN + row as i64 * ROW_STEP)
        };

        let client = |party: &Party| {
            let (x, y) = top_left(party);
            let owner = format!("{:016x}", party.owner);
            let note = show::short(&show::name(&party.note), CHARS_MAX);
            Client { x, y, owner, note, is_in_cycle: cycle_members.contains(&party.id()) }
        };
        let clients: Vec<Client> = graph.parties().into_values().map(client).collect();

        // Draw one arrow per pair of clients, even if several locks connect them.
        let mut arrows = BTreeMap::new();
        for (waiter, holder, lock) in graph.waits() {
            arrows.entry((waiter.id(), holder.id())).or_insert_with(|| Arrow {
                is_in_cycle: graph.is_in_cycle(waiter, holder),
                ..Arrow::between(top_left(waiter), top_left(holder), lock)
            });
        }

        let width = clients.iter().map(|it| it.x).max().unwrap_or(0) + BOX_WIDTH + right_margin;
        let height = clients.iter().map(|it| it.y).max().unwrap_or(0) + BOX_HEIGHT + MARGIN;
        Picture { width, height, clients, arrows: arrows.into_values().collect() }
    }
}

impl Arrow {
    /// Builds an arrow, labelled with the name of `lock`, between two boxes that are given by their
    /// top left corners.
    fn between(from: (i64, i64), to: (i64, i64), lock: &[u8]) -> Arrow {
        let label = show::short(&show::name(lock), CHARS_MAX);

        // A label is centred on its position. To stand beside a line, it moves by half its width,
        // plus one character.
        let label_offset = (label.chars().count() as i64 + 2) * CHAR_WIDTH / 2;

        let Route { path, label_x: x, label_y: y } = Route::between(from, to, label_offset);
        Arrow { path, x, y, label, to: Page::Lock(lock.to_vec()), is_in_cycle: false }
    }
}

/// An arrow's SVG path, and the centre of its label.
struct Route {
    path: String,
    label_x: i64,
    label_y: i64,
}

impl Route {
    /// Routes an arrow between two boxes, given by their top left corners. The label of a vertical
    /// arrow is `label_offset` pixels to its side.
    fn between(from: (i64, i64), to: (i64, i64), label_offset: i64) -> Route {
        let (from_left, from_top) = from;
        let (to_left, to_top) = to;
        let from_centre = from_left + BOX_WIDTH / 2;
        let from_right = from_left + BOX_WIDTH;
        let to_right = to_left + BOX_WIDTH;

        // A curve starts and ends halfway down the side of a box.
        let curve_ys = [from_top + BOX_HEIGHT / 2, to_top + BOX_HEIGHT / 2];

        let rightwards = to_left - from_left;
        let rows_down = (to_top - from_top) / ROW_STEP;
        match (rightwards, rows_down) {
            // The target is in a column to the right.
            (1.., _) => {
                let halfway = (from_right + to_left) / 2;
                Route::curve([from_right, halfway, halfway, to_left], curve_ys)
            }
            // The target is directly below. The arrow runs right of the centre.
            (0, 1) => {
                Route::vertical(from_centre + MARGIN, [from_top + BOX_HEIGHT, to_top], label_offset)
            }
            // The target is directly above. The arrow runs left of the centre, so that it does not
            // overlap a downward one.
            (0, -1) => Route::vertical(
                from_centre - MARGIN,
                [from_top, to_top + BOX_HEIGHT],
                -label_offset,
            ),
            // The target is elsewhere in the same column, so curve around the boxes in between.
            (0, _) => {
                let outside = from_right + BEND;
                Route::curve([from_right, outside, outside, from_right], curve_ys)
            }
            // The target is in a column to the left.
            _ => Route::curve([from_left, from_left - BEND, to_right + BEND, to_right], curve_ys),
        }
    }

    /// Builds a vertical line, with its label `label_offset` pixels to the right of its midpoint.
    fn vertical(x: i64, [start_y, end_y]: [i64; 2], label_offset: i64) -> Route {
        let path = format!("M{x} {start_y}V{end_y}");
        Route { path, label_x: x + label_offset, label_y: (start_y + end_y) / 2 }
    }

    /// Builds a cubic Bézier curve that starts and ends horizontally, with its label at its
    /// midpoint. `xs` has the x coordinates of the start, the two control points and the end.
    fn curve(xs: [i64; 4], [start_y, end_y]: [i64; 2]) -> Route {
        let [start_x, first_x, second_x, end_x] = xs;
        let path =
            format!("M{start_x} {start_y}C{first_x} {start_y} {second_x} {end_y} {end_x} {end_y}");

        // At its midpoint, a cubic Bézier curve weights its four points 1:3:3:1.
        let label_x = (start_x + 3 * first_x + 3 * second_x + end_x) / 8;
        Route { path, label_x, label_y: (start_y + end_y) / 2 }
    }
}
