//! `kubectl holdfast rollback`: stops the workloads that use a PVC, backs the PVC up, restores a backup exactly, and
//! starts the workloads again (`docs/design/plugin.md#rollback`).
//!
//! Everything that can be checked is checked before a workload is stopped. A stopped workload has the plan in an
//! annotation, and the plan names the Snapshot and the Restore, so running the command again resumes it.

#[cfg(test)]
mod tests;

use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::workload::is_block;
use holdfast_api::{Restore, Snapshot, conditions, names};
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use kube::api::DeleteParams;
use serde_json::{Value, json};

use crate::client::connect::{Connection, scoped};
use crate::client::failure::{self, Code};
use crate::client::objects;
use crate::client::pods::pods_using;
use crate::client::quota;
use crate::client::runs::{self, Run};
use crate::client::source::{Selection, Source};
use crate::client::text::printable;
use crate::client::workload::{self, RollbackPlan, Workload, name_of};
use crate::terminal::transcript::{self, tell};
use crate::terminal::{prompt, submit};

const EXAMPLES: &str = "Examples:
  kubectl holdfast rollback wiki --at 2d           # to the last backup that is two days old
  kubectl holdfast rollback snapshot/wiki-x7k2p    # to one backup, such as the safety backup of a rollback";

const POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    backup: Selection,
    /// Do not back up the current files first. The rollback then cannot be undone.
    #[arg(long)]
    no_safety_backup: bool,
    /// Restore as root, for files of several owners. The namespace must allow privileged backup and restore Jobs.
    #[arg(long)]
    privileged: bool,
    /// How long to wait in all, such as 30m. Unlimited by default. Run the command again to resume.
    #[arg(long, value_name = "DURATION")]
    timeout: Option<SignedDuration>,
    /// Do not ask for confirmation.
    #[arg(short, long)]
    yes: bool,
}

fn manifest(connection: &Connection, kind: &str, name: &str, spec: Value) -> Value {
    let metadata = json!({ "name": name, "namespace": connection.namespace });
    json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec })
}

/// Plans a rollback or finds an interrupted one, asks for confirmation, and carries it out.
///
/// # Errors
/// An error before the confirmation changes nothing. After a failed step, the workloads are started again only if the
/// volume is known to be unchanged. After a timeout or a lost connection, they stay stopped until the command is run
/// again.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let deadline = args.timeout.and_then(submit::deadline);
    let source = args.backup.resolve(connection).await?;
    let pvc = source
        .pvc
        .clone()
        .context("the Snapshot does not record its PVC: use `restore --to PVC`")?;
    let block = is_block(&objects::get::<PersistentVolumeClaim>(connection, &pvc).await?);
    let workloads = workload::find(connection, &pvc).await?;
    let excluded = excluded_rules(&source).filter(|_| !block);
    let plan = match interrupted(connection, args, &source, &workloads, &pvc).await? {
        Some(plan) => {
            tell!("Resuming an interrupted rollback.");
            plan
        }
        None => {
            if let Some(rules) = &excluded
                && args.yes
                && may_write_dump(&source)
            {
                return Err(failure::failure(
                    Code::NotConfirmed,
                    format!(
                        "the policy runs a hook before each backup and excludes {rules}, so the backup may contain \
                         only a database dump. A rollback would delete the excluded files, so nothing was changed. \
                         To load a dump, read it with `kubectl holdfast cat POLICY FILE`. If the application does not \
                         need the excluded files, run the command in a terminal without --yes"
                    ),
                ));
            }
            check_pods(connection, &workloads, &pvc).await?;
            let mut plan = plan(connection, args, &source, &pvc, deadline).await?;
            // After a failed rollback, only its safety backup has the original files.
            if let Some(earlier) = stopped_by(&workloads).and_then(|earlier| earlier.safety_backup.as_ref())
                && has_ended::<Snapshot>(connection, earlier).await? == Some(true)
            {
                plan.safety_backup = Some(earlier.clone());
            }
            check_permitted(connection, &workloads, &plan).await?;
            plan
        }
    };
    confirm(
        connection,
        &workloads,
        &plan,
        block,
        excluded.as_deref(),
        args.yes,
    )?;
    let text = Rollback {
        connection,
        workloads,
        plan,
        deadline,
    }
    .run()
    .await?;
    Ok(match excluded {
        Some(rules) => {
            format!("warning: the policy excludes {rules} from backups, so those files were deleted.\n{text}")
        }
        None => text,
    })
}

