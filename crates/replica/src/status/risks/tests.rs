//! Which facts make which risks.

use std::sync::Arc;

use membership_machine::Progress;
use protocol::{Copies, MemberName, MemoryUse, NodeProfile, View};

use super::RiskKind::{
    self, FewCopies, LastCopy, MissingNodes, NoRoom, Seeds, SettingsDiffer, UnevenZones, Unsettled,
};
use super::find::{Facts, differing_settings, find_risks};

pub(super) const TWO: Copies = Copies::Count(std::num::NonZeroU16::new(2).unwrap());

/// n1 in a healthy cluster whose members are half full.
pub(super) fn cluster(members: usize, copies: Copies) -> Facts {
    let names = (1..=members).map(|number| MemberName::from(format!("n{number}").as_str()));
    let profile = Arc::new(NodeProfile {
        memory: MemoryUse { bytes: 50, bytes_max: 100 },
        settings: [("session.max_per_user".into(), "unset".into())].into(),
        ..NodeProfile::default()
    });
    Facts {
        name: "n1".into(),
        view: View::fixed(names.clone(), copies),
        silent: [].into(),
        profiles: names.map(|name| (name, profile.clone())).collect(),
        progress: Progress::default(),
        is_settled: true,
        expect: 1,
        has_empty_seeds_variable: false,
        has_fixed_members: false,
        sessions: 120,
        tombstones: 0,
        is_full: false,
        is_too_small: false,
        has_evicted_users: false,
        withdrawal: None,
        has_log: false,
        log_problem: None,
        certificate: None,
        recent_unavailable: None,
        move_problem: None,
        stop_failure: None,
    }
}

pub(super) fn profile_of_n2(facts: &mut Facts) -> &mut NodeProfile {
    Arc::make_mut(facts.profiles.get_mut(&"n2".into()).unwrap())
}

fn kinds(facts: &Facts) -> Vec<RiskKind> {
    find_risks(facts).iter().map(|risk| risk.kind).collect()
}

#[test]
fn one_copy_is_a_risk_if_more_are_expected() {
    let alone = || cluster(1, Copies::All);
    assert_eq!(kinds(&alone()), [LastCopy]);
    assert_eq!(kinds(&Facts { expect: 2, ..alone() }), [FewCopies, LastCopy]);
    assert_eq!(kinds(&cluster(1, TWO)), [FewCopies, LastCopy]);
    let mut facts = Facts { expect: 2, is_settled: false, ..cluster(1, TWO) };
    assert_eq!(kinds(&facts), [LastCopy], "the other node restarts");
    facts.progress.has_shrunk = true;
    assert_eq!(kinds(&facts), [FewCopies, LastCopy]);
}

#[test]
fn a_stop_loses_data_unless_a_member_or_a_log_takes_it() {
    let mut facts = Facts { is_settled: false, ..cluster(2, Copies::All) };
    assert_eq!(kinds(&facts), []);
    facts.view.members[1].leaving = true;
    assert_eq!(kinds(&facts), [LastCopy]);
    facts.has_log = true;
    assert_eq!(kinds(&facts), [], "all nodes stop, and restore their logs");
    facts.silent.insert("n2".into());
    assert_eq!(kinds(&facts), [LastCopy, Unsettled]);
    facts.sessions = 0;
    assert_eq!(kinds(&facts), [Unsettled]);
    facts.tombstones = 1;
    assert_eq!(kinds(&facts), [LastCopy, Unsettled], "n2 may lack the logout");
}

#[test]
fn a_stop_needs_room_on_the_members_that_get_more_sessions() {
    for (copies, bytes, expected) in
        [(TWO, 64, &[][..]), (TWO, 65, &[NoRoom]), (Copies::All, 89, &[])]
    {
        let mut facts = cluster(3, copies);
        profile_of_n2(&mut facts).memory.bytes = bytes;
        assert_eq!(kinds(&facts), expected, "{bytes}");
    }
}

#[test]
fn a_fixed_member_that_stays_silent_is_missing() {
    let facts = Facts { silent: ["n3".into()].into(), ..cluster(3, Copies::All) };
    assert_eq!(kinds(&facts), [MissingNodes, Unsettled]);
    assert_eq!(kinds(&Facts { is_settled: false, ..facts }), [Unsettled]);
}

#[test]
fn zones_are_a_risk_if_they_overload_a_member() {
    let is_uneven = |zones: &str, copies| {
        let mut facts = cluster(zones.split(',').count(), copies);
        for (member, zone) in facts.view.layouts[0].members.iter_mut().zip(zones.split(',')) {
            member.zone = zone.into();
        }
        kinds(&facts).contains(&UnevenZones)
    };
    for zones in ["a,,,,,", "a,,", "a,b,b,b", "a,b,c,c,c,c,c,c"] {
        assert!(is_uneven(zones, TWO) && !is_uneven(zones, Copies::All), "{zones}");
    }
    for zones in [",,", "a,a,a", "a,b,c", "a,a,b", "a,a,b,b", "a,a,b,c"] {
        assert!(!is_uneven(zones, TWO), "{zones}");
    }
}

#[test]
fn a_difference_is_shown_at_once_and_is_a_risk_if_it_lasts() {
    let mut facts = cluster(3, TWO);
    profile_of_n2(&mut facts).settings.insert("session.max_per_user".into(), "1".into());
    assert_eq!(kinds(&facts), [SettingsDiffer]);
    facts.is_settled = false;
    assert_eq!(kinds(&facts), []);
    assert_eq!(differing_settings(&facts), ["session.max_per_user is 1 on n2 and unset on n1, n3"]);
}

#[test]
fn an_empty_variable_for_the_seeds_is_a_risk_while_the_node_is_alone() {
    let facts = |members| Facts { has_empty_seeds_variable: true, ..cluster(members, Copies::All) };
    assert_eq!(kinds(&facts(1)), [Seeds, LastCopy]);
    assert_eq!(kinds(&facts(2)), []);
}
