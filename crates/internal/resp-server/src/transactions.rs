//! What the commands between `MULTI` and `EXEC` need beyond running like a pipeline: the turn of a
//! key that they use in several steps, and one step in which their writes are stored.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use keyspace::{Batch, Key, KeyspaceError, TURNS_MAX};
use replica::Replica;
use replica::keyspace::Keyspace;
use resp::{Command, ConnectionCommand, ExpireIf, Expiry, KeyCommand, Reply, SetExpiry};
use tokio::sync::{OnceCell, watch};

use crate::execute::{self, Outcome};
use crate::limits::IN_FLIGHT_MAX;
use crate::pipeline::{Name, Order, Unblock};
use crate::server::Shared;

/// The part of one command in its transaction. The turns end when the last part is dropped.
#[derive(Clone, Default)]
pub(crate) struct Part {
    /// `None` if the command takes a turn as it would alone.
    transaction: Option<Arc<Transaction>>,
    /// Its key only gets a plain write and then `EXPIRE`.
    save: Option<Arc<Save>>,
}

/// The write stores the expiry, so the two are one step without a turn.
struct Save {
    expiry: Expiry,
    /// Tells `EXPIRE` that the write has done so.
    is_stored: AtomicBool,
}

/// Commands that run under the same turns.
struct Transaction {
    keys: Keyspace,
    /// The keys whose turns it takes, the most important first.
    turns: Vec<Name>,
    /// True if all its writes are deletions. They run even if the turns do not come.
    only_deletes: bool,
    /// True if it has a `RENAME` or a script.
    may_move: bool,
    /// True if it may free a lock, and saves nothing itself. Otherwise it would wait for itself, or the
    /// transactions of a connection for each other.
    follows_saves: bool,
    /// Its commands for keys that have yet to finish.
    unfinished: AtomicUsize,
    /// The first command begins the batch.
    batch: OnceCell<keyspace::Result<Batch<Replica>>>,
    /// How often the writes so far have left early. Its drop follows that of `batch`, and tells that
    /// all have left.
    stores: watch::Sender<usize>,
}

/// Tells a command of a transaction when its writes have left.
pub(crate) struct Stored {
    stores: watch::Receiver<usize>,
    /// The number of the store that has them.
    awaited: Arc<AtomicUsize>,
}

/// What a transaction does with one key.
#[derive(Default)]
struct KeyUse {
    /// How many commands read or write the key.
    commands: usize,
    is_read: bool,
    is_written: bool,
    /// True if a write would take a turn if it came alone.
    is_deciding: bool,
    /// How many commands only extend its life.
    extensions: usize,
    /// The last expiry that it gets after a write.
    last_expiry: Option<Expiry>,
}

impl KeyUse {
    /// Stores read or write a session and extend its life. That decides nothing, and must be fast.
    const fn needs_turn(&self) -> bool {
        self.commands > 1 || (self.is_written && self.extensions > 0 && !self.is_save())
    }

    const fn is_save(&self) -> bool {
        self.commands == 1
            && self.extensions == 1
            && !self.is_deciding
            && self.last_expiry.is_some()
    }

    /// True if two clients could read the same value, and both act on it.
    const fn depends_on_turn(&self) -> bool {
        self.is_read && self.is_written && (self.commands > 1 || self.is_deciding)
    }
}

/// One part for each command. A command is `None` if it only gets an error. `new_handle` makes the
/// handle of a command.
pub(crate) fn plan(
    database: u8,
    commands: &[Option<&Command>],
    new_handle: impl Fn() -> Keyspace,
) -> Vec<Part> {
    let Plan { together, apart, saves } = Plan::of(database, commands);
    let names = names_of(database, commands);
    let mut parts = vec![Part::default(); commands.len()];
    let mut begin = |turns: Vec<Name>, positions: &[usize]| {
        let own = Vec::from_iter(positions.iter().filter_map(|position| commands[*position]));
        let transaction = Arc::new(Transaction::new(new_handle(), turns, &own));
        for position in positions {
            parts[*position].transaction = Some(transaction.clone());
        }
    };
    if !together.is_empty() {
        begin(together, &Vec::from_iter(0..commands.len()));
    }
    for name in apart {
        let positions = (0..commands.len()).filter(|it| names[*it].as_ref() == Some(&name));
        let positions = Vec::from_iter(positions);
        begin(vec![name], &positions);
    }
    for (part, name) in parts.iter_mut().zip(names) {
        part.save = name.and_then(|name| saves.get(&name).cloned());
    }
    parts
}

