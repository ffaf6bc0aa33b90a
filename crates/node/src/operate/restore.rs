//! `restore`, and what `status` says about sessions that are set aside.

use std::process::ExitCode;

use replica::operate::Request;
use serde_json::Value;

use super::{Operator, ask, await_status, comma_list, is_member, run, text};
use crate::cli::RestoreArgs;
use crate::{Result, print_line};

/// `restore`
pub(crate) fn restore(args: &RestoreArgs) -> Result<ExitCode> {
    run(Operator::connect(&args.operate), async |operator| {
        let mut status = ask(operator, &Request::Status).await?;
        // Until the node has found the others, all their logs seem to be missing.
        if !is_member(&status) {
            return Err(format!(
                "nothing was restored, because the node is in no cluster; try again when it is \
                 ({})",
                text(&status["health"]).replace(char::is_control, " ")
            )
            .into());
        }
        let waiting = status["restore"].take();
        let missing = comma_list(&waiting["missing_logs"]);
        if missing.is_empty() {
            print_line("no session waits for a missing log");
            return Ok(ExitCode::SUCCESS);
        }
        if !args.yes {
            print_line(&format!(
                "{} copies of sessions wait for the session logs of {missing}. This restores them \
                 without these logs.\nLogouts that only these logs have are undone: such users are \
                 signed in again, and so is\nanybody who has their cookies. All other logouts \
                 hold. To continue, add --yes.",
                text(&waiting["sessions"])
            ));
            return Ok(ExitCode::FAILURE);
        }
        ask(operator, &Request::Restore).await?;
        let unfinished = "the restore was accepted, but has not finished";
        await_status(operator, args.wait, unfinished, |status| {
            let is_ready = status["state"] == "ready" || status["state"] == "degraded";
            is_ready && status["restore"].is_null()
        })
        .await?;
        print_line(&format!("the sessions are restored, without the session logs of {missing}"));
        Ok(ExitCode::SUCCESS)
    })
}

/// Describes the field `restore` of a status; `None` if nothing is left to restore.
pub(super) fn restore_text(restore: &Value) -> Option<String> {
    restore.as_object()?;
    let missing = comma_list(&restore["missing_logs"]);
    let state = if restore["is_running"] == true {
        "running".to_owned()
    } else if missing.is_empty() {
        "waits for a clock that is behind its session log, or a disk that cannot be read".to_owned()
    } else if restore["wait_s"] == 0 {
        format!("needs the session logs of {missing}, or `replica-node restore`")
    } else {
        format!(
            "waits for the session logs of {missing} for another {} s",
            text(&restore["wait_s"])
        )
    };
    Some(format!("{state}; {} copies of sessions wait to be restored", text(&restore["sessions"])))
}
