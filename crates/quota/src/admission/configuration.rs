//! Keeps the `caBundle` and the namespace selectors of the quota's ValidatingWebhookConfiguration current
//! (`docs/design/quota.md#operator-outages`).
//!
//! The configuration is compared when it, a limit or the leader changes, so a new limit costs one request.
//! Only the leader writes, and only when a value differs. A new CA is published well before it signs the
//! serving certificate (`holdfast_runtime::tls`), so rotation causes no failed requests.

use super::{AdmissionWebhook, QuotaSource};
use futures::StreamExt as _;
use holdfast_api::names;
use holdfast_quota_core::tenancy::Tenants;
use holdfast_runtime::certs::Certs;
use holdfast_runtime::write::{WriteError, Writer};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use kube::api::Patch;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt as _, watcher};
use kube::{Api, Client};
use serde_json::{Value, json};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How soon a failed update is retried, and a new CA is noticed. Without either, the timer causes no work.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The webhook for namespaces with a backup limit, which has the configured failure policy.
pub const LIMITED_WEBHOOK: &str = "quota.holdfast.backups.cozystack.io";
/// The webhook for all other namespaces, whose failures are ignored.
const UNLIMITED_WEBHOOK: &str = "unlimited.quota.holdfast.backups.cozystack.io";

/// Why the configuration could not be updated.
#[derive(Debug, thiserror::Error)]
enum SyncError {
    #[error("ValidatingWebhookConfiguration {0} not found: install the chart with quota.enforcement=true")]
    NotFound(&'static str),
    #[error(transparent)]
    Read(#[from] kube::Error),
    #[error(transparent)]
    Patch(#[from] serde_json::Error),
    #[error(transparent)]
    Write(#[from] WriteError),
}

/// Keeps the configuration current until `end`.
pub async fn publish(client: Client, certs: Certs, admission: Arc<AdmissionWebhook>, end: CancellationToken) {
    let leadership = &admission.leadership;
    let source = &admission.source;
    let writer = Writer::new(client.clone(), leadership.clone());
    let configurations: Api<ValidatingWebhookConfiguration> = Api::all(client);

    // A Helm upgrade may clear the bundle and the selectors at any time.
    let by_name =
        watcher::Config::default().fields(&format!("metadata.name={}", names::QUOTA_WEBHOOK_CONFIGURATION));
    let mut events = watcher(configurations.clone(), by_name).default_backoff().boxed();
    let mut limits = source.limit_changes();
    let mut role = leadership.changed();

    let mut observed: Option<ValidatingWebhookConfiguration> = None;
    // The bundle of the last successful comparison, unless something has changed since.
    let mut published: Option<Arc<str>> = None;
    let mut last_error: Option<String> = None;
    loop {
        tokio::select! {
            () = end.cancelled() => return,
            Some(event) = events.next() => {
                match event {
                    Ok(Event::InitApply(configuration) | Event::Apply(configuration)) => observed = Some(configuration),
                    Ok(Event::Init | Event::Delete(_)) | Err(_) => observed = None,
                    Ok(Event::InitDone) => {}
                }
                published = None;
            }
            Ok(()) = limits.changed() => published = None,
            Ok(()) = role.changed() => published = None,
            () = tokio::time::sleep(RETRY_INTERVAL) => {}
        }

        let bundle = certs.bundle().filter(|bundle| published.as_ref() != Some(bundle));
        if let Some(bundle) = bundle
            && leadership.is_leader()
        {
            let outcome = sync(
                &configurations,
                observed.as_ref(),
                bundle.as_bytes(),
                &**source,
                &writer,
            )
            .await;
            published = outcome.is_ok().then_some(bundle);

            let message = outcome.err().map(|error| error.to_string());
            if message != last_error
                && let Some(error) = message.as_deref()
            {
                tracing::warn!(error, "cannot update the configuration of the quota webhook");
            }
            last_error = message;
        }
    }
}

/// `observed` is the configuration as the watch last showed it. Without one, the configuration is read.
async fn sync(
    configurations: &Api<ValidatingWebhookConfiguration>,
    observed: Option<&ValidatingWebhookConfiguration>,
    bundle: &[u8],
    source: &dyn QuotaSource,
    writer: &Writer,
) -> Result<(), SyncError> {
    let name = names::QUOTA_WEBHOOK_CONFIGURATION;
    let configuration = match observed {
        Some(observed) => observed.clone(),
        None => configurations
            .get_opt(name)
            .await?
            .ok_or(SyncError::NotFound(name))?,
    };

    let tenants = source.is_synced().then(|| source.tenants());
    let patch = changes(&configuration, bundle, tenants.as_ref());

    if patch.is_empty() {
        return Ok(());
    }

    let patch: json_patch::Patch = serde_json::from_value(patch.into())?;
    writer
        .patch_unversioned(configurations, name, &Patch::Json(patch))
        .await?;
    tracing::info!("updated the configuration of the quota webhook");
    Ok(())
}

/// The JSON patch that brings the configuration up to date. Both selectors change in one request, so that every
/// namespace always has a webhook.
fn changes(
    configuration: &ValidatingWebhookConfiguration,
    bundle: &[u8],
    tenants: Option<&Tenants>,
) -> Vec<Value> {
    let webhooks = configuration.webhooks.as_deref().unwrap_or_default();
    let has_unlimited_webhook = webhooks.iter().any(|webhook| webhook.name == UNLIMITED_WEBHOOK);
    let limited: Option<Vec<&String>> = match tenants {
        Some(tenants) if has_unlimited_webhook => Some(
            tenants
                .live
                .iter()
                .filter(|name| tenants.is_limited(name))
                .collect(),
        ),
        _ => None,
    };

    let mut patch = Vec::new();
    for (index, webhook) in webhooks.iter().enumerate() {
        let mut set = |field: &str, current: Value, value: Value| {
            if current != value {
                patch.push(
                    json!({ "op": "test", "path": format!("/webhooks/{index}/name"), "value": webhook.name }),
                );
                patch.push(
                    json!({ "op": "add", "path": format!("/webhooks/{index}/{field}"), "value": value }),
                );
            }
        };

        let wanted = k8s_openapi::ByteString(bundle.to_vec());
        set(
            "clientConfig/caBundle",
            json!(webhook.client_config.ca_bundle),
            json!(wanted),
        );
        if let Some(limited) = &limited {
            set(
                "namespaceSelector",
                json!(webhook.namespace_selector),
                namespace_selector(&webhook.name, limited),
            );
        }
    }

    patch
}

/// Selects the `limited` namespaces for [`LIMITED_WEBHOOK`], and all other namespaces for the other webhook.
fn namespace_selector(webhook: &str, limited: &[&String]) -> Value {
    // The API server sets this label to the namespace's name, so a tenant cannot change it.
    let key = "kubernetes.io/metadata.name";
    let selects_limited = webhook == LIMITED_WEBHOOK;

    let expression = if limited.is_empty() {
        // `values` must not be empty.
        let operator = if selects_limited { "DoesNotExist" } else { "Exists" };
        json!({ "key": key, "operator": operator })
    } else {
        let operator = if selects_limited { "In" } else { "NotIn" };
        json!({ "key": key, "operator": operator, "values": limited })
    };

    json!({ "matchExpressions": [expression] })
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_quota_core::Dimension;
    use kube::core::{Selector, SelectorExt as _};
    use std::collections::{BTreeMap, BTreeSet};

    #[test]
    fn each_namespace_has_one_webhook_and_only_limited_ones_fail_closed() {
        let hook = |name| json!({ "name": name, "clientConfig": {}, "admissionReviewVersions": [], "sideEffects": "None" });
        let mut value = json!({ "webhooks": [hook(LIMITED_WEBHOOK), hook(UNLIMITED_WEBHOOK)] });
        let read =
            |value: &Value| serde_json::from_value::<ValidatingWebhookConfiguration>(value.clone()).unwrap();
        assert!(
            !json!(changes(&read(&value), b"ca", None))
                .to_string()
                .contains("Selector"),
            "not synced"
        );
        let names = ["other", "tenant-a", "tenant-a-b"];
        for has_limit in [true, false] {
            let limit = has_limit.then(|| ("tenant-a".to_owned(), BTreeSet::from([Dimension::Size])));
            let tenants = Tenants {
                live: Arc::new(names.map(str::to_owned).into()),
                limits: Arc::new(limit.into_iter().collect()),
            };
            let patch: json_patch::Patch =
                serde_json::from_value(changes(&read(&value), b"ca", Some(&tenants)).into()).unwrap();
            json_patch::patch(&mut value, &patch).unwrap();
            assert!(changes(&read(&value), b"ca", Some(&tenants)).is_empty());
            for name in names {
                let labels = BTreeMap::from([("kubernetes.io/metadata.name".to_owned(), name.to_owned())]);
                let matched: Vec<String> = read(&value)
                    .webhooks
                    .unwrap()
                    .into_iter()
                    .filter(|hook| {
                        Selector::try_from(hook.namespace_selector.clone().unwrap())
                            .unwrap()
                            .matches(&labels)
                    })
                    .map(|hook| hook.name)
                    .collect();
                let expected = if has_limit && name != "other" {
                    LIMITED_WEBHOOK
                } else {
                    UNLIMITED_WEBHOOK
                };
                assert_eq!(matched, [expected], "{name}");
            }
        }
    }
}
