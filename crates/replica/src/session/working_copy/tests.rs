//! Tests of the working copy.

use proptest::prelude::*;
use session::AttributeValue;

use super::*;
use crate::session::credentials::refresh_cookie::CookieChange;

const WRITER: Incarnation = Incarnation(1);

fn name(text: &str) -> AttributeName {
    AttributeName::new(text).unwrap()
}

/// A session with earlier writes of another node.
fn stored() -> Data {
    let created = Timestamp { hlc: HybridTime(1), incarnation: WRITER };
    let header = SessionHeader { created, hard_deadline: Time(9), idle_ms: 5, user: None };
    let edits = [
        Edit::SetRegister(name("r"), "old".into()),
        Edit::Add(name("c"), 5),
        Edit::Insert(name("s"), "old".into()),
    ];
    committed(&Data::new(header), &edits, HybridTime(2))
}

/// The result of committing the edits of one request.
fn committed(session: &Data, edits: &[Edit], hlc: HybridTime) -> Data {
    let mut session = session.clone();
    let (key, stamp) = (SessionKey([0; 16]), Timestamp { hlc, incarnation: WRITER });
    let context = session.version.clone();
    let delta = session.make_delta(key, edits, &context, stamp, &SessionLimits::default()).unwrap();
    if let Some(session::Delta { body: DeltaBody::Fragment(change), .. }) = delta {
        session.merge_unchecked(&change);
    }
    session
}

/// The content as a handler can read it.
fn visible(session: &Data) -> Vec<(AttributeName, String)> {
    let text = |content: &AttributeValue| match content {
        AttributeValue::Absent => "absent".to_owned(),
        AttributeValue::Register(value) => format!("{:?}", value.bytes()),
        AttributeValue::Counter(counter) => counter.value().to_string(),
        AttributeValue::Set(set) => {
            format!("{:?}", set.iter().map(session::EncodedValue::bytes).collect::<Vec<_>>())
        }
    };
    let shown = session.present().map(|(name, content)| (name, text(&content)));
    // An empty set reads like an absent one.
    shown.filter(|(_, text)| text != "[]").collect()
}

fn opened() -> WorkingCopy {
    let mut working = WorkingCopy::new(stored(), SessionLimits::default());
    working.found.presence = Presence::Exists { key: SessionKey([1; 16]), id: None };
    working
}

fn edit() -> impl Strategy<Value = Edit> {
    let text = || prop_oneof!["old", "a", "b"];
    let name = || prop_oneof!["r", "c", "s", "n"].prop_map(|text| name(&text));
    prop_oneof![
        (name(), text()).prop_map(|(name, value)| Edit::SetRegister(name, value.as_str().into())),
        name().prop_map(Edit::Remove),
        (name(), -3i64..4).prop_map(|(name, amount)| Edit::Add(name, amount)),
        name().prop_map(Edit::Reset),
        (name(), text()).prop_map(|(name, value)| Edit::Insert(name, value.as_str().into())),
        (name(), text()).prop_map(|(name, value)| Edit::RemoveElement(name, value.as_str().into())),
    ]
}

proptest! {
    /// A handler reads exactly what its commit will write, if there are no concurrent writes. A
    /// login copies the same content.
    #[test]
    fn reads_see_what_the_commit_will_write(edits in prop::collection::vec(edit(), 0..24)) {
        let mut working = opened();
        for edit in edits {
            // An edit of the wrong kind is refused and changes nothing.
            let _ = working.edit(edit);
        }
        let written = committed(&stored(), &working.plan.edits, HybridTime(3));
        prop_assert_eq!(visible(&working.data), visible(&written));
        prop_assert_eq!(working.is_dirty(), !working.plan.edits.is_empty());
        let fresh = Data::new(stored().header);
        let copied = committed(&fresh, &working.data.to_edits(), HybridTime(3));
        prop_assert_eq!(visible(&working.data), visible(&copied));
    }
}

#[test]
fn additions_and_overwrites_become_one_edit() {
    let mut working = opened();
    for number in 0..10 {
        working.edit(Edit::Add(name("c"), number)).unwrap();
        working.edit(Edit::SetRegister(name("r"), "x".into())).unwrap();
    }
    let expected = [Edit::Add(name("c"), 45), Edit::SetRegister(name("r"), "x".into())];
    assert_eq!(working.plan.edits, expected);
}

