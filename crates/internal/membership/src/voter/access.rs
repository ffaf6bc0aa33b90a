//! Which node may ask a voter for which change. Pure.
//!
//! A voter may propose any change. Any other node may only propose changes to itself: join under
//! its own name, and as a member report that it has caught up, drain, leave or remove itself.

use std::collections::BTreeMap;

use membership_machine::{AccessDenied, RequestSender};
use protocol::{MemberName, MembershipCommand, View};
use session::Incarnation;
use tokio::time::{Duration, Instant};

/// A repeated denial is logged once in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// Log lines in that interval, all senders together.
const LINES_MAX: usize = 16;

/// Checks whether the sender may propose this command. `view` is the latest view; `is_voter` is
/// true if the sender is a voter.
// Rule voters-decide (V14).
pub(crate) fn check(
    command: &MembershipCommand,
    sender: &RequestSender,
    view: &View,
    is_voter: bool,
) -> Result<(), AccessDenied> {
    let is_sender = |incarnation: &Incarnation| view.name_of(*incarnation) == Some(&sender.name);
    let affects_only_sender = match command {
        MembershipCommand::Join { name, start, .. } if *name == sender.name => {
            sender.process? == *start
        }
        MembershipCommand::Synced { incarnation, .. }
        | MembershipCommand::Drain { incarnation }
        | MembershipCommand::Leave { incarnation }
        | MembershipCommand::Remove { incarnation, .. } => is_sender(incarnation),
        MembershipCommand::Join { .. }
        | MembershipCommand::Begin { .. }
        | MembershipCommand::Resize { .. }
        | MembershipCommand::Recover { .. }
        | MembershipCommand::ExpireAbsent { .. }
        | MembershipCommand::SetProtocol { .. } => false,
    };
    if affects_only_sender || is_voter { Ok(()) } else { Err(AccessDenied::NotAVoter) }
}

/// True if the command is about a process that is out for good, so it would change nothing. A node
/// sends such commands until it learns that it has left or was removed; that is no misuse.
pub(crate) fn concerns_former_member(command: &MembershipCommand, view: &View) -> bool {
    let (MembershipCommand::Synced { incarnation, .. }
    | MembershipCommand::Drain { incarnation }
    | MembershipCommand::Leave { incarnation }
    | MembershipCommand::Remove { incarnation, .. }) = command
    else {
        return false;
    };
    // A later one may have joined under another leader.
    incarnation.0 <= view.epoch && !view.contains(*incarnation)
}

