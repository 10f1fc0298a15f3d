//! The questions of `restore --all`, which all come before the first Restore. `--yes` answers only the last one, so that
//! a script never acts on a forged backup, overwrites a volume, or takes over from a cluster that still runs
//! (`docs/design/recovery.md#recorded-protection`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use holdfast_core::units;
use jiff::Timestamp;

use super::context::{Original, Recovery};
use super::describe::{OVERWRITE_EFFECT, Row, how_to_allow_root};
use super::takeover;
use super::tally::Subject;
use crate::client::text::printable;
use crate::recovery::plan::{Action, Plan};
use crate::recovery::protection::{Confirmation, Setting};
use crate::terminal::{choose, namespaces, prompt};
use crate::workloads::namespaces::is_system;

/// The action for a PVC about which the user has answered no.
const DECLINED: Action<'_> = Action::Skip("You chose to leave it out.");

/// Asks all questions about the plans, and records the answers in them and in [`Recovery::consent`].
pub fn ask_all(recovery: &mut Recovery<'_>, plans: &mut Vec<Plan<'_>>) -> Result<()> {
    let last = recovery.backups.last_plausible(recovery.args);
    for plan in std::mem::take(plans) {
        recovery.tally.present.update(|count| count + plan.present());
        if !plan.has_work() || includes(recovery, plan.name(), plan.absent(), plan.ended_at(last))? {
            plans.push(plan);
        }
    }

    choose_candidates(recovery, plans)?;
    ask_about_concerns(recovery, plans)?;

    if plans.iter().any(leads_to_backups) {
        let effects = takeover::describe(recovery, plans);
        ask_about_original(recovery, &effects)?;
    }
    ask_to_overwrite(recovery, plans)?;

    let is_rehearsal = recovery.consent.original == Original::StillExists;
    recovery.consent.has_declined |= plans
        .iter()
        .flat_map(|plan| &plan.steps)
        .any(|step| step.action == DECLINED || (is_rehearsal && step.action == Action::AskToOverwrite));

    ask_about_root(recovery, plans)?;
    confirm_settings(recovery, plans)?;
    confirm_plan(recovery, plans)
}

/// Whether this cluster would write to the repository, through a new policy or a safety backup.
fn leads_to_backups(plan: &Plan<'_>) -> bool {
    plan.lacks_protection() || !plan.choices(Action::overwrites).is_empty()
}

/// Asks whether the original is gone, unless that has an answer. `effects` are sentences that each start with a space.
pub fn ask_about_original(recovery: &mut Recovery<'_>, effects: &str) -> Result<()> {
    if recovery.consent.original != Original::Unknown || !recovery.can_ask() {
        return Ok(());
    }

    recovery.say(&format!(
        "\nBackups start only if the original is permanently gone. In a rehearsal or for a copy, answer no.{effects}"
    ))?;
    let is_gone = prompt::ask("Is the original namespace or cluster permanently gone?")?;
    recovery.consent.original = if is_gone {
        Original::Gone
    } else {
        Original::StillExists
    };
    Ok(())
}

/// Whether the namespace is recovered. With `-A`, a system namespace or one that may have been retired needs a question.
/// Otherwise, its `pvcs` are counted as left out. `ended_at` is set if its backups ended long before the others.
pub fn includes(
    recovery: &mut Recovery<'_>,
    name: &str,
    pvcs: usize,
    ended_at: Option<Timestamp>,
) -> Result<bool> {
    let flags = &recovery.args.namespaces;
    if !flags.all_namespaces || recovery.consent.namespaces.contains(name) {
        return Ok(true);
    }

    let mut answer = None;
    let doubt = if is_system(name) && flags.system_namespaces != Some(true) {
        answer = flags.system_namespaces;
        "It is a system namespace.".to_owned()
    } else if recovery.backups.is_fallback(name) {
        "It also shows the backups of missing namespaces.".to_owned()
    } else if let Some(time) = ended_at {
        format!("It may have been retired, because its backups ended at {time:.0}.")
    } else {
        return Ok(true);
    };

    if answer.is_none() && recovery.can_ask() {
        answer = Some(prompt::ask(&format!(
            "Namespace {name}: {doubt} Restore it anyway?"
        ))?);
        recovery.consent.has_declined |= answer == Some(false);
    }

    let subject = Subject::Namespace { name, pvcs };
    match answer {
        Some(true) => {
            recovery.consent.namespaces.insert(name.to_owned());
        }
        Some(false) => recovery
            .tally
            .skip(subject, format!("{doubt} You chose to leave it out.")),
        None => {
            let command = recovery.repeat_in(name);
            recovery
                .tally
                .fail(subject, format!("{doubt} To restore it:\n    {command}"));
        }
    }
    Ok(answer == Some(true))
}

fn restores_need_root(plan: &Plan<'_>) -> bool {
    !plan.objects.allows_root && plan.has_files_of_root()
}

fn backups_need_root(plan: &Plan<'_>) -> bool {
    plan.lost_policies()
        .iter()
        .any(|lost| lost.needs.contains(&Setting::Root))
}

