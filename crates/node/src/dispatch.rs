//! Runs the command that the arguments name.

use std::process::ExitCode;

use clap::CommandFactory as _;

use crate::cli::{CertCommand, Cli, Command, PROGRAM};
use crate::{Result, cert, demo, operate, print_line, run};

pub(crate) fn dispatch(command: Command) -> Result<ExitCode> {
    match command {
        Command::Demo(args) => demo::demo(&args),
        Command::Secret => Ok(print(&replica::config::generate_secret())),
        Command::Run(args) => run::run(&args),
        Command::Check(args) => Ok(print(&run::check(&args)?)),
        Command::Health(args) => run::health(&args),
        Command::Status(args) => operate::status(&args),
        Command::Members(args) => operate::members(&args.operate, args.command.as_ref()),
        Command::Sessions(args) => operate::sessions(&args.operate, &args.command),
        Command::Mode(args) => operate::set_mode(&args),
        Command::Drain(args) => operate::drain(&args),
        Command::Restore(args) => operate::restore(&args),
        Command::MoveIn(args) => run::move_in(&args),
        Command::MoveBack(args) => run::move_back(&args),
        Command::Cert(command) => Ok(print(&cert(&command)?)),
        Command::Completions { shell } => {
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), PROGRAM, &mut script);
            Ok(print(&String::from_utf8_lossy(&script)))
        }
    }
}

/// Returns the message for the user.
fn cert(command: &CertCommand) -> Result<String> {
    match command {
        CertCommand::Ca(args) => cert::authority(args),
        CertCommand::Node(args) => cert::node(args),
        CertCommand::Operator(args) => cert::operator(args),
        CertCommand::Renew(args) => cert::renew(args),
        CertCommand::Revoke(args) => cert::revoke(args),
    }
}

fn print(text: &str) -> ExitCode {
    print_line(text.trim_end());
    ExitCode::SUCCESS
}
