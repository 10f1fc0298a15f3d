//! `kubectl holdfast accept`: records that a PVC or namespace is gone, lost its data or has no backups on purpose. It
//! changes only labels and annotations, with the values that the operator has published (`docs/design/plugin.md#findings`).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_api::health::{ProblemSeverity, PvcHealth};
use holdfast_api::{ClusterRepository, Snapshot, SnapshotPolicy, names};
use holdfast_cache::health::{PvcState, facts};
use holdfast_cache::keys::ObjectKey;
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::retention::KeepReason;
use holdfast_protocol::doubts::UNLISTED;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::{Resource as _, ResourceExt as _};
use tokio::time::Instant;

use crate::backups::{retention, snapshots, unmanaged};
use crate::client::any_object::AnyObject;
use crate::client::arguments;
use crate::client::clock;
use crate::client::connect::{Connection, list_matching};
use crate::client::kinds::Kind;
use crate::client::object_name::ObjectName;
use crate::client::objects::{self, Scope};
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::diagnosis::health;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::Inventory;
use crate::terminal::output::print;
use crate::terminal::spinner;
use crate::workloads::pvc_group;

/// How long to wait for the operator. After the deletion of a policy, it first scans the repository.
const TIMEOUT: Duration = Duration::from_secs(180);
const MIN_POLL_INTERVAL: Duration = Duration::from_millis(250);

const EXAMPLES: &str = "Deletes nothing. A later loss is reported again, unless you add --always.

Examples:
  kubectl holdfast accept statefulset/db      # has shrunk or was re-created, and lacks nothing that you need
  kubectl holdfast accept pvc/spool --always  # is often nearly empty
  kubectl holdfast accept pvc/inbox           # has no files yet
  kubectl holdfast accept pvc/old-name        # was renamed or removed
  kubectl holdfast accept pvc/scratch         # has no policy, and needs none
  kubectl holdfast accept pvc/cache --inconsistent  # has a database that you do not need
  kubectl holdfast accept policy/wiki         # is suspended, or lacks a schedule or its recovered hooks, on purpose
  kubectl holdfast accept namespace/staging   # was deleted; needs write access to the ClusterRepository";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// A PVC, or a workload, a policy or a deleted namespace as KIND/NAME.
    #[arg(value_name = "PVC|KIND/NAME", required = true)]
    objects: Vec<String>,
    /// Also accept every later drop in size, even of a re-created PVC. Keeps the backups from before a loss for only 30
    /// days. Re-creating the PVC is still an error.
    #[arg(long)]
    always: bool,
    /// Accept only that the databases which the PVC's warning names may be inconsistent, now and later. A loss stays open.
    #[arg(long, conflicts_with_all = ["always", "loss"])]
    inconsistent: bool,
    /// Accept only the PVC's loss. Needed if the PVC also has a warning about a database.
    #[arg(long)]
    loss: bool,
    /// Has no effect, because the command asks no question.
    #[arg(short = 'y', long = "yes")]
    _yes: bool,
}

/// Accepts the loss that `doctor` reports, and waits until the operator has ended it. Can be repeated.
///
/// # Errors
/// If the object is unknown, its problem is not a loss, the user may not record the acceptance, or the operator does
/// not respond. The objects before it stay accepted.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let has_flag = args.always || args.inconsistent || args.loss;
    for object in &args.objects {
        match object.split_once('/').unwrap_or(("pvc", object)) {
            (kind, name) if arguments::is_pvc(kind) => print(&accept_pvc(connection, name, args).await?)?,
            ("ns" | "namespace" | "namespaces", name) if !has_flag => {
                print(&accept_namespace(connection, name).await?)?;
            }
            (kind, name) if !has_flag && Kind::named(kind).is_ok_and(|kind| kind.is::<SnapshotPolicy>()) => {
                print(&accept_policy(connection, name).await?)?;
            }
            (kind, name) => {
                for pvc in pvcs_of_workload(connection, kind, name, args).await? {
                    print(&accept_pvc(connection, &pvc, args).await?)?;
                }
            }
        }
    }
    Ok(String::new())
}