/// Returns the policy's `ignoreRules`, comma-separated. A rollback deletes the matching files, because the backup does
/// not contain them.
fn excluded_rules(source: &Source) -> Option<String> {
    // A safety backup excludes nothing.
    if source.is_safety_backup {
        return None;
    }
    let mut rules = source
        .policy
        .as_ref()?
        .spec
        .files
        .as_ref()?
        .ignore_rules
        .clone()?;
    rules.retain(|rule| rule != "/lost+found");
    (!rules.is_empty()).then(|| printable(&rules.join(", ")))
}

/// Whether the policy's hooks may write a dump. Hooks that pause an application have a counterpart that resumes it.
fn may_write_dump(source: &Source) -> bool {
    let hooks = source
        .policy
        .as_ref()
        .and_then(|policy| policy.spec.hooks.as_ref());
    hooks.is_some_and(|hooks| !hooks.before_snapshot.is_empty() && hooks.after_snapshot.is_empty())
}

/// The plan of an unfinished rollback, if none of the workloads that it stopped has been started since.
fn stopped_by(workloads: &[Workload]) -> Option<&RollbackPlan> {
    let mut marked = workloads.iter().filter(|workload| workload.stopped.is_some());
    let plan = &marked.clone().next()?.stopped.as_ref()?.plan;
    marked.all(|workload| workload.replicas == 0).then_some(plan)
}

/// Whether the object of a manifest succeeded; `None` if it is missing or unfinished.
async fn has_ended<K: Run>(connection: &Connection, manifest: &Value) -> Result<Option<bool>> {
    Ok(objects::find::<K>(connection, name_of(manifest))
        .await?
        .and_then(|run| run.outcome()))
}

/// Whether the arguments select the same backup as those of `plan`. An age such as `2d` has moved on since.
fn is_same_request(plan: &RollbackPlan, source: &Source) -> bool {
    let [(before, from), (after, to)] = [&plan.requested, &source.spec["source"]].map(|source| {
        let mut source = source.clone();
        let time = source.pointer_mut("/fromPolicy/asOf").map(Value::take);
        (
            source,
            time.and_then(|time| serde_json::from_value::<Timestamp>(time).ok()),
        )
    });
    let elapsed = Timestamp::now().duration_since(plan.requested_at) + SignedDuration::from_secs(10);
    before == after
        && from
            .zip(to)
            .is_none_or(|(from, to)| from <= to && to.duration_since(from) <= elapsed)
}

/// The plan to resume. A rollback that failed, or that was given other arguments, is not resumed.
async fn interrupted(
    connection: &Connection,
    args: &Args,
    source: &Source,
    workloads: &[Workload],
    pvc: &str,
) -> Result<Option<RollbackPlan>> {
    let Some(plan) = stopped_by(workloads) else {
        return Ok(None);
    };
    // Anyone who can edit the workload can write the annotation, but this user's permissions apply.
    let mut manifests = plan.safety_backup.iter().chain([&plan.restore]);
    ensure!(
        plan.pvc == pvc
            && plan.restore["spec"]["target"] == json!({ "pvcRef": { "name": pvc } })
            && manifests.all(|manifest| manifest["metadata"]["namespace"] == connection.namespace),
        "the workload is stopped for a rollback of another PVC, {}: finish that rollback first",
        plan.pvc
    );
    let is_same = is_same_request(plan, source);
    let resumes = match objects::find::<Restore>(connection, name_of(&plan.restore)).await? {
        Some(restore) => {
            ensure!(
                is_same || restore.outcome().is_some(),
                "{} of an interrupted rollback to another backup is unfinished: wait for it or delete it, and run \
                 the command again",
                runs::title(&restore)
            );
            is_same && restore.outcome() != Some(false)
        }
        None => is_same && args.no_safety_backup == plan.safety_backup.is_none(),
    };
    Ok(resumes.then(|| plan.clone()))
}

async fn check_pods(connection: &Connection, workloads: &[Workload], pvc: &str) -> Result<()> {
    for pod in pods_using(connection, pvc).await? {
        ensure!(
            workloads.iter().any(|workload| workload.selects(&pod)),
            "pod {} uses PVC {pvc} but belongs to no Deployment or StatefulSet. Nothing was changed: stop it first",
            pod.name_any()
        );
    }
    Ok(())
}

