//! `init --dry-run` on a computer without a kubeconfig, such as one that only writes to Git.

use anyhow::{Result, bail};

use super::cluster::Mode;
use super::target::{self, Target};
use super::{Args, CLEAR_TEXT_WARNING};
use crate::client::connect;
use crate::client::manifest::Manifest;
use crate::protection::mover_resources;
use crate::terminal::submit::DryRun;

/// Whether to use [`preview`]. With a kubeconfig, a dry run asks the cluster, so that it never prints a second password.
pub fn applies(connection: &connect::Args, args: &Args) -> bool {
    args.flags.dry_run == Some(DryRun::Client) && !connection.is_configured()
}

/// Returns the manifests for a namespace that has neither the Repository nor its Secrets.
pub fn preview(connection: &connect::Args, args: &Args) -> Result<String> {
    let (target, namespace) = match args.cluster.cluster {
        None => (
            Target::Namespaced,
            connection.namespace.as_deref().unwrap_or("default"),
        ),
        Some(Some(mode)) => (
            Target::Cluster(Box::new(mode.sharing())),
            args.cluster.operator_namespace.as_str(),
        ),
        Some(None) => bail!(
            "without a kubeconfig, the operator's features are unknown. {}",
            Mode::choices()
        ),
    };
    let flags = &args.flags;
    let mut repository = target.adapt(super::repository(args, namespace, target::name(args), None)?)?;
    repository.spec.mover_defaults.get_or_insert_default().resources = mover_resources::requests(&[]);
    target.validate(&repository)?;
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
    all.push(target.manifest(&repository, &[])?);
    if let Some(holders) = target.key_holders(&repository, namespace) {
        flags.say(&holders)?;
    }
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
