//! The three Tomcats with their nodes, and a browser that uses them.

use std::net::{SocketAddr, TcpListener};

use anyhow::{Context as _, Result, ensure};

use crate::client::{Client, CookieJar, Response};
use crate::cluster::{Cluster, Credentials, Setup};
use crate::ports::free_tcp_ports;
use crate::resp::RespClient;
use crate::scenario::ScenarioRun;
use crate::scenario::load_test::start_founders;
use crate::tomcat::{Installation, START_TIMEOUT, Tomcat};
use crate::wait::{IsOver, in_background, wait_for};

pub(super) const NODES: usize = 3;

/// The Tomcat whose node has a password, and which has filters in `/other`.
pub(super) const GUARDED: usize = 1;

const FILTERS: &str = r#"sessionAttributeNameFilter="(?!hidden).*"
    sessionAttributeValueClassNameFilter="java\.lang\.String|java\.util\.ArrayList""#;

/// In `/other`, only one Tomcat tells its listeners of an event.
const ONCE: &str = r#"notifySessionListenersOnReplication="false""#;

/// Each Tomcat has `/examples`, and `Shop.java` as `/shop` and as `/other`. The first reaches its
/// node by TCP, the second with a password, and the third by a Unix socket.
pub(super) struct Site {
    pub(super) tomcats: Vec<Tomcat>,
    pub(super) cluster: Cluster,
    first_port: SocketAddr,
    _installation: Installation,
}

