//! Folders that earlier releases wrote, as archives in `recorded/`: one pair for each stored format.
//! They start on the current program without a build of their release.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};

use anyhow::{Context as _, Result, ensure};
use rustix::process::Signal;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::files::{NODES, open_folders, prepare, write_folders};
use super::release::{Release, files_below};
use crate::client::CookieJar;
use crate::cluster::{Cluster, SEEDS, node_name};
use crate::node_program::NodeProgram;
use crate::process;
use crate::system_faults::SystemFaults;

const FOLDER: &str = "cluster-tests/processes/recorded";

/// The file of [`Visitors`] in an archive, beside the folders of the nodes.
const VISITORS: &str = "visitors.json";

/// Sessions and certificates expire, so the clocks of the nodes show this time after the recording.
const STOP: Duration = Duration::from_secs(60);

/// The users whose sessions an archive holds.
#[derive(Serialize, Deserialize)]
struct Visitors {
    recorded: SystemTime,
    /// The header `Cookie` of each. There is none if the release keeps no sessions on disk.
    cookies: Vec<String>,
}

/// Fails if a node does not start on an archive, or ignores one of its files. Returns a summary.
pub fn check(release: &Release, current: &NodeProgram) -> Result<String> {
    let mut archives = files_below(&release.workspace.join(FOLDER))?;
    ensure!(!archives.is_empty(), "{FOLDER} is empty");
    archives.sort();
    for archive in &archives {
        open(archive, current).with_context(|| archive.display().to_string())?;
    }
    Ok(format!("{} recorded clusters start", archives.len()))
}

/// Records the folders of the release after a stop and after a crash. Returns the archives.
pub fn record(release: &Release) -> Result<Vec<PathBuf>> {
    let mut archives = Vec::new();
    for (signal, end) in [(Signal::TERM, "stop"), (Signal::KILL, "crash")] {
        let (cluster, cookies) = write_folders(&release.program()?, signal)?;
        let cookies = cookies.iter().map(CookieJar::header).collect();
        let visitors = Visitors { recorded: SystemTime::now(), cookies };
        fs::write(cluster.path(VISITORS), serde_json::to_vec(&visitors)?)?;
        forget_boot(&cluster)?;
        let name = format!("{}-{end}.tar.gz", release.name());
        let archive = release.workspace.join(FOLDER).join(name);
        let mut tar = Command::new("tar");
        tar.args(["--owner=0", "--group=0", "--numeric-owner", "-czf"]).arg(&archive);
        tar.arg(VISITORS).args((0..cluster.node_count()).map(node_name));
        process::run(tar.current_dir(cluster.path("")))?;
        archives.push(archive);
    }
    Ok(archives)
}

/// Within one boot, a node would measure the length of its stop by the uptime of the machine.
fn forget_boot(cluster: &Cluster) -> Result<()> {
    for file in files_below(&cluster.path(""))? {
        if file.ends_with("clock") {
            let mut record: Value = serde_json::from_slice(&fs::read(&file)?)?;
            record["boot"] = "another".into();
            fs::write(file, record.to_string())?;
        }
    }
    Ok(())
}

fn open(archive: &Path, current: &NodeProgram) -> Result<()> {
    let mut cluster = prepare(current)?;
    let seeds = Vec::from_iter((0..NODES).map(|node| cluster.quic(node).to_string())).join(",");
    for node in 0..cluster.node_count() {
        fs::remove_dir_all(cluster.path(&node_name(node)))?;
        // Another test may have the recorded ports.
        let address = cluster.quic(node).to_string();
        let variables = [
            ("REPLICA__NODE__LISTEN", address.clone()),
            ("REPLICA__NODE__ADVERTISE", address),
            (SEEDS, seeds.clone()),
        ];
        cluster.set_variables(node, variables);
    }
    let mut tar = Command::new("tar");
    process::run(tar.args(["--no-same-owner", "-xzf"]).arg(archive).current_dir(cluster.path("")))?;
    let visitors: Visitors = serde_json::from_slice(&fs::read(cluster.path(VISITORS))?)?;
    let now = SystemTime::now();
    for faults in SystemFaults::prepare(&mut cluster)? {
        faults.shift_wall_clock(now, visitors.recorded + STOP)?;
    }
    open_folders(&mut cluster, visitors.cookies.iter().map(|it| jar_of(it)).collect(), current)
}

fn jar_of(header: &str) -> CookieJar {
    let mut jar = CookieJar::default();
    header.split("; ").for_each(|cookie| jar.apply(cookie));
    jar
}
