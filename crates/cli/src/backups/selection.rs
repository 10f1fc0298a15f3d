//! Selects the backup that `restore` and `ls` read, and builds the matching part of a Restore's spec.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::mover::{InheritSecurityContext, MoverCache, MoverSpec};
use holdfast_api::restore::{
    FromIdentity, FromPolicy, OnMissingSnapshot, ResolvedRestore, RestorePolicy, RestoreSource, SnapshotRef,
};
use holdfast_api::shared::{Identity, Origin};
use holdfast_api::{DeletedSnapshot, RestoreSpec, Snapshot, SnapshotPolicy, names};
use holdfast_core::command::Command;
use holdfast_core::restore::choose;
use holdfast_protocol::ids::SnapshotId;
use jiff::civil::{Date, Time};
use jiff::tz::TimeZone;
use jiff::{Span, Timestamp};
use kube::ResourceExt as _;

use crate::backups::choice;
use crate::backups::closer::{CloserMatch, DeletedRuns, RestorePoint};
use crate::backups::former::{self, CurrentPolicies, FormerBackup};
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::{deletions, policy_runs, snapshots};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::text::printable;
use crate::client::{arguments, objects};

/// The last nanosecond of a second.
const END_OF_SECOND: i32 = 999_999_999;

/// Flags that select a backup.
#[derive(Debug, Clone, clap::Args)]
pub struct Selection {
    /// Name of a SnapshotPolicy or a PVC, for its newest backup, or of a Snapshot, also one in the recycle bin. Write
    /// pvc/NAME or snapshot/NAME if a policy has the same name. A workload, as KIND/NAME, stands for its policy.
    pub source: String,
    /// Use the newest backup started by this time: 2026-03-01T12:00:00Z, 2026-03-01 for the end of that day
    /// in UTC, or an age such as 3h or 2d.
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    pub at: Option<Timestamp>,
    /// The PVC that was backed up, if the policy has several.
    #[arg(long)]
    pub pvc: Option<String>,
    /// The repository to read, if the policy has or had several. Defaults to the first, or to a former one that has
    /// the selected backup.
    #[arg(long, value_name = "NAME")]
    pub repository: Option<String>,
}

/// A selected backup.
#[derive(Debug)]
pub struct SelectedBackup {
    /// A Restore's spec with an empty target.
    pub spec: RestoreSpec,
    /// The arguments that select the backup again. They name one backup as soon as it is known.
    pub selection: Selection,
    /// The PVC that was backed up, if known.
    pub pvc: Option<String>,
    /// The policy that took the backup, if it exists.
    pub policy: Option<SnapshotPolicy>,
    /// The snapshot ID, if one snapshot was named and it has data.
    pub id: Option<SnapshotId>,
    /// The Snapshot that the command has picked, unless the user named a backup or no Snapshot matches.
    pub proposed: Option<Box<Snapshot>>,
    /// The backup in words.
    pub description: String,
    /// Names the other namespace or host that took the backup, with a leading space. Usually empty.
    pub origin_note: String,
    /// Whether the backup was named and is the safety backup of a rollback.
    pub is_safety_backup: bool,
    /// Whether that safety backup is of a partly restored volume.
    pub is_incomplete: bool,
}

impl SelectedBackup {
    /// Whether the user has named one backup, as opposed to a policy or a PVC.
    pub fn is_named(&self) -> bool {
        self.proposed.is_none() && self.spec.source.from_policy.is_none()
    }

    /// Like [`Self::read`], for a Snapshot that the user has not named.
    pub async fn propose(connection: &Connection, snapshot: &Snapshot) -> Result<Self> {
        Ok(Self {
            proposed: Some(Box::new(snapshot.clone())),
            ..Self::read(connection, snapshot).await?
        })
    }

    /// Selects one Snapshot and looks up its policy. Fails if the backup is unreachable.
    pub async fn read(connection: &Connection, snapshot: &Snapshot) -> Result<Self> {
        if snapshots::unreachable(snapshot).is_some() {
            bail!("{}", snapshots::explain_unreachable(snapshot));
        }

        let policy = find_policy(connection, snapshots::policy(snapshot)).await?;
        let origin_note = snapshots::other_hostname(snapshot)
            .map(|hostname| format!(" from namespace or host {}", printable(hostname)))
            .unwrap_or_default();

        Ok(Self {
            spec: spec(source_by_name(snapshot), policy.as_ref()),
            selection: Selection::of_snapshot(snapshot),
            pvc: snapshots::pvc(snapshot).map(str::to_owned),
            id: snapshots::id(snapshot).cloned(),
            proposed: None,
            description: format!("Snapshot {}{origin_note}", snapshot.name_any()),
            origin_note,
            is_safety_backup: snapshots::is_safety_backup(snapshot),
            is_incomplete: snapshots::is_incomplete(snapshot),
            policy,
        })
    }

