//! Two of five nodes crash at once, and some sessions lose both copies. All other sessions must
//! work, every user must be able to log out, and lost sessions must be reported after a while.
//! Every user must be able to log in, at the latest when the cluster has recovered by itself.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::untouched_sessions::{in_parallel, log_in_all};
use super::{ScenarioReport, ScenarioRun};
use crate::client::{CookieJar, Response};
use crate::cluster::{Cluster, Nodes as _, Setup, node_name, voters};
use crate::wait::run_for;

const NODES: usize = 5;

/// Sessions before the crash. One in ten has both copies on two given nodes.
const SESSIONS: usize = 200;

/// `cluster.return_within`: until then, sessions without a reachable copy are not reported lost.
const RETURN_WITHIN: Duration = Duration::from_secs(15);

/// After that, they must be reported as lost within this time.
const REPORTED_WITHIN: Duration = Duration::from_secs(25);

/// Pause between two rounds of requests.
const PAUSE: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    Available,
    /// 503 that keeps the cookies and has a `Retry-After`.
    Unavailable,
    /// 401.
    Lost,
    /// Any other response, or none.
    Invalid,
}

impl State {
    fn of(response: Option<&Response>) -> Self {
        match response.map(|response| (response.status, response)) {
            Some((200, _)) => Self::Available,
            Some((401, _)) => Self::Lost,
            Some((503, response))
                if response.header("retry-after").is_some() && !response.deletes_cookies() =>
            {
                Self::Unavailable
            }
            _ => Self::Invalid,
        }
    }
}

/// First kills two voters, so that the cluster must recover, then a voter and another node.
pub(super) fn double_crash(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    for killed_voters in [2, 1] {
        let return_within = format!("{}s", RETURN_WITHIN.as_secs());
        let variables = &[("REPLICA__CLUSTER__RETURN_WITHIN", return_within.as_str())];
        let mut cluster = run.start_with(NODES, Setup { variables, ..Setup::default() })?;
        let what = format!("two nodes crash, {killed_voters} of 3 voters");
        run.status.step(&what);
        report.note(format!("{what}:"));
        crash(&mut cluster, killed_voters, &mut report)?;
    }
    Ok(report)
}

fn crash(cluster: &mut Cluster, killed_voters: usize, report: &mut ScenarioReport) -> Result<()> {
    let (nodes, addresses) = (cluster.running(), cluster.addresses());
    let sessions = log_in_all(cluster, SESSIONS, |number| format!("user=d{number}"))?;
    cluster.wait_until_converged()?;
    report.sessions += SESSIONS as u64;
    let voter_names = voters(&cluster.status(0)?);
    let (voters, others): (Vec<usize>, Vec<usize>) =
        nodes.iter().partition(|node| voter_names.contains(&node_name(**node)));
    let victims = [&voters[..killed_voters], &others[..2 - killed_voters]].concat();
    cluster.kill_together(&victims)?;
    let (since, survivors) = (Instant::now(), cluster.running());

    // Sends a request for each of these users to the next surviving node. `#` is the user's number.
    let send = |users: &[usize], jars: &[CookieJar], path: &str| -> Vec<State> {
        let first = fastrand::usize(..survivors.len());
        in_parallel(users.len(), |index, client| {
            client.jar = jars[users[index]].clone();
            let node = survivors[(index + first) % survivors.len()];
            let path = path.replace('#', &users[index].to_string());
            State::of(client.get(addresses.of(node), &path).ok().as_ref())
        })
    };
    let all: Vec<usize> = (0..SESSIONS).collect();
    let mut rounds = Vec::new();
    while since.elapsed() < RETURN_WITHIN / 2 {
        rounds.push(send(&all, &sessions, "/count"));
        run_for(PAUSE);
    }
    let unreachable = check_availability(&rounds, report);
    let reachable: Vec<usize> =
        all.iter().copied().filter(|it| !unreachable.contains(it)).collect();
    // A third of the users log in again, a third log out, and a third wait.
    let third = |users: &[usize], part| -> Vec<usize> {
        users.iter().copied().filter(|user| user % 3 == part).collect()
    };
    // The sessions of a user share their owners, which stay until a leader replaces them.
    let with_owner = if killed_voters == 1 { all.clone() } else { reachable.clone() };
    let new_browsers = vec![CookieJar::default(); SESSIONS];
    for (what, users, jars, path) in [
        // `/login` keeps the attributes, so it needs the old session.
        ("refused logins with a session", third(&reachable, 0), &sessions, "/login?user=d#"),
        ("refused logouts", third(&all, 1), &sessions, "/logout"),
        ("refused logins in a new browser", with_owner, &new_browsers, "/login?user=d#"),
    ] {
        let states = send(&users, jars, path);
        expect_none(report, what, states.iter().filter(|state| **state != State::Available));
    }
    let waiting = third(&unreachable, 2);
    let mut states = send(&waiting, &sessions, "/count");
    while states.iter().any(|state| *state != State::Lost)
        && since.elapsed() < RETURN_WITHIN + REPORTED_WITHIN
    {
        run_for(PAUSE);
        states = send(&waiting, &sessions, "/count");
    }
    let seconds = since.elapsed().as_secs();
    report.note(format!("{} sessions were reported lost within {seconds} s", waiting.len()));
    let unreported = states.iter().filter(|state| **state != State::Lost);
    expect_none(report, "lost sessions that are still only unavailable", unreported);
    cluster.wait_for_full_copies()?;
    let states = send(&all, &new_browsers, "/login?user=d#");
    let refused = states.iter().filter(|state| **state != State::Available);
    expect_none(report, "refused logins after the removal", refused);
    cluster.start_nodes(victims)?;
    cluster.wait_for_full_copies()
}

/// Checks the responses before [`RETURN_WITHIN`]. Returns the sessions without a reachable copy.
fn check_availability(rounds: &[Vec<State>], report: &mut ScenarioReport) -> Vec<usize> {
    let last = rounds.last().map_or(&[][..], Vec::as_slice);
    let all = rounds.iter().flatten();
    let early = all.filter(|state| matches!(state, State::Lost | State::Invalid));
    expect_none(report, "sessions reported lost too early, or invalid responses", early);
    let available = |number: &usize| last[*number] == State::Available;
    let refused = rounds.iter().flat_map(|round| {
        (0..last.len()).filter(available).filter(move |number| round[*number] == State::Unavailable)
    });
    expect_none(report, "503 for sessions that still have a copy", refused);
    let unreachable: Vec<usize> = (0..last.len()).filter(|number| !available(number)).collect();
    report.note(format!("{} of {} sessions cannot be reached", unreachable.len(), last.len()));
    unreachable
}

/// Reports the number of items, which must be 0.
fn expect_none<T>(report: &mut ScenarioReport, what: &str, items: impl Iterator<Item = T>) {
    let count = items.count() as u64;
    report.note(format!("{what}: {count}"));
    report.failed += count;
}
