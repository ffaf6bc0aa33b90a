//! Processes that tell each other their lists, with views and cuts that the test sets.
// Tests rules serve-with-quorum (G14), list-changes-in-two-steps (G15), regain-quorum (G16).

use std::collections::{BTreeMap, VecDeque};

use proptest::prelude::*;
use smol_str::SmolStr;

use super::seeds::DROPPED_MS;
use super::*;
use crate::fixtures::NOW;
use crate::limits::TICK_MS;
use crate::membership::{Copies, Member};

/// Each node has a letter as its name. Its address is that letter too.
struct Net {
    nodes: BTreeMap<char, TestNode>,
    /// Both directions of each link, with the reports on their way.
    links: BTreeMap<(char, char), VecDeque<ListReport>>,
    epoch: u64,
    now: Time,
}

struct TestNode {
    fencing: Fencing,
    view: View,
}

fn name(node: char) -> MemberName {
    node.to_string().as_str().into()
}

fn incarnation(node: char) -> Incarnation {
    Incarnation(node.into())
}

fn listing(nodes: &str, own: char) -> SeedListing {
    SeedListing {
        addresses: nodes.chars().map(|node| name(node).0).collect(),
        names: BTreeSet::new(),
        have_all_answered: true,
        list_this_node: nodes.contains(own),
        may_omit_this_node: false,
    }
}

impl Net {
    /// A cluster of nodes with a Redis port, which join in this order.
    fn of(nodes: &str) -> Self {
        let mut net = Self::of_library(nodes);
        net.nodes.values_mut().for_each(|node| node.fencing.handle_clients_without_tokens());
        net.run(TICK_MS);
        net
    }

    fn of_library(nodes: &str) -> Self {
        let mut net = Self { nodes: BTreeMap::new(), links: BTreeMap::new(), epoch: 0, now: NOW };
        nodes.chars().for_each(|node| net.start(node, None));
        net.connect(&[nodes]);
        net.run(TICK_MS);
        for count in 1..=nodes.len() {
            net.agree_on(&nodes[..count]);
        }
        net
    }

    fn start(&mut self, node: char, logged: Option<ListState>) {
        let view = View::fixed([], Copies::All);
        let mut fencing = Fencing::new(name(node), FencingPolicy::Withdraw, &view, logged);
        fencing.handle_census(Census { own_address: name(node).0, ..Census::default() });
        self.nodes.insert(node, TestNode { fencing, view });
    }

    fn fencing(&mut self, node: char) -> &mut Fencing {
        &mut self.nodes.get_mut(&node).unwrap().fencing
    }

    fn change_census(&mut self, node: char, change: impl FnOnce(&mut Census)) {
        let mut census = self.fencing(node).around.census.clone();
        change(&mut census);
        self.fencing(node).handle_census(census);
    }

    fn set_seeds(&mut self, nodes: &str, listed: &str) {
        for node in nodes.chars() {
            self.change_census(node, |census| census.seeds = listing(listed, node));
        }
    }

    /// Links exist exactly within these sides.
    fn connect(&mut self, sides: &[&str]) {
        let nodes = Vec::from_iter(self.nodes.keys().copied());
        for &node in &nodes {
            for &peer in nodes.iter().filter(|peer| **peer != node) {
                let is_up = sides.iter().any(|side| side.contains(node) && side.contains(peer));
                if is_up && !self.links.contains_key(&(node, peer)) {
                    self.links.insert((node, peer), VecDeque::new());
                    self.fencing(node).handle_up(name(peer), true);
                } else if !is_up && self.links.remove(&(node, peer)).is_some() {
                    self.fencing(node).handle_down(&name(peer));
                }
            }
        }
    }

    /// These nodes get a view of themselves. A capital letter is a member that leaves.
    fn set_view(&mut self, members: &str) {
        self.epoch += 1;
        let mut view = View { generation: 1, epoch: self.epoch, ..View::default() };
        for letter in members.chars() {
            let node = letter.to_ascii_lowercase();
            view.members.push(Member {
                incarnation: Some(incarnation(node)),
                address: name(node).0,
                leaving: letter != node,
                ..Member::without_process(name(node))
            });
        }
        for node in members.to_lowercase().chars() {
            self.nodes.get_mut(&node).unwrap().view = view.clone();
        }
    }

