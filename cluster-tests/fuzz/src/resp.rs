//! The input from a Redis client.

use resp::{Command, Pattern, Protocol, ProtocolError, Reply, Request, RequestParser};

/// Small enough for a fuzzer to reach, and above the limit for names.
const BYTES_MAX: usize = 2 << 10;

/// What the parser may hold beyond the limit: the capacity of an incomplete line.
const SLACK_BYTES: usize = 64;

/// Reads `bytes` as all that a client sends.
///
/// # Panics
/// If the result depends on how the input is split, if the parser exceeds its limit, if a request
/// changes by encoding and parsing it, if an error is not one line, or if a pattern does not match
/// its own escaped text.
pub fn connection(bytes: &[u8]) -> bool {
    let whole = parse(bytes, usize::MAX);
    for part_bytes in [1, 2 + bytes.len() % 29] {
        assert!(parse(bytes, part_bytes) == whole, "in parts of {part_bytes} bytes");
    }
    let mut has_command = false;
    for request in whole.0 {
        let strings = request.arguments().iter().cloned().map(Reply::Bulk);
        let encoded = encode(&Reply::Array(strings.collect()));
        assert!(parse(&encoded, usize::MAX) == (vec![request.clone()], None));
        if let [_, pattern, name, ..] = request.arguments() {
            check_pattern(pattern, name);
        }
        if let Err(error) = Command::parse(request) {
            let reply = encode(&Reply::error(&error));
            let line = reply.strip_suffix(b"\r\n").expect("a line");
            assert!(line.len() < 200 && line.iter().all(|byte| (b' '..=b'~').contains(byte)));
        } else {
            has_command = true;
        }
    }
    has_command
}

fn parse(bytes: &[u8], part_bytes: usize) -> (Vec<Request>, Option<ProtocolError>) {
    let mut parser = RequestParser::default();
    let mut requests = Vec::new();
    for mut part in bytes.chunks(part_bytes) {
        while !part.is_empty() {
            match parser.parse(&mut part, BYTES_MAX) {
                Ok(request) => requests.extend(request),
                Err(error) => return (requests, Some(error)),
            }
            assert!(parser.size() <= BYTES_MAX + SLACK_BYTES);
        }
    }
    assert!(requests.iter().all(|request| request.size() <= BYTES_MAX));
    (requests, None)
}

fn encode(reply: &Reply) -> Vec<u8> {
    let mut output = Vec::new();
    reply.encode(Protocol::Resp2, &mut output);
    output
}

fn check_pattern(pattern: &[u8], name: &[u8]) {
    if Pattern::new(pattern.to_vec()).matches(name) {
        assert!(Pattern::new([b"*", pattern].concat()).matches(&[pattern, name].concat()));
    }
    let escaped: Vec<u8> = name.iter().flat_map(|byte| [b'\\', *byte]).collect();
    assert_eq!(Pattern::new(escaped).matches(pattern), name == pattern);
}
