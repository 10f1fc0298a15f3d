//! Cuts each listing of a full maintenance in turn, on each backend, and restores every backup after each cut.
//!
//! With Kopia, these are the listings of `kopia maintenance run`. The other commands of a maintenance have a read-only connection.

use super::cutter::{Cut, Cutter, directories};
use super::gateway::{Gateway, impersonating};
use super::servers::{self, Server};
use crate::conformance::{Fixture, back_up, password};
use crate::fidelity::noise;
use crate::s3;
use aws_lc_rs::{aead, hkdf};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use holdfast_devcluster::sh;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::restic::Restic;
use holdfast_engine::{Effort, Engine, Location, ProgressCounter, RestoreOptions};
use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use tempfile::{TempDir, tempdir};

/// Makes maintenance delete at once what it would delete after some days, so that one cut is enough to lose data.
const NO_MARGINS: &str = "--safety=none";

/// A kopia that marks the time for which `maintenance run` runs, and adds to that command.
struct Wrapper {
    directory: TempDir,
    kopia: Kopia,
}

impl Wrapper {
    fn new(flag: &str) -> Self {
        let directory = tempdir().unwrap();
        let script = format!(
            "#!/bin/sh\nkopia='{}'\nown='{}'\ncase \"$*\" in *'maintenance run'*) ;; *) exec \"$kopia\" \"$@\" ;; esac\n\
             touch \"$own/running\"\n$(cat \"$own/prefix\") \"$kopia\" \"$@\" {flag}\ncode=$?\nrm \"$own/running\"\nexit $code\n",
            crate::cli::binary().display(),
            directory.path().display()
        );
        // Written by a child process to avoid ETXTBSY when another test thread forks.
        let write = "printf %s \"$1\" > kopia && chmod 755 kopia && touch prefix";
        let mut command = sh::cmd("sh", ["-c", write, "sh", &script]);
        sh::run(write, command.current_dir(directory.path())).unwrap();

        let kopia = Kopia {
            binary: Some(directory.path().join("kopia")),
            ..Kopia::default()
        };
        Self { directory, kopia }
    }

    fn cutter(&self) -> Cutter {
        let mut cutter = Cutter::default();
        cutter.only_with = Some(self.directory.path().join("running"));
        cutter
    }
}

/// A repository with backups that share no data, and the garbage of a deleted one.
struct Stored<'a> {
    engine: &'a dyn Engine,
    at: Location,
    /// The server's files. Each maintenance starts with the same ones, because a directory that it adds would add listings.
    directory: Option<PathBuf>,
    backups: BTreeMap<SnapshotId, Vec<u8>>,
    fixture: Fixture,
}

impl<'a> Stored<'a> {
    fn new(engine: &'a dyn Engine, at: Location, directory: Option<PathBuf>) -> Self {
        let fixture = Fixture::new();
        let mut repository = engine.initialize(&at, &password()).unwrap();
        let mut backups = BTreeMap::new();
        for seed in 1..=3 {
            let contents = noise(seed, 1000 + seed as usize);
            fs::write(fixture.source().join("a"), &contents).unwrap();
            let taken = back_up(&fixture, repository.as_mut(), &[&format!("uid-{seed}")]);
            backups.insert(taken[0].id.clone(), contents);
        }
        repository.delete(&[backups.pop_first().unwrap().0]).unwrap();
        Self {
            engine,
            at,
            directory,
            backups,
            fixture,
        }
    }

