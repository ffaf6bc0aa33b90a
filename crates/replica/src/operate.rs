//! Operator requests and their answers. They arrive on the port of the node, so the embedding
//! program needs no code for them. An operator with a certificate of the cluster can read the
//! status of a node, drain it, change the cluster, and list and end sessions.

mod audit;
mod ended;
mod everybody;
mod explain;
#[cfg(feature = "keyspace")]
mod keys;
mod serve;
mod sessions;

use std::sync::atomic::Ordering;

use bytes::Bytes;
use membership_machine::ProposeError;
use protocol::{CommandError, Copies, EndOrigin, MembershipCommand};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::cluster::driver::END_ORIGIN;
use crate::cluster::membership_task::MembershipHandle;
use crate::config::WithoutMajority;
use crate::persistence::RestoreStatus;
use crate::replica::{Replica, Shared};
pub use audit::Change;
pub use ended::merge_ends;
pub use everybody::{EndedEverybody, Everybody, PortKeys};
pub use explain::{Holding, describe_holdings};
#[cfg(feature = "keyspace")]
#[doc(hidden)]
pub use serve::PortOperators;
pub(crate) use serve::serve;
pub use sessions::{KeyPage, KeyRequest, SLOTS, SessionCount, SessionRequest};

/// An operator request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
#[non_exhaustive]
pub enum Request {
    /// Return the [`Status`](crate::Status) of the node.
    Status,
    /// Change the number of copies of every session, on all nodes.
    Resize {
        /// The new number of copies.
        copies: Copies,
    },
    /// Drain the node: it accepts no more requests, hands over its sessions, leaves the cluster and
    /// ends. It does so despite any [`stop_risks`](crate::Status::stop_risks).
    Drain,
    /// Remove a member that does not answer.
    Remove {
        /// The name of the member.
        name: String,
        /// Remove it even if sessions are lost that only it holds.
        accept_loss: bool,
    },
    /// Stop reporting a node that is gone. Only the node that gets this request forgets it.
    Forget {
        /// A key of [`Status::lost_nodes`](crate::Status::lost_nodes).
        address: String,
    },
    /// Recover after the majority of the voters is lost permanently: this node founds a new Raft
    /// group with the members that it reaches.
    Recover,
    /// Restore the sessions that are set aside although logs are missing. Logouts that only those
    /// logs have are undone.
    Restore,
    /// List, end, count or explain sessions.
    Sessions(SessionRequest),
    /// Return what [`EndEverybody`](Self::EndEverybody) would end, as an [`Everybody`].
    CountEverybody,
    /// Return true if this node has a Redis port.
    HasPort,
    /// Begin to sign everybody out.
    EndEverybody {
        /// What becomes of the keys of the Redis port.
        keys: PortKeys,
    },
    /// Return the [`EndedEverybody`] of the sign-out that this connection has begun, or `null` if it
    /// still runs after some seconds.
    AwaitEverybody,
}

/// The answer of a node: a result, or one line that says why the request failed.
pub type Answer = Result<Value, String>;

impl Request {
    /// Encodes the request for the network.
    ///
    /// # Panics
    /// Never: every request can be encoded.
    #[must_use]
    pub fn to_bytes(&self) -> Bytes {
        serde_json::to_vec(self).expect("all map keys are strings").into()
    }
}

/// Decodes an answer.
///
/// # Errors
/// The error message of the node, or that its answer cannot be decoded.
pub fn read_answer(bytes: &[u8]) -> Answer {
    serde_json::from_slice(bytes)
        .map_err(|error| format!("the node runs another release: {error}"))?
}

impl Replica {
    async fn execute(&self, request: Request) -> Answer {
        match request {
            Request::Sessions(request) => {
                END_ORIGIN.scope(EndOrigin::Operator, self.execute_for_sessions(request)).await
            }
            Request::CountEverybody => Ok(json!(self.count_everybody().await?)),
            #[cfg(feature = "keyspace")]
            Request::HasPort => Ok(json!(self.shared.keyspace.keyspace().is_some())),
            #[cfg(not(feature = "keyspace"))]
            Request::HasPort => Ok(json!(false)),
            Request::EndEverybody { .. } | Request::AwaitEverybody => {
                unreachable!("`serve` keeps the changes that outlast a request")
            }
            Request::Status => {
                let status = self.status();
                if self.shared.is_closing.load(Ordering::Relaxed) {
                    return Err("it has stopped".to_owned());
                }
                Ok(json!(status))
            }
            Request::Drain => {
                self.shared.drain_requested.send_replace(true);
                Ok(json!({ "draining": self.name() }))
            }
            Request::Resize { copies } => {
                self.check_room_for(copies)?;
                self.decide(MembershipCommand::Resize { copies }).await
            }
            Request::Remove { name, accept_loss } => self.remove_member(&name, accept_loss).await,
            Request::Forget { address } => {
                Ok(json!({ "forgotten": self.forget_node(address).await? }))
            }
            Request::Recover => Ok(json!({ "members": self.recover().await? })),
            Request::Restore => Ok(json!(self.restore_without_missing_logs().await?)),
        }
    }

    /// Restores the sessions that are set aside on all nodes, although logs are missing, as
    /// `replica-node restore --yes` does. **Logouts that only those logs have are undone.** Returns
    /// what was waiting; [`Status::restore`](crate::Status::restore) shows the progress.
    ///
    /// # Errors
    /// One line that says why this node cannot do it.
    pub async fn restore_without_missing_logs(&self) -> Result<Option<RestoreStatus>, String> {
        let Shared { membership, driver, .. } = &*self.shared;
        let waiting = match membership {
            Some(membership) => membership.restore().await?,
            None => {
                let waiting = self.shared.progress().restore;
                let now = driver.clock.cluster_time();
                driver.log.iter().for_each(|log| log.give_up(&waiting.missing, now));
                waiting
            }
        };
        Ok(RestoreStatus::of(&waiting, driver.clock.cluster_time()))
    }

