//! Memory limit for the sessions of this process: as configured, or a share of the memory that the
//! system grants to the process.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Deserializer};

use super::units::{ByteSize, SizeVisitor};
use crate::system;

/// Divides the granted memory by default. The other half is for the embedding program, connections
/// and allocator overhead.
const AUTO_DIVISOR: u64 = 2;

/// Assumed memory in bytes if the system does not report it.
const UNKNOWN_BYTES: u64 = 1 << 30;

/// `limits.memory`: memory limit for the sessions of this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// Half of the memory of the control group or of the machine, whichever is smaller. A
    /// container cannot see a limit on a group around it, such as its pod: set a number then.
    Auto,
    /// This number of bytes.
    Bytes(u64),
}

impl Memory {
    /// The limit in bytes. [`Memory::Auto`] reads it from the system, so call this only once.
    pub fn bytes(self) -> u64 {
        match self {
            Self::Auto => granted_here().unwrap_or_else(assumed) / AUTO_DIVISOR,
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl<'de> Deserialize<'de> for Memory {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(SizeVisitor {
            expected: "\"auto\" or a number of bytes such as \"512MiB\"",
            parse: |text| match text {
                "auto" => Some(Self::Auto),
                _ => text.parse().ok().map(|ByteSize(bytes)| Self::Bytes(bytes)),
            },
        })
    }
}

pub(super) fn granted_here() -> Option<u64> {
    granted(system::memory_bytes(), Path::new("/"))
}

/// The memory that the system grants to this process, in bytes: the smallest of the machine's
/// memory and the limits of its control group and all parent groups. `root` is `/`, except in
/// tests.
fn granted(machine: Option<u64>, root: &Path) -> Option<u64> {
    let text = |path: &Path| fs::read_to_string(root.join(path)).ok();
    let groups = text("proc/self/cgroup".as_ref()).unwrap_or_default();
    groups
        .lines()
        .filter_map(limit_files)
        .flatten()
        // "No limit" is "max" in version 2, and a huge number in version 1.
        .filter_map(|file| text(&file)?.trim().parse().ok())
        .chain(machine)
        .min()
}

fn assumed() -> u64 {
    let limit = (UNKNOWN_BYTES / AUTO_DIVISOR) >> 20;
    tracing::warn!(
        "the system does not report its memory, so sessions get {limit} MiB; set limits.memory"
    );
    UNKNOWN_BYTES
}

/// The files with the limits of a group and its parents. `line` is a line of `/proc/self/cgroup`:
/// `0::/system.slice/a.service` (version 2) or `9:memory:/docker/c0ffee` (version 1).
///
/// Inside a container, the group path may belong to the host. Its files are then missing, and only
/// the limit at the mount point counts.
fn limit_files(line: &str) -> Option<Vec<PathBuf>> {
    let mut parts = line.splitn(3, ':');
    let number = parts.next()?;
    let controllers = parts.next()?;
    let group = parts.next()?;
    let (mount, file) = if number == "0" && controllers.is_empty() {
        ("sys/fs/cgroup", "memory.max")
    } else if controllers.split(',').any(|name| name == "memory") {
        ("sys/fs/cgroup/memory", "memory.limit_in_bytes")
    } else {
        return None;
    };
    let groups = Path::new(group.trim_start_matches('/')).ancestors();
    Some(groups.map(|group| Path::new(mount).join(group).join(file)).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MACHINE: u64 = 16_318_480 * 1024;

    /// The granted memory on a system with these files.
    fn granted_with(files: &[(&str, &str)]) -> Option<u64> {
        let root = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        }
        granted(Some(MACHINE), root.path())
    }

    #[test]
    fn the_machine_counts_where_no_group_is_limited() {
        assert_eq!(granted(None, tempfile::tempdir().unwrap().path()), None);
        assert_eq!(granted_with(&[]), Some(MACHINE));
        let unlimited = [
            ("proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "max\n"),
        ];
        assert_eq!(granted_with(&unlimited), Some(MACHINE));
    }

    #[test]
    fn the_tightest_group_around_the_process_counts() {
        let nested = [
            ("proc/self/cgroup", "0::/a.slice/b.service\n"),
            ("sys/fs/cgroup/a.slice/b.service/memory.max", "4294967296\n"),
            ("sys/fs/cgroup/a.slice/memory.max", "2147483648\n"),
        ];
        assert_eq!(granted_with(&nested), Some(2 << 30));
    }

    #[test]
    fn a_container_sees_its_limit_at_the_mount() {
        let v2 = [("proc/self/cgroup", "0::/\n"), ("sys/fs/cgroup/memory.max", "536870912\n")];
        assert_eq!(granted_with(&v2), Some(512 << 20));
        let v1 = [
            ("proc/self/cgroup", "11:cpu,cpuacct:/docker/c0ffee\n9:memory:/docker/c0ffee\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "268435456\n"),
        ];
        assert_eq!(granted_with(&v1), Some(256 << 20));
    }

    #[test]
    fn version_1_without_a_limit_is_the_machine() {
        let files = [
            ("proc/self/cgroup", "9:memory:/\n"),
            ("sys/fs/cgroup/memory/memory.limit_in_bytes", "9223372036854771712\n"),
        ];
        assert_eq!(granted_with(&files), Some(MACHINE));
    }

    #[test]
    fn other_hierarchies_and_invalid_lines_are_skipped() {
        for line in ["", "1", "4:cpu:/a", "1:name=systemd:/a", "x:y"] {
            assert_eq!(limit_files(line), None, "{line:?}");
        }
    }

    #[test]
    fn the_memory_limit_of_this_machine_is_found() {
        assert!(Memory::Auto.bytes() > 0);
        assert_eq!(Memory::Bytes(7).bytes(), 7);
    }
}
