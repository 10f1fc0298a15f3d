//! `kubectl holdfast logs`: prints the log of the most recent Job that ran for a backup object, or else the
//! results that the object has recorded.

use anyhow::{Context as _, Result};
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::snapshot::RunFailure;
use holdfast_api::{Restore, Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Operand as _;
use holdfast_core::reasons::Reason;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use kube::api::LogParams;

use crate::backups::selected_policy::{BackupFilter, SelectedPolicy};
use crate::backups::snapshots;
use crate::client::any_object::AnyObject;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::printable;
use crate::terminal::output::{note, print_verbatim};
use crate::terminal::spinner;
use crate::workloads::pods::{newest_pod, read_log};

const EXAMPLES: &str = "Examples:
  kubectl holdfast logs wiki -f  # the policy's latest backup or verification
  kubectl holdfast logs restore/wiki-x7k2p
  kubectl holdfast logs maintenance/backups";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of a SnapshotPolicy, Snapshot or Restore, or KIND/NAME such as maintenance/NAME or deployment/NAME.
    object: String,
    /// Stream the log.
    #[arg(short, long)]
    follow: bool,
    /// Show only the last lines.
    #[arg(long, value_name = "LINES")]
    tail: Option<i64>,
}

/// The object that the argument names.
struct Subject {
    object: AnyObject,
    /// Set if the argument names a PVC or workload, whose policy is then the object.
    filter: Option<BackupFilter>,
}

impl Subject {
    /// A name without a kind is tried as a policy, a Snapshot, a Restore and a PVC, in that order.
    async fn find(connection: &Connection, argument: &str) -> Result<Self> {
        let mut found = AnyObject::named(connection, argument).await;
        for kind in ["snapshot", "restore"] {
            if found.is_err() && !argument.contains('/') {
                found = AnyObject::named(connection, &format!("{kind}/{argument}"))
                    .await
                    .or(found);
            }
        }

        if found.is_err()
            && let Some(target) = SelectedPolicy::through_pvcs(connection, argument).await?
        {
            let object = AnyObject::named(connection, &target.policy.name_any()).await?;
            return Ok(Self {
                object,
                filter: Some(BackupFilter::from(target)),
            });
        }
        Ok(Self {
            object: found?,
            filter: None,
        })
    }
}

/// What the objects record about the Jobs of a [`Subject`].
struct JobHistory {
    /// The UIDs of the objects that own the Jobs.
    uids: Vec<String>,
    /// The namespace of the newest Job, if it is a central mover.
    central_namespace: Option<String>,
    /// The newest Snapshot of a policy.
    backup: Option<AnyObject>,
    /// The text to print if there is no log.
    results: String,
}

impl JobHistory {
    async fn read(connection: &Connection, subject: &Subject) -> Result<Self> {
        let object = &subject.object;
        let name = object.name_any();
        let mut history = Self {
            uids: object.uid().into_iter().collect(),
            central_namespace: object.job().and_then(|job| job.namespace.clone()),
            backup: None,
            results: recorded(&object.kind.name, &name, object.conditions()),
        };
        if !object.kind.is::<SnapshotPolicy>() {
            return Ok(history);
        }

        let mut backups = objects::list::<Snapshot>(connection, object.namespace().as_deref(), None).await?;
        backups.retain(|backup| snapshots::policy(backup) == Some(name.as_str()));
        if let Some(filter) = &subject.filter {
            backups.retain(|backup| filter.matches(snapshots::policy(backup), snapshots::pvc(backup)));
        }
        history
            .uids
            .extend(backups.iter().filter_map(|backup| backup.uid()));

        backups.sort_by_key(|backup| backup.creation_timestamp());
        let newest_job = backups
            .iter()
            .rev()
            .find_map(|backup| backup.status.as_ref()?.job.as_ref());
        history.central_namespace = newest_job.and_then(|job| job.namespace.clone());
        if let Some(newest) = backups.pop() {
            history.results += &recorded(names::SNAPSHOT_KIND, &newest.name_any(), newest.conditions());
            history.backup = Some(newest.try_into()?);
        }
        Ok(history)
    }
}

