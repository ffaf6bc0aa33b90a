//! Invariants that are checked for every answer, every batch, every second and at the end of a run.

mod evictions;
pub(crate) mod exchanges;
pub(crate) mod heal;
pub(crate) mod lifecycle;
mod overflow;
mod quiescence;
pub(crate) mod transitions;
mod views;

use protocol::limits::{FORWARDED_COMMITS_MAX, PENDING_COMMITS_MAX, PENDING_READS_MAX};
use protocol::{CommitOutcome, DeltaRefusal, Envelope, Message, OpenOutcome, StateRef};
use session::{AttributeValue, DeltaBody, Session, SessionKey, Time, Timestamp, VersionVector};

use crate::Violation;
use crate::client::{COUNTER, Purpose, Request, Stage};
use crate::fault::FaultKind;
use crate::host::Process;
use crate::oracle::{AckedWrite, CrashedHolder, counter, has_write};
use crate::simulation::Simulation;

impl Simulation {
    /// Hosts whose copy covers `version` and is far from expiry. Each comes with its start number
    /// and the time at which its copy expires if it is not used again.
    pub(crate) fn holders_of(
        &mut self,
        key: SessionKey,
        version: &VersionVector,
    ) -> Vec<(usize, u64, Time)> {
        let mut holders = Vec::new();
        for host in 0..self.hosts.len() {
            let later = self.hosts[host].now(self.now_us).plus(1_500);
            let starts = self.hosts[host].starts;
            let Some(copy) = self.live_copy(host, key) else { continue };
            if copy.version.covers_all(version) && !copy.is_idle(later) {
                holders.push((host, starts, copy.purge_after()));
            }
        }
        holders
    }

    fn live_copy(&self, host: usize, key: SessionKey) -> Option<&Session> {
        self.hosts[host].store()?.session(key)
    }

