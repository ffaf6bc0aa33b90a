//! Connections to the Redis that keys move from or back to.

use std::array;
use std::time::Duration;

use redis::aio::{MultiplexedConnection, PubSub};
use redis::io::tcp::TcpSettings;
use redis::{
    AsyncConnectionConfig, Client, Cmd, ConnectionInfo, ErrorKind, FromRedisValue,
    IntoConnectionInfo as _, Pipeline, ProtocolVersion, RedisError, RedisResult, Value,
};
use replica::Config;
use resp::{DATABASES, Protocol};
use tokio::sync::Mutex;
use tokio::time::timeout;

use super::Side;

/// The name of our connections in `CLIENT LIST`.
pub(super) const CLIENT_NAME: &str = "replica-node";

/// How long a client's command or a question waits for Redis. redis-py gives up after 5 s.
pub(super) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// The Redis of `resp.move_from` or `resp.move_to`. There is no `Debug`: it has the password.
pub struct Upstream {
    /// The key of the configuration that names it.
    pub(super) setting: &'static str,
    /// The phase until a side reports a later one.
    pub(super) first_phase: u64,
    /// How the names of our own keys in this Redis begin.
    pub(super) prefix: String,
    info: ConnectionInfo,
    /// For each database, one connection in RESP2 and one in RESP3. All clients share them.
    connections: [[Mutex<Option<MultiplexedConnection>>; 2]; DATABASES as usize],
}

impl Upstream {
    /// `None` if the configuration names no Redis. Does not connect.
    ///
    /// # Errors
    /// The URL is not valid. The message does not repeat it.
    pub fn from_config(config: &Config) -> Result<Option<Self>, String> {
        let Some(redis) = &config.resp().redis else { return Ok(None) };
        let side = if redis.has_keys_at_first { Side::Redis } else { Side::Cluster };
        Self::new(redis.setting, &redis.url, side).map(Some)
    }

    pub(super) fn new(setting: &'static str, url: &str, side: Side) -> Result<Self, String> {
        let info = url.into_connection_info().map_err(|_| {
            format!(
                "{setting} must be a URL such as \"redis://:PASSWORD@HOST:6379\", or \
                 \"rediss://…\" for TLS; percent-encode special characters in the password"
            )
        })?;
        if info.redis_settings().db() != 0 {
            return Err(format!(
                "{setting} names a database; remove it, because each command goes to the database \
                 that the application has selected"
            ));
        }
        Ok(Self {
            setting,
            first_phase: u64::from(side == Side::Cluster),
            prefix: super::scripts::PREFIX.to_owned(),
            info: info.set_tcp_settings(TcpSettings::default().set_nodelay(true)),
            connections: array::from_fn(|_| Default::default()),
        })
    }

