//! The endpoint: one UDP socket, the links with all peers, and the public API.

mod accept;
pub(crate) mod handshakes;
pub(crate) mod identify;
mod own_handshakes;
mod peers;
pub(crate) mod socket;

use std::fmt::Display;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::RwLock;
use quinn::{Connection, TokioRuntime};
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::timeout_at;

use crate::counters::{Counters, Meters, Refusal, RefusalLog, count};
use crate::endpoint::identify::IdentifyError;
use crate::endpoint::own_handshakes::OwnHandshakes;
use crate::endpoint::peers::Peers;
use crate::endpoint::socket::CountingSocket;
use crate::error::{SendError, StartError, TlsError};
use crate::event::{Close, DownReason, Event};
use crate::limits::{CLOSE_WAIT_MAX, DATAGRAM_BYTES_MAX, HELLO_BYTES_MAX, Limits};
use crate::link::inbox::Inbox;
use crate::link::lane::Lane;
use crate::link::pair::Peer;
use crate::name::{ClusterName, NodeName};
use crate::operators::{OperatorQueue, Operators};
use crate::probe::{Obstacle, Probes};
use crate::tls::Settings;
use crate::tls::identity::{Holder, Identity};
use crate::tls::problem::CertificateProblem;
use crate::tls::reload;
use crate::tls::revocation::Revocations;
use crate::tls::revocation::files::{self, Files, RevocationPaths};
use crate::tls::secret::Secret;
use crate::{frame, random, tls};

/// Default interval for checking the certificate files.
pub const RELOAD_INTERVAL_DEFAULT: Duration = Duration::from_secs(30);

/// The fraction of the shutdown time in which queued frames are still sent.
const FLUSH_FRACTION: f64 = 0.9;

/// The name and address of a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerAddress {
    /// Node name; the certificate of the peer must contain it.
    pub name: NodeName,
    /// `host:port`, resolved again at each attempt.
    pub address: String,
}

/// Configuration of an endpoint.
#[derive(Debug, Clone)]
pub struct EndpointConfig {
    /// UDP address to listen on; port 0 lets the system choose.
    pub listen: SocketAddr,
    /// Identity of this node. Only nodes of the same cluster are accepted.
    pub identity: Identity,
    /// Sent to each peer when connecting; at most [`HELLO_BYTES_MAX`] bytes.
    pub hello: Bytes,
    /// The peers. An entry for this node itself is ignored.
    pub peers: Vec<PeerAddress>,
    /// Maximum number of strangers: nodes of this cluster that connect without being in the list of
    /// peers. They get a link like peers, but are never dialled, and are forgotten when the link
    /// ends. 0 refuses all strangers.
    pub strangers_max: usize,
    /// Limits of memory, connections and time.
    pub limits: Limits,
    /// Lists of revoked certificates.
    pub revocation: RevocationPaths,
    /// How often the certificate and revocation list files are checked for changes.
    pub reload_interval: Duration,
}

/// Manages the links with all peers. Clones share the same endpoint. Use
/// [`shutdown`](Self::shutdown) for a clean stop: if the last clone is dropped, the endpoint stops
/// at once.
#[derive(Debug, Clone)]
pub struct Endpoint {
    shared: Arc<Shared>,
    _guard: Arc<StopOnDrop>,
}

/// Receives the events of an endpoint, or of a subset of its peers, one by one. See [`Event`].
#[derive(Debug)]
pub struct Events {
    inbox: Arc<Inbox>,
}

/// Status of a peer or a stranger.
#[derive(Debug, Clone)]
pub struct PeerStatus {
    /// The node.
    pub name: NodeName,
    /// The dialled address; `None` for a stranger.
    pub address: Option<String>,
    /// The address of its process; `None` while there is no link.
    pub remote: Option<SocketAddr>,
    /// True while there is a link.
    pub up: bool,
    /// Why there is no link, if known, such as `no answer from n2 on UDP 192.0.2.7:7001`.
    pub last_error: Option<String>,
    /// True if it refuses this process because another one runs under the same name.
    pub name_in_use: bool,
    /// True if one side has refused or cut the previous link or attempt, so a process ran there.
    pub was_refused: bool,
    /// Round trip time; `None` while there is no link.
    pub rtt: Option<Duration>,
}

