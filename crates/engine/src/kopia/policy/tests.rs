#![allow(clippy::unwrap_used)]

use super::*;
use serde_json::json;

/// The policy of `app@shop:/pvc/data`. Each of the `defined` ones has its host, user and path.
fn policy(defined: &[([&str; 3], Value)], options: &BackupOptions) -> Policy {
    let source = SourceId {
        username: "app".to_owned(),
        hostname: "shop".to_owned(),
        path: "/pvc/data".to_owned(),
    };
    let rows = defined.iter().map(|([host, user, path], data)| {
        let mut row = data.clone();
        row["target"] = json!({ "host": host, "userName": user, "path": path });
        serde_json::from_value(row).unwrap()
    });
    Policy::of(&Policies::of(&source, rows.collect()), options, false).unwrap()
}

const GLOBAL: [&str; 3] = ["", "", ""];
const OWN: [&str; 3] = ["shop", "app", "/pvc/data"];

#[test]
fn most_specific_policy_wins_and_those_of_other_sources_do_not_count() {
    let applying = [
        GLOBAL,
        ["shop", "", ""],
        ["shop", "app", ""],
        ["shop", "app", "/"],
        ["shop", "app", "/pvc"],
        OWN,
    ];
    let others = [
        ["other", "", ""],
        ["shop", "other", "/pvc/data"],
        ["shop", "app", "/pvc/dat"],
        ["shop", "app", "/pvc/data/sub"],
    ];
    let limit = |target, bytes: usize| (target, json!({ "files": { "maxFileSize": bytes } }));

    for count in 1..=applying.len() {
        let mut defined: Vec<_> = others.map(|target| limit(target, 99)).into();
        defined.extend((1..=count).map(|bytes| limit(applying[bytes - 1], bytes)));
        assert_eq!(
            policy(&defined, &BackupOptions::default()).max_file_bytes,
            count as u64
        );
    }

    let cut_off = [limit(GLOBAL, 1), (["shop", "", ""], json!({ "noParent": true }))];
    assert_eq!(
        policy(&cut_off, &BackupOptions::default()).max_file_bytes,
        u64::MAX
    );
}

#[test]
fn options_are_applied_and_revert_to_inherited() {
    let settings = |rule, compressor, extension| json!({ "files": { "ignore": [rule] }, "compression": { "compressorName": compressor, "neverCompress": [extension] } });
    let defined = [
        (GLOBAL, settings("*.log", "zstd", ".zip")),
        (OWN, settings("*.old", "gzip", ".txt")),
    ];
    let compressions =
        |policy: &Policy| ["a.zip", "a.txt", "a.jpg"].map(|name| policy.compression_of(name.as_ref(), 1));

    let options = BackupOptions {
        ignore: Some(vec!["*.tmp".to_owned()]),
        compressor: Some("zstd-fastest".to_owned()),
        never_compress: vec![".jpg".to_owned()],
        ..BackupOptions::default()
    };
    let applied = policy(&defined, &options);
    assert_eq!(applied.ignore, ["*.log", "*.tmp"]);
    assert_eq!(compressions(&applied), [0, 0x1101, 0]);

    let reverted = policy(&defined, &BackupOptions::default());
    assert_eq!(reverted.ignore, ["*.log"]);
    assert_eq!(compressions(&reverted), [0, 0x1100, 0x1100]);
}

#[test]
fn inherited_rules_with_negations_are_not_copied() {
    let defined = [(GLOBAL, json!({ "files": { "ignore": ["!keep.log", "*.log"] } }))];
    let options = BackupOptions {
        ignore: Some(vec!["*.tmp".to_owned()]),
        ..BackupOptions::default()
    };
    assert_eq!(policy(&defined, &options).ignore, ["*.tmp"]);
    assert_eq!(
        policy(&defined, &BackupOptions::default()).ignore,
        ["!keep.log", "*.log"]
    );
}
