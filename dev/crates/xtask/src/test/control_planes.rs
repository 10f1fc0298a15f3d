//! Runs the tests that need a real API server and controller manager without an installed operator:
//! ResourceQuota behaviour, the quota controllers and CLI, and conformance of the fake API server.
//!
//! Each Kubernetes version gets its own control plane. A version that cannot start is a failure, not a skip.

use std::sync::{Mutex, PoisonError};

use anyhow::Result;

use super::report::Outcome;
use super::runner::Env;
use super::selection::Test;
use super::stages::Stage;
use super::{Args, Cleanup, Context, join};
use crate::{cluster, sh};

/// Test binaries run one at a time, and these run first: `quota_keys` restarts the controller manager, and `quota`
/// runs cluster-wide controllers, which must not see the objects of other binaries.
const FIRST_BINARIES: [&str; 2] = ["holdfast-quota::quota_keys", "holdfast-quota::quota"];

/// The number of versions that are tested at the same time. The suites mostly wait.
const CONCURRENT_VERSIONS: usize = 2;

/// The Kubernetes minor versions to test.
pub fn minors(args: &Args) -> Vec<&str> {
    if args.full && args.kubernetes.is_none() {
        cluster::MINORS.to_vec()
    } else {
        vec![args.minor()]
    }
}

/// The cluster name of a version's control plane.
pub fn name(minor: &str) -> String {
    format!("control-plane-{}", minor.replace('.', "-"))
}

/// Runs the suites on every selected version.
pub fn run(context: &Context) -> Result<Outcome> {
    let mut tests = context.select(Stage::ControlPlane)?;
    if tests.is_empty() {
        return Ok(Outcome::default());
    }
    tests.sort_by_key(|test| FIRST_BINARIES.map(|first| test.binary != first));
    let tests = &tests;
    let set_up = &Mutex::new(());
    let mut results = Outcome::default();
    for group in minors(context.args).chunks(CONCURRENT_VERSIONS) {
        std::thread::scope(|scope| {
            let threads: Vec<_> = group
                .iter()
                .map(|&minor| {
                    (
                        minor,
                        scope.spawn(move || run_version(context, minor, tests, set_up)),
                    )
                })
                .collect();
            for (minor, thread) in threads {
                let outcome = join(thread).unwrap_or_else(|error| Outcome::of("setup", Err(error)));
                results.extend(outcome.on(&format!("Kubernetes {minor}")));
            }
        });
    }
    Ok(results)
}

/// Holds `set_up` until the suites start, because the versions download tools into the same cache.
fn run_version(context: &Context, minor: &str, tests: &[&Test], set_up: &Mutex<()>) -> Result<Outcome> {
    let setting_up = set_up.lock().unwrap_or_else(PoisonError::into_inner);
    let runner = context.runner()?;
    let name = name(minor);
    let cleanup = || Cleanup(&context.workspace, std::slice::from_ref(&name));
    // A killed run may have left a control plane behind.
    drop(cleanup());
    let _cleanup = cleanup();
    let running = cluster::up(&cluster::Options {
        workspace: context.workspace.clone(),
        name: name.clone(),
        minor: Some(minor.to_owned()),
        control_plane_only: true,
        ip_family: cluster::IpFamily::V4,
        mode: context.args.mode(),
    })?;
    // Not `current_exe`: the build may have replaced the running binary.
    let control = format!(
        "'{}' cluster program --name {name}",
        runner.binary("xtask")?.display()
    );
    drop(setting_up);
    // Tests name their directories after namespaces, which are unique only within a cluster.
    let temporary = tempfile::tempdir()?;
    let mut env: Env = vec![
        ("TMPDIR", temporary.path().into()),
        ("HOLDFAST_E2E_CONTROL_PLANE", running.kubeconfig().into()),
        ("HOLDFAST_E2E_PROGRAM", control.into()),
    ];
    env.extend(sh::NO_PROXY.map(|(name, value)| (name, value.into())));
    let mut results = Outcome::default();
    for suite in tests.chunk_by(|a, b| a.binary == b.binary) {
        results.extend(runner.libtest(context, &name, suite, env.clone())?);
    }
    Ok(results)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_tier_covers_every_version_unless_one_is_chosen() {
        let mut args = Args::default();
        assert_eq!(minors(&args), [cluster::DEFAULT_MINOR]);
        args.full = true;
        assert_eq!(minors(&args), cluster::MINORS);
        args.kubernetes = Some("1.36".into());
        assert_eq!(minors(&args), ["1.36"]);
    }
}
