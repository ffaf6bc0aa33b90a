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
mod histories;
mod kept_shares;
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
mod quorum;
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
    /// Each new seed can find a new fault, so `--drawn` runs it.
    pub(crate) is_drawn: bool,
}

impl Scenario {
    /// A scenario that draws its faults, its commands or the times of these from its seed.
    const fn drawn(name: &'static str, run: fn(&Cluster) -> Result<()>) -> Self {
        Self { name, run, is_drawn: true }
    }

    /// A scenario that draws at most its nodes, names or a setting. A few seeds cover it.
    const fn scripted(name: &'static str, run: fn(&Cluster) -> Result<()>) -> Self {
        Self { name, run, is_drawn: false }
    }
}

pub(crate) const SCENARIOS: &[Scenario] = &[
    Scenario::drawn("storm", storm::run),
    Scenario::drawn("misconfigurations", misconfigurations::run),
    Scenario::drawn("deployments", deployments::run),
    Scenario::drawn("deployments-port", histories::run),
    Scenario::scripted("calm", under_load::calm),
    Scenario::scripted("bad-links", under_load::bad_links),
    Scenario::scripted("one-way", under_load::one_way),
    Scenario::scripted("pair-cut", under_load::pair_cut),
    Scenario::scripted("two-pairs-cut", under_load::two_pairs_cut),
    Scenario::scripted("cut-off", under_load::bridge_and_cut_off),
    Scenario::scripted("even-split", under_load::even_split),
    Scenario::scripted("flapping", under_load::flapping),
    Scenario::scripted("crashes", under_load::crashes),
    Scenario::scripted("rebinding", under_load::rebinding),
    Scenario::scripted("bad-disks", under_load::bad_disks),
    Scenario::drawn("minority", both_sides::cut),
    Scenario::drawn("minority-hangs", both_sides::hang),
    Scenario::drawn("minority-crash", both_sides::crash_during_the_merge),
    Scenario::scripted("split", splits::one_of_three),
    Scenario::scripted("split-logins", splits::only_logins_write),
    Scenario::scripted("split-unchecked", splits::without_health_checks),
    Scenario::scripted("split-two", splits::one_of_two),
    Scenario::scripted("split-five", splits::two_of_five),
    Scenario::scripted("split-all", splits::all_apart),
    Scenario::drawn("split-twice", splits::one_cut_after_another),
    Scenario::scripted("split-restart", splits::restart_of_three),
    Scenario::scripted("split-restart-two", splits::restart_of_two),
    Scenario::scripted("split-rollout", splits::rollout_of_three),
    Scenario::scripted("split-rollout-two", splits::rollout_of_two),
    Scenario::scripted("split-vanish", splits::two_of_three_vanish),
    Scenario::scripted("split-sticky", splits::behind_sticky_routing),
    Scenario::scripted("split-turned-off", splits::turned_off),
    Scenario::scripted("split-one-dies", splits::one_of_the_larger_side_dies),
    Scenario::scripted("split-larger-dies", splits::the_larger_side_dies),
    Scenario::scripted("split-logouts", splits::logouts_on_a_withdrawn_node),
    Scenario::scripted("split-stop", splits::the_older_of_two_stops_behind_a_cut),
    Scenario::scripted("split-resume", splits::a_node_resumes_and_dies),
    Scenario::drawn("split-ready-dies", splits::the_ready_one_of_two_dies),
    Scenario::scripted("own-writes-cut", own_writes::across_a_cut),
    Scenario::scripted("devices-crash", devices::during_a_crash),
    Scenario::scripted("devices-return", crashes::returning_users),
    Scenario::scripted("devices-cut", devices::during_a_cut),
    Scenario::drawn("everybody", everybody::then_power_loss),
    Scenario::drawn("everybody-in-flight", everybody::in_flight),
    Scenario::scripted("everybody-cut", everybody::during_a_cut),
    Scenario::drawn("everybody-log-returns", everybody::node_returns_with_its_log),
    Scenario::scripted("everybody-set-aside", everybody::while_set_aside),
    Scenario::scripted("everybody-many", everybody::many_sessions),
    Scenario::scripted("quiet-disk", disks::quiet_node),
    Scenario::scripted("drained-disk", disks::drained_node),
    Scenario::drawn("rollouts", rollouts::behind_a_dns_name),
    Scenario::scripted("rolling-mode", rollouts::other_mode),
    Scenario::scripted("rolling-leaders", rollouts::leader_after_leader),
    Scenario::scripted("all-down", replacements::all_down),
    Scenario::scripted("two-replaced", replacements::two_of_three),
    Scenario::scripted("voter-replaced", replacements::only_voter),
    Scenario::scripted("reboot-and-crash", replacements::reboot_and_crash),
    Scenario::scripted("first-node-empty", replacements::node_without_seeds),
    Scenario::scripted("two-of-four-die", replacements::two_of_four),
    Scenario::drawn("crash-in-join", replacements::crash_during_the_join),
    Scenario::scripted("idle", traffic::idle),
    Scenario::scripted("retries", traffic::retries),
    Scenario::drawn("after-crash", crashes::writes_after_a_crash),
    Scenario::scripted("two-voters-crash", crashes::two_voters),
    Scenario::scripted("double-crash", crashes::a_voter_and_another),
    Scenario::scripted("join-2-mbit", slow_links::join_at_2_mbit),
    Scenario::scripted("join-10-mbit", slow_links::join_at_10_mbit),
    Scenario::scripted("join-128-kbit", slow_links::join_at_128_kbit),
    Scenario::scripted("join-64-kbit", slow_links::join_at_64_kbit),
    Scenario::scripted("join-32-kbit", slow_links::join_at_32_kbit),
    Scenario::scripted("join-cut", slow_links::cut_during_a_join),
    Scenario::scripted("join-long-queue", slow_links::join_with_a_long_queue),
    Scenario::scripted("join-reordered", slow_links::join_with_reordering),
    Scenario::scripted("slow-stop", slow_links::stop_during_a_join),
    Scenario::scripted("write-burst", slow_links::write_burst),
    Scenario::scripted("write-far", slow_links::write_far),
    Scenario::drawn("brief-cuts", brief_cuts::many),
    Scenario::scripted("cut-then-tunnel", brief_cuts::cut_then_tunnel),
    Scenario::scripted("stop-in-tunnel", brief_cuts::stop_in_tunnel),
    Scenario::scripted("round-trips", round_trips::of_each_request),
    Scenario::scripted("renewal-trips", round_trips::of_a_renewal),
    Scenario::scripted("limited-login", round_trips::of_a_limited_login),
    Scenario::scripted("datagrams", datagrams::of_each_request),
    Scenario::scripted("blocked-worker", busy_application::blocked_worker),
    Scenario::scripted("overtaken-login", round_trips::overtaken_login),
    Scenario::drawn("overtaken-logout", round_trips::overtaken_logout),
    Scenario::scripted("killed-owner", round_trips::to_a_killed_owner),
    Scenario::scripted("required-acks", required_acks::cut_and_shrink),
    Scenario::drawn("minority-refuses", majority::cut),
    Scenario::drawn("minority-misses", majority::reads_without_a_token),
    Scenario::drawn("minority-merges", majority::merge_of_two_voters),
    Scenario::drawn("majority-returns", majority::crash_and_return),
    Scenario::drawn("majority-heals", majority::heals),
    Scenario::scripted("majority-shrinks", majority::six_become_three),
    Scenario::drawn("majority-changes", majority_changes::with_seeds),
    Scenario::drawn("majority-changes-fixed", majority_changes::with_fixed_members),
    Scenario::scripted("eviction", memory::idle_sessions_go_first),
    Scenario::scripted("small-node", capacity::small_node),
    Scenario::scripted("small-fixed-member", capacity::small_fixed_member),
    Scenario::scripted("scale-in-without-room", capacity::scale_in_without_room),
    Scenario::scripted("mode-without-room", capacity::mode_without_room),
    Scenario::scripted("share-all-stop", kept_shares::all_stop_in_turn),
    Scenario::scripted("share-restarts", kept_shares::restarts),
    Scenario::scripted("share-never-returns", kept_shares::never_returns),
    Scenario::scripted("share-replaced", kept_shares::replaced_while_stopping),
    Scenario::scripted("share-scale-in", kept_shares::scale_in_and_restarts),
    Scenario::scripted("share-flooded", kept_shares::scale_in_while_evicting),
    Scenario::scripted("share-port", kept_shares::port_keeps_its_quorum),
    Scenario::scripted("large-hash", capacity::large_hash),
    Scenario::scripted("quiet-rollout", capacity::quiet_rollout),
    Scenario::scripted("jump-alone", clocks::jump_alone),
    Scenario::scripted("jump-survivor", clocks::jump_on_the_last_survivor),
    Scenario::scripted("jump-cut-off", clocks::jump_while_cut_off),
    Scenario::scripted("restart-cut-off", clocks::restart_while_cut_off),
    Scenario::scripted("step-and-rollout", clocks::step_and_rollout),
    Scenario::scripted("clocks-apart", clocks::apart_from_the_start),
    Scenario::scripted("wrong-founder", clocks::wrong_founder),
    Scenario::scripted("boot-behind", clocks::boot_behind),
    Scenario::scripted("boot-ahead", clocks::boot_ahead),
    Scenario::drawn("hang", pauses::hang),
    Scenario::drawn("all-hang", pauses::all_hang),
    Scenario::scripted("stalls", pauses::stalls),
    Scenario::scripted("suspend", clocks::suspend),
    Scenario::scripted("suspend-one", clocks::suspend_one_of_three),
    Scenario::scripted("suspend-all", clocks::suspend_all),
    Scenario::scripted("retired-seed", members::retired_seed),
    Scenario::scripted("end-beyond-cut", members::end_beyond_a_cut),
    Scenario::drawn("first-login", members::first_login),
    Scenario::scripted("first-of-two", members::first_of_two),
    Scenario::scripted("leader-drains", members::leader_drains),
    Scenario::scripted("no-wait", members::no_wait_for_absent),
    Scenario::drawn("voter-storm", members::voter_storm),
    Scenario::scripted("holder-gone", members::holder_never_returns),
    Scenario::scripted("new-secret", risks::new_secret),
    Scenario::scripted("new-secret-with-logs", risks::new_secret_with_logs),
    Scenario::scripted("first-secret-mistyped", risks::first_secret_mistyped),
    Scenario::scripted("same-name", risks::same_name),
    Scenario::scripted("fixed-stranger", risks::fixed_stranger),
    Scenario::scripted("walled-surge", risks::walled_surge),
    Scenario::scripted("kill-one-of-three", risks::one_of_three_is_killed),
    Scenario::scripted("dns-outage", risks::dns_outage),
    Scenario::scripted("long-split", risks::long_split),
    Scenario::scripted("canary-limit", risks::canary_limit),
    Scenario::scripted("canary-leader", risks::canary_leader),
    Scenario::scripted("one-zone", risks::one_zone),
    Scenario::scripted("start-ready-only", starts::ready_only_dns),
    Scenario::scripted("start-one-of-two", starts::one_of_two),
    Scenario::scripted("start-after-alone", starts::after_running_alone),
    Scenario::scripted("start-after-cut", starts::long_after_a_cut),
    Scenario::scripted("start-beside-cluster", starts::beside_a_hidden_cluster),
    Scenario::scripted("start-one-of-three", starts::one_of_three),
    Scenario::scripted("start-unseen", starts::unseen_by_a_cluster),
    Scenario::scripted("start-fixed-names", starts::fixed_members_with_slow_lookups),
    Scenario::scripted("one-founder", merges::one_founder),
    Scenario::drawn("bootstrap", merges::untidy_start),
    Scenario::scripted("twins", merges::twins),
    Scenario::scripted("two-groups", merges::two_groups),
    Scenario::scripted("silent-seeds", merges::silent_seeds),
    Scenario::scripted("doubt-ends", merges::doubt_ends),
    Scenario::scripted("larger-stays", merges::larger_cluster_stays),
    Scenario::scripted("outdated-entry", merges::outdated_entry),
    Scenario::drawn("logout-without-token", merges::logout_without_token),
    Scenario::drawn("loss-after-logout", restores::power_loss_after_logout),
    Scenario::scripted("loss-after-join", restores::power_loss_after_join),
    Scenario::scripted("loss-after-handover", restores::power_loss_after_handover),
    Scenario::scripted("last-log-lost", restores::last_log_is_lost),
    Scenario::scripted("earlier-log-lost", restores::earlier_log_is_lost),
    Scenario::scripted("logs-too-old", restores::logs_are_too_old),
    Scenario::scripted("long-stop", restores::long_stop),
    Scenario::scripted("old-log-returns", restores::old_log_returns),
    Scenario::scripted("old-log-keys", restores::old_log_has_deleted_key),
    Scenario::scripted("crashed-log-keys", restores::key_ends_before_removal),
    Scenario::scripted("spare-log-keys", restores::spare_log_has_deleted_key),
    Scenario::scripted("restore-requests", restores::requests_during_restore),
    Scenario::drawn("restore-crash", restores::crash_during_restore),
    Scenario::scripted("stop-during-cut", outages::stop_during_cut),
    Scenario::drawn("catch-up-crash", outages::crash_during_catch_up),
    Scenario::scripted("old-snapshot", outages::old_snapshot),
    Scenario::scripted("operator-decides", outages::operator_decides),
    Scenario::scripted("setting-decides", outages::setting_decides),
    Scenario::scripted("spare-log", outages::spare_log),
    Scenario::scripted("successor-lost", outages::successor_is_lost),
    Scenario::scripted("removed-ran-last", outages::removed_node_ran_last),
    Scenario::scripted("late-log", outages::late_log),
    Scenario::scripted("earlier-stop", outages::earlier_stop_is_faster),
    Scenario::scripted("wrong-clock-at-boot", outages::wrong_clock_at_boot),
    Scenario::drawn("keys-storm", key_storm::run),
    Scenario::drawn("keys-races", key_races::run),
    Scenario::drawn("keys-set-aside", keys::delete_while_set_aside),
    Scenario::drawn("keys-owners-change", keys::owners_change),
    Scenario::scripted("keys-locks", keys::locks),
    Scenario::scripted("keys-crash-in-lock", keys::crash_in_lock),
    Scenario::drawn("keys-far-scripts", limiters::far_scripts),
    Scenario::drawn("keys-far-counters", limiters::far_counters),
    Scenario::drawn("keys-crash-in-script", limiters::crashes),
    Scenario::drawn("keys-full-memory", limiters::full_memory),
    Scenario::scripted("keys-busy", busy_keys::near),
    Scenario::scripted("keys-busy-far", busy_keys::far),
    Scenario::drawn("keys-busy-crash", busy_keys::crashes),
    Scenario::scripted("keys-busy-no-copy", busy_keys::without_copy),
    Scenario::scripted("keys-busy-uneven", busy_keys::uneven),
    Scenario::scripted("keys-busy-in-order", busy_keys::in_order),
    Scenario::scripted("keys-busy-node", turns::one_busy_node),
    Scenario::scripted("keys-busy-session", turns::busy_session),
    Scenario::scripted("keys-one-client", turns::one_client),
    Scenario::scripted("keys-long-script", turns::long_script),
    Scenario::scripted("keys-late-script", turns::late_script),
    Scenario::scripted("keys-paused-owner", busy_keys::pauses),
    Scenario::drawn("keys-pipelines", pipelines::same_on_all_nodes),
    Scenario::drawn("keys-logout", busy_keys::logouts),
    Scenario::scripted("keys-suspected-owner", keys::suspected_owner),
    Scenario::drawn("keys-survivor", survivor::limiter_on_new_keys),
    Scenario::drawn("keys-stall", carts::stalls),
    Scenario::drawn("keys-link-loss", carts::lost_links),
    Scenario::drawn("keys-link-blink", carts::briefly_lost_links),
    Scenario::drawn("keys-stall-two", carts::last_two_stall),
    Scenario::drawn("keys-two-killed", carts::two_killed),
    Scenario::drawn("keys-outnumbered", outnumbered::returns),
    Scenario::scripted("keys-stays-in", outnumbered::stays),
    Scenario::scripted("keys-wait-in-bulk", pauses::many_waiting_reads),
    Scenario::drawn("keys-cut", keys::delete_during_cut),
    Scenario::drawn("keys-split", keys::split_brain),
    Scenario::scripted("quorum-grow", quorum::three_grow_to_seven),
    Scenario::scripted("quorum-grow-walled", quorum::growth_behind_a_firewall),
    Scenario::scripted("quorum-shrink", quorum::four_of_seven_stop),
    Scenario::scripted("quorum-last-restarts", quorum::the_last_of_three_restarts),
    Scenario::scripted("quorum-cut-restarts", quorum::a_cut_off_node_restarts),
    Scenario::scripted("quorum-all-restart", quorum::three_of_seven_restart),
    Scenario::scripted("quorum-without-last", quorum::restart_without_the_last),
    Scenario::scripted("quorum-dwindles", quorum::six_become_two),
    Scenario::scripted("quorum-old-seeds", quorum::replaced_with_the_old_seeds),
    Scenario::scripted("quorum-all-replaced", quorum::all_are_replaced_at_once),
    Scenario::scripted("quorum-deploy-two", quorum::deploy_of_two),
    Scenario::scripted("quorum-killed", quorum::killed_and_switched_off),
    Scenario::scripted("quorum-ready-only", quorum::ready_only_dns_drops_two),
    Scenario::scripted("quorum-dns-drops", quorum::dns_drops_seven_of_ten),
    Scenario::scripted("quorum-all-apart", quorum::ready_only_dns_and_all_apart),
    Scenario::scripted("quorum-seeds-cut", quorum::the_seeds_are_cut_off),
    Scenario::scripted("quorum-replaced-in-cut", quorum::replaced_behind_a_cut),
    Scenario::scripted("quorum-late-port", quorum::a_late_port),
    Scenario::scripted("quorum-late-store", quorum::a_late_store),
    Scenario::drawn("keys-halves", carts::halves),
];

pub(crate) fn named(name: &str) -> Scenario {
    *SCENARIOS.iter().find(|it| it.name == name).expect("the name is in the table")
}
