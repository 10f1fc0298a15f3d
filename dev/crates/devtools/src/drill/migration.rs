//! Rehearses `docs/migrate-from-kopiur.md`: installs Holdfast over a repository that the kopia CLI wrote and objects in
//! the form in which Kopiur stores them. Kopiur itself does not run.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use holdfast_api::names;
use serde_json::{Value, json};

use super::kopia::Kopia;
use super::s3::{self, S3};
use super::site::Site;
use super::{Context, condition, eventually, items, name, parse, text};
use crate::{cluster, sh};

pub const KOPIUR_NAMESPACE: &str = "kopiur-system";
const NS: &str = "media";
/// The policy keeps one more.
const OLD_SNAPSHOTS: usize = 3;
const FILES: usize = 20;
/// The objects that the user wrote.
const MANIFESTS: &str = "kopiacrepo,kopiasp,kopiasched,kopiarestore";

pub fn run(context: &Context) -> Result<()> {
    let storage = S3::start(context, false)?;
    let kopia = Kopia::create(context, &storage.bucket("backups")?)?;
    kopia.run(&[
        "maintenance",
        "set",
        "--owner=kopiur@kopiur-clusterrepository-nas",
    ])?;
    let site = Site::start(context, "drill-migration")?;
    storage.expose(&site)?;
    let old = prepare(context, &site, &kopia)?;
    let before = generations(&site)?;

    site.install(KOPIUR_NAMESPACE, &["--take-ownership", "--force-conflicts"])?;
    site.wait(NS, "kopiacrepo/nas", "is scanned", |s| {
        s["catalog"]["lastScanStartedAt"].is_string()
    })?;
    let first = site.back_up(NS, "first", "photos")?;
    let stats = &first["stats"];
    ensure!(
        stats["filesUnchanged"] == 0 && stats["filesNew"] == FILES + 1,
        "the backup reused files of Kopiur's backup without reading them: {stats}"
    );
    site.wait(NS, "kopiasp/photos", "counts all Snapshots", |s| {
        s["retention"]["activeSnapshotCount"] == OLD_SNAPSHOTS + 1
    })?;
    site.maintain(KOPIUR_NAMESPACE, "nas")?;
    let all: BTreeSet<_> = old.iter().cloned().collect();
    ensure!(
        kopia.ids(str::is_empty)? == all && site.recorded_ids(NS)?.is_superset(&all),
        "the migration deleted a snapshot"
    );
    ensure!(generations(&site)? == before, "the migration changed a spec");
    for object in items(&site.get(NS, MANIFESTS)?["items"]) {
        ensure!(
            condition(&object["status"], "Ready")["status"] == "True",
            "not ready: {object}"
        );
    }

    site.back_up(NS, "second", "photos")?;
    eventually("retention prunes Kopiur's oldest snapshot in its turn", || {
        ensure!(
            !site.recorded_ids(NS)?.contains(&old[0]),
            "its Snapshot still exists"
        );
        Ok(())
    })?;
    ensure!(
        kopia.ids(str::is_empty)? == old[1..].iter().cloned().collect::<BTreeSet<_>>(),
        "retention pruned the wrong snapshots"
    );
    restore_old_snapshot(context, &site)?;
    go_back(context, &site, &kopia)
}

fn fixture(context: &Context, file: &str, values: &[(&str, &str)]) -> Result<Vec<Value>> {
    let yaml = fs::read_to_string(context.workspace.join("dev/drills/migration").join(file))?;
    parse(
        &values
            .iter()
            .fold(yaml, |yaml, (key, value)| yaml.replace(key, value)),
    )
}

/// Creates the workload, the snapshots and Kopiur's objects. Returns the snapshot IDs, oldest first.
fn prepare(context: &Context, site: &Site<'_>, kopia: &Kopia<'_>) -> Result<Vec<String>> {
    site.apply(&fixture(context, "workload.yaml", &[])?)?;
    site.apply(&[s3::secret(KOPIUR_NAMESPACE, "nas")])?;
    install_crds(site)?;
    site.wait_phase(NS, "pod/photos", "Running")?;
    // The same script gives the PVC and its copy on the host equal contents and metadata.
    let write = format!(
        "for i in $(seq {FILES}); do seq $i 9999 >$i; done; chmod 644 *; chown 1000:1000 *; TZ=UTC touch -t 202001010000 *"
    );
    site.exec(NS, "photos", &format!("cd /data; {write}; echo new >new"))?;
    let copy = tempfile::tempdir()?;
    sh::run(
        "write the files",
        sh::cmd("sh", ["-ec", &write]).current_dir(&copy),
    )?;

    let status = kopia.json(&["repository", "status"])?;
    for object in fixture(
        context,
        "stored.yaml",
        &[("$UNIQUE_ID", text(&status["uniqueIDHex"]))],
    )? {
        store(site, object)?;
    }
    (0..OLD_SNAPSHOTS)
        .map(|_| old_snapshot(context, site, kopia, copy.path()))
        .collect()
}

