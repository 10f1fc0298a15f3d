//! Finds the namespace that owns a snapshot when a ClusterRepository does not use the namespace as the hostname, for
//! example with `hostnameExpr: "'main'"` and `usernameExpr: namespace + '-' + policyName`.
//!
//! The expressions are evaluated once with placeholders, and identities are matched against the result.

use super::{PolicyContext, SourceIdentity, expression};

// Valid names contain no control characters.
const NAMESPACE: &str = "\u{1}";
const POLICY: &str = "\u{2}";

/// The form of the `username@hostname` identities that a repository's `identityDefaults` produce.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Pattern(String);

impl Pattern {
    /// Returns `None` if the hostname already identifies the namespace, or if the identity does not include it.
    #[must_use]
    pub fn new(username_expr: Option<&str>, hostname_expr: &str, cluster: Option<&str>) -> Option<Self> {
        let context = PolicyContext {
            namespace: NAMESPACE,
            policy: POLICY,
            labels: None,
            annotations: None,
            cluster,
            shared: false,
        };
        let username = expression::evaluate(username_expr.unwrap_or("policyName"), &context).ok()?;
        let hostname = expression::evaluate(hostname_expr, &context).ok()?;
        let text = format!("{username}@{hostname}");
        (text.contains(NAMESPACE) && super::namespace_of(&hostname, cluster) != NAMESPACE)
            .then_some(Self(text))
    }

    /// Returns the existing namespace for which the pattern can produce `identity`. The longest name wins, so that
    /// policy `b-c` in namespace `a` cannot claim the snapshots of policy `c` in namespace `a-b`.
    pub fn namespace_of(&self, identity: &SourceIdentity, exists: impl Fn(&str) -> bool) -> Option<String> {
        let text = format!("{}@{}", identity.username, identity.hostname);
        let before = self.0.split(NAMESPACE).next()?;
        let after = self.0.rsplit(NAMESPACE).next()?;
        let candidate = |length: usize| match text.strip_prefix(before) {
            Some(rest) => rest.get(..length),
            None => {
                let rest = text.strip_suffix(after)?;
                rest.get(rest.len().checked_sub(length)?..)
            }
        };
        let mut candidates = (1..=63).rev().filter_map(candidate);
        candidates
            .find(|namespace| self.matches(&text, namespace) && exists(namespace))
            .map(str::to_owned)
    }

    fn matches(&self, text: &str, namespace: &str) -> bool {
        let expected = self.0.replace(NAMESPACE, namespace);
        match expected.split_once(POLICY) {
            Some((before, after)) => text
                .strip_prefix(before)
                .is_some_and(|rest| rest.ends_with(after)),
            None => text == expected,
        }
    }
}
