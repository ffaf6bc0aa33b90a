//! Whether the keys fit into the memory of the target.

use crate::Side;
use crate::content::{Shape, TYPES};
use crate::scope::Scope;
use crate::summary::size;
use crate::upstream::{ANSWER_TIMEOUT, Upstream};

/// What a key takes besides its name and its value: entries in the tables of keys and expiries.
const REDIS_KEY_BYTES: usize = 100;

/// What a key takes in a node besides its name and its value: a session with four attributes.
const CLUSTER_KEY_BYTES: usize = 290;

/// What a field or member takes on either side besides its content.
const ELEMENT_BYTES: usize = 32;

/// The part of its limit that a move may fill. The rest is for new sessions and the allocator.
const FILLED_PERCENT_MAX: u64 = 90;

/// The memory of the target: of the Redis, or of one node.
pub(crate) struct Room {
    side: Side,
    used_bytes: u64,
    /// 0 if a Redis has no limit, or does not tell it.
    limit_bytes: u64,
    /// The part of all keys that this memory holds.
    share_percent: u64,
    /// Keys that a Redis has evicted since its start.
    evicted: u64,
    /// False if it refuses writes at its limit.
    evicts: bool,
}

impl Room {
    pub(crate) async fn of_target(scope: &Scope<'_>) -> Result<Self, String> {
        if scope.request.to == Side::Redis {
            return Self::of_redis(&scope.migration.upstream).await;
        }
        let status = scope.migration.replica.status();
        let members = status.members.len().max(1);
        let owners = status.backups_possible.map_or(members, |backups| backups + 1);
        Ok(Self {
            side: Side::Cluster,
            used_bytes: status.bytes as u64,
            limit_bytes: status.bytes_max as u64,
            share_percent: (100 * owners).div_ceil(members) as u64,
            evicted: 0,
            evicts: false,
        })
    }

    async fn of_redis(redis: &Upstream) -> Result<Self, String> {
        let info: String = redis.ask(0, redis::cmd("INFO"), ANSWER_TIMEOUT).await?;
        Ok(Self {
            side: Side::Redis,
            used_bytes: number(&info, "used_memory:"),
            limit_bytes: number(&info, "maxmemory:"),
            share_percent: 100,
            evicted: number(&info, "evicted_keys:"),
            evicts: !info.contains("maxmemory_policy:noeviction"),
        })
    }

    /// About how many bytes a key takes here.
    pub(crate) fn cost(&self, name: &[u8], shape: &Shape) -> u64 {
        if !TYPES.contains(&&*shape.kind) {
            return 0;
        }
        let key_bytes = if self.side == Side::Redis { REDIS_KEY_BYTES } else { CLUSTER_KEY_BYTES };
        (key_bytes + name.len() + shape.bytes + shape.elements * ELEMENT_BYTES) as u64
    }

    /// Says whether keys of this [cost](Self::cost) fit; the error has the remedy.
    pub(crate) fn judge(&self, added_bytes: u64) -> Result<String, String> {
        let added_bytes = added_bytes * self.share_percent / 100;
        let free_bytes =
            (self.limit_bytes / 100 * FILLED_PERCENT_MAX).saturating_sub(self.used_bytes);
        let (place, limit) = match self.side {
            Side::Redis => ("the Redis", "its maxmemory"),
            Side::Cluster => ("this node", "limits.memory on all nodes"),
        };
        let need = format!("{place} needs about {} more", size(added_bytes));
        if self.limit_bytes == 0 {
            Ok(format!("not checked whether the keys fit: {need}, and names no maxmemory"))
        } else if added_bytes <= free_bytes {
            Ok(format!("the keys fit: {need}, and has room for {}", size(free_bytes)))
        } else {
            Err(format!(
                "the keys do not fit: {need}, and has room for {}; raise {limit}, or leave caches \
                 out with --match",
                size(free_bytes)
            ))
        }
    }

    /// Fails if the target has run full since this was measured. A full node refuses a copy, but a
    /// Redis takes it, and then evicts other keys or refuses the application's writes.
    pub(crate) async fn check_again(&self, scope: &Scope<'_>) -> Result<(), String> {
        if self.side == Side::Cluster {
            return Ok(());
        }
        let redis = &scope.migration.upstream;
        let now = Self::of_redis(redis).await?;
        let is_full = if now.evicts {
            now.evicted != self.evicted && !scope.request.accepts_loss
        } else {
            now.limit_bytes != 0 && now.used_bytes > now.limit_bytes
        };
        if is_full {
            return Err(format!("{} has run full; raise its maxmemory", redis.name()));
        }
        Ok(())
    }
}

/// A field of `INFO`; 0 if it is missing.
fn number(info: &str, field: &str) -> u64 {
    info.lines().find_map(|line| line.strip_prefix(field)?.parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_filled_percent_max() {
        let room = Room {
            side: Side::Cluster,
            used_bytes: 10,
            limit_bytes: 100,
            share_percent: 50,
            evicted: 0,
            evicts: false,
        };
        let fitting = 2 * (FILLED_PERCENT_MAX - 10);
        assert!(room.judge(fitting).is_ok());
        assert!(room.judge(fitting + 2).is_err());
    }
}
