//! Crosses application layouts with the ways to restore, with and without consent to root movers.
//!
//! Each cell ends with the right files, an application that can change them, and a next backup. Without consent, a
//! restore may first be refused: it must then have changed nothing, and the remedy that it prints must work. The cells
//! of a row share one application, and each restores the backup with which the previous cell ended.

mod application;
mod layouts;

use anyhow::{Context as _, Result, ensure};
use application::Application;
use holdfast_api::conditions::Reason;
use holdfast_api::restore::RestorePhase;
use holdfast_api::{Restore, conditions, names};
use holdfast_e2e::scenario::{Scenario, remove_namespace};
use holdfast_e2e::{Poll, restores, until};
use layouts::{APP, CHECKSUMS, Layout};
use serde_json::json;
use std::time::Duration;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Way {
    Path,
    Rollback,
    LostPvc,
    Populator,
    LostNamespace,
}

const ALL_WAYS: [Way; 5] = [
    Way::Path,
    Way::Rollback,
    Way::LostPvc,
    Way::Populator,
    Way::LostNamespace,
];

macro_rules! rows {
    ($($name:ident: $layout:ident,)+) => {$(
        mod $name {
            use super::{ALL_WAYS, Layout, Result, row};

            #[tokio::test]
            #[ignore = "slow, needs cluster, csi"]
            async fn with_root_movers() -> Result<()> {
                row(Layout::$layout, true, &ALL_WAYS).await
            }

            #[tokio::test]
            #[ignore = "slow, needs cluster, csi"]
            async fn without_root_movers() -> Result<()> {
                row(Layout::$layout, false, &ALL_WAYS).await
            }
        }
    )+};
}

rows! {
    own_user: OwnUser,
    root: Root,
    root_without_capabilities: RootWithoutCapabilities,
    drops_root: DropsRoot,
    several_users: SeveralUsers,
}

#[tokio::test]
#[ignore = "both-engines, needs cluster, csi"]
async fn refused_rollback_succeeds_with_its_remedy() -> Result<()> {
    row(Layout::SeveralUsers, false, &[Way::Rollback]).await
}

/// Whether a cell may be refused before it succeeds.
fn may_be_refused(app: &Application, way: Way) -> bool {
    let needs_root = match app.layout {
        Layout::OwnUser => false,
        // Only root can write to the directories in question.
        Layout::DropsRoot => way == Way::Path,
        Layout::Root => matches!(way, Way::Path | Way::Rollback),
        Layout::RootWithoutCapabilities | Layout::SeveralUsers => true,
    };
    needs_root && !app.allows_root
}

async fn row(layout: Layout, allows_root: bool, ways: &[Way]) -> Result<()> {
    let app = Application::install(layout, allows_root).await?;
    for &way in ways {
        let title = format!("{way:?} in namespace {}", app.scenario.namespace);
        println!("{title}");
        Box::pin(cell(&app, way)).await.context(title)?;
    }
    app.end().await
}

async fn cell(app: &Application, way: Way) -> Result<()> {
    // Root with capabilities can use the files of any owner.
    let keeps_owners = app.allows_root || app.layout != Layout::Root;
    let format = if keeps_owners { "%u:%g %a" } else { "%a" };
    let mut expected = app.files(format).await?;
    if way == Way::LostPvc && app.layout == Layout::DropsRoot && !app.allows_root {
        // User 999 can fill a new volume only with an `fsGroup`, which stays on the volume's root directory.
        expected = expected.replace("0:0 755 .\n", "0:999 2775 .\n");
    }
    match way {
        Way::Path => {
            app.exec("rm dump.sql && echo damage > main/key").await?;
            restore(app, way, "restore app --path dump.sql --path main/key --yes").await?;
        }
        Way::Rollback => {
            app.write("damage").await?;
            restore(app, way, "rollback app --yes").await?;
        }
        Way::LostPvc => {
            lose_pvc(app).await?;
            restore(app, way, "restore app --yes").await?;
        }
        Way::Populator => populate(app).await?,
        Way::LostNamespace => recover_namespace(app).await?,
    }
    app.wait_until_running().await?;
    let found = app.files(format).await?;
    ensure!(found == expected, "expected:\n{expected}found:\n{found}");
    if way == Way::Path {
        // Some layouts have no other file of root, and must be restored without root from here on.
        app.exec("rm dump.sql").await?;
    } else {
        let at_start = app.kubectl("logs deployment/app -c main").await?;
        ensure!(
            at_start == app.exec(CHECKSUMS).await?,
            "the pod started with:\n{at_start}"
        );
    }
    let Scenario { lab, namespace } = &app.scenario;
    let spec = json!(restores::claim(lab, namespace, APP).await?.spec);
    for field in ["storageClassName", "resources", "accessModes"] {
        ensure!(spec[field] == app.layout.pvc(namespace)["spec"][field], "{spec}");
    }
    let name = format!("after-{way:?}").to_lowercase();
    app.write(&name).await?;
    app.back_up(&name).await
}

