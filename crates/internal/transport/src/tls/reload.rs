//! Reloads changed certificate files while the node runs. New connections use valid files; invalid
//! ones are logged once, and tried again: permissions and the time change without the content.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use tokio::time::{MissedTickBehavior, interval};

use crate::counters::count;
use crate::endpoint::Shared;
use crate::limits::EXPIRY_LOG_INTERVAL;
use crate::tls::Settings;
use crate::tls::credentials::{Fingerprint, PemFiles};
use crate::tls::identity::Identity;
use crate::tls::problem::CertificateProblem;

/// Checks the files periodically until the endpoint stops.
pub(crate) async fn run(shared: Arc<Shared>, mut identity: Identity, every: Duration) {
    let mut failure = None;
    let mut problem = None;
    let mut warned_at = None;
    let mut ticks = interval(every.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopped() => return,
        }
        let known = identity.clone();
        // Read the files on a blocking thread.
        let Ok(read) = tokio::task::spawn_blocking(move || load_if_changed(&known)).await else {
            continue;
        };
        match read.and_then(|new| new.map(|new| apply_identity(&shared, new)).transpose()) {
            Ok(None) => failure = None,
            Ok(Some(new)) => {
                identity = new;
                failure = None;
                warned_at = None;
            }
            Err(new) if failure.as_ref() == Some(&new) => {}
            Err(new) => {
                let why = &failure.insert(new).why;
                count(&shared.meters.reloads_failed);
                tracing::warn!(
                    "cannot reload the certificate files; the old ones stay in use: {why}"
                );
            }
        }
        shared.settings.write().is_outdated = failure.is_some();
        report_expiry(&shared, &identity, &mut warned_at);
        report_problem(&shared, &mut problem);
    }
}

/// Why the files cannot be used.
#[derive(PartialEq, Eq)]
struct Failure {
    /// `None` if they cannot be read.
    files: Option<Box<Fingerprint>>,
    why: String,
}

/// Loads the files again, unless they are those of `known`.
fn load_if_changed(known: &Identity) -> Result<Option<Identity>, Failure> {
    if known.is_in_memory {
        return Ok(None);
    }
    let files = PemFiles::read(known.paths());
    let found =
        files.map_err(|error| Failure { files: None, why: error.to_string() })?.fingerprint();
    if found == known.credentials.fingerprint {
        return Ok(None);
    }
    let loaded = Identity::load(known.paths(), known.cluster());
    loaded.map(Some).map_err(|error| Failure { files: Some(found.into()), why: error.to_string() })
}

/// Logs a problem when it begins. A failed reload has its own line, with the cause.
fn report_problem(shared: &Shared, last: &mut Option<CertificateProblem>) {
    let found = CertificateProblem::find(shared);
    if let Some(problem) = found.filter(|it| *it != CertificateProblem::NotReloaded)
        && found != *last
    {
        tracing::error!("{problem}");
    }
    *last = found;
}

/// Updates the expiry in the counters, and logs a warning once a day when it is near.
fn report_expiry(shared: &Shared, identity: &Identity, warned_at: &mut Option<Instant>) {
    let Some(lifetime) = &identity.credentials.lifetime else { return };
    shared.meters.certificate_expires.store(lifetime.until(), Ordering::Relaxed);
    if warned_at.is_none_or(|at| at.elapsed() >= EXPIRY_LOG_INTERVAL)
        && let Some(warning) = lifetime.warning(SystemTime::now())
    {
        tracing::warn!("{warning}");
        *warned_at = Some(Instant::now());
    }
}

/// Applies the new identity to new connections, and returns it.
fn apply_identity(shared: &Shared, identity: Identity) -> Result<Identity, Failure> {
    let failed = |why| Failure { files: Some(identity.credentials.fingerprint.into()), why };
    let name = identity.name();
    if *name != shared.name {
        return Err(failed(format!("the new certificate is for node {name}; restart the node")));
    }
    let settings =
        Settings::new(&identity, &shared.limits).map_err(|error| failed(error.to_string()))?;
    shared.endpoint.set_server_config(Some(settings.server.clone()));
    *shared.settings.write() = settings;
    shared.revocations.trust(identity.credentials.authorities.clone());
    count(&shared.meters.reloads);
    tracing::info!("reloaded the certificate files");
    Ok(identity)
}
