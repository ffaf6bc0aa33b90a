//! Invalid data from peers: unsorted sequences, and changes that no history can produce.

use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};
use session::{
    ABSOLUTE_TIMEOUT_MS_MAX, Attribute, AttributeMap, AttributeName, AttributeValue, EncodedValue,
    EndReason, HybridTime, Incarnation, NAME_BYTES_MAX, OrSet, PnCounter, Session, SessionFragment,
    Slot, Time, Timestamp, Tombstone, USER_NAME_BYTES_MAX, UserName, VersionVector,
};

use crate::history::{KEY, change_of, header, name};

// Via text, because its strings can be decoded as bytes.
fn parse<T: DeserializeOwned>(json: &Json) -> serde_json::Result<T> {
    serde_json::from_str(&json.to_string())
}

fn parses<T: DeserializeOwned>(json: &Json) -> bool {
    parse::<T>(json).is_ok()
}

fn read<T: DeserializeOwned>(json: &Json) -> T {
    parse(json).expect("well-ordered")
}

#[test]
fn an_unsorted_counter_is_rejected() {
    let totals = json!({"hlc": 1, "plus": 2, "minus": 0});
    assert!(parses::<PnCounter>(&json!([[1, totals], [2, totals]])));
    assert!(!parses::<PnCounter>(&json!([[2, totals], [1, totals]])));
    assert!(!parses::<PnCounter>(&json!([[1, totals], [1, totals]])));
}

#[test]
fn an_unsorted_set_is_rejected() {
    let dot = |hlc: u64| json!({"hlc": hlc, "incarnation": 1});
    let set = |elements: Json| json!({"elements": elements, "changed": [[1, 2]]});
    let dots = json!([dot(1), dot(2)]);
    assert!(parses::<OrSet>(&set(json!([["a", dots], ["b", dots]]))));
    assert!(!parses::<OrSet>(&set(json!([["b", dots], ["a", dots]]))));
    assert!(!parses::<OrSet>(&set(json!([["a", dots], ["a", dots]]))));
    assert!(!parses::<OrSet>(&set(json!([["a", []]]))), "an element without a dot");
    assert!(!parses::<OrSet>(&set(json!([["a", [dot(2), dot(1)]]]))));
    assert!(!parses::<OrSet>(&set(json!([["a", [dot(1), dot(1)]]]))));
}

#[test]
fn an_empty_or_too_long_name_is_rejected() {
    for (bytes, is_name) in
        [(0, false), (1, true), (NAME_BYTES_MAX, true), (NAME_BYTES_MAX + 1, false)]
    {
        let text = json!("n".repeat(bytes));
        assert_eq!(parses::<AttributeName>(&text), is_name, "{bytes} bytes");
    }
    for (bytes, is_name) in
        [(0, false), (1, true), (USER_NAME_BYTES_MAX, true), (USER_NAME_BYTES_MAX + 1, false)]
    {
        assert_eq!(parses::<UserName>(&json!("n".repeat(bytes))), is_name, "{bytes} bytes");
    }
}

#[test]
fn a_slot_number_beyond_the_last_is_rejected() {
    assert!(parses::<Slot>(&json!(4095)));
    assert!(!parses::<Slot>(&json!(4096)));
}

/// A timestamp of the second writer, `number` steps after the creation.
fn stamp(number: u64) -> Timestamp {
    Timestamp { hlc: HybridTime(header(1).created.hlc.0 + number), incarnation: Incarnation(2) }
}

fn attribute(since: Option<Timestamp>, content: AttributeValue) -> Attribute {
    Attribute { since, content }
}

fn counter(stamp: Timestamp) -> AttributeValue {
    let totals = json!([[stamp.incarnation, {"hlc": stamp.hlc, "plus": 1, "minus": 0}]]);
    AttributeValue::Counter(read(&totals))
}

fn set(dot: Timestamp, changed: Timestamp) -> AttributeValue {
    let changed = json!([[changed.incarnation, changed.hlc]]);
    AttributeValue::Set(read(&json!({"elements": [["x", [dot]]], "changed": changed})))
}

