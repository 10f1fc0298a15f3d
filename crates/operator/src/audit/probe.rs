//! Registers the audit webhook, but only while it adds little to a request's time. A slow webhook delays each deletion,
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
use jiff::Timestamp;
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
/// How long the probes fail before `doctor` reports it, because the first ones precede the Service's endpoints. A webhook that
/// is only slow also stays enabled for this long.
const GRACE: Duration = Duration::from_secs(30);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The name of the Lease that a probe pretends to create.
const PROBE: &str = "holdfast-audit-probe";
/// The name of a Lease that no webhook matches. Its dry run takes the API server's own time.
const BASELINE: &str = "holdfast-audit-baseline";
/// The port of the webhooks in the chart's Service.
const SERVICE_PORT: u16 = 9443;
/// The users who delete an object only because its owner was deleted.
const CASCADING_USERS: [&str; 3] = [
    "system:serviceaccount:kube-system:generic-garbage-collector",
    "system:serviceaccount:kube-system:namespace-controller",
    "system:kube-controller-manager",
];

/// Why a probe failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Failure {
    /// The API server answered without having reached the webhook.
    Unreachable,
    /// The webhook added more than [`PROMPT`].
    Slow,
    /// The API server failed before it called the webhook.
    NoAnswer,
}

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
    let dry_run = |name: &str| {
        let (writer, leases, mut lease) = (&writer, &leases, Lease::default());
        lease.metadata.name = Some(name.to_owned());
        async move { writer.create_dry_run(leases, &lease).await.is_ok() }
    };
    // A failure must be noticed before the quiet window of a wave that it delays has ended.
    let interval = Duration::from_secs(settings.batch_window_seconds.into()) / 3;

    loop {
        wait_until_leader(&leadership).await;
        // The previous leader left the webhook enabled, and did not answer it.
        hook.audit.was_slow(hook.clock.now());
        let mut gap = Some(begin_gap(&hook, "a new leader has started"));
        let mut applied = Value::Null;
        let mut is_enabled = false;
        let mut last_success = Instant::now();

        while leadership.is_leader() {
            let failure = probe(&hook, &dry_run).await.err();
            if failure.is_none() {
                last_success = Instant::now();
            }
            let is_lasting = last_success.elapsed() > GRACE;
            let should_enable =
                failure.is_none_or(|failure| failure == Failure::Slow && is_enabled && !is_lasting);
            if is_enabled && failure.is_some() {
                hook.audit.postpone(hook.clock.now());
            }
            if is_enabled && let Some(failure) = failure.filter(|_| !should_enable) {
                hook.audit.was_slow(hook.clock.now());
                gap.get_or_insert_with(|| begin_gap(&hook, &failure.cause(&settings)));
            }

            let problem = failure
                .filter(|_| is_lasting)
                .map(|failure| failure.problem(&settings));
            let desired = json!({
                "metadata": { "annotations": { names::AUDIT_PROBLEM: problem } },
                "webhooks": webhooks(&settings, &hook.path, &certs.bundle().unwrap_or_default(), should_enable),
            });
            // A probe also fails if something has removed its webhook.
            if failure.is_some() || desired != applied {
                let patch = Patch::Merge(desired.clone());
                let write =
                    writer.patch_unversioned(&configurations, names::AUDIT_WEBHOOK_CONFIGURATION, &patch);
                match timeout(REQUEST_TIMEOUT, write).await {
                    Ok(Ok(_)) => {
                        if is_enabled != should_enable || (problem.is_some() && desired != applied) {
                            tracing::info!(enabled = should_enable, problem, "updated the audit webhook");
                        }
                        (applied, is_enabled) = (desired, should_enable);
                    }
                    Ok(Err(error)) => {
                        is_enabled &= !matches!(error, WriteError::Gone);
                        tracing::warn!(%error, "cannot update the audit webhook; retrying");
                    }
                    Err(_) => tracing::warn!("timed out updating the audit webhook; retrying"),
                }
            }

            if let Some(since) = gap.take_if(|_| is_enabled && failure.is_none()) {
                hook.audit.resume(hook.clock.now());
                tracing::info!(action = "gap-end", %since, "audit");
            }

            let retry = (last_success.elapsed() / 4).clamp(MIN_RETRY, MAX_RETRY);
            sleep(if is_enabled { interval } else { retry }).await;
        }
    }
}

/// Logs that requests are not recorded from now on, and returns the time.
fn begin_gap(hook: &Webhook, cause: &str) -> Timestamp {
    tracing::info!(action = "gap", cause, "audit");
    hook.clock.now()
}

