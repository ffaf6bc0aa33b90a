//! Three real Tomcats share their sessions through our manager: one node beside each, and no sticky
//! routing.

mod faults;
mod logins;
mod outages;
mod probe;
mod races;
mod sessions;
mod site;

use anyhow::{Context as _, Result};

use super::{Mode, ScenarioReport, ScenarioRun};
pub(super) use probe::probe;
use site::{NODES, Site};

/// The function that is named after a promise, and that name.
macro_rules! checks {
    ($($check:path),* $(,)?) => {
        [$((stringify!($check), $check as fn(&mut Site) -> Result<()>)),*]
    };
}

/// Lines of each Tomcat's log that a failure shows.
const LOG_LINES_SHOWN: usize = 30;

pub(super) fn tomcat(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    run.status.step("starting");
    // In `primary-backup`, a node that is cut off lacks some of the sessions.
    let has_outages = !run.settings.options.quick && run.settings.mode == Mode::AllToAll;
    // Links that only work or are cut draw no random numbers.
    let proxy_seed = has_outages.then_some(0);
    let mut site = Site::start(run, proxy_seed)?;
    let mut report = run.new_report();
    let mut checks = Vec::from(checks![
        sessions::the_examples_of_tomcat_work,
        sessions::every_tomcat_sees_each_change_and_tells_its_listeners,
        sessions::a_client_cannot_choose_its_id,
        sessions::applications_have_separate_sessions,
        sessions::filters_apply_to_reads,
        sessions::a_value_that_cannot_be_stored_stays_on_its_tomcat,
        sessions::a_session_times_out_once_and_not_while_it_is_used,
        logins::the_form_login_of_the_examples_works,
        logins::a_form_login_keeps_its_saved_request,
        logins::a_websocket_uses_the_session_and_closes_after_a_logout,
        races::no_response_leaves_before_the_write,
        races::parallel_requests_keep_each_others_attributes,
        races::a_slow_request_revives_no_session,
        races::parallel_logouts_tell_the_listeners_once,
        faults::a_missing_password_gets_503_and_a_remedy,
        faults::a_node_that_cannot_answer_gives_503,
    ]);
    if has_outages {
        checks.extend(checks![
            outages::a_tomcat_catches_up_after_its_node_has_paused,
            outages::a_short_stall_loses_no_write,
            outages::a_tomcat_that_is_cut_off_serves_nothing_old,
            outages::sessions_survive_a_full_stop_only_with_persistence,
        ]);
    }
    for (name, check) in &checks {
        run.status.step(name);
        if let Err(error) = check(&mut site) {
            report.fail(format!("{name}: {error:#}"));
        }
    }
    run.status.step("a crash and a rolling restart");
    let restarts = if run.settings.options.quick { 1 } else { NODES };
    let restarted = faults::crash_and_rolling_restart(&mut site, restarts, &mut report);
    if let Err(error) = restarted.context("a crash and a rolling restart") {
        report.fail(format!("{error:#}"));
    }
    run.status.step("a minority");
    if let Err(error) = faults::a_node_without_a_majority_signs_nobody_out(&mut site) {
        report.fail(format!("a minority: {error:#}"));
    }
    report
        .note(format!("{} checks, a crash, and a restart of {restarts} of {NODES}", checks.len()));
    if !report.has_passed() {
        for tomcat in &site.tomcats {
            let log = tomcat.log();
            let last = log[log.len().saturating_sub(LOG_LINES_SHOWN)..].join("\n");
            report.fail(format!("the log of {}:\n{last}", tomcat.http));
        }
    }
    Ok(report)
}
