//! Tests that the cost of a restore does not depend on the holes of a sparse file.

use super::{backup, dry_run, replace_volume, succeeded, take};
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs::File;
use std::os::unix::fs::{FileExt as _, MetadataExt as _};

on_both_engines! {
    |engine| engine;
    restore_reads_no_hole_and_clears_data_that_was_written_into_one: "slow", "slow, needs kopia";
}

const FILE_BYTES: u64 = 256 << 20;

/// Runs an operation, and returns the bytes that the mover has read from any file.
fn bytes_read(fixture: &Fixture, operation: Operation) -> u64 {
    let script = r#""$0" && grep rchar /proc/$$/io >&2"#;
    let run = succeeded(fixture.finish(fixture.command_in_shell(script, &fixture.spec(operation))));
    let (_, count) = run.stderr.rsplit_once("rchar: ").unwrap();
    count.trim().parse().unwrap()
}

fn restore_reads_no_hole_and_clears_data_that_was_written_into_one(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let path = fixture.path("source/sparse");
    let write_at = |offset| {
        let file = File::options().write(true).open(&path).unwrap();
        file.write_all_at(b"data", offset).unwrap();
    };
    let read_at = |offset| {
        let mut bytes = [1; 4];
        File::open(&path)
            .unwrap()
            .read_exact_at(&mut bytes, offset)
            .unwrap();
        bytes
    };
    File::create(&path).unwrap().set_len(FILE_BYTES).unwrap();
    write_at(FILE_BYTES / 4);
    let chosen = take(&fixture, backup(&fixture, "first"));

    // Without a safety backup, a changed file is copied. With one, it would be patched.
    let restore = || Operation::Restore {
        item: replace_volume(&fixture, &chosen),
    };
    for is_changed in [false, true] {
        if is_changed {
            write_at(FILE_BYTES / 2);
        }
        for operation in [dry_run(&fixture, &chosen), restore()] {
            let bytes = bytes_read(&fixture, operation);
            assert!(
                bytes < FILE_BYTES / 4,
                "read {bytes} bytes; changed: {is_changed}"
            );
        }

        assert_eq!([FILE_BYTES / 4, FILE_BYTES / 2].map(read_at), [*b"data", [0; 4]]);
        let restored = path.metadata().unwrap();
        assert_eq!(restored.len(), FILE_BYTES);
        assert!(restored.blocks() * 512 < 1 << 20);
    }
}
