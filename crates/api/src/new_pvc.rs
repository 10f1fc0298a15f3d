//! Derives the PVC that a Restore creates from the PVC that was backed up (`docs/design/restores.md#new-pvcs`). The
//! operator creates that PVC, and the plan of a recovery shows it beforehand.

use crate::restore::{NewPvc, RecordedVolume};
use holdfast_core::restore::pvc_size_for;

/// A backup from a newer cluster can record another mode, for which the API server would reject the PVC.
const ACCESS_MODES: [&str; 4] = [
    "ReadWriteOnce",
    "ReadWriteOncePod",
    "ReadWriteMany",
    "ReadOnlyMany",
];

impl RecordedVolume {
    /// Whether the PVC had `volumeMode: Block`.
    #[must_use]
    pub fn is_block(&self) -> bool {
        self.volume_mode.as_deref() == Some("Block")
    }

    /// The recorded capacity, if a backup of `bytes` fits into it.
    fn capacity_for(&self, bytes: i64, to_bytes: impl Fn(&str) -> Option<i64>) -> Option<String> {
        let capacity = self.capacity.as_ref()?;
        let size = to_bytes(capacity)?;

        let fits = size > bytes || (self.is_block() && size == bytes);
        fits.then(|| capacity.clone())
    }

    /// A capacity that is derived from the size of the backup.
    fn estimated_capacity(&self, bytes: i64) -> String {
        let bytes = u64::try_from(bytes).unwrap_or(0);
        if self.is_block() && bytes > 0 {
            // An image needs no room for a filesystem.
            format!("{}Mi", bytes.div_ceil(1 << 20))
        } else {
            pvc_size_for(bytes).to_string()
        }
    }
}

impl NewPvc {
    /// Fills the unset fields for a backup of `bytes` logical bytes. Only the class can stay unset, which selects the
    /// cluster's default. `provisioner` is that of the recorded StorageClass, if it exists.
    /// `to_bytes` parses a Kubernetes quantity.
    #[must_use]
    pub fn with_defaults(
        &self,
        recorded: &RecordedVolume,
        provisioner: Option<&str>,
        bytes: i64,
        to_bytes: impl Fn(&str) -> Option<i64>,
    ) -> Self {
        let mut new = self.clone();
        let provisions = provisioner.is_some_and(|name| name != "kubernetes.io/no-provisioner");
        if provisions && new.storage_class_name.is_none() {
            new.storage_class_name.clone_from(&recorded.storage_class_name);
        }

        if new.access_modes.is_empty() {
            // Another class may not support the recorded modes, and would never bind the PVC.
            let is_same_class = provisions && new.storage_class_name == recorded.storage_class_name;
            let is_writable = recorded
                .access_modes
                .iter()
                .any(|mode| mode.starts_with("ReadWrite"));
            let are_known = recorded
                .access_modes
                .iter()
                .all(|mode| ACCESS_MODES.contains(&mode.as_str()));
            new.access_modes = if is_same_class && is_writable && are_known {
                recorded.access_modes.clone()
            } else {
                vec!["ReadWriteOnce".to_owned()]
            };
        }

        // The size of a static volume's claim is arbitrary, and some provisioners do not enforce the size.
        if new.capacity.is_none() && (provisions || recorded.provisioned) {
            new.capacity = recorded.capacity_for(bytes, to_bytes);
        }
        new.capacity
            .get_or_insert_with(|| recorded.estimated_capacity(bytes));

        new
    }
}