    /// A fixed member stays in the view, and only ceases to count for a quorum.
    // Rule regain-quorum (G16).
    async fn remove_member(&self, name: &str, accept_loss: bool) -> Answer {
        let driver = &self.shared.driver;
        let view = driver.peers.cluster().view.clone();
        let member = view.members.iter().find(|member| member.name.0 == name);
        let member = member.ok_or_else(|| format!("{name} is not a member"))?;
        if let Some(incarnation) = member.incarnation.filter(|_| !view.is_fixed()) {
            return self.decide(MembershipCommand::Remove { incarnation, accept_loss }).await;
        }
        self.check_fixed_may_shrink()?;
        if self.reached_names().contains(&member.name.to_string()) {
            return Err(format!("{name} is a fixed member, and still answers; stop it first"));
        }
        driver.note_gone(member.name.clone());
        Ok(json!({ "epoch": null }))
    }

    /// Returns false if this node did not miss a node at that address.
    async fn forget_node(&self, address: String) -> Result<bool, String> {
        let driver = &self.shared.driver;
        let membership = self.membership()?;
        let mut listed = driver.fencing().silent().to_vec();
        listed.retain(|member| member.address == address);
        let is_listed = !listed.is_empty();
        listed.into_iter().for_each(|member| driver.note_gone(member.name));
        Ok(membership.forget(address).await? || is_listed)
    }

    /// Returns the names of the members that go on.
    async fn recover(&self) -> Result<Vec<String>, String> {
        if let Some(membership) = &self.shared.membership {
            return membership.recover().await;
        }
        self.check_fixed_may_shrink()?;
        self.shared.driver.note_others_gone();
        Ok(self.reached_names())
    }

    fn check_fixed_may_shrink(&self) -> Result<(), String> {
        if self.shared.config.cluster().without_majority == WithoutMajority::Refuse {
            let reason = "fixed members with cluster.without_majority = \"refuse\" need a majority \
                          of cluster.members; start the missing ones";
            return Err(reason.to_owned());
        }
        Ok(())
    }

    /// The members that answer, and this one.
    fn reached_names(&self) -> Vec<String> {
        let cluster = self.shared.driver.peers.cluster();
        let reached = self.shared.driver.standing().reached();
        reached
            .into_iter()
            .filter_map(|it| cluster.view.name_of(it))
            .map(ToString::to_string)
            .collect()
    }

    /// Fails if a member would run short of memory with this number of copies.
    // Rule join-with-room (M3).
    fn check_room_for(&self, copies: Copies) -> Result<(), String> {
        let driver = &self.shared.driver;
        // The members hold at least the sessions of the oldest layout.
        let layout = driver.peers.cluster().view.layouts.first().cloned();
        let Some(layout) = layout.filter(|_| !driver.peers.is_fixed()) else { return Ok(()) };
        for (name, profile) in driver.member_profiles() {
            if !profile.memory.has_room_for(copies, &layout) {
                return Err(format!(
                    "{name} has no room for more copies: it uses {} of {} MiB already, and would \
                     evict sessions; raise limits.memory first",
                    profile.memory.bytes >> 20,
                    profile.memory.bytes_max >> 20
                ));
            }
        }
        Ok(())
    }

    async fn decide(&self, command: MembershipCommand) -> Answer {
        match self.membership()?.propose(command).await {
            Ok(epoch) => Ok(json!({ "epoch": epoch })),
            Err(ProposeError::Refused { why: CommandError::NoChange, .. }) => {
                Ok(json!({ "epoch": null }))
            }
            Err(ProposeError::Refused { why: CommandError::WouldLoseData(slots), .. }) => {
                Err(format!(
                    "no other member holds the sessions in {} of 4096 slots; use --accept-loss to \
                     remove it anyway",
                    slots.len()
                ))
            }
            Err(ProposeError::Denied(_)) => Err(format!(
                "it is not a voter, and only voters can change the cluster: ask {}",
                self.status().voters.join(" or ")
            )),
            Err(error) => Err(error.to_string()),
        }
    }

    fn membership(&self) -> Result<&MembershipHandle, &'static str> {
        let fixed = "the members of this cluster are fixed by its configuration";
        self.shared.membership.as_ref().ok_or(fixed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_round_trip_and_invalid_ones_are_refused() {
        let two = Copies::Count(2.try_into().unwrap());
        let remove = Request::Remove { name: "n2".to_owned(), accept_loss: true };
        for request in [
            Request::Status,
            Request::Resize { copies: two },
            Request::Resize { copies: Copies::All },
            Request::Drain,
            remove,
            Request::Recover,
            Request::Restore,
        ] {
            assert_eq!(serde_json::from_slice::<Request>(&request.to_bytes()).unwrap(), request);
        }
        for wrong in ["", "{}", "\"stop\"", "{\"remove\":{\"name\":\"n1\"}}"] {
            assert!(serde_json::from_str::<Request>(wrong).is_err(), "{wrong}");
        }
        assert!(read_answer(b"x").is_err_and(|error| error.contains("another release")));
        assert_eq!(read_answer(b"{\"Err\":\"no\"}"), Err("no".to_owned()));
        assert_eq!(read_answer(b"{\"Ok\":7}"), Ok(json!(7)));
    }
}
