//! Provides the namespaces, Secrets and storage that a Kopiur setup expects, and substitutes their addresses and
//! storage classes in its manifests.

use std::collections::BTreeSet;
use std::fs;

use anyhow::Result;
use holdfast_api::names;
use holdfast_e2e::objects;
use serde_json::{Value, json};

use super::setup::{Setup, namespace, visit};
use crate::drill::kopia::Kopia;
use crate::drill::s3::{self, S3};
use crate::drill::site::Site;
use crate::drill::{Context, name, text};
use crate::{deploy, sh};

/// The StorageClass and VolumeSnapshotClass of the local CSI driver.
pub const CLASS: &str = "holdfast-csi";
/// The drill replaces NFS volumes with PVCs. Pods that mount such a PVC share this GID, to imitate `all_squash`.
const EXPORT_GROUP: &str = "3000";

pub struct Environment<'a> {
    context: &'a Context,
    plain: S3,
    tls: S3,
}

impl<'a> Environment<'a> {
    pub fn start(context: &'a Context, site: &Site<'_>, setups: &[Setup]) -> Result<Self> {
        let plain = S3::start(context, false)?;
        let tls = S3::start(context, true)?;
        plain.expose(site)?;
        tls.expose(site)?;
        let selectors = setups
            .iter()
            .flat_map(|setup| &setup.objects)
            .filter_map(|o| o["spec"]["allowedNamespaces"]["selector"]["matchLabels"].as_object());
        let labels = Value::from_iter(selectors.flat_map(Clone::clone));
        let all: BTreeSet<String> = setups.iter().flat_map(Setup::namespaces).collect();
        site.apply(&Vec::from_iter(all.iter().map(|name| {
            json!({
                "apiVersion": "v1", "kind": "Namespace",
                "metadata": { "name": name, "labels": labels, "annotations": { names::PRIVILEGED_MOVERS: "true" } },
            })
        })))?;
        Ok(Self { context, plain, tls })
    }

    /// Returns the objects that the setup depends on, followed by its manifests. A repository that the manifests expect
    /// to exist is created with the kopia CLI.
    pub fn substitute(&self, setup: &Setup) -> Result<Vec<Value>> {
        let mut namespaces = setup.namespaces();
        namespaces.insert(deploy::NAMESPACE.to_owned());
        let mut provided = secrets(setup);
        let mut manifests = setup.objects.clone();
        for object in &mut manifests {
            visit(object, &mut |key, value| {
                if ["storageClassName", "volumeSnapshotClassName"].contains(&key) && value.is_string() {
                    *value = json!(CLASS);
                }
            });
            let name = name(object).to_owned();
            let exists = object["spec"]["create"]["enabled"] != true;
            for (path, exists) in [("/spec/backend/s3", exists), ("/spec/destination/s3", false)] {
                if let Some(bucket) = object.pointer_mut(path) {
                    provided.extend(self.bucket(&name, bucket, exists, &namespaces)?);
                }
            }
            if let Some(volume) = object.pointer_mut("/spec/backend/filesystem/volume") {
                *volume = json!({ "pvc": { "name": name } });
                provided.extend(self.export(&name, exists, &namespaces)?);
            }
        }
        Ok([provided, manifests].concat())
    }

    fn bucket(
        &self,
        name: &str,
        spec: &mut Value,
        exists: bool,
        namespaces: &BTreeSet<String>,
    ) -> Result<Vec<Value>> {
        let ca = spec.pointer("/tls/caBundleRef").cloned();
        let server = if ca.is_some() { &self.tls } else { &self.plain };
        (spec["endpoint"], spec["bucket"]) = (json!(server.endpoint()), json!(name));
        let mut location = server.bucket(name)?;
        location.push(format!("--prefix={}", text(&spec["prefix"])));
        if exists {
            Kopia::create(self.context, &location)?;
        }
        let Some(ca) = ca else {
            // A local address cannot have a publicly trusted certificate.
            spec["tls"] = json!({ "disableTls": true });
            return Ok(Vec::new());
        };
        Ok(Vec::from_iter(namespaces.iter().map(|namespace| {
            json!({
                "apiVersion": "v1", "kind": "ConfigMap",
                "metadata": { "name": ca["configMapName"], "namespace": namespace },
                "data": { ca["key"].as_str().unwrap_or("ca.crt"): server.certificate },
            })
        })))
    }

    /// Replaces an NFS export with one host directory, and a PV and a PVC for each namespace.
    fn export(&self, name: &str, exists: bool, namespaces: &BTreeSet<String>) -> Result<Vec<Value>> {
        let directory = self.context.scratch.path().join(name);
        fs::create_dir(&directory)?;
        if exists {
            Kopia::create(
                self.context,
                &["filesystem".to_owned(), format!("--path={}", directory.display())],
            )?;
        }
        let share = format!("chgrp -R {EXPORT_GROUP} . && chmod -R g+rwXs .");
        sh::run(
            "share the directory",
            sh::cmd("sh", ["-c", &share]).current_dir(&directory),
        )?;
        let volumes = namespaces.iter().flat_map(|namespace| {
            let volume = format!("{name}-{namespace}");
            let mut pvc = objects::pvc(namespace, name);
            pvc["spec"]["accessModes"] = json!(["ReadWriteMany"]);
            pvc["spec"]["storageClassName"] = json!("");
            pvc["spec"]["volumeName"] = json!(volume);
            let volume = json!({
                "apiVersion": "v1", "kind": "PersistentVolume",
                "metadata": { "name": volume, "annotations": { "pv.beta.kubernetes.io/gid": EXPORT_GROUP } },
                "spec": { "accessModes": ["ReadWriteMany"], "capacity": { "storage": "1Gi" }, "hostPath": { "path": directory } },
            });
            [volume, pvc]
        });
        Ok(volumes.collect())
    }
}

/// Creates each Secret where its references point, and where Jobs run without credential projection.
fn secrets(setup: &Setup) -> Vec<Value> {
    let mut names = BTreeSet::new();
    let mut keys = BTreeSet::new();
    let mut namespaces = BTreeSet::new();
    for object in &setup.objects {
        let runs_jobs = !["ClusterRepository", "SnapshotSchedule"].contains(&text(&object["kind"]));
        if runs_jobs && object["spec"]["credentialProjection"]["enabled"] != true {
            namespaces.insert(namespace(object).to_owned());
        }
        visit(&mut object.clone(), &mut |key, reference| {
            if ["secretRef", "passwordSecretRef"].contains(&key) {
                names.insert(text(&reference["name"]).to_owned());
                namespaces.extend(reference["namespace"].as_str().map(str::to_owned));
                keys.extend(
                    ["key", "usernameKey", "passwordKey"]
                        .iter()
                        .filter_map(|key| reference[key].as_str().map(str::to_owned)),
                );
            }
        });
    }
    let mut secrets: Vec<Value> = namespaces
        .iter()
        .flat_map(|ns| names.iter().map(|name| s3::secret(ns, name)))
        .collect();
    for secret in &mut secrets {
        keys.iter()
            .for_each(|key| secret["stringData"][key] = json!(objects::PASSWORD));
    }
    secrets
}
