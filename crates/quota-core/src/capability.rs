//! Describes how each Cozystack backup driver treats stored data, such as whether deleting a Backup deletes
//! it.
//!
//! Capabilities come from a built-in table, and an administrator can override them with an annotation on the
//! strategy object (`docs/design/quota.md#driver-capabilities`). An invalid annotation is ignored as a whole.
//! Unknown drivers get conservative values that never free quota.

use super::string_enum;
use serde_json::Value;

string_enum! {
    /// The effect of deleting a Backup on the stored data.
    Deletion {
        /// The data is kept.
        None => "none",
        /// The driver deletes its own Kubernetes object and keeps the data.
        RecordOnly => "recordOnly",
        /// The driver requests a deletion, which may fail.
        Requested => "requested",
        /// The data is deleted, and its absence is verified.
        Confirmed => "confirmed",
        /// Treated as `none`.
        Unknown => "unknown",
    }
}
string_enum! {
    /// The source of artifact sizes.
    SizeReport {
        /// No size is reported.
        None => "none",
        /// The driver, in the Backup's status or in Velero's DataUploads.
        Driver => "driver",
        /// A measurement of the storage.
        Measured => "measured",
        /// Treated as `none`.
        Unknown => "unknown",
    }
}
string_enum! {
    /// Whether the driver prunes old data by itself while the Backup object remains.
    Pruning {
        /// The driver never prunes.
        None => "none",
        /// The driver prunes on its own schedule.
        Driver => "driver",
        /// The driver prunes during the next backup.
        DriverOnNextRun => "driverOnNextRun",
        /// Data expires after a TTL set at creation.
        Ttl => "ttl",
        /// Not declared.
        Unknown => "unknown",
    }
}
string_enum! {
    /// Whether each Backup has an artifact of its own.
    IdentityKind {
        /// One artifact per Backup.
        Unique => "unique",
        /// Several Backups may reference the same artifact.
        Shared => "shared",
        /// Not declared.
        Unknown => "unknown",
    }
}
string_enum! {
    /// Whether artifacts can be listed.
    Enumerable {
        /// Artifacts cannot be listed.
        No => "no",
        /// By listing the store.
        Listing => "listing",
        /// Through custom resources of the driver's operator.
        OperatorCr => "operatorCR",
        /// Treated as `no`.
        Unknown => "unknown",
    }
}

/// How a backup driver treats stored data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Capabilities {
    /// The effect of deleting a Backup on the stored data.
    pub deletion: Deletion,
    /// The source of artifact sizes.
    pub size: SizeReport,
    /// Whether the driver deletes artifacts by itself.
    pub pruning: Pruning,
    /// Whether each Backup has an artifact of its own.
    pub identity: IdentityKind,
    /// Whether the artifact keeps growing after the Backup is Ready.
    pub grows_after_ready: bool,
    /// Whether artifacts can be listed.
    pub enumerable: Enumerable,
}

/// Capabilities assumed for an unknown driver.
pub const CONSERVATIVE: Capabilities = Capabilities {
    deletion: Deletion::Unknown,
    size: SizeReport::Unknown,
    pruning: Pruning::Unknown,
    identity: IdentityKind::Unknown,
    grows_after_ready: true,
    enumerable: Enumerable::Unknown,
};

string_enum! {
    /// The origin of a set of capabilities.
    DeclaredBy {
        /// The built-in table, [`KNOWN_DRIVERS`].
        BuiltIn => "builtIn",
        /// The annotation on the strategy.
        Annotation => "annotation",
        /// No source describes the driver, so [`CONSERVATIVE`] applies.
        Unknown => "unknown",
        /// The record's status was never written. [`CONSERVATIVE`] applies until a Backup is observed again.
        Unwritten => "unwritten",
    }
}

/// The capabilities in effect for a strategy, with their origin.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EffectiveCapabilities {
    /// How the driver treats stored data.
    pub capabilities: Capabilities,
    /// The origin of the value.
    pub from: DeclaredBy,
}

/// One row of the built-in table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BuiltIn {
    /// Kind of the strategy.
    pub kind: &'static str,
    /// How the driver treats stored data.
    pub capabilities: Capabilities,
    /// Seconds after its start at which Cozystack times out a run; `None` if there is no timeout.
    pub deadline_seconds: Option<i64>,
    /// The driver behaviour that justifies this row.
    pub evidence: &'static str,
}

/// Drivers that write one object per run and delete it with a best-effort Job.
const CLEANUP_JOB: Capabilities = Capabilities {
    deletion: Deletion::Requested,
    size: SizeReport::None,
    pruning: Pruning::None,
    identity: IdentityKind::Unique,
    grows_after_ready: false,
    enumerable: Enumerable::Listing,
};

