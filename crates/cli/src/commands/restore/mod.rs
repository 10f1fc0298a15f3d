//! `kubectl holdfast restore`: creates a Restore for a new or existing PVC and waits for it.
//!
//! Writing to a PVC that has data always needs confirmation. If the PVC appears after the check, the Restore fails.

pub mod all;
mod args;
mod existing;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::restore::{self, NewPvc, ResolvedRestore};
use holdfast_api::shared::{RepositoryKind, RepositoryRef};
use holdfast_api::{Repository, Restore, RestoreSpec, Snapshot, SnapshotPolicy};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_protocol::ids::RepositoryId;
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim};
use kube::{Api, ResourceExt as _};

pub use self::args::Args;
use self::existing::{ExistingPvc, WriteMode};
use crate::backups::proposal::Pvcs;
use crate::backups::runs::{self, Run as _};
use crate::backups::selection::{SelectedBackup, parse_at};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::protection::classes::{ensure_storage_class, storage_classes};
use crate::terminal::choose::{self, Access, Request, Scans};
use crate::terminal::submit::{self, Deleted, DryRun, OutOfSight};
use crate::terminal::{interrupt, restore_check, transcript};
use crate::workloads::volumes::{ensure_not_terminating, warn_if_released};

/// Resolves the backup and the target, asks before writing to an existing PVC, creates the Restore and waits for it.
///
/// # Errors
/// Creates nothing if the source does not exist, the target is unsuitable or in use, or the user declines. Fails later
/// if the Restore fails or `--timeout` expires, which does not cancel the Restore.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    if args.all {
        return Box::pin(all::run(connection, args)).await;
    }

    let (source, access) = choose_source(connection, args).await?;
    let (namespace, target) = target_of(connection, args, &source)?;
    let original = if namespace == connection.namespace {
        source.pvc.as_deref()
    } else {
        None
    };

    let mut spec = spec_for_namespace(connection, &source, namespace).await?;
    let connection = &connection.in_namespace(namespace);
    if !args.path.is_empty() {
        spec.selection = Some(restore::Selection {
            paths: args.path.clone(),
        });
    }
    args.user.apply(&mut spec);

    let mut manifest = Restore {
        metadata: args.flags.metadata(namespace, target),
        spec,
        status: None,
    };

    let existing = objects::find(connection, target).await?.map(|pvc| ExistingPvc {
        connection,
        args,
        source: &source,
        pvc,
        is_original: original == Some(target),
    });
    match &existing {
        Some(existing) => existing.prepare(&mut manifest).await?,
        None => manifest.spec.target.pvc = Some(new_pvc(connection, args, target, original).await?),
    }

    if args.flags.dry_run.is_some() {
        return args.flags.preview(connection, &[manifest]).await;
    }

    // If no Snapshot matches, only the repository can show a loss, or which backup is closest.
    if source.snapshot.is_none() && source.spec.source.from_policy.is_some() {
        let found = Box::pin(look_up(connection, args, &manifest, target)).await?;
        choose::review_lookup(&source, &found, access)?;
        if let Some(from) = &mut manifest.spec.source.from_policy {
            from.as_of = found.data_time().or(from.as_of);
        }
    }

    let mut restore: Restore = runs::create(connection, &manifest, RequestMode::Persist).await?;
    if args.flags.wait {
        restore = wait(connection, args, restore).await?;
        fail_if_refused(connection, &restore, target, existing.as_ref()).await?;
    }

    let text = report(args, restore, target)?;
    if let Some(existing) = existing {
        existing.warn_about_sub_paths().await;
    }
    Ok(text)
}

/// The namespace and the name of the PVC to write to.
fn target_of<'a>(
    connection: &'a Connection,
    args: &'a Args,
    source: &'a SelectedBackup,
) -> Result<(&'a str, &'a str)> {
    let target = args
        .to
        .as_ref()
        .or(source.pvc.as_ref())
        .context("the Snapshot does not record its PVC: choose a target with --to")?;
    Ok(target.split_once('/').unwrap_or((&connection.namespace, target)))
}

/// Returns what the command does to its target, and warns if a missing target has left a volume behind.
///
/// # Errors
/// If the target is being deleted.
async fn inspect_target(connection: &Connection, args: &Args, source: &SelectedBackup) -> Result<Access> {
    let (namespace, name) = target_of(connection, args, source)?;
    let connection = &connection.in_namespace(namespace);
    let existing = objects::find::<PersistentVolumeClaim>(connection, name).await?;
    ensure_not_terminating(&existing)?;
    if existing.is_none() {
        warn_if_released(connection, name).await;
    }

    let replaces_files = matches!(
        WriteMode::of(args),
        Some(WriteMode::Overwrite | WriteMode::DeleteExtra)
    );
    Ok(if args.flags.dry_run.is_some() {
        Access::Read
    } else if existing.is_some() && replaces_files {
        Access::Overwrite
    } else {
        Access::Write
    })
}

