//! The membership log of a test, and the views that reach each node when the test wants.

use std::num::NonZeroU16;

use protocol::wire::WIRE_VERSION;
use protocol::{
    CommandError, Copies, MembershipCommand, MembershipState, Node, Options, View, Zone,
};
use session::{Incarnation, SessionKey, Slot};

use super::{Host, Net};

/// Shards of clusters with agreed views. Each shard has few slots, which makes a node cheap.
pub(crate) const SHARDS: u16 = 64;

/// Slots of the only shard.
pub(crate) const SLOTS: u16 = Slot::COUNT / SHARDS;

/// The membership log and its views.
pub(crate) struct Membership {
    membership_state: MembershipState,
    /// Index of the latest command.
    index: u64,
    /// True while nodes report to the log at once, and get every view at once.
    pub(crate) auto_deliver: bool,
    /// All views so far.
    pub(crate) views: Vec<View>,
}

/// This number of copies; 0 for all.
pub(crate) fn copies(count: u16) -> Copies {
    NonZeroU16::new(count).map_or(Copies::All, Copies::Count)
}

/// Options of every node under agreed views.
pub(crate) fn few_shards(options: &mut Options) {
    options.shards = SHARDS;
    // A lost batch is sent again after a second.
    options.ack_timeout_ms = 3_000;
}

impl Net {
    /// `count` synced members with `number` copies of each session (0: all), and `more` hosts that
    /// are not members yet.
    pub(crate) fn agreed(count: usize, number: u16, more: usize) -> Self {
        Self::agreed_with(count, number, more, few_shards)
    }

    /// The same with other options, which should include [`few_shards`].
    pub(crate) fn agreed_with(
        count: usize,
        number: u16,
        more: usize,
        options: fn(&mut Options),
    ) -> Self {
        let mut net = Self::down(count + more, options);
        net.membership = Some(Membership {
            membership_state: MembershipState::new(SLOTS),
            index: 0,
            auto_deliver: true,
            views: Vec::new(),
        });
        let (copies, protocol) = (copies(number), WIRE_VERSION);
        net.decide(MembershipCommand::Begin { generation: 1, copies, protocol })
            .expect("the log is empty");
        for host in 0..count {
            net.join(host);
        }
        net.settle();
        net.log.clear();
        net
    }

    /// `count` members with `number` copies of each session, and a session that exactly these hosts
    /// own, in this order.
    pub(crate) fn owned_by(count: usize, number: u16, hosts: &[usize]) -> (Self, SessionKey) {
        let mut net = Self::agreed(count, number, 0);
        let key = net.key_owned_by(hosts);
        net.create(hosts[0], key);
        net.settle();
        (net, key)
    }

    pub(crate) fn membership(&self) -> &Membership {
        self.membership.as_ref().expect("an agreed view")
    }

    pub(crate) fn membership_mut(&mut self) -> &mut Membership {
        self.membership.as_mut().expect("an agreed view")
    }

    /// The latest view in the log, whether nodes have it or not.
    pub(crate) fn view(&self) -> &View {
        self.membership().membership_state.view()
    }

    /// From now on, nodes report and get views only when the test says so.
    pub(crate) fn hold_views(&mut self) {
        self.membership_mut().auto_deliver = false;
    }

    /// Nodes report and get views at once again.
    pub(crate) fn release_views(&mut self) {
        self.membership_mut().auto_deliver = true;
        self.propagate_views();
    }

    /// The first `count` hosts catch up and report it. No node knows yet what follows from that.
    pub(crate) fn report_first(&mut self, count: usize) {
        self.run_until("the hosts have caught up", |net| {
            net.hosts[..count].iter().all(|host| !host.synced.is_empty())
        });
        (0..count).for_each(|host| self.report(host));
    }

    /// All messages and views arrive again, until the transition is over.
    pub(crate) fn calm(&mut self) {
        self.lose_nothing();
        self.release_views();
        self.settle();
    }

    /// Appends a command to the log.
    #[expect(clippy::needless_pass_by_value, reason = "keeps the call sites short")]
    pub(crate) fn decide(&mut self, command: MembershipCommand) -> Result<(), CommandError> {
        let membership = self.membership_mut();
        membership.index += 1;
        membership.membership_state.apply(membership.index, &command)?;
        membership.views.push(membership.membership_state.view().clone());
        self.propagate_views();
        Ok(())
    }

    /// A process starts on the host and joins. It gets the resulting view, and is connected to all
    /// others.
    pub(crate) fn join(&mut self, host: usize) {
        let start = self.membership().index + 1;
        self.join_as(host, start, None);
    }

    /// The running process of the host, which was removed, joins again with its data.
    pub(crate) fn rejoin(&mut self, host: usize) {
        assert!(self.hosts[host].removed, "only a removed process can rejoin");
        let node = self.hosts[host].node.take().expect("the node is running");
        self.join_as(host, self.hosts[host].start, Some(node));
    }

    fn join_as(&mut self, host: usize, start: u64, removed: Option<Node>) {
        let auto_deliver = std::mem::replace(&mut self.membership_mut().auto_deliver, false);
        let (name, incarnation) =
            (self.hosts[host].name.clone(), Incarnation(self.membership().index + 1));
        let (address, zone) = ("".into(), Zone::default());
        self.decide(MembershipCommand::Join { name, address, zone, start, version: WIRE_VERSION })
            .expect("the join succeeds");
        self.start_as(host, incarnation, self.view().clone(), removed);
        self.hosts[host].start = start;
        self.membership_mut().auto_deliver = auto_deliver;
        self.propagate_views();
    }

