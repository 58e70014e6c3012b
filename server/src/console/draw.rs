//! Where things stand in the pictures. The templates draw them as SVG.

use super::limits::HISTORY_MAX;
use super::routes::Page;
use super::show;
use super::spread::Spread;
use client::locks::{Graph, Party};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A chart goes back so far at least, and further as the history grows.
const CHART_SPAN_MIN: Duration = Duration::from_secs(10);
/// The size of a client's box, and the room from one to the next, in pixels.
const BOX: (i64, i64) = (176, 52);
const STEP: (i64, i64) = (380, 116);
/// The room around the boxes, and how far an arrow bends that goes around some.
const MARGIN: i64 = 16;
const BEND: i64 = 120;
/// The width of a letter of a lock's name, and how many are shown.
const LETTER: i64 = 8;
const LETTERS_MAX: usize = 22;

/// Numbers over time, in a square of 100 that is stretched to fit.
pub struct Chart {
    pub lines: Vec<Line>,
    /// What its upper edge, its middle and its left edge stand for.
    pub top: String,
    pub middle: String,
    pub begins: String,
}

pub struct Line {
    pub name: &'static str,
    pub last: String,
    pub points: String,
    /// The same, closed along the lower edge.
    pub area: String,
}

/// A histogram: what each step is called, its height of 100, and its share.
pub struct Bars(pub Vec<(String, u64, String)>);

/// Who waits for whom.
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
    pub is_caught: bool,
}

pub struct Arrow {
    pub path: String,
    /// Its middle, where the lock is named.
    pub x: i64,
    pub y: i64,
    pub label: String,
    pub to: Page,
    pub is_caught: bool,
}

impl Chart {
    pub fn new(courses: &[(&'static str, &[(Instant, f64)])], say: fn(f64) -> String) -> Chart {
        let all = || courses.iter().flat_map(|(_, course)| course.iter());
        let end = all().map(|(at, _)| *at).max().unwrap_or_else(Instant::now);
        let span = all().map(|(at, _)| end - *at).max().unwrap_or_default();
        let span = span.clamp(CHART_SPAN_MIN, HISTORY_MAX).as_secs_f64();
        let top = round_above(all().map(|(_, number)| *number).fold(1.0, f64::max));
        let x = |at: &Instant| 100.0 - 100.0 * (end - *at).as_secs_f64() / span;
        let line = |(name, course): &(&'static str, &[(Instant, f64)])| {
            let point = |(at, it): &(Instant, f64)| {
                format!("{:.1},{:.1} ", x(at), 100.0 - 100.0 * it / top)
            };
            let points: String = course.iter().map(point).collect();
            let ends = course.last().into_iter().chain(course.first());
            let area = points.clone() + &ends.map(|(at, _)| point(&(*at, 0.0))).collect::<String>();
            let last = show::or_nothing(course.last().map(|(_, last)| say(*last)));
            Line { name, last, points, area }
        };
        let (lines, begins) = (courses.iter().map(line).collect(), format!("{span:.0} s ago"));
        Chart { lines, top: say(top), middle: say(top / 2.0), begins }
    }
}

/// The next of 1, 2, 5, 10, 20 and so on.
fn round_above(number: f64) -> f64 {
    let power = 10_f64.powf(number.log10().floor());
    [1.0, 2.0, 5.0]
        .map(|it| it * power)
        .into_iter()
        .find(|it| *it >= number)
        .unwrap_or(10.0 * power)
}

impl Bars {
    /// From the first step that counted something to the last one, each by its least number.
    pub fn of(spread: &Spread, say: fn(f64) -> String) -> Option<Bars> {
        let first = spread.steps.iter().position(|count| *count > 0)?;
        let last = spread.steps.iter().rposition(|count| *count > 0)?;
        let most = spread.steps.iter().max()?;
        let bar = |step: usize| {
            let count = spread.steps[step];
            let share = show::percent(count as f64, spread.count() as f64);
            (say(Spread::bounds(step).0), (100 * count).div_ceil(*most), share)
        };
        Some(Bars((first..=last).map(bar).collect()))
    }
}

impl Picture {
    /// Whoever waits stands left of whom it waits for. Those of a circle stand above each other.
    pub fn of(graph: &Graph) -> Picture {
        let places = graph.places();
        let margin = if graph.circles.is_empty() { MARGIN } else { MARGIN + 3 * BEND / 2 };
        let is_first = |who| places[who].0 == 0;
        let left = if graph.circles.iter().any(is_first) { margin } else { MARGIN };
        let corner = |party: &Party| {
            let (column, row) = places[&party.who()];
            (left + column as i64 * STEP.0, MARGIN + row as i64 * STEP.1)
        };
        let client = |party: &Party| {
            let ((x, y), owner) = (corner(party), format!("{:016x}", party.owner));
            let note = show::short(&show::name(&party.note), LETTERS_MAX);
            Client { x, y, owner, note, is_caught: graph.circles.contains(&party.who()) }
        };
        let clients: Vec<Client> = graph.parties().into_values().map(client).collect();
        // Of two that have several locks between them one arrow tells.
        let mut arrows = BTreeMap::new();
        for (waits, holds, lock) in graph.waits() {
            arrows.entry((waits.who(), holds.who())).or_insert_with(|| Arrow {
                is_caught: graph.is_caught(waits, holds),
                ..Arrow::between(corner(waits), corner(holds), lock)
            });
        }
        let width = clients.iter().map(|it| it.x).max().unwrap_or(0) + BOX.0 + margin;
        let height = clients.iter().map(|it| it.y).max().unwrap_or(0) + BOX.1 + MARGIN;
        Picture { width, height, clients, arrows: arrows.into_values().collect() }
    }
}

impl Arrow {
    /// From one box to another, each by its corner. Between neighbours in a column it goes down on the right, and up on the left.
    fn between(from: (i64, i64), to: (i64, i64), lock: &[u8]) -> Arrow {
        let label = show::short(&show::name(lock), LETTERS_MAX);
        let beside = (label.chars().count() as i64 + 2) * LETTER / 2;
        let straight = |x: i64, y: i64, to_y: i64, beside: i64| {
            (format!("M{x} {y}V{to_y}"), x + beside, (y + to_y) / 2)
        };
        // Where it leaves, where it heads from there, where it comes from at its end, and that end.
        let curve = |[x, pull, to_pull, to_x]: [i64; 4]| {
            let (y, to_y) = (from.1 + BOX.1 / 2, to.1 + BOX.1 / 2);
            let path = format!("M{x} {y}C{pull} {y} {to_pull} {to_y} {to_x} {to_y}");
            (path, (x + 3 * pull + 3 * to_pull + to_x) / 8, (y + to_y) / 2)
        };
        let (middle, right) = (from.0 + BOX.0 / 2, from.0 + BOX.0);
        let (path, x, y) = match (to.0 - from.0, (to.1 - from.1) / STEP.1) {
            (1.., _) => curve([right, (right + to.0) / 2, (right + to.0) / 2, to.0]),
            (0, 1) => straight(middle + MARGIN, from.1 + BOX.1, to.1, beside),
            (0, -1) => straight(middle - MARGIN, from.1, to.1 + BOX.1, -beside),
            (0, _) => curve([right, right + BEND, right + BEND, right]),
            _ => curve([from.0, from.0 - BEND, to.0 + BOX.0 + BEND, to.0 + BOX.0]),
        };
        Arrow { path, x, y, label, to: Page::Lock(lock.to_vec()), is_caught: false }
    }
}
