//! How long requests wait for other nodes.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use replica::Session;
use test_support::addresses::Nodes as _;
use test_support::client::Client;

use crate::choices::SECOND;
use crate::cluster::{Cluster, End, Mode};
use crate::network::Link;

const ROUND_TRIP: Duration = Duration::from_millis(30);

/// Enough that some have no copy on the node that they use, neither before nor after a login.
const VISITORS: usize = 40;

/// What a request may take beyond its round trips, for the bytes and for timers.
const SLACK: f64 = 0.2;

fn time_of(cluster: &Cluster, client: &mut Client, node: usize, path: &str) -> Result<Duration> {
    let began = Instant::now();
    let response = cluster.get(client, node, path)?;
    ensure!(response.status == 200, "{path}: {} {}", response.status, response.body);
    Ok(began.elapsed())
}

/// Visitors sign in on one node and go on at another. The slowest request of each kind counts.
// Tests rules direct-acks (F3) and login-rotates-id (D2).
pub(super) fn of_each_request(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    let limits = match cluster.mode {
        Mode::AllToAll => [("/count", 0.0), ("/incr", 1.0), ("/login", 2.0), ("/logout", 1.0)],
        Mode::PrimaryBackup => [("/count", 1.0), ("/incr", 2.5), ("/login", 4.5), ("/logout", 3.5)],
    };
    let mut slowest = limits.map(|_| Duration::ZERO);
    for visitor in 0..VISITORS {
        let mut client = Client::new();
        let user = format!("?user=user{visitor}");
        time_of(cluster, &mut client, 0, &format!("/login{user}"))?;
        sleep(2 * ROUND_TRIP);
        for ((path, _), slowest) in limits.iter().zip(&mut slowest) {
            *slowest = time_of(cluster, &mut client, 1, &format!("{path}{user}"))?.max(*slowest);
        }
    }
    let round_trips = slowest.map(|time| time.div_duration_f64(ROUND_TRIP));
    let result = format!("round trips: {round_trips:.2?}; the limits are {limits:?}");
    tracing::info!("{result}");
    ensure!(limits.iter().zip(round_trips).all(|((_, limit), it)| it <= limit + SLACK), result);
    Ok(())
}

/// Signed-in visitors get a new id on another node. The slowest renewal counts, with its read.
// Tests rule login-rotates-id (D2).
pub(super) fn of_a_renewal(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    let mut slowest = Duration::ZERO;
    for visitor in 0..VISITORS {
        let id = cluster.call(0, async move |app| {
            let session = app.replica.new_session();
            session.sign_in(&format!("user{visitor}"))?;
            session.save().await?;
            session.id().context("the login has no id")
        })??;
        sleep(2 * ROUND_TRIP);
        let began = Instant::now();
        cluster.call(1, async move |app| {
            let session = app.replica.open(id, None).await?;
            session.renew();
            anyhow::Ok(session.save().await?)
        })??;
        slowest = began.elapsed().max(slowest);
    }
    let round_trips = slowest.div_duration_f64(ROUND_TRIP);
    let limit = if cluster.mode == Mode::AllToAll { 3.0 } else { 6.5 };
    ensure!(round_trips <= limit + SLACK, "a renewal takes {round_trips:.2} round trips");
    Ok(())
}

/// With a limit of sessions, a login needs the first owner, although another owner wrote last.
// Tests rule fetch-without-keeping (N3).
pub(super) fn of_a_limited_login(cluster: &Cluster) -> Result<()> {
    cluster.set("session.max_per_user", 5);
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    let mut slowest = Duration::ZERO;
    for visitor in 0..VISITORS {
        let mut client = Client::new();
        let login = format!("/login?user=user{visitor}");
        time_of(cluster, &mut client, 0, &login)?;
        time_of(cluster, &mut client, 0, "/incr")?;
        sleep(4 * ROUND_TRIP);
        slowest = time_of(cluster, &mut client, 1, &login)?.max(slowest);
    }
    let round_trips = slowest.div_duration_f64(ROUND_TRIP);
    tracing::info!("{round_trips:.2} round trips");
    ensure!(round_trips <= 4.5 + SLACK, "a login takes {round_trips:.2} round trips");
    Ok(())
}

