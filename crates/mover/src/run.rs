//! Reads the job spec, opens the repository and dispatches to the requested operation.
//!
//! Only a bootstrap without a recorded unique id may create a repository. Every other operation that opens
//! the repository first checks its unique id.

use crate::bootstrap::Origin;
use crate::failure::{Failed, failure, operation_failed};
use crate::job::location;
use crate::job::post::ResultsClient;
use crate::job::settings::Settings;
use crate::job::{outcome, read_spec};
use crate::log::log;
use crate::permissions::access;
use crate::{
    backup, bootstrap, browse, delete, foreign, list, maintain, pin, replicate, resolve, restore, serve,
    verify,
};
use holdfast_engine::kopia::{Cache, Connection, Kopia};
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, EngineError, ErrorClass, Location, Password, Repository, outage};
use holdfast_protocol::ids::RepositoryId;
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_protocol::result_codes::{self, ResultCode};
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation};
use holdfast_protocol::{password, text};
use std::fs;
use std::path::Path;

/// The message for a repository that was connected before and is absent now.
const REPOSITORY_LOST: &str = "The backups are gone: the storage no longer contains the repository. If its volume is not mounted, \
    or spec.backend or spec.engine was changed, correct that. Otherwise, an off-site copy may hold the backups. If \
    there is none, start a new repository, as the plugin's `doctor` command shows.";

/// The failures that a cache volume can cause. kopia reports an error of that volume like one of the storage.
const CACHE_FAILURES: [FailureClass; 4] = [
    FailureClass::SnapshotsDamaged,
    FailureClass::OperationFailed,
    FailureClass::BackendUnreachable,
    FailureClass::RepositoryFull,
];

/// Replaces the message with the engine's details, except for a central mover, whose tenants must not read them.
fn disclose(mut failed: Failed, spec: &MoverJobSpec) -> Failed {
    let Failure { message, details, .. } = &mut failed.failure;
    if !spec.central
        && let Some(details) = details.take()
    {
        *message = details;
    } else if details.is_some() {
        message.push_str(". An administrator can find the details in the operator's log");
    }
    failed
}

/// Reads the mounted job spec, opens the repository, checks its unique id and runs the operation. Every failure becomes
/// a part of the outcome, along with any partial result.
pub(crate) fn perform(settings: &Settings) -> Outcome {
    let mut unique_id = None;
    let done = read_spec(&settings.work).map_err(Failed::from).and_then(|spec| {
        try_perform(&spec, settings, &mut unique_id).map_err(|failed| disclose(failed, &spec))
    });
    outcome(done, unique_id)
}

/// Sets `unique_id` once the repository is open, so that the outcome of a later failure has it too.
fn try_perform(
    spec: &MoverJobSpec,
    settings: &Settings,
    unique_id: &mut Option<RepositoryId>,
) -> Result<OperationResult, Failed> {
    foreign::check(spec, &settings.cache)?;
    storage_timeouts(spec, settings.storage_timeouts).install();

    let password = read_password(&settings.secrets, &spec.repository.password_key)?;
    let repository = &spec.repository;
    let volume = Path::new(holdfast_protocol::REPOSITORY_DIR);
    let at = location::resolve(&repository.backend, repository.engine, volume, &settings.backend)?;

    log(&format!(
        "holdfast-mover {}: opening {at}",
        env!("CARGO_PKG_VERSION")
    ));
    std::thread::sleep(settings.connect_delay);

    if spec.operation == Operation::Probe {
        let fingerprint = configure_engine(spec, settings).fingerprint(&at);
        return Ok(OperationResult::Probed { fingerprint });
    }
    if let Operation::Restore { item } = &spec.operation
        && let Some(directory) = at.directory()
    {
        access::check_repository(directory, item)?;
    }

    let attempt = |spec: &MoverJobSpec| open_and_dispatch(&at, &password, spec, settings, unique_id);
    let run = || retry_without_cache(spec, settings, &at, attempt);
    if let Operation::Backup { items } = &spec.operation
        && let [item] = items.as_slice()
    {
        return access::suggest_user(item, at.directory(), run);
    }
    run()
}

