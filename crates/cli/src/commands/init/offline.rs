//! `init --dry-run` on a computer without a kubeconfig, such as one that only writes to Git.

use anyhow::Result;

use super::{Args, CLEAR_TEXT_WARNING, DEFAULT_NAME};
use crate::client::manifest::Manifest;
use crate::client::{connect, mover_resources, runs};

/// Whether to use [`preview`]. With a kubeconfig, a dry run asks the cluster, so that it never prints a second password.
pub fn applies(connection: &connect::Args, args: &Args) -> bool {
    args.flags.dry_run.as_deref() == Some("client") && !connection.is_configured()
}

/// Returns the manifests for a namespace that has neither the Repository nor its Secrets.
pub fn preview(connection: &connect::Args, args: &Args) -> Result<String> {
    let namespace = connection.namespace.as_deref().unwrap_or("default");
    let flags = &args.flags;
    let mut repository = super::repository(
        args,
        namespace,
        flags.name.as_deref().unwrap_or(DEFAULT_NAME),
        None,
    )?;
    repository.spec.mover_defaults.get_or_insert_default().resources = mover_resources::requests(&[]);
    runs::validate(&repository)?;
    let spec = &repository.spec;
    let given = args
        .password_file
        .as_deref()
        .map(super::read_password)
        .transpose()?;
    let secret_name = &spec.encryption.password_secret_ref.name;
    let password = super::new_password(None, given, args.existing, secret_name, namespace)?;
    let mut all = Vec::new();
    if let Some(password) = password {
        all.push(Manifest::of(&super::password_secret(namespace, spec, &password))?);
    }
    if let Some(needed) = spec.backend.storage().secret()
        && args.credentials_secret.is_none()
    {
        let found = super::environment_credentials(namespace, &needed)?;
        all.push(Manifest::of(
            &found.ok_or_else(|| super::missing_credentials(&needed))?,
        )?);
    }
    all.push(Manifest::of(&repository)?);
    if args.password_file.is_none() {
        flags.say(
            "There is no kubeconfig, so the password is a new one. Do not replace a password that is in use.",
        )?;
    }
    if flags.output.is_structured() {
        flags.say(CLEAR_TEXT_WARNING)?;
    }
    flags.preview_all(&all)
}
