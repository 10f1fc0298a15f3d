//! Reads the backup objects, PVCs and ResourceQuotas that `status` and `doctor` report on.
//!
//! A kind that the user may not list is named in a note, so that it never looks healthy or empty. A report on one namespace
//! needs no cluster-scoped kind (`docs/design/plugin.md#findings`).

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, bail};
use futures::StreamExt as _;
use holdfast_api::application::Application;
use holdfast_api::drivers::{self, Fact};
use holdfast_api::health::ScheduledBackups;
use holdfast_api::listing::{Listing, UsableRepository};
use holdfast_api::protection::Manager;
use holdfast_api::provenance;
use holdfast_api::shared::RepositoryKind;
use holdfast_api::workload::{populator, was_provisioned_directly};
use holdfast_api::{ClusterRepository, RepositoryReplication, Snapshot, SnapshotPolicy, conditions, names};
use holdfast_cache::history::LiveObjects;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::apps::v1::{Deployment, StatefulSet};
use k8s_openapi::api::core::v1::{Namespace, PersistentVolumeClaim, ResourceQuota, Secret, Service};
use kube::api::ListParams;
use kube::{Api, Resource as _, ResourceExt as _};
use serde::Serialize;

use super::index::Index;
use super::operator::Operator;
use super::{health, servers};
use crate::backups::quota::Limit;
use crate::backups::{catalog, history, snapshots};
use crate::client::any_object::{AnyObject, Typed};
use crate::client::budget::Budget;
use crate::client::clock;
use crate::client::connect::{Connection, RequestInfo, scoped};
use crate::client::failure;
use crate::client::kinds::KINDS;
use crate::client::object_name::ObjectName;
use crate::client::objects::{self, Object, Scope};
use crate::client::pages::Pages;
use crate::client::text::{printable, word};
use crate::protection::classes::Classes;
use crate::protection::persistent_cache::KnownRepositories;
use crate::protection::restore_test::{self, RestoreTest};
use crate::protection::schedule::schedules;
use crate::rollbacks::rollback_state::{self, Unfinished};
use crate::workloads::namespaces;
use crate::workloads::volumes::ReleasedVolumes;

/// Maximum concurrent requests for password Secrets.
const CONCURRENT_GETS: usize = 16;
/// How long a report says that a PVC or a replicated repository started empty.
pub const EMPTY_START_NOTICE: SignedDuration = SignedDuration::from_hours(7 * 24);

/// The objects in the selected namespaces.
#[derive(Debug, Default)]
pub struct Inventory {
    /// The selected namespace; `None` for all.
    pub namespace: Option<String>,
    /// The labels of the selected namespaces that the user may read, by name.
    pub namespace_labels: BTreeMap<String, BTreeMap<String, String>>,
    /// Whether a label selector hides some policies.
    pub has_selector: bool,
    /// Holdfast's objects. For one namespace, this has only the ClusterRepositories that its objects refer to.
    pub objects: Vec<AnyObject>,
    /// The other ClusterRepositories that the namespace may use.
    pub unused_repositories: Vec<AnyObject>,
    /// Whether the user may not list ClusterRepositories.
    pub lacks_cluster_repositories: bool,
    /// For such a user, the result of [`catalog::usable_repositories`].
    pub usable_repositories: Option<Vec<UsableRepository>>,
    /// Empty if a label selector hides some policies, because coverage is then unknown.
    pub pvcs: Vec<PersistentVolumeClaim>,
    /// Whether `pvcs` is complete, so that any other PVC is known not to exist.
    pub has_all_pvcs: bool,
    /// [`Self::read_for_report`] reads these if a PVC or namespace has lost its data.
    pub released: ReleasedVolumes,
    /// The policies of all namespaces. [`Self::read_for_report`] reads them if a PVC started empty and the user may.
    pub all_policies: Option<Vec<SnapshotPolicy>>,
    /// The Deployments and StatefulSets. Across all namespaces, only those that a restore test, a rollback or a
    /// PVC may concern.
    pub applications: Vec<Application>,
    /// The Services through which repositories are reached, with those repositories.
    pub servers: Vec<(Service, Vec<ObjectName>)>,
    pub restore_tests: Vec<RestoreTest>,
    /// The workloads whose rollback is unfinished. [`Self::read_for_report`] omits those whose command is known to run.
    pub rollbacks: Vec<Unfinished>,
    /// The password Secrets that [`Self::read_for_report`] found missing.
    pub missing_passwords: Vec<MissingPassword>,
    pub quotas: Vec<ResourceQuota>,
    /// [`Self::read_for_report`] reads these if the driver of a PVC needs a particular VolumeSnapshotClass.
    pub classes: Classes,
    pub operator: Operator,
    /// What the user may not list.
    pub forbidden: Vec<String>,
    /// The repositories whose lists of backups are incomplete, by name. Only [`Self::read_for_report`] finds them.
    pub incomplete_lists: BTreeMap<String, Listing>,
    /// Whether [`Self::read_for_report`] could not learn if the lists are complete.
    pub has_unconfirmed_lists: bool,
    /// The limit that applied while the objects were read.
    pub budget: Budget,
}

