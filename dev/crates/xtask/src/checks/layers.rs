//! Checks the dependency rules between the modules of the operator, of the mover and of the kubectl plugin.
//!
//! - Imports go one way: `controllers`, the features, `jobs`, `repository_state`. No feature imports another.
//! - The modules of `restore`, and those of the mover, do not import each other in circles.
//! - The backup code uses only `snapshot_quota` from `holdfast-quota`, which does not depend on the backup cache.
//! - Only `holdfast-runtime` builds write requests, so that every write passes its leadership check.
//! - The kubectl plugin does not depend on the operator crate. Its imports go one way, as [`PLUGIN_LAYERS`] lists.
//!   Only a recovery uses another command, and the layers below `terminal` print nothing.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};

use super::purity::{no_such_dependency, sources};

/// The backup layers, lowest first. Each may import those before it.
const LAYERS: &[&str] = &[
    "cache",
    "targets",
    "identity",
    "metrics",
    "settings",
    "audit",
    "context",
    "provenance",
    "repository_state",
    "health",
    "jobs",
    FEATURE,
    "controllers",
];
/// The layer of every module in [`FEATURES`].
const FEATURE: &str = "feature";
const FEATURES: &[&str] = &[
    "backup",
    "browse",
    "catalog",
    "deletion",
    "periodic",
    "pins",
    "purge",
    "recycle_bin",
    "repository",
    "restore",
    "restore_test",
    "retention",
    "schedule",
    "server",
];
/// The modules of `restore`, lowest first. Each may import those before it.
const RESTORE_LAYERS: &[&str] = &[
    "abandoned_check",
    "stage",
    "pvcs",
    "facts",
    "step",
    "job",
    "status",
    "cleanup",
    "destination::existing_pvc",
    "destination::new_pvc",
    "destination::in_place",
    "destination::placement",
    "destination::prime",
    "destination::populator",
    "destination",
    "record",
    "cancel",
    "select::access",
    "select::approval",
    "select::newer",
    "select::doubt",
    "select::repository",
    "select::source",
    "select",
    "write::request",
    "write::user",
    "write",
    "observe",
    "finish",
    "decide",
    "start",
    "act",
    "tests",
];
/// Imports from a higher layer, mostly for the fields of aggregate types.
const EXCEPTIONS: &[(&str, &str)] = &[
    ("context", "repository_state::lock::Locks"),
    ("context", "backup::exec::HookRunner"),
    ("context", "backup::overlap::Claim"),
    ("context", "backup::verdict::LastVerdict"),
    ("context", "jobs::driver::limits::WaitList"),
    ("context", "jobs::driver::last_success::LastSuccess"),
    ("context", "jobs::volumes::persistent_cache::SkippedCaches"),
    ("context", "recycle_bin::Review"),
    ("context", "restore::cancel::UnstartedRestores"),
    ("context", "health::Tracker"),
    ("context", "health::WorkloadListing"),
    // The bin and the delete Jobs are stages of one reconcile, whose state is in `deletion`.
    ("deletion", "purge"),
    ("deletion", "recycle_bin"),
    ("purge", "deletion"),
    ("recycle_bin", "deletion"),
    ("recycle_bin", "purge::BatchJob"),
    // The repository controller runs the scans and passes their listings to the catalog.
    ("repository", "catalog"),
    // Browse sessions and restore tests are built on a restore.
    ("browse", "restore"),
    ("restore_test", "restore"),
    // Quota admission predicts what retention will prune after a backup.
    ("backup", "retention::decide"),
    ("settings", "quota::settings"),
];
const WRITE_TYPES: &[&str] = &["PostParams", "PatchParams", "DeleteParams"];
/// The plugin's layers, lowest first.
const PLUGIN_LAYERS: &[&str] = &[
    "client",
    "workloads",
    "backups",
    "rollbacks",
    "protection",
    "recovery",
    "diagnosis",
    "terminal",
    "commands",
    "console",
    "main",
];
/// The mover's modules, lowest first. Each may import those before it.
const MOVER_LAYERS: &[&str] = &[
    "log",
    "failure",
    "job",
    "permissions",
    "watchdog",
    "tree",
    "marker",
    "foreign",
    "resolve",
    "backup",
    "bootstrap",
    "browse",
    "delete",
    "list",
    "maintain",
    "pin",
    "replicate",
    "restore",
    "serve",
    "verify",
    "run",
    "lib",
];
/// The macros, functions and crates that write to the terminal.
const PRINTERS: &[&str] = &[
    "print",
    "println",
    "eprint",
    "eprintln",
    "dbg",
    "stdout",
    "stderr",
    "indicatif",
];

