//! Lets a test act at a known point of a Kopia backup.

use crate::bucket::Bucket;
use crate::support::{Fixture, Run, random_bytes};
use holdfast_protocol::work::{BackupItem, Operation};
use std::fs;
use std::path::{Path, PathBuf};

/// Gives the backups of `operation` a compressor that only kopia has, so that they write through its server.
pub fn through_server(mut operation: Operation) -> Operation {
    if let Operation::Backup { items } = &mut operation {
        for item in items {
            item.options.compressor = Some("gzip".to_owned());
        }
    }
    operation
}

/// A script for [`Fixture::run_wrapped`] that runs `commands` in the fixture's directory whenever a backup starts kopia's
/// server. The backup has then listed the volume and chosen its parent, but has not begun to store files.
pub fn before_reading(fixture: &Fixture, commands: &str) -> String {
    let directory = fixture.dir.path().display();
    format!(
        r#"case "$*" in *'server start'*) (cd '{directory}' && {{ {commands}; }}) >&2 </dev/null || exit 1; esac"#
    )
}

/// Runs a backup, and the `commands` between its listing of the volume and its reading.
pub fn change_before_reading(fixture: &Fixture, commands: &str, backup: Operation) -> Run {
    let script = before_reading(fixture, &format!("touch has-run; {commands}"));
    let run = fixture.run_wrapped(&script, through_server(backup));
    assert!(
        fs::remove_file(fixture.path("has-run")).is_ok(),
        "{}",
        run.message
    );
    run
}

/// Creates entries in `directory`, and returns them in the order in which one thread reads them. That is the order of their
/// names if the directory has just changed, and otherwise that of the file system. `create` gets the position and the path.
pub fn in_reading_order<const N: usize>(directory: &Path, create: impl Fn(usize, &Path)) -> [PathBuf; N] {
    for attempt in 0.. {
        let paths = std::array::from_fn(|position| directory.join(format!("entry-{attempt}-{position}")));
        // Some file systems list the newest entry first.
        for number in 0..N {
            let position = if attempt % 2 == 0 { number } else { N - 1 - number };
            create(position, &paths[position]);
        }

        let listed = fs::read_dir(directory)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        if listed.filter(|path| paths.contains(path)).is_sorted() {
            return paths;
        }
        for path in paths {
            fs::remove_file(&path)
                .or_else(|_| fs::remove_dir_all(&path))
                .unwrap();
        }
    }
    unreachable!("the attempts have no end")
}

/// Writes a file that fills a pack before its last chunk.
pub fn write_more_than_a_pack(path: &Path) {
    fs::write(path, random_bytes(37 << 20)).unwrap();
}

/// Runs a backup with one thread, and calls `meanwhile` at its first upload. That is within the file of
/// [`write_more_than_a_pack`], or else after the whole volume has been read.
pub fn change_at_first_upload(bucket: &Bucket, mut item: BackupItem, meanwhile: impl FnOnce()) -> Run {
    item.options.parallel_reads = Some(1);
    let spec = bucket.fixture.spec(Operation::Backup { items: vec![item] });
    bucket.pause_backup(bucket.command(spec), meanwhile)
}
