//! Tests what repository maintenance waits for, and who owns it.

use holdfast_core::periodic::maintenance::lease::{Found, Lease, Takeover, lease};
use holdfast_core::periodic::maintenance::{DeletedData, MaintenanceWait, RepositoryActivity, wait};

#[test]
fn every_run_waits_for_delete_jobs_but_only_one_that_frees_space_waits_for_a_hold() {
    use MaintenanceWait::{DeletionsPaused, DeletionsRunning, MassDeletionHeld};
    for (deletions_paused, mass_deletion_held, deleting, freeing, other) in [
        (false, false, false, None, None),
        (true, false, false, Some(DeletionsPaused), None),
        (false, true, false, Some(MassDeletionHeld), None),
        (false, false, true, Some(DeletionsRunning), Some(DeletionsRunning)),
    ] {
        let activity = RepositoryActivity {
            deletions_paused,
            mass_deletion_held,
            deleting,
        };
        assert_eq!(wait(activity, DeletedData::Removed), freeing, "{activity:?}");
        assert_eq!(wait(activity, DeletedData::Kept), other, "{activity:?}");
    }
}

#[test]
fn only_force_replaces_owner() {
    use Takeover::{Force, Never, Prompt};
    for takeover in [Never, Prompt, Force] {
        assert_eq!(lease(Found::Unsupported, "we", takeover), Lease::Owned);
        assert_eq!(lease(Found::Unowned, "we", takeover), Lease::Claim);
        assert_eq!(lease(Found::Owner("we"), "we", takeover), Lease::Owned);
        let expected = match takeover {
            Force => Lease::Claim,
            Never | Prompt => Lease::Yield,
        };
        assert_eq!(lease(Found::Owner("they"), "we", takeover), expected);
    }
}
