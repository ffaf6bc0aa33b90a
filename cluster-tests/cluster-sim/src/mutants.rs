//! Switches off the rules that only whole replicas need. A scenario must notice each.

use anyhow::{Result, ensure};
use protocol::Rule;

use crate::campaign::{in_own_process, on_all_cores};
use crate::cluster::Mode;
use crate::run::Run;
use crate::scenario::named;

/// A scenario aims at its rules, so it must not need many seeds.
const SEEDS_MAX: u64 = 30;

const NOTICED_BY: [(Rule, &str); Rule::OF_WHOLE_REPLICAS.len()] = [
    (Rule::OtherClusterAwaited, "twins"),
    (Rule::AbsentExpires, "holder-gone"),
    (Rule::LogoutOfUnknown, "end-beyond-cut"),
    (Rule::LogoutWithoutToken, "logout-without-token"),
    (Rule::LowestFounds, "one-founder"),
    (Rule::StuckRecovers, "end-beyond-cut"),
    (Rule::RandomGeneration, "twins"),
    (Rule::LargerStays, "larger-stays"),
    (Rule::LargerSupersedes, "larger-stays"),
    (Rule::IncarnationGivenUp, "outdated-entry"),
    (Rule::FirstMemberWaits, "first-of-two"),
    (Rule::EndsSyncedFirst, "loss-after-logout"),
    (Rule::ViewsSyncedFirst, "loss-after-join"),
    (Rule::SetAsideAtStart, "last-log-lost"),
    (Rule::LogsExpire, "old-snapshot"),
    (Rule::ListsMerged, "successor-lost"),
    (Rule::AllLogs, "last-log-lost"),
    (Rule::LogsAwaited, "stop-during-cut"),
    (Rule::LogoutOfUnrestored, "operator-decides"),
    (Rule::SpareLog, "spare-log"),
    (Rule::LaterStopsFirst, "earlier-stop"),
    (Rule::HandoverSyncedFirst, "loss-after-handover"),
    (Rule::TombstoneOutlastsExpiry, "keys-cut"),
    (Rule::FirstOwnerCreatesSole, "keys-locks"),
    (Rule::ListConfirmed, "keys-owners-change"),
    (Rule::LastAckAnswers, "keys-suspected-owner"),
];

pub(crate) fn run_all() -> Result<()> {
    let noticed = on_all_cores(Rule::OF_WHOLE_REPLICAS.to_vec(), is_noticed)?;
    let count = noticed.iter().filter(|is_noticed| **is_noticed).count();
    println!("{count} of {} rules noticed", noticed.len());
    ensure!(count == noticed.len(), "a mutant survives");
    Ok(())
}

fn is_noticed(rule: Rule) -> Result<bool> {
    for seed in 0..SEEDS_MAX {
        for (_, name) in NOTICED_BY.iter().filter(|(noticed, _)| *noticed == rule) {
            let scenario = named(name);
            let run = Run { scenario, mode: Mode::PrimaryBackup, seed, without: Some(rule) };
            let Some(violation) = in_own_process(run)?.violation else { continue };
            let whole = Run { without: None, ..run };
            ensure!(in_own_process(whole)?.violation.is_none(), "{whole} fails with all rules");
            println!("{run}\n    {}", violation.lines().next().unwrap_or_default());
            return Ok(true);
        }
    }
    println!("{rule:?} SURVIVES");
    Ok(false)
}
