//! Tests backup quota against Cozystack's real controllers, default strategies and tenant chart, with SeaweedFS.
//!
//! `HOLDFAST_E2E_COZYSTACK` is a Cozystack source checkout and `HOLDFAST_E2E_COZYSTACK_CONTROLLERS`
//! is a command that runs its Plan, backup strategy and tenant quota controllers in the foreground against
//! `$KUBECONFIG`. Needs `helm` and `weed` in `PATH`.

mod drivers;
mod installation;
mod operators;
mod tenants;

use crate::fixture::{COUNT, Fixture, SIZE, rejection};
use crate::webhook::Webhook;
use futures::TryStreamExt;
use holdfast_api::ledger::BackupStore;
use holdfast_api::names;
use holdfast_devcluster::seaweed::{BUCKET, Seaweed};
use holdfast_quota_core::amount;
use installation::{BACKUPS, Cozystack, ROOT};
use jiff::Timestamp;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use object_store::aws::{AmazonS3, AmazonS3Builder};
use object_store::{ObjectMeta, ObjectStore, ObjectStoreExt};
use operators::{DRIVERS, Driver};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

const SECRET: &str = "test-secret";
/// The name of a child tenant.
const CHILD: &str = "dev";
/// The tenant's declared quota, and the share that Cozystack allocates to each namespace of the pool.
const DECLARED: &str = "tenant-quota";
const ALLOCATED: &str = "tenant-quota-allocated";

/// Waits until `spec.hard` or `status.used` of a quota has this value under the `limits.` alias of `key`.
async fn until_quota(fixture: &Fixture, name: &str, pointer: &str, key: &str, expected: i64) {
    let description = format!("{key} in {pointer} of {name} to be {expected}");
    fixture
        .until(&description, async || {
            let quota = json!(fixture.quotas().get_opt(name).await.expect("read"));
            let value = quota
                .pointer(pointer)
                .and_then(|values| values[format!("limits.{key}")].as_str());
            value.map(amount::units) == Some(Ok(expected))
        })
        .await;
}

/// A tenant with one application per driver, the admission webhook and the shared bucket.
struct Scenario {
    cozystack: Cozystack,
    webhook: Webhook,
    bucket: AmazonS3,
    endpoint: String,
    _server: Seaweed,
}

impl Scenario {
    /// `limits` is the Tenant's `resourceQuotas`.
    async fn start(limits: Value) -> Self {
        let cozystack = Box::pin(Cozystack::start(limits)).await;
        let server = Seaweed::start(SECRET);
        let endpoint = format!("http://{}", server.address);
        cozystack.install_strategies(&endpoint).await;
        operators::deploy(&cozystack).await;
        let keys = json!({ "stringData": { "accessKey": "key-id", "secretKey": SECRET } });
        cozystack.apply(("v1", "Secret"), ROOT, "bucket", keys).await;
        let namespace = cozystack.tenant.namespace();
        let webhook = Webhook::open(&cozystack.tenant, &[namespace, &format!("{namespace}-{CHILD}")]).await;
        webhook.until(true).await;
        let bucket = AmazonS3Builder::new()
            .with_endpoint(&endpoint)
            .with_allow_http(true)
            .with_bucket_name(BUCKET)
            .with_access_key_id("key-id")
            .with_secret_access_key(SECRET)
            .build()
            .expect("an S3 client");
        Self {
            cozystack,
            webhook,
            bucket,
            endpoint,
            _server: server,
        }
    }

    fn namespace(&self) -> &str {
        self.cozystack.tenant.namespace()
    }

    fn stores(&self) -> Api<BackupStore> {
        Api::all(self.cozystack.tenant.fixture.client.clone())
    }

    async fn submit(&self, driver: &Driver, name: &str) -> kube::Result<()> {
        self.webhook
            .submit_in(self.namespace(), driver.job(name), false)
            .await
            .map(drop)
    }

    async fn until_used(&self, key: &str, expected: i64) {
        until_quota(
            &self.cozystack.tenant.fixture,
            DECLARED,
            "/status/used",
            key,
            expected,
        )
        .await;
    }

    async fn set_limits(&self, count: &str, size: &str) {
        let name = self.namespace().trim_start_matches("tenant-");
        self.cozystack
            .apply_tenant(ROOT, name, json!({ COUNT: count, SIZE: size }))
            .await;
    }

    async fn objects(&self) -> Vec<ObjectMeta> {
        self.bucket.list(None).try_collect().await.expect("listed")
    }

    /// Deletes the objects whose keys contain `text`.
    async fn delete_data(&self, text: &str) {
        for object in self.objects().await {
            if object.location.as_ref().contains(text) {
                self.bucket.delete(&object.location).await.expect("deleted");
            }
        }
    }

    async fn end(self) {
        if self.stores().get_opt(BUCKET).await.expect("read").is_some() {
            self.stores()
                .delete(BUCKET, &DeleteParams::default())
                .await
                .expect("deleted");
        }
        self.webhook.close().await;
        self.cozystack.end().await;
    }

    /// Applies the BackupStore of the installation guide and waits for a new listing.
    async fn list(&self) {
        let now = Timestamp::now();
        let store = json!({
            "metadata": { "annotations": { names::LIST_REQUESTED_AT: now } },
            "spec": {
                "endpoint": self.endpoint, "bucket": BUCKET, "layout": { "preset": "Cozystack" },
                "credentials": { "name": "bucket", "namespace": ROOT },
            },
        });
        self.cozystack
            .apply((&format!("ledger.{BACKUPS}"), "BackupStore"), "", BUCKET, store)
            .await;
        self.cozystack
            .tenant
            .fixture
            .until("a listing", async || {
                let status = self
                    .stores()
                    .get(BUCKET)
                    .await
                    .expect("read")
                    .status
                    .unwrap_or_default();
                status
                    .last_complete_listing
                    .is_some_and(|listing| listing.started_at >= now)
            })
            .await;
    }

