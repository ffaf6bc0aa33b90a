//! Connections to the Redis that keys move from or back to.

use std::array;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use redis::aio::{MultiplexedConnection, PubSub};
use redis::{
    AsyncConnectionConfig, Cmd, ConnectionAddr, ConnectionInfo, ErrorKind, FromRedisValue,
    IntoConnectionInfo as _, Pipeline, ProtocolVersion, RedisConnectionInfo, RedisError, Value,
};
use replica::Config;
use resp::{DATABASES, Protocol};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use crate::stream::Stream;
use crate::{Side, clients, scripts, stream};

/// The name of our connections in `CLIENT LIST`.
pub(crate) const CLIENT_NAME: &str = "replica-node";

/// How long a client's command or a question waits for Redis. redis-py gives up after 5 s.
pub(crate) const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);

/// Below the shortest `timeout` with which a Redis closes idle connections.
const PING_INTERVAL: Duration = Duration::from_millis(500);

/// The Redis of `resp.move_from` or `resp.move_to`. There is no `Debug`: it has the password.
pub struct Upstream {
    /// The key of the configuration that names it.
    pub(crate) setting: &'static str,
    /// The phase until a side reports a later one.
    pub(crate) first_phase: u64,
    /// How the names of our own keys in this Redis begin.
    pub(crate) prefix: String,
    info: ConnectionInfo,
    /// True once this process has logged in there.
    was_reached: Arc<AtomicBool>,
    /// For each database, one connection in RESP2 and one in RESP3. All clients share them.
    connections: [[Mutex<Option<RedisConnection>>; 2]; DATABASES as usize],
}

/// It closes when its last clone is dropped.
#[derive(Clone)]
struct RedisConnection {
    commands: MultiplexedConnection,
    _driver: Arc<JoinSet<()>>,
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

