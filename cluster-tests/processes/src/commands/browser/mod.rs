//! Uses the demo in the system's browser: `cargo x browser`. Saves screenshots in `target/browser`.

mod outages;
mod tabs;
mod tour;
mod visitor;

use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use processes::node_program::NodeProgram;
use processes::ports::free_port_range;
use processes::process::Process;
use processes::wait::TIMEOUT;
use processes::webdriver::BrowserPrograms;
use processes::{callbacks, forms, navigation};
use rustix::process::Signal;

use self::visitor::{NODES, SCREENSHOTS, Visitor};

pub(super) fn run() -> Result<ExitCode> {
    let programs = BrowserPrograms::find()?;
    forms::test(&programs)?;
    callbacks::test(&programs)?;
    navigation::test(&programs)?;
    // The page and each node have a port.
    let port = free_port_range(1 + NODES.len() as u16)?;
    let visitor = Visitor::new(&programs, port)?;
    during_demo(port, "all-to-all", || {
        tour::test(&visitor)?;
        tabs::test(&visitor)?;
        outages::test(&visitor)
    })?;
    outages::see_the_end_of_the_demo(&visitor)?;
    during_demo(port, "primary-backup", || {
        outages::see_the_restart_of_the_demo(&visitor)?;
        outages::kill_both_copies(&visitor)
    })?;
    let errors = visitor.browser.script_errors()?;
    ensure!(errors.is_empty(), "errors in the page: {}", errors.join("\n"));
    println!("browser: ok; screenshots are in {SCREENSHOTS}");
    Ok(ExitCode::SUCCESS)
}

/// Starts a demo, runs `test`, and ends the demo as Ctrl-C does.
fn during_demo(port: u16, mode: &str, test: impl FnOnce() -> Result<()>) -> Result<()> {
    let arguments = ["demo", "--mode", mode, "--http", &port.to_string()];
    let mut demo = Process::start(&mut NodeProgram::this()?.command(arguments))?;
    demo.wait_for_line("http://")?;
    test().with_context(|| format!("log of the demo:\n{}", demo.errors()))?;
    demo.signal(Signal::INT)?;
    let status = demo.wait_for_exit(TIMEOUT)?;
    ensure!(status.success(), "the demo ended with {status}");
    Ok(())
}
