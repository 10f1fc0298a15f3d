//! Runs the conformance suite, failure cases and replication on the backends that only Kopia supports, each against a
//! real server or its emulator. Requires kopia and the servers in `PATH`: run `cargo xtask test --only backends`.

mod cut_listings;
mod cutter;
mod direct;
mod gateway;
mod s3_uploads;
mod servers;
mod web_dav_relay;

use crate::conformance::{self, Fixture, InDirectory, PASSWORD, back_up, password};
use crate::repository_ext::RepositoryExt as _;
use direct::{
    backups_and_restores_need_no_kopia, failed_upload_has_its_class_and_no_secret,
    invalid_listing_leaves_the_restore_to_kopia,
};
use holdfast_engine::kopia::{BlobTimes, Replica};
use holdfast_engine::outage::Timeouts;
use holdfast_engine::{
    Engine, EngineError, ErrorClass, Location, Password, ProgressCounter, Repository, RestoreOptions,
};
use holdfast_protocol::backend::BackendAccess;
use servers::Server;
use std::io::{self, Read as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::{fs, thread};

/// Maps the directories of the conformance suite to locations on a server.
struct OnServer<'a>(&'a Server);

impl OnServer<'_> {
    fn location(&self, at: &Location) -> Location {
        let name = at.to_string().replace(|c: char| !c.is_ascii_alphanumeric(), "");
        self.0.location(&name)
    }
}

impl Engine for OnServer<'_> {
    fn open(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        self.0.kopia.open(&self.location(at), password)
    }

    fn initialize(&self, at: &Location, password: &Password) -> Result<Box<dyn Repository>, EngineError> {
        self.0.kopia.initialize(&self.location(at), password)
    }
}

fn conforms(server: &mut Server) {
    for case in [
        conformance::unique_id_is_stable as fn(&dyn Engine),
        conformance::wrong_password_is_classified,
        conformance::listing_matches_backup_result,
        conformance::listing_is_not_cached,
        conformance::delete_accepts_absent_and_duplicate_ids,
        conformance::pin_round_trips_and_does_not_block_delete,
        conformance::restore_matches_source,
        conformance::maintenance_marks_only_unreferenced_data,
        conformance::only_owner_runs_maintenance,
    ] {
        case(&OnServer(server));
    }
    server.assert_no_secret(&server.kopia_arguments());
}

#[track_caller]
fn assert_fails<T>(server: &Server, result: Result<T, EngineError>, class: ErrorClass, says: &str) {
    let error = result.err().expect("an error");
    let text = error.to_string();
    assert!(
        error.class() == class && text.contains(says),
        "expected {class:?} and {says:?}: {error:?}"
    );
    assert!(!text.contains(PASSWORD), "{text}");
    server.assert_no_secret(&text);
}

fn failures_never_look_empty(server: &mut Server) {
    let kopia = server.kopia.clone();
    let at = server.location("main");
    assert_fails(
        server,
        kopia.open(&at, &password()),
        ErrorClass::NotInitialized,
        "contains no repository",
    );
    let mut repository = kopia.initialize(&at, &password()).unwrap();
    back_up(&Fixture::new(), repository.as_mut(), &["one"]);
    assert_fails(
        server,
        kopia.initialize(&at, &password()),
        ErrorClass::Failed,
        "already contains",
    );

    let refused = server.wrong_keys.iter().map(|(keys, says)| {
        (
            server.load(&(server.access)("main"), keys),
            ErrorClass::CredentialsRefused,
            *says,
        )
    });
    let missing = (
        server.load(&server.missing, &server.keys),
        ErrorClass::Unreachable,
        "",
    );
    for (wrong, class, says) in refused.chain([missing]) {
        assert_fails(server, kopia.open(&wrong, &password()), class, says);
        assert_fails(server, kopia.initialize(&wrong, &password()), class, says);
        let source = &*repository.as_kopia().unwrap();
        assert_fails(server, Replica::open(source, &wrong), class, says);
    }
    assert_eq!(repository.list().unwrap().snapshots.len(), 1);

    server.stop();
    assert_fails(server, kopia.open(&at, &password()), ErrorClass::Unreachable, "");
    if !server.retries_forever {
        assert_fails(server, repository.list(), ErrorClass::Unreachable, "");
    }
}

