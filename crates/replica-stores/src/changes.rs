//! Finds out what a request has changed. Both libraries save whole records, so a loaded record
//! carries a copy of its data as it was, in an entry of its own.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};

use parking_lot::Mutex;
use replica::{Register, Result, Session, SessionId};
use serde_json::{Map, Value};

/// The entries of a record, as the application knows them.
pub(crate) type Data = Map<String, Value>;

/// Entry of a record with the data as it was loaded. tower-sessions cannot show it to applications;
/// `Session::entries` of actix-session does.
const LOADED: &str = "replica.loaded";

/// Attribute with the expiry date, in milliseconds since 1970. It is not a record entry.
pub(crate) const EXPIRY: Register<i64> = Register::new(EXPIRY_NAME);
const EXPIRY_NAME: &str = "replica.expiry";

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

/// Removes what [`mark_as_loaded`] has added, and returns the session from which the record comes:
/// its key and its data. `None` for a new record, and for one that the application has cleared.
pub(crate) fn take_origin(data: &mut Data) -> Option<(Key, Data)> {
    let mut loaded = data.remove(LOADED)?;
    let key = serde_json::from_value(loaded.get_mut("key")?.take()).ok()?;
    let Value::Object(data) = loaded.get_mut("data")?.take() else { return None };
    Some((key, data))
}

/// Applies what a request has changed since it loaded or last saved the record to the session as it
/// is now. If the application has cleared the record, its present data replaces everything.
pub(crate) fn apply(
    session: &Session,
    data: &Data,
    history: &Mutex<SaveHistory>,
) -> Result<SavedEntries> {
    let mut saved = SavedEntries::new();
    let loaded = data.get(LOADED).and_then(|loaded| {
        Some((loaded.get("record")?.as_u64()?, loaded.get("data")?.as_object()?))
    });
    let present = entries(session)?;
    let removed = present.keys().filter(|name| !data.contains_key(*name));
    for name in data.keys().filter(|name| *name != LOADED).chain(removed) {
        let value = data.get(name);
        if let Some((record, loaded)) = loaded {
            let entry = (record, name.clone());
            let is_unchanged = match history.lock().entries.get(&entry) {
                Some(last) => *last == hash(value),
                None => loaded.get(name) == value,
            };
            if is_unchanged {
                continue;
            }
            saved.push((entry, hash(value)));
        }
        if present.get(name) != value {
            let register = Register::<Value>::named(name)?;
            match value {
                Some(value) => session.set(register, value)?,
                None => session.remove(register)?,
            }
        }
    }
    Ok(saved)
}

fn hash(value: Option<&Value>) -> u64 {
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