/// Repeats a backup or maintenance run with a temporary cache if its cache volume may have made it fail. If that succeeds,
/// empties the volume (`docs/design/movers.md#persistent-cache`).
fn retry_without_cache(
    spec: &MoverJobSpec,
    settings: &Settings,
    at: &Location,
    mut attempt: impl FnMut(&MoverJobSpec) -> Result<OperationResult, Failed>,
) -> Result<OperationResult, Failed> {
    let may_keep_cache = matches!(
        spec.operation,
        Operation::Backup { .. } | Operation::Maintain { .. }
    );
    let has_cache = may_keep_cache && uses_cache_volume(spec, settings);
    let may_be_of_cache = |failed: &Failed| {
        let is_of_storage = failed.cause.as_ref().is_some_and(|cause| cause.is_of_storage(at));
        has_cache && CACHE_FAILURES.contains(&failed.failure.class) && !is_of_storage
    };
    let Failed { failure, result, .. } = match attempt(spec) {
        Err(failed) if may_be_of_cache(&failed) => failed,
        done => return done,
    };

    let mut uncached = spec.clone();
    uncached.repository.cache = None;
    // The first attempt may have deleted a damaged snapshot, whose data an unchecked backup would reuse.
    if failure.class == FailureClass::SnapshotsDamaged
        && *result != OperationResult::None
        && let Operation::Backup { items } = &mut uncached.operation
    {
        for item in items {
            item.check.get_or_insert_default();
        }
    }

    log("trying again with a temporary cache");
    let done = attempt(&uncached)?;

    empty_cache(&settings.cache);
    Ok(done)
}

/// Removes the files of a cache volume. A file that remains costs the next Job only another attempt.
fn empty_cache(volume: &Path) {
    let entries = fs::read_dir(volume).into_iter().flatten().flatten();
    for entry in entries.filter(|entry| Cache::has_entry(&entry.file_name())) {
        let path = entry.path();
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            // Another Job may be using the volume, and its kopia would wait forever for a missing directory.
            let _ = fs::remove_dir_all(&path).and_then(|()| fs::create_dir(&path));
        } else {
            let _ = fs::remove_file(&path);
        }
    }
}

fn open_and_dispatch(
    at: &Location,
    password: &[u8],
    spec: &MoverJobSpec,
    settings: &Settings,
    unique_id: &mut Option<RepositoryId>,
) -> Result<OperationResult, Failed> {
    outage::probe("cannot open the repository", at)?;
    let engine = configure_engine(spec, settings);
    let open = || open_with_any_reading(&*engine, at, password, spec, settings);

    // A Kopia backup waits only in its check, and only a new pod can mount a volume again.
    let is_backup = matches!(spec.operation, Operation::Backup { .. });
    let opened = if (is_backup && spec.repository.engine == EngineKind::Kopia) || at.directory().is_some() {
        open()
    } else {
        outage::retry(open)
    };

    let error = match opened {
        Ok(mut repository) => {
            return dispatch(repository.as_mut(), spec, Origin::Existing, settings, unique_id);
        }
        Err(error) => error,
    };

    let is_absent = error.class() == ErrorClass::NotInitialized;
    if is_absent && may_create(spec) {
        let refuse = |why| {
            operation_failed(format!(
                "cannot create the repository: {why}. Remove that character"
            ))
        };
        text::check_path("the path in spec.backend", spec.repository.backend.path()).map_err(refuse)?;
        let password = password::for_new_repository(password).map_err(refuse)?;
        let mut repository = engine.initialize(at, &Password::new(password))?;
        return dispatch(repository.as_mut(), spec, Origin::Created, settings, unique_id);
    }

    if is_absent && spec.repository.unique_id.is_some() {
        log(&format!("details: {error}"));
        return Err(failure(FailureClass::RepositoryNotInitialized, REPOSITORY_LOST).into());
    }
    Err(error.into())
}