fn ask_about_root(recovery: &mut Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let is_original_gone = recovery.consent.is_original_gone();
    let needing = plans
        .iter()
        .filter(|plan| restores_need_root(plan) || (is_original_gone && backups_need_root(plan)));
    let undecided = allow_root(recovery, needing.map(Plan::name))?;

    let without: Vec<_> = plans
        .iter()
        .filter(|plan| restores_need_root(plan))
        .map(Plan::name)
        .filter(|name| undecided.contains(*name))
        .collect();
    if without.is_empty() {
        return Ok(());
    }

    recovery.say(&format!(
        "\nThe backups of namespace {} ask for root, which is not allowed. {}",
        recovery.layout.names(without),
        how_to_allow_root()
    ))
}

/// Asks one question about the namespaces that need root, unless they have an answer. Returns those that get none.
pub fn allow_root<'a>(
    recovery: &mut Recovery<'_>,
    needing: impl Iterator<Item = &'a str>,
) -> Result<BTreeSet<String>> {
    let Recovery { args, consent, .. } = recovery;
    let open = needing.filter(|name| !consent.root.contains(*name) && !consent.without_root.contains(*name));
    let answer = args.namespaces.root_consent(open, args.yes, &args.flags)?;
    consent.root.extend(answer.allowed);
    consent.without_root.extend(answer.declined);
    Ok(answer.undecided)
}

/// Asks which data each application with a doubt gets.
fn choose_candidates(recovery: &Recovery<'_>, plans: &mut [Plan<'_>]) -> Result<()> {
    if !recovery.can_ask() {
        return Ok(());
    }

    for plan in plans {
        for candidates in plan.candidates() {
            if recovery.layout.has_namespaces {
                recovery.say(&format!("\nNamespace {}:", plan.name()))?;
            }

            let answer = choose::ask(&candidates)?;
            for step in plan
                .steps
                .iter_mut()
                .filter(|step| candidates.covers(step.choice.pvc))
            {
                match answer {
                    Some(candidate) => step.decide(&candidate.run),
                    None => step.action = DECLINED,
                }
            }
        }
    }
    Ok(())
}

/// Confirms the PVCs that `--overwrite-pvc` names. Fails if a name is unknown.
pub fn apply_overwrite_flag(recovery: &Recovery<'_>, plans: &mut [Plan<'_>]) -> Result<()> {
    let mut unused: BTreeSet<_> = recovery.args.overwrite_pvc.iter().collect();
    for plan in plans {
        let namespace = plan.name();
        for step in &mut plan.steps {
            if let Some(name) = recovery.overwrite_flag(namespace, step.choice.pvc) {
                unused.remove(name);
                step.request_overwrite();
            }
        }

        let candidates = plan.candidates();
        for step in &mut plan.steps {
            let pvc = step.choice.pvc;
            // The safety backup writes to the repository. The flag does not say which backup is right.
            if step.action == Action::AskToOverwrite
                && recovery.overwrite_flag(namespace, pvc).is_some()
                && recovery.consent.is_original_gone()
                && step.choice.concern.is_none()
                && !candidates.iter().any(|candidates| candidates.covers(pvc))
            {
                step.action = Action::Overwrite;
            }
        }
    }

    ensure!(
        unused.is_empty(),
        "--overwrite-pvc names {}, which this recovery does not cover. No PVC was changed. With -A, write NAMESPACE/PVC",
        recovery.layout.names(unused)
    );
    Ok(())
}

/// Asks which PVCs are overwritten. The PVCs of one policy share a question, which names each of them.
fn ask_to_overwrite(recovery: &Recovery<'_>, plans: &mut [Plan<'_>]) -> Result<()> {
    apply_overwrite_flag(recovery, plans)?;
    if !recovery.consent.is_original_gone() || !recovery.can_ask() {
        return Ok(());
    }

    for plan in plans {
        let namespace = plan.name();
        let mut open = BTreeMap::<_, Vec<_>>::new();
        for step in plan
            .steps
            .iter_mut()
            .filter(|step| step.action == Action::AskToOverwrite)
        {
            open.entry(step.choice.application.clone())
                .or_default()
                .push(step);
        }

        for steps in open.into_values() {
            recovery.say(&format!("\n{OVERWRITE_EFFECT}"))?;
            let mut titles = Vec::new();
            for step in &steps {
                let choice = &step.choice;
                let title = recovery.layout.title(namespace, choice.pvc);
                let remarks = printable(&step.remarks().join(" "));
                recovery.say(&format!(
                    "  PVC {title} gets the backup of {:.0}. {remarks}",
                    choice.entry.data_time()
                ))?;
                titles.push(title);
            }

            let is_confirmed = prompt::ask(&format!("Overwrite PVC {}?", titles.join(", ")))?;
            for step in steps {
                step.action = if is_confirmed { Action::Overwrite } else { DECLINED };
            }
        }
    }
    Ok(())
}

