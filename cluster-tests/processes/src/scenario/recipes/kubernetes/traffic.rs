//! The users of a site: some send requests through the Service during a change, and some are away.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::pods::{APPLICATION_PORT, Pods};
use super::site::Site;
use crate::addresses::{self, NodeAddresses};
use crate::balancer::Balancer;
use crate::client::{Client, CookieJar, RequestError, Response};
use crate::cluster::Nodes as _;
use crate::load::{self, LoadProgress, LoadSettings};
use crate::scenario::ScenarioReport;
use crate::scenario::untouched_sessions::UntouchedSessions;
use crate::visitor::{self, Visitor};
use crate::wait::{IsOver, in_background, wait_until};

/// Enough that each pod has some of their keys in `primary-backup`.
const ABSENT_FLASK_VISITORS: usize = 100;

/// Enough that each pod has some of these sessions in `primary-backup`.
const LOGOUTS: usize = 20;

/// Several sites and Kubernetes share the processors, and the load only shows whether requests fail.
const THINK_TIME: Duration = Duration::from_millis(400);

pub(super) struct Traffic<'t> {
    site: &'t Site<'t>,
    application: visitor::Site,
    untouched: UntouchedSessions,
    /// The cookies that users had before their logout.
    ended: Vec<CookieJar>,
    /// Their sessions are keys of the Redis port.
    absent_visitors: Vec<Visitor>,
    pub(super) report: ScenarioReport,
}

impl<'t> Traffic<'t> {
    /// Creates the sessions of the users who are away.
    pub(super) fn begin(site: &'t Site<'t>, pods: &Pods<'_>) -> Result<Self> {
        let run = site.run;
        let service = site.service()?;
        wait_until("kube-proxy knows the pods", || Client::new().get(service, "/live").is_ok())?;
        let untouched = UntouchedSessions::create(pods, run.settings.sessions, run.status)?;
        let mut ended = Vec::new();
        for _ in 0..LOGOUTS {
            let mut client = Client::logged_in(pods.http(0), "leaver")?;
            ended.push(client.jar.clone());
            client.get_ok(pods.http(1), "/logout")?;
        }
        let has_sidecar = pods.list[0].sidecar().is_some();
        let application = if has_sidecar { visitor::Site::Flask } else { visitor::Site::Example };
        let mut absent_visitors = Vec::new();
        if has_sidecar {
            for _ in 0..ABSENT_FLASK_VISITORS {
                absent_visitors.push(arrive(application, service)?);
            }
        }
        Ok(Self { site, application, untouched, ended, absent_visitors, report: run.new_report() })
    }

    /// Checks that the users who were away still have their sessions, and that logouts hold.
    pub(super) fn check_sessions(&mut self, pods: &Pods<'_>) -> Result<()> {
        self.untouched.check(pods, &mut self.report);
        for node in pods.running() {
            for jar in &self.ended {
                let response = Client::with_jar(jar.clone()).get(pods.http(node), "/count")?;
                ensure!(response.status == 401, "an ended session gets {response:?}");
            }
        }
        for pod in &pods.list {
            for visitor in &mut self.absent_visitors {
                visitor.visit(pod.address(APPLICATION_PORT)?)?;
            }
        }
        Ok(())
    }

    /// No request may fail during `change`, which returns the pods that it leaves.
    pub(super) fn during(&mut self, change: impl FnOnce() -> Result<Pods<'t>>) -> Result<Pods<'t>> {
        let pods = if self.application == visitor::Site::Example {
            self.check_history_during(change)?
        } else {
            let (visitors, pods) = self.visit_during(change)?;
            for visitor in visitors {
                self.report.failed += visitor.failures.len() as u64;
                self.report.problems.extend(visitor.failures.first().cloned());
            }
            pods
        };
        self.check_sessions(&pods)?;
        if !self.report.has_passed() {
            // The logs end with their pods.
            self.report.fail(pods.logs());
        }
        Ok(pods)
    }

    /// Requests may fail during `change`, but no visitor may lose a session or a write.
    pub(super) fn visit_during<T>(
        &mut self,
        change: impl FnOnce() -> Result<T>,
    ) -> Result<(Vec<Visitor>, T)> {
        let service = self.site.service()?;
        let browse = |_, is_over: IsOver<'_>| {
            let mut visitor = arrive(self.application, service)?;
            while !is_over() {
                visitor.try_visit(service)?;
                std::thread::sleep(THINK_TIME);
            }
            Ok(visitor)
        };
        let (visitors, result) = in_background(self.site.run.settings.clients, browse, change);
        let result = result?;
        let visitors = visitors.into_iter().collect::<Result<Vec<Visitor>>>()?;
        for visitor in &visitors {
            self.report.sessions += 1;
            self.report.writes += visitor.visits;
        }
        Ok((visitors, result))
    }

    /// Sends logins, writes, reads and logouts, and checks every response.
    fn check_history_during(
        &mut self,
        change: impl FnOnce() -> Result<Pods<'t>>,
    ) -> Result<Pods<'t>> {
        let addresses = NodeAddresses::unknown(super::REPLICAS);
        for node in 0..addresses.node_count() {
            addresses.set(node, self.site.service()?);
        }
        let balancer = Balancer::without_health_checks(&NewConnections(addresses.clone()));
        let seed = fastrand::u64(..1 << 32);
        self.site.step(&format!("the load has the seed {seed}"));
        let clients = self.site.run.settings.clients;
        let settings = LoadSettings { clients, seed, think_time: THINK_TIME };
        let progress = LoadProgress::since(Instant::now());
        let (load, pods) = load::run_during(&balancer, &settings, &progress, change);
        let pods = pods?;
        pods.wait_until_converged()?;
        // The last reads go to each pod.
        for node in 0..addresses.node_count() {
            addresses.set(node, pods.http(node));
        }
        self.report.add_history(&load.into_history());
        Ok(pods)
    }
}

/// Begins a session with a first visit.
fn arrive(application: visitor::Site, service: SocketAddr) -> Result<Visitor> {
    let mut visitor = Visitor::signed_in(application, "visitor", service)?;
    visitor.visit(service)?;
    Ok(visitor)
}

/// Opens a connection for each request, so that the Service chooses a pod each time.
#[derive(Clone)]
struct NewConnections(NodeAddresses);

impl addresses::Nodes for NewConnections {
    fn node_count(&self) -> usize {
        self.0.node_count()
    }

    fn get(&self, client: &mut Client, node: usize, path: &str) -> Result<Response, RequestError> {
        *client = Client::with_jar(client.jar.clone());
        // The load would repeat a request whose connection is refused. A Service does not.
        client.get(self.0.of(node), path).map_err(|it| RequestError::NoResponse(it.to_string()))
    }
}
