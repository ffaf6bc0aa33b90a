//! Moves the bytes of one connection between its socket and its [`Client`], within the limits.
//!
//! A connection reads only while its client has room, so a client that does not take its replies
//! fills its own socket and not this node. And it lets other tasks run between commands: while a
//! node does not answer its peers, their writes succeed without it.

use std::future::pending;
use std::net::SocketAddr;
use std::ops::Range;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use std::{io, mem};

use futures_util::FutureExt as _;
use resp::{Reply, RequestParser};
use tokio::io::{AsyncRead as _, AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _, ReadBuf};
use tokio::sync::watch;
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;
use tokio::time::{Instant, Sleep, sleep, timeout};

use crate::budget::{Demand, Share};
use crate::client::Client;
use crate::limits::{
    BUFFERED_BYTES_MAX, LINGER_TIMEOUT, ORDINARY_ARGUMENTS_MAX, READ_BYTES, WRITE_TIMEOUT,
};
use crate::listener::Stream;
use crate::metrics::Disconnect;
use crate::pipeline::Finished;
use crate::refusals::Refusal;
use crate::server::Shared;

/// Serves a client until it leaves, breaks a limit, or `closed` turns true.
pub(crate) async fn serve(
    stream: Box<dyn Stream>,
    from: Option<SocketAddr>,
    id: i64,
    shared: Arc<Shared>,
    closed: watch::Receiver<bool>,
) {
    let mut connection = Connection {
        socket: Socket { stream, input: vec![0; READ_BYTES], unparsed: 0..0, stalled: None },
        parser: RequestParser::default(),
        client: Client::new(shared.clone(), from, id),
        share: shared.budget.share(),
        is_reading: true,
        shared,
    };
    let ended = connection.run(closed).await;
    connection.close(ended).await;
}

/// Tells a client that there are too many connections.
pub(crate) async fn refuse(stream: Box<dyn Stream>) {
    close_after(stream, b"-ERR max number of clients reached\r\n").await;
}

/// Closing a socket with unread input resets it, and the client would lose its last reply.
async fn close_after(mut stream: Box<dyn Stream>, last_reply: &[u8]) {
    let close = async {
        stream.write_all(last_reply).await?;
        stream.shutdown().await?;
        let mut ignored = vec![0; READ_BYTES];
        while stream.read(&mut ignored).await? > 0 {}
        io::Result::Ok(())
    };
    // The connection ends either way.
    let _ = timeout(LINGER_TIMEOUT, close).await;
}

struct Connection {
    socket: Socket,
    parser: RequestParser,
    client: Client,
    share: Share,
    /// False once no more requests will come; the connection ends after the last reply.
    is_reading: bool,
    shared: Arc<Shared>,
}

enum Event {
    Finished(Finished),
    Messages(Vec<Reply>),
    Socket(Result<Transfer, Disconnect>),
    NodeStops,
}

impl Connection {
    async fn run(&mut self, mut closed: watch::Receiver<bool>) -> Result<(), Disconnect> {
        let mut node_stops = pin!(closed.wait_for(|closed| *closed).map(drop));
        let mut commands_in_a_row = 0_usize;
        loop {
            let has_advanced = self.client.resume() || self.take_request();
            let demand =
                Demand::bulk_if(self.parser.announced_arguments() > ORDINARY_ARGUMENTS_MAX);
            if !self.share.resize(READ_BYTES + self.parser.size() + self.client.size(), demand) {
                return Err(Disconnect::Buffers);
            }
            if has_advanced {
                commands_in_a_row += 1;
                consume_budget().await;
                continue;
            }
            // A write wakes the client, which takes about as long as a short pipeline. If the
            // pipelines of all connections run first, their writes find it awake.
            if mem::take(&mut commands_in_a_row) > 1 {
                yield_now().await;
            }
            let has_input = !self.socket.unparsed.is_empty();
            if self.client.is_done() && (self.client.has_quit() || !self.is_reading && !has_input) {
                return Ok(());
            }
            let wants_input = self.is_reading && !has_input && self.client.has_room();
            let accepts_messages = self.client.accepts_messages();
            let (finished, output) = self.client.pipeline.split();
            let transfer =
                std::future::poll_fn(|context| self.socket.poll(context, output, wants_input));
            let node_stops =
                async { if self.is_reading { node_stops.as_mut().await } else { pending().await } };
            // Finished commands come first, so that one write carries all their replies.
            let event = tokio::select! {
                biased;
                finished = finished => Event::Finished(finished),
                () = node_stops => Event::NodeStops,
                transfer = transfer => Event::Socket(transfer),
                pushes = self.client.subscriptions.next(), if accepts_messages => {
                    Event::Messages(pushes)
                }
            };
            self.handle(event)?;
        }
    }

