//! One attempt to establish a link: two authenticated connections with exchanged stream headers.
//! This node or the peer dials both.

use std::net::SocketAddr;
use std::sync::Arc;

use quinn::{Connection, RecvStream, SendStream, Side};
use tokio::time::timeout;

use crate::counters::Refusal;
use crate::endpoint::Shared;
use crate::endpoint::identify::with_timeout;
use crate::error::AttemptError;
use crate::event::Close;
use crate::limits::PROBE_TIMEOUT_FRACTION;
use crate::link::Link;
use crate::link::lane::Lane;
use crate::link::pair::Peer;
use crate::link::stream_header::{self, StreamHeader};
use crate::random;
use crate::tls::identity::Holder;
use crate::tls::subject;

/// One of the two connections of a future link, with its first streams.
#[derive(Debug)]
pub(crate) struct LinkConnection {
    pub(crate) connection: Connection,
    pub(crate) send: SendStream,
    pub(crate) receive: RecvStream,
    pub(crate) stream_header: StreamHeader,
}

/// An authenticated connection of a peer. Its stream header is read but not answered yet.
#[derive(Debug)]
pub(crate) struct Offer {
    pub(crate) connection: Connection,
    pub(crate) lane: Lane,
    pub(crate) receive: RecvStream,
    pub(crate) stream_header: StreamHeader,
}

impl Offer {
    /// Refuses and closes the connection, with a reason.
    pub(crate) fn refuse(self, close: Close, reason_text: &str) {
        self.connection.close(close.code(), reason_text.as_bytes());
    }

    async fn answer(self, stream_header: &StreamHeader) -> Result<LinkConnection, AttemptError> {
        let Self { connection, lane, receive, stream_header: theirs } = self;
        let send = stream_header.send(&connection, lane).await?;
        Ok(LinkConnection { connection, send, receive, stream_header: theirs })
    }
}

/// A complete attempt that may be chosen as the link.
#[derive(Debug)]
pub(crate) struct Candidate {
    pub(crate) control: LinkConnection,
    pub(crate) data: LinkConnection,
}

impl Candidate {
    /// Closes both connections, because another link was chosen.
    pub(crate) fn refuse(&self) {
        let reason_text = b"another link already exists";
        for link_connection in [&self.control, &self.data] {
            link_connection.connection.close(Close::Superseded.code(), reason_text);
        }
    }
}

/// Context of an attempt.
#[derive(Debug, Clone)]
pub(crate) struct Attempt {
    pub(crate) shared: Arc<Shared>,
    pub(crate) peer: Arc<Peer>,
    /// The last link with this peer that this node knows to have ended.
    pub(crate) lost: u64,
    /// The current link with this peer.
    pub(crate) established: Option<Arc<Link>>,
}

impl Attempt {
    fn stream_header(&self, link: u64, lane: Lane) -> StreamHeader {
        let Shared { instance, ref hello, .. } = *self.shared;
        let hello = if lane == Lane::Control { hello.clone() } else { bytes::Bytes::new() };
        StreamHeader { link, instance, lost: self.lost, hello }
    }

    /// Dials the peer at the `nth` of its resolved addresses.
    pub(crate) async fn dial(self, address: String, nth: usize) -> Result<Candidate, AttemptError> {
        // The resolver has time limits of its own, and a late answer is better than none.
        let remote = self.resolve(&address, nth).await?;
        self.peer.record_host(Side::Client, remote.ip());
        let link = random::nonzero()?;
        // Dial one after the other, so that an unreachable peer costs only one timeout. Each step
        // has the whole time, because a slow link needs seconds for one handshake.
        let limit = self.shared.limits.connect_timeout;
        let dial = |lane| with_timeout(limit, remote, self.dial_connection(remote, link, lane));
        let control = dial(Lane::Control).await?;
        let data = dial(Lane::Live).await?;
        let answers = async {
            let control = receive_answer(control, link, Lane::Control).await?;
            let data = receive_answer(data, link, Lane::Live).await?;
            self.finish(Candidate { control, data }).await
        };
        with_timeout(limit, remote, answers).await
    }

