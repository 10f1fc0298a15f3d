//! Tests that no pod sees a half-restored PVC, and that a restored PVC belongs to its workload again.

use crate::cli::User;
use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_e2e::restores::{completed, populated_pvc, restore, wait_for_reason};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, Scenario, shell};
use holdfast_e2e::{Lab, eventually, objects};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

/// Runs `kubectl` or `helm` in the scenario's namespace.
async fn run(s: &Scenario, command: &str) -> Result<String> {
    shell(
        &s.lab,
        &format!("{command} -n {}", s.namespace),
        s.lab.kubeconfig.parent(),
    )
    .await
}

/// Waits until admission keeps new pods off the PVC that Restore `back` writes.
async fn wait_until_pods_are_rejected(s: &Scenario, pvc: &str) -> Result<()> {
    eventually("new pods to be rejected", || async {
        let result = format!("{:?}", s.lab.rejection(pod(s, pvc)).await);
        ensure!(result.contains("while Restore back writes"), "{result}");
        Ok(())
    })
    .await
}

/// The pod `app`. It prints the ID on its volume, and creates one if the volume is empty.
fn pod(s: &Scenario, pvc: &str) -> Value {
    let script = "cd /volumes/* && { [ -s id ] || cat /proc/sys/kernel/random/uuid > id; } && sync id && cat id && exec sleep 3600";
    let mut job = objects::shell_job(&s.namespace, "app", &s.lab.tools_image, &[pvc.to_owned()], script);
    let mut spec = job["spec"]["template"]["spec"].take();
    spec["restartPolicy"] = json!("Always");
    spec["terminationGracePeriodSeconds"] = json!(1);
    json!({ "apiVersion": "v1", "kind": "Pod", "metadata": job["metadata"], "spec": spec })
}

async fn id_of(s: &Scenario, pod: &str) -> Result<String> {
    eventually(&format!("pod {pod} to start"), || async {
        let log = run(s, &format!("kubectl logs {pod}")).await?;
        ensure!(log.ends_with('\n'), "no output");
        Ok(log)
    })
    .await
}

/// The Restore `back` of the newest backup.
fn newest(s: &Scenario, target: Value) -> Value {
    restore(
        &s.namespace,
        "back",
        json!({ "fromPolicy": { "name": POLICY } }),
        target,
    )
}

