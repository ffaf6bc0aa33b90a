//! Which nodes hold the sessions of each client, computed without asking the nodes.

use anyhow::{Context as _, Result};
use protocol::{Copies, MemberName, Placement, View};
use session::{Incarnation, SessionId, Slot};

use super::{BACKUPS, ChaosSettings, NODES};
use crate::client::Client;
use crate::cluster::{Cluster, Nodes as _};
use crate::load::user_name;
use crate::scenario::Mode;

pub(super) struct SessionHolders {
    copies: Copies,
    /// The slot of each client. All sessions of a user are in one slot.
    slots: Vec<Slot>,
}

impl SessionHolders {
    /// Signs in once as the user of each client.
    pub(super) fn find(cluster: &Cluster, settings: &ChaosSettings) -> Result<Self> {
        let slot = |client| {
            let jar = Client::logged_in(cluster.http(0), &user_name(client))?.jar;
            let id = jar.values().find_map(|value| value.parse::<SessionId>().ok());
            Ok(id.context("a login set no session id")?.key().slot())
        };
        let copies = match settings.mode {
            Mode::AllToAll => Copies::All,
            Mode::PrimaryBackup => Copies::Count((1 + BACKUPS).try_into()?),
        };
        Ok(Self { copies, slots: (0..settings.clients).map(slot).collect::<Result<_>>()? })
    }

    /// The clients whose sessions are only on these nodes. All nodes must have full copies.
    pub(super) fn clients_only_on(&self, cluster: &Cluster, nodes: &[usize]) -> Vec<usize> {
        let name = |node| MemberName::from(cluster.name(node).as_str());
        // Ownership depends on the names, not on the incarnations, which must not be 0.
        let incarnation = |node: usize| Incarnation(node as u64 + 1);
        let mut view = View::fixed((0..NODES).map(name), self.copies);
        for node in 0..NODES {
            view.started(&name(node), incarnation(node));
        }
        let placement = Placement::new(&view, 0, Slot::COUNT);
        let is_listed = |owner| nodes.iter().any(|node| incarnation(*node) == owner);
        let clients = 0..self.slots.len();
        clients.filter(|client| placement.owners(self.slots[*client]).all(is_listed)).collect()
    }
}
