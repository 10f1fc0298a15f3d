//! The wire format between the operator and the mover, the process that runs in Holdfast's Jobs.
//!
//! The mover reads one job spec ([`work::MoverJobSpec`]) and writes one termination message
//! ([`outcome::Outcome`]). Both are versioned. Snapshot listings are too large for a termination message and
//! are posted in [`chunks`].
//!
//! The job spec is a pod template annotation read through the downward API, so it is created atomically with
//! the Job (`docs/design/movers.md#mover-protocol`). It contains no secrets; credentials are mounted as
//! files.
#![warn(missing_docs)]

pub mod backend;
pub mod browse;
pub mod chunks;
pub mod doubts;
pub mod ids;
pub mod lenient;
pub mod metadata;
pub mod outcome;
pub mod password;
pub mod pattern;
pub mod progress;
pub mod replication;
pub mod restore;
pub mod result_codes;
pub mod text;
pub mod work;
pub mod zeros;

/// Version of the job spec and the outcome.
pub const VERSION: u32 = 1;

/// Pod template annotation that holds the job spec.
pub const JOB_SPEC_ANNOTATION: &str = "kopiur.home-operations.com/job-spec";

/// Test-only environment variable: seconds that the mover waits before connecting.
pub const TEST_CONNECT_DELAY: &str = "HOLDFAST_TEST_CONNECT_DELAY_SECONDS";

/// Environment variable with `failurePolicy.progressDeadlineSeconds`.
pub const PROGRESS_DEADLINE: &str = "HOLDFAST_PROGRESS_DEADLINE_SECONDS";

/// The mover's argument for its readiness probe, which exits with 1 if the container's main process does not respond.
pub const PROBE_ARGUMENT: &str = "--probe";

/// Path of the job spec in the container (downward API volume).
pub const WORK_PATH: &str = "/etc/holdfast/work/work.json";

/// Directory with the repository's password, one file per key of the Secret.
pub const SECRET_DIR: &str = "/etc/holdfast/secret";

/// Directory with the object store's credentials, one file per Secret key, and its CA bundle.
pub const BACKEND_DIR: &str = "/etc/holdfast/backend";

/// Directory with the files `username` and `password` for kopia's web UI.
pub const LOGIN_DIR: &str = "/etc/holdfast/login";

/// Name of the CA bundle in [`BACKEND_DIR`].
pub const BACKEND_CA: &str = "ca.crt";

/// Where a filesystem repository is mounted in a mover.
pub const REPOSITORY_DIR: &str = "/repository";

/// Mount path of the optional cache volume.
pub const CACHE_DIR: &str = "/cache";

/// Name of the pod's volume that is mounted at [`CACHE_DIR`].
pub const CACHE_VOLUME: &str = "cache";

/// Name of the pod's volume that is mounted at [`RESTORE_DIR`].
pub const TARGET_VOLUME: &str = "target";

/// The directory under which a backup mover has its source volume, read-only.
pub const SOURCE_DIR: &str = "/data";

/// Mount path of the source volume in the backup movers of the cluster with this ID.
///
/// kopia's checkpoints have no tags. They do record the name of this directory, which therefore identifies the cluster
/// that wrote them.
#[must_use]
pub fn source_dir(cluster: &str) -> String {
    format!("{SOURCE_DIR}/holdfast-{cluster}")
}

/// Mount path of the restore target. The parent must be writable, because kopia tries to remove a placeholder
/// file next to the target.
pub const RESTORE_DIR: &str = "/restore/target";

/// Projected ServiceAccount token for posting listings and progress.
pub const TOKEN_PATH: &str = "/var/run/secrets/holdfast/token";

/// Audience of that token (checked by TokenReview).
pub const TOKEN_AUDIENCE: &str = "holdfast-results";

/// Maximum termination message size in bytes. The kubelet keeps at most 4,096, and 12 KiB for all containers of a pod.
pub const MESSAGE_LIMIT: usize = 3_500;

/// Maximum job spec size in bytes. Delete batches are split to fit (`docs/design/deletion.md#batches`).
pub const WORK_LIMIT: usize = 128 * 1024;
