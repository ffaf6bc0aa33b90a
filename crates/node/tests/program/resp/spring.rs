//! The commands of Spring Session under Spring Boot 4.2, in the order of its repositories for Redis.
//! Most values are text here; Spring serializes them.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::time::{SystemTime, UNIX_EPOCH};

use test_support::resp::{Reply, RespClient};

use super::support::{Node, expect};

const USER: &str = "sessionAttr:SPRING_SECURITY_CONTEXT";
const CART: &str = "sessionAttr:cart";
const IDLE: &str = "maxInactiveInterval";
const INDEX: &str = "spring:session:index:org.springframework.session.\
                     FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME:";
const SESSIONS: &str = "spring:session:sessions:";
const SHADOW: &str = "spring:session:sessions:expires:";

type Fields = BTreeMap<String, String>;

fn now_ms() -> u128 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_millis()
}

/// The id becomes a UUID, so that the default of `resp.final` matches the key.
fn key(id: &str) -> String {
    let mut hasher = DefaultHasher::new();
    id.hash(&mut hasher);
    format!("{SESSIONS}00000000-0000-4000-8000-{:012x}", hasher.finish() >> 16)
}

/// The connection of one instance, and the steps that both repositories have.
struct Instance(RespClient);

impl Instance {
    fn connect(node: &Node) -> Self {
        let mut instance = Self(node.client());
        instance.run("HELLO 3");
        instance.run("CLIENT SETINFO lib-name Lettuce(spring-data-redis_v4.2.0)");
        instance.run("CLIENT SETINFO lib-ver 7.8.0.RELEASE/4d12c0c");
        // Lettuce goes on after this error.
        let notifications = "CLIENT MAINT_NOTIFICATIONS on moving-endpoint-type internal-ip";
        expect(&mut instance.0, &[(notifications, "-ERR")]);
        // The health check of Boot.
        assert!(instance.run("INFO server").to_string().contains("redis_version:"));
        instance
    }

    fn run(&mut self, command: &str) -> Reply {
        let reply = self.0.run(command).unwrap();
        assert!(!reply.is_error(""), "{command}: {reply}");
        reply
    }

    fn load(&mut self, id: &str) -> Fields {
        let Reply::Map(pairs) = self.run(&format!("HGETALL {}", key(id))) else { panic!("no map") };
        pairs.iter().map(|(field, value)| (field.to_string(), value.to_string())).collect()
    }

    fn write(&mut self, id: &str, changes: &[(&str, &str)]) {
        let pairs: String =
            changes.iter().map(|(field, value)| format!(" {field} {value}")).collect();
        self.run(&format!("HMSET {} lastAccessedTime {}{pairs}", key(id), now_ms()));
    }

    fn ttl(&mut self, name: &str) -> i64 {
        self.run(&format!("TTL {name}")).to_string().parse().unwrap()
    }

    // --- RedisSessionRepository ---

    fn save(&mut self, id: &str, changes: &[(&str, &str)]) {
        self.write(id, changes);
        let expiry = format!("PEXPIREAT {} {}", key(id), now_ms() + 1_800_000);
        assert_eq!(self.run(&expiry), Reply::Integer(1));
    }

    /// Spring asks this before it saves a session that is not new.
    fn is_valid(&mut self, id: &str) -> bool {
        self.run(&format!("EXISTS {}", key(id))) == Reply::Integer(1)
    }

    // --- RedisIndexedSessionRepository ---

    fn save_indexed(&mut self, id: &str, changes: &[(&str, &str)], idle_s: u64) {
        self.write(id, changes);
        if let Some((_, user)) = changes.iter().find(|(field, _)| *field == USER) {
            self.run(&format!("SADD {INDEX}{user} {id}"));
        }
        if changes.iter().any(|(field, _)| *field == "creationTime") {
            self.run(&format!("PUBLISH spring:session:event:0:created:{id} attributes"));
        }
        if idle_s == 0 {
            self.run(&format!("DEL {SHADOW}{id}"));
        } else {
            // The last argument is empty.
            assert_eq!(self.run(&format!("APPEND {SHADOW}{id} ")), Reply::Integer(0));
            self.run(&format!("PEXPIRE {SHADOW}{id} {}", idle_s * 1_000));
        }
        let kept_ms = (idle_s + 300) * 1_000;
        self.run(&format!("PEXPIRE {} {kept_ms}", key(id)));
        self.run(&format!("PEXPIRE {} {kept_ms}", minute()));
        self.run(&format!("SADD {} expires:{id}", minute()));
    }

    fn begin_indexed(&mut self, id: &str, user: Option<&str>, idle_s: u64) {
        let idle = idle_s.to_string();
        let mut fields = vec![("creationTime", "1"), (IDLE, idle.as_str()), (CART, "book")];
        fields.extend(user.map(|user| (USER, user)));
        self.save_indexed(id, &fields, idle_s);
    }

