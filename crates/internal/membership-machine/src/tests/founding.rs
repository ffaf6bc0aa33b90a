//! What a starting node finds, and after how many seconds it founds a cluster. Tests rules
//! lowest-name-founds (G1) and no-second-cluster (G11).

use std::net::SocketAddr;

use protocol::persistence::LogReport;
use session::Time;

use super::node::{Node, Peer, cluster, local, settings};
use crate::Answer::{Closed, SameName, Silent};
use crate::{Action, Answer, LocalNode, LookupError, SearchResults, Settings};

/// `cluster.return_within` of these nodes, in seconds.
const RETURN_WITHIN: u64 = 60;

/// A node that has not founded a cluster after this many seconds never does.
const WATCHED_FOR: u64 = 5 * RETURN_WITHIN;

/// What the name server says about one seed.
#[derive(Clone)]
pub(super) enum Lookup {
    /// The addresses 192.0.2.1, 192.0.2.2 and so on, with these answers.
    Lists(Vec<Answer>),
    NoSuchName,
    Fails,
}

use Lookup::{Fails, Lists, NoSuchName};

pub(super) fn at(name: &str) -> Answer {
    Answer::Node(name.into())
}

pub(super) fn refused() -> Answer {
    Answer::Refused("another secret".to_owned())
}

pub(super) fn found(lookups: &[Lookup]) -> SearchResults {
    found_after(SearchResults::default(), lookups)
}

pub(super) fn found_after(mut found: SearchResults, lookups: &[Lookup]) -> SearchResults {
    for (number, lookup) in lookups.iter().enumerate() {
        let mut addresses = Vec::new();
        if let Lists(answers) = lookup {
            for (answer, host) in answers.iter().zip(1..) {
                let address = SocketAddr::from(([192, 0, 2, host], 7));
                found.record_answer(address, answer.clone(), None);
                addresses.push(address);
            }
        }
        let resolved = match lookup {
            Lists(_) => Ok(addresses),
            NoSuchName => Err(LookupError { message: "unknown".to_owned(), is_definite: true }),
            Fails => Err(LookupError { message: "SERVFAIL".to_owned(), is_definite: false }),
        };
        found.record_lookup(format!("seed{number}:7"), resolved);
    }
    found
}