/// The workload's PVCs that have a loss, or else the empty ones, or else all. Accepting a loss must not put a permanent label on another PVC.
async fn pvcs_of_workload(
    connection: &Connection,
    kind: &str,
    name: &str,
    args: &Args,
) -> Result<Vec<String>> {
    let all = objects::list(connection, Some(&connection.namespace), None).await?;
    let Some(group) = pvc_group::find_group(connection, kind, name, &all).await? else {
        bail!(
            "cannot accept {kind}/{name}: name a PVC or a workload or, without flags, a policy or a namespace"
        );
    };

    let (mut lost, mut empty) = (Vec::new(), Vec::new());
    for pvc in &group.pvcs {
        let read = async || Observed::read(connection, pvc).await;
        let observed = wait_for("reported the state of the PVC", read, Observed::is_up_to_date).await?;
        if observed.acceptance().is_some() {
            lost.push(pvc.clone());
        } else if observed.is_empty() {
            empty.push(pvc.clone());
        }
    }
    let open = if lost.is_empty() { empty } else { lost };
    let applies_to_all = open.is_empty() || args.always || args.inconsistent;
    Ok(if applies_to_all { group.pvcs } else { open })
}

fn pvcs_of(policy: &SnapshotPolicy) -> impl Iterator<Item = &PvcHealth> {
    let health = policy.status.iter().flat_map(|status| &status.health);
    health.flat_map(|health| &health.pvcs)
}

/// The health of the policy's PVCs that get no scheduled backups from it.
fn stopped_pvcs(policy: &SnapshotPolicy) -> impl Iterator<Item = &PvcHealth> {
    pvcs_of(policy).filter(|entry| entry.stopped_since.is_some())
}

/// Accepts that a policy was recovered without its hooks, and that it has stopped.
async fn accept_policy(connection: &Connection, name: &str) -> Result<String> {
    let policy = health::wait_for_policy_status(connection, name).await?;
    if policy.missing_hooks().is_none() {
        return accept_stop(connection, name).await;
    }

    let patch = MergePatch::of(&policy, |policy| {
        _ = policy.annotations_mut().remove(names::HOOKS_MISSING)
    });
    objects::patch::<SnapshotPolicy>(connection, name, &patch, RequestMode::Persist).await?;
    let read = async || objects::get::<SnapshotPolicy>(connection, name).await;
    let policy = wait_for("confirmed the acceptance", read, |policy| {
        pvcs_of(policy).all(|entry| entry.problem(Reason::HooksMissing).is_none())
    })
    .await?;

    let mut text = format!("Accepted that policy {name} backs up without its hooks.\n");
    if stopped_pvcs(&policy).next().is_some() {
        text += &accept_stop(connection, name).await?;
    }
    Ok(text)
}

/// Accepts that a policy is suspended or has no schedule.
async fn accept_stop(connection: &Connection, name: &str) -> Result<String> {
    let mut policy = health::wait_for_policy_status(connection, name).await?;
    if stopped_pvcs(&policy).next().is_none() {
        // The policy's status does not show whether the operator has seen a change to a schedule or repository.
        tokio::time::sleep(health::PUBLISHING_DELAY.unsigned_abs()).await;
        policy = objects::get(connection, name).await?;
    }

    let Some(since) = stopped_pvcs(&policy)
        .filter_map(|entry| entry.stopped_since)
        .max()
    else {
        return Ok(format!(
            "Policy {name} reports no stopped backups, so nothing was changed.\n"
        ));
    };

    let patch = MergePatch::annotation(names::STOP_ACCEPTED, since);
    objects::patch::<SnapshotPolicy>(connection, name, &patch, RequestMode::Persist).await?;
    wait_for(
        "confirmed the acceptance",
        async || objects::get::<SnapshotPolicy>(connection, name).await,
        |policy| stopped_pvcs(policy).all(|entry| entry.problem(Reason::BackupsStopped).is_none()),
    )
    .await?;

    Ok(format!(
        "Accepted that policy {name} takes no scheduled backups, until they resume. A loss of data is still an error.\n"
    ))
}

/// The patch that accepts the loss of a namespace in one ClusterRepository.
struct NamespaceAcceptance {
    repository: String,
    patch: MergePatch,
}

/// An acceptance for each ClusterRepository that reports the namespace as missing.
async fn pending_acceptances(connection: &Connection, namespace: &str) -> Result<Vec<NamespaceAcceptance>> {
    let kind = Kind::named(&ClusterRepository::kind(&()))?;
    let listed = list_matching(&kind.api(connection, None), Default::default())
        .await
        .map_err(|error| objects::failed("list", &kind.resource.plural, None, error))?;
    let inventory = Inventory {
        objects: listed
            .into_iter()
            .map(|object| AnyObject::decode(kind, object))
            .collect(),
        namespace: Some(namespace.to_owned()),
        ..Inventory::default()
    };

    let mut acceptances = Vec::new();
    for (repository, missing) in health::missing_namespaces(&inventory) {
        let (key, value) = missing.acceptance();
        acceptances.push(NamespaceAcceptance {
            repository: repository.name_any(),
            patch: MergePatch::annotation(&key, value),
        });
    }
    Ok(acceptances)
}

