//! `kubectl holdfast init`: creates a Repository or ClusterRepository and its Secrets from a URL, and waits until it
//! is connected.
//!
//! The password has its own immutable Secret, which this command never replaces once it may be in use
//! (`docs/design/plugin.md#setup-commands`).

mod cluster;
pub mod offline;
mod target;
mod unused_password;
mod url;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::backend::{BackendSecret, Storage};
use holdfast_api::maintenance::RepositoryMaintenance;
use holdfast_api::repository::{Concurrency, Engine, RepositorySpec};
use holdfast_api::{Repository, Snapshot, conditions, names};
use holdfast_core::command::Command;
use holdfast_core::reasons::Reason;
use holdfast_core::units;
use k8s_openapi::ByteString;
use k8s_openapi::api::core::v1::{ResourceQuota, Secret};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;

use crate::backups::runs::{self, Outcome, Run};
use crate::client::clock;
use crate::client::connect::Connection;
use crate::client::manifest::Manifest;
use crate::client::object_name::ObjectName;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::text::printable;
use crate::diagnosis;
use crate::protection::mover_resources;
use crate::recovery;
use crate::terminal::spinner;
use crate::terminal::submit::{DryRun, Flags};
use target::Target;

/// `protect --all` starts a backup of every PVC at once, and their schedules share one hour.
const MAX_CONCURRENT_JOBS: u32 = 8;

const DEFAULT_NAME: &str = "backups";
/// Seconds after which the operator, which polls Secrets, has noticed a change.
const NOTICE_WAIT: u32 = 30;

const CLEAR_TEXT_WARNING: &str = "The Secrets are in clear text: encrypt them before you commit them. Keep a copy of the \
    password outside the cluster, because the backups cannot be read without it.";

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
    /// Read the password from this file, or - for stdin, instead of generating one.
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

pub async fn run(connection: &Connection, args: &Args) -> Result<String> {
    let (target, old, connection) = Target::read(connection, args).await?;
    let connection = &connection;
    let namespace = connection.namespace.as_str();
    let flags = &args.flags;
    let name = target::name(args);
    let mut wanted = target.adapt(repository(args, namespace, name, old.as_ref())?)?;
    if old.is_none() {
        let scope = wanted.namespace();
        mover_resources::set_requests(connection, scope.as_deref(), &mut wanted.spec).await?;
    }
    let given = args.password_file.as_deref().map(read_password).transpose()?;
    let replaced = unused_password::find(connection, &target, old.as_ref(), given.as_deref()).await?;
    if let Some(secret) = &replaced {
        wanted.spec.encryption.password_secret_ref.name = unused_password::replacement_name(name, secret);
    }
    target.validate(&wanted)?;
    let connected = old.as_ref().filter(|old| has_connected(old));
    if let Some(old) = connected {
        ensure_same_storage(old, &wanted.spec)?;
    }
    let spec = connected.map_or(&wanted.spec, |old| &old.spec);

    let reference = &spec.encryption.password_secret_ref;
    let stored = objects::find::<Secret>(connection, &reference.name).await?;
    let stored = stored.as_ref().map(|secret| value(secret, &reference.key));
    let has_backups = args.existing || connected.is_some();
    let password = new_password(stored, given, has_backups, &reference.name, namespace)?;
    let password = password.map(|password| password_secret(namespace, spec, &password));
    // The environment may hold a user's personal keys, which must not replace keys that work.
    let is_ready = old.as_ref().and_then(Run::outcome) == Some(true);
    let keys = match spec.backend.storage().secret() {
        Some(needed) if !is_ready => {
            credentials(connection, needed, args.credentials_secret.is_none()).await?
        }
        Some(_) | None => None,
    };

    if old.is_none() && flags.dry_run != Some(DryRun::Client) {
        // Admission checks the Repository first, so that a rejection leaves no Secret behind.
        target.create(connection, &wanted, RequestMode::DryRun).await?;
    }
    if let Some(holders) = target.key_holders(&wanted, namespace) {
        flags.say(&format!("{holders}\n"))?;
    }
    if flags.dry_run.is_some() {
        if password.is_none() {
            flags.say(&format!(
                "Secret {} already holds the password, and is left out. Keep its manifest in Git: a new namespace \
                 or cluster cannot read the backups without it.",
                reference.name
            ))?;
        }
        let mut all = password
            .iter()
            .chain(&keys)
            .map(Manifest::of)
            .collect::<Result<Vec<_>>>()?;
        if flags.output.is_structured() && !all.is_empty() {
            flags.say(CLEAR_TEXT_WARNING)?;
        }
        // The reference to an existing password is printed in full.
        let explicit: &[&str] = if old.is_some() {
            &["/passwordSecretRef/key"]
        } else {
            &[]
        };
        all.push(target.manifest(&wanted, explicit)?);
        return flags.preview_all(&all);
    }
    if let Some(password) = &password {
        unused_password::record(
            &mut wanted,
            &runs::create(connection, password, RequestMode::Persist).await?,
        );
    }
    if let Some(keys) = &keys {
        store_credentials(connection, keys).await?;
    }
    let repository: Repository = match &old {
        None => target.create(connection, &wanted, RequestMode::Persist).await?,
        Some(old) if is_ready => old.clone(),
        Some(old) => retry(connection, &target, old, &wanted, flags.wait).await?,
    };
    if let Some(secret) = &replaced {
        unused_password::delete(connection, secret, &repository).await?;
    }
    report(connection, &target, args, repository).await
}

