//! Sets the kopia policy of a source before each backup.
//!
//! By default kopia expires old snapshots whenever it creates a new one. This module disables that, applies
//! the backup options ([`BackupOptions`]) and checks the result. It changes only the policy of the source, so global
//! ignore and compression rules still apply.
//!
//! In kopia the most specific policy wins. A non-empty ignore list replaces inherited lists, while
//! never-compress lists are merged.

use super::command::{Access, Call, Session};
use super::output;
use crate::{BackupOptions, EngineError, ErrorClass, SourceId};
use holdfast_core::restore::system_directory_rules;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::collections::BTreeSet;

/// A `keep-latest` value that no source reaches.
const UNLIMITED: u64 = 2_147_483_647;

const SOURCES_PER_CALL: usize = 100;

const SET_CONTEXT: &str = "cannot set the kopia policy of the source";

const INHERIT: &str = "inherit";

/// Makes the source inherit its ignore rules.
const INHERIT_RULES: &str = "--clear-ignore";

/// kopia reads its ignore files in every directory, and cannot be given none. This name is never that of a file.
pub(super) const NO_IGNORE_FILE: &str = ".";

const REMOVE_NEVER_COMPRESS: &str = "--remove-never-compress=";

/// Flags that disable kopia's retention.
const KEEP_ALL: [&str; 7] = [
    "--keep-latest=2147483647",
    "--keep-hourly=0",
    "--keep-daily=0",
    "--keep-weekly=0",
    "--keep-monthly=0",
    "--keep-annual=0",
    "--ignore-identical-snapshots=false",
];

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct EffectivePolicy {
    retention: Retention,
    error_handling: ErrorHandling,
    files: Files,
    compression: Compression,
    splitter: Splitter,
}

