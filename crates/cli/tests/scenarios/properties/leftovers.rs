//! Makes random changes that leave backups behind, and checks that no stored backup is forgotten and that each printed
//! command removes only the backups of its own group.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_api::Snapshot;
use holdfast_api::snapshot::UnmanagedCause;
use holdfast_cache::unmanaged::Group;
use proptest::prelude::*;
use serde_json::{Value, json};

use crate::backups::unmanaged;
use crate::testing::TestEnv;
use crate::testing::cleanup::{follow, printed_commands, wait};

const PVCS: [&str; 2] = ["data", "logs"];

#[derive(Debug, Clone, Copy)]
enum Change {
    Backup,
    PinnedBackup,
    /// A user deletes the newest Snapshot, and keeps its data.
    Retain,
    RecreatePolicy,
    /// The policy is re-created, and adopts nothing.
    IgnoreEarlierBackups,
    Rename,
    /// The policy no longer names its second PVC.
    DropPvc,
    /// The second PVC is deleted, and a user accepts that.
    RetirePvc,
    /// The policy is re-created after another cluster, namespace or tool has become the author of the oldest backup.
    Disown(Author),
}

#[derive(Debug, Clone, Copy)]
enum Author {
    Cluster,
    Namespace,
    Tool,
}

const CHANGES: [Change; 13] = [
    Change::Backup,
    Change::Backup,
    Change::Backup,
    Change::PinnedBackup,
    Change::Retain,
    Change::RecreatePolicy,
    Change::IgnoreEarlierBackups,
    Change::Rename,
    Change::DropPvc,
    Change::RetirePvc,
    Change::Disown(Author::Cluster),
    Change::Disown(Author::Namespace),
    Change::Disown(Author::Tool),
];

/// A cluster with one policy, which keeps one backup of each PVC.
struct World {
    env: TestEnv,
    policy: String,
}

impl World {
    async fn new() -> Self {
        let env = TestEnv::new().await;
        env.init("").await;
        env.add_application("shop", "wiki", &PVCS).await;
        env.ok("protect deployment/wiki --keep latest=1").await;
        env.delete("snapshotschedules/wiki");
        env.delete("deployments/wiki");
        wait(&env).await;

        let policy = "wiki".to_owned();
        Self { env, policy }
    }

    fn policy_key(&self) -> String {
        format!("snapshotpolicies/{}", self.policy)
    }

    /// Deletes the policy, and creates it again under `name` with a merge patch for its spec.
    async fn replace_policy(&mut self, name: String, patch: Value) {
        let mut spec = self.env.get(&self.policy_key())["spec"].take();
        json_patch::merge(&mut spec, &patch);
        self.env.delete(&self.policy_key());
        wait(&self.env).await;

        self.policy = name;
        self.env.put(&self.policy_key(), json!({ "spec": spec }));
    }

    async fn apply(&mut self, change: Change) {
        let (env, name) = (&self.env, self.policy.clone());
        let has_logs = !env.get("persistentvolumeclaims/logs").is_null();
        let target = if has_logs { name.as_str() } else { "pvc/data" };
        match change {
            Change::Backup => drop(env.ok(&format!("backup {target}")).await),
            Change::PinnedBackup => drop(env.ok(&format!("backup {target} --pin")).await),
            Change::Retain => {
                if let Some(newest) = env.names("snapshots").pop() {
                    let key = format!("snapshots/{newest}");
                    env.put(&key, json!({ "spec": { "deletionPolicy": "Retain" } }));
                    env.delete(&key);
                }
            }
            Change::RecreatePolicy => self.replace_policy(name, json!({ "adoption": null })).await,
            Change::IgnoreEarlierBackups => self.replace_policy(name, json!({ "adoption": "Ignore" })).await,
            Change::Rename => self.replace_policy(name + "x", json!({})).await,
            Change::DropPvc => {
                let sources = json!([{ "pvc": { "name": "data" } }]);
                env.put(&self.policy_key(), json!({ "spec": { "sources": sources } }));
            }
            Change::RetirePvc => {
                if has_logs {
                    env.delete("persistentvolumeclaims/logs");
                    env.settle().await;
                    // There is nothing to accept if this cluster has no backup of the PVC.
                    env.run("accept pvc/logs").await;
                }
            }
            Change::Disown(author) => {
                self.disown_oldest(author);
                self.replace_policy(name, json!({})).await;
            }
        }
        wait(&self.env).await;
    }

