//! The times, nodes and variants that a seed chooses.

use std::time::Duration;

use crate::cluster::Cluster;

pub(crate) const SECOND: Duration = Duration::from_secs(1);

/// A random time. Short ones are more likely, because races need them.
pub(crate) fn up_to(longest: Duration) -> Duration {
    longest.mul_f64(fastrand::f64().powi(2))
}

pub(crate) fn one_of<T, const N: usize>(choices: [T; N]) -> T {
    fastrand::choice(choices).expect("there is a choice")
}

/// Consecutive seeds take the choices in turn. The modes begin at different ones.
pub(crate) fn in_turn<T: Copy>(cluster: &Cluster, choices: &[T]) -> T {
    choices[(cluster.seed as usize).wrapping_add(cluster.mode as usize) % choices.len()]
}

pub(crate) fn shuffled(nodes: impl IntoIterator<Item = usize>) -> Vec<usize> {
    let mut nodes = Vec::from_iter(nodes);
    fastrand::shuffle(&mut nodes);
    nodes
}
