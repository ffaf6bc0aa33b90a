//! Free ports on loopback.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, UdpSocket};

use anyhow::Result;

/// A random loopback address, so that ports rarely collide with other programs.
pub fn random_loopback_ip() -> IpAddr {
    let byte = || fastrand::u8(1..=254);
    Ipv4Addr::new(127, byte(), byte(), byte()).into()
}

/// Free UDP ports on a random loopback address, where a restarted node finds its port free again.
pub fn free_udp_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let ip = random_loopback_ip();
    // All sockets stay open until all ports are known, so that the ports differ.
    let sockets = (0..count).map(|_| UdpSocket::bind((ip, 0)));
    let sockets = sockets.collect::<std::io::Result<Vec<UdpSocket>>>()?;
    Ok(sockets.iter().map(UdpSocket::local_addr).collect::<std::io::Result<_>>()?)
}

/// The same for programs that take a TCP port and do not choose one themselves.
pub fn free_tcp_ports(count: usize) -> Result<Vec<SocketAddr>> {
    let ip = random_loopback_ip();
    let listeners = (0..count).map(|_| TcpListener::bind((ip, 0)));
    let listeners = listeners.collect::<std::io::Result<Vec<TcpListener>>>()?;
    Ok(listeners.iter().map(TcpListener::local_addr).collect::<std::io::Result<_>>()?)
}
