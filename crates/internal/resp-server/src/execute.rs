//! Runs the commands for keys on the keyspace, and words the results as Redis does.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{StreamExt as _, stream};
use keyspace::{Condition, Expiry, Key, KeyspaceError, Kind, Ttl};
use replica::keyspace::Keyspace;
use resp::{Command, KeyCommand, KeyspaceCommand, Pattern, Reply, Scan, SetExpiry, TimeUnit};
use tokio::task::coop::consume_budget;
use tokio::task::yield_now;

use crate::budget::{Demand, Share};
use crate::limits::{
    BUFFERED_BYTES_MAX, ORDINARY_ARGUMENTS_MAX, ORDINARY_LIST_BYTES_MAX, REPLY_BYTES_MAX,
};
use crate::pipeline::Confirmation;
use crate::refusals::Refusal;
use crate::scripts::ScriptError;
use crate::server::Shared;
use crate::transactions::{Part, Stored};
use crate::{scripts, sorted_sets};

/// How many keys of one command are read or deleted at the same time. Each may wait for other nodes.
const KEYS_AT_ONCE: usize = 64;

/// A `DEL` with more names takes no turns, which would triple its work: it cleans up, and its count
/// names no winner.
const DELETES_IN_TURN_MAX: usize = 1_000;

/// Most keys that one step of a scan asks for. Other connections run between the steps.
const PAGE_KEYS_MAX: usize = 1_000;

/// What an element of a reply takes in memory, besides its content: its entry, and its encoded length.
const ELEMENT_BYTES: usize = size_of::<Reply>() + "$1234567\r\n\r\n".len();

pub(crate) type Outcome = Result<Reply, Refusal>;

/// `keys` is the handle of this command, or that of its transaction.
pub(crate) fn work(
    shared: Arc<Shared>,
    keys: Keyspace,
    database: u8,
    command: Command,
    part: Option<Part>,
) -> BoxFuture<'static, Reply> {
    Box::pin(async move {
        // Many commands that have waited for one name begin together.
        consume_budget().await;
        let outcome = match part {
            Some(part) => Box::pin(part.run(&shared, &keys, database, command)).await,
            None => run(&shared, &keys, database, command).await,
        };
        match outcome {
            Ok(reply) => reply,
            Err(Refusal::Keyspace(KeyspaceError::NotReady)) if keys.has_missed_turn() => {
                shared.metrics.refuse(&Refusal::BusyKey)
            }
            Err(refusal) => shared.metrics.refuse(&refusal),
        }
    })
}

pub(crate) async fn run(
    shared: &Arc<Shared>,
    keys: &Keyspace,
    database: u8,
    command: Command,
) -> Outcome {
    match command {
        Command::Key(name, command) => {
            run_for_key(shared, keys, Key { database, name: &name }, command).await
        }
        Command::Keyspace(command) => {
            Box::pin(run_for_keyspace(shared, keys, database, command)).await
        }
        Command::Connection(_) => unreachable!("the client runs the commands of its connection"),
    }
}

/// Waits until the writes of a command are stored and confirmed.
pub(crate) fn confirmation(
    shared: Arc<Shared>,
    keys: Keyspace,
    database: u8,
    command: &Command,
    stored: Option<Stored>,
) -> Confirmation {
    let is_script = command.script().is_some();
    let adds = command.adds();
    // The other keys of a transaction do not concern it.
    let name = match command {
        Command::Key(name, _) if stored.is_some() && !is_script => Some(name.clone()),
        Command::Key(..) | Command::Keyspace(_) | Command::Connection(_) => None,
    };
    Box::pin(async move {
        if let Some(stored) = stored {
            stored.wait().await;
        }
        let key = name.as_deref().map(|name| Key { database, name });
        let error = keys.confirm(key).await.err()?;
        let may_have_run = matches!(error, KeyspaceError::Unavailable | KeyspaceError::Uncertain)
            || error == KeyspaceError::NotReady && keys.has_stored();
        let refusal = match (may_have_run, is_script, adds) {
            (false, ..) => error.into(),
            (true, true, _) => ScriptError::Interrupted.into(),
            (true, false, true) => KeyspaceError::Uncertain.into(),
            (true, false, false) => KeyspaceError::Unavailable.into(),
        };
        Some(shared.metrics.refuse(&refusal))
    })
}

