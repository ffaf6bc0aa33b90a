//! Reads `[cluster]`.

use std::collections::BTreeMap;
use std::time::Duration;

use transport::{ClusterName, NodeName};

use super::check::Checker;
use super::error::Fault;
use super::keys::MEMBERS;
use super::secret;
use super::section::{ClusterSection, NodeSection, WithoutMajority};
use super::units::{Address, HOUR, MINUTE, SECOND};

/// Maximum number of members. A token can name this many writers.
pub(super) const MEMBERS_MAX: usize = session::TOKEN_ENTRIES_MAX;

/// Seeds are asked one after another. More would take too long.
const SEEDS_MAX: usize = 64;

/// More nodes than start together in practice.
const NODES_MAX: usize = 1_024;

/// The name of a cluster with a secret, unless it is set. The secret tells clusters apart.
const NAME_DEFAULT: &str = "default";

pub(super) const NAME: &str = "cluster.name";
pub(super) const SEEDS: &str = "cluster.seeds";
const EXPECT: &str = "cluster.expect";

/// Returns `None` if the name or the members were refused.
pub(super) fn read(checker: &mut Checker<'_>) -> Option<ClusterSection> {
    let name = name(checker);
    let fixed = checker.table(MEMBERS);
    let seeds = checker.texts(SEEDS);
    let members = if fixed.is_empty() {
        let example = if checker.has_files() {
            "seeds = [\"host:7001\", …] to [cluster]; with seeds = [] this node bootstraps a \
             cluster alone"
        } else {
            "REPLICA__CLUSTER__SEEDS: a DNS name of all nodes, or their addresses with commas"
        };
        checker.require(SEEDS, example);
        Some(BTreeMap::new())
    } else if seeds.is_some() {
        let remedy = "remove one: members are either fixed or discovered through seeds";
        checker.refuse(SEEDS, Fault::not_with(MEMBERS, remedy));
        None
    } else {
        members(checker, &fixed)
    };
    let seeds = seeds.map_or_else(Vec::new, |texts| self::seeds(checker, &texts));
    let without_majority =
        checker.get("cluster.without_majority").unwrap_or(WithoutMajority::Serve);
    let expect = expect(checker, seeds.len(), !fixed.is_empty(), without_majority);
    let withdraw_when_split = checker.get("cluster.withdraw_when_split").unwrap_or(true);
    let voters = checker.get("cluster.voters").unwrap_or(5);
    if ![1, 3, 5].contains(&voters) {
        checker.refuse("cluster.voters", Fault::must_be("1, 3 or 5"));
    }
    // Less would replace healthy voters: it takes a second to notice that a voter is silent.
    let voter_replace_after =
        checker.duration("cluster.voter_replace_after", MINUTE, SECOND..=24 * HOUR);
    // With 0, a session is lost as soon as no node that holds it answers.
    let return_within =
        checker.duration("cluster.return_within", 2 * MINUTE, Duration::ZERO..=24 * HOUR);
    Some(ClusterSection {
        name: name?,
        seeds,
        expect: expect.unwrap_or(1),
        is_expect_set: expect.is_some(),
        voters,
        voter_replace_after,
        return_within,
        without_majority,
        withdraw_when_split,
        members: members?,
    })
}

pub(super) fn name(checker: &mut Checker<'_>) -> Option<ClusterName> {
    if !checker.is_set(NAME) {
        if secret::is_set(checker) {
            return NAME_DEFAULT.parse().ok();
        }
        if checker.is_set("tls") {
            checker
                .require(NAME, "name = \"…\" to [cluster]: the cluster of the certificate files");
        } else {
            let example = "REPLICA__CLUSTER__SECRET with the secret of the other nodes (for a new \
                           cluster, the output of `replica-node secret`), or cluster.name for \
                           certificate files";
            checker.require(secret::SECRET, example);
        }
    }
    checker.parse(NAME, str::parse)
}

