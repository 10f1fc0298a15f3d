//! Reports that the API server rejects a repository's `status.pvcHealth`, whose last version would otherwise look current.

use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::repository_state::status;
use holdfast_api::conditions::{self, STATUS_REJECTED};
use holdfast_core::reasons::Reason;

/// Sets the condition `StatusRejected` if the API server answered the `write` with an error, and returns its result.
pub async fn report<T>(ctx: &Context, view: &RepositoryView, write: Result<T, Error>) -> Result<T, Error> {
    // etcd's refusal of a large object arrives as an internal error.
    if let Err(error @ Error::Api(cause)) = &write
        && (error.is_rejection() || matches!(&**cause, kube::Error::Api(status) if status.code == 500))
    {
        let (reason, generation) = (Reason::StatusRejected, view.metadata.generation);
        status::update(ctx, view, |status| {
            // The API server's message can quote a tenant's value, so only the log has it.
            conditions::set(
                &mut status.conditions,
                STATUS_REJECTED,
                true,
                reason,
                &reason.message(),
                generation,
                ctx.clock.now(),
            );
        })
        .await?;
    }
    write
}
