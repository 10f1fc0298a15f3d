//! Tests the BackupStore controller against a real API server and an in-process S3 server.

use super::fixture::SIZE;
use super::operator::Tenant;
use super::scripted::Scripted;
use holdfast_api::ledger::BackupStore;
use holdfast_api::ledger::BackupStoreStatus;
use holdfast_api::{conditions, names};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::api::{Api, DeleteParams, Patch, PatchParams, PostParams};
use serde_json::json;
use std::path::PathBuf;
use tempfile::TempDir;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;

const MONGO: &str = "MongoDB";

/// The bucket, its server, and the BackupStore that describes the tenant's part of it.
struct TestStore<'a> {
    tenant: &'a Tenant,
    directory: TempDir,
    server: JoinHandle<()>,
    api: Api<BackupStore>,
}

impl<'a> TestStore<'a> {
    /// Serves a bucket that has objects with these names and sizes in bytes.
    async fn open(tenant: &'a Tenant, objects: &[(&str, usize)]) -> Self {
        let directory = tempfile::tempdir().expect("a directory");
        let prefix = Self::prefix(&directory, tenant);
        std::fs::create_dir_all(&prefix).expect("a bucket");
        for (name, bytes) in objects {
            std::fs::write(prefix.join(name), vec![1_u8; *bytes]).expect("written");
        }
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let endpoint = format!("http://{}", listener.local_addr().expect("an address"));
        let served = directory.path().to_owned();
        let server = tokio::spawn(async move {
            let ended = holdfast_testkit::s3::serve(listener, &served, "id", "secret").await;
            panic!("the server ended: {ended:?}");
        });
        let api = create_store(tenant, &endpoint).await;
        Self {
            tenant,
            directory,
            server,
            api,
        }
    }

    fn prefix(directory: &TempDir, tenant: &Tenant) -> PathBuf {
        directory
            .path()
            .join("shared-archive")
            .join(tenant.namespace())
            .join("control")
    }

    fn prune(&self, name: &str) {
        std::fs::remove_file(Self::prefix(&self.directory, self.tenant).join(name))
            .expect("the object exists");
    }

    async fn status(&self) -> BackupStoreStatus {
        let store = self.api.get(self.tenant.namespace()).await.expect("there");
        store.status.unwrap_or_default()
    }

    async fn until(
        &self,
        description: &str,
        predicate: impl Fn(&BackupStoreStatus) -> bool,
    ) -> BackupStoreStatus {
        self.tenant
            .fixture
            .until(description, async || predicate(&self.status().await))
            .await;
        self.status().await
    }

    async fn annotate(&self, key: &str, value: &str) {
        let patch = Patch::Merge(json!({ "metadata": { "annotations": { key: value } } }));
        let annotated = self
            .api
            .patch(self.tenant.namespace(), &PatchParams::default(), &patch)
            .await;
        annotated.expect("annotated");
    }

    async fn request_listing(&self) -> Timestamp {
        let requested = Timestamp::now();
        self.annotate(names::LIST_REQUESTED_AT, &requested.to_string())
            .await;
        requested
    }

    /// Requests a listing and waits until it completes.
    async fn list(&self) -> BackupStoreStatus {
        let requested = self.request_listing().await;
        self.until("the requested listing", |status| {
            let last = status.last_complete_listing.as_ref();
            last.is_some_and(|last| last.started_at >= requested)
        })
        .await
    }

    async fn close(self) {
        let gone = self
            .api
            .delete(self.tenant.namespace(), &DeleteParams::default())
            .await;
        gone.expect("deleted");
        self.server.abort();
    }
}

/// Creates a BackupStore and its credentials for the tenant's prefix.
async fn create_store(tenant: &Tenant, endpoint: &str) -> Api<BackupStore> {
    let namespace = tenant.namespace();
    let secrets: Api<Secret> = tenant.fixture.api();
    let secret = json!({
        "metadata": { "name": "keys" },
        "stringData": { "AWS_ACCESS_KEY_ID": "id", "AWS_SECRET_ACCESS_KEY": "secret" },
    });
    let secret: Secret = serde_json::from_value(secret).expect("a Secret");
    let created = secrets.create(&PostParams::default(), &secret).await;
    created.expect("created");
    let api: Api<BackupStore> = Api::all(tenant.fixture.client.clone());
    let store = json!({
        "metadata": { "name": namespace },
        "spec": {
            "bucket": "shared-archive", "prefix": format!("{namespace}/control/"), "endpoint": endpoint,
            "credentials": { "name": "keys", "namespace": namespace },
            "layout": { "path": "{artifact...}", "namespace": namespace },
        },
    });
    let store: BackupStore = serde_json::from_value(store).expect("a BackupStore");
    api.create(&PostParams::default(), &store).await.expect("created");
    api
}

