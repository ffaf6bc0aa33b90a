//! Faults of the operating system for single nodes: slow disks, wrong clocks and DNS. A small
//! C library (`system_faults.c`), preloaded into the node, replaces functions of the C library. It
//! needs Linux and a C compiler, but no privileges.

use std::fs::{File, OpenOptions};
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use anyhow::{Context as _, Result};

use crate::cluster::{Cluster, SEEDS, node_name};
use crate::process;

const SOURCE: &str = include_str!("system_faults.c");

/// The size of `struct faults`.
const BYTES: u64 = 16;

/// The faults of one node. They can change while it runs.
#[derive(Debug)]
pub(crate) struct SystemFaults(File);

impl SystemFaults {
    /// Prepares every node of a cluster that has not started yet.
    pub(crate) fn prepare(cluster: &mut Cluster) -> Result<Vec<Self>> {
        let (source, library) = (cluster.path("faults.c"), cluster.path("faults.so"));
        std::fs::write(&source, SOURCE)?;
        let mut compiler = Command::new("cc");
        compiler.args(["-shared", "-fPIC", "-O1", "-o"]).arg(&library).arg(&source).arg("-ldl");
        process::run(&mut compiler).context("cannot compile system_faults.c with `cc`")?;
        let nodes = 0..cluster.node_count();
        let prepare = |node| {
            let path = cluster.path(&format!("faults-{}", node_name(node)));
            let file = OpenOptions::new().read(true).write(true).create_new(true).open(&path)?;
            file.set_len(BYTES)?;
            let variables = [("LD_PRELOAD", &library), ("SYSTEM_FAULTS", &path)];
            let variables = variables.map(|(key, path)| (key, path.display().to_string()));
            cluster.set_variables(node, variables);
            Ok(Self(file))
        };
        nodes.map(prepare).collect()
    }

    /// Delays each sync of a file.
    pub(crate) fn set_sync_delay(&self, delay: Duration) -> Result<()> {
        let delay_ms = i64::try_from(delay.as_millis())?;
        Ok(self.0.write_all_at(&delay_ms.to_ne_bytes(), 0)?)
    }

    /// Shifts the wall clock by whole seconds, so that it shows `shown` at the real time `real`.
    pub(crate) fn shift_wall_clock(&self, real: SystemTime, shown: SystemTime) -> Result<()> {
        let seconds = |time: SystemTime| -> Result<i64> {
            Ok(time.duration_since(UNIX_EPOCH)?.as_secs().try_into()?)
        };
        Ok(self.0.write_all_at(&(seconds(shown)? - seconds(real)?).to_ne_bytes(), 8)?)
    }
}

/// One DNS name for the nodes of a cluster whose nodes have one port.
#[derive(Debug, Clone)]
pub(crate) struct Dns(PathBuf);

impl Dns {
    /// Makes the name the only seed of a cluster that has not started yet. It has no address so far.
    pub(crate) fn prepare(cluster: &mut Cluster) -> Result<Self> {
        SystemFaults::prepare(cluster)?;
        let path = cluster.path("dns");
        for node in 0..cluster.node_count() {
            let seed = format!("nodes.test:{}", cluster.quic(node).port());
            let file = path.display().to_string();
            cluster.set_variables(node, [(SEEDS, seed), ("SYSTEM_FAULTS_DNS", file)]);
        }
        Ok(Self(path))
    }

    /// After `delay`, the name resolves to these nodes.
    pub(crate) fn publish(
        &self,
        cluster: &Cluster,
        nodes: &[usize],
        delay: Duration,
    ) -> Result<()> {
        let lines: Vec<String> =
            nodes.iter().map(|node| cluster.quic(*node).ip().to_string()).collect();
        let new = tempfile::NamedTempFile::new_in(cluster.path(""))?;
        std::fs::write(&new, lines.join("\n"))?;
        let path = self.0.clone();
        let publisher = std::thread::spawn(move || {
            std::thread::sleep(delay);
            // It fails only if the cluster is gone.
            let _ = new.persist(path);
        });
        if delay.is_zero() {
            publisher.join().expect("renaming a file does not panic");
        }
        Ok(())
    }
}
