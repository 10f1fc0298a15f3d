//! Checks that a new Repository may share its unique ID with the repository objects of other namespaces.
//!
//! Objects with the same ID share locks and mass-deletion protection. A tenant who controls the new Repository's
//! storage or pods can report any ID, so the ID alone does not prove access.

use super::decide::RepositoryStep;
use super::reason::RepositoryReason;
use crate::cache::keys::QueueKey;
use crate::cache::views::RepositoryView;
use crate::context::{Context, Error};
use crate::jobs::{Credentials, StartError};
use holdfast_api::names;
use holdfast_protocol::password::is_same;
use jiff::{SignedDuration, Timestamp};

const RETRY: SignedDuration = SignedDuration::from_mins(1);

/// Turns a first connection into a failure unless it has the network address or the password of an object with that ID.
pub async fn check(
    ctx: &Context,
    view: &RepositoryView,
    step: RepositoryStep,
    now: Timestamp,
) -> Result<RepositoryStep, Error> {
    let RepositoryStep::Record(connection) = &step else {
        return Ok(step);
    };
    let Some(namespace) = view.key.namespace() else {
        return Ok(step);
    };
    let queue = QueueKey::Physical(connection.unique_id.clone());
    if view.unique_id().is_some() || !ctx.cache.is_outsider(&queue, namespace) {
        return Ok(step);
    }

    let this_password = password(ctx, view).await?;
    let remote = view.storage().remote();
    for other in ctx.cache.repositories_of(&queue) {
        let same_location = remote.is_some() && remote == other.storage().remote();
        if same_location || is_same(&this_password, &password(ctx, &other).await?) {
            return Ok(step);
        }
    }

    let message = format!(
        "A repository object outside this namespace already has status.uniqueId {}, and its password is different \
         or unreadable. To share the repository, use the same password. Otherwise ask an administrator to check \
         both objects.",
        connection.unique_id
    );
    Ok(RepositoryStep::Failed(
        RepositoryReason::InvalidPassword,
        message,
        now + RETRY,
    ))
}

async fn password(ctx: &Context, view: &RepositoryView) -> Result<Vec<u8>, Error> {
    match Credentials::read(ctx, view, view.job_namespace(&ctx.settings.namespace)).await {
        Ok(credentials) => {
            let password = credentials.data.get(names::PASSWORD_KEY);
            Ok(password.map(|bytes| bytes.0.clone()).unwrap_or_default())
        }
        Err(StartError::Blocked(_)) => Ok(Vec::new()),
        Err(StartError::Failed(error)) => Err(error),
    }
}
