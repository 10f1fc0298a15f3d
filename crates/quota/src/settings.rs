//! Operator flags for backup storage quota. Accounting and enforcement are enabled separately.

use crate::admission::PlanRetry;
use std::collections::BTreeSet;
use std::time::Duration;

/// The default of [`QuotaSettings::import_threshold`]. Writing fewer Artifacts takes only seconds.
pub const IMPORT_THRESHOLD: usize = 2_000;

/// Quota flags, each also available as an environment variable.
#[derive(Debug, Clone, clap::Args)]
pub struct QuotaArgs {
    /// Track backup storage usage and publish it in ResourceQuota status.
    #[arg(long = "quota-accounting", env = "HOLDFAST_QUOTA_ACCOUNTING", default_value_t = false, action = clap::ArgAction::Set)]
    pub accounting: bool,
    /// Reject BackupJobs that exceed a backup quota. Implies --quota-accounting.
    #[arg(long = "quota-enforcement", env = "HOLDFAST_QUOTA_ENFORCEMENT", default_value_t = false, action = clap::ArgAction::Set)]
    pub enforcement: bool,
    /// Annotate a Plan to retry its rejected backup if quota is freed shortly after the scheduled time.
    #[arg(long = "quota-touch-plans", env = "HOLDFAST_QUOTA_TOUCH_PLANS", default_value_t = true, action = clap::ArgAction::Set)]
    pub touch_plans: bool,
    /// Admit one backup above the quota every this many days for applications whose driver or retention
    /// prunes only after a new backup. 0 disables this.
    #[arg(
        long = "quota-floor-days",
        env = "HOLDFAST_QUOTA_FLOOR_DAYS",
        default_value_t = 7
    )]
    pub floor_days: u16,
    /// Comma-separated API groups of backup strategies, in addition to `strategy.backups.cozystack.io`.
    #[arg(
        long = "quota-strategy-groups",
        env = "HOLDFAST_QUOTA_STRATEGY_GROUPS",
        value_delimiter = ','
    )]
    pub strategy_groups: Vec<String>,
}

impl QuotaArgs {
    /// Whether the quota controllers run at all.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.accounting || self.enforcement
    }

    /// The effect of `--quota-touch-plans`.
    #[must_use]
    pub fn plan_retry(&self) -> PlanRetry {
        if self.touch_plans {
            PlanRetry::WhenQuotaIsFreed
        } else {
            PlanRetry::OnSchedule
        }
    }
}

/// Configuration of the quota controllers.
#[derive(Debug, Clone)]
pub struct QuotaSettings {
    /// The operator's namespace.
    pub namespace: String,
    pub pod_name: String,
    /// Whether limits are enforced, which the publisher tells tenants.
    pub enforcement: bool,
    /// Number of workers per queue.
    pub concurrency: usize,
    /// Whether initial lists use streaming.
    pub streaming_lists: bool,
    /// API groups of backup strategies.
    pub strategy_groups: BTreeSet<String>,
    /// How long usage changes are collected before a ResourceQuota is updated.
    pub debounce: Duration,
    /// The number of Backups from which a first start publishes usage before their Artifacts are written.
    pub import_threshold: usize,
    /// The time between backups admitted above the quota; zero disables them.
    pub floor: jiff::SignedDuration,
}
