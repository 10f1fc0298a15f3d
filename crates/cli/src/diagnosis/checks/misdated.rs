//! Names the backups that a wrong clock has dated in the future (`docs/design/history.md#good-backups`).

use holdfast_api::Snapshot;
use holdfast_core::history::is_future;
use holdfast_core::units;
use jiff::Timestamp;
use kube::ResourceExt as _;

use crate::backups::snapshots;
use crate::client::text::some_of;
use crate::diagnosis::inventory::Inventory;

const MAX_NAMED: usize = 10;

/// A notice that names the backups whose dates have yet to come, if there are any.
pub fn notice(inventory: &Inventory, now: Timestamp) -> Option<String> {
    let describe = |snapshot: &Snapshot| {
        let start = snapshots::started(snapshot).filter(|start| is_future(*start, now))?;
        Some(format!(
            "{}/{} ({start:.0})",
            snapshot.namespace()?,
            snapshot.name_any()
        ))
    };
    let all: Vec<_> = inventory.iter().filter_map(describe).collect();

    (!all.is_empty()).then(|| {
        format!(
            "The date of {} is in the future: {}. Such a backup may have the newest data, but is restored only by its \
             name. Correct the clock of the node that took it.",
            units::count(all.len(), "backup"),
            some_of(&all, MAX_NAMED)
        )
    })
}
