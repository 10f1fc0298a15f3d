//! `kubectl holdfast verify`: checks a SnapshotPolicy's backups now and waits for the result.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::verification::{self, HandledRequest, VerificationRun};
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::history::Place;
use holdfast_core::units;
use jiff::SignedDuration;
use kube::ResourceExt as _;
use tokio::time::Instant;

use crate::backups::catalog::RepositoryListing;
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::snapshots;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::restore_test::run_tests;
use crate::terminal::transcript::tell;
use crate::terminal::{choose, output, spinner, submit};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// The SnapshotPolicy, or a PVC or a workload (KIND/NAME) that it backs up.
    policy: String,
    /// How long to wait, such as 30m. Unlimited by default. A timeout does not cancel the work.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
}

/// Runs the policy's checks and then its restore tests. Fails unless all of them pass.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let target = SelectedPolicy::get(connection, &args.policy).await?;
    let deadline = args.timeout.and_then(submit::deadline);
    check_backups(connection, &target, deadline).await?;
    let pvcs = target.pvcs.as_deref();
    Box::pin(run_tests(connection, &target.policy.name_any(), pvcs, deadline)).await
}

/// Requests the checks of the selected PVCs, waits for them and prints their results.
///
/// # Errors
/// Fails if a check finds damage or cannot run, if a PVC has no backup or has lost one, or if `deadline` passes.
async fn check_backups(
    connection: &Connection,
    target: &SelectedPolicy,
    deadline: Option<Instant>,
) -> Result<()> {
    let name = target.policy.name_any();
    let request = verification::request(clock::now(), target.pvcs.as_deref());
    let patch = MergePatch::annotation(names::RUN_REQUESTED, request);
    objects::patch::<SnapshotPolicy>(connection, &name, &patch, RequestMode::Persist).await?;

    tell!("policy/{name}: Verifying the backups.");
    let mut report = wait(connection, target, deadline).await?;
    let have_checks_passed = report.problems.is_empty();

    report
        .problems
        .extend(unscanned(connection, target, deadline).await);
    // A failed list must not hide the result of the checks.
    let listed = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await;
    let mut backups = listed.unwrap_or_default();
    backups.retain(|backup| {
        snapshots::taken_by(backup) == target.policy.metadata.name
            && target.selects(snapshots::pvc(backup))
            && snapshots::id(backup).is_some()
    });
    note_former_repositories(&backups, target);
    report.problems.extend(vanished(connection, &backups));

    // Checks of the remaining backups must not suggest that all is well.
    if report.problems.is_empty() || !have_checks_passed {
        output::print(&report.lines)?;
    }
    ensure!(report.problems.is_empty(), "{}", report.problems.join("\n"));
    Ok(())
}

/// Describes each of the policy's repositories that may lack backups, after waiting for its scan. The checks cannot tell,
/// because they read only the backups that a repository has.
async fn unscanned(
    connection: &Connection,
    target: &SelectedPolicy,
    deadline: Option<Instant>,
) -> Vec<String> {
    let is_relevant = |list: &RepositoryListing| {
        uses(target, list.kind, &list.name) && (list.listing.is_pending() || list.listing.is_unscanned_move())
    };
    let (lists, _) = choose::poll_scans(connection, is_relevant, "", deadline).await;
    let problems = lists.iter().map(|list| {
        let (name, cause) = (printable(&list.name), list.listing.cause().unwrap_or_default());
        format!("cannot check whether repository {name} has every backup. {cause}")
    });
    problems.collect()
}

fn uses(target: &SelectedPolicy, kind: RepositoryKind, name: &str) -> bool {
    let mut used = target.policy.spec.repository_refs();
    used.any(|used| used.kind == kind && used.name == name)
}

/// Describes the backups that are missing from their repository, if there are any.
fn vanished(connection: &Connection, backups: &[Snapshot]) -> Option<String> {
    let mut missing = backups.iter().filter(|backup| {
        snapshots::standing(backup).place == Place::Vanished && backup.metadata.deletion_timestamp.is_none()
    });
    let first = missing.next()?.name_any();
    Some(format!(
        "the repository lacks {}, such as snapshot/{first}: run `{}`",
        units::count(missing.count() + 1, "backup"),
        Command::new("doctor").namespace(&connection.namespace)
    ))
}

/// Names the repositories that the policy has left, and that still have some of the `backups`.
fn note_former_repositories(backups: &[Snapshot], target: &SelectedPolicy) {
    let names: BTreeSet<_> = backups
        .iter()
        .filter_map(snapshots::repository_ref)
        .filter(|repository| !uses(target, repository.kind, &repository.name))
        .map(|repository| printable(&repository.name))
        .collect();

    for name in names {
        output::note!(
            "note: earlier backups are in the policy's former repository {name}, which is not verified"
        );
    }
}

/// Waits until the operator has handled a newer request than that of `target`. Another user may have made that request.
async fn wait(connection: &Connection, target: &SelectedPolicy, deadline: Option<Instant>) -> Result<Report> {
    let before = &target.policy;
    let name = before.name_any();
    let logs = Command::new("logs")
        .arg(format!("policy/{name}"))
        .namespace(&connection.namespace);
    spinner::describe(format!("Verifying the backups. For details: {logs}"));

    let wait = Wait::until(deadline);
    loop {
        ensure!(
            !wait.is_over(),
            "timed out waiting for the verification of policy/{name}: see `{logs}`"
        );
        let policy: SnapshotPolicy = wait.next(async || objects::get(connection, &name).await).await?;

        let request = policy.annotations().get(names::RUN_REQUESTED);
        ensure!(
            request.is_some() && request != before.annotations().get(names::RUN_REQUESTED),
            "another client reverted the annotation {} of policy/{name}: remove the annotation from the policy's \
             manifest, and run the command again",
            names::RUN_REQUESTED
        );

        let handled = policy
            .status
            .as_ref()
            .and_then(|status| status.manual_verification.as_ref());
        if let Some(handled) = handled.filter(|handled| Some(&handled.request) == request) {
            return Ok(Report::of(&policy, handled, |pvc| target.selects(Some(pvc))));
        }
    }
}

