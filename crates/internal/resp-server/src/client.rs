//! The state of one client, and what each of its commands does.

use std::collections::{BTreeSet, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures_util::FutureExt as _;
use keyspace::Key;
use migration::{Call, Control};
use replica::keyspace::Keyspace;
use resp::{
    Command, CommandError, ConnectionCommand, Credentials, KeyCommand, KeyspaceCommand, Protocol,
    Reply, Request,
};
use tokio::time::Instant;

use crate::limits::{
    COMMAND_BYTES_MAX, PIPELINED_SCRIPT_KEYS_MAX, REQUEST_BYTES_MAX, STRANGER_COMMAND_BYTES_MAX,
    TIGHT_IN_FLIGHT_MAX,
};
use crate::pipeline::{Job, Order, Pipeline, confirmed_reply};
use crate::refusals::Refusal;
use crate::server::Shared;
use crate::subscriptions::Subscriptions;
use crate::transactions::{self, Part};
use crate::{execute, info, operators, routing};

/// A request that was read, and has not begun.
struct Waiting {
    command: Result<Command, CommandError>,
    /// The request itself, if a Redis may have to run it.
    request: Option<Request>,
    /// The memory that it takes.
    size: usize,
    /// Its part in a transaction.
    part: Option<Part>,
}

/// The commands after `MULTI`.
#[derive(Default)]
struct Transaction {
    commands: VecDeque<Waiting>,
    size: usize,
    /// A command was refused, so `EXEC` runs none.
    is_aborted: bool,
}

pub(crate) struct Client {
    pub(crate) pipeline: Pipeline,
    pub(crate) subscriptions: Subscriptions,
    /// When the connection has read the requests that are now beginning.
    pub(crate) input_arrived: Instant,
    shared: Arc<Shared>,
    id: i64,
    name: Option<Bytes>,
    protocol: Protocol,
    database: u8,
    is_authenticated: bool,
    has_quit: bool,
    transaction: Option<Transaction>,
    /// A command that waits for all earlier ones, or the rest of a transaction after `EXEC`.
    waiting: VecDeque<Waiting>,
    waiting_size: usize,
    control: Control,
}

impl Client {
    pub(crate) fn new(shared: Arc<Shared>, from: Option<SocketAddr>, id: i64) -> Self {
        Self {
            pipeline: Pipeline::default(),
            subscriptions: Subscriptions::new(shared.clone()),
            input_arrived: Instant::now(),
            id,
            name: None,
            protocol: Protocol::default(),
            database: 0,
            is_authenticated: shared.password.is_none(),
            has_quit: false,
            transaction: None,
            waiting: VecDeque::new(),
            waiting_size: 0,
            control: Control::new(from),
            shared,
        }
    }

    pub(crate) fn has_quit(&self) -> bool {
        self.has_quit
    }

    /// True if the client can take another request.
    pub(crate) fn has_room(&self) -> bool {
        // Further commands wait in the socket, where they take no memory of this node.
        let must_wait = self.pipeline.len() >= TIGHT_IN_FLIGHT_MAX && self.shared.budget.is_tight();
        !self.has_quit && self.waiting.is_empty() && self.pipeline.has_room_for(1) && !must_wait
    }

    /// False while a message could land inside the reply of `EXEC`.
    pub(crate) fn accepts_messages(&self) -> bool {
        self.waiting.is_empty()
    }

    /// True if every request has its reply, and the client has taken all replies.
    pub(crate) fn is_done(&self) -> bool {
        self.waiting.is_empty() && self.pipeline.is_idle() && self.pipeline.unsent_bytes() == 0
    }

    pub(crate) fn command_bytes_max(&self) -> usize {
        if self.is_authenticated { REQUEST_BYTES_MAX } else { STRANGER_COMMAND_BYTES_MAX }
    }

    /// The memory that the client's commands, replies and subscriptions take, in bytes.
    pub(crate) fn size(&self) -> usize {
        let queued = self.transaction.as_ref().map_or(0, |transaction| transaction.size);
        self.pipeline.size() + self.subscriptions.size() + self.waiting_size + queued
    }

    pub(crate) fn reply(&mut self, reply: &Reply) {
        self.pipeline.reply(reply, self.protocol);
    }

    fn refuse(&mut self, refusal: &Refusal) {
        self.reply(&self.shared.metrics.refuse(refusal));
    }

    /// Call it for each piece of input that was parsed, before its request. `has_more` says that the
    /// client has probably sent more.
    pub(crate) fn handle_input(&mut self, has_more: bool) {
        let is_answered = self.is_done() && self.transaction.is_none();
        self.pipeline.batch.handle_input(is_answered, has_more);
    }

    /// Takes a request. Call it only while the client [has room](Self::has_room).
    pub(crate) fn handle_request(&mut self, request: Request) {
        let size = request.size() + size_of::<Waiting>();
        if self.is_authenticated
            && self.transaction.is_none()
            && let Some(work) = self
                .control
                .handle(self.shared.migration.as_ref(), &self.shared.agreement, &request)
                .or_else(|| operators::handle(&self.shared, self.control.from, &request))
        {
            // No key has this database, so only these commands wait for each other.
            let name = Some((u8::MAX, Bytes::new()));
            return self.pipeline.submit(Job::new(name, size, self.protocol, work));
        }
        let original = self.shared.migration.is_some().then(|| request.clone());
        let command = Command::parse(request);
        if let Some(refusal) = self.refusal(&command) {
            return self.refuse(&refusal);
        }
        if let Some(name) = command.as_ref().err().and_then(CommandError::missing_command) {
            self.shared.metrics.count_unknown_command(name);
        }
        if command.as_ref().is_ok_and(Command::is_unrepeatable) {
            self.pipeline.batch.handle_unrepeatable();
        }
        let waiting = Waiting { command, request: original, size, part: None };
        if let Some(transaction) = &mut self.transaction
            && !controls_transaction(&waiting.command)
        {
            match transaction.queue(waiting) {
                Ok(()) => self.reply(&Reply::Status("QUEUED")),
                Err(refusal) => self.refuse(&refusal),
            }
        } else if self.may_begin(&waiting) {
            self.begin(waiting);
        } else {
            self.waiting_size += size;
            self.waiting.push_back(waiting);
        }
    }

    /// Begins the first waiting command. Returns false if no command can begin yet.
    pub(crate) fn resume(&mut self) -> bool {
        let may_begin = self.waiting.front().is_some_and(|next| self.may_begin(next));
        if !may_begin {
            return false;
        }
        if !self.pipeline.has_room_for(1) {
            self.pipeline.unblock();
            return false;
        }
        let Some(next) = self.waiting.pop_front() else { return false };
        if self.waiting.is_empty() {
            // The room of a long transaction counts towards no limit.
            self.waiting.shrink_to(4);
        }
        self.waiting_size -= next.size;
        self.begin(next);
        true
    }

    /// Gives up on the client, but lets the commands end that have begun.
    pub(crate) fn abandon(self) -> impl Future<Output = ()> {
        self.pipeline.abandon()
    }

    /// The error for a command that the state of the connection forbids.
    fn refusal(&self, command: &Result<Command, CommandError>) -> Option<Refusal> {
        use ConnectionCommand::{Auth, Hello, Ping, Quit, Reset, Subscribe, Unsubscribe};
        if !self.is_authenticated {
            let is_allowed = matches!(
                command,
                Ok(Command::Connection(Auth(_) | Hello { .. } | Quit | Reset))
                    | Err(CommandError::ProtocolVersion)
            );
            return (!is_allowed).then_some(Refusal::NotAuthenticated);
        }
        if !self.is_only_subscriber() {
            return None;
        }
        let is_allowed = matches!(
            command,
            Ok(Command::Connection(Subscribe(..) | Unsubscribe(..) | Ping(_) | Quit | Reset))
                | Err(_)
        );
        (!is_allowed).then_some(Refusal::OnlySubscriber)
    }

    /// The error for a command that the configuration forbids.
    fn prohibition(&self, command: &Command) -> Option<Refusal> {
        let section = self.shared.replica.config().resp();
        if !section.scripts && command.concerns_scripts() {
            Some(Refusal::ScriptsForbidden)
        } else if !section.flushdb && matches!(command, Command::Keyspace(KeyspaceCommand::Clear)) {
            Some(Refusal::FlushForbidden)
        } else {
            None
        }
    }

    /// In RESP2, a client could not tell messages from replies.
    fn is_only_subscriber(&self) -> bool {
        self.protocol == Protocol::Resp2 && !self.subscriptions.is_empty()
    }

    /// A command with several names or none waits for those before it, unless it is a script with
    /// a few keys.
    fn may_begin(&self, waiting: &Waiting) -> bool {
        match &waiting.command {
            Ok(Command::Key(..) | Command::Connection(ConnectionCommand::Multi)) | Err(_) => true,
            Ok(Command::Connection(ConnectionCommand::Exec)) if self.may_overlap_exec() => true,
            Ok(Command::Keyspace(command)) if !pipelined_keys(command).is_empty() => true,
            Ok(command) if self.prohibition(command).is_some() => true,
            // The replies of its transaction wait for this command.
            Ok(_) if waiting.part.as_ref().is_some_and(Part::is_held) => {
                !self.pipeline.is_working()
            }
            Ok(Command::Keyspace(_) | Command::Connection(_)) => self.pipeline.is_idle(),
        }
    }

    /// True if the transaction has one key, and fits into the pipeline. Another one could take a turn,
    /// and then wait for an earlier command that needs this turn.
    fn may_overlap_exec(&self) -> bool {
        let Some(Transaction { commands, .. }) = &self.transaction else { return false };
        let mut first = None;
        let has_one_key = commands.iter().all(|it| {
            matches!(&it.command, Ok(Command::Key(name, _)) if *first.get_or_insert(name) == name)
        });
        has_one_key && self.pipeline.has_room_for(1 + commands.len())
    }

    fn begin(&mut self, Waiting { command, request, size, part }: Waiting) {
        let Self { database, protocol, .. } = *self;
        let command = match command {
            Ok(command) => command,
            Err(error) => return self.refuse(&error.into()),
        };
        if let Some(refusal) = self.prohibition(&command) {
            return self.refuse(&refusal);
        }
        let keys = part.as_ref().and_then(Part::keys);
        let mut further_names = Vec::new();
        let name = match command {
            Command::Key(name, KeyCommand::Get) if keys.is_none() && self.answer_locally(&name) => {
                return;
            }
            Command::Key(ref name, _) => Some((database, name.clone())),
            Command::Keyspace(ref command) => {
                let distinct = BTreeSet::from_iter(pipelined_keys(command));
                further_names.extend(distinct.into_iter().map(|name| (database, name.clone())));
                further_names.pop()
            }
            Command::Connection(command) => {
                return match self.run(command, size) {
                    Ok(replies) => replies.iter().for_each(|reply| self.reply(reply)),
                    Err(refusal) => self.refuse(&refusal),
                };
            }
        };
        let call =
            request.map(|request| Call { database, protocol, request, command: command.clone() });
        let keys = keys.unwrap_or_else(|| self.new_handle());
        let is_unrepeatable = command.is_unrepeatable();
        let order = part.as_ref().map_or_else(|| Order::of(&command), |it| it.order(&command));
        let hold = part.as_ref().filter(|_| call.is_none()).and_then(Part::hold);
        let (stored, unblock) = hold.unzip();
        let shared = || self.shared.clone();
        let confirmation =
            execute::confirmation(shared(), keys.clone(), database, &command, stored);
        let work = execute::work(shared(), keys, database, command, part.clone());
        let (mut work, confirmation) = match self.shared.migration.as_ref().zip(call) {
            Some((migration, call)) => {
                // A move relies on finished commands.
                let local =
                    work.then(|reply| confirmation.map(|error| confirmed_reply(reply, error)));
                (routing::route(shared(), migration.clone(), call, part, local.boxed()), None)
            }
            None => (work, Some(confirmation)),
        };
        if !self.shared.agreement.serves() {
            work = routing::guard(self.shared.clone(), work);
        }
        let job = Job {
            name,
            further_names,
            size,
            protocol,
            work,
            confirmation,
            unblock,
            order,
            is_unrepeatable,
        };
        self.pipeline.submit(job);
    }

    /// The keys for one command or transaction.
    fn new_handle(&self) -> Keyspace {
        self.shared.keyspace.for_command(self.input_arrived)
    }

    /// Answers `GET` straight from this node's store, if it can.
    fn answer_locally(&mut self, name: &Bytes) -> bool {
        let Self { pipeline, shared, database, protocol, .. } = self;
        let key = Key { database: *database, name };
        let answer = |output: &mut Vec<u8>| {
            shared.keyspace.get_local(key, |value| Reply::encode_string(value, *protocol, output))
        };
        shared.agreement.serves()
            && shared.migration.as_ref().is_none_or(|migration| migration.may_read_locally())
            && !pipeline.is_busy(key.database, name)
            && pipeline.reply_with(answer).is_some()
    }

    fn run(&mut self, command: ConnectionCommand, size: usize) -> Result<Vec<Reply>, Refusal> {
        let reply = match command {
            ConnectionCommand::Ping(text) if self.is_only_subscriber() => {
                Reply::Array(vec![Reply::word("pong"), Reply::Bulk(text.unwrap_or_default())])
            }
            ConnectionCommand::Ping(None) => Reply::Status("PONG"),
            ConnectionCommand::Ping(Some(text)) | ConnectionCommand::Echo(text) => {
                Reply::Bulk(text)
            }
            ConnectionCommand::Hello { protocol, credentials, name } => {
                self.hello(protocol, credentials.as_ref(), name)?
            }
            ConnectionCommand::Auth(credentials) => {
                self.authenticate(&credentials).map(|()| Reply::OK)?
            }
            ConnectionCommand::Select(database) => {
                self.database = database;
                Reply::OK
            }
            ConnectionCommand::Quit => {
                self.has_quit = true;
                Reply::OK
            }
            ConnectionCommand::Reset => {
                let pipeline = std::mem::take(&mut self.pipeline);
                *self =
                    Self { pipeline, ..Self::new(self.shared.clone(), self.control.from, self.id) };
                Reply::Status("RESET")
            }
            ConnectionCommand::ClientId => Reply::Integer(self.id),
            ConnectionCommand::ClientName => self.name.clone().filter(|it| !it.is_empty()).into(),
            ConnectionCommand::SetClientName(name) => {
                self.name = Some(name);
                Reply::OK
            }
            // Nothing lists the clients.
            ConnectionCommand::SetClientInfo => Reply::OK,
            // The events that the port has are always on. Spring would not start after an error.
            ConnectionCommand::SetKeyspaceEvents(classes) => {
                self.shared.metrics.report_lacking_events(&classes);
                Reply::OK
            }
            // The port answers like a Redis that is set to record no slow commands.
            ConnectionCommand::Commands | ConnectionCommand::SlowCommands => {
                Reply::Array(Vec::new())
            }
            ConnectionCommand::SlowCommandCount => Reply::Integer(0),
            ConnectionCommand::LatencyHistograms => Reply::Map(Vec::new()),
            ConnectionCommand::Time => info::time(),
            ConnectionCommand::Info(sections) => {
                let work = info::info(self.shared.clone(), sections).boxed();
                self.pipeline.submit(Job::new(None, size, self.protocol, work));
                return Ok(Vec::new());
            }
            ConnectionCommand::ConfigGet(patterns) => info::settings(&self.shared, &patterns),
            ConnectionCommand::Multi if self.transaction.is_some() => {
                return Err(Refusal::NestedMulti);
            }
            ConnectionCommand::Multi => {
                self.transaction = Some(Transaction::default());
                Reply::OK
            }
            ConnectionCommand::Discard => {
                self.transaction.take().ok_or(Refusal::WithoutMulti("DISCARD"))?;
                Reply::OK
            }
            ConnectionCommand::Exec => return self.exec().map(|()| Vec::new()),
            ConnectionCommand::Subscribe(topic, names) => {
                return Ok(self.subscriptions.subscribe(topic, names));
            }
            ConnectionCommand::Unsubscribe(topic, names) => {
                return Ok(self.subscriptions.unsubscribe(topic, names));
            }
        };
        Ok(vec![reply])
    }

    fn hello(
        &mut self,
        protocol: Option<Protocol>,
        credentials: Option<&Credentials>,
        name: Option<Bytes>,
    ) -> Result<Reply, Refusal> {
        if let Some(credentials) = credentials {
            self.authenticate(credentials)?;
        }
        if !self.is_authenticated {
            return Err(Refusal::HelloWithoutPassword);
        }
        self.protocol = protocol.unwrap_or(self.protocol);
        self.name = name.or_else(|| self.name.take());
        Ok(info::hello(self.protocol, self.id))
    }

    fn authenticate(
        &mut self,
        Credentials { user, password }: &Credentials,
    ) -> Result<(), Refusal> {
        let is_correct = match &self.shared.password {
            Some(expected) => expected.is(password),
            None if user.is_some() => true,
            None => return Err(Refusal::NeedlessPassword),
        };
        if is_correct && user.as_ref().is_none_or(|user| user == "default") {
            self.is_authenticated = true;
            return Ok(());
        }
        self.shared.metrics.wrong_passwords.fetch_add(1, Ordering::Relaxed);
        Err(Refusal::WrongPassword)
    }

    /// The queued commands run like a pipeline, and their replies are the elements of an array.
    fn exec(&mut self) -> Result<(), Refusal> {
        let Transaction { mut commands, size, is_aborted } =
            self.transaction.take().ok_or(Refusal::WithoutMulti("EXEC"))?;
        if is_aborted {
            return Err(Refusal::AbortedTransaction);
        }
        let valid = commands.iter().map(|waiting| waiting.command.as_ref().ok());
        let valid = Vec::from_iter(valid.map(|it| it.filter(|it| self.prohibition(it).is_none())));
        let parts = transactions::plan(self.database, &valid, || self.new_handle());
        for (waiting, part) in commands.iter_mut().zip(parts) {
            waiting.part = Some(part);
        }
        self.pipeline.reply_with(|out| Reply::encode_array_length(commands.len(), out));
        debug_assert!(self.waiting.is_empty());
        self.waiting = commands;
        self.waiting_size = size;
        Ok(())
    }
}

impl Transaction {
    fn queue(&mut self, waiting: Waiting) -> Result<(), Refusal> {
        use ConnectionCommand::{Subscribe, Unsubscribe};
        let refusal = match &waiting.command {
            Err(error) if error.aborts_transaction() => error.clone().into(),
            // They have several replies, which would not fit the array.
            Ok(Command::Connection(Subscribe(..) | Unsubscribe(..))) => {
                Refusal::SubscriptionInTransaction
            }
            Ok(_) | Err(_) if self.size + waiting.size > COMMAND_BYTES_MAX => {
                Refusal::TransactionTooLarge
            }
            Ok(_) | Err(_) => {
                self.size += waiting.size;
                self.commands.push_back(waiting);
                return Ok(());
            }
        };
        self.is_aborted = true;
        Err(refusal)
    }
}

/// The keys of a script that may overlap with the commands for other keys. None for another command.
fn pipelined_keys(command: &KeyspaceCommand) -> &[Bytes] {
    if let KeyspaceCommand::Script(script) = command
        && script.keys.len() <= PIPELINED_SCRIPT_KEYS_MAX
    {
        return &script.keys;
    }
    &[]
}

fn controls_transaction(command: &Result<Command, CommandError>) -> bool {
    use ConnectionCommand::{Discard, Exec, Multi, Quit, Reset};
    matches!(command, Ok(Command::Connection(Multi | Exec | Discard | Quit | Reset)))
}
