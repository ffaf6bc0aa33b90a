//! Real applications keep their sessions in the Redis port: one instance beside each node, and no
//! sticky routing.

mod django;
mod limiters;
mod outages;

use std::collections::BTreeSet;
use std::net::{SocketAddr, TcpListener};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use clap::ValueEnum as _;
use parking_lot::Mutex;

use super::load_test::start_founders;
use super::{ScenarioReport, ScenarioRun};
use crate::applications::{Application, Instances, NODE_MODULES, with_require};
use crate::client::Client;
use crate::cluster::{Cluster, Credentials, Nodes as _, Setup};
use crate::ports::free_tcp_ports;
use crate::process;
use crate::visitor::{Site, Visitor};
use crate::wait::{IsOver, TIMEOUT, in_background, run_for, wait_for};

pub(super) use outages::outages;

const NODES: usize = 3;

/// The node that is killed.
const VICTIM: usize = NODES - 1;

/// Signed-in users. Enough that the victim is the first owner of several sessions.
const USERS: usize = 24;

/// Pause between two requests to one instance while a node is killed.
const THINK_TIME: Duration = Duration::from_millis(20);

/// The longest wait of a request after a crash, unless it needs `SET NX` or `DEL`.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Longer than phpredis waits for a lock by default, which is 2 s at most.
const SLOW_REQUEST: Duration = Duration::from_secs(3);

pub(super) fn applications(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut report = run.new_report();
    let chosen = chosen_applications(run);
    for application in &chosen {
        let name = application.name();
        run.status.step(&name);
        match check_application(run, *application, &mut report) {
            Ok(note) => report.note(format!("{name}, {}: {note}", run.settings.mode.name())),
            Err(error) => report.fail(format!("{name}: {error:#}")),
        }
    }
    run.status.step("redis-cli");
    let (mut cluster, ports) = prepare(run, Setup::default())?;
    start_founders(&mut cluster, NODES)?;
    check_own_store(&ports)?;
    if chosen.contains(&Application::Express) {
        check_documented_client(ports[0])?;
    }
    limiters::check_all(run, &ports, &mut report)?;
    Ok(report)
}

fn chosen_applications(run: &ScenarioRun<'_>) -> Vec<Application> {
    let chosen = &run.settings.options.applications;
    let all = Application::value_variants().iter().copied();
    all.filter(|it| chosen.is_empty() || chosen.contains(it)).collect()
}

/// The lines for node-redis in the manual connect, and survive the loss of their connection.
fn check_documented_client(port: SocketAddr) -> Result<()> {
    const PAGE: &str = include_str!("../../../../docs/use/other-languages.md");
    const USE: &str = "client.emit('error', new Error('the connection was lost'));
        client.ping().then((answer) => { console.log(answer); process.exit(); });";

    let block = PAGE.split("```").find_map(|block| block.strip_prefix("js\n"));
    let lines = block.context("the page has no JavaScript")?;
    let script = with_require(lines).replace("127.0.0.1:6379", &port.to_string()) + USE;
    let mut node = Command::new("node");
    let answer = process::run(node.args(["-e", &script]).env("NODE_PATH", NODE_MODULES))?;
    ensure!(answer.trim() == "PONG", "the client of the manual gets {answer:?}");
    Ok(())
}

/// Nodes with a log, and the addresses of their Redis ports.
fn prepare(run: &ScenarioRun<'_>, setup: Setup<'_>) -> Result<(Cluster, Vec<SocketAddr>)> {
    // The harness reads `/status.json`.
    let variables = &[&[("REPLICA__APP__CONTRACT", "true")], setup.variables].concat();
    let setup = Setup { variables, credentials: Credentials::Secret, ..setup };
    let mut cluster = run.prepare(NODES, setup)?;
    let ports = free_tcp_ports(NODES)?;
    for (node, port) in ports.iter().enumerate() {
        let log = cluster.path(&format!("log{node}")).display().to_string();
        let listen = ("REPLICA__RESP__LISTEN", port.to_string());
        cluster.set_variables(node, [listen, ("REPLICA__PERSISTENCE__DIR", log)]);
    }
    Ok((cluster, ports))
}

