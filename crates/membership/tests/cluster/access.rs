//! Access control: a cluster certificate lets a node join and change its own membership only. A
//! node of the cluster is never locked out, however outdated its view is.

use membership::{AccessDenied, ProposeError};
use protocol::{Copies, MembershipCommand};
use session::Incarnation;

use crate::world::{SETTINGS, TIME_LIMIT, TestCluster, joining, until};
use crate::{incarnation, names};

const fn remove(incarnation: Incarnation) -> MembershipCommand {
    MembershipCommand::Remove { incarnation, accept_loss: true }
}

/// Tests rule voters-decide (V14): a node outside the cluster must not be able to remove all
/// members, because that would end all sessions.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_is_no_member_removes_nobody_and_is_counted() {
    let world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let voters = world.until_snapshot(&leader).await.voters;
    let (before, denied) = (world.view(&leader), world.denied());
    let stolen_identity = world.outsider("x", 7);
    let mut commands: Vec<MembershipCommand> =
        ["a", "b", "c"].into_iter().map(|name| remove(incarnation(&before, name))).collect();
    commands.push(joining("a", 7));
    commands.push(MembershipCommand::Resize { copies: Copies::Count(std::num::NonZeroU16::MIN) });
    for (command, count) in commands.iter().zip(denied + 1..) {
        let refused = stolen_identity.propose(&voters, command, TIME_LIMIT).await;
        assert_eq!(refused, Err(ProposeError::Denied(AccessDenied::NotAVoter)), "{command:?}");
        assert_eq!(world.denied(), count);
    }
    for name in ["a", "b", "c"] {
        assert_eq!(world.view(name), before, "{name}");
    }
}

/// Tests rule voters-decide (V14).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_member_that_does_not_vote_removes_itself_and_nobody_else() {
    let mut world = TestCluster::of(3, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    world.join(&leader, "d").await.expect("a member");
    let voters = world.until_snapshot(&leader).await.voters;
    let view = world.view(&leader);
    let member = world.outsider("d", 7);
    let refused = member.propose(&voters, &remove(incarnation(&view, "a")), TIME_LIMIT).await;
    assert_eq!(refused, Err(ProposeError::Denied(AccessDenied::NotAVoter)));
    member
        .propose(&voters, &remove(incarnation(&view, "d")), TIME_LIMIT)
        .await
        .expect("a member may remove itself");
    assert_eq!(names(&world.view(&leader)), ["a", "b", "c"]);
    // A voter may remove others: it acts for an operator.
    let other = ["a", "b", "c"].into_iter().find(|name| *name != leader).expect("three");
    let gone = incarnation(&world.view(&leader), &leader);
    world.voter(other).propose(remove(gone), TIME_LIMIT).await.expect("it votes");
}

/// While one of three voters is disconnected, d and e become members and voters. Then two voters
/// stop that know of this change. Three of five voters are left, one of them with the outdated list
/// of three.
async fn grown_behind_the_back_of_one(ends: impl FnOnce(&str, &str) -> [String; 2]) {
    let mut world = TestCluster::of(3, 5, SETTINGS).await;
    let leader = world.until_leader().await;
    let others: Vec<&str> = ["a", "b", "c"].into_iter().filter(|name| **name != *leader).collect();
    let (lagging, third) = (others[0], others[1]);
    for name in ["d", "e"] {
        world.open(name);
    }
    world.isolate(lagging);
    world.bootstrap();
    for name in ["d", "e"] {
        world.start(name).await;
        world.join(&leader, name).await.expect("a member");
    }
    world.settle_voters().await;
    let cluster_snapshot = world.until_snapshot(lagging).await;
    assert_eq!(
        (cluster_snapshot.voters.len(), names(&cluster_snapshot.view).len()),
        (3, 3),
        "it does not know the new members"
    );
    for name in ends(&leader, third) {
        world.stop(&name).await;
    }
    world.heal();
    let next = world.until_leader().await;
    world.join(&next, "n1").await.expect("three of five voters are a quorum");
    until("the lagging voter has caught up", || {
        let cluster_snapshot = world.cluster_snapshot(lagging);
        cluster_snapshot.is_some_and(|cluster_snapshot| {
            cluster_snapshot.voters.len() == 5 && names(&cluster_snapshot.view).len() == 6
        })
    })
    .await;
}

/// Tests rule voters-decide (V14): it knows none of the two remaining voters.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_voter_elects_a_leader_with_unknown_voters() {
    grown_behind_the_back_of_one(|leader, third| [leader.to_owned(), third.to_owned()]).await;
}

/// Tests rule voters-decide (V14): a voter that it knows tells it about the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_lagging_voter_learns_of_new_voters_from_a_known_one() {
    grown_behind_the_back_of_one(|leader, _| [leader.to_owned(), "e".to_owned()]).await;
}

/// Tests rule voters-decide (V14): it was removed meanwhile, and two of three voters were replaced.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_an_outdated_view_can_rejoin() {
    let mut world = TestCluster::of(6, 3, SETTINGS).await;
    let leader = world.until_leader().await;
    let before = world.until_snapshot(&leader).await;
    let votes = |name: &str| before.is_voter(&name.into());
    let all = ["a", "b", "c", "d", "e", "f"];
    let away = all.into_iter().find(|name| !votes(name)).expect("three do not vote");
    until("it knows the voters", || {
        world.cluster_snapshot(away).is_some_and(|it| it.seen() >= before.seen())
    })
    .await;
    world.isolate(away);
    world.drain(away);
    for name in all.into_iter().filter(|name| votes(name) && **name != *leader) {
        world.drain(name);
    }
    world.settle_voters().await;
    let gone = incarnation(&world.view(&leader), away);
    world
        .voter(&leader)
        .propose(remove(gone), TIME_LIMIT)
        .await
        .expect("a voter may remove a silent member");
    world.heal();
    until("it knows the new voters", || {
        let cluster_snapshot = world.cluster_snapshot(away);
        cluster_snapshot
            .is_some_and(|cluster_snapshot| cluster_snapshot.view.name_of(gone).is_none())
    })
    .await;
    let voters = world.until_snapshot(away).await.voters;
    let returned = world.outsider(away, 7).propose(&voters, &joining(away, 7), TIME_LIMIT).await;
    assert!(returned.is_ok(), "{returned:?}");
}
