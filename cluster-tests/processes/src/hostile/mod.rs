//! Attackers: invalid datagrams, clients without a valid certificate, and a stolen identity whose
//! owner sends invalid messages to the other members.

mod attack;
mod forged_lists;
mod lossy_relay;
mod membership_messages;
mod stolen_identity;
mod unauthenticated;

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::Result;

pub use attack::Attack;
pub use forged_lists::{ForgedList, Forgery};
pub(crate) use lossy_relay::LossyRelay;
pub(crate) use stolen_identity::AttackCounters;
pub use stolen_identity::{RunningAttack, StolenIdentity};
pub(crate) use unauthenticated::{ConnectionAttempts, UnauthenticatedClient};

/// Length of a datagram that can start a connection. Shorter ones are ignored.
const INITIAL_BYTES: usize = 1200;

const BURST_INTERVAL: Duration = Duration::from_millis(5);

/// A datagram that is not valid QUIC. `number` selects one of several kinds.
fn invalid_datagram(number: u64, random: &mut fastrand::Rng) -> Vec<u8> {
    let length = if number % 8 <= 2 { INITIAL_BYTES } else { random.usize(1..1400) };
    let mut bytes: Vec<u8> = std::iter::repeat_with(|| random.u8(..)).take(length).collect();
    match number % 8 {
        0 | 1 => write_initial_header(&mut bytes, [0, 0, 0, 1]),
        // An unknown version.
        2 => write_initial_header(&mut bytes, [0x0a, 0x0b, 0x0c, 0x0d]),
        // A short header of a connection that does not exist.
        3 => bytes[0] = 0x40 | (bytes[0] & 0x3f),
        // A truncated long header.
        4 => bytes[0] |= 0xc0,
        _ => {}
    }
    bytes
}

/// Makes the bytes look like the first packet of a connection: version, two ids, no token.
fn write_initial_header(bytes: &mut [u8], version: [u8; 4]) {
    bytes[0] = 0xc0 | (bytes[0] & 0x0f);
    bytes[1..5].copy_from_slice(&version);
    bytes[5] = 8;
    bytes[14] = 8;
    bytes[23] = 0;
    let length = 0x4000 | (INITIAL_BYTES - 26) as u16;
    bytes[24..26].copy_from_slice(&length.to_be_bytes());
}

/// Sends invalid datagrams to a node until it is stopped or dropped.
#[derive(Debug)]
pub struct DatagramFlood {
    is_over: Arc<AtomicBool>,
    thread: Option<JoinHandle<u64>>,
}

impl DatagramFlood {
    pub fn start(node: SocketAddr, per_second: u32) -> Result<Self> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        let is_over = Arc::new(AtomicBool::new(false));
        let is_stopped = Arc::clone(&is_over);
        let thread = std::thread::spawn(move || {
            let (mut random, started, mut sent) = (fastrand::Rng::new(), Instant::now(), 0);
            while !is_stopped.load(Ordering::Relaxed) {
                let due = started.elapsed().as_secs_f64() * f64::from(per_second);
                while (sent as f64) < due {
                    // The system may drop datagrams if its buffers are full.
                    let _ = socket.send_to(&invalid_datagram(sent, &mut random), node);
                    sent += 1;
                }
                std::thread::sleep(BURST_INTERVAL);
            }
            sent
        });
        Ok(Self { is_over, thread: Some(thread) })
    }

    /// Returns the number of datagrams that were sent.
    pub fn stop(mut self) -> u64 {
        self.is_over.store(true, Ordering::Relaxed);
        self.thread.take().and_then(|thread| thread.join().ok()).unwrap_or_default()
    }
}

impl Drop for DatagramFlood {
    fn drop(&mut self) {
        self.is_over.store(true, Ordering::Relaxed);
    }
}

/// A frame on a lane: its length, then its bytes.
pub fn frame(bytes: &[u8]) -> Vec<u8> {
    [&(bytes.len() as u32).to_be_bytes(), bytes].concat()
}
