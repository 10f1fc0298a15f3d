//! Runs `snapshot create`, and checks its result.

use super::classify::{self, CommandPhase};
use super::command::{self, Access, Call};
use super::output::{self, Manifest};
use super::parents::{self, Parents};
use super::source_check::SourceCheck;
use super::source_scan::{self, Exclusions, Scanned, SourceUse};
use super::{Connection, late_tags, policy, unchanged};
use crate::backup::missing::{self, TAG_MISSING};
use crate::backup::survey::Prepare;
use crate::backup::{databases, read_error, stale};
use crate::{
    BackupRequest, EngineError, ErrorClass, Listing, SnapshotInfo, SourceId, TAG_CLUSTER, TAG_METADATA,
    TAG_OMITTED, TAG_SNAPSHOT,
};
use holdfast_protocol::work::EngineKind;
use std::ffi::OsString;
use std::fs;
use std::io::PipeReader;
use std::path::Path;
use std::sync::atomic::AtomicBool;

/// What `snapshot create` reads.
pub(super) enum BackupInput<'a> {
    Directory(&'a Path),
    /// kopia's standard input, and a flag that kills kopia.
    Stream(&'a PipeReader, &'a AtomicBool),
}

impl Connection {
    /// Backs up a directory. Returns the result of [`Self::read_back`].
    pub(super) fn snapshot_directory(
        &mut self,
        mut request: BackupRequest,
        files: &policy::Files,
        parents: &Parents,
        before: Option<&Listing>,
        prepare: Prepare<'_>,
    ) -> Result<(SnapshotInfo, Listing), EngineError> {
        let context = "the backup failed";
        let read_from = fs::read_dir(&request.read_from)
            .and_then(|_| std::path::absolute(&request.read_from))
            .map_err(|cause| {
                source_unreadable(context, format!("{}: {cause}", request.read_from.display()))
            })?;

        let tag = holdfast_protocol::metadata::BackupMetadata::from_tags(&request.tags);
        let source_use = SourceUse::of(tag.as_ref());
        let is_safety = tag.is_some_and(|tag| tag.safety);
        let check = SourceCheck {
            root: &read_from,
            central: self.settings.central,
        };
        let exclusions = if is_safety {
            Exclusions::Forbidden
        } else {
            Exclusions::Allowed
        };
        let risk = parents.risk();
        let started = jiff::Timestamp::now();
        let Scanned {
            mut survey,
            omitted,
            records,
        } = source_scan::scan(&check, files, &request.options, exclusions, risk)?;
        let mut changes = std::mem::take(&mut survey.changes);
        let paged_files = std::mem::take(&mut survey.paged_files);

        request.read_from.clone_from(&read_from);
        databases::record_absent_log(&mut request, &paged_files);
        prepare(&mut request, survey, parents.complete.as_ref());
        if is_safety {
            unchanged::read_every_file(&mut request);
        }
        stale::check(self, &mut request, risk, &mut changes, started);
        if stale::applies(&request.tags) {
            match parents.complete.as_ref().map(parents::tag) {
                Some(tag) => request.tags.extend([tag]),
                // A first backup reads every file anyway, and must not reuse those of a simultaneous backup.
                None => request.options.force_hash_percent = Some(100),
            }
        }

        let create = |connection: &mut Self, request: &BackupRequest| {
            let parent = parents.complete.as_ref();
            let metadata = connection.store_metadata(request, &records, parent)?;
            // The index will lack the new snapshot, and kopia needs its memory.
            connection.direct.take();

            let mut arguments = create_arguments(request, &read_from, omitted.clone());
            arguments.push(format!("--tags={TAG_METADATA}:{metadata}").into());
            let read = || connection.run_backup(context, arguments, BackupInput::Directory(&read_from));
            let (result, changed_database, retry) = databases::watch(request, &paged_files, read)?;

            let created = connection
                .created_snapshot(context, request, &result)
                .map_err(|error| {
                    explain_source_error(&result.stderr, &read_from, source_use).unwrap_or(error)
                })?;

            let mut pins: Vec<_> = changed_database
                .map(late_tags::changed_database)
                .into_iter()
                .collect();
            if source_use == SourceUse::Live {
                let scan = || source_scan::records(&check, files, &request.options);
                pins.extend(connection.amend_metadata(request, &created, parent, &records, scan)?);

                let unknown = &files.directories_with_rules;
                match missing::count(
                    || connection.open_reader(),
                    &created,
                    &read_from,
                    &changes,
                    unknown,
                )? {
                    0 => {}
                    count => pins.push(format!("{TAG_MISSING}:{count}")),
                }
            }
            let (mut saved, after) = connection.read_back(&created, &pins, before)?;
            saved.sizes.iter_mut().for_each(|s| s.is_worth_repeating |= retry);
            Ok::<_, EngineError>((saved, after))
        };
        let (created, after) = create(self, &request)?;
        if !parents::reused_unchecked(&created, &after) {
            return Ok((created, after));
        }

        eprintln!("reading every file, because another backup of this source was saved or deleted meanwhile");
        self.delete_manifests(context, std::slice::from_ref(&created.id))?;
        request.options.force_hash_percent = Some(100);
        let replacement = create(self, &request)?;
        // A concurrent writer can undo a deletion.
        Ok(self.replace(&created, replacement))
    }