async fn accept_namespace(connection: &Connection, name: &str) -> Result<String> {
    let read = async || pending_acceptances(connection, name).await;
    let open = read().await?;
    if open.is_empty() {
        return Ok(format!(
            "No ClusterRepository reports namespace {name} as missing, so nothing was changed.\n"
        ));
    }

    let kind = Kind::named(&ClusterRepository::kind(&()))?;
    for NamespaceAcceptance { repository, patch } in open {
        kind.patch(connection, None, &repository, &patch).await?;
    }

    wait_for("confirmed the acceptance", read, Vec::is_empty).await?;
    Ok(format!(
        "Accepted that namespace {name} is gone. Its backups stay in the repository.\n"
    ))
}

/// What is known about one PVC.
struct Observed {
    key: ObjectKey,
    inventory: Inventory,
    pvc: Option<PersistentVolumeClaim>,
    /// One entry for each policy and repository.
    health: Vec<PvcHealth>,
}

impl Observed {
    async fn read(connection: &Connection, name: &str) -> Result<Self> {
        let namespace = &connection.namespace;
        let inventory = Inventory::read(
            connection,
            &Scope {
                all_namespaces: false,
                selector: None,
            },
        )
        .await?;
        ensure!(
            inventory.has_all_pvcs,
            "you may not list the PVCs in namespace {namespace}"
        );
        ensure!(
            health::missing_namespaces(&inventory).next().is_none(),
            "the whole namespace {namespace} is gone. To accept the loss of all its PVCs:\n    {}",
            Command::new("accept").arg(format!("namespace/{namespace}"))
        );

        let volumes = health::volumes(&Index::new(&inventory), clock::now());
        let health = volumes
            .into_iter()
            .map(|volume| volume.health)
            .filter(|health| health.pvc == name)
            .collect();
        let mut pvcs = inventory.pvcs.iter();
        let pvc = pvcs
            .find(|pvc| pvc.name_any() == name && pvc.metadata.deletion_timestamp.is_none())
            .cloned();

        Ok(Self {
            key: ObjectKey::new(namespace, name),
            inventory,
            pvc,
            health,
        })
    }

    fn backups(&self) -> impl Iterator<Item = &Snapshot> {
        let all = self.inventory.iter();
        all.filter(|backup| snapshots::pvc(backup) == Some(self.key.name.as_str()))
    }

    /// Whether the PVC may have backups that only the next scan lists, as after the deletion of its policy.
    fn may_await_scan(&self) -> bool {
        let objects = self.inventory.all_objects().into_iter();
        let mut catalogs = objects.filter_map(|object| object.repository_status()?.catalog.as_ref());
        !self.backups().any(snapshots::is_available)
            && (self.inventory.lacks_cluster_repositories
                || catalogs.any(|catalog| catalog.scan_due.is_some()))
    }

    /// The value of the annotation that accepts the open loss, if there is one.
    fn acceptance(&self) -> Option<Timestamp> {
        let problems = self.health.iter().flat_map(|health| &health.problems);
        problems.filter_map(|problem| problem.accept_with).max()
    }

    /// Whether `doctor` warns that a database changed during the PVC's newest backup.
    fn may_be_inconsistent(&self) -> bool {
        let mut all = self.health.iter();
        all.any(|health| health.problem(Reason::DatabaseChanged).is_some())
    }

    /// Whether `doctor` warns that no backup of the PVC has a file.
    fn is_empty(&self) -> bool {
        let mut all = self.health.iter();
        all.any(|health| health.problem(Reason::BackupsEmpty).is_some())
    }

    /// Whether the PVC could be deleted now without causing an error.
    fn allows_deletion(&self) -> bool {
        snapshots::health(&self.key, None, self.backups(), &[], clock::now())
            .problem(Reason::PvcMissing)
            .is_none_or(|problem| problem.severity == ProblemSeverity::Warning)
    }

