//! Stories with a known end. Their seeds vary the timing, and which nodes are affected.

mod both_sides;
mod brief_cuts;
mod busy_application;
mod busy_keys;
mod capacity;
mod carts;
mod clocks;
mod crashes;
mod datagrams;
mod devices;
mod disks;
mod everybody;
mod keys;
mod limiters;
mod majority;
mod majority_changes;
mod members;
mod memory;
mod merges;
mod outages;
mod outnumbered;
mod own_writes;
mod pauses;
mod pipelines;
mod replacements;
mod required_acks;
mod restores;
mod risks;
mod rollouts;
mod round_trips;
mod slow_links;
mod splits;
mod starts;
mod survivor;
mod traffic;
mod turns;
mod under_load;

use anyhow::Result;

use crate::cluster::Cluster;
use crate::{deployments, key_races, key_storm, misconfigurations, storm};

#[derive(Clone, Copy)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    pub(crate) run: fn(&Cluster) -> Result<()>,
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario { name: "storm", run: storm::run },
    Scenario { name: "misconfigurations", run: misconfigurations::run },
    Scenario { name: "deployments", run: deployments::run },
    Scenario { name: "calm", run: under_load::calm },
    Scenario { name: "bad-links", run: under_load::bad_links },
    Scenario { name: "one-way", run: under_load::one_way },
    Scenario { name: "pair-cut", run: under_load::pair_cut },
    Scenario { name: "two-pairs-cut", run: under_load::two_pairs_cut },
    Scenario { name: "cut-off", run: under_load::bridge_and_cut_off },
    Scenario { name: "even-split", run: under_load::even_split },
    Scenario { name: "flapping", run: under_load::flapping },
    Scenario { name: "crashes", run: under_load::crashes },
    Scenario { name: "rebinding", run: under_load::rebinding },
    Scenario { name: "bad-disks", run: under_load::bad_disks },
    Scenario { name: "minority", run: both_sides::cut },
    Scenario { name: "minority-hangs", run: both_sides::hang },
    Scenario { name: "minority-crash", run: both_sides::crash_during_the_merge },
    Scenario { name: "split", run: splits::one_of_three },
    Scenario { name: "split-logins", run: splits::only_logins_write },
    Scenario { name: "split-unchecked", run: splits::without_health_checks },
    Scenario { name: "split-two", run: splits::one_of_two },
    Scenario { name: "split-five", run: splits::two_of_five },
    Scenario { name: "split-all", run: splits::all_apart },
    Scenario { name: "split-twice", run: splits::one_cut_after_another },
    Scenario { name: "split-restart", run: splits::restart_of_three },
    Scenario { name: "split-restart-two", run: splits::restart_of_two },
    Scenario { name: "split-rollout", run: splits::rollout_of_three },
    Scenario { name: "split-rollout-two", run: splits::rollout_of_two },
    Scenario { name: "split-vanish", run: splits::two_of_three_vanish },
    Scenario { name: "split-sticky", run: splits::behind_sticky_routing },
    Scenario { name: "split-turned-off", run: splits::turned_off },
    Scenario { name: "split-one-dies", run: splits::one_of_the_larger_side_dies },
    Scenario { name: "split-larger-dies", run: splits::the_larger_side_dies },
    Scenario { name: "split-logouts", run: splits::logouts_on_a_withdrawn_node },
    Scenario { name: "split-stop", run: splits::the_older_of_two_stops_behind_a_cut },
    Scenario { name: "split-resume", run: splits::a_node_resumes_and_dies },
    Scenario { name: "split-ready-dies", run: splits::the_ready_one_of_two_dies },
    Scenario { name: "own-writes-cut", run: own_writes::across_a_cut },
    Scenario { name: "devices-crash", run: devices::during_a_crash },
    Scenario { name: "devices-return", run: crashes::returning_users },
    Scenario { name: "devices-cut", run: devices::during_a_cut },
    Scenario { name: "everybody", run: everybody::then_power_loss },
    Scenario { name: "everybody-in-flight", run: everybody::in_flight },
    Scenario { name: "everybody-cut", run: everybody::during_a_cut },
    Scenario { name: "everybody-log-returns", run: everybody::node_returns_with_its_log },
    Scenario { name: "everybody-set-aside", run: everybody::while_set_aside },
    Scenario { name: "everybody-many", run: everybody::many_sessions },
    Scenario { name: "quiet-disk", run: disks::quiet_node },
    Scenario { name: "drained-disk", run: disks::drained_node },
    Scenario { name: "rollouts", run: rollouts::behind_a_dns_name },
    Scenario { name: "rolling-mode", run: rollouts::other_mode },
    Scenario { name: "rolling-leaders", run: rollouts::leader_after_leader },
    Scenario { name: "all-down", run: replacements::all_down },
    Scenario { name: "two-replaced", run: replacements::two_of_three },
    Scenario { name: "voter-replaced", run: replacements::only_voter },
    Scenario { name: "reboot-and-crash", run: replacements::reboot_and_crash },
    Scenario { name: "first-node-empty", run: replacements::node_without_seeds },
    Scenario { name: "two-of-four-die", run: replacements::two_of_four },
    Scenario { name: "crash-in-join", run: replacements::crash_during_the_join },
    Scenario { name: "idle", run: traffic::idle },
    Scenario { name: "retries", run: traffic::retries },
    Scenario { name: "after-crash", run: crashes::writes_after_a_crash },
    Scenario { name: "two-voters-crash", run: crashes::two_voters },
    Scenario { name: "double-crash", run: crashes::a_voter_and_another },
    Scenario { name: "join-2-mbit", run: slow_links::join_at_2_mbit },
    Scenario { name: "join-10-mbit", run: slow_links::join_at_10_mbit },
    Scenario { name: "join-128-kbit", run: slow_links::join_at_128_kbit },
    Scenario { name: "join-64-kbit", run: slow_links::join_at_64_kbit },
    Scenario { name: "join-32-kbit", run: slow_links::join_at_32_kbit },
    Scenario { name: "join-cut", run: slow_links::cut_during_a_join },
    Scenario { name: "join-long-queue", run: slow_links::join_with_a_long_queue },
    Scenario { name: "join-reordered", run: slow_links::join_with_reordering },
    Scenario { name: "slow-stop", run: slow_links::stop_during_a_join },
    Scenario { name: "write-burst", run: slow_links::write_burst },
    Scenario { name: "write-far", run: slow_links::write_far },
    Scenario { name: "brief-cuts", run: brief_cuts::many },
    Scenario { name: "cut-then-tunnel", run: brief_cuts::cut_then_tunnel },
    Scenario { name: "stop-in-tunnel", run: brief_cuts::stop_in_tunnel },
    Scenario { name: "round-trips", run: round_trips::of_each_request },
    Scenario { name: "limited-login", run: round_trips::of_a_limited_login },
    Scenario { name: "datagrams", run: datagrams::of_each_request },
    Scenario { name: "blocked-worker", run: busy_application::blocked_worker },
    Scenario { name: "overtaken-login", run: round_trips::overtaken_login },
    Scenario { name: "overtaken-logout", run: round_trips::overtaken_logout },
    Scenario { name: "killed-owner", run: round_trips::to_a_killed_owner },
    Scenario { name: "required-acks", run: required_acks::cut_and_shrink },
    Scenario { name: "minority-refuses", run: majority::cut },
    Scenario { name: "minority-misses", run: majority::reads_without_a_token },
    Scenario { name: "minority-merges", run: majority::merge_of_two_voters },
    Scenario { name: "majority-returns", run: majority::crash_and_return },
    Scenario { name: "majority-heals", run: majority::heals },
    Scenario { name: "majority-shrinks", run: majority::six_become_three },
    Scenario { name: "majority-changes", run: majority_changes::with_seeds },
    Scenario { name: "majority-changes-fixed", run: majority_changes::with_fixed_members },
    Scenario { name: "eviction", run: memory::idle_sessions_go_first },
    Scenario { name: "small-node", run: capacity::small_node },
    Scenario { name: "small-fixed-member", run: capacity::small_fixed_member },
    Scenario { name: "scale-in-without-room", run: capacity::scale_in_without_room },
    Scenario { name: "mode-without-room", run: capacity::mode_without_room },
    Scenario { name: "large-hash", run: capacity::large_hash },
    Scenario { name: "quiet-rollout", run: capacity::quiet_rollout },
    Scenario { name: "jump-alone", run: clocks::jump_alone },
    Scenario { name: "jump-survivor", run: clocks::jump_on_the_last_survivor },
    Scenario { name: "jump-cut-off", run: clocks::jump_while_cut_off },
    Scenario { name: "restart-cut-off", run: clocks::restart_while_cut_off },
    Scenario { name: "step-and-rollout", run: clocks::step_and_rollout },
    Scenario { name: "clocks-apart", run: clocks::apart_from_the_start },
    Scenario { name: "wrong-founder", run: clocks::wrong_founder },
    Scenario { name: "boot-behind", run: clocks::boot_behind },
    Scenario { name: "boot-ahead", run: clocks::boot_ahead },
    Scenario { name: "hang", run: pauses::hang },
    Scenario { name: "all-hang", run: pauses::all_hang },
    Scenario { name: "stalls", run: pauses::stalls },
    Scenario { name: "suspend", run: clocks::suspend },
    Scenario { name: "suspend-one", run: clocks::suspend_one_of_three },
    Scenario { name: "suspend-all", run: clocks::suspend_all },
    Scenario { name: "retired-seed", run: members::retired_seed },
    Scenario { name: "end-beyond-cut", run: members::end_beyond_a_cut },
    Scenario { name: "first-login", run: members::first_login },
    Scenario { name: "first-of-two", run: members::first_of_two },
    Scenario { name: "leader-drains", run: members::leader_drains },
    Scenario { name: "no-wait", run: members::no_wait_for_absent },
    Scenario { name: "voter-storm", run: members::voter_storm },
    Scenario { name: "holder-gone", run: members::holder_never_returns },
    Scenario { name: "new-secret", run: risks::new_secret },
    Scenario { name: "new-secret-with-logs", run: risks::new_secret_with_logs },
    Scenario { name: "first-secret-mistyped", run: risks::first_secret_mistyped },
    Scenario { name: "same-name", run: risks::same_name },
    Scenario { name: "fixed-stranger", run: risks::fixed_stranger },
    Scenario { name: "walled-surge", run: risks::walled_surge },
    Scenario { name: "kill-one-of-three", run: risks::one_of_three_is_killed },
    Scenario { name: "dns-outage", run: risks::dns_outage },
    Scenario { name: "long-split", run: risks::long_split },
    Scenario { name: "canary-limit", run: risks::canary_limit },
    Scenario { name: "canary-leader", run: risks::canary_leader },
    Scenario { name: "one-zone", run: risks::one_zone },
    Scenario { name: "start-ready-only", run: starts::ready_only_dns },
    Scenario { name: "start-one-of-two", run: starts::one_of_two },
    Scenario { name: "start-after-alone", run: starts::after_running_alone },
    Scenario { name: "start-after-cut", run: starts::long_after_a_cut },
    Scenario { name: "start-beside-cluster", run: starts::beside_a_hidden_cluster },
    Scenario { name: "start-one-of-three", run: starts::one_of_three },
    Scenario { name: "start-unseen", run: starts::unseen_by_a_cluster },
    Scenario { name: "start-fixed-names", run: starts::fixed_members_with_slow_lookups },
    Scenario { name: "one-founder", run: merges::one_founder },
    Scenario { name: "bootstrap", run: merges::untidy_start },
    Scenario { name: "twins", run: merges::twins },
    Scenario { name: "two-groups", run: merges::two_groups },
    Scenario { name: "silent-seeds", run: merges::silent_seeds },
    Scenario { name: "doubt-ends", run: merges::doubt_ends },
    Scenario { name: "larger-stays", run: merges::larger_cluster_stays },
    Scenario { name: "outdated-entry", run: merges::outdated_entry },
    Scenario { name: "logout-without-token", run: merges::logout_without_token },
    Scenario { name: "loss-after-logout", run: restores::power_loss_after_logout },
    Scenario { name: "loss-after-join", run: restores::power_loss_after_join },
    Scenario { name: "loss-after-handover", run: restores::power_loss_after_handover },
    Scenario { name: "last-log-lost", run: restores::last_log_is_lost },
    Scenario { name: "earlier-log-lost", run: restores::earlier_log_is_lost },
    Scenario { name: "logs-too-old", run: restores::logs_are_too_old },
    Scenario { name: "long-stop", run: restores::long_stop },
    Scenario { name: "old-log-returns", run: restores::old_log_returns },
    Scenario { name: "old-log-keys", run: restores::old_log_has_deleted_key },
    Scenario { name: "crashed-log-keys", run: restores::key_ends_before_removal },
    Scenario { name: "spare-log-keys", run: restores::spare_log_has_deleted_key },
    Scenario { name: "restore-requests", run: restores::requests_during_restore },
    Scenario { name: "restore-crash", run: restores::crash_during_restore },
    Scenario { name: "stop-during-cut", run: outages::stop_during_cut },
    Scenario { name: "catch-up-crash", run: outages::crash_during_catch_up },
    Scenario { name: "old-snapshot", run: outages::old_snapshot },
    Scenario { name: "operator-decides", run: outages::operator_decides },
    Scenario { name: "setting-decides", run: outages::setting_decides },
    Scenario { name: "spare-log", run: outages::spare_log },
    Scenario { name: "successor-lost", run: outages::successor_is_lost },
    Scenario { name: "removed-ran-last", run: outages::removed_node_ran_last },
    Scenario { name: "late-log", run: outages::late_log },
    Scenario { name: "earlier-stop", run: outages::earlier_stop_is_faster },
    Scenario { name: "wrong-clock-at-boot", run: outages::wrong_clock_at_boot },
    Scenario { name: "keys-storm", run: key_storm::run },
    Scenario { name: "keys-races", run: key_races::run },
    Scenario { name: "keys-set-aside", run: keys::delete_while_set_aside },
    Scenario { name: "keys-owners-change", run: keys::owners_change },
    Scenario { name: "keys-locks", run: keys::locks },
    Scenario { name: "keys-crash-in-lock", run: keys::crash_in_lock },
    Scenario { name: "keys-far-scripts", run: limiters::far_scripts },
    Scenario { name: "keys-far-counters", run: limiters::far_counters },
    Scenario { name: "keys-crash-in-script", run: limiters::crashes },
    Scenario { name: "keys-full-memory", run: limiters::full_memory },
    Scenario { name: "keys-busy", run: busy_keys::near },
    Scenario { name: "keys-busy-far", run: busy_keys::far },
    Scenario { name: "keys-busy-crash", run: busy_keys::crashes },
    Scenario { name: "keys-busy-no-copy", run: busy_keys::without_copy },
    Scenario { name: "keys-busy-uneven", run: busy_keys::uneven },
    Scenario { name: "keys-busy-in-order", run: busy_keys::in_order },
    Scenario { name: "keys-busy-node", run: turns::one_busy_node },
    Scenario { name: "keys-busy-session", run: turns::busy_session },
    Scenario { name: "keys-one-client", run: turns::one_client },
    Scenario { name: "keys-long-script", run: turns::long_script },
    Scenario { name: "keys-late-script", run: turns::late_script },
    Scenario { name: "keys-paused-owner", run: busy_keys::pauses },
    Scenario { name: "keys-pipelines", run: pipelines::same_on_all_nodes },
    Scenario { name: "keys-logout", run: busy_keys::logouts },
    Scenario { name: "keys-suspected-owner", run: keys::suspected_owner },
    Scenario { name: "keys-survivor", run: survivor::limiter_on_new_keys },
    Scenario { name: "keys-stall", run: carts::stalls },
    Scenario { name: "keys-link-loss", run: carts::lost_links },
    Scenario { name: "keys-link-blink", run: carts::briefly_lost_links },
    Scenario { name: "keys-stall-two", run: carts::last_two_stall },
    Scenario { name: "keys-two-killed", run: carts::two_killed },
    Scenario { name: "keys-outnumbered", run: outnumbered::returns },
    Scenario { name: "keys-stays-in", run: outnumbered::stays },
    Scenario { name: "keys-wait-in-bulk", run: pauses::many_waiting_reads },
    Scenario { name: "keys-cut", run: keys::delete_during_cut },
    Scenario { name: "keys-split", run: keys::split_brain },
];

pub(crate) fn named(name: &str) -> Scenario {
    *SCENARIOS.iter().find(|it| it.name == name).expect("the name is in the table")
}
