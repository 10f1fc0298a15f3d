//! Restores.

use super::mover::mover_spec_into;
use super::{Refusal, Refusals, failure_policy_into, is_size, own_namespace_into};
use crate::restore::{
    ClaimRef, FromIdentity, FromPolicy, NewClaim, OnMissingSnapshot, Populator, RestoreOptions,
    RestorePolicy, RestoreSource, RestoreSpec, RestoreTarget, SnapshotRef,
};
use crate::shared::{ProjectionUse, RepositoryKind, RepositoryRef, duration};
use crate::unsupported;

/// Refusals of a Restore's spec.
#[must_use]
pub fn restore(spec: &RestoreSpec, own: Option<&str>) -> Vec<Refusal> {
    let mut no = Refusals::default();
    let RestoreSpec {
        source,
        target,
        repository,
        options,
        policy,
        failure_policy,
        mover,
        credential_projection,
    } = spec;
    let table = unsupported::RESTORE;
    if let Some(ProjectionUse { enabled: _ }) = credential_projection {}
    if let Some(mover) = mover {
        mover_spec_into(&mut no, table, mover);
        if mover.own.source_colocation.is_some() {
            no.not_supported(table, "spec.mover.sourceColocation");
        }
    }
    restore_source_into(&mut no, source, repository.as_ref(), own);
    restore_target_into(&mut no, target, own);
    if let Some(options) = options {
        restore_options_into(&mut no, options);
    }
    if let Some(RestorePolicy {
        on_missing_snapshot,
        wait_timeout,
    }) = policy
    {
        match on_missing_snapshot {
            None | Some(OnMissingSnapshot::Fail | OnMissingSnapshot::Continue) => {}
            Some(OnMissingSnapshot::Unknown) => {
                no.say("spec.policy.onMissingSnapshot has a value of a newer release: update Holdfast");
            }
        }
        if wait_timeout.as_deref().is_some_and(|t| duration(t).is_none()) {
            no.say("spec.policy.waitTimeout is a duration such as 90s, 5m or 1h30m");
        }
    }
    failure_policy_into(&mut no, table, "spec.failurePolicy", failure_policy.as_ref());
    no.0
}

fn restore_source_into(
    no: &mut Refusals,
    source: &RestoreSource,
    repository: Option<&RepositoryRef>,
    own: Option<&str>,
) {
    let RestoreSource {
        snapshot_ref,
        from_policy,
        identity,
    } = source;
    let set = [snapshot_ref.is_some(), from_policy.is_some(), identity.is_some()];
    if set.into_iter().filter(|is| *is).count() != 1 {
        no.say("spec.source needs exactly one of snapshotRef, fromPolicy, identity");
    }
    if let Some(SnapshotRef { name: _, namespace }) = snapshot_ref {
        own_namespace_into(no, "spec.source.snapshotRef", namespace.as_deref(), own);
        if repository.is_some() {
            no.say("spec.repository is not used with source.snapshotRef, whose Snapshot names it: remove it");
        }
    }
    if let Some(FromPolicy {
        name: _,
        offset: _,
        as_of: _,
        namespace,
    }) = from_policy
    {
        own_namespace_into(no, "spec.source.fromPolicy", namespace.as_deref(), own);
    }
    if let Some(FromIdentity {
        username: _,
        hostname: _,
        source_path: _,
        snapshot_id,
        as_of,
        offset,
    }) = identity
    {
        if repository.is_none() {
            no.say("spec.repository is required with source.identity: name the repository");
        }
        if snapshot_id.is_some() && (as_of.is_some() || *offset != 0) {
            no.say("spec.source.identity.snapshotID names one snapshot: remove asOf and offset");
        }
    }
    if let Some(RepositoryRef {
        kind,
        name: _,
        namespace,
    }) = repository
    {
        match kind {
            RepositoryKind::Repository => {}
            RepositoryKind::ClusterRepository => {
                if namespace.is_some() {
                    no.say("spec.repository.namespace is not allowed with kind ClusterRepository: remove it");
                }
            }
            RepositoryKind::Unknown => {
                no.say("spec.repository.kind has a value of a newer release: update Holdfast");
            }
        }
    }
}

/// Access modes that a restore can write through.
const WRITABLE: [&str; 3] = ["ReadWriteOnce", "ReadWriteMany", "ReadWriteOncePod"];

fn restore_target_into(no: &mut Refusals, target: &RestoreTarget, own: Option<&str>) {
    let table = unsupported::RESTORE;
    let RestoreTarget {
        pvc,
        pvc_ref,
        populator,
        stream,
    } = target;
    no.not_yet(table, "spec.target.stream", stream.as_ref());
    let set = [pvc.is_some(), pvc_ref.is_some(), populator.is_some()];
    if set.into_iter().filter(|is| *is).count() != 1 {
        no.say("spec.target needs exactly one of pvc, pvcRef, populator");
    }
    if let Some(NewClaim {
        name: _,
        storage_class_name: _,
        capacity,
        access_modes,
    }) = pvc
    {
        if capacity.as_deref().is_some_and(|c| !is_size(c)) {
            no.say("spec.target.pvc.capacity is a size such as 5Gi");
        }
        if access_modes.iter().any(|m| !WRITABLE.contains(&m.as_str())) {
            no.say("spec.target.pvc.accessModes are of ReadWriteOnce, ReadWriteMany and ReadWriteOncePod: a restore writes");
        }
    }
    if let Some(ClaimRef { name: _, namespace }) = pvc_ref {
        own_namespace_into(no, "spec.target.pvcRef", namespace.as_deref(), own);
    }
    if let Some(Populator {}) = populator {}
}

