//! Resolves the username and hostname under which a SnapshotPolicy's snapshots are stored in the repository.
//!
//! The policy's `spec.identity` takes precedence, then the repository's `spec.identityDefaults`, then the
//! policy's name and namespace. In a shared repository the hostname identifies the owning namespace, so a
//! policy cannot use another namespace's hostname. Namespace names contain no dots, so
//! `<namespace>.<cluster>` is unambiguous. Once snapshots exist, changing the identity needs user approval.

pub mod expression;
pub mod pattern;

use std::collections::BTreeMap;

/// Maximum length of a username or hostname in bytes.
const MAX_BYTES: usize = 253;

/// The `username@hostname` part of a snapshot source.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SourceIdentity {
    pub username: String,
    pub hostname: String,
}

/// The PVC that a source path of the form `/pvc/NAME` or `/pvc/NAMESPACE/NAME` names. `None` for any other path.
#[must_use]
pub fn pvc_of_path(path: &str) -> Option<&str> {
    let rest = path.strip_prefix("/pvc/")?;
    let pvc = rest.split_once('/').map_or(rest, |(_, name)| name);
    (!pvc.contains('/')).then_some(pvc)
}

/// A policy's `spec.identity`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Overrides<'a> {
    pub username: Option<&'a str>,
    pub hostname: Option<&'a str>,
}

/// A repository's `spec.identityDefaults`.
#[derive(Debug, Clone, Copy, Default)]
pub struct Defaults<'a> {
    /// CEL expression for the username.
    pub username: Option<&'a str>,
    /// CEL expression for the hostname.
    pub hostname: Option<&'a str>,
}

/// The SnapshotPolicy whose identity is resolved.
#[derive(Debug, Clone, Copy)]
pub struct PolicyContext<'a> {
    pub namespace: &'a str,
    /// Name of the policy.
    pub policy: &'a str,
    pub labels: Option<&'a BTreeMap<String, String>>,
    pub annotations: Option<&'a BTreeMap<String, String>>,
    /// `spec.identityDefaults.cluster` of the repository.
    pub cluster: Option<&'a str>,
    /// The repository is shared by namespaces.
    pub shared: bool,
}

/// Resolves the identity that the policy and repository specs request.
///
/// # Errors
/// If an expression fails, a name is invalid or the hostname belongs to another namespace. The message starts
/// with the field path.
pub fn resolve(
    overrides: Overrides<'_>,
    defaults: Defaults<'_>,
    context: &PolicyContext<'_>,
) -> Result<SourceIdentity, String> {
    let by_default = match context.cluster {
        Some(cluster) => format!("{}.{cluster}", context.namespace),
        None => context.namespace.to_owned(),
    };
    let username = resolve_field(
        ("spec.identity.username", overrides.username),
        ("spec.identityDefaults.usernameExpr", defaults.username),
        context.policy,
        context,
    )?;
    let hostname = resolve_field(
        ("spec.identity.hostname", overrides.hostname),
        ("spec.identityDefaults.hostnameExpr", defaults.hostname),
        &by_default,
        context,
    )?;
    if context.shared && namespace_of(&hostname, context.cluster) != context.namespace {
        let field = match overrides.hostname {
            Some(_) => "spec.identity.hostname",
            None => "spec.identityDefaults.hostnameExpr",
        };
        let or = context.cluster.map_or_else(String::new, |cluster| {
            format!(" or {}.{cluster}", context.namespace)
        });
        return Err(format!(
            "{field} resolves to {hostname} for namespace {}: in a ClusterRepository, or a Repository \
             that shares its bucket, the hostname identifies the namespace that owns a backup, so it \
             must be {}{or} (a cluster suffix needs spec.identityDefaults.cluster)",
            context.namespace, context.namespace
        ));
    }
    Ok(SourceIdentity { username, hostname })
}

