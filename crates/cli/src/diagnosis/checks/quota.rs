//! Finds the backup quotas that are used up or have a wrong key, and the count limits that retention will reach.

use holdfast_api::SnapshotPolicy;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_quota_core::publish::warnings;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ResourceQuota;

use crate::backups::quota::{DIMENSIONS, Limit, quota};
use crate::client::object_name::ObjectName;
use crate::diagnosis::Severity::{Error, Warning};
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Step};
use crate::protection::schedule::schedules;

/// One finding for each wrong key, and each limit that is used up or that is lower than what retention will keep.
pub fn findings(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    let policies: Vec<&SnapshotPolicy> = inventory.iter().collect();
    let all_schedules: Vec<_> = inventory.iter().collect();

    let mut findings = Vec::new();
    for (namespace, quota) in inventory.quotas.iter().filter_map(quota) {
        let object = ObjectName::new::<ResourceQuota>(Some(&namespace), &quota.name);
        findings.extend(warnings(DIMENSIONS, &quota).iter().map(|warning| {
            let finding = Finding::new(Warning, &object, Reason::InvalidQuota, &warning.message);
            finding.with([kubectl::edit(&object, "as an administrator")])
        }));
    }
    for limit in inventory.limits() {
        let local = policies
            .iter()
            .copied()
            .filter(|policy| policy.metadata.namespace.as_ref() == Some(&limit.namespace));
        let described = local.map(|policy| {
            let pvcs = policy
                .reported_pvcs()
                .into_iter()
                .filter(|pvc| !policy.is_retired(pvc));
            let own = all_schedules
                .iter()
                .copied()
                .filter(|schedule| schedules(schedule, policy));
            (policy, pvcs.collect(), own.collect())
        });
        let warning = limit.retention_warning(described, inventory.iter(), now);

        let object = ObjectName::new::<ResourceQuota>(Some(&limit.namespace), &limit.name);
        if limit.is_reached() {
            findings.push(finding(inventory, &limit, &object).explain(warning));
        } else if let Some(message) = warning {
            let raise = kubectl::edit(&object, "as an administrator, to raise the limit");
            findings.push(Finding::new(Warning, &object, Reason::InvalidQuota, &message).with([raise]));
        }
    }
    findings
}

fn finding(inventory: &Inventory, limit: &Limit, object: &ObjectName) -> Finding {
    let has_policy = inventory
        .iter::<SnapshotPolicy>()
        .any(|policy| policy.metadata.namespace == object.namespace);

    let (severity, effect) = match inventory.operator.enforces_quota {
        Some(false) => (
            Warning,
            "Backups still run, because the Helm value quota.enforcement is false.",
        ),
        // Retention can keep a policy running at the limit. A PVC whose backups are blocked has an error of its own.
        Some(true) | None if has_policy => (
            Warning,
            "Backups still run if retention prunes an older backup in exchange. A backup that has to wait says what makes room.",
        ),
        Some(true) => (
            Error,
            "The quota is enforced, so backups that add to the usage do not run.",
        ),
        None => (
            Error,
            "If the quota is enforced, backups that add to the usage do not run.",
        ),
    };

    let message = format!("{} is at {}.", limit.resource, limit.usage());
    let finding = Finding::new(severity, object, Reason::QuotaExceeded, &message);
    finding.explain([effect]).with([
        Step::new(
            Command::new("quota").namespace(&limit.namespace),
            "shows what uses the quota",
        ),
        kubectl::edit(object, "or, as an administrator, raise the limit"),
    ])
}
