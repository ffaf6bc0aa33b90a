//! What differs between operating systems: the permissions of files, and error codes.

use std::fs::{Metadata, OpenOptions};

/// Returns the permissions of a secret file if too many users can access it. The owner may have any
/// access. The group may read the file if it belongs to root: Kubernetes mounts secrets like this
/// for processes that do not run as root.
#[cfg(unix)]
pub fn exposed_permissions(file: &Metadata) -> Option<u32> {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    /// All access for the group and for others.
    const OTHERS: u32 = 0o077;
    const GROUP_READS: u32 = 0o040;

    let permissions = file.permissions().mode() & 0o7777;
    let allowed = if file.uid() == 0 { GROUP_READS } else { 0 };
    (permissions & OTHERS & !allowed != 0).then_some(permissions)
}

/// Always `None`: the permissions can only be checked on Unix.
#[cfg(not(unix))]
pub fn exposed_permissions(_: &Metadata) -> Option<u32> {
    None
}

/// Options that create a new file with these permissions. Without Unix, it inherits those of its
/// folder.
pub(crate) fn create_new(permissions: u32) -> OpenOptions {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    {
        use std::os::unix::fs::OpenOptionsExt as _;
        options.mode(permissions);
    }
    #[cfg(not(unix))]
    let _ = permissions;
    options
}

/// True if the system has refused a datagram that exceeds the MTU (`EMSGSIZE`).
pub(crate) fn is_too_large(error: &std::io::Error) -> bool {
    let code = match std::env::consts::OS {
        "linux" | "android" => 90,
        "windows" => 10_040,
        // macOS and the BSDs.
        _ => 40,
    };
    error.raw_os_error() == Some(code)
}
