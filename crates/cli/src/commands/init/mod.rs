//! `kubectl holdfast init`: creates a Repository or ClusterRepository and its Secrets from a URL, and waits until it
//! is connected.
//!
//! The password has its own immutable Secret, which this command never replaces once it may be in use
//! (`docs/design/plugin.md#setup-commands`).

mod cluster;
mod messages;
pub mod offline;
#[cfg(test)]
pub mod recovery_tests;
mod saved_password;
mod secrets;
mod target;
mod unused_password;
mod url;
mod volume;

use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use holdfast_api::backend::Storage;
use holdfast_api::maintenance::RepositoryMaintenance;
use holdfast_api::repository::{Concurrency, Engine, RepositorySpec};
use holdfast_api::{Repository, Snapshot, conditions, names};
use holdfast_core::reasons::Reason;
use holdfast_protocol::text;
use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;

use crate::backups::runs::{self, Outcome, Run};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::manifest::Manifest;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::text::printable;
use crate::client::wait::Wait;
use crate::protection::mover_resources;
use crate::recovery;
use crate::terminal::submit::{DryRun, Flags};
use crate::terminal::{spinner, transcript};
use target::{Found, Target};

/// `protect --all` starts a backup of every PVC at once, and their schedules share one hour.
const MAX_CONCURRENT_JOBS: u32 = 8;

const DEFAULT_NAME: &str = "backups";
/// Seconds after which the operator, which polls Secrets, has noticed a change.
const SECRET_NOTICE_WAIT: Duration = Duration::from_secs(30);

const CLEAR_TEXT_WARNING: &str = "The Secrets are in clear text: encrypt them before you commit them. Keep a copy of the \
    password outside the cluster, because the backups cannot be read without it.";

const NOT_RETAINED: &str =
    "Run init again once the PVC is bound, so that its volume outlives the namespace.\n";

const EXAMPLES: &str = "URLs, and the environment variables that hold their credentials:
  s3://BUCKET/PREFIX                AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY
  s3:ENDPOINT/BUCKET/PREFIX         The same, in the syntax of restic
  gs://BUCKET/PREFIX                KOPIA_GCS_CREDENTIALS
  azure://ACCOUNT/CONTAINER/PREFIX  AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN
  sftp://USER@HOST[:PORT]/PATH      KOPIA_SFTP_KEY_DATA, KOPIA_SFTP_KNOWN_HOSTS
  webdav[+http]://HOST/PATH         KOPIA_WEBDAV_USERNAME, KOPIA_WEBDAV_PASSWORD
  nfs://SERVER/PATH
  pvc://NAME[/PATH]

The Repository is named `backups` by default. Give each namespace its own prefix, or use --cluster, which creates the \
ClusterRepository `shared` for all namespaces.
If connecting fails, correct the command and run it again. It never changes a password that is in use.

Examples:
  kubectl holdfast init s3://my-bucket/shop
  kubectl holdfast init s3://my-bucket/shop --endpoint http://minio.minio:9000
  kubectl holdfast init s3://my-bucket/shop --existing --password-file password.txt
  kubectl holdfast init s3://my-bucket/cluster --cluster
  kubectl holdfast init s3://my-bucket/shop --dry-run -o yaml";

#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    /// Where to store the backups, such as s3://BUCKET/PREFIX.
    url: String,
    /// Repository format. Defaults to kopia, or with --existing to the format that the storage has.
    #[arg(long, value_enum, ignore_case = true)]
    engine: Option<EngineArg>,
    #[command(flatten)]
    s3: url::S3Flags,
    /// Use the credentials in this existing Secret instead of the environment.
    #[arg(long, value_name = "NAME")]
    credentials_secret: Option<String>,
    /// Read the password from this file, or - for stdin, instead of generating and saving one.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Connect to a repository that already has backups, and never create one.
    #[arg(long)]
    existing: bool,
    #[command(flatten)]
    cluster: cluster::ClusterFlags,
    #[command(flatten)]
    flags: Flags,
}

impl Args {
    fn given_password(&self, is_new: bool) -> Result<Option<Vec<u8>>> {
        let file = self.password_file.as_deref();
        file.map(|file| secrets::read_password(file, is_new)).transpose()
    }
}

