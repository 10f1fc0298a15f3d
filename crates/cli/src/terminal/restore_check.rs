//! Asks the operator whether restores would work, and describes what they would not bring back.

use std::time::{Duration, Instant};

use anyhow::Result;
use holdfast_api::Restore;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::runs::{self, Run};
use crate::client::source::SelectedBackup;
use crate::client::text::printable;
use crate::terminal::submit;

/// How long an error may block a run before a command gives up. The operator retries meanwhile.
const MAX_BLOCKED: Duration = Duration::from_secs(25);

/// Whether the object cannot run until someone names a user or allows root.
pub fn needs_user(object: &impl Run) -> bool {
    runs::has_reason(
        object,
        &[Reason::RestoreNeedsRoot, Reason::PrivilegedMoverNotPermitted],
    )
}

/// Waits until the run ends, or stays blocked by a problem that a user must fix.
pub async fn wait_unless_blocked<K: Run>(
    connection: &Connection,
    object: K,
    deadline: Option<Instant>,
) -> Result<K> {
    let mut blocked = Duration::ZERO;
    let mut blocked_at: Option<tokio::time::Instant> = None;
    let is_blocked = |object: &K| {
        blocked += blocked_at.map(|time| time.elapsed()).unwrap_or_default();
        blocked_at = runs::obstacle(object.conditions()).map(|_| tokio::time::Instant::now());
        needs_user(object) || blocked >= MAX_BLOCKED
    };
    submit::wait_unless(connection, object, deadline, false, is_blocked).await
}

/// Runs the Restores of `manifests` with `spec.dryRun`, deletes them, and returns their last state in the same order.
pub async fn dry_run(
    connection: &Connection,
    manifests: impl IntoIterator<Item = &Restore>,
    deadline: Option<Instant>,
) -> Result<Vec<Restore>> {
    let mut checks = Vec::<Restore>::new();
    let waited = async {
        for manifest in manifests {
            let mut manifest = manifest.clone();
            manifest.metadata = ObjectMeta {
                generate_name: Some("check-".to_owned()),
                namespace: Some(connection.namespace.clone()),
                ..ObjectMeta::default()
            };
            manifest.spec.dry_run = true;
            checks.push(runs::create(connection, &manifest, false).await?);
        }
        for check in &mut checks {
            *check = wait_unless_blocked(connection, check.clone(), deadline).await?;
        }
        anyhow::Ok(())
    }
    .await;
    for check in &checks {
        objects::delete::<Restore>(connection, &check.name_any()).await?;
    }
    waited.map(|()| checks)
}

/// Why a Restore into `pvc` did not succeed, in the operator's words.
pub fn refusal(restore: &Restore, pvc: &str) -> Option<String> {
    (restore.outcome() != Some(true)).then(|| format!("cannot restore PVC {pvc}: {}", runs::message(restore)))
}

/// What the engine did not store in the backup or cannot reproduce, as a sentence.
pub fn omissions(restore: &Restore) -> Option<String> {
    let omitted = restore.status.as_ref()?.resolved.as_ref()?.omitted.as_ref()?;
    Some(format!("Not in the backup: {}.", printable(omitted)))
}

/// The ways in which the restored files will differ from those that were backed up, each as a sentence.
pub fn differences(check: &Restore, source: &SelectedBackup) -> Vec<String> {
    let mut sentences = Vec::from_iter(omissions(check));
    if let Some(rules) = excluded_rules(source) {
        let deletes = check
            .spec
            .options
            .iter()
            .any(|options| options.enable_file_deletion);
        let effect = if deletes {
            "DELETED and NOT RESTORED"
        } else {
            "not restored"
        };
        sentences.push(format!(
            "The policy excludes {rules} from backups, so those files are {effect}."
        ));
    }
    sentences.extend(owner_change(check));
    sentences
}

/// A sentence that names the new owner of the files, if the Restore does not keep their owners.
pub fn owner_change(restore: &Restore) -> Option<String> {
    let status = restore.status.as_ref()?;
    let uid = status.user.as_ref()?.uid.filter(|uid| *uid != 0)?;
    let owners = &status.resolved.as_ref()?.owners;
    let changes = owners.iter().any(|owner| owner.uid != Some(uid));
    changes.then(|| format!("Owners change: user {uid} gets all restored files."))
}

/// The `ignoreRules` of the backup's policy, comma-separated. A safety backup excludes nothing.
pub fn excluded_rules(source: &SelectedBackup) -> Option<String> {
    let policy = source.policy.as_ref().filter(|_| !source.is_safety_backup)?;
    let mut rules = policy.spec.files.as_ref()?.ignore_rules.clone()?;
    rules.retain(|rule| rule != "/lost+found");
    (!rules.is_empty()).then(|| printable(&rules.join(", ")))
}