/// Recent denials, by sender and reason.
#[derive(Debug, Default)]
pub(crate) struct DenialLog(BTreeMap<(MemberName, &'static str), RepeatedDenial>);

#[derive(Debug)]
struct RepeatedDenial {
    /// Start of the current series of denials.
    since: Instant,
    last: Instant,
    logged: Option<Instant>,
}

impl DenialLog {
    /// Returns true if this denial should be logged: once it has been repeated for `grace`, without
    /// a pause of half that time.
    pub(crate) fn note(
        &mut self,
        sender: &MemberName,
        reason: &'static str,
        grace: Duration,
        now: Instant,
    ) -> bool {
        let Self(denials) = self;
        let is_recent = |at: Instant| now.duration_since(at) < LOG_INTERVAL;
        denials.retain(|_, denial| is_recent(denial.last));
        let line = (sender.clone(), reason);
        if denials.len() >= LINES_MAX && !denials.contains_key(&line) {
            return false;
        }
        let new = RepeatedDenial { since: now, last: now, logged: None };
        let denial = denials.entry(line).or_insert(new);
        if now.duration_since(denial.last) > grace / 2 {
            denial.since = now;
        }
        denial.last = now;
        let is_due = now.duration_since(denial.since) >= grace;
        let is_logged = is_due && !denial.logged.is_some_and(is_recent);
        if is_logged {
            denial.logged = Some(now);
        }
        is_logged
    }
}

#[cfg(test)]
mod tests {
    use protocol::{Copies, Member};

    use super::*;
    use crate::fixtures::{begin_command, join_command};

    impl DenialLog {
        pub(crate) fn is_empty(&self) -> bool {
            self.0.is_empty()
        }
    }

    /// Members a and b with incarnations 2 and 3.
    fn view() -> View {
        let member = |(name, incarnation): (&str, u64)| Member {
            incarnation: Some(Incarnation(incarnation)),
            ..Member::without_process(MemberName::from(name))
        };
        let members = [("a", 2), ("b", 3)].map(member).into();
        View { members, ..View::fixed([], Copies::All) }
    }

    fn sender(name: &str) -> RequestSender {
        RequestSender { name: name.into(), process: Ok(7) }
    }

    /// All commands about one member.
    fn member_commands(incarnation: Incarnation) -> [MembershipCommand; 4] {
        [
            MembershipCommand::Synced { incarnation, epoch: 3 },
            MembershipCommand::Drain { incarnation },
            MembershipCommand::Leave { incarnation },
            MembershipCommand::Remove { incarnation, accept_loss: true },
        ]
    }

    fn cluster_commands() -> [MembershipCommand; 4] {
        [
            begin_command(Copies::All),
            MembershipCommand::Resize { copies: Copies::All },
            MembershipCommand::Recover { generation: 2, survivors: [Incarnation(2)].into() },
            MembershipCommand::SetProtocol { version: u8::MAX },
        ]
    }

    /// Tests rule voters-decide (V14).
    #[test]
    fn a_non_voter_can_change_only_itself() {
        let is_allowed = |command, name| check(&command, &sender(name), &view(), false).is_ok();
        for command in member_commands(Incarnation(2)) {
            assert!(is_allowed(command.clone(), "a"));
            assert!(!is_allowed(command.clone(), "b"), "{command:?} of another member");
            assert!(
                !is_allowed(command.clone(), "x"),
                "{command:?} of a node that is not a member"
            );
        }
        for command in member_commands(Incarnation(9)).into_iter().chain(cluster_commands()) {
            assert!(!is_allowed(command.clone(), "a"), "{command:?}");
        }
        assert!(is_allowed(join_command("x", 7), "x"));
        assert!(!is_allowed(join_command("a", 7), "x"), "under another name");
        assert!(!is_allowed(join_command("x", 8), "x"), "with the start number of another process");
    }

    #[test]
    fn only_a_process_that_has_joined_before_this_view_can_be_a_former_member() {
        let view = View { epoch: 5, ..view() };
        for (incarnation, is_former) in [(2, false), (4, true), (6, false)] {
            for command in member_commands(Incarnation(incarnation)) {
                assert_eq!(concerns_former_member(&command, &view), is_former, "{command:?}");
            }
        }
    }

    /// Tests rule voters-decide (V14).
    #[test]
    fn a_voter_may_propose_any_change() {
        for command in member_commands(Incarnation(2))
            .into_iter()
            .chain(cluster_commands())
            .chain([join_command("x", 1)])
        {
            assert_eq!(check(&command, &sender("b"), &view(), true), Ok(()));
        }
    }

    /// Tests rule voters-decide (V14).
    #[test]
    fn a_quarantined_process_gets_the_reason() {
        let why = AccessDenied::Quarantined;
        let sender = RequestSender { process: Err(why), ..sender("a") };
        for is_voter in [false, true] {
            assert_eq!(check(&join_command("a", 7), &sender, &view(), is_voter), Err(why));
        }
        let drain = MembershipCommand::Drain { incarnation: Incarnation(2) };
        assert_eq!(check(&drain, &sender, &view(), false), Ok(()));
    }

    #[test]
    fn denials_are_logged_at_a_limited_rate() {
        let (mut log, begin) = (DenialLog::default(), Instant::now());
        let name = |number: usize| MemberName::from(format!("n{number}").as_str());
        let mut note = |number, reason, now| log.note(&name(number), reason, Duration::ZERO, now);
        assert!(note(0, "votes", begin));
        assert!(!note(0, "votes", begin + LOG_INTERVAL / 2));
        assert!(note(0, "removes", begin + LOG_INTERVAL / 2), "another reason");
        let later = begin + 2 * LOG_INTERVAL;
        assert!(note(0, "votes", later));
        let logged = (0..1_000).filter(|number| note(*number, "votes", later));
        assert_eq!(logged.count(), LINES_MAX - 1);
    }

    #[test]
    fn a_transient_denial_is_logged_only_if_it_lasts() {
        let (mut log, begin) = (DenialLog::default(), Instant::now());
        let mut logged = |seconds: &[u64]| {
            let at = |second: &&u64| begin + Duration::from_secs(**second);
            let grace = Duration::from_secs(10);
            seconds
                .iter()
                .filter(|second| log.note(&"n1".into(), "votes", grace, at(second)))
                .count()
        };
        assert_eq!(logged(&[0, 1, 7, 8, 14, 15]), 0, "three short bursts");
        assert_eq!(logged(&[30, 34, 38, 42, 46]), 1);
    }
}
