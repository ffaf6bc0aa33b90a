//! Maintains exactly one link between this node and one peer, no matter which of them dials.
//!
//! Both nodes dial, so a link is possible if either can reach the other. (If one node regards the
//! other as a stranger, only the other dials.) The node with the smaller name chooses among all
//! attempts: it takes the first complete one, unless a link exists that the peer has not lost. It
//! announces the choice on the control connection, and only then do both sides use the link. So one
//! node resolves the tie, and timing does not matter.
//!
//! A name identifies one process. While the connected process answers, another one with the same
//! certificate is refused and told why (`attempt.rs`).

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use quinn::Side;
use tokio::sync::{mpsc, watch};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::sleep_until;

use crate::endpoint::Shared;
use crate::endpoint::handshakes::network;
use crate::error::AttemptError;
use crate::event::{Close, DownReason};
use crate::limits::ATTEMPTS_MAX;
use crate::link::attempt::{Attempt, Candidate, Offer};
use crate::link::inbox::LinkInbox;
use crate::link::lane::Lane;
use crate::link::stream_header;
use crate::link::{Link, LinkEnd, joined};
use crate::name::NodeName;
use crate::random::Backoff;

/// A peer or a stranger, as the endpoint sees it.
#[derive(Debug)]
pub(crate) struct Peer {
    pub(crate) name: NodeName,
    pub(crate) state: Mutex<PeerState>,
    pub(crate) offers: mpsc::Sender<Offer>,
    pub(crate) target: watch::Sender<LinkTarget>,
    /// The host that was last dialled, and the host from which the peer last connected.
    pub(crate) hosts: Mutex<[Option<IpAddr>; 2]>,
    /// The address from which the peer last connected.
    pub(crate) connected_from: Mutex<Option<SocketAddr>>,
}

impl Peer {
    pub(crate) fn address(&self) -> Option<String> {
        self.target.borrow().address.clone()
    }

    /// The dialled address, or the address from which a stranger has connected.
    pub(crate) fn known_address(&self) -> Option<String> {
        self.address().or_else(|| self.connected_from.lock().map(|from| from.to_string()))
    }

    /// True if the node dialled this one and is not in the list of peers.
    pub(crate) fn is_stranger(&self) -> bool {
        self.target.borrow().address.is_none()
    }

    /// Records the host of the node after dialling or accepting a connection.
    pub(crate) fn record_host(&self, side: Side, host: IpAddr) {
        self.hosts.lock()[usize::from(side.is_server())] = Some(network(host));
    }

    /// Records that the link has ended.
    pub(crate) fn record_down(&self, reason: &DownReason) {
        let last_error = Some(format!("{}: {reason}", self.name));
        let name_in_use = matches!(reason, DownReason::NameInUse(_));
        let was_refused = matches!(reason, DownReason::Disconnected(_) | DownReason::PeerClosed(_));
        *self.state.lock() = PeerState { link: None, last_error, name_in_use, was_refused };
    }

    /// Ends the link and all attempts.
    pub(crate) fn end(&self, reason: DownReason, flush_until: Option<Instant>) {
        self.target.send_modify(|target| target.end = Some(LinkEnd { reason, flush_until }));
    }
}

/// The current link, or why there is none.
#[derive(Debug, Default)]
pub(crate) struct PeerState {
    pub(crate) link: Option<Arc<Link>>,
    pub(crate) last_error: Option<String>,
    /// True if the peer last refused this process because another one runs under its name.
    pub(crate) name_in_use: bool,
    /// True if one side has refused or cut the previous link or attempt, so a process ran there.
    pub(crate) was_refused: bool,
}

/// Whether and how to connect to a node.
#[derive(Debug, Clone)]
pub(crate) struct LinkTarget {
    /// The dialled address of a peer; `None` for a stranger. A peer never becomes a stranger again.
    pub(crate) address: Option<String>,
    /// Set once the node must no longer be connected.
    pub(crate) end: Option<LinkEnd>,
}

/// The task that maintains the link with one node.
pub(crate) struct LinkTask {
    shared: Arc<Shared>,
    peer: Arc<Peer>,
    inbox: LinkInbox,
    /// Connections of the peer that wait for the second one of their link, with a deadline.
    unpaired: Vec<(Offer, Instant)>,
    /// Each attempt returns the side of this node with its result.
    attempts: JoinSet<(Side, Result<Candidate, AttemptError>)>,
    /// The current link, which may be ending, with its start time and task.
    current: Option<(Arc<Link>, Instant, JoinHandle<DownReason>)>,
    /// Id of the last link that ended.
    lost: u64,
    backoff: Backoff,
    dial_at: Instant,
    dials: usize,
}

