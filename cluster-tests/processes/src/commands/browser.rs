//! Uses the demo in the system's browser: `cargo x browser`. Saves screenshots in `target/browser`.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitCode;

use anyhow::{Context as _, Result, ensure};
use processes::node_program::NodeProgram;
use processes::process::Process;
use processes::wait::{TIMEOUT, wait_for, wait_until};
use processes::webdriver::{Browser, BrowserPrograms};
use processes::{forms, navigation};
use rustix::process::Signal;

/// Relative to the workspace.
const SCREENSHOTS: &str = "target/browser";

/// Sizes of a laptop and a phone, in pixels.
const LAPTOP_WIDTH: u32 = 1280;
const HEIGHT: u32 = 900;
const PHONE_WIDTH: u32 = 360;
const PHONE_HEIGHT: u32 = 640;

/// The nodes of the demo.
const NODES: [&str; 3] = ["n1", "n2", "n3"];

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

pub(super) fn run() -> Result<ExitCode> {
    let programs = BrowserPrograms::find()?;
    forms::test(&programs)?;
    navigation::test(&programs)?;
    let mut process = Process::start(&mut NodeProgram::this()?.command(["demo"]))?;
    let tested = test(&programs, &process).and_then(|()| stop(&mut process));
    tested.with_context(|| format!("log of the demo:\n{}", process.errors()))?;
    println!("browser: ok; screenshots are in {SCREENSHOTS}");
    Ok(ExitCode::SUCCESS)
}

fn test(programs: &BrowserPrograms, process: &Process) -> Result<()> {
    let line = process.wait_for_line("http://")?;
    let address = line.split("http://").nth(1).unwrap_or_default().trim_end_matches('/').parse()?;
    let screenshots = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(SCREENSHOTS);
    std::fs::create_dir_all(&screenshots)?;
    let visitor = Visitor { browser: Browser::start(programs)?, address, screenshots };
    visitor.browser.resize(LAPTOP_WIDTH, HEIGHT)?;
    visitor.open_demo()?;
    visitor.kill_the_serving_node()?;
    visitor.pause_the_serving_node()?;
    visitor.log_in_among_requests()?;
    visitor.use_a_phone()?;
    visitor.log_out()?;
    visitor.press_a_button_without_the_token()?;
    visitor.kill_all_nodes()?;
    let errors = visitor.browser.script_errors()?;
    ensure!(errors.is_empty(), "errors in the page: {}", errors.join("\n"));
    Ok(())
}

fn stop(process: &mut Process) -> Result<()> {
    process.signal(Signal::TERM)?;
    let status = process.wait_for_exit(TIMEOUT)?;
    ensure!(status.success(), "the demo ended with {status}");
    Ok(())
}

struct Visitor {
    browser: Browser,
    address: SocketAddr,
    screenshots: PathBuf,
}

impl Visitor {
    fn open_demo(&self) -> Result<()> {
        self.browser.open(&format!("http://{}/", self.address))
    }

    /// The page has signed the visitor in and filled the cart.
    fn kill_the_serving_node(&self) -> Result<()> {
        for node in NODES {
            self.wait_for_state(node, "up")?;
        }
        self.wait_for_text("#signed-in", "ada")?;
        wait_until("a full cart", || self.has_full_cart())?;
        self.visit(1)?;
        self.wait_for_copies()?;
        self.save_screenshot("wide-start")?;
        let killed = self.serving_node()?;
        self.browser.click("#kill")?;
        wait_until("the result of the kill", || self.banner().is_ok_and(|text| !text.is_empty()))?;
        let other = self.serving_node()?;
        let banner = self.banner()?;
        ensure!(banner == format!("Still signed in, cart intact, now on {other}."), "{banner}");
        ensure!(other != killed, "the killed node {killed} has served the page");
        self.wait_for_state(&killed, "dead")?;
        ensure!(self.has_full_cart() && self.browser.text("#signed-in")? == "ada", "wrong banner");
        self.save_screenshot("wide-killed")?;
        self.browser.click("#start")?;
        self.wait_for_state(&killed, "up")?;
        let select = format!("document.querySelector('#choice input[value={killed}]').click()");
        self.browser.run(&select)?;
        self.visit(2)?;
        wait_until("the restarted node serves", || {
            self.serving_node().is_ok_and(|node| node == killed)
        })?;
        println!("  {killed} was killed, {other} served, {killed} returned: nothing was lost");
        Ok(())
    }

