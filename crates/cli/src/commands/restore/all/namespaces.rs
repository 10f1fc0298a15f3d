//! Chooses the namespaces of a recovery, and creates those that are missing.

use std::collections::BTreeSet;

use anyhow::Result;
use futures::{StreamExt as _, stream};
use holdfast_api::catalog::UnplacedNamespace;
use holdfast_api::{health, names};
use holdfast_core::command::Command;
use holdfast_core::units;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{ObjectMeta, PostParams};

use super::context::Recovery;
use super::describe::{self, Row};
use super::questions;
use super::read::{self, Backups, PARALLEL_NAMESPACES};
use super::tally::Subject;
use crate::backups::catalog::catalog;
use crate::backups::choice;
use crate::client::connect::Connection;
use crate::client::{MANAGER, clock, objects};
use crate::recovery::namespace::NamespaceObjects;
use crate::recovery::plan::{LOSS_ACCEPTED, Plan};
use crate::terminal::prompt;

const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// Shows the plan, creates the missing namespaces once it is confirmed, and reads the backups again. With `--yes`, the
/// caller shows the plan afterwards. A dry run creates nothing.
pub async fn create_missing(recovery: &mut Recovery<'_>) -> Result<()> {
    let Recovery { connection, args, .. } = *recovery;
    let mut seen = BTreeSet::new();
    // A status lists a limited number of namespaces, so each scan can reveal more.
    loop {
        let mut missing = recovery.backups.missing();
        missing.retain(|namespace| seen.insert(namespace.name.clone()));
        if missing.is_empty() {
            return Ok(());
        }
        recovery.say(&describe(recovery, &missing))?;
        if !args.yes || args.flags.dry_run.is_some() {
            show_plan(recovery, &missing).await?;
        }
        if args.flags.dry_run.is_some() {
            return recovery.say("The policies of a missing namespace are known only once it exists.");
        }
        let mut created = BTreeSet::new();
        for namespace in choose(recovery, missing)? {
            match create(
                &connection.in_namespace(&namespace.name),
                recovery.consent.root.contains(&namespace.name),
            )
            .await
            {
                Ok(()) => drop(created.insert(namespace.name)),
                Err(error) => recovery.tally.fail(subject(&namespace), format!("{error:#}")),
            }
        }
        if created.is_empty() {
            return Ok(());
        }
        recovery.say(&format!("Created namespace {}.", recovery.layout.names(&created)))?;
        let has_backups = |repository: &_| {
            catalog(repository)
                .unplaced_namespaces
                .iter()
                .any(|namespace| created.contains(&namespace.name))
        };
        recovery.backups.scan(connection, args, has_backups).await?;
        recovery.backups = Backups::list(connection, args).await?;
        for namespace in recovery
            .backups
            .missing()
            .iter()
            .filter(|namespace| created.contains(&namespace.name))
        {
            let doctor = Command::new("doctor").all_namespaces();
            let reason = format!("The repository has not listed the backups. To find out why:\n    {doctor}");
            recovery.tally.fail(subject(namespace), reason);
        }
        recovery.consent.namespaces.extend(created);
    }
}

/// Shows the PVCs of the existing namespaces, and those of the `missing` ones as the repositories report them.
async fn show_plan(recovery: &mut Recovery<'_>, missing: &[UnplacedNamespace]) -> Result<()> {
    let Recovery {
        connection,
        args,
        layout,
        ..
    } = *recovery;
    let reads = stream::iter(recovery.backups.snapshots.clone()).map(|(name, backups)| async move {
        NamespaceObjects::read(&connection.in_namespace(&name), backups).await
    });
    let existing: Vec<_> = reads.buffered(PARALLEL_NAMESPACES).collect().await;
    // The final plan reports the namespaces that cannot be read.
    let plans = existing
        .iter()
        .flatten()
        .map(|objects| Plan::new(objects, args.backup.at, clock::now()));
    let mut plans: Vec<_> = plans.collect();
    questions::apply_overwrite_flag(recovery, &mut plans)?;
    let mut unplaced = recovery.backups.unplaced_pvcs();
    unplaced.retain(|pvc| missing.iter().any(|namespace| namespace.name == pvc.namespace));

    let storage = &recovery.storage;
    let planned = plans.iter().filter(|plan| plan.has_work());
    let mut rows: Vec<_> = planned.flat_map(|plan| describe::rows(plan, storage)).collect();
    for pvc in &unplaced {
        rows.push(Row::of_unplaced(pvc, &recovery.backups, args.backup.at, storage));
    }
    rows.retain(|row| !recovery.shown.contains(row));
    recovery.shown.add(&rows);
    recovery.say(&(describe::pvcs(&rows, layout) + &describe::remarks(&rows, layout)))
}

fn subject(namespace: &UnplacedNamespace) -> Subject<'_> {
    Subject::Namespace(&namespace.name, namespace.pvc_count as usize)
}

