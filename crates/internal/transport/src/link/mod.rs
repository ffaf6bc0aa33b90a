//! An established link: two connections to one peer with their lanes, from `Up` to `Down`.

pub(crate) mod attempt;
pub(crate) mod inbox;
pub(crate) mod lane;
pub(crate) mod pair;
pub(crate) mod queue;
pub(crate) mod stall;
pub(crate) mod stream_header;
pub(crate) mod window;

use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use quinn::{Connection, RecvStream, SendStream};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{interval, sleep_until, timeout, timeout_at};

use crate::counters::{Meters, add, count};
use crate::endpoint::Shared;
use crate::error::SendError;
use crate::event::{DownReason, Event, FrameViolation, reason_bytes};
use crate::frame::Encoder;
use crate::limits::{Limits, PROBE_INTERVAL};
use crate::link::attempt::Candidate;
use crate::link::inbox::{LaneInbox, LinkInbox};
use crate::link::lane::{Lane, ReadEnd};
use crate::link::pair::Peer;
use crate::link::queue::{LaneQueue, write_lane};
use crate::link::stall::StallWatch;
use crate::random;
use crate::tls::revocation::Revocations;

/// Time to send the queued frames of a link that has reached its maximum age.
const AGED_FLUSH: Duration = Duration::from_secs(1);

/// The handle of an established link.
#[derive(Debug)]
pub(crate) struct Link {
    pub(crate) id: u64,
    /// Identifies the process start of the peer.
    pub(crate) instance: u64,
    control: Connection,
    data: Connection,
    queues: [Arc<LaneQueue>; 3],
    stalls: Mutex<StallWatch>,
    end: watch::Sender<Option<LinkEnd>>,
    /// True once received frames of this link must be dropped.
    is_cut: Arc<AtomicBool>,
}

/// Why this side ends the link.
#[derive(Debug, Clone)]
pub(crate) struct LinkEnd {
    pub(crate) reason: DownReason,
    /// Send the queued frames until this time.
    pub(crate) flush_until: Option<Instant>,
}

impl Link {
    pub(crate) fn new(Candidate { control, data }: &Candidate, limits: &Limits) -> Self {
        let queue = |lane| {
            // The frames between shards begin with an address, and there are many of them.
            let shortens = lane != Lane::Control;
            Arc::new(LaneQueue::new(limits.lane_queue_bytes_max, Encoder::new(shortens)))
        };
        Self {
            id: control.stream_header.link,
            instance: control.stream_header.instance,
            control: control.connection.clone(),
            data: data.connection.clone(),
            queues: Lane::ALL.map(queue),
            stalls: Mutex::new(StallWatch::new(Instant::now())),
            end: watch::Sender::new(None),
            is_cut: Arc::default(),
        }
    }

    pub(crate) fn send(&self, lane: Lane, frame: &[u8]) -> Result<(), SendError> {
        // Heartbeats and probes set the pace, so that an idle link needs no timer.
        if lane == Lane::Control && !self.stalls.lock().check(&self.control, &self.data) {
            self.end(DownReason::Silent, None);
        }
        self.queues[lane.index()].push(frame)
    }

    pub(crate) fn send_all(&self, lane: Lane, frames: &[Vec<u8>]) -> Result<(), SendError> {
        self.queues[lane.index()].push_all(frames)
    }

    pub(crate) fn rtt(&self) -> Duration {
        self.control.rtt()
    }

    pub(crate) fn data_rtt(&self) -> Duration {
        self.data.rtt()
    }

    /// Ends the link. Only the first reason counts.
    pub(crate) fn end(&self, reason: DownReason, flush_until: Option<Instant>) {
        self.end.send_if_modified(|end| {
            let first = end.is_none();
            if first {
                *end = Some(LinkEnd { reason, flush_until });
            }
            first
        });
    }

    /// Ends the link because of its content, and drops its received frames.
    pub(crate) fn cut(&self, reason: DownReason) {
        self.is_cut.store(true, Ordering::Relaxed);
        self.end(reason, None);
    }

    pub(crate) fn remote_address(&self) -> SocketAddr {
        self.control.remote_address()
    }

