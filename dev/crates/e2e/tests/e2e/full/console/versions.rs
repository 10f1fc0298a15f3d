//! Tests in Chromium that the console restores and downloads the version of a file that the user selects. The files are a
//! real SQLite database and files with unusual names.

use std::fs;

use holdfast_e2e::scenario::POLICY;

use super::*;

/// A script that runs SQL in the directory of the volume, and leaves the commits in the log.
fn sqlite(database: &str, sql: &str) -> String {
    format!("sqlite3 {database} '.dbconfig no_ckpt_on_close on' 'PRAGMA journal_mode=WAL; {sql}' | tail -1")
}

/// Follows the link `label` in the table row that contains the text `row`, and waits until the page shows `expected`.
async fn choose_in_row(browser: &Browser, row: &str, label: &str, expected: &str) -> Result<()> {
    browser.press(
        &format!("//tr[contains(.,'{row}')]//a[normalize-space()='{label}']"),
        ENTER,
    )?;
    browser.shows(expected).await
}

/// Downloads the database and its log from the row of a backup, and counts their rows.
async fn download(browser: &Browser, scenario: &Scenario, backup: &str, downloads: &Path) -> Result<String> {
    for (label, file) in [("Download", "app.db"), ("download app.db-wal", "app.db-wal")] {
        choose_in_row(browser, backup, label, "versions").await?;
        eventually("the download", || async {
            Ok(fs::metadata(downloads.join(file))?)
        })
        .await?;
    }
    let count = "sqlite3 app.db 'SELECT count(*) FROM t' && rm app.db*";
    scenario
        .shell(&format!("cd '{}' && {count}", downloads.display()))
        .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, chromium, databases"]
async fn each_version_of_a_database_is_restored_and_downloaded_with_its_own_log() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "versions", json!({})).await?;
    let on_volume = async |script: &str| pods::run_on_pvc(&lab, &scenario.namespace, DATA_PVC, script).await;

    let texts = r"echo old >memo; echo old >memo-wal; echo old >solo; ln -s memo link; printf 'a\nb\n' >text";
    let odd = r#"echo odd >"$(printf 'Mu\314\210ller [1]\t\377.txt')""#;
    on_volume(&format!("{texts}; {odd}")).await?;
    scenario.back_up("without", POLICY).await?;
    on_volume(&sqlite(
        "app.db",
        "CREATE TABLE t(k); INSERT INTO t VALUES (1), (2), (3)",
    ))
    .await?;
    scenario.back_up("full", POLICY).await?;
    on_volume(&sqlite("app.db", "DELETE FROM t")).await?;
    on_volume(r"rm M*; ln -sf solo link; printf 'a\r\nb\r\n' >text; echo new | tee memo-wal solo solo-wal")
        .await?;
    scenario.back_up("emptied", POLICY).await?;

    let user = User::new(&scenario)?;
    let (_console, home) = console(&user, &scenario.namespace).await?;
    let downloads = tempfile::tempdir()?;
    let browser = Browser::start(downloads.path())?;
    let open = async |page: &str, backup: &str, path: &str, expected: &str| {
        let (base, query) = home.split_once('?').context("no query")?;
        browser.open(&format!(
            "{base}{page}?{query}&source=snapshot/{backup}&path={path}"
        ))?;
        browser.shows(expected).await
    };

    for shown in ["emptied", "without"] {
        open("file", shown, "app.db", "2 versions").await?;
        assert_eq!(
            download(&browser, &scenario, "snapshot/full", downloads.path()).await?,
            "3\n"
        );
        assert_eq!(
            download(&browser, &scenario, "snapshot/emptied", downloads.path()).await?,
            "0\n"
        );
    }
    open("file", "full", "app.db", "2 versions").await?;
    browser.inspect("versions")?;
    choose_in_row(&browser, "Shown", "Restore", "Into a new PVC").await?;
    browser.press("//input[@type='checkbox']", " ")?;
    browser.act("Restore in place").await?;
    assert_eq!(on_volume("sqlite3 app.db 'SELECT count(*) FROM t'").await?, "3\n");

    for path in ["memo-wal", "solo"] {
        open("restore", "without", path, "Into a new PVC").await?;
        browser.press("//input[@type='checkbox']", " ")?;
        browser.act("Restore in place").await?;
    }
    assert_eq!(on_volume("cat memo-wal solo solo-wal").await?, "old\nold\nnew\n");

    open("diff", "emptied", "", "-> solo").await?;
    ensure!(browser.text("//tr[contains(.,'-> solo')]")?.contains("-> memo"));
    browser.choose("text", "+a [CRLF]").await?;

    let shown = "Mu\u{308}ller [1]\\t\\xff.txt";
    open("files", "emptied", "", "memo-wal").await?;
    browser.press("//input[@type='search']", &format!("m\u{fc}ller [1]{ENTER}"))?;
    browser.shows("No name in this backup matches").await?;
    browser.choose("Search all backups", shown).await?;
    browser.choose(shown, "1 version").await?;
    browser.choose("Restore", "Into a new PVC").await?;
    browser.press("//input[@type='checkbox']", " ")?;
    browser.act("Restore in place").await?;
    assert_eq!(on_volume("cat M*").await?, "odd\n");

    // The plugin's commands follow the same rules.
    user.expect("ls snapshot/full", 0, shown).await?;
    user.expect("find data M\u{fc}ller*", 0, shown).await?;
    user.expect("find data m\u{fc}ller", 1, shown).await?;
    user.expect("diff snapshot/full snapshot/emptied --path app.db", 0, "modified")
        .await?;
    let (plugin, namespace) = (plugin()?, &scenario.namespace);
    let copy = format!(
        "'{}' -n {namespace} download snapshot/full 'M\u{fc}ller [1]\\t\\xff.txt'",
        plugin.display()
    );
    let read = r#"cat "$(printf 'Mu\314\210ller [1]\t\377.txt')""#;
    let script = format!(
        "cd '{}' && {copy} >/dev/null && {read}",
        downloads.path().display()
    );
    assert_eq!(scenario.shell(&script).await?, "odd\n");
    scenario.end().await
}
