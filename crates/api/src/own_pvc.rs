//! Recognizes the PVCs that Holdfast creates for its own use.

use crate::names;

/// What such a PVC is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OwnPvc {
    /// The copy that a restore test checks.
    TestCopy,
    /// The temporary copy that a backup reads.
    Stage,
    /// The PVC that a Restore fills before it hands the volume over.
    Prime,
    /// A persistent cache.
    Cache,
}

impl OwnPvc {
    /// Judges by the name, which a tenant can choose too.
    #[must_use]
    pub fn of(name: &str) -> Option<Self> {
        match name {
            _ if name.ends_with(names::TEST_COPY_SUFFIX) => Some(Self::TestCopy),
            _ if name.starts_with(names::STAGE_PREFIX) => Some(Self::Stage),
            _ if name.starts_with(names::PRIME_PREFIX) => Some(Self::Prime),
            _ => name.starts_with(names::CACHE_PREFIX).then_some(Self::Cache),
        }
    }
}
