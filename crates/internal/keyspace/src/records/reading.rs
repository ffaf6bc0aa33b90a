//! Finding the records of a name or of a slot, here or at an owner.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::pin::pin;

use protocol::CopyUse;
use session::Time;
use tokio::time::{sleep, timeout};

use crate::Keyspace;
use crate::error::{KeyspaceError, Result};
use crate::host::Host;
use crate::host::sessions::{KeyHash, RecordData, RecordId, record_ids_of_slot};
use crate::layout::record::{self, FoundRecords, Record};
use crate::limits::{LOOKUP_RETRY_INTERVAL, READ_DRAFTS_MAX, WAIT_STEPS};
use crate::meaning::entry::Entry;
use crate::records::access::LocalRecords;
use crate::scope::command::TurnPolicy;
use crate::types::{Key, Kind};

/// The state of a key in this cluster.
pub(crate) struct Lookup {
    pub(crate) entry: Entry,
    /// False if a record that the command needs may exist outside of the cluster.
    pub(crate) is_certain: bool,
}

/// What a command must find while records may exist outside of the cluster.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    AnyRecord,
    /// For sets, because each record may have further members.
    AllRecords,
}

impl FoundRecords {
    fn among(local: &LocalRecords<'_>, now: Time, is_wanted: impl Fn(&RecordData) -> bool) -> Self {
        let mut records = Vec::new();
        for (id, data) in local.iter() {
            if is_wanted(data) && !local.continues_deleted(data) {
                records.extend(Record::new(id, data.clone()));
            }
        }
        Self { records, may_lack: local.may_lack(), is_fetched: false, asked: now }
    }

    /// False if what the command needs may be outside of the cluster.
    // Rule unknown-is-not-absent (V16).
    fn is_enough(&self, needs: Needs) -> bool {
        !self.may_lack || needs == Needs::AnyRecord && !self.records.is_empty()
    }

    /// The time at which to evaluate the records: `now`, or just before the first record that has
    /// expired during the fetch. Another node may have prolonged that record meanwhile, and a write
    /// that took it for expired would end it on all nodes.
    fn time_to_judge(&self, now: Time) -> Time {
        let ends = self.records.iter().map(Record::end).filter(|end| self.asked < *end);
        ends.min().map_or(now, |end| now.min(end.minus(1)))
    }
}

impl<H: Host> Keyspace<H> {
    pub(crate) async fn keys_in(&self, database: u8, slot: u16) -> Result<Vec<(Vec<u8>, Kind)>> {
        let namespace = record::namespace(database);
        let found = loop {
            let now = self.now();
            let local = self.read_local_slot(slot, CopyUse::Answer, |local| {
                let is_wanted = |data: &RecordData| record::is_in_namespace(data, &namespace);
                FoundRecords::among(local, now, is_wanted)
            });
            let found = match local {
                Some(found) if !found.may_lack => found,
                Some(_) | None => self.fetch(database, record_ids_of_slot(slot)).await?,
            };
            if !found.may_lack {
                break found;
            }
            sleep(LOOKUP_RETRY_INTERVAL).await;
        };
        let now = found.time_to_judge(self.now());
        let mut by_name: BTreeMap<Vec<u8>, Vec<Record>> = BTreeMap::new();
        for record in found.records {
            by_name.entry(record.name().to_vec()).or_default().push(record);
        }
        let with_kind = |(name, records)| Some((name, Entry::new(records, now).kind()?));
        Ok(by_name.into_iter().filter_map(with_kind).collect())
    }

    /// The state of a key. If the key may exist elsewhere, this fails instead of reporting it as
    /// absent.
    // Rule unknown-is-not-absent (V16).
    pub(crate) async fn entry(&self, key: Key<'_>) -> Result<Entry> {
        self.entry_with(key, Needs::AnyRecord).await
    }

    pub(crate) async fn entry_with(&self, key: Key<'_>, needs: Needs) -> Result<Entry> {
        self.in_time(async {
            loop {
                let Lookup { entry, is_certain } = self.look_up(key, needs).await?;
                if is_certain {
                    self.note_read(&entry);
                    return Ok(entry);
                }
                Box::pin(sleep(LOOKUP_RETRY_INTERVAL)).await;
            }
        })
        .await
    }

    /// Gives up on a read before the client does. Every command begins with a read, so a slow read
    /// does not lead to a late write.
    pub(crate) async fn in_time<T>(&self, read: impl Future<Output = Result<T>>) -> Result<T> {
        let mut read = pin!(read);
        for _ in 0..WAIT_STEPS {
            if let Ok(result) = timeout(self.inner.settings.wait_max / WAIT_STEPS, &mut read).await
            {
                return result;
            }
        }
        Err(KeyspaceError::NotReady)
    }

    /// Unlike [`entry`](Self::entry), it does not wait for processes outside of the cluster.
    pub(crate) async fn look_up(&self, key: Key<'_>, needs: Needs) -> Result<Lookup> {
        let hash = KeyHash::of(key);
        let earlier = self.with_draft(&hash, |draft| draft.found.clone()).flatten();
        let mut found = match earlier.filter(|found| found.is_enough(needs)) {
            Some(found) => found,
            None => self.find(key, &hash, needs).await?,
        };
        let was_enough = found.is_enough(needs);
        let time = found.time_to_judge(self.now());
        // A lock that a script has checked must not change hands before the script deletes it.
        if self.scope.turns == TurnPolicy::Held
            && !found.records.is_empty()
            && self.command().is_some_and(|command| command.drafts.len() < READ_DRAFTS_MAX)
        {
            self.change_draft(&hash, |_| ());
        }
        self.with_draft(&hash, |draft| {
            draft.found = Some(found.clone());
            draft.overlay(&mut found.records);
        });
        let is_certain = was_enough || found.is_enough(needs);
        let mut entry = Entry::new(found.records, time);
        entry.is_fetched = found.is_fetched;
        Ok(Lookup { entry, is_certain })
    }

    async fn find(&self, key: Key<'_>, hash: &KeyHash, needs: Needs) -> Result<FoundRecords> {
        let now = self.now();
        let all = |local: &LocalRecords<'_>| Some(FoundRecords::among(local, now, |_| true));
        let mut found = match self.read_current_key(hash, now, all) {
            Some(found) if found.is_enough(needs) => found,
            Some(_) | None => {
                Box::pin(self.in_time(self.fetch(key.database, hash.record_ids()))).await?
            }
        };
        found.records.retain(|it| it.name() == key.name);
        Ok(found)
    }

    /// The records in a range, from the nodes that may have some. It tries until the node stops,
    /// because some clients sign their user out after any error: call it [in time](Self::in_time).
    async fn fetch(&self, database: u8, ids: RangeInclusive<RecordId>) -> Result<FoundRecords> {
        loop {
            match self.fetch_once(database, ids.clone()).await {
                Err(KeyspaceError::NotReady) if !self.host().is_closed() => {}
                fetched => return fetched,
            }
            self.refuse_if_withdrawn(*ids.start())?;
            sleep(LOOKUP_RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests;
