//! What the addresses behind the seeds have answered, and what an operator must do about the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::SocketAddr;

use protocol::MemberName;

use crate::clusters::SeedAnswers;

/// What was last found at an address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// Nothing, or nothing yet.
    Silent,
    /// The host refuses the packet, or this node cannot send there.
    Closed,
    /// A process that is not a node of this cluster, or refuses this one; with cause and remedy.
    Refused(String),
    /// Another process with the name of this node. There can be no link with it.
    SameName,
    /// A node with the credentials of this cluster.
    Node(MemberName),
}

/// Why a name has no address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LookupError {
    /// The words of the resolver.
    pub message: String,
    /// True if the name server has answered that there is none, false if the lookup has failed.
    pub is_definite: bool,
}

/// Why a cluster may run although this node reaches none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FoundingObstacle {
    /// A process at a seed has other credentials, or refuses this node.
    Refused,
    /// A process at a seed has the name of this node.
    SameName,
    /// This node answers at a seed, but there is no link with it.
    NoLink(MemberName),
    Unresolved,
    /// The DNS name that lists this node lists others too, and at least half of all are silent.
    Silent,
    /// The seeds list the machine of this node and others, and all their ports are closed.
    WrongPort,
    /// The log of this node has another key, and the nodes in reach do not confirm its present one.
    ForeignLog,
}

impl fmt::Display for FoundingObstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused => f.write_str(
                "another cluster runs at its seeds. Deploy the earlier cluster.secret and \
                 cluster.name, or the earlier certificates. To replace a secret, deploy \
                 \"old,new\", then \"new,old\", then \"new\"; or stop all old nodes, which signs \
                 everybody out",
            ),
            Self::SameName => f.write_str("a node with the same name may have the sessions"),
            Self::ForeignLog => f.write_str(
                "its session log in persistence.dir has another key, or a damaged header. Deploy \
                 the earlier cluster.secret, cluster.name and session.token_keys. To sign \
                 everybody out instead, run `replica-node members recover --yes`, or delete \
                 sessions.log and restart this node",
            ),
            Self::NoLink(name) => write!(
                f,
                "{name} runs, and has no link with this node yet. If that lasts, see the log of \
                 {name}, and compare cluster.secret, cluster.members and the releases"
            ),
            Self::Unresolved => f.write_str(
                "a cluster may run behind seeds that do not resolve. Repair DNS; the name must \
                 also list nodes that are not ready",
            ),
            Self::WrongPort => f.write_str(
                "cluster.seeds lists this machine with another port than this node has, and all \
                 seeds are closed. Correct the port in cluster.seeds or node.listen",
            ),
            Self::Silent => f.write_str(
                "DNS lists nodes that do not answer. If they are gone, remove their \
                 records, or run `replica-node members recover --yes`",
            ),
        }
    }
}

/// The results of the search so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Found {
    /// The addresses of each seed and wanted member. One that is missing was not resolved yet.
    pub resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// Why a name has resolved to no address.
    pub lookup_errors: BTreeMap<String, LookupError>,
    /// The last answer at each address that was asked.
    pub answers: BTreeMap<SocketAddr, Answer>,
    /// Why an address is silent or closed, with the remedy, if the system reveals it.
    pub causes: BTreeMap<SocketAddr, String>,
}

impl Found {
    /// Replaces the result of the previous lookup of a name.
    pub fn record_lookup(&mut self, seed: String, resolved: Result<Vec<SocketAddr>, LookupError>) {
        self.lookup_errors.remove(&seed);
        self.lookup_errors.extend(resolved.clone().err().map(|error| (seed.clone(), error)));
        self.resolved.insert(seed, resolved.unwrap_or_default());
    }

    /// Replaces the previous answer at an address.
    pub fn record_answer(&mut self, address: SocketAddr, answer: Answer, cause: Option<String>) {
        self.causes.remove(&address);
        self.causes.extend(cause.map(|cause| (address, cause)));
        self.answers.insert(address, answer);
    }
}

#[derive(Debug)]
pub(crate) struct Seeds {
    own: MemberName,
    /// `cluster.seeds`.
    listed: Vec<String>,
    found: Found,
}

impl Seeds {
    pub(crate) fn new(own: &MemberName, listed: &[String]) -> Self {
        Self { own: own.clone(), listed: listed.to_vec(), found: Found::default() }
    }

    pub(crate) fn handle_found(&mut self, found: Found) {
        self.found = found;
    }

