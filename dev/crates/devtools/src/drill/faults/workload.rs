//! The backups, restores and approved mass deletion (wave) that are running when a fault is injected.
//!
//! A Restic and a Kopia repository swap roles in each round: one receives backups, while the other deletes the
//! backups of the round before. Kopia cannot do both at once. A third repository has a wave that is never approved.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::chown;

use anyhow::{Result, ensure};
use holdfast_api::names;
use holdfast_e2e::objects;
use serde_json::{Value, json};

use super::Environment;
use super::repository::{KOPIA, only_file};
use crate::drill::{condition, eventually, items, name, s3, text};
use crate::progress::print_line;
use crate::s3_proxy::Mode;

pub const ACTIVE: [&str; 2] = ["restic", KOPIA];
pub const HELD: &str = "held";
pub const REPOSITORIES: [&str; 3] = [ACTIVE[0], ACTIVE[1], HELD];
/// The name of the source PVC, the Secret and the ResourceQuota.
pub const APP: &str = "app";
/// The owner of the source file. The namespace admits no root pods, so Holdfast would refuse to restore a file of root.
const APP_USER: u32 = 1000;
/// The deletion threshold, and the number of backups per round.
pub const WAVE: usize = 2;

/// A Snapshot that the drill created and whose deletion it has not approved.
pub struct Backup {
    pub repository: &'static str,
    /// The source's only file, of 1 MiB.
    pub content: Vec<u8>,
}

pub struct Workload<'a> {
    pub env: &'a Environment<'a>,
    pub namespace: String,
    pub backups: BTreeMap<String, Backup>,
    /// Every snapshot ID that was ever recorded or listed.
    pub seen: BTreeSet<String>,
    /// The snapshot IDs whose deletion the drill approved.
    pub approved: BTreeSet<String>,
    /// One Snapshot per engine that is restored in every round.
    permanent: Vec<String>,
    rounds: usize,
    created: usize,
}

/// The objects of one round.
pub struct Round {
    backups: Vec<String>,
    wave: Vec<String>,
}

pub fn snapshot_id(status: &Value) -> &str {
    text(&status["snapshot"]["kopiaSnapshotID"])
}

impl<'a> Workload<'a> {
    /// Creates a namespace with the repositories, their first backups and the unapproved wave.
    pub fn create(env: &'a Environment<'a>) -> Result<Self> {
        let namespace = format!("faults-{}", jiff::Timestamp::now().as_second());
        env.site.apply(&manifests(env, &namespace)?)?;
        let mut workload = Self {
            env,
            namespace,
            backups: BTreeMap::new(),
            seen: BTreeSet::new(),
            approved: BTreeSet::new(),
            permanent: Vec::new(),
            rounds: 0,
            created: 0,
        };
        env.site
            .wait_phase(&workload.namespace, &format!("pvc/{APP}"), "Bound")?;
        let first = workload.start_backups(&[&ACTIVE[..], &[HELD; WAVE]].concat())?;
        workload.finish_backups(&first, false)?;
        let (permanent, held) = first.split_at(ACTIVE.len());
        workload.permanent = permanent.to_vec();
        workload.delete_until_held(held)?;
        Ok(workload)
    }

    pub fn list(&self, kinds: &str) -> Result<Vec<Value>> {
        Ok(items(&self.env.site.get(&self.namespace, kinds)?["items"]).to_vec())
    }

    /// The running pods of backup, restore and delete Jobs.
    pub fn movers(&self) -> Result<Vec<Value>> {
        self.env.movers(&self.namespace)
    }

