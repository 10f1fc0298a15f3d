//! The network services that only the Kopia engine supports: their credentials, and kopia's arguments for them.

use super::cloud::Cloud;
use super::{KopiaStorage, MountedFiles, path_flag, web_dav};
use crate::{EngineError, Password};
use std::ffi::OsString;
use std::io::Write as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::{fmt, fs, io};
use tokio::task::JoinSet;

/// A location on one of these services, with its credentials.
#[derive(Debug, Clone, Default)]
pub struct Service {
    description: String,
    /// The text that precedes the name of every object.
    pub(super) prefix: String,
    /// `None` if Holdfast has no client of its own.
    pub(super) cloud: Option<Cloud>,
    /// kopia's storage type and its flags.
    arguments: Vec<String>,
    environment: Vec<(&'static str, String)>,
    secrets: Vec<(&'static str, Password)>,
    /// The contents of files, each with the name of the flag that takes its path.
    files: Vec<(&'static str, Password)>,
    /// The URL of a WebDAV collection, which kopia must not reach directly.
    relayed_url: Option<String>,
}

impl Service {
    pub(super) fn azure(
        account: &str,
        container: &str,
        prefix: &str,
        files: &MountedFiles<'_>,
    ) -> Result<Self, EngineError> {
        const KEY: &str = "AZURE_STORAGE_KEY";
        const SAS: &str = "AZURE_STORAGE_SAS_TOKEN";

        let secret = match files.optional(SAS)? {
            // The Azure portal shows a leading question mark, which kopia would repeat.
            Some(token) => (SAS, Password::new(token.trim_start_matches('?'))),
            None => (KEY, Password::new(files.required(KEY)?)),
        };

        Ok(Self {
            description: format!("azure://{container}/{prefix} in account {account}"),
            prefix: prefix.to_owned(),
            cloud: Some(Cloud::Azure {
                account: account.to_owned(),
                container: container.to_owned(),
                secret: secret.1.clone(),
                is_sas: secret.0 == SAS,
            }),
            arguments: vec![
                "azure".to_owned(),
                format!("--storage-account={account}"),
                format!("--container={container}"),
                format!("--prefix={prefix}"),
            ],
            secrets: vec![secret],
            ..Self::default()
        })
    }

    pub(super) fn gcs(bucket: &str, prefix: &str, files: &MountedFiles<'_>) -> Result<Self, EngineError> {
        const KEY: &str = "KOPIA_GCS_CREDENTIALS";

        let key = files.required(KEY)?;
        // Other types of credential files can name programs to run.
        let parsed: serde_json::Value = serde_json::from_str(&key).unwrap_or_default();
        if parsed["type"] != "service_account" {
            return Err(files.invalid(KEY, "the value is not the JSON key of a service account"));
        }

        Ok(Self {
            description: format!("gs://{bucket}/{prefix}"),
            prefix: prefix.to_owned(),
            cloud: Some(Cloud::Gcs {
                bucket: bucket.to_owned(),
                key: Password::new(key.clone()),
            }),
            arguments: vec![
                "gcs".to_owned(),
                format!("--bucket={bucket}"),
                format!("--prefix={prefix}"),
            ],
            files: vec![("credentials-file", Password::new(key))],
            ..Self::default()
        })
    }

    /// kopia takes an SFTP password only as an argument, so only keys are supported.
    pub(super) fn sftp(
        host: &str,
        port: u16,
        username: &str,
        path: &str,
        files: &MountedFiles<'_>,
    ) -> Result<Self, EngineError> {
        Ok(Self {
            description: format!("{path} on sftp://{username}@{host}:{port}"),
            arguments: vec![
                "sftp".to_owned(),
                format!("--host={host}"),
                format!("--port={port}"),
                format!("--username={username}"),
                format!("--path={path}"),
            ],
            files: vec![
                ("keyfile", Password::new(files.required("KOPIA_SFTP_KEY_DATA")?)),
                (
                    "known-hosts",
                    Password::new(files.required("KOPIA_SFTP_KNOWN_HOSTS")?),
                ),
            ],
            ..Self::default()
        })
    }

    pub(super) fn web_dav(url: &str, files: &MountedFiles<'_>) -> Result<Self, EngineError> {
        const USERNAME: &str = "KOPIA_WEBDAV_USERNAME";
        const PASSWORD: &str = "KOPIA_WEBDAV_PASSWORD";

        Ok(Self {
            description: format!("the WebDAV collection {url}"),
            arguments: vec!["webdav".to_owned()],
            relayed_url: Some(url.to_owned()),
            // The username is not secret and may be a common word.
            environment: vec![(USERNAME, files.required(USERNAME)?)],
            secrets: vec![(PASSWORD, Password::new(files.required(PASSWORD)?))],
            ..Self::default()
        })
    }

    pub(super) fn kopia_storage(&self, home: &Path) -> io::Result<KopiaStorage> {
        let mut arguments: Vec<OsString> = self.arguments.iter().map(OsString::from).collect();
        for (flag, contents) in &self.files {
            let path = home.join(flag);
            let mut file = fs::File::options()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open(&path)?;
            writeln!(file, "{}", contents.expose())?;
            arguments.push(path_flag(&format!("--{flag}="), &path));
        }

        let mut relay = JoinSet::new();
        if let Some(url) = &self.relayed_url {
            arguments.push(format!("--url={}", web_dav::start(url, &mut relay)?).into());
        }

        Ok(KopiaStorage {
            arguments,
            environment: self.environment.clone(),
            secrets: self.secrets.clone(),
            _relay: relay,
        })
    }
}

impl fmt::Display for Service {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.description)
    }
}
