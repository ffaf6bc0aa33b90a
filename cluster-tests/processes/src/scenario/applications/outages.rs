//! The applications keep their users while the node beside them cannot answer.
//!
//! They mostly wait, so all of them go through each outage together.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use parking_lot::Mutex;

use super::{NODES, VICTIM, chosen_applications, prepare};
use crate::applications::{Application, Instances};
use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _, Setup};
use crate::scenario::load_test::start_founders;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::wait::{IsOver, in_background, run_for, wait_for, wait_until};

/// A browser gives up after this time, as our recipes for HAProxy do.
const PATIENCE: Duration = Duration::from_secs(60);

/// Longer than [`PATIENCE`], so that a request cannot wait for the end of the outage.
const OUTAGE: Duration = Duration::from_secs(65);

/// How long a restarting node is down. The manual says that Django outlasts 25 s.
const RESTART: Duration = Duration::from_secs(20);

/// How long a node is frozen before it dies, so that commands are on their way.
const FREEZE: Duration = Duration::from_secs(2);

const THINK_TIME: Duration = Duration::from_secs(2);

/// Turns off the locks of Laravel and Symfony, which would fail before the session does.
const UNLOCKED: &str = "unlocked=1";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Role {
    /// Has signed in before the split, and writes.
    Regular,
    /// Signs in during the split, so the victim lacks the session. Only reads.
    Newcomer,
    /// Comes without a cookie, and starts a session.
    Guest,
}

const ROLES: [Role; 3] = [Role::Regular, Role::Newcomer, Role::Guest];

struct Browser {
    application: Application,
    role: Role,
    cookies: CookieJar,
    patience: Duration,
    /// An instance beside the victim.
    site: SocketAddr,
    /// An instance beside another node.
    other_site: SocketAddr,
    /// The requests of the current step that have failed, and the longest one.
    failures: usize,
    longest: Duration,
    /// Its first problem. It sends no further requests.
    problem: Option<String>,
}

/// One cluster, and the applications that want the same settings of it.
struct Trial<'r> {
    run: &'r ScenarioRun<'r>,
    cluster: Cluster,
    browsers: Vec<Browser>,
    report: ScenarioReport,
}

pub(in crate::scenario) fn outages(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let mut by_wait_max: BTreeMap<_, Vec<Application>> = BTreeMap::new();
    for application in chosen_applications(run) {
        let wait_max = application.documented_setting("resp.wait_max")?;
        by_wait_max.entry(wait_max).or_default().push(application);
    }
    let groups = Vec::from_iter(by_wait_max);
    let check = |group: usize, _: IsOver<'_>| check_group(run, groups[group].0, &groups[group].1);
    let mut report = run.new_report();
    for result in in_background(groups.len(), check, || ()).0 {
        report.merge(result?);
    }
    Ok(report)
}

fn check_group(
    run: &ScenarioRun<'_>,
    wait_max: Option<&str>,
    applications: &[Application],
) -> Result<ScenarioReport> {
    let expect = NODES.to_string();
    let mut variables = vec![("REPLICA__CLUSTER__EXPECT", expect.as_str())];
    variables.extend(wait_max.map(|value| ("REPLICA__RESP__WAIT_MAX", value)));
    // Links that only work or are cut draw no random numbers.
    let setup = Setup { variables: &variables, proxy_seed: Some(0), ..Setup::default() };
    let (mut cluster, ports) = prepare(run, setup)?;
    start_founders(&mut cluster, NODES)?;

    let mut running: Vec<(Application, Instances)> = Vec::new();
    let mut browsers = Vec::new();
    for &application in applications {
        let beside_victim = if application.is_php() { ROLES.len() } else { 1 };
        let stores = [vec![ports[0]], vec![ports[VICTIM]; beside_victim]].concat();
        let instances = application.start(&stores)?;
        for (role, site) in ROLES.into_iter().zip(instances.addresses[1..].iter().cycle()) {
            browsers.push(Browser::new(application, role, *site, instances.addresses[0]));
        }
        running.push((application, instances));
    }

    let mut trial = Trial { run, cluster, browsers, report: run.new_report() };
    trial.refuse()?;
    trial.die_during_requests()?;
    trial.restart()?;
    trial.start_without_majority()?;

    let Trial { browsers, mut report, .. } = trial;
    report.sessions += browsers.len() as u64;
    for (application, instances) in &running {
        let own = browsers.iter().filter(|browser| browser.application == *application);
        let problems: Vec<&str> = own.filter_map(|browser| browser.problem.as_deref()).collect();
        if !problems.is_empty() {
            let (name, log) = (application.name(), instances.errors());
            report.fail(format!("{name}: {}\nits log:\n{log}", problems.join("\n")));
        }
    }
    Ok(report)
}

