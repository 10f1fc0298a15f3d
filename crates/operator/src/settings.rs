//! The operator's command-line flags. Each can also be set by an environment variable; the flag takes
//! precedence.

use clap::{Parser, ValueEnum};
use holdfast_quota::settings::{IMPORT_THRESHOLD, QuotaArgs, QuotaSettings};
use k8s_openapi::api::core::v1::EnvVar;
use std::net::IpAddr;
use std::time::Duration;

/// The Holdfast operator.
#[derive(Debug, Clone, Parser)]
#[command(name = "holdfast-operator", version, about)]
pub struct Settings {
    /// Namespace the operator runs in.
    #[arg(long, env = "HOLDFAST_NAMESPACE", default_value = holdfast_api::names::OPERATOR_NAMESPACE)]
    pub namespace: String,
    /// Name of this pod; part of the leader's identity.
    #[arg(long, env = "POD_NAME", default_value = "holdfast")]
    pub pod_name: String,
    /// Addresses of this pod, one for each IP family. The leader writes one into the EndpointSlice of its Service.
    #[arg(long, env = "POD_IPS", value_delimiter = ',')]
    pub pod_ips: Vec<IpAddr>,
    /// Runs the backup controllers. Disable to run only the storage quota.
    #[arg(long, env = "HOLDFAST_BACKUP_ENABLED", default_value_t = true, action = clap::ArgAction::Set)]
    pub backup_enabled: bool,
    /// Container image for backup, restore and other repository Jobs (movers).
    #[arg(long, env = "HOLDFAST_MOVER_IMAGE", default_value = "holdfast-mover:dev")]
    pub mover_image: String,
    /// Pull policy of the mover's image.
    #[arg(long, env = "HOLDFAST_MOVER_PULL_POLICY", default_value = "IfNotPresent")]
    pub mover_pull_policy: String,
    /// Names of the image pull Secrets of mover pods. The kubelet reads them from each pod's own namespace.
    #[arg(long, env = "HOLDFAST_MOVER_PULL_SECRETS", value_delimiter = ',')]
    pub mover_pull_secrets: Vec<String>,
    /// Environment variables of movers, such as proxy settings, as JSON in the format of a container's `env`.
    #[arg(long, env = "HOLDFAST_MOVER_ENV", value_parser = parse_env)]
    pub mover_env: Option<Box<[EnvVar]>>,
    /// Leaves the user IDs of mover pods to OpenShift.
    #[arg(long, env = "HOLDFAST_OPENSHIFT", default_value_t = false, action = clap::ArgAction::Set)]
    pub openshift: bool,
    /// Maximum number of concurrent delete Jobs in the cluster. 0 means unlimited.
    #[arg(long, env = "KOPIUR_MAX_CONCURRENT_DELETE_JOBS", default_value_t = 0)]
    pub max_concurrent_delete_jobs: u32,
    /// New backups wait while this many backups run in the cluster. 0 means unlimited.
    #[arg(long, env = "KOPIUR_MAX_CONCURRENT_JOBS", default_value_t = 0)]
    pub max_concurrent_jobs: u32,
    /// Seconds a Snapshot deletion waits so that related deletions share one Job. A shorter window lets a
    /// slow mass deletion start before it reaches the repository's threshold.
    #[arg(long, env = "HOLDFAST_BATCH_WINDOW_SECONDS", default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..))]
    pub batch_window_seconds: u32,
    /// Seconds a delete Job may take to start a container before the Job is replaced.
    #[arg(long, env = "HOLDFAST_DELETE_START_TIMEOUT_SECONDS", default_value_t = 300, value_parser = clap::value_parser!(u32).range(1..))]
    pub delete_start_timeout_seconds: u32,
    /// Minimum seconds between deleting a Snapshot whose data is retained and rescanning its repository.
    #[arg(long, env = "HOLDFAST_SCAN_DELAY_SECONDS", default_value_t = 30, value_parser = clap::value_parser!(u32).range(1..=400))]
    pub scan_delay_seconds: u32,
    /// Stops every deletion from every repository (for use after restoring etcd or a bucket).
    #[arg(long, env = "HOLDFAST_DELETIONS_PAUSED", default_value_t = false, action = clap::ArgAction::Set)]
    pub deletions_paused: bool,
    /// How long a deleted backup can be undeleted if its repository sets no `recoveryWindow`. 0 deletes data at once.
    #[arg(long, env = "HOLDFAST_RECOVERY_WINDOW", default_value = "168h", value_parser = parse_window)]
    pub recovery_window: jiff::SignedDuration,
    /// Records who deletes backups and who approves. Requires the chart's ValidatingWebhookConfiguration.
    #[arg(long, env = "HOLDFAST_AUDIT", default_value_t = false, action = clap::ArgAction::Set)]
    pub audit: bool,
    /// Runs kopia's web UI for repositories with `spec.server`. Requires the matching RBAC permissions.
    #[arg(long, env = "HOLDFAST_KOPIA_UI", default_value_t = false, action = clap::ArgAction::Set)]
    pub kopia_ui: bool,
    /// Allows copying repository Secrets to the namespaces where Jobs run. Requires the matching RBAC
    /// permissions.
    #[arg(long, env = "HOLDFAST_CREDENTIAL_PROJECTION", default_value_t = false, action = clap::ArgAction::Set)]
    pub credential_projection: bool,
    /// Allows `spec.execution.mode: Central` in ClusterRepositories. Requires the matching RBAC permissions.
    #[arg(long, env = "HOLDFAST_CENTRAL_MOVERS", default_value_t = false, action = clap::ArgAction::Set)]
    pub central_movers: bool,
    /// Maximum number of central Jobs of each operation that run for one namespace.
    #[arg(long, env = "HOLDFAST_CENTRAL_JOBS_PER_NAMESPACE", default_value_t = 4, value_parser = clap::value_parser!(u32).range(1..))]
    pub central_jobs_per_namespace: u32,
    /// Namespaces in which the hooks of SnapshotPolicies may run, or `*` for all. Requires RBAC for `pods/exec`.
    #[arg(long, env = "HOLDFAST_HOOK_NAMESPACES", value_delimiter = ',')]
    pub hook_namespaces: Vec<String>,
    /// Names of the ServiceAccounts that a backend's `auth.workloadIdentity` may use.
    #[arg(
        long,
        env = "HOLDFAST_WORKLOAD_IDENTITY_SERVICE_ACCOUNTS",
        value_delimiter = ','
    )]
    pub workload_identity_service_accounts: Vec<String>,
    /// For tests: seconds that each mover waits before it connects.
    #[arg(long, env = holdfast_protocol::TEST_CONNECT_DELAY, default_value_t = 0, hide = true)]
    pub connect_delay_seconds: u32,
    /// Namespaces, besides the operator's own, in which another operator's leader Lease pauses backups and deletions.
    /// Tenants must not be able to create Leases in them.
    #[arg(
        long,
        env = "HOLDFAST_TRUSTED_LEASE_NAMESPACES",
        value_delimiter = ',',
        default_value = "kopiur-system,holdfast-system"
    )]
    pub trusted_lease_namespaces: Vec<String>,
    /// Number of concurrent reconciles per kind.
    #[arg(long, env = "KOPIUR_RECONCILE_CONCURRENCY", default_value_t = 8)]
    pub reconcile_concurrency: usize,
    /// Uses streaming lists, which reduce API server memory. Requires etcd 3.4.31, 3.5.13 or newer.
    #[arg(long, env = "KOPIUR_STREAMING_LISTS", default_value_t = false, action = clap::ArgAction::Set)]
    pub streaming_lists: bool,
    /// Format of the log.
    #[arg(long, env = "KOPIUR_LOG_FORMAT", value_enum, default_value_t = LogFormat::Text)]
    pub log_format: LogFormat,
    /// Backup storage quota.
    #[command(flatten)]
    pub quota: QuotaArgs,
    /// Listen addresses.
    #[command(flatten)]
    pub server: holdfast_runtime::server::ServerArgs,
    /// Leader election.
    #[command(flatten)]
    pub leader: holdfast_runtime::leader::LeaderArgs,
}

