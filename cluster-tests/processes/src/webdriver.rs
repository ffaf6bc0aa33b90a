//! A browser, controlled through the system's chromedriver, with blocking calls.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use fantoccini::elements::Element;
use fantoccini::error::CmdError;
use fantoccini::wd::{WebDriverCompatibleCommand, WindowHandle};
use fantoccini::{Client, ClientBuilder, Locator};
use hyper_util::client::legacy::connect::HttpConnector;
use serde_json::{Value, json};
use tempfile::TempDir;
use tokio::runtime::Runtime;
use tokio::time::timeout;
use url::{ParseError, Url};

use crate::process::Process;
use crate::wait::TIMEOUT;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
const DRIVER: &str = "chromedriver";

/// Waits for the end of all CSS transitions.
const WAIT_FOR_TRANSITIONS: &str = "
    const animations = document.getAnimations().filter((one) => one instanceof CSSTransition);
    return Promise.allSettled(animations.map((one) => one.finished)).then(() => null);";

/// The paths of both programs.
#[derive(Debug, Clone)]
pub struct BrowserPrograms {
    browser: PathBuf,
    driver: PathBuf,
}

impl BrowserPrograms {
    pub fn find() -> Result<Self> {
        let browser = BROWSERS.iter().find_map(|name| find_program(name));
        let browser = browser.with_context(|| format!("no browser: {}", BROWSERS.join(", ")))?;
        let driver = find_program(DRIVER).with_context(|| format!("no driver: {DRIVER}"))?;
        Ok(Self { browser, driver })
    }
}

fn find_program(name: &str) -> Option<PathBuf> {
    let folders = std::env::var_os("PATH")?;
    std::env::split_paths(&folders).map(|folder| folder.join(name)).find(|path| path.is_file())
}

/// A tab of a [`Browser`].
#[derive(Debug)]
pub struct Tab(WindowHandle);

/// A browser with one window. Dropping this closes it.
#[derive(Debug)]
pub struct Browser {
    client: Client,
    runtime: Runtime,
    _process: Process,
    _profile: TempDir,
}

impl Browser {
    pub fn start(programs: &BrowserPrograms) -> Result<Self> {
        let process = Process::start(Command::new(&programs.driver).arg("--port=0"))?;
        let line = process.wait_for_line("successfully on port ")?;
        let port = line.rsplit("on port ").next().unwrap_or_default().trim_end_matches('.');
        let profile = tempfile::tempdir()?;
        let args = [
            "--headless=new",
            // In containers the tests run as root, and the sandbox does not work.
            "--no-sandbox",
            "--disable-dev-shm-usage",
            "--disable-gpu",
            "--hide-scrollbars",
            &format!("--user-data-dir={}", profile.path().display()),
        ];
        let mut builder = ClientBuilder::new(HttpConnector::new());
        builder.capabilities(serde_json::from_value(json!({
            "goog:chromeOptions": { "binary": programs.browser, "args": args },
            "goog:loggingPrefs": { "browser": "ALL" },
        }))?);
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
        let client = runtime.block_on(builder.connect(&format!("http://127.0.0.1:{port}")))?;
        Ok(Self { client, runtime, _process: process, _profile: profile })
    }

    /// Waits for the result of a command.
    fn wait<T>(&self, command: impl Future<Output = Result<T, CmdError>>) -> Result<T> {
        let result = self.runtime.block_on(async { timeout(TIMEOUT, command).await });
        Ok(result.context("the driver does not answer")??)
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.wait(self.client.goto(url))
    }

    /// The tab that is in front.
    pub fn tab(&self) -> Result<Tab> {
        self.wait(self.client.window()).map(Tab)
    }

    /// Opens an empty tab in front.
    pub fn open_tab(&self) -> Result<Tab> {
        let tab = Tab(self.wait(self.client.new_window(true))?.handle);
        self.switch_to(&tab)?;
        Ok(tab)
    }

    pub fn switch_to(&self, tab: &Tab) -> Result<()> {
        self.wait(self.client.switch_to_window(tab.0.clone()))
    }