    fn handle(&mut self, event: Event) -> Result<(), Disconnect> {
        match event {
            Event::Finished(finished) => self.client.pipeline.handle_finished(finished),
            Event::Messages(pushes) => {
                for push in &pushes {
                    // Messages cannot wait in a socket, as commands do.
                    if self.client.pipeline.unsent_bytes() >= BUFFERED_BYTES_MAX {
                        return Err(Disconnect::NotReading);
                    }
                    self.client.reply(push);
                }
            }
            Event::Socket(transfer) => match transfer? {
                Transfer::Sent(bytes) => self.client.pipeline.handle_sent(bytes),
                Transfer::Received => self.client.input_arrived = Instant::now(),
                Transfer::EndOfInput => self.is_reading = false,
            },
            Event::NodeStops => self.is_reading = false,
        }
        Ok(())
    }

    /// Parses the input up to the end of a request, and passes that to the client. False if there
    /// is no input, or the client has no room.
    fn take_request(&mut self) -> bool {
        let Socket { input, unparsed, .. } = &mut self.socket;
        let mut rest = &input[unparsed.clone()];
        if rest.is_empty() || !self.client.has_room() {
            return false;
        }
        let parsed = self.parser.parse(&mut rest, self.client.command_bytes_max());
        // A read that has filled the buffer has probably left input in the socket.
        let has_more = !rest.is_empty() || unparsed.end == input.len();
        self.client.handle_input(has_more || matches!(parsed, Ok(None)));
        match parsed {
            Ok(None) => {}
            Ok(Some(request)) => {
                self.client.handle_request(request);
                // As in Redis, `INFO` does not count itself.
                self.shared.metrics.commands.fetch_add(1, Ordering::Relaxed);
            }
            Err(error) => {
                self.shared.metrics.count_protocol_error(error);
                self.client.reply(&Reply::error(&error));
                self.is_reading = false;
                rest = &[];
            }
        }
        unparsed.start = unparsed.end - rest.len();
        true
    }

    async fn close(self, ended: Result<(), Disconnect>) {
        let Self { socket, parser, client, share, shared, .. } = self;
        if let Err(reason) = ended {
            shared.metrics.count_disconnect(reason);
        }
        // Behind an unsent reply, the client would take the error for that reply.
        let can_explain = matches!(ended, Err(Disconnect::Buffers)) && client.is_done();
        let stream = (ended.is_ok() || can_explain).then_some(socket.stream);
        let last_reply =
            if can_explain { format!("-{}\r\n", Refusal::BuffersFull) } else { String::new() };
        drop(parser);
        client.abandon().await;
        drop(share);
        if let Some(stream) = stream {
            close_after(stream, last_reply.as_bytes()).await;
        }
    }
}

struct Socket {
    stream: Box<dyn Stream>,
    input: Vec<u8>,
    /// The part of `input` that the parser has yet to take.
    unparsed: Range<usize>,
    /// Runs while the client takes no output.
    stalled: Option<Pin<Box<Sleep>>>,
}

enum Transfer {
    Sent(usize),
    Received,
    EndOfInput,
}

impl Socket {
    /// Writes from `output` if the socket has room. Otherwise it reads, if `wants_input`.
    ///
    /// A client that has gone counts as one that takes every reply, so its commands still run:
    /// `EXPIRE` must follow `HSET`.
    fn poll(
        &mut self,
        context: &mut Context<'_>,
        output: &[u8],
        wants_input: bool,
    ) -> Poll<Result<Transfer, Disconnect>> {
        if !output.is_empty() {
            if let Poll::Ready(written) = Pin::new(&mut self.stream).poll_write(context, output) {
                self.stalled = None;
                let written = written.ok().filter(|bytes| *bytes > 0);
                return Poll::Ready(Ok(Transfer::Sent(written.unwrap_or(output.len()))));
            }
            let stalled = self.stalled.get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
            if stalled.poll_unpin(context).is_ready() {
                return Poll::Ready(Err(Disconnect::NotReading));
            }
        }
        if !wants_input {
            return Poll::Pending;
        }
        let mut buffer = ReadBuf::new(&mut self.input);
        Pin::new(&mut self.stream).poll_read(context, &mut buffer).map(|read| {
            self.unparsed = 0..read.map_or(0, |()| buffer.filled().len());
            Ok(if self.unparsed.is_empty() { Transfer::EndOfInput } else { Transfer::Received })
        })
    }
}
