//! Reloads changed certificate files while the node runs. New connections use valid files; invalid
//! ones are logged once.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant, SystemTime};

use tokio::time::{MissedTickBehavior, interval};

use crate::counters::count;
use crate::endpoint::Shared;
use crate::limits::EXPIRY_LOG_INTERVAL;
use crate::tls::Settings;
use crate::tls::credentials::{Fingerprint, PemFiles};
use crate::tls::identity::{Identity, IdentityError};

/// Checks the files periodically until the endpoint stops.
pub(crate) async fn run(shared: Arc<Shared>, mut identity: Identity, every: Duration) {
    let mut seen = identity.credentials.fingerprint;
    let mut unreadable = false;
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
        let read = tokio::task::spawn_blocking(move || load_if_changed(&known, seen)).await;
        match read {
            Ok(Ok(None)) => unreadable = false,
            Ok(Ok(Some((fingerprint, loaded)))) => {
                unreadable = false;
                seen = fingerprint;
                if let Some(new) = apply_identity(&shared, loaded) {
                    identity = new;
                    warned_at = None;
                }
            }
            Ok(Err(error)) if !unreadable => {
                unreadable = true;
                report_failure(&shared, &error);
            }
            Ok(Err(_)) | Err(_) => {}
        }
        report_expiry(&shared, &identity, &mut warned_at);
    }
}

/// The fingerprint of changed files, and their identity if they are valid.
type Reloaded = (Fingerprint, Result<Identity, IdentityError>);

/// Loads the files again, unless they have the fingerprint `seen`.
fn load_if_changed(known: &Identity, seen: Fingerprint) -> Result<Option<Reloaded>, IdentityError> {
    if known.is_in_memory {
        return Ok(None);
    }
    let found = PemFiles::read(known.paths())?.fingerprint();
    Ok((found != seen).then(|| (found, Identity::load(known.paths(), known.cluster()))))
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

/// Applies the new identity to new connections. Returns `None` if it is invalid.
fn apply_identity(shared: &Shared, loaded: Result<Identity, IdentityError>) -> Option<Identity> {
    let identity = loaded.inspect_err(|error| report_failure(shared, error)).ok()?;
    if *identity.name() != shared.name {
        let name = identity.name();
        report_failure(
            shared,
            &format!("the new certificate is for node {name}; restart the node"),
        );
        return None;
    }
    match Settings::new(&identity, &shared.limits) {
        Ok(settings) => {
            shared.endpoint.set_server_config(Some(settings.server.clone()));
            *shared.settings.write() = settings;
            shared.revocations.trust(identity.credentials.authorities.clone());
            count(&shared.meters.reloads);
            tracing::info!("reloaded the certificate files");
            Some(identity)
        }
        Err(error) => {
            report_failure(shared, &error);
            None
        }
    }
}

fn report_failure(shared: &Shared, why: &dyn std::fmt::Display) {
    count(&shared.meters.reloads_failed);
    tracing::warn!("cannot reload the certificate files; the old ones stay in use: {why}");
}
