//! Tests of what a failure leaves of a plan.

use std::time::Duration;

use proptest::prelude::*;
use session::AttributeName;

use super::*;
use crate::session::credentials::refresh_token::Validity;

fn user(name: &str) -> UserName {
    UserName::new(name).unwrap()
}

fn add(amount: i64) -> Edit {
    Edit::Add(AttributeName::from_static("count"), amount)
}

fn id(byte: u8) -> SessionId {
    SessionId::from_random([byte; SessionId::BYTES])
}

/// A sign-in with all that can come with it.
fn sign_in(plan: &mut Plan, name: &str) {
    let lifetime = Lifetime { idle_ms: Some(1_000), absolute_ms: None };
    plan.sign_in(user(name), Attributes::Keep, lifetime);
    plan.promised_id = Some(id(1));
    let refresh_token =
        NewRefreshToken::new(id(2).key(), Validity::Fixed(Duration::ZERO), lifetime);
    plan.refresh_token = Some(Box::new(refresh_token));
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Call {
    Edit,
    SignIn(&'static str),
    Renew,
    SignOut,
    EndOthersOf(&'static str),
}

fn calls() -> impl Strategy<Value = Vec<Call>> {
    use Call::*;
    let all = vec![
        Edit,
        SignIn("ada"),
        SignIn("bob"),
        Renew,
        SignOut,
        EndOthersOf("ada"),
        EndOthersOf("bob"),
    ];
    prop::collection::vec(prop::sample::select(all), 0..6)
}

fn plan_of(calls: &[Call]) -> Plan {
    let mut plan = Plan::default();
    for call in calls {
        match call {
            Call::Edit => plan.edit(add(1)),
            Call::SignIn(name) => sign_in(&mut plan, name),
            Call::Renew => plan.renew(true),
            Call::SignOut => plan.sign_out(),
            Call::EndOthersOf(name) => plan.end_others_of = Some(user(name)),
        }
    }
    plan
}

proptest! {
    #[test]
    fn a_failed_request_grants_nothing_and_keeps_what_ends_access(calls in calls()) {
        let ada = user("ada");
        let plan = plan_of(&calls);
        let left = plan.endings(Some(&ada), true);
        let ends_others = plan.end_others_of.as_ref() == Some(&ada);
        let step = match (calls.contains(&Call::SignOut), ends_others) {
            (true, _) => SessionAction::SignOut,
            (false, true) => SessionAction::Renew,
            (false, false) => SessionAction::Keep,
        };
        prop_assert_eq!(left.step, step);
        prop_assert_eq!(left.end_others_of, ends_others.then_some(ada));
        prop_assert!(left.edits.is_empty() && left.promised_id.is_none());
        prop_assert!(left.refresh_token.is_none() && left.lifetime == Lifetime::default());
    }

    #[test]
    fn a_refused_commit_grants_nothing_and_keeps_what_ends_access(calls in calls()) {
        let mut plan = plan_of(&calls);
        let end_others_of = plan.end_others_of.clone();
        plan.give_up(&plan.step.clone());
        let step = if calls.contains(&Call::SignOut) { SessionAction::SignOut } else { SessionAction::Keep };
        prop_assert_eq!(plan.step, step);
        prop_assert_eq!(plan.end_others_of, end_others_of);
        prop_assert!(plan.refresh_token.is_none());
    }
}

#[test]
fn only_a_sign_out_is_retried_after_any_error() {
    let sign_in = plan_of(&[Call::SignOut, Call::SignIn("ada")]).step;
    for (error, is_retried) in [
        (CommitError::Unavailable, true),
        (CommitError::Full, true),
        (CommitError::Unknown, false),
        (CommitError::Gone(None), false),
        (CommitError::TooManySessions, false),
    ] {
        assert!(SessionAction::SignOut.is_retried_after(&error), "{error}");
        for step in [
            &SessionAction::Keep,
            &SessionAction::Renew,
            &SessionAction::Resume(user("ada")),
            &sign_in,
        ] {
            assert_eq!(step.is_retried_after(&error), is_retried, "{step:?} {error}");
        }
    }
}

#[test]
fn a_retry_keeps_the_order_of_edits_and_takes_a_fresh_id() {
    let mut plan = plan_of(&[Call::Edit]);
    plan.retry(vec![add(7)], Some(id(3)));
    assert_eq!((plan.edits, plan.promised_id), (vec![add(7), add(1)], Some(id(3))));
}

#[test]
fn a_step_that_was_planned_during_a_failed_commit_stays() {
    let mut plan = plan_of(&[Call::Renew, Call::SignOut]);
    plan.give_up(&SessionAction::Renew);
    assert_eq!(plan.step, SessionAction::SignOut);
}
