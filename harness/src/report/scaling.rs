//! Draws the throughput and the p99 of a run against the payload size or the number of cores.

use super::label::{Label, size};
use super::picture::{COLORS, SIZE, draw_legend, failed};
use super::{ScenarioReport, short, time};
use plotters::coord::Shift;
use plotters::prelude::*;
use std::collections::BTreeSet;

/// The setting along the horizontal axis.
#[derive(Clone, Copy)]
pub enum Axis {
    /// The size of a payload.
    Payload,
    /// The number of data threads per node.
    Cores,
}

/// The loads that differ only in the setting along the axis.
struct Curve<'a> {
    label: String,
    loads: Vec<&'a ScenarioReport>,
}

/// One of the picture's two charts.
struct Panel {
    title: &'static str,
    value: fn(&ScenarioReport) -> f64,
    format: fn(f64) -> String,
}

const PANELS: [Panel; 2] = [
    Panel { title: "Operations a second", value: |it| it.ops_per_s, format: rate },
    Panel { title: "Latency, p99", value: |it| it.latency_us.p99, format: time },
];

/// Draws the loads of a sweep, and returns the SVG text.
///
/// # Errors
/// The drawing's error, as text.
pub fn draw(loads: &[ScenarioReport], axis: Axis) -> Result<String, String> {
    let mut curves: Vec<Curve<'_>> = Vec::new();
    for load in loads {
        let label = axis.label_without(load);
        match curves.iter_mut().find(|curve| curve.label == label) {
            Some(curve) => curve.loads.push(load),
            None => curves.push(Curve { label, loads: vec![load] }),
        }
    }
    for curve in &mut curves {
        curve.loads.sort_by_key(|load| axis.value(load));
    }

    let mut svg = String::new();
    let root = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
    root.fill(&WHITE).map_err(failed)?;
    for (panel, area) in PANELS.iter().zip(root.split_evenly((1, PANELS.len()))) {
        panel.draw(&area, &curves, axis)?;
    }
    root.present().map_err(failed)?;
    drop(root);
    Ok(svg)
}

impl Panel {
    fn draw(
        &self,
        area: &DrawingArea<SVGBackend<'_>, Shift>,
        curves: &[Curve<'_>],
        axis: Axis,
    ) -> Result<(), String> {
        // The values of the sweep are spaced evenly, so that each gets a label.
        let loads = || curves.iter().flat_map(|curve| &curve.loads);
        let ticks = Vec::from_iter(BTreeSet::from_iter(loads().map(|load| axis.value(load))));
        let highest = loads().map(|load| (self.value)(load)).fold(1.0, f64::max);

        // The legend is in the upper part, above the curves.
        let headroom = 1.1 + 0.07 * curves.len() as f64;
        let mut chart = ChartBuilder::on(area)
            .caption(self.title, ("sans-serif", 22))
            .margin(14)
            .margin_right(40)
            .x_label_area_size(48)
            .y_label_area_size(84)
            .build_cartesian_2d(0..ticks.len().max(2) - 1, 0.0..highest * headroom)
            .map_err(failed)?;
        chart
            .configure_mesh()
            .x_desc(axis.title())
            .label_style(("sans-serif", 15))
            .x_labels(ticks.len().max(2))
            .x_label_formatter(&|at| ticks.get(*at).map(|it| axis.format(*it)).unwrap_or_default())
            .y_label_formatter(&|value| (self.format)(*value))
            // With no light lines on an axis of integers, plotters overflows.
            .x_max_light_lines(1)
            .y_max_light_lines(0)
            .draw()
            .map_err(failed)?;

        for (curve, color) in curves.iter().zip(COLORS.iter().cycle()) {
            let style = color.stroke_width(2).filled();
            let points = curve.loads.iter().map(|load| {
                (ticks.partition_point(|tick| *tick < axis.value(load)), (self.value)(load))
            });
            chart
                .draw_series(LineSeries::new(points, style).point_size(4))
                .map_err(failed)?
                .label(&curve.label)
                .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], style));
        }
        draw_legend(&mut chart)
    }
}

impl Axis {
    fn title(self) -> &'static str {
        match self {
            Axis::Payload => "payload",
            Axis::Cores => "data threads per node",
        }
    }

    fn value(self, load: &ScenarioReport) -> usize {
        match self {
            Axis::Payload => load.payload_bytes,
            Axis::Cores => load.cores.unwrap_or_default() as usize,
        }
    }

    fn format(self, value: usize) -> String {
        match self {
            Axis::Payload => size(value),
            Axis::Cores => value.to_string(),
        }
    }

    /// Returns a load's label, without the setting that this axis shows.
    fn label_without(self, load: &ScenarioReport) -> String {
        let label = load.label_parts();
        let label = match self {
            Axis::Payload => Label { payload_bytes: None, ..label },
            Axis::Cores => Label { cores: None, ..label },
        };
        label.to_string()
    }
}

/// Formats a rate so that neighbouring labels differ.
fn rate(ops_per_s: f64) -> String {
    if ops_per_s < 100_000.0 { super::grouped(ops_per_s) } else { short(ops_per_s) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{LoadConfig, LoadReport};
    use crate::scenario::Scenario;

    #[test]
    fn each_axis_labels_its_values_and_has_a_curve_for_each_of_the_other_values() {
        let loads = [(128, 1), (4_096, 1), (128, 2), (4_096, 2)].map(|(payload_bytes, cores)| {
            let config =
                LoadConfig { payload_bytes, ..LoadConfig::new(Scenario::CachePut, (1, 1)) };
            let load = ScenarioReport::of(&config, &LoadReport::default(), &[], None);
            ScenarioReport { cores: Some(cores), is_payload_swept: true, ..load }
        });

        for (axis, texts) in [
            (Axis::Payload, ["128 B", "4 KiB", "cache-put, 1 core", "cache-put, 2 cores"]),
            (Axis::Cores, ["1", "2", "cache-put on 128 B", "cache-put on 4 KiB"]),
        ] {
            let svg = draw(&loads, axis).unwrap();
            for text in texts {
                assert!(svg.lines().any(|line| line == text), "no {text:?} in\n{svg}");
            }
        }
    }
}