#[tokio::test]
#[ignore = "needs cluster"]
async fn pending_pod_starts_on_the_complete_data_of_its_lost_pvc() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "pending-pod", None).await?;
    lab.create(pod(&s, DATA_PVC)).await?;
    let id = id_of(&s, "app").await?;
    s.back_up("one", POLICY).await?;
    run(&s, &format!("kubectl delete pod/app pvc/{DATA_PVC}")).await?;
    lab.create(pod(&s, DATA_PVC)).await?;
    User::new(&s)?
        .expect(&format!("restore {POLICY} --yes"), 0, "Restored")
        .await?;
    assert_eq!(id_of(&s, "app").await?, id);

    let operator = format!(
        "system:serviceaccount:{}:holdfast-operator",
        names::OPERATOR_NAMESPACE
    );
    for change in [
        format!("label pvc/{DATA_PVC} a=b"),
        format!("delete pvc/{DATA_PVC}"),
    ] {
        let result = run(&s, &format!("kubectl {change} --as {operator} --dry-run=server")).await;
        let error = result.err().context("the operator may change a bound PVC")?;
        assert!(error.to_string().contains("unbound PVCs"), "{error}");
    }
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn restored_pvc_of_a_stateful_set_is_backed_up_again() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "lost-replica", None).await?;
    let mut claim = objects::pvc(&s.namespace, "v0");
    claim["spec"]["storageClassName"] = json!(objects::csi_class());
    let mut spec = pod(&s, "v0")["spec"].take();
    spec["volumes"].take();
    let labels = json!({ "app": "db" });
    lab.create(json!({
        "apiVersion": "apps/v1", "kind": "StatefulSet", "metadata": { "name": "db", "namespace": s.namespace },
        "spec": {
            "replicas": 2, "serviceName": "db", "selector": { "matchLabels": labels }, "volumeClaimTemplates": [claim],
            "template": { "metadata": { "labels": labels }, "spec": spec },
        },
    }))
    .await?;
    let id = id_of(&s, "db-1").await?;
    let user = User::new(&s)?;
    user.expect("protect statefulset/db", 0, "v0-db-1").await?;
    run(&s, "kubectl scale statefulset/db --replicas=1").await?;
    run(&s, "kubectl delete pvc/v0-db-1").await?;
    user.expect("restore db --pvc v0-db-1 --yes", 0, "Restored")
        .await?;
    run(&s, "kubectl scale statefulset/db --replicas=2").await?;
    assert_eq!(id_of(&s, "db-1").await?, id);
    s.back_up("again", "db").await?;
    for snapshot in s.snapshots().await? {
        s.succeeded(&snapshot.name_any()).await?;
    }
    assert_eq!(s.count().await?, 4, "two backups of each replica");
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, helm"]
async fn helm_adopts_a_restored_pvc_with_a_newer_chart() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "helm-adopts", None).await?;
    let ns = &s.namespace;
    let chart = tempfile::tempdir()?;
    let mut pvc = objects::pvc(ns, "wiki");
    pvc["metadata"]["labels"] = json!({ "helm.sh/chart": "wiki-{{ .Values.version }}" });
    std::fs::create_dir(chart.path().join("templates"))?;
    for (file, content) in [
        (
            "Chart.yaml",
            json!({ "apiVersion": "v2", "name": "wiki", "version": "1.0.0" }),
        ),
        ("templates/pvc.yaml", pvc),
        ("templates/pod.yaml", pod(&s, "wiki")),
    ] {
        std::fs::write(chart.path().join(file), format!("{content:#}"))?;
    }
    let install = |version| {
        format!(
            "helm install wiki {} --set version={version}",
            chart.path().display()
        )
    };
    run(&s, &install(1)).await?;
    let id = id_of(&s, "app").await?;
    lab.create(objects::policy(ns, "wiki", REPOSITORY, "wiki", None))
        .await?;
    s.back_up("one", "wiki").await?;
    run(&s, "helm uninstall wiki --wait").await?;

    // A source by identity reads only the repository, as after the loss of the namespace.
    let source = json!({ "identity": { "username": "wiki", "hostname": ns } });
    let mut wanted = restore(ns, "back", source, json!({ "pvc": { "name": "wiki" } }));
    wanted["spec"]["repository"] = json!({ "name": REPOSITORY });
    lab.create(wanted).await?;
    completed(&lab, ns, "back").await?;
    run(&s, &install(2)).await?;
    assert_eq!(id_of(&s, "app").await?, id);
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn whole_volume_waits_for_its_pod_and_keeps_new_pods_out() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "exclusive", None).await?;
    s.back_up("one", POLICY).await?;
    lab.create(pod(&s, DATA_PVC)).await?;
    let mut wanted = newest(&s, json!({ "pvcRef": { "name": DATA_PVC } }));
    wanted["spec"]["options"] = json!({ "enableFileDeletion": true });
    lab.create(wanted).await?;
    wait_for_reason(&lab, &s.namespace, "back", "TargetInUse").await?;
    // The quota keeps the restore from finishing.
    run(&s, "kubectl create quota no-jobs --hard=count/jobs.batch=0").await?;
    run(&s, "kubectl delete pod/app").await?;
    wait_until_pods_are_rejected(&s, DATA_PVC).await?;
    assert_eq!(lab.rejection(pod(&s, "other")).await?, None);
    run(&s, "kubectl delete quota/no-jobs").await?;
    completed(&lab, &s.namespace, "back").await?;
    eventually("the pod to be admitted", || async {
        Ok(lab.create(pod(&s, DATA_PVC)).await?)
    })
    .await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn new_pvc_of_a_pod_waits_for_quota_and_is_never_offered_to_a_provisioner() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "pvc-quota", None).await?;
    s.back_up("one", POLICY).await?;
    lab.create(objects::idle_deployment(
        &s.namespace,
        "app",
        &lab.tools_image,
        "copy",
    ))
    .await?;
    run(
        &s,
        "kubectl wait deployment/app --for=jsonpath={.status.replicas}=1",
    )
    .await?;
    // There is room for one more PVC.
    run(&s, "kubectl create quota pvcs --hard=persistentvolumeclaims=3").await?;
    lab.create(newest(&s, json!({ "pvc": { "name": "copy" } })))
        .await?;
    eventually("the Restore to name the remedy", || async {
        let restore = run(&s, "kubectl get kopiarestore/back -o json").await?;
        ensure!(restore.contains("Raise the quota"), "{restore}");
        Ok(())
    })
    .await?;
    run(&s, "kubectl delete quota/pvcs").await?;
    completed(&lab, &s.namespace, "back").await?;
    let pvc = lab.api::<PersistentVolumeClaim>(&s.namespace).get("copy").await?;
    // Kubernetes adds this annotation to a PVC that was created without `volumeName`, the only kind that it provisions.
    assert_eq!(
        pvc.annotations().get("pv.kubernetes.io/bound-by-controller"),
        None
    );
    assert_eq!(pvc.metadata.owner_references, None);
    super::no_primes(&lab, &s.namespace).await?;
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, csi"]
async fn tight_quota_is_freed_by_a_failed_restore_and_is_enough_without_root() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::with_repository(&lab, "tight-quota", None).await?;
    s.back_up("one", POLICY).await?;
    // The volumes of this class belong to root.
    let target = json!({ "pvc": { "name": "copy", "storageClassName": objects::csi_class() } });
    let mut failing = newest(&s, target.clone());
    failing["metadata"]["name"] = json!("failing");
    failing["spec"]["selection"] = json!({ "paths": ["absent"] });
    lab.create(failing).await?;
    wait_for_reason(&lab, &s.namespace, "failing", "OperationFailed").await?;
    super::no_primes(&lab, &s.namespace).await?;

    run(&s, "kubectl create quota pvcs --hard=persistentvolumeclaims=3").await?;
    // This quota keeps the restore from finishing. A named Snapshot needs no lookup Job.
    run(&s, "kubectl create quota no-jobs --hard=count/jobs.batch=0").await?;
    let source = json!({ "snapshotRef": { "name": "one" } });
    lab.create(restore(&s.namespace, "back", source, target)).await?;
    wait_until_pods_are_rejected(&s, "copy").await?;
    run(&s, "kubectl delete quota/no-jobs").await?;
    completed(&lab, &s.namespace, "back").await?;
    let in_place = run(
        &s,
        "kubectl get kopiarestore/back -o jsonpath={.status.target.inPlace}",
    )
    .await?;
    assert_eq!(in_place.trim(), "true");
    s.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn populator_pvc_that_was_bound_empty_is_an_error() -> Result<()> {
    let lab = Lab::for_test().await?;
    let s = Scenario::bare(&lab, "bound-empty").await?;
    let ns = &s.namespace;
    let pvc = lab.create(populated_pvc(ns, "app", "back")).await?;
    // What a provisioner that ignores dataSourceRef does.
    let volume = format!("pvc-{}", pvc.uid().context("a UID")?);
    let spec = &pvc.data["spec"];
    lab.create(json!({
        "apiVersion": "v1", "kind": "PersistentVolume", "metadata": { "name": volume },
        "spec": {
            "accessModes": spec["accessModes"], "capacity": spec["resources"]["requests"],
            "storageClassName": spec["storageClassName"], "hostPath": { "path": "/unused" },
            "claimRef": { "namespace": ns, "name": "app", "uid": pvc.uid() },
        },
    }))
    .await?;
    holdfast_e2e::restores::claim(&lab, ns, "app").await?;
    lab.create(newest(&s, json!({ "populator": {} }))).await?;
    wait_for_reason(&lab, ns, "back", "PopulateHijacked").await?;
    run(&s, &format!("kubectl delete pvc/app pv/{volume}")).await?;
    s.end().await
}
