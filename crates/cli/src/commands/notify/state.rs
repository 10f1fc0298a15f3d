//! Stores which errors the webhook has received, in a ConfigMap that the chart creates.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Context as _, Result};
use holdfast_api::names::NOTIFY_CONFIG_MAP;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::ConfigMap;
use serde::{Deserialize, Serialize};

use super::check::ErrorKey;
use crate::client::connect::{Connection, scoped};
use crate::client::patch::{MergePatch, RequestMode};

const KEY: &str = "state";
const TIMEOUT: Duration = Duration::from_secs(30);

/// What the earlier runs have sent.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct State {
    /// The errors that were reported and are not resolved.
    pub errors: BTreeSet<ErrorKey>,
    /// The time of the last message; `None` before the first.
    pub sent_at: Option<Timestamp>,
}

impl State {
    /// Reads the state. Missing or invalid data counts as the state before the first run.
    ///
    /// # Errors
    /// If the ConfigMap does not exist or cannot be patched.
    pub async fn read(connection: &Connection) -> Result<Self> {
        // Unlike a GET, an empty patch also fails if the state could not be written after a delivery.
        let data = patch(connection, None).await?.data.unwrap_or_default();
        Ok(data
            .get(KEY)
            .and_then(|text| Some(holdfast_core::lenient::read(text, &["errors"], |_| true)?.0))
            .unwrap_or_default())
    }

    pub async fn write(&self, connection: &Connection) -> Result<()> {
        let data = [(KEY.to_owned(), serde_json::to_string(self)?)];
        patch(connection, Some(data.into())).await.map(drop)
    }
}

async fn patch(connection: &Connection, data: Option<BTreeMap<String, String>>) -> Result<ConfigMap> {
    let namespace = &connection.namespace;
    let api = scoped::<ConfigMap>(connection, Some(namespace));
    let patch = MergePatch::of(&ConfigMap::default(), |map| map.data = data);
    let response =
        tokio::time::timeout(TIMEOUT, patch.send(&api, NOTIFY_CONFIG_MAP, RequestMode::Persist)).await;
    let advice = || {
        format!(
            "cannot update ConfigMap {namespace}/{NOTIFY_CONFIG_MAP}; check that the chart has created it and that \
             the API server is reachable"
        )
    };
    response.with_context(advice)?.with_context(advice)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixtures::{assert_keeps, recorded};

    #[test]
    fn recorded_formats_keep_every_key() {
        for map in recorded("ConfigMap", NOTIFY_CONFIG_MAP) {
            let stored = map["data"][KEY].as_str().unwrap();
            let state: State = serde_json::from_str(stored).unwrap();
            assert_keeps(stored, &serde_json::json!(state));
            assert!(state.sent_at.is_some());
            assert!(state.errors.contains(&ErrorKey {
                namespace: Some("kopia".to_owned()),
                title: "SourceShrank: pvc/photos".to_owned(),
            }));
        }
    }
}
