//! Puts a TCP server at a distance: a relay that delays all bytes in both directions.

use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc::channel;
use std::time::{Duration, Instant};

use anyhow::Result;
use processes::wait::run_for;

const CHUNK_BYTES_MAX: usize = 65_536;

/// Returns the address at which `server` is `delay` away. The relay ends with this program.
pub(crate) fn start(server: SocketAddr, delay: Duration) -> Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    std::thread::spawn(move || {
        for client in listener.incoming() {
            let client = client?;
            let server = TcpStream::connect(server)?;
            forward(client.try_clone()?, server.try_clone()?, delay)?;
            forward(server, client, delay)?;
        }
        anyhow::Ok(())
    });
    Ok(address)
}

/// One thread reads and another one writes, so that the delays of several chunks overlap.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) -> Result<()> {
    to.set_nodelay(true)?;
    let (sender, chunks) = channel();
    std::thread::spawn(move || {
        let mut buffer = vec![0; CHUNK_BYTES_MAX];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    std::thread::spawn(move || {
        for (due, chunk) in chunks {
            run_for(due.saturating_duration_since(Instant::now()));
            to.write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    });
    Ok(())
}
