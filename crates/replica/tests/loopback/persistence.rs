//! Promise P15: with `persistence.dir`, sessions survive a stop of all nodes.

use std::fs;
use std::path::Path;
use std::time::{Duration, SystemTime};

use axum::Router;
use replica::testing::Browser;
use replica::{Config, Health, RefreshError, Replica};
use tempfile::TempDir;

use crate::cluster::Cluster;
use crate::support::{
    BrowserExt as _, ID, MONTH, app, until, until_health_says, until_ready, visited,
};

const LOGS: &str = "persistence.dir = 'logs'\n";
const BACKUPS: &str = "replication = { mode = 'primary-backup', backups = 1 }\n";

async fn local(dir: &Path) -> Replica {
    Replica::local_with(&format!("persistence.dir = '{}'", dir.display())).await.unwrap()
}

/// The files of a running node, as a crash at this moment would leave them.
fn crash_image(dir: &Path) -> TempDir {
    let image = TempDir::new().unwrap();
    fs::create_dir(image.path().join("local")).unwrap();
    for file in ["local/key", "local/sessions.log"] {
        fs::copy(dir.join(file), image.path().join(file)).unwrap();
    }
    image
}

/// Signed-in visitors with their counts, and the cookies of others from before their logouts.
#[derive(Default)]
struct Visitors {
    signed_in: Vec<(Browser, u64)>,
    signed_out: Vec<Browser>,
}

impl Visitors {
    async fn arrive(app: &Router) -> Self {
        let mut visitors = Self::default();
        for number in 0..24 {
            visitors.signed_in.push((visited(app, &format!("/login?user=u{number}")).await, 0));
        }
        visitors.sign_some_out(app).await;
        visitors
    }

    async fn sign_some_out(&mut self, app: &Router) {
        for (browser, _) in self.signed_in.drain(..4) {
            browser.clone().ok(app, "/logout").await;
            self.signed_out.push(browser);
        }
    }