impl Trial<'_> {
    fn refuse(&mut self) -> Result<()> {
        self.sign_in(Role::Regular);
        self.cluster.cut_off(VICTIM)?;
        let health = || Client::new().get(self.cluster.http(VICTIM), "/health");
        wait_until("the node refuses", || health().is_ok_and(|it| it.status == 503))?;
        self.sign_in(Role::Newcomer);
        self.measure("the node refuses", |browser, _| browser.browse(), |_| Ok(()))?;
        self.check("beside a node that refuses", |browser| {
            ensure!(browser.failures == 1, "the request has not failed");
            Ok(())
        });
        self.cluster.heal_network()?;
        self.check_recovery("after the split")
    }

    /// The regular has read its session, and the others wait for their first command.
    fn die_during_requests(&mut self) -> Result<()> {
        let gate = TcpListener::bind("127.0.0.1:0")?;
        gate.set_nonblocking(true)?;
        let slow = format!("/slow?gate={}", gate.local_addr()?.port());
        let is_slow = |browser: &&Browser| browser.role == Role::Regular && browser.is_well();
        let slow_requests = self.browsers.iter().filter(is_slow).count();
        let frozen = OnceLock::new();
        let browse = |browser: &mut Browser, is_over: IsOver<'_>| {
            if browser.role == Role::Regular {
                browser.request(browser.site, &slow)?;
            }
            wait_until("the node is frozen", || frozen.get().is_some())?;
            browser.browse_until(is_over)
        };
        self.measure("the node dies and is down", browse, |cluster| {
            let mut held = Vec::new();
            for _ in 0..slow_requests {
                held.push(wait_for("a slow request has read its session", || gate.accept().ok())?);
            }
            cluster.pause(VICTIM)?;
            frozen.get_or_init(|| ());
            run_for(FREEZE);
            cluster.kill(VICTIM)?;
            drop(held);
            run_for(OUTAGE);
            cluster.start_node(VICTIM)
        })?;
        self.check_recovery("after the node has returned")
    }

    fn restart(&mut self) -> Result<()> {
        self.measure("the node restarts", Browser::browse_until, |cluster| {
            cluster.stop(VICTIM)?;
            run_for(RESTART);
            cluster.start_node(VICTIM)
        })?;
        self.check("during a restart", |browser| {
            use Application::{Django, DjangoRedis};
            let must_outlast = matches!(browser.application, Django | DjangoRedis);
            ensure!(!must_outlast || browser.failures == 0, "a request has failed");
            Ok(())
        });
        self.check_recovery("after a restart")
    }

    /// Unlike a node that has lost its majority, this one lets each command wait.
    fn start_without_majority(&mut self) -> Result<()> {
        self.cluster.stop(VICTIM)?;
        self.cluster.cut_off(VICTIM)?;
        self.cluster.spawn(VICTIM)?;
        self.cluster.wait_until_listening(VICTIM)?;
        let browse = |browser: &mut Browser, _: IsOver<'_>| {
            // The manual says that these two send a second command after the first has failed.
            if matches!(browser.application, Application::Flask | Application::PhpStrict) {
                browser.patience = 2 * PATIENCE;
            }
            browser.browse()
        };
        self.measure("the node starts without a majority", browse, |_| Ok(()))?;
        self.cluster.heal_network()?;
        self.cluster.wait_until_serving(VICTIM)?;
        self.check_recovery("after the node has joined")
    }

    fn sign_in(&mut self, role: Role) {
        self.check("at the login", |browser| {
            if browser.role == role {
                browser.request_until_served(browser.other_site, "/login?user=ada")?;
            }
            Ok(())
        });
    }

    /// Every user is still signed in, on both instances.
    fn check_recovery(&mut self, when: &str) -> Result<()> {
        self.cluster.wait_for_full_copies()?;
        self.check(when, |browser| {
            browser.request_until_served(browser.site, browser.path())?;
            browser.request_until_served(browser.other_site, browser.path())
        });
        Ok(())
    }

    fn check(&mut self, when: &str, act: impl Fn(&mut Browser) -> Result<()> + Sync) {
        in_each(&mut self.browsers, when, |browser, _| act(browser), || ());
    }

    /// Lets each browser `act` during a fault, and notes what the requests have met.
    fn measure(
        &mut self,
        step: &str,
        act: impl Fn(&mut Browser, IsOver<'_>) -> Result<()> + Sync,
        fault: impl FnOnce(&mut Cluster) -> Result<()>,
    ) -> Result<()> {
        self.run.status.step(step);
        for browser in &mut self.browsers {
            browser.failures = 0;
            browser.longest = Duration::ZERO;
        }
        in_each(&mut self.browsers, step, act, || fault(&mut self.cluster))
            .context(step.to_owned())?;
        let mut figures = Vec::new();
        for browsers in self.browsers.chunks(ROLES.len()) {
            let failures: usize = browsers.iter().map(|it| it.failures).sum();
            let longest = browsers.iter().map(|it| it.longest).max().unwrap_or_default();
            let name = browsers[0].application.name();
            figures.push(format!("{name} {failures}, {} s", longest.as_secs()));
        }
        let mode = self.run.settings.mode.name();
        let figures = figures.join("; ");
        self.report.note(format!("{mode}, {step} (failed requests, longest request): {figures}"));
        Ok(())
    }
}