/// The node b, which has a link with the nodes in `reached`.
fn start(lookups: &[Lookup], reached: &[&'static str], expect: usize) -> Node {
    let own = LocalNode { address: "192.0.2.99:7".to_owned(), ..local("b") };
    start_with(own, Settings { expect, ..settings() }, lookups, reached)
}

pub(super) fn start_with(
    local: LocalNode,
    mut settings: Settings,
    lookups: &[Lookup],
    reached: &[&'static str],
) -> Node {
    let found = found(lookups);
    settings.seeds = (0..lookups.len()).map(|number| format!("seed{number}:7")).collect();
    let mut node = Node::with(local, settings);
    node.machine.handle_found(found);
    node.peers = reached.iter().map(|name| (*name, Peer::default())).collect();
    node
}

fn seconds_to_found(node: &mut Node) -> Option<u64> {
    node.tick();
    for seconds in 0..WATCHED_FOR {
        if node.machine.snapshot().is_some() {
            return Some(seconds);
        }
        node.run_for(1);
    }
    None
}

fn wait(lookups: &[Lookup], reached: &[&'static str]) -> Option<u64> {
    seconds_to_found(&mut start(lookups, reached, 1))
}

/// Like [`start`], without `cluster.expect`.
fn start_by_default(lookups: &[Lookup], reached: &[&'static str], ran_alone: bool) -> Node {
    let own = LocalNode { address: "192.0.2.99:7".to_owned(), ran_alone, ..local("b") };
    let settings = Settings { expect: 1, is_expect_set: false, ..settings() };
    start_with(own, settings, lookups, reached)
}

fn waits_for(node: &mut Node) -> String {
    node.machine.poll_progress(|| None).waits_for.unwrap()
}

/// Tests rule log-keeps-list (G17).
#[test]
fn nodes_that_need_a_quorum_found_with_two_thirds_of_their_seeds_or_with_their_list() {
    for (silent, holds_list, founds) in [(1, false, true), (2, false, false), (5, true, true)] {
        let answers = [vec![at("b"), at("c"), at("d")], vec![Silent; silent]].concat();
        let mut node = start_by_default(&[Lists(answers)], &["c", "d"], false);
        (node.needs_quorum, node.holds_list) = (true, holds_list);
        assert_eq!(seconds_to_found(&mut node).is_some(), founds, "{silent} are silent");
    }
}

#[test]
fn evidence_holds_a_node_back_while_it_lasts() {
    for (lookups, remedy) in [
        (vec![Lists(vec![at("b"), refused()])], "deploy the earlier cluster.secret"),
        (vec![Lists(vec![at("b"), refused()])], "at 192.0.2.2:7. If that is another service"),
        (vec![Lists(vec![at("b"), SameName])], "give each node its own node.name"),
        (vec![Lists(vec![at("b"), at("c")])], "see the log of c"),
    ] {
        let mut node = start(&lookups, &[], 1);
        assert_eq!(seconds_to_found(&mut node), None, "{remedy}");
        assert!(waits_for(&mut node).contains(remedy), "{}", waits_for(&mut node));
        node.machine.handle_found(found(&[Lists(vec![at("b"), Silent]), NoSuchName]));
        assert_eq!(seconds_to_found(&mut node), Some(10), "the seeds get time to answer");
    }
}

#[test]
fn a_fault_of_dns_does_not_release_nodes_that_were_refused() {
    for (lookup, expected) in [(Fails, None), (NoSuchName, Some(20))] {
        let seeds = [Lists(vec![at("b"), at("c"), refused(), refused()])];
        let mut node = start(&seeds, &["c"], 2);
        node.run_for(2 * RETURN_WITHIN);
        node.machine.handle_found(found_after(found(&seeds), &[lookup]));
        assert_eq!(seconds_to_found(&mut node), expected);
    }
}

#[test]
fn a_wrong_port_for_the_own_machine_is_evidence() {
    let own = LocalNode { address: "192.0.2.1:8".to_owned(), ..local("b") };
    let settings = Settings { expect: 1, ..settings() };
    let mut node = start_with(own, settings, &[Lists(vec![Closed, Closed])], &[]);
    assert_eq!(seconds_to_found(&mut node), None);
    assert!(waits_for(&mut node).contains("Correct the port"));
}

#[test]
fn nodes_outvote_a_stranger_and_do_so_sooner_with_sessions_on_disk() {
    let seeds = [Lists(vec![at("b"), at("c"), refused()])];
    for (sessions, reached, expected) in
        [(0, &["c"][..], Some(RETURN_WITHIN)), (5, &["c"], Some(10)), (5, &[], None)]
    {
        let mut node = start(&seeds, reached, 1);
        node.log_report = Some(LogReport { sessions, ..LogReport::default() });
        node.machine.handle_log_report(node.log_report.clone());
        assert_eq!(seconds_to_found(&mut node), expected, "{sessions} sessions, {reached:?}");
    }
}

/// Kubernetes adds a quarter of the pods, rounded up, and replaces a quarter, rounded down.
#[test]
fn a_default_rollout_with_a_wrong_secret_stalls() {
    for pods in 1..=9_usize {
        let new = &["b", "c", "d", "e", "f"][..pods.div_ceil(4) + pods / 4];
        let mut answers = vec![refused(); pods - pods / 4];
        answers.extend(new.iter().map(|name| at(name)));
        assert_eq!(wait(&[Lists(answers)], &new[1..]), None, "{pods} pods");
    }
}

#[test]
fn the_own_address_is_no_silent_node() {
    let settings = Settings { expect: 1, ..settings() };
    let seeds = [Lists(vec![Silent, Silent, at("c")])];
    assert_eq!(seconds_to_found(&mut start_with(local("b"), settings, &seeds, &["c"])), Some(10));
}

fn expects_other_cluster(node: &mut Node) -> bool {
    node.actions.clear();
    node.tick();
    node.has(|it| matches!(it, Action::ExpectOtherCluster(time) if !time.is_zero()))
}

/// Tests rule unknown-is-not-absent (V16).
#[test]
fn a_founder_waits_for_its_seeds_only_once_and_only_until_they_answer() {
    for (lookup, reached, waits) in [
        (Lists(vec![at("b"), Silent]), &[][..], false),
        (Lists(vec![at("c")]), &["c"], false),
        (Lists(vec![at("b"), at("c"), Silent]), &["c"], true),
        (NoSuchName, &[], true),
    ] {
        let mut node = start(&[lookup], reached, 1);
        seconds_to_found(&mut node).unwrap();
        assert_eq!(expects_other_cluster(&mut node), waits);
        node.machine.handle_found(found(&[Lists(vec![at("b"), at("d")])]));
        assert_eq!(expects_other_cluster(&mut node), waits, "d has no link yet");
        node.peers.insert("d", Peer::default());
        assert!(!expects_other_cluster(&mut node));
    }
}

#[test]
fn a_log_with_another_key_holds_a_node_back_until_it_has_expired() {
    let own = LocalNode { foreign_log_expires: Some(Time(200_000)), ..local("b") };
    let settings = Settings { expect: 1, ..settings() };
    let mut node = start_with(own, settings, &[Lists(vec![at("b")])], &[]);
    assert_eq!(seconds_to_found(&mut node), Some(200));
}

#[test]
fn by_default_a_node_that_may_be_cut_off_from_most_nodes_founds_nothing() {
    for (lookups, reached, cause) in [
        (vec![NoSuchName], &[][..], "neither itself nor another"),
        (vec![Fails], &[], "neither itself nor another"),
        (vec![Lists(vec![Closed, Closed])], &[], "neither itself nor another"),
        (vec![Lists(vec![at("b"), Silent, Silent])], &[], "more seeds are unreachable"),
        (vec![Lists(vec![at("b")]), Fails, Fails], &[], "more seeds are unreachable"),
        (vec![Lists(vec![at("b"), at("c"), Silent, Silent, Silent])], &["c"], "more seeds"),
    ] {
        let mut node = start_by_default(&lookups, reached, false);
        assert_eq!(seconds_to_found(&mut node), None, "{cause}");
        let text = waits_for(&mut node);
        for words in [cause, "cluster.expect = 1", "members recover --yes"] {
            assert!(text.contains(words), "{text}");
        }
        assert!(node.machine.force_recovery([].into()).is_ok(), "{cause}");

        assert!(wait(&lookups, reached).is_some(), "with cluster.expect = 1: {cause}");
        let mut ran_alone = start_by_default(&lookups, reached, true);
        assert_eq!(seconds_to_found(&mut ran_alone), wait(&lookups, reached), "{cause}");
    }
}

#[test]
fn by_default_half_of_the_seeds_found_a_cluster() {
    for (lookups, reached, expected) in [
        (vec![], &[][..], 2),
        (vec![Lists(vec![at("b")])], &[], 0),
        (vec![Lists(vec![at("b"), Closed, Closed])], &[], 10),
        (vec![Lists(vec![at("b")]), NoSuchName, NoSuchName], &[], 10),
        (vec![Lists(vec![at("b"), Silent])], &[], RETURN_WITHIN),
        (vec![Lists(vec![at("b"), at("c"), Silent])], &["c"], 10),
        (vec![Lists(vec![at("b"), at("c"), Silent, Silent])], &["c"], RETURN_WITHIN),
        (vec![Lists(vec![at("c")])], &["c"], 10),
    ] {
        let mut node = start_by_default(&lookups, reached, false);
        assert_eq!(seconds_to_found(&mut node), Some(expected));
    }
}

#[test]
fn silence_holds_a_node_back_for_return_within() {
    let ends = Some(RETURN_WITHIN);
    assert_eq!(wait(&[Lists(vec![at("b"), Silent])], &[]), ends, "a dead machine in DNS");
    assert_eq!(wait(&[Lists(vec![Silent])], &[]), ends, "DNS lists only ready nodes");
    assert_eq!(wait(&[Lists(vec![at("b")]), Fails], &[]), ends, "a stopped container");
    assert_eq!(wait(&[NoSuchName, Fails], &[]), ends);
    assert_eq!(wait(&[Fails], &[]), ends, "an internal network of Swarm");
    let walled_surge = [Lists(vec![at("b"), at("c"), Silent, Silent])];
    assert_eq!(seconds_to_found(&mut start(&walled_surge, &["c"], 2)), ends);
}

#[test]
fn nodes_that_outnumber_the_silent_seeds_wait_only_as_usual() {
    assert_eq!(wait(&[Lists(vec![at("b"), at("c"), Silent])], &["c"]), Some(10));
    assert_eq!(wait(&[Lists(vec![at("b"), at("c")]), Fails], &["c"]), Some(10));
}

#[test]
fn the_other_family_of_a_name_is_not_silent() {
    for (answer, expected) in [(Closed, 0), (Silent, 10)] {
        let mut node = start(&[Lists(vec![at("b")])], &[], 1);
        let mut found = found(&[Lists(vec![at("b")])]);
        let address = "[2001:db8::1]:7".parse().unwrap();
        found.resolved.get_mut("seed0:7").unwrap().push(address);
        found.record_answer(address, answer, None);
        node.machine.handle_found(found);
        assert_eq!(seconds_to_found(&mut node), Some(expected));
    }
}

#[test]
fn a_node_that_finds_nobody_founds_within_30_seconds() {
    assert_eq!(wait(&[Lists(vec![at("b"), at("c")])], &["c"]), Some(0));
    assert_eq!(wait(&[Lists(vec![at("b"), at("b")])], &[]), Some(0), "two own addresses");
    assert_eq!(wait(&[], &[]), Some(2));
    assert_eq!(wait(&[Lists(vec![at("b"), Closed])], &[]), Some(10));
    assert_eq!(wait(&[Lists(vec![at("c")])], &["c"]), Some(10), "the seeds omit this node");
    assert_eq!(wait(&[Lists(vec![at("b")]), NoSuchName], &[]), Some(10));
    assert_eq!(wait(&[NoSuchName], &[]), Some(20), "DNS lists only ready nodes");
}

#[test]
fn expect_means_what_it_says() {
    let seeds = [Lists(vec![at("b"), at("c"), Closed])];
    assert_eq!(seconds_to_found(&mut start(&seeds, &["c"], 2)), Some(0));
    assert_eq!(seconds_to_found(&mut start(&seeds, &["c"], 3)), Some(10));
    for lookup in [Lists(vec![at("b")]), Lists(vec![at("b"), Silent]), NoSuchName] {
        let mut node = start(&[lookup], &[], 2);
        assert_eq!(seconds_to_found(&mut node), None, "half is not enough");
        assert!(waits_for(&mut node).ends_with("start more nodes, or lower cluster.expect"));
    }
}

#[test]
fn expected_nodes_wait_a_second_for_the_first_answer_of_each_seed() {
    let seeds = [Lists(vec![at("b"), at("c"), Silent])];
    let mut node = start(&seeds, &["c"], 2);
    let mut found = found(&seeds);
    found.answers.pop_last();
    node.machine.handle_found(found);
    assert_eq!(seconds_to_found(&mut node), Some(1));
}

#[test]
fn each_lower_name_gets_its_turn() {
    assert_eq!(wait(&[Lists(vec![at("a"), at("b")])], &["a"]), Some(20));
    assert_eq!(wait(&[Lists(vec![at("0"), at("a"), at("b")])], &["0", "a"]), Some(40));

    let mut node = start(&[], &[], 2);
    node.run_for(100);
    node.peers.insert("a", Peer::default());
    assert_eq!(seconds_to_found(&mut node), Some(20), "the turn begins when b could found");
}

#[test]
fn a_node_with_an_empty_disk_does_not_overrule_a_lower_name_whose_log_has_another_key() {
    let mut node = start(&[Lists(vec![at("a"), at("b")])], &["a"], 1);
    node.peers.get_mut("a").unwrap().log_report = Some(LogReport::default());
    assert_eq!(seconds_to_found(&mut node), None);
}

#[test]
fn a_node_founds_nothing_beside_a_node_that_knows_a_cluster() {
    let mut node = start(&[], &[], 1);
    node.peers.insert("c", Peer::of(&cluster(1, &["c", "d"]), false));
    assert_eq!(seconds_to_found(&mut node), None);
}

#[test]
fn an_operator_ends_the_wait_of_a_node_that_lacks_the_logs_of_others() {
    let mut node = start(&[Lists(vec![Silent])], &[], 1);
    let missing = [(9, "d".into())].into();
    node.log_report = Some(LogReport {
        missing,
        sessions: 5,
        waits_until: Some(Time(1)),
        ..LogReport::default()
    });
    node.tick();
    assert_eq!(node.machine.force_recovery([].into()).unwrap(), ["b"]);
}
