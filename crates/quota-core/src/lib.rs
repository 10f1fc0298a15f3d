//! Pure logic for backup storage quota: how much each namespace uses and which BackupJobs to admit
//! (`docs/design/quota.md`).
//!
//! Usage comes from the ledger, which holds one [`record`] per artifact (the stored data of a backup) or
//! running backup. Deleting a Kubernetes object never lowers usage. Only a confirmed deletion, a smaller
//! measurement or an administrator's write-off does.
//!
//! [`transitions`], [`runs`], [`driver`] and [`inventory`] compute ledger changes. [`usage`] sums records,
//! [`admission`] enforces limits, and [`publish`] computes ResourceQuota status.
//!
//! The caller must persist each [`Change`] in order before applying it to the [`Ledger`]. After a crash, it
//! rebuilds the ledger from the persisted records and reconciles every object again.
//!
//! This crate does no I/O and reads no clock. [`convert`] and [`scope`] translate the API types.
//!
//! # Examples
//!
//! A Backup is charged to its namespace, and deleting the object frees nothing:
//!
//! ```
//! use holdfast_quota_core::transitions::{BackupFact, backup_deleted, backup_seen};
//! use holdfast_quota_core::{Ledger, StrategyKind};
//!
//! let now = "2026-01-01T00:00:00Z".parse()?;
//! let backup = BackupFact {
//!     uid: "1234".into(),
//!     name: "nightly".into(),
//!     namespace: "tenant-a".into(),
//!     created_at: now,
//!     strategy: StrategyKind { group: "strategy.backups.cozystack.io".into(), kind: "Etcd".into() },
//!     uri: Some("s3://backups/tenant-a/nightly.db".into()),
//!     size_bytes: Some(4096),
//!     // ...
//! #   namespace_uid: None,
//! #   capabilities: Default::default(),
//! #   application: Default::default(),
//! #   driver_metadata: Default::default(),
//! };
//!
//! let mut ledger = Ledger::default();
//! for change in backup_seen(&ledger, &backup, now) {
//!     ledger.apply(&change);
//! }
//! assert_eq!(ledger.usage("tenant-a").attributed(), 4096);
//!
//! for change in backup_deleted(&ledger, &backup.uid, now) {
//!     ledger.apply(&change);
//! }
//! assert_eq!(ledger.usage("tenant-a").retained(), 4096);
//! assert_eq!(ledger.usage("tenant-a").used_size(), 4096);
//! # Ok::<(), jiff::Error>(())
//! ```
#![cfg_attr(test, allow(clippy::unwrap_used))]

pub mod admission;
pub mod amount;
pub mod capability;
pub mod convert;
pub mod driver;
pub mod floor;
pub mod identity;
mod index;
pub mod inventory;
pub mod ledger;
pub mod listing_schedule;
pub mod publish;
pub mod record;
mod references;
pub mod reservations;
pub mod runs;
pub mod scope;
mod shares;
pub mod snapshots;
pub mod tenancy;
pub mod transitions;
pub mod unaccounted;
pub mod usage;
pub mod watch_health;

pub use capability::Capabilities;
pub use identity::{ArtifactId, Identity, Location, StrategyKind};
pub use ledger::{Change, Ledger};
pub use record::{
    Application, BackupEntry, JobEntry, ListingEntry, Reason, Record, RemoveReason, Size, SizeSource, State,
    Subject, Times,
};
pub use references::References;
pub use usage::Usage;

/// The ResourceQuota keys of the two backup limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Dimensions<'a> {
    /// The key that limits stored bytes.
    pub size: &'a str,
    /// The key that limits the number of artifacts.
    pub count: &'a str,
}

/// The quantity that a backup limit restricts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Dimension {
    /// Number of artifacts.
    Count,
    /// Stored bytes.
    Size,
}

impl Dimensions<'_> {
    /// The dimension that a ResourceQuota key limits. A `limits.` prefix is an alias, because Cozystack's
    /// tenant chart adds it to every key it does not know.
    #[must_use]
    pub fn of(self, key: &str) -> Option<Dimension> {
        match key.strip_prefix("limits.").unwrap_or(key) {
            key if key == self.count => Some(Dimension::Count),
            key if key == self.size => Some(Dimension::Size),
            _ => None,
        }
    }
}

/// Defines an enum whose variants each have a stable string form.
macro_rules! string_enum {
    ($(#[$doc:meta])* $name:ident { $($(#[$vdoc:meta])* $variant:ident => $text:literal,)* }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name { $($(#[$vdoc])* $variant,)* }

        impl $name {
            /// Every variant, for tests and the docs.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The string used in records, events, metrics and documentation.
            #[must_use]
            pub fn as_str(self) -> &'static str {
                match self { $(Self::$variant => $text,)* }
            }

            /// The inverse of `as_str`.
            #[must_use]
            pub fn parse(text: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|variant| variant.as_str() == text)
            }
        }
    };
}
pub(crate) use string_enum;
