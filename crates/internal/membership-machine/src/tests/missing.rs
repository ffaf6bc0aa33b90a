//! When the member a reports other nodes as missing, and when each report ends.

use std::net::SocketAddr;

use protocol::MembershipCommand;

use super::founding::Lookup::{self, Fails, Lists};
use super::founding::{at, found, found_after, refused, start_with};
use super::node::{Node, after, cluster, local, settings, voter};
use crate::Answer::{Closed, Silent};
use crate::joining::join;
use crate::missing_nodes::{ALONE_REPORT_MIN, FAILED_MAX};
use crate::{Progress, ROLLOUT_GRACE};

/// `cluster.return_within` of these nodes, in seconds.
const RETURN_WITHIN: u64 = 60;

/// The leader of these members, once it has asked its seeds.
fn leader_of(members: &[&'static str], seeds: &[Lookup]) -> Node {
    let mut node = start_with(local("a"), settings(), seeds, &members[1..]);
    let snapshot = cluster(1, members);
    node.machine.handle_voter(Some(voter(snapshot.group, true)));
    node.commit(&snapshot);
    node.tick();
    node
}

fn listing(names: &[&str]) -> [Lookup; 1] {
    [Lists(names.iter().map(|name| at(name)).collect())]
}

fn fail(node: &mut Node, name: &str) {
    let incarnation = node.incarnation_of(name);
    node.disconnect(name);
    let remove = MembershipCommand::Remove { incarnation, accept_loss: true };
    node.commit(&after(node.snapshot(), &remove));
}

fn start(node: &mut Node, name: &'static str) {
    node.peers.insert(name, Default::default());
    node.commit(&after(node.snapshot(), &join(&local(name))));
}

fn progress_after(node: &mut Node, seconds: u64) -> Progress {
    node.tick();
    node.run_for(seconds);
    node.machine.poll_progress(|| None)
}

fn is_all_well(progress: &Progress) -> bool {
    progress.missing.is_empty()
        && progress.remembered.is_empty()
        && progress.isolation.is_none()
        && !progress.has_shrunk
}

#[test]
fn a_failed_member_is_missing_while_a_seed_lists_it() {
    let mut node = leader_of(&["a", "b", "c"], &listing(&["a", "b", "c"]));
    fail(&mut node, "c");
    node.machine.handle_found(found(&[Lists(vec![at("a"), at("b"), Closed])]));
    assert!(progress_after(&mut node, 1).missing.is_empty(), "it may restart");
    assert_eq!(progress_after(&mut node, 5 * RETURN_WITHIN).missing, ["c at 192.0.2.3:7"]);
    node.machine
        .handle_found(found_after(found(&[Lists(vec![at("a"), at("b"), Closed])]), &[Fails]));
    assert_eq!(progress_after(&mut node, 1).missing, ["c at 192.0.2.3:7"], "DNS says nothing");
    node.machine.handle_found(found(&listing(&["a", "b"])));
    assert!(is_all_well(&progress_after(&mut node, 0)));
}

#[test]
fn a_member_that_no_seed_lists_is_forgotten_after_return_within() {
    for (members, seeds) in [
        (&["a", "b", "c", "d"][..], &["a", "b", "c"][..]),
        (&["a", "b", "c", "d", "e", "f"], &["a", "b", "c"]),
        (&["a", "b", "c", "d"], &["a"]),
    ] {
        let mut node = leader_of(members, &listing(seeds));
        for name in &members[3..] {
            fail(&mut node, name);
        }
        let missing = progress_after(&mut node, RETURN_WITHIN - 1).missing;
        assert_eq!(missing.len(), members.len() - 3);
        assert!(is_all_well(&progress_after(&mut node, 1)), "{members:?}, {seeds:?}");
    }
}

#[test]
fn a_member_is_not_missing_if_its_replacement_has_joined_before_or_after_its_removal() {
    for (members, joins_first) in
        [(&["a", "b", "c"][..], true), (&["a", "b", "c"], false), (&["a", "c"], true)]
    {
        let mut node = leader_of(members, &listing(&["a"]));
        if joins_first {
            start(&mut node, "d");
        }
        fail(&mut node, "c");
        if !joins_first {
            start(&mut node, "d");
        }
        assert!(is_all_well(&progress_after(&mut node, 0)), "{members:?}, {joins_first}");
    }
}

#[test]
fn half_of_a_cluster_that_the_seeds_omit_is_missing_until_an_operator_forgets_it() {
    let mut node = leader_of(&["a", "b", "c", "d"], &listing(&["a"]));
    fail(&mut node, "c");
    fail(&mut node, "d");
    let progress = progress_after(&mut node, 5 * RETURN_WITHIN);
    assert_eq!(progress.missing.len(), 2);
    assert!(!node.machine.forget("192.0.2.2:7".to_owned()), "b is a member");
    for address in progress.remembered.into_keys() {
        assert!(node.machine.forget(address));
    }
    assert!(is_all_well(&progress_after(&mut node, RETURN_WITHIN)));
}

#[test]
fn a_node_that_a_failure_has_left_alone_says_so_long_enough_for_an_alert() {
    let mut node = leader_of(&["a", "b"], &listing(&["a", "b"]));
    fail(&mut node, "b");
    node.machine.handle_found(found(&listing(&["a"])));
    let progress = progress_after(&mut node, ALONE_REPORT_MIN.as_secs() - 1);
    assert!(progress.has_shrunk && progress.missing.is_empty());
    assert!(is_all_well(&progress_after(&mut node, 1)));
}

#[test]
fn a_member_that_has_left_is_not_missing() {
    let mut node = leader_of(&["a", "b"], &listing(&["a", "b"]));
    let incarnation = node.incarnation_of("b");
    node.commit(&after(node.snapshot(), &MembershipCommand::Drain { incarnation }));
    fail(&mut node, "b");
    let silent = found(&[Lists(vec![at("a"), Silent])]);
    for results in [silent.clone(), found_after(silent, &[Fails])] {
        node.machine.handle_found(results);
        let progress = progress_after(&mut node, RETURN_WITHIN);
        assert!(progress.missing.is_empty() && !progress.has_shrunk);
    }
}

#[test]
fn a_seed_that_has_never_answered_is_missing_until_an_operator_forgets_it() {
    for (seeds, address) in [
        (vec![Lists(vec![at("a"), Silent])], "192.0.2.2:7"),
        (vec![Lists(vec![at("a")]), Fails], "seed1:7"),
    ] {
        let mut node = leader_of(&["a"], &seeds);
        let progress = progress_after(&mut node, 0);
        assert!(progress.missing.is_empty() && progress.isolation.is_some());
        assert_eq!(progress_after(&mut node, ROLLOUT_GRACE.as_secs()).missing, [address]);
        assert!(node.machine.forget(address.to_owned()));
        assert!(is_all_well(&progress_after(&mut node, RETURN_WITHIN)));
    }
}

/// Tests rule withdraw-on-proof (G13): only a node that expects others may withdraw.
#[test]
fn a_node_expects_failed_members_and_unanswered_seeds_at_once() {
    let mut node = leader_of(&["a", "b", "c"], &listing(&["a", "b", "c"]));
    fail(&mut node, "c");
    node.machine.handle_found(found(&[Lists(vec![at("a"), at("b"), Silent])]));
    progress_after(&mut node, 0);
    assert_eq!(node.machine.census().expected, 3);

    for (seeds, expected) in [
        (Lists(vec![at("a")]), 1),
        (Lists(vec![at("a"), Silent, Silent]), 3),
        (Lookup::NoSuchName, 2),
    ] {
        let mut node = leader_of(&["a"], &[seeds]);
        progress_after(&mut node, 0);
        assert_eq!(node.machine.census().expected, expected);
    }
}

#[test]
fn a_forgotten_address_counts_again_once_a_node_has_answered_there() {
    let mut node = leader_of(&["a"], &[Lists(vec![at("a"), Silent])]);
    assert!(node.machine.forget("192.0.2.2:7".to_owned()));
    node.machine.handle_found(found(&listing(&["a", "b"])));
    start(&mut node, "b");
    node.tick();
    fail(&mut node, "b");
    node.machine.handle_found(found(&[Lists(vec![at("a"), Silent])]));
    assert_eq!(progress_after(&mut node, 5 * RETURN_WITHIN).missing, ["b at 192.0.2.2:7"]);
}

#[test]
fn a_stranger_at_a_retired_seed_is_reported_if_it_lasts() {
    let mut node = leader_of(&["a", "b", "c"], &listing(&["a", "b", "c"]));
    fail(&mut node, "c");
    assert!(node.machine.forget("192.0.2.3:7".to_owned()));
    assert!(is_all_well(&progress_after(&mut node, RETURN_WITHIN)));
    node.machine.handle_found(found(&[Lists(vec![at("a"), at("b"), refused()])]));
    assert!(is_all_well(&progress_after(&mut node, 1)), "DNS may lag behind");
    let risk = progress_after(&mut node, ROLLOUT_GRACE.as_secs()).isolation.unwrap();
    assert!(risk.contains("a foreign seed") && risk.contains("another secret"), "{risk}");
    node.machine.handle_found(found(&listing(&["a", "b"])));
    assert!(is_all_well(&progress_after(&mut node, 0)));
}

#[test]
fn a_lasting_fault_of_dns_is_reported_although_the_addresses_are_kept() {
    let seeds = listing(&["a", "b"]);
    let mut node = leader_of(&["a", "b"], &seeds);
    node.machine.handle_found(found_after(found(&seeds), &[Fails]));
    let risk = progress_after(&mut node, ROLLOUT_GRACE.as_secs()).isolation.unwrap();
    assert!(risk.contains("cannot resolve"), "{risk}");
}

#[test]
fn a_load_balancer_as_the_only_seed_is_reported_if_it_lasts() {
    let mut node = leader_of(&["a", "b"], &listing(&["b"]));
    assert_eq!(progress_after(&mut node, 1).isolation, None, "DNS may lag behind");
    let risk = progress_after(&mut node, ROLLOUT_GRACE.as_secs()).isolation.unwrap();
    assert!(risk.contains("headless Service"), "{risk}");
    node.machine.handle_found(found(&listing(&["a"])));
    assert!(is_all_well(&progress_after(&mut node, 0)));
}

#[test]
fn a_node_remembers_only_the_latest_failures() {
    let mut node = leader_of(&["a"], &[]);
    for number in 0..FAILED_MAX + 1 {
        let mut other = local("b");
        other.name = format!("n{number}").as_str().into();
        other.address = format!("n{number}:7");
        node.commit(&after(node.snapshot(), &join(&other)));
        fail(&mut node, &other.name.0);
    }
    let remembered = node.machine.poll_progress(|| None).remembered;
    assert_eq!(remembered.len(), FAILED_MAX);
    assert!(!remembered.contains_key("n0:7"));
}

/// Tests rule serve-with-quorum (G14).
#[test]
fn a_failed_member_counts_for_a_majority_until_an_operator_gives_it_up() {
    let mut node = leader_of(&["a", "b", "c"], &listing(&["a", "b", "c"]));
    fail(&mut node, "c");
    node.tick();
    assert_eq!(node.machine.census().size, 3);
    node.machine.give_up_missing_nodes();
    assert_eq!(node.machine.census().size, 2);
}

/// Tests rule regain-quorum (G16).
#[test]
fn no_such_name_is_an_answer_of_the_seeds_and_a_timeout_is_none() {
    for (seeds, have_answered) in [
        (vec![Lists(vec![at("a"), at("b"), Closed])], true),
        (vec![Lookup::NoSuchName], true),
        (vec![Fails], false),
        (vec![Lists(vec![at("a"), Silent])], false),
        (vec![Lists(vec![at("a"), at("b"), at("c")])], false),
        (vec![], false),
    ] {
        let node = leader_of(&["a", "b"], &seeds);
        let listing = node.machine.census().seeds;
        assert_eq!(listing.have_all_answered, have_answered, "{listing:?}");
    }
}

/// Tests rule regain-quorum (G16).
#[test]
fn an_ip_family_that_a_firewall_drops_is_not_silent() {
    let mut node = leader_of(&["a", "b"], &listing(&["a", "b"]));
    let mut results = found(&listing(&["a", "b"]));
    let dropped = (1..=3).map(|host| SocketAddr::from(([0x2001, 0xdb8, 0, 0, 0, 0, 0, host], 7)));
    results.resolved.get_mut("seed0:7").expect("the seed").extend(dropped);
    node.machine.handle_found(results);
    assert!(node.machine.census().seeds.have_all_answered);
}