/// Fails if a new repository would get an invisible character. An existing one may have it, so that is a warning.
fn refuse_if_new<T: Default>(checked: Result<T, String>, is_new: bool) -> Result<T> {
    checked.or_else(|problem| {
        ensure!(
            !is_new,
            "{problem}: remove it, or add --existing if a repository has it"
        );
        transcript::warn(&problem);
        Ok(T::default())
    })
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum EngineArg {
    Kopia,
    Restic,
}

impl Run for Repository {
    runs::conditions_from_status!();

    fn outcome(&self) -> Option<Outcome> {
        let ready = conditions::get(self.conditions(), conditions::READY)?;
        if ready.status == "True" && !conditions::is_suspended(ready) {
            return Some(Outcome::Succeeded);
        }
        (self.spec.suspend || runs::obstacle(self.conditions()).is_some()).then_some(Outcome::Failed)
    }
}

/// Creates or corrects the repository and its Secrets, and reports its state.
///
/// # Errors
/// Changes nothing if the URL is invalid, credentials are missing, or the storage or password of a connected repository
/// would change. If the repository then fails to connect, the objects remain, and the command can be repeated.
pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let Found {
        target,
        old,
        connection,
    } = Target::read(connection, args).await?;
    let connection = &connection;
    let flags = &args.flags;
    let plan = Plan::new(connection, &target, args, old).await?;

    if plan.old.is_none() && flags.dry_run != Some(DryRun::Client) {
        // Admission checks the Repository first, so that a rejection leaves no Secret behind.
        target
            .create(connection, &plan.wanted, RequestMode::DryRun)
            .await?;
    }
    if let Some(secret) = &plan.credentials {
        flags.say(&messages::copied_key(secret))?;
    }
    if let Some(holders) = target.key_holders(&plan.wanted, &connection.namespace) {
        flags.say(&format!("{holders}\n"))?;
    }

    if flags.dry_run.is_some() {
        return plan.preview(&target, flags);
    }

    if let Some(pvc) = plan.wanted.spec.backend.storage().pvc_name()
        && !plan.old.as_ref().is_some_and(has_connected)
    {
        volume::check_released(connection, pvc).await?;
    }
    let mut new_file = None;
    if let Some(password) = &plan.generated_password {
        let is_first = saved_password::read(&plan.wanted.spec, &connection.namespace).is_none();
        let saved = saved_password::save(&plan.wanted.spec, &connection.namespace, password);
        if is_first {
            new_file = saved.as_ref().ok().cloned();
        }
        flags.say(&messages::saved_password(saved))?;
    }

    let repository = Box::pin(plan.apply(connection, &target, flags)).await?;
    report(connection, &target, args, repository, new_file.as_deref()).await
}

/// The objects that `init` writes.
struct Plan {
    /// The repository before the command, if it exists.
    old: Option<Repository>,
    wanted: Repository,
    password: PasswordSecret,
    /// A password Secret that was never used, and that `password` replaces.
    replaced_password: Option<Secret>,
    /// The password to save on this computer. An earlier `init` may have generated it for a mistyped location.
    generated_password: Option<Vec<u8>>,
    /// The storage credentials to create or update.
    credentials: Option<Secret>,
}

/// The Secret that holds the repository's password after the command.
enum PasswordSecret {
    Existing { name: String },
    New(Box<Secret>),
}

