//! The task that resolves the seeds and asks the addresses which node runs there. It never stops:
//! another cluster may appear behind them at any time.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use membership_machine::{Answer, LookupError, SearchResults, Wanted};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior};
use transport::{Endpoint, IdentifyError, Obstacle};

use crate::cluster::keyed_tasks::KeyedTasks;
use crate::cluster::peers::member_name;
use crate::config::Address;

/// A DNS name may have many addresses; no more than these are tried.
const ADDRESSES_PER_SEED_MAX: usize = 64;

/// How glibc, macOS, musl and Windows say that a name has no address. The standard library gives
/// only the text of the error. Any other text counts as a failure of the name server.
const NO_SUCH_NAME: [&str; 6] = [
    "not known",
    "No address associated",
    "does not resolve",
    "no usable address",
    "os error 11001",
    "os error 11004",
];

/// How often a member resolves its seeds. Other nodes do so in each round.
const RESOLVE_INTERVAL: Duration = Duration::from_secs(5);

/// How often an address without a connected node is asked.
const ROUND_INTERVAL: Duration = Duration::from_millis(500);

/// Once in this many rounds, the address of one lost member is asked. Most belong to machines that
/// are gone, so their number must not raise the traffic.
const ROUNDS_PER_LOST: usize = 4;

/// A node that has answered is not asked again for this many times as long as its answer took. On a
/// slow link, more handshakes would crowd out those that connect to it.
const BACKOFF_FACTOR: u32 = 10;

/// The longest such backoff. Meanwhile, another node at that address is not found.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// How long an answer is awaited before the path is probed.
const PROBE_DELAY: Duration = Duration::from_millis(250);

/// The running search. It ends when this is dropped.
pub(super) struct Search {
    wanted: watch::Sender<Wanted>,
    found: watch::Receiver<SearchResults>,
    /// The last results that [`next`](Self::next) has returned.
    reported: SearchResults,
    /// Aborts the search when it is dropped.
    _task: JoinSet<()>,
}

impl Search {
    pub(super) fn start(endpoint: Endpoint, seeds: Vec<String>) -> Self {
        let (wanted, to_search) = watch::channel(Wanted::default());
        let (from_search, found) = watch::channel(SearchResults::default());
        let mut task = JoinSet::new();
        task.spawn(search(endpoint, seeds, to_search, from_search));
        Self { wanted, found, reported: SearchResults::default(), _task: task }
    }

    pub(super) fn set_wanted(&self, wanted: Wanted) {
        self.wanted.send_replace(wanted);
    }

    pub(super) const fn results(&self) -> &SearchResults {
        &self.reported
    }

    /// Waits for results that differ from the last ones. Cancel safe.
    pub(super) async fn next(&mut self) -> SearchResults {
        while self.found.changed().await.is_ok() {
            let found = self.found.borrow_and_update();
            if *found != self.reported {
                self.reported = found.clone();
                return found.clone();
            }
        }
        std::future::pending().await
    }
}

// Rule keep-searching (G7).
async fn search(
    endpoint: Endpoint,
    seeds: Vec<String>,
    wanted: watch::Receiver<Wanted>,
    found: watch::Sender<SearchResults>,
) {
    let mut rounds = tokio::time::interval(ROUND_INTERVAL);
    rounds.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lookups = KeyedTasks::default();
    let mut questions = KeyedTasks::default();
    let mut backoff_until = BTreeMap::new();
    let mut resolved_at = Instant::now();
    let mut round = 0;
    loop {
        let is_round = tokio::select! {
            _ = rounds.tick() => true,
            Some((seed, Some(resolved))) = lookups.next() => {
                found.send_modify(|found| found.record_lookup(seed, resolved));
                false
            }
            Some((address, Some((asked, (answer, cause))))) = questions.next() => {
                if matches!(answer, Answer::Node(_)) {
                    backoff_until.insert(address, end_of_backoff(asked, Instant::now()));
                }
                found.send_modify(|found| found.record_answer(address, answer, cause));
                continue;
            }
        };
        let Wanted { absent, lost, known, is_member } = wanted.borrow().clone();
        let targets: BTreeSet<&String> = seeds.iter().chain(&absent).chain(&lost).collect();
        backoff_until.retain(|_, until| *until > Instant::now());
        round += usize::from(is_round);
        let in_turn = lost.get(round / ROUNDS_PER_LOST % lost.len().max(1));
        let in_turn = in_turn.filter(|_| round.is_multiple_of(ROUNDS_PER_LOST));
        let is_due = is_round && (!is_member || resolved_at.elapsed() >= RESOLVE_INTERVAL);
        if is_due {
            resolved_at = Instant::now();
        }
        for target in &targets {
            let is_new = is_round && !found.borrow().has_looked_up(target);
            if is_due || is_new {
                lookups.start((*target).clone(), resolve((*target).clone()));
            }
        }
        found.send_modify(|SearchResults { resolved, lookup_errors, answers, causes }| {
            resolved.retain(|target, _| targets.contains(target));
            lookup_errors.retain(|target, _| targets.contains(target));
            let addresses: BTreeSet<SocketAddr> = resolved.values().flatten().copied().collect();
            answers.retain(|address, _| addresses.contains(address));
            causes.retain(|address, _| addresses.contains(address));
            let asked = seeds.iter().chain(&absent).chain(in_turn);
            for &address in asked.filter_map(|target| resolved.get(target)).flatten() {
                let is_due = match answers.get(&address) {
                    None => true,
                    Some(Answer::Node(name)) if known.contains(name) => false,
                    Some(_) => is_round && !backoff_until.contains_key(&address),
                };
                if is_due {
                    let question = ask(endpoint.clone(), address);
                    questions.start(address, async { (Instant::now(), question.await) });
                }
            }
        });
    }
}

