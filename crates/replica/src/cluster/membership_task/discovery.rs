//! Knows the addresses of the other nodes, from views and from the search behind the seeds. Tells
//! the endpoint which peers to connect to, and says what the seeds have answered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use membership::{RaftId, RaftNode};
use protocol::clusters::SeedAnswers;
use protocol::{MemberName, View};
use tokio::sync::watch;
use tokio::task::AbortHandle;
use transport::{Endpoint, NodeName, PeerAddress};

use super::search::{Answer, Found, Wanted, search};
use crate::cluster::driver::Driver;
use crate::cluster::peers::member_name;
use crate::config::Address;

/// Addresses of lost members that a node keeps. One that answers is enough for a merge.
const LOST_MAX: usize = 16;

pub(super) struct Discovery {
    seeds: Seeds,
    addresses: PeerAddresses,
    /// The peers that the endpoint was last told to connect with.
    dialled: BTreeMap<NodeName, String>,
    wanted: watch::Sender<Wanted>,
    found: watch::Receiver<Found>,
    search: AbortHandle,
}

impl Discovery {
    /// Starts to search for the nodes behind the seeds, and for the `remembered` ones.
    pub(super) fn start(
        endpoint: &Endpoint,
        own_name: &NodeName,
        seeds: &[Address],
        remembered: &[Address],
    ) -> Self {
        let (wanted, to_search) = watch::channel(Wanted::default());
        let (from_search, found) = watch::channel(Found::default());
        let search = search(endpoint.clone(), seeds.to_vec(), to_search, from_search);
        Self {
            seeds: Seeds {
                own: own_name.clone(),
                listed: seeds.to_vec(),
                remembered: remembered.to_vec(),
                found: Found::default(),
            },
            addresses: PeerAddresses::default(),
            dialled: BTreeMap::new(),
            wanted,
            found,
            search: tokio::spawn(search).abort_handle(),
        }
    }

    /// Waits for the next result of the search and records it. Cancel safe.
    pub(super) async fn next(&mut self) {
        if self.found.changed().await.is_err() {
            return std::future::pending().await;
        }
        self.seeds.found = self.found.borrow_and_update().clone();
    }

    /// What the seeds have answered, if this node has the status of the nodes in `reached`.
    pub(super) fn answers(&self, reached: &BTreeSet<MemberName>) -> SeedAnswers {
        self.seeds.answers(reached)
    }

    /// Names the seeds at which no node of this cluster answers, with causes and remedies.
    pub(super) fn missing(&self) -> Option<String> {
        self.seeds.missing()
    }

    /// True if a node of this cluster has answered at a seed, this one or another.
    pub(super) fn has_running_seed(&self) -> bool {
        self.seeds.addresses().values().any(|answer| matches!(answer, Answer::Node(_)))
    }

    /// The addresses at which the name of this node answers, if there are several.
    pub(super) fn duplicate_addresses(&self) -> Vec<SocketAddr> {
        self.seeds.duplicates()
    }

    pub(super) fn handle_view(&mut self, view: &View, voters: &BTreeMap<RaftId, RaftNode>) {
        self.seeds.remembered.clear();
        self.addresses.handle_view(view, voters);
    }

    /// Tells the endpoint to connect with the members of this cluster and of the `others`, and with
    /// every node that the search has found.
    // Rule keep-searching (G7).
    pub(super) fn connect<'a>(&mut self, driver: &Driver, others: impl Iterator<Item = &'a View>) {
        let connected: BTreeSet<NodeName> = driver.connected_peers().into_iter().collect();
        // To drop a peer from the list ends its connection, and it may be about to join.
        let mut peers = self.dialled.clone();
        peers.retain(|name, _| connected.contains(name));
        peers.extend(others.flat_map(addresses_in));
        peers.extend(self.addresses.members.clone());
        for (address, answer) in &self.seeds.found.answers {
            // A member that does not answer at its address may have restarted at this one.
            if let Answer::Node(name) = answer
                && !connected.contains(name)
            {
                peers.insert(name.clone(), address.to_string());
            }
        }
        if peers != self.dialled {
            let peer = |(name, address)| PeerAddress { name, address };
            driver.endpoint.set_peers(peers.clone().into_iter().map(peer).collect());
            self.dialled = peers;
        }
        let former = self.addresses.absent.values().filter_map(|address| address.parse().ok());
        self.wanted.send_replace(Wanted {
            former: former.chain(self.seeds.remembered.iter().cloned()).collect(),
            lost: self.addresses.lost.iter().filter_map(|address| address.parse().ok()).collect(),
            known: connected.into_iter().chain([self.seeds.own.clone()]).collect(),
            is_member: driver.is_member(),
        });
    }
}

impl Drop for Discovery {
    fn drop(&mut self) {
        self.search.abort();
    }
}

#[derive(Debug)]
struct Seeds {
    own: NodeName,
    /// `cluster.seeds`.
    listed: Vec<Address>,
    /// Addresses of members from before this start, until this node knows a cluster.
    remembered: Vec<Address>,
    found: Found,
}