/// What the keys of a transaction need.
#[derive(Default)]
struct Plan {
    /// The keys whose turns all commands share.
    together: Vec<Name>,
    /// The keys whose commands each make a transaction of their own.
    apart: Vec<Name>,
    saves: BTreeMap<Name, Arc<Save>>,
}

impl Plan {
    fn of(database: u8, commands: &[Option<&Command>]) -> Self {
        let mut plan = Self::default();
        let mut turns = Vec::new();
        let mut other_written = Vec::new();
        let mut other_read = Vec::new();
        for (name, key_use) in uses_of(database, commands) {
            if let Some(expiry) = key_use.last_expiry.filter(|_| key_use.is_save()) {
                let save = Save { expiry, is_stored: AtomicBool::new(false) };
                plan.saves.insert(name.clone(), Arc::new(save));
            }
            if key_use.needs_turn() && key_use.depends_on_turn() {
                plan.together.push(name);
            } else if key_use.needs_turn() {
                turns.push(name);
            } else if key_use.is_written {
                other_written.push(name);
            } else {
                other_read.push(name);
            }
        }
        // With more keys, some would get no turn at all. So each key takes its own, unless one of its
        // commands would have to wait for the other keys.
        if plan.together.is_empty() && turns.len() + other_written.len() > TURNS_MAX {
            let has_one_name =
                |it: &&Command| matches!(it, Command::Key(..)) && it.script().is_none();
            if commands.len() < IN_FLIGHT_MAX && commands.iter().flatten().all(has_one_name) {
                plan.apart = turns;
            }
            return plan;
        }
        plan.together.append(&mut turns);
        // While the transaction has turns, none of its commands may wait for a further one.
        if !plan.together.is_empty() {
            plan.together.append(&mut other_written);
            plan.together.append(&mut other_read);
        }
        plan
    }
}

/// The key of each command that has only one.
fn names_of(mut database: u8, commands: &[Option<&Command>]) -> Vec<Option<Name>> {
    let mut names = Vec::new();
    for command in commands {
        if let Some(Command::Connection(ConnectionCommand::Select(selected))) = command {
            database = *selected;
        }
        names.push(match command {
            Some(Command::Key(name, _)) => Some((database, name.clone())),
            Some(Command::Keyspace(_) | Command::Connection(_)) | None => None,
        });
    }
    names
}

fn uses_of(mut database: u8, commands: &[Option<&Command>]) -> BTreeMap<Name, KeyUse> {
    let mut uses: BTreeMap<Name, KeyUse> = BTreeMap::new();
    for command in commands.iter().flatten() {
        if let Command::Connection(ConnectionCommand::Select(selected)) = command {
            database = *selected;
        }
        if let Command::Key(name, command) = command {
            if let Some(expiry) = command.new_expiry()
                && let Some(key_use) = uses.get_mut(&(database, name.clone()))
                && key_use.is_written
            {
                key_use.last_expiry = Some(expiry);
            }
            if command.only_extends_life() {
                let key_use = uses.entry((database, name.clone())).or_default();
                key_use.extensions += 1;
                key_use.is_deciding |=
                    matches!(command, KeyCommand::Expire(_, only) if *only != ExpireIf::default());
                continue;
            }
        }
        let read = command.read_names();
        for name in read {
            let key_use = uses.entry((database, name.clone())).or_default();
            key_use.is_read = true;
            key_use.commands += 1;
        }
        for name in command.changed_names() {
            let key_use = uses.entry((database, name.clone())).or_default();
            key_use.is_written = true;
            key_use.is_deciding |= !is_plain_write(command);
            key_use.commands += usize::from(!read.contains(name));
        }
    }
    uses
}

