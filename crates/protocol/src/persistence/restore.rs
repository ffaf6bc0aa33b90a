//! Decides whose sessions are restored after a full stop.
//!
//! Each node gives up its own sessions as soon as it knows that they do not count. The founder
//! waits until that has happened, and until all logs of the last members are there. So whatever
//! sessions its first members hold are to be restored. The caller measures the times.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use session::{HybridClock, Time};

use super::LogHistory;
use crate::membership::clusters::{LISTEN_MS, RECOVER_AFTER_MS};
use crate::membership::{MemberName, View};
use crate::rules::{Rule, Rules};

/// What a node without a cluster tells the others about its log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogStatus {
    /// What the log says about itself.
    pub history: LogHistory,
    /// What has become of its sessions.
    pub state: LogState,
}

/// What has become of the sessions in a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum LogState {
    /// They wait for the other logs.
    Waiting,
    /// They wait for the clock, which is behind the log.
    AheadOfClock,
    /// They are restored or given up, or the log is new.
    Settled,
    /// They are given up, because the log is too old to say who ran last.
    TooOld,
    /// They are given up, because another log has shown that its node ran longer.
    LeftBehind,
}

impl LogStatus {
    /// True while the node holds sessions that it must not bring into a running cluster.
    #[must_use]
    pub const fn waits(&self) -> bool {
        matches!(self.state, LogState::Waiting | LogState::AheadOfClock)
    }
}

/// The settings that concern a restore.
#[derive(Clone, Copy, Debug)]
pub struct RestorePolicy {
    /// An older log is not restored, in milliseconds.
    pub max_age_ms: u64,
    /// How long a node waits for the other logs, in milliseconds.
    pub return_within_ms: u64,
    /// All rules, unless a test switches one off.
    pub rules: Rules,
}

impl RestorePolicy {
    /// Nodes that start together need a moment to find each other.
    fn wait_ms(&self) -> u64 {
        self.return_within_ms.max(LISTEN_MS)
    }
}

/// Why the sessions in a log are not restored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DiscardReason {
    /// The node joins a running cluster.
    ClusterRuns,
    /// The log is older than allowed.
    TooOld,
    /// The cluster went on without this node.
    LeftBehind,
    /// The logs of these members are missing.
    Missing(BTreeSet<MemberName>),
    /// The clock has stayed behind the log.
    ClockBehind,
}

impl fmt::Display for DiscardReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ClusterRuns => f.write_str("a cluster is running, which has the current ones"),
            Self::TooOld => f.write_str("the node was down for longer than persistence.max_age"),
            Self::LeftBehind => f.write_str("other nodes ran longer, and have the current ones"),
            Self::Missing(names) => {
                let names: Vec<&str> = names.iter().map(|name| name.0.as_str()).collect();
                let names = names.join(", ");
                write!(f, "the logs of {names} are missing, and may hold logouts")
            }
            Self::ClockBehind => f.write_str("this machine's clock is behind the log; correct it"),
        }
    }
}

/// The log of this process.
#[derive(Clone, Debug)]
pub struct OwnLog {
    status: LogStatus,
    /// When an earlier process last served with it; `None` if its sessions are from other logs.
    served: Option<Time>,
}

impl OwnLog {
    /// The process `start` takes over a log. Sync its [`status`](Self::status) before any other
    /// node learns of the process.
    #[must_use]
    pub fn new(mut history: LogHistory, served: Time, start: u64) -> Self {
        history.note_start(start);
        let state = if history.view.is_some() { LogState::Waiting } else { LogState::Settled };
        Self { status: LogStatus { history, state }, served: Some(served) }
    }

    /// For the other nodes, and for the disk.
    #[must_use]
    pub const fn status(&self) -> &LogStatus {
        &self.status
    }

