//! The ratio of two figures that were measured in pairs, and how sure it is.

use std::fmt;

/// The 97.5 % quantiles of Student's t distribution, from one degree of freedom on.
const T_QUANTILES: [f64; 10] =
    [12.706, 4.303, 3.182, 2.776, 2.571, 2.447, 2.365, 2.306, 2.262, 2.228];

/// The geometric mean of the ratios of pairs. A drift of the machine's speed affects both figures
/// of a pair, and so cancels out.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Ratio {
    /// The mean.
    pub value: f64,
    /// Its 95 % confidence interval: the t interval of the logarithms. `None` for a single pair.
    pub interval: Option<[f64; 2]>,
    /// The number of pairs.
    pub pairs: usize,
}

impl Ratio {
    /// Divides the first figure of each pair by the second. `None` without pairs.
    pub fn of(pairs: impl IntoIterator<Item = (f64, f64)>) -> Option<Self> {
        let logs: Vec<f64> = pairs.into_iter().map(|(first, base)| (first / base).ln()).collect();
        let degrees = logs.len().checked_sub(1)?;
        let count = logs.len() as f64;
        let mean = logs.iter().sum::<f64>() / count;
        let interval = (degrees > 0).then(|| {
            let squares: f64 = logs.iter().map(|log| (log - mean).powi(2)).sum();
            let margin = t_quantile(degrees) * (squares / degrees as f64 / count).sqrt();
            [(mean - margin).exp(), (mean + margin).exp()]
        });
        Some(Self { value: mean.exp(), interval, pairs: logs.len() })
    }

    /// Whether both ends of the interval differ from the ratio by at most this share of it.
    #[must_use]
    pub fn is_within(&self, share: f64) -> bool {
        self.interval.is_some_and(|[_, high]| high <= self.value * (1.0 + share))
    }
}

impl fmt::Display for Ratio {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:.2} ×", self.value)?;
        self.interval.map_or(Ok(()), |[low, high]| write!(formatter, ", {low:.2}–{high:.2}"))
    }
}

/// The mean whose quotients are the [`Ratio`]s of the same rounds. `None` without figures.
pub fn geometric_mean(figures: impl IntoIterator<Item = f64>) -> Option<f64> {
    Ratio::of(figures.into_iter().map(|figure| (figure, 1.0))).map(|ratio| ratio.value)
}

/// Beyond the table, the first terms of the series in 1 ÷ `degrees` are exact to 0.002.
fn t_quantile(degrees: usize) -> f64 {
    let inverse = 1.0 / degrees as f64;
    let series = 1.960 + 2.372 * inverse + 2.823 * inverse * inverse;
    T_QUANTILES.get(degrees - 1).copied().unwrap_or(series)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drift_that_affects_both_figures_leaves_the_interval_narrow() {
        let ratio = Ratio::of([(12.0, 10.0), (24.0, 20.0), (6.0, 5.0)]).unwrap();
        assert_eq!(ratio.to_string(), "1.20 ×, 1.20–1.20");
        assert!(ratio.is_within(0.001));
    }

    #[test]
    fn the_interval_is_the_t_interval_of_the_logarithms() {
        // The mean is 0.1 and its standard error 0.1 ÷ √3, so the margin is 0.248.
        let ratio = Ratio::of([0.0, 0.1, 0.2].map(|log: f64| (log.exp(), 1.0))).unwrap();
        assert_eq!(ratio.to_string(), "1.11 ×, 0.86–1.42");
        assert!(ratio.is_within(0.29) && !ratio.is_within(0.27));
        for (degrees, quantile) in [(11, 2.201), (30, 2.042), (120, 1.980)] {
            assert!((t_quantile(degrees) - quantile).abs() < 0.003, "{degrees}");
        }
    }

    #[test]
    fn the_quotient_of_two_means_is_their_ratio() {
        let pairs = [(10.0, 20.0), (16.0, 16.0), (40.0, 17.0)];
        let own = geometric_mean(pairs.map(|pair| pair.0)).unwrap();
        let base = geometric_mean(pairs.map(|pair| pair.1)).unwrap();
        assert!((own / base - Ratio::of(pairs).unwrap().value).abs() < 1e-9);
    }

    #[test]
    fn one_pair_has_no_interval() {
        assert_eq!(Ratio::of([]), None);
        let ratio = Ratio::of([(1.0, 2.0)]).unwrap();
        assert_eq!(ratio.to_string(), "0.50 ×");
        assert!(!ratio.is_within(100.0));
    }
}
