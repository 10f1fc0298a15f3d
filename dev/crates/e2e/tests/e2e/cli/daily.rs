//! Tests the plugin's everyday commands as a user with only the `edit` role in one namespace.

use super::User;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::Restore;
use holdfast_e2e::scenario::{DATA_PVC, Scenario};
use holdfast_e2e::{Lab, pods};
use serde_json::Value;

impl User {
    /// Runs a command line, checks its exit code and a part of its output, and returns stdout.
    pub async fn expect(&self, line: &str, code: i32, text: &str) -> Result<String> {
        let output = self.run(&line.split(' ').collect::<Vec<_>>()).await?;
        let all = format!("{}{}", output.out, output.err);
        ensure!(
            output.code == Some(code) && all.contains(text),
            "`{line}` exited with {:?}, expected {code} and {text:?}:\n{all}",
            output.code
        );
        Ok(output.out)
    }
}

/// Between the backups `first` and `second`, notes 1 and 2 were changed and note 3 was deleted.
async fn look_inside(tenant: &User, viewer: &User) -> Result<()> {
    assert_eq!(tenant.expect("cat data notes/1.txt", 0, "").await?, "damaged\n");
    tenant
        .expect("cat data notes/3.txt", 1, "with snapshot/first")
        .await?;
    let versions = tenant
        .expect("find data notes/1.txt", 0, "snapshot/first")
        .await?;
    assert!(versions.contains("snapshot/second"), "{versions}");
    let changes = tenant.expect("diff data", 0, "removed").await?;
    assert_eq!(changes.matches("notes/").count(), 3, "{changes}");
    assert_eq!(tenant.expect("diff first second", 0, "").await?, changes);
    let directory = tempfile::tempdir()?;
    let download = format!("download first notes {}", directory.path().display());
    tenant.expect(&download, 0, "Downloaded").await?;
    let note = std::fs::read_to_string(directory.path().join("notes/1.txt"))?;
    assert!(note.ends_with("\n400\n"), "{note}");
    tenant.expect(&download, 1, "already exists").await?;
    // The viewer has the same key and so the session's token, but may not forward ports.
    viewer.expect("cat first notes/1.txt", 3, "may not").await?;
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn tenant_backs_up_lists_and_restores() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "daily", None).await?;
    let admin = User::new(&scenario)?;
    let tenant = admin.with_role(&scenario, "tenant", "edit").await?;
    let viewer = admin.with_role(&scenario, "viewer", "view").await?;
    let on_volume = |script| pods::run_on_pvc(&lab, &scenario.namespace, DATA_PVC, script);

    admin.expect("suspend data", 0, "Suspended").await?;
    admin.expect("backup data", 1, "holdfast resume data").await?;
    admin.expect("resume policy/data", 0, "Resumed").await?;
    scenario.policies_observed().await?;
    tenant
        .expect("backup data --dry-run=server -o yaml", 0, "kind: Snapshot")
        .await?;
    tenant
        .expect("backup -l !absent --dry-run", 0, "created (dry run)")
        .await?;
    tenant.expect("backup -l absent", 1, "with labels absent").await?;
    admin.expect("snapshots --as nobody", 3, "may not list").await?;
    assert!(scenario.snapshots().await?.is_empty());
    tenant
        .expect("backup data --name first --timeout 4m", 0, "KiB")
        .await?;
    tenant.expect("logs data", 0, "taken").await?;
    tenant.expect("logs first", 0, "taken").await?;
    let listed: Value = serde_json::from_str(&viewer.expect("snapshots -o json", 0, "first").await?)?;
    let status = &listed["items"][0]["status"];
    let size = status["display"]["size"].as_str().context("no display size")?;
    viewer.expect("status", 0, size).await?;

    let elsewhere = User {
        namespace: "default".to_owned(),
        ..User::new(&scenario)?
    };
    for line in ["snapshots", "status"] {
        let here = elsewhere.expect(line, 0, "").await?;
        assert!(!here.contains(&scenario.namespace), "{here}");
        let everywhere = format!("{line} -A");
        elsewhere.expect(&everywhere, 0, &scenario.namespace).await?;
        tenant.expect(&everywhere, 3, "may not list").await?;
    }

    let nowhere = User {
        namespace: "no-such-namespace".to_owned(),
        ..User::new(&scenario)?
    };
    for line in ["doctor", "status"] {
        nowhere.expect(line, 1, "there is no namespace").await?;
    }

    viewer.expect("ls first", 3, "may not create restores").await?;
    on_volume("echo damaged > notes/1.txt; echo newer > notes/2.txt; rm notes/3.txt").await?;
    // The session starts while the backup runs, and sees it afterwards.
    tokio::try_join!(
        tenant.expect("ls data notes -R --timeout 4m", 0, "notes/4.txt"),
        tenant.expect("backup data --name second --timeout 4m", 0, "succeeded"),
    )?;
    look_inside(&tenant, &viewer).await?;
    let restores = lab
        .api::<Restore>(&scenario.namespace)
        .list(&Default::default())
        .await?;
    assert!(
        matches!(&restores.items[..], [only] if only.spec.target.browse.is_some()),
        "one session serves all commands: {restores:?}"
    );
    tenant
        .expect("restore data --path notes/1.txt", 4, "OVERWRITTEN")
        .await?;
    let started = status["timing"]["startTime"].as_str().context("no start time")?;
    let restore = format!(
        "restore data --at {}Z --path notes/1.txt --yes --timeout 5m",
        &started[..19]
    );
    tenant.expect(&restore, 0, "succeeded").await?;
    assert_eq!(
        on_volume("tail -n1 notes/1.txt; cat notes/2.txt").await?.trim(),
        "400\nnewer"
    );
    tenant.expect("doctor", 0, "NoSchedule").await?;

    tenant
        .expect(
            "restore first --to vault --yes --timeout 2m",
            1,
            "Nothing was changed",
        )
        .await?;
    // A refused Restore is deleted.
    tenant.expect("doctor", 0, "NoSchedule").await?;
    scenario.end().await
}
