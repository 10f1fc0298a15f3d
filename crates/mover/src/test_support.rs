//! Building blocks for the fake repositories of unit tests.

use holdfast_engine::{SnapshotInfo, SourceId};
use holdfast_protocol::ids::RepositoryId;
use std::sync::LazyLock;

pub static REPOSITORY_ID: LazyLock<RepositoryId> = LazyLock::new(|| "fake".into());

/// An unpinned, untagged snapshot of `policy@ns`, started at the Unix epoch.
pub fn snapshot(id: &str, path: &str) -> SnapshotInfo {
    SnapshotInfo {
        id: id.into(),
        source: SourceId {
            username: "policy".to_owned(),
            hostname: "ns".to_owned(),
            path: path.to_owned(),
        },
        start: jiff::Timestamp::UNIX_EPOCH,
        end: None,
        cluster: None,
        snapshot_uid: None,
        pinned: false,
        pin_is_ours: false,
        root: Some("files".to_owned()),
        tags: std::collections::BTreeMap::new(),
        sizes: None,
    }
}

/// Implements the restore and maintenance methods of `Repository` by failing the test.
macro_rules! unexpected_calls {
    () => {
        fn verify(
            &self,
            _: &[holdfast_engine::SnapshotInfo],
            _: u8,
        ) -> Result<Vec<holdfast_engine::Damage>, EngineError> {
            panic!("unexpected call to verify");
        }
        fn reclaim(
            &mut self,
            _: holdfast_engine::Effort,
            _: Option<&str>,
        ) -> Result<holdfast_engine::Reclaimed, EngineError> {
            panic!("unexpected call to reclaim");
        }
        fn maintainer(&self) -> Result<Option<holdfast_engine::Maintainer>, EngineError> {
            panic!("unexpected call to maintainer");
        }
        fn set_maintainer(&mut self, _: &str) -> Result<(), EngineError> {
            panic!("unexpected call to set_maintainer");
        }
        fn stored_bytes(&self) -> Result<u64, EngineError> {
            panic!("unexpected call to stored_bytes");
        }
    };
}

pub(crate) use unexpected_calls;