/// Selects the backup. Also returns what the command does to its target.
async fn choose_source(connection: &Connection, args: &Args) -> Result<(SelectedBackup, Access)> {
    let is_printed = args.flags.dry_run.is_some();
    let scans = if is_printed {
        Scans::None
    } else {
        Scans::RefreshAndWait
    };
    let proposal = choose::propose(connection, &args.backup, Pvcs::One, scans, args.flags.deadline()).await?;
    // A printed manifest names the policy, so that it stays valid after retention has pruned the Snapshot.
    let prints_policy = is_printed && proposal.is_of_policy && proposal.choice.given_up.is_empty();

    let access = Box::pin(inspect_target(connection, args, &proposal.sources[0])).await?;
    let request = Request {
        at: args.backup.at,
        access,
        yes: args.yes,
        command: &|backups| args.with_backups(backups),
    };
    let mut source = choose::review(connection, vec![proposal], request)
        .await?
        .remove(0);
    restore_check::warn_if_incomplete(&source);

    let namespace = args.to.as_ref().and_then(|to| Some(to.split_once('/')?.0));
    // Another namespace reaches the backups in a Repository only through the policy.
    let needs_policy = namespace.is_some_and(|namespace| namespace != connection.namespace)
        && namespaced_repository(&source.spec, source.policy.as_ref()).is_some();
    if prints_policy {
        source.prefer_policy(args.backup.at);
    } else if needs_policy && let Some(start) = source.snapshot.as_deref().and_then(snapshots::data_time) {
        source.prefer_policy(Some(parse_at(&format!("{start:.0}"))?));
    }
    Ok((source, access))
}

/// The backup that a dry run of the `manifest` selects. Fails with the operator's message if it selects none.
async fn look_up(
    connection: &Connection,
    args: &Args,
    manifest: &Restore,
    target: &str,
) -> Result<ResolvedRestore> {
    let request = restore_check::dry_run_of(connection, manifest);
    let mut checks = restore_check::run(connection, vec![request], args.flags.deadline()).await?;
    let check = checks.pop().context("the dry run has no result")?;

    let message = runs::message(&check);
    let found = check.status.and_then(|status| status.resolved);
    found.with_context(|| format!("cannot restore PVC {target}: {message}"))
}

/// Waits until the Restore ends or needs another user or an approval, also through the operator's retries.
async fn wait(connection: &Connection, args: &Args, restore: Restore) -> Result<Restore> {
    // A blocked Restore can start long afterwards and overwrite files, so the user must know that it remains.
    let continues = format!(
        "The Restore continues in the cluster, and can still write to the PVC. To cancel it:\n    \
         kubectl delete kopiarestore/{} -n {}",
        restore.name_any(),
        connection.namespace
    );
    let _notice = interrupt::Notice::new(&continues)?;

    let needs_approval =
        |restore: &Restore| restore.outcome().is_none() && runs::has_reason(restore, &[Reason::VolumeShared]);
    let gives_up = |restore: &Restore| restore_check::needs_user(restore) || needs_approval(restore);
    let waited = submit::wait_unless(connection, restore, args.flags.deadline(), gives_up).await;
    let waited = waited.and_then(|restore| {
        ensure!(!needs_approval(&restore), runs::message(&restore));
        Ok(restore)
    });
    waited.map_err(|error| {
        if error.is::<Deleted>() {
            error
        } else if error.is::<OutOfSight>() {
            transcript::warn(&continues);
            error
        } else {
            anyhow!("{error:#}\n{continues}")
        }
    })
}

/// Deletes a Restore that the operator refused, and returns the cause as an error.
async fn fail_if_refused(
    connection: &Connection,
    restore: &Restore,
    target: &str,
    existing: Option<&ExistingPvc<'_>>,
) -> Result<()> {
    if !restore_check::discard_if_refused(connection, restore).await? {
        return Ok(());
    }
    let refusal = restore_check::refusal(restore, target).unwrap_or_default();
    let advice = existing.map(|existing| existing.advice(restore));
    bail!("{refusal}\nNothing was changed.{}", advice.unwrap_or_default())
}

fn report(args: &Args, restore: Restore, target: &str) -> Result<String> {
    let status = restore.status.as_ref();
    let taken = status.and_then(|status| status.resolved.as_ref()?.data_time());
    let omissions = restore_check::omissions(&restore);

    let mut text = args.flags.report(&[restore])?;
    if !args.flags.output.is_structured()
        && let Some(taken) = taken
    {
        text.push_str(&format!(
            "The restored data in PVC {target} is from the backup of {taken:.0}.\n"
        ));
        text.extend(omissions.map(|sentence| sentence + "\n"));
    }
    Ok(text)
}

