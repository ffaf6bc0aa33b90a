//! Whether this process serves requests, and how they wait until it does.

use std::sync::atomic::Ordering;
use std::time::Duration;

use protocol::UnavailableReason;
use session::Time;

use super::shard::Pending;
use super::{Driver, millis};
use crate::limits::{FIRST_JOIN_TIMEOUT, REJOIN_TIMEOUT};

/// This process serves while both fields are true.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Service {
    /// True while all shards are members.
    pub(super) is_member: bool,
    /// True once it has been a member that did not hold its requests.
    pub(super) has_served: bool,
}

impl Driver {
    /// True if this process is a member.
    pub(crate) fn is_member(&self) -> bool {
        self.service.borrow().is_member
    }

    /// True if this process serves or has served as a member.
    pub(crate) fn has_joined(&self) -> bool {
        self.service.borrow().has_served
    }

    /// Lets requests wait as if this process were not yet a member, or lets them in. Without effect
    /// once it has served.
    // Rules first-member-waits (G10), unrestored-is-not-absent (J7).
    pub(crate) fn hold_requests(&self, holds: bool) {
        if self.has_joined() || self.holds_requests() == holds {
            return;
        }
        if holds {
            tracing::debug!("holding the first requests until this node may serve");
        } else {
            tracing::debug!("no longer holding the first requests");
        }
        // This process joins under the same lock.
        self.with_cluster(|_, _| {
            self.holds_requests.store(holds, Ordering::Relaxed);
            self.service.send_modify(|it| it.has_served |= it.is_member && !holds);
        });
        self.update_synced();
    }

    pub(crate) fn holds_requests(&self) -> bool {
        self.holds_requests.load(Ordering::Relaxed)
    }

    /// Calls `ask`, and again with the deadline of the request if this process serves only later.
    // Rule requests-outlast-removal (V15).
    pub(super) async fn ask_when_serving(
        &self,
        timeout: Duration,
        mut ask: impl FnMut(Option<Time>) -> Pending,
    ) -> Pending {
        let mut deadline = None;
        loop {
            match ask(deadline) {
                Pending::NotServing => {}
                pending @ (Pending::Refused(_) | Pending::Answered(_) | Pending::Waiting(_)) => {
                    return pending;
                }
            }
            let deadline = deadline.get_or_insert_with(|| self.clock.now().plus(millis(timeout)));
            // Boxed, so that the future of every other request stays small.
            if !Box::pin(self.wait_until_member(deadline)).await {
                return Pending::Refused(
                    self.unavailable_reason().unwrap_or(UnavailableReason::Joining),
                );
            }
        }
    }

    /// Waits until this process serves. One that has served before is about to return, so its
    /// requests wait until their deadline. Returns false if it does not serve by then.
    ///
    /// A starting process gets requests from balancers that only check its port. They wait for its
    /// first membership, and that time moves their deadline.
    pub(super) async fn wait_until_member(&self, deadline: &mut Time) -> bool {
        // The clock of a starting process may be set meanwhile.
        let remaining_ms = deadline.since(self.clock.now());
        let is_starting = !self.has_joined();
        let mut service = self.service.subscribe();
        loop {
            let serving = service.wait_for(|it| it.is_member && it.has_served);
            let serves = tokio::time::timeout(REJOIN_TIMEOUT, serving).await.is_ok();
            let is_late = match is_starting {
                true => self.started.elapsed() >= FIRST_JOIN_TIMEOUT,
                false => self.clock.now() >= *deadline,
            };
            if self.is_closed() || (is_late && !serves) {
                return false;
            }
            if serves {
                break;
            }
        }
        // A blocked application may resume a request long after this process has rejoined.
        if is_starting || self.clock.now() >= *deadline {
            *deadline = self.clock.now().plus(remaining_ms);
        }
        true
    }
}
