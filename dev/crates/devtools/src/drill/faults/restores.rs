//! Interrupts a rollback and a restore into a new PVC on each engine, and checks that all four finish without any help.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Read as _};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::thread;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_core::reasons::Reason;
use holdfast_e2e::lab::TOOLS_IMAGE;
use holdfast_e2e::objects;
use k8s_openapi::api::policy::v1::Eviction;
use kube::api::ObjectMeta;

use super::Environment;
use super::workload::{ACTIVE, APP, restore_into_new_pvc};
use crate::drill::{condition, eventually, items, name, s3};
use crate::progress::print_line;
use crate::s3_proxy::{LARGE_BYTES, Mode};
use crate::sh;

/// Every other file is large enough for the proxy to stall its download.
const FILES: u64 = 100;
/// A rollback and a restore into a new PVC for each engine.
const RESTORES: usize = 2 * ACTIVE.len();

/// What ends the first attempt of each restore.
#[derive(Clone, Copy)]
pub enum Interruption {
    Outage,
    Eviction,
}

/// A namespace with an application for each engine. The application's objects, and its backup, are named after the engine.
pub struct Applications<'a> {
    env: &'a Environment<'a>,
    pub namespace: String,
    /// The files that both backups hold.
    backed_up: PathBuf,
}

impl<'a> Applications<'a> {
    /// Starts the applications and backs them up.
    pub fn create(env: &'a Environment<'a>) -> Result<Self> {
        let namespace = format!("restores-{}", jiff::Timestamp::now().as_second());
        let mut manifests = vec![
            objects::namespace(&namespace, "faults"),
            s3::secret(&namespace, APP),
        ];
        for engine in ACTIVE {
            manifests.extend([
                env.repository(&namespace, engine, &format!("{namespace}-{engine}"))?,
                objects::pvc(&namespace, engine),
                objects::idle_deployment(&namespace, engine, TOOLS_IMAGE, engine),
                objects::policy(&namespace, engine, engine, engine, None),
            ]);
        }
        env.site.apply(&manifests)?;
        let applications = Self {
            env,
            backed_up: env.context.scratch.path().join(&namespace),
            namespace,
        };
        fs::create_dir(&applications.backed_up)?;
        for number in 0..FILES {
            let mut random =
                File::open("/dev/urandom")?.take(if number % 2 == 0 { 1_000 } else { 2 * LARGE_BYTES });
            io::copy(
                &mut random,
                &mut File::create(applications.backed_up.join(number.to_string()))?,
            )?;
        }
        for engine in ACTIVE {
            applications.wait_until_running(engine)?;
            let volume = env.volume(&applications.namespace, engine)?;
            let user = u32::try_from(objects::user_of(&[engine.to_owned()]))?;
            for file in fs::read_dir(&applications.backed_up)? {
                let file = file?;
                let copy = volume.join(file.file_name());
                fs::copy(file.path(), &copy)?;
                chown(copy, Some(user), Some(user))?;
            }
            env.site.back_up(&applications.namespace, engine, engine)?;
        }
        Ok(applications)
    }

    /// Changes the applications' files, starts the restores, interrupts them once they write, and checks their results.
    pub fn interrupt_restores(&self, interruption: Interruption) -> Result<()> {
        let Environment { site, proxy, .. } = self.env;
        let mut volumes = Vec::new();
        for engine in ACTIVE {
            let volume = self.env.volume(&self.namespace, engine)?;
            damage(&volume)?;
            volumes.push((format!("{}-{engine}", self.namespace), volume));
        }
        // The checks of a rollback also download data, so a bucket stalls only once its rollback writes.
        proxy.stall_large_downloads(move |bucket| {
            volumes
                .iter()
                .any(|(volume_bucket, volume)| volume_bucket == bucket && is_partly_restored(volume))
        });
        let (plugin, kubeconfig) = (&self.env.plugin, &site.running.kubeconfig());
        let namespace = &self.namespace;
        let written = thread::scope(|scope| {
            let rollbacks = ACTIVE.map(|engine| {
                scope.spawn(move || {
                    let arguments =
                        format!("rollback snapshot/{engine} --yes --timeout=15m --namespace={namespace}");
                    let mut command = sh::cmd(plugin, arguments.split(' '));
                    sh::run("roll back", command.env("KUBECONFIG", kubeconfig))
                })
            });
            let written = self.interrupt(interruption);
            proxy.set(Mode::Healthy);
            for rollback in rollbacks {
                print_line(rollback.join().ok().context("a thread panicked")??);
            }
            written
        })?;
        self.check(&written)
    }

