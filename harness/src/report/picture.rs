//! Draws a report's charts as SVG.

use super::sweep::Sweep;
use super::{Latency, ScenarioReport};
use plotters::prelude::*;
use plotters::series::LineSeries;
use std::path::Path;

/// The picture's size, in pixels.
pub(super) const SIZE: (u32, u32) = (1100, 520);
/// The right end of the percentile axis, as `1 / (1 - quantile)`. It corresponds to the 99.999th
/// percentile.
const RAREST: f64 = 100_000.0;

/// A colour-blind-safe palette (Okabe and Ito, 2008).
pub(super) const COLORS: [RGBColor; 8] = [
    RGBColor(0, 114, 178),
    RGBColor(230, 159, 0),
    RGBColor(0, 158, 115),
    RGBColor(213, 94, 0),
    RGBColor(204, 121, 167),
    RGBColor(86, 180, 233),
    RGBColor(120, 120, 120),
    RGBColor(60, 60, 60),
];

/// Draws the p50, p95 and p99 of puts against the offered load, and returns the SVG text.
///
/// # Errors
/// The drawing's error, as text.
pub fn offered_load(sweep: &Sweep) -> Result<String, String> {
    let line = |part: fn(&Latency) -> f64| -> Vec<(f64, f64)> {
        let point =
            |it: &ScenarioReport| (it.rate.unwrap_or_default(), part(&it.latency_us).max(1.0));
        sweep.points.iter().map(point).collect()
    };
    let rate_max = 1.02 * sweep.points.iter().filter_map(|it| it.rate).fold(1.0, f64::max);
    let lone_us = sweep.lone_p50_us.median.max(1.0);
    let lines =
        [("p99", line(|it| it.p99)), ("p95", line(|it| it.p95)), ("p50", line(|it| it.p50))];
    let values = || lines.iter().flat_map(|(_, points)| points.iter().map(|point| point.1));
    let (low, high) = (values().fold(lone_us, f64::min), values().fold(lone_us * 10.0, f64::max));
    let mut svg = String::new();
    let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
    root.fill(&WHITE).map_err(failed)?;
    let mut chart = ChartBuilder::on(&root)
        .caption("Latency of puts against offered load (open loop)", ("sans-serif", 22))
        .margin(14)
        .margin_right(30)
        .x_label_area_size(44)
        .y_label_area_size(110)
        .build_cartesian_2d(0.0..rate_max, (low * 0.7..high * 1.5).log_scale())
        .map_err(failed)?;
    chart
        .configure_mesh()
        .x_desc("offered puts a second")
        .y_desc("latency")
        .label_style(("sans-serif", 15))
        .x_label_formatter(&|rate| super::short(*rate))
        .y_label_formatter(&|us| super::time(*us))
        .x_max_light_lines(0)
        .light_line_style(RGBColor(236, 236, 236))
        .draw()
        .map_err(failed)?;
    let mut guides = vec![("p50 of a lone put", vec![(0.0, lone_us), (rate_max, lone_us)])];
    let knee = sweep.knee_per_s.map(|rate| vec![(rate, low * 0.7), (rate, high * 1.5)]);
    guides.extend(knee.map(|points| ("highest rate that was served", points)));
    let colors = [COLORS[3], COLORS[1], COLORS[0], COLORS[6], COLORS[2]];
    for (((name, points), color), dot) in
        lines.into_iter().chain(guides).zip(colors).zip([4, 4, 4, 0, 0])
    {
        let style = color.stroke_width(2).filled();
        chart
            .draw_series(LineSeries::new(points, style).point_size(dot))
            .map_err(failed)?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    draw_legend(&mut chart)?;
    root.present().map_err(failed)?;
    drop((chart, root));
    Ok(svg)
}

/// Draws the latency distributions of `scenarios` on two logarithmic axes, and returns the SVG
/// text.
///
/// # Errors
/// The drawing's error, as text.
pub fn percentiles(scenarios: &[&ScenarioReport]) -> Result<String, String> {
    let lines: Vec<_> = scenarios.iter().map(|it| (label(it), points(it))).collect();
    let values = || lines.iter().flat_map(|(_, points)| points.iter().map(|point| point.1));
    let low = values().fold(f64::INFINITY, f64::min).clamp(1.0, 1e3);
    let high = values().fold(0.0, f64::max).max(low * 10.0);
    let mut svg = String::new();
    let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
    root.fill(&WHITE).map_err(failed)?;
    let mut chart = ChartBuilder::on(&root)
        .caption("Latency by percentile", ("sans-serif", 22))
        .margin(14)
        .margin_right(30)
        .x_label_area_size(44)
        .y_label_area_size(110)
        .build_cartesian_2d((1.0..RAREST).log_scale(), (low * 0.8..high * 1.3).log_scale())
        .map_err(failed)?;
    chart
        .configure_mesh()
        .x_desc("percentile")
        .y_desc("latency")
        .label_style(("sans-serif", 15))
        .x_labels(6)
        .x_label_formatter(&percentile)
        .y_label_formatter(&|us| super::time(*us))
        .light_line_style(RGBColor(236, 236, 236))
        .draw()
        .map_err(failed)?;
    for (number, (label, points)) in lines.iter().enumerate() {
        let color = COLORS[number % COLORS.len()];
        // Series that reuse a colour are drawn thinner.
        let width = if number < COLORS.len() { 2 } else { 1 };
        let style = color.stroke_width(width);
        chart
            .draw_series(LineSeries::new(points.iter().copied(), style))
            .map_err(failed)?
            .label(label)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
    }
    draw_legend(&mut chart)?;
    root.present().map_err(failed)?;
    drop((chart, root));
    Ok(svg)
}

/// One chart panel: a trace's name, and one curve per policy. A curve has the policy's name and its
/// (capacity, hit rate in percent) points.
pub type RatesPanel<'a> = (&'a str, Vec<(&'a str, Vec<(f64, f64)>)>);

/// Draws hit rate against capacity into an SVG file, with a panel for each trace.
///
/// # Errors
/// The drawing's error, as text.
pub fn draw_rates(path: &Path, panels: &[RatesPanel<'_>]) -> Result<(), String> {
    let text = |error: DrawingAreaErrorKind<_>| format!("drawing {}: {error}", path.display());
    let rows = panels.len().div_ceil(3).max(1);
    let height = 300 * u32::try_from(rows).expect("there are few traces");
    let root = SVGBackend::new(path, (SIZE.0, height)).into_drawing_area();
    root.fill(&WHITE).map_err(text)?;
    for ((trace, policies), area) in panels.iter().zip(root.split_evenly((rows, 3))) {
        let rooms = || policies.iter().flat_map(|(_, rates)| rates.iter().map(|(room, _)| *room));
        let (least, most) = (rooms().fold(f64::MAX, f64::min), rooms().fold(2.0, f64::max));
        let mut chart = ChartBuilder::on(&area)
            .caption(trace, ("sans-serif", 17))
            .margin(10)
            .x_label_area_size(34)
            .y_label_area_size(44)
            .build_cartesian_2d((least.min(most / 2.0)..most).log_scale(), 0.0..100.0)
            .map_err(text)?;
        chart
            .configure_mesh()
            .x_desc("capacity, in entries")
            .y_desc("% hits")
            .x_labels(4)
            .y_labels(5)
            .light_line_style(RGBColor(236, 236, 236))
            .draw()
            .map_err(text)?;
        for ((name, rates), color) in policies.iter().zip(COLORS) {
            chart
                .draw_series(LineSeries::new(rates.iter().copied(), color.stroke_width(2)))
                .map_err(text)?
                .label(*name)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 14, y)], color));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::UpperLeft)
            .background_style(WHITE.mix(0.8))
            .draw()
            .map_err(text)?;
    }
    root.present().map_err(text)
}

