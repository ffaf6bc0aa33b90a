//! Lets a run report a figure whose mean over the seeds of a campaign has a limit.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};

/// Begins the line with which a run tells its campaign of a figure.
const FIGURE: &str = "figure: ";

/// The mean of fewer runs varies about as much as one run, which has its own limit.
const RUNS_MIN: usize = 10;

pub(crate) struct Figure {
    name: String,
    value: f64,
    mean_max: f64,
}

impl Figure {
    pub(crate) fn parse(line: &str) -> Option<Self> {
        let mut words = line.strip_prefix(FIGURE)?.splitn(3, ' ');
        let value = words.next()?.parse().ok()?;
        let mean_max = words.next()?.parse().ok()?;
        Some(Self { name: words.next()?.to_owned(), value, mean_max })
    }
}

pub(crate) fn print_figure(name: &str, value: f64, mean_max: f64) {
    println!("{FIGURE}{value} {mean_max} {name}");
}

/// Prints the mean of each figure that has enough runs, and fails if one is too high.
pub(crate) fn check<'a>(figures: impl Iterator<Item = &'a Figure>) -> Result<()> {
    let mut by_name = BTreeMap::<_, Vec<_>>::new();
    for figure in figures {
        by_name.entry(&figure.name).or_default().push(figure);
    }
    for (name, runs) in by_name.into_iter().filter(|(_, runs)| runs.len() >= RUNS_MIN) {
        let mean = runs.iter().map(|run| run.value).sum::<f64>() / runs.len() as f64;
        println!("mean of {} runs: {mean:.2} {name}", runs.len());
        ensure!(mean <= runs[0].mean_max, "that mean may be {} at most", runs[0].mean_max);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_runs_min() {
        let passes = |value: f64, runs| {
            let figure = Figure::parse(&format!("{FIGURE}{value} 4 % fail")).expect("a figure");
            check(std::iter::repeat_n(&figure, runs)).is_ok()
        };
        assert!(passes(4.0, RUNS_MIN) && !passes(4.1, RUNS_MIN) && passes(4.1, RUNS_MIN - 1));
    }
}