impl LinkTask {
    pub(crate) fn new(shared: Arc<Shared>, peer: Arc<Peer>) -> Self {
        let backoff = Backoff::new(shared.limits.backoff_min, shared.limits.backoff_max);
        Self {
            inbox: LinkInbox::new(shared.inbox(&peer.name)),
            shared,
            peer,
            unpaired: Vec::new(),
            attempts: JoinSet::new(),
            current: None,
            lost: 0,
            backoff,
            dial_at: Instant::now(),
            dials: 0,
        }
    }

    pub(crate) async fn run(mut self, mut offers: mpsc::Receiver<Offer>) {
        let mut target = self.peer.target.subscribe();
        let LinkEnd { reason, flush_until } = loop {
            let LinkTarget { address, end } = target.borrow_and_update().clone();
            if let Some(end) = end {
                break end;
            }
            let is_idle = self.current.is_none() && self.attempts.is_empty();
            let may_dial = is_idle && address.is_some();
            let may_forget = is_idle && address.is_none() && self.unpaired.is_empty();
            let unpaired_until = self.unpaired.first().map(|(_, until)| *until);
            tokio::select! {
                Ok(()) = target.changed() => {}
                Some(offer) = offers.recv() => self.handle_offer(offer),
                Some(end) = self.attempts.join_next() => {
                    if let Some((side, result)) = joined(end) {
                        self.handle_attempt(side, result).await;
                    }
                }
                reason = ended(&mut self.current) => self.handle_down(&reason),
                () = sleep_until(self.dial_at.into()), if may_dial => self.dial(),
                () = sleep_until(unpaired_until.unwrap_or(self.dial_at).into()),
                    if unpaired_until.is_some() => self.drop_old_unpaired(),
                // A stranger is forgotten only after its last event is taken. Otherwise it could
                // reconnect repeatedly and fill the inbox.
                () = self.inbox.taken(), if may_forget => {
                    if self.shared.peers.forget(&self.peer, &offers) {
                        return;
                    }
                }
            }
        };
        self.attempts.shutdown().await;
        if let Some((link, _, task)) = self.current.take() {
            link.end(reason, flush_until);
            joined(task.await);
        }
    }

    fn attempt(&self) -> Attempt {
        let (shared, peer) = (self.shared.clone(), self.peer.clone());
        let established = self.peer.state.lock().link.clone();
        Attempt { shared, peer, lost: self.lost, established }
    }

    fn dial(&mut self) {
        let Some(address) = self.peer.address() else {
            return;
        };
        let dial = Box::pin(self.attempt().dial(address, self.dials));
        self.dials = self.dials.wrapping_add(1);
        self.attempts.spawn(async move { (Side::Client, dial.await) });
    }

    /// Accepts one connection of a peer that dials. Starts an attempt once both are there.
    fn handle_offer(&mut self, offer: Offer) {
        let link = offer.stream_header.link;
        let other = |(earlier, _): &(Offer, Instant)| earlier.stream_header.link == link;
        let Some(at) = self.unpaired.iter().position(other) else {
            if self.unpaired.len() >= ATTEMPTS_MAX {
                self.unpaired.remove(0).0.refuse(Close::Busy, "too many concurrent attempts");
            }
            let until = Instant::now() + self.shared.limits.connect_timeout;
            self.unpaired.push((offer, until));
            return;
        };
        let (earlier, _) = self.unpaired.remove(at);
        let (control, data) = match (earlier.lane, offer.lane) {
            (Lane::Control, Lane::Live) => (earlier, offer),
            (Lane::Live, Lane::Control) => (offer, earlier),
            _ => {
                earlier.refuse(Close::Violation, "two connections for the same lane");
                return offer.refuse(Close::Violation, "two connections for the same lane");
            }
        };
        if self.attempts.len() >= ATTEMPTS_MAX {
            control.refuse(Close::Busy, "too many concurrent attempts");
            return data.refuse(Close::Busy, "too many concurrent attempts");
        }
        let answer = Box::pin(self.attempt().answer(control, data));
        self.attempts.spawn(async move { (Side::Server, answer.await) });
    }

