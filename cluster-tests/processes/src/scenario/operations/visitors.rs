//! Visitors who are signed in or have signed out, and what the nodes answer them later.

use std::sync::atomic::{AtomicUsize, Ordering};

use anyhow::{Result, bail, ensure};

use crate::client::{Client, CookieJar};
use crate::cluster::{Cluster, Nodes as _};

/// Enough that each pair of four nodes owns some of them.
const VISITORS: usize = 40;

/// One in this many visitors signs out.
const SIGN_OUT_EVERY: usize = 4;

/// Makes users and values differ between calls.
static NEXT: AtomicUsize = AtomicUsize::new(0);

#[derive(Debug, Default)]
pub(super) struct Visitors {
    /// Cookies, and the last value that was written with them.
    signed_in: Vec<(CookieJar, usize)>,
    /// The cookies from before the logout.
    signed_out: Vec<CookieJar>,
}

impl Visitors {
    /// Signs visitors in on these nodes in turn, and some of them out again.
    pub(super) fn sign_in(cluster: &Cluster, nodes: &[usize]) -> Result<Self> {
        let mut visitors = Self::default();
        let mut client = Client::new();
        for node in nodes.iter().cycle().take(VISITORS) {
            let value = NEXT.fetch_add(1, Ordering::Relaxed);
            client.get_ok(cluster.http(*node), &format!("/login?user=v{value}&k0={value}"))?;
            visitors.signed_in.push((std::mem::take(&mut client.jar), value));
        }
        visitors.write_and_sign_out(cluster, nodes)?;
        Ok(visitors)
    }

    /// Some visitors sign out, and the others write a new value.
    pub(super) fn write_and_sign_out(&mut self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        let mut client = Client::new();
        for (number, (jar, _)) in std::mem::take(&mut self.signed_in).into_iter().enumerate() {
            let node = cluster.http(nodes[(number + 1) % nodes.len()]);
            client.jar = jar.clone();
            if number.is_multiple_of(SIGN_OUT_EVERY) {
                client.get_ok(node, "/logout")?;
                self.signed_out.push(jar);
            } else {
                let value = NEXT.fetch_add(1, Ordering::Relaxed);
                client.get_ok(node, &format!("/set?k=k0&v={value}"))?;
                self.signed_in.push((client.jar.clone(), value));
            }
        }
        Ok(())
    }

    /// Takes half of the visitors who are signed in.
    pub(super) fn split_off(&mut self) -> Self {
        let signed_in = self.signed_in.split_off(self.signed_in.len() / 2);
        Self { signed_in, signed_out: Vec::new() }
    }

    pub(super) const fn count(&self) -> usize {
        self.signed_in.len() + self.signed_out.len()
    }

    /// Every node must have every write and every logout.
    pub(super) fn check_all_kept(&self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        let mut client = Client::new();
        for node in nodes {
            let signed_in = self.signed_in.iter().map(|(jar, value)| (jar, Answer::Value(*value)));
            let signed_out = self.signed_out.iter().map(|jar| (jar, Answer::NoSession));
            for (jar, expected) in signed_in.chain(signed_out) {
                let answer = ask(&mut client, cluster, *node, jar)?;
                ensure!(
                    answer == expected,
                    "{}: {answer:?} instead of {expected:?}",
                    cluster.name(*node)
                );
            }
        }
        Ok(())
    }

    /// Every node must have every write.
    pub(super) fn check_signed_in(&self, cluster: &Cluster, nodes: &[usize]) -> Result<()> {
        Self { signed_in: self.signed_in.clone(), signed_out: Vec::new() }
            .check_all_kept(cluster, nodes)
    }

    /// After some sessions were lost: every node must serve `kept` sessions with their last values,
    /// and none that has ended.
    pub(super) fn check_kept(&self, cluster: &Cluster, kept: u64) -> Result<()> {
        let mut client = Client::new();
        for node in cluster.running() {
            let name = cluster.name(node);
            let mut served = 0;
            for (jar, expected) in &self.signed_in {
                if let Answer::Value(value) = ask(&mut client, cluster, node, jar)? {
                    ensure!(value == *expected, "{name}: {value} instead of {expected}");
                    served += 1;
                }
            }
            ensure!(served == kept, "{name} serves {served} sessions, but {kept} had survived");
            for jar in &self.signed_out {
                let answer = ask(&mut client, cluster, node, jar)?;
                ensure!(!matches!(answer, Answer::Value(_)), "{name} has undone a logout");
            }
        }
        Ok(())
    }

    /// After a full stop, every node must say that there is no session.
    pub(super) fn check_all_gone(&self, cluster: &Cluster) -> Result<()> {
        let jars = self.signed_in.iter().map(|(jar, _)| jar).chain(&self.signed_out);
        let gone = Self { signed_in: Vec::new(), signed_out: jars.cloned().collect() };
        gone.check_all_kept(cluster, &cluster.running())
    }
}

#[derive(Debug, PartialEq, Eq)]
enum Answer {
    Value(usize),
    NoSession,
    Unavailable,
}

fn ask(client: &mut Client, cluster: &Cluster, node: usize, jar: &CookieJar) -> Result<Answer> {
    client.jar = jar.clone();
    let response = client.get(cluster.http(node), "/get?k=k0")?;
    Ok(match response.status {
        200 => Answer::Value(response.body.parse()?),
        401 => Answer::NoSession,
        503 => Answer::Unavailable,
        _ => bail!("{}: {response:?}", cluster.name(node)),
    })
}
