//! Feeds mutated kopia output to the parsers. File names and manifests in that output are untrusted.
#![allow(clippy::unwrap_used)]

use super::classify::{self, CommandPhase};
use super::{entry, foreign_objects, maintenance, output};
use crate::ErrorClass;
use proptest::prelude::*;
use proptest::sample::{Index, select};
use serde_json::{Value, json};

/// A recorded output with random text and parser keywords spliced in.
fn mutated(stream: &str) -> impl Strategy<Value = String> + use<> {
    let runs: Vec<Value> =
        serde_json::from_str(include_str!("../../tests/fixtures/kopia-transcripts.json")).unwrap();
    let texts: Vec<String> = runs
        .iter()
        .map(|run| run[stream].as_str().unwrap().to_owned())
        .collect();
    let piece = prop_oneof![
        "(?s).{0,4}",
        "[0-9]{1,22}",
        "\r 1 hashing, 1 hashed \\([0-9]{1,20}\\..? [KP]?B\\), 0 cached \\(1 B\\)",
        "AccessDenied|İ|:\n",
    ];
    let edits = prop::collection::vec((any::<Index>(), 0..4_usize, piece), 0..6);
    (select(texts), edits).prop_map(|(text, edits)| {
        let mut chars: Vec<char> = text.chars().collect();
        for (at, removed, piece) in edits {
            let at = at.index(chars.len() + 1);
            chars.splice(at..chars.len().min(at + removed), piece.chars());
        }
        chars.into_iter().collect()
    })
}

proptest! {
    #[test]
    fn stderr_never_panics_or_makes_an_open_repository_absent(stderr in mutated("stderr")) {
        prop_assert!(classify::summary(&stderr).chars().count() <= 601);
        prop_assert_ne!(classify::class(CommandPhase::Working, &stderr), ErrorClass::NotInitialized);
    }

    #[test]
    fn accepted_listing_loses_no_row(stdout in mutated("stdout")) {
        if let Ok(listing) = output::listing("", stdout.as_bytes(), "") {
            for row in serde_json::from_str::<Vec<Value>>(&stdout).unwrap() {
                prop_assert!(listing.contains(&row["id"].as_str().unwrap().into()));
            }
        }
    }

    #[test]
    fn other_stdout_parsers_never_panic(stdout in mutated("stdout")) {
        if let Ok(manifest) = output::parse::<output::Manifest>("", stdout.as_bytes()) {
            manifest.read_errors();
            manifest.info();
        }
        if let Ok(info) = output::parse("", stdout.as_bytes()) {
            maintenance::marked(&info);
        }
        let _ = output::parse::<output::Status>("", stdout.as_bytes());
        maintenance::total(&stdout);
        for line in stdout.lines() {
            foreign_objects::row(line.as_bytes());
        }
    }

    #[test]
    fn object_names_never_panic(name in "(_log_|[pqsxIZk])?([0-9a-f]{0,33}.?){0,3}", parallelism in 0..300_u32) {
        foreign_objects::at_risk(&name, parallelism);
        output::is_directory_id(&name);
        prop_assert!(!output::is_manifest_id(&name) || name.bytes().all(|byte| byte.is_ascii_hexdigit()));
    }

    #[test]
    fn directory_entries_never_panic(mode in "[0-9]{0,12}|.{0,4}", year in 0..10_000, uid: u32) {
        let mtime = format!("{year:04}-01-01T00:00:00.5Z");
        let entry = json!({ "name": "a", "type": "f", "obj": "", "mode": mode, "mtime": mtime, "uid": uid });
        let listing = json!({ "stream": "kopia:directory", "entries": [entry] }).to_string();
        prop_assert!(entry::parse_listing(listing.as_bytes())?[0].info().access.mode <= 0o7777);
    }

    #[test]
    fn extreme_counts_do_not_overflow(failed: u64, ignored: u64) {
        let rows = json!([{
            "id": "a", "source": { "host": "h", "userName": "u", "path": "/" }, "stats": {},
            "startTime": "2026-01-01T00:00:00Z",
            "rootEntry": { "summ": { "numFailed": failed, "numIgnoredErrors": ignored } },
        }]);
        let listing = output::listing("", rows.to_string().as_bytes(), "").unwrap();
        prop_assert!(listing.snapshots[0].sizes.unwrap().files_failed >= failed.max(ignored));
    }
}
