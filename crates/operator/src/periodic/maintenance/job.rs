//! Describes the Job that maintains a repository.

use crate::cache::views::RepositoryView;
use crate::context::Context;
use crate::jobs::{self, Mover, Owner};
use crate::repository_state::ownership;
use holdfast_api::maintenance::MaintenanceSpec;
use holdfast_api::{Maintenance, names};
use holdfast_core::periodic::maintenance::Effort;
use holdfast_core::purge::names::repository_label;
use holdfast_protocol::work::{self, Operation};

/// Default Job deadlines, which also limit how long a delete Job waits for maintenance.
const QUICK_SECONDS: i64 = 3_600;
const FULL_SECONDS: i64 = 6 * 3_600;

/// Describes the Job of one run.
pub fn mover(
    ctx: &Context,
    maintenance: &Maintenance,
    repository: &RepositoryView,
    mode: Effort,
    name: String,
) -> Mover {
    let (effort, deadline) = match mode {
        Effort::Quick => (work::Effort::Quick, QUICK_SECONDS),
        Effort::Full => (work::Effort::Full, FULL_SECONDS),
    };

    let MaintenanceSpec {
        ownership,
        failure_policy,
        mover: settings,
        repository: _,            // Read by `reconcile`.
        schedule: _,              // Read by `reconcile`.
        credential_projection: _, // Unsupported.
    } = &maintenance.spec;
    let operation = Operation::Maintain {
        effort,
        ownership: ownership::of(ctx, ownership.as_ref(), repository),
        abandoned: jobs::backup::abandoned(ctx, repository),
    };

    let mut mover = Mover::new(ctx, repository, Owner::of(maintenance), name, operation);
    mover.configure(settings.as_ref(), failure_policy.as_ref(), Some(deadline));
    mover.cache_owner = Some(Owner::of(maintenance));

    let label = repository_label(&repository.key);
    mover.labels.insert(names::MAINTENANCE_REPO_LABEL.into(), label);
    mover.annotate(
        names::MAINTENANCE_REPOSITORY_ID,
        repository.unique_id().unwrap_or_default(),
    );
    mover.annotate(names::RUN_MODE, mode.as_str());
    mover
}
