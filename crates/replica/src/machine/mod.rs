//! Takes from this machine what the configuration names: folders, the port, an address. A failure
//! is reported at the key that corrects it.

mod advertise;

use std::fs;
use std::io::ErrorKind;
use std::net::{Ipv4Addr, Ipv6Addr, UdpSocket};
use std::path::Path;

use transport::Identity;

use crate::config::{Config, ConfigError, Fault, host};
use crate::error::StartError;
use crate::persistence::{Folder, InUse, take_latest_free};
use crate::secrets::Secrets;
pub(crate) use advertise::{OwnHost, find_own_host, own_address_towards};

impl Config {
    /// Tries what a start needs besides the identity and the token keys, and undoes it. Returns a
    /// warning if the port is in use: the node itself may have it.
    ///
    /// # Errors
    /// The errors of a start, and what a node would start with but suffer from: an expired
    /// authority, a wildcard in `node.advertise`, or a `persistence.dir` that it cannot create.
    #[doc(hidden)]
    pub fn try_start(&self, identity: &Identity) -> Result<Option<String>, StartError> {
        self.check_authority(identity)?;
        self.check_advertise()?;
        if let Some(folder) = &self.node().data_dir {
            try_folder(folder, || create_data_dir(self))?;
        }
        if let Some(dir) = &self.persistence().dir {
            let folder = dir.join(identity.name().as_str());
            try_folder(&folder, || fs::create_dir_all(&folder)).map_err(|error| {
                let expected = format!("a folder that this node can write to: {error}");
                self.refused("persistence.dir", format!("{dir:?}"), Fault::Type { expected })
            })?;
        }
        try_port(self)
    }
}

/// Creates `node.data_dir`, if it is set and the members are not fixed.
pub(crate) fn create_data_dir(config: &Config) -> Result<(), ConfigError> {
    let directory = config.node().data_dir.as_ref().filter(|_| !config.cluster().is_fixed());
    let Some(directory) = directory else { return Ok(()) };
    fs::create_dir_all(directory).map_err(|error| {
        config.refused("node.data_dir", format!("{directory:?}"), Fault::DataDir(error))
    })
}

/// Locks the folder of this node in `persistence.dir`, if that is set. A node whose name is
/// arbitrary prefers a folder that exists, and takes its name: so it gets its slots back.
pub(crate) async fn claim_folder(
    config: &mut Config,
    secrets: &Secrets,
) -> Result<Option<Folder>, ConfigError> {
    let Some(dir) = config.persistence().dir.clone() else { return Ok(None) };
    let shown = format!("{dir:?}");
    let name = secrets.identity.name().clone();
    let keys = secrets.keys.clone();
    let is_arbitrary = config.has_arbitrary_name();
    let claim = move || {
        if is_arbitrary && let Some(folder) = take_latest_free(&dir, &keys) {
            return Ok(folder);
        }
        match Folder::of(&dir, name) {
            // A node that starts at the same moment may take the new folder before it is locked.
            Err(InUse) if is_arbitrary => Folder::of(&dir, host::new_node_name()),
            claimed => claimed,
        }
    };
    let claimed = tokio::task::spawn_blocking(claim).await.expect("it does not panic");
    let folder =
        claimed.map_err(|InUse| config.refused("persistence.dir", shown, Fault::FolderInUse))?;
    if is_arbitrary {
        config.adopt_name(folder.name().clone());
    }
    Ok(Some(folder))
}

/// Converts the start error of the endpoint. It becomes a configuration error if a key can fix it.
pub(crate) fn start_error(config: &Config, error: transport::StartError) -> StartError {
    use transport::StartError as Transport;
    let (key, default) = match &error {
        Transport::InUse { .. } | Transport::Listen { .. } => {
            ("node.listen", format!("\"{}\"", config.node().listen))
        }
        Transport::Tls(_) => ("tls.cert", format!("{:?}", config.tls().cert)),
        Transport::Hello { .. } | Transport::Random(_) => return StartError::Transport(error),
    };
    StartError::Config(config.refused(key, default, Fault::Start(error)))
}

/// Binds `node.listen` for a moment. Returns a warning if it is in use.
fn try_port(config: &Config) -> Result<Option<String>, StartError> {
    let address = config.node().listen;
    let bound = UdpSocket::bind(address).or_else(|error| {
        // Like the endpoint on a system without IPv6.
        if address.ip() == Ipv6Addr::UNSPECIFIED && error.kind() != ErrorKind::AddrInUse {
            return UdpSocket::bind((Ipv4Addr::UNSPECIFIED, address.port()));
        }
        Err(error)
    });
    match bound {
        Ok(_) => Ok(None),
        Err(error) if error.kind() == ErrorKind::AddrInUse => {
            Ok(Some(format!("UDP {address} is in use")))
        }
        Err(source) => Err(start_error(config, transport::StartError::Listen { address, source })),
    }
}

/// Runs `create`, and removes the folders that it has added on the way to `folder`.
fn try_folder<E>(folder: &Path, create: impl FnOnce() -> Result<(), E>) -> Result<(), E> {
    let missing: Vec<&Path> =
        folder.ancestors().take_while(|it| it.symlink_metadata().is_err()).collect();
    let created = create();
    for folder in missing {
        // Fails if it was not created, or if a node has written into it meanwhile.
        let _ = fs::remove_dir(folder);
    }
    created
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_node_whose_new_folder_was_taken_draws_another_name() {
        let dir = tempfile::tempdir().unwrap();
        let secret = "5f1c9e0a7b3d48e2a6c4f09b1d7e3a85c2b6490fe8d1a73c5b9e04f6a2d8c713";
        let text =
            format!("cluster = {{ secret = '{secret}', seeds = [] }}\npersistence.dir = '.'");
        let mut config = Config::from_toml(&text, dir.path()).unwrap();
        let secrets = Secrets::load(&config).unwrap();
        let taken = Folder::of(dir.path(), secrets.identity.name().clone()).unwrap();

        let folder = claim_folder(&mut config, &secrets).await.unwrap().unwrap();
        assert_ne!(folder.name(), taken.name());
        assert_eq!(config.node().name.as_ref(), Some(folder.name()));
    }
}
