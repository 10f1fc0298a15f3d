//! The random events that drive the quota simulation.

use proptest::prelude::*;

#[derive(Debug, Clone)]
pub enum HistoryStep {
    /// A user creates a BackupJob.
    Create {
        namespace: usize,
        kind: usize,
        app: usize,
        dry_run: bool,
    },
    /// The watch delivers a job.
    SeeJob(usize),
    /// A run begins.
    Begin(usize),
    /// A run succeeds: data, then a Backup, then the `Succeeded` phase.
    Finish {
        job: usize,
        key: usize,
        size: i64,
        delivered: bool,
    },
    /// A run fails.
    Fail(usize),
    /// A BackupJob is deleted; the watch may miss it.
    DeleteJob { job: usize, delivered: bool },
    /// A Backup's size changes.
    ReportSize { backup: usize, size: i64 },
    /// A Backup's location changes.
    Move { backup: usize, key: usize },
    /// A Backup is deleted; the watch may miss it.
    DeleteBackup { backup: usize, delivered: bool },
    /// A driver truthfully reports a deletion result.
    Evidence(usize),
    /// Data is deleted directly from the bucket.
    Prune(usize),
    /// The store is listed.
    List { whole: bool },
    /// An administrator writes a record off.
    WriteOff(usize),
    /// The operator crashes after this many writes and restarts.
    Crash(usize),
    /// Time passes.
    Wait(i64),
    /// A namespace is recreated.
    RecreateNamespace(usize),
}

/// Decodes a step from two numbers. A union of strategies is much slower, because it seeds an RNG per step.
pub fn step() -> impl Strategy<Value = HistoryStep> {
    (0_u8..58, any::<u32>()).prop_map(|(choice, details)| {
        let mut rest = details as usize;
        let mut take = move |below: usize| {
            let taken = rest % below;
            rest /= below;
            taken
        };
        match choice {
            0..=8 => HistoryStep::Create {
                namespace: take(2),
                kind: take(6),
                app: take(2),
                dry_run: take(10) == 9,
            },
            9..=12 => HistoryStep::SeeJob(take(12)),
            13..=15 => HistoryStep::Begin(take(12)),
            16..=21 => HistoryStep::Finish {
                job: take(12),
                key: take(4),
                size: take(105) as i64 - 5,
                delivered: take(2) == 1,
            },
            22 => HistoryStep::Fail(take(12)),
            23..=24 => HistoryStep::DeleteJob {
                job: take(12),
                delivered: take(2) == 1,
            },
            25..=26 => HistoryStep::ReportSize {
                backup: take(12),
                size: take(105) as i64 - 5,
            },
            27 => HistoryStep::Move {
                backup: take(12),
                key: take(4),
            },
            28..=31 => HistoryStep::DeleteBackup {
                backup: take(12),
                delivered: take(2) == 1,
            },
            32..=34 => HistoryStep::Evidence(take(12)),
            35..=36 => HistoryStep::Prune(take(12)),
            37..=47 => HistoryStep::List { whole: take(10) != 9 },
            48..=49 => HistoryStep::WriteOff(take(12)),
            50 => HistoryStep::Crash(take(4)),
            51..=54 => HistoryStep::Wait(match take(4) {
                3 => 1000 + take(199_000) as i64,
                _ => 1 + take(89) as i64,
            }),
            _ => HistoryStep::RecreateNamespace(take(2)),
        }
    })
}