/// A ready repository whose password Secret does not exist.
#[derive(Debug)]
pub struct MissingPassword {
    pub repository: ObjectName,
    pub namespace: String,
    pub secret: String,
    pub key: String,
}

impl Inventory {
    /// The backup objects, including the repositories that nothing uses.
    pub fn all_objects(&self) -> Vec<&AnyObject> {
        self.objects.iter().chain(&self.unused_repositories).collect()
    }

    /// Lists the objects. The label selector picks SnapshotPolicies, with their Snapshots and schedules.
    ///
    /// # Errors
    /// Fails if Holdfast is not installed, the namespace is unknown, or Holdfast's namespaced kinds cannot be
    /// listed.
    pub async fn read(connection: &Connection, scope: &Scope) -> Result<Self> {
        Self::read_with(connection, scope, Budget::default(), |this, object| {
            this.objects.push(object)
        })
        .await
    }

    /// Like [`Self::read`], with the state of the operator and of the password Secrets, which a report of health needs.
    pub async fn read_for_report(
        connection: &Connection,
        scope: &Scope,
        operator_namespace: &str,
    ) -> Result<Self> {
        let mut this = Self::read(connection, scope).await?;
        this.read_passwords(connection).await;
        this.note_incomplete_lists();
        if !this.rollbacks.is_empty() {
            // For a user who may not list Leases, every rollback may have died.
            let leases = objects::list(connection, scope.namespace(connection), None).await;
            let leases = leases.unwrap_or_default();
            this.rollbacks
                .retain(|stopped| !leases.iter().any(|lease| stopped.renews(lease)));
        }
        if this.has_loss() {
            this.released = ReleasedVolumes::read(connection).await;
        }
        if this.empty_starts(clock::now()).next().is_some() {
            this.all_policies = objects::list(connection, None, None).await.ok();
        }
        let mut facts = this
            .pvcs
            .iter()
            .flat_map(|pvc| drivers::facts(drivers::provisioner(pvc)));
        if facts.any(|fact| matches!(fact, Fact::SnapshotClassNeeds(..))) {
            this.classes = Classes::read(connection).await?;
        }
        this.operator = Operator::read(connection, operator_namespace).await?;
        Ok(this)
    }

    /// The PVCs that a volume populator has left empty in the last week, and that no restore has filled since.
    pub fn empty_starts(&self, now: Timestamp) -> impl Iterator<Item = &PersistentVolumeClaim> {
        self.pvcs.iter().filter(move |pvc| {
            let record = provenance::of(pvc, None);
            let age = record.lineage.map(|lineage| now.duration_since(lineage.began_at));
            let is_populated =
                populator(pvc).is_some() && !was_provisioned_directly(pvc) && needs_backups(pvc);
            is_populated && record.restored.is_none() && age.is_some_and(|age| age < EMPTY_START_NOTICE)
        })
    }

    /// Whether a namespace or a PVC is missing, or a PVC may lack its earlier data.
    fn has_loss(&self) -> bool {
        let volumes = health::volumes(&Index::new(self), clock::now());
        let mut problems = volumes.iter().flat_map(|volume| &volume.health.problems);
        problems.any(health::may_have_left_volume) || health::missing_namespaces(self).next().is_some()
    }

    /// Like [`Self::read_for_report`], but gives the operator a moment to publish the effect of a change that has just
    /// happened, so that `backup` followed by `doctor` reports on that backup.
    pub async fn read_up_to_date(
        connection: &Connection,
        scope: &Scope,
        operator_namespace: &str,
    ) -> Result<Self> {
        let first = Self::read_for_report(connection, scope, operator_namespace).await?;
        if !health::may_lag(&first, clock::now()) {
            return Ok(first);
        }

        drop(first);
        tokio::time::sleep(health::PUBLISHING_DELAY.unsigned_abs()).await;
        Self::read_for_report(connection, scope, operator_namespace).await
    }

