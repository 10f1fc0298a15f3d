//! Completes a Restore: records its statistics and reports the result.

use super::cleanup::{delete_job, delete_jobs, release_job};
use super::destination::{Target, new_pvc};
use super::facts::RestoreFacts;
use super::step::Written;
use super::{record, status, write};
use crate::context::{Context, Error};
use crate::jobs::{self, Owner};
use crate::metrics::BackupResult;
use holdfast_api::restore::{ExpectedChanges, NotRestored, RestoreProgress, RestoreStatus};
use holdfast_api::snapshot::RunFailure;
use holdfast_core::restore::{ReasonClass, RestoreReason};
use holdfast_core::units;
use holdfast_protocol::restore::{self as protocol, Unrestored};
use holdfast_runtime::queue::Next;
use jiff::Timestamp;
use kube::runtime::events::EventType;

/// Records the statistics of the finished restore Job. This ends the Restore, unless a volume has to be handed over.
pub async fn written(
    ctx: &Context,
    facts: &RestoreFacts,
    written: &Written,
    now: Timestamp,
) -> Result<Next, Error> {
    let mut after = facts.status().clone();
    set_statistics(&mut after, written, now);

    if let Some(cause) = &written.failed {
        return end_with(ctx, facts, after, RestoreReason::MetadataNotRestored, cause, now).await;
    }
    if !Target::of(&facts.restore).uses_prime() {
        let message = summary(facts, &after) + &kept_caveat(&written.not_set);
        return end_with(ctx, facts, after, RestoreReason::RestoreSucceeded, &message, now).await;
    }

    // The Job gets no TTL, because it may own the prime PVC.
    release_job(ctx, facts).await?;
    let message = "The data is restored. Waiting for the volume to be bound.";
    status::set_phase(&mut after, facts, RestoreReason::WaitingForVolume, message, now);
    status::update(ctx, facts, |status| *status = after).await?;
    Ok(Next::AwaitChange)
}

fn set_statistics(status: &mut RestoreStatus, written: &Written, now: Timestamp) {
    status.progress = Some(RestoreProgress {
        bytes_restored: signed(written.bytes),
        bytes_total: Some(signed(written.bytes)),
        files_restored: signed(written.files),
    });
    status.retried_failure = None;
    status.not_restored = Some(not_restored(&written.not_set));

    let timing = status.timing.get_or_insert_default();
    timing.end_time = Some(now);
    timing.duration_seconds = Some(now.duration_since(timing.start_time.unwrap_or(now)).as_secs());
}

