//! Shows the progress of a benchmark.

use indicatif::{ProgressBar, ProgressStyle};

/// A progress bar, or lines if the output is not a terminal.
pub struct Progress {
    bar: ProgressBar,
}

impl Progress {
    /// A bar for this number of steps.
    #[must_use]
    pub fn new(steps: usize) -> Self {
        let bar = ProgressBar::new(steps as u64);
        if let Ok(style) = ProgressStyle::with_template("{wide_bar} {pos}/{len} {eta} {msg}") {
            bar.set_style(style);
        }
        Self { bar }
    }

    /// The next step begins.
    pub fn step(&self, step: &str) {
        if self.bar.is_hidden() {
            eprintln!("{}/{} {step}", self.bar.position(), self.bar.length().unwrap_or_default());
        }
        self.bar.set_message(step.to_owned());
        self.bar.inc(1);
    }

    /// Removes the bar.
    pub fn finish(&self) {
        self.bar.finish_and_clear();
    }
}