/// State shared by the tasks of one endpoint.
#[derive(Debug)]
pub(crate) struct Shared {
    /// The runtime for all tasks, no matter which thread starts them.
    runtime: Handle,
    pub(crate) endpoint: quinn::Endpoint,
    pub(crate) local_addr: SocketAddr,
    pub(crate) name: NodeName,
    pub(crate) cluster: ClusterName,
    /// Random number of this process start. Peers use it to recognise a restart.
    pub(crate) instance: u64,
    pub(crate) hello: Bytes,
    pub(crate) limits: Limits,
    pub(crate) settings: RwLock<Settings>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) peers: Peers,
    own_handshakes: OwnHandshakes,
    pub(crate) operator_queue: OperatorQueue,
    inboxes: Inboxes,
    pub(crate) meters: Arc<Meters>,
    probes: Arc<Probes>,
    refusal_log: RefusalLog,
    stopping: watch::Sender<bool>,
}

impl Endpoint {
    /// Binds the socket and starts to connect to the peers. One receiver gets all events.
    ///
    /// # Errors
    /// Same as [`start_parallel`](Self::start_parallel).
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub fn start(config: EndpointConfig) -> Result<(Self, Events), StartError> {
        let (endpoint, mut events) = Self::start_parallel(config, 1)?;
        Ok((endpoint, events.remove(0)))
    }

    /// Binds the socket and starts to connect to the peers. Several tasks can handle the events at
    /// the same time: the peers are divided among the `readers`, so all events of a peer go to the
    /// same reader.
    ///
    /// # Errors
    /// Each [`StartError`] names the problem and the remedy.
    ///
    /// # Panics
    /// Outside of a tokio runtime with time and I/O enabled.
    pub fn start_parallel(
        config: EndpointConfig,
        readers: usize,
    ) -> Result<(Self, Vec<Events>), StartError> {
        if config.hello.len() > HELLO_BYTES_MAX {
            return Err(StartError::Hello { bytes: config.hello.len() });
        }
        let meters = Arc::new(Meters::default());
        let settings = Settings::new(&config.identity, &config.limits).map_err(TlsError::from)?;
        let probes = Arc::<Probes>::default();
        let endpoint = listen(&config, &settings, meters.clone(), probes.clone())?;
        let address = config.listen;
        let local_addr =
            endpoint.local_addr().map_err(|source| StartError::Listen { address, source })?;
        let inboxes = Inboxes((0..readers.max(1)).map(|_| Arc::default()).collect());
        let authorities = config.identity.credentials.authorities.clone();
        let revocations = Arc::new(Revocations::new(authorities));
        // Load the revocation lists before accepting connections.
        let revocation_files = Files::open(config.revocation, &revocations);
        let shared = Arc::new(Shared {
            runtime: Handle::current(),
            endpoint,
            local_addr,
            name: config.identity.name().clone(),
            cluster: config.identity.cluster().clone(),
            instance: random::nonzero()?,
            hello: config.hello,
            limits: config.limits,
            settings: RwLock::new(settings),
            revocations,
            peers: Peers::new(config.strangers_max),
            own_handshakes: OwnHandshakes::default(),
            operator_queue: OperatorQueue::new(),
            inboxes: inboxes.clone(),
            meters,
            probes,
            refusal_log: RefusalLog::default(),
            stopping: watch::Sender::new(false),
        });
        shared.spawn(accept::run(shared.clone()));
        shared.spawn(files::run(shared.clone(), revocation_files, config.reload_interval));
        shared.spawn(reload::run(shared.clone(), config.identity, config.reload_interval));
        let endpoint = Self { _guard: Arc::new(StopOnDrop(shared.clone())), shared };
        endpoint.set_peers(config.peers);
        Ok((endpoint, inboxes.0.iter().cloned().map(|inbox| Events { inbox }).collect()))
    }