fn replicates_in_both_directions(server: &mut Server) {
    let fixture = Fixture::new();
    let kopia = &server.kopia;
    let at = server.location("copy");
    let mut local = kopia.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, local.as_mut(), &["one"]);
    // A pack that the source loses after the first copy.
    let extra = fixture.repository().join(format!("p/000/{}.f", "0".repeat(29)));
    fs::create_dir_all(extra.parent().unwrap()).unwrap();
    fs::write(&extra, "x").unwrap();
    let source = &*local.as_kopia().unwrap();
    Replica::open(source, &at)
        .unwrap()
        .copy(2, BlobTimes::Original)
        .unwrap();
    fs::remove_file(&extra).unwrap();
    let replica = Replica::open(source, &at).unwrap();
    assert_eq!(replica.extra, [format!("p{}", "0".repeat(32))]);
    assert_eq!(replica.delete_extra().unwrap(), source.list().unwrap());
    assert!(Replica::open(source, &at).unwrap().extra.is_empty());

    let occupied = server.location("occupied");
    kopia.initialize(&occupied, &password()).unwrap();
    assert_fails(
        server,
        Replica::open(source, &occupied),
        ErrorClass::Failed,
        "another repository",
    );

    let mut remote = kopia.open(&at, &password()).unwrap();
    let back = Location::Directory(fixture.repository().with_extension("back"));
    let replica = Replica::open(remote.as_kopia().unwrap(), &back).unwrap();
    replica.copy(1, BlobTimes::Current).unwrap();
    let listing = replica.repository.list().unwrap();
    assert_eq!(conformance::ids(&listing), [taken[0].id.as_str()]);
    assert_eq!(replica.repository.verify(&listing.snapshots, 100).unwrap(), []);
    server.assert_no_secret(&server.kopia_arguments());
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn web_dav_path_is_encoded_once() {
    let server = servers::web_dav();
    // The collection exists only under the decoded name.
    server.location("my 100% backups");
    let BackendAccess::WebDav { url } = &server.missing else {
        panic!("not a WebDAV server");
    };
    let url = url.replace("mistyped", "my%20100%25%20backups");
    let at = server.load(&BackendAccess::WebDav { url }, &server.keys);
    server.kopia.initialize(&at, &password()).unwrap();
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn sftp_server_need_not_report_its_capacity() {
    conforms(&mut servers::rclone_sftp());
}

/// Relays connections to a local `port`, and returns its own port. It counts the connections that have downloaded 1 MiB in
/// `large`, and closes those whose number is `dropped` at that point.
fn dropping_relay(port: u16, dropped: &'static [usize], large: Arc<AtomicUsize>) -> u16 {
    const LIMIT: u64 = 1 << 20;
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let own_port = listener.local_addr().unwrap().port();

    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let server = TcpStream::connect(("127.0.0.1", port)).unwrap();
            let [from, to] = [&client, &server].map(|stream| stream.try_clone().unwrap());
            thread::spawn(move || {
                let _ = io::copy(&mut &from, &mut &to);
                to.shutdown(Shutdown::Both)
            });

            let large = Arc::clone(&large);
            thread::spawn(move || {
                let copied = io::copy(&mut (&server).take(LIMIT), &mut &client)?;
                if copied == LIMIT && !dropped.contains(&(large.fetch_add(1, SeqCst) + 1)) {
                    io::copy(&mut &server, &mut &client)?;
                }
                client.shutdown(Shutdown::Both)
            });
        }
    });
    own_port
}

/// Backs up a file `noise` of 2 MiB to SFTP through a [`dropping_relay`], and asserts that `read` meets every drop.
fn with_dropped_connections(dropped: &'static [usize], read: impl FnOnce(&Fixture, &dyn Repository)) {
    let server = servers::sftp();
    let large = Arc::new(AtomicUsize::new(0));
    let relay = dropping_relay(server.address().port(), dropped, Arc::clone(&large));

    let fixture = Fixture::new();
    let mut noise = fs::File::open("/dev/urandom").unwrap().take(2 << 20);
    io::copy(
        &mut noise,
        &mut fs::File::create(fixture.source().join("noise")).unwrap(),
    )
    .unwrap();
    let mut repository = server
        .kopia
        .initialize(&server.sftp_location_through(relay), &password())
        .unwrap();
    back_up(&fixture, repository.as_mut(), &["one"]);
    assert_eq!(large.load(SeqCst), 0);

    read(&fixture, repository.as_ref());
    assert!(dropped.iter().all(|number| *number <= large.load(SeqCst)));
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn dropped_sftp_connection_is_not_damage() {
    with_dropped_connections(&[1], |_, repository| {
        let snapshots = repository.list().unwrap().snapshots;
        assert_eq!(repository.verify(&snapshots, 100).unwrap(), []);
    });
}

/// Runs in a child process, because the other tests must not wait for outages.
#[test]
#[ignore = "needs kopia, storage-servers"]
fn restore_outlasts_dropped_sftp_connections() {
    const CHILD: &str = "HOLDFAST_TEST_WAITS_FOR_OUTAGES";
    if std::env::var_os(CHILD).is_none() {
        return crate::s3::run_in_child(&[(CHILD, "true"), ("PATH", &std::env::var("PATH").unwrap())]);
    }
    Timeouts::DEFAULT.install();

    with_dropped_connections(&[1, 3, 5], |fixture, repository| {
        let id = &repository.list().unwrap().snapshots[0].id;
        let target = fixture.repository().with_extension("restored");
        repository
            .restore(
                id,
                &target,
                &RestoreOptions::default(),
                &ProgressCounter::default(),
            )
            .unwrap();

        let [original, restored] =
            [fixture.source(), target].map(|root| fs::read(root.join("noise")).unwrap());
        assert!(restored == original);
    });
}

macro_rules! backends {
    ($($cloud:ident at $host:literal),+; $($backend:ident),+) => {
        $(mod $cloud {
            backends!(
                @$cloud, |test: fn()| super::gateway::impersonating($host, test);
                conforms,
                failures_never_look_empty,
                replicates_in_both_directions,
                backups_and_restores_need_no_kopia,
                invalid_listing_leaves_the_restore_to_kopia,
                failed_upload_has_its_class_and_no_secret
            );
        })+
        $(mod $backend {
            backends!(@$backend, |test: fn()| test(); conforms, failures_never_look_empty, replicates_in_both_directions);
        })+
    };
    (@$backend:ident, $run:expr; $($test:ident),+) => {$(
        #[test]
        #[ignore = "needs kopia, storage-servers"]
        fn $test() {
            let run: fn(fn()) = $run;
            run(|| super::$test(&mut super::servers::$backend()));
        }
    )+};
}

backends!(
    azure_key at "acct.blob.core.windows.net",
    azure_sas at "acct.blob.core.windows.net",
    gcs at "storage.googleapis.com";
    sftp,
    web_dav
);