/// A whole session of two writers at `stamp(5)`, with this attribute.
fn whole(attribute: &Attribute) -> SessionFragment {
    let mut session = Session::new(header(1));
    session.version.insert(stamp(5));
    let mut change = change_of(session.extract(KEY, &VersionVector::new()));
    change.attributes.insert(&name("a"), attribute);
    change
}

fn register() -> Attribute {
    attribute(Some(stamp(5)), AttributeValue::Register(EncodedValue::from("text")))
}

/// Tests rule merge-needs-base (R3): `version` must match the timestamps in the change.
#[test]
fn a_change_with_timestamps_beyond_its_version_is_malformed() {
    let contents = |last: Timestamp| {
        [
            attribute(Some(last), AttributeValue::Absent),
            attribute(Some(last), AttributeValue::Register(EncodedValue::from("text"))),
            attribute(None, counter(last)),
            attribute(None, set(last, last)),
            attribute(None, set(stamp(1), last)),
            attribute(Some(stamp(1)), counter(last)),
        ]
    };
    for (inside, beyond) in contents(stamp(5)).into_iter().zip(contents(stamp(6))) {
        assert!(whole(&inside).is_well_formed(), "{inside:?}");
        assert!(!whole(&beyond).is_well_formed(), "{beyond:?}");
    }
}

#[test]
fn a_change_with_an_unwritten_attribute_is_malformed() {
    let nothing: Json = json!({"elements": [], "changed": []});
    for unwritten in [
        attribute(None, AttributeValue::Absent),
        attribute(None, AttributeValue::Register(EncodedValue::from("text"))),
        attribute(None, AttributeValue::Counter(PnCounter::default())),
        attribute(None, AttributeValue::Set(read(&nothing))),
        attribute(None, set(stamp(5), stamp(4))),
    ] {
        assert!(!whole(&unwritten).is_well_formed(), "{unwritten:?}");
    }
}

#[test]
fn received_names_must_be_in_order() {
    let received = |names: &[&str]| {
        let removed = attribute(Some(stamp(5)), AttributeValue::Absent);
        let attributes: Vec<_> = names.iter().map(|text| (name(text), &removed)).collect();
        serde_json::from_str::<AttributeMap>(&json!(attributes).to_string()).ok()
    };
    assert_eq!(received(&["a", "b"]).map(|attributes| attributes.len()), Some(2));
    assert_eq!(received(&["b", "a"]), None);
    assert_eq!(received(&["a", "a"]), None);
}

#[test]
fn a_whole_session_has_a_header_that_its_version_covers() {
    let mut change = whole(&register());
    change.version = stamp(5).into();
    assert!(!change.is_well_formed(), "the creation is a write");
    let mut change = whole(&register());
    change.header = None;
    assert!(!change.is_well_formed());
    change.base = header(1).created.into();
    assert!(change.is_well_formed());
}

/// Tests rule hard-deadline (T1).
#[test]
fn no_session_and_no_tombstone_lasts_longer_than_thirty_days() {
    let mut change = whole(&register());
    let created = header(1).created.hlc.time();
    for (ms, is_well_formed) in [(0, true), (1, false)] {
        let deadline = created.plus(ABSOLUTE_TIMEOUT_MS_MAX + ms);
        change.header = change
            .header
            .map(|header| session::SessionHeader { hard_deadline: deadline, ..header });
        assert_eq!(change.is_well_formed(), is_well_formed, "{ms} ms more");
        let tombstone = Tombstone { deadline, reason: EndReason::Logout };
        // A tombstone is valid even if the clock of its node is up to a day ahead.
        let now = created.minus(24 * 3_600_000);
        assert_eq!(tombstone.is_well_formed(now), is_well_formed);
    }
    let forever = Tombstone { deadline: Time(u64::MAX), reason: EndReason::Logout };
    assert!(!forever.is_well_formed(created));
}

/// Tests rule refuse-future (H4): the version of a valid change covers its newest timestamp.
#[test]
fn the_newest_time_of_a_change_includes_the_last_access() {
    let mut change = whole(&register());
    assert_eq!(change.newest(), stamp(5).hlc.time());
    change.last_access = change.newest().plus(1);
    assert_eq!(change.newest(), stamp(5).hlc.time().plus(1));
}
