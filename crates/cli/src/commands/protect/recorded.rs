//! Brings back the policy and schedules of PVCs whose backups have stopped, with the confirmations of a recovery
//! (`docs/design/health.md#stopped-backups`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_api::policy::CopyMethod;
use holdfast_api::protection::{Manager, RecordedProtection};
use holdfast_api::{Snapshot, SnapshotPolicy, SnapshotSchedule};
use holdfast_core::reasons::Reason;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use super::Args;
use super::state::NamespaceState;
use crate::backups::restore_user::allow_root;
use crate::backups::snapshots;
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::manifest::Manifest;
use crate::client::patch::RequestMode;
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::diagnosis::index::Index;
use crate::diagnosis::{health, stopped};
use crate::protection::{persistent_cache, schedule};
use crate::recovery::protection::{self, Confirmation, LostPolicy, Setting};
use crate::recovery::{review, write};
use crate::terminal::output::print;
use crate::terminal::prompt;

/// How long to wait until a scan has listed the backups, which usually takes a minute.
const LISTING_WAIT: Duration = Duration::from_mins(2);
const LISTING_POLL_INTERVAL: Duration = Duration::from_secs(3);

/// Updates `state` until a pending scan has ended, for at most two minutes. The settings of a policy that was just deleted
/// are unknown before that scan. Fails if the scan takes longer and `--yes` would skip the question about earlier backups.
pub async fn wait_for_records(
    connection: &Connection,
    state: &mut NamespaceState,
    args: &Args,
) -> Result<()> {
    // A repository that has never connected may not do so for long.
    let is_connecting = state
        .inventory
        .all_objects()
        .iter()
        .any(|object| object.is_repository() && !object.has_connected());
    if is_connecting
        || (args.has_settings() && !args.all)
        || args.flags.dry_run.is_some()
        || !state.inventory.is_being_listed()
    {
        return Ok(());
    }

    args.flags.say("Waiting for the list of earlier backups.")?;
    let wait = Wait::at_most(LISTING_WAIT, None).every(LISTING_POLL_INTERVAL);
    while !wait.is_over() {
        *state = wait.next(async || NamespaceState::read(connection).await).await?;
        if !state.inventory.is_being_listed() {
            return Ok(());
        }
    }

    if args.yes {
        bail!(
            "the earlier backups are still being listed, and new settings could prune them. Repeat the command later"
        );
    }
    Ok(())
}

/// The policies that lack their schedules or one of the `wanted` PVCs, or that no longer exist. `--all` skips an
/// accepted stop and a re-created PVC. For a named PVC, flags that describe a new policy or schedule take precedence over
/// the record.
pub fn find<'a>(
    state: &'a NamespaceState,
    args: &Args,
    wanted: impl Fn(&String) -> bool,
) -> Vec<LostPolicy<'a>> {
    let index = Index::new(&state.inventory);
    let mut by_name = BTreeMap::<_, (_, BTreeMap<_, _>)>::new();
    for volume in health::volumes(&index, clock::now()) {
        if should_resume(&volume, args)
            && wanted(&volume.health.pvc)
            && let Some(stopped::Record {
                backup,
                protection: record,
            }) = record(volume.policy, index.backups_of(&volume.pvc()))
            && let Some(pvc) = snapshots::pvc(backup)
        {
            let (_, backups) = by_name
                .entry(record.policy.clone())
                .or_insert((record, BTreeMap::new()));
            backups.insert(pvc, backup);
        }
    }

    let planned = by_name
        .into_values()
        .map(|(record, backups)| plan(state, record, backups));
    planned
        .filter(|lost| !lost.schedules.is_empty() || changes_policy(lost))
        .collect()
}

fn should_resume(volume: &health::Volume<'_>, args: &Args) -> bool {
    let entry = &volume.health;
    let is_reported = entry.problem(Reason::BackupsStopped).is_some();
    if args.all {
        return is_reported;
    }
    if entry.stopped_since.is_some() {
        return args.schedule.is_none();
    }

    let is_reinstalled = volume.policy.is_none() && entry.problem(Reason::PvcRecreated).is_some();
    (is_reported || is_reinstalled) && !args.has_settings()
}

/// The settings to bring back, and a backup of the PVC. An existing policy knows later edits of its schedules.
fn record<'a>(policy: Option<&SnapshotPolicy>, backups: &[&'a Snapshot]) -> Option<stopped::Record<'a>> {
    let Some(policy) = policy else {
        return stopped::record(backups);
    };

    let mut schedules = policy.status.as_ref()?.health.as_ref()?.schedules.clone();
    if schedules.is_empty() {
        schedules = stopped::record(backups)?.protection.schedules;
    }

    let newest = backups
        .iter()
        .max_by_key(|backup| (snapshots::is_available(backup), snapshots::started(backup)))?;
    Some(stopped::Record {
        backup: newest,
        protection: RecordedProtection {
            policy: policy.name_any(),
            schedules,
            ..RecordedProtection::default()
        },
    })
}

