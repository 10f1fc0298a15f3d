//! Reads and writes the object that `init` sets up: a Repository or, with `--cluster`, a ClusterRepository.
//!
//! A ClusterRepository has all fields of a Repository, so the rest of `init` handles both as a [`Repository`]. One that
//! stands for a ClusterRepository has no namespace.

use anyhow::{Context as _, Result, ensure};
use holdfast_api::repository::ClusterRepositorySpec;
use holdfast_api::shared::RepositoryKind;
use holdfast_api::{ClusterRepository, Repository};
use kube::api::PostParams;
use kube::{Api, ResourceExt as _};
use tokio::time::Instant;

use super::cluster::{self, Mode};
use super::{Args, DEFAULT_NAME};
use crate::backups::runs::{self, Run as _};
use crate::client::MANAGER;
use crate::client::any_object::AnyObject;
use crate::client::connect::{self, Connection};
use crate::client::manifest::Manifest;
use crate::client::objects;
use crate::client::patch::{MergePatch, RequestMode};
use crate::client::wait::Wait;
use crate::terminal::progress::ProgressDisplay;
use crate::terminal::scan;
use crate::terminal::submit;

/// The kind of the object.
pub enum Target {
    Namespaced,
    /// Only the fields that a Repository lacks are used.
    Cluster(Box<ClusterRepositorySpec>),
}

/// The result of [`Target::read`].
pub struct Found {
    pub target: Target,
    /// The object, if it exists.
    pub old: Option<Repository>,
    /// Selects the namespace of the Secrets.
    pub connection: Connection,
}

/// The name of the object.
pub fn name(args: &Args) -> &str {
    let default = match args.cluster.cluster {
        Some(_) => cluster::DEFAULT_NAME,
        None => DEFAULT_NAME,
    };
    args.flags.name.as_deref().unwrap_or(default)
}

/// The name of the object's kind.
pub fn kind(repository: &Repository) -> &'static str {
    match repository.metadata.namespace {
        Some(_) => RepositoryKind::Repository.as_str(),
        None => RepositoryKind::ClusterRepository.as_str(),
    }
}

impl Target {
    /// Looks up the object that the arguments name.
    ///
    /// # Errors
    /// If a request fails, or if [`cluster::sharing`] finds no mode.
    pub async fn read(connection: &Connection, args: &Args) -> Result<Found> {
        let Some(requested) = args.cluster.cluster else {
            let old = objects::find(connection, name(args)).await?;
            return Ok(Found {
                target: Self::Namespaced,
                old,
                connection: connection.clone(),
            });
        };

        let old = api(connection).get_opt(name(args)).await.map_err(failed("get"))?;
        let operator = connection.in_namespace(&args.cluster.operator_namespace);
        let sharing = cluster::sharing(&operator, requested, old.as_ref()).await?;
        let secrets = match &sharing.repository.encryption.password_secret_ref.namespace {
            Some(namespace) => connection.in_namespace(namespace),
            None => operator,
        };

        Ok(Found {
            target: Self::Cluster(Box::new(sharing)),
            old: old.map(as_repository),
            connection: secrets,
        })
    }

    /// Turns the Repository of the Secrets' namespace into the object to create.
    pub fn adapt(&self, mut repository: Repository) -> Result<Repository> {
        if let Some(shared) = self.shared(&repository) {
            let namespace = repository.metadata.namespace.take().unwrap_or_default();
            cluster::adapt(&mut repository.spec, Mode::of(&shared), &namespace)?;
        }
        Ok(repository)
    }

    /// Says who can read the keys of a ClusterRepository.
    pub fn key_holders(&self, repository: &Repository, namespace: &str) -> Option<String> {
        Some(cluster::key_holders(
            Mode::of(&self.shared(repository)?),
            namespace,
        ))
    }

    fn shared(&self, repository: &Repository) -> Option<ClusterRepository> {
        let Self::Cluster(sharing) = self else { return None };
        Some(ClusterRepository {
            metadata: repository.metadata.clone(),
            spec: ClusterRepositorySpec {
                repository: repository.spec.clone(),
                ..(**sharing).clone()
            },
            status: repository.status.clone(),
        })
    }

    /// Fails if the operator would reject the object.
    pub fn validate(&self, repository: &Repository) -> Result<()> {
        match self.shared(repository) {
            Some(shared) => runs::validate(&shared),
            None => runs::validate(repository),
        }
    }