    /// The nodes that the search has found, behind the seeds or elsewhere.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&MemberName, SocketAddr)> {
        self.found.answers.iter().filter_map(|(address, answer)| match answer {
            Answer::Node(name) => Some((name, *address)),
            Answer::Silent | Answer::Closed | Answer::Refused(_) | Answer::SameName => None,
        })
    }

    /// True if a node of this cluster has answered at a seed, this one or another.
    pub(crate) fn is_any_running(&self) -> bool {
        self.addresses().values().any(|answer| matches!(answer, Answer::Node(_)))
    }

    /// The addresses that the seeds resolve to, each with its answer.
    pub(crate) fn addresses(&self) -> BTreeMap<SocketAddr, &Answer> {
        let addresses = self.listed.iter().filter_map(|seed| self.found.resolved.get(seed));
        let answer = |address| self.found.answers.get(address).unwrap_or(&Answer::Silent);
        addresses.flatten().map(|address| (*address, answer(address))).collect()
    }

    fn unresolved(&self) -> Vec<&String> {
        let is_unresolved =
            |seed: &&String| self.found.resolved.get(*seed).is_none_or(Vec::is_empty);
        self.listed.iter().filter(is_unresolved).collect()
    }

    /// True if a lookup has failed or is pending, so that the seeds may list further addresses.
    pub(crate) fn has_failed_lookup(&self) -> bool {
        let errors = &self.found.lookup_errors;
        self.unresolved().iter().any(|seed| errors.get(*seed).is_none_or(|it| !it.is_definite))
    }

    /// True if an address has yet to answer its first question.
    pub(crate) fn has_open_question(&self) -> bool {
        self.addresses().keys().any(|address| !self.found.answers.contains_key(address))
    }

    /// True if this was the last answer at that address, of a seed or of a lost member.
    pub(crate) fn has_answer(&self, target: &str, answer: &Answer) -> bool {
        let mut addresses = self.found.resolved.get(target).into_iter().flatten();
        addresses.any(|address| self.found.answers.get(address) == Some(answer))
    }

    /// Why this node must not found a cluster. `has_sessions` is true if its log has sessions: then
    /// its secret is the one that they were written with, and its cluster would not be empty.
    // Rule no-blind-founding (G11).
    pub(crate) fn founding_obstacle(
        &self,
        reached: &BTreeSet<MemberName>,
        has_sessions: bool,
    ) -> Option<FoundingObstacle> {
        let addresses = self.addresses();
        let mut strangers = Vec::new();
        for answer in addresses.values() {
            match answer {
                Answer::Refused(_) => strangers.push(FoundingObstacle::Refused),
                Answer::SameName => strangers.push(FoundingObstacle::SameName),
                Answer::Node(name) if *name != self.own && !reached.contains(name) => {
                    strangers.push(FoundingObstacle::NoLink(name.clone()));
                }
                Answer::Node(_) | Answer::Silent | Answer::Closed => {}
            }
        }
        // One node with a wrong secret must not keep the others from restoring their sessions.
        let tolerated = if has_sessions { reached.len() } else { 0 };
        if strangers.len() > tolerated {
            return strangers.pop();
        }
        let is_alone = reached.is_empty();
        if addresses.is_empty() && !self.listed.is_empty() || is_alone && self.has_failed_lookup() {
            return Some(FoundingObstacle::Unresolved);
        }
        let silent =
            self.listed.iter().map(|seed| self.count_silent_peers(seed)).max().unwrap_or(0);
        // Half is not enough: a rollout may start as many new nodes as there are old ones.
        let is_majority = 1 + reached.len() > silent;
        if !is_majority && !has_sessions {
            return Some(FoundingObstacle::Silent);
        }
        None
    }

    /// True if all seeds are closed, and list several machines, this one with another port than
    /// `own_address` has. Nodes that share a single machine need different ports.
    // Rule no-blind-founding (G11).
    pub(crate) fn have_wrong_port(&self, own_address: &str) -> bool {
        let Ok(own) = own_address.parse::<SocketAddr>() else { return false };
        let mut lists_this_machine = false;
        let mut lists_other_machine = false;
        for (address, answer) in self.addresses() {
            if address == own || *answer != Answer::Closed {
                return false;
            }
            if address.ip() == own.ip() {
                lists_this_machine = true;
            } else if address.is_ipv4() == own.is_ipv4() {
                lists_other_machine = true;
            }
        }
        lists_this_machine && lists_other_machine
    }

    /// If this name has the address of this node: the addresses of that family that have not
    /// answered. Such a name follows the nodes that run, while a list may name machines that are off.
    fn count_silent_peers(&self, seed: &String) -> usize {
        let Some(addresses) = self.found.resolved.get(seed) else { return 0 };
        let answers = &self.found.answers;
        let own = Answer::Node(self.own.clone());
        let Some(own) = addresses.iter().find(|it| answers.get(it) == Some(&own)) else {
            return 0;
        };
        let family = addresses.iter().filter(|it| it.is_ipv4() == own.is_ipv4());
        family.filter(|address| matches!(answers.get(address), None | Some(Answer::Silent))).count()
    }

    /// What the seeds have answered, if this node has the status of the nodes in `reached`.
    pub(crate) fn answers(&self, reached: &BTreeSet<MemberName>) -> SeedAnswers {
        if self.listed.is_empty() {
            return SeedAnswers::NoSeeds;
        }
        let addresses = self.addresses();
        let own = Answer::Node(self.own.clone());
        let is_reached =
            |answer: &&Answer| matches!(answer, Answer::Node(name) if reached.contains(name));
        // A name such as `localhost` has an address of each family, and a node may serve only one.
        let is_complete = |is_v4: bool| {
            let family = addresses.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
            let answers: Vec<&Answer> = family.map(|(_, answer)| *answer).collect();
            answers.contains(&&own) && answers.iter().all(|it| **it == own || is_reached(it))
        };
        let is_pending = addresses.values().any(|answer| **answer == Answer::Silent);
        if (is_complete(true) || is_complete(false)) && !is_pending && self.unresolved().is_empty()
        {
            SeedAnswers::All
        } else if reached.is_empty() && is_pending {
            SeedAnswers::Silent
        } else {
            SeedAnswers::Some
        }
    }

    /// Names the seeds at which no node of this cluster answers, with causes and remedies.
    pub(crate) fn missing(&self) -> Option<String> {
        let mut problems = Vec::new();
        let mut unanswered = Vec::new();
        let mut by_cause: BTreeMap<&String, Vec<&SocketAddr>> = BTreeMap::new();
        let addresses = self.addresses();
        let has_node = |is_v4: bool| {
            let mut family = addresses.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
            family.any(|(_, answer)| matches!(answer, Answer::Node(_)))
        };
        for (address, answer) in &addresses {
            match answer {
                Answer::Node(_) => {}
                Answer::Refused(why) => problems.push(why.clone()),
                Answer::SameName => problems.push(format!(
                    "another process runs as {} at {address}: give each node its own node.name, or \
                     its own certificate with `replica-node cert node`",
                    self.own
                )),
                Answer::Closed if !has_node(address.is_ipv4()) && has_node(address.is_ipv6()) => {}
                Answer::Silent | Answer::Closed => match self.found.causes.get(address) {
                    Some(cause) => by_cause.entry(cause).or_default().push(address),
                    None => unanswered.push(address),
                },
            }
        }
        for (cause, addresses) in by_cause {
            problems.push(format!("cannot reach {}: {cause}", joined(addresses)));
        }
        if !unanswered.is_empty() {
            let ports: BTreeSet<u16> = unanswered.iter().map(|address| address.port()).collect();
            problems.push(format!(
                "no answer from {}: start these nodes, or open UDP port {} between the machines, \
                 with an MTU of at least 1280",
                joined(unanswered),
                joined(ports)
            ));
        }
        if let unresolved @ [first, ..] = &*self.unresolved() {
            let error =
                self.found.lookup_errors.get(*first).map(|error| format!(" ({})", error.message));
            let names = joined(unresolved) + &error.unwrap_or_default();
            problems.push(format!("cannot resolve {names}: check cluster.seeds"));
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }
}