    /// Deletes the `first` attempt of a backup, if it is still listed after the second.
    fn replace(
        &self,
        first: &SnapshotInfo,
        (mut second, mut after): (SnapshotInfo, Listing),
    ) -> (SnapshotInfo, Listing) {
        if after.contains(&first.id) {
            // The replacement is saved, so an error must not fail the backup.
            let context = "cannot delete the replaced backup";
            if let Err(not_deleted) = self.delete_manifests(context, std::slice::from_ref(&first.id)) {
                eprintln!("{not_deleted}");
            }
            after.snapshots.retain(|other| other.id != first.id);
            if let Some((sizes, first)) = second.sizes.as_mut().zip(first.sizes) {
                sizes.bytes_new = sizes
                    .bytes_new
                    .zip(first.bytes_new)
                    .map(|(own, shared)| own + shared);
            }
        }
        (second, after)
    }

    /// Checks the output of `snapshot create`. A partial snapshot is deleted, because no Snapshot would own its data.
    pub(super) fn created_snapshot(
        &self,
        context: &str,
        request: &BackupRequest,
        result: &command::Output,
    ) -> Result<SnapshotInfo, EngineError> {
        let manifest = output::parse::<Manifest>(context, &result.stdout);
        let has_skipped_upload = classify::skipped_upload(context, &result.stderr).is_some();
        if let Ok(manifest) = &manifest
            && (!manifest.complete() || manifest.read_errors().is_some() || has_skipped_upload)
        {
            let error = self.backup_error(context, Some(manifest), result);
            // kopia prints the manifest before it stores it. Maintenance deletes one that remains.
            let cleanup = "cannot delete the partial result of a failed backup";
            if let Err(not_deleted) = self.delete_manifests(cleanup, std::slice::from_ref(&manifest.id)) {
                eprintln!("{not_deleted}");
            }
            return Err(error);
        }

        if !result.success {
            return Err(self.backup_error(context, None, result));
        }

        let created = manifest?.info();
        if !output::is_manifest_id(&created.id) || created.source != request.source {
            let why = format!(
                "kopia returned a backup that does not match the request ({})",
                created.id
            );
            return Err(output::unsupported_version(context, why));
        }
        Ok(created)
    }

    /// Why `snapshot create` failed, or saved only the snapshot `partial`.
    fn backup_error(
        &self,
        context: &str,
        partial: Option<&Manifest>,
        result: &command::Output,
    ) -> EngineError {
        let error = if let Some(why) = partial.and_then(Manifest::storage_error) {
            EngineError::storage(context, classify::summary(&self.session.redact(why)))
        } else if let Some(error) = classify::skipped_upload(context, &result.stderr) {
            error
        } else if let Some(why) = partial.and_then(Manifest::read_errors) {
            source_unreadable(context, self.session.redact(&why))
        } else if result.success
            && let Some(why) = partial.and_then(Manifest::size_mismatch)
        {
            let advice = "No backup was saved. Check the source's policy with `kopia policy show`";
            EngineError::new(ErrorClass::Failed, context, why, advice)
        } else {
            classify::failed(context, CommandPhase::BackingUp, result)
        };

        self.session.explain_write(context, error)
    }

