//! The commands and their arguments.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand, ValueEnum};
use clap_complete::Shell;
use transport::{ClusterName, NodeName};

/// Default validity of certificates in days: of a CA, and of issued certificates.
const AUTHORITY_DAYS: u16 = 3650;
const CERTIFICATE_DAYS: u16 = 365;

/// Maximum number of nodes that fit into the picture.
const DEMO_NODES_MAX: u8 = 9;

pub(crate) const PROGRAM: &str = "replica-node";

/// Replicated sessions for web services
#[derive(Debug, Parser)]
#[command(name = PROGRAM, version, about, propagate_version = true)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Start a cluster on this machine, with a page to try it in a browser
    Demo(DemoArgs),
    /// Print a new secret for a cluster, the value of REPLICA__CLUSTER__SECRET
    Secret,
    /// Run one node
    Run(RunArgs),
    /// Check a configuration and all files it names, and print the effective settings
    Check(ConfigArgs),
    /// Check whether a running node can serve every session; status 0 if it can
    Health(HealthArgs),
    /// Create and revoke certificates
    #[command(subcommand)]
    Cert(CertCommand),
    /// Show the state of a node and its cluster
    Status(OperateArgs),
    /// List the members, remove one, or recover the cluster
    Members(MembersArgs),
    /// List, end and count sessions, or explain why one has ended
    Sessions(SessionsArgs),
    /// Change how many nodes keep each session, on the running cluster
    #[command(name = "mode")]
    Mode(ModeArgs),
    /// Make a node hand over its data, leave the cluster and exit
    Drain(DrainArgs),
    /// After a stop of all nodes, restore the sessions although the log of a node is lost
    Restore(RestoreArgs),
    /// Take over the keys of the Redis in resp.move_from, and stop using it. Run it beside one node
    MoveIn(crate::run::MoveInArgs),
    /// Write all keys into the Redis in resp.move_from or resp.move_to, and pass all commands there.
    /// Run it beside one node
    MoveBack(crate::run::MoveBackArgs),
    /// Write a completion script for your shell to standard output
    Completions {
        /// The shell
        shell: Shell,
    },
}

/// The node to connect to, and the operator's secret or certificate.
#[derive(Debug, Args)]
pub(crate) struct OperateArgs {
    /// Address of the node (QUIC, UDP). Default: node.listen of the configuration, else
    /// 127.0.0.1:7001
    #[arg(long, global = true, value_name = "HOST:PORT")]
    pub(crate) node: Option<String>,
    /// Folder that `cert operator` wrote. Default: the secret of the configuration, such as
    /// REPLICA__CLUSTER__SECRET, else the folder "operator"
    #[arg(long = "as", global = true, value_name = "DIR")]
    pub(crate) certificate: Option<PathBuf>,
    /// Configuration file of the node; variables override it. Default: node.toml if it exists, else
    /// only the variables
    #[arg(long, global = true, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Cluster name, to check that the certificate belongs to it
    #[arg(long, global = true, value_name = "NAME")]
    pub(crate) cluster: Option<ClusterName>,
    /// Write JSON
    #[arg(long, global = true)]
    pub(crate) json: bool,
}