    /// Selects a backup that may be deleted, as if the user had named it.
    pub async fn of_restore_point(connection: &Connection, backup: &RestorePoint) -> Result<Self> {
        Box::pin(Selection::named(&backup.argument).look_up(connection)).await
    }

    /// Like [`Self::of_restore_point`], for each backup of a run.
    pub async fn of_run(connection: &Connection, run: &CloserMatch) -> Result<Vec<Self>> {
        let mut sources = Vec::new();
        for backup in &run.backups {
            sources.push(Self::of_restore_point(connection, backup).await?);
        }
        Ok(sources)
    }

    /// The former backup that matches better than any which the operator finds through the policy.
    pub async fn former_match(&self, connection: &Connection) -> Option<FormerBackup> {
        self.spec.source.from_policy.as_ref()?;
        let pvcs = [self.pvc.as_deref()?];
        Box::pin(
            self.selection
                .former_run(connection, self.policy.as_ref()?, &pvcs),
        )
        .await
        .pop()
    }

    /// Selects the [`Self::former_match`], if there is one. Only a command that reads files may do this unasked.
    pub async fn include_former(&mut self, connection: &Connection) {
        if let Some(FormerBackup { snapshot, origin, .. }) = self.former_match(connection).await {
            self.description = format!("{}, from {origin}", snapshots::describe(&snapshot));
            crate::client::warn(&format!("using {}.", self.description));

            self.spec = spec(source_by_name(&snapshot), self.policy.as_ref());
            self.id = snapshots::id(&snapshot).cloned();
            self.proposed = Some(Box::new(snapshot));
        }
    }

    /// Keeps the choice that a dry run has made, because a policy could select another backup later.
    pub async fn keep_choice(&mut self, connection: &Connection, chosen: &ResolvedRestore) -> Result<()> {
        if self.spec.source.from_policy.is_none() {
            return Ok(());
        }

        let id = chosen
            .kopia_snapshot_id
            .as_ref()
            .context("the Restore selected no backup")?;
        let identity = chosen.identity.as_ref().context("the backup has no identity")?;
        self.spec.repository.clone_from(&chosen.repository);

        let all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
        if let Some(snapshot) = find_stored(&all, id, identity, chosen.start_time) {
            self.spec.source = source_by_name(snapshot);
            self.selection = Selection::of_snapshot(snapshot);
        } else {
            self.spec.source = source_by_id(identity, id);
            self.selection.at = chosen.start_time;
        }
        Ok(())
    }
}

/// The Snapshot of a backup in the repository. A pin can change the ID at any time, so the identity and the start also
/// identify the backup.
fn find_stored<'a>(
    all: &'a [Snapshot],
    id: &SnapshotId,
    identity: &Identity,
    start: Option<Timestamp>,
) -> Option<&'a Snapshot> {
    let by_id = all.iter().find(|snapshot| snapshots::id(snapshot) == Some(id));
    by_id.or_else(|| {
        all.iter().find(|snapshot| {
            snapshots::identity(snapshot) == Some(identity) && snapshots::started(snapshot) == start
        })
    })
}

impl Selection {
    /// Selects this Snapshot, also after it has moved to the recycle bin.
    pub fn of_snapshot(snapshot: &Snapshot) -> Self {
        Self::named(&snapshots::argument(snapshot))
    }

    /// Selects by name, without flags.
    pub fn named(source: &str) -> Self {
        Self {
            source: source.to_owned(),
            at: None,
            pvc: None,
            repository: None,
        }
    }

    /// The policies of the workload that the selection names. Of several, `--pvc` selects those that back up that PVC.
    /// Empty if the selection names no workload.
    pub async fn policies_of_workload(&self, connection: &Connection) -> Result<Vec<SelectedPolicy>> {
        // The backups of a PVC need no policy.
        if !self.source.contains('/') || self.source.starts_with("pvc/") {
            return Ok(Vec::new());
        }

        let all = SelectedPolicy::all_through_pvcs(connection, &self.source).await?;
        match &self.pvc {
            Some(pvc) if all.len() > 1 => {
                SelectedPolicy::all_through_pvcs(connection, &format!("pvc/{pvc}")).await
            }
            Some(_) | None => Ok(all),
        }
    }

