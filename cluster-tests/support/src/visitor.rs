//! A user with a browser, whose session counts the visits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::SystemTime;

use anyhow::{Context as _, Result, bail, ensure};
use cookie::Cookie;

use crate::client::{Client, CookieJar, RequestError, Response};

/// The site that a visitor uses. Each has its own paths and pages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Site {
    /// The example service of `replica-node`.
    Example,
    /// The program of the README, which embeds a node.
    Readme,
    /// The Flask program of the manual. It has no login.
    Flask,
    /// Any application in `cluster-tests/applications`.
    Framework,
}

/// Takes every new cookie, also from an error page, and drops the cookies that have expired.
///
/// Each request has its own connection, so that a balancer chooses a node each time.
#[derive(Debug)]
pub struct Visitor {
    site: Site,
    user: String,
    client: Client,
    keeps_connections: bool,
    /// When each cookie with a lifetime ends, by its name.
    expiries: BTreeMap<String, SystemTime>,
    /// The header `replica-node` of the response to the latest request.
    node: Option<String>,
    /// The count on the latest page.
    count: u64,
    /// Visits that were answered.
    pub visits: u64,
    /// Why each other visit has failed. The site may still have counted it.
    pub failures: Vec<String>,
}

impl Visitor {
    /// A visitor without cookies.
    pub fn new(site: Site, user: &str) -> Self {
        Self {
            site,
            user: user.to_owned(),
            client: Client::new(),
            keeps_connections: false,
            expiries: BTreeMap::new(),
            node: None,
            count: 0,
            visits: 0,
            failures: Vec::new(),
        }
    }

    pub fn signed_in(site: Site, user: &str, address: SocketAddr) -> Result<Self> {
        let mut visitor = Self::new(site, user);
        visitor.sign_in(address)?;
        Ok(visitor)
    }

    /// Sends further requests on the connections that are open.
    pub fn with_keep_alive(self) -> Self {
        Self { keeps_connections: true, ..self }
    }

    pub fn close_connections(&mut self) {
        self.client = Client::with_jar(self.client.jar.clone());
    }

    pub fn cookies(&self) -> &CookieJar {
        &self.client.jar
    }

    /// The node of [`Site::Example`] that has answered the latest request.
    pub fn node(&self) -> Option<&str> {
        self.node.as_deref()
    }

    pub fn sign_in(&mut self, address: SocketAddr) -> Result<()> {
        let user = self.user.clone();
        let response = match self.site {
            Site::Example | Site::Framework => self.get(address, &format!("/login?user={user}"))?,
            Site::Readme => self.send(|client| client.post(address, "/login", &user))?,
            Site::Flask => return Ok(()),
        };
        ensure!(response.status == 200, "the login of {user} on {address}: {response:?}");
        Ok(())
    }

    /// Fails unless the page counts this visit and each earlier one once.
    pub fn visit(&mut self, address: SocketAddr) -> Result<Response> {
        let page = self.try_visit(address)?;
        page.with_context(|| format!("a visit to {address} failed: {:?}", self.failures))
    }

    /// Only records a failed request, and returns no page then. A lost session or a wrong count is
    /// an error.
    pub fn try_visit(&mut self, address: SocketAddr) -> Result<Option<Response>> {
        let path = match self.site {
            Site::Example => "/incr",
            Site::Readme | Site::Flask => "/",
            Site::Framework => "/visit",
        };
        let page = match self.get(address, path) {
            Ok(response) if response.status < 500 => response,
            failure => {
                self.failures.push(format!("{failure:?}"));
                return Ok(None);
            }
        };
        self.visits += 1;
        let expected = self.count + 1..=self.visits + self.failures.len() as u64;
        let Some(count) = expected.clone().find(|count| self.is_page_with(&page, *count)) else {
            bail!("{} on {address} expects a count in {expected:?}: {page:?}", self.user);
        };
        self.count = count;
        Ok(Some(page))
    }

    /// Opens a page of [`Site::Example`] with a form, and returns whether the page names this user.
    /// A node that takes the visitor for a guest begins a new session, and replaces the cookies.
    pub fn open_form(&mut self, address: SocketAddr) -> Result<bool> {
        let page = self.get(address, "/shop/state")?;
        ensure!(page.status == 200, "the form on {address}: {page:?}");
        Ok(page.json()?["user"] == self.user.as_str())
    }

    /// A GET that must be answered with status 200 and this body.
    pub fn expect(&mut self, address: SocketAddr, path: &str, body: &str) -> Result<Response> {
        let response = self.get(address, path)?;
        ensure!(
            response.status == 200 && response.body == body,
            "{path} on {address} does not answer {body:?}: {response:?}"
        );
        Ok(response)
    }

    pub fn get(&mut self, address: SocketAddr, path: &str) -> Result<Response, RequestError> {
        self.send(|client| client.get(address, path))
    }

