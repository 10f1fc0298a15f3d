//! Reports workloads that now mount another PVC instead of the one that a policy backed up
//! (`docs/design/health.md#moved-workloads`).

use std::collections::BTreeSet;

use holdfast_api::names::UNPROTECTED_LABEL;
use holdfast_api::protection::Manager;
use holdfast_api::{SnapshotPolicy, provenance};
use holdfast_cache::moves::{Move, ProtectedPvcs};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;

use crate::client::object_name::ObjectName;
use crate::diagnosis::health::Volume;
use crate::diagnosis::index::Index;
use crate::diagnosis::inventory::{EMPTY_START_NOTICE, needs_backups};
use crate::diagnosis::{Finding, Severity, Step};

/// A SnapshotPolicy that is created less than this long after another does not indicate a renamed workload.
const SAME_SET_UP: SignedDuration = SignedDuration::from_hours(1);

/// An error for each PVC that has replaced a protected one, even in a namespace that is labelled as unprotected.
pub fn findings(index: &Index<'_>, now: Timestamp) -> Vec<Finding> {
    let all = index.inventory.pvcs.iter().filter(|pvc| needs_backups(pvc));
    let (used, unused): (Vec<_>, Vec<_>) = all.partition(|pvc| is_used(index, pvc));
    let left: BTreeSet<_> = unused.into_iter().map(ObjectName::of).collect();
    let pvcs = used.into_iter();
    pvcs.filter_map(|pvc| finding(index, pvc, &left, now)).collect()
}

fn is_used(index: &Index<'_>, pvc: &PersistentVolumeClaim) -> bool {
    let mut all = index.inventory.applications.iter();
    all.any(|user| user.namespace == pvc.metadata.namespace && user.mount_of(&pvc.name_any()).is_some())
}

/// The PVC that a workload uses instead of the volume's missing one. The match is a guess.
pub fn successor<'a>(index: &Index<'a>, volume: &Volume<'_>) -> Option<(ObjectName, Move<'a>)> {
    let former = volume.pvc();
    // A PVC that is newer than this backup stays a candidate after a user has protected it.
    let backed_up_at = volume.health.best_backup()?.start_time;

    let pvcs = index.inventory.pvcs.iter();
    let candidates = pvcs.filter(|pvc| pvc.namespace() == former.namespace && needs_backups(pvc));
    let matches = candidates.filter_map(|pvc| {
        let mut moves = moves_to(index, pvc, backed_up_at).into_iter();
        let found = moves.find(|found| found.former_pvc == former.name)?;
        Some((ObjectName::of(pvc), found))
    });
    matches.min_by_key(|(_, found)| !found.has_same_path)
}

/// The moves to a bound PVC. The PVCs that were created after `time` count as unprotected.
fn moves_to<'a>(index: &Index<'a>, pvc: &PersistentVolumeClaim, time: Timestamp) -> Vec<Move<'a>> {
    let inventory = index.inventory;
    let namespace = &pvc.metadata.namespace;
    if provenance::volume_name(pvc).is_none() {
        return Vec::new();
    }

    let all = inventory.applications.iter();
    let workloads: Vec<_> = all.filter(|workload| workload.namespace == *namespace).collect();
    let mut protected = ProtectedPvcs::default();
    for policy in inventory.iter::<SnapshotPolicy>() {
        if policy.metadata.namespace == *namespace {
            protected.add_policy(policy);
        }
    }
    for other in &inventory.pvcs {
        if other.metadata.namespace == *namespace
            && other.creation_timestamp().is_some_and(|at| at.0 <= time)
            && let Some(mut record) = index.scheduled.get(&ObjectName::of(other)).cloned()
        {
            // Between a recovery and the next backup, only the policy's name links a PVC to its workload.
            if record.mount.is_none()
                && provenance::of(other, None).restored.is_some()
                && !is_used(index, other)
            {
                let named = workloads.iter().find(|w| record.policy.as_ref() == Some(&w.name));
                record.mount = named.and_then(|workload| workload.mount_of(&pvc.name_any()));
            }
            protected.add_pvc(&other.name_any(), &record);
        }
    }
    let mut moves = protected.moves_to(&pvc.name_any(), &workloads);
    moves.retain(|found| !found.is_guess || !was_protected_beside(index, pvc, &found.former_pvc));
    moves
}

