//! Reads the objects that the console's pages show, with the code of `status` and `deletions`.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::Result;
use holdfast_api::{Restore, SnapshotPolicy, SnapshotSchedule};
use holdfast_cache::history::{LiveObjects, pvc_of_deleted};
use holdfast_cache::keys::RepositoryKey;
use holdfast_cache::unmanaged::Group;
use holdfast_core::history::Grade;
use holdfast_core::history::choice::{Doubt, losses};
use holdfast_protocol::ids::SnapshotId;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::authorization::v1::ResourceAttributes;
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use super::Console;
use super::http::Params;
use crate::backups::approval::Approvals;
use crate::backups::candidates::explain;
use crate::backups::deletions::{Deletion, Listing};
use crate::backups::history::Records;
use crate::backups::{snapshots, unmanaged};
use crate::client::clock;
use crate::client::objects::Scope;
use crate::commands::init;
use crate::diagnosis::inventory::Inventory;
use crate::diagnosis::report::Report;

/// A scope with more objects than this is reused for [`MAX_AGE`], so that paging does not list it again.
const LARGE: usize = 1_000;
const MAX_AGE: SignedDuration = SignedDuration::from_secs(60);

/// The objects of one namespace, or of all.
pub struct Data {
    /// `None` for all namespaces.
    pub namespace: Option<String>,
    pub read_at: Timestamp,
    pub status: Report,
    /// The Snapshots are sorted newest first.
    pub listing: Listing,
    approvals: Approvals,
    pub unmanaged: Vec<Group>,
    pub policies: Vec<SnapshotPolicy>,
    pub live: LiveObjects,
    pub schedules: Vec<SnapshotSchedule>,
    pub restores: Vec<Restore>,
    pub pvcs: Vec<PersistentVolumeClaim>,
    /// The URL of each repository, by `kind/namespace/name`.
    pub locations: BTreeMap<String, String>,
    /// The requested size of each PVC, by `namespace/name`.
    pub capacities: BTreeMap<String, String>,
    /// The policy that an unprotected PVC can join, by `namespace/name`.
    pub policies_to_join: BTreeMap<String, String>,
    /// The names of the ClusterRepositories that have central movers.
    central: BTreeSet<String>,
    /// Whether the user can find the browse sessions of central movers.
    can_reach_central_movers: bool,
}

impl Console {
    /// The objects of the request's namespace.
    pub(super) async fn data(&self, params: &Params) -> Result<Rc<Data>> {
        let namespace = params.namespace()?;
        let cached = self.cache.borrow().clone();
        if let Some(data) = cached
            && data.namespace.as_deref() == namespace
            && clock::now().duration_since(data.read_at) < MAX_AGE
        {
            return Ok(data);
        }

        let connection = self.within(namespace);
        let scope = Scope {
            all_namespaces: namespace.is_none(),
            selector: None,
        };
        let inventory = Inventory::read_for_report(&connection, &scope, &self.operator_namespace).await?;
        let is_large = inventory.objects.len() > LARGE;

        let mut data = Data::new(&inventory, namespace);
        if !data.central.is_empty() {
            data.can_reach_central_movers = self.may_list_operator_pods().await;
        }

        let data = Rc::new(data);
        self.cache.replace(is_large.then(|| Rc::clone(&data)));
        Ok(data)
    }

    async fn may_list_operator_pods(&self) -> bool {
        let permission = ResourceAttributes {
            namespace: Some(self.operator_namespace.clone()),
            resource: Some("pods".to_owned()),
            verb: Some("list".to_owned()),
            ..ResourceAttributes::default()
        };
        self.connection
            .require_permissions([(permission, String::new())])
            .await
            .is_ok()
    }
}

impl Data {
    fn new(inventory: &Inventory, namespace: Option<&str>) -> Self {
        let mut listing = Listing {
            snapshots: inventory.typed(),
            entries: inventory.typed(),
        };
        listing
            .snapshots
            .sort_by_cached_key(|snapshot| std::cmp::Reverse(snapshots::data_time(snapshot)));

        Self {
            namespace: namespace.map(str::to_owned),
            unmanaged: unmanaged::groups(&listing.snapshots, &inventory.objects),
            status: Report::new(inventory, clock::now()),
            listing,
            approvals: Approvals::new(inventory.typed(), inventory.typed()),
            policies: inventory.typed(),
            live: inventory.live_objects(),
            schedules: inventory.typed(),
            restores: inventory.typed(),
            pvcs: inventory.pvcs.clone(),
            locations: locations(inventory),
            capacities: capacities(inventory),
            policies_to_join: policies_to_join(inventory),
            central: inventory.central_repositories(),
            can_reach_central_movers: false,
            read_at: clock::now(),
        }
    }
}