impl Seeds {
    /// The addresses that the seeds resolve to, each with its answer.
    fn addresses(&self) -> BTreeMap<SocketAddr, &Answer> {
        let addresses = self.listed.iter().filter_map(|seed| self.found.resolved.get(seed));
        let answer = |address| self.found.answers.get(address).unwrap_or(&Answer::Silent);
        addresses.flatten().map(|address| (*address, answer(address))).collect()
    }

    fn unresolved(&self) -> Vec<&Address> {
        let is_unresolved =
            |seed: &&Address| self.found.resolved.get(seed).is_none_or(Vec::is_empty);
        self.listed.iter().filter(is_unresolved).collect()
    }

    fn answers(&self, reached: &BTreeSet<MemberName>) -> SeedAnswers {
        match self.answers_of_listed(reached) {
            SeedAnswers::NoSeeds | SeedAnswers::All if self.awaits_remembered(reached) => {
                SeedAnswers::Some
            }
            answers @ (SeedAnswers::NoSeeds
            | SeedAnswers::All
            | SeedAnswers::Silent
            | SeedAnswers::Some) => answers,
        }
    }

    /// True if a former member may run at its address, and has not sent its status yet.
    fn awaits_remembered(&self, reached: &BTreeSet<MemberName>) -> bool {
        let is_awaited = |address| match self.found.answers.get(address) {
            None | Some(Answer::Silent) => true,
            Some(Answer::Node(name)) => *name != self.own && !reached.contains(&member_name(name)),
            Some(Answer::Closed | Answer::Refused(_)) => false,
        };
        let mut resolved = self.remembered.iter().map(|member| self.found.resolved.get(member));
        resolved.any(|addresses| addresses.is_none_or(|it| it.iter().any(is_awaited)))
    }

    fn answers_of_listed(&self, reached: &BTreeSet<MemberName>) -> SeedAnswers {
        if self.listed.is_empty() {
            return SeedAnswers::NoSeeds;
        }
        let addresses = self.addresses();
        let own = Answer::Node(self.own.clone());
        let is_reached = |answer: &&Answer| matches!(answer, Answer::Node(name) if reached.contains(&member_name(name)));
        // A name such as `localhost` has an address of each family, and a node may serve only one.
        let is_complete = |is_v4: bool| {
            let family = addresses.iter().filter(|(address, _)| address.is_ipv4() == is_v4);
            let answers: Vec<&Answer> = family.map(|(_, answer)| *answer).collect();
            answers.contains(&&own) && answers.iter().all(|it| **it == own || is_reached(it))
        };
        let is_pending = addresses.values().any(|answer| **answer == Answer::Silent);
        if (is_complete(true) || is_complete(false))
            && !is_pending
            && self.unresolved().is_empty()
            && self.duplicates().is_empty()
        {
            SeedAnswers::All
        } else if reached.is_empty() && is_pending {
            SeedAnswers::Silent
        } else {
            SeedAnswers::Some
        }
    }

    fn missing(&self) -> Option<String> {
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
            let error = self.found.lookup_errors.get(first).map(|error| format!(" ({error})"));
            let names = joined(unresolved) + &error.unwrap_or_default();
            problems.push(format!("cannot resolve {names}: check cluster.seeds"));
        }
        (!problems.is_empty()).then(|| problems.join("; "))
    }

    /// One process with an IPv4 and an IPv6 address does not count.
    fn duplicates(&self) -> Vec<SocketAddr> {
        let own = Answer::Node(self.own.clone());
        let named = self.addresses().into_iter().filter(|(_, answer)| **answer == own);
        let (v4, v6): (Vec<_>, Vec<_>) = named.map(|(at, _)| at).partition(SocketAddr::is_ipv4);
        [v4, v6].into_iter().find(|addresses| addresses.len() > 1).unwrap_or_default()
    }
}

pub(super) fn joined(items: impl IntoIterator<Item = impl ToString>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(", ")
}

#[derive(Debug, Default)]
struct PeerAddresses {
    /// Members, and voters that are no longer members.
    members: BTreeMap<NodeName, String>,
    /// Removed members that may return.
    absent: BTreeMap<NodeName, String>,
    /// Of members that are gone without leaving, the latest first. They may be a cluster by now,
    /// however long ago that was.
    lost: VecDeque<String>,
    /// Of the members that are not leaving.
    staying: BTreeSet<String>,
}

impl PeerAddresses {
    fn handle_view(&mut self, view: &View, voters: &BTreeMap<RaftId, RaftNode>) {
        self.absent.extend(self.members.clone());
        self.absent.retain(|name, _| view.absent.iter().any(|it| it.name.0 == name.as_str()));
        self.members.retain(|name, _| voters.values().any(|it| it.name.0 == name.as_str()));
        self.members.extend(addresses_in(view));

        let staying = view.members.iter().filter(|member| !member.leaving);
        let staying = staying.map(|member| member.address.to_string()).collect();
        for address in std::mem::replace(&mut self.staying, staying) {
            self.lost.push_front(address);
        }
        self.lost.retain(|lost| view.members.iter().all(|member| member.address != *lost));
        self.lost.truncate(LOST_MAX);
    }
}

