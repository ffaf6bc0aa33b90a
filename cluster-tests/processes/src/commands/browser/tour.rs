//! One tab tries the buttons of the demo, while some node always serves.

use anyhow::{Context as _, Result, ensure};
use processes::wait::wait_until;

use super::visitor::{NODES, Visitor};

/// The size of a phone, in pixels.
const PHONE_WIDTH: u32 = 360;
const PHONE_HEIGHT: u32 = 640;

/// True if the whole picture of the cluster is on the screen.
const IS_PICTURE_VISIBLE: &str = "
    const { top, bottom } = document.querySelector('#picture').getBoundingClientRect();
    return top >= 0 && bottom <= innerHeight;";

/// Sends a login in the middle of twenty other requests, half of which change the session.
const LOGIN_AMONG_REQUESTS: &str = "
    const form = (fields) => new URLSearchParams({ ...fields, csrf: state.session.csrf });
    const headers = { accept: 'application/json' };
    const send = (path, fields) => fetch(path, fields
        ? { method: 'POST', headers, body: form(fields) } : { headers }).then(({ status }) => status);
    const ten = () => Array.from({ length: 10 },
        (_, number) => number % 2 ? send('/shop/visit', {}) : send('/shop/state'));
    return Promise.all([...ten(), send('/shop/login', { user: 'grace' }), ...ten()]);";

pub(super) fn test(visitor: &Visitor) -> Result<()> {
    visitor.open_demo()?;
    kill_the_serving_node(visitor)?;
    pause_the_serving_node(visitor)?;
    log_in_among_requests(visitor)?;
    use_a_phone(visitor)?;
    double_click_the_red_button(visitor)?;
    log_out_and_in(visitor)?;
    press_a_button_without_the_token(visitor)
}

/// The page has signed the visitor in and filled the cart.
fn kill_the_serving_node(visitor: &Visitor) -> Result<()> {
    visitor.wait_for_all_nodes("up")?;
    visitor.wait_for_text("#signed-in", "ada")?;
    wait_until("a full cart", || visitor.has_full_cart())?;
    visitor.visit(1)?;
    visitor.wait_for_words("#journal", "acknowledged by 1 other node (1 required)")?;
    visitor.wait_for_copies()?;
    visitor.save_screenshot("wide-start")?;
    let killed = visitor.serving_node()?;
    visitor.press("#kill")?;
    visitor.expect_result("Still signed in")?;
    let other = visitor.serving_node()?;
    let banner = visitor.banner()?;
    ensure!(banner == format!("Still signed in, cart intact, now on {other}."), "{banner}");
    ensure!(other != killed, "the killed node {killed} has served the page");
    visitor.wait_for_state(&killed, "dead")?;
    ensure!(
        visitor.has_full_cart() && visitor.browser.text("#signed-in")? == "ada",
        "wrong banner"
    );
    visitor.save_screenshot("wide-killed")?;
    visitor.press("#start")?;
    visitor.wait_for_state(&killed, "up")?;
    visitor.send_requests_to(&killed)?;
    visitor.visit(2)?;
    wait_until("the restarted node serves", || {
        visitor.serving_node().is_ok_and(|node| node == killed)
    })?;
    println!("  {killed} was killed, {other} served, {killed} returned: nothing was lost");
    Ok(())
}

fn pause_the_serving_node(visitor: &Visitor) -> Result<()> {
    let paused = visitor.serving_node()?;
    visitor.browser.click(&format!("#node-{paused} .pause"))?;
    visitor.wait_for_state(&paused, "paused")?;
    visitor.choose_theme("sea")?;
    visitor.visit(3)?;
    visitor.save_screenshot("wide-paused")?;
    visitor.browser.click(&format!("#node-{paused} .pause"))?;
    visitor.wait_for_state(&paused, "up")?;
    visitor.browser.click("#twenty")?;
    visitor.wait_for_text("#visits", "23")?;
    visitor.send_requests_to("turn")?;
    println!("  {paused} was paused, others served; twenty concurrent visits all counted");
    Ok(())
}

