//! Formats the files, versions and differences that a browse session reports.

use anyhow::Result;
use holdfast_core::command::Command;
use holdfast_protocol::browse::{Backup, Change, File, Kind};
use holdfast_protocol::work::short_id;
use serde_json::{Value, json};

use crate::backups::selection::Names;
use crate::client::text::{escape, typable};
use crate::terminal::output::{Column, Format, cell};
use crate::terminal::style::bytes;

/// Formats one property of a file.
type Property = fn(&File) -> String;

/// The type in words.
pub fn kind(file: &File) -> &'static str {
    match file.kind {
        Kind::File => "file",
        Kind::Directory => "directory",
        Kind::Symlink => "symlink",
        Kind::Special => "special",
    }
}

fn size(file: &File) -> String {
    cell((file.kind == Kind::File).then(|| bytes(file.size)))
}

/// What distinguishes two versions: the target of a link, or the size of a file and of its log.
fn contents(file: &File) -> String {
    match (&file.target, &file.log_file) {
        (Some(target), _) => format!("-> {}", escape(target)),
        (None, Some(log)) => format!("{} + {} log", size(file), size(log)),
        (None, None) => size(file),
    }
}

fn kind_name(file: &File) -> String {
    kind(file).to_owned()
}

pub fn permissions(file: &File) -> String {
    format!("{:04o} {}:{}", file.mode, file.uid, file.gid)
}

fn modified(file: &File) -> String {
    cell(file.modified.map(|time| format!("{time:.0}")))
}

fn path(file: &File) -> String {
    file.shown() + if file.kind == Kind::Directory { "/" } else { "" }
}

/// The error for a path that a backup lacks. `find` returns the command that searches for a pattern.
pub fn missing(path: &str, newest: Option<&Backup>, names: &Names, find: impl Fn(&str) -> Command) -> String {
    let path = &typable(path);
    let Some(Backup { id, started }) = newest else {
        if path.contains(['*', '?']) {
            return format!(
                "found no backup that has \"{path}\". Only a search takes wildcards: run `{}`",
                find(path)
            );
        }
        let name = path.trim_end_matches('/').rsplit('/').next().unwrap_or(path);
        return format!(
            "found no backup that has \"{path}\". Paths are relative to the volume's root: search for similar names with `{}`",
            find(&format!("*{}*", literal(name)))
        );
    };

    let argument = names
        .get(id)
        .cloned()
        .unwrap_or_else(|| format!("--at {started:.0}"));
    format!(
        "\"{path}\" is not in this backup. The newest backup that has it is of {started:.0}: select it with {argument}, \
         or list all versions with `{}`",
        find(path)
    )
}

/// The pattern for `find` that matches this name, even if the name has wildcards or backslashes.
pub fn literal(name: &str) -> String {
    globset::escape(name).replace('\\', r"\\")
}

/// The error if no backup matches. `all` are the source's backups, oldest first, and `binned` the shortened IDs of those
/// in the recycle bin.
pub fn no_backup(description: &str, all: &[Backup], binned: &[String], namespace: &str) -> String {
    let oldest_kept = all
        .iter()
        .find(|backup| binned.iter().all(|id| id != short_id(&backup.id)));
    let advice = match oldest_kept {
        Some(oldest) => format!(
            "its oldest backup is of {:.0}; list backups with `{}`",
            oldest.started,
            Command::new("snapshots").namespace(namespace)
        ),
        None if all.is_empty() => "the source has no backups".to_owned(),
        None => format!(
            "all backups are in the recycle bin; list them with `{}`, and name one",
            Command::new("deletions -o wide").namespace(namespace)
        ),
    };
    format!("cannot find {description} in the repository: {advice}")
}

/// The output of `ls`.
pub fn files(files: &[File], format: Format) -> Result<String> {
    if format.output.is_structured() {
        return format.output.serialize(&files);
    }

    let wide = format.is_wide();
    let columns = [
        Column::new("TYPE").shown_if(wide),
        Column::new("MODE").shown_if(wide),
        Column::new("OWNER").shown_if(wide),
        Column::new("SIZE"),
        Column::new("MODIFIED"),
        Column::new("PATH"),
    ];

    let rows = files.iter().map(|file| {
        [
            kind(file).to_owned(),
            format!("{:04o}", file.mode),
            format!("{}:{}", file.uid, file.gid),
            size(file),
            modified(file),
            match &file.target {
                Some(target) => format!("{} -> {}", file.shown(), escape(target)),
                None => path(file),
            },
        ]
    });
    Ok(format.table(columns, rows))
}

