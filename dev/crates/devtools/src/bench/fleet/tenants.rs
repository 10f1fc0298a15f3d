//! Populates a benchmark cluster with namespaces, real Repositories, and copies of the SnapshotPolicy,
//! SnapshotSchedule and Snapshot of one real backup.
//!
//! The copies keep everything that the operator and the API server wrote, including managedFields. They get their
//! own names, UIDs, snapshot IDs and dates, and have no data in the repositories.

use std::ops::Range;

use anyhow::{Context, Result};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use holdfast_api::{Snapshot, names};
use holdfast_e2e::scenario::{DATA_PVC, POLICY, REPOSITORY, SECRET, VAULT_PVC};
use holdfast_e2e::{Lab, Poll, Scenario, objects, until};
use jiff::ToSpan as _;
use jiff::civil::Date;
use kube::ResourceExt as _;
use serde_json::{Value, json};

use crate::bench::TIMEOUT;
use crate::bench::etcd::{self, Etcd};
use crate::bench::installation::Installation;
use crate::progress::ProgressStep;

/// The default number of namespaces.
pub const TENANTS: usize = 20;
/// Name of the policy and the schedule that are copied.
const ORIGINAL: &str = "application-original";

/// The namespaces of a benchmark, and the objects to copy into them.
pub struct Tenants {
    all: Vec<(Scenario, RepositoryIds)>,
    /// Name of the real Snapshot in the first namespace.
    pub original: String,
    date: Date,
    policy: Template,
    schedule: Template,
    snapshot: Template,
    pub etcd: Etcd,
}

/// What a Snapshot records about its repository. With another `storage`, the operator would patch each copy as moved.
struct RepositoryIds {
    unique_id: String,
    storage: String,
}

/// A copied policy and its schedule, which have the same name.
#[derive(Clone, Copy)]
pub struct Application {
    pub number: usize,
    pub tenant: usize,
}

impl Application {
    pub fn name(self) -> String {
        format!("application-{:04}", self.number)
    }
}

impl Tenants {
    /// Creates the namespaces and takes the real backup.
    pub async fn create(installation: &Installation<'_>, count: usize) -> Result<Self> {
        let lab = &installation.lab;
        let step = ProgressStep::start(format!("creating {count} repositories"));
        let all: Vec<_> = stream::iter(0..count)
            .map(|_| Box::pin(tenant(lab)))
            .buffered(10)
            .try_collect()
            .await?;
        let (first, repository) = &all[0];
        let ns = &first.namespace;
        lab.create(objects::policy(ns, POLICY, REPOSITORY, DATA_PVC, None))
            .await?;
        lab.create(objects::policy(ns, ORIGINAL, REPOSITORY, DATA_PVC, Some(365)))
            .await?;
        lab.create(objects::schedule(ns, ORIGINAL, ORIGINAL, true, None))
            .await?;
        let original = until("the first backup", TIMEOUT, || async {
            Ok(Poll::Ready(
                first
                    .snapshots()
                    .await?
                    .first()
                    .context("no Snapshot")?
                    .name_any(),
            ))
        })
        .await?;
        first.succeeded(&original).await?;
        installation.record()?.until_quiet().await?;

        let policy = stored(first, "snapshotpolicies", ORIGINAL).await?;
        let schedule = stored(first, "snapshotschedules", ORIGINAL).await?;
        let snapshot = stored(first, "snapshots", &original).await?;
        let text = |value: &Value| {
            value
                .as_str()
                .map(str::to_owned)
                .context("the first backup lacks a field")
        };
        let id = text(&snapshot["status"]["snapshot"]["kopiaSnapshotID"])?;
        let date: Date = text(&snapshot["metadata"]["creationTimestamp"])?[..10].parse()?;
        // In the order of `Self::values`.
        let variables = [
            original.clone(),
            ORIGINAL.to_owned(),
            ns.clone(),
            repository.unique_id.clone(),
            repository.storage.clone(),
            text(&policy["metadata"]["uid"])?,
            text(&schedule["metadata"]["uid"])?,
            text(&snapshot["metadata"]["uid"])?,
            id[..8].to_owned(),
            date.to_string(),
        ];
        let [policy, schedule, snapshot] =
            [policy, schedule, snapshot].map(|object| Template::new(&object.to_string(), &variables));
        step.done("Ready");
        Ok(Self {
            all,
            original,
            date,
            policy,
            schedule,
            snapshot,
            etcd: Etcd::connect(&installation.running).await?,
        })
    }

    pub fn get(&self, tenant: usize) -> &Scenario {
        &self.all[tenant].0
    }

    /// The variables of an application's Snapshot that is `age` days old.
    fn values(&self, application: Application, age: usize) -> [String; 10] {
        let (tenant, repository) = &self.all[application.tenant];
        let name = application.name();
        let number = application.number;
        let date = self.date - (age as i64).days();
        let uid = |kind: u8, age: usize| format!("{number:08x}-{age:04x}-4000-8000-{kind:012x}");
        [
            format!("{name}-{}", date.strftime("%Y%m%d000000")),
            name,
            tenant.namespace.clone(),
            repository.unique_id.clone(),
            repository.storage.clone(),
            uid(1, 0),
            uid(2, 0),
            uid(3, age),
            format!("{number:04x}{age:04x}"),
            date.to_string(),
        ]
    }

