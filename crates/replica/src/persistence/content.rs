//! What the records of a log contain, and how they are loaded.
//!
//! The first byte is the kind. The last history, time and state of each key count.
//!
//! ```text
//! 0   a LogHistory
//! 1   the Time at which the node last served
//! 2   a shard: 1 byte | for each key of that shard:  length: 4 | LogRecord
//! ```

use std::num::NonZeroUsize;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

use protocol::persistence::{LogHistory, LogRecord};
use protocol::{Options, Snapshot, codec};
use serde::Serialize;
use session::Time;

use super::file::{Reader, Unreadable};
use crate::limits::SHARDS;

const HISTORY: u8 = 0;
const SERVED: u8 = 1;
const STATES: u8 = 2;

const _: () = assert!(SHARDS == 16, "format 1 divides the keys into 16 shards");

/// Records that wait for each loading thread. Most are below 1 MiB.
const QUEUED_RECORDS_MAX: usize = 16;

pub(super) fn of_history(history: &LogHistory) -> Vec<u8> {
    of_value(HISTORY, history)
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
    pub(super) history: LogHistory,
    pub(super) served: Time,
    pub(super) shards: Vec<Snapshot>,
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
        let shard = |shard| Snapshot::new(&Options { shard, ..options.clone() });
        let shards = (0..SHARDS).map(shard).collect();
        Self { history: LogHistory::default(), served: Time(0), shards }
    }

    /// Reads a log to its end. The shards are built in parallel.
    pub(super) fn read(
        reader: &mut Reader,
        options: &Options,
        now: Time,
    ) -> Result<Self, Unreadable> {
        let Self { mut history, mut served, mut shards } = Self::empty(options);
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
                    [HISTORY, value @ ..] => history = codec::decode(value).map_err(damaged)?,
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
        Ok(Self { history, served, shards })
    }
}

fn load_all(
    shards: &mut [Snapshot],
    queued: Receiver<States>,
    now: Time,
) -> Result<(), Unreadable> {
    for States { index, position, content } in queued {
        load(&mut shards[index], &content[2..], now).ok_or(Unreadable::Damaged(position))?;
    }
    Ok(())
}

fn load(shard: &mut Snapshot, mut states: &[u8], now: Time) -> Option<()> {
    while !states.is_empty() {
        let (length, rest) = states.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        shard.load(codec::decode(record).ok()?, now).then_some(())?;
        states = rest;
    }
    Some(())
}
