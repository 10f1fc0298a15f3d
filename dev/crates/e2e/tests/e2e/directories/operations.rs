//! The operations in which Holdfast creates a PVC, as a user starts them. Each fails with the words that the user sees.

use std::fs;
use std::path::PathBuf;

use anyhow::{Context as _, Result, anyhow, bail, ensure};
use holdfast_api::{Restore, Snapshot, conditions, names};
use holdfast_e2e::restores::restore;
use holdfast_e2e::scenario::{POLICY, REPOSITORY, describe_condition};
use holdfast_e2e::{Poll, Scenario, TIMEOUT, objects, until};
use kube::api::{Api, ApiResource, DynamicObject};
use kube::{Resource, ResourceExt as _};
use serde_json::{Value, json};

use super::storage::{Class, Storage, Template, claim_name, page};

pub const RECOVER: &str = "restore --all --yes --timeout 5m";

/// A kind of PVC that Holdfast creates.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// The copy of a volume that a backup reads.
    Copy,
    /// A restore into a new PVC.
    Restore,
    Populator,
    /// `restore --all`.
    Recovery,
    /// The copy on which a restore test runs.
    Test,
    /// The volume of a deep verification.
    Scratch,
    PersistentCache,
    EphemeralCache,
}

impl Kind {
    pub const ALL: [Self; 8] = [
        Self::Copy,
        Self::Restore,
        Self::Populator,
        Self::Recovery,
        Self::Test,
        Self::Scratch,
        Self::PersistentCache,
        Self::EphemeralCache,
    ];

    pub fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

/// Runs the plugin in the scenario's namespace. The result or the error has all its output.
pub async fn plugin(scenario: &Scenario, arguments: &str) -> Result<String> {
    let plugin = crate::cli::plugin()?;
    let line = format!(
        "'{}' {arguments} -n {} 2>&1 </dev/null",
        plugin.display(),
        scenario.namespace
    );
    scenario.shell(&line).await
}

/// Starts the Deployment `wiki` on a PVC.
pub async fn deploy(scenario: &Scenario, pvc: &str) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    lab.create(objects::idle_deployment(namespace, "wiki", &lab.tools_image, pvc))
        .await?;
    scenario
        .kubectl("rollout status deployment/wiki --timeout=5m")
        .await
        .map(drop)
}

/// Backs up a PVC with a new policy that has the fields of `spec`. The policy and the Snapshot are both called `name`.
pub async fn start_backup(scenario: &Scenario, name: &str, pvc: &str, spec: Value) -> Result<()> {
    let Scenario { lab, namespace } = scenario;
    let mut policy = objects::policy(namespace, name, REPOSITORY, pvc, None);
    for (field, value) in spec.as_object().into_iter().flatten() {
        policy["spec"][field] = value.clone();
    }
    lab.create(policy).await?;
    lab.create(objects::snapshot(namespace, name, name)).await?;
    Ok(())
}

/// One operation in a class of its own, in which an application has the PVC `app-KIND`.
pub struct Operation<'a> {
    pub storage: &'a Storage,
    pub class: &'a Class,
    pub kind: Kind,
    /// The words with which Holdfast should refuse. An operation that waits with these words has ended.
    pub refusal: Option<&'static str>,
}

