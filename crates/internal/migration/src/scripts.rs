//! What a migration stores in database 0 of the Redis, and the scripts that read and change it.
//!
//! ```text
//! replica-node:phase    the phase; absent before the first move
//! replica-node:moved:N  while the cluster has the keys in phase N: the ledger of the move in
//! replica-node:move     during a move: its id, and the confirmation and the reports of each node
//! replica-node:changed  during a move: keys to copy again, and "" so that a loss shows
//! replica-node:cutover  during a cutover: its number
//! ```
//!
//! The last three expire unless the moving node renews them. A cluster puts its mark after
//! `replica-node:`, because the applications of several clusters may share a Redis.
//!
//! A full Redis lets a script write once it has deleted something. So scripts begin their writes
//! with `call('del', KEYS[1])`, which names no key: otherwise nobody could leave a full Redis.

use std::time::Duration;

use redis::Cmd;

use crate::ledger::Ledger;
use crate::stamp::READING_TOLERANCE_MS;

/// Keys that begin like this never move.
pub(crate) const PREFIX: &str = "replica-node:";

/// The code of the error for a move that Redis no longer knows.
pub(crate) const LOST: &str = "MOVELOST";

/// Defines `read`, which returns the type, the time to live and the items of a key, and the time.
const DEFINE_READ: &str = "local function read(name, bytes_max, items_max)
            local kind, items = redis.pcall('type', name).ok or 'forbidden', {}
            if kind == 'string' and call('strlen', name) <= bytes_max then
                items = {call('get', name)}
            elseif kind == 'hash' and call('hlen', name) <= items_max then
                items = call('hgetall', name)
            elseif kind == 'set' and call('scard', name) <= items_max then
                items = call('smembers', name)
            elseif kind == 'zset' and call('zcard', name) <= items_max then
                items = call('zrange', name, 0, -1, 'withscores')
            end
            local ttl, time = #items > 0 and call('pttl', name) or -1, call('time')
            return kind, ttl, items, time[1] * 1000 + math.floor(time[2] / 1000)
        end ";

/// A script with the names of the keys. Its `select` does not outlast it.
fn script(prefix: &str, lua: &str) -> Cmd {
    let names = "local call, phase, move, changed, cutover = redis.call, KEYS[1] .. 'phase', \
        KEYS[1] .. 'move', KEYS[1] .. 'changed', KEYS[1] .. 'cutover' call('select', 0) ";
    redis::cmd("EVAL").arg([names, lua].concat()).arg(1).arg(prefix).take()
}

/// A script that fails unless the move with this id is running. Its arguments begin at 2.
fn script_of_move(prefix: &str, id: &str, lua: &str) -> Cmd {
    let check = "if call('hget', move, 'id') ~= ARGV[1] or call('exists', changed) == 0 then
                return redis.error_reply('MOVELOST the move has ended')
            end
            call('del', KEYS[1]) ";
    script(prefix, &[check, lua].concat()).arg(id).take()
}

/// How the set of changed keys names a key.
pub(crate) fn change(database: u8, name: &[u8]) -> Vec<u8> {
    [&[database], name].concat()
}

/// Notes changed keys if a move is running. Returns the phase.
pub(crate) fn note(prefix: &str, changes: &[Vec<u8>]) -> Cmd {
    let lua = "if #ARGV > 0 and call('exists', changed) == 1 then \
            call('del', KEYS[1]) \
            for i = 1, #ARGV do call('sadd', changed, ARGV[i]) end \
        end \
        return tonumber(call('get', phase) or 0)";
    script(prefix, lua).arg(changes).take()
}

/// Stores a node's confirmation, its changed keys and, unless they are empty, its reports, if a move
/// is running. Returns the phase, the id of the move and the number of the cutover; the last two may
/// be empty.
pub(crate) fn poll(
    prefix: &str,
    node: &str,
    confirmation: &str,
    usage: &str,
    scripts: &str,
    changes: &[Vec<u8>],
) -> Cmd {
    let lua = "local now = tonumber(call('get', phase) or 0)
        if call('exists', move, changed) < 2 then return {now, '', ''} end
        call('del', KEYS[1])
        if ARGV[3] ~= '' then call('hset', move, 'usage ' .. ARGV[1], ARGV[3]) end
        if ARGV[4] ~= '' then call('hset', move, 'scripts ' .. ARGV[1], ARGV[4]) end
        for i = 5, #ARGV do call('sadd', changed, ARGV[i]) end
        call('hset', move, 'node ' .. ARGV[1], ARGV[2])
        return {now, call('hget', move, 'id'), call('get', cutover) or ''}";
    script(prefix, lua).arg(node).arg(confirmation).arg(usage).arg(scripts).arg(changes).take()
}

