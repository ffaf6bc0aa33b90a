//! What the addresses behind the seeds have answered, and what an operator must do about the rest.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use protocol::{Member, MemberName};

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

/// The results of the search so far.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SearchResults {
    /// The addresses of each seed and wanted member. One that is missing was not resolved yet.
    pub resolved: BTreeMap<String, Vec<SocketAddr>>,
    /// Why the last lookup of a name has brought no address.
    pub lookup_errors: BTreeMap<String, LookupError>,
    /// The last answer at each address that was asked.
    pub answers: BTreeMap<SocketAddr, Answer>,
    /// Why an address is silent or closed, with the remedy, if the system reveals it.
    pub causes: BTreeMap<SocketAddr, String>,
}

impl SearchResults {
    /// Replaces the result of the previous lookup of a name. A failed lookup keeps the addresses, so
    /// that a fault of DNS hides no node that is known already.
    pub fn record_lookup(&mut self, seed: String, resolved: Result<Vec<SocketAddr>, LookupError>) {
        match resolved {
            Ok(addresses) => {
                self.lookup_errors.remove(&seed);
                self.resolved.insert(seed, addresses);
            }
            Err(error) => {
                if error.is_definite {
                    self.resolved.insert(seed.clone(), Vec::new());
                }
                self.lookup_errors.insert(seed, error);
            }
        }
    }

    /// True once a lookup of this name has ended, with or without an address.
    #[must_use]
    pub fn has_looked_up(&self, seed: &str) -> bool {
        self.resolved.contains_key(seed) || self.lookup_errors.contains_key(seed)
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
    same_name_remedy: String,
    /// `cluster.seeds`.
    listed: Vec<String>,
    found: SearchResults,
    /// The seeds and addresses where an operator expects no node, until one answers there.
    dismissed: BTreeSet<String>,
}

impl Seeds {
    pub(crate) fn new(own: &MemberName, same_name_remedy: &str, listed: &[String]) -> Self {
        Self {
            own: own.clone(),
            same_name_remedy: same_name_remedy.to_owned(),
            listed: listed.to_vec(),
            found: SearchResults::default(),
            dismissed: BTreeSet::new(),
        }
    }

    pub(crate) fn handle_found(&mut self, found: SearchResults, own_address: &str) {
        self.found = found;
        for (address, answer) in &mut self.found.answers {
            // Behind NAT, a node may not reach its own address. A known obstacle is still reported.
            let is_own = own_address.parse() == Ok(*address);
            if is_own && *answer == Answer::Silent && !self.found.causes.contains_key(address) {
                *answer = Answer::Node(self.own.clone());
            }
            if matches!(answer, Answer::Node(_)) {
                self.dismissed.remove(&address.to_string());
            }
        }
    }

    /// An operator says that the node at this address, or behind this seed, is gone.
    pub(crate) fn dismiss(&mut self, address: String) {
        self.dismissed.insert(address);
    }

    /// The seeds for which the name server has never answered.
    pub(crate) fn never_resolved(&self) -> Vec<String> {
        let mut seeds = self.failed_lookups();
        seeds.retain(|seed| !self.found.resolved.contains_key(*seed));
        seeds.into_iter().cloned().collect()
    }

    /// The only address of the seeds, if the member that answers there has another address. A load
    /// balancer then leads each node to one member, or back to itself, and hides the others.
    pub(crate) fn forwarding_address(&self, members: &[Member]) -> Option<SocketAddr> {
        let addresses = self.addresses();
        let of_v4 = addresses.keys().filter(|address| address.is_ipv4()).count();
        if of_v4 > 1 || addresses.len() - of_v4 > 1 {
            return None;
        }
        let mut forwarding = None;
        for (address, answer) in addresses {
            let Answer::Node(name) = answer else { continue };
            let member = members.iter().find(|member| member.name == *name)?;
            let own: SocketAddr = member.address.parse().ok()?;
            // Many systems resolve their own name to loopback.
            let is_own_name = address.ip().is_loopback() && !own.ip().is_loopback();
            if own == address || is_own_name {
                return None;
            }
            if own.is_ipv4() == address.is_ipv4() {
                forwarding = Some(address);
            }
        }
        forwarding
    }