    fn agree_on(&mut self, members: &str) {
        self.set_view(members);
        self.run(4 * TICK_MS);
    }

    fn review(&mut self, node: char) {
        let TestNode { fencing, view } = self.nodes.get_mut(&node).unwrap();
        let own = Some(incarnation(node)).filter(|own| view.contains(*own));
        let peers = self.links.keys().filter(|(from, _)| *from == node).map(|(_, to)| *to);
        let reached =
            peers.chain([node]).map(incarnation).filter(|it| view.contains(*it)).collect();
        fencing.review(Contacts { view, own, reached: &reached }, self.now);
        fencing.send_reports(|peer, report| {
            let link = self.links.get_mut(&(node, peer.0.chars().next().unwrap()));
            link.unwrap().push_back(report.clone());
            true
        });
    }

    fn deliver(&mut self, (from, to): (char, char)) {
        if let Some(report) = self.links.get_mut(&(from, to)).and_then(VecDeque::pop_front) {
            let now = self.now;
            self.fencing(to).handle_report(&name(from), report, now);
            self.review(to);
        }
    }

    /// A peer is suspected long before a side gets a new view, unless its heartbeats arrive. They
    /// follow its reports on one lane.
    fn deliver_earlier_reports(&mut self) {
        let waiting = Vec::from_iter(self.links.iter().map(|(link, queue)| (*link, queue.len())));
        for (link, reports) in waiting {
            (0..reports).for_each(|_| self.deliver(link));
        }
    }

    fn run(&mut self, ms: u64) {
        for _ in 0..ms / TICK_MS {
            self.now = self.now.plus(TICK_MS);
            Vec::from_iter(self.nodes.keys().copied()).into_iter().for_each(|it| self.review(it));
            while let Some((link, _)) = self.links.iter().find(|(_, queue)| !queue.is_empty()) {
                self.deliver(*link);
            }
        }
    }

    /// Each side heals, as Raft or a recovery would make it.
    fn split(&mut self, sides: &[&str]) {
        self.connect(sides);
        self.run(2 * SHORTAGE_MS_MAX);
        sides.iter().for_each(|side| self.agree_on(side));
        self.run(2 * SHORTAGE_MS_MAX);
    }

    /// The process ends, and nobody is told.
    fn remove(&mut self, node: char) -> Option<ListState> {
        self.links.retain(|(from, to), _| *from != node && *to != node);
        self.nodes.values_mut().for_each(|other| other.fencing.handle_down(&name(node)));
        self.nodes.remove(&node)?.fencing.report.state
    }

    fn serving(&self) -> String {
        let serves =
            |node: &TestNode| !node.view.members.is_empty() && node.fencing.reason.is_none();
        self.nodes.iter().filter(|(_, node)| serves(node)).map(|(name, _)| name).collect()
    }

    fn list(&self, node: char) -> String {
        let state = self.nodes[&node].fencing.report.state.as_ref().unwrap();
        assert_eq!(state.proposed, []);
        state.settled.members.iter().map(|member| member.name.0.as_str()).collect()
    }
}

#[test]
fn the_larger_side_serves_and_the_first_member_decides_between_halves() {
    for (nodes, sides, serving) in [
        ("ab", &["a", "b"][..], "a"),
        ("abc", &["a", "bc"], "bc"),
        ("abc", &["a", "b", "c"], ""),
        ("abcd", &["bc", "ad"], "ad"),
        ("abcd", &["a", "bcd"], "bcd"),
        ("abcde", &["ab", "cde"], "cde"),
    ] {
        let mut net = Net::of(nodes);
        net.split(sides);
        assert_eq!(net.serving(), serving, "{sides:?}");
        net.split(&[nodes]);
        assert_eq!(net.serving(), nodes, "{sides:?}");
    }
}

#[test]
fn the_list_shrinks_with_the_side_that_has_its_quorum() {
    let mut net = Net::of("abcdef");
    for side in ["bcdef", "cdef", "cde", "de", "d"] {
        net.split(&[side]);
        assert_eq!((net.serving(), net.list('d')), (side.to_owned(), side.to_owned()));
    }
    net.split(&["d", "abcef"]);
    assert_eq!(net.serving(), "d", "the others have learnt from e that the list has changed");
}

