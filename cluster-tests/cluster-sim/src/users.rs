//! Users who are away during a fault, or only sign out. Afterwards each node must know them.

use std::thread::sleep;
use std::time::Instant;

use anyhow::{Result, ensure};
use replica::Register;
use test_support::addresses::Nodes as _;
use test_support::client::{Client, CookieJar};
use test_support::program::node_name;

use crate::choices::SECOND;
use crate::cluster::{Cluster, HEALS_WITHIN, RETURN_WITHIN};

/// What the promises say of a session.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Expected {
    Alive,
    /// It may have lost all its copies.
    AliveOrLost,
    Ended,
}

struct User {
    name: String,
    jar: CookieJar,
    expected: Expected,
}

#[derive(Default)]
pub(crate) struct Users {
    users: Vec<User>,
    logins: usize,
    losses: usize,
}

impl Users {
    /// Users who have signed in on any nodes.
    pub(crate) fn signed_in(cluster: &Cluster, count: usize) -> Result<Self> {
        let mut users = Self::default();
        users.sign_in(cluster, &cluster.running(), count)?;
        Ok(users)
    }

    /// Each signs in on one of these nodes, and counts to 1 on another.
    pub(crate) fn sign_in(
        &mut self,
        cluster: &Cluster,
        nodes: &[usize],
        count: usize,
    ) -> Result<()> {
        for _ in 0..count {
            self.logins += 1;
            let name = format!("user{}-{}", self.logins, fastrand::u16(..));
            let mut client = Client::new();
            for path in [&format!("/login?user={name}"), "/incr"] {
                let node = nodes[fastrand::usize(..nodes.len())];
                let response = cluster.get(&mut client, node, path)?;
                ensure!(response.status == 200, "{path} on {}: {}", node_name(node), response.body);
            }
            self.users.push(User { name, jar: client.jar, expected: Expected::Alive });
        }
        Ok(())
    }

    /// The same during a fault. A user whose request fails goes away.
    pub(crate) fn try_to_sign_in(&mut self, cluster: &Cluster, node: usize, count: usize) {
        for _ in 0..count {
            if let Err(error) = self.sign_in(cluster, &[node], 1) {
                tracing::info!("{error}");
            }
        }
    }

    /// This many users log out on that node, or sign in again. Returns how many were told that it
    /// has worked: their old cookies must never work again.
    pub(crate) fn end(&mut self, cluster: &Cluster, node: usize, count: usize) -> usize {
        self.end_with_copies(cluster, node, count, 0)
    }

    /// The same before the loss of a disk: an end with fewer `acks` may be lost with it (P3).
    pub(crate) fn end_with_copies(
        &mut self,
        cluster: &Cluster,
        node: usize,
        count: usize,
        acks: u32,
    ) -> usize {
        let mut confirmed = 0;
        for user in self.users.iter_mut().filter(|it| it.expected != Expected::Ended).take(count) {
            let action = if fastrand::bool() { "logout" } else { "login" };
            let path = format!("/{action}?user={}", user.name);
            let response = cluster.get(&mut Client::with_jar(user.jar.clone()), node, &path);
            let result = response.map(|response| (response.status, response.ack()));
            tracing::info!("{path} on {}: {result:?}", node_name(node));
            // After 401 a user believes to be signed out too.
            let is_confirmed =
                matches!(result, Ok((200 | 401, ack)) if ack.is_none_or(|it| it.0 >= acks));
            user.expected = if is_confirmed { Expected::Ended } else { Expected::AliveOrLost };
            confirmed += usize::from(is_confirmed);
        }
        confirmed
    }

    /// The same where all must succeed.
    pub(crate) fn end_all_confirmed(
        &mut self,
        cluster: &Cluster,
        node: usize,
        count: usize,
    ) -> Result<()> {
        let confirmed = self.end(cluster, node, count);
        ensure!(confirmed == count, "only {confirmed} of {count} users could end their session");
        Ok(())
    }

    /// A fault has happened that sessions need not survive. Ends must.
    pub(crate) fn allow_loss(&mut self) {
        self.losses += 1;
        for user in self.users.iter_mut().filter(|user| user.expected == Expected::Alive) {
            user.expected = Expected::AliveOrLost;
        }
    }