/// `keys` is the handle for clients, or that of a script or a transaction.
async fn run_for_key(
    shared: &Arc<Shared>,
    keys: &Keyspace,
    key: Key<'_>,
    command: KeyCommand,
) -> Outcome {
    Ok(match command {
        KeyCommand::Get => keys.get(key).await?.into(),
        KeyCommand::Length => Reply::count(keys.get(key).await?.map_or(0, |value| value.len())),
        KeyCommand::Set(value, only, expiry) => {
            let is_written = keys.set(key, &value, set_expiry(expiry), condition(only)).await?;
            if is_written { Reply::OK } else { Reply::Null }
        }
        KeyCommand::SetIfAbsent(value) => {
            keys.set(key, &value, Expiry::Never, Condition::IfAbsent).await?.into()
        }
        KeyCommand::GetAndSet(value, only, expiry) => {
            let set = keys.get_and_set(key, &value, set_expiry(expiry), condition(only));
            set.await?.previous.into()
        }
        KeyCommand::GetAndExpire(to) => keys.get_and_expire(key, set_expiry(to)).await?.into(),
        KeyCommand::GetAndDelete => keys.get_and_delete(key).await?.into(),
        KeyCommand::Append(value) => Reply::count(keys.append(key, &value).await?),
        KeyCommand::Script(script) => scripts::run(shared, keys, key.database, *script).await?,

        KeyCommand::Delete => keys.delete(key).await?.into(),
        KeyCommand::Exists => keys.kind(key).await?.is_some().into(),
        KeyCommand::Type => Reply::Status(keys.kind(key).await?.map_or("none", Kind::name)),
        KeyCommand::Expire(to, resp::ExpireIf { nx, xx, gt, lt }) => {
            keys.expire(key, expiry(to), keyspace::ExpireIf { nx, xx, gt, lt }).await?.into()
        }
        KeyCommand::Persist => keys.expire(key, Expiry::Never, Default::default()).await?.into(),
        KeyCommand::TimeToLive(unit) => time(keys.ttl(key).await?, unit, |in_ms, _| in_ms),
        KeyCommand::ExpireTime(unit) => time(keys.ttl(key).await?, unit, |_, at_ms| at_ms),

        KeyCommand::HashSet(pairs) => Reply::count(keys.hash_set(key, &pairs_of(&pairs)).await?),
        KeyCommand::HashSetMany(pairs) => {
            keys.hash_set(key, &pairs_of(&pairs)).await?;
            Reply::OK
        }
        KeyCommand::HashGet(field) => field_value(keys, key, &field).await?.into(),
        KeyCommand::HashContains(field) => field_value(keys, key, &field).await?.is_some().into(),
        KeyCommand::HashGetMany(fields) => field_values(shared, keys, key, &fields).await?,
        KeyCommand::HashGetAll => {
            let pairs = keys.hash(key).await?.into_iter();
            Reply::Map(pairs.map(|(field, value)| (field.into(), value.into())).collect())
        }
        KeyCommand::HashFields => {
            let mut fields = Vec::new();
            keys.visit_hash(key, |field, _| fields.push(field.to_vec().into())).await?;
            Reply::Array(fields)
        }
        KeyCommand::HashValues => {
            Reply::Array(keys.hash(key).await?.into_iter().map(|pair| pair.1.into()).collect())
        }
        KeyCommand::HashLength => {
            let mut count = 0;
            keys.visit_hash(key, |_, _| count += 1).await?;
            Reply::count(count)
        }
        KeyCommand::HashRemove(names) => {
            Reply::count(keys.hash_remove(key, &slices(&names)).await?)
        }

        KeyCommand::SetAdd(_) if shared.discarded.matches(key.name) => Reply::Integer(0),
        KeyCommand::SetAdd(members) => {
            Reply::count(keys.add_members(key, &slices(&members)).await?)
        }
        KeyCommand::SetRemove(members) => {
            Reply::count(keys.remove_members(key, &slices(&members)).await?)
        }
        KeyCommand::SetMembers => {
            Reply::Set(keys.members(key).await?.into_iter().map(Reply::from).collect())
        }
        KeyCommand::SetContains(member) => keys.is_member(key, &member).await?.into(),
        KeyCommand::SetLength => Reply::count(keys.members(key).await?.len()),

        KeyCommand::AddInteger(field, amount) => {
            Reply::Integer(Box::pin(keys.add_integer(key, field.as_deref(), amount)).await?)
        }
        KeyCommand::AddDecimal(field, amount) => {
            Box::pin(keys.add_decimal(key, field.as_deref(), &amount)).await?.into()
        }
        KeyCommand::SortedSet(command) => {
            Box::pin(sorted_sets::run(shared, keys, key, command)).await?
        }
    })
}

