//! Shows the current step of a scenario.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};
use parking_lot::Mutex;

const REDRAW_INTERVAL: Duration = Duration::from_millis(100);

/// One changing line in a terminal, otherwise one line for each step.
#[derive(Debug)]
pub struct StatusLine {
    bar: ProgressBar,
    title_and_start: Mutex<(String, Instant)>,
}

impl Default for StatusLine {
    fn default() -> Self {
        let bar = ProgressBar::new_spinner();
        if let Ok(style) = ProgressStyle::with_template("{spinner} {elapsed:>4} {msg}") {
            bar.set_style(style);
        }
        Self { bar, title_and_start: Mutex::new((String::new(), Instant::now())) }
    }
}

impl StatusLine {
    /// Shows the steps of `act` under a title.
    pub fn during<T>(&self, title: &str, act: impl FnOnce() -> T) -> T {
        *self.title_and_start.lock() = (title.to_owned(), Instant::now());
        self.bar.reset();
        self.bar.enable_steady_tick(REDRAW_INTERVAL);
        self.step("starting");
        let result = act();
        self.bar.disable_steady_tick();
        self.bar.finish_and_clear();
        result
    }

    pub fn step(&self, step: &str) {
        let (title, started) = &*self.title_and_start.lock();
        self.bar.set_message(format!("{title}: {step}"));
        if self.bar.is_hidden() {
            eprintln!("{:>6.1} {title}: {step}", started.elapsed().as_secs_f64());
        }
    }
}
