//! What one request after another finds in its session.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::site::{Browser, GUARDED, NODES, Site};
use crate::wait::{run_for, wait_for_within, wait_until};

const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// The cart and the game change their beans in place.
pub(super) fn the_examples_of_tomcat_work(site: &mut Site) -> Result<()> {
    let mut browser = site.browser("examples");
    for node in 0..NODES {
        let path = format!("servlets/servlet/SessionExample?dataname=n{node}&datavalue=v{node}");
        let page = browser.text(node, &path)?;
        let has_all = (0..=node).all(|set| page.contains(&format!("n{set} = v{set}")));
        ensure!(has_all, "an attribute is missing on Tomcat {node}: {page}");

        let page =
            browser.text(node, &format!("jsp/sessions/carts.jsp?itemId={node}&submit=add"))?;
        ensure!(page.matches("<li>").count() == node + 1, "the cart on Tomcat {node}: {page}");

        let page = browser.text(node, "jsp/num/numguess.jsp?guess=0")?;
        ensure!(page.contains(&format!("made {} guesses", node + 1)), "Tomcat {node}: {page}");
    }
    // This bean is not serialisable, and the examples are not distributable.
    browser.text(0, "jsp/colors/colrs.jsp?color1=red&color2=red")?;
    let page = browser.text(0, "jsp/colors/colrs.jsp?color1=red&color2=red")?;
    ensure!(page.contains("Total attempts so far: 2"), "the bean has not stayed: {page}");
    wait_until("Tomcat warns", || site.tomcats[0].has_logged("attribute [cb]"))
}

pub(super) fn every_tomcat_sees_each_change_and_tells_its_listeners(site: &mut Site) -> Result<()> {
    let mut browser = site.log_in(0, "ada")?;
    browser.expect_everywhere("get?k=user", "ada")?;
    browser.expect(1, "set?k=gr%C3%B6%C3%9Fe&v=%E2%82%AC", "null")?;
    browser.expect_everywhere("get?k=gr%C3%B6%C3%9Fe", "€")?;
    browser.text(2, "remove?k=gr%C3%B6%C3%9Fe")?;
    browser.expect_everywhere("get?k=gr%C3%B6%C3%9Fe", "null")?;
    browser.text(0, "fill?k=large&v=1000000")?;
    ensure!(browser.text(2, "remove?k=large")?.len() == 1_000_000, "a large value has changed");

    let mut before = browser.clone();
    browser.text(1, "rotate")?;
    ensure!(browser.id() != before.id(), "the id has not changed");
    browser.expect_everywhere("get?k=user", "ada")?;
    before.expect_everywhere("get?k=user", "nobody")?;
    browser.text(2, "logout")?;
    browser.expect_everywhere("get?k=user", "nobody")?;

    let id = before.id();
    for event in [format!("created {id}"), format!("changed {id}"), "destroyed ada".to_owned()] {
        site.expect_events(&event, 1)?;
    }
    Ok(())
}

pub(super) fn a_client_cannot_choose_its_id(site: &mut Site) -> Result<()> {
    for application in ["shop", "other"] {
        for chosen in ["0123456789ABCDEF0123456789ABCDEF", "*", &"A".repeat(2_000)] {
            let mut browser = site.browser(application);
            browser.jar.apply(&format!("JSESSIONID={chosen}"));
            browser.expect(0, "get?k=user", "nobody")?;
            ensure!(browser.text(0, "login?user=eve")? != chosen, "it has got its chosen id");
        }
    }
    Ok(())
}

/// `/other` takes over the id of `/shop`, because its cookie is for all paths.
pub(super) fn applications_have_separate_sessions(site: &mut Site) -> Result<()> {
    let mut shop = site.log_in(0, "bea")?;
    let mut other = Browser { application: "other", ..shop.clone() };
    other.expect_everywhere("get?k=user", "nobody")?;
    other.expect(2, "login?user=cid", &shop.id())?;
    other.expect_everywhere("get?k=user", "cid")?;
    other.text(0, "logout")?;
    shop.expect_everywhere("get?k=user", "bea")
}

