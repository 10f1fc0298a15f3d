//! Selects the backup that `restore` and `ls` read, and builds the matching part of a Restore's spec.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::mover::{InheritSecurityContext, MoverCache, MoverSpec};
use holdfast_api::restore::{
    FromIdentity, FromPolicy, OnMissingSnapshot, ResolvedRestore, RestorePolicy, RestoreSource, SnapshotRef,
};
use holdfast_api::shared::Identity;
use holdfast_api::{DeletedSnapshot, RestoreSpec, Snapshot, SnapshotPolicy};
use holdfast_cache::history::has_identity;
use holdfast_core::command::Command;
use holdfast_core::history::Grade;
use holdfast_protocol::ids::SnapshotId;
use jiff::civil::Date;
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Span, Timestamp};
use kube::ResourceExt as _;

use crate::backups::history::unless_forbidden;
use crate::backups::selected_policy::SelectedPolicy;
use crate::backups::{deletions, snapshots};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::text::printable;
use crate::client::{arguments, objects};

const DATE_FORMAT: &str = "%Y-%m-%d";
/// The last nanosecond of a second.
const END_OF_SECOND: i32 = 999_999_999;

/// Flags that select a backup.
#[derive(Debug, Clone, clap::Args)]
pub struct Selection {
    /// Name of a SnapshotPolicy or a PVC, for its newest backup, or of a Snapshot, also one in the recycle bin. Write
    /// pvc/NAME or snapshot/NAME if a policy has the same name. A workload, as KIND/NAME, stands for its policy.
    pub source: String,
    /// Use the newest backup of data from this time or earlier: 2026-03-01T12:00:00Z, 2026-03-01 for the end of that day
    /// in your time zone or in UTC, whichever is earlier, or an age such as 3h or 2d.
    #[arg(long, value_name = "TIME", value_parser = parse_at)]
    pub at: Option<Timestamp>,
    /// The PVC that was backed up, if the policy has several.
    #[arg(long)]
    pub pvc: Option<String>,
    /// Use only the backups in this repository. Of a run that is in several, the default is the policy's first.
    #[arg(long, value_name = "NAME")]
    pub repository: Option<String>,
}

/// What the argument of a [`Selection`] names.
pub(super) enum Subject {
    Backup(Box<SelectedBackup>),
    Policy(Box<SnapshotPolicy>),
    /// A PVC, or a policy that is gone. Their backups need neither object.
    Name(String),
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
    /// The policy of the backup or, if that is gone, the one that the user has named.
    pub policy: Option<SnapshotPolicy>,
    /// The snapshot ID, if one snapshot was named and it has data.
    pub id: Option<SnapshotId>,
    /// `None` if the backup is in the recycle bin, or the operator looks it up.
    pub snapshot: Option<Box<Snapshot>>,
    /// If the operator looks the backup up: the start of the newest one that it may pass over.
    pub passed_over: Option<Timestamp>,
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
    /// Selects one Snapshot and looks up its policy. Fails if the backup is unreachable.
    pub async fn read(connection: &Connection, snapshot: &Snapshot) -> Result<Self> {
        if snapshots::unreachable(snapshot).is_some() {
            bail!("{}", snapshots::explain_unreachable(snapshot));
        }

        let policy = find_policy(connection, snapshots::policy(snapshot)).await?;
        Ok(Self::of_snapshot(snapshot, policy))
    }

    /// Selects one Snapshot, whose Restore gets the settings of `policy`.
    pub fn of_snapshot(snapshot: &Snapshot, policy: Option<SnapshotPolicy>) -> Self {
        let origin_note = snapshots::other_hostname(snapshot)
            .map(|hostname| format!(" from namespace or host {}", printable(hostname)))
            .unwrap_or_default();

        Self {
            spec: spec(source_by_name(snapshot), policy.as_ref()),
            selection: Selection::of_snapshot(snapshot),
            pvc: snapshots::pvc(snapshot).map(str::to_owned),
            id: snapshots::id(snapshot).cloned(),
            snapshot: Some(Box::new(snapshot.clone())),
            passed_over: None,
            description: format!("Snapshot {}{origin_note}", snapshot.name_any()),
            origin_note,
            is_safety_backup: snapshots::is_safety_backup(snapshot),
            is_incomplete: snapshots::is_incomplete(snapshot),
            policy,
        }
    }

