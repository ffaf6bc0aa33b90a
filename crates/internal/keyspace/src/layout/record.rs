//! The attributes of a record.
//!
//! ```text
//! replica.namespace   "resp." and the database, which no application can name
//! replica.expires-at  the latest expiry that it ever had · the present one, if that is earlier
//! k                   its kind · the name
//! v                   a string
//! p                   the id of the record whose content it continues
//! m                   the members of a set; in a sorted set, each is followed by its score
//! f<field>            the value of a field
//! h<hash of a field>  length of the field · field · value, if the field is no valid name
//! n<digit><register>  counters with what was added to a string or a field
//! ```

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use session::reserved::{DELETION_MARKER, EXPIRES_AT, NAMESPACE, RECORD_IDENTITY, SOLE};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, AttributeKind, AttributeName, Edit, EncodedValue, Time, Timestamp,
};
use sha2::{Digest as _, Sha256};

use crate::host::Host;
use crate::host::sessions::{RecordData, RecordId};
use crate::limits::{EXPIRY_FOLLOWS_MS, FRESH_MS, LIFE_MS, SET_LIFE_MS};
use crate::types::{Expiry, Key, Kind};

/// The expiry of a key that has none.
pub(crate) const NEVER: Time = Time(u64::MAX);

pub(crate) const VALUE: AttributeName = AttributeName::from_static("v");
pub(crate) const PREDECESSOR: AttributeName = AttributeName::from_static("p");
pub(crate) const MEMBERS: AttributeName = AttributeName::from_static("m");

const NAMESPACE_PREFIX: &str = "resp.";

/// The purpose of a record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It holds data.
    Data(Kind),
    /// It hides the other records of a deleted name that is in `resp.final`.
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

/// The last edit of a plain write. It changes nothing, but fails while the key is locked.
pub(crate) const UNLESS_LOCKED: Edit =
    Edit::Remove(AttributeName::from_static(session::reserved::UNLESS_LOCKED));

impl<'a> Key<'a> {
    /// The first edits of each new record of this key.
    pub(crate) fn first_edits(self, role: Role, expiry: Time) -> Vec<Edit> {
        let register = |name, value| Edit::SetRegister(AttributeName::from_static(name), value);
        let mut edits = vec![
            register(NAMESPACE, namespace(self.database)),
            register(RECORD_IDENTITY, [&[role.tag()], self.name].concat().into()),
        ];
        if expiry != NEVER {
            edits.push(expiry_edit(expiry));
        }
        edits
    }

    /// The key of a record; `None` for the session of an application.
    #[must_use]
    pub fn of(data: &'a RecordData) -> Option<Self> {
        let namespace = str::from_utf8(data.attributes.register(NAMESPACE)?).ok()?;
        let database = namespace.strip_prefix(NAMESPACE_PREFIX)?.parse().ok()?;
        Some(Self { database, name: identity(data)?.1 })
    }
}

impl Expiry {
    /// The cluster time at which the key is to expire. `before` is its present expiry.
    pub(crate) fn resolve(self, before: Time, now: Time, host: &impl Host) -> Time {
        match self {
            Self::Never => NEVER,
            Self::Keep => before,
            Self::InMs(ms) => Time(now.0.saturating_add_signed(ms)),
            Self::AtMs(ms) => Time(ms.saturating_sub(host.wall_jump_ms()).try_into().unwrap_or(0)),
        }
    }
}

/// The namespace of the records of a database.
pub(crate) fn namespace(database: u8) -> EncodedValue {
    format!("{NAMESPACE_PREFIX}{database}").as_str().into()
}

pub(crate) fn is_in_namespace(data: &RecordData, namespace: &EncodedValue) -> bool {
    data.attributes.register(NAMESPACE) == Some(namespace.bytes())
}

/// The role and the name of a record; `None` for the session of an application.
pub(crate) fn identity(data: &RecordData) -> Option<(Role, &[u8])> {
    if !data.header.is_record() {
        return None;
    }
    let (tag, name) = data.attributes.register(RECORD_IDENTITY)?.split_first()?;
    Some((Role::ALL.into_iter().find(|role| role.tag() == *tag)?, name))
}

/// The expiry that a record was given.
pub(crate) fn expiry(data: &RecordData) -> Time {
    let time = data.attributes.register(EXPIRES_AT).and_then(<[u8]>::last_chunk);
    time.map_or(NEVER, |time| Time(u64::from_be_bytes(*time)))
}

/// The edit that writes an expiry which is also the latest that its record has had.
pub(crate) fn expiry_edit(expiry: Time) -> Edit {
    Edit::SetRegister(
        AttributeName::from_static(EXPIRES_AT),
        expiry.0.to_be_bytes().as_slice().into(),
    )
}

/// True if a record is *lasting*: it can live as long as its key. Records from earlier releases may
/// end after about 30 days.
pub(crate) const fn is_lasting(data: &RecordData) -> bool {
    let header = &data.header;
    header.hard_deadline.since(header.created.hlc.time()) > ABSOLUTE_TIMEOUT_MS_MAX
}

