//! Test helpers that delete Snapshots and wait until the deletions are held or complete. Snapshots discovered
//! by a catalog scan appear asynchronously and are ignored.

use crate::scenario::{Scenario, approve_command, describe_condition, shell};
use crate::seed::Member;
use crate::wait::{Poll, TIMEOUT, eventually, until};
use anyhow::{Context, Result};
use holdfast_api::{Repository, Snapshot, conditions, names};
use k8s_openapi::api::events::v1::Event;
use kube::ResourceExt;
use kube::api::{Api, DeleteParams, ListParams, Patch, PatchParams};
use serde_json::json;
use std::collections::BTreeSet;
use std::time::Duration;

/// UIDs of members.
pub fn uids(members: &[Member]) -> BTreeSet<String> {
    members.iter().map(|m| m.uid.clone()).collect()
}

/// Whether a catalog scan created the Snapshot.
pub fn is_discovered(snapshot: &Snapshot) -> bool {
    snapshot
        .labels()
        .get(names::ORIGIN_LABEL)
        .is_some_and(|origin| origin == "discovered")
}

/// Whether the breaker holds a Snapshot.
pub fn is_held(snapshot: &Snapshot) -> bool {
    let status = snapshot.status.as_ref();
    snapshot.metadata.deletion_timestamp.is_some()
        && status.is_some_and(|s| conditions::is_true(&s.conditions, conditions::DELETION_HELD))
}

impl Scenario {
    /// The namespace's Snapshots, except discovered ones.
    pub async fn recorded(&self) -> Result<Vec<Snapshot>> {
        let mut all = self.snapshots().await?;
        all.retain(|s| !is_discovered(s));
        Ok(all)
    }

    /// Deletes a Snapshot.
    pub async fn delete(&self, name: &str) -> Result<()> {
        let api: Api<Snapshot> = self.lab.api(&self.namespace);
        api.delete(name, &DeleteParams::default())
            .await
            .with_context(|| format!("Snapshot {name}"))?;
        Ok(())
    }

    /// Deletes Snapshots one after another.
    pub async fn delete_each(&self, members: &[Member]) -> Result<()> {
        for member in members {
            self.delete(&member.name).await?;
        }
        Ok(())
    }

    /// Puts the skip annotation on a Snapshot.
    pub async fn skip(&self, name: &str) -> Result<()> {
        let skip = json!({ "metadata": { "annotations": { names::SKIP_SNAPSHOT_CLEANUP: "" } } });
        let api: Api<Snapshot> = self.lab.api(&self.namespace);
        api.patch(name, &PatchParams::default(), &Patch::Merge(skip))
            .await?;
        Ok(())
    }

    /// Writes an acknowledgement on the repository.
    pub async fn acknowledge(&self, value: &str) -> Result<()> {
        let yes = json!({ "metadata": { "annotations": { names::ALLOW_MASS_DELETION: value } } });
        let api: Api<Repository> = self.lab.api(&self.namespace);
        api.patch(
            crate::scenario::REPOSITORY,
            &PatchParams::default(),
            &Patch::Merge(yes),
        )
        .await?;
        Ok(())
    }

    /// Approves held deletions by running the command in the repository's condition.
    pub async fn approve(&self) -> Result<()> {
        let reported = self
            .repository_condition(conditions::MASS_DELETION_HELD, |c| c.status == "True")
            .await?;
        let line = approve_command(&reported.message)?;
        shell(&self.lab, &line, self.lab.kubeconfig.parent()).await?;
        Ok(())
    }

    /// Waits until a Snapshot is gone.
    pub async fn gone_within(&self, name: &str, limit: Duration) -> Result<()> {
        until(&format!("Snapshot {name} to be gone"), limit, || async {
            Ok(match self.snapshot(name).await? {
                None => Poll::Ready(()),
                Some(existing) => {
                    let list = existing.status.unwrap_or_default().conditions;
                    Poll::Pending(describe_condition(&list, conditions::DELETION_BLOCKED))
                }
            })
        })
        .await
    }

    /// Waits until a Snapshot is gone.
    pub async fn gone(&self, name: &str) -> Result<()> {
        self.gone_within(name, TIMEOUT).await
    }

    /// Waits until exactly the named Snapshots remain, ignoring discovered ones.
    pub async fn left(&self, names: &[&str]) -> Result<()> {
        let wanted: BTreeSet<String> = names.iter().map(|n| (*n).to_owned()).collect();
        let what = format!("exactly {} Snapshots to be left", wanted.len());
        until(&what, TIMEOUT, || async {
            let left: BTreeSet<String> = self.recorded().await?.iter().map(ResourceExt::name_any).collect();
            Ok(if left == wanted {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{left:?}"))
            })
        })
        .await
    }

    /// Waits until the deletions of exactly these Snapshots are held.
    pub async fn held(&self, members: &[Member]) -> Result<()> {
        let wanted = uids(members);
        let what = format!("exactly {} Snapshots to be held", wanted.len());
        until(&what, TIMEOUT, || async {
            let all = self.recorded().await?;
            let held: BTreeSet<String> = all
                .iter()
                .filter(|s| is_held(s))
                .filter_map(ResourceExt::uid)
                .collect();
            Ok(if held == wanted {
                Poll::Ready(())
            } else {
                Poll::Pending(format!("{} of {} are held", held.len(), all.len()))
            })
        })
        .await
    }

    /// The messages of all events with this reason.
    pub async fn event_messages(&self, reason: &str) -> Result<Vec<String>> {
        let api: Api<Event> = self.lab.api(&self.namespace);
        let reason_selector = ListParams::default().fields(&format!("reason={reason}"));
        let all = api.list(&reason_selector).await?.items;
        Ok(all.into_iter().filter_map(|e| e.note).collect())
    }

    /// Waits for exactly `count` events with this reason. The operator emits most events after the status update.
    pub async fn wait_for_events(&self, reason: &str, count: usize) -> Result<()> {
        eventually(&format!("{count} {reason} events"), || async {
            let messages = self.event_messages(reason).await?;
            anyhow::ensure!(messages.len() == count, "{messages:?}");
            Ok(())
        })
        .await
    }

    /// Waits for exactly one event with this reason for each UID in `about`.
    pub async fn events(&self, reason: &str, about: &BTreeSet<String>) -> Result<Vec<Event>> {
        let api: Api<Event> = self.lab.api(&self.namespace);
        let reason_selector = ListParams::default().fields(&format!("reason={reason}"));
        until(&format!("an event {reason} for each"), TIMEOUT, || async {
            let all = api.list(&reason_selector).await?.items;
            let regarding: BTreeSet<String> = all
                .iter()
                .filter_map(|e| e.regarding.as_ref()?.uid.clone())
                .collect();
            Ok(if all.len() == about.len() && regarding == *about {
                Poll::Ready(all)
            } else {
                Poll::Pending(format!("{} events about {}", all.len(), regarding.len()))
            })
        })
        .await
    }
}