/// Finds the backup in the repository, which also proves that the repository can be opened.
async fn plan(
    connection: &Connection,
    args: &Args,
    source: &Source,
    pvc: &str,
    deadline: Option<Instant>,
) -> Result<RollbackPlan> {
    let base: String = pvc.chars().take(24).collect();
    let name = format!(
        "{}-rollback-{}",
        base.trim_end_matches(['-', '.']),
        Timestamp::now().strftime("%y%m%d-%H%M%S%3f")
    );
    let mut spec = source.spec.clone();
    let requested_at = Timestamp::now();
    if args.privileged {
        spec["mover"]["privilegedMode"] = json!(true);
    }
    spec["target"] = json!({ "browse": {} });
    tell!("Looking up {}.", source.description);
    let lookup = manifest(connection, "Restore", &format!("{name}-check"), spec.clone());
    let found = submit::wait::<Restore>(
        connection,
        runs::create(connection, &lookup, false).await?,
        deadline,
        false,
    )
    .await;
    delete_restore(connection, &lookup).await?;
    let found = found?;
    ensure!(
        found.outcome() == Some(true),
        "cannot look up the backup, so nothing was changed: {}",
        runs::message(&found)
    );
    let job = found.status.as_ref().and_then(|status| status.job.as_ref());
    ensure!(
        job.is_none_or(|job| job.namespace.is_none()),
        "the repository uses central movers, which cannot write to the existing PVC {pvc}. Nothing was changed. To \
         roll back with a new PVC:\n  \
         1. Run `kubectl holdfast restore` with the same backup and `--to {pvc}-restored`.\n  \
         2. Change the claimName in the workload and the source in the SnapshotPolicy to {pvc}-restored.\n  \
         3. Check the application, then delete PVC {pvc}.\n\
         For a StatefulSet, scale it to zero, delete the PVC, and restore with `--to {pvc}`"
    );
    let resolved = found
        .status
        .and_then(|status| status.resolved)
        .context("the Restore selected no backup")?;
    if resolved.owners.len() > 1 && !args.privileged {
        transcript::warn("the files have several owners. To keep them, add --privileged.");
    }
    if let Some(time) = resolved.larger_snapshot_time {
        ensure!(
            resolved.size_bytes != Some(0),
            "the newest backup is empty, but the backup of {time:.0} has data. Nothing was changed: add --at {time:.0}"
        );
        transcript::warn(&format!(
            "the backup of {time:.0} is more than ten times as large. To restore it, use --at {time:.0}."
        ));
    }
    if spec["source"]["snapshotRef"].is_null() {
        // The policy could select another backup later.
        let mut identity = json!(resolved.identity);
        identity["snapshotID"] = json!(resolved.kopia_snapshot_id);
        spec["source"] = json!({ "identity": identity });
        spec["repository"] = json!(resolved.repository);
    }
    spec["target"] = json!({ "pvcRef": { "name": pvc } });
    spec["options"] = json!({ "enableFileDeletion": true });
    let safety_backup = match args.no_safety_backup {
        true => None,
        false => Some(safety_backup(connection, source, pvc, &name)?),
    };
    Ok(RollbackPlan {
        pvc: pvc.to_owned(),
        requested: source.spec["source"].clone(),
        requested_at,
        backup_time: resolved.start_time.context("the backup has no start time")?,
        safety_backup,
        restore: manifest(connection, "Restore", &name, spec),
    })
}

fn safety_backup(connection: &Connection, source: &Source, pvc: &str, name: &str) -> Result<Value> {
    let policy = source.policy.as_ref().filter(|policy| !policy.spec.suspend).context(
        "the safety backup needs a SnapshotPolicy that exists and is not suspended: resume it, or add --no-safety-backup",
    )?;
    let mut spec = json!({ "policyRef": { "name": policy.name_any() }, "description": "Safety backup before a rollback" });
    // The workload is down meanwhile, and is started again after a failure.
    spec["failurePolicy"] = json!({ "backoffLimit": 0 });
    // Otherwise the operator adds a Snapshot for each other source and repository.
    if policy.spec.has_several_sources() {
        spec["pvc"] = json!({ "name": pvc });
    }
    if let [first, _, ..] = &Vec::from_iter(policy.spec.repository_refs())[..] {
        spec["repository"] = json!(first);
    }
    let mut snapshot = manifest(connection, "Snapshot", &format!("{name}-safety"), spec);
    snapshot["metadata"]["annotations"] = json!({ names::SAFETY_BACKUP: "true" });
    Ok(snapshot)
}

