//! What the records of a log contain, and how they are loaded.
//!
//! The first byte is the kind. The last summary, time and state of each key count.
//!
//! ```text
//! 0   a LogHistory; only in format 1, in place of the summary
//! 1   the Time at which the node last served
//! 2   a shard: 1 byte | for each key of that shard:  length: 4 | LogRecord
//! 3   a LogSummary
//! ```

use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use protocol::persistence::{LogHistory, LogRecord, LogSummary};
use protocol::{Node, Options, codec};
use serde::Serialize;
use session::{Delta, RECORD_BYTES_MAX, Time};

use super::file::{Reader, Unreadable};
use crate::limits::SHARDS;

const HISTORY: u8 = 0;
const SERVED: u8 = 1;
const STATES: u8 = 2;
const SUMMARY: u8 = 3;

const _: () = assert!(SHARDS == 16, "the format divides the keys into 16 shards");

/// Records that wait for each loading thread. Most are below 1 MiB.
const QUEUED_RECORDS_MAX: usize = 16;

pub(super) fn of_summary(summary: &LogSummary) -> Vec<u8> {
    of_value(SUMMARY, summary)
}

pub(super) fn of_served(served: Time) -> Vec<u8> {
    of_value(SERVED, &served)
}

fn of_value(kind: u8, value: &impl Serialize) -> Vec<u8> {
    let mut content = vec![kind];
    codec::encode(value, &mut content);
    content
}

pub(super) fn of_states(shard: usize, records: &[LogRecord]) -> Vec<u8> {
    let mut content = vec![STATES, u8::try_from(shard).expect("there are 16 shards")];
    for record in records {
        let prefix = content.len()..content.len() + size_of::<u32>();
        content.resize(prefix.end, 0);
        codec::encode(record, &mut content);
        let length = u32::try_from(content.len() - prefix.end).expect("a session is far smaller");
        content[prefix].copy_from_slice(&length.to_be_bytes());
    }
    content
}

/// Everything that a log holds.
pub(super) struct Content {
    pub(super) summary: LogSummary,
    pub(super) served: Time,
    pub(super) shards: Vec<Node>,
}

/// A record of states that belongs to one of a thread's shards.
struct States {
    index: usize,
    position: u64,
    content: Vec<u8>,
}

impl Content {
    /// `options` are those of shard 0.
    pub(super) fn empty(options: &Options) -> Self {
        let shard = |shard| Node::before_join(Options { shard, ..options.clone() });
        let shards = (0..SHARDS).map(shard).collect();
        Self { summary: LogSummary::default(), served: Time(0), shards }
    }

    pub(super) fn sessions(&self) -> usize {
        self.shards.iter().map(|shard| shard.store().sessions()).sum()
    }

    /// Reads a log to its end. The shards are built in parallel.
    pub(super) fn read(
        reader: &mut Reader,
        options: &Options,
        now: Time,
    ) -> Result<Self, Unreadable> {
        let Self { mut summary, mut served, mut shards } = Self::empty(options);
        let cores = std::thread::available_parallelism().map_or(1, NonZeroUsize::get);
        let per_thread = shards.len().div_ceil(cores);
        std::thread::scope(|scope| {
            let mut queues: Vec<SyncSender<States>> = Vec::new();
            let mut threads = Vec::new();
            for shards in shards.chunks_mut(per_thread) {
                let (queue, queued) = sync_channel(QUEUED_RECORDS_MAX);
                queues.push(queue);
                threads.push(scope.spawn(move || load_all(shards, queued, now)));
            }
            loop {
                let position = reader.position();
                let Some(content) = reader.next_record()? else { break };
                let damaged = |_| Unreadable::Damaged(position);
                match content.as_slice() {
                    [HISTORY, value @ ..] => {
                        summary = LogSummary::of_history(codec::decode(value).map_err(damaged)?);
                    }
                    [SUMMARY, value @ ..] => summary = codec::decode(value).map_err(damaged)?,
                    [SERVED, value @ ..] => served = codec::decode(value).map_err(damaged)?,
                    [STATES, shard, ..] if u16::from(*shard) < SHARDS => {
                        let shard = usize::from(*shard);
                        let states = States { index: shard % per_thread, position, content };
                        if queues[shard / per_thread].send(states).is_err() {
                            // That thread has the error.
                            break;
                        }
                    }
                    _ => return Err(Unreadable::Damaged(position)),
                }
            }
            drop(queues);
            threads
                .into_iter()
                .try_for_each(|thread| thread.join().expect("loading does not panic"))
        })?;
        Ok(Self { summary, served, shards })
    }
}