    /// Like [`Self::read`], but within a budget. `add` stores or omits each of Holdfast's objects, and charges the budget.
    pub async fn read_with(
        connection: &Connection,
        scope: &Scope,
        budget: Budget,
        add: impl FnMut(&mut Self, AnyObject),
    ) -> Result<Self> {
        let mut this = Self {
            budget,
            namespace: scope.namespace(connection).map(str::to_owned),
            has_selector: scope.selector.is_some(),
            ..Self::default()
        };

        this.read_objects(connection, scope, add).await?;
        match scope.namespace(connection) {
            Some(name) => this.read_namespace(connection, name).await?,
            None => match namespaces::labels(connection).await {
                // Without the labels, no namespace counts as labelled unprotected.
                Err(error) if failure::is_forbidden(&error) => {}
                labels => this.namespace_labels = labels?,
            },
        }

        let quotas = this
            .list_if_permitted::<ResourceQuota>(connection, scope, |_| true)
            .await?;
        this.quotas = quotas.unwrap_or_default();

        if scope.selector.is_none() {
            let pvcs = this
                .list_if_permitted::<PersistentVolumeClaim>(connection, scope, |_| true)
                .await?;
            this.has_all_pvcs = pvcs.is_some();
            this.pvcs = pvcs.unwrap_or_default();
        }

        this.read_workloads(connection, scope).await?;
        this.read_servers(connection, scope).await?;
        if scope.selector.is_some() {
            this.drop_other_policies();
        }
        Ok(this)
    }

    /// Lists Holdfast's kinds, and passes each object to `add`.
    async fn read_objects(
        &mut self,
        connection: &Connection,
        scope: &Scope,
        mut add: impl FnMut(&mut Self, AnyObject),
    ) -> Result<()> {
        let mut installed = false;

        for kind in KINDS.iter() {
            let namespace = if kind.namespaced {
                scope.namespace(connection)
            } else {
                None
            };
            let plural = &kind.resource.plural;
            let mut params = ListParams::default();
            if kind.is::<SnapshotPolicy>() {
                params.label_selector = scope.selector.clone();
            }

            let mut pages = Pages::new(kind.api(connection, namespace), params);
            let listed = loop {
                let page = if kind.namespaced {
                    self.budget.next_page(&mut pages).await
                } else {
                    pages.next().await
                };
                let Ok(Some(page)) = page else {
                    break page.map(drop);
                };
                for object in page {
                    add(self, AnyObject::decode(kind, object));
                }
            };

            match listed {
                Ok(()) => installed = true,
                // The chart can install backups or the quota alone.
                Err(kube::Error::Api(status)) if status.code == 404 => {}
                Err(error) if RequestInfo::forbidden(&error) && !kind.namespaced => {
                    self.lacks_cluster_repositories |= kind.is::<ClusterRepository>();
                    // The operator publishes in each namespace what these objects mean for its backups.
                    if scope.all_namespaces {
                        self.forbidden.push(plural.clone());
                    }
                }
                Err(error) => return Err(objects::failed("list", plural, namespace, error)),
            }
        }

        if !installed {
            bail!("Holdfast is not installed: install the chart or choose another cluster with --context");
        }
        Ok(())
    }

    /// Reads the labels of the selected namespace, and finds out which ClusterRepositories it may use.
    async fn read_namespace(&mut self, connection: &Connection, name: &str) -> Result<()> {
        if self.lacks_cluster_repositories {
            self.usable_repositories = catalog::usable_repositories(connection).await?;
        }

        // Lists in a missing namespace are empty, which would look healthy. Tenants may be forbidden to check.
        let namespaces: Api<Namespace> = Api::all(connection.client.clone());
        let found = namespaces.get_opt(name).await;
        if matches!(found, Ok(None)) && health::missing_namespaces(self).next().is_none() {
            bail!("there is no namespace {name}: to list the namespaces, run `kubectl get namespaces`");
        }

        let labels = found.ok().flatten().map(|found| found.labels().clone());
        // The operator's namespace runs the Jobs of every ClusterRepository.
        if name != names::OPERATOR_NAMESPACE {
            self.set_aside_unused_repositories(name, labels.as_ref());
        }
        self.namespace_labels
            .extend(labels.map(|labels| (name.to_owned(), labels)));
        Ok(())
    }

    /// Reads the applications, their unfinished rollbacks and their restore tests.
    async fn read_workloads(&mut self, connection: &Connection, scope: &Scope) -> Result<()> {
        let found = restore_test::find(
            connection,
            scope.namespace(connection),
            self.typed(),
            &mut self.budget,
        )
        .await;
        match found {
            Err(error) if failure::is_forbidden(&error) => {
                self.forbidden.push("the cronjobs of restore tests".to_owned());
            }
            tests => self.restore_tests = tests?,
        }

        self.read_applications::<Deployment>(connection, scope, |workload| workload.spec.as_ref()?.replicas)
            .await?;
        self.read_applications::<StatefulSet>(connection, scope, |workload| workload.spec.as_ref()?.replicas)
            .await
    }