    pub(crate) fn held(&self, host: usize, key: SessionKey) -> Option<StateRef<'_>> {
        self.hosts[host].store()?.get(key)
    }

    // --- every answer ---

    /// I-RYW, I-MR, I-MW, I-WFR: the session served covers everything the client has seen, except
    /// writes reported as lost. I-NF, K3: a host answers "not found" or "lost" only after it has
    /// asked all holders.
    pub(crate) fn check_opened(
        &mut self,
        host: usize,
        id: u64,
        opened: &OpenOutcome,
    ) -> Result<(), Violation> {
        let Some(request) = self.requests.get(&id).cloned() else { return Ok(()) };
        let Some((key, token)) = &request.cookie else { return Ok(()) };
        match opened {
            OpenOutcome::Session { session, lost } => {
                self.check_served(host, *key, session)?;
                self.check_stays_replaced(host, *key, session)?;
                self.check_stays_ended(host, *key, &request)?;
                let missing = session.version.missing_from(&token.version);
                if !lost.covers_all(&missing) {
                    let detail = format!(
                        "{key:?} at n{}: the client has seen {:?} and is served {:?}",
                        host + 1,
                        token.version,
                        session.version
                    );
                    return Err(Violation::new("I-RYW", detail));
                }
                if !lost.is_empty() {
                    self.check_no_copy(host, *key, &request, "K3")?;
                }
                let now = self.hosts[host].now(self.now_us);
                if !session.needs_touch(now) {
                    self.note_use(*key, &request);
                }
            }
            OpenOutcome::NotFound => {
                let now = self.hosts[host].now(self.now_us);
                if token.may_expire >= now {
                    self.check_no_copy(host, *key, &request, "I-NF")?;
                }
                // In quiescence, even a client with an old cookie or without a token must find its
                // session.
                let seen = token.may_expire >= now;
                if seen || self.must_serve_since(&request) {
                    self.check_not_found_after_use(host, *key, &request, seen)?;
                }
                self.check_not_found(host, *key, &request)?;
            }
            OpenOutcome::Ended(_) => {}
            OpenOutcome::Unavailable(_) if self.must_serve_since(&request) => {
                let detail = format!("{key:?} at n{} is unavailable in quiescence", host + 1);
                return Err(Violation::new("L-SERVE", detail));
            }
            OpenOutcome::Unavailable(_) => {}
        }
        Ok(())
    }

    pub(crate) fn must_serve_since(&self, request: &Request) -> bool {
        self.must_serve() && request.began_us > self.quiescent_since_us + 8_000_000
    }

    fn check_served(
        &mut self,
        host: usize,
        key: SessionKey,
        session: &Session,
    ) -> Result<(), Violation> {
        let at = || format!("{key:?} at n{}", host + 1);
        let incarnation = self.hosts[host].incarnation();
        let Some(record) = self.oracle.records.get(&key) else {
            return Err(Violation::new("I-PHANTOM", format!("{} was never created", at())));
        };
        if incarnation.is_some_and(|incarnation| record.ended_at.contains_key(&incarnation)) {
            return Err(Violation::new("I-TERM", format!("{} is served after its end", at())));
        }
        for (_, content) in session.present() {
            if let AttributeValue::Register(value) = content
                && !record.values.contains(&value)
            {
                let detail = format!("{} has a value that no client wrote", at());
                return Err(Violation::new("I-PHANTOM", detail));
            }
        }
        Ok(())
    }

    /// A holder that had the client's version when the request began, and still has it, must have
    /// been asked. This includes a removed process that may join again. Only single writes that no
    /// other process has may be reported as lost until it does.
    fn check_no_copy(
        &mut self,
        host: usize,
        key: SessionKey,
        request: &Request,
        rule: &'static str,
    ) -> Result<(), Violation> {
        if self.has(FaultKind::ShortReturnWindow)
            || (rule == "I-NF" && self.forgets_before_touches_arrive())
        {
            return Ok(());
        }
        for &(holder, start, expires) in &*request.holders {
            // Some clocks are wrong: use the one that is furthest ahead.
            let now_us = self.now_us;
            let latest = self.hosts.iter_mut().map(|host| host.now(now_us)).max();
            let later = latest.unwrap_or_default().plus(1_500);
            // A slot may count as lost while a former owner still has copies. It is not asked; it
            // sends them to the next owner itself (rule V8).
            let process = self.hosts[holder].process.as_ref();
            let owns = self.is_owner(holder, key);
            let incarnation = process.map(|process| process.incarnation);
            let requester = self.hosts[host].process.as_ref();
            let is_asked = requester.is_some_and(|requester| {
                requester.node.owners(key).into_iter().any(|owner| Some(owner) == incarnation)
            });
            let is_lost = self.log.newest.view.losses.contains_key(&key.slot());
            let holds = self.hosts[holder].starts == start
                && (owns || !is_lost)
                && (is_asked || !self.has_leftover_copy(holder, key))
                && (is_asked || !self.is_used_late(key))
                && later.plus(1_000) < expires
                && (rule == "I-NF" || self.is_known_to(host, holder, key))
                && self.live_copy(holder, key).is_some();
            if holds {
                let detail = format!("did not find {key:?}, which n{} held throughout", holder + 1);
                return Err(Violation::by(host, rule, detail));
            }
        }
        Ok(())
    }

    pub(crate) fn check_committed(
        &mut self,
        id: u64,
        request: &Request,
        outcome: &CommitOutcome,
    ) -> Result<(), Violation> {
        let must_serve = self.must_serve_since(request);
        if must_serve && matches!(outcome, CommitOutcome::Unavailable(_) | CommitOutcome::Unknown) {
            let detail = format!("request {id} ended with {outcome:?} in quiescence");
            return Err(Violation::new("L-SERVE", detail));
        }
        if let Some(user) = request.target_user() {
            return self.check_user(request, user, outcome);
        }
        let key = match (request.stage, &request.fresh, &request.cookie) {
            (Stage::Creating, Some((key, _)), _) | (_, _, Some((key, _))) => *key,
            _ => return Ok(()),
        };
        let CommitOutcome::Done(acked) = outcome else { return Ok(()) };
        let asked = acked.report.asked;
        let got = usize::from(acked.report.got);
        self.check_not_fenced(request.host, got)?;
        self.note_replaced(key, request, &acked.version);
        if request.stage == Stage::Ending && request.is_late {
            let detail = format!("request {id} replaced {key:?}, which had already ended");
            return Err(Violation::new("D2", detail));
        }
        let ends = match request.stage {
            Stage::Normal => matches!(request.purpose, Purpose::Logout | Purpose::LogoutAll),
            Stage::Creating => false,
            Stage::Ending | Stage::Undoing => true,
        };
        // Excused: a slot in the outbox instead of single sessions, and a session about to expire,
        // get no acknowledgement; a slow host acknowledges too late.
        let excused = [FaultKind::SmallOutbox, FaultKind::ShortLifetimes, FaultKind::Slow];
        if must_serve && got < usize::from(asked) && !self.has_any(&excused) {
            let detail = format!("request {id} was acknowledged by {got} of {asked}");
            return Err(Violation::new("L-SERVE", detail));
        }
        let moved = request.given_up != self.oracle.given_up;
        let host = request.host;
        let crashed = request.crashes != self.oracle.crashes;
        if !crashed && !moved {
            let end = ends && acked.version.is_empty();
            let since = if end { 0 } else { request.began_us };
            self.check_ack(key, &acked.version, since, got)?;
        }
        // An owner in the newest view still has its copy, unless it lost the slot and got it back.
        // Then `has_newest_view` is false.
        if !crashed && (!moved || self.has_newest_view(host)) && self.scenario.is_agreed() {
            self.check_ack_in_layouts(host, key, &acked.version, request, got)?;
        }
        if request.stage == Stage::Normal && !ends {
            self.note_use(key, request);
        }
        if got > 0 {
            self.note_acked(key, &acked.version, got);
        }
        Ok(())
    }

    /// I-ACK: at least as many hosts have the write as the client was told. A tombstone counts only
    /// if it is newer than the request (`since_us`): an older one would have refused the write
    /// (rule T5).
    fn check_ack(
        &mut self,
        key: SessionKey,
        version: &VersionVector,
        since_us: u64,
        got: usize,
    ) -> Result<(), Violation> {
        let record = self.oracle.records.get(&key);
        let ended_since = |host: usize| {
            let incarnation = self.hosts[host].incarnation();
            let at = record
                .zip(incarnation)
                .and_then(|(record, incarnation)| record.ended_at.get(&incarnation));
            at.is_none_or(|at| *at >= since_us)
        };
        let has = |host: &usize| match self.held(*host, key) {
            Some(StateRef::Ended(_)) => ended_since(*host),
            Some(StateRef::Alive(copy)) => since_us > 0 && copy.version.covers_all(version),
            None => false,
        };
        let holders = (0..self.hosts.len()).filter(has).count();
        let now = self.hosts[0].now(self.now_us);
        if got > 0 && holders < got + 1 && !self.oracle.may_be_expired(key, now) {
            let detail =
                format!("{key:?}: {got} other hosts acknowledged it, only {holders} hosts have it");
            return Err(Violation::new("I-ACK", detail));
        }
        Ok(())
    }

    pub(crate) fn note_acked(&mut self, key: SessionKey, version: &VersionVector, got: usize) {
        // A host that acknowledged may have crashed before the client got its answer.
        let covers = |held: &VersionVector| !version.is_empty() && held.covers_all(version);
        let has = |host: &usize| has_write(self.held(*host, key), covers);
        // A coordinator that no longer owns the slot is about to delete its copy.
        let lasting = |h: &usize| self.is_member(*h) && self.is_owner(*h, key);
        let holders = (0..self.hosts.len()).filter(lasting).filter(has).count();
        let spare = self.spare_copies(key);
        let had = |dead: &CrashedHolder| dead.had(version);
        let will_be_lost = self.died_with_newest(key, &|host| has(&host), &had);
        let record = self.oracle.records.entry(key).or_default();
        // The answer may come long after the write: also count holders that crashed in between.
        let died = record.died.iter().filter(|dead| had(dead)).count();
        let crashed = (got + 1).saturating_sub(holders).max(died);
        let got = got.min(if will_be_lost { crashed.saturating_sub(1) } else { crashed + spare });
        if version.is_empty() {
            record.end_acked = Some((got, crashed));
            return;
        }
        record.acked.retain(|old| {
            !(version.covers_all(&old.version) && old.got <= got && old.crashed == 0)
        });
        record.acked.push(AckedWrite { version: version.clone(), got, crashed });
    }

    // --- every batch ---

    /// Sessions that have ended at the receiver and that this batch writes to.
    pub(crate) fn ended_in(&self, host: usize, envelope: &Envelope) -> Vec<SessionKey> {
        let Message::Deltas(batch) = &envelope.message else { return Vec::new() };
        let writes = batch.deltas.iter().filter(|d| matches!(d.body, DeltaBody::Fragment(_)));
        let keys = writes.map(|delta| delta.key);
        keys.filter(|key| matches!(self.held(host, *key), Some(StateRef::Ended(_)))).collect()
    }

    /// T5: a write to an ended session is refused with the tombstone.
    pub(crate) fn check_ended_refused(
        &mut self,
        host: usize,
        envelope: &Envelope,
    ) -> Result<(), Violation> {
        let Message::Ack { refused, .. } = &envelope.message else { return Ok(()) };
        for key in std::mem::take(&mut self.ended_before) {
            let is_reported = refused.iter().any(|(refused, why)| {
                *refused == key && !matches!(why, DeltaRefusal::MissingBase(_))
            });
            if !is_reported {
                let detail = format!("accepts a write to {key:?}, which has ended");
                return Err(Violation::by(host, "T5", detail));
            }
        }
        Ok(())
    }

    // --- every second ---

    pub(crate) fn inspect(&mut self) -> Result<(), Violation> {
        self.check_bounds()?;
        self.check_outboxes()?;
        self.check_budget()?;
        self.check_sample()
    }

    /// I-MEM, I-DIGEST: queues stay within their limits, and digests match the data.
    fn check_bounds(&self) -> Result<(), Violation> {
        for host in &self.hosts {
            let Some(process) = &host.process else { continue };
            let (reads, pending_commits, forwards) = process.node.waiting();
            let dirty = process.node.lags().map(|lag| lag.sessions).max().unwrap_or(0);
            let bounded = reads <= PENDING_READS_MAX
                && pending_commits <= PENDING_COMMITS_MAX
                && forwards <= 2 * FORWARDED_COMMITS_MAX
                && dirty <= self.settings.options.outbox_sessions_max;
            if !bounded {
                let detail = format!("{reads} reads, {pending_commits} commits, {dirty} dirty");
                return Err(Violation::new("I-MEM", detail));
            }
            let store = process.node.store();
            // Recomputing is slow, and a wrong digest stays wrong: check each host every ninth
            // second.
            let turn = self.now_us / 1_000_000 % 9 == u64::from(host.index) % 9;
            if turn && store.root() != store.recomputed_root() {
                return Err(Violation::new("I-DIGEST", format!("n{}", host.index + 1)));
            }
        }
        Ok(())
    }

    /// B1: if a peer lacks a write of this host, the outbox knows it.
    fn check_outboxes(&self) -> Result<(), Violation> {
        for (a, host) in self.hosts.iter().enumerate() {
            let Some(process) = &host.process else { continue };
            let node = &process.node;
            let incarnation = process.incarnation;
            let mut peers = Vec::new();
            for (b, other) in self.hosts.iter().enumerate().filter(|(b, _)| *b != a) {
                let Some(peer) = &other.process else { continue };
                if node.view().contains(peer.incarnation) && peer.node.view().contains(incarnation)
                {
                    peers.push((b, peer));
                }
            }
            for (key, state) in node.store().iter() {
                let StateRef::Alive(session) = state else { continue };
                let writers = session.version.iter();
                let own = writers.filter(|(writer, _)| writer.process() == incarnation).last();
                let Some(own) = own.map(|(incarnation, hlc)| Timestamp { hlc, incarnation }) else {
                    continue;
                };
                // Another host may have executed and sent the creation. An expired copy may come
                // back from a peer that lacks the write.
                if session.header.created == own || session.header.idle_ms < 60_000 {
                    continue;
                }
                for (b, peer) in &peers {
                    if !has_write(peer.node.store().get(key), |held| held.covers(own))
                        && !node.may_lack(peer.incarnation, key)
                        && self.must_have((a, peer), key, own)
                    {
                        let detail = format!("assumes that n{} has its write to {key:?}", b + 1);
                        return Err(Violation::by(a, "B1", detail));
                    }
                }
            }
        }
        Ok(())
    }

    /// True if the peer must have this write unless the outbox of the host lists it.
    fn must_have(&self, (host, peer): (usize, &Process), key: SessionKey, own: Timestamp) -> bool {
        // A peer needs only what it owns. A new owner compares itself with this host before it
        // becomes authoritative.
        let is_needed = !self.scenario.is_agreed()
            || (self.is_owner_in(host, key, peer.incarnation)
                && peer.node.is_authoritative_for(key));
        // A deleted copy comes back from other hosts. An owner that started empty after a loss may
        // lack it (V8).
        let record = self.oracle.records.get(&key);
        let given_up = record.and_then(|record| record.given_up.get(&own.incarnation));
        // The peer has handed its copy over, and got the slot back empty when the next owners were
        // lost (V8). The outbox lists the slot only when the host adopts that view.
        let is_emptied = self.is_unaware_of_loss(host, key)
            && peer.node.store().get(key).is_none()
            && record.is_some_and(|record| record.deleted_by.contains(&peer.incarnation));
        is_needed && !is_emptied && given_up.is_none_or(|last| own.hlc > *last)
    }

    /// I-COV for a random sample of sessions.
    fn check_sample(&mut self) -> Result<(), Violation> {
        let keys: Vec<SessionKey> = self.oracle.records.keys().copied().collect();
        if keys.is_empty() {
            return Ok(());
        }
        for _ in 0..3 {
            let key = keys[self.rng.usize(0..keys.len())];
            for host in 0..self.hosts.len() {
                self.check_coverage(host, key)?;
            }
        }
        Ok(())
    }

    /// I-COV: a copy equals the join of the writes that its version covers, and the counter equals
    /// the sum of their additions.
    fn check_coverage(&self, host: usize, key: SessionKey) -> Result<(), Violation> {
        let Some(copy) = self.live_copy(host, key) else { return Ok(()) };
        let at = || format!("{key:?} at n{}, {:?}", host + 1, copy.version);
        let Some(expected) = self.oracle.expected(key, &copy.version) else {
            return Err(Violation::new("I-PHANTOM", format!("{} was never created", at())));
        };
        if expected.attributes != copy.attributes {
            let held = &copy.attributes;
            let expected = &expected.attributes;
            let detail = format!("{}: {held:?}, expected {expected:?}", at());
            return Err(Violation::new("I-COV", detail));
        }
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        let covered = record.log.iter().filter(|write| copy.version.covers(write.stamp));
        let sum: i64 = covered.map(|write| write.added).sum();
        let value = counter(copy, COUNTER);
        if sum != value || sum > record.attempted_additions {
            let detail = format!(
                "{}: the counter is {value}, {sum} were added, {} attempted",
                at(),
                record.attempted_additions
            );
            return Err(Violation::new("I-COV counter", detail));
        }
        Ok(())
    }
}