    pub(super) fn run_backup(
        &self,
        context: &str,
        arguments: Vec<OsString>,
        input: BackupInput<'_>,
    ) -> Result<command::Output, EngineError> {
        let counter = self.backup_progress.clone().unwrap_or_default();
        let earlier = counter.done();
        let on_progress = |done: u64| counter.add(done.saturating_sub(counter.done() - earlier));

        let mut call = Call::new(context, Access::ReadWrite, arguments).throttled();
        match input {
            BackupInput::Directory(source) => {
                let directories = self.at.directory().into_iter().chain([source]);
                call.confined_to = self.settings.central.then(|| directories.collect());
            }
            BackupInput::Stream(stdin, cancel) => {
                call.stdin = Some(stdin);
                call.cancel = Some(cancel);
            }
        }

        if self.backup_progress.is_some() {
            // Progress updates must not push error messages out of the buffer.
            call.stderr_limit = command::FULL_STDERR_LIMIT;
            call = call.with_progress(&on_progress);
        }
        self.session
            .run(&call)
            .map_err(|error| self.session.explain_write(context, error))
    }
}

/// Explains the error that has ended `snapshot create`, if it has a known cause in the volume at `root`.
fn explain_source_error(stderr: &str, root: &Path, source_use: SourceUse) -> Option<EngineError> {
    // The manifest does not say which errors were ignored, and an error in the root directory leaves no manifest.
    let report = stderr
        .lines()
        .find(|line| line.starts_with("Error when processing ") || line.contains("upload error: "))?;

    read_error::unreadable_for_all(report, root, EngineKind::Kopia).or_else(|| match source_use {
        SourceUse::Live => read_error::deleted_entry(report, root),
        SourceUse::Idle => None,
    })
}

fn source_unreadable(context: &str, why: String) -> EngineError {
    let advice = classify::advice(ErrorClass::SourceUnreadable);
    EngineError::new(ErrorClass::SourceUnreadable, context, why, advice)
}

/// The arguments that every `snapshot create` has.
pub(super) fn base_arguments(read_from: &Path, source: &SourceId) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = vec!["snapshot".into(), "create".into(), read_from.into()];
    // Without `--fail-fast`, kopia saves a partly read source as a complete snapshot.
    let fixed = [
        "--fail-fast",
        "--json",
        "--no-send-snapshot-report",
        "--force-disable-actions",
        // By default kopia walks the source twice, to estimate a total that Holdfast already knows.
        "--progress-estimation-type=rough",
    ];
    arguments.extend(fixed.map(Into::into));
    arguments.push(format!("--override-source={source}").into());
    arguments
}

/// Arguments of `snapshot create` for a backup.
pub(super) fn create_arguments(
    request: &BackupRequest,
    read_from: &Path,
    omitted: Option<String>,
) -> Vec<OsString> {
    let mut arguments = base_arguments(read_from, &request.source);
    let own_tags = [
        (TAG_CLUSTER, &request.cluster),
        (TAG_SNAPSHOT, &request.snapshot_uid),
    ];
    let user_tags = request.tags.iter().map(|(key, value)| (key.as_str(), value));
    for (key, value) in own_tags.into_iter().chain(user_tags) {
        arguments.push(format!("--tags={key}:{value}").into());
    }

    if let Some(description) = &request.description {
        arguments.push(format!("--description={description}").into());
    }
    if let Some(omitted) = omitted {
        arguments.push(format!("--tags={TAG_OMITTED}:{omitted}").into());
    }
    if let Some(count) = request.options.parallel_reads {
        arguments.push(format!("--parallel={count}").into());
    }
    if let Some(percent) = request.options.force_hash_percent {
        arguments.push(format!("--force-hash={percent}").into());
    }
    arguments
}