    fn pause_the_serving_node(&self) -> Result<()> {
        let paused = self.serving_node()?;
        self.browser.click(&format!("#node-{paused} .pause"))?;
        self.wait_for_state(&paused, "paused")?;
        self.choose_theme("sea")?;
        self.visit(3)?;
        self.save_screenshot("wide-paused")?;
        self.browser.click(&format!("#node-{paused} .pause"))?;
        self.wait_for_state(&paused, "up")?;
        self.browser.click("#twenty")?;
        self.wait_for_text("#visits", "23")?;
        self.browser.run("document.querySelector('#choice input[value=turn]').click()")?;
        println!("  {paused} was paused, others served; twenty concurrent visits all counted");
        Ok(())
    }

    fn log_in_among_requests(&self) -> Result<()> {
        let statuses = self.browser.run(LOGIN_AMONG_REQUESTS)?;
        let statuses = statuses.as_array().context("no statuses")?.iter();
        let statuses: Vec<u64> = statuses.filter_map(serde_json::Value::as_u64).collect();
        // Requests that arrive after the login have the id, or the form, of the earlier session.
        let are_expected = statuses.iter().all(|status| [200, 403, 409, 410].contains(status));
        ensure!(are_expected && statuses.len() == 21 && statuses[10] == 200, "{statuses:?}");
        self.browser.run("return ask('/shop/state').then(() => null)")?;
        self.wait_for_text("#signed-in", "grace")?;
        // The cart belongs to another user.
        self.wait_for_text("#cart", "Your cart is empty.")?;
        self.browser.click("#visit button")?;
        wait_until("the visit is served", || {
            self.browser.text("#journal li").is_ok_and(|line| line.contains("visit · "))
        })?;
        self.wait_for_text("#signed-in", "grace")?;
        let served = statuses.iter().filter(|status| **status == 200).count();
        println!("  a login among twenty requests: {served} of 21 served, still logged in");
        Ok(())
    }

    fn use_a_phone(&self) -> Result<()> {
        self.choose_theme("night")?;
        self.save_screenshot("wide-night")?;
        self.browser.resize(PHONE_WIDTH, PHONE_HEIGHT)?;
        self.open_demo()?;
        self.wait_for_text("#signed-in", "grace")?;
        self.wait_for_state("n1", "up")?;
        let width = self.browser.run("return document.documentElement.scrollWidth")?;
        let fits = width.as_u64() <= Some(PHONE_WIDTH.into());
        ensure!(fits, "the page is {width} pixels wide, not {PHONE_WIDTH}");
        self.save_screenshot("narrow")?;
        for button in ["#visit button", "#guests", "#kill", "#start"] {
            wait_until(button, || self.is_shown(button))?;
            self.browser.click(button)?;
            let is_visible = self.browser.run(IS_PICTURE_VISIBLE)?;
            ensure!(is_visible == true, "the picture is off screen after clicking {button}");
        }
        for node in NODES {
            self.wait_for_state(node, "up")?;
        }
        self.browser.resize(LAPTOP_WIDTH, HEIGHT)
    }

    fn log_out(&self) -> Result<()> {
        self.browser.click("#logout button")?;
        wait_until("the login form is shown", || self.is_shown("#login"))?;
        self.wait_for_text("#visits", "0")?;
        println!("  logged out: a new session begins");
        Ok(())
    }

    /// Even the page itself needs its token to send a command.
    fn press_a_button_without_the_token(&self) -> Result<()> {
        let script =
            "return fetch('/demo/nodes/n1/kill', { method: 'POST' }).then((r) => r.status)";
        ensure!(self.browser.run(script)? == 403, "the page can send a command without its token");
        self.wait_for_state("n1", "up")?;
        println!("  a command without the token is refused");
        Ok(())
    }

