//! One value of everything that a frame can contain: for the golden bytes and for hostile frames.

use std::num::NonZeroU16;

use protocol::wire::{Frame, Hello, Publication};
use protocol::{
    Ack, AckReport, Batch, Commit, CommitOutcome, CommitReceipt, Copies, DeltaRefusal, Digest,
    Envelope, Heartbeat, KeyRange, Lifecycle, ListReport, ListStanding, ListState, ListedMember,
    MemberList, MemberName, MemoryPressure, Message, Supply, UserSession,
};
use session::{
    AttributeKind, AttributeName, Delta, DeltaBody, Edit, EditError, EncodedValue, EndReason,
    HybridClock, HybridTime, Incarnation, Session, SessionHeader, SessionKey, SessionLimits, Slot,
    Time, Timestamp, Tombstone, UserName, VersionVector,
};

/// The time of all values: early 2027, so that numbers have their usual length.
pub(crate) const NOW: Time = Time(1_800_000_000_000);

const KEY: SessionKey = SessionKey([0xab; 16]);

pub(crate) fn name(text: &str) -> AttributeName {
    AttributeName::new(text).expect("a name")
}

fn version(entries: &[(u64, u64)]) -> VersionVector {
    entries
        .iter()
        .map(|&(incarnation, ms)| (Incarnation(incarnation), HybridTime::at(NOW.plus(ms))))
        .collect()
}

fn stamp(incarnation: u64, ms: u64) -> Timestamp {
    Timestamp { hlc: HybridTime::at(NOW.plus(ms)), incarnation: Incarnation(incarnation) }
}

fn header() -> SessionHeader {
    SessionHeader {
        created: stamp(1, 0),
        hard_deadline: NOW.plus(86_400_000),
        idle_ms: 1_800_000,
        user: Some(UserName::new("ann").expect("a user")),
    }
}

/// Every kind of edit.
pub(crate) fn edits() -> Vec<Edit> {
    vec![
        Edit::SetRegister(name("theme"), "dark".into()),
        Edit::CompareAndSet {
            name: name("cart"),
            value: "tea".into(),
            expected: Some(stamp(1, 7)),
        },
        Edit::CompareAndSet {
            name: name("seen"),
            value: EncodedValue::from(vec![0, 255]),
            expected: None,
        },
        Edit::Remove(name("old")),
        Edit::Add(name("visits"), -3),
        Edit::Reset(name("tries")),
        Edit::Insert(name("tags"), "new".into()),
        Edit::RemoveElement(name("tags"), "old".into()),
    ]
}

/// A session with every kind of content, one of them absent.
pub(crate) fn session() -> Session {
    let mut session = Session::new(header());
    let mut clock = HybridClock::new(Incarnation(2));
    let written = [
        Edit::SetRegister(name("theme"), "dark".into()),
        Edit::SetRegister(name("old"), "x".into()),
        Edit::Remove(name("old")),
        Edit::Add(name("visits"), 5),
        Edit::Add(name("visits"), -2),
        Edit::Insert(name("tags"), "new".into()),
        Edit::Insert(name("tags"), "old".into()),
    ];
    for edit in written {
        clock.observe(&session.version);
        let (context, stamp) = (session.version.clone(), clock.next_timestamp(NOW.plus(5)));
        let delta = session.make_delta(KEY, &[edit], &context, stamp, &SessionLimits::default());
        if let Some(Delta { body: DeltaBody::Fragment(change), .. }) = delta.expect("an edit") {
            session.merge(&change).expect("no gap");
        }
    }
    session
}

fn deltas() -> Vec<Delta> {
    let session = session();
    let end = Tombstone { deadline: NOW.plus(86_400_000), reason: EndReason::Logout };
    vec![
        session.extract(KEY, &VersionVector::new()),
        session.extract(KEY, &header().created.into()),
        session.touch(KEY, NOW.plus(9)),
        Delta { key: KEY, body: DeltaBody::End(end) },
    ]
}

