//! Runs random histories of a policy with two PVCs and a short retention. No restore names a Snapshot on its own accord.
//! The model follows the files, and checks that no loss ends or expires unless its data returns or a user gives it up.

use std::collections::BTreeMap;

use proptest::prelude::*;
use proptest::sample::select;
use serde_json::{Value, json};

use super::{config, is_error, items};
use crate::testing::history::{
    EARLIER, NEWER, RECOVER, create_pvc, files, has_snapshot_with, offered, populate,
};
use crate::testing::{Fault, Op, TestEnv};

const PVCS: [&str; 2] = ["data", "index"];
const SIZE: u64 = 1 << 30;

/// The comment of the offered commands that the user runs, if any.
type Answer = Option<&'static str>;

#[derive(Debug, Clone, Copy)]
enum Event {
    /// Whatever is missing is deployed again. The application writes, and is backed up.
    Backup,
    /// The PVC is replaced by one with initial data, which is backed up.
    Reinstall(&'static str),
    /// The PVC is replaced by one that a volume populator fills.
    Populate(&'static str),
    /// The PVC is deleted and restored.
    Restore(&'static str, Answer),
    Rollback(Answer),
    Accept(&'static str),
    /// The namespace is re-created, and the application is deployed and backed up.
    Redeploy(Scan),
    /// The namespace is re-created and recovered.
    Recover(Scan, Answer),
    RenameRepository,
}

/// How far the scan of a re-created namespace gets until the event ends.
#[derive(Debug, Clone, Copy)]
enum Scan {
    Complete,
    Late,
    /// Only the newest backup of one PVC is listed.
    Partial,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Intent {
    Wanted,
    /// A user has accepted the loss, and no backup has recorded that yet.
    Accepted,
    /// A user has replaced the data by lost data, and no regular backup has recorded that yet.
    Replaced,
    /// The objects with that decision were deleted, or a restore contradicts it, so Holdfast may report the loss again.
    Unrecorded,
}

impl Intent {
    fn is_given_up(self) -> bool {
        matches!(self, Self::Accepted | Self::Replaced)
    }
}

/// The data that began with one installation. Its only file is named `INSTALLATION-VERSION`.
#[derive(Debug)]
struct Installation {
    last_backup: String,
    intent: Intent,
}

struct World {
    env: TestEnv,
    policy: Value,
    /// Numbers installations, versions and repositories.
    counter: u64,
    /// The installations of each PVC that have backups, by number.
    installations: BTreeMap<&'static str, BTreeMap<u64, Installation>>,
    /// The installation whose data each PVC had after the last event in which it existed.
    last_held: BTreeMap<&'static str, u64>,
}

impl World {
    async fn new(is_tenant: bool) -> Self {
        let env = TestEnv::new().await;
        env.init_shared().await;
        if is_tenant {
            env.confine_to("shop");
        }
        let policy = json!({ "spec": {
            "repository": { "kind": "ClusterRepository", "name": "nas" },
            "sources": PVCS.map(|pvc| json!({ "pvc": { "name": pvc } })),
            "copyMethod": "Direct", "groupBy": "None", "retention": { "keepLatest": 2 },
        } });
        let mut world = Self {
            env,
            policy,
            counter: 0,
            installations: BTreeMap::new(),
            last_held: BTreeMap::new(),
        };
        world.back_up().await;
        world
    }

    fn exists(&self, pvc: &str) -> bool {
        !self.env.get(&format!("persistentvolumeclaims/{pvc}")).is_null()
    }

    /// The installation whose data the PVC has.
    fn current(&self, pvc: &str) -> Option<u64> {
        let file = self.exists(pvc).then(|| files(&self.env, pvc))?;
        Some(file.split_once('-').expect("the PVC has data").0.parse().unwrap())
    }

    /// The installations whose data the PVC lacks, oldest first.
    fn lost(&self, pvc: &str) -> Vec<&Installation> {
        let current = self.current(pvc);
        let others = self.installations[pvc]
            .iter()
            .filter(|(number, _)| Some(**number) != current);
        others.map(|(_, installation)| installation).collect()
    }

    fn has_loss(&self, pvc: &str) -> bool {
        self.lost(pvc).iter().any(|lost| lost.intent == Intent::Wanted)
    }

    fn set_intents(&mut self, pvc: &str, intent: Intent, applies: impl Fn(u64, Intent) -> bool) {
        for (number, installation) in self.installations.get_mut(pvc).unwrap() {
            if applies(*number, installation.intent) {
                installation.intent = intent;
            }
        }
    }

    async fn apply_policy(&self) {
        self.env.put("snapshotpolicies/wiki", self.policy.clone());
        self.env.settle().await;
    }

    async fn back_up(&mut self) {
        for pvc in PVCS {
            self.counter += 1;
            let number = self.current(pvc).unwrap_or(self.counter);
            let file = format!("{number}-{}", self.counter);
            create_pvc(&self.env, pvc, json!({}));
            self.env.set_files(pvc, &[(&file, SIZE + self.counter)]);
            let installations = self.installations.entry(pvc).or_default();
            installations.retain(|_, installation| !installation.intent.is_given_up());
            installations.insert(
                number,
                Installation {
                    last_backup: file,
                    intent: Intent::Wanted,
                },
            );
        }
        self.apply_policy().await;
        self.env.ok("backup wiki").await;
    }

    fn delete(&mut self, pvc: &str) {
        if self.exists(pvc) {
            self.env.delete(&format!("persistentvolumeclaims/{pvc}"));
        }
        self.set_intents(pvc, Intent::Unrecorded, |_, intent| intent.is_given_up());
    }

    async fn recreate_namespace(&mut self, scan: Scan) {
        match scan {
            Scan::Complete => {}
            Scan::Late => self.env.set_fault(Op::List, Fault::Stall),
            Scan::Partial => {
                let newest = SIZE + self.counter;
                self.env.server.on_write(move |write, _| {
                    let size = write.body["status"]["stats"]["sizeBytes"].as_u64()?;
                    (size < newest).then_some(http::StatusCode::SERVICE_UNAVAILABLE)
                });
            }
        }
        self.env.delete("namespaces/shop");
        for pvc in PVCS {
            self.delete(pvc);
        }
        self.env.advance("2m").await;
        self.env.add_namespace("shop");
        self.env.advance("2m").await;
    }

    /// Runs a command that restores `pvcs`, and then the offered commands with the `answer`.
    async fn restore(&mut self, line: &str, pvcs: &[&'static str], answer: Answer) {
        let output = self.env.run(&format!("{line} --timeout 3m")).await;
        if output.code == 0 && line.starts_with("restore pvc/") && output.text.contains(EARLIER) {
            // This command overwrites nothing, so it has only warned. A user who wants the earlier data starts again.
            if answer != Some(EARLIER) {
                return;
            }
            self.env.delete(&format!("persistentvolumeclaims/{}", pvcs[0]));
            self.env.settle().await;
        } else if output.code == 0 {
            for pvc in pvcs {
                let mut earlier = self.installations[pvc].range(..self.current(pvc).unwrap());
                assert!(
                    earlier.all(|(_, lost)| lost.intent != Intent::Wanted),
                    "newer data was written despite a loss:\n{output}"
                );
            }
            return;
        }
        let commands = answer
            .map(|comment| offered(&output, comment))
            .unwrap_or_default();
        // A command for several losses offers several backups of a PVC, of which the user takes the first.
        for command in commands.iter().take(1) {
            self.env.ok(command).await;
        }
        for &pvc in pvcs {
            let Some((restored, &replaced)) = self.current(pvc).zip(self.last_held.get(pvc)) else {
                continue;
            };
            if restored == replaced || answer != Some(EARLIER) {
                continue;
            }
            // Only the data that the restore replaces is given up. Every other loss stays.
            let installations = self.installations.get_mut(pvc).unwrap();
            let intent = if installations
                .get(&restored)
                .is_some_and(|data| data.intent == Intent::Wanted)
            {
                Intent::Replaced
            } else {
                // The run of another PVC's loss has brought back data that this PVC had given up.
                let (last_backup, intent) = (files(&self.env, pvc), Intent::Unrecorded);
                installations.insert(restored, Installation { last_backup, intent });
                intent
            };
            self.set_intents(pvc, intent, |number, old| {
                number == replaced && old == Intent::Wanted
            });
        }
    }

    async fn perform(&mut self, event: Event) {
        match event {
            Event::Backup => self.back_up().await,
            Event::Reinstall(pvc) => {
                self.delete(pvc);
                self.back_up().await;
            }
            Event::Populate(pvc) => {
                self.delete(pvc);
                self.apply_policy().await;
                populate(&self.env, pvc).await;
                // After an open loss, a populator takes the newest backup only with an approval.
                for restore in self.env.list("restores") {
                    if restore["status"]["approvalToken"].is_string() {
                        let name = restore["metadata"]["name"].as_str().unwrap();
                        self.env.run(&format!("approve restore/{name} --yes")).await;
                        self.env.settle().await;
                    }
                }
            }
            Event::Restore(pvc, answer) => {
                self.delete(pvc);
                self.restore(&format!("restore pvc/{pvc}"), &[pvc], answer).await;
            }
            Event::Rollback(answer) if PVCS.iter().all(|pvc| self.exists(pvc)) => {
                self.apply_policy().await;
                self.restore("rollback wiki --yes", &PVCS, answer).await;
            }
            Event::Accept(pvc) if self.exists(pvc) && self.has_loss(pvc) => {
                self.env.ok(&format!("accept pvc/{pvc}")).await;
                let current = self.current(pvc);
                self.set_intents(pvc, Intent::Accepted, |number, _| Some(number) != current);
            }
            Event::Rollback(_) | Event::Accept(_) => {}
            Event::Redeploy(scan) => {
                self.recreate_namespace(scan).await;
                self.back_up().await;
            }
            Event::Recover(scan, answer) => {
                self.recreate_namespace(scan).await;
                self.restore(RECOVER, &PVCS, answer).await;
            }
            Event::RenameRepository => {
                let old = format!("clusterrepositories/{}", self.env.names("clusterrepositories")[0]);
                let name = format!("nas-{}", self.env.now().as_second());
                self.env.put(
                    &format!("clusterrepositories/{name}"),
                    json!({ "spec": self.env.get(&old)["spec"] }),
                );
                self.policy["spec"]["repository"]["name"] = json!(name);
                self.apply_policy().await;
                self.env.delete(&old);
            }
        }
        self.env.clear_faults();
        self.env.server.on_write(|_, _| None);
        self.env.settle().await;
        self.env.advance("20m").await;
        for pvc in PVCS {
            if let Some(current) = self.current(pvc) {
                self.last_held.insert(pvc, current);
            }
        }
    }

    async fn assert_losses_are_reported_and_kept(&self) {
        let doctor = self.env.run("doctor -o json").await;
        let report: Value = serde_json::from_str(&doctor.stdout).unwrap();
        for pvc in PVCS {
            let lost = self.lost(pvc);
            let is_reported = reports_loss(&report["findings"], pvc);
            if self.has_loss(pvc) {
                assert!(is_reported, "the loss of PVC {pvc} has ended: {lost:?}");
            } else if lost.iter().all(|lost| lost.intent.is_given_up()) {
                assert!(!is_reported, "PVC {pvc} has no open loss");
            }
            // Sizes only grow, so the newest loss is also the largest.
            for lost in [lost.first(), lost.last()].into_iter().flatten() {
                assert!(
                    lost.intent != Intent::Wanted || has_snapshot_with(&self.env, &lost.last_backup),
                    "the last backup of {lost:?} was pruned"
                );
            }
        }
    }
}

fn reports_loss(findings: &Value, pvc: &str) -> bool {
    items(findings).any(|finding| {
        let is_loss = ["PvcMissing", "PvcRecreated"]
            .iter()
            .any(|reason| finding["reason"] == *reason);
        (is_loss && is_error(&finding) && finding["object"]["name"] == pvc)
            || reports_loss(&finding["affected"], pvc)
    })
}

fn events() -> impl Strategy<Value = Event> {
    let pvc = || select(PVCS.to_vec());
    let answer = || select(vec![None, Some(EARLIER), Some(NEWER)]);
    let scan = || select(vec![Scan::Complete, Scan::Late, Scan::Partial]);
    prop_oneof![
        3 => Just(Event::Backup),
        3 => pvc().prop_map(Event::Reinstall),
        2 => pvc().prop_map(Event::Populate),
        2 => (pvc(), answer()).prop_map(|(pvc, answer)| Event::Restore(pvc, answer)),
        2 => answer().prop_map(Event::Rollback),
        1 => pvc().prop_map(Event::Accept),
        2 => scan().prop_map(Event::Redeploy),
        2 => (scan(), answer()).prop_map(|(scan, answer)| Event::Recover(scan, answer)),
        1 => Just(Event::RenameRepository),
    ]
}

#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn check(is_tenant: bool, history: &[Event]) {
    let mut world = World::new(is_tenant).await;
    for &event in history {
        eprintln!("--- {event:?}");
        world.perform(event).await;
        world.assert_losses_are_reported_and_kept().await;
    }
}

fn check_histories(cases: u32) {
    let histories = proptest::collection::vec(events(), 3..10);
    proptest!(config(cases), |(is_tenant in any::<bool>(), history in histories)| check(is_tenant, &history));
}

#[test]
fn restore_of_the_oldest_loss_leaves_a_later_one_open() {
    use Event::{Accept, Backup, Populate, Reinstall, Rollback};
    check(
        false,
        &[
            Reinstall("data"),
            Reinstall("data"),
            Rollback(Some(EARLIER)),
            Backup,
            Populate("data"),
            Accept("data"),
        ],
    );
}

#[test]
fn loss_stays_until_its_data_returns_or_is_given_up() {
    check_histories(6);
}

#[test]
#[ignore = "slow"]
fn loss_stays_in_many_histories() {
    check_histories(200);
}
