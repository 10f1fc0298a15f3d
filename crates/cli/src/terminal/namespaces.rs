//! The flags and questions of the commands that change every namespace: `protect --all -A` and `restore --all -A`.
//!
//! `--yes` answers none of these questions (`docs/design/plugin.md#whole-cluster`).

use std::collections::BTreeSet;

use anyhow::Result;

use crate::client::arguments;
use crate::terminal::prompt;
use crate::terminal::submit::Flags;
use crate::workloads::namespaces::is_system;

/// What root changes, for every question about it.
pub const ROOT_CONSEQUENCES: &str = "Without root, backups and restores work only if one other user owns all files. \
    With root, every user of a namespace can run privileged backup Jobs, within its Pod Security Standard.";

/// Flags of a command that has `--all`.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct NamespaceFlags {
    /// With --all, include every namespace.
    #[arg(short = 'A', long, requires = "all")]
    pub all_namespaces: bool,
    /// Whether -A includes system namespaces, such as kube-system. By default, the command asks or leaves them out.
    #[arg(long, requires = "all_namespaces", num_args = 0..=1, require_equals = true, default_missing_value = "true", value_name = "BOOL")]
    pub system_namespaces: Option<bool>,
    /// Allow backup and restore Jobs to run as root in these namespaces, if they need it. By default, the command asks.
    #[arg(long, value_name = "NAMESPACE", value_delimiter = ',', value_parser = arguments::item)]
    pub allow_root: Vec<String>,
}

/// The answer to the question about root. The three sets are disjoint.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct RootConsent {
    /// The caller annotates these namespaces, with [`crate::backups::restore_user::allow_root`].
    pub allowed: BTreeSet<String>,
    /// The user chose to continue without root.
    pub declined: BTreeSet<String>,
    /// Nobody could be asked. The caller leaves these namespaces out, and suggests `--allow-root`.
    pub undecided: BTreeSet<String>,
}

impl NamespaceFlags {
    /// Returns the system namespaces among `namespaces` that the command must leave out, and says so. Asks once, unless
    /// `--system-namespaces` decides. With `yes`, in a dry run and without a terminal, all of them are left out.
    /// `verb` starts the question, such as "Protect".
    ///
    /// # Errors
    /// If the input ends without an answer.
    pub fn excluded_system_namespaces<'a>(
        &self,
        namespaces: impl IntoIterator<Item = &'a str>,
        verb: &str,
        yes: bool,
        flags: &Flags,
    ) -> Result<BTreeSet<String>> {
        let system: BTreeSet<String> = namespaces
            .into_iter()
            .filter(|name| is_system(name))
            .map(str::to_owned)
            .collect();
        if system.is_empty() {
            return Ok(system);
        }

        let is_included = match self.system_namespaces {
            Some(answer) => answer,
            None if flags.can_ask(yes) => {
                prompt::ask(&format!("{verb} the system namespaces too ({})?", list(&system)))?
            }
            None => {
                flags.say(&format!(
                    "System namespaces are left out: {}. To include them, add --system-namespaces.",
                    list(&system)
                ))?;
                false
            }
        };

        Ok(if is_included { BTreeSet::new() } else { system })
    }

    /// Asks one question about the `namespaces` that need root and do not allow it yet, except those that `--allow-root`
    /// names. With `yes`, in a dry run and without a terminal, they stay undecided. Changes nothing.
    ///
    /// # Errors
    /// If the input ends without an answer.
    pub fn root_consent<'a>(
        &self,
        namespaces: impl IntoIterator<Item = &'a str>,
        yes: bool,
        flags: &Flags,
    ) -> Result<RootConsent> {
        let names = namespaces.into_iter().map(str::to_owned);
        let (allowed, open): (BTreeSet<_>, BTreeSet<_>) =
            names.partition(|name| self.allow_root.contains(name));
        let mut consent = RootConsent {
            allowed,
            ..RootConsent::default()
        };
        if open.is_empty() || !flags.can_ask(yes) {
            consent.undecided = open;
            return Ok(consent);
        }

        flags.say(&format!(
            "Namespaces that may have files of root or of several users: {}. {ROOT_CONSEQUENCES}",
            list(&open)
        ))?;
        if prompt::ask("Allow root in these namespaces?")? {
            consent.allowed.extend(open);
        } else {
            consent.declined = open;
        }
        Ok(consent)
    }
}

/// The names, separated by commas.
pub fn list(names: &BTreeSet<String>) -> String {
    names.iter().map(String::as_str).collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[arg(long)]
        all: bool,
        #[command(flatten)]
        namespaces: NamespaceFlags,
        #[command(flatten)]
        flags: Flags,
    }

    fn parse(arguments: &str) -> Line {
        Line::parse_from(format!("x --all -A {arguments}").split_whitespace())
    }

    #[test]
    fn yes_does_not_include_system_namespaces() {
        let all = ["shop", "kube-system", "kubernetes", "longhorn-system", "system"];
        for (arguments, expected) in [
            ("", "kube-system, longhorn-system"),
            ("--system-namespaces=false", "kube-system, longhorn-system"),
            ("--system-namespaces", ""),
        ] {
            let Line {
                namespaces, flags, ..
            } = parse(arguments);
            let excluded = namespaces.excluded_system_namespaces(all, "Protect", true, &flags);
            assert_eq!(list(&excluded.unwrap()), expected, "{arguments}");
        }
    }

    #[test]
    fn yes_allows_root_only_in_the_named_namespaces_that_need_it() {
        let line = parse("--allow-root shop,blog");
        let consent = line.namespaces.root_consent(["shop", "wiki"], true, &line.flags);
        let consent = consent.unwrap();
        assert_eq!(
            [consent.allowed, consent.declined, consent.undecided].map(|names| list(&names)),
            ["shop", "", "wiki"]
        );
    }
}
