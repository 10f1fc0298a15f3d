//! Builds the names of Jobs.

/// Shortens a name to 63 characters, the limit for Job names and label values, by replacing its end with a hash.
#[must_use]
pub fn job_name(name: &str) -> String {
    if name.len() <= 63 {
        return name.to_owned();
    }
    let hash = short_hash(name);
    format!("{}-{hash}", name[..54].trim_end_matches(['-', '.']))
}

/// The name in the operator's namespace of the Job that would otherwise be `namespace/name`. The hash covers the
/// owner's UID, so that a tenant cannot take the name of another tenant's Job.
#[must_use]
pub fn central_job_name(namespace: &str, name: &str, owner_uid: &str) -> String {
    let readable: String = format!("{namespace}-{name}").chars().take(46).collect();
    let hash = crate::hash::hex_digest_of([owner_uid, name], 8);
    format!("{}-{hash}", readable.trim_end_matches(['-', '.']))
}

/// Eight hex digits of SHA-256.
#[must_use]
pub fn short_hash(text: &str) -> String {
    crate::hash::hex_digest(text, 4)
}
