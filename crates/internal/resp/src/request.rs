//! Splits the bytes from a client into requests. A request is a flat array of strings.

use std::mem;

use bytes::Bytes;

use crate::parse_integer;

/// Most arguments of one request. Some stores name all sessions of a site in one `MGET` or `DEL`.
pub const ARGUMENTS_MAX: usize = 131_072;

/// Longest line that announces a length: a mark, 20 digits, and the line break.
const LINE_BYTES_MAX: usize = 23;

/// What an argument takes in memory, besides its content.
const ARGUMENT_OVERHEAD_BYTES: usize = size_of::<Bytes>();

/// Room for this many arguments is made at once, if they are announced. `SET` has up to seven.
const USUAL_ARGUMENTS_MAX: usize = 8;

/// The name of a command and its arguments.
#[derive(Clone, PartialEq, Eq)]
pub struct Request {
    /// Never empty.
    pub(crate) arguments: Vec<Bytes>,
    size: usize,
}

impl Request {
    /// A request that has not come over a connection; `None` without the name of a command.
    #[must_use]
    pub fn new(arguments: Vec<Bytes>) -> Option<Self> {
        let size = arguments.iter().map(|it| it.len() + ARGUMENT_OVERHEAD_BYTES).sum();
        (!arguments.is_empty()).then_some(Self { arguments, size })
    }

    /// The name of the command, then its arguments.
    #[must_use]
    pub fn arguments(&self) -> &[Bytes] {
        &self.arguments
    }

    /// The memory that the arguments take, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size
    }
}

/// The client has broken the protocol. Send it this error and close the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The request is not an array, for example because it is HTTP or TLS.
    #[error(
        "ERR Protocol error: expected '*'; use a Redis client without TLS, because the only inline \
         command is PING"
    )]
    Inline,
    /// The length of the array is not a number.
    #[error("ERR Protocol error: invalid multibulk length")]
    ArrayLength,
    /// The length of the array is above [`ARGUMENTS_MAX`].
    #[error("ERR Protocol error: the command has more than {ARGUMENTS_MAX} arguments")]
    TooManyArguments,
    /// An element of the array is not a string.
    #[error("ERR Protocol error: expected '$'")]
    NotAString,
    /// The length of a string is not a number, or the string does not end there.
    #[error("ERR Protocol error: invalid bulk length")]
    StringLength,
    /// The request would exceed the limit.
    #[error("ERR Protocol error: the command is larger than {bytes_max} bytes")]
    TooLarge {
        /// The limit.
        bytes_max: usize,
    },
}

/// Parses the requests of one connection. It looks at each byte once, however the input is split,
/// and allocates only for bytes that have arrived.
#[derive(Default)]
pub struct RequestParser {
    expected: Expected,
    /// The beginning of an incomplete line or string.
    partial: Vec<u8>,
    arguments: Vec<Bytes>,
    /// The announced number of arguments.
    count: usize,
    /// The memory that `arguments` take.
    size: usize,
}

#[derive(Default, Clone, Copy)]
enum Expected {
    #[default]
    ArrayLength,
    StringLength,
    /// A string of this length, and a line break.
    String(usize),
}

impl RequestParser {
    /// Consumes `input` up to the end of the next request. `None` means that all input is consumed.
    /// A request is refused as soon as it announces a [size](Request::size) above `bytes_max`.
    ///
    /// # Errors
    /// The input is not RESP, or too large. Do not use the parser afterwards.
    pub fn parse(
        &mut self,
        input: &mut &[u8],
        bytes_max: usize,
    ) -> Result<Option<Request>, ProtocolError> {
        while !input.is_empty() {
            match self.expected {
                Expected::ArrayLength => self.read_array_length(input)?,
                Expected::StringLength => self.read_string_length(input, bytes_max)?,
                Expected::String(length) => self.read_string(input, length)?,
            }
            if self.count > 0 && self.arguments.len() == self.count {
                let Self { arguments, size, .. } = mem::take(self);
                return Ok(Some(Request { arguments, size }));
            }
        }
        Ok(None)
    }