/// Runs the plugin. If it refuses, follows its remedy and runs it once more. Returns the output of the last command.
async fn restore(app: &Application, way: Way, arguments: &str) -> Result<String> {
    let before = app.state().await?;
    let mut line = app.plugin(arguments);
    let refusal = match app.run(&line).await {
        Ok(output) => return Ok(output),
        Err(error) => error.to_string(),
    };
    let after = app.state().await?;
    ensure!(before == after, "{refusal}\nchanged:\n{before}to:\n{after}");
    follow_remedy(app, way, &refusal).await?;
    if refusal.contains("add --privileged") {
        line.push_str(" --privileged");
    }
    let output = app.run(&line).await?;
    app.reset_consent().await?;
    Ok(output)
}

async fn follow_remedy(app: &Application, way: Way, refusal: &str) -> Result<()> {
    println!("{refusal}");
    ensure!(may_be_refused(app, way), "unexpected refusal: {refusal}");
    for command in commands(refusal) {
        app.run(command).await?;
    }
    Ok(())
}

/// The commands that a message has in backticks or on lines of their own.
fn commands(message: &str) -> Vec<&str> {
    let parts = message.split(['\n', '`']).map(str::trim);
    parts.filter(|part| part.starts_with("kubectl ")).collect()
}

/// Deletes the PVC and its pod. The replacement pod stays Pending until a PVC with the same name is bound.
async fn lose_pvc(app: &Application) -> Result<()> {
    app.kubectl("delete pvc/app --wait=false").await?;
    app.kubectl("delete pod -l app=app --timeout=5m").await?;
    app.kubectl("delete pvc/app --ignore-not-found --timeout=5m")
        .await
        .map(drop)
}

async fn populate(app: &Application) -> Result<()> {
    let Scenario { lab, namespace } = &app.scenario;
    lose_pvc(app).await?;
    let source = json!({ "fromPolicy": { "name": APP } });
    lab.create(restores::restore(
        namespace,
        APP,
        source,
        json!({ "populator": {} }),
    ))
    .await?;
    let mut pvc = app.layout.pvc(namespace);
    pvc["spec"]["dataSourceRef"] = json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": APP });
    lab.create(pvc).await?;
    let refusal = until(
        "the Restore to end or be refused",
        Duration::from_secs(600),
        || async {
            let status = lab
                .api::<Restore>(namespace)
                .get(APP)
                .await?
                .status
                .unwrap_or_default();
            Ok(
                match (
                    status.phase,
                    conditions::get(&status.conditions, conditions::READY),
                ) {
                    (Some(RestorePhase::Completed | RestorePhase::Failed), _) => Poll::Ready(None),
                    (_, Some(ready)) if ready.reason == Reason::RestoreNeedsRoot => {
                        Poll::Ready(Some(ready.message.clone()))
                    }
                    (_, ready) => Poll::Pending(format!("{ready:?}")),
                },
            )
        },
    )
    .await?;
    if let Some(refusal) = refusal {
        let phase = app.kubectl("get pvc/app -o jsonpath={.status.phase}").await?;
        ensure!(phase == "Pending", "the PVC is {phase} despite: {refusal}");
        follow_remedy(app, Way::Populator, &refusal).await?;
    }
    restores::completed(lab, namespace, APP).await?;
    app.reset_consent().await
}

async fn recover_namespace(app: &Application) -> Result<()> {
    remove_namespace(&app.scenario.lab, &app.scenario.namespace).await?;
    app.create_namespace().await?;
    app.init("--existing").await?;
    // No printed command adds root to a policy.
    let mut line = "restore --all --yes".to_owned();
    if app.allows_root {
        line += &format!(" --allow-root {}", app.scenario.namespace);
    }
    let output = restore(app, Way::LostNamespace, &line).await?;
    app.deploy().await?;
    app.wait_until_running().await?;
    let protect = commands(&output)
        .into_iter()
        .find(|line| line.contains("--original-gone"));
    app.run(protect.with_context(|| format!("no command protects the PVC again: {output}"))?)
        .await
        .map(drop)
}
