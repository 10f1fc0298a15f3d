//! `kubectl holdfast logs`: prints the log of the most recent Job that ran for a backup object.

use anyhow::{Context as _, Result};
use futures::{AsyncBufReadExt as _, TryStreamExt as _};
use holdfast_api::{Snapshot, names};
use k8s_openapi::api::batch::v1::Job;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::LogParams;

use crate::connect::{Connection, scoped};
use crate::kinds::Kind;
use crate::output::printable;
use crate::{objects, snapshots};

const EXAMPLES: &str = "Examples:
  kubectl holdfast logs photos -f    # the policy's latest backup or verification
  kubectl holdfast logs restore/photos-x7k2p
  kubectl holdfast logs maintenance/backups";

/// Arguments of `logs`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Name of a SnapshotPolicy, Snapshot or Restore, or KIND/NAME such as maintenance/NAME.
    object: String,
    /// Stream the log.
    #[arg(short, long)]
    follow: bool,
    /// Show only the last lines.
    #[arg(long, value_name = "LINES")]
    tail: Option<i64>,
}

/// Runs `logs`.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let mut found = Kind::get(connection, &args.object).await;
    for kind in ["snapshot", "restore"] {
        if found.is_err() && !args.object.contains('/') {
            found = Kind::get(connection, &format!("{kind}/{}", args.object))
                .await
                .or(found);
        }
    }
    let (kind, object) = found?;
    let name = object.name_any();
    let namespace = object.namespace();
    let mut uids = Vec::from_iter(object.uid());
    let mut central = object.data["status"]["job"]["namespace"]
        .as_str()
        .map(str::to_owned);
    if kind.name == "SnapshotPolicy" {
        let mut all = objects::list::<Snapshot>(connection, namespace.as_deref(), None).await?;
        all.retain(|s| snapshots::policy(s) == Some(name.as_str()));
        uids.extend(all.iter().filter_map(|s| s.uid()));
        let jobs = all
            .iter()
            .filter_map(|s| Some((s.creation_timestamp(), s.status.as_ref()?.job.as_ref()?)));
        let newest = jobs.max_by_key(|(created, _)| created.clone());
        central = newest.and_then(|(_, job)| job.namespace.clone());
    }
    let pod = match &central {
        Some(central) => newest_pod(connection, Some(central), &uids).await.with_context(|| {
            format!(
                "the repository uses central movers, whose logs are in namespace {central}. For the result and its \
                 errors, run `kubectl describe {}`",
                kind.argument(&object)
            )
        })?,
        None => newest_pod(connection, namespace.as_deref(), &uids).await?,
    };
    let pod = pod.with_context(|| {
        format!(
            "{} {name} has no Job with a pod: none has started, or the Job was cleaned up (by default \
             within an hour). See the last result with `kubectl describe {}`",
            kind.name,
            kind.argument(&object)
        )
    })?;
    eprintln!("Log of pod {}:", pod.name_any());
    let params = LogParams {
        follow: args.follow,
        tail_lines: args.tail,
        ..LogParams::default()
    };
    read(connection, &pod, params, |line| {
        crate::print(&format!("{}\n", printable(line.trim_end())))
    })
    .await?;
    Ok(String::new())
}

/// The newest pod of the newest Job that ran for an object with one of these UIDs.
pub async fn newest_pod(
    connection: &Connection,
    namespace: Option<&str>,
    uids: &[String],
) -> Result<Option<Pod>> {
    // Admission reserves this label for the operator.
    let mut selector = names::OP_LABEL.to_owned();
    if let [uid] = uids {
        selector.push_str(&format!(",{}={uid}", names::OWNER_UID_LABEL));
    }
    let mut jobs = objects::list::<Job>(connection, namespace, Some(&selector)).await?;
    jobs.retain(|job| {
        job.labels()
            .get(names::OWNER_UID_LABEL)
            .is_some_and(|uid| uids.contains(uid))
    });
    let Some(job) = jobs.iter().max_by_key(|job| {
        // A Restore's two Jobs can be created within the same second.
        let resolves = job
            .labels()
            .get(names::OP_LABEL)
            .is_some_and(|op| op == names::OP_RESOLVE);
        (job.creation_timestamp(), !resolves)
    }) else {
        return Ok(None);
    };
    let labels = format!(
        "batch.kubernetes.io/controller-uid={}",
        job.uid().unwrap_or_default()
    );
    let pods = objects::list::<Pod>(connection, job.namespace().as_deref(), Some(&labels)).await?;
    Ok(pods.into_iter().max_by_key(|pod| pod.creation_timestamp()))
}

/// Calls `on_line` with each line of the pod's log, including the newline.
pub async fn read(
    connection: &Connection,
    pod: &Pod,
    mut params: LogParams,
    mut on_line: impl FnMut(&str) -> Result<()>,
) -> Result<()> {
    let namespace = pod.metadata.namespace.as_deref();
    params.container = Some("mover".to_owned());
    let api = scoped::<Pod>(connection, namespace);
    let name = pod.name_any();
    let stream = api
        .log_stream(&name, &params)
        .await
        .map_err(|error| objects::failed("get", "pods/log", namespace, error))?;
    let mut lines = std::pin::pin!(stream.lines());
    while let Some(line) = lines.try_next().await.context("cannot read the pod's log")? {
        on_line(&format!("{line}\n"))?;
    }
    Ok(())
}