/// Draws the legend of a chart's labelled series in its upper left corner.
pub(super) fn draw_legend<'a, 'svg: 'a>(
    chart: &mut ChartContext<'a, SVGBackend<'svg>, impl CoordTranslate>,
) -> Result<(), String> {
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperLeft)
        .label_font(("sans-serif", 15))
        .background_style(WHITE.mix(0.85))
        .border_style(RGBColor(200, 200, 200))
        .draw()
        .map_err(failed)
}

pub(super) fn failed(error: DrawingAreaErrorKind<std::io::Error>) -> String {
    format!("drawing a picture: {error}")
}

fn label(it: &ScenarioReport) -> String {
    format!("{} {} x {}", it.label(), it.connections, it.depth)
}

/// Converts a latency distribution to plot points: x is `1 / (1 - quantile)`, and y is the latency
/// in microseconds.
fn points(it: &ScenarioReport) -> Vec<(f64, f64)> {
    let rare = |share: f64| (1.0 / (1.0 - share).max(1.0 / RAREST)).min(RAREST);
    // Omit a quantile if a single round has too few operations to measure it. For example, the
    // 99.9th percentile needs 1,000 operations.
    let known = (it.operations as f64 / it.rounds.len().max(1) as f64).max(2.0);
    let points = it.distribution.iter().map(|(share, us)| (rare(*share), us.max(0.1)));
    points.filter(|(rare, _)| *rare <= known).collect()
}

fn percentile(rare: &f64) -> String {
    let percent = 100.0 * (1.0 - 1.0 / rare);
    match *rare {
        rare if rare < 1.5 => "0%".into(),
        rare if rare < 150.0 => format!("{percent:.0}%"),
        rare if rare < 1_500.0 => format!("{percent:.1}%"),
        rare if rare < 15_000.0 => format!("{percent:.2}%"),
        _ => format!("{percent:.3}%"),
    }
}
