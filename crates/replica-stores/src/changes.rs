//! Finds out what a request has changed. Both libraries save whole records, so a loaded record
//! carries a copy of its data as it was, in an entry of its own.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher as _};

use parking_lot::Mutex;
use replica::{Register, Result, Session, SessionId, WriteError};
use serde_json::{Map, Value};

/// The entries of a record, as the application knows them.
pub(crate) type Data = Map<String, Value>;

/// Entry of a record with the data as it was loaded. tower-sessions cannot show it to applications;
/// `Session::entries` of actix-session does.
const LOADED: &str = "replica.loaded";

/// Attribute with the expiry date, in milliseconds since 1970. It is not a record entry.
pub(crate) const EXPIRY: Register<i64> = Register::new(EXPIRY_NAME);
const EXPIRY_NAME: &str = replica::reserved::STORE_EXPIRY;

/// Entries in a [`SaveHistory`]. They are needed only until their request ends.
const HISTORY_MAX: usize = 16_384;

/// The hash of a session's id, under which nodes store it.
pub(crate) type Key = [u8; 16];

/// Entries that a request has saved: the number of its record and the name, with a hash of the
/// value.
pub(crate) type SavedEntries = Vec<((u64, String), u64)>;

/// The latest entries that requests have saved. A request may save its record several times, but
/// libraries pass it read-only, so it cannot carry this.
#[derive(Default)]
pub(crate) struct SaveHistory {
    records: u64,
    entries: BTreeMap<(u64, String), u64>,
}

impl SaveHistory {
    pub(crate) fn extend(&mut self, saved: SavedEntries) {
        self.entries.extend(saved);
        while self.entries.len() > HISTORY_MAX {
            self.entries.pop_first(); // belongs to the oldest record
        }
    }
}

/// Adds a copy of the data to the record of a session, and numbers the record.
pub(crate) fn mark_as_loaded(data: &mut Data, id: &SessionId, history: &mut SaveHistory) {
    history.records += 1;
    let loaded = [
        ("key", id.key().0.as_slice().into()),
        ("record", history.records.into()),
        ("data", data.clone().into()),
    ];
    let loaded: Data = loaded.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
    data.insert(LOADED.to_owned(), loaded.into());
}

/// The data of a record as it was loaded; `None` for a new record, and for one that the application
/// has cleared.
pub(crate) fn loaded_data(data: &Data) -> Option<&Data> {
    data.get(LOADED)?.get("data")?.as_object()
}

/// The key of the session from which a record was loaded.
pub(crate) fn origin(data: &Data) -> Option<Key> {
    serde_json::from_value(data.get(LOADED)?.get("key")?.clone()).ok()
}

/// The names of the entries that the application has written.
fn names(data: &Data) -> impl Iterator<Item = &String> {
    data.keys().filter(|name| *name != LOADED)
}

fn record_number(data: &Data) -> Option<u64> {
    data.get(LOADED)?.get("record")?.as_u64()
}

/// True if the request has not changed this entry since it loaded or last saved the record.
fn is_unchanged(data: &Data, name: &str, history: &Mutex<SaveHistory>) -> bool {
    let Some((record, loaded)) = record_number(data).zip(loaded_data(data)) else { return false };
    match history.lock().entries.get(&(record, name.to_owned())) {
        Some(last) => *last == hash(data.get(name)),
        None => loaded.get(name) == data.get(name),
    }
}

/// True if saving the record would change no entry. An empty session needs no clearing.
pub(crate) fn changes_nothing(data: &Data, history: &Mutex<SaveHistory>) -> bool {
    let loaded = loaded_data(data).into_iter().flat_map(Data::keys);
    names(data).chain(loaded).all(|name| is_unchanged(data, name, history))
}

/// The entries for the session that replaces a deleted one: what the request has changed, and what
/// the old session still had at its end. So a copy cannot undo a parallel logout.
pub(crate) fn inherited(data: &Data, remaining: &[u64], history: &Mutex<SaveHistory>) -> Data {
    let stays =
        |name: &&String| remaining.contains(&hash(name)) || !is_unchanged(data, name, history);
    names(data).filter(stays).map(|name| (name.clone(), data[name].clone())).collect()
}

/// Hashes of the names in a session, for [`inherited`].
pub(crate) fn name_hashes(session: &Session) -> Vec<u64> {
    session.names().iter().map(|name| hash(name.as_str())).collect()
}

/// Applies what a request has changed since it loaded or last saved the record to the session as it
/// is now. If the application has cleared the record, its present data replaces everything.
pub(crate) fn apply(
    session: &Session,
    data: &Data,
    history: &Mutex<SaveHistory>,
) -> Result<SavedEntries> {
    let mut saved = SavedEntries::new();
    let present = entries(session)?;
    // Removals come first: they make room.
    let removed = present.keys().filter(|name| !data.contains_key(*name));
    for name in removed.chain(names(data)).filter(|name| !is_unchanged(data, name, history)) {
        let value = data.get(name);
        saved.extend(record_number(data).map(|record| ((record, name.clone()), hash(value))));
        match value {
            _ if present.get(name) == value => {}
            Some(value) => session.set(register(name)?, value)?,
            None => session.remove(register(name)?)?,
        }
    }
    Ok(saved)
}

/// The attribute of an entry.
pub(crate) fn register(name: &str) -> Result<Register<Value>> {
    if name == EXPIRY_NAME {
        return Err(WriteError::Reserved.into());
    }
    Ok(Register::named(name)?)
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

pub(crate) fn entries(session: &Session) -> Result<Data> {
    let mut data = Data::new();
    for name in session.names() {
        if name.as_str() != EXPIRY_NAME
            && let Some(value) = session.get(Register::<Value>::named(name.as_str())?)?
        {
            data.insert(name.as_str().to_owned(), value);
        }
    }
    Ok(data)
}