    /// The same selection, with a workload replaced by the only one of its `policies`. Fails if the policy also backs up
    /// other PVCs, unless the workload has only one or `--pvc` names one.
    pub fn without_workload(&self, policies: Vec<SelectedPolicy>) -> Result<Self> {
        let Some(target) = SelectedPolicy::only(&self.source, policies)? else {
            return Ok(self.clone());
        };

        let pvc = self.pvc.clone().or(target.single_pvc().map(str::to_owned));
        let policy = if pvc.is_some() {
            target.policy
        } else {
            target.whole()?
        };

        Ok(Self {
            source: format!("policy/{}", policy.name_any()),
            pvc,
            ..self.clone()
        })
    }

    /// Looks up the SnapshotPolicy, Snapshot or PVC, in that order, or the policy of a workload.
    ///
    /// # Errors
    /// Fails if nothing has the name, or if the flags do not select one backup.
    pub async fn resolve(&self, connection: &Connection) -> Result<SelectedBackup> {
        let policies = self.policies_of_workload(connection).await?;
        self.without_workload(policies)?.look_up(connection).await
    }

    async fn look_up(&self, connection: &Connection) -> Result<SelectedBackup> {
        let name = &self.source;
        if let Some(pvc) = name.strip_prefix("pvc/") {
            return self.of_pvc(connection, pvc).await;
        }

        if name.contains('/') {
            if let Ok(name) = arguments::policy(name) {
                return self
                    .in_history(connection, &objects::get(connection, &name).await?)
                    .await;
            }
        } else if let Some(policy) = objects::find(connection, name).await? {
            return self.in_history(connection, &policy).await;
        }

        let name = &arguments::any_snapshot(name)?;
        let source = if let Some(snapshot) = objects::find::<Snapshot>(connection, name).await? {
            SelectedBackup::read(connection, &snapshot).await?
        } else if let Some(entry) = deletions::find_entry(connection, name).await? {
            let policy = find_policy(connection, entry.spec.snapshot.policy.as_deref()).await?;
            of_entry(&entry, policy.as_ref())
        } else if let Some(snapshot) = find_adopted(connection, name).await? {
            SelectedBackup::read(connection, &snapshot).await?
        } else if self.source.contains('/') {
            return Err(not_found(connection, name).await);
        } else {
            return self.of_pvc(connection, name).await;
        };

        ensure!(
            self.at.is_none() && self.pvc.is_none() && self.repository.is_none(),
            "--at, --pvc and --repository choose among the backups of a policy or a PVC, but {name} is one backup"
        );
        Ok(source)
    }

    /// Selects among the backups of a PVC, which need neither the PVC nor its policy. The name of a policy that is gone
    /// also stands for its PVC.
    async fn of_pvc(&self, connection: &Connection, name: &str) -> Result<SelectedBackup> {
        let mut all = objects::list::<Snapshot>(connection, Some(&connection.namespace), None).await?;
        let is_pvc = self.pvc.is_none() && all.iter().any(|s| snapshots::pvc(s) == Some(name));
        if is_pvc {
            all.retain(|s| snapshots::pvc(s) == Some(name));
        } else {
            all.retain(|s| snapshots::identity(s).is_some_and(|identity| identity.username == name));
        }
        all.retain(|s| self.matches(s));

        let policies: BTreeSet<_> = all.iter().filter_map(snapshots::policy).collect();
        if is_pvc && policies.len() > 1 {
            // Fails if several policies still back up the PVC, because they can store different files.
            SelectedPolicy::through_pvcs(connection, name).await?;
        }

        let pvcs: BTreeSet<_> = all.iter().filter_map(snapshots::pvc).collect();
        let pvcs: Vec<_> = pvcs.into_iter().collect();
        let pvc = match pvcs.as_slice() {
            [] => {
                return match self.among_deleted(connection, &all, None, &[name]).await?.pop() {
                    Some(deleted) => Ok(deleted),
                    None => Err(not_found(connection, name).await),
                };
            }
            [only] => only,
            several => bail!(
                "policy {name} backed up the PVCs {}: name one of them",
                printable(&several.join(", "))
            ),
        };

        let Some(mut choice) = choice::choose(&all, self.at).pop() else {
            if let Some(deleted) = self.among_deleted(connection, &all, None, &[pvc]).await?.pop() {
                return Ok(deleted);
            }
            bail!(
                "PVC {pvc} has no backup{}, other than safety backups and inconsistent ones. To list its backups, run \
                 `{}`",
                self.at.map(|at| format!(" as of {at:.0}")).unwrap_or_default(),
                Command::new("snapshots").namespace(&connection.namespace)
            );
        };

        if let Ok(current) = CurrentPolicies::read(connection, Some(&connection.namespace)).await {
            current.dismiss_predecessors(&mut choice);
        }

        let mut source = SelectedBackup::propose(connection, choice.snapshot).await?;
        source.description = format!("the backup of {:.0} ({})", choice.started, source.description);
        for remark in choice.remarks() {
            crate::client::warn(&printable(&format!("Using {}. {remark}", source.description)));
        }
        Ok(source)
    }

