//! Random faults during continuous proposals: the final view must match the answers to the
//! proposals. `STORM_SEED` chooses the faults; their timing differs from run to run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use protocol::View;

use super::harness::{SETTINGS, TestCluster, node_names};
use crate::fixtures::join_command;
use crate::{ProposeError, RaftSettings};

/// Shorter than an election, so that some proposals time out.
const SHORT_TIMEOUT: Duration = Duration::from_millis(400);

/// All views that any node has published, by epoch. Two views of one epoch must be equal.
#[derive(Clone, Default)]
struct ObservedViews(Arc<Mutex<BTreeMap<u64, Arc<View>>>>);

impl ObservedViews {
    fn listen(&self, harness: &TestCluster, name: &str) {
        let (mut views, observed) = (harness.voter(name).views(), self.clone());
        tokio::spawn(async move {
            while views.changed().await.is_ok() {
                observed.add(&views.borrow_and_update().clone());
            }
        });
    }

    fn add(&self, view: &Arc<View>) {
        let Self(observed) = self;
        let mut observed = observed.lock().unwrap();
        let same = observed.entry(view.epoch).or_insert_with(|| Arc::clone(view));
        if same != view {
            // Epoch 0 marks a difference; the test checks it at the end, because this is another
            // task.
            observed.insert(0, Arc::clone(view));
        }
    }
}

/// The results of the proposed joins, by node name.
#[derive(Default)]
struct Proposals {
    committed: BTreeMap<String, u64>,
    refused: BTreeSet<String>,
    unknown: BTreeSet<String>,
}

fn seed() -> u64 {
    std::env::var("STORM_SEED").ok().and_then(|seed| seed.parse().ok()).unwrap_or(1)
}

async fn storm(seed: u64, count: usize) {
    let mut rng = fastrand::Rng::with_seed(seed);
    let settings = RaftSettings { snapshot_entries: 8, kept_entries: 2, ..SETTINGS };
    let mut harness = TestCluster::of(count, count, settings).await;
    let names = node_names(count);
    let observed = ObservedViews::default();
    names.iter().for_each(|name| observed.listen(&harness, name));
    let (mut stopped, mut proposals) = (BTreeSet::new(), Proposals::default());
    for round in 0..30 {
        let victim = names[rng.usize(..count)].clone();
        match rng.u8(..10) {
            0..=1 => harness.isolate(&victim),
            2..=3 => harness.cut(&victim, &names[rng.usize(..count)]),
            4..=5 => harness.heal(),
            6 if stopped.insert(victim.clone()) => harness.stop(&victim).await,
            7..=8 => {
                if let Some(name) = stopped.pop_first() {
                    harness.start(&name).await;
                    observed.listen(&harness, &name);
                }
            }
            _ => {}
        }
        let running: Vec<&String> = names.iter().filter(|name| !stopped.contains(*name)).collect();
        let Some(via) = running.get(rng.usize(..running.len().max(1))) else { continue };
        let name = format!("n{round}");
        let command = join_command(&name, round);
        match harness.voter(via).propose(command, SHORT_TIMEOUT).await {
            Ok(index) => drop(proposals.committed.insert(name, index)),
            Err(ProposeError::NoLeader) => drop(proposals.refused.insert(name)),
            Err(ProposeError::Unknown) => drop(proposals.unknown.insert(name)),
            Err(other @ (ProposeError::Refused { .. } | ProposeError::Denied(_))) => {
                panic!("seed {seed}: {other}")
            }
        }
    }
    harness.heal();
    for name in stopped {
        harness.start(&name).await;
        observed.listen(&harness, &name);
    }
    let leader = harness.until_leader().await;
    harness.join(&leader, "last").await.unwrap();
    harness.until_converged().await;
    check(seed, &harness.view("a"), &proposals, &observed);
}

fn check(seed: u64, view: &View, proposals: &Proposals, observed: &ObservedViews) {
    let Proposals { committed, refused, unknown } = proposals;
    let incarnation = |name: &str| {
        let member = view.members.iter().find(|member| member.name == name.into());
        member.and_then(|member| member.incarnation).map(|incarnation| incarnation.0)
    };
    for (name, index) in committed {
        assert_eq!(incarnation(name), Some(*index), "seed {seed}: {name} was acknowledged");
    }
    for name in refused {
        assert_eq!(incarnation(name), None, "seed {seed}: {name} was not proposed");
    }
    let ObservedViews(observed) = observed;
    assert!(!observed.lock().unwrap().contains_key(&0), "seed {seed}: two views of one epoch");
    println!(
        "seed {seed}: {} committed, {} refused, {} unknown",
        committed.len(),
        refused.len(),
        unknown.len()
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_voters_keep_acknowledged_changes_in_a_storm() {
    storm(seed(), 3).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn five_voters_keep_acknowledged_changes_in_a_storm() {
    storm(seed(), 5).await;
}
