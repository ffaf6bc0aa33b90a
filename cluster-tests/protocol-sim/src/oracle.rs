//! The complete history of a run: every write, every end of a session, every acknowledgement. The
//! oracle sees all hosts at once.

mod causes;
mod crashes;

use std::collections::{BTreeMap, BTreeSet};

use protocol::{Commit, Message, StateRef};
use session::reserved::{REFRESH_TOKEN, STARTED_BY};
use session::{
    AttributeName, AttributeValue, Delta, DeltaBody, Edit, EncodedValue, HybridTime, Incarnation,
    RefreshSecret, SKEW_MS_MAX, Session, SessionHeader, SessionKey, SessionState, Time, Timestamp,
    VersionVector,
};

use crate::Violation;
use crate::check::lifecycle::EventLog;
use crate::client::{COUNTER, SecretExchange, name};
use crate::coverage::CoveragePoint;
use crate::explore::StateHasher;
use crate::simulation::Simulation;

/// A write and its stamp.
pub(crate) struct LoggedWrite {
    pub(crate) stamp: Timestamp,
    pub(crate) delta: Delta,
    /// How much it added to the counter that is never reset.
    pub(crate) added: i64,
    /// Number of crashes and removals before the write.
    pub(crate) crashes: u64,
}

/// A write that was acknowledged to a client.
pub(crate) struct AckedWrite {
    pub(crate) version: VersionVector,
    /// Acknowledgements from other hosts, besides the coordinator.
    pub(crate) got: usize,
    /// Processes that had the write and crashed.
    pub(crate) crashed: usize,
}

/// A process that crashed, and the version it held of a session; `None` for a tombstone.
pub(crate) struct CrashedHolder {
    pub(crate) incarnation: Incarnation,
    pub(crate) held: Option<VersionVector>,
}

impl CrashedHolder {
    /// True if it had that version. An empty version stands for the end of the session.
    pub(crate) fn had(&self, version: &VersionVector) -> bool {
        self.held.as_ref().is_none_or(|held| !version.is_empty() && held.covers_all(version))
    }
}

/// The history of one session.
#[derive(Default)]
pub(crate) struct Record {
    pub(crate) log: Vec<LoggedWrite>,
    pub(crate) header: Option<SessionHeader>,
    /// Hash of the content at each version that was seen.
    contents: BTreeMap<u128, u128>,
    pub(crate) acked: Vec<AckedWrite>,
    /// Processes that held the session and crashed.
    pub(crate) died: Vec<CrashedHolder>,
    /// Processes that deleted their copy because they no longer own the slot, and the last own
    /// write in it.
    pub(crate) given_up: BTreeMap<Incarnation, HybridTime>,
    /// The same processes, also those that never wrote to the session.
    pub(crate) deleted_by: BTreeSet<Incarnation>,
    /// For an acknowledged end: acknowledgements from other hosts, and holders that crashed.
    pub(crate) end_acked: Option<(usize, usize)>,
    /// The stamp that wrote each value.
    written: BTreeMap<EncodedValue, Timestamp>,
    /// Processes that hold its tombstone, and since when, in microseconds.
    pub(crate) ended_at: BTreeMap<Incarnation, u64>,
    /// Values that requests tried to write.
    pub(crate) values: BTreeSet<EncodedValue>,
    /// Elements that requests tried to remove, and the version they had seen.
    removals: Vec<(EncodedValue, VersionVector)>,
    /// Writes of registers that a request has seen and then replaced or removed, each with the
    /// version after that commit.
    pub(crate) replaced: Vec<(AttributeName, Timestamp, VersionVector)>,
    /// True once a request tried to remove the whole set, and so any element.
    is_set_removed: bool,
    /// Sum of the additions that clients attempted.
    pub(crate) attempted_additions: i64,
    /// True once an acknowledged write was lost, because more hosts crashed than it can survive.
    pub(crate) lost: bool,
    /// Possible reasons for its end.
    pub(crate) causes: causes::Causes,
}

