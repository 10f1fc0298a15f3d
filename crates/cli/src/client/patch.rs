//! Builds JSON merge patches from typed objects.
//!
//! A patch has only the fields that change, so it keeps the fields that this version of the plugin does not know.

use std::fmt::{self, Debug};

use holdfast_api::diff::merge_patch;
use kube::Api;
use kube::api::{ObjectMeta, Patch, PatchParams};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use crate::client::MANAGER;

/// Whether the API server stores a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestMode {
    /// The API server checks the permissions and runs admission, but stores nothing.
    DryRun,
    Persist,
}

impl RequestMode {
    pub fn is_dry_run(self) -> bool {
        self == Self::DryRun
    }
}

/// A JSON merge patch (RFC 7386) of an object. It is displayed as JSON, for `kubectl patch --type=merge -p`.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct MergePatch(Value);

impl MergePatch {
    /// The patch that turns the object `old` into `new`.
    pub fn between<K: Serialize>(old: &K, new: &K) -> Self {
        Self(merge_patch(old, new).unwrap_or_else(|| Map::new().into()))
    }

    /// The patch that has the effect of `change` on the object.
    pub fn of<K: Clone + Serialize>(object: &K, change: impl FnOnce(&mut K)) -> Self {
        let mut changed = object.clone();
        change(&mut changed);
        Self::between(object, &changed)
    }

    /// The patch that has the effect of `change` on an object with this spec.
    pub fn of_spec<S: Clone + Serialize>(spec: &S, change: impl FnOnce(&mut S)) -> Self {
        Self(json!({ "spec": Self::of(spec, change) }))
    }

    /// The patch that sets a boolean field of a spec, whatever its current value is.
    pub fn flag<S: Clone + Default + Serialize>(field: fn(&mut S) -> &mut bool, value: bool) -> Self {
        let mut opposite = S::default();
        *field(&mut opposite) = !value;
        Self::of_spec(&opposite, |spec| *field(spec) = value)
    }

    /// The patch that sets an annotation on an object of any kind.
    pub fn annotation(key: &str, value: impl ToString) -> Self {
        Self(Map::new().into()).with_metadata(ObjectMeta {
            annotations: Some([(key.to_owned(), value.to_string())].into()),
            ..ObjectMeta::default()
        })
    }

    /// Makes the request fail if another object has replaced the one with this UID.
    pub fn if_uid(self, uid: &str) -> Self {
        self.with_metadata(ObjectMeta {
            uid: Some(uid.to_owned()),
            ..ObjectMeta::default()
        })
    }

    /// Makes the request fail if the object has changed since it had this metadata.
    pub fn if_unchanged(self, metadata: &ObjectMeta) -> Self {
        self.with_metadata(ObjectMeta {
            resource_version: metadata.resource_version.clone(),
            ..ObjectMeta::default()
        })
    }

    /// Also turns a stored object into a new one with this name. Labels, annotations and owners are dropped, so that no
    /// approval is copied and no GitOps tool prunes the copy.
    pub fn into_copy_named(mut self, name: &str) -> Self {
        let dropped = [
            "annotations",
            "labels",
            "ownerReferences",
            "resourceVersion",
            "uid",
        ];
        let mut metadata: Map<_, _> = dropped
            .into_iter()
            .map(|field| (field.to_owned(), Value::Null))
            .collect();
        metadata.insert("name".to_owned(), name.into());

        self.0["metadata"] = metadata.into();
        self
    }

    fn with_metadata(mut self, metadata: ObjectMeta) -> Self {
        json_patch::merge(&mut self.0, &json!({ "metadata": metadata }));
        self
    }

    /// Whether the patch changes nothing.
    pub fn is_empty(&self) -> bool {
        self.0.as_object().is_some_and(Map::is_empty)
    }

    /// Applies the patch to an object in JSON.
    pub fn apply_to(&self, object: &mut Value) {
        json_patch::merge(object, &self.0);
    }

    /// Patches the object `name` and returns the result.
    pub async fn send<K>(&self, api: &Api<K>, name: &str, mode: RequestMode) -> Result<K, kube::Error>
    where
        K: Clone + Debug + DeserializeOwned,
    {
        let params = PatchParams {
            dry_run: mode.is_dry_run(),
            field_manager: Some(MANAGER.to_owned()),
            ..PatchParams::default()
        };
        api.patch(name, &params, &Patch::Merge(self)).await
    }
}

impl fmt::Display for MergePatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_api::{SnapshotPolicy, SnapshotScheduleSpec};

    #[test]
    fn patch_keeps_the_fields_and_values_of_a_newer_release() {
        let spec = |retention: Value| json!({ "sources": [], "copyMethod": "Newer", "newer": 1, "retention": retention });
        let mut stored = json!({ "metadata": {}, "spec": spec(json!({ "keepDaily": 7, "keepNewer": 2 })) });
        let policy: SnapshotPolicy = serde_json::from_value(stored.clone()).unwrap();
        let patch = MergePatch::of(&policy, |policy| {
            let retention = policy.spec.retention.get_or_insert_default();
            retention.keep_weekly = retention.keep_daily.take();
        });
        patch.apply_to(&mut stored);
        assert_eq!(stored["spec"], spec(json!({ "keepWeekly": 7, "keepNewer": 2 })));
    }

    #[test]
    fn flag_is_also_set_to_its_default_value() {
        let patch = MergePatch::flag(
            |spec: &mut SnapshotScheduleSpec| &mut spec.schedule.suspend,
            false,
        );
        assert_eq!(patch.to_string(), r#"{"spec":{"schedule":{"suspend":false}}}"#);
    }
}
