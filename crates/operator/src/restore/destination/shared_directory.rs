//! Keeps a restore into an existing PVC from writing to the files of another PVC
//! (`docs/design/movers.md#shared-directories`).

use crate::cache::volumes::VolumeView;
use crate::context::{Context, Error};
use crate::provenance::read_volume;
use crate::restore::facts::RestoreFacts;
use crate::restore::pvcs::Pvc;
use crate::restore::step::{RestoreStep, TOKEN_DIGEST_BYTES, approval_commands};
use holdfast_api::approval::Approval;
use holdfast_api::names;
use holdfast_core::hash::hex_digest_of;
use holdfast_core::history::Provenance;
use holdfast_core::reasons::Reason;
use kube::ResourceExt as _;

/// How many of the other PVCs a message names.
const MAX_NAMES: usize = 4;

/// The PVC of `spec.target.pvcRef`, if the Restore writes the backup of another PVC to it.
pub fn checked_pvc(facts: &RestoreFacts) -> Option<&Pvc> {
    let (pvc, backup) = facts.target_pvc().zip(facts.resolved())?;
    let record = backup.provenance.as_deref().and_then(Provenance::parse);
    // A re-created PVC has only the name. A PVC of another namespace can have it too.
    let has_same_name = backup.identity.as_ref().is_some_and(|identity| {
        let recorded = backup.volume.as_ref().and_then(|volume| volume.name.as_deref());
        recorded.or(identity.source_path.rsplit('/').next()) == Some(&pvc.name)
            && [&identity.hostname, facts.source_namespace()] == [facts.namespace(); 2]
    });
    let is_original = has_same_name || record.is_some_and(|record| record.pvc_uid == pvc.uid);

    let spec = &facts.restore.spec;
    // A rollback has to know before it stops the application.
    let is_checked = !spec.dry_run || (pvc.bound && facts.restore.labels().contains_key(names::ROLLBACK));
    (spec.target.pvc_ref.is_some() && is_checked && !is_original).then_some(pvc)
}

/// Sets `pvcs_within`.
pub async fn observe(ctx: &Context, facts: &mut RestoreFacts) -> Result<(), Error> {
    // The watch may not have delivered a volume that was just provisioned.
    if let Some(pvc) = checked_pvc(facts)
        && let Some(volume) = read_volume(ctx, &pvc.object).await?
    {
        let mut others = ctx.cache.volumes_within(&VolumeView::of(&volume));
        others.retain(|other| !other.is_released && !other.claim.name.is_empty());
        facts.pvcs_within = others.iter().map(|other| other.claim.clone()).collect();
    }
    Ok(())
}

/// Waits for an approval if the target's directory has the files of other PVCs.
pub fn check(facts: &RestoreFacts) -> Option<RestoreStep> {
    let Pvc { name, uid, .. } = facts.target_pvc()?;
    let uids = [facts.restore.metadata.uid.as_deref()?, uid];
    let token = format!("shared-{}", hex_digest_of(uids, TOKEN_DIGEST_BYTES));
    let is_approved = Approval::SkippedBackups.value(&facts.restore.metadata) == Some(&token);
    if facts.pvcs_within.is_empty() || is_approved {
        return None;
    }

    let all = facts.pvcs_within.iter();
    let (own, foreign): (Vec<_>, Vec<_>) = all.partition(|pvc| pvc.namespace == facts.namespace());
    let mut others: Vec<_> = own
        .iter()
        .take(MAX_NAMES)
        .map(|pvc| format!("PVC {}", pvc.name))
        .collect();
    others.extend(foreign.first().map(|_| "a PVC in another namespace".to_owned()));

    let others = others.join(" and of ");
    let message = if facts.restore.spec.dry_run {
        format!(
            "The directory of PVC {name} is or contains that of {others}, whose files a rollback would delete. Use a PVC of \
             another StorageClass. To write to that directory anyway, use restore with --overwrite, which asks for an approval."
        )
    } else {
        format!(
            "The directory of PVC {name} is or contains that of {others}, whose files the restore could overwrite. Delete this Restore, \
         and restore into another StorageClass. Deleting PVC {name} can delete those files too, unless its PersistentVolume \
         has the reclaim policy Retain. To write to that directory anyway, run {}.",
            approval_commands(facts, &token)
        )
    };
    Some(RestoreStep::AwaitApproval(
        Reason::VolumeShared.into(),
        message,
        token,
    ))
}