/// Plans the recorded policy and its schedules. Unlike a recovery, this also creates the objects that a deployment tool
/// managed, because the tool has not brought them back.
fn plan<'a>(
    state: &'a NamespaceState,
    mut record: RecordedProtection,
    backups: BTreeMap<&'a str, &'a Snapshot>,
) -> LostPolicy<'a> {
    let inventory = &state.inventory;
    let existing = inventory
        .iter::<SnapshotPolicy>()
        .find(|policy| policy.name_any() == record.policy);
    if let Some(test) = &mut record.test {
        review::restrict(test, backups.keys().copied());
    }

    let mut classes = backups
        .keys()
        .filter_map(|pvc| state.pvc(pvc)?.spec.as_ref()?.storage_class_name.as_deref());
    if classes.any(|class| state.classes.shared_directory(Some(class)).is_some()) {
        record.copy_method = CopyMethod::Direct;
    }

    let pruned = protection::pruned_by(&record, &backups, inventory.iter(), &inventory.pvcs);
    let needs = match existing {
        Some(_) => BTreeSet::new(),
        None => settings_to_confirm(&record, pruned),
    };

    LostPolicy {
        needs,
        schedules: schedules(state, &record, existing),
        record: RecordedProtection {
            managed_by: None,
            ..record
        },
        backups,
        existing,
        pruned,
    }
}

/// The recorded settings that need a confirmation. `pruned` is the number of backups that the retention would prune.
fn settings_to_confirm(record: &RecordedProtection, pruned: usize) -> BTreeSet<Setting> {
    let mut settings = BTreeSet::new();
    if record.hooks.is_some() {
        settings.insert(Setting::Hooks);
    }
    if record.test.is_some() {
        settings.insert(Setting::Tests);
    }
    if pruned > 0 {
        settings.insert(Setting::Pruning);
    }
    if record.needs_root() {
        settings.insert(Setting::Root);
    }
    settings
}

/// The schedules to create, under names that are free. At least one of them is not suspended.
fn schedules(
    state: &NamespaceState,
    record: &RecordedProtection,
    existing: Option<&SnapshotPolicy>,
) -> Vec<SnapshotSchedule> {
    if state
        .inventory
        .iter()
        .any(|schedule| runs_policy(schedule, &record.policy, existing))
    {
        return Vec::new();
    }

    let has_active = record.schedules.iter().any(|recorded| !recorded.suspend);
    let names =
        protection::schedule_names(&record.policy).filter(|name| !state.has::<SnapshotSchedule>(name));
    let schedules = record.schedules.iter().zip(names).map(|(recorded, name)| {
        let mut new = protection::new_schedule(&state.namespace, &record.policy, name, recorded);
        new.spec.schedule.suspend &= has_active;
        new
    });
    schedules.collect()
}

/// Whether the schedule will run the policy with this name, which may not exist yet.
fn runs_policy(schedule: &SnapshotSchedule, name: &str, existing: Option<&SnapshotPolicy>) -> bool {
    let names_policy = schedule.spec.policy_ref.iter().any(|policy| policy.name == name);
    let selects_policy = existing.is_some_and(|policy| schedule::schedules(schedule, policy));
    schedule.metadata.deletion_timestamp.is_none() && (names_policy || selects_policy)
}

fn changes_policy(lost: &LostPolicy<'_>) -> bool {
    lost.existing.is_none_or(|policy| {
        lost.backups
            .keys()
            .any(|pvc| !policy.reported_pvcs().contains(pvc))
    })
}

/// Shows the settings, asks, and writes them. Returns the policy, unless it takes no backup now.
///
/// # Errors
/// Changes nothing if the user declines, or if a deployment tool would undo the change. Fails if a write is rejected.
pub async fn apply(
    connection: &Connection,
    state: &NamespaceState,
    args: &Args,
    lost: &LostPolicy<'_>,
) -> Result<Option<SnapshotPolicy>> {
    let flags = &args.flags;
    let name = &lost.record.policy;

    flags.say(describe(&state.namespace, lost).trim_end())?;
    if flags.dry_run.is_none() && (changes_policy(lost) || args.namespaces.all_namespaces) {
        if changes_policy(lost)
            && let Some(tool) = lost.existing.and_then(|policy| Manager::of(&policy.metadata))
        {
            bail!(
                "{} manages policy {name} and would undo the change. To print the manifest to commit, add --dry-run -o yaml",
                tool.name()
            );
        }
        prompt::confirm("Back up with these settings again?", args.yes)?;
    }

    let confirmed = confirm_settings(state, args, lost)?;
    let pvcs: Vec<_> = lost.backups.keys().filter_map(|pvc| state.pvc(pvc)).collect();
    let policy = policy(state, lost, &pvcs, &confirmed);

    if flags.dry_run.is_some() {
        print(&flags.preview_all(&manifests(lost, &policy)?)?)?;
        return Ok(None);
    }

    if confirmed.contains(&Setting::Root) && !state.allows_root {
        allow_root(connection, RequestMode::Persist).await?;
    }

    let written = write::write(connection, lost, &policy, &pvcs, &confirmed).await;
    written.with_context(|| {
        format!("cannot bring back policy {name} (for new settings, name its PVCs and add --schedule)")
    })?;

    flags.say(&format!("Policy {name} has its PVCs and schedules again."))?;
    for setting in lost.needs.difference(&confirmed) {
        flags.say_verbatim(&describe_omission(&state.namespace, lost, *setting))?;
    }
    Ok((!policy.spec.suspend).then_some(policy))
}

