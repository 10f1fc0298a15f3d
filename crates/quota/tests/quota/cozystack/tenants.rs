//! Tests that a Cozystack tenant is neither blocked without a cause nor charged less than it stores.

use super::installation::{BACKUPS, ROOT};
use super::operators::{self, Driver};
use super::{ALLOCATED, CHILD, Scenario};
use crate::fixture::{COUNT, SIZE, rejection};
use k8s_openapi::api::events::v1::Event;
use kube::api::{DeleteParams, ListParams};
use object_store::ObjectStore;
use object_store::memory::InMemory;
use serde_json::{Value, json};

const MIB: usize = 1 << 20;

fn ample_limits() -> Value {
    json!({ COUNT: "100", SIZE: "100Gi" })
}

impl Scenario {
    /// Waits until the webhook admits a BackupJob.
    async fn until_admitted(&self, driver: &Driver, name: &str) {
        let description = format!("BackupJob {name} to be admitted");
        self.cozystack
            .tenant
            .fixture
            .until(&description, async || self.submit(driver, name).await.is_ok())
            .await;
    }

    /// Takes a backup that writes `bytes` to `bucket`, and waits until its Backup is recorded.
    async fn back_up(&self, strategy: &str, name: &str, bucket: &dyn ObjectStore, bytes: usize) {
        let driver = Driver::of(strategy);
        let tenant = &self.cozystack.tenant;
        self.until_admitted(driver, name).await;
        driver
            .complete_with(&self.cozystack, bucket, name, [bytes, 0])
            .await;
        tenant
            .fixture
            .until("Cozystack to create the Backup", async || {
                tenant.backups().get(name).await.is_ok()
            })
            .await;
        tenant.until_recorded(name).await;
    }

    /// Makes the following steps act on another tenant. Returns the namespace of the previous one.
    fn switch_to(&mut self, namespace: String) -> String {
        std::mem::replace(&mut self.cozystack.tenant.fixture.namespace, namespace)
    }

    /// Creates a child tenant that shares this tenant's backup limits, and returns its namespace.
    async fn add_child(&self) -> String {
        self.cozystack
            .apply_tenant(self.namespace(), CHILD, json!({ "pods": "5" }))
            .await;
        format!("{}-{CHILD}", self.namespace())
    }

