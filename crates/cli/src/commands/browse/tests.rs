//! Runs the client against recorded answers, including those of a malicious backup.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use anyhow::Result;
use holdfast_protocol::browse::{Backup, Change, File, Kind, Response, send};
use jiff::Timestamp;
use tokio::io::AsyncWriteExt as _;

use super::render;
use super::{Cat, only_path, read};
use crate::backups::browse::compare::{self, Evidence};
use crate::backups::browse::download::{Download, Summary};
use crate::backups::browse::protocol::{Client, Disconnected, path_of};
use crate::backups::selection::Names;
use crate::terminal::output::Output;

fn file(path: &str, kind: Kind, contents: &str) -> File {
    File {
        path: path.to_owned(),
        raw_path: None,
        kind,
        size: contents.len() as u64,
        target: (kind == Kind::Symlink).then(|| contents.to_owned()),
        log: None,
        log_file: None,
        mode: 0o4777,
        uid: 0,
        gid: 0,
        modified: Some(Timestamp::UNIX_EPOCH),
        fingerprint: contents.to_owned(),
    }
}

fn backup(second: i64) -> Backup {
    Backup {
        id: format!("id-{second}").into(),
        started: Timestamp::from_second(second).unwrap(),
    }
}

/// Downloads the entries from a session whose answer lacks its last `cut` bytes.
async fn download(to: &Path, entries: &[(&str, Kind, &str)], cut: usize) -> Result<Summary> {
    let mut answer: Vec<u8> = Vec::new();
    send(&mut answer, &Response::Done)?;
    for (path, kind, contents) in entries {
        let file = File {
            fingerprint: String::new(),
            ..file(path, *kind, contents)
        };
        send(&mut answer, &Response::File(file))?;
        for run in contents.as_bytes().chunk_by(|a, b| (*a, *b) == (0, 0)) {
            if run[0] == 0 {
                send(&mut answer, &Response::Hole(run.len() as u64))?;
            } else {
                send(&mut answer, &Response::Data(1))?;
                answer.push(run[0]);
            }
        }
    }
    send(&mut answer, &Response::Done)?;
    let (ours, mut theirs) = tokio::io::duplex(1 << 16);
    theirs.write_all(&answer[..answer.len() - cut]).await?;
    theirs.shutdown().await?;
    let mut sink = Download::new(to.to_owned());
    let mut client = Client::open(ours, "token").await?;
    client.read(&backup(0), "top", &mut sink).await?;
    sink.finish()
}

#[tokio::test]
async fn download_writes_a_tree_without_dangerous_modes() {
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("new");
    let entries = [
        ("top", Kind::Directory, ""),
        ("top/sub", Kind::Directory, ""),
        ("top/pipe", Kind::Special, ""),
        ("top/link", Kind::Symlink, "sub/a"),
        ("top/sub/a", Kind::File, "one"),
    ];
    let summary = download(&to, &entries, 0).await.unwrap();
    assert_eq!(
        summary,
        Summary {
            files: 2,
            bytes: 8,
            skipped: 1
        }
    );
    assert_eq!(fs::read_to_string(to.join("link")).unwrap(), "one");
    let metadata = fs::metadata(to.join("sub/a")).unwrap();
    assert_eq!(metadata.permissions().mode() & 0o7777, 0o755);
    assert_eq!(metadata.modified().unwrap(), std::time::UNIX_EPOCH);
}

#[tokio::test]
async fn download_leaves_holes_for_zeros() {
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("new");
    let contents = ["", "a", "b", ""].join(&"\0".repeat(500_000));

    download(&to, &[("top", Kind::File, &contents)], 0).await.unwrap();

    assert!(fs::read_to_string(&to).unwrap() == contents);
    let blocks = std::os::unix::fs::MetadataExt::blocks(&fs::metadata(&to).unwrap());
    assert!(blocks * 512 < 500_000, "{blocks}");
}

