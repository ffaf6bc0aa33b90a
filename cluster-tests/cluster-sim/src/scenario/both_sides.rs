//! Some nodes are cut off or hang, while users write, sign in and sign out on both sides. Afterwards
//! every node must have all that any node has confirmed, with or without a second copy (promise P6).

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::program::node_name;
use test_support::wait::{IsOver, in_background, wait_for_within};

use crate::choices::{SECOND, in_turn, shuffled, up_to};
use crate::cluster::{Cluster, End, HEALS_WITHIN};
use crate::network::Link;
use crate::users::{Users, visit};

/// From the end of the fault until all nodes have everything of both sides.
const CORRECT_WITHIN: Duration = Duration::from_secs(25);

/// How often each user acts during the fault, unless the requests have to wait.
const TURNS: u32 = 8;

/// What happens to a session on one side, and on the other.
const PLANS: [[Action; 2]; 8] = [
    [Action::Read, Action::Nothing],
    [Action::Count, Action::Nothing],
    [Action::Count, Action::Count],
    [Action::Create, Action::Read],
    [Action::LogOut, Action::Nothing],
    [Action::LogOut, Action::Count],
    [Action::LogIn, Action::Nothing],
    [Action::LogIn, Action::Count],
];

/// Three for each plan and side.
const SESSIONS: usize = 6 * PLANS.len();

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Action {
    Nothing,
    Read,
    Count,
    Create,
    LogOut,
    /// With the cookies of the session, which ends it.
    LogIn,
}

/// A brief cut ends before the smaller side recovers. After the others, two clusters merge.
pub(super) fn cut(cluster: &Cluster) -> Result<()> {
    let cuts = [(2, 4, 15), (2, 5, 15), (2, 5, 6), (1, 3, 15), (2, 5, 60), (1, 3, 60)];
    let (minority, nodes, seconds) = in_turn(cluster, &cuts);
    let mut audit = Audit::form(cluster, minority, nodes)?;
    cluster.partition(&audit.sides[0]);
    audit.run_users(seconds * SECOND, || cluster.partition(&[]))?;
    audit.check()
}

/// Two of five nodes hang, and so have no users.
pub(super) fn hang(cluster: &Cluster) -> Result<()> {
    let time = in_turn(cluster, &[6, 10]) * SECOND;
    let mut audit = Audit::form(cluster, 2, 5)?;
    for node in std::mem::take(&mut audit.sides[0]) {
        let machine = cluster.process(node)?.machine;
        std::thread::spawn(move || machine.pause(time));
    }
    audit.run_users(time, || ())?;
    audit.check()
}

/// One of two returning nodes crashes while it sends its data over a slow link.
pub(super) fn crash_during_the_merge(cluster: &Cluster) -> Result<()> {
    let mut audit = Audit::form(cluster, 2, 5)?;
    audit.acks_min = 1;
    let victim = audit.sides[0][0];
    cluster.partition(&audit.sides[0]);
    audit.run_users(12 * SECOND, || ())?;
    for side in &audit.sides {
        cluster.await_health_of(side, HEALS_WITHIN)?;
    }
    ensure!(visit(cluster, victim, 50, 20_000)? == 50, "the minority refuses visitors");
    cluster.network.set_link(Link { bits_per_second: 1_000_000, ..Link::LAN });
    cluster.partition(&[]);
    cluster.await_status(audit.sides[1][0], "the node is a member again", |status| {
        status.members.iter().any(|member| member.name == node_name(victim))
    })?;
    sleep(up_to(3 * SECOND));
    cluster.end(&[victim], End::Sigkill)?;
    cluster.network.set_link(Link::LAN);
    audit.check()
}

/// A session, and what its user was told.
#[derive(Clone, Default)]
struct Record {
    /// Of the two browsers that use the session.
    jars: [CookieJar; 2],
    has_ended: bool,
    /// The session that a login has begun in its place.
    successor: CookieJar,
    /// A login or logout may or may not have taken effect.
    is_uncertain: bool,
    counts_sent: u64,
    counts_confirmed: u64,
}

struct Audit<'a> {
    cluster: &'a Cluster,
    /// The minority, then the majority.
    sides: [Vec<usize>; 2],
    /// A write with fewer acknowledgements may be lost in a crash.
    acks_min: u32,
    records: Vec<Record>,
    away: Users,
}

impl<'a> Audit<'a> {
    fn form(cluster: &'a Cluster, minority: usize, nodes: usize) -> Result<Self> {
        cluster.set("cluster.return_within", "2m");
        cluster.set("cluster.voters", 3);
        // Users move between the sides, and the minority must go on taking their writes.
        cluster.set("cluster.withdraw_when_split", false);
        cluster.form(nodes)?;
        let mut records = vec![Record::default(); SESSIONS];
        for (number, record) in records.iter_mut().enumerate() {
            if PLANS[number % PLANS.len()][0] != Action::Create {
                let mut client = Client::new();
                let path = format!("/login?user=u{number}");
                let login = cluster.get(&mut client, cluster.any_running(), &path)?;
                ensure!(login.status == 200, "{path}: {}", login.body);
                record.jars.fill(client.jar);
            }
        }
        let away = Users::signed_in(cluster, 30)?;
        sleep(SECOND);
        let mut smaller = shuffled(0..nodes);
        let larger = smaller.split_off(minority);
        Ok(Self { cluster, sides: [smaller, larger], acks_min: 0, records, away })
    }

