//! Tests that a maximum-size delete batch fits the size limits and survives being killed midway.

use crate::support::{Fixture, batch, ids_in, member};
use std::fs;
use std::path::Path;
use std::process::Stdio;
use std::time::{Duration, Instant};

const MEMBERS: usize = 200;
const ROUNDS: usize = 20;

fn copy(from: &Path, to: &Path) {
    fs::create_dir_all(to).unwrap();
    for entry in fs::read_dir(from).unwrap() {
        let entry = entry.unwrap();
        let to = to.join(entry.file_name());
        if entry.file_type().unwrap().is_dir() {
            copy(&entry.path(), &to);
        } else {
            fs::copy(entry.path(), to).unwrap();
        }
    }
}

#[test]
fn killed_batch_is_fully_confirmed_on_retry() {
    let fixture = Fixture::new();
    let started = Instant::now();
    let taken = fixture.back_up(0..MEMBERS);
    println!("{MEMBERS} backups in one run: {:?}", started.elapsed());
    let operation = batch(taken.iter().map(member).collect());
    let spec = fixture.spec(operation.clone());
    let size = serde_json::to_string(&spec).unwrap().len();
    assert!(size <= holdfast_protocol::WORK_LIMIT, "{size}");
    let repository = fixture.path("repository");
    let full = fixture.path("full");
    copy(&repository, &full);
    let mut interrupted = 0;
    for round in 0..ROUNDS {
        let mut child = fixture.command(&spec).stdout(Stdio::null()).spawn().unwrap();
        let deadline = Instant::now() + Duration::from_secs(60);
        while ids_in(&repository).len() == MEMBERS && Instant::now() < deadline {
            std::hint::spin_loop();
        }
        child.kill().unwrap();
        child.wait().unwrap();
        let left = ids_in(&repository).len();
        println!("round {round}: killed with {left} of {MEMBERS} left");
        assert!(left < MEMBERS, "the mover never began to delete");
        let started = Instant::now();
        let again = fixture.run(operation.clone());
        println!("second run: {:?}", started.elapsed());
        assert_eq!(again.code, Some(0), "{}", again.message);
        let result_codes = again.result_codes();
        assert_eq!(result_codes.len(), MEMBERS);
        assert_eq!(result_codes.matches('D').count(), left);
        assert_eq!(result_codes.matches('A').count(), MEMBERS - left);
        assert!(fixture.ids().is_empty());
        interrupted += usize::from(left > 0);
        if interrupted >= 3 {
            return;
        }
        fs::remove_dir_all(&repository).unwrap();
        copy(&full, &repository);
    }
    assert!(
        interrupted > 0,
        "no kill hit the middle of a batch in {ROUNDS} rounds"
    );
}