    fn change_id_indexed(&mut self, old: &str, new: &str) -> [Reply; 2] {
        let renamed = [(key(old), key(new)), (format!("{SHADOW}{old}"), format!("{SHADOW}{new}"))];
        let replies = renamed.map(|(old, new)| self.0.call(["RENAME", &old, &new]).unwrap());
        assert_eq!(self.load(old), Fields::new());
        replies
    }

    /// Takes a session out of the index and out of the set of its minute. Returns its user.
    fn forget(&mut self, id: &str) -> String {
        let user = self.load(id).remove(USER).expect("the hash outlives the session");
        self.run(&format!("SREM {INDEX}{user} {id}"));
        self.run(&format!("SREM {} expires:{id}", minute()));
        user
    }

    fn delete_indexed(&mut self, id: &str) {
        self.forget(id);
        self.run(&format!("DEL {SHADOW}{id}"));
        self.save_indexed(id, &[(IDLE, "0")], 0);
    }

    fn find_by_principal_name(&mut self, user: &str) -> Vec<String> {
        let Reply::Set(ids) = self.run(&format!("SMEMBERS {INDEX}{user}")) else {
            panic!("no set")
        };
        let ids: BTreeSet<String> = ids.iter().map(Reply::to_string).collect();
        ids.into_iter().inspect(|id| assert_eq!(self.load(id)[USER], user)).collect()
    }

    /// Reads events as the listener does, until these have come. Each may come twice.
    fn hear(&mut self, listener: &mut RespClient, expected: &[&str]) {
        let mut missing: BTreeSet<&str> = expected.iter().copied().collect();
        while !missing.is_empty() {
            let Reply::Push(parts) = listener.read().unwrap() else { panic!("no message") };
            let [.., channel, payload] = &parts[..] else { panic!("{parts:?}") };
            let (channel, payload) = (channel.to_string(), payload.to_string());
            let last_part = channel.rsplit(':').next().unwrap();
            let event = match payload.strip_prefix(SHADOW) {
                Some(id) => format!("{last_part} {id} of {}", self.forget(id)),
                None if channel.starts_with("__keyevent") => continue,
                None => format!("created {last_part}"),
            };
            assert!(expected.contains(&event.as_str()), "unexpected: {event}");
            missing.remove(event.as_str());
        }
    }
}

fn minute() -> String {
    format!("spring:session:expirations:{}", now_ms().next_multiple_of(60_000))
}

/// Subscribes as an instance does at its start. Call it before any key is deleted: an event from
/// another node may still be on its way, and would arrive between the confirmations.
pub fn listen(node: &Node) -> RespClient {
    let mut listener = Instance::connect(node).0;
    expect(
        &mut listener,
        &[
            ("CONFIG GET notify-keyspace-events", "{notify-keyspace-events=gxE}"),
            ("SUBSCRIBE __keyevent@0__:del", ">[subscribe __keyevent@0__:del 1]"),
            ("SUBSCRIBE __keyevent@0__:expired", ">[subscribe __keyevent@0__:expired 2]"),
            (
                "PSUBSCRIBE spring:session:event:0:created:*",
                ">[psubscribe spring:session:event:0:created:* 3]",
            ),
        ],
    );
    listener
}

pub fn replay_plain(nodes: &[Node]) {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    a.save("guest", &[("creationTime", "1"), (IDLE, "1800"), (CART, "book")]);
    // A login changes the id.
    assert!(b.load("guest").len() == 4 && b.is_valid("guest"));
    b.run(&format!("RENAME {} {}", key("guest"), key("ada")));
    b.save("ada", &[(USER, "ada")]);
    let session = c.load("ada");
    assert_eq!((session[USER].as_str(), session[CART].as_str(), session.len()), ("ada", "book", 5));
    assert!(a.load("guest").is_empty() && !a.is_valid("guest"));
    // A removed attribute is an empty value.
    c.save("ada", &[(CART, "")]);
    assert_eq!(a.load("ada")[CART], "");
    assert_eq!(c.run(&format!("DEL {}", key("ada"))), Reply::Integer(1));
    // Slow requests have found their sessions valid just before the login and the logout.
    b.write("guest", &[]);
    b.write("ada", &[]);
    assert!(!a.is_valid("guest"));
    assert!(!a.is_valid("ada") && b.load("ada").is_empty());
}

