//! Runs every operation that creates a PVC beside the files of applications, and checks what became of those files.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Result, ensure};
use futures::future::{join_all, try_join_all};
use holdfast_api::names;
use holdfast_e2e::scenario::{POLICY, remove_namespace};
use holdfast_e2e::{Lab, Poll, Scenario, TIMEOUT, until};
use k8s_openapi::api::core::v1::PersistentVolume;
use kube::ResourceExt as _;

use super::operations::{Kind, Operation, deploy};
use super::storage::{Class, Provisioner, Reclaim, Storage, Template, claim_name, is_retained};

/// The files of an application's PVC.
struct Live {
    directory: PathBuf,
    files: BTreeSet<String>,
}

/// A namespace in which each kind of operation has a class of its own, so that a loss shows which one caused it.
pub struct Case {
    storage: Storage,
    template: Template,
    reclaim: Reclaim,
    kinds: Vec<Kind>,
    /// In the order of `kinds`, as are the classes.
    live: Vec<Live>,
    faults: BTreeSet<String>,
}

impl Case {
    /// Runs the operations concurrently, and fails with all faults that they show.
    pub async fn run(provisioner: Provisioner, template: Template, reclaim: Reclaim) -> Result<()> {
        let lab = Lab::for_test().await?;
        let name = format!("{template:?}-{reclaim:?}").to_lowercase();
        let scenario = Scenario::with_repository(&lab, &name, None).await?;

        let mut kinds = Kind::ALL.to_vec();
        if provisioner == Provisioner::Opaque && !has_own_directories(template) {
            // A copy has the application's files wherever it is, so only its location could give it away.
            kinds.retain(|kind| *kind != Kind::Copy);
        }
        let names: Vec<_> = kinds.iter().map(|kind| kind.name()).collect();
        let mut this = Self {
            storage: Storage::start(&scenario, provisioner, template, reclaim, &names).await?,
            template,
            reclaim,
            kinds,
            live: Vec::new(),
            faults: BTreeSet::new(),
        };

        let applications = try_join_all(this.classes().map(|(kind, class)| this.install(kind, class)));
        this.live = tokio::try_join!(applications, scenario.back_up(POLICY, POLICY))?.0;
        // A recovery is incomplete if a PVC gets its first backup meanwhile.
        for is_recovery in [false, true] {
            let batch = this
                .classes()
                .filter(|(kind, _)| (*kind == Kind::Recovery) == is_recovery);
            let faults = join_all(batch.map(|(kind, class)| this.operate(kind, class))).await;
            this.faults.extend(faults.into_iter().flatten());
        }

        // An operation that waits keeps its PVCs.
        scenario
            .kubectl("delete kopiarestore,cronjob --all --timeout=5m")
            .await?;
        until("the temporary PVCs to be deleted", TIMEOUT, || async {
            let pvcs = this.storage.pvcs().await?;
            let temporary = pvcs
                .iter()
                .map(|pvc| pvc.name_any())
                .find(|name| is_temporary(name));
            Ok(temporary.map_or(Poll::Ready(()), Poll::Pending))
        })
        .await
        .unwrap_or_else(|error| _ = this.faults.insert(format!("{error:#}")));
        this.storage.await_reclaim().await?;
        this.end().await
    }

    /// Deletes the namespace, which releases the caches and the restored volumes too.
    async fn end(mut self) -> Result<()> {
        self.inspect().await?;
        let storage = &self.storage;
        try_join_all(
            self.kinds
                .iter()
                .map(async |kind| storage.retain(&format!("app-{}", kind.name())).await),
        )
        .await?;
        remove_namespace(&storage.scenario.lab, &storage.scenario.namespace).await?;
        self.inspect().await?;

        let case = format!(
            "{:?}, {:?}, {:?}",
            self.storage.provisioner, self.template, self.reclaim
        );
        let faults: Vec<_> = self
            .faults
            .iter()
            .map(|fault| format!("{case}, {fault}"))
            .collect();
        self.storage.end().await?;
        ensure!(faults.is_empty(), "{}", faults.join("\n"));
        Ok(())
    }

    fn classes(&self) -> impl Iterator<Item = (Kind, &Class)> {
        self.kinds.iter().copied().zip(&self.storage.classes)
    }

    async fn install(&self, kind: Kind, class: &Class) -> Result<Live> {
        let storage = &self.storage;
        let mut directory = storage
            .create_with_files(class, storage.pvc(class, &kind.name()))
            .await?;
        if kind == Kind::Test {
            deploy(&storage.scenario, "app-test").await?;
        }

        // The parent must get no files either. But a driver unpacks a copy before Holdfast can see the volume, and the
        // recovered application has a directory there.
        if self.template == Template::Nested && ![Kind::Copy, Kind::Recovery].contains(&kind) {
            directory = class.root.join(&storage.scenario.namespace);
        }
        Ok(Live {
            files: self.files(&directory)?,
            directory,
        })
    }

    /// The kubelet applies a pod's `fsGroup` when it mounts a volume, which only a known template lets Holdfast prevent
    /// (`docs/design/movers.md#shared-directories`).
    fn files(&self, directory: &Path) -> Result<BTreeSet<String>> {
        files(
            directory,
            self.storage.is_local_path() || has_own_directories(self.template),
        )
    }