    /// Calls `cut` with 0, 1, 2 and so on. It must run the maintenance, cut that listing, and say whether there was one.
    fn sweep(&self, mut cut: impl FnMut(usize, &mut dyn FnMut()) -> bool) {
        let saved = self.fixture.repository();
        if let Some(directory) = &self.directory {
            replace(&saved, directory);
        }

        let mut outcomes = BTreeMap::<String, usize>::new();
        for number in 0.. {
            if let Some(directory) = &self.directory {
                replace(directory, &saved);
            }
            let mut repository = self.engine.open(&self.at, &password()).unwrap();
            let mut result = None;
            let is_cut = cut(number, &mut || {
                result = Some(repository.reclaim(Effort::Full, None))
            });
            let result = result.unwrap();
            self.assert_restores(&format!(
                "listing {number} was cut, and maintenance gave {result:?}"
            ));

            if !is_cut {
                result.unwrap();
                assert!(number > 1, "only {number} listings were cut");
                break;
            }
            let outcome =
                result.map_or_else(|error| format!("{:?}", error.class()), |_| "repeated".to_owned());
            *outcomes.entry(outcome).or_default() += 1;
        }
        println!("cut listings of {}: {outcomes:?}", self.at);
    }

    fn sweep_http(&self, cutter: &Cutter) {
        self.sweep(|number, maintain| {
            cutter.during(number, Cut::ALL[number % Cut::ALL.len()], maintain) > number
        });
    }

    fn assert_restores(&self, after: &str) {
        let at = self
            .directory
            .clone()
            .map_or(self.at.clone(), Location::Directory);
        let repository = self.engine.open(&at, &password()).expect(after);
        let listing = repository.list().expect(after);
        for (id, contents) in &self.backups {
            let target = tempdir().unwrap();
            let (options, progress) = (RestoreOptions::default(), ProgressCounter::default());
            let plan =
                repository.plan_restore(listing.find(id).expect(after), target.path(), &options, &progress);
            plan.expect(after).execute().expect(after);
            assert!(fs::read(target.path().join("a")).unwrap() == *contents, "{after}");
        }
    }

    /// The sweep gives each listing one kind of cut. This gives every kind to the last listing of `kopia blob list`.
    fn assert_no_cut_hides_blobs(&self, cutter: &Cutter) {
        let mut repository = self.engine.open(&self.at, &password()).unwrap();
        let repository = &*repository.as_kopia().unwrap();
        let all = repository.blobs().unwrap();
        let running = cutter.only_with.as_ref().unwrap();
        fs::write(running, "").unwrap();
        let last = cutter.during(usize::MAX - 1, Cut::Empty, || drop(repository.blobs())) - 1;

        for cut in Cut::ALL {
            let listings = cutter.during(last, cut, || match repository.blobs() {
                Ok(blobs) => {
                    assert_eq!(blobs, all, "{cut:?}");
                    println!("{cut:?}: repeated");
                }
                Err(error) => println!("{cut:?}: {error}"),
            });
            assert!(listings > last, "{cut:?}");
        }
        fs::remove_file(running).unwrap();
    }
}

fn replace(directory: &Path, with: &Path) {
    let _ = fs::remove_dir_all(directory);
    sh::run("copy", sh::cmd("cp", ["-a"]).arg(with).arg(directory)).unwrap();
}

