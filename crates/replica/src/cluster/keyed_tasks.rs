//! A set of tasks in which at most one runs for each key.

use std::collections::BTreeMap;

use tokio::task::{Id, JoinSet};

/// The tasks end when this is dropped.
pub(super) struct KeyedTasks<K, T> {
    running: JoinSet<T>,
    keys: BTreeMap<Id, K>,
}

impl<K, T> Default for KeyedTasks<K, T> {
    fn default() -> Self {
        Self { running: JoinSet::new(), keys: BTreeMap::new() }
    }
}

impl<K: PartialEq, T: Send + 'static> KeyedTasks<K, T> {
    /// Does nothing if a task with this key is running.
    pub(super) fn start(&mut self, key: K, task: impl Future<Output = T> + Send + 'static) {
        if !self.keys.values().any(|running| *running == key) {
            self.keys.insert(self.running.spawn(task).id(), key);
        }
    }

    /// The key of the next task that ends, with its result unless it has panicked. `None` if no
    /// task is running. Cancel safe.
    pub(super) async fn next(&mut self) -> Option<(K, Option<T>)> {
        let (id, result) = match self.running.join_next_with_id().await? {
            Ok((id, result)) => (id, Some(result)),
            Err(error) => (error.id(), None),
        };
        Some((self.keys.remove(&id)?, result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_task_that_panicked_can_be_started_again() {
        let mut tasks = KeyedTasks::default();
        tasks.start("join", async { panic!("simulated bug") });
        tasks.start("join", async { 1 });
        assert_eq!(tasks.next().await, Some(("join", None)));
        assert_eq!(tasks.next().await, None);
        tasks.start("join", async { 2 });
        assert_eq!(tasks.next().await, Some(("join", Some(2))));
    }
}
