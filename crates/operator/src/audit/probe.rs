//! Registers the audit webhook, but only while the API server reaches it promptly. A slow webhook delays each deletion,
//! so too few would be pending at once for the threshold to hold them (`docs/design/deletion.md#who-deleted`).
//!
//! The chart's ValidatingWebhookConfiguration has no webhooks, so a GitOps controller finds nothing to revert. The operator
//! adds one that matches only its own probe, and a second one while the probes succeed.

use super::webhook::Webhook;
use super::{APPROVALS, FLAGS};
use crate::settings::Settings;
use holdfast_api::names;
use holdfast_runtime::certs::{Certs, SERVICE};
use holdfast_runtime::leader::Leadership;
use holdfast_runtime::worker::wait_until_leader;
use holdfast_runtime::write::{WriteError, Writer};
use k8s_openapi::ByteString;
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::coordination::v1::Lease;
use kube::api::Patch;
use kube::{Api, Client};
use serde_json::{Value, json};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::time::{Instant, sleep, timeout};

/// At this delay for each request, 50 deletions still fit into the default quiet window.
const PROMPT: Duration = Duration::from_millis(200);
/// A busy moment delays one probe, whereas a bad route delays all.
const ATTEMPTS: usize = 3;
const MIN_RETRY: Duration = Duration::from_millis(250);
const MAX_RETRY: Duration = Duration::from_secs(10);
/// How long the probes fail before `doctor` reports it. The first ones precede the Service's endpoints.
const GRACE: Duration = Duration::from_secs(30);
const PATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the Lease that a probe pretends to create.
const PROBE: &str = "holdfast-audit-probe";
/// The port of the webhooks in the chart's Service.
const SERVICE_PORT: u16 = 9443;
/// The users who delete an object only because its owner was deleted.
const CASCADING_USERS: [&str; 3] = [
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
    "system:kube-controller-manager",
];

/// Probes the webhook and updates its configuration whenever this replica leads. Never returns.
pub async fn run(
    client: Client,
    settings: Settings,
    hook: Arc<Webhook>,
    certs: Certs,
    leadership: Leadership,
) {
    let writer = Writer::new(client.clone(), leadership.clone());
    let leases = Api::namespaced(client.clone(), &settings.namespace);
    let configurations: Api<ValidatingWebhookConfiguration> = Api::all(client);
    // A failure must be noticed before the quiet window of a wave that it delays has ended.
    let interval = Duration::from_secs(settings.batch_window_seconds.into()) / 3;

    loop {
        wait_until_leader(&leadership).await;
        // The previous leader left the webhook enabled, and did not answer it.
        hook.audit.was_slow(hook.clock.now());
        let mut applied = Value::Null;
        let mut is_enabled = false;
        let mut last_success = Instant::now();

        while leadership.is_leader() {
            let is_prompt = probe(&hook, &writer, &leases).await;
            if is_prompt {
                last_success = Instant::now();
            } else if is_enabled {
                hook.audit.was_slow(hook.clock.now());
            }

            let problem = (last_success.elapsed() > GRACE).then(|| problem(&settings));
            let desired = json!({
                "metadata": { "annotations": { names::AUDIT_PROBLEM: problem } },
                "webhooks": webhooks(&settings, &hook.path, &certs.bundle().unwrap_or_default(), is_prompt),
            });
            // A probe also fails if something has removed its webhook.
            if !is_prompt || desired != applied {
                let patch = Patch::Merge(desired.clone());
                let write =
                    writer.patch_unversioned(&configurations, names::AUDIT_WEBHOOK_CONFIGURATION, &patch);
                match timeout(PATCH_TIMEOUT, write).await {
                    Ok(Ok(_)) => {
                        if is_enabled != is_prompt || (problem.is_some() && desired != applied) {
                            tracing::info!(enabled = is_prompt, problem, "updated the audit webhook");
                        }
                        (applied, is_enabled) = (desired, is_prompt);
                    }
                    Ok(Err(error)) => {
                        is_enabled &= !matches!(error, WriteError::Gone);
                        tracing::warn!(%error, "cannot update the audit webhook; retrying");
                    }
                    Err(_) => tracing::warn!("timed out updating the audit webhook; retrying"),
                }
            }

            let retry = (last_success.elapsed() / 4).clamp(MIN_RETRY, MAX_RETRY);
            sleep(if is_enabled { interval } else { retry }).await;
        }
    }
}

