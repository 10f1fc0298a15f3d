//! Damages a repository, and runs exactly the commands that `doctor` prints for it.

use crate::reader::Reader;
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::scenario::{Scenario, suffix};
use holdfast_e2e::{Lab, objects, pods};
use serde::Deserialize;

const BACKUP: &str = "kubectl holdfast backup pages -n shop";
const VERIFY: &str = "kubectl holdfast verify pages -n shop";

#[derive(Deserialize)]
struct Diagnosis {
    findings: Vec<Finding>,
}

#[derive(Debug, Deserialize)]
struct Finding {
    reason: String,
    message: String,
    commands: Vec<Step>,
}

#[derive(Debug, Deserialize)]
struct Step {
    line: String,
}

/// Protects PVC `pages`, which has a file of 3 MB, with a repository in PVC `vault`.
async fn protected(name: &str) -> Result<Reader> {
    let lab = Lab::for_test().await?;
    let namespace = format!("{name}-{}", suffix());
    lab.create(objects::namespace(&namespace, "e2e")).await?;
    for pvc in ["vault", "pages"] {
        lab.create(objects::pvc(&namespace, pvc)).await?;
    }
    let reader = Reader::new(Scenario { lab, namespace })?;
    on_pvc(&reader, "pages", "head -c 3000000 /dev/urandom > large").await?;
    let engine = objects::engine();
    reader
        .run(&format!(
            "kubectl holdfast init pvc://vault --engine {engine:?} -n shop
             kubectl holdfast protect pages --schedule @yearly --yes -n shop"
        ))
        .await?;
    Ok(reader)
}

async fn on_pvc(reader: &Reader, pvc: &str, script: &str) -> Result<String> {
    pods::run_on_pvc(&reader.scenario.lab, &reader.scenario.namespace, pvc, script).await
}

async fn finding(reader: &Reader, reason: &str) -> Result<Finding> {
    let text = reader
        .run("kubectl holdfast doctor -n shop -o json 2>/dev/null || true")
        .await?;
    let Diagnosis { findings } = serde_json::from_str(&text)?;
    let found = findings.into_iter().find(|finding| finding.reason == reason);
    found.with_context(|| format!("doctor does not report {reason}: {text}"))
}

/// Runs the commands of the finding with this reason, and returns its message.
async fn follow_doctor(reader: &Reader, reason: &str) -> Result<String> {
    let finding = finding(reader, reason).await?;
    for command in &finding.commands {
        reader.run(&command.line).await?;
    }
    Ok(finding.message)
}

async fn assert_healthy_and_restorable(reader: &Reader, target: &str) -> Result<()> {
    let restore = format!("kubectl holdfast restore pages --to {target} -n shop");
    let output = reader
        .run(&format!("kubectl holdfast doctor -n shop\n{restore}"))
        .await?;
    ensure!(!output.contains("DamageFound"), "{output}");
    let sums = "sha256sum *";
    assert_eq!(
        on_pvc(reader, target, sums).await?,
        on_pvc(reader, "pages", sums).await?
    );
    Ok(())
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn doctor_repairs_missing_data_and_else_starts_a_new_repository() -> Result<()> {
    let reader = protected("damaged").await?;
    let lose_data = "find repository -type f -size +1000k -exec rm -f {} +";
    on_pvc(&reader, "vault", lose_data).await?;
    reader.run(&format!("! {VERIFY}")).await?;
    follow_doctor(&reader, "SnapshotsDamaged").await?;
    assert_healthy_and_restorable(&reader, "repaired").await?;

    // The PVC no longer has the lost file, so the earlier backups stay damaged.
    on_pvc(&reader, "pages", "head -c 3000000 /dev/urandom > large").await?;
    on_pvc(&reader, "vault", lose_data).await?;
    reader.run(&format!("! {VERIFY}")).await?;
    reader.run(BACKUP).await?;
    reader.run(&format!("! {VERIFY}")).await?;
    let files = "find repository -type f | grep -v -e /locks/ -e /_ | sort";
    let before = on_pvc(&reader, "vault", files).await?;
    follow_doctor(&reader, "SnapshotsDamaged").await?;
    let after = on_pvc(&reader, "vault", files).await?;
    ensure!(
        before.lines().all(|file| after.contains(file)),
        "{before}\n{after}"
    );
    assert_healthy_and_restorable(&reader, "moved").await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn doctor_starts_again_after_the_repository_was_emptied() -> Result<()> {
    let reader = protected("emptied").await?;
    on_pvc(&reader, "vault", "cd repository && ls -A | xargs rm -r").await?;
    let failure = reader.run(&format!("! {BACKUP}")).await?;
    ensure!(failure.contains("The backups are gone"), "{failure}");
    reader
        .run("kubectl wait kopiarepo/backups -n shop --for=condition=Stalled --timeout=4m")
        .await?;
    let message = follow_doctor(&reader, "RepositoryNotInitialized").await?;
    ensure!(message.contains("The backups are gone"), "{message}");
    reader.run(BACKUP).await?;
    let left = reader.run("kubectl get kopiasnap -n shop -o name").await?;
    assert_eq!(left.lines().count(), 1, "{left}");
    assert_healthy_and_restorable(&reader, "again").await?;
    reader.scenario.end().await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn init_and_doctor_name_a_retired_maintenance_owner() -> Result<()> {
    let lab = Lab::for_test().await?;
    let namespace = format!("owner-{}", suffix());
    lab.create(objects::namespace(&namespace, "e2e")).await?;
    lab.create(objects::pvc(&namespace, "vault")).await?;
    let reader = Reader::new(Scenario { lab, namespace })?;
    // A quick run makes the laptop the owner, and collects no garbage.
    let script = r#"echo secret-password > password
        kubectl holdfast init pvc://vault --password-file password --name old -n shop
        kubectl create -n shop -f - <<'END'
{"apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "Maintenance",
 "metadata": {"name": "laptop", "annotations": {"kopiur.home-operations.com/run-mode": "quick", "kopiur.home-operations.com/run-requested": "now"}},
 "spec": {"repository": {"name": "old"}, "ownership": {"owner": "ann@laptop", "takeoverPolicy": "Force"}}}
END
        kubectl wait maintenances.kopiur.home-operations.com/laptop -n shop --for=condition=LeaseOwned --timeout=5m
        kubectl delete maintenances.kopiur.home-operations.com/laptop kopiarepo/old -n shop
        kubectl holdfast init pvc://vault --existing --password-file password -n shop"#;
    let output = reader.run(script).await?;
    let Finding {
        message, commands, ..
    } = finding(&reader, "TakeoverRequired").await?;
    ensure!(message.contains("ann@laptop"), "{message}");
    ensure!(
        output.contains("ann@laptop") && output.contains(&commands[1].line),
        "{output}"
    );
    follow_doctor(&reader, "TakeoverRequired").await?;
    let take_over =
        "kubectl wait kopiarepo/backups -n shop --for=condition=MaintenanceConfigured --timeout=2m
        maintenance=maintenances.kopiur.home-operations.com/holdfast-backups
        kubectl wait $maintenance -n shop --for=jsonpath={.spec.ownership.takeoverPolicy}=Force --timeout=2m
        kubectl annotate $maintenance -n shop kopiur.home-operations.com/run-requested=now
        kubectl wait $maintenance -n shop --for=condition=LeaseOwned --timeout=5m
        kubectl holdfast doctor -n shop";
    ensure!(!reader.run(take_over).await?.contains("ann@laptop"));
    reader.scenario.end().await
}
