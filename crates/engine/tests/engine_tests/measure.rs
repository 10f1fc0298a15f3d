//! Compares the measured size of a source with a repository that holds nothing else.

use crate::cli::{KopiaCli, binary, kopia};
use crate::conformance::{Fixture, InDirectory, back_up, password};
use crate::fidelity::noise;
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::restic::Restic;
use holdfast_engine::{DataToRead, Engine, Repository, SnapshotInfo};
use serde_json::Value;
use std::fs;
use std::process::Command;
use std::time::Duration;

const MIB: usize = 1 << 20;

/// Indexes and directories are much of a repository whose files are small.
fn small_files_are_measured_with_their_metadata(engine: &dyn Engine, count: u32) {
    let fixture = Fixture::new();
    for n in 0..count {
        let directory = fixture.source().join(format!("d{}", n / 100));
        fs::create_dir_all(&directory).unwrap();
        fs::write(directory.join(format!("file-{n}")), noise(n, 400)).unwrap();
    }
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(&fixture, repository.as_mut(), &["small"]);
    let measured = repository.measure(&[vec![&taken[0]]], Duration::from_secs(600))[&taken[0].id];
    let expected = repository.stored_bytes().unwrap();
    println!("small files: measured {measured}, stored {expected}");
    assert!(measured.abs_diff(expected) < expected / 10);
}

fn volume_under_a_new_policy_name_is_measured_once(engine: &dyn Engine) {
    let fixture = Fixture::new();
    let directory = fixture.source().join("deep/below");
    fs::create_dir_all(&directory).unwrap();
    // Larger than the largest chunk.
    fs::write(directory.join("large"), noise(1, 9 * MIB)).unwrap();
    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    back_up(&fixture, repository.as_mut(), &["old"]);
    fs::rename(directory, fixture.source().join("moved")).unwrap();
    let mut renamed = fixture.request("new");
    renamed.source.username = "renamed".to_owned();
    repository.back_up(&[renamed], &mut |_, _| {}).unwrap();
    let all = repository.list().unwrap().snapshots;
    let expected = repository.stored_bytes().unwrap();
    for [first, second] in [[&all[0], &all[1]], [&all[1], &all[0]]] {
        let measured = repository.measure(&[vec![first, second]], Duration::from_secs(600));
        assert!(
            measured[&first.id].abs_diff(expected) < expected / 20,
            "{measured:?}"
        );
        assert!(measured[&second.id] < expected / 20, "{measured:?}");
    }
}