/// Fails with a list of all violations.
pub fn layers_are_respected(workspace: &Path) -> Result<()> {
    check_operator(workspace)?;
    check_plugin(workspace)?;
    check_mover(workspace)?;
    no_such_dependency(workspace, "holdfast-quota", &["holdfast-cache"])?;
    no_such_dependency(workspace, "kubectl-holdfast", &["holdfast-operator"])
}

fn check_operator(workspace: &Path) -> Result<()> {
    let mut found = Vec::new();
    for (directory, prefix) in [("crates/operator/src", ""), ("crates/quota/src", "quota/")] {
        let root = workspace.join(directory);
        let mut files = Vec::new();
        sources(&root, &mut files)?;
        for file in files {
            let name = format!("{prefix}{}", file.strip_prefix(&root)?.display());
            found.extend(violations(&name, &fs::read_to_string(&file)?));
        }
    }
    ensure!(
        found.is_empty(),
        "move shared code to a lower layer, and write through holdfast_runtime::write::Writer:\n{}",
        found.join("\n")
    );
    Ok(())
}

fn check_plugin(workspace: &Path) -> Result<()> {
    let advice = "move the plugin's shared code to a lower layer, or to `terminal` if it prints";
    check_sources(&workspace.join("crates/cli/src"), plugin_violations, advice)
}

fn check_mover(workspace: &Path) -> Result<()> {
    let advice = "move the mover's shared code to a lower module, and list each new module in MOVER_LAYERS";
    check_sources(&workspace.join("crates/mover/src"), mover_violations, advice)
}

fn check_sources(root: &Path, violations: fn(&str, &str) -> Vec<String>, advice: &str) -> Result<()> {
    let mut files = Vec::new();
    sources(root, &mut files)?;
    let mut found = Vec::new();
    for file in files {
        let name = file.strip_prefix(root)?.display().to_string();
        found.extend(violations(&name, &fs::read_to_string(&file)?));
    }
    ensure!(found.is_empty(), "{advice}:\n{}", found.join("\n"));
    Ok(())
}

fn mover_violations(file: &str, source: &str) -> Vec<String> {
    let rank = |path: &[&str]| MOVER_LAYERS.iter().position(|layer| path.first() == Some(layer));
    forbidden_paths(file, source, |module, path| {
        let is_upward =
            |target: Vec<&str>| rank(module).zip(rank(&target)).is_none_or(|(from, to)| to > from);
        !module.contains(&"tests") && resolve(module, path).is_some_and(is_upward)
    })
}

fn plugin_violations(file: &str, source: &str) -> Vec<String> {
    let rank = |name: &str| PLUGIN_LAYERS.iter().position(|layer| *layer == name);
    forbidden_paths(file, source, |module, path| {
        match (module, resolve(module, path).as_deref()) {
            ([.., "tests" | "fixtures" | "printed_commands"], _) | (_, Some(["cache" | "testing", ..])) => {
                false
            }
            ([source, ..], None) if rank(source) < rank("terminal") => {
                path.split("::").any(|name| PRINTERS.contains(&name))
            }
            // A recovery overwrites an existing PVC with a rollback.
            (["commands", "restore", "all", "overwrite"], Some(["commands", "rollback", ..])) => false,
            (["commands", source, ..], Some(["commands", target @ ..])) => target.first() != Some(source),
            ([source, ..], Some([target, ..])) => rank(target).is_none() || rank(target) > rank(source),
            _ => false,
        }
    })
}

fn violations(file: &str, source: &str) -> Vec<String> {
    forbidden_paths(file, source, |module, path| {
        let writes = path.split("::").any(|name| WRITE_TYPES.contains(&name));
        writes || resolve(module, path).is_some_and(|to| !allowed(module, &to))
    })
}

/// Returns one message for each Rust path in `source` that `is_forbidden` rejects.
fn forbidden_paths(file: &str, source: &str, is_forbidden: impl Fn(&[&str], &str) -> bool) -> Vec<String> {
    let module = file.trim_end_matches(".rs").trim_end_matches("/mod");
    let module: Vec<&str> = module.split('/').collect();
    // `super` has another meaning in an inline test module.
    let source = source.split("mod tests {").next().unwrap_or_default();
    let lines = source.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = lines.collect::<Vec<_>>().join("\n");
    let found = paths(&code)
        .into_iter()
        .filter(|path| is_forbidden(&module, path));
    found.map(|path| format!("{file} uses {path}")).collect()
}

