//! Lets the verifications of a repository share one check of all its packs (`docs/design/engines.md#verification`).

use crate::cache::views::RepositoryView;
use jiff::{SignedDuration, Timestamp};
use parking_lot::Mutex;
use std::collections::HashMap;

/// How long a check that found nothing serves the scheduled verifications.
const VALID_FOR: SignedDuration = SignedDuration::from_hours(24);

/// The last check that found no truncated pack, by the UID of the repository object. Losing it in a restart costs one check.
#[derive(Debug, Default)]
pub struct PackChecks(Mutex<HashMap<String, PackCheck>>);

#[derive(Debug)]
struct PackCheck {
    started: Timestamp,
    request: Option<String>,
}

impl PackChecks {
    /// Records the result of a check. `request` identifies a user's request that preceded its start.
    pub fn record(&self, repository_uid: &str, is_intact: bool, started: Timestamp, request: Option<String>) {
        let mut all = self.0.lock();
        all.retain(|uid, check| uid != repository_uid && started.duration_since(check.started) < VALID_FOR);
        if is_intact {
            all.insert(repository_uid.to_owned(), PackCheck { started, request });
        }
    }

    /// Whether a verification can rely on an earlier check. One that a user requested needs a check after that `request`.
    pub fn covers(&self, repository: &RepositoryView, request: Option<&str>, now: Timestamp) -> bool {
        self.0.lock().get(repository.uid()).is_some_and(|check| {
            now.duration_since(check.started) < VALID_FOR
                && (request.is_none() || request == check.request.as_deref())
        })
    }
}
