//! The reasons of all conditions and events.
//!
//! One table (`table.rs`) gives each [`Reason`] a severity, a remedy and a meaning. Condition setters and event
//! publishers accept only its entries, `kubectl holdfast doctor` reports by severity and remedy, and the reference page
//! is generated from it. Causes with the same remedy share a reason, and the message has the details.

mod table;

pub use table::Reason;

/// How urgent a reason is when a condition reports it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Severity {
    /// Success, or work that continues without a user.
    Normal,
    /// Normal for a short time, and an error if it lasts.
    Transient,
    /// A risk that may be intended.
    Warning,
    /// Broken, or waiting for a user.
    Error,
}

/// The object that a remedy applies to, relative to the object that reports the reason.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Target {
    /// The reporting object.
    This,
    /// Its SnapshotPolicy.
    Policy,
    /// Its Repository or ClusterRepository.
    Repository,
    /// The object whose spec configures its Jobs.
    JobSettings,
}

/// What a user does about a reason. `kubectl holdfast doctor` turns it into commands.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Remedy {
    /// No command applies. The message and the meaning say what to do, if anything.
    NoCommand,
    /// Edit the target as the text says.
    Edit(Target, &'static str),
    /// Run commands that delete no data, each with a note that may be empty. `{this}`, `{name}`, `{policy}`, `{repository}` and
    /// `{namespace}` stand for the reporting object and the objects that it refers to. `{scope}` is `-n NAMESPACE`, or `-A` for
    /// a cluster-scoped object.
    Run(&'static [(&'static str, &'static str)]),
    /// The cause is uncertain, so apply `inspect`, which changes nothing, before `repair`.
    InspectFirst {
        inspect: &'static Remedy,
        repair: &'static Remedy,
    },
    /// Correct the spec, or replace the object if its spec is immutable.
    FixSpec,
    /// Resume whichever object is suspended.
    Resume,
    /// Take a new backup.
    NewBackup,
    /// Restore into a new PVC.
    NewRestore,
    /// Restore into a new PVC, as root.
    NewPrivilegedRestore,
    /// Read the log of the failed operation, and run it again.
    ReadLogs,
    /// Read the operator's log.
    ReadOperatorLogs,
    /// Request a repository scan.
    Scan,
    /// Create a referenced Secret.
    CreateSecret,
    /// Add a key to a referenced Secret.
    AddSecretKey,
    /// Recreate the repository's password Secret, which may be immutable, with the correct password.
    ReplacePassword,
    /// Correct the Secret with the storage credentials, or the permissions on the storage.
    EditCredentials,
    /// Let the operator access a referenced Secret.
    AllowSecret,
    /// Create the ConfigMap with the CA bundle.
    CreateCaBundle,
    /// Set the missing opt-in for credential projection.
    AllowProjection,
    /// Enable hooks or the web UI in the Helm release.
    EnableFeature,
    /// Run one current version of all images.
    Upgrade,
    /// Correct the location or allow creating the repository. If it was emptied, start again.
    CreateRepository,
    /// Back up and verify again. If damage remains, start a new repository.
    RepairDamage,
    /// Set the reclaim policy of the repository's volume to Retain.
    RetainVolume,
    /// Enable the repository's maintenance.
    EnableMaintenance,
    /// Take over the maintenance from another client.
    ForceTakeover,
    /// Back up the live volume instead of a copy.
    ReadLiveVolume,
    /// Delete the object that has the needed name.
    FreeName,
    /// Refer to a repository that the namespace may use, or allow the namespace.
    FixRepositoryRef,
    /// Keep only one Maintenance.
    RemoveMaintenance,
    /// Delete the Restore, or let its namespace read the backups of another.
    DecideRestoreAccess,
    /// Allow root in the namespace, and back up as root.
    BackUpAsRoot,
    /// Remove the privileges, or allow them in the namespace.
    DecidePrivileges,
    /// Return to the previous identity, or approve the new one.
    DecideIdentity,
    /// Correct the policy's identity, or let the Restore skip the backups.
    DecideSkippedBackups,
    /// Undelete or approve held deletions.
    DecideDeletions,
    /// Scan again, or accept the incomplete journal.
    DecideJournal,
    /// Suspend the replication, or approve removing the copies.
    DecideReplication,
    /// Review and resume paused deletions.
    ResumeDeletions,
}

impl Reason {
    /// The reason with this name, or `None` if another version or another program wrote the name.
    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|reason| reason.as_str() == name)
    }

    /// The meaning as plain text, for a condition that has no details to add.
    #[must_use]
    pub fn message(self) -> String {
        self.meaning().replace('`', "")
    }
}

impl std::fmt::Display for Reason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.pad(self.as_str())
    }
}

impl PartialEq<Reason> for String {
    fn eq(&self, reason: &Reason) -> bool {
        self == reason.as_str()
    }
}

/// Defines an enum of causes that a decision distinguishes, and the [`Reason`] that reports each one. A last variant
/// after `..` wraps a reason that other code chose.
#[macro_export]
macro_rules! causes {
    ($(#[$doc:meta])* $name:ident {
        $($(#[$variant_doc:meta])* $variant:ident => $reason:ident,)*
        $(.. $(#[$other_doc:meta])* $other:ident,)?
    }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $(#[doc = concat!("Reported as `", stringify!($reason), "`.")] $(#[$variant_doc])* $variant,)*
            $($(#[$other_doc])* $other($crate::reasons::Reason),)?
        }

        impl $name {
            /// Every variant that wraps no reason.
            pub const ALL: &'static [Self] = &[$(Self::$variant),*];

            /// The reason in conditions, events and metrics.
            #[must_use]
            pub const fn reason(self) -> $crate::reasons::Reason {
                match self {
                    $(Self::$variant => $crate::reasons::Reason::$reason,)*
                    $(Self::$other(reason) => reason,)?
                }
            }
        }

        impl From<$name> for $crate::reasons::Reason {
            fn from(cause: $name) -> Self {
                cause.reason()
            }
        }
    };
}
