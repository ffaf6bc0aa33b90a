//! Reads `[resp]`, the Redis port of `replica-node`. The library itself opens no such port.

use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

use serde::Deserialize;

use super::check::Checker;
use super::error::{ConfigError, Fault};
use super::resp_redis::{self, RespRedis};
use super::units::{MILLISECOND, MINUTE, local_address};
use super::{Config, token_keys};

pub(super) const LISTEN: &str = "resp.listen";
pub(super) const PASSWORD_FILE: &str = "resp.password_file";

/// What precedes the path of a Unix socket.
const UNIX: &str = "unix:";

/// The sets by minute of Spring Session. They would grow with the number of sessions, and Spring
/// reads them only to make Redis notice expiry.
const DISCARD_DEFAULT: &str = "spring:session:expirations:[0-9]*";

/// redis-py, redis-rb and StackExchange.Redis give up after 5 s.
const WAIT_MAX_DEFAULT: Duration = Duration::from_secs(4);

/// A key travels in one frame, with room to spare.
const KEY_BYTES: RangeInclusive<u64> = 16 << 10..=2 << 20;

/// 1 MiB of data, and the names of its fields.
const KEY_BYTES_DEFAULT: usize = 1_280 << 10;

const _: () = assert!(*KEY_BYTES.end() < session::RECORD_BYTES_MAX as u64);

/// `AUTH` must fit into what a client may send before it.
const PASSWORD_BYTES_MAX: usize = 1 << 10;

/// `[resp]`: the Redis port of `replica-node`.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RespSection {
    /// `None`: there is no port.
    pub listen: Option<RespAddress>,
    /// `None`: clients need no `AUTH`.
    pub password_file: Option<PathBuf>,
    /// `resp.move_from` or `resp.move_to`
    pub redis: Option<RespRedis>,
    /// `resp.final`: patterns of names that stay deleted. `None`: the port's default.
    pub final_names: Option<Vec<String>>,
    /// Patterns of sets and sorted sets that store nothing.
    pub discard: Vec<String>,
    /// How long a command waits until the node can tell the state of its key.
    pub wait_max: Duration,
    /// Most open connections.
    pub connections_max: usize,
    /// Memory for the buffers of all connections together.
    pub buffers_bytes_max: usize,
    /// Size of a string, of a hash, or of one member of a set.
    pub key_bytes_max: usize,
    /// What happens to keys when memory runs short.
    pub maxmemory_policy: MaxmemoryPolicy,
    /// False: the commands for Lua scripts are refused.
    pub scripts: bool,
    /// False: `FLUSHDB` is refused.
    pub flushdb: bool,
}

impl RespSection {
    /// True if keys with an expiry make room for new ones.
    #[must_use]
    pub fn evicts_keys(&self) -> bool {
        self.maxmemory_policy == MaxmemoryPolicy::VolatileLru
    }
}

/// `resp.maxmemory_policy`, with the names that Redis has for it.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize, strum::Display)]
#[strum(serialize_all = "kebab-case")]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MaxmemoryPolicy {
    /// Writes that need more memory are refused.
    Noeviction,
    /// Keys with an expiry are evicted, the least recently used first.
    VolatileLru,
}

/// Where the Redis port listens. Only this machine can reach it.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, derive_more::Display)]
pub enum RespAddress {
    /// A loopback address.
    Tcp(SocketAddr),
    /// The path of a Unix socket.
    #[display("{UNIX}{}", _0.display())]
    Unix(PathBuf),
}

pub(super) fn read(checker: &mut Checker<'_>) -> RespSection {
    let listen = checker.parse(LISTEN, address).map(|address| match address {
        RespAddress::Unix(path) => RespAddress::Unix(checker.resolve(LISTEN, &path)),
        RespAddress::Tcp(_) => address,
    });
    RespSection {
        listen,
        password_file: checker.optional_path(PASSWORD_FILE),
        redis: resp_redis::read(checker),
        final_names: checker.texts("resp.final"),
        discard: checker.texts("resp.discard").unwrap_or_else(|| vec![DISCARD_DEFAULT.to_owned()]),
        wait_max: checker.duration("resp.wait_max", WAIT_MAX_DEFAULT, 100 * MILLISECOND..=MINUTE),
        connections_max: checker.count("resp.connections_max", 1..=100_000).unwrap_or(10_000),
        // The minimum has room for the largest command.
        buffers_bytes_max: checker
            .size("resp.buffers_bytes_max", 32 << 20..=2 << 30)
            .unwrap_or(256 << 20),
        key_bytes_max: checker.size("resp.key_bytes_max", KEY_BYTES).unwrap_or(KEY_BYTES_DEFAULT),
        maxmemory_policy: checker
            .get("resp.maxmemory_policy")
            .unwrap_or(MaxmemoryPolicy::Noeviction),
        scripts: checker.get("resp.scripts").unwrap_or(true),
        flushdb: checker.get("resp.flushdb").unwrap_or(true),
    }
}

fn address(text: &str) -> Result<RespAddress, Fault> {
    let path = text.strip_prefix(UNIX).or_else(|| text.starts_with('/').then_some(text));
    if let Some(path) = path.filter(|path| !path.is_empty()) {
        return Ok(RespAddress::Unix(path.into()));
    }
    match local_address(text) {
        Some(address) if address.ip().is_loopback() => Ok(RespAddress::Tcp(address)),
        Some(_) => Err(Fault::Refused(
            "the port has no TLS, so it listens only on loopback; use \"127.0.0.1:6379\", and run \
             the node in the network namespace of its application",
        )),
        None => Err(Fault::must_be(
            "a loopback address such as \"127.0.0.1:6379\", or a socket such as \
             \"unix:/run/replica/resp.sock\"",
        )),
    }
}

impl Config {
    /// `[resp]`
    #[doc(hidden)]
    #[must_use]
    pub fn resp(&self) -> &RespSection {
        &self.resp
    }

    /// Reads the password of the Redis port: its file, without the last line break.
    ///
    /// # Errors
    /// The file is missing or writable by others, or has no usable password.
    #[doc(hidden)]
    pub fn resp_password(&self) -> Result<Option<String>, ConfigError> {
        let Some(path) = &self.resp.password_file else { return Ok(None) };
        let refused =
            |fault| self.layers.problem(PASSWORD_FILE, self.layers.shown(PASSWORD_FILE), fault);
        let text = token_keys::read_mounted(path).map_err(refused)?;
        let password = text.trim_end_matches(['\r', '\n']);
        if !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) || password.contains('\n') {
            let expected = format!("a file with one line of 1 to {PASSWORD_BYTES_MAX} bytes");
            return Err(refused(Fault::Type { expected }).into());
        }
        Ok(Some(password.to_owned()))
    }
}
