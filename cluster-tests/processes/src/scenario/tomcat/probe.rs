//! Runs `applications/tomcat/probe`, which compares our manager with `DeltaManager`.
//!
//! `TOMCAT_JARS` is what the names of a Tomcat's jars begin with in Debian's packages, and `JAVA`
//! is the program that runs them.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};

use crate::cluster::{Credentials, Nodes as _, Setup};
use crate::compat::LATEST_RELEASE;
use crate::ports::free_tcp_ports;
use crate::process;
use crate::scenario::load_test::start_founders;
use crate::scenario::{ScenarioReport, ScenarioRun};
use crate::tomcat::{JAVA_OPTIONS, ROOT, build_jar, source};

/// The probe uses the first two.
const NODES: usize = 3;

const DEFAULT_JARS: &str = "/usr/share/java/tomcat10";
const LIBRARIES: &str = "annotations-api api catalina catalina-ha coyote jaspic-api jni juli servlet-api tribes util util-scan";

/// What builds the jar of the latest release.
const OLD_FILES: [&str; 4] =
    ["crates/tomcat", "scripts/packaging/tomcat.sh", "LICENSE-APACHE", "LICENSE-MIT"];

pub(in crate::scenario) fn probe(run: &ScenarioRun<'_>) -> Result<ScenarioReport> {
    let jars = env::var("TOMCAT_JARS").unwrap_or_else(|_| DEFAULT_JARS.to_owned());
    let java = env::var("JAVA").unwrap_or_else(|_| "java".to_owned());
    let folder = tempfile::tempdir()?;
    let folder = folder.path();

    run.status.step("compiling");
    let jar = folder.join("replica-tomcat.jar");
    let has_javax = jars.ends_with("tomcat9");
    if has_javax {
        let script = format!("{ROOT}/scripts/packaging/tomcat.sh");
        process::run(Command::new(script).arg(&jar).arg(&jars))?;
    } else {
        build_jar(&jar)?;
    }
    let mut old_jar = None;
    if jars == DEFAULT_JARS && java == "java" {
        old_jar = Some(build_old_jar(&folder.join("released"))?);
    }
    let mut class_path = folder.display().to_string();
    for library in LIBRARIES.split(' ') {
        class_path = format!("{class_path}:{jars}-{library}.jar");
    }
    compile(folder, &class_path, if has_javax { "javax" } else { "jakarta" })?;

    run.status.step("probing");
    // The harness reads `/status.json`.
    let variables = &[("REPLICA__APP__CONTRACT", "true")];
    let setup = Setup { variables, credentials: Credentials::Secret, ..Setup::default() };
    let mut cluster = run.prepare(NODES, setup)?;
    let ports: Vec<String> = free_tcp_ports(NODES)?.iter().map(ToString::to_string).collect();
    for (node, port) in ports.iter().enumerate() {
        cluster.set_variables(node, [("REPLICA__RESP__LISTEN", port.clone())]);
    }
    start_founders(&mut cluster, NODES)?;
    let mut probe = Command::new(&java);
    probe.arg(format!("-DfirstNode={}", cluster.process(0)?.id()));
    probe.arg(format!("-DsecondHttp={}", cluster.http(1)));
    probe.arg(format!("-Drecorded={}", source("recorded")));
    probe.args(JAVA_OPTIONS.split(' ')).args(["-cp", &class_path, "Probe"]);
    probe.arg(folder).arg(jar).args(&ports[..2]).args(old_jar);
    let output = probe.output().with_context(|| format!("cannot run {java}"))?;

    let mut report = run.new_report();
    let results = String::from_utf8_lossy(&output.stdout);
    if output.status.success() {
        report.note(results.lines().last().context("the probe has printed nothing")?.to_owned());
    } else {
        report.fail(format!("{}\n{results}", String::from_utf8_lossy(&output.stderr)));
    }
    Ok(report)
}

fn build_old_jar(folder: &Path) -> Result<PathBuf> {
    fs::create_dir(folder)?;
    let archive = folder.join("old.tar");
    let mut git = Command::new("git");
    git.args(["-C", ROOT, "archive", "--output"]).arg(&archive).arg(LATEST_RELEASE).args(OLD_FILES);
    process::run(&mut git).context("in a shallow clone, run `git fetch --unshallow`")?;
    process::run(Command::new("tar").arg("-xf").arg(&archive).current_dir(folder))?;
    let jar = folder.join("released.jar");
    let mut build = Command::new(folder.join("scripts/packaging/tomcat.sh"));
    process::run(build.arg(&jar).env_remove("CATALINA_HOME"))?;
    Ok(jar)
}

/// Compiles the probe for the package in which this Tomcat has the Servlet API.
fn compile(folder: &Path, class_path: &str, package: &str) -> Result<()> {
    let mut javac = Command::new("javac");
    javac.args(["--release", "11", "-cp", class_path, "-d"]).arg(folder);
    for file in fs::read_dir(source("probe"))? {
        let file = file?;
        if package != "javax" && file.file_name() == "Tomcat9Principal.java" {
            continue;
        }
        let text = fs::read_to_string(file.path())?;
        let copy = folder.join(file.file_name());
        fs::write(&copy, text.replace("import jakarta.", &format!("import {package}.")))?;
        javac.arg(copy);
    }
    process::run(&mut javac).map(drop)
}