/// The source's spec for a Restore in `namespace`.
async fn spec_for_namespace(
    connection: &Connection,
    source: &SelectedBackup,
    namespace: &str,
) -> Result<RestoreSpec> {
    let mut spec = source.spec.clone();
    if namespace == connection.namespace {
        return Ok(spec);
    }
    ensure!(
        spec.source.identity.is_none(),
        "a backup in the recycle bin cannot be restored into another namespace: run `{}` first",
        Command::new("undelete NAME").namespace(&connection.namespace)
    );

    if let Some(snapshot) = &mut spec.source.snapshot_ref {
        snapshot.namespace = Some(connection.namespace.clone());
    }
    if let Some(policy) = &mut spec.source.from_policy {
        policy.namespace = Some(connection.namespace.clone());
    }

    if let Some(name) = namespaced_repository(&spec, source.policy.as_ref()) {
        ensure!(
            spec.source.from_policy.is_some(),
            "the Snapshot is in Repository {name}, which serves only its own namespace: name its policy, with --at"
        );
        spec.repository = Some(RepositoryRef {
            name: same_repository(connection, &name, namespace).await?,
            ..RepositoryRef::default()
        });
    }
    Ok(spec)
}

/// The name of the repository that the Restore would read, unless that is a ClusterRepository or unknown.
fn namespaced_repository(spec: &RestoreSpec, policy: Option<&SnapshotPolicy>) -> Option<String> {
    let chosen = spec.repository.clone();
    let reference = chosen.or_else(|| policy?.spec.repository_refs().next().cloned());
    reference
        .filter(|reference| reference.kind == RepositoryKind::Repository)
        .map(|reference| reference.name)
}

/// The ID of the repository's storage. `None` until the repository has connected.
fn unique_id(repository: &Repository) -> Option<&RepositoryId> {
    repository.status.as_ref()?.unique_id.as_ref()
}

/// The name of the Repository in namespace `to` that is connected to the same storage as Repository `name`.
async fn same_repository(connection: &Connection, name: &str, to: &str) -> Result<String> {
    let source = objects::get::<Repository>(connection, name).await?;
    let wanted = unique_id(&source);
    let all = objects::list::<Repository>(connection, Some(to), None).await?;
    if let Some(found) = all
        .iter()
        .find(|other| wanted.is_some() && unique_id(other) == wanted)
    {
        return Ok(found.name_any());
    }

    if let Some(pending) = all.iter().find(|other| unique_id(other).is_none()) {
        let pending = pending.name_any();
        bail!(
            "Repository {pending} in namespace {to} has not connected yet, so nothing was created. Wait for it, and try \
             again:\n    kubectl wait kopiarepo/{pending} -n {to} --for=condition=Ready --timeout=5m"
        );
    }

    let namespace = Api::<Namespace>::all(connection.client.clone()).get_opt(to).await;
    // A tenant may be forbidden to check.
    ensure!(
        !matches!(namespace, Ok(None)),
        "there is no namespace {to}: correct --to, or run `kubectl create namespace {to}`"
    );
    bail!(
        "Repository {name} serves only its own namespace, and {to} has no Repository that is connected to the \
         same storage. Nothing was created. To connect it:\n    {}",
        Command::init_existing(None, Some(to))
    )
}

async fn new_pvc(connection: &Connection, args: &Args, name: &str, original: Option<&str>) -> Result<NewPvc> {
    // A printed manifest may be for another cluster.
    if let Some(class) = &args.storage.storage_class
        && args.flags.dry_run != Some(DryRun::Client)
    {
        ensure_storage_class(connection, class).await?;
    }
    let storage_class_name = match (&args.storage.storage_class, original) {
        (None, Some(original)) => inherited_class(connection, original).await?,
        (requested, _) => requested.clone(),
    };

    Ok(NewPvc {
        name: name.to_owned(),
        storage_class_name,
        capacity: args.size.clone(),
        ..NewPvc::default()
    })
}

/// The StorageClass of the PVC `original`, which other tools' backups do not record. With `None`, the operator uses the
/// recorded class if that exists, and else the default class.
async fn inherited_class(connection: &Connection, original: &str) -> Result<Option<String>> {
    let pvc = objects::find::<PersistentVolumeClaim>(connection, original).await?;
    let class = pvc.and_then(|pvc| pvc.spec?.storage_class_name);
    // An empty class disables dynamic provisioning.
    let Some(class) = class.filter(|class| !class.is_empty()) else {
        return Ok(None);
    };

    let is_inherited = match storage_classes(connection).await? {
        Some(all) => all.iter().any(|found| found.name == class),
        // The operator can check a recorded class for this user.
        None => !has_recorded_class(connection, original).await?,
    };
    Ok(is_inherited.then_some(class))
}

async fn has_recorded_class(connection: &Connection, pvc: &str) -> Result<bool> {
    let backups = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
    let mut of_pvc = backups
        .iter()
        .filter(|backup| snapshots::pvc(backup) == Some(pvc));

    Ok(of_pvc.any(|backup| snapshots::volume(backup).is_some()))
}