/// Makes the blobs in `root` two days old, and records a full maintenance at that time. The first one deletes no packs.
fn age(root: &Path) {
    let then = Timestamp::now() - SignedDuration::from_hours(48);
    let format: Value = serde_json::from_slice(&fs::read(root.join("kopia.repository.f")).unwrap()).unwrap();
    let bytes = |value: &Value| BASE64_STANDARD.decode(value.as_str().unwrap()).unwrap();
    let salt = bytes(&format["uniqueID"]);
    let derive = |key: &[u8], purpose: &str| {
        let mut derived = [0; 32];
        let (key, purpose) = (
            hkdf::Salt::new(hkdf::HKDF_SHA256, &salt).extract(key),
            [purpose.as_bytes()],
        );
        key.expand(&purpose, hkdf::HKDF_SHA256)
            .unwrap()
            .fill(&mut derived)
            .unwrap();
        derived
    };
    let cipher =
        |key: [u8; 32]| aead::LessSafeKey::new(aead::UnboundKey::new(&aead::AES_256_GCM, &key).unwrap());
    let nonce = |bytes: &[u8]| aead::Nonce::try_assume_unique_for_key(bytes).unwrap();

    let cost: u32 = format["keyAlgo"]
        .as_str()
        .unwrap()
        .split('-')
        .nth(1)
        .unwrap()
        .parse()
        .unwrap();
    let parameters = scrypt::Params::new(cost.ilog2() as u8, 8, 1).unwrap();
    let mut key = [0; 32];
    scrypt::scrypt(password().expose().as_bytes(), &salt, &parameters, &mut key).unwrap();
    let mut sealed = bytes(&format["encryptedBlockFormat"]);
    let (start, sealed) = sealed.split_at_mut(aead::NONCE_LEN);
    let config = cipher(derive(&key, "AES")).open_in_place(
        nonce(start),
        aead::Aad::from(derive(&key, "CHECKSUM")),
        sealed,
    );
    let config: Value = serde_json::from_slice(config.unwrap()).unwrap();

    let runs =
        json!({ "runs": { "full-rewrite-contents": [{ "start": then, "end": then, "success": true }] } });
    let mut schedule = runs.to_string().into_bytes();
    cipher(derive(
        &bytes(&config["format"]["masterKey"]),
        "maintenance schedule",
    ))
    .seal_in_place_append_tag(nonce(start), aead::Aad::from("maintenance"), &mut schedule)
    .unwrap();
    fs::write(root.join("kopia.maintenance.f"), [start, &schedule[..]].concat()).unwrap();

    for blob in crate::kopia::files(root) {
        File::open(blob).unwrap().set_modified(then.into()).unwrap();
    }
}

/// Makes a cut omit the newest index blobs, so that the rest looks intact. Only the end of their names has a meaning.
fn sort_index_by_time(root: &Path) {
    let mut blobs = crate::kopia::files(&root.join("x/n0_"));
    blobs.sort_by_key(|blob| blob.metadata().unwrap().modified().unwrap());
    for (number, blob) in blobs.iter().enumerate() {
        let name = format!("{number:02x}{}", blob.file_name().unwrap().display());
        fs::rename(blob, blob.with_file_name(name)).unwrap();
    }
}

fn on_web_dav<'a>(server: &Server, wrapper: &'a Wrapper, cutter: &Cutter) -> Stored<'a> {
    (server.access)("main");
    let url = format!("http://{}/main", cutter.before_http(server.address()));
    let at = server.load(&BackendAccess::WebDav { url }, &server.keys);
    Stored::new(&wrapper.kopia, at, Some(server.directory("main")))
}

