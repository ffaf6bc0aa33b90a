//! Runs the races against this project and against other stores, and prints a table in Markdown.
//! Starts `redis-server` itself.

#[allow(clippy::unwrap_used, reason = "the file belongs to a test")]
#[path = "../../../../crates/replica-stores/tests/conformance/apps.rs"]
mod apps;

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use actix_session::storage::RedisSessionStore;
use anyhow::{Context as _, Result, ensure};
use fred::prelude::{ClientLike as _, Config, Pool};
use replica::testing::cluster;
use replica_stores::ReplicaStore;
use session_conformance::{App, Race};
use tower_sessions::MemoryStore;
use tower_sessions_redis_store::RedisStore;

/// Longer than any session of a replica lives.
const MONTHS: Duration = Duration::from_secs(60 * 86_400);

/// How long Redis may take to start.
const START_MAX: Duration = Duration::from_secs(10);

struct Column {
    name: &'static str,
    /// The result of each race.
    results: Vec<Result<(), String>>,
}

impl Column {
    async fn run(name: &'static str, app: &impl App) -> Self {
        let mut results = Vec::new();
        for race in Race::ALL {
            results.push(race.run(app).await);
        }
        Self { name, results }
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let mut redis = start_redis(folder.path())?;
    let columns = run_all(&folder.path().join("redis")).await;
    redis.kill()?;
    redis.wait()?;
    print_table(&columns?);
    Ok(())
}

/// Starts Redis on a socket in `folder`, and waits until it accepts connections.
fn start_redis(folder: &Path) -> Result<Child> {
    let socket = folder.join("redis");
    let mut redis = Command::new("redis-server")
        .args(["--port", "0", "--save", "", "--unixsocket"])
        .arg(&socket)
        .current_dir(folder)
        .stdout(Stdio::null())
        .spawn()
        .context("cannot start redis-server: install the package redis-server")?;
    let deadline = Instant::now() + START_MAX;
    while std::os::unix::net::UnixStream::connect(&socket).is_err() {
        ensure!(redis.try_wait()?.is_none(), "redis-server exited");
        ensure!(Instant::now() < deadline, "redis-server does not accept connections");
        sleep(Duration::from_millis(10));
    }
    Ok(redis)
}

async fn run_all(redis: &Path) -> Result<Vec<Column>> {
    let nodes = cluster::<2>().await?;
    let expire = |nodes: &[replica::Replica]| {
        let nodes = nodes.to_vec();
        move || nodes.iter().for_each(|node| node.advance_clock(MONTHS))
    };
    let wait = || sleep(2 * apps::LIFETIME.unsigned_abs());
    let stores = || nodes.iter().map(ReplicaStore::new);

    let socket = redis.to_str().context("the temporary path is not valid UTF-8")?;
    let pool =
        Pool::new(Config::from_url(&format!("redis+unix://{socket}"))?, None, None, None, 1)?;
    pool.init().await?;
    let actix_redis = RedisSessionStore::new(format!("unix://{socket}")).await?;

    Ok(vec![
        Column::run("`SessionLayer`", &apps::layer_app(&nodes, expire(&nodes))).await,
        Column::run("tower-sessions, `ReplicaStore`", &apps::tower_app(stores(), expire(&nodes)))
            .await,
        Column::run(
            "actix-session, `ReplicaStore`",
            &apps::actix_app(stores(), expire(&nodes)).await,
        )
        .await,
        Column::run(
            "tower-sessions, `MemoryStore`",
            &apps::tower_app([MemoryStore::default()], wait),
        )
        .await,
        Column::run("tower-sessions, Redis", &apps::tower_app([RedisStore::new(pool)], wait)).await,
        Column::run("actix-session, Redis", &apps::actix_app([actix_redis], wait).await).await,
    ])
}

fn print_table(columns: &[Column]) {
    print!("| |");
    columns.iter().for_each(|column| print!(" {} |", column.name));
    println!("\n|---|{}", "---|".repeat(columns.len()));
    for (index, race) in Race::ALL.iter().enumerate() {
        print!("| {} |", race.requirement());
        for column in columns {
            print!(" {} |", if column.results[index].is_ok() { "yes" } else { "**no**" });
        }
        println!();
    }
    println!();
    for column in columns {
        for (race, result) in Race::ALL.iter().zip(&column.results) {
            if let Err(failure) = result {
                println!("- {}, {}: {failure}", column.name, race.requirement());
            }
        }
    }
}