/// When the life of a record is over, whatever its expiry.
pub(crate) fn life_end(data: &RecordData, role: Role) -> Time {
    if is_lasting(data) {
        return data.header.hard_deadline;
    }
    let life_ms = if role == Role::Data(Kind::Set) { SET_LIFE_MS } else { LIFE_MS };
    data.header.created.hlc.time().plus(life_ms)
}

/// The expiry of a record or the end of its life, whichever comes first.
pub(crate) fn end_of(data: &RecordData, role: Role) -> Time {
    expiry(data).min(life_end(data, role))
}

/// The string that was written to a record, without later additions.
pub(crate) fn string(data: &RecordData) -> &[u8] {
    data.attributes.register(VALUE.as_str()).unwrap_or_default()
}

/// The record that this one continues. That record was too old to take the content.
pub(crate) fn predecessor(data: &RecordData) -> Option<RecordId> {
    data.attributes.register(PREDECESSOR.as_str())?.try_into().ok().map(session::SessionKey)
}

/// True for a hash without fields and a set without members.
pub(crate) fn is_empty(data: &RecordData, role: Role) -> bool {
    match role {
        Role::Data(Kind::String) | Role::Marker => false,
        Role::Data(Kind::Set | Kind::SortedSet) => elements(data).next().is_none(),
        Role::Data(Kind::Hash) => {
            // Most hashes have a field as their first attribute, and `present` copies all.
            !data.attributes.register_names().any(|name| is_field(&name))
                && !data.present().any(|(name, _)| is_field(&name))
        }
    }
}

/// The elements in a record of a set or sorted set.
pub(crate) fn elements(data: &RecordData) -> impl Iterator<Item = &[u8]> {
    data.attributes.elements(MEMBERS.as_str())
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
    content: &'a [u8],
) -> Option<(&'a [u8], &'a [u8])> {
    if let Some(field) = register.as_str().strip_prefix('f') {
        return Some((field.as_bytes(), content));
    }
    let (length, rest) = content.split_first_chunk().filter(|_| is_field(register))?;
    rest.split_at_checked(u64::from_be_bytes(*length).try_into().ok()?)
}

fn is_field(register: &AttributeName) -> bool {
    register.as_str().starts_with(['f', 'h'])
}

/// A copy of a record.
#[derive(Clone, Debug)]
pub(crate) struct Record {
    pub(crate) id: RecordId,
    pub(crate) data: RecordData,
    pub(crate) role: Role,
}

/// The records that a read has found.
#[derive(Clone)]
pub(crate) struct FoundRecords {
    pub(crate) records: Vec<Record>,
    /// True if a process outside of the cluster may hold more.
    pub(crate) may_lack: bool,
    /// True if other nodes have sent them.
    pub(crate) is_fetched: bool,
    /// When this node has read its own records, or has asked others for them.
    pub(crate) asked: Time,
}

impl Record {
    /// `None` if the session is no record.
    pub(crate) fn new(id: RecordId, data: RecordData) -> Option<Self> {
        let (role, _) = identity(&data)?;
        Some(Self { id, data, role })
    }

    pub(crate) fn name(&self) -> &[u8] {
        identity(&self.data).map_or(&[], |(_, name)| name)
    }

    pub(crate) const fn created(&self) -> Time {
        self.data.header.created.hlc.time()
    }

    pub(crate) fn last_write(&self) -> Time {
        self.data.version.newest().time()
    }

    /// True if the record may take a new string or new members.
    pub(crate) const fn is_fresh(&self, now: Time) -> bool {
        is_lasting(&self.data) || now.since(self.created()) < FRESH_MS
    }

    /// The expiry that the record was given.
    pub(crate) fn expiry(&self) -> Time {
        expiry(&self.data)
    }

    /// The expiry of the record or the end of its life, whichever comes first.
    pub(crate) fn end(&self) -> Time {
        end_of(&self.data, self.role)
    }

    /// True if this register was written, and not removed since.
    pub(crate) fn holds(&self, register: &AttributeName) -> bool {
        self.data.content(register).kind() != AttributeKind::Absent
    }

    /// When this register was last written.
    pub(crate) fn stamp_of(&self, register: &AttributeName) -> Option<Timestamp> {
        self.data.attribute(register)?.since
    }

    /// Orders the strings of a key. `SET NX` has found no other string, so it counts as earlier than
    /// any plain write.
    pub(crate) fn string_rank(&self) -> (bool, Option<Timestamp>) {
        let written = self.stamp_of(&VALUE);
        (written > self.stamp_of(&AttributeName::from_static(SOLE)), written)
    }

    /// The edit that sets the expiry of the record; `None` if the record has no expiry and is to
    /// get none. The register also keeps the latest expiry that the record ever had. A copy beyond
    /// a partition may still have that expiry, and the tombstone must outlast the copy.
    // Rule tombstone-until-expiry (T6).
    pub(crate) fn write_expiry(&self, expiry: Time, now: Time) -> Option<Edit> {
        let latest = match self.data.attributes.register(EXPIRES_AT).and_then(<[u8]>::first_chunk) {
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
