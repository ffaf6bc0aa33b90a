//! Starts the programs in `applications/`, which keep their sessions in Redis.

use std::net::{SocketAddr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, Result};
use clap::ValueEnum;

use crate::ports::free_tcp_ports;
use crate::process::Process;
use crate::wait::wait_for_within;

pub(crate) const ROOT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/..");

/// Where Debian installs the modules of Node.js.
pub(crate) const NODE_MODULES: &str = "/usr/share/nodejs";

/// Rails takes seconds of processor time to start.
const START_TIMEOUT: Duration = Duration::from_secs(180);

const POLL_INTERVAL: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Application {
    Flask,
    Django,
    DjangoRedis,
    Fastapi,
    Php,
    PhpStrict,
    PhpLocks,
    Laravel,
    Symfony,
    Rails,
    Express,
    TowerSessions,
    ActixSession,
}

/// Running instances of an application. Dropping this kills them.
pub struct Instances {
    pub addresses: Vec<SocketAddr>,
    processes: Vec<Process>,
    /// Their working directory.
    _folder: tempfile::TempDir,
}

impl Application {
    pub fn name(self) -> String {
        self.to_possible_value().map_or_else(String::new, |value| value.get_name().to_owned())
    }

    /// Starts one instance for each address of a Redis, and waits until they listen.
    pub fn start(self, stores: &[SocketAddr]) -> Result<Instances> {
        let blocks = self.documented_setup()?;
        Instances::start(stores, |http, store| {
            let mut command = self.command(http);
            for (number, block) in blocks.iter().enumerate() {
                let block = with_require(block).replace("6379", &store.port().to_string());
                let block = block.replace("127.0.0.1", &store.ip().to_string());
                command.env(format!("SETUP_{number}"), block);
            }
            command
        })
    }

    /// The code blocks of its section in the manual.
    fn documented_setup(self) -> Result<Vec<&'static str>> {
        let blocks = self.documentation()?.split("```").skip(1).step_by(2);
        Ok(blocks.filter_map(|block| Some(block.split_once('\n')?.1)).collect())
    }

    /// The value that its section in the manual gives for a setting of the nodes.
    pub(crate) fn documented_setting(self, key: &str) -> Result<Option<&'static str>> {
        let section = self.documentation()?;
        let Some((_, rest)) = section.split_once(&format!("`{key} = \"")) else { return Ok(None) };
        let (value, _) = rest.split_once('"').context("the value has no closing quote")?;
        Ok(Some(value))
    }

    /// PHP's own server takes one request at a time.
    pub(crate) const fn is_php(self) -> bool {
        matches!(self, Self::Php | Self::PhpStrict | Self::PhpLocks | Self::Laravel | Self::Symfony)
    }

    /// Its section in the manual, which is empty for the Rust applications.
    fn documentation(self) -> Result<&'static str> {
        const PAGE: &str = include_str!("../../../docs/use/other-languages.md");
        let heading = match self {
            Self::Flask => "Flask",
            Self::Django | Self::DjangoRedis => "Django",
            Self::Fastapi => "FastAPI",
            Self::Php | Self::PhpStrict | Self::PhpLocks | Self::Laravel | Self::Symfony => "PHP",
            Self::Rails => "Rails",
            Self::Express => "Express",
            Self::TowerSessions | Self::ActixSession => return Ok(""),
        };
        let section = PAGE.split("\n### ").find(|section| section.starts_with(heading));
        section.with_context(|| format!("the manual has no section {heading}"))
    }

    fn command(self, http: SocketAddr) -> Command {
        let http = http.to_string();
        let python = tools().join("python/bin/python");
        let rust = tools().with_file_name("debug").join("rust-apps");
        let file = |name: &str| format!("{ROOT}/applications/{name}");
        let with = |program: &Path, arguments: &[&str]| {
            let mut command = Command::new(program);
            command.args(arguments).env("NODE_PATH", NODE_MODULES);
            command
        };
        let php = |name: &str, setting: &str| {
            with("php".as_ref(), &["-d", setting, "-q", "-S", &http, &file(name)])
        };
        let django = |backend| with(&python, &[&file("django_app.py"), backend]);
        match self {
            Self::Flask => with(&python, &[&file("flask_app.py")]),
            Self::Django => django("django.core.cache.backends.redis.RedisCache"),
            Self::DjangoRedis => django("django_redis.cache.RedisCache"),
            Self::Fastapi => with(&python, &[&file("fastapi_app.py")]),
            Self::Php => php("php_app.php", "session.use_strict_mode=0"),
            Self::PhpStrict => php("php_app.php", "session.use_strict_mode=1"),
            Self::PhpLocks => {
                let mut command = php("php_app.php", "session.use_strict_mode=0");
                command.env("LOCKS", "1");
                command
            }
            Self::Laravel => php("laravel_app.php", "error_log=/dev/stderr"),
            Self::Symfony => php("symfony_app.php", "error_log=/dev/stderr"),
            Self::Rails => with("ruby".as_ref(), &[&file("rails_app.rb")]),
            Self::Express => with("node".as_ref(), &[&file("express_app.js")]),
            Self::TowerSessions | Self::ActixSession => with(&rust, &[&self.name()]),
        }
    }
}

/// Node.js looks for a module in `NODE_PATH` only if the program requires it.
pub(crate) fn with_require(block: &str) -> String {
    block.replace(
        r#"import { createClient } from "redis";"#,
        r#"const { createClient } = require("redis");"#,
    )
}

impl Instances {
    /// Starts a program for each address of a Redis. `command_for` takes its own address and that one.
    pub(crate) fn start(
        stores: &[SocketAddr],
        command_for: impl Fn(SocketAddr, SocketAddr) -> Command,
    ) -> Result<Self> {
        let folder = tempfile::tempdir()?;
        let addresses = free_tcp_ports(stores.len())?;
        let mut processes = Vec::new();
        for (http, store) in addresses.iter().zip(stores) {
            let mut command = command_for(*http, *store);
            for (name, address) in [("HTTP", http), ("REDIS", store)] {
                command.env(format!("{name}_HOST"), address.ip().to_string());
                command.env(format!("{name}_PORT"), address.port().to_string());
            }
            let started = Process::start(command.current_dir(&folder));
            processes.push(started.context("`cargo x applications` installs what is needed")?);
        }
        for (http, process) in addresses.iter().zip(&processes) {
            let connect = || TcpStream::connect(http).ok();
            wait_for_within("the application listens", START_TIMEOUT, POLL_INTERVAL, connect)
                .with_context(|| process.errors())?;
        }
        Ok(Self { addresses, processes, _folder: folder })
    }

    /// The last lines that they have logged.
    pub fn errors(&self) -> String {
        self.processes.iter().map(Process::errors).collect()
    }
}

/// Where `scripts/applications.sh` installs.
pub(crate) fn tools() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR");
    target.map_or_else(|| Path::new(ROOT).join("../target"), PathBuf::from).join("tools")
}