    /// For a node without a cluster: why it must give up its sessions now, if it must. `waited_ms`
    /// is for how long [`Logs::are_incomplete`] has held.
    // Rules left-behind (J5), all-logs-or-none (J6).
    pub fn review(
        &mut self,
        others: &[&LogStatus],
        waited_ms: u64,
        policy: &RestorePolicy,
        now: Time,
    ) -> Option<DiscardReason> {
        if !self.status.waits() {
            return None;
        }
        let served = self.served.unwrap_or(now);
        let is_ahead = HybridClock::is_skewed(served, now);
        self.status.state = if is_ahead { LogState::AheadOfClock } else { LogState::Waiting };
        let logs = Logs::new(others.iter().copied().chain([&self.status]), policy);
        if now.since(served) > policy.max_age_ms && !policy.rules.off(Rule::LogsExpire) {
            Some(DiscardReason::TooOld)
        } else if logs.is_left_behind(&self.status) {
            Some(DiscardReason::LeftBehind)
        } else if waited_ms < policy.wait_ms() {
            None
        } else if is_ahead {
            Some(DiscardReason::ClockBehind)
        } else {
            Some(logs.missing()).filter(|names| !names.is_empty()).map(DiscardReason::Missing)
        }
    }

    /// The sessions are gone, from the memory and from the disk.
    pub fn handle_discarded(&mut self, reason: &DiscardReason) {
        self.status.state = match reason {
            DiscardReason::TooOld => LogState::TooOld,
            DiscardReason::LeftBehind => LogState::LeftBehind,
            DiscardReason::ClusterRuns | DiscardReason::Missing(_) | DiscardReason::ClockBehind => {
                LogState::Settled
            }
        };
    }

    /// The process is about to adopt this view. It may do so once its history is synced.
    pub fn handle_view(&mut self, view: &View) {
        self.status.history.note_view(view);
        let start = self.status.history.starts.last();
        if view.members.iter().all(|member| Some(&member.start) != start) {
            return;
        }
        if !view.is_restoring() {
            // A process that waits does not ask to join. So this view continues its restore.
            self.status.state = LogState::Settled;
        } else if !self.status.waits() {
            // It is about to receive sessions, which count only if the restore ends.
            self.status.state = LogState::Waiting;
            self.served = None;
        }
    }
}

/// The logs of the nodes in reach, with that of the deciding node.
#[derive(Clone, Debug)]
pub struct Logs<'a> {
    logs: Vec<&'a LogStatus>,
    policy: RestorePolicy,
}

/// How a node founds a cluster, when it is its turn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Founding {
    /// Without members and sessions.
    Empty,
    /// With all nodes that have a log; see
    /// [`begin_restore`](crate::MembershipState::begin_restore).
    Restore,
    /// Not yet.
    Wait,
}

impl<'a> Logs<'a> {
    /// Collects the logs.
    pub fn new(logs: impl IntoIterator<Item = &'a LogStatus>, policy: &RestorePolicy) -> Self {
        Self { logs: logs.into_iter().collect(), policy: *policy }
    }

    /// True if any node waits: with sessions, or for the log that has left it behind and is gone.
    #[must_use]
    pub fn any_waits(&self) -> bool {
        let misses_later =
            |log: &LogStatus| log.state == LogState::LeftBehind && !self.is_left_behind(log);
        self.logs.iter().any(|log| log.waits() || misses_later(log))
    }

    /// True if a node waits, and the logs do not allow a restore yet. Only this time counts as
    /// waited: complete logs may wait much longer for `cluster.expect`, and the node that ends that
    /// wait needs a moment to review its own log.
    #[must_use]
    pub fn are_incomplete(&self) -> bool {
        let is_undecided = |log: &&LogStatus| {
            log.state == LogState::AheadOfClock || log.waits() && self.is_left_behind(log)
        };
        let has_sessions = self.logs.iter().any(|log| log.waits());
        self.any_waits()
            && (!has_sessions || !self.missing().is_empty() || self.logs.iter().any(is_undecided))
    }

    /// `waited_ms` is for how long [`are_incomplete`](Self::are_incomplete) has held.
    // Rule all-logs-or-none (J6).
    #[must_use]
    pub fn founding(&self, waited_ms: u64) -> Founding {
        if !self.any_waits() {
            Founding::Empty
        } else if !self.are_incomplete() {
            Founding::Restore
        } else if waited_ms < self.policy.wait_ms().saturating_add(RECOVER_AFTER_MS) {
            Founding::Wait
        } else {
            // Nodes that start late, or again and again, must not prolong the outage.
            Founding::Empty
        }
    }

