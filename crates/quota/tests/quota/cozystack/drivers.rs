//! Tests that the backups of Cozystack's `Kubernetes` and `Snapshot` drivers free their quota.

use super::Scenario;
use super::installation::{APPS, Type};
use super::operators::Driver;
use crate::fixture::{COUNT, SIZE};
use crate::operator::{install_crd, permissive};
use kube::api::{DeleteParams, Patch, PatchParams};
use serde_json::json;

const CRD: Type<'static> = ("apiextensions.k8s.io/v1", "CustomResourceDefinition");
const KAMAJI: &str = "kamaji.clastix.io/v1alpha1";
const SNAPSHOTS: &str = "snapshot.storage.k8s.io/v1";

impl Scenario {
    /// Installs a schemaless CRD, and returns its name.
    async fn fake(&self, (api_version, kind): Type<'_>, plural: &str, scope: &str) -> String {
        let (group, version) = api_version.split_once('/').expect("a group");
        let mut crd = permissive(group, version, kind, plural, scope);
        crd["metadata"]["annotations"] = json!({ "api-approved.kubernetes.io": "unapproved, a test" });
        install_crd(&self.cozystack.tenant.fixture.client, crd).await;
        format!("{plural}.{group}")
    }

    /// Waits for the Backup, which must then fill a limit of one.
    async fn until_full(&self, name: &str) {
        let tenant = &self.cozystack.tenant;
        let exists = async || tenant.backups().get(name).await.is_ok();
        tenant
            .fixture
            .until("Cozystack to create the Backup", exists)
            .await;
        tenant.until_recorded(name).await;
        self.until_used(COUNT, 1).await;
        self.webhook.until(false).await;
    }
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn backup_of_a_kubernetes_cluster_is_freed_with_its_data() {
    let test = Box::pin(Scenario::start(json!({ COUNT: "1", SIZE: "1Gi" }))).await;
    let (cozystack, namespace) = (&test.cozystack, test.namespace());
    test.fake((APPS, "Kubernetes"), "kuberneteses", "Namespaced")
        .await;
    test.fake(
        (KAMAJI, "TenantControlPlane"),
        "tenantcontrolplanes",
        "Namespaced",
    )
    .await;
    test.fake((KAMAJI, "DataStore"), "datastores", "Cluster").await;
    test.fake(
        ("cdi.kubevirt.io/v1beta1", "DataVolume"),
        "datavolumes",
        "Namespaced",
    )
    .await;
    let store = json!({ "spec": { "endpoints": ["127.0.0.1:1"] } });
    cozystack.apply((KAMAJI, "DataStore"), "", "etcd", store).await;
    let plane = json!({ "spec": { "dataStore": "etcd", "dataStoreSchema": "cluster" } });
    cozystack
        .apply(
            (KAMAJI, "TenantControlPlane"),
            namespace,
            "kubernetes-my-kubernetes",
            plane,
        )
        .await;
    cozystack
        .apply(
            (APPS, "Kubernetes"),
            namespace,
            "my-kubernetes",
            json!({ "spec": {} }),
        )
        .await;

    // The driver dumps etcd with a pod, and then has Velero back up the rest.
    let [dump, velero] = ["Job", "Velero"].map(|like| Driver {
        application: "Kubernetes",
        ..*Driver::of(like)
    });
    test.submit(&velero, "cluster").await.expect("admitted");
    dump.complete(cozystack, &test.bucket, "cluster").await;
    velero.complete(cozystack, &test.bucket, "cluster").await;
    test.until_full("cluster").await;
    test.assert_charged("dump and Velero backup", 1).await;

    cozystack.delete_backups(namespace).await;
    test.list().await;
    test.assert_charged("Backup deleted, data kept", 1).await;

    test.delete_data("").await;
    test.list().await;
    test.assert_charged("data deleted", 0).await;
    test.webhook.until(true).await;
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn local_snapshot_is_charged_only_while_its_backup_exists() {
    let test = Box::pin(Scenario::start(json!({ COUNT: "1", SIZE: "1Gi" }))).await;
    let (cozystack, namespace) = (&test.cozystack, test.namespace());
    let crds = [
        test.fake((SNAPSHOTS, "VolumeSnapshot"), "volumesnapshots", "Namespaced")
            .await,
        test.fake(
            (SNAPSHOTS, "VolumeSnapshotClass"),
            "volumesnapshotclasses",
            "Cluster",
        )
        .await,
    ];
    let class = json!({ "driver": "example.org", "deletionPolicy": "Delete" });
    cozystack
        .apply((SNAPSHOTS, "VolumeSnapshotClass"), "", "local", class)
        .await;
    let class = json!({ "provisioner": "example.org" });
    cozystack
        .apply(("storage.k8s.io/v1", "StorageClass"), "", "cozystack", class)
        .await;
    let resources = json!({ "requests": { "storage": "1Gi" } });
    let pvc = json!({ "spec": { "storageClassName": "cozystack", "accessModes": ["ReadWriteOnce"], "resources": resources } });
    cozystack
        .apply(
            ("v1", "PersistentVolumeClaim"),
            namespace,
            "vm-disk-my-vmdisk",
            pvc,
        )
        .await;

    let driver = Driver {
        strategy: "Snapshot",
        run: (SNAPSHOTS, "VolumeSnapshot"),
        ..*Driver::of("Velero")
    };
    test.submit(&driver, "local").await.expect("admitted");
    driver.started(cozystack, "local").await;
    let snapshots = cozystack.api(driver.run, namespace).await;
    let ready = Patch::Merge(json!({ "status": { "readyToUse": true } }));
    snapshots
        .patch("local", &PatchParams::default(), &ready)
        .await
        .expect("ready");
    test.until_full("local").await;

    cozystack.delete_backups(namespace).await;
    assert!(snapshots.get_opt("local").await.expect("read").is_none());
    test.until_used(COUNT, 0).await;
    test.webhook.until(true).await;

    for name in crds {
        cozystack
            .api(CRD, "")
            .await
            .delete(&name, &DeleteParams::default())
            .await
            .expect("deleted");
    }
    test.end().await;
}