    /// Whether `--pvc` and `--repository` allow the Snapshot.
    pub fn matches(&self, snapshot: &Snapshot) -> bool {
        snapshots::is_of(snapshot, self.pvc.as_deref(), self.repository.as_deref())
    }

    /// The [`policy_runs::history`] for these flags.
    pub async fn history(&self, connection: &Connection, policy: &SnapshotPolicy) -> Result<Vec<Snapshot>> {
        policy_runs::history(
            connection,
            policy,
            self.pvc.as_deref(),
            self.repository.as_deref(),
        )
        .await
    }

    /// This namespace's usable former backups of the PVCs, newest first. Fails if Snapshots or policies cannot be listed.
    pub async fn former_backups(&self, connection: &Connection, pvcs: &[&str]) -> Result<Vec<FormerBackup>> {
        let namespace = Some(connection.namespace.as_str());
        let mut all = objects::list::<Snapshot>(connection, namespace, None).await?;
        all.retain(|s| self.matches(s) && snapshots::pvc(s).is_some_and(|pvc| pvcs.contains(&pvc)));

        let mut former = CurrentPolicies::read(connection, namespace).await?.former(&all);
        former.retain(|backup| !backup.is_foreign && snapshots::is_usable(&backup.snapshot));
        Ok(former)
    }

    /// The former backups of one run, if the policy's current identity has no matching run, or one that is further from
    /// `--at`. Empty for a user who may not list them.
    pub async fn former_run(
        &self,
        connection: &Connection,
        policy: &SnapshotPolicy,
        pvcs: &[&str],
    ) -> Vec<FormerBackup> {
        let mut former = self.former_backups(connection, pvcs).await.unwrap_or_default();
        former.retain(|backup| !former::writes(policy, &backup.snapshot));
        let mut all = self.history(connection, policy).await.unwrap_or_default();
        all.retain(|backup| former::writes(policy, backup));

        if self.at.is_some() || choose(&policy_runs::candidates(&all), pvcs, None, 0).is_none() {
            all.extend(former.iter().map(|backup| backup.snapshot.clone()));
        }
        let run = choose(&policy_runs::candidates(&all), pvcs, self.at, 0).unwrap_or_default();
        former.retain(|backup| run.iter().any(|chosen| *chosen.backup.item == backup.snapshot));
        former
    }

    /// Selects among the backups of a policy, including those of a repository or a PVC that it no longer names. The
    /// operator finds such a backup only through its Snapshot.
    async fn in_history(&self, connection: &Connection, policy: &SnapshotPolicy) -> Result<SelectedBackup> {
        let through_policy = self.of_policy(policy);
        let pvcs = self
            .pvc
            .as_deref()
            .map_or_else(|| policy.active_pvcs(), |pvc| vec![pvc]);
        // A user who may not list Snapshots can still restore from the policy.
        let all = self.history(connection, policy).await.unwrap_or_default();

        let [pvc] = &pvcs[..] else {
            return through_policy;
        };
        let run = choose(&policy_runs::candidates(&all), &pvcs, self.at, 0);
        let Some(snapshot) = run.iter().flatten().next().map(|chosen| chosen.backup.item) else {
            let mut deleted = self.among_deleted(connection, &all, Some(policy), &[pvc]).await?;
            return deleted.pop().map_or(through_policy, Ok);
        };

        match through_policy {
            Ok(source) if policy_runs::former_repository(snapshot, policy).is_none() => Ok(SelectedBackup {
                proposed: Some(Box::new(snapshot.clone())),
                ..source
            }),
            Ok(_) | Err(_) => SelectedBackup::propose(connection, snapshot).await,
        }
    }

