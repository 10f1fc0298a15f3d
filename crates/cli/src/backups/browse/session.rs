//! Starts or reuses a browse session, and connects to its pod by port-forward (`docs/design/browse.md`).
//!
//! The plugin never sees repository credentials. Names and tokens derive from a key on the user's computer, so each
//! command finds the sessions of earlier commands, and no other user can connect to them.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use holdfast_api::restore::Browse;
use holdfast_api::{DeletedSnapshot, Restore, RestoreSpec};
use holdfast_core::command::Command;
use holdfast_protocol::browse::{Backup, LIFETIME_SECONDS, PORT, Wanted, digest};
use holdfast_protocol::work::short_id;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::PostParams;

use super::protocol::{Client, Disconnected, SessionError};
use crate::backups::runs::{self, Run as _};
use crate::backups::selection::SelectedBackup;
use crate::client::clock;
use crate::client::connect::{Connection, RequestInfo, scoped};
use crate::client::wait::Wait;
use crate::client::{MANAGER, objects, tls};
use crate::workloads::pods;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The names that are tried for one source. A session that is old or has failed keeps its name for a while.
const NAMES_PER_SOURCE: u32 = 8;
/// The number of hexadecimal digits in a [`Key`], which is a SHA-256 digest.
const KEY_LENGTH: usize = 64;
/// The number of hexadecimal digits at the end of a session's name.
const NAME_SUFFIX_LENGTH: usize = 10;

/// The secret from which the user's tokens derive.
struct Key(String);

impl Key {
    /// Reads or creates the key in kubectl's cache directory. If that is not writable, no session is reused.
    fn load() -> Result<Self> {
        let path = Self::path();
        let stored = path.as_ref().and_then(|path| std::fs::read_to_string(path).ok());
        if let Some(key) = stored.filter(|key| key.len() == KEY_LENGTH) {
            return Ok(Self(key));
        }

        let random = tls::random_secret().context("cannot generate a random key")?;
        let key = Self(digest(&random));
        if let Some(path) = path {
            let _ = key.store(&path);
        }
        Ok(key)
    }

    fn path() -> Option<PathBuf> {
        let cache = match std::env::var_os("KUBECACHEDIR") {
            Some(directory) => PathBuf::from(directory),
            None => std::env::home_dir()?.join(".kube/cache"),
        };
        Some(cache.join("holdfast-session-key"))
    }

    fn store(&self, path: &Path) -> std::io::Result<()> {
        if let Some(directory) = path.parent() {
            std::fs::create_dir_all(directory)?;
        }
        super::download::create_private(path)?.write_all(self.0.as_bytes())
    }

    fn derive(&self, purpose: &str) -> String {
        digest(format!("{purpose}\n{}", self.0).as_bytes())
    }
}

/// Opens sessions in the selected namespace.
pub struct Sessions<'a> {
    connection: &'a Connection,
    key: Key,
    /// Receives the reason for each wait.
    report: &'a dyn Fn(String),
}

impl<'a> Sessions<'a> {
    /// Loads the user's key.
    pub fn new(connection: &'a Connection, report: &'a dyn Fn(String)) -> Result<Self> {
        Ok(Self {
            connection,
            key: Key::load()?,
            report,
        })
    }

    /// Connects to a session for the source, and selects its backup if there is one. Waits without a time limit.
    pub async fn open(&self, source: &SelectedBackup) -> Result<(Client, Option<Backup>)> {
        let wanted = wanted(self.connection, source).await?;
        if wanted.id.is_some()
            && let Some((client, backup)) = self.find_serving(&wanted).await
        {
            return Ok((client, Some(backup)));
        }

        let mut client = self.start(&source.spec).await?;
        let backup = client.select(wanted).await?;
        Ok((client, backup))
    }

    fn token(&self, name: &str) -> String {
        self.key
            .derive(&format!("token {}/{name}", self.connection.namespace))
    }

    /// Whether the session is this user's, and has at least half of its lifetime left.
    fn is_reusable(&self, restore: &Restore) -> bool {
        let hash = restore
            .spec
            .target
            .browse
            .as_ref()
            .map(|browse| browse.token_hash.clone());
        let age = restore
            .creation_timestamp()
            .map(|time| clock::now().duration_since(time.0));

        hash == Some(digest(self.token(&restore.name_any()).as_bytes()))
            && restore.outcome().is_none()
            && age.is_some_and(|age| age.as_secs() < LIFETIME_SECONDS / 2)
    }

