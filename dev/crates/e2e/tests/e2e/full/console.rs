//! Tests the web console in Chromium, driven by chromedriver.
//!
//! If `HOLDFAST_E2E_SCREENSHOTS` names a directory, each page is saved there in light and dark mode, and as on a phone.

mod failures;
mod versions;

use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, Result, ensure};
use base64::prelude::{BASE64_STANDARD, Engine as _};
use holdfast_browser::{Chromium, ENTER, TAB};
use holdfast_e2e::deletions::is_held;
use holdfast_e2e::scenario::{DATA_PVC, Scenario};
use holdfast_e2e::{Lab, eventually, pods};
use kube::ResourceExt as _;
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};

use crate::cli::{User, plugin};

/// A file's name and contents that would add an element to a page that did not escape them.
const HOSTILE: &str = "<img src=x id=injected>.html";

/// A script that lists what is wrong with the page on a screen that is `arguments[0]` pixels wide.
const LAYOUT_FAULTS: &str = "
    const faults = (selector, problem, test) => [...document.querySelectorAll(selector)]
        .filter(element => element.checkVisibility() && test(element.getBoundingClientRect(), element))
        .map(element => `${problem}: ${element.outerHTML.slice(0, 120)}`);
    return [
        ...faults('body *', 'beyond the screen', box => box.right > arguments[0] + 0.5),
        ...faults('html, .scroll, td', 'overflows', (_, element) => element.scrollWidth > element.clientWidth),
        ...faults('button, .button, .actions a, header nav a', 'too small to tap', box => box.height < 40),
    ];";
/// The width of a small phone, in CSS pixels.
const PHONE_WIDTH: u32 = 360;

/// Starts the console, and returns it with its link.
async fn console(user: &User, namespace: &str) -> Result<(Child, String)> {
    let mut child = Command::new(plugin()?)
        .args(["ui", "-n", namespace])
        .env("KUBECONFIG", &user.kubeconfig)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.as_mut().context("no stdout")?).lines();
    let link = loop {
        let line = lines.next_line().await?.context("the console has ended")?;
        if let Some((_, link)) = line.split_once("Open ") {
            break link.to_owned();
        }
    };
    Ok((child, link))
}

/// Chromium, with steps that wait for a cluster.
struct Browser(Chromium);

impl Deref for Browser {
    type Target = Chromium;

    fn deref(&self) -> &Chromium {
        &self.0
    }
}

impl Browser {
    fn start(downloads: &Path) -> Result<Self> {
        Chromium::start(downloads).map(Self)
    }

    /// Activates the first link or button with this label, and waits for `expected`.
    async fn choose(&self, label: &str, expected: &str) -> Result<()> {
        self.press(&format!("(//a|//button)[normalize-space()='{label}']"), ENTER)?;
        self.shows(expected).await
    }

    /// Starts an action and waits until it succeeds.
    async fn act(&self, label: &str) -> Result<()> {
        self.choose(label, "Activity\n").await?;
        let state = eventually("the action to end", || async {
            let state = self.text("//main/section//*[contains(@class,'badge')]")?;
            ensure!(state != "Running", "{}", self.text("//main")?);
            Ok(state)
        })
        .await?;
        ensure!(state == "Succeeded", "{label}: {}", self.text("//main")?);
        Ok(())
    }

    async fn shows(&self, expected: &str) -> Result<()> {
        eventually(&format!("the page to show {expected:?}"), || async {
            let text = self.text("//main")?;
            ensure!(text.contains(expected), "{text}");
            Ok(())
        })
        .await
    }

    /// Sends a command of the Chrome DevTools Protocol.
    fn devtools(&self, command: &str, params: Value) -> Result<Value> {
        self.call(
            "/goog/cdp/execute",
            Some(json!({ "cmd": command, "params": params })),
        )
    }

    /// Saves a screenshot, if `HOLDFAST_E2E_SCREENSHOTS` is set.
    fn save(&self, name: &str) -> Result<()> {
        if let Some(directory) = std::env::var_os("HOLDFAST_E2E_SCREENSHOTS").map(PathBuf::from) {
            let image = self.call("/screenshot", None)?;
            let image = BASE64_STANDARD.decode(image.as_str().unwrap_or_default())?;
            std::fs::create_dir_all(&directory)?;
            std::fs::write(directory.join(format!("{name}.png")), image)?;
        }
        Ok(())
    }

