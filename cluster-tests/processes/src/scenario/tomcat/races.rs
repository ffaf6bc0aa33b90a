//! Requests of one session that overlap.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};

use super::site::{Browser, NODES, Site};
use crate::wait::{IsOver, in_background, run_for};

/// How often `/shop` looks for sessions that have ended.
const EXPIRY_PERIOD: Duration = Duration::from_secs(1);

/// Another Tomcat has the attribute while the request that has sent its response still runs.
pub(super) fn no_response_leaves_before_the_write(site: &mut Site) -> Result<()> {
    let mut browser = site.log_in(0, "fay")?;
    for way in ["flush", "close", "large", "async"] {
        let read = || browser.clone().expect(1, &format!("get?k={way}"), "set");
        browser.hold(0, &format!("leave?k={way}&after"), read).context(way)?;
    }
    // These leave only when the servlet returns.
    for way in ["redirect", "forward", "sendError"] {
        browser.get(0, &format!("leave?k={way}"))?;
        browser.expect(1, &format!("get?k={way}"), "set").context(way)?;
    }
    // The error page has set this one.
    browser.expect_everywhere("get?k=error", "shown")
}

pub(super) fn parallel_requests_keep_each_others_attributes(site: &mut Site) -> Result<()> {
    const CLIENTS: usize = 6;
    const WRITES: usize = 20;
    let mut browser = site.log_in(0, "gil")?;
    let other = |path: &str| browser.clone().text(2, path).map(drop);
    browser.hold(1, "set?k=slow&v=1&before", || {
        other("set?k=fast&v=2")?;
        other("remove?k=user")
    })?;
    // A request that only reads an object does not write its old state back.
    other("cart?k=cart")?;
    other("add?k=cart&v=a")?;
    browser.hold(1, "get?k=cart&before", || other("add?k=cart&v=b"))?;
    // On one Tomcat, both requests change the same object.
    browser.hold(2, "add?k=cart&v=c&before", || other("add?k=cart&v=d"))?;
    for (name, value) in [("slow", "1"), ("fast", "2"), ("user", "null"), ("cart", "[a, b, c, d]")]
    {
        browser.expect_everywhere(&format!("get?k={name}"), value)?;
    }

    let write = |client: usize, _: IsOver<'_>| {
        let mut browser = browser.clone();
        let mut last = "null".to_owned();
        for value in 0..WRITES {
            browser.expect(
                (client + value) % NODES,
                &format!("set?k={client}&v={value}"),
                &last,
            )?;
            last = value.to_string();
        }
        browser.expect_everywhere(&format!("get?k={client}"), &last)
    };
    in_background(CLIENTS, write, || ()).0.into_iter().collect()
}

pub(super) fn a_slow_request_revives_no_session(site: &mut Site) -> Result<()> {
    for end in ["logout", "rotate"] {
        for slow in ["set?k=user&v=late", "add?k=cart&v=late", "timeout?v=0", "rotate?k=user"] {
            let mut old = site.log_in(0, "hal")?;
            old.text(0, "cart?k=cart")?;
            let mut new = old.clone();
            let response = old.hold(1, &format!("{slow}&before"), || new.text(2, end).map(drop))?;
            let status = if slow.starts_with("rotate") { 503 } else { 200 };
            let keeps_cookie = response.set_cookies().next().is_none();
            ensure!(response.status == status && keeps_cookie, "{slow} after {end}: {response:?}");
            let left = site.ask_node(&format!("EXISTS tomcat:localhost/shop:{}", old.id()))?;
            ensure!(left == "0", "{slow} after {end} has left a key");
            old.expect_everywhere("get?k=user", "nobody")?;
            new.expect_everywhere("get?k=user", if end == "logout" { "nobody" } else { "hal" })?;
        }
    }
    // The search for ended sessions leaves a running request alone.
    let mut old = site.log_in(0, "hal")?;
    let response = old.clone().hold(1, "set?k=user&v=late&before", || {
        old.text(2, "rotate")?;
        run_for(2 * EXPIRY_PERIOD);
        Ok(())
    })?;
    ensure!(response.status == 200, "a request across a search for timeouts: {response:?}");

    // With a shared cookie, the next session has the same id.
    let mut other = Browser { application: "other", ..site.log_in(0, "hal")? };
    other.text(0, "login?user=hal")?;
    other.clone().hold(1, "set?k=role&v=admin&before", || {
        other.text(2, "logout")?;
        other.expect(2, "login?user=guest", &other.id())
    })?;
    other.expect_everywhere("get?k=role", "null")
}

pub(super) fn parallel_logouts_tell_the_listeners_once(site: &mut Site) -> Result<()> {
    const SESSIONS: usize = 10;
    for application in ["shop", "other"].repeat(SESSIONS) {
        let mut browser = site.browser(application);
        browser.text(0, "login?user=ida")?;
        browser.expect_everywhere("get?k=user", "ida")?;
        let log_out = |node, _: IsOver<'_>| browser.clone().text(node, "logout").map(drop);
        in_background(NODES, log_out, || ()).0.into_iter().collect::<Result<()>>()?;
    }
    site.expect_events("destroyed ida", SESSIONS)?;
    let count: usize = site.count_events("other", "destroyed ida")?.iter().sum();
    ensure!(count == SESSIONS, "the listeners of /other have noted {count} ends");
    Ok(())
}