fn load_all(shards: &mut [Node], queued: Receiver<States>, now: Time) -> Result<(), Unreadable> {
    for States { index, position, content } in queued {
        load(&mut shards[index], &content[2..], now).ok_or(Unreadable::Damaged(position))?;
    }
    Ok(())
}

fn load(shard: &mut Node, states: &[u8], now: Time) -> Option<()> {
    for_each_record(states, |record| shard.load(record, now).then_some(()))
}

/// The last history of a log without sessions and ends; `None` for any other log. Reads no further
/// than the first of them.
pub(super) fn history_if_empty(reader: &mut Reader) -> Option<LogHistory> {
    let mut summary = LogSummary::default();
    while let Some(content) = reader.next_record().ok()? {
        match content.as_slice() {
            [SUMMARY, value @ ..] => summary = codec::decode(value).ok()?,
            [SERVED, ..] => {}
            _ => return None,
        }
    }
    Some(summary.history)
}

/// The shard and the sessions of a record in a file that is set aside; `None` if it is damaged.
pub(super) fn read_sessions(content: &[u8]) -> Option<(usize, Vec<Delta>)> {
    let [STATES, shard, states @ ..] = content else { return None };
    let mut sessions = Vec::new();
    for_each_record(states, |record| match record {
        LogRecord::Stored(session) => {
            sessions.push(session);
            Some(())
        }
        LogRecord::Dropped(_) => None,
    })?;
    (u16::from(*shard) < SHARDS).then_some((usize::from(*shard), sessions))
}

fn for_each_record(mut states: &[u8], mut take: impl FnMut(LogRecord) -> Option<()>) -> Option<()> {
    while !states.is_empty() {
        let (length, rest) = states.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        match codec::decode_long(record) {
            Ok(record) => take(record)?,
            // Only concurrent writes add up to this size. It must not cost all other sessions.
            Err(_) if record.len() > RECORD_BYTES_MAX => tracing::warn!(
                "a session in the session log has grown to {} bytes, which cannot be loaded, so \
                 its last writes are lost; store less, or lower resp.key_bytes_max",
                record.len()
            ),
            Err(_) => return None,
        }
        states = rest;
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use protocol::limits::FRAME_BYTES_MAX;
    use session::{
        Attribute, AttributeName, AttributeValue, HybridTime, Incarnation, Session, SessionHeader,
        SessionKey, Timestamp, VersionVector,
    };

    use super::*;

    fn session_of(bytes: usize) -> Delta {
        let created = Timestamp { hlc: HybridTime(1), incarnation: Incarnation(1) };
        let header = SessionHeader { created, hard_deadline: Time(9), idle_ms: 9, user: None };
        let mut session = Session::new(header);
        let content = AttributeValue::Register(vec![7; bytes].into());
        let attribute = Attribute { since: Some(created), content };
        session.attributes.insert(&AttributeName::from_static("value"), &attribute);
        session.extract(SessionKey([0; 16]), &VersionVector::new())
    }

    #[test]
    fn a_session_that_has_outgrown_a_frame_is_loaded() {
        let sessions = [1, FRAME_BYTES_MAX, 2].map(session_of);
        let read = read_sessions(&of_states(0, &sessions.clone().map(LogRecord::Stored)));
        assert_eq!(read, Some((0, sessions.to_vec())));
    }

    #[test]
    fn a_long_session_that_cannot_be_decoded_costs_no_other_session() {
        let mut states = of_states(0, &[FRAME_BYTES_MAX, 2].map(session_of).map(LogRecord::Stored));
        states[2 + size_of::<u32>()] = u8::MAX;
        assert_eq!(read_sessions(&states), Some((0, vec![session_of(2)])));
    }
}