    /// Sends datagrams to an address until the system reports an error. Never completes if they
    /// arrive, or are dropped silently.
    pub async fn probe(&self, address: SocketAddr) -> Obstacle {
        self.shared.probes.probe(address).await
    }

    /// The local address of the socket.
    pub fn local_addr(&self) -> SocketAddr {
        self.shared.local_addr
    }

    /// Adds a frame to the send queue of a lane. Never waits.
    ///
    /// # Errors
    /// [`SendError`]: the frame was not accepted. Even an accepted frame may be lost if the link
    /// ends.
    pub fn try_send(&self, peer: &NodeName, lane: Lane, frame: &[u8]) -> Result<(), SendError> {
        if self.is_too_large(frame) {
            return Err(SendError::TooLarge);
        }
        let link = self.shared.peers.link(peer).ok_or(SendError::NotConnected)?;
        let sent = link.send(lane, frame);
        if sent == Err(SendError::Full) {
            count(&self.shared.meters.lanes[lane.index()].full);
        }
        sent
    }

    /// Adds all of these frames to the send queue of a lane, or none. No other frame comes between
    /// them.
    ///
    /// # Errors
    /// As for [`try_send`](Self::try_send).
    pub fn try_send_all(
        &self,
        peer: &NodeName,
        lane: Lane,
        frames: &[Vec<u8>],
    ) -> Result<(), SendError> {
        if frames.iter().any(|frame| self.is_too_large(frame)) {
            return Err(SendError::TooLarge);
        }
        let link = self.shared.peers.link(peer).ok_or(SendError::NotConnected)?;
        let sent = link.send_all(lane, frames);
        if sent == Err(SendError::Full) {
            count(&self.shared.meters.lanes[lane.index()].full);
        }
        sent
    }

    fn is_too_large(&self, frame: &[u8]) -> bool {
        frame.len() > self.shared.limits.frame_bytes_max || frame::header(frame).is_none()
    }

    /// Replaces the list of peers. Connects to new peers and disconnects removed ones. A changed
    /// address is used from the next attempt on. A stranger in the list becomes a peer and keeps
    /// its link; other strangers are not affected.
    pub fn set_peers(&self, peers: Vec<PeerAddress>) {
        self.shared.peers.set(&self.shared, peers);
    }

    /// Status of all peers and strangers, sorted by name.
    pub fn status(&self) -> Vec<PeerStatus> {
        self.shared.peers.all().iter().map(|peer| peer_status(peer)).collect()
    }

    /// Where a peer or a stranger runs, for log lines; `None` for an unknown node.
    pub fn address_of(&self, peer: &NodeName) -> Option<String> {
        self.shared.peers.address(peer)
    }

    /// The smoothed round trip of the live and bulk lanes to a peer; `None` without a link.
    pub fn round_trip(&self, peer: &NodeName) -> Option<Duration> {
        self.shared.peers.link(peer).map(|link| link.data_rtt())
    }

    /// What is wrong with the certificate of this node, if anything.
    pub fn certificate_problem(&self) -> Option<CertificateProblem> {
        CertificateProblem::find(&self.shared)
    }

    /// The counters since the start.
    pub fn counters(&self) -> Counters {
        self.shared.meters.snapshot(self.shared.revocations.summary())
    }

    /// Returns the name of the node at an address, which may be this node itself. This creates no
    /// link; add the node to the peers for that. Takes at most [`Limits::connect_timeout`].
    ///
    /// # Errors
    /// [`IdentifyError`]: no answer, not a node of this cluster, or another process with this name.
    pub async fn identify(&self, address: SocketAddr) -> Result<NodeName, IdentifyError> {
        identify::identify_node(&self.shared, address).await
    }

    /// Returns the receiver for operator requests; `None` from the second call on. Operators
    /// are refused before this call, and after the receiver is dropped.
    pub fn operators(&self) -> Option<Operators> {
        self.shared.operator_queue.operators(self.shared.stopping.subscribe())
    }

