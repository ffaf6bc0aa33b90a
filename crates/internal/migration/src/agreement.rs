//! Stops a port that would look for the keys on another side than the other ports do.
//!
//! After the first move, the phase in the cluster says who has the keys. Before it, the ports with
//! `resp.move_from` keep a *claim* there. A port without the setting yields to the claim, unless the
//! cluster has keys of its own. Then it *objects*, and the port with the setting yields. Both marks
//! expire, so a setting can be taken back.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures_util::future::BoxFuture;
use keyspace::{Condition, DATABASES, Expiry, Key};
use replica::Replica;
use replica::keyspace::{Keyspace, PortRisk, report_port_risk};
use resp::Reply;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use crate::participant::{POLL_INTERVAL, stored_phase};
use crate::{Contact, Migration, Side};

/// No client can select the database of these keys.
const CLAIM: Key<'static> = Key { database: DATABASES, name: b"claim" };
const OBJECTION: Key<'static> = Key { database: DATABASES, name: b"objection" };

/// The values of a claim: ports may still object, or it is too late for that.
const OPEN: &[u8] = b"open";
const SETTLED: &[u8] = b"settled";

/// A mark outlasts the restart of the only port that renews it.
const MARK_LIFE: Expiry = Expiry::InMs(10_000);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(3);

/// How long a claim stays open: several polls of the other ports.
const OBJECTION_TIMEOUT: Duration = Duration::from_secs(2);

/// A port that has served keys for this long does not even yield to a settled claim, which then
/// comes from a node that has started apart from the cluster.
const ESTABLISHED_AFTER: Duration = Duration::from_secs(10);

/// How long the first replies of a port wait for its first look at the marks.
const FIRST_LOOK_TIMEOUT: Duration = Duration::from_millis(250);

/// Whether this port may serve.
#[derive(Default)]
pub struct Agreement {
    verdict: watch::Sender<Verdict>,
    /// True once a client has met the refusal of this port.
    has_refused: AtomicBool,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Verdict {
    #[default]
    Unknown,
    Serves,
    Yields(PortRisk),
}

/// Reads and renews the marks for one port.
struct Watcher<'a> {
    keyspace: &'a Keyspace,
    migration: Option<&'a Migration>,
    /// Since when this port serves the keys of the cluster.
    serving_since: Option<Instant>,
    /// This port had been running, without keys, when it began to yield.
    was_idle: bool,
    /// When this port has begun its claim.
    claimed: Option<Instant>,
    is_settled: bool,
    /// When this port has last written its mark.
    renewed: Option<Instant>,
}

impl Agreement {
    /// True if commands need no [guard](Self::guard).
    pub fn serves(&self) -> bool {
        *self.verdict.borrow() == Verdict::Serves
    }

    /// Runs a command unless the port yields. Before its first look, the command runs at once, so that
    /// a starting node does not wait twice; at worst it changes the side that no client reads.
    ///
    /// # Errors
    /// Why the port yields.
    pub async fn guard(&self, work: BoxFuture<'static, Reply>) -> Result<Reply, PortRisk> {
        if let Some(risk) = self.yields_for() {
            self.has_refused.store(true, Ordering::Relaxed);
            return Err(risk);
        }
        let reply = work.await;
        if !matches!(reply, Reply::Error(_)) {
            let mut verdict = self.verdict.subscribe();
            let _ =
                timeout(FIRST_LOOK_TIMEOUT, verdict.wait_for(|it| *it != Verdict::Unknown)).await;
        }
        self.yields_for().map_or(Ok(reply), Err)
    }

    pub(crate) fn yields_for(&self) -> Option<PortRisk> {
        match *self.verdict.borrow() {
            Verdict::Yields(risk) => Some(risk),
            Verdict::Unknown | Verdict::Serves => None,
        }
    }
}

