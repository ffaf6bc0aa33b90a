//! Values with a syntax of their own: durations, byte sizes and addresses.

use std::fmt;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;
use std::time::Duration;

use humantime_serde::re::humantime;
use serde::de::{self, Deserialize, Deserializer, Unexpected, Visitor};
use thiserror::Error;

use super::error::Fault;

pub(super) const MILLISECOND: Duration = Duration::from_millis(1);
pub(super) const SECOND: Duration = Duration::from_secs(1);
pub(super) const MINUTE: Duration = Duration::from_secs(60);
pub(super) const HOUR: Duration = Duration::from_secs(60 * 60);

/// Default UDP port of a node.
pub(super) const PORT: u16 = 7001;

const UNITS: [(&str, u64); 4] = [("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10), ("B", 1)];

/// The first letters of the units, in lower case.
const UNIT_LETTERS: [(&str, u64); 3] = [("g", 1 << 30), ("m", 1 << 20), ("k", 1 << 10)];

/// A number of bytes, written as a whole number or with a unit: `4096`, `"64KiB"`, `"1.5GiB"`.
/// `Mi`, `MB` and `m` all mean `MiB`, as they do for the memory of Docker.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ByteSize(pub(super) u64);

impl FromStr for ByteSize {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let text = text.to_ascii_lowercase();
        let text = text.strip_suffix('b').unwrap_or(&text);
        let with_letter = text.strip_suffix('i').unwrap_or(text);
        let (number, unit) = UNIT_LETTERS
            .iter()
            .find_map(|(letter, bytes)| Some((with_letter.strip_suffix(letter)?, *bytes)))
            .unwrap_or((text, 1));
        let number = number.trim_end();
        let (whole, fraction) = match number.split_once('.') {
            // "1.024MiB" may be meant as 1,024 MiB.
            Some((whole, fraction)) if fraction.len() == 3 && whole != "0" => return Err(()),
            Some(parts) if unit > 1 => parts,
            Some(_) | None => (number, "0"),
        };
        let scale =
            u32::try_from(fraction.len()).ok().and_then(|places| 10_u64.checked_pow(places));
        let of_whole = parse_digits(whole)?.checked_mul(unit).ok_or(())?;
        let of_fraction = parse_digits(fraction)?.checked_mul(unit).ok_or(())? / scale.ok_or(())?;
        of_whole.checked_add(of_fraction).map(Self).ok_or(())
    }
}

fn parse_digits(text: &str) -> Result<u64, ()> {
    // `u64::from_str` would accept a sign.
    if !text.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(());
    }
    text.parse().map_err(|_| ())
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let fits = |bytes: u64| self.0 >= bytes && self.0.is_multiple_of(bytes);
        match UNITS.iter().find(|(_, bytes)| fits(*bytes)) {
            Some((name, bytes)) => write!(f, "{}{name}", self.0 / bytes),
            None => write!(f, "{}B", self.0),
        }
    }
}

impl<'de> Deserialize<'de> for ByteSize {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor {
            expected: "a number of bytes such as 4096, \"64KiB\", \"32MiB\" or \"1GiB\"",
            parse: |text| text.parse().ok(),
        })
    }
}

/// Parses a string in lower case, or the digits of an integer.
pub(super) struct SizeVisitor<T> {
    pub(super) expected: &'static str,
    pub(super) parse: fn(&str) -> Option<T>,
}

impl<T> Visitor<'_> for SizeVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.expected)
    }

    fn visit_u64<E: de::Error>(self, number: u64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_i64<E: de::Error>(self, number: i64) -> Result<T, E> {
        self.visit_str(&number.to_string())
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<T, E> {
        let parsed = (self.parse)(&text.to_ascii_lowercase());
        parsed.ok_or_else(|| E::invalid_value(Unexpected::Str(text), &self))
    }
}

/// A duration with its unit in any letter case: `"30m"`, `"2H"`, `"1 hour 30 minutes"`.
pub(super) struct Period(pub(super) Duration);

impl<'de> Deserialize<'de> for Period {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_str(PeriodVisitor)
    }
}

struct PeriodVisitor;

impl Visitor<'_> for PeriodVisitor {
    type Value = Period;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a duration")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Period, E> {
        if text.split(|letter: char| !letter.is_alphabetic()).any(|unit| unit == "M") {
            let expected = "written with \"m\" or \"days\": \"M\" can mean minutes or months";
            return Err(E::invalid_value(Unexpected::Str(text), &expected));
        }
        let parsed = humantime::parse_duration(&text.to_ascii_lowercase());
        parsed.map(Period).map_err(|_| E::invalid_value(Unexpected::Str(text), &self))
    }
}

/// Parses an address of this machine: an IP address and a port. `localhost` means 127.0.0.1.
#[must_use]
pub fn local_address(text: &str) -> Option<SocketAddr> {
    let text = text.trim();
    match text.rsplit_once(':') {
        Some((host, port)) if host.trim_end_matches('.').eq_ignore_ascii_case("localhost") => {
            Some((Ipv4Addr::LOCALHOST, port.parse().ok()?).into())
        }
        Some(_) | None => text.parse().ok(),
    }
}

/// Address of a node: a host and a UDP port. The host is resolved on each connection attempt.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, derive_more::Debug)]
#[debug("{self}")]
pub struct Address {
    host: String,
    port: u16,
}

/// The text is not an address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("an address is \"host:port\", for example \"n1.example:7001\" or \"[2001:db8::1]:7001\"")]
pub struct AddressError;

