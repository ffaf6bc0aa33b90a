//! Applications leave a Redis for the port, and return: with users under load, or with many keys.

use std::io::Write as _;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use parking_lot::{Mutex, RwLock};

use super::load_test::start_founders;
use super::{ScenarioReport, ScenarioRun};
use crate::applications::{Application, Instances};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Credentials, Setup};
use crate::ports::free_tcp_ports;
use crate::process;
use crate::redis::Redis;
use crate::resp::{Reply, RespClient, encode};
use crate::visitor::{Site, Visitor};
use crate::wait::{IsOver, in_background, run_for, wait_until};

const NODES: usize = 3;

/// The applications, unless `--application` names others.
const APPLICATIONS: [Application; 3] =
    [Application::Flask, Application::Php, Application::PhpLocks];

/// Threads that send requests without a pause, and the signed-in users of each.
const BROWSERS: usize = 4;
const USERS_EACH: usize = 10;

/// Users who are signed in while the operator makes mistakes.
const MISTAKE_USERS: usize = 30;

/// Pause between two requests to a forgotten instance. PHP has no connection meanwhile.
const VISIT_PAUSE: Duration = Duration::from_millis(200);

/// Requests between two steps of the operator.
const REQUESTS_PER_STEP: u64 = 150;

/// Keys in one pipeline of the benchmark.
const PIPELINE_KEYS: usize = 1_000;

/// About a session with a user and a CSRF token.
const VALUE_BYTES: usize = 200;

/// Pause between two writes of the benchmark's client.
const PROBE_PAUSE: Duration = Duration::from_millis(5);

/// A Redis, and nodes that pass their commands to it.
struct Stores<'r> {
    run: &'r ScenarioRun<'r>,
    redis: Redis,
    ports: Vec<SocketAddr>,
    _cluster: Cluster,
}

impl<'r> Stores<'r> {
    fn start(run: &'r ScenarioRun<'r>) -> Result<Self> {
        let redis = Redis::start(&[])?;
        let url = redis.url();
        // The harness reads `/status.json`.
        let variables = &[("REPLICA__APP__CONTRACT", "true"), ("REPLICA__RESP__MOVE_FROM", &*url)];
        let setup = Setup { variables, credentials: Credentials::Secret, ..Setup::default() };
        let mut cluster = run.prepare(NODES, setup)?;
        let ports = free_tcp_ports(NODES)?;
        for (node, port) in ports.iter().enumerate() {
            cluster.set_variables(node, [("REPLICA__RESP__LISTEN", port.to_string())]);
        }
        start_founders(&mut cluster, NODES)?;
        Ok(Self { run, redis, ports, _cluster: cluster })
    }

    /// Runs a command beside the first node.
    fn operate(&self, line: &str) -> Result<()> {
        self.run.status.step(line);
        let mut command = self.run.program.command(line.split(' '));
        process::run(command.env("REPLICA__RESP__LISTEN", self.ports[0].to_string())).map(drop)
    }

    /// Runs a command that must fail with this advice.
    fn expect_refusal(&self, line: &str, advice: &str) -> Result<()> {
        let error = self.operate(line).err().with_context(|| format!("`{line}` has succeeded"))?;
        ensure!(format!("{error:#}").contains(advice), "`{line}` lacks {advice:?}: {error:#}");
        Ok(())
    }
}

/// Instances switch to the port one by one, the keys move in, and then all goes back.
pub(super) fn leave_redis(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let chosen = &run.settings.options.applications[..];
    for application in if chosen.is_empty() { &APPLICATIONS } else { chosen } {
        let name = format!("{}, {}", application.name(), run.settings.mode.name());
        run.status.step(&name);
        if let Err(error) = make_mistakes(run, *application) {
            report.fail(format!("{name}, with mistakes: {error:#}"));
        }
        match switch_under_load(run, *application) {
            Ok(browsers) => {
                let requests: u64 = browsers.iter().map(|it| it.requests).sum();
                let logouts: usize = browsers.iter().map(|it| it.ended.len()).sum();
                let longest = browsers.iter().map(|it| it.longest).max().unwrap_or_default();
                report.sessions += (BROWSERS * USERS_EACH + logouts) as u64;
                report.writes += requests;
                report.note(format!(
                    "{name}: {requests} visits and {logouts} logouts; the longest visit took {} ms",
                    longest.as_millis()
                ));
            }
            Err(error) => report.fail(format!("{name}: {error:#}")),
        }
    }
    Ok(report)
}