/// Prints the log. If there is none, returns the recorded error or results.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let subject = Subject::find(connection, &args.object).await?;
    let object = &subject.object;
    let namespace = object.namespace();
    let JobHistory {
        uids,
        central_namespace,
        backup,
        results,
    } = JobHistory::read(connection, &subject).await?;

    let mut pod = match &central_namespace {
        Some(central) => newest_pod(connection, Some(central), &uids).await.with_context(|| {
            format!(
                "the repository uses central movers, whose logs are in namespace {central}. For the result and its \
                 errors, run `kubectl describe {}`",
                object.object_name()
            )
        }),
        None => newest_pod(connection, namespace.as_deref(), &uids).await,
    };

    // The Job that looked up a Restore's backup can outlast the one that wrote the files.
    if let (Ok(pod), Some(_)) = (&mut pod, object.get::<Restore>()) {
        let job = object.job().map(|job| &job.name);
        pod.take_if(|pod| pod.owner_references().first().map(|owner| &owner.name) != job);
    }

    // A failed run may have no pod, and the log of an earlier backup would mislead.
    let run = backup.as_ref().unwrap_or(object);
    let started = pod.iter().flatten().find_map(|pod| pod.creation_timestamp());
    let no_log = format!(
        "{} has no log, because {}.",
        run.object_name().kind_and_name(),
        why_no_log(run)
    );
    if started < run.creation_timestamp()
        && let Some(failure) = last_failure(run)
    {
        note!("{no_log} It has recorded this:");
        let lines = failure.stderr_tail.iter().flat_map(|tail| tail.lines());
        let tail: String = lines.map(|line| printable(line) + "\n").collect();
        return Ok(format!("{tail}Error: {}\n", printable(&failure.message)));
    }

    // Advice names this command long after a Job has ended.
    let Some(pod) = pod? else {
        note!("{no_log} These are the recorded results:");
        return Ok(results);
    };

    note!("Log of pod {}:", pod.name_any());
    let _pause = spinner::pause();
    let params = LogParams {
        follow: args.follow,
        tail_lines: args.tail,
        ..LogParams::default()
    };
    read_log(connection, &pod, params, |line| {
        print_verbatim(&format!("{}\n", printable(line.trim_end())))
    })
    .await?;
    Ok(String::new())
}

/// The failure of a Snapshot or Restore, also one that `doctor` does not report yet because a retry follows.
fn last_failure(run: &AnyObject) -> Option<&RunFailure> {
    let backup = run.get::<Snapshot>().and_then(|backup| backup.status.as_ref());
    run.failure()
        .or_else(|| backup?.interrupted.as_ref()?.failure.as_ref())
}

/// Why no pod exists for the object. `docs/reference/movers.md#logs` has the operator's rules.
fn why_no_log(run: &AnyObject) -> &'static str {
    let uses_temporary_pvc = match (run.get::<Snapshot>(), run.get::<Restore>()) {
        (Some(_), _) => conditions::is_true(run.conditions(), conditions::SOURCE_STAGED),
        (_, Some(restore)) => {
            let mut target = restore.status.iter().flat_map(|status| &status.target);
            target.any(|target| target.pvc_prime.is_some() || target.volume.is_some())
        }
        (None, None) => {
            return "none of its Jobs is running. Its Jobs are deleted as soon as their results are recorded";
        }
    };
    let failure = last_failure(run);
    let awaits_pod = conditions::is_true(run.conditions(), conditions::RECONCILING)
        || failure.is_some_and(|failure| failure.class == Reason::PodNotStarted);

    match run.job() {
        None if failure.is_some_and(|failure| failure.stderr_tail.is_some() || !run.has_failed()) => {
            "a failed Job is deleted before a retry"
        }
        None => "it has no Job",
        Some(_) if awaits_pod => "its pod has not started",
        Some(job) if job.namespace.is_some() => {
            "the Job of a central mover is deleted within a minute of its end"
        }
        Some(_) if uses_temporary_pvc => {
            "a Job that uses a temporary PVC is deleted as soon as it ends, to free that PVC"
        }
        Some(_) => {
            "its pod was deleted. By default, a pod stays for an hour, unless its Job is stopped or its PVC is deleted"
        }
    }
}

/// One line for each condition of an object, except those that repeat `Ready`.
fn recorded(kind: &str, name: &str, list: &[Condition]) -> String {
    let shown = list.iter().filter(|condition| {
        condition.type_ != conditions::RECONCILING && condition.type_ != conditions::STALLED
    });
    let lines = shown.map(|condition| {
        let Condition {
            type_,
            status,
            reason,
            message,
            ..
        } = condition;
        printable(&format!("{kind} {name}: {type_}={status} {reason}: {message}")) + "\n"
    });
    lines.collect()
}
