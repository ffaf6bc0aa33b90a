//! Compares the backups that are configured with those that the members can hold.

use protocol::{Copies, View};

/// The backups of each session in a running cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backups {
    /// As configured.
    pub wanted: usize,
    /// Less than `wanted` if there are too few members.
    pub possible: usize,
}

impl Backups {
    /// `None` if every member keeps every session.
    pub fn of(view: &View) -> Option<Self> {
        let layout = view.layouts.last()?;
        let Copies::Count(copies) = layout.copies else { return None };
        let backups = |copies: usize| copies.saturating_sub(1);
        let possible = backups(layout.owners_per_slot());
        Some(Self { wanted: backups(copies.get().into()), possible })
    }

    /// What to do if there are too few members.
    pub fn shortage(self) -> Option<String> {
        let Self { wanted, possible } = self;
        (possible < wanted).then(|| {
            format!(
                "replication.backups = {wanted}, but there are only enough nodes for {possible}: \
                 start more nodes, or lower it with `replica-node mode`"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lack_of_nodes_for_the_backups_is_explained() {
        let backups = |members: usize, copies| {
            let names = ["n1", "n2", "n3"][..members].iter().map(|name| (*name).into());
            Backups::of(&View::fixed(names, copies))
        };
        assert_eq!(backups(2, Copies::All), None);
        let three = Copies::Count(3.try_into().unwrap());
        assert_eq!(backups(3, three).unwrap().shortage(), None);
        let few = backups(2, three).unwrap();
        assert_eq!((few.wanted, few.possible), (2, 1));
        let expected = "replication.backups = 2, but there are only enough nodes for 1: ";
        assert!(few.shortage().unwrap().starts_with(expected), "{few:?}");
    }
}
