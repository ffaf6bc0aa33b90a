//! An event stream behind `configs/nginx.conf`. With TLS and HTTP/1.1, nginx buffers by default.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::Command;

use anyhow::{Context as _, Result};

use super::balancers::{Balancing, NGINX, nginx};
use crate::ports::free_tcp_ports;
use crate::process::{Process, run};
use crate::wait::{wait_for, wait_until};

const EVENTS: usize = 3;

/// Each event must arrive before the next one is sent. The server sets no `X-Accel-Buffering`, like
/// an application that only uses a store.
pub(in crate::scenario) fn check_event_stream() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let server = TcpListener::bind("127.0.0.1:0")?;
    server.set_nonblocking(true)?;
    let listen = free_tcp_ports(1)?[0];
    let certificate = "req -x509 -newkey ed25519 -nodes -subj /CN=shop -keyout key -out cert";
    run(Command::new("openssl").args(certificate.split(' ')).current_dir(&folder))?;
    let site = NGINX.configuration(Balancing::RoundRobin, listen, &[server.local_addr()?; 3])?;
    let with_tls = format!(
        "listen {listen} ssl; ssl_certificate cert; ssl_certificate_key key; \
                            ssl_protocols TLSv1.3;"
    );
    let file = folder.path().join("site.conf");
    std::fs::write(&file, site.replace(&format!("listen {listen};"), &with_tls))?;
    let balancer = Process::start(&mut nginx(&file, folder.path())?)?;
    wait_until("nginx listens", || TcpStream::connect(listen).is_ok())
        .with_context(|| balancer.errors())?;

    let mut curl = Command::new("curl");
    curl.args(["-sS", "--insecure", "--no-buffer", "--http1.1", "--noproxy", "*"]);
    let client = Process::start(curl.arg(format!("https://{listen}/")))?;
    let (mut stream, _) = wait_for("nginx forwards the request", || server.accept().ok())
        .with_context(|| client.errors())?;
    stream.set_nonblocking(false)?;
    BufReader::new(&stream).lines().map_while(Result::ok).find(String::is_empty);
    stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n")?;
    stream.write_all(b"Transfer-Encoding: chunked\r\n\r\n")?;
    for number in 0..EVENTS {
        let event = format!("data: {number}\n\n");
        write!(stream, "{:x}\r\n{event}\r\n", event.len())?;
        client.wait_for_line(event.trim_end()).context("nginx holds an event back")?;
    }
    println!("  {EVENTS} events have passed nginx one by one");
    Ok(())
}
