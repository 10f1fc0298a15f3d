//! Backs up through a private `kopia server`, as for every repository that Holdfast does not write itself.

use crate::cli::{KopiaCli, binary, kopia};
use crate::conformance::{Fixture, password};
use crate::network::{reverse_proxy, rewriting_proxy};
use crate::repository_ext::RepositoryExt as _;
use crate::s3::{bucket, serve};
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{BackupRequest, Engine as _, EngineError, ErrorClass, Location, SnapshotInfo};
use holdfast_protocol::work::Throttle;
use holdfast_testkit::script;
use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// Flags of `repository create`.
const OTHER_HASH: &str = "--block-hash=BLAKE3-256";

/// Has the process ID of the last server, the mode of its socket's directory, and its arguments.
const RECORD: &str = "kopia.server";

struct Setup {
    fixture: Fixture,
    engine: Kopia,
    at: Location,
}

impl Setup {
    fn new(format: &str) -> Self {
        let fixture = Fixture::new();
        let at = fixture.repository().as_path().into();
        Self::at(fixture, format, at)
    }

    /// A repository in a bucket. `proxy` gets the address of the S3 server and the path of the [`RECORD`].
    fn behind(proxy: impl FnOnce(SocketAddr, PathBuf) -> SocketAddr) -> Self {
        let fixture = Fixture::new();
        fs::create_dir(fixture.repository()).unwrap();
        let server = serve(fixture.repository().parent().unwrap());
        let proxy = proxy(server, fixture.source().with_file_name(RECORD));
        Self::at(fixture, OTHER_HASH, Location::S3(bucket(proxy, "repository", "")))
    }

    fn at(fixture: Fixture, format: &str, at: Location) -> Self {
        // With a hard link, each backup has a metadata snapshot, which belongs to another user.
        fs::hard_link(fixture.source().join("a"), fixture.source().join("link")).unwrap();

        let wrapper = fixture.source().with_file_name("kopia");
        let prelude = format!(
            r#"case "$*" in *'repository create'*) set -- "$@" {format};; esac
            for argument; do case "$argument" in --tls-key-file=*)
                echo "$$ $(stat -c %a "$(dirname "${{argument#*=}}")") $*" > "$0.server";;
            esac; done"#
        );
        script::wrap(&wrapper, &prelude, &binary());

        let engine = Kopia {
            binary: Some(wrapper),
            ..kopia()
        };
        engine.initialize(&at, &password()).unwrap();
        Self { fixture, engine, at }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.fixture.source().with_file_name(name)
    }

    fn write_random(&self, name: &str, mebibytes: u64) {
        let mut random = File::open("/dev/urandom").unwrap().take(mebibytes << 20);
        let mut file = File::create(self.fixture.source().join(name)).unwrap();
        io::copy(&mut random, &mut file).unwrap();
    }

    /// Also checks that a server has run, and has ended.
    fn back_up(&self, request: BackupRequest) -> Result<SnapshotInfo, EngineError> {
        let _ = fs::remove_file(self.path(RECORD));
        let mut repository = self.engine.open(&self.at, &password()).unwrap();
        let mut taken = None;
        let result = repository.back_up(&[request], &mut |_, info| taken = Some(info.clone()));

        assert!(self.path(RECORD).exists(), "{result:?}");
        assert!(test_kill_process(server(&self.path(RECORD))).is_err());
        result.map(|()| taken.unwrap())
    }

    fn assert_no_backup(&self) {
        let repository = self.engine.open(&self.at, &password()).unwrap();
        assert_eq!(repository.list().unwrap().snapshots, []);
    }

    fn assert_kopia_restores(&self, cli: &KopiaCli<'_>, backup: &SnapshotInfo) {
        let target = self.path(&backup.id);
        cli.ok(&["snapshot", "restore", &backup.id, target.to_str().unwrap()]);
        let mut diff = Command::new("diff");
        diff.arg("-rq").args([self.fixture.source(), target]);
        assert!(diff.status().unwrap().success());
    }
}

fn server(record: &Path) -> Pid {
    let record = fs::read_to_string(record).unwrap();
    Pid::from_raw(record.split(' ').next().unwrap().parse().unwrap()).unwrap()
}