/// Whether a dry run reaches the webhook through the API server, and returns promptly.
async fn probe(hook: &Webhook, writer: &Writer, leases: &Api<Lease>) -> bool {
    let mut lease = Lease::default();
    lease.metadata.name = Some(PROBE.to_owned());

    for _ in 0..ATTEMPTS {
        let (before, start) = (hook.probes.load(Ordering::Relaxed), Instant::now());
        // Cancelling the request sooner would also cancel a slow TLS handshake, which the next attempt need not repeat.
        let _ = timeout(5 * PROMPT, writer.create_dry_run(leases, &lease)).await;
        if start.elapsed() <= PROMPT && hook.probes.load(Ordering::Relaxed) != before {
            return true;
        }
    }
    false
}

fn problem(settings: &Settings) -> String {
    format!(
        "Holdfast does not record who deletes backups, because the API server does not reach the operator's TCP port {} \
         within {} ms. Allow that port in your firewall and NetworkPolicies, or set the Helm value deletions.audit=false. \
         Deletion protection works either way.",
        settings.server.webhook_addr.port(),
        PROMPT.as_millis()
    )
}

/// The webhook for probes and, if `is_enabled`, the one for users' requests.
fn webhooks(settings: &Settings, path: &str, bundle: &str, is_enabled: bool) -> Vec<Value> {
    let namespace = &settings.namespace;
    let address = settings.server.webhook_addr;
    // No Service leads to an operator that runs beside the API server.
    let mut client = if address.ip().is_loopback() {
        json!({ "url": format!("https://{address}{path}") })
    } else {
        json!({ "service": { "name": SERVICE, "namespace": namespace, "port": SERVICE_PORT, "path": path } })
    };
    client["caBundle"] = json!(ByteString(bundle.into()));

    let webhook = |name: &str, rules: Value, condition: String| {
        json!({
            "name": format!("{name}.audit.{}", names::GROUP), "clientConfig": client, "rules": rules,
            "matchConditions": [{ "name": "relevant", "expression": condition }],
            "admissionReviewVersions": ["v1"], "sideEffects": "NoneOnDryRun",
            "failurePolicy": "Ignore", "timeoutSeconds": 1,
        })
    };
    let rule = |group: &str, operations: &[&str], resources: &[&str]| json!({ "apiGroups": [group], "apiVersions": ["*"], "operations": operations, "resources": resources });

    let operator = format!(
        "system:serviceaccount:{namespace}:{}",
        names::OPERATOR_SERVICE_ACCOUNT
    );
    let is_probe = format!("request.dryRun && request.userInfo.username == '{operator}'");
    let mut probe = webhook(
        "probe",
        json!([rule("coordination.k8s.io", &["CREATE"], &["leases"])]),
        is_probe,
    );
    probe["namespaceSelector"] = json!({ "matchLabels": { "kubernetes.io/metadata.name": namespace } });

    let owners = [
        "snapshots",
        "snapshotpolicies",
        "repositories",
        "clusterrepositories",
    ];
    let rules = json!([
        rule(names::GROUP, &["DELETE", "UPDATE"], &owners),
        rule(names::GROUP, &["DELETE"], &["snapshotschedules"]),
        rule(
            names::GROUP,
            &["UPDATE"],
            &["deletedsnapshots", "restores", "repositoryreplications"]
        ),
        rule("", &["DELETE"], &["namespaces"]),
    ]);
    // Deleting an object that is already terminating reaches admission again.
    let is_request = format!(
        "!request.dryRun && !(request.userInfo.username in {}) && (request.operation == 'DELETE' \
         ? !has(oldObject.metadata.deletionTimestamp) \
         : {}.exists(key, object.metadata.?annotations[?key] != oldObject.metadata.?annotations[?key]))",
        json!([&CASCADING_USERS[..], &[&operator]].concat()),
        json!([&FLAGS[..], &APPROVALS].concat()),
    );

    let requests = is_enabled.then(|| webhook("requests", rules, is_request));
    std::iter::once(probe).chain(requests).collect()
}