    /// Tries what the port needs from this Redis, and changes nothing there.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub async fn check(&self) -> Result<(), String> {
        let info: String = self.ask(0, redis::cmd("INFO"), ANSWER_TIMEOUT).await?;
        let lacks = if info.contains("replica_node_version:") {
            "it is the port of a replica-node; name a Redis"
        } else if info.contains("cluster_enabled:1") || info.contains("redis_mode:sentinel") {
            "Redis Cluster and Sentinel are not supported; name a single primary"
        } else if info.contains("role:slave") {
            "it is a replica; name its primary"
        } else {
            return self.ask(0, super::scripts::note(&self.prefix, &[]), ANSWER_TIMEOUT).await;
        };
        Err(format!("cannot use {}: {lacks}", self.name()))
    }

    /// Its name in messages.
    pub(super) fn name(&self) -> String {
        format!("the Redis at {} ({})", self.info.addr(), self.setting)
    }

    /// Runs one command of our own.
    pub(super) async fn ask<T: FromRedisValue>(
        &self,
        database: u8,
        command: Cmd,
        time_max: Duration,
    ) -> Result<T, String> {
        let mut pipeline = Pipeline::new();
        pipeline.add_command(command);
        let reply = self.send(database, Protocol::Resp2, &pipeline, time_max).await?.pop();
        self.parse(reply.unwrap_or_default())
    }

    pub(super) fn parse<T: FromRedisValue>(&self, reply: Value) -> Result<T, String> {
        let parsed = reply.extract_error().and_then(|it| Ok(redis::from_redis_value(it)?));
        parsed.map_err(|error| self.explain(&error))
    }

    /// Sends commands without others between them. Errors of single commands are replies.
    pub(super) async fn send(
        &self,
        database: u8,
        protocol: Protocol,
        commands: &Pipeline,
        time_max: Duration,
    ) -> Result<Vec<Value>, String> {
        let slot =
            &self.connections[usize::from(database)][usize::from(protocol == Protocol::Resp3)];
        let exchange = async {
            let mut connection = match &mut *slot.lock().await {
                Some(connection) => connection.clone(),
                empty => empty.insert(self.connect(database, protocol).await?).clone(),
            };
            connection.send_packed_commands(commands, 0, commands.len()).await
        };
        let replies = self.within(time_max, exchange).await;
        // Whoever has the lock is connecting anew, or about to fail too.
        if replies.is_err()
            && let Ok(mut broken) = slot.try_lock()
        {
            *broken = None;
        }
        replies
    }

    /// Keeps idle connections open, and drops broken ones before a client's command meets them.
    pub(super) async fn ping_all(&self) {
        let mut ping = Pipeline::new();
        ping.cmd("PING");
        for (database, slots) in (0..).zip(&self.connections) {
            for (protocol, slot) in [Protocol::Resp2, Protocol::Resp3].into_iter().zip(slots) {
                if slot.try_lock().is_ok_and(|connection| connection.is_some()) {
                    // A failure has dropped the connection, which is the purpose.
                    let _ = self.send(database, protocol, &ping, ANSWER_TIMEOUT).await;
                }
            }
        }
    }

    /// A connection that receives all messages.
    pub(super) async fn subscribe(&self) -> Result<PubSub, String> {
        let subscribe = async {
            let mut connection = self.client(0, Protocol::Resp2)?.get_async_pubsub().await?;
            connection.psubscribe("*").await?;
            Ok(connection)
        };
        self.within(ANSWER_TIMEOUT, Box::pin(subscribe)).await
    }

    fn client(&self, database: u8, protocol: Protocol) -> RedisResult<Client> {
        let version = match protocol {
            Protocol::Resp2 => ProtocolVersion::RESP2,
            Protocol::Resp3 => ProtocolVersion::RESP3,
        };
        let settings = self.info.redis_settings().clone();
        let settings = settings.set_db(database.into()).set_protocol(version);
        Client::open(self.info.clone().set_redis_settings(settings))
    }

    async fn connect(
        &self,
        database: u8,
        protocol: Protocol,
    ) -> RedisResult<MultiplexedConnection> {
        let client = self.client(database, protocol)?;
        // The callers limit the time of connecting and answering together.
        let config =
            AsyncConnectionConfig::new().set_connection_timeout(None).set_response_timeout(None);
        let mut connection =
            Box::pin(client.get_multiplexed_async_connection_with_config(&config)).await?;
        // Some providers refuse this command, which is only a reply here.
        connection
            .send_packed_command(redis::cmd("CLIENT").arg("SETNAME").arg(CLIENT_NAME))
            .await?;
        Ok(connection)
    }

    async fn within<T>(
        &self,
        time_max: Duration,
        work: impl Future<Output = RedisResult<T>>,
    ) -> Result<T, String> {
        let result = timeout(time_max, work).await.map_err(|_| {
            format!(
                "{} does not answer within {time_max:?}; check its address, and whether it needs \
                 rediss://",
                self.name()
            )
        })?;
        result.map_err(|error| self.explain(&error))
    }

    /// Never has the text of a server's error, which may repeat a name or the password.
    fn explain(&self, error: &RedisError) -> String {
        let name = self.name();
        let is_about_password = error.kind() == ErrorKind::AuthenticationFailed
            || matches!(error.code(), Some("WRONGPASS" | "NOAUTH"));
        if is_about_password {
            return format!("{name} refuses the login; check the user and password in the URL");
        }
        match error.code() {
            Some(super::scripts::LOST) => format!(
                "{name} has lost the notes of this move, as after a restart, an eviction or a \
                 long pause; repeat the command"
            ),
            Some("OOM") => format!("{name} is full; raise its maxmemory"),
            Some(code) => format!(
                "{name} answers {}; check that it is a ready primary with this database, and that \
                 the user may run scripts, INFO and all commands for keys",
                code.escape_debug()
            ),
            None if error.is_io_error() => {
                format!("cannot reach {name}: {error}; check its address, and that it runs")
            }
            None => format!(
                "cannot talk to {name}: {}; check that it is a Redis, and whether it needs \
                 rediss://",
                error.category()
            ),
        }
    }
}
