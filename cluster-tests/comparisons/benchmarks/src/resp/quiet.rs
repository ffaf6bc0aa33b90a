//! What ordinary commands cost while nobody else uses their key, and a Flask page that sends them.

use std::time::{Duration, Instant};

use anyhow::Result;
use bench::{Progress, Ratio, geometric_mean};
use processes::applications::Application;
use processes::resp::{RespClient, encode};

use super::store::{FAR, Request, Store, call_together, plain_set};
use super::{KEYS, PIPELINE, Settings, visits};
use crate::load::median;
use crate::servers::NODES;

/// The keys whose round trips are counted, on each node.
const TIMED_KEYS: usize = 12;

/// The title, the requests in a pipeline, and the request.
const ROWS: [(&str, usize, Request); 6] = [
    ("`GET`", 1, |key| vec![encode(["GET", &format!("quiet:{key}")])]),
    ("`SET` with an expiry", 1, expiring_set),
    ("`SET` without one, 16 in a pipeline", PIPELINE, plain_set),
    ("`HSET`", 1, |key| vec![encode(["HSET", &format!("hash:{key}"), "field", "1"])]),
    ("`EXPIRE`", 1, |key| vec![encode(["EXPIRE", &format!("quiet:{key}"), "1800"])]),
    ("`SET` of a new key, then `DEL`", 1, |key| {
        let name = format!("brief:{key}");
        vec![encode(["SET", &name, "1", "EX", "1800"]), encode(["DEL", &name])]
    }),
];

/// Returns the table.
pub(super) fn run(
    settings: &Settings,
    stores: &[(&str, Store)],
    length: Duration,
) -> Result<String> {
    let names = Vec::from_iter(stores.iter().map(|(name, _)| *name));
    let mut markdown = format!(
        "Three nodes in `{}`. Each cell has the processor time of all servers for one request in \
         µs, as the geometric mean of {} rounds, and then its round trips.\n\n\
         | | {} | {} ÷ {} |\n|---|{}\n",
        settings.mode.name(),
        settings.rounds,
        names.join(" | "),
        names[0],
        names[1],
        "---|".repeat(names.len() + 1)
    );
    let progress = Progress::new(ROWS.len() + 1);
    for (title, pipeline, request) in ROWS {
        progress.step(title);
        let mut round_trips = Vec::new();
        for (_, store) in stores {
            fill(store, request)?;
            round_trips.push(format!("; {:.1}", count_round_trips(store, request)?));
        }
        let measure = |index: usize| stores[index].1.processor_time(length, pipeline, request);
        markdown += &row(title, settings.rounds, &round_trips, measure)?;
    }
    progress.step("Flask");
    let mut sites = Vec::new();
    for (_, store) in stores {
        let addresses = Vec::from_iter(store.addresses().iter().copied().cycle().take(NODES));
        sites.push(Application::Flask.start(&addresses)?);
    }
    let measure = |index: usize| Ok(1.0 / visits(&sites[index].addresses, length)?);
    let title = "Flask: the time from one response to the next";
    markdown += &row(title, settings.rounds, &vec![String::new(); stores.len()], measure)?;
    progress.finish();
    Ok(markdown)
}

/// `measure` returns the seconds of the store with this index. Each has a suffix for its cell.
fn row(
    title: &str,
    rounds: usize,
    suffixes: &[String],
    measure: impl Fn(usize) -> Result<f64>,
) -> Result<String> {
    let mut figures = vec![Vec::new(); suffixes.len()];
    let mut order = Vec::from_iter(0..suffixes.len());
    for _ in 0..rounds.max(1) {
        for &index in &order {
            figures[index].push(measure(index)? * 1e6);
        }
        order.reverse();
    }
    let mut text = format!("| {title} |");
    for (figures, suffix) in figures.iter().zip(suffixes) {
        let mean = geometric_mean(figures.iter().copied()).unwrap_or_default();
        text += &format!(" {mean:.1}{suffix} |");
    }
    let ratio = Ratio::of(figures[0].iter().copied().zip(figures[1].iter().copied()));
    Ok(format!("{text} {} |\n", ratio.map(|ratio| ratio.to_string()).unwrap_or_default()))
}

fn expiring_set(key: usize) -> Vec<Vec<u8>> {
    vec![encode(["SET", &format!("quiet:{key}"), "1", "EX", "1800"])]
}

/// Creates the keys of a request, so that a slower store does not create more of them in a round.
fn fill(store: &Store, request: Request) -> Result<()> {
    let mut connection = RespClient::connect(store.addresses()[0])?;
    let commands = (0..KEYS).flat_map(|key| [expiring_set(key), request(key)].concat());
    for commands in Vec::from_iter(commands).chunks(500) {
        call_together(&mut connection, commands)?;
    }
    Ok(())
}

/// The median of all nodes.
fn count_round_trips(store: &Store, request: Request) -> Result<f64> {
    let mut times = Vec::new();
    for address in store.at(FAR)? {
        let mut connection = RespClient::connect(address)?;
        call_together(&mut connection, &Vec::from_iter((0..TIMED_KEYS).flat_map(expiring_set)))?;
        for key in 0..TIMED_KEYS {
            let began = Instant::now();
            call_together(&mut connection, &request(key))?;
            times.push(began.elapsed().div_duration_f64(FAR));
        }
    }
    Ok(median(&mut times))
}
