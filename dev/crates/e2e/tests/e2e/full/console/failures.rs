//! Tests the console in Chromium while its repository's S3 server refuses connections or does not answer.

use std::time::Duration;

use holdfast_e2e::scenario::{POLICY, REPOSITORY, SECRET, remove_namespace, suffix};
use holdfast_e2e::{Poll, objects, testkit, until};

use super::*;

/// Longer than the console waits for a session.
const LIMIT: Duration = Duration::from_mins(11);

/// Opens a backup in the console, blocks the S3 server, and requests a file. `target` is the iptables target that blocks
/// the packets, and `cause` is the error that the page must show.
async fn read_during_outage(target: &str, cause: &str) -> Result<()> {
    let lab = Lab::for_test().await?;
    let store = format!("s3-{}", suffix());
    let endpoint = testkit::s3(&lab, &store).await?;
    let scenario = Scenario::bare(&lab, "outage").await?;
    let ns = &scenario.namespace;
    let mut secret = objects::secret(ns, SECRET, objects::PASSWORD);
    secret["stringData"]["AWS_ACCESS_KEY_ID"] = json!(testkit::KEYS.0);
    secret["stringData"]["AWS_SECRET_ACCESS_KEY"] = json!(testkit::KEYS.1);
    lab.create(secret).await?;
    lab.create(objects::repository_in_bucket(
        ns, REPOSITORY, &endpoint, "a/", SECRET,
    ))
    .await?;
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    scenario.back_up("first", POLICY).await?;

    let (_console, home) = console(&User::new(&scenario)?, ns).await?;
    let downloads = tempfile::tempdir()?;
    let browser = Browser::start(downloads.path())?;
    browser.open(&home)?;
    browser.choose(DATA_PVC, "1 backup").await?;
    browser.choose("Browse files", "notes/").await?;

    let get = format!(
        "kubectl -n {store} get pods -o jsonpath='{{.items[0].status.containerStatuses[0].containerID}}'"
    );
    let container = scenario.shell(&get).await?;
    let pid = holdfast_e2e::kill::process_of(container.rsplit('/').next().unwrap_or_default(), "holdfast");
    let pid = pid.context("the S3 server is not a local process")?;
    let rule =
        |action: &str| format!("nsenter --target {pid} --net iptables {action} INPUT -p tcp -j {target}");
    scenario.shell(&rule("--insert")).await?;

    browser.press("//a[normalize-space()='blob']", ENTER)?;
    let text = until("the console to report the outage", LIMIT, || async {
        let text = browser.text("//main").unwrap_or_default();
        ensure!(!text.contains("No backup has"), "{text}");
        Ok(if text.contains("That did not work") {
            Poll::Ready(text)
        } else {
            Poll::Pending(text)
        })
    })
    .await?;
    ensure!(text.contains(cause), "{text}");

    scenario.shell(&rule("--delete")).await?;
    browser.open(&home)?;
    browser.choose(DATA_PVC, "1 backup").await?;
    browser.choose("Browse files", "notes/").await?;
    browser.choose("blob", "1 version").await?;
    scenario.end().await?;
    remove_namespace(&lab, &store).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, chromium"]
async fn storage_that_refuses_connections_is_reported() -> Result<()> {
    read_during_outage("REJECT --reject-with tcp-reset", "the server refuses connections").await
}

#[tokio::test]
#[ignore = "slow, needs cluster, local-cluster, chromium"]
async fn storage_that_hangs_is_reported() -> Result<()> {
    read_during_outage("DROP", "did not answer").await
}