    /// First with the button that starts them again, then one by one.
    fn kill_all_nodes(&self) -> Result<()> {
        self.browser.type_into("#user", "ada")?;
        self.browser.click("#login button")?;
        self.wait_for_text("#signed-in", "ada")?;
        self.browser.type_into("#item", "apples")?;
        self.browser.click("#add button")?;
        wait_until("it is in the cart", || self.cart().is_ok_and(|cart| cart.contains("apples")))?;
        self.browser.click("#full-stop")?;
        self.expect_session_back()?;
        self.save_screenshot("wide-restored")?;
        for node in NODES {
            self.browser.click(&format!("#node-{node} .kill"))?;
            self.wait_for_state(node, "dead")?;
        }
        self.wait_for_text("#banner strong", "No node is available: restart one.")?;
        self.browser.click("#start")?;
        self.expect_session_back()?;
        println!("  all nodes were killed, twice: nothing was lost");
        Ok(())
    }

    fn expect_session_back(&self) -> Result<()> {
        wait_until("a node answers", || self.banner().is_ok_and(|text| text.contains("ow on n")))
            .with_context(|| format!("the page says {:?}", self.banner()))?;
        let banner = self.banner()?;
        ensure!(banner.starts_with("Still signed in, cart intact"), "{banner}");
        let detail = self.browser.text("#banner span")?;
        ensure!(detail.starts_with("All nodes were killed"), "{detail}");
        NODES.iter().try_for_each(|node| self.wait_for_state(node, "up"))?;
        self.wait_for_copies()
    }

    fn wait_for_copies(&self) -> Result<()> {
        wait_until("every node has the session", || {
            let copies = self.browser.run("return document.querySelectorAll('.holds-own').length");
            copies.is_ok_and(|copies| copies == NODES.len())
        })
    }

    /// Clicks the button for a visit, and waits until the counter has this value.
    fn visit(&self, expected: u32) -> Result<()> {
        self.browser.click("#visit button")?;
        self.wait_for_text("#visits", &expected.to_string())
    }

    fn choose_theme(&self, theme: &str) -> Result<()> {
        self.browser.click(&format!("#themes [data-theme={theme}]"))?;
        wait_until("the theme changes", || {
            let found = self.browser.run("return document.documentElement.dataset.theme");
            found.is_ok_and(|found| found == theme)
        })
    }

    fn cart(&self) -> Result<String> {
        self.browser.text("#cart")
    }

    fn has_full_cart(&self) -> bool {
        self.cart().is_ok_and(|cart| cart.contains("apples") && cart.contains("bread"))
    }

    /// The result of the last action; empty if there is none.
    fn banner(&self) -> Result<String> {
        self.browser.text("#banner strong")
    }

    /// The node that has served the last request.
    fn serving_node(&self) -> Result<String> {
        let node = self.browser.text("#served-by")?;
        ensure!(!node.is_empty(), "no node has served the page");
        Ok(node)
    }

    fn is_shown(&self, selector: &str) -> bool {
        let script = format!("return !document.querySelector('{selector}').hidden");
        self.browser.run(&script).is_ok_and(|is_shown| is_shown == true)
    }

    /// Waits until the page shows a node in this state.
    fn wait_for_state(&self, node: &str, state: &str) -> Result<()> {
        let script = format!("return document.querySelector('#node-{node}')?.className ?? ''");
        wait_until(&format!("{node} is {state}"), || {
            self.browser.run(&script).is_ok_and(|found| found == state)
        })
    }

    fn wait_for_text(&self, selector: &str, text: &str) -> Result<()> {
        let mut last = String::new();
        let found = wait_for(&format!("{selector} is {text:?}"), || {
            last = self.browser.text(selector).unwrap_or_else(|error| format!("{error:#}"));
            (last == text).then_some(())
        });
        found.with_context(|| format!("{selector} is {last:?}"))
    }

    fn save_screenshot(&self, name: &str) -> Result<()> {
        self.browser.save_screenshot(&self.screenshots.join(format!("{name}.png")))
    }
}
