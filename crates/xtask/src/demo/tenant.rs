//! Demo steps g to k: a tenant reaches its backup storage quota, and cannot free it by deleting Backup
//! objects.

use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use holdfast_api::ledger::{ArtifactState, BackupStore};
use holdfast_api::names;
use holdfast_e2e::cozystack::{self, Admission, SIZED, Tenant, UNSIZED};
use holdfast_e2e::scenario::{remove_namespace, suffix};
use holdfast_e2e::testkit::{BUCKET, CREDENTIALS, Fakes};
use holdfast_e2e::{Lab, Poll, until};
use kube::ResourceExt as _;
use kube::api::{Api, DeleteParams, Patch, PatchParams};
use serde_json::json;

use super::stage::Progress;
use crate::deploy::build_binaries;
use crate::paths::workspace;
use crate::progress::{Step, say, seconds};

const MIB: u64 = 1 << 20;
/// Usage normally updates within seconds; this allows for a busy machine.
const SOON: Duration = Duration::from_secs(90);
/// The application whose driver reports sizes, and the one whose driver does not.
const DATABASE: &str = "control";
const EVENTS: &str = "events";

/// Runs the quota demo and cleans up.
pub async fn play(lab: &Lab, progress: &Progress, image: &str, kubectl: Option<&Path>) -> Result<()> {
    let started = Instant::now();
    let unique = suffix();
    say("\nPart 2: a tenant has a backup storage quota of 3Mi.");
    let fakes = progress
        .during("starting an S3 server and a backup driver", async {
            cozystack::install(&lab.client).await?;
            cozystack::class(lab).await?;
            Fakes::start(lab, &format!("testkit-{unique}"), image).await
        })
        .await?;
    let hard = json!({ names::QUOTA_SIZE: "3Mi", names::QUOTA_COUNT: "20" });
    let tenant = progress
        .during("creating the tenant", Tenant::new(lab, "tenant-demo", hard))
        .await?;
    fill(progress, &tenant).await?;
    delete_all(progress, &tenant).await?;
    let store = Store::new(lab, &fakes, &tenant).await?;
    measure(progress, &tenant, &store).await?;
    prune(progress, &tenant, &store, &fakes).await?;
    write_off(progress, &tenant, kubectl).await?;
    store.end().await?;
    let namespace = tenant.namespace.clone();
    progress
        .during("cleaning up", async {
            remove_namespace(lab, &namespace).await?;
            fakes.end(lab).await
        })
        .await?;
    say(format!("   Part 2 took {}.", seconds(started.elapsed())));
    Ok(())
}

/// Step g: backups until the limit is reached.
async fn fill(progress: &Progress, tenant: &Tenant) -> Result<()> {
    say("\ng. Create three 1Mi backups, and two whose driver reports no size:");
    progress
        .during("backing up", async {
            admitted(tenant, "events-1", UNSIZED, EVENTS, MIB / 2).await?;
            tenant.back_up("events-2", UNSIZED, EVENTS, MIB / 2).await?;
            for n in 1..=3 {
                tenant
                    .back_up(&format!("control-{n}"), SIZED, DATABASE, MIB)
                    .await?;
            }
            tenant.until_used("3Mi", "5", SOON).await
        })
        .await?;
    let message = rejected(tenant, "control-4").await?;
    say(format!(
        "   5 artifacts use 3Mi of 3Mi (unknown sizes count as 0 until measured). The next BackupJob \
         is rejected:\n   {message}"
    ));
    Ok(())
}

/// Step h: deleting the Backups frees nothing.
async fn delete_all(progress: &Progress, tenant: &Tenant) -> Result<()> {
    let deleted = tenant.delete_backups().await?;
    ensure!(deleted == 5, "{deleted} Backups were recorded, not 5");
    progress
        .during("waiting until the Artifacts are retained", async {
            until("five retained Artifacts", SOON, || async {
                let states = states(tenant).await?;
                Ok(if states == [ArtifactState::Retained; 5] {
                    Poll::Ready(())
                } else {
                    Poll::Pending(format!("{states:?}"))
                })
            })
            .await?;
            tenant.until_used("3Mi", "5", SOON).await
        })
        .await?;
    rejected(tenant, "control-5").await?;
    say(
        "\nh. `kubectl delete backups --all` removes 5 Backup objects but not their data. Usage stays \
         at 3Mi of 3Mi, and the next BackupJob is still rejected.",
    );
    Ok(())
}

/// Step i: a listing of the bucket measures what the driver did not report.
async fn measure(progress: &Progress, tenant: &Tenant, store: &Store) -> Result<()> {
    progress
        .during("waiting for the first listing of the bucket", async {
            store.listed().await?;
            tenant.until_used("4Mi", "5", SOON).await
        })
        .await?;
    say("\ni. The operator lists the bucket and measures the two archives of unknown size: 4Mi used.");
    Ok(())
}

/// Step j: an archive is deleted directly from the bucket.
async fn prune(progress: &Progress, tenant: &Tenant, store: &Store, fakes: &Fakes) -> Result<()> {
    let path = format!("{}/{DATABASE}/control-1.db", tenant.namespace);
    progress
        .during("removing an archive, and listing the bucket twice", async {
            fakes.prune(&tenant.lab, &path).await?;
            store.list_again().await?;
            tenant.until_used("4Mi", "5", SOON).await?;
            store.list_again().await?;
            tenant.until_used("3Mi", "4", SOON).await
        })
        .await?;
    say(
        "\nj. An archive is deleted directly from the bucket. Its quota is freed once two consecutive \
         listings confirm that: 3Mi used.",
    );
    Ok(())
}