const fn is_plain_write(command: &Command) -> bool {
    use KeyCommand::{GetAndExpire, HashSet, HashSetMany, Set, SetIfAbsent};
    match command {
        // A time that has passed deletes the key.
        Command::Key(_, Set(.., expiry) | GetAndExpire(expiry)) => {
            !matches!(expiry, SetExpiry::Replace(Expiry::At(_)))
        }
        Command::Key(_, SetIfAbsent(_) | HashSet(_) | HashSetMany(_)) => true,
        Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => false,
    }
}

fn may_write(command: &Command) -> bool {
    command.script().is_some() || !command.changed_names().is_empty()
}

impl Part {
    /// The handle that all commands of its transaction share.
    pub(crate) fn keys(&self) -> Option<Keyspace> {
        Some(self.transaction.as_ref()?.keys.clone())
    }

    /// True if its reply waits until the last command of the transaction has run.
    pub(crate) const fn is_held(&self) -> bool {
        self.transaction.is_some()
    }

    pub(crate) fn order(&self, command: &Command) -> Order {
        match (&self.transaction, Order::of(command)) {
            (Some(transaction), _) if transaction.follows_saves => Order::FollowsSaves,
            (Some(_), Order::FollowsSaves) => Order::Free,
            (_, order) => order,
        }
    }

    /// What its reply waits for, and what ends that wait early. The writes are then stored in
    /// several steps.
    pub(crate) fn hold(&self) -> Option<(Stored, Unblock)> {
        let transaction = self.transaction.as_ref()?;
        let awaited = Arc::new(AtomicUsize::new(0));
        let stored = Stored { stores: transaction.stores.subscribe(), awaited: awaited.clone() };
        let transaction = Arc::downgrade(transaction);
        let unblock = move || {
            if let Some(transaction) = transaction.upgrade()
                && *transaction.stores.borrow() < awaited.load(Relaxed)
            {
                if let Some(Ok(batch)) = transaction.batch.get() {
                    batch.store();
                }
                transaction.stores.send_modify(|count| *count += 1);
            }
        };
        Some((stored, Box::new(unblock)))
    }

    /// Takes the turns, for a command that a Redis may run. Redis gets the commands one by one, so only
    /// the turns keep other transactions out. It also gets them if the turns do not come.
    pub(crate) async fn hold_turns(&self) {
        if let Some(transaction) = &self.transaction {
            transaction.begin().await;
        }
    }

    /// Runs a command for keys.
    pub(crate) async fn run(
        &self,
        shared: &Arc<Shared>,
        keys: &Keyspace,
        database: u8,
        command: Command,
    ) -> Outcome {
        let Some(transaction) = &self.transaction else {
            return self.run_on(shared, keys, database, command).await;
        };
        let batch = match transaction.begin().await {
            Ok(batch) => batch,
            Err(_) if transaction.only_deletes && command.deletes() => {
                execute::run(shared, &shared.keyspace, database, command).await?;
                // Another client may have deleted the same, and its reply must be the only one.
                return Err(KeyspaceError::Unavailable.into());
            }
            Err(error) => return Err(error.clone().into()),
        };
        let outcome = self.run_on(shared, batch.keys(), database, command).await;
        if transaction.unfinished.fetch_sub(1, Relaxed) == 1 {
            batch.finish(transaction.may_move).await;
        } else if shared.migration.is_some() {
            // A move relies on finished commands.
            batch.store();
        }
        outcome
    }

    async fn run_on(
        &self,
        shared: &Arc<Shared>,
        keys: &Keyspace,
        database: u8,
        command: Command,
    ) -> Outcome {
        match (&self.save, &command) {
            (Some(save), Command::Key(_, write)) if is_plain_write(&command) => {
                let is_set_nx = matches!(write, KeyCommand::SetIfAbsent(_));
                let unwritten = if is_set_nx { Reply::Integer(0) } else { Reply::Null };
                let keys = keys.setting_expiry(execute::expiry(save.expiry));
                let reply = execute::run(shared, &keys, database, command).await?;
                save.is_stored.store(reply != unwritten, Relaxed);
                Ok(reply)
            }
            (Some(save), _) if save.is_stored.load(Relaxed) => Ok(Reply::Integer(1)),
            (Some(_) | None, _) => execute::run(shared, keys, database, command).await,
        }
    }
}

