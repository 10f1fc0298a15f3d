//! The snapshot tag that records which PVC a backup read, and as which user.
//!
//! The format is Kopiur's, with the additional key `pvc`. Any client of the repository can write the tag, so its values are untrusted.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const TAG: &str = "kopiur-meta";
const SCHEMA: u32 = 1;

/// The user and groups that a backup ran with.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct BackupUser {
    /// The container's `runAsUser`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub uid: Option<i32>,
    /// The container's `runAsGroup`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gid: Option<i32>,
    /// The pod's `fsGroup`, if configured.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub fs_group: Option<i32>,
}

/// The value of the tag.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupMetadata {
    schema: u32,
    /// The origin of `user`, which only Kopiur reads.
    #[serde(default)]
    src: String,
    /// The user and groups.
    #[serde(flatten)]
    pub user: BackupUser,
    /// Name of the source PVC.
    pub pvc: Option<String>,
}

impl BackupMetadata {
    /// Returns the tag's key and value. `inherited` means that `user` was copied from a workload.
    #[must_use]
    pub fn tag(pvc: &str, user: BackupUser, inherited: bool) -> (String, String) {
        let metadata = Self {
            schema: SCHEMA,
            src: if inherited { "inherited" } else { "explicit" }.to_owned(),
            user,
            pvc: Some(pvc.to_owned()),
        };
        (TAG.to_owned(), serde_json::json!(metadata).to_string())
    }

    /// Reads the tag. `None` if it is absent, malformed or of an unknown version.
    #[must_use]
    pub fn from_tags(tags: &BTreeMap<String, String>) -> Option<Self> {
        let metadata: Self = serde_json::from_str(tags.get(TAG)?).ok()?;
        let BackupUser { uid, gid, fs_group } = metadata.user;
        let valid = [uid, gid, fs_group].into_iter().flatten().all(|id| id >= 0);
        (valid && metadata.schema == SCHEMA).then_some(metadata)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_valid_tags_are_read() {
        let user = BackupUser {
            uid: Some(568),
            gid: None,
            fs_group: Some(5),
        };
        for (value, expected) in [
            (BackupMetadata::tag("data", user, true).1.as_str(), Some(user)),
            (r#"{"schema":1,"uid":568,"fsGroup":5,"new":[]}"#, Some(user)),
            (r#"{"schema":2,"uid":568}"#, None),
            (r#"{"schema":1,"uid":-1}"#, None),
            (r#"{"schema":1,"uid":4294967296}"#, None),
            ("568", None),
        ] {
            let read = BackupMetadata::from_tags(&[(TAG.to_owned(), value.to_owned())].into());
            assert_eq!(read.map(|metadata| metadata.user), expected, "{value}");
        }
    }
}