#[test]
fn edits_without_effect_are_dropped() {
    let mut working = opened();
    working.edit(Edit::Remove(name("n"))).unwrap();
    working.edit(Edit::RemoveElement(name("s"), "a".into())).unwrap();
    assert!(!working.is_dirty());
}

/// Tests rule creator-sets-header (A5): the condition refers to the write that the request has
/// seen, not to its own.
#[test]
fn a_conditional_edit_expects_the_opened_value() {
    let mut working = opened();
    let seen = stored().attributes.get(&name("r")).and_then(|attribute| attribute.since);
    working.edit(Edit::SetRegister(name("r"), "x".into())).unwrap();
    assert_eq!(working.expected(&name("r")), seen);
    assert_eq!(working.expected(&name("n")), None);
}

#[test]
fn edits_survive_a_fresh_copy() {
    let mut working = opened();
    working.edit(Edit::Add(name("c"), 1)).unwrap();
    let newer = committed(&stored(), &[Edit::Add(name("c"), 10)], HybridTime(3));
    working.rebase(newer.clone());
    assert_eq!(visible(&working.data)[0], (name("c"), "16".to_owned()));
    assert_eq!((working.plan.edits.len(), working.found.context), (1, newer.version));
}

#[test]
fn one_request_makes_a_bounded_number_of_edits() {
    let mut working = opened();
    for number in 0..EDITS_MAX {
        let edit = match number % 2 {
            0 => Edit::Remove(name("r")),
            _ => Edit::SetRegister(name("r"), "x".into()),
        };
        working.edit(edit).unwrap();
    }
    let more = working.edit(Edit::Remove(name("r")));
    assert!(matches!(more, Err(WriteError::TooMany { max: EDITS_MAX })), "{more:?}");
}

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

proptest! {
    /// Discarding brings back the opened session, no matter what the request has done.
    #[test]
    fn discarding_brings_back_what_was_opened(
        edits in prop::collection::vec(edit(), 0..24),
        changes in prop::collection::vec(0..5, 0..4),
    ) {
        let mut working = opened();
        let lifetime = Lifetime::default();
        for (number, edit) in edits.into_iter().enumerate() {
            let _ = working.edit(edit);
            match changes.get(number) {
                Some(0) => working.sign_in(user("ada"), None, lifetime),
                Some(1) => working.sign_in(user("bob"), Some(Attributes::Clear), lifetime),
                Some(2) => working.renew(),
                Some(3) => working.sign_out(),
                Some(_) => working.discard(),
                None => {}
            }
        }
        working.discard();
        prop_assert_eq!(visible(&working.data), visible(&stored()));
        prop_assert_eq!((working.is_dirty(), working.user()), (false, None));
    }
}

/// Edits that failed permanently are dropped; edits made during the commit are kept.
#[test]
fn a_refused_commit_drops_only_its_own_edits() {
    let errors = [
        (CommitError::Unavailable, "8", 2),
        (CommitError::Full, "8", 2),
        (CommitError::Unknown, "7", 1),
        (CommitError::Gone(None), "7", 1),
    ];
    for (error, count, left) in errors {
        let mut working = opened();
        working.edit(Edit::Add(name("c"), 1)).unwrap();
        let attempt = working.take_attempt().unwrap().unwrap();
        assert!(!working.is_dirty());
        working.edit(Edit::Add(name("c"), 2)).unwrap();
        working.note_failure(attempt.undo, &error, |_| unreachable!("no id is promised"));
        assert_eq!(visible(&working.data)[0], (name("c"), count.to_owned()), "{error}");
        assert_eq!(working.plan.edits.len(), left, "{error}");
        working.discard();
        assert_eq!(visible(&working.data), visible(&stored()), "{error}");
    }
}

/// Two tasks of one request: one signs out while the sign-in of the other is in progress.
#[test]
fn a_sign_out_during_a_sign_in_is_not_lost() {
    let mut working = opened();
    working.sign_in(user("ada"), None, Lifetime::default());
    let attempt = working.take_attempt().unwrap().unwrap();
    working.sign_out();
    let created = Timestamp { hlc: HybridTime(9), incarnation: WRITER };
    let Action::Create(new) = attempt.action else { panic!("a sign-in creates a session") };
    let header = SessionHeader { created, hard_deadline: Time(9), idle_ms: 5, user: new.user };
    let fresh = SessionId::from_random([2; 32]);
    working.note_creation(&new.step, fresh.key(), fresh.clone(), header, created.into());
    let next = working.take_attempt().unwrap().unwrap();
    assert!(matches!(next.action, Action::End { key, .. } if key == fresh.key()));
}