/// Returns what it has measured.
fn check_application(
    run: &ScenarioRun<'_>,
    application: Application,
    report: &mut ScenarioReport,
) -> Result<String> {
    let needs_final = matches!(
        application,
        Application::Flask | Application::Rails | Application::Fastapi | Application::Express
    );
    let (mut cluster, ports) = prepare(run, Setup::default())?;
    start_founders(&mut cluster, NODES)?;
    let mut users = with_instances(application, &ports, |sites| {
        (0..NODES).try_for_each(|first| check_login_and_logout(sites, first))?;
        if needs_final {
            let after = log_out_during_slow_request(sites)?;
            ensure!(after == "ada 1", "as on Redis, the slow request must win, but: {after}");
        }
        if application == Application::PhpLocks {
            check_logout_waits(sites)?;
        }
        if matches!(application, Application::Django | Application::DjangoRedis) {
            django::check_store(sites)?;
        }
        (0..USERS)
            .map(|number| {
                Visitor::signed_in(Site::Framework, &format!("user{number}"), sites[number % NODES])
            })
            .collect::<Result<Vec<_>>>()
    })?;

    ensure!(cluster.terminate(&cluster.running(), TIMEOUT)?.is_empty(), "a node did not stop");
    for node in (0..NODES).filter(|_| needs_final) {
        let pattern = application
            .documented_setting("resp.final")?
            .context("the manual sets no resp.final")?;
        cluster.set_variables(node, [("REPLICA__RESP__FINAL", pattern.to_owned())]);
    }
    start_founders(&mut cluster, NODES)?;
    let longest = with_instances(application, &ports, |sites| {
        for (user, site) in users.iter_mut().zip(sites.iter().cycle()) {
            user.visit(*site).context("after a stop of all nodes")?;
        }
        if needs_final {
            let after = log_out_during_slow_request(sites)?;
            ensure!(after == "nobody", "a slow request has undone a logout: {after}");
        }
        let longest = visit_during_crash(&mut cluster, &sites[..VICTIM], &mut users)?;
        check_login_and_logout(&sites[..VICTIM], 0).context("after the crash")?;
        Ok(longest)
    })?;
    report.sessions += USERS as u64;
    report.writes += users.iter().map(|user| user.visits).sum::<u64>();
    // Each of its requests takes a lock and releases it.
    let may_wait =
        matches!(application, Application::PhpLocks | Application::Laravel | Application::Symfony);
    ensure!(may_wait || longest < WAIT_MAX, "after the crash, a request waited {longest:?}");
    Ok(format!("the longest request around the crash took {} ms", longest.as_millis()))
}

fn with_instances<T>(
    application: Application,
    ports: &[SocketAddr],
    check: impl FnOnce(&[SocketAddr]) -> Result<T>,
) -> Result<T> {
    let instances: Instances = application.start(ports)?;
    let result = check(&instances.addresses);
    result.map_err(|error| anyhow!("{error:#}\nits log:\n{}", instances.errors()))
}

fn expect(browser: &mut Client, site: SocketAddr, path: &str, expected: &str) -> Result<()> {
    let answer = browser.get_ok(site, path)?.body;
    ensure!(answer == expected, "{path} on {site} answers {answer:?}, not {expected:?}");
    Ok(())
}

/// Each request goes to the next instance.
fn check_login_and_logout(sites: &[SocketAddr], first: usize) -> Result<()> {
    let site = |step: usize| sites[(first + step) % sites.len()];
    let mut browser = Client::new();
    expect(&mut browser, site(0), "/browse", "ok")?;
    let anonymous = browser.jar.clone();
    expect(&mut browser, site(1), "/login?user=ada", "ada 0")?;
    expect(&mut browser, site(2), "/me", "ada 0")?;
    expect(&mut browser, site(3), "/visit", "ada 1")?;
    expect(&mut browser, site(4), "/visit", "ada 2")?;
    let signed_in = browser.jar.clone();
    expect(&mut browser, site(5), "/logout", "ok")?;
    for old in [signed_in, anonymous] {
        for step in 0..sites.len() {
            expect(&mut Client::with_jar(old.clone()), site(step), "/me", "nobody")?;
        }
    }
    Ok(())
}

/// A request reads the session before a logout, and saves it afterwards. Returns who the old
/// cookie is then.
fn log_out_during_slow_request(sites: &[SocketAddr]) -> Result<String> {
    let mut browser = Client::logged_in(sites[0], "ada")?;
    let jar = browser.jar.clone();
    let gate = TcpListener::bind("127.0.0.1:0")?;
    gate.set_nonblocking(true)?;
    let path = format!("/slow?gate={}", gate.local_addr()?.port());
    let slow =
        |_, _: IsOver<'_>| expect(&mut Client::with_jar(jar.clone()), sites[1], &path, "ada 1");
    let (slow, logout) = in_background(1, slow, || {
        let _held = wait_for("the slow request has read the session", || gate.accept().ok())?;
        expect(&mut browser, sites[2], "/logout", "ok")
    });
    slow.into_iter().chain([logout]).collect::<Result<()>>()?;
    Ok(Client::with_jar(jar).get_ok(sites[0], "/me")?.body)
}

