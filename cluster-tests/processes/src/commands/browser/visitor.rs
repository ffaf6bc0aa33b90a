//! What a visitor does and sees on the page of the demo.

use std::path::PathBuf;

use anyhow::{Context as _, Result, ensure};
use processes::wait::wait_until;
use processes::webdriver::{Browser, BrowserPrograms};

/// Relative to the workspace.
pub(super) const SCREENSHOTS: &str = "target/browser";

/// The size of a laptop, in pixels.
const LAPTOP_WIDTH: u32 = 1280;
const LAPTOP_HEIGHT: u32 = 900;

/// The nodes of the demo.
pub(super) const NODES: [&str; 3] = ["n1", "n2", "n3"];

pub(super) struct Visitor {
    pub(super) browser: Browser,
    port: u16,
    screenshots: PathBuf,
}

impl Visitor {
    pub(super) fn new(programs: &BrowserPrograms, port: u16) -> Result<Self> {
        let screenshots = PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../..").join(SCREENSHOTS);
        std::fs::create_dir_all(&screenshots)?;
        let visitor = Self { browser: Browser::start(programs)?, port, screenshots };
        visitor.use_a_laptop()?;
        Ok(visitor)
    }

    pub(super) fn use_a_laptop(&self) -> Result<()> {
        self.browser.resize(LAPTOP_WIDTH, LAPTOP_HEIGHT)
    }

    pub(super) fn open_demo(&self) -> Result<()> {
        self.browser.open(&format!("http://127.0.0.1:{}/", self.port))
    }

    /// Clicks a button once the page offers it.
    pub(super) fn press(&self, button: &str) -> Result<()> {
        self.wait_until_offered(button)?;
        self.browser.click(button)
    }

    pub(super) fn wait_until_offered(&self, button: &str) -> Result<()> {
        let script = format!(
            "const button = document.querySelector({button:?});
            return button.checkVisibility() && button.ariaDisabled !== 'true';"
        );
        wait_until(&format!("{button} can be pressed"), || {
            self.browser.run(&script).is_ok_and(|is_offered| is_offered == true)
        })
    }

    pub(super) fn log_in(&self, user: &str) -> Result<()> {
        self.wait_until_offered("#login button")?;
        self.browser.type_into("#user", user)?;
        self.browser.click("#login button")?;
        self.wait_for_text("#signed-in", user)
    }

    pub(super) fn log_out(&self) -> Result<()> {
        self.press("#logout button")?;
        self.wait_until_offered("#login button")
    }

    pub(super) fn add(&self, item: &str) -> Result<()> {
        self.browser.type_into("#item", item)?;
        self.browser.click("#add button")?;
        self.wait_for_words("#cart", item)
    }

    pub(super) fn remove(&self, item: &str) -> Result<()> {
        self.press(&format!("[title='Remove {item}']"))?;
        wait_until("the item is gone", || self.cart().is_ok_and(|cart| !cart.contains(item)))
    }

    /// `node` is the name of a node, or `turn`.
    pub(super) fn send_requests_to(&self, node: &str) -> Result<()> {
        let script = format!("document.querySelector('#choice input[value={node}]').click()");
        self.browser.run(&script).map(drop)
    }

    /// Waits for the result of a kill, and checks how it begins.
    pub(super) fn expect_result(&self, beginning: &str) -> Result<()> {
        self.wait_for_words("#banner strong", "ow on n")?;
        let banner = self.banner()?;
        ensure!(banner.starts_with(beginning), "the page says {banner:?}, not {beginning:?}");
        Ok(())
    }

    pub(super) fn expect_focus(&self, selector: &str) -> Result<()> {
        let script = format!("return document.activeElement.matches({selector:?})");
        wait_until(&format!("{selector} has the focus"), || {
            self.browser.run(&script).is_ok_and(|has_focus| has_focus == true)
        })
    }

    pub(super) fn wait_for_all_nodes(&self, state: &str) -> Result<()> {
        NODES.iter().try_for_each(|node| self.wait_for_state(node, state))
    }

    pub(super) fn start_dead_nodes(&self) -> Result<()> {
        self.press("#start")?;
        self.wait_for_all_nodes("up")
    }

    pub(super) fn wait_for_copies(&self) -> Result<()> {
        wait_until("every node has the session", || {
            let copies = self.browser.run("return document.querySelectorAll('.holds-own').length");
            copies.is_ok_and(|copies| copies == NODES.len())
        })
    }

    /// Clicks the button for a visit, and waits until the counter has this value.
    pub(super) fn visit(&self, expected: u32) -> Result<()> {
        self.browser.click("#visit button")?;
        self.wait_for_text("#visits", &expected.to_string())
    }

    pub(super) fn choose_theme(&self, theme: &str) -> Result<()> {
        self.browser.click(&format!("#themes [data-theme={theme}]"))?;
        wait_until("the theme changes", || {
            let found = self.browser.run("return document.documentElement.dataset.theme");
            found.is_ok_and(|found| found == theme)
        })
    }

    pub(super) fn cart(&self) -> Result<String> {
        self.browser.text("#cart")
    }

    pub(super) fn has_full_cart(&self) -> bool {
        self.cart().is_ok_and(|cart| cart.contains("apples") && cart.contains("bread"))
    }

    /// The result of the last action; empty if there is none.
    pub(super) fn banner(&self) -> Result<String> {
        self.browser.text("#banner strong")
    }

    /// The node that has served the last request.
    pub(super) fn serving_node(&self) -> Result<String> {
        let node = self.browser.text("#served-by")?;
        ensure!(!node.is_empty(), "no node has served the page");
        Ok(node)
    }

    /// Waits until the page shows a node in this state.
    pub(super) fn wait_for_state(&self, node: &str, state: &str) -> Result<()> {
        let script = format!("return document.querySelector('#node-{node}')?.className ?? ''");
        wait_until(&format!("{node} is {state}"), || {
            self.browser.run(&script).is_ok_and(|found| found == state)
        })
    }

    pub(super) fn wait_for_text(&self, selector: &str, text: &str) -> Result<()> {
        self.wait_for_element(selector, text, |found| found == text)
    }

    /// Waits until the text of an element contains these words.
    pub(super) fn wait_for_words(&self, selector: &str, words: &str) -> Result<()> {
        self.wait_for_element(selector, words, |found| found.contains(words))
    }

    fn wait_for_element(
        &self,
        selector: &str,
        text: &str,
        condition: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let mut last = String::new();
        let found = wait_until(&format!("{selector} shows {text:?}"), || {
            last = self.browser.text(selector).unwrap_or_else(|error| format!("{error:#}"));
            condition(&last)
        });
        found.with_context(|| format!("{selector} is {last:?}"))
    }

    pub(super) fn save_screenshot(&self, name: &str) -> Result<()> {
        self.browser.save_screenshot(&self.screenshots.join(format!("{name}.png")))
    }
}
