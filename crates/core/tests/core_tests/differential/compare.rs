//! Compares a deletion decision function with the reference implementation and collects the differences.
//!
//! If a deletion has several reasons to wait, the design allows reporting any of them.

use super::axes::{NAMES, Point, build, now};
use super::reference::{Expected, expect};
use super::space::{BLOCKS, Block, sample};
use holdfast_core::deletion::{DeletionPlan, DeletionQueue, Rule, Settings};
use jiff::Timestamp;
use std::collections::BTreeMap;

/// The decision function under test.
pub type Decide = fn(&DeletionQueue, &Settings, Timestamp) -> DeletionPlan;

/// A disagreement with the reference implementation.
#[derive(Debug, Clone)]
pub struct Difference {
    /// The rule that should have decided.
    pub rule: Rule,
    /// Description without the input, used to group equal differences.
    pub description: String,
    /// The first point at which it was seen.
    pub point: Point,
}

/// The differences of a comparison, one of each kind, with how often each was seen.
pub type Differences = BTreeMap<String, (Difference, u64)>;

/// Formats the axes of `point` that differ from the baseline.
pub fn describe(point: &Point) -> String {
    NAMES
        .iter()
        .zip(point)
        .filter(|(_, value)| **value != 0)
        .map(|(name, value)| format!("{name}={value}"))
        .collect::<Vec<_>>()
        .join(" ")
}

/// Whether the active Job must be cancelled; `None` if the design allows either.
fn withdrawal(queue: &DeletionQueue, expected: &[Expected]) -> Option<bool> {
    let Some(batch) = queue.live.as_ref().filter(|batch| !batch.started) else {
        return Some(false);
    };
    let assigned: Vec<&Expected> = queue
        .snapshots
        .iter()
        .zip(expected)
        .filter(|(member, _)| batch.members.contains(&member.uid))
        .map(|(_, expected)| expected)
        .collect();
    let is_queued = |entry: &&Expected| entry.rule == Rule::DeletionQueue;
    if assigned
        .iter()
        .any(|entry| !entry.verdict.deletes() && !is_queued(entry))
    {
        return Some(true);
    }
    let undisturbed = |entry: &&Expected| {
        let bound = ["JobNotStarted", "JobCancelling"];
        entry.verdict.deletes() && entry.obstacles.iter().all(|reason| bound.contains(reason))
    };
    (assigned.len() == batch.members.len() && assigned.iter().all(undisturbed)).then_some(false)
}

/// Compares at one point.
pub fn at(point: &Point, decide: Decide, differences: &mut Differences) {
    let (queue, settings) = build(point);
    let plan = decide(&queue, &settings, now());
    let mut note = |rule: Rule, description: String| {
        differences
            .entry(description.clone())
            .or_insert_with(|| {
                (
                    Difference {
                        rule,
                        description,
                        point: *point,
                    },
                    0,
                )
            })
            .1 += 1;
    };
    let (expected, counted) = expect(&queue, &settings, now());
    for repository in &plan.repositories {
        if repository.count != counted {
            note(
                Rule::Breaker,
                format!("the count is {}, not {counted}", repository.count),
            );
        }
    }
    assert_eq!(plan.decisions.len(), queue.snapshots.len());
    if let Some(withdrawn) = withdrawal(&queue, &expected)
        && withdrawn != plan.withdraw.is_some()
    {
        note(Rule::InFlight, format!("the Job is withdrawn: {}", !withdrawn));
    }
    for (member, expected) in queue.snapshots.iter().zip(expected) {
        let decision = plan.decision(&member.uid).unwrap();
        if (decision.verdict, decision.rule) != (expected.verdict, expected.rule) {
            note(
                expected.rule,
                format!(
                    "{:?} by {:?}, not {:?} by {:?}",
                    decision.verdict, decision.rule, expected.verdict, expected.rule
                ),
            );
            continue;
        }
        let waits = match (decision.verdict.wait(), decision.waits_for()) {
            // The variant's name, because several waits share a reason.
            (None, Some(wait)) => format!("{wait:?}").split('(').next().map(str::to_owned),
            _ => None,
        };
        let submitted = plan
            .submit
            .as_ref()
            .is_some_and(|batch| batch.members.contains(&member.uid));
        let obstacles = &expected.obstacles;
        let correct = match waits.as_deref() {
            Some(reason) => obstacles.contains(&reason),
            None => obstacles.is_empty(),
        };
        if !correct {
            note(
                expected.rule,
                format!(
                    "{:?} waits for {waits:?}, not one of {obstacles:?}",
                    decision.verdict
                ),
            );
        }
        if submitted != (decision.verdict.deletes() && obstacles.is_empty()) {
            note(
                expected.rule,
                format!(
                    "{:?} submitted: {submitted}, with {obstacles:?}",
                    decision.verdict
                ),
            );
        }
    }
}

/// Calls `each` for every number below `end`, on all processors.
fn in_parallel<T: Send>(end: u64, each: impl Fn(u64, &mut T) + Sync, fresh: impl Fn() -> T + Sync) -> Vec<T> {
    let workers = std::thread::available_parallelism().map_or(1, |n| n.get() as u64);
    std::thread::scope(|scope| {
        let handles: Vec<_> = (0..workers)
            .map(|worker| {
                let each = &each;
                let fresh = &fresh;
                scope.spawn(move || {
                    let mut partial = fresh();
                    let mut index = worker;
                    while index < end {
                        each(index, &mut partial);
                        index += workers;
                    }
                    partial
                })
            })
            .collect();
        handles.into_iter().map(|handle| handle.join().unwrap()).collect()
    })
}

fn merge(parts: Vec<Differences>) -> Differences {
    let mut all = Differences::new();
    for (key, (difference, times)) in parts.into_iter().flatten() {
        all.entry(key).or_insert((difference, 0)).1 += times;
    }
    all
}

/// Compares over the whole of `block`.
pub fn over(block: &Block, decide: Decide) -> Differences {
    merge(in_parallel(
        block.len(),
        |index, differences| at(&block.point(index), decide, differences),
        Differences::new,
    ))
}

/// Compares over every `step`-th point of every block and of a sample of everything.
pub fn sampled(samples: u64, step: u64, decide: Decide) -> Differences {
    let mut parts = Vec::new();
    for block in BLOCKS {
        parts.extend(in_parallel(
            block.len() / step,
            |index, differences| at(&block.point(index * step), decide, differences),
            Differences::new,
        ));
    }
    parts.extend(in_parallel(
        samples,
        |index, differences| at(&sample(index), decide, differences),
        Differences::new,
    ));
    merge(parts)
}
