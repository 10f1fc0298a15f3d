//! Runs real Kopiur setups from the directory in `HOLDFAST_CORPUS`.
//!
//! Every setup is applied and must be valid for the operator. At least ten, which together use every top-level spec
//! field that any setup uses, then go through backup, verification and restore.

mod environment;
mod setup;
mod workload;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::{fs, thread};

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use serde_json::Value;

use self::environment::Environment;
use self::setup::{Setup, address, fields, namespace};
use super::site::{KINDS, Site};
use super::{CORPUS, Context, condition, eventually, items, name, text};
use crate::deploy;
use crate::progress::print_line;

const MIN_SETUPS: usize = 10;
const CONCURRENT_SETUPS: usize = 4;

pub fn run(context: &Context, only: &[String]) -> Result<()> {
    let directory =
        std::env::var_os(CORPUS).with_context(|| format!("set {CORPUS} to a directory of setups"))?;
    let paths: BTreeSet<_> = fs::read_dir(directory)?
        .flatten()
        .map(|entry| entry.path())
        .collect();
    let mut setups: Vec<Setup> = paths
        .iter()
        .filter(|path| path.is_dir())
        .map(|path| Setup::read(path))
        .collect::<Result<_>>()?;
    setups.retain(|setup| only.is_empty() || only.contains(&setup.name));
    ensure!(!setups.is_empty(), "{CORPUS} contains no matching setup");

    let site = Site::start(context, "drill-corpus")?;
    site.install(
        deploy::NAMESPACE,
        &["--set=features.hooks.enabled=true,features.kopiaUi.enabled=true"],
    )?;
    let environment = Environment::start(context, &site, &setups)?;
    let mut failures = invalid_objects(&site, &setups)?;
    let selected = cover(&setups, MIN_SETUPS.max(only.len()), |setup| {
        setup.objects.iter().flat_map(fields).collect()
    });
    let next = AtomicUsize::new(0);
    let worker = || {
        let mut failures = Vec::new();
        while let Some(setup) = selected.get(next.fetch_add(1, Ordering::Relaxed)) {
            let result = exercise(&site, &environment, setup).map_err(|error| format!("{error:#}"));
            print_line(format!(
                "setup {}: {}",
                setup.name,
                result.as_ref().err().map_or("passed", String::as_str)
            ));
            failures.extend(result.is_err().then(|| format!("setup {}", setup.name)));
        }
        failures
    };
    thread::scope(|scope| {
        for thread in [(); CONCURRENT_SETUPS].map(|()| scope.spawn(worker)) {
            failures.extend(
                thread
                    .join()
                    .unwrap_or_else(|_| vec!["a thread panicked".to_owned()]),
            );
        }
    });
    ensure!(failures.is_empty(), "failed:\n{}", failures.join("\n"));
    print_line(format!(
        "{} setups are valid; {} were backed up and restored",
        setups.len(),
        selected.len()
    ));
    Ok(())
}

/// Greedily selects at least `minimum` candidates that together use every top-level spec field and `privilegedMode`.
/// Other nested fields break ties.
fn cover<T>(candidates: &[T], minimum: usize, fields: impl Fn(&T) -> BTreeSet<String>) -> Vec<&T> {
    let mut rest: Vec<_> = candidates
        .iter()
        .map(|candidate| (candidate, fields(candidate)))
        .collect();
    let top_level = |fields: &BTreeSet<String>| {
        fields
            .iter()
            .filter(|path| path.matches('.').count() == 1 || path.ends_with(".privilegedMode"))
            .count()
    };
    let mut selected = Vec::new();
    loop {
        rest.sort_by_key(|(_, new)| (top_level(new), new.len()));
        let Some((best, new)) = rest
            .pop()
            .filter(|(_, new)| top_level(new) > 0 || selected.len() < minimum)
        else {
            return selected;
        };
        selected.push(best);
        rest.iter_mut()
            .for_each(|(_, fields)| fields.retain(|field| !new.contains(field)));
    }
}

/// Applies all setups without their Secrets, so that no Job runs, and lists the objects that the operator rejects.
fn invalid_objects(site: &Site<'_>, setups: &[Setup]) -> Result<Vec<String>> {
    let mut objects: Vec<Value> = setups.iter().flat_map(|setup| setup.objects.clone()).collect();
    // A policy's identity can be judged only once its repository exists.
    objects.sort_by_key(|object| object["spec"]["backend"].is_null());
    site.apply(&objects)?;
    let list = eventually("the operator has reported on every object", || {
        let list: Value = serde_json::from_str(&site.kubectl("default", &["get", KINDS, "-A", "-o=json"])?)?;
        for object in items(&list["items"]) {
            ensure!(
                condition(&object["status"], "Ready").is_object(),
                "{} has no Ready condition",
                address(object)
            );
        }
        Ok(list)
    })?;
    let mut invalid = Vec::new();
    for object in items(&list["items"]) {
        for condition in items(&object["status"]["conditions"]) {
            if ["Invalid", "NotAllowed", "Taken", "Unresolved", "Unsupported"]
                .iter()
                .any(|word| text(&condition["reason"]).contains(word))
            {
                invalid.push(format!("{}: {}", address(object), text(&condition["message"])));
            }
        }
    }
    invalid.dedup();
    print_line(format!(
        "{} objects applied; reported as invalid: {invalid:#?}",
        objects.len()
    ));
    site.kubectl("default", &["delete", KINDS, "-A", "--all", "--wait=false"])?;
    eventually("the objects are deleted", || {
        let left = site.kubectl("default", &["get", KINDS, "-A", "-o=name"])?;
        ensure!(left.is_empty(), "{left}");
        Ok(())
    })?;
    Ok(invalid)
}