    /// Starts a round and returns once all its Jobs are running. They cannot finish until the proxy's mode changes.
    pub fn start_round(&mut self) -> Result<Round> {
        let writing = ACTIVE[self.rounds % 2];
        let deleting = ACTIVE[(self.rounds + 1) % 2];
        self.rounds += 1;
        print_line(format!(
            "backing up to {writing}, deleting from {deleting}, restoring from both"
        ));
        let wave = self.prepare_wave(deleting)?;
        let ids = self.delete_until_held(&wave)?;
        let Environment { site, proxy, .. } = self.env;
        proxy.set(Mode::Stalled);
        self.start_restores(&self.permanent)?;
        let backups = self.start_backups(&[writing; WAVE])?;
        site.request(
            &self.namespace,
            &format!("kopiarepo/{deleting}"),
            names::ALLOW_MASS_DELETION,
        )?;
        self.approved.extend(ids);
        self.backups.retain(|name, _| !wave.contains(name));
        eventually("backups, restores and the deletion are in flight", || {
            let pods = self.movers()?;
            let stalled = proxy.affected();
            let running: Vec<&str> = pods.iter().map(name).collect();
            let has = |bucket: &str, write| {
                stalled
                    .iter()
                    .any(|r| r.bucket == bucket && r.is_write() == write)
            };
            ensure!(
                running.len() == WAVE + ACTIVE.len() + 1
                    && has(deleting, true)
                    && ACTIVE.iter().all(|bucket| has(bucket, false)),
                "running pods: {running:?}; stalled requests: {stalled:?}"
            );
            Ok(())
        })?;
        Ok(Round { backups, wave })
    }

    /// Waits until the round's operations have ended without any help.
    pub fn finish_round(&mut self, round: &Round, backups_may_fail: bool) -> Result<()> {
        let backups = self.finish_backups(&round.backups, backups_may_fail);
        let restores = self.finish_restores(&self.permanent);
        let wave = eventually("the approved Snapshots are deleted", || {
            let mut left = self.list("kopiasnap")?;
            left.retain(|snapshot| round.wave.iter().any(|member| member == name(snapshot)));
            ensure!(
                left.is_empty(),
                "{} has the status {}",
                name(&left[0]),
                left[0]["status"]
            );
            Ok(())
        });
        backups.and(restores).and(wave)
    }

    /// Returns the Snapshots to delete, after taking more backups if they would not reach the threshold.
    fn prepare_wave(&mut self, repository: &'static str) -> Result<Vec<String>> {
        let mut wave: Vec<String> = self.backups.keys().cloned().collect();
        wave.retain(|name| self.backups[name].repository == repository && !self.permanent.contains(name));
        if wave.len() < WAVE {
            wave.extend(self.start_backups(&[repository; WAVE][wave.len()..])?);
            self.finish_backups(&wave, false)?;
        }
        Ok(wave)
    }

    /// Deletes the Snapshots, waits for the hold and returns their snapshot IDs.
    fn delete_until_held(&self, snapshots: &[String]) -> Result<Vec<String>> {
        let mut args = vec!["delete", "--wait=false", "kopiasnap"];
        args.extend(snapshots.iter().map(String::as_str));
        self.env.site.kubectl(&self.namespace, &args)?;
        let held = |name: &String| {
            let status =
                self.env
                    .site
                    .wait(&self.namespace, &format!("kopiasnap/{name}"), "is held", is_held)?;
            Ok(snapshot_id(&status).to_owned())
        };
        snapshots.iter().map(held).collect()
    }

