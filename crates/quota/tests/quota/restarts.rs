//! Tests that quota accounting recovers from operator downtime, partial writes and lost Artifact objects.

use super::fixture::SIZE;
use super::operator::Tenant;
use holdfast_api::{Artifact, names};
use k8s_openapi::api::core::v1::ConfigMap;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::ObjectMeta;
use kube::api::{Api, DeleteParams, ListParams, PostParams};
use std::time::Duration;

#[tokio::test]
#[ignore = "needs control-plane"]
async fn changes_during_downtime_are_reconciled() {
    let tenant = Tenant::exclusive("down").await;
    tenant.quota().await;
    tenant.etcd("stays", 1).await;
    tenant.etcd("goes", 2).await;
    tenant.job("run").await;
    tenant
        .until_states(&[("Attributed ReferencedByBackup", 2), ("InFlight Admitted", 1)])
        .await;
    tenant.until_used("3Mi", "2").await;
    tenant.operator.stop();
    tenant.delete_backup("goes").await;
    tenant.etcd("comes", 4).await;
    tenant
        .jobs()
        .delete("run", &DeleteParams::default())
        .await
        .expect("deleted");
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "3Mi");
    tenant.operator.start();
    tenant
        .until_states(&[
            ("Attributed ReferencedByBackup", 2),
            ("InFlight JobDeleted", 1),
            ("Retained RetainedByDriver", 1),
        ])
        .await;
    tenant.until_used("7Mi", "3").await;
    tenant.end().await;
}

/// Simulates a crash between creating an Artifact and writing its status.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn missing_artifact_status_is_rebuilt_from_backup() {
    let tenant = Tenant::exclusive("halfway").await;
    tenant.quota().await;
    tenant.etcd("one", 3).await;
    tenant.until_used("3Mi", "1").await;
    tenant.operator.stop();
    let records: Api<Artifact> = Api::all(tenant.fixture.client.clone());
    let mut record = tenant.records().await.remove(0);
    let name = record.metadata.name.clone().expect("a name");
    records
        .delete(&name, &DeleteParams::default())
        .await
        .expect("deleted");
    record.metadata = ObjectMeta {
        name: Some(name),
        labels: record.metadata.labels,
        ..ObjectMeta::default()
    };
    record.status = None;
    records
        .create(&PostParams::default(), &record)
        .await
        .expect("created");
    tenant.operator.start();
    tenant
        .fixture
        .until("its status to be written", async || {
            tenant.records().await.iter().any(|record| {
                record
                    .status
                    .as_ref()
                    .is_some_and(|status| status.capabilities.is_some() && status.size_bytes == Some(3 << 20))
            })
        })
        .await;
    tenant.delete_backup("one").await;
    tenant.until_states(&[("Retained RetainedByDriver", 1)]).await;
    tenant.end().await;
}

/// Existing Backups are recorded again, but retained usage is lost.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn lost_ledger_is_rebuilt_and_reported() {
    let tenant = Tenant::exclusive("lost").await;
    tenant.quota().await;
    tenant.etcd("lives", 1).await;
    tenant.etcd("retained", 2).await;
    tenant.until_used("3Mi", "2").await;
    tenant.delete_backup("retained").await;
    tenant
        .until_states(&[
            ("Attributed ReferencedByBackup", 1),
            ("Retained RetainedByDriver", 1),
        ])
        .await;
    let markers: Api<ConfigMap> = Api::namespaced(tenant.fixture.client.clone(), names::OPERATOR_NAMESPACE);
    tenant
        .fixture
        .until("the marker to count the records", async || {
            let marker = markers.get_opt(names::LEDGER_MARKER).await.expect("read");
            marker
                .and_then(|marker| marker.data)
                .is_some_and(|data| !data["value"].contains("\"records\":0,"))
        })
        .await;
    tenant.operator.stop();
    let records: Api<Artifact> = Api::all(tenant.fixture.client.clone());
    records
        .delete_collection(&DeleteParams::default(), &ListParams::default())
        .await
        .expect("deleted");
    tenant
        .fixture
        .until("the Artifacts to be deleted", async || {
            tenant.records().await.is_empty()
        })
        .await;
    tenant.operator.start();
    tenant.until_states(&[("Attributed ReferencedByBackup", 1)]).await;
    tenant.until_used("1Mi", "1").await;
    assert_eq!(
        tenant
            .operator
            .metric("cozystack_backup_quota_ledger_rebuilt_total"),
        Some(1.0)
    );
    let events: Api<k8s_openapi::api::events::v1::Event> =
        Api::namespaced(tenant.fixture.client.clone(), names::OPERATOR_NAMESPACE);
    let listed = events.list(&ListParams::default()).await.expect("listed");
    assert!(
        listed
            .items
            .iter()
            .any(|event| event.reason.as_deref() == Some("LedgerIncomplete"))
    );
    tenant.end().await;
}
