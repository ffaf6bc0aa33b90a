//! Writes keys of the nodes into the Redis, where their verdict allows that.

use std::collections::BTreeSet;

use keyspace::Key;
use resp::script_digest;

use crate::content::Content;
use crate::ledger::Ledger;
use crate::plan::Plan;
use crate::scope::Scope;
use crate::scripts;
use crate::stamp::Stamp;
use crate::store::BATCH_TIMEOUT;
use crate::summary::Shapes;
use crate::verdict::{Evidence, History, Verdict};

/// The only writer of the application's keys in the Redis, besides the clients of the nodes.
pub(crate) struct WriteBack<'a> {
    scope: &'a Scope<'a>,
    plan: &'a Plan,
    /// The keys that this move has written. Their stamps replace those of the plan.
    pub(crate) written: Ledger,
    /// Keys that the Redis keeps, although the nodes may have changed them.
    pub(crate) withheld: Shapes,
}

impl<'a> WriteBack<'a> {
    pub(crate) fn new(scope: &'a Scope<'a>, plan: &'a Plan) -> Self {
        Self { scope, plan, written: Ledger::default(), withheld: Shapes::new() }
    }

    /// Replaces keys, and deletes those without items. Returns what has become of each key.
    pub(crate) async fn write(
        &mut self,
        database: u8,
        names: &[Vec<u8>],
        contents: &[Content],
    ) -> Result<Vec<Verdict>, String> {
        let redis = self.scope.transfers;
        let in_redis = self.scope.target.read(database, names).await?;
        let mut script = scripts::write(&redis.prefix, self.scope.id, database, self.plan.phase);
        let mut verdicts = Vec::new();
        for ((name, new), old) in names.iter().zip(contents).zip(&in_redis) {
            let verdict = self.evidence(Key { database, name }).judge(new, old);
            if verdict == Verdict::Replace {
                // Before the write, because the move may be interrupted while Redis runs the script.
                let stamp = Stamp::of(new, old.redis_clock_ms);
                self.written.insert(database, name);
                self.written.set_stamp(database, name, stamp);
                script
                    .arg(name)
                    .arg(checksum(old))
                    .arg(Stamp::of(old, old.redis_clock_ms).expiry_ms);
                script.arg(&Ledger::entry(database, name, stamp)[..]);
                script.arg(&new.kind).arg(stamp.expiry_ms).arg(new.items.len()).arg(&new.items);
            }
            verdicts.push(verdict);
        }
        let mut just_changed = BTreeSet::new();
        if verdicts.contains(&Verdict::Replace) {
            let names: Vec<Vec<u8>> = redis.ask(0, script, BATCH_TIMEOUT).await?;
            just_changed.extend(names);
        }
        for (at, name) in names.iter().enumerate() {
            let old = &in_redis[at];
            if just_changed.contains(name) {
                self.written.set_stamp(database, name, Stamp::of(old, old.redis_clock_ms));
                verdicts[at] = Verdict::Conflict;
            }
            match verdicts[at] {
                Verdict::Conflict | Verdict::Undecided => {
                    let shown = if contents[at].items.is_empty() { old } else { &contents[at] };
                    self.withheld.insert((database, name.clone()), shown.shape());
                }
                Verdict::Replace | Verdict::Equal | Verdict::NewerInRedis => {
                    self.withheld.remove(&(database, name.clone()));
                }
            }
        }
        Ok(verdicts)
    }

    /// True if the move has left the key of the Redis alone, so that a difference is no surprise.
    pub(crate) fn expects_difference(
        &self,
        key: Key<'_>,
        in_nodes: &Content,
        in_redis: &Content,
    ) -> bool {
        !self.written.contains(key.database, key.name)
            && self.evidence(key).judge(in_nodes, in_redis) != Verdict::Replace
    }

    fn evidence(&self, key: Key<'_>) -> Evidence {
        let mut evidence = self.plan.evidence(self.scope, key);
        if let Some(stamp) = self.written.stamp(key.database, key.name) {
            evidence.history = History::Stamped(stamp);
        }
        evidence
    }
}

/// What [`scripts::write`] computes for a key before it replaces the key.
fn checksum(content: &Content) -> String {
    script_digest(&[content.kind.as_bytes(), &content.items.join(&0)].concat())
}
