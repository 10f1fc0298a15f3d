//! Tests the commands for each reason.

use holdfast_core::reasons::Severity::Normal;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::*;
use crate::diagnosis::Severity;
use crate::diagnosis::inventory::Inventory;

const DELETES: &str = "DELETES DATA";
const STOPS_SESSIONS: &str = "would keep the old password";

const KINDS: [&str; 6] = [
    "Snapshot",
    "SnapshotPolicy",
    "Repository",
    "Restore",
    "Maintenance",
    "BackupStore",
];

/// The commands for object `x`, next to policy `app`, its Repository `vault` and ClusterRepository `shared`.
fn remedy(kind: &str, reason: Reason, message: &str, spec: Value, status: Value) -> Vec<String> {
    let mut inventory = Inventory::default();
    inventory.insert(kind, "x", 1, spec, status);
    let policy = json!({ "repository": { "name": "vault" }, "suspend": true });
    inventory.insert("SnapshotPolicy", "app", 1, policy, json!({}));
    let repository = json!({ "backend": { "filesystem": { "volume": { "pvc": { "name": "store" } } } } });
    inventory.insert("Repository", "vault", 1, repository, json!({}));
    inventory.insert("ClusterRepository", "shared", 1, json!({}), json!({}));
    inventory.objects[3].meta_mut().namespace = None;
    let object = &inventory.objects[0];
    assert_eq!(object.decoding_error(), None);
    with_commands(&inventory, reason, message)
}

/// The commands for the first object.
fn with_commands(inventory: &Inventory, reason: Reason, message: &str) -> Vec<String> {
    let (index, object) = (Index::new(inventory), &inventory.objects[0]);
    let mut finding = Finding::new(Severity::Error, &object.object_name(), reason, message);
    finding.related = index.related(object);
    add(&index, finding, object)
        .commands
        .iter()
        .map(Step::to_string)
        .collect()
}

#[test]
fn each_referenced_secret_gets_a_command() {
    let spec = json!({
        "encryption": { "passwordSecretRef": { "name": "first" } },
        "backend": { "s3": { "bucket": "b", "auth": { "secretRef": { "name": "second" } } } },
    });
    let found = commands("Repository", Reason::MissingCredentialsSecret, spec);
    assert_eq!(found.len(), 2, "{found:?}");
    for (command, name) in found.iter().zip(["first", "second"]) {
        assert!(
            command.contains(name) && command.ends_with("names this Secret)"),
            "{command}"
        );
    }
}

#[test]
fn missing_priority_class_gets_a_remedy_that_applies_to_it() {
    let message = r#"pods "x" is forbidden: no PriorityClass with name backups was found"#;
    let found = remedy(
        "Snapshot",
        Reason::ApiRequestRejected,
        message,
        json!({}),
        json!({}),
    )
    .join("\n");
    assert!(
        found.contains("PriorityClass")
            && found.contains("spec.moverDefaults")
            && !found.contains("podLabels"),
        "{found}"
    );
}

fn commands(kind: &str, reason: Reason, spec: Value) -> Vec<String> {
    remedy(kind, reason, "", spec, json!({}))
}

#[test]
fn every_error_has_a_remedy_whose_first_command_deletes_no_data() {
    for &reason in Reason::ALL {
        let is_error = reason.severity() == holdfast_core::reasons::Severity::Error;
        // `checks` adds the commands of these reasons.
        let exempt = [
            Reason::OperatorUnavailable,
            Reason::RollbackUnfinished,
            Reason::AutoProtectFailed,
            Reason::RestoreTestFailed,
            Reason::RestoreTestOverdue,
            Reason::SourceShrank,
            Reason::PvcRecreated,
            Reason::LineageUnknown,
            Reason::PvcMissing,
            Reason::NamespaceMissing,
            Reason::RestoreIncomplete,
        ];
        if is_error && !exempt.contains(&reason) {
            assert_ne!(reason.remedy(), Remedy::NoCommand, "{reason}");
        }
        if reason.severity() == Normal {
            continue;
        }
        for kind in KINDS {
            let found = commands(kind, reason, json!({}));
            let deletes = [DELETES, "kubectl delete", "holdfast approve"];
            for line in &found {
                let widens = ["--set features.", "rbac.secrets=", names::PRIVILEGED_MOVERS];
                assert!(
                    line.contains("WIDENS ACCESS") || !widens.iter().any(|text| line.contains(text)),
                    "{line}"
                );
            }
            // A Restore that is not allowed has written nothing.
            if reason == Reason::RestoreNotAllowed {
                continue;
            }
            let first = &found[0];
            assert!(
                first.ends_with(STOPS_SESSIONS) || !deletes.iter().any(|text| first.contains(text)),
                "{kind} {reason}: {found:?}"
            );
        }
    }
}