/// Arguments of `members`.
#[derive(Debug, Args)]
pub(crate) struct MembersArgs {
    #[command(flatten)]
    pub(crate) operate: OperateArgs,
    #[command(subcommand)]
    pub(crate) command: Option<MembersCommand>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum MembersCommand {
    /// Remove a node that is gone: a member, or a node that the members report as missing
    Remove {
        /// Its name, or its address
        name: String,
        /// Remove it even if sessions are lost that no other node has
        #[arg(long)]
        accept_loss: bool,
    },
    /// Recover the cluster from this node, after the majority of the voters is lost permanently
    Recover {
        /// Recover; without this flag, only explain the consequences
        #[arg(long)]
        yes: bool,
    },
}

/// Arguments of `sessions`.
#[derive(Debug, Args)]
pub(crate) struct SessionsArgs {
    #[command(flatten)]
    pub(crate) operate: OperateArgs,
    #[command(subcommand)]
    pub(crate) command: SessionsCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum SessionsCommand {
    /// List the sessions of a user, the latest first, or the keys of the Redis port
    List(UserArgs),
    /// Sign a user out, or delete keys of the Redis port, on all nodes
    End {
        #[command(flatten)]
        user: UserArgs,
        /// End only this session; `sessions list` shows the handles
        #[arg(long, value_name = "HANDLE", allow_hyphen_values = true)]
        handle: Option<String>,
        /// Delete all keys that --keys selects
        #[arg(long, conflicts_with_all = ["name", "handle"])]
        yes: bool,
    },
    /// After a breach: end all sessions and refresh tokens, and delete all keys of the Redis port
    EndEverybody(EverybodyArgs),
    /// Count the sessions of the whole cluster
    Count,
    /// Read a Cookie header or a handle from standard input, and say what became of its session
    Explain,
    /// List ended sessions with time and cause, for up to 7 days since the nodes started
    Ended {
        /// The user; without it, read a Cookie header, the name of a key or a handle from standard
        /// input
        #[arg(long, value_name = "NAME")]
        user: Option<String>,
        /// The namespace of the application, if it uses one
        #[arg(long, value_name = "NAME", requires = "user")]
        namespace: Option<String>,
    },
}

/// Arguments of `sessions end-everybody`.
#[derive(Debug, Args)]
pub(crate) struct EverybodyArgs {
    /// Do not ask first; needed without a terminal
    #[arg(long)]
    pub(crate) yes: bool,
    /// Keep the keys of the Redis port, and so the sessions in them
    #[arg(long)]
    pub(crate) keep_keys: bool,
}

/// A user of an application, or keys of the Redis port.
#[derive(Debug, Args)]
pub(crate) struct UserArgs {
    /// The name with which the application has signed the user in
    #[arg(long = "user", value_name = "NAME", required_unless_present = "keys")]
    pub(crate) name: Option<String>,
    /// Instead of a user: the keys of the Redis port, or those with a prefix such as sess:
    #[arg(long, value_name = "PREFIX", num_args = 0..=1, default_missing_value = "")]
    #[arg(conflicts_with_all = ["name", "namespace"])]
    pub(crate) keys: Option<String>,
    /// The namespace of the application, if it uses one
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
}

/// Arguments of `mode`.
#[derive(Debug, Args)]
pub(crate) struct ModeArgs {
    /// "all-to-all": every node keeps every session; "primary-backup": one node and its backups
    #[arg(value_name = "MODE")]
    pub(crate) word: String,
    /// Number of backups per session, for "primary-backup"
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub(crate) backups: u64,
    /// How long to wait until all sessions have moved
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) operate: OperateArgs,
}

/// Arguments of `drain`.
#[derive(Debug, Args)]
pub(crate) struct DrainArgs {
    /// Only say whether it is safe to stop the node now; status 0 if it is
    #[arg(long, conflicts_with = "accept_loss")]
    pub(crate) check: bool,
    /// Drain the node even if sessions are lost
    #[arg(long)]
    pub(crate) accept_loss: bool,
    #[command(flatten)]
    pub(crate) operate: OperateArgs,
}

/// Arguments of `restore`.
#[derive(Debug, Args)]
pub(crate) struct RestoreArgs {
    /// Restore; without this flag, only explain the consequences
    #[arg(long)]
    pub(crate) yes: bool,
    /// How long to wait until all sessions are back
    #[arg(long, value_name = "TIME", default_value = "5m", value_parser = humantime::parse_duration)]
    pub(crate) wait: Duration,
    #[command(flatten)]
    pub(crate) operate: OperateArgs,
}

/// Arguments of `demo`.
#[derive(Debug, Args)]
pub(crate) struct DemoArgs {
    /// Number of nodes
    #[arg(long, value_name = "N", default_value_t = 3,
          value_parser = clap::value_parser!(u8).range(1..=i64::from(DEMO_NODES_MAX)))]
    pub(crate) nodes: u8,
    /// "all-to-all": every node keeps every session; "primary-backup": two nodes keep each one
    #[arg(long = "mode", value_name = "MODE", default_value = "all-to-all")]
    pub(crate) replication: String,
    /// Port of the page; the nodes use the following ports. Default: 8080 if it is free, and any
    /// free ports for the nodes
    #[arg(long, value_name = "PORT", value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) http: Option<u16>,
}

/// Arguments of `run`.
#[derive(Debug, Args)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) config: ConfigArgs,
    /// Format of log lines; the variable RUST_LOG selects which are written
    #[arg(long, value_enum, ignore_case = true, default_value_t = LogFormat::Text)]
    pub(crate) log: LogFormat,
    /// Exit when standard input is closed, so that no node outlives the program that started it
    #[arg(long)]
    pub(crate) end_with_stdin: bool,
}

/// Format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum LogFormat {
    /// Readable text
    Text,
    /// One JSON object per line
    Json,
}

/// A configuration file.
#[derive(Debug, Args)]
pub(crate) struct ConfigArgs {
    /// Configuration file; variables such as REPLICA__APP__HTTP override it. Default: node.toml if
    /// it exists, else only the variables
    #[arg(long = "config", value_name = "FILE")]
    pub(crate) path: Option<PathBuf>,
}

