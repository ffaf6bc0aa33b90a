//! Finds the address at which other nodes reach this one, if the configuration does not name it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::config::{Address, Config, host_name};

/// A name server that does not answer delays the start by at most twice this time.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(2);

/// How this machine sends to a seed.
#[derive(Clone, Copy, Debug)]
struct Route {
    source: IpAddr,
    seed: IpAddr,
}

/// The host that a node advertises.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum OwnHost {
    /// An address of this machine that the seeds list.
    Listed(String),
    /// The network may not be up yet. The first answer of a seed or a peer replaces this host.
    Guessed(String),
}

/// The host to advertise for a node that listens on all addresses: the source of the route to a
/// seed, else the address of the host name. `None` if the configuration decides the address.
pub(crate) async fn find_own_host(config: &Config) -> Option<OwnHost> {
    if let Err(error) = config.check_advertise() {
        tracing::warn!("ignoring a setting: {error}");
    }
    let listen = config.node().listen.ip();
    if config.node().advertise.is_some() || config.cluster().is_fixed() || !listen.is_unspecified()
    {
        return None;
    }
    let mut lookups: JoinSet<_> =
        config.cluster().seeds.iter().cloned().map(resolve_seed).collect();
    let mut seeds = Vec::new();
    while let Some(Ok(addresses)) = lookups.join_next().await {
        seeds.extend(addresses);
    }
    if let Some(source) = best_source(&routes_to(listen, &seeds)) {
        let host = as_host(source);
        let is_listed = is_public(source) && seeds.iter().any(|seed| seed.ip() == source);
        return Some(if is_listed { OwnHost::Listed(host) } else { OwnHost::Guessed(host) });
    }
    let name = host_name().unwrap_or_else(|| "localhost".to_owned());
    for address in resolve(&name, 0).await {
        if is_served(listen, address) && is_public(address.ip()) {
            return Some(OwnHost::Guessed(as_host(address.ip())));
        }
    }
    tracing::info!(
        "this node cannot find its own IP address yet, so it tells other nodes to reach it at \
         {name:?} until a seed answers or a node connects; if none does, set node.advertise"
    );
    Some(OwnHost::Guessed(name))
}

/// Replaces a [guessed](OwnHost::Guessed) address, once a node answers over the network. The route to
/// a silent seed proves nothing: it may be the default route, until a VPN is up.
pub(crate) fn own_address_towards(
    listen: SocketAddr,
    answering: &[SocketAddr],
    seeds: &[SocketAddr],
) -> Option<String> {
    let mut routes = routes_to(listen.ip(), answering);
    if !routes.iter().any(|route| is_public(route.seed)) {
        return None;
    }
    routes.extend(routes_to(listen.ip(), seeds).iter().filter(|route| route.source == route.seed));
    Some(format!("{}:{}", as_host(best_source(&routes)?), listen.port()))
}

fn routes_to(listen: IpAddr, others: &[SocketAddr]) -> Vec<Route> {
    let mut routes = Vec::new();
    for other in others {
        let other = SocketAddr::new(other.ip().to_canonical(), other.port());
        if is_served(listen, other) {
            routes.extend(route(other));
        }
    }
    routes
}

const fn is_served(listen: IpAddr, address: SocketAddr) -> bool {
    listen.is_ipv6() || address.is_ipv4()
}

/// Many systems resolve their own name to loopback. That says nothing about where the others are,
/// so loopback counts only if the seed asks for it.
async fn resolve_seed(seed: Address) -> Vec<SocketAddr> {
    let is_literal = seed.host() == "localhost" || seed.host().parse::<IpAddr>().is_ok();
    let mut addresses = resolve(seed.host(), seed.port()).await;
    addresses.retain(|address| is_literal || is_public(address.ip()));
    addresses
}

async fn resolve(host: &str, port: u16) -> Vec<SocketAddr> {
    match timeout(RESOLVE_TIMEOUT, tokio::net::lookup_host((host, port))).await {
        Ok(Ok(addresses)) => addresses.collect(),
        Ok(Err(_)) | Err(_) => Vec::new(),
    }
}

/// Connecting a UDP socket sends nothing; it only makes the system choose a route.
fn route(seed: SocketAddr) -> Option<Route> {
    let any: IpAddr =
        if seed.is_ipv4() { Ipv4Addr::UNSPECIFIED.into() } else { Ipv6Addr::UNSPECIFIED.into() };
    let socket = UdpSocket::bind((any, 0)).ok()?;
    socket.connect(seed).ok()?;
    Some(Route { source: socket.local_addr().ok()?.ip(), seed: seed.ip() })
}

/// Prefers an address that other machines can reach, then one that the seeds list, then IPv4.
fn best_source(routes: &[Route]) -> Option<IpAddr> {
    let rank =
        |route: &&Route| (!is_public(route.source), route.source != route.seed, route.source);
    routes.iter().min_by_key(rank).map(|route| route.source)
}

/// True if another machine could dial this address.
fn is_public(ip: IpAddr) -> bool {
    !ip.is_loopback() && !matches!(ip, IpAddr::V6(ip) if ip.is_unicast_link_local())
}

fn as_host(ip: IpAddr) -> String {
    if ip.is_ipv6() { format!("[{ip}]") } else { ip.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_that_the_seeds_list_is_preferred_and_loopback_comes_last() {
        let route = |source: &str, seed: &str| Route {
            source: source.parse().unwrap(),
            seed: seed.parse().unwrap(),
        };
        let routes = [
            route("127.0.0.1", "127.0.0.1"),
            route("fd00::2", "fd00::3"),
            route("10.0.0.2", "10.0.0.3"),
            route("10.1.0.2", "10.1.0.2"),
        ];
        assert_eq!(best_source(&[]), None);
        for known in 1..=routes.len() {
            assert_eq!(best_source(&routes[..known]), Some(routes[known - 1].source));
        }
    }

    #[tokio::test]
    async fn only_a_wildcard_without_advertise_needs_the_route() {
        for (node, host) in [
            ("", Some("127.0.0.1")),
            ("listen = \"0.0.0.0:7002\"", Some("127.0.0.1")),
            ("listen = \"127.0.0.2:7001\"", None),
            ("advertise = \"n1:7001\"", None),
        ] {
            let text =
                format!("cluster = {{ name = \"a\", seeds = \"127.0.0.1\" }}\n[node]\n{node}");
            let config = Config::from_toml(&text, "").unwrap();
            let expected = host.map(|host| OwnHost::Guessed(host.to_owned()));
            assert_eq!(find_own_host(&config).await, expected, "{node}");
        }
    }
}
