//! Runs the built mover as a Job would, with every mounted file in a temporary directory.

use holdfast_protocol::backend::BackendAccess;
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::metadata::{BackupMetadata, BackupUser, VolumeRead};
use holdfast_protocol::outcome::{FailureClass, OperationResult, Outcome, TakenSnapshot};
use holdfast_protocol::restore::DataCheck;
use holdfast_protocol::work::{
    BackupItem, BatchMember, EngineKind, KopiaFormat, MoverJobSpec, Operation, RepositoryAccess,
    ResultsEndpoint, SourceId,
};
use std::collections::BTreeMap;
use std::fs;
use std::io::Read as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

pub const PASSWORD: &str = "correct horse battery staple";
pub const CLUSTER: &str = "0c9e7f3a-cluster";
/// The environment variables that shorten the mover's waits for the storage, in seconds.
pub const OUTAGE_TIMEOUT: &str = "HOLDFAST_OUTAGE_TIMEOUT_SECONDS";
pub const READ_TIMEOUT: &str = "HOLDFAST_READ_TIMEOUT_SECONDS";

/// Defines two tests for each case, with their tiers and prerequisites. The closure builds the argument of a case.
macro_rules! on_both_engines {
    (|$engine:ident| $argument:expr; $($case:ident $(: $restic:literal)?, $kopia:literal;)*) => {$(
        mod $case {
            use super::*;

            #[test]
            $(#[ignore = $restic])?
            fn restic() {
                let $engine = EngineKind::Restic;
                super::$case($argument);
            }

            #[test]
            #[ignore = $kopia]
            fn kopia() {
                let $engine = EngineKind::Kopia;
                super::$case($argument);
            }
        }
    )*};
}

pub(crate) use on_both_engines;

/// Temporary repository, source, Secret and token.
pub struct Fixture {
    pub dir: TempDir,
    pub unique_id: Option<RepositoryId>,
    pub engine: EngineKind,
    /// Whether a new Kopia repository gets a hash that only kopia computes, so that restores read it through kopia.
    pub is_read_through_kopia: bool,
    /// Whether Kopia backups name no metadata, like those of Kopiur and of format 1.
    pub omits_metadata: bool,
    /// UID that the mover switches to.
    pub user: Option<u32>,
    pub central: bool,
    /// The bucket that all runs use in place of the directory `repository`.
    pub bucket: Option<BackendAccess>,
}

/// Exit code and output of a mover run.
pub struct Run {
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    pub message: String,
    pub outcome: Option<Outcome>,
}

impl Run {
    pub fn outcome(&self) -> &Outcome {
        self.outcome
            .as_ref()
            .unwrap_or_else(|| panic!("no outcome: {:?} {}", self.code, self.message))
    }

    pub fn class(&self) -> Option<FailureClass> {
        self.outcome().error.as_ref().map(|e| e.class)
    }

    /// The message that users see in a status.
    pub fn cause(&self) -> &str {
        self.outcome().error.as_ref().map_or("", |e| &e.message)
    }

    pub fn fingerprint(&self) -> Option<String> {
        match &self.outcome().result {
            OperationResult::Bootstrapped { fingerprint, .. } | OperationResult::Probed { fingerprint } => {
                fingerprint.clone()
            }
            _ => panic!("not the result of a bootstrap or a probe: {}", self.message),
        }
    }

    pub fn result_codes(&self) -> &str {
        match &self.outcome().result {
            OperationResult::Batch { result_codes, .. } => result_codes,
            other => panic!("not a batch result: {other:?}"),
        }
    }

    pub fn taken(&self) -> Vec<TakenSnapshot> {
        let lines = self.stdout.lines().filter(|l| l.starts_with("{\"taken\":"));
        let values = lines.map(|l| serde_json::from_str::<serde_json::Value>(l).unwrap());
        values
            .map(|v| serde_json::from_value(v["taken"].clone()).unwrap())
            .collect()
    }
}

impl Fixture {
    /// A fixture without a repository.
    pub fn empty() -> Self {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path();
        fs::create_dir_all(root.join("source/sub")).unwrap();
        fs::write(root.join("source/a"), "a".repeat(1000)).unwrap();
        fs::write(root.join("source/sub/b"), "b".repeat(500)).unwrap();
        fs::create_dir(root.join("repository")).unwrap();
        fs::create_dir(root.join("secret")).unwrap();
        fs::write(root.join("secret/KOPIA_PASSWORD"), format!("{PASSWORD}\n")).unwrap();
        fs::write(root.join("token"), "secret-token\n").unwrap();
        Self {
            dir,
            unique_id: None,
            engine: EngineKind::Restic,
            is_read_through_kopia: false,
            omits_metadata: false,
            user: None,
            central: false,
            bucket: None,
        }
    }

    /// A fixture with a Restic repository.
    pub fn new() -> Self {
        Self::with(EngineKind::Restic)
    }

    /// A fixture with a repository of the given engine.
    pub fn with(engine: EngineKind) -> Self {
        let mut fixture = Self::empty();
        fixture.engine = engine;
        fixture.create_repository();
        fixture
    }

    /// A fixture with a Kopia repository whose chunks the mover can neither read nor compare itself.
    pub fn through_kopia() -> Self {
        let mut fixture = Self::empty();
        fixture.engine = EngineKind::Kopia;
        fixture.is_read_through_kopia = true;
        fixture.create_repository();
        fixture
    }

    /// Runs the mover while the Kopia repository lacks the contents of all files.
    pub fn run_without_data_packs(&self, operation: Operation) -> Run {
        fs::rename(self.path("repository/p"), self.path("hidden")).unwrap();
        let run = self.run(without_data_check(operation));
        fs::rename(self.path("hidden"), self.path("repository/p")).unwrap();
        run
    }

    /// Creates an empty repository that is cheap to open in the directory `repository`.
    pub fn create_repository(&mut self) {
        match self.engine {
            EngineKind::Kopia => {
                let created = self.run(Operation::Bootstrap { create: true });
                self.use_repository(&created);
            }
            EngineKind::Restic => {
                let repository = self.path("repository");
                self.unique_id = Some(crate::restic_key::create_repository(&repository));
                for directory in ["data", "index", "locks", "snapshots"] {
                    self.directory(&format!("repository/{directory}"), 0o775);
                }
            }
        }
    }

    /// Makes later runs use the repository that a bootstrap has just created.
    pub fn use_repository(&mut self, bootstrap: &Run) {
        assert_eq!(bootstrap.code, Some(0), "{}", bootstrap.message);
        let unique_id = bootstrap.outcome().unique_id.clone().unwrap();
        if self.engine == EngineKind::Restic {
            crate::restic_key::replace(&self.path("repository"), &unique_id);
        }
        self.unique_id = Some(unique_id);
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn backend(&self, directory: &str) -> BackendAccess {
        let path = self.path(directory).display().to_string();
        BackendAccess::Filesystem { path }
    }

    pub fn spec(&self, operation: Operation) -> MoverJobSpec {
        MoverJobSpec {
            version: holdfast_protocol::VERSION,
            cluster: CLUSTER.to_owned(),
            replaced_clusters: Vec::new(),
            central: self.central,
            repository: RepositoryAccess {
                engine: self.engine,
                backend: self.bucket.clone().unwrap_or_else(|| self.backend("repository")),
                password_key: "KOPIA_PASSWORD".to_owned(),
                unique_id: self.unique_id.clone(),
                user: self.user,
                cache: None,
                kopia: self.is_read_through_kopia.then(|| KopiaFormat {
                    hash: Some("BLAKE3-256".to_owned()),
                    ..KopiaFormat::default()
                }),
                throttle: None,
            },
            operation,
            results: None,
        }
    }

    pub fn command(&self, spec: &MoverJobSpec) -> Command {
        self.prepared(spec, Command::new(env!("CARGO_BIN_EXE_holdfast-mover")))
    }

    /// Runs a shell `script` in which `$0` is the mover.
    pub fn command_in_shell(&self, script: &str, spec: &MoverJobSpec) -> Command {
        let mut command = Command::new("sh");
        command.args(["-c", script, env!("CARGO_BIN_EXE_holdfast-mover")]);
        self.prepared(spec, command)
    }

    /// Mounts the repository read-only, which also restricts root.
    pub fn command_read_only(&self, spec: &MoverJobSpec) -> Command {
        let script = "mount --bind \"$1\" \"$1\" && mount -o remount,ro,bind \"$1\" && exec \"$2\"";
        let mut command = Command::new("unshare");
        command.args(["--mount", "sh", "-c", script, "sh"]);
        command
            .arg(self.path("repository"))
            .arg(env!("CARGO_BIN_EXE_holdfast-mover"));
        self.prepared(spec, command)
    }

    /// Changes the capabilities as setpriv(1) does, for example with `-chown`.
    pub fn command_with_capabilities(&self, change: &str, spec: &MoverJobSpec) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--bounding-set", change, env!("CARGO_BIN_EXE_holdfast-mover")]);
        self.prepared(spec, command)
    }

    /// Creates a directory with the given mode.
    pub fn directory(&self, name: &str, mode: u32) {
        fs::create_dir_all(self.path(name)).unwrap();
        fs::set_permissions(self.path(name), fs::Permissions::from_mode(mode)).unwrap();
    }

    /// A repository created by UID 1000 with a snapshot taken by UID 1050.
    pub fn with_two_users(engine: EngineKind) -> (Self, TakenSnapshot) {
        let mut fixture = Self::empty();
        fixture.engine = engine;
        for directory in ["", "repository", "target"] {
            fixture.directory(directory, 0o777);
        }
        let created = fixture.run_as(1000, Operation::Bootstrap { create: true });
        fixture.use_repository(&created);
        let items = vec![fixture.item("uid")];
        let backup = fixture.run_as(1050, Operation::Backup { items });
        assert_eq!(backup.code, Some(0), "{}", backup.message);
        (fixture, backup.taken().remove(0))
    }

    /// Runs the mover as `user` with GID 2000.
    pub fn run_as(&self, user: u32, operation: Operation) -> Run {
        // A relative path, because the user may not be able to enter the binary's parent directories.
        let program = Path::new(env!("CARGO_BIN_EXE_holdfast-mover"));
        let mut command = Command::new("setpriv");
        command
            .current_dir(program.parent().unwrap())
            .arg(format!("--reuid={user}"));
        command.args(["--regid=2000", "--clear-groups", "./holdfast-mover"]);
        self.finish(self.prepared(&self.spec(operation), command))
    }

    fn prepared(&self, spec: &MoverJobSpec, mut command: Command) -> Command {
        fs::write(self.path("work.json"), serde_json::to_string(spec).unwrap()).unwrap();
        let _ = fs::remove_file(self.path("termination"));
        if self.bucket.is_some() {
            command.env("HOLDFAST_BACKEND_DIR", self.path("secret"));
        }
        command
            .env("HOLDFAST_WORK_PATH", self.path("work.json"))
            .env("HOLDFAST_SECRET_DIR", self.path("secret"))
            .env("HOLDFAST_TOKEN_PATH", self.path("token"))
            .env("HOLDFAST_TERMINATION_PATH", self.path("termination"))
            .env("RUST_BACKTRACE", "0");
        command
    }

    pub fn run(&self, operation: Operation) -> Run {
        self.run_spec(&self.spec(operation))
    }

    /// Runs the mover with a kopia that first runs the shell commands `first`.
    pub fn run_wrapped(&self, first: &str, operation: Operation) -> Run {
        let mut command = self.command(&self.spec(operation));
        command.env("KOPIA_BIN", crate::kopia::program(self, first));
        self.finish(command)
    }

    pub fn run_spec(&self, spec: &MoverJobSpec) -> Run {
        self.finish(self.command(spec))
    }

    /// Runs the command and asserts that its output contains no secret.
    pub fn finish(&self, mut command: Command) -> Run {
        let output = command.stdin(Stdio::null()).output().unwrap();
        let stdout = String::from_utf8(output.stdout).unwrap();
        let stderr = String::from_utf8(output.stderr).unwrap();
        let message = fs::read_to_string(self.path("termination")).unwrap_or_default();
        for text in [&stdout, &stderr, &message] {
            assert!(
                !text.contains(PASSWORD) && !text.contains("secret-token"),
                "a secret: {text}"
            );
        }
        assert!(message.len() <= holdfast_protocol::MESSAGE_LIMIT);
        let outcome = Outcome::decode(&message).ok();
        let mut run = Run {
            code: output.status.code(),
            stdout,
            stderr,
            message,
            outcome,
        };
        if self.omits_metadata
            && let [taken] = &run.taken()[..]
        {
            let replaced = crate::kopia::replace_without_metadata(self, taken);
            run.stdout = format!("{}\n", serde_json::json!({ "taken": replaced }));
        }
        run
    }

    pub fn item(&self, uid: &str) -> BackupItem {
        BackupItem {
            uid: uid.to_owned(),
            rollback_to: None,
            read_from: self.path("source").to_str().unwrap().to_owned(),
            source: source(),
            tags: BTreeMap::new(),
            description: None,
            options: Default::default(),
            default_user: None,
            check: None,
            known: None,
            check_journal_replay: false,
            has_hooks: false,
            is_paused: false,
        }
    }

    /// Like [`Self::item`], with the operator's tag for a CSI snapshot. The next such backup checks for stale contents.
    pub fn item_of_copy(&self, uid: &str) -> BackupItem {
        let mut metadata = BackupMetadata::new("data", BackupUser::default());
        metadata.read = Some(VolumeRead::CopiedAfter(jiff::Timestamp::now()));
        BackupItem {
            tags: [metadata.tag()].into(),
            ..self.item(uid)
        }
    }

    /// Takes one snapshot per number, in one run.
    pub fn back_up(&self, numbers: std::ops::Range<usize>) -> Vec<TakenSnapshot> {
        let items = numbers.map(|n| self.item(&format!("uid-{n}"))).collect();
        let run = self.run(Operation::Backup { items });
        assert_eq!(run.code, Some(0), "{}", run.message);
        run.taken()
    }

    pub fn with_results(&self, operation: Operation, results: ResultsEndpoint) -> MoverJobSpec {
        MoverJobSpec {
            results: Some(results),
            ..self.spec(operation)
        }
    }

    /// Asserts that `path` has the same entries, contents and link targets in the target as in the source.
    #[track_caller]
    pub fn assert_restored(&self, path: &str) {
        let mut diff = Command::new("diff");
        diff.args(["--recursive", "--brief", "--no-dereference"]);
        let output = diff
            .args(["source", "target"].map(|root| self.path(root).join(path)))
            .output()
            .unwrap();
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stdout)
        );
    }

    /// Snapshot ids, read directly from the repository's files.
    pub fn ids(&self) -> Vec<String> {
        ids_in(&self.path("repository"))
    }
}

