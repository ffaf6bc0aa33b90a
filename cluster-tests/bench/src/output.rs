//! Writes the results of a benchmark: to the terminal, to files, and to the manual.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};
use clap::Args;

const END: &str = "<!-- end -->\n";

/// The pages in `docs` that have tables of results.
const PAGES: [&str; 2] = ["reference/performance.md", "internals/benchmarks.md"];

/// The results of one command.
pub struct Results {
    /// Tables.
    pub markdown: String,
    /// All figures.
    pub json: serde_json::Value,
    /// A chart.
    pub svg: String,
}

/// Where the results go.
#[derive(Debug, Args)]
#[command(about = None, long_about = None)]
pub struct Output {
    /// Output folder
    #[arg(long, value_name = "FOLDER", default_value = "target/bench")]
    out: PathBuf,
    /// Also write the results into the manual
    #[arg(long)]
    record: bool,
}

impl Output {
    /// Prints and writes the results of `cargo x bench COMMAND`.
    ///
    /// # Errors
    /// A file cannot be written, or no page has a marker for the command.
    pub fn write(&self, command: &str, results: &Results) -> Result<()> {
        let Results { markdown, json, svg } = results;
        println!("{markdown}");
        self.create_folder()?;
        let base = self.out.join(command);
        for (extension, text) in [("md", markdown), ("json", &format!("{json:#}\n")), ("svg", svg)]
        {
            write(&base.with_extension(extension), text)?;
        }
        println!("written to {}.md, .json and .svg", base.display());
        if !self.record {
            return Ok(());
        }
        let chart = in_manual(&format!("images/{command}.svg"));
        if chart.exists() {
            write(&chart, svg)?;
        }
        record(&format!("cargo x bench {command} --record"), markdown)
    }

    /// Prints and writes a further table of a command, which has its own place in the manual.
    ///
    /// # Errors
    /// Same as [`write`](Self::write).
    pub fn write_part(&self, command: &str, part: &str, markdown: &str) -> Result<()> {
        println!("{markdown}");
        self.create_folder()?;
        write(&self.out.join(format!("{command}-{part}.md")), markdown)?;
        if self.record {
            record(&format!("cargo x bench {command} --record: {part}"), markdown)?;
        }
        Ok(())
    }

    fn create_folder(&self) -> Result<()> {
        std::fs::create_dir_all(&self.out)
            .with_context(|| format!("cannot create {}", self.out.display()))
    }
}

fn in_manual(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs").join(file)
}

/// Replaces the tables between the comment `marker` and the next [`END`].
fn record(marker: &str, markdown: &str) -> Result<()> {
    let begin = format!("<!-- {marker} -->\n");
    let release = env!("CARGO_PKG_VERSION");
    let tables = format!("{markdown}\nMeasured with release {release} on {}.\n", machine());
    for page in PAGES.map(in_manual) {
        if let Some(new) = replace(&std::fs::read_to_string(&page)?, &begin, &tables) {
            return write(&page, &new);
        }
    }
    bail!("the manual has no table for `{marker}`: leave out --record")
}

/// The processor, the number of cores that this process may use, and the system.
fn machine() -> String {
    let cpuinfo = std::fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or(std::env::consts::ARCH, |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    format!("{model}, {cores} cores, {}", std::env::consts::OS)
}

fn write(path: &Path, text: &str) -> Result<()> {
    std::fs::write(path, text).with_context(|| format!("cannot write {}", path.display()))
}

fn replace(document: &str, begin: &str, results: &str) -> Option<String> {
    let (before, rest) = document.split_once(begin)?;
    let (_, after) = rest.split_once(END)?;
    Some([before, begin, "\n", results, "\n", END, after].concat())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_results_of_the_command_change() {
        let document = |text| format!("a\n<!-- x -->\n{text}{END}b\n<!-- y -->\nold\n{END}");
        let replaced = replace(&document("old\n"), "<!-- x -->\n", "new\n");
        assert_eq!(replaced, Some(document("\nnew\n\n")));
        assert_eq!(replace("a", "<!-- x -->\n", "new"), None);
    }
}
