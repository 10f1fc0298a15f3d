//! Finds what automatic protection has failed to do (`docs/design/plugin.md#automatic-protection`).

use holdfast_api::{ClusterRepository, names};
use holdfast_cache::views::allows;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::inventory::{self, Inventory};
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Severity, Step};
use crate::protection::auto::AutoProtect;

/// Three runs of the chart's CronJob.
const MAX_WITHOUT_SUCCESS: SignedDuration = SignedDuration::from_mins(15);
const MAX_UNPROTECTED: SignedDuration = SignedDuration::from_hours(24);

/// An error if the CronJob fails or cannot start, unless the report is for another namespace.
pub fn failing(inventory: &Inventory, now: Timestamp) -> Option<Finding> {
    let namespace = &inventory.operator.namespace;
    let cron_job = inventory.operator.auto_protect.as_deref()?;
    let succeeded = cron_job
        .status
        .as_ref()
        .and_then(|status| status.last_successful_time.clone());
    let since = succeeded.or(cron_job.creation_timestamp())?.0;
    let is_suspended = cron_job.spec.as_ref()?.suspend == Some(true);
    if !inventory.includes(namespace) || is_suspended || now.duration_since(since) <= MAX_WITHOUT_SUCCESS {
        return None;
    }
    let message = format!(
        "New PVCs are not protected, because CronJob {} has not succeeded since {since:.0}.",
        names::AUTO_PROTECT_CRON_JOB
    );
    let selection = format!("-l app.kubernetes.io/component=auto-protect -n {namespace}");
    Some(
        Finding::new(
            Severity::Error,
            &ObjectName::of(cron_job),
            Reason::AutoProtectFailed,
            &message,
        )
        .with([
            Step::new(format!("kubectl logs {selection}"), "shows the cause"),
            kubectl::describe(format!("jobs,pods {selection}"), "if no pod has run"),
        ]),
    )
}

/// The settings with which the CronJob should have protected the unprotected `pvc` by now. `None` if there is still time,
/// if the PVC is not selected, or if `protect --all` would skip it.
pub fn overdue(inventory: &Inventory, pvc: &PersistentVolumeClaim, now: Timestamp) -> Option<AutoProtect> {
    let cron_job = inventory.operator.auto_protect.as_deref()?;
    let settings = AutoProtect::of(cron_job)?;
    let namespace = pvc.metadata.namespace.as_ref()?;
    let labels = inventory.namespace_labels.get(namespace)?;
    let objects = inventory.objects.iter().chain(&inventory.unused_repositories);
    let repository = objects
        .filter_map(|object| object.get::<ClusterRepository>())
        .find(|repository| repository.name_any() == settings.repository)?;
    let since = pvc.creation_timestamp()?.0.max(cron_job.creation_timestamp()?.0);
    let is_overdue = now.duration_since(since)
        > MAX_UNPROTECTED.max(settings.grace_period.saturating_add(MAX_WITHOUT_SUCCESS))
        && settings.selects(namespace, labels)
        && !inventory::is_opted_out(labels)
        && allows(&repository.spec.allowed_namespaces, namespace, labels)
        && pvc.spec.as_ref()?.volume_name.is_some();
    is_overdue.then_some(settings)
}
