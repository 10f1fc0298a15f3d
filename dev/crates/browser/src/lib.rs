//! Drives Chromium through chromedriver, for the tests of the web console. Every call blocks.

use std::io::{BufRead as _, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use anyhow::{Context as _, Result, ensure};
use serde_json::{Value, json};

const DRIVER: &str = "/usr/bin/chromedriver";
/// WebDriver's code of the Tab key.
pub const TAB: &str = "\u{e004}";
/// WebDriver's code of the Enter key.
pub const ENTER: &str = "\u{e007}";

/// A WebDriver session. Dropping it ends the browser.
pub struct Chromium {
    agent: ureq::Agent,
    url: String,
    driver: Child,
}

impl Drop for Chromium {
    fn drop(&mut self) {
        let _ = self.agent.delete(&self.url).call();
        let _ = self.driver.kill();
        let _ = self.driver.wait();
    }
}

impl Chromium {
    /// Starts a browser that saves files in the directory `downloads`.
    pub fn start(downloads: &Path) -> Result<Self> {
        let driver = Command::new(DRIVER)
            .arg("--port=0")
            .stdout(Stdio::piped())
            .spawn();
        let mut driver = driver.with_context(|| format!("cannot start {DRIVER}"))?;
        let port = BufReader::new(driver.stdout.as_mut().context("no stdout")?)
            .lines()
            .map_while(Result::ok)
            .find_map(|line| Some(line.split_once("successfully on port ")?.1.replace('.', "")))
            .context("chromedriver has ended")?;

        let config = ureq::Agent::config_builder()
            .http_status_as_error(false)
            .proxy(None);
        let mut this = Self {
            agent: config.build().into(),
            url: format!("http://127.0.0.1:{port}/session"),
            driver,
        };
        let flags =
            "--headless --disable-gpu --disable-dev-shm-usage --no-proxy-server --window-size=1280,1100";
        // Chromium's sandbox refuses to run as root.
        let as_root = rustix::process::geteuid().is_root().then_some("--no-sandbox");
        let options = json!({
            "args": flags.split(' ').chain(as_root).collect::<Vec<_>>(),
            "prefs": { "download.default_directory": downloads },
        });
        let wanted = json!({ "goog:chromeOptions": options, "goog:loggingPrefs": { "browser": "SEVERE" } });
        let session = this.call("", Some(json!({ "capabilities": { "alwaysMatch": wanted } })))?;
        this.url = format!(
            "{}/{}",
            this.url,
            session["sessionId"].as_str().context("no session")?
        );
        Ok(this)
    }

    /// Sends a command: a POST with a body, and otherwise a GET.
    pub fn call(&self, path: &str, body: Option<Value>) -> Result<Value> {
        let url = format!("{}{path}", self.url);
        let mut response = match body {
            Some(body) => self.agent.post(&url).send(body.to_string())?,
            None => self.agent.get(&url).call()?,
        };
        let text = response.body_mut().read_to_string()?;
        ensure!(response.status().is_success(), "{path}: {text}");
        Ok(serde_json::from_str::<Value>(&text)?["value"].take())
    }

    /// Loads a page.
    pub fn open(&self, url: &str) -> Result<()> {
        self.call("/url", Some(json!({ "url": url }))).map(drop)
    }

    /// The URL path of the first element that an XPath matches.
    pub fn find(&self, xpath: &str) -> Result<String> {
        let found = self.call("/element", Some(json!({ "using": "xpath", "value": xpath })))?;
        let id = found
            .as_object()
            .and_then(|fields| fields.values().next()?.as_str());
        Ok(format!("/element/{}", id.context("no element")?))
    }

    /// The visible text of the first element that an XPath matches.
    pub fn text(&self, xpath: &str) -> Result<String> {
        let text = self.call(&format!("{}/text", self.find(xpath)?), None)?;
        Ok(text.as_str().unwrap_or_default().to_owned())
    }

    /// Focuses an element and types, which fails for an element that the keyboard cannot reach.
    pub fn press(&self, xpath: &str, keys: &str) -> Result<()> {
        self.call(
            &format!("{}/value", self.find(xpath)?),
            Some(json!({ "text": keys })),
        )
        .map(drop)
    }
}
