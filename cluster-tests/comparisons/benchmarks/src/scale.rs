//! How the write throughput of one process scales with threads.

use std::sync::Barrier;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use bench::bars::{self, Bar};
use bench::{Output, Progress, Results};
use clap::Args;
use replica::{Counter, Replica, SessionId};
use serde_json::json;

const COUNT: Counter = Counter::new("count");

/// Sessions of each thread, so that it uses all shards.
const SESSIONS: usize = 100;

/// Measures how the write throughput of a single node scales with threads
#[derive(Debug, Args)]
pub(crate) struct Settings {
    /// Interleaved rounds per thread count. The results are medians
    #[arg(long, default_value_t = 5)]
    rounds: usize,
    /// Length of each load, in seconds
    #[arg(long, default_value_t = 2.0)]
    seconds: f64,
    #[command(flatten)]
    output: Output,
}

pub(crate) fn run(settings: &Settings) -> Result<()> {
    let cores = std::thread::available_parallelism()?.get();
    let counts: Vec<usize> = std::iter::successors(Some(1), |threads| Some(threads * 2))
        .take_while(|n| *n <= cores)
        .collect();
    let length = Duration::try_from_secs_f64(settings.seconds).context("--seconds")?;
    let progress = Progress::new(counts.len() * settings.rounds);
    // Only for the background tasks of the node.
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let replica = runtime.block_on(Replica::local())?;
    let mut rates = vec![Vec::new(); counts.len()];
    for _ in 0..settings.rounds {
        for (threads, rates) in counts.iter().zip(&mut rates) {
            progress.step(&format!("{threads} threads"));
            rates.push(writes_per_second(&replica, *threads, length)?);
        }
    }
    progress.finish();
    let mut text = "| threads | writes/s | times as many as with one |\n|---|---|---|\n".to_owned();
    let medians: Vec<f64> = rates.iter_mut().map(|rates| median(rates)).collect();
    for (threads, rate) in counts.iter().zip(&medians) {
        text += &format!("| {threads} | {rate:.0} | {:.2} |\n", rate / medians[0]);
    }
    let rows = || counts.iter().zip(&medians);
    let json =
        rows().map(|(threads, rate)| json!({ "threads": threads, "writes_per_second": rate }));
    let panel = rows().map(|(threads, rate)| Bar::new(threads.to_string(), *rate)).collect();
    let svg = bars::svg(&[("writes per second, by number of threads", panel)])?;
    settings.output.write("scale", &Results { markdown: text, json: json.collect(), svg })
}

pub(crate) fn median(rates: &mut [f64]) -> f64 {
    rates.sort_by(f64::total_cmp);
    rates.get(rates.len() / 2).copied().unwrap_or_default()
}

fn writes_per_second(replica: &Replica, threads: usize, length: Duration) -> Result<f64> {
    let start = Barrier::new(threads);
    let write = || -> Result<f64> {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        runtime.block_on(async {
            let mut sessions = Vec::new();
            for _ in 0..SESSIONS {
                let session = replica.new_session();
                session.add(COUNT, 1)?;
                session.save().await?;
                sessions.push(session.id().context("the session was not created")?);
            }
            start.wait();
            let started = Instant::now();
            let mut writes = 0_u32;
            while started.elapsed() < length {
                for id in &sessions {
                    write_as_a_request(replica, id).await?;
                }
                writes += SESSIONS as u32;
            }
            Ok(f64::from(writes) / started.elapsed().as_secs_f64())
        })
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> = (0..threads).map(|_| scope.spawn(write)).collect();
        threads.into_iter().map(|thread| thread.join().ok().context("a thread panicked")?).sum()
    })
}

async fn write_as_a_request(replica: &Replica, id: &SessionId) -> Result<()> {
    let session = replica.open(id.clone(), None).await?;
    session.add(COUNT, 1)?;
    session.save().await?;
    Ok(())
}