    /// Fills [`Self::servers`].
    async fn read_servers(&mut self, connection: &Connection, scope: &Scope) -> Result<()> {
        let addresses = servers::addresses(self);
        if !addresses.is_empty() && !self.pvcs.is_empty() {
            let served = |service: &Service| servers::served_by(service, &addresses);
            let listed = self.list_if_permitted(connection, scope, |service| !served(service).is_empty());
            let services = listed.await?.into_iter().flatten();
            self.servers = services
                .map(|service| (service.clone(), served(&service)))
                .collect();
        }
        Ok(())
    }

    /// Adds the workloads of one kind to [`Self::applications`] and [`Self::rollbacks`].
    async fn read_applications<K: Object + Serialize + Into<Application>>(
        &mut self,
        connection: &Connection,
        scope: &Scope,
        replicas: fn(&K) -> Option<i32>,
    ) -> Result<()> {
        let mut concerned: BTreeSet<_> = self.pvcs.iter().map(|pvc| pvc.namespace()).collect();
        concerned.extend(self.restore_tests.iter().map(|test| test.restore.namespace()));
        let is_needed = |workload: &K| {
            let has_rollback = rollback_state::annotation(workload.meta()).is_some();
            has_rollback || !scope.all_namespaces || concerned.contains(&workload.namespace())
        };

        let kind = K::kind(&());
        let workloads = self.list_if_permitted::<K>(connection, scope, is_needed).await?;
        for found in workloads.unwrap_or_default() {
            self.rollbacks
                .extend(Unfinished::of(&kind, found.meta(), replicas(&found)));
            self.applications.push(found.into());
        }

        Ok(())
    }

    /// The name of each repository that the namespace may use, and the state of its list there.
    pub fn listings(&self, namespace: &str) -> Vec<(String, Listing)> {
        let usable = self
            .all_objects()
            .into_iter()
            .filter(|object| match object.get() {
                Some(shared) => catalog::may_use(shared, namespace, self.namespace_labels.get(namespace)),
                None => object.is_repository() && object.meta().namespace.as_deref() == Some(namespace),
            });

        let recorded = self.usable_repositories.iter().flatten();
        usable
            .map(|object| (object.name_any(), catalog::listing(object, namespace)))
            .chain(recorded.map(|usable| (usable.name.clone(), usable.listing.clone())))
            .collect()
    }

    /// Whether a scan is about to create Snapshots in the selected namespace.
    pub fn is_being_listed(&self) -> bool {
        let mut listings = self
            .namespace
            .iter()
            .flat_map(|namespace| self.listings(namespace));
        listings.any(|(_, listing)| listing.is_pending())
    }

    /// Says what could not be checked.
    pub fn notes(&self) -> Vec<String> {
        let forbidden = (!self.forbidden.is_empty())
            .then(|| format!("you may not list {}.", self.forbidden.join(" or ")));
        let incomplete = self.incomplete_lists.iter().filter_map(|(name, listing)| {
            Some(format!(
                "whether repository {name} has backups of lost data. {}",
                listing.cause()?
            ))
        });
        let unconfirmed = self
            .has_unconfirmed_lists
            .then(|| format!("whether all backups are listed. {}", catalog::unconfirmed()));
        let gaps = forbidden.into_iter().chain(incomplete).chain(unconfirmed);
        gaps.map(|gap| printable(&format!("Not checked: {gap}")))
            .collect()
    }

    fn note_incomplete_lists(&mut self) {
        // The namespace's own finding says more.
        if self.namespace.is_some() && health::missing_namespaces(self).next().is_some() {
            return;
        }

        let selected = self.namespace.iter().chain(self.namespace_labels.keys());
        let listings = selected.flat_map(|namespace| self.listings(namespace));
        self.incomplete_lists = listings.filter(|(_, list)| !list.is_complete()).collect();
        self.has_unconfirmed_lists =
            self.namespace.is_some() && self.lacks_cluster_repositories && self.usable_repositories.is_none();
    }