    /// The members that ran last, and whose logs are not there.
    #[must_use]
    pub fn missing(&self) -> BTreeSet<MemberName> {
        if self.policy.rules.off(Rule::AllLogs) {
            return BTreeSet::new();
        }
        let present: BTreeSet<&u64> = self.logs.iter().flat_map(|it| &it.history.starts).collect();
        let ran_last = |log: &&&LogStatus| {
            !matches!(log.state, LogState::TooOld | LogState::LeftBehind)
                && !self.is_left_behind(log)
        };
        let last: Vec<&LogHistory> =
            self.logs.iter().filter(ran_last).map(|it| &it.history).collect();
        let is_current = |log: &&&LogHistory| !last.iter().any(|other| log.is_outdated_by(other));
        let views = last.iter().filter(is_current).filter_map(|log| log.view.as_ref());
        let missing = views.flat_map(|view| &view.members).filter(|(it, _)| !present.contains(it));
        missing.map(|(_, name)| name.clone()).collect()
    }

    /// The epochs of the logged views. A new generation lies above them, so that its processes are
    /// new writers.
    pub fn epochs(&self) -> impl Iterator<Item = u64> {
        self.logs.iter().filter_map(|log| Some(log.history.view.as_ref()?.epoch))
    }

    fn is_left_behind(&self, log: &LogStatus) -> bool {
        self.logs.iter().any(|other| log.history.is_left_behind_by(&other.history))
            && !self.policy.rules.off(Rule::LeftBehind)
    }
}

/// False if the process `start`, whose view is `own`, must not move to the `other` view for now.
// Rule restore-is-a-barrier (J7).
#[must_use]
pub fn may_follow(other: &View, own: Option<&View>, start: u64, log: Option<&LogStatus>) -> bool {
    if other.is_restoring() {
        let is_listed = other.members.iter().any(|member| member.start == start);
        return is_listed && own.is_none_or(View::is_restoring) && !other.is_failed_restore();
    }
    // This node has stopped with the others and is back first. They will need its sessions.
    let is_stopping = other.members.iter().all(|member| member.leaving);
    !(is_stopping && log.is_some_and(|log| log.waits() && log.history.is_listed_in(other)))
}

/// A process that knows a view, and has had no leader for some time.
#[derive(Clone, Copy, Debug)]
pub struct Leaderless<'a> {
    /// Its latest view.
    pub view: &'a View,
    /// For how long it has had no leader, in milliseconds.
    pub stuck_ms: u64,
    /// True if it has ever been a member.
    pub was_member: bool,
    /// True if a node in reach has no cluster, and a log that [waits](LogStatus::waits).
    pub reaches_waiting_log: bool,
}