#[test]
fn bound_shortage_ms_max() {
    let mut net = Net::of("abc");
    net.connect(&["bc"]);
    net.run(SHORTAGE_MS_MAX);
    assert_eq!(net.serving(), "abc");
    net.run(TICK_MS);
    let reason = UnavailableReason::NoQuorum { reached: 1, counted: 3 };
    assert_eq!(net.fencing('a').reason(), Some(reason));
}

#[test]
fn a_member_with_a_closed_port_does_not_count_and_is_dropped_at_once() {
    let mut net = Net::of("abc");
    for node in ['a', 'b'] {
        net.remove(node);
        let until = net.now.plus(SHORTAGE_MS_MAX);
        net.fencing('c').handle_ended(name(node), until);
    }
    net.run(10 * SHORTAGE_MS_MAX);
    assert_eq!((net.serving(), net.list('c')), ("c".to_owned(), "c".to_owned()));
}

#[test]
fn a_new_process_counts_only_with_the_name_or_the_address_of_a_member() {
    for (node, address, serves) in [('b', "new", true), ('x', "b", true), ('x', "new", false)] {
        let mut net = Net::of("abc");
        net.remove('b');
        net.remove('c');
        net.split(&["a"]);
        net.start(node, None);
        net.change_census(node, |census| census.own_address = SmolStr::new(address));
        net.change_census('a', |census| census.starting = [name(node)].into());
        net.connect(&[&format!("a{node}")]);
        net.run(TICK_MS);
        assert_eq!(net.serving() == "a", serves, "{node} at {address}");
    }
}

#[test]
fn new_members_give_no_side_a_quorum() {
    let mut net = Net::of("abc");
    net.split(&["a", "bc"]);
    for node in ['x', 'y', 'z'] {
        net.start(node, None);
        net.fencing(node).handle_clients_without_tokens();
    }
    net.connect(&["axyz", "bc"]);
    net.run(TICK_MS);
    net.set_view("axyz");
    for _ in 0..100 {
        net.run(TICK_MS);
        assert_eq!(net.serving(), "bc");
    }
}

#[test]
fn a_leaving_member_is_dropped_unless_all_leave() {
    let mut net = Net::of("abc");
    for (view, list) in [("Abc", "bc"), ("ABc", "c"), ("ABC", "cab")] {
        net.agree_on(view);
        assert_eq!((net.serving(), net.list('a')), ("abc".to_owned(), list.to_owned()));
    }
    net.remove('c');
    net.agree_on("AB");
    assert_eq!(net.list('a'), "cab");
}

#[test]
fn a_side_proposes_no_list_of_which_it_has_no_quorum() {
    let mut net = Net::of("abc");
    net.remove('a');
    net.set_view("bC");
    for node in net.nodes.values_mut() {
        let silent =
            Member { incarnation: Some(incarnation('a')), ..Member::without_process(name('a')) };
        node.view.members.insert(0, silent);
    }
    net.run(2 * SHORTAGE_MS_MAX);
    assert_eq!((net.serving(), net.list('b')), ("bc".to_owned(), "abc".to_owned()));
}

#[test]
fn a_list_that_is_held_outlasts_a_later_one_that_is_not() {
    let mut net = Net::of("abc");
    net.split(&["a", "bc"]);
    let TestNode { fencing, view } = net.nodes.get_mut(&'a').unwrap();
    let own = Some(incarnation('a'));
    fencing
        .handle_others_gone(Contacts { view, own, reached: &own.into_iter().collect() }, net.now);
    net.start('d', None);
    net.split(&["a", "bcd"]);
    assert_eq!(net.serving(), "abcd");
    net.remove('b');
    net.remove('c');
    net.split(&["a", "d"]);
    net.fencing('d').handle_clients_without_tokens();
    net.connect(&["ad"]);
    net.run(2 * SHORTAGE_MS_MAX);
    assert_eq!(net.serving(), "a");
    net.agree_on("ad");
    assert_eq!((net.serving(), net.list('d')), ("ad".to_owned(), "ad".to_owned()));
}

#[test]
fn the_list_of_a_library_follows_any_side() {
    let mut net = Net::of_library("abc");
    net.split(&["a", "bc"]);
    assert_eq!([net.list('a'), net.list('b')], ["a", "bc"]);
    net.fencing('a').handle_clients_without_tokens();
    net.run(2 * SHORTAGE_MS_MAX);
    assert_eq!(net.serving(), "abc");
}

