//! Every call that changes the id: beside each other call, with a condition, and with a limit of
//! devices (promises P4, P5, P12).

mod first_owner;

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::http::{Response, StatusCode};
use futures_util::future::join_all;
use replica::testing::Browser;
use replica::{
    Attributes, CommitError, EditError, Error, LoginSession, Register, Replica, Session, SignIn,
};
use tokio::sync::Barrier;

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, ID, MONTH, THEME, app, page, reopen, set_cookies, signed_in, until_user_has,
    visited,
};

const CHALLENGE: Register<Option<u32>> = Register::new("challenge");
const HOUR: Duration = Duration::from_secs(3_600);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Call {
    SignIn,
    SignInAndStay,
    SignInEmpty,
    SignOutAndIn,
    Renew,
    IdleTimeout,
    AbsoluteTimeout,
    SignOutOthers,
    ChangeStamp,
    SignOut,
    /// Keeps the id.
    Nothing,
}

const NEW_IDS: [Call; 9] = [
    Call::SignIn,
    Call::SignInAndStay,
    Call::SignInEmpty,
    Call::SignOutAndIn,
    Call::Renew,
    Call::IdleTimeout,
    Call::AbsoluteTimeout,
    Call::SignOutOthers,
    Call::ChangeStamp,
];

impl Call {
    fn make(self, session: &Session, user: &str) {
        match self {
            Self::SignIn => session.sign_in(user).unwrap(),
            Self::SignInAndStay => {
                session.sign_in_with(user, SignIn::new().remember(MONTH)).unwrap();
            }
            Self::SignInEmpty => session.sign_in_with(user, Attributes::Clear).unwrap(),
            Self::SignOutAndIn => {
                session.sign_out();
                session.sign_in(user).unwrap();
            }
            Self::Renew => session.renew(),
            Self::IdleTimeout => session.set_idle_timeout(HOUR),
            Self::AbsoluteTimeout => session.set_absolute_timeout(HOUR),
            Self::SignOutOthers => session.sign_out_others(),
            Self::ChangeStamp => session.change_stamp("new"),
            Self::SignOut => session.sign_out(),
            Self::Nothing => {}
        }
    }

    fn signs_in(self) -> bool {
        NEW_IDS[..4].contains(&self)
    }

    fn ends_others(self) -> bool {
        matches!(self, Self::SignOutOthers | Self::ChangeStamp)
    }
}

/// Sends one request to each of the `nodes`. All open the session before any of them changes it.
async fn at_once(
    browser: &Browser,
    nodes: [&Replica; 3],
    handler: impl Fn(usize, &Session) + Clone + Send + Sync + 'static,
) -> Vec<Response<String>> {
    let all_opened = Arc::new(Barrier::new(nodes.len()));
    let requests = nodes.into_iter().enumerate().map(|(number, node)| {
        let (all_opened, handler) = (all_opened.clone(), handler.clone());
        let app = page(node, async move |session: Session| {
            all_opened.wait().await;
            handler(number, &session);
        });
        browser.spawn(&app, "/")
    });
    join_all(requests).await.into_iter().map(Result::unwrap).collect()
}

/// A browser with a session, after this call.
async fn browser_after(node: &Replica, call: Call, user: &str) -> Browser {
    let user = user.to_owned();
    let start = page(node, async move |session: Session| {
        call.make(&session, &user);
        session.set(CHALLENGE, Some(7))
    });
    visited(&start, "/").await
}

