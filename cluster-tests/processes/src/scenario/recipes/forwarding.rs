//! Which servers a balancer sends a request to. The servers here only record their requests.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::{Receiver, Sender, channel};

use anyhow::{Result, ensure};

use super::balancers::{Balancing, NODES, Program, ROUTE_COOKIE};
use crate::client::Client;
use crate::cluster::node_name;
use crate::ports::free_tcp_ports;

/// A server closes the connection of this request without a response, as in a crash.
const CRASH: &str = "/crash";

struct Servers {
    addresses: Vec<SocketAddr>,
    /// The index of the server of each request. A server reports it before it answers.
    reached: Receiver<usize>,
}

pub(in crate::scenario) fn check_forwarding(program: &Program) -> Result<()> {
    let (sender, reached) = channel();
    let mut addresses = Vec::new();
    for server in 0..NODES {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        addresses.push(listener.local_addr()?);
        let sender = sender.clone();
        std::thread::spawn(move || serve(&listener, server, &sender));
    }
    let servers = Servers { addresses, reached };
    for balancing in [Balancing::RoundRobin, Balancing::Sticky, Balancing::Routed] {
        for route in [&node_name(0), "unknown"] {
            check_crash(program, balancing, &servers, route)?;
        }
        for server in 0..NODES {
            check_taken_out(program, balancing, &servers, server)?;
        }
    }
    println!("  a crashing request reaches at most {} of {NODES} servers", program.deliveries_max);
    println!("  a server that is taken out gets no request");
    Ok(())
}

/// A request that crashes its server must not go on to all the others.
fn check_crash(
    program: &Program,
    balancing: Balancing,
    servers: &Servers,
    route: &str,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let listen = free_tcp_ports(1)?[0];
    let configuration = program.configuration(balancing, listen, &servers.addresses)?;
    let _balancer = program.start(&configuration, listen, folder.path())?;
    let status = visitor(route).get(listen, CRASH)?.status;
    let reached = servers.reached.try_iter().count();
    ensure!(
        status == 502 && (1..=program.deliveries_max).contains(&reached),
        "{balancing:?}, route {route}: one request has crashed {reached} servers, and got {status}"
    );
    Ok(())
}

/// Takes a server out as the recipe says. The others must then answer, whatever the route is.
fn check_taken_out(
    program: &Program,
    balancing: Balancing,
    servers: &Servers,
    server: usize,
) -> Result<()> {
    let folder = tempfile::tempdir()?;
    let listen = free_tcp_ports(1)?[0];
    let address = servers.addresses[server].to_string();
    let configuration = program
        .configuration(balancing, listen, &servers.addresses)?
        .replace(&address, &format!("{address} {}", program.taken_out));
    let _balancer = program.start(&configuration, listen, folder.path())?;
    // The last route names no server.
    for route in (0..=NODES).map(node_name) {
        for _ in 0..NODES {
            visitor(&route).get_ok(listen, "/")?;
        }
        let reached: Vec<usize> = servers.reached.try_iter().collect();
        ensure!(
            reached.len() == NODES && !reached.contains(&server),
            "{balancing:?}, route {route}: server {server} is out, but {reached:?} have answered"
        );
    }
    Ok(())
}

fn visitor(route: &str) -> Client {
    let mut client = Client::new();
    client.jar.apply(&format!("{ROUTE_COOKIE}={route}"));
    client
}

fn serve(listener: &TcpListener, server: usize, reached: &Sender<usize>) {
    for mut stream in listener.incoming().flatten() {
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        let Some(path) = head.first().and_then(|line| line.split(' ').nth(1)) else { continue };
        if path != "/health" && reached.send(server).is_err() {
            return;
        }
        if path != CRASH {
            // A health check may have closed its connection already.
            let _ = stream
                .write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n");
        }
    }
}