    /// A running session that serves the snapshot, such as the one in which `find` showed it.
    async fn find_serving(&self, wanted: &Wanted) -> Option<(Client, Backup)> {
        let all = objects::list::<Restore>(self.connection, Some(&self.connection.namespace), None).await;
        for restore in all.ok()? {
            if self.is_reusable(&restore)
                && let Ok(Some(mut client)) = self.dial(&restore).await
                && let Ok(Some(backup)) = client.select(wanted.clone()).await
            {
                return Some((client, backup));
            }
        }
        None
    }

    /// Connects to the first of the source's sessions that can be created or reused.
    async fn start(&self, spec: &RestoreSpec) -> Result<Client> {
        let namespace = Some(self.connection.namespace.as_str());
        let api = scoped::<Restore>(self.connection, namespace);
        let params = PostParams {
            dry_run: false,
            field_manager: Some(MANAGER.to_owned()),
        };

        for number in 0..NAMES_PER_SOURCE {
            let new = self.manifest(spec, number)?;
            let existing = match api.create(&params, &new).await {
                Ok(created) => {
                    return self.wait(&created).await?.context(
                        "the session ended before the plugin could connect: check that `kubectl port-forward` works",
                    );
                }
                Err(kube::Error::Api(status)) if status.code == 409 => {
                    objects::find::<Restore>(self.connection, &new.name_any()).await?
                }
                Err(error) => return Err(objects::failed("create", "restores", namespace, error)),
            };

            if let Some(existing) = existing
                && self.is_reusable(&existing)
                && existing.spec.source == new.spec.source
                && existing.spec.repository == new.spec.repository
            {
                match self.wait(&existing).await {
                    Ok(Some(client)) => return Ok(client),
                    Err(error) if !error.is::<SessionError>() => return Err(error),
                    // Only a new session has the current credentials, so only its error is reported.
                    Ok(None) | Err(_) => {}
                }
            }
        }

        bail!(
            "too many sessions of this source have failed: delete the Restores named browse-*, and try again"
        )
    }

    fn manifest(&self, spec: &RestoreSpec, number: u32) -> Result<Restore> {
        let mut spec = spec.clone();
        // A session serves every backup of its source, so its name must not depend on `--at`.
        if let Some(from) = &mut spec.source.from_policy {
            from.as_of = None;
        }

        let purpose = format!("name {number} {}", serde_json::to_string(&spec)?);
        let name = format!("browse-{}", &self.key.derive(&purpose)[..NAME_SUFFIX_LENGTH]);
        spec.target.browse = Some(Browse {
            token_hash: digest(self.token(&name).as_bytes()),
        });

        Ok(Restore {
            metadata: objects::metadata(&self.connection.namespace, &name),
            spec,
            status: None,
        })
    }

    /// Waits for the session's pod, and connects to it. Returns `None` if the session is deleted first.
    async fn wait(&self, session: &Restore) -> Result<Option<Client>> {
        let name = session.name_any();
        let wait = Wait::until(None).every(POLL_INTERVAL);
        let read = async || objects::find::<Restore>(self.connection, &name).await;
        let mut found = read().await?;
        loop {
            let Some(restore) = found.filter(|found| found.uid() == session.uid()) else {
                return Ok(None);
            };

            if restore.outcome().is_some() {
                self.discard(&name).await;
                bail!("cannot open the backup: {}", runs::message(&restore));
            }

            (self.report)(runs::message(&restore));
            let dialed = self.dial(&restore).await;
            if dialed.as_ref().is_err_and(|error| !error.is::<SessionError>())
                && let Some(central) = central_namespace(&restore)
            {
                self.discard(&name).await;
                let command = Command::new("restore POLICY --to NEW-PVC --path PATH")
                    .namespace(&self.connection.namespace);
                return dialed.context(format!(
                    "the repository uses central movers, so browsing needs access to namespace {central}. \
                     To get files without it, run `{command}`"
                ));
            }

            if let Some(client) = dialed? {
                return Ok(Some(client));
            }
            found = wait.next(&read).await?;
        }
    }

    /// Deletes a session's Restore. A failure is harmless, because the operator deletes the Restore later.
    async fn discard(&self, name: &str) {
        let _ = objects::delete::<Restore>(self.connection, name).await;
    }

