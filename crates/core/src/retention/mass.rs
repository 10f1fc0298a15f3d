//! Holds retention for user approval when a policy edit or an adoption would prune many snapshots at once
//! (`docs/design.md` 3.7).
//!
//! - Routine pruning is never held, and threshold 0 disables the check.
//! - After an edit, or when no completed run is recorded, reaching the threshold needs approval for that
//!   `metadata.generation`. The approval expires once a run completes.
//! - An adoption counts as a separate edit with its own approval value, so a value left in a manifest does
//!   not cover it. While an adoption is incomplete, even one prune is held.
//! - A hold remains if the count drops. It ends on approval, another edit, or when nothing is left to prune.

use crate::hash::fnv1a;
use jiff::Timestamp;

/// One evaluation of a policy's retention.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PruneRun<'a> {
    /// Number of Snapshots to prune.
    pub prunes: usize,
    /// UIDs of the adopted Snapshots among them.
    pub adopted: &'a [&'a str],
    /// Strictest threshold of the affected repositories; 0 disables the check.
    pub threshold: u32,
    /// `metadata.generation` of the policy.
    pub generation: Option<i64>,
    /// Generation at the last completed run.
    pub completed: Option<i64>,
    /// Time of the last adoption. Part of the approval value until a run completes.
    pub taken_over: Option<Timestamp>,
    /// The last adoption is incomplete, so the rest may arrive and be pruned a few at a time.
    pub partial: bool,
    /// Pruning is already held for this generation.
    pub held: bool,
    /// The annotation `…/allow-mass-prune`.
    pub acknowledged: Option<&'a str>,
}

/// Whether pruning proceeds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PruneVerdict {
    /// Prune.
    Proceed,
    /// Held after a policy edit until the annotation has this value.
    HeldForEdit(String),
    /// Held because of adopted Snapshots until the annotation has this value.
    HeldForAdopted(String),
}

/// Approval value for an edit, or for an adoption since the last completed run.
fn edit_token(run: &PruneRun<'_>, generation: &str) -> String {
    match (run.completed, run.taken_over) {
        (None, Some(at)) => format!("{generation}-{:016x}", fnv1a(at.to_string().bytes())),
        (Some(_), _) | (None, None) => generation.to_owned(),
    }
}

/// Approval value for exactly this set of adopted Snapshots.
fn adopted_token(generation: &str, uids: &[&str]) -> String {
    let mut sorted = uids.to_vec();
    sorted.sort_unstable();
    let bytes = sorted.iter().flat_map(|uid| uid.bytes().chain([0]));
    format!("{generation}-{:016x}", fnv1a(bytes))
}

