//! Asks the operator whether restores would work, and describes what they would not bring back.

use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::{Restore, Snapshot};
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use tokio::time::Instant;

use crate::backups::runs::{self, Outcome, Run};
use crate::backups::selection::SelectedBackup;
use crate::client::connect::{Connection, scoped};
use crate::client::objects;
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::terminal::progress::ProgressDisplay;
use crate::terminal::submit;
use crate::terminal::transcript;

/// How long an error may block a check or a safety backup before a command gives up. The operator retries meanwhile.
const MAX_BLOCKED: Duration = Duration::from_secs(25);

/// The reasons that last until someone names a user or allows root.
const NEEDS_USER: [Reason; 2] = [Reason::RestoreNeedsRoot, Reason::PrivilegedMoverNotPermitted];

/// Whether the Restore cannot start until someone names a user or allows root. A command waits through every other
/// obstacle, and through this one if an earlier attempt may have written.
pub fn needs_user(restore: &Restore) -> bool {
    runs::has_reason(restore, &NEEDS_USER) && (restore.spec.dry_run || !may_have_written(restore))
}

/// Whether the Restore may have changed its target.
pub fn may_have_written(restore: &Restore) -> bool {
    restore
        .status
        .as_ref()
        .is_some_and(|status| match restore.outcome() {
            Some(_) => !status.target_unchanged,
            // The start is recorded before the first Job that writes is created.
            None => status.timing.is_some(),
        })
}

/// Deletes a Restore that has not succeeded and has written nothing, so that it neither starts later nor remains as an
/// error. Call this after the wait for a Restore that the command has created. Returns whether it was deleted.
pub async fn discard_if_refused(connection: &Connection, restore: &Restore) -> Result<bool> {
    let has_failed = restore.outcome() == Some(Outcome::Failed);
    let is_refused = (has_failed || needs_user(restore)) && !may_have_written(restore);
    if is_refused {
        objects::delete::<Restore>(connection, &restore.name_any()).await?;
    }
    Ok(is_refused)
}

/// Adds up the time for which errors have blocked a run.
#[derive(Default)]
pub struct BlockedTime {
    total: Duration,
    since: Option<Instant>,
}

impl BlockedTime {
    /// Records the run's current state, and returns whether it stays blocked by a problem that a user must fix. An
    /// outage of the storage is not such a problem, because the operator retries.
    pub fn needs_fix(&mut self, run: &impl Run) -> bool {
        let is_blocked = runs::obstacle(run.conditions()).is_some()
            && !runs::has_reason(run, &[Reason::BackendUnreachable, Reason::JobStalled]);
        self.is_exceeded(is_blocked)
    }

    /// Records the run's current state, and returns whether [`MAX_BLOCKED`] is reached.
    fn is_exceeded(&mut self, is_blocked: bool) -> bool {
        self.total += self.since.map(|time| time.elapsed()).unwrap_or_default();
        self.since = is_blocked.then(Instant::now);
        self.total >= MAX_BLOCKED
    }
}

/// Waits until the backup ends, or stays blocked by a problem that a user must fix.
pub async fn wait_for_safety_backup(
    connection: &Connection,
    snapshot: Snapshot,
    deadline: Option<Instant>,
) -> Result<Snapshot> {
    let mut blocked = BlockedTime::default();
    let gives_up =
        |snapshot: &Snapshot| blocked.needs_fix(snapshot) || runs::has_reason(snapshot, &NEEDS_USER);
    submit::wait_unless(connection, snapshot, deadline, gives_up).await
}

/// The Restore that checks whether `restore` would work. Its name is generated, so the operator deletes it if this
/// command does not (`docs/design/restores.md#checks-before-writing`).
pub fn dry_run_of(connection: &Connection, restore: &Restore) -> Restore {
    let mut check = restore.clone();
    check.metadata = ObjectMeta {
        generate_name: Some("check-".to_owned()),
        labels: restore.metadata.labels.clone(),
        annotations: restore.metadata.annotations.clone(),
        namespace: Some(connection.namespace.clone()),
        ..ObjectMeta::default()
    };
    check.spec.dry_run = true;
    check
}

/// Creates the dry runs, waits until each has ended or stays blocked, and deletes them. Returns their last state in the
/// same order.
pub async fn run(
    connection: &Connection,
    requests: Vec<Restore>,
    deadline: Option<Instant>,
) -> Result<Vec<Restore>> {
    let mut checks = Vec::new();
    let waited = create_and_wait(connection, &requests, &mut checks, deadline).await;

    for check in &checks {
        objects::delete::<Restore>(connection, &check.name_any()).await?;
    }

    waited?;
    Ok(checks)
}

