//! Builds the names of Jobs.

/// Maximum length of a Job's name and of a label value.
pub(crate) const MAX_NAME: usize = 63;

/// Shortens a name to 63 characters, the limit for Job names and label values, by replacing its end with a hash.
#[must_use]
pub fn job_name(name: &str) -> String {
    if name.len() <= MAX_NAME {
        return name.to_owned();
    }
    with_hash(name, &short_hash(name))
}

/// The name in the operator's namespace of the Job that would otherwise be `namespace/name`. The hash covers the
/// owner's UID, so that a tenant cannot take the name of another tenant's Job.
#[must_use]
pub fn central_job_name(namespace: &str, name: &str, owner_uid: &str) -> String {
    let hash = crate::hash::hex_digest_of([owner_uid, name], 8);
    with_hash(&format!("{namespace}-{name}"), &hash)
}

/// Returns the object name `<prefix>-<hash>`. The prefix is truncated so that the name has at most 63 characters.
#[must_use]
pub fn with_hash(prefix: &str, hash: &str) -> String {
    let prefix: String = prefix.chars().take(MAX_NAME - 1 - hash.len()).collect();
    format!("{}-{hash}", prefix.trim_end_matches(['-', '.']))
}

/// Eight hex digits of SHA-256.
#[must_use]
pub fn short_hash(text: &str) -> String {
    crate::hash::hex_digest(text, 4)
}
