//! Replaces and revokes issued certificates.

use std::fs;
use std::io;
use std::path::Path;

use transport::issue::{Ca, FileAccess, Issued, Validity, replace_file};
use transport::{Holder, RevocationList, Serial};

use super::files::cannot_write;
use super::{CA_CERT, CA_KEY, NODE_CERT, NODE_KEY, cannot_read, read};
use crate::Result;
use crate::cli::{RenewArgs, RevokeArgs};

/// The revocation list, stored next to the CA. Nodes look for a file with the same name.
const REVOKED: &str = "revoked.pem";

/// `cert renew`
pub(crate) fn renew(args: &RenewArgs) -> Result<String> {
    let ca = Ca::load(&args.ca.join(CA_CERT), &args.ca.join(CA_KEY))?;
    let (cert, key) = (args.folder.join(NODE_CERT), args.folder.join(NODE_KEY));
    let old = ca.recognize(&read(&cert)?).filter(|old| old.holder == Holder::Node);
    let Some(Issued { serial, name, .. }) = old else {
        return Err(no_certificate(&ca, &cert.display().to_string()).into());
    };
    let issued = ca.node(&name, Validity::days(args.days))?;
    replace(&key, &issued.key_pem, FileAccess::Secret)?;
    replace(&cert, &issued.cert_pem, FileAccess::Public)?;
    Ok(format!(
        "Node {name} has a new certificate, valid for {} days:\n  {}\n  {}  (secret)\n\
         Next: copy both files to the running node's folder. It reloads them automatically.\n\
         The old certificate stays valid until it expires. If its key was stolen:\n\
         replica-node cert revoke {serial} --ca {}\n",
        args.days,
        cert.display(),
        key.display(),
        args.ca.display(),
    ))
}

/// `cert revoke`
pub(crate) fn revoke(args: &RevokeArgs) -> Result<String> {
    let ca = Ca::load(&args.ca.join(CA_CERT), &args.ca.join(CA_KEY))?;
    let path = args.ca.join(REVOKED);
    let (serial, holder) = find(&ca, &args.certificate)?;
    let (earlier, of_others) = read_lists(&ca, &path)?;
    let (list, already) = match earlier {
        Some(list) if list.revokes(&serial) => (list, " already"),
        earlier => {
            let text = ca.revoke(earlier.as_ref(), &serial)?;
            let list = ca.revocation_list(&text)?;
            replace(&path, &(of_others + &text), FileAccess::Public)?;
            (list, "")
        }
    };
    Ok(format!(
        "The certificate {serial}{holder} is revoked{already}.\n\
         Revocation list {}, revoked certificates: {}\n  {}\n\
         Next: copy this file to one running node, next to its node.toml. Within 30 s it tells all \
         others.\n",
        list.number(),
        list.certificates(),
        path.display(),
    ))
}

/// Finds the certificate by file, folder or serial number. Also returns its owner, if known.
fn find(ca: &Ca, certificate: &str) -> Result<(Serial, String)> {
    let path = Path::new(certificate);
    let path = if path.is_dir() { path.join(NODE_CERT) } else { path.to_owned() };
    if !path.exists() {
        let serial = certificate.parse().map_err(|_| no_certificate(ca, certificate))?;
        return Ok((serial, String::new()));
    }
    let issued = ca.recognize(&read(&path)?).ok_or_else(|| no_certificate(ca, certificate))?;
    Ok((issued.serial, format!(" of {} {}", issued.holder, issued.name)))
}

fn no_certificate(ca: &Ca, certificate: &str) -> String {
    format!(
        "{certificate} is not a certificate of cluster {}; pass a certificate file, the folder \
         that `cert node` wrote, or a serial number",
        ca.cluster()
    )
}

/// The latest revocation list of a CA, if it has revoked anything, and the lists of the other CAs.
fn read_lists(ca: &Ca, path: &Path) -> Result<(Option<RevocationList>, String)> {
    match fs::read_to_string(path) {
        Ok(text) => {
            Ok(ca.split_lists(&text).map_err(|why| format!("{}: {why}", path.display()))?)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok((None, String::new())),
        Err(error) => Err(cannot_read(path, &error).into()),
    }
}

/// Replaces a file atomically.
fn replace(path: &Path, text: &str, readers: FileAccess) -> Result<()> {
    let replaced = replace_file(path, text.as_bytes(), readers);
    Ok(replaced.map_err(|error| cannot_write(path, &error))?)
}
