//! Cozystack's backup strategy resources (`strategy.backups.cozystack.io/v1alpha1`), one kind per backup
//! driver.
//!
//! Holdfast reads only their metadata: the [`crate::names::CAPABILITIES`] annotation declares how the driver
//! reports sizes and deletes data.

use crate::backups::FreeForm;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Observed state of a strategy.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct StrategyStatus {
    /// Latest observations of the object's state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}

macro_rules! strategy {
    ($(#[$doc:meta])* $spec:ident, $kind:literal, $plural:literal) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
        #[kube(
            group = "strategy.backups.cozystack.io",
            version = "v1alpha1",
            kind = $kind,
            plural = $plural,
            status = "StrategyStatus",
            derive = "PartialEq"
        )]
        pub struct $spec {
            /// Driver-specific template.
            #[serde(default, skip_serializing_if = "Option::is_none")]
            pub template: Option<FreeForm>,
        }
    };
}

strategy! {
    /// Backs up ClickHouse with a pod.
    AltinitySpec, "Altinity", "altinities"
}
strategy! {
    /// Backs up PostgreSQL with CloudNativePG.
    CnpgSpec, "CNPG", "cnpgs"
}
strategy! {
    /// Backs up etcd.
    EtcdSpec, "Etcd", "etcds"
}
strategy! {
    /// Backs up FoundationDB.
    FoundationDbSpec, "FoundationDB", "foundationdbs"
}
strategy! {
    /// Backs up an application with a user-defined pod.
    JobSpec, "Job", "jobs"
}
strategy! {
    /// Backs up MariaDB with the MariaDB operator.
    MariaDbSpec, "MariaDB", "mariadbs"
}
strategy! {
    /// Backs up MongoDB with the Percona operator.
    MongoDbSpec, "MongoDB", "mongodbs"
}
strategy! {
    /// Backs up volumes with Velero.
    VeleroSpec, "Velero", "veleroes"
}

/// Kinds and plurals of all strategies, in the order of the docs.
pub const KINDS: [(&str, &str); 8] = [
    ("Altinity", "altinities"),
    ("CNPG", "cnpgs"),
    ("Etcd", "etcds"),
    ("FoundationDB", "foundationdbs"),
    ("Job", "jobs"),
    ("MariaDB", "mariadbs"),
    ("MongoDB", "mongodbs"),
    ("Velero", "veleroes"),
];
