//! Reads `resp.move_from` and `resp.move_to`: the Redis that keys move from or back to.

use super::check::Checker;
use super::error::Fault;

pub(super) const MOVE_FROM: &str = "resp.move_from";
pub(super) const MOVE_TO: &str = "resp.move_to";

/// The Redis that keys move from or back to. `Debug` hides the URL, which may have a password.
#[doc(hidden)]
#[derive(Clone, PartialEq, Eq, derive_more::Debug)]
#[non_exhaustive]
#[debug("RespRedis {{ setting: {setting:?}, .. }}")]
pub struct RespRedis {
    /// The key that names it.
    pub setting: &'static str,
    /// As it was written. The port parses it.
    pub url: String,
    /// True if it has the keys until the first move; false if the cluster has them.
    pub has_keys_at_first: bool,
}

pub(super) fn read(checker: &mut Checker<'_>) -> Option<RespRedis> {
    let mut read = |setting| {
        let has_keys_at_first = setting == MOVE_FROM;
        checker.get(setting).map(|url| RespRedis { setting, url, has_keys_at_first })
    };
    let from = read(MOVE_FROM);
    let to = read(MOVE_TO);
    if from.is_some() && to.is_some() {
        let remedy = "resp.move_from is set too; keep only that, which also allows a move back";
        checker.refuse(MOVE_TO, Fault::Refused(remedy));
    }
    from.or(to)
}