/// A file in a backup.
pub struct Version {
    /// The PVC that was backed up, if known.
    pub pvc: Option<String>,
    pub backup: Backup,
    pub file: File,
}

impl Version {
    fn has_same_path(&self, other: &Self) -> bool {
        self.pvc == other.pvc && self.file.bytes() == other.file.bytes()
    }
}

/// The output of `find`. The table shows only the newest of consecutive backups with the same version.
pub fn versions(found: &[Version], names: &Names, format: Format) -> Result<String> {
    if format.output.is_structured() {
        let all: Vec<Value> = found
            .iter()
            .map(|Version { pvc, backup, file }| {
                json!({ "pvc": pvc, "name": names.get(&backup.id), "id": backup.id, "started": backup.started, "file": file })
            })
            .collect();
        return format.output.serialize(&all);
    }

    let wide = format.is_wide();
    // Versions that differ only in their permissions need them to be told apart.
    let has_new_mode = found
        .array_windows()
        .any(|[a, b]| a.has_same_path(b) && permissions(&a.file) != permissions(&b.file));
    let columns = [
        Column::new("BACKUP"),
        Column::new("PVC"),
        Column::new("STARTED"),
        Column::new("BACKUPS").shown_if(!wide),
        Column::new("TYPE").shown_if(wide),
        Column::new("SIZE"),
        Column::new("MODE").shown_if(wide),
        Column::new("MODIFIED").shown_if(wide),
        Column::new("FINGERPRINT").shown_if(wide),
        Column::new("PATH"),
    ];

    let runs = found.chunk_by(|a, b| {
        !wide && a.has_same_path(b) && a.file.is_same_version(&b.file, File::has_same_fingerprint)
    });
    let rows = runs.filter_map(|run| {
        let Version { pvc, backup, file } = run.last()?;
        Some([
            cell(names.get(&backup.id)),
            cell(pvc.as_ref()),
            format!("{:.0}", backup.started),
            run.len().to_string(),
            kind(file).to_owned(),
            if has_new_mode && !wide {
                format!("{} ({})", contents(file), permissions(file))
            } else {
                contents(file)
            },
            permissions(file),
            modified(file),
            file.fingerprint.clone(),
            path(file),
        ])
    });
    Ok(format.table(columns, rows))
}

/// The type of a change, the property before and after it, and the path.
pub fn change_row(change: &Change) -> [String; 4] {
    let fingerprints =
        |file: &File| [Some(file), file.log_file.as_deref()].map(|file| Some(file?.fingerprint.clone()));
    let before = change.before.as_ref();
    let after = change.after.as_ref();
    let (what, show) = match (before, after) {
        (None, _) => ("added", size as Property),
        (_, None) => ("removed", size as Property),
        (Some(a), Some(b)) if a.kind != b.kind => ("type", kind_name as Property),
        (Some(a), Some(b)) if a.kind == Kind::Directory || fingerprints(a) == fingerprints(b) => {
            ("permissions", permissions as Property)
        }
        (Some(_), Some(_)) => ("modified", contents as Property),
    };

    [
        what.to_owned(),
        cell(before.map(show)),
        cell(after.map(show)),
        change.file().map(path).unwrap_or_default(),
    ]
}

/// The output of `diff`.
pub fn changes(changes: &[Change], format: Format) -> Result<String> {
    if format.output.is_structured() {
        return format.output.serialize(&changes);
    }
    if changes.is_empty() {
        return Ok(String::new());
    }

    let rows = changes.iter().map(change_row);
    Ok(format.table(
        [
            Column::new("CHANGE"),
            Column::new("BEFORE"),
            Column::new("AFTER"),
            Column::new("PATH"),
        ],
        rows,
    ))
}