fn end_of_backoff(asked: Instant, answered: Instant) -> Instant {
    answered + ((answered - asked) * BACKOFF_FACTOR).min(BACKOFF_MAX)
}

async fn resolve(target: String) -> Result<Vec<SocketAddr>, LookupError> {
    // The address of a member comes from a peer, and may be any text.
    let seed = match target.parse::<Address>() {
        Ok(seed) => seed,
        Err(error) => return Err(LookupError { message: error.to_string(), is_definite: true }),
    };
    // The resolver has time limits of its own. glibc asks its second name server only after 5 s.
    match tokio::net::lookup_host((seed.host(), seed.port())).await {
        Ok(addresses) => Ok(addresses.take(ADDRESSES_PER_SEED_MAX).collect()),
        Err(error) => {
            let message = error.to_string();
            let is_definite = NO_SUCH_NAME.iter().any(|words| message.contains(words));
            Err(LookupError { message, is_definite })
        }
    }
}

/// The answer, and the cause if there is none.
async fn ask(endpoint: Endpoint, address: SocketAddr) -> (Answer, Option<String>) {
    // The node may have dialled this one. A handshake would only take room from their link.
    let is_there = |at: SocketAddr| SocketAddr::new(at.ip().to_canonical(), at.port()) == address;
    if let Some(linked) = endpoint.status().iter().find(|peer| peer.remote.is_some_and(is_there)) {
        return (Answer::Node(member_name(&linked.name)), None);
    }
    let mut cause = None;
    let until_closed = async {
        tokio::time::sleep(PROBE_DELAY).await;
        cause = Some(match endpoint.probe(address).await {
            Obstacle::Closed => return,
            Obstacle::SmallMtu => "the MTU of the path is too small for QUIC, which sends 1200 \
                                   bytes of UDP; raise it to at least 1280"
                .to_owned(),
            Obstacle::Unreachable(error) => {
                let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
                format!("{error}; check this machine's {family} routes, and the firewalls for UDP")
            }
        });
        // A node may run behind the obstacle, so the address is silent, not closed.
        std::future::pending::<()>().await;
    };
    let identified = tokio::select! {
        identified = endpoint.identify(address) => identified,
        () = until_closed => return (Answer::Closed, None),
    };
    match identified {
        Ok(name) => (Answer::Node(member_name(&name)), None),
        Err(IdentifyError::SameName { .. }) => (Answer::SameName, None),
        Err(IdentifyError::NoAnswer { .. }) => (Answer::Silent, cause),
        Err(IdentifyError::Dial { .. }) if address.is_ipv6() && endpoint.local_addr().is_ipv4() => {
            let cause = "it is an IPv6 address, and this node listens only on IPv4; correct \
                         cluster.seeds or node.listen";
            (Answer::Closed, Some(cause.to_owned()))
        }
        Err(IdentifyError::Dial { source, .. }) => {
            (Answer::Closed, Some(format!("{source}; correct cluster.seeds")))
        }
        Err(error @ (IdentifyError::Refused { .. } | IdentifyError::RefusedByPeer { .. })) => {
            (Answer::Refused(error.to_string()), None)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bound_backoff_factor_and_backoff_max() {
        let asked = Instant::now();
        let backoff_after = |took| end_of_backoff(asked, asked + took) - (asked + took);
        assert!(
            backoff_after(Duration::from_millis(10)) < ROUND_INTERVAL,
            "a fast link needs none"
        );
        assert_eq!(backoff_after(ROUND_INTERVAL), BACKOFF_FACTOR * ROUND_INTERVAL);
        assert_eq!(backoff_after(BACKOFF_MAX), BACKOFF_MAX);
    }
}