fn log_in_among_requests(visitor: &Visitor) -> Result<()> {
    let statuses = visitor.browser.run(LOGIN_AMONG_REQUESTS)?;
    let statuses = statuses.as_array().context("no statuses")?.iter();
    let statuses: Vec<u64> = statuses.filter_map(serde_json::Value::as_u64).collect();
    // Requests that arrive after the login have the id, or the form, of the earlier session.
    let are_expected = statuses.iter().all(|status| [200, 403, 409, 410].contains(status));
    ensure!(are_expected && statuses.len() == 21 && statuses[10] == 200, "{statuses:?}");
    visitor.browser.run("return ask('/shop/state').then(() => null)")?;
    visitor.wait_for_text("#signed-in", "grace")?;
    // The cart belongs to another user.
    visitor.wait_for_text("#cart", "Your cart is empty.")?;
    visitor.browser.click("#visit button")?;
    wait_until("the visit is served", || {
        visitor.browser.text("#journal li").is_ok_and(|line| line.contains("visit · "))
    })?;
    visitor.wait_for_text("#signed-in", "grace")?;
    let served = statuses.iter().filter(|status| **status == 200).count();
    println!("  a login among twenty requests: {served} of 21 served, still logged in");
    Ok(())
}

fn use_a_phone(visitor: &Visitor) -> Result<()> {
    visitor.choose_theme("night")?;
    visitor.save_screenshot("wide-night")?;
    visitor.browser.resize(PHONE_WIDTH, PHONE_HEIGHT)?;
    visitor.open_demo()?;
    visitor.wait_for_text("#signed-in", "grace")?;
    visitor.wait_for_state("n1", "up")?;
    let width = visitor.browser.run("return document.documentElement.scrollWidth")?;
    let fits = width.as_u64() <= Some(PHONE_WIDTH.into());
    ensure!(fits, "the page is {width} pixels wide, not {PHONE_WIDTH}");
    visitor.save_screenshot("narrow")?;
    for button in ["#visit button", "#guests", "#kill", "#start"] {
        visitor.press(button)?;
        let is_visible = visitor.browser.run(IS_PICTURE_VISIBLE)?;
        ensure!(is_visible == true, "the picture is off screen after clicking {button}");
    }
    visitor.wait_for_all_nodes("up")?;
    visitor.use_a_laptop()
}

/// The second click comes when the page is ready to kill the next node.
fn double_click_the_red_button(visitor: &Visitor) -> Result<()> {
    visitor.choose_theme("day")?;
    visitor.press("#kill")?;
    visitor.expect_result("Still signed in")?;
    visitor.wait_until_offered("#kill")?;
    visitor.browser.click_again("#kill")?;
    visitor.choose_theme("ember")?;
    visitor.wait_until_offered("#kill")?;
    let running = visitor.browser.run("return document.querySelectorAll('#nodes .up').length")?;
    ensure!(running == NODES.len() - 1, "{running} nodes run after a double click");
    println!("  a double click kills one node");
    visitor.start_dead_nodes()
}

fn log_out_and_in(visitor: &Visitor) -> Result<()> {
    visitor.log_out()?;
    visitor.wait_for_text("#visits", "0")?;
    visitor.expect_focus("#user")?;
    visitor.browser.type_into("#user", "  ")?;
    visitor.browser.click("#login button")?;
    visitor.wait_for_words("#banner strong", "This text is blank or too long")?;
    visitor.browser.run("document.querySelector('#login').reset()")?;
    visitor.log_in("ada")?;
    visitor.expect_focus("#item")?;
    println!("  logged out: a new session begins; a blank name is refused");
    Ok(())
}

/// Even the page itself needs its token to send a command.
fn press_a_button_without_the_token(visitor: &Visitor) -> Result<()> {
    let script = "return fetch('/demo/nodes/n1/kill', { method: 'POST' }).then((r) => r.status)";
    ensure!(visitor.browser.run(script)? == 403, "the page can send a command without its token");
    visitor.wait_for_state("n1", "up")?;
    println!("  a command without the token is refused");
    Ok(())
}