/// Every reason for a refusal.
fn refusals() -> Vec<DeltaRefusal> {
    let reasons = [
        EndReason::Logout,
        EndReason::Forced,
        EndReason::Rotated,
        EndReason::MaxSessions,
        EndReason::Evicted,
        EndReason::Expired,
        EndReason::Conflict,
    ];
    let tombstones = reasons.map(|reason| DeltaRefusal::Ended(Tombstone { deadline: NOW, reason }));
    let mut refusals = vec![
        DeltaRefusal::MissingBase(VersionVector::new()),
        DeltaRefusal::MissingBase(version(&[(1, 0), (2, 3)])),
        DeltaRefusal::FromFuture,
        DeltaRefusal::Expired,
        DeltaRefusal::NotOwner,
    ];
    refusals.extend(tombstones);
    refusals
}

fn listed(label: Option<EncodedValue>) -> UserSession {
    UserSession { key: KEY, created: header().created, last_access: NOW.plus(9), label }
}

/// Every outcome of a commit.
fn outcomes() -> Vec<(&'static str, CommitOutcome)> {
    let report = AckReport { asked: 2, got: 1 };
    let acked = CommitReceipt { version: version(&[(1, 0), (2, 3)]), report };
    vec![
        ("done", CommitOutcome::Done(acked)),
        ("gone", CommitOutcome::Gone),
        (
            "kind",
            CommitOutcome::Refused(EditError::Kind {
                name: name("tags"),
                is: AttributeKind::Set,
                wanted: AttributeKind::Counter,
            }),
        ),
        ("changed", CommitOutcome::Refused(EditError::Changed(name("cart")))),
        ("overflow", CommitOutcome::Refused(EditError::Overflow(name("visits")))),
        ("too-many-attributes", CommitOutcome::Refused(EditError::TooManyAttributes { max: 320 })),
        ("too-large", CommitOutcome::Refused(EditError::TooLarge { bytes: 300_000, max: 262_144 })),
        ("full", CommitOutcome::Full),
        ("unavailable", CommitOutcome::Unavailable(protocol::UnavailableReason::NoCoordinator)),
        ("unknown", CommitOutcome::Unknown),
        ("too-many-sessions", CommitOutcome::TooManySessions),
        ("sessions", CommitOutcome::Sessions(vec![listed(None), listed(Some("phone".into()))])),
    ]
}

fn commit(lifecycle: Lifecycle, level: Ack) -> Commit {
    Commit { key: KEY, lifecycle, context: version(&[(1, 0), (2, 3)]), edits: edits(), level }
}

fn digest(key: u8) -> Digest {
    let mut store = protocol::Store::new(0, Slot::COUNT, 1);
    let delta = session().extract(SessionKey([key; 16]), &VersionVector::new());
    store.apply(delta, NOW.plus(10));
    store.root()
}

fn live_messages() -> Vec<(String, Message)> {
    let key = KEY;
    let refused = refusals().into_iter().map(|refusal| (key, refusal)).collect();
    let delta = session().extract(key, &VersionVector::new());
    let mut messages = vec![
        ("ack".into(), Message::Ack { batch: 7, refused }),
        ("fetch".into(), Message::Fetch { request: 300, key, have: version(&[(1, 0)]) }),
        ("fetched".into(), Message::Fetched { request: 300, synced: true, delta: Some(delta) }),
        ("fetched-none".into(), Message::Fetched { request: 300, synced: false, delta: None }),
        ("forwarded-none".into(), Message::Forwarded { request: 9, outcome: None }),
    ];
    for (label, lifecycle, level) in [
        ("keep", Lifecycle::Keep, Ack::Local),
        ("create", Lifecycle::Create(header()), Ack::One),
        ("end", Lifecycle::End(EndReason::Rotated), Ack::All),
        ("replace", Lifecycle::Replace(header(), KEY), Ack::One),
        ("end-all", Lifecycle::EndAll(NOW), Ack::All),
        ("list", Lifecycle::List, Ack::Local),
        ("quorum", Lifecycle::Keep, Ack::Quorum),
    ] {
        let commit = commit(lifecycle, level);
        let message = Message::Forward { request: 9, deadline: NOW.plus(1_000), commit };
        messages.push((format!("forward-{label}"), message));
    }
    for (label, outcome) in outcomes() {
        let message = Message::Forwarded { request: 9, outcome: Some(outcome) };
        messages.push((format!("forwarded-{label}"), message));
    }
    let lock =
        protocol::LockRequest { key, number: 9, decider: Incarnation(2), stops_writes: true };
    messages.extend([
        ("v8-lock".into(), Message::Lock(lock)),
        ("v8-locked".into(), Message::Locked(lock)),
        ("v8-unlock".into(), Message::Unlock(lock)),
    ]);
    let (header, context) = (Some(header()), VersionVector::new());
    let begin = protocol::GroupedWrite { key, header, end: None, context, edits: edits() };
    let end =
        protocol::GroupedWrite { header: None, end: Some(EndReason::Logout), ..begin.clone() };
    let commit = commit(Lifecycle::Group(vec![begin, end]), Ack::All);
    let group = Message::Forward { request: 9, deadline: NOW.plus(1_000), commit };
    messages.push(("v8-forward-group".into(), group));
    messages
}