#[test]
fn restic_volume_under_a_new_policy_name_is_measured_once() {
    volume_under_a_new_policy_name_is_measured_once(&Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_volume_under_a_new_policy_name_is_measured_once() {
    volume_under_a_new_policy_name_is_measured_once(&kopia());
}

fn source_is_measured_as_if_alone(engine: &dyn Engine) {
    let full = std::env::var("HOLDFAST_SWEEP").is_ok_and(|size| size == "whole");
    let unit = if full { 20 * MIB } else { MIB };
    if full {
        small_files_are_measured_with_their_metadata(engine, 1_000);
    }
    let added_units =
        |taken: &SnapshotInfo| (taken.sizes.unwrap().bytes_new.unwrap() as usize + unit / 2) / unit;
    for changing in [false, true] {
        let fixture = Fixture::new();
        let reference = Fixture::new();
        let mut shared = engine.create(&fixture.repository(), &password()).unwrap();
        let mut alone = engine.create(&reference.repository(), &password()).unwrap();
        fs::write(fixture.source().join("fixed"), noise(1, 4 * unit)).unwrap();
        let mut kept = Vec::new();
        for round in 0..3 {
            let data = noise(
                2 + round * u32::from(changing),
                unit + round as usize * usize::from(changing),
            );
            fs::write(fixture.source().join("changing"), data).unwrap();
            if round == 0 {
                // Another namespace stores the same data first, and a deleted snapshot leaves garbage.
                let mut other = fixture.request("other");
                other.source.hostname = "other".to_owned();
                shared.back_up(&[other], &mut |_, _| {}).unwrap();
                let deleted = back_up(&fixture, shared.as_mut(), &["deleted"]).remove(0);
                assert_eq!(
                    added_units(&deleted),
                    5,
                    "another namespace's data is not a predecessor"
                );
                shared.delete(&[deleted.id]).unwrap();
            } else {
                let uid = format!("kept-{round}");
                kept.extend(back_up(&fixture, shared.as_mut(), &[uid.as_str()]));
                back_up(&fixture, alone.as_mut(), &[uid.as_str()]);
            }
        }
        assert_eq!(
            kept.iter().map(added_units).collect::<Vec<_>>(),
            [5, usize::from(changing)]
        );
        let measure = |repository: &dyn Repository, timeout| {
            let all = repository.list().unwrap().snapshots;
            let other = all.iter().filter(|snapshot| snapshot.source.hostname == "other");
            repository.measure(&[other.collect(), kept.iter().rev().collect()], timeout)
        };
        let measured = measure(shared.as_ref(), Duration::from_secs(600));
        let older = measured[&kept[0].id];
        let newest = measured[&kept[1].id];
        let expected = alone.stored_bytes().unwrap();
        println!("changing: {changing}, measured {older} + {newest}, stored {expected}");
        assert!((older + newest).abs_diff(expected) < expected / 10);
        assert_eq!(
            (older as usize + unit / 2) / unit,
            usize::from(changing),
            "what a prune would free"
        );
        assert!(measure(shared.as_ref(), Duration::ZERO).is_empty());
    }
}

#[test]
fn restic_source_is_measured_as_if_alone() {
    source_is_measured_as_if_alone(&Restic);
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_source_is_measured_as_if_alone() {
    source_is_measured_as_if_alone(&kopia());
}

/// Checks and measures the only snapshot of a repository. With chunks of 128 KiB, a file and a listing have several.
fn measure_every_kind_of_entry(engine: &dyn Engine, fixture: &Fixture) -> u64 {
    let source = fixture.source();
    fs::write(source.join("chunks"), noise(1, MIB)).unwrap();
    std::os::unix::fs::symlink("chunks", source.join("to-chunks")).unwrap();
    for number in 0..500 {
        fs::write(source.join(format!("{number:0200}")), "").unwrap();
    }

    let mut repository = engine.create(&fixture.repository(), &password()).unwrap();
    let taken = back_up(fixture, repository.as_mut(), &["only"]).remove(0);
    repository.check_data(&taken, &[], DataToRead::All).unwrap();
    repository.measure(&[vec![&taken]], Duration::from_secs(600))[&taken.id]
}

#[test]
#[ignore = "slow, needs kopia"]
fn kopia_measurement_counts_each_content_that_the_cli_lists() {
    for hash in [None, Some("BLAKE3-256".to_owned())] {
        let fixture = Fixture::new();
        let mut engine = kopia();
        engine.format.splitter = Some("FIXED-128K".to_owned());
        engine.format.hash = hash;
        let measured = measure_every_kind_of_entry(&engine, &fixture);

        let listed = KopiaCli::at(&binary(), &fixture.repository()).ok(&["content", "list", "--json"]);
        let mut contents: Vec<Value> = serde_json::from_str(&listed).unwrap();
        contents.retain(|content| !content["contentID"].as_str().unwrap().starts_with('m'));
        let sizes = contents
            .iter()
            .map(|content| content["length"].as_u64().unwrap() + 68);
        assert_eq!(measured, sizes.sum::<u64>());
    }
}

#[test]
#[ignore = "slow, needs restic"]
fn restic_measurement_counts_each_blob_that_the_cli_counts() {
    let fixture = Fixture::new();
    let measured = measure_every_kind_of_entry(&Restic, &fixture);

    let output = Command::new(holdfast_devcluster::restic().unwrap())
        .env("RESTIC_REPOSITORY", fixture.repository())
        .env("RESTIC_PASSWORD", password().expose())
        .args(["stats", "--mode=raw-data", "--json", "--no-cache"])
        .output()
        .unwrap();
    let stats: Value = serde_json::from_slice(&output.stdout).unwrap();
    let total = |name: &str| stats[name].as_u64().unwrap();
    assert_eq!(measured, total("total_size") + 82 * total("total_blob_count"));
}
