//! What the commands between `MULTI` and `EXEC` need beyond running like a pipeline: the turn of a
//! key that they use in several steps, and the expiry that they are about to give a key.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use keyspace::{Batch, Key, KeyspaceError, TURNS_MAX};
use replica::Replica;
use replica::keyspace::Keyspace;
use resp::{Command, Condition, ConnectionCommand, ExpireIf, Expiry, KeyCommand, Reply, SetExpiry};
use tokio::sync::{Mutex, OnceCell};

use crate::execute::{self, Outcome};
use crate::pipeline::Name;
use crate::server::Shared;

/// The part of one command in its transaction. The turns end when the last part is dropped.
#[derive(Clone)]
pub(crate) struct Part {
    transaction: Arc<Transaction>,
    /// True for the last command that sets the expiry of its key.
    sets_last_expiry: bool,
}

struct Transaction {
    /// The keys whose turns it takes, the most important first.
    turns: Vec<Name>,
    /// The expiries that it gives to keys which it has written before.
    expiries: Vec<(Name, Expiry)>,
    /// The keys that only get a plain write and then `EXPIRE`. The write stores that expiry, so the
    /// two are one step without a turn. The flag tells `EXPIRE` that the write has done so.
    saves: BTreeMap<Name, (Expiry, AtomicBool)>,
    /// True if all its writes are deletions. They run even if the turns do not come.
    only_deletes: bool,
    /// True if it ends the lease of a silent node.
    takes_over: bool,
    /// True if it runs without its turns while a node is silent.
    may_proceed: bool,
    /// The first command begins the batch.
    batch: OnceCell<keyspace::Result<Mutex<Batch<Replica>>>>,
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
    /// The last command that sets an expiry after a write: its position, and that expiry.
    last_expiry: Option<(usize, Expiry)>,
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

/// One part for each command, or none if the commands can run as they would alone. A command is
/// `None` if it only gets an error.
pub(crate) fn plan(database: u8, commands: &[Option<&Command>]) -> Vec<Part> {
    let uses = uses_of(database, commands);
    // The first write may fail, and the next one needs its expiry.
    let has_repeated_write = uses.values().any(|it| it.is_written && it.commands > 1);
    let has_write = uses.values().any(|it| it.is_written);
    let may_proceed = !uses.values().any(KeyUse::depends_on_turn)
        && commands.iter().flatten().all(|command| command.script().is_none());
    let mut relied_on = Vec::new();
    let mut turns = Vec::new();
    let mut other_written = Vec::new();
    let mut other_read = Vec::new();
    let mut expiries = Vec::new();
    let mut saves = BTreeMap::new();
    let mut sets_last_expiry = vec![false; commands.len()];
    for (name, key_use) in uses {
        if let Some((position, expiry)) = key_use.last_expiry {
            sets_last_expiry[position] = true;
            if key_use.is_save() {
                saves.insert(name.clone(), (expiry, AtomicBool::new(false)));
            } else {
                expiries.push((name.clone(), expiry));
            }
        }
        if key_use.needs_turn() && key_use.depends_on_turn() {
            relied_on.push(name);
        } else if key_use.needs_turn() {
            turns.push(name);
        } else if key_use.is_written {
            other_written.push(name);
        } else {
            other_read.push(name);
        }
    }
    // With more keys, some would get no turn at all. So each command takes its own.
    if relied_on.is_empty() && turns.len() + other_written.len() > TURNS_MAX {
        turns.clear();
    }
    turns.splice(..0, relied_on);
    if turns.is_empty() && expiries.is_empty() && saves.is_empty() && !has_repeated_write {
        return Vec::new();
    }
    // While the transaction has turns, none of its commands may wait for a further one.
    if !turns.is_empty() {
        turns.append(&mut other_written);
        turns.append(&mut other_read);
    }
    let only_deletes =
        commands.iter().flatten().all(|command| command.deletes() || !may_write(command));
    let takes_over = is_limiter(commands) || (may_proceed && has_write);
    let transaction = Arc::new(Transaction {
        turns,
        expiries,
        saves,
        only_deletes,
        takes_over,
        may_proceed,
        batch: OnceCell::new(),
    });
    let mut parts = Vec::new();
    for sets_last_expiry in sets_last_expiry {
        parts.push(Part { transaction: transaction.clone(), sets_last_expiry });
    }
    parts
}

fn uses_of(mut database: u8, commands: &[Option<&Command>]) -> BTreeMap<Name, KeyUse> {
    let mut uses: BTreeMap<Name, KeyUse> = BTreeMap::new();
    for (position, command) in commands.iter().enumerate() {
        let Some(command) = command else { continue };
        if let Command::Connection(ConnectionCommand::Select(selected)) = command {
            database = *selected;
        }
        if let Command::Key(name, command) = command {
            if let Some(expiry) = command.new_expiry()
                && let Some(key_use) = uses.get_mut(&(database, name.clone()))
                && key_use.is_written
            {
                key_use.last_expiry = Some((position, expiry));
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

/// True if the commands add to a counter, and otherwise only read, create or prolong keys.
fn is_limiter(commands: &[Option<&Command>]) -> bool {
    use KeyCommand::{AddDecimal, AddInteger, Set, SetIfAbsent};
    let mut adds = false;
    for command in commands.iter().flatten() {
        match command {
            Command::Key(_, AddInteger(..) | AddDecimal(..)) => adds = true,
            Command::Key(_, SetIfAbsent(_) | Set(_, Condition::IfAbsent, _)) => {}
            Command::Key(_, command) if command.only_extends_life() => {}
            _ if may_write(command) => return false,
            Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => {}
        }
    }
    adds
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
    /// Takes or renews the turns, for a command that a Redis may run. Redis gets the commands one by
    /// one, so only the turns keep other transactions out. It also gets them if the turns do not come.
    pub(crate) async fn hold_turns(&self, shared: &Shared) {
        let transaction = &*self.transaction;
        if !transaction.turns.is_empty()
            && let Ok(batch) =
                transaction.batch.get_or_init(|| transaction.begin(&shared.client_keys)).await
        {
            batch.lock().await.keep_turns().await;
        }
    }

    /// Runs a command for keys. All parts get the same handle.
    pub(crate) async fn run(
        &self,
        shared: &Shared,
        keys: &Keyspace,
        database: u8,
        command: Command,
    ) -> Outcome {
        let transaction = &*self.transaction;
        let batch = match transaction.batch.get_or_init(|| transaction.begin(keys)).await {
            Ok(batch) => batch,
            Err(_) if transaction.only_deletes && command.deletes() => {
                execute::run(shared, &shared.keyspace, database, command).await?;
                // Another client may have deleted the same, and its reply must be the only one.
                return Err(KeyspaceError::Unavailable.into());
            }
            Err(error) => return Err(error.clone().into()),
        };
        let keys = {
            let mut batch = batch.lock().await;
            // It goes on without a turn, because half a transaction does more harm than two at once.
            batch.keep_turns().await;
            batch.keys().clone()
        };
        let Command::Key(name, key_command) = &command else {
            return execute::run(shared, &keys, database, command).await;
        };
        match transaction.saves.get(&(database, name.clone())) {
            Some((expiry, is_stored)) if !self.sets_last_expiry => {
                let is_set_nx = matches!(key_command, KeyCommand::SetIfAbsent(_));
                let unwritten = if is_set_nx { Reply::Integer(0) } else { Reply::Null };
                let keys = keys.setting_expiry(execute::expiry(*expiry));
                let reply = execute::run(shared, &keys, database, command).await?;
                is_stored.store(reply != unwritten, Relaxed);
                return Ok(reply);
            }
            Some((_, is_stored)) if is_stored.load(Relaxed) => return Ok(Reply::Integer(1)),
            None if self.sets_last_expiry => keys.end_planned_expiry(Key { database, name }),
            Some(_) | None => {}
        }
        execute::run(shared, &keys, database, command).await
    }
}

impl Transaction {
    async fn begin(&self, keys: &Keyspace) -> keyspace::Result<Mutex<Batch<Replica>>> {
        let turns: Vec<Key<'_>> = self.turns.iter().map(key_of).collect();
        // A one-time code must not reach two clients, even if a node pauses.
        let taker = keys.taking_over_if(self.takes_over).proceeding_if(self.may_proceed);
        let turns = taker.take_turns(&turns).await?;
        let mut expiries = Vec::new();
        for (name, expiry) in &self.expiries {
            expiries.push((key_of(name), execute::expiry(*expiry)));
        }
        let mut batch = keys.begin_transaction(turns, &expiries);
        // The first turn may have ended during the wait for the last.
        if batch.keep_turns().await { Ok(Mutex::new(batch)) } else { Err(KeyspaceError::NotReady) }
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

    /// The names whose turns these commands take, and those with a planned expiry.
    fn planned(lines: &str) -> [String; 2] {
        let commands = parsed(lines);
        let parts = plan(0, &commands.iter().map(Option::as_ref).collect::<Vec<_>>());
        let Some(Part { transaction, .. }) = parts.first() else { return Default::default() };
        let show = |(database, name): &Name| format!("{database}{}", name.escape_ascii());
        [
            transaction.turns.iter().map(show).collect(),
            transaction.expiries.iter().map(|(name, _)| show(name)).collect(),
        ]
    }

    #[test]
    fn a_transaction_takes_the_turn_of_a_key_that_it_uses_in_several_steps() {
        for (lines, turns, expiries) in [
            ("HSET s f v; EXPIRE s 9", "", ""),
            ("HSET s f v; EXPIRE s 9 NX", "0s", "0s"),
            ("SET s v PXAT 1; EXPIRE s 9", "0s", "0s"),
            ("EXPIRE s 9; HSET s f v", "0s", ""),
            ("HGETALL s; EXPIRE s 9", "", ""),
            ("SET s v EX 9; GET other", "", ""),
            ("SETNX lock v; PEXPIRE lock 9", "", ""),
            ("EXPIRE k 9; INCR k", "0k", ""),
            ("INCR k; EXPIRE k 9 XX; EXPIRE k 9 GT", "0k", ""),
            ("DEL s; HSET s f v; EXPIRE s 9", "0s", "0s"),
            ("GET k; PTTL k", "0k", ""),
            ("INCR k; INCR k; DEL a b c d e f g", "0k0a0b0c0d0e0f0g", ""),
            ("INCR k; INCR k; DEL a b c d e f g h", "", ""),
            ("INCR a; INCR a; GET k; DEL k", "0k0a", ""),
            ("INCR k; SELECT 1; EXPIRE k 9; GET k", "", ""),
            ("GET code; DEL code", "0code", ""),
            ("GET code; EXPIRE code 0", "0code", ""),
            ("SET k 0 NX EX 9; INCR k", "0k", ""),
            ("SELECT 2; ZCARD w; ZADD w 1 m; EXPIRE w 9 NX; SREM a m; GET b", "2w2a2b", "2w"),
        ] {
            assert_eq!(planned(lines), [turns, expiries], "{lines}");
        }
    }

    #[test]
    fn a_limiter_adds_and_neither_replaces_nor_removes_a_value() {
        for (lines, expected) in [
            ("SET k 0 NX EX 9; INCR k; PTTL k", true),
            ("SETNX k 0; DECRBY k 2; EXPIRE k 9 NX", true),
            ("SELECT 1; HINCRBYFLOAT k f 0.5; MGET a b", true),
            ("INCR k; SET k 0 EX never", true),
            ("SETNX lock v; PEXPIRE lock 9", false),
            ("INCR k; GET code; DEL code", false),
            ("INCR k; GET code; EXPIRE code 0", false),
            ("INCR k; GET code; SET code used", false),
            ("GETDEL code; INCR k", false),
            ("INCR k; DEL a b", false),
            ("INCR k; SADD winners ada", false),
            ("INCR k; EVAL return 0", false),
        ] {
            let commands = parsed(lines);
            let commands: Vec<_> = commands.iter().map(Option::as_ref).collect();
            assert_eq!(is_limiter(&commands), expected, "{lines}");
        }
    }
}