impl Site {
    pub(super) fn start(run: &ScenarioRun<'_>, proxy_seed: Option<u64>) -> Result<Self> {
        let installation = Installation::build()?;
        // The harness reads `/status.json`.
        let variables = &[("REPLICA__APP__CONTRACT", "true")];
        let setup =
            Setup { variables, proxy_seed, credentials: Credentials::Secret, ..Setup::default() };
        let mut cluster = run.prepare(NODES, setup)?;
        let ports = free_tcp_ports(2)?;
        let socket = format!("unix:{}", cluster.path("resp.sock").display());
        let listens = [ports[0].to_string(), ports[1].to_string(), socket];
        let password = cluster.path("password").display().to_string();
        std::fs::write(&password, "the password of a test\n")?;
        cluster.set_variables(GUARDED, [("REPLICA__RESP__PASSWORD_FILE", password.clone())]);

        let mut tomcats = Vec::new();
        for (node, http) in free_tcp_ports(NODES)?.into_iter().enumerate() {
            let listen = &listens[node];
            cluster.set_variables(node, [("REPLICA__RESP__LISTEN", listen.clone())]);
            let (access, filters) = match node {
                GUARDED => (format!(r#"passwordFile="{password}""#), FILTERS),
                _ => (String::new(), ""),
            };
            let each_second = manager(listen, &format!(r#"{access} processExpiresFrequency="1""#))?;
            let tomcat = installation.create_tomcat(http, &each_second)?;
            tomcat.deploy_shop("shop", "", "")?;
            // It keeps its idle connections, because it never looks for timeouts.
            let other = format!(r#"{access} {filters} {ONCE} processExpiresFrequency="100000""#);
            tomcat.deploy_shop("other", r#"sessionCookiePath="/""#, &manager(listen, &other)?)?;
            if node == GUARDED {
                tomcat.deploy_shop("no-password", "", &manager(listen, "")?)?;
            }
            tomcats.push(tomcat);
        }
        start_founders(&mut cluster, NODES)?;
        tomcats.iter_mut().try_for_each(Tomcat::spawn)?;
        for tomcat in &tomcats {
            tomcat.wait_until_serving().with_context(|| tomcat.log().join("\n"))?;
        }
        Ok(Self { tomcats, cluster, first_port: ports[0], _installation: installation })
    }

    /// A browser without cookies, for paths below `/application`.
    pub(super) fn browser(&self, application: &'static str) -> Browser {
        let sites = std::array::from_fn(|node| self.tomcats[node].http);
        Browser { sites, application, jar: CookieJar::default() }
    }

    /// Signs a user in at `/shop`.
    pub(super) fn log_in(&self, node: usize, user: &str) -> Result<Browser> {
        let mut browser = self.browser("shop");
        browser.text(node, &format!("login?user={user}"))?;
        Ok(browser)
    }

    /// How often the listeners of an application have noted an event, on each Tomcat.
    pub(super) fn count_events(
        &self,
        application: &'static str,
        event: &str,
    ) -> Result<Vec<usize>> {
        let mut counts = Vec::new();
        for node in 0..NODES {
            let events = self.browser(application).text(node, "events")?;
            counts.push(events.lines().filter(|line| *line == event).count());
        }
        Ok(counts)
    }

    /// Waits until the listeners of `/shop` have noted an event exactly so often on each Tomcat.
    pub(super) fn expect_events(&self, event: &str, expected: usize) -> Result<()> {
        let counts = wait_for(&format!("each Tomcat has noted {event:?}"), || {
            let counts = self.count_events("shop", event).ok()?;
            counts.iter().all(|count| *count >= expected).then_some(counts)
        })?;
        ensure!(counts == [expected; NODES], "the listeners have noted {event:?} {counts:?} times");
        Ok(())
    }

    pub(super) fn ask_node(&self, command: &str) -> Result<String> {
        Ok(RespClient::connect(self.first_port)?.run(command)?.to_string())
    }
}

/// The line of the manual, for another address and with further attributes.
fn manager(listen: &str, attributes: &str) -> Result<String> {
    const PAGE: &str = include_str!("../../../../../docs/use/tomcat.md");
    let line = PAGE.lines().find(|line| line.trim().starts_with("<Manager "));
    let line = line.context("the page has no <Manager>")?;
    Ok(line.replace("127.0.0.1:6379", listen).replace("/>", &format!("{attributes}/>")))
}

/// The cookies of a user of one application. Each request names its Tomcat.
#[derive(Clone)]
pub(super) struct Browser {
    pub(super) sites: [SocketAddr; NODES],
    pub(super) application: &'static str,
    pub(super) jar: CookieJar,
}

impl Browser {
    pub(super) fn id(&self) -> String {
        self.jar.values().collect()
    }

    pub(super) fn get(&mut self, node: usize, path: &str) -> Result<Response> {
        let mut client = self.client();
        let response = client.get(self.sites[node], &format!("/{}/{path}", self.application));
        self.jar = client.jar;
        response.with_context(|| format!("{path} on Tomcat {node}"))
    }

    pub(super) fn post(&mut self, node: usize, path: &str, form: &str) -> Result<Response> {
        let mut client = self.client();
        let response =
            client.post(self.sites[node], &format!("/{}/{path}", self.application), form);
        self.jar = client.jar;
        response.with_context(|| format!("{path} on Tomcat {node}"))
    }

    /// The first request to a JSP compiles it.
    fn client(&self) -> Client {
        Client::with_jar(self.jar.clone()).with_timeout(START_TIMEOUT)
    }

    /// The body of a response that must have the status 200.
    pub(super) fn text(&mut self, node: usize, path: &str) -> Result<String> {
        let response = self.get(node, path)?;
        ensure!(response.status == 200, "{path} on Tomcat {node}: {response:?}");
        Ok(response.body)
    }

    pub(super) fn expect(&mut self, node: usize, path: &str, expected: &str) -> Result<()> {
        let body = self.text(node, path)?;
        ensure!(body == expected, "{path} on Tomcat {node} answers {body:?}, not {expected:?}");
        Ok(())
    }

    pub(super) fn expect_everywhere(&mut self, path: &str, expected: &str) -> Result<()> {
        (0..NODES).try_for_each(|node| self.expect(node, path, expected))
    }

    /// Sends a request whose path ends in `before` or `after`, and runs `meanwhile` while
    /// `Shop.java` waits at that point.
    pub(super) fn hold(
        &self,
        node: usize,
        path: &str,
        meanwhile: impl FnOnce() -> Result<()>,
    ) -> Result<Response> {
        let gate = TcpListener::bind("127.0.0.1:0")?;
        gate.set_nonblocking(true)?;
        let path = format!("{path}={}", gate.local_addr()?.port());
        let request = |_, _: IsOver<'_>| self.clone().get(node, &path);
        let (mut responses, result) = in_background(1, request, || {
            let _held = wait_for("the request has reached its gate", || gate.accept().ok())?;
            meanwhile()
        });
        result?;
        responses.remove(0)
    }
}
