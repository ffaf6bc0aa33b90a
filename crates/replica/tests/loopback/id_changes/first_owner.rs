//! New ids while the owners of a session decide at once, or the first of them crashes.

use futures_util::future::join_all;
use replica::testing::Browser;
use replica::{Ack, CommitError, EditError, Error, Replica, Session, SessionId};

use super::{CHALLENGE, Call, browser_after, sets_id};
use crate::cluster::{Cluster, Members};
use crate::support::{
    BrowserExt as _, ID, THEME, in_time, page, reopen, signed_in, until_user_has, visited,
};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn renewals_outlast_the_crash_of_their_first_owner() {
    let mut cluster = Cluster::start().await;
    let mut browsers = Vec::new();
    // A third of them has the crashed node as its first owner.
    for user in 0..24 {
        browsers.push(visited(cluster.app(1), &format!("/login?user={user}")).await);
    }
    cluster.settled().await;
    cluster.crash(3);
    let renew = async |(user, mut browser): (usize, Browser)| {
        browser.ok(cluster.app(1), "/renew").await;
        assert_eq!(browser.ok(cluster.app(2), "/whoami").await, user.to_string());
    };
    join_all(browsers.into_iter().enumerate().map(renew)).await;
}

/// Returns as soon as this node has learned of the end. On one thread, its acknowledgement has not
/// yet arrived anywhere.
async fn until_ended_on(node: &Replica, id: &SessionId) {
    let ended = async {
        while node.holds(id) {
            tokio::task::yield_now().await;
        }
    };
    in_time("the session ends", ended).await;
}

/// The number of the only node that does not forward a conditional edit.
async fn first_owner(cluster: &Cluster, session: &Session) -> usize {
    for number in 1..=3 {
        let forwarded = cluster.counted("forwarded");
        let copy = reopen(cluster.node(number), session).await;
        copy.update_if(THEME, |_| number.to_string()).unwrap();
        copy.save().await.unwrap();
        cluster.settled().await;
        if cluster.counted("forwarded") == forwarded {
            return number;
        }
    }
    panic!("all nodes forward");
}

// Tests rule login-rotates-id (D2).
#[tokio::test]
async fn a_new_id_outlasts_a_first_owner_that_ends_the_old_one_and_crashes() {
    let survives = async |call: Call, has_condition: bool| {
        let mut cluster = Cluster::in_step(Members::Fixed, 3, "").await;
        let old = signed_in(cluster.node(1), "ada").await;
        cluster.settled().await;
        let first = first_owner(&cluster, &old).await;
        let other = first % 3 + 1;
        let change = page(cluster.node(other), async move |session: Session| {
            if has_condition {
                session.update_if(CHALLENGE, |_| None).unwrap();
            }
            call.make(&session, "ada");
        });
        let mut browser = Browser::with_session(&old);
        let answer = browser.spawn(&change, "/");
        until_ended_on(cluster.node(other), &old.id().unwrap()).await;
        cluster.crash(first);
        let answer = answer.await.unwrap();
        assert_eq!(answer.status(), 200, "{call:?}, {has_condition}: {}", answer.body());
        browser.store_cookies(&answer);
        for app in cluster.apps() {
            assert_eq!(browser.ok(app, "/whoami").await, "ada");
            assert_eq!(Browser::with_session(&old).ok(app, "/whoami").await, "nobody");
        }
    };
    for (call, has_condition) in [(Call::Renew, false), (Call::Renew, true), (Call::SignIn, true)] {
        survives(call, has_condition).await;
    }
}

/// The loser fails while the winner still waits for acknowledgements.
#[tokio::test]
async fn the_sign_out_of_a_loser_does_not_fail_the_winner() {
    let cluster = Cluster::in_step(Members::Fixed, 3, "").await;
    let old = signed_in(cluster.node(1), "ada").await;
    cluster.settled().await;
    let node = cluster.node(first_owner(&cluster, &old).await);
    let (winner, loser) = (reopen(node, &old).await, reopen(node, &old).await);
    for session in [&winner, &loser] {
        session.update_if(CHALLENGE, |_| None).unwrap();
        Call::SignOutAndIn.make(session, "ada");
    }
    let loses = async {
        until_ended_on(node, &old.id().unwrap()).await;
        loser.save().await.unwrap_err();
        // As the layer does after a failure.
        loser.save().await
    };
    let (won, _) = tokio::join!(winner.save(), loses);
    won.unwrap();
    assert!(reopen(node, &winner).await.is_signed_in());
}