async fn run_for_keyspace(
    shared: &Arc<Shared>,
    keys: &Keyspace,
    database: u8,
    command: KeyspaceCommand,
) -> Outcome {
    Ok(match command {
        KeyspaceCommand::Get(names) => {
            let mut values = Elements::new(shared, names.len());
            let get = |name: Bytes| async move { keys.get(Key { database, name: &name }).await };
            let mut reads = stream::iter(names).map(get).buffered(KEYS_AT_ONCE);
            while let Some(read) = reads.next().await {
                consume_budget().await;
                match read {
                    Err(KeyspaceError::WrongType) => values.push(None)?,
                    value => values.push(value?)?,
                }
            }
            values.into_array()
        }
        KeyspaceCommand::Exists(names) => {
            let mut count = 0;
            for name in &names {
                consume_budget().await;
                count += usize::from(keys.kind(Key { database, name }).await?.is_some());
            }
            Reply::count(count)
        }
        KeyspaceCommand::Delete(names) if names.len() > DELETES_IN_TURN_MAX => {
            keys.settle().await?;
            keys.forget_reads();
            Reply::count(delete_all(&shared.keyspace, database, names.into_iter().collect()).await?)
        }
        KeyspaceCommand::Delete(names) => {
            Reply::count(delete_all(keys, database, names.into_iter().collect()).await?)
        }
        KeyspaceCommand::Rename(name, target) => {
            keys.rename(Key { database, name: &name }, &target, Condition::Always).await?;
            Reply::OK
        }
        KeyspaceCommand::RenameIfAbsent(name, target) => {
            keys.rename(Key { database, name: &name }, &target, Condition::IfAbsent).await?.into()
        }
        KeyspaceCommand::Keys(pattern) => {
            keys.settle().await?;
            list_keys(shared, database, &pattern).await?
        }
        KeyspaceCommand::Scan(arguments) => {
            keys.settle().await?;
            scan(shared, database, &arguments).await?
        }
        KeyspaceCommand::Size => {
            keys.settle().await?;
            let mut pages = Pages::new(keys, database);
            let mut count = 0;
            while let Some(names) = pages.next().await? {
                count += names.len();
            }
            Reply::count(count)
        }
        // Its reply decides nothing, so its deletions take no turns.
        KeyspaceCommand::Clear => {
            keys.settle().await?;
            keys.forget_reads();
            clear(&shared.keyspace, database).await?
        }
        KeyspaceCommand::Script(script) => scripts::run(shared, keys, database, *script).await?,
        KeyspaceCommand::ScriptLoad(text) => Box::pin(scripts::load(shared, text)).await?,
        KeyspaceCommand::ScriptExists(digests) => {
            let mut known = Vec::new();
            for digest in digests {
                consume_budget().await;
                known.push(
                    shared.scripts.texts.find(&shared.keyspace, &digest).await?.is_some().into(),
                );
            }
            Reply::Array(known)
        }
        KeyspaceCommand::ScriptFlush => {
            shared.scripts.texts.clear(&shared.keyspace).await?;
            Reply::OK
        }
        KeyspaceCommand::Publish(channel, payload) => {
            match keys.publish(&channel, &payload).await {
                // After an error, Spring would leave its new session without an expiry.
                Err(error @ KeyspaceError::TooLarge(_)) => {
                    let message = format!("a message, and dropped it: {error}");
                    shared.metrics.count_refusal("message", &message);
                    Reply::Integer(0)
                }
                published => {
                    published.map(|()| Reply::count(shared.subscribers.count(&channel)))?
                }
            }
        }
    })
}

