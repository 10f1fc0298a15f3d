//! Chooses the namespaces of a recovery, and creates those that are missing.

use std::collections::BTreeSet;

use anyhow::Result;
use holdfast_api::catalog::UnplacedNamespace;
use holdfast_api::{health, names};
use holdfast_core::command::Command;
use holdfast_core::units;
use k8s_openapi::api::core::v1::Namespace;
use kube::Api;
use kube::api::{ObjectMeta, PostParams};

use super::context::{Recovery, read_objects};
use super::describe::{self, Row};
use super::questions;
use super::read::{self, Backups};
use super::tally::Subject;
use crate::backups::catalog::catalog;
use crate::client::{MANAGER, clock, objects};
use crate::recovery::choice;
use crate::recovery::plan::{LOSS_ACCEPTED, Plan};
use crate::terminal::prompt;

const POD_SECURITY_LABEL: &str = "pod-security.kubernetes.io/enforce";

/// Shows the plan, creates the missing namespaces once it is confirmed, and reads the backups again. With `--yes`, the
/// caller shows the plan afterwards. A dry run creates nothing.
pub async fn create_missing(recovery: &mut Recovery<'_>) -> Result<()> {
    let args = recovery.args;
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
            match create(recovery, &namespace.name).await {
                Ok(()) => {
                    created.insert(namespace.name);
                }
                Err(error) => recovery.tally.fail(subject(&namespace), format!("{error:#}")),
            }
        }
        if created.is_empty() {
            return Ok(());
        }
        recovery.say(&format!("Created namespace {}.", recovery.layout.names(&created)))?;

        list_backups_of(recovery, &created).await?;
        recovery.consent.namespaces.extend(created);
    }
}

/// Scans the repositories that have backups of the `created` namespaces, and reads the backups again.
async fn list_backups_of(recovery: &mut Recovery<'_>, created: &BTreeSet<String>) -> Result<()> {
    let Recovery { connection, args, .. } = *recovery;
    recovery
        .backups
        .scan(connection, args, |repository| {
            let unplaced = catalog(repository).unplaced_namespaces;
            unplaced.iter().any(|namespace| created.contains(&namespace.name))
        })
        .await?;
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
    Ok(())
}

/// Shows the PVCs of the existing namespaces, and those of the `missing` ones as the repositories report them.
async fn show_plan(recovery: &mut Recovery<'_>, missing: &[UnplacedNamespace]) -> Result<()> {
    let Recovery {
        connection,
        args,
        layout,
        ..
    } = *recovery;
    let existing = read_objects(connection, args, recovery.backups.snapshots.clone()).await;

    // The final plan reports the namespaces that cannot be read.
    let mut plans: Vec<_> = existing
        .iter()
        .flatten()
        .map(|objects| Plan::new(objects, args.backup.at, clock::now()))
        .collect();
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
    Subject::Namespace {
        name: &namespace.name,
        pvcs: namespace.pvc_count as usize,
    }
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
    text.extend(describe_pod_security(recovery, missing));
    text
}

/// Explains the label that [`create`] adds with root. `None` if no namespace may get it.
fn describe_pod_security(recovery: &Recovery<'_>, missing: &[UnplacedNamespace]) -> Option<String> {
    let with_root: Vec<_> = missing
        .iter()
        .filter(|namespace| namespace.needs_root || recovery.consent.root.contains(&namespace.name))
        .map(|namespace| namespace.name.as_str())
        .collect();
    let operand = match with_root[..] {
        [] => return None,
        [only] => only,
        _ => "NAME",
    };

    Some(format!(
        "If you allow root, namespace {} gets the label {POD_SECURITY_LABEL}=baseline, which rejects privileged \
         pods and pods with access to the node. To allow such pods afterwards:\n    kubectl label namespace {operand} \
         {POD_SECURITY_LABEL}=privileged --overwrite --field-manager={MANAGER}\n",
        recovery.layout.names(&with_root)
    ))
}

/// Creates the namespace, unless it exists.
///
/// If the user has allowed root, the namespace gets the annotation that lets Jobs run as root. That annotation would also
/// let its users request a privileged pod, so the namespace also enforces the `baseline` Pod Security Standard.
async fn create(recovery: &Recovery<'_>, name: &str) -> Result<()> {
    let connection = recovery.connection;
    if read::exists(connection, name).await? {
        return Ok(());
    }

    let mut metadata = ObjectMeta {
        name: Some(name.to_owned()),
        ..ObjectMeta::default()
    };
    if recovery.consent.root.contains(name) {
        metadata.labels = Some([(POD_SECURITY_LABEL.to_owned(), "baseline".to_owned())].into());
        metadata.annotations = Some([(names::PRIVILEGED_MOVERS.to_owned(), "true".to_owned())].into());
    }
    let namespace = Namespace {
        metadata,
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