    /// Whether the operator has noticed that the PVC was deleted or created, and a missing PVC's backups have Snapshots.
    fn is_up_to_date(&self) -> bool {
        if self.backups().next().is_none() && self.inventory.is_being_listed() {
            return false;
        }

        self.health.iter().all(|health| {
            let is_missing = health.problem(Reason::PvcMissing).is_some();
            match self.pvc {
                Some(_) => !is_missing,
                None if is_missing => health.best_backup().is_some() && self.backups().next().is_some(),
                None => health.retired || health.best_backup().is_none(),
            }
        })
    }
}

async fn accept_pvc(connection: &Connection, name: &str, args: &Args) -> Result<String> {
    if args.inconsistent {
        return accept_inconsistency(connection, name).await;
    }

    let read = async || Observed::read(connection, name).await;
    let observed = wait_for("reported the state of the PVC", read, Observed::is_up_to_date).await?;

    // The operator keeps the backups of an accepted loss for good, unless it has already seen this label.
    let always = match &observed.pvc {
        Some(pvc) if args.always => {
            let effect = "may vary in size. A much smaller backup is no longer an error, and the backups from before a \
                          loss stay for only 30 days";
            label(connection, pvc, names::SIZE_VARIES_LABEL, effect).await?
        }
        Some(_) | None => String::new(),
    };

    let mut text = String::new();
    if let Some(value) = observed.acceptance() {
        // A user who only wants to end the warning must not give up data.
        let accept = Command::new("accept")
            .arg(format!("pvc/{name}"))
            .namespace(&connection.namespace);
        ensure!(
            args.loss || args.always || !observed.may_be_inconsistent(),
            "nothing was changed, because PVC {name} has both a possible loss of data and a warning about a database. \
             Choose what to accept:\n    {}\n    {}",
            accept.clone().flag("--inconsistent"),
            accept.flag("--loss")
        );

        text += &accept_loss(connection, &observed, name, value).await?;
        wait_for("confirmed the acceptance", read, |now| {
            now.acceptance() != Some(value)
        })
        .await?;
        text += &describe_remains(connection, &observed).await?;
    }

    text += &always;
    if let Some(pvc) = &observed.pvc {
        if observed.acceptance().is_none() && !args.loss && !args.always {
            text += &accept_lack_of_backups(connection, &observed, pvc).await?;
            if observed.is_empty() {
                let effect = "may be empty. Once it has files, their loss is still an error";
                text += &label(connection, pvc, names::EMPTY_ACCEPTED_LABEL, effect).await?;
                wait_for("confirmed the acceptance", read, |now| !now.is_empty()).await?;
            }
        }

        // This acceptance is permanent, so it must not be a side effect of accepting something else.
        if text.is_empty() && !args.loss && observed.may_be_inconsistent() {
            text += &accept_inconsistency(connection, name).await?;
        }
    }

    if text.is_empty() {
        nothing_to_accept(connection, &observed, name).await
    } else {
        Ok(text)
    }
}

/// Accepts the databases that the PVC's warnings name, also for later backups. An annotation on the PVC outlasts its policy.
async fn accept_inconsistency(connection: &Connection, name: &str) -> Result<String> {
    let pvc: PersistentVolumeClaim = objects::get(connection, name).await?;
    let (state, now) = (PvcState::of(&pvc), clock::now());
    let read = async || Observed::read(connection, name).await;

    // The published warning can lag behind a backup that has just ended, so the names come from the Snapshots.
    let observed = read().await?;
    let views: Vec<_> = observed
        .backups()
        .map(|it| Arc::new(SnapshotView::from(it)))
        .collect();
    let mut by_repository = BTreeMap::<_, Vec<_>>::new();
    for view in &views {
        let group = by_repository.entry(view.recorded_repository()).or_default();
        group.push(Arc::clone(view));
    }
    let mut doubts: BTreeMap<_, _> = by_repository
        .values()
        .filter_map(|views| facts(Some(&state), views, [], now).changed_database)
        .flat_map(|evidence| evidence.doubts)
        .collect();
    let has_unlisted = doubts.remove(UNLISTED).is_some();

    let object = format!("pvc/{name} -n {}", connection.namespace);
    let accept_all = format!(
        "To accept all of its databases, also later ones:\n    kubectl label {object} --overwrite {}=true",
        names::CONSISTENCY_OPTIONAL_LABEL
    );
    let mut text = format!("No warning about PVC {name} names a database, so nothing was changed.\n");
    if !doubts.is_empty() {
        let earlier = facts(Some(&state), &views, [], now)
            .history(now)
            .accepted_databases();
        let mut accepted = earlier.map(|(_, names)| names).unwrap_or_default();
        accepted.0.extend(doubts.keys().cloned());
        ensure!(
            accepted.fits(),
            "nothing was changed, because PVC {name} has too many databases to accept by name. {accept_all}"
        );

        let key = names::INCONSISTENCY_ACCEPTED;
        let patch = MergePatch::annotation(key, serde_json::to_string(&accepted)?).if_uid(&state.uid);
        objects::patch::<PersistentVolumeClaim>(connection, name, &patch, RequestMode::Persist).await?;
        text = format!(
            "Backups of PVC {name} may have inconsistent copies of {}. Only a restore still warns about that. To undo \
             this:\n    kubectl annotate {object} {key}-\n",
            printable(&accepted.0.into_iter().collect::<Vec<_>>().join(" and "))
        );
    }

    if has_unlisted {
        return Ok(format!(
            "{text}The warning stays, because the newest backup of PVC {name} may have doubtful databases that it does \
             not list. {accept_all}\n"
        ));
    }
    wait_for("confirmed the acceptance", read, |now| !now.may_be_inconsistent()).await?;
    Ok(text)
}

