//! Raises the limit for open files, of which each connection needs one.

/// The usual soft limit of 1,024 protects programs that call `select`; this one does not. Should
/// the limit stay too low, the ports log it.
#[cfg(unix)]
pub(super) fn raise_limit() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

    /// `OPEN_MAX` of macOS, which reports no hard limit but may refuse more.
    const WITHOUT_HARD_LIMIT: u64 = 10_240;

    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let raised = current.map(|current| current.max(maximum.unwrap_or(WITHOUT_HARD_LIMIT)));
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: raised, maximum }) {
        tracing::debug!("cannot raise the limit for open files: {error}");
    }
}

/// Sockets do not count as open files here.
#[cfg(not(unix))]
pub(super) fn raise_limit() {}
