//! Finds the pods and controllers that would use a volume although a rollback has stopped its workloads.

use std::fmt;

use anyhow::{Result, ensure};
use holdfast_api::{Restore, names};
use k8s_openapi::api::autoscaling::v2::{HorizontalPodAutoscaler, HorizontalPodAutoscalerSpec};
use k8s_openapi::api::batch::v1::{CronJob, Job, JobSpec};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::api::ObjectMeta;
use kube::{Resource as _, ResourceExt as _};

use super::{gitops, leftovers};
use crate::backups::runs::Run as _;
use crate::client::connect::Connection;
use crate::client::patch::MergePatch;
use crate::client::text::printable;
use crate::client::{MANAGER, objects};
use crate::rollbacks::workload::{Workload, patch_command};
use crate::workloads::pods::{has_volume, pods_using};
use crate::workloads::unmountable::ensure_mountable;
use crate::workloads::volumes::ensure_not_terminating;

/// Something that the user has to stop before a rollback.
pub struct Conflict {
    /// Whole sentences.
    pub cause: String,
    /// The command that ends the conflict.
    pub remedy: String,
    /// The command that reverts the remedy.
    pub afterwards: Option<String>,
}

impl fmt::Display for Conflict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "\n  {} Run:\n    {}", printable(&self.cause), self.remedy)?;
        match &self.afterwards {
            Some(command) => write!(f, "\n  After the rollback, revert that: {command}"),
            None => Ok(()),
        }
    }
}

/// Fails with all conflicts at once, each with its remedy.
pub async fn check(connection: &Connection, workloads: &[Workload], pvcs: &[&str]) -> Result<()> {
    let namespace = connection.namespace.as_str();
    let mut found = other_users(connection, workloads, pvcs).await?;
    found.extend(other_restores(connection, pvcs).await?);

    let autoscalers = objects::list(connection, Some(namespace), None).await?;
    for workload in workloads {
        found.extend(owning_operator(workload, namespace));
        found.extend(
            autoscalers
                .iter()
                .filter_map(|candidate| autoscaler(candidate, workload, namespace)),
        );
        found.extend(gitops::conflicts(connection, workload).await);
    }

    refuse(&found)
}

/// Fails if one of the `pvcs`, or any other PVC of the `workloads`, is being deleted. Stopping the pods would delete its volume.
/// Also fails if the application cannot mount one of the `pvcs`.
pub async fn check_volumes(connection: &Connection, workloads: &[Workload], pvcs: &[&str]) -> Result<()> {
    let mut all =
        objects::list::<PersistentVolumeClaim>(connection, Some(&connection.namespace), None).await?;
    ensure_not_terminating(all.iter().filter(|pvc| {
        let name = pvc.name_any();
        pvcs.contains(&name.as_str()) || workloads.iter().any(|workload| workload.uses(&name))
    }))?;

    all.retain(|pvc| pvcs.contains(&pvc.name_any().as_str()));
    ensure_mountable(connection, &all).await
}

/// Fails unless there are no conflicts.
pub fn refuse(found: &[Conflict]) -> Result<()> {
    let list: String = found.iter().map(Conflict::to_string).collect();
    ensure!(
        found.is_empty(),
        "the volume could be used during the rollback. Nothing was changed.{list}"
    );
    Ok(())
}

/// The pods, Jobs and CronJobs that mount one of the PVCs, apart from the pods of `workloads`.
pub async fn other_users(
    connection: &Connection,
    workloads: &[Workload],
    pvcs: &[&str],
) -> Result<Vec<Conflict>> {
    let mut found = jobs(connection, pvcs).await?;
    found.extend(other_pods(connection, workloads, pvcs).await?);
    Ok(found)
}

/// The unfinished Restores into one of the PVCs, apart from those of an interrupted rollback. A Restore that waits for
/// the application to stop would overwrite the volume before the safety backup.
pub async fn other_restores(connection: &Connection, pvcs: &[&str]) -> Result<Vec<Conflict>> {
    let namespace = connection.namespace.as_str();
    let no_rollbacks = format!("!{}", names::ROLLBACK);

    let mut found = Vec::new();
    for restore in objects::list::<Restore>(connection, Some(namespace), Some(&no_rollbacks)).await? {
        let name = restore.name_any();
        let is_target = leftovers::target(&restore).is_some_and(|pvc| pvcs.contains(&pvc));
        if is_target && !restore.spec.dry_run && restore.outcome().is_none() {
            found.push(Conflict {
                cause: format!(
                    "Restore {name} has yet to finish writing to the volume. Wait for it, or cancel it."
                ),
                remedy: format!("kubectl delete kopiarestore/{name} -n {namespace}"),
                afterwards: None,
            });
        }
    }
    Ok(found)
}

/// The object's controller as `Kind name`.
fn controller(metadata: &ObjectMeta) -> Option<String> {
    let mut owners = metadata.owner_references.iter().flatten();
    let owner = owners.find(|owner| owner.controller == Some(true))?;
    Some(format!("{} {}", owner.kind, owner.name))
}

/// The CronJobs and unfinished Jobs that mount one of the PVCs.
async fn jobs(connection: &Connection, pvcs: &[&str]) -> Result<Vec<Conflict>> {
    let namespace = connection.namespace.as_str();
    let mut titles = Vec::new();
    for cron in objects::list::<CronJob>(connection, Some(namespace), None).await? {
        let spec = cron.spec.as_ref().filter(|spec| spec.suspend != Some(true));
        if spec.is_some_and(|spec| spec.job_template.spec.iter().any(|job| mounts(job, pvcs))) {
            titles.push(format!("cronjob/{}", cron.name_any()));
        }
    }

    let no_movers = format!("!{}", names::OP_LABEL);
    for job in objects::list::<Job>(connection, Some(namespace), Some(&no_movers)).await? {
        let would_mount = job
            .spec
            .iter()
            .any(|spec| spec.suspend != Some(true) && mounts(spec, pvcs));
        if would_mount && !has_ended(&job) {
            titles.push(format!("job/{}", job.name_any()));
        }
    }

    Ok(titles
        .iter()
        .map(|title| job_conflict(title, namespace))
        .collect())
}