fn addresses_in(view: &View) -> impl Iterator<Item = (NodeName, String)> {
    let members = view.members.iter().filter(|member| !member.address.is_empty());
    members.filter_map(|member| Some((member.name.0.parse().ok()?, member.address.to_string())))
}

#[cfg(test)]
mod tests {
    use protocol::{AbsentMember, Copies, Member};
    use session::Incarnation;

    use super::*;

    fn node(name: &str) -> Answer {
        Answer::Node(name.parse().unwrap())
    }

    /// The node a, with one DNS name for these addresses.
    fn seeds(answers: &[(&str, Answer)]) -> Seeds {
        let answers: BTreeMap<SocketAddr, Answer> =
            answers.iter().map(|(at, answer)| (at.parse().unwrap(), answer.clone())).collect();
        let seed: Address = "app:7".parse().unwrap();
        let resolved = [(seed.clone(), answers.keys().copied().collect())].into();
        Seeds {
            own: "a".parse().unwrap(),
            listed: vec![seed],
            remembered: Vec::new(),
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
        assert_eq!(answers(node("a"), &[]), SeedAnswers::Some, "a copy of this node");
        assert_eq!(answers(Answer::Closed, &[]), SeedAnswers::Some);
        assert_eq!(answers(Answer::Silent, &[]), SeedAnswers::Silent);
        assert_eq!(answers(Answer::Silent, &["c"]), SeedAnswers::Some);
        let unlisted = seeds(&[("192.0.2.2:7", node("b"))]);
        assert_eq!(unlisted.answers(&["b".into()].into()), SeedAnswers::Some);
        let alone = seeds(&[("192.0.2.1:7", node("a")), ("[2001:db8::1]:7", Answer::Closed)]);
        assert_eq!((alone.answers(&[].into()), alone.missing()), (SeedAnswers::All, None));
    }

    /// Tests rule lowest-name-founds (G1).
    #[test]
    fn a_node_without_seeds_waits_for_the_members_that_it_remembers() {
        let answers = |answer: Answer, reached: &[&str]| {
            let mut seeds = seeds(&[("192.0.2.2:7", answer)]);
            seeds.remembered = std::mem::take(&mut seeds.listed);
            seeds.answers(&reached.iter().map(|name| (*name).into()).collect())
        };
        assert_eq!(answers(Answer::Silent, &[]), SeedAnswers::Some);
        assert_eq!(answers(node("b"), &[]), SeedAnswers::Some);
        assert_eq!(answers(node("b"), &["b"]), SeedAnswers::NoSeeds);
        assert_eq!(answers(Answer::Closed, &[]), SeedAnswers::NoSeeds);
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
        unknown.found.lookup_errors.insert(unknown.listed[0].clone(), "no such name".to_owned());
        assert!(unknown.missing().unwrap().starts_with("cannot resolve app:7 (no such name): "));
    }

    /// Tests rule keep-searching (G7).
    #[test]
    fn voters_and_absent_members_keep_their_addresses() {
        let view = |names: &[&str]| {
            let member = |name: &&str| Member {
                address: format!("{name}:1").into(),
                ..Member::without_process((*name).into())
            };
            View { members: names.iter().map(member).collect(), ..View::fixed([], Copies::All) }
        };
        let mut addresses = PeerAddresses::default();
        addresses.handle_view(&view(&["a", "b", "c", "d"]), &BTreeMap::new());
        let absent = vec![AbsentMember { name: "c".into(), incarnation: Incarnation(3), start: 3 }];
        let voter = RaftNode { name: "b".into(), zone: "".into() };
        addresses.handle_view(&View { absent, ..view(&["a"]) }, &[(RaftId(1), voter)].into());
        assert_eq!(joined(addresses.members.values()), "a:1, b:1");
        assert_eq!(joined(addresses.absent.values()), "c:1");
        addresses.handle_view(&view(&["a"]), &BTreeMap::new());
        assert_eq!((addresses.members.len(), addresses.absent.len()), (1, 0));
        assert_eq!(joined(&addresses.lost), "d:1, c:1, b:1");

        let mut leaving = view(&["a", "b"]);
        leaving.members[1].leaving = true;
        addresses.handle_view(&leaving, &BTreeMap::new());
        addresses.handle_view(&view(&["a"]), &BTreeMap::new());
        assert_eq!(joined(&addresses.lost), "d:1, c:1");
        for number in 0..2 * LOST_MAX {
            addresses.handle_view(&view(&[&format!("n{number}")]), &BTreeMap::new());
        }
        assert_eq!(addresses.lost.len(), LOST_MAX);
    }
}