fn capacities(inventory: &Inventory) -> BTreeMap<String, String> {
    let entries = inventory.pvcs.iter().filter_map(|pvc| {
        let requests = pvc.spec.as_ref()?.resources.as_ref()?.requests.as_ref()?;
        let size = requests.get("storage")?;
        Some((format!("{}/{}", pvc.namespace()?, pvc.name_any()), size.0.clone()))
    });
    entries.collect()
}

fn locations(inventory: &Inventory) -> BTreeMap<String, String> {
    let entries = inventory.objects.iter().filter_map(|object| {
        let url = init::storage_url(object.repository_spec()?.backend.storage());
        let key = format!(
            "{}/{}/{}",
            object.kind.name,
            object.namespace().unwrap_or_default(),
            object.name_any()
        );
        Some((key, url))
    });
    entries.collect()
}

fn policies_to_join(inventory: &Inventory) -> BTreeMap<String, String> {
    let entries = inventory.unprotected_pvcs().into_iter().filter_map(|pvc| {
        let namespace = pvc.namespace()?;
        let name = pvc.name_any();
        let workload = inventory.workload_of(&namespace, &name)?;
        let policy = inventory.policy_to_extend(&namespace, &workload.name)?;
        Some((format!("{namespace}/{name}"), policy.name_any()))
    });
    entries.collect()
}

/// A Snapshot or DeletedSnapshot whose files can be read.
#[derive(Debug, Clone, serde::Serialize)]
pub struct Readable {
    /// `snapshot/NAME` or `deletedsnapshot/NAME`.
    pub source: String,
    /// The snapshot ID.
    pub id: SnapshotId,
    pub started: Option<Timestamp>,
    pub is_safety_backup: bool,
    /// Equal for the backups that a comparison offers: the PVC or, without one, the path.
    #[serde(skip)]
    pub series: String,
    /// Equal for the copies of a backup in several repositories.
    #[serde(skip)]
    pub run: String,
}

impl Data {
    pub fn deletions(&self) -> Vec<Deletion> {
        self.approvals.apply(self.listing.deletions())
    }

    /// The data must be of one namespace.
    pub fn records(&self) -> Records<'_> {
        Records {
            namespace: self.namespace.as_deref().unwrap_or_default(),
            snapshots: &self.listing.snapshots,
            deleted: &self.listing.entries,
            pvcs: &self.pvcs,
            live: &self.live,
        }
    }

    /// The argument of the template macro `earlier_data`, if the backup `snapshot/NAME` lacks earlier data.
    pub fn loss_before(&self, source: &str) -> Option<Value> {
        let records = self.records();
        let snapshot = records.snapshot(source.strip_prefix("snapshot/")?)?;
        let history = records.history(snapshots::pvc(snapshot)?);
        let backup = history.entries.iter().find(|entry| entry.argument() == source)?;
        let (kind, earlier) = *losses(&history, backup).first()?;

        let doubt = Doubt {
            kind,
            backup: earlier.clone(),
        };
        let note = format!(
            "{} That data is in {earlier}.",
            explain(&doubt, records.namespace)
        );
        Some(json!({ "note": note, "source": earlier.argument() }))
    }

    /// Whether the backup can be restored only into a new PVC (`docs/central-movers.md#what-is-not-available`).
    pub fn has_central_movers(&self, backup: &Deletion) -> bool {
        matches!(&backup.repository, Some(RepositoryKey::ClusterRepository { name }) if self.central.contains(name))
    }

    /// Whether the user can look inside the backup.
    pub fn can_browse(&self, backup: &Deletion) -> bool {
        self.can_reach_central_movers || !self.has_central_movers(backup)
    }

    /// The backups that have data, newest first.
    pub fn backups(&self) -> Vec<Readable> {
        let live = self.listing.snapshots.iter().filter_map(|snapshot| {
            let stored = snapshot.status.as_ref()?.snapshot.as_ref()?;
            Some(Readable {
                source: snapshots::argument(snapshot),
                id: stored.kopia_snapshot_id.clone(),
                started: snapshots::data_time(snapshot),
                is_safety_backup: snapshots::is_safety_backup(snapshot),
                series: snapshots::pvc(snapshot).or(snapshots::path(snapshot))?.to_owned(),
                run: snapshots::run(snapshot)
                    .unwrap_or(stored.kopia_snapshot_id.as_str())
                    .to_owned(),
            })
        });

        let binned = self.listing.entries.iter().map(|entry| {
            let stored = &entry.spec.snapshot;
            Readable {
                source: format!("deletedsnapshot/{}", entry.name_any()),
                id: stored.id.clone(),
                started: entry.data_time(),
                is_safety_backup: Deletion::of_entry(entry).standing.grade == Grade::Safety,
                series: pvc_of_deleted(entry)
                    .unwrap_or(&stored.identity.source_path)
                    .to_owned(),
                run: stored.run.clone().unwrap_or_else(|| stored.id.to_string()),
            }
        });

        let mut all: Vec<_> = live.chain(binned).collect();
        all.sort_by_key(|backup| std::cmp::Reverse(backup.started));
        all
    }
}