    /// Asserts that, after a listing, the tenant is charged exactly the bytes in the bucket.
    async fn assert_charged(&self, step: &str, count: i64) {
        self.list().await;
        let stored: u64 = self.objects().await.iter().map(|object| object.size).sum();
        let usage = self.cozystack.tenant.operator.ctx().usage(self.namespace());
        println!(
            "{step}: {stored} bytes stored, {} charged, count {}",
            usage.used_size(),
            usage.used_count()
        );
        self.until_used(SIZE, stored.try_into().expect("small")).await;
        self.until_used(COUNT, count).await;
    }

    async fn assert_rejected_by(&self, key: &str) {
        self.webhook.until(false).await;
        for driver in &DRIVERS {
            let (code, message) = rejection(self.submit(driver, "next").await);
            let expected = format!("exceeded quota: {DECLARED}, requested: limits.{key}");
            assert!(code == 403 && message.contains(&expected), "{code} {message}");
        }
    }

    /// Tries to get a free Velero backup by editing, then deleting, its running BackupJob.
    async fn abandon_run(&self) {
        let [.., velero] = &DRIVERS;
        self.submit(velero, "abandoned").await.expect("admitted");
        velero.started(&self.cozystack, "abandoned").await;
        let jobs = self.cozystack.tenant.jobs();
        let edit = Patch::Merge(json!({ "spec": { "applicationRef": { "kind": "Nonsense" } } }));
        let (_, message) = rejection(jobs.patch("abandoned", &PatchParams::default(), &edit).await);
        assert!(message.contains("cannot change after"), "{message}");
        jobs.delete("abandoned", &DeleteParams::default())
            .await
            .expect("deleted");
        velero.complete(&self.cozystack, &self.bucket, "abandoned").await;
    }
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn every_driver_is_charged_its_bytes_and_tenant_limits_reject_the_next_run() {
    let test = Box::pin(Scenario::start(json!({ COUNT: "8", SIZE: "1Gi" }))).await;
    for (driver, count) in DRIVERS.iter().zip(1..) {
        test.submit(driver, &driver.name()).await.expect("admitted");
        driver
            .complete(&test.cozystack, &test.bucket, &driver.name())
            .await;
        test.until_used(COUNT, count).await;
        test.cozystack
            .tenant
            .backups()
            .get(&driver.name())
            .await
            .expect("Cozystack created a Backup");
        test.assert_charged(driver.strategy, count).await;
    }
    test.assert_rejected_by(COUNT).await;

    test.set_limits("100", "64Mi").await;
    test.webhook.until(true).await;
    Box::pin(test.abandon_run()).await;
    test.until_used(COUNT, 9).await;
    test.assert_charged("BackupJob deleted while running", 9).await;
    test.assert_rejected_by(SIZE).await;

    test.delete_data("my-mariadb").await;
    test.delete_data("my-postgres").await;
    test.list().await;
    test.assert_charged("MariaDB and CNPG pruned", 7).await;
    test.webhook.until(true).await;

    test.cozystack.delete_backups(test.namespace()).await;
    test.list().await;
    test.assert_charged("Backups deleted, data kept", 7).await;

    test.delete_data("").await;
    test.list().await;
    // The preset does not cover Altinity and Job, whose data may be in another bucket.
    test.assert_charged("bucket emptied", 2).await;
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack"]
async fn child_usage_reduces_parent_allocation_within_a_minute() {
    let cozystack = Box::pin(Cozystack::start(json!({ SIZE: "10Gi" }))).await;
    let parent = &cozystack.tenant.fixture;
    let mut child = parent.clone();
    child.namespace.push_str("-dev");
    cozystack.apply_tenant(&parent.namespace, "dev", json!({})).await;
    for member in [parent, &child] {
        until_quota(member, ALLOCATED, "/spec/hard", SIZE, 10 << 30).await;
    }
    let webhook = Webhook::open(&cozystack.tenant, &[&parent.namespace]).await;
    for (name, size, used) in [("one", 4_i64 << 30, 4_i64 << 30), ("two", 6 << 30, 10 << 30)] {
        webhook.until(true).await;
        let backup = json!({
            "spec": {
                "applicationRef": { "kind": "Etcd", "name": "control" },
                "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": "Etcd", "name": "any" },
                "takenAt": Timestamp::now(),
            },
            "status": { "artifact": { "uri": cozystack.tenant.uri(name), "sizeBytes": size } },
        });
        cozystack
            .apply((BACKUPS, "Backup"), &child.namespace, name, backup)
            .await;
        until_quota(&child, ALLOCATED, "/status/used", SIZE, used).await;
        let published = Instant::now();
        until_quota(parent, ALLOCATED, "/spec/hard", SIZE, (10 << 30) - used).await;
        assert!(published.elapsed() <= Duration::from_secs(60));
    }
    webhook.until(false).await;
    let (_, message) = rejection(webhook.submit("next", false).await);
    assert!(
        message.contains(&format!("exceeded quota: {ALLOCATED}")),
        "{message}"
    );

    // Cozystack has a pool for each resource, so a quota on pods leaves the child in the pool for backups.
    cozystack
        .apply_tenant(&parent.namespace, "dev", json!({ "pods": "5" }))
        .await;
    until_quota(parent, ALLOCATED, "/spec/hard", SIZE, 0).await;
    webhook.until(false).await;
    cozystack.delete_backups(&child.namespace).await;
    child.end().await;
    webhook.close().await;
    cozystack.end().await;
}