// Tests rule login-rotates-id (D2).
#[tokio::test]
async fn a_login_on_a_node_without_a_copy_stays_valid_beside_a_later_one() {
    let settings = "replication = { mode = 'primary-backup', backups = 1 }";
    let cluster = Cluster::in_step(Members::Agreed, 3, settings).await;
    for call in [Call::SignIn, Call::SignInAndStay] {
        let user = format!("{call:?}");
        let mut browser = browser_after(cluster.node(1), Call::SignIn, &user).await;
        let old: SessionId = browser.cookies[ID].parse().unwrap();
        let (owners, others): (Vec<_>, Vec<_>) = cluster.nodes().partition(|it| it.holds(&old));
        let (name, owner) = (user.clone(), owners[0].clone());
        let later = page(owners[0], async move |session: Session| {
            until_ended_on(&owner, &session.id().unwrap()).await;
            call.make(&session, &name);
        });
        let later = browser.spawn(&later, "/");
        let name = user.clone();
        let earlier = page(others[0], async move |session: Session| call.make(&session, &name));
        browser.ok(&earlier, "/").await;
        let later = later.await.unwrap();
        assert_eq!(browser.ok(cluster.app(1), "/whoami").await, user);
        assert!(sets_id(&later), "{later:?}");
        browser.store_cookies(&later);
        assert_eq!(browser.ok(cluster.app(1), "/whoami").await, user);
        until_user_has(owners[0], &user, 1).await;
    }
}

/// The first owner ends the session for the renewal, and the other owner for the login.
// Tests rule login-rotates-id (D2).
#[tokio::test]
async fn a_renewal_that_crosses_a_login_hands_out_no_id() {
    let settings = "replication = { mode = 'primary-backup', backups = 1, ack = 'local' }";
    let cluster = Cluster::in_step(Members::Agreed, 3, settings).await;
    let old = signed_in(cluster.node(1), "ada").await;
    cluster.settled().await;
    let id = old.id().unwrap();
    let first = cluster.node(first_owner(&cluster, &old).await);
    let others = cluster.nodes().filter(|node| node.name() != first.name());
    let (second, without_copy): (Vec<_>, Vec<_>) = others.partition(|node| node.holds(&id));
    let (renewal, login) = (reopen(without_copy[0], &old).await, reopen(second[0], &old).await);
    renewal.renew();
    login.sign_in("ada").unwrap();
    let crosses = async {
        until_ended_on(first, &id).await;
        login.save().await
    };
    let (renewed, signed_in) = tokio::join!(renewal.save(), crosses);
    signed_in.unwrap();
    assert!(matches!(renewed, Err(Error::Commit(CommitError::Gone(_)))), "{renewed:?}");
    assert!(reopen(first, &login).await.is_signed_in());
    until_user_has(first, "ada", 1).await;
}

/// The login ends the device while the new session of the renewal waits for its acknowledgement.
#[tokio::test]
async fn a_renewal_that_loses_its_challenge_to_a_login_learns_of_the_change() {
    let cluster = Cluster::in_step(Members::Fixed, 3, "").await;
    let old = signed_in(cluster.node(1), "ada").await;
    cluster.settled().await;
    let node = cluster.node(first_owner(&cluster, &old).await);
    let (renewal, login) = (reopen(node, &old).await, reopen(node, &old).await);
    for (session, call) in [(&renewal, Call::Renew), (&login, Call::SignIn)] {
        session.update_if(CHALLENGE, |_| None).unwrap();
        call.make(session, "ada");
    }
    renewal.set_ack_level(Ack::All);
    login.set_ack_level(Ack::Local);
    let (renewed, signed_in) = tokio::join!(biased; renewal.save(), login.save());
    signed_in.unwrap();
    let error = renewed.unwrap_err();
    assert!(matches!(error, Error::Commit(CommitError::Refused(EditError::Changed(_)))), "{error}");
}
