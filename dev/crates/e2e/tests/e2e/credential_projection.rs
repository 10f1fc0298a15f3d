//! Tests credential projection: a ClusterRepository's Secret is copied into a workload namespace for the
//! duration of one Job, and only if the chart, the repository and the policy all opt in.

use anyhow::{Context, Result, ensure};
use holdfast_api::restore::RestoreStatus;
use holdfast_api::{ClusterRepository, SnapshotPolicy, conditions, names};
use holdfast_e2e::jobs::Watch;
use holdfast_e2e::restores::{completed, content, restore, wait_for_reason};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, Scenario, remove_namespace, shared_ready, suffix};
use holdfast_e2e::{Lab, Poll, TIMEOUT, count, none_left, objects, testkit, until, until_every};
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use serde_json::{Value, json};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The policies' `spec.identity.username`.
const USERNAME: &str = "shop-db";

/// A ClusterRepository in a bucket, whose Secret is in the operator's namespace alone, and a namespace that uses it.
struct Shared {
    scenario: Scenario,
    name: String,
    repositories: Api<ClusterRepository>,
}

impl Shared {
    async fn start(lab: &Lab) -> Result<Self> {
        let name = format!("lake-{}", suffix());
        let endpoint = testkit::s3(lab, &name).await?;
        let scenario = Scenario::bare(lab, "projects").await?;
        lab.create(json!({
            "apiVersion": "v1", "kind": "Secret",
            "metadata": { "name": name, "namespace": names::OPERATOR_NAMESPACE },
            "stringData": {
                objects::PASSWORD_KEY: objects::PASSWORD,
                "AWS_ACCESS_KEY_ID": testkit::KEYS.0,
                "AWS_SECRET_ACCESS_KEY": testkit::KEYS.1,
                "not-for-movers": "stays",
            },
        }))
        .await?;
        let repository = objects::repository_in_bucket("", &name, &endpoint, "shared/", &name);
        let allowed = json!({ "list": [scenario.namespace] });
        lab.create(objects::shared(repository, allowed)).await?;
        let repositories: Api<ClusterRepository> = Api::all(lab.client.clone());
        shared_ready(lab, &name).await?;
        Ok(Self {
            scenario,
            name,
            repositories,
        })
    }

    fn reference(&self) -> Value {
        json!({ "kind": "ClusterRepository", "name": self.name })
    }

    /// Creates a policy with an explicit identity.
    async fn policy(&self, name: &str, username: &str, opt_in: bool) -> Result<()> {
        let mut policy = objects::policy(&self.scenario.namespace, name, "", DATA_PVC, None);
        policy["spec"]["repository"] = self.reference();
        policy["spec"]["identity"] = json!({ "username": username });
        if opt_in {
            policy["spec"]["credentialProjection"] = json!({ "enabled": true });
        }
        self.scenario.lab.create(policy).await?;
        Ok(())
    }

    async fn snapshot(&self, name: &str) -> Result<()> {
        let mut snapshot = objects::snapshot(&self.scenario.namespace, name, POLICY);
        snapshot["spec"]["deletionPolicy"] = json!("Delete");
        self.scenario.lab.create(snapshot).await?;
        Ok(())
    }

    async fn edit(&self, spec: Value) -> Result<()> {
        let patch = Patch::Merge(json!({ "spec": spec }));
        self.repositories
            .patch(&self.name, &PatchParams::default(), &patch)
            .await?;
        Ok(())
    }

    async fn copies(&self) -> Result<Vec<Secret>> {
        let api: Api<Secret> = self.scenario.lab.api(&self.scenario.namespace);
        let ours = ListParams::default().labels(&format!(
            "{}={},{}={}",
            names::MANAGED_BY_LABEL,
            names::MANAGED_BY,
            names::CREDS_SCOPE_LABEL,
            names::CREDS_SCOPE
        ));
        Ok(api.list(&ours).await?.items)
    }

    /// Waits for a projected Secret.
    async fn wait_for_copy(&self) -> Result<Secret> {
        let interval = Duration::from_millis(100);
        let limit = TIMEOUT;
        until_every(interval, "a copy of the credentials", limit, || async {
            Ok(match self.copies().await?.pop() {
                Some(copy) => Poll::Ready(copy),
                None => Poll::Pending("none".into()),
            })
        })
        .await
    }

    async fn no_copies(&self) -> Result<()> {
        until("the copies to be gone", TIMEOUT, || async {
            let left = self.copies().await?;
            Ok(match left.as_slice() {
                [] => Poll::Ready(()),
                _ => Poll::Pending(format!("{} remain", left.len())),
            })
        })
        .await
    }

    async fn restored(&self, name: &str) -> Result<RestoreStatus> {
        self.restore(name, POLICY).await?;
        completed(&self.scenario.lab, &self.scenario.namespace, name).await
    }

    /// Restores a policy's latest snapshot into a PVC named after the Restore.
    async fn restore(&self, name: &str, policy: &str) -> Result<()> {
        let lab = &self.scenario.lab;
        let ns = &self.scenario.namespace;
        lab.create(objects::pvc(ns, name)).await?;
        let source = json!({ "fromPolicy": { "name": policy } });
        let wanted = restore(ns, name, source, json!({ "pvcRef": { "name": name } }));
        lab.create(wanted).await?;
        Ok(())
    }

