//! Finds the namespace that owns a snapshot when a ClusterRepository does not use the namespace as the hostname, for
//! example with `hostnameExpr: "'main'"` and `usernameExpr: namespace + '-' + policyName`.
//!
//! The expressions are evaluated once with placeholders, and identities are matched against the result.

use super::{PolicyContext, SourceIdentity, expression};

/// Maximum length of a namespace's name.
const MAX_NAMESPACE_BYTES: usize = 63;

// The placeholders are control characters, which no valid name contains.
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
        (1..=MAX_NAMESPACE_BYTES)
            .rev()
            .filter_map(|length| self.candidate(&text, length))
            .find(|namespace| self.matches(&text, namespace) && exists(namespace))
            .map(str::to_owned)
    }

    /// The `length` bytes of `text` that follow the pattern's fixed prefix, or else precede its fixed suffix.
    fn candidate<'a>(&self, text: &'a str, length: usize) -> Option<&'a str> {
        let prefix = self.0.split(NAMESPACE).next()?;
        if let Some(rest) = text.strip_prefix(prefix) {
            return rest.get(..length);
        }

        let suffix = self.0.rsplit(NAMESPACE).next()?;
        let rest = text.strip_suffix(suffix)?;
        rest.get(rest.len().checked_sub(length)?..)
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
