//! Tests that a lock prevents kopia from losing deletions during concurrent backups
//! (`docs/design/deletion.md#repository-lock`).
//!
//! The lock mirrors the operator's: deletions wait for running backups and block new ones. Without it, kopia
//! has reported success while all forty snapshots remained.

use crate::cli::{KopiaCli, PASSWORD, binary};
use crate::conformance::InDirectory;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{Listing, Password};
use holdfast_protocol::ids::SnapshotId;
use std::fs;
use std::path::Path;
use std::sync::RwLock;
use std::thread;

const ROUNDS: usize = 10;
const DELETIONS: usize = 40;
const BACKUPS: usize = 24;

fn list(repository: &Path) -> Listing {
    let connected = Kopia::default().connect(repository, &Password::new(PASSWORD));
    connected.unwrap().list().unwrap()
}

#[test]
#[ignore = "slow, needs kopia"]
fn no_deletion_is_lost_with_competing_backups() {
    let binary = binary();
    let dir = tempfile::tempdir().unwrap();
    let repository = dir.path().join("repository");
    Kopia::default()
        .create(&repository, &Password::new(PASSWORD))
        .unwrap();
    let sources: Vec<String> = (0..DELETIONS)
        .map(|number| {
            let source = dir.path().join(format!("source-{number}"));
            fs::create_dir(&source).unwrap();
            fs::write(source.join("file"), format!("content {number}")).unwrap();
            source.to_str().unwrap().to_owned()
        })
        .collect();
    let clients: Vec<KopiaCli<'_>> = (0..BACKUPS).map(|_| KopiaCli::at(&binary, &repository)).collect();
    clients[0].ok(&["policy", "set", "--global", "--keep-latest=2147483647"]);
    let mut taken = 0;
    for round in 0..ROUNDS {
        let old: Vec<SnapshotId> = list(&repository).snapshots.into_iter().map(|s| s.id).collect();
        assert_eq!(old.len(), taken, "round {round}: deleted snapshots reappeared");
        let create: Vec<&str> = ["snapshot", "create"]
            .into_iter()
            .chain(sources.iter().map(String::as_str))
            .collect();
        clients[0].ok(&create);
        let to_delete: Vec<SnapshotId> = list(&repository)
            .snapshots
            .into_iter()
            .map(|s| s.id)
            .filter(|id| !old.contains(id))
            .collect();
        assert_eq!(to_delete.len(), DELETIONS);

        let lock = RwLock::new(());
        let confirmed = thread::scope(|scope| {
            for (number, cli) in clients.iter().enumerate() {
                let lock = &lock;
                let source = &sources[number];
                scope.spawn(move || {
                    let _backing_up = lock.read().unwrap();
                    cli.ok(&["snapshot", "create", source]);
                });
            }
            let deleting = scope.spawn(|| {
                let _exclusive = lock.write().unwrap();
                let connected = Kopia::default()
                    .connect(&repository, &Password::new(PASSWORD))
                    .unwrap();
                connected.delete(&to_delete).unwrap();
                let after = connected.list().unwrap();
                to_delete
                    .iter()
                    .filter(|id| !after.contains(id))
                    .cloned()
                    .collect::<Vec<_>>()
            });
            deleting.join().unwrap()
        });
        taken += BACKUPS;

        let now = list(&repository);
        let reappeared: Vec<&SnapshotId> = confirmed.iter().filter(|id| now.contains(id)).collect();
        assert!(
            reappeared.is_empty(),
            "round {round}: confirmed and listed: {reappeared:?}"
        );
        let left: Vec<&SnapshotId> = to_delete.iter().filter(|id| now.contains(id)).collect();
        assert!(left.is_empty(), "round {round}: left behind: {left:?}");
        assert_eq!(now.snapshots.len(), taken, "round {round}: every backup is there");
    }
}