/// The results of one request.
#[derive(Debug, Default)]
struct Report {
    /// One line for each check.
    lines: String,
    /// Why the verification failed; empty if it passed.
    problems: Vec<String>,
}

impl Report {
    fn of(policy: &SnapshotPolicy, handled: &HandledRequest, is_selected: impl Fn(&str) -> bool) -> Self {
        let mut report = Self::default();
        report.problems.extend(handled.error.as_deref().map(printable));
        let name = policy.name_any();

        for repository in policy.spec.repository_refs() {
            for pvc in policy.reported_pvcs().into_iter().filter(|pvc| is_selected(pvc)) {
                report.add_pvc(policy, handled, repository, pvc);
            }
        }

        if policy.reported_pvcs().is_empty() {
            report
                .problems
                .push(format!("policy/{name} selects no PVC: correct its spec.sources"));
        }
        report
    }

    /// Adds the results for the backups of one PVC in one repository.
    fn add_pvc(
        &mut self,
        policy: &SnapshotPolicy,
        handled: &HandledRequest,
        repository: &RepositoryRef,
        pvc: &str,
    ) {
        if policy.is_retired(pvc) {
            self.lines += &format!("PVC {pvc} is retired, and was not verified\n");
            return;
        }

        let kind = repository.kind.as_str();
        let subject = format!("PVC {pvc} in {kind} {}", repository.name);
        let target = format!("{kind}/{}/{pvc}", repository.name);
        let checks = checks(policy, &target, &handled.request);

        if !verification::is_requested(&handled.request, pvc) {
            self.problems.push(format!(
                "{subject} was not verified, because a request for other PVCs replaced this one: run the command again"
            ));
        } else if checks.is_empty() && handled.error.is_none() {
            let backup = Command::new("backup")
                .arg(policy.name_any())
                .namespace(policy.namespace().unwrap_or_default());
            self.problems.push(format!(
                "{subject} has no backup to verify: take one with `{backup}`"
            ));
        }

        for Check { mode, run } in checks {
            // A run with an error repeats the damage that an earlier run found.
            let problem = run.error.as_deref().or(run.damage.as_deref());
            let result = if problem.is_some() { "failed" } else { "passed" };
            self.lines += &format!("{subject}: {mode} check {result}\n");
            self.problems.extend(problem.map(printable));
        }
    }
}

/// The result of a quick or a deep verification.
struct Check<'a> {
    mode: &'static str,
    run: &'a VerificationRun,
}

/// The checks that `request` started for a `target` of the form `<kind>/<repository>/<PVC>`.
fn checks<'a>(policy: &'a SnapshotPolicy, target: &str, request: &str) -> Vec<Check<'a>> {
    let Some(status) = &policy.status else {
        return Vec::new();
    };

    let mut checks = Vec::new();
    for (mode, of_policy) in [
        ("quick", &status.quick_verification),
        ("deep", &status.deep_verification),
    ] {
        let of_target = status.verifications.get(&format!("{mode}/{target}"));
        let mut recorded = of_target.into_iter().chain(of_policy);
        if let Some(run) = recorded.find(|run| run.request.as_deref() == Some(request)) {
            checks.push(Check { mode, run });
        }
    }
    checks
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn report_has_the_results_of_this_request_for_each_pvc() {
        let run = |request: &str, damage: Option<&str>| json!({ "finishedAt": jiff::Timestamp::UNIX_EPOCH, "jobUid": "j", "request": request, "damage": damage });
        let sources = ["a", "b", "c"].map(|name| json!({ "pvc": { "name": name } }));
        let policy: SnapshotPolicy = serde_json::from_value(json!({
            "metadata": { "name": "wiki" },
            "spec": { "repository": { "name": "nas" }, "sources": sources },
            "status": { "verifications": {
                "quick/Repository/nas/a": run("new", None),
                "deep/Repository/nas/a": run("old", Some("repaired")),
                "quick/Repository/nas/b": run("new", Some("damaged")),
            } },
        }))
        .unwrap();
        let report = |request: &str, error: Option<&str>| {
            let handled = HandledRequest {
                request: request.to_owned(),
                error: error.map(str::to_owned),
            };
            Report::of(&policy, &handled, |_| true)
        };
        assert_eq!(
            report("new", None).lines,
            "PVC a in Repository nas: quick check passed\n\
             PVC b in Repository nas: quick check failed\n"
        );
        let problems = report("new", None).problems;
        assert_eq!(problems[0], "damaged");
        assert!(problems[1].starts_with("PVC c in Repository nas has no backup"));
        assert_eq!(report("newer", Some("blocked")).problems, ["blocked"]);

        let handled = HandledRequest {
            request: "new".to_owned(),
            error: None,
        };
        let only_a = Report::of(&policy, &handled, |pvc| pvc == "a");
        assert!(only_a.problems.is_empty() && only_a.lines.lines().count() == 1);
        assert!(report("newer pvcs=c", None).problems[0].contains("replaced this one"));
    }
}