#[tokio::test]
async fn download_never_writes_outside_its_destination() {
    let directory = tempfile::tempdir().unwrap();
    let absolute = directory.path().join("escaped").display().to_string();
    for (number, (path, kind)) in [
        ("top/../escaped", Kind::File),
        ("top/..", Kind::Directory),
        ("escaped", Kind::File),
        (absolute.as_str(), Kind::File),
        ("top/up/escaped", Kind::File),
        ("top/up", Kind::Directory),
        ("top/dangling", Kind::File),
        ("top", Kind::File),
    ]
    .into_iter()
    .enumerate()
    {
        let entries = [
            ("top", Kind::Directory, ""),
            ("top/up", Kind::Symlink, ".."),
            ("top/dangling", Kind::Symlink, "../escaped"),
            (path, kind, ""),
        ];
        let result = download(&directory.path().join(number.to_string()), &entries, 0).await;
        assert!(
            result.is_err() && !Path::new(&absolute).exists(),
            "{path}: {result:?}"
        );
    }
}

#[tokio::test]
async fn name_with_brackets_is_found_in_its_directory() -> Result<()> {
    let photo = file("photos/a [1].jpg", Kind::File, "");
    let mut answers: Vec<u8> = Vec::new();
    for response in [
        Response::Done,
        Response::Missing(None),
        Response::Version(backup(0), photo.clone()),
        Response::Done,
        Response::File(photo.clone()),
        Response::Done,
    ] {
        send(&mut answers, &response)?;
    }
    let (ours, mut theirs) = tokio::io::duplex(1 << 16);
    theirs.write_all(&answers).await?;
    theirs.shutdown().await?;

    let mut client = Client::open(ours, "token").await?;
    let mut path = "a [1].jpg".to_owned();
    read(&mut client, &backup(0), &mut path, &mut Cat::default()).await?;

    assert_eq!(path, photo.path);
    Ok(())
}

/// A session that lists these files, or (`None`) lacks the path. The stream must outlive the client's requests.
async fn listing(files: Option<&[File]>) -> Result<(Client, tokio::io::DuplexStream)> {
    let mut answers: Vec<u8> = Vec::new();
    send(&mut answers, &Response::Done)?;
    for file in files.unwrap_or_default() {
        send(&mut answers, &Response::File(file.clone()))?;
    }
    send(
        &mut answers,
        &files.map_or(Response::Missing(None), |_| Response::Done),
    )?;

    let (ours, mut theirs) = tokio::io::duplex(1 << 16);
    theirs.write_all(&answers).await?;
    Ok((Client::open(ours, "token").await?, theirs))
}

#[tokio::test]
async fn backups_of_two_sessions_are_compared_by_their_listings() -> Result<()> {
    let entries = |names: [(&str, &str); 4]| {
        names.map(|(path, text)| {
            file(
                path,
                if path == "dir" {
                    Kind::Directory
                } else {
                    Kind::File
                },
                text,
            )
        })
    };
    let older = entries([("dir", "1"), ("dir/edited", "a"), ("removed", "a"), ("same", "a")]);
    let newer = entries([("added", "a"), ("dir", "2"), ("dir/edited", "b"), ("same", "a")]);
    let compare = async |older: Option<&[File]>, newer: Option<&[File]>, evidence| {
        let (mut from, mut to) = (listing(older).await?, listing(newer).await?);
        let changes =
            compare::diff((&mut from.0, &backup(0)), (&mut to.0, &backup(1)), "/", evidence).await?;
        anyhow::Ok(changes.iter().map(path_of).collect::<Vec<_>>().join(" "))
    };

    assert_eq!(
        compare(Some(&older), Some(&newer), Evidence::Fingerprint).await?,
        "added dir/edited removed"
    );
    assert_eq!(
        compare(Some(&older), Some(&newer), Evidence::SizeAndTime).await?,
        "added removed"
    );
    assert_eq!(
        compare(Some(&older[2..]), None, Evidence::Fingerprint).await?,
        "removed same"
    );
    compare(None, None, Evidence::Fingerprint).await.unwrap_err();
    Ok(())
}

#[tokio::test]
async fn lost_connection_leaves_no_partial_file() {
    let directory = tempfile::tempdir().unwrap();
    let to = directory.path().join("new");
    // In the final message, before it, and in the data.
    for cut in [1, 7, 8, 12] {
        let error = download(&to, &[("top", Kind::File, "abc")], cut)
            .await
            .unwrap_err();
        assert!(error.is::<Disconnected>() && !to.exists(), "{cut}: {error:#}");
    }
}

