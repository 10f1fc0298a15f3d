//! Reads the groups of backups that no retention rule will ever remove, as the operator has classified them
//! (`docs/design/retention.md#unmanaged-backups`).

use std::collections::BTreeMap;
use std::sync::Arc;

use holdfast_api::Snapshot;
use holdfast_api::catalog::replaced_clusters;
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_cache::keys::RepositoryKey;
use holdfast_cache::unmanaged::{self, Advice, Group};
use holdfast_cache::views::SnapshotView;
use holdfast_core::command::Operand as _;
use kube::Resource as _;

use crate::client::any_object::AnyObject;
use crate::client::text::printable;

/// The value of `status.unmanaged`.
pub fn cause(snapshot: &Snapshot) -> Option<UnmanagedCause> {
    snapshot.status.as_ref()?.unmanaged
}

/// The groups among the Snapshots of any namespaces. `objects` include the repositories that the user can read.
pub fn groups<'a>(all: impl IntoIterator<Item = &'a Snapshot>, objects: &[AnyObject]) -> Vec<Group> {
    let mut by_namespace = BTreeMap::<_, Vec<_>>::new();
    for snapshot in all {
        by_namespace
            .entry(&snapshot.metadata.namespace)
            .or_default()
            .push(snapshot);
    }
    by_namespace.retain(|_, all| all.iter().any(|snapshot| cause(snapshot).is_some()));

    let replaced = |key: &RepositoryKey| {
        find_repository(objects, key).map_or_else(Vec::new, |found| replaced_clusters(found.meta()))
    };
    let groups = by_namespace.into_values().flat_map(|all| {
        let views: Vec<_> = all.into_iter().map(SnapshotView::from).map(Arc::new).collect();
        unmanaged::groups(&views, replaced)
    });
    groups.collect()
}

/// The repository object with this key, if it is among `objects`.
pub fn find_repository<'a>(objects: &'a [AnyObject], key: &RepositoryKey) -> Option<&'a AnyObject> {
    let mut repositories = objects.iter().filter(|object| object.is_repository());
    repositories.find(|object| object.object_name().arguments() == key.arguments())
}

/// A group as a paragraph, followed by one line for each piece of advice.
pub fn describe(group: &Group, advice: &[Advice]) -> String {
    let mut text = printable(&group.to_string());
    for Advice { command, note } in advice {
        text += &format!("\n  $ {}  # {note}", printable(command));
    }
    text
}
