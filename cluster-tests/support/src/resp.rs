//! A small blocking client of the Redis protocol, for the port and for Redis itself. It shares no
//! code with the port.

use std::fmt;
use std::io::{BufRead as _, BufReader, Read, Write};
use std::net::{SocketAddr, TcpStream};

use anyhow::{Context as _, Result, bail, ensure};

use crate::wait::TIMEOUT;

/// The port says this instead of `LOADING`, if a repeat of the whole pipeline could do harm.
pub const NOT_RUN: &str = "ERR the command has not run";

/// The same instead of `TRYAGAIN`.
pub const MAY_HAVE_RUN: &str = "ERR the command may have run";

/// A reply in RESP2 or RESP3.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reply {
    /// Also a number with a fraction.
    Status(String),
    Error(String),
    Integer(i64),
    /// Also a verbatim string, without its format.
    Bulk(Text),
    Null,
    Array(Vec<Self>),
    Map(Vec<(Self, Self)>),
    Set(Vec<Self>),
    Push(Vec<Self>),
}

/// Bytes that `Debug` shows as text.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Text(pub Vec<u8>);

impl fmt::Debug for Text {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\"{}\"", self.0.escape_ascii())
    }
}

impl Reply {
    pub fn ok() -> Self {
        Self::Status("OK".to_owned())
    }

    pub fn bulk(bytes: impl AsRef<[u8]>) -> Self {
        Self::Bulk(Text(bytes.as_ref().to_vec()))
    }

    /// True for an error whose text begins with `start`.
    pub fn is_error(&self, start: &str) -> bool {
        matches!(self, Self::Error(text) if text.starts_with(start))
    }

    /// True for an error of the port which says that the command has had no effect.
    pub fn has_not_run(&self) -> bool {
        self.is_error("LOADING") || self.is_error(NOT_RUN)
    }
}

/// Much as `redis-cli` shows it, in one line: `[subscribe news 1]`, `nil`, `-ERR syntax error`.
impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let list = |items: &[Self]| items.iter().map(Self::to_string).collect::<Vec<_>>().join(" ");
        match self {
            Self::Status(text) => f.write_str(text),
            Self::Error(text) => write!(f, "-{text}"),
            Self::Integer(number) => number.fmt(f),
            Self::Bulk(Text(bytes)) => String::from_utf8_lossy(bytes).fmt(f),
            Self::Null => f.write_str("nil"),
            Self::Array(items) => write!(f, "[{}]", list(items)),
            Self::Set(items) => write!(f, "~[{}]", list(items)),
            Self::Push(items) => write!(f, ">[{}]", list(items)),
            Self::Map(pairs) => {
                let pairs = pairs.iter().map(|(name, value)| format!("{name}={value}"));
                write!(f, "{{{}}}", pairs.collect::<Vec<_>>().join(" "))
            }
        }
    }
}

/// One connection.
pub struct RespClient<S = TcpStream>(BufReader<S>);

impl RespClient {
    pub fn connect(address: SocketAddr) -> Result<Self> {
        let stream =
            TcpStream::connect(address).with_context(|| format!("no port at {address}"))?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        stream.set_write_timeout(Some(TIMEOUT))?;
        Ok(Self::new(stream))
    }
}

impl<S: Read + Write> RespClient<S> {
    pub fn new(stream: S) -> Self {
        Self(BufReader::new(stream))
    }

    /// For bytes that are no command, and for pipelines made with [`encode`].
    pub fn stream(&mut self) -> &mut S {
        self.0.get_mut()
    }

    /// Sends a command whose arguments are separated by spaces, and reads one reply.
    pub fn run(&mut self, line: &str) -> Result<Reply> {
        self.call(line.split(' '))
    }

    /// Sends a command, and reads one reply.
    pub fn call<A: AsRef<[u8]>>(&mut self, command: impl IntoIterator<Item = A>) -> Result<Reply> {
        self.send(command)?;
        self.read()
    }

    /// Sends a command without waiting.
    pub fn send<A: AsRef<[u8]>>(&mut self, command: impl IntoIterator<Item = A>) -> Result<()> {
        Ok(self.stream().write_all(&encode(command))?)
    }

    /// Waits for more input. True if the server has closed the connection instead.
    pub fn is_closed(&mut self) -> bool {
        match self.0.fill_buf() {
            Ok(input) => input.is_empty(),
            Err(error) => error.kind() == std::io::ErrorKind::ConnectionReset,
        }
    }

    /// Reads the next reply or message.
    pub fn read(&mut self) -> Result<Reply> {
        let mut line = String::new();
        ensure!(self.0.read_line(&mut line)? > 0, "the server has closed the connection");
        let line = line.strip_suffix("\r\n").with_context(|| format!("incomplete: {line:?}"))?;
        Ok(match line.split_at_checked(1).context("an empty line")? {
            ("+", text) => Reply::Status(text.to_owned()),
            ("-", text) => Reply::Error(text.to_owned()),
            (":", number) => Reply::Integer(number.parse()?),
            ("_", "") | ("$" | "*", "-1") => Reply::Null,
            (",", number) => Reply::Status(number.to_owned()),
            ("$", length) => Reply::bulk(self.read_string(length.parse()?)?),
            ("=", length) => Reply::bulk(&self.read_string(length.parse()?)?["txt:".len()..]),
            ("*", length) => Reply::Array(self.read_list(length.parse()?)?),
            ("~", length) => Reply::Set(self.read_list(length.parse()?)?),
            (">", length) => Reply::Push(self.read_list(length.parse()?)?),
            ("%", length) => {
                let pairs = (0..length.parse()?).map(|_: usize| Ok((self.read()?, self.read()?)));
                Reply::Map(pairs.collect::<Result<_>>()?)
            }
            _ => bail!("not a reply: {line:?}"),
        })
    }

    fn read_string(&mut self, length: usize) -> Result<Vec<u8>> {
        let mut bytes = vec![0; length + 2];
        self.0.read_exact(&mut bytes)?;
        ensure!(bytes.split_off(length) == b"\r\n", "a string is longer than announced");
        Ok(bytes)
    }

    fn read_list(&mut self, length: usize) -> Result<Vec<Reply>> {
        (0..length).map(|_| self.read()).collect()
    }
}

/// A command as a client sends it.
pub fn encode<A: AsRef<[u8]>>(command: impl IntoIterator<Item = A>) -> Vec<u8> {
    let arguments: Vec<A> = command.into_iter().collect();
    let mut bytes = format!("*{}\r\n", arguments.len()).into_bytes();
    for argument in arguments.iter().map(AsRef::as_ref) {
        bytes.extend_from_slice(format!("${}\r\n", argument.len()).as_bytes());
        bytes.extend_from_slice(argument);
        bytes.extend_from_slice(b"\r\n");
    }
    bytes
}