    async fn delete_tenant(&self) {
        self.cozystack.delete_backups(self.namespace()).await;
        self.cozystack.tenant.fixture.clone().end().await;
    }
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn backup_can_be_retried_after_its_stuck_job_is_deleted() {
    let test = Box::pin(Scenario::start(ample_limits())).await;
    let driver = Driver::of("Altinity");
    test.submit(driver, "stuck").await.expect("admitted");
    driver.started(&test.cozystack, "stuck").await;
    let (_, message) = rejection(test.submit(driver, "retry").await);
    assert!(message.contains("already running"), "{message}");
    let jobs = test.cozystack.tenant.jobs();
    jobs.delete("stuck", &DeleteParams::default())
        .await
        .expect("deleted");
    test.back_up("Altinity", "retry", &test.bucket, MIB).await;
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn deleting_most_data_or_a_child_tenant_frees_quota_without_approval() {
    let mut test = Box::pin(Scenario::start(ample_limits())).await;
    test.back_up("Etcd", "small", &test.bucket, MIB).await;
    test.back_up("Etcd", "large", &test.bucket, 10 * MIB).await;
    test.assert_charged("two backups", 2).await;
    test.cozystack.tenant.delete_recorded_backup("large").await;
    test.delete_data("large").await;
    test.list().await;
    test.assert_charged("the larger backup deleted", 1).await;

    let child = test.add_child().await;
    let parent = test.switch_to(child.clone());
    operators::deploy(&test.cozystack).await;
    test.back_up("Etcd", "of-child", &test.bucket, 10 * MIB).await;
    test.delete_tenant().await;
    test.switch_to(parent);
    let tenant = &test.cozystack.tenant;
    tenant
        .fixture
        .until("the child tenant to be gone", async || {
            tenant.operator.ctx().cache.namespace(&child).is_none()
        })
        .await;
    test.assert_charged("child deleted, data kept", 2).await;
    test.delete_data(&child).await;
    test.list().await;
    test.assert_charged("child's data deleted", 1).await;
    test.until_used(SIZE, 1 << 20).await;
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn clickhouse_backups_in_their_own_bucket_stay_counted() {
    let test = Box::pin(Scenario::start(ample_limits())).await;
    let own_bucket = InMemory::new();
    for name in ["one", "two"] {
        test.back_up("Altinity", name, &own_bucket, MIB).await;
    }
    for _ in 0..3 {
        test.list().await;
    }
    let usage = test.cozystack.tenant.operator.ctx().usage(test.namespace());
    assert_eq!(usage.used_count(), 2);
    test.until_used(COUNT, 2).await;
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn foundationdb_backups_with_one_name_are_charged_to_both_tenants() {
    let mut test = Box::pin(Scenario::start(ample_limits())).await;
    // The name of the BackupJob becomes the name of the directory, so other tests must not use it.
    let job = test.namespace().to_owned();
    test.back_up("FoundationDB", &job, &test.bucket, 12 * MIB).await;
    let second = format!("{}b", test.namespace());
    test.cozystack
        .apply_tenant(ROOT, second.trim_start_matches("tenant-"), ample_limits())
        .await;
    let first = test.switch_to(second.clone());
    operators::deploy(&test.cozystack).await;
    test.back_up("FoundationDB", &job, &test.bucket, 12 * MIB).await;
    for namespace in [&first, &second] {
        test.switch_to(namespace.clone());
        test.assert_charged(namespace, 1).await;
        test.until_used(SIZE, 12 << 20).await;
        let tenant = &test.cozystack.tenant;
        let metric = format!(r#"cozystack_backup_quota_shared_artifacts{{namespace="{namespace}"}}"#);
        tenant
            .fixture
            .until(&metric, async || {
                tenant.operator.metric(&metric).is_some_and(|value| value > 0.0)
            })
            .await;
    }
    test.delete_tenant().await;
    test.switch_to(first);
    test.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane, cozystack, weed"]
async fn tenant_at_its_limit_sees_the_cause_and_advice_that_it_can_follow() {
    let test = Box::pin(Scenario::start(json!({ SIZE: "10Mi" }))).await;
    let namespace = test.namespace();
    let child = test.add_child().await;
    test.back_up("Etcd", "large", &test.bucket, 12 * MIB + 313).await;
    test.until_used(SIZE, (12 << 20) + 313).await;

    let job = Driver::of("Etcd").job("next");
    let mut plan = json!({ "spec": job["spec"] });
    plan["spec"]["schedule"] = json!({ "type": "cron", "cron": "* * * * *" });
    test.cozystack
        .apply((BACKUPS, "Plan"), namespace, "often", plan)
        .await;
    let fixture = &test.cozystack.tenant.fixture;
    let warnings = ListParams::default().fields("type=Warning,regarding.kind=Plan");
    let warning = async || {
        fixture
            .api::<Event>()
            .list(&warnings)
            .await
            .expect("listed")
            .items
            .pop()?
            .note
    };
    fixture
        .until("a Warning event on the Plan", async || warning().await.is_some())
        .await;
    let (_, rejected) = rejection(test.webhook.submit_in(&child, job, false).await);
    // Cozystack gives the child what its parent leaves of the limit.
    assert!(
        rejected.contains(&format!("exceeded quota: {ALLOCATED}")),
        "{rejected}"
    );
    let message = warning().await.expect("an event");
    assert!(
        message.contains("size=12Mi, limited: ") && message.contains("size=10Mi"),
        "{message}"
    );

    let report = test.cozystack.quota_report(namespace).await;
    for expected in [
        "12.0 MiB 10.0 MiB",
        "The limit is reached",
        "my-etcd",
        "shorten the application's backup retention",
    ] {
        assert!(report.contains(expected), "{expected}: {report}");
    }
    let report = test.cozystack.quota_report(&child).await;
    assert!(report.contains("The limit is reached"), "{report}");
    test.end().await;
}
