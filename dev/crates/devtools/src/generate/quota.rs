//! Generates the reference page of backup driver capabilities.

use std::path::PathBuf;

use holdfast_quota_core::capability::KNOWN_DRIVERS;

use super::{Generated, MARKDOWN_HEAD};

/// `docs/reference/quota-drivers.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Known backup drivers

The [quota](quota-accounting.md) knows these kinds in `strategy.backups.cozystack.io`. Other kinds have neither
[capability](quota-accounting.md#driver-capabilities) unless they declare it, and a deadline of 24 hours.

Altinity and MongoDB do delete the data of an application that sets `backup.useSystemBucket`. For a VMInstance, the Snapshot
driver creates a VirtualMachineSnapshot.

| Kind | Deletes data | Prunes after a backup | Run deadline | Driver object |
|---|---|---|---|---|
",
    );
    let word = |value| if value { "yes" } else { "no" };
    for row in KNOWN_DRIVERS {
        let limit = row
            .deadline_minutes
            .map_or_else(|| "24 h".to_owned(), |minutes| format!("{minutes} min"));
        let resource = row.resource;
        text.push_str(&format!(
            "| {} | {} | {} | {limit} | `{resource}` |\n",
            row.kind,
            word(row.capabilities.deletes_data),
            word(row.capabilities.prunes_after_backup),
        ));
    }
    Generated {
        path: PathBuf::from("docs/reference/quota-drivers.md"),
        content: text,
    }
}
