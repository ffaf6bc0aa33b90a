//! The troubleshooting page has the words of every cause of a 503 and of a 403.

use axum::http::StatusCode;
use protocol::UnavailableReason;

use super::same_origin::RefusalCause;
use crate::error::{CommitError, Error, OpenError};

const PAGE: &str = include_str!("../../../../docs/operate/troubleshooting.md");

/// An array with a value of each variant. It does not compile while a variant is missing.
macro_rules! every {
    ($type:ident: $($variant:ident $({ $($fields:tt)* })?),+ $(,)?) => {{
        let _: fn($type) = |value| match value { $($type::$variant { .. })|+ => () };
        [$($type::$variant $({ $($fields)* })?),+]
    }};
}

fn assert_has_row(heading: &str, words: &str) {
    let section = PAGE.split("\n## ").find(|section| section.starts_with(heading)).unwrap();
    assert!(
        section.contains(&format!("\n| `{words}` | ")),
        "add a row with a remedy to \"{heading}\" in docs/operate/troubleshooting.md: `{words}`"
    );
}

#[test]
fn every_cause_of_a_503_has_a_row() {
    let reasons = every!(UnavailableReason:
        SilentMember, AbsentMember, OtherCluster, MergingMembers, Logs, NoAnswer, UncheckedClock,
        WrongClock { cluster_ahead_ms: 2_500, members: 3 }, CatchingUp { members: 2 }, Overloaded,
        FailingDisk, Joining, FirstMember, Paused, NoMajority { reached: 1, members: 3 }, Draining,
        NoCoordinator, NoSecondOwner, SkewedTimestamps, UnprovenLogouts, Withdrawn,
        NoQuorum { reached: 1, counted: 3 }, Yielding,
    );
    for reason in reasons {
        assert_has_row("A request gets 503", &reason.to_string());
    }
    let errors: [Error; 4] = [
        OpenError::Unavailable.into(),
        CommitError::Unavailable.into(),
        CommitError::Unknown.into(),
        CommitError::Full.into(),
    ];
    for error in errors {
        assert_eq!(error.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_has_row("A request gets 503", &error.to_string());
    }
}

#[test]
fn every_cause_of_a_403_has_a_row() {
    for error in [Error::Csrf, Error::CrossOrigin, OpenError::CrossOrigin.into()] {
        assert_eq!(error.status(), StatusCode::FORBIDDEN);
        assert_has_row("A request gets 403", &error.to_string());
    }
    for cause in every!(RefusalCause: OtherSite, OtherSubdomain, HiddenOrigin, OtherHost) {
        let (words, _remedy) = cause.advice().split_once(". ").unwrap();
        assert_has_row("A request gets 403", words);
    }
}
