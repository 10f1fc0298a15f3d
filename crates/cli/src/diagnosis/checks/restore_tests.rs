//! Finds restore tests that did not run or no longer match their application, and explains those that failed.

use holdfast_api::health::Problem;
use holdfast_api::{Restore, SnapshotPolicy};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::schedule::{Timetable, cron};
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::batch::v1::CronJob;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::client::patch::MergePatch;
use crate::diagnosis::Severity::{Error, Warning};
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::remedies::kubectl;
use crate::diagnosis::{Finding, Step};
use crate::protection::restore_test::RestoreTest;

/// The delay after a restore test's scheduled time at which `doctor` reports a missing result as overdue.
const GRACE: SignedDuration = SignedDuration::from_hours(24);

/// The problems of all restore tests, each reported for the test's policy.
pub fn findings(inventory: &Inventory, now: Timestamp) -> Vec<Finding> {
    let policies = inventory.typed::<SnapshotPolicy>();
    inventory
        .restore_tests
        .iter()
        .filter(|test| !policies.iter().any(|policy| test.is_retired(policy)))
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

    let pvc = policy
        .reported_pvcs()
        .into_iter()
        .find(|pvc| !tested.contains(pvc) && is_mounted(inventory, namespace, pvc))?;

    let object = ObjectName::of(policy);
    let message = format!("No restore test covers PVC {pvc}.");
    Some(
        Finding::new(Warning, &object, Reason::RestoreTestOutdated, &message)
            .with([protect(&object, pvc).into()]),
    )
}

fn is_mounted(inventory: &Inventory, namespace: Option<&str>, pvc: &str) -> bool {
    inventory.applications.iter().any(|application| {
        application.namespace.as_deref() == namespace && application.pod_with(pvc).is_some()
    })
}

fn pvc_exists(inventory: &Inventory, namespace: Option<&str>, name: &str) -> bool {
    let mut pvcs = inventory.pvcs.iter();
    pvcs.any(|pvc| pvc.metadata.namespace.as_deref() == namespace && pvc.name_any() == name)
}

/// Adds the details and the commands to the finding for a PVC whose test has failed.
pub fn explain_failure(inventory: &Inventory, finding: Finding, problem: &Problem) -> Finding {
    let mut restores = inventory.iter::<Restore>();
    let test = restores.find(|test| {
        test.metadata.namespace == finding.object.namespace && test.metadata.name == problem.restore
    });
    let last = test.and_then(|test| test.test_status().last_run);
    let has_output = last.as_ref().is_some_and(|last| last.output.is_some());
    let failure = last.and_then(|last| last.failure);

    // The output can contain the application's data, and messages are sent to webhooks.
    let mut show = None;
    if has_output && let Some(test) = test {
        let line = format!(
            "kubectl get {} -o jsonpath='{{.status.test.lastRun.output}}'",
            ObjectName::of(test)
        );
        show = Some(Step::new(line, "shows the end of its output"));
    }

    let policy = finding.related.policy.iter();
    let steps: Vec<_> = policy
        .flat_map(|policy| [run_now(policy), update_test(policy, &finding.object.name)])
        .collect();
    finding.explain(failure).with(show).with(steps)
}

fn protect(policy: &ObjectName, pvc: &str) -> Command {
    Command::new("protect")
        .arg(pvc)
        .option("--name", &policy.name)
        .flag("--test")
        .namespace(policy.namespace.as_deref().unwrap_or_default())
}

fn update_test(policy: &ObjectName, pvc: &str) -> Step {
    let note =
        "follows changes of the application; --test COMMAND changes the command, --no-test removes the test";
    Step::new(protect(policy, pvc), note)
}

fn run_now(policy: &ObjectName) -> Step {
    Step::new(Command::new("verify").object(policy), "runs the test now")
}

fn of_test(inventory: &Inventory, test: &RestoreTest, now: Timestamp) -> Vec<Finding> {
    let name = test.name();
    let namespace = test.restore.metadata.namespace.as_deref();
    let policy = ObjectName::new::<SnapshotPolicy>(namespace, test.policy());
    let cron_job = ObjectName::new::<CronJob>(namespace, &name);

    // `protect` accepts only a PVC that exists, so such a PVC sorts first.
    let pvc = test
        .copies()
        .into_keys()
        .min_by_key(|name| !pvc_exists(inventory, namespace, name))
        .unwrap_or("PVC");

    let Some(spec) = test.cron_job.as_ref().and_then(|cron_job| cron_job.spec.as_ref()) else {
        let message = format!("Restore test {name} never runs, because it has no CronJob.");
        let create = Step::new(protect(&policy, pvc).arg("COMMAND"), "or --no-test");
        return vec![Finding::new(Error, &policy, Reason::RestoreTestOverdue, &message).with([create])];
    };

    let mut findings = Vec::new();
    if spec.suspend == Some(true) {
        let resume = MergePatch::of_spec(spec, |spec| spec.suspend = Some(false));
        let message = format!("Restore test {name} is suspended.");
        let finding = Finding::new(Warning, &policy, Reason::Suspended, &message);
        findings.push(finding.with([kubectl::patch(&cron_job, &resume, "")]));
    } else if let Some(due) = next_due(test).filter(|due| now.duration_since(*due) > GRACE)
        // Only a run in progress has a message. Its restores may take days.
        && test.restore.test_status().message.is_none()
    {
        let message = format!("Restore test {name} was due at {due}, but has no result.");
        let finding = Finding::new(Error, &policy, Reason::RestoreTestOverdue, &message);
        findings.push(finding.with([kubectl::describe(&cron_job, ""), run_now(&policy)]));
    }

    if let Some(image) = outdated_image(inventory, test, pvc) {
        let message =
            format!("Restore test {name} uses the image {image}, which the application has replaced.");
        let finding = Finding::new(Warning, &policy, Reason::RestoreTestOutdated, &message);
        findings.push(finding.with([update_test(&policy, pvc)]));
    }

    findings
}

/// The first scheduled time after the test's last run, or after its creation.
fn next_due(test: &RestoreTest) -> Option<Timestamp> {
    let cron_job = test.cron_job.as_ref()?;
    let spec = cron_job.spec.as_ref()?;
    let last = test.restore.test_status().last_run.map(|last| last.end_time);
    let since = last.or(cron_job.creation_timestamp().map(|time| time.0))?;
    if let Some(seconds) = cron::interval(&spec.schedule) {
        return since.checked_add(SignedDuration::from_secs(seconds)).ok();
    }

    let timetable = Timetable::new(
        &spec.schedule,
        spec.time_zone.as_deref(),
        SignedDuration::ZERO,
        "",
    )
    .ok()?;
    timetable.next_after(since).ok()
}

/// The test's image, if the tested container of the application that mounts `pvc` has another one.
fn outdated_image(inventory: &Inventory, test: &RestoreTest, pvc: &str) -> Option<String> {
    let tested = test.container()?;

    let local = inventory
        .applications
        .iter()
        .filter(|application| application.namespace == test.restore.metadata.namespace);
    let mut containers: Vec<_> = local
        .filter_map(|application| application.pod_with(pvc))
        .flat_map(|pod| pod.containers)
        .collect();
    // After a rename, any container can be the tested one.
    if containers.iter().any(|container| container.name == tested.name) {
        containers.retain(|container| container.name == tested.name);
    }

    let is_current = containers.iter().any(|container| container.image == tested.image);
    if is_current || containers.is_empty() {
        return None;
    }
    tested.image.clone()
}
