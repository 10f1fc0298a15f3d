//! Shows the review of `approve` in the console, and approves it only if nothing has changed since it was shown.

use std::collections::BTreeSet;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_core::deletion::RepositoryKey;
use holdfast_protocol::browse::digest;
use serde_json::{Value, json};

use super::http::{Params, Reply};
use super::render::Page;
use super::{Console, actions};
use crate::backups::approval::{self, Review};
use crate::backups::deletions::{Deletion, Listing, who_deleted};
use crate::client::connect::Connection;
use crate::terminal::review;

/// The RBAC verbs that an approver needs on the repository.
const VERBS: [&str; 2] = ["acknowledge", "patch"];

/// What deleting `group` takes from each PVC, in at most `limit` rows.
pub fn loss(group: &[Deletion], listing: &Listing, limit: usize) -> Value {
    let loss = review::loss(group, &listing.snapshots);
    let expiries: BTreeSet<_> = group.iter().filter_map(|deletion| deletion.expires_at).collect();

    json!({
        "first_expiry": expiries.first(),
        "last_expiry": expiries.last(),
        "count": group.len(),
        "warning": loss.warning,
        "more": loss.rows.len().saturating_sub(limit),
        "rows": loss.rows.iter().take(limit).collect::<Vec<_>>(),
    })
}

/// The current review of a repository. It is never cached.
struct Current {
    key: RepositoryKey,
    review: Review,
    listing: Listing,
}

impl Current {
    async fn read(connection: &Connection, object: &str) -> Result<Self> {
        let view = approval::find_repository(connection, object)
            .await?
            .with_context(|| format!("there is no {object}"))?;
        let listing = approval::read_affected(connection, &view, names::OPERATOR_NAMESPACE).await?;
        let review = Review::new(&view.key, view.protection().latest_held_deletion_at, &listing)
            .with_context(|| format!("{} has no held deletions", view.key))?;

        Ok(Self {
            key: view.key.clone(),
            review,
            listing,
        })
    }

    /// Both tables in full, because the user approves all of their rows.
    fn losses(&self) -> [Value; 2] {
        [&self.review.wave, &self.review.binned].map(|group| loss(group, &self.listing, usize::MAX))
    }

    /// Changes with the approved time, the deleted snapshots, and what remains of each PVC.
    fn fingerprint(&self) -> String {
        let uids: BTreeSet<_> = self.review.all().map(|deletion| &deletion.uid).collect();
        digest(
            json!([self.key.to_string(), self.review.value, uids, self.losses()])
                .to_string()
                .as_bytes(),
        )
    }
}

/// The review, with the form if the user may approve.
pub async fn review(console: &Console, params: &Params) -> Result<Page> {
    let connection = console.within(params.namespace()?);
    let object = params.object("source")?;
    let current = Current::read(&connection, object).await?;
    let denied = approval::require(&connection, &current.key, &VERBS).await.err();

    let [wave, binned] = current.losses();
    Ok(Page::new(
        "approve.html",
        json!({
            "source": object,
            "repository": current.key.to_string(),
            "value": current.review.value,
            "who": who_deleted(current.review.all(), current.key.namespace()),
            "wave": wave,
            "binned": binned,
            "shown": current.fingerprint(),
            "denied": denied.map(|error| format!("{error:#}")),
        }),
    ))
}

/// Approves the review that the form's field `shown` identifies.
pub async fn approve(console: &Console, params: &Params) -> Result<Reply> {
    params.confirmed()?;

    let connection = console.within(params.namespace()?);
    let object = params.object("source")?;
    let current = Current::read(&connection, object).await?;
    ensure!(
        params.get("shown") == Some(current.fingerprint().as_str()),
        "the held deletions or the remaining backups changed after the page was shown, so nothing was approved: \
         review them again"
    );
    approval::require(&connection, &current.key, &VERBS).await?;

    let Current { key, review, .. } = current;
    let work = async move {
        approval::write(&connection, &key, &review.value).await?;
        anyhow::Ok(format!(
            "Approved the deletions held on {key} up to {}.",
            review.value
        ))
    };

    actions::launch(
        console,
        params,
        vec!["approve".to_owned(), object.to_owned()],
        work,
    )
    .await
}