fn exercise(site: &Site<'_>, environment: &Environment<'_>, setup: &Setup) -> Result<()> {
    site.apply(&environment.substitute(setup)?)?;
    let policies: Vec<&Value> = setup.of_kind("SnapshotPolicy").collect();
    let with_restore = |policy: &&Value| {
        setup
            .restore_of(policy)
            .into_iter()
            .chain([*policy])
            .flat_map(fields)
            .collect()
    };
    for policy in cover(&policies, 1, with_restore) {
        round_trip(site, setup, policy).with_context(|| address(policy))?;
    }
    for replication in setup.of_kind("RepositoryReplication") {
        let ns = namespace(replication);
        let object = address(replication);
        site.request(ns, &object, names::RUN_REQUESTED)?;
        site.wait_phase(ns, &object, "Succeeded")?;
    }
    for repository in setup
        .objects
        .iter()
        .filter(|object| object["spec"]["server"].is_object())
    {
        site.wait(
            namespace(repository),
            &address(repository),
            "serves its web UI",
            |s| condition(s, "ServerReady")["status"] == "True",
        )?;
    }
    Ok(())
}

fn round_trip(site: &Site<'_>, setup: &Setup, policy: &Value) -> Result<()> {
    const CHECKSUMS: &str = "cd /data; find . -type f | sort | xargs sha256sum";
    let ns = namespace(policy);
    let pvc = text(&policy["spec"]["sources"][0]["pvc"]["name"]);
    site.apply(&workload::source(setup, policy, pvc))?;
    site.wait_phase(ns, &format!("pod/{pvc}"), "Running")?;
    let write =
        "umask 077; mkdir -p /data/db; head -c 300000 /dev/urandom >/data/db/rows; date >/data/config";
    let expected = site.exec(ns, pvc, &format!("{write}; {CHECKSUMS}"))?;
    back_up(site, policy)?;

    let verification = &policy["spec"]["verification"];
    if verification.is_object() {
        site.request(ns, &address(policy), names::RUN_REQUESTED)?;
    }
    let restore = populator(site, setup, policy)?;
    let restored = format!("{}-restored", name(policy));
    site.apply(&workload::restored(&restore, &restored))?;
    site.wait_phase(ns, &address(&restore), "Completed")?;
    site.wait_phase(ns, &format!("pod/{restored}"), "Running")?;
    let found = site.exec(ns, &restored, CHECKSUMS)?;
    ensure!(found == expected, "restored {found:?} instead of {expected:?}");
    for mode in ["quick", "deep"]
        .into_iter()
        .filter(|mode| verification[mode].is_object())
    {
        site.wait(
            ns,
            &address(policy),
            &format!("passes {mode} verification"),
            |s| {
                let per_repository = s["verifications"]
                    .as_object()
                    .map_or(0, |runs| runs.keys().filter(|key| key.starts_with(mode)).count());
                let finished = per_repository + usize::from(s[format!("{mode}Verification")].is_object());
                finished == items(&policy["spec"]["repositories"]).len().max(1)
                    && condition(s, "Verified")["status"] == "True"
            },
        )?;
    }
    site.kubectl(ns, &["delete", "pod", pvc, &restored]).map(drop)
}

/// Returns the setup's Restore for the policy, or creates one.
fn populator(site: &Site<'_>, setup: &Setup, policy: &Value) -> Result<Value> {
    if let Some(restore) = setup.restore_of(policy) {
        return Ok(restore.clone());
    }
    let restore = workload::default_restore(policy);
    site.apply(std::slice::from_ref(&restore))?;
    Ok(restore)
}

fn back_up(site: &Site<'_>, policy: &Value) -> Result<()> {
    let ns = namespace(policy);
    site.back_up(ns, name(policy), name(policy))?;
    // A policy with several repositories has further Snapshots.
    let all = site.get(ns, "kopiasnap")?;
    let mut repositories = BTreeSet::new();
    for snapshot in items(&all["items"])
        .iter()
        .filter(|s| s["spec"]["policyRef"]["name"] == name(policy))
    {
        let status = site.wait_phase(ns, &address(snapshot), "Succeeded")?;
        repositories.insert(status["resolved"]["uniqueId"].to_string());
    }
    ensure!(
        repositories.len() == items(&policy["spec"]["repositories"]).len().max(1),
        "a repository got no backup"
    );
    Ok(())
}
