//! Restores to storage that has no hard links or no symlinks. A seccomp filter gives the errors of such a filesystem.

use crate::conformance::tree;
use crate::fidelity::{Setup, noise};
use holdfast_engine::{Attribute, Existing, Mismatch, RestoreOptions};
use nix::libc;
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, symlink};

#[cfg(target_arch = "x86_64")]
const SYMLINK: i64 = libc::SYS_symlink;
#[cfg(not(target_arch = "x86_64"))]
const SYMLINK: i64 = libc::SYS_symlinkat;

/// Makes a system call fail from now on, on this thread and those that it starts.
fn refuse(call: i64, errno: i32) {
    let (rules, error) = ([(call, Vec::new())].into(), SeccompAction::Errno(errno as u32));
    let architecture = std::env::consts::ARCH.try_into().unwrap();
    let filter = SeccompFilter::new(rules, SeccompAction::Allow, error, architecture).unwrap();
    seccompiler::apply_filter(&BpfProgram::try_from(filter).unwrap()).unwrap();
}

fn mismatch(path: &str, attribute: Attribute) -> Mismatch {
    let path = path.into();
    Mismatch { path, attribute }
}

fn into_new_volume(options: &mut RestoreOptions) {
    options.existing = Existing::Reject;
}

fn hard_links_become_copies(mut setup: Setup) {
    let (source, target) = (setup.fixture.source(), setup.target());
    let first = setup.write("first", noise(1, 300_000));
    xattr::set(&first, "user.note", b"1").unwrap();
    fs::set_permissions(&first, Permissions::from_mode(0o440)).unwrap();
    for name in ["second", "sub/third"] {
        fs::hard_link(&first, source.join(name)).unwrap();
    }
    let id = setup.snapshot();

    let rollback = |options: &mut RestoreOptions| (options.exclusive, options.delete_extra) = (true, true);
    for errno in [
        libc::EOPNOTSUPP,
        libc::EMLINK,
        libc::EPERM,
        libc::ENOSYS,
        libc::EXDEV,
    ] {
        refuse(libc::SYS_linkat, errno);
        let _ = fs::remove_dir_all(&target);
        for configure in [into_new_volume as fn(&mut RestoreOptions), rollback] {
            let restored = setup.restore(&id, configure).unwrap();

            let copies = ["second", "sub/third"].map(|path| mismatch(path, Attribute::HardLink));
            assert_eq!(
                (restored.files, restored.mismatches),
                (5, copies.into()),
                "{errno}"
            );
            assert!(tree(&target) == tree(&source), "{errno}");
            let copy = target.join("sub/third");
            let [expected, found] = [&first, &copy].map(|path| path.metadata().unwrap());
            assert_eq!((found.nlink(), found.mtime()), (1, expected.mtime()));
            assert_eq!(xattr::get(&copy, "user.note").unwrap().unwrap(), b"1");

            fs::remove_file(&copy).unwrap();
            fs::write(&copy, "changed").unwrap();
        }
    }

    // A copy would need more room than the link.
    refuse(libc::SYS_linkat, libc::ENOSPC);
    fs::remove_dir_all(&target).unwrap();
    let error = setup.restore(&id, into_new_volume).unwrap_err();
    assert!(error.to_string().contains("No space left"), "{error}");
}

#[test]
fn hard_links_become_copies_with_restic() {
    hard_links_become_copies(Setup::restic());
}

#[test]
#[ignore = "needs kopia"]
fn hard_links_become_copies_with_kopia() {
    hard_links_become_copies(Setup::kopia());
}

#[test]
fn symlink_that_the_storage_cannot_hold_is_reported() {
    let mut setup = Setup::restic();
    let link = setup.fixture.source().join("link");
    symlink("a", &link).unwrap();
    let id = setup.snapshot();
    fs::remove_file(link).unwrap();

    for errno in [libc::EOPNOTSUPP, libc::EPERM, libc::ENOSYS] {
        refuse(SYMLINK, errno);
        let restored = setup.restore(&id, into_new_volume).unwrap();
        assert_eq!(restored.mismatches, [mismatch("link", Attribute::Symlink)]);
        assert!(tree(&setup.target()) == tree(&setup.fixture.source()));
        fs::remove_dir_all(setup.target()).unwrap();
    }

    // Another attempt may succeed.
    refuse(SYMLINK, libc::EIO);
    setup.restore(&id, into_new_volume).unwrap_err();
}