impl Plan {
    /// Compares the arguments with the cluster, without changing anything.
    async fn new(
        connection: &Connection,
        target: &Target,
        args: &Args,
        old: Option<Repository>,
    ) -> Result<Self> {
        let name = target::name(args);
        let mut wanted = target.adapt(wanted_repository(
            args,
            &connection.namespace,
            name,
            old.as_ref(),
        )?)?;
        if old.is_none() {
            let scope = wanted.namespace();
            mover_resources::set_requests(connection, scope.as_deref(), &mut wanted.spec).await?;
        }

        let connected = old.as_ref().filter(|old| has_connected(old));
        let has_backups = args.existing || connected.is_some();
        let given = args.given_password(!has_backups)?;
        let saved = saved_password::read(&wanted.spec, &connection.namespace);

        let is_outdated = |stored: &[u8]| match &given {
            Some(given) => given != stored,
            None => secrets::is_generated(stored) && saved.as_ref().is_some_and(|saved| saved != stored),
        };
        let replaced_password = unused_password::find(connection, target, old.as_ref(), is_outdated).await?;
        if let Some(secret) = &replaced_password {
            wanted.spec.encryption.password_secret_ref.name = unused_password::replacement_name(name, secret);
        }
        target.validate(&wanted)?;

        // A repository that has connected keeps its spec.
        if let Some(old) = connected {
            ensure_same_storage(old, &wanted.spec)?;
        }
        let spec = connected.map_or(&wanted.spec, |old| &old.spec);

        let reference = &spec.encryption.password_secret_ref;
        let existing = objects::find::<Secret>(connection, &reference.name).await?;
        let stored = existing
            .as_ref()
            .map(|secret| secrets::value(secret, &reference.key));
        let choice = secrets::PasswordChoice {
            stored,
            given,
            saved,
            has_backups,
        };
        let new = choice.decide(&reference.name, &connection.namespace)?;

        let mut generated_password = new.as_deref().or(stored).map(Vec::from);
        generated_password.take_if(|value| args.password_file.is_some() || !secrets::is_generated(value));
        let password = match new {
            Some(new) => {
                PasswordSecret::New(secrets::password_secret(&connection.namespace, spec, &new).into())
            }
            None => PasswordSecret::Existing {
                name: reference.name.clone(),
            },
        };

        // The environment may hold a user's personal keys, which must not replace keys that work.
        let credentials = match spec.backend.storage().secret() {
            Some(_) if old.as_ref().is_some_and(is_ready) => None,
            Some(needed) => secrets::credentials(connection, needed, args, has_backups).await?,
            None => None,
        };

        Ok(Self {
            old,
            wanted,
            password,
            replaced_password,
            generated_password,
            credentials,
        })
    }

    fn preview(&self, target: &Target, flags: &Flags) -> Result<String> {
        let mut new_secrets: Vec<&Secret> = Vec::new();
        match &self.password {
            PasswordSecret::New(secret) => new_secrets.push(secret),
            PasswordSecret::Existing { name } => flags.say(&format!(
                "Secret {name} already holds the password, and is left out. Keep its manifest in Git: a new namespace \
                 or cluster cannot read the backups without it."
            ))?,
        }
        new_secrets.extend(self.credentials.as_ref());

        // The reference to an existing password is printed in full.
        let explicit: &[&str] = if self.old.is_some() {
            &["/passwordSecretRef/key"]
        } else {
            &[]
        };
        let repository = target.manifest(&self.wanted, explicit)?;
        preview(new_secrets.into_iter(), repository, flags)
    }

    /// Writes the Secrets and then the repository, which it returns.
    async fn apply(mut self, connection: &Connection, target: &Target, flags: &Flags) -> Result<Repository> {
        if let PasswordSecret::New(secret) = &self.password {
            let created = runs::create(connection, &**secret, RequestMode::Persist).await?;
            unused_password::record(&mut self.wanted, &created);
        }
        if let Some(credentials) = &self.credentials {
            secrets::store_credentials(connection, credentials).await?;
        }

        let repository = match &self.old {
            None => {
                target
                    .create(connection, &self.wanted, RequestMode::Persist)
                    .await?
            }
            Some(old) if is_ready(old) => old.clone(),
            Some(old) => retry(connection, target, old, &self.wanted, flags).await?,
        };

        if let Some(secret) = &self.replaced_password {
            unused_password::delete(connection, secret, &repository).await?;
        }
        Ok(repository)
    }
}

/// The output of `--dry-run`: the new Secrets, followed by the repository.
fn preview<'a>(
    secrets: impl Iterator<Item = &'a Secret>,
    repository: Manifest,
    flags: &Flags,
) -> Result<String> {
    let mut all = secrets.map(Manifest::of).collect::<Result<Vec<_>>>()?;
    if flags.output.is_structured() && !all.is_empty() {
        flags.say(CLEAR_TEXT_WARNING)?;
    }

    all.push(repository);
    flags.preview_all(&all)
}

