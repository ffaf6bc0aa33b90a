//! Which keys the clients of the ports use, by database and prefix.

use std::collections::BTreeSet;

use crate::summary::Group;

/// Most groups that a node tells apart. An application has a handful.
const USED_GROUPS_MAX: usize = 256;

/// The groups of the names in the commands for keys, since the start of one node or of each.
#[derive(Clone, Default, PartialEq, Eq)]
pub(crate) struct Usage {
    groups: BTreeSet<Group>,
    /// There are too many groups, or a report is missing.
    is_incomplete: bool,
}

impl Usage {
    pub(crate) fn add(&mut self, group: Group) {
        if self.groups.len() < USED_GROUPS_MAX {
            self.groups.insert(group);
        } else if !self.groups.contains(&group) {
            self.is_incomplete = true;
        }
    }

    pub(crate) fn contains(&self, group: &Group) -> bool {
        self.groups.contains(group)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    pub(crate) const fn is_complete(&self) -> bool {
        !self.is_incomplete
    }

    /// The text in which a node reports it. It is never empty.
    pub(crate) fn to_report(&self) -> String {
        let mut report = if self.is_incomplete { "some" } else { "all" }.to_owned();
        for Group { database, prefix } in &self.groups {
            report += &format!(" {database}/{prefix}");
        }
        report
    }

    pub(crate) fn from_reports(reports: &[String]) -> Self {
        let mut usage = Self::default();
        for report in reports {
            let mut words = report.split(' ');
            usage.is_incomplete |= words.next() != Some("all");
            for word in words {
                if let Some((database, prefix)) = word.split_once('/')
                    && let Ok(database) = database.parse()
                {
                    usage.add(Group { database, prefix: prefix.to_owned() });
                } else {
                    usage.is_incomplete = true;
                }
            }
        }
        usage
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_report_may_use_any_key() {
        let mut usage = Usage::default();
        usage.add(Group::of(3, b"sess:1"));
        usage.add(Group::of(0, b"plain"));
        assert!(Usage::from_reports(&[usage.to_report(), Usage::default().to_report()]) == usage);
        assert!(!Usage::from_reports(&[usage.to_report(), String::new()]).is_complete());
    }

    #[test]
    fn bound_used_groups_max() {
        let mut usage = Usage::default();
        for number in 0..=USED_GROUPS_MAX {
            assert!(usage.is_complete());
            usage.add(Group { database: 0, prefix: format!("{number}:") });
        }
        assert!(!Usage::from_reports(&[usage.to_report()]).is_complete());
    }
}
