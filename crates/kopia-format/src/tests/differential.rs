//! Compares the index, the snapshots and the files that the reader finds with kopia's, over generated histories.

use super::{Files, PASSWORD, open, read_files, unlock};
use crate::{DirectoryStorage, Error, Repository, Storage as _};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Command;
use std::{env, fs};
use tempfile::TempDir;

#[derive(Debug, Clone, Copy)]
enum Step {
    /// Changes one of a few files, and takes a snapshot.
    BackUp {
        file: u8,
        lines: u32,
        is_compressed: bool,
    },
    Delete(Index),
    /// Gives the snapshot a new ID.
    Pin(Index),
    NextEpoch,
    QuickMaintenance,
    /// Without safety margins, so that it moves and drops contents at once.
    FullMaintenance,
}

fn backup() -> impl Strategy<Value = Step> {
    (0..4_u8, 0..50_000_u32, any::<bool>()).prop_map(|(file, lines, is_compressed)| Step::BackUp {
        file,
        lines,
        is_compressed,
    })
}

/// Enough epochs for every kind of compaction, each with random changes.
fn history() -> impl Strategy<Value = Vec<Step>> {
    let change = prop_oneof![
        backup(),
        any::<Index>().prop_map(Step::Delete),
        any::<Index>().prop_map(Step::Pin),
        Just(Step::QuickMaintenance),
    ];
    let epoch = (backup(), prop::collection::vec(change, 1..4)).prop_map(|(backup, changes)| {
        [
            vec![backup],
            changes,
            vec![Step::NextEpoch, Step::FullMaintenance],
        ]
        .concat()
    });
    prop::collection::vec(epoch, 6).prop_map(|epochs| epochs.concat())
}

struct Kopia {
    home: TempDir,
    epoch: u32,
    source: Files,
    /// By the snapshot's start time, which a pin does not change.
    backed_up: BTreeMap<String, Files>,
    /// Every ID that has ever existed.
    snapshot_ids: BTreeSet<String>,
    content_ids: BTreeSet<String>,
}

impl Kopia {
    fn create() -> Self {
        let mut kopia = Self {
            home: tempfile::tempdir().unwrap(),
            epoch: 0,
            source: Files::new(),
            backed_up: BTreeMap::new(),
            snapshot_ids: BTreeSet::new(),
            content_ids: BTreeSet::new(),
        };
        kopia.run(&format!(
            "repository create filesystem --path={}/repository --object-splitter=FIXED-128K --max-list-cache-duration=0s",
            kopia.home.path().display()
        ));
        kopia.run("repository set-parameters --epoch-checkpoint-frequency=2");

        // The listing has several chunks, and the index several runs.
        fs::create_dir(kopia.home.path().join("source")).unwrap();
        for number in 0..450 {
            kopia.write(&format!("{number:0250}"), number.to_string());
        }
        kopia
    }

