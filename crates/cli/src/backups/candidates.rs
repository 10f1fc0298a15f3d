//! Puts the doubts about a choice in words, and lists the backups between which a user can choose
//! (`docs/design/history.md#choosing-a-backup`). Performs no I/O.

use holdfast_core::command::Command;
use holdfast_core::history::choice::{Doubt, DoubtKind, Run};
use holdfast_core::history::{Entry, Origin, Place, PvcHistory};
use holdfast_core::units;
use jiff::Timestamp;

use crate::client::text::printable;

/// The labels of candidates that a user can also tell apart by their times.
pub const EARLIER_DATA: &str = "the earlier data";
pub const NEWER_DATA: &str = "the newer data";
pub const OLDER_BACKUP: &str = "the older backup";

/// The label of a newer backup that a request with this `--at` passes over.
pub fn newer_label(at: Option<Timestamp>) -> &'static str {
    if at.is_some() {
        "the closer match"
    } else {
        "the newer backup"
    }
}

/// Who took the backup, as in `policy wiki` or `policy wiki in cluster ID`.
pub fn writer(entry: &Entry) -> String {
    let record = entry.backup.provenance.as_ref();
    let name = match record.and_then(|record| record.policy.as_ref()) {
        _ if entry.origin() == Origin::OtherTool || !entry.origin().is_in_history() => entry.identity.clone(),
        recorded => format!("policy {}", recorded.unwrap_or(&entry.policy)),
    };
    let cluster = entry.cluster.as_ref().map(|id| format!(" in cluster {id}"));
    printable(&(name + &cluster.unwrap_or_default()))
}

/// The doubt in one or two sentences.
pub fn explain(doubt: &Doubt, namespace: &str) -> String {
    let backup = &doubt.backup;
    let pvc = &backup.pvc;
    let also = format!(
        "The data of PVC {pvc} was also backed up by {}, in {backup}.",
        writer(backup)
    );

    match (doubt.kind, backup.place()) {
        (_, Place::Unreachable) => {
            format!(
                "The newer {backup} is unreachable. {}",
                printable(&backup.reconnection)
            )
        }
        (DoubtKind::Loss(_) | DoubtKind::Inconsistent, _) => doubt.kind.describe(pvc).unwrap_or_default(),
        (DoubtKind::Misdated, _) => {
            format!("The newer {backup} is dated in the future, as by a wrong clock.")
        }
        (DoubtKind::Deleted, Place::Deleted) => format!(
            "The latest matching backup, {backup}, is intact, but a user deleted it. It is restored only by its name."
        ),
        (DoubtKind::Deleted, _) => format!(
            "The latest matching backup, {backup}, is intact, but its Snapshot was deleted. To keep it, run `{}`.",
            Command::new("undelete")
                .arg(backup.argument())
                .namespace(namespace)
        ),
        (DoubtKind::OtherFiles, _) => format!("{also} That backup may exclude other files."),
        (DoubtKind::OtherCluster | DoubtKind::OtherIdentity | DoubtKind::Unreachable, _) => also,
        (DoubtKind::IncompleteList, _) => format!("Some backups of PVC {pvc} may not be listed."),
    }
}

/// The sentence about a newer backup whose run is passed over.
pub fn explain_partial_run(newer: &Entry) -> String {
    format!("The newer {newer} is from a run that lacks other PVCs of the policy.")
}

/// One backup of each PVC that is restored together with the others.
pub struct Candidate {
    pub label: &'static str,
    pub run: Run,
}

/// The answers to the doubts about one choice.
pub struct Candidates {
    /// The doubts, in lines of text.
    pub explanation: String,
    /// The alternatives, followed by the choice itself. Lost data comes first, because users paste the first command.
    pub all: Vec<Candidate>,
}

/// What a [`Candidates`] is made from.
pub struct Question<'a> {
    pub namespace: &'a str,
    pub histories: Vec<&'a PvcHistory>,
    pub run: Run,
    pub doubts: Vec<Doubt>,
    /// The value of `--at`.
    pub at: Option<Timestamp>,
    /// The commands that compare lost data with the present data, as sentences.
    pub comparisons: Vec<String>,
}

