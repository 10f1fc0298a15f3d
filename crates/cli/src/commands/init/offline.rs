//! `init --dry-run` on a computer without a kubeconfig, such as one that only writes to Git.

use anyhow::{Result, bail};

use super::cluster::Mode;
use super::target::{self, Target};
use super::{Args, messages, saved_password, secrets};
use crate::client::connect;
use crate::protection::mover_resources;
use crate::terminal::submit::DryRun;

/// Whether to use [`preview`]. With a kubeconfig, a dry run asks the cluster, so that it never prints a second password.
pub fn applies(connection: &connect::Args, args: &Args) -> bool {
    args.flags.dry_run == Some(DryRun::Client) && !connection.is_configured()
}

/// Returns the manifests for a namespace that has neither the Repository nor its Secrets.
pub fn preview(connection: &connect::Args, args: &Args) -> Result<String> {
    let target = match args.cluster.cluster {
        None => Target::Namespaced,
        Some(Some(mode)) => Target::Cluster(Box::new(mode.sharing())),
        Some(None) => bail!(
            "without a kubeconfig, the operator's features are unknown. {}",
            Mode::choices()
        ),
    };
    let namespace = match target {
        Target::Namespaced => connection.namespace.as_deref().unwrap_or("default"),
        Target::Cluster(_) => args.cluster.operator_namespace.as_str(),
    };

    let flags = &args.flags;
    let mut repository = target.adapt(super::wanted_repository(
        args,
        namespace,
        target::name(args),
        None,
    )?)?;
    repository.spec.mover_defaults.get_or_insert_default().resources = mover_resources::requests(&[]);
    target.validate(&repository)?;
    let spec = &repository.spec;

    let saved = saved_password::read(spec, namespace);
    let is_generated = args.password_file.is_none() && saved.is_none();
    let secret_name = &spec.encryption.password_secret_ref.name;
    let choice = secrets::PasswordChoice {
        stored: None,
        given: args.given_password(!args.existing)?,
        saved,
        has_backups: args.existing,
    };

    let mut new_secrets = Vec::new();
    if let Some(password) = choice.decide(secret_name, namespace)? {
        new_secrets.push(secrets::password_secret(namespace, spec, &password));
    }
    if let Some(needed) = spec.backend.storage().secret()
        && args.credentials_secret.is_none()
    {
        let found = secrets::environment_credentials(namespace, &needed, args.existing)?;
        let secret = found.ok_or_else(|| secrets::missing_credentials(&needed))?;
        flags.say(&messages::copied_key(&secret))?;
        new_secrets.push(secret);
    }

    if let Some(holders) = target.key_holders(&repository, namespace) {
        flags.say(&holders)?;
    }
    if is_generated {
        flags.say(
            "There is no kubeconfig, so the password is a new one. Do not replace a password that is in use.",
        )?;
    }
    super::preview(new_secrets.iter(), target.manifest(&repository, &[])?, flags)
}
