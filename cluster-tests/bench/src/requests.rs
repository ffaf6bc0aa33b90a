//! Whole requests, on three embedded nodes: from the router to the response, and until
//! all nodes have the write.

use anyhow::{Result, ensure};
use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::COOKIE;
use axum::routing::get;
use replica::testing::Browser;
use replica::{Ack, Register, Replica, Session, SessionLayer};
use stats_alloc::INSTRUMENTED_SYSTEM;
use tower::Service as _;

use crate::calls::finished;
use crate::members::start_nodes;
use crate::stepper::Stepper;

/// How often each request is counted. The instructions of the first include the warm-up.
pub(crate) const ROUNDS: usize = 120;

/// Rounds before the first one, so that the tables of every shard have grown.
const WARM_UP_ROUNDS: usize = 300;

/// Turns of the runtime before each step: enough for a frame and its answer.
const TURNS_PER_STEP: usize = 16;

/// What a request does.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Kind {
    /// The same request and response as `Read`, on a router without sessions.
    Bare,
    Read,
    Write,
    /// Without a cookie.
    Login,
    /// With the cookies of an anonymous session.
    ReplacingLogin,
    /// The same as `Read`, through `per_tenant`.
    TenantRead,
    /// Of the only session of its user.
    Logout,
    /// Of a user who has [`CROWD`] other sessions.
    CrowdedLogout,
}

/// The name and the kind of each request.
pub(crate) const REQUESTS: [(&str, Kind); 8] = [
    ("without the layer", Kind::Bare),
    ("read", Kind::Read),
    ("write", Kind::Write),
    ("login", Kind::Login),
    ("replacing login", Kind::ReplacingLogin),
    ("read of a tenant", Kind::TenantRead),
    ("logout", Kind::Logout),
    ("logout among 5,000", Kind::CrowdedLogout),
];

/// The sessions of an account that many people or programs share.
const CROWD: usize = 5_000;

/// Few enough that the other nodes keep up.
const LOGINS_AT_ONCE: usize = 50;

const SHARED_USER: &str = "everybody.shares@example.com";

const TENANT: &str = "acme";

const BARE_PATH: &str = "/bare";

const CART: Register<String> = Register::new("cart");
const LANGUAGE: Register<String> = Register::new("language");
const LAST_PAGE: Register<String> = Register::new("last_page");

/// A cluster, and a visitor who uses its nodes in turns.
struct Site {
    /// The nodes stop before their runtime.
    nodes: Vec<Replica>,
    tenants: Vec<Replica>,
    apps: Vec<Router>,
    tenant_apps: Vec<Router>,
    bare_app: Router,
    browser: Browser,
    /// True while the requests go to the tenant.
    is_tenant: bool,
    stepper: Stepper,
}

/// Sends each request [`ROUNDS`] times. After each time it calls [`finished`], and prints a line
/// with the allocations and the datagrams.
pub(crate) fn run_all() -> Result<()> {
    let mut site = Site::start()?;
    for (_, kind) in REQUESTS {
        site.prepare(kind)?;
        let rounds = 0..WARM_UP_ROUNDS + ROUNDS;
        let visitors: Vec<_> =
            rounds.map(|round| site.new_visitor(kind, round)).collect::<Result<_>>()?;
        let mut visitors = visitors.into_iter().enumerate();
        for (round, visitor) in visitors.by_ref().take(WARM_UP_ROUNDS) {
            site.request(kind, round, visitor)?;
        }
        let mut datagrams = site.datagrams();
        for (round, visitor) in visitors {
            let allocations = site.request(kind, round, visitor)?;
            finished();
            let before = std::mem::replace(&mut datagrams, site.datagrams());
            println!("{allocations} {}", datagrams - before);
        }
    }
    Ok(())
}

impl Site {
    fn start() -> Result<Self> {
        let (nodes, stepper) = start_nodes(Stepper::new(TURNS_PER_STEP)?, 3)?;
        let apps = nodes.iter().map(|node| app(SessionLayer::new(node))).collect();
        let per_tenant = |node| SessionLayer::new(node).per_tenant(|_| Some(TENANT.to_owned()));
        let tenant_apps = nodes.iter().map(per_tenant).map(app).collect();
        let tenants = nodes.iter().map(|node| node.tenant(TENANT)).collect::<Result<_, _>>()?;
        let bare_app = Router::new().route(BARE_PATH, get(bare)).with_state(());
        let browser = Browser::default();
        let mut site = Self {
            nodes,
            tenants,
            apps,
            tenant_apps,
            bare_app,
            browser,
            is_tenant: false,
            stepper,
        };
        site.sign_in()?;
        Ok(site)
    }

    fn sign_in(&mut self) -> Result<()> {
        let mut browser = Browser::default();
        self.send(0, "/login", &mut browser)?;
        self.browser = browser;
        Ok(())
    }

    fn prepare(&mut self, kind: Kind) -> Result<()> {
        self.is_tenant = kind == Kind::TenantRead;
        if self.is_tenant {
            self.sign_in()?;
        }
        if kind != Kind::CrowdedLogout {
            return Ok(());
        }
        for _ in 0..CROWD / LOGINS_AT_ONCE {
            let node = self.nodes[0].clone();
            self.stepper.run(async move {
                for _ in 0..LOGINS_AT_ONCE {
                    let session = node.new_session();
                    session.set_ack_level(Ack::Local);
                    session.sign_in(SHARED_USER)?;
                    session.save().await?;
                }
                anyhow::Ok(())
            })??;
        }
        Ok(())
    }

