//! Protects the restored PVCs with the settings that their backups record, and says what was left out.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result};
use holdfast_api::{SnapshotPolicy, names};
use holdfast_core::command::Command;
use k8s_openapi::api::apps::v1::Deployment;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::namespace::{NamespaceRecovery, is_restored, title};
use super::questions::{Consent, how_to_allow_root};
use super::{Problems, read, repeat};
use crate::backups::choice::{self, Choice};
use crate::backups::runs;
use crate::client::connect::Connection;
use crate::client::objects::{self, Scope};
use crate::client::operator;
use crate::client::patch::MergePatch;
use crate::client::text::word;
use crate::commands::restore::Args;
use crate::diagnosis::inventory::Inventory;
use crate::protection::{new_policy, persistent_cache, restore_test};
use crate::recovery::protection::{LostPolicy, Setting};
use crate::recovery::review;

/// What the user has to know or do after the command.
#[derive(Default)]
pub struct Report {
    /// The policies that wait for the confirmation that the original is gone.
    waiting: Vec<String>,
    /// The policies that lack each unconfirmed setting.
    left_out: BTreeMap<Setting, Vec<String>>,
    /// The namespaces that got hooks.
    with_hooks: BTreeSet<String>,
    /// The commands for what the backups do not record.
    unrecorded: Vec<Command>,
    /// The commands that add the hooks and restore tests that were not confirmed.
    offers: Vec<String>,
}

/// Writes the lost policies of the namespace's restored PVCs. A policy that fails is added to `problems`.
pub async fn run(
    connection: &Connection,
    args: &Args,
    recovery: &NamespaceRecovery<'_>,
    consent: &Consent,
    report: &mut Report,
    problems: &mut Problems,
) -> Result<()> {
    let namespace = recovery.name();
    let current = read::objects(connection, Vec::new()).await?;
    let restored = |name: &str| {
        let mut pvcs = current.pvcs.iter();
        pvcs.find(|pvc| pvc.name_any() == name && is_restored(pvc, &current))
    };
    let policies = recovery.lost_policies();
    let mut others = recovery.restored();
    others.retain(|choice| {
        restored(choice.pvc).is_some()
            && !current.is_protected(choice.pvc)
            && policies.iter().all(|lost| !lost.backups.contains_key(choice.pvc))
    });
    report
        .unrecorded
        .extend(protect_commands(&others, &current.policies, namespace));
    for lost in &policies {
        let confirmed = consent.settings_of(namespace, &lost.record.policy);
        let pvcs: Vec<_> = lost.backups.keys().filter_map(|name| restored(name)).collect();
        let name = title(args, namespace, &lost.record.policy);
        if let Some(tool) = lost.record.managed_by
            && lost.existing.is_none()
        {
            args.flags
                .say(&format!("Policy {name} is left to {}.", tool.name()))?;
        }
        // Without --wait, a repeated command protects the PVCs that are still being restored.
        if !lost.has_work() || (pvcs.is_empty() && args.flags.wait) {
            continue;
        }
        if consent.is_original_gone && !pvcs.is_empty() {
            let written = write(connection, lost, &pvcs, &current.pvcs, &confirmed, report).await;
            if let Err(error) = written {
                let names = pvcs.iter().map(|pvc| pvc.name_any());
                let default = Command::new("protect").args(names).namespace(namespace);
                let message = format!(
                    "Policy {} was not recovered: {error:#}\nTo use the default settings instead:\n    {default}",
                    lost.record.policy
                );
                problems.add(namespace, message);
                continue;
            }
            let names: Vec<_> = pvcs.iter().map(|pvc| pvc.name_any()).collect();
            if lost.record.managed_by.is_none() {
                args.flags
                    .say(&format!("Policy {name} backs up PVC {} again.", names.join(", ")))?;
            }
            for &setting in lost.needs.difference(&confirmed) {
                report.left_out.entry(setting).or_default().push(name.clone());
                report.offers.extend(match setting {
                    Setting::Hooks => Some(review::hooks_command(&lost.record, namespace)),
                    Setting::Tests => review::test_command(&lost.record, namespace, &names),
                    Setting::Pruning | Setting::Root => None,
                });
            }
        } else {
            report.waiting.push(name);
        }
    }
    Ok(())
}

/// Writes the schedules first, so that an interruption never leaves a policy that does not run.
async fn write(
    connection: &Connection,
    lost: &LostPolicy<'_>,
    pvcs: &[&PersistentVolumeClaim],
    all: &[PersistentVolumeClaim],
    confirmed: &BTreeSet<Setting>,
    report: &mut Report,
) -> Result<()> {
    let namespace = &connection.namespace;
    let mut policy = lost.policy(namespace, pvcs, all, confirmed);
    let is_ours = lost.record.managed_by.is_none();
    if lost.existing.is_none() {
        add_local_settings(connection, lost, &mut policy).await?;
    }
    if is_ours {
        runs::validate(&policy)?;
        write_policy(connection, lost, &policy, true).await?;
    }
    for schedule in &lost.schedules {
        runs::validate(schedule)?;
    }
    for schedule in &lost.schedules {
        runs::create(connection, schedule, false).await?;
    }
    let stored = match is_ours {
        true => Some(write_policy(connection, lost, &policy, false).await?),
        false => lost.existing.cloned(),
    };
    let is_added = |setting| lost.needs.contains(&setting) && confirmed.contains(&setting);
    if is_added(Setting::Hooks) {
        report.with_hooks.insert(namespace.clone());
    }
    let Some(recorded) = &lost.record.test else {
        return Ok(());
    };
    if !is_added(Setting::Tests) {
        return Ok(());
    }
    let tests = lost.tests(&policy, pvcs)?;
    // The note comes first, because an existing test ends the attempts to recover it.
    if let Some(stored) = &stored {
        restore_test::note(connection, stored, Some(recorded)).await?;
    }
    for test in &tests {
        test.write(connection, stored.as_ref(), true).await?;
        test.write(connection, stored.as_ref(), false).await?;
    }
    Ok(())
}

