//! `replica-node cert`: creates the CA of a cluster, and folders with all files that its nodes
//! need. `transport` issues the certificates; this module arranges the files.

mod files;
mod node_config;
mod replace;

use std::io;
use std::path::Path;

use transport::issue::FileAccess::{Public, Secret};
use transport::issue::{Ca, Validity};
use transport::{ClusterName, NodeName};

use crate::Result;
use crate::cli::{AuthorityArgs, IssueArgs, MemberAddress, NodeArgs, OperatorArgs};
use files::write_all;
use node_config::NodeConfig;
pub(crate) use replace::{renew, revoke};

const CA_CERT: &str = "ca.pem";
const CA_KEY: &str = "ca.key";
const TOKEN_KEYS: &str = "token.keys";
const NODE_CERT: &str = "node.pem";
const NODE_KEY: &str = "node.key";

/// Name of the configuration file that `cert node` writes.
pub(crate) const NODE_CONFIG: &str = "node.toml";

/// `cert ca`
pub(crate) fn authority(args: &AuthorityArgs) -> Result<String> {
    let ca = Ca::create(&args.cluster, Validity::days(args.days))?;
    let files = [
        (CA_CERT, ca.files().cert_pem.as_str(), Public),
        (CA_KEY, &ca.files().key_pem, Secret),
        (TOKEN_KEYS, &token_keys(&args.cluster), Secret),
    ];
    let written = write_all(&args.out, &files)?;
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
pub(crate) fn node(args: &NodeArgs) -> Result<String> {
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
fn node_folder(ca: &Ca, name: &NodeName, args: &NodeArgs, out: &Path) -> Result<(String, String)> {
    replica::config::copies(&args.mode, 1)
        .map_err(|error| format!("--mode {}: {error}", args.mode))?;
    let config = NodeConfig::new(ca.cluster(), name, args)?;
    let text = config.to_string();
    // Report wrong names and addresses now, not when the node starts.
    replica::Config::from_toml(&text, out)?.check_start(name)?;
    let token_keys = read(&args.issue.ca.join(TOKEN_KEYS))?;
    let issued = ca.node(name, Validity::days(args.issue.days))?;
    let files = [
        (CA_CERT, ca.files().cert_pem.as_str(), Public),
        (NODE_CERT, &issued.cert_pem, Public),
        (NODE_KEY, &issued.key_pem, Secret),
        (TOKEN_KEYS, &token_keys, Secret),
        (NODE_CONFIG, &text, Public),
    ];
    let written = write_all(out, &files)?;
    let written =
        format!("Node {name} of the cluster {}:\n{written}{}", ca.cluster(), config.advice());
    let path = out.join(NODE_CONFIG);
    Ok((written, format!("replica-node run --config {}", path.display())))
}

/// `cert operator`
pub(crate) fn operator(args: &OperatorArgs) -> Result<String> {
    let ca = load(&args.issue)?;
    let issued = ca.operator(&args.name, Validity::days(args.issue.days))?;
    let files = [
        (CA_CERT, ca.files().cert_pem.as_str(), Public),
        (&format!("{}.pem", args.name), &issued.cert_pem, Public),
        (&format!("{}.key", args.name), &issued.key_pem, Secret),
    ];
    let written = write_all(&args.issue.out, &files)?;
    Ok(format!(
        "Operator {} of the cluster {}:\n{written}\
         Next: replica-node status --node HOST:7001 --as {}\n",
        args.name,
        ca.cluster(),
        args.issue.out.display()
    ))
}

fn load(args: &IssueArgs) -> Result<Ca> {
    let ca = Ca::load(&args.ca.join(CA_CERT), &args.ca.join(CA_KEY))?;
    if let Some(asked) = args.cluster.as_ref().filter(|asked| *asked != ca.cluster()) {
        let (folder, found) = (args.ca.display(), ca.cluster());
        let message = format!(
            "--cluster {asked}: the authority in {folder} is for the cluster {found}; correct the \
             name, or set --ca to that cluster's CA folder"
        );
        return Err(message.into());
    }
    Ok(ca)
}

fn read(path: &Path) -> Result<String> {
    let text = std::fs::read_to_string(path).map_err(|error| cannot_read(path, &error))?;
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn cannot_read(path: &Path, error: &io::Error) -> String {
    let path = path.display();
    format!(
        "cannot read {path}: {error}; use the folder that `cert` wrote (for the authority: --ca)"
    )
}

fn token_keys(cluster: &ClusterName) -> String {
    format!(
        "# Token cookie keys for cluster {cluster}, the same on every node. One key per line:\n# \
         the first signs, all verify. Add a new key last, and move it to the top only when\n# \
         every node has loaded it. Keep the old key until its cookies have expired.\n{}\n",
        replica::config::generate_token_key()
    )
}