    /// The deleted runs that `--repository` allows, of one policy or (`None`) of all. Fails as [`DeletedRuns::read`] does.
    pub async fn deleted_runs(
        &self,
        connection: &Connection,
        all: &[Snapshot],
        policy: Option<&SnapshotPolicy>,
    ) -> Result<DeletedRuns> {
        DeletedRuns::read(connection, all, |backup| {
            self.repository
                .as_ref()
                .is_none_or(|name| *name == backup.repository.name)
                && policy.is_none_or(|policy| policy.metadata.name == backup.policy)
        })
        .await
    }

    /// Returns the deleted backups of the PVCs if `--at` is their exact time, and otherwise warns about those that match,
    /// and about a match in another repository. Call this if no Snapshot matches.
    ///
    /// # Errors
    /// If a matching Snapshot among `all` is unreachable, or the recycle bin cannot be read.
    pub async fn among_deleted(
        &self,
        connection: &Connection,
        all: &[Snapshot],
        policy: Option<&SnapshotPolicy>,
        pvcs: &[&str],
    ) -> Result<Vec<SelectedBackup>> {
        for pvc in pvcs {
            if let Some(backup) = snapshots::newer_unreachable(all, pvc, None, self.at) {
                bail!("{}", snapshots::explain_unreachable(backup));
            }
        }

        match self
            .deleted_runs(connection, all, policy)
            .await?
            .newest(pvcs, self.at)
        {
            Some(run) if run.is_exact => return SelectedBackup::of_run(connection, &run).await,
            Some(run) => crate::client::warn(&run.describe_undeletion(&connection.namespace)),
            None => {}
        }

        if let Some(policy) = policy
            && let Some(other) = self.other_repository(connection, policy, pvcs).await
        {
            crate::client::warn(&printable(&format!(
                "the policy's first repository has no matching Snapshot, but repository {other} has one. To use it, \
                 add --repository {other}"
            )));
        }
        Ok(Vec::new())
    }

    /// A repository after the policy's first that has a matching run, unless `--repository` is set. A repository that
    /// was put first lacks the earlier backups.
    async fn other_repository(
        &self,
        connection: &Connection,
        policy: &SnapshotPolicy,
        pvcs: &[&str],
    ) -> Option<String> {
        if self.repository.is_some() {
            return None;
        }

        for other in policy.spec.repositories.iter().skip(1) {
            let all = policy_runs::history(connection, policy, None, Some(other.name.as_str()))
                .await
                .ok()?;
            if choose(&policy_runs::candidates(&all), pvcs, self.at, 0).is_some() {
                return Some(other.name.clone());
            }
        }
        None
    }

    /// Selects a backup through `source.fromPolicy`, so that the operator looks it up in the repository.
    fn of_policy(&self, policy: &SnapshotPolicy) -> Result<SelectedBackup> {
        let name = policy.name_any();
        let pvcs = policy.active_pvcs();
        let namespace = policy.namespace().unwrap_or_default();

        // With a selector, --pvc may name a PVC that no longer exists.
        let only = if pvcs.len() == 1 { Some(pvcs[0]) } else { None };
        let pvc = self.pvc.as_deref().or(only);
        let Some((pvc, path)) = pvc.and_then(|pvc| Some((pvc, policy.spec.path_of(&namespace, pvc)?))) else {
            let names = if pvcs.is_empty() {
                "no PVC at present".to_owned()
            } else {
                pvcs.join(", ")
            };
            bail!("SnapshotPolicy {name} backs up {names}: choose one with --pvc");
        };

        let mut description = format!("the newest backup of SnapshotPolicy {name}");
        if let Some(at) = self.at {
            description.push_str(&format!(" as of {at:.0}"));
        }

        let source = RestoreSource {
            from_policy: Some(FromPolicy {
                name: name.clone(),
                source_path: policy.spec.has_several_sources().then_some(path),
                as_of: self.at,
                ..FromPolicy::default()
            }),
            ..RestoreSource::default()
        };
        let mut spec = spec(source, Some(policy));

        let repositories: Vec<_> = policy.spec.repository_refs().collect();
        let repository = repositories
            .iter()
            .find(|repository| {
                self.repository
                    .as_ref()
                    .is_none_or(|name| *name == repository.name)
            })
            .with_context(|| format!("SnapshotPolicy {name} does not use that repository"))?;
        if repositories.len() > 1 {
            spec.repository = Some((*repository).clone());
        }

        Ok(SelectedBackup {
            spec,
            selection: self.clone(),
            pvc: Some(pvc.to_owned()),
            id: None,
            proposed: None,
            description,
            origin_note: String::new(),
            is_safety_backup: false,
            is_incomplete: false,
            policy: Some(policy.clone()),
        })
    }
}