fn repair_messages() -> Vec<(String, Message)> {
    let (round, slot, after) = (3, Slot::new(0xaba).expect("a slot"), Some(KEY));
    let next = Slot::new(0xabb).expect("a slot");
    let entries = vec![(KEY, digest(0xab).short()), (SessionKey([0xac; 16]), 1)];
    let wants = vec![(KEY, VersionVector::new()), (KEY, version(&[(1, 0)]))];
    let other = SessionKey([0xac; 16]);
    let supply = Supply { deltas: deltas(), absent: vec![KEY], deferred: vec![other] };
    [
        ("root", Message::Root { round, root: digest(1) }),
        ("same", Message::Same { round }),
        (
            "digests",
            Message::Digests { round, slots: vec![(slot, digest(1)), (next, Digest::default())] },
        ),
        ("compare", Message::Compare { round, slot, after: None }),
        ("compare-after", Message::Compare { round, slot, after }),
        ("list", Message::List { round, slot, after, entries, more: true }),
        ("need", Message::Need { request: 4, wants }),
        ("supplied", Message::Supplied { request: 4, supply }),
        ("compared", Message::Compared { round }),
        ("pull", Message::Pull),
    ]
    .map(|(label, message)| (label.to_owned(), message))
    .into()
}

fn frame_of(message: Message) -> Frame {
    let (from, to) = (Incarnation::of_start(NOW, 0), Incarnation::of_start(NOW.plus(9), 1));
    let (generation, epoch, shard, memory_pressure) = (1, 70, 15, MemoryPressure::High);
    Frame::Envelope(Envelope { generation, epoch, from, to, shard, memory_pressure, message })
}

/// At least one frame of each kind, and one for each message.
pub(crate) fn frames() -> Vec<(String, Frame)> {
    let messages = live_messages().into_iter().chain(repair_messages());
    let mut frames: Vec<_> = messages.map(|(label, message)| (label, frame_of(message))).collect();
    for (label, echo) in [("first", None), ("answering", Some((NOW, 12)))] {
        let beat = Heartbeat { sent: NOW.plus(500), echo };
        frames.push((format!("heartbeat-{label}"), Frame::Heartbeat(beat)));
    }
    frames.push(("membership-message".to_owned(), Frame::MembershipMessage(b"any bytes".to_vec())));
    frames.push(("compact-batch".to_owned(), batch(300)));
    frames.extend(key_frames());
    frames.extend(confirmation_frames());
    frames.extend(operator_frames());
    frames.push(("list-report".to_owned(), Frame::ListReport(Box::new(list_report()))));
    frames
}

pub(crate) fn list_report() -> ListReport {
    let member = |name: &str, address: &str| ListedMember {
        name: MemberName(name.into()),
        address: address.into(),
        needs_quorum: true,
        was_seed: false,
    };
    let state = ListState {
        settled: MemberList { number: 3, members: vec![member("a", "a:1")] },
        proposed: vec![MemberList { number: 4, members: vec![member("b", "b:1")] }],
        yields_to: vec![member("c", "c:1")],
    };
    let standing = ListStanding::Held;
    ListReport { state: Some(state), standing, address: "a:1".into(), needs_quorum: true }
}