    /// The nodes that the search has found, behind the seeds or elsewhere.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = (&MemberName, SocketAddr)> {
        self.found.answers.iter().filter_map(|(address, answer)| match answer {
            Answer::Node(name) => Some((name, *address)),
            Answer::Silent | Answer::Closed | Answer::Refused(_) | Answer::SameName => None,
        })
    }

    /// True if a new node would find a node of this cluster at a seed, this one or another.
    pub(crate) fn is_any_running(&self) -> bool {
        let resolving = self.listed.iter().filter(|it| !self.found.lookup_errors.contains_key(*it));
        let mut addresses = resolving.flat_map(|seed| self.addresses_of(seed));
        addresses.any(|address| matches!(self.answer_at(address), Answer::Node(_)))
    }

    /// The refusal at a seed, also at a dismissed one: the next start knows of no dismissal.
    pub(crate) fn refusal(&self) -> Option<&String> {
        for address in self.listed.iter().flat_map(|seed| self.addresses_of(seed)) {
            if let Answer::Refused(why) = self.answer_at(address) {
                return Some(why);
            }
        }
        None
    }

    /// The addresses that the seeds resolve to, each with its answer.
    pub(crate) fn addresses(&self) -> BTreeMap<SocketAddr, &Answer> {
        let mut addresses = BTreeMap::new();
        for seed in &self.listed {
            for address in self.addresses_of(seed) {
                if self.dismissed.is_empty() || !self.dismissed.contains(&address.to_string()) {
                    addresses.insert(*address, self.answer_at(address));
                }
            }
        }
        addresses
    }

    fn addresses_of(&self, target: &str) -> &[SocketAddr] {
        self.found.resolved.get(target).map_or(&[], Vec::as_slice)
    }

    fn unresolved(&self) -> Vec<&String> {
        let mut seeds = Vec::new();
        for seed in &self.listed {
            let has_error = self.found.lookup_errors.contains_key(seed);
            if (has_error || self.addresses_of(seed).is_empty()) && !self.dismissed.contains(seed) {
                seeds.push(seed);
            }
        }
        seeds
    }

    /// The seeds whose lookup has failed or is pending, so that they may list further addresses.
    pub(crate) fn failed_lookups(&self) -> Vec<&String> {
        let mut seeds = self.unresolved();
        seeds.retain(|seed| self.found.lookup_errors.get(*seed).is_none_or(|it| !it.is_definite));
        seeds
    }

    /// True if an address has yet to answer its first question.
    pub(crate) fn has_open_question(&self) -> bool {
        self.addresses().keys().any(|address| !self.found.answers.contains_key(address))
    }

    /// True if this was the last answer at that address, of a seed or of a lost member.
    pub(crate) fn has_answer(&self, target: &str, answer: &Answer) -> bool {
        self.addresses_of(target).iter().any(|it| self.found.answers.get(it) == Some(answer))
    }

    /// True if all seeds are closed, and list several machines, this one with another port than
    /// `own_address` has. Nodes that share a single machine need different ports.
    // Rule no-second-cluster (G11).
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

    /// How many nodes may run where this node hears nothing: one at each address that neither answers
    /// nor refuses, and one behind each failed lookup.
    pub(crate) fn count_silent(&self) -> usize {
        let mut silent = BTreeSet::new();
        for seed in &self.listed {
            let addresses = self.addresses_of(seed);
            // A name may list each node in both families, and a firewall may drop one family.
            let answering =
                addresses.iter().find(|it| matches!(self.answer_at(it), Answer::Node(_)));
            for address in addresses {
                let is_other_family = answering.is_some_and(|it| it.is_ipv4() != address.is_ipv4());
                if *self.answer_at(address) == Answer::Silent && !is_other_family {
                    silent.insert(address);
                }
            }
        }
        silent.len() + self.failed_lookups().len()
    }

    /// True if two thirds of the seeds answer, with a node or otherwise. The seeds may list each node in
    /// both IP families, and a firewall may drop one, so each family with a node counts by itself.
    // Rule no-second-cluster (G11).
    pub(crate) fn do_two_thirds_answer(&self) -> bool {
        let addresses = self.addresses();
        let do_answer = |is_v4: bool| {
            let family = || addresses.iter().filter(move |(address, _)| address.is_ipv4() == is_v4);
            let silent = family().filter(|(_, answer)| ***answer == Answer::Silent).count();
            family().any(|(_, answer)| matches!(answer, Answer::Node(_)))
                && 3 * (silent + self.failed_lookups().len())
                    <= family().count() + self.unresolved().len()
        };
        self.count_silent() == 0 || do_answer(true) || do_answer(false)
    }