#[test]
fn one_node_with_a_port_makes_all_nodes_count() {
    let mut net = Net::of_library("abcd");
    net.fencing('d').handle_clients_without_tokens();
    net.run(TICK_MS);
    net.split(&["ab", "cd"]);
    assert_eq!((net.serving(), net.list('c')), ("abc".to_owned(), "abcd".to_owned()));
    let now = net.now;
    let [holder, other] = ['a', 'c'].map(|node| net.fencing(node).proofs.side(now));
    assert!(holder.is_none() && other.is_some(), "a token without a side counts as the highest");
}

#[test]
fn a_peer_without_lists_counts_and_takes_no_part_in_a_change() {
    let mut net = Net::of("abc");
    net.fencing('a').handle_up(name('b'), false);
    net.links.insert(('b', 'a'), VecDeque::new());
    net.fencing('b').handle_up(name('a'), false);
    net.remove('c');
    net.agree_on("ab");
    assert_eq!(net.list('a'), "ab");
}

#[test]
fn bound_dropped_ms() {
    let mut net = Net::of("abc");
    net.set_seeds("abc", "abc");
    net.run(TICK_MS);
    net.split(&["c"]);
    net.set_seeds("c", "bc");
    net.run(2 * DROPPED_MS);
    assert_eq!(net.serving(), "", "the seeds still list b");
    net.set_seeds("c", "c");
    net.run(DROPPED_MS);
    assert_eq!(net.serving(), "");
    net.run(TICK_MS);
    assert_eq!((net.serving(), net.list('c')), ("c".to_owned(), "c".to_owned()));
}

#[test]
fn seeds_that_have_never_listed_a_member_have_not_dropped_it() {
    let mut net = Net::of("abc");
    net.set_seeds("ab", "abc");
    net.set_seeds("c", "c");
    net.run(TICK_MS);
    net.split(&["ab", "c"]);
    net.run(2 * DROPPED_MS);
    assert_eq!(net.serving(), "ab");
}

#[test]
fn the_list_tells_a_new_member_whom_the_seeds_have_listed() {
    let mut net = Net::of("abc");
    net.set_seeds("abc", "abc");
    net.run(TICK_MS);
    net.split(&["c"]);
    net.start('x', None);
    net.set_seeds("x", "cx");
    net.split(&["cx"]);
    net.run(DROPPED_MS);
    assert_eq!(net.serving(), "cx");
}

#[test]
fn sides_that_empty_seeds_have_freed_yield_to_an_earlier_member() {
    for (may_omit, freed, in_the_end) in [(false, "", ""), (true, "abc", "a")] {
        let mut net = Net::of("abc");
        net.set_seeds("abc", "abc");
        net.run(TICK_MS);
        net.split(&["a", "b", "c"]);
        net.set_seeds("abc", "");
        for node in "abc".chars() {
            net.change_census(node, |census| census.seeds.may_omit_this_node = may_omit);
        }
        net.run(2 * DROPPED_MS);
        assert_eq!(net.serving(), freed);
        net.set_seeds("abc", "abc");
        net.run(2 * SHORTAGE_MS_MAX);
        assert_eq!(net.serving(), in_the_end);
        net.split(&["abc"]);
        assert_eq!(net.serving(), "abc");
    }
}

/// Tests rule log-keeps-list (G17): a release without lists has logged the view of the smaller side.
#[test]
fn a_logged_view_gives_no_running_side_a_quorum() {
    let mut net = Net::of("abcde");
    net.split(&["abc", "de"]);
    net.remove('e');
    net.start('e', Some(MemberList::of_names(1 << 20, [name('d'), name('e')]).into()));
    net.fencing('e').handle_clients_without_tokens();
    net.split(&["abc", "de"]);
    assert_eq!(net.serving(), "abc");
}

#[test]
fn a_stall_does_not_count_towards_a_shortage() {
    let mut net = Net::of("ab");
    net.connect(&["a", "b"]);
    net.run(SHORTAGE_MS_MAX / 2);
    net.now = net.now.plus(SHORTAGE_MS_MAX);
    net.run(TICK_MS);
    assert_eq!(net.serving(), "ab");
    net.run(SHORTAGE_MS_MAX / 2 + TICK_MS);
    assert_eq!(net.serving(), "a");
}