/// A row of `policy list`, which has no inherited values.
#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct DefinedPolicy {
    target: Target,
    retention: Retention,
    files: Value,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Target {
    user_name: String,
    host: String,
    path: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Splitter {
    algorithm: String,
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Retention {
    keep_latest: Option<u64>,
    keep_hourly: Option<u64>,
    keep_daily: Option<u64>,
    keep_weekly: Option<u64>,
    keep_monthly: Option<u64>,
    keep_annual: Option<u64>,
    ignore_identical_snapshots: bool,
}

impl Retention {
    /// kopia keeps everything when all counts are zero.
    fn expires(&self) -> bool {
        let latest = self.keep_latest.unwrap_or(0);
        let others = [
            self.keep_hourly,
            self.keep_daily,
            self.keep_weekly,
            self.keep_monthly,
            self.keep_annual,
        ];
        latest < UNLIMITED && (latest > 0 || others.into_iter().flatten().any(|count| count > 0))
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct ErrorHandling {
    ignore_file_errors: bool,
    ignore_directory_errors: bool,
    ignore_unknown_types: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub(super) struct Files {
    pub(super) ignore: Vec<String>,
    pub(super) ignore_cache_dirs: Option<bool>,
    ignore_dot_files: Vec<String>,
    /// In bytes; 0 means no limit.
    pub(super) max_file_size: u64,
    /// The [`directories_with_rules`] of the source, which are no part of its effective policy.
    pub(super) directories_with_rules: Vec<String>,
}

impl Files {
    /// kopia skips cache directories by default.
    pub(super) fn skips_caches(&self) -> bool {
        self.ignore_cache_dirs.unwrap_or(true)
    }

    /// What [`apply`] would make of this policy for a backup that excludes only the system directories. `inherited` are
    /// the source's [`Current::inherited_rules`].
    pub(super) fn of_safety_backup(self, inherited: Vec<String>) -> Self {
        Self {
            ignore: [system_directory_rules(), inherited].concat(),
            ignore_cache_dirs: Some(false),
            ..self
        }
    }
}

#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Compression {
    compressor_name: String,
    never_compress: Vec<String>,
}

impl Compression {
    /// The `policy set` flags that apply the requested `compressor` and `never_compress` extensions.
    fn changes(&self, inherited: &Self, compressor: Option<&str>, never_compress: &[String]) -> Vec<String> {
        let mut flags = Vec::new();
        if self.compressor_name != compressor.unwrap_or(&inherited.compressor_name) {
            flags.push(format!("--compression={}", compressor.unwrap_or(INHERIT)));
        }

        for extension in never_compress {
            if !self.never_compress.contains(extension) {
                flags.push(format!("--add-never-compress={extension}"));
            }
        }
        for extension in &self.never_compress {
            if !never_compress.contains(extension) && !inherited.never_compress.contains(extension) {
                flags.push(format!("{REMOVE_NEVER_COMPRESS}{extension}"));
            }
        }
        flags
    }
}

/// A boolean setting of a policy.
struct Switch {
    flag: &'static str,
    current: bool,
    /// `None` asks for the inherited value.
    requested: Option<bool>,
    inherited: bool,
}

impl Switch {
    /// The `policy set` flag that applies the requested value, unless the setting already has it.
    fn change(&self) -> Option<String> {
        if self.current == self.requested.unwrap_or(self.inherited) {
            return None;
        }
        Some(match self.requested {
            Some(value) => format!("{}={value}", self.flag),
            None => format!("{}={INHERIT}", self.flag),
        })
    }
}

impl EffectivePolicy {
    fn keeps_all(&self) -> bool {
        self.retention
            .keep_latest
            .is_some_and(|latest| latest >= UNLIMITED)
            && !self.retention.ignore_identical_snapshots
    }

    /// The `policy set` flags needed to match the options; empty if none. `inherited` is the effective policy
    /// of `user@host`.
    fn changes(&self, inherited: &Self, options: &BackupOptions) -> Vec<String> {
        let BackupOptions {
            ignore,
            ignore_cache_dirs,
            ignore_file_errors,
            ignore_dir_errors,
            ignore_unknown_types,
            compressor,
            never_compress,
            force_hash_percent: _,
            parallel_reads: _,
        } = options;

        let mut flags = Vec::new();
        if !self.keeps_all() {
            flags.extend(KEEP_ALL.map(str::to_owned));
        }

        let switches = [
            Switch {
                flag: "--ignore-file-errors",
                current: self.error_handling.ignore_file_errors,
                requested: Some(*ignore_file_errors),
                inherited: false,
            },
            Switch {
                flag: "--ignore-dir-errors",
                current: self.error_handling.ignore_directory_errors,
                requested: Some(*ignore_dir_errors),
                inherited: false,
            },
            Switch {
                flag: "--ignore-unknown-types",
                current: self.error_handling.ignore_unknown_types,
                requested: *ignore_unknown_types,
                inherited: inherited.error_handling.ignore_unknown_types,
            },
            Switch {
                flag: "--ignore-cache-dirs",
                current: self.files.skips_caches(),
                requested: Some(*ignore_cache_dirs == Some(true)),
                inherited: false,
            },
        ];
        flags.extend(switches.iter().filter_map(Switch::change));

        if self.files.ignore_dot_files != [NO_IGNORE_FILE] {
            flags.push(format!("--add-dot-ignore={NO_IGNORE_FILE}"));
            let others = self
                .files
                .ignore_dot_files
                .iter()
                .filter(|name| *name != NO_IGNORE_FILE);
            flags.extend(others.map(|name| format!("--remove-dot-ignore={name}")));
        }

        let requested = ignore.as_deref().unwrap_or_default();
        flags.extend(rules(&self.files.ignore, requested, &inherited.files.ignore));
        flags.extend(
            self.compression
                .changes(&inherited.compression, compressor.as_deref(), never_compress),
        );
        flags
    }

    /// The changes still missing after `policy set`. Inherited values may differ and do not block a backup.
    fn unapplied(&self, inherited: &Self, options: &BackupOptions) -> Vec<String> {
        let mut flags = self.changes(inherited, options);
        flags.retain(|flag| {
            flag != INHERIT_RULES && !flag.ends_with("=inherit") && !flag.starts_with(REMOVE_NEVER_COMPRESS)
        });
        flags
    }
}

/// Flags that turn the current ignore rules into the requested plus the inherited rules.
fn rules(current: &[String], requested: &[String], parent: &[String]) -> Vec<String> {
    if requested.is_empty() {
        return if current == parent {
            Vec::new()
        } else {
            vec![INHERIT_RULES.to_owned()]
        };
    }

    let wanted = sortable(&[copied_rules(parent), requested].concat());
    if current.iter().cloned().collect::<BTreeSet<_>>() == wanted {
        return Vec::new();
    }

    // Adds every rule, because the current rules may be inherited and would be replaced.
    let add = wanted.iter().map(|rule| format!("--add-ignore={rule}"));
    let extra = current.iter().filter(|rule| !wanted.contains(*rule));
    add.chain(extra.map(|rule| format!("--remove-ignore={rule}")))
        .collect()
}

/// Indents `rules` so that each negation keeps its place among the others. kopia sorts the rules, and skips leading spaces
/// when it matches them.
fn sortable(rules: &[String]) -> BTreeSet<String> {
    let runs = rules.chunk_by(|a, b| a.starts_with('!') == b.starts_with('!'));
    let indented = runs
        .rev()
        .enumerate()
        .flat_map(|(spaces, run)| run.iter().map(move |rule| " ".repeat(spaces) + rule));
    indented.collect()
}

/// The inherited rules that a source with rules of its own keeps. kopia has sorted the list, but a negation only works after
/// the rule it negates, so a copy could exclude wanted files. Backing up too much is safer.
fn copied_rules(parent: &[String]) -> &[String] {
    let has_negation = parent.iter().any(|rule| rule.starts_with('!'));
    if has_negation { &[] } else { parent }
}

/// The effective policy of each source, in order.
fn effective(
    session: &Session,
    context: &str,
    sources: &[String],
) -> Result<Vec<EffectivePolicy>, EngineError> {
    let fixed = ["policy", "show", "--json"].map(str::to_owned);
    let call = Call::new(context, Access::ReadOnly, fixed.iter().chain(sources));
    let result = session.run_checked(&call)?;

    // One JSON document per line.
    let lines = result.stdout.split(|byte| *byte == b'\n');
    let policies: Vec<EffectivePolicy> = lines
        .filter(|line| !line.is_empty())
        .map(|line| output::parse(context, line))
        .collect::<Result<_, _>>()?;
    if policies.len() == sources.len() {
        return Ok(policies);
    }

    let why = format!(
        "kopia returned {} policies for {} sources",
        policies.len(),
        sources.len()
    );
    Err(output::unsupported_version(context, why))
}

fn list(session: &Session, context: &str) -> Result<Vec<DefinedPolicy>, EngineError> {
    let call = Call::new(context, Access::ReadOnly, ["policy", "list", "--json"]);
    output::parse(context, &session.run_checked(&call)?.stdout)
}

/// The directories below `source`, relative to it, whose own policies may exclude files. `policies` are the paths and the
/// fields `files` of the policies of its `user@host`.
pub(super) fn directories_with_rules<'a>(
    source: &SourceId,
    policies: impl Iterator<Item = (&'a str, &'a Value)>,
) -> Vec<String> {
    policies
        .filter(|(_, files)| files.as_object().is_some_and(|rules| !rules.is_empty()))
        .filter_map(|(path, _)| path_below(path, &source.path))
        .map(str::to_owned)
        .collect()
}

/// Asks kopia for the [`directories_with_rules`] of `source`.
///
/// # Errors
/// If kopia fails.
pub(super) fn list_directories_with_rules(
    session: &Session,
    source: &SourceId,
) -> Result<Vec<String>, EngineError> {
    let defined = list(session, "cannot read the repository's kopia policies")?;
    let own = defined
        .iter()
        .filter(|policy| policy.target.user_name == source.username && policy.target.host == source.hostname)
        .map(|policy| (policy.target.path.as_str(), &policy.files));
    Ok(directories_with_rules(source, own))
}

/// The sources whose effective policy expires snapshots. Source names are untrusted; names that kopia would
/// misparse are skipped.
///
/// # Errors
/// If kopia fails, or if no expiring source was found and a source was skipped.
pub(super) fn expiring(session: &Session, sources: &[SourceId]) -> Result<Vec<SourceId>, EngineError> {
    const CONTEXT: &str = "cannot read the repository's kopia retention policies";

    // Resolving an effective policy scans all manifests. One listing finds the sources that still have Holdfast's policy.
    let defined = list(session, CONTEXT)?;
    let keeping: BTreeSet<_> = defined
        .iter()
        .filter(|policy| {
            policy
                .retention
                .keep_latest
                .is_some_and(|count| count >= UNLIMITED)
        })
        .map(|DefinedPolicy { target, .. }| (&target.user_name, &target.host, &target.path))
        .collect();

    let (requested, skipped): (Vec<&SourceId>, Vec<_>) = sources
        .iter()
        .filter(|source| !keeping.contains(&(&source.username, &source.hostname, &source.path)))
        .partition(|source| super::is_unambiguous(source));

    let mut found = Vec::new();
    for chunk in requested.chunks(SOURCES_PER_CALL) {
        let named: Vec<String> = chunk.iter().map(ToString::to_string).collect();
        let policies = effective(session, CONTEXT, &named)?;
        let expiring = chunk
            .iter()
            .zip(policies)
            .filter(|(_, policy)| policy.retention.expires());
        found.extend(expiring.map(|(&source, _)| source.clone()));
    }

    match skipped.first() {
        Some(first) if found.is_empty() => Err(EngineError::new(
            ErrorClass::Failed,
            CONTEXT,
            format!("the source name `{first}` cannot be passed to kopia safely"),
            "Check its policy with `kopia policy list`",
        )),
        Some(_) | None => Ok(found),
    }
}

/// Gives `source` a policy of its own, unless a path above or below it has one for the same `user@host`. kopia would apply
/// parts of each policy to the other's backups.
///
/// # Errors
/// If the path overlaps another. The source that came first keeps working. Two that start together may both fail, but
/// leave no policy, so the next attempt of one of them succeeds.
pub(super) fn reserve_path(session: &Session, source: &SourceId) -> Result<(), EngineError> {
    let paths = paths_with_policies(session, source)?;
    reject_overlap(source, &paths)?;
    if paths.contains(&source.path) {
        return Ok(());
    }

    set(session, source, KEEP_ALL.map(str::to_owned).into())?;

    let result = reject_overlap(source, &paths_with_policies(session, source)?);
    if result.is_err() {
        session.run_checked(&Call::new(
            SET_CONTEXT,
            Access::ReadWrite,
            ["policy", "delete", &source.to_string()],
        ))?;
    }
    result
}

/// The paths that have a policy for the `user@host` of `source`.
fn paths_with_policies(session: &Session, source: &SourceId) -> Result<Vec<String>, EngineError> {
    #[derive(Deserialize)]
    struct Row {
        labels: Labels,
    }
    #[derive(Deserialize)]
    struct Labels {
        path: String,
    }

    let user = format!("--filter=username:{}", source.username);
    let host = format!("--filter=hostname:{}", source.hostname);
    let arguments = [
        "manifest",
        "list",
        "--json",
        "--filter=policyType:path",
        &user,
        &host,
    ];

    let listed = session.run_checked(&Call::new(SET_CONTEXT, Access::ReadOnly, arguments))?;
    let rows: Vec<Row> = output::parse(SET_CONTEXT, &listed.stdout)?;
    Ok(rows.into_iter().map(|row| row.labels.path).collect())
}

fn reject_overlap(source: &SourceId, paths: &[String]) -> Result<(), EngineError> {
    let Some(path) = paths
        .iter()
        .find(|path| path_below(path, &source.path).is_some() || path_below(&source.path, path).is_some())
    else {
        return Ok(());
    };

    let why =
        format!("{source} overlaps the path {path} of the same identity, and kopia would mix their settings");
    let advice =
        "No backup was saved. Choose a sourcePathOverride or spec.identity.username that no backup has";
    Err(EngineError::explained(
        ErrorClass::Failed,
        SET_CONTEXT,
        why,
        advice,
    ))
}

/// `path` relative to `parent`. `None` unless it is below `parent`.
fn path_below<'a>(path: &'a str, parent: &str) -> Option<&'a str> {
    // kopia accepts both on every platform.
    const SEPARATORS: [char; 2] = ['/', '\\'];
    let rest = path.strip_prefix(parent.trim_end_matches(SEPARATORS))?;
    rest.strip_prefix(SEPARATORS).filter(|_| path != parent)
}

/// The effective policies of a source and of its `user@host`.
pub(super) struct Current {
    own: EffectivePolicy,
    inherited: EffectivePolicy,
}

impl Current {
    /// The ignore rules that a backup has in addition to those that it requests.
    pub(super) fn inherited_rules(&self) -> Vec<String> {
        copied_rules(&self.inherited.files.ignore).to_vec()
    }

    /// See [`Files::of_safety_backup`].
    pub(super) fn files_of_safety_backup(self) -> Files {
        let inherited = self.inherited_rules();
        self.own.files.of_safety_backup(inherited)
    }
}

pub(super) fn read(session: &Session, source: &SourceId) -> Result<Current, EngineError> {
    let parent = format!("{}@{}", source.username, source.hostname);
    let context = "cannot read the kopia policy of the source";
    let mut displayed = effective(session, context, &[source.to_string(), parent])?.into_iter();
    Ok(Current {
        own: displayed.next().unwrap_or_default(),
        inherited: displayed.next().unwrap_or_default(),
    })
}

fn set(session: &Session, source: &SourceId, flags: Vec<String>) -> Result<(), EngineError> {
    let arguments = ["policy".to_owned(), "set".to_owned(), source.to_string()];
    let call = Call::new(SET_CONTEXT, Access::ReadWrite, arguments.into_iter().chain(flags));
    session.run_checked(&call).map(drop)
}

/// Gives a source without a policy the one that fits if it inherits nothing unusual, which saves reading the policy
/// twice. [`apply`] must follow, and corrects it otherwise.
pub(super) fn define(
    session: &Session,
    source: &SourceId,
    options: &BackupOptions,
) -> Result<(), EngineError> {
    let usual = EffectivePolicy::default();
    set(session, source, usual.changes(&usual, options))
}

/// Disables kopia's retention for `source`, applies the backup options, and returns the effective file policy. Calls
/// `changed` after it has changed the policy, and before kopia confirms the result.
///
/// # Errors
/// If kopia fails, or a setting has no effect. No snapshot may be taken then.
pub(super) fn apply(
    session: &Session,
    source: &SourceId,
    options: &BackupOptions,
    current: Current,
    changed: &mut dyn FnMut(),
) -> Result<Files, EngineError> {
    let name = source.to_string();
    let Current { own, inherited } = current;
    let changes = own.changes(&inherited, options);
    if changes.is_empty() {
        return Ok(own.files);
    }

    set(session, source, changes)?;
    changed();

    let now = effective(session, SET_CONTEXT, std::slice::from_ref(&name))?;
    let unapplied: Vec<String> = now
        .iter()
        .flat_map(|now| now.unapplied(&inherited, options))
        .collect();
    if unapplied.is_empty() {
        return Ok(now.into_iter().next().unwrap_or_default().files);
    }

    Err(EngineError::new(
        ErrorClass::Failed,
        SET_CONTEXT,
        format!(
            "the effective policy of {name} still lacks {}",
            unapplied.join(" ")
        ),
        "No backup was taken, because it could delete older ones or omit files. Check the policy \
         and its parents with `kopia policy show`",
    ))
}

/// Like [`apply`], for a block volume: sets a fixed chunk size, and applies only the option for compression.
pub(super) fn apply_to_device(
    session: &Session,
    source: &SourceId,
    options: &BackupOptions,
    mut current: Current,
    changed: &mut dyn FnMut(),
) -> Result<Files, EngineError> {
    const SPLITTER: &str = "FIXED-1M";

    if current.own.splitter.algorithm != SPLITTER {
        let name = source.to_string();
        let flag = format!("--splitter={SPLITTER}");
        let arguments = ["policy", "set", name.as_str(), flag.as_str()];
        let context = "cannot set the kopia splitter of the source";
        session.run_checked(&Call::new(context, Access::ReadWrite, arguments))?;
    }

    // An inherited rule such as `*.img` would exclude the image. A rule of the source's own replaces them all.
    current.inherited.files.ignore.clear();
    let options = BackupOptions {
        ignore: Some(vec![format!("!/{}", crate::block::IMAGE)]),
        compressor: options.compressor.clone(),
        ..BackupOptions::default()
    };
    apply(session, source, &options, current, changed)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn policy(text: &str) -> EffectivePolicy {
        serde_json::from_str(text).unwrap()
    }

    #[test]
    fn detects_expiring_retention() {
        let expires = |text: &str| policy(text).retention.expires();
        assert!(expires(r#"{"retention":{"keepLatest":10,"keepAnnual":1000}}"#));
        assert!(expires(r#"{"retention":{"keepDaily":1}}"#));
        assert!(!expires(r#"{"retention":{"keepLatest":2147483647}}"#));
        assert!(!expires(r#"{"retention":{"keepLatest":0,"keepHourly":0}}"#));
    }

    #[test]
    fn only_keep_all_policy_needs_no_change() {
        let changes = |text: &str| {
            let mut policy = policy(text);
            policy.files =
                serde_json::from_str(r#"{"ignoreCacheDirs":false,"ignoreDotFiles":["."]}"#).unwrap();
            policy.changes(&EffectivePolicy::default(), &BackupOptions::default())
        };
        assert!(changes(r#"{"retention":{"keepLatest":2147483647}}"#).is_empty());
        assert_eq!(changes("{}"), KEEP_ALL, "unset retention must be overridden");
        assert_eq!(
            changes(r#"{"retention":{"keepLatest":10,"keepAnnual":1000}}"#),
            KEEP_ALL
        );
        let identical = r#"{"retention":{"keepLatest":2147483647,"ignoreIdenticalSnapshots":true}}"#;
        assert_eq!(changes(identical), KEEP_ALL);
        let errors = r#"{"retention":{"keepLatest":2147483647},
            "errorHandling":{"ignoreFileErrors":true,"ignoreDirectoryErrors":true}}"#;
        assert_eq!(
            changes(errors),
            ["--ignore-file-errors=false", "--ignore-dir-errors=false"]
        );
    }

    #[test]
    fn options_are_applied_and_revert_to_inherited() {
        let parent = policy(
            r#"{"files":{"ignore":["*.tmp"]},"compression":{"compressorName":"none","neverCompress":[".gz"]}}"#,
        );
        let defined = policy(
            r#"{"retention":{"keepLatest":2147483647},"files":{"ignore":["b","a","*.tmp"],"ignoreCacheDirs":false,"ignoreDotFiles":["."]},
                "compression":{"compressorName":"zstd","neverCompress":[".gz",".jpg"]}}"#,
        );
        let mut options = BackupOptions {
            ignore: Some(vec!["a".to_owned(), "b".to_owned()]),
            ignore_cache_dirs: Some(false),
            compressor: Some("zstd".to_owned()),
            never_compress: vec![".jpg".to_owned()],
            ..BackupOptions::default()
        };
        assert!(
            defined.changes(&parent, &options).is_empty(),
            "order is irrelevant"
        );
        options.ignore = Some(vec!["a".to_owned(), "c".to_owned()]);
        assert_eq!(
            defined.changes(&parent, &options),
            [
                "--add-ignore=*.tmp",
                "--add-ignore=a",
                "--add-ignore=c",
                "--remove-ignore=b"
            ]
        );
        let back = [
            "--clear-ignore",
            "--compression=inherit",
            "--remove-never-compress=.jpg",
        ];
        assert_eq!(defined.changes(&parent, &BackupOptions::default()), back);
        assert!(
            defined.unapplied(&parent, &BackupOptions::default()).is_empty(),
            "inherited values are accepted"
        );
    }

    #[test]
    fn inherited_rules_with_negations_are_not_copied() {
        let parent = ["*.log", "!keep.log"].map(str::to_owned);
        let ours = ["*.tmp".to_owned()];
        assert_eq!(
            rules(&parent, &ours, &parent),
            [
                "--add-ignore=*.tmp",
                "--remove-ignore=*.log",
                "--remove-ignore=!keep.log"
            ]
        );
        assert!(rules(&ours, &ours, &parent).is_empty());
        assert!(rules(&parent, &[], &parent).is_empty());
        let mut sorted = parent.clone();
        sorted.sort();
        assert_eq!(rules(&sorted, &[], &parent), [INHERIT_RULES]);
    }
}