/// Waits for the connection and for the list of backups, and says what to do next.
async fn report(
    connection: &Connection,
    target: &Target,
    args: &Args,
    mut repository: Repository,
    new_file: Option<&Path>,
) -> Result<String> {
    let flags = &args.flags;
    // The user may interrupt the wait, but some PVCs are bound only by the Job that connects.
    let pvc = repository.spec.backend.storage().pvc_name().map(str::to_owned);
    let retain = async || volume::retain(connection, pvc.as_deref(), flags).await.is_some();
    // In a recovery, the PVC may be a new one that has only the name of the repository's.
    let mut is_retained = !(args.existing && flags.wait) && retain().await;
    if flags.wait {
        repository = wait_until_listed(connection, target, args, repository, new_file).await?;
        is_retained = is_retained || retain().await;
    }

    let at_risk = conditions::get(repository.conditions(), conditions::STORAGE_AT_RISK);
    match at_risk.filter(|risk| risk.status == "True") {
        // The operator reads the volume again only if the repository changes.
        Some(_) if is_retained => {
            let touch = MergePatch::annotation(names::REVERIFY_REQUESTED_AT, clock::now());
            target.patch(connection, &repository.name_any(), &touch).await?;
        }
        Some(risk) => flags.say(&format!("Warning: {}\n", printable(&risk.message)))?,
        None if pvc.is_some() && !is_retained && !flags.wait => flags.say(NOT_RETAINED)?,
        None => {}
    }
    let argument = target.object(&repository)?.object_name();
    if let Some(note) = messages::foreign_owner(repository.conditions(), &argument) {
        flags.say(&note)?;
    }

    let namespace = connection.namespace.as_str();
    flags.say(&messages::summary(&repository))?;
    if !args.existing || args.password_file.is_none() {
        flags.say(&messages::password_advice(&repository, namespace))?;
    }
    flags.say(&match target {
        Target::Namespaced => next_step(connection, &repository).await?,
        Target::Cluster(_) => cluster::next_step(connection, &repository).await?,
    })?;

    if flags.output.is_structured() {
        return flags.output.serialize(&target.object(&repository)?);
    }
    Ok(String::new())
}

/// Waits until the repository is connected and has listed its backups. Fails with the remedy if it cannot connect.
/// `new_file` has the password that this command has saved first for the location.
async fn wait_until_listed(
    connection: &Connection,
    target: &Target,
    args: &Args,
    repository: Repository,
    new_file: Option<&Path>,
) -> Result<Repository> {
    let deadline = args.flags.deadline();
    let mut repository = target
        .wait_unless(connection, repository, deadline, violates_quota)
        .await?;
    if args.existing && is_absent(&repository) {
        repository = Box::pin(search(connection, target, repository, args, deadline)).await?;
    }

    if !is_ready(&repository) {
        // A later `init` would take that file for the repository's password.
        let is_wrong =
            !has_connected(&repository) && runs::has_reason(&repository, &[Reason::InvalidPassword]);
        if is_wrong && new_file.is_some_and(|file| std::fs::remove_file(file).is_ok()) {
            args.flags
                .say("Removed the saved password, because it does not open this repository.\n")?;
        }
        // The quotas only refine the remedy, so a failed list must not replace the repository's error.
        let quotas = objects::list(connection, Some(&connection.namespace), None)
            .await
            .unwrap_or_default();
        bail!(messages::failure(
            &repository,
            args.password_file.as_deref(),
            &quotas
        ));
    }

    target.wait_for_scan(connection, repository, deadline).await
}

/// Whether a ResourceQuota rejects the pod that connects. The operator would give up only at the deadline of its Job.
fn violates_quota(repository: &Repository) -> bool {
    mover_resources::quota_remedy(&runs::message(repository), Some(&repository.spec), &[]).is_some()
}

/// Says whether to recover or to protect the namespace, or which other namespaces the backups belong to.
async fn next_step(connection: &Connection, repository: &Repository) -> Result<String> {
    let namespace = Some(connection.namespace.as_str());
    let snapshots: Vec<Snapshot> = objects::list(connection, namespace, None).await?;
    let pvcs = objects::list(connection, namespace, None).await?;

    let status = repository.status.as_ref();
    let catalog = status
        .and_then(|status| status.catalog.clone())
        .unwrap_or_default();
    if snapshots.is_empty()
        && let Some(owners) = recovery::elsewhere::describe(connection, &catalog.unplaced).await
    {
        return Ok(owners);
    }

    let missing = recovery::missing::find(&snapshots, &pvcs);
    Ok(messages::next_step(repository, &missing))
}

/// Whether the storage has no repository in the format of `spec.engine`, and never had one.
fn is_absent(repository: &Repository) -> bool {
    let obstacle = runs::obstacle(repository.conditions());
    !has_connected(repository)
        && obstacle.is_some_and(|ready| ready.reason == Reason::RepositoryNotInitialized)
}

