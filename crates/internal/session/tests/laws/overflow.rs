//! Laws of sessions with an overflow. It begins in the middle of a history, so writers disagree
//! about where a name is stored.

use proptest::prelude::*;
use session::reserved::OVERFLOW;
use session::{
    ATTRIBUTES_MAX, AttributeKind, Edit, EditError, HybridTime, Incarnation, Session,
    SessionLimits, Timestamp,
};

use crate::history::{Commit, History, KEY, NAMES, Step, change_of, config, header, name, steps};

fn histories() -> impl Strategy<Value = Vec<Step>> {
    (steps(), steps(), 0_usize..3).prop_map(|(mut before, after, writer)| {
        before.truncate(before.len() / 4);
        let edits = vec![Edit::Insert(name(OVERFLOW), "".into())];
        [before, vec![Step::Commit { writer, edits, lag: 0, wait_ms: 0 }], after].concat()
    })
}

/// The commits that changed something, each with its last edit of this attribute.
fn last_edits<'h>(history: &'h History, text: &str) -> Vec<(&'h Commit, &'h Edit)> {
    let done = history.commits.iter().filter(|commit| matches!(commit.result, Ok(Some(_))));
    done.filter_map(|commit| {
        Some((commit, commit.edits.iter().rfind(|edit| edit.name().as_str() == text)?))
    })
    .collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 3_000, ..config() })]

    /// Tests rule version-determines-content (R4).
    #[test]
    fn copies_at_equal_versions_are_equal(steps in histories()) {
        let states = History::of(&steps).states;
        for (one, other) in states.iter().flat_map(|one| states.iter().map(move |other| (one, other))) {
            if one.version == other.version {
                prop_assert_eq!(&one.attributes, &other.attributes);
            }
        }
    }

    /// Tests rule overflow-registers (A6).
    #[test]
    fn a_removed_or_replaced_value_never_comes_back(steps in histories()) {
        let history = History::of(&steps);
        for text in NAMES {
            for (commit, edit) in last_edits(&history, text) {
                if !matches!(edit, Edit::Remove(_) | Edit::SetRegister(..)) {
                    continue;
                }
                for state in history.states.iter().filter(|state| state.version.covers(commit.stamp)) {
                    let shown = state.attribute(&name(text));
                    let register = shown.filter(|it| it.content.kind() == AttributeKind::Register);
                    let since = register.and_then(|register| register.since);
                    prop_assert!(since.is_none_or(|since| !commit.before.version.covers(since)));
                }
            }
        }
    }

    /// Tests rule overflow-registers (A6).
    #[test]
    fn the_last_write_wins(steps in histories()) {
        let history = History::of(&steps);
        for (text, state) in NAMES.iter().flat_map(|text| history.states.iter().map(move |state| (text, state))) {
            let edits = last_edits(&history, text).into_iter();
            let covered = edits.filter(|(commit, _)| state.version.covers(commit.stamp));
            if let Some((_, Edit::SetRegister(name, value))) = covered.max_by_key(|(commit, _)| commit.stamp) {
                let expected = (name.clone(), session::AttributeValue::Register(value.clone()));
                prop_assert_eq!(&state.content(name), &expected.1);
                prop_assert!(state.present().any(|attribute| attribute == expected));
            }
        }
    }

    #[test]
    fn a_commit_has_the_same_result_as_without_an_overflow(steps in histories()) {
        for Commit { before, context, stamp, edits, result } in History::of(&steps).commits {
            let visible = NAMES.iter().filter_map(|text| Some((name(text), before.attribute(&name(text))?)));
            let plain = Session { attributes: visible.collect(), ..before.clone() };
            let expected = plain.make_delta(KEY, &edits, &context, stamp, &SessionLimits::default());
            let content = |mut session: Session, change: Option<_>| {
                change.inspect(|change| session.merge_unchecked(change));
                session.present().collect::<Vec<_>>()
            };
            prop_assert_eq!(
                result.map(|change| content(before, change)),
                expected.map(|delta| content(plain, delta.map(change_of)))
            );
        }
    }
}

/// Commits an edit, and before it the one that begins the overflow, if `may_overflow`.
fn commit(session: &mut Session, edit: Edit, may_overflow: bool) -> Result<(), EditError> {
    let limits = SessionLimits::default();
    let begin = session.begin_overflow(&limits).filter(|_| may_overflow);
    let edits: Vec<_> = begin.into_iter().chain([edit]).collect();
    let hlc = HybridTime(session.version.newest().0 + 1);
    let stamp = Timestamp { hlc, incarnation: Incarnation(hlc.0 % 3 + 1) };
    let delta = session.make_delta(KEY, &edits, &session.version, stamp, &limits)?;
    session.merge_unchecked(&change_of(delta.expect("each edit changes something")));
    Ok(())
}

fn set(number: usize) -> Edit {
    Edit::SetRegister(name(&format!("state {number}")), "verifier".into())
}

fn remove(number: usize) -> Edit {
    Edit::Remove(set(number).name().clone())
}

#[test]
fn names_that_come_and_go_do_not_make_a_session_grow() {
    let mut session = Session::new(header(1));
    for round in 0..100_000 {
        commit(&mut session, set(round), true).expect("there is room");
        commit(&mut session, remove(round), true).expect("a removal always works");
    }
    assert_eq!((session.present().count(), session.attributes.len()), (0, 33));
    assert!(session.size_bytes() < 2_000, "{} bytes", session.size_bytes());
    commit(&mut session, Edit::Add(name("visits"), 1), true).expect("counters find a name");
}

#[test]
fn a_session_that_has_used_all_names_recovers_and_keeps_its_limit() {
    let mut session = Session::new(header(1));
    let too_many = Err(EditError::TooManyAttributes { max: ATTRIBUTES_MAX as u64 });
    for number in 0..ATTRIBUTES_MAX {
        commit(&mut session, set(number), false).expect("there is room");
    }
    commit(&mut session, remove(0), false).expect("a removal always works");
    assert_eq!(commit(&mut session, set(1_000), false), too_many);
    assert_eq!(commit(&mut session, set(1_000), true), Ok(()));
    assert_eq!(commit(&mut session, set(1_001), true), too_many);
    assert_eq!(commit(&mut session, set(0), true), too_many);
    assert_eq!(session.to_edits().len(), ATTRIBUTES_MAX);
}