/// Returns every path in `code`, with `a::{b, c}` expanded.
fn paths(code: &str) -> Vec<String> {
    let is_separator = |c: char| !c.is_alphanumeric() && c != '_' && c != ':';
    let mut prefixes = Vec::<String>::new();
    let mut paths = Vec::new();
    for token in code.split_inclusive(is_separator) {
        let name = token.trim_end_matches(is_separator);
        let path = prefixes.last().cloned().unwrap_or_default() + name;
        if token.ends_with("::{") {
            prefixes.push(path);
        } else if !name.is_empty() {
            paths.push(path);
        }
        if token.ends_with('}') {
            prefixes.pop();
        }
    }
    paths
}

/// Makes a path relative to the crate root. Returns `None` for local and external paths.
fn resolve<'a>(module: &[&'a str], path: &'a str) -> Option<Vec<&'a str>> {
    let (first, rest) = path.split_once("::")?;
    let mut resolved = match first {
        "crate" => Vec::new(),
        "holdfast_cache" => vec!["cache"],
        "holdfast_quota" => vec!["quota"],
        "super" => module.split_last()?.1.to_vec(),
        _ => return None,
    };
    for name in rest.split("::") {
        if name == "super" {
            resolved.pop();
        } else {
            resolved.push(name);
        }
    }
    Some(resolved)
}

fn allowed(from: &[&str], to: &[&str]) -> bool {
    let rank = |name: &str| {
        let name = if FEATURES.contains(&name) { FEATURE } else { name };
        LAYERS.iter().position(|layer| *layer == name)
    };
    let excepted =
        |(module, path): &(&str, &str)| from.first() == Some(module) && to.join("::").starts_with(path);
    match (from, to) {
        _ if EXCEPTIONS.iter().any(excepted) => true,
        (["lib" | "main"] | ["quota", ..], _) | (_, ["quota", "snapshot_quota", ..]) => true,
        (["restore", source @ ..], ["restore", target @ ..]) => {
            source.is_empty()
                || restore_rank(target)
                    .is_some_and(|rank| restore_rank(source).is_some_and(|limit| rank <= limit))
        }
        ([source, ..], [target, ..]) => {
            rank(target).is_some() && (source == target || rank(target) < rank(source))
        }
        _ => false,
    }
}

/// The index in [`RESTORE_LAYERS`] of the first module that contains `path`.
fn restore_rank(path: &[&str]) -> Option<usize> {
    RESTORE_LAYERS
        .iter()
        .position(|layer| path.starts_with(&layer.split("::").collect::<Vec<_>>()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mover_violations_are_found() {
        assert_eq!(mover_violations("marker.rs", "use crate::{log, run};").len(), 1);
    }

    #[test]
    fn plugin_violations_are_found() {
        for (file, source) in [
            ("client/a.rs", "fn f() { eprintln!() }"),
            ("client/a.rs", "use crate::terminal::output;"),
            ("commands/a.rs", "use super::b;"),
            ("commands/a/b.rs", "use crate::commands::{a, c};"),
            ("console/a.rs", "use crate::{Cli, commands::a};"),
            ("unlisted.rs", "use crate::client;"),
        ] {
            assert_eq!(plugin_violations(file, source).len(), 1, "{file}: {source}");
        }
    }

    #[test]
    fn violations_are_found() {
        for (file, source) in [
            ("repository_state/a.rs", "fn f() { crate::jobs::start() }"),
            ("jobs/a.rs", "use crate::{cache::{a, b},\n pins};"),
            ("jobs/a.rs", "use holdfast_quota::ledger;"),
            ("quota/a.rs", "use kube::api::PostParams;"),
            ("pins/mod.rs", "use super::retention;"),
            ("pins/a.rs", "use super::super::retention::f;"),
            ("pins/a.rs", "use crate::controllers;"),
            ("restore/act.rs", "use crate::browse;"),
            ("restore/facts.rs", "use super::{stage, observe};"),
            ("restore/destination/prime.rs", "use super::Target;"),
            ("pins/a.rs", "use kube::api::{Api, PatchParams};"),
            ("unlisted.rs", "use holdfast_cache::Cache;"),
        ] {
            assert_eq!(violations(file, source).len(), 1, "{file}: {source}");
        }
    }

    #[test]
    fn downward_imports_and_comments_are_allowed() {
        for (file, source) in [
            ("pins/a.rs", "use super::b; use crate::{jobs, cache::*};"),
            ("controllers/worker.rs", "use crate::{pins, retention};"),
            ("jobs/a.rs", "use holdfast_quota::snapshot_quota::A;"),
            ("repository_state/a.rs", "/// See [`crate::jobs`]."),
        ] {
            assert_eq!(violations(file, source), Vec::<String>::new());
        }
    }
}
