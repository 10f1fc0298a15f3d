//! Prepares and releases the volumes that a Job reads, writes or uses as a cache.

pub mod block;
pub(super) mod cache_volume;
pub mod persistent_cache;
pub(crate) mod reclaim;
pub(crate) mod recorded;
pub(crate) mod shared;
pub(super) mod source;
pub(crate) mod staging;
pub(super) mod terminating_pvcs;
