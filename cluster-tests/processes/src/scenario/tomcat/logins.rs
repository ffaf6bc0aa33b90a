//! Tomcat's own authentication, with each step on another Tomcat.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use anyhow::{Result, ensure};

use super::site::{Browser, NODES, Site};
use crate::wait::TIMEOUT;

const CREDENTIALS: &str = "j_username=ada&j_password=secret";

pub(super) fn the_form_login_of_the_examples_works(site: &mut Site) -> Result<()> {
    const PAGE: &str = "jsp/security/protected/index.jsp";
    let mut browser = site.browser("examples");
    ensure!(browser.text(0, PAGE)?.contains("j_password"), "there is no login form");
    let response = browser.post(1, "jsp/security/protected/j_security_check", CREDENTIALS)?;
    ensure!(response.status == 303, "the login gets {response:?}");
    for node in (0..NODES).rev() {
        let page = browser.text(node, &format!("{PAGE}?role=tomcat"))?;
        ensure!(page.contains("<b>ada</b>"), "Tomcat {node} does not know the user: {page}");
    }
    let page = browser.text(2, &format!("{PAGE}?role=tomcat"))?;
    ensure!(page.contains("You have been granted role"), "the role is missing: {page}");
    browser.get(0, &format!("{PAGE}?logoff=true"))?;
    for node in 0..NODES {
        let page = browser.clone().text(node, PAGE)?;
        ensure!(page.contains("j_password"), "Tomcat {node} ignores the logout: {page}");
    }
    Ok(())
}

/// One Tomcat has a class filter in `/other`, which must not break the login.
pub(super) fn a_form_login_keeps_its_saved_request(site: &mut Site) -> Result<()> {
    for first in 0..NODES {
        let mut browser = site.browser("other");
        browser.jar.apply("theme=dark");
        log_in_by_form(&mut browser, first)?;
        browser.expect_everywhere("account", "ada FORM null")?;
        browser.text(first, "deauthenticate")?;
        browser.expect_everywhere("account", "/form")?;
    }
    Ok(())
}

/// Posts an order, signs in, and gets the answer to the order.
pub(super) fn log_in_by_form(browser: &mut Browser, first: usize) -> Result<()> {
    let form = browser.post(first, "account", "order=book")?;
    ensure!(form.body == "/form", "there is no login form: {form:?}");
    let mut anonymous = browser.clone();
    let response = browser.post((first + 1) % NODES, "j_security_check", CREDENTIALS)?;
    ensure!(response.status == 303, "the login gets {response:?}");
    browser.expect((first + 2) % NODES, "account", "ada FORM book")?;
    anonymous.expect_everywhere("get", "nobody")
}

pub(super) fn a_websocket_uses_the_session_and_closes_after_a_logout(
    site: &mut Site,
) -> Result<()> {
    let mut browser = site.browser("shop");
    log_in_by_form(&mut browser, 0)?;
    let mut socket = WebSocket::open(&browser)?;
    socket.exchange("first", "null")?;
    browser.expect(1, "set?k=message&v=second", "first")?;
    socket.exchange("third", "second")?;
    browser.expect(2, "logout?k=message", "third")?;
    let (kind, _) = socket.receive()?;
    ensure!(kind == WebSocket::CLOSE, "the socket gets a frame of kind {kind:#x}");
    Ok(())
}

/// A client on the first Tomcat, for frames below 126 bytes (RFC 6455).
struct WebSocket(BufReader<TcpStream>);

impl WebSocket {
    const TEXT: u8 = 0x81;
    const CLOSE: u8 = 0x88;
    const MASKED: u8 = 0x80;

    fn open(browser: &Browser) -> Result<Self> {
        let mut stream = TcpStream::connect(browser.sites[0])?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        write!(
            stream,
            "GET /shop/socket HTTP/1.1\r\nHost: localhost\r\nUpgrade: websocket\r\n\
             Connection: upgrade\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\
             Sec-WebSocket-Version: 13\r\nCookie: {}\r\n\r\n",
            browser.jar.header()
        )?;
        let mut reader = BufReader::new(stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") && reader.read_line(&mut head)? > 0 {}
        ensure!(head.starts_with("HTTP/1.1 101"), "the handshake gets {head:?}");
        Ok(Self(reader))
    }

    fn exchange(&mut self, message: &str, expected: &str) -> Result<()> {
        // A mask of zeros leaves the message as it is.
        let head = [Self::TEXT, Self::MASKED | u8::try_from(message.len())?, 0, 0, 0, 0];
        self.0.get_mut().write_all(&[&head, message.as_bytes()].concat())?;
        let (_, answer) = self.receive()?;
        ensure!(answer == expected, "the socket gets {answer:?}, not {expected:?}");
        Ok(())
    }

    fn receive(&mut self) -> Result<(u8, String)> {
        let mut head = [0; 2];
        self.0.read_exact(&mut head)?;
        let mut payload = vec![0; usize::from(head[1])];
        self.0.read_exact(&mut payload)?;
        Ok((head[0], String::from_utf8_lossy(&payload).into_owned()))
    }
}