pub(crate) fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(name: &str) -> Answer {
        Answer::Node(name.into())
    }

    /// The node a, with one DNS name for these addresses.
    fn seeds(answers: &[(&str, Answer)]) -> Seeds {
        let answers: BTreeMap<SocketAddr, Answer> =
            answers.iter().map(|(at, answer)| (at.parse().unwrap(), answer.clone())).collect();
        let seed: String = "app:7".parse().unwrap();
        let resolved = [(seed.clone(), answers.keys().copied().collect())].into();
        Seeds {
            own: "a".into(),
            listed: vec![seed],
            found: Found { resolved, answers, ..Found::default() },
        }
    }

    /// Tests rule lowest-name-founds (G1).
    #[test]
    fn only_an_address_that_neither_answers_nor_refuses_is_silent() {
        let answers = |other: Answer, reached: &[&str]| {
            let seeds = seeds(&[("192.0.2.1:7", node("a")), ("192.0.2.2:7", other)]);
            seeds.answers(&reached.iter().map(|name| (*name).into()).collect())
        };
        assert_eq!(answers(node("b"), &["b"]), SeedAnswers::All);
        assert_eq!(answers(node("b"), &[]), SeedAnswers::Some, "b may be in a cluster");
        assert_eq!(answers(Answer::SameName, &[]), SeedAnswers::Some);
        assert_eq!(answers(node("a"), &[]), SeedAnswers::All, "another address of this process");
        assert_eq!(answers(Answer::Closed, &[]), SeedAnswers::Some);
        assert_eq!(answers(Answer::Silent, &[]), SeedAnswers::Silent);
        assert_eq!(answers(Answer::Silent, &["c"]), SeedAnswers::Some);
        let unlisted = seeds(&[("192.0.2.2:7", node("b"))]);
        assert_eq!(unlisted.answers(&["b".into()].into()), SeedAnswers::Some);
        let alone = seeds(&[("192.0.2.1:7", node("a")), ("[2001:db8::1]:7", Answer::Closed)]);
        assert_eq!((alone.answers(&[].into()), alone.missing()), (SeedAnswers::All, None));
    }

    /// Tests rule no-blind-founding (G11).
    #[test]
    fn a_seed_that_runs_or_may_run_is_an_obstacle_to_founding() {
        let obstacle = |other: Answer, reached: &[&str], has_sessions| {
            let seeds = seeds(&[("192.0.2.1:7", node("a")), ("192.0.2.2:7", other)]);
            seeds.founding_obstacle(&reached.iter().map(|it| (*it).into()).collect(), has_sessions)
        };
        let refused = || Answer::Refused(String::new());
        assert_eq!(obstacle(refused(), &["c", "d"], false), Some(FoundingObstacle::Refused));
        assert_eq!(obstacle(refused(), &[], true), Some(FoundingObstacle::Refused));
        assert_eq!(obstacle(refused(), &["c"], true), None, "two of three restore their logs");
        assert_eq!(obstacle(node("b"), &[], false), Some(FoundingObstacle::NoLink("b".into())));
        assert_eq!(obstacle(node("b"), &["b"], false), None);
        assert_eq!(obstacle(Answer::Silent, &[], false), Some(FoundingObstacle::Silent));
        assert_eq!(obstacle(Answer::Closed, &[], false), None);
        assert_eq!(obstacle(Answer::SameName, &[], true), Some(FoundingObstacle::SameName));
    }

    /// Tests rule no-blind-founding (G11).
    #[test]
    fn a_name_without_an_address_is_no_obstacle_only_beside_a_seed_that_resolves() {
        let obstacle = |mut seeds: Seeds, is_definite| {
            let other: String = "other:7".parse().unwrap();
            seeds.listed.push(other.clone());
            seeds
                .found
                .record_lookup(other, Err(LookupError { message: String::new(), is_definite }));
            seeds.founding_obstacle(&[].into(), false)
        };
        let own = [("192.0.2.1:7", node("a"))];
        assert_eq!(obstacle(seeds(&own), true), None, "the other container has not started");
        assert_eq!(obstacle(seeds(&own), false), Some(FoundingObstacle::Unresolved));
        assert_eq!(obstacle(seeds(&[]), true), Some(FoundingObstacle::Unresolved));
    }

    /// Tests rule no-blind-founding (G11).
    #[test]
    fn closed_seeds_that_list_this_machine_among_others_have_a_wrong_port() {
        let closed = [("192.0.2.1:7", Answer::Closed), ("192.0.2.2:7", Answer::Closed)];
        assert!(seeds(&closed).have_wrong_port("192.0.2.1:8"));
        assert!(!seeds(&closed).have_wrong_port("192.0.2.1:7"));
        assert!(!seeds(&closed).have_wrong_port("192.0.2.3:8"), "the seeds have not started");
        assert!(!seeds(&closed[..1]).have_wrong_port("192.0.2.1:8"), "all nodes on one machine");
        let running = [("192.0.2.1:7", Answer::Closed), ("192.0.2.2:7", node("b"))];
        assert!(!seeds(&running).have_wrong_port("192.0.2.1:8"));
    }

    #[test]
    fn missing_seeds_are_named_with_their_cause() {
        let refused = Answer::Refused("another secret".to_owned());
        let missing = seeds(&[("192.0.2.2:7", Answer::Silent), ("192.0.2.3:7", refused)]).missing();
        let expected = "another secret; no answer from 192.0.2.2:7: start these nodes, or open UDP \
                        port 7 between the machines, with an MTU of at least 1280";
        assert_eq!(missing.unwrap(), expected);
        assert_eq!(seeds(&[]).missing().unwrap(), "cannot resolve app:7: check cluster.seeds");
        let mut unknown = seeds(&[]);
        let error = LookupError { message: "no such name".to_owned(), is_definite: true };
        unknown.found.lookup_errors.insert(unknown.listed[0].clone(), error);
        assert!(unknown.missing().unwrap().starts_with("cannot resolve app:7 (no such name): "));
    }
}
