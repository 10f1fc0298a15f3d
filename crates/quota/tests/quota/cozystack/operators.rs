//! Fakes the database operators, Velero and backup pods that Cozystack delegates to. Each fake writes the key
//! layout of the real program to the destination that Cozystack requested, and reports success.

use super::installation::{APPS, BACKUPS, Cozystack, Type, VELERO};
use holdfast_api::names;
use holdfast_devcluster::seaweed::BUCKET;
use kube::ResourceExt;
use kube::api::{DynamicObject, ListParams, Patch, PatchParams};
use object_store::{ObjectStore, PutOptions};
use serde_json::{Value, json};

/// Bytes of a backup's main object, and of its metadata or WAL object.
const SIZES: [usize; 2] = [7 << 20, 1 << 20];
const POD: Type<'static> = ("v1", "Pod");

/// The kinds involved in the backups of one Cozystack driver.
pub struct Driver {
    pub strategy: &'static str,
    pub application: &'static str,
    /// The object that performs a backup.
    pub run: Type<'static>,
    /// The database operator's cluster kind.
    pub cluster: Option<&'static str>,
}

const fn driver(
    strategy: &'static str,
    application: &'static str,
    run: Type<'static>,
    cluster: Option<&'static str>,
) -> Driver {
    Driver {
        strategy,
        application,
        run,
        cluster,
    }
}

#[rustfmt::skip]
pub static DRIVERS: [Driver; 8] = [
    driver("Altinity", "ClickHouse", POD, None),
    driver("CNPG", "Postgres", ("postgresql.cnpg.io/v1", "Backup"), Some("Cluster")),
    driver("Etcd", "Etcd", ("etcd-operator.cozystack.io/v1alpha2", "EtcdSnapshot"), Some("EtcdCluster")),
    driver("FoundationDB", "FoundationDB", ("apps.foundationdb.org/v1beta2", "FoundationDBBackup"), Some("FoundationDBCluster")),
    driver("Job", "NATS", POD, None),
    driver("MariaDB", "MariaDB", ("k8s.mariadb.com/v1alpha1", "Backup"), Some("MariaDB")),
    driver("MongoDB", "MongoDB", ("psmdb.percona.com/v1", "PerconaServerMongoDBBackup"), Some("PerconaServerMongoDB")),
    driver("Velero", "VMDisk", ("velero.io/v1", "Backup"), None),
];

fn condition(kind: &str, reason: &str) -> Value {
    json!({ "conditions": [{ "type": kind, "status": "True", "reason": reason }] })
}

/// Creates one healthy application per driver, and a BackupClass for the drivers that `cozy-default` omits.
pub async fn deploy(cozystack: &Cozystack) {
    let namespace = cozystack.tenant.namespace();
    for driver in &DRIVERS {
        cozystack
            .apply(
                (APPS, driver.application),
                namespace,
                &driver.name(),
                json!({ "spec": {} }),
            )
            .await;
        let Some(kind) = driver.cluster else { continue };
        let release = format!("{}-{}", driver.application.to_lowercase(), driver.name());
        let (name, spec, status) = match driver.strategy {
            // Cozystack would otherwise attach the plugin, and wait for the instances to restart.
            "CNPG" => {
                let parameters = json!({ "barmanObjectName": release, "serverName": format!("{namespace}-{}", driver.name()) });
                let plugin = json!({ "name": "barman-cloud.cloudnative-pg.io", "isWALArchiver": true, "parameters": parameters });
                (
                    release,
                    json!({ "plugins": [plugin] }),
                    json!({ "phase": "Cluster in healthy state" }),
                )
            }
            "Etcd" => ("etcd".to_owned(), json!({}), condition("Available", "Available")),
            "FoundationDB" => (
                release,
                json!({ "version": "7.3.63" }),
                json!({ "health": { "available": true } }),
            ),
            "MongoDB" => (
                release,
                json!({ "backup": { "enabled": true, "storages": { "s3-storage": {} } } }),
                json!({}),
            ),
            _ => (release, json!({}), json!({})),
        };
        cozystack
            .apply(
                (driver.run.0, kind),
                namespace,
                &name,
                json!({ "spec": spec, "status": status }),
            )
            .await;
    }
    cozystack
        .apply(("v1", "Secret"), namespace, "cozy-backups-creds", json!({}))
        .await;
    let pod = json!({ "spec": { "containers": [{ "name": "dump", "image": "localhost/none:1" }] } });
    cozystack
        .apply(
            (&format!("strategy.{BACKUPS}"), "Job"),
            "",
            "dump",
            json!({ "spec": { "template": pod } }),
        )
        .await;
    let bind = |application: &str, kind: &str, name: &str| {
        json!({
            "application": { "kind": application },
            "strategyRef": { "apiGroup": names::STRATEGY_GROUP, "kind": kind, "name": name },
        })
    };
    let strategies = [
        bind("NATS", "Job", "dump"),
        bind("FoundationDB", "FoundationDB", "cozy-default-foundationdb"),
    ];
    cozystack
        .apply(
            (BACKUPS, "BackupClass"),
            "",
            "extra",
            json!({ "spec": { "strategies": strategies } }),
        )
        .await;
}

