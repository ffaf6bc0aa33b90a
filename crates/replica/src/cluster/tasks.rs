//! The background tasks of a process: reading frames, ticking, and reloading the token keys.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use protocol::limits::TICK_MS;
use protocol::wire::parts::{Assembler, is_part};
use session::TokenKeys;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval, sleep, sleep_until};
use transport::{DownReason, Event, Events, Lane, NodeName};

use crate::cluster::driver::{Driver, PROFILE_INTERVAL};
use crate::cluster::keyed_tasks::KeyedTasks;
use crate::cluster::peers::{Mismatch, member_name};
use crate::config::TokenKeyFile;
use crate::fatal::Fatal;
use crate::read_mostly::ReadMostly;

/// Starts the tasks of every node. They end when the set is dropped.
pub(crate) fn start(
    driver: &Arc<Driver>,
    events: Vec<Events>,
    keys: Arc<ReadMostly<TokenKeys>>,
    key_file: Option<TokenKeyFile>,
    reload_interval: Duration,
    fatal: &Fatal,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    tasks.spawn(fatal.on_panic(tick(driver.clone())));
    tasks.spawn(fatal.on_panic(publish_profile(driver.clone())));
    for events in events {
        tasks.spawn(fatal.on_panic(read(driver.clone(), events, fatal.clone())));
    }
    if let Some(key_file) = key_file {
        tasks.spawn(fatal.on_panic(reload(keys, key_file, reload_interval)));
    }
    tasks
}

/// Passes the events of a subset of the peers to the driver, in order.
async fn read(driver: Arc<Driver>, events: Events, fatal: Fatal) {
    let mut reader = Reader {
        driver: driver.clone(),
        connected: BTreeMap::new(),
        refused: BTreeMap::new(),
        long_messages: BTreeMap::new(),
    };
    events.for_each(move |event| reader.handle_event(event)).await;
    if !driver.is_closed() {
        fatal.note("the network endpoint has failed; restart this node".to_owned());
    }
}

/// What the earlier events of some peers mean for their next ones.
struct Reader {
    driver: Arc<Driver>,
    /// Peers whose handshake was accepted, with their addresses. The endpoint may have forgotten a
    /// peer when its link ends.
    connected: BTreeMap<NodeName, Option<String>>,
    /// Why each peer was last refused. Repeated refusals are logged once.
    refused: BTreeMap<NodeName, Mismatch>,
    long_messages: BTreeMap<(NodeName, Lane), Assembler>,
}

impl Reader {
    fn handle_event(&mut self, event: Event) {
        let Self { driver, connected, refused, long_messages } = self;
        match event {
            Event::Up { peer, hello } => match driver.peers.accept(&peer, &hello) {
                Ok(hello) => {
                    refused.remove(&peer);
                    driver.handle_up(&peer, &hello);
                    let address = driver.endpoint.address_of(&peer);
                    connected.insert(peer, address);
                }
                Err(mismatch) => {
                    driver.meters.hellos_refused.count();
                    let address = driver.endpoint.address_of(&peer);
                    if mismatch == Mismatch::Superseded {
                        driver.endpoint.displace(&peer, &mismatch.to_string());
                    } else {
                        driver.endpoint.disconnect(&peer, &mismatch.to_string());
                    }
                    if refused.insert(peer.clone(), mismatch) != Some(mismatch) {
                        tracing::error!(address, "no link with {peer}: {mismatch}");
                    }
                }
            },
            Event::Down { peer, reason } => {
                let Some(address) = connected.remove(&peer) else { return };
                tracing::info!(address, "link with {peer} ended: {reason}");
                long_messages.retain(|(sender, _), _| *sender != peer);
                if reason == DownReason::PeerStopped {
                    driver.handle_peer_stopped(member_name(&peer));
                }
                driver.handle_down(&peer);
            }
            Event::Frame { peer, lane, frame } if connected.contains_key(&peer) => {
                if is_part(&frame) && lane != Lane::Control {
                    let earlier = long_messages.entry((peer.clone(), lane)).or_default();
                    driver.handle_part(&peer, lane, earlier, &frame);
                } else {
                    driver.handle_frame(&peer, lane, &frame);
                }
            }
            Event::Frame { .. } => {}
        }
    }
}

async fn tick(driver: Arc<Driver>) {
    const TICK: Duration = Duration::from_millis(TICK_MS);
    let mut timer = pin!(sleep(Duration::ZERO));
    let mut port_checks = KeyedTasks::default();
    loop {
        tokio::select! {
            biased;
            () = &mut timer => {}
            () = driver.idle_period.ended() => {
                let next = timer.deadline().min(Instant::now() + TICK);
                timer.as_mut().reset(next);
                continue;
            }
            Some(_) = port_checks.next() => continue,
        }
        let began = Instant::now();
        for member in driver.handle_tick() {
            let driver = driver.clone();
            port_checks.start(member.clone(), async move { driver.check_port(member).await });
        }
        let next = driver.begin_idle().unwrap_or(began + TICK);
        timer.as_mut().reset(next);
    }
}

async fn publish_profile(driver: Arc<Driver>) {
    loop {
        driver.publish_profile();
        sleep_until(driver.clock.next_multiple_of(PROFILE_INTERVAL)).await;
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
        let Ok((same, read)) = read.await else { return };
        file = same;
        let was_wrong = std::mem::replace(&mut is_wrong, read.is_err());
        match read {
            Ok(Some(new)) => {
                *keys.write() = new;
                tracing::info!("reloaded the token keys");
            }
            Err(error) if !was_wrong => {
                tracing::warn!("cannot reload the token keys; the old keys stay in use: {error}");
            }
            Ok(None) | Err(_) => {}
        }
    }
}
