//! Deletes the Kopia snapshots that no recorded backup needs, as this version's maintenance would.

use holdfast_protocol::work::Abandoned;
use jiff::Timestamp;
use serde_json::json;

use super::recording::Recording;
use super::tags;

#[test]
#[ignore = "needs kopia"]
fn maintenance_keeps_the_metadata_of_every_backup() {
    for recording in Recording::all() {
        let directory = tempfile::tempdir().unwrap();
        recording.copy_repository("kopia", directory.path());
        let mut repository = tags::open("kopia", directory.path());
        let backups = repository.list().unwrap().snapshots;

        let everything = Abandoned {
            saved_before: Timestamp::MAX,
            active_sources: Default::default(),
        };
        let cluster = backups[0].cluster.as_deref().unwrap();
        let kopia = repository.as_kopia().unwrap();
        let deleted = kopia.delete_incomplete(&[cluster], &everything).unwrap();
        recording.assert_is("/unneededSnapshots", &json!(deleted));

        let damage = repository.verify(&backups, 100).unwrap();
        assert!(damage.is_empty(), "{damage:?}");
    }
}
