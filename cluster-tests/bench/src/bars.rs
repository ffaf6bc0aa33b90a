//! Draws the results (SVG): a panel of bars for each figure. The colours are legible on white and
//! on black.

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;
use plotters::style::text_anchor::{HPos, Pos, VPos};

/// Sizes in pixels.
const PANEL_WIDTH: u32 = 480;
const TITLE_HEIGHT: i32 = 34;
const BAR_HEIGHT: i32 = 22;
const LABELS_WIDTH: i32 = 190;
const VALUES_WIDTH: i32 = 70;

const OURS: RGBColor = RGBColor(0x2d, 0xa4, 0x4e);
const OTHERS: RGBColor = RGBColor(0x7a, 0x82, 0x8b);

/// One measured value.
pub struct Bar {
    /// What was measured.
    pub label: String,
    /// Its length.
    pub value: f64,
    /// False for a figure of another product, which is grey.
    pub is_ours: bool,
}

impl Bar {
    /// A figure of this project.
    pub fn new(label: impl Into<String>, value: f64) -> Self {
        Self { label: label.into(), value, is_ours: true }
    }
}

/// Draws panels, each with a title and bars, two side by side. An odd number of panels stands in
/// one column.
///
/// # Errors
/// The chart cannot be drawn.
pub fn svg(panels: &[(impl AsRef<str>, Vec<Bar>)]) -> Result<String> {
    let mut svg = String::new();
    let bars = panels.iter().map(|(_, bars)| bars.len()).max().unwrap_or_default();
    let panel_height = u32::try_from(TITLE_HEIGHT + BAR_HEIGHT * i32::try_from(bars)? + 10)?;
    let columns = if panels.len().is_multiple_of(2) { 2 } else { 1 };
    let rows = (panels.len() / columns).max(1);
    let size = (u32::try_from(columns)? * PANEL_WIDTH, u32::try_from(rows)? * panel_height);
    let root = SVGBackend::with_string(&mut svg, size).into_drawing_area();
    for (area, (title, bars)) in root.split_evenly((rows, columns)).iter().zip(panels) {
        draw(area, title.as_ref(), bars)?;
    }
    root.present()?;
    drop(root);
    Ok(svg)
}

fn draw(area: &DrawingArea<SVGBackend<'_>, Shift>, title: &str, bars: &[Bar]) -> Result<()> {
    let style = |size: i32, colour: &RGBColor, side| {
        ("sans-serif", size).into_font().color(colour).pos(Pos::new(side, VPos::Center))
    };
    area.draw(&Text::new(title, (10, TITLE_HEIGHT / 2), style(16, &OTHERS, HPos::Left)))?;
    let largest = bars.iter().map(|bar| bar.value).fold(f64::MIN_POSITIVE, f64::max);
    let width = f64::from(PANEL_WIDTH) - f64::from(LABELS_WIDTH + VALUES_WIDTH);
    for (Bar { label, value, is_ours }, top) in
        bars.iter().zip((TITLE_HEIGHT..).step_by(BAR_HEIGHT as usize))
    {
        let colour = if *is_ours { OURS } else { OTHERS };
        let middle = top + BAR_HEIGHT / 2;
        let end = LABELS_WIDTH + (value / largest * width) as i32;
        let label =
            Text::new(label.as_str(), (LABELS_WIDTH - 6, middle), style(15, &colour, HPos::Right));
        area.draw(&label)?;
        let corners = [(LABELS_WIDTH, top + 3), (end.max(LABELS_WIDTH + 1), top + BAR_HEIGHT - 3)];
        area.draw(&Rectangle::new(corners, colour.filled()))?;
        let digits = match *value {
            ..10.0 => 2,
            10.0..100.0 => 1,
            _ => 0,
        };
        let value = format!("{value:.digits$}");
        area.draw(&Text::new(value, (end + 5, middle), style(15, &colour, HPos::Left)))?;
    }
    Ok(())
}
