//! Tests that the operator publishes backup usage in ResourceQuota status on a real control plane.

use super::fixture::{COUNT, Fixture, MANAGER, SIZE};
use super::operator::{Tenant, USER};
use holdfast_api::names;
use holdfast_quota_core::amount;
use k8s_openapi::api::admissionregistration::v1::{
    ValidatingAdmissionPolicy, ValidatingAdmissionPolicyBinding,
};
use k8s_openapi::api::core::v1::ResourceQuota;
use kube::api::{Api, DeleteParams, Patch, PatchParams, WatchEvent, WatchParams};
use serde_json::{Value, json};
use std::time::{Duration, Instant};

async fn version(fixture: &Fixture) -> String {
    let quota = fixture.quotas().get("cap").await.expect("read");
    quota.metadata.resource_version.expect("a version")
}

/// Usage, including retained bytes, survives resyncs and recreation of the quota.
#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_survives_resyncs_and_quota_recreation() {
    let tenant = Tenant::new("returns").await;
    let hard = json!({ SIZE: "10Gi", COUNT: "100", "configmaps": "100" });
    tenant.fixture.quota("cap", hard.clone()).await;
    tenant.etcd("one", 48).await;
    tenant.etcd("two", 2).await;
    tenant
        .fixture
        .until("both to be counted", async || {
            tenant.fixture.used("cap").await.get(SIZE) == Some(&"50Mi".to_owned())
        })
        .await;
    tenant.delete_backup("one").await;
    tenant
        .until_states(&[
            ("Retained RetainedByDriver", 1),
            ("Attributed ReferencedByBackup", 1),
        ])
        .await;
    for _ in 0..3 {
        tenant.fixture.resync("cap").await;
        assert_eq!(tenant.fixture.used("cap").await[SIZE], "50Mi");
    }
    let quota = tenant.fixture.quotas().get("cap").await.expect("read");
    let fields = quota.metadata.managed_fields.expect("managed fields");
    let ours = fields
        .iter()
        .find(|entry| entry.manager.as_deref() == Some(MANAGER))
        .expect("ours");
    let used = &ours.fields_v1.as_ref().expect("fields").0["f:status"]["f:used"];
    assert_eq!(
        used.as_object().expect("used").len(),
        2,
        "Holdfast must own exactly its two keys: {used}"
    );

    tenant
        .fixture
        .quotas()
        .delete("cap", &DeleteParams::default())
        .await
        .expect("deleted");
    tenant.fixture.quota("cap", hard).await;
    tenant
        .fixture
        .until("usage to be published again", async || {
            tenant.fixture.used("cap").await.get(SIZE) == Some(&"50Mi".to_owned())
        })
        .await;
    assert_eq!(tenant.fixture.used("cap").await[COUNT], "2");
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn usage_follows_keys_removed_from_and_added_to_spec_hard() {
    let tenant = Tenant::new("leaves").await;
    tenant.quota().await;
    tenant.etcd("one", 3).await;
    tenant.until_used("3Mi", "1").await;
    tenant.fixture.merge_hard("cap", json!({ SIZE: null })).await;
    tenant.fixture.until_used("cap", &[(COUNT, "1")]).await;
    tenant.etcd("two", 4).await;
    tenant.fixture.until_used("cap", &[(COUNT, "2")]).await;
    tenant.fixture.merge_hard("cap", json!({ SIZE: "1Gi" })).await;
    tenant.until_used("7Mi", "2").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn usage_is_published_to_every_unscoped_quota() {
    let tenant = Tenant::new("several").await;
    tenant.fixture.quota("large", json!({ SIZE: "10Gi" })).await;
    tenant
        .fixture
        .quota("small", json!({ SIZE: "4Gi", "pods": "1" }))
        .await;
    tenant
        .fixture
        .try_quota(
            "scoped",
            json!({ "hard": { SIZE: "1Gi", "pods": "10" }, "scopes": ["BestEffort"] }),
        )
        .await
        .expect("accepted");
    tenant.etcd("one", 5 << 10).await;
    tenant.fixture.until_used("large", &[(SIZE, "5Gi")]).await;
    tenant
        .fixture
        .until_used("small", &[(SIZE, "5Gi"), ("pods", "0")])
        .await;
    tenant
        .fixture
        .until("the warning about the scoped quota", async || {
            !tenant.events("InvalidQuota").await.is_empty()
        })
        .await;
    assert!(!tenant.fixture.used("scoped").await.contains_key(SIZE));
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn equal_quantity_is_not_rewritten() {
    let tenant = Tenant::new("spelling").await;
    tenant.quota().await;
    tenant.etcd("one", 1 << 10).await;
    tenant.until_used("1Gi", "1").await;
    tenant
        .fixture
        .merge_status("cap", json!({ "used": { SIZE: "1073741824" } }))
        .await;
    let before = version(&tenant.fixture).await;
    // Force a reconcile.
    tenant.operator.ctx().queue_publish(tenant.namespace().to_owned());
    tokio::time::sleep(Duration::from_secs(4)).await;
    assert_eq!(version(&tenant.fixture).await, before);
    assert_eq!(tenant.fixture.used("cap").await[SIZE], "1073741824");
    tenant.end().await;
}

#[tokio::test]
#[ignore = "slow, needs control-plane"]
async fn usage_is_published_across_controller_manager_restart() {
    let tenant = Tenant::new("kcm").await;
    let _guard = tenant.fixture.controller_manager().await;
    tenant.quota().await;
    tenant.etcd("one", 1).await;
    tenant.until_used("1Mi", "1").await;
    tenant
        .fixture
        .program("restart", super::fixture::CONTROLLER_MANAGER)
        .await;
    tenant.etcd("two", 1).await;
    tenant.until_used("2Mi", "2").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn manual_status_edit_is_reverted_with_event() {
    let tenant = Tenant::new("hand").await;
    tenant.quota().await;
    tenant.etcd("one", 3).await;
    tenant.until_used("3Mi", "1").await;
    // The way `kubectl edit --subresource=status` does it: another manager takes the field.
    tenant
        .fixture
        .merge_status("cap", json!({ "used": { SIZE: "1Gi" } }))
        .await;
    tenant.until_used("3Mi", "1").await;
    tenant
        .fixture
        .until("the event", async || {
            !tenant.events("QuotaUsageOverwritten").await.is_empty()
        })
        .await;
    let note = &tenant.events("QuotaUsageOverwritten").await[0];
    assert!(
        note.contains("backups.cozystack.io/size was reset from 1Gi to 3Mi"),
        "{note}"
    );
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn misconfigured_keys_get_one_warning_each() {
    let tenant = Tenant::new("misspelt").await;
    let hard = json!({
        format!("requests.{SIZE}"): "20Gi",
        "count/backups.backups.cozystack.io": "5", "backups.cozystack.io/sise": "1Gi",
    });
    tenant
        .fixture
        .try_quota("cap", json!({ "hard": hard }))
        .await
        .expect("accepted");
    tenant
        .fixture
        .until("one event for each key", async || {
            tenant.events("InvalidQuota").await.len() == 3
        })
        .await;
    for _ in 0..3 {
        tenant.operator.ctx().queue_publish(tenant.namespace().to_owned());
        tokio::time::sleep(Duration::from_millis(1_500)).await;
    }
    let notes = tenant.events("InvalidQuota").await;
    assert_eq!(notes.len(), 3, "{notes:?}");
    for key in hard.as_object().expect("a map").keys() {
        assert!(notes.iter().any(|note| note.contains(key)), "{key}: {notes:?}");
    }
    assert!(
        !tenant
            .fixture
            .used("cap")
            .await
            .contains_key("backups.cozystack.io/sise")
    );
    tenant.end().await;
}

/// An artifact of unknown size is reported as such, not as empty.
#[tokio::test]
#[ignore = "needs control-plane"]
async fn breakdown_annotation_and_metrics_show_usage_components() {
    let tenant = Tenant::new("breakdown").await;
    tenant.quota().await;
    tenant.etcd("sized", 48).await;
    tenant.etcd("gone", 2).await;
    tenant.backup("unsized", "Altinity", None, None).await;
    tenant.until_used("50Mi", "3").await;
    tenant.delete_backup("gone").await;
    let breakdown = async || -> Value {
        let quota = tenant.fixture.quotas().get("cap").await.expect("read");
        let text = quota.metadata.annotations.unwrap_or_default();
        text.get(names::BREAKDOWN)
            .map_or(Value::Null, |text| serde_json::from_str(text).expect("JSON"))
    };
    tenant
        .fixture
        .until("the deleted Backup to be reported as retained", async || {
            breakdown().await["retained"] == json!(2 << 20)
        })
        .await;
    let parsed = breakdown().await;
    assert_eq!(
        (&parsed["attributed"], &parsed["unreported"]),
        (&json!(48 << 20), &json!(1)),
        "{parsed}"
    );
    let labels = format!("{{namespace=\"{}\"}}", tenant.namespace());
    let metric = |name: &str| {
        tenant
            .operator
            .metric(&format!("cozystack_backup_quota_{name}{labels}"))
    };
    assert_eq!(metric("attributed_bytes"), Some(f64::from(48 << 20)));
    assert_eq!(metric("retained_bytes"), Some(f64::from(2 << 20)));
    assert_eq!(metric("unreported_artifacts"), Some(1.0));
    assert_eq!(metric("limit_bytes"), Some(10.0 * f64::from(1 << 30)));
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn thousand_backups_cause_one_write_per_debounce_window() {
    let tenant = Tenant::new("thousand").await;
    tenant.quota().await;
    let quotas: Api<ResourceQuota> = tenant.fixture.quotas();
    let from = quotas
        .get("cap")
        .await
        .expect("read")
        .metadata
        .resource_version
        .expect("a version");
    let started = Instant::now();
    let create = async {
        for batch in 0..20 {
            let batch = (0..50).map(|n| {
                let name = format!("b-{batch}-{n}");
                let tenant = &tenant;
                async move { drop(tenant.etcd(&name, 1).await) }
            });
            futures::future::join_all(batch).await;
        }
    };
    let count = async {
        use futures::TryStreamExt as _;
        let params = WatchParams::default().fields("metadata.name=cap").timeout(290);
        let mut events = Box::pin(quotas.watch(&params, &from).await.expect("watched"));
        let mut values: Vec<String> = Vec::new();
        while let Some(event) = events.try_next().await.expect("an event") {
            let WatchEvent::Modified(quota) = event else {
                continue;
            };
            let used = quota.status.and_then(|status| status.used).unwrap_or_default();
            let Some(value) = used.get(COUNT) else { continue };
            if values.last() != Some(&value.0) {
                values.push(value.0.clone());
            }
            if amount::same(&value.0, "1000") {
                return values;
            }
        }
        panic!("the watch ended before all were counted: {values:?}");
    };
    let ((), values) = tokio::join!(create, count);
    let seconds = started.elapsed().as_secs_f64();
    println!(
        "1,000 Backups counted after {seconds:.1} s with {} writes: {values:?}",
        values.len()
    );
    #[allow(clippy::cast_precision_loss)]
    let writes = values.len() as f64;
    assert!(writes <= seconds + 2.0, "{writes} writes in {seconds:.1} s");
    tenant.until_used("1000Mi", "1k").await;
    tenant.end().await;
}

#[tokio::test]
#[ignore = "needs control-plane"]
async fn denied_status_write_emits_event_backs_off_and_recovers() {
    let tenant = Tenant::new("forbidden").await;
    tenant.quota().await;
    tenant.etcd("one", 1).await;
    tenant.until_used("1Mi", "1").await;
    let policy = format!("forbid-{}", tenant.namespace());
    forbid(&tenant, &policy).await;
    let rejected = format!(
        "cozystack_backup_quota_write_denied{{namespace=\"{}\",quota=\"cap\"}}",
        tenant.namespace()
    );
    tenant.etcd("two", 1).await;
    tenant
        .fixture
        .until("the ApiRequestRejected event", async || {
            !tenant.events("ApiRequestRejected").await.is_empty()
        })
        .await;
    assert_eq!(tenant.operator.metric(&rejected), Some(1.0));
    let before = version(&tenant.fixture).await;
    for n in 0..3 {
        tenant.etcd(&format!("more-{n}"), 1).await;
        tokio::time::sleep(Duration::from_millis(1_500)).await;
    }
    assert_eq!(
        tenant.events("ApiRequestRejected").await.len(),
        1,
        "reported only once"
    );
    assert_eq!(version(&tenant.fixture).await, before);
    let all = DeleteParams::default();
    let bindings: Api<ValidatingAdmissionPolicyBinding> = Api::all(tenant.fixture.client.clone());
    bindings.delete(&policy, &all).await.expect("deleted");
    let policies: Api<ValidatingAdmissionPolicy> = Api::all(tenant.fixture.client.clone());
    policies.delete(&policy, &all).await.expect("deleted");
    // Changing the limits ends the backoff. The policy's deletion takes a moment to propagate.
    let mut limit = 11;
    tenant
        .fixture
        .until("usage to be published again", async || {
            limit += 1;
            tenant
                .fixture
                .merge_hard("cap", json!({ SIZE: format!("{limit}Gi") }))
                .await;
            tokio::time::sleep(Duration::from_secs(2)).await;
            tenant.fixture.used("cap").await.get(SIZE) == Some(&"5Mi".to_owned())
        })
        .await;
    let drifted = tenant.events("QuotaUsageOverwritten").await;
    assert!(
        drifted.is_empty(),
        "a denied write must not be reported as drift: {drifted:?}"
    );
    tenant.end().await;
}

async fn forbid(tenant: &Tenant, name: &str) {
    let params = PatchParams::apply("tests").force();
    let policy = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicy",
        "metadata": { "name": name },
        "spec": {
            "failurePolicy": "Fail",
            "matchConstraints": { "resourceRules": [{
                "apiGroups": [""], "apiVersions": ["v1"], "operations": ["UPDATE"], "resources": ["resourcequotas/status"],
            }] },
            "validations": [{ "expression": "!request.userInfo.username.startsWith('holdfast')", "message": "hands off" }],
        },
    });
    let api: Api<ValidatingAdmissionPolicy> = Api::all(tenant.fixture.client.clone());
    api.patch(name, &params, &Patch::Apply(&policy))
        .await
        .expect("applied");
    let binding = json!({
        "apiVersion": "admissionregistration.k8s.io/v1", "kind": "ValidatingAdmissionPolicyBinding",
        "metadata": { "name": name },
        "spec": {
            "policyName": name, "validationActions": ["Deny"],
            "matchResources": { "namespaceSelector": {
                "matchLabels": { "kubernetes.io/metadata.name": tenant.namespace() },
            } },
        },
    });
    let api: Api<ValidatingAdmissionPolicyBinding> = Api::all(tenant.fixture.client.clone());
    api.patch(name, &params, &Patch::Apply(&binding))
        .await
        .expect("applied");
    let quotas: Api<ResourceQuota> = Api::namespaced(tenant.fixture.as_user(USER).await, tenant.namespace());
    let probe = PatchParams::default().dry_run();
    let patch = Patch::Merge(json!({ "metadata": { "annotations": { "probe": "1" } } }));
    tenant
        .fixture
        .until("the policy to take effect", async || {
            let response = quotas.patch_status("cap", &probe, &patch).await;
            response.is_err_and(|error| error.to_string().contains("hands off"))
        })
        .await;
}