fn mounts(job: &JobSpec, pvcs: &[&str]) -> bool {
    job.template.spec.iter().any(|pod| has_volume(pod, pvcs))
}

fn has_ended(job: &Job) -> bool {
    let mut conditions = job
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten());
    conditions.any(|condition| {
        condition.status == "True" && ["Complete", "Failed"].contains(&condition.type_.as_str())
    })
}

/// The conflict with a Job or a CronJob, which both have the field `spec.suspend`.
fn job_conflict(title: &str, namespace: &str) -> Conflict {
    let suspend = MergePatch::of_spec(&JobSpec::default(), |spec| spec.suspend = Some(true));
    let resume = MergePatch::of_spec(&JobSpec::default(), |spec| spec.suspend = Some(false));
    Conflict {
        cause: format!("The pods of {title} mount the volume."),
        remedy: patch_command(title, namespace, &suspend),
        afterwards: Some(patch_command(title, namespace, &resume)),
    }
}

/// The pods that belong neither to the workloads nor to a Job, and that are not terminating.
async fn other_pods(connection: &Connection, workloads: &[Workload], pvcs: &[&str]) -> Result<Vec<Conflict>> {
    let mut pods = pods_using(connection, pvcs).await?;
    pods.retain(|pod| {
        pod.metadata.deletion_timestamp.is_none()
            && !workloads.iter().any(|workload| workload.selects(pod))
            && !pod
                .owner_references()
                .iter()
                .any(|owner| owner.kind == Job::kind(&()))
    });

    let conflicts = pods.iter().map(|pod| {
        let name = pod.name_any();
        let first =
            controller(&pod.metadata).map(|owner| format!(" Stop {owner} first, or it replaces the pod."));
        Conflict {
            cause: format!(
                "Pod {name} uses the volume, but belongs to no Deployment or StatefulSet.{}",
                first.unwrap_or_default()
            ),
            remedy: format!("kubectl delete pod/{name} -n {}", connection.namespace),
            afterwards: None,
        }
    });
    Ok(conflicts.collect())
}

/// Each operator is paused in its own way, so only a workload that stays at zero shows that it is paused.
fn owning_operator(workload: &Workload, namespace: &str) -> Option<Conflict> {
    if workload.replicas == 0 {
        return None;
    }

    let owner = controller(&workload.metadata)?;
    let title = workload.title();
    let cause = format!("The operator of {owner} would start {title} again. Pause that operator first.");
    Some(stop_manually(workload, namespace, cause))
}

/// The commands that stop the running workloads of `pvc`, for storage that lets no second pod mount it.
pub fn how_to_release(pvc: &str, workloads: &[Workload], namespace: &str) -> String {
    workloads
        .iter()
        .filter(|workload| workload.replicas > 0 && workload.uses(pvc))
        .map(|workload| {
            let cause = format!("Stop {}, and then repeat the rollback.", workload.title());
            stop_manually(workload, namespace, cause).to_string()
        })
        .collect()
}

fn stop_manually(workload: &Workload, namespace: &str, cause: String) -> Conflict {
    let scale = format!("kubectl scale {} -n {namespace}", workload.title());
    Conflict {
        cause,
        remedy: format!("{scale} --replicas=0"),
        afterwards: Some(format!("{scale} --replicas={}", workload.replicas)),
    }
}

/// A HorizontalPodAutoscaler leaves a workload without replicas alone, unless its minimum is zero. KEDA starts such a
/// workload itself, and has a HorizontalPodAutoscaler for each ScaledObject that is not paused.
fn autoscaler(
    autoscaler: &HorizontalPodAutoscaler,
    workload: &Workload,
    namespace: &str,
) -> Option<Conflict> {
    let spec = autoscaler.spec.as_ref()?;
    let target = &spec.scale_target_ref;
    let title = workload.title();
    if title != format!("{}/{}", target.kind.to_lowercase(), target.name) {
        return None;
    }

    // Unlike an owner reference, a label cannot contain characters that a shell interprets.
    if let Some(name) = autoscaler.labels().get("scaledobject.keda.sh/name") {
        let annotate =
            format!("kubectl annotate scaledobject/{name} -n {namespace} autoscaling.keda.sh/paused");
        return Some(Conflict {
            cause: format!("KEDA would start {title} again."),
            remedy: format!("{annotate}=true --overwrite --field-manager={MANAGER}"),
            afterwards: Some(format!("{annotate}-")),
        });
    }

    let object = format!("hpa/{}", autoscaler.name_any());
    (spec.min_replicas == Some(0)).then(|| Conflict {
        cause: format!("The autoscaler {object} would start {title} again."),
        remedy: min_replicas_command(&object, namespace, 1),
        afterwards: Some(min_replicas_command(&object, namespace, 0)),
    })
}

fn min_replicas_command(autoscaler: &str, namespace: &str, replicas: i32) -> String {
    let empty = HorizontalPodAutoscalerSpec::default();
    let patch = MergePatch::of_spec(&empty, |spec| spec.min_replicas = Some(replicas));
    patch_command(autoscaler, namespace, &patch)
}