pub fn without_data_check(mut operation: Operation) -> Operation {
    if let Operation::Restore { item } = &mut operation {
        item.data_check = Some(DataCheck::Skip);
    }
    operation
}

/// Polls `condition`. The time limit only ends a test that would hang.
pub fn wait_until(what: &str, condition: impl Fn() -> bool) {
    let started = Instant::now();
    while !condition() {
        assert!(started.elapsed() < Duration::from_secs(300), "timed out: {what}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Repeats `load` in another thread until `work` has ended.
pub fn under_load<T>(mut load: impl FnMut() + Send, work: impl FnOnce() -> T) -> T {
    struct Stop<'a>(&'a AtomicBool);
    impl Drop for Stop<'_> {
        fn drop(&mut self) {
            self.0.store(true, Ordering::SeqCst);
        }
    }

    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&is_done);
        scope.spawn(|| {
            while !is_done.load(Ordering::SeqCst) {
                load();
            }
        });
        work()
    })
}

pub fn random_bytes(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    fs::File::open("/dev/urandom")
        .unwrap()
        .read_exact(&mut bytes)
        .unwrap();
    bytes
}

pub fn ids_in(repository: &Path) -> Vec<String> {
    let files = fs::read_dir(repository.join("snapshots")).unwrap();
    let mut ids: Vec<_> = files
        .map(|f| f.unwrap().file_name().into_string().unwrap())
        .collect();
    ids.sort();
    ids
}

pub fn source() -> SourceId {
    SourceId {
        username: "policy".to_owned(),
        hostname: "namespace".to_owned(),
        path: "/pvc/data".to_owned(),
    }
}

/// A deletion as the operator requests it, with the start time in whole seconds.
pub fn member(taken: &TakenSnapshot) -> BatchMember {
    BatchMember {
        uid: taken.uid.clone(),
        snapshot_id: taken.snapshot_id.clone(),
        source: source(),
        start_time: Some(jiff::Timestamp::from_second(taken.start_time.as_second()).unwrap()),
        justified_by: None,
        seen_here: true,
    }
}

/// A batch without a prune.
pub fn batch(members: Vec<BatchMember>) -> Operation {
    Operation::DeleteBatch {
        members,
        kept: Vec::new(),
        others: Vec::new(),
    }
}
