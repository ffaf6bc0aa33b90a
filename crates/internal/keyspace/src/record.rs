//! How a session stores a record.
//!
//! ```text
//! user                the hash of database and name
//! replica.namespace   "resp." and the database, which no application can name
//! replica.expires-at  the latest expiry that it ever had · the present one, if that is earlier
//! k                   its kind · the name
//! v                   a string
//! p                   the key of the record whose content it continues
//! m                   the members of a set; in a sorted set, each is followed by its score
//! f<field>            the value of a field
//! h<hash of a field>  length of the field · field · value, if the field is no valid name
//! n<digit><register>  counters with what was added to a string or a field
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use protocol::{StateRef, Store};
use session::reserved::{DELETION_MARKER, EXPIRES_AT, NAMESPACE, RECORD_IDENTITY};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeKind, AttributeName, AttributeValue, Edit, EncodedValue,
    EndReason, RECORD_USER_PREFIX, Session, SessionKey, Time, Timestamp, UserName,
};
use sha2::{Digest as _, Sha256};

use crate::limits::{EXPIRY_FOLLOWS_MS, FRESH_MS, LIFE_MS, SET_LIFE_MS};
use crate::{Key, Kind};

/// The expiry of a key that has none.
pub(crate) const NEVER: Time = Time(u64::MAX);

pub(crate) const VALUE: AttributeName = AttributeName::from_static("v");
pub(crate) const PREDECESSOR: AttributeName = AttributeName::from_static("p");
pub(crate) const MEMBERS: AttributeName = AttributeName::from_static("m");

const NAMESPACE_PREFIX: &str = "resp.";

const USER_PREFIX: &[u8] = RECORD_USER_PREFIX.as_bytes();

/// Bytes of the hash in a user. Its 23 characters need no allocation.
const USER_HASH_BYTES: usize = 15;

/// The purpose of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It holds data.
    Data(Kind),
    /// It hides the other records of a final name that was deleted.
    Marker,
}

impl Role {
    const ALL: [Self; 5] = [
        Self::Data(Kind::String),
        Self::Data(Kind::Hash),
        Self::Data(Kind::Set),
        Self::Data(Kind::SortedSet),
        Self::Marker,
    ];

    const fn tag(self) -> u8 {
        match self {
            Self::Data(Kind::String) => b'v',
            Self::Data(Kind::Hash) => b'h',
            Self::Data(Kind::Set) => b's',
            Self::Data(Kind::SortedSet) => b'z',
            Self::Marker => DELETION_MARKER,
        }
    }
}

impl<'a> Key<'a> {
    /// The user of its records.
    pub(crate) fn user(self) -> UserName {
        let hash = Sha256::new().chain_update([self.database]).chain_update(self.name).finalize();
        let mut user = [0; USER_PREFIX.len() + USER_HASH_BYTES / 3 * 4];
        let (prefix, text) = user.split_at_mut(USER_PREFIX.len());
        prefix.copy_from_slice(USER_PREFIX);
        URL_SAFE_NO_PAD.encode_slice(&hash[..USER_HASH_BYTES], text).expect("the text fits");
        UserName::new(str::from_utf8(&user).expect("it is ASCII")).expect("it is short")
    }

    /// The edits with which each of its records begins.
    pub(crate) fn first_edits(self, role: Role, expiry: Time) -> Vec<Edit> {
        let register = |name, value| Edit::SetRegister(AttributeName::from_static(name), value);
        let mut edits = vec![
            register(NAMESPACE, namespace(self.database)),
            register(RECORD_IDENTITY, [&[role.tag()], self.name].concat().into()),
        ];
        if expiry != NEVER {
            edits.push(register(EXPIRES_AT, expiry.0.to_be_bytes().as_slice().into()));
        }
        edits
    }

    /// The key of which the session is a record.
    #[must_use]
    pub fn of(session: &'a Session) -> Option<Self> {
        let namespace = str::from_utf8(session.attributes.register(NAMESPACE)?).ok()?;
        let database = namespace.strip_prefix(NAMESPACE_PREFIX)?.parse().ok()?;
        Some(Self { database, name: identity(session)?.1 })
    }
}

/// The namespace of the records of a database.
pub(crate) fn namespace(database: u8) -> EncodedValue {
    format!("{NAMESPACE_PREFIX}{database}").as_str().into()
}

/// The role and the name of a record; `None` for another session.
pub(crate) fn identity(session: &Session) -> Option<(Role, &[u8])> {
    if !session.header.is_record() {
        return None;
    }
    let (tag, name) = session.attributes.register(RECORD_IDENTITY)?.split_first()?;
    Some((Role::ALL.into_iter().find(|role| role.tag() == *tag)?, name))
}

/// The expiry that a record was given.
pub(crate) fn expiry(session: &Session) -> Time {
    let time = session.attributes.register(EXPIRES_AT).and_then(<[u8]>::last_chunk);
    time.map_or(NEVER, |time| Time(u64::from_be_bytes(*time)))
}

/// True if a record lives as long as its key. Those of earlier releases may not.
pub(crate) const fn is_lasting(session: &Session) -> bool {
    let header = &session.header;
    header.hard_deadline.since(header.created.hlc.time()) > ABSOLUTE_TIMEOUT_MS_MAX
}

/// When the life of a record is over, whatever its expiry.
pub(crate) fn life_end(session: &Session, role: Role) -> Time {
    if is_lasting(session) {
        return session.header.hard_deadline;
    }
    let life_ms = if role == Role::Data(Kind::Set) { SET_LIFE_MS } else { LIFE_MS };
    session.header.created.hlc.time().plus(life_ms)
}