impl Stored {
    /// Call it as soon as the command has run.
    pub(crate) async fn wait(mut self) {
        self.awaited.store(*self.stores.borrow_and_update() + 1, Relaxed);
        // An error says that the transaction is over.
        let _ = self.stores.changed().await;
    }
}

impl Transaction {
    fn new(keys: Keyspace, turns: Vec<Name>, commands: &[&Command]) -> Self {
        let may_move = |command: &&Command| {
            command.script().is_some() || command.changed_names().len() > 1 && !command.deletes()
        };
        let for_keys = commands.iter().filter(|it| !matches!(it, Command::Connection(_)));
        Self {
            keys,
            turns,
            only_deletes: commands.iter().all(|it| it.deletes() || !may_write(it)),
            may_move: commands.iter().any(may_move),
            follows_saves: commands.iter().any(|it| it.deletes() || it.script().is_some())
                && commands.iter().all(|it| Order::of(it) != Order::Saves),
            unfinished: AtomicUsize::new(for_keys.count()),
            batch: OnceCell::new(),
            stores: watch::Sender::new(0),
        }
    }

    async fn begin(&self) -> &keyspace::Result<Batch<Replica>> {
        let turns = || Vec::from_iter(self.turns.iter().map(key_of));
        self.batch.get_or_init(|| async { self.keys.begin_batch(&turns()).await }).await
    }
}

fn key_of((database, name): &Name) -> Key<'_> {
    Key { database: *database, name }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use resp::Request;

    use super::*;

    fn parsed(lines: &str) -> Vec<Option<Command>> {
        let mut commands = Vec::new();
        for line in lines.split("; ") {
            let arguments = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
            commands.push(Command::parse(Request::new(arguments).unwrap()).ok());
        }
        commands
    }

    /// The names whose turns these commands share, and those that each take their own.
    fn planned(lines: &str) -> [String; 2] {
        let commands = parsed(lines);
        let plan = Plan::of(0, &commands.iter().map(Option::as_ref).collect::<Vec<_>>());
        let show = |(database, name): &Name| format!("{database}{}", name.escape_ascii());
        [plan.together, plan.apart].map(|names| names.iter().map(show).collect())
    }

    #[test]
    fn a_transaction_takes_the_turn_of_a_key_that_it_uses_in_several_steps() {
        let many = "INCR k; EXPIRE k 9; DEL a; DEL b; DEL c; DEL d; DEL e; DEL f; DEL g; DEL h";
        for (lines, together, apart) in [
            ("HSET s f v; EXPIRE s 9", "", ""),
            ("HSET s f v; EXPIRE s 9 NX", "0s", ""),
            ("SET s v PXAT 1; EXPIRE s 9", "0s", ""),
            ("EXPIRE s 9; HSET s f v", "0s", ""),
            ("HGETALL s; EXPIRE s 9", "", ""),
            ("SET s v EX 9; GET other", "", ""),
            ("SETNX lock v; PEXPIRE lock 9", "", ""),
            ("EXPIRE k 9; INCR k", "0k", ""),
            ("INCR k; EXPIRE k 9 XX; EXPIRE k 9 GT", "0k", ""),
            ("DEL s; HSET s f v; EXPIRE s 9", "0s", ""),
            ("GET k; PTTL k", "0k", ""),
            ("INCR k; INCR k; DEL a b c d e f g", "0k0a0b0c0d0e0f0g", ""),
            ("INCR k; INCR k; DEL a b c d e f g h", "", ""),
            (many, "", "0k"),
            ("INCR a; INCR a; GET k; DEL k", "0k0a", ""),
            ("INCR k; SELECT 1; EXPIRE k 9; GET k", "", ""),
            ("GET code; DEL code", "0code", ""),
            ("GET code; EXPIRE code 0", "0code", ""),
            ("SET k 0 NX EX 9; INCR k", "0k", ""),
            ("SELECT 2; ZCARD w; ZADD w 1 m; EXPIRE w 9 NX; SREM a m; GET b", "2w2a2b", ""),
        ] {
            assert_eq!(planned(lines), [together, apart], "{lines}");
        }
    }
}