impl From<AddressError> for Fault {
    fn from(_: AddressError) -> Self {
        Self::must_be("\"host:port\", such as \"n1.example:7001\" or \"[2001:db8::1]:7001\"")
    }
}

impl Address {
    /// Longest host name, in bytes (RFC 1035).
    const HOST_BYTES_MAX: usize = 253;

    /// DNS name or IP address, in lower case. An IPv6 address has no brackets. A DNS name keeps its
    /// final dot, which turns the search domains off.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// The port; never 0.
    pub fn port(&self) -> u16 {
        self.port
    }

    /// Parses an address whose port may be left out.
    pub(super) fn with_default_port(text: &str) -> Result<Self, AddressError> {
        let completed = || format!("{text}:{PORT}").parse();
        let bracketed = || format!("[{text}]:{PORT}").parse();
        text.parse().or_else(|_| completed()).or_else(|_| bracketed())
    }

    /// True if the two differ at most in a final dot.
    pub(super) fn is_like(&self, other: &Self) -> bool {
        self.port == other.port
            && self.host.trim_end_matches('.') == other.host.trim_end_matches('.')
    }

    /// True for a host that needs no name server. With a final dot, it would be sent to one.
    fn is_literal(host: &str) -> bool {
        host.eq_ignore_ascii_case("localhost")
            || host.starts_with('[')
            || host.parse::<Ipv4Addr>().is_ok()
    }

    fn is_host(host: &str) -> bool {
        let host = host.strip_suffix('.').unwrap_or(host);
        let is_label = |label: &str| {
            let allowed = |byte: u8| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_';
            !label.is_empty() && label.len() <= 63 && label.bytes().all(allowed)
        };
        host.len() <= Self::HOST_BYTES_MAX && host.split('.').all(is_label)
    }
}

impl FromStr for Address {
    type Err = AddressError;

    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (host, port) = text.rsplit_once(':').ok_or(AddressError)?;
        if !port.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(AddressError);
        }
        let port: u16 = port.parse().map_err(|_| AddressError)?;
        let host = host.strip_suffix('.').filter(|host| Self::is_literal(host)).unwrap_or(host);
        let host = match host.strip_prefix('[').and_then(|host| host.strip_suffix(']')) {
            // The canonical form gives equal addresses equal strings.
            Some(v6) => v6.parse::<Ipv6Addr>().map_err(|_| AddressError)?.to_string(),
            None if Self::is_host(host) => host.to_ascii_lowercase(),
            None => return Err(AddressError),
        };
        if port == 0 { Err(AddressError) } else { Ok(Self { host, port }) }
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

/// A list of strings: a list, or one string with commas or line breaks, as in an environment variable.
pub(super) struct Texts(pub(super) Vec<String>);

impl<'de> Deserialize<'de> for Texts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(TextsVisitor)
    }
}

struct TextsVisitor;

impl<'de> Visitor<'de> for TextsVisitor {
    type Value = Texts;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a list of quoted strings, or one string with commas")
    }

    fn visit_str<E: de::Error>(self, text: &str) -> Result<Texts, E> {
        let parts = text.split([',', '\n']).map(str::trim).filter(|part| !part.is_empty());
        Ok(Texts(parts.map(str::to_owned).collect()))
    }

    fn visit_seq<A: de::SeqAccess<'de>>(self, items: A) -> Result<Texts, A::Error> {
        Vec::deserialize(de::value::SeqAccessDeserializer::new(items)).map(Texts)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_numbers_with_binary_units() {
        for (text, bytes) in [
            ("0", 0),
            ("12", 12),
            ("7B", 7),
            ("64KiB", 65_536),
            ("2 MiB", 2 << 20),
            ("1GiB", 1 << 30),
            ("1.5Gi", 3 << 29),
            ("0.125 g", 1 << 27),
            ("1.1k", 1_126),
        ] {
            assert_eq!(text.parse(), Ok(ByteSize(bytes)), "{text}");
        }
        for wrong in ["", "KiB", "-1", "+1", "1iB", "1MM", "99999999999GiB", "0x10"] {
            assert!(wrong.parse::<ByteSize>().is_err(), "{wrong:?}");
        }
        for wrong in ["1.5", "1.5B", "1,5Gi", "1.024Mi", "1.Gi", ".Gi", "1.+5Gi", "1.5.55Gi"] {
            assert!(wrong.parse::<ByteSize>().is_err(), "{wrong:?}");
        }
        let shown = [0, 1_000, 1_024, 3 << 20, 5 << 30].map(|bytes| ByteSize(bytes).to_string());
        assert_eq!(shown, ["0B", "1000B", "1KiB", "3MiB", "5GiB"]);
    }

    #[test]
    fn addresses_are_a_host_and_a_port() {
        for right in ["n1:7001", "a.b-c.example:1", "127.0.0.1:65535", "[::1]:7001"] {
            assert_eq!(right.parse::<Address>().unwrap().to_string(), right);
        }
        assert_eq!("N1.Example:7".parse::<Address>().unwrap().host(), "n1.example");
        assert_eq!("[0:0::1]:7".parse::<Address>().unwrap().host(), "::1");
        let long = format!("{}a:1", "a.".repeat(127));
        for wrong in [
            "", "n1", ":1", "n1:", "n1:0", "n1:65536", "n1:+1", "::1:7", "[n1]:7", "a b:1",
            "a..b:1", "a..:1", ".:1", &long,
        ] {
            assert!(wrong.parse::<Address>().is_err(), "{wrong:?}");
        }
    }
}