/// The objects that [`apply`] would write.
fn manifests(lost: &LostPolicy<'_>, policy: &SnapshotPolicy) -> Result<Vec<Manifest>> {
    let mut manifests = Vec::new();
    if changes_policy(lost) {
        manifests.push(Manifest::of(policy)?);
    }
    for schedule in &lost.schedules {
        manifests.push(Manifest::of(schedule)?);
    }
    Ok(manifests)
}

fn policy(
    state: &NamespaceState,
    lost: &LostPolicy<'_>,
    pvcs: &[&PersistentVolumeClaim],
    confirmed: &BTreeSet<Setting>,
) -> SnapshotPolicy {
    let inventory = &state.inventory;
    let mut policy = lost.policy(&state.namespace, pvcs, &inventory.pvcs, confirmed);

    if lost.existing.is_none() {
        for recorded in &lost.record.schedules {
            persistent_cache::choose(
                &mut policy.spec,
                &recorded.cron,
                &inventory.known_repositories(),
                &inventory.quotas,
                &inventory.pvcs,
                &state.classes,
            );
        }
    }
    policy
}

fn describe(namespace: &str, lost: &LostPolicy<'_>) -> String {
    let mut record = lost.record.clone();
    let tool = record.schedules.iter().find_map(|recorded| recorded.managed_by);
    let pvcs: Vec<_> = lost.backups.keys().copied().collect();
    let mut text = format!(
        "Scheduled backups of PVC {} have stopped. They continue with policy {namespace}/{}:\n",
        pvcs.join(", "),
        record.policy
    );

    for recorded in &mut record.schedules {
        recorded.managed_by = None;
    }
    for (recorded, new) in record.schedules.iter_mut().zip(&lost.schedules) {
        recorded.suspend = new.spec.schedule.suspend;
    }

    if lost.existing.is_none() {
        text += &protection::describe(&record, record.copy_method);
        text += "The last backup recorded these settings. Repeat any change that you made after it.\n";
    } else {
        for recorded in &record.schedules {
            text += &format!("  {}\n", printable(&protection::describe_schedule(recorded)));
        }
    }

    if let Some(tool) = tool {
        text += &format!(
            "{} managed these backups, so also correct its manifests.",
            tool.name()
        );
    }
    text
}

/// Asks about each setting that a forged backup could abuse. `--yes` confirms none of them.
fn confirm_settings(state: &NamespaceState, args: &Args, lost: &LostPolicy<'_>) -> Result<BTreeSet<Setting>> {
    let flags = &args.flags;
    let mut confirmed = BTreeSet::new();
    if lost.needs.contains(&Setting::Root) {
        let consent = args
            .namespaces
            .root_consent([state.namespace.as_str()], args.yes, flags)?;
        if !consent.allowed.is_empty() {
            confirmed.insert(Setting::Root);
        }
    }

    let can_test = lost.can_create_test(state.allows_root || confirmed.contains(&Setting::Root));
    for &setting in &lost.needs {
        if flags.can_ask(args.yes)
            && (setting != Setting::Tests || can_test)
            && let Some(Confirmation {
                heading,
                warning,
                question,
            }) = setting.question(lost.pruned)
        {
            flags.say_verbatim(&format!(
                "\n{heading}:\n{}",
                lost.describe_setting(setting)?.trim_end()
            ))?;
            flags.say(&warning)?;
            if prompt::ask(question)? {
                confirmed.insert(setting);
            }
        }
    }
    Ok(confirmed)
}

fn describe_omission(namespace: &str, lost: &LostPolicy<'_>, setting: Setting) -> String {
    let pvcs: Vec<_> = lost.backups.keys().map(ToString::to_string).collect();
    let offer = |what: &str, command: String| {
        format!(
            "The policy lacks its {what}. {} To apply this setting:\n    {command}",
            review::FORGERY_WARNING
        )
    };

    match setting {
        Setting::Hooks => offer("hooks", review::hooks_command(&lost.record, namespace)),
        Setting::Tests => offer(
            "restore test",
            review::test_command(&lost.record, namespace, &pvcs).unwrap_or_default(),
        ),
        Setting::Pruning => {
            "Every backup is kept. To set retention rules, repeat the command with --keep.".to_owned()
        }
        Setting::Root => {
            "Backups do not run as root, and can fail. If they need root, add --privileged.".to_owned()
        }
    }
}