/// Asks which of the `missing` namespaces to create, and counts the others as left out.
fn choose(recovery: &mut Recovery<'_>, missing: Vec<UnplacedNamespace>) -> Result<Vec<UnplacedNamespace>> {
    let last = recovery.backups.last_plausible(recovery.args);
    let mut chosen = Vec::new();
    for namespace in missing {
        let ended_at = choice::lags(namespace.start_time, namespace.previous_start_time, last)
            .then_some(namespace.start_time);
        let accepted_in = recovery.backups.accepted_in(&namespace);
        if !accepted_in.is_empty() && recovery.args.namespaces.all_namespaces {
            recovery.tally.skip(subject(&namespace), LOSS_ACCEPTED);
        } else if !accepted_in.is_empty() {
            // In a new namespace, each PVC would inherit the acceptance and be left out.
            let reason = format!(
                "A user has accepted the loss. To restore it anyway, first withdraw the acceptance:\n    \
                 kubectl annotate {} {}-",
                accepted_in.join(" "),
                health::namespace_key(&namespace.name)
            );
            recovery.tally.fail(subject(&namespace), reason);
        } else if namespace.not_allowed {
            let reason = "The repository's spec.allowedNamespaces excludes it. Add it there, or create it with the \
                          labels that the selector requires.";
            recovery.tally.fail(subject(&namespace), reason);
        } else if questions::includes(recovery, &namespace.name, namespace.pvc_count as usize, ended_at)? {
            chosen.push(namespace);
        }
    }
    let needing = chosen
        .iter()
        .filter(|namespace| namespace.needs_root)
        .map(|namespace| namespace.name.as_str());
    let undecided = questions::allow_root(recovery, needing)?;
    // A repeated command could not correct the owners of the files.
    for namespace in chosen.extract_if(.., |namespace| undecided.contains(&namespace.name)) {
        let reason = format!(
            "The backups ask for root. {} To restore without root, create the namespace first.",
            describe::how_to_allow_root()
        );
        recovery.tally.fail(subject(&namespace), reason);
    }
    if !chosen.is_empty() {
        questions::ask_about_original(
            recovery,
            " If it is gone, this cluster takes over the pruning and maintenance of its backups.",
        )?;
        let question = format!(
            "Create {}, and restore the PVCs?",
            units::count(chosen.len(), "namespace")
        );
        prompt::confirm(&question, recovery.args.yes)?;
        recovery.consent.has_confirmed_plan = true;
    }
    Ok(chosen)
}

fn describe(recovery: &Recovery<'_>, missing: &[UnplacedNamespace]) -> String {
    let Recovery { layout, backups, .. } = recovery;
    let mut retired = backups.unplaced_pvcs();
    retired.retain(|pvc| {
        missing.iter().any(|namespace| namespace.name == pvc.namespace) && backups.is_retired(pvc)
    });
    let retired_bytes: i128 = retired
        .iter()
        .filter_map(|pvc| pvc.size_bytes)
        .map(i128::from)
        .sum();
    let pvcs: usize = missing.iter().map(|namespace| namespace.pvc_count as usize).sum();
    let bytes: i128 = missing
        .iter()
        .map(|namespace| i128::from(namespace.size_bytes))
        .sum();
    let mut text = format!(
        "Missing namespaces: {}. They have backups of {} ({}){}.\n",
        layout.names(missing.iter().map(|namespace| &namespace.name)),
        units::count(pvcs.saturating_sub(retired.len()), "PVC"),
        units::bytes((bytes - retired_bytes).max(0)),
        if retired.is_empty() {
            ""
        } else {
            ", not counting accepted losses"
        }
    );
    for (_, more) in backups.omitted() {
        text += &format!(
            "Another {} namespaces with {} PVCs follow once these exist.\n",
            more.namespaces, more.pvcs
        );
    }
    text += "Backups do not record the labels, annotations or quotas of a namespace.\n";
    let with_root = missing
        .iter()
        .filter(|namespace| namespace.needs_root || recovery.consent.root.contains(&namespace.name));
    let with_root: Vec<_> = with_root.map(|namespace| namespace.name.as_str()).collect();
    if !with_root.is_empty() {
        text += &format!(
            "If you allow root, namespace {} gets the label {POD_SECURITY_LABEL}=baseline, which rejects privileged \
             pods and pods with access to the node. To allow such pods afterwards:\n    kubectl label namespace {} \
             {POD_SECURITY_LABEL}=privileged --overwrite --field-manager={MANAGER}\n",
            layout.names(&with_root),
            if let [name] = with_root[..] { name } else { "NAME" }
        );
    }
    text
}

/// Creates the connection's namespace, unless it exists.
///
/// If `allows_root` is set, the namespace gets the annotation that lets Jobs run as root. That annotation would also let
/// its users request a privileged pod, so the namespace also enforces the `baseline` Pod Security Standard.
async fn create(connection: &Connection, allows_root: bool) -> Result<()> {
    let name = &connection.namespace;
    if read::exists(connection, name).await? {
        return Ok(());
    }
    let entry = |key: &str, value: &str| allows_root.then(|| [(key.to_owned(), value.to_owned())].into());
    let namespace = Namespace {
        metadata: ObjectMeta {
            name: Some(name.clone()),
            labels: entry(POD_SECURITY_LABEL, "baseline"),
            annotations: entry(names::PRIVILEGED_MOVERS, "true"),
            ..ObjectMeta::default()
        },
        ..Namespace::default()
    };
    let params = PostParams {
        dry_run: false,
        field_manager: Some(MANAGER.to_owned()),
    };
    let created = Api::<Namespace>::all(connection.client.clone())
        .create(&params, &namespace)
        .await;
    created
        .map(drop)
        .map_err(|error| objects::failed("create", "namespaces", None, error))
}
