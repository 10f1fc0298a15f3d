//! Deploys the S3 server and the fake Cozystack backup driver from `dev/crates/testkit` into the test cluster.

use anyhow::Result;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::rbac::v1::{ClusterRole, ClusterRoleBinding};
use kube::api::{Api, DeleteParams};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};
use serde_json::{Value, json};

use crate::objects::{USER, namespace};
use crate::wait::{Poll, TIMEOUT, until};
use crate::{Lab, pods, scenario};

/// The testkit image on the local cluster.
pub const IMAGE: &str = "localhost/holdfast-testkit:dev";
/// The image to use: of `HOLDFAST_E2E_TESTKIT_IMAGE`, else [`IMAGE`].
pub fn image() -> String {
    std::env::var("HOLDFAST_E2E_TESTKIT_IMAGE").unwrap_or_else(|_| IMAGE.to_owned())
}

pub const BUCKET: &str = "shared-archive";
/// The Secret with the S3 credentials.
pub const CREDENTIALS: &str = "archive-credentials";
/// BackupJob annotation that sets the archive size in bytes.
pub const BYTES: &str = "standin.holdfast/bytes";

/// A second name in the certificate of [`s3_behind_tls`], which the cluster's DNS does not resolve.
pub const EXTERNAL_HOST: &str = "s3.corp.test";

/// The port of the S3 server.
pub const PORT: u16 = 9000;

/// Starts the S3 server in a new namespace and returns its `host:port`. It accepts [`KEYS`].
pub async fn s3(lab: &Lab, name: &str) -> Result<String> {
    s3_with(lab, name, &[]).await
}

/// Like [`s3`], with TLS from a private CA. Also returns the CA certificate as PEM.
pub async fn s3_behind_tls(lab: &Lab, name: &str) -> Result<(String, String)> {
    let mut ca = CertificateParams::default();
    ca.distinguished_name.push(DnType::CommonName, "test CA");
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.key_usages = vec![KeyUsagePurpose::KeyCertSign];
    let ca_key = KeyPair::generate()?;
    let trusted = ca.self_signed(&ca_key)?.pem();
    let key = KeyPair::generate()?;
    let certificate = CertificateParams::new([host(name), EXTERNAL_HOST.to_owned()])?
        .signed_by(&key, &Issuer::new(ca, ca_key))?
        .pem();
    let tls = [("TLS_CERTIFICATE", certificate), ("TLS_KEY", key.serialize_pem())];
    Ok((s3_with(lab, name, &tls).await?, trusted))
}

/// Starts the S3 server with additional environment variables.
async fn s3_with(lab: &Lab, name: &str, variables: &[(&str, String)]) -> Result<String> {
    lab.create(namespace(name, "testkit")).await?;
    for mut object in archive(name, &image()) {
        if object["kind"] == "Secret" {
            for (key, value) in variables {
                object["stringData"][key] = json!(value);
            }
        }
        lab.create(object).await?;
    }
    wait_available(lab, name, "archive").await?;
    Ok(format!("{}:{PORT}", host(name)))
}

fn host(namespace: &str) -> String {
    format!("archive.{namespace}.svc")
}

/// The S3 access key id and secret key.
pub const KEYS: (&str, &str) = ("archive", "archive-secret");

async fn wait_available(lab: &Lab, namespace: &str, deployment: &str) -> Result<()> {
    let deployments: Api<Deployment> = lab.api(namespace);
    until(
        &format!("Deployment {deployment} to be available"),
        TIMEOUT,
        || async {
            let status = deployments.get(deployment).await?.status.unwrap_or_default();
            Ok(match status.available_replicas {
                Some(1..) => Poll::Ready(()),
                _ => Poll::Pending(format!("{status:?}")),
            })
        },
    )
    .await
}

/// A running S3 server and fake backup driver.
pub struct Fakes {
    /// The namespace of both Deployments.
    pub namespace: String,
    /// URL of the S3 server, for pods.
    pub endpoint: String,
    image: String,
}

impl Fakes {
    /// Starts the fake S3 server and backup driver in a new namespace and waits until they run.
    pub async fn start(lab: &Lab, name: &str, image: &str) -> Result<Self> {
        lab.create(namespace(name, "testkit")).await?;
        let endpoint = format!("http://{}:{PORT}", host(name));
        for object in objects(name, image, &endpoint) {
            lab.create(object).await?;
        }
        for deployment in ["archive", "driver"] {
            wait_available(lab, name, deployment).await?;
        }
        Ok(Self {
            namespace: name.to_owned(),
            endpoint,
            image: image.to_owned(),
        })
    }