pub(super) fn filters_apply_to_reads(site: &mut Site) -> Result<()> {
    let mut browser = site.browser("other");
    browser.text(0, "login?user=dan")?;
    for path in ["set?k=hidden&v=1", "cart?k=cart", "wrapped?k=wrapped"] {
        browser.text(0, path)?;
    }
    browser.expect(GUARDED, "set?k=user&v=dora", "dan")?;
    for name in ["hidden", "cart", "wrapped"] {
        browser.expect(GUARDED, &format!("get?k={name}"), "null")?;
    }
    let events = browser.text(GUARDED, "events")?;
    ensure!(!events.contains("deserialised"), "code of a forbidden class has run");
    // A value that one Tomcat leaves out stays for the others.
    browser.expect(2, "get?k=wrapped", "[[]]")?;
    ensure!(browser.text(2, "events")?.contains("deserialised"), "the cart notes nothing");
    // A value that is filtered when it is set stays on its Tomcat.
    browser.text(GUARDED, "set?k=hidden2&v=1")?;
    browser.expect(GUARDED, "get?k=hidden2", "1")?;
    browser.expect(0, "get?k=hidden2", "null")
}

pub(super) fn a_value_that_cannot_be_stored_stays_on_its_tomcat(site: &mut Site) -> Result<()> {
    let mut browser = site.log_in(0, "eva")?;
    browser.text(0, "cart?k=cart")?;
    // Tomcat itself refuses this one, with any manager.
    let response = browser.get(0, "object?k=cart")?;
    let is_clear = response.body.contains("Non-serializable attribute [cart]");
    ensure!(response.status == 500 && is_clear, "a plain object: {response:?}");
    browser.expect_everywhere("get?k=cart", "[]")?;
    for bytes in [1_500_000, 9_000_000] {
        let response = browser.get(0, &format!("fill?v={bytes}&k=cart"))?;
        let is_clear = response.body.contains("attribute [cart] is too large");
        ensure!(response.status == 500 && is_clear, "{bytes} bytes: {response:?}");
        browser.expect_everywhere("get?k=cart", "[]")?;
    }

    for (path, name, start, cause) in [
        ("objects?", "list", "[java.lang.Object", "NotSerializableException: java.lang.Object"),
        ("break?v=x&", "cart", "[x]", "NotSerializableException: java.lang.Object"),
    ] {
        browser.text(0, &format!("{path}k={name}"))?;
        // The cart has changed in place, which takes no attribute away.
        browser.expect(2, &format!("get?k={name}"), if name == "cart" { "[]" } else { "null" })?;
        let kept = browser.text(0, &format!("get?k={name}"))?;
        ensure!(kept.starts_with(start), "{name} has not stayed on its Tomcat");
        let warning = format!("attribute [{name}] stays on this Tomcat");
        let is_warning = |line: &String| line.contains(&warning) && line.contains(cause);
        wait_until(&warning, || site.tomcats[0].log().iter().any(is_warning))?;
    }
    browser.expect_everywhere("get?k=user", "eva")
}

pub(super) fn a_session_times_out_once_and_not_while_it_is_used(site: &mut Site) -> Result<()> {
    const TIMEOUT: Duration = Duration::from_secs(3);
    let mut endless = site.log_in(0, "endless")?;
    endless.text(0, "timeout?v=0")?;
    let mut browser = site.log_in(0, "idle")?;
    browser.expect_everywhere("get?k=user", "idle")?;
    let started = Instant::now();
    let mut used = started;
    browser.text(1, &format!("timeout?v={}", TIMEOUT.as_secs()))?;
    // The other two Tomcats have copies that look idle.
    while started.elapsed() < 2 * TIMEOUT {
        let sent = Instant::now();
        if browser.text(2, "get?k=user")? != "idle" {
            // A busy machine may have delayed this request.
            break;
        }
        used = sent;
        run_for(POLL_INTERVAL);
    }
    wait_for_the_end_of(site, "idle")?;
    ensure!(used.elapsed() >= TIMEOUT, "it has ended {:?} after its use", used.elapsed());
    browser.expect_everywhere("get?k=user", "nobody")?;
    site.expect_events("destroyed idle", 1)?;
    endless.expect_everywhere("get?k=user", "endless")
}

/// Waits until a listener has noted the end of a user's session. It does not use the session.
pub(super) fn wait_for_the_end_of(site: &Site, user: &str) -> Result<()> {
    let event = format!("destroyed {user}");
    let noted = || site.count_events("shop", &event).ok().filter(|counts| *counts != [0; NODES]);
    wait_for_within(&event, crate::wait::TIMEOUT, POLL_INTERVAL, noted).map(drop)
}