pub fn replay_indexed(nodes: &[Node], listeners: &mut [RespClient]) {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    a.begin_indexed("visitor", None, 1_800);
    assert_eq!(b.change_id_indexed("visitor", "laptop"), [Reply::ok(), Reply::ok()]);
    b.save_indexed("laptop", &[(USER, "bob")], 1_800);
    // Spring ignores exactly this error, for a second login with the old id.
    let late = c.change_id_indexed("visitor", "other");
    assert!(late.iter().all(|reply| reply.is_error("ERR no such key")), "{late:?}");
    c.begin_indexed("phone", Some("bob"), 1_800);
    a.begin_indexed("kiosk", Some("bob"), 1_800);
    assert_eq!(b.find_by_principal_name("bob"), ["kiosk", "laptop", "phone"]);
    assert_eq!(c.load("laptop")[CART], "book");

    c.delete_indexed("laptop");
    b.save_indexed("kiosk", &[(IDLE, "1")], 1);
    let events = [
        "created visitor",
        "created phone",
        "created kiosk",
        "del laptop of bob",
        "expired kiosk of bob",
    ];
    for (instance, listener) in [&mut a, &mut b, &mut c].into_iter().zip(listeners) {
        instance.hear(listener, &events);
    }
    assert_eq!(a.find_by_principal_name("bob"), ["phone"]);
    // The job that runs every minute.
    assert_eq!(b.run(&format!("SMEMBERS {}", minute())), Reply::Set(Vec::new()));
    b.run(&format!("DEL {}", minute()));
}

/// The sorted set of the expiration store, and the index of the repository for WebFlux.
pub fn replay_sorted_expirations(nodes: &[Node]) {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    let expirations = format!("{SESSIONS}expirations");
    let index = format!("{SESSIONS}index:PRINCIPAL_NAME_INDEX_NAME:eve");
    let save = |instance: &mut Instance, id: &str, expiry: &str| {
        instance.write(id, &[(USER, "eve")]);
        if instance.run(&format!("SMEMBERS {}:idx", key(id))) == Reply::Set(Vec::new()) {
            instance.run(&format!("SADD {index} {id}"));
            instance.run(&format!("SADD {}:idx {index}", key(id)));
        }
        instance.run(&format!("ZADD {expirations} {expiry} {id}"))
    };
    // Java prints large numbers with an exponent.
    for (id, expiry) in [("tab", "1.7E12"), ("tv", "1.700000000001E12"), ("watch", "1.7E12")] {
        assert_eq!(save(&mut a, id, expiry), Reply::Integer(1));
    }
    assert_eq!(save(&mut b, "watch", "1.9E12"), Reply::Integer(0));
    let expired = format!("ZREVRANGEBYSCORE {expirations} 1.8E12 0.0 LIMIT 0 100");
    assert_eq!(c.run(&expired).to_string(), "[tv tab]");
    b.run(&format!("DEL {}", key("tv")));
    b.run(&format!("SREM {index} tv"));
    b.run(&format!("DEL {}:idx", key("tv")));
    assert_eq!(b.run(&format!("ZREM {expirations} tv")), Reply::Integer(1));
    assert_eq!(a.run(&expired).to_string(), "[tab]");
    assert_eq!(c.run(&format!("SCARD {index}")), Reply::Integer(2));
}

/// Jedis speaks RESP2, and a subscriber of its indexed repository has run other commands before.
pub fn replay_jedis(node: &Node) {
    let mut client = node.client();
    assert!(matches!(client.run("HELLO 2").unwrap(), Reply::Array(_)));
    expect(
        &mut client,
        &[
            ("CLIENT SETINFO LIB-NAME jedis(spring-data-redis_v4.2.0)", "OK"),
            ("CLIENT SETINFO LIB-VER 8.0.2", "OK"),
            ("CONFIG GET notify-keyspace-events", "[notify-keyspace-events gxE]"),
        ],
    );
    assert!(client.run("INFO").unwrap().to_string().contains("redis_version:"));
    let pattern = "spring:session:event:0:created:*";
    expect(
        &mut client,
        &[(&format!("PSUBSCRIBE {pattern}"), &format!("[psubscribe {pattern} 1]"))],
    );
}

/// For a session without a timeout, three repositories send an expiry in the past or `PERSIST`.
pub fn replay_without_timeout(nodes: &[Node]) {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    a.write("plain", &[(IDLE, "-1")]);
    let expiry = format!("PEXPIREAT {} {}", key("plain"), now_ms() - 1_000);
    assert_eq!(a.run(&expiry), Reply::Integer(1));
    assert!(!a.is_valid("plain") && !b.is_valid("plain"));

    let (hash, shadow) = (key("indexed"), format!("{SHADOW}indexed"));
    b.write("indexed", &[(IDLE, "-1")]);
    expect(
        &mut b.0,
        &[
            (&format!("APPEND {shadow} "), "0"),
            (&format!("PERSIST {shadow}"), "0"),
            (&format!("PERSIST {hash}"), "0"),
            (&format!("APPEND {shadow} "), "0"),
            (&format!("PEXPIRE {shadow} -1000"), "1"),
            (&format!("PEXPIRE {hash} 299000"), "1"),
        ],
    );
    assert!(c.ttl(&shadow) == -2 && (1..=299).contains(&c.ttl(&hash)));

    c.save("reactive", &[(IDLE, "1800")]);
    a.write("reactive", &[(IDLE, "-1")]);
    assert_eq!(a.run(&format!("PERSIST {}", key("reactive"))), Reply::Integer(1));
    assert_eq!(b.ttl(&key("reactive")), -1);
}