    /// All users act for this time. Their last requests are in flight during `heal`.
    fn run_users(&mut self, time: Duration, heal: impl FnOnce()) -> Result<()> {
        let (records, ()) = in_background(
            SESSIONS,
            |number, is_over| self.run_user(number, time, is_over),
            || {
                sleep(time);
                heal();
            },
        );
        self.records = records.into_iter().collect::<Result<_>>()?;
        ensure!(self.records.iter().any(|record| record.has_ended), "nobody could sign out");
        Ok(())
    }

    fn run_user(&self, number: usize, time: Duration, is_over: IsOver<'_>) -> Result<Record> {
        let mut record = self.records[number].clone();
        let mut plan = PLANS[number % PLANS.len()];
        let mut random = fastrand::Rng::with_seed(self.cluster.seed << 8 | number as u64);
        sleep(time.mul_f64(0.8 * random.f64()));
        for browser in [0, 1].into_iter().cycle().take_while(|_| !is_over()) {
            let action = plan[browser];
            let side = &self.sides[(number / PLANS.len() + browser) % 2];
            let has_session = !record.jars[browser].is_empty();
            let path = match action {
                Action::Read if has_session => Some("/count".to_owned()),
                Action::Nothing | Action::Read => None,
                Action::Count => Some("/incr".to_owned()),
                Action::Create | Action::LogIn => Some(format!("/login?user=u{number}")),
                Action::LogOut => Some("/logout".to_owned()),
            };
            if let (Some(path), Some(&node)) = (path, random.choice(side)) {
                let mut client = Client::with_jar(record.jars[browser].clone());
                let response = self.cluster.get(&mut client, node, &path)?;
                let is_right = match response.status {
                    200 => true,
                    401 => record.is_uncertain || record.has_ended && is_over(),
                    503 if action != Action::LogOut && response.deletes_cookies() => false,
                    503 => response.header("retry-after").is_some(),
                    _ => false,
                };
                ensure!(is_right, "{path} of u{number} on {}: {response:?}", node_name(node));
                record.counts_sent += u64::from(action == Action::Count);
                if response.status == 200 {
                    let is_safe = response.ack().is_none_or(|(got, _)| got >= self.acks_min);
                    plan[browser] = record.confirm(action, browser, client.jar, is_safe);
                } else if matches!(action, Action::LogOut | Action::LogIn) {
                    record.is_uncertain = true;
                }
            }
            sleep(time / TURNS / 2);
        }
        Ok(record)
    }

    /// Checks twice, because an ended session could return with the last copies.
    fn check(&self) -> Result<()> {
        let mut wrong = Vec::from_iter(&self.records);
        let in_time = wait_for_within("all sessions are right", CORRECT_WITHIN, SECOND, || {
            while wrong.last().is_some_and(|record| record.check(self.cluster).is_ok()) {
                wrong.pop();
            }
            wrong.is_empty().then_some(())
        });
        self.cluster.await_health(HEALS_WITHIN)?;
        for (number, record) in self.records.iter().enumerate() {
            let plan = PLANS[number % PLANS.len()];
            record.check(self.cluster).with_context(|| format!("u{number}, {plan:?}"))?;
        }
        in_time?;
        self.away.check(self.cluster)
    }
}

impl Record {
    /// Notes a success with its cookies, and returns what the browser does next.
    fn confirm(&mut self, action: Action, browser: usize, jar: CookieJar, is_safe: bool) -> Action {
        match action {
            Action::Nothing | Action::Read | Action::Count => {
                self.counts_confirmed += u64::from(action == Action::Count && is_safe);
                self.jars[browser] = jar;
                action
            }
            Action::Create => {
                self.jars.fill(jar);
                self.is_uncertain = !is_safe;
                Action::Read
            }
            Action::LogOut | Action::LogIn => {
                self.has_ended = true;
                self.successor = jar;
                self.is_uncertain = !is_safe;
                Action::Nothing
            }
        }
    }

    /// Tries all cookies on all nodes.
    fn check(&self, cluster: &Cluster) -> Result<()> {
        if self.is_uncertain {
            return Ok(());
        }
        let counts = self.counts_confirmed..=self.counts_sent;
        let mut jars = self.jars.to_vec();
        jars.dedup();
        for node in cluster.running() {
            for jar in jars.iter().filter(|jar| !jar.is_empty()) {
                let response = cluster.get(&mut Client::with_jar(jar.clone()), node, "/count")?;
                if self.has_ended {
                    ensure!(response.status == 401, "an ended session gets {response:?}");
                } else {
                    let is_right =
                        response.body.parse::<u64>().is_ok_and(|count| counts.contains(&count));
                    ensure!(is_right, "a counter of {counts:?} reads {response:?}");
                }
            }
            if !self.successor.is_empty() {
                let mut client = Client::with_jar(self.successor.clone());
                let response = cluster.get(&mut client, node, "/count")?;
                ensure!(response.status == 200, "the session of a login gets {response:?}");
            }
        }
        Ok(())
    }
}
