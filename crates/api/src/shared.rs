//! Field types shared by several resources: object references, deletion policies, label selectors and
//! durations.

use holdfast_core::schedule::{ScheduleError, Timetable};
use jiff::SignedDuration;
use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use serde_with::skip_serializing_none;
use std::collections::BTreeMap;

/// The value of a field listed in [`crate::unsupported`]. The field stays in the schema so that the API
/// server rejects it instead of silently pruning it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct UnsupportedValue(pub serde_json::Value);

impl JsonSchema for UnsupportedValue {
    fn schema_name() -> std::borrow::Cow<'static, str> {
        "NotYet".into()
    }

    fn inline_schema() -> bool {
        true
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "x-kubernetes-preserve-unknown-fields": true })
    }
}

/// Effect of deleting a Snapshot object on its data. Delete (default) removes the data, subject to deletion
/// protection. Retain keeps it. Orphan keeps it without contacting the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum DeletionPolicy {
    /// Delete the backup from the repository, subject to deletion protection.
    #[default]
    Delete,
    /// The backup stays in the repository.
    Retain,
    /// The backup stays, and the repository is not contacted.
    Orphan,
    /// A value from a newer release. The deletion waits.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Effect of deleting a Snapshot's owner on the data. Retain (default) keeps it. Delete allows deleting it,
/// subject to deletion protection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum CascadePolicy {
    /// Keep the data and emit a Warning event.
    #[default]
    Retain,
    /// Allow deleting the data, subject to deletion protection.
    Delete,
    /// A value from a newer release. The data is kept.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Effect of deleting a namespace on its Snapshots' data (`docs/design/deletion.md#deletion-rules`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub enum NamespaceDeletePolicy {
    /// The data is kept.
    #[default]
    Orphan,
    /// Allow deleting the data, subject to deletion protection.
    Delete,
    /// A value from a newer release. The data is kept.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// Whether a SnapshotPolicy adopts discovered backups with its identity and applies retention to them. The
/// policy's setting overrides the repository's. Defaults to Adopt.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum AdoptionMode {
    /// Manage matching backups as the policy's own.
    Adopt,
    /// Leave matching backups as discovered.
    Ignore,
    /// A value from a newer release. Nothing is adopted.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

/// How the Snapshot was created.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Origin {
    /// Created by a SnapshotSchedule.
    Scheduled,
    /// Created by a user.
    Manual,
    /// Found in the repository by the catalog.
    Discovered,
    /// Discovered, then adopted by a SnapshotPolicy.
    Adopted,
    /// A copy made by a replication.
    Replicated,
    /// Written by a newer version: forces Retain.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl Origin {
    /// The value used in the origin label and in status.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Origin::Scheduled => "scheduled",
            Origin::Manual => "manual",
            Origin::Discovered => "discovered",
            Origin::Adopted => "adopted",
            Origin::Replicated => "replicated",
            Origin::Unknown => "unknown",
        }
    }

    /// Reads a label's value; anything else is [`Origin::Unknown`].
    #[must_use]
    pub fn parse(text: &str) -> Self {
        match text {
            "scheduled" => Origin::Scheduled,
            "manual" => Origin::Manual,
            "discovered" => Origin::Discovered,
            "adopted" => Origin::Adopted,
            "replicated" => Origin::Replicated,
            _ => Origin::Unknown,
        }
    }
}

/// Which of the two repository kinds a reference names.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema,
)]
pub enum RepositoryKind {
    /// Namespaced.
    #[default]
    Repository,
    /// Cluster-scoped.
    ClusterRepository,
    /// Written by a newer version.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl RepositoryKind {
    /// The kind as written in manifests.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            RepositoryKind::Repository => "Repository",
            RepositoryKind::ClusterRepository => "ClusterRepository",
            RepositoryKind::Unknown => "Unknown",
        }
    }
}

/// Reference to a repository object.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct RepositoryRef {
    /// Repository (default) or ClusterRepository.
    #[serde(default)]
    pub kind: RepositoryKind,
    /// Name of the repository.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the Repository. Defaults to this object's namespace. Not allowed for a ClusterRepository.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// Whether the Jobs of a SnapshotPolicy or Restore use credential projection (`docs/movers.md`).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct ProjectionUse {
    /// If true, Jobs wait until the ClusterRepository and the Helm chart allow the copies. If false, Jobs read the
    /// namespace's own Secrets.
    #[serde(default)]
    pub enabled: bool,
}

