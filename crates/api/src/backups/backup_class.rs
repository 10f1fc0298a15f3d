//! Cozystack's BackupClass resource, which selects a backup strategy for each application kind.

use super::TypedRef;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::CustomResource;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// BackupClass maps application kinds to backup strategies.
#[derive(Debug, Clone, PartialEq, Default, CustomResource, Serialize, Deserialize, JsonSchema)]
#[kube(
    group = "backups.cozystack.io",
    version = "v1alpha1",
    kind = "BackupClass",
    plural = "backupclasses",
    status = "BackupClassStatus",
    derive = "PartialEq"
)]
#[serde(rename_all = "camelCase")]
pub struct BackupClassSpec {
    /// Strategies by application kind. The first matching entry applies.
    #[serde(default)]
    pub strategies: Vec<BackupClassStrategy>,
}

impl BackupClassSpec {
    /// Returns the first strategy that matches the application's group and kind. Without a match, Cozystack
    /// fails the BackupJob permanently.
    #[must_use]
    pub fn strategy_for(&self, application: &TypedRef) -> Option<&TypedRef> {
        self.strategies
            .iter()
            .find(|entry| {
                entry.application.kind == application.kind
                    && entry.application.group() == application.application_group()
            })
            .map(|entry| &entry.strategy_ref)
    }
}

/// One entry of a BackupClass.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupClassStrategy {
    /// Strategy to use. Strategies in other API groups are handled by their own controllers.
    pub strategy_ref: TypedRef,
    /// Application kind that this entry applies to.
    pub application: ApplicationSelector,
    /// Parameters passed to the strategy's templates.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub parameters: BTreeMap<String, String>,
}

/// A kind of application.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ApplicationSelector {
    /// API group of the application. Defaults to `apps.cozystack.io`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api_group: Option<String>,
    /// Kind of the application.
    pub kind: String,
}

impl ApplicationSelector {
    fn group(&self) -> &str {
        match self.api_group.as_deref() {
            None | Some("") => crate::names::APPLICATION_GROUP,
            Some(group) => group,
        }
    }
}

/// Observed state of a BackupClass.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct BackupClassStatus {
    /// Latest observations of the object's state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub conditions: Vec<Condition>,
}
