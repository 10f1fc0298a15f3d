//! Turns the argument of a command into the backups that it would use, and the doubts about them
//! (`docs/design/history.md#choosing-a-backup`).

use std::collections::BTreeSet;

use anyhow::{Result, bail, ensure};
use holdfast_api::{Snapshot, SnapshotPolicy};
use holdfast_cache::health::PvcState;
use holdfast_cache::history::pvc_of_deleted;
use holdfast_core::command::Command;
use holdfast_core::history::choice::{Choice, DoubtKind, Run, choose, is_past_rehearsal};
use holdfast_core::history::{Entry, Origin, PvcHistory, Request};
use holdfast_core::restore::is_exact_time;
use kube::ResourceExt as _;

use crate::backups::candidates::{explain, explain_partial_run, writer};
use crate::backups::catalog::{RepositoryListing, incomplete_lists, with_central_movers};
use crate::backups::history::{self, Records, unless_forbidden};
use crate::backups::selection::{SelectedBackup, Selection, Subject, not_found};
use crate::backups::snapshots;
use crate::client::connect::Connection;
use crate::client::objects;
use crate::client::text::printable;

/// How many PVCs a policy's name may select.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Pvcs {
    One,
    All,
}

/// The backups that a command uses unless the user chooses others.
#[derive(Default)]
pub struct Proposal {
    /// One for each PVC, and at least one.
    pub sources: Vec<SelectedBackup>,
    /// Empty if the user has named the backups.
    pub histories: Vec<PvcHistory>,
    /// Its run is empty if the user has named the backups, or if the operator looks the backup up.
    pub choice: Choice,
    /// The user has named a policy that exists.
    pub is_of_policy: bool,
    pub incomplete_lists: Vec<RepositoryListing>,
    /// What the user should know apart from the doubts, as sentences.
    pub notes: Vec<String>,
    /// See [`Records::comparison`].
    pub comparisons: Vec<String>,
}

impl Proposal {
    /// Backups that need no review.
    pub fn named(sources: Vec<SelectedBackup>) -> Self {
        Self {
            sources,
            ..Self::default()
        }
    }

    pub fn is_named(&self) -> bool {
        self.histories.is_empty()
    }

    /// The repositories to which another cluster may have added backups of these PVCs since the last scan.
    pub fn shared_repositories(&self) -> BTreeSet<String> {
        let entries = self.histories.iter().flat_map(of_other_clusters);
        entries.map(|entry| entry.repository.clone()).collect()
    }

    /// Whether the other clusters have only rehearsed in the repository, and are not expected to add backups.
    pub fn has_only_past_rehearsals(&self, repository: &str) -> bool {
        self.histories.iter().all(|history| {
            let chosen = self.choice.run.get(&history.pvc);
            of_other_clusters(history)
                .filter(|other| other.repository == repository)
                .all(|other| chosen.is_some_and(|chosen| is_past_rehearsal(history, other, chosen)))
        })
    }

    /// Names the newer backups that the choice leaves out for certain, and another policy or cluster that took it.
    fn add_notes(&mut self, policy: Option<&str>) {
        for entry in self.choice.run.values() {
            self.notes.extend(self.choice.good_note(&entry.pvc));
            if let Some(newer) = self.choice.given_up.iter().find(|newer| newer.pvc == entry.pvc) {
                let newer = newer.argument();
                self.notes.push(format!(
                    "Using {entry}, because the data in the newer {newer} was given up."
                ));
            } else if entry.cluster.is_some() || policy.is_some_and(|name| name != entry.policy) {
                self.notes.push(format!("Using {entry}, from {}.", writer(entry)));
            }
        }
        self.notes
            .extend(self.choice.of_partial_runs.iter().map(explain_partial_run));
    }
}

/// The backups of other clusters, except those under an identity that no policy has now, as after a rename.
fn of_other_clusters(history: &PvcHistory) -> impl Iterator<Item = &Entry> {
    history.entries.iter().filter(|entry| {
        entry.origin() == Origin::OtherCluster
            && (history.policies.is_empty() || history.policies.contains(&entry.policy))
    })
}

/// Selects the backups of a run, as if the user had named them.
pub async fn select_run(connection: &Connection, run: &Run) -> Result<Vec<SelectedBackup>> {
    let mut sources = Vec::new();
    for entry in run.values() {
        sources.push(Box::pin(Selection::named(&entry.argument()).resolve(connection)).await?);
    }
    Ok(sources)
}

impl Selection {
    /// Like [`Self::propose`], for one backup and without regard to the doubts.
    pub async fn resolve(&self, connection: &Connection) -> Result<SelectedBackup> {
        let mut proposal = Box::pin(self.propose(connection, Pvcs::One, &[])).await?;
        Ok(proposal.sources.remove(0))
    }

