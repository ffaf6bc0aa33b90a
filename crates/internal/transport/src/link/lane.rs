//! Lanes: separate ordered flows of frames to one peer, so that bulk traffic never delays urgent
//! frames. This module has the send queue of a lane, its writer task and its reader task.

use std::collections::VecDeque;
use std::mem;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, ReadError, RecvStream, SendStream, WriteError};
use tokio::sync::Notify;

use crate::counters::{Meters, add, count};
use crate::error::SendError;
use crate::event::FrameViolation;
use crate::frame::{Decoder, Encoder};
use crate::limits::{
    FRAME_OVERHEAD_BYTES, GATHER_TIME_MAX, GATHER_TURNS_MAX, READ_CHUNK_BYTES,
    SPARE_BUFFER_BYTES_MAX, WRITE_BATCH_BYTES,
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

#[derive(Debug)]
struct QueuedFrames {
    /// All but the last are full.
    batches: VecDeque<Batch>,
    encoder: Encoder,
    /// The empty buffer of an earlier batch. New memory would not be in the processor's cache.
    spare: Vec<u8>,
    /// The cost of `batches` and of the batch that the writer is writing.
    bytes: usize,
    closed: bool,
}

impl QueuedFrames {
    /// Returns true if the frame begins a batch.
    #[inline]
    fn append(&mut self, frame: &[u8]) -> bool {
        self.bytes += frame.len() + FRAME_OVERHEAD_BYTES;
        if let Some(last) = self.batches.back_mut()
            && !last.is_full()
        {
            last.push(frame, &mut self.encoder);
            return false;
        }
        let mut batch = Batch { encoded: mem::take(&mut self.spare), frames: 0, frame_bytes: 0 };
        batch.push(frame, &mut self.encoder);
        self.batches.push_back(batch);
        true
    }
}

/// Frames that are written together.
#[derive(Debug)]
struct Batch {
    /// The frames with their headers.
    encoded: Vec<u8>,
    frames: usize,
    /// The sum of their lengths.
    frame_bytes: usize,
}

impl Batch {
    fn cost(&self) -> usize {
        self.frame_bytes + self.frames * FRAME_OVERHEAD_BYTES
    }

    fn is_full(&self) -> bool {
        self.cost() >= WRITE_BATCH_BYTES
    }

    fn push(&mut self, frame: &[u8], encoder: &mut Encoder) {
        encoder.encode(frame, &mut self.encoded);
        self.frames += 1;
        self.frame_bytes += frame.len();
        if self.is_full() && self.encoded.capacity() > self.encoded.len() {
            // The limit of the queue does not count spare capacity. After `shrink_to_fit`, an
            // allocator may keep up to twice the length.
            self.encoded = self.encoded.as_slice().into();
        }
    }
}

impl LaneQueue {
    pub(crate) fn new(bytes_max: usize, encoder: Encoder) -> Self {
        let (batches, spare) = Default::default();
        let waiting = QueuedFrames { batches, encoder, spare, bytes: 0, closed: false };
        Self { bytes_max, waiting: Mutex::new(waiting), changed: Notify::new() }
    }

    /// Appends a frame. An empty queue accepts any frame.
    pub(crate) fn push(&self, frame: &[u8]) -> Result<(), SendError> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(SendError::NotConnected);
        }
        let bytes = waiting.bytes + frame.len() + FRAME_OVERHEAD_BYTES;
        if waiting.bytes > 0 && bytes > self.bytes_max {
            return Err(SendError::Full);
        }
        let is_new_batch = waiting.append(frame);
        drop(waiting);
        if is_new_batch {
            self.changed.notify_one();
        }
        Ok(())
    }

    /// Appends all of these frames or none. A queue with any room accepts them, because together
    /// they may exceed its limit, and a busy queue is never empty.
    pub(crate) fn push_all(&self, frames: &[Vec<u8>]) -> Result<(), SendError> {
        let mut waiting = self.waiting.lock();
        if waiting.closed {
            return Err(SendError::NotConnected);
        }
        if waiting.bytes >= self.bytes_max {
            return Err(SendError::Full);
        }
        for frame in frames {
            waiting.append(frame);
        }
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
        mem::take(&mut waiting.batches).iter().map(|batch| batch.frames).sum()
    }

    /// Takes the next frames to write together. Returns `None` once the queue is closed and empty.
    async fn batch(&self) -> Option<Batch> {
        loop {
            let changed = self.changed.notified();
            {
                let mut waiting = self.waiting.lock();
                if let Some(batch) = waiting.batches.pop_front() {
                    return Some(batch);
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

    fn sent(&self, mut batch: Batch) {
        let mut waiting = self.waiting.lock();
        waiting.bytes = waiting.bytes.saturating_sub(batch.cost());
        if batch.encoded.capacity() <= SPARE_BUFFER_BYTES_MAX {
            batch.encoded.clear();
            waiting.spare = batch.encoded;
        }
    }
}

/// Writes the frames of a queue to its stream until the queue is closed and empty. Then ends the
/// stream and waits until the peer has received everything.
pub(crate) async fn write_lane(
    queue: Arc<LaneQueue>,
    mut stream: SendStream,
    lane: Lane,
    meters: Arc<Meters>,
) -> Result<(), WriteError> {
    while let Some(batch) = queue.batch().await {
        let Batch { frames, frame_bytes, .. } = batch;
        if let Err(error) = stream.write_all(&batch.encoded).await {
            add(&meters.frames_lost, frames);
            return Err(error);
        }
        queue.sent(batch);
        add(&meters.lanes[lane.index()].frames_out, frames);
        add(&meters.lanes[lane.index()].bytes_out, frame_bytes);
    }
    if stream.finish().is_ok() {
        // An error means that the connection has ended, which the link detects itself.
        let _ = stream.stopped().await;
    }
    Ok(())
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
    use std::task::{Context, Poll, Waker};

    use bytes::Bytes;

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

    fn plain_queue(bytes_max: usize) -> LaneQueue {
        LaneQueue::new(bytes_max, Encoder::new(false))
    }

    #[test]
    fn a_queue_is_bounded_in_bytes_and_an_empty_one_takes_any_frame() {
        let queue = plain_queue(1000);
        queue.push(&[0; 5000]).unwrap();
        assert_eq!(queue.push(&[]), Err(SendError::Full));
        let queue = plain_queue(1000);
        let accepted = (0..).take_while(|_| queue.push(&[]).is_ok()).count();
        assert_eq!(accepted, 1000 / FRAME_OVERHEAD_BYTES);
        queue.close();
        assert_eq!(queue.push(&[]), Err(SendError::NotConnected));
        assert_eq!(queue.discard(), accepted);
        assert_eq!(queue.waiting.lock().bytes, 0);
    }

    #[test]
    fn a_queue_takes_all_frames_of_a_group_or_none() {
        let queue = plain_queue(1000);
        let group = vec![vec![0; 600]; 3];
        queue.push(&[0; 600]).unwrap();
        assert_eq!(queue.push_all(&group), Ok(()));
        assert_eq!(queue.push_all(&group), Err(SendError::Full));
        assert_eq!(queue.discard(), 4);
    }

    /// The turns for which the first frame waits, if other tasks add one frame in each turn until
    /// there are `frames`.
    fn turns_waited(frames: usize, frame_bytes: usize, time_max: Duration) -> usize {
        let queue = plain_queue(usize::MAX);
        let mut writer = pin!(queue.gather(time_max));
        let is_last = |turn: &usize| {
            if *turn < frames {
                queue.push(&vec![0; frame_bytes]).unwrap();
            }
            writer.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready()
        };
        (0..usize::MAX).find(is_last).unwrap()
    }

    #[test]
    fn frames_of_consecutive_turns_share_a_write() {
        let queue = plain_queue(usize::MAX);
        let mut writer = pin!(queue.batch());
        let mut turn = || writer.as_mut().poll(&mut Context::from_waker(Waker::noop()));
        for _ in 0..2 {
            assert!(turn().is_pending());
            queue.push(&[]).unwrap();
        }
        let batch = loop {
            if let Poll::Ready(batch) = turn() {
                break batch.unwrap();
            }
        };
        assert_eq!(batch.frames, 2);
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

    #[tokio::test]
    async fn batches_decode_to_their_frames_and_full_ones_have_no_spare_capacity() {
        let frames = [1, 4096, WRITE_BATCH_BYTES, 2 * WRITE_BATCH_BYTES, 50, 0, 3];
        let frames = frames.map(|bytes| Bytes::from(vec![9; bytes]));
        for shortens in [false, true] {
            let queue = LaneQueue::new(usize::MAX, Encoder::new(shortens));
            frames.iter().for_each(|frame| queue.push(frame).unwrap());
            queue.close();
            let (mut stream, mut counts) = (Vec::new(), Vec::new());
            while let Some(batch) = queue.batch().await {
                assert!(!batch.is_full() || batch.encoded.capacity() == batch.encoded.len());
                stream.extend_from_slice(&batch.encoded);
                counts.push(batch.frames);
                queue.sent(batch);
            }
            assert_eq!((counts, queue.waiting.lock().bytes), (vec![3, 1, 3], 0));
            let (mut stream, mut decoder) = (stream.into(), Decoder::new(usize::MAX));
            for frame in &frames {
                assert_eq!(decoder.decode(&mut stream).unwrap().as_ref(), Some(frame));
            }
            assert!(stream.is_empty());
        }
    }

    #[tokio::test]
    async fn bound_spare_buffer_bytes_max() {
        for (bytes, is_kept) in [(100, true), (SPARE_BUFFER_BYTES_MAX, false)] {
            let queue = plain_queue(usize::MAX);
            queue.push(&vec![0; bytes]).unwrap();
            queue.sent(queue.batch().await.unwrap());
            assert_eq!(queue.waiting.lock().spare.capacity() > 0, is_kept);
        }
    }
}