/// Tests rule log-keeps-list (G17).
#[test]
fn a_starting_node_needs_a_quorum_before_its_store_exists_if_it_had_one() {
    let mut net = Net::of_library("abc");
    net.fencing('a').handle_clients_without_tokens();
    net.run(4 * TICK_MS);
    for (node, had_store) in [('a', true), ('b', false)] {
        let logged = net.remove(node);
        net.start(node, logged);
        assert_eq!(net.fencing(node).needs_quorum(), had_store, "{node}");
    }
}

/// Tests rule log-keeps-list (G17).
#[test]
fn starting_nodes_count_by_their_newest_list_and_founders_begin_a_new_one() {
    let mut net = Net::of("abc");
    net.split(&["a", "bc"]);
    for node in "abc".chars() {
        let logged = net.remove(node);
        net.start(node, logged);
    }
    for (side, holds) in [("c", false), ("ac", false), ("bc", true)] {
        net.connect(&[side]);
        net.run(TICK_MS);
        assert_eq!(net.fencing('c').holds_list(), holds, "{side}");
    }
    net.connect(&["ac"]);
    net.agree_on("ac");
    assert_eq!((net.serving(), net.list('a')), ("ac".to_owned(), "ac".to_owned()));
}

#[test]
fn a_node_that_is_cut_off_just_after_it_has_got_a_port_needs_its_quorum() {
    let mut net = Net::of_library("ab");
    net.fencing('b').handle_clients_without_tokens();
    net.split(&["a", "b"]);
    assert_eq!(net.serving(), "a");
}

#[test]
fn a_forged_number_leaves_room_for_later_lists() {
    let mut net = Net::of("abc");
    let state = Some(MemberList::of_names(u64::MAX, "cba".chars().map(name)).into());
    let now = net.now;
    net.fencing('a').handle_report(&name('c'), ListReport { state, ..ListReport::default() }, now);
    net.run(TICK_MS);
    assert_eq!(net.list('a'), "abc");
}

#[test]
fn the_shards_need_the_deciding_member_or_a_majority() {
    let mut net = Net::of("abcd");
    for (node, heard, is_met) in
        [('a', "", false), ('a', "d", true), ('b', "a", true), ('b', "c", false), ('b', "cd", true)]
    {
        let need = net.fencing(node).peer_need().unwrap();
        let is_heard = |peer| heard.chars().any(|it| incarnation(it) == peer);
        assert_eq!(need.is_met_by(is_heard), is_met, "{node} hears {heard}");
        let since = need.met_since(|peer| is_heard(peer).then_some(NOW), 3, 3);
        assert_eq!(since, is_met.then_some(NOW), "{node} hears {heard}");
    }
}

#[derive(Clone, Debug)]
enum Step {
    /// The side of each node. Each side gets a view of itself.
    Split([u8; 5]),
    Deliver(prop::sample::Index),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let split = prop::array::uniform5(0..3_u8).prop_map(Step::Split);
    let deliver = any::<prop::sample::Index>().prop_map(Step::Deliver);
    prop::collection::vec(prop_oneof![1 => split, 12 => deliver], 0..300)
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    /// The splits interrupt changes of the list after any report.
    #[test]
    fn two_sides_never_have_a_quorum_and_all_nodes_together_always_do(steps in steps()) {
        let mut net = Net::of("abcde");
        let mut sides = [String::from("abcde"), String::new(), String::new()];
        for step in steps {
            match step {
                Step::Split(side_of) => {
                    sides = Default::default();
                    for (node, side) in "abcde".chars().zip(side_of) {
                        sides[usize::from(side)].push(node);
                    }
                    net.connect(&sides.each_ref().map(String::as_str));
                    net.deliver_earlier_reports();
                    sides.iter().for_each(|side| net.set_view(side));
                    "abcde".chars().for_each(|node| net.review(node));
                }
                Step::Deliver(index) => {
                    let busy = net.links.iter().filter(|(_, queue)| !queue.is_empty());
                    let busy = Vec::from_iter(busy.map(|(link, _)| *link));
                    if !busy.is_empty() {
                        net.deliver(*index.get(&busy));
                    }
                }
            }
            let holds = |side: &&String| side.chars().any(|it| net.nodes[&it].fencing.holds_list());
            prop_assert!(sides.iter().filter(holds).count() <= 1, "{sides:?}");
        }
        net.split(&["abcde"]);
        prop_assert_eq!(net.serving(), "abcde");
    }
}
