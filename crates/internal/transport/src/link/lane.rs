//! Lanes: separate ordered flows of frames to one peer, so that bulk traffic never delays urgent
//! frames. This module opens the stream of a lane, and has its reader task.

use std::sync::Arc;

use quinn::{Connection, ReadError, RecvStream, SendStream, WriteError};

use crate::counters::{Meters, add, count};
use crate::event::FrameViolation;
use crate::frame::Decoder;
use crate::limits::READ_CHUNK_BYTES;
use crate::link::inbox::LaneInbox;

/// The priority of a frame. Order is guaranteed within a lane, not between lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum Lane {
    /// Small and urgent frames: heartbeats, membership. Has a connection of its own.
    Control,
    /// Frames that a request waits for: deltas, acks, fetches. Precedes bulk on the data
    /// connection.
    Live,
    /// Frames that can wait: repair, handoff.
    Bulk,
}

impl Lane {
    /// All lanes, the most urgent first.
    pub const ALL: [Self; 3] = [Self::Control, Self::Live, Self::Bulk];

    pub(crate) fn index(self) -> usize {
        self as usize
    }

    /// The first byte of each stream, which identifies the lane.
    pub(crate) fn tag(self) -> u8 {
        match self {
            Self::Control => 1,
            Self::Live => 2,
            Self::Bulk => 3,
        }
    }

    pub(crate) fn of_tag(tag: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|lane| lane.tag() == tag)
    }

    /// Priority of the stream within its connection; a higher value is sent first.
    pub(crate) fn priority(self) -> i32 {
        match self {
            Self::Control | Self::Live => 1,
            Self::Bulk => 0,
        }
    }
}

/// Why reading a lane has ended.
#[derive(Debug)]
pub(crate) enum ReadEnd {
    /// The peer has ended the lane cleanly.
    Finished,
    /// The connection has ended; the link detects why.
    Lost,
    /// The peer violated the framing.
    Violation(FrameViolation),
}

/// Reads frames from a stream into the inbox. A full inbox slows it down.
pub(crate) async fn read_lane(
    mut stream: RecvStream,
    frame_bytes_max: usize,
    inbox: LaneInbox,
    meters: Arc<Meters>,
) -> ReadEnd {
    let meters = &meters.lanes[inbox.lane().index()];
    let mut decoder = Decoder::new(frame_bytes_max);
    loop {
        let mut chunk = match stream.read_chunk(READ_CHUNK_BYTES, true).await {
            Ok(Some(chunk)) => chunk.bytes,
            Ok(None) => {
                return decoder.finish().map_or_else(ReadEnd::Violation, |()| ReadEnd::Finished);
            }
            Err(error) => return read_end(&error),
        };
        loop {
            match decoder.decode(&mut chunk) {
                Ok(Some(frame)) => {
                    count(&meters.frames_in);
                    add(&meters.bytes_in, frame.len());
                    inbox.deliver(frame).await;
                }
                Ok(None) => break,
                Err(violation) => return ReadEnd::Violation(violation),
            }
        }
    }
}

fn read_end(error: &ReadError) -> ReadEnd {
    match error {
        ReadError::ConnectionLost(_) | ReadError::ClosedStream => ReadEnd::Lost,
        ReadError::Reset(_) | ReadError::IllegalOrderedRead | ReadError::ZeroRttRejected => {
            ReadEnd::Violation(FrameViolation::Stream)
        }
    }
}

/// Opens the stream of a lane. Its first byte identifies the lane.
pub(crate) async fn open(connection: &Connection, lane: Lane) -> Result<SendStream, WriteError> {
    let mut stream = connection.open_uni().await?;
    // Fails only on a closed stream, which the write below reports.
    let _ = stream.set_priority(lane.priority());
    stream.write_all(&[lane.tag()]).await?;
    Ok(stream)
}

/// Accepts the next stream of the peer, which must belong to this lane.
pub(crate) async fn accept(connection: &Connection, lane: Lane) -> Result<RecvStream, ReadEnd> {
    let mut stream = connection.accept_uni().await.map_err(|_| ReadEnd::Lost)?;
    let mut tag = [0];
    match stream.read_exact(&mut tag).await {
        Ok(()) if Lane::of_tag(tag[0]) == Some(lane) => Ok(stream),
        Ok(()) | Err(quinn::ReadExactError::FinishedEarly(_)) => {
            Err(ReadEnd::Violation(FrameViolation::Stream))
        }
        Err(quinn::ReadExactError::ReadError(error)) => Err(read_end(&error)),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::net::Ipv4Addr;

    use super::*;
    use crate::Identity;
    use crate::limits::Limits;
    use crate::tls::Settings;
    use crate::tls::issue::{Ca, Validity};

    /// Both ends of a new connection.
    pub(crate) async fn connect() -> (Connection, Connection) {
        let ca = Ca::create(&"c1".parse().unwrap(), Validity::days(2)).unwrap();
        let identity = Identity::in_memory(&ca, &"n1".parse().unwrap(), Validity::days(1)).unwrap();
        let Settings { server, lanes: client, .. } =
            Settings::new(&identity, &Limits::default()).unwrap();
        let loopback = (Ipv4Addr::LOCALHOST, 0).into();
        let listening = quinn::Endpoint::server(server, loopback).unwrap();
        let dialing = quinn::Endpoint::client(loopback).unwrap();
        let address = listening.local_addr().unwrap();
        let dial = dialing.connect_with(client, address, "n1.c1.replica.internal");
        let accept = async { listening.accept().await.unwrap().await };
        tokio::try_join!(dial.unwrap(), accept).unwrap()
    }

    /// A full bulk lane must not delay live frames on the same connection.
    #[tokio::test]
    async fn live_frames_precede_bulk() {
        let mut priorities = Vec::new();
        for lanes in [&Lane::ALL[..1], &Lane::ALL[1..]] {
            let (dialed, _accepted) = connect().await;
            for lane in lanes {
                priorities.push(open(&dialed, *lane).await.unwrap().priority().unwrap());
            }
        }
        assert_eq!(priorities, Lane::ALL.map(Lane::priority));
        let [_, live, bulk] = Lane::ALL.map(Lane::priority);
        assert!(live > bulk);
    }
}
