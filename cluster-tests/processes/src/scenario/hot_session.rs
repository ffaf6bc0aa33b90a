//! One session gets more requests than all others together, and one user has more sessions than
//! anyone else. Other users must not be slowed down.

use std::time::Instant;

use anyhow::{Result, ensure};

use super::measurements::Ratio;
use super::untouched_sessions::{UntouchedSessions, log_in_all};
use super::{LoadTest, ScenarioReport, ScenarioRun, Settings};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _};
use crate::wait::{IsOver, in_background};

const NODES: usize = 5;

/// Latency of other users beside a hot session, compared with the same load on many sessions.
const P99_RATIO_MAX: f64 = 4.0;

/// The user with many sessions.
const USER: &str = "hot";

/// Names of the measurements.
const NO_EXTRA_LOAD: &str = "without extra load";
const MANY_SESSIONS: &str = "beside increments of many sessions";
const ONE_SESSION: &str = "beside as many increments of one session";

pub(super) fn hot_session_and_user(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut cluster = run.start(NODES)?;
    let mut report = run.under_load(&mut cluster, None, |test| hot_session(test, run.settings))?;
    let mut sessions = None;
    report.merge(run.under_load(&mut cluster, None, |test| {
        sessions = Some(hot_user(test, run)?);
        Ok(())
    })?);
    if let Some(sessions) = sessions {
        sessions.check_with_lost(&cluster, &(0..sessions.count()).collect(), &mut report);
    }
    Ok(report)
}

fn hot_session(test: &mut LoadTest<'_>, settings: &Settings) -> Result<()> {
    test.step(&format!("usual load for {:?}", settings.fault));
    test.measure_for(NO_EXTRA_LOAD, settings.fault)?;
    let sessions = log_in_all(test.cluster, settings.clients, |number| format!("user=s{number}"))?;
    increment(test, MANY_SESSIONS, &sessions, settings)?;
    increment(test, ONE_SESSION, &sessions[..1], settings)?;
    test.measurements().limit(ONE_SESSION, MANY_SESSIONS, Ratio::P99(P99_RATIO_MAX));
    Ok(())
}

/// Several clients increment the counters of these sessions on all nodes. At the end every counter
/// must be exact on every node.
fn increment(
    test: &mut LoadTest<'_>,
    name: &str,
    sessions: &[CookieJar],
    settings: &Settings,
) -> Result<()> {
    test.step(&format!("extra load on {} sessions for {:?}", sessions.len(), settings.fault));
    let before = sessions.iter().map(|jar| count(test.cluster, jar, 0));
    let mut expected = before.collect::<Result<Vec<u64>>>()?;
    let (balancer, started) = (test.balancer, Instant::now());
    let send = |number: usize, is_over: IsOver<'_>| {
        let mut client = Client::with_jar(sessions[number % sessions.len()].clone());
        let (mut next, mut sent) = (number, 0);
        while !is_over() {
            let node = balancer.choose(next, next);
            client.get_ok(balancer.addresses().of(node), "/incr")?;
            (next, sent) = (node + 1, sent + 1);
        }
        Ok(sent)
    };
    let (sent, measured) =
        in_background(settings.clients, send, || test.measure_for(name, settings.fault));
    let sent = measured.and_then(|()| sent.into_iter().collect::<Result<Vec<u64>>>())?;
    for (number, sent) in sent.iter().enumerate() {
        expected[number % sessions.len()] += sent;
    }
    let (increments, seconds) = (sent.iter().sum::<u64>(), started.elapsed().as_secs_f64());
    test.note(format!("{name}: {:.0} increments per second", increments as f64 / seconds));
    test.wait_until("every counter is exact on every node", |cluster| {
        sessions.iter().zip(&expected).all(|(jar, expected)| {
            (0..NODES).all(|node| count(cluster, jar, node).is_ok_and(|count| count == *expected))
        })
    })
}

fn count(cluster: &Cluster, session: &CookieJar, node: usize) -> Result<u64> {
    let mut client = Client::with_jar(session.clone());
    Ok(client.get_ok(cluster.http(node), "/count")?.body.parse()?)
}

/// One user logs in very often. Then all these sessions are ended together. Every node is asked to
/// end them, and each session must count once.
fn hot_user(test: &mut LoadTest<'_>, run: &ScenarioRun<'_>) -> Result<UntouchedSessions> {
    let count = run.settings.sessions;
    test.step(&format!("one user logs in {count} times"));
    let sessions = test.measure("while one user logs in very often", |test| {
        UntouchedSessions::create_for(test.cluster, count, run.status, |_| USER.to_owned())
    })?;
    // A node also ends the sessions that it has not heard of yet, but cannot count them (P12).
    sessions.read_on_all_nodes(test.cluster)?;
    test.step("ending all these sessions");
    let ended = test.measure("while all these sessions are ended", |test| {
        let path = format!("/logout-user?user={USER}");
        let end = |node| {
            let response = Client::new().get_ok(test.cluster.http(node), &path)?;
            Ok(response.body.parse::<usize>()?)
        };
        (0..NODES).map(end).sum::<Result<usize>>()
    })?;
    ensure!(ended == count, "{ended} of {count} sessions were ended");
    Ok(sessions)
}
