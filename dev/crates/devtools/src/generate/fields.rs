//! Generates the reference page that lists unsupported API fields and CRD validation rules.

use std::path::PathBuf;

use holdfast_api::unsupported::{self, Unsupported};

use super::{Generated, MARKDOWN_HEAD, cell};

/// Checked by `holdfast_api::validate`, not by a CRD rule.
const OTHER_NAMESPACE: &str = "
`spec.policyRef` and `spec.target.pvcRef` must not refer to another namespace.
The API server cannot check this, so the operator reports it in the object's conditions.
";

/// `docs/reference/unsupported-fields.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Unsupported fields

Holdfast does not implement these fields of Kopiur's API. The API server rejects an object that sets one, with an
error that names the field.
"
    );
    let kinds: [(&str, &[Unsupported]); 7] = [
        ("Repository and ClusterRepository", unsupported::REPOSITORY),
        ("SnapshotPolicy", unsupported::POLICY),
        ("SnapshotSchedule", unsupported::SCHEDULE),
        ("Snapshot", unsupported::SNAPSHOT),
        ("Restore", unsupported::RESTORE),
        ("Maintenance", unsupported::MAINTENANCE),
        ("RepositoryReplication", unsupported::REPLICATION),
    ];
    for (kind, fields) in kinds {
        text.push_str(&format!("\n## {kind}\n\n"));
        text.push_str(if fields.is_empty() {
            "None.\n"
        } else {
            "| field | instead |\n|---|---|\n"
        });
        for field in fields {
            text.push_str(&format!("| `{}` | {} |\n", field.path(), cell(field.instead)));
        }
    }
    text.push_str("\n## Rules\n\nThe CRDs' validation rules report these errors:\n\n");
    for (kind, message) in rules() {
        text.push_str(&format!("- {kind}: {}\n", cell(message)));
    }
    text.push_str(OTHER_NAMESPACE);
    Generated {
        path: PathBuf::from("docs/reference/unsupported-fields.md"),
        content: text,
    }
}

fn rules() -> Vec<(&'static str, &'static str)> {
    use holdfast_api::crd::rules;
    let kinds = [
        ("Repository and ClusterRepository", rules::REPOSITORY),
        ("Repository", rules::NAMESPACED_REPOSITORY),
        ("ClusterRepository", rules::CLUSTER_REPOSITORY),
        ("SnapshotPolicy", rules::POLICY),
        ("SnapshotSchedule", rules::SCHEDULE),
        ("Snapshot", rules::SNAPSHOT),
        ("Restore", rules::RESTORE),
        ("Maintenance", rules::MAINTENANCE),
        ("RepositoryReplication", rules::REPLICATION),
        ("Artifact", rules::ARTIFACT),
        ("BackupStore", rules::STORE),
    ];
    kinds
        .into_iter()
        .flat_map(|(kind, rules)| rules.iter().map(move |rule| (kind, rule.message)))
        .collect()
}