fn open_with_any_reading(
    engine: &dyn Engine,
    at: &Location,
    password: &[u8],
    spec: &MoverJobSpec,
    settings: &Settings,
) -> Result<Box<dyn Repository>, EngineError> {
    let is_wrong = |error: &EngineError| error.class() == ErrorClass::InvalidPassword;
    let mut readings = password::readings(password).unwrap_or_default();
    if spec.repository.engine == EngineKind::Kopia {
        // kopia trims a password, and empties its cache after a wrong one.
        readings.dedup_by(|one, other| one.trim() == other.trim());
        if readings.len() > 1 && uses_cache_volume(spec, settings) {
            let open = |reading: &String| Kopia::default().open(at, &Password::new(reading));
            readings.sort_by_cached_key(|reading| open(reading).is_err_and(|error| is_wrong(&error)));
        }
    }

    let last = readings.pop().unwrap_or_default();
    let open = |reading| engine.open(at, &Password::new(reading));
    let mut attempts = readings.into_iter().map(open);
    let opened = attempts.find(|opened| !opened.as_ref().is_err_and(is_wrong));
    opened.unwrap_or_else(|| open(last))
}

/// An operation waits for an outage if it takes, restores or checks a backup, unless a user is waiting for its answer.
/// Deletions and maintenance wait only with Restic, because kopia has its own retries.
fn storage_timeouts(spec: &MoverJobSpec, configured: outage::Timeouts) -> outage::Timeouts {
    let operation = &spec.operation;
    let is_dry_run = matches!(operation, Operation::Restore { item } if item.dry_run);
    let moves_data = matches!(
        operation,
        Operation::Restore { .. } | Operation::Backup { .. } | Operation::Verify { .. }
    );
    let removes_data = matches!(
        operation,
        Operation::DeleteBatch { .. } | Operation::Maintain { .. }
    );

    if is_dry_run || matches!(operation, Operation::Browse { .. }) {
        configured.interactive()
    } else if moves_data || (removes_data && spec.repository.engine == EngineKind::Restic) {
        configured
    } else {
        configured.without_waiting()
    }
}

/// Whether the Job should start as few kopia processes as possible. The others run `repository connect`, which also proves
/// that kopia can open the repository.
fn connects_on_demand(spec: &MoverJobSpec) -> bool {
    matches!(
        spec.operation,
        Operation::Backup { .. } | Operation::Restore { .. } | Operation::Browse { .. }
    )
}

/// Whether kopia keeps its cache on the Job's cache volume instead of in /tmp. If the pod has no `fsGroup`, a new PVC can be
/// writable only by root.
fn uses_cache_volume(spec: &MoverJobSpec, settings: &Settings) -> bool {
    spec.repository.cache.is_some() && !spec.operation.checks_data() && access::is_writable(&settings.cache)
}

fn configure_engine(spec: &MoverJobSpec, settings: &Settings) -> Box<dyn Engine> {
    let repository = &spec.repository;
    let cache = repository.cache.filter(|_| !spec.operation.checks_data());

    match repository.engine {
        EngineKind::Kopia => Box::new(Kopia {
            binary: None,
            cache: Some(Cache {
                directory: uses_cache_volume(spec, settings).then(|| settings.cache.clone()),
                sizes: cache.unwrap_or_default(),
            }),
            format: repository.kopia.clone().unwrap_or_default(),
            throttle: repository.throttle.unwrap_or_default(),
            central: spec.central,
            connects_on_demand: connects_on_demand(spec),
            may_create: may_create(spec),
            clock: None,
        }),
        EngineKind::Restic => Box::new(Restic),
    }
}

/// Runs a job spec against an open repository.
pub(crate) fn run_with_repository(
    repository: &mut dyn Repository,
    spec: &str,
    settings: &Settings,
) -> Outcome {
    let mut unique_id = None;
    let done = MoverJobSpec::parse(spec)
        .map_err(|error| Failed::from(failure(FailureClass::InvalidWork, error.to_string())))
        .and_then(|spec| {
            dispatch(repository, &spec, Origin::Existing, settings, &mut unique_id)
                .map_err(|failed| disclose(failed, &spec))
        });
    outcome(done, unique_id)
}