    /// The visitor of a login or logout. `None` for the requests of the one who is signed in.
    fn new_visitor(&self, kind: Kind, round: usize) -> Result<Option<Browser>> {
        let mut visitor = Browser::default();
        match kind {
            Kind::Bare | Kind::Read | Kind::Write | Kind::TenantRead => return Ok(None),
            Kind::Login => {}
            Kind::ReplacingLogin => _ = self.send(round, "/visit", &mut visitor)?,
            Kind::Logout => _ = self.send(round, "/login", &mut visitor)?,
            Kind::CrowdedLogout => _ = self.send(round, "/shared-login", &mut visitor)?,
        }
        Ok(Some(visitor))
    }

    /// Returns the allocations. Fails unless all nodes have the session afterwards, and none has a
    /// replaced or signed-out one.
    fn request(&mut self, kind: Kind, round: usize, visitor: Option<Browser>) -> Result<u64> {
        let is_new = visitor.is_some();
        let before = visitor.unwrap_or_else(|| self.browser.clone());
        let mut after = before.clone();
        let path = match kind {
            Kind::Bare => BARE_PATH,
            Kind::Read | Kind::TenantRead => "/read",
            Kind::Write => "/write",
            Kind::Login | Kind::ReplacingLogin => "/login",
            Kind::Logout | Kind::CrowdedLogout => "/logout",
        };
        let holders_before = self.holders(&before);
        let allocations = self.send(round, path, &mut after)?;
        let is_logout = matches!(kind, Kind::Logout | Kind::CrowdedLogout);
        let is_held = self.holders(&after) == self.nodes.len();
        ensure!(is_held || is_logout, "a node lacks the session of {kind:?}");
        if kind == Kind::ReplacingLogin || is_logout {
            ensure!(holders_before > 0 && self.holders(&before) == 0, "no session has ended");
        }
        if !is_new {
            self.browser = after;
        }
        Ok(allocations)
    }

    /// How many nodes have the session of a browser.
    fn holders(&self, browser: &Browser) -> usize {
        let id = browser.cookies.values().find_map(|value| value.parse().ok());
        let nodes = if self.is_tenant { &self.tenants } else { &self.nodes };
        id.map_or(0, |id| nodes.iter().filter(|node| node.holds(&id)).count())
    }

    /// Returns the allocations that the request has caused on all nodes.
    fn send(&self, round: usize, path: &str, browser: &mut Browser) -> Result<u64> {
        let mut request = Request::get(path);
        if !browser.cookies.is_empty() {
            let pairs = browser.cookies.iter().map(|(name, value)| format!("{name}={value}"));
            request = request.header(COOKIE, pairs.collect::<Vec<_>>().join("; "));
        }
        let request = request.body(Body::empty())?;
        let mut app = match path {
            BARE_PATH => self.bare_app.clone(),
            _ if self.is_tenant => self.tenant_apps[round % self.nodes.len()].clone(),
            _ => self.apps[round % self.nodes.len()].clone(),
        };
        let before = allocations();
        let Ok(response) = self.stepper.run(async move { app.call(request).await })?;
        let allocated = allocations() - before;
        ensure!(response.status().is_success(), "{path} is answered with {}", response.status());
        browser.store_cookies(&response);
        Ok(allocated)
    }

    fn datagrams(&self) -> u64 {
        self.nodes.iter().map(|node| node.status().network.datagrams_sent).sum()
    }
}

fn allocations() -> u64 {
    let stats = INSTRUMENTED_SYSTEM.stats();
    (stats.allocations + stats.reallocations) as u64
}

fn app(sessions: SessionLayer) -> Router {
    Router::new()
        .route("/read", get(read))
        .route("/write", get(write))
        .route("/visit", get(visit))
        .route("/login", get(login))
        .route("/shared-login", get(shared_login))
        .route("/logout", get(async |session: Session| session.sign_out()))
        .layer(sessions)
        // As `axum::serve` does. Otherwise axum builds the route anew for each request.
        .with_state(())
}

async fn bare() -> String {
    "x".repeat(10)
}

async fn read(session: Session) -> replica::Result<String> {
    session.require_user()?;
    Ok(session.get(LANGUAGE)?.unwrap_or_default())
}

async fn write(session: Session) -> replica::Result<()> {
    session.require_user()?;
    session.set(LAST_PAGE, "x".repeat(100))
}

/// Begins an anonymous session.
async fn visit(session: Session) -> replica::Result<()> {
    session.set(CART, "x".repeat(120))
}

/// A new user each time.
async fn login(session: Session) -> replica::Result<()> {
    sign_in(&session, &format!("{:016x}@example.com", fastrand::u64(..)))
}

async fn shared_login(session: Session) -> replica::Result<()> {
    sign_in(&session, SHARED_USER)
}

/// With three attributes and 200 bytes.
fn sign_in(session: &Session, user: &str) -> replica::Result<()> {
    session.sign_in(user)?;
    for (register, bytes) in [(CART, 120), (LANGUAGE, 10), (LAST_PAGE, 70)] {
        session.set(register, "x".repeat(bytes))?;
    }
    Ok(())
}
