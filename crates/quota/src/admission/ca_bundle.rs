//! Keeps the `caBundle` of the quota webhook's ValidatingWebhookConfiguration current.
//!
//! Only the leader writes, and only when the bundle differs. A new CA is published well before it signs the
//! serving certificate (`holdfast_runtime::tls`), so rotation causes no failed requests.

use holdfast_api::names;
use holdfast_runtime::certs::Certs;
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::write::Writer;
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use kube::api::Patch;
use kube::{Api, Client};
use serde_json::json;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// The polling interval. A Helm upgrade may clear the bundle at any time.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// Keeps the webhook's `caBundle` current until `end`.
pub async fn publish(client: Client, certs: Certs, leadership: Leadership, end: CancellationToken) {
    let writer = Writer::new(client.clone(), leadership.clone());
    let configurations: Api<ValidatingWebhookConfiguration> = Api::all(client);
    let mut last_error = String::new();
    loop {
        if let (Some(bundle), true) = (certs.bundle(), leadership.is_leader()) {
            let outcome = sync(&configurations, bundle.as_bytes(), &writer).await;
            let message = outcome.err().unwrap_or_default();
            if !message.is_empty() && message != last_error {
                tracing::warn!(error = message, "cannot update the caBundle of the quota webhook");
            }
            last_error = message;
        }
        tokio::select! {
            () = end.cancelled() => return,
            () = tokio::time::sleep(POLL_INTERVAL) => {}
        }
    }
}

async fn sync(
    configurations: &Api<ValidatingWebhookConfiguration>,
    bundle: &[u8],
    writer: &Writer,
) -> Result<(), String> {
    let Some(configuration) = configurations
        .get_opt(names::QUOTA_WEBHOOK_CONFIGURATION)
        .await
        .map_err(|error| error.to_string())?
    else {
        return Err(format!(
            "ValidatingWebhookConfiguration {} not found: install the chart with quota.enforcement=true",
            names::QUOTA_WEBHOOK_CONFIGURATION
        ));
    };
    let mut patch = Vec::new();
    for (index, webhook) in configuration.webhooks.iter().flatten().enumerate() {
        let known = webhook.client_config.ca_bundle.as_ref();
        if known.is_none_or(|known| known.0 != bundle) {
            patch.push(
                json!({ "op": "test", "path": format!("/webhooks/{index}/name"), "value": webhook.name }),
            );
            patch.push(json!({
                "op": "add",
                "path": format!("/webhooks/{index}/clientConfig/caBundle"),
                "value": k8s_openapi::ByteString(bundle.to_vec()),
            }));
        }
    }
    if patch.is_empty() {
        return Ok(());
    }
    let patch: json_patch::Patch = serde_json::from_value(patch.into()).map_err(|error| error.to_string())?;
    writer
        .patch_unversioned(
            configurations,
            names::QUOTA_WEBHOOK_CONFIGURATION,
            &Patch::Json(patch),
        )
        .await
        .map_err(|error| error.to_string())?;
    tracing::info!("updated the caBundle of the quota webhook");
    Ok(())
}