    /// Changes the oldest backup that a policy has a Snapshot for, because no scan updates the other objects.
    fn disown_oldest(&self, author: Author) {
        let all = self.env.list("snapshots");
        let owned = all.iter().find(|found| found["spec"]["policyRef"].is_object());
        let id = owned.map(|found| &found["status"]["snapshot"]["kopiaSnapshotID"]);

        self.env.edit_backups(|backup| match author {
            _ if id != Some(&json!(backup.id)) => {}
            Author::Cluster => backup.cluster = Some("other".to_owned()),
            Author::Namespace => backup.source.hostname = "other".to_owned(),
            Author::Tool => {
                backup.cluster = None;
                backup.tags.clear();
            }
        });
    }

    fn stored(&self) -> BTreeSet<String> {
        let mut ids = BTreeSet::new();
        self.env
            .edit_backups(|backup| _ = ids.insert(backup.id.to_string()));
        ids
    }

    fn groups(&self) -> Vec<Group> {
        let all = self.env.list("snapshots").into_iter();
        let mut all: Vec<Snapshot> = all.map(|found| serde_json::from_value(found).unwrap()).collect();
        // A command names the Snapshots in the order in which the API server lists them.
        all.sort_by(|a, b| a.metadata.name.cmp(&b.metadata.name));
        unmanaged::groups(&all, &[])
    }

    /// The IDs of the backups that the policy will prune one day: those of a PVC that it names and that exists.
    fn managed(&self) -> BTreeSet<String> {
        let sources = self.env.get(&self.policy_key())["spec"]["sources"].take();
        let all = self.env.list("snapshots").into_iter().filter(|found| {
            let pvc = found["status"]["resolved"]["sources"][0]["pvc"]
                .as_str()
                .unwrap_or_default();
            found["spec"]["policyRef"]["name"] == self.policy
                && sources
                    .as_array()
                    .unwrap()
                    .iter()
                    .any(|source| source["pvc"]["name"] == pvc)
                && !self.env.get(&format!("persistentvolumeclaims/{pvc}")).is_null()
        });
        all.filter_map(|found| {
            Some(
                found["status"]["snapshot"]["kopiaSnapshotID"]
                    .as_str()?
                    .to_owned(),
            )
        })
        .collect()
    }

    fn binned(&self) -> BTreeSet<String> {
        let all = self.env.list("deletedsnapshots").into_iter();
        all.map(|entry| entry["spec"]["snapshot"]["id"].as_str().unwrap().to_owned())
            .collect()
    }

    /// After [`wait`], no adoption is pending.
    fn assert_each_backup_has_one_place(&self) {
        let mut places: BTreeMap<String, usize> = self.stored().into_iter().map(|id| (id, 0)).collect();
        let grouped: Vec<_> = self.groups().iter().flat_map(ids).collect();
        for id in self.managed().into_iter().chain(self.binned()).chain(grouped) {
            *places.get_mut(&id).unwrap() += 1;
        }
        assert!(places.values().all(|count| *count == 1), "{places:?}");
    }

    /// Follows the advice until no group is left.
    async fn remove_groups(&self) {
        for _ in 0..30 {
            let groups = self.groups();
            let Some(group) = groups.first() else { return };
            let command = &group.advice[0].command;
            let report = self.env.run("doctor -o wide").await;
            report.assert_has(&group.to_string());
            assert!(printed_commands(&report).contains(command), "{report}");

            let mut others = self.stored();
            others.retain(|id| !ids(group).contains(id) && !self.binned().contains(id));
            assert!(follow(&self.env, command).await, "{command}");
            assert!(others.is_subset(&self.stored()), "{command}");
            if group.cause != UnmanagedCause::OtherCluster {
                assert!(others.is_disjoint(&self.binned()), "{command}");
            }
            self.assert_each_backup_has_one_place();
        }
        panic!("the advice does not remove {}", self.groups()[0]);
    }
}

fn ids(group: &Group) -> BTreeSet<String> {
    let all = group.backups.iter();
    all.map(|view| view.snapshot_id().unwrap().to_string()).collect()
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check(changes: &[Change]) {
    let mut world = World::new().await;
    for change in changes {
        std::eprintln!("{change:?}");
        world.apply(*change).await;
        world.assert_each_backup_has_one_place();
    }
    world.remove_groups().await;
}

fn check_changes(cases: u32) {
    let sequences = prop::collection::vec(prop::sample::select(&CHANGES[..]), 3..8);
    proptest!(super::config(cases), |(changes in sequences)| check(&changes));
}

#[test]
fn every_backup_has_one_place_and_each_command_reaches_only_its_group() {
    check_changes(6);
}

#[test]
#[ignore = "slow"]
fn every_backup_has_one_place_after_many_changes() {
    check_changes(100);
}
