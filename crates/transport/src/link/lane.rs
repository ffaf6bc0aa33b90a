//! Lanes: separate ordered flows of frames to one peer, so that bulk traffic never delays urgent
//! frames. This module has the send queue of a lane, its writer task and its reader task.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::{BufMut, Bytes, BytesMut};
use parking_lot::Mutex;
use quinn::{Connection, ReadError, RecvStream, SendStream, WriteError};
use tokio::sync::Notify;

use crate::counters::{Meters, add, count};
use crate::error::SendError;
use crate::event::FrameViolation;
use crate::frame::{self, Beginning, Decoder};
use crate::limits::{
    FRAME_OVERHEAD_BYTES, GATHER_TIME_MAX, GATHER_TURNS_MAX, READ_CHUNK_BYTES, WRITE_BATCH_BYTES,
};
use crate::link::inbox::LaneInbox;

/// The priority of a frame. Order is guaranteed within a lane, not between lanes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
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

/// The send queue of one lane of one link, bounded in bytes.
#[derive(Debug)]
pub(crate) struct LaneQueue {
    bytes_max: usize,
    waiting: Mutex<QueuedFrames>,
    changed: Notify,
}

#[derive(Debug, Default)]
struct QueuedFrames {
    frames: VecDeque<Bytes>,
    /// Size of `frames` and of the batch that the writer is writing.
    bytes: usize,
    closed: bool,
}

fn cost(frame: &Bytes) -> usize {
    frame.len() + FRAME_OVERHEAD_BYTES
}

impl LaneQueue {
    pub(crate) fn new(bytes_max: usize) -> Self {
        Self { bytes_max, waiting: Mutex::default(), changed: Notify::new() }
    }

    /// Appends a frame. An empty queue accepts any frame.
    pub(crate) fn push(&self, frame: Bytes) -> Result<(), SendError> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(SendError::NotConnected);
        }
        let bytes = waiting.bytes + cost(&frame);
        if waiting.bytes > 0 && bytes > self.bytes_max {
            return Err(SendError::Full);
        }
        waiting.bytes = bytes;
        waiting.frames.push_back(frame);
        drop(waiting);
        self.changed.notify_one();
        Ok(())
    }

    /// Accepts no more frames. Queued frames are still sent.
    pub(crate) fn close(&self) {
        self.waiting.lock().closed = true;
        self.changed.notify_one();
    }

    /// Closes the queue and drops its frames. Returns their number.
    pub(crate) fn discard(&self) -> usize {
        let mut waiting = self.waiting.lock();
        waiting.closed = true;
        waiting.bytes = 0;
        std::mem::take(&mut waiting.frames).len()
    }

    /// Takes the next frames to write together. Returns `None` once the queue is closed and empty.
    async fn batch(&self, batch: &mut Vec<Bytes>) -> Option<usize> {
        loop {
            let changed = self.changed.notified();
            {
                let mut waiting = self.waiting.lock();
                let mut bytes = 0;
                while bytes < WRITE_BATCH_BYTES
                    && let Some(frame) = waiting.frames.pop_front()
                {
                    bytes += cost(&frame);
                    batch.push(frame);
                }
                if bytes > 0 {
                    return Some(bytes);
                }
                if waiting.closed {
                    return None;
                }
            }
            changed.await;
            self.gather(GATHER_TIME_MAX).await;
        }
    }

    /// The writer is woken by the first frame. This lets the tasks that are ready add theirs, so
    /// that they share a system call: until a batch is full, or a turn has added nothing.
    async fn gather(&self, time_max: Duration) {
        let (mut gathered, began) = (0, Instant::now());
        for _ in 0..GATHER_TURNS_MAX {
            let bytes = self.waiting.lock().bytes;
            if bytes == gathered || bytes >= WRITE_BATCH_BYTES {
                return;
            }
            gathered = bytes;
            tokio::task::yield_now().await;
            if began.elapsed() >= time_max {
                return;
            }
        }
    }

    fn sent(&self, bytes: usize) {
        let mut waiting = self.waiting.lock();
        waiting.bytes = waiting.bytes.saturating_sub(bytes);
    }
}

/// Writes the frames of a queue to its stream until the queue is closed and empty. Then ends the
/// stream and waits until the peer has received everything. With `shortens`, frames leave out the
/// first bytes that they repeat.
pub(crate) async fn write_lane(
    queue: Arc<LaneQueue>,
    mut stream: SendStream,
    lane: Lane,
    shortens: bool,
    meters: Arc<Meters>,
) -> Result<(), WriteError> {
    let mut beginning = shortens.then(Beginning::default);
    let mut batch = Vec::new();
    let mut chunks = Vec::new();
    while let Some(cost) = queue.batch(&mut batch).await {
        let (frames, bytes) = (batch.len(), batch.iter().map(Bytes::len).sum());
        pack(&mut batch, &mut chunks, beginning.as_mut());
        if let Err(error) = stream.write_all_chunks(&mut chunks).await {
            add(&meters.frames_lost, frames);
            return Err(error);
        }
        chunks.clear();
        queue.sent(cost);
        add(&meters.lanes[lane.index()].frames_out, frames);
        add(&meters.lanes[lane.index()].bytes_out, bytes);
    }
    if stream.finish().is_ok() {
        // An error means that the connection has ended, which the link detects itself.
        let _ = stream.stopped().await;
    }
    Ok(())
}

/// Frames up to this size, in bytes, are copied into one buffer; larger ones are written without
/// copying.
const COPY_BYTES_MAX: usize = 4096;

