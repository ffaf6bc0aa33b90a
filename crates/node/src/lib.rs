//! The program `replica-node`: a service that embeds `replica`, a demo, and administration
//! commands. It is a library so that tests can start it from their own program.
//!
//! ```text
//! cli       commands and their arguments
//! dispatch  runs a command
//! cert      certificates, token keys and configuration files
//! run       starts and drains a node; its ports are in the crates `service` and `resp-server`
//! demo      a local cluster: processes, a web page, a load balancer
//! operate   operator commands over the QUIC port
//! client    HTTP requests to a node
//! version   the text of `--version`
//! ```

mod cert;
mod cli;
mod client;
mod demo;
mod dispatch;
mod operate;
mod run;
mod version;

use std::io::{self, Write as _};
use std::process::ExitCode;

use tokio::runtime::{Builder, Runtime};

/// Errors are only printed, so they are messages: what happened, then what to do.
type Result<T> = std::result::Result<T, Box<dyn std::error::Error>>;

/// Runs the program with the arguments of this process. Errors are written to standard error, one
/// per line, with exit status 1. Invalid arguments cause status 2.
pub fn main() -> ExitCode {
    main_of_commit(None)
}

/// Like [`main`], for a program that knows the commit of its source.
pub fn main_of_commit(commit: Option<&str>) -> ExitCode {
    dispatch::dispatch(version::parse_arguments(commit).command).unwrap_or_else(|failure| {
        eprint!("{}", error_lines(&*failure));
        ExitCode::FAILURE
    })
}

fn error_lines(failure: &dyn std::error::Error) -> String {
    failure.to_string().lines().flat_map(|line| ["error: ", line, "\n"]).collect()
}

fn runtime(mut builder: Builder) -> Result<Runtime> {
    Ok(builder.enable_all().build().map_err(|error| format!("cannot start: {error}"))?)
}

/// Writes a line to standard output. Errors are ignored: the reader may be gone.
fn print_line(text: &str) {
    let mut out = io::stdout().lock();
    let _ = writeln!(out, "{text}").and_then(|()| out.flush());
}