/// Reference to an object in the same namespace.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LocalRef {
    /// Name of the referent.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
}

/// Reference to a SnapshotPolicy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PolicyRef {
    /// Name of the SnapshotPolicy.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// If set, must equal this object's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
}

/// Default key of a CA bundle.
pub(crate) fn ca_key() -> String {
    "ca.crt".to_owned()
}

/// Reference to one key of a Secret.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SecretKeyRef {
    /// The Secret's name.
    #[schemars(length(min = 1, max = 253))]
    pub name: String,
    /// Namespace of the Secret. ClusterRepository only. Defaults to the operator's namespace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(length(max = 63))]
    pub namespace: Option<String>,
    /// The key that holds the password.
    #[serde(default = "password_key")]
    #[schemars(length(min = 1, max = 253))]
    pub key: String,
}

impl Default for SecretKeyRef {
    /// The defaults of the CRD, without a name.
    fn default() -> Self {
        Self {
            name: String::new(),
            namespace: None,
            key: password_key(),
        }
    }
}

pub(crate) fn default_true() -> bool {
    true
}

fn password_key() -> String {
    crate::names::PASSWORD_KEY.to_owned()
}

/// A label selector with the size bounds that CEL cost estimation needs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LabelSelector {
    /// Labels that must all match.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub match_labels: BTreeMap<String, String>,
    /// Requirements that must all be met.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 32))]
    pub match_expressions: Vec<LabelRequirement>,
}

/// A requirement on one label.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LabelRequirement {
    /// Label key.
    #[schemars(length(min = 1, max = 317))]
    pub key: String,
    /// Relationship of the label to `values`.
    pub operator: LabelOperator,
    /// Required for In and NotIn; otherwise must be empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[schemars(length(max = 64), inner(length(max = 63)))]
    pub values: Vec<String>,
}

/// How a label is compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum LabelOperator {
    /// The label has one of the values.
    In,
    /// The label is missing or has none of the values.
    NotIn,
    /// The label is present.
    Exists,
    /// The label is missing.
    DoesNotExist,
    /// Written by a newer version: selects nothing.
    #[serde(other)]
    #[schemars(skip)]
    Unknown,
}

impl LabelRequirement {
    fn is_met_by(&self, labels: &BTreeMap<String, String>) -> bool {
        let value = labels.get(&self.key);
        match self.operator {
            LabelOperator::In => value.is_some_and(|value| self.values.contains(value)),
            LabelOperator::NotIn => value.is_none_or(|value| !self.values.contains(value)),
            LabelOperator::Exists => value.is_some(),
            LabelOperator::DoesNotExist => value.is_none(),
            LabelOperator::Unknown => false,
        }
    }
}

impl LabelSelector {
    /// Whether `labels` match. An empty selector matches everything, and an invalid selector nothing.
    #[must_use]
    pub fn selects(&self, labels: &BTreeMap<String, String>) -> bool {
        let Self {
            match_labels,
            match_expressions,
        } = self;

        // A conversion to the `Selector` of kube-rs would copy up to 2,048 values for each object.
        match_labels
            .iter()
            .all(|(key, value)| labels.get(key) == Some(value))
            && match_expressions.iter().all(|rule| rule.is_met_by(labels))
    }
}

/// Identity of a backup's source as the repository records it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct Identity {
    /// Username recorded with the backup, usually the policy name.
    pub username: String,
    /// Hostname recorded with the backup, usually the namespace.
    pub hostname: String,
    /// Source path recorded with the backup, such as `/pvc/data`.
    #[serde(default)]
    pub source_path: String,
}

