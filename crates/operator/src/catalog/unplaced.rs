//! Reports the PVCs whose backups a scan cannot show as Snapshots, so that a recovery can create their namespaces or
//! name the namespace that has the Snapshots (`docs/design/plugin.md#recovery`).

use super::plan::Scan;
use holdfast_api::catalog::UnplacedPvc;
use holdfast_api::protection::RecordedProtection;
use holdfast_api::reference::is_name;
use holdfast_protocol::chunks::ListedSnapshot;
use std::cmp::Reverse;
use std::collections::{BTreeMap, HashMap};

const MAX_REPORTED: usize = 500;
/// Maximum bytes of recorded settings in the status.
const PROTECTION_BUDGET: usize = 64 * 1024;

/// Returns the value of `status.catalog.unplaced`. `missing_namespace` returns the namespace that has to be created for
/// a snapshot of a ClusterRepository.
pub fn report(
    scan: &Scan<'_>,
    missing_namespace: impl Fn(&ListedSnapshot) -> Option<String>,
) -> Vec<UnplacedPvc> {
    let own = scan.repository.key.namespace();
    let objects = scan.snapshots.iter();
    let objects: HashMap<_, _> = objects
        .filter_map(|view| Some((view.snapshot_id()?, view)))
        .collect();
    let mut newest_first: Vec<_> = scan.listing.iter().collect();
    newest_first.retain(|listed| !listed.metadata.safety && !listed.metadata.inconsistent);
    newest_first.sort_by_key(|listed| Reverse(listed.start_time));
    let mut found = BTreeMap::<_, UnplacedPvc>::new();
    let mut budget = PROTECTION_BUDGET;
    for listed in newest_first {
        let (namespace, policy) = match (objects.get(listed.snapshot_id.as_str()), own) {
            (None, None) => (missing_namespace(listed), None),
            (Some(view), Some(own)) if view.key().namespace != own => {
                (Some(view.key().namespace), view.policy().map(|key| key.name))
            }
            (Some(_), _) | (None, Some(_)) => continue,
        };
        let Some((namespace, pvc)) = namespace.zip(pvc_of(listed)) else {
            continue;
        };
        let key = (namespace.clone(), pvc);
        if let Some(entry) = found.get_mut(&key) {
            entry.previous_start_time.get_or_insert(listed.start_time);
        } else if found.len() < MAX_REPORTED {
            let record = listed.metadata.protection.as_deref();
            let record = record.and_then(RecordedProtection::decode);
            let needs_root = record.as_ref().is_some_and(RecordedProtection::needs_root);
            let mut protection = record.map(|record| record.redacted().encode());
            protection = protection.filter(|text| own.is_none() && text.len() <= budget);
            budget -= protection.as_ref().map_or(0, String::len);
            let entry = UnplacedPvc {
                namespace,
                pvc: pvc.to_owned(),
                policy,
                start_time: listed.start_time,
                previous_start_time: None,
                size_bytes: listed.size_bytes.and_then(|bytes| bytes.try_into().ok()),
                needs_root: needs_root || listed.metadata.restore_needs_root,
                protection,
            };
            found.insert(key, entry);
        }
    }
    found.into_values().collect()
}

/// For a snapshot that another tool took, the name comes from the recorded path.
fn pvc_of(listed: &ListedSnapshot) -> Option<&str> {
    let from_path = || listed.source.path.strip_prefix("/pvc/")?.rsplit('/').next();
    let name = listed.metadata.pvc.as_deref().or_else(from_path)?;
    is_name(name).then_some(name)
}