fn parse_env(text: &str) -> serde_json::Result<Box<[EnvVar]>> {
    serde_json::from_str(text)
}

fn parse_window(text: &str) -> Result<jiff::SignedDuration, &'static str> {
    holdfast_api::repository::parse_window(text).ok_or("use 0, or a duration in h, m and s such as 168h")
}

impl From<&Settings> for QuotaSettings {
    fn from(settings: &Settings) -> Self {
        let built_in_groups = [holdfast_api::names::STRATEGY_GROUP.to_owned()];
        let configured_groups = settings.quota.strategy_groups.iter();
        Self {
            namespace: settings.namespace.clone(),
            pod_name: settings.pod_name.clone(),
            concurrency: settings.reconcile_concurrency.max(1),
            streaming_lists: settings.streaming_lists,
            strategy_groups: configured_groups
                .filter(|group| !group.is_empty())
                .cloned()
                .chain(built_in_groups)
                .collect(),
            debounce: Duration::from_secs(1),
            enforcement: settings.quota.enforcement,
            import_threshold: IMPORT_THRESHOLD,
            floor: jiff::SignedDuration::from_hours(24 * i64::from(settings.quota.floor_days)),
        }
    }
}

/// Format of the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text.
    Text,
    /// One JSON object per line.
    Json,
}
