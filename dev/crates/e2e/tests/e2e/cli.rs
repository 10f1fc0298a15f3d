//! Tests `kubectl holdfast` on a cluster: inspecting, approving and undoing deletions
//! with the caller's RBAC permissions.

mod daily;
mod damage;
mod first_use;
mod lost_namespace;
mod moves;
mod new_bucket;
mod obstacles;
mod progress;
mod protect;
mod rollback;
mod time_limits;

use anyhow::{Context, Result, ensure};
use holdfast_api::{conditions, names};
pub use holdfast_devcluster::cargo::plugin_of_test as plugin;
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

/// A plugin, a kubeconfig and a namespace.
pub struct User {
    plugin: PathBuf,
    pub kubeconfig: PathBuf,
    namespace: String,
    /// Deletes a generated kubeconfig when the user is dropped.
    _temporary: Option<tempfile::TempPath>,
    /// The data directory of the user's computer, where `init` saves passwords.
    data: tempfile::TempDir,
}

impl User {
    /// The administrator.
    pub fn new(scenario: &Scenario) -> Result<Self> {
        Ok(Self {
            plugin: plugin()?,
            kubeconfig: scenario.lab.kubeconfig.clone(),
            namespace: scenario.namespace.clone(),
            _temporary: None,
            data: tempfile::tempdir()?,
        })
    }

    /// Another user with only the ClusterRole `role` in the namespace.
    pub async fn with_role(&self, scenario: &Scenario, name: &str, role: &str) -> Result<Self> {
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
        let path = tempfile::NamedTempFile::new()?.into_temp_path();
        std::fs::write(&path, serde_json::to_vec(&config)?)?;
        let config = kube::Config::from_custom_kubeconfig(config, &Default::default()).await?;
        let api = Api::<holdfast_api::Snapshot>::namespaced(kube::Client::try_from(config)?, &self.namespace);
        eventually("the RoleBinding to take effect", || async {
            Ok(api.list(&Default::default()).await?)
        })
        .await?;
        Ok(Self {
            plugin: self.plugin.clone(),
            kubeconfig: path.to_path_buf(),
            namespace: self.namespace.clone(),
            _temporary: Some(path),
            data: tempfile::tempdir()?,
        })
    }

    /// Runs a command line that must fail with `text`, and then the commands that it suggests.
    pub async fn follow_remedy(&self, scenario: &Scenario, line: &str, text: &str) -> Result<()> {
        let output = self.run(&line.split(' ').collect::<Vec<_>>()).await?;
        let all = format!("{}{}", output.out, output.err);
        ensure!(output.code == Some(1) && all.contains(text), "`{line}`: {all}");
        let plugin = self.plugin.display().to_string();
        for command in all
            .lines()
            .filter(|line| line.starts_with("    kubectl ") || line.starts_with("    echo "))
        {
            scenario
                .shell(&command.replace("kubectl holdfast", &plugin))
                .await?;
        }
        Ok(())
    }

    /// The plugin without a terminal.
    fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.plugin);
        command
            .args(args)
            .args(["-n", &self.namespace])
            .arg("--kubeconfig")
            .arg(&self.kubeconfig)
            .env("XDG_DATA_HOME", self.data.path())
            .stdin(Stdio::null());
        command
    }

    async fn run(&self, args: &[&str]) -> Result<Output> {
        let output = self.command(args).output().await?;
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
#[ignore = "needs cluster"]
async fn held_deletions_are_listed_and_approval_deletes() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "person", Some(3)).await?;
    scenario.seeded("nightly", "Delete", 4).await?;
    let admin = User::new(&scenario)?;
    let viewer = admin.with_role(&scenario, "viewer", "view").await?;

    scenario.delete_schedule("nightly").await?;
    let message = held(&scenario, 4).await?;

    let listed = viewer.run(&["deletions", "-o", "json"]).await?.json()?;
    let states = listed["deletions"]
        .as_array()
        .context("the output has no list of deletions")?;
    assert_eq!(
        states
            .iter()
            .map(|deletion| &deletion["state"])
            .collect::<Vec<_>>(),
        ["Held"; 4],
        "{listed}"
    );

    // Approval requires confirmation and the acknowledge verb.
    let object = format!("repository/{REPOSITORY}");
    let reported = admin.run(&["approve", &object]).await?;
    assert_eq!(reported.code, Some(4), "{}{}", reported.out, reported.err);
    assert!(
        [
            "4 backups will be deleted at once",
            "REMAINING",
            "No good backup remains for 1 of 1 PVCs",
            "--yes"
        ]
        .iter()
        .all(|part| reported.err.contains(part)),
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
    scenario.end().await
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn deleting_all_snapshots_is_undone_with_default_settings() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_protection(&lab, "undo", json!({})).await?;
    let (_, members) = scenario.seeded("nightly", "Retain", 7).await?;
    scenario.backdate(&members).await?;
    scenario.set_retention(json!({ "keepDaily": 7 })).await?;
    let admin = User::new(&scenario)?;
    let viewer = admin.with_role(&scenario, "viewer", "view").await?;
    let editor = admin.with_role(&scenario, "editor", "edit").await?;

    let edit = ["forecast", "retention", POLICY, "--keep-daily", "2", "-o", "json"];
    let forecast = viewer.run(&edit).await?.json()?;
    assert_eq!([&forecast["kept"], &forecast["pruned"]], [2, 5], "{forecast}");

    // Seven deletions are below the threshold.
    scenario.delete_each(&members).await?;
    all_gone(&scenario).await?;
    for entry in scenario.binned(7).await? {
        let window = entry
            .spec
            .expires_at
            .duration_since(entry.spec.snapshot.deleted_at);
        assert_eq!(window.as_hours(), 7 * 24, "{entry:?}");
    }
    assert_eq!(scenario.count().await?, 7);
    scenario
        .repository_condition(conditions::HISTORY_AT_RISK, |c| c.status == "True")
        .await?;
    viewer.expect("deletions", 0, "Recoverable").await?;
    viewer.expect("deletions -A", 3, "may not list").await?;
    viewer
        .expect("undelete data", 5, "you may not patch deletedsnapshots")
        .await?;

    editor.expect("undelete data", 0, "Undeleted 7 of 7").await?;
    scenario.binned(0).await?;
    assert!(
        scenario
            .managed(7)
            .await?
            .iter()
            .all(|snapshot| !snapshot.spec.pin),
        "keepDaily: 7 keeps all of them"
    );
    assert_eq!(scenario.count().await?, 7);
    scenario.end().await
}