/// Parses a duration in whole `h`, `m` and `s` units, such as `1h30m`. Returns `None` if malformed or too
/// large.
#[must_use]
pub fn duration(text: &str) -> Option<SignedDuration> {
    let mut total = 0i64;
    let mut number = String::new();
    for c in text.chars() {
        if c.is_ascii_digit() {
            number.push(c);
            continue;
        }

        let unit = match c {
            's' => 1,
            'm' => 60,
            'h' => 3600,
            _ => return None,
        };
        total = total.checked_add(number.parse::<i64>().ok()?.checked_mul(unit)?)?;
        number.clear();
    }

    (number.is_empty() && !text.is_empty()).then(|| SignedDuration::from_secs(total))
}

/// The seed of `H` and the jitter in an object's schedules. It omits the UID, so that re-creating the object moves no run.
#[must_use]
pub fn schedule_seed<K: kube::Resource<DynamicType = ()>>(object: &K) -> String {
    let metadata = object.meta();
    let namespace = metadata.namespace.as_deref().unwrap_or_default();
    let name = metadata.name.as_deref().unwrap_or_default();

    // The digest spreads names that differ in only one character.
    holdfast_core::hash::hex_digest_of([&*K::kind(&()), namespace, name], 16)
}

/// Parses the `cron`, `timezone` and `jitter` fields of a schedule. `seed` is the object's [`schedule_seed`].
///
/// # Errors
/// If the cron expression or time zone is invalid, or `jitter` is not a [`duration`] of at most 24 hours.
pub fn timetable(
    cron: &str,
    timezone: Option<&str>,
    jitter: Option<&str>,
    seed: &str,
) -> Result<Timetable, ScheduleError> {
    let jitter = match jitter {
        Some(text) => duration(text).ok_or(ScheduleError::Jitter)?,
        None => SignedDuration::ZERO,
    };
    Timetable::new(cron, timezone, jitter, seed)
}

/// A cron schedule. Time zone and jitter default to the repository's `scheduleDefaults`.
#[skip_serializing_none]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct PeriodicSchedule {
    /// Five-field cron expression, or a macro such as `@daily`. `H` is a stable value derived from the namespace and name.
    #[schemars(length(min = 1, max = 128))]
    pub cron: String,
    /// Maximum delay added to each run, such as `5m`. At most 24h.
    #[schemars(length(max = 32))]
    pub jitter: Option<String>,
    /// IANA time zone.
    #[schemars(length(max = 64))]
    pub timezone: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn selector_follows_kubernetes_semantics() {
        let labels = |pairs: &[(&str, &str)]| -> BTreeMap<String, String> {
            pairs
                .iter()
                .map(|(k, v)| ((*k).to_owned(), (*v).to_owned()))
                .collect()
        };
        let selects = |selector: serde_json::Value, pairs: &[(&str, &str)]| {
            let selector: LabelSelector = serde_json::from_value(selector).expect("decodes");
            selector.selects(&labels(pairs))
        };
        let expression = |operator: &str, values: serde_json::Value| json!({ "matchExpressions": [{ "key": "tier", "operator": operator, "values": values }] });
        assert!(selects(json!({}), &[]));
        assert!(selects(
            json!({ "matchLabels": { "a": "b" } }),
            &[("a", "b"), ("c", "d")]
        ));
        assert!(!selects(json!({ "matchLabels": { "a": "b" } }), &[("a", "c")]));
        for (operator, values, gold, iron, none) in [
            ("In", json!(["gold", "silver"]), true, false, false),
            ("NotIn", json!(["gold"]), false, true, true),
            ("Exists", json!([]), true, true, false),
            ("DoesNotExist", json!([]), false, false, true),
            ("Near", json!(["gold"]), false, false, false),
        ] {
            let matches = |pairs: &[(&str, &str)]| selects(expression(operator, values.clone()), pairs);
            assert_eq!(
                (
                    matches(&[("tier", "gold")]),
                    matches(&[("tier", "iron")]),
                    matches(&[])
                ),
                (gold, iron, none),
                "{operator}"
            );
        }
    }

    #[test]
    fn durations_are_parsed() {
        assert_eq!(duration("90s"), Some(SignedDuration::from_secs(90)));
        assert_eq!(duration("1h30m"), Some(SignedDuration::from_secs(5400)));
        assert_eq!(duration("5"), None);
        assert_eq!(duration(""), None);
        assert_eq!(duration("5d"), None);
    }
}