fn old_snapshot(context: &Context, site: &Site<'_>, kopia: &Kopia<'_>, files: &Path) -> Result<String> {
    let source = "--override-source=photos@media:/pvc/photos";
    let taken = kopia.json(&[
        "snapshot",
        "create",
        &files.to_string_lossy(),
        source,
        "--tags=kopiur:config:photos",
    ])?;
    let values = [("$ID", "id"), ("$START", "startTime"), ("$END", "endTime")]
        .map(|(key, field)| (key, text(&taken[field])));
    store(site, fixture(context, "snapshot.yaml", &values)?.remove(0))?;
    Ok(text(&taken["id"]).to_owned())
}

/// Installs CRDs that accept any object and belong to no Helm release.
fn install_crds(site: &Site<'_>) -> Result<()> {
    let crds = [
        ("ClusterRepository", "clusterrepositories", "kopiacrepo", "Cluster"),
        ("SnapshotPolicy", "snapshotpolicies", "kopiasp", "Namespaced"),
        ("SnapshotSchedule", "snapshotschedules", "kopiasched", "Namespaced"),
        ("Snapshot", "snapshots", "kopiasnap", "Namespaced"),
        ("Restore", "restores", "kopiarestore", "Namespaced"),
        ("Maintenance", "maintenances", "kopiamaint", "Namespaced"),
    ].map(|(kind, plural, short, scope)| {
        json!({
            "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
            "metadata": { "name": format!("{plural}.{}", names::GROUP) },
            "spec": {
                "group": names::GROUP, "scope": scope,
                "names": { "kind": kind, "plural": plural, "shortNames": [short] },
                "versions": [{
                    "name": names::VERSION, "served": true, "storage": true, "subresources": { "status": {} },
                    "schema": { "openAPIV3Schema": { "type": "object", "x-kubernetes-preserve-unknown-fields": true } },
                }],
            },
        })
    });
    site.apply_with(&crds, &["--force-conflicts"])?;
    site.kubectl(NS, &["wait", "--for=condition=Established", "crd", "--all"])
        .map(drop)
}

/// Writes an object and its status as Kopiur, completing its owner reference.
fn store(site: &Site<'_>, mut object: Value) -> Result<()> {
    if let Some(owner) = object.pointer_mut("/metadata/ownerReferences/0") {
        let mut found = site.get(NS, &format!("{}/{}", text(&owner["kind"]), text(&owner["name"])))?;
        owner["uid"] = found["metadata"]["uid"].take();
    }
    let objects = [object];
    site.apply_with(&objects, &["--field-manager=kopiur"])?;
    site.apply_with(&objects, &["--field-manager=kopiur", "--subresource=status"])
}

fn generations(site: &Site<'_>) -> Result<String> {
    site.kubectl(
        NS,
        &[
            "get",
            MANIFESTS,
            "-o=custom-columns=UID:.metadata.uid,GENERATION:.metadata.generation",
        ],
    )
}

/// `offset` must reach past Holdfast's two snapshots into Kopiur's.
fn restore_old_snapshot(context: &Context, site: &Site<'_>) -> Result<()> {
    site.apply(&fixture(context, "restore.yaml", &[])?)?;
    site.wait_phase(NS, "kopiarestore/earlier", "Completed")?;
    site.wait_phase(NS, "pod/earlier", "Running")?;
    let expected = site.exec(NS, "photos", "sha256sum /data/[0-9]*")?;
    ensure!(
        site.exec(NS, "earlier", "sha256sum /data/*")? == expected,
        "the restored files differ"
    );
    Ok(())
}

/// Follows the guide's way back, up to starting Kopiur.
fn go_back(context: &Context, site: &Site<'_>, kopia: &Kopia<'_>) -> Result<()> {
    let before = site.recorded_ids(NS)?;
    let mut helm = sh::cmd(
        cluster::helm(&context.workspace)?,
        ["uninstall", "holdfast", "--wait", "-n", KOPIUR_NAMESPACE],
    );
    sh::run(
        "uninstall the chart",
        helm.env("KUBECONFIG", site.running.kubeconfig()),
    )?;
    site.kubectl(
        NS,
        &[
            "delete",
            "kopiamaint",
            "-A",
            "-l",
            "app.kubernetes.io/managed-by=holdfast",
        ],
    )?;
    for schedule in items(&site.get(NS, "kopiasched")?["items"]) {
        let patch = r#"{"metadata":{"finalizers":null}}"#;
        site.kubectl(
            NS,
            &["patch", "kopiasched", name(schedule), "--type=merge", "-p", patch],
        )?;
    }
    install_crds(site)?;
    ensure!(
        site.recorded_ids(NS)? == before && kopia.ids(|_| true)? == before,
        "going back lost a snapshot"
    );
    kopia
        .run(&["snapshot", "verify", "--verify-files-percent=100"])
        .map(drop)
}
