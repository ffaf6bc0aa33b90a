//! The view that the shards have, and the member that it makes of this process. It lags behind the
//! known view until the log of sessions has that one on the disk.

use std::collections::BTreeSet;

use protocol::{Member, View};
use session::Incarnation;

#[derive(Default)]
pub(crate) struct ShardView {
    view: Option<View>,
    /// True if the known view has nothing newer for the shards.
    is_current: bool,
    incarnation: Option<Incarnation>,
    /// The incarnations that this process has had and given up.
    retired: BTreeSet<Incarnation>,
}

impl ShardView {
    pub(crate) const fn get(&self) -> Option<&View> {
        self.view.as_ref()
    }

    pub(crate) const fn is_current(&self) -> bool {
        self.is_current
    }

    /// The incarnation of this process, if it is a member.
    pub(crate) const fn incarnation(&self) -> Option<Incarnation> {
        self.incarnation
    }

    /// True if this process is a member, or has been one.
    pub(crate) fn has_been_member(&self) -> bool {
        self.incarnation.is_some() || !self.retired.is_empty()
    }

    /// True if this process may run as that member: the entry is its own, and not one of before.
    pub(crate) fn is_usable(&self, entry: &Member, address: &str, is_stopping: bool) -> bool {
        entry.address == address
            && (is_stopping || !entry.leaving)
            && entry.incarnation.is_some_and(|it| !self.retired.contains(&it))
    }

    /// False if the epoch has not risen. A snapshot may only change the voters; other members under
    /// the same epoch are forged.
    pub(crate) fn would_adopt(&self, view: &View) -> bool {
        self.view.as_ref().is_none_or(|adopted| view.supersedes(adopted))
    }

    /// The shards keep their view in spite of a newer snapshot.
    pub(crate) const fn keep(&mut self) {
        self.is_current = true;
    }

    pub(crate) const fn handle_newer_snapshot(&mut self) {
        self.is_current = false;
    }

    /// The shards get the known view, which lists this process as `incarnation`.
    pub(crate) fn replace(&mut self, view: View, incarnation: Option<Incarnation>) {
        if self.incarnation != incarnation {
            self.retired.extend(self.incarnation);
        }
        self.view = Some(view);
        self.is_current = true;
        self.incarnation = incarnation;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Tests rule no-incarnation-reuse (G6).
    #[test]
    fn a_process_does_not_run_under_an_old_or_wrong_entry() {
        let shards = ShardView { retired: [Incarnation(2)].into(), ..ShardView::default() };
        let entry = |incarnation, leaving| Member {
            incarnation: Some(Incarnation(incarnation)),
            address: "a:1".into(),
            leaving,
            ..Member::without_process("a".into())
        };
        assert!(shards.is_usable(&entry(3, false), "a:1", false));
        assert!(!shards.is_usable(&entry(2, false), "a:1", false));
        assert!(!shards.is_usable(&entry(3, false), "a:2", false));
        assert!(!shards.is_usable(&entry(3, true), "a:1", false));
        assert!(shards.is_usable(&entry(3, true), "a:1", true));
    }
}