impl Driver {
    pub fn of(strategy: &str) -> &'static Self {
        DRIVERS
            .iter()
            .find(|driver| driver.strategy == strategy)
            .expect(strategy)
    }

    /// The name of the driver's application.
    pub fn name(&self) -> String {
        format!("my-{}", self.application.to_lowercase())
    }

    /// A BackupJob for the application.
    pub fn job(&self, name: &str) -> Value {
        let class = if ["FoundationDB", "Job"].contains(&self.strategy) {
            "extra"
        } else if self.strategy == "Snapshot" {
            "snapshot"
        } else {
            "cozy-default"
        };
        json!({
            "apiVersion": BACKUPS, "kind": "BackupJob", "metadata": { "name": name },
            "spec": {
                "applicationRef": { "apiGroup": "apps.cozystack.io", "kind": self.application, "name": self.name() },
                "backupClassName": class,
            },
        })
    }

    /// Waits for Cozystack to create the object that performs a BackupJob.
    pub async fn started(&self, cozystack: &Cozystack, job: &str) -> DynamicObject {
        let namespace = cozystack.tenant.namespace();
        let api = cozystack
            .api(
                self.run,
                if self.strategy == "Velero" {
                    VELERO
                } else {
                    namespace
                },
            )
            .await;
        let owned = ListParams::default().labels(&format!(
            "{}={job},{}={namespace}",
            names::OWNED_BY_JOB,
            names::OWNED_BY_JOB_NAMESPACE
        ));
        let find = async || api.list(&owned).await.expect("listed").items.pop();
        cozystack
            .tenant
            .fixture
            .until(&format!("Cozystack to start {job}"), async || {
                find().await.is_some()
            })
            .await;
        find().await.expect("started")
    }

    /// Uploads the backup of a BackupJob and completes its run.
    pub async fn complete(&self, cozystack: &Cozystack, bucket: &dyn ObjectStore, job: &str) {
        self.complete_with(cozystack, bucket, job, SIZES).await;
    }

    /// Like [`Self::complete`], with these sizes in place of [`SIZES`].
    pub async fn complete_with(
        &self,
        cozystack: &Cozystack,
        bucket: &dyn ObjectStore,
        job: &str,
        sizes: [usize; 2],
    ) {
        let run = self.started(cozystack, job).await;
        let (keys, status) = self.output(cozystack.tenant.namespace(), &run, sizes[0]);
        for (key, size) in keys.into_iter().zip(sizes) {
            bucket
                .put_opts(&key.into(), vec![1_u8; size].into(), PutOptions::default())
                .await
                .expect("uploaded");
        }
        if self.strategy == "Velero" {
            crate::driver::data_upload(&cozystack.tenant, &run, "disk", 2 * sizes[0]).await;
        }
        let api = cozystack
            .api(self.run, &run.namespace().expect("namespaced"))
            .await;
        let name = run.name_any();
        let params = PatchParams::default();
        let patch = Patch::Merge(json!({ "status": status }));
        let patched = if self.run == POD {
            api.patch_status(&name, &params, &patch).await
        } else {
            api.patch(&name, &params, &patch).await
        };
        patched.expect("completed");
    }

    /// The object keys and the final status of a run.
    fn output(&self, namespace: &str, run: &DynamicObject, bytes: usize) -> (Vec<String>, Value) {
        let spec = |pointer| {
            run.data["spec"]
                .pointer(pointer)
                .and_then(Value::as_str)
                .expect(pointer)
        };
        let phase = |phase: &str| json!({ "phase": phase });
        let below = |base: String, keys: &[&str]| -> Vec<String> {
            keys.iter().map(|key| format!("{base}{key}")).collect()
        };
        let application = self.name();
        let name = run.name_any();
        let directory = format!("{namespace}/{application}");
        let time = jiff::Timestamp::now().strftime("%FT%TZ").to_string();
        match self.strategy {
            "Altinity" => {
                let base = format!("{namespace}/clickhouse-{application}/clickhouse-{application}-{time}/");
                (
                    below(base, &["shadow/db/t/default_all_1_1_0.tar", "metadata.json"]),
                    phase("Succeeded"),
                )
            }
            "CNPG" => {
                let keys: [&str; 2] = [
                    &format!("base/{time}/data.tar.gz"),
                    "wals/0000000100000000/000000010000000000000002.gz",
                ];
                (
                    below(format!("{directory}/{namespace}-{application}/"), &keys),
                    phase("completed"),
                )
            }
            "Etcd" => {
                let key = format!("{}{name}.db", spec("/destination/s3/key"));
                let artifact = json!({ "uri": format!("s3://{BUCKET}/{key}"), "sizeBytes": bytes });
                (vec![key], json!({ "phase": "Complete", "artifact": artifact }))
            }
            "FoundationDB" => {
                let name = spec("/blobStoreConfiguration/backupName");
                let account = spec("/blobStoreConfiguration/accountName");
                let url = format!("blobstore://{account}/{name}?bucket={BUCKET}&secure_connection=0");
                let status =
                    json!({ "backupDetails": { "url": url, "running": true, "snapshotTime": 3600 } });
                (
                    below(
                        format!("data/{name}/"),
                        &["kvranges/snapshot.1/0/range", "logs/0000/0000/log"],
                    ),
                    status,
                )
            }
            "MariaDB" => (
                vec![format!("{}backup.{time}.sql.gz", spec("/storage/s3/prefix"))],
                condition("Complete", "JobComplete"),
            ),
            "MongoDB" => {
                let status =
                    json!({ "state": "ready", "destination": format!("s3://{BUCKET}/{directory}/{time}") });
                (
                    below(format!("{directory}/{time}"), &["/rs0/db.items.gz", ".pbm.json"]),
                    status,
                )
            }
            "Velero" => (
                vec![
                    format!("velero/kopia/{namespace}/p{time}"),
                    format!("velero/backups/{name}/{name}.tar.gz"),
                ],
                phase("Completed"),
            ),
            _ => (vec![format!("{directory}/orders.tar")], phase("Succeeded")),
        }
    }
}
