//! Throughput at 64 clients as an SVG bar chart, with one panel for each operation and number of
//! nodes.
//!
//! Each panel has its own linear scale from zero. The background is transparent, and the colors
//! have enough contrast on both a white and a nearly black page.

use super::Report;
use super::document::count;
use super::summary::Row;
use super::table::number;
use crate::limits::{CLIENTS_MAX, VALUE_BYTES};
use crate::plan::System;
use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

const TEXT: RGBColor = RGBColor(116, 125, 136);
const TERCET: RGBColor = RGBColor(31, 125, 225);
const PEER: RGBColor = RGBColor(160, 168, 178);
const RANGE: RGBColor = RGBColor(217, 119, 6);

// The chart's margin. This size and the following ones are in pixels.
const MARGIN: i32 = 10;
const HEADER_HEIGHT: i32 = 62;
const PANEL_WIDTH: i32 = 440;
const LINE_HEIGHT: i32 = 23;
const LABEL_WIDTH: i32 = 125;
const BAR_WIDTH_MAX: f64 = 150.0;
const BAR_HALF_HEIGHT: i32 = 8;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Draws the report as a chart, and returns it as an SVG document.
pub fn draw(report: &Report) -> Result<String> {
    let rows: Vec<&Row> = report.rows.iter().filter(|it| it.case.clients == CLIENTS_MAX).collect();
    let key = |row: &Row| (row.case.operation, row.case.system.nodes());
    let panels: Vec<&[&Row]> = rows.chunk_by(|a, b| key(a) == key(b)).collect();
    let height_of = |pair: &[&[&Row]]| {
        LINE_HEIGHT * (pair.iter().map(|panel| panel.len()).max().unwrap_or(0) as i32 + 2)
    };
    let height = HEADER_HEIGHT + panels.chunks(2).map(height_of).sum::<i32>();
    let mut svg = String::new();
    {
        let size = (2 * (MARGIN + PANEL_WIDTH) as u32, height as u32);
        let area = SVGBackend::with_string(&mut svg, size).into_drawing_area();
        draw_header(&area, report)?;
        let mut top = HEADER_HEIGHT;
        for pair in panels.chunks(2) {
            for (left, panel) in [MARGIN, MARGIN + PANEL_WIDTH].into_iter().zip(pair) {
                draw_panel(&area, report, panel, (left, top))?;
            }
            top += height_of(pair);
        }
        area.present()?;
    }
    Ok(svg)
}

fn draw_header(area: &Area, report: &Report) -> Result<()> {
    let disks = if report.setup.volume.is_some() { " to limited volumes" } else { "" };
    let title =
        format!("Operations per second with {CLIENTS_MAX} clients and durable writes{disks}");
    area.draw_text(&title, &style(22, FontStyle::Bold, &TEXT), (MARGIN, 18))?;
    let conditions = format!(
        "{VALUE_BYTES}-byte values; servers and clients share {}. Bars are the median of {}, and lines are the range.",
        count(report.setup.cpus, "CPU"),
        count(report.setup.rounds as usize, "round"),
    );
    Ok(area.draw_text(&conditions, &style(16, FontStyle::Normal, &TEXT), (MARGIN, 41))?)
}

fn draw_panel(area: &Area, report: &Report, rows: &[&Row], (left, top): (i32, i32)) -> Result<()> {
    let case = rows[0].case;
    let title = format!("{}, {}", case.operation.name(), count(case.system.nodes(), "node"));
    area.draw_text(&title, &style(18, FontStyle::Bold, &TEXT), (left, top + LINE_HEIGHT / 2))?;
    let highest = rows.iter().map(|row| row.per_second.max).fold(0.0, f64::max);
    let x = |value: f64| left + LABEL_WIDTH + (value / highest * BAR_WIDTH_MAX).ceil() as i32;
    for (line, row) in (1..).zip(rows) {
        let (system, rate) = (row.case.system, row.per_second);
        let y = top + line * LINE_HEIGHT + LINE_HEIGHT / 2;
        let (fill, text) = match system.is_peer() {
            true => (PEER, style(16, FontStyle::Normal, &TEXT)),
            false => (TERCET, style(16, FontStyle::Bold, &TERCET)),
        };
        // Omit the version for Tercet's Redis port, because the longer label would overlap the bar.
        let product = report.products.get(&system).filter(|_| !system.is_tercet_resp());
        let version = product.map_or("", |product| &product.version);
        area.draw_text(&format!("{} {version}", report.name(system)), &text, (left, y))?;
        let corners = [(x(0.0), y - BAR_HALF_HEIGHT), (x(rate.median), y + BAR_HALF_HEIGHT)];
        area.draw(&Rectangle::new(corners, fill.filled()))?;
        area.draw(&PathElement::new([(x(rate.min), y), (x(rate.max), y)], RANGE.stroke_width(2)))?;
        let mut label = number(rate.median);
        if row.errors > 0 {
            label += &format!(" ({})", count(row.errors as usize, "error"));
        } else if let Some(ratio) = row.ratio {
            label += &match system.is_peer() {
                true => format!(" (Tercet {:.1}×)", ratio.median),
                false => format!(" ({:.1}× {})", ratio.median, report.name(System::Valkey)),
            };
        }
        area.draw_text(&label, &text, (x(rate.max) + 6, y))?;
    }
    Ok(())
}

fn style(size: i32, weight: FontStyle, color: &RGBColor) -> TextStyle<'static> {
    ("sans-serif", size, weight).into_font().color(color).pos(Pos::new(HPos::Left, VPos::Center))
}
