//! Real Tomcats with our session manager, and the web applications of their tests.

use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use tempfile::TempDir;

use crate::process::{self, Process};
use crate::wait::wait_for_within;

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../..");

/// Where Debian installs Tomcat and its examples.
const HOME: &str = "/usr/share/tomcat10";
const EXAMPLES: &str = "/usr/share/tomcat10-examples/examples";

const PACKAGES: &str =
    "Tomcat needs `apt-get install tomcat10 tomcat10-examples default-jdk-headless`";

/// A start takes seconds of processor time, and three Tomcats start at once.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// These save most of the processor time of a process that lives only for a minute.
pub(crate) const JAVA_OPTIONS: &str = "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC -Xmx256m";

const USERS: &str =
    r#"<tomcat-users><user username="ada" password="secret" roles="tomcat"/></tomcat-users>"#;

/// Builds the jar that `cargo x dist` ships.
pub fn build_jar(file: &Path) -> Result<()> {
    let mut build = Command::new(format!("{ROOT}/scripts/packaging/tomcat.sh"));
    process::run(build.arg(file).env("CATALINA_HOME", HOME)).map(drop)
}

/// What all Tomcats of a test share: the jar, the compiled `Shop.java`, and the compiled JSPs.
pub(crate) struct Installation(TempDir);

impl Installation {
    pub(crate) fn build() -> Result<Self> {
        fs::metadata(EXAMPLES).context(PACKAGES)?;
        let folder = tempfile::tempdir()?;
        let path = |name: &str| folder.path().join(name);
        for name in ["lib", "work", "shop/WEB-INF/classes"] {
            fs::create_dir_all(path(name))?;
        }
        build_jar(&path("lib/replica-tomcat.jar"))?;
        fs::copy(source("web.xml"), path("shop/WEB-INF/web.xml"))?;
        let mut javac = Command::new("javac");
        javac.args(["-cp", &format!("{HOME}/lib/*"), "-d"]).arg(path("shop/WEB-INF/classes"));
        process::run(javac.arg(source("Shop.java")))?;
        Ok(Self(folder))
    }

    /// Creates the `CATALINA_BASE` of a Tomcat. It has `/examples`, and `manager` is the line in
    /// its `context.xml`.
    pub(crate) fn create_tomcat(&self, http: SocketAddr, manager: &str) -> Result<Tomcat> {
        let base = self.0.path().join(http.port().to_string());
        let conf = base.join("conf");
        for name in ["conf/Catalina/localhost", "temp", "webapps"] {
            fs::create_dir_all(base.join(name))?;
        }
        for name in ["lib", "work"] {
            symlink(self.0.path().join(name), base.join(name))?;
        }
        for name in ["web.xml", "catalina.properties"] {
            fs::copy(format!("{HOME}/etc/{name}"), conf.join(name)).context(PACKAGES)?;
        }
        fs::copy(source("server.xml"), conf.join("server.xml"))?;
        fs::write(conf.join("tomcat-users.xml"), USERS)?;
        let no_scan = r#"<JarScanner scanClassPath="false"/>"#;
        fs::write(conf.join("context.xml"), format!("<Context>{manager}{no_scan}</Context>"))?;
        let tomcat = Tomcat { http, base, shop: self.0.path().join("shop"), process: None };
        tomcat.deploy("examples", &format!(r#"<Context docBase="{EXAMPLES}"/>"#))?;
        Ok(tomcat)
    }
}

/// One Tomcat. Dropping this kills its process.
pub(crate) struct Tomcat {
    pub(crate) http: SocketAddr,
    base: PathBuf,
    shop: PathBuf,
    process: Option<Process>,
}

impl Tomcat {
    /// Deploys `Shop.java` under a name, with these attributes and children of its `<Context>`.
    pub(crate) fn deploy_shop(&self, name: &str, attributes: &str, children: &str) -> Result<()> {
        let shop = self.shop.display();
        self.deploy(
            name,
            &format!(r#"<Context docBase="{shop}" {attributes}>{children}</Context>"#),
        )
    }

    fn deploy(&self, name: &str, context: &str) -> Result<()> {
        Ok(fs::write(self.base.join(format!("conf/Catalina/localhost/{name}.xml")), context)?)
    }

    /// Starts it without waiting.
    pub(crate) fn spawn(&mut self) -> Result<()> {
        let (host, port) = (self.http.ip(), self.http.port());
        let options = format!("{JAVA_OPTIONS} -Dhttp.host={host} -Dhttp.port={port}");
        let mut command = Command::new(format!("{HOME}/bin/catalina.sh"));
        command.arg("run").env("CATALINA_HOME", HOME).env("CATALINA_BASE", &self.base);
        command.env("CATALINA_OPTS", options).env("LC_ALL", "C.UTF-8");
        self.process = Some(Process::start(&mut command)?);
        Ok(())
    }

    pub(crate) fn wait_until_serving(&self) -> Result<()> {
        let has_started = || self.has_logged("Server startup in").then_some(());
        wait_for_within("Tomcat starts", START_TIMEOUT, POLL_INTERVAL, has_started)
    }

    pub(crate) fn process(&mut self) -> Result<&mut Process> {
        self.process.as_mut().context("Tomcat has not started")
    }

    pub(crate) fn has_logged(&self, text: &str) -> bool {
        self.log().iter().any(|line| line.contains(text))
    }

    /// The log of its latest process, without stack traces.
    pub(crate) fn log(&self) -> Vec<String> {
        let lines = self.process.iter().flat_map(Process::error_lines);
        lines.filter(|line| !line.starts_with('\t')).collect()
    }
}

pub(crate) fn source(name: &str) -> String {
    format!("{ROOT}/cluster-tests/applications/tomcat/{name}")
}
