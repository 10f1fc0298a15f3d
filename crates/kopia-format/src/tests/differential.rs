//! Compares the index, the snapshots and the files that the reader finds with kopia's, over generated histories.

use super::{Files, PASSWORD, open, read_files, unlock};
use crate::{DirectoryStorage, Error, Manifest, Repository, Storage as _};
use proptest::prelude::*;
use proptest::sample::Index;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{env, fs, thread};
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
    /// Kills a backup after it has saved an incomplete snapshot.
    Checkpoint,
    /// Deletes a snapshot while another client takes one.
    SecondWriter(Index),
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
    (prop::collection::vec(epoch, 6), any::<Index>()).prop_map(|(mut epochs, choice)| {
        epochs[1].insert(1, Step::Checkpoint);
        epochs[2].insert(1, Step::Pin(choice));
        epochs[3].insert(1, Step::SecondWriter(choice));
        epochs.concat()
    })
}

struct Kopia {
    home: TempDir,
    epoch: u32,
    source: Files,
    /// By the snapshot's start time, which a pin does not change.
    backed_up: BTreeMap<String, Files>,
    /// Every ID that has ever existed.
    content_ids: BTreeSet<String>,
}

impl Kopia {
    fn create() -> Self {
        let mut kopia = Self {
            home: tempfile::tempdir().unwrap(),
            epoch: 0,
            source: Files::new(),
            backed_up: BTreeMap::new(),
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

    fn command(&self, arguments: &str) -> Command {
        let mut command = Command::new(env::var_os("KOPIA_BIN").unwrap_or("kopia".into()));
        command
            .env_clear()
            .envs(env::var_os("PATH").map(|path| ("PATH", path)))
            .env("HOME", self.home.path())
            .env("KOPIA_PASSWORD", PASSWORD)
            .env("KOPIA_CHECK_FOR_UPDATES", "false")
            .current_dir(&self.home)
            .args(["--no-auto-maintenance", "--disable-file-logging"])
            .args(arguments.split(' '));
        command
    }

    fn run(&self, arguments: &str) -> Vec<u8> {
        let output = self.command(arguments).output().unwrap();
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

    fn interrupt_backup(&self) {
        let endless = self.home.path().join("endless");
        fs::create_dir(&endless).unwrap();
        let file = fs::File::create(endless.join("file")).unwrap();
        file.set_len(1 << 40).unwrap();

        let mut command = self.command("snapshot create endless --checkpoint-interval=1s");
        let mut backup = command.stderr(Stdio::null()).spawn().unwrap();
        while !self.snapshots().values().any(is_incomplete) {
            assert!(backup.try_wait().unwrap().is_none());
            thread::sleep(Duration::from_millis(200));
        }
        backup.kill().unwrap();
        backup.wait().unwrap();
    }

    /// Meanwhile, each listing of `reader` must fail, or lack at most the deleted snapshot.
    fn delete_beside_second_writer(&mut self, choice: Index, reader: &Repository) {
        let before = self.snapshots();
        let created = thread::scope(|scope| {
            let backup = scope.spawn(|| {
                let mut command =
                    self.command("snapshot create source --json --override-source=other@host:/data");
                command.env("KOPIA_CACHE_DIRECTORY", self.home.path().join("other-cache"));
                command.output().unwrap().stdout
            });
            let deletion = scope.spawn(|| self.run_on_snapshot("snapshot delete --delete", choice));

            while !backup.is_finished() || !deletion.is_finished() {
                if let Ok(listed) = reader.reload().and_then(|()| snapshots(reader)) {
                    assert!(before.values().filter(|old| !listed.contains(old)).count() <= 1);
                }
                thread::sleep(Duration::from_millis(20));
            }
            backup.join().unwrap()
        });
        self.record_backup(&created);
    }

    fn record_backup(&mut self, printed: &[u8]) {
        let snapshot: Value = serde_json::from_slice(printed).unwrap();
        self.backed_up
            .insert(snapshot["startTime"].to_string(), self.source.clone());
    }

    fn apply(&mut self, step: Step, reader: &Repository) {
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

                self.record_backup(&self.run("snapshot create source --json"));
            }
            Step::Delete(choice) => self.run_on_snapshot("snapshot delete --delete", choice),
            Step::Pin(choice) => self.run_on_snapshot("snapshot pin --add=keep", choice),
            Step::Checkpoint => self.interrupt_backup(),
            Step::SecondWriter(choice) => self.delete_beside_second_writer(choice, reader),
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
        let listed: Vec<_> = self.snapshots().into_values().collect();
        let complete = listed.iter().filter(|snapshot| !is_incomplete(snapshot));
        let with_old_index: Vec<_> = complete
            .map(|snapshot| (snapshot, read_files(reader, snapshot)))
            .collect();
        reader.reload().unwrap();

        for (snapshot, files) in with_old_index {
            let files = match files {
                Err(Error::Damaged(_)) => read_files(reader, snapshot),
                files => files,
            };
            assert!(files.unwrap() == self.backed_up[&snapshot["startTime"].to_string()]);
        }

        assert_eq!(snapshots(reader).unwrap(), listed);

        let policies = self.list("manifest list --json --filter=type:policy", "id");
        let found = reader.manifests(|_, labels| labels.kind == "policy").unwrap();
        assert!(found.iter().map(|policy| &policy.id).eq(policies.keys()));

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

fn snapshots(reader: &Repository) -> Result<Vec<Value>, Error> {
    let found = reader.manifests(|_, labels| labels.kind == "snapshot")?;
    Ok(found.into_iter().filter_map(Manifest::into_snapshot).collect())
}

fn is_incomplete(snapshot: &Value) -> bool {
    snapshot.get("incomplete").is_some()
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: env::var("HOLDFAST_DIFFERENTIAL_CASES").map_or(1, |cases| cases.parse().unwrap()),
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    #[ignore = "needs kopia"]
    fn reader_agrees_with_kopia(steps in history()) {
        let mut kopia = Kopia::create();
        let reader = open(kopia.storage(), &unlock(&kopia.storage()))?;
        for step in steps {
            kopia.apply(step, &reader);
            kopia.compare(&reader);
        }

        for prefix in ["xs", "xr", "xw"] {
            prop_assert!(!kopia.storage().list(prefix)?.is_empty(), "the history has no blob {}", prefix);
        }
    }
}