/// Checks RBAC, admission and quota without changing anything.
async fn check_permitted(connection: &Connection, workloads: &[Workload], plan: &RollbackPlan) -> Result<()> {
    if let Some(snapshot) = &plan.safety_backup
        && has_ended::<Snapshot>(connection, snapshot).await?.is_none()
    {
        check_quota(connection).await?;
        runs::create::<Snapshot>(connection, snapshot, true).await?;
    }
    runs::create::<Restore>(connection, &plan.restore, true).await?;
    for workload in workloads {
        workload.stop(connection, plan, true).await?;
    }
    Ok(())
}

async fn check_quota(connection: &Connection) -> Result<()> {
    for limit in quota::limits(connection, Some(&connection.namespace)).await? {
        ensure!(
            !limit.is_reached(),
            "ResourceQuota {} has no {} left for the safety backup. Nothing was changed: see \
             `kubectl holdfast quota`, or add --no-safety-backup",
            limit.name,
            limit.resource
        );
    }
    Ok(())
}

fn confirm(
    connection: &Connection,
    workloads: &[Workload],
    plan: &RollbackPlan,
    block: bool,
    excluded: Option<&str>,
    yes: bool,
) -> Result<()> {
    let pvc = &plan.pvc;
    let time = plan.backup_time;
    let effect = if block {
        "The whole block volume is OVERWRITTEN."
    } else {
        "Files are OVERWRITTEN, and newer or excluded files are DELETED."
    };
    tell!(
        "This returns PVC {}/{pvc} to the backup of {time:.0}. {effect}",
        connection.namespace
    );
    if let Some(rules) = excluded {
        tell!(
            "  The policy excludes {rules} from backups, so those files are DELETED and NOT RESTORED. If the application \
             needs them, use `kubectl holdfast restore` instead."
        );
    }
    for workload in workloads {
        tell!("  All pods of {} are stopped meanwhile.", workload.title());
    }
    match plan.undone_by() {
        Some(snapshot) => tell!("  Snapshot {snapshot} keeps the current data for a week."),
        None => tell!("  There is no safety backup, so this cannot be undone."),
    }
    prompt::confirm(&format!("Roll back PVC {pvc}?"), yes)
}

/// Deleting a Restore also stops its Job.
async fn delete_restore(connection: &Connection, manifest: &Value) -> Result<()> {
    let namespace = Some(connection.namespace.as_str());
    match scoped::<Restore>(connection, namespace)
        .delete(name_of(manifest), &DeleteParams::background())
        .await
    {
        Err(kube::Error::Api(status)) if status.code == 404 => Ok(()),
        result => result
            .map(drop)
            .map_err(|error| objects::failed("delete", "restores", namespace, error)),
    }
}

/// A confirmed rollback.
struct Rollback<'a> {
    connection: &'a Connection,
    /// As they were before this command changed them.
    workloads: Vec<Workload>,
    plan: RollbackPlan,
    deadline: Option<Instant>,
}

