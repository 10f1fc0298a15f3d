//! Upgrades an earlier commit to this checkout while its Jobs are running, and rolls back, with the commands of
//! `docs/install.md#upgrade`. `dev/README.md#upgrades` lists the checks.

use std::collections::BTreeSet;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use holdfast_api::names;
use holdfast_pages::Page;
use serde_json::{Value, json};
use xtask::commit::Commit;

use super::inject::leader;
use super::repository::only_file;
use super::workload::{ACTIVE, HELD, Workload};
use super::{Environment, Run, invariants};
use crate::drill::site::NO_BIN;
use crate::drill::{Context, eventually, items, name, text};
use crate::progress::print_line;
use crate::s3_proxy::Mode;
use crate::{cluster, deploy, sh};

/// The user's Helm values, apart from the images.
const VALUES: [&str; 3] = [NO_BIN, "quota.enforcement=true", "podAnnotations.team=storage"];

pub(in crate::drill) fn run(context: &Context, from: &str) -> Result<()> {
    let earlier = Commit::build(&context.workspace, from)?;
    let old_images = earlier.images("localhost")?;
    ensure!(
        old_images.operator.reference != context.images.operator.reference,
        "{from} has the same operator as this checkout: name an earlier commit"
    );

    let env = Environment::open(context, "drill-upgrade", false)?;
    deploy::load(&env.site.running, &old_images)?;
    let kubeconfig = env.site.running.kubeconfig();
    deploy::install(
        &earlier.source,
        &kubeconfig,
        &old_images,
        &VALUES.map(str::to_owned),
    )?;
    let drill = Upgrade {
        env: &env,
        old_plugin: &earlier.programs.join("kubectl-holdfast"),
        old_images: &old_images,
        values: values(&env)?,
    };

    let mut run = Run::start(&env)?;
    // The workload's rounds back up to one engine and delete from the other, in this order.
    for engine in ACTIVE {
        let result = drill.upgrade_and_roll_back(&mut run.workload, engine);
        env.proxy.set(Mode::Healthy);
        run.record(&format!("upgrade from {from} and rollback on {engine}"), result);
        ensure!(run.failures.is_empty(), "{}", run.failures.join("\n"));
    }
    Ok(())
}

struct Upgrade<'a> {
    env: &'a Environment<'a>,
    old_plugin: &'a Path,
    old_images: &'a deploy::Images,
    /// The Helm values of the first installation.
    values: Value,
}

impl Upgrade<'_> {
    fn upgrade_and_roll_back(&self, workload: &mut Workload<'_>, engine: &'static str) -> Result<()> {
        print_line(format!("== Upgrade, {engine}"));
        let round = workload.start_round()?;
        let (stalled, earlier) = (workload.movers()?, backup_pods(workload)?);
        self.replace_operator("helm upgrade", &self.env.context.images)?;

        let running = workload.movers()?;
        for pod in &stalled {
            ensure!(
                image(pod) == self.old_images.mover.reference
                    && running.iter().any(|other| name(other) == name(pod)),
                "pod {} is not a running Job of the old version",
                name(pod)
            );
        }
        self.env.proxy.set(Mode::Healthy);
        workload.finish_round(&round, false)?;
        // A second attempt would hide that the new operator could not read a result.
        let repeated = &backup_pods(workload)? - &earlier;
        ensure!(repeated.is_empty(), "backups were repeated by {repeated:?}");

        let newer = [use_plugin(workload, self.old_plugin, engine)?];
        invariants::check(workload)?;

        print_line(format!("== Rollback, {engine}"));
        self.replace_operator("helm rollback", self.old_images)?;
        workload.start_restores(&newer)?;
        workload.finish_restores(&newer)?;
        use_plugin(workload, &self.env.plugin, engine)?;
        invariants::check(workload)
    }

    /// Runs the guide's command that starts with `command`, and waits until an operator with these `images` leads.
    fn replace_operator(&self, command: &str, images: &deploy::Images) -> Result<()> {
        let env = self.env;
        let script = guide_command(command, &env.context.images)?;
        print_line(&script);
        sh::run("follow the guide", &mut shell(env, &script)?)?;

        let mut expected = self.values.clone();
        expected["image"]["operator"] = json!(images.operator.reference);
        expected["image"]["mover"] = json!(images.mover.reference);
        let found = values(env)?;
        ensure!(
            found == expected,
            "the Helm values are {found} instead of {expected}"
        );

        eventually("the other version leads, with the user's values", || {
            for pod in env.operator_pods()? {
                ensure!(
                    image(&pod) == images.operator.reference
                        && pod["metadata"]["annotations"]["team"] == "storage",
                    "pod {} is outdated",
                    name(&pod)
                );
            }
            leader(env).map(drop)
        })
    }
}

/// The names of the pods of running and finished backups.
fn backup_pods(workload: &Workload<'_>) -> Result<BTreeSet<String>> {
    let mut pods = workload.list("pods")?;
    pods.retain(|pod| pod["metadata"]["labels"][names::OP_LABEL] == names::OP_BACKUP);
    Ok(pods.iter().map(|pod| name(pod).to_owned()).collect())
}