/// Keeps the [`Agreement`] of a port, and its entry in the node's list of risks, up to date.
pub async fn watch_other_ports(
    agreement: Arc<Agreement>,
    replica: Replica,
    keyspace: Keyspace,
    migration: Option<Arc<Migration>>,
) {
    let replica = &replica;
    let mut watcher = Watcher {
        keyspace: &keyspace,
        migration: migration.as_deref(),
        serving_since: None,
        was_idle: false,
        claimed: None,
        is_settled: false,
        renewed: None,
    };
    let mut risk = None;
    loop {
        match watcher.look().await {
            Ok(found) => risk = found,
            Err(_) if replica.health().is_ready() => {}
            Err(_) => {
                sleep(FIRST_LOOK_TIMEOUT / 4).await;
                continue;
            }
        }
        // The first node of a rollout of the setting must not take all others out of the balancer
        // while their applications still use the Redis directly.
        let is_unused = watcher.was_idle && !agreement.has_refused.load(Ordering::Relaxed);
        if risk == Some(PortRisk::LacksMoveFrom) && is_unused {
            report_port_risk(replica, Some(PortRisk::OtherPortForwards));
        } else {
            report_port_risk(replica, risk);
        }
        agreement.verdict.send_replace(match risk {
            Some(risk) if risk.stops_port() => Verdict::Yields(risk),
            Some(_) | None => Verdict::Serves,
        });
        match &migration {
            Some(migration) => {
                let before = migration.state();
                let _ =
                    timeout(POLL_INTERVAL, migration.wait_until(|it| it.state() != before)).await;
            }
            None => sleep(POLL_INTERVAL).await,
        }
    }
}

impl Watcher<'_> {
    async fn look(&mut self) -> keyspace::Result<Option<PortRisk>> {
        let Some(migration) = self.migration else {
            return match stored_phase(self.keyspace).await? {
                0 => self.answer_claim().await,
                phase if Side::in_phase(phase) == Side::Redis => Ok(Some(PortRisk::LacksMoveFrom)),
                _ => Ok(None),
            };
        };
        let has_move_from = migration.upstream.has_keys_at_first();
        if migration.state().reported_phase > 0 {
            let is_left = has_move_from && migration.side() == Side::Cluster;
            Ok(is_left.then_some(PortRisk::MoveFromLeft))
        } else if has_move_from {
            self.claim(migration).await
        } else {
            self.answer_claim().await
        }
    }

    /// For a port that passes its commands to the Redis.
    async fn claim(&mut self, migration: &Migration) -> keyspace::Result<Option<PortRisk>> {
        let keyspace = self.keyspace;
        if self.claimed.is_none() {
            // Either side may yet tell of an earlier move, and the cluster of its keys.
            let has_answers =
                migration.knows_side() && migration.state().redis == Contact::Answering;
            if !has_answers || timeout(POLL_INTERVAL, migration.replica.ready()).await.is_err() {
                return Ok(None);
            }
        }
        let claimed = *self.claimed.get_or_insert_with(Instant::now);
        if !self.is_settled {
            let is_unopposed =
                claimed.elapsed() >= OBJECTION_TIMEOUT && keyspace.peek(OBJECTION).await?.is_none();
            self.is_settled = is_unopposed
                || keyspace.peek(CLAIM).await?.as_deref() == Some(SETTLED)
                || !keyspace.holds_keys().await;
            self.renewed = None;
        }
        self.renew(CLAIM, if self.is_settled { SETTLED } else { OPEN }).await;
        // If a move has ended during this look, the keys in the cluster are those of this port.
        let hides_keys = !self.is_settled && migration.state().reported_phase == 0;
        Ok(hides_keys.then_some(PortRisk::HidesKeys))
    }

    /// For a port that serves the keys of the cluster.
    async fn answer_claim(&mut self) -> keyspace::Result<Option<PortRisk>> {
        let keyspace = self.keyspace;
        let claim = keyspace.peek(CLAIM).await?;
        let serving_since = *self.serving_since.get_or_insert_with(Instant::now);
        let Some(claim) = claim else { return Ok(None) };
        if claim == OPEN
            || (serving_since.elapsed() >= ESTABLISHED_AFTER && keyspace.holds_keys().await)
        {
            self.renew(OBJECTION, b"").await;
            return Ok(Some(PortRisk::OtherPortForwards));
        }
        self.was_idle |= serving_since.elapsed() >= ESTABLISHED_AFTER;
        self.serving_since = None;
        Ok(Some(PortRisk::LacksMoveFrom))
    }

    /// After a failure, the next look tries again.
    async fn renew(&mut self, mark: Key<'_>, value: &[u8]) {
        if self.renewed.is_none_or(|renewed| renewed.elapsed() >= RENEWAL_INTERVAL)
            && self.keyspace.set(mark, value, MARK_LIFE, Condition::Always).await.is_ok()
        {
            self.renewed = Some(Instant::now());
        }
    }
}
