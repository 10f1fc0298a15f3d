//! Tests that manual and scheduled backups run in unprivileged Jobs and record their results in the Snapshot
//! status.

use anyhow::{Context, Result};
use holdfast_api::{conditions, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, Scenario, VAULT_PVC, json};
use holdfast_e2e::{Lab, Poll, TIMEOUT, eventually, lab, objects, until};
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::authorization::v1::SubjectAccessReview;
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Pod;
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::events::v1::Event;
use kube::api::{Api, ListParams, PostParams};
use serde_json::json;

#[tokio::test]
#[ignore = "needs cluster"]
async fn manual_snapshot_runs_unprivileged_and_records_its_result() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "manual", None).await?;
    let first = scenario.back_up("first", POLICY).await?;
    assert_mover_is_unprivileged(&scenario).await?;
    let finalizers = first.metadata.finalizers.clone().unwrap_or_default();
    assert_eq!(finalizers, [names::FINALIZER]);
    let status = first.status.context("a status")?;
    let recorded = status.snapshot.context("a recorded snapshot")?;
    assert_eq!(recorded.kopia_snapshot_id.len(), objects::id_length());
    let identity = recorded.identity.context("an identity")?;
    assert_eq!(
        (
            identity.username.as_str(),
            identity.hostname.as_str(),
            identity.source_path.as_str()
        ),
        (POLICY, scenario.namespace.as_str(), "/pvc/data")
    );
    let stats = status.stats.context("stats")?;
    assert!(
        stats.size_bytes > 20_000 && stats.bytes_new.is_some_and(|bytes| bytes > 0),
        "{stats:?}"
    );
    assert_eq!((stats.files_new, stats.files_unchanged), (5, 0));
    let timing = status.timing.context("times")?;
    let start = timing.start_time.context("a start")?;
    let end = timing.end_time.context("an end")?;
    assert!(start <= end && end <= jiff::Timestamp::now(), "{start} {end}");
    for (kind, wanted) in [
        (conditions::READY, "True"),
        (conditions::RECONCILING, "False"),
        (conditions::STALLED, "False"),
        (conditions::CREDENTIALS_AVAILABLE, "True"),
        (conditions::SOURCE_PVC_AVAILABLE, "True"),
    ] {
        let condition = conditions::get(&status.conditions, kind).context(kind)?;
        assert_eq!(condition.status, wanted, "{kind}: {}", condition.message);
    }
    let resolved = status.resolved.context("status.resolved")?;
    let repository = scenario.repository_ready().await?.status.unwrap_or_default();
    assert_eq!(resolved.unique_id, repository.unique_id);

    // Unchanged data is deduplicated.
    let second = scenario
        .back_up("second", POLICY)
        .await?
        .status
        .and_then(|s| s.stats)
        .context("stats")?;
    assert_eq!(
        (second.size_bytes, second.files_new, second.files_unchanged),
        (stats.size_bytes, 0, 5)
    );
    assert!(second.bytes_new < stats.bytes_new, "{second:?}");
    assert_eq!(scenario.count().await?, 2);
    scenario.end().await
}