impl Leaderless<'_> {
    /// True if it will never serve in its view, and must forget it: while it knows a cluster, no
    /// node in reach founds one, and it would itself found one without the logs.
    // Rule restore-is-a-barrier (J7).
    #[must_use]
    pub fn must_wait_again(&self) -> bool {
        // The leader may have given up without telling, and a minority cannot recover.
        let is_abandoned = self.view.is_restoring() && self.stuck_ms >= 2 * RECOVER_AFTER_MS;
        // The cluster died before this node had joined, and its members are back with their logs.
        let has_died =
            !self.was_member && self.stuck_ms >= RECOVER_AFTER_MS && self.reaches_waiting_log;
        is_abandoned || has_died
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{NOW, agreed, member};
    use crate::membership::{Copies, MembershipCommand, MembershipState};

    fn policy() -> RestorePolicy {
        RestorePolicy { max_age_ms: 3_600_000, return_within_ms: 120_000, rules: Rules::default() }
    }

    /// The process `start` has stopped in this view, and another one has taken over its log.
    fn restarted(start: u64, epoch: u64, members: &[u64]) -> OwnLog {
        let mut log = OwnLog::new(LogHistory::default(), Time(0), start);
        log.handle_view(&agreed(epoch, &[members]));
        OwnLog::new(log.status.history, NOW, start + 100)
    }

    fn founding(logs: &[&OwnLog], waited_ms: u64) -> Founding {
        Logs::new(logs.iter().map(|log| log.status()), &policy()).founding(waited_ms)
    }

    /// Tests rule all-logs-or-none (J6).
    #[test]
    fn nodes_that_stopped_together_need_each_other() {
        let (mut first, second) = (restarted(1, 5, &[1, 2]), restarted(2, 5, &[1, 2]));
        let new = OwnLog::new(LogHistory::default(), Time(0), 3);
        assert_eq!(founding(&[&first, &second, &new], 0), Founding::Restore);
        assert_eq!(founding(&[&first, &new], 129_999), Founding::Wait);
        assert_eq!(founding(&[&first, &new], 130_000), Founding::Empty);
        assert_eq!(first.review(&[second.status()], 500_000, &policy(), NOW), None);
        assert_eq!(first.review(&[], 119_999, &policy(), NOW), None);
        let reason = first.review(&[], 120_000, &policy(), NOW).expect("the time is up");
        assert_eq!(reason.to_string(), "the logs of n0002 are missing, and may hold logouts");
        first.handle_discarded(&reason);
        assert_eq!(founding(&[&first, &new], 0), Founding::Empty);
    }

    /// Tests rule left-behind (J5).
    #[test]
    fn the_founder_waits_until_a_log_that_is_left_behind_has_no_sessions() {
        let (mut first, last) = (restarted(1, 5, &[1, 2, 3]), restarted(3, 9, &[3]));
        assert_eq!(founding(&[&last], 0), Founding::Restore);
        assert_eq!(founding(&[&first, &last], 0), Founding::Wait);
        let reason = first.review(&[last.status()], 0, &policy(), NOW);
        assert_eq!(reason, Some(DiscardReason::LeftBehind));
        first.handle_discarded(&DiscardReason::LeftBehind);
        assert_eq!(founding(&[&first, &last], 0), Founding::Restore);
        assert_eq!(founding(&[&first], 0), Founding::Wait, "the last one has crashed again");
    }

    /// Tests rule all-logs-or-none (J6).
    #[test]
    fn the_time_does_not_run_while_complete_logs_wait_for_more_nodes() {
        let (late, last) = (restarted(2, 5, &[1, 2]), restarted(1, 9, &[1]));
        let are_incomplete = |logs: &[&OwnLog]| {
            Logs::new(logs.iter().map(|log| log.status()), &policy()).are_incomplete()
        };
        assert!(!are_incomplete(&[&last]));
        assert!(are_incomplete(&[&last, &late]) && are_incomplete(&[&late]));
    }

    /// Tests rule all-logs-or-none (J6).
    #[test]
    fn a_node_that_crashed_while_it_joined_does_not_wait_for_its_earlier_members() {
        // Process 3 left, then 2 left for good. Process 103 joined, and did not log that.
        let joiner = OwnLog::new(restarted(3, 5, &[1, 2, 3]).status.history, NOW, 203);
        let member = restarted(1, 9, &[1, 103]);
        assert_eq!(founding(&[&member, &joiner], 0), Founding::Restore);
        assert_eq!(founding(&[&member], 0), Founding::Wait);
        // The later view counts instead, so its members are needed, and it must not be too old.
        let with_another = restarted(1, 9, &[1, 4, 103]);
        assert_eq!(founding(&[&with_another, &joiner], 0), Founding::Wait);
        let mut too_old = member;
        too_old.handle_discarded(&DiscardReason::TooOld);
        assert_eq!(founding(&[&too_old, &joiner], 0), Founding::Wait);
    }

    /// Tests rule all-logs-or-none (J6).
    #[test]
    fn a_member_that_has_left_is_not_awaited_although_one_log_still_lists_it() {
        let (slow, fast) = (restarted(1, 5, &[1, 2, 3]), restarted(2, 9, &[1, 2]));
        assert_eq!(founding(&[&slow, &fast], 0), Founding::Restore);
        let with_another = restarted(2, 9, &[1, 2, 4]);
        assert_eq!(founding(&[&slow, &with_another], 0), Founding::Wait);
    }

    /// Tests rule all-logs-or-none (J6).
    #[test]
    fn a_log_must_be_recent_by_a_clock_that_is_not_behind() {
        let mut log = restarted(1, 5, &[1]);
        let (early, late) = (NOW.minus(1_000), NOW.plus(3_600_000));
        assert_eq!(log.review(&[], 0, &policy(), early), None);
        assert_eq!(founding(&[&log], 0), Founding::Wait);
        assert_eq!(log.review(&[], 120_000, &policy(), early), Some(DiscardReason::ClockBehind));
        assert_eq!(log.review(&[], 0, &policy(), late), None);
        assert_eq!(founding(&[&log], 0), Founding::Restore);
        assert_eq!(log.review(&[], 0, &policy(), late.plus(1)), Some(DiscardReason::TooOld));
    }

    fn restoring() -> MembershipState {
        let mut state = MembershipState::new(16, Rules::default());
        let begin = MembershipCommand::Begin { generation: 50, copies: Copies::All, protocol: 5 };
        state.apply(50, &begin).expect("a new state");
        state.begin_restore(vec![member(101), member(102), member(103)]);
        state
    }

    fn apply(state: &mut MembershipState, command: &MembershipCommand) {
        state.apply(state.view().epoch + 1, command).expect("a valid command");
    }

    fn report_synced(state: &mut MembershipState, member: usize) {
        let incarnation = state.view().members[member].incarnation.expect("a process");
        let epoch = state.view().layouts[1].epoch;
        apply(state, &MembershipCommand::Synced { incarnation, epoch });
    }

    /// Tests rule restore-is-a-barrier (J7).
    #[test]
    fn a_restore_ends_when_all_have_handed_over_and_never_without_one() {
        let mut state = restoring();
        for member in 0..3 {
            assert!(state.view().is_restoring() && !state.view().is_failed_restore());
            report_synced(&mut state, member);
        }
        assert!(!state.view().is_restoring());
        let mut state = restoring();
        let incarnation = state.view().members[2].incarnation.expect("a process");
        apply(&mut state, &MembershipCommand::Remove { incarnation, accept_loss: true });
        (0..2).for_each(|member| report_synced(&mut state, member));
        assert!(state.view().is_failed_restore());
        assert!(!may_follow(state.view(), None, 101, None));
    }

    /// Tests rule restore-is-a-barrier (J7): it may have received sessions without their ends.
    #[test]
    fn after_a_failed_restore_a_member_with_a_new_log_waits_and_discards_too() {
        let mut log = OwnLog::new(LogHistory::default(), Time(0), 101);
        log.handle_view(restoring().view());
        assert_eq!(log.review(&[], 0, &policy(), NOW), None);
        assert_eq!(founding(&[&log], 0), Founding::Wait);
        let reason = log.review(&[], 120_000, &policy(), NOW);
        assert!(matches!(reason, Some(DiscardReason::Missing(_))), "{reason:?}");
    }

    /// Tests rule restore-is-a-barrier (J7).
    #[test]
    fn a_restore_without_a_leader_is_given_up_after_a_recovery_has_had_its_time() {
        let (state, running) = (restoring(), agreed(5, &[&[101]]));
        let gives_up = |view, stuck_ms| {
            Leaderless { view, stuck_ms, was_member: true, reaches_waiting_log: true }
                .must_wait_again()
        };
        assert!(!gives_up(state.view(), 2 * RECOVER_AFTER_MS - 1));
        assert!(gives_up(state.view(), 2 * RECOVER_AFTER_MS));
        assert!(!gives_up(&running, u64::MAX), "a member has the current sessions");
    }

    /// Tests rule restore-is-a-barrier (J7): at that time it would found an empty cluster.
    #[test]
    fn a_node_whose_cluster_died_before_it_joined_makes_way_for_the_logs() {
        let view = &agreed(5, &[&[1, 2]]);
        let gives_up = |stuck_ms, reaches_waiting_log| {
            Leaderless { view, stuck_ms, was_member: false, reaches_waiting_log }.must_wait_again()
        };
        assert!(gives_up(RECOVER_AFTER_MS, true));
        assert!(!gives_up(RECOVER_AFTER_MS - 1, true) && !gives_up(u64::MAX, false));
    }

    /// Tests rule restore-is-a-barrier (J7).
    #[test]
    fn only_its_members_follow_a_restore() {
        let (state, running) = (restoring(), agreed(5, &[&[101]]));
        assert!(may_follow(state.view(), None, 101, None));
        assert!(!may_follow(state.view(), None, 104, None));
        assert!(!may_follow(state.view(), Some(&running), 101, None));
    }

    #[test]
    fn a_node_that_is_back_first_does_not_join_the_others_while_they_stop() {
        let mut view = agreed(5, &[&[1, 2]]);
        let follows = |view: &View, log: &OwnLog| may_follow(view, None, 101, Some(log.status()));
        assert!(follows(&view, &restarted(1, 5, &[1, 2])));
        view.members.iter_mut().for_each(|member| member.leaving = true);
        assert!(!follows(&view, &restarted(1, 5, &[1, 2])));
        assert!(follows(&view, &restarted(7, 3, &[7])), "it takes over their sessions");
    }
}