/// Waits for the connection and for the list of backups, and says what to do next.
async fn report(
    connection: &Connection,
    target: &Target,
    args: &Args,
    mut repository: Repository,
) -> Result<String> {
    let flags = &args.flags;
    let deadline = flags.deadline();
    if flags.wait {
        // The operator would report this only at the deadline of its Job.
        let violates_quota = |repository: &Repository| {
            mover_resources::quota_remedy(&runs::message(repository), Some(&repository.spec), &[]).is_some()
        };
        repository = target
            .wait_unless(connection, repository, deadline, violates_quota)
            .await?;
        if args.existing && args.engine.is_none() {
            repository = Box::pin(try_other_engine(connection, target, repository, deadline)).await?;
        }
        if repository.outcome() != Some(Outcome::Succeeded) {
            let quotas = objects::list(connection, Some(&connection.namespace), None).await;
            bail!(
                "{}",
                failure(
                    &repository,
                    args.password_file.as_deref(),
                    &quotas.unwrap_or_default()
                )
            );
        }
        repository = target.wait_for_scan(connection, repository, deadline).await?;
    }
    let at_risk = conditions::get(repository.conditions(), conditions::STORAGE_AT_RISK);
    if let Some(risk) = at_risk.filter(|risk| risk.status == "True") {
        flags.say(&format!("Warning: {}\n", printable(&risk.message)))?;
    }
    let argument = target.object(&repository)?.object_name();
    if let Some(note) = foreign_owner(repository.conditions(), &argument) {
        flags.say(&note)?;
    }
    let namespace = connection.namespace.as_str();
    flags.say(&summary(&repository))?;
    if !args.existing || args.password_file.is_none() {
        flags.say(&password_advice(&repository, namespace))?;
    }
    flags.say(&match target {
        Target::Namespaced => {
            let snapshots: Vec<Snapshot> = objects::list(connection, Some(namespace), None).await?;
            let pvcs = objects::list(connection, Some(namespace), None).await?;
            let status = repository.status.as_ref();
            let catalog = status
                .and_then(|status| status.catalog.clone())
                .unwrap_or_default();
            let owners = if snapshots.is_empty() {
                recovery::elsewhere::describe(connection, &catalog.unplaced).await
            } else {
                None
            };
            owners.unwrap_or_else(|| next_step(&repository, &recovery::missing::find(&snapshots, &pvcs)))
        }
        Target::Cluster(_) => cluster::next_step(connection, &repository).await?,
    })?;
    if flags.output.is_structured() {
        return flags.output.serialize(&target.object(&repository)?);
    }
    Ok(String::new())
}

/// Whether the storage has no repository in the format of `spec.engine`, and never had one.
fn is_absent(repository: &Repository) -> bool {
    let obstacle = runs::obstacle(repository.conditions());
    !has_connected(repository)
        && obstacle.is_some_and(|ready| ready.reason == Reason::RepositoryNotInitialized)
}