    /// A member starts to hand over its data.
    pub(crate) fn drain_member(&mut self, host: usize) {
        let incarnation = self.incarnation(host);
        self.decide(MembershipCommand::Drain { incarnation }).expect("a member");
    }

    /// Removes a process, even if data is lost.
    pub(crate) fn remove(&mut self, incarnation: Incarnation) {
        self.decide(MembershipCommand::Remove { incarnation, accept_loss: true })
            .expect("a member");
    }

    /// Changes the number of copies; 0 for all.
    pub(crate) fn resize(&mut self, number: u16) {
        self.decide(MembershipCommand::Resize { copies: copies(number) })
            .expect("a different count");
    }

    /// Three members and a key that only `a` owns, which is leaving. In the next view `c` owns the
    /// key; it has that view and has caught up. `b` still has the previous view.
    pub(crate) fn owned_later() -> (Self, SessionKey) {
        let mut net = Self::agreed(3, 2, 0);
        let key = net.key_owned_by(&[0, 2]);
        net.resize(1);
        net.settle();
        net.hold_views();
        net.drain_member(0);
        net.deliver_view(&[0, 2]);
        net.run_until("c has caught up", |net| net.node(2).is_authoritative_for(key));
        (net, key)
    }

    /// These hosts get the latest view.
    pub(crate) fn deliver_view(&mut self, hosts: &[usize]) {
        hosts.iter().for_each(|host| self.deliver_given_view(*host, self.view().clone()));
    }

    /// `host` gets this view.
    pub(crate) fn deliver_given_view(&mut self, host: usize, view: View) {
        let now = self.time(host);
        let node = self.node(host);
        if node.is_member() && view.supersedes(node.view()) {
            let own = Some(node.incarnation()).filter(|own| view.is_fixed() || view.contains(*own));
            self.hosts[host].standing.handle_view(&view, own, now);
        }
        self.drive(host, |node| node.handle_view(view, now));
    }

    /// Reports all layouts in which the process of `host` is synced.
    pub(crate) fn report(&mut self, host: usize) {
        let incarnation = self.incarnation(host);
        for epoch in std::mem::take(&mut self.hosts[host].synced) {
            let decision = self.decide(MembershipCommand::Synced { incarnation, epoch });
            assert!(
                matches!(decision, Ok(()) | Err(CommandError::NoChange | CommandError::NotAMember)),
                "{decision:?}"
            );
        }
    }

    /// Unless the test holds views back: nodes report where they are synced, and get all views.
    pub(super) fn propagate_views(&mut self) {
        while self.membership.as_ref().is_some_and(|membership| membership.auto_deliver) {
            let has_report = |host: &Host| host.node.is_some() && !host.synced.is_empty();
            if let Some(host) = self.hosts.iter().position(has_report) {
                self.report(host);
                continue;
            }
            let (generation, epoch) = (self.view().generation, self.view().epoch);
            let late = |host: &Host| {
                let behind = |view: &View| (view.generation, view.epoch) < (generation, epoch);
                !host.removed && host.node.as_ref().is_some_and(|node| behind(node.view()))
            };
            match self.hosts.iter().position(late) {
                Some(host) => self.deliver_view(&[host]),
                None => return,
            }
        }
    }

    /// Continues until the transition is over, all owners hold the same, and no other node holds
    /// anything.
    pub(crate) fn settle(&mut self) {
        self.run_until("the transition is over", Self::is_settled);
        self.run_ms(100);
    }

    /// True if there is one layout, all its owners hold the same, and no other node holds anything.
    pub(crate) fn is_settled(&self) -> bool {
        let members = || self.nodes().filter(|node| self.view().contains(node.incarnation()));
        self.view().layouts.len() == 1
            && members().all(|node| node.view() == self.view() && node.is_drained())
            && (0..SLOTS).filter_map(Slot::new).all(|slot| self.is_equal(slot))
    }

    fn is_equal(&self, slot: Slot) -> bool {
        let key = super::key(slot.number());
        let mut digests = self
            .nodes()
            .filter(|node| node.owns(key) && self.view().contains(node.incarnation()))
            .map(|node| node.store().digest(slot));
        let first = digests.next();
        digests.all(|digest| Some(digest) == first)
            && self.nodes().all(|node| node.owns(key) || node.store().is_empty(slot))
    }

    /// The hosts that own a key in the view of `host`, in order.
    pub(crate) fn owners(&self, host: usize, key: SessionKey) -> Vec<usize> {
        let owners = self.node(host).owners(key);
        owners.into_iter().filter_map(|incarnation| self.host_of(incarnation)).collect()
    }

    /// A key that exactly these hosts own, in this order, in the view of the first one.
    pub(crate) fn key_owned_by(&self, hosts: &[usize]) -> SessionKey {
        let mut keys = (0..SLOTS).map(super::key);
        keys.find(|key| self.owners(hosts[0], *key) == hosts).expect("a slot of these owners")
    }

    /// True if the host holds a session or a tombstone under the key.
    pub(crate) fn holds(&self, host: usize, key: SessionKey) -> bool {
        self.node(host).store().get(key).is_some()
    }
}
