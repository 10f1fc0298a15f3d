//! Tests `kubectl holdfast` on a cluster: forecasting, inspecting, approving and rejecting mass deletions
//! with the caller's RBAC permissions.

mod daily;

use anyhow::{Context, Result, ensure};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{POLICY, REPOSITORY, Scenario};
use holdfast_e2e::{Lab, Poll, TIMEOUT, eventually, until};
use kube::api::Api;
use kube::config::Kubeconfig;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Stdio;
use tokio::process::Command;

/// The plugin's exit code and output.
struct Output {
    code: Option<i32>,
    out: String,
    err: String,
}

impl Output {
    fn json(&self) -> Result<Value> {
        serde_json::from_str(&self.out).with_context(|| format!("no JSON: {}{}", self.out, self.err))
    }
}

/// The plugin binary, which cargo builds into the parent of the test binary's directory.
pub fn plugin() -> Result<PathBuf> {
    let path = std::env::current_exe()?.with_file_name("../kubectl-holdfast");
    ensure!(
        path.exists(),
        "the plugin is not built: run `cargo build --bin kubectl-holdfast`"
    );
    Ok(path)
}

/// A plugin, a kubeconfig and a namespace.
struct User {
    plugin: PathBuf,
    kubeconfig: PathBuf,
    namespace: String,
}

impl User {
    fn new(scenario: &Scenario) -> Result<Self> {
        Ok(Self {
            plugin: plugin()?,
            kubeconfig: scenario.lab.kubeconfig.clone(),
            namespace: scenario.namespace.clone(),
        })
    }

    /// Another user with only the built-in ClusterRole `role` in the namespace.
    async fn with_role(&self, scenario: &Scenario, name: &str, role: &str) -> Result<Self> {
        let user = format!("{name}-of-{}", self.namespace);
        scenario
            .lab
            .create(json!({
                "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "RoleBinding",
                "metadata": { "name": name, "namespace": self.namespace },
                "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole", "name": role },
                "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": user }],
            }))
            .await?;
        let mut config = Kubeconfig::read_from(&self.kubeconfig)?;
        for info in config
            .auth_infos
            .iter_mut()
            .filter_map(|named| named.auth_info.as_mut())
        {
            info.impersonate = Some(user.clone());
        }
        let path = std::env::temp_dir().join(format!("{user}.kubeconfig"));
        std::fs::write(&path, serde_json::to_vec(&config)?)?;
        let config = kube::Config::from_custom_kubeconfig(config, &Default::default()).await?;
        let api = Api::<holdfast_api::Snapshot>::namespaced(kube::Client::try_from(config)?, &self.namespace);
        eventually("the RoleBinding to take effect", || async {
            Ok(api.list(&Default::default()).await?)
        })
        .await?;
        Ok(Self {
            plugin: self.plugin.clone(),
            kubeconfig: path,
            namespace: self.namespace.clone(),
        })
    }

    /// Runs the plugin without a terminal.
    async fn run(&self, args: &[&str]) -> Result<Output> {
        let output = Command::new(&self.plugin)
            .args(args)
            .args(["-n", &self.namespace])
            .arg("--kubeconfig")
            .arg(&self.kubeconfig)
            .stdin(Stdio::null())
            .output()
            .await?;
        Ok(Output {
            code: output.status.code(),
            out: String::from_utf8(output.stdout)?,
            err: String::from_utf8(output.stderr)?,
        })
    }
}

/// The condition of the repository once `wanted` Snapshots are held on it.
async fn held(scenario: &Scenario, wanted: usize) -> Result<String> {
    let reported = format!("{wanted} held for approval");
    let condition = scenario
        .repository_condition(conditions::MASS_DELETION_HELD, |c| {
            c.status == "True" && c.message.contains(&reported)
        })
        .await?;
    until("each to be marked", TIMEOUT, || async {
        let all = scenario.snapshots().await?;
        let marked = all
            .iter()
            .filter_map(|s| s.status.as_ref())
            .filter(|s| conditions::is_true(&s.conditions, conditions::DELETION_HELD))
            .count();
        Ok(if marked == wanted {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{marked} of {}", all.len()))
        })
    })
    .await?;
    Ok(condition.message)
}

