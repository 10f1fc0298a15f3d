//! Holds what the stages of a recovery share: the flags, the backups, the user's answers and the results.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::Result;
use futures::{StreamExt as _, stream};
use holdfast_api::Snapshot;
use holdfast_cache::standing;
use holdfast_core::command::Command;
use jiff::Timestamp;

use super::describe::{Layout, ShownRows};
use super::read::{Backups, PARALLEL_NAMESPACES};
use super::tally::{Subject, Tally};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::commands::restore::args::Args;
use crate::recovery::namespace::NamespaceObjects;
use crate::recovery::protection::Setting;
use crate::recovery::storage::Storage;

/// The state that the stages of one command share.
pub struct Recovery<'a> {
    pub connection: &'a Connection,
    pub args: &'a Args,
    pub layout: Layout,
    pub backups: Backups,
    pub storage: Storage,
    pub shown: ShownRows,
    pub consent: Consent,
    pub tally: Tally,
}

/// How a printed command differs from the running one.
struct Repetition<'a> {
    /// `None` keeps the scope.
    namespace: Option<&'a str>,
    is_original_gone: bool,
}

impl Recovery<'_> {
    /// Prints a paragraph, unless it is empty.
    pub fn say(&self, text: &str) -> Result<()> {
        match text.trim_end() {
            "" => Ok(()),
            text => self.args.flags.say(text),
        }
    }

    pub fn can_ask(&self) -> bool {
        self.args.flags.can_ask(self.args.yes)
    }

    /// The value of `--overwrite-pvc` that names the PVC.
    pub fn overwrite_flag(&self, namespace: &str, pvc: &str) -> Option<&String> {
        let titles = [format!("{namespace}/{pvc}"), self.layout.title(namespace, pvc)];
        self.args.overwrite_pvc.iter().find(|name| titles.contains(name))
    }

    /// The command that continues this one, with the user's answer about the original.
    pub fn repeat(&self) -> Command {
        self.command(Repetition {
            namespace: None,
            is_original_gone: self.consent.is_original_gone(),
        })
    }

    /// The command that continues this one, and confirms that the original is gone.
    pub fn repeat_with_original_gone(&self) -> Command {
        self.command(Repetition {
            namespace: None,
            is_original_gone: true,
        })
    }

    /// The command that repeats this one for a single namespace.
    pub fn repeat_in(&self, namespace: &str) -> Command {
        self.command(Repetition {
            namespace: Some(namespace),
            is_original_gone: self.args.original_gone,
        })
    }

    /// The command chooses the same backups even if newer ones appear. It has the user's flags, and none that a backup
    /// asks for.
    fn command(&self, repetition: Repetition<'_>) -> Command {
        let Repetition {
            namespace,
            is_original_gone,
        } = repetition;
        let Args {
            backup,
            namespaces,
            storage,
            ..
        } = self.args;
        let scope = namespace.or((!namespaces.all_namespaces).then_some(&self.connection.namespace));
        let system = if scope.is_none() {
            namespaces.system_namespaces
        } else {
            None
        };

        let command = Command::new("restore --all")
            .flag_if("--yes", self.args.yes)
            .flag_if("--original-gone", is_original_gone)
            .option("--at", format!("{:.0}", backup.at.unwrap_or(self.backups.newest)))
            .options("--repository", &backup.repository)
            .options("--storage-class", &storage.storage_class)
            .flag_if("--keep-access-modes", storage.keep_access_modes)
            .options("--allow-root", &namespaces.allow_root)
            .flag_if("--confirm=pruning", !self.args.confirm.is_empty())
            .flag_if("--system-namespaces", system == Some(true))
            .flag_if("--system-namespaces=false", system == Some(false))
            .scope(scope);
        self.args.user.add_to(command)
    }

    /// Reads the namespaces that have Snapshots. With `-A`, one that cannot be read is left out.
    pub async fn read_namespaces(&mut self) -> Result<Vec<NamespaceObjects>> {
        let connection = self.connection;
        let by_namespace = std::mem::take(&mut self.backups.snapshots);
        let pvc_counts: BTreeMap<String, usize> = by_namespace
            .iter()
            .map(|(name, backups)| (name.clone(), count_pvcs(backups)))
            .collect();
        let results = read_objects(connection, self.args, by_namespace).await;

        let mut all = Vec::new();
        for ((name, pvcs), result) in pvc_counts.into_iter().zip(results) {
            match result {
                Err(error) if self.args.namespaces.all_namespaces && self.args.flags.dry_run.is_none() => {
                    self.tally
                        .fail(Subject::Namespace { name: &name, pvcs }, format!("{error:#}"));
                }
                result => all.push(result?),
            }
        }

        // The time in a printed command must not hide a newer backup that this command asks about.
        let deleted = all.iter().flat_map(|objects| &objects.deleted);
        let counted = deleted.filter(|entry| standing::of_entry(entry, None).is_in_history());
        let starts = counted.filter_map(|entry| entry.spec.snapshot.timing.start_time);
        self.backups.newest = starts.fold(self.backups.newest, Timestamp::max);
        Ok(all)
    }
}

