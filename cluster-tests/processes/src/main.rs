//! The program behind `cargo x cluster`, `chaos`, `compose`, `compat` and `browser`.

#[cfg(target_os = "linux")]
mod commands;

#[cfg(target_os = "linux")]
fn main() -> std::process::ExitCode {
    processes::node_program::main_or_node(commands::run)
}

#[cfg(not(target_os = "linux"))]
fn main() -> anyhow::Result<()> {
    anyhow::bail!("these tests need Linux; run them in a virtual machine")
}