/// Begins a move. Returns false if another one is running, or Redis knows a later phase.
pub(crate) fn begin(prefix: &str, id: &str, phase: u64, lease: Duration) -> Cmd {
    let lua = "local known, ours = tonumber(call('get', phase) or 0), tonumber(ARGV[2])
        if call('exists', move) == 1 or known > ours then return 0 end
        call('del', changed, cutover)
        if known < ours then call('set', phase, ARGV[2]) end
        call('hset', move, 'id', ARGV[1])
        call('sadd', changed, '')
        call('pexpire', move, ARGV[3])
        return call('pexpire', changed, ARGV[3])";
    script(prefix, lua).arg(id).arg(phase).arg(millis(lease)).take()
}

pub(crate) fn renew(prefix: &str, id: &str, lease: Duration) -> Cmd {
    let lua = "call('pexpire', move, ARGV[2]) call('pexpire', changed, ARGV[2])";
    script_of_move(prefix, id, lua).arg(millis(lease)).take()
}

/// Returns the `node` (the confirmation), the `usage` or the `scripts` of each of these nodes. The
/// text is empty if a node has sent none.
pub(crate) fn reports(prefix: &str, id: &str, topic: &str, nodes: &[String]) -> Cmd {
    let lua = "local all = {}
        for i = 3, #ARGV do all[i - 2] = call('hget', move, ARGV[2] .. ' ' .. ARGV[i]) or '' end
        return all";
    script_of_move(prefix, id, lua).arg(topic).arg(nodes).take()
}