/// Connects with the other engine if the `first` has found no repository.
async fn try_other_engine(
    connection: &Connection,
    target: &Target,
    first: Repository,
    deadline: Option<tokio::time::Instant>,
) -> Result<Repository> {
    let mut other = first.clone();
    other.spec.engine = if first.spec.engine == Engine::Kopia {
        Engine::Restic
    } else {
        Engine::Kopia
    };
    other.spec.create = None;
    if !is_absent(&first) || target.validate(&other).is_err() {
        return Ok(first);
    }
    let other = retry(connection, target, &first, &other, true).await?;
    let other = target.wait_unless(connection, other, deadline, |_| false).await?;
    if !is_absent(&other) {
        return Ok(other);
    }
    // A later `init` creates a repository with the object's engine.
    let undo = MergePatch::of_spec(&other.spec, |spec| spec.engine = first.spec.engine);
    target.patch(connection, &other.name_any(), &undo).await?;
    Ok(first)
}

/// Names the other client that owns the maintenance of `repository`.
fn foreign_owner(all: &[Condition], repository: &ObjectName) -> Option<String> {
    let found = conditions::get(all, conditions::MAINTENANCE_CONFIGURED)?;
    (found.reason == Reason::MaintainedElsewhere || found.reason == Reason::TakeoverRequired).then(|| {
        format!(
            "{} To take over:\n    {}\n",
            printable(&found.message),
            diagnosis::take_over(repository)
        )
    })
}

fn has_connected(repository: &Repository) -> bool {
    repository
        .status
        .as_ref()
        .is_some_and(|status| status.unique_id.is_some())
}

/// The Repository to create. It keeps the engine, the password and the mover settings of an `old` one.
fn repository(args: &Args, namespace: &str, name: &str, old: Option<&Repository>) -> Result<Repository> {
    let credentials = args
        .credentials_secret
        .clone()
        .unwrap_or_else(|| format!("{name}-credentials"));
    let engine = match args.engine {
        Some(EngineArg::Kopia) => Engine::Kopia,
        Some(EngineArg::Restic) => Engine::Restic,
        None => old.map_or(Engine::Kopia, |old| old.spec.engine),
    };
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

/// Returns the URL that `init` accepts for the storage, and the endpoint or path that the URL leaves out. The URL is
/// empty if the backend is invalid.
pub fn storage_url(storage: Storage<'_>) -> (String, Option<&str>) {
    let location = storage.location().map(|at| at.to_string()).unwrap_or_default();
    let details = storage.address_details();
    // Users copy the URL into `init --existing`, so the account and the user go where `init` expects them.
    if let Storage::Azure(at) = storage {
        (
            location.replacen("://", &format!("://{}/", at.storage_account), 1),
            None,
        )
    } else if let Storage::Sftp(at) = storage {
        (location.replacen("://", &format!("://{}@", at.username), 1), None)
    } else if matches!(storage, Storage::WebDav(at) if at.url.starts_with("http://")) {
        (location.replacen("://", "+http://", 1), None)
    } else {
        (location, details)
    }
}

/// The engine and the address, for messages and comparisons.
fn address(spec: &RepositorySpec) -> String {
    let (location, details) = storage_url(spec.backend.storage());
    let details = details.map(|text| format!("{text}, ")).unwrap_or_default();
    format!("{location} ({details}{:?})", spec.engine)
}

fn ensure_same_storage(old: &Repository, wanted: &RepositorySpec) -> Result<()> {
    let current = address(&old.spec);
    let wanted = address(wanted);
    ensure!(
        current == wanted,
        "{} {} already stores backups at {current}, so nothing was changed. To add a repository at \
         {wanted}, choose another name with --name.",
        target::kind(old),
        old.name_any()
    );
    Ok(())
}

fn read_password(file: &Path) -> Result<String> {
    let text = if file == Path::new("-") {
        std::io::read_to_string(std::io::stdin())
    } else {
        std::fs::read_to_string(file)
    };
    let text = text.with_context(|| format!("cannot read the password from {}", file.display()))?;
    ensure!(!without_newline(&text).is_empty(), "the password file is empty");
    Ok(without_newline(&text).to_owned())
}

/// Jobs ignore one final line ending of a password.
fn without_newline(text: &str) -> &str {
    let text = text.strip_suffix('\n').unwrap_or(text);
    text.strip_suffix('\r').unwrap_or(text)
}

fn is_same_password(stored: &[u8], given: &str) -> bool {
    without_newline(&String::from_utf8_lossy(stored)) == given
}

/// The value of a Secret's key; empty if the key is missing.
fn value<'a>(secret: &'a Secret, key: &str) -> &'a [u8] {
    let found = secret.data.as_ref().and_then(|data| data.get(key));
    found.map_or(&[], |bytes| &bytes.0)
}

