//! Protects the restored PVCs with the settings that their backups record, and says what was left out.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::command::Command;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::{PersistentVolumeClaim, ResourceQuota};
use kube::ResourceExt as _;

use super::context::Recovery;
use super::describe::how_to_allow_root;
use super::tally::Subject;
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::text::word;
use crate::client::{objects, operator};
use crate::protection::persistent_cache::{self, KnownRepositories};
use crate::recovery::choice::Choice;
use crate::recovery::namespace::NamespaceObjects;
use crate::recovery::plan::Plan;
use crate::recovery::protection::{self, LostPolicy, Setting};
use crate::recovery::review;
use crate::recovery::write::write;

/// The state of a policy after the command.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum State {
    Scheduled,
    /// Has the command that resumes the schedules.
    Suspended(String),
    Unscheduled,
    /// Has the name of the deployment tool that creates the policy or its schedule.
    LeftTo(&'static str),
    ReadsLiveVolume,
    Lacks(Setting),
    /// The original is not confirmed gone, or the PVCs are still being restored.
    Waiting,
}

impl State {
    fn describe(&self, recovery: &Recovery<'_>) -> String {
        match self {
            Self::Scheduled => "Backups are scheduled again.".to_owned(),
            Self::Suspended(command) => format!(
                "The schedule is suspended, as before, so no backups run. To resume it:\n    {command}"
            ),
            Self::Unscheduled => "There is no schedule, so backups run only on request.".to_owned(),
            Self::LeftTo(tool) => format!("Backups start once {tool} has applied its manifests."),
            Self::ReadsLiveVolume => protection::LIVE_VOLUME.to_owned(),
            Self::Lacks(Setting::Hooks) => {
                "The hooks were not applied, so backups can be inconsistent or lack a dump.".to_owned()
            }
            Self::Lacks(Setting::Tests) => "The restore test was not applied.".to_owned(),
            Self::Lacks(Setting::Pruning) => {
                "Every backup is kept. To apply the retention, which deletes backups, repeat \
                the command with --confirm pruning."
                    .to_owned()
            }
            Self::Lacks(Setting::Root) => format!(
                "Backups do not run as root, and can fail. {}",
                how_to_allow_root()
            ),
            Self::Waiting => format!(
                "No backup is scheduled. Once the PVCs are restored, and unless the namespace that took the backups still runs elsewhere, run:\n    {}",
                recovery.repeat_with_original_gone()
            ),
        }
    }
}

/// What the user has to know or do after the command.
#[derive(Default)]
pub struct Report {
    /// A policy can have several states.
    policies: BTreeMap<State, Vec<String>>,
    has_written: bool,
    /// The namespaces whose backups record hooks.
    with_hooks: BTreeSet<String>,
    /// The commands for what the backups do not record.
    unrecorded: Vec<Command>,
    /// The commands that add the hooks and restore tests that were not confirmed.
    offers: BTreeSet<String>,
}

/// Writes the lost policies of the restored PVCs that are `ready`, which means that they have their data.
pub async fn run(
    recovery: &Recovery<'_>,
    plan: &Plan<'_>,
    ready: &[&str],
    report: &RefCell<Report>,
) -> Result<()> {
    let namespace = plan.name();
    let restored = plan.restored();
    if restored.is_empty() {
        return Ok(());
    }

    let connection = &recovery.connection.in_namespace(namespace);
    let current = NamespaceObjects::read(connection, Vec::new()).await?;
    // The quotas only decide whether a policy gets a persistent cache, which is not worth failing a recovery for.
    let quotas = objects::list(connection, Some(namespace), None)
        .await
        .unwrap_or_default();

    // The records are those that the user has seen, even if a scan has found others since.
    let policies = plan.lost_policies();
    let unrecorded: Vec<_> = restored
        .into_iter()
        .filter(|choice| ready.contains(&choice.pvc) && !current.is_protected(choice.pvc))
        .filter(|choice| policies.iter().all(|lost| !lost.backups.contains_key(choice.pvc)))
        .collect();
    report_unrecorded(recovery, plan, &unrecorded, &current, report);

    for lost in &policies {
        let pvcs: Vec<_> = lost
            .backups
            .keys()
            .filter(|pvc| ready.contains(pvc))
            .filter_map(|pvc| current.pvc(pvc))
            .collect();
        let states = recover_policy(recovery, lost, &pvcs, &current, &quotas, report).await;

        let title = recovery.layout.title(namespace, &lost.record.policy);
        for state in states {
            report
                .borrow_mut()
                .policies
                .entry(state)
                .or_default()
                .push(title.clone());
        }
    }
    Ok(())
}