    /// Deletes the objects under `path` directly from the bucket.
    pub async fn prune(&self, lab: &Lab, path: &str) -> Result<()> {
        let name = format!("prune-{}", scenario::suffix());
        let args = json!([
            "remove",
            format!("--endpoint={}", self.endpoint),
            format!("--bucket={BUCKET}"),
            path,
        ]);
        let job = json!({
            "apiVersion": "batch/v1", "kind": "Job",
            "metadata": { "name": name, "namespace": self.namespace },
            "spec": { "backoffLimit": 2, "template": {
                "spec": pod(&self.image, args, "default", "Never"),
            } },
        });
        pods::run(lab, job, TIMEOUT).await.map(drop)
    }

    /// Deletes the namespace and the driver's RBAC objects.
    pub async fn end(&self, lab: &Lab) -> Result<()> {
        let name = format!("{}-driver", self.namespace);
        let params = DeleteParams::default();
        let bindings: Api<ClusterRoleBinding> = Api::all(lab.client.clone());
        ignore_not_found(bindings.delete(&name, &params).await)?;
        let roles: Api<ClusterRole> = Api::all(lab.client.clone());
        ignore_not_found(roles.delete(&name, &params).await)?;
        scenario::remove_namespace(lab, &self.namespace).await
    }
}

fn ignore_not_found<T>(answer: kube::Result<T>) -> Result<()> {
    match answer {
        Ok(_) => Ok(()),
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// The S3 server.
fn archive(namespace: &str, image: &str) -> Vec<Value> {
    let metadata = |name: &str| json!({ "name": name, "namespace": namespace });
    let credentials = json!({
        "apiVersion": "v1", "kind": "Secret", "metadata": metadata(CREDENTIALS),
        "stringData": { "AWS_ACCESS_KEY_ID": KEYS.0, "AWS_SECRET_ACCESS_KEY": KEYS.1 },
    });
    let service = json!({
        "apiVersion": "v1", "kind": "Service", "metadata": metadata("archive"),
        "spec": { "selector": { "app": "archive" }, "ports": [{ "port": PORT }] },
    });
    let server = deployment(
        metadata("archive"),
        "archive",
        image,
        json!(["s3", "--folder=/archive", format!("--bucket={BUCKET}")]),
        "default",
    );
    vec![credentials, service, server]
}

fn objects(namespace: &str, image: &str, endpoint: &str) -> Vec<Value> {
    let metadata = |name: &str| json!({ "name": name, "namespace": namespace });
    let account = json!({ "apiVersion": "v1", "kind": "ServiceAccount", "metadata": metadata("driver") });
    let role = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRole",
        "metadata": { "name": format!("{namespace}-driver") },
        "rules": [
            { "apiGroups": ["backups.cozystack.io"], "resources": ["backupjobs", "backupclasses"],
              "verbs": ["get", "list", "watch"] },
            { "apiGroups": ["backups.cozystack.io"], "resources": ["backupjobs/status"], "verbs": ["patch"] },
            { "apiGroups": ["backups.cozystack.io"], "resources": ["backups"], "verbs": ["create"] },
        ],
    });
    let binding = json!({
        "apiVersion": "rbac.authorization.k8s.io/v1", "kind": "ClusterRoleBinding",
        "metadata": { "name": format!("{namespace}-driver") },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "ClusterRole",
                     "name": format!("{namespace}-driver") },
        "subjects": [{ "kind": "ServiceAccount", "name": "driver", "namespace": namespace }],
    });
    let driver = deployment(
        metadata("driver"),
        "driver",
        image,
        json!([
            "driver",
            format!("--endpoint={endpoint}"),
            format!("--bucket={BUCKET}")
        ]),
        "driver",
    );
    let mut all = archive(namespace, image);
    all.extend([account, role, binding, driver]);
    all
}

fn deployment(metadata: Value, app: &str, image: &str, args: Value, account: &str) -> Value {
    json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata,
        "spec": {
            "replicas": 1,
            "selector": { "matchLabels": { "app": app } },
            "template": {
                "metadata": { "labels": { "app": app } },
                "spec": pod(image, args, account, "Always"),
            },
        },
    })
}

fn pod(image: &str, args: Value, account: &str, restart: &str) -> Value {
    json!({
        "serviceAccountName": account,
        "restartPolicy": restart,
        "securityContext": {
            "runAsNonRoot": true, "runAsUser": USER, "runAsGroup": USER, "fsGroup": USER,
            "seccompProfile": { "type": "RuntimeDefault" },
        },
        "volumes": [{ "name": "archive", "emptyDir": {} }],
        "containers": [{
            "name": "main", "image": image, "imagePullPolicy": "IfNotPresent", "args": args,
            "envFrom": [{ "secretRef": { "name": CREDENTIALS } }],
            "volumeMounts": [{ "name": "archive", "mountPath": "/archive" }],
            "securityContext": {
                "allowPrivilegeEscalation": false, "capabilities": { "drop": ["ALL"] },
            },
        }],
    })
}
