//! Decides whether a notification is due, and writes its text.

use holdfast_core::command::Command;
use holdfast_core::units;
use jiff::{SignedDuration, Timestamp};

use super::changes::{Changes, MAX_RECORDED, round_robin};
use super::check::{Check, ErrorKey};
use super::state::State;

/// Maximum bytes of the list of errors. ntfy treats a message of more than 4,096 bytes as a file attachment.
const MAX_LIST_BYTES: usize = 3800;
/// How long after the last message the remaining errors are sent again.
const REMINDER: SignedDuration = SignedDuration::from_hours(24);

/// The message to send, if one is due. `state` already includes the changes.
pub fn compose(state: &State, changes: &Changes, check: &Check, now: Timestamp) -> Option<String> {
    // Unless the state is full, the errors that it lacks are unconfirmed, and the next run decides about them.
    let unrecorded = if state.errors.len() < MAX_RECORDED {
        0
    } else {
        check.errors.len().saturating_sub(MAX_RECORDED)
    };

    let total = count(state.errors.len() + unrecorded);
    let mut text = match state.sent_at {
        None => format!("Holdfast notifications are set up. The backups have {total}.\n"),
        Some(at) if changes.is_empty() && (state.errors.is_empty() || now.duration_since(at) < REMINDER) => {
            return None;
        }
        Some(_) => format!("Holdfast: the backups have {total}.\n"),
    };

    let new = round_robin(&changes.new).map(|key| Entry { label: "NEW", key });
    let resolved = round_robin(&changes.resolved).map(|key| Entry {
        label: "RESOLVED",
        key,
    });
    let ongoing = round_robin(state.errors.difference(&changes.new)).map(|key| Entry {
        label: "ONGOING",
        key,
    });
    let entries: Vec<_> = new.chain(resolved).chain(ongoing).collect();
    text += &list(&entries, unrecorded, changes, check);

    if !state.errors.is_empty() {
        text += &format!(
            "For details and fixes: {}\n",
            Command::new("doctor").all_namespaces()
        );
    }
    Some(text)
}

/// An error in the list of a message.
struct Entry<'a> {
    label: &'static str,
    key: &'a ErrorKey,
}

impl Entry<'_> {
    fn title(&self, check: &Check) -> String {
        let mut line = format!("{} ", self.label);
        if let Some(namespace) = &self.key.namespace {
            line += &format!("[{namespace}] ");
        }
        line += &self.key.title;
        if let Some(more) = check.affected.get(self.key) {
            line += &format!(" (causes {more} more)");
        }
        line + "\n"
    }
}

/// Lists as many labelled errors as fit, and uses the remaining space for the messages of the new ones.
fn list(entries: &[Entry<'_>], unrecorded: usize, changes: &Changes, check: &Check) -> String {
    let mut room = MAX_LIST_BYTES;
    let mut lines = Vec::new();
    for entry in entries {
        let title = entry.title(check);
        if title.len() > room {
            break;
        }
        room -= title.len();
        lines.push(title);
    }

    for (line, entry) in lines.iter_mut().zip(entries) {
        if changes.new.contains(entry.key)
            && let Some(message) = check.errors.get(entry.key)
        {
            let quoted = format!("  > {message}\n");
            if quoted.len() <= room {
                room -= quoted.len();
                *line += &quoted;
            }
        }
    }

    let omitted = entries.len() - lines.len() + unrecorded;
    if omitted > 0 {
        lines.push(format!("Not shown: {}.\n", count(omitted)));
    }
    lines.concat()
}

/// Formats a number of errors, such as `no errors` or `1 error`.
pub fn count(errors: usize) -> String {
    match errors {
        0 => "no errors".to_owned(),
        _ => units::count(errors, "error"),
    }
}
