//! Compact batches: any deltas are read as they were written, and invalid ones are refused.

use std::collections::{BTreeMap, BTreeSet};

use proptest::collection::{btree_map, btree_set, vec};
use proptest::option;
use proptest::prelude::*;

use super::*;
use crate::{Attribute, AttributeName, AttributeValue, EncodedValue};

const SENDER: Incarnation = Incarnation(1 << 35);

/// Mostly near the edges of their range, and near the sender.
fn number() -> impl Strategy<Value = u64> + Clone {
    prop_oneof![0..300_u64, u64::MAX - 300.., SENDER.0 - 9..SENDER.0 + 9, any::<u64>()]
}

fn timestamp() -> impl Strategy<Value = Timestamp> {
    (number(), number()).prop_map(|(hlc, writer)| Timestamp {
        hlc: HybridTime(hlc),
        incarnation: Incarnation(writer),
    })
}

/// No write has the time zero.
fn version() -> impl Strategy<Value = VersionVector> {
    let entry = |stamp: Timestamp| (stamp.incarnation, stamp.hlc.next());
    vec(timestamp(), 0..4).prop_map(move |stamps| stamps.into_iter().map(entry).collect())
}

fn value() -> impl Strategy<Value = EncodedValue> {
    vec(any::<u8>(), 0..300).prop_map(EncodedValue::from)
}

fn content() -> impl Strategy<Value = AttributeValue> {
    let counter = |totals: BTreeMap<u64, (u64, u64, u64)>| {
        let entry = |(writer, (hlc, plus, minus))| {
            (Incarnation(writer), WriterTotals { hlc: HybridTime(hlc), plus, minus })
        };
        let entries: Vec<_> = totals.into_iter().map(entry).collect();
        AttributeValue::Counter(entries.try_into().unwrap())
    };
    let set = |(elements, changed): (BTreeMap<_, BTreeSet<_>>, _)| {
        let elements = elements.into_iter().map(|(it, dots)| (it, Vec::from_iter(dots))).collect();
        AttributeValue::Set(OrSet::try_from(Parts { elements, changed }).unwrap())
    };
    prop_oneof![
        Just(AttributeValue::Absent),
        btree_map(number(), (number(), number(), number()), 0..3).prop_map(counter),
        (btree_map(value(), btree_set(timestamp(), 1..3), 0..3), version()).prop_map(set),
        value().prop_map(AttributeValue::Register),
    ]
}

fn delta() -> impl Strategy<Value = Delta> {
    let header = (timestamp(), number(), number(), option::of(".{1,9}")).prop_map(
        |(created, deadline, idle_ms, user)| {
            let user = user.map(|name| UserName::new(name).unwrap());
            SessionHeader { created, hard_deadline: Time(deadline), idle_ms, user }
        },
    );
    let attribute =
        (".{1,5}", option::of(timestamp()), content()).prop_map(|(name, since, content)| {
            (AttributeName::new(name).unwrap(), Attribute { since, content })
        });
    let fragment = (option::of(header), version(), version(), vec(attribute, 0..4), number())
        .prop_map(|(header, base, version, attributes, time)| {
            let (attributes, last_access) = (attributes.into_iter().collect(), Time(time));
            DeltaBody::Fragment(SessionFragment { header, base, version, attributes, last_access })
        });
    let end = (number(), prop::sample::select(&REASONS)).prop_map(|(deadline, reason)| {
        DeltaBody::End(Tombstone { deadline: Time(deadline), reason })
    });
    (any::<[u8; 16]>(), prop_oneof![3 => fragment, 1 => end])
        .prop_map(|(key, body)| Delta { key: SessionKey(key), body })
}

fn encoded(deltas: &[Delta]) -> Vec<u8> {
    let mut bytes = Vec::new();
    encode(deltas, SENDER, &mut bytes);
    bytes
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn any_deltas_are_read_as_they_were_written(deltas in vec(delta(), 0..4)) {
        prop_assert_eq!(decode(&encoded(&deltas), SENDER), Some(deltas));
    }

    #[test]
    fn damaged_bytes_are_refused_or_mean_other_deltas(
        deltas in vec(delta(), 1..3),
        damage in vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let mut bytes = encoded(&deltas);
        prop_assert_eq!(decode(&bytes[..damage[0].0.index(bytes.len())], SENDER), None);
        for (at, byte) in damage {
            *at.get_mut(&mut bytes) = byte;
        }
        if let Some(read) = decode(&bytes, SENDER) {
            prop_assert_eq!(decode(&encoded(&read), SENDER).map(|it| it.len()), Some(read.len()));
        }
    }
}

#[test]
fn what_no_correct_peer_writes_is_refused() {
    let is_read = |body: &[&[u8]]| {
        let bytes = [&[0, 1][..], &[7; 16], &body.concat()].concat();
        decode(&bytes, SENDER).is_some()
    };
    let base = |base: &[u8]| is_read(&[&[FRAGMENT], base, &[0, 0, 0]]);
    let attributes = |bytes: &[u8]| is_read(&[&[FRAGMENT, 0, 0, 0], bytes]);
    let content = |bytes: &[u8]| attributes(&[&[1, 1, b'a'], bytes].concat());
    assert!(is_read(&[&[END, 0, 6]]) && !is_read(&[&[END, 0, 7]]), "a reason");
    assert!(!is_read(&[&[3, 0, 0]]), "a kind of delta");
    assert!(!is_read(&[&[END], &[0x80; 10], &[0, 0]]), "a number of eleven bytes");
    assert!(base(&[2, 0, 4, 2, 4]) && !base(&[2, 2, 4, 0, 4]) && !base(&[2, 0, 4, 0, 8]), "order");
    assert!(!base(&[1, 0, 2]), "a time before 1970");
    assert!(base(&[1, 0, 1, 0xff, 0xff, 3]) && !base(&[1, 0, 1, 0x80, 0x80, 4]), "a counter");
    assert!(attributes(&[2, 1, b'a', ABSENT, 1, b'b', ABSENT]));
    assert!(!attributes(&[2, 1, b'b', ABSENT, 1, b'a', ABSENT]), "names out of order");
    assert!(!attributes(&[2, 1, b'a', ABSENT, 1, b'a', ABSENT]), "a name twice");
    assert!(!attributes(&[1, 0, ABSENT]) && !attributes(&[1, 1, 0xff, ABSENT]), "not a name");
    assert!(!attributes(&[&[1, 0x81, 1][..], &[b'a'; 129], &[ABSENT]].concat()), "a long name");
    assert!(!content(&[4]), "a kind of attribute");
    assert!(content(&[COUNTER, 2, 0, 4, 1, 0, 2, 4, 1, 0]));
    assert!(!content(&[COUNTER, 2, 0, 4, 1, 0, 0, 4, 1, 0]), "a writer twice");
    assert!(content(&[SET, 1, 0, 1, 0, 4, 0]) && !content(&[SET, 1, 0, 0, 0]), "no dot");
}

/// Serde knows every variant, so this fails if a new reason is missing from the list.
#[test]
fn every_end_reason_is_listed_under_its_number() {
    use serde::Deserialize as _;
    use serde::de::value::{Error, U32Deserializer};

    let reason = |number| EndReason::deserialize(U32Deserializer::<Error>::new(number)).ok();
    assert_eq!((0..256).map_while(reason).collect::<Vec<_>>(), REASONS);
    assert!(REASONS.iter().zip(0..).all(|(reason, number)| *reason as u8 == number));
}
