//! Gets the namespace's consent to backups as root, with one question or one refusal.

use anyhow::{Result, bail};
use holdfast_api::{Snapshot, SnapshotPolicy, names};
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

use super::plan::PolicyPlan;
use super::state::{NamespaceState, restore_needs_root};
use super::{Args, update};
use crate::backups::restore_user::{allow_root, allow_root_command};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::failure;
use crate::client::patch::RequestMode;
use crate::diagnosis;
use crate::terminal::namespaces::ROOT_CONSEQUENCES;
use crate::terminal::{prompt, transcript};

/// Whether the backups may run as root, as decided by [`obtain_consent`].
#[derive(Debug, PartialEq, Eq)]
pub enum Consent {
    /// The plans need no further consent.
    Sufficient,
    /// The user chose backups without root, or has no other choice.
    Declined,
}

/// The note for a user who [lacks the permission](is_forbidden) to allow root.
pub const TRYING_WITHOUT_ROOT: &str = "The application may run as root, but only an administrator can allow backups as \
    root. The backups run without it, and fail if they cannot read a file.";

/// Whether the user lacks the permission to set the namespace annotation that allows root. Checked with a dry run.
pub async fn is_forbidden(connection: &Connection) -> bool {
    allow_root(connection, RequestMode::DryRun)
        .await
        .is_err_and(|error| failure::is_forbidden(&error))
}

/// If a plan requests root and the namespace does not allow it, asks the user and annotates the namespace.
///
/// # Errors
/// With the remedies, if there is no terminal for the question, or if root stays forbidden despite
/// `--privileged`. A dry run asks nothing, and fails unless `--privileged` makes the choice.
pub async fn obtain_consent(
    connection: &Connection,
    state: &NamespaceState,
    plans: &[PolicyPlan],
    args: &Args,
) -> Result<Consent> {
    let namespace = &state.namespace;
    let as_root = plans.iter().filter(|plan| plan.requests_root);
    let pvcs = as_root
        .flat_map(|plan| plan.pvcs.clone())
        .collect::<Vec<_>>()
        .join(", ");
    if pvcs.is_empty() || state.allows_root {
        return Ok(Consent::Sufficient);
    }

    let is_explicit = args.privileged.is_some();
    let mut problem = format!("namespace {namespace} does not allow backups as root");
    let mut alternative = "";
    if !is_explicit {
        problem.push_str(&format!(
            ", but the application of PVC {pvcs} may write files as root or as several users"
        ));
        alternative = "\nIf one user other than root owns all files, add --privileged=false instead.";
    }

    if args.flags.dry_run.is_some() {
        let annotate = format!(
            "annotate the Namespace in Git with {}: \"true\"",
            names::PRIVILEGED_MOVERS
        );
        if !is_explicit {
            bail!("{problem}. To back up as root, add --privileged and {annotate}.{alternative}");
        }
        args.flags.say(&format!("Backups wait until you {annotate}.\n"))?;
        return Ok(Consent::Sufficient);
    }

    if args.namespaces.allow_root.contains(namespace) {
        allow_root(connection, RequestMode::Persist).await?;
        return Ok(Consent::Sufficient);
    }

    if is_forbidden(connection).await {
        if !is_explicit {
            args.flags.say(TRYING_WITHOUT_ROOT)?;
            return Ok(Consent::Declined);
        }
    } else if prompt::is_possible() && !args.yes {
        args.flags.say(&format!("The {problem}. {ROOT_CONSEQUENCES}"))?;
        if prompt::ask(&format!("Allow root in namespace {namespace}?"))? {
            allow_root(connection, RequestMode::Persist).await?;
            return Ok(Consent::Sufficient);
        }
        if !is_explicit {
            return Ok(Consent::Declined);
        }
    }

    // The console has a button instead of the flag.
    if transcript::is_recording() {
        transcript::update(|transcript| transcript.may_avoid_root = !is_explicit);
        alternative = "";
    }
    bail!(
        "{problem}. Nothing was changed. Have an administrator allow root (also in Git, if you use GitOps), and \
         try again:\n    {}{alternative}",
        allow_root_command(namespace)
    )
}

/// The commands that switch to root those `policies` whose backups could not read a file.
pub fn remedy_for_unreadable_files(state: &NamespaceState, policies: &[SnapshotPolicy]) -> Option<String> {
    let namespace = &state.namespace;
    let mut unreadable = state.inventory.typed::<Snapshot>();
    unreadable.retain(|snapshot| {
        let failure = snapshot
            .status
            .as_ref()
            .and_then(|status| status.failure.as_ref());
        failure.is_some_and(|failure| failure.class == Reason::SourceUnreadable)
    });

    let mut lines = Vec::new();
    for policy in policies.iter().filter(|policy| !update::is_privileged(policy)) {
        let name = policy.name_any();
        let failed = unreadable
            .iter()
            .find(|snapshot| snapshots::policy(snapshot) == Some(name.as_str()));
        let Some(pvc) = failed.and_then(|snapshot| snapshots::pvc(snapshot)) else {
            continue;
        };

        let [allow, protect] = diagnosis::back_up_as_root(namespace, &name, pvc);
        if lines.is_empty() && !state.allows_root {
            lines.push(allow.to_string());
        }
        lines.push(protect.to_string());
    }

    if lines.is_empty() {
        return None;
    }
    Some(format!("To back up as root:\n    {}", lines.join("\n    ")))
}

/// A warning if a backup of the `policies` can only be restored as root, which the namespace does not allow.
pub fn restore_warning(state: &NamespaceState, policies: &[SnapshotPolicy]) -> Option<String> {
    let needs_root = state.inventory.iter::<Snapshot>().any(|snapshot| {
        restore_needs_root(snapshot)
            && policies
                .iter()
                .any(|policy| policy.metadata.name.as_deref() == snapshots::policy(snapshot))
    });

    (needs_root && !state.allows_root).then(|| {
        format!(
            "Warning: only root can restore these files with their owners. An administrator can allow that:\n    {}",
            allow_root_command(&state.namespace)
        )
    })
}
