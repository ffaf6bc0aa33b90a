//! `replica-node cert`: creates the CA of a cluster, and folders with all files that its nodes
//! need. `transport` issues the certificates; this module arranges the files.

mod files;
mod node_config;
mod replace;

use std::path::{Path, PathBuf};
use std::str::FromStr;

use replica::config::ConfigError;
use thiserror::Error;
use transport::issue::{Ca, FileAccess, IssueError, Validity};
use transport::{ClusterName, NodeName, RevocationError};

use crate::cli::{AuthorityArgs, IssueArgs, NodeArgs, OperatorArgs};
use files::NewFiles;
use node_config::NodeConfig;
pub(crate) use replace::{renew, revoke};

const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const TOKEN_KEYS: &str = "token.keys";
const NODE_CERT: &str = "node.pem";
const NODE_KEY: &str = "node.key";

/// Name of the configuration file that `cert node` writes.
pub(crate) const NODE_CONFIG: &str = "node.toml";

/// Why a certificate command failed.
#[derive(Debug, Error)]
pub(crate) enum CertError {
    #[error(
        "{} exists and is never overwritten; choose another --out, or move the file",
        .0.display()
    )]
    Exists(PathBuf),
    #[error("cannot write {}: {source}; choose another --out", path.display())]
    Write { path: PathBuf, source: std::io::Error },
    #[error(
        "cannot read {}: {source}; use the folder that `cert` wrote (for the authority: --ca)",
        path.display()
    )]
    Read { path: PathBuf, source: std::io::Error },
    #[error(
        "--cluster {asked}: the authority in {} is for the cluster {found}; \
         correct the name, or set --ca to that cluster's CA folder",
        ca.display()
    )]
    OtherCluster { asked: ClusterName, found: ClusterName, ca: PathBuf },
    #[error("--member {0} is given twice; list each node once")]
    MemberTwice(NodeName),
    #[error("other nodes need an address to reach {0}; add --member {0}=HOST:PORT")]
    NoAddress(NodeName),
    #[error(
        "{certificate} is not a certificate of cluster {cluster}; pass a certificate file, the \
         folder that `cert node` wrote, or a serial number"
    )]
    NoCertificate { certificate: String, cluster: ClusterName },
    #[error("{}: {source}", path.display())]
    RevocationList { path: PathBuf, source: RevocationError },
    #[error(transparent)]
    Issue(#[from] IssueError),
    /// The names and addresses do not form a valid configuration.
    #[error(transparent)]
    Config(#[from] ConfigError),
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

/// `cert ca`
pub(crate) fn authority(args: &AuthorityArgs) -> Result<String, CertError> {
    let ca = Ca::create(&args.cluster, Validity::days(args.days))?;
    let mut files = NewFiles::new(&args.out);
    files.add(CA_CERT, ca.files().cert_pem.clone(), FileAccess::Public);
    files.add(CA_KEY, ca.files().key_pem.clone(), FileAccess::Secret);
    files.add(TOKEN_KEYS, token_keys(&args.cluster), FileAccess::Secret);
    let written = files.write()?;
    let out = args.out.display();
    Ok(format!(
        "Certificate authority for cluster {}:\n{written}\
         Keep {CA_KEY} where no node can read it: it can issue certificates for new nodes.\n\
         Next, for two nodes on this machine: replica-node cert node --ca {out} --out . \
         --member n1=127.0.0.1:7001 --member n2=127.0.0.1:7002\n",
        args.cluster
    ))
}

/// `cert node`
pub(crate) fn node(args: &NodeArgs) -> Result<String, CertError> {
    let ca = load(&args.issue)?;
    if let Some(name) = &args.name {
        let (written, run) = node_folder(&ca, name, args, &args.issue.out)?;
        return Ok(format!("{written}Next: {run}\n"));
    }
    let (mut written, mut next) = (String::new(), String::new());
    for MemberAddress { name, .. } in &args.members {
        let (files, run) = node_folder(&ca, name, args, &args.issue.out.join(name.as_str()))?;
        written += &files;
        next += &format!("  {run}\n");
    }
    Ok(format!(
        "{written}Next, each in its own terminal:\n{next}\
         Or start your own program with each of the node.toml files.\n"
    ))
}

/// Writes the folder of one node. Returns the list of files, and the command that runs the node.
fn node_folder(
    ca: &Ca,
    name: &NodeName,
    args: &NodeArgs,
    out: &Path,
) -> Result<(String, String), CertError> {
    let config = NodeConfig::new(ca.cluster(), name, args)?;
    let text = config.to_string();
    // Report wrong names and addresses now, not when the node starts.
    replica::Config::from_toml(&text, out)?;
    let token_keys = read(&args.issue.ca.join(TOKEN_KEYS))?;
    let issued = ca.node(name, Validity::days(args.issue.days))?;
    let mut files = NewFiles::new(out);
    files.add(CA_CERT, ca.files().cert_pem.clone(), FileAccess::Public);
    files.add(NODE_CERT, issued.cert_pem, FileAccess::Public);
    files.add(NODE_KEY, issued.key_pem, FileAccess::Secret);
    files.add(TOKEN_KEYS, token_keys, FileAccess::Secret);
    files.add(NODE_CONFIG, text, FileAccess::Public);
    let written = files.write()?;
    let written =
        format!("Node {name} of the cluster {}:\n{written}{}", ca.cluster(), config.advice());
    let path = out.join(NODE_CONFIG);
    Ok((written, format!("replica-node run --config {}", path.display())))
}

/// `cert operator`
pub(crate) fn operator(args: &OperatorArgs) -> Result<String, CertError> {
    let ca = load(&args.issue)?;
    let issued = ca.operator(&args.name, Validity::days(args.issue.days))?;
    let mut files = NewFiles::new(&args.issue.out);
    files.add(CA_CERT, ca.files().cert_pem.clone(), FileAccess::Public);
    files.add(&format!("{}.pem", args.name), issued.cert_pem, FileAccess::Public);
    files.add(&format!("{}.key", args.name), issued.key_pem, FileAccess::Secret);
    let written = files.write()?;
    Ok(format!(
        "Operator {} of the cluster {}:\n{written}\
         Next: replica-node status --node HOST:7001 --as {}\n",
        args.name,
        ca.cluster(),
        args.issue.out.display()
    ))
}

fn load(args: &IssueArgs) -> Result<Ca, CertError> {
    let ca = Ca::load(&args.ca.join(CA_CERT), &args.ca.join(CA_KEY))?;
    match &args.cluster {
        Some(asked) if asked != ca.cluster() => Err(CertError::OtherCluster {
            asked: asked.clone(),
            found: ca.cluster().clone(),
            ca: args.ca.clone(),
        }),
        _ => Ok(ca),
    }
}

fn read(path: &Path) -> Result<String, CertError> {
    std::fs::read_to_string(path)
        .map_err(|source| CertError::Read { path: path.to_owned(), source })
}

fn token_keys(cluster: &ClusterName) -> String {
    format!(
        "# Token cookie keys for cluster {cluster}, the same on every node. One key per line:\n# \
         the first signs, all verify. To replace a key, put a new one before it.\n{}\n",
        replica::config::generate_token_key()
    )
}