    fn run(&self, arguments: &str) -> Vec<u8> {
        let output = Command::new(env::var_os("KOPIA_BIN").unwrap_or("kopia".into()))
            .env_clear()
            .envs(env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", self.home.path())
            .env("KOPIA_PASSWORD", PASSWORD)
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .current_dir(&self.home)
            .args(["--no-auto-maintenance", "--disable-file-logging"])
            .args(arguments.split(' '))
            .output()
            .unwrap();
        assert!(output.status.success(), "{arguments}: {output:?}");
        output.stdout
    }

    /// The rows of a listing, by their field `key`.
    fn list(&self, arguments: &str, key: &str) -> BTreeMap<String, Value> {
        let rows: Vec<Value> = serde_json::from_slice(&self.run(arguments)).unwrap();
        rows.into_iter()
            .map(|row| (row[key].as_str().unwrap().to_owned(), row))
            .collect()
    }

    fn snapshots(&self) -> BTreeMap<String, Value> {
        self.list("snapshot list --all --json --no-retention", "id")
    }

    fn storage(&self) -> DirectoryStorage {
        DirectoryStorage::open(&self.home.path().join("repository")).unwrap()
    }

    fn write(&mut self, name: &str, text: String) {
        fs::write(self.home.path().join("source").join(name), &text).unwrap();
        self.source.insert(name.into(), text.into_bytes());
    }

    fn run_on_snapshot(&self, command: &str, choice: Index) {
        let ids: Vec<String> = self.snapshots().into_keys().collect();
        if !ids.is_empty() {
            self.run(&format!("{command} {}", choice.get(&ids)));
        }
    }

    fn apply(&mut self, step: Step) {
        match step {
            Step::BackUp {
                file,
                lines,
                is_compressed,
            } => {
                self.write(
                    &file.to_string(),
                    (0..lines).map(|line| format!("{file} {line}\n")).collect(),
                );
                let compression = if is_compressed { "zstd" } else { "none" };
                self.run(&format!("policy set --global --compression={compression}"));

                let snapshot: Value =
                    serde_json::from_slice(&self.run("snapshot create source --json")).unwrap();
                self.backed_up
                    .insert(snapshot["startTime"].to_string(), self.source.clone());
            }
            Step::Delete(choice) => self.run_on_snapshot("snapshot delete --delete", choice),
            Step::Pin(choice) => self.run_on_snapshot("snapshot pin --add=keep", choice),
            Step::NextEpoch => {
                // kopia would write this marker after ten minutes at the earliest.
                self.epoch += 1;
                let marker = format!("repository/xe{}.f", self.epoch);
                fs::write(self.home.path().join(marker), "epoch-marker").unwrap();
            }
            Step::QuickMaintenance => drop(self.run("maintenance run")),
            Step::FullMaintenance => drop(self.run("maintenance run --full --safety=none")),
        }
    }

    /// `reader` still has the index from before the last step, like a restore that is running.
    fn compare(&mut self, reader: &Repository) {
        let snapshots = self.snapshots();
        let with_old_index: Vec<_> = snapshots
            .values()
            .map(|snapshot| read_files(reader, snapshot))
            .collect();
        reader.reload().unwrap();

        for (snapshot, files) in snapshots.values().zip(with_old_index) {
            let files = match files {
                Err(Error::Damaged(_)) => read_files(reader, snapshot),
                files => files,
            };
            assert!(files.unwrap() == self.backed_up[&snapshot["startTime"].to_string()]);
        }

        self.snapshot_ids.extend(snapshots.keys().cloned());
        let ids: Vec<&str> = self.snapshot_ids.iter().map(String::as_str).collect();
        assert_eq!(
            reader.snapshots(&ids).unwrap(),
            snapshots.into_values().collect::<Vec<_>>()
        );

        self.compare_index(&reader.index());
    }

    fn compare_index(&mut self, index: &crate::Index) {
        let contents = self.list("content list --deleted --json", "contentID");
        self.content_ids.extend(contents.keys().cloned());

        for id in &self.content_ids {
            let expected = contents
                .get(id)
                .map(|row| json!([row["time"], row["deleted"], row["packFile"], row["length"]]));
            let found = index.find(&id.parse().unwrap()).unwrap().map(|entry| {
                let pack = index.pack_name(entry.location.pack);
                json!([entry.time, entry.is_deleted, pack, entry.location.stored_bytes])
            });
            assert_eq!(found, expected, "{id}");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: env::var("HOLDFAST_DIFFERENTIAL_CASES").map_or(1, |cases| cases.parse().unwrap()),
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "slow, needs kopia"]
    fn reader_agrees_with_kopia(steps in history()) {
        let mut kopia = Kopia::create();
        let reader = open(kopia.storage(), &unlock(&kopia.storage()))?;
        for step in steps {
            kopia.apply(step);
            kopia.compare(&reader);
        }

        for prefix in ["xs", "xr", "xw"] {
            prop_assert!(!kopia.storage().list(prefix)?.is_empty(), "the history has no blob {}", prefix);
        }
    }
}
