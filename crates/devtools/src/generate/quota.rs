//! Generates the reference page of backup driver capabilities.

use std::path::PathBuf;

use holdfast_quota_core::capability::KNOWN_DRIVERS;

use super::{Generated, MARKDOWN_HEAD, cell};

/// `docs/reference/quota-drivers.md`.
pub fn page() -> Generated {
    let mut text = format!(
        "{MARKDOWN_HEAD}# Known backup drivers

The [quota](../quota.md) knows these kinds in `strategy.backups.cozystack.io`. Other kinds get conservative defaults unless
they declare their capabilities.

| Kind | Deletion | Size | Pruning | Identity | Grows after Ready | Enumerable | Run deadline | Evidence |
|---|---|---|---|---|---|---|---|---|
",
    );
    for row in KNOWN_DRIVERS {
        let c = row.capabilities;
        let limit = row
            .deadline_seconds
            .map_or_else(|| "24 h".to_owned(), |seconds| format!("{} min", seconds / 60));
        text.push_str(&format!(
            "| {} | {} | {} | {} | {} | {} | {} | {limit} | {} |\n",
            row.kind,
            c.deletion.as_str(),
            c.size.as_str(),
            c.pruning.as_str(),
            c.identity.as_str(),
            if c.grows_after_ready { "yes" } else { "no" },
            c.enumerable.as_str(),
            cell(row.evidence),
        ));
    }
    Generated {
        path: PathBuf::from("docs/reference/quota-drivers.md"),
        content: text,
    }
}
