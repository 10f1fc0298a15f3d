//! Names the Leases that a running rollback holds.

use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;

use crate::client::connect::Connection;
use crate::client::{clock, objects};

pub const LEASE_DURATION: Duration = Duration::from_secs(15);
/// Kubernetes' limit for the name of an object.
const MAX_NAME_LENGTH: usize = 253;

/// Whether a rollback holds the PVC's Lease, and [`is_renewed`] is true.
pub async fn is_running(connection: &Connection, pvc: &str) -> bool {
    let lease = objects::find(connection, &lease_name(&format!("pvc/{pvc}"))).await;
    lease.ok().flatten().is_some_and(|lease| is_renewed(&lease))
}

/// Whether the Lease was renewed lately. This compares clocks, so it is only for messages. A time far in the future,
/// from a wrong clock, must not hide a dead rollback.
pub fn is_renewed(lease: &Lease) -> bool {
    let renewed = lease.spec.as_ref().and_then(|spec| spec.renew_time.as_ref());
    renewed.is_some_and(|time| clock::now().duration_since(time.0).unsigned_abs() < LEASE_DURATION)
}

/// The name of the Lease that locks a workload or PVC, given as `kind/name`. The name is cut to Kubernetes' limit, so two
/// objects with very long names can get the same Lease.
pub fn lease_name(title: &str) -> String {
    let name = format!("holdfast-rollback-{}", title.replace('/', "-"));
    let name: String = name.chars().take(MAX_NAME_LENGTH).collect();
    name.trim_end_matches(['-', '.']).to_owned()
}