/// A user is signed out everywhere while a visitor signs in as that user. Whether the login holds or
/// fails, the visitor keeps the attributes.
// Tests rule login-rotates-id (D2).
pub(super) fn overtaken_login(cluster: &Cluster) -> Result<()> {
    cluster.set("replication.mode", Mode::AllToAll.to_string());
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    let mut client = Client::new();
    time_of(cluster, &mut client, 0, "/login?user=guest")?;
    time_of(cluster, &mut client, 0, "/incr")?;
    std::thread::scope(|scope| {
        let login = scope.spawn(|| (&cluster).get(&mut client, 0, "/login?user=ada"));
        sleep(ROUND_TRIP / 10);
        time_of(cluster, &mut Client::new(), 1, "/logout-user?user=ada")?;
        anyhow::Ok(login.join().expect("no panic")?)
    })?;
    let count = cluster.get(&mut client, 2, "/count")?;
    ensure!(count.body == "1", "the counter is lost: {} {}", count.status, count.body);
    Ok(())
}

/// Two requests have opened a session. One renews it, and the other signs out at about that time.
// Tests rule login-rotates-id (D2).
pub(super) fn overtaken_logout(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    for visitor in 0..3 * VISITORS {
        let user = format!("user{visitor}");
        let name = user.clone();
        let id = cluster.call(0, async move |app| {
            let session = app.replica.new_session();
            session.sign_in(&name)?;
            session.save().await?;
            session.id().context("the login has no id")
        })??;
        sleep(2 * ROUND_TRIP);
        let request = |node: usize, change: fn(&Session)| {
            let id = id.clone();
            let delay = ROUND_TRIP.mul_f64(3.0 * fastrand::f64());
            move || {
                cluster.call(node, async move |app| {
                    let session = app.replica.open(id, None).await?;
                    tokio::time::sleep(delay).await;
                    change(&session);
                    session.save().await
                })
            }
        };
        std::thread::scope(|scope| {
            let renewal = scope.spawn(request(1, Session::renew));
            request(2, Session::sign_out)()??;
            // The renewal fails if it comes second.
            renewal.join().expect("no panic").map(drop)
        })?;
        sleep(4 * ROUND_TRIP);
        let left = cluster.call(0, async move |app| app.replica.sessions_of(&user).await)??;
        ensure!(left.is_empty(), "a renewal has undone the logout of visitor {visitor}");
    }
    Ok(())
}

/// Writes are on their way to a process that is killed. Nobody knows their outcome, and their
/// clients learn that within a second.
// Tests rule ended-executor (F4).
pub(super) fn to_a_killed_owner(cluster: &Cluster) -> Result<()> {
    cluster.network.set_link(Link { delay: ROUND_TRIP / 2, ..Link::LAN });
    cluster.form(3)?;
    let mut clients = Vec::from_iter((0..VISITORS).map(|_| Client::new()));
    for (visitor, client) in clients.iter_mut().enumerate() {
        time_of(cluster, client, 0, &format!("/login?user=user{visitor}"))?;
    }
    sleep(SECOND);
    let write = |mut client: Client| {
        let began = Instant::now();
        let status = (&cluster).get(&mut client, 0, "/incr")?.status;
        anyhow::Ok((status, began.elapsed()))
    };
    let answers = std::thread::scope(|scope| {
        let writes = Vec::from_iter(clients.into_iter().map(|it| scope.spawn(|| write(it))));
        // The node has fetched the sessions, and has just forwarded the edits.
        sleep(ROUND_TRIP + ROUND_TRIP / 4);
        cluster.end(&[1], End::Sigkill)?;
        writes.into_iter().map(|it| it.join().expect("no panic")).collect::<Result<Vec<_>>>()
    })?;
    let failed = answers.iter().filter(|(status, _)| *status == 503).count();
    let slowest = answers.iter().map(|(_, time)| *time).max().unwrap_or_default();
    let result = format!("{failed} of {VISITORS} writes failed; the slowest took {slowest:.2?}");
    tracing::info!("{result}");
    let forwards = cluster.mode == Mode::PrimaryBackup;
    ensure!((failed > 0) == forwards && slowest <= SECOND, result);
    Ok(())
}
