//! The separate questions of `restore --all`. `--yes` answers none of them, so that a script never acts on a forged
//! backup or takes over from a cluster that still runs (`docs/design/plugin.md#recorded-protection`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_core::command::Command;
use holdfast_core::units;
use jiff::Timestamp;

use super::namespace::{NamespaceRecovery, title};
use super::plan::Action;
use super::read::Backups;
use super::{Problems, repeat};
use crate::backups::catalog::catalog;
use crate::backups::choice;
use crate::client::clock;
use crate::client::text::printable;
use crate::commands::restore::Args;
use crate::recovery::protection::Setting;
use crate::recovery::review::FORGERY_WARNING;
use crate::terminal::{namespaces, prompt, transcript};

/// What the user has confirmed.
#[derive(Debug, Default)]
pub struct Consent {
    pub is_original_gone: bool,
    /// By namespace and policy, without [`Setting::Root`].
    pub settings: BTreeMap<(String, String), BTreeSet<Setting>>,
    /// The namespaces whose Jobs may run as root.
    pub root: BTreeSet<String>,
}

impl Consent {
    /// The confirmed settings of a policy.
    pub fn settings_of(&self, namespace: &str, policy: &str) -> BTreeSet<Setting> {
        let root = self.root.contains(namespace).then_some(Setting::Root);
        let own = self.settings.get(&(namespace.to_owned(), policy.to_owned()));
        own.into_iter().flatten().copied().chain(root).collect()
    }
}

fn can_ask(args: &Args) -> bool {
    !args.yes && prompt::is_possible()
}