    /// Deletes the cookies of the present page.
    pub fn delete_cookies(&self) -> Result<()> {
        self.wait(self.client.delete_all_cookies())
    }

    /// Sets the size of the page in pixels.
    pub fn resize(&self, width: u32, height: u32) -> Result<()> {
        let metrics =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics).map(drop)
    }

    /// Sends a command of the Chrome DevTools protocol.
    fn devtools(&self, command: &str, params: &Value) -> Result<Value> {
        let body = json!({ "cmd": command, "params": params });
        self.wait(self.client.issue_cmd(ChromeCommand("goog/cdp/execute", body)))
    }

    /// Runs the body of a function in the page. Returns its result, or the value of its promise.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.wait(self.client.execute(script, Vec::new()))
    }

    /// Runs a script that leaves the page. If the next page arrives before the script's result,
    /// the driver runs the script there again, so Back would go back twice.
    pub fn leave_with(&self, script: &str) -> Result<()> {
        self.run("window.mayLeave = true")?;
        self.run(&format!("if (window.mayLeave) {{ window.mayLeave = false; {script} }}")).map(drop)
    }

    /// The visible text of an element.
    pub fn text(&self, selector: &str) -> Result<String> {
        self.wait(self.element(selector)?.text())
    }

    /// Scrolls to an element and clicks it. The driver alone would scroll it under a sticky
    /// element.
    pub fn click(&self, selector: &str) -> Result<()> {
        let script = "scrollIntoView({ block: 'center' })";
        self.run(&format!("document.querySelector({selector:?}).{script}"))?;
        self.wait(self.element(selector)?.click())
    }

    /// The second click of a double click, however long ago the first one was.
    pub fn click_again(&self, selector: &str) -> Result<()> {
        let event = "new MouseEvent('click', { bubbles: true, detail: 2 })";
        self.run(&format!("document.querySelector({selector:?}).dispatchEvent({event})")).map(drop)
    }

    pub fn type_into(&self, selector: &str, text: &str) -> Result<()> {
        self.wait(self.element(selector)?.send_keys(text))
    }

    fn element(&self, selector: &str) -> Result<Element> {
        self.wait(self.client.find(Locator::Css(selector)))
    }

    /// Errors of scripts and of the content security policy since the last call. Error responses
    /// are not included, because the page shows them itself.
    pub fn script_errors(&self) -> Result<Vec<String>> {
        let command = ChromeCommand("se/log", json!({ "type": "browser" }));
        let entries = self.wait(self.client.issue_cmd(command))?;
        let entries = entries.as_array().context("the log is not a list")?.iter();
        let errors =
            entries.filter(|entry| entry["level"] == "SEVERE" && entry["source"] != "network");
        Ok(errors.map(|entry| entry["message"].to_string()).collect())
    }

    /// Saves a screenshot of the whole page.
    pub fn save_screenshot(&self, file: &Path) -> Result<()> {
        self.run(WAIT_FOR_TRANSITIONS)?;
        let size = self.run(
            "const page = document.documentElement; return [page.scrollWidth, page.scrollHeight];",
        )?;
        let clip = json!({ "x": 0, "y": 0, "width": size[0], "height": size[1], "scale": 1 });
        let params = json!({ "captureBeyondViewport": true, "clip": clip });
        let screenshot = self.devtools("Page.captureScreenshot", &params)?;
        let data = screenshot["data"].as_str().context("the screenshot has no data")?;
        std::fs::write(file, STANDARD.decode(data)?).with_context(|| file.display().to_string())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // The browser is a process of the driver, and ends with its session.
        let _ = self.wait(self.client.clone().close());
    }
}

/// The path and body of a command that is not part of the WebDriver standard.
#[derive(Debug)]
struct ChromeCommand(&'static str, Value);

impl WebDriverCompatibleCommand for ChromeCommand {
    fn endpoint(&self, driver: &Url, session: Option<&str>) -> Result<Url, ParseError> {
        driver.join(&format!("session/{}/{}", session.unwrap_or_default(), self.0))
    }

    fn method_and_body(&self, _: &Url) -> (http::Method, Option<String>) {
        (http::Method::POST, Some(self.1.to_string()))
    }
}
