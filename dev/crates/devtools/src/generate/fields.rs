//! Generates the reference page that lists unsupported API fields.

use std::path::PathBuf;

use holdfast_api::unsupported::{self, Unsupported};

use super::{Generated, MARKDOWN_HEAD, cell};

/// `docs/reference/unsupported-fields.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Unsupported fields

Holdfast does not implement these fields of Kopiur's API. The API server rejects an object that sets one, with an
error that names the field. A field marked *ignored* does not stop an object that [Kopiur stored](../migrate-from-kopiur.md)
with it: the API server keeps the stored value, and `doctor` warns about it.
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
        text.push_str(&format!("\n## {kind}\n\n| field | instead |\n|---|---|\n"));
        for field in fields {
            text.push_str(&format!("| `{}` | {} |\n", field.path(), cell(field.instead)));
        }
        for field in unsupported::ignored(kind.rsplit(' ').next().unwrap_or(kind)) {
            text.push_str(&format!(
                "| `{}` (ignored) | {} |\n",
                field.path(),
                cell(field.instead)
            ));
        }
    }
    text.push_str("\n## Kinds\n\n| kind | instead |\n|---|---|\n");
    for (kind, instead) in unsupported::KINDS {
        text.push_str(&format!("| {kind} | {} |\n", cell(instead)));
    }
    Generated {
        path: PathBuf::from("docs/reference/unsupported-fields.md"),
        content: text,
    }
}
