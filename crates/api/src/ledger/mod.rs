//! Resources of the ledger, Holdfast's record of the backup storage that each namespace uses
//! (`ledger.backups.cozystack.io/v1alpha1`, `docs/design/quota.md#ledger`).
//!
//! Artifact and BackupStore are cluster-scoped, so they outlive tenant namespaces and tenants need no access
//! to them.

mod artifact;
mod store;

pub use artifact::{
    Artifact, ArtifactJob, ArtifactListing, ArtifactSnapshot, ArtifactSpec, ArtifactState, ArtifactStatus,
    ArtifactStrategy, ArtifactTimes, Capabilities, RecordedBackup, SizeSource,
};
pub use store::{
    BackupStore, BackupStoreSpec, BackupStoreStatus, CompleteListing, CredentialKeys, LayoutPreset,
    ListingProgress, StoreCaBundle, StoreCredentials, StoreLayout, UnaccountedBytes, UnaccountedOther,
};