/// Converts frames to chunks for a stream, each with its header.
fn pack(batch: &mut Vec<Bytes>, chunks: &mut Vec<Bytes>, mut beginning: Option<&mut Beginning>) {
    let small = batch.iter().map(Bytes::len).filter(|bytes| *bytes <= COPY_BYTES_MAX);
    let mut buffer =
        BytesMut::with_capacity(small.sum::<usize>() + batch.len() * frame::HEADER_BYTES);
    for frame in batch.drain(..) {
        if let Some(beginning) = &mut beginning {
            let is_packed = frame.len() <= COPY_BYTES_MAX && beginning.shorten(&frame, &mut buffer);
            beginning.set(&frame);
            if is_packed {
                continue;
            }
        }
        let Some(header) = frame::header(&frame) else {
            debug_assert!(false, "the length of a frame was checked when it was accepted");
            continue;
        };
        buffer.put_slice(&header);
        if frame.len() <= COPY_BYTES_MAX {
            buffer.put_slice(&frame);
        } else {
            chunks.push(buffer.split().freeze());
            chunks.push(frame);
        }
    }
    if !buffer.is_empty() {
        chunks.push(buffer.freeze());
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
mod tests {
    use std::net::Ipv4Addr;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;
    use crate::Identity;
    use crate::limits::Limits;
    use crate::tls::Settings;
    use crate::tls::issue::{Ca, Validity};

    /// A full bulk lane must not delay live frames on the same connection.
    #[tokio::test]
    async fn live_frames_precede_bulk() {
        let ca = Ca::create(&"c1".parse().unwrap(), Validity::days(2)).unwrap();
        let identity = Identity::in_memory(&ca, &"n1".parse().unwrap(), Validity::days(1)).unwrap();
        let Settings { server, lanes: client, .. } =
            Settings::new(&identity, &Limits::default()).unwrap();
        let loopback = (Ipv4Addr::LOCALHOST, 0).into();
        let listening = quinn::Endpoint::server(server, loopback).unwrap();
        let dialing = quinn::Endpoint::client(loopback).unwrap();
        let address = listening.local_addr().unwrap();
        let mut priorities = Vec::new();
        for lanes in [&Lane::ALL[..1], &Lane::ALL[1..]] {
            let dial = dialing.connect_with(client.clone(), address, "n1.c1.replica.internal");
            let accept = async { listening.accept().await.unwrap().await };
            let (dialed, _accepted) = tokio::try_join!(dial.unwrap(), accept).unwrap();
            for lane in lanes {
                priorities.push(open(&dialed, *lane).await.unwrap().priority().unwrap());
            }
        }
        assert_eq!(priorities, Lane::ALL.map(Lane::priority));
        let [_, live, bulk] = Lane::ALL.map(Lane::priority);
        assert!(live > bulk);
    }

    #[test]
    fn a_queue_is_bounded_in_bytes_and_an_empty_one_takes_any_frame() {
        let queue = LaneQueue::new(1000);
        queue.push(Bytes::from(vec![0; 5000])).unwrap();
        assert_eq!(queue.push(Bytes::new()), Err(SendError::Full));
        let queue = LaneQueue::new(1000);
        let accepted = (0..).take_while(|_| queue.push(Bytes::new()).is_ok()).count();
        assert_eq!(accepted, 1000 / FRAME_OVERHEAD_BYTES);
        queue.close();
        assert_eq!(queue.push(Bytes::new()), Err(SendError::NotConnected));
        assert_eq!(queue.discard(), accepted);
        assert_eq!(queue.waiting.lock().bytes, 0);
    }

    /// The turns for which the first frame waits, if other tasks add one frame in each turn until
    /// there are `frames`.
    fn turns_waited(frames: usize, frame_bytes: usize, time_max: Duration) -> usize {
        let queue = LaneQueue::new(usize::MAX);
        let mut writer = pin!(queue.gather(time_max));
        let is_last = |turn: &usize| {
            if *turn < frames {
                queue.push(vec![0; frame_bytes].into()).unwrap();
            }
            writer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        (0..usize::MAX).find(is_last).unwrap()
    }

    #[test]
    fn frames_of_consecutive_turns_share_a_write() {
        let (queue, mut batch) = (LaneQueue::new(usize::MAX), Vec::new());
        {
            let mut writer = pin!(queue.batch(&mut batch));
            let mut turn = || writer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
            for _ in 0..2 {
                assert!(turn().is_pending());
                queue.push(Bytes::new()).unwrap();
            }
            while turn().is_pending() {}
        }
        assert_eq!(batch.len(), 2);
    }

    #[test]
    fn bound_gather_turns_max() {
        assert_eq!(turns_waited(1, 0, Duration::MAX), 1);
        assert_eq!(turns_waited(3, 0, Duration::MAX), 3);
        assert_eq!(turns_waited(usize::MAX, 0, Duration::MAX), GATHER_TURNS_MAX);
        assert_eq!(turns_waited(usize::MAX, WRITE_BATCH_BYTES, Duration::MAX), 0);
    }

    #[test]
    fn bound_gather_time_max() {
        assert_eq!(turns_waited(usize::MAX, 0, Duration::ZERO), 1);
    }

    #[test]
    fn packed_frames_decode_to_themselves() {
        let frames =
            [1, COPY_BYTES_MAX, COPY_BYTES_MAX + 1, 50, 0, 3].map(|n| Bytes::from(vec![9; n]));
        for mut beginning in [None, Some(Beginning::default())] {
            let (mut batch, mut chunks) = (frames.to_vec(), Vec::new());
            pack(&mut batch, &mut chunks, beginning.as_mut());
            let mut stream = Bytes::from(chunks.concat());
            let mut decoder = Decoder::new(COPY_BYTES_MAX + 1);
            for frame in &frames {
                assert_eq!(decoder.decode(&mut stream).unwrap().as_ref(), Some(frame));
            }
            assert!(stream.is_empty());
        }
    }
}