#[test]
fn versions_and_missing_paths_name_the_newest_backup() {
    let names = Names::from([("id-2".into(), "deletedsnapshot/b".to_owned())]);
    let found = [(1, "old"), (2, "old"), (3, "newer")].map(|(n, text)| render::Version {
        pvc: Some("data".to_owned()),
        backup: backup(n),
        file: file("f", Kind::File, text),
    });
    let text = render::versions(&found, &names, Output::Table.into()).unwrap();
    let rows: Vec<_> = text
        .lines()
        .map(|line| line.split_whitespace().take(4).collect::<Vec<_>>().join(" "))
        .collect();
    assert_eq!(
        rows[1..],
        [
            "deletedsnapshot/b data 1970-01-01T00:00:02Z 2",
            "- data 1970-01-01T00:00:03Z 1"
        ]
    );
    for (second, expected) in [
        (2, "with deletedsnapshot/b,"),
        (3, "with --at 1970-01-01T00:00:03Z,"),
    ] {
        let message = render::missing("f", Some(&backup(second)), &names, |path| {
            holdfast_core::command::Command::new("find wiki").arg(path)
        });
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn path_with_a_wildcard_is_passed_on_to_find() {
    let message = render::missing("*.txt", None, &Names::new(), |pattern| {
        holdfast_core::command::Command::new("find wiki").arg(pattern)
    });
    assert!(message.contains("find wiki '*.txt'"), "{message}");
}

#[test]
fn suggested_pattern_matches_a_name_with_special_characters() {
    for name in ["a [1].jpg", "{a,b}", "[", r"a\b"] {
        let message = render::missing(name, None, &Names::new(), |pattern| {
            holdfast_core::command::Command::new("find wiki").arg(pattern)
        });

        let words = shell_words::split(message.split('`').nth(1).unwrap()).unwrap();
        let pattern = globset::Glob::new(words.last().unwrap())
            .unwrap()
            .compile_matcher();
        assert!(pattern.is_match(format!("old {name}")), "{message}");
        assert!(!pattern.is_match("a 1.jpg"), "{message}");
    }
}

#[test]
fn missing_backup_names_the_oldest_one_or_the_recycle_bin() {
    let all = [1, 2].map(backup);
    let binned = ["id-1", "id-2"].map(str::to_owned);
    for (count, expected) in [
        (0, "oldest backup is of 1970-01-01T00:00:01Z"),
        (1, "00:00:02Z"),
        (2, "recycle bin"),
    ] {
        let message = render::no_backup("it", &all, &binned[..count], "a");
        assert!(message.contains(expected), "{message}");
    }
}

#[test]
fn listing_shows_link_targets_and_diff_shows_what_changed() {
    let text = render::files(&[file("l", Kind::Symlink, "a/b")], Output::Table.into()).unwrap();
    assert!(text.contains("l -> a/b"), "{text}");
    let before = file("f", Kind::File, "same");
    let changed = [
        File {
            mode: 0o644,
            ..before.clone()
        },
        file("f", Kind::Directory, ""),
    ];
    let changes = changed.map(|after| Change {
        before: Some(before.clone()),
        after: Some(after),
    });
    let text = render::changes(&changes, Output::Table.into()).unwrap();
    let words = text.split_whitespace().skip(4).collect::<Vec<_>>().join(" ");
    assert_eq!(words, "permissions 4777 0:0 0644 0:0 f type file directory f/");
}

#[test]
fn file_names_cannot_control_the_terminal() {
    let evil = file("a\x1b[2Jb", Kind::File, "");
    let removed = Change {
        before: Some(evil.clone()),
        after: None,
    };
    let text = render::changes(&[removed], Output::Table.into()).unwrap()
        + &render::files(&[evil], Output::Wide.into()).unwrap();
    assert!(text.contains("removed") && !text.contains('\x1b'), "{text:?}");
}

#[test]
fn file_name_stands_for_its_only_path() {
    let found = [(1, "pages/home.md"), (2, "pages/home.md"), (2, "drafts/home.md")]
        .map(|(n, path)| (backup(n), file(path, Kind::File, "")));
    assert_eq!(only_path("home.md", &[]).unwrap(), None);
    assert_eq!(
        only_path("home.md", &found[..2]).unwrap().as_deref(),
        Some("pages/home.md")
    );
    let error = only_path("home.md", &found).unwrap_err().to_string();
    assert!(
        error.contains("drafts/home.md") && error.contains("pages/home.md"),
        "{error}"
    );
}
