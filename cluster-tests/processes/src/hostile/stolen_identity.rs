//! An attacker with the certificate of a member and a copy of its introduction. It takes the place
//! of the stopped process and stays a member, because it sends heartbeats and valid responses
//! beside its attacks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use anyhow::{Context as _, Result};
use bytes::Bytes;
use membership_machine::MembershipMessage;
use protocol::wire::{Frame, Hello};
use protocol::{MemberName, Message};
use session::Incarnation;
use tokio::sync::mpsc::{self, Sender};
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep_until, timeout};
use transport::hostile::{HostileLink, HostileStream};
use transport::issue::CertAndKey;
use transport::{
    Endpoint, EndpointConfig, Event, Identity, Limits, PeerAddress, RevocationPaths, TlsPaths,
};

use super::attack::{Attack, AttackContext};
use crate::cluster::{Cluster, Nodes as _, node_name};

const BURST_INTERVAL: Duration = Duration::from_millis(5);

/// A little shorter than the interval of real members.
const HEARTBEAT_INTERVAL: Duration = Duration::from_millis(400);

/// Delay of the attack on each new link. Nodes look at their links ten times a second, and remove a
/// member unless the leader and another node have seen it connected at the same time within 2 s.
const ATTACK_DELAY: Duration = Duration::from_millis(500);

/// Frames that may wait for a lane.
const QUEUE_MAX: usize = 256;

const LINK_TIMEOUT: Duration = Duration::from_secs(2);

const RECONNECT_INTERVAL: Duration = Duration::from_millis(20);

const INTRODUCTION_TIMEOUT: Duration = Duration::from_secs(10);

const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

/// Sessions that the attacker remembers.
const SESSIONS_MAX: usize = 4_096;

/// A close reason that once made nodes end their own process.
const CLOSE_REASON: &str = "a later start of this node is known";

/// Shards of each node.
const SHARDS: u16 = 16;

/// The counters of an attack on one node.
#[derive(Debug, Default)]
pub(crate) struct AttackCounters {
    /// Frames or streams that were sent.
    pub(crate) sent: AtomicU64,
    pub(crate) links: AtomicU64,
    pub(crate) links_closed_by_node: AtomicU64,
    /// Those of them on which the node had heard nothing for seconds.
    pub(crate) links_closed_as_silent: AtomicU64,
    /// Frames received from the node.
    pub(crate) received: AtomicU64,
}