/// The node that `health` checks.
#[derive(Debug, Args)]
pub(crate) struct HealthArgs {
    /// HTTP address of the node
    #[arg(long, value_name = "ADDR", value_parser = local_address, conflicts_with = "config")]
    pub(crate) http: Option<SocketAddr>,
    /// Configuration file of the node, instead of its address. Default: node.toml if it exists,
    /// else the variables, else the local ports 7001 and 8080
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Subcommand)]
pub(crate) enum CertCommand {
    /// Create the CA and the token keys of a new cluster
    Ca(AuthorityArgs),
    /// Create a folder with all files that a node needs, or one for each node
    Node(NodeArgs),
    /// Create an operator's certificate, for status, sessions, members, mode and drain
    Operator(OperatorArgs),
    /// Replace the certificate and key of a node; its name and configuration stay
    Renew(RenewArgs),
    /// Revoke a certificate whose key was stolen
    Revoke(RevokeArgs),
}

/// Arguments of `cert ca`.
#[derive(Debug, Args)]
pub(crate) struct AuthorityArgs {
    /// Name of the cluster, a DNS label
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: ClusterName,
    /// Folder to write into
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Validity of the CA
    #[arg(long, value_name = "DAYS", default_value_t = AUTHORITY_DAYS,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
}

/// Arguments that all issued certificates have in common.
#[derive(Debug, Args)]
pub(crate) struct IssueArgs {
    /// Folder that `cert ca` wrote
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) ca: PathBuf,
    /// Folder to write into
    #[arg(long, value_name = "DIR")]
    pub(crate) out: PathBuf,
    /// Cluster name, to check that it is the right CA
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<ClusterName>,
    /// Validity of the certificate
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
}

/// Arguments of `cert node`.
#[derive(Debug, Args)]
pub(crate) struct NodeArgs {
    /// Name of the node, a DNS label. Without it, each --member gets a folder in --out
    #[arg(required_unless_present = "members")]
    pub(crate) name: Option<NodeName>,
    #[command(flatten)]
    pub(crate) issue: IssueArgs,
    /// Address on which the node listens for other nodes (UDP)
    #[arg(long, value_name = "ADDR", value_parser = local_address, requires = "name")]
    pub(crate) listen: Option<SocketAddr>,
    /// Name and address of a node that starts with this one, including itself. Repeat it for each
    /// node, and use the same list for all. Nodes that join later need only some of the addresses
    #[arg(long = "member", value_name = "NAME=HOST:PORT")]
    pub(crate) members: Vec<MemberAddress>,
    /// Fix the members to those given: no node can join later, and every node keeps every session
    #[arg(long)]
    pub(crate) fixed: bool,
    /// "all-to-all": every node keeps every session; "primary-backup": two nodes keep each one
    #[arg(long, value_name = "MODE", default_value = "all-to-all")]
    pub(crate) mode: String,
    /// HTTP address of `replica-node run`. Default: 127.0.0.1:8080, and the following ports for
    /// other members on the same host
    #[arg(long, value_name = "ADDR", value_parser = local_address, requires = "name")]
    pub(crate) http: Option<SocketAddr>,
}

/// Arguments of `cert operator`.
#[derive(Debug, Args)]
pub(crate) struct OperatorArgs {
    /// Name of the operator, a DNS label
    pub(crate) name: NodeName,
    #[command(flatten)]
    pub(crate) issue: IssueArgs,
}

/// Arguments of `cert renew`.
#[derive(Debug, Args)]
pub(crate) struct RenewArgs {
    /// Folder of the node, which `cert node` wrote
    #[arg(value_name = "DIR")]
    pub(crate) folder: PathBuf,
    /// Folder that `cert ca` wrote
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) ca: PathBuf,
    /// Validity of the new certificate
    #[arg(long, value_name = "DAYS", default_value_t = CERTIFICATE_DAYS,
          value_parser = clap::value_parser!(u16).range(1..))]
    pub(crate) days: u16,
}

/// Arguments of `cert revoke`.
#[derive(Debug, Args)]
pub(crate) struct RevokeArgs {
    /// The certificate: its file, the folder of its node, or its serial number
    #[arg(value_name = "CERTIFICATE")]
    pub(crate) certificate: String,
    /// Folder that `cert ca` wrote
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) ca: PathBuf,
}

fn local_address(text: &str) -> Result<SocketAddr, &'static str> {
    replica::config::local_address(text)
        .ok_or("expected an IP address or localhost, and a port, such as 127.0.0.1:8080")
}

/// `--member NAME=HOST:PORT`. The address is checked as part of the configuration.
#[derive(Debug, Clone)]
pub(crate) struct MemberAddress {
    pub(crate) name: NodeName,
    pub(crate) address: String,
}

impl FromStr for MemberAddress {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (name, address) =
            text.split_once('=').ok_or("expected NAME=HOST:PORT, such as n1=10.0.0.1:7001")?;
        let name = name.parse().map_err(|error| format!("{error}"))?;
        Ok(Self { name, address: address.to_owned() })
    }
}
