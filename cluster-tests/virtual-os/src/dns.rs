//! The name server of the simulation. No query leaves the process.

use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::{lock, now};

/// How long a query takes.
pub(crate) const QUERY_TIME: Duration = Duration::from_millis(1);

static RECORDS: Mutex<Vec<Record>> = Mutex::new(Vec::new());

static IS_DOWN: AtomicBool = AtomicBool::new(false);

struct Record {
    name: String,
    addresses: Vec<IpAddr>,
    from: Duration,
}

/// After `lag`, the name resolves to these addresses.
pub fn publish(name: &str, addresses: Vec<IpAddr>, lag: Duration) {
    lock(&RECORDS).push(Record { name: name.to_owned(), addresses, from: now() + lag });
}

/// While the name server is down, every query ends with a temporary failure.
pub fn set_down(is_down: bool) {
    IS_DOWN.store(is_down, Relaxed);
}

pub(crate) fn is_down() -> bool {
    IS_DOWN.load(Relaxed)
}

pub(crate) fn resolve(name: &str) -> Vec<IpAddr> {
    let records = lock(&RECORDS);
    let latest = records.iter().rfind(|record| record.name == name && record.from <= now());
    latest.map(|record| record.addresses.clone()).unwrap_or_default()
}