/// Tries the other engine and the other spelling of the location, after the `first` attempt has found no repository.
async fn search(
    connection: &Connection,
    target: &Target,
    first: Repository,
    args: &Args,
    deadline: Option<tokio::time::Instant>,
) -> Result<Repository> {
    let mut last = first.clone();
    let spellings = [Some(first.spec.clone()), url::other_spelling(&first.spec)];
    for spec in spellings.into_iter().flatten() {
        for engine in [Engine::Kopia, Engine::Restic] {
            let mut other = first.clone();
            (other.spec.backend, other.spec.engine, other.spec.create) = (spec.backend.clone(), engine, None);
            let is_typed = spec.backend == first.spec.backend;
            let is_excluded = if engine == first.spec.engine {
                is_typed
            } else {
                args.engine.is_some()
            };
            if is_excluded || target.validate(&other).is_err() {
                continue;
            }

            last = retry(connection, target, &last, &other, &args.flags).await?;
            last = target.wait_unless(connection, last, deadline, |_| false).await?;
            // The credentials may be limited to the typed prefix, so other errors prove nothing about another one.
            let is_found = has_connected(&last) || runs::has_reason(&last, &[Reason::InvalidPassword]);
            if is_found || (is_typed && !is_absent(&last)) {
                return Ok(last);
            }
        }
    }

    // A later `init` creates a repository with the object's engine.
    let undo = MergePatch::of_spec(&last.spec, |spec| spec.clone_from(&first.spec));
    target.patch(connection, &last.name_any(), &undo).await?;
    Ok(first)
}

fn is_ready(repository: &Repository) -> bool {
    repository.outcome() == Some(Outcome::Succeeded)
}

fn has_connected(repository: &Repository) -> bool {
    repository
        .status
        .as_ref()
        .is_some_and(|status| status.unique_id.is_some())
}

/// The Repository to create. It keeps the engine, the password and the mover settings of an `old` one.
fn wanted_repository(
    args: &Args,
    namespace: &str,
    name: &str,
    old: Option<&Repository>,
) -> Result<Repository> {
    let credentials = args
        .credentials_secret
        .clone()
        .unwrap_or_else(|| format!("{name}-credentials"));
    let engine = match args.engine {
        Some(EngineArg::Kopia) => Engine::Kopia,
        Some(EngineArg::Restic) => Engine::Restic,
        None => old.map_or(Engine::Kopia, |old| old.spec.engine),
    };

    let is_new = !args.existing && !old.is_some_and(has_connected);
    refuse_if_new(text::check_path("the URL", &args.url), is_new)?;

    let mut spec = RepositorySpec {
        engine,
        backend: url::backend(&args.url, &args.s3, &credentials)?,
        concurrency: old
            .and_then(|old| old.spec.concurrency.clone())
            .or(Some(Concurrency {
                max_concurrent_jobs: MAX_CONCURRENT_JOBS,
                ..Concurrency::default()
            })),
        ..RepositorySpec::default()
    };

    match old {
        Some(old) => {
            spec.encryption = old.spec.encryption.clone();
            spec.mover_defaults.clone_from(&old.spec.mover_defaults);
        }
        None => spec.encryption.password_secret_ref.name = format!("{name}-password"),
    }

    if !args.existing {
        spec.create.get_or_insert_default().enabled = true;
        if engine == Engine::Restic {
            // No other client prunes a new repository.
            spec.maintenance = Some(RepositoryMaintenance {
                enabled: true,
                ..RepositoryMaintenance::default()
            });
        }
    }

    Ok(Repository {
        metadata: objects::metadata(namespace, name),
        spec,
        status: None,
    })
}

/// The URL that `init` accepts for the storage. Empty if the backend is invalid.
pub fn storage_url(storage: Storage<'_>) -> String {
    let location = storage.location().map(|at| at.to_string()).unwrap_or_default();

    // Users copy the URL into `init --existing`, so the account and the user go where `init` expects them.
    if let Storage::Azure(at) = storage {
        location.replacen("://", &format!("://{}/", at.storage_account), 1)
    } else if let Storage::Sftp(at) = storage {
        location.replacen("://", &format!("://{}@", at.username), 1)
    } else if is_plain_webdav(storage) {
        location.replacen("://", "+http://", 1)
    } else {
        location
    }
}

fn is_plain_webdav(storage: Storage<'_>) -> bool {
    matches!(storage, Storage::WebDav(at) if at.url.starts_with("http://"))
}

/// The engine and the address, for messages and comparisons.
fn address(spec: &RepositorySpec) -> String {
    let storage = spec.backend.storage();
    let url = storage_url(storage);
    let url_has_details = matches!(storage, Storage::Azure(_) | Storage::Sftp(_)) || is_plain_webdav(storage);

    match storage.address_details() {
        Some(details) if !url_has_details => format!("{url} ({details}, {:?})", spec.engine),
        Some(_) | None => format!("{url} ({:?})", spec.engine),
    }
}

