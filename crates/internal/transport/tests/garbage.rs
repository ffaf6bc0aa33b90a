//! Arbitrary datagrams do no harm and use no memory. Alone in its file, because it measures the
//! memory of the process.

#![cfg(target_os = "linux")]
// A failure in a helper fails the test.
#![allow(clippy::unwrap_used)]

extern crate replica_transport as transport;

#[allow(dead_code, reason = "this test uses only a part of it")]
#[path = "loopback/support/mod.rs"]
mod support;

use std::net::UdpSocket;

use support::Cluster;
use transport::Lane;

/// Number of bursts. Each waits until the previous one was received.
const BURSTS: u64 = 100;
const BURST: u64 = 100;

/// Maximum growth of the process's memory, in bytes.
const GROWTH_BYTES_MAX: usize = 16 * 1024 * 1024;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn garbage_is_counted_and_costs_no_memory() {
    let (a, mut b) = Cluster::new("c1").pair().await;
    let socket = UdpSocket::bind(support::LOOPBACK).unwrap();
    socket.connect(a.address()).unwrap();
    let mut random = 88_172_645_463_325_252_u64;
    let mut memory = 0;
    for burst in 0..BURSTS {
        let before = a.counters().datagrams;
        for nth in 0..BURST {
            socket.send(&datagram(nth, &mut random)).unwrap();
        }
        // The system may drop some datagrams, so wait for half of the burst.
        a.counted(|counters| counters.datagrams >= before + BURST / 2).await;
        if burst == BURSTS / 10 {
            memory = resident_bytes();
        }
    }
    let counters = a.counters();
    assert!(counters.datagrams_stray >= BURSTS * BURST / 4, "{counters:?}");
    let refused: u64 = counters.refused.iter().sum();
    assert!(refused > 0, "fake Initial packets are refused: {counters:?}");
    let growth = resident_bytes().saturating_sub(memory);
    assert!(growth < GROWTH_BYTES_MAX, "memory grew by {growth} bytes");
    a.send(&b, Lane::Live, "unharmed");
    assert_eq!(b.frame().await.1, "unharmed");
    assert_eq!(a.counters().links_down, 0);
}

/// Random bytes. Some look like the first packet of a connection.
fn datagram(nth: u64, random: &mut u64) -> Vec<u8> {
    let len = if nth.is_multiple_of(3) { 1200 } else { 1 + nth as usize * 7 };
    let mut bytes: Vec<u8> = (0..len).map(|_| next(random)).collect();
    if nth.is_multiple_of(3) {
        // Long header, version 1, two connection ids of 8 bytes, no token, full length.
        bytes[0] = 0xc0 | (bytes[0] & 0x0f);
        bytes[1..6].copy_from_slice(&[0, 0, 0, 1, 8]);
        bytes[14] = 8;
        bytes[23] = 0;
        bytes[24..26].copy_from_slice(&(0x4000 | (1200 - 26_u16)).to_be_bytes());
    }
    bytes
}

fn next(random: &mut u64) -> u8 {
    *random ^= *random << 13;
    *random ^= *random >> 7;
    *random ^= *random << 17;
    (*random >> 32) as u8
}

fn resident_bytes() -> usize {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    let pages: usize = statm.split(' ').nth(1).unwrap().parse().unwrap();
    pages * 4096
}
