//! `replica-node move-in` and `move-back`: move the keys of the Redis port from or to a Redis.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use migration::{Move, Side, request_move};

use super::source::Source;
use crate::cli::ConfigArgs;
use crate::{Result, print_line};

/// Arguments of `move-in`.
#[derive(Debug, Args)]
pub(crate) struct MoveInArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Move although another application uses the Redis; without --match, move only the prefixes
    /// that clients of the nodes use
    #[arg(long)]
    ignore_clients: bool,
    /// Move although the plan lists this script, because it no longer runs or never reaches what the
    /// port lacks; can be given more than once
    #[arg(long = "ignore-script", value_name = "DIGEST")]
    ignored_scripts: Vec<String>,
}

/// Arguments of `move-back`.
#[derive(Debug, Args)]
pub(crate) struct MoveBackArgs {
    #[command(flatten)]
    common: CommonArgs,
    /// Delete the keys in the Redis that have moved in and ended since, so that logouts hold;
    /// without this flag, only list them
    #[arg(long)]
    delete_stale: bool,
}

#[derive(Debug, Args)]
struct CommonArgs {
    #[command(flatten)]
    config: ConfigArgs,
    /// Move only keys that match, such as "session:*"; can be given more than once
    #[arg(long = "match", value_name = "PATTERN")]
    patterns: Vec<String>,
    /// Move only this database; can be given more than once
    #[arg(long = "database", value_name = "N")]
    databases: Vec<u8>,
    /// Do not wait for this member, which is down or has no Redis port; can be given more than once
    #[arg(long = "ignore-node", value_name = "NAME")]
    ignored_nodes: Vec<String>,
    /// How long to watch the Redis for other clients [default: 10s]
    #[arg(long, value_name = "TIME", value_parser = humantime::parse_duration)]
    watch: Option<Duration>,
    /// Print the plan and change no key; fails if the move would be refused
    #[arg(long)]
    dry_run: bool,
    /// Move although the plan shows a loss, which may sign users out
    #[arg(long)]
    accept_loss: bool,
}

/// `move-in`
pub(crate) fn move_in(args: &MoveInArgs) -> Result<ExitCode> {
    let mut request = args.common.request(Side::Cluster);
    request.ignores_clients = args.ignore_clients;
    request.ignored_scripts.clone_from(&args.ignored_scripts);
    args.common.run(&request)
}

/// `move-back`
pub(crate) fn move_back(args: &MoveBackArgs) -> Result<ExitCode> {
    let mut request = args.common.request(Side::Redis);
    request.deletes_stale = args.delete_stale;
    args.common.run(&request)
}

impl CommonArgs {
    fn request(&self, to: Side) -> Move {
        let mut request = Move {
            patterns: self.patterns.clone(),
            databases: self.databases.clone(),
            ignored_nodes: self.ignored_nodes.clone(),
            is_dry_run: self.dry_run,
            accepts_loss: self.accept_loss,
            ..Move::new(to)
        };
        if let Some(watch) = self.watch {
            request.watch = watch;
        }
        request
    }

    fn run(&self, request: &Move) -> Result<ExitCode> {
        let source = Source::of(self.config.path.as_deref());
        let remedy = "run this command beside a node, with its configuration";
        let config = source.load().map_err(|error| format!("{error}\n{remedy}"))?.config;
        let Some(address) = &config.resp().listen else {
            return Err(format!("{source} has no resp.listen; {remedy}").into());
        };
        request_move(address, config.resp_password()?.as_deref(), request, print_line)?;
        Ok(ExitCode::SUCCESS)
    }
}
