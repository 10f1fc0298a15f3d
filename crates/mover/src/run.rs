//! Reads the job spec, opens the repository and dispatches to the requested operation.
//!
//! Only a bootstrap without a recorded unique id may create a repository. Every other operation that opens
//! the repository first checks its unique id.

use crate::post::ResultsClient;
use crate::settings::Settings;
use crate::{
    access, backup, bootstrap, browse, delete, list, location, maintain, pin, replicate, resolve, restore,
    serve, verify,
};
use holdfast_engine::kopia::{Cache, Connection, Kopia};
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine, EngineError, ErrorClass, Location, Password, Repository};
use holdfast_protocol::outcome::{Failure, FailureClass, OperationResult, Outcome};
use holdfast_protocol::restore::RestoreResult;
use holdfast_protocol::result_codes::{self, ResultCode};
use holdfast_protocol::work::{EngineKind, MoverJobSpec, Operation};

use std::io::Write;
use std::path::Path;

/// The message for a repository that was connected before and is absent now.
const LOST: &str = "The backups are gone: the storage no longer contains the repository. If its volume is not mounted, \
    or spec.backend or spec.engine was changed, correct that. Otherwise restore the repository from a copy, or start \
    again with the commands that `kubectl holdfast doctor` prints.";

/// A failure with the operation's partial result.
pub(crate) struct Failed {
    pub(crate) failure: Failure,
    pub(crate) result: Box<OperationResult>,
}

impl From<Failure> for Failed {
    fn from(failure: Failure) -> Self {
        Self {
            failure,
            result: Box::new(OperationResult::None),
        }
    }
}

impl From<EngineError> for Failed {
    fn from(error: EngineError) -> Self {
        failure_of(&error).into()
    }
}

/// The message never quotes the engine. [`disclose`] adds the engine's words for the users who may read them.
pub(crate) fn failure_of(error: &EngineError) -> Failure {
    let class = match error.class() {
        ErrorClass::InvalidPassword => FailureClass::InvalidPassword,
        ErrorClass::NotInitialized => FailureClass::RepositoryNotInitialized,
        ErrorClass::Replaced => FailureClass::RepositoryReplaced,
        ErrorClass::CredentialsRefused => FailureClass::CredentialsRefused,
        ErrorClass::Unreachable => FailureClass::BackendUnreachable,
        ErrorClass::RepositoryFull => FailureClass::RepositoryFull,
        ErrorClass::SourceUnreadable => FailureClass::SourceUnreadable,
        ErrorClass::Damaged => FailureClass::SnapshotsDamaged,
        ErrorClass::TargetUnwritable | ErrorClass::Killed | ErrorClass::Failed => {
            FailureClass::OperationFailed
        }
    };
    log(&format!("details: {error}"));
    match error.plain() {
        Some(plain) => failure(class, plain),
        None => Failure {
            class,
            message: error.classified(),
            details: Some(error.to_string()),
        },
    }
}

/// Makes the details the message, unless tenants of central movers read it.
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

pub(crate) fn failure(class: FailureClass, message: impl Into<String>) -> Failure {
    Failure {
        class,
        message: message.into(),
        details: None,
    }
}

/// Logs a line to stdout, ignoring write errors.
pub(crate) fn log(line: &str) {
    if cfg!(test) {
        println!("{line}");
    } else {
        let _ = writeln!(std::io::stdout().lock(), "{line}");
    }
}