/// The password to store, or `None` if the Secret exists.
fn new_password(
    stored: Option<&[u8]>,
    given: Option<String>,
    has_backups: bool,
    secret: &str,
    namespace: &str,
) -> Result<Option<String>> {
    match (stored, given) {
        (Some(stored), Some(given)) if !is_same_password(stored, &given) => bail!(
            "Secret {secret} already holds another password, so nothing was changed. Omit --password-file to use \
             it. If no backup was made with it, delete it and try again:\n    kubectl delete secret {secret} -n {namespace}"
        ),
        (Some(_), _) => Ok(None),
        (None, Some(given)) => Ok(Some(given)),
        (None, None) if has_backups => {
            bail!("an existing repository needs its password: add --password-file FILE")
        }
        (None, None) => {
            let mut bytes = [0_u8; 24];
            let random = rustls::crypto::aws_lc_rs::default_provider().secure_random;
            random
                .fill(&mut bytes)
                .map_err(|_| anyhow!("cannot generate a password: use --password-file"))?;
            Ok(Some(bytes.map(|byte| format!("{byte:02x}")).concat()))
        }
    }
}

fn password_secret(namespace: &str, repository: &RepositorySpec, password: &str) -> Secret {
    let reference = &repository.encryption.password_secret_ref;
    let values = [(reference.key.clone(), password.to_owned())];
    Secret {
        immutable: Some(true),
        ..secret(namespace, &reference.name, values.into())
    }
}

/// A Secret that Flux, Argo CD and Helm never prune, because the backups outlive the manifests.
fn secret(namespace: &str, name: &str, values: BTreeMap<String, String>) -> Secret {
    let annotations = [
        ("kustomize.toolkit.fluxcd.io/prune", "disabled"),
        ("argocd.argoproj.io/sync-options", "Prune=false,Delete=false"),
        ("helm.sh/resource-policy", "keep"),
    ];
    Secret {
        metadata: ObjectMeta {
            annotations: Some(
                annotations
                    .map(|(key, value)| (key.to_owned(), value.to_owned()))
                    .into(),
            ),
            ..objects::metadata(namespace, name)
        },
        string_data: Some(values),
        ..Secret::default()
    }
}

/// The Secret with the credentials from the environment, or `None` to use the one in the cluster.
async fn credentials(
    connection: &Connection,
    needed: BackendSecret<'_>,
    from_environment: bool,
) -> Result<Option<Secret>> {
    let name = &needed.reference.name;
    if from_environment && let Some(secret) = environment_credentials(&connection.namespace, &needed)? {
        return Ok(Some(secret));
    }
    if objects::find::<Secret>(connection, name).await?.is_some() {
        return Ok(None);
    }
    ensure!(
        from_environment,
        "there is no Secret {name} in namespace {}: create it first",
        connection.namespace
    );
    Err(missing_credentials(&needed))
}

/// The Secret with the credentials from the environment; `None` if it has none. Fails if they are incomplete.
fn environment_credentials(namespace: &str, needed: &BackendSecret<'_>) -> Result<Option<Secret>> {
    let keys = needed.required_keys.iter().chain(needed.optional_keys);
    let found: BTreeMap<String, String> = keys
        .filter_map(|key| Some(((*key).to_owned(), std::env::var(key).ok()?)))
        .filter(|(_, value)| !value.is_empty())
        .collect();
    if found.is_empty() {
        return Ok(None);
    }
    ensure!(
        needed.required_keys.iter().all(|key| found.contains_key(*key)),
        missing_credentials(needed)
    );
    Ok(Some(secret(namespace, &needed.reference.name, found)))
}