    /// Finds the named backup, or chooses from the histories of the selected PVCs. The lists of the `outdated` repositories
    /// count as incomplete.
    ///
    /// # Errors
    /// If nothing has the name, the flags select no backup or too many PVCs, or no run covers the PVCs.
    pub async fn propose(
        &self,
        connection: &Connection,
        pvcs: Pvcs,
        outdated: &[String],
    ) -> Result<Proposal> {
        let selection = self.without_workload(self.policies_of_workload(connection).await?)?;
        let (name, policy) = match selection.look_up(connection).await? {
            Subject::Backup(source) => return Ok(Proposal::named(vec![*source])),
            Subject::Policy(policy) => (policy.name_any(), Some(*policy)),
            Subject::Name(name) => (name, None),
        };

        // A scan can end at any time, so its state is read before the Snapshots that it creates.
        let mut lists = incomplete_lists(connection).await?;
        lists.retain(|list| self.repository.as_ref().is_none_or(|name| *name == list.name));

        let namespace = Some(connection.namespace.as_str());
        let has_one_pvc =
            |policy: &SnapshotPolicy| selection.pvc.is_some() || policy.active_pvcs().len() == 1;
        let snapshots = match objects::list::<Snapshot>(connection, namespace, None).await {
            // A user who may not list Snapshots can still restore one PVC from the policy.
            list if policy.as_ref().is_some_and(has_one_pvc) => unless_forbidden(list)?,
            list => list?,
        };
        let records = Records {
            namespace: &connection.namespace,
            snapshots: &snapshots,
            deleted: &history::read_bin(connection).await?,
            pvcs: &unless_forbidden(objects::list(connection, namespace, None).await)?,
            live: &history::read_live(connection, namespace).await?,
        };

        let histories = selection.histories(records, &name, policy.as_ref(), pvcs)?;
        if histories.is_empty() {
            return Err(not_found(connection, &name).await);
        }
        let mut entries = histories.iter().flat_map(|history| &history.entries);

        // The PVCs of a deleted policy are known only from its backups, so any unlisted PVC may be one of them.
        let selected = match (&policy, selection.pvc.as_deref()) {
            (_, Some(pvc)) => Some(vec![pvc]),
            (Some(policy), None) => Some(policy.active_pvcs()),
            (None, None) => selection.names_pvc(records, &name).then(|| vec![name.as_str()]),
        };
        if let Some(pvcs) = selected {
            lists.retain(|list| pvcs.iter().any(|pvc| list.listing.may_lack(pvc)));
        }
        let mut incomplete: Vec<String> = lists
            .iter()
            .map(|list| &list.name)
            .chain(outdated)
            .cloned()
            .collect();

        // New backups go to a policy's first repository, so its list also puts those in any other in doubt.
        let is_first_incomplete = records
            .live
            .policies(records.namespace)
            .filter(|live| {
                histories
                    .iter()
                    .any(|history| history.policies.contains(&live.name_any()))
            })
            .filter_map(|live| live.spec.repository_refs().next())
            .any(|first| incomplete.contains(&first.name));
        if is_first_incomplete {
            incomplete.extend(entries.clone().map(|entry| entry.repository.clone()));
        }

        let names_policy = policy.is_some()
            || (!selection.names_pvc(records, &name) && entries.any(|entry| entry.policy == name));
        let request = Request {
            policy: names_policy.then_some(name.as_str()),
            repository: self.repository.as_deref(),
            at: self.at,
            incomplete: &incomplete,
        };

        let proposal = Proposal {
            choice: choose(&histories.iter().collect::<Vec<_>>(), &request),
            histories,
            is_of_policy: policy.is_some(),
            incomplete_lists: lists,
            ..Proposal::default()
        };
        selection
            .complete(connection, proposal, records, request.policy)
            .await
    }

    /// Whether `name` is that of a PVC with backups, as opposed to a deleted policy.
    fn names_pvc(&self, records: Records<'_>, name: &str) -> bool {
        let deleted = records.deleted.iter().filter_map(pvc_of_deleted);
        let mut all = records.snapshots.iter().filter_map(snapshots::pvc).chain(deleted);
        self.pvc.is_none() && all.any(|pvc| pvc == name)
    }

    /// The histories of the PVCs that the policy backs up or, if it is gone, backed up. Fails if they are too many.
    fn histories(
        &self,
        records: Records<'_>,
        name: &str,
        policy: Option<&SnapshotPolicy>,
        wanted: Pvcs,
    ) -> Result<Vec<PvcHistory>> {
        let pvcs: BTreeSet<&str> = match (policy, &self.pvc) {
            (Some(_), Some(pvc)) => [pvc.as_str()].into(),
            (Some(policy), None) => policy.active_pvcs().into_iter().collect(),
            (None, _) if self.names_pvc(records, name) => [name].into(),
            (None, _) => {
                let backups = records.snapshots.iter().filter(|backup| {
                    self.matches(backup)
                        && (snapshots::owner(backup).username == name
                            || snapshots::taken_by(backup).as_deref() == Some(name))
                });
                backups.filter_map(snapshots::pvc).collect()
            }
        };

        ensure!(
            policy.is_none() || !pvcs.is_empty(),
            "SnapshotPolicy {name} backs up no PVC at present: choose one with --pvc"
        );
        ensure!(
            wanted == Pvcs::All || pvcs.len() <= 1,
            "policy {name} has the PVCs {}: choose one with --pvc",
            printable(&Vec::from_iter(pvcs).join(", "))
        );

        // No run can have a PVC that has never had a volume.
        let is_unbound = |name: &str| {
            records
                .pvcs
                .iter()
                .any(|pvc| pvc.name_any() == name && !PvcState::of(pvc).is_bound)
        };
        let mut histories: Vec<_> = pvcs.iter().map(|pvc| records.history(pvc)).collect();
        if histories.iter().any(|history| !history.entries.is_empty()) {
            histories.retain(|history| !(history.entries.is_empty() && is_unbound(&history.pvc)));
        }
        Ok(histories)
    }

