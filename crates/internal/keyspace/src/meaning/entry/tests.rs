//! Tests of what several records mean together, at any time of their lives.

use session::reserved::EXPIRES_AT;
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, DeltaBody, Edit, HybridTime, Incarnation, Session, SessionHeader,
    SessionKey, SessionLimits, Timestamp, UserName,
};

use super::*;
use crate::Key;
use crate::host::sessions::KeyHash;
use crate::layout::record::{MEMBERS, read_field, write_field};
use crate::limits::{EXPIRY_FOLLOWS_MS, FINAL_MS, FRESH_MS, LIFE_MS, SET_LIFE_MS};

const KEY: Key<'_> = Key { database: 3, name: b"session:1" };

fn stamp(ms: u64) -> Timestamp {
    Timestamp { hlc: HybridTime::at(Time(ms)), incarnation: Incarnation(1) }
}

fn written(mut record: Record, ms: u64, edits: &[Edit]) -> Record {
    let (session, limits) = (&record.data, SessionLimits::default());
    let delta = session.make_delta(record.id, edits, &session.version, stamp(ms), &limits);
    let DeltaBody::Fragment(change) = delta.unwrap().unwrap().body else { unreachable!() };
    record.data.merge_unchecked(&change);
    record
}

fn record(role: Role, created_ms: u64, expiry: Time, content: &[Edit]) -> Record {
    let header = SessionHeader {
        created: stamp(created_ms),
        hard_deadline: Time(created_ms + ABSOLUTE_TIMEOUT_MS_MAX),
        idle_ms: ABSOLUTE_TIMEOUT_MS_MAX,
        user: UserName::new(KeyHash::of(KEY).0.as_str()).ok(),
    };
    let id = SessionKey(u128::from(created_ms).to_be_bytes());
    let edits = [&KEY.first_edits(role, expiry), content].concat();
    written(Record { id, data: Session::new(header), role }, created_ms + 1, &edits)
}

fn string(created_ms: u64, expiry: Time, value: &str) -> Record {
    record(Role::Data(Kind::String), created_ms, expiry, &[Edit::SetRegister(VALUE, value.into())])
}

fn set(created_ms: u64, member: &str) -> Record {
    record(Role::Data(Kind::Set), created_ms, NEVER, &[Edit::Insert(MEMBERS, member.into())])
}

fn hash(created_ms: u64, expiry: Time, field: &[u8]) -> Record {
    record(Role::Data(Kind::Hash), created_ms, expiry, &[write_field(field, b"1")])
}

fn at(ms: u64, records: &[&Record]) -> Entry {
    Entry::new(records.iter().copied().cloned().collect(), Time(ms))
}

#[test]
fn a_record_names_its_key() {
    let record = string(10, NEVER, "a");
    let key = Key::of(&record.data).unwrap();
    assert_eq!((key.database, key.name), (KEY.database, KEY.name));
    assert_ne!(KeyHash::of(KEY), KeyHash::of(Key { database: 4, ..KEY }));
    assert!(!format!("{KEY:?} {record:?}").contains("session:1"));
}

#[test]
fn the_string_that_was_written_last_counts_with_its_expiry() {
    let (older, newer) = (string(10, NEVER, "a"), string(20, Time(100), "b"));
    assert_eq!(at(99, &[&older, &newer]).string(), Ok(Some(&b"b"[..])));
    let expired = at(100, &[&older, &newer]);
    assert!(!expired.exists() && expired.has_expired && expired.dead.len() == 2);
    let older = written(older, 30, &[Edit::SetRegister(VALUE, "c".into())]);
    let entry = at(100, &[&newer, &older]);
    assert_eq!(
        (entry.string(), entry.expiry(), entry.has_expired),
        (Ok(Some(&b"c"[..])), NEVER, false)
    );
}

#[test]
fn an_expired_string_uncovers_no_older_kind_and_spares_a_newer_one() {
    let expiring = string(20, Time(100), "a");
    let entry = at(100, &[&set(10, "older"), &expiring]);
    assert!(!entry.exists() && entry.has_expired);
    assert_eq!(at(100, &[&expiring, &set(30, "newer")]).kind(), Some(Kind::Set));
}

#[test]
fn half_a_purge_shows_no_replaced_string() {
    let mut left = at(100, &[&string(10, NEVER, "a"), &string(20, Time(100), "b")]).dead;
    left.remove(0);
    assert!(!Entry::new(left, Time(100)).exists());
}

#[test]
fn an_expired_counter_that_arrives_late_spares_the_next_one() {
    let one = counters::add(None, &VALUE, 1.into()).unwrap();
    let counter = |ms, expiry| record(Role::Data(Kind::String), ms, expiry, &one);
    let expired = counter(10, Time(100));
    assert_eq!(at(200, &[&expired, &counter(100, NEVER)]).string(), Ok(Some(&b"1"[..])));
    assert!(!at(200, &[&expired, &counter(99, NEVER)]).exists());
}

#[test]
fn hashes_merge_by_field_and_hide_an_older_kind() {
    let long = [0xff; 200];
    let hash = |ms, edits: &[Edit]| record(Role::Data(Kind::Hash), ms, NEVER, edits);
    let older = hash(10, &[write_field(b"a", b"1"), write_field(&long, b"2")]);
    let older = written(older, 30, &[write_field(b"", b"3")]);
    let newer = hash(20, &[write_field(b"a", b"4"), write_field(b"", b"5")]);
    let entry = at(40, &[&string(5, NEVER, "x"), &older, &newer]);
    let registers = entry.registers().unwrap();
    let fields: Vec<_> = registers.iter().filter_map(|(name, it)| read_field(name, it)).collect();
    assert_eq!(fields, [(&b""[..], &b"3"[..]), (b"a", b"4"), (&long, b"2")]);
    assert_eq!((entry.dead.len(), entry.string()), (1, Err(KeyspaceError::WrongType)));
}