    async fn resolve(&self, address: &str, nth: usize) -> Result<SocketAddr, AttemptError> {
        let found = tokio::net::lookup_host(address)
            .await
            .map_err(|source| AttemptError::Resolve { address: address.to_owned(), source })?;
        let reachable: Vec<_> =
            found.filter(|found| found.is_ipv4() || self.shared.local_addr.is_ipv6()).collect();
        if reachable.is_empty() {
            return Err(AttemptError::NoAddress { address: address.to_owned() });
        }
        Ok(reachable[nth % reachable.len()])
    }

    async fn dial_connection(
        &self,
        remote: SocketAddr,
        link: u64,
        lane: Lane,
    ) -> Result<(Connection, SendStream), AttemptError> {
        let config = match lane {
            Lane::Control => self.shared.settings.read().control.clone(),
            Lane::Live | Lane::Bulk => self.shared.settings.read().lanes.clone(),
        };
        let server_name = subject::node_dns_name(&self.peer.name, &self.shared.cluster);
        let connection = self.shared.endpoint.connect_with(config, remote, &server_name)?.await?;
        let name = self.shared.authenticate(&connection, Holder::Node)?;
        if name != self.peer.name {
            return Err(Refusal::OtherName.into());
        }
        let send = self.stream_header(link, lane).send(&connection, lane).await?;
        Ok((connection, send))
    }

    /// Answers the two connections of a peer that dialled.
    pub(crate) async fn answer(
        self,
        control: Offer,
        data: Offer,
    ) -> Result<Candidate, AttemptError> {
        let link = control.stream_header.link;
        let answers = async {
            if let Err(error) = self.check_name(&control).await {
                let reason_text = error.to_string();
                control.refuse(Close::NameInUse, &reason_text);
                data.refuse(Close::NameInUse, &reason_text);
                return Err(error);
            }
            let control = control.answer(&self.stream_header(link, Lane::Control)).await?;
            let data = data.answer(&self.stream_header(link, Lane::Live)).await?;
            self.finish(Candidate { control, data }).await
        };
        timeout(self.shared.limits.connect_timeout, answers)
            .await
            .unwrap_or(Err(AttemptError::Refused(Refusal::Slow)))
    }

    /// A new process of the peer replaces the connected one only if that one does not answer.
    /// Otherwise, two processes with copies of one certificate would replace each other forever.
    async fn check_name(&self, offer: &Offer) -> Result<(), AttemptError> {
        let is_other = |link: &&Arc<Link>| link.instance != offer.stream_header.instance;
        let Some(link) = self.established.as_ref().filter(is_other) else { return Ok(()) };
        let limit = self.shared.limits.connect_timeout.mul_f64(PROBE_TIMEOUT_FRACTION);
        if !link.probe(limit).await {
            return Ok(());
        }
        let (linked, refused) = (link.remote_address(), offer.connection.remote_address());
        Err(AttemptError::NameInUse { peer: self.peer.name.clone(), linked, refused })
    }

    async fn finish(&self, mut candidate: Candidate) -> Result<Candidate, AttemptError> {
        if !self.shared.is_link_chooser(&self.peer.name) {
            stream_header::receive_chosen(&mut candidate.control.receive).await?;
        }
        Ok(candidate)
    }
}

async fn receive_answer(
    (connection, send): (Connection, SendStream),
    link: u64,
    lane: Lane,
) -> Result<LinkConnection, AttemptError> {
    let (found, receive, stream_header) = StreamHeader::receive(&connection).await?;
    if found != lane || stream_header.link != link {
        return Err(Refusal::StreamHeader.into());
    }
    Ok(LinkConnection { connection, send, receive, stream_header })
}
