//! What applications do with one key. All values, fields and members are numbers, called *items*.

/// So many consecutive requests insert the same item.
pub(super) const RIVALS: usize = 4;

/// In a command, `@` stands for the key and `#` for an item.
pub(super) struct Workload {
    /// How the name of the key begins.
    pub(super) name: &'static str,
    /// These run at once, each on another node, and store the items below `first_items`.
    pub(super) create: &'static [&'static str],
    pub(super) first_items: usize,
    /// Returns all items, or the count.
    pub(super) read: &'static str,
    /// Requests in one burst. Some kinds take their round trips one after another, and are fewer.
    pub(super) requests: usize,
    /// Each of these replaces one request in most bursts.
    pub(super) once: &'static [(Effect, &'static str)],
    pub(super) commands: &'static [(Effect, &'static str)],
}

/// What a command does. For a transaction, the first reply counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    /// Stores an item beside the others.
    Store,
    /// Stores an item in place of the others.
    Replace,
    /// Stores an item, and tells only one client that the item is new.
    Insert,
    /// Removes one of the first items, and tells only one client that the item existed.
    Take,
    /// Deletes a session for good.
    Logout,
    /// Adds one, and returns the sum.
    Add,
    /// The same by a read and a write, so it relies on its turn.
    Rewrite,
    /// Deletes the count, so that the next addition begins at zero.
    Reset,
    /// Changes a part of the key that no read asks for.
    Unrelated,
}

/// A session that is created during the fault, and the next requests of its user.
pub(super) static LOGIN: Workload = Workload {
    name: "login",
    create: &["SET @ 0 EX 900"],
    first_items: 1,
    read: "GET @",
    requests: 3,
    once: &[(Effect::Logout, "DEL @")],
    commands: &[(Effect::Read, "GET @")],
};

pub(super) static WORKLOADS: [Workload; 9] = [
    Workload {
        name: "session:string",
        create: &["SET @ 0 EX 900"],
        first_items: 1,
        read: "GET @",
        requests: 24,
        once: &[(Effect::Logout, "DEL @")],
        commands: &[
            (Effect::Replace, "SET @ # EX 900"),
            (Effect::Replace, "MULTI; GET @; SET @ # EX 900; EXEC"),
            (Effect::Read, "EVAL return_redis.call('GET',KEYS[1]) 1 @"),
        ],
    },
    Workload {
        name: "session:hash",
        create: &["HSET @ 0 ada; EXPIRE @ 900"],
        first_items: 1,
        read: "HKEYS @",
        requests: 32,
        once: &[(Effect::Logout, "DEL @")],
        commands: &[
            (Effect::Store, "HSET @ # ada"),
            (Effect::Store, "MULTI; HLEN @; HSET @ # ada; EXPIRE @ 900; EXEC"),
            (Effect::Store, "MULTI; HGET @ 0; HSET @ # ada; EXPIRE @ 800; EXEC"),
        ],
    },
    Workload {
        name: "lock",
        create: &["DEL @"],
        first_items: 0,
        read: "GET @",
        requests: RIVALS,
        once: &[],
        commands: &[(Effect::Insert, "SET @ # NX EX 900")],
    },
    Workload {
        name: "fields",
        create: &["HSET @ a 0", "HSET @ b 0"],
        first_items: 0,
        read: "HGET @ a",
        requests: 12,
        once: &[(Effect::Reset, "HDEL @ a"), (Effect::Unrelated, "HDEL @ b")],
        commands: &[(Effect::Add, "HINCRBY @ a 1")],
    },
    Workload {
        name: "code",
        create: &["SET @ 0 EX 900"],
        first_items: 1,
        read: "GET @",
        requests: 8,
        once: &[],
        commands: &[
            (Effect::Take, "GETDEL @"),
            (Effect::Take, "DEL @"),
            (Effect::Take, "MULTI; GET @; DEL @; EXEC"),
        ],
    },
    Workload {
        name: "counter",
        create: &["DEL @"],
        first_items: 0,
        read: "GET @",
        requests: 24,
        once: &[],
        commands: &[
            (Effect::Add, "INCR @"),
            (Effect::Add, "MULTI; INCR @; PTTL @; EXPIRE @ 900; EXEC"),
        ],
    },
    Workload {
        name: "set",
        create: &["SADD @ 0 1 2"],
        first_items: 3,
        read: "SMEMBERS @",
        requests: 24,
        once: &[],
        commands: &[(Effect::Insert, "SADD @ #"), (Effect::Take, "SREM @ #")],
    },
    Workload {
        name: "script",
        create: &["SET @ 0 EX 900"],
        first_items: 0,
        read: "GET @",
        requests: 24,
        once: &[],
        commands: &[(
            Effect::Rewrite,
            "EVAL local_n=redis.call('GET',KEYS[1])+1_redis.call('SET',KEYS[1],n,'EX',900)_return_n 1 @",
        )],
    },
    Workload {
        name: "two-keys",
        create: &["DEL @"],
        first_items: 0,
        read: "GET @",
        requests: 5,
        once: &[],
        commands: &[
            (Effect::Add, "EVAL return_redis.call('INCR',KEYS[1]) 2 @ @:other"),
            (Effect::Add, "EVAL return_redis.call('INCR',KEYS[2]) 2 @:other @"),
        ],
    },
];
