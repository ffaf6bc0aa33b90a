//! Laws of commits, and the promises for parallel requests, each with a minimal example.

use proptest::prelude::*;
use session::{
    AttributeKind, AttributeValue, Edit, EditError, EncodedValue, HybridClock, Incarnation,
    Session, SessionFragment, SessionLimits, Time, VersionVector,
};

use crate::history::{Commit, History, KEY, change_of, config, header, name, steps};

fn with_limits(
    commit: &Commit,
    limits: SessionLimits,
) -> Result<Option<SessionFragment>, EditError> {
    commit
        .before
        .make_delta(KEY, &commit.edits, &commit.context, commit.stamp, &limits)
        .map(|delta| delta.map(change_of))
}

/// The commits that changed something, with the session after each.
fn effective(history: &History) -> impl Iterator<Item = (&Commit, &SessionFragment, Session)> {
    history.commits.iter().filter_map(|commit| {
        let change = commit.result.as_ref().ok()?.as_ref()?;
        let mut after = commit.before.clone();
        after.merge(change).expect("the copy covers the base");
        Some((commit, change, after))
    })
}

proptest! {
    #![proptest_config(config())]

    /// Tests rules one-stamp-per-commit (A4) and edits-are-atomic (R5): the delta of a commit
    /// equals the delta that repair would send, with one timestamp.
    #[test]
    fn a_commit_is_one_delta_with_one_timestamp(steps in steps()) {
        for (commit, change, after) in effective(&History::of(&steps)) {
            let mut version = commit.before.version.clone();
            version.insert(commit.stamp);
            prop_assert_eq!(&after.version, &version);
            prop_assert_eq!(&change_of(after.extract(KEY, &commit.before.version)), change);
            prop_assert!(change.is_well_formed());
        }
    }

    #[test]
    fn the_size_limit_is_exact(steps in steps()) {
        for (commit, change, after) in effective(&History::of(&steps)) {
            let bytes = after.size_bytes();
            let at_most = |session_bytes_max| SessionLimits { session_bytes_max, ..SessionLimits::default() };
            prop_assert_eq!(with_limits(commit, at_most(bytes)), Ok(Some(change.clone())));
            let refused = EditError::TooLarge { bytes: bytes as u64, max: bytes as u64 - 1 };
            let expected = if attribute_bytes(&after) > attribute_bytes(&commit.before) {
                Err(refused)
            } else {
                Ok(Some(change.clone()))
            };
            prop_assert_eq!(with_limits(commit, at_most(bytes - 1)), expected);
        }
    }

    #[test]
    fn the_attribute_limit_is_exact(steps in steps()) {
        for (commit, change, after) in effective(&History::of(&steps)) {
            let names = after.attributes.len();
            let at_most = |attributes_max| SessionLimits { attributes_max, ..SessionLimits::default() };
            prop_assert_eq!(with_limits(commit, at_most(names)), Ok(Some(change.clone())));
            let expected = if names > commit.before.attributes.len() {
                Err(EditError::TooManyAttributes { max: names as u64 - 1 })
            } else {
                Ok(Some(change.clone()))
            };
            prop_assert_eq!(with_limits(commit, at_most(names - 1)), expected);
        }
    }
}

/// Size of the attributes in a session.
fn attribute_bytes(session: &Session) -> usize {
    let bare = Session { attributes: session::AttributeMap::default(), ..session.clone() };
    session.size_bytes() - bare.size_bytes()
}

/// A copy, and the clock of its writer.
struct Node {
    session: Session,
    clock: HybridClock,
}

/// Two nodes with the same new session.
fn two_nodes() -> (Node, Node) {
    let node = |incarnation| Node {
        session: Session::new(header(1)),
        clock: HybridClock::new(Incarnation(incarnation)),
    };
    (node(1), node(2))
}

impl Node {
    /// Commits for a request that has seen the current copy.
    fn commit(&mut self, edits: &[Edit]) -> Result<(), EditError> {
        let context = self.session.version.clone();
        self.commit_at(edits, &context)
    }

    fn commit_at(&mut self, edits: &[Edit], context: &VersionVector) -> Result<(), EditError> {
        self.clock.observe(&self.session.version);
        let stamp = self.clock.next_timestamp(Time(0));
        let delta =
            self.session.make_delta(KEY, edits, context, stamp, &SessionLimits::default())?;
        if let Some(delta) = delta {
            self.session.merge(&change_of(delta)).expect("the copy covers the base");
        }
        Ok(())
    }

