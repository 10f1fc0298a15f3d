//! Tests that a restore through kopia downloads whole packs for many small files.

use super::{bucket, serve_with_errors};
use crate::conformance::{Fixture, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{Engine, Location, ProgressCounter, RestoreOptions};
use holdfast_protocol::work::KopiaFormat;
use holdfast_testkit::script;
use std::fs;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

const FILES: usize = 300;

/// Logs each command, and rejects prefetching once the file `fail` exists.
const WRAPPER: &str = r#"
here=$(dirname "$0")
echo "$*" >> "$here/calls"
case "$*" in *'cache prefetch'*) [ -e "$here/fail" ] && touch "$here/failed" && exit 1 ;; esac
"#;

fn wrap(kopia: &Path, directory: &Path) -> Kopia {
    let binary = directory.join("kopia");
    script::wrap(&binary, WRAPPER, kopia);
    Kopia {
        binary: Some(binary),
        format: KopiaFormat {
            hash: Some("BLAKE3-256".to_owned()),
            ..KopiaFormat::default()
        },
        ..Kopia::default()
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn packs_are_prefetched_only_for_many_files_and_a_failure_is_harmless() {
    let kopia = crate::cli::binary();
    let fixture = Fixture::new();
    let scratch = tempfile::tempdir().unwrap();
    let scratch = scratch.path();
    fs::create_dir(fixture.repository()).unwrap();
    fs::create_dir(fixture.source().join("many")).unwrap();
    for number in 0..FILES {
        fs::write(
            fixture.source().join(format!("many/{number}")),
            number.to_string(),
        )
        .unwrap();
    }
    let requests = Arc::new(AtomicUsize::new(0));
    let counter = Arc::clone(&requests);
    let failed = scratch.join("failed");
    let server = serve_with_errors(
        fixture.repository().parent().unwrap(),
        Arc::new(move |path| {
            if path.starts_with("/repository/p") && !failed.exists() {
                counter.fetch_add(1, Ordering::Relaxed);
            }
            None
        }),
    );
    let at = Location::S3(bucket(server, "repository", ""));
    let mut repository = wrap(&kopia, scratch).initialize(&at, &password()).unwrap();
    let id = back_up(&fixture, repository.as_mut(), &["one"]).remove(0).id;
    let calls = || fs::read_to_string(scratch.join("calls")).unwrap();
    // Returns the number of requests for packs.
    let restore = |name: &str, path: Option<&str>, files: usize| {
        let options = RestoreOptions {
            paths: path.into_iter().map(str::to_owned).collect(),
            ..RestoreOptions::default()
        };
        requests.store(0, Ordering::Relaxed);
        let to = scratch.join(name);
        let restored = repository.restore(&id, &to, &options, &ProgressCounter::default());
        assert_eq!(restored.unwrap().mismatches, Vec::new(), "{name}");
        for number in 0..files {
            let text = fs::read_to_string(to.join(format!("many/{number}"))).unwrap();
            assert_eq!(text, number.to_string(), "{name}");
        }
        requests.load(Ordering::Relaxed)
    };

    restore("one", Some("many/0"), 1);
    assert!(!calls().contains("cache prefetch"), "{}", calls());
    let count = restore("all", None, FILES);
    assert_eq!(count, 1, "{}", calls());
    fs::write(scratch.join("fail"), "").unwrap();
    restore("directory", Some("many"), FILES);
    assert!(scratch.join("failed").exists(), "{}", calls());
    // The engine reads the unique id without kopia.
    assert!(!calls().contains("blob show"), "{}", calls());
}
