//! For tests of your service: a browser, a cluster in one process, and a clock that you can move
//! forward. No files are needed, and the system picks free ports.
//!
//! Add the feature for your tests, from the same `REPOSITORY` as your dependency:
//!
//! ```sh
//! cargo add --git REPOSITORY replica-sessions --dev --no-default-features --features testing
//! ```
//!
//! ```
//! use std::time::Duration;
//!
//! use axum::{Router, routing::get};
//! use replica::testing::Browser;
//! use replica::{Counter, Replica, Session, SessionLayer};
//!
//! const VISITS: Counter = Counter::new("visits");
//!
//! async fn visit(session: Session) -> replica::Result<String> {
//!     session.require_user()?;
//!     Ok(format!("visit {}", session.add(VISITS, 1)?))
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), Box<dyn std::error::Error>> {
//! let replica = Replica::local().await?;
//! let app = Router::new().route("/", get(visit)).layer(SessionLayer::new(&replica));
//!
//! let mut ada = Browser::signed_in(&replica, "ada").await?;
//! assert_eq!(ada.get(&app, "/").await.body(), "visit 1");
//! assert_eq!(ada.get(&app, "/").await.body(), "visit 2");
//!
//! replica.advance_clock(Duration::from_secs(3_600)); // longer than `session.idle_timeout`
//! assert_eq!(ada.get(&app, "/").await.status(), 401);
//! # Ok(())
//! # }
//! ```

mod browser;

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::{Duration, Instant};

pub use self::browser::Browser;
use crate::config::Config;
use crate::error::StartError;
use crate::replica::Replica;
use crate::secrets::Secrets;

/// How often a new cluster is checked for readiness.
const READY_INTERVAL: Duration = Duration::from_millis(5);

/// Nodes connect within seconds, even on a busy machine. A test should fail rather than hang.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(120);

/// Starts a cluster of `N` nodes in this process, and waits until all of them are connected and
/// ready. To crash a node, drop it and the routers that use it; to stop it cleanly, call
/// [`Replica::stop`]. The nodes run on the runtime of the test, and follow its clock if it is paused.
///
/// ```
/// use axum::{Router, routing::{get, post}};
/// use replica::testing::{Browser, cluster};
/// use replica::{AuthUser, LoginSession, Replica, SessionLayer};
///
/// fn app(replica: &Replica) -> Router {
///     Router::new()
///         .route("/login", post(async |LoginSession(session), user: String| session.sign_in(&user)))
///         .route("/", get(async |AuthUser(user)| user.to_string()))
///         .layer(SessionLayer::new(replica))
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let [first, second, third] = cluster().await?;
/// let mut browser = Browser::default();
/// browser.post(&app(&first), "/login", "ada").await;
/// first.stop().await?;
/// assert_eq!(browser.get(&app(&second), "/").await.body(), "ada");
/// # Ok(())
/// # }
/// ```
///
/// # Errors
/// The system provides no random numbers or no local UDP port.
///
/// # Panics
/// Outside of a tokio runtime with time and I/O enabled, or if the nodes do not connect within two
/// minutes.
pub async fn cluster<const N: usize>() -> Result<[Replica; N], StartError> {
    cluster_with("").await
}

/// Like [`cluster`], with some [settings](crate::config) in TOML, as in [`Replica::local_with`].
///
/// ```
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let [first, _second] = replica::testing::cluster_with("session.max_per_user = 2").await?;
/// assert_eq!(first.config().session().max_per_user, Some(2));
/// # Ok(()) }
/// ```
///
/// # Errors
/// A setting is invalid; otherwise the same as [`cluster`].
///
/// # Panics
/// Same as [`cluster`].
pub async fn cluster_with<const N: usize>(settings: &str) -> Result<[Replica; N], StartError> {
    // The system chooses each port when the node starts. Until then, an unused port is the
    // placeholder. One of two nodes knows the other's address, which is enough for a connection.
    let ip = own_loopback_ip();
    let mut members: BTreeMap<String, SocketAddr> =
        (1..).take(N).map(|port| (format!("n{port}"), (ip, port).into())).collect();
    let mut nodes = Vec::new();
    for secrets in Secrets::generate(&Config::local(&members, settings)?)? {
        let name = secrets.identity.name().to_string();
        let node = Replica::start_with(Config::local(&members, settings)?, secrets).await?;
        // The test may move the clocks right after a read.
        node.shared.driver.hurry_touches();
        members.insert(name, node.local_addr());
        nodes.push(node);
    }
    await_connections(&nodes, CONNECT_TIMEOUT).await;
    Ok(nodes.try_into().expect("one node for each member"))
}

/// The nodes keep dialling one that has ended, and the system may give its port to another test. With
/// an address of its own, the cluster never reaches that test. Only Linux has such addresses.
fn own_loopback_ip() -> Ipv4Addr {
    if !cfg!(target_os = "linux") {
        return Ipv4Addr::LOCALHOST;
    }
    let random = getrandom::u32().unwrap_or_default().to_be_bytes();
    let [_, second, third, fourth] = random.map(|byte| byte.clamp(1, 254));
    Ipv4Addr::new(127, second, third, fourth)
}

/// The timeout is real time, because a paused clock jumps while datagrams are on their way.
async fn await_connections(nodes: &[Replica], timeout: Duration) {
    let started = Instant::now();
    while let Some(node) = nodes.iter().find(|node| !is_connected(node)) {
        assert!(
            started.elapsed() < timeout,
            "{} has not reached the other nodes in {timeout:?} ({}). Check that UDP works on loopback.",
            node.name(),
            node.health()
        );
        tokio::time::sleep(READY_INTERVAL).await;
    }
}

fn is_connected(node: &Replica) -> bool {
    node.health().is_ready() && node.status().peers.iter().all(|peer| peer.reachable)
}

impl Replica {
    /// Moves the clock of this node forward, so that sessions expire as if that time had passed.
    /// Requests in progress may time out. See the [example](crate::testing).
    ///
    /// In a cluster, move all clocks at once: `for node in &nodes { node.advance_clock(by) }`.
    /// From then on, each request and each `save` waits until the other nodes know of it.
    pub fn advance_clock(&self, by: Duration) {
        self.shared.driver.advance_clock(by);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn another_test_cannot_get_the_address_of_a_node() {
        let [first, second] = cluster().await.unwrap();
        for node in [first, second] {
            let ip = node.local_addr().ip();
            assert!(ip.is_loopback() && ip != Ipv4Addr::LOCALHOST, "{ip}");
        }
    }

    #[tokio::test]
    #[should_panic = "n1 has not reached the other nodes"]
    async fn bound_connect_timeout() {
        let [first, second] = cluster().await.unwrap();
        drop(second);
        let has_noticed = async {
            while is_connected(&first) {
                tokio::time::sleep(READY_INTERVAL).await;
            }
        };
        tokio::time::timeout(CONNECT_TIMEOUT, has_noticed).await.unwrap();
        await_connections(&[first], Duration::ZERO).await;
    }
}
