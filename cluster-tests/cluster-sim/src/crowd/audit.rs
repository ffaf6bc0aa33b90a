//! After the repair, asks every node for what the browsers were told: their logouts and their writes.

use std::collections::BTreeSet;
use std::fmt;
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::program::node_name;

use super::balancer::{Exchange, Readiness};
use super::browser::{Browser, Stage};
use crate::choices::SECOND;
use crate::cluster::{Cluster, Isolation, Mode, Site};
use crate::pages::STRANGER;
use crate::withdrawals::WITHDRAWN;

/// Nodes wait for the holder of a lost session or write for `cluster.return_within`, and then for
/// their probation (promise P1).
const UNAVAILABLE_MAX: Duration = Duration::from_secs(120 + 60);

/// What the browsers and the balancer have seen.
#[must_use = "audit them after the repair"]
pub(crate) struct Visits {
    pub(super) browsers: Vec<Browser>,
    pub(super) readiness: Readiness,
}

/// What a fault has cost the visitors.
#[derive(Debug, Default)]
pub(crate) struct Report {
    pub(crate) users: usize,
    /// Users whom any node has taken for a guest.
    pub(crate) signed_out: usize,
    /// Users who have got an error, or have waited for more than 5 s.
    pub(crate) disrupted: usize,
    pub(crate) requests: usize,
    pub(crate) failed: usize,
    /// The successful writes of the users who are still signed in.
    pub(crate) writes: usize,
    pub(crate) lost_writes: usize,
    pub(crate) logouts: usize,
    /// A copy of their cookies opens a session.
    pub(crate) undone_logouts: usize,
    /// The sign-outs, lost writes and undone logouts that no promise excuses.
    pub(crate) broken_promises: Vec<String>,
    /// The nodes whose `/health` has ever said that they have withdrawn.
    pub(crate) withdrawn: BTreeSet<usize>,
    pub(crate) longest_outage: Duration,
}

impl Visits {
    /// The running nodes must have been one healthy cluster since they were `repaired`.
    pub(crate) fn audit(self, cluster: &Cluster, repaired: Instant) -> Result<Report> {
        let Readiness { withdrawn, longest_outage } = self.readiness;
        let mut audit = Audit {
            cluster,
            repaired,
            report: Report { withdrawn, longest_outage, ..Report::default() },
        };
        for browser in &self.browsers {
            audit.add(browser)?;
        }
        tracing::info!("{}", audit.report);
        Ok(audit.report)
    }
}

impl Report {
    pub(crate) fn check_promises(&self) -> Result<()> {
        if let Some(first) = self.broken_promises.first() {
            bail!("{} users are let down, such as {first}", self.broken_promises.len());
        }
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { users, signed_out, requests, failed, withdrawn, longest_outage, .. } = self;
        let Self { writes, lost_writes, logouts, undone_logouts, .. } = self;
        let percent = 100.0 * *failed as f64 / *requests as f64;
        write!(
            f,
            "{signed_out} of {users} users are signed out, {failed} of {requests} requests fail \
             ({percent:.1} %), {lost_writes} of {writes} writes are lost, {undone_logouts} of \
             {logouts} logouts are undone, nodes {withdrawn:?} withdraw, none is ready for \
             {longest_outage:.0?}"
        )
    }
}

struct Audit<'a> {
    cluster: &'a Cluster,
    repaired: Instant,
    report: Report,
}

