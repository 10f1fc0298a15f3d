//! Derives from a BackupStore's spec which bucket, key prefix and backup strategies its S3 listings cover.

use crate::inventory::{Layout, LayoutError, Scope};
use holdfast_api::ledger::{BackupStore, LayoutPreset};
use std::collections::BTreeSet;

/// The value of an Artifact's `spec.baseUri` for data in `bucket`.
#[must_use]
pub fn base_uri(bucket: &str) -> String {
    format!("s3://{bucket}")
}

/// Returns the scope of the store's listings. The caller fills in the chargeable namespaces and the other stores.
///
/// # Errors
///
/// If `spec.layout` is invalid.
pub fn scope(store: &BackupStore) -> Result<Scope, LayoutError> {
    let layout = &store.spec.layout;
    let parsed = Layout::parse(&layout.path, layout.namespace.as_deref())?;

    Ok(Scope {
        store: store.metadata.name.clone().unwrap_or_default(),
        base_uri: base_uri(&store.spec.bucket),
        prefix: store.spec.prefix.clone(),
        layout: match layout.preset {
            Some(LayoutPreset::Cozystack) => parsed.with_cozystack_preset(),
            Some(LayoutPreset::Unknown) => return Err(LayoutError::UnknownPreset),
            None => parsed,
        },
        namespaces: BTreeSet::new(),
        all_stores: BTreeSet::new(),
        strategy_kinds: layout.strategy_kinds.iter().cloned().collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn preset_reaches_the_scope() {
        let spec = json!({
            "bucket": "shared", "endpoint": "https://s3.example.org", "credentials": { "name": "keys" },
            "layout": { "preset": "Cozystack" },
        });
        let store = BackupStore::new("shared", serde_json::from_value(spec).unwrap());
        let keys = store.spec.credential_keys(|_| false);
        assert_eq!((keys.id, keys.secret), ("accessKey", "secretKey"));
        assert_eq!(store.spec.credential_keys(|_| true).id, "AWS_ACCESS_KEY_ID");
        let scope = scope(&store).unwrap();
        assert_eq!(
            scope.layout.namespace_of("velero/kopia/tenant-a/p0"),
            Some("tenant-a")
        );
        assert_eq!(scope.layout.namespace_of("tenant-a/db/wal"), Some("tenant-a"));
    }

    #[test]
    fn scope_covers_bucket_below_prefix() {
        let mut store: BackupStore = serde_json::from_value(json!({
            "apiVersion": "ledger.backups.cozystack.io/v1alpha1", "kind": "BackupStore",
            "metadata": { "name": "shared" },
            "spec": {
                "bucket": "shared-archive", "prefix": "tenants/", "endpoint": "https://s3.example.org",
                "credentials": { "name": "keys" },
                "layout": { "path": "{namespace}/{artifact...}", "strategyKinds": ["Etcd"] },
            },
        }))
        .expect("a BackupStore");
        let covered = scope(&store).expect("a valid layout");
        assert_eq!(covered.base_uri, "s3://shared-archive");
        assert_eq!(covered.prefix, "tenants/");
        assert_eq!(covered.layout.namespace_of("tenant-a/x.db"), Some("tenant-a"));
        assert!(covered.strategy_kinds.contains("Etcd"));
        store.spec.layout.preset = serde_json::from_value(json!("Newer")).unwrap();
        assert_eq!(scope(&store), Err(LayoutError::UnknownPreset));
        store.spec.layout.path = "{namespace}".to_owned();
        assert_eq!(scope(&store), Err(LayoutError::MissingArtifact));
    }
}