/// Step k: an administrator writes a record off.
async fn write_off(progress: &Progress, tenant: &Tenant, kubectl: Option<&Path>) -> Result<()> {
    let records = tenant.records().await?;
    let record = records
        .iter()
        .find(|record| {
            record
                .spec
                .key
                .as_deref()
                .is_some_and(|key| key.ends_with("control-2.db"))
        })
        .context("control-2 has no Artifact")?
        .name_any();
    let command = format!("kubectl holdfast quota write-off {record} --yes");
    let output = progress
        .during("writing off an Artifact", holdfast(tenant, &record, kubectl))
        .await?;
    progress
        .during("waiting for the quota usage", tenant.until_used("2Mi", "3", SOON))
        .await?;
    progress
        .during(
            "backing up again",
            admitted(tenant, "control-6", SIZED, DATABASE, MIB),
        )
        .await?;
    say(format!(
        "\nk. An administrator stops charging the tenant for an artifact:\n   $ {command}\n   {}\n   \
         2Mi used, so the next BackupJob is admitted.",
        output.trim().replace('\n', "\n   ")
    ));
    Ok(())
}

async fn holdfast(tenant: &Tenant, record: &str, kubectl: Option<&Path>) -> Result<String> {
    let programs = tokio::task::spawn_blocking(|| {
        let step = Step::start("building the plugin");
        build_binaries(&workspace()?, &step, &["kubectl-holdfast"], &[])
    })
    .await??;
    let mut command = Command::new(programs.first().context("cargo built no plugin")?);
    command
        .args(["quota", "write-off", record, "--yes"])
        .env("KUBECONFIG", &tenant.lab.kubeconfig);
    if let Some(directory) = kubectl {
        let path = std::env::var("PATH").unwrap_or_default();
        command.env("PATH", format!("{}:{path}", directory.display()));
    }
    tokio::task::spawn_blocking(move || output(&mut command)).await?
}

fn output(command: &mut Command) -> Result<String> {
    let output = command.output().context("the plugin could not be started")?;
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    ensure!(
        output.status.success(),
        "kubectl holdfast quota write-off ended with {}: {stdout}{}",
        output.status,
        String::from_utf8_lossy(&output.stderr)
    );
    Ok(stdout)
}

async fn states(tenant: &Tenant) -> Result<Vec<ArtifactState>> {
    let records = tenant.records().await?;
    Ok(records
        .iter()
        .filter_map(|record| Some(record.status.as_ref()?.state))
        .collect())
}

/// Retries until the BackupJob is admitted, which can take a minute after a leader failover.
async fn admitted(tenant: &Tenant, name: &str, kind: &str, application: &str, bytes: u64) -> Result<()> {
    until(
        &format!("{name} to be admitted"),
        Duration::from_secs(120),
        || async {
            Ok(match tenant.request(name, kind, application, bytes).await {
                Ok(Admission::Admitted(_)) => Poll::Ready(()),
                Ok(Admission::Rejected(why)) => Poll::Pending(why),
                Err(error) => Poll::Pending(format!("{error:#}")),
            })
        },
    )
    .await?;
    tenant.succeeded(name).await
}

async fn rejected(tenant: &Tenant, name: &str) -> Result<String> {
    match tenant.request(name, SIZED, DATABASE, MIB).await? {
        Admission::Rejected(message) if message.contains("exceeded quota") => Ok(message),
        Admission::Rejected(message) => bail!("{name} was rejected for another reason: {message}"),
        Admission::Admitted(_) => bail!("{name} was admitted over the limit"),
    }
}

/// The BackupStore that describes the bucket.
struct Store {
    stores: Api<BackupStore>,
    name: String,
}

impl Store {
    async fn new(lab: &Lab, fakes: &Fakes, tenant: &Tenant) -> Result<Self> {
        let name = tenant.namespace.clone();
        lab.create(json!({
            "apiVersion": format!("{}/{}", names::LEDGER_GROUP, names::BACKUPS_VERSION),
            "kind": "BackupStore", "metadata": { "name": name },
            "spec": {
                "bucket": BUCKET, "endpoint": fakes.endpoint,
                "credentials": { "name": CREDENTIALS, "namespace": fakes.namespace },
                "layout": { "path": "{namespace}/{application}/{artifact...}" },
            },
        }))
        .await?;
        Ok(Self {
            stores: Api::all(lab.client.clone()),
            name,
        })
    }

    async fn last(&self) -> Result<Option<jiff::Timestamp>> {
        let status = self.stores.get(&self.name).await?.status.unwrap_or_default();
        Ok(status.last_complete_listing.map(|listing| listing.started_at))
    }

    async fn listed(&self) -> Result<()> {
        self.listed_after(None).await
    }

    async fn listed_after(&self, before: Option<jiff::Timestamp>) -> Result<()> {
        until("a complete listing", Duration::from_secs(120), || async {
            let last = self.last().await?;
            Ok(if last > before {
                Poll::Ready(())
            } else {
                let status = self.stores.get(&self.name).await?.status;
                Poll::Pending(format!("{status:?}"))
            })
        })
        .await
    }

    async fn list_again(&self) -> Result<()> {
        let before = self.last().await?;
        let asked = jiff::Timestamp::now().to_string();
        let patch = json!({ "metadata": { "annotations": { names::LIST_REQUESTED_AT: asked } } });
        self.stores
            .patch(&self.name, &PatchParams::default(), &Patch::Merge(patch))
            .await?;
        self.listed_after(before).await
    }

    async fn end(self) -> Result<()> {
        self.stores.delete(&self.name, &DeleteParams::default()).await?;
        Ok(())
    }
}