fn seeds(checker: &mut Checker<'_>, texts: &[String]) -> Vec<Address> {
    let mut seeds = Vec::new();
    if texts.len() > SEEDS_MAX {
        checker.refuse(SEEDS, Fault::out_of_bounds(0, format!("{SEEDS_MAX} seeds")));
        return seeds;
    }
    let parsed = texts.iter().map(|text| Address::with_default_port(text));
    for seed in parsed.map_while(|seed| checker.accept(SEEDS, seed)) {
        if !seeds.contains(&seed) {
            seeds.push(seed);
        }
    }
    seeds
}

/// Number of nodes that must be present. `seeds` counts the addresses in `cluster.seeds`, which may
/// include this node.
fn expect(
    checker: &mut Checker<'_>,
    seeds: usize,
    is_fixed: bool,
    without_majority: WithoutMajority,
) -> Option<usize> {
    // Clusters that were founded apart merge later, but until then each accepts writes.
    let needs_majority = without_majority == WithoutMajority::Refuse;
    let Some(expect) = checker.count(EXPECT, 1..=NODES_MAX) else {
        if needs_majority && !is_fixed {
            let example = "expect = N to [cluster], the number of nodes that start together: with \
                           without_majority = \"refuse\", a node must know how many nodes are a majority";
            checker.require(EXPECT, example);
        }
        return None;
    };
    if is_fixed {
        let remedy = "remove it: a node does not wait for fixed members";
        checker.refuse(EXPECT, Fault::not_with(MEMBERS, remedy));
    } else if needs_majority && expect.saturating_mul(2) <= seeds {
        let other = format!("the {seeds} addresses in cluster.seeds");
        let relation = "is not more than half of";
        let remedy = "two halves could each bootstrap a cluster; set it to the number of nodes \
                      that start together";
        checker.refuse(EXPECT, Fault::Contradiction { relation, other, remedy });
    }
    Some(expect)
}

fn members(
    checker: &mut Checker<'_>,
    texts: &BTreeMap<String, String>,
) -> Option<BTreeMap<NodeName, Address>> {
    if texts.len() > MEMBERS_MAX {
        let fault = Fault::out_of_bounds(1, format!("{MEMBERS_MAX} members"));
        checker.refuse_value(MEMBERS, Some(format!("{} members", texts.len())), fault);
        return None;
    }
    let mut members = BTreeMap::<NodeName, Address>::new();
    for (name, address) in texts {
        let name = match name.parse::<NodeName>() {
            Ok(name) => name,
            Err(error) => {
                // The name may be any text. The error quotes it so that it fits into one line.
                checker.refuse_value(MEMBERS, None, error.into());
                continue;
            }
        };
        let key = format!("{MEMBERS}.{name}");
        let Some(address) = checker.accept(&key, address.parse::<Address>()) else { continue };
        if let Some((other, _)) = members.iter().find(|(_, known)| known.is_like(&address)) {
            checker.refuse(&key, Fault::DuplicateAddress { other: other.clone() });
        }
        members.insert(name, address);
    }
    (members.len() == texts.len()).then_some(members)
}

/// Checks that this node is a member, at the address that it announces. `key` set its name.
pub(super) fn check_own_member(
    checker: &mut Checker<'_>,
    key: &str,
    name: &NodeName,
    node: &NodeSection,
    cluster: &ClusterSection,
) {
    if !cluster.is_fixed() {
        return;
    }
    let name = name.clone();
    let Some(address) = cluster.members.get(&name) else {
        let members: Vec<&str> = cluster.members.keys().map(NodeName::as_str).collect();
        return checker.refuse(key, Fault::NotAMember { name, members: members.join(", ") });
    };
    if node.advertise.as_ref().is_some_and(|advertise| !advertise.is_like(address)) {
        checker.refuse("node.advertise", Fault::OtherAddress { name, listed: address.to_string() });
    }
}
