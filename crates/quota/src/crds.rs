//! Starts and stops the quota watches as the CRDs of Cozystack, Velero and CNPG are installed and removed.
//!
//! A missing CRD is not an error. A kind is watched once its CRD is established and serves the expected
//! version. Every kind in the configured strategy API groups is discovered automatically.

use super::QuotaContext;
use super::cache::{Change, Kind};
use super::watch::{self, Watched};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use holdfast_api::names;
use holdfast_quota_core::StrategyKind;
use holdfast_runtime::supervisor::{Exit, Task};
use k8s_openapi::apiextensions_apiserver::pkg::apis::apiextensions::v1::CustomResourceDefinition;
use kube::Resource as _;
use kube::api::Api;
use kube::core::{ApiResource, GroupVersionKind, Object, PartialObjectMeta};
use kube::runtime::watcher;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// The polling interval for a CRD that is not usable yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// The quota-related CRDs that are installed.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Installed {
    /// Kinds other than strategies.
    pub kinds: BTreeSet<Kind>,
    pub strategies: BTreeSet<StrategyKind>,
}

/// The state of a relevant CRD.
#[derive(Debug, Clone, PartialEq, Eq)]
enum CrdState {
    /// Not established, or not read yet.
    Pending,
    /// Ready to be watched.
    Usable(Watched),
}