/// The drivers in Cozystack's strategy API group.
pub const KNOWN_DRIVERS: &[BuiltIn] = &[
    BuiltIn {
        kind: "Altinity",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::None,
            identity: IdentityKind::Unknown,
            grows_after_ready: false,
            enumerable: Enumerable::Listing,
        },
        deadline_seconds: None,
        evidence: "the Altinity driver keeps the data when a Backup is deleted; the archive name is \
            generated in the pod and never recorded; nothing is pruned",
    },
    BuiltIn {
        kind: "CNPG",
        capabilities: Capabilities {
            deletion: Deletion::RecordOnly,
            size: SizeReport::None,
            pruning: Pruning::Driver,
            identity: IdentityKind::Unique,
            grows_after_ready: true,
            enumerable: Enumerable::OperatorCr,
        },
        deadline_seconds: Some(30 * 60),
        evidence: "the CNPG driver deletes only its own Backup object when a Backup is deleted; base \
            backups and WAL stay until the retention window prunes them; WAL archiving is continuous",
    },
    BuiltIn {
        kind: "Etcd",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::Driver,
            pruning: Pruning::None,
            identity: IdentityKind::Unique,
            grows_after_ready: false,
            enumerable: Enumerable::Listing,
        },
        deadline_seconds: Some(20 * 60),
        evidence: "the Etcd driver keeps the data when a Backup is deleted; its agent reports size and \
            checksum; nothing is pruned",
    },
    BuiltIn {
        kind: "FoundationDB",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::None,
            identity: IdentityKind::Unknown,
            grows_after_ready: true,
            enumerable: Enumerable::No,
        },
        deadline_seconds: Some(45 * 60),
        evidence: "the FoundationDB driver keeps the data when a Backup is deleted; its agent streams \
            continuously; each run starts a new stream, unless the strategy sets a fixed backup name",
    },
    BuiltIn {
        kind: "Job",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::Unknown,
            identity: IdentityKind::Unknown,
            grows_after_ready: false,
            enumerable: Enumerable::No,
        },
        deadline_seconds: None,
        evidence: "the Job driver keeps the data when a Backup is deleted; the backup script's output is \
            not recorded, nor whether it overwrites earlier output",
    },
    BuiltIn {
        kind: "MariaDB",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::DriverOnNextRun,
            identity: IdentityKind::Unique,
            grows_after_ready: false,
            enumerable: Enumerable::Listing,
        },
        deadline_seconds: Some(30 * 60),
        evidence: "the MariaDB driver keeps the data when a Backup is deleted; its next backup run prunes \
            old files by age (default 30 days); each run writes one file, whose name is not recorded",
    },
    BuiltIn {
        kind: "MongoDB",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::None,
            identity: IdentityKind::Unique,
            grows_after_ready: true,
            enumerable: Enumerable::OperatorCr,
        },
        deadline_seconds: Some(30 * 60),
        evidence: "the MongoDB driver keeps the data when a Backup is deleted; on-demand backups are never \
            pruned; oplog archiving is continuous",
    },
    BuiltIn {
        kind: "Velero",
        capabilities: Capabilities {
            deletion: Deletion::Requested,
            size: SizeReport::Driver,
            pruning: Pruning::Ttl,
            identity: IdentityKind::Unique,
            grows_after_ready: false,
            enumerable: Enumerable::OperatorCr,
        },
        deadline_seconds: None,
        evidence: "when a Backup is deleted, the Velero driver creates a DeleteBackupRequest, which may \
            fail permanently; a shared repository frees space only during later maintenance; DataUploads \
            report sizes",
    },
    BuiltIn {
        kind: "Kafka",
        capabilities: CLEANUP_JOB,
        deadline_seconds: None,
        evidence: "the backup driver writes one bucket object per backup; deleting a Backup runs a cleanup \
            Job, which can be skipped",
    },
    BuiltIn {
        kind: "Rabbitmq",
        capabilities: CLEANUP_JOB,
        deadline_seconds: None,
        evidence: "the backup driver writes one bucket object per backup; deleting a Backup runs a cleanup \
            Job, which can be skipped",
    },
    BuiltIn {
        kind: "Redis",
        capabilities: CLEANUP_JOB,
        deadline_seconds: None,
        evidence: "the backup driver writes one bucket object per backup; deleting a Backup runs a cleanup \
            Job, which can be skipped",
    },
    BuiltIn {
        kind: "Bucket",
        capabilities: Capabilities {
            deletion: Deletion::None,
            size: SizeReport::None,
            pruning: Pruning::None,
            identity: IdentityKind::Unknown,
            grows_after_ready: true,
            enumerable: Enumerable::No,
        },
        deadline_seconds: None,
        evidence: "the Bucket driver keeps the data when a Backup is deleted",
    },
];