    /// Starts the restores into new PVCs, and returns the volumes that all restores were writing.
    fn interrupt(&self, interruption: Interruption) -> Result<BTreeSet<PathBuf>> {
        for engine in ACTIVE {
            let volume = self.env.volume(&self.namespace, engine)?;
            eventually("the rollback is writing", || {
                ensure!(is_partly_restored(&volume), "PVC {engine} is unchanged");
                Ok(())
            })?;
        }
        self.env
            .site
            .apply(&ACTIVE.map(|engine| restore_into_new_pvc(&self.namespace, engine)))?;
        let written = eventually("all restores are writing", || {
            let mut volumes = BTreeSet::new();
            for pvc in self.names("pvc")? {
                let volume = self.env.volume(&self.namespace, &pvc).ok();
                volumes.extend(volume.filter(|volume| is_partly_restored(volume)));
            }
            ensure!(volumes.len() == RESTORES, "only {volumes:?} are partly restored");
            Ok(volumes)
        })?;
        match interruption {
            Interruption::Outage => self.cause_outage()?,
            Interruption::Eviction => self.evict()?,
        }
        Ok(written)
    }

    /// Lasts until each Job has stopped waiting for the storage, which takes about three minutes.
    fn cause_outage(&self) -> Result<()> {
        self.env.proxy.set(Mode::Unavailable);
        let mut waiting = BTreeSet::new();
        eventually("every Restore has reported the outage", || {
            for restore in items(&self.env.site.get(&self.namespace, "kopiarestore")?["items"]) {
                if condition(&restore["status"], "Ready")["reason"] == Reason::BackendUnreachable.as_str() {
                    waiting.insert(name(restore).to_owned());
                }
            }
            ensure!(waiting.len() == RESTORES, "only {waiting:?} have");
            Ok(())
        })
    }

    fn evict(&self) -> Result<()> {
        let Self { env, namespace, .. } = self;
        let mut pods = env.movers(namespace)?;
        pods.retain(|pod| pod["metadata"]["labels"][names::OP_LABEL] == names::OP_RESTORE);
        ensure!(pods.len() == RESTORES, "{} restore pods are running", pods.len());
        for pod in pods.iter().map(name) {
            let eviction = Eviction {
                metadata: ObjectMeta {
                    name: Some(pod.to_owned()),
                    ..ObjectMeta::default()
                },
                delete_options: None,
            };
            let file = tempfile::NamedTempFile::new()?;
            serde_json::to_writer(&file, &eviction)?;
            let path = format!("--raw=/api/v1/namespaces/{namespace}/pods/{pod}/eviction");
            env.site.kubectl(
                namespace,
                &["create", &path, "-f", &file.path().to_string_lossy()],
            )?;
        }
        eventually("the evicted pods are gone", || {
            let left = self.names("pods")?;
            ensure!(
                !pods.iter().any(|pod| left.iter().any(|left| left == name(pod))),
                "found {left:?}"
            );
            Ok(())
        })
    }

    /// Checks that each restore has finished on one of the volumes that were `written`, and removes the new PVCs.
    fn check(&self, written: &BTreeSet<PathBuf>) -> Result<()> {
        let Self { env, namespace, .. } = self;
        for engine in ACTIVE {
            let new = format!("from-{engine}");
            env.site
                .wait_phase(namespace, &format!("kopiarestore/{new}"), "Completed")?;
            self.wait_until_running(engine)?;
            for pvc in [engine, &new] {
                let volume = env.volume(namespace, pvc)?;
                ensure!(
                    written.contains(&volume),
                    "the restore of PVC {pvc} started again on another volume"
                );
                sh::run(
                    &format!("compare PVC {pvc} with the backup"),
                    sh::cmd("diff", ["-rq"]).args([&self.backed_up, &volume]),
                )?;
            }
            env.site
                .kubectl(namespace, &["delete", "kopiarestore,pvc", &new, "--timeout=5m"])?;
        }
        Ok(())
    }

    fn wait_until_running(&self, engine: &str) -> Result<()> {
        let deployment = format!("deployment/{engine}");
        let is_running = |status: &serde_json::Value| status["readyReplicas"] == 1;
        self.env
            .site
            .wait(&self.namespace, &deployment, "is running", is_running)
            .map(drop)
    }

    fn names(&self, kind: &str) -> Result<Vec<String>> {
        let list = self.env.site.get(&self.namespace, kind)?;
        Ok(items(&list["items"])
            .iter()
            .map(|object| name(object).to_owned())
            .collect())
    }
}

/// Overwrites half of the files with zeros but keeps their sizes and times, and renames one. A rollback skips the others.
fn damage(volume: &Path) -> Result<()> {
    for number in 0..FILES / 2 {
        let path = volume.join(number.to_string());
        let before = path.metadata()?;
        fs::write(&path, vec![0; usize::try_from(before.len())?])?;
        File::open(path)?.set_modified(before.modified()?)?;
    }
    Ok(fs::rename(volume.join("0"), volume.join("renamed"))?)
}

fn is_partly_restored(volume: &Path) -> bool {
    let mut entries = fs::read_dir(volume).into_iter().flatten().flatten();
    entries.any(|entry| {
        entry
            .file_name()
            .to_string_lossy()
            .starts_with(".holdfast-restore-")
    })
}