/// Two tasks of one request: one leaves the session while a commit of the other is refused.
#[test]
fn a_refused_commit_does_not_bring_back_attributes_that_were_left_meanwhile() {
    let sign_in_empty = |working: &mut WorkingCopy| {
        working.sign_in(user("bob"), Some(Attributes::Clear), Lifetime::default());
    };
    let sign_out_and_in = |working: &mut WorkingCopy| {
        working.sign_out();
        working.sign_in(user("bob"), None, Lifetime::default());
    };
    for leave in [WorkingCopy::sign_out, sign_in_empty, sign_out_and_in] {
        let mut working = opened();
        working.edit(Edit::Add(name("c"), 1)).unwrap();
        let attempt = working.take_attempt().unwrap().unwrap();
        leave(&mut working);
        working.note_failure(attempt.undo, &CommitError::Unknown, |_| {
            unreachable!("no id is promised")
        });
        assert_eq!(visible(&working.data), []);
        working.discard();
        assert_eq!(visible(&working.data), visible(&stored()));
    }
}

fn signed_in_as(name: &str) -> WorkingCopy {
    let mut working = opened();
    working.data.header.user = Some(user(name));
    working
}

/// Two tasks of one request sign the same user in, and the commit of the first fails.
#[test]
fn a_repeated_sign_in_never_inherits_the_attributes_of_another_user() {
    let mut working = signed_in_as("ada");
    working.sign_in(user("bob"), None, Lifetime::default());
    let attempt = working.take_attempt().unwrap().unwrap();
    working.sign_in(user("bob"), None, Lifetime::default());
    working
        .note_failure(attempt.undo, &CommitError::Unknown, |_| unreachable!("no id is promised"));
    assert_eq!((working.user(), working.is_dirty()), (Some(&user("ada")), false));
}

#[test]
fn an_edit_that_no_longer_fits_does_not_keep_other_devices_signed_in() {
    let mut working = signed_in_as("ada");
    working.sign_out_others();
    working.edit(Edit::Add(name("n"), 1)).unwrap();
    let other_kind = Edit::SetRegister(name("n"), "x".into());
    let newer = committed(&signed_in_as("ada").data, &[other_kind], HybridTime(3));
    assert!(matches!(working.try_rebase(newer), Err(CommitError::Refused(_))));
    assert_eq!((working.plan.end_others_of, working.plan.edits), (Some(user("ada")), vec![]));
}

#[test]
fn other_devices_are_signed_out_although_the_request_fails_after_its_own_sign_out() {
    let mut working = signed_in_as("ada");
    working.sign_out_others();
    working.sign_out();
    working.take_attempt().unwrap().unwrap();
    working.note_end(None);
    working.limit_to(Scope::Endings);
    assert_eq!(working.take_attempt().unwrap().unwrap().end_others_of, Some(user("ada")));
}

/// The reply after a sign-in that is committed, and a last commit with this error.
fn reply_after_sign_in(error: Option<&CommitError>, plan: fn(&mut WorkingCopy)) -> ClientChanges {
    let mut working = opened();
    let header = SessionHeader { user: Some(user("ada")), ..stored().header };
    let id = SessionId::from_random([2; 32]);
    working.note_creation(&SessionAction::Keep, id.key(), id, header, stored().version);
    plan(&mut working);
    working.note_answer(error);
    working.take_changes(error, Time(1))
}

#[test]
fn a_saved_id_reaches_the_client_whatever_fails_later() {
    for error in [None, Some(&CommitError::Unavailable), Some(&CommitError::Gone(None))] {
        let reply = reply_after_sign_in(error, WorkingCopy::renew);
        assert_eq!(reply.id, CookieChange::Set(SessionId::from_random([2; 32])));
        assert!(matches!(reply.version_token, CookieChange::Set(_)));
    }
}

#[test]
fn a_failed_sign_out_still_deletes_the_cookies() {
    let reply = reply_after_sign_in(Some(&CommitError::Unavailable), WorkingCopy::sign_out);
    assert_eq!((reply.id, reply.version_token), (CookieChange::Delete, CookieChange::Delete));
}

#[test]
fn a_session_that_has_ended_elsewhere_leaves_the_cookies_alone() {
    let reply = opened().take_changes(Some(&CommitError::Gone(None)), Time(1));
    assert_eq!((reply.id, reply.version_token), (CookieChange::Keep, CookieChange::Keep));
}
