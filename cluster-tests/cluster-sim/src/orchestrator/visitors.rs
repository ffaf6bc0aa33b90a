//! Visitors who read, write, sign in and sign out on the nodes that are ready.

use anyhow::{Context as _, Result, bail, ensure};
use replica::Register;
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar, Response};
use test_support::program::node_name;

use crate::cluster::{Cluster, Mode};
use crate::pages::STRANGER;

/// Each has two devices.
const USERS: usize = 10;

const ANONYMOUS: usize = 5;

/// More than the lowest `session.session_bytes_max`.
const CART_BYTES: usize = 1_200;

const NOTE: Register<String> = Register::new("note");

/// What a setting asks to happen to visitors. They may notice nothing else.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Asks {
    Nothing,
    /// Sessions that begin on a node with the setting end early.
    ShortSessions,
    /// Once all nodes have the setting, users lose their older device.
    OneDevice,
    /// A node with the setting refuses to let large sessions grow. In `primary-backup` that
    /// includes the writes that other nodes forward to it.
    SmallSessions,
    /// A node with the setting refuses writes while it is the only member.
    SecondCopy,
    /// A node with the setting does not read the cookies of the other nodes.
    OtherCookies,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Anonymous,
    OlderDevice,
    NewestDevice,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Alive,
    AliveOrEnded,
    /// Signed out during a disturbance. Nodes that have not met yet may still serve the session (P3).
    Ending,
    Ended,
}

struct Visitor {
    kind: Kind,
    jar: CookieJar,
    expected: Expected,
    counts_sent: u64,
    counts_confirmed: u64,
}

pub(crate) struct Visitors<'a> {
    cluster: &'a Cluster,
    all: Vec<Visitor>,
    /// While the sessions do not fit, nodes may refuse requests for that reason.
    pub(crate) is_memory_short: bool,
    /// Some node has started with [`Asks::SmallSessions`].
    pub(crate) has_size_limit: bool,
    /// See [`begin_disturbance`](Self::begin_disturbance).
    is_disturbed: bool,
}

impl<'a> Visitors<'a> {
    pub(super) const fn new(cluster: &'a Cluster) -> Self {
        Self {
            cluster,
            all: Vec::new(),
            is_memory_short: false,
            has_size_limit: false,
            is_disturbed: false,
        }
    }

    /// The first visitors come to the running nodes, and two of them sign out.
    pub(crate) fn arrive(&mut self) -> Result<()> {
        let cluster = self.cluster;
        for kind in [Kind::OlderDevice, Kind::NewestDevice] {
            for user in 0..USERS {
                self.sign_in(cluster.any_running(), Asks::Nothing, user, kind)?;
            }
        }
        for _ in 0..ANONYMOUS {
            let id = cluster.call(cluster.any_running(), async |app| {
                let session = app.replica.new_session();
                session.set(NOTE, String::new())?;
                session.save().await?;
                session.id().context("the session is saved")
            })??;
            let mut jar = CookieJar::default();
            jar.apply(&format!("session={}", id.to_cookie()));
            self.add(Kind::Anonymous, jar, Expected::Alive);
        }
        for number in 0..2 {
            self.request(number, cluster.any_running(), Asks::Nothing, "/logout")?;
        }
        Ok(())
    }

    /// One request of any visitor, to a node whose settings ask for `asks`.
    pub(super) fn visit(&mut self, node: usize, asks: Asks) -> Result<()> {
        if self.all.is_empty() {
            return Ok(());
        }
        let number = fastrand::usize(..self.all.len());
        if asks == Asks::OtherCookies {
            // The node sees a stranger. The cookies must still work on the other nodes.
            let mut client = Client::with_jar(self.all[number].jar.clone());
            self.cluster.get(&mut client, node, "/count")?;
            self.all[number].jar = client.jar;
            return Ok(());
        }
        // A node that cannot rule a session out accepts its logout, so that would prove nothing.
        let may_log_out = !self.is_disturbed || self.all[number].expected != Expected::Ended;
        match fastrand::u8(..20) {
            0 if may_log_out => self.request(number, node, asks, "/logout"),
            1..4 => self.sign_in(node, asks, self.all.len(), Kind::NewestDevice),
            4..12 => self.request(number, node, asks, "/incr"),
            12..16 if self.all[number].expected == Expected::Alive => self.open_form(number, node),
            _ => self.request(number, node, asks, "/count"),
        }
    }