impl Audit<'_> {
    fn add(&mut self, browser: &Browser) -> Result<()> {
        self.report.requests += browser.requests;
        self.report.failed += browser.failed_requests;
        self.report.signed_out += usize::from(browser.was_signed_out);
        if !matches!(browser.stage, Stage::SigningIn) {
            self.report.users += 1;
            self.report.disrupted += usize::from(browser.was_disrupted);
        }
        let has_halves = self.cluster.isolations().iter().any(|(it, _)| *it == Isolation::Halves);
        let has_kept_copy =
            browser.login.as_ref().is_some_and(|it| !self.may_have_lost_all_copies(it));
        if browser.was_signed_out
            && self.cluster.site() == Site::Port
            && !has_halves
            && has_kept_copy
        {
            self.report.broken_promises.push(format!("browser{}: is signed out", browser.user));
        }
        match &browser.stage {
            Stage::SigningIn => Ok(()),
            Stage::Clicking | Stage::SigningOut => self.check_writes(browser),
            Stage::Left { copied_cookies, logout } => {
                self.check_logout(browser, copied_cookies, logout)
            }
        }
    }

    // Tests promise P3.
    fn check_logout(
        &mut self,
        browser: &Browser,
        cookies: &CookieJar,
        logout: &Exchange,
    ) -> Result<()> {
        self.report.logouts += 1;
        if self.counts_on_all_nodes(cookies)? == [None].into() {
            return Ok(());
        }
        self.report.undone_logouts += 1;
        let Exchange { node, response, .. } = logout;
        let could_not_be_stored = response.status == 503;
        if response.body.contains(WITHDRAWN) || !(could_not_be_stored || self.may_be_lost(logout)) {
            self.report.broken_promises.push(format!(
                "browser{}: its cookies open a session after a logout on {} with {response:?}",
                browser.user,
                node_name(*node)
            ));
        }
        Ok(())
    }

    // Tests promises P2 and P4.
    fn check_writes(&mut self, browser: &Browser) -> Result<()> {
        let counts = self.counts_on_all_nodes(&browser.client.jar)?;
        let (Some(&Some(lowest)), Some(&Some(highest))) = (counts.first(), counts.last()) else {
            // A logout without an answer may have taken effect.
            let has_cookies = matches!(browser.stage, Stage::Clicking) && !browser.was_signed_out;
            if has_cookies && browser.login.as_ref().is_some_and(|it| !self.may_be_lost(it)) {
                self.report.broken_promises.push(format!(
                    "browser{}: its session is missing on a node: {counts:?}",
                    browser.user
                ));
            }
            return Ok(());
        };
        let writes = browser.writes.len();
        self.report.writes += writes;
        self.report.lost_writes += writes.saturating_sub(lowest);
        let certain = browser.writes.iter().filter(|write| !self.may_be_lost(write)).count();
        let possible = writes + browser.failed_writes;
        if lowest < certain || highest > possible {
            self.report.broken_promises.push(format!(
                "browser{}: the nodes count {counts:?} writes, instead of {certain} to {possible}",
                browser.user
            ));
        }
        Ok(())
    }

    /// True if a promise allows the loss of this write or logout.
    fn may_be_lost(&self, exchange: &Exchange) -> bool {
        self.may_have_lost_all_copies(exchange) || self.may_meet_stale_read(exchange)
    }

    /// The port has no version token. So while two halves serve, its application can read an old
    /// value and write that back, or miss the key that a logout must delete. As with Redis, so can a
    /// request that has read its key before a fault.
    fn may_meet_stale_read(&self, exchange: &Exchange) -> bool {
        if self.cluster.site() == Site::Library || exchange.sent >= self.repaired {
            return false;
        }
        self.cluster.isolations().into_iter().any(|(isolation, since)| {
            exchange.answered >= since && (isolation == Isolation::Halves || exchange.sent <= since)
        })
    }

    /// True if more nodes have lost their data since this write or logout than have acknowledged it.
    fn may_have_lost_all_copies(&self, exchange: &Exchange) -> bool {
        let acks = match self.cluster.site() {
            Site::Library => exchange.response.ack().unwrap_or_default().0,
            // The port reports none, but waits for the other nodes.
            Site::Port => 1,
        };
        let mut lost = self.cluster.nodes_lost_since(exchange.sent);
        lost.retain(|node| exchange.side.contains(node));
        // In `primary-backup`, the node that has answered may have passed the write on.
        let may_have_writer =
            self.cluster.mode == Mode::PrimaryBackup || lost.contains(&exchange.node);
        may_have_writer && lost.len() > acks as usize
    }

    /// The counters that the nodes show for these cookies. `None` stands for a node that finds no user.
    fn counts_on_all_nodes(&self, cookies: &CookieJar) -> Result<BTreeSet<Option<usize>>> {
        let mut counts = BTreeSet::new();
        for node in self.cluster.running() {
            let mut client = Client::with_jar(cookies.clone());
            let mut response = self.cluster.get(&mut client, node, "/clicks")?;
            while response.status >= 500 && self.repaired.elapsed() < UNAVAILABLE_MAX {
                sleep(SECOND);
                response = self.cluster.get(&mut client, node, "/clicks")?;
            }
            ensure!(response.status == 200, "{} answers {response:?}", node_name(node));
            counts.insert(if response.body == STRANGER {
                None
            } else {
                Some(response.body.parse()?)
            });
        }
        Ok(counts)
    }
}