/// The browsers that are signed in if they store just one of the answers.
async fn signed_in_by(answers: &[Response<String>], app: &Router, user: &str) -> Vec<Browser> {
    let mut browsers = Vec::new();
    for answer in answers {
        let mut browser = Browser::default();
        browser.store_cookies(answer);
        if browser.ok(app, "/whoami").await == user {
            browsers.push(browser);
        }
    }
    browsers
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_used_challenge_changes_no_id_and_displaces_no_device() {
    let cluster = Cluster::start_with("session.max_per_user = 2").await;
    for (start, others) in [(Call::Nothing, 2), (Call::SignIn, 1)] {
        for call in NEW_IDS {
            let user = format!("{start:?}-{call:?}");
            for _ in 0..others {
                signed_in(cluster.node(3), &user).await;
            }
            let first = cluster.node(1).new_session();
            start.make(&first, &user);
            first.set(CHALLENGE, Some(7)).unwrap();
            first.save().await.unwrap();
            let second = reopen(cluster.node(2), &first).await;
            first.update_if(CHALLENGE, |_| None).unwrap();
            first.save().await.unwrap();
            cluster.settled().await;
            let devices = cluster.node(1).sessions_of(&user).await.unwrap();

            second.update_if(CHALLENGE, |_| None).unwrap();
            call.make(&second, &user);
            let saved = second.save().await;
            assert!(
                matches!(saved, Err(Error::Commit(CommitError::Refused(EditError::Changed(_))))),
                "{user}: {saved:?}"
            );
            cluster.settled().await;
            assert_eq!(cluster.node(1).sessions_of(&user).await.unwrap(), devices, "{user}");
            assert!(reopen(cluster.node(3), &first).await.exists(), "{user}");
        }
    }
}

// Tests rule login-rotates-id (D2).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn of_parallel_requests_with_one_challenge_exactly_one_wins() {
    let cluster = Cluster::start().await;
    for start in [Call::Nothing, Call::SignIn] {
        for call in NEW_IDS {
            for rival in [call, Call::SignIn, Call::Nothing] {
                let user = format!("{start:?}-{call:?}-{rival:?}");
                let browser = browser_after(cluster.node(1), start, &user).await;
                let name = user.clone();
                let nodes = [1, 2, 3].map(|number| cluster.node(number));
                let answers = at_once(&browser, nodes, move |number, session| {
                    session.update_if(CHALLENGE, |_| None).unwrap();
                    [call, rival, call][number].make(session, &name);
                })
                .await;
                let (won, lost): (Vec<_>, Vec<_>) =
                    answers.iter().partition(|answer| answer.status() == 200);
                // What a loser ends, it ends in spite of its failure. A guest ends nothing, and keeps
                // its id.
                let ends_others = call.ends_others();
                if won.is_empty() && ends_others && start == Call::SignIn {
                    // A loser has signed the winner out before its response.
                    assert!(lost.iter().any(|it| it.status() == 410), "{user}: {answers:?}");
                    until_user_has(cluster.node(1), &user, 0).await;
                } else {
                    assert_eq!(won.len(), 1, "{user}: {answers:?}");
                }
                for answer in lost {
                    // A request that keeps the id finds its session ended.
                    let may_be_gone = rival == Call::Nothing || ends_others;
                    let status = answer.status();
                    assert!(status == 409 || (may_be_gone && status == 410), "{user}: {answer:?}");
                    let mut loser = Browser::default();
                    loser.store_cookies(answer);
                    if rival == Call::Nothing && answers[1].status() == 200 {
                        // The id has stayed, and a renewal may have seen the winner's version.
                        assert!(loser.cookies.keys().all(|it| it.ends_with("-token")), "{user}");
                        continue;
                    }
                    assert!(loser.cookies.is_empty(), "{user}");
                    assert_eq!(set_cookies(answer), 0, "{user}");
                }
            }
        }
    }
}

#[tokio::test]
async fn a_sign_out_before_a_used_challenge_ends_all_but_a_parallel_login() {
    let node = Replica::local().await.unwrap();
    let app = app(&node);
    for winner in [Call::SignOutAndIn, Call::Renew, Call::Nothing] {
        let user = format!("{winner:?}");
        let mut browser = browser_after(&node, Call::SignInAndStay, &user).await;
        let old = browser.clone();
        let has_opened = Arc::new(Barrier::new(2));
        let has_won = Arc::new(Barrier::new(2));
        let (name, opened, won) = (user.clone(), has_opened.clone(), has_won.clone());
        let loses = page(&node, async move |session: Session| {
            opened.wait().await;
            won.wait().await;
            session.update_if(CHALLENGE, |_| None)?;
            Call::SignOutAndIn.make(&session, &name);
            session.save().await.map(drop)
        });
        let name = user.clone();
        let wins = page(&node, async move |session: Session| {
            session.update_if(CHALLENGE, |_| None).map(|_| winner.make(&session, &name))
        });
        let lost = browser.spawn(&loses, "/");
        has_opened.wait().await;
        browser.ok(&wins, "/").await;
        has_won.wait().await;
        let lost = lost.await.unwrap();
        assert_eq!(lost.status(), 409, "{user}");
        browser.store_cookies(&lost);
        assert_eq!(browser.ok(&app, "/whoami").await == user, winner.signs_in(), "{user}");
        assert_eq!(old.clone().ok(&app, "/whoami").await, "nobody", "{user}");
        until_user_has(&node, &user, usize::from(winner.signs_in())).await;
    }
}