/// A batch with deltas of each kind.
pub(crate) fn batch(number: u64) -> Frame {
    frame_of(Message::Deltas(Batch { number, deltas: deltas() }))
}

fn key_frames() -> Vec<(String, Frame)> {
    let range = KeyRange { first: KEY, last: SessionKey([0xac; 16]), namespace: "shop".into() };
    let deltas = vec![session().extract(KEY, &VersionVector::new())];
    let page = Message::FetchedRange { request: 300, synced: true, deltas, next: Some(KEY) };
    let publication = Publication { channel: "news".into(), payload: "any bytes".into() };
    vec![
        ("fetch-range".into(), frame_of(Message::FetchRange { request: 300, range })),
        ("fetched-range".into(), frame_of(page)),
        ("publication".into(), Frame::Publication(publication)),
    ]
}

fn confirmation_frames() -> Vec<(String, Frame)> {
    let other = Incarnation::of_start(NOW.plus(20), 2);
    let report = AckReport { asked: 2, got: 2 };
    let receipt = CommitReceipt { version: session().version, report };
    let confirm =
        Message::Confirm { requester: other, request: 300, key: KEY, receipt: receipt.clone() };
    let confirmed = Message::Confirmed { coordinator: other, request: 300, receipt };
    vec![("confirm".into(), frame_of(confirm)), ("confirmed".into(), frame_of(confirmed))]
}

fn operator_frames() -> Vec<(String, Frame)> {
    let profile = protocol::NodeProfile {
        release: "0.3.0".to_owned(),
        memory: protocol::MemoryUse { bytes: 300, bytes_max: 1 << 24 },
        settings: [("cluster.voters".to_owned(), "5".to_owned())].into(),
        configured_limit: Some(protocol::UserLimit { sessions_max: 3, refuses: true }),
        applied_limit: protocol::AppliedLimit { limit: None, is_agreed: true },
        knows_application: true,
    };
    let count = Message::Forwarded { request: 9, outcome: Some(CommitOutcome::Count(300)) };
    vec![
        ("profile".into(), Frame::Profile(Box::new(profile))),
        ("forwarded-count".into(), frame_of(count)),
    ]
}

/// One introduction per kind.
pub(crate) fn hellos() -> Vec<(String, Hello)> {
    let two = NonZeroU16::new(2).expect("two");
    [("all", Copies::All), ("two", Copies::Count(two))]
        .map(|(label, copies)| {
            let (incarnation, view_hash) = (Incarnation::of_start(NOW, 0), 0x0123_4567_89ab_cdef);
            let hello =
                Hello { version: 7, version_min: 4, incarnation, shards: 16, copies, view_hash };
            (format!("hello-{label}"), hello)
        })
        .into()
}

/// Number of a message's kind. When you add a kind, add it here, and a value of it above.
pub(crate) const fn kind(message: &Message) -> usize {
    match message {
        Message::Deltas(_) => 0,
        Message::Ack { .. } => 1,
        Message::Fetch { .. } => 2,
        Message::Fetched { .. } => 3,
        Message::Forward { .. } => 4,
        Message::Forwarded { .. } => 5,
        Message::Root { .. } => 6,
        Message::Same { .. } => 7,
        Message::Digests { .. } => 8,
        Message::Compare { .. } => 9,
        Message::List { .. } => 10,
        Message::Need { .. } => 11,
        Message::Supplied { .. } => 12,
        Message::Compared { .. } => 13,
        Message::Pull => 14,
        Message::FetchRange { .. } => 15,
        Message::FetchedRange { .. } => 16,
        Message::Confirm { .. } => 17,
        Message::Confirmed { .. } => 18,
        Message::Lock(_) => 19,
        Message::Locked(_) => 20,
        Message::Unlock(_) => 21,
    }
}
