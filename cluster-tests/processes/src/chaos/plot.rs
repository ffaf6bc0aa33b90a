//! Plots requests and faults over time (SVG).

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

use super::{ChaosRun, Summary};
use crate::cluster::node_names;

/// Sizes in pixels: the whole plot, both charts of requests, and the row of one kind of fault.
const WIDTH: u32 = 1_200;
const ANSWERED_HEIGHT: u32 = 250;
const FAILED_HEIGHT: u32 = 110;
const ROW_HEIGHT: u32 = 20;
const LABELS_WIDTH: u32 = 90;

/// Approximate width of a letter. Names of nodes that do not fit are left out.
const LETTER_WIDTH: f64 = 6.5;

const GREEN: RGBColor = RGBColor(0x1a, 0x7f, 0x37);
const BROWN: RGBColor = RGBColor(0xbc, 0x4c, 0x00);
const BLUE: RGBColor = RGBColor(0x09, 0x69, 0xda);

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

pub fn plot(run: &ChaosRun, summary: &Summary) -> Result<String> {
    let mut svg = String::new();
    let rows = u32::try_from(summary.faults.len())?;
    let height = ANSWERED_HEIGHT + FAILED_HEIGHT + 60 + ROW_HEIGHT * rows;
    let root = SVGBackend::with_string(&mut svg, (WIDTH, height)).into_drawing_area();
    root.fill(&WHITE)?;
    let (answered, rest) = root.split_vertically(ANSWERED_HEIGHT);
    let (failed, faults) = rest.split_vertically(FAILED_HEIGHT);
    let (mode, seed) = (run.settings.mode.name(), run.settings.seed);
    let title = format!("Chaos, {mode}, seed {seed}: answered requests per second");
    draw_rate(&answered, &title, summary.seconds.iter().map(|second| second.answered), GREEN)?;
    let title = "failed requests per second";
    draw_rate(&failed, title, summary.seconds.iter().map(|second| second.failed), RED)?;
    draw_faults(&faults, run, summary)?;
    root.present()?;
    drop((answered, rest, failed, faults, root));
    Ok(svg)
}

/// Draws one bar for each second.
fn draw_rate(
    area: &Area<'_>,
    title: &str,
    counts: impl ExactSizeIterator<Item = u64> + Clone,
    colour: RGBColor,
) -> Result<()> {
    let max = counts.clone().max().unwrap_or_default().max(1);
    let mut chart = ChartBuilder::on(area)
        .caption(title, ("sans-serif", 14))
        .margin_right(20)
        .y_label_area_size(LABELS_WIDTH)
        .build_cartesian_2d(0.0..counts.len() as f64, 0..max)?;
    chart.configure_mesh().disable_x_mesh().light_line_style(TRANSPARENT).y_labels(4).draw()?;
    let bars = (0..).zip(counts).filter(|(_, count)| *count > 0);
    chart.draw_series(bars.map(|(second, count)| {
        let second = f64::from(second);
        Rectangle::new([(second, 0), (second + 1.0, count)], colour.filled())
    }))?;
    Ok(())
}

/// Draws a row for each kind of fault, node faults first.
fn draw_faults(area: &Area<'_>, run: &ChaosRun, summary: &Summary) -> Result<()> {
    let kinds: Vec<(bool, &str)> = summary.faults.keys().copied().collect();
    let seconds = summary.seconds.len() as f64;
    let second_width = f64::from(WIDTH - LABELS_WIDTH - 20) / seconds;
    let mut chart = ChartBuilder::on(area)
        .caption("node faults (brown) and link faults (blue)", ("sans-serif", 14))
        .margin_right(20)
        .x_label_area_size(30)
        .y_label_area_size(LABELS_WIDTH)
        .build_cartesian_2d(0.0..seconds, (0..kinds.len().max(2) - 1).into_segmented())?;
    let label = |row: &SegmentValue<usize>| match row {
        SegmentValue::CenterOf(row) => kinds.get(*row).map_or("", |(_, name)| name).to_owned(),
        SegmentValue::Exact(_) | SegmentValue::Last => String::new(),
    };
    chart
        .configure_mesh()
        .disable_y_mesh()
        .light_line_style(TRANSPARENT)
        .y_labels(kinds.len())
        .y_label_formatter(&label)
        .x_labels(15)
        .x_label_formatter(&|at| format!("{}:{:02}", *at as u64 / 60, *at as u64 % 60))
        .draw()?;
    for fault in &run.faults {
        let kind = (fault.is_link_fault, fault.name);
        let Some(row) = kinds.iter().position(|found| *found == kind) else { continue };
        let (from, until) = (fault.from.as_secs_f64(), fault.until.as_secs_f64());
        let colour = if fault.is_link_fault { BLUE } else { BROWN };
        // At least two pixels wide.
        let corners = [
            (from, SegmentValue::Exact(row)),
            (until.max(from + 2.0 / second_width), SegmentValue::Exact(row + 1)),
        ];
        let mut bar = Rectangle::new(corners, colour.filled());
        bar.set_margin(3, 3, 0, 0);
        chart.draw_series([bar])?;
        let names = node_names(&fault.nodes);
        if names.len() as f64 * LETTER_WIDTH < (until - from) * second_width {
            let anchor = Pos::new(HPos::Left, VPos::Center);
            let style = ("sans-serif", 11).into_font().color(&WHITE).pos(anchor);
            let position = (from + 3.0 / second_width, SegmentValue::CenterOf(row));
            chart.draw_series([Text::new(names, position, style)])?;
        }
    }
    Ok(())
}