    fn content(&self, text: &str) -> AttributeValue {
        self.session.content(&name(text))
    }

    fn holds(&self, element: &str) -> bool {
        let AttributeValue::Set(set) = self.content("set") else { return false };
        set.iter().any(|held| held.bytes() == element.as_bytes())
    }

    fn count(&self) -> i64 {
        let AttributeValue::Counter(counter) = self.content("counter") else {
            panic!("a counter was expected");
        };
        counter.value()
    }
}

/// Merges both copies in both directions; they must be equal afterwards.
fn sync(a: &mut Node, b: &mut Node) {
    let there = b.session.clone();
    b.session.join(&a.session).expect("one session");
    a.session.join(&there).expect("one session");
    assert_eq!(a.session, b.session);
}

fn insert(element: &str) -> Edit {
    Edit::Insert(name("set"), element.into())
}

fn remove(element: &str) -> Edit {
    Edit::RemoveElement(name("set"), element.into())
}

fn add(amount: i64) -> Edit {
    Edit::Add(name("counter"), amount)
}

/// Tests rule additions-keep-since (A1): no first addition replaces the other.
#[test]
fn first_additions_at_two_nodes_both_count() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[add(2), insert("x")]).unwrap();
    b.commit(&[add(3), insert("y")]).unwrap();
    sync(&mut a, &mut b);
    assert_eq!(a.count(), 5);
    assert!(a.holds("x") && a.holds("y"));
}

/// Tests rule additions-keep-since (A1): the same holds after a removal of the attribute.
#[test]
fn additions_after_a_removal_both_count() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[add(40), insert("old")]).unwrap();
    a.commit(&[Edit::Remove(name("counter")), Edit::Remove(name("set"))]).unwrap();
    sync(&mut a, &mut b);
    a.commit(&[add(2), insert("x")]).unwrap();
    b.commit(&[add(3), insert("y")]).unwrap();
    sync(&mut a, &mut b);
    assert_eq!(a.count(), 5);
    assert!(a.holds("x") && a.holds("y") && !a.holds("old"));
}

/// Tests rule attribute-join (A2).
#[test]
fn a_set_wins_over_a_concurrent_counter() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[Edit::Add(name("any"), 1)]).unwrap();
    b.commit(&[Edit::Insert(name("any"), "x".into())]).unwrap();
    sync(&mut a, &mut b);
    assert_eq!(a.content("any").kind(), AttributeKind::Set);
}

/// Tests rule attribute-join (A2).
#[test]
fn a_reset_discards_concurrent_additions() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[add(7)]).unwrap();
    sync(&mut a, &mut b);
    a.commit(&[Edit::Reset(name("counter")), add(1)]).unwrap();
    b.commit(&[add(100)]).unwrap();
    sync(&mut a, &mut b);
    assert_eq!(a.count(), 1);
}

/// Tests rule remove-only-seen (A3): the removing request has not seen the concurrent addition.
#[test]
fn a_concurrent_addition_survives_a_removal() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[insert("x"), insert("y")]).unwrap();
    sync(&mut a, &mut b);
    a.commit(&[remove("x"), remove("y")]).unwrap();
    b.commit(&[insert("x")]).unwrap();
    sync(&mut a, &mut b);
    assert!(a.holds("x") && !a.holds("y"));
}

/// Tests rule remove-only-seen (A3): a removal does not affect additions that arrived after the
/// request opened the session.
#[test]
fn a_removal_affects_only_what_its_request_has_seen() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[insert("x")]).unwrap();
    let opened = a.session.version.clone();
    b.commit(&[insert("x")]).unwrap();
    sync(&mut a, &mut b);
    a.commit_at(&[remove("x")], &opened).unwrap();
    assert!(a.holds("x"));
    sync(&mut a, &mut b);
    a.commit(&[remove("x")]).unwrap();
    sync(&mut a, &mut b);
    assert!(!b.holds("x"));
}