/// Measures the delay that the webhook adds to a request. `dry_run` pretends to create a Lease, and says whether that succeeded.
async fn probe<F: Future<Output = bool>>(
    hook: &Webhook,
    dry_run: &impl Fn(&str) -> F,
) -> Result<(), Failure> {
    let timed = async |name| {
        let start = Instant::now();
        let has_succeeded = timeout(REQUEST_TIMEOUT, dry_run(name)).await == Ok(true);
        (start.elapsed(), has_succeeded)
    };

    // A busy API server delays each request by a different time, so only the fastest of each kind are compared.
    let (mut fastest, mut baseline, mut failure) = (Duration::MAX, REQUEST_TIMEOUT, Failure::NoAnswer);
    for _ in 0..ATTEMPTS {
        let before = hook.probes.load(Ordering::Relaxed);
        let (elapsed, has_succeeded) = timed(PROBE).await;
        if hook.probes.load(Ordering::Relaxed) != before {
            if elapsed <= PROMPT {
                return Ok(());
            }
            (fastest, failure) = (fastest.min(elapsed), Failure::Slow);
        } else if has_succeeded && failure != Failure::Slow {
            failure = Failure::Unreachable;
        }
        hook.audit.requests_are_slow();
        baseline = baseline.min(timed(BASELINE).await.0);
    }
    if fastest <= baseline + PROMPT {
        Ok(())
    } else {
        Err(failure)
    }
}

impl Failure {
    fn cause(self, settings: &Settings) -> String {
        let port = settings.server.webhook_addr.port();
        match self {
            Self::Unreachable => format!("the API server does not reach the operator's TCP port {port}"),
            Self::Slow => format!(
                "the audit webhook adds more than {} ms to each request",
                PROMPT.as_millis()
            ),
            Self::NoAnswer => "the API server rejects or does not answer the operator's probes".to_owned(),
        }
    }

    /// The message for `doctor`.
    fn problem(self, settings: &Settings) -> String {
        let remedy = match self {
            Self::Unreachable => "Allow that port in your firewall and NetworkPolicies",
            Self::Slow => "Give the operator more CPU, check its network",
            Self::NoAnswer => "Check that the operator can create Leases in its namespace",
        };
        format!(
            "Holdfast does not record who deletes backups, because {}. {remedy}, or set the Helm value \
             deletions.audit=false. Deletion protection works either way.",
            self.cause(settings)
        )
    }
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
    let is_probe =
        format!("request.dryRun && request.name == '{PROBE}' && request.userInfo.username == '{operator}'");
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::audit::Change;
    use holdfast_runtime::clock::Clock;
    use std::cell::RefCell;

    /// Probes an API server whose successive requests take these milliseconds. The webhook adds `delay`, or is unreachable.
    async fn probed(hook: &Webhook, times: &[u64], delay: Option<u64>) -> Result<(), Failure> {
        let times = RefCell::new(times.iter().cycle());
        let dry_run = |name: &str| {
            let (is_probe, time) = (name == PROBE, *times.borrow_mut().next().unwrap());
            async move {
                sleep(Duration::from_millis(time)).await;
                if is_probe {
                    hook.probes.fetch_add(delay.is_some().into(), Ordering::Relaxed);
                    sleep(Duration::from_millis(delay.unwrap_or(1000))).await;
                }
                true
            }
        };
        probe(hook, &dry_run).await
    }

    #[tokio::test(start_paused = true)]
    async fn only_the_webhooks_own_delay_counts() {
        let hook = Webhook::new(Arc::default(), Clock::system());
        for (times, delay, expected) in [
            (&[5][..], Some(5), Ok(())),
            (&[500], Some(5), Ok(())),
            (&[3000], Some(150), Ok(())),
            (&[2000, 400, 450, 900, 1500, 700], Some(5), Ok(())),
            (&[5], Some(300), Err(Failure::Slow)),
            (&[500], Some(300), Err(Failure::Slow)),
            // One slow baseline does not excuse the webhook.
            (&[5, 2000, 5, 5], Some(900), Err(Failure::Slow)),
            (&[5], None, Err(Failure::Unreachable)),
            (&[500], None, Err(Failure::Unreachable)),
            (&[60_000], Some(5), Err(Failure::NoAnswer)),
        ] {
            assert_eq!(probed(&hook, times, delay).await, expected, "{times:?} {delay:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn slow_requests_extend_only_a_wave_that_is_under_way_and_lose_no_user() {
        let hook = Webhook::new(Arc::default(), Clock::system());
        let (audit, now) = (&hook.audit, Timestamp::UNIX_EPOCH);
        probed(&hook, &[500], Some(5)).await.unwrap();
        audit.propose("uid", Change::Delete, "alice", now);
        probed(&hook, &[5], Some(5)).await.unwrap();
        assert_eq!(audit.slow_until(), Timestamp::MIN);

        probed(&hook, &[500], Some(5)).await.unwrap();
        assert_eq!(audit.slow_until(), now);
        let object = serde_json::from_value(json!({ "uid": "uid" })).unwrap();
        assert_eq!(
            audit.confirm(&object, true, now),
            [(Change::Delete, Some("alice".to_owned()))]
        );
    }
}