fn missing_credentials(needed: &BackendSecret<'_>) -> anyhow::Error {
    let keys = match needed.required_keys {
        [] => needed.optional_keys.join(" or "),
        required => required.join(" and "),
    };
    anyhow!("the storage needs credentials: set {keys} in the environment, or use --credentials-secret")
}

/// Creates the Secret, or replaces only its credentials, because a Secret that a user wrote can also hold the password.
async fn store_credentials(connection: &Connection, secret: &Secret) -> Result<()> {
    let name = secret.name_any();
    if objects::find::<Secret>(connection, &name).await?.is_none() {
        return runs::create(connection, secret, RequestMode::Persist)
            .await
            .map(drop);
    }
    // A token belongs to the keys that it came with, so the patch removes any old one. A new token is not removed,
    // because `stringData` takes precedence over `data`.
    let tokens =
        ["AWS_SESSION_TOKEN", "AZURE_STORAGE_SAS_TOKEN"].map(|key| (key.to_owned(), ByteString::default()));
    let with_tokens = Secret {
        data: Some(tokens.into()),
        ..Secret::default()
    };
    let patch = MergePatch::of(&with_tokens, |stored| {
        stored.data = Some(BTreeMap::new());
        stored.string_data = secret.string_data.clone();
    });
    objects::patch::<Secret>(connection, &name, &patch, RequestMode::Persist)
        .await
        .map(drop)
}

