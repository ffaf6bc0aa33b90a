//! Runs this program under callgrind, which counts instructions. Unlike times, they do not depend
//! on the load of the machine.

use std::fs;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::calls;
use crate::requests::{self, REQUESTS};

/// Valgrind executes each byte of a `rep movsb` as an instruction, so large copies would cost more
/// than they do. This makes the C library copy with vector instructions. It also keeps all small
/// blocks in the cache of their thread, so that their cost does not depend on the rest of the heap.
const TUNABLES: &str =
    "glibc.cpu.hwcaps=-ERMS,-FSRM:glibc.malloc.tcache_count=10000:glibc.malloc.mxfast=0";

/// Where a node handles the frames of the others.
const FRAME_HANDLER: &str = "replica::cluster::driver::Driver::handle_frame";

/// The name of each measurement, with its instructions per call or request.
pub(crate) fn count() -> Result<Vec<(String, u64)>> {
    let this = std::env::current_exe().context("cannot find this program")?;
    let folder = this.with_file_name("callgrind");
    if folder.exists() {
        fs::remove_dir_all(&folder).context("cannot remove the output of the last run")?;
    }
    fs::create_dir_all(&folder).context("cannot create a folder for the output")?;
    let output = folder.join("calls");
    let status = Command::new("valgrind")
        .args(["--quiet", "--tool=callgrind", "--toggle-collect=bench::calls::counted"])
        .arg(format!("--toggle-collect={FRAME_HANDLER}"))
        .arg("--dump-after=bench::calls::finished")
        .arg(format!("--callgrind-out-file={}", output.display()))
        .arg(this)
        .arg("calls")
        .env("GLIBC_TUNABLES", TUNABLES)
        .status()
        .context("cannot start valgrind; on Debian, install the package valgrind")?;
    ensure!(status.success(), "valgrind failed: {status}");
    println!("details: callgrind_annotate --threshold=100 {}.1, and so on\n", output.display());
    let mut dumps = (1..).map(|number| instructions(&output, number));
    let mut figures = Vec::new();
    for (name, total) in calls::names().zip(&mut dumps) {
        figures.push((name, total? / calls::ROUNDS));
    }
    for (name, _) in REQUESTS {
        let rounds: Vec<u64> = dumps.by_ref().take(requests::ROUNDS).collect::<Result<_>>()?;
        // Under Valgrind a round takes so long that many also have frames of repair or heartbeats.
        let least = rounds.into_iter().min().context("there are no rounds")?;
        figures.push((format!("request: {name}"), least));
    }
    // A toggle that matches no function is no error for callgrind, and the counts would only fall.
    let last = calls::names().count() + REQUESTS.len() * requests::ROUNDS;
    let last = fs::read_to_string(format!("{}.{last}", output.display()))?;
    let has_counted = |line: &str| line.contains("fn=") && line.ends_with(FRAME_HANDLER);
    ensure!(last.lines().any(has_counted), "{FRAME_HANDLER} was not counted; is it renamed?");
    Ok(figures)
}

/// The instructions in the dump of this number.
fn instructions(output: &Path, number: usize) -> Result<u64> {
    let path = format!("{}.{number}", output.display());
    let text = fs::read_to_string(&path).with_context(|| format!("cannot read {path}"))?;
    let total = text.lines().find_map(|line| line.strip_prefix("totals: ")?.parse::<u64>().ok());
    let total = total.filter(|total| *total > 0);
    total.with_context(|| format!("{path} has no instruction count"))
}