async fn all_gone(scenario: &Scenario) -> Result<()> {
    until("every Snapshot to be gone", TIMEOUT, || async {
        let left = scenario.snapshots().await?.len();
        Ok(if left == 0 {
            Poll::Ready(())
        } else {
            Poll::Pending(format!("{left} left"))
        })
    })
    .await
}

async fn acknowledged(scenario: &Scenario) -> Result<Option<String>> {
    let api: Api<holdfast_api::Repository> = scenario.lab.api(&scenario.namespace);
    let annotations = api.get(REPOSITORY).await?.metadata.annotations;
    Ok(annotations.unwrap_or_default().remove(names::ALLOW_MASS_DELETION))
}

#[tokio::test]
async fn forecast_matches_hold_and_approval_deletes() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    let scenario = Scenario::with_repository(&lab, "person", Some(3)).await?;
    let (_, members) = scenario.seeded("nightly", "Delete", 4).await?;
    let admin = User::new(&scenario)?;
    let viewer = admin.with_role(&scenario, "viewer", "view").await?;

    // The forecast needs only read access.
    for one in [&admin, &viewer] {
        let reported = one
            .run(&["forecast", "delete", "snapshotschedule/nightly", "-o", "json"])
            .await?;
        assert_eq!(reported.code, Some(0), "{}", reported.err);
        let forecast = reported.json()?;
        assert_eq!(
            (&forecast["snapshots"], &forecast["totals"]["held"]),
            (&json!(4), &json!(4))
        );
    }
    let one = format!("snapshot/{}", members[0].name);
    let reported = viewer.run(&["why", &one]).await?;
    assert!(
        reported.out.contains("If it were deleted now") && reported.out.contains("BelowThreshold"),
        "{}{}",
        reported.out,
        reported.err
    );
    scenario.delete_schedule("nightly").await?;
    let message = held(&scenario, 4).await?;
    let reported = viewer.run(&["why", &one]).await?;
    assert!(
        reported.out.contains("by rule 9 (MassDeletionBreaker)"),
        "{}{}",
        reported.out,
        reported.err
    );

    for (selector, listed) in [("team", false), ("!team", true)] {
        let report = admin
            .run(&["waves", "-l", selector, "-o", "json"])
            .await?
            .json()?;
        let waves = report["waves"]
            .as_array()
            .context("the output has no list of waves")?;
        assert_eq!(
            waves.iter().any(|wave| wave["kind"] == "Repository"),
            listed,
            "{report}"
        );
    }

    // Approval requires confirmation and the acknowledge verb.
    let object = format!("repository/{REPOSITORY}");
    let reported = admin.run(&["approve", &object]).await?;
    assert_eq!(reported.code, Some(4), "{}{}", reported.out, reported.err);
    assert!(
        reported.err.contains("4 Snapshots") && reported.err.contains("--yes"),
        "{}",
        reported.err
    );
    let reported = viewer.run(&["approve", "--yes"]).await?;
    assert_eq!(reported.code, Some(3), "{}{}", reported.out, reported.err);
    assert!(reported.err.contains("holdfast-approver"), "{}", reported.err);
    assert_eq!(acknowledged(&scenario).await?, None);

    // Name the repository: an administrator also sees the ClusterRepositories of parallel tests.
    let reported = admin.run(&["approve", &object, "--yes", "-o", "json"]).await?;
    assert_eq!(reported.code, Some(0), "{}", reported.err);
    let value = acknowledged(&scenario).await?.context("no acknowledgement")?;
    assert_eq!(reported.json()?["value"], value);
    assert!(message.contains(&format!("=\"{value}\"")), "{message}");
    all_gone(&scenario).await?;
    assert_eq!(scenario.count().await?, 0);
    until("nothing more to approve", TIMEOUT, || async {
        let reported = admin.run(&["approve", &object]).await?;
        Ok(
            if reported.out.contains("has no held deletions") && reported.code == Some(0) {
                Poll::Ready(())
            } else {
                Poll::Pending(reported.out + &reported.err)
            },
        )
    })
    .await?;
    std::fs::remove_file(&viewer.kubeconfig)?;
    scenario.end().await
}