/// With locks, a logout waits for a slow request, which therefore cannot undo it.
fn check_logout_waits(sites: &[SocketAddr]) -> Result<()> {
    let jar = Client::logged_in(sites[0], "ada")?.jar;
    let gate = TcpListener::bind("127.0.0.1:0")?;
    gate.set_nonblocking(true)?;
    let path = format!("/slow?gate={}", gate.local_addr()?.port());
    let request =
        |site, path: &str, page| expect(&mut Client::with_jar(jar.clone()), site, path, page);
    std::thread::scope(|scope| {
        let slow = scope.spawn(|| request(sites[1], &path, "ada 1"));
        let held = wait_for("the slow request has read the session", || gate.accept().ok())?;
        let logout = scope.spawn(|| request(sites[2], "/logout", "ok"));
        run_for(SLOW_REQUEST);
        ensure!(!logout.is_finished(), "the logout has not waited for the slow request");
        drop(held);
        [slow, logout].into_iter().try_for_each(|thread| thread.join().expect("a thread panicked"))
    })?;
    request(sites[0], "/me", "nobody")
}

/// Users visit the surviving instances from before a crash until its repair. Returns the longest
/// time of a request.
fn visit_during_crash(
    cluster: &mut Cluster,
    survivors: &[SocketAddr],
    users: &mut [Visitor],
) -> Result<Duration> {
    let groups: Vec<_> = users.chunks_mut(USERS / survivors.len()).map(Mutex::new).collect();
    // One thread for each instance: PHP's server would add the waits of two requests.
    let browse = |group: usize, is_over: IsOver<'_>| {
        let mut users = groups[group].lock();
        let mut longest = Duration::ZERO;
        loop {
            let is_last = is_over();
            for user in users.iter_mut() {
                let since = Instant::now();
                user.visit(survivors[group])?;
                longest = longest.max(since.elapsed());
                run_for(THINK_TIME);
            }
            if is_last {
                break;
            }
        }
        anyhow::Ok(longest)
    };
    let (results, crashed) = in_background(groups.len(), browse, || {
        run_for(10 * THINK_TIME);
        cluster.kill(VICTIM)?;
        cluster.wait_for_full_copies()
    });
    crashed?;
    let longest = results.into_iter().collect::<Result<Vec<_>>>().context("around the crash")?;
    for site in survivors {
        for user in users.iter_mut() {
            user.visit(*site).context("after the crash")?;
        }
    }
    Ok(longest.into_iter().max().unwrap_or_default())
}

/// A store that somebody has written by hand, and an operator who looks at it.
fn check_own_store(ports: &[SocketAddr]) -> Result<()> {
    let mut ports = ports.iter().cycle();
    let mut cli = |line: &str| {
        let port = ports.next().context("there is no node")?;
        let mut command = Command::new("redis-cli");
        command.args(["-e", "-h", &port.ip().to_string(), "-p", &port.port().to_string()]);
        let printed = process::run(command.args(line.split(' ')))?;
        anyhow::Ok(printed.split_whitespace().map(str::to_owned).collect::<BTreeSet<_>>())
    };
    let ttl = ["1800", "1799", "1798", "1797", "1796"];
    for (line, expected) in [
        ("hset session:1 user ada theme dark", "2"),
        ("hset session:2 user ada", "1"),
        ("sadd user-sessions:ada 1 2", "2"),
        ("hgetall session:1", "user ada theme dark"),
        ("-3 smembers user-sessions:ada", "1 2"),
        ("keys session:*", "session:1 session:2"),
        ("--scan --pattern session:*", "session:1 session:2"),
        ("ttl session:2", "-1"),
        ("del session:2 user-sessions:ada", "2"),
        ("--scan", "session:1"),
        ("expire session:1 1800", "1"),
    ] {
        let printed = cli(line)?;
        let expected: BTreeSet<String> = expected.split(' ').map(str::to_owned).collect();
        ensure!(printed == expected, "redis-cli {line} prints {printed:?}, not {expected:?}");
    }
    let printed = cli("ttl session:1")?;
    ensure!(ttl.iter().any(|ttl| printed.contains(*ttl)), "redis-cli ttl prints {printed:?}");
    Ok(())
}
