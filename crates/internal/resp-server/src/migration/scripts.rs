//! What a migration stores in database 0 of the Redis, and the scripts that read and change it.
//!
//! ```text
//! replica-node:phase    the phase; absent before the first move
//! replica-node:move     during a move: its id, and the last confirmation of each node
//! replica-node:changed  during a move: keys to copy again, and "" so that a loss shows
//! replica-node:cutover  during a cutover: its number
//! ```
//!
//! All but the first expire unless the moving node renews them. A cluster puts its mark after
//! `replica-node:`, because the applications of several clusters may share a Redis.

use std::time::Duration;

use redis::Cmd;

/// Keys that begin like this never move.
pub(super) const PREFIX: &str = "replica-node:";

/// The code of the error for a move that Redis no longer knows.
pub(super) const LOST: &str = "MOVELOST";

/// A script with the names of the keys. Its `select` does not outlast it.
macro_rules! script {
    ($prefix:expr, $($body:expr),+) => {{
        let mut command = redis::cmd("EVAL");
        command.arg(concat!(
            "local call, phase, move, changed, cutover = redis.call, KEYS[1] .. 'phase', \
             KEYS[1] .. 'move', KEYS[1] .. 'changed', KEYS[1] .. 'cutover' call('select', 0) ",
            $($body),+
        ));
        command.arg(1).arg($prefix);
        command
    }};
}

/// A script that fails unless the move with this id is running. Its arguments begin at 2.
macro_rules! script_of_move {
    ($prefix:expr, $id:expr, $body:literal) => {{
        let mut command = script!(
            $prefix,
            "if call('hget', move, 'id') ~= ARGV[1] or call('exists', changed) == 0 then
                return redis.error_reply('MOVELOST the move has ended')
            end ",
            $body
        );
        command.arg($id);
        command
    }};
}

/// How the set of changed keys names a key.
pub(super) fn change(database: u8, name: &[u8]) -> Vec<u8> {
    [&[database], name].concat()
}

/// Notes changed keys if a move is running. Returns the phase.
pub(super) fn note(prefix: &str, changes: &[Vec<u8>]) -> Cmd {
    let mut command = script!(
        prefix,
        "if #ARGV > 0 and call('exists', changed) == 1 then \
            for i = 1, #ARGV do call('sadd', changed, ARGV[i]) end \
        end \
        return tonumber(call('get', phase) or 0)"
    );
    command.arg(changes);
    command
}

/// Stores a node's confirmation and its changed keys if a move is running. Returns the phase, the
/// id of the move and the number of the cutover; the last two may be empty.
pub(super) fn poll(prefix: &str, node: &str, confirmation: &str, changes: &[Vec<u8>]) -> Cmd {
    let mut command = script!(
        prefix,
        "local now = tonumber(call('get', phase) or 0)
        if call('exists', move, changed) < 2 then return {now, '', ''} end
        for i = 3, #ARGV do call('sadd', changed, ARGV[i]) end
        call('hset', move, 'node ' .. ARGV[1], ARGV[2])
        return {now, call('hget', move, 'id'), call('get', cutover) or ''}"
    );
    command.arg(node).arg(confirmation).arg(changes);
    command
}

/// Begins a move. Returns false if another one is running, or Redis knows a later phase.
pub(super) fn begin(prefix: &str, id: &str, phase: u64, lease: Duration) -> Cmd {
    let mut command = script!(
        prefix,
        "local known, ours = tonumber(call('get', phase) or 0), tonumber(ARGV[2])
        if call('exists', move) == 1 or known > ours then return 0 end
        if known < ours then call('set', phase, ARGV[2]) end
        call('del', changed, cutover)
        call('hset', move, 'id', ARGV[1])
        call('sadd', changed, '')
        call('pexpire', move, ARGV[3])
        return call('pexpire', changed, ARGV[3])"
    );
    command.arg(id).arg(phase).arg(millis(lease));
    command
}

pub(super) fn renew(prefix: &str, id: &str, lease: Duration) -> Cmd {
    let mut command = script_of_move!(
        prefix,
        id,
        "call('pexpire', move, ARGV[2]) call('pexpire', changed, ARGV[2])"
    );
    command.arg(millis(lease));
    command
}