    fn answer_at(&self, address: &SocketAddr) -> &Answer {
        self.found.answers.get(address).unwrap_or(&Answer::Silent)
    }

    /// True if this node has answered at a seed.
    pub(crate) fn list_this_node(&self) -> bool {
        self.addresses().values().any(|it| matches!(it, Answer::Node(name) if *name == self.own))
    }

    /// True if no seed is [`missing`](Self::missing), and their other nodes are all in `reached`.
    pub(crate) fn are_all_reached(&self, reached: &BTreeSet<MemberName>) -> bool {
        let has_gap = self.addresses().values().any(|answer| {
            matches!(answer, Answer::Node(name) if *name != self.own && !reached.contains(name))
        });
        !has_gap && self.missing().is_none()
    }

    /// Names the seeds at which no node of this cluster answers, with causes and remedies.
    pub(crate) fn missing(&self) -> Option<String> {
        let mut problems = Vec::new();
        let mut unanswered = Vec::new();
        let mut with_same_name = Vec::new();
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
                Answer::SameName => with_same_name.push(address),
                // A name such as `localhost` has both families, and a node may serve only one.
                Answer::Closed if !has_node(address.is_ipv4()) && has_node(address.is_ipv6()) => {}
                Answer::Silent | Answer::Closed => match self.found.causes.get(address) {
                    Some(cause) => by_cause.entry(cause).or_default().push(address),
                    None => unanswered.push(address),
                },
            }
        }
        if !with_same_name.is_empty() {
            problems.push(format!(
                "another process runs as {} at {}: {}",
                self.own,
                joined(with_same_name),
                self.same_name_remedy
            ));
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
        let mut seeds = Seeds::new(&"a".into(), "", &[seed]);
        seeds.handle_found(SearchResults { resolved, answers, ..SearchResults::default() }, "");
        seeds
    }

    #[test]
    fn a_single_address_that_is_not_that_of_its_member_is_a_load_balancer() {
        let member = |address: &str| Member {
            address: address.into(),
            ..Member::without_process("a".into())
        };
        for (listed, advertised, is_balanced) in [
            (&["192.0.2.9:7"][..], "192.0.2.1:7", true),
            (&["192.0.2.9:7", "[2001:db8::9]:7"], "192.0.2.1:7", true),
            (&["127.0.0.1:9"], "127.0.0.1:7", true),
            (&["192.0.2.1:7"], "192.0.2.1:7", false),
            (&["192.0.2.1:7", "[2001:db8::1]:7"], "192.0.2.1:7", false),
            (&["[2001:db8::1]:7"], "192.0.2.1:7", false),
            (&["127.0.1.1:7"], "192.0.2.1:7", false),
            (&["192.0.2.1:7"], "a.example:7", false),
            (&["192.0.2.8:7", "192.0.2.9:7"], "192.0.2.1:7", false),
        ] {
            let seeds = seeds(&Vec::from_iter(listed.iter().map(|it| (*it, node("a")))));
            let found = seeds.forwarding_address(&[member(advertised)]);
            assert_eq!(found.is_some(), is_balanced, "{listed:?}, {advertised}");
        }
    }

    /// Tests rule no-second-cluster (G11).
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
        let alone = seeds(&[("192.0.2.1:7", node("a")), ("[2001:db8::1]:7", Answer::Closed)]);
        assert_eq!(alone.missing(), None, "this node serves only one family");
        assert_eq!(seeds(&[]).missing().unwrap(), "cannot resolve app:7: check cluster.seeds");
        let mut unknown = seeds(&[]);
        let error = LookupError { message: "no such name".to_owned(), is_definite: true };
        unknown.found.lookup_errors.insert(unknown.listed[0].clone(), error);
        assert!(unknown.missing().unwrap().starts_with("cannot resolve app:7 (no such name): "));
    }
}