/// Reports the restored PVCs that have neither a policy nor recorded settings.
fn report_unrecorded(
    recovery: &Recovery<'_>,
    plan: &Plan<'_>,
    unrecorded: &[&Choice<'_>],
    current: &NamespaceObjects,
    report: &RefCell<Report>,
) {
    let namespace = plan.name();
    if recovery.consent.is_original_gone()
        && unrecorded
            .iter()
            .any(|choice| scan_omitted_settings(choice, plan))
    {
        let reason = "The scan lacks the settings of a policy, so restored PVCs get no backups. Run the protect commands above.";
        fail_protection(recovery, namespace, reason);
    }

    report
        .borrow_mut()
        .unrecorded
        .extend(protect_commands(unrecorded, &current.policies, namespace));
}

/// Makes the command fail without counting a PVC as left out, because the data is restored.
fn fail_protection(recovery: &Recovery<'_>, namespace: &str, reason: &str) {
    let subject = Subject::Namespace {
        name: namespace,
        pvcs: 0,
    };
    recovery.tally.fail(subject, reason);
}

/// Holdfast records both the volume and the settings in a backup, but a scan has limited room for settings.
fn scan_omitted_settings(choice: &Choice<'_>, plan: &Plan<'_>) -> bool {
    snapshots::discovered(choice.snapshot).is_some_and(|recorded| recorded.volume.is_some())
        && protection::record_of(choice, &plan.objects.snapshots).is_none()
}

/// Writes a lost policy for those of its `pvcs` that have their data, and returns the states to report. A failure is
/// added to the tally instead.
async fn recover_policy(
    recovery: &Recovery<'_>,
    lost: &LostPolicy<'_>,
    pvcs: &[&PersistentVolumeClaim],
    current: &NamespaceObjects,
    quotas: &[ResourceQuota],
    report: &RefCell<Report>,
) -> Vec<State> {
    let namespace = current.namespace.as_str();
    let name = &lost.record.policy;
    if pvcs.is_empty() && recovery.args.flags.wait {
        return Vec::new();
    }
    if !lost.has_work() {
        return vec![schedule_state(lost, namespace)];
    }
    if pvcs.is_empty() || !recovery.consent.is_original_gone() {
        return vec![State::Waiting];
    }

    let names: Vec<_> = pvcs.iter().map(|pvc| pvc.name_any()).collect();
    let confirmed = recovery.consent.settings_of(namespace, name);
    let mut policy = lost.policy(namespace, pvcs, &current.pvcs, &confirmed);
    if lost.existing.is_none() {
        add_local_settings(recovery, lost, pvcs, quotas, &mut policy);
    }

    let connection = &recovery.connection.in_namespace(namespace);
    if let Err(error) = write(connection, lost, &policy, pvcs, &confirmed).await {
        let default = Command::new("protect").args(names).namespace(namespace);
        let reason = format!(
            "Policy {name} was not recovered: {error:#}\nTo use the default settings instead:\n    {default}"
        );
        fail_protection(recovery, namespace, &reason);
        return Vec::new();
    }
    report
        .borrow_mut()
        .add_written(lost, namespace, &names, &confirmed);

    let mut states = Vec::new();
    if lost.existing.is_none() || !lost.schedules.is_empty() {
        states.push(schedule_state(lost, namespace));
    }
    if lost.existing.is_none()
        && lost.record.managed_by.is_none()
        && policy.spec.copy_method != lost.record.copy_method
    {
        states.push(State::ReadsLiveVolume);
    }
    states.extend(lost.needs.difference(&confirmed).copied().map(State::Lacks));
    states
}

fn schedule_state(lost: &LostPolicy<'_>, namespace: &str) -> State {
    let record = &lost.record;
    let tool = if lost.existing.is_none() {
        record.managed_by
    } else {
        None
    };

    match tool.or(record.schedules.iter().find_map(|schedule| schedule.managed_by)) {
        Some(tool) => State::LeftTo(tool.name()),
        None if record.schedules.is_empty() => State::Unscheduled,
        None if record.schedules.iter().all(|schedule| schedule.suspend) => State::Suspended(
            Command::new("resume")
                .arg(format!("schedule/{}", record.policy))
                .namespace(namespace)
                .into(),
        ),
        None => State::Scheduled,
    }
}

/// Adds the settings that `protect` derives from the repository, the storage and the namespace.
fn add_local_settings(
    recovery: &Recovery<'_>,
    lost: &LostPolicy<'_>,
    pvcs: &[&PersistentVolumeClaim],
    quotas: &[ResourceQuota],
    policy: &mut SnapshotPolicy,
) {
    let repository = lost
        .backups
        .values()
        .next()
        .and_then(|backup| recovery.backups.repository_of(backup));
    let repositories = KnownRepositories {
        objects: repository.into_iter().collect(),
        recorded: recovery.backups.hidden.as_deref(),
    };

    let spec = &mut policy.spec;
    spec.copy_method = recovery.storage.copy_method(spec.copy_method, pvcs);
    let pvcs: Vec<_> = pvcs.iter().copied().cloned().collect();
    for schedule in &lost.record.schedules {
        persistent_cache::choose(
            spec,
            &schedule.cron,
            &repositories,
            quotas,
            &pvcs,
            &recovery.storage.classes,
        );
    }
}

/// The `protect` commands for PVCs whose backups record no settings.
fn protect_commands(choices: &[&Choice<'_>], policies: &[SnapshotPolicy], namespace: &str) -> Vec<Command> {
    let mut lost = BTreeMap::<&str, Vec<&str>>::new();
    for choice in choices {
        // A policy with the same name continues the same history.
        let username = snapshots::owner(choice.snapshot).username;
        let name = word(username).filter(|name| policies.iter().all(|policy| policy.name_any() != *name));
        lost.entry(name.unwrap_or(choice.pvc))
            .or_default()
            .push(choice.pvc);
    }

    let commands = lost.iter().map(|(policy, pvcs)| protect(policy, pvcs));
    commands
        .map(|command| command.flag("--yes").namespace(namespace))
        .collect()
}

/// The command that creates the policy again.
fn protect(policy: &str, pvcs: &[&str]) -> Command {
    // The policy of a StatefulSet also covers its future replicas.
    if pvcs.iter().any(|pvc| pvc.ends_with(&format!("-{policy}-0"))) {
        Command::new("protect").arg(format!("statefulset/{policy}"))
    } else if pvcs == [policy] {
        Command::new("protect").arg(policy)
    } else {
        Command::new("protect").args(pvcs).option("--name", policy)
    }
}

impl Report {
    fn add_written(
        &mut self,
        lost: &LostPolicy<'_>,
        namespace: &str,
        pvcs: &[String],
        confirmed: &BTreeSet<Setting>,
    ) {
        self.has_written = true;
        if lost.needs.contains(&Setting::Hooks) {
            self.with_hooks.insert(namespace.to_owned());
        }

        self.offers.extend(
            lost.needs
                .difference(confirmed)
                .filter_map(|setting| match setting {
                    Setting::Hooks => Some(review::hooks_command(&lost.record, namespace)),
                    Setting::Tests => review::test_command(&lost.record, namespace, pvcs),
                    Setting::Pruning | Setting::Root => None,
                }),
        );
    }

    /// Whether a policy waits for a repeated command.
    pub fn is_waiting(&self) -> bool {
        self.policies.contains_key(&State::Waiting)
    }

    /// Whether the command has created or changed a policy.
    pub fn has_written(&self) -> bool {
        self.has_written
    }

    /// Prints the state of the policies, and the commands that add what they lack.
    pub async fn print(&self, recovery: &Recovery<'_>) -> Result<()> {
        for (state, policies) in &self.policies {
            recovery.say(&format!(
                "Policy {}: {}",
                recovery.layout.names(policies),
                state.describe(recovery)
            ))?;
        }

        if !self.offers.is_empty() {
            recovery.say(&format!(
                "\n{} To add them, deploy the applications, and then read and run these commands:",
                review::FORGERY_WARNING
            ))?;
        }
        for command in &self.offers {
            recovery.args.flags.say_verbatim(&format!("    {command}"))?;
        }

        if let Some(warning) = self.describe_disabled_hooks(recovery.connection).await {
            recovery.say(&warning)?;
        }

        if self.unrecorded.is_empty() {
            return Ok(());
        }
        recovery.say(&format!(
            "\nThe scan has no recorded settings for some PVCs. Start your applications and check their data. Then apply your \
             policies, or create new ones. These have the default schedule, and their retention (--keep) can prune the \
             earlier backups:\n{}",
            recovery.layout.paragraphs(self.unrecorded.iter().map(|command| format!("    {command}\n")))
        ))
    }

    /// A warning if the operator is known not to run the recovered hooks.
    async fn describe_disabled_hooks(&self, connection: &Connection) -> Option<String> {
        if self.with_hooks.is_empty() {
            return None;
        }
        let system = connection.in_namespace(names::OPERATOR_NAMESPACE);
        let deployment = objects::find::<Deployment>(&system, operator::DEPLOYMENT)
            .await
            .ok()??;
        let mut namespaces = self.with_hooks.iter();
        let disabled = namespaces.find(|name| !operator::runs_hooks(&deployment, name))?;
        let enable = operator::upgrade_command(
            names::OPERATOR_NAMESPACE,
            "--set features.hooks.enabled=true",
            "see also features.hooks.namespaces",
        );
        Some(format!(
            "Backups with hooks cannot run in namespace {disabled} until you enable hooks:\n    {enable}"
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn new_policy_gets_the_name_of_the_lost_one() {
        for (policy, pvcs, arguments) in [
            ("photos", ["photos"].as_slice(), "photos"),
            ("wiki", &["index", "pages"], "index pages --name wiki"),
            ("db", &["data-db-0", "data-db-1"], "statefulset/db"),
        ] {
            assert!(
                protect(policy, pvcs)
                    .to_string()
                    .ends_with(&format!("protect {arguments}"))
            );
        }
    }
}
