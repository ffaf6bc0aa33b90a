//! The name server of the simulation. No query leaves the process.

use std::net::IpAddr;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use crate::{lock, now};

static QUERY_TIME: Mutex<Duration> = Mutex::new(Duration::from_millis(1));

static RECORDS: Mutex<Vec<Record>> = Mutex::new(Vec::new());

static IS_DOWN: AtomicBool = AtomicBool::new(false);

struct Record {
    name: String,
    /// `None` if the query fails.
    addresses: Option<Vec<IpAddr>>,
    from: Duration,
}

/// After `lag`, the name resolves to these addresses.
pub fn publish(name: &str, addresses: Vec<IpAddr>, lag: Duration) {
    let addresses = Some(addresses);
    lock(&RECORDS).push(Record { name: name.to_owned(), addresses, from: now() + lag });
}

/// Until the name is published again, a query for it ends with a temporary failure (SERVFAIL).
pub fn fail(name: &str) {
    lock(&RECORDS).push(Record { name: name.to_owned(), addresses: None, from: now() });
}

/// While the name server is down, every query ends with a temporary failure.
pub fn set_down(is_down: bool) {
    IS_DOWN.store(is_down, Relaxed);
}

/// Every query takes this long from now on.
pub fn set_query_time(time: Duration) {
    *lock(&QUERY_TIME) = time;
}

pub(crate) fn query_time() -> Duration {
    *lock(&QUERY_TIME)
}

/// `None` if the query fails, and no address if there is no such name.
pub(crate) fn resolve(name: &str) -> Option<Vec<IpAddr>> {
    if IS_DOWN.load(Relaxed) {
        return None;
    }
    let records = lock(&RECORDS);
    let latest = records.iter().rfind(|record| record.name == name && record.from <= now());
    match latest {
        Some(record) => record.addresses.clone(),
        None => Some(Vec::new()),
    }
}
