//! What must hold once all processes have met.

use protocol::{Node, StateRef, Store};
use session::{AttributeValue, Incarnation, SessionKey, SessionState};

use super::World;
use super::process::{RETURN_WITHIN_MS, index_of};
use crate::Violation;
use crate::client::{COUNTER, name};

/// Within this many milliseconds after the merge, all owners are equal and no process is absent.
/// Each new generation's leader may begin to wait for the absent again.
const CONVERGE_MS: u64 = RETURN_WITHIN_MS + 25_000;

impl World {
    /// I-INC: no incarnation is taken up twice, in any cluster.
    pub(super) fn check_unused(&mut self, incarnation: Incarnation) -> Result<(), Violation> {
        if self.clients.incarnations.insert(incarnation) {
            return Ok(());
        }
        Err(Violation::new("I-INC", format!("{incarnation:?} is used twice")))
    }

    /// A new process founds no cluster beside one that it reaches.
    pub(super) fn check_founding(&self, index: usize) -> Result<(), Violation> {
        let has_cluster = |index: usize| self.processes[index].cluster.is_some();
        if !has_cluster(index) && self.in_reach(index).any(has_cluster) {
            return Err(Violation::new("G1", self.describe_clusters()));
        }
        Ok(())
    }

    /// The members of a cluster of most processes, if each side has become a cluster of its own.
    pub(super) fn settled_majority(&self) -> Vec<Incarnation> {
        let running = self.running();
        let is_settled = |index: &usize| {
            self.processes[*index].node.as_ref().is_some_and(|node| {
                let mut members: Vec<usize> = node.view().members.iter().map(index_of).collect();
                members.sort_unstable();
                self.in_reach(*index).eq(members)
                    && self
                        .in_reach(*index)
                        .all(|it| self.processes[it].view() == Some(node.view()))
            })
        };
        if !running.iter().all(is_settled) {
            return Vec::new();
        }
        let majority = self.nodes().filter(|node| 2 * node.view().members.len() > running.len());
        majority.map(Node::incarnation).collect()
    }

    /// The larger cluster did not have to join a smaller one.
    pub(super) fn check_stayed(&self, majority: &[Incarnation]) -> Result<(), Violation> {
        if majority.iter().all(|member| self.nodes().any(|node| node.incarnation() == *member)) {
            return Ok(());
        }
        Err(Violation::new("G4", format!("{majority:?} became {}", self.describe_clusters())))
    }

    pub(super) fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.processes.iter().filter_map(|process| process.node.as_ref())
    }

    /// I-MERGE: exactly the running processes are the members of one view.
    pub(super) fn is_one_cluster(&self) -> bool {
        let Some(view) = self.nodes().next().map(Node::view) else { return false };
        let running = self.running().len();
        view.members.len() == running
            && self.nodes().filter(|node| node.view() == view).count() == running
    }

    /// Continues without requests until nothing is left to do.
    pub(super) fn converge(&mut self) -> Result<(), Violation> {
        let deadline = self.now.plus(CONVERGE_MS);
        while let Some(rule) = self.unfinished() {
            if self.now > deadline {
                return Err(Violation::new(rule, self.describe_clusters()));
            }
            for _ in 0..20 {
                self.step()?;
            }
        }
        Ok(())
    }

    /// The rule that says why the cluster is not at rest yet.
    fn unfinished(&self) -> Option<&'static str> {
        let is_equal = |node: &Node| {
            node.store().iter().all(|(key, _)| {
                let hash = node.store().short_hash(key);
                node.owns(key) && self.owners(key).all(|it| it.store().short_hash(key) == hash)
            })
        };
        if !self.is_one_cluster() || self.nodes().any(|node| node.view().layouts.len() > 1) {
            Some("I-MERGE")
        } else if !self.clients.requests.is_empty() {
            Some("V15")
        } else if self.nodes().any(|node| !node.view().absent.is_empty()) {
            Some("V17")
        } else if !self.nodes().all(is_equal) {
            Some("I-CONV")
        } else {
            None
        }
    }

    fn owners(&self, key: SessionKey) -> impl Iterator<Item = &Node> {
        self.nodes().filter(move |node| node.owns(key))
    }

    /// The state on which all owners agree.
    pub(super) fn state(&self, key: SessionKey) -> Option<StateRef<'_>> {
        self.owners(key).next()?.store().get(key)
    }

    /// Every copy and tombstone of every running process.
    pub(super) fn held_states(&self) -> Vec<(SessionKey, SessionState)> {
        let stores = self.processes.iter().filter_map(|process| process.store());
        stores.flat_map(Store::iter).map(|(key, it)| (key, it.to_state())).collect()
    }

    /// The one cluster has everything that any process held when they met.
    pub(super) fn check_held(&self, held: &[(SessionKey, SessionState)]) -> Result<(), Violation> {
        for (key, before) in held {
            let after = self.state(*key);
            let is_kept = match (before, after) {
                (_, Some(StateRef::Ended(_))) => true,
                (SessionState::Alive(before), Some(StateRef::Alive(after))) => {
                    after.version.covers_all(&before.version)
                }
                (SessionState::Ended(_), Some(StateRef::Alive(_))) | (_, None) => false,
            };
            if !is_kept {
                return Err(Violation::new("V11", format!("{key:?} was {before:?}")));
            }
        }
        Ok(())
    }

    /// The one cluster has every acknowledged write once, and every logout.
    pub(super) fn check_clients(&self) -> Result<(), Violation> {
        let is_alive = |key| matches!(self.state(key), Some(StateRef::Alive(_)));
        for known in &self.clients.sessions {
            let broken = |rule, what| Err(Violation::new(rule, format!("{what}: {known:?}")));
            if known.has_ended && is_alive(known.key) {
                return broken("D13", "its logout is undone");
            }
            // Only a copy of the session leads to its token.
            if known.has_ended && known.is_promised && known.token.is_some_and(is_alive) {
                return broken("D10", "its refresh token has outlived its logout");
            }
            let session = match self.state(known.key) {
                Some(StateRef::Alive(session)) => session,
                None if known.is_promised => return broken("V11", "it is lost"),
                Some(StateRef::Ended(_)) | None => continue,
            };
            let mut additions = 0;
            if let AttributeValue::Counter(counter) = session.content(&name(COUNTER)) {
                additions = counter.value();
            }
            if additions < known.additions_min {
                return broken("V11", "an acknowledged addition is lost");
            }
            if additions > known.additions_max {
                return broken("F1", "an addition was executed twice");
            }
        }
        Ok(())
    }

    pub(super) fn describe_clusters(&self) -> String {
        let describe = |index: usize| {
            let process = &self.processes[index];
            let incarnation = process.node.as_ref().map(Node::incarnation);
            let (name, side, log) = (&process.name, process.side, process.log());
            format!("{name} on side {side} in log {log:?} as {incarnation:?}")
        };
        self.running().into_iter().map(describe).collect::<Vec<_>>().join(", ")
    }
}