#[test]
fn half_a_purge_shows_no_part_of_an_expired_hash() {
    let mut left = at(100, &[&hash(10, NEVER, b"a"), &hash(20, Time(100), b"b")]).dead;
    left.remove(0);
    assert!(!Entry::new(left, Time(100)).exists());
}

#[test]
fn an_expired_hash_that_arrives_late_is_no_part_of_the_next_one() {
    let expired = hash(10, Time(100), b"a");
    for expiry in [NEVER, Time(300)] {
        let entry = at(200, &[&expired, &hash(100, expiry, b"b")]);
        assert_eq!((entry.live.len(), entry.expiry()), (1, expiry));
    }
}

/// The tombstone of the deleted record has lasted only a minute beyond its expiry.
#[test]
fn a_deleted_hash_that_returns_after_its_expiry_neither_counts_nor_ends_the_next_one() {
    let deleted = hash(10, Time(60_000), b"a");
    for expiry in [NEVER, Time(3_600_000)] {
        let entry = at(180_000, &[&deleted, &hash(20_000, expiry, b"b")]);
        assert_eq!((entry.live.len(), entry.expiry()), (1, expiry));
    }
}

#[test]
fn bound_created_together_ms() {
    let expiry = Time(60_000);
    for (apart_ms, reported) in [(CREATED_TOGETHER_MS - 1, expiry), (CREATED_TOGETHER_MS, NEVER)] {
        let records = [&hash(10, NEVER, b"a"), &hash(10 + apart_ms, expiry, b"b")];
        assert_eq!(at(5_000, &records).expiry(), reported);
        assert_eq!(at(expiry.0, &records).exists(), reported == NEVER);
    }
}

#[test]
fn a_hash_without_fields_gives_no_expiry() {
    let emptied =
        written(hash(20, Time(100), b"b"), 30, &[Edit::Remove(record::field_register(b"b"))]);
    assert!(at(100, &[&hash(10, NEVER, b"a"), &emptied]).exists());
}

#[test]
fn reading_a_hash_copies_no_value() {
    let hash = record(Role::Data(Kind::Hash), 10, NEVER, &[write_field(b"cart", &[7; 5_000])]);
    let entry = at(20, &[&hash]);
    let name = record::field_register(b"cart");
    let stored = hash.data.attributes.register(name.as_str()).unwrap();
    assert!(std::ptr::eq(stored, &*entry.registers().unwrap()[&name]));
}

#[test]
fn bound_life_ms_and_set_life_ms() {
    let (value, index) = (string(FRESH_MS, NEVER, "a"), set(1, "a"));
    assert!(index.is_fresh(Time(FRESH_MS)) && !index.is_fresh(Time(FRESH_MS + 1)));
    assert!(at(FRESH_MS + LIFE_MS - 1, &[&value]).exists());
    assert!(at(FRESH_MS + LIFE_MS, &[&value]).has_expired);
    let later = set(2 * FRESH_MS, "b");
    assert_eq!(at(FRESH_MS + LIFE_MS, &[&index, &later]).members().unwrap().len(), 2);
    let entry = at(1 + SET_LIFE_MS, &[&index, &later]);
    assert!(entry.members().unwrap().len() == 1 && !entry.has_expired);
}

#[test]
fn bound_empty_reused_ms() {
    let emptied = written(set(10, "a"), 20, &[Edit::RemoveElement(MEMBERS, "a".into())]);
    let entry = at(19 + EMPTY_REUSED_MS, &[&emptied]);
    assert!(!entry.exists() && entry.reusable(Kind::Hash).is_none());
    assert!(entry.reusable(Kind::Set).is_some());
    assert!(at(20 + EMPTY_REUSED_MS, &[&emptied]).reusable(Kind::Set).is_none());
}

#[test]
fn bound_final_ms() {
    let marker = record(Role::Marker, 20, Time(20 + FINAL_MS), &[]);
    let slow = string(30, NEVER, "a");
    let entry = at(19 + FINAL_MS, &[&marker, &slow]);
    assert!(entry.is_write_blocked && !entry.exists());
    let entry = at(20 + FINAL_MS, &[&marker, &slow]);
    assert!(!entry.is_write_blocked && !entry.exists() && !entry.has_expired);
    assert_eq!(entry.dead.iter().map(|it| it.id).collect::<Vec<_>>(), [slow.id, marker.id]);
    assert!(at(30 + FINAL_MS, &[&marker, &string(21 + FINAL_MS, NEVER, "b")]).exists());
}

/// Tests rule tombstone-until-expiry (T6).
#[test]
fn bound_expiry_follows_ms() {
    let expire = |record: Record, now_ms, expiry| {
        let edit = record.write_expiry(Time(expiry), Time(now_ms)).unwrap();
        let record = written(record, now_ms, &[edit]);
        assert_eq!(record.expiry(), Time(expiry));
        let latest = record.data.attributes.register(EXPIRES_AT).unwrap().first_chunk().unwrap();
        (u64::from_be_bytes(*latest), record)
    };
    let (latest, record) = expire(string(0, NEVER, "a"), EXPIRY_FOLLOWS_MS - 1, 900_000);
    assert_eq!(latest, 900_000);
    assert_eq!(expire(record, 70_000, 80_000).0, 900_000, "a copy may still have the later one");
    assert_eq!(expire(string(0, NEVER, "a"), EXPIRY_FOLLOWS_MS, 900_000).0, NEVER.0);
}