/// The operator gets each step wrong at first. Nobody is signed out, and no logout is undone.
fn make_mistakes(run: &ScenarioRun<'_>, application: Application) -> Result<()> {
    let stores = Stores::start(run)?;
    let forgotten = application.start(&[stores.redis.address])?;
    let switched = application.start(&stores.ports[1..2])?;
    let site = switched.addresses[0];
    let mut users = Vec::new();
    for _ in 0..MISTAKE_USERS {
        users.push(Client::logged_in(forgotten.addresses[0], "ada")?.jar);
    }
    let expect_all = |users: &[CookieJar], site, path, answer| {
        users.iter().try_for_each(|jar| expect(jar, site, path, answer))
    };
    expect_all(&users, site, "/me", "ada 0")?;

    let visit_forgotten = |_, is_over: IsOver<'_>| {
        while !is_over() {
            expect(&users[0], forgotten.addresses[0], "/me", "ada 0")?;
            run_for(VISIT_PAUSE);
        }
        anyhow::Ok(())
    };
    let (mut visits, refusals) = in_background(1, visit_forgotten, || {
        stores.expect_refusal("move-in", "other clients still use")?;
        stores.expect_refusal(
            "move-in --watch 3s --ignore-clients --accept-loss",
            "point that instance",
        )
    });
    visits.remove(0).and(refusals)?;
    drop(forgotten);

    stores.expect_refusal("move-in --watch 0 --match other:*", "would stay behind")?;
    expect_all(&users, site, "/me", "ada 0").context("after the refusals")?;
    stores.operate("move-in --watch 0 --match other:* --accept-loss")?;
    stores.operate("move-back --watch 0 --delete-stale")?;
    expect_all(&users, site, "/me", "ada 0").context("after a wrong move was taken back")?;

    stores.operate("move-in --watch 0")?;
    let (staying, leaving) = users.split_at(MISTAKE_USERS / 2);
    expect_all(leaving, site, "/logout", "ok")?;
    stores.expect_refusal("move-back --watch 0", "add --delete-stale")?;
    stores.expect_refusal(
        "move-back --watch 0 --delete-stale --match other:*",
        "would stay behind",
    )?;
    stores.operate("move-back --watch 0 --delete-stale")?;
    expect_all(staying, site, "/me", "ada 0").context("after the move back")?;
    expect_all(leaving, site, "/me", "nobody").context("a logout was undone")
}

fn switch_under_load(run: &ScenarioRun<'_>, application: Application) -> Result<Vec<Browser>> {
    let stores = Stores::start(run)?;
    let on_redis = || application.start(&[stores.redis.address; NODES]);
    let old = on_redis()?;
    let new = application.start(&stores.ports)?;
    let sites = RwLock::new(old.addresses.clone());
    let requests = AtomicU64::new(0);
    let failure = Mutex::new(None);
    let browse = |_, is_over: IsOver<'_>| {
        let mut browser = Browser::default();
        while !is_over() && failure.lock().is_none() {
            // Like a balancer, the operator lets requests end before an instance goes.
            if let Err(error) = browser.act(&sites.read()) {
                *failure.lock() = Some(error);
            }
            requests.fetch_add(1, Ordering::Relaxed);
        }
        browser
    };
    let observe = |step: &str| {
        let goal = requests.load(Ordering::Relaxed) + REQUESTS_PER_STEP;
        let is_done = || requests.load(Ordering::Relaxed) >= goal || failure.lock().is_some();
        wait_until("the users have sent their requests", is_done)?;
        let failure = failure.lock();
        failure.as_ref().map_or(Ok(()), |error| Err(anyhow!("{step}: {error:#}")))
    };
    let switch_to = |instances: &Instances| {
        (0..NODES).try_for_each(|number| {
            sites.write()[number] = instances.addresses[number];
            observe(&format!("after the switch of instance {number}"))
        })
    };
    let (browsers, returned) = in_background(BROWSERS, browse, || {
        observe("on Redis")?;
        switch_to(&new)?;
        drop(old);
        stores.operate("move-in --watch 1s")?;
        observe("after move-in")?;
        stores.operate("move-back --watch 0 --delete-stale")?;
        observe("after move-back")?;
        let returned = on_redis()?;
        switch_to(&returned)?;
        anyhow::Ok(returned)
    });
    let returned = returned.with_context(|| new.errors())?;
    failure.into_inner().map_or(Ok(()), Err)?;
    for jar in browsers.iter().flat_map(|browser| &browser.ended) {
        expect(jar, returned.addresses[0], "/me", "nobody").context("a logout was undone")?;
    }
    Ok(browsers)
}