    /// Ends the link with a peer, if there is one, and reconnects after a pause. Use it for a peer
    /// that does not answer or sends invalid frames. Unread frames of the peer are dropped, and its
    /// next event is [`Event::Down`](crate::Event::Down).
    pub fn disconnect(&self, peer: &NodeName, reason: &str) {
        if let Some(link) = self.shared.peers.link(peer) {
            link.cut(DownReason::Disconnected(reason.to_owned()));
        }
    }

    /// Like [`disconnect`](Self::disconnect), for a process whose name now belongs to another
    /// process. The disconnected process sees this in [`PeerStatus::name_in_use`].
    pub fn displace(&self, peer: &NodeName, reason: &str) {
        if let Some(link) = self.shared.peers.link(peer) {
            link.cut(DownReason::Displaced(reason.to_owned()));
        }
    }

    /// Stops cleanly: accepts no more frames, waits until the peers have received the accepted
    /// ones, and closes the connections. Returns after `deadline` at the latest. [`Events::next`]
    /// then returns the remaining events and `None`, without `Down` events.
    pub async fn shutdown(&self, deadline: Duration) {
        let until = Instant::now() + deadline;
        // Use the rest of the time to close the connections, so that peers notice the stop.
        let flush_until = Instant::now() + deadline.mul_f64(FLUSH_FRACTION);
        let Some(tasks) = self.shared.stop(Some(flush_until)) else {
            // Another call already stops the endpoint; wait for it.
            let _ = timeout_at(until.into(), self.shared.endpoint.wait_idle()).await;
            return;
        };
        for mut task in tasks {
            if timeout_at(until.into(), &mut task).await.is_err() {
                task.abort();
            }
        }
        // Wait until operators have received the answers to their requests.
        let _ = timeout_at(flush_until.into(), self.shared.operator_queue.all_disconnected()).await;
        self.shared.close();
        let until = until.min(Instant::now() + CLOSE_WAIT_MAX);
        socket::release(self.shared.endpoint.clone(), until).await;
    }
}

impl Events {
    /// Waits for the next event. Returns `None` after [`Endpoint::shutdown`], or after a failure of
    /// the endpoint, which is logged. Cancel safe.
    ///
    /// If events are not taken, the inbox of each lane fills up and the endpoint stops reading from
    /// the peers. No frame is dropped.
    pub async fn next(&mut self) -> Option<Event> {
        self.inbox.take().await
    }

    /// Calls `handler` for each event, one at a time, until [`next`](Self::next) would return
    /// `None`. That costs less than `next`, because the task that reads a frame may make the call.
    /// If the handler panics there, the endpoint fails.
    pub async fn for_each(self, handler: impl FnMut(Event) + Send + 'static) {
        self.inbox.serve(Box::new(handler)).await;
    }

    /// Returns the next event if there is one.
    pub fn try_next(&mut self) -> Option<Event> {
        self.inbox.try_take()
    }
}

impl Drop for Events {
    fn drop(&mut self) {
        self.inbox.discard();
    }
}

fn listen(
    config: &EndpointConfig,
    settings: &Settings,
    meters: Arc<Meters>,
    probes: Arc<Probes>,
) -> Result<quinn::Endpoint, StartError> {
    let address = config.listen;
    let failed = |source| StartError::Listen { address, source };
    let identity = &config.identity;
    // After a restart with the same key file, or the same secret and name, this node still
    // recognises packets of its earlier connections and can send valid resets for them.
    let id_key = {
        let [a, b, c, d, e, f, g, h, ..] = identity.derive("connection ids");
        u64::from_be_bytes([a, b, c, d, e, f, g, h])
    };
    let reset_key = Secret::new(&identity.derive("stateless reset"));
    let mut quic = quinn::EndpointConfig::new(Arc::new(reset_key));
    quic.max_udp_payload_size(DATAGRAM_BYTES_MAX).expect("QUIC allows this size");
    quic.cid_generator(move || Box::new(socket::connection_ids(id_key)));
    let runtime = Arc::new(TokioRuntime);
    let socket = socket::bind(address)?;
    let socket = Arc::new(CountingSocket::new(socket, id_key, meters, probes));
    let server = Some(settings.server.clone());
    quinn::Endpoint::new_with_abstract_socket(quic, server, socket, runtime).map_err(failed)
}