#[test]
fn approvals_are_marked_and_never_first() {
    for reason in [
        Reason::ExpiryHeld,
        Reason::JournalIncomplete,
        Reason::SourceSnapshotsMissing,
    ] {
        let found = commands("Repository", reason, json!({}));
        assert!(found.len() == 2 && found[1].contains(DELETES), "{found:?}");
    }
    let found = commands("Repository", Reason::ThresholdExceeded, json!({}));
    assert!(
        found[1].contains(" approve ") && found[1].contains(DELETES),
        "{found:?}"
    );
}

#[test]
fn untrusted_text_never_reaches_a_command() {
    for text in [
        "a;evil", "$(evil)", "`evil`", "a'evil", "a\"evil", "a\nevil", "a|evil", "--evil", "{evil}",
    ] {
        let reference = json!({ "name": text, "namespace": text, "key": text, "configMapName": text });
        let s3 =
            json!({ "bucket": "b", "auth": { "secretRef": reference }, "tls": { "caBundleRef": reference } });
        let backends = [
            json!({ "s3": s3 }),
            json!({ "filesystem": { "volume": { "pvc": reference } } }),
        ];
        let specs = backends.map(|backend| {
            json!({
                "policyRef": reference, "repository": reference, "credentials": reference,
                "source": { "fromPolicy": reference, "snapshotRef": reference },
                "encryption": { "passwordSecretRef": reference }, "backend": backend,
            })
        });
        for &reason in Reason::ALL
            .iter()
            .filter(|reason| reason.remedy() != Remedy::NoCommand)
        {
            for (kind, spec) in KINDS
                .iter()
                .flat_map(|kind| specs.iter().map(move |spec| (kind, spec)))
            {
                let found = remedy(
                    kind,
                    reason,
                    "Secret shop/evil",
                    spec.clone(),
                    json!({ "phase": "Failed" }),
                );
                assert!(!found.concat().contains("evil"), "{kind} {reason}: {found:?}");
            }
        }
    }
}

#[test]
fn excluded_namespace_is_fixed_on_the_cluster_repository() {
    let spec = json!({ "repository": { "kind": "ClusterRepository", "name": "shared" } });
    let found = commands("SnapshotPolicy", Reason::NamespaceNotAllowed, spec);
    let expected = format!(
        "kubectl edit clusterrepository.{}/shared  # WIDENS ACCESS: or add shop ",
        names::GROUP
    );
    assert!(found[1].starts_with(&expected), "{found:?}");
}

#[test]
fn refused_credentials_name_the_secret_or_service_account() {
    for (backend, expected) in [
        (
            json!({ "sftp": { "host": "nas", "username": "u", "path": "/", "auth": { "secretRef": { "name": "ssh" } } } }),
            "kubectl edit secret/ssh -n shop ",
        ),
        (
            json!({ "s3": { "bucket": "b", "auth": { "workloadIdentity": { "serviceAccountName": "backup" } } } }),
            "kubectl describe serviceaccount/backup -n shop ",
        ),
    ] {
        let found = commands(
            "Repository",
            Reason::CredentialsRefused,
            json!({ "backend": backend }),
        );
        assert!(found[0].starts_with(expected), "{found:?}");
    }
}

#[test]
fn refused_s3_keys_suggest_workload_identity() {
    let backend = json!({ "s3": { "bucket": "b", "auth": { "secretRef": { "name": "keys" } } } });
    let found = commands(
        "Repository",
        Reason::CredentialsRefused,
        json!({ "backend": backend }),
    );
    assert!(found[0].contains("workload identity"), "{found:?}");
}

