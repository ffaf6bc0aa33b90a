//! Revocation lists on disk: one file for lists from an administrator, and one in which the node
//! keeps the newest lists for its next start.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use pem::{EncodeConfig, LineEnding, Pem};
use rustls_pki_types::CertificateRevocationListDer;
use rustls_pki_types::pem::PemObject;
use thiserror::Error;
use tokio::time::{MissedTickBehavior, interval};

use super::{NewestLists, RevocationError, Revocations};
use crate::counters::count;
use crate::endpoint::Shared;
use crate::tls::credentials::{pem_text, read_bytes};
use crate::tls::issue::{FileAccess, replace_file};

/// Files with revocation lists (one or more in PEM, or one in DER). A missing file revokes nothing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RevocationPaths {
    /// An administrator puts new lists here. The file is checked for changes.
    pub given: Option<PathBuf>,
    /// This node stores the newest known lists here.
    pub kept: Option<PathBuf>,
}

/// Why a file of revocation lists was refused. The current lists stay active.
#[derive(Debug, Error)]
pub enum RevocationFileError {
    /// It cannot be read.
    #[error("cannot read {path}: {source}; check its permissions, or correct the path")]
    Read {
        /// The file.
        path: PathBuf,
        /// The system error.
        source: io::Error,
    },
    /// The file has other content, or an invalid list.
    #[error("cannot use the revocation list {path}: {source}")]
    Invalid {
        /// The file.
        path: PathBuf,
        /// The problem and its remedy.
        source: RevocationError,
    },
}

/// The files and their last known state.
#[derive(Debug)]
pub(crate) struct Files {
    paths: RevocationPaths,
    /// The content of the kept file.
    kept: NewestLists,
    /// The last problem, so that each one is logged once.
    problem: Option<String>,
}

impl Files {
    /// Applies the lists in the files.
    pub(crate) fn open(paths: RevocationPaths, revocations: &Revocations) -> Self {
        let mut files = Self { paths, kept: NewestLists::default(), problem: None };
        if let Some(path) = &files.paths.kept
            && let Err(problem) = learn(path, revocations)
        {
            // Not critical: other members send the lists again.
            tracing::warn!("{problem}");
        }
        files.kept = revocations.newest.borrow().clone();
        files.reload(revocations);
        files
    }

    /// Checks the administrator's file. Returns false if it has a new problem.
    fn reload(&mut self, revocations: &Revocations) -> bool {
        let Some(path) = &self.paths.given else { return true };
        let problem = learn(path, revocations).err().map(|problem| problem.to_string());
        let is_new = problem.is_some() && problem != self.problem;
        if is_new && let Some(problem) = &problem {
            tracing::error!("{problem}");
        }
        self.problem = problem;
        !is_new
    }

    /// Saves the current lists if they have changed.
    fn persist(&mut self, revocations: &Revocations) {
        let newest = revocations.newest.borrow().clone();
        let Some(path) = self.paths.kept.as_ref().filter(|_| newest != self.kept) else { return };
        let text: String = newest.0.iter().map(|list| pem(&list.der)).collect();
        if let Err(error) = replace_file(path, text.as_bytes(), FileAccess::Public) {
            let path = path.display();
            tracing::warn!(
                "cannot write {path}: {error}; after a restart this node must get the revocation \
                 lists from its peers"
            );
        }
        self.kept = newest;
    }
}

/// Checks the files periodically until the endpoint stops.
pub(crate) async fn run(shared: Arc<Shared>, mut files: Files, every: Duration) {
    let mut newest = shared.revocations.newest.subscribe();
    let mut ticks = interval(every.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            Ok(()) = newest.changed() => {}
            () = shared.stopped() => return,
        }
        let revocations = shared.revocations.clone();
        // Access the disk on a blocking thread.
        let reloaded = tokio::task::spawn_blocking(move || {
            let is_good = files.reload(&revocations);
            files.persist(&revocations);
            (files, is_good)
        });
        let Ok((same, is_good)) = reloaded.await else { return };
        files = same;
        if !is_good {
            count(&shared.meters.reloads_failed);
        }
    }
}

/// Applies the lists in a file.
pub(crate) fn learn(path: &Path, revocations: &Revocations) -> Result<(), RevocationFileError> {
    let bytes = match read_bytes(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        Err(source) => return Err(RevocationFileError::Read { path: path.to_owned(), source }),
        Ok(bytes) => bytes,
    };
    let invalid = |source| RevocationFileError::Invalid { path: path.to_owned(), source };
    // A list that cannot be used must not keep the others from taking effect.
    let learned = lists_in(&bytes).map_err(invalid)?.into_iter().map(|it| revocations.learn(&it));
    learned.fold(Ok(()), Result::and).map_err(invalid)
}

/// The lists in the content of a file; at least one.
pub(crate) fn lists_in(bytes: &[u8]) -> Result<Vec<Vec<u8>>, RevocationError> {
    let text = pem_text(bytes);
    let lists = CertificateRevocationListDer::pem_slice_iter(text.as_bytes());
    let lists: Result<Vec<_>, _> = lists.map(|list| list.map(|der| der.to_vec())).collect();
    let lists = lists.map_err(|_| RevocationError::Malformed)?;
    Ok(if lists.is_empty() { vec![bytes.to_vec()] } else { lists })
}

pub(crate) fn pem(der: &[u8]) -> String {
    let lines = EncodeConfig::new().set_line_ending(LineEnding::LF);
    pem::encode_config(&Pem::new("X509 CRL", der), lines)
}