/// Tests rule remove-only-seen (A3): the removal also affects the addition in the same commit, and
/// this addition must not have replaced the unseen one.
#[test]
fn adding_and_removing_in_one_commit_keeps_unseen_additions() {
    let (mut a, mut b) = two_nodes();
    let opened = a.session.version.clone();
    b.commit(&[insert("x")]).unwrap();
    sync(&mut a, &mut b);
    a.commit_at(&[insert("x"), insert("y"), remove("x"), remove("y")], &opened).unwrap();
    sync(&mut a, &mut b);
    assert!(a.holds("x") && !a.holds("y"));
}

#[test]
fn a_conditional_write_fails_only_after_a_write_of_another_request() {
    let (mut a, mut b) = two_nodes();
    let text = || name("register");
    let write =
        |expected| Edit::CompareAndSet { name: text(), value: EncodedValue::from("new"), expected };
    let set = Edit::SetRegister(text(), "own".into());
    a.commit(&[write(None), set, write(None)]).unwrap();
    sync(&mut a, &mut b);
    assert_eq!(b.commit(&[write(None)]), Err(EditError::Changed(text())));
    let seen = b.session.attributes.get(&text()).and_then(|text| text.since);
    b.commit(&[write(seen)]).unwrap();
    assert_eq!(a.commit(&[write(seen)]), Ok(()), "a does not know the other write yet");
    sync(&mut a, &mut b);
    assert_eq!(a.commit(&[write(seen)]), Err(EditError::Changed(text())));
}

/// Tests rule edits-are-atomic (R5): the edits before the refused one have no effect either.
#[test]
fn one_refused_edit_refuses_the_commit() {
    let (mut a, _) = two_nodes();
    a.commit(&[add(1)]).unwrap();
    let before = a.session.clone();
    let wrong = Edit::SetRegister(name("counter"), "text".into());
    let error = a.commit(&[add(1), insert("x"), wrong]).unwrap_err();
    let expected = EditError::Kind {
        name: name("counter"),
        is: AttributeKind::Counter,
        wanted: AttributeKind::Register,
    };
    assert_eq!(error, expected);
    assert_eq!(a.session, before);
}

/// An attribute can change its kind after a removal, in the same commit or a later one.
#[test]
fn a_removed_attribute_can_get_another_kind() {
    let (mut a, _) = two_nodes();
    let any = || name("any");
    a.commit(&[Edit::SetRegister(any(), "text".into())]).unwrap();
    a.commit(&[Edit::Remove(any()), Edit::Insert(any(), "x".into())]).unwrap();
    assert_eq!(a.content("any").kind(), AttributeKind::Set);
    a.commit(&[Edit::Remove(any())]).unwrap();
    a.commit(&[Edit::Add(any(), 1)]).unwrap();
    assert_eq!(a.content("any").kind(), AttributeKind::Counter);
}

#[test]
fn edits_that_change_nothing_make_no_delta() {
    let (mut a, _) = two_nodes();
    let stamp = a.clock.next_timestamp(a.session.last_access.plus(1));
    let idle = [Edit::Remove(name("any")), remove("x")];
    let context = a.session.version.clone();
    let delta = a.session.make_delta(KEY, &idle, &context, stamp, &SessionLimits::default());
    assert_eq!(delta, Ok(None));
}

/// Limits apply to new writes, never to merges: every copy of a peer must be mergeable.
#[test]
fn a_copy_above_the_limits_can_be_merged_and_shrink() {
    let (mut a, mut b) = two_nodes();
    a.commit(&[Edit::SetRegister(name("register"), vec![0; 300].into()), add(1)]).unwrap();
    let tight = SessionLimits { attributes_max: 1, session_bytes_max: 200 };
    sync(&mut a, &mut b);
    let context = b.session.version.clone();
    b.clock.observe(&context);
    let mut stamp = |edit: Edit| {
        let stamp = b.clock.next_timestamp(Time(0));
        b.session.make_delta(KEY, &[edit], &context, stamp, &tight)
    };
    assert!(stamp(Edit::SetRegister(name("register"), vec![0; 299].into())).is_ok());
    assert!(stamp(Edit::Remove(name("counter"))).is_ok());
    assert!(matches!(
        stamp(Edit::SetRegister(name("register"), vec![0; 301].into())),
        Err(EditError::TooLarge { max: 200, .. })
    ));
    assert_eq!(stamp(insert("x")), Err(EditError::TooManyAttributes { max: 1 }));
}
