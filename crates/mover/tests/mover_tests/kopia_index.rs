//! Tests that a Job downloads a Kopia index once, and the errors of a restore that has not connected kopia.

use crate::bucket::Bucket;
use crate::known_damage::corrupt;
use crate::privileged::walk;
use crate::restores::restore_item;
use crate::support::{OUTAGE_TIMEOUT, Run};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::{Existing, RestoreItem};
use holdfast_protocol::work::{BackupItem, CacheSizes, EngineKind, MoverJobSpec, Operation};
use std::collections::BTreeSet;
use std::fs;

/// The sorted names of the repository's index blobs.
fn index_blobs(bucket: &Bucket) -> Vec<String> {
    let paths = walk(&bucket.fixture.path("repository"));
    let names = paths
        .iter()
        .map(|path| path.file_name().unwrap().display().to_string());
    let mut names: Vec<_> = names.filter(|name| name.starts_with("xn")).collect();
    names.sort();
    names
}

/// The sorted names of the existing index blobs that `work` downloads, once for each request.
fn index_downloads<T>(bucket: &Bucket, work: impl FnOnce() -> T) -> Vec<String> {
    let existing = index_blobs(bucket);
    let requests = bucket.requests_of(work);
    let names = requests.iter().map(|path| path.replace("/repository/", ""));
    let mut names: Vec<_> = names.filter(|name| existing.contains(name)).collect();
    names.sort();
    names
}

fn back_up_with_cache(bucket: &Bucket, item: BackupItem) -> Run {
    let fixture = &bucket.fixture;
    fixture.directory("cache", 0o755);
    let mut spec = fixture.spec(Operation::Backup { items: vec![item] });
    spec.repository.cache = Some(CacheSizes::default());

    let mut command = bucket.command(spec);
    command.env("HOLDFAST_CACHE_DIR", fixture.path("cache"));
    let run = fixture.finish(command);
    assert_eq!(run.class(), None, "{}", run.message);
    run
}

/// A repository with one backup, and the restore of that backup into an empty target.
fn restorable() -> (Bucket, RestoreItem) {
    let bucket = Bucket::new(EngineKind::Kopia);
    let taken = back_up_with_cache(&bucket, bucket.fixture.item_of_copy("first"))
        .taken()
        .remove(0);
    bucket.fixture.directory("target", 0o755);
    let item = restore_item(&bucket.fixture, &taken, Existing::Reject);
    (bucket, item)
}

#[test]
#[ignore = "needs kopia"]
fn backup_with_a_persistent_cache_downloads_only_new_index_blobs() {
    let (bucket, _) = restorable();
    let fixture = &bucket.fixture;
    let downloads_of_backup = |uid| {
        index_downloads(&bucket, || {
            let log = back_up_with_cache(&bucket, fixture.item_of_copy(uid)).stderr;
            assert!(log.contains("comparing 2 files"), "{log}");
            assert!(
                !log.contains("reading every file") && !log.contains("through kopia"),
                "{log}"
            );
        })
    };

    let cached = index_blobs(&bucket);
    let items = vec![fixture.item_of_copy("without-cache")];
    assert_eq!(
        index_downloads(&bucket, || bucket.run(Operation::Backup { items })),
        cached
    );

    let mut new = index_blobs(&bucket);
    new.retain(|name| !cached.contains(name));
    assert_eq!(downloads_of_backup("second"), new);

    // A copy ends with the name of a pack, which kopia would report as missing.
    let copy = fixture.path(&format!("cache/indexes/{}.sndx", cached[0]));
    let mut bytes = fs::read(&copy).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(copy, bytes).unwrap();
    assert!(downloads_of_backup("third").iter().all(|name| *name == cached[0]));
}

#[test]
#[ignore = "needs kopia"]
fn backups_with_a_persistent_cache_download_each_index_blob_and_pack_once() {
    let (bucket, _) = restorable();
    let fixture = &bucket.fixture;

    let downloads_of_backup = |uid: &str| {
        fs::write(fixture.path("source/a"), uid).unwrap();
        let existing = walk(&fixture.path("repository"));
        let mut requests = bucket.requests_of(|| back_up_with_cache(&bucket, fixture.item_of_copy(uid)));
        requests.retain(|path| path.starts_with("/repository/xn") || path.starts_with("/repository/q"));
        requests.retain(|path| existing.contains(&fixture.path(&path[1..])));
        requests
    };

    let mut neighbour = fixture.item_of_copy("neighbour");
    neighbour.source.hostname = "neighbour".to_owned();
    let items = vec![neighbour];
    bucket.run(Operation::Backup { items });

    let downloads = downloads_of_backup("second");
    let distinct: BTreeSet<_> = downloads.iter().collect();
    assert!(downloads.iter().any(|path| path.starts_with("/repository/q")));
    assert_eq!(downloads.len(), distinct.len(), "{downloads:#?}");

    assert_eq!(downloads_of_backup("third"), Vec::<String>::new());
}

