//! The Redis port of a process, and clients on the same machine.

use std::io::Cursor;
use std::time::Duration;

use anyhow::{Result, ensure};
use replica::Replica;
use resp_server::{Listener, Server};
use test_support::resp::{Reply, RespClient, encode};
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader, DuplexStream};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};

use crate::cluster::Cluster;

/// What a socket holds in each direction.
const SOCKET_BYTES: usize = 1 << 20;

#[derive(Clone)]
pub(crate) struct Port(mpsc::UnboundedSender<DuplexStream>);

/// Commands that a client sends together. `; ` separates them, and `_` is a space in an argument.
pub(crate) struct Request {
    pub(crate) at: Instant,
    pub(crate) commands: String,
}

/// The first error of a request or else its last reply, and how long the request has taken.
pub(crate) struct Answer {
    pub(crate) reply: Reply,
    pub(crate) time: Duration,
}

impl Port {
    pub(crate) fn start(replica: &Replica) -> Self {
        let (connections, accepted) = mpsc::unbounded_channel();
        let server = Server::start(replica, None).expect("users have no limit");
        tokio::spawn(server.serve(Listener::in_memory(accepted), Box::pin(std::future::pending())));
        Self(connections)
    }

    /// Sends each request at its time through one new connection, without waiting for replies.
    /// Fails if a command gets an error.
    pub(crate) async fn send(self, requests: Vec<Request>) -> Result<Vec<Answer>> {
        let mut answers = Vec::new();
        self.exchange(&requests, |request, answer| {
            ensure!(!has_error(&answer.reply), "{}: {}", request.commands, answer.reply);
            answers.push(answer);
            Ok(())
        })
        .await?;
        Ok(answers)
    }

    /// The same, but passes each answer on as it arrives, even if it is an error.
    pub(crate) async fn exchange(
        self,
        requests: &[Request],
        mut on_answer: impl FnMut(&Request, Answer) -> Result<()>,
    ) -> Result<()> {
        let (client, server) = tokio::io::duplex(SOCKET_BYTES);
        self.0.send(server)?;
        let (input, mut output) = tokio::io::split(client);
        let write = async {
            for request in requests {
                if Instant::now() < request.at {
                    sleep_until(request.at).await;
                }
                for command in request.commands.split("; ") {
                    let words = command.split(' ').map(|word| word.replace('_', " "));
                    output.write_all(&encode(words)).await?;
                }
            }
            anyhow::Ok(())
        };
        let read = async {
            let mut input = BufReader::new(input);
            for request in requests {
                let mut reply = Reply::Null;
                for _ in request.commands.split("; ") {
                    let mut bytes = Vec::new();
                    let next = loop {
                        ensure!(input.read_until(b'\n', &mut bytes).await? > 0, "the port closes");
                        if let Ok(whole) = RespClient::new(Cursor::new(&mut bytes)).read() {
                            break whole;
                        }
                    };
                    if !has_error(&reply) {
                        reply = next;
                    }
                }
                on_answer(request, Answer { reply, time: request.at.elapsed() })?;
            }
            Ok(())
        };
        tokio::try_join!(write, read).map(drop)
    }
}

/// The answer of a node to one request, even if it is an error.
pub(crate) fn send_one(cluster: &Cluster, node: usize, commands: &str) -> Result<Reply> {
    let commands = commands.to_owned();
    cluster.call(node, async |app| {
        let mut reply = Reply::Null;
        let keep = |_: &Request, answer: Answer| {
            reply = answer.reply;
            Ok(())
        };
        app.port().exchange(&[Request { at: Instant::now(), commands }], keep).await?;
        Ok(reply)
    })?
}

pub(crate) fn has_error(reply: &Reply) -> bool {
    reply.is_error("") || matches!(reply, Reply::Array(replies) if replies.iter().any(has_error))
}
