//! Laws of deltas: a delta has the same effect as the whole state, or no effect.

use proptest::prelude::*;
use session::{HybridTime, Incarnation, MissingBase, Session, VersionVector};

use crate::history::{History, KEY, change_of, config, header, steps};

/// Change of each version entry: removed, lowered by one or two steps, or unchanged.
fn cuts() -> impl Strategy<Value = Vec<Option<u64>>> {
    prop::collection::vec(prop::option::weighted(0.8, 0_u64..4), 4)
}

/// Any version that `session` covers, including versions that no copy ever had.
fn covered(session: &Session, cuts: &[Option<u64>]) -> VersionVector {
    let entries = session.version.iter().zip(cuts);
    let lowered = |(incarnation, hlc): (Incarnation, HybridTime), by: u64| match by {
        0 | 1 => (incarnation, hlc),
        2 => (incarnation, HybridTime(hlc.0 - 1)),
        _ => (incarnation, HybridTime::at(hlc.time().minus(1))),
    };
    entries.filter_map(|(entry, cut)| cut.map(|by| lowered(entry, by))).collect()
}

fn join(a: &Session, b: &Session) -> Session {
    let mut both = a.clone();
    both.join(b).expect("one session");
    both
}

proptest! {
    #![proptest_config(config())]

    /// Tests rules R2 and R3 with any version that the receiver covers.
    #[test]
    fn a_delta_has_the_effect_of_the_whole_state(
        steps in steps(),
        numbers: (usize, usize),
        cuts in cuts(),
    ) {
        let history = History::of(&steps);
        let (receiver, sender) = (history.state(numbers.0), history.state(numbers.1));
        let base = covered(receiver, &cuts);
        prop_assert!(receiver.version.covers_all(&base));
        let change = change_of(sender.extract(KEY, &base));
        prop_assert!(change.is_well_formed());
        let mut merged = receiver.clone();
        prop_assert_eq!(merged.merge(&change), Ok(()));
        prop_assert_eq!(merged, join(receiver, sender));
    }

    /// Tests rule extract-on-send (R2): a delta omits attributes that the receiver has already.
    #[test]
    fn a_delta_for_an_equal_copy_is_empty(
        steps in steps(),
        numbers: (usize, usize),
    ) {
        let history = History::of(&steps);
        let (receiver, sender) = (history.state(numbers.0), history.state(numbers.1));
        let both = join(receiver, sender);
        let change = change_of(sender.extract(KEY, &both.version));
        prop_assert!(change.attributes.is_empty() && change.header.is_none());
        let change = change_of(both.extract(KEY, &sender.version));
        for (name, attribute) in change.attributes.iter() {
            prop_assert_ne!(sender.attributes.get(&name), Some(attribute));
        }
    }

    /// Tests rules merge-needs-base (R3) and edits-are-atomic (R5): a delta takes effect
    /// completely, or not at all.
    #[test]
    fn a_delta_takes_effect_completely_or_not_at_all(steps in steps()) {
        for delivery in &History::of(&steps).deliveries {
            prop_assert!(delivery.change.is_well_formed());
            let builds_on_this = delivery.before.version.covers_all(&delivery.change.base);
            if builds_on_this {
                prop_assert_eq!(delivery.result, Ok(()));
                let latest = delivery.before.last_access.max(delivery.change.last_access);
                prop_assert_eq!(delivery.after.last_access, latest);
                prop_assert_eq!(&delivery.after, &join(&delivery.before, &delivery.whole));
            } else {
                prop_assert_eq!(delivery.result, Err(MissingBase));
                prop_assert_eq!(&delivery.after, &delivery.before);
                prop_assert!(!delivery.is_repair, "a repair delta is based on the receiver's version");
            }
        }
    }

    /// Tests rule merge-needs-base (R3): otherwise a version would hide missing writes, and rule R4
    /// would fail.
    #[test]
    fn versions_are_compared_entry_by_entry(
        steps in steps(),
        numbers: (usize, usize),
    ) {
        let history = History::of(&steps);
        let (a, b) = (&history.state(numbers.0).version, &history.state(numbers.1).version);
        let by_entry = b.iter().all(|(incarnation, hlc)| a.get(incarnation).is_some_and(|held| held >= hlc));
        prop_assert_eq!(a.covers_all(b), by_entry);
        prop_assert_eq!(a.missing_from(b).is_empty(), by_entry);
        let mut both = a.clone();
        both.join(b);
        prop_assert!(both.covers_all(a) && both.covers_all(b));
        for (incarnation, hlc) in both.iter() {
            prop_assert!(a.get(incarnation) == Some(hlc) || b.get(incarnation) == Some(hlc), "nothing extra");
        }
    }
}

/// A touch is the only change that the version does not cover: it updates only the last access.
#[test]
fn a_touch_is_merged_and_never_goes_back() {
    let mut session = Session::new(header(1));
    let before = session.clone();
    let later = before.last_access.plus(60_000);
    for (now, expected) in [(later, later), (later.minus(1), later)] {
        let touch = change_of(before.touch(KEY, now));
        assert!(touch.is_well_formed());
        assert_eq!(session.merge(&touch), Ok(()));
        assert_eq!(session, Session { last_access: expected, ..before.clone() });
    }
}