/// The role of a CRD, derived from its name (`<plural>.<group>`).
#[derive(Debug, Clone, PartialEq, Eq)]
enum Interest {
    /// A kind that is known in advance, and the API version to watch.
    Fixed(Kind, &'static str),
    /// A kind in one of the strategy API groups.
    Strategy,
}

const VELERO_GROUP: &str = "velero.io";
const CNPG_GROUP: &str = "postgresql.cnpg.io";

fn interest(name: &str, strategy_groups: &BTreeSet<String>) -> Option<Interest> {
    let (plural, group) = name.split_once('.')?;
    let version = names::BACKUPS_VERSION;

    Some(match (plural, group) {
        ("artifacts", names::LEDGER_GROUP) => Interest::Fixed(Kind::Artifact, version),
        ("backups", names::BACKUPS_GROUP) => Interest::Fixed(Kind::Backup, version),
        ("backupjobs", names::BACKUPS_GROUP) => Interest::Fixed(Kind::Job, version),
        ("backupclasses", names::BACKUPS_GROUP) => Interest::Fixed(Kind::Class, version),
        ("backups", VELERO_GROUP) => Interest::Fixed(Kind::VeleroBackup, "v1"),
        ("deletebackuprequests", VELERO_GROUP) => Interest::Fixed(Kind::VeleroRequest, "v1"),
        ("datauploads", VELERO_GROUP) => Interest::Fixed(Kind::VeleroUpload, "v2alpha1"),
        ("backups", CNPG_GROUP) => Interest::Fixed(Kind::CnpgBackup, "v1"),
        (_, group) if strategy_groups.contains(group) => Interest::Strategy,
        (_, _) => return None,
    })
}

type SlimCrd = Object<SlimSpec, SlimStatus>;

/// A CRD spec without its large schemas.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct SlimSpec {
    group: String,
    names: SlimNames,
    versions: Vec<SlimVersion>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct SlimNames {
    kind: String,
    plural: String,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct SlimVersion {
    name: String,
    served: bool,
    storage: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct SlimStatus {
    /// Null in a new CRD.
    conditions: Option<Vec<SlimCondition>>,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
struct SlimCondition {
    r#type: String,
    status: String,
}

/// The resource to watch, or `None` while the CRD is not usable.
fn usable(interest: &Interest, slim: &SlimCrd) -> Option<Watched> {
    let established = slim
        .status
        .iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| condition.r#type == "Established" && condition.status == "True");

    let spec = &slim.spec;
    let mut served = spec.versions.iter().filter(|version| version.served);
    let version = match interest {
        Interest::Fixed(_, wanted) => served.find(|version| version.name == *wanted)?,
        // Only a strategy's metadata is read, so any served version works.
        Interest::Strategy => served.max_by_key(|version| version.storage)?,
    };
    let kind = match interest {
        Interest::Fixed(kind, _) => kind.clone(),
        Interest::Strategy => Kind::Strategy(StrategyKind {
            group: spec.group.clone(),
            kind: spec.names.kind.clone(),
        }),
    };

    established.then(|| Watched {
        kind,
        resource: ApiResource {
            group: spec.group.clone(),
            api_version: format!("{}/{}", spec.group, version.name),
            version: version.name.clone(),
            kind: spec.names.kind.clone(),
            plural: spec.names.plural.clone(),
        },
    })
}

/// Watches CRDs and manages the watches of their kinds. Dropping the future stops them all.
///
/// # Errors
///
/// If the watch of a kind ends or panics.
pub async fn run(ctx: Arc<QuotaContext>) -> Result<(), Exit> {
    let resource = ApiResource::from_gvk_with_plural(
        &GroupVersionKind::gvk("apiextensions.k8s.io", "v1", "CustomResourceDefinition"),
        "customresourcedefinitions",
    );
    let crds: Api<SlimCrd> = Api::all_with(ctx.client.clone(), &resource);
    let config = watcher::Config::default();
    let mut events = super::watch::stream(&ctx, ctx.client.clone(), (), config);
    let mut manager = WatchManager {
        ctx,
        crds,
        known: BTreeMap::new(),
        listed: None,
        synced: false,
        running: BTreeMap::new(),
    };

    loop {
        let has_pending = manager.has_pending();
        let mut watches: FuturesUnordered<_> = manager
            .running
            .values_mut()
            .map(|watch| &mut watch.task)
            .collect();
        tokio::select! {
            Some(exit) = async move { watches.next().await } => return Err(exit),
            event = events.next() => match event {
                Some(Ok(event)) => manager.handle_event(event),
                Some(Err(error)) => {
                    tracing::warn!(%error, "CRD watch failed; retrying");
                    continue;
                }
                None => return Ok(()),
            },
            () = tokio::time::sleep(RETRY_INTERVAL), if has_pending && manager.synced => {}
        }

        if manager.synced {
            manager.fetch_pending().await;
            manager.update_watches().await;
        }
    }
}

struct WatchManager {
    ctx: Arc<QuotaContext>,
    crds: Api<SlimCrd>,
    /// The relevant CRDs, by name.
    known: BTreeMap<String, CrdState>,
    /// The names that the running relist has delivered so far.
    listed: Option<BTreeSet<String>>,
    synced: bool,
    running: BTreeMap<Kind, RunningWatch>,
}

struct RunningWatch {
    watched: Watched,
    task: Task,
}

impl WatchManager {
    fn has_pending(&self) -> bool {
        self.known.values().any(|crd| *crd == CrdState::Pending)
    }

    fn handle_event(
        &mut self,
        event: watcher::Event<holdfast_api::decode::Decoded<PartialObjectMeta<CustomResourceDefinition>>>,
    ) {
        match event {
            watcher::Event::Init => self.listed = Some(BTreeSet::new()),
            watcher::Event::InitApply(crd) | watcher::Event::Apply(crd) => {
                let Some(name) = crd.meta().name.clone() else {
                    return;
                };
                if interest(&name, &self.ctx.settings.strategy_groups).is_none() {
                    return;
                }

                if let Some(listed) = &mut self.listed {
                    listed.insert(name.clone());
                }
                // Any change may affect whether the CRD is usable.
                self.known.insert(name, CrdState::Pending);
            }
            watcher::Event::InitDone => {
                let listed = self.listed.take().unwrap_or_default();
                self.known.retain(|name, _| listed.contains(name));
                self.synced = true;
            }
            watcher::Event::Delete(crd) => {
                self.known.remove(&crd.meta().name.clone().unwrap_or_default());
            }
        }
    }

    /// Fetches the CRDs that are not known to be usable.
    async fn fetch_pending(&mut self) {
        for (name, crd) in &mut self.known {
            let Some(interest) = interest(name, &self.ctx.settings.strategy_groups) else {
                continue;
            };
            if *crd != CrdState::Pending {
                continue;
            }

            match self.crds.get_opt(name).await {
                Ok(Some(slim)) => {
                    if let Some(watched) = usable(&interest, &slim) {
                        *crd = CrdState::Usable(watched);
                    }
                }
                Ok(None) => {}
                Err(error) => tracing::warn!(%error, name, "cannot read CRD; retrying"),
            }
        }
    }

    /// Stops the watches of removed CRDs, updates the cache and starts the watches of new CRDs.
    async fn update_watches(&mut self) {
        let wanted: BTreeMap<Kind, Watched> = self
            .known
            .values()
            .filter_map(|crd| match crd {
                CrdState::Pending => None,
                CrdState::Usable(watched) => Some((watched.kind.clone(), watched.clone())),
            })
            .collect();

        // Keep watches running while a CRD is being fetched again.
        let has_pending = self.has_pending();
        let obsolete: Vec<Kind> = self
            .running
            .iter()
            .filter(|(kind, running)| match wanted.get(kind) {
                Some(wanted) => *wanted != running.watched,
                None => !has_pending,
            })
            .map(|(kind, _)| kind.clone())
            .collect();
        for kind in obsolete {
            if let Some(running) = self.running.remove(&kind) {
                running.task.abort().await;
                tracing::info!(?kind, "CRD was removed; stopped its watch");
            }
        }

        let kinds = wanted.keys().chain(self.running.keys());
        let mut installed = Installed::default();
        for kind in kinds {
            if let Kind::Strategy(strategy) = kind {
                installed.strategies.insert(strategy.clone());
            } else {
                installed.kinds.insert(kind.clone());
            }
        }
        self.ctx.observe(Change::Installed(installed));

        for (kind, watched) in wanted {
            if !self.running.contains_key(&kind) {
                let name = format!("{}.{} watch", watched.resource.plural, watched.resource.group);
                let task = Task::spawn(name, watch::follow(Arc::clone(&self.ctx), watched.clone()));
                self.running.insert(kind, RunningWatch { watched, task });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn groups() -> BTreeSet<String> {
        BTreeSet::from([names::STRATEGY_GROUP.to_owned()])
    }

    fn slim(
        group: &str,
        kind: &str,
        plural: &str,
        versions: serde_json::Value,
        established: &str,
    ) -> SlimCrd {
        serde_json::from_value(json!({
            "metadata": { "name": format!("{plural}.{group}") },
            "spec": { "group": group, "names": { "kind": kind, "plural": plural }, "versions": versions },
            "status": { "conditions": [{ "type": "Established", "status": established }] },
        }))
        .unwrap()
    }

    #[test]
    fn only_known_kinds_and_strategy_groups_are_relevant() {
        let of = |name| interest(name, &groups());
        assert_eq!(
            of("rabbitmqs.strategy.backups.cozystack.io"),
            Some(Interest::Strategy)
        );
        assert_eq!(
            of("backups.velero.io"),
            Some(Interest::Fixed(Kind::VeleroBackup, "v1"))
        );
        assert_eq!(
            of("backups.backups.cozystack.io"),
            Some(Interest::Fixed(Kind::Backup, "v1alpha1"))
        );
        assert_eq!(of("schedules.velero.io"), None);
        assert_eq!(of("backups.example.org"), None);
    }

    #[test]
    fn new_crd_with_null_conditions_is_pending() {
        let new = json!({
            "metadata": { "name": "backups.velero.io" },
            "spec": { "versions": [{ "name": "v1", "served": true }] },
            "status": { "conditions": null, "storedVersions": ["v1"] },
        });
        let slim: SlimCrd = serde_json::from_value(new).unwrap();
        assert_eq!(usable(&Interest::Fixed(Kind::VeleroBackup, "v1"), &slim), None);
    }

    #[test]
    fn crd_is_usable_when_established_and_serving_expected_version() {
        let fixed = Interest::Fixed(Kind::VeleroBackup, "v1");
        let served = json!([{ "name": "v1", "served": true, "storage": true }]);
        let other = json!([{ "name": "v2", "served": true, "storage": true }]);
        let of = |versions, established| {
            usable(
                &fixed,
                &slim("velero.io", "Backup", "backups", versions, established),
            )
        };
        assert!(of(served.clone(), "True").is_some());
        assert!(of(served, "False").is_none());
        assert!(of(other, "True").is_none());
        let two = json!([
            { "name": "v1alpha1", "served": true, "storage": false },
            { "name": "v1", "served": true, "storage": true },
        ]);
        let strategy = usable(
            &Interest::Strategy,
            &slim(names::STRATEGY_GROUP, "Redis", "redises", two, "True"),
        );
        assert_eq!(strategy.unwrap().resource.version, "v1");
    }
}
