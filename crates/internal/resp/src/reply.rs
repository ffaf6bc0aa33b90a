//! Replies, and their encoding in both versions of the protocol.

use std::borrow::Cow;

use bytes::Bytes;

use crate::Score;

/// The version of the protocol. A client changes it with `HELLO`.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Protocol {
    /// Maps, sets and pushed messages are arrays.
    #[default]
    Resp2,
    /// Each kind of reply has its own type.
    Resp3,
}

/// What a server sends.
#[derive(Clone, PartialEq, Eq)]
pub enum Reply {
    /// A word such as `OK`.
    Status(&'static str),
    /// The same with a text that a script or a Redis has chosen.
    StatusText(String),
    /// A code such as `ERR`, then the message.
    Error(Cow<'static, str>),
    /// A number.
    Integer(i64),
    /// The score of a member.
    Score(Score),
    /// A string of any bytes.
    Bulk(Bytes),
    /// Lines for people to read.
    Text(String),
    /// The absence of a string.
    Null,
    /// An ordered list.
    Array(Vec<Self>),
    /// Pairs of a name and a value.
    Map(Vec<(Self, Self)>),
    /// An ordered list of members, each with its score.
    Scored(Vec<(Bytes, Score)>),
    /// An unordered list.
    Set(Vec<Self>),
    /// A message about a subscription.
    Push(Vec<Self>),
}

impl Reply {
    /// The reply of a command that has nothing else to say.
    pub const OK: Self = Self::Status("OK");

    /// A constant string.
    #[must_use]
    pub const fn word(word: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(word.as_bytes()))
    }

    /// An error whose text begins with its code.
    #[must_use]
    pub fn error(error: &impl ToString) -> Self {
        Self::Error(error.to_string().into())
    }

    /// A number of things.
    #[must_use]
    pub fn count(count: usize) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    /// Appends the reply to `output`.
    pub fn encode(&self, protocol: Protocol, output: &mut Vec<u8>) {
        let is_resp3 = protocol == Protocol::Resp3;
        match self {
            Self::Status(word) => write_line(b'+', word, output),
            Self::StatusText(text) => write_line(b'+', text, output),
            Self::Error(text) => write_line(b'-', text, output),
            Self::Integer(number) => {
                output.extend_from_slice(if *number < 0 { b":-" } else { b":" });
                write_digits(number.unsigned_abs(), output);
            }
            Self::Score(score) => write_score(*score, protocol, output),
            Self::Scored(members) => {
                write_length(b'*', members.len() * if is_resp3 { 1 } else { 2 }, output);
                for (member, score) in members {
                    if is_resp3 {
                        write_length(b'*', 2, output);
                    }
                    write_string(b'$', member, output);
                    write_score(*score, protocol, output);
                }
            }
            Self::Bulk(bytes) => write_string(b'$', bytes, output),
            Self::Text(text) if is_resp3 => {
                write_string(b'=', format!("txt:{text}").as_bytes(), output);
            }
            Self::Text(text) => write_string(b'$', text.as_bytes(), output),
            Self::Null => output.extend_from_slice(if is_resp3 { b"_\r\n" } else { b"$-1\r\n" }),
            Self::Set(items) if is_resp3 => write_list(b'~', items, protocol, output),
            Self::Push(items) if is_resp3 => write_list(b'>', items, protocol, output),
            Self::Array(items) | Self::Set(items) | Self::Push(items) => {
                write_list(b'*', items, protocol, output);
            }
            Self::Map(pairs) => {
                match protocol {
                    Protocol::Resp2 => write_length(b'*', 2 * pairs.len(), output),
                    Protocol::Resp3 => write_length(b'%', pairs.len(), output),
                }
                for (name, value) in pairs {
                    name.encode(protocol, output);
                    value.encode(protocol, output);
                }
            }
        }
    }

    /// Appends [`Bulk`](Self::Bulk) or [`Null`](Self::Null) without owning the string.
    pub fn encode_string(string: Option<&[u8]>, protocol: Protocol, output: &mut Vec<u8>) {
        match string {
            Some(bytes) => write_string(b'$', bytes, output),
            None => Self::Null.encode(protocol, output),
        }
    }

    /// Appends the beginning of an array. The caller appends its `length` elements.
    pub fn encode_array_length(length: usize, output: &mut Vec<u8>) {
        write_length(b'*', length, output);
    }
}

impl From<bool> for Reply {
    fn from(is_true: bool) -> Self {
        Self::Integer(is_true.into())
    }
}

impl From<Vec<u8>> for Reply {
    fn from(string: Vec<u8>) -> Self {
        Self::Bulk(string.into())
    }
}

impl<T: Into<Bytes>> From<Option<T>> for Reply {
    fn from(string: Option<T>) -> Self {
        string.map_or(Self::Null, |string| Self::Bulk(string.into()))
    }
}

/// A line break in `text` would begin another reply.
fn write_line(mark: u8, text: &str, output: &mut Vec<u8>) {
    output.push(mark);
    output.extend(text.bytes().map(|byte| if byte.is_ascii_control() { b' ' } else { byte }));
    output.extend_from_slice(b"\r\n");
}

fn write_score(score: Score, protocol: Protocol, output: &mut Vec<u8>) {
    match protocol {
        Protocol::Resp2 => write_string(b'$', score.to_string().as_bytes(), output),
        Protocol::Resp3 => write_line(b',', &score.to_string(), output),
    }
}

fn write_string(mark: u8, bytes: &[u8], output: &mut Vec<u8>) {
    write_length(mark, bytes.len(), output);
    output.reserve(bytes.len() + 2);
    output.extend_from_slice(bytes);
    output.extend_from_slice(b"\r\n");
}

fn write_list(mark: u8, items: &[Reply], protocol: Protocol, output: &mut Vec<u8>) {
    write_length(mark, items.len(), output);
    for item in items {
        item.encode(protocol, output);
    }
}

fn write_length(mark: u8, length: usize, output: &mut Vec<u8>) {
    output.push(mark);
    write_digits(length as u64, output);
}

/// Writes a number and a line break.
fn write_digits(mut number: u64, output: &mut Vec<u8>) {
    let start = output.len();
    loop {
        output.push(b'0' + (number % 10) as u8);
        number /= 10;
        if number == 0 {
            break;
        }
    }
    output[start..].reverse();
    output.extend_from_slice(b"\r\n");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(reply: &Reply, protocol: Protocol) -> String {
        let mut output = Vec::new();
        reply.encode(protocol, &mut output);
        String::from_utf8(output).unwrap().replace("\r\n", "|")
    }

    #[test]
    fn each_reply_is_encoded_in_both_versions() {
        let items = || vec![Reply::word("a"), Reply::Null];
        for (reply, resp2, resp3) in [
            (Reply::OK, "+OK|", "+OK|"),
            (Reply::Integer(0), ":0|", ":0|"),
            (Reply::Integer(-120), ":-120|", ":-120|"),
            (Reply::word(""), "$0||", "$0||"),
            (Reply::Text("a".to_owned()), "$1|a|", "=5|txt:a|"),
            (Reply::Array(items()), "*2|$1|a|$-1|", "*2|$1|a|_|"),
            (Reply::Set(items()), "*2|$1|a|$-1|", "~2|$1|a|_|"),
            (Reply::Push(items()), "*2|$1|a|$-1|", ">2|$1|a|_|"),
            (Reply::Map(vec![(Reply::word("a"), true.into())]), "*2|$1|a|:1|", "%1|$1|a|:1|"),
        ] {
            assert_eq!(encoded(&reply, Protocol::Resp2), resp2);
            assert_eq!(encoded(&reply, Protocol::Resp3), resp3);
        }
    }

    #[test]
    fn an_error_stays_one_line() {
        assert_eq!(encoded(&Reply::error(&"ERR a\r\n+OK"), Protocol::Resp2), "-ERR a  +OK|");
    }
}