/// Returns the confirmation of each of these nodes, which may be empty.
pub(super) fn confirmations(prefix: &str, id: &str, nodes: &[String]) -> Cmd {
    let mut command = script_of_move!(
        prefix,
        id,
        "local all = {}
        for i = 2, #ARGV do all[i - 1] = call('hget', move, 'node ' .. ARGV[i]) or '' end
        return all"
    );
    command.arg(nodes);
    command
}

/// Removes and returns up to `count` changed keys. Returns none only if there is none.
pub(super) fn take_changes(prefix: &str, id: &str, count: usize) -> Cmd {
    let mut command = script_of_move!(
        prefix,
        id,
        "local taken = {}
        for _, key in ipairs(call('srandmember', changed, ARGV[2])) do
            if key ~= '' then call('srem', changed, key) taken[#taken + 1] = key end
        end
        return taken"
    );
    command.arg(count);
    command
}

pub(super) fn begin_cutover(prefix: &str, id: &str, number: &str, length: Duration) -> Cmd {
    let mut command = script_of_move!(prefix, id, "call('set', cutover, ARGV[2], 'px', ARGV[3])");
    command.arg(number).arg(millis(length));
    command
}

/// Ends the move with a new phase. Returns false if the cutover is over, or a changed key is left.
pub(super) fn finish(prefix: &str, id: &str, cutover: &str, phase: u64) -> Cmd {
    let mut command = script_of_move!(
        prefix,
        id,
        "if call('get', cutover) ~= ARGV[2] or call('scard', changed) > 1 then return 0 end
        call('set', phase, ARGV[3])
        call('del', move, changed, cutover)
        return 1"
    );
    command.arg(cutover).arg(phase);
    command
}

/// Ends the move without a new phase.
pub(super) fn abandon(prefix: &str, id: &str) -> Cmd {
    let mut command = script!(
        prefix,
        "if call('hget', move, 'id') == ARGV[1] then call('del', move, changed, cutover) end"
    );
    command.arg(id);
    command
}

/// Returns the type, the time to live and the items of each key. It returns no items of another
/// type than those below, nor more than the limits allow.
pub(super) fn read(
    prefix: &str,
    database: u8,
    names: &[Vec<u8>],
    bytes_max: usize,
    items_max: usize,
) -> Cmd {
    let mut command = script!(
        prefix,
        "call('select', ARGV[1])
        local bytes_max, items_max, keys = tonumber(ARGV[2]), tonumber(ARGV[3]), {}
        for i = 4, #ARGV do
            local name, items = ARGV[i], {}
            local kind = call('type', name).ok
            if kind == 'string' and call('strlen', name) <= bytes_max then
                items = {call('get', name)}
            elseif kind == 'hash' and call('hlen', name) <= items_max then
                items = call('hgetall', name)
            elseif kind == 'set' and call('scard', name) <= items_max then
                items = call('smembers', name)
            elseif kind == 'zset' and call('zcard', name) <= items_max then
                items = call('zrange', name, 0, -1, 'withscores')
            end
            keys[i - 3] = {kind, call('pttl', name), items}
        end
        return keys"
    );
    command.arg(database).arg(bytes_max).arg(items_max).arg(names);
    command
}

/// Replaces keys. For each, add its name, type, time to live, number of items, and the items, as
/// [`read`] returns them. A key without items is deleted.
pub(super) fn write(prefix: &str, id: &str, database: u8) -> Cmd {
    let mut command = script_of_move!(
        prefix,
        id,
        "call('select', ARGV[2])
        local at = 3
        while at <= #ARGV do
            local name, kind, ttl, last = ARGV[at], ARGV[at + 1], ARGV[at + 2], at + 3 + ARGV[at + 3]
            call('del', name)
            for i = at + 4, last, (kind == 'hash' or kind == 'zset') and 2 or 1 do
                if kind == 'string' then call('set', name, ARGV[i])
                elseif kind == 'hash' then call('hset', name, ARGV[i], ARGV[i + 1])
                elseif kind == 'set' then call('sadd', name, ARGV[i])
                else call('zadd', name, ARGV[i + 1], ARGV[i]) end
            end
            if ttl ~= '-1' then call('pexpire', name, ttl) end
            at = last + 1
        end"
    );
    command.arg(database);
    command
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