/// The start of the newest backup of all namespaces. A forged time in the future must not make the others look retired.
pub fn last_backup(recoveries: &[NamespaceRecovery<'_>], args: &Args) -> Timestamp {
    let last = recoveries.iter().filter_map(NamespaceRecovery::last_backup).max();
    last.unwrap_or_default()
        .min(args.backup.at.unwrap_or_else(clock::now))
}

/// Removes the system namespaces and those that may have been retired, unless the user includes them.
pub fn choose_namespaces(
    recoveries: &mut Vec<NamespaceRecovery<'_>>,
    last: Timestamp,
    backups: &Backups,
    args: &Args,
    problems: &mut Problems,
) -> Result<()> {
    let names = recoveries.iter().map(NamespaceRecovery::name);
    let flags = &args.namespaces;
    let mut excluded = BTreeSet::new();
    if can_ask(args) || flags.system_namespaces.is_some() {
        excluded = flags.excluded_system_namespaces(names, "Restore", args.yes, &args.flags)?;
    } else {
        for name in names.filter(|name| namespaces::is_system(name)) {
            problems.add(name, left_out("It is a system namespace", args, name));
            excluded.insert(name.to_owned());
        }
    }
    let specs = backups
        .repositories
        .iter()
        .filter_map(|own| own.repository_spec());
    let fallbacks: Vec<_> = specs
        .filter_map(|spec| spec.catalog.as_ref()?.fallback_namespace.as_deref())
        .collect();
    for recovery in recoveries.iter() {
        let name = recovery.name();
        let doubt = match recovery.last_backup() {
            _ if excluded.contains(name) => continue,
            _ if fallbacks.contains(&name) => "It also shows the backups of missing namespaces".to_owned(),
            Some(own) if recovery.has_ended(last) => {
                format!("It may have been retired: its backups ended at {own:.0}, and others at {last:.0}")
            }
            Some(_) | None => continue,
        };
        if !can_ask(args) {
            problems.add(name, left_out(&doubt, args, name));
        } else if prompt::ask(&format!("Namespace {name}: {doubt}. Restore it anyway?"))? {
            continue;
        }
        excluded.insert(name.to_owned());
    }
    recoveries.retain(|recovery| !excluded.contains(recovery.name()));
    Ok(())
}

fn left_out(reason: &str, args: &Args, namespace: &str) -> String {
    let mut allowed = args.namespaces.allow_root.iter();
    let command =
        with_answers(repeat(args), args).options("--allow-root", allowed.find(|name| *name == namespace));
    let command = command.namespace(namespace);
    format!("{reason}, so it was left out. To restore it:\n    {command}")
}

/// Asks whether the original is gone, if that decides anything.
pub fn is_original_gone(
    recoveries: &[NamespaceRecovery<'_>],
    backups: &Backups,
    args: &Args,
) -> Result<bool> {
    if args.original_gone || !can_ask(args) || !recoveries.iter().any(NamespaceRecovery::lacks_protection) {
        return Ok(args.original_gone);
    }
    let repositories = backups.repositories.iter();
    let clusters: BTreeSet<_> = repositories.flat_map(|own| catalog(own).other_clusters).collect();
    let mut text =
        "If the original is permanently gone, the restored PVCs get these settings, and their schedules \
                    start. In a rehearsal or for a copy, answer no."
            .to_owned();
    if !clusters.is_empty() {
        text.push_str(&format!(
            " Cluster {} took backups, which this cluster would then manage.",
            namespaces::list(&clusters)
        ));
    }
    args.flags.say(&text)?;
    prompt::ask("Is the original namespace or cluster permanently gone?")
}

/// Asks one question about all namespaces that need root, and returns those in which it is allowed.
///
/// Without an answer, a namespace that does not exist is removed, because a repeated command could not correct the
/// owners of its files.
pub fn allow_root(
    recoveries: &mut Vec<NamespaceRecovery<'_>>,
    is_original_gone: bool,
    args: &Args,
    problems: &mut Problems,
) -> Result<BTreeSet<String>> {
    let needing = recoveries.iter().filter(|recovery| {
        let mut lost = recovery.lost_policies().into_iter();
        (!recovery.objects.allows_root && recovery.has_files_of_root())
            || (is_original_gone && lost.any(|policy| policy.needs.contains(&Setting::Root)))
    });
    let needing = needing.map(NamespaceRecovery::name);
    let consent = args.namespaces.root_consent(needing, args.yes, &args.flags)?;
    let is_left_out =
        |own: &NamespaceRecovery<'_>| !own.unplaced.is_empty() && consent.undecided.contains(own.name());
    let left_out: Vec<_> = recoveries
        .iter()
        .filter(|own| is_left_out(own))
        .map(|own| own.name())
        .collect();
    for name in left_out {
        let message = format!(
            "The backups ask for root, so nothing was restored. {} To restore without root, create the namespace, \
             and repeat the command.",
            how_to_allow_root()
        );
        problems.add(name, message);
    }
    recoveries.retain(|own| !is_left_out(own));
    let mut without = consent.undecided.clone();
    without.retain(|name| {
        recoveries
            .iter()
            .any(|own| own.name() == name && !own.objects.allows_root)
    });
    if args.namespaces.all_namespaces && !without.is_empty() {
        transcript::warn(&format!(
            "namespace {} does not allow root, so the files of a PVC get one owner, or its restore is refused.",
            namespaces::list(&without)
        ));
    }
    Ok(consent
        .allowed
        .into_iter()
        .chain(args.namespaces.allow_root.iter().cloned())
        .collect())
}

/// Explains `--allow-root`. No printed command adds that flag, because a forged backup can ask for root.
pub fn how_to_allow_root() -> String {
    format!(
        "{} Anyone who has the repository's keys can make a backup ask for root. If you expect the request, repeat \
         the command with --allow-root NAMESPACE.",
        namespaces::ROOT_CONSEQUENCES
    )
}

/// Adds the flags with which the user has answered questions other than those about root and system namespaces.
fn with_answers(command: Command, args: &Args) -> Command {
    let settings = args.confirm.iter().map(|_| "pruning");
    command
        .flag_if("--yes", args.yes)
        .flag_if("--original-gone", args.original_gone)
        .options("--confirm", settings)
}

/// Asks about each PVC whose backup is in doubt.
pub fn resolve_doubts(recoveries: &mut [NamespaceRecovery<'_>], args: &Args) -> Result<()> {
    if !can_ask(args) {
        return Ok(());
    }
    for recovery in recoveries {
        let namespace = recovery.name();
        for step in recovery
            .plan
            .steps
            .iter_mut()
            .filter(|step| step.action == Action::Ask)
        {
            let pvc = title(args, namespace, step.choice.pvc);
            let backup = choice::describe(step.choice.snapshot);
            // Other questions have come between the plan and this one.
            args.flags.say(&printable(&format!(
                "PVC {pvc}: {}",
                step.choice.remarks().join(" ")
            )))?;
            step.action = match prompt::ask(&format!("Restore PVC {pvc} from {backup} anyway?"))? {
                true => Action::Restore,
                false => Action::Declined,
            };
        }
    }
    Ok(())
}

/// Asks for the confirmation of the whole plan, which is the only question that `--yes` answers.
pub fn confirm_plan(recoveries: &[NamespaceRecovery<'_>], args: &Args) -> Result<()> {
    let mut new = Vec::new();
    for recovery in recoveries {
        let steps = recovery
            .plan
            .steps
            .iter()
            .filter(|step| step.action == Action::Restore);
        new.extend(steps.map(|step| step.choice.pvc));
        new.extend(recovery.unplaced.iter().map(|pvc| pvc.pvc.as_str()));
    }
    let question = if args.namespaces.all_namespaces {
        let namespaces = units::count(recoveries.len(), "namespace");
        format!("Create {} in {namespaces}?", units::count(new.len(), "PVC"))
    } else {
        format!("Create PVC {}?", new.join(", "))
    };
    prompt::confirm(&question, args.yes || new.is_empty())
}

/// Asks about each recorded hook, restore test and retention that prunes. Policies with exactly the same content share a
/// question. No flag confirms a hook or a test, because the repository can change between two commands.
pub fn confirm_settings(
    recoveries: &[NamespaceRecovery<'_>],
    args: &Args,
    consent: &mut Consent,
) -> Result<()> {
    let mut contents = BTreeMap::<_, Vec<_>>::new();
    for recovery in recoveries {
        let allows_root = recovery.objects.allows_root || consent.root.contains(recovery.name());
        for lost in recovery.lost_policies() {
            for &setting in &lost.needs {
                if setting != Setting::Tests || lost.can_create_test(allows_root) {
                    let policies = contents
                        .entry((setting, lost.describe_setting(setting)?))
                        .or_default();
                    policies.push((recovery.name(), lost.record.policy.clone(), lost.pruned));
                }
            }
        }
    }
    for ((setting, content), policies) in contents {
        let (heading, warning, question) = match setting {
            Setting::Hooks => (
                "Hooks",
                FORGERY_WARNING.to_owned(),
                "Run these hooks in your pods?",
            ),
            Setting::Tests => (
                "Restore test",
                FORGERY_WARNING.to_owned(),
                "Run this test on copies of the PVCs?",
            ),
            Setting::Pruning => {
                let pruned: usize = policies.iter().map(|(_, _, pruned)| pruned).sum();
                let warning = format!(
                    "These rules delete {}. Anyone who has the repository's keys can forge them.",
                    units::count(pruned, "existing backup")
                );
                (
                    "Retention",
                    warning,
                    "Apply these rules? Otherwise, every backup is kept.",
                )
            }
            Setting::Root => continue,
        };
        // The command's report then has the content, in the commands that apply it.
        if consent.is_original_gone && !can_ask(args) && setting != Setting::Pruning {
            continue;
        }
        let titles = policies
            .iter()
            .map(|(namespace, name, _)| title(args, namespace, name));
        args.flags.say(&format!(
            "\n{heading} of policy {}:",
            namespaces::list(&titles.collect())
        ))?;
        args.flags.say_verbatim(content.trim_end())?;
        args.flags.say(&warning)?;
        if args.confirm.contains(&setting)
            || (consent.is_original_gone && can_ask(args) && prompt::ask(question)?)
        {
            for (namespace, name, _) in policies {
                consent
                    .settings
                    .entry((namespace.to_owned(), name))
                    .or_default()
                    .insert(setting);
            }
        }
    }
    Ok(())
}
