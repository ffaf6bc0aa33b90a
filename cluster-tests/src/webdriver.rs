//! A browser, controlled through the system's chromedriver with a few WebDriver commands.

use std::io::Write as _;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::client::{connect, read_response};
use crate::process::Process;

const BROWSERS: [&str; 3] = ["chromium", "chromium-browser", "google-chrome"];
const DRIVER: &str = "chromedriver";

/// The key of an element reference in WebDriver.
const ELEMENT: &str = "element-6066-11e4-a52e-4f735466cecf";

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

/// A browser with one window. Dropping this closes it.
#[derive(Debug)]
pub struct Browser {
    driver: SocketAddr,
    session: String,
    _process: Process,
    _profile: TempDir,
}

impl Browser {
    pub fn start(programs: &BrowserPrograms) -> Result<Self> {
        let process = Process::start(Command::new(&programs.driver).arg("--port=0"))?;
        let line = process.wait_for_line("successfully on port ")?;
        let port = line.rsplit("on port ").next().unwrap_or_default().trim_end_matches('.');
        let driver = SocketAddr::from((Ipv4Addr::LOCALHOST, port.parse()?));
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
        let capabilities = json!({ "capabilities": { "alwaysMatch": {
            "goog:chromeOptions": { "binary": programs.browser, "args": args },
            "goog:loggingPrefs": { "browser": "ALL" },
        } } });
        let started = command(driver, "POST", "/session", &capabilities)?;
        let session = started["sessionId"].as_str().context("the driver started no session")?;
        Ok(Self { driver, session: session.to_owned(), _process: process, _profile: profile })
    }

    fn post(&self, path: &str, body: &Value) -> Result<Value> {
        command(self.driver, "POST", &format!("/session/{}/{path}", self.session), body)
    }

    pub fn open(&self, url: &str) -> Result<()> {
        self.post("url", &json!({ "url": url })).map(drop)
    }

    /// Sets the size of the page in pixels.
    pub fn resize(&self, width: u32, height: u32) -> Result<()> {
        let metrics =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.devtools("Emulation.setDeviceMetricsOverride", &metrics).map(drop)
    }

    /// Sends a command of the Chrome DevTools protocol.
    fn devtools(&self, command: &str, params: &Value) -> Result<Value> {
        self.post("goog/cdp/execute", &json!({ "cmd": command, "params": params }))
    }

    /// Runs the body of a function in the page. Returns its result, or the value of its promise.
    pub fn run(&self, script: &str) -> Result<Value> {
        self.post("execute/sync", &json!({ "script": script, "args": [] }))
    }

    /// The visible text of an element.
    pub fn text(&self, selector: &str) -> Result<String> {
        let path = format!("/session/{}/element/{}/text", self.session, self.element(selector)?);
        let text = command(self.driver, "GET", &path, &Value::Null)?;
        Ok(text.as_str().unwrap_or_default().to_owned())
    }

    /// Scrolls to an element and clicks it. The driver alone would scroll it under a sticky
    /// element.
    pub fn click(&self, selector: &str) -> Result<()> {
        let script = "scrollIntoView({ block: 'center' })";
        self.run(&format!("document.querySelector({selector:?}).{script}"))?;
        self.post(&format!("element/{}/click", self.element(selector)?), &json!({})).map(drop)
    }

    pub fn type_into(&self, selector: &str, text: &str) -> Result<()> {
        let path = format!("element/{}/value", self.element(selector)?);
        self.post(&path, &json!({ "text": text })).map(drop)
    }

    fn element(&self, selector: &str) -> Result<String> {
        let found = self.post("element", &json!({ "using": "css selector", "value": selector }))?;
        let element = found[ELEMENT].as_str().with_context(|| format!("no element {selector}"))?;
        Ok(element.to_owned())
    }

    /// Errors of scripts and of the content security policy since the last call. Error responses
    /// are not included, because the page shows them itself.
    pub fn script_errors(&self) -> Result<Vec<String>> {
        let entries = self.post("se/log", &json!({ "type": "browser" }))?;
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
        let _ = command(self.driver, "DELETE", &format!("/session/{}", self.session), &Value::Null);
    }
}

/// Sends a command to the driver and returns its result.
fn command(driver: SocketAddr, method: &str, path: &str, body: &Value) -> Result<Value> {
    let body = if body.is_null() { String::new() } else { body.to_string() };
    let mut stream = connect(driver)?;
    write!(
        stream,
        "{method} {path} HTTP/1.1\r\nHost: {driver}\r\nContent-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    )?;
    let response = read_response(&mut stream)?;
    let mut value: Value = serde_json::from_str(&response.body)?;
    let value = value["value"].take();
    ensure!(response.status == 200, "{method} {path}: {}", value["message"]);
    Ok(value)
}