    /// Checks whether the process of the peer answers within the limit. If the process has ended,
    /// there is no answer, or a new process at the same address resets the connection.
    pub(crate) async fn probe(&self, limit: Duration) -> bool {
        let received = || self.control.stats().udp_rx.datagrams;
        let before = received();
        stall::ping(&self.control);
        let answer = async {
            let mut polls = interval(PROBE_INTERVAL);
            while received() == before && self.control.close_reason().is_none() {
                polls.tick().await;
            }
        };
        timeout(limit, answer).await.is_ok() && self.control.close_reason().is_none()
    }

    fn close(&self, reason: &DownReason) {
        let reason_text = reason.to_string();
        let code = reason.close().code();
        self.control.close(code, reason_bytes(&reason_text));
        self.data.close(code, reason_bytes(&reason_text));
    }

    /// Reports `Up`, transfers frames on the streams of the candidate until the link ends, and
    /// reports `Down` after all received frames were taken. `remote` records the end earlier, as
    /// soon as it is known.
    pub(crate) async fn run(
        self: Arc<Self>,
        Candidate { control, data }: Candidate,
        shared: Arc<Shared>,
        remote: Arc<Peer>,
        inbox: LinkInbox,
    ) -> DownReason {
        let Shared { limits, meters, revocations, .. } = &*shared;
        let (link, peer, hello) = (&*self, remote.name.clone(), control.stream_header.hello);
        count(&meters.links_up);
        tracing::debug!(%peer, "link is up");
        inbox.deliver(Event::Up { peer: peer.clone(), hello }).await;
        let lane_inbox = |lane| {
            let bytes_max = limits.lane_inbox_bytes_max;
            inbox.lane(peer.clone(), lane, bytes_max, link.is_cut.clone())
        };
        let inboxes = Lane::ALL.map(lane_inbox);
        let mut writers = start_writers(link, control.send, data.send, meters);
        let mut readers = start_readers(
            link,
            control.receive,
            data.receive,
            &inboxes,
            limits.frame_bytes_max,
            meters,
        );
        let (connection, exchanged) = (link.control.clone(), revocations.clone());
        readers.spawn(async move { exchanged.exchange(&connection).await });
        let mut pings = JoinSet::new();
        pings.spawn(link.stalls.lock().extra_pings(link.data.clone()));

        let age_max = random::jitter(limits.connection_age_max);
        let end = wait_for_end(link, revocations, &mut readers, &mut writers, age_max).await;
        let LinkEnd { reason, flush_until } = end;
        if matches!(reason, DownReason::Violation(_)) {
            count(&meters.frames_refused);
        }
        remote.record_down(&reason);
        link.queues.iter().for_each(|queue| queue.close());
        if let Some(until) = flush_until {
            flush(link, &mut writers, until).await;
        }
        drop(pings);
        link.close(&reason);
        // Without a connection the writers end at once. The rest of the queues is counted as lost.
        join(&mut writers).await;
        add(&meters.frames_lost, link.queues.iter().map(|queue| queue.discard()).sum());
        count(&meters.links_down);
        tracing::debug!(%peer, "link is down: {reason}");
        if reason != DownReason::Stopped {
            drain(&reason, &mut readers, &inboxes).await;
            inbox.deliver(Event::Down { peer, reason: reason.clone() }).await;
        }
        reason
    }
}

fn start_writers(
    link: &Link,
    control: SendStream,
    live: SendStream,
    meters: &Arc<Meters>,
) -> JoinSet<()> {
    let mut writers = JoinSet::new();
    let queue = |lane: Lane| link.queues[lane.index()].clone();
    for (lane, stream) in [(Lane::Control, control), (Lane::Live, live)] {
        let write = write_lane(queue(lane), stream, lane, meters.clone());
        // An error means that the connection has ended, which the link detects itself.
        writers.spawn(async move { drop(write.await) });
    }
    let (queue, meters, data) = (queue(Lane::Bulk), meters.clone(), link.data.clone());
    writers.spawn(async move {
        if let Ok(stream) = lane::open(&data, Lane::Bulk).await {
            drop(write_lane(queue, stream, Lane::Bulk, meters).await);
        }
    });
    writers
}

fn start_readers(
    link: &Link,
    control: RecvStream,
    live: RecvStream,
    inboxes: &[LaneInbox; 3],
    frame_bytes_max: usize,
    meters: &Arc<Meters>,
) -> JoinSet<ReadEnd> {
    let mut readers = JoinSet::new();
    let [control_inbox, live_inbox, bulk_inbox] = inboxes.clone();
    let read = |stream, inbox| lane::read_lane(stream, frame_bytes_max, inbox, meters.clone());
    readers.spawn(read(control, control_inbox));
    readers.spawn(read(live, live_inbox));
    let (data, meters) = (link.data.clone(), meters.clone());
    readers.spawn(async move {
        match lane::accept(&data, Lane::Bulk).await {
            Ok(bulk) => {
                let read = lane::read_lane(bulk, frame_bytes_max, bulk_inbox, meters);
                read_last(data, read).await
            }
            Err(end) => end,
        }
    });
    readers
}