impl Record {
    /// True if a holder has crashed, and no acknowledged write must survive that (promise P2).
    pub(crate) fn may_be_lost(&self) -> bool {
        !self.died.is_empty() && self.acked.is_empty()
    }

    /// Records the values that this stamp wrote. Returns the earlier stamp if one was written
    /// before.
    fn written_before(&mut self, delta: &Delta, stamp: Timestamp) -> Option<Timestamp> {
        let DeltaBody::Fragment(change) = &delta.body else { return None };
        for (name, attribute) in change.attributes.iter() {
            // Parallel exchanges store the same successor.
            if name.as_str() == REFRESH_TOKEN {
                continue;
            }
            if let (Some(since), AttributeValue::Register(value)) =
                (attribute.since, attribute.content)
                && since == stamp
            {
                let first = *self.written.entry(value).or_insert(stamp);
                if first != stamp {
                    return Some(first);
                }
            }
        }
        None
    }
}

/// What a host held of a session at the last check.
#[derive(Clone)]
pub(crate) struct LastObserved {
    version: VersionVector,
    last_access: Time,
    ended: Option<Time>,
    purge_after: Time,
    elements: Vec<(EncodedValue, VersionVector)>,
}

#[derive(Default)]
pub(crate) struct Oracle {
    pub(crate) records: BTreeMap<SessionKey, Record>,
    /// What each host held at the last check.
    pub(crate) seen: Vec<BTreeMap<SessionKey, LastObserved>>,
    /// The session that each stamp belongs to.
    stamps: BTreeMap<(Incarnation, HybridTime), SessionKey>,
    pub(crate) serial: u64,
    pub(crate) crashes: u64,
    /// Number of copies deleted because the host lost the slot or was removed.
    pub(crate) given_up: u64,
    /// Users who were signed out everywhere: the time in the tombstone, and when that was
    /// acknowledged, in microseconds.
    pub(crate) signed_out: BTreeMap<SessionKey, (Time, u64)>,
    /// The refresh token that started each session.
    pub(crate) tokens: BTreeMap<SessionKey, SessionKey>,
    /// The secrets of refresh tokens that were exchanged.
    pub(crate) exchanged: BTreeMap<RefreshSecret, SecretExchange>,
    /// Reported events.
    pub(crate) reports: EventLog,
    /// Every incarnation so far.
    pub(crate) incarnations: BTreeSet<Incarnation>,
    /// Forwarded edits that have arrived: sender and its request number.
    pub(crate) forwards: BTreeSet<(Incarnation, u64)>,
    /// Messages beyond the start of a comparison since the last check.
    pub(crate) idle_messages: u64,
    pub(crate) last_idle_message: String,
    /// True once the cluster should be quiet.
    pub(crate) expects_idle: bool,
}

impl Oracle {
    pub(crate) fn new(nodes: usize) -> Self {
        Self { seen: vec![BTreeMap::new(); nodes], ..Self::default() }
    }

    /// The header of a session that a request tried to create.
    pub(crate) fn header(&self, key: SessionKey) -> Option<&SessionHeader> {
        self.records.get(&key)?.header.as_ref()
    }

    /// True if the session may have expired at `now`, or soon will, by some clock. Touches are not
    /// acknowledged, so a short idle time may be over on all hosts but one.
    pub(crate) fn may_be_expired(&self, key: SessionKey, now: Time) -> bool {
        self.header(key)
            .is_none_or(|header| header.idle_ms < 60_000 || now.plus(5_000) > header.hard_deadline)
    }

    pub(crate) fn started(&mut self, host: usize) {
        self.seen[host].clear();
    }

