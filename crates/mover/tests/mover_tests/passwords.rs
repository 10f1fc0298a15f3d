//! Tests which password a Secret's bytes stand for, when a repository is created and when it is opened.

use crate::known_damage::back_up_with_cache;
use crate::restores::restore_item;
use crate::support::{Fixture, PASSWORD, on_both_engines};
use holdfast_engine::restic::Restic;
use holdfast_engine::{Engine as _, Password};
use holdfast_protocol::outcome::FailureClass;
use holdfast_protocol::restore::Existing;
use holdfast_protocol::work::{EngineKind, Operation};
use std::fs;

const CREATE: Operation = Operation::Bootstrap { create: true };
const OPEN: Operation = Operation::Bootstrap { create: false };

on_both_engines! {
    |engine| engine;
    file_opens_the_repository_however_it_was_saved, "needs kopia";
    invisible_character_creates_no_repository, "needs kopia";
    new_repository_gets_the_decoded_text: "slow", "slow, needs kopia";
}

fn set_secret(fixture: &Fixture, bytes: impl AsRef<[u8]>) {
    fs::write(fixture.path("secret/KOPIA_PASSWORD"), bytes).unwrap();
}

fn empty(engine: EngineKind) -> Fixture {
    Fixture {
        engine,
        ..Fixture::empty()
    }
}

fn file_opens_the_repository_however_it_was_saved(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let marked = format!("\u{feff}{PASSWORD}\r\n");
    let utf16 = marked.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for file in [
        utf16,
        marked.into_bytes(),
        format!("{PASSWORD} \n\n").into_bytes(),
    ] {
        set_secret(&fixture, &file);
        assert_eq!(fixture.run(OPEN).cause(), "", "{file:?}");
    }
}

fn invisible_character_creates_no_repository(engine: EngineKind) {
    let fixture = empty(engine);
    let mut spec = fixture.spec(CREATE);
    spec.repository.backend = fixture.backend("repository/shop\u{a0}");
    let location = fixture.run_spec(&spec);
    set_secret(&fixture, format!("{PASSWORD}\u{200b}\n"));

    for (run, character) in [(location, "U+00A0"), (fixture.run(CREATE), "U+200B")] {
        assert!(run.cause().contains(character), "{}", run.message);
    }
    assert_eq!(fs::read_dir(fixture.path("repository")).unwrap().count(), 0);
}

fn new_repository_gets_the_decoded_text(engine: EngineKind) {
    let fixture = empty(engine);
    set_secret(&fixture, format!("\u{feff}{PASSWORD}\r\n"));
    assert_eq!(fixture.run(CREATE).class(), None);
    set_secret(&fixture, PASSWORD);
    assert_eq!(fixture.run(OPEN).class(), None);
}

#[test]
#[ignore = "slow"]
fn password_with_a_newline_or_a_byte_order_mark_still_opens() {
    // restic takes RESTIC_PASSWORD as it is, and format 1 removes only the newline.
    for (password, secret) in [("old\n", "old\n"), ("\u{feff}old", "\u{feff}old\r\n")] {
        let fixture = Fixture::empty();
        let at = fixture.path("repository").as_path().into();
        Restic.initialize(&at, &Password::new(password)).unwrap();

        set_secret(&fixture, secret);
        assert_eq!(fixture.run(OPEN).cause(), "", "{secret:?}");
        set_secret(&fixture, "old");
        assert_eq!(fixture.run(OPEN).class(), Some(FailureClass::InvalidPassword));
    }
}

#[test]
#[ignore = "needs kopia"]
fn own_reader_trims_the_password_like_kopia() {
    let fixture = Fixture::with(EngineKind::Kopia);
    let taken = fixture.back_up(0..1).remove(0);
    set_secret(&fixture, format!("{PASSWORD} "));
    fixture.directory("target", 0o755);

    let item = restore_item(&fixture, &taken, Existing::Reject);
    let run = fixture.run(Operation::Restore { item });
    assert_eq!(run.class(), None);
    assert!(!run.stderr.contains("reading through kopia"), "{}", run.stderr);
}

#[test]
#[ignore = "slow, needs kopia"]
fn wrong_reading_does_not_empty_the_cache_volume() {
    let fixture = Fixture::with(EngineKind::Kopia);
    set_secret(&fixture, format!("\u{feff}{PASSWORD}"));
    fixture.directory("cache/contents", 0o755);
    fs::write(fixture.path("cache/contents/marker"), "").unwrap();

    assert_eq!(back_up_with_cache(&fixture, fixture.item("uid")).class(), None);
    assert!(fixture.path("cache/contents/marker").exists());
}