/// Corrects a Repository that has never connected, and has the operator connect again at once. With `wait`, returns when
/// the status no longer reports the earlier attempt.
async fn retry(
    connection: &Connection,
    target: &Target,
    old: &Repository,
    wanted: &Repository,
    wait: bool,
) -> Result<Repository> {
    let name = old.name_any();
    let mut current = target.get(connection, &name).await?;
    if !has_connected(&current) {
        // The operator may connect meanwhile, and the storage must not change after that.
        let patch = correction(&current, wanted).if_unchanged(&current.metadata);
        current = target.patch(connection, &name, &patch).await?;
    }
    // Any change of a Secret ends the operator's backoff.
    let touch = MergePatch::annotation(names::REVERIFY_REQUESTED_AT, clock::now());
    let password = &current.spec.encryption.password_secret_ref.name;
    objects::patch::<Secret>(connection, password, &touch, RequestMode::Persist).await?;
    let attempt = |repository: &Repository| repository.status.as_ref()?.connection.as_ref()?.next_attempt_at;
    spinner::describe("Waiting for the operator to connect again.");
    for _ in 0..NOTICE_WAIT {
        let is_observed = conditions::get(current.conditions(), conditions::READY)
            .is_none_or(|ready| ready.observed_generation == current.metadata.generation);
        let is_new = current.outcome() != Some(Outcome::Failed) || attempt(&current) != attempt(old);
        if !wait || (is_observed && is_new) {
            break;
        }
        tokio::time::sleep(Duration::from_secs(1)).await;
        current = target.get(connection, &name).await?;
    }
    Ok(current)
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

fn failure(repository: &Repository, password_file: Option<&Path>, quotas: &[ResourceQuota]) -> String {
    let name = repository.name_any();
    let reason = runs::obstacle(repository.conditions()).and_then(|ready| Reason::parse(&ready.reason));
    let at = address(&repository.spec);
    if reason == Some(Reason::InvalidPassword) {
        let source = match password_file {
            Some(file) => format!("--password-file {}", file.display()),
            None => format!("Secret {}", repository.spec.encryption.password_secret_ref.name),
        };
        return format!(
            "{at} holds a repository that the password in {source} does not open. To use its backups, run init \
             again with --existing --password-file FILE, where FILE has that repository's password. For a new \
             repository, choose another URL."
        );
    }
    if is_absent(repository) {
        return format!(
            "there is no repository at {at}. Check the URL and --engine. A new repository needs an empty location and no --existing."
        );
    }
    let kind = target::kind(repository);
    let message = runs::message(repository);
    let quotas: Vec<_> = quotas.iter().collect();
    if let Some(patch) = mover_resources::quota_remedy(&message, Some(&repository.spec), &quotas) {
        let namespace = repository.namespace();
        let object = ObjectName::with_kind(kind, names::GROUP, namespace.as_deref(), &name);
        return format!(
            "{kind} {name} at {at} is not ready: {}.\nSet spec.moverDefaults.resources as the ResourceQuota \
             requires, and run init again:\n    kubectl patch {object} --type=merge -p '{patch}'",
            message.trim_end_matches('.')
        );
    }
    let fix = if reason == Some(Reason::CredentialsRefused) {
        "Correct the environment variables from which init fills the Secret, or the Secret of --credentials-secret"
    } else {
        "Fix that"
    };
    let hint = if matches!(repository.spec.backend.storage(), Storage::S3(s3) if s3.endpoint.is_none()) {
        " If the bucket is not on AWS, add --endpoint URL."
    } else {
        ""
    };
    format!(
        "{kind} {name} at {at} is not ready: {}.\n{fix}, and run init again.{hint}",
        message.trim_end_matches('.')
    )
}

fn next_step(repository: &Repository, missing: &[String]) -> String {
    let namespace = repository.namespace().unwrap_or_default();
    let stats = repository
        .status
        .as_ref()
        .and_then(|status| status.storage_stats.as_ref());
    match stats.and_then(|stats| stats.snapshot_count).unwrap_or(0) {
        0 => format!(
            "To back up a PVC, or the PVCs of a workload:\n    {}\n    {}",
            Command::new("protect PVC").namespace(&namespace),
            Command::new("protect deployment/NAME").namespace(&namespace)
        ),
        count if !missing.is_empty() => format!(
            "The repository has {}. {} To restore every missing PVC:\n    {}",
            units::count(count, "backup"),
            recovery::missing::describe(missing),
            Command::new("restore --all").namespace(&namespace)
        ),
        count => format!(
            "The repository has {}. To list the backups:\n    {}",
            units::count(count, "backup"),
            Command::new("snapshots").namespace(&namespace)
        ),
    }
}

fn summary(repository: &Repository) -> String {
    let name = repository.name_any();
    let state = if repository.outcome() == Some(Outcome::Succeeded) {
        "is ready"
    } else {
        "is connecting"
    };
    format!(
        "{} {name} {state}: {}.\n",
        target::kind(repository),
        address(&repository.spec)
    )
}

/// `namespace` holds the Secrets.
fn password_advice(repository: &Repository, namespace: &str) -> String {
    let password = &repository.spec.encryption.password_secret_ref;
    format!(
        "Store the password outside this cluster. Without it, no backup can be \
         restored. To show it:\n    kubectl get secret {} -n {namespace} -o go-template='{{{{index .data \"{}\" | base64decode}}}}'\n",
        password.name, password.key,
    )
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
        let repository = super::repository(&args, "shop", "backups", None).unwrap();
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

    #[test]
    fn stored_password_is_never_replaced() {
        let choose = |stored: Option<&str>, given: Option<&str>, has_backups| {
            new_password(
                stored.map(str::as_bytes),
                given.map(str::to_owned),
                has_backups,
                "s",
                "shop",
            )
        };
        assert_eq!(choose(Some("old"), None, false).unwrap(), None);
        assert_eq!(choose(Some("old\n"), Some("old"), true).unwrap(), None);
        let error = choose(Some("old"), Some("new"), false).unwrap_err().to_string();
        assert!(error.contains("nothing was changed"), "{error}");
        assert_eq!(choose(None, Some("mine"), true).unwrap().as_deref(), Some("mine"));
        choose(None, None, true).unwrap_err();
        let generated = choose(None, None, false).unwrap();
        assert_eq!(generated.as_ref().map(String::len), Some(48));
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
        all[0].status.get_or_insert_default().unique_id = Some("id".to_owned());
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
        let suggests = |line| failure(&repository(line), None, &[]).contains("--endpoint");
        assert!(suggests("init s3://b/shop"));
        assert!(!suggests("init s3://b/shop --endpoint s3.example.org"));
        assert!(!suggests("init pvc://vault"));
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