#[tokio::test]
async fn a_condition_that_holds_lets_the_id_change_and_leaves_the_old_id_nothing() {
    let node =
        Replica::local_with("session = { max_per_user = 1, at_max = 'refuse' }").await.unwrap();
    for call in NEW_IDS {
        let user = format!("{call:?}");
        let session = signed_in(&node, &user).await;
        session.set(CHALLENGE, Some(7)).unwrap();
        session.save().await.unwrap();
        let old_id = session.id();
        session.update_if(CHALLENGE, |_| None).unwrap();
        call.make(&session, &user);
        session.update_if(THEME, |_| "dark".to_owned()).unwrap();
        session.save().await.unwrap();
        assert_ne!(session.id(), old_id, "{user}");
        assert_eq!(session.get(CHALLENGE).unwrap().flatten(), None, "{user}");
        assert_eq!(session.get(THEME).unwrap().as_deref(), Some("dark"), "{user}");
        // The condition belongs to the commit that has checked it.
        session.renew();
        session.save().await.unwrap();
    }
    let guest = node.new_session();
    guest.set(CHALLENGE, Some(7)).unwrap();
    guest.save().await.unwrap();
    guest.update_if(THEME, |_| "granted".to_owned()).unwrap();
    guest.sign_in("Renew").unwrap();
    assert!(matches!(guest.save().await, Err(Error::Commit(CommitError::TooManySessions))));
    assert_eq!(reopen(&node, &guest).await.get(THEME).unwrap(), None);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_condition_on_an_unavailable_session_signs_nobody_in() {
    let (cluster, ada) = Cluster::with_unavailable_session().await;
    let login = page(cluster.node(1), async |LoginSession(session): LoginSession| {
        session.update_if(CHALLENGE, |_| None)?;
        session.sign_in("bob")
    });
    ada.clone().expect(&login, "/", StatusCode::SERVICE_UNAVAILABLE).await;
}

// Tests rules login-rotates-id (D2) and session-limit (D9).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_stays_one_device_whichever_calls_it_makes_at_once() {
    for (settings, numbers) in [
        ("", [1, 2, 3]),
        ("session.max_per_user = 2", [1, 2, 3]),
        ("session.max_per_user = 2", [2, 2, 2]),
        ("session = { max_per_user = 2, at_max = 'refuse' }", [1, 2, 3]),
    ] {
        println!("{settings}");
        try_all_pairs(&Cluster::start_with(settings).await, numbers).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_browser_stays_one_device_in_primary_backup() {
    let settings = "replication = { mode = 'primary-backup', backups = 1 }";
    try_all_pairs(&Cluster::agreed(3, settings).await, [1, 2, 3]).await;
}

async fn try_all_pairs(cluster: &Cluster, numbers: [usize; 3]) {
    for start in [Call::Nothing, Call::SignIn, Call::SignInAndStay] {
        for (index, call) in NEW_IDS.into_iter().enumerate() {
            for rival in NEW_IDS[index..].iter().chain(&[Call::SignOut]) {
                if start != Call::Nothing || call.signs_in() {
                    println!("{numbers:?}: {start:?}, then {call:?} and {rival:?}");
                    stays_one_device(cluster, numbers, start, [call, *rival, call]).await;
                }
            }
        }
    }
}

async fn stays_one_device(cluster: &Cluster, numbers: [usize; 3], start: Call, calls: [Call; 3]) {
    let (node, app) = (cluster.node(1), cluster.app(1));
    let user = format!("{start:?}-{calls:?}");
    let mut other_device = browser_after(node, Call::SignIn, &user).await;
    let browser = browser_after(node, start, &user).await;
    let name = user.clone();
    let handler = move |number: usize, session: &Session| calls[number].make(session, &name);
    let answers = at_once(&browser, numbers.map(|number| cluster.node(number)), handler).await;
    for answer in &answers {
        assert!([200, 410].contains(&answer.status().as_u16()), "{answer:?}");
    }
    let ends_others = calls.iter().any(|call| call.ends_others());
    let signed_in = signed_in_by(&answers, app, &user).await;
    // A renewal that comes first fails the sign-in, and the sign-out before that holds. It may
    // end the renewal before that is answered.
    let is_only_sign_out = calls[0] == Call::SignOutAndIn
        && !calls[1].signs_in()
        && [0, 2].iter().any(|number| answers[*number].status() == 410);
    let may_be_signed_out = ends_others || calls.contains(&Call::SignOut) || is_only_sign_out;
    // Each new id is signed in, except that of a guest's renewal.
    let has_user = |call: &Call| start != Call::Nothing || call.signs_in();
    let new_ids = calls.iter().zip(&answers).filter(|it| has_user(it.0) && sets_id(it.1)).count();
    assert!(may_be_signed_out || signed_in.len() == new_ids.max(1), "{answers:?}");
    for last in answers.iter().filter(|_| !may_be_signed_out) {
        let mut browser = browser.clone();
        answers.iter().chain([last]).for_each(|answer| browser.store_cookies(answer));
        assert_eq!(browser.ok(app, "/whoami").await, user, "after {last:?}");
    }
    assert!(signed_in.len() <= 1 || calls.iter().any(|call| call.signs_in()), "{answers:?}");
    if let Some(browser) = signed_in.first() {
        assert!(calls[1] != Call::SignOut || calls[0].signs_in(), "a renewal undoes a logout");
        browser.clone().ok(app, "/logout").await;
    }
    assert!(signed_in_by(&answers, app, &user).await.is_empty(), "an id outlives the logout");
    let has_other_device = other_device.ok(app, "/whoami").await == user;
    assert!(has_other_device || ends_others, "the other device is signed out");
    until_user_has(node, &user, usize::from(has_other_device)).await;
}

fn sets_id(answer: &Response<String>) -> bool {
    let mut browser = Browser::default();
    browser.store_cookies(answer);
    browser.cookies.contains_key(ID)
}

#[tokio::test]
async fn a_renewal_of_an_ended_session_displaces_no_device() {
    let node = Replica::local_with("session.max_per_user = 1").await.unwrap();
    let displaced = signed_in(&node, "ada").await;
    let other_device = signed_in(&node, "ada").await;
    displaced.renew();
    assert!(matches!(displaced.save().await, Err(Error::Commit(CommitError::Gone(_)))));
    assert!(reopen(&node, &other_device).await.is_signed_in());
}

#[tokio::test]
async fn an_update_after_a_sign_out_goes_to_a_new_session() {
    let node = Replica::local().await.unwrap();
    let logout = page(&node, async |session: Session| {
        session.sign_out();
        session.update(THEME, |earlier| earlier.unwrap_or_default() + "bye").await.map(drop)
    });
    let mut browser = visited(&app(&node), "/login?user=ada&theme=dark").await;
    browser.ok(&logout, "/").await;
    assert_eq!(browser.ok(&app(&node), "/whoami").await, "anonymous");
    assert_eq!(browser.ok(&app(&node), "/get?k=theme").await, "bye");
}

#[tokio::test]
async fn the_list_of_devices_keeps_the_time_of_a_login() {
    let node = Replica::local().await.unwrap();
    for start in [Call::SignIn, Call::SignInAndStay] {
        for call in NEW_IDS {
            let user = format!("{start:?}-{call:?}");
            let mut browser = browser_after(&node, start, &user).await;
            let time = async || node.sessions_of(&user).await.unwrap()[0].created;
            let first = time().await;
            let name = user.clone();
            let change = page(&node, async move |session: Session| call.make(&session, &name));
            for _ in 0..2 {
                node.advance_clock(Duration::from_secs(60));
                browser.ok(&change, "/").await;
                assert_eq!(time().await > first, call.signs_in(), "{user}");
            }
            if start == Call::SignInAndStay && !call.signs_in() {
                node.advance_clock(3 * HOUR);
                assert_eq!(time().await, first, "{user}, with only its refresh token");
                assert_eq!(browser.ok(&app(&node), "/whoami").await, user);
                assert_eq!(time().await, first, "{user}, after its return");
            }
        }
    }
}

#[tokio::test]
async fn only_a_sign_in_resets_the_age_of_a_login() {
    let node = Replica::local().await.unwrap();
    let handle = node.clone();
    let age = page(&node, async move |session: Session| {
        let age = session.signed_in_at().map(|time| handle.now().duration_since(time).unwrap());
        format!("{:?}", age.map(|age| age.as_secs() / 600))
    });
    for start in [Call::Nothing, Call::SignIn, Call::SignInAndStay] {
        for call in NEW_IDS.into_iter().chain([Call::SignOut]) {
            let mut browser = browser_after(&node, start, "ada").await;
            let change = page(&node, async move |session: Session| call.make(&session, "ada"));
            for _ in 0..2 {
                node.advance_clock(HOUR / 6);
                browser.ok(&change, "/").await;
            }
            let keeps_user = start != Call::Nothing && call != Call::SignOut;
            let expected = if call.signs_in() { Some(0) } else { keeps_user.then_some(2) };
            assert_eq!(browser.ok(&age, "/").await, format!("{expected:?}"), "{start:?} {call:?}");
            if start == Call::SignInAndStay && expected == Some(2) {
                node.advance_clock(3 * HOUR);
                assert_eq!(browser.ok(&age, "/").await, "Some(20)", "{call:?}");
            }
        }
    }
}
