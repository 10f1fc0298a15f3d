//! Tests what backups and rollbacks report about the attributes and hard links that Kopia cannot store.

use super::{backup, backup_item, first_byte, replace_volume, set_default_acl, succeeded, take};
use crate::ext4::empty_volume;
use crate::restores::result;
use crate::support::{Fixture, on_both_engines};
use holdfast_protocol::restore::{AttributeLoss, RestoreResult};
use holdfast_protocol::work::{EngineKind, Operation};
use rustix::fs::{XattrFlags, setxattr};
use std::fs;

on_both_engines! {
    |engine| engine;
    rollback_destroys_attributes_only_with_consent, "needs kopia";
    backup_counts_the_omitted_attributes_that_are_not_inherited, "needs kopia";
}

fn rollback_destroys_attributes_only_with_consent(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    let chosen = take(&fixture, backup(&fixture, "first"));
    fs::write(fixture.path("source/a"), "!").unwrap();
    setxattr(fixture.path("source/a"), "user.key", b"1", XattrFlags::empty()).unwrap();

    let mut item = replace_volume(&fixture, &chosen);
    item.exclusive = true;
    item.dry_run = true;
    item.attribute_loss = Some(AttributeLoss::Allow);
    let check = fixture.run(Operation::Restore { item: item.clone() });
    let RestoreResult::Checked {
        changes: Some(changes),
    } = result(&check)
    else {
        panic!("{}", check.message);
    };
    assert_eq!(changes.losses.attributes.example, "a");

    item.dry_run = false;
    item.attribute_loss = Some(AttributeLoss::Reject);
    let refused = fixture.run(Operation::Restore { item: item.clone() });
    assert!(matches!(result(&refused), RestoreResult::Rejected { .. }));
    assert!(refused.message.contains("--allow-attribute-loss"));
    assert_eq!(first_byte(&fixture, "source/a"), '!');

    item.attribute_loss = Some(AttributeLoss::Allow);
    succeeded(fixture.run(Operation::Restore { item }));
    assert_ne!(first_byte(&fixture, "source/a"), '!');
}

fn backup_counts_the_omitted_attributes_that_are_not_inherited(engine: EngineKind) {
    let fixture = Fixture::with(engine);
    set_default_acl(&fixture.path("source"));
    fs::create_dir(fixture.path("source/inherits")).unwrap();
    fs::write(fixture.path("source/inherits/file"), "").unwrap();
    setxattr(fixture.path("source/a"), "user.key", b"1", XattrFlags::empty()).unwrap();

    let taken = take(&fixture, backup(&fixture, "first"));
    assert_eq!(
        taken.attributes_omitted,
        (engine == EngineKind::Kopia).then_some(1)
    );
}

#[test]
#[ignore = "needs kopia, root"]
fn kopia_backup_reports_hard_links_whose_copies_would_not_fit() {
    const FILE_BYTES: usize = 4 << 20;
    let fixture = Fixture::with(EngineKind::Kopia);
    let volume = empty_volume(&fixture.path("image"));
    fs::write(volume.path().join("file"), vec![1; FILE_BYTES]).unwrap();

    let link_and_back_up = |name: &str| {
        fs::hard_link(volume.path().join("file"), volume.path().join(name)).unwrap();
        let mut item = backup_item(&fixture, name, false);
        item.read_from = volume.path().display().to_string();
        take(&fixture, Operation::Backup { items: vec![item] }).expanded_bytes
    };
    assert_eq!(link_and_back_up("second"), None);
    // The copies are smaller than the volume's nominal size, but not than what ext4 leaves of it.
    assert_eq!(link_and_back_up("third"), Some(3 * FILE_BYTES as u64));
}