    /// A request is about to commit this.
    pub(crate) fn attempted(&mut self, commit: &Commit) {
        let record = self.records.entry(commit.key).or_default();
        record.causes.attempted(commit);
        if let Some(header) = commit.lifecycle.header() {
            record.header = Some(header.clone());
        }
        for edit in &commit.edits {
            match edit {
                Edit::SetRegister(name, value) => {
                    if name.as_str() == STARTED_BY
                        && let Ok(token) = value.bytes().try_into()
                    {
                        self.tokens.insert(commit.key, SessionKey(token));
                    }
                    record.values.insert(value.clone());
                }
                Edit::Add(counter, amount) if counter.as_str() == COUNTER => {
                    record.attempted_additions += amount;
                }
                Edit::RemoveElement(_, element) => {
                    record.removals.push((element.clone(), commit.context.clone()));
                }
                Edit::Remove(set) if set.as_str() == "s" => record.is_set_removed = true,
                Edit::CompareAndSet { value, .. } => {
                    record.values.insert(value.clone());
                }
                Edit::Remove(_) | Edit::Add(..) | Edit::Reset(_) | Edit::Insert(..) => {}
            }
        }
    }

    pub(crate) fn count_idle_message(&mut self, message: &Message) {
        if !matches!(
            message,
            Message::Root { .. } | Message::Same { .. } | Message::Compared { .. }
        ) {
            self.idle_messages += 1;
            if self.expects_idle {
                self.last_idle_message = format!("{message:?}");
            }
        }
    }

    /// The session as it must be at `version`: the join of the writes covered (I-COV).
    pub(crate) fn expected(&self, key: SessionKey, version: &VersionVector) -> Option<Session> {
        let record = self.records.get(&key)?;
        let mut session = Session::new(record.header.clone()?);
        let mut writes: Vec<&LoggedWrite> =
            record.log.iter().filter(|write| version.covers(write.stamp)).collect();
        writes.sort_by_key(|write| write.stamp);
        for write in writes {
            if let DeltaBody::Fragment(change) = &write.delta.body {
                session.merge_unchecked(change);
            }
        }
        Some(session)
    }
}

/// How much one writer added to the counter that is never reset.
fn added_by(session: &Session, incarnation: Incarnation) -> i64 {
    let AttributeValue::Counter(counter) = session.content(&name(COUNTER)) else { return 0 };
    let signed = |total: u64| i64::try_from(total).unwrap_or(i64::MAX);
    match counter.iter().find(|(writer, _)| *writer == incarnation) {
        Some((_, totals)) => signed(totals.plus) - signed(totals.minus),
        None => 0,
    }
}

/// The value of a counter; 0 if the session has none of this name.
pub(crate) fn counter(session: &Session, text: &str) -> i64 {
    if let AttributeValue::Counter(counter) = session.content(&name(text)) {
        counter.value()
    } else {
        0
    }
}

/// True if a host with this state has a write: it has the tombstone, or a version that `covers` it.
pub(crate) fn has_write(
    state: Option<StateRef<'_>>,
    covers: impl FnOnce(&VersionVector) -> bool,
) -> bool {
    state.is_some_and(|state| match state {
        StateRef::Alive(copy) => covers(&copy.version),
        StateRef::Ended(_) => true,
    })
}

impl Simulation {
    /// Checks a session after each change at a host.
    pub(crate) fn observe(&mut self, host: usize, key: SessionKey) -> Result<(), Violation> {
        let now = self.hosts[host].now(self.now_us);
        let Some(process) = &self.hosts[host].process else { return Ok(()) };
        let incarnation = process.incarnation;
        let state = process.node.store().get(key).map(StateRef::to_state);
        let before = self.oracle.seen[host].remove(&key);
        match state {
            None if !process.node.owns(key) => {
                self.observe_given_up(host, incarnation, key, before.as_ref())
            }
            None => self.observe_purge(host, incarnation, key, before.as_ref(), now),
            Some(SessionState::Ended(tombstone)) => {
                self.check_cause(host, key, tombstone, before.as_ref())?;
                let now_us = self.now_us;
                let record = self.oracle.records.entry(key).or_default();
                record.ended_at.entry(incarnation).or_insert(now_us);
                let seen = LastObserved {
                    version: VersionVector::new(),
                    last_access: Time(0),
                    ended: Some(tombstone.deadline),
                    purge_after: tombstone.deadline,
                    elements: Vec::new(),
                };
                self.oracle.seen[host].insert(key, seen);
                Ok(())
            }
            Some(SessionState::Alive(session)) => {
                // Rule wrong-clock (H3): a node with a wrong clock uses cluster time.
                let time = process.node.clock().to_cluster(now);
                self.observe_alive(host, incarnation, key, &session, before.as_ref(), time)
            }
        }
    }