    /// Names the policy and the time `at` instead of the Snapshot, if the backup is one of the policy's own.
    pub fn prefer_policy(&mut self, at: Option<Timestamp>) {
        let (Some(snapshot), Some(policy)) = (&self.snapshot, &self.policy) else {
            return;
        };
        let is_own = snapshots::policy(snapshot) == policy.metadata.name.as_deref()
            || snapshots::identity(snapshot).is_some_and(|identity| has_identity(policy, identity));

        let selection = Selection {
            source: format!("policy/{}", policy.name_any()),
            at,
            pvc: self.pvc.clone(),
            repository: snapshots::repository(snapshot).map(str::to_owned),
        };
        if is_own
            && snapshots::standing(snapshot).is_available_as(Grade::Partial)
            && let Ok(source) = selection.of_policy(policy)
        {
            self.spec = source.spec;
        }
    }

    /// A sentence with a leading space that names the PVC of the backup, if that is not `target`.
    pub fn other_pvc_note(&self, target: &str) -> String {
        let other = self.pvc.as_deref().filter(|pvc| *pvc != target).map(printable);
        other.map_or(String::new(), |pvc| format!(" It gets the data of PVC {pvc}."))
    }

    /// Keeps the backup of a dry run by its ID, because the policy could select another one, and a Snapshot can be deleted.
    pub fn keep_choice(&mut self, chosen: &ResolvedRestore) -> Result<()> {
        if self.spec.source.from_policy.is_some() {
            self.selection.at = chosen.data_time();
        }

        let id = chosen
            .kopia_snapshot_id
            .as_ref()
            .context("the Restore selected no backup")?;
        let identity = chosen.identity.as_ref().context("the backup has no identity")?;
        self.spec.repository.clone_from(&chosen.repository);
        self.spec.source = source_by_id(identity, id);
        Ok(())
    }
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

    /// Looks up the SnapshotPolicy or the backup, in that order. Fails if flags accompany the name of one backup.
    pub(super) async fn look_up(&self, connection: &Connection) -> Result<Subject> {
        let name = &self.source;
        if let Some(pvc) = name.strip_prefix("pvc/") {
            return Ok(Subject::Name(pvc.to_owned()));
        }

        if name.contains('/') {
            if let Ok(name) = arguments::policy(name) {
                return Ok(Subject::Policy(Box::new(objects::get(connection, &name).await?)));
            }
        } else if let Some(policy) = objects::find(connection, name).await? {
            return Ok(Subject::Policy(Box::new(policy)));
        }

        let name = &arguments::any_snapshot(name)?;
        let has_kind = self.source.contains('/');
        let source = if let Some(snapshot) = objects::find::<Snapshot>(connection, name).await? {
            SelectedBackup::read(connection, &snapshot).await?
        } else if let Some(entry) = objects::find::<DeletedSnapshot>(connection, name).await? {
            read_entry(connection, &entry).await?
        } else if let Some(source) = find_by_former_name(connection, name, has_kind).await? {
            source
        } else if has_kind {
            return Err(not_found(connection, name).await);
        } else {
            return Ok(Subject::Name(name.clone()));
        };

        ensure!(
            self.at.is_none() && self.pvc.is_none() && self.repository.is_none(),
            "--at, --pvc and --repository choose among the backups of a policy or a PVC, but {name} is one backup"
        );
        Ok(Subject::Backup(Box::new(source)))
    }

    /// Whether `--pvc` and `--repository` allow the Snapshot.
    pub fn matches(&self, snapshot: &Snapshot) -> bool {
        snapshots::is_of(snapshot, self.pvc.as_deref(), self.repository.as_deref())
    }

    /// ` as of TIME`, or nothing without `--at`.
    pub(super) fn describe_time(&self) -> String {
        self.at.map(|at| format!(" as of {at:.0}")).unwrap_or_default()
    }

