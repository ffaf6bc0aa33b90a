//! Sessions and keys for unit tests.

use session::{
    AttributeName, Delta, DeltaBody, Edit, EncodedValue, HybridClock, HybridTime, Incarnation,
    Session, SessionHeader, SessionKey, SessionLimits, Slot, Time, Timestamp, VersionVector,
};

use crate::ack::Ack;
use crate::membership::{Copies, Layout, Member, View};
use crate::message::{Commit, Lifecycle};
use crate::store::Store;

/// The time in tests: early 2027.
pub(crate) const NOW: Time = Time(1_800_000_000_000);

/// A key in a slot.
pub(crate) fn key(slot: u16, number: u32) -> SessionKey {
    let mut key = [0; SessionKey::BYTES];
    key[..2].copy_from_slice(&(slot << 4).to_be_bytes());
    key[2..6].copy_from_slice(&number.to_be_bytes());
    SessionKey(key)
}

/// An empty store for all slots.
pub(crate) fn store() -> Store {
    Store::new(0, Slot::COUNT, 7)
}

/// A session that `incarnation` created at `at`, with a lifetime of one hour and an idle timeout of
/// ten minutes.
pub(crate) fn session(incarnation: u64, at: Time) -> Session {
    let created = Timestamp { hlc: HybridTime::at(at), incarnation: Incarnation(incarnation) };
    let hard_deadline = at.plus(3_600_000);
    Session::new(SessionHeader { created, hard_deadline, idle_ms: 600_000, user: None })
}

/// Writes a register of `bytes` bytes into the session as `incarnation`.
pub(crate) fn written(mut session: Session, incarnation: u64, at: Time, bytes: usize) -> Session {
    let mut clock = HybridClock::new(Incarnation(incarnation));
    clock.observe(&session.version);
    let name = AttributeName::new(format!("of{incarnation}")).expect("a name");
    let edit = Edit::SetRegister(name, EncodedValue::from(vec![7; bytes]));
    let seen = session.version.clone();
    let stamp = clock.next_timestamp(at);
    let delta = session.make_delta(key(0, 0), &[edit], &seen, stamp, &SessionLimits::default());
    if let Some(Delta { body: DeltaBody::Fragment(change), .. }) = delta.expect("within limits") {
        session.merge(&change).expect("no gap");
    }
    session
}

/// The whole session as a delta.
pub(crate) fn whole(session: &Session, key: SessionKey) -> Delta {
    session.extract(key, &VersionVector::new())
}

/// A commit without edits.
pub(crate) fn commit() -> Commit {
    let context = VersionVector::new();
    let edits = Vec::new();
    Commit { key: key(0, 0), lifecycle: Lifecycle::Keep, context, edits, level: Ack::One }
}

/// This number of copies; 0 for all.
pub(crate) fn copies(count: u16) -> Copies {
    std::num::NonZeroU16::new(count).map_or(Copies::All, Copies::Count)
}

/// A member of an agreed view with this incarnation and no zone.
pub(crate) fn member(incarnation: u64) -> Member {
    let name = format!("n{incarnation:04}").as_str().into();
    Member {
        incarnation: Some(Incarnation(incarnation)),
        start: incarnation,
        ..Member::without_process(name)
    }
}

/// An agreed view in which the processes of each layout own every slot, the oldest layout first.
/// All of them are members. The newest layout begins with the epoch of the view.
pub(crate) fn agreed(epoch: u64, layouts: &[&[u64]]) -> View {
    let all: std::collections::BTreeSet<u64> = layouts.iter().copied().flatten().copied().collect();
    let first = epoch + 1 - layouts.len() as u64;
    let layout = |(epoch, incarnations): (u64, &&[u64])| {
        let mut members: Vec<Member> = incarnations.iter().copied().map(member).collect();
        members.sort_by(|a, b| a.name.cmp(&b.name));
        Layout { epoch, copies: Copies::All, members }
    };
    View {
        generation: 1,
        epoch,
        members: all.into_iter().map(member).collect(),
        layouts: (first..).zip(layouts).map(layout).collect(),
        losses: std::collections::BTreeMap::new(),
        absent: Vec::new(),
        protocol: crate::wire::WIRE_VERSION,
    }
}