fn restore_options_into(no: &mut Refusals, options: &RestoreOptions) {
    let RestoreOptions {
        enable_file_deletion,
        overwrite_files,
        skip_existing,
        ignore_permission_errors: _,
        skip_owners: _,
        write_sparse_files,
        write_files_atomically,
        parallel,
        skip_permissions,
        skip_times,
        overwrite_directories,
        overwrite_symlinks,
        ignore_errors,
    } = options;
    for (field, value) in [
        ("writeFilesAtomically", write_files_atomically),
        ("parallel", parallel),
        ("skipPermissions", skip_permissions),
        ("skipTimes", skip_times),
        ("overwriteDirectories", overwrite_directories),
        ("overwriteSymlinks", overwrite_symlinks),
        ("ignoreErrors", ignore_errors),
    ] {
        no.not_yet(
            unsupported::RESTORE,
            &format!("spec.options.{field}"),
            value.as_ref(),
        );
    }
    let overwrites = *overwrite_files == Some(true);
    if *skip_existing == Some(true) && (overwrites || *enable_file_deletion) {
        no.say("spec.options.skipExisting keeps what is there: remove it, or overwriteFiles and enableFileDeletion");
    }
    if *write_sparse_files == Some(true)
        && (overwrites || *skip_existing == Some(true) || *enable_file_deletion)
    {
        no.say("spec.options.writeSparseFiles needs an empty target: remove it, or overwriteFiles, skipExisting and enableFileDeletion");
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::validate::tests::{restore_from, with};
    use serde_json::{Value, json};

    #[test]
    fn a_restore_has_one_source_and_one_target() {
        let said = |spec: &Value| -> Vec<String> {
            let spec: RestoreSpec = serde_json::from_value(spec.clone()).expect("decodes");
            restore(&spec, None).into_iter().map(|r| r.0).collect()
        };
        for source in ["snapshotRef", "fromPolicy", "identity"] {
            for target in ["pvc", "pvcRef", "populator"] {
                assert_eq!(said(&restore_from(source, target)), [""; 0], "{source} {target}");
            }
        }
        let base = restore_from("identity", "pvc");
        for (path, value, word) in [
            ("spec.source", json!({}), "spec.source needs exactly one"),
            (
                "spec.source.fromPolicy",
                json!({ "name": "p" }),
                "spec.source needs exactly one",
            ),
            ("spec.target", json!({}), "spec.target needs exactly one"),
            (
                "spec.target.populator",
                json!({}),
                "spec.target needs exactly one",
            ),
            ("spec.repository", Value::Null, "spec.repository is required"),
            ("spec.repository.kind", json!("Other"), "newer release"),
            (
                "spec.repository",
                json!({ "kind": "ClusterRepository", "name": "r", "namespace": "n" }),
                "spec.repository.namespace is not allowed",
            ),
            (
                "spec.source.identity",
                json!({ "username": "p", "hostname": "n", "snapshotID": "x", "offset": 1 }),
                "snapshotID names one snapshot",
            ),
            (
                "spec.policy",
                json!({ "waitTimeout": "5" }),
                "spec.policy.waitTimeout",
            ),
            (
                "spec.policy",
                json!({ "onMissingSnapshot": "Ask" }),
                "newer release",
            ),
            ("spec.target.pvc.capacity", json!("0"), "capacity is a size"),
            ("spec.target.pvc.capacity", json!("5 Gi"), "capacity is a size"),
            (
                "spec.target.pvc.accessModes",
                json!(["ReadOnlyMany"]),
                "accessModes",
            ),
            (
                "spec.options",
                json!({ "overwriteFiles": true, "skipExisting": true }),
                "skipExisting keeps what is there",
            ),
            (
                "spec.options",
                json!({ "enableFileDeletion": true, "skipExisting": true }),
                "skipExisting keeps what is there",
            ),
            (
                "spec.options",
                json!({ "writeSparseFiles": true, "enableFileDeletion": true }),
                "writeSparseFiles needs an empty target",
            ),
            (
                "spec.options",
                json!({ "writeSparseFiles": true, "skipExisting": true }),
                "writeSparseFiles needs an empty target",
            ),
        ] {
            let found = said(&with(&base, path, value));
            assert!(found.iter().any(|said| said.contains(word)), "{path}: {found:?}");
        }
        let with_repository = with(
            &restore_from("snapshotRef", "pvc"),
            "spec.repository",
            json!({ "name": "r" }),
        );
        assert!(said(&with_repository)[0].contains("whose Snapshot names it"));
    }
}