    /// Writes new source data and creates one Snapshot per entry.
    pub fn start_backups(&mut self, repositories: &[&'static str]) -> Result<Vec<String>> {
        let planned = self.plan_backups(repositories)?;
        let snapshots: Vec<_> = planned
            .iter()
            .map(|(name, policy)| objects::snapshot(&self.namespace, name, policy))
            .collect();
        self.env.site.apply(&snapshots)?;
        Ok(planned.into_iter().map(|(name, _)| name).collect())
    }

    /// Writes new source data, and returns for each entry the name and policy of a Snapshot that the caller must create.
    pub fn plan_backups(&mut self, repositories: &[&'static str]) -> Result<Vec<(String, String)>> {
        let mut content = vec![0; 1 << 20];
        File::open("/dev/urandom")?.read_exact(&mut content)?;
        let file = self.env.volume(&self.namespace, APP)?.join("file");
        fs::write(&file, &content)?;
        chown(&file, Some(APP_USER), Some(APP_USER))?;
        let mut snapshots = Vec::new();
        for &repository in repositories {
            self.created += 1;
            let name = format!("{repository}-{}", self.created);
            let policy = format!("{repository}-{}", self.created % WAVE);
            snapshots.push((name.clone(), policy));
            self.backups.insert(
                name,
                Backup {
                    repository,
                    content: content.clone(),
                },
            );
        }
        Ok(snapshots)
    }

    pub fn finish_backups(&mut self, snapshots: &[String], may_fail: bool) -> Result<()> {
        let mut failures = Vec::new();
        for name in snapshots {
            let ended = |status: &Value| ["Succeeded", "Failed"].contains(&text(&status["phase"]));
            let status =
                self.env
                    .site
                    .wait(&self.namespace, &format!("kopiasnap/{name}"), "has ended", ended)?;
            if status["phase"] == "Succeeded" {
                self.seen.insert(snapshot_id(&status).to_owned());
            } else {
                print_line(format!("backup {name} failed: {}", status["failure"]));
                self.backups.remove(name);
                failures.push(text(&status["failure"]["message"]).to_owned());
            }
        }
        ensure!(
            failures.iter().all(|message| may_fail && !message.is_empty()),
            "backups failed: {failures:?}"
        );
        Ok(())
    }

    /// Restores each Snapshot into a new PVC.
    pub fn start_restores(&self, snapshots: &[String]) -> Result<()> {
        let restores: Vec<Value> = snapshots
            .iter()
            .map(|snapshot| restore_into_new_pvc(&self.namespace, snapshot))
            .collect();
        self.env.site.apply(&restores)
    }

    /// Compares the restored data with the source, and deletes the Restores and their PVCs even after a failure.
    pub fn finish_restores(&self, snapshots: &[String]) -> Result<()> {
        let site = &self.env.site;
        let mut result = Ok(());
        for snapshot in snapshots {
            let name = format!("from-{snapshot}");
            let completed = site.wait_phase(&self.namespace, &format!("kopiarestore/{name}"), "Completed");
            result = result.and(completed).and_then(|_| {
                ensure!(
                    only_file(&self.env.volume(&self.namespace, &name)?)? == self.backups[snapshot].content,
                    "PVC {name} has wrong data"
                );
                Ok(())
            });
            site.kubectl(
                &self.namespace,
                &[
                    "delete",
                    "kopiarestore,pvc",
                    &name,
                    "--ignore-not-found",
                    "--timeout=5m",
                ],
            )?;
        }
        result
    }
}

/// A Restore of the Snapshot. The Restore and its PVC are named `from-SNAPSHOT`.
pub fn restore_into_new_pvc(namespace: &str, snapshot: &str) -> Value {
    let name = format!("from-{snapshot}");
    json!({
        "apiVersion": names::API_VERSION, "kind": "Restore",
        "metadata": { "name": name, "namespace": namespace },
        "spec": { "source": { "snapshotRef": { "name": snapshot } }, "target": { "pvc": { "name": name } } },
    })
}

pub fn is_held(status: &Value) -> bool {
    condition(status, "DeletionHeld")["status"] == "True"
}

fn manifests(env: &Environment<'_>, namespace: &str) -> Result<Vec<Value>> {
    let mut all = vec![
        objects::namespace(namespace, "faults"),
        json!({
            "apiVersion": "v1", "kind": "ResourceQuota", "metadata": { "name": APP, "namespace": namespace },
            "spec": { "hard": { names::QUOTA_SIZE: "900Mi", names::QUOTA_COUNT: "900" } },
        }),
        s3::secret(namespace, APP),
        objects::pvc(namespace, APP),
    ];
    for name in REPOSITORIES {
        let mut repository = env.repository(namespace, name, name)?;
        repository["spec"]["deletionProtection"] = json!({ "threshold": WAVE });
        all.push(repository);
        all.extend((0..WAVE).map(|n| objects::policy(namespace, &format!("{name}-{n}"), name, APP, None)));
    }
    Ok(all)
}