fn image(pod: &Value) -> &str {
    text(&pod["spec"]["containers"][0]["image"])
}

/// The command of the guide's section that starts with `start`, with its placeholders filled in.
fn guide_command(start: &str, images: &deploy::Images) -> Result<String> {
    let page = Page::read("docs/install.md")?;
    let mut commands = page.section("Upgrade").flat_map(|block| block.commands());
    let command = commands
        .find(|command| command.line.starts_with(start))
        .with_context(|| format!("docs/install.md#upgrade has no `{start}`"))?;

    Ok(command
        .line
        .replace("REGISTRY/holdfast-operator:TAG", &images.operator.reference)
        .replace("REGISTRY/holdfast-mover:TAG", &images.mover.reference))
}

/// A shell in the checkout, with Helm and the drill's cluster.
fn shell(env: &Environment<'_>, script: &str) -> Result<Command> {
    let workspace = &env.context.workspace;
    let mut shell = sh::cmd("sh", ["-ec", script]);
    shell
        .current_dir(workspace)
        .env("PATH", cluster::path_with(&[cluster::helm(workspace)?])?)
        .env("KUBECONFIG", env.site.running.kubeconfig());
    Ok(shell)
}

/// The values that the user has set in the release.
fn values(env: &Environment<'_>) -> Result<Value> {
    let script = format!("helm get values holdfast -n {} -o json", deploy::NAMESPACE);
    Ok(serde_json::from_str(&sh::run(
        "read the Helm values",
        &mut shell(env, &script)?,
    )?)?)
}

/// Backs up, reads a file, restores and diagnoses with a `plugin` of another version than the operator's. Returns the
/// name of the new Snapshot.
fn use_plugin(workload: &mut Workload<'_>, plugin: &Path, engine: &'static str) -> Result<String> {
    let env = workload.env;
    let namespace = workload.namespace.clone();
    let run = |line: &str, exit_code: i32| {
        let mut command = sh::cmd(plugin, line.split(' '));
        command.args(["-n", &namespace]).envs(sh::NO_PROXY);
        let output = command
            .env("KUBECONFIG", env.site.running.kubeconfig())
            .output()?;
        ensure!(
            output.status.code() == Some(exit_code),
            "`kubectl holdfast {line}` ended with {}: {}",
            output.status,
            sh::tail(&output.stderr, 12)
        );
        print_line(format!("ok: kubectl holdfast {line}"));
        Ok(output.stdout)
    };

    let backups = workload.plan_backups(&[engine])?;
    let (snapshot, policy) = &backups[0];
    run(&format!("backup {policy} --name={snapshot} --timeout=7m"), 0)?;
    workload.finish_backups(std::slice::from_ref(snapshot), false)?;
    let content = &workload.backups[snapshot].content;

    ensure!(
        run(&format!("cat snapshot/{snapshot} file"), 0)? == *content,
        "cat prints wrong data"
    );
    run(
        &format!("restore snapshot/{snapshot} --to=copy --yes --timeout=7m"),
        0,
    )?;
    ensure!(
        only_file(&env.volume(&namespace, "copy")?)? == *content,
        "the restored data is wrong"
    );
    env.site
        .kubectl(&namespace, &["delete", "kopiarestore", "--all", "--timeout=5m"])?;
    env.site
        .kubectl(&namespace, &["delete", "pvc/copy", "--timeout=5m"])?;

    let status: Value = serde_json::from_slice(&run("status -o json", 0)?)?;
    let has_backup = |row: &Value| row["policy"] == *policy && row["lastGood"].is_string();
    ensure!(
        items(&status["pvcs"]).iter().any(has_backup),
        "status lacks the backup: {status}"
    );

    let doctor: Value = serde_json::from_slice(&run("doctor -o json", 6)?)?;
    let is_hold =
        |finding: &Value| finding["reason"] == "MassDeletionHeld" && finding["object"]["name"] == HELD;
    ensure!(
        items(&doctor["findings"]).iter().any(is_hold),
        "doctor lacks the hold: {doctor}"
    );
    Ok(snapshot.clone())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::image::Image;

    /// The drill runs only in the full tier.
    #[test]
    fn guide_keeps_the_values_and_has_no_other_placeholder() -> Result<()> {
        let image = |reference: &str| Image {
            reference: reference.to_owned(),
            archive: Default::default(),
        };
        let images = deploy::Images {
            operator: image("a:1"),
            mover: image("b:1"),
        };

        let upgrade = guide_command("helm upgrade", &images)?;
        for part in [
            "--reset-then-reuse-values",
            "image.operator=a:1",
            "image.mover=b:1",
        ] {
            ensure!(upgrade.contains(part), "{upgrade}");
        }
        ensure!(!upgrade.contains(char::is_uppercase), "{upgrade}");
        guide_command("helm rollback", &images).map(drop)
    }
}