    /// Checks that on a phone nothing scrolls sideways, and that the buttons are large enough to tap.
    fn check_phone_layout(&self, name: &str) -> Result<()> {
        let screen = json!({ "width": PHONE_WIDTH, "height": 1600, "deviceScaleFactor": 1, "mobile": true });
        self.devtools("Emulation.setDeviceMetricsOverride", screen)?;
        self.save(&format!("{name}-phone"))?;
        let faults = self.call(
            "/execute/sync",
            Some(json!({ "script": LAYOUT_FAULTS, "args": [PHONE_WIDTH] })),
        )?;
        ensure!(faults == json!([]), "{name} does not fit a phone: {faults:#}");
        self.devtools("Emulation.clearDeviceMetricsOverride", json!({}))
            .map(drop)
    }

    /// Checks that the page has no injected element, follows the color scheme and fits a phone, and saves it if requested.
    fn inspect(&self, name: &str) -> Result<()> {
        ensure!(
            self.find("//*[@id='injected']").is_err(),
            "{name} has an injected element"
        );
        let mut backgrounds = Vec::new();
        for scheme in ["dark", "light"] {
            let params = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
            self.devtools("Emulation.setEmulatedMedia", params)?;
            backgrounds.push(self.call(&format!("{}/css/background-color", self.find("//body")?), None)?);
            self.save(&format!("{name}-{scheme}"))?;
        }
        self.check_phone_layout(name)?;
        ensure!(backgrounds[0] != backgrounds[1], "{name}: {backgrounds:?}");
        // The log has violations of the content security policy, and assets that failed to load.
        let log = self.call("/se/log", Some(json!({ "type": "browser" })))?;
        ensure!(log == json!([]), "{name}: {log}");
        Ok(())
    }
}

/// Backs up twice, and finds, downloads and restores a file of the first backup.
async fn rescue_a_file(browser: &Browser, scenario: &Scenario, home: &str, downloads: &Path) -> Result<()> {
    let on_volume = |script| pods::run_on_pvc(&scenario.lab, &scenario.namespace, DATA_PVC, script);
    let create = format!("printf '{HOSTILE}' > '{HOSTILE}'");
    let remove = format!("rm '{HOSTILE}'");
    for script in [create.as_str(), remove.as_str()] {
        on_volume(script).await?;
        browser.open(home)?;
        browser.choose(DATA_PVC, "Back up now").await?;
        browser.act("Back up now").await?;
    }
    browser.inspect("activity")?;
    browser
        .choose(&format!("Back to {DATA_PVC}"), "2 backups")
        .await?;
    browser.choose("Volumes", "Last 30 days").await?;
    let stored = browser.text("//td[@data-label='Stored size']")?;
    ensure!(stored.contains("iB"), "{stored}");
    browser.inspect("overview")?;
    browser.choose(DATA_PVC, "2 backups").await?;
    browser.inspect("history")?;
    browser.choose("Browse files", "notes/").await?;
    browser.inspect("files")?;
    browser.press("//input[@type='search']", &format!("absent{ENTER}"))?;
    browser.shows("No name in this backup matches").await?;
    browser
        .choose("Search all backups", "No backup has a match")
        .await?;
    browser.choose(DATA_PVC, "2 backups").await?;
    browser.choose("Browse files", "notes/").await?;
    browser.press("//input[@type='search']", &format!("*.HTML{ENTER}"))?;
    browser.shows("No name in this backup matches").await?;
    browser.choose("Search all backups", HOSTILE).await?;
    browser.inspect("find")?;
    browser.choose(HOSTILE, "1 version").await?;
    browser.choose(DATA_PVC, "2 backups").await?;
    browser.choose("Browse files", "notes/").await?;
    browser.choose("Compare", "removed").await?;
    browser.inspect("diff")?;
    browser.choose(HOSTILE, "1 version").await?;
    ensure!(browser.text("//pre")? == HOSTILE, "{}", browser.text("//main")?);
    browser.inspect("file")?;

    browser.choose("Download", "1 version").await?;
    eventually("the download", || async {
        let path = std::fs::read_dir(downloads)?.next().context("no file")??.path();
        ensure!(std::fs::read_to_string(&path)? == HOSTILE, "{path:?} differs");
        Ok(())
    })
    .await?;
    browser.inspect("file")?;

    browser.choose("Restore", "Into a new PVC").await?;
    browser.inspect("restore")?;
    browser.press("//input[@type='checkbox']", " ")?;
    browser.act("Restore in place").await?;
    assert_eq!(on_volume("cat ./*.html").await?.trim(), HOSTILE);
    Ok(())
}