/// Users whose requests go to random instances.
#[derive(Default)]
struct Browser {
    users: Vec<Visitor>,
    /// The cookies of ended sessions.
    ended: Vec<CookieJar>,
    requests: u64,
    longest: Duration,
}

impl Browser {
    fn act(&mut self, sites: &[SocketAddr]) -> Result<()> {
        let site = sites[fastrand::usize(..sites.len())];
        if self.users.len() < USERS_EACH {
            self.users.push(Visitor::signed_in(Site::Framework, "ada", site)?);
            return Ok(());
        }
        let user = fastrand::usize(..USERS_EACH);
        match (fastrand::u8(..10), fastrand::choice(&self.ended)) {
            (0, _) => {
                let mut user = self.users.swap_remove(user);
                let jar = user.cookies().clone();
                user.expect(site, "/logout", "ok")?;
                self.ended.push(jar);
            }
            (1 | 2, Some(jar)) => {
                expect(jar, site, "/me", "nobody").context("a logout was undone")?;
            }
            _ => {
                let since = Instant::now();
                self.users[user].visit(site)?;
                self.longest = self.longest.max(since.elapsed());
                self.requests += 1;
            }
        }
        Ok(())
    }
}

/// Sends a copy of these cookies.
fn expect(jar: &CookieJar, site: SocketAddr, path: &str, expected: &str) -> Result<()> {
    let mut browser = Client::with_jar(jar.clone());
    let answer = browser.get_ok(site, path)?.body;
    ensure!(answer == expected, "{path} on {site} answers {answer:?}, not {expected:?}");
    Ok(())
}

/// Measures both moves, and compares every key after each.
pub(super) fn move_keys(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let keys = run.settings.sessions;
    let stores = Stores::start(run)?;
    run.status.step("filling Redis");
    let set = |key| encode(["SET", &name(key), &value(key), "EX", "86400"]);
    for_each_key(stores.redis.address, keys, set, |_| Reply::ok())?;
    for (line, target) in
        [("move-in --watch 0", stores.ports[1]), ("move-back --watch 0", stores.redis.address)]
    {
        let probe = |_, is_over: IsOver<'_>| longest_write(stores.ports[2], is_over);
        let (mut longest, time) = in_background(1, probe, || {
            let since = Instant::now();
            stores.operate(line).map(|()| since.elapsed().as_secs_f64())
        });
        let time = time?;
        report.note(format!(
            "{line}, {}: {keys} keys in {time:.1} s, {:.0} a second; the longest write of a client \
             took {} ms",
            run.settings.mode.name(),
            keys as f64 / time,
            longest.remove(0)?.as_millis()
        ));
        run.status.step("comparing");
        let get = |key| encode(["GET", &name(key)]);
        for_each_key(target, keys, get, |key| Reply::bulk(value(key)))?;
        // So that the way back must write every key.
        stores.redis.client()?.run("FLUSHALL")?;
    }
    report.sessions = keys as u64;
    Ok(report)
}

fn name(key: usize) -> String {
    format!("session:{key:032}")
}

fn value(key: usize) -> String {
    format!("{key:0VALUE_BYTES$}")
}

pub(super) fn for_each_key(
    address: SocketAddr,
    keys: usize,
    command: impl Fn(usize) -> Vec<u8>,
    expected: impl Fn(usize) -> Reply,
) -> Result<()> {
    let mut client = RespClient::connect(address)?;
    for first in (0..keys).step_by(PIPELINE_KEYS) {
        let part = first..keys.min(first + PIPELINE_KEYS);
        client.stream().write_all(&part.clone().map(&command).collect::<Vec<_>>().concat())?;
        for key in part {
            let reply = client.read()?;
            ensure!(reply == expected(key), "key {key} at {address}: {reply}");
        }
    }
    client.run("PING").map(drop)
}

fn longest_write(port: SocketAddr, is_over: IsOver<'_>) -> Result<Duration> {
    let mut client = RespClient::connect(port)?;
    let mut longest = Duration::ZERO;
    while !is_over() {
        let since = Instant::now();
        let reply = client.run("SET probe 1")?;
        ensure!(reply == Reply::ok(), "a write during the move gets {reply}");
        longest = longest.max(since.elapsed());
        run_for(PROBE_PAUSE);
    }
    Ok(longest)
}