    /// A tombstone is deleted at its deadline and a session when it expires, never earlier (rule
    /// T3).
    fn observe_purge(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        key: SessionKey,
        before: Option<&LastObserved>,
        now: Time,
    ) -> Result<(), Violation> {
        let early = before.is_some_and(|seen| match seen.ended {
            Some(deadline) => now <= deadline.plus(2 * SKEW_MS_MAX),
            None => now < seen.purge_after,
        });
        if early {
            return Err(Violation::by(host, "T3", format!("deleted {key:?} too early")));
        }
        // An evicted session may return after its tombstone is deleted. For all others, rule T2 is
        // checked.
        if let Some(record) = self.oracle.records.get_mut(&key) {
            record.ended_at.remove(&incarnation);
        }
        Ok(())
    }

    fn observe_alive(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        key: SessionKey,
        session: &Session,
        before: Option<&LastObserved>,
        now: Time,
    ) -> Result<(), Violation> {
        let fail = |rule, what: &str| {
            Err(Violation::new(rule, format!("{key:?} at n{} {what}", host + 1)))
        };
        // By a clock that was ahead, the session may have been over when its user was signed out.
        let is_lasting = now.plus(5_000) < session.header.hard_deadline;
        if is_lasting && self.is_signed_out(host, &session.header) {
            return fail("D8", "survived its user's sign-out everywhere");
        }
        let record = self.oracle.records.entry(key).or_default();
        if record.ended_at.contains_key(&incarnation) {
            return fail("I-TERM", "exists again after its end");
        }
        if now > session.header.hard_deadline {
            return fail("T2", "was merged after its deadline");
        }
        // Only check new stamps: older ones may seem to lie in the future after a clock correction.
        let newest = session.version.newest();
        let is_new = before.is_none_or(|seen| seen.version.newest() < newest);
        if is_new && newest.time() > now.plus(SKEW_MS_MAX) {
            return fail("I-HLC", "holds a stamp from the future");
        }
        if let Some(seen) = before {
            let grew = seen.ended.is_none()
                && session.version.covers_all(&seen.version)
                && session.last_access >= seen.last_access;
            if !grew {
                return fail("I-MONO", "went back to an earlier state");
            }
        }
        let content = StateHasher::of(&session.attributes);
        let version = StateHasher::of(&session.version);
        if *record.contents.entry(version).or_insert(content) != content {
            return fail("I-DET", &format!("has other content at {:?}", session.version));
        }
        let node = self.hosts[host].process.as_ref().map(|process| &process.node);
        let began = session.header.created.hlc;
        let is_back = node.is_some_and(|node| node.store().edition(key, began) > 0);
        self.coverage.hit_if(is_back, CoveragePoint::Retired);
        self.observe_write(host, incarnation, key, session, before)?;
        let seen = LastObserved {
            version: session.version.clone(),
            last_access: session.last_access,
            ended: None,
            purge_after: session.purge_after(),
            elements: elements(session),
        };
        self.oracle.seen[host].insert(key, seen);
        Ok(())
    }

