//! Reports in the `SourcesReady` condition whether a policy's PVCs exist and support its copy method
//! (`docs/design/backups.md#targets`).

use crate::cache::keys::ObjectKey;
use crate::context::Context;
use crate::jobs::{BackupVolume, Blocked, StartError};
use crate::targets;
use holdfast_api::SnapshotPolicy;
use holdfast_api::conditions::{self, SOURCES_READY};
use holdfast_api::policy::CopyMethod;
use holdfast_core::reasons::Reason;
use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Condition;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

const MIN_RECHECK: Duration = Duration::from_secs(5);
const MAX_RECHECK: Duration = Duration::from_secs(60);

/// The state of a policy's sources.
pub enum Sources {
    Ready,
    /// The problem of the first source that has one.
    Blocked(Blocked),
    /// An API request failed.
    Unknown,
}

fn reported(policy: &SnapshotPolicy) -> Option<&Condition> {
    conditions::get(&policy.status.as_ref()?.conditions, SOURCES_READY)
}

/// Checks the sources. Once they have passed, this makes no request until the spec or the set of PVCs changes.
pub async fn check(ctx: &Context, policy: &Arc<SnapshotPolicy>) -> Sources {
    if let Some((reason, message)) = targets::selection_problem(&ctx.cache, policy) {
        return Sources::Blocked(Blocked::new(reason, message));
    }

    let key = ObjectKey::of(&**policy);
    let has_passed = reported(policy)
        .is_some_and(|c| c.status == "True" && c.observed_generation == policy.metadata.generation);
    let passed = policy.reported_pvcs();
    let mut seen = BTreeSet::new();
    for target in targets::active(&ctx.cache, policy) {
        let pvc = target.pvc_name();
        let can_copy = policy.spec.copy_method == CopyMethod::Direct || (has_passed && passed.contains(&pvc));
        let is_ready = can_copy && ctx.cache.has_pvc(&ObjectKey::new(&key.namespace, pvc));
        // The `Ready` condition reports a source without a name.
        if is_ready || pvc.is_empty() || !seen.insert(pvc.to_owned()) {
            continue;
        }

        let source = BackupVolume::from_policy(&target.reduced().spec);
        match source.check_volume(ctx, &key.namespace).await {
            Ok(()) => {}
            Err(StartError::Blocked(blocked)) => return Sources::Blocked(blocked),
            Err(StartError::Failed(error)) => {
                tracing::warn!(policy = %key, %error, "cannot check a source PVC; retrying");
                return Sources::Unknown;
            }
        }
    }
    Sources::Ready
}

impl Sources {
    pub fn set_condition(&self, list: &mut Vec<Condition>, generation: Option<i64>, now: Timestamp) {
        let (ready, reason, message) = match self {
            Self::Ready => (true, Reason::AsExpected, "Every source PVC can be backed up."),
            Self::Blocked(blocked) => (false, blocked.reason, blocked.message.as_str()),
            Self::Unknown => {
                // Remove the condition, because the check is skipped while it is True.
                conditions::clear(list, SOURCES_READY);
                return;
            }
        };
        conditions::set(
            list,
            SOURCES_READY,
            ready.into(),
            reason,
            message,
            generation,
            now,
        );
    }

    /// The operator watches only whether PVCs exist, so it polls for the rest: less often as the problem gets older.
    pub fn recheck_after(&self, policy: &SnapshotPolicy, now: Timestamp) -> Option<Duration> {
        match self {
            Self::Ready => None,
            Self::Blocked(blocked) if blocked.reason == Reason::SourcePvcMissing => None,
            Self::Unknown => Some(MAX_RECHECK),
            Self::Blocked(_) => {
                let failing = reported(policy).filter(|c| c.status == "False");
                let since = failing.map_or(now, |c| c.last_transition_time.0);
                let age = now.duration_since(since).unsigned_abs();
                Some(age.clamp(MIN_RECHECK, MAX_RECHECK))
            }
        }
    }
}
