//! The result of a command, available now or later.

use protocol::{CommitOutcome, OpenOutcome};
use tokio::sync::oneshot;

use crate::status::meters::Meters;

/// The answer to a request.
pub(super) enum ShardResult {
    Opened(OpenOutcome),
    Committed(CommitOutcome),
}

/// The answer to a command, or the channel on which it will arrive.
pub(super) enum Pending {
    /// This process accepts no more commands, or no writes.
    Closed,
    /// This process is not a member now.
    NotAMember,
    Answered(ShardResult),
    Waiting(oneshot::Receiver<ShardResult>),
}

impl Pending {
    /// Returns and counts the answer. Returns `None` if this process is not a member, or its shards
    /// were replaced meanwhile. The caller then retries on the new shards.
    pub(super) async fn opened(self, meters: &Meters) -> Option<OpenOutcome> {
        let is_local = matches!(self, Self::Answered(_));
        let answer = match self {
            Self::Closed => ShardResult::Opened(OpenOutcome::Unavailable),
            Self::NotAMember => return None,
            Self::Answered(answer) => answer,
            Self::Waiting(answer) => answer.await.ok()?,
        };
        let opened = match answer {
            ShardResult::Opened(opened) => opened,
            ShardResult::Committed(_) => OpenOutcome::Unavailable,
        };
        let counter = match &opened {
            OpenOutcome::Session { .. } if is_local => &meters.opens_hit,
            OpenOutcome::Session { .. } => &meters.opens_fetched,
            OpenOutcome::Ended(_) => &meters.opens_ended,
            OpenOutcome::NotFound => &meters.opens_unknown,
            OpenOutcome::Unavailable => &meters.opens_unavailable,
        };
        counter.count();
        Some(opened)
    }

    pub(super) async fn outcome(self) -> CommitOutcome {
        let answer = match self {
            Self::Closed | Self::NotAMember => return CommitOutcome::Unavailable,
            Self::Answered(answer) => Some(answer),
            Self::Waiting(answer) => answer.await.ok(),
        };
        match answer {
            Some(ShardResult::Committed(outcome)) => outcome,
            // This process is stopping and may already have executed the commit.
            Some(ShardResult::Opened(_)) | None => CommitOutcome::Unknown,
        }
    }
}