fn signed(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn not_restored(not_set: &Unrestored) -> NotRestored {
    NotRestored {
        owners: signed(not_set.owners),
        modes: signed(not_set.modes),
        times: signed(not_set.times),
        xattrs: signed(not_set.xattrs),
        special_files: signed(not_set.special_files),
        hard_links: signed(not_set.hard_links),
        examples: not_set.examples.clone(),
    }
}

/// Completes a dry run whose Job has passed the checks.
pub async fn checked(
    ctx: &Context,
    facts: &RestoreFacts,
    changes: Option<&protocol::ExpectedChanges>,
    now: Timestamp,
) -> Result<Next, Error> {
    let mut after = facts.status().clone();
    after.expected_changes = changes.map(expected_changes).map(Box::new);

    let message = "The checks passed. Nothing was written, because spec.dryRun is set.";
    end_with(ctx, facts, after, RestoreReason::RestoreSucceeded, message, now).await
}

fn expected_changes(changes: &protocol::ExpectedChanges) -> ExpectedChanges {
    ExpectedChanges {
        current_bytes: signed(changes.current_bytes),
        deleted_files: signed(changes.deleted_files),
        deleted_bytes: signed(changes.deleted_bytes),
        deleted_examples: changes.deleted_examples.clone(),
        replaced_files: signed(changes.replaced_files),
        undo_needs_room: changes.undo_needs_room,
        // Reading a smaller volume takes less time than starting another pod.
        offers_first_reading: changes.current_bytes >= 64 << 20,
    }
}

/// Records why files are missing. The Restore fails only after its new PVC has received the other files.
pub async fn salvaged(
    ctx: &Context,
    facts: &RestoreFacts,
    cause: String,
    now: Timestamp,
) -> Result<Next, Error> {
    release_job(ctx, facts).await?;
    status::update(ctx, facts, |status| {
        status.timing.get_or_insert_default().end_time = Some(now);
        status.failure = Some(RunFailure {
            class: RestoreReason::RestoreFailed.reason().to_string(),
            message: cause,
            stderr_tail: facts.job.as_ref().and_then(|job| job.output.log_tail()),
        });
    })
    .await?;
    Ok(Next::AwaitChange)
}

/// Records the final phase and cleans up the Jobs.
pub async fn end(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    end_with(ctx, facts, facts.status().clone(), reason, message, now).await
}

/// Like [`end`], and also writes the changes that `after` has.
async fn end_with(
    ctx: &Context,
    facts: &RestoreFacts,
    mut after: RestoreStatus,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) -> Result<Next, Error> {
    let failed = reason.class() == ReasonClass::Failed;
    release_job(ctx, facts).await?;

    if failed {
        new_pvc::delete_reservation(ctx, facts).await?;
    } else if let Some(target) = &mut after.target {
        target.pvc_prime = None;
    }

    after.target_unchanged = failed && write::is_target_unchanged(facts);
    after.failure = failed.then(|| RunFailure {
        class: reason.reason().to_string(),
        message: message.to_owned(),
        stderr_tail: facts.job.as_ref().and_then(|job| job.output.log_tail()),
    });
    after.next_attempt_at = None;
    after.retried_failure = None;

    // `status.failure` has only the cause, because a rollback of several PVCs draws its own conclusion.
    let conclude = |sentence| format!("{}. {sentence}", message.trim_end_matches('.'));
    let message = &if after.target_unchanged && Target::of(&facts.restore).has_volume() {
        conclude("Nothing was written.")
    } else if failed
        && matches!(Target::of(&facts.restore), Target::NewPvc(_))
        && new_pvc::leaves_no_pvc(facts)
    {
        conclude("No PVC was created.")
    } else {
        message.to_owned()
    };

    Box::pin(record::ended(ctx, facts, &after, reason, now)).await?;
    status::mark_attempted(&mut after, facts);
    status::set_phase(&mut after, facts, reason, message, now);
    if status::update(ctx, facts, |status| *status = after).await? {
        publish_result(ctx, facts, reason, message, now).await;
    }

    // If the operator stops here, the next reconcile deletes or expires the Jobs.
    match &facts.job {
        _ if !failed && Target::of(&facts.restore).uses_prime() => {
            delete_jobs(ctx, &Owner::of(&*facts.restore).jobs(ctx)).await?;
        }
        Some(job) if job.is_finished() => jobs::set_ttl(ctx, &job.job).await?,
        Some(job) => delete_job(ctx, &job.job).await?,
        None => {}
    }
    Ok(Next::AwaitChange)
}

async fn publish_result(
    ctx: &Context,
    facts: &RestoreFacts,
    reason: RestoreReason,
    message: &str,
    now: Timestamp,
) {
    // Only a Restore that is meant to write counts in events and metrics.
    if !Target::of(&facts.restore).has_volume() || facts.restore.spec.dry_run {
        return;
    }

    let failed = reason.class() == ReasonClass::Failed;
    let (kind, action, result) = if failed {
        (EventType::Warning, "ReadConditions", BackupResult::Failed)
    } else {
        (EventType::Normal, "Restore", BackupResult::Succeeded)
    };

    let duration = now.duration_since(facts.started_at().unwrap_or(now));
    ctx.metrics.restored(result, duration.as_secs_f64());
    ctx.events
        .publish(&facts.restore, kind, reason.reason(), message, action)
        .await;
}

/// The message of a Restore that has succeeded with this status.
#[must_use]
pub fn summary(facts: &RestoreFacts, status: &RestoreStatus) -> String {
    let progress = status.progress.clone().unwrap_or_default();
    let restored = if facts.targets_block_volume() {
        "the block volume".to_owned()
    } else {
        units::count(progress.files_restored, "file")
    };

    // The engines also count the files that a rollback did not need to write.
    let options = facts.restore.spec.options.as_ref();
    let is_rollback = options.is_some_and(|options| options.enable_file_deletion);
    let unchanged = if is_rollback && !facts.targets_block_volume() {
        ", counting any that were unchanged"
    } else {
        ""
    };

    let resolved = status.resolved.as_ref();
    let earlier = resolved.and_then(|resolved| resolved.earlier_data_time);
    let loss = earlier.map_or_else(String::new, |time| {
        format!(" The backup of {time} has earlier data, from before the PVC was re-created or emptied. To restore that data, \
             use this time as asOf.")
    });
    let newer = resolved.and_then(|resolved| resolved.passed_over.as_ref());
    let newer = newer.map_or_else(String::new, |text| format!(" {text}"));
    let database = resolved.and_then(|resolved| resolved.inconsistency());
    let database = database.map_or_else(String::new, |text| format!(" {text}"));
    let owners = status
        .owner_change()
        .map_or_else(String::new, |sentence| format!(" {sentence}"));
    let directory = status
        .directory_change()
        .map_or_else(String::new, |text| format!(" {text}"));
    let caveat = status
        .not_restored
        .as_ref()
        .map_or_else(String::new, metadata_caveat);

    format!(
        "Restored {restored} ({}){unchanged}.{database}{newer}{loss}{owners}{directory}{caveat}",
        units::bytes(progress.bytes_restored)
    )
}

/// Sentences about what an existing PVC has kept instead of getting it from the backup, or nothing.
fn kept_caveat(not_set: &Unrestored) -> String {
    let mut caveat = String::new();
    if not_set.kept_files > 0 {
        let files = units::count(signed(not_set.kept_files), "existing file");
        caveat += &format!(" Kept {files}, which may differ from the backup.");
    }
    if not_set.kept_attributes > 0 {
        let paths = units::count(signed(not_set.kept_attributes), "path");
        caveat += &format!(
            " The extended attributes and ACLs of {paths} were kept and not rolled back, because this backup does not have them."
        );
    }
    caveat
}

/// A sentence about the unrestored metadata that can affect the application, or nothing.
///
/// Times are only in the status. A non-root Job can never set that of a directory which the kubelet created for a `subPath`.
fn metadata_caveat(missing: &NotRestored) -> String {
    // The older entry of a name that the backup lists twice has an example, but no count.
    let has_other_examples = signed(missing.examples.len() as u64) > missing.times;
    let attributes = missing.owners + missing.modes + missing.xattrs + missing.hard_links;
    let subject = match attributes + missing.special_files {
        0 if has_other_examples => "Outdated entries of the backup were".to_owned(),
        0 => return String::new(),
        1 => "1 file attribute or special file was".to_owned(),
        count => format!("{count} file attributes or special files were"),
    };
    let example = missing
        .examples
        .first()
        .map_or_else(String::new, |first| format!(" (first: {first})"));

    format!(" {subject} not restored{example}; see status.notRestored.")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn message_reports_hard_links_that_became_copies() {
        let not_set = Unrestored {
            hard_links: 1,
            examples: vec!["b: hard link, written as a copy".to_owned()],
            ..Unrestored::default()
        };
        assert!(!not_set.is_empty());
        let caveat = metadata_caveat(&not_restored(&not_set));
        assert!(
            caveat.starts_with(" 1 file attribute") && caveat.contains("written as a copy"),
            "{caveat}"
        );
    }

    #[test]
    fn message_reports_what_was_kept() {
        assert_eq!(kept_caveat(&Unrestored::default()), "");

        let caveat = kept_caveat(&Unrestored {
            kept_files: 2,
            kept_attributes: 1,
            ..Unrestored::default()
        });
        assert!(caveat.contains("Kept 2 existing files"), "{caveat}");
        assert!(
            caveat.contains("of 1 path were kept and not rolled back"),
            "{caveat}"
        );
    }
}