fn json(cli: &KopiaCli<'_>, arguments: &[&str]) -> Value {
    serde_json::from_str(&cli.ok(&[arguments, &["--json"]].concat())).unwrap()
}

fn is_pack_upload(request: &str) -> bool {
    request.starts_with("put /repository/p")
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_restores_backups_in_other_formats_and_gets_the_same_root() {
    for (format, compressor, is_compressed) in [
        ("--encryption=CHACHA20-POLY1305-HMAC-SHA256", "zstd", true),
        (OTHER_HASH, "zstd", true),
        ("--ecc=REED-SOLOMON-CRC32 --ecc-overhead-percent=5", "zstd", true),
        ("--format-version=1", "zstd", false),
        ("--object-splitter=FIXED-8M", "gzip", true),
        ("--object-splitter=DYNAMIC-8M-BUZHASH", "s2-default", true),
    ] {
        let setup = Setup::new(format);
        let source = setup.fixture.source();
        // It has a chunk of the largest size, for at least one splitter.
        fs::write(source.join("text"), "line\n".repeat(4 << 20)).unwrap();
        setup.write_random("random", 9);
        let back_up = |uid| {
            let mut request = setup.fixture.request(uid);
            request.options.compressor = Some(compressor.to_owned());
            setup.back_up(request).unwrap()
        };

        back_up("first");
        fs::write(source.join("sub/new"), "new").unwrap();
        let second = back_up("second");

        let binary = binary();
        let cli = KopiaCli::at(&binary, &setup.fixture.repository());
        cli.ok(&["snapshot", "verify", "--verify-files-percent=100"]);
        setup.assert_kopia_restores(&cli, &second);

        let blobs = crate::kopia::files(&setup.fixture.repository());
        let stored: u64 = blobs.iter().map(|blob| blob.metadata().unwrap().len()).sum();
        assert_eq!(stored < 11 << 20, is_compressed, "{format}: {stored}");

        let listed = json(&cli, &["snapshot", "list", &second.source.to_string()]);
        let created = json(&cli, &["snapshot", "create", source.to_str().unwrap()]);
        assert_eq!(
            listed[1]["rootEntry"]["obj"], created["rootEntry"]["obj"],
            "{format}"
        );
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn unusual_names_work_with_and_without_stored_users_and_acls() {
    let setup = Setup::new(OTHER_HASH);
    let binary = binary();

    for has_acls in [false, true] {
        if has_acls {
            let cli = KopiaCli::at(&binary, &setup.fixture.repository());
            cli.ok(&["server", "acl", "enable"]);
            cli.ok(&[
                "server",
                "user",
                "add",
                "policy@namespace",
                "--user-password=other",
            ]);
        }

        for (username, hostname) in [
            ("policy", "namespace"),
            ("#Über Uns", "Zürich_東京"),
            ("a,b=\"c\" $HOME %41", "*"),
        ] {
            let mut request = setup.fixture.request(&format!("uid-{has_acls}"));
            request.source.username = username.to_owned();
            request.source.hostname = hostname.to_owned();

            let backup = setup.back_up(request.clone()).unwrap();

            assert_eq!(backup.source, request.source);
        }
    }

    let cli = KopiaCli::at(&binary, &setup.fixture.repository());
    cli.ok(&["snapshot", "verify", "--verify-files-percent=100"]);
}

#[test]
#[ignore = "slow, needs kopia"]
fn acl_that_refuses_leaves_no_backup_and_its_error_says_how_to_allow_it() {
    let setup = Setup::new(OTHER_HASH);
    let binary = binary();
    let cli = KopiaCli::at(&binary, &setup.fixture.repository());
    let acl = "server acl add --user=other@host --access=FULL --target=type=content";
    cli.ok(&acl.split(' ').collect::<Vec<_>>());

    let mut commands = Vec::new();
    let backup = loop {
        let error = match setup.back_up(setup.fixture.request("uid")) {
            Ok(backup) => break backup,
            Err(error) => error.plain().unwrap().to_owned(),
        };
        setup.assert_no_backup();

        let command = error.split("`kopia ").nth(1).unwrap().split('`').next().unwrap();
        let command = command.replace('\'', "");
        assert!(!commands.contains(&command), "{error}");
        cli.ok(&command.split(' ').collect::<Vec<_>>());
        commands.push(command);
    };

    assert!(
        commands
            .iter()
            .any(|command| command.contains("holdfast-metadata@"))
    );
    setup.assert_kopia_restores(&cli, &backup);
}

#[test]
#[ignore = "needs kopia"]
fn killed_server_is_reported_and_leaves_no_backup() {
    let setup = Setup::behind(|s3, record| {
        reverse_proxy(s3, move |request, _| {
            is_pack_upload(request).then(|| {
                let _ = kill_process(server(&record), Signal::KILL);
                "500 Internal Server Error"
            })
        })
    });

    let error = setup.back_up(setup.fixture.request("uid")).unwrap_err();

    assert_eq!(error.class(), ErrorClass::Killed, "{error}");
    setup.assert_no_backup();
}

#[test]
#[ignore = "slow, needs kopia"]
fn first_refused_pack_ends_the_backup() {
    /// kopia tries each upload ten times.
    const MAX_UPLOADS: usize = 10 * 6;

    for (status, class) in [
        ("403 Forbidden", ErrorClass::CredentialsRefused),
        ("507 Insufficient Storage", ErrorClass::RepositoryFull),
    ] {
        let uploads = Arc::new(AtomicUsize::new(0));
        let counter = Arc::clone(&uploads);
        let setup = Setup::behind(|s3, _| {
            reverse_proxy(s3, move |request, _| {
                is_pack_upload(request).then(|| {
                    counter.fetch_add(1, Ordering::SeqCst);
                    status
                })
            })
        });
        setup.write_random("random", 64);

        let error = setup.back_up(setup.fixture.request("uid")).unwrap_err();

        assert_eq!(error.class(), class, "{error}");
        assert!(uploads.load(Ordering::SeqCst) <= MAX_UPLOADS, "{uploads:?}");
        setup.assert_no_backup();
    }
}

#[test]
#[ignore = "slow, needs kopia"]
fn listing_that_repeats_a_page_ends_the_server() {
    let setup = Setup::behind(|s3, record| {
        let tokens = Arc::new(AtomicUsize::new(0));
        rewriting_proxy(s3, move |page| {
            if !record.exists() || !page.contains("<Contents>") {
                return page;
            }
            // The server takes a token for a key, and each of these comes before all keys.
            let token = tokens.fetch_add(1, Ordering::SeqCst);
            let end = format!("true</IsTruncated><NextContinuationToken>-{token}</NextContinuationToken>");
            page.replace("false</IsTruncated>", &end)
        })
    });

    let error = setup.back_up(setup.fixture.request("uid")).unwrap_err();

    assert!(error.why().contains("repeats a page"), "{error}");
}

#[test]
#[ignore = "slow, needs kopia"]
fn server_is_private_obeys_the_bandwidth_limit_and_starts_no_work_of_its_own() {
    let mut setup = Setup::new(OTHER_HASH);
    setup.engine.throttle = Throttle {
        upload: Some(1 << 20),
        ..Throttle::default()
    };
    // kopia sends the bytes of six seconds at once.
    setup.write_random("random", 12);
    let binary = binary();
    let cli = KopiaCli::at(&binary, &setup.fixture.repository());
    // A snapshot of the host of Holdfast's other connections is due every second.
    let directory = setup.fixture.source().join("sub");
    let directory = directory.to_str().unwrap();
    let scheduled = format!("holdfast@holdfast:{directory}");
    cli.ok(&["snapshot", "create", directory, "--override-source", &scheduled]);
    cli.ok(&["policy", "set", &scheduled, "--snapshot-interval=1s"]);

    let started = Instant::now();
    setup.back_up(setup.fixture.request("uid")).unwrap();

    assert!(started.elapsed() > Duration::from_secs(4));
    assert_eq!(
        json(&cli, &["snapshot", "list", &scheduled])
            .as_array()
            .unwrap()
            .len(),
        1
    );
    let maintenance = json(&cli, &["maintenance", "info"]);
    assert_eq!(maintenance["owner"], "holdfast@holdfast");
    assert_eq!(maintenance["schedule"]["runs"], Value::Null);

    let record = fs::read_to_string(setup.path(RECORD)).unwrap();
    assert_eq!(record.split(' ').nth(1), Some("700"));
    assert!(!record.contains("password"), "{record}");
}