    /// Selects a backup through `source.fromPolicy`, so that the operator looks it up in the repository.
    pub(super) fn of_policy(&self, policy: &SnapshotPolicy) -> Result<SelectedBackup> {
        let name = policy.name_any();
        let pvcs = policy.active_pvcs();
        let namespace = policy.namespace().unwrap_or_default();

        // With a selector, --pvc may name a PVC that no longer exists.
        let only = if pvcs.len() == 1 { Some(pvcs[0]) } else { None };
        let pvc = self.pvc.as_deref().or(only);
        let Some((pvc, path)) = pvc.and_then(|pvc| Some((pvc, policy.spec.path_of(&namespace, pvc)?))) else {
            bail!(
                "SnapshotPolicy {name} backs up {}: choose one with --pvc",
                pvcs.join(", ")
            );
        };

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
            snapshot: None,
            passed_over: None,
            description: format!(
                "the newest backup of SnapshotPolicy {name}{}",
                self.describe_time()
            ),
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
    let binned = objects::list(connection, namespace, None).await?;
    let live = objects::list(connection, namespace, None).await?;
    Ok(names_of(&live, &binned))
}

fn names_of(live: &[Snapshot], binned: &[DeletedSnapshot]) -> Names {
    let mut names = Names::new();
    for entry in binned {
        names.insert(
            entry.spec.snapshot.id.clone(),
            format!("deletedsnapshot/{}", entry.name_any()),
        );
    }

    for snapshot in live {
        let name = format!("snapshot/{}", snapshot.name_any());
        names.extend(snapshots::id(snapshot).map(|id| (id.clone(), name)));
    }
    names
}

async fn find_policy(connection: &Connection, name: Option<&str>) -> Result<Option<SnapshotPolicy>> {
    match name {
        Some(name) => objects::find(connection, name).await,
        None => Ok(None),
    }
}

async fn read_entry(connection: &Connection, entry: &DeletedSnapshot) -> Result<SelectedBackup> {
    let policy = find_policy(connection, entry.spec.snapshot.policy.as_deref()).await?;
    Ok(of_entry(entry, policy.as_ref()))
}

/// The backup whose Snapshot had this name before it was deleted, or replaced by a scan
/// (`docs/design/retention.md#former-names`). Unless the user gave a kind, a PVC with that name takes precedence.
///
/// # Errors
/// If several backups had the name, or the user may not read the bin.
async fn find_by_former_name(
    connection: &Connection,
    name: &str,
    has_kind: bool,
) -> Result<Option<SelectedBackup>> {
    let namespace = Some(connection.namespace.as_str());
    let mut live: Vec<Snapshot> = unless_forbidden(objects::list(connection, namespace, None).await)?;
    if !has_kind && live.iter().any(|snapshot| snapshots::pvc(snapshot) == Some(name)) {
        return Ok(None);
    }
    live.retain(|snapshot| snapshots::had_name(snapshot, name));

    let mut binned: Vec<DeletedSnapshot> = objects::list(connection, namespace, None).await?;
    binned.retain(|entry| {
        let deleted = &entry.spec.snapshot;
        deleted.name == name || deleted.original_name.as_deref() == Some(name)
    });

    // While one object replaces another, both have the same backup.
    let candidates = names_of(&live, &binned);
    ensure!(
        candidates.len() <= 1,
        "several backups were named {name}: choose one of {}",
        candidates.into_values().collect::<Vec<_>>().join(", ")
    );

    match (live.first(), binned.first()) {
        (Some(snapshot), _) => SelectedBackup::read(connection, snapshot).await.map(Some),
        (None, Some(entry)) => read_entry(connection, entry).await.map(Some),
        (None, None) => Ok(None),
    }
}

pub(super) async fn not_found(connection: &Connection, name: &str) -> anyhow::Error {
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
        snapshot: None,
        passed_over: None,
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
        // A time must select the backup that it is shown for, so it stands for the end of its second or minute.
        let clock = text
            .split(['T', 't', ' ', 'Z', 'z', '+', '-'])
            .find(|part| part.contains(':'));
        let rest_of_minute = if clock.is_some_and(|clock| clock.len() == "HH:MM".len()) {
            59
        } else {
            0
        };
        let nanoseconds = if time.subsec_nanosecond() == 0 {
            END_OF_SECOND
        } else {
            time.subsec_nanosecond()
        };
        return Ok(Timestamp::new(time.as_second() + rest_of_minute, nanoseconds)?);
    }

