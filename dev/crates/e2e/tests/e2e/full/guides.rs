//! Follows the guides that change the password, restore from a copy or without Holdfast, prepare for an upgrade and stop
//! protecting a PVC.

use crate::reader::{Reader, commands, page};
use anyhow::{Context as _, Result, ensure};
use holdfast_e2e::deletions::is_discovered;
use holdfast_e2e::scenario::remove_namespace;
use holdfast_e2e::wait::eventually;
use holdfast_e2e::{Lab, Scenario, count, objects, pods, testkit};
use kube::ResourceExt as _;
use serde_json::json;

/// The guides' example: the policy `wiki` has one backup in `s3://my-bucket/shop`.
async fn example(name: &str) -> Result<Reader> {
    let lab = Lab::for_test().await?;
    let mut reader = Reader::new(Scenario::bare(&lab, name).await?)?;
    let store = store_namespace(&reader);
    let endpoint = testkit::s3(&lab, &store).await?;
    let local = reader.forward(&store, "archive", 9000).await?;
    reader.replace(
        "--endpoint s3.amazonaws.com",
        &format!("--endpoint {local} --disable-tls"),
    );
    reader.replace("s3:s3.amazonaws.com", &format!("s3:http://{local}"));
    let engine = objects::engine();
    let script = format!(
        "echo 'the old password' > password.txt; echo 'the new password' > new-password.txt
        kubectl holdfast init s3://my-bucket/shop --endpoint http://{endpoint} --engine {engine:?} --password-file password.txt -n shop
        kubectl holdfast protect data --name wiki --schedule @yearly --privileged=false -n shop"
    );
    reader.run(&script).await?;
    Ok(reader)
}

fn store_namespace(reader: &Reader) -> String {
    format!("{}-s3", reader.scenario.namespace)
}

async fn end(reader: Reader) -> Result<()> {
    reader.scenario.clone().end().await?;
    remove_namespace(&reader.scenario.lab, &store_namespace(&reader)).await
}

