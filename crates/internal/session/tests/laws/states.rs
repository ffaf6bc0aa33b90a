//! Laws of `SessionState::join`: sessions, tombstones and different sessions with one key form a
//! lattice.

use proptest::prelude::*;
use session::{EndReason, Session, SessionState, Tombstone};

use crate::history::{History, Step, config, header, steps};

/// Chooses a state: of the session, of another session with the same key, or a tombstone.
#[derive(Clone, Debug)]
enum Pick {
    Ours(usize),
    Theirs(usize),
    Ended(Tombstone),
}

fn pick() -> impl Strategy<Value = Pick> {
    // `Conflict` only results from merging two sessions.
    let reason =
        prop::sample::select(vec![EndReason::Logout, EndReason::Forced, EndReason::Evicted]);
    // Close to the deadline of the sessions, so that either one can be later.
    let deadline = (0_u64..4).prop_map(|ms| header(0).hard_deadline.plus(ms));
    prop_oneof![
        6 => any::<usize>().prop_map(Pick::Ours),
        2 => any::<usize>().prop_map(Pick::Theirs),
        1 => (deadline, reason)
            .prop_map(|(deadline, reason)| Pick::Ended(Tombstone { deadline, reason })),
    ]
}

/// Two histories, and three of their states.
fn triple() -> impl Strategy<Value = (Vec<Step>, Vec<Step>, [Pick; 3])> {
    (steps(), steps(), [pick(), pick(), pick()])
}

fn states(ours: &[Step], theirs: &[Step], picks: [Pick; 3]) -> [SessionState; 3] {
    let ours = History::of(ours);
    let theirs = History::with_header(&header(2), theirs);
    picks.map(|pick| match pick {
        Pick::Ours(number) => alive(ours.state(number)),
        Pick::Theirs(number) => alive(theirs.state(number)),
        Pick::Ended(end) => SessionState::Ended(end),
    })
}

fn alive(session: &Session) -> SessionState {
    SessionState::Alive(Box::new(session.clone()))
}

fn join(a: &SessionState, b: &SessionState) -> SessionState {
    a.clone().join(b.clone())
}

proptest! {
    #![proptest_config(config())]

    /// Tests rule attribute-join (A2).
    #[test]
    fn merging_is_commutative_associative_and_idempotent(
        (ours, theirs, picks) in triple()
    ) {
        let [a, b, c] = states(&ours, &theirs, picks);
        prop_assert_eq!(join(&a, &b), join(&b, &a), "commutative");
        prop_assert_eq!(join(&a, &join(&b, &c)), join(&join(&a, &b), &c), "associative");
        prop_assert_eq!(join(&a, &a), a, "idempotent");
    }

    /// A merge never brings an ended session back.
    #[test]
    fn merging_never_loses_anything((ours, theirs, picks) in triple()) {
        let [a, b, _] = states(&ours, &theirs, picks);
        let both = join(&a, &b);
        prop_assert_eq!(join(&a, &both), both.clone(), "the join includes a");
        prop_assert_eq!(join(&both, &b), both.clone(), "the join includes b");
        match (&a, &both) {
            (SessionState::Alive(before), SessionState::Alive(after)) => {
                prop_assert!(after.version.covers_all(&before.version));
                prop_assert!(after.last_access >= before.last_access);
                prop_assert_eq!(&after.header, &before.header);
            }
            (_, SessionState::Ended(_)) => {}
            (SessionState::Ended(_), SessionState::Alive(_)) => prop_assert!(false, "resurrected"),
        }
    }

    /// Tests rule extract-on-send (R2): the delta for a node without a copy.
    #[test]
    fn a_whole_delta_is_the_session(ours in steps(), number: usize) {
        let history = History::of(&ours);
        let session = history.state(number);
        let delta = session.extract(crate::history::KEY, &session::VersionVector::new());
        let change = crate::history::change_of(delta);
        prop_assert!(change.is_well_formed());
        prop_assert_eq!(change.into_session(), Some(session.clone()));
    }
}