async fn clear(keys: &Keyspace, database: u8) -> Outcome {
    tracing::warn!(
        "a client of the Redis port deletes all keys of database {database} with FLUSHDB, which \
         signs out the users whose sessions are there; resp.flushdb = false forbids that"
    );
    let mut pages = Pages::new(keys, database);
    while let Some(names) = pages.next().await? {
        delete_all(keys, database, names.into_iter().map(Bytes::from).collect()).await?;
    }
    Ok(Reply::OK)
}

/// Tries every name even after a failure, because each may be a logout.
async fn delete_all(
    keys: &Keyspace,
    database: u8,
    names: BTreeSet<Bytes>,
) -> Result<usize, Refusal> {
    let delete = |name: Bytes| async move {
        consume_budget().await;
        keys.delete(Key { database, name: &name }).await
    };
    let deleted = stream::iter(names).map(delete).buffer_unordered(KEYS_AT_ONCE);
    let add = |count: keyspace::Result<usize>, deleted: keyspace::Result<bool>| async move {
        Ok(count? + usize::from(deleted?))
    };
    Ok(deleted.fold(Ok(0), add).await?)
}

async fn list_keys(shared: &Shared, database: u8, pattern: &Pattern) -> Outcome {
    let mut pages = Pages::new(&shared.keyspace, database);
    let mut found = Elements::new(shared, 0);
    while let Some(names) = pages.next().await? {
        for name in names {
            if matches(pattern, &name).await {
                found.push(Some(name))?;
            }
        }
    }
    Ok(found.into_array())
}

async fn scan(shared: &Shared, database: u8, scan: &Scan) -> Outcome {
    let page = shared.keyspace.scan(database, scan.cursor, scan.count.min(PAGE_KEYS_MAX)).await?;
    let mut found = Elements::new(shared, 0);
    for (name, kind) in page.keys {
        let is_wanted = |wanted: &Bytes| wanted.eq_ignore_ascii_case(kind.name().as_bytes());
        let has_name = match &scan.pattern {
            Some(pattern) => matches(pattern, &name).await,
            None => true,
        };
        if has_name && scan.kind.as_ref().is_none_or(is_wanted) {
            found.push(Some(name))?;
        }
    }
    Ok(Reply::Array(vec![page.cursor.to_string().into_bytes().into(), found.into_array()]))
}

/// Other tasks run after about a hundred names.
async fn matches(pattern: &Pattern, name: &[u8]) -> bool {
    consume_budget().await;
    pattern.matches(name)
}

/// Walks all names of a database.
struct Pages<'a> {
    keys: &'a Keyspace,
    database: u8,
    /// `None` after the last page.
    cursor: Option<u64>,
}

impl<'a> Pages<'a> {
    fn new(keys: &'a Keyspace, database: u8) -> Self {
        Self { keys, database, cursor: Some(0) }
    }

    async fn next(&mut self) -> keyspace::Result<Option<Vec<Vec<u8>>>> {
        let Some(cursor) = self.cursor else { return Ok(None) };
        yield_now().await;
        let page = self.keys.scan(self.database, cursor, PAGE_KEYS_MAX).await?;
        self.cursor = (page.cursor != 0).then_some(page.cursor);
        Ok(Some(page.keys.into_iter().map(|(name, _)| name).collect()))
    }
}

/// The strings of a reply whose size no limit of a key bounds.
struct Elements {
    elements: Vec<Reply>,
    /// The sum of their lengths.
    bytes: usize,
    share: Share,
    is_bulk: bool,
}

impl Elements {
    /// `names` counts the keys or fields that the command names.
    fn new(shared: &Shared, names: usize) -> Self {
        let is_bulk = names > ORDINARY_ARGUMENTS_MAX;
        Self { elements: Vec::new(), bytes: 0, share: shared.budget.share(), is_bulk }
    }