/// Adds the settings that `protect` derives from the repository and the namespace.
async fn add_local_settings(
    connection: &Connection,
    lost: &LostPolicy<'_>,
    policy: &mut SnapshotPolicy,
) -> Result<()> {
    let scope = Scope {
        all_namespaces: false,
        selector: None,
    };
    let inventory = Inventory::read(connection, &scope).await?;
    let reference = lost.repository().context("its Snapshots name no repository")?;
    let mut all = inventory.objects.iter().chain(&inventory.unused_repositories);
    let repository =
        all.find(|own| own.kind.name == reference.kind.as_str() && own.name_any() == reference.name);
    policy.spec.credential_projection = new_policy::credential_projection(repository);
    for schedule in &lost.record.schedules {
        persistent_cache::choose(
            &mut policy.spec,
            &schedule.cron,
            &inventory.all_objects(),
            &inventory.quotas,
            &inventory.pvcs,
        );
    }
    Ok(())
}

async fn write_policy(
    connection: &Connection,
    lost: &LostPolicy<'_>,
    policy: &SnapshotPolicy,
    dry_run: bool,
) -> Result<SnapshotPolicy> {
    match lost.existing {
        None => runs::create(connection, policy, dry_run).await,
        Some(existing) => {
            let patch = MergePatch::between(existing, policy).if_uid(&existing.uid().unwrap_or_default());
            objects::patch(connection, &policy.name_any(), &patch, dry_run).await
        }
    }
}

/// The `protect` commands for PVCs whose backups record no settings.
fn protect_commands(choices: &[&Choice<'_>], policies: &[SnapshotPolicy], namespace: &str) -> Vec<Command> {
    let mut lost = BTreeMap::<&str, Vec<&str>>::new();
    for choice in choices {
        // A policy with the same name continues the same history.
        let (username, _) = choice::owner(choice.snapshot);
        let name = word(username).filter(|name| policies.iter().all(|own| own.name_any() != *name));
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
    /// Prints the commands that add the hooks and tests that were not confirmed.
    pub fn offer_commands(&self, args: &Args) -> Result<()> {
        if self.offers.is_empty() {
            return Ok(());
        }
        args.flags.say(&format!(
            "\n{} To add them, deploy the applications, and then read and run these commands:",
            review::FORGERY_WARNING
        ))?;
        args.flags
            .say_verbatim(&format!("    {}", self.offers.join("\n    ")))
    }

    /// Whether a policy waits for the confirmation that the original is gone.
    pub fn is_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// The paragraphs that end the command's output.
    pub async fn describe(&self, connection: &Connection, args: &Args) -> Vec<String> {
        let mut paragraphs = self.describe_left_out(connection, args);
        paragraphs.extend(self.describe_disabled_hooks(connection).await);
        if !self.unrecorded.is_empty() {
            let commands = self.unrecorded.iter().map(|command| format!("\n    {command}"));
            paragraphs.push(format!(
                "The backups of some PVCs record no settings. Start your applications and check their data. Then apply \
                 your policies, or create new ones. These have the default schedule, and their retention (--keep) can \
                 prune the earlier backups:{}",
                commands.collect::<String>()
            ));
        }
        paragraphs
    }

    fn describe_left_out(&self, connection: &Connection, args: &Args) -> Vec<String> {
        let lines = self.left_out.iter().map(|(setting, policies)| {
            let effect = match setting {
                Setting::Hooks => "lacks its hooks, so its backups can be inconsistent.",
                Setting::Tests => "lacks its restore test.",
                Setting::Pruning => {
                    "keeps every backup. To apply its retention, which deletes backups, repeat the command with \
                     --confirm pruning."
                }
                Setting::Root => &format!("does not run as root, so its backups can fail. {}", how_to_allow_root()),
            };
            format!("Policy {} {effect}", policies.join(", "))
        });
        let mut paragraphs: Vec<_> = lines.collect();
        if !self.waiting.is_empty() {
            let command = repeat(args)
                .flag_if("--yes", args.yes)
                .flag("--original-gone")
                .flag_if(
                    "--system-namespaces",
                    args.namespaces.system_namespaces == Some(true),
                )
                .options("--allow-root", &args.namespaces.allow_root)
                .scope((!args.namespaces.all_namespaces).then_some(&connection.namespace));
            paragraphs.push(format!(
                "No backup is scheduled for policy {}. Once the PVCs are restored and the original is permanently \
                 gone, run:\n    {command}",
                self.waiting.join(", ")
            ));
        }
        paragraphs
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
