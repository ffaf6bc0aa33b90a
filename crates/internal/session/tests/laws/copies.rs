//! Laws of copies: a copy equals the merge of the writes that its version covers, whatever happened
//! to the messages.

use proptest::prelude::*;
use session::{AttributeMap, Session, Time};

use crate::history::{History, KEY, NAMES, change_of, config, steps};
use crate::oracle::{ModelValue, Oracle};

proptest! {
    #![proptest_config(config())]

    /// Counters are exact; additions survive concurrent removals; first additions on two nodes both
    /// count; removals delete what their request has seen; of two kinds, the greater wins.
    ///
    /// Tests rules additions-keep-since (A1), attribute-join (A2) and remove-only-seen (A3).
    #[test]
    fn every_copy_equals_the_merge_of_the_writes_it_covers(steps in steps()) {
        let history = History::of(&steps);
        let mut oracle = Oracle::default();
        for commit in &history.commits {
            prop_assert_eq!(
                oracle.record(commit).err(),
                commit.result.as_ref().err().cloned(),
                "the commit has the expected result"
            );
        }
        for state in &history.states {
            for text in NAMES {
                let held = state.attributes.get(&crate::history::name(text));
                let held = held.map_or((None, ModelValue::Absent), |a| (a.since, ModelValue::from(&a.content)));
                prop_assert_eq!(held, oracle.expected(text, &state.version), "{} of {:?}", text, state);
            }
        }
    }

    /// Equality and size do not depend on how the attributes are packed.
    #[test]
    fn repacking_does_not_change_attributes(steps in steps()) {
        for state in &History::of(&steps).states {
            let attributes: AttributeMap = state.attributes.iter().collect();
            prop_assert_eq!(&attributes, &state.attributes);
            let size = Session { attributes, ..state.clone() }.size_bytes();
            prop_assert_eq!(size, state.size_bytes());
        }
    }

    /// Tests rule version-determines-content (R4): holds for all copies at all times, except for
    /// the last access.
    #[test]
    fn copies_at_equal_versions_are_equal(steps in steps()) {
        let history = History::of(&steps);
        let mut known: Vec<Session> = Vec::new();
        for state in &history.states {
            let state = Session { last_access: Time(0), ..state.clone() };
            match known.iter().find(|other| other.version == state.version) {
                Some(other) => prop_assert_eq!(other, &state),
                None => known.push(state),
            }
        }
    }

    /// Tests rule hybrid-clock (H1): a timestamp is later than everything that its writer has seen.
    #[test]
    fn a_timestamp_is_later_than_everything_its_writer_has_seen(steps in steps()) {
        for commit in &History::of(&steps).commits {
            prop_assert!(commit.stamp.hlc > commit.before.version.newest());
            prop_assert!(commit.stamp.hlc > commit.context.newest());
        }
    }

    /// Tests rules extract-on-send (R2) and merge-needs-base (R3): repair needs one delta in each
    /// direction, whatever was lost before.
    #[test]
    fn copies_become_equal_after_one_exchange(steps in steps()) {
        let mut copies = History::of(&steps).copies;
        for _ in 0..2 {
            for from in 0..copies.len() {
                for to in 0..copies.len() {
                    let base = copies[to].version.clone();
                    let change = change_of(copies[from].extract(KEY, &base));
                    prop_assert_eq!(copies[to].merge(&change), Ok(()));
                }
            }
        }
        for copy in &copies {
            prop_assert_eq!(copy, &copies[0]);
        }
    }
}