    fn drop_old_unpaired(&mut self) {
        let now = Instant::now();
        while self.unpaired.first().is_some_and(|(_, until)| *until <= now) {
            self.unpaired.remove(0).0.refuse(Close::Abandoned, "the second connection is missing");
        }
    }

    async fn handle_attempt(&mut self, side: Side, result: Result<Candidate, AttemptError>) {
        match result {
            Ok(candidate) if self.is_wanted(&candidate) => self.establish(candidate).await,
            Ok(candidate) => candidate.refuse(),
            Err(error) => self.handle_failure(&error, side),
        }
    }

    /// True if this candidate becomes the link. The node that does not choose accepts the choice of
    /// the other one.
    fn is_wanted(&self, candidate: &Candidate) -> bool {
        let Some((current, ..)) = &self.current else {
            return true;
        };
        let ended = self.peer.state.lock().link.is_none();
        let stream_header = &candidate.control.stream_header;
        let restarted = stream_header.instance != current.instance;
        let lost = stream_header.lost == current.id;
        !self.shared.is_link_chooser(&self.peer.name) || ended || restarted || lost
    }

    fn handle_failure(&mut self, error: &AttemptError, side: Side) {
        let address = self.peer.known_address();
        if let Some(refusal) = error.refusal(side) {
            self.shared.refuse(refusal, error.refused(&self.peer.name, address.as_deref()));
        }
        if side.is_server() {
            return;
        }
        self.dial_at = Instant::now() + self.backoff.pause();
        let close = error.closed_by_peer();
        if matches!(close, Some(Close::Superseded | Close::Abandoned)) {
            // Another attempt of the same two nodes was chosen instead.
            return;
        }
        let reason_text = error.describe(&self.peer.name);
        let last = {
            let mut state = self.peer.state.lock();
            state.name_in_use = close == Some(Close::NameInUse);
            state.was_refused = error.is_refusal();
            state.last_error.replace(reason_text.clone())
        };
        // The attempts are repeated, so log each reason only once.
        let is_new = last.as_ref() != Some(&reason_text);
        if is_new && matches!(close, Some(Close::Refused | Close::NameInUse)) {
            tracing::warn!(address, "{reason_text}");
        } else {
            tracing::debug!(address, "{reason_text}");
        }
    }

    /// Makes a candidate the link. It replaces the current link.
    async fn establish(&mut self, mut candidate: Candidate) {
        if self.shared.is_link_chooser(&self.peer.name) {
            let announced = stream_header::send_chosen(&mut candidate.control.send).await;
            if let Err(error) = announced {
                return self.handle_failure(&error, Side::Client);
            }
        }
        // Other attempts are no longer needed. Dropping them closes their connections.
        self.attempts.shutdown().await;
        if let Some((old, _, task)) = self.current.take() {
            self.lost = old.id;
            old.end(DownReason::Superseded, None);
            joined(task.await);
        }
        let link = Arc::new(Link::new(&candidate, &self.shared.limits));
        let was_refused = self.peer.state.lock().was_refused;
        *self.peer.state.lock() =
            PeerState { link: Some(link.clone()), was_refused, ..PeerState::default() };
        let (shared, peer, inbox) = (self.shared.clone(), self.peer.clone(), self.inbox.clone());
        let task = self.shared.spawn(link.clone().run(candidate, shared, peer, inbox));
        self.current = Some((link, Instant::now(), task));
    }

    fn handle_down(&mut self, reason: &DownReason) {
        let Some((link, since, _)) = self.current.take() else {
            return;
        };
        self.lost = link.id;
        // If a link breaks soon after it was established, keep the longer pauses between attempts.
        if since.elapsed() >= self.shared.limits.backoff_max {
            self.backoff.reset();
        }
        let pause = self.backoff.pause();
        self.dial_at = Instant::now() + pause;
        tracing::debug!(peer = %self.peer.name, "dialing again in {pause:?} after: {reason}");
    }
}

/// Waits for the end of the current link; forever if there is none.
async fn ended(current: &mut Option<(Arc<Link>, Instant, JoinHandle<DownReason>)>) -> DownReason {
    match current {
        Some((_, _, task)) => joined(task.await).unwrap_or(DownReason::Stopped),
        None => std::future::pending().await,
    }
}
