//! A volume and a repository, with Holdfast and kopia as independent clients.

use super::gate::Gate;
use crate::cli::{PASSWORD, binary, kopia};
use crate::conformance::{Fixture, password};
use crate::network::{listen, reverse_proxy};
use holdfast_engine::backup::survey::Prepare;
use holdfast_engine::kopia::Kopia;
use holdfast_engine::{
    BackupRequest, Bucket, Engine as _, EngineError, Location, Password, ProgressCounter, Repository,
    RestoreOptions, S3Credentials, SnapshotInfo,
};
use holdfast_protocol::backend::BucketAccess;
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use tempfile::TempDir;

const KEY_ID: &str = "key-id";
const SECRET: &str = "secret";

/// How Holdfast writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Route {
    Direct,
    /// Through kopia's server, because of the compressor.
    Gzip,
    /// Through kopia's server, because of the repository's hash.
    OtherHash,
}

/// Gets the first line of a request in lowercase, and returns the status with which the proxy itself answers.
pub type Requests = Gate<String, Option<&'static str>>;

pub struct Setup {
    fixture: Fixture,
    route: Route,
    /// The S3 server, and the proxy through which only backups go.
    servers: Option<[SocketAddr; 2]>,
    pub requests: Arc<Requests>,
    /// The engine that takes the backups.
    pub engine: Kopia,
    pub progress: ProgressCounter,
    binary: PathBuf,
    home: TempDir,
}

impl Setup {
    /// An empty volume, and a new repository in a directory. `flags` are those of `kopia repository create`.
    pub fn in_directory(route: Route, flags: &str) -> Self {
        let setup = Self::new(route);
        setup.create(flags);
        setup
    }

    /// Like [`Self::in_directory`]. The server keeps each blob as a file of [`Self::storage`].
    pub fn in_bucket(route: Route, flags: &str) -> Self {
        let mut setup = Self::new(route);
        let _ = rustls::crypto::aws_lc_rs::default_provider().install_default();
        let root = setup.storage().parent().unwrap().to_owned();
        let server = listen(async move |listener| {
            let _ = holdfast_testkit::s3::serve(listener, &root, KEY_ID, SECRET).await;
        });
        let requests = Arc::clone(&setup.requests);
        let proxy = reverse_proxy(server, move |head, _| {
            requests.ask(head.lines().next()?.to_owned())?
        });

        setup.servers = Some([server, proxy]);
        setup.create(flags);
        setup
    }

    /// An empty volume, and a copy of this repository in a directory.
    pub fn copy(&self) -> Self {
        let copy = Self::new(self.route);
        replace(&copy.storage(), &self.storage());
        copy.connect("connect", "");
        copy
    }

    fn new(route: Route) -> Self {
        let fixture = Fixture::new();
        fs::remove_dir_all(fixture.source()).unwrap();
        fs::create_dir(fixture.source()).unwrap();
        fs::create_dir(fixture.repository()).unwrap();
        Self {
            fixture,
            route,
            servers: None,
            requests: Arc::new(Gate::new()),
            engine: on_demand(),
            progress: ProgressCounter::default(),
            binary: binary(),
            home: tempfile::tempdir().unwrap(),
        }
    }

    /// Creates a repository in the empty storage.
    pub fn create(&self, flags: &str) {
        let hash = match self.route {
            Route::Direct | Route::Gzip => "",
            Route::OtherHash => "--block-hash=HMAC-SHA256",
        };
        self.connect("create", &format!("{flags} {hash}"));
    }

    /// Without a cache, kopia can only find what the storage has.
    fn connect(&self, verb: &str, flags: &str) {
        let storage = match self.servers {
            Some([server, _]) => format!(
                "s3 --bucket=repository --endpoint={server} --disable-tls --region=us-east-1 \
                 --access-key={KEY_ID} --secret-access-key={SECRET}"
            ),
            None => format!("filesystem --path={}", self.storage().display()),
        };
        self.kopia(&format!(
            "repository {verb} {storage} --content-cache-size-mb=0 {flags}"
        ));
    }

    pub fn volume(&self) -> PathBuf {
        self.fixture.source()
    }