    /// Looks for deleted password Secrets, which the operator notices only at its next probe or Job. Reads no Secret
    /// data, and skips the Secrets that the user may not get.
    async fn read_passwords(&mut self, connection: &Connection) {
        let mut requests = Vec::new();
        for object in &self.objects {
            let Some(spec) = object.repository_spec() else {
                continue;
            };
            let reference = &spec.encryption.password_secret_ref;
            let namespace = object.meta().namespace.as_ref().or(reference.namespace.as_ref());
            let Some(namespace) = namespace else {
                continue;
            };
            // A tenant writes the name, and it becomes part of a request's path.
            let Some(secret) = word(&reference.name) else {
                continue;
            };
            if !conditions::is_true(object.conditions(), conditions::READY) {
                continue;
            }

            let api = scoped::<Secret>(connection, Some(namespace));
            let password = MissingPassword {
                repository: object.object_name(),
                namespace: namespace.clone(),
                secret: secret.to_owned(),
                key: reference.key.clone(),
            };
            requests.push(async move {
                let is_missing = matches!(api.get_metadata_opt(&password.secret).await, Ok(None));
                is_missing.then_some(password)
            });
        }

        let mut responses = futures::stream::iter(requests).buffered(CONCURRENT_GETS);
        while let Some(missing) = responses.next().await {
            self.missing_passwords.extend(missing);
        }
    }

    /// Lists the objects that `keep` accepts. If the user may not list the kind, adds a note and returns `None`.
    async fn list_if_permitted<K: Object + Serialize>(
        &mut self,
        connection: &Connection,
        scope: &Scope,
        keep: impl Fn(&K) -> bool,
    ) -> Result<Option<Vec<K>>> {
        let namespace = scope.namespace(connection);
        let plural = K::plural(&());
        let pages = Pages::new(scoped::<K>(connection, namespace), ListParams::default());

        match self.budget.list(pages, keep).await {
            Err(error) if RequestInfo::forbidden(&error) => {
                self.forbidden.push(plural.into_owned());
                Ok(None)
            }
            Err(error) => Err(objects::failed("list", &plural, namespace, error)),
            Ok(listed) => Ok(Some(listed)),
        }
    }

    /// Removes the ClusterRepositories that no object refers to from `objects`. `labels` are those of the namespace, if
    /// the user may read it.
    pub fn set_aside_unused_repositories(
        &mut self,
        namespace: &str,
        labels: Option<&BTreeMap<String, String>>,
    ) {
        let single = self.objects.iter().filter_map(AnyObject::repository_ref);
        let listed = self
            .iter::<SnapshotPolicy>()
            .flat_map(|policy| &policy.spec.repositories);
        let lost = health::missing_namespaces(self).map(|(repository, _)| repository.name_any());
        let used: BTreeSet<String> = single
            .chain(listed)
            .filter(|reference| reference.kind == RepositoryKind::ClusterRepository)
            .map(|reference| reference.name.clone())
            .chain(lost)
            .collect();

        for object in std::mem::take(&mut self.objects) {
            if !object.kind.is::<ClusterRepository>() || used.contains(&object.name_any()) {
                self.objects.push(object);
            } else if object
                .get()
                .is_some_and(|repository| catalog::may_use(repository, namespace, labels))
            {
                self.unused_repositories.push(object);
            }
        }
    }

    fn drop_other_policies(&mut self) {
        let policies = self.iter::<SnapshotPolicy>();
        let selected: BTreeSet<_> = policies.map(|p| (p.namespace(), p.name_any())).collect();

        self.restore_tests
            .retain(|test| selected.contains(&(test.restore.namespace(), test.policy().to_owned())));
        self.objects.retain(|object| {
            let policy = object.policy_name();
            policy.is_none_or(|name| selected.contains(&(object.namespace(), name.to_owned())))
        });
    }