    /// Connects to the session's pod. Returns `None` unless the pod is listening. Deletes a session that cannot read
    /// the repository, because its pod keeps the credentials with which it started.
    async fn dial(&self, restore: &Restore) -> Result<Option<Client>> {
        let namespace = central_namespace(restore).or(Some(self.connection.namespace.as_str()));
        let pod = pods::newest_pod(self.connection, namespace, &[restore.uid().unwrap_or_default()]).await?;
        let Some(name) = pod.filter(is_running).map(|pod| pod.name_any()) else {
            return Ok(None);
        };

        let pods = scoped::<Pod>(self.connection, namespace);
        #[cfg(test)]
        let pods = crate::testing::browsing::Pods(pods);
        let mut forwarder = match pods.portforward(&name, &[PORT]).await {
            Ok(forwarder) => forwarder,
            Err(error) if RequestInfo::forbidden(&error) => {
                return Err(objects::failed("create", "pods/portforward", namespace, error));
            }
            Err(error) => {
                (self.report)(format!("Cannot forward a port to pod {name}: {error}"));
                return Ok(None);
            }
        };

        // The forwarding task runs until the stream is dropped.
        let stream = forwarder
            .take_stream(PORT)
            .context("the port-forward has no stream")?;
        match Client::open(stream, &self.token(&restore.name_any())).await {
            Err(error) if error.is::<Disconnected>() => Ok(None),
            Err(error) if error.is::<SessionError>() => {
                self.discard(&restore.name_any()).await;
                Err(error)
            }
            opened => opened.map(Some),
        }
    }
}

fn is_running(pod: &Pod) -> bool {
    pod.status
        .as_ref()
        .is_some_and(|status| status.phase.as_deref() == Some("Running"))
}

/// The namespace of the session's pod, if the repository uses central movers.
fn central_namespace(restore: &Restore) -> Option<&str> {
    restore.status.as_ref()?.job.as_ref()?.namespace.as_deref()
}

/// The request for the newest backup. Like a Restore, it skips the recycle bin.
pub async fn newest(connection: &Connection) -> Result<Wanted> {
    let bin = objects::list::<DeletedSnapshot>(connection, Some(&connection.namespace), None).await?;
    let binned = bin
        .iter()
        .map(|entry| short_id(&entry.spec.snapshot.id).to_owned());
    Ok(Wanted {
        binned: binned.collect(),
        ..Wanted::default()
    })
}

/// The request for the selected backup.
pub async fn wanted(connection: &Connection, source: &SelectedBackup) -> Result<Wanted> {
    if let Some(from) = &source.spec.source.from_policy {
        return Ok(Wanted {
            as_of: from.as_of,
            ..newest(connection).await?
        });
    }

    let id = source
        .id
        .clone()
        .with_context(|| format!("{} has no data in a repository", source.description))?;
    Ok(Wanted {
        id: Some(id),
        ..Wanted::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[tokio::test]
    async fn session_is_shared_only_by_one_users_commands() {
        crate::client::tls::install_provider();
        let config = kube::Config::new("http://127.0.0.1:1".parse().unwrap());
        let connection = Connection {
            client: config.try_into().unwrap(),
            namespace: "shop".to_owned(),
        };
        let report = |_: String| {};
        let [mine, other] = ["a", "b"].map(|key| Sessions {
            connection: &connection,
            key: Key(key.to_owned()),
            report: &report,
        });
        let [newest, older] = [None, Some("2026-01-01T00:00:00Z")].map(|time| {
            let spec = json!({ "source": { "fromPolicy": { "name": "p", "asOf": time } }, "target": {} });
            serde_json::from_value::<RestoreSpec>(spec).unwrap()
        });
        let mut session = mine.manifest(&newest, 0).unwrap();
        assert_eq!(holdfast_api::validate::restore(&session.spec, None), []);
        assert_eq!(session, mine.manifest(&older, 0).unwrap());
        assert_ne!(session.name_any(), other.manifest(&newest, 0).unwrap().name_any());
        assert!(
            !json!(session)
                .to_string()
                .contains(&mine.token(&session.name_any()))
        );
        for (age, expected) in [(1, true), (LIFETIME_SECONDS / 2, false)] {
            let created = jiff::Timestamp::from_second(jiff::Timestamp::now().as_second() - age).unwrap();
            session.metadata.creation_timestamp = serde_json::from_value(json!(created)).unwrap();
            assert_eq!(
                (mine.is_reusable(&session), other.is_reusable(&session)),
                (expected, false)
            );
        }
    }
}
