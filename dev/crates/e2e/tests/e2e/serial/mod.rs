//! Scenarios that need the whole cluster: they restart or reconfigure the operator, delete CRDs, or saturate
//! the node. `.config/nextest.toml` runs each of them alone.

mod audit;
mod auto_protect;
mod deletion_race;
mod job_limit;
mod mass_prune;
mod metrics;
mod notifications;
pub mod pages;
mod proxy;
mod quota_concurrency;
mod quota_outage;
mod sigkill;
mod uninstall;
mod velero;
mod walk_through;
mod whole_cluster;