fn increment(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

/// An attack on several nodes. Dropping this stops it.
#[derive(Debug)]
pub struct RunningAttack {
    /// The counters of each node, in the order in which the nodes were given.
    pub(crate) counters: Vec<Arc<AttackCounters>>,
    tasks: Vec<JoinHandle<()>>,
}

impl RunningAttack {
    pub(crate) fn is_over(&self) -> bool {
        self.tasks.iter().all(JoinHandle::is_finished)
    }

    /// One counter of each node.
    pub(crate) fn each(&self, counter: fn(&AttackCounters) -> &AtomicU64) -> Vec<u64> {
        self.counters.iter().map(|all| counter(all).load(Ordering::Relaxed)).collect()
    }
}

impl Drop for RunningAttack {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// A certificate with a matching introduction.
#[derive(Debug)]
pub struct StolenIdentity {
    name: MemberName,
    certificate: CertAndKey,
    pub introduction: Bytes,
    own: Incarnation,
    /// Identifies the start of the attacker's process.
    process: AtomicU64,
}

impl StolenIdentity {
    /// Steals the identity of a running member. `unused` is a node that does not run; the member
    /// introduces itself to it.
    pub async fn of_member(cluster: &Cluster, member: usize, unused: usize) -> Result<Self> {
        let introduction = introduction_of(cluster, member, unused).await?;
        let own = Incarnation(cluster.counter(member, "incarnation")?);
        Self::new(cluster, member, introduction, own)
    }

    /// Steals the certificate of a node that never ran. Copies the introduction of `member`, with
    /// another incarnation.
    pub async fn of_unused_node(cluster: &Cluster, unused: usize, member: usize) -> Result<Self> {
        let copied = introduction_of(cluster, member, unused).await?;
        let copied = Hello::decode(&copied).ok().context("cannot decode the introduction")?;
        let own = Incarnation(copied.incarnation.0.wrapping_add(unused as u64));
        let introduction = Hello { incarnation: own, ..copied }.encode().into();
        Self::new(cluster, unused, introduction, own)
    }

    fn new(cluster: &Cluster, node: usize, introduction: Bytes, own: Incarnation) -> Result<Self> {
        let TlsPaths { cert, key, .. } = tls_paths(cluster, node);
        let [cert_pem, key_pem] = [std::fs::read_to_string(cert)?, std::fs::read_to_string(key)?];
        let certificate = CertAndKey { cert_pem, key_pem };
        let name = node_name(node).as_str().into();
        let process = AtomicU64::new(fastrand::u64(1..));
        Ok(Self { name, certificate, introduction, own, process })
    }

    pub(crate) const fn incarnation(&self) -> Incarnation {
        self.own
    }

    /// Pretends that the attacker's process has restarted. Then nodes accept a new link even if
    /// they do not know that the old one has ended.
    pub fn restart(&self) {
        self.process.store(fastrand::u64(1..), Ordering::Relaxed);
    }

    /// Opens a link with any introduction.
    pub async fn connect(&self, node: SocketAddr, introduction: Bytes) -> Result<HostileLink> {
        let process = self.process.load(Ordering::Relaxed);
        let link = HostileLink::establish(node, &self.certificate, process, introduction);
        Ok(timeout(LINK_TIMEOUT, link).await??)
    }

    /// Attacks nodes until a given time, each at the given address. Without an attack, only keeps
    /// the links open like a correct member. Call this within a tokio runtime.
    pub fn attack(
        self: &Arc<Self>,
        cluster: &Cluster,
        victims: &[(usize, SocketAddr)],
        attack: Option<Attack>,
        until: Instant,
    ) -> Result<RunningAttack> {
        let mut running = RunningAttack { counters: Vec::new(), tasks: Vec::new() };
        for &(victim, address) in victims {
            let context = AttackContext {
                victim: Incarnation(cluster.counter(victim, "incarnation")?),
                name: self.name.clone(),
                own: self.own,
                generation: cluster.counter(victim, "generation")?,
                epoch: cluster.counter(victim, "epoch")?,
                shards: SHARDS,
                sessions: Vec::new(),
                snapshot: None,
            };
            let counters = Arc::new(AttackCounters::default());
            running.counters.push(Arc::clone(&counters));
            let (random, number) = (fastrand::Rng::new(), 0);
            let attacker = Attacker { attack, context, counters, number, random, until };
            running.tasks.push(tokio::spawn(attacker.run(Arc::clone(self), address)));
        }
        Ok(running)
    }
}

/// The attack on one node, over all of its links.
struct Attacker {
    attack: Option<Attack>,
    context: AttackContext,
    counters: Arc<AttackCounters>,
    /// Messages sent so far.
    number: u64,
    random: fastrand::Rng,
    until: Instant,
}

impl Attacker {
    /// Opens one link after another, each until the node closes it.
    async fn run(mut self, identity: Arc<StolenIdentity>, node: SocketAddr) {
        let mut reconnect = interval(RECONNECT_INTERVAL);
        reconnect.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while Instant::now() < self.until {
            reconnect.tick().await;
            let introduction = identity.introduction.clone();
            let Ok(link) = identity.connect(node, introduction).await else { continue };
            increment(&self.counters.links);
            if self.use_link(link).await {
                increment(&self.counters.links_closed_by_node);
            }
        }
    }

    /// Attacks over one link. Returns true if the node closed it.
    async fn use_link(&mut self, mut link: HostileLink) -> bool {
        let reads_responses = self.attack != Some(Attack::UnreadResponses);
        let mut received = if reads_responses { link.receive_frames() } else { None };
        let HostileLink { control, data, lanes, .. } = link;
        let lanes = lanes.map(|lane| LaneWriter::start(lane, Arc::clone(&self.counters)));
        let start = Instant::now() + ATTACK_DELAY;
        let (mut heartbeat, mut burst) =
            (interval(HEARTBEAT_INTERVAL), interval_at(start, BURST_INTERVAL));
        burst.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let closes_link = self.attack == Some(Attack::CloseReasons);
        let on_lanes = if closes_link { None } else { self.attack };
        loop {
            tokio::select! {
                reason = control.closed() => {
                    // A node that waits for a silent member also probes its port, where the attacker
                    // does not listen (rule F4).
                    let reason = reason.to_string();
                    if reason.contains("does not answer") || reason.contains("nothing listens") {
                        increment(&self.counters.links_closed_as_silent);
                    }
                    return true;
                }
                () = sleep_until(self.until) => return false,
                () = sleep_until(start), if closes_link => {
                    control.close_as_name_in_use(CLOSE_REASON);
                    data.close_as_name_in_use(CLOSE_REASON);
                    increment(&self.counters.sent);
                    return false;
                }
                _ = heartbeat.tick() => {
                    // If the queue is full, it already contains heartbeats.
                    let _ = lanes[0].valid.try_send(self.context.heartbeat());
                }
                Some((lane, frame)) = receive(&mut received) => {
                    increment(&self.counters.received);
                    respond(&mut self.context, &lanes[lane], &frame);
                }
                _ = burst.tick(), if on_lanes.is_some() => {
                    let Some(attack) = on_lanes else { continue };
                    for _ in 0..attack.profile().burst {
                        let (lane, bytes) =
                            self.context.next(attack, self.number, &mut self.random);
                        self.number += u64::from(lanes[lane].invalid.try_send(bytes).is_ok());
                    }
                }
            }
        }
    }
}

/// The queues of a lane. Valid frames go first, because a member that does not answer is removed.
struct LaneWriter {
    valid: Sender<Vec<u8>>,
    invalid: Sender<Vec<u8>>,
}

impl LaneWriter {
    fn start(mut lane: HostileStream, counters: Arc<AttackCounters>) -> Self {
        let (valid, mut valid_frames) = mpsc::channel(QUEUE_MAX);
        let (invalid, mut invalid_frames) = mpsc::channel(QUEUE_MAX);
        tokio::spawn(async move {
            loop {
                let (bytes, is_valid): (Vec<u8>, bool) = tokio::select! {
                    biased;
                    Some(bytes) = valid_frames.recv() => (bytes, true),
                    Some(bytes) = invalid_frames.recv() => (bytes, false),
                    else => return,
                };
                if lane.send(&bytes).await.is_err() {
                    return;
                }
                if !is_valid {
                    increment(&counters.sent);
                }
            }
        });
        Self { valid, invalid }
    }
}

async fn receive(frames: &mut Option<mpsc::Receiver<(usize, Bytes)>>) -> Option<(usize, Bytes)> {
    match frames {
        Some(frames) => frames.recv().await,
        None => std::future::pending().await,
    }
}

/// Responds like a correct member, and remembers what the node revealed.
fn respond(context: &mut AttackContext, lane: &LaneWriter, frame: &[u8]) {
    let envelope = match Frame::decode(frame) {
        Ok(Frame::Envelope(envelope)) => envelope,
        Ok(Frame::MembershipMessage(message)) => {
            if let Some(MembershipMessage::ClusterSnapshot(snapshot)) =
                membership::decode_message(&message)
            {
                context.snapshot = Some(*snapshot);
            }
            return;
        }
        Ok(
            Frame::Heartbeat(_) | Frame::Publication(_) | Frame::Profile(_) | Frame::ListReport(_),
        )
        | Err(_) => return,
    };
    (context.generation, context.epoch) = (envelope.generation, envelope.epoch);
    if let Message::Deltas(batch) = &envelope.message {
        let room = SESSIONS_MAX.saturating_sub(context.sessions.len());
        context.sessions.extend(batch.deltas.iter().map(|delta| delta.key).take(room));
    }
    if let Some(response) = context.response(envelope.message) {
        // If the queue is full, the node asks again.
        let _ = lane.valid.try_send(super::frame(&context.encode(envelope.shard, response)));
    }
}

fn tls_paths(cluster: &Cluster, node: usize) -> TlsPaths {
    let folder = cluster.path(&node_name(node));
    let [ca, cert, key] = ["ca.pem", "node.pem", "node.key"].map(|file| folder.join(file));
    TlsPaths { ca, cert, key }
}

/// Connects in the place of the node `unused`, and returns the introduction of `member`.
async fn introduction_of(cluster: &Cluster, member: usize, unused: usize) -> Result<Bytes> {
    let status = cluster.status(member)?;
    let cluster_name = status["cluster"].as_str().context("the status names no cluster")?;
    let (name, address) = (node_name(member).parse()?, cluster.quic(member).to_string());
    let (endpoint, mut events) = Endpoint::start(EndpointConfig {
        listen: cluster.quic(unused),
        identity: Identity::load(&tls_paths(cluster, unused), &cluster_name.parse()?)?,
        hello: Bytes::from_static(b"unused"),
        peers: vec![PeerAddress { name, address }],
        strangers_max: 0,
        limits: Limits::default(),
        revocation: RevocationPaths::default(),
        reload_interval: transport::RELOAD_INTERVAL_DEFAULT,
    })?;
    let introduction = async {
        loop {
            match events.next().await? {
                Event::Up { hello, .. } => return Some(hello),
                Event::Down { .. } | Event::Frame { .. } => {}
            }
        }
    };
    let introduction = timeout(INTRODUCTION_TIMEOUT, introduction).await;
    endpoint.shutdown(SHUTDOWN_TIMEOUT).await;
    introduction.context("the member does not answer")?.context("the endpoint has stopped")
}