/// Looks up a known driver. Kinds outside Cozystack's strategy group never match.
#[must_use]
pub fn built_in(cozystack_group: &str, group: &str, kind: &str) -> Option<&'static BuiltIn> {
    if group != cozystack_group {
        return None;
    }
    KNOWN_DRIVERS.iter().find(|row| row.kind == kind)
}

/// Why a capabilities annotation is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DeclarationError {
    /// Not JSON, or not an object.
    #[error("the annotation must be a JSON object such as {{\"deletion\":\"none\"}}: {0}")]
    NotAnObject(String),
    /// An unknown field, rejected so that a typo is not silently ignored.
    #[error(
        "unknown field {0}: valid fields are deletion, size, pruning, identity, growsAfterReady, enumerable"
    )]
    UnknownField(String),
    /// A field has an unknown value or the wrong type.
    #[error("{field} cannot be {value}: valid values are {expected}")]
    BadValue {
        /// Name of the field.
        field: &'static str,
        /// The invalid value, as JSON.
        value: String,
        /// The valid values, comma-separated.
        expected: String,
    },
}

/// Parses a capabilities annotation. Omitted fields keep their value from `base`. Fails at the first invalid
/// field.
pub fn declared(text: &str, base: Capabilities) -> Result<Capabilities, DeclarationError> {
    let value: Value =
        serde_json::from_str(text).map_err(|error| DeclarationError::NotAnObject(error.to_string()))?;
    let Value::Object(fields) = value else {
        return Err(DeclarationError::NotAnObject(
            "found another JSON type".to_owned(),
        ));
    };
    let mut all = base;
    for (field, value) in &fields {
        match field.as_str() {
            "deletion" => all.deletion = parse_field("deletion", value, Deletion::ALL, Deletion::as_str)?,
            "size" => all.size = parse_field("size", value, SizeReport::ALL, SizeReport::as_str)?,
            "pruning" => all.pruning = parse_field("pruning", value, Pruning::ALL, Pruning::as_str)?,
            "identity" => {
                all.identity = parse_field("identity", value, IdentityKind::ALL, IdentityKind::as_str)?
            }
            "enumerable" => {
                all.enumerable = parse_field("enumerable", value, Enumerable::ALL, Enumerable::as_str)?
            }
            "growsAfterReady" => {
                all.grows_after_ready = value.as_bool().ok_or_else(|| DeclarationError::BadValue {
                    field: "growsAfterReady",
                    value: value.to_string(),
                    expected: "true, false".to_owned(),
                })?;
            }
            other => return Err(DeclarationError::UnknownField(other.to_owned())),
        }
    }
    Ok(all)
}

fn parse_field<T: Copy>(
    field: &'static str,
    value: &Value,
    all: &[T],
    as_str: fn(T) -> &'static str,
) -> Result<T, DeclarationError> {
    value
        .as_str()
        .and_then(|text| all.iter().copied().find(|variant| as_str(*variant) == text))
        .ok_or_else(|| DeclarationError::BadValue {
            field,
            value: value.to_string(),
            expected: all
                .iter()
                .map(|variant| as_str(*variant))
                .collect::<Vec<_>>()
                .join(", "),
        })
}

/// Resolves a strategy's capabilities from the annotation, then the built-in table, then the conservative
/// defaults. An invalid annotation is ignored and its error is returned alongside.
#[must_use]
pub fn effective(
    cozystack_group: &str,
    group: &str,
    kind: &str,
    annotation: Option<&str>,
) -> (EffectiveCapabilities, Option<DeclarationError>) {
    let base = match built_in(cozystack_group, group, kind) {
        Some(row) => EffectiveCapabilities {
            capabilities: row.capabilities,
            from: DeclaredBy::BuiltIn,
        },
        None => EffectiveCapabilities {
            capabilities: CONSERVATIVE,
            from: DeclaredBy::Unknown,
        },
    };
    match annotation.map(|text| declared(text, base.capabilities)) {
        None => (base, None),
        Some(Ok(capabilities)) => (
            EffectiveCapabilities {
                capabilities,
                from: DeclaredBy::Annotation,
            },
            None,
        ),
        Some(Err(error)) => (base, Some(error)),
    }
}