/// Removes and returns up to `count` changed keys. Returns none only if there is none.
pub(crate) fn take_changes(prefix: &str, id: &str, count: usize) -> Cmd {
    let lua = "local taken = {}
        for _, key in ipairs(call('srandmember', changed, ARGV[2])) do
            if key ~= '' then call('srem', changed, key) taken[#taken + 1] = key end
        end
        return taken";
    script_of_move(prefix, id, lua).arg(count).take()
}

pub(crate) fn begin_cutover(prefix: &str, id: &str, number: &str, length: Duration) -> Cmd {
    let lua = "call('set', cutover, ARGV[2], 'px', ARGV[3])";
    script_of_move(prefix, id, lua).arg(number).arg(millis(length)).take()
}

/// Lets the nodes go on. If this succeeds, no [`finish`] has succeeded, nor will a delayed one.
pub(crate) fn end_cutover(prefix: &str, id: &str) -> Cmd {
    script_of_move(prefix, id, "call('del', cutover)")
}

/// Ends the move with a new phase. Returns false if the cutover is over, or a changed key is left.
pub(crate) fn finish(prefix: &str, id: &str, cutover: &str, phase: u64) -> Cmd {
    let lua = "if call('get', cutover) ~= ARGV[2] or call('scard', changed) > 1 then return 0 end
        call('set', phase, ARGV[3])
        call('del', move, changed, cutover, ARGV[4], ARGV[5])
        return 1";
    // A rehearsal may have left a ledger for the new phase.
    script_of_move(prefix, id, lua)
        .arg(cutover)
        .arg(phase)
        .arg(ledger_name(prefix, phase - 1))
        .arg(ledger_name(prefix, phase))
        .take()
}

/// Ends the move without a new phase.
pub(crate) fn abandon(prefix: &str, id: &str) -> Cmd {
    let lua = "if call('hget', move, 'id') == ARGV[1] then call('del', move, changed, cutover) end";
    script(prefix, lua).arg(id).take()
}

pub(crate) fn read_ledger(prefix: &str, phase: u64) -> Cmd {
    redis::cmd("GET").arg(ledger_name(prefix, phase)).take()
}

pub(crate) fn write_ledger(prefix: &str, phase: u64, ledger: &Ledger) -> Cmd {
    let lua = "call('del', KEYS[1]) call('set', ARGV[1], ARGV[2])";
    script(prefix, lua).arg(ledger_name(prefix, phase)).arg(ledger.to_bytes()).take()
}

/// Does nothing if Redis has no ledger, because a part would pass for the whole.
pub(crate) fn extend_ledger(prefix: &str, phase: u64, more: &Ledger) -> Cmd {
    let lua = "call('del', KEYS[1])
        if call('exists', ARGV[1]) == 1 then call('append', ARGV[1], ARGV[2]) end";
    script(prefix, lua).arg(ledger_name(prefix, phase)).arg(more.to_bytes()).take()
}

/// Runs each command of the scripts in this file on a key that it deletes again. Returns the names
/// of those that fail.
pub(crate) fn try_commands(prefix: &str) -> Cmd {
    let lua = "local refused = {}
        for _, command in ipairs({
            {'append', 1}, {'exists'}, {'get'}, {'hget', 1}, {'hgetall'}, {'hlen'}, {'hscan', 0},
            {'hset', 1, 1}, {'pexpire', 1}, {'pexpireat', 1}, {'pttl'}, {'sadd', 1}, {'scard'},
            {'set', 1}, {'smembers'}, {'srandmember'}, {'srem', 1}, {'strlen'}, {'type'},
            {'zadd', 1, 1}, {'zcard'}, {'zrange', 0, 0}
        }) do
            call('del', KEYS[1])
            local reply = redis.pcall(command[1], KEYS[1], unpack(command, 2))
            if type(reply) == 'table' and reply.err then refused[#refused + 1] = command[1] end
        end
        if redis.pcall('time').err then refused[#refused + 1] = 'time' end
        return refused";
    script(prefix, lua)
}

/// Returns the type, the number of elements and the bytes of each key. It reads only about a
/// hundred elements of a key, because Redis serves nobody else meanwhile.
pub(crate) fn measure(prefix: &str, database: u8, names: &[Vec<u8>]) -> Cmd {
    let lua = "call('select', ARGV[1])
        local keys = {}
        for i = 2, #ARGV do
            local name, count, bytes, sample, width = ARGV[i], 0, 0, {}, 2
            local kind = redis.pcall('type', name).ok or 'forbidden'
            if kind == 'string' then
                count, bytes = 1, call('strlen', name)
            elseif kind == 'hash' then
                count, sample = call('hlen', name), call('hscan', name, 0, 'count', 100)[2]
            elseif kind == 'set' then
                count, sample, width = call('scard', name), call('srandmember', name, 100), 1
            elseif kind == 'zset' then
                count, sample = call('zcard', name), call('zrange', name, 0, 99, 'withscores')
            end
            for _, item in ipairs(sample) do bytes = bytes + #item * count * width / #sample end
            keys[i - 1] = {kind, count, bytes}
        end
        return keys";
    script(prefix, lua).arg(database).arg(names).take()
}

/// Returns the type, the time to live and the items of each key, and the time of its reading. It
/// returns no items of a type that the port lacks, nor more than the limits allow.
pub(crate) fn read(
    prefix: &str,
    database: u8,
    names: &[Vec<u8>],
    bytes_max: usize,
    items_max: usize,
) -> Cmd {
    let lua = "call('select', ARGV[1])
        local keys = {}
        for i = 4, #ARGV do keys[i - 3] = {read(ARGV[i], tonumber(ARGV[2]), tonumber(ARGV[3]))} end
        return keys";
    script(prefix, &[DEFINE_READ, lua].concat())
        .arg(database)
        .arg(bytes_max)
        .arg(items_max)
        .arg(names)
        .take()
}

/// Replaces keys, unless they have changed since the move has read them. Returns the names of the
/// changed keys. A key that has vanished, as by its expiry, does not count as changed.
///
/// For each key, add: its name; the checksum and the expiry of the old key; the entry for the ledger;
/// and the type, the expiry, the number of items and the items of the new key. A key without items
/// is deleted. The entries let the next move tell these writes from those of other clients.
pub(crate) fn write(prefix: &str, id: &str, database: u8, phase: u64) -> Cmd {
    let lua = r"call('select', ARGV[2])
        local at, entries, refused = 5, {}, {}
        while at <= #ARGV do
            local name, checksum, old_expiry, entry, kind, expiry, count = unpack(ARGV, at, at + 6)
            local last = at + 6 + count
            local old_kind, ttl, items, now = read(name, math.huge, math.huge)
            local is_unchanged = redis.sha1hex(old_kind .. table.concat(items, '\0')) == checksum
                and math.abs((ttl < 0 and -1 or now + ttl) - old_expiry) <= tonumber(ARGV[4])
            if is_unchanged or old_kind == 'none' then
                call('del', name)
                for i = at + 7, last, (kind == 'hash' or kind == 'zset') and 2 or 1 do
                    if kind == 'string' then call('set', name, ARGV[i])
                    elseif kind == 'hash' then call('hset', name, ARGV[i], ARGV[i + 1])
                    elseif kind == 'set' then call('sadd', name, ARGV[i])
                    else call('zadd', name, ARGV[i + 1], ARGV[i]) end
                end
                if expiry ~= '-1' then call('pexpireat', name, expiry) end
                entries[#entries + 1] = entry
            else
                refused[#refused + 1] = name
            end
            at = last + 1
        end
        call('select', 0)
        if call('exists', ARGV[3]) == 1 then call('append', ARGV[3], table.concat(entries)) end
        return refused";
    script_of_move(prefix, id, &[DEFINE_READ, lua].concat())
        .arg(database)
        .arg(ledger_name(prefix, phase))
        .arg(READING_TOLERANCE_MS)
        .take()
}

fn ledger_name(prefix: &str, phase: u64) -> String {
    format!("{prefix}moved:{phase}")
}

fn millis(duration: Duration) -> u64 {
    duration.as_millis().try_into().unwrap_or(u64::MAX)
}
