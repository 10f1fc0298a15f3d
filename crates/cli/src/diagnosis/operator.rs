//! Finds out whether the operator is running, because the statuses that a stopped one has left can look healthy.

use anyhow::Result;
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::admissionregistration::v1::ValidatingWebhookConfiguration;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::coordination::v1::{Lease, LeaseSpec};
use k8s_openapi::api::core::v1::Event;
use kube::api::{Api, ListParams};

use crate::client::clock;
use crate::client::connect::{Connection, list_matching, scoped};
use crate::client::operator::{DEPLOYMENT, enforces_quota, is_paused};
use crate::client::{failure, objects};

/// How far this computer's clock may be ahead of the cluster's.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(2);

/// The flag that says where the operator is installed.
#[derive(Debug, Clone, clap::Args)]
pub struct OperatorArgs {
    /// Namespace of the operator.
    #[arg(long, value_name = "NAMESPACE", default_value = names::OPERATOR_NAMESPACE)]
    pub operator_namespace: String,
}

/// Whether the operator keeps statuses up to date.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Liveness {
    Running,
    Stopped,
    /// The user can read neither the Deployment nor the leader's Lease.
    Unknown,
}

/// What the user can see of the operator.
#[derive(Debug)]
pub struct Operator {
    pub namespace: String,
    /// `None` until [`Self::read`].
    pub liveness: Option<Liveness>,
    /// The Helm value `deletions.paused`, if the Deployment is readable.
    pub pauses_deletions: bool,
    /// The Helm value `quota.enforcement`, if the Deployment is readable.
    pub enforces_quota: Option<bool>,
    /// The CronJob of the Helm values `autoProtect`, if it exists and is readable.
    pub auto_protect: Option<Box<CronJob>>,
    /// The message of the latest recent event about a refused scrape, if events are readable.
    pub refused_scrape: Option<String>,
    /// Why the operator has disabled its audit webhook, if the webhook's configuration is readable.
    pub audit_problem: Option<String>,
}

impl Default for Operator {
    fn default() -> Self {
        Self {
            namespace: names::OPERATOR_NAMESPACE.to_owned(),
            liveness: None,
            pauses_deletions: false,
            enforces_quota: None,
            auto_protect: None,
            refused_scrape: None,
            audit_problem: None,
        }
    }
}

impl Operator {
    /// Gets the Deployment, the CronJob and the leader's Lease in `namespace`. By default, every user may get the Lease.
    ///
    /// # Errors
    /// If a request fails for another reason than a missing permission.
    pub async fn read(connection: &Connection, namespace: &str) -> Result<Self> {
        let connection = connection.in_namespace(namespace);
        let deployment = if_permitted(objects::find::<Deployment>(&connection, DEPLOYMENT).await)?;
        let lease = if_permitted(objects::find::<Lease>(&connection, names::LEADER_LEASE).await)?;
        let auto_protect =
            if_permitted(objects::find::<CronJob>(&connection, names::AUTO_PROTECT_CRON_JOB).await)?;

        let has_replica = deployment
            .as_ref()
            .map(|found| found.as_ref().is_some_and(has_available_replica));

        let deployment = deployment.flatten();
        Ok(Self {
            namespace: namespace.to_owned(),
            liveness: Some(liveness(has_replica, lease.flatten(), clock::now())),
            pauses_deletions: deployment.as_ref().is_some_and(is_paused),
            enforces_quota: deployment.as_ref().map(enforces_quota),
            auto_protect: auto_protect.flatten().map(Box::new),
            refused_scrape: refused_scrape(&connection).await,
            audit_problem: audit_problem(&connection).await,
        })
    }

    /// Whether the statuses that the operator writes may be out of date.
    pub fn may_be_stopped(&self) -> bool {
        matches!(self.liveness, Some(Liveness::Stopped | Liveness::Unknown))
    }
}