    /// How many such faults have happened.
    pub(crate) const fn losses(&self) -> usize {
        self.losses
    }

    pub(crate) fn expect_expiry(&mut self) {
        self.users.iter_mut().for_each(|user| user.expected = Expected::Ended);
    }

    /// The names and cookies of the sessions that must never work again.
    pub(crate) fn ended(&self) -> Vec<(String, CookieJar)> {
        let ended = self.users.iter().filter(|user| user.expected == Expected::Ended);
        ended.map(|user| (user.name.clone(), user.jar.clone())).collect()
    }

    /// Asks every node for every session.
    pub(crate) fn check(&self, cluster: &Cluster) -> Result<()> {
        cluster.running().into_iter().try_for_each(|node| self.check_on(cluster, node))
    }

    /// The users who are signed in read on this node, and keep the cookies that they get.
    pub(crate) fn browse(&mut self, cluster: &Cluster, node: usize) -> Result<()> {
        for user in self.users.iter_mut().filter(|user| user.expected == Expected::Alive) {
            let mut client = Client::with_jar(user.jar.clone());
            let response = cluster.get(&mut client, node, "/count")?;
            ensure!(response.status == 200, "{} gets {response:?}", user.name);
            user.jar = client.jar;
        }
        Ok(())
    }

    /// How many of the sessions a node serves.
    pub(crate) fn served_by(&self, cluster: &Cluster, node: usize) -> Result<usize> {
        let mut served = 0;
        for user in &self.users {
            let response = cluster.get(&mut Client::with_jar(user.jar.clone()), node, "/count")?;
            served += usize::from(response.status == 200 && response.body == "1");
        }
        Ok(served)
    }

    /// While nodes are in doubt: users who must keep their sessions may get 503, but not 401.
    pub(crate) fn check_none_is_signed_out(&self, cluster: &Cluster) -> Result<()> {
        for User { name, jar, .. } in self.users.iter().filter(|it| it.expected == Expected::Alive)
        {
            let mut client = Client::with_jar(jar.clone());
            let status = cluster.get(&mut client, cluster.any_running(), "/count")?.status;
            ensure!(
                matches!(status, 200 | 503),
                "{name} gets {status} while the nodes are in doubt"
            );
        }
        Ok(())
    }

    pub(crate) fn check_on(&self, cluster: &Cluster, node: usize) -> Result<()> {
        let began = Instant::now();
        let mut wrong = Vec::new();
        let mut client = Client::new();
        for User { name, jar, expected } in &self.users {
            client.jar.clone_from(jar);
            let mut response = cluster.get(&mut client, node, "/count")?;
            // Nodes wait for the holder of a lost session or tombstone, but not for ever (P1).
            while response.status == 503
                && *expected != Expected::Alive
                && began.elapsed() < RETURN_WITHIN + HEALS_WITHIN
            {
                sleep(SECOND);
                response = cluster.get(&mut client, node, "/count")?;
            }
            let answer = (response.status, response.body.as_str());
            let is_right = match expected {
                Expected::Alive => answer == (200, "1"),
                Expected::AliveOrLost => matches!(answer, (200, "0" | "1") | (401, _)),
                Expected::Ended => matches!(answer, (401, _)),
            };
            if !is_right {
                wrong.push(format!("{name} must be {expected:?}, and gets {answer:?}"));
            }
        }
        let share = format!("{} of {} users on {}", wrong.len(), self.users.len(), node_name(node));
        ensure!(wrong.is_empty(), "wrong answers to {share}: {}", wrong[0]);
        Ok(())
    }
}

/// Creates anonymous sessions that nobody uses again. Returns how many were accepted.
pub(crate) fn visit(cluster: &Cluster, node: usize, count: usize, bytes: usize) -> Result<usize> {
    const NOTE: Register<String> = Register::new("note");
    cluster.call(node, async move |app| {
        let mut accepted = 0;
        for _ in 0..count {
            let session = app.replica.new_session();
            session.set(NOTE, "x".repeat(bytes))?;
            accepted += usize::from(session.save().await.is_ok());
        }
        Ok(accepted)
    })?
}
