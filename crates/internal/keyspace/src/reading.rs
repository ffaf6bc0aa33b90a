//! Finding the records of a name or of a slot, here or at an owner.

use std::collections::BTreeMap;

use futures_util::future::try_join_all;
use protocol::{KeyRange, OpenOutcome, RangePage};
use session::reserved::NAMESPACE;
use session::{Session, SessionKey, Slot};
use tokio::time::{sleep, timeout};

use crate::entry::Entry;
use crate::limits::{LOOKUP_RETRY_INTERVAL, SCAN_SLOTS_MAX};
use crate::record::{self, Record};
use crate::{Host, Key, Keyspace, KeyspaceError, Kind, Result, ScanPage};

/// Records, and whether a process outside of the cluster may hold more.
struct FoundRecords {
    records: Vec<Record>,
    may_lack: bool,
}

/// What a command must find while records may exist outside of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    AnyRecord,
    /// Each may have further members of a set.
    AllRecords,
}

impl FoundRecords {
    fn meets(&self, needs: Needs) -> bool {
        !self.may_lack || (needs == Needs::AnyRecord && !self.records.is_empty())
    }
}

impl<H: Host> Keyspace<H> {
    /// The keys of whole slots from the slot `cursor` on, until there are at least `count`.
    pub async fn scan(&self, database: u8, cursor: u64, count: usize) -> Result<ScanPage> {
        let mut next = u16::try_from(cursor).unwrap_or(u16::MAX).min(Slot::COUNT);
        let mut keys = Vec::new();
        let mut width = 1;
        while next < Slot::COUNT && keys.len() < count.max(1) {
            let slots = next..Slot::COUNT.min(next + width);
            next = slots.end;
            width = SCAN_SLOTS_MAX.min(2 * width);
            let found =
                try_join_all(slots.map(|slot| self.in_time(self.keys_in(database, slot)))).await?;
            keys.extend(found.into_iter().flatten());
            // On an owner, nothing else in this loop waits.
            tokio::task::yield_now().await;
        }
        Ok(ScanPage { cursor: u64::from(next % Slot::COUNT), keys })
    }

    async fn keys_in(&self, database: u8, slot: u16) -> Result<Vec<(Vec<u8>, Kind)>> {
        let (first, last) = slot_keys(slot).into_inner();
        let range = KeyRange { first, last, namespace: record::namespace(database) };
        let is_wanted =
            |it: &Session| it.attributes.register(NAMESPACE) == Some(range.namespace.bytes());
        let found = loop {
            let found = match self.find_locally(first, last, &is_wanted) {
                Some(found) if !found.may_lack => found,
                Some(_) | None => self.fetch(range.clone()).await?,
            };
            if !found.may_lack {
                break found;
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
        };
        let mut by_name: BTreeMap<Vec<u8>, Vec<Record>> = BTreeMap::new();
        for record in found.records {
            by_name.entry(record.name().to_vec()).or_default().push(record);
        }
        let now = self.now();
        let with_kind = |(name, records)| Some((name, Entry::new(records, now).kind()?));
        Ok(by_name.into_iter().filter_map(with_kind).collect())
    }

    /// The state of a key. Fails rather than call a key absent that may exist.
    // Rule unknown-is-not-absent (V16).
    pub(crate) async fn entry(&self, key: Key<'_>) -> Result<Entry> {
        self.entry_with(key, Needs::AnyRecord).await
    }

    pub(crate) async fn entry_with(&self, key: Key<'_>, needs: Needs) -> Result<Entry> {
        self.in_time(async {
            loop {
                let (entry, is_certain) = self.look_up(key, needs).await?;
                if is_certain {
                    self.note_read(&entry);
                    return Ok(entry);
                }
                Box::pin(sleep(LOOKUP_RETRY_INTERVAL)).await;
            }
        })
        .await
    }

    /// Gives up on a read before the client does. Every command begins with a read, so the write of
    /// a client that has moved on does not begin late.
    async fn in_time<T>(&self, read: impl Future<Output = Result<T>>) -> Result<T> {
        timeout(self.0.settings.wait_max, read).await.unwrap_or(Err(KeyspaceError::NotReady))
    }

    /// The state of a key in this cluster, and false if a needed record may exist outside.
    pub(crate) async fn look_up(&self, key: Key<'_>, needs: Needs) -> Result<(Entry, bool)> {
        let user = key.user();
        let (first, last) = user.key().prefix_range().into_inner();
        let is_wanted = |it: &Session| it.header.user.as_ref() == Some(&user);
        let mut found = match self.find_locally(first, last, &is_wanted) {
            Some(found) if found.meets(needs) => found,
            Some(_) | None => {
                let namespace = record::namespace(key.database);
                Box::pin(self.in_time(self.fetch(KeyRange { first, last, namespace }))).await?
            }
        };
        found.records.retain(|it| it.name() == key.name);
        let is_certain = found.meets(needs);
        Ok((Entry::new(found.records, self.now()), is_certain))
    }

    /// The records in a range, if this node may serve them alone.
    fn find_locally(
        &self,
        first: SessionKey,
        last: SessionKey,
        is_wanted: &dyn Fn(&Session) -> bool,
    ) -> Option<FoundRecords> {
        self.host().read_own_copies(first, |node| {
            let counts = |it| is_wanted(it) && !record::continues_deleted(it, node.store());
            let sessions = node.store().sessions_in(first..=last).filter(|(_, it)| counts(it));
            let records = sessions.filter_map(|(key, it)| Record::new(key, it.clone())).collect();
            FoundRecords {
                records,
                may_lack: node.expects_sessions(first, self.host().local_time()),
            }
        })
    }

    /// The records in a range, from the nodes that may have some. It tries until the node stops,
    /// because some clients sign their user out after any error: call it [in time](Self::in_time).
    async fn fetch(&self, range: KeyRange) -> Result<FoundRecords> {
        loop {
            match self.fetch_once(range.clone()).await {
                Err(KeyspaceError::NotReady) if !self.host().is_closed() => {}
                fetched => return fetched,
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
        }
    }

    // Rule range-reads (N5).
    async fn fetch_once(&self, mut range: KeyRange) -> Result<FoundRecords> {
        let mut found = FoundRecords { records: Vec::new(), may_lack: false };
        loop {
            let page = self.host().read_range(&range).await?;
            let RangePage { mut sessions, unconfirmed, next, may_lack } = page;
            for key in unconfirmed {
                match self.host().read_session(key).await {
                    OpenOutcome::Session { session, .. } => sessions.push((key, *session)),
                    OpenOutcome::Ended(_) | OpenOutcome::NotFound => {}
                    OpenOutcome::Unavailable(_) => return Err(KeyspaceError::NotReady),
                }
            }
            found.records.extend(sessions.into_iter().filter_map(|(key, it)| Record::new(key, it)));
            found.may_lack |= may_lack;
            let Some(next) = next else { return Ok(found) };
            range.first = next;
        }
    }
}

/// All keys of a slot.
pub(crate) const fn slot_keys(slot: u16) -> std::ops::RangeInclusive<SessionKey> {
    const SLOT_BITS: u32 = Slot::COUNT.ilog2();
    let first = (slot as u128) << (u128::BITS - SLOT_BITS);
    let last = first | u128::MAX >> SLOT_BITS;
    SessionKey(first.to_be_bytes())..=SessionKey(last.to_be_bytes())
}