    /// When all is well: a new user signs in and writes on this node, and every visitor reads.
    pub(crate) fn check_on(&mut self, node: usize) -> Result<()> {
        self.is_memory_short = false;
        self.has_size_limit = false;
        let newcomer = self.all.len();
        self.sign_in(node, Asks::Nothing, newcomer, Kind::NewestDevice)?;
        self.request(newcomer, node, Asks::Nothing, "/incr")?;
        (0..self.all.len())
            .try_for_each(|number| self.request(number, node, Asks::Nothing, "/count"))
    }

    pub(crate) fn allow_end_of(&mut self, kind: Kind) {
        for visitor in &mut self.all {
            if visitor.kind == kind && visitor.expected == Expected::Alive {
                visitor.expected = Expected::AliveOrEnded;
            }
        }
    }

    /// Sessions and their writes may be gone for good. Logouts must hold.
    pub(crate) fn allow_loss(&mut self) {
        for visitor in &mut self.all {
            visitor.counts_confirmed = 0;
            if visitor.expected == Expected::Alive {
                visitor.expected = Expected::AliveOrEnded;
            }
        }
    }

    /// From now on, no node needs to be ready, and any visitor may get 503 or count as signed out.
    /// Earlier logouts must hold.
    pub(crate) const fn begin_disturbance(&mut self) {
        self.is_disturbed = true;
    }

    /// From now on, the sessions must be back, and the logouts of the disturbance must hold too.
    pub(crate) fn end_disturbance(&mut self) {
        self.is_disturbed = false;
        for visitor in &mut self.all {
            if visitor.expected == Expected::Ending {
                visitor.expected = Expected::Ended;
            }
        }
    }

    pub(super) const fn is_disturbed(&self) -> bool {
        self.is_disturbed
    }

    /// True if some visitor gets 503 from this node.
    pub(crate) fn is_any_refused_by(&self, node: usize) -> Result<bool> {
        for visitor in &self.all {
            let mut client = Client::with_jar(visitor.jar.clone());
            if self.cluster.get(&mut client, node, "/count")?.status == 503 {
                return Ok(true);
            }
        }
        Ok(false)
    }

    fn add(&mut self, kind: Kind, jar: CookieJar, expected: Expected) {
        self.all.push(Visitor { kind, jar, expected, counts_sent: 0, counts_confirmed: 0 });
    }

    fn sign_in(&mut self, node: usize, asks: Asks, user: usize, kind: Kind) -> Result<()> {
        let mut client = Client::new();
        let path = format!("/login?user=u{user}&cart={}", "x".repeat(CART_BYTES));
        let response = self.cluster.get(&mut client, node, &path)?;
        if response.status != 200 {
            let may_refuse = self.may_refuse_write(asks, &response);
            ensure!(may_refuse, "a login {}", describe(self.cluster, node, &response)?);
        } else if asks == Asks::ShortSessions {
            self.add(kind, client.jar, Expected::AliveOrEnded);
        } else {
            self.add(kind, client.jar, Expected::Alive);
        }
        Ok(())
    }

    /// A page with a form gives a stranger new cookies. So even in a disturbance, a visitor who
    /// counts as signed out on such a page stays signed out.
    fn open_form(&mut self, number: usize, node: usize) -> Result<()> {
        let visitor = &mut self.all[number];
        let mut client = Client::with_jar(visitor.jar.clone());
        let response = self.cluster.get(&mut client, node, "/page?form")?;
        visitor.jar = client.jar;
        let is_right = match response.status {
            200 => response.body != STRANGER,
            status => status == 503 && self.is_disturbed,
        };
        if !is_right {
            let answer = describe(self.cluster, node, &response)?;
            bail!("a form of visitor {number} ({:?}) {answer}", visitor.kind);
        }
        Ok(())
    }

