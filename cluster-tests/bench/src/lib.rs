//! What all benchmarks share: a progress bar, ratios, bar charts, and the files with the results.

pub mod bars;
mod output;
mod progress;
mod ratio;

pub use output::{Output, Results};
pub use progress::Progress;
pub use ratio::{Ratio, geometric_mean};
