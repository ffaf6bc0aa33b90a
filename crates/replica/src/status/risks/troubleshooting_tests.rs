//! The troubleshooting page has the words of every risk.

use protocol::{Copies, MemoryUse, UnavailableReason};
use strum::VariantArray as _;
use transport::CertificateProblem;

use super::RiskKind;
use super::find::{Facts, find_risks};
use super::tests::{TWO, cluster, profile_of_n2};

const PAGE: &str = include_str!("../../../../../docs/operate/troubleshooting.md");

/// The files that word risks. Some of their messages need a disk or a network to occur.
const SOURCES: [&str; 12] = [
    include_str!("find.rs"),
    include_str!("../../cluster/driver/surplus.rs"),
    include_str!("../../cluster/driver/tick.rs"),
    include_str!("../../../../internal/membership-machine/src/progress.rs"),
    include_str!("../../../../internal/membership-machine/src/joining.rs"),
    include_str!("../../config/warnings.rs"),
    include_str!("../../persistence/control.rs"),
    include_str!("../../persistence/folder.rs"),
    include_str!("../../persistence/mod.rs"),
    include_str!("../../../../internal/membership-machine/src/restore_progress.rs"),
    include_str!("../../persistence/writer.rs"),
    include_str!("../../replica/keyspace.rs"),
];

/// The kind and the words of each row in the section "Risks".
fn quotes() -> Vec<(&'static str, &'static str)> {
    let section = PAGE.split("\n## ").find(|section| section.starts_with("Risks")).unwrap();
    let mut quotes = Vec::new();
    for row in section.lines().filter_map(|line| line.strip_prefix("| `")) {
        let cells: Vec<&str> = row.split(" | ").collect();
        assert_eq!(cells.len(), 3, "a row has a kind, words and a remedy: {row}");
        for words in cells[1].split('`').skip(1).step_by(2) {
            quotes.push((cells[0].trim_end_matches('`'), words));
        }
    }
    quotes
}

/// Clusters with all risks that follow from facts alone.
fn troubled_clusters() -> Vec<Facts> {
    let healthy = || cluster(3, TWO);
    let mut clusters = vec![
        Facts { expect: 2, has_empty_seeds_variable: true, ..cluster(1, Copies::All) },
        cluster(1, TWO),
        Facts { silent: ["n3".into()].into(), ..healthy() },
        Facts {
            is_full: true,
            has_evicted_users: true,
            withdrawal: Some(UnavailableReason::Withdrawn),
            ..healthy()
        },
        Facts {
            withdrawal: Some(UnavailableReason::NoQuorum { reached: 1, counted: 3 }),
            ..healthy()
        },
        Facts {
            withdrawal: Some(UnavailableReason::NoMajority { reached: 1, members: 3 }),
            ..healthy()
        },
        Facts { recent_unavailable: Some(UnavailableReason::NoAnswer), ..healthy() },
    ];
    for problem in [
        CertificateProblem::Expired,
        CertificateProblem::Revoked,
        CertificateProblem::NotReloaded,
        CertificateProblem::AuthorityExpired,
    ] {
        clusters.push(Facts { certificate: Some(problem), ..healthy() });
    }
    let mut uneven = healthy();
    uneven.view.layouts[0].members[0].zone = "a".into();
    let profile = profile_of_n2(&mut uneven);
    profile.memory = MemoryUse { bytes: 80, bytes_max: 100 };
    profile.settings.insert("session.max_per_user".into(), "1".into());
    clusters.push(uneven);
    clusters
}

#[test]
fn every_risk_has_a_row() {
    let quotes = quotes();
    for kind in RiskKind::VARIANTS {
        assert!(
            quotes.iter().any(|(label, _)| *label == kind.label()),
            "add a row for `{}` to \"Risks\" in docs/operate/troubleshooting.md",
            kind.label()
        );
    }
    for risk in troubled_clusters().iter().flat_map(find_risks) {
        let label = risk.kind.label();
        assert!(
            quotes.iter().any(|(kind, words)| *kind == label && risk.message.contains(words)),
            "no row for `{label}` in docs/operate/troubleshooting.md quotes: {}",
            risk.message
        );
    }
}

#[test]
fn every_row_quotes_a_real_message() {
    let mut messages = String::new();
    for line in SOURCES.iter().flat_map(|source| source.lines()) {
        // A backslash continues a string on the next line.
        messages += line.trim_start().trim_end_matches('\\');
    }
    for risk in troubled_clusters().iter().flat_map(find_risks) {
        messages += &risk.message;
    }
    for (kind, words) in quotes() {
        assert!(messages.contains(words), "no message of `{kind}` says: {words}");
    }
}
