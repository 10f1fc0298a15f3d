//! The table of Cozystack's backup drivers, and the annotation that overrides a driver's capabilities.
//!
//! Usage is correct without the table, because listings decide what is stored. The table only lets some charges end
//! sooner, and selects the applications that may back up above their limit in order to prune.

use super::identity::StrategyKind;
pub use holdfast_api::ledger::Capabilities;
use holdfast_api::names::STRATEGY_GROUP;
use std::collections::BTreeMap;
use std::fmt;

/// The strategy kind of the FoundationDB driver.
pub const FOUNDATIONDB: &str = "FoundationDB";
/// The strategy kind of the MariaDB driver.
pub const MARIADB: &str = "MariaDB";
/// The strategy kind of the driver that takes local snapshots of a VM.
const SNAPSHOT: &str = "Snapshot";
/// The strategy kind of the Velero driver.
pub const VELERO: &str = "Velero";

/// A Kubernetes API resource. Displays as `PLURAL.GROUP`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resource {
    pub group: &'static str,
    pub version: &'static str,
    pub plural: &'static str,
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}", self.plural, self.group)
    }
}

const fn resource(group: &'static str, version: &'static str, plural: &'static str) -> Resource {
    Resource {
        group,
        version,
        plural,
    }
}

/// The resource of drivers that run a Job. The Job is deleted together with its BackupJob.
pub const JOBS: Resource = resource("batch", "v1", "jobs");
/// Velero's Backups, which are in Velero's namespace rather than the BackupJob's.
pub const VELERO_BACKUPS: Resource = resource("velero.io", "v1", "backups");

/// A driver in Cozystack's strategy API group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KnownDriver {
    /// Kind of the strategy.
    pub kind: &'static str,
    /// How the driver treats stored data.
    pub capabilities: Capabilities,
    /// Minutes after its start at which Cozystack fails a run; `None` if a run that is writing data can have no timeout.
    pub deadline_minutes: Option<i64>,
    /// The object that Cozystack creates to perform a run. It carries the BackupJob's name in a label.
    pub resource: Resource,
}

const KEEPS: Capabilities = Capabilities {
    deletes_data: false,
    prunes_after_backup: false,
};
const DELETES: Capabilities = Capabilities {
    deletes_data: true,
    ..KEEPS
};
const PRUNES: Capabilities = Capabilities {
    prunes_after_backup: true,
    ..KEEPS
};

const fn driver(
    kind: &'static str,
    capabilities: Capabilities,
    deadline_minutes: Option<i64>,
    resource: Resource,
) -> KnownDriver {
    KnownDriver {
        kind,
        capabilities,
        deadline_minutes,
        resource,
    }
}

/// The known drivers, from Cozystack's `internal/backupcontroller`. Altinity and MongoDB delete data only with
/// `useSystemBucket`. The Kubernetes driver also runs a Job, whose dump is charged through its directory.
#[rustfmt::skip]
pub const KNOWN_DRIVERS: &[KnownDriver] = &[
    driver("Altinity", KEEPS, None, JOBS),
    driver("CNPG", PRUNES, None, resource("postgresql.cnpg.io", "v1", "backups")),
    driver("Etcd", KEEPS, Some(20), resource("etcd-operator.cozystack.io", "v1alpha2", "etcdsnapshots")),
    driver(FOUNDATIONDB, KEEPS, Some(45), resource("apps.foundationdb.org", "v1beta2", "foundationdbbackups")),
    driver("Job", KEEPS, None, JOBS),
    driver("Kafka", DELETES, None, JOBS),
    driver("Kubernetes", DELETES, None, VELERO_BACKUPS),
    driver(MARIADB, Capabilities { deletes_data: true, ..PRUNES }, Some(30), resource("k8s.mariadb.com", "v1alpha1", "backups")),
    driver("MongoDB", KEEPS, None, resource("psmdb.percona.com", "v1", "perconaservermongodbbackups")),
    driver("Rabbitmq", DELETES, None, JOBS),
    driver("Redis", DELETES, None, JOBS),
    driver(SNAPSHOT, DELETES, None, resource("snapshot.storage.k8s.io", "v1", "volumesnapshots")),
    driver(VELERO, DELETES, None, VELERO_BACKUPS),
];

/// Looks up a known driver. Kinds outside Cozystack's strategy group never match.
#[must_use]
pub fn known(strategy: &StrategyKind) -> Option<&'static KnownDriver> {
    KNOWN_DRIVERS
        .iter()
        .find(|row| row.kind == strategy.kind && strategy.group == STRATEGY_GROUP)
}

/// Whether the driver's data is an object that its BackupJob and then its Backup owns, and that is deleted with them.
/// A missing URI does not show this: Altinity and Job have none either, and write to buckets.
#[must_use]
pub fn is_local(strategy: &StrategyKind) -> bool {
    known(strategy).is_some_and(|driver| driver.kind == SNAPSHOT)
}

/// Why a capabilities annotation is invalid.
#[derive(Debug, thiserror::Error)]
pub enum AnnotationError {
    #[error(r#"expected a JSON object of booleans, such as {{"deletesData":true}}: {0}"#)]
    Syntax(serde_json::Error),
    #[error("unknown field {0}: valid fields are deletesData and prunesAfterBackup")]
    UnknownField(String),
}

/// The capabilities that apply to a strategy.
#[derive(Debug)]
pub struct Effective {
    pub capabilities: Capabilities,
    /// Why the strategy's annotation was ignored, if it was.
    pub error: Option<AnnotationError>,
}

/// A strategy's capabilities: those of the table, or none for an unknown driver, with the fields that `annotation` sets.
/// An invalid annotation is ignored as a whole.
#[must_use]
pub fn effective(strategy: &StrategyKind, annotation: Option<&str>) -> Effective {
    let base = known(strategy).map_or(KEEPS, |row| row.capabilities);

    match annotation.map_or(Ok(base), |text| with_annotation(base, text)) {
        Ok(capabilities) => Effective {
            capabilities,
            error: None,
        },
        Err(error) => Effective {
            capabilities: base,
            error: Some(error),
        },
    }
}

fn with_annotation(mut capabilities: Capabilities, text: &str) -> Result<Capabilities, AnnotationError> {
    let fields: BTreeMap<String, bool> = serde_json::from_str(text).map_err(AnnotationError::Syntax)?;

    for (field, value) in fields {
        match field.as_str() {
            "deletesData" => capabilities.deletes_data = value,
            "prunesAfterBackup" => capabilities.prunes_after_backup = value,
            _ => return Err(AnnotationError::UnknownField(field)),
        }
    }

    Ok(capabilities)
}