/// Whether the two PVCs belong to applications that ran side by side. That is assumed if `pvc` has a separate
/// SnapshotPolicy, created before that of `former` or within [`SAME_SET_UP`] after it. If `former` has no policy, the
/// creation time of that PVC counts instead.
fn was_protected_beside(index: &Index<'_>, pvc: &PersistentVolumeClaim, former: &str) -> bool {
    let namespace = pvc.namespace().unwrap_or_default();
    let policy_of = |name: &str| index.inventory.policy_of(&namespace, name);
    let Some(own) = policy_of(&pvc.name_any()) else {
        return false;
    };

    let mut pvcs = index.inventory.pvcs.iter();
    let since = match policy_of(former) {
        Some(policy) if policy.metadata.name == own.metadata.name => None,
        Some(policy) => policy.creation_timestamp(),
        None => pvcs
            .find(|other| other.metadata.namespace == pvc.metadata.namespace && other.name_any() == former)
            .and_then(|other| other.creation_timestamp()),
    };
    let times = own.creation_timestamp().zip(since);
    times.is_some_and(|(own, former)| own.0.duration_since(former.0) < SAME_SET_UP)
}

/// The sentence that says why the move is assumed.
pub fn describe(found: &Move<'_>, pvc: &str) -> String {
    let (workload, former) = (found.workload, &found.former_pvc);
    let title = format!("{}/{}", workload.kind, workload.name);
    if found.is_guess {
        format!(
            "The workload {title} may use PVC {pvc} instead of PVC {former}, whose deleted workload had the same image \
             and mount path."
        )
    } else {
        format!("The workload {title} now uses PVC {pvc} instead of PVC {former}.")
    }
}

/// `left` are the PVCs that need backups, and that no workload uses.
fn finding(
    index: &Index<'_>,
    claim: &PersistentVolumeClaim,
    left: &BTreeSet<ObjectName>,
    now: Timestamp,
) -> Option<Finding> {
    let pvc = &ObjectName::of(claim);
    let namespace = pvc.namespace.as_deref()?;
    let policy_of = |name: &str| index.inventory.policy_of(namespace, name);
    let is_protected = index.scheduled.contains_key(pvc) || policy_of(&pvc.name).is_some();
    if is_protected && left.iter().all(|other| other.namespace != pvc.namespace) {
        return None;
    }

    // A new PVC stays the successor of a renamed workload's PVC after a user has protected it.
    let before = claim.creation_timestamp()?.0 - SignedDuration::from_secs(1);
    let is_new = is_protected && now.duration_since(before) < EMPTY_START_NOTICE;
    let moves = moves_to(index, claim, if is_new { before } else { Timestamp::MAX });
    // After several moves, the PVC that still has a policy is the last one.
    let last = moves.iter().min_by_key(|m| policy_of(&m.former_pvc).is_none())?;
    let former = ObjectName::new::<PersistentVolumeClaim>(Some(namespace), &last.former_pvc);
    let may_lack_data = left.contains(&former) && provenance::of(claim, None).restored.is_none();
    let (reason, problem) = match policy_of(&pvc.name) {
        None => (Reason::PvcNotProtected, "No policy backs up"),
        Some(_) if may_lack_data && last.has_same_path => (Reason::PvcRecreated, "Data may be missing from"),
        Some(_) => return None,
    };

    let message = format!("{problem} PVC {}. {}", pvc.name, describe(last, &pvc.name));
    let mut finding = Finding::new(Severity::Error, pvc, reason, &message);
    let policy = policy_of(&former.name);
    if reason == Reason::PvcNotProtected {
        finding = finding.with([protect(last, policy), super::opt_out(pvc)]);
    }
    if may_lack_data {
        let backup = Step::new(
            Command::new("backup").object(&former),
            "saves the old PVC's latest files",
        );
        let rollback = Command::new("rollback").object(&former).option("--to", &pvc.name);
        let label = format!("kubectl label {former} {UNPROTECTED_LABEL}=true");
        finding.commands.splice(..0, policy.map(|_| backup));
        finding = finding
            .explain(["The old PVC still exists. If the application lacks data, use it again, or roll back."])
            .with([Step::new(rollback, "only if the application lacks data")])
            .with([Step::new(label, "once the application has its data")]);
    }
    finding.related.pvc = Some(former);
    Some(finding)
}

/// The command that adds the workload's new PVC to the `policy` of the former one.
pub fn protect(found: &Move<'_>, policy: Option<&SnapshotPolicy>) -> Step {
    let protect = Command::new("protect")
        .arg(format!("{}/{}", found.workload.kind, found.workload.name))
        .options("--name", policy.map(|policy| policy.name_any()))
        .namespace(found.workload.namespace.as_deref().unwrap_or_default());
    if policy.is_some_and(|policy| Manager::of(&policy.metadata).is_some()) {
        Step::new(
            protect.flag("--dry-run").option("-o", "yaml"),
            "in either case: prints the manifests to commit",
        )
    } else {
        Step::new(
            protect,
            "in either case: asks first, and says if the copy method changes",
        )
    }
}
