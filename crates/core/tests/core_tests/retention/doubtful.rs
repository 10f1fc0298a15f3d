//! Tests that a doubtful backup never takes the place of a good one.

use holdfast_core::history::{Flaw, Standing};
use holdfast_core::retention::{Completed, Keep, KeepReason, retain};
use jiff::{SignedDuration, Timestamp};
use proptest::prelude::*;
use std::collections::BTreeSet;

/// Takes a backup every five hours, and prunes after each one. Returns all backups, and those that are left.
fn run(doubts: &[bool], keep: &Keep) -> (Vec<Completed>, Vec<Completed>) {
    let (mut all, mut left) = (Vec::new(), Vec::new());
    for (number, &doubtful) in (0..).zip(doubts) {
        let backup = Completed {
            uid: number.to_string(),
            id: number.to_string().into(),
            ended_at: Timestamp::UNIX_EPOCH + SignedDuration::from_hours(5 * number),
            standing: Standing {
                flaw: doubtful.then_some(Flaw::Inconsistent),
                ..Standing::default()
            },
            ..Completed::default()
        };
        all.push(backup.clone());
        left.push(backup);
        let kept = retain(&left, Some(keep)).why;
        left.retain(|backup| kept.contains_key(&backup.uid));
    }
    (all, left)
}

#[test]
fn three_doubtful_backups_do_not_prune_the_only_good_one() {
    let keep = Keep {
        latest: Some(3),
        ..Keep::default()
    };
    let (_, left) = run(&[false, true, true, true, true], &keep);
    let retained = retain(&left, Some(&keep));
    assert_eq!(retained.keep, ["4", "3", "2", "0"]);
    assert_eq!(retained.why["0"], BTreeSet::from([KeepReason::LastGood]));
}

proptest! {
    #[test]
    fn no_period_loses_its_good_backup_to_a_doubtful_one(
        doubts in prop::collection::vec(prop::bool::weighted(0.7), 1..60),
        latest in 0..4_u32,
        daily in 1..8_u32,
    ) {
        let keep = Keep { latest: Some(latest), daily: Some(daily), ..Keep::default() };
        let (all, left) = run(&doubts, &keep);

        let day = |backup: &Completed| backup.ended_at.as_second() / 86_400;
        let days = all.chunk_by(|a, b| day(a) == day(b)).rev().take(daily as usize);
        for backups in days.chain([&all[..]]) {
            let best = backups.iter().rfind(|backup| backup.standing.is_good()).or(backups.last());
            prop_assert!(left.contains(best.unwrap()), "{best:?} is pruned");
        }
        prop_assert_eq!(left.last(), all.last());
        prop_assert!(left.len() <= (latest + daily + 1) as usize);
    }
}
