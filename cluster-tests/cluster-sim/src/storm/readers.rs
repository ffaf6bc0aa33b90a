//! Visitors who only read, and pause for up to most of their idle timeout. Only their touches keep
//! them signed in.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use test_support::addresses::Nodes as _;
use test_support::client::Client;
use test_support::program::node_name;
use test_support::wait::{IsOver, in_background};

use crate::choices::{SECOND, one_of};
use crate::cluster::{Cluster, HEALS_WITHIN};
use crate::pages::{READER_IDLE_TIMEOUT, USER};

const READERS: usize = 4;

/// A touch has reached the other nodes after this time, also over the worst link of a storm.
const TOUCH_ARRIVES_WITHIN: Duration = Duration::from_secs(3);

/// A reader who has signed in or was last served at `visit`.
struct Reader<'a> {
    cluster: &'a Cluster,
    client: Client,
    visit: Instant,
    /// The same for the latest visit that no crash or pause can have hidden.
    known_visit: Instant,
    /// When the network was last seen cut.
    last_cut: Option<Instant>,
}

/// Readers sign in, and come back again and again while `act` runs, and once afterwards. Returns
/// what `act` returns, and an error if a reader was signed out although promise P1 forbids it.
pub(super) fn read_during<T>(cluster: &Cluster, act: impl FnOnce() -> T) -> (T, Result<()>) {
    let read = |number, is_over: IsOver<'_>| Reader::sign_in(cluster, number)?.read(is_over);
    let (readers, result) = in_background(READERS, read, || {
        // The faults must meet the readers at any point of their pauses.
        sleep(SECOND + READER_IDLE_TIMEOUT.mul_f64(fastrand::f64()));
        act()
    });
    (result, readers.into_iter().collect())
}

impl<'a> Reader<'a> {
    fn sign_in(cluster: &'a Cluster, number: usize) -> Result<Self> {
        let mut client = Client::new();
        let visit = Instant::now();
        let path = format!("/reader?reader{number}");
        let response = cluster.get(&mut client, cluster.any_running(), &path)?;
        if response.status != 200 {
            bail!("{path}: {response:?}");
        }
        Ok(Self { cluster, client, visit, known_visit: visit, last_cut: None })
    }

    fn read(mut self, is_over: IsOver<'_>) -> Result<()> {
        let mut is_last = false;
        while !is_last {
            is_last = is_over();
            // After the short pause a touch waits, and after the long one it leaves at once.
            let share = one_of([0.25, 0.75]) + 0.2 * fastrand::f64();
            self.pause_until(self.visit + READER_IDLE_TIMEOUT.mul_f64(share));
            if !self.come_back()? {
                break;
            }
        }
        Ok(())
    }

    /// Tries nodes until one answers. Returns false if the session may be over.
    fn come_back(&mut self) -> Result<bool> {
        while self.visit.elapsed() < READER_IDLE_TIMEOUT {
            let node = fastrand::usize(..self.cluster.node_count());
            let sent = Instant::now();
            match self.cluster.get(&mut self.client, node, "/page") {
                Ok(page) if page.status == 200 && page.body == USER => {
                    self.note_visit(node, sent);
                    return Ok(true);
                }
                Ok(page) if page.status == 200 && self.may_be_signed_out(node) => return Ok(false),
                Ok(page) if page.status == 200 => bail!(
                    "at {:.3?}, {} signs out a reader who was served {:.3?} ago",
                    virtual_os::now(),
                    node_name(node),
                    self.visit.elapsed()
                ),
                Ok(_) | Err(_) => self.pause_until(Instant::now() + SECOND / 2),
            }
        }
        Ok(false)
    }

    fn note_visit(&mut self, node: usize, sent: Instant) {
        self.visit = sent;
        self.pause_until(Instant::now() + TOUCH_ARRIVES_WITHIN);
        // A node that has stopped cleanly has sent its touches.
        let hangs = self.cluster.running().contains(&node)
            && self.cluster.get(&mut Client::new().with_timeout(SECOND), node, "/live").is_err();
        if !hangs && self.cluster.nodes_lost_since(sent).is_empty() {
            self.known_visit = sent;
        }
    }

    /// True if only unreachable nodes may have the session, or know of the last visit (promise P1).
    fn may_be_signed_out(&self, node: usize) -> bool {
        let pause = self.known_visit.elapsed();
        // The version token of a reader may promise only half of the timeout.
        let awaits_logs = self.cluster.status(node).is_ok_and(|status| status.restore.is_some());
        pause >= READER_IDLE_TIMEOUT
            || (awaits_logs && pause > READER_IDLE_TIMEOUT / 2)
            || self.last_cut.is_some_and(|cut| cut + HEALS_WITHIN > self.known_visit)
    }

    fn pause_until(&mut self, end: Instant) {
        while Instant::now() < end {
            sleep(SECOND / 4);
            if self.cluster.network.has_cuts() {
                self.last_cut = Some(Instant::now());
            }
        }
    }
}