fn ensure_same_storage(old: &Repository, wanted: &RepositorySpec) -> Result<()> {
    let current = address(&old.spec);
    let other = url::other_spelling(wanted).map(|other| address(&other));
    let wanted = address(wanted);
    ensure!(
        current == wanted || other.as_ref() == Some(&current),
        "{} {} already stores backups at {current}, so nothing was changed. To add a repository at \
         {wanted}, choose another name with --name.",
        target::kind(old),
        old.name_any()
    );
    Ok(())
}

/// Corrects a Repository that has never connected, and has the operator connect again at once. With `--wait`, returns
/// when the status no longer reports the earlier attempt.
async fn retry(
    connection: &Connection,
    target: &Target,
    old: &Repository,
    wanted: &Repository,
    flags: &Flags,
) -> Result<Repository> {
    let name = old.name_any();
    let mut current = correct(connection, target, &name, wanted).await?;

    // Any change of a Secret ends the operator's backoff.
    let touch = MergePatch::annotation(names::REVERIFY_REQUESTED_AT, clock::now());
    let password = &current.spec.encryption.password_secret_ref.name;
    objects::patch::<Secret>(connection, password, &touch, RequestMode::Persist).await?;

    spinner::describe("Waiting for the operator to connect again.");
    let wait = Wait::at_most(SECRET_NOTICE_WAIT, None);
    while !wait.is_over() {
        let is_observed = conditions::get(current.conditions(), conditions::READY)
            .is_none_or(|ready| ready.observed_generation == current.metadata.generation);
        let is_new =
            current.outcome() != Some(Outcome::Failed) || next_attempt(&current) != next_attempt(old);
        if !flags.wait || (is_observed && is_new) {
            break;
        }
        current = wait.next(async || target.get(connection, &name).await).await?;
    }
    Ok(current)
}

/// Applies the [`correction`] to a Repository that has never connected, and returns the Repository.
///
/// # Errors
/// If a request fails, or the Repository has connected to other storage than the `wanted` one.
async fn correct(
    connection: &Connection,
    target: &Target,
    name: &str,
    wanted: &Repository,
) -> Result<Repository> {
    let mut current = target.get(connection, name).await?;
    while !has_connected(&current) {
        // The operator may connect meanwhile, and the storage must not change after that.
        let patch = correction(&current, wanted).if_unchanged(&current.metadata);
        let error = match target.patch(connection, name, &patch).await {
            Ok(corrected) => return Ok(corrected),
            Err(error) => error,
        };

        // Each status that the operator writes while it connects causes a conflict.
        let latest = target.get(connection, name).await?;
        if latest.resource_version() == current.resource_version() {
            return Err(error);
        }
        current = latest;
    }

    ensure_same_storage(&current, &wanted.spec)?;
    Ok(current)
}

fn next_attempt(repository: &Repository) -> Option<Timestamp> {
    repository.status.as_ref()?.connection.as_ref()?.next_attempt_at
}