/// The argument that selects each snapshot, by ID.
pub type Names = BTreeMap<SnapshotId, String>;

/// Names the namespace's backups, including those in the recycle bin. Fails if they cannot be listed.
pub async fn names(connection: &Connection) -> Result<Names> {
    let namespace = Some(connection.namespace.as_str());
    let mut names = Names::new();
    for entry in objects::list::<DeletedSnapshot>(connection, namespace, None).await? {
        names.insert(
            entry.spec.snapshot.id.clone(),
            format!("deletedsnapshot/{}", entry.name_any()),
        );
    }

    for snapshot in objects::list::<Snapshot>(connection, namespace, None).await? {
        let name = format!("snapshot/{}", snapshot.name_any());
        let stored = snapshot.status.and_then(|status| status.snapshot);
        names.extend(stored.map(|stored| (stored.kopia_snapshot_id, name)));
    }
    Ok(names)
}

async fn find_policy(connection: &Connection, name: Option<&str>) -> Result<Option<SnapshotPolicy>> {
    match name {
        Some(name) => objects::find(connection, name).await,
        None => Ok(None),
    }
}

/// The Snapshot that replaced the discovered Snapshot `name` when a policy adopted it.
async fn find_adopted(connection: &Connection, name: &str) -> Result<Option<Snapshot>> {
    let adopted = format!("{}={}", names::ORIGIN_LABEL, Origin::Adopted.as_str());
    let all = objects::list::<Snapshot>(connection, Some(&connection.namespace), Some(&adopted)).await?;
    Ok(all
        .into_iter()
        .find(|snapshot| snapshots::view_of(snapshot).is_ok_and(|view| view.was_discovered_as(name))))
}

async fn not_found(connection: &Connection, name: &str) -> anyhow::Error {
    anyhow!(
        "there is no SnapshotPolicy, Snapshot or DeletedSnapshot {name} in namespace {}, and no matching backup of a \
         PVC with that name. If you mean a policy, {}. To list backups, run `{}`",
        connection.namespace,
        objects::alternatives::<SnapshotPolicy>(connection, name).await,
        Command::new("snapshots").namespace(&connection.namespace)
    )
}

fn source_by_name(snapshot: &Snapshot) -> RestoreSource {
    RestoreSource {
        snapshot_ref: Some(SnapshotRef {
            name: snapshot.name_any(),
            namespace: None,
        }),
        ..RestoreSource::default()
    }
}

fn source_by_id(identity: &Identity, id: &SnapshotId) -> RestoreSource {
    RestoreSource {
        identity: Some(FromIdentity {
            username: identity.username.clone(),
            hostname: identity.hostname.clone(),
            source_path: Some(identity.source_path.clone()),
            snapshot_id: Some(id.to_owned()),
            ..FromIdentity::default()
        }),
        ..RestoreSource::default()
    }
}

/// Selects a snapshot in the recycle bin by its ID, because it has no Snapshot object.
fn of_entry(entry: &DeletedSnapshot, policy: Option<&SnapshotPolicy>) -> SelectedBackup {
    let binned = &entry.spec.snapshot;
    let mut spec = spec(source_by_id(&binned.identity, &binned.id), policy);
    spec.repository = Some(entry.repository().clone());
    SelectedBackup {
        spec,
        selection: Selection::named(&format!("deletedsnapshot/{}", entry.name_any())),
        pvc: deletions::pvc_of(entry).map(str::to_owned),
        policy: policy.cloned(),
        id: Some(binned.id.clone()),
        proposed: None,
        description: format!("the deleted Snapshot {}", binned.name),
        origin_note: String::new(),
        is_safety_backup: binned.safety_backup,
        is_incomplete: binned.stats.iter().any(|stats| stats.incomplete),
    }
}