/// Accepts that the PVC's policies have stopped or, if it has none, labels it as unprotected.
///
/// The label also covers later losses, so this must never be a side effect of accepting one.
async fn accept_lack_of_backups(
    connection: &Connection,
    observed: &Observed,
    pvc: &PersistentVolumeClaim,
) -> Result<String> {
    let name = observed.key.name.as_str();
    if observed
        .inventory
        .policy_of(&connection.namespace, name)
        .is_some()
    {
        let mut text = String::new();
        for policy in observed.inventory.iter::<SnapshotPolicy>() {
            if stopped_pvcs(policy).any(|entry| entry.pvc == name) {
                text += &accept_stop(connection, &policy.name_any()).await?;
            }
        }
        return Ok(text);
    }

    let effect = "stays unprotected. No policy backs it up, and its existing backups stay";
    let text = label(connection, pvc, names::UNPROTECTED_LABEL, effect).await?;

    // The label is deleted with the PVC, so the operator must copy the acceptance first.
    if !observed.allows_deletion() {
        let read = async || Observed::read(connection, name).await;
        wait_for("confirmed the acceptance", read, Observed::allows_deletion).await?;
    } else if observed.may_await_scan() {
        // No Snapshot can confirm the copy.
        tokio::time::sleep(health::PUBLISHING_DELAY.unsigned_abs()).await;
    }
    Ok(text)
}

async fn accept_loss(
    connection: &Connection,
    observed: &Observed,
    name: &str,
    value: Timestamp,
) -> Result<String> {
    let patch = MergePatch::annotation(names::LOSS_ACCEPTED, value);
    let backups = observed.health.iter().filter_map(|health| health.best_backup());
    let what = if let Some(pvc) = &observed.pvc {
        let patch = patch.if_uid(&pvc.uid().unwrap_or_default());
        objects::patch::<PersistentVolumeClaim>(connection, name, &patch, RequestMode::Persist).await?;
        "keeps its current data"
    } else {
        // The Snapshots are the only objects that remain and that a tenant may change.
        for backup in backups.clone() {
            objects::patch::<Snapshot>(connection, &backup.snapshot, &patch, RequestMode::Persist).await?;
        }
        let is_terminating = observed.inventory.pvcs.iter().any(|pvc| pvc.name_any() == name);
        if is_terminating {
            "is being deleted"
        } else {
            "is gone"
        }
    };

    let newest = backups.max_by_key(|backup| backup.start_time);
    let kept = newest.map(|backup| {
        format!(
            "The last backup with its earlier data is snapshot/{}, from {:.0}.\n",
            backup.snapshot,
            backup.data_time()
        )
    });
    Ok(format!(
        "Accepted that PVC {name} {what}. Nothing was deleted.\n{}",
        kept.unwrap_or_default()
    ))
}