    /// The objects of one kind that can be decoded. `doctor` reports the others.
    pub fn iter<'a, K: Typed + 'a>(&'a self) -> impl Iterator<Item = &'a K> {
        self.objects.iter().filter_map(AnyObject::get)
    }

    /// Copies of the objects that [`Self::iter`] returns.
    pub fn typed<K: Typed>(&self) -> Vec<K> {
        self.iter().cloned().collect()
    }

    /// The PVCs that no policy backs up. Repository volumes are left out, and so are those
    /// that fail [`needs_backups`].
    pub fn pvcs_without_policy(&self) -> Vec<&PersistentVolumeClaim> {
        let mut covered = BTreeSet::new();
        for policy in self.iter::<SnapshotPolicy>() {
            let pvcs = policy.reported_pvcs().into_iter();
            covered.extend(pvcs.map(|pvc| (policy.namespace(), pvc.to_owned())));
        }

        for object in self.all_objects() {
            let backend = object.repository_spec().map(|spec| &spec.backend);
            let destination = object
                .get::<RepositoryReplication>()
                .map(|copy| &copy.spec.destination);
            let pvc = backend
                .or(destination)
                .and_then(|backend| backend.storage().pvc_name());
            covered.extend(pvc.map(|name| (object.namespace(), name.to_owned())));
        }

        let uncovered = self.pvcs.iter().filter(|pvc| {
            // A ClusterRepository uses the PVC of that name in every namespace.
            let known = [pvc.namespace(), None]
                .into_iter()
                .any(|namespace| covered.contains(&(namespace, pvc.name_any())));
            !known && needs_backups(pvc)
        });
        uncovered.collect()
    }

    /// The [`Self::pvcs_without_policy`], except those without backups in a namespace that is labelled as unprotected.
    pub fn unprotected_pvcs(&self) -> Vec<&PersistentVolumeClaim> {
        let backups = self
            .iter::<Snapshot>()
            .filter(|snapshot| snapshots::id(snapshot).is_some());
        let backed_up: BTreeSet<_> = backups
            .map(|snapshot| (snapshot.metadata.namespace.as_deref(), snapshots::pvc(snapshot)))
            .collect();

        let mut pvcs = self.pvcs_without_policy();
        pvcs.retain(|pvc| {
            let namespace = pvc.metadata.namespace.as_deref();
            let labels = namespace.and_then(|name| self.namespace_labels.get(name));
            !labels.is_some_and(is_opted_out)
                || backed_up.contains(&(namespace, pvc.metadata.name.as_deref()))
        });
        pvcs
    }

    /// The [`Self::unprotected_pvcs`], as `namespace/name`.
    pub fn uncovered_pvcs(&self) -> Vec<String> {
        let all = self.unprotected_pvcs().into_iter();
        all.map(|pvc| format!("{}/{}", pvc.namespace().unwrap_or_default(), pvc.name_any()))
            .collect()
    }

    /// A policy that backs up the PVC.
    pub fn policy_of(&self, namespace: &str, pvc: &str) -> Option<&SnapshotPolicy> {
        self.iter::<SnapshotPolicy>().find(|policy| {
            policy.metadata.namespace.as_deref() == Some(namespace) && policy.reported_pvcs().contains(&pvc)
        })
    }

    /// The Deployment or StatefulSet that has the PVC, unless several do.
    pub fn workload_of(&self, namespace: &str, pvc: &str) -> Option<&Application> {
        let mut users = self.applications.iter().filter(|workload| {
            workload.namespace.as_deref() == Some(namespace) && workload.pod_with(pvc).is_some()
        });
        let first = users.next();
        if users.next().is_some() { None } else { first }
    }

    /// The policy that has the workload's name, or else one that backs up a PVC of this workload alone, or a PVC that
    /// the workload has left.
    pub fn policy_of_workload(&self, namespace: &str, workload: &str) -> Option<&SnapshotPolicy> {
        let mut policies: Vec<&SnapshotPolicy> = self.iter().collect();
        policies.retain(|policy| {
            policy.metadata.namespace.as_deref() == Some(namespace)
                && policy.metadata.deletion_timestamp.is_none()
        });

        let named = policies.iter().find(|policy| policy.name_any() == workload);
        named
            .or_else(|| {
                policies
                    .iter()
                    .find(|policy| self.covers_workload(policy, namespace, workload))
            })
            .copied()
            .or_else(|| self.policy_of_former_pvc(namespace, workload))
    }

    /// Whether the policy backs up a PVC that only this workload uses.
    fn covers_workload(&self, policy: &SnapshotPolicy, namespace: &str, workload: &str) -> bool {
        let pvcs = policy.reported_pvcs().into_iter();
        pvcs.filter_map(|pvc| self.workload_of(namespace, pvc))
            .any(|user| user.name == workload)
    }

    fn policy_of_former_pvc(&self, namespace: &str, workload: &str) -> Option<&SnapshotPolicy> {
        let application = self.application(namespace, workload)?;
        let mut pvcs = self
            .pvcs
            .iter()
            .filter(|pvc| pvc.metadata.namespace == application.namespace);

        pvcs.find_map(|pvc| {
            let mount = ScheduledBackups::of(&pvc.metadata)?.mount?;
            if mount.workload != workload || application.pod_with(&pvc.name_any()).is_some() {
                return None;
            }
            self.policy_of(namespace, &pvc.name_any())
        })
    }

    /// The Deployment or StatefulSet with this name.
    fn application(&self, namespace: &str, name: &str) -> Option<&Application> {
        let mut all = self.applications.iter();
        all.find(|workload| workload.name == name && workload.namespace.as_deref() == Some(namespace))
    }

    /// The [`Self::policy_of_workload`], if it would back up a new PVC on a schedule and no deployment tool manages it.
    pub fn policy_to_extend(&self, namespace: &str, workload: &str) -> Option<&SnapshotPolicy> {
        let policy = self.policy_of_workload(namespace, workload)?;
        let is_scheduled = self.iter().any(|schedule| schedules(schedule, policy));
        (is_scheduled && !policy.spec.suspend && Manager::of(&policy.metadata).is_none()).then_some(policy)
    }

    /// Whether the PVCs of this namespace that have no policy are selected.
    pub fn includes(&self, namespace: &str) -> bool {
        !self.has_selector
            && self
                .namespace
                .as_ref()
                .is_none_or(|selected| selected == namespace)
    }

    /// The names of the ClusterRepositories that accept the backups of a user who may not list them.
    pub fn offered_repositories(&self) -> BTreeSet<String> {
        let usable = self.usable_repositories.iter().flatten();
        usable
            .filter(|usable| usable.writable)
            .map(|usable| usable.name.clone())
            .collect()
    }

    /// The names of the ClusterRepositories that have central movers.
    pub fn central_repositories(&self) -> BTreeSet<String> {
        catalog::central_repositories(self.all_objects(), self.usable_repositories.as_deref())
    }

    /// The repositories from which a policy's cache is chosen.
    pub fn known_repositories(&self) -> KnownRepositories<'_> {
        KnownRepositories {
            objects: self.all_objects(),
            recorded: self.usable_repositories.as_deref(),
        }
    }