    fn is_page_with(&self, page: &Response, count: u64) -> bool {
        let Self { site, user, .. } = self;
        let has_count = match site {
            Site::Example => page.body == count.to_string(),
            Site::Readme => page.body.starts_with(&format!("Hello, {user}. Visit {count},")),
            Site::Flask => page.body == format!("Visit {count}."),
            Site::Framework => page.body == format!("{user} {count}"),
        };
        page.status == 200 && has_count
    }

    fn send(
        &mut self,
        request: impl FnOnce(&mut Client) -> Result<Response, RequestError>,
    ) -> Result<Response, RequestError> {
        self.drop_expired_cookies(SystemTime::now());
        self.node = None;
        let response = request(&mut self.client);
        if !self.keeps_connections {
            self.close_connections();
        }
        let response = response?;
        self.node = response.header("replica-node").map(str::to_owned);
        self.note_expiries(&response, SystemTime::now());
        Ok(response)
    }

    fn note_expiries(&mut self, response: &Response, now: SystemTime) {
        for cookie in response.set_cookies().flat_map(Cookie::parse) {
            // Max-Age overrides Expires (RFC 6265, section 5.3).
            let expiry = match cookie.max_age() {
                Some(age) => Some(now + age),
                None => cookie.expires_datetime().map(SystemTime::from),
            };
            match expiry {
                Some(expiry) => self.expiries.insert(cookie.name().to_owned(), expiry),
                None => self.expiries.remove(cookie.name()),
            };
        }
    }

    fn drop_expired_cookies(&mut self, now: SystemTime) {
        for (name, expiry) in &self.expiries {
            if *expiry <= now {
                self.client.jar.apply(&format!("{name}=; Max-Age=0"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;
    use std::thread::JoinHandle;
    use std::time::Duration;

    use super::*;

    /// Gives these answers in turn: status, cookies and body. Returns the `Cookie` header of each
    /// request.
    fn serve(answers: &'static [(u16, &[&str], &str)]) -> (SocketAddr, JoinHandle<Vec<String>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap();
        let server = std::thread::spawn(move || {
            let mut received = Vec::new();
            for (status, cookies, body) in answers {
                let (mut stream, _) = listener.accept().unwrap();
                let lines = BufReader::new(&stream).lines().map(Result::unwrap);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let header = head.iter().find_map(|line| line.strip_prefix("cookie: "));
                received.push(header.unwrap_or_default().to_owned());
                write!(stream, "HTTP/1.1 {status} X\r\n").unwrap();
                for cookie in *cookies {
                    write!(stream, "Set-Cookie: {cookie}\r\n").unwrap();
                }
                write!(stream, "Content-Length: {}\r\n\r\n{body}", body.len()).unwrap();
            }
            received
        });
        (address, server)
    }

    #[test]
    fn a_visitor_takes_every_cookie_and_drops_the_expired_ones() {
        let (address, server) = serve(&[
            (200, &["a=1; Max-Age=3600", "b=1; Max-Age=3600", "c=1"], ""),
            (503, &["b=2", "c=2; Expires=Thu, 01 Jan 2015 00:00:00 GMT"], ""),
            (200, &[], ""),
        ]);
        let mut visitor = Visitor::new(Site::Example, "ada");
        for _ in 0..3 {
            visitor.get(address, "/").unwrap();
        }
        assert_eq!(server.join().unwrap(), ["", "a=1; b=1; c=1", "a=1; b=2"]);
        visitor.drop_expired_cookies(SystemTime::now() + Duration::from_secs(3_600));
        assert_eq!(visitor.cookies().header(), "b=2");
    }

    #[test]
    fn only_a_failed_visit_may_count_or_not() {
        let (address, _) = serve(&[
            (200, &[], "ada 1"),
            (503, &[], ""),
            (200, &[], "ada 3"),
            (500, &[], ""),
            (200, &[], "ada 4"),
        ]);
        let mut visitor = Visitor::new(Site::Framework, "ada");
        visitor.visit(address).unwrap();
        assert_eq!(visitor.try_visit(address).unwrap(), None);
        visitor.visit(address).unwrap();
        visitor.visit(address).unwrap_err();
        visitor.visit(address).unwrap();
        assert_eq!((visitor.visits, visitor.failures.len()), (3, 2));
    }

    #[test]
    fn a_wrong_count_another_user_or_a_lost_session_is_an_error() {
        let (address, _) = serve(&[
            (200, &[], "ada 0"),
            (200, &[], "ada 2"),
            (200, &[], "bob 1"),
            (401, &[], "ada 1"),
        ]);
        for _ in 0..4 {
            Visitor::new(Site::Framework, "ada").try_visit(address).unwrap_err();
        }
    }
}