/// Runs `act` for all browsers at once, while `fault` runs.
fn in_each<T>(
    browsers: &mut [Browser],
    when: &str,
    act: impl Fn(&mut Browser, IsOver<'_>) -> Result<()> + Sync,
    fault: impl FnOnce() -> T,
) -> T {
    let well = browsers.iter_mut().filter(|browser| browser.is_well());
    let browsers: Vec<_> = well.map(Mutex::new).collect();
    let work = |number: usize, is_over: IsOver<'_>| {
        let mut browser = browsers[number].lock();
        if let Err(error) = act(&mut browser, is_over) {
            browser.problem = Some(format!("{:?}, {when}: {error:#}", browser.role));
        }
    };
    in_background(browsers.len(), work, fault).1
}

impl Browser {
    fn new(application: Application, role: Role, site: SocketAddr, other_site: SocketAddr) -> Self {
        // Debian has `redis` 4, which ignores the timeout of the manual and waits for the node.
        let patience = if application == Application::Express { 2 * OUTAGE } else { PATIENCE };
        Self {
            application,
            role,
            cookies: CookieJar::default(),
            patience,
            site,
            other_site,
            failures: 0,
            longest: Duration::ZERO,
            problem: None,
        }
    }

    const fn is_well(&self) -> bool {
        self.problem.is_none()
    }

    const fn path(&self) -> &'static str {
        match self.role {
            Role::Regular => "/visit",
            Role::Newcomer => "/me",
            Role::Guest => "/browse",
        }
    }

    fn browse(&mut self) -> Result<()> {
        if self.role == Role::Guest {
            self.cookies = CookieJar::default();
        }
        self.request(self.site, self.path()).map(drop)
    }

    fn browse_until(&mut self, is_over: IsOver<'_>) -> Result<()> {
        while !is_over() {
            self.browse()?;
            run_for(THINK_TIME);
        }
        Ok(())
    }

    /// A client may notice only by a failed command that its connection is dead.
    fn request_until_served(&mut self, site: SocketAddr, path: &str) -> Result<()> {
        wait_for("a request is served", || match self.request(site, path) {
            Ok(true) => Some(Ok(())),
            Ok(false) => None,
            Err(error) => Some(Err(error)),
        })?
    }

    /// False if the request has failed. A failure must leave the cookies alone.
    fn request(&mut self, site: SocketAddr, path: &str) -> Result<bool> {
        let mut client = Client::with_jar(self.cookies.clone()).with_timeout(self.patience);
        let separator = if path.contains('?') { '&' } else { '?' };
        let since = Instant::now();
        let response = client.get(site, &format!("{path}{separator}{UNLOCKED}"));
        self.longest = self.longest.max(since.elapsed());
        let response = response.context(path.to_owned())?;
        if response.status >= 500 {
            self.failures += 1;
            let has_kept_cookies = self.cookies.is_empty() || client.jar == self.cookies;
            ensure!(has_kept_cookies, "{path} has failed, and changed the cookie: {response:?}");
            return Ok(false);
        }
        let page = if self.role == Role::Guest { "ok" } else { "ada " };
        ensure!(response.body.starts_with(page), "{path} has lost its user: {response:?}");
        self.cookies = client.jar;
        Ok(true)
    }
}