    pub fn storage(&self) -> PathBuf {
        self.fixture.repository()
    }

    /// The names of a bucket's blobs that start with `prefix`.
    pub fn blobs(&self, prefix: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.storage()).unwrap();
        let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
        names.filter(|name| name.starts_with(prefix)).collect()
    }

    /// Writes a file of the volume.
    pub fn write(&self, path: impl AsRef<Path>, contents: impl AsRef<[u8]>) {
        let path = self.volume().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, contents).unwrap();
    }

    /// A kopia process with the words of `line` as its arguments.
    pub fn command(&self, line: &str) -> Command {
        let mut command = Command::new(&self.binary);
        command
            .env("KOPIA_PASSWORD", PASSWORD)
            .env("KOPIA_CONFIG_PATH", self.home.path().join("config"))
            .env("KOPIA_CACHE_DIRECTORY", "")
            .env("KOPIA_LOG_DIR", self.home.path().join("logs"))
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .env("KOPIA_PERSIST_CREDENTIALS_ON_CONNECT", "false")
            .env("KOPIA_UPGRADE_LOCK_ENABLED", "true")
            .args(["--no-progress", "--no-auto-maintenance"])
            .args(["--disable-file-logging", "--dangerous-commands=enabled"])
            .args(line.split_whitespace());
        command
    }

    pub fn kopia(&self, line: &str) -> String {
        run(&mut self.command(line))
    }

    pub fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.kopia(line)).unwrap()
    }

    fn location(&self, through_proxy: bool) -> Location {
        let Some(servers) = self.servers else {
            return Location::Directory(self.storage());
        };
        Location::S3(Bucket {
            access: BucketAccess {
                name: "repository".to_owned(),
                prefix: String::new(),
                endpoint: Some(servers[usize::from(through_proxy)].to_string()),
                region: Some("us-east-1".to_owned()),
                disable_tls: true,
                insecure_skip_verify: false,
                private_ca: false,
                point_in_time: None,
                workload_identity: false,
            },
            ca_bundle: None,
            keys: Some(S3Credentials {
                id: KEY_ID.to_owned(),
                secret: Password::new(SECRET),
                session: None,
            }),
        })
    }

    /// Another Holdfast client, which no gate stops.
    pub fn open(&self) -> Box<dyn Repository> {
        on_demand().open(&self.location(false), &password()).unwrap()
    }

    pub fn request(&self) -> BackupRequest {
        let mut request = self.fixture.request("uid");
        let compressor = if self.route == Route::Gzip { "gzip" } else { "zstd" };
        request.options.compressor = Some(compressor.to_owned());
        request
    }

    /// A request whose files are read one after another, so that [`Self::progress`] tells how far the backup is.
    pub fn sequential_request(&self) -> BackupRequest {
        let mut request = self.request();
        request.options.parallel_reads = Some(1);
        request
    }

    pub fn back_up(&self) -> SnapshotInfo {
        self.try_back_up(self.request(), &|| ()).unwrap()
    }

    /// Takes a backup with a new connection, as a Job does. Calls `after_survey` before the first file is read.
    pub fn try_back_up(
        &self,
        request: BackupRequest,
        after_survey: &dyn Fn(),
    ) -> Result<SnapshotInfo, EngineError> {
        let mut repository = self.engine.open(&self.location(true), &password())?;
        repository.track_backups(self.progress.clone());
        back_up(&mut *repository, request, &|_, _, _| after_survey())
    }

    /// Takes a backup as [another client](Self::open).
    pub fn back_up_elsewhere(&self, request: BackupRequest) -> SnapshotInfo {
        back_up(&mut *self.open(), request, &|_, _, _| ()).unwrap()
    }

    /// The IDs of the volume's complete backups, according to kopia.
    pub fn listed(&self) -> BTreeSet<String> {
        let source = self.request().source;
        let mut rows = self.json(&format!("snapshot list --json {source}"));
        rows.as_array_mut()
            .unwrap()
            .retain(|row| row["incomplete"].is_null());
        ids(&rows, "id")
    }

    /// Has kopia read all data of all snapshots, and every chunk of the index.
    pub fn verify(&self) {
        self.kopia("snapshot verify --verify-files-percent=100");
        self.kopia("content verify --full");
    }

    /// Runs the maintenance that drops at once whatever no snapshot names.
    pub fn collect_garbage(&self) {
        self.kopia("maintenance run --full --safety=none");
    }

    /// The chunks that are marked as deleted, except those of manifests, which every compaction deletes.
    pub fn deleted_chunks(&self) -> BTreeSet<String> {
        let mut all = ids(&self.json("content list --deleted-only --json"), "contentID");
        all.retain(|id| !id.starts_with('m'));
        all
    }

    pub fn restored_by_kopia(&self, id: &str) -> Tree {
        let target = tempfile::tempdir().unwrap();
        run(self.command(&format!("snapshot restore {id}")).arg(target.path()));
        describe(target.path())
    }

    pub fn restore(&self, backup: &SnapshotInfo) -> TempDir {
        let target = tempfile::tempdir().unwrap();
        let (options, progress) = (RestoreOptions::default(), ProgressCounter::default());
        let repository = self.open();
        let plan = repository.plan_restore(backup, target.path(), &options, &progress);
        plan.unwrap().execute().unwrap();
        target
    }

    /// Asserts that the repository is intact, and that kopia restores the volume's present files from the `backup`.
    #[track_caller]
    pub fn assert_restores(&self, backup: &SnapshotInfo) {
        self.verify();
        assert_eq!(self.restored_by_kopia(&backup.id), describe(&self.volume()));
    }
}

