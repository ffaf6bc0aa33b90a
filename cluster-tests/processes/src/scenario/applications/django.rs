//! The session store that the manual prints for Django.

use std::net::SocketAddr;

use anyhow::{Context as _, Result, ensure};

use super::expect;
use crate::client::Client;

/// Those of `django_app.py`.
const FORMATS: [&str; 5] = ["json", "zlib", "gzip", "msgpack", "empty"];

pub(super) fn check_store(sites: &[SocketAddr]) -> Result<()> {
    check_outdated_class(sites)?;
    for format in FORMATS {
        check_other_format(sites, format).context(format)?;
    }
    check_mistyped_client(sites)?;
    check_cached_db(sites)
}

/// It opens the sessions of Django's own store, and gives up the same ones.
fn check_outdated_class(sites: &[SocketAddr]) -> Result<()> {
    let mut browser = Client::new();
    expect(&mut browser, sites[0], "/old_login?user=ada", "ada 0")?;
    expect(&mut browser, sites[1], "/visit", "ada 1")?;
    expect(&mut browser, sites[1], "/outdate", "ok")?;
    expect(&mut browser, sites[2], "/visit", "nobody")?;
    ensure!(browser.jar.is_empty(), "the cookie of an unreadable session stays");
    Ok(())
}

/// After a change of the serialiser or compressor, the user can sign in again.
fn check_other_format(sites: &[SocketAddr], format: &str) -> Result<()> {
    let mut browser = Client::logged_in(sites[0], "ada")?;
    expect(&mut browser, sites[0], &format!("/reformat?format={format}"), "ok")?;
    for page in ["/visit", "/me"] {
        expect(&mut Client::with_jar(browser.jar.clone()), sites[1], page, "nobody")?;
    }
    expect(&mut browser, sites[1], "/login?user=ada", "ada 0")?;
    expect(&mut browser, sites[2], "/visit", "ada 1")
}

/// A wrong setting of the client signs nobody out. `app-outages` tests the errors of a node.
fn check_mistyped_client(sites: &[SocketAddr]) -> Result<()> {
    let mut browser = Client::logged_in(sites[0], "ada")?;
    let response = browser.get(sites[1], "/mistype")?;
    ensure!(response.status == 500, "a client that cannot connect answers {response:?}");
    expect(&mut browser, sites[2], "/me", "ada 0")
}

/// A site that keeps the engine `cached_db` keeps its users.
fn check_cached_db(sites: &[SocketAddr]) -> Result<()> {
    let mut browser = Client::new();
    expect(&mut browser, sites[0], "/database_login?user=ada", "ada 0")?;
    expect(&mut browser, sites[1], "/cached_db_visit", "ada 1")?;
    expect(&mut browser, sites[2], "/cached_db_visit", "ada 2")
}
