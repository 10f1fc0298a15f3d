//! Tests in Chromium that the console's buttons do what they say, and that an action ends with its true result.

use std::thread;
use std::time::Duration;

use anyhow::ensure;
use holdfast_browser::{Chromium, ENTER};

use super::*;
use crate::testing::results::rejection;

/// A browser that shows the console.
struct Tab {
    chromium: Chromium,
    home: String,
}

/// Serves the console while another thread takes a user's `steps`.
async fn in_chromium(env: &TestEnv, steps: impl FnOnce(&Tab) -> Result<()> + Send + 'static) {
    let console = Rc::new(Console::new(env.connection(), Vec::new()).await.unwrap());
    let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0))
        .await
        .unwrap();
    let home = format!("http://{}/{}/", listener.local_addr().unwrap(), console.token);
    let user = thread::spawn(move || {
        let downloads = tempfile::tempdir()?;
        let chromium = Chromium::start(downloads.path())?;
        steps(&Tab { chromium, home })
    });

    // The simulated time would otherwise race ahead whenever the console waits for the browser.
    let clock = async {
        while !user.is_finished() {
            thread::sleep(Duration::from_millis(10));
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    tokio::select! {
        result = serve(console, listener) => panic!("the console stopped: {result:?}"),
        () = clock => {}
    }
    user.join().unwrap().unwrap();
}

impl Tab {
    fn open(&self, page: &str) -> Result<()> {
        self.chromium.open(&format!("{}{page}", self.home))
    }

    /// Waits until the page has an element that matches the XPath.
    fn has(&self, xpath: &str) -> Result<()> {
        let started = std::time::Instant::now();
        while self.chromium.find(xpath).is_err() {
            ensure!(
                started.elapsed().as_secs() < 60,
                "the page lacks {xpath}:\n{}",
                self.chromium.text("//main")?
            );
            thread::sleep(Duration::from_millis(100));
        }
        Ok(())
    }

    /// Waits for a text, which must be visible.
    fn shows(&self, expected: &str) -> Result<()> {
        self.has(&format!("//main[contains(.,'{expected}')]"))?;
        let text = self.chromium.text("//main")?;
        ensure!(text.contains(expected), "{expected:?} is hidden:\n{text}");
        Ok(())
    }

    fn press(&self, xpath: &str, keys: &str) -> Result<()> {
        self.has(xpath)?;
        self.chromium.press(xpath, keys)
    }

    /// Activates the first link or button with this label.
    fn choose(&self, label: &str) -> Result<()> {
        self.press(&format!("(//a|//button)[normalize-space()='{label}']"), ENTER)
    }

    /// Starts an action, and waits until it has ended in this state.
    fn act(&self, label: &str, state: &str) -> Result<()> {
        self.choose(label)?;
        self.has(&format!(
            "/html[not(.//meta[@http-equiv])]//main[.//h1='Activity']/section[1]//span[.='{state}']"
        ))
    }
}

fn restore_page(env: &TestEnv) -> String {
    format!("restore?ns=shop&source=snapshot/{}", env.names("snapshots")[0])
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn undeleting_beyond_the_quota_warns_and_succeeds() {
    let env = deleted_backup_beyond_the_quota().await;
    in_chromium(&env, |tab| {
        tab.open("deletions?ns=shop")?;
        tab.act("Undelete all", "Succeeded")?;
        tab.shows("over its limit")
    })
    .await;
    assert_eq!(env.names("deletedsnapshots"), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn undeleting_all_of_a_filtered_list_leaves_other_pvcs_alone() {
    let env = deleted_backups_of_two_pvcs().await;
    in_chromium(&env, |tab| {
        tab.open("deletions?ns=shop&pvc=db")?;
        tab.shows("Deleted backups of PVC db")?;
        tab.act("Undelete all", "Succeeded")?;
        tab.choose("Back to Deletions")?;
        tab.has("//tbody[count(tr)=2][count(tr[th/text()='data'])=2]")
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn recovery_that_leaves_a_decision_open_is_partial() {
    let env = missing_and_recreated_pvc().await;
    env.settle().await;
    in_chromium(&env, |tab| {
        tab.open("?ns=shop")?;
        tab.choose("Restore missing PVCs…")?;
        tab.has("//tr[th='posts']/td[.='none (needs your decision)']")?;
        tab.act("Restore 1 PVC", "Partial")?;
        tab.shows("1 restored")
    })
    .await;
    assert!(env.files("data").contains_key("v1"));
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn review_of_a_rollback_covers_later_files_and_outlasts_another_action() {
    let env = TestEnv::protected().await;
    let page = restore_page(&env);
    env.set_files("data", &[("v2", 1 << 30)]);
    env.add_application("shop", "blog", &["posts"]).await;
    env.ok("protect posts").await;
    in_chromium(&env, move |tab| {
        tab.open(&page)?;
        tab.act("Check the rollback…", "Waiting")?;
        tab.shows("written after this check are also deleted")?;

        tab.choose("Volumes")?;
        tab.choose("posts")?;
        tab.act("Back up now", "Succeeded")?;
        tab.press("//input[@name='confirm']", " ")?;
        tab.choose("Roll back")?;
        tab.shows("PVC data was rolled back")
    })
    .await;
    assert_eq!(env.files("data").into_keys().collect::<String>(), "v1");
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn refused_restore_of_a_file_leaves_nothing_behind() {
    let env = TestEnv::protected().await;
    env.set_fault(Op::Restore, rejection("TargetUnsuitable"));
    let page = restore_page(&env) + "&path=app.db-wal";
    in_chromium(&env, move |tab| {
        tab.open(&page)?;
        tab.press("//input[@name='confirm']", " ")?;
        tab.act("Restore in place", "Failed")?;
        tab.shows("Nothing was changed")?;
        tab.shows("kubectl holdfast rollback snapshot/")
    })
    .await;
    assert_eq!(env.findings("").await, [""; 0]);
    assert_eq!(env.names("restores"), [""; 0]);
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn comparison_after_an_undo_prefers_an_ordinary_backup() {
    let env = TestEnv::protected().await;
    let first = env.names("snapshots").remove(0);
    let undo = env.ok("rollback wiki --yes").await.command("rollback");
    env.ok(&format!("{undo} --yes")).await;
    env.ok("backup wiki --name last").await;
    browsing::simulate_sessions(&env);
    in_chromium(&env, move |tab| {
        tab.open("history?ns=shop&policy=wiki")?;
        tab.press("//tr[th/small='last']//a[.='Compare']", ENTER)?;
        tab.has(&format!("//option[@selected][@value='snapshot/{first}']"))?;
        tab.has("//option[contains(.,'(safety backup)')]")
    })
    .await;
}

#[tokio::test(start_paused = true)]
#[ignore = "slow, needs chromium"]
async fn search_for_a_name_that_looks_like_a_flag_prints_a_command_for_the_same_search() {
    let env = TestEnv::protected().await;
    browsing::simulate_sessions(&env);
    let page = format!("find?ns=shop&source=snapshot/{}&q=v1", env.names("snapshots")[0]);
    in_chromium(&env, move |tab| {
        tab.open(&page)?;
        // Two backspaces remove the earlier search.
        tab.press("//input[@type='search']", &format!("\u{e003}\u{e003}-rf{ENTER}"))?;
        tab.shows("-n shop -- -rf")
    })
    .await;
}