#[test]
#[ignore = "needs kopia, rclone"]
fn cut_listing_of_the_index_costs_an_aged_web_dav_repository_no_pack() {
    let (server, wrapper) = (servers::web_dav(), Wrapper::new(""));
    let mut cutter = wrapper.cutter();
    cutter.only_of = "/x/n0_/ ";
    let stored = on_web_dav(&server, &wrapper, &cutter);
    let root = server.directory("main");
    let orphan = root.join(format!("p/000/{}.f", "0".repeat(29)));
    fs::create_dir_all(orphan.parent().unwrap()).unwrap();
    fs::write(&orphan, "x").unwrap();
    sort_index_by_time(&root);
    age(&root);

    stored.sweep(|number, maintain| cutter.during(number, Cut::Announced, maintain) > number);
    assert!(!orphan.exists(), "this maintenance deletes no packs");
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn web_dav() {
    let (server, wrapper) = (servers::web_dav(), Wrapper::new(NO_MARGINS));
    let cutter = wrapper.cutter();
    let stored = on_web_dav(&server, &wrapper, &cutter);
    stored.assert_no_cut_hides_blobs(&cutter);
    stored.sweep_http(&cutter);
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn sftp() {
    let (server, wrapper) = (servers::sftp(), Wrapper::new(NO_MARGINS));
    let (cutter, root) = (wrapper.cutter(), server.directory("main"));
    let at = server.sftp_location_through(cutter.before_sftp(server.address()).port());

    Stored::new(&wrapper.kopia, at, Some(root.clone())).sweep(|number, maintain| {
        cutter.watch(&root);
        cutter.during(number, Cut::Announced, maintain) > number
    });
}

fn on_cloud(server: &Server) {
    let wrapper = Wrapper::new(NO_MARGINS);
    let cutter = wrapper.cutter();
    Gateway::start(cutter.before_http(server.address()));
    let stored = Stored::new(&wrapper.kopia, server.location("main"), None);
    stored.assert_no_cut_hides_blobs(&cutter);
    stored.sweep_http(&cutter);
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn azure() {
    impersonating("acct.blob.core.windows.net", || on_cloud(&servers::azure_key()));
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn gcs() {
    impersonating("storage.googleapis.com", || on_cloud(&servers::gcs()));
}

fn in_bucket(root: &Path, cutter: &Cutter) -> Location {
    fs::create_dir(root.join("backups")).unwrap();
    Location::S3(s3::bucket(cutter.before_http(s3::serve(root)), "backups", ""))
}

#[test]
#[ignore = "slow, needs kopia"]
fn s3_with_kopia() {
    let (root, wrapper) = (tempdir().unwrap(), Wrapper::new(NO_MARGINS));
    let cutter = wrapper.cutter();
    let stored = Stored::new(&wrapper.kopia, in_bucket(root.path(), &cutter), None);
    stored.assert_no_cut_hides_blobs(&cutter);
    stored.sweep_http(&cutter);
}

#[test]
#[ignore = "slow"]
fn s3_with_restic() {
    let (root, cutter) = (tempdir().unwrap(), Cutter::default());
    let stored = Stored::new(
        &Restic,
        in_bucket(root.path(), &cutter),
        Some(root.path().join("backups")),
    );
    stored.sweep_http(&cutter);
}

/// The arguments with which strace fails a read of a directory in `root`. It counts the reads of each thread.
fn failing_read(root: &Path, number: usize, log: &Path) -> Vec<String> {
    let paths = directories(root).into_iter();
    let mut arguments: Vec<_> = paths
        .map(|path| format!("--trace-path={}", path.display()))
        .collect();
    arguments.extend([
        "--follow-forks".to_owned(),
        "--trace=getdents64".to_owned(),
        format!("--inject=getdents64:error=EIO:when={}", number + 1),
        format!("--output={}", log.display()),
    ]);
    arguments
}

fn has_failed_a_read(log: &Path) -> bool {
    fs::read_to_string(log).unwrap().contains("(INJECTED)")
}

#[test]
#[ignore = "needs kopia, storage-servers"]
fn directory_with_kopia() {
    let wrapper = Wrapper::new(NO_MARGINS);
    let [root, log, prefix] = ["repository", "log", "prefix"].map(|name| wrapper.directory.path().join(name));

    Stored::new(&wrapper.kopia, root.as_path().into(), Some(root.clone())).sweep(|number, maintain| {
        let arguments = failing_read(&root, number, &log).join(" ");
        fs::write(&prefix, format!("strace --seccomp-bpf {arguments}")).unwrap();
        maintain();
        has_failed_a_read(&log)
    });
}

#[test]
#[ignore = "needs root, storage-servers"]
fn directory_with_restic() {
    let directory = tempdir().unwrap();
    let [root, log] = ["repository", "log"].map(|name| directory.path().join(name));

    Stored::new(&Restic, root.as_path().into(), Some(root.clone())).sweep(|number, maintain| {
        let mut command = Command::new("strace");
        command.args(failing_read(&root, number, &log));
        command.arg(format!("--attach={}", std::process::id()));
        let mut strace = command.stderr(Stdio::piped()).spawn().unwrap();
        let mut messages = BufReader::new(strace.stderr.take().unwrap()).lines();
        let first = messages.next().unwrap().unwrap();
        assert!(first.contains("attached"), "{first}");
        std::thread::spawn(move || messages.count());

        maintain();
        kill_process(Pid::from_child(&strace), Signal::INT).unwrap();
        strace.wait().unwrap();
        has_failed_a_read(&log)
    });
}
