//! Access control: a cluster certificate lets a node join and change its own membership only. A
//! node of the cluster is never locked out, however outdated its view is.

use membership_machine::{AccessDenied, ProposeError};
use protocol::{CommandError, Copies, MembershipCommand};
use session::Incarnation;

use super::harness::{SETTINGS, TIME_LIMIT, TestCluster, until};
use super::{incarnation, names};
use crate::fixtures::join_command;

const fn remove(incarnation: Incarnation) -> MembershipCommand {
    MembershipCommand::Remove { incarnation, accept_loss: true }
}

/// Tests rule voters-decide (V14): a node outside the cluster must not be able to remove all
/// members, because that would end all sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_removal_by_a_non_member_is_denied_and_counted() {
    let harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let voters = harness.until_snapshot(&leader).await.voters;
    let (before, denied) = (harness.view(&leader), harness.network().denied);
    let stolen_identity = harness.proposal_client("x", 7);
    let mut commands: Vec<MembershipCommand> =
        ["a", "b", "c"].into_iter().map(|name| remove(incarnation(&before, name))).collect();
    commands.push(join_command("a", 7));
    commands.push(MembershipCommand::Resize { copies: Copies::Count(std::num::NonZeroU16::MIN) });
    for (command, count) in commands.iter().zip(denied + 1..) {
        let refused = stolen_identity.propose(&voters, command, TIME_LIMIT).await;
        assert_eq!(refused, Err(ProposeError::Denied(AccessDenied::NotAVoter)), "{command:?}");
        assert_eq!(harness.network().denied, count);
    }
    for name in ["a", "b", "c"] {
        assert_eq!(harness.view(name), before, "{name}");
    }
}

/// Tests rule voters-decide (V14).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_non_voter_can_remove_only_itself() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    harness.join(&leader, "d").await.expect("the node joins");
    let voters = harness.until_snapshot(&leader).await.voters;
    let view = harness.view(&leader);
    let member = harness.proposal_client("d", 7);
    let refused = member.propose(&voters, &remove(incarnation(&view, "a")), TIME_LIMIT).await;
    assert_eq!(refused, Err(ProposeError::Denied(AccessDenied::NotAVoter)));
    member
        .propose(&voters, &remove(incarnation(&view, "d")), TIME_LIMIT)
        .await
        .expect("a member may remove itself");
    assert_eq!(names(&harness.view(&leader)), ["a", "b", "c"]);
    // A voter may remove others: it acts for an operator.
    let other = ["a", "b", "c"].into_iter().find(|name| *name != leader).expect("a follower");
    let gone = incarnation(&harness.view(&leader), &leader);
    let removed = harness.voter(other).propose(remove(gone), TIME_LIMIT).await;
    removed.expect("a voter may remove others");
}

/// A node repeats its requests until it learns that it is out. Nobody should be told to revoke its
/// certificate for that.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_late_requests_of_a_former_member_are_no_misuse() {
    let mut harness = TestCluster::of(3, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let index = harness.join(&leader, "d").await.expect("the node joins");
    let voters = harness.until_snapshot(&leader).await.voters;
    let incarnation = incarnation(&harness.view(&leader), "d");
    let member = harness.proposal_client("d", 7);
    let leave = MembershipCommand::Leave { incarnation };
    member.propose(&voters, &leave, TIME_LIMIT).await.expect("a member may leave");
    let before = harness.view(&leader);
    let denied = harness.network().denied;
    for command in [
        MembershipCommand::Synced { incarnation, epoch: index },
        MembershipCommand::Drain { incarnation },
        leave,
        remove(incarnation),
    ] {
        let answer = member.propose(&voters, &command, TIME_LIMIT).await;
        let is_told =
            matches!(answer, Err(ProposeError::Refused { why: CommandError::NotAMember, .. }));
        assert!(is_told, "{command:?}: {answer:?}");
    }
    assert_eq!((harness.view(&leader), harness.network().denied), (before, denied));
}

/// While one of three voters is disconnected, d and e become members and voters. Then two voters
/// stop that know of this change. Three of five voters are left, one of them with the outdated list
/// of three.
async fn with_lagging_voter(nodes_to_stop: impl FnOnce(&str, &str) -> [String; 2]) {
    let mut harness = TestCluster::of(3, 5, SETTINGS).await;
    let leader = harness.until_leader().await;
    let [lagging, third] = &harness.others(&leader);
    for name in ["d", "e"] {
        harness.open(name);
    }
    harness.isolate(lagging);
    for name in ["d", "e"] {
        harness.start(name).await;
        harness.join(&leader, name).await.expect("the node joins");
    }
    harness.settle_voters().await;
    let cluster_snapshot = harness.until_snapshot(lagging).await;
    assert_eq!(
        (cluster_snapshot.voters.len(), names(&cluster_snapshot.view).len()),
        (3, 3),
        "it does not know the new members"
    );
    for name in nodes_to_stop(&leader, third) {
        harness.stop(&name).await;
    }
    harness.heal();
    let next = harness.until_leader().await;
    harness.join(&next, "n1").await.expect("three of five voters are a quorum");
    until("the lagging voter has caught up", || {
        let known = harness.cluster_snapshot(lagging);
        known.is_some_and(|known| known.voters.len() == 5 && known.view.members.len() == 6)
    })
    .await;
}

/// Tests rule voters-decide (V14): the lagging voter knows neither of the other two.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_voter_elects_a_leader_with_unknown_voters() {
    with_lagging_voter(|leader, third| [leader.to_owned(), third.to_owned()]).await;
}

/// Tests rule voters-decide (V14): a voter that it knows tells it about the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_voter_learns_of_new_voters_from_a_known_one() {
    with_lagging_voter(|leader, _| [leader.to_owned(), "e".to_owned()]).await;
}

/// Tests rule voters-decide (V14): it was removed meanwhile, and two of three voters were replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_outdated_view_can_rejoin() {
    let mut harness = TestCluster::of(6, 3, SETTINGS).await;
    let leader = harness.until_leader().await;
    let before = harness.until_snapshot(&leader).await;
    let votes = |name: &str| before.is_voter(&name.into());
    let all = ["a", "b", "c", "d", "e", "f"];
    let away = all.into_iter().find(|name| !votes(name)).expect("three do not vote");
    until("it knows the voters", || {
        harness.cluster_snapshot(away).is_some_and(|it| it.version() >= before.version())
    })
    .await;
    harness.isolate(away);
    harness.drain(away);
    for name in all.into_iter().filter(|name| votes(name) && **name != *leader) {
        harness.drain(name);
    }
    harness.settle_voters().await;
    let gone = incarnation(&harness.view(&leader), away);
    let removed = harness.voter(&leader).propose(remove(gone), TIME_LIMIT).await;
    removed.expect("a voter may remove a silent member");
    harness.heal();
    until("it knows the new voters", || {
        harness.cluster_snapshot(away).is_some_and(|known| known.view.name_of(gone).is_none())
    })
    .await;
    let voters = harness.until_snapshot(away).await.voters;
    let returned =
        harness.proposal_client(away, 7).propose(&voters, &join_command(away, 7), TIME_LIMIT).await;
    assert!(returned.is_ok(), "{returned:?}");
}
