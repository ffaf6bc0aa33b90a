//! The background tasks of a process: reading frames, ticking, and reloading the token keys.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use protocol::limits::TICK_MS;
use session::TokenKeys;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, MissedTickBehavior, interval};
use transport::{DownReason, Event, Events, NodeName};

use crate::cluster::driver::{Driver, PAUSE_MIN};
use crate::cluster::peers::Mismatch;
use crate::cluster::uptime::uptime;
use crate::config::TokenKeyFile;
use crate::read_mostly::ReadMostly;

/// Background tasks. They end when this is dropped.
#[derive(Debug)]
pub(crate) struct Tasks(Vec<JoinHandle<()>>);

impl Tasks {
    pub(crate) fn start(
        driver: &Arc<Driver>,
        events: Vec<Events>,
        keys: Arc<ReadMostly<TokenKeys>>,
        key_file: Option<TokenKeyFile>,
        reload_interval: Duration,
        fatal: &Fatal,
    ) -> Self {
        let mut tasks = Self(vec![spawn(fatal, tick(driver.clone()))]);
        for events in events {
            tasks.add(fatal, read(driver.clone(), events, fatal.clone()));
        }
        if let Some(key_file) = key_file {
            tasks.add(fatal, reload(keys, key_file, reload_interval));
        }
        tasks
    }

    pub(crate) fn add(&mut self, fatal: &Fatal, task: impl Future<Output = ()> + Send + 'static) {
        self.0.push(spawn(fatal, task));
    }

    /// Stops each task at its next await.
    pub(crate) fn abort(&self) {
        for task in &self.0 {
            task.abort();
        }
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.abort();
    }
}

/// The reason why this node cannot continue, once there is one.
#[derive(Clone, Debug)]
pub(crate) struct Fatal(watch::Sender<Option<String>>);

impl Fatal {
    pub(crate) fn new() -> Self {
        Self(watch::Sender::new(None))
    }

    pub(crate) fn subscribe(&self) -> watch::Receiver<Option<String>> {
        self.0.subscribe()
    }

    /// Records the reason. Only the first one is kept.
    pub(crate) fn note(&self, reason: String) {
        self.0.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::error!("{reason}");
                *first = Some(reason);
            }
            is_first
        });
    }
}

/// Starts a task. If it panics, the node reports that it cannot continue, because it would be only
/// partly functional.
fn spawn(fatal: &Fatal, task: impl Future<Output = ()> + Send + 'static) -> JoinHandle<()> {
    let panic_guard = PanicGuard(fatal.clone());
    tokio::spawn(async move {
        let _panic_guard = panic_guard;
        task.await;
    })
}

struct PanicGuard(Fatal);

impl Drop for PanicGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.0.note("a background task has failed; restart this node".to_owned());
        }
    }
}

/// Passes the events of a subset of the peers to the driver, in order.
async fn read(driver: Arc<Driver>, mut events: Events, fatal: Fatal) {
    let mut reader = Reader { driver, connected: BTreeSet::new(), refused: BTreeMap::new() };
    while let Some(event) = events.next().await {
        match event {
            Event::Up { peer, hello } => reader.up(&peer, &hello),
            Event::Down { peer, reason } => reader.down(&peer, &reason),
            Event::Frame { peer, lane, frame } => {
                if reader.connected.contains(&peer) {
                    reader.driver.handle_frame(&peer, lane, &frame);
                }
            }
        }
    }
    if !reader.driver.is_closed() {
        fatal.note("the network endpoint has failed; restart this node".to_owned());
    }
}

struct Reader {
    driver: Arc<Driver>,
    /// Peers whose handshake was accepted.
    connected: BTreeSet<NodeName>,
    /// Why each peer was last refused. Repeated refusals are logged once.
    refused: BTreeMap<NodeName, String>,
}

impl Reader {
    fn up(&mut self, peer: &NodeName, hello: &[u8]) {
        match self.driver.peers.accept(peer, hello) {
            Ok(hello) => {
                self.refused.remove(peer);
                self.connected.insert(peer.clone());
                self.driver.handle_up(peer, hello);
            }
            Err(mismatch) => {
                let why = mismatch.to_string();
                self.driver.meters.hellos_refused.count();
                if mismatch == Mismatch::Superseded {
                    self.driver.endpoint.displace(peer, &why);
                } else {
                    self.driver.endpoint.disconnect(peer, &why);
                }
                if self.refused.get(peer) != Some(&why) {
                    tracing::error!("no link with {peer}: {why}");
                    self.refused.insert(peer.clone(), why);
                }
            }
        }
    }

    fn down(&mut self, peer: &NodeName, reason: &DownReason) {
        if self.connected.remove(peer) {
            tracing::info!("link with {peer} ended: {reason}");
            self.driver.handle_down(peer);
        }
    }
}

async fn tick(driver: Arc<Driver>) {
    let mut ticks = interval(Duration::from_millis(TICK_MS));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last = uptime();
    loop {
        ticks.tick().await;
        let now = uptime();
        // A sleep of the machine counts as a pause: peers see no difference.
        if now.saturating_sub(last) > PAUSE_MIN {
            driver.handle_resumed(Instant::now());
        }
        last = now;
        driver.handle_tick();
    }
}

/// Reloads the token key file when it changes. An invalid file is logged once, and the old keys
/// stay in use.
async fn reload(keys: Arc<ReadMostly<TokenKeys>>, mut file: TokenKeyFile, every: Duration) {
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut is_wrong = false;
    loop {
        ticks.tick().await;
        let read = tokio::task::spawn_blocking(move || {
            let read = file.reload();
            (file, read)
        });
        let Ok((same, read)) = read.await else {
            return;
        };
        file = same;
        match read {
            Ok(None) => is_wrong = false,
            Ok(Some(new)) => {
                is_wrong = false;
                *keys.write() = new;
                tracing::info!("reloaded the token keys");
            }
            Err(error) if !is_wrong => {
                is_wrong = true;
                tracing::warn!("cannot reload the token keys; the old keys stay in use: {error}");
            }
            Err(_) => {}
        }
    }
}
