//! Finds restore tests that failed, did not run, or no longer match their application.

use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::Timetable;
use jiff::{SignedDuration, Timestamp};
use kube::ResourceExt as _;

use super::Finding;
use super::Severity::{Error, Warning};
use crate::client::kinds::kubectl_argument;
use crate::client::patch::MergePatch;
use crate::client::text::word;
use crate::diagnosis::inventory::Inventory;
use crate::protection::restore_test::RestoreTest;

/// The delay after a restore test's scheduled time at which `doctor` reports a missing result as overdue.
const GRACE: SignedDuration = SignedDuration::from_hours(24);

/// The problems of all restore tests, each reported for the test's policy.
pub fn findings(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    let policies = inventory.typed::<SnapshotPolicy>();
    inventory
        .restore_tests
        .iter()
        .flat_map(|test| of_test(inventory, test, now))
        .chain(
            policies
                .iter()
                .filter_map(|policy| untested_pvc(inventory, policy)),
        )
        .collect()
}

/// Reports an application's PVC that the policy's tests do not restore, such as that of a new replica.
fn untested_pvc(inventory: &Inventory, policy: &SnapshotPolicy) -> Option<Finding> {
    let name = policy.name_any();
    let namespace = policy.metadata.namespace.as_deref();
    let tests = inventory
        .restore_tests
        .iter()
        .filter(|test| test.restore.metadata.namespace.as_deref() == namespace && test.policy() == name);
    let tested: Vec<_> = tests.flat_map(|test| test.copies().into_keys()).collect();
    if tested.is_empty() {
        return None;
    }
    let is_mounted = |pvc: &str| {
        inventory
            .applications
            .iter()
            .any(|one| one.namespace.as_deref() == namespace && one.pod_with(pvc).is_some())
    };
    let pvc = policy
        .reported_pvcs()
        .into_iter()
        .find(|pvc| !tested.contains(pvc) && is_mounted(pvc))?;
    let object = kubectl_argument("SnapshotPolicy", names::GROUP, &name, namespace);
    let message = format!("No restore test covers PVC {pvc}.");
    let update = Command::new("protect")
        .arg(pvc)
        .option("--name", &name)
        .flag("--test")
        .namespace(namespace?);
    Some(Finding::new(Warning, &object, Reason::RestoreTestOutdated, &message).command(update))
}

fn of_test(inventory: &Inventory, test: &RestoreTest, now: Timestamp) -> Vec<Finding> {
    let name = test.name();
    let namespace = test.restore.namespace().unwrap_or_default();
    let policy = word(test.policy()).unwrap_or("POLICY");
    let pvc = test.copies().into_keys().find_map(word).unwrap_or("PVC");
    let object = kubectl_argument("SnapshotPolicy", names::GROUP, policy, Some(&namespace));
    let finding = |severity, reason: Reason, text: &str| Finding {
        source: Some(format!("cronjob/{name}")),
        ..Finding::new(severity, &object, reason, &format!("Restore test {name} {text}"))
    };
    let protect = Command::new("protect")
        .arg(pvc)
        .option("--name", policy)
        .flag("--test")
        .namespace(&namespace);
    let update = protect.clone().comment(
        "follows changes of the application; --test COMMAND changes the command, --no-test removes the test",
    );
    let run = Command::new("verify")
        .arg(policy)
        .namespace(&namespace)
        .comment("runs the test now");
    let Some(spec) = test.cron_job.as_ref().and_then(|cron_job| cron_job.spec.as_ref()) else {
        let missing = finding(
            Error,
            Reason::RestoreTestOverdue,
            "never runs, because it has no CronJob.",
        );
        return vec![missing.command(protect.arg("COMMAND").comment("or --no-test"))];
    };
    let mut findings = Vec::new();
    if let Some(last) = test.restore.test_status().last_run
        && let Some(cause) = last.failure
    {
        // The output can contain the application's data, and messages are sent to webhooks.
        let mut failed = finding(Error, Reason::RestoreTestFailed, &format!("failed: {cause}"));
        failed.commands.extend(last.output.map(|_| {
            format!("kubectl get kopiarestore {name} -n {namespace} -o jsonpath='{{.status.test.lastRun.output}}'  # shows the end of its output")
        }));
        findings.push(failed.command(run.clone()).command(update.clone()));
    }
    if spec.suspend == Some(true) {
        let patch = MergePatch::of_spec(spec, |spec| spec.suspend = Some(false));
        let resume = format!("kubectl patch cronjob {name} -n {namespace} -p '{patch}'");
        findings.push(finding(Warning, Reason::Suspended, "is suspended.").command(resume));
    } else if let Some(due) = next_due(test).filter(|due| now.duration_since(*due) > GRACE)
        // Only a run in progress has a message. Its restores may take days.
        && test.restore.test_status().message.is_none()
    {
        let overdue = finding(
            Error,
            Reason::RestoreTestOverdue,
            &format!("was due at {due}, but has no result."),
        );
        findings.push(
            overdue
                .command(format!("kubectl describe cronjob {name} -n {namespace}"))
                .command(run),
        );
    }
    if let Some(image) = changed_image(inventory, test, pvc) {
        let text = format!("does not use the application's current image, {image}.");
        findings.push(finding(Warning, Reason::RestoreTestOutdated, &text).command(update));
    }
    findings
}

/// The first scheduled time after the test's last run, or after its creation.
fn next_due(test: &RestoreTest) -> Option<Timestamp> {
    let cron_job = test.cron_job.as_ref()?;
    let spec = cron_job.spec.as_ref()?;
    let last = test.restore.test_status().last_run.map(|last| last.end_time);
    let since = last.or(cron_job.creation_timestamp().map(|time| time.0))?;
    let timetable = Timetable::new(
        &spec.schedule,
        spec.time_zone.as_deref(),
        SignedDuration::ZERO,
        "",
    )
    .ok()?;
    timetable.next_after(since).ok()
}

/// The image of the tested container in the application that mounts `pvc`, if the test has another image.
fn changed_image(inventory: &Inventory, test: &RestoreTest, pvc: &str) -> Option<String> {
    let tested = test.container()?;
    let local = inventory
        .applications
        .iter()
        .filter(|one| one.namespace == test.restore.metadata.namespace);
    let containers = local
        .filter_map(|one| one.pod_with(pvc))
        .flat_map(|pod| pod.containers);
    let mut images: Vec<_> = containers
        .filter(|one| one.name == tested.name)
        .map(|one| one.image)
        .collect();
    if images.contains(&tested.image) {
        return None;
    }
    images.pop()?
}