    // `Date::from_str` would ignore a time after the date.
    if let Ok(date) = Date::strptime(DATE_FORMAT, text) {
        return end_of_date(date, TimeZone::system());
    }

    // `Span` would read 11:45:00 as an age.
    ensure!(
        !text.contains(':'),
        "a time needs its date and its time zone, as in 2026-03-01T12:00:00Z"
    );
    let age: Span = text.parse().ok().context(
        "use a time such as 2026-03-01T12:00:00Z, a date such as 2026-03-01, or an age such as 3h or 2d",
    )?;
    Ok(now.to_zoned(TimeZone::UTC).checked_sub(age.abs())?.timestamp())
}

/// The last instant of `date` in `local` or in UTC, whichever is earlier. Backups are listed in UTC, so a later instant
/// could select one that is from the next day by either clock.
fn end_of_date(date: Date, local: TimeZone) -> Result<Timestamp> {
    let next = date.tomorrow()?;
    let local_midnight = next.to_zoned(local)?.timestamp();
    let utc_midnight = next.to_zoned(TimeZone::UTC)?.timestamp();

    let midnight = local_midnight.min(utc_midnight);
    Ok(midnight.checked_sub(SignedDuration::from_nanos(1))?)
}

/// Says which instant a value of `--at` stands for. `None` unless it is a date.
pub fn explain_date(text: &str) -> Option<String> {
    let date = Date::strptime(DATE_FORMAT, text).ok()?;
    let end = end_of_date(date, TimeZone::system()).ok()?;
    let is_local = end < end_of_date(date, TimeZone::UTC).ok()?;

    let zone = if is_local { "your time zone" } else { "UTC" };
    Some(format!(
        "The date {date} stands for {end:.0}, the end of that day in {zone}."
    ))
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
        parse("2026-03-01 12:00").expect_err("the time zone is ambiguous");
    }

    #[test]
    fn time_of_day_is_never_an_age() {
        for text in [
            "11:45:00",
            "11:45",
            "11:45:00Z",
            "1d 11:45:00",
            "11:45:00 ago",
            "2026-03-01 11:45:00",
        ] {
            let error = parse_at(text).expect_err(text).to_string();
            assert!(error.contains("its date and its time zone"), "{text}: {error}");
        }
    }

    #[test]
    fn time_stands_for_the_end_of_its_last_unit() {
        for (text, end) in [
            ("2027-01-05 11:43Z", "11:43:59.999999999"),
            ("2027-01-05T12:43+01:00", "11:43:59.999999999"),
            ("2027-01-05 11:43:00Z", "11:43:00.999999999"),
            ("2027-01-05T06:43:00-05:00", "11:43:00.999999999"),
            ("2027-01-05T11:43:15.5Z", "11:43:15.5"),
        ] {
            assert_eq!(
                parse_at(text).unwrap().to_string(),
                format!("2027-01-05T{end}Z"),
                "{text}"
            );
        }
    }

    #[test]
    fn date_never_reaches_into_the_next_day_by_either_clock() {
        for (zone, date, end) in [
            ("<+14>-14", "2027-01-02", "2027-01-02T09:59:59.999999999Z"),
            ("UTC0", "2027-01-02", "2027-01-02T23:59:59.999999999Z"),
            ("PST8", "2027-01-02", "2027-01-02T23:59:59.999999999Z"),
            // Daylight saving time skips this midnight.
            (
                "EET-2EEST,M3.5.0/0,M10.5.0/0",
                "2027-03-27",
                "2027-03-27T21:59:59.999999999Z",
            ),
        ] {
            let found = end_of_date(date.parse().unwrap(), TimeZone::posix(zone).unwrap());
            assert_eq!(found.unwrap().to_string(), end, "{zone}");
        }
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
