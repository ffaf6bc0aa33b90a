//! Errors of `node.data_dir`. Only [`OpenStoreError::Io`] still occurs, because Raft needs no disk.
//! The other variants remain for programs that name them.

use std::path::PathBuf;

use protocol::MemberName;
use smol_str::SmolStr;

/// The last format of the Raft directory.
const FORMAT: u16 = 2;

/// Why `node.data_dir` was not opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenStoreError {
    /// Another process uses it. Stop that process, or give each node its own directory.
    #[error("another process uses {directory}; stop it, or give each node its own data_dir")]
    InUse {
        /// The directory.
        directory: PathBuf,
    },
    /// The file is damaged, so the node must not vote with it. Move the directory away; the node
    /// then joins as a new voter.
    #[error(
        "{file} is damaged: {damage}. Move its directory away and start again: the node then joins \
         as a new voter and gets everything from the other voters"
    )]
    Damaged {
        /// The file.
        file: PathBuf,
        /// The damage.
        damage: Corruption,
    },
    /// It belongs to another cluster. Correct the cluster name or the directory.
    #[error(
        "{file} belongs to cluster {found}, but this node is in {expected}; correct data_dir or \
         the cluster name"
    )]
    OtherCluster {
        /// The file.
        file: PathBuf,
        /// Cluster in the file.
        found: SmolStr,
        /// Cluster of this node.
        expected: SmolStr,
    },
    /// It belongs to another node: it was copied, or the node has a certificate with a new name.
    /// Give this node its own directory.
    #[error(
        "{directory} belongs to node {found}, this node is {expected}; set another data_dir, or \
         move this directory away: the node then joins as a new voter"
    )]
    OtherNode {
        /// The directory.
        directory: PathBuf,
        /// Node in the file.
        found: MemberName,
        /// This node.
        expected: MemberName,
    },
    /// Another release wrote it. Run that release, or move the directory away.
    #[error(
        "{file} has format {found}, this release reads {FORMAT}; run the release that wrote it, or \
         move its directory away: the node then joins as a new voter"
    )]
    UnknownFormat {
        /// The file.
        file: PathBuf,
        /// Format version of the file.
        found: u16,
    },
    /// The operating system refused access: permissions, space, or a broken disk.
    #[error("cannot open {file}: {source}")]
    Io {
        /// The file.
        file: PathBuf,
        /// The system's error.
        source: std::io::Error,
    },
}

/// Damage in a Raft directory.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Corruption {
    /// The database rejects the file.
    #[error("the database is damaged ({0})")]
    Database(SmolStr),
    /// A mandatory record is missing.
    #[error("record {0} is missing")]
    MissingRecord(&'static str),
    /// A record has a wrong checksum.
    #[error("record {0} has a wrong checksum")]
    ChangedRecord(SmolStr),
    /// Log entries before this index are missing.
    #[error("log entries before index {0} are missing")]
    LogGap(u64),
    /// An entry has an earlier term than its predecessor.
    #[error("log entry {0} has an earlier term than the one before it")]
    LogOrder(u64),
    /// The log ends before an index that was committed or purged.
    #[error("the log ends before index {0}")]
    LogTooShort(u64),
    /// The vote has an earlier term than the log.
    #[error("the vote is older than the log")]
    OldVote,
    /// The file is older than the latest commit of this directory.
    #[error("it ends at commit {found}, but commit {written} was written")]
    RolledBack {
        /// Latest commit in the file.
        found: u64,
        /// Latest commit according to the witness.
        written: u64,
    },
}