/// Deletes the PVC, reviews the recovery plan and carries it out.
async fn recover_the_pvc(browser: &Browser, scenario: &Scenario) -> Result<()> {
    // Finished pods keep a PVC from being deleted.
    scenario
        .kubectl("delete pods --field-selector=status.phase=Succeeded")
        .await?;
    scenario
        .kubectl(&format!("delete pvc {DATA_PVC} --timeout=2m"))
        .await?;
    // The operator publishes the loss a moment later, and the page does not reload by itself.
    eventually("the console to offer the recovery", || async {
        browser.choose("Volumes", "Last 30 days").await?;
        let text = browser.text("//main")?;
        ensure!(text.contains("Restore missing PVCs"), "{text}");
        Ok(())
    })
    .await?;
    browser.inspect("missing")?;
    browser.choose("Restore missing PVCs…", "Recovery plan").await?;
    browser.inspect("recovery")?;
    browser.act("Restore 1 PVC").await?;
    browser.inspect("recovered")
}

/// Deletes both Snapshots and waits until they are held.
async fn delete_all(scenario: &Scenario) -> Result<()> {
    for snapshot in scenario.managed(2).await? {
        scenario.delete(&snapshot.name_any()).await?;
    }
    eventually("both deletions to be held", || async {
        let all = scenario.recorded().await?;
        ensure!(all.len() == 2 && all.iter().all(is_held), "{all:?}");
        Ok(())
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, chromium"]
async fn tenant_rescues_files_and_backups_and_an_administrator_approves() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "console", json!({ "threshold": 2 })).await?;
    let admin = User::new(&scenario)?;
    let tenant = admin.with_role(&scenario, "tenant", "edit").await?;
    let (_tenant_console, home) = console(&tenant, &scenario.namespace).await?;
    let downloads = tempfile::tempdir()?;
    let browser = Browser::start(downloads.path())?;

    browser.open(&home)?;
    let tab = json!([{ "type": "keyDown", "value": TAB }, { "type": "keyUp", "value": TAB }]);
    browser.call(
        "/actions",
        Some(json!({ "actions": [{ "type": "key", "id": "keys", "actions": tab }] })),
    )?;
    let focused = browser.call(
        "/execute/sync",
        Some(json!({ "script": "return document.activeElement.textContent", "args": [] })),
    )?;
    assert_eq!(focused, "Skip to content");
    Box::pin(rescue_a_file(&browser, &scenario, &home, downloads.path())).await?;
    browser.choose("Quota", "No backup limit").await?;
    browser.inspect("quota")?;
    recover_the_pvc(&browser, &scenario).await?;

    scenario.delete(&scenario.managed(2).await?[0].name_any()).await?;
    scenario.binned(1).await?;
    browser.choose("Deletions", "Recoverable").await?;
    browser.inspect("bin")?;
    browser.act("Undelete").await?;
    scenario.binned(0).await?;

    delete_all(&scenario).await?;
    browser.choose("Deletions", "no backup left").await?;
    browser.inspect("held")?;
    browser
        .choose("Review the deletion…", "you lack the verb")
        .await?;
    browser
        .choose("Go back to undelete them", "holds the deletion of 2 backups")
        .await?;
    browser.act("Undelete all").await?;
    scenario.binned(0).await?;
    eventually("the held Snapshots to be replaced", || async {
        let all = scenario.recorded().await?;
        ensure!(
            all.iter()
                .all(|snapshot| snapshot.metadata.deletion_timestamp.is_none()),
            "{all:?}"
        );
        Ok(())
    })
    .await?;

    delete_all(&scenario).await?;
    let (_admin_console, home) = console(&admin, &scenario.namespace).await?;
    browser.open(&home)?;
    browser
        .choose("Review", "holds the deletion of 2 backups")
        .await?;
    browser
        .choose("Review the deletion…", "data of 2 backups")
        .await?;
    browser.inspect("approve")?;
    browser.press("//input[@type='checkbox']", " ")?;
    browser.act("Approve the deletion").await?;
    scenario.left(&[]).await?;
    assert_eq!(scenario.count().await?, 0);
    scenario.end().await
}