fn dispatch(
    repository: &mut dyn Repository,
    spec: &MoverJobSpec,
    origin: Origin,
    settings: &Settings,
    unique_id: &mut Option<RepositoryId>,
) -> Result<OperationResult, Failed> {
    log(&format!("connected, unique id {}", repository.unique_id()));
    *unique_id = Some(repository.unique_id().to_owned());

    if let Some(recorded) = &spec.repository.unique_id
        && recorded != repository.unique_id()
    {
        return Err(replaced(&spec.operation, recorded, repository));
    }

    let clusters: Vec<&str> = spec
        .replaced_clusters
        .iter()
        .chain([&spec.cluster])
        .map(String::as_str)
        .collect();

    match &spec.operation {
        Operation::Bootstrap { create: _ } => bootstrap::run(repository, spec, origin),
        Operation::Probe => Ok(OperationResult::Probed {
            fingerprint: repository.fingerprint(),
        }),
        Operation::Backup { items } => {
            let client = spec.results.as_ref().map(|to| ResultsClient::new(to, settings));
            backup::run(repository, spec.repository.engine, &spec.cluster, items, client)
        }
        Operation::DeleteBatch {
            members,
            kept,
            others,
        } => delete::run(repository, &clusters, members, kept, others),
        Operation::Pin { item } => pin::run(repository, &clusters, item),
        Operation::Verify {
            source,
            read_percent,
            restore_to,
            tuning,
        } => verify::run(repository, source, *read_percent, restore_to.as_deref(), *tuning),
        Operation::Replicate(request) => replicate::run(require_kopia(repository)?, request),
        Operation::Serve {
            address,
            read_only,
            login,
        } => serve::run(require_kopia(repository)?, *address, *read_only, login.as_deref()),
        Operation::List { measure, size } => {
            let measurements = list::Measurements {
                snapshots: *measure,
                repository: *size,
            };
            list::run(repository, measurements, spec.results.as_ref(), settings)
        }
        Operation::Resolve { wanted } => resolve::run(repository, &spec.cluster, wanted),
        Operation::Browse { wanted, session } => {
            browse::run(repository, &spec.cluster, &clusters, wanted, session)
        }
        Operation::Restore { item } => {
            let results = spec.results.as_ref();
            restore::run(repository, item, results, settings)
        }
        Operation::Maintain {
            effort,
            ownership,
            abandoned,
        } => maintain::run(repository, &clusters, *effort, ownership, abandoned.as_ref()),
    }
}

fn require_kopia(repository: &mut dyn Repository) -> Result<&mut Connection, Failure> {
    let message = "invalid job spec: the operation requires engine Kopia";
    repository
        .as_kopia()
        .ok_or_else(|| failure(FailureClass::InvalidWork, message))
}

/// A repository that was connected before is never created again.
fn may_create(spec: &MoverJobSpec) -> bool {
    matches!(spec.operation, Operation::Bootstrap { create: true }) && spec.repository.unique_id.is_none()
}

/// The failure for a repository whose unique ID is not the `recorded` one.
fn replaced(operation: &Operation, recorded: &str, repository: &dyn Repository) -> Failed {
    let found = repository.unique_id();
    let failure = failure(
        FailureClass::RepositoryReplaced,
        format!(
            "the repository has unique id {found}, expected {recorded}: it was replaced, or a \
             different volume is mounted. Put the original repository back, or \
             create a new Repository object for this one"
        ),
    );

    let Operation::DeleteBatch { members, .. } = operation else {
        return failure.into();
    };
    let result = OperationResult::Batch {
        missing: Vec::new(),
        result_codes: result_codes::write(&vec![ResultCode::RepositoryReplaced; members.len()]),
    };
    Failed::new(failure, result)
}

fn read_password(secrets: &Path, key: &str) -> Result<Vec<u8>, Failure> {
    if key.is_empty() || key.contains('/') || key.starts_with("..") {
        return Err(unreadable_password(key, "invalid Secret key name"));
    }

    let bytes =
        fs::read(secrets.join(key)).map_err(|cause| unreadable_password(key, &cause.kind().to_string()))?;
    password::readings(&bytes).map_err(|why| unreadable_password(key, &why))?;
    Ok(bytes)
}

fn unreadable_password(key: &str, why: &str) -> Failure {
    let advice = "Check the Secret and key named in spec.encryption.passwordSecretRef";
    let message = format!("cannot read the repository password: {why} (key `{key}`). {advice}");
    failure(FailureClass::InvalidPassword, message)
}