/// Checks the pod of the Snapshot `first`, whose namespace enforces the restricted Pod Security Standard.
async fn assert_mover_is_unprivileged(scenario: &Scenario) -> Result<()> {
    let lab = &scenario.lab;
    let ns = &scenario.namespace;
    let pods: Api<Pod> = lab.api(ns);
    let job_selector = ListParams::default().labels("batch.kubernetes.io/job-name=first");
    let pod = json(
        pods.list(&job_selector)
            .await?
            .items
            .first()
            .context("the mover's pod")?,
    )?;
    let spec = &pod["spec"];
    assert_eq!(spec["serviceAccountName"], names::MOVER_SERVICE_ACCOUNT);
    assert_eq!(spec["automountServiceAccountToken"], false);
    assert_eq!(spec["securityContext"]["runAsNonRoot"], true);
    for key in ["hostNetwork", "hostPID", "hostIPC"] {
        assert!(spec[key].is_null() || spec[key] == false, "{key}");
    }
    let container = &spec["containers"][0];
    let security = &container["securityContext"];
    assert_eq!(security["allowPrivilegeEscalation"], false);
    assert_eq!(security["readOnlyRootFilesystem"], true);
    assert_eq!(security["capabilities"], json!({ "drop": ["ALL"] }));
    assert!(
        container["env"].is_null() && container["args"].is_null(),
        "{container}"
    );
    let mounts = container["volumeMounts"].as_array().context("mounts")?;
    let source = mounts
        .iter()
        .find(|m| {
            m["mountPath"]
                .as_str()
                .is_some_and(|path| path.starts_with("/data/holdfast-"))
        })
        .context("the source's mount")?;
    assert_eq!(source["readOnly"], true);
    let kubernetes = mounts
        .iter()
        .find(|m| m["mountPath"] == "/var/run/secrets/kubernetes.io/serviceaccount");
    assert!(kubernetes.is_none(), "the mover has a token for the API server");
    // The ServiceAccount has no RBAC permissions either.
    let reviews: Api<SubjectAccessReview> = Api::all(lab.client.clone());
    for (group, resource) in [
        ("", "secrets"),
        ("", "pods"),
        (names::GROUP, "snapshots"),
        ("batch", "jobs"),
    ] {
        let review: SubjectAccessReview = serde_json::from_value(json!({ "spec": {
            "user": format!("system:serviceaccount:{ns}:{}", names::MOVER_SERVICE_ACCOUNT),
            "groups": ["system:serviceaccounts", "system:authenticated"],
            "resourceAttributes": { "namespace": ns, "verb": "get", "group": group, "resource": resource },
        } }))?;
        let answer = reviews
            .create(&PostParams::default(), &review)
            .await?
            .status
            .context("an answer")?;
        assert!(!answer.allowed, "a mover may read {resource}");
    }
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn schedule_creates_one_snapshot_per_slot() -> Result<()> {
    let lab = Lab::for_test().await?;
    let scenario = Scenario::with_repository(&lab, "scheduled", None).await?;
    let schedule = objects::schedule(&scenario.namespace, "now", POLICY, true, Some("Delete"));
    let uid = lab.create(schedule).await?.metadata.uid.context("a UID")?;
    let created = until("the schedule's Snapshot", TIMEOUT, || async {
        let all = scenario.snapshots().await?;
        Ok(all
            .into_iter()
            .next()
            .map_or_else(|| Poll::Pending("none".into()), Poll::Ready))
    })
    .await?;
    let name = created.metadata.name.clone().context("a name")?;
    let slot = name
        .strip_prefix("now-")
        .context("the schedule's name comes first")?;
    assert!(
        slot.len() == 14 && slot.bytes().all(|b| b.is_ascii_digit()),
        "{name} is not named by its slot"
    );
    let owner = &created.metadata.owner_references.as_deref().unwrap_or_default()[0];
    assert_eq!(
        (owner.kind.as_str(), owner.uid.as_str()),
        ("SnapshotSchedule", uid.as_str())
    );
    let labels = created.metadata.labels.clone().unwrap_or_default();
    for (label, value) in [
        (names::ORIGIN_LABEL, "scheduled"),
        (names::SCHEDULE_LABEL, "now"),
        (names::CONFIG_LABEL, POLICY),
    ] {
        assert_eq!(labels.get(label).map(String::as_str), Some(value), "{label}");
    }
    assert_eq!(json(&created.spec)?["onScheduleDelete"], "Delete");
    assert_eq!(json(&created.spec)?["deletionPolicy"], "Delete");
    scenario.succeeded(&name).await?;
    assert_eq!(scenario.snapshots().await?.len(), 1);
    let jobs: Api<Job> = lab.api(&scenario.namespace);
    let backups = ListParams::default().labels(&format!("{}={}", names::OP_LABEL, names::OP_BACKUP));
    assert_eq!(jobs.list(&backups).await?.items.len(), 1);
    scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn only_the_leader_writes() -> Result<()> {
    let lab = Lab::for_test().await?;
    let system = names::OPERATOR_NAMESPACE;
    eventually("the standby replica to be ready too", || async {
        let deployment = lab.api::<Deployment>(system).get(lab::DEPLOYMENT).await?;
        let ready = deployment.status.and_then(|s| s.ready_replicas).unwrap_or(0);
        anyhow::ensure!(ready == 2, "{ready} replicas are ready");
        Ok(())
    })
    .await?;
    let holder = || async {
        let lease = lab.api::<Lease>(system).get(names::LEADER_LEASE).await?;
        let identity = lease.spec.and_then(|s| s.holder_identity).context("no leader")?;
        anyhow::Ok(identity.split('_').next().unwrap_or_default().to_owned())
    };
    let leader = holder().await?;
    // An uninitialised repository triggers an event, which names the reporting pod.
    let scenario = Scenario::bare(&lab, "leader").await?;
    let ns = &scenario.namespace;
    lab.create(objects::secret(ns, SECRET, "x")).await?;
    let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
    repository["spec"]["create"]["enabled"] = json!(false);
    lab.create(repository).await?;
    scenario
        .repository_condition(conditions::BOOTSTRAPPED, |c| {
            c.reason == "RepositoryNotInitialized"
        })
        .await?;
    lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
        .await?;
    let events: Api<Event> = lab.api(ns);
    let ours = until("the event", TIMEOUT, || async {
        let all = events.list(&ListParams::default()).await?.items;
        let ours: Vec<Event> = all
            .into_iter()
            .filter(|e| e.reporting_controller.as_deref() == Some(names::MANAGED_BY))
            .collect();
        Ok(if ours.is_empty() {
            Poll::Pending("none".into())
        } else {
            Poll::Ready(ours)
        })
    })
    .await?;
    let pod = lab
        .api::<Pod>(system)
        .get(&leader)
        .await
        .context("the holder of the Lease is no pod")?;
    let ip = pod.status.and_then(|s| s.pod_ip).context("an address")?;
    let slices = lab
        .api::<EndpointSlice>(system)
        .list(&ListParams::default())
        .await?
        .items;
    let endpoints: Vec<String> = slices
        .into_iter()
        .filter(|s| {
            s.metadata.labels.as_ref().is_some_and(|l| {
                l.get("kubernetes.io/service-name")
                    .is_some_and(|n| n == "holdfast")
            })
        })
        .flat_map(|s| s.endpoints)
        .flat_map(|e| e.addresses)
        .collect();
    if holder().await? == leader {
        for event in ours {
            assert_eq!(event.reporting_instance.as_deref(), Some(leader.as_str()));
        }
        assert_eq!(endpoints, [ip], "the Service does not point to the leader");
    }
    scenario.end().await
}