#[test]
fn patches_have_only_the_field_to_change() {
    for (kind, reason, spec) in [
        (
            "Repository",
            Reason::MaintenanceDisabled,
            r#"{"maintenance":{"enabled":true}}"#,
        ),
        (
            "Maintenance",
            Reason::TakeoverRequired,
            r#"{"ownership":{"takeoverPolicy":"Force"}}"#,
        ),
        ("Snapshot", Reason::StagingFailed, r#"{"copyMethod":"Direct"}"#),
        ("BackupStore", Reason::Suspended, r#"{"suspend":false}"#),
    ] {
        let found = commands(kind, reason, json!({ "suspend": true }));
        assert!(
            found.concat().contains(&format!(r#" -p '{{"spec":{spec}}}' "#)),
            "{found:?}"
        );
    }
}

#[test]
fn maintenance_remedies_inspect_first() {
    for reason in [
        Reason::MaintenanceDisabled,
        Reason::MaintenanceNotConfigured,
        Reason::TakeoverRequired,
    ] {
        let found = commands("Repository", reason, json!({}));
        assert!(found[0].starts_with("kubectl holdfast snapshots "), "{found:?}");
        assert!(found[1].starts_with("kubectl patch "), "{found:?}");
    }
}

#[test]
fn patches_are_neither_rejected_nor_reverted() {
    let staged = json!({ "staging": { "storageClassName": "fast" } });
    let found = commands("SnapshotPolicy", Reason::StagingFailed, staged);
    assert!(
        found[0].starts_with("kubectl events ")
            && found[1].contains(r#"{"copyMethod":"Direct","staging":null}"#),
        "{found:?}"
    );

    let mut inventory = Inventory::default();
    inventory.insert("Maintenance", "x", 1, json!({}), json!({}));
    inventory.objects[0]
        .labels_mut()
        .insert(names::MANAGED_BY_LABEL.to_owned(), names::MANAGED_BY.to_owned());
    let found = with_commands(&inventory, Reason::TakeoverRequired, "");
    let expected = r#"/vault -n shop --type=merge -p '{"spec":{"maintenance":{"takeoverPolicy":"Force"}}}'"#;
    assert!(found[1].contains(expected), "{found:?}");
}

#[test]
fn run_that_can_never_start_is_deleted_after_its_replacement() {
    let found = commands("Snapshot", Reason::SourceNotInPolicy, json!({}));
    assert!(found[1].starts_with("kubectl delete snapshot."), "{found:?}");
    let with_data = json!({ "snapshot": { "kopiaSnapshotID": "abc" } });
    let found = remedy("Snapshot", Reason::InvalidSpec, "", json!({}), with_data);
    assert_eq!(found.len(), 1, "{found:?}");
}

#[test]
fn commands_name_the_object_to_change() {
    let spec = json!({ "policyRef": { "name": "app" } });
    for (reason, expected) in [
        (
            Reason::RepositoryReadOnly,
            "kubectl edit repository.kopiur.home-operations.com/vault -n shop ",
        ),
        (
            Reason::SourcePvcMissing,
            "kubectl edit snapshotpolicy.kopiur.home-operations.com/app -n shop ",
        ),
        (
            Reason::Suspended,
            "kubectl holdfast resume snapshotpolicy/app -n shop",
        ),
        (
            Reason::FeatureDisabled,
            "helm upgrade holdfast CHART -n holdfast-system --reuse-values --wait --set features.hooks",
        ),
        (
            Reason::MissingCredentialsSecret,
            "kubectl create secret generic password -n shop ",
        ),
        (
            Reason::MissingCredentialsKey,
            "kubectl edit secret/password -n shop ",
        ),
        (
            Reason::ReclaimPolicyDelete,
            "kubectl patch pv $(kubectl get pvc store -n shop ",
        ),
        (
            Reason::SecretAccessDenied,
            "helm upgrade holdfast CHART -n holdfast-system --reuse-values --wait --set-json \
                 'rbac.secrets=[ENTRIES,{\"namespace\":\"shop\",\"names\":[\"password\"]}]' ",
        ),
    ] {
        let found = commands("Snapshot", reason, spec.clone());
        assert!(found[0].starts_with(expected), "{reason}: {found:?}");
    }
    let tls = json!({ "caBundleRef": { "configMapName": "ca" } });
    let s3 = json!({ "backend": { "s3": { "bucket": "b", "auth": {}, "tls": tls } } });
    let found = commands("Repository", Reason::MissingCaBundle, s3);
    assert!(found[0].starts_with("kubectl create configmap ca -n shop --from-file=ca.crt=FILE "));
    let failed =
        json!({ "phase": "Failed", "failure": { "kopiaErrorClass": "InvalidPassword", "message": "" } });
    let found = remedy("Snapshot", Reason::InvalidPassword, "", spec, failed);
    assert!(found[0].starts_with("kubectl get kopiarestore -n shop ") && found[0].ends_with(STOPS_SESSIONS));
    assert!(found[1].starts_with("kubectl wait pod -n shop "));
    assert_eq!(
        found[2..],
        [
            "kubectl create secret generic password --from-file=KOPIA_PASSWORD=FILE --dry-run=client -o json \
                 | kubectl patch secret password -n shop --patch-file=/dev/stdin --dry-run=client -o json \
                 | kubectl replace --force -f -  # FILE has the correct password, which replaces the stored one",
            "kubectl holdfast backup snapshotpolicy/app -n shop  # takes a new backup"
        ]
    );
}