impl Operation<'_> {
    /// Restores and verifications use the backup of [`POLICY`].
    pub async fn run(&self) -> Result<()> {
        match self.kind {
            Kind::Copy => self.back_up_a_copy().await,
            Kind::Restore => self.restore_into_a_new_pvc().await,
            Kind::Populator => self.populate().await,
            Kind::Recovery => self.recover().await,
            Kind::Test => self.test_restores().await,
            Kind::Scratch => self.verify().await,
            Kind::PersistentCache => self.back_up_with_a_cache("Persistent").await,
            Kind::EphemeralCache => self.back_up_with_a_cache("Ephemeral").await,
        }
    }

    fn scenario(&self) -> &Scenario {
        &self.storage.scenario
    }

    fn live_pvc(&self) -> String {
        format!("app-{}", self.kind.name())
    }

    /// Waits until the operation's Snapshot or Restore has ended, or has the refusal.
    async fn outcome<K: Resource<DynamicType = ()>>(&self) -> Result<()> {
        let Scenario { lab, namespace } = self.scenario();
        let api = Api::<DynamicObject>::namespaced_with(
            lab.client.clone(),
            namespace,
            &ApiResource::erase::<K>(&()),
        );
        let name = self.kind.name();

        until(&format!("{} {name} to end", K::kind(&())), TIMEOUT, || async {
            let status = api.get(&name).await?.data["status"].take();
            let conditions: Vec<_> = serde_json::from_value(status["conditions"].clone())?;
            let ready = describe_condition(&conditions, conditions::READY);
            let is_refused = self.refusal.is_some_and(|words| ready.contains(words));
            Ok(match status["phase"].as_str() {
                Some("Succeeded" | "Completed") => Poll::Ready(Ok(())),
                phase if phase == Some("Failed") || is_refused => Poll::Ready(Err(anyhow!(ready))),
                Some(_) | None => Poll::Pending(ready),
            })
        })
        .await?
    }

    async fn back_up_a_copy(&self) -> Result<()> {
        let method = if self.storage.is_local_path() {
            "Clone"
        } else {
            "Snapshot"
        };
        let spec = json!({ "copyMethod": method });
        start_backup(self.scenario(), &self.kind.name(), &self.live_pvc(), spec).await?;
        self.outcome::<Snapshot>().await
    }

    async fn restore_to(&self, target: Value, pvc: &str) -> Result<()> {
        let Scenario { lab, namespace } = self.scenario();
        let source = json!({ "snapshotRef": { "name": POLICY } });
        lab.create(restore(namespace, &self.kind.name(), source, target))
            .await?;
        self.outcome::<Restore>().await?;

        let directory = self.storage.directory(self.class, pvc).await?;
        ensure!(
            directory.join("notes/1.txt").exists(),
            "{directory:?} lacks the restored files"
        );
        Ok(())
    }

    async fn restore_into_a_new_pvc(&self) -> Result<()> {
        let pvc = json!({ "name": "restored", "storageClassName": self.class.name });
        self.restore_to(json!({ "pvc": pvc }), "restored").await
    }

    /// The PVC has the fields of the GitOps guide.
    async fn populate(&self) -> Result<()> {
        let mut pvc = self.storage.pvc(self.class, "populated");
        pvc["spec"]["dataSourceRef"] =
            json!({ "apiGroup": names::GROUP, "kind": "Restore", "name": self.kind.name() });
        pvc["spec"]["selector"] = json!({ "matchLabels": { "holdfast": "none" } });
        self.scenario().lab.create(pvc).await?;
        self.restore_to(json!({ "populator": {} }), "app-populated").await
    }

    /// A second application loses its PVC, its volume and its files.
    async fn recover(&self) -> Result<()> {
        let Self { storage, class, .. } = self;
        let scenario = self.scenario();
        let directory = storage
            .create_with_files(class, storage.pvc(class, "lost"))
            .await?;
        start_backup(scenario, "lost", "app-lost", json!({})).await?;
        scenario.succeeded("lost").await?;
        let volume = storage.retain("app-lost").await?;
        scenario
            .kubectl(&format!("delete pvc/app-lost pv/{volume} --timeout=5m"))
            .await?;
        fs::remove_dir_all(if class.template == Template::Shared {
            directory.join("app-lost")
        } else {
            directory
        })?;

        let recovery = plugin(scenario, RECOVER).await;
        if let Err(refusal) = &recovery
            && self
                .refusal
                .is_some_and(|words| refusal.to_string().contains(words))
            && let Err(failure) = self.follow_steps(&refusal.to_string()).await
        {
            // Not in the error, whose refusal would count as the expected result.
            println!("{refusal}\n{failure:#}");
            bail!("the printed steps do not recover the PVC, as the output above shows");
        }
        recovery?;
        page(&storage.directory(class, "app-lost").await?, "app-lost").map(drop)
    }

    /// Takes one of the two ways out that a refused recovery offers.
    async fn follow_steps(&self, refusal: &str) -> Result<()> {
        let scenario = self.scenario();
        let refusal = refusal.split_whitespace().collect::<Vec<_>>().join(" ");
        ensure!(
            refusal.contains("--storage-class") && refusal.contains("your own manifest"),
            "no steps"
        );
        ensure!(!refusal.contains("--size"), "a larger PVC would not help");

        if self.class.template == Template::Shared {
            plugin(scenario, &format!("{RECOVER} --storage-class holdfast-hostpath")).await?;
        } else {
            scenario.lab.create(self.storage.pvc(self.class, "lost")).await?;
            self.storage.volume("app-lost").await?;
            plugin(
                scenario,
                &format!("{RECOVER} --original-gone --overwrite-pvc app-lost"),
            )
            .await?;
        }
        page(&self.storage.directory(self.class, "app-lost").await?, "app-lost").map(drop)
    }

    async fn test_restores(&self) -> Result<()> {
        let pvc = self.live_pvc();
        let test = format!("--test 'grep {pvc} /volumes/{pvc}/{pvc}/page'");
        // The test driver's snapshots are the subject of `Kind::Copy`.
        let method = if self.storage.is_local_path() {
            ""
        } else {
            "--copy-method direct"
        };
        let protect = format!("protect deployment/wiki --schedule @yearly --timeout 5m {method} {test}");
        let output = plugin(self.scenario(), &protect).await?;
        ensure!(output.contains("wiki-restore-test passed"), "{output}");
        Ok(())
    }

    async fn verify(&self) -> Result<()> {
        let deep = json!({ "capacity": "1Gi", "storageClassName": self.class.name });
        let patch = json!({ "spec": { "verification": { "deep": deep } } });
        self.scenario()
            .kubectl(&format!("patch kopiasp/{POLICY} --type=merge -p '{patch}'"))
            .await?;
        let output = plugin(self.scenario(), &format!("verify {POLICY} --timeout 5m")).await?;
        ensure!(output.contains("deep check passed"), "{output}");
        Ok(())
    }

    async fn back_up_with_a_cache(&self, mode: &str) -> Result<()> {
        let scenario = self.scenario();
        let name = self.kind.name();
        let spec = json!({ "mover": { "cache": { "mode": mode, "storageClassName": self.class.name } } });
        start_backup(scenario, &name, &self.live_pvc(), spec).await?;
        scenario.succeeded(&name).await?;
        if self.kind == Kind::EphemeralCache || self.refusal.is_some() {
            return Ok(());
        }

        let (pvc, directory) = self.cache().await?;
        if self.class.template == Template::Named {
            // The next cache PVC has the same name, and finds the files of this one.
            self.storage.retain(&pvc).await?;
            scenario
                .kubectl(&format!("delete pvc/{pvc} --timeout=5m"))
                .await?;
            scenario.back_up("second", &name).await?;
            ensure!(
                self.cache().await? == (pvc, directory),
                "the second backup has another cache"
            );
        }
        Ok(())
    }

    /// The name and the directory of the persistent cache, which must have files.
    async fn cache(&self) -> Result<(String, PathBuf)> {
        let pvcs = self.storage.pvcs().await?;
        let volumes = self.storage.volumes().await?;
        let mut claims = volumes
            .iter()
            .filter(|volume| self.class.has(volume))
            .map(claim_name);
        let pvc = claims.find(|name| {
            name.starts_with(names::CACHE_PREFIX) && pvcs.iter().any(|pvc| pvc.name_any() == *name)
        });
        let pvc = pvc.context("the backup has no cache PVC")?;

        let directory = self.storage.directory(self.class, &pvc).await?;
        ensure!(fs::read_dir(&directory)?.next().is_some(), "the cache is empty");
        Ok((pvc, directory))
    }
}