fn on_demand() -> Kopia {
    Kopia {
        connects_on_demand: true,
        ..kopia()
    }
}

fn back_up(
    repository: &mut dyn Repository,
    request: BackupRequest,
    prepare: Prepare<'_>,
) -> Result<SnapshotInfo, EngineError> {
    let mut taken = None;
    repository.survey_and_back_up(&[request], prepare, &mut |_, info| taken = Some(info.clone()))?;
    Ok(taken.unwrap())
}

/// The output of a command, which must succeed.
pub fn run(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let (arguments, stderr) = (command.get_args(), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{arguments:?}: {stderr}");
    String::from_utf8(output.stdout).unwrap()
}

/// One field of each row.
pub fn ids(rows: &Value, field: &str) -> BTreeSet<String> {
    let rows = rows.as_array().unwrap().iter();
    rows.map(|row| row[field].as_str().unwrap().to_owned()).collect()
}

/// Makes `directory` a copy of `original`.
pub fn replace(directory: &Path, original: &Path) {
    fs::remove_dir_all(directory).unwrap();
    run(Command::new("cp").arg("-aT").args([original, directory]));
}

pub fn make_pipe(path: &Path) {
    rustix::fs::mkfifoat(rustix::fs::CWD, path, 0o644.into()).unwrap();
}

/// Whether the first line of a request is that of an upload or a deletion.
pub fn is_write(request: &str) -> bool {
    !request.starts_with("get ") && !request.starts_with("head ")
}

/// Whether the first line of a request is that of the upload of a blob whose name starts with `prefix`.
pub fn uploads(request: &str, prefix: &str) -> bool {
    request.starts_with(&format!("put /repository/{prefix}"))
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Found {
    Directory,
    /// With the hash of its contents.
    File(String),
    Symlink(PathBuf),
    Special,
}

/// Entries by their relative paths.
pub type Tree = BTreeMap<PathBuf, Found>;

pub fn describe(root: &Path) -> Tree {
    let mut tree = Tree::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in fs::read_dir(directory).unwrap() {
            let path = entry.unwrap().path();
            let kind = path.symlink_metadata().unwrap().file_type();
            let found = if kind.is_dir() {
                pending.push(path.clone());
                Found::Directory
            } else if kind.is_symlink() {
                Found::Symlink(path.read_link().unwrap())
            } else if kind.is_file() {
                Found::File(const_hex::encode(&Sha256::digest(fs::read(&path).unwrap())[..8]))
            } else {
                Found::Special
            };
            tree.insert(path.strip_prefix(root).unwrap().to_owned(), found);
        }
    }
    tree
}