/// Reads the last lane of a connection. If the peer opens another stream, it breaks the rules.
async fn read_last(connection: Connection, read: impl Future<Output = ReadEnd>) -> ReadEnd {
    let mut read = pin!(read);
    tokio::select! {
        end = &mut read => end,
        further = connection.accept_uni() => match further {
            Ok(_) => ReadEnd::Violation(FrameViolation::Stream),
            // The connection has ended, but received data can still be read.
            Err(_) => read.await,
        },
    }
}

async fn wait_for_end(
    link: &Link,
    revocations: &Revocations,
    readers: &mut JoinSet<ReadEnd>,
    writers: &mut JoinSet<()>,
    age_max: Duration,
) -> LinkEnd {
    let mut asked = link.end.subscribe();
    let mut asked = pin!(asked.wait_for(Option::is_some));
    let mut aged = pin!(sleep_until((Instant::now() + age_max).into()));
    let mut revoked = pin!(async {
        tokio::select! {
            reason_text = revocations.revoked(&link.control) => reason_text,
            reason_text = revocations.revoked(&link.data) => reason_text,
        }
    });
    let without_flush = |reason| LinkEnd { reason, flush_until: None };
    loop {
        tokio::select! {
            // First: a revoked peer that learns of it closes the connection. Its frames must be
            // dropped even then.
            biased;
            reason_text = &mut revoked => {
                link.cut(DownReason::Disconnected(reason_text.to_owned()));
                return without_flush(DownReason::Disconnected(reason_text.to_owned()));
            }
            end = &mut asked => match end.ok().and_then(|end| end.clone()) {
                Some(end) => return end,
                None => return without_flush(DownReason::Stopped),
            },
            error = link.control.closed() => return without_flush(DownReason::of(&error)),
            error = link.data.closed() => return without_flush(DownReason::of(&error)),
            () = &mut aged => {
                let flush_until = Some(Instant::now() + AGED_FLUSH);
                return LinkEnd { reason: DownReason::Aged, flush_until };
            }
            Some(end) = readers.join_next() => match joined(end) {
                Some(ReadEnd::Violation(violation)) => {
                    return without_flush(DownReason::Violation(violation));
                }
                Some(ReadEnd::Finished | ReadEnd::Lost) | None => {}
            },
            Some(end) = writers.join_next() => drop(joined(end)),
        }
    }
}

/// Waits until the peer has received all accepted frames.
async fn flush(link: &Link, writers: &mut JoinSet<()>, until: Instant) {
    tokio::select! {
        _ = timeout_at(until.into(), join(writers)) => {}
        _ = link.control.closed() => {}
        _ = link.data.closed() => {}
    }
}

/// Waits until the received frames have been taken, so that `Down` follows them. Skips this if the
/// peer broke the rules or is no longer wanted.
async fn drain(reason: &DownReason, readers: &mut JoinSet<ReadEnd>, inboxes: &[LaneInbox; 3]) {
    match reason {
        DownReason::Violation(_)
        | DownReason::Disconnected(_)
        | DownReason::Displaced(_)
        | DownReason::Removed => {
            readers.shutdown().await;
        }
        DownReason::Silent
        | DownReason::Restarted
        | DownReason::Superseded
        | DownReason::PeerStopped
        | DownReason::PeerClosed(_)
        | DownReason::NameInUse(_)
        | DownReason::Aged
        | DownReason::Stopped => {
            join(readers).await;
        }
    }
    for inbox in inboxes {
        inbox.taken().await;
    }
}

/// Waits for all tasks of a set.
pub(crate) async fn join<T: 'static>(tasks: &mut JoinSet<T>) {
    while let Some(end) = tasks.join_next().await {
        joined(end);
    }
}

/// The result of a task; `None` if it was cancelled. Propagates its panic.
pub(crate) fn joined<T>(end: Result<T, tokio::task::JoinError>) -> Option<T> {
    match end {
        Ok(end) => Some(end),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => None,
    }
}