    /// Adds a new write of this host to the log.
    fn observe_write(
        &mut self,
        host: usize,
        incarnation: Incarnation,
        key: SessionKey,
        session: &Session,
        before: Option<&LastObserved>,
    ) -> Result<(), Violation> {
        let log = self.oracle.records.get(&key).map_or(&[][..], |record| &record.log);
        // A deleted copy may come back with writes that are in the log already.
        let is_new = |(writer, hlc): &(Incarnation, HybridTime)| {
            writer.process() == incarnation
                && before.and_then(|seen| seen.version.get(*writer)) != Some(*hlc)
                && !log.iter().any(|w| w.stamp.incarnation == *writer && w.stamp.hlc >= *hlc)
        };
        // The first write to a session that this process created may have another edition.
        let Some((incarnation, hlc)) = session.version.iter().filter(is_new).last() else {
            return Ok(());
        };
        let created = session.header.created == Timestamp { hlc, incarnation };
        let alone = session.version.len() == 1;
        let logged = !log.is_empty();
        if created && (logged || !alone) {
            // Another host executed the creation with other edits; it is in the log.
            return Ok(());
        }
        // A creation has the stamp of the host that chose the id, but another host may execute it.
        if !created {
            self.check_owner(host, key)?;
        }
        // A stamp identifies one write to one session.
        if *self.oracle.stamps.entry((incarnation, hlc)).or_insert(key) != key {
            let detail = format!("{incarnation:?} used the stamp {hlc:?} twice");
            return Err(Violation::new("I-HLC", detail));
        }
        if let Some(seen) = before {
            self.check_removals(host, key, session, seen)?;
        }
        let now = self.hosts[host].now(self.now_us);
        self.check_touched(host, key, session, now)?;
        let base = before.map(|seen| seen.version.clone()).unwrap_or_default();
        let delta = session.extract(key, &base);
        let crashes = self.oracle.crashes;
        let stamp = Timestamp { hlc, incarnation };
        let record = self.oracle.records.entry(key).or_default();
        if let Some(first) = record.written_before(&delta, stamp) {
            let detail = format!("{key:?}: {stamp:?} repeats the write of {first:?}");
            return Err(Violation::new("F1", detail));
        }
        let version = &session.version;
        let mine = record
            .log
            .iter()
            .filter(|w| w.stamp.incarnation == incarnation && version.covers(w.stamp));
        let previous = mine.map(|w| w.added).sum();
        let added = added_by(session, incarnation).saturating_sub(previous);
        record.log.push(LoggedWrite { stamp, delta, added, crashes });
        Ok(())
    }

    /// Rule remove-only-seen (A3): an added element disappears only if a request that had seen it
    /// removed it.
    fn check_removals(
        &self,
        host: usize,
        key: SessionKey,
        session: &Session,
        seen: &LastObserved,
    ) -> Result<(), Violation> {
        let Some(record) = self.oracle.records.get(&key) else { return Ok(()) };
        let now = elements(session);
        let gone = |element: &EncodedValue| !now.iter().any(|(held, _)| held == element);
        for (element, stamps) in seen.elements.iter().filter(|(element, _)| gone(element)) {
            for (incarnation, hlc) in stamps.iter() {
                let stamp = Timestamp { hlc, incarnation };
                let removes = |(e, seen): &(_, VersionVector)| e == element && seen.covers(stamp);
                if !record.is_set_removed && !record.removals.iter().any(removes) {
                    let detail = format!("removed an unseen addition of {key:?}");
                    return Err(Violation::by(host, "A3", detail));
                }
            }
        }
        Ok(())
    }
}

fn elements(session: &Session) -> Vec<(EncodedValue, VersionVector)> {
    let AttributeValue::Set(set) = session.content(&name("s")) else { return Vec::new() };
    let version = |stamps: &[Timestamp]| stamps.iter().map(|s| (s.incarnation, s.hlc)).collect();
    set.iter_stamps().map(|(element, stamps)| (element.clone(), version(stamps))).collect()
}