fn peer_status(peer: &Peer) -> PeerStatus {
    let state = peer.state.lock();
    PeerStatus {
        name: peer.name.clone(),
        address: peer.address(),
        remote: state.link.as_ref().map(|link| link.remote_address()),
        up: state.link.is_some(),
        last_error: state.last_error.clone(),
        name_in_use: state.name_in_use,
        was_refused: state.was_refused,
        rtt: state.link.as_ref().map(|link| link.rtt()),
    }
}

impl Shared {
    /// True if this node chooses the link with this peer. Exactly one of the two nodes does.
    pub(crate) fn is_link_chooser(&self, peer: &NodeName) -> bool {
        self.name < *peer
    }

    /// Counts and logs a refused connection.
    pub(crate) fn refuse(&self, refusal: Refusal, who: impl Display) {
        count(&self.meters.refused[refusal as usize]);
        self.refusal_log.warn(refusal, who);
    }

    /// The explanation sent to a refused node.
    pub(crate) fn reason_text(&self, refusal: Refusal) -> String {
        if refusal == Refusal::TooManyStrangers {
            // The remedy is on this node, so the message names it.
            return format!("{} accepts no more unknown nodes", self.name);
        }
        refusal.to_string()
    }

    /// Authenticates the node or operator at the other end of a connection.
    pub(crate) fn authenticate(
        &self,
        connection: &Connection,
        holder: Holder,
    ) -> Result<NodeName, Refusal> {
        self.revocations.check(connection)?;
        tls::authenticate(connection, holder, &self.cluster)
    }

    /// Completes when the endpoint begins to stop.
    pub(crate) async fn stopped(&self) {
        // The channel cannot be closed, because `self` holds its sender.
        let _ = self.stopping.subscribe().wait_for(|stopping| *stopping).await;
    }

    /// Starts a task. If it panics, the whole endpoint ends and [`Events::next`] returns `None`: a
    /// partly functional node must not continue.
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        task: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<T> {
        let panic_guard =
            PanicGuard { inboxes: self.inboxes.clone(), endpoint: self.endpoint.clone() };
        self.runtime.spawn(async move {
            let _panic_guard = panic_guard;
            task.await
        })
    }

    /// Begins to stop. Returns the tasks that are still running; `None` if it was already stopping.
    fn stop(&self, flush_until: Option<Instant>) -> Option<Vec<JoinHandle<()>>> {
        self.stopping.send_replace(true);
        self.peers.stop(flush_until)
    }

    /// The inbox for all events of a node.
    pub(crate) fn inbox(&self, node: &NodeName) -> Arc<Inbox> {
        let Inboxes(inboxes) = &self.inboxes;
        let mut hasher = DefaultHasher::new();
        node.hash(&mut hasher);
        inboxes[usize::try_from(hasher.finish() % inboxes.len() as u64).unwrap_or_default()].clone()
    }

    fn close(&self) {
        self.endpoint.close(Close::Stopped.code(), b"this node was stopped");
        self.inboxes.close();
    }
}

/// The inboxes of all [`Events`]; at least one.
#[derive(Debug, Clone)]
struct Inboxes(Arc<[Arc<Inbox>]>);

impl Inboxes {
    fn close(&self) {
        self.0.iter().for_each(|inbox| inbox.close());
    }
}

/// Ends the endpoint when a task panics.
struct PanicGuard {
    inboxes: Inboxes,
    endpoint: quinn::Endpoint,
}

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            tracing::error!("a network task has failed; the endpoint stops");
            self.endpoint.close(Close::Stopped.code(), b"this node failed");
            self.inboxes.close();
        }
    }
}

/// Stops the endpoint when the last handle is dropped.
#[derive(Debug)]
struct StopOnDrop(Arc<Shared>);

impl Drop for StopOnDrop {
    fn drop(&mut self) {
        for task in self.0.stop(None).unwrap_or_default() {
            task.abort();
        }
        self.0.close();
        let until = Instant::now() + CLOSE_WAIT_MAX;
        self.0.runtime.spawn(socket::release(self.0.endpoint.clone(), until));
    }
}
