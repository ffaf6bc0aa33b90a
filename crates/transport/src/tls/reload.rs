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
use crate::tls::identity::{Identity, IdentityError};

/// Checks the files periodically until the endpoint stops.
pub(crate) async fn run(shared: Arc<Shared>, mut identity: Identity, every: Duration) {
    let mut seen = identity.credentials().fingerprint.clone();
    let mut unreadable = false;
    let mut warned_at = None;
    let mut ticks = interval(every.max(Duration::from_millis(1)));
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        tokio::select! {
            _ = ticks.tick() => {}
            () = shared.stopped() => return,
        }
        let (before, known) = (seen.clone(), identity.clone());
        // Read the files on a blocking thread.
        let read = tokio::task::spawn_blocking(move || known.reload(&before)).await;
        match read {
            Ok(Ok(None)) => unreadable = false,
            Ok(Ok(Some(reload))) => {
                unreadable = false;
                seen = reload.fingerprint;
                if let Some(new) = apply_identity(&shared, reload.identity) {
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

/// Updates the expiry in the counters, and logs a warning once a day when it is near.
fn report_expiry(shared: &Shared, identity: &Identity, warned_at: &mut Option<Instant>) {
    let Some(lifetime) = &identity.credentials().lifetime else { return };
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
            shared.revocations.trust(identity.credentials().authorities.clone());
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