/// Adds each created Restore to `checks`, so that the caller can delete it also after an error.
async fn create_and_wait(
    connection: &Connection,
    requests: &[Restore],
    checks: &mut Vec<Restore>,
    deadline: Option<Instant>,
) -> Result<()> {
    for request in requests {
        checks.push(runs::create(connection, request, RequestMode::Persist).await?);
    }
    wait_for_all(connection, checks, deadline).await
}

/// A dry run that the command waits for.
struct PendingCheck<'a> {
    restore: &'a mut Restore,
    blocked: BlockedTime,
}

impl PendingCheck<'_> {
    /// Records the check's current state, and returns whether it can still end without a user's help.
    fn keep_waiting(&mut self) -> bool {
        let is_blocked = runs::obstacle(self.restore.conditions()).is_some();
        self.restore.outcome().is_none() && !needs_user(self.restore) && !self.blocked.is_exceeded(is_blocked)
    }

    /// Takes the check's state from `all` Restores of the namespace. Fails if the check was deleted.
    fn refresh(&mut self, all: &[Restore]) -> Result<()> {
        let current = all
            .iter()
            .find(|other| other.metadata.name == self.restore.metadata.name)
            .with_context(|| format!("{} was deleted before it finished", runs::title(self.restore)))?;
        self.restore.clone_from(current);
        Ok(())
    }
}

/// Follows all checks at once, because the operator may delete one that has ended while another is still running.
async fn wait_for_all(
    connection: &Connection,
    checks: &mut [Restore],
    deadline: Option<Instant>,
) -> Result<()> {
    let namespace = Some(connection.namespace.as_str());
    let mut pending: Vec<_> = checks
        .iter_mut()
        .map(|restore| PendingCheck {
            restore,
            blocked: BlockedTime::default(),
        })
        .collect();
    let mut display = ProgressDisplay::new("check".to_owned());
    let wait = Wait::until(deadline);

    loop {
        pending.retain_mut(PendingCheck::keep_waiting);
        let Some(first) = pending.first().map(|check| &*check.restore) else {
            return Ok(());
        };

        let message = runs::message(first);
        ensure!(
            !wait.is_over(),
            "timed out waiting for {}: {message}",
            runs::title(first)
        );
        display.show(message, None)?;
        wait.changed(&scoped::<Restore>(connection, namespace), first)
            .await;

        let all: Vec<Restore> = wait
            .read(async || objects::list(connection, namespace, None).await)
            .await?;
        for check in &mut pending {
            check.refresh(&all)?;
        }
    }
}

/// Warns if the backup is of a partly restored volume.
pub fn warn_if_incomplete(source: &SelectedBackup) {
    if source.is_incomplete {
        transcript::warn(&format!(
            "{} is incomplete: it was taken while a restore into its volume was unfinished, so the application may not \
             work with its files.",
            source.description
        ));
    }
}

/// Why a Restore into `pvc` did not succeed, in the operator's words. The caller says whether anything was changed.
pub fn refusal(restore: &Restore, pvc: &str) -> Option<String> {
    let failure = restore.status.as_ref().and_then(|status| status.failure.as_ref());
    let cause = failure.map_or_else(|| runs::message(restore), |failure| printable(&failure.message));
    (restore.outcome() != Some(Outcome::Succeeded)).then(|| format!("cannot restore PVC {pvc}: {cause}"))
}

/// What the engine did not store in the backup or cannot reproduce, as a sentence.
pub fn omissions(restore: &Restore) -> Option<String> {
    let omitted = restore.status.as_ref()?.resolved.as_ref()?.omitted.as_ref()?;
    Some(format!("The backup does not preserve: {}.", printable(omitted)))
}

/// Names a database that changed during the backup, in sentences.
pub fn inconsistency(restore: &Restore) -> Option<String> {
    Some(printable(
        &restore.status.as_ref()?.resolved.as_ref()?.inconsistency()?,
    ))
}

/// The ways in which the restored files will differ from those that were backed up, each as a sentence.
pub fn differences(check: &Restore, source: &SelectedBackup) -> Vec<String> {
    let mut sentences: Vec<_> = inconsistency(check).into_iter().chain(omissions(check)).collect();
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
    restore.status.as_ref()?.owner_change()
}

/// The `ignoreRules` of the backup's policy, comma-separated. A safety backup excludes nothing.
pub fn excluded_rules(source: &SelectedBackup) -> Option<String> {
    if source.is_safety_backup {
        return None;
    }

    let policy = source.policy.as_ref()?;
    let mut rules = policy.spec.files.as_ref()?.ignore_rules.clone()?;
    let left_alone = holdfast_core::restore::system_directory_rules();
    rules.retain(|rule| !left_alone.contains(rule));
    (!rules.is_empty()).then(|| printable(&rules.join(", ")))
}
