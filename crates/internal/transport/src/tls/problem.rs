//! What is wrong with the certificate of a running node, for its health and its log.

use std::time::SystemTime;

use thiserror::Error;

use crate::counters::Refusal;
use crate::endpoint::Shared;
use crate::error::REFUSED_BY_PEER;
use crate::tls::expiry::Lifetime;

/// A problem with the certificate of this node. The messages name no file, because `/health` may
/// be public.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum CertificateProblem {
    /// It has expired. Links that exist last until their maximum age.
    #[error(
        "this node's certificate has expired, so other nodes refuse new links: renew it with \
         `cert renew`, or correct this machine's clock"
    )]
    Expired,
    /// A list on this node revokes it, or a peer says so.
    #[error(
        "this node's certificate is revoked, so other nodes refuse it: replace it with `cert renew`"
    )]
    Revoked,
    /// The files have changed, and cannot be used.
    #[error("the certificate files cannot be reloaded, so the old ones stay in use: see the log")]
    NotReloaded,
    /// The root in `tls.ca` has expired. Nodes still accept it.
    #[error(
        "the authority of this node's certificate has expired: create a new one with `cert ca`, \
         and move the nodes to it"
    )]
    AuthorityExpired,
}

impl CertificateProblem {
    /// True if other nodes refuse this one, which explains why it reaches none.
    #[must_use]
    pub const fn prevents_links(self) -> bool {
        matches!(self, Self::Expired | Self::Revoked)
    }

    /// The worst problem at this moment.
    pub(crate) fn find(shared: &Shared) -> Option<Self> {
        let (credentials, is_outdated) = {
            let settings = shared.settings.read();
            (settings.credentials.clone(), settings.is_outdated)
        };
        let is_over = |lifetime: Lifetime| lifetime.is_over(SystemTime::now());
        if credentials.lifetime.is_some_and(is_over) {
            Some(Self::Expired)
        } else if shared.revocations.revokes(&credentials.certified.cert) || is_refused(shared) {
            Some(Self::Revoked)
        } else if is_outdated {
            Some(Self::NotReloaded)
        } else {
            credentials.root_lifetime.is_some_and(is_over).then_some(Self::AuthorityExpired)
        }
    }
}

/// True if a peer refuses this node as revoked. Peers close its links before they could send it
/// the list.
fn is_refused(shared: &Shared) -> bool {
    let refusal = format!("{REFUSED_BY_PEER}: {}", Refusal::Revoked);
    shared.peers.all().iter().any(|peer| {
        peer.state.lock().last_error.as_ref().is_some_and(|error| error.ends_with(&refusal))
    })
}