/// Whether to exit with 0 so that the Job does not retry: the operation is confirmed, or it failed
/// in a way that a retry cannot fix or could make worse.
pub(crate) fn confirmed(outcome: &Outcome) -> bool {
    let batch = if let OperationResult::Batch { result_codes, .. } = &outcome.result {
        result_codes::read(result_codes, result_codes.chars().count())
            .is_some_and(|result_codes| result_codes.iter().all(|l| l.confirms()))
    } else {
        true
    };
    let is_final = matches!(
        outcome.result,
        OperationResult::Restore(RestoreResult::Restored { .. } | RestoreResult::Incomplete)
            | OperationResult::Verified(_)
            | OperationResult::NeedsUser { .. }
    );
    let class = outcome.error.as_ref().map(|error| error.class);
    let is_beyond_repair = matches!(outcome.result, OperationResult::BackedUp { .. })
        && class == Some(FailureClass::SnapshotsDamaged);
    (class.is_none() && batch) || is_final || is_beyond_repair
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

pub(crate) fn outcome(done: Result<OperationResult, Failed>, unique_id: Option<String>) -> Outcome {
    let (result, error) = match done {
        Ok(result) => (result, None),
        Err(failed) => (*failed.result, Some(failed.failure)),
    };
    Outcome {
        version: holdfast_protocol::VERSION,
        unique_id,
        error,
        result,
    }
}

fn try_perform(
    spec: &MoverJobSpec,
    settings: &Settings,
    unique_id: &mut Option<String>,
) -> Result<OperationResult, Failed> {
    let password = read_password(&settings.secrets, &spec.repository.password_key)?;
    let engine = engine(spec, settings);
    let access = &spec.repository;
    let volume = Path::new(holdfast_protocol::REPOSITORY_DIR);
    let at = location::resolve(&access.backend, access.engine, volume, &settings.backend)?;
    log(&format!(
        "holdfast-mover {}: opening {at}",
        env!("CARGO_PKG_VERSION")
    ));
    std::thread::sleep(settings.connect_delay);
    if spec.operation == Operation::Probe {
        let fingerprint = engine.fingerprint(&at);
        return Ok(OperationResult::Probed { fingerprint });
    }
    if let (Operation::Restore { item }, Location::Directory(directory)) = (&spec.operation, &at)
        && item.check_repository
    {
        access::check_repository(directory)?;
    }
    let mut run = || -> Result<OperationResult, Failed> {
        let (mut repository, created) = match engine.open(&at, &password) {
            Ok(repository) => (repository, false),
            Err(error) if error.class() == ErrorClass::NotInitialized && may_create(spec) => {
                (engine.initialize(&at, &password)?, true)
            }
            Err(error) if error.class() == ErrorClass::NotInitialized && access.unique_id.is_some() => {
                log(&format!("details: {error}"));
                return Err(failure(FailureClass::RepositoryNotInitialized, LOST).into());
            }
            Err(error) => return Err(error.into()),
        };
        dispatch(repository.as_mut(), spec, created, settings, unique_id)
    };
    if let Operation::Backup { items } = &spec.operation
        && let [item] = items.as_slice()
    {
        return access::suggest_user(item, at.directory(), run);
    }
    run()
}

/// Whether less than a twentieth of the cache volume, and less than 256 MiB, is free. kopia's cache limits do not apply to
/// indexes, and a backup fails if it cannot store them.
fn is_full(cache: &Path) -> bool {
    rustix::fs::statvfs(cache).is_ok_and(|volume| {
        volume.f_bavail < volume.f_blocks / 20 && volume.f_bavail.saturating_mul(volume.f_frsize) < 256 << 20
    })
}

fn engine(spec: &MoverJobSpec, settings: &Settings) -> Box<dyn Engine> {
    let repository = &spec.repository;
    // An intact copy in a persistent cache would hide damage in the repository.
    let checks_data = matches!(spec.operation, Operation::Verify { .. } | Operation::Replicate(_))
        || matches!(&spec.operation, Operation::Backup { items } if items.iter().any(crate::checked_backup::applies));
    let cache = if checks_data { None } else { repository.cache };
    // Without an fsGroup, only root may be able to write to a new cache PVC. kopia then uses /tmp, as it does if
    // the volume is full.
    let directory = Some(&settings.cache).filter(|path| access::is_writable(path) && !is_full(path));
    match repository.engine {
        EngineKind::Kopia => Box::new(Kopia {
            binary: None,
            cache: Some(Cache {
                directory: cache.and(directory.cloned()),
                sizes: cache.unwrap_or_default(),
            }),
            format: repository.kopia.clone().unwrap_or_default(),
            throttle: repository.throttle.unwrap_or_default(),
            central: spec.central,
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
            dispatch(repository, &spec, false, settings, &mut unique_id)
                .map_err(|failed| disclose(failed, &spec))
        });
    outcome(done, unique_id)
}

fn dispatch(
    repository: &mut dyn Repository,
    spec: &MoverJobSpec,
    created: bool,
    settings: &Settings,
    unique_id: &mut Option<String>,
) -> Result<OperationResult, Failed> {
    log(&format!("connected, unique id {}", repository.unique_id()));
    *unique_id = Some(repository.unique_id().to_owned());
    let recorded = spec.repository.unique_id.as_deref();
    if let Some(recorded) = recorded.filter(|r| *r != repository.unique_id()) {
        return Err(replaced(&spec.operation, recorded, repository));
    }
    let clusters: Vec<&str> = spec
        .replaced_clusters
        .iter()
        .chain([&spec.cluster])
        .map(String::as_str)
        .collect();
    match &spec.operation {
        Operation::Bootstrap { create: _ } => bootstrap::run(repository, spec, created),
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
        Operation::Replicate(request) => {
            let password = read_password(&settings.secrets, &spec.repository.password_key)?;
            replicate::run(require_kopia(repository)?, request, &password)
        }
        Operation::Serve {
            address,
            read_only,
            login,
        } => serve::run(require_kopia(repository)?, address, *read_only, login.as_deref()),
        Operation::List { measure, size } => {
            list::run(repository, *measure, *size, spec.results.as_ref(), settings)
        }
        Operation::Resolve { wanted } => resolve::run(repository, &spec.cluster, wanted),
        Operation::Browse { wanted, session } => {
            browse::run(repository, &spec.cluster, &clusters, wanted, session)
        }
        Operation::Restore { item } => {
            let results = spec.results.as_ref();
            restore::run(repository, item, spec.repository.engine, results, settings)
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

fn replaced(operation: &Operation, recorded: &str, repository: &dyn Repository) -> Failed {
    let found = repository.unique_id();
    let failure = failure(
        FailureClass::RepositoryReplaced,
        format!(
            "the repository has unique id {found}, expected {recorded}: it was replaced, or a \
             different volume is mounted. Nothing was changed. Put the original repository back, or \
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
    Failed {
        failure,
        result: Box::new(result),
    }
}

pub(crate) fn read_spec(path: &Path) -> Result<MoverJobSpec, Failure> {
    let rejected = |message: String| failure(FailureClass::InvalidWork, message);
    let text = std::fs::read_to_string(path).map_err(|cause| {
        let displayed = path.display();
        rejected(format!(
            "cannot read the job spec {displayed}: {cause}. The Job must mount it"
        ))
    })?;
    let spec = MoverJobSpec::parse(&text).map_err(|e| rejected(e.to_string()))?;
    let unique_id = spec.repository.unique_id.as_deref();
    let problem = if matches!(spec.operation, Operation::Bootstrap { create: true }) && unique_id.is_some() {
        "`create` must be false once the repository has a recorded unique id"
    } else if !matches!(spec.operation, Operation::Bootstrap { .. }) && unique_id.is_none_or(str::is_empty) {
        "every operation except bootstrap requires the repository's unique id"
    } else {
        return Ok(spec);
    };
    Err(rejected(format!("invalid job spec: {problem}")))
}

fn read_password(secrets: &Path, key: &str) -> Result<Password, Failure> {
    let rejected = |why: &str| {
        let advice = "Check the Secret and key named in spec.encryption.passwordSecretRef";
        failure(
            FailureClass::InvalidPassword,
            format!("cannot read the repository password: {why} (key `{key}`). {advice}"),
        )
    };
    if key.is_empty() || key.contains('/') || key.starts_with("..") {
        return Err(rejected("invalid Secret key name"));
    }
    let text = std::fs::read(secrets.join(key)).map_err(|cause| rejected(&cause.kind().to_string()))?;
    let text = String::from_utf8(text).map_err(|_| rejected("the value is not UTF-8"))?;
    // Secrets created from files usually end with an unintended newline.
    let text = text.strip_suffix('\n').unwrap_or(&text);
    let text = text.strip_suffix('\r').unwrap_or(text);
    if text.is_empty() {
        return Err(rejected("the value is empty"));
    }
    Ok(Password::new(text))
}
