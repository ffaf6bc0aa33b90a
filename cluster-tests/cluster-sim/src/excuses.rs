//! Lets a run report that it has met a known exception to a promise.

/// Begins the line with which a run tells its campaign of an excuse.
pub(crate) const EXCUSED: &str = "excused: ";

/// Reports an exception to a promise that the manual names. A campaign counts these runs.
pub(crate) fn print_excuse(excuse: &str) {
    println!("{EXCUSED}{excuse}");
}
