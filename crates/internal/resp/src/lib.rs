//! The part of the Redis protocol (RESP) that session stores use. Pure: no clock, task or socket.
//!
//! ```text
//! request  bytes from a client → lists of arguments, within limits
//! command  a list of arguments → a typed command, or the error that Redis gives
//! reply    a typed reply → bytes in RESP2 or RESP3
//! pattern  the glob patterns of KEYS, SCAN and PSUBSCRIBE
//! ```
//!
//! Key names contain session ids. No error of this crate contains an argument.

mod command;
mod pattern;
mod reply;
mod request;

pub use command::{
    Command, CommandError, Condition, ConnectionCommand, Credentials, DATABASES, ExpireIf, Expiry,
    KeyCommand, KeyspaceCommand, NAME_BYTES_MAX, Scan, SetExpiry, TimeUnit, Topic,
};
pub use command::{SCRIPT_BYTES_MAX, Script, script_digest};
pub use command::{Score, ScoreOptions, ScoreRange, Selection, SortedSetCommand};
pub use pattern::Pattern;
pub use reply::{Protocol, Reply};
pub use request::{ARGUMENTS_MAX, ProtocolError, Request, RequestParser};

/// Parses a decimal number as strictly as Redis: no blanks, no plus sign, no leading zeros.
fn parse_integer(text: &[u8]) -> Option<i64> {
    let (sign, digits) = match text {
        b"0" => return Some(0),
        [b'1'..=b'9', ..] => (1, text),
        [b'-', b'1'..=b'9', ..] => (-1, &text[1..]),
        _ => return None,
    };
    digits.iter().try_fold(0_i64, |number, digit| {
        let digit = i64::from(char::from(*digit).to_digit(10)?);
        number.checked_mul(10)?.checked_add(sign * digit)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_number_has_one_spelling() {
        for number in [0, 7, -7, i64::MAX, i64::MIN] {
            assert_eq!(parse_integer(number.to_string().as_bytes()), Some(number));
        }
        for text in ["", "-", "-0", "+1", "01", " 1", "1 ", "1.0", "9223372036854775808"] {
            assert_eq!(parse_integer(text.as_bytes()), None, "{text:?}");
        }
    }
}