#[tokio::test]
async fn retention_forecast_covers_current_and_edited_policy() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    let scenario = Scenario::with_repository(&lab, "foreseen", Some(2)).await?;
    for name in ["first", "second", "third"] {
        scenario.back_up(name, POLICY).await?;
    }
    let viewer = User::new(&scenario)?
        .with_role(&scenario, "viewer", "view")
        .await?;
    let policy = format!("snapshotpolicy/{POLICY}");
    let forecast = async |edit: &[&str]| {
        let mut args = vec!["forecast", "retention", &policy, "-o", "json"];
        args.extend(edit);
        let reported = viewer.run(&args).await?;
        ensure!(reported.code == Some(0), "{}{}", reported.out, reported.err);
        let json = reported.json()?;
        let counts = ["kept", "pruned", "held"].map(|one| json[one].as_u64());
        anyhow::Ok((json["asIfEdited"].clone(), counts, json["toPrune"].clone()))
    };
    // Without retention nothing is pruned.
    let (edited, counts, _) = forecast(&[]).await?;
    assert_eq!((edited, counts), (json!(false), [Some(3), Some(0), Some(0)]));
    let (edited, counts, _) = forecast(&["--keep-latest", "2"]).await?;
    assert_eq!((edited, counts), (json!(true), [Some(2), Some(1), Some(0)]));
    // Two prunes reach the threshold and need approval.
    let (_, counts, to_prune) = forecast(&["--keep-latest", "1"]).await?;
    assert_eq!(counts, [Some(1), Some(0), Some(2)]);
    assert!(to_prune.to_string().contains("allow-mass-prune"), "{to_prune}");
    assert_eq!(
        scenario.snapshots().await?.len(),
        3,
        "a forecast must change nothing"
    );
    std::fs::remove_file(&viewer.kubeconfig)?;
    scenario.end().await
}

#[tokio::test]
async fn reject_keeps_the_data() -> Result<()> {
    let Some(lab) = Lab::for_test().await? else {
        return Ok(());
    };
    let scenario = Scenario::with_repository(&lab, "person", Some(3)).await?;
    scenario.seeded("nightly", "Delete", 4).await?;
    scenario.delete_schedule("nightly").await?;
    held(&scenario, 4).await?;
    let admin = User::new(&scenario)?;
    let viewer = admin.with_role(&scenario, "viewer", "view").await?;
    let editor = admin.with_role(&scenario, "editor", "edit").await?;

    let reported = editor.run(&["reject"]).await?;
    assert_eq!(reported.code, Some(4), "{}{}", reported.out, reported.err);
    // Each failure is reported without stopping the rest.
    let reported = viewer.run(&["reject", "--yes", "-o", "json"]).await?;
    assert_eq!(reported.code, Some(5), "{}{}", reported.out, reported.err);
    let failed = reported.json()?["failed"].clone();
    assert_eq!(failed.as_array().map(Vec::len), Some(4), "{failed}");
    assert!(
        failed.to_string().contains("you may not patch snapshots"),
        "{failed}"
    );

    // Keeping data needs only edit access.
    let reported = editor.run(&["reject", "--yes", "-o", "json"]).await?;
    assert_eq!(reported.code, Some(0), "{}", reported.err);
    assert_eq!(reported.json()?["marked"], 4);
    // A scan soon creates discovered Snapshots for the retained data.
    scenario.left(&[]).await?;
    assert_eq!(scenario.count().await?, 4, "the data of all is kept");
    assert_eq!(acknowledged(&scenario).await?, None);
    let reported = editor.run(&["reject", "--yes"]).await?;
    assert_eq!(reported.code, Some(0), "{}{}", reported.out, reported.err);
    for path in [&viewer.kubeconfig, &editor.kubeconfig] {
        std::fs::remove_file(path)?;
    }
    scenario.end().await
}