    /// The memory that the incomplete request takes, in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.size + self.partial.capacity()
    }

    /// The number of arguments that the incomplete request has announced.
    #[must_use]
    pub const fn announced_arguments(&self) -> usize {
        self.count
    }

    fn read_array_length(&mut self, input: &mut &[u8]) -> Result<(), ProtocolError> {
        let is_array = self.partial.first().or_else(|| input.first()) == Some(&b'*');
        let error = if is_array { ProtocolError::ArrayLength } else { ProtocolError::Inline };
        match self.read_line(input, error)? {
            // Redis ignores empty requests too.
            None | Some(Line::Empty | Line::Array(..=0)) => {}
            Some(Line::Array(count)) => {
                let count = usize::try_from(count).ok().filter(|count| *count <= ARGUMENTS_MAX);
                self.count = count.ok_or(ProtocolError::TooManyArguments)?;
                self.expected = Expected::StringLength;
            }
            Some(Line::Ping) => {
                self.count = 1;
                self.push(Bytes::from_static(b"PING"));
            }
            Some(Line::String(_) | Line::Other) => return Err(error),
        }
        Ok(())
    }

    fn read_string_length(
        &mut self,
        input: &mut &[u8],
        bytes_max: usize,
    ) -> Result<(), ProtocolError> {
        if self.partial.is_empty() && input.first() != Some(&b'$') {
            return Err(ProtocolError::NotAString);
        }
        let error = ProtocolError::StringLength;
        let Some(line) = self.read_line(input, error)? else { return Ok(()) };
        let Line::String(length) = line else { return Err(error) };
        let length = usize::try_from(length).map_err(|_| error)?;
        if length.saturating_add(self.size + ARGUMENT_OVERHEAD_BYTES) > bytes_max {
            return Err(ProtocolError::TooLarge { bytes_max });
        }
        self.expected = Expected::String(length);
        Ok(())
    }

    fn read_string(&mut self, input: &mut &[u8], length: usize) -> Result<(), ProtocolError> {
        let missing = length + 2 - self.partial.len();
        let (part, rest) = input.split_at(missing.min(input.len()));
        *input = rest;
        let string = if part.len() == length + 2 {
            part.strip_suffix(b"\r\n").map(Bytes::copy_from_slice)
        } else {
            if self.partial.capacity() - self.partial.len() < part.len() {
                // Doubles like a `Vec`, but never beyond the announced length.
                self.partial.reserve_exact(self.partial.len().max(part.len()).min(missing));
            }
            self.partial.extend_from_slice(part);
            if part.len() < missing {
                return Ok(());
            }
            let whole = Bytes::from(mem::take(&mut self.partial));
            whole.ends_with(b"\r\n").then(|| whole.slice(..length))
        };
        self.push(string.ok_or(ProtocolError::StringLength)?);
        self.expected = Expected::StringLength;
        Ok(())
    }

    /// `None` if the line is incomplete.
    fn read_line(
        &mut self,
        input: &mut &[u8],
        too_long: ProtocolError,
    ) -> Result<Option<Line>, ProtocolError> {
        let room = LINE_BYTES_MAX - self.partial.len();
        let Some(end) = input.iter().take(room).position(|byte| *byte == b'\n') else {
            if input.len() >= room {
                return Err(too_long);
            }
            self.partial.extend_from_slice(mem::take(input));
            return Ok(None);
        };
        let (line, rest) = input.split_at(end + 1);
        *input = rest;
        if self.partial.is_empty() {
            return Ok(Some(Line::parse(line)));
        }
        self.partial.extend_from_slice(line);
        Ok(Some(Line::parse(&mem::take(&mut self.partial))))
    }

    fn push(&mut self, argument: Bytes) {
        self.size += argument.len() + ARGUMENT_OVERHEAD_BYTES;
        if self.arguments.is_empty() {
            self.arguments = Vec::with_capacity(self.count.min(USUAL_ARGUMENTS_MAX));
        }
        self.arguments.push(argument);
    }
}

enum Line {
    Array(i64),
    String(i64),
    /// Health checks send it without a client. Other inline commands would let a web page make a
    /// browser send commands in the body of an HTTP request.
    Ping,
    Empty,
    Other,
}

impl Line {
    /// `line` includes its line break.
    fn parse(line: &[u8]) -> Self {
        match line {
            [b'*', digits @ .., b'\r', b'\n'] => {
                parse_integer(digits).map_or(Self::Other, Self::Array)
            }
            [b'$', digits @ .., b'\r', b'\n'] => {
                parse_integer(digits).map_or(Self::Other, Self::String)
            }
            _ => match line.trim_ascii_end() {
                [] => Self::Empty,
                word if word.eq_ignore_ascii_case(b"PING") => Self::Ping,
                _ => Self::Other,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1 << 10;

    fn parse_in_parts(input: &[u8], part_bytes: usize) -> Result<Vec<Vec<Bytes>>, ProtocolError> {
        let mut parser = RequestParser::default();
        let mut requests = Vec::new();
        for mut part in input.chunks(part_bytes) {
            while let Some(request) = parser.parse(&mut part, BYTES_MAX)? {
                requests.push(request.arguments);
            }
        }
        Ok(requests)
    }

    #[test]
    fn requests_do_not_depend_on_how_the_input_is_split() {
        let input =
            b"*3\r\n$3\r\nSET\r\n$0\r\n\r\n$4\r\na\r\nb\r\n*0\r\n\r\nping\n*1\r\n$1\r\n*\r\n";
        for part_bytes in 1..=input.len() {
            let requests = parse_in_parts(input, part_bytes).unwrap();
            assert_eq!(requests, [vec!["SET", "", "a\r\nb"], vec!["PING"], vec!["*"]]);
        }
    }

    #[test]
    fn malformed_input_is_refused_before_its_end() {
        for (input, error) in [
            ("GET key\r\n", ProtocolError::Inline),
            ("POST / HTTP/1.1\r\n", ProtocolError::Inline),
            ("PING / HTTP/1.1\r\n", ProtocolError::Inline),
            ("a line that does not end", ProtocolError::Inline),
            ("*1 / HTTP/1.1\r\n", ProtocolError::ArrayLength),
            ("*131073\r\n", ProtocolError::TooManyArguments),
            ("*1\r\n*", ProtocolError::NotAString),
            ("*1\r\n$-1\r\n", ProtocolError::StringLength),
            ("*1\r\n$1\r\nabc", ProtocolError::StringLength),
            ("*1\r\n$1000\r\n", ProtocolError::TooLarge { bytes_max: BYTES_MAX }),
        ] {
            for part_bytes in [1, input.len()] {
                assert_eq!(parse_in_parts(input.as_bytes(), part_bytes), Err(error), "{input:?}");
            }
        }
    }

    #[test]
    fn empty_arguments_count_towards_the_limit() {
        let input = format!("*100\r\n{}", "$0\r\n\r\n".repeat(100));
        let refused = Err(ProtocolError::TooLarge { bytes_max: BYTES_MAX });
        assert_eq!(parse_in_parts(input.as_bytes(), 64), refused);
    }

    #[test]
    fn an_announcement_takes_no_memory() {
        let mut parser = RequestParser::default();
        let parsed = parser.parse(&mut &b"*131072\r\n$8000000\r\nabc"[..], 8 << 20);
        assert!(matches!(parsed, Ok(None)));
        assert_eq!(parser.size() + parser.arguments.capacity(), 3);
    }
}
