//! Names the `.kopiaignore` files that have no effect, because their authors expect the backups to be smaller.

use holdfast_core::history::Grade;
use holdfast_core::reasons::Reason;

use crate::backups::snapshots;
use crate::client::object_name::ObjectName;
use crate::client::text::printable;
use crate::diagnosis::index::Index;
use crate::diagnosis::{Finding, Severity};

/// A warning for each PVC whose newest backup has found such files.
pub fn findings(index: &Index<'_>) -> Vec<Finding> {
    let pvcs = index.inventory.pvcs.iter().map(ObjectName::of);
    pvcs.filter_map(|pvc| finding(index, &pvc)).collect()
}

fn finding(index: &Index<'_>, pvc: &ObjectName) -> Option<Finding> {
    let backups = index.backups_of(pvc).iter();
    let newest = backups
        .filter(|backup| snapshots::standing(backup).is_available_as(Grade::Partial))
        .max_by_key(|backup| snapshots::started(backup))?;
    let files = printable(snapshots::stats(newest)?.unapplied_ignore_files.as_ref()?);

    let message = format!(
        "The backups of PVC {} do not apply the rules in {files}.",
        pvc.name
    );
    let advice = "Only a .kopiaignore in the volume's root applies, if it is readable text of at most 1,000 rules and 64 KiB. \
                  Move the rules there or to spec.files.ignoreRules, and delete the other files.";
    Some(Finding::new(Severity::Warning, pvc, Reason::IgnoreFileNotApplied, &message).explain([advice]))
}