    fn request(&mut self, number: usize, node: usize, asks: Asks, path: &str) -> Result<()> {
        let mut client = Client::with_jar(self.all[number].jar.clone());
        let response = self.cluster.get(&mut client, node, path)?;
        let may_refuse = path != "/count" && self.may_refuse_write(asks, &response);
        let visitor = &mut self.all[number];
        let Visitor { kind, expected, .. } = *visitor;
        visitor.counts_sent += u64::from(path == "/incr");
        let is_right = match (response.status, path) {
            (200, _) if expected == Expected::Ended => false,
            _ if self.is_disturbed => visitor.record_disturbed(path, response.status, client.jar),
            (401, _) => expected != Expected::Alive,
            (200, "/logout") => {
                visitor.expected = Expected::Ended;
                true
            }
            (200, _) => {
                visitor.jar = client.jar;
                visitor.counts_confirmed += u64::from(path == "/incr");
                (visitor.counts_confirmed..=visitor.counts_sent)
                    .contains(&response.body.parse::<u64>()?)
            }
            (_, "/logout") if expected == Expected::Alive => {
                visitor.expected = Expected::AliveOrEnded;
                may_refuse
            }
            _ => may_refuse,
        };
        if !is_right {
            let answer = describe(self.cluster, node, &response)?;
            bail!("{path} of visitor {number} ({kind:?}, {expected:?}) {answer}");
        }
        Ok(())
    }

    fn may_refuse_write(&self, asks: Asks, response: &Response) -> bool {
        match response.status {
            413 if self.cluster.mode == Mode::PrimaryBackup => self.has_size_limit,
            413 => asks == Asks::SmallSessions,
            503 if self.is_disturbed => true,
            503 if asks == Asks::SecondCopy => self.cluster.running().len() <= 2,
            503 => self.is_memory_short && response.body.contains("memory"),
            _ => false,
        }
    }
}

impl Visitor {
    /// Takes note of a response during a disturbance. Returns false if its status is wrong even then.
    fn record_disturbed(&mut self, path: &str, status: u16, jar: CookieJar) -> bool {
        match (status, path) {
            // After 401 a user believes to be signed out too.
            (200 | 401, "/logout") if self.expected != Expected::Ended => {
                self.expected = Expected::Ending;
            }
            (503, "/logout") if self.expected == Expected::Alive => {
                self.expected = Expected::AliveOrEnded;
            }
            (200, _) => {
                self.jar = jar;
                self.counts_confirmed += u64::from(path == "/incr");
            }
            (401 | 503, _) => {}
            _ => return false,
        }
        true
    }
}

fn describe(cluster: &Cluster, node: usize, response: &Response) -> Result<String> {
    let Response { status, body, .. } = response;
    let health = cluster.status(node)?.health;
    Ok(format!("gets {status} {body:?} from {}, which says {health:?}", node_name(node)))
}

/// Users sign in and go away, until the first node holds this many bytes.
pub(crate) fn fill(cluster: &Cluster, bytes: usize) -> Result<()> {
    // Each of the 16 shards has its own part of the limit. With a few large sessions, chance would
    // fill one shard while the node is half empty.
    const SESSIONS: usize = 1_000;
    const USERS_PER_WAVE: usize = 20;
    while cluster.status(0)?.bytes < bytes {
        let wave = fastrand::u32(..);
        cluster.call(0, async move |app| {
            for user in 0..USERS_PER_WAVE {
                let session = app.replica.new_session();
                session.sign_in(&format!("away-{wave}-{user}"))?;
                session.set(NOTE, "x".repeat(bytes / SESSIONS))?;
                session.save().await?;
            }
            anyhow::Ok(())
        })??;
    }
    Ok(())
}