/// The Job gets the policy's credentials and pod settings, which are known to reach the repository. Only a browse
/// session keeps the policy's user: see [`super::restore_user`].
fn spec(source: RestoreSource, policy: Option<&SnapshotPolicy>) -> RestoreSpec {
    let mut spec = RestoreSpec {
        source,
        // The default for a policy is to succeed with an empty volume.
        policy: Some(RestorePolicy {
            on_missing_snapshot: Some(OnMissingSnapshot::Fail),
            ..RestorePolicy::default()
        }),
        ..RestoreSpec::default()
    };
    let Some(policy) = policy else { return spec };

    // A request for copies would block a restore from the policy's other repositories, and the default covers it.
    spec.credential_projection = policy
        .spec
        .credential_projection
        .clone()
        .filter(|setting| !setting.enabled);

    if let Some(mover) = policy.spec.mover.clone().map(mover_for_restore)
        && mover != MoverSpec::default()
    {
        spec.mover = Some(mover);
    }
    spec
}

/// Adapts the mover settings of a policy to a Restore.
fn mover_for_restore(mut mover: MoverSpec) -> MoverSpec {
    // The workload may be stopped, so inherit the user that the backup recorded.
    if let Some(from) = &mut mover.inherit_security_context_from {
        *from = InheritSecurityContext {
            snapshot: Some(Default::default()),
            ..Default::default()
        };
    }

    // In a backup, `fsGroup` only adds a group. In a restore, the kubelet would also change the files' group.
    if let Some(pod) = &mut mover.own.pod_security_context
        && let Some(group) = pod.fs_group.take()
    {
        pod.supplemental_groups.get_or_insert_default().push(group);
    }

    // A Restore has neither a source volume nor a persistent cache, and rejects these settings.
    mover.own.source_colocation = None;
    if let Some(cache) = &mut mover.own.cache {
        cache.mode = None;
    }
    mover.own.cache.take_if(|cache| *cache == MoverCache::default());

    mover
}

/// Parses the value of `--at`.
pub fn parse_at(text: &str) -> Result<Timestamp> {
    parse_time(text, clock::now())
}

fn parse_time(text: &str, now: Timestamp) -> Result<Timestamp> {
    if let Ok(time) = text.parse::<Timestamp>() {
        // Listed times are in whole seconds, and must select the backup that they are shown for.
        let nanoseconds = if time.subsec_nanosecond() == 0 {
            END_OF_SECOND
        } else {
            time.subsec_nanosecond()
        };
        return Ok(Timestamp::new(time.as_second(), nanoseconds)?);
    }

    // `Date::from_str` would ignore a time after the date.
    if let Ok(date) = Date::strptime("%Y-%m-%d", text) {
        return Ok(date.to_datetime(Time::MAX).to_zoned(TimeZone::UTC)?.timestamp());
    }

    let age: Span = text.parse().ok().context(
        "use a time such as 2026-03-01T12:00:00Z, a date such as 2026-03-01, or an age such as 3h or 2d",
    )?;
    Ok(now.to_zoned(TimeZone::UTC).checked_sub(age.abs())?.timestamp())
}

/// Replaces a source that the repository would be searched for by the Snapshot that the search would find, if this
/// cluster took that backup. The operator then needs no Job to look it up.
pub fn prefer_snapshot(source: &mut SelectedBackup) {
    let (Some(from), Some(snapshot)) = (&source.spec.source.from_policy, &source.proposed) else {
        return;
    };

    let origin = snapshot.status.as_ref().and_then(|status| status.origin);
    // A run can start before the time, and this PVC's backup after it.
    let is_in_time = from.as_of.is_none_or(|at| choice::started(snapshot) <= at);
    if !is_in_time || !matches!(origin, Some(Origin::Scheduled | Origin::Manual)) {
        return;
    }

    source.spec.source = RestoreSource {
        snapshot_ref: Some(SnapshotRef {
            name: snapshot.name_any(),
            namespace: from.namespace.clone(),
        }),
        ..RestoreSource::default()
    };
    source.spec.repository = None;
    source.selection = Selection::of_snapshot(snapshot);
}