    /// Stores a policy and a schedule for each application.
    pub async fn add_applications(&self, applications: &[Application]) -> Result<()> {
        for (plural, template) in [
            ("snapshotpolicies", &self.policy),
            ("snapshotschedules", &self.schedule),
        ] {
            let copies = applications.iter().map(|application| {
                let values = self.values(*application, 0);
                let [_, name, namespace, ..] = &values;
                (
                    etcd::key(names::GROUP, plural, namespace, name),
                    template.render(&values),
                )
            });
            self.etcd.put_all(copies).await?;
        }
        Ok(())
    }

    /// Stores the Snapshots with these numbers. Each application has `each` consecutive numbers, a day apart.
    pub async fn add_snapshots(
        &self,
        applications: &[Application],
        each: usize,
        numbers: Range<usize>,
    ) -> Result<()> {
        let copies = numbers.map(|number| {
            let values = self.values(applications[number / each], number % each);
            let [name, _, namespace, ..] = &values;
            (
                etcd::key(names::GROUP, "snapshots", namespace, name),
                self.snapshot.render(&values),
            )
        });
        self.etcd.put_all(copies).await
    }

    /// Waits until the garbage collector has received every Snapshot, so that its watch does not load the API
    /// server during a measurement. The proof is that it deletes a newer Snapshot whose owner does not exist.
    pub async fn wait_for_garbage_collector(&self) -> Result<()> {
        let Scenario { lab, namespace } = self.get(0);
        let mut orphan = objects::snapshot(namespace, "orphan", POLICY);
        orphan["metadata"]["ownerReferences"] =
            json!([{ "apiVersion": "v1", "kind": "ConfigMap", "name": "missing", "uid": "missing" }]);
        lab.create(orphan).await?;
        self.get(0).gone_within("orphan", TIMEOUT).await
    }

    /// Changes the real Snapshot and returns its new resourceVersion, which is an etcd revision.
    pub async fn touch(&self) -> Result<usize> {
        let Scenario { lab, namespace } = self.get(0);
        let patch = kube::api::Patch::Merge(
            json!({ "metadata": { "annotations": { "touched": jiff::Timestamp::now() } } }),
        );
        let touched = lab
            .api::<Snapshot>(namespace)
            .patch(&self.original, &Default::default(), &patch)
            .await?;
        Ok(touched.resource_version().unwrap_or_default().parse()?)
    }
}

async fn tenant(lab: &Lab) -> Result<(Scenario, RepositoryIds)> {
    let tenant = Scenario::bare(lab, "tenant").await?;
    let ns = &tenant.namespace;
    lab.create(objects::secret(ns, SECRET, objects::PASSWORD)).await?;
    let mut repository = objects::repository(ns, REPOSITORY, VAULT_PVC, SECRET, None);
    // The operator's setting decides whether there is a recycle bin.
    repository["spec"]["deletionProtection"] = json!({});
    // Probe pods would compete with a measurement for the CPU.
    repository["spec"]["health"] = json!({ "probe": { "interval": "24h" } });
    lab.create(repository).await?;

    let status = tenant.repository_ready().await?.status.unwrap_or_default();
    let ids = RepositoryIds {
        unique_id: status
            .unique_id
            .context("the repository has no unique ID")?
            .into(),
        storage: status.storage.context("the repository has no storage ID")?,
    };
    Ok((tenant, ids))
}

/// Reads an object as etcd stores it.
async fn stored(tenant: &Scenario, plural: &str, name: &str) -> Result<Value> {
    let path = format!(
        "/apis/{}/namespaces/{}/{plural}/{name}",
        names::API_VERSION,
        tenant.namespace
    );
    let mut object: Value = tenant
        .lab
        .client
        .request(http::Request::get(path).body(Vec::new())?)
        .await?;
    object["metadata"]
        .as_object_mut()
        .context("the object has no metadata")?
        .remove("resourceVersion");
    Ok(object)
}

/// Text that is split at its variables once, because searching it for each of 100,000 copies takes minutes in a
/// debug build.
struct Template {
    /// Literal text, and the index of the variable that follows it.
    parts: Vec<(String, usize)>,
    tail: String,
}

impl Template {
    /// If two variables match at the same position, the first takes precedence.
    fn new(mut text: &str, variables: &[String]) -> Self {
        let mut parts = Vec::new();
        while let Some((at, index)) = (0..variables.len())
            .filter_map(|index| Some((text.find(&variables[index])?, index)))
            .min()
        {
            parts.push((text[..at].to_owned(), index));
            text = &text[at + variables[index].len()..];
        }
        Self {
            parts,
            tail: text.to_owned(),
        }
    }

    fn render(&self, values: &[String]) -> String {
        self.parts.iter().fold(String::new(), |text, (literal, index)| {
            text + literal + &values[*index]
        }) + &self.tail
    }
}