    async fn find_all(&mut self, apps: impl IntoIterator<Item = &Router>) {
        for app in apps {
            for (browser, count) in &mut self.signed_in {
                *count += 1;
                assert_eq!(browser.ok(app, "/incr").await, count.to_string());
                assert!(browser.ok(app, "/whoami").await.starts_with('u'));
            }
            for browser in &self.signed_out {
                assert_eq!(browser.clone().ok(app, "/whoami").await, "nobody");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_single_node_keeps_everything_over_a_clean_stop() {
    let dir = TempDir::new().unwrap();
    let node = local(dir.path()).await;
    let mut visitors = Visitors::arrive(&app(&node)).await;
    visitors.find_all([&app(&node)]).await;
    let mut ada = visited(&app(&node), "/remember").await;
    let csrf = ada.ok(&app(&node), "/form").await;
    let revoked = node.create_refresh_token("bob", MONTH, "phone").await.unwrap();
    node.end_refresh_token(&revoked.secret()).await.unwrap();
    node.stop().await.unwrap();

    let node = local(dir.path()).await;
    let mut events = node.events();
    visitors.find_all([&app(&node)]).await;
    ada.ok(&app(&node), &format!("/submit?csrf={csrf}")).await;
    let no_event = tokio::time::timeout(Duration::ZERO, events.next()).await;
    assert!(no_event.is_err(), "no session has begun");
    ada.cookies.remove(ID.trim_start_matches("__Host-")).unwrap();
    assert_eq!(ada.ok(&app(&node), "/whoami").await, "ada", "she stays signed in");
    assert!(node.is_signed_out("bob", revoked.handle(), SystemTime::now()).await.unwrap());
    assert_eq!((node.health(), node.status().meters.tokens_refused), (Health::Ready, 0));
}

/// Tests rule ends-synced-first (J2).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_was_confirmed_a_moment_before_a_crash_is_on_the_disk() {
    let dir = TempDir::new().unwrap();
    let node = local(dir.path()).await;
    let first = node.create_refresh_token("ada", MONTH, "phone").await.unwrap();
    let second = node.refresh(&first.secret()).await.unwrap().token;
    let after_exchange = crash_image(dir.path());
    node.end_all("ada").await.unwrap();
    let after_logout = crash_image(dir.path());

    local(after_exchange.path()).await.refresh(&second.secret()).await.unwrap();
    let node = local(after_logout.path()).await;
    let refused = node.refresh(&second.secret()).await.unwrap_err();
    assert!(matches!(refused, replica::Error::Refresh(RefreshError::Ended)), "{refused}");
    assert_eq!(node.status().tombstones, 2);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_crash_right_after_a_login_does_not_take_both_sessions() {
    let dir = TempDir::new().unwrap();
    let node = local(dir.path()).await;
    for number in 0..5 {
        let mut browser = visited(&app(&node), "/incr").await;
        browser.ok(&app(&node), &format!("/login?user=u{number}")).await;
        let image = crash_image(dir.path());
        assert_eq!(browser.ok(&app(&local(image.path()).await), "/count").await, "1");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_write_reaches_the_disk_by_itself_and_time_goes_on_counting() {
    let dir = TempDir::new().unwrap();
    let node = local(dir.path()).await;
    until_ready(&node).await;
    let syncs = || node.status().persistence.unwrap().syncs;
    let mut ada = visited(&app(&node), "/login?user=ada").await;
    let bytes = || node.status().persistence.unwrap().bytes;
    let before = (syncs(), bytes());
    ada.ok(&app(&node), &format!("/set?k=k&v={}", "x".repeat(1_000))).await;
    until("it is synced", || syncs() > before.0 && bytes() > before.1 + 1_000).await;

    let image = crash_image(dir.path());
    let node = local(image.path()).await;
    assert_eq!(ada.ok(&app(&node), "/get?k=k").await.len(), 1_000);
    node.advance_clock(Duration::from_secs(3_600));
    assert_eq!(ada.ok(&app(&node), "/whoami").await, "nobody");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_with_a_damaged_log_says_so_and_serves() {
    let dir = TempDir::new().unwrap();
    fs::create_dir(dir.path().join("local")).unwrap();
    fs::write(dir.path().join("local/sessions.log"), "something else").unwrap();
    let node = local(dir.path()).await;
    until_health_says(
        &node,
        "ok, but a session log is not loaded, and its sessions are not restored",
    )
    .await;
    Visitors::arrive(&app(&node)).await.find_all([&app(&node)]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_that_starts_without_a_disk_saves_its_key_with_its_first_log() {
    let parent = TempDir::new().unwrap();
    let dir = parent.path().join("sessions");
    fs::write(&dir, "no folder").unwrap();
    let node = local(&dir).await;
    let mut visitors = Visitors::arrive(&app(&node)).await;
    fs::remove_file(&dir).unwrap();
    node.stop().await.unwrap();
    visitors.find_all([&app(&local(&dir).await)]).await;
}

/// Tests rules ends-synced-first (J2), views-synced-first (J3).
#[cfg(unix)]
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_whose_disk_hangs_signs_users_in_hands_over_and_stops() {
    let mut cluster = Cluster::agreed(2, LOGS).await;
    cluster.stop(2).await;
    // The next compaction opens this pipe, and waits for a reader.
    let pipe = cluster.folder.path().join("logs/n1/sessions.new");
    assert!(std::process::Command::new("mkfifo").arg(&pipe).status().unwrap().success());
    for _ in 0..20 {
        visited(cluster.app(1), &format!("/set?k=k&v={}", "x".repeat(15_000))).await;
    }
    until_health_says(cluster.node(1), "the disk of persistence.dir does not answer").await;

    let mut ada = visited(cluster.app(1), "/incr").await;
    ada.ok(cluster.app(1), "/login?user=ada").await;
    let bob = crate::support::signed_in(cluster.node(1), "bob").await;
    bob.sign_out();
    assert!(bob.save().await.is_err(), "this logout is on no disk");

    cluster.start_node(2).await;
    until("n2 has caught up", || cluster.node(2).health().is_ready()).await;
    assert_eq!(cluster.node(1).stop().await, Err(replica::StopError::NotLogged));
    assert_eq!(ada.ok(cluster.app(2), "/whoami").await, "ada");
    // Lets the thread of n1 end.
    fs::File::open(pipe).unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_folder_belongs_to_one_process() {
    let dir = TempDir::new().unwrap();
    let _first = local(dir.path()).await;
    let settings = format!("persistence.dir = '{}'", dir.path().display());
    let error = Replica::local_with(&settings).await.unwrap_err().to_string();
    assert!(error.contains("is used by another process with this node's name"), "{error}");
}

#[test]
fn several_fixed_members_cannot_have_logs() {
    let text = format!("{LOGS}cluster = {{ name = 'shop', members = {{ a = 'a:1', b = 'b:1' }} }}");
    let error = Config::from_toml(&text, ".").unwrap_err().to_string();
    assert!(error.contains("cannot be combined with several cluster.members"), "{error}");
}

/// Tests rules all-ends-first (J6), unrestored-is-not-absent (J7).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nodes_that_crash_together_wait_for_each_other() {
    let mut cluster = Cluster::agreed(3, &format!("{LOGS}{BACKUPS}")).await;
    let mut visitors = Visitors::arrive(cluster.app(1)).await;
    visitors.find_all(cluster.apps()).await;
    cluster.crash_together(&[1, 2, 3]);
    // They share a volume, but nodes with names borrow no logs.
    cluster.start_node(3).await;
    cluster.start_node(1).await;
    until_health_says(
        cluster.node(1),
        "waiting for the session logs of n2 to restore the sessions",
    )
    .await;
    cluster.start_node(2).await;
    cluster.ready().await;
    visitors.find_all(cluster.apps()).await;
}

/// Tests rules views-synced-first (J3), set-aside-at-start (J4).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn after_stops_one_after_another_the_last_log_counts() {
    let mut cluster = Cluster::agreed(3, &format!("{LOGS}{BACKUPS}")).await;
    let mut visitors = Visitors::arrive(cluster.app(1)).await;
    for number in 1..=3 {
        cluster.ready().await;
        visitors.sign_some_out(cluster.app(3)).await;
        cluster.stop(number).await;
    }
    for number in 1..=3 {
        cluster.start_node(number).await;
    }
    cluster.ready().await;
    visitors.find_all(cluster.apps()).await;
}

/// Tests rule all-ends-first (J6).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_last_log_is_restored_however_long_it_has_waited_for_the_expected_nodes() {
    let mut cluster = Cluster::agreed(2, &format!("{LOGS}cluster.return_within = '2s'")).await;
    let mut visitors = Visitors::arrive(cluster.app(1)).await;
    cluster.stop(2).await;
    cluster.ready().await;
    cluster.stop(1).await;
    cluster.start_node(1).await;
    // Longer than a member waits for a log.
    tokio::time::sleep(Duration::from_millis(2_500)).await;
    cluster.start_node(2).await;
    cluster.ready().await;
    visitors.find_all(cluster.apps()).await;
}

/// Tests rules set-aside-at-start (J4), all-ends-first (J6).
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_the_log_that_has_a_logout_nothing_is_restored() {
    let mut cluster = Cluster::agreed(2, &format!("{LOGS}cluster.return_within = '2s'")).await;
    let mut ada = visited(cluster.app(1), "/login?user=ada").await;
    cluster.settled().await;
    cluster.crash(1);
    ada.clone().ok(cluster.app(2), "/logout").await;
    cluster.crash(2);
    fs::remove_dir_all(cluster.folder.path().join("logs/n2")).unwrap();
    cluster.start_node(1).await;
    cluster.start_node(2).await;
    let expected =
        "ok, but the sessions on disk (1) are not restored: the session logs of n2 are missing";
    until_health_says(cluster.node(1), expected).await;
    assert_eq!(cluster.node(1).status().sessions, 0);
    ada.cookies.retain(|name, _| name == ID);
    assert_eq!(ada.ok(cluster.app(1), "/whoami").await, "nobody");
}