/// Selects a named Snapshot through its policy and its time instead, if that finds the same backup.
pub async fn prefer_policy(connection: &Connection, source: &mut SelectedBackup) -> Result<()> {
    let (Some(named), Some(policy)) = (&source.spec.source.snapshot_ref, &source.policy) else {
        return Ok(());
    };

    let snapshot: Snapshot = objects::get(connection, &named.name).await?;
    if snapshots::is_usable(&snapshot) {
        let selection = Selection {
            source: format!("policy/{}", policy.name_any()),
            at: Some(parse_at(&format!("{:.0}", choice::started(&snapshot)))?),
            pvc: source.pvc.clone(),
            repository: snapshots::repository(&snapshot).map(str::to_owned),
        };
        source.spec = selection.of_policy(policy)?.spec;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn time_is_absolute_or_a_date_or_an_age() {
        let parse =
            |text| parse_time(text, "2026-03-05T00:00:00Z".parse().unwrap()).map(|time| time.to_string());
        assert_eq!(parse("2d").unwrap(), "2026-03-03T00:00:00Z");
        assert_eq!(parse("90m ago").unwrap(), "2026-03-04T22:30:00Z");
        assert_eq!(
            parse("2026-03-01T12:00:00+01:00").unwrap(),
            "2026-03-01T11:00:00.999999999Z"
        );
        assert_eq!(parse("2026-03-01").unwrap(), "2026-03-01T23:59:59.999999999Z");
        parse("2026-03-01 12:00").expect_err("the time zone is ambiguous");
    }

    #[test]
    fn binned_snapshot_yields_a_valid_restore() {
        let mut spec = json!(of_entry(&crate::fixtures::entry("x", 1, |_| {}), None).spec);
        assert_eq!(spec["source"]["identity"]["snapshotID"], "id-x");
        spec["target"] = json!({ "pvcRef": { "name": "data" } });
        assert_eq!(
            holdfast_api::validate::restore(&serde_json::from_value(spec).unwrap(), None),
            []
        );
    }

    #[test]
    fn policy_with_several_targets_yields_a_valid_restore() {
        let policy = json!({
            "repositories": [{ "name": "near" }, { "name": "far" }],
            "sources": [{ "pvc": { "name": "a" } }, { "pvc": { "name": "b" }, "sourcePathOverride": "/data" }],
            "mover": {
                "securityContext": { "runAsUser": 1000 },
                "podSecurityContext": { "fsGroup": 2000 },
                "cache": { "mode": "Persistent", "capacity": "1Gi" },
                "sourceColocation": { "mode": "Disabled" },
                "inheritSecurityContextFrom": { "pvcConsumer": {} },
            },
        });
        let policy = SnapshotPolicy::new("p", serde_json::from_value(policy).unwrap());
        let mut selection = Selection {
            source: "p".into(),
            at: None,
            pvc: None,
            repository: Some("far".into()),
        };
        let error = selection.of_policy(&policy).unwrap_err().to_string();
        assert!(error.contains("a, b: choose one with --pvc"), "{error}");
        selection.pvc = Some("b".into());
        let mut spec = json!(selection.of_policy(&policy).unwrap().spec);
        assert_eq!(spec["source"]["fromPolicy"]["sourcePath"], "/data");
        assert_eq!(spec["repository"]["name"], "far");
        assert_eq!(spec["mover"]["securityContext"]["runAsUser"], 1000);
        assert_eq!(
            spec["mover"]["podSecurityContext"],
            json!({ "supplementalGroups": [2000] })
        );
        spec["target"] = json!({ "pvcRef": { "name": "data" } });
        assert_eq!(
            holdfast_api::validate::restore(&serde_json::from_value(spec).unwrap(), None),
            []
        );
    }

    #[test]
    fn pvc_that_a_selector_no_longer_matches_can_be_chosen() {
        let spec = json!({
            "repository": { "name": "r" },
            "sources": [{ "pvcSelector": {}, "sourcePathStrategy": "PvcNamespacedName" }],
        });
        let mut policy = SnapshotPolicy::new("p", serde_json::from_value(spec).unwrap());
        policy.metadata.namespace = Some("shop".into());
        policy.status.get_or_insert_default().selected_pvcs = vec!["data-0".into()];
        for (pvc, path) in [(None, "/pvc/shop/data-0"), (Some("gone"), "/pvc/shop/gone")] {
            let selection = Selection {
                source: "p".into(),
                at: None,
                pvc: pvc.map(str::to_owned),
                repository: None,
            };
            let spec = json!(selection.of_policy(&policy).unwrap().spec);
            assert_eq!(spec["source"]["fromPolicy"]["sourcePath"], path);
        }
    }
}
