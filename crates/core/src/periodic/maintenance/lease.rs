//! Decides whether Holdfast may run maintenance on a repository that records a maintenance owner, as kopia
//! does.
//!
//! An explicitly set owner is replaced only with [`Takeover::Force`].

/// `spec.ownership.takeoverPolicy`: the behavior when another client is the owner.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Takeover {
    /// Skip maintenance.
    Never,
    /// Skip maintenance and ask the user to decide.
    Prompt,
    /// Take ownership.
    Force,
}

/// The owner recorded in the repository.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Found<'a> {
    /// The repository format does not record an owner.
    Unsupported,
    /// No owner was set explicitly.
    Unowned,
    /// The owner's name.
    Owner(&'a str),
}

/// The ownership decision.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Lease {
    /// Run without changing the owner.
    Owned,
    /// Become the owner, then run.
    Claim,
    /// Another client is the owner: do not run.
    Yield,
}

/// Decides ownership for the client named `claimant`.
#[must_use]
pub fn lease(found: Found<'_>, claimant: &str, takeover: Takeover) -> Lease {
    match found {
        Found::Unsupported => Lease::Owned,
        Found::Unowned => Lease::Claim,
        Found::Owner(name) if name == claimant => Lease::Owned,
        Found::Owner(_) => match takeover {
            Takeover::Force => Lease::Claim,
            Takeover::Never | Takeover::Prompt => Lease::Yield,
        },
    }
}

/// The owner name that a cluster records by default.
#[must_use]
pub fn cluster_owner(cluster: &str) -> String {
    format!("holdfast@{cluster}")
}

/// The owner that Kopiur records in kopia for a `spec.ownership.owner`: `kopiur/apps/nas` becomes
/// `kopiur@kopiur-apps-nas`. A name that includes a cluster, such as `kopiur/east/apps/nas`, is joined with dots.
#[must_use]
pub fn kopiur_owner(name: &str) -> String {
    let name = name.to_ascii_lowercase();
    let parts: Vec<String> = name
        .split('/')
        .map(|part| part.replace(|c: char| !c.is_ascii_alphanumeric(), "-"))
        .collect();

    let includes_cluster = parts.len() == 4 && parts[0] == "kopiur";
    let separator = if includes_cluster { "." } else { "-" };
    format!("kopiur@{}", parts.join(separator))
}