fn is_ready(status: &BackupStoreStatus, expected: &str, reason: &str) -> bool {
    conditions::get(&status.conditions, conditions::READY)
        .is_some_and(|ready| ready.status == expected && ready.reason == reason)
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn listing_measures_backups_and_frees_deleted_data() {
    let tenant = Tenant::exclusive("stores").await;
    tenant.quota().await;
    for name in ["one", "two"] {
        tenant.backup(name, MONGO, Some(&tenant.uri(name)), None).await;
    }
    tenant.until_states(&[("Attributed ReferencedByBackup", 2)]).await;
    tenant.until_used("0", "2").await;
    let archive = TestStore::open(
        &tenant,
        &[("one.db", 1 << 20), ("two.db", 3 << 20), ("left-behind", 1 << 20)],
    )
    .await;
    tenant.until_used("5Mi", "2").await;
    let status = archive
        .until("the store to be listed", |status| {
            is_ready(status, "True", "Succeeded")
        })
        .await;
    assert_eq!(status.unaccounted, [], "the leftover object is charged");
    assert_eq!(status.versioned, None, "the server does not report versioning");
    let last = status.last_complete_listing.expect("one");
    assert_eq!((last.objects, last.bytes), (3, 5 << 20));

    // Data deleted directly is released only after two listings.
    tenant.delete_recorded_backup("one").await;
    archive.prune("one.db");
    archive.list().await;
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "5Mi");
    archive.list().await;
    tenant.until_used("4Mi", "1").await;

    // Most of the remaining bytes are freed in the same way.
    tenant.delete_recorded_backup("two").await;
    archive.prune("two.db");
    archive.list().await;
    archive.list().await;
    tenant.until_used("1Mi", "0").await;
    archive.close().await;
    tenant.operator.restart();
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn failed_listing_keeps_usage_and_reports_error() {
    let tenant = Tenant::exclusive("stores").await;
    tenant.quota().await;
    tenant.backup("one", MONGO, Some(&tenant.uri("one")), None).await;
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    tenant.until_used("0", "1").await;
    let archive = TestStore::open(&tenant, &[("one.db", 1 << 20)]).await;
    tenant.until_used("1Mi", "1").await;
    let before = archive
        .until("the store to be listed", |status| {
            is_ready(status, "True", "Succeeded")
        })
        .await;
    let secrets: Api<Secret> = tenant.fixture.api();
    let wrong = Patch::Merge(json!({ "stringData": { "AWS_SECRET_ACCESS_KEY": "hunter2" } }));
    let patched = secrets.patch("keys", &PatchParams::default(), &wrong).await;
    patched.expect("patched");
    archive.request_listing().await;
    let status = archive
        .until("the listing to fail", |status| {
            is_ready(status, "False", "OperationFailed")
        })
        .await;
    assert_eq!(status.failures, 1);
    assert_eq!(status.last_complete_listing, before.last_complete_listing);
    let error = status.last_error.expect("why");
    assert!(!error.contains("hunter2"), "{error}");
    secrets
        .delete("keys", &DeleteParams::default())
        .await
        .expect("deleted");
    archive.request_listing().await;
    let status = archive
        .until("the missing Secret to be reported", |status| {
            is_ready(status, "False", "MissingCredentialsSecret")
        })
        .await;
    assert!(status.last_error.expect("why").contains("/keys does not exist"));
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "1Mi");
    archive.close().await;
    tenant.operator.restart();
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn versioned_condition_follows_bucket_setting() {
    let tenant = Tenant::exclusive("versions").await;
    let server = Scripted::start(0, |_| String::new()).await;
    server.with(|script| script.versions(Some("Enabled")));
    let api = create_store(&tenant, &server.endpoint).await;
    let name = tenant.namespace();
    for (versioned, reason, expected) in [
        (Some(true), Some("BucketVersioningEnabled"), "listings do not see"),
        (Some(false), Some("AsExpected"), "no old versions"),
        (None, None, ""),
    ] {
        tenant
            .fixture
            .until(&format!("status.versioned to be {versioned:?}"), async || {
                let status = api.get(name).await.expect("there").status.unwrap_or_default();
                status.last_complete_listing.is_some() && status.versioned == versioned
            })
            .await;
        let status = api.get(name).await.expect("there").status.expect("a status");
        let condition = conditions::get(&status.conditions, "Versioned");
        assert_eq!(condition.map(|condition| condition.reason.as_str()), reason);
        assert_eq!(
            condition.map(|condition| condition.status == "True"),
            versioned,
            "{:?}",
            status.conditions
        );
        assert!(
            condition.is_none_or(|condition| condition.message.contains(expected)),
            "{condition:?}"
        );
        // Set the response for the next iteration.
        server.with(|script| match versioned {
            Some(true) => script.versions(None),
            Some(false) | None => script.forbid_versions(),
        });
        let again = Timestamp::now().to_string();
        let patch =
            Patch::Merge(json!({ "metadata": { "annotations": { names::LIST_REQUESTED_AT: again } } }));
        let requested = api.patch(name, &PatchParams::default(), &patch).await;
        requested.expect("asked");
    }
    api.delete(name, &DeleteParams::default()).await.expect("deleted");
    tenant.operator.restart();
    tenant.end().await;
}