/// Scrapes that are still refused cause an event every five minutes.
async fn refused_scrape(connection: &Connection) -> Option<String> {
    let api = scoped::<Event>(connection, Some(&connection.namespace));
    let params = ListParams::default().fields(&format!("reason={}", Reason::ScrapeRefused));
    let events = list_matching(&api, params).await.ok()?;
    let latest = events.into_iter().max_by_key(|event| event.event_time.clone())?;
    let age = clock::now().duration_since(latest.event_time?.0);
    (age < SignedDuration::from_mins(10)).then_some(latest.message?)
}

async fn audit_problem(connection: &Connection) -> Option<String> {
    let api = Api::<ValidatingWebhookConfiguration>::all(connection.client.clone());
    let configuration = api.get(names::AUDIT_WEBHOOK_CONFIGURATION).await.ok()?;
    configuration.metadata.annotations?.remove(names::AUDIT_PROBLEM)
}

fn has_available_replica(deployment: &Deployment) -> bool {
    let available = deployment
        .status
        .as_ref()
        .and_then(|status| status.available_replicas);
    available.is_some_and(|replicas| replicas > 0)
}

/// Turns a forbidden request into `None`.
fn if_permitted<T>(result: Result<T>) -> Result<Option<T>> {
    match result {
        Err(error) if failure::is_forbidden(&error) => Ok(None),
        other => other.map(Some),
    }
}

/// The Lease is the better evidence, because a replica is also available while it cannot become the leader.
/// `has_replica` is `None` if the user may not read the Deployment.
fn liveness(has_replica: Option<bool>, lease: Option<Lease>, now: Timestamp) -> Liveness {
    let spec = lease.and_then(|lease| lease.spec);
    let has_leader = spec.map(|spec| shows_leader(&spec, has_replica, now));

    match has_leader.or(has_replica) {
        Some(true) => Liveness::Running,
        Some(false) => Liveness::Stopped,
        None => Liveness::Unknown,
    }
}

/// Whether the Lease has a holder and has not expired. Clock skew is tolerated unless no replica is available.
fn shows_leader(lease: &LeaseSpec, has_replica: Option<bool>, now: Timestamp) -> bool {
    let skew = if has_replica == Some(false) {
        SignedDuration::ZERO
    } else {
        CLOCK_SKEW
    };
    let valid_for = SignedDuration::from_secs(lease.lease_duration_seconds.unwrap_or(0).into()) + skew;
    let is_renewed = lease
        .renew_time
        .as_ref()
        .is_some_and(|at| now.duration_since(at.0) <= valid_for);

    let has_holder = lease
        .holder_identity
        .as_ref()
        .is_some_and(|holder| !holder.is_empty());
    // An available replica takes over a released Lease within seconds.
    is_renewed && (has_holder || has_replica == Some(true))
}

#[cfg(test)]
mod tests {
    use super::Liveness::{Running, Stopped, Unknown};
    use super::*;

    #[test]
    fn operator_runs_only_while_a_leader_renews_its_lease() {
        for (has_replica, lease, expected) in [
            (None, Some(("a", 60)), Running),
            (None, Some(("a", 600)), Stopped),
            (None, Some(("", 1)), Stopped),
            (None, None, Unknown),
            (Some(true), Some(("", 1)), Running),
            (Some(true), Some(("a", 600)), Stopped),
            (Some(false), Some(("a", 60)), Stopped),
            (Some(false), None, Stopped),
        ] {
            let object = lease.map(|(holder, _)| {
                let spec = serde_json::json!({
                    "holderIdentity": holder, "leaseDurationSeconds": 15, "renewTime": Timestamp::UNIX_EPOCH,
                });
                Lease {
                    spec: serde_json::from_value(spec).unwrap(),
                    ..Lease::default()
                }
            });
            let now = Timestamp::from_second(lease.map_or(0, |(_, age)| age)).unwrap();
            assert_eq!(
                liveness(has_replica, object, now),
                expected,
                "{has_replica:?} {lease:?}"
            );
        }
    }
}