/// When a record expires, or its life is over.
pub(crate) fn end_of(session: &Session, role: Role) -> Time {
    expiry(session).min(life_end(session, role))
}

/// The string that was written to a record, without later additions.
pub(crate) fn string(session: &Session) -> &[u8] {
    session.attributes.register(VALUE.as_str()).unwrap_or_default()
}

/// The record that was too old for the content of this one.
pub(crate) fn predecessor(session: &Session) -> Option<SessionKey> {
    session.attributes.register(PREDECESSOR.as_str())?.try_into().ok().map(SessionKey)
}

/// True if a record continues a key that was deleted. It does not count, and the sweep ends it.
pub(crate) fn continues_deleted(session: &Session, store: &Store) -> bool {
    let predecessor = predecessor(session).and_then(|key| store.get(key));
    matches!(predecessor, Some(StateRef::Ended(end)) if end.reason == EndReason::Logout)
}

/// True for a hash without fields and a set without members.
pub(crate) fn is_empty(session: &Session, role: Role) -> bool {
    match role {
        Role::Data(Kind::String) | Role::Marker => false,
        Role::Data(Kind::Set | Kind::SortedSet) => elements(session).next().is_none(),
        Role::Data(Kind::Hash) => {
            // Most hashes have a field as their first attribute, and `present` copies all.
            let mut named = session.attributes.iter();
            !named.any(|(name, it)| is_field(&name) && it.content.kind() != AttributeKind::Absent)
                && !session.present().any(|(name, _)| is_field(&name))
        }
    }
}

/// The elements in a record of a set or sorted set.
pub(crate) fn elements(session: &Session) -> impl Iterator<Item = &[u8]> {
    session.attributes.elements(MEMBERS.as_str())
}

/// The register of a field.
pub(crate) fn field_register(field: &[u8]) -> AttributeName {
    let plain =
        str::from_utf8(field).ok().and_then(|text| AttributeName::new(format!("f{text}")).ok());
    plain.unwrap_or_else(|| {
        let hash = URL_SAFE_NO_PAD.encode(Sha256::digest(field));
        AttributeName::new(format!("h{hash}")).expect("it is short")
    })
}

/// The edit that writes a field.
pub(crate) fn write_field(field: &[u8], value: &[u8]) -> Edit {
    let register = field_register(field);
    let content = match register.as_str().starts_with('f') {
        true => value.into(),
        false => [&(field.len() as u64).to_be_bytes(), field, value].concat().into(),
    };
    Edit::SetRegister(register, content)
}

/// The field and the value in a register; `None` if it holds no field.
pub(crate) fn read_field<'a>(
    register: &'a AttributeName,
    content: &'a AttributeValue,
) -> Option<(&'a [u8], &'a [u8])> {
    let AttributeValue::Register(content) = content else { return None };
    if let Some(field) = register.as_str().strip_prefix('f') {
        return Some((field.as_bytes(), content.bytes()));
    }
    let (length, rest) = content.bytes().split_first_chunk().filter(|_| is_field(register))?;
    rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)
}

fn is_field(register: &AttributeName) -> bool {
    register.as_str().starts_with(['f', 'h'])
}

/// A copy of a record.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) key: SessionKey,
    pub(crate) session: Session,
    pub(crate) role: Role,
}

impl Record {
    /// `None` if the session is no record.
    pub(crate) fn new(key: SessionKey, session: Session) -> Option<Self> {
        let (role, _) = identity(&session)?;
        Some(Self { key, session, role })
    }

    pub(crate) fn name(&self) -> &[u8] {
        identity(&self.session).map_or(&[], |(_, name)| name)
    }

    pub(crate) const fn created(&self) -> Time {
        self.session.header.created.hlc.time()
    }

    pub(crate) fn last_write(&self) -> Time {
        self.session.version.newest().time()
    }

    /// True if it may take a new string or new members.
    pub(crate) const fn is_fresh(&self, now: Time) -> bool {
        is_lasting(&self.session) || now.since(self.created()) < FRESH_MS
    }

    /// The expiry that it was given.
    pub(crate) fn expiry(&self) -> Time {
        expiry(&self.session)
    }

    /// When it expires, or its life is over.
    pub(crate) fn end(&self) -> Time {
        end_of(&self.session, self.role)
    }

    /// When this register was last written.
    pub(crate) fn stamp_of(&self, register: &AttributeName) -> Option<Timestamp> {
        self.session.attribute(register)?.since
    }

    /// The edit that gives it this expiry, unless it has none and needs none. The register keeps the
    /// latest expiry so far: a copy beyond a partition may still have that one, and the tombstone
    /// must outlast it.
    // Rule tombstone-until-expiry (T6).
    pub(crate) fn write_expiry(&self, expiry: Time, now: Time) -> Option<Edit> {
        let latest =
            match self.session.attributes.register(EXPIRES_AT).and_then(<[u8]>::first_chunk) {
                Some(latest) => expiry.max(Time(u64::from_be_bytes(*latest))),
                None if expiry == NEVER => return None,
                None if now.since(self.created()) < EXPIRY_FOLLOWS_MS => expiry,
                None => NEVER,
            };
        let times = [latest.0.to_be_bytes(), expiry.0.to_be_bytes()];
        let times = times[..if latest == expiry { 1 } else { 2 }].as_flattened();
        Some(Edit::SetRegister(AttributeName::from_static(EXPIRES_AT), times.into()))
    }
}
