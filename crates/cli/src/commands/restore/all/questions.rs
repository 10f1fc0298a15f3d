//! The questions of `restore --all`, which all come before the first Restore. `--yes` answers only the last one, so that
//! a script never acts on a forged backup, overwrites a volume, or takes over from a cluster that still runs
//! (`docs/design/plugin.md#recorded-protection`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use holdfast_core::units;

use super::{Recovery, overwrite, restores, takeover};
use crate::backups::choice;
use crate::client::text::printable;
use crate::commands::restore::Args;
use crate::recovery::plan::{Action, Plan};
use crate::recovery::protection::Setting;
use crate::recovery::review::FORGERY_WARNING;
use crate::terminal::{namespaces, prompt};

/// The action for a PVC about which the user has answered no.
pub const DECLINED: Action<'_> = Action::Skip("You chose to leave it out.");

/// What the user has confirmed.
#[derive(Debug, Default)]
pub struct Consent {
    pub is_original_gone: bool,
    /// The namespaces that need no further question to be recovered.
    pub namespaces: BTreeSet<String>,
    /// The namespaces whose Jobs may run as root.
    pub root: BTreeSet<String>,
    without_root: BTreeSet<String>,
    /// By namespace and policy, without [`Setting::Root`].
    settings: BTreeMap<(String, String), BTreeSet<Setting>>,
}

impl Consent {
    /// What the flags confirm.
    pub fn new(args: &Args) -> Self {
        Self {
            is_original_gone: args.original_gone,
            root: args.namespaces.allow_root.iter().cloned().collect(),
            ..Self::default()
        }
    }

    /// The confirmed settings of a policy.
    pub fn settings_of(&self, namespace: &str, policy: &str) -> BTreeSet<Setting> {
        let root = self.root.contains(namespace).then_some(Setting::Root);
        let own = self.settings.get(&(namespace.to_owned(), policy.to_owned()));
        own.into_iter().flatten().copied().chain(root).collect()
    }
}

/// Asks all questions about the plans, and records the answers in them and in the recovery's [`Consent`].
pub async fn ask_all(recovery: &mut Recovery<'_>, plans: &mut Vec<Plan<'_>>) -> Result<()> {
    let last = recovery.backups.last_plausible(recovery.args);
    for plan in std::mem::take(plans) {
        recovery.tally.present.update(|count| count + plan.present());
        if !plan.has_work()
            || super::namespaces::includes(recovery, plan.name(), plan.absent(), plan.ended_at(last))?
        {
            plans.push(plan);
        }
    }
    resolve_doubts(recovery, plans)?;
    let writes = |plan: &Plan<'_>| plan.lacks_protection() || !plan.choices(Action::overwrites).is_empty();
    if !recovery.consent.is_original_gone && recovery.can_ask() && plans.iter().any(writes) {
        recovery.say(&format!(
            "\nBackups start only if the original is permanently gone. In a rehearsal or for a copy, answer no.{}",
            takeover::describe(recovery, plans)
        ))?;
        recovery.consent.is_original_gone =
            prompt::ask("Is the original namespace or cluster permanently gone?")?;
    }
    overwrite::ask(recovery, plans)?;
    ask_about_root(recovery, plans)?;
    confirm_settings(recovery, plans)?;
    if !recovery.args.yes {
        restores::check(recovery, plans).await?;
    }
    confirm_plan(recovery, plans)
}

fn ask_about_root(recovery: &mut Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let is_original_gone = recovery.consent.is_original_gone;
    let to_restore = |plan: &&Plan<'_>| !plan.objects.allows_root && plan.has_files_of_root();
    let to_back_up = |plan: &Plan<'_>| {
        plan.lost_policies()
            .iter()
            .any(|lost| lost.needs.contains(&Setting::Root))
    };
    let needing = plans
        .iter()
        .filter(|plan| to_restore(plan) || (is_original_gone && to_back_up(plan)));
    let undecided = allow_root(recovery, needing.map(Plan::name))?;
    let without: Vec<_> = plans
        .iter()
        .filter(to_restore)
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