/// Requests a run of the RepositoryReplication, and waits until its status has `expected`.
async fn replicate(reader: &Reader, field: &str, expected: impl Fn(&str) -> bool) -> Result<String> {
    reader.run("kubectl annotate kopiarepl copy -n shop --overwrite kopiur.home-operations.com/run-requested=$(date -u +%FT%TZ)").await?;
    let get = format!("sleep 3; kubectl get kopiarepl copy -n shop -o jsonpath={{.status.{field}}}");
    eventually("the replication to end", || async {
        let found = reader.run(&get).await?;
        ensure!(expected(&found), "{found}");
        Ok(found)
    })
    .await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn replication_continues_after_a_password_change_and_kopia_restores_the_copy() -> Result<()> {
    let mut reader = example("kopia-guides").await?;
    let backend = reader
        .run("kubectl get kopiarepo backups -n shop -o jsonpath={.spec.backend}")
        .await?;
    let mut destination: serde_json::Value = serde_json::from_str(&backend)?;
    destination["s3"]["prefix"] = json!("copy/");
    let replication = json!({
        "apiVersion": "kopiur.home-operations.com/v1alpha1", "kind": "RepositoryReplication",
        "metadata": { "name": "copy", "namespace": reader.scenario.namespace },
        "spec": {
            "sourceRef": { "kind": "Repository", "name": "backups" }, "destination": destination,
            "schedule": { "cron": "0 4 1 1 *" }, "sync": { "deleteExtra": true },
        },
    });
    reader.scenario.lab.create(replication).await?;
    replicate(&reader, "lastReplicated", |time| !time.is_empty()).await?;

    // The pod of the browse session keeps the old password in the kubelet's cache.
    reader.run("kubectl holdfast ls wiki -n shop").await?;
    reader.follow("change-password", "Kopia").await?;
    reader.follow("change-password", "Replace the Secret").await?;
    replicate(&reader, "conditions", |text| {
        text.contains("kopia repository change-password")
    })
    .await?;
    let before = reader
        .run("kubectl get kopiarepl copy -n shop -o jsonpath={.status.lastReplicated}")
        .await?;
    reader.replace("--prefix shop/", "--prefix copy/");
    reader.follow("change-password", "Kopia").await?;
    replicate(&reader, "lastReplicated", |time| time != before).await?;

    reader.run("mv new-password.txt password.txt").await?;
    reader.replace(
        "BACKUP_ID",
        "$(kopia snapshot list --all | grep -oE 'k[0-9a-f]{32}' | tail -1)",
    );
    let output = reader.follow("restore-without-holdfast", "Kopia").await?;
    assert!(
        output.contains(&format!("wiki@{}:/pvc/data", reader.scenario.namespace)),
        "{output}"
    );
    reader.run("seq 2 400 | cmp - restored/notes/2.txt").await?;
    end(reader).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, restic"]
async fn doctor_completes_a_password_change_and_restic_restores() -> Result<()> {
    let mut reader = example("restic-guides").await?;
    reader.follow("change-password", "Restic").await?;
    reader
        .run("! kubectl holdfast backup wiki -n shop --timeout 2m")
        .await?;
    let advice = reader.run("! kubectl holdfast doctor -n shop").await?;
    let command = advice
        .split_once("kubectl create secret")
        .and_then(|(_, rest)| rest.lines().next());
    let arguments = command
        .context("doctor does not replace the Secret")?
        .replace("FILE", "new-password.txt");
    reader
        .run(&format!(
            "kubectl create secret{arguments}\nkubectl holdfast backup wiki -n shop"
        ))
        .await?;
    let immutable = reader
        .run("kubectl get secret backups-password -n shop -o jsonpath={.immutable}")
        .await?;
    assert_eq!(immutable, "true");

    reader.run("mv new-password.txt password.txt").await?;
    reader.replace("BACKUP_ID", "latest");
    reader.follow("restore-without-holdfast", "Restic").await?;
    reader
        .run("seq 2 400 | cmp - restored/pvc/data/notes/2.txt")
        .await?;
    end(reader).await
}

#[tokio::test]
#[ignore = "slow, needs cluster"]
async fn backups_of_an_unprotected_pvc_stay_until_they_are_purged() -> Result<()> {
    let reader = example("stop-protecting").await?;
    let scenario = &reader.scenario;
    reader.follow("stop-protecting", "Stop the backups").await?;
    let name = eventually("the backup to be discovered", || async {
        let found = scenario.snapshots().await?.into_iter().find(is_discovered);
        Ok(found.context("no discovered Snapshot")?.name_any())
    })
    .await?;
    let purge = commands("stop-protecting", "Delete the backups")?;
    reader
        .run(&purge.replace("SNAPSHOT...", &format!("{name} --yes")))
        .await?;
    eventually("the backup to be deleted", || async {
        ensure!(count::scan(&scenario.lab, &scenario.namespace, "backups").await? == 0);
        Ok(())
    })
    .await?;
    end(reader).await
}

/// Applies what Git has for the [`example`]. The repository is under `prefix`, and its copy under `copy/`.
async fn apply_manifests(reader: &Reader, prefix: &str, may_create: bool) -> Result<()> {
    let Scenario { lab, namespace } = &reader.scenario;
    let saved: serde_json::Value = serde_json::from_str(&reader.run("cat git.json").await?)?;

    for mut object in saved["items"].as_array().context("no items")?.clone() {
        object["metadata"] = json!({ "name": object["metadata"]["name"], "namespace": namespace });
        object.as_object_mut().context("no object")?.remove("status");
        if object["kind"] == "Repository" {
            object["spec"]["backend"]["s3"]["prefix"] = json!(prefix);
            object["spec"]["create"] = json!({ "enabled": may_create });
        }
        lab.create(object).await?;
    }

    let source = json!({ "fromPolicy": { "name": "wiki" } });
    let populator = holdfast_e2e::restores::restore(namespace, "wiki", source, json!({ "populator": {} }));
    lab.create(populator).await?;
    let mut pvc = objects::pvc(namespace, "data");
    pvc["spec"]["dataSourceRef"] =
        json!({ "apiGroup": holdfast_api::names::GROUP, "kind": "Restore", "name": "wiki" });
    pvc["spec"]["selector"] = json!({ "matchLabels": { "holdfast": "none" } });
    lab.create(pvc).await?;
    Ok(())
}

/// Copies the [`example`]'s repository, loses it and the namespace, and applies the manifests again.
async fn with_only_the_copy(name: &str, may_create: bool) -> Result<Reader> {
    let reader = example(name).await?;
    let Scenario { lab, namespace } = &reader.scenario;
    let backend = "kubectl get kopiarepo backups -n shop -o jsonpath={.spec.backend}";
    let mut destination: serde_json::Value = serde_json::from_str(&reader.run(backend).await?)?;
    destination["s3"]["prefix"] = json!("copy/");
    let mut replication = objects::replication(namespace, "backups", destination);
    replication["metadata"]["name"] = json!("copy");
    lab.create(replication).await?;
    replicate(&reader, "lastReplicated", |time| !time.is_empty()).await?;

    let objects = "secret/backups-password secret/backups-credentials kopiarepo/backups kopiarepl/copy snapshotpolicy/wiki";
    reader
        .run(&format!("kubectl get {objects} -n shop -o json > git.json"))
        .await?;
    remove_namespace(lab, namespace).await?;
    lab.create(objects::namespace(namespace, "e2e")).await?;
    apply_manifests(&reader, "emptied/", may_create).await?;

    eventually("doctor to name the copy", || async {
        let report = reader
            .run("sleep 3; kubectl holdfast doctor -n shop || true")
            .await?;
        ensure!(report.contains("copy may hold"), "{report}");
        Ok(())
    })
    .await?;
    Ok(reader)
}

/// Runs a script in a pod that mounts the PVC `data`, for which its populator may be waiting.
async fn on_data(reader: &Reader, script: &str) -> Result<String> {
    pods::run_on_pvc(&reader.scenario.lab, &reader.scenario.namespace, "data", script).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn copy_fills_the_pvc_if_the_repository_is_missing() -> Result<()> {
    let reader = with_only_the_copy("copy-missing", false).await?;

    reader
        .run(
            r#"kubectl patch kopiarepl copy -n shop --type=merge -p '{"spec":{"suspend":true}}'
            copy=$(kubectl get kopiarepl copy -n shop -o jsonpath={.spec.destination})
            kubectl patch kopiarepo backups -n shop --type=merge -p "{\"spec\":{\"backend\":$copy}}""#,
        )
        .await?;

    on_data(&reader, "seq 2 400 | cmp - notes/2.txt").await?;
    reader.run("kubectl holdfast backup wiki -n shop").await?;
    replicate_to_a_new_destination(&reader).await?;
    end(reader).await
}

#[tokio::test]
#[ignore = "slow, needs cluster, kopia"]
async fn copy_restores_the_pvc_if_a_new_repository_was_created() -> Result<()> {
    let mut reader = with_only_the_copy("copy-new", true).await?;
    on_data(&reader, "[ ! -e notes ] && echo new > fresh").await?;
    reader.run("kubectl holdfast backup wiki -n shop").await?;
    replicate(&reader, "conditions", |text| {
        text.contains("may hold the only backups")
    })
    .await?;

    let endpoint = "kubectl get kopiarepl copy -n shop -o jsonpath={.spec.destination.s3.endpoint}";
    let endpoint = reader.run(endpoint).await?;
    let url = format!(
        "s3://{}/copy --endpoint http://{}",
        testkit::BUCKET,
        endpoint.trim_start_matches("http://")
    );
    reader.replace("s3://off-site/shop", &url);
    reader.replace("shop-password.txt", "password.txt");
    reader.replace(
        "restore --all",
        "restore --all --yes --original-gone --overwrite-pvc data",
    );
    reader
        .follow("replication", "If a new repository was created")
        .await?;

    on_data(&reader, "seq 2 400 | cmp - notes/2.txt").await?;
    reader.run("kubectl holdfast backup wiki -n shop").await?;
    replicate_to_a_new_destination(&reader).await?;
    end(reader).await
}

/// The last step of both recoveries, after which `doctor` finds no error.
async fn replicate_to_a_new_destination(reader: &Reader) -> Result<()> {
    let patch =
        json!({ "spec": { "suspend": false, "destination": { "s3": { "prefix": "second-copy/" } } } });
    reader
        .run(&format!(
            "kubectl patch kopiarepl copy -n shop --type=merge -p '{patch}'"
        ))
        .await?;
    replicate(reader, "lastReplicated", |time| !time.is_empty()).await?;
    reader.run("kubectl holdfast doctor -n shop").await.map(drop)
}

#[tokio::test]
#[ignore = "slow, needs cluster, helm"]
async fn helm_upgrade_waits_for_the_pinned_backup_of_its_hook() -> Result<()> {
    const HEADING: &str = "Back up before a Helm upgrade";

    let mut reader = example("pre-upgrade").await?;
    let guide = page("rollback")?;
    let job = guide.section(HEADING).find(|block| block.language == "yaml");
    let job = &job.context("the guide has no Job")?.text;
    let image =
        "kubectl get deployment holdfast-operator -n holdfast-system -o jsonpath={..containers[0].image}";
    let image = reader.run(image).await?;
    reader.replace("OPERATOR_IMAGE", &image);
    reader.replace("shop:", &format!("{}:", reader.scenario.namespace));

    reader.follow("rollback", HEADING).await?;
    let output = reader
        .run(&format!(
            "mkdir -p wiki/templates
            echo '{{apiVersion: v2, name: wiki, version: 1.0.0}}' > wiki/Chart.yaml
            cat > wiki/templates/backup.yaml <<'END'\n{job}END
            kubectl label namespace {} --overwrite pod-security.kubernetes.io/enforce=baseline
            helm install wiki ./wiki -n shop
            helm upgrade wiki ./wiki -n shop
            kubectl get kopiasnap -n shop -o jsonpath='{{.items[?(@.spec.pin==true)].status.phase}}'",
            reader.scenario.namespace
        ))
        .await?;

    assert!(output.ends_with("\nSucceeded"), "{output}");
    end(reader).await
}