/// Asks about each missing PVC that the user may not want back.
fn ask_about_concerns(recovery: &Recovery<'_>, plans: &mut [Plan<'_>]) -> Result<()> {
    if !recovery.can_ask() {
        return Ok(());
    }

    for plan in plans {
        let namespace = plan.name();
        for step in plan
            .steps
            .iter_mut()
            .filter(|step| step.action == Action::AskToRestore)
        {
            let pvc = recovery.layout.title(namespace, step.choice.pvc);
            // A summarised plan may have omitted the remarks.
            recovery.say(&format!("\nPVC {pvc}: {}", printable(&step.remarks().join(" "))))?;

            if prompt::ask(&format!("Restore PVC {pvc} from {}?", step.choice.entry))? {
                step.action = Action::Restore;
            } else {
                recovery.say(&format!("To restore it later:\n    {}", step.command()))?;
                step.action = DECLINED;
            }
        }
    }
    Ok(())
}

fn count_steps<'a>(plans: &[Plan<'a>], action: Action<'a>) -> usize {
    let steps = plans.iter().flat_map(|plan| &plan.steps);
    steps.filter(|step| step.action == action).count()
}

fn confirm_plan(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let new = count_steps(plans, Action::Restore);
    let existing = count_steps(plans, Action::Overwrite);
    let question = match (new, existing) {
        (0, 0) => return Ok(()),
        (_, 0) => format!("Create {}?", units::count(new, "PVC")),
        (0, _) => format!("Overwrite {}?", units::count(existing, "PVC")),
        _ => format!("Create {} and overwrite {existing}?", units::count(new, "PVC")),
    };

    let is_as_shown = plans.iter().all(|plan| {
        plan.steps
            .iter()
            .filter(|step| matches!(step.action, Action::Restore | Action::Overwrite))
            .all(|step| recovery.shown.contains(&Row::new(plan, step, &recovery.storage)))
    });
    prompt::confirm(
        &question,
        recovery.args.yes || (recovery.consent.has_confirmed_plan && is_as_shown),
    )
}

/// A policy that a question about a recorded setting covers.
struct AffectedPolicy<'a> {
    namespace: &'a str,
    name: String,
    /// The number of backups that its recorded retention would prune.
    pruned: usize,
}

/// A recorded setting, with the text that the user reviews.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct SettingContent {
    setting: Setting,
    content: String,
}

/// Whether this run writes policies, instead of only showing their settings.
fn writes_policies(recovery: &Recovery<'_>) -> bool {
    recovery.consent.is_original_gone() && recovery.args.flags.dry_run.is_none()
}

/// The settings that need a confirmation, each with the policies that record it.
fn settings_to_confirm<'a>(
    recovery: &Recovery<'_>,
    plans: &[Plan<'a>],
) -> Result<BTreeMap<SettingContent, Vec<AffectedPolicy<'a>>>> {
    let mut settings = BTreeMap::<_, Vec<_>>::new();
    for plan in plans {
        let allows_root = plan.objects.allows_root || recovery.consent.root.contains(plan.name());
        for lost in plan.lost_policies() {
            for &setting in &lost.needs {
                // The report has the command that adds such a test once the application is deployed.
                if setting == Setting::Tests
                    && writes_policies(recovery)
                    && !lost.can_create_test(allows_root)
                {
                    continue;
                }

                let content = lost.describe_setting(setting)?;
                let policies = settings.entry(SettingContent { setting, content }).or_default();
                policies.push(AffectedPolicy {
                    namespace: plan.name(),
                    name: lost.record.policy.clone(),
                    pruned: lost.pruned,
                });
            }
        }
    }
    Ok(settings)
}

/// Asks about each recorded hook, restore test and retention that prunes. Policies with exactly the same content share a
/// question. No flag confirms a hook or a test, because the repository can change between two commands.
pub fn confirm_settings(recovery: &mut Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let args = recovery.args;
    let applies = writes_policies(recovery);

    for (SettingContent { setting, content }, policies) in settings_to_confirm(recovery, plans)? {
        let pruned = policies.iter().map(|policy| policy.pruned).sum();
        let Some(Confirmation {
            heading,
            warning,
            question,
        }) = setting.question(pruned)
        else {
            continue;
        };
        // The report then has the content, in the commands that apply it.
        if setting != Setting::Pruning && applies && !recovery.can_ask() {
            continue;
        }

        // This list is never shortened, because the answer covers each policy.
        let titles = policies
            .iter()
            .map(|policy| recovery.layout.title(policy.namespace, &policy.name));
        recovery.say(&format!(
            "\n{heading} of policy {}:",
            namespaces::list(&titles.collect())
        ))?;
        args.flags.say_verbatim(content.trim_end())?;
        recovery.say(&warning)?;

        if args.confirm.contains(&setting) || (applies && recovery.can_ask() && prompt::ask(question)?) {
            for AffectedPolicy { namespace, name, .. } in policies {
                recovery
                    .consent
                    .settings
                    .entry((namespace.to_owned(), name))
                    .or_default()
                    .insert(setting);
            }
        }
    }
    Ok(())
}