    /// Adds the sources and the notes for the choice. `name` is the policy that the user has named.
    async fn complete(
        &self,
        connection: &Connection,
        mut proposal: Proposal,
        records: Records<'_>,
        name: Option<&str>,
    ) -> Result<Proposal> {
        if let Some(run) = self.named_by_time(&proposal) {
            return Ok(Proposal::named(select_run(connection, &run).await?));
        }

        let find_policy = |name: &str| {
            records
                .live
                .policies(records.namespace)
                .find(|live| live.name_any() == name)
        };
        let policy = name.and_then(find_policy);
        if proposal.choice.run.is_empty() {
            return self.without_match(connection, proposal, policy);
        }
        if proposal.choice.is_mixed {
            let backups = proposal.choice.run.values().map(Entry::argument);
            let doubts = proposal
                .choice
                .doubts
                .iter()
                .map(|doubt| explain(doubt, records.namespace) + " ");
            bail!(
                "no run of {}{} has a backup of all its PVCs. Nothing was changed. {}To roll back each PVC that has a \
                 backup to its newest one, and keep the current data of the others, run:\n    {}",
                self.source,
                self.describe_time(),
                doubts.collect::<String>(),
                Command::new("rollback")
                    .args(backups)
                    .namespace(records.namespace)
            );
        }

        for entry in proposal.choice.run.values() {
            let Some(snapshot) = records.snapshot(&entry.backup.name) else {
                continue;
            };
            // The settings of a successor reach the repository, and show whether a backup may have only a dump.
            let mut source =
                SelectedBackup::of_snapshot(snapshot, find_policy(&entry.policy).or(policy).cloned());
            source.description = format!("the backup of {:.0} ({})", entry.data_time(), source.description);
            proposal.sources.push(source);
        }

        let losses = proposal
            .histories
            .iter()
            .filter_map(|history| history.data.losses().first());
        let repositories =
            losses.filter_map(|loss| snapshots::repository_ref(records.snapshot(&loss.backup.name)?));
        let central = with_central_movers(connection, repositories.collect()).await;
        let comparisons = proposal
            .histories
            .iter()
            .filter_map(|history| records.comparison(history, &central));
        proposal.comparisons = comparisons.collect();

        proposal.add_notes(name);
        let chosen = proposal.choice.run.values();
        proposal
            .notes
            .extend(chosen.filter_map(|entry| records.newer_vanished(entry, self.at)));
        Ok(proposal)
    }

    /// The run that the choice passes over, if `--at` is the exact time of one of its backups and so names it.
    fn named_by_time(&self, proposal: &Proposal) -> Option<Run> {
        let at = self.at?;
        let doubt = proposal.choice.doubts.iter().find(|doubt| {
            matches!(
                doubt.kind,
                DoubtKind::Deleted | DoubtKind::OtherCluster | DoubtKind::OtherIdentity
            ) && is_exact_time(at, doubt.backup.data_time())
        })?;
        Some(doubt.alternative(
            &proposal.histories.iter().collect::<Vec<_>>(),
            &proposal.choice.run,
        ))
    }

    /// Lets the operator search the policy's repository, which can have backups without a Snapshot.
    fn without_match(
        &self,
        connection: &Connection,
        mut proposal: Proposal,
        policy: Option<&SnapshotPolicy>,
    ) -> Result<Proposal> {
        let doubts = std::mem::take(&mut proposal.choice.doubts);
        proposal.notes = doubts
            .iter()
            .map(|doubt| explain(doubt, &connection.namespace))
            .collect();

        if let (Some(policy), [_]) = (policy, &proposal.histories[..])
            && doubts.iter().all(|doubt| doubt.kind != DoubtKind::Unreachable)
        {
            let mut source = self.of_policy(policy)?;
            source.passed_over = doubts.iter().map(|doubt| doubt.backup.data_time()).max();
            proposal.sources.push(source);
            return Ok(proposal);
        }

        let list = Command::new("snapshots").namespace(&connection.namespace);
        proposal.notes.push(format!(
            "To list all backups, including safety backups and inconsistent ones, run `{list}`"
        ));
        bail!(
            "cannot choose a backup of {}{}. {}",
            self.source,
            self.describe_time(),
            proposal.notes.join(" ")
        )
    }
}
