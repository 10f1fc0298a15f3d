//! `kubectl holdfast logs`: prints the log of the most recent Job that ran for a backup object, or else the
//! results that the object has recorded.

use anyhow::{Context as _, Result};
use holdfast_api::conditions::{self, HasConditions as _};
use holdfast_api::{Snapshot, SnapshotPolicy, names};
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
    /// The newest Snapshot.
    backup: Option<Snapshot>,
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
            backup: object.get::<Snapshot>().cloned(),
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
        history.backup = backups.pop();
        if let Some(newest) = &history.backup {
            history.results += &recorded(names::SNAPSHOT_KIND, &newest.name_any(), newest.conditions());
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

    let pod = match &central_namespace {
        Some(central) => newest_pod(connection, Some(central), &uids).await.with_context(|| {
            format!(
                "the repository uses central movers, whose logs are in namespace {central}. For the result and its \
                 errors, run `kubectl describe {}`",
                object.object_name()
            )
        }),
        None => newest_pod(connection, namespace.as_deref(), &uids).await,
    };

    // A backup that failed in a hook has no pod, and the log of an earlier backup would mislead.
    let started = pod.iter().flatten().find_map(|pod| pod.creation_timestamp());
    if let Some(backup) = backup
        && started < backup.creation_timestamp()
        && let Some(failure) = backup
            .status
            .as_ref()
            .and_then(|status| status.reported_failure())
    {
        note!(
            "No Job log of snapshot/{} is available. Its error was:",
            backup.name_any()
        );
        return Ok(format!("{}\n", printable(&failure.message)));
    }

    // Advice names this command long after a Job has ended.
    let Some(pod) = pod? else {
        note!(
            "There is no log: no Job has started, or the Job was cleaned up (by default within an hour). These are \
             the recorded results."
        );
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
