//! Compares the files that a backup excludes with those that `kopia snapshot create` excludes.

use crate::cli::{KopiaCli, binary, kopia};
use crate::conformance::{Fixture, InDirectory as _, password};
use crate::repository_ext::RepositoryExt as _;
use holdfast_engine::{ProgressCounter, RestoreOptions};
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

/// The paths of the files, separated by `|`.
const TREE: &[u8] = b"a|b|^|-|]|*|1|A|ab|a |b |!a|#a|\xc3\xa9|\xc3\x89|\xd9\xa3|x\xe2\x82|caf\xe9.tmp|a.tmp|a\n.tmp|a.log|\
    keep.log|x.{a,b}|x.a|file1|filed]|cache|d/a|d/ba|d/a.log|d/keep.log|d/cache/f|d/e/a|d/e/f/a|e/d/a|e/fd/a|ax/b";

/// The contents of one ignore file each. Those that show a bug of kopia are in the tests of `backup::rules`.
const RULES: &[&str] = &[
    "*.tmp",
    "/a",
    "d/a",
    "cache/",
    "d/*",
    "*/a",
    "**/d/a",
    "d/**",
    "d/**/",
    "d/**/a",
    "/d/**ba",
    "**d/a",
    "/?",
    "x??",
    "[a-cé]",
    "[!a-z]",
    "[^a]",
    "[a-]\n[\\]]",
    "[z-a]\n[]\nb",
    "[[:digit:]^]",
    "[[:UPPER:]]",
    "[[:punct:]]",
    "file[[:digit:]]",
    "*.{a,b}",
    "\\*\n\\!a\n\\#a",
    "#a\n\n  ab \t\r\n",
    "a\\ \nb ",
    "*.log\n!keep*",
    "!keep*\n*.log",
    "*.log\n!keep*\n/d/*.log",
    "d\n!d/a",
    "*\n!*/\n!*.log",
    "b\n!a*b",
];

/// Each file holds its escaped path, because kopia changes a name that is not UTF-8.
fn write_tree(root: &Path, rules: &str) {
    for name in TREE.split(|byte| *byte == b'|') {
        let path = root.join(OsStr::from_bytes(name));
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name.escape_ascii().to_string()).unwrap();
    }
    fs::write(root.join(".kopiaignore"), rules).unwrap();
}

#[test]
#[ignore = "needs kopia"]
fn backup_excludes_the_same_files_as_kopia() {
    let (fixture, binary) = (Fixture::new(), binary());
    let mut repository = kopia().create(&fixture.repository(), &password()).unwrap();

    let mut requests = Vec::new();
    for (number, rules) in RULES.iter().enumerate() {
        let mut request = fixture.request(&number.to_string());
        request.read_from.push(number.to_string());
        request.source.path = format!("/pvc/{number}");
        write_tree(&request.read_from, rules);
        requests.push(request);
    }
    repository.back_up(&requests, &mut |_, _| {}).unwrap();

    let mut create = vec!["snapshot", "create"];
    create.extend(requests.iter().map(|it| it.read_from.to_str().unwrap()));
    KopiaCli::at(&binary, &fixture.repository()).ok(&create);

    let repository = kopia().connect(&fixture.repository(), &password()).unwrap();
    let snapshots = repository.list().unwrap().snapshots;
    let files_of = |source: &str| -> BTreeSet<_> {
        let snapshot = snapshots.iter().find(|it| it.source.path == source).unwrap();
        let target = tempfile::tempdir().unwrap();
        let (options, progress) = (RestoreOptions::default(), ProgressCounter::default());
        let plan = repository.plan_restore(snapshot, target.path(), &options, &progress);
        plan.unwrap().execute().unwrap();
        let files = crate::kopia::files(target.path()).into_iter();
        files.map(|file| fs::read_to_string(file).unwrap()).collect()
    };

    let count = TREE.split(|byte| *byte == b'|').count();
    for (request, rules) in requests.iter().zip(RULES) {
        let expected = files_of(request.read_from.to_str().unwrap());
        assert!((1..=count).contains(&expected.len()), "{rules:?} tests nothing");
        assert_eq!(files_of(&request.source.path), expected, "{rules:?}");
    }
}