    fn push(&mut self, string: Option<Vec<u8>>) -> Result<(), Refusal> {
        self.bytes += string.as_ref().map_or(0, Vec::len);
        self.elements.push(string.into());
        if self.bytes > REPLY_BYTES_MAX {
            return Err(Refusal::ReplyTooLarge);
        }
        // The strings still exist while the reply is encoded. A thread encodes one reply at a time,
        // so that copy counts only if it exceeds what a pipeline may buffer anyway.
        let is_large = self.bytes > BUFFERED_BYTES_MAX;
        let copies = if is_large { 2 } else { 1 };
        let memory = copies * self.bytes + self.elements.len() * ELEMENT_BYTES;
        self.is_bulk |= is_large || self.elements.len() > ORDINARY_ARGUMENTS_MAX;
        let demand = if self.is_bulk {
            Demand::Bulk
        } else if memory > ORDINARY_LIST_BYTES_MAX {
            Demand::LongList
        } else {
            Demand::Ordinary
        };
        let has_room = self.share.resize(memory, demand);
        if has_room { Ok(()) } else { Err(Refusal::BuffersFull) }
    }

    fn into_array(self) -> Reply {
        Reply::Array(self.elements)
    }
}

async fn field_value(
    keys: &Keyspace,
    key: Key<'_>,
    field: &[u8],
) -> keyspace::Result<Option<Vec<u8>>> {
    Ok(keys.hash_values(key, &[field]).await?.pop().flatten())
}

async fn field_values(shared: &Shared, keys: &Keyspace, key: Key<'_>, fields: &[Bytes]) -> Outcome {
    let mut wanted: BTreeMap<&[u8], Option<Vec<u8>>> = BTreeMap::new();
    for field in fields {
        consume_budget().await;
        wanted.insert(field, None);
    }
    keys.visit_hash(key, |field, value| {
        if let Some(found) = wanted.get_mut(field) {
            *found = Some(value.to_vec());
        }
    })
    .await?;
    // A field may be named many times, so the reply can be far larger than the hash.
    let mut values = Elements::new(shared, fields.len());
    for field in fields {
        consume_budget().await;
        values.push(wanted[&field[..]].clone())?;
    }
    Ok(values.into_array())
}

pub(crate) fn slices(strings: &[Bytes]) -> Vec<&[u8]> {
    strings.iter().map(AsRef::as_ref).collect()
}

fn pairs_of(pairs: &[(Bytes, Bytes)]) -> Vec<(&[u8], &[u8])> {
    pairs.iter().map(|(field, value)| (&field[..], &value[..])).collect()
}

/// `pick` chooses between the remaining time and the Unix time.
fn time(ttl: Ttl, unit: TimeUnit, pick: fn(u64, u64) -> u64) -> Reply {
    let time_ms = match ttl {
        Ttl::Absent => return Reply::Integer(-2),
        Ttl::Never => return Reply::Integer(-1),
        Ttl::Expires { in_ms, at_ms } => pick(in_ms, at_ms),
    };
    let time = match unit {
        TimeUnit::Seconds => time_ms.saturating_add(500) / 1_000,
        TimeUnit::Milliseconds => time_ms,
    };
    Reply::Integer(i64::try_from(time).unwrap_or(i64::MAX))
}

pub(crate) const fn condition(condition: resp::Condition) -> Condition {
    match condition {
        resp::Condition::Always => Condition::Always,
        resp::Condition::IfAbsent => Condition::IfAbsent,
        resp::Condition::IfPresent => Condition::IfPresent,
    }
}

const fn set_expiry(option: SetExpiry) -> Expiry {
    match option {
        SetExpiry::Remove => Expiry::Never,
        SetExpiry::Keep => Expiry::Keep,
        SetExpiry::Replace(time) => expiry(time),
    }
}

pub(crate) const fn expiry(time: resp::Expiry) -> Expiry {
    match time {
        resp::Expiry::After(time_ms) => Expiry::InMs(time_ms),
        resp::Expiry::At(time_ms) => Expiry::AtMs(time_ms),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn matching_a_page_lets_others_run() {
        let pattern = Pattern::new("*");
        let other = tokio::spawn(async {});
        for _ in 0..PAGE_KEYS_MAX {
            assert!(matches(&pattern, b"name").await);
        }
        assert!(other.is_finished());
    }
}