/// Says how to free the storage of the data whose loss was accepted. `before` is the state before the acceptance.
async fn describe_remains(connection: &Connection, before: &Observed) -> Result<String> {
    // The operator classifies the backups a moment after it has confirmed the acceptance.
    tokio::time::sleep(health::PUBLISHING_DELAY.unsigned_abs()).await;
    let now = Observed::read(connection, &before.key.name).await?;

    let mut text = String::new();
    for group in unmanaged::groups(now.inventory.iter(), &now.inventory.objects) {
        if group.backups.iter().any(|view| view.pvc() == Some(&now.key.name)) {
            text += &(unmanaged::describe(&group, &group.brief_advice()) + "\n");
        }
    }

    let (index, pvc) = (
        Index::new(&before.inventory),
        ObjectName::new::<PersistentVolumeClaim>(Some(&now.key.namespace), &now.key.name),
    );
    let best = || before.health.iter().filter_map(|health| health.best_backup());
    if let Some(deletion) = best().find_map(|backup| index.deletion_of(&pvc, &backup.snapshot)) {
        let undelete = deletion.undelete_command();
        return Ok(text
            + &format!(
                "That backup was deleted earlier, and can now expire. To keep it:\n    {undelete}\n"
            ));
    }

    // Retention exempts the last backup before an accepted loss.
    if let Some(last) = best().max_by_key(|backup| backup.start_time)
        && let Some(backup) = now.backups().find(|backup| backup.name_any() == last.snapshot)
        && let Some(policy) = now
            .inventory
            .iter::<SnapshotPolicy>()
            .find(|it| it.metadata.name.as_deref() == snapshots::policy(backup))
        && unmanaged::cause(backup).is_none()
    {
        let outcomes = retention::preview(policy, now.backups(), &now.inventory.pvcs, clock::now());
        let mut own = outcomes
            .iter()
            .filter(|outcome| outcome.snapshot == last.snapshot);
        let object = format!("kopiasnap/{} -n {}", last.snapshot, now.key.namespace);
        text += &if own.any(|outcome| outcome.kept_by.contains(&KeepReason::ExpectedLoss)) {
            format!(
                "Because of --always, retention keeps that backup for only 30 days. To keep it:\n    \
                 kubectl patch {object} --type merge -p '{{\"spec\":{{\"pin\":true}}}}'\n"
            )
        } else {
            format!(
                "That data still uses storage and quota. Once you no longer need it:\n    kubectl delete {object}\n"
            )
        };
    }
    Ok(text)
}

/// Sets a label to `true`, and describes its `effect`.
async fn label(
    connection: &Connection,
    pvc: &PersistentVolumeClaim,
    key: &str,
    effect: &str,
) -> Result<String> {
    let name = pvc.name_any();
    let namespace = &connection.namespace;

    let patch = MergePatch::of(pvc, |pvc| {
        pvc.labels_mut().insert(key.to_owned(), "true".to_owned());
    })
    .if_uid(&pvc.uid().unwrap_or_default());
    objects::patch::<PersistentVolumeClaim>(connection, &name, &patch, RequestMode::Persist).await?;

    Ok(format!(
        "PVC {name} {effect}. To undo this:\n    kubectl label pvc/{name} -n {namespace} {key}-\n"
    ))
}

/// Succeeds only for a known PVC without a problem, as when the command is repeated.
async fn nothing_to_accept(connection: &Connection, observed: &Observed, name: &str) -> Result<String> {
    let namespace = &connection.namespace;
    let mut problems = observed.health.iter().flat_map(|health| &health.problems);
    if let Some(problem) = problems.find(|problem| problem.reason != Reason::DatabaseChanged) {
        bail!(
            "you can accept only a PVC that has backups and is missing, was re-created or has shrunk. {} For the remedy:\n    {}",
            problem.message,
            Command::new("doctor").namespace(namespace)
        );
    }

    ensure!(
        observed.pvc.is_some() || observed.backups().next().is_some(),
        "namespace {namespace} has neither a PVC {name} nor a backup of one: {}",
        objects::alternatives::<PersistentVolumeClaim>(connection, name).await
    );
    Ok(format!("PVC {name} has no loss to accept.\n"))
}

/// Repeats `read` until its result `is_done`. `what` says what the operator has then done.
async fn wait_for<T>(
    what: &str,
    read: impl AsyncFn() -> Result<T>,
    is_done: impl Fn(&T) -> bool,
) -> Result<T> {
    spinner::describe(format!("Waiting until the operator has {what}."));
    let started = Instant::now();
    let wait = Wait::at_most(TIMEOUT, None);
    let mut state = read().await?;
    while !is_done(&state) {
        ensure!(
            !wait.is_over(),
            "the operator has not {what}: check that it is running, and repeat this command"
        );
        // Each read can list a whole namespace, so the pauses grow with the wait.
        state = wait
            .every((started.elapsed() / 4).max(MIN_POLL_INTERVAL))
            .next(&read)
            .await?;
    }
    Ok(state)
}
