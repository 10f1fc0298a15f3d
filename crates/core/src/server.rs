//! Decides where to deploy or remove kopia's web UI for a repository (`spec.server`,
//! `docs/design/movers.md`).

/// The desired and recorded state of a web UI.
pub struct ServerFacts<'a> {
    /// Whether the Helm value `features.kopiaUi.enabled` is set.
    pub enabled: bool,
    /// The desired namespace; `None` if the repository is terminating or has no `spec.server`.
    pub desired: Option<&'a str>,
    /// `status.server.namespace`.
    pub recorded: Option<&'a str>,
}

/// The controller's actions, in order.
pub struct ServerPlan<'a> {
    /// The namespace of a previous UI to remove.
    pub remove_from: Option<&'a str>,
    /// The namespace to record in the status; `None` clears the UI's status.
    pub record: Option<&'a str>,
    /// Whether to deploy the UI in that namespace.
    pub deploy: bool,
}

/// Chooses the actions. Only the status changes while the feature is disabled.
#[must_use]
pub fn decide<'a>(facts: &ServerFacts<'a>) -> ServerPlan<'a> {
    let must_remove = facts.enabled && facts.recorded != facts.desired;
    ServerPlan {
        remove_from: if must_remove { facts.recorded } else { None },
        record: facts.desired,
        deploy: facts.enabled && facts.desired.is_some(),
    }
}
