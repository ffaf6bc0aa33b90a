//! A user who clicks through a site, and what the user has seen there.

use std::net::SocketAddr;

use anyhow::{Result, ensure};
use fastrand::Rng;

use crate::visitor::{Site, Visitor};

pub(super) struct User {
    visitor: Visitor,
    pub(super) random: Rng,
    pub(super) has_signed_in: bool,
    /// After the login, some page has taken the user for a guest.
    pub(super) was_signed_out: bool,
    pub(super) requests: u64,
    pub(super) failed_requests: u64,
    pub(super) writes: u64,
}

impl User {
    pub(super) fn new(number: usize, seed: u64) -> Self {
        Self {
            visitor: Visitor::new(Site::Example, &format!("user{number}")),
            random: Rng::with_seed((seed << 32) | number as u64),
            has_signed_in: false,
            was_signed_out: false,
            requests: 0,
            failed_requests: 0,
            writes: 0,
        }
    }

    /// The first click is the login, which the user repeats if it fails. Of ten later clicks, one
    /// writes, and five open a form.
    pub(super) fn click(&mut self, site: SocketAddr) {
        self.requests += 1;
        let result = if self.has_signed_in {
            match self.random.u8(..10) {
                0 => self.write(site),
                1..=5 => self.open_form(site).map(drop),
                _ => self.open(site, "/count").map(drop),
            }
        } else {
            self.sign_in(site)
        };
        self.failed_requests += u64::from(result.is_err());
    }

    /// Returns whether the page names the user.
    pub(super) fn open_form(&mut self, site: SocketAddr) -> Result<bool> {
        let is_signed_in = self.visitor.open_form(site)?;
        self.was_signed_out |= !is_signed_in;
        Ok(is_signed_in)
    }

    /// The node that has answered the latest request.
    pub(super) fn node(&self) -> Option<&str> {
        self.visitor.node()
    }

    fn sign_in(&mut self, site: SocketAddr) -> Result<()> {
        self.visitor.sign_in(site)?;
        self.has_signed_in = true;
        Ok(())
    }

    fn write(&mut self, site: SocketAddr) -> Result<()> {
        self.writes += u64::from(self.open(site, "/incr")?);
        Ok(())
    }

    /// Opens a page without a form, and returns whether the node has found a session. The count is
    /// not checked, because each side of a split has its own.
    fn open(&mut self, site: SocketAddr, path: &str) -> Result<bool> {
        let page = self.visitor.get(site, path)?;
        ensure!(matches!(page.status, 200 | 401), "{path}: {page:?}");
        self.was_signed_out |= page.status == 401;
        Ok(page.status == 200)
    }
}