    async fn end(self) -> Result<()> {
        let lab = self.scenario.lab.clone();
        self.scenario.end().await?;
        let gone = DeleteParams::default();
        self.repositories.delete(&self.name, &gone).await?;
        let secrets: Api<Secret> = lab.api(names::OPERATOR_NAMESPACE);
        secrets.delete(&self.name, &gone).await?;
        remove_namespace(&lab, &self.name).await
    }
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn projection_requires_every_opt_in_and_ends_with_the_job() -> Result<()> {
    let lab = Lab::for_test().await?;
    let shared = Shared::start(&lab).await?;
    let scenario = &shared.scenario;
    let ns = scenario.namespace.as_str();
    let available = conditions::CREDENTIALS_AVAILABLE;

    // Nothing is copied until the repository opts in, whatever the policy requests.
    shared.policy(POLICY, USERNAME, false).await?;
    shared.snapshot("one").await?;
    scenario
        .snapshot_condition("one", available, |c| c.reason == "MissingCredentialsSecret")
        .await?;
    let policies: Api<SnapshotPolicy> = lab.api(ns);
    let opt_in = Patch::Merge(json!({ "spec": { "credentialProjection": { "enabled": true } } }));
    policies.patch(POLICY, &PatchParams::default(), &opt_in).await?;
    scenario
        .snapshot_condition("one", available, |c| {
            c.reason == "CredentialProjectionNotAllowed"
                && c.message.contains("spec.credentialProjection.allowed")
        })
        .await?;
    ensure!(shared.copies().await?.is_empty(), "copied without consent");

    // The copy has only the keys that movers need, and is deleted with the Job.
    shared
        .edit(json!({ "credentialProjection": { "allowed": true } }))
        .await?;
    let copy = shared.wait_for_copy().await?;
    let held: BTreeSet<String> = copy.data.unwrap_or_default().into_keys().collect();
    let wanted = [
        objects::PASSWORD_KEY,
        "AWS_ACCESS_KEY_ID",
        "AWS_SECRET_ACCESS_KEY",
    ];
    assert_eq!(held, wanted.map(str::to_owned).into());
    let snapshot = scenario.succeeded("one").await?;
    let recorded = snapshot.status.and_then(|s| s.snapshot).context("recorded")?;
    let identity = recorded.identity.context("an identity")?;
    assert_eq!(
        (identity.username.as_str(), identity.hostname.as_str()),
        (USERNAME, ns)
    );
    shared.no_copies().await?;

    // Restore finds the snapshot by the policy's identity.
    let status = shared.restored("back").await?;
    let resolved = status.resolved.context("status.resolved")?;
    assert_eq!(resolved.kopia_snapshot_id, Some(recorded.kopia_snapshot_id));
    shared.no_copies().await?;
    let original = content(&lab, ns, DATA_PVC).await?;
    let actual = content(&lab, ns, "back").await?;
    assert_eq!(actual.entries, original.entries);

    // Delete Jobs run in the Secret's namespace and need no projection.
    shared
        .edit(json!({ "credentialProjection": { "allowed": false } }))
        .await?;
    ensure!(count::scan_shared(&lab, &shared.name).await? == 1);
    deletes_when_its_policy_is_gone(scenario, "one").await?;
    ensure!(count::scan_shared(&lab, &shared.name).await? == 0);
    ensure!(shared.copies().await?.is_empty(), "a deletion copied");
    shared.end().await
}

/// Deletes the policy with `onPolicyDelete: Delete` and checks that the data is deleted.
async fn deletes_when_its_policy_is_gone(scenario: &Scenario, name: &str) -> Result<()> {
    let uid = scenario.snapshot(name).await?.and_then(|s| s.metadata.uid);
    let uids = BTreeSet::from([uid.context("a Snapshot")?]);
    let watch = Watch::everywhere(&scenario.lab.client).await?;
    let policies: Api<SnapshotPolicy> = scenario.lab.api(&scenario.namespace);
    let cascade = Patch::Merge(json!({ "spec": { "deletion": { "onPolicyDelete": "Delete" } } }));
    policies.patch(POLICY, &PatchParams::default(), &cascade).await?;
    policies.delete(POLICY, &DeleteParams::default()).await?;
    none_left(&policies, "the policy to be gone", TIMEOUT, |name| name == POLICY).await?;
    let without_policy = Instant::now();
    scenario.gone(name).await?;
    let deleted = until("the delete Job to end", TIMEOUT, || async {
        let batch = watch.with_member_of(&uids).pop();
        Ok(match batch {
            Some(batch) if batch.ended.is_some() => Poll::Ready(batch),
            other => Poll::Pending(format!("{other:?}")),
        })
    })
    .await?;
    ensure!(
        deleted.succeeded && deleted.name.starts_with("snapdel-"),
        "{deleted:?}"
    );
    // Because of the batch window, the Job finishes after the policy is gone.
    ensure!(
        deleted.ended.is_some_and(|ended| ended > without_policy),
        "{deleted:?}"
    );
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn restore_with_mismatched_identity_is_blocked() -> Result<()> {
    let lab = Lab::for_test().await?;
    let shared = Shared::start(&lab).await?;
    let ns = shared.scenario.namespace.as_str();
    shared
        .edit(json!({ "credentialProjection": { "allowed": true } }))
        .await?;
    shared.policy(POLICY, USERNAME, true).await?;
    shared.snapshot("one").await?;
    shared.scenario.succeeded("one").await?;

    // A second policy for the same PVC with a different identity.
    shared.policy("renamed", "another", true).await?;
    shared.restore("held", "renamed").await?;
    let status = wait_for_reason(&lab, ns, "held", "IdentityMismatch").await?;
    let ready = conditions::get(&status.conditions, conditions::READY).context("why")?;
    ensure!(
        ready.message.contains(&format!("{USERNAME}@{ns}")),
        "{}",
        ready.message
    );
    ensure!(status.resolved.is_none(), "{:?}", status.resolved);
    let actual = content(&lab, ns, "held").await?;
    ensure!(actual.entries.is_empty(), "{:?}", actual.entries);
    shared.end().await
}