impl Question<'_> {
    /// Returns `None` if there is no doubt.
    pub fn candidates(mut self) -> Option<Candidates> {
        self.doubts
            .sort_by_key(|doubt| (!is_loss(doubt), doubt.backup.started_at()));
        let first = self.doubts.first()?;

        let mut lines = Vec::new();
        let mut all = Vec::<Candidate>::new();
        for doubt in &self.doubts {
            let line = explain(doubt, self.namespace);
            if !lines.contains(&line) {
                lines.push(line);
            }

            let run = doubt.alternative(&self.histories, &self.run);
            let is_reachable = run.values().all(|entry| entry.place() != Place::Unreachable);
            if is_reachable && run != self.run && all.iter().all(|other| other.run != run) {
                let label = self.labels(doubt).0;
                all.push(Candidate { label, run });
            }
        }
        if is_loss(first) {
            lines.extend(self.comparisons.iter().cloned());
        }

        all.push(Candidate {
            label: self.labels(first).1,
            run: self.run,
        });
        Some(Candidates {
            explanation: lines.join("\n"),
            all,
        })
    }

    /// The labels of the doubt's alternative and of the choice.
    fn labels(&self, doubt: &Doubt) -> (&'static str, &'static str) {
        match doubt.kind {
            DoubtKind::Loss(_) if self.is_lost() => (EARLIER_DATA, "the data before the last loss"),
            DoubtKind::Loss(_) => (EARLIER_DATA, NEWER_DATA),
            DoubtKind::Inconsistent => ("the last good backup", newer_label(self.at)),
            DoubtKind::Misdated => ("the misdated backup", OLDER_BACKUP),
            DoubtKind::Deleted | DoubtKind::Unreachable => (newer_label(self.at), OLDER_BACKUP),
            DoubtKind::OtherCluster => ("the other cluster's backup", "the default"),
            DoubtKind::OtherIdentity | DoubtKind::OtherFiles => ("the other policy's backup", "the default"),
            DoubtKind::IncompleteList => ("an unlisted backup", "the newest listed backup"),
        }
    }

    /// Whether the choice is lost data too, because a PVC was re-created or emptied again.
    fn is_lost(&self) -> bool {
        self.histories.iter().any(|history| {
            let last = history.data.losses().last().zip(self.run.get(&history.pvc));
            last.is_some_and(|(loss, chosen)| loss.backup.started_at >= chosen.started_at())
        })
    }
}

fn is_loss(doubt: &Doubt) -> bool {
    matches!(doubt.kind, DoubtKind::Loss(_))
}

impl Candidates {
    /// The PVCs that the answer decides about.
    pub fn pvcs(&self) -> impl Iterator<Item = &String> {
        self.all.last().into_iter().flat_map(|chosen| chosen.run.keys())
    }

    pub fn covers(&self, pvc: &str) -> bool {
        self.pvcs().any(|name| name == pvc)
    }

    /// The explanation, and the [commands](Candidate::commands) of each candidate.
    pub fn offer(&self, commands: impl Fn(&[String]) -> Vec<Command>) -> String {
        let lines = self.all.iter().map(|candidate| candidate.commands(&commands));
        format!(
            "{}\nChoose the data to restore:{}",
            self.explanation,
            lines.collect::<String>()
        )
    }
}

impl Candidate {
    /// The `commands` for the backups, which it gets as `KIND/NAME`: one for all, or one for each. Each command starts a
    /// new, indented line.
    pub fn commands(&self, commands: impl Fn(&[String]) -> Vec<Command>) -> String {
        let Self { label, run } = self;
        let commands = commands(&run.values().map(Entry::argument).collect::<Vec<_>>());
        let comments: Vec<_> = match commands.len() {
            1 => vec![format!("{label}, {}", summary(run.values()))],
            _ => run
                .iter()
                .map(|(pvc, backup)| format!("{label} of PVC {pvc}, {}", summary([backup])))
                .collect(),
        };

        let lines = commands.into_iter().zip(comments);
        lines
            .map(|(command, comment)| format!("\n    {}", command.comment(comment)))
            .collect()
    }
}

/// The total size and the earliest data time of some backups, as in `2 GiB of 2026-03-01T12:00:00Z`.
pub fn summary<'a>(backups: impl IntoIterator<Item = &'a Entry> + Clone) -> String {
    let sizes = backups.clone().into_iter().filter_map(|entry| entry.backup.bytes);
    let bytes = sizes.reduce(u64::saturating_add);
    let start = backups
        .into_iter()
        .map(Entry::data_time)
        .min()
        .unwrap_or_default();

    format!(
        "{} of {start:.0}",
        bytes.map_or_else(|| "backup".to_owned(), units::bytes)
    )
}
