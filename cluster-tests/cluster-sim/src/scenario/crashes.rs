//! What users notice in the seconds after a crash.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar, Response};
use test_support::program::node_name;

use super::under_load::five_nodes;
use crate::choices::{SECOND, one_of, shuffled};
use crate::cluster::{Cluster, End, HEALS_WITHIN, Mode, RETURN_WITHIN};

/// One in ten has both copies on two given nodes of five.
const USERS: usize = 120;

#[derive(Clone)]
struct User {
    number: usize,
    jar: CookieJar,
}

fn new_browsers(numbers: impl IntoIterator<Item = usize>) -> Vec<User> {
    numbers.into_iter().map(|number| User { number, jar: CookieJar::default() }).collect()
}

/// All users send the request at once, each to any node.
fn send(cluster: &Cluster, users: &mut [User], path: &str) -> Result<Vec<Response>> {
    std::thread::scope(|scope| {
        let requests = Vec::from_iter(users.iter_mut().map(|user| {
            let (node, path) = (cluster.any_running(), format!("{path}?user=u{}", user.number));
            scope.spawn(move || {
                let mut client = Client::with_jar(user.jar.clone());
                let response = cluster.get(&mut client, node, &path)?;
                user.jar = client.jar;
                Ok(response)
            })
        }));
        requests.into_iter().map(|request| request.join().expect("no panic")).collect()
    })
}

fn expect(cluster: &Cluster, users: &mut [User], path: &str, wanted: (u16, &str)) -> Result<()> {
    for Response { status, body, .. } in send(cluster, users, path)? {
        ensure!((status, body.as_str()) == wanted, "{path} gets {status} {body}, not {wanted:?}");
    }
    Ok(())
}

fn signed_in(cluster: &Cluster) -> Result<Vec<User>> {
    let mut users = new_browsers(0..USERS);
    expect(cluster, &mut users, "/login", (200, "ok"))?;
    expect(cluster, &mut users, "/incr", (200, "1"))?;
    cluster.await_health(HEALS_WITHIN)?;
    Ok(users)
}

/// None of these writes may fail, because none was being forwarded at the crash.
pub(super) fn writes_after_a_crash(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let mut users = signed_in(cluster)?;
    cluster.end(&[cluster.any_running()], one_of([End::Sigkill, End::PowerLoss]))?;
    sleep(SECOND / 10);
    expect(cluster, &mut users, "/incr", (200, "2"))?;
    cluster.await_health(HEALS_WITHIN)?;
    for node in cluster.running() {
        for user in &users {
            let count = cluster.get(&mut Client::with_jar(user.jar.clone()), node, "/count")?.body;
            ensure!(count == "2", "{} counts {count} of 2 additions", node_name(node));
        }
    }
    Ok(())
}

/// Users who bring only the cookie of "stay signed in" wait for their page. They stay signed in, and
/// keep their new session even if the node has only paused.
pub(super) fn returning_users(cluster: &Cluster) -> Result<()> {
    cluster.form(3)?;
    let mut users = new_browsers(0..USERS / 4);
    expect(cluster, &mut users, "/remember", (200, "ok"))?;
    for end in [End::Sigkill, End::PowerLoss] {
        let node = cluster.any_running();
        cluster.end(&[node], end)?;
        come_back(cluster, &mut users)?;
        cluster.start(node)?;
        cluster.await_health(HEALS_WITHIN)?;
    }
    let machine = cluster.process(cluster.any_running())?.machine;
    std::thread::spawn(move || machine.pause(3 * SECOND));
    come_back(cluster, &mut users)?;
    come_back(cluster, &mut users)
}

/// All users restart their browsers and write to their new sessions.
fn come_back(cluster: &Cluster, users: &mut [User]) -> Result<()> {
    /// By then, a refresh token whose successor the browser has missed counts as stolen.
    const AFTER_GRACE: Duration = Duration::from_secs(31);
    sleep(SECOND / 10);
    for user in users.iter_mut() {
        user.jar.close_browser();
    }
    expect(cluster, users, "/incr", (200, "1"))?;
    sleep(AFTER_GRACE);
    expect(cluster, users, "/count", (200, "1"))
}

/// The cluster must recover without a leader.
pub(super) fn two_voters(cluster: &Cluster) -> Result<()> {
    two_of_five(cluster, 2)
}

pub(super) fn a_voter_and_another(cluster: &Cluster) -> Result<()> {
    two_of_five(cluster, 1)
}

/// Sessions without a copy get 503 and later 401. All others, logins and logouts keep working.
fn two_of_five(cluster: &Cluster, dead_voters: usize) -> Result<()> {
    /// After `return_within`, a lost session gets 401 within this time.
    const REPORTED_WITHIN: Duration = Duration::from_secs(25);
    five_nodes(cluster)?;
    let users = signed_in(cluster)?;
    let names = cluster.status(0)?.voters;
    let (voters, others): (Vec<_>, Vec<_>) =
        shuffled(0..5).into_iter().partition(|node| names.contains(&node_name(*node)));
    let victims = [&voters[..dead_voters], &others[..2 - dead_voters]].concat();
    cluster.end(&victims, End::Sigkill)?;
    let crashed = Instant::now();

    let (mut served, mut waiting) = sort_by_answer(cluster, users)?;
    let may_lose = cluster.mode == Mode::PrimaryBackup;
    ensure!(waiting.is_empty() != may_lose, "{} sessions get 503", waiting.len());
    while crashed.elapsed() < 7 * SECOND {
        sleep(SECOND);
        expect(cluster, &mut served, "/count", (200, "1"))?;
        let (back, _) = sort_by_answer(cluster, waiting.clone())?;
        ensure!(back.is_empty(), "{} sessions with a copy got 503", back.len());
    }

    // The sessions of a user share their owners, which stay until a leader replaces them.
    let with_owner = served.iter().chain(waiting.iter().filter(|_| dead_voters == 1));
    let mut newcomers = new_browsers(with_owner.map(|user| user.number));
    expect(cluster, &mut newcomers, "/login", (200, "ok"))?;
    let (first_half, second_half) = served.split_at_mut(USERS / 2);
    expect(cluster, first_half, "/login", (200, "ok"))?;
    expect(cluster, second_half, "/logout", (200, "ok"))?;
    let mut leaving = waiting.split_off(waiting.len() / 2);
    expect(cluster, &mut leaving, "/logout", (200, "ok"))?;

    sleep((RETURN_WITHIN + REPORTED_WITHIN).saturating_sub(crashed.elapsed()));
    expect(cluster, &mut waiting, "/count", (401, "there is no session"))?;
    cluster.check_health(&cluster.running())?;
    expect(cluster, &mut new_browsers(0..USERS), "/login", (200, "ok"))?;
    victims.into_iter().try_for_each(|node| cluster.start(node))?;
    cluster.await_health(HEALS_WITHIN)
}

/// The users who are served, and those who are told to try again with their cookies.
fn sort_by_answer(cluster: &Cluster, mut users: Vec<User>) -> Result<(Vec<User>, Vec<User>)> {
    let (mut served, mut waiting) = (Vec::new(), Vec::new());
    let responses = send(cluster, &mut users, "/count")?;
    for (user, response) in users.into_iter().zip(responses) {
        let may_retry = response.header("retry-after").is_some() && !response.deletes_cookies();
        match response.status {
            200 => served.push(user),
            503 if may_retry => waiting.push(user),
            _ => anyhow::bail!("before return_within, a session gets {response:?}"),
        }
    }
    Ok((served, waiting))
}
