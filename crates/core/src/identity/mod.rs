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
/// Maximum length of `spec.identityDefaults.cluster`.
const MAX_CLUSTER_BYTES: usize = 32;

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

/// Why the specs give a policy no valid identity. The message starts with the path of the field to correct.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidIdentity(pub String);

/// Resolves the identity that the policy and repository specs request.
///
/// # Errors
/// If an expression fails, a name is invalid or the hostname belongs to another namespace.
pub fn resolve(
    overrides: Overrides<'_>,
    defaults: Defaults<'_>,
    context: &PolicyContext<'_>,
) -> Result<SourceIdentity, InvalidIdentity> {
    let username = NameSources {
        field: "username",
        explicit: overrides.username,
        expression: defaults.username,
        fallback: context.policy,
    }
    .resolve(context)?;

    let default_hostname = match context.cluster {
        Some(cluster) => format!("{}.{cluster}", context.namespace),
        None => context.namespace.to_owned(),
    };
    let sources = NameSources {
        field: "hostname",
        explicit: overrides.hostname,
        expression: defaults.hostname,
        fallback: &default_hostname,
    };
    let hostname = sources.resolve(context)?;

    if context.shared && namespace_of(&hostname, context.cluster) != context.namespace {
        return Err(foreign_hostname(&sources.path(), &hostname, context));
    }
    Ok(SourceIdentity { username, hostname })
}

fn foreign_hostname(field: &str, hostname: &str, context: &PolicyContext<'_>) -> InvalidIdentity {
    let namespace = context.namespace;
    let allowed = match context.cluster {
        Some(cluster) => format!("{namespace} or {namespace}.{cluster}"),
        None => namespace.to_owned(),
    };

    InvalidIdentity(format!(
        "{field} resolves to {hostname} for namespace {namespace}: in a ClusterRepository, or a Repository \
         that shares its bucket, the hostname identifies the namespace that owns a backup, so it \
         must be {allowed} (a cluster suffix needs spec.identityDefaults.cluster)"
    ))
}

/// Where a username or hostname can come from, in order of precedence.
struct NameSources<'a> {
    /// `username` or `hostname`.
    field: &'static str,
    explicit: Option<&'a str>,
    expression: Option<&'a str>,
    fallback: &'a str,
}

impl NameSources<'_> {
    /// The path of the field that sets the name.
    fn path(&self) -> String {
        match self.explicit {
            Some(_) => format!("spec.identity.{}", self.field),
            None => format!("spec.identityDefaults.{}Expr", self.field),
        }
    }

    fn resolve(&self, context: &PolicyContext<'_>) -> Result<String, InvalidIdentity> {
        if let Some(name) = self.explicit {
            check_name(name).map_err(|error| InvalidIdentity(format!("{} {error}", self.path())))?;
            return Ok(name.to_owned());
        }
        let Some(text) = self.expression else {
            return Ok(self.fallback.to_owned());
        };

        let name = expression::evaluate(text, context)
            .map_err(|error| InvalidIdentity(format!("{} {error}", self.path())))?;
        check_name(&name).map_err(|error| {
            InvalidIdentity(format!(
                "{}, evaluated for SnapshotPolicy {}/{}, {error}",
                self.path(),
                context.namespace,
                context.policy
            ))
        })?;
        Ok(name)
    }
}

/// Why a username or hostname is invalid. The caller prefixes the message with the field path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum NameError {
    #[error("is empty: set a name or remove the field")]
    Empty,
    #[error("has {0} bytes, at most {MAX_BYTES} are allowed")]
    TooLong(usize),
    #[error("contains a control character: remove it")]
    ControlCharacter,
    #[error(
        "contains '@', ':' or '/', starts with '-', or has leading or trailing whitespace, which \
         kopia or restic would misinterpret: use another name"
    )]
    ReservedCharacter,
}

/// Validates a username or hostname for both kopia and restic.
///
/// # Errors
/// If the name is empty, too long or has reserved characters.
pub fn check_name(name: &str) -> Result<(), NameError> {
    if name.is_empty() {
        return Err(NameError::Empty);
    }
    if name.len() > MAX_BYTES {
        return Err(NameError::TooLong(name.len()));
    }

    // Control characters are invisible, so users could not see the stored name.
    if name.chars().any(char::is_control) {
        return Err(NameError::ControlCharacter);
    }
    if name.contains(['@', ':', '/']) || name.starts_with('-') || name.trim() != name {
        return Err(NameError::ReservedCharacter);
    }
    Ok(())
}

/// Whether `name` is a valid `spec.identityDefaults.cluster`: a DNS label of at most 32 characters.
#[must_use]
pub fn is_cluster(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= MAX_CLUSTER_BYTES
        && name
            .chars()
            .all(|c| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-')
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
        requested: Result<SourceIdentity, InvalidIdentity>,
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

/// Whether a user has approved a change of identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Change {
    Approved,
    NotApproved,
}

/// Chooses between the requested identity and that of `existing` snapshots. Invalid specs keep the existing
/// identity.
///
/// # Errors
/// If the specs are invalid and there are no existing snapshots.
pub fn in_force(
    requested: Result<SourceIdentity, InvalidIdentity>,
    existing: Option<SourceIdentity>,
    change: Change,
) -> Result<InForce, InvalidIdentity> {
    match (requested, existing) {
        (Ok(requested), Some(named)) if named != requested && change == Change::NotApproved => {
            Ok(InForce::Kept {
                named,
                requested: Ok(requested),
            })
        }
        (Ok(requested), Some(_) | None) => Ok(InForce::Requested(requested)),
        (Err(error), Some(named)) => Ok(InForce::Kept {
            named,
            requested: Err(error),
        }),
        (Err(error), None) => Err(error),
    }
}