impl Rollback<'_> {
    async fn run(&self) -> Result<String> {
        let connection = self.connection;
        let plan = &self.plan;
        if has_ended::<Restore>(connection, &plan.restore).await? != Some(true) {
            for workload in &self.workloads {
                tell!("Stopping {}.", workload.title());
                workload.stop(connection, plan, false).await?;
            }
            let failure = tokio::select! {
                failure = self.back_up_and_restore() => failure,
                title = self.wait_for_restart() => return Err(self.cancel(&title).await),
            };
            let failure = failure.context(
                "the rollback is unfinished and the workload is stopped: run the command again to resume",
            )?;
            if let Some(title) = self.restarted().await? {
                return Err(self.cancel(&title).await);
            }
            if let Some(failure) = failure {
                return Err(self.fail(failure).await);
            }
        }
        self.start().await?;
        let starting = String::from_iter(self.workloads.iter().map(|workload| {
            format!(
                "To wait until the application is ready: kubectl rollout status {} -n {}\n",
                workload.title(),
                connection.namespace
            )
        }));
        Ok(format!(
            "PVC {} was rolled back to the backup of {:.0}.\n{starting}{}",
            plan.pvc,
            plan.backup_time,
            self.offer_undo()
        ))
    }

    /// Returns the step that failed, if any. An error means that the outcome is not known yet.
    async fn back_up_and_restore(&self) -> Result<Option<FailedStep>> {
        while let Some(pod) = pods_using(self.connection, &self.plan.pvc).await?.first() {
            ensure!(
                self.deadline.is_none_or(|at| Instant::now() < at),
                "timed out waiting for pod {} to stop",
                pod.name_any()
            );
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        if let Some(manifest) = &self.plan.safety_backup {
            let snapshot: Snapshot = self.finish(manifest).await?;
            if snapshot.outcome() != Some(true) {
                let message = format!(
                    "the safety backup failed: {} To go without it, add --no-safety-backup.",
                    runs::message(&snapshot)
                );
                return Ok(Some(FailedStep {
                    message,
                    is_unchanged: true,
                }));
            }
        }
        // The caller reports this. Polling alone could miss a start just before the restore.
        if self.restarted().await?.is_some() {
            let message = "the workload was started during the rollback".to_owned();
            return Ok(Some(FailedStep {
                message,
                is_unchanged: true,
            }));
        }
        let restore: Restore = self.finish(&self.plan.restore).await?;
        let message = runs::message(&restore);
        if restore.outcome() == Some(true) {
            tell!("{message}");
            return Ok(None);
        }
        // After any other failure, the volume may be partly restored.
        let before_writing = [
            Reason::SnapshotNotFound,
            Reason::TargetNotUsable,
            Reason::IdentityNotAllowed,
        ];
        let ready = conditions::get(restore.conditions(), conditions::READY);
        Ok(Some(FailedStep {
            is_unchanged: ready
                .is_some_and(|ready| before_writing.iter().any(|reason| ready.reason == *reason)),
            message: format!("{} failed: {message}", runs::title(&restore)),
        }))
    }

    /// Creates the object unless an interrupted run did, and waits for it.
    async fn finish<K: Run>(&self, manifest: &Value) -> Result<K> {
        let object = match objects::find(self.connection, name_of(manifest)).await? {
            Some(object) => object,
            None => runs::create(self.connection, manifest, false).await?,
        };
        submit::wait(self.connection, object, self.deadline, true).await
    }

    /// A workload that something else has scaled up.
    async fn restarted(&self) -> Result<Option<String>> {
        let workloads = workload::find(self.connection, &self.plan.pvc).await?;
        Ok(workloads
            .iter()
            .find(|workload| workload.replicas > 0)
            .map(Workload::title))
    }

    async fn wait_for_restart(&self) -> String {
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            if let Ok(Some(title)) = self.restarted().await {
                return title;
            }
        }
    }

    /// Stops the restore, because the application is writing to the volume again.
    async fn cancel(&self, title: &str) -> anyhow::Error {
        let cancelled = async {
            let began = objects::find::<Restore>(self.connection, name_of(&self.plan.restore)).await?;
            delete_restore(self.connection, &self.plan.restore).await?;
            if began.is_some() {
                bail!(
                    "The restore was cancelled, and the volume may be partly restored. {}",
                    self.offer_undo()
                );
            }
            self.start().await?;
            Ok("The volume is unchanged.".to_owned())
        };
        let state = cancelled.await.unwrap_or_else(|error| format!("{error:#}"));
        anyhow!(
            "something started {title} during the rollback, probably a GitOps controller or an autoscaler: suspend \
             it and run the command again. {}",
            state.trim_end()
        )
    }

    /// Starts the workloads again only if the volume still has the files that they last used.
    async fn fail(
        &self,
        FailedStep {
            message,
            is_unchanged,
        }: FailedStep,
    ) -> anyhow::Error {
        let follows_failure =
            stopped_by(&self.workloads).is_some_and(|earlier| earlier.restore != self.plan.restore);
        if !is_unchanged || follows_failure {
            return anyhow!(
                "{message}\nThe workload stays stopped, because the volume may be partly restored. Run the command \
                 again, or roll back to another backup. {}",
                self.offer_undo().trim_end()
            );
        }
        match self.start().await {
            Ok(()) => anyhow!("{message}\nThe volume is unchanged, and the workload was started again."),
            Err(error) => error.context(message),
        }
    }

    async fn start(&self) -> Result<()> {
        for workload in &self.workloads {
            tell!("Starting {}.", workload.title());
            workload.start(self.connection).await?;
        }
        Ok(())
    }

    /// Returns the advice on undoing the rollback, and records its Snapshot for the console.
    fn offer_undo(&self) -> String {
        self.plan.undone_by().map_or_else(String::new, |snapshot| {
            transcript::update(|transcript| transcript.undo_snapshot = Some(snapshot.to_owned()));
            format!(
                "To undo the rollback within a week: kubectl holdfast rollback snapshot/{snapshot} -n {}\n",
                self.connection.namespace
            )
        })
    }
}

/// A step that ended without success.
struct FailedStep {
    message: String,
    /// Whether the step is known to have left the volume alone.
    is_unchanged: bool,
}