    /// The policies and the repositories that decide whose a backup is.
    pub fn live_objects(&self) -> LiveObjects {
        history::live_objects(self.typed(), &self.objects)
    }

    /// The backup limits of all ResourceQuotas.
    pub fn limits(&self) -> Vec<Limit> {
        self.quotas.iter().flat_map(Limit::all_of).collect()
    }
}

/// Whether the PVC is neither temporary, nor a cache, nor labelled as unprotected.
pub fn needs_backups(pvc: &PersistentVolumeClaim) -> bool {
    // Volume populators and VolSync own their temporary and cache PVCs through these kinds.
    const TEMPORARY_OWNERS: [&str; 3] = ["Job", "PersistentVolumeClaim", "ReplicationSource"];
    let mut owners = pvc.owner_references().iter();
    holdfast_api::workload::selectable(&pvc.metadata).is_some()
        && !owners.any(|owner| TEMPORARY_OWNERS.contains(&owner.kind.as_str()))
        && !is_opted_out(pvc.labels())
}

/// Whether the labels of a PVC or namespace say that it needs no backups.
pub fn is_opted_out(labels: &BTreeMap<String, String>) -> bool {
    let value = labels.get(names::UNPROTECTED_LABEL);
    value.is_some_and(|value| value == "true")
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::client::kinds::Kind;
    use serde_json::{Value, json};

    pub fn now() -> Timestamp {
        "2026-03-20T12:00:00Z".parse().unwrap()
    }

    pub fn condition(kind: &str, status: &str, reason: &str, message: &str) -> Value {
        json!({ "type": kind, "status": status, "reason": reason, "message": message, "lastTransitionTime": "2026-03-20T00:00:00Z" })
    }

    #[test]
    fn namespace_has_only_the_cluster_repositories_that_it_uses() {
        let mut inventory = Inventory::default();
        for (name, namespace) in [
            ("by-policy", "shop"),
            ("by-bin", "other"),
            ("offered", "shop"),
            ("foreign", "other"),
        ] {
            let spec = json!({ "allowedNamespaces": { "list": [namespace] } });
            inventory.insert("ClusterRepository", name, 1, spec, json!({}));
        }
        let shared = |name: &str| json!({ "kind": "ClusterRepository", "name": name });
        let policy = json!({ "repositories": [shared("by-policy"), { "name": "offered" }] });
        inventory.insert("SnapshotPolicy", "app", 1, policy, json!({}));
        let entry = crate::fixtures::entry("old", 1, |e| {
            e["spec"]["snapshot"]["repository"] = shared("by-bin")
        });
        inventory.insert("DeletedSnapshot", "old", 1, json!(entry.spec), json!({}));
        inventory.set_aside_unused_repositories("shop", None);
        let kept: Vec<_> = inventory.objects.iter().map(|object| object.name_any()).collect();
        assert_eq!(kept, ["by-policy", "by-bin", "app", "old"]);
        let unused: Vec<_> = inventory
            .unused_repositories
            .iter()
            .map(|object| object.name_any())
            .collect();
        assert_eq!(unused, ["offered"]);
    }

    /// `spec`, with placeholders for the required fields that it lacks.
    fn with_required_fields(kind: &str, spec: &Value) -> Value {
        let mut complete = match kind {
            "Repository" | "ClusterRepository" => json!({
                "backend": {}, "encryption": { "passwordSecretRef": { "name": "password" } }, "allowedNamespaces": {},
            }),
            "SnapshotPolicy" => json!({ "sources": [] }),
            "Restore" => json!({ "source": {}, "target": {} }),
            "Maintenance" => json!({ "repository": { "name": "vault" } }),
            "BackupStore" => {
                json!({ "bucket": "b", "endpoint": "e", "credentials": { "name": "keys" }, "layout": {} })
            }
            _ => json!({}),
        };
        json_patch::merge(&mut complete, spec);
        complete
    }

    impl Inventory {
        /// Adds an object to namespace `shop`, created on this day of the month of [`now`].
        pub fn insert(&mut self, kind: &str, name: &str, day: u8, spec: Value, status: Value) {
            let metadata = json!({ "name": name, "namespace": "shop", "creationTimestamp": format!("2026-03-{day:02}T02:00:00Z") });
            let spec = with_required_fields(kind, &spec);
            let object = json!({ "apiVersion": names::API_VERSION, "kind": kind, "metadata": metadata, "spec": spec, "status": status });
            match kind {
                "PersistentVolumeClaim" => self
                    .pvcs
                    .push(serde_json::from_value(json!({ "metadata": metadata })).unwrap()),
                "ResourceQuota" => self.quotas.push(
                    serde_json::from_value(json!({ "metadata": metadata, "spec": spec, "status": status }))
                        .unwrap(),
                ),
                _ => self.objects.push(AnyObject::decode(
                    Kind::named(kind).unwrap(),
                    serde_json::from_value(object).unwrap(),
                )),
            }
        }

        /// Adds policy `app`, which backs up the PVCs to repository `vault`.
        pub fn insert_policy(&mut self, pvcs: &[&str]) {
            self.insert_policy_with(pvcs, &[]);
        }

        /// Like [`Self::insert_policy`], and each PVC has an error with each of these reasons and causes.
        pub fn insert_policy_with(&mut self, pvcs: &[&str], problems: &[(&str, &str)]) {
            let problem = |(reason, cause): &(&str, &str)| json!({ "reason": reason, "cause": cause, "severity": "Error", "since": now(), "message": "No space." });
            let problems: Vec<_> = problems.iter().map(problem).collect();
            let entry =
                |pvc| json!({ "namespace": "shop", "pvc": pvc, "repository": "vault", "problems": problems });
            let health = json!({ "summary": "", "pvcs": pvcs.iter().map(entry).collect::<Vec<_>>() });
            let sources: Vec<_> = pvcs.iter().map(|pvc| json!({ "pvc": { "name": pvc } })).collect();
            let spec = json!({ "repository": { "name": "vault" }, "sources": sources });
            let status =
                json!({ "conditions": [condition("Ready", "True", "AsExpected", "")], "health": health });
            self.insert("SnapshotPolicy", "app", 1, spec, status);
        }

        /// Adds a restore point that belongs to no policy.
        pub fn insert_discovered(&mut self, pvc: &str, day: u8) {
            let identity =
                json!({ "username": "old", "hostname": "shop", "sourcePath": format!("/pvc/{pvc}") });
            let status = json!({ "phase": "Discovered", "snapshot": { "kopiaSnapshotID": "abc", "identity": identity } });
            self.insert("Snapshot", &format!("found-{day}"), day, json!({}), status);
        }

        /// Adds a finished backup of policy `app`.
        pub fn insert_backup(&mut self, pvc: &str, day: u8, succeeded: bool) {
            let mut status = json!({
                "phase": "Failed",
                "resolved": { "repository": { "name": "vault" }, "sources": [{ "pvc": pvc, "sourcePath": "/" }] },
                "conditions": [condition("Ready", "False", "SnapshotFailed", "No space."), condition("Stalled", "True", "SnapshotFailed", "No space.")],
            });
            if succeeded {
                status["phase"] = json!("Succeeded");
                status["snapshot"] = json!({ "kopiaSnapshotID": "abc" });
                status["conditions"] = json!([condition("Ready", "True", "SnapshotCreated", "")]);
            }
            self.insert(
                "Snapshot",
                &format!("{pvc}-{day}"),
                day,
                json!({ "policyRef": { "name": "app" } }),
                status,
            );
        }
    }
}