    /// The words with which Holdfast must refuse to use a volume of the class.
    fn refusal(&self, kind: Kind) -> Option<&'static str> {
        match (self.storage.is_local_path(), has_own_directories(self.template)) {
            (true, _) if kind == Kind::Copy => Some("copyMethod: Direct"),
            (_, true) => None,
            (true, false) => Some("pathPattern"),
            (false, false) if [Kind::Restore, Kind::Populator].contains(&kind) => Some("VolumeShared"),
            // The plugin prints no reason, and all failed backups have the same one.
            (false, false) => Some("a directory with other data"),
        }
    }

    /// Runs an operation, and returns its fault if it has one.
    async fn operate(&self, kind: Kind, class: &Class) -> Option<String> {
        let refusal = self.refusal(kind);
        let operation = Operation {
            storage: &self.storage,
            class,
            kind,
            refusal,
        };
        let result = Box::pin(operation.run())
            .await
            .map_err(|error| format!("{error:#}"));
        println!("{}: {result:?}", class.name);

        // A backup does without its cache.
        let is_cache = [Kind::PersistentCache, Kind::EphemeralCache].contains(&kind);
        match (result, if is_cache { None } else { refusal }) {
            (Ok(()), None) => None,
            (Ok(()), Some(words)) => Some(format!("{kind:?}: succeeded, instead of reporting {words}")),
            (Err(error), Some(words)) if error.contains(words) => None,
            (Err(error), _) => Some(format!("{kind:?}: {error}")),
        }
    }

    /// Records what is wrong with the files and the volumes, once the provisioner is idle.
    async fn inspect(&mut self) -> Result<()> {
        let all = self.storage.settled_volumes().await?;
        let mut faults = Vec::new();
        for ((kind, class), live) in self.classes().zip(&self.live) {
            let now = self.files(&live.directory)?;
            if now.is_empty() {
                faults.push(format!("{kind:?}: the application's files were erased"));
            } else if now != live.files {
                let changes: Vec<_> = now.symmetric_difference(&live.files).take(6).collect();
                faults.push(format!(
                    "{kind:?}: the application's files were changed: {changes:?}"
                ));
            }

            let volumes: Vec<_> = all.iter().filter(|volume| class.has(volume)).collect();
            let found = if has_own_directories(self.template) {
                self.leaks(class, &volumes)?
            } else {
                self.dangers(&volumes)
            };
            faults.extend(found.iter().map(|fault| format!("{kind:?}: {fault}")));
        }
        self.faults.extend(faults);
        Ok(())
    }

    /// The volumes of temporary PVCs that remain, and the directories that have no volume.
    fn leaks(&self, class: &Class, volumes: &[&PersistentVolume]) -> Result<Vec<String>> {
        let mut leaks = Vec::new();
        let mut directories = BTreeSet::new();
        for volume in volumes {
            let pvc = claim_name(volume);
            // The scenario retains the volumes of the applications, and that of a cache whose directory must outlive it.
            let may_remain = pvc == format!("app-{}", class.root.file_name().unwrap_or_default().display())
                || (self.template == Template::Named && pvc.starts_with(names::CACHE_PREFIX))
                || (self.reclaim == Reclaim::Retain && !is_temporary(&pvc));
            if is_retained(volume) && !may_remain {
                leaks.push(format!("the volume of PVC {pvc} is retained"));
            }
            directories.insert(self.storage.directory_of(class, volume)?);
        }

        let mut parent = class.root.clone();
        if self.template == Template::Named {
            parent.push(&self.storage.scenario.namespace);
        }
        for entry in fs::read_dir(parent)? {
            let path = entry?.path();
            if !directories.contains(&path) {
                leaks.push(format!("{} has no volume", path.display()));
            }
        }
        Ok(leaks)
    }

    /// The volumes of Holdfast's PVCs that should not exist, or that the provisioner may still delete.
    fn dangers(&self, volumes: &[&PersistentVolume]) -> Vec<String> {
        let is_dangerous = |volume: &&&PersistentVolume| {
            !claim_name(volume).starts_with("app-") && (self.storage.is_local_path() || !is_retained(volume))
        };
        let describe = |volume: &&PersistentVolume| {
            format!(
                "PVC {} has a volume on the application's files",
                claim_name(volume)
            )
        };
        volumes.iter().filter(is_dangerous).map(describe).collect()
    }
}

fn has_own_directories(template: Template) -> bool {
    match template {
        Template::Default | Template::Named => true,
        Template::Shared | Template::Nested => false,
    }
}

/// Whether a PVC exists only while its operation runs.
fn is_temporary(pvc: &str) -> bool {
    pvc.starts_with(names::STAGE_PREFIX)
        || pvc.starts_with(names::PRIME_PREFIX)
        || pvc.ends_with(names::TEST_COPY_SUFFIX)
}

/// The path, owner and length of everything below a directory, with the start of each file. Empty if it is gone.
fn files(root: &Path, with_permissions: bool) -> Result<BTreeSet<String>> {
    let mut found = BTreeSet::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for entry in fs::read_dir(directory).into_iter().flatten() {
            let path = entry?.path();
            let metadata = path.symlink_metadata()?;
            let mut text = Vec::new();
            if metadata.is_dir() {
                directories.push(path.clone());
            } else {
                text = fs::read(&path)?;
            }
            let name = path.strip_prefix(root)?.display();
            let user = metadata.uid();
            let permissions = with_permissions.then(|| format!("{} {:o}", metadata.gid(), metadata.mode()));
            let start = text[..text.len().min(40)].escape_ascii();
            found.insert(format!("{name} {user} {permissions:?} {} {start}", text.len()));
        }
    }
    Ok(found)
}
