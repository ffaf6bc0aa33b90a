//! Draws the results: four panels with logarithmic axes. Constant cost is a level line, and cost
//! that grows with the cluster is a slope. The colours are legible on white and on black.

use std::ops::Range;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use protocol_sim::growth::Figures;

use super::Series;

/// Size of a panel, in pixels.
const PANEL: (u32, u32) = (470, 290);

/// The legend stands beside the grid, in this many pixels of the panel.
const LEGEND_WIDTH: u32 = 130;

const GREY: RGBColor = RGBColor(0x7a, 0x82, 0x8b);
const HEARTBEATS: RGBColor = RGBColor(0x8f, 0x6f, 0xd8);
const COLOURS: [RGBColor; 3] =
    [RGBColor(0xd4, 0x73, 0x1a), RGBColor(0x2f, 0x81, 0xf7), RGBColor(0x2d, 0xa4, 0x4e)];

struct Line {
    name: String,
    colour: RGBColor,
    /// Thin lines show requests to random nodes.
    width: u32,
    /// Cluster size and value.
    points: Vec<(f64, f64)>,
}

/// Draws all panels.
pub(super) fn svg(all: &[Series]) -> Result<String> {
    let mut svg = String::new();
    let root = SVGBackend::with_string(&mut svg, (2 * PANEL.0, 2 * PANEL.1)).into_drawing_area();
    for (area, (title, lines)) in root.split_evenly((2, 2)).iter().zip(panels(all)) {
        draw(area, title, &lines)?;
    }
    root.present()?;
    drop(root);
    Ok(svg)
}

fn panels(all: &[Series]) -> [(&'static str, Vec<Line>); 4] {
    let lines = |value: fn(&Figures) -> f64| -> Vec<Line> {
        let series = all.iter().zip(COLOURS);
        series.map(|(series, colour)| Line::new(series.name, colour, series, value)).collect()
    };
    let mut writes = lines(|figures| figures.sticky.messages);
    for (series, colour) in all.iter().zip(COLOURS).skip(1) {
        let name = format!("{}, any node", series.name);
        let line = Line::new(&name, colour, series, |figures| figures.any_node.messages);
        writes.push(Line { width: 1, ..line });
    }
    let with_heartbeats = |value, beats: fn(&Figures) -> f64| {
        let mut lines = lines(value);
        let largest = all.iter().max_by_key(|series| series.figures.len());
        lines.extend(largest.map(|series| Line::new("heartbeats", HEARTBEATS, series, beats)));
        lines
    };
    [
        ("messages for a write", writes),
        ("sessions held by a node, in KiB", lines(|figures| figures.held.bytes_mean / 1_024.0)),
        (
            "idle node, messages/s: comparisons, heartbeats",
            with_heartbeats(
                |figures| figures.idle_repair.messages,
                |figures| figures.idle_heartbeats.messages,
            ),
        ),
        (
            "idle node, bytes/s: comparisons, heartbeats",
            with_heartbeats(
                |figures| figures.idle_repair.bytes,
                |figures| figures.idle_heartbeats.bytes,
            ),
        ),
    ]
}

impl Line {
    fn new(name: &str, colour: RGBColor, series: &Series, value: fn(&Figures) -> f64) -> Self {
        let points = series.figures.iter().map(|figures| (figures.members as f64, value(figures)));
        Self { name: name.to_owned(), colour, width: 2, points: points.collect() }
    }
}

fn draw(area: &DrawingArea<SVGBackend<'_>, Shift>, title: &str, lines: &[Line]) -> Result<()> {
    let range = |value: fn(&(f64, f64)) -> f64| {
        let values = || lines.iter().flat_map(|line| &line.points).map(value);
        values().fold(f64::INFINITY, f64::min)..values().fold(0.0, f64::max)
    };
    let members = range(|point| point.0);
    let values = range(|point| point.1);
    let text = ("sans-serif", 12).into_font().color(&GREY);
    let values = values.start / 1.5..values.end * 1.5;
    let (plot, legend) = area.split_horizontally(PANEL.0 - LEGEND_WIDTH);
    let mut chart = ChartBuilder::on(&plot)
        .caption(title, ("sans-serif", 14).into_font().color(&GREY))
        .margin(8)
        .x_label_area_size(34)
        .y_label_area_size(40)
        .build_cartesian_2d(
            members.clone().log_scale().with_key_points(ticks(&members)),
            values.clone().log_scale().with_key_points(ticks(&values)),
        )?;
    chart
        .configure_mesh()
        .x_desc("members")
        .x_label_formatter(&f64::to_string)
        .y_label_formatter(&f64::to_string)
        .axis_style(GREY)
        .label_style(text.clone())
        .bold_line_style(GREY.mix(0.3))
        .light_line_style(TRANSPARENT)
        .draw()?;
    for (line, y) in lines.iter().zip((40..).step_by(18)) {
        let style = line.colour.stroke_width(line.width);
        chart.draw_series(LineSeries::new(line.points.iter().copied(), style).point_size(3))?;
        legend.draw(&PathElement::new([(0, y), (16, y)], style))?;
        legend.draw(&Text::new(line.name.as_str(), (20, y - 4), text.clone()))?;
    }
    Ok(())
}

/// The labels of a logarithmic axis: 1, 2, 5, 10, 20 and so on.
fn ticks(range: &Range<f64>) -> Vec<f64> {
    let mut ticks = Vec::new();
    let mut power = 1.0;
    while power <= range.end {
        ticks.extend([power, 2.0 * power, 5.0 * power]);
        power *= 10.0;
    }
    ticks.retain(|tick| (range.start..=range.end).contains(tick));
    ticks
}