/// Reads the other objects of each namespace that has these Snapshots. The results are in the order of the map.
pub async fn read_objects(
    connection: &Connection,
    args: &Args,
    by_namespace: BTreeMap<String, Vec<Snapshot>>,
) -> Vec<Result<NamespaceObjects>> {
    let reads = stream::iter(by_namespace).map(|(name, backups)| async move {
        let connection = &connection.in_namespace(&name);
        let mut objects = NamespaceObjects::read(connection, backups).await?;
        let repository = args.backup.repository.as_ref();
        objects
            .deleted
            .retain(|entry| repository.is_none_or(|name| *name == entry.repository().name));
        Ok(objects)
    });
    reads.buffered(PARALLEL_NAMESPACES).collect().await
}

fn count_pvcs(backups: &[Snapshot]) -> usize {
    let pvcs: BTreeSet<_> = backups.iter().filter_map(snapshots::pvc).collect();
    pvcs.len()
}

/// What the user has said about the namespace or cluster that took the backups.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum Original {
    #[default]
    Unknown,
    Gone,
    /// The recovery is a rehearsal or a copy.
    StillExists,
}

/// What the user has confirmed.
#[derive(Debug, Default)]
pub struct Consent {
    pub original: Original,
    /// The user has confirmed the rows in [`Recovery::shown`].
    pub has_confirmed_plan: bool,
    /// The user has answered no to a question that a PVC's restore depends on.
    pub has_declined: bool,
    /// The namespaces that need no further question to be recovered.
    pub namespaces: BTreeSet<String>,
    /// The namespaces whose Jobs may run as root.
    pub root: BTreeSet<String>,
    /// The namespaces for which the user has declined root.
    pub without_root: BTreeSet<String>,
    /// The confirmed settings, by namespace and policy. They never include [`Setting::Root`].
    pub settings: BTreeMap<(String, String), BTreeSet<Setting>>,
}

impl Consent {
    /// What the flags confirm.
    pub fn new(args: &Args) -> Self {
        Self {
            original: if args.original_gone {
                Original::Gone
            } else {
                Original::Unknown
            },
            root: args.namespaces.allow_root.iter().cloned().collect(),
            ..Self::default()
        }
    }

    pub fn is_original_gone(&self) -> bool {
        self.original == Original::Gone
    }

    /// The confirmed settings of a policy.
    pub fn settings_of(&self, namespace: &str, policy: &str) -> BTreeSet<Setting> {
        let root = self.root.contains(namespace).then_some(Setting::Root);
        let confirmed = self.settings.get(&(namespace.to_owned(), policy.to_owned()));
        confirmed.into_iter().flatten().copied().chain(root).collect()
    }
}