/// Explains `--allow-root`. No printed command adds that flag, because a forged backup can ask for root.
pub fn how_to_allow_root() -> String {
    format!(
        "{} Anyone who has the repository's keys can make a backup ask for root. If you expect the request, repeat \
         the command with --allow-root NAMESPACE.",
        namespaces::ROOT_CONSEQUENCES
    )
}

/// Asks about each missing PVC whose backup is in doubt.
fn resolve_doubts(recovery: &Recovery<'_>, plans: &mut [Plan<'_>]) -> Result<()> {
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
            recovery.say(&format!(
                "\nPVC {pvc}: {}",
                printable(&step.choice.remarks().join(" "))
            ))?;
            if prompt::ask(&format!(
                "Restore PVC {pvc} from {}?",
                choice::describe(step.choice.snapshot)
            ))? {
                step.action = Action::Restore;
            } else {
                step.action = DECLINED;
                recovery.say(&format!(
                    "To restore it later:{}",
                    step.choice.commands(namespace, false)
                ))?;
            }
        }
    }
    Ok(())
}

fn confirm_plan(recovery: &Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let count = |wanted| {
        plans
            .iter()
            .flat_map(|plan| &plan.steps)
            .filter(|step| step.action == wanted)
            .count()
    };
    let [new, existing] = [Action::Restore, Action::Overwrite].map(count);
    let question = match (new, existing) {
        (0, 0) => return Ok(()),
        (_, 0) => format!("Create {}?", units::count(new, "PVC")),
        (0, _) => format!("Overwrite {}?", units::count(existing, "PVC")),
        _ => format!("Create {} and overwrite {existing}?", units::count(new, "PVC")),
    };
    prompt::confirm(&question, recovery.args.yes)
}

/// Asks about each recorded hook, restore test and retention that prunes. Policies with exactly the same content share a
/// question. No flag confirms a hook or a test, because the repository can change between two commands.
pub fn confirm_settings(recovery: &mut Recovery<'_>, plans: &[Plan<'_>]) -> Result<()> {
    let args = recovery.args;
    let applies = recovery.consent.is_original_gone && args.flags.dry_run.is_none();
    let mut contents = BTreeMap::<_, Vec<_>>::new();
    for plan in plans {
        let allows_root = plan.objects.allows_root || recovery.consent.root.contains(plan.name());
        for lost in plan.lost_policies() {
            for &setting in &lost.needs {
                if setting != Setting::Tests || !applies || lost.can_create_test(allows_root) {
                    let policies = contents
                        .entry((setting, lost.describe_setting(setting)?))
                        .or_default();
                    policies.push((plan.name(), lost.record.policy.clone(), lost.pruned));
                }
            }
        }
    }
    for ((setting, content), policies) in contents {
        let (heading, warning, question) = match setting {
            Setting::Root => continue,
            // The report then has the content, in the commands that apply it.
            Setting::Hooks | Setting::Tests if applies && !recovery.can_ask() => continue,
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
                    "These rules would delete {}. Anyone who has the repository's keys can forge them.",
                    units::count(pruned, "existing backup")
                );
                (
                    "Retention",
                    warning,
                    "Apply these rules? Otherwise, every backup is kept.",
                )
            }
        };
        // This list is never shortened, because the answer covers each policy.
        let titles = policies
            .iter()
            .map(|(namespace, name, _)| recovery.layout.title(namespace, name));
        recovery.say(&format!(
            "\n{heading} of policy {}:",
            namespaces::list(&titles.collect())
        ))?;
        args.flags.say_verbatim(content.trim_end())?;
        recovery.say(&warning)?;
        if args.confirm.contains(&setting) || (applies && recovery.can_ask() && prompt::ask(question)?) {
            for (namespace, name, _) in policies {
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