/// The patch that gives a Repository the settings that the arguments of `init` decide, and keeps the others.
fn correction(current: &Repository, wanted: &Repository) -> MergePatch {
    MergePatch::of(current, |repository| {
        if repository.annotations().contains_key(names::PASSWORD_SECRET_UID) {
            // An earlier `init` created the Repository and chose its maintenance, which depends on `--existing`.
            repository.spec.maintenance.clone_from(&wanted.spec.maintenance);
        }
        for (key, value) in wanted.annotations() {
            repository.annotations_mut().insert(key.clone(), value.clone());
        }

        repository.spec.engine = wanted.spec.engine;
        repository.spec.backend = wanted.spec.backend.clone();
        repository.spec.encryption = wanted.spec.encryption.clone();
        repository.spec.create.get_or_insert_default().enabled = wanted.spec.create.is_some();
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;
    use serde_json::json;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: Args,
    }

    fn repository(line: &str) -> Repository {
        let args = Line::parse_from(line.split(' ')).args;
        let repository = super::wanted_repository(&args, "shop", "backups", None).unwrap();
        runs::validate(&repository).unwrap();
        repository
    }

    #[tokio::test(start_paused = true)]
    async fn format_of_an_existing_repository_is_detected() {
        let env = crate::testing::TestEnv::new().await;
        env.init("--engine restic").await;
        let env = env.replace_cluster().await;
        let output = env.init("--existing").await;
        assert!(!output.assert_has("Restic").text.contains("Store the password"));
    }

    #[tokio::test(start_paused = true)]
    async fn wrong_password_is_reported_under_the_flag_that_gave_it() {
        use crate::testing::{Fault, Op, TestEnv};
        use holdfast_protocol::outcome::FailureClass;

        let env = TestEnv::new().await;
        env.init("").await;
        env.set_fault(Op::Connect, Fault::Fail(FailureClass::InvalidPassword, "invalid"));
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "a wrong password").unwrap();

        let flag = format!("--password-file {}", file.path().display());
        let output = env
            .run(&format!(
                "init s3://backups/old --name old --existing --credentials-secret keys {flag}"
            ))
            .await;
        assert!(
            !output.assert_has(&flag).text.contains("Secret old-password"),
            "{output}"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn status_written_during_a_correction_fails_init_only_if_the_old_storage_has_connected() {
        use crate::testing::{Fault, Op, TestEnv};
        use holdfast_protocol::outcome::FailureClass;

        for (status, expected) in [
            (json!({ "observedGeneration": 0 }), "is ready: s3://backups/right"),
            (
                json!({ "uniqueId": "id" }),
                "already stores backups at s3://backups/typo",
            ),
        ] {
            let env = TestEnv::new().await;
            env.init("").await;
            env.set_fault(Op::Connect, Fault::Fail(FailureClass::InvalidPassword, "invalid"));
            env.run("init s3://backups/typo --name new --credentials-secret keys")
                .await;
            env.clear_faults();

            let mut status = Some(status);
            env.server.on_write(move |write, objects| {
                if write.path.ends_with("/repositories/new")
                    && let Some(status) = status.take()
                {
                    objects.edit(&write.path, |stored| {
                        json_patch::merge(&mut stored["status"], &status)
                    });
                }
                None
            });

            let output = env
                .run("init s3://backups/right --name new --credentials-secret keys")
                .await;
            output.assert_has(expected);
        }
    }

    #[test]
    fn stored_password_is_never_replaced() {
        let choose = |stored: Option<&str>, given: Option<&str>, has_backups| {
            let choice = secrets::PasswordChoice {
                stored: stored.map(str::as_bytes),
                given: given.map(Vec::from),
                saved: None,
                has_backups,
            };
            choice.decide("s", "shop")
        };
        assert_eq!(choose(Some("old"), None, false).unwrap(), None);
        assert_eq!(choose(Some("old\n"), Some("old"), true).unwrap(), None);
        let error = choose(Some("old"), Some("new"), false).unwrap_err().to_string();
        assert!(error.contains("nothing was changed"), "{error}");
        assert_eq!(choose(None, Some("mine"), true).unwrap(), Some("mine".into()));
        choose(None, None, true).unwrap_err();
        let generated = choose(None, None, false).unwrap();
        assert_eq!(generated.as_ref().map(Vec::len), Some(48));
        assert_ne!(generated, choose(None, None, false).unwrap());
    }

    #[test]
    fn password_is_unused_only_until_the_repository_that_it_was_created_for_connects() {
        let metadata = json!({ "name": "backups-password", "uid": "1" });
        let secret = serde_json::from_value(json!({ "metadata": metadata })).unwrap();
        let mut all = ["init s3://b/shop", "init s3://b/other"].map(repository);
        unused_password::record(&mut all[0], &secret);
        assert!(unused_password::is_unused(&secret, &all[..1]));
        for users in [&all[..0], &all[1..], &all[..]] {
            assert!(!unused_password::is_unused(&secret, users));
        }
        all[0].status.get_or_insert_default().unique_id = Some("id".into());
        assert!(!unused_password::is_unused(&secret, &all[..1]));
    }

    #[test]
    fn existing_repository_is_neither_created_nor_pruned() {
        let new = repository("init s3://b/shop --endpoint http://minio:9000 --engine restic").spec;
        assert!(new.create.is_some() && new.maintenance.is_some(), "{new:?}");
        assert!(new.backend.s3.unwrap().is_plain_http());
        let existing = repository("init s3://b/shop --engine restic --existing").spec;
        assert!(
            existing.create.is_none() && existing.maintenance.is_none(),
            "{existing:?}"
        );
    }

    #[test]
    fn manifest_has_only_what_the_arguments_decide() {
        let manifest = Manifest::of(&repository("init nfs://nas/tank")).unwrap();
        assert_eq!(
            json!(manifest)["spec"],
            json!({
                "engine": "Kopia",
                "concurrency": { "maxConcurrentJobs": 8 },
                "backend": { "filesystem": { "path": "/", "volume": { "nfs": { "server": "nas", "path": "/tank" } } } },
                "encryption": { "passwordSecretRef": { "name": "backups-password" } },
                "create": { "enabled": true },
            })
        );
    }

    #[test]
    fn cluster_repository_serves_all_namespaces_from_the_secrets_of_one() {
        let target = |mode: cluster::Mode| Target::Cluster(Box::new(mode.sharing()));
        let manifest = |mode, line| {
            let shared = target(mode).adapt(repository(line))?;
            target(mode).validate(&shared)?;
            anyhow::Ok(json!(target(mode).manifest(&shared, &[])?))
        };
        let projected = manifest(cluster::Mode::Projection, "init s3://b/all --cluster").unwrap();
        assert_eq!(projected["kind"], "ClusterRepository");
        assert_eq!(projected["metadata"], json!({ "name": "backups" }));
        let spec = &projected["spec"];
        assert_eq!(spec["allowedNamespaces"], json!({ "all": true }));
        assert_eq!(spec["credentialProjection"], json!({ "allowed": true }));
        assert_eq!(spec["encryption"]["passwordSecretRef"]["namespace"], "shop");

        manifest(cluster::Mode::Projection, "init pvc://vault --cluster").unwrap_err();
        let central = manifest(cluster::Mode::Central, "init pvc://vault --cluster=central").unwrap();
        assert_eq!(central["spec"]["execution"], json!({ "mode": "Central" }));
        assert_eq!(central["spec"].get("credentialProjection"), None);
    }

    #[test]
    fn correction_replaces_the_storage_and_keeps_other_fields() {
        let mut stored = json!(repository("init s3://b/shop"));
        stored["spec"]["newer"] = json!(1);
        let wanted = repository("init pvc://vault");
        correction(&serde_json::from_value(stored.clone()).unwrap(), &wanted).apply_to(&mut stored);
        assert_eq!(stored["spec"]["backend"], json!(wanted.spec.backend));
        assert_eq!(stored["spec"]["newer"], 1);
    }

    #[test]
    fn printed_url_is_the_one_that_init_accepts() {
        for url in [
            "azure://account/container/shop/",
            "sftp://backup@nas:2222/tank/shop",
            "webdav://nas/shop",
            "webdav+http://nas:8080/shop",
        ] {
            let spec = repository(&format!("init {url}")).spec;
            assert_eq!(address(&spec), format!("{url} (Kopia)"));
        }
    }

    #[test]
    fn failure_suggests_an_endpoint_only_for_s3_without_one() {
        let suggests = |line| messages::failure(&repository(line), None, &[]).contains("--endpoint");
        assert!(suggests("init s3://b/shop"));
        assert!(!suggests("init s3://b/shop --endpoint s3.example.org"));
        assert!(!suggests("init pvc://vault"));
    }

    #[test]
    fn unsupported_s3_servers_are_named_only_if_the_server_has_answered() {
        use crate::diagnosis::inventory::tests::condition;

        for (url, reason, is_named) in [
            ("s3://b/shop", "CredentialsRefused", true),
            ("s3://b/shop", "BackendUnreachable", false),
            ("s3://b/shop", "RepositoryFull", false),
            ("gs://b/shop", "CredentialsRefused", false),
        ] {
            let mut failed = repository(&format!("init {url}"));
            let ready = serde_json::from_value(condition("Ready", "False", reason, "")).unwrap();
            failed.status.get_or_insert_default().conditions = vec![ready];

            let message = messages::failure(&failed, None, &[]);

            for limit in ["virtual-hosted", "encryption header"] {
                assert_eq!(message.contains(limit), is_named, "{message}");
            }
        }
    }

    #[test]
    fn connected_repository_is_not_moved() {
        let old = repository("init s3://b/shop --endpoint https://s3.example.org");
        let check = |line| ensure_same_storage(&old, &repository(line).spec);
        check("init s3://b/shop/ --endpoint s3.example.org").unwrap();
        for other in [
            "init s3://b/other --endpoint s3.example.org",
            "init s3://b/shop --endpoint other.example.org",
            "init s3://b/shop --endpoint s3.example.org --engine restic",
        ] {
            check(other).expect_err(other);
        }
    }
}
