//! Reads `[node]`.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use super::check::Checker;
use super::error::{ConfigError, Fault};
use super::section::NodeSection;
use super::source::Layers;
use super::units::{Address, HOUR, MILLISECOND, MINUTE, PORT, SECOND, local_address};

const ADVERTISE: &str = "node.advertise";

/// Longest name of a zone, in bytes.
const ZONE_BYTES_MAX: usize = 63;

/// Longer than the default checks of HAProxy take to fail (three, 2 s apart), and shorter than the
/// 10 s after which Docker kills a process.
const DRAIN_GRACE: Duration = Duration::from_secs(7);

pub(super) fn read(checker: &mut Checker<'_>) -> NodeSection {
    let listen = checker.parse("node.listen", listen);
    NodeSection {
        listen: listen.unwrap_or_else(|| (Ipv6Addr::UNSPECIFIED, PORT).into()),
        advertise: checker.parse(ADVERTISE, str::parse).filter(|address| !is_wildcard(address)),
        name: checker.parse("node.name", str::parse),
        zone: checker.parse("node.zone", zone),
        data_dir: checker.optional_path("node.data_dir"),
        drain_grace: checker.duration("node.drain_grace", DRAIN_GRACE, Duration::ZERO..=5 * MINUTE),
        drain_timeout: checker.duration("node.drain_timeout", MINUTE, SECOND..=HOUR),
        reload_interval: checker.duration(
            "node.reload_interval",
            transport::RELOAD_INTERVAL_DEFAULT,
            100 * MILLISECOND..=HOUR,
        ),
    }
}

fn listen(text: &str) -> Result<SocketAddr, Fault> {
    let expected = "an IP address and a port, such as \"0.0.0.0:7001\" or \"[::]:7001\"";
    local_address(text).ok_or_else(|| Fault::must_be(expected))
}

/// Refuses a wildcard in `node.advertise`. [`read`] only drops it, so that the node starts.
pub(super) fn check_advertise(layers: &Layers) -> Result<(), ConfigError> {
    let mut checker = Checker::new(layers);
    checker.parse(ADVERTISE, advertise);
    ConfigError::check(checker.into_problems())
}

fn is_wildcard(address: &Address) -> bool {
    address.host().parse().is_ok_and(|ip: IpAddr| ip.is_unspecified())
}

fn advertise(text: &str) -> Result<Address, Fault> {
    let address: Address = text.parse()?;
    if is_wildcard(&address) {
        return Err(Fault::must_be(
            "an address that other nodes can dial, not a wildcard; remove it, and the node finds \
             its address itself",
        ));
    }
    Ok(address)
}

fn zone(text: &str) -> Result<String, Fault> {
    let allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if (1..=ZONE_BYTES_MAX).contains(&text.len()) && text.bytes().all(allowed) {
        return Ok(text.to_owned());
    }
    Err(Fault::must_be("1 to 63 letters, digits, hyphens, dots and underscores, such as \"eu-1\""))
}