/// WebFlux deletes no session at a logout. It changes the id, removes the user, and changes it again.
pub fn replay_reactive_logout(nodes: &[Node]) {
    let [mut a, mut b, mut c] = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    a.save("flux1", &[(USER, "ada"), (CART, "book")]);
    for (old, new, field) in
        [("flux1", "flux2", USER), ("flux2", "flux3", "sessionAttr:CSRF_TOKEN")]
    {
        assert!(b.is_valid(old));
        b.run(&format!("RENAME {} {}", key(old), key(new)));
        b.run(&format!("HSET {} {field} ", key(new)));
        assert_eq!(b.run(&format!("EXPIRE {} 1800", key(new))), Reply::Integer(1));
    }
    assert!(c.load("flux1").is_empty() && c.load("flux2").is_empty());
    let session = c.load("flux3");
    assert_eq!((session[USER].as_str(), session[CART].as_str()), ("", "book"));
}

/// The indexed repository publishes a new session, before it sets the expiry. Its values and members
/// are serialized objects, in which any byte can occur.
pub fn replay_largest_new_session(nodes: &[Node]) {
    let [mut a, mut b] = [0, 1].map(|index| Instance::connect(&nodes[index]));
    let channel = "spring:session:event:0:created:upload";
    b.run(&format!("SUBSCRIBE {channel}"));
    let bytes: Vec<u8> = (0..=u8::MAX).collect();
    // Nearly the default of `resp.key_bytes_max`.
    let cart = bytes.repeat(4 * 1_279);
    let hash = key("upload");
    assert_eq!(a.0.call([b"HMSET", hash.as_bytes(), CART.as_bytes(), &cart]).unwrap(), Reply::ok());
    let attributes = bytes.repeat(4 * 1_281);
    let published = a.0.call([b"PUBLISH", channel.as_bytes(), &attributes]).unwrap();
    assert!(matches!(published, Reply::Integer(_)), "{published}");
    assert_eq!(a.run(&format!("PEXPIRE {hash} 2100000")), Reply::Integer(1));
    let index = format!("{INDEX}uploader");
    assert_eq!(a.0.call([b"SADD", index.as_bytes(), &bytes]).unwrap(), Reply::Integer(1));

    let message = vec![Reply::bulk("message"), Reply::bulk(channel), Reply::bulk(attributes)];
    assert!(b.0.read().unwrap() == Reply::Push(message));
    let session = Reply::Map(vec![(Reply::bulk(CART), Reply::bulk(cart))]);
    assert!(b.run(&format!("HGETALL {hash}")) == session);
    assert_eq!(b.run(&format!("SMEMBERS {index}")), Reply::Set(vec![Reply::bulk(bytes)]));
}

/// A large session with many names, and a user with many sessions.
pub fn replay_large(nodes: &[Node]) {
    let mut instances = [0, 1, 2].map(|index| Instance::connect(&nodes[index]));
    let cart = "x".repeat(300_000);
    // Spring removes an attribute with an empty value, so its field stays.
    for number in 0..40 {
        let names: Vec<String> = (0..10).map(|it| format!("sessionAttr:{number}.{it}")).collect();
        let changes: Vec<_> = names.iter().map(|name| (name.as_str(), "")).collect();
        instances[number % 3].save("wizard", &changes);
    }
    instances[0].save("wizard", &[(CART, &cart)]);
    instances[1].run(&format!("RENAME {} {}", key("wizard"), key("buyer")));
    let session = instances[2].load("buyer");
    assert!(session.len() == 402 && session[CART] == cart);

    let [a, b, c] = &mut instances;
    let ids: String = (0..4_500).map(|number| format!(" {number:043}")).collect();
    assert_eq!(a.run(&format!("SADD {INDEX}robot{ids}")), Reply::Integer(4_500));
    assert_eq!(b.run(&format!("SADD {INDEX}robot {:043} new", 7)), Reply::Integer(1));
    assert_eq!(c.run(&format!("SREM {INDEX}robot {:043}", 4_000)), Reply::Integer(1));
    assert_eq!(a.run(&format!("SCARD {INDEX}robot")), Reply::Integer(4_500));
}
