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

/// Decides ownership for the client named `own`.
#[must_use]
pub fn lease(found: Found<'_>, own: &str, takeover: Takeover) -> Lease {
    match found {
        Found::Unsupported => Lease::Owned,
        Found::Unowned => Lease::Claim,
        Found::Owner(name) if name == own => Lease::Owned,
        Found::Owner(_) => match takeover {
            Takeover::Force => Lease::Claim,
            Takeover::Never | Takeover::Prompt => Lease::Yield,
        },
    }
}