    /// See [`Manifest::with_defaults`].
    pub fn manifest(&self, repository: &Repository, explicit: &[&str]) -> Result<Manifest> {
        match self.shared(repository) {
            Some(shared) => Manifest::with_defaults(&shared, explicit),
            None => Manifest::with_defaults(repository, explicit),
        }
    }

    /// The object with its real kind.
    pub fn object(&self, repository: &Repository) -> Result<AnyObject> {
        match self.shared(repository) {
            Some(shared) => shared.try_into(),
            None => repository.clone().try_into(),
        }
    }

    /// Creates the object.
    pub async fn create(
        &self,
        connection: &Connection,
        repository: &Repository,
        mode: RequestMode,
    ) -> Result<Repository> {
        let Some(shared) = self.shared(repository) else {
            return runs::create(connection, repository, mode).await;
        };

        let params = PostParams {
            dry_run: mode.is_dry_run(),
            field_manager: Some(MANAGER.to_owned()),
        };
        let created = api(connection).create(&params, &shared).await;
        created.map(as_repository).map_err(failed("create"))
    }

    pub async fn get(&self, connection: &Connection, name: &str) -> Result<Repository> {
        match self {
            Self::Namespaced => objects::get(connection, name).await,
            Self::Cluster(_) => {
                let found = api(connection).get_opt(name).await.map_err(failed("get"))?;
                found
                    .map(as_repository)
                    .with_context(|| format!("ClusterRepository {name} was deleted"))
            }
        }
    }

    pub async fn patch(&self, connection: &Connection, name: &str, patch: &MergePatch) -> Result<Repository> {
        match self {
            Self::Namespaced => objects::patch(connection, name, patch, RequestMode::Persist).await,
            Self::Cluster(_) => {
                let patched = patch.send(&api(connection), name, RequestMode::Persist).await;
                patched.map(as_repository).map_err(failed("patch"))
            }
        }
    }

    /// The repositories that may use a Secret of the connection's namespace.
    pub async fn secret_users(&self, connection: &Connection) -> Result<Vec<Repository>> {
        let mut all = objects::list(connection, Some(&connection.namespace), None).await?;
        if let Self::Cluster(_) = self {
            let shared = connect::list(&api(connection)).await.map_err(failed("list"))?;
            all.extend(shared.into_iter().map(as_repository));
        }
        Ok(all)
    }

    /// Waits until the repository is connected or has failed to connect, or until `gives_up` is true.
    pub async fn wait_unless(
        &self,
        connection: &Connection,
        mut repository: Repository,
        deadline: Option<Instant>,
        gives_up: impl Fn(&Repository) -> bool,
    ) -> Result<Repository> {
        if let Self::Namespaced = self {
            return submit::wait_unless(connection, repository, deadline, gives_up).await;
        }

        let name = repository.name_any();
        let mut display = ProgressDisplay::new(format!("clusterrepository/{name}"));
        let wait = Wait::until(deadline);
        while repository.outcome().is_none() && !gives_up(&repository) {
            let message = runs::message(&repository);
            ensure!(
                !wait.is_over(),
                "timed out waiting for clusterrepository/{name}: {message}"
            );

            display.show(message, None)?;
            wait.changed(&api(connection), &repository).await;
            repository = wait.read(async || self.get(connection, &name).await).await?;
        }
        Ok(repository)
    }

    /// Waits until the backups are listed, and returns the object with the result.
    pub async fn wait_for_scan(
        &self,
        connection: &Connection,
        repository: Repository,
        deadline: Option<Instant>,
    ) -> Result<Repository> {
        scan::wait_for(connection, self.object(&repository)?, deadline).await?;
        self.get(connection, &repository.name_any()).await
    }
}

fn api(connection: &Connection) -> Api<ClusterRepository> {
    Api::all(connection.client.clone())
}

fn failed(verb: &str) -> impl FnOnce(kube::Error) -> anyhow::Error {
    move |error| objects::failed(verb, "clusterrepositories", None, error)
}

fn as_repository(shared: ClusterRepository) -> Repository {
    Repository {
        metadata: shared.metadata,
        spec: shared.spec.repository,
        status: shared.status,
    }
}
