//! What all benchmarks share: a progress bar, bar charts, and the files with the results.

pub mod bars;
mod output;
mod progress;

pub use output::{Output, Results};
pub use progress::Progress;