fn resolve_field(
    (explicit_field, explicit): (&str, Option<&str>),
    (default_field, default): (&str, Option<&str>),
    fallback: &str,
    context: &PolicyContext<'_>,
) -> Result<String, String> {
    if let Some(explicit) = explicit {
        return check_name(explicit)
            .map(|()| explicit.to_owned())
            .map_err(|error| format!("{explicit_field} {error}"));
    }
    let Some(default) = default else {
        return Ok(fallback.to_owned());
    };
    let name = expression::evaluate(default, context).map_err(|error| format!("{default_field} {error}"))?;
    match check_name(&name) {
        Ok(()) => Ok(name),
        Err(error) => Err(format!(
            "{default_field}, evaluated for SnapshotPolicy {}/{}, {error}",
            context.namespace, context.policy
        )),
    }
}

/// Validates a username or hostname for both kopia and restic.
///
/// # Errors
/// If the name is empty, too long or has reserved characters. The caller prefixes the message with the field
/// path.
pub fn check_name(name: &str) -> Result<(), String> {
    if name.is_empty() {
        return Err("is empty: set a name or remove the field".to_owned());
    }
    if name.len() > MAX_BYTES {
        return Err(format!(
            "has {} bytes, at most {MAX_BYTES} are allowed",
            name.len()
        ));
    }
    // Control characters are invisible, so users could not see the stored name.
    if name.chars().any(char::is_control) {
        return Err("contains a control character: remove it".to_owned());
    }
    if name.contains(['@', ':', '/']) || name.starts_with('-') || name.trim() != name {
        return Err(
            "contains '@', ':' or '/', starts with '-', or has leading or trailing whitespace, which \
             kopia or restic would misinterpret: use another name"
                .to_owned(),
        );
    }
    Ok(())
}

/// Whether `name` is a valid `spec.identityDefaults.cluster`: a DNS label of at most 32 characters.
#[must_use]
pub fn is_cluster(name: &str) -> bool {
    let inner = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !name.is_empty()
        && name.len() <= 32
        && name.chars().all(inner)
        && !name.starts_with('-')
        && !name.ends_with('-')
}

/// Returns the namespace that owns `hostname` in a ClusterRepository with this
/// `spec.identityDefaults.cluster`.
#[must_use]
pub fn namespace_of<'a>(hostname: &'a str, cluster: Option<&str>) -> &'a str {
    cluster
        .and_then(|cluster| hostname.strip_suffix(cluster)?.strip_suffix('.'))
        .unwrap_or(hostname)
}

/// Returns the namespace of a hostname that this operator recorded: the part before the first dot, regardless
/// of the current cluster suffix. For hostnames from any other source use [`namespace_of`].
#[must_use]
pub fn recorded_namespace(hostname: &str) -> &str {
    hostname
        .split_once('.')
        .map_or(hostname, |(namespace, _)| namespace)
}

/// The effective identity of a policy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InForce {
    /// The identity that the specs request.
    Requested(SourceIdentity),
    /// The identity of existing snapshots, kept until a user approves a valid change.
    Kept {
        /// The effective identity.
        named: SourceIdentity,
        /// The requested identity, or why the specs are invalid.
        requested: Result<SourceIdentity, String>,
    },
}

impl InForce {
    /// The effective identity.
    #[must_use]
    pub fn named(&self) -> &SourceIdentity {
        match self {
            Self::Requested(named) | Self::Kept { named, requested: _ } => named,
        }
    }
}

/// Chooses between the requested identity and that of `existing` snapshots. `allowed` means that a user
/// approved the change. Invalid specs keep the existing identity.
///
/// # Errors
/// If the specs are invalid and there are no existing snapshots.
pub fn in_force(
    requested: Result<SourceIdentity, String>,
    existing: Option<SourceIdentity>,
    allowed: bool,
) -> Result<InForce, String> {
    match (requested, existing) {
        (Ok(requested), Some(named)) if named != requested && !allowed => Ok(InForce::Kept {
            named,
            requested: Ok(requested),
        }),
        (Ok(requested), Some(_) | None) => Ok(InForce::Requested(requested)),
        (Err(error), Some(named)) => Ok(InForce::Kept {
            named,
            requested: Err(error),
        }),
        (Err(error), None) => Err(error),
    }
}