/// Decides whether the run may prune.
#[must_use]
pub fn judge(run: &PruneRun<'_>) -> PruneVerdict {
    let must_hold = |count: usize| {
        let latched = run.held && count > 0;
        run.threshold != 0 && (latched || u32::try_from(count).map_or(true, |count| count >= run.threshold))
    };
    let generation = run
        .generation
        .map_or_else(String::new, |generation| generation.to_string());
    let edited = run.generation.is_none() || run.completed != run.generation;
    let approved = |value: &str| run.generation.is_some() && run.acknowledged == Some(value);
    let edit = edit_token(run, &generation);
    if edited && approved(&edit) {
        return PruneVerdict::Proceed;
    }
    let adopted = adopted_token(&generation, run.adopted);
    // A gradual adoption would never reach the threshold.
    let trickles = run.partial && run.threshold != 0 && run.prunes > 0;
    if edited && (must_hold(run.prunes) || trickles) {
        PruneVerdict::HeldForEdit(edit)
    } else if must_hold(run.adopted.len()) && !approved(&adopted) {
        // The edit's approval value covers the adopted Snapshots too.
        PruneVerdict::HeldForAdopted(if edited { edit } else { adopted })
    } else {
        PruneVerdict::Proceed
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn routine(prunes: usize) -> PruneRun<'static> {
        PruneRun {
            prunes,
            adopted: &[],
            threshold: 10,
            generation: Some(4),
            completed: Some(4),
            taken_over: None,
            partial: false,
            held: false,
            acknowledged: None,
        }
    }

    #[test]
    fn routine_pruning_is_never_held() {
        assert_eq!(judge(&routine(5000)), PruneVerdict::Proceed);
    }

    #[test]
    fn threshold_after_edit_requires_approval() {
        for completed in [None, Some(3), Some(5)] {
            let edited = |prunes| PruneRun {
                completed,
                ..routine(prunes)
            };
            assert_eq!(judge(&edited(9)), PruneVerdict::Proceed);
            assert_eq!(judge(&edited(10)), PruneVerdict::HeldForEdit("4".to_owned()));
            assert_eq!(
                judge(&edited(usize::MAX)),
                PruneVerdict::HeldForEdit("4".to_owned())
            );
            let off = PruneRun {
                threshold: 0,
                ..edited(5000)
            };
            assert_eq!(judge(&off), PruneVerdict::Proceed);
        }
    }

    #[test]
    fn approval_must_match_generation_exactly() {
        for (acknowledged, proceeds) in [
            (Some("4"), true),
            (Some("3"), false),
            (Some("5"), false),
            (Some("04"), false),
            (Some(" 4"), false),
            (Some(""), false),
            (None, false),
        ] {
            let run = PruneRun {
                completed: None,
                acknowledged,
                ..routine(50)
            };
            assert_eq!(judge(&run) == PruneVerdict::Proceed, proceeds, "{acknowledged:?}");
        }
        let unknown = PruneRun {
            generation: None,
            completed: None,
            acknowledged: Some(""),
            ..routine(50)
        };
        assert_eq!(judge(&unknown), PruneVerdict::HeldForEdit(String::new()));
    }

    const MANY: [&str; 12] = ["a", "b", "c", "d", "e", "f", "g", "h", "i", "j", "k", "l"];

    #[test]
    fn adopted_prunes_require_approval_for_exact_set() {
        let adopted = |adopted| PruneRun {
            adopted,
            ..routine(50)
        };
        assert_eq!(judge(&adopted(&MANY[..9])), PruneVerdict::Proceed);
        let PruneVerdict::HeldForAdopted(value) = judge(&adopted(&MANY[..10])) else {
            panic!("they are held")
        };
        assert!(value.starts_with("4-"), "{value}");
        let approved = |uids, acknowledged| PruneRun {
            acknowledged: Some(acknowledged),
            ..adopted(uids)
        };
        assert_eq!(
            judge(&approved(&MANY[..10], value.as_str())),
            PruneVerdict::Proceed
        );
        let mut reversed = MANY[..10].to_vec();
        reversed.reverse();
        assert_eq!(
            judge(&approved(&reversed, value.as_str())),
            PruneVerdict::Proceed,
            "in any order"
        );
        for others in [&MANY[..11], &MANY[1..11], &MANY[2..]] {
            assert!(
                matches!(
                    judge(&approved(others, value.as_str())),
                    PruneVerdict::HeldForAdopted(_)
                ),
                "{others:?}"
            );
        }
    }

    #[test]
    fn earlier_approval_does_not_cover_adoption() {
        let at = |second| Timestamp::from_second(second).ok();
        let taken = |acknowledged, second| PruneRun {
            completed: None,
            taken_over: at(second),
            acknowledged,
            ..routine(50)
        };
        // The bare generation, as a reapplied manifest might contain.
        let PruneVerdict::HeldForEdit(value) = judge(&taken(Some("4"), 7)) else {
            panic!("it is held")
        };
        assert!(value.starts_with("4-"), "{value}");
        assert_eq!(judge(&taken(Some(&value), 7)), PruneVerdict::Proceed);
        assert!(matches!(
            judge(&taken(Some(&value), 8)),
            PruneVerdict::HeldForEdit(_)
        ));
        let few = PruneRun {
            prunes: 9,
            ..taken(None, 7)
        };
        assert_eq!(judge(&few), PruneVerdict::Proceed);
        // After a completed run, the bare generation approves edits again.
        let edited = PruneRun {
            completed: Some(3),
            ..taken(Some("4"), 7)
        };
        assert_eq!(judge(&edited), PruneVerdict::Proceed);
    }

    #[test]
    fn partial_adoption_holds_single_prune() {
        let partial = |prunes, completed| PruneRun {
            partial: true,
            completed,
            taken_over: Timestamp::from_second(7).ok(),
            ..routine(prunes)
        };
        let PruneVerdict::HeldForEdit(value) = judge(&partial(1, None)) else {
            panic!("it is held")
        };
        let approved = PruneRun {
            acknowledged: Some(&value),
            ..partial(1, None)
        };
        assert_eq!(judge(&approved), PruneVerdict::Proceed);
        assert_eq!(judge(&partial(0, None)), PruneVerdict::Proceed);
        assert_eq!(
            judge(&partial(9, Some(4))),
            PruneVerdict::Proceed,
            "a run has completed since"
        );
        let off = PruneRun {
            threshold: 0,
            ..partial(1, None)
        };
        assert_eq!(judge(&off), PruneVerdict::Proceed);
    }

    #[test]
    fn hold_remains_until_approved_disabled_or_empty() {
        let held = |prunes| PruneRun {
            completed: Some(3),
            held: true,
            ..routine(prunes)
        };
        assert_eq!(judge(&held(3)), PruneVerdict::HeldForEdit("4".to_owned()));
        assert_eq!(judge(&held(0)), PruneVerdict::Proceed);
        let approved = PruneRun {
            acknowledged: Some("4"),
            ..held(3)
        };
        assert_eq!(judge(&approved), PruneVerdict::Proceed);
        let off = PruneRun {
            threshold: 0,
            ..held(3)
        };
        assert_eq!(judge(&off), PruneVerdict::Proceed);
        let adopted = PruneRun {
            adopted: &MANY[..2],
            held: true,
            ..routine(5)
        };
        assert!(matches!(judge(&adopted), PruneVerdict::HeldForAdopted(_)));
        let others = PruneRun {
            held: true,
            ..routine(5)
        };
        assert_eq!(
            judge(&others),
            PruneVerdict::Proceed,
            "none of the adopted ones is left"
        );
    }

    #[test]
    fn generation_approval_expires_after_completed_run() {
        let approved = |completed| PruneRun {
            adopted: &MANY,
            completed,
            acknowledged: Some("4"),
            ..routine(50)
        };
        assert_eq!(judge(&approved(Some(3))), PruneVerdict::Proceed);
        assert!(matches!(
            judge(&approved(Some(4))),
            PruneVerdict::HeldForAdopted(_)
        ));
    }
}