#[test]
#[ignore = "needs kopia"]
fn restore_and_dry_run_download_each_index_blob_once() {
    let (bucket, restore) = restorable();
    let dry_run_of_rollback = RestoreItem {
        dry_run: true,
        check_safety_backup: true,
        ..restore.clone()
    };

    for item in [dry_run_of_rollback, restore] {
        let downloads = index_downloads(&bucket, || bucket.run(Operation::Restore { item }));
        assert_eq!(downloads, index_blobs(&bucket));
    }
}

#[test]
#[ignore = "needs kopia"]
fn check_of_a_retried_backup_takes_no_index_blob_from_a_cache() {
    let (bucket, _) = restorable();
    let fixture = &bucket.fixture;

    let retry = || back_up_with_cache(&bucket, fixture.item_of_copy("first"));
    assert_eq!(index_downloads(&bucket, retry), index_blobs(&bucket));
}

/// Asserts that the restore fails like a Job that always connects kopia, after `change` was applied to both job specs.
#[track_caller]
fn assert_fails_like_kopia(
    bucket: &Bucket,
    item: &RestoreItem,
    class: FailureClass,
    change: fn(&mut MoverJobSpec),
) {
    let fixture = &bucket.fixture;
    let operations = [
        Operation::Restore { item: item.clone() },
        Operation::Bootstrap { create: false },
    ];
    let [restore, bootstrap] = operations.map(|operation| {
        let mut command = bucket.command(fixture.spec(operation));
        command.env(OUTAGE_TIMEOUT, "0");

        let path = fixture.path("work.json");
        let mut spec = MoverJobSpec::parse(&fs::read_to_string(&path).unwrap()).unwrap();
        change(&mut spec);
        fs::write(path, serde_json::to_string(&spec).unwrap()).unwrap();
        fixture.finish(command)
    });

    assert_eq!(restore.class(), Some(class), "{}", restore.message);
    // A damaged index fails the first kopia command, which differs between the two Jobs.
    let [restore, bootstrap] =
        [&restore, &bootstrap].map(|run| run.cause().rsplit("error loading indexes").next());
    assert_eq!(restore, bootstrap);
}

#[test]
#[ignore = "slow, needs kopia"]
fn restore_reports_an_unusable_repository_as_kopia_does() {
    fn s3(spec: &mut MoverJobSpec) -> &mut holdfast_protocol::backend::BucketAccess {
        match &mut spec.repository.backend {
            BackendAccess::S3(access) => access,
            other => panic!("not a bucket: {other:?}"),
        }
    }
    let (bucket, item) = restorable();
    let fixture = &bucket.fixture;
    let check = |class, change: fn(&mut MoverJobSpec)| assert_fails_like_kopia(&bucket, &item, class, change);

    fs::write(fixture.path("secret/WRONG"), "not the one").unwrap();
    check(FailureClass::InvalidPassword, |spec| {
        spec.repository.password_key = "WRONG".to_owned()
    });
    check(FailureClass::RepositoryReplaced, |spec| {
        spec.repository.unique_id = Some("00".into())
    });
    check(FailureClass::RepositoryNotInitialized, |spec| {
        s3(spec).prefix = "empty/".to_owned()
    });
    check(FailureClass::RepositoryNotInitialized, |spec| {
        s3(spec).name = "absent".to_owned()
    });
    check(FailureClass::BackendUnreachable, |spec| {
        s3(spec).disable_tls = false
    });
    check(FailureClass::BackendUnreachable, |spec| {
        s3(spec).endpoint = Some("127.0.0.1:1".to_owned())
    });

    corrupt(&fixture.path("repository").join(&index_blobs(&bucket)[0]), 20);
    check(FailureClass::SnapshotsDamaged, |_| {});

    fs::write(fixture.path("secret/AWS_SECRET_ACCESS_KEY"), "not the one").unwrap();
    check(FailureClass::CredentialsRefused, |_| {});
}