    pub(crate) fn new(setting: &'static str, url: &str, side: Side) -> Result<Self, String> {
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
            prefix: scripts::PREFIX.to_owned(),
            info,
            was_reached: Arc::default(),
            connections: array::from_fn(|_| Default::default()),
        })
    }

    /// The same Redis, for requests behind which no command of a client may wait.
    pub(crate) fn with_own_connections(&self) -> Self {
        Self {
            prefix: self.prefix.clone(),
            info: self.info.clone(),
            was_reached: self.was_reached.clone(),
            connections: array::from_fn(|_| Default::default()),
            ..*self
        }
    }

    /// Tries what forwarding and a move will send to this Redis, and leaves nothing there.
    ///
    /// # Errors
    /// What is wrong, and what to do.
    pub async fn check(&self) -> Result<(), String> {
        // What is no Redis may not run the script with which the shared connections begin.
        let ask = async {
            let mut connection = self.log_in(0, Protocol::Resp2).await?;
            self.require(&mut connection, "INFO", &[]).await
        };
        let info: String = self.parse(self.within(ANSWER_TIMEOUT, Box::pin(ask)).await?)?;
        let lacks = if info.contains("replica_node_version:") {
            "it is the port of a replica-node; name a Redis"
        } else if info.contains("redis_mode:sentinel") || info.contains("server_mode:sentinel") {
            "it is a Sentinel; name the primary that it guards"
        } else if info.contains("cluster_enabled:1") {
            "Redis Cluster is not supported; name a single primary"
        } else if info.contains("role:slave") {
            "it is a replica; name its primary"
        } else {
            return self.check_commands().await;
        };
        Err(format!("cannot use {}: {lacks}", self.name()))
    }

    /// What would stop only a move in, and has a way around.
    pub async fn warning(&self) -> Option<String> {
        if self.has_keys_at_first() { clients::try_to_look(self).await.err() } else { None }
    }

    /// True for `resp.move_from`.
    pub(crate) fn has_keys_at_first(&self) -> bool {
        Side::in_phase(self.first_phase) == Side::Redis
    }

    /// Nodes that have all restarted without logs do not know that the Redis was stopped for good.
    pub(crate) fn may_be_retired(&self) -> bool {
        self.has_keys_at_first() && !self.was_reached.load(Ordering::Relaxed)
    }

    /// Its name in messages.
    pub(crate) fn name(&self) -> String {
        format!("the Redis at {} ({})", self.info.addr(), self.setting)
    }

    /// Runs one command of our own.
    pub(crate) async fn ask<T: FromRedisValue>(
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

    pub(crate) fn parse<T: FromRedisValue>(&self, reply: Value) -> Result<T, String> {
        let parsed = reply.extract_error().and_then(|it| Ok(redis::from_redis_value(it)?));
        parsed.map_err(|error| self.explain(&error))
    }

    /// Sends commands without others between them. Errors of single commands are replies.
    pub(crate) async fn send(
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
                empty => empty.insert(Box::pin(self.connect(database, protocol)).await?).clone(),
            };
            let replies =
                connection.commands.send_packed_commands(commands, 0, commands.len()).await;
            replies.map_err(|error| self.explain(&error))
        };
        let replies = self.within(time_max, exchange).await;
        match &replies {
            Ok(replies) if replies.iter().any(is_from_replica) => {
                self.connections.iter().flatten().for_each(disconnect);
            }
            Ok(_) => {}
            Err(_) => disconnect(slot),
        }
        replies
    }

    /// Keeps idle connections open, and drops broken ones before a client's command meets them.
    pub(crate) async fn keep_connections(&self) -> Infallible {
        loop {
            sleep(PING_INTERVAL).await;
            self.ping_all().await;
        }
    }

    async fn ping_all(&self) {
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
    pub(crate) async fn subscribe(&self) -> Result<PubSub, String> {
        let subscribe = async {
            let connection =
                PubSub::new(&self.settings(0, Protocol::Resp2), self.open().await?).await;
            let mut connection = connection.map_err(|error| self.explain(&error))?;
            connection.psubscribe("*").await.map_err(|error| self.explain(&error))?;
            Ok(connection)
        };
        self.within(ANSWER_TIMEOUT, Box::pin(subscribe)).await
    }

    /// A connection that receives one line for each command that Redis runs.
    pub(crate) async fn monitor(&self) -> Result<BufReader<Box<dyn Stream>>, String> {
        if matches!(self.info.addr(), ConnectionAddr::Unix(_)) {
            return Err("MONITOR does not tell the clients of a Unix socket apart".to_owned());
        }
        let settings = self.info.redis_settings();
        let mut commands = Pipeline::new();
        if let Some(password) = settings.password() {
            commands.cmd("AUTH").arg(settings.username()).arg(password);
        }
        commands.cmd("MONITOR");
        let expected = b"+OK\r\n".repeat(commands.len());
        let start = async {
            let mut stream = BufReader::new(self.open().await?);
            let mut replies = vec![0; expected.len()];
            if stream.write_all(&commands.get_packed_pipeline()).await.is_ok()
                && stream.flush().await.is_ok()
                && stream.read_exact(&mut replies).await.is_ok()
                && replies == expected
            {
                return Ok(stream);
            }
            Err(format!("{} does not run MONITOR", self.name()))
        };
        self.within(ANSWER_TIMEOUT, Box::pin(start)).await
    }

    async fn check_commands(&self) -> Result<(), String> {
        let mut refused: Vec<String> =
            self.ask(0, scripts::try_commands(&self.prefix), ANSWER_TIMEOUT).await?;
        let mut scan = Pipeline::new();
        scan.cmd("SCAN").arg(0);
        if let [Value::ServerError(_)] =
            self.send(0, Protocol::Resp2, &scan, ANSWER_TIMEOUT).await?[..]
        {
            refused.push("scan".to_owned());
        }
        if refused.is_empty() {
            return Ok(());
        }
        Err(format!(
            "{} refuses {}, which a move sends; allow that for the user",
            self.name(),
            refused.join(", ").to_uppercase().escape_debug()
        ))
    }

    async fn connect(&self, database: u8, protocol: Protocol) -> Result<RedisConnection, String> {
        let mut connection = self.log_in(database, protocol).await?;
        // Some providers refuse this command, which is only a reply here.
        self.exchange(&mut connection, redis::cmd("CLIENT").arg("SETNAME").arg(CLIENT_NAME))
            .await?;
        // Otherwise Redis would run a client's write, and then refuse the script that follows it.
        let noted = self.exchange(&mut connection, &scripts::note(&self.prefix, &[])).await?;
        if let Err(problem) = self.parse::<()>(noted) {
            // The error of a script does not say which command has failed.
            self.require(&mut connection, "EVAL", &["return 1", "0"]).await?;
            self.require(&mut connection, "SELECT", &["0"]).await?;
            return Err(problem);
        }
        Ok(connection)
    }

    /// Runs a command, and names it if the server lacks or forbids it.
    async fn require(
        &self,
        connection: &mut RedisConnection,
        command: &str,
        arguments: &[&str],
    ) -> Result<Value, String> {
        let reply = self.exchange(connection, redis::cmd(command).arg(arguments)).await?;
        if let Value::ServerError(error) = &reply
            && matches!(error.code(), "ERR" | "NOPERM")
        {
            return Err(format!(
                "{} refuses {command}; check that it is a primary and no Sentinel, that \
                 rename-command has not removed {command}, and that the user may run it",
                self.name()
            ));
        }
        Ok(reply)
    }

    async fn log_in(&self, database: u8, protocol: Protocol) -> Result<RedisConnection, String> {
        let settings = self.settings(database, protocol);
        // The callers limit the time of connecting and answering together.
        let config = AsyncConnectionConfig::new().set_response_timeout(None);
        let login = MultiplexedConnection::new_with_config(&settings, self.open().await?, config);
        let (commands, work) = Box::pin(login).await.map_err(|error| self.explain(&error))?;
        self.was_reached.store(true, Ordering::Relaxed);
        let mut driver = JoinSet::new();
        driver.spawn(work);
        Ok(RedisConnection { commands, _driver: Arc::new(driver) })
    }

    async fn open(&self) -> Result<Box<dyn Stream>, String> {
        match stream::open(self.info.addr()).await {
            Ok(stream) => Ok(stream),
            Err(error) if stream::is_about_certificate(&error) => Err(format!(
                "cannot trust {}: {}; set SSL_CERT_FILE to a file with its self-signed certificate \
                 or its authority, and use a host that the certificate names",
                self.name(),
                error.to_string().escape_debug()
            )),
            Err(error) if stream::is_about_tls_version(&error) => Err(format!(
                "{} does not accept TLS 1.3, which the nodes need; add TLSv1.3 to its \
                 tls-protocols, or put a proxy with TLS 1.3 before it",
                self.name()
            )),
            Err(error) => Err(self.explain(&error.into())),
        }
    }

    async fn exchange(
        &self,
        connection: &mut RedisConnection,
        command: &Cmd,
    ) -> Result<Value, String> {
        connection.commands.send_packed_command(command).await.map_err(|error| self.explain(&error))
    }

    fn settings(&self, database: u8, protocol: Protocol) -> RedisConnectionInfo {
        let version = match protocol {
            Protocol::Resp2 => ProtocolVersion::RESP2,
            Protocol::Resp3 => ProtocolVersion::RESP3,
        };
        self.info.redis_settings().clone().set_db(database.into()).set_protocol(version)
    }

    async fn within<T>(
        &self,
        time_max: Duration,
        work: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        timeout(time_max, work).await.map_err(|_| {
            format!(
                "{} does not answer within {time_max:?}; check its address, and whether it needs \
                 rediss://{}",
                self.name(),
                self.remedy_if_retired()
            )
        })?
    }

    fn remedy_if_retired(&self) -> &'static str {
        if self.may_be_retired() {
            "; if the keys have moved in already, remove resp.move_from"
        } else {
            ""
        }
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
            Some(scripts::LOST) => format!(
                "{name} has lost the notes of this move, as after a restart, an eviction or a \
                 long pause; repeat the command"
            ),
            Some("OOM") => format!("{name} is full; raise its maxmemory"),
            Some(code) => format!(
                "{name} answers {}; check that it is a ready primary with this database, and that \
                 the user may run scripts, INFO, SELECT and all commands for keys, also for the \
                 keys replica-node:*",
                code.escape_debug()
            ),
            None if error.is_io_error() => {
                format!(
                    "cannot reach {name}: {error}; check its address, and that it runs{}",
                    self.remedy_if_retired()
                )
            }
            None => format!(
                "cannot talk to {name}: {}; check that it is a Redis, and whether it needs \
                 rediss://",
                error.category()
            ),
        }
    }
}

/// True if the server has not run a command because it is no primary, as after a fail-over.
pub(crate) fn is_from_replica(reply: &Value) -> bool {
    let Value::ServerError(error) = reply else { return false };
    // Redis before 7.0 wraps the errors of scripts.
    matches!(error.code(), "READONLY" | "MASTERDOWN")
        || error.details().is_some_and(|details| details.contains("-READONLY "))
}

fn disconnect(slot: &Mutex<Option<RedisConnection>>) {
    // A task that has the lock is connecting anew, or about to fail too.
    if let Ok(mut connection) = slot.try_lock() {
        *connection = None;
    }
}
