//! The user that a Job runs as, and the files that this user can read and write.

pub(crate) mod access;
pub(crate) mod credentials;
pub(crate) mod ownership;
pub(crate) mod privileged;
